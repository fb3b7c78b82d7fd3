//! Authentication and encryption between nodes.
//!
//! Both nodes derive the same Ed25519 key from a secret in the secret file, and prove over TLS 1.3 that they have it.
//! They use raw public keys (RFC 7250), so no host names are involved and nothing expires. A short plaintext greeting
//! first selects the secret:
//!
//! ```text
//!   client ── 0xd4, count, fingerprints of its secrets ──────────► server
//!   client ◄─ index of the first one that the server also has ──── server    or NO_SECRET, or OTHER_SECRET
//!   client ◄─────────── TLS handshake with that key ─────────────► server
//!   client ── lane byte, then HTTP/2 ────────────────────────────► server
//! ```
//!
//! Two nodes can therefore connect whenever their files have any secret in common, so a new file may reach the nodes in
//! any order. Forging the greeting achieves nothing, because only the TLS handshake authenticates.
//!
//! A node that has a secret always tries TLS. Unless TLS is required, it falls back to plaintext if the other node
//! lacks the secret. Nodes can thus receive the file one by one while `dohle cluster secure` converts a cluster.

mod keys;
mod revocable;

use std::io;
use std::net::IpAddr;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};
use tracing::warn;

use super::lane::Lane;
use super::limits::LANE_HANDSHAKE_TIMEOUT;
use crate::base::World;
use crate::base::cooldown::Cooldown;
use crate::base::executor::BoxFuture;
use crate::base::network::{Connection, DetachedStream, Listener, Network};
use crate::base::sync::Mutex;
use crate::security::secret::{Fingerprint, MAX_PEER_SECRETS, PeerSecret};
use crate::tls;
use keys::PeerKey;
use revocable::Revocable;

/// Timeout of the TLS handshake on the peer port.
const PEER_TLS_TIMEOUT: Duration = Duration::from_secs(5);

/// Minimum time between two log lines about the same kind of failure to authenticate another node.
const PEER_REJECTION_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The first byte of a connection between nodes that will use TLS. The lower values 0xd0 to 0xd3 start plaintext
/// connections (`lane.rs`).
const GREETING: u8 = 0xd4;
/// The reply to a node that offers TLS if this node has no secret. `OTHER_SECRET` is the reply if this node has
/// secrets, but none that the connecting node offered.
const NO_SECRET: u8 = 0xd5;
const OTHER_SECRET: u8 = 0xd6;

/// The reply to a plaintext connection if TLS is required. A node recognises it by its first bytes, because every
/// lane's server starts with a zero.
const SECRET_REQUIRED: &[u8] = b"This Dohle node accepts only nodes that have the cluster's secret file.\n";

/// The reads with which a node waits for a rejected connection to close. They run on Raft's thread, before new
/// connections are accepted, so a client that sends one byte at a time must not cause many of them.
const MAX_DISCARDING_READS: usize = 16;

/// A node's TLS keys for connections to and from other nodes, and whether TLS is required. Clones share this state.
#[derive(Clone, Default)]
pub struct PeerTls(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The keys that this node accepts, newest first.
    keys: Vec<Arc<PeerKey>>,
    is_required: bool,
    /// The open connections to and from other nodes. Each entry holds the fingerprint of the secret that authenticated
    /// the connection (`None` for plaintext), and a sender that closes the connection.
    connections: Vec<(Option<Fingerprint>, oneshot::Sender<()>)>,
    /// For each kind of authentication failure, how often it has occurred and when it may be logged again.
    failures: [(u64, Cooldown<Instant>); Failure::ALL.len()],
}

/// The reason why two nodes could not authenticate each other.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("the other node requires the cluster's secret, which this node lacks; start this node with --secret-file")]
    MissingHere,
    #[error(
        "the other node has no secret; start it with --secret-file, or if the cluster is still open, start this node \
         without --secure and --secret-file and run `dohle cluster secure`"
    )]
    MissingThere,
    #[error("the two nodes have different secrets; give both the same file, and compare with `dohle secret show`")]
    Different,
    #[error("the TLS handshake failed or timed out")]
    Handshake,
}

/// The kind of a new connection on the peer port, as determined from its first bytes.
pub(crate) enum Greeting {
    /// The connection only checked that this node is alive. The reply has been sent, so nothing remains to be done.
    Probe,
    Plaintext(Lane, Connection),
    /// The connecting node wants TLS, and claims to share a secret with this node. The TLS handshake, which verifies
    /// that claim, has not run yet.
    Tls(PendingTls),
}

/// A connection that is ready for its TLS handshake.
///
/// It is not registered with any runtime, so that the handshake can run on another thread.
pub(crate) struct PendingTls {
    connection: Box<dyn DetachedStream>,
    key: Arc<PeerKey>,
    pub from: IpAddr,
}

impl PeerTls {
    /// Replaces the secrets with which this node authenticates other nodes. Closes each connection whose secret is not
    /// in `secrets`.
    pub(crate) fn set_secrets(&self, secrets: &[PeerSecret]) -> io::Result<()> {
        let keys = secrets.iter().map(|secret| PeerKey::derive(secret).map(Arc::new));
        let keys = keys.collect::<io::Result<_>>()?;
        let mut state = self.state();
        state.keys = keys;
        state.close_disallowed();
        Ok(())
    }

