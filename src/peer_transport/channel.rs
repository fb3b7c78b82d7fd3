//! A gRPC channel from this node to one other node, over the connections of `base::network`.
//!
//! This module does not retry, because the caller knows best when to do so. A failed call drops the connection unless
//! the peer is merely slow, and the next call reconnects. Otherwise a connection that lost data in a network partition
//! would stay stuck.

use std::future::Future;
use std::io;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use http::Uri;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;

use super::Lane;
use crate::base::network::{Connection, Network, forward_stream};
use crate::base::sync::Mutex;

/// After a call times out, a peer that responded within this period is considered slow rather than dead.
const SLOW_PEER_GRACE: Duration = Duration::from_millis(500);

/// A client for another node's peer port, which connects on demand.
pub(crate) struct Peer {
    network: Arc<dyn Network>,
    address: String,
    lane: Lane,
    keepalive: Option<Duration>,
    current: Mutex<Option<PeerConnection>>,
}

/// An established gRPC connection, with the state that shows whether it is still alive.
#[derive(Clone)]
struct PeerConnection {
    channel: Channel,
    /// A watch channel that is closed when either side closes the network connection.
    open: watch::Receiver<()>,
    /// When the peer last responded, or when the connection was opened if the peer has not responded yet.
    last_response: Instant,
}

impl PeerConnection {
    fn is_closed(&self) -> bool {
        self.open.has_changed().is_err()
    }

    fn responded_recently(&self) -> bool {
        self.last_response.elapsed() < SLOW_PEER_GRACE
    }
}

/// The reason why a call to a peer failed.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    #[error("{address} cannot be reached: {cause}")]
    Unreachable { address: String, cause: io::Error },
    #[error("{address} did not respond within {} ms", .after.as_millis())]
    Timeout { address: String, after: Duration },
    #[error("{address} rejected the request: {status}")]
    Rejected { address: String, status: Box<tonic::Status> },
}

impl Peer {
    pub fn new(network: Arc<dyn Network>, address: impl Into<String>, lane: Lane) -> Self {
        Self { network, address: address.into(), lane, keepalive: None, current: Mutex::new(None) }
    }

    /// Makes calls fail within twice `interval` if their connection is dead, however long their own timeout is.
    ///
    /// A ping is sent only while a call is pending and nothing has been received for `interval`.
    pub(crate) fn with_keepalive(self, interval: Duration) -> Self {
        Self { keepalive: Some(interval), ..self }
    }

    /// Makes one call with a timeout, connecting first if necessary.
    pub async fn call<T, F>(&self, time_limit: Duration, call: impl FnOnce(Channel) -> F) -> Result<T, PeerError>
    where
        F: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    {
        let attempt = async {
            let current = self.ensure_connected().await?;
            call(current.channel).await.map(tonic::Response::into_inner).map_err(|status| self.rejected_error(status))
        };
        let result = timeout(time_limit, attempt).await.unwrap_or_else(|_| Err(self.timeout_error(time_limit)));
        let mut current = self.current();
        match (&result, current.as_mut()) {
            (Ok(_), Some(current)) => current.last_response = Instant::now(),
            // Keep the connection to a slow peer. Reconnecting adds latency, so every later call would also time out.
            (Err(PeerError::Timeout { .. }), Some(current)) if current.responded_recently() => {}
            (Ok(_), None) => {}
            (Err(_), _) => *current = None,
        }
        result
    }

    /// Makes later calls use a new connection. The current connection closes when its last call finishes.
    pub fn disconnect(&self) {
        *self.current() = None;
    }

    /// Returns whether a connection is open, without trying to connect.
    pub fn is_connected(&self) -> bool {
        self.current().as_ref().is_some_and(|current| !current.is_closed())
    }

    /// Connects if necessary, then waits until the connection closes. If the peer process dies for any reason, its
    /// operating system closes the connection, so this call returns.
    pub async fn wait_for_close(&self, time_limit: Duration) -> Result<(), PeerError> {
        let connected = timeout(time_limit, self.ensure_connected()).await;
        let PeerConnection { mut open, channel, .. } =
            connected.unwrap_or_else(|_| Err(self.timeout_error(time_limit)))?;
        // Drop this handle, or it would keep the connection open after a failed call has discarded it.
        drop(channel);
        // No value is ever sent, so this returns only when the connection closes.
        let _ = open.changed().await;
        Ok(())
    }

    fn endpoint(&self) -> Endpoint {
        match self.keepalive {
            Some(interval) => self.lane.endpoint().http2_keep_alive_interval(interval).keep_alive_timeout(interval),
            None => self.lane.endpoint(),
        }
    }

    async fn ensure_connected(&self) -> Result<PeerConnection, PeerError> {
        let cached = self.current().clone();
        if let Some(current) = cached.filter(|current| !current.is_closed()) {
            return Ok(current);
        }
        let unreachable = |cause| PeerError::Unreachable { address: self.address.clone(), cause };
        let connection = self.dial().await.map_err(unreachable)?;
        let (sender, open) = watch::channel(());
        let connection = WatchedConnection { connection, _open: sender };
        let channel =
            connect(self.endpoint(), connection).await.map_err(|error| unreachable(io::Error::other(error)))?;
        let current = PeerConnection { channel, open, last_response: Instant::now() };
        *self.current() = Some(current.clone());
        Ok(current)
    }

    fn current(&self) -> MutexGuard<'_, Option<PeerConnection>> {
        self.current.lock()
    }

    async fn dial(&self) -> io::Result<Connection> {
        let mut connection = self.network.connect_peer(&self.address).await?;
        self.lane.send_handshake(&mut connection).await?;
        Ok(connection)
    }

    fn timeout_error(&self, after: Duration) -> PeerError {
        PeerError::Timeout { address: self.address.clone(), after }
    }

    fn rejected_error(&self, status: tonic::Status) -> PeerError {
        PeerError::Rejected { address: self.address.clone(), status: Box::new(status) }
    }
}

/// A connection wrapper that signals when it is dropped. The HTTP/2 client drops it as soon as the socket closes.
struct WatchedConnection {
    connection: Connection,
    _open: watch::Sender<()>,
}

forward_stream!(WatchedConnection, connection);

/// Creates a gRPC channel over an existing connection. The channel never reconnects.
pub(crate) async fn channel_over<C>(connection: C, lane: Lane) -> Result<Channel, tonic::transport::Error>
where
    C: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    connect(lane.endpoint(), connection).await
}

async fn connect<C>(endpoint: Endpoint, connection: C) -> Result<Channel, tonic::transport::Error>
where
    C: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let mut once = Some(connection);
    let connector = service_fn(move |_: Uri| {
        let connection = once.take();
        async move { connection.map(TokioIo::new).ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected)) }
    });
    endpoint.user_agent("dohle")?.connect_with_connector(connector).await
}
