//! Traffic classes (lanes) between nodes: control, replication, reassignment and relayed admin requests. A connection's
//! first byte selects one.
//!
//! One further byte value marks a liveness probe, to which the node replies with the same byte (`probe.rs`).
//!
//! Each class has its own HTTP/2 settings. Replication does its own credit-based flow control, so it uses large frames
//! and windows that can hold all the credited bytes. The adaptive window is disabled because it overrides both window
//! sizes. Control traffic uses the defaults. A connection for calls then gets a larger window (`channel.rs`).
//!
//! HTTP/2 libraries close a connection on which many calls are cancelled, to protect public servers. Nodes turn that
//! off. A client can cancel the calls that a broker makes for it, and the calls of all other clients would fail too.

use std::time::Duration;
use std::{fmt, io};

use tokio::io::AsyncWriteExt;
use tokio::time::timeout;
use tonic::transport::{Endpoint, Server};

use super::limits::{LANE_HANDSHAKE_TIMEOUT, REPLICATION_CREDIT_BYTES};
use crate::base::network::Connection;

/// HTTP/2 window sizes for replication, large enough that `REPLICATION_CREDIT_BYTES` is the only flow limit.
const REPLICATION_STREAM_WINDOW_BYTES: u32 = REPLICATION_CREDIT_BYTES;
const REPLICATION_CONNECTION_WINDOW_BYTES: u32 = 2 * REPLICATION_STREAM_WINDOW_BYTES;

/// HTTP/2 frame size on a replication connection. A follower must copy records that span several frames, so one frame
/// holds a batch of the default `message.max.bytes`, which is slightly more than 1 MiB.
const REPLICATION_HTTP2_FRAME_BYTES: u32 = (1024 + 64) * 1024;

/// A replication connection is pinged after being idle for this long.
const REPLICATION_KEEPALIVE: Duration = Duration::from_secs(1);

/// A replication connection is closed if a ping gets no response for this long.
const REPLICATION_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(3);

/// The kind of traffic on a connection between nodes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Lane {
    /// Small messages that must never wait behind record data: Raft, broker sessions and metadata updates.
    Control,
    /// Ordinary replication, to replicas that are not catching up for a reassignment.
    Live,
    /// Replication to replicas added by a reassignment, until they are in sync.
    CatchUp,
    /// Kafka requests that an admin port sends for its caller. This lane does not use HTTP/2 (`server/relay.rs`).
    Relay,
}

impl fmt::Display for Lane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Control => "control",
            Self::Live => "live",
            Self::CatchUp => "catch-up",
            Self::Relay => "relay",
        })
    }
}

/// The first byte that a node sends on a connection to another node, to say what the connection is for. These
/// values are unlikely to be the first byte from a Kafka, HTTP, TLS or SSH client that connects by mistake.
const CONTROL: u8 = 0xd0;
const LIVE: u8 = 0xd1;
const CATCH_UP: u8 = 0xd2;
const PROBE: u8 = 0xd3;
const RELAY: u8 = 0xd7; // `peer_tls.rs` uses the values in between

/// The message sent to a client that connects to the peer port by mistake.
const WRONG_PORT_MESSAGE: &[u8] = b"This is the peer port of a Dohle node, which is only for other nodes. \
Kafka clients use the port in `listeners` (default 9092), and admin tools use the admin port (default 9094).\n";

impl Lane {
    fn byte(self) -> u8 {
        match self {
            Self::Control => CONTROL,
            Self::Live => LIVE,
            Self::CatchUp => CATCH_UP,
            Self::Relay => RELAY,
        }
    }

    /// Sends the first byte of a new connection, which tells the other node its traffic class (control or replication).
    pub(crate) async fn send_handshake(self, connection: &mut Connection) -> io::Result<()> {
        connection.write_u8(self.byte()).await
    }

    /// Returns the traffic class that the `first` byte of a connection selects. If the byte is a liveness probe
    /// instead, echoes it and returns `None`.
    pub(crate) async fn read_handshake(first: u8, connection: &mut Connection) -> io::Result<Option<Self>> {
        match first {
            CONTROL => Ok(Some(Self::Control)),
            LIVE => Ok(Some(Self::Live)),
            CATCH_UP => Ok(Some(Self::CatchUp)),
            RELAY => Ok(Some(Self::Relay)),
            PROBE => connection.write_u8(PROBE).await.map(|()| None),
            byte => {
                // The connection is about to be closed, so a failure to send the explanation does not matter.
                let _ = timeout(LANE_HANDSHAKE_TIMEOUT, connection.write_all(WRONG_PORT_MESSAGE)).await;
                let message = format!("the first byte, {byte:#04x}, is not a known connection type");
                Err(io::Error::new(io::ErrorKind::InvalidData, message))
            }
        }
    }

    /// Returns the HTTP/2 client settings for this class of traffic between nodes.
    pub(super) fn endpoint(self) -> Endpoint {
        // The URI is a placeholder: the connection already exists, but HTTP/2 requires an authority.
        let endpoint = Endpoint::from_static("http://peer");
        // A response to a cancelled call can count as an error of the other node.
        let endpoint = endpoint.http2_max_local_error_reset_streams(None::<usize>);
        match self {
            Self::Control | Self::Relay => endpoint,
            Self::Live | Self::CatchUp => endpoint
                .initial_stream_window_size(REPLICATION_STREAM_WINDOW_BYTES)
                .initial_connection_window_size(REPLICATION_CONNECTION_WINDOW_BYTES)
                .http2_adaptive_window(false)
                .max_frame_size(REPLICATION_HTTP2_FRAME_BYTES)
                .http2_keep_alive_interval(KEEPALIVE)
                .keep_alive_timeout(KEEPALIVE_TIMEOUT)
                .keep_alive_while_idle(true),
        }
    }

    /// Returns the HTTP/2 server settings for this class of traffic between nodes.
    pub(crate) fn server(self) -> Server {
        let server = Server::builder().http2_max_pending_accept_reset_streams(Some(usize::MAX));
        match self {
            Self::Control | Self::Relay => server,
            Self::Live | Self::CatchUp => server
                .initial_stream_window_size(REPLICATION_STREAM_WINDOW_BYTES)
                .initial_connection_window_size(REPLICATION_CONNECTION_WINDOW_BYTES)
                .http2_adaptive_window(Some(false))
                .max_frame_size(REPLICATION_HTTP2_FRAME_BYTES)
                .http2_keepalive_interval(Some(KEEPALIVE))
                .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT)),
        }
    }
}

/// Sends a liveness probe on a new connection.
pub(super) async fn send_probe(connection: &mut Connection) -> io::Result<()> {
    connection.write_u8(PROBE).await
}

const KEEPALIVE: Duration = REPLICATION_KEEPALIVE;
const KEEPALIVE_TIMEOUT: Duration = REPLICATION_KEEPALIVE_TIMEOUT;