    /// Closes all plaintext connections, and allows no new ones. This cannot be undone.
    pub(crate) fn require(&self) {
        let mut state = self.state();
        state.is_required = true;
        state.close_disallowed();
    }

    /// Returns whether plaintext connections are rejected.
    pub(crate) fn is_required(&self) -> bool {
        self.state().is_required
    }

    /// Returns the number of open connections that use `secret`, or that use plaintext if it is `None`.
    pub(crate) fn count_connections(&self, secret: Option<Fingerprint>) -> usize {
        self.state().connections.iter().filter(|(used, close)| *used == secret && !close.is_closed()).count()
    }

    /// Returns the number of connections, in either direction, that have failed for `reason`.
    pub(crate) fn count_failures(&self, reason: Failure) -> u64 {
        self.state().failures[reason as usize].0
    }

    /// Returns a copy of `world` whose network uses this node's secrets to set up TLS on outgoing connections.
    pub(crate) fn secure_world(&self, world: &World) -> World {
        let network = SecureNetwork { inner: Arc::clone(&world.network), tls: self.clone() };
        World { network: Arc::new(network), ..world.clone() }
    }

    /// Reads and answers the plaintext bytes at the start of an accepted connection. The caller must set a timeout.
    pub(crate) async fn read_greeting(&self, mut connection: Connection, from: IpAddr) -> io::Result<Greeting> {
        let first = connection.read_u8().await?;
        if first == GREETING {
            let key = self.select_key(&mut connection, from).await?;
            return Ok(Greeting::Tls(PendingTls { connection: connection.detach()?, key, from }));
        }
        let Some(lane) = Lane::read_handshake(first, &mut connection).await? else { return Ok(Greeting::Probe) };
        if let Some(closed) = self.register(None) {
            return Ok(Greeting::Plaintext(lane, Revocable::wrap(connection, closed, None)));
        }
        let error = self.report(Failure::MissingThere, &from.to_string());
        connection.write_all(SECRET_REQUIRED).await?;
        // Closing with unread data would reset the connection, and the other node might miss the explanation.
        discard_until_closed(connection).await?;
        Err(error)
    }

    /// Chooses the secret for an incoming TLS connection, and returns its key. Reads the fingerprints of the connecting
    /// node's secrets, and replies with the index of the first one that this node also has.
    async fn select_key(&self, connection: &mut Connection, from: IpAddr) -> io::Result<Arc<PeerKey>> {
        let mut offered = [[0; 8]; MAX_PEER_SECRETS];
        let count = usize::from(connection.read_u8().await?);
        let offered = offered.get_mut(..count).ok_or(io::ErrorKind::InvalidData)?;
        connection.read_exact(offered.as_flattened_mut()).await?;
        let keys = self.state().keys.clone();
        for (index, fingerprint) in (0..).zip(offered.iter()) {
            if let Some(key) = keys.iter().find(|key| key.fingerprint.0 == *fingerprint) {
                connection.write_u8(index).await?;
                return Ok(Arc::clone(key));
            }
        }
        if keys.is_empty() {
            // This is normal while the operator copies the secret file to the nodes of an open cluster.
            connection.write_u8(NO_SECRET).await?;
            return Err(io::Error::other("the other node offered TLS, but this node has no secret"));
        }
        connection.write_u8(OTHER_SECRET).await?;
        Err(self.report(Failure::Different, &from.to_string()))
    }

    /// Runs the server side of the TLS handshake, then reads the byte that selects the connection's traffic class. If
    /// that byte is a liveness probe instead, echoes it and returns `None`.
    pub(crate) async fn accept(&self, pending: PendingTls) -> io::Result<Option<(Lane, Connection)>> {
        let PendingTls { connection, key, from } = pending;
        let connection = connection.attach()?;
        let accepted = timeout(PEER_TLS_TIMEOUT, Box::pin(tls::accept(connection, Arc::clone(&key.server)))).await;
        let Ok(Ok((mut connection, _))) = accepted else {
            return Err(self.report(Failure::Handshake, &from.to_string()));
        };
        let first = timeout(LANE_HANDSHAKE_TIMEOUT, connection.read_u8()).await??;
        let Some(lane) = Lane::read_handshake(first, &mut connection).await? else { return Ok(None) };
        let closed = self.register(Some(key.fingerprint)).ok_or_else(revocable::revoked_error)?;
        Ok(Some((lane, Revocable::wrap(connection, closed, None))))
    }

