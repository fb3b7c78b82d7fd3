//! The reasons for closing a client connection, and the level at which each is logged.

use std::io;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt;
use tracing::{debug, error, info, warn};

use crate::kafka_wire::frame::FrameError;
use crate::kafka_wire::header::HeaderError;
use crate::kafka_wire::{ApiKey, DecodeError, EncodeError};
use crate::security::Principal;
use crate::security::login::Revocation;

/// The reason why a client connection was closed.
#[derive(Debug, thiserror::Error)]
pub enum DisconnectReason {
    #[error("the client closed the connection")]
    ClosedByClient,
    #[error("the client closed the connection in the middle of a request, after {received} bytes")]
    TruncatedRequest { received: usize },
    #[error("this broker has not caught up with the cluster metadata yet")]
    NoMetadata,
    #[error("this broker is shutting down")]
    Stopping,
    #[error("the producer's coordinator may be dead; disconnecting makes the producer look up the new coordinator")]
    StalledProducer,
    #[error("an EndTxn request may belong to an earlier transaction; the producer must retry on a new connection")]
    LateEndTxn,
    #[error("the connection was idle for {} s (connections.max.idle.ms)", .0.as_secs())]
    Idle(Duration),
    #[error("timed out reading a request after {received} bytes")]
    SlowRequest { received: usize },
    #[error("timed out waiting for memory for a large request: too many other requests are in flight")]
    NoMemory,
    #[error("the connections of the client's user hold too many unfinished requests")]
    TooManyHeldRequests,
    #[error("cannot buffer a response: too much memory is held by responses waiting to be read")]
    TooManyUnreadResponses,
    #[error("max.connections was lowered, and this connection was among the least recently used")]
    Evicted,
    #[error("the client's other connections have exceeded its {quota} quota by too much to serve a new one")]
    QuotaExceeded { quota: &'static str },
    #[error("the client sent plaintext, but this listener requires TLS")]
    TlsRequired,
    #[error("the TLS handshake failed: {0}")]
    TlsFailed(io::Error),
    #[error("the client did not finish its TLS or SASL handshake in time")]
    HandshakeTimeout,
    #[error("too many handshakes are in progress, and this one was the oldest from its address")]
    TooManyHandshakes,
    #[error("the client failed to log in")]
    LoginFailed,
    #[error("the client sent a {api} request before it logged in; check its security.protocol")]
    NotLoggedIn { api: ApiKey },
    #[error("the client announced {length} bytes before it logged in, but the limit is {max_bytes}")]
    LoginTooLarge { length: i32, max_bytes: usize },
    #[error("the session of {0} expired before it re-authenticated")]
    SessionExpired(Principal),
    #[error("the session of {principal} has ended, because {reason}")]
    LoginRevoked { principal: Principal, reason: Revocation },
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Header(#[from] HeaderError),
    #[error(transparent)]
    Body(#[from] DecodeError),
    #[error("the {api} API is not supported")]
    UnsupportedApi { api: ApiKey },
    #[error("a produce request with acks=0 failed, which can only be reported by disconnecting: {reason}")]
    UnacknowledgedFailure { reason: String },
    #[error("the request ended without a response, because its handler panicked or this broker is shutting down")]
    RequestAborted,
    #[error("failed to encode the response: {0}")]
    Encode(#[from] EncodeError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl DisconnectReason {
    /// Logs the disconnect: as a warning if an operator should investigate, otherwise at debug level.
    pub fn log(&self, from: SocketAddr) {
        match self {
            Self::ClosedByClient
            | Self::TruncatedRequest { .. }
            | Self::NoMetadata
            | Self::Stopping
            | Self::RequestAborted
            | Self::StalledProducer
            | Self::LateEndTxn
            | Self::Idle(_)
            | Self::Evicted
            | Self::LoginFailed
            | Self::TlsRequired
            | Self::QuotaExceeded { .. }
            | Self::Io(_)
            | Self::UnacknowledgedFailure { .. } => {
                debug!(event = "kafka.connection_ended", %from, reason = %self, "client connection closed");
            }
            Self::LoginRevoked { principal, reason } => {
                info!(
                    event = "kafka.session_revoked",
                    %from,
                    %principal,
                    %reason,
                    "closed a client connection whose login was no longer valid"
                );
            }
            _ => {
                warn!(
                    event = "kafka.connection_closed_on_error",
                    %from,
                    reason = %self,
                    "closed a client connection after an error"
                )
            }
        }
    }
}

/// Runs a connection's future and catches its panics, so that a client cannot crash one broker after another by
/// retrying a bad request. A panic during a partition update still stops the node (`partition/state.rs`).
pub(crate) async fn catch_panic(from: SocketAddr, connection: impl Future<Output = ()>) {
    if AssertUnwindSafe(connection).catch_unwind().await.is_err() {
        error!(event = "kafka.panicked", %from, "closed a connection after its handler panicked; this is a bug");
    }
}
