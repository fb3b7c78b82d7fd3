//! Runs TLS and SASL on a new connection, before it is served.
//!
//! Handshakes run on their own reactor, so that their cryptography does not delay established connections. They have a
//! time limit and their own slots, so clients without credentials cannot exhaust `max.connections`.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::time::timeout;

use super::listener_context::ListenerContext;
use super::sasl::{self, session::SaslSession};
use super::transport::disconnect::DisconnectReason;
use crate::base::ledger::Owner;
use crate::base::network::Connection;
use crate::config::listener::Protocol;
use crate::metadata::security::SecurityStage;
use crate::security::Principal;
use crate::security::login::Login;
use crate::server::audit::{Actor, Outcome, Port};
use crate::server::limits::MAX_STARTUP_HOLD;
use crate::tls::{self, ServerTls};

/// The ciphertext that a client may send between its TLS handshake and its login. It leaves room for the largest token.
/// Records without data cost time too, and no quota or turn applies to a client that has not logged in.
const MAX_LOGIN_CIPHERTEXT_BYTES: usize = 48 * 1024;

/// A client's identity, as established by the TLS or SASL handshake of its connection.
pub(super) enum Identity {
    /// A client without TLS or SASL, on a `PLAINTEXT` listener.
    Plaintext,
    /// A client of an `SSL` listener. It has no login if it presented no certificate.
    Tls(Option<Login>),
    Sasl(SaslSession),
    /// A caller of an admin port, which has relayed the connection through the peer port.
    Relayed(Principal),
}

impl Identity {
    /// Returns the owner to which the connection is charged.
    pub fn owner(&self, context: &ListenerContext) -> Owner {
        let authorizer = &context.security.authorizer;
        match self {
            Self::Plaintext | Self::Tls(None) => authorizer.owner(&Principal::anonymous()),
            Self::Tls(Some(login)) => authorizer.owner(login.principal()),
            Self::Sasl(session) => authorizer.owner(session.login().principal()),
            Self::Relayed(principal) => authorizer.owner(principal),
        }
    }
}

/// Returns the `SecurityStage` to enforce on clients. This is the later of the stage saved on this node and the stage
/// in the cluster metadata, because the saved one can lag for a moment.
pub(super) fn current_stage(context: &ListenerContext) -> SecurityStage {
    let saved = *context.security.stage.borrow();
    saved.max(context.raw_broker().image().security_stage())
}

/// Waits for current metadata. Without it, the broker would reject new users and report topics as missing.
pub(super) async fn wait_for_metadata(context: &ListenerContext) -> Result<(), DisconnectReason> {
    let caught_up = timeout(MAX_STARTUP_HOLD, context.raw_broker().wait_until_caught_up()).await;
    caught_up.map_err(|_| DisconnectReason::NoMetadata)
}

/// Runs the TLS and SASL handshakes that the client's listener requires.
///
/// In a secured cluster, a `PLAINTEXT` listener speaks `SASL_SSL`, and also plaintext until clients must use TLS.
pub(super) async fn negotiate(
    stream: Connection,
    from: SocketAddr,
    context: &Arc<ListenerContext>,
    protocol: Protocol,
    server_tls: Option<&ServerTls>,
) -> Result<(Connection, Identity), DisconnectReason> {
    let result = run_handshakes(stream, from, context, protocol, server_tls).await;

    // A SASL exchange records its own outcome, because it also runs when a client re-authenticates.
    let audit = &context.security.audit;
    match &result {
        Ok((_, Identity::Tls(Some(login)))) => {
            audit.record(Actor::client(login.principal(), from.ip(), Port::Kafka).login(Outcome::Ok, "certificate"));
        }
        Err(DisconnectReason::TlsFailed(error)) => {
            let actor = Actor { principal: None, address: Some(from.ip()), port: Port::Kafka };
            audit.record(actor.login(Outcome::Failed, &format!("TLS: {error}")));
        }
        _ => {}
    }
    result
}

async fn run_handshakes(
    stream: Connection,
    from: SocketAddr,
    context: &Arc<ListenerContext>,
    protocol: Protocol,
    server_tls: Option<&ServerTls>,
) -> Result<(Connection, Identity), DisconnectReason> {
    wait_for_metadata(context).await?;

    // The later steps are boxed, so that a silent client does not occupy the memory for them.
    let (first_byte, mut stream) = tls::peek(stream).await?;

    // The first byte distinguishes TLS from a Kafka request, so one port can serve both while a cluster is being
    // secured.
    if protocol != Protocol::SaslPlaintext {
        if first_byte != tls::HANDSHAKE_BYTE {
            // Only a `PLAINTEXT` listener may skip both handshakes. The stage is read after the first byte has arrived,
            // because a client can hold that byte back until TLS is required.
            let is_allowed =
                protocol == Protocol::Plaintext && current_stage(context) < SecurityStage::ClientTlsRequired;
            return if is_allowed { Ok((stream, Identity::Plaintext)) } else { Err(DisconnectReason::TlsRequired) };
        }

        let server_tls = server_tls.ok_or_else(|| tls_failure(io::Error::other("the TLS settings are invalid")))?;
        let certificate;
        (stream, certificate) = Box::pin(tls::accept(stream, server_tls.config())).await.map_err(tls_failure)?;

        // On an `SSL` listener, the certificate takes the place of a login. If it cannot be mapped to a principal, the
        // connection fails instead of becoming anonymous.
        if protocol == Protocol::Ssl {
            let principal = certificate.map(|certificate| server_tls.principal(&certificate)).transpose();
            let principal = principal.map_err(tls_failure)?;
            let login = principal.map(|name| context.security.accept_external(name, current_stage(context)));
            let login = login.transpose().map_err(|unusable| tls_failure(io::Error::other(unusable)))?;
            return Ok((stream, Identity::Tls(login)));
        }
    }

    // Every other connection must log in, including one that has used TLS on a `PLAINTEXT` listener.
    stream.limit_ciphertext(Some(MAX_LOGIN_CIPHERTEXT_BYTES));
    let session = Box::pin(sasl::authenticate(&mut stream, context, from)).await;
    let session = session.inspect_err(|_| stream.notify_close())?;
    stream.limit_ciphertext(None);
    Ok((stream, Identity::Sasl(session)))
}

fn tls_failure(error: io::Error) -> DisconnectReason {
    match error.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::Other => DisconnectReason::TlsFailed(error),
        _ => DisconnectReason::Io(error),
    }
}