    /// Connects to another node's peer port. The caller must set a timeout.
    async fn connect(&self, network: &dyn Network, address: &str) -> io::Result<Connection> {
        let keys = self.state().keys.clone();
        let mut failure = Failure::MissingHere;
        if !keys.is_empty() {
            let mut connection = network.connect(address).await?;
            let fingerprints = keys.iter().flat_map(|key| key.fingerprint.0);
            let greeting: Vec<u8> = [GREETING, keys.len() as u8].into_iter().chain(fingerprints).collect();
            connection.write_all(&greeting).await?;
            let reply = connection.read_u8().await?;
            if let Some(key) = keys.get(usize::from(reply)) {
                return Box::pin(self.start_tls(connection, key, address)).await;
            }
            failure = if reply == OTHER_SECRET { Failure::Different } else { Failure::MissingThere };
        }
        if self.is_required() {
            return Err(self.report(failure, address));
        }
        let connection = network.connect(address).await?;
        let closed = self.register(None).ok_or_else(revocable::revoked_error)?;
        let tls = self.clone();
        let address = address.to_owned();
        let check = move |first: &[u8]| {
            let is_rejected = first.iter().zip(SECRET_REQUIRED).all(|(received, expected)| received == expected);
            if is_rejected { Err(tls.report(failure, &address)) } else { Ok(()) }
        };
        Ok(Revocable::wrap(connection, closed, Some(Box::new(check))))
    }

    async fn start_tls(&self, connection: Connection, key: &PeerKey, address: &str) -> io::Result<Connection> {
        // rustls needs a name, which is neither sent nor checked.
        let name = ServerName::from(connection.peer_addr()?.ip());
        let connected = tls::connect(connection, Arc::clone(&key.client), name).await;
        let connection = connected.map_err(|_| self.report(Failure::Handshake, address))?;
        let closed = self.register(Some(key.fingerprint)).ok_or_else(revocable::revoked_error)?;
        Ok(Revocable::wrap(connection, closed, None))
    }

    /// Registers a new connection, and returns a receiver that fires when the connection must close. Returns `None` if
    /// `secret` has been removed, or if the connection is plaintext and TLS is required. One lock covers the check and
    /// the registration, so a concurrent change of these settings cannot miss the connection.
    fn register(&self, secret: Option<Fingerprint>) -> Option<oneshot::Receiver<()>> {
        let mut state = self.state();
        state.connections.retain(|(_, close)| !close.is_closed());
        state.allows(secret).then(|| {
            let (close, closed) = oneshot::channel();
            state.connections.push((secret, close));
            closed
        })
    }

    /// Counts a failure to authenticate with another node, logs it at a limited rate, and returns it as an error.
    fn report(&self, reason: Failure, peer: &str) -> io::Error {
        let mut state = self.state();
        let (count, log_cooldown) = &mut state.failures[reason as usize];
        *count += 1;
        if log_cooldown.try_start(Instant::now(), PEER_REJECTION_LOG_INTERVAL) {
            drop(state);
            warn!(event = "peer.authentication_failed", peer, %reason, "failed to authenticate with another node");
        }
        io::Error::new(io::ErrorKind::PermissionDenied, reason)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

/// Discards what a rejected node has sent, until it closes the connection or `MAX_DISCARDING_READS` are used up.
async fn discard_until_closed(mut connection: impl AsyncRead + Unpin) -> io::Result<()> {
    let mut buffer = [0; 512];
    for _ in 0..MAX_DISCARDING_READS {
        if connection.read(&mut buffer).await? == 0 {
            break;
        }
    }
    Ok(())
}

impl State {
    fn allows(&self, secret: Option<Fingerprint>) -> bool {
        secret.map_or(!self.is_required, |secret| self.keys.iter().any(|key| key.fingerprint == secret))
    }

    fn close_disallowed(&mut self) {
        for (secret, close) in std::mem::take(&mut self.connections) {
            if self.allows(secret) {
                self.connections.push((secret, close));
            } else {
                // The connection may have been closed already.
                let _ = close.send(());
            }
        }
    }
}

impl Failure {
    pub const ALL: [Self; 4] = [Self::MissingHere, Self::MissingThere, Self::Different, Self::Handshake];

    /// Returns the metric label for this kind of authentication failure.
    pub fn label(self) -> &'static str {
        match self {
            Self::MissingHere => "local_secret_missing",
            Self::MissingThere => "remote_secret_missing",
            Self::Different => "secrets_differ",
            Self::Handshake => "handshake_failed",
        }
    }
}

/// A network wrapper that sets up TLS on outgoing connections to other nodes, using the keys in [`PeerTls`].
struct SecureNetwork {
    inner: Arc<dyn Network>,
    tls: PeerTls,
}

impl Network for SecureNetwork {
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.inner.listen(address)
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        self.inner.connect(address)
    }

    fn connect_peer<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
        Box::pin(self.tls.connect(&*self.inner, address))
    }

    fn own_address(&self) -> Option<IpAddr> {
        self.inner.own_address()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;

    use super::*;

    #[tokio::test]
    async fn a_rejected_client_that_sends_single_bytes_causes_only_a_few_reads() {
        let (mut client, server) = duplex(1);
        let bytes = [0; 2 * MAX_DISCARDING_READS];
        let send = async move { client.write_all(&bytes).await };
        let (sent, discarded) = tokio::join!(send, discard_until_closed(server));
        discarded.unwrap();
        assert!(sent.is_err(), "the node should have closed the connection first");
    }
}
