//! A gRPC channel from this node to one other node, over the connections of `base::network`.
//!
//! This module does not retry, because the caller knows best when to do so. A failed call drops the connection unless
//! the peer is merely slow, and the next call reconnects. Otherwise a connection that lost data in a network partition
//! would stay stuck.
//!
//! A connection's HTTP/2 driver runs on the thread that opened it. The threads with a normal priority therefore share
//! one connection, and each low-priority reactor has its own, so that no other thread waits for it.

use std::collections::BTreeMap;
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
use crate::base::World;
use crate::base::executor::Executor;
use crate::base::network::{Connection, Network, forward_stream};
use crate::base::sync::Mutex;

/// After a call times out, a peer that responded within this period is considered slow rather than dead.
const SLOW_PEER_GRACE: Duration = Duration::from_millis(500);

/// The number of calls that can wait for a connection's driver. Tonic reserves a free place for the first caller that
/// waits, which may be polled late (`base/turns.rs`), so this limit is meant never to be reached. A lower one would
/// save no memory, because a caller that waits already holds its request.
const MAX_QUEUED_CALLS: usize = 1 << 20;

/// The HTTP/2 window for all unread responses on a connection. It is far larger than the window of one call, because
/// callers that are polled late would otherwise use it up, and hold back the responses of all others. A smaller window
/// would only keep the same bytes in the other node's memory.
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;

/// The parts of a [`World`] that a [`Peer`] needs.
#[derive(Clone)]
pub(crate) struct Dialer {
    pub network: Arc<dyn Network>,
    pub executor: Arc<dyn Executor>,
}

impl From<&World> for Dialer {
    fn from(world: &World) -> Self {
        Self { network: Arc::clone(&world.network), executor: Arc::clone(&world.executor) }
    }
}

/// The name of the low-priority thread that uses a connection, or `None` for the one that the other threads share.
type ThreadKey = Option<&'static str>;

/// A client for another node's peer port, which connects on demand.
pub(crate) struct Peer {
    dialer: Dialer,
    address: String,
    lane: Lane,
    keepalive: Option<Duration>,
    connections: Mutex<BTreeMap<ThreadKey, PeerConnection>>,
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
    pub fn new(dialer: impl Into<Dialer>, address: impl Into<String>, lane: Lane) -> Self {
        Self { dialer: dialer.into(), address: address.into(), lane, keepalive: None, connections: Mutex::default() }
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
        let thread = self.dialer.executor.background_thread();
        let attempt = async {
            let current = self.ensure_connected(thread).await?;
            call(current.channel).await.map(tonic::Response::into_inner).map_err(|status| self.rejected_error(status))
        };
        let result = timeout(time_limit, attempt).await.unwrap_or_else(|_| Err(self.timeout_error(time_limit)));
        let mut connections = self.connections();
        match (&result, connections.get_mut(&thread)) {
            (Ok(_), Some(current)) => current.last_response = Instant::now(),
            // Keep the connection to a slow peer. Reconnecting adds latency, so every later call would also time out.
            (Err(PeerError::Timeout { .. }), Some(current)) if current.responded_recently() => {}
            (Ok(_), None) => {}
            // A low-priority thread may time out merely because it got no CPU, so the others keep their connections.
            (Err(_), _) if thread.is_some() => drop(connections.remove(&thread)),
            (Err(_), _) => connections.clear(),
        }
        result
    }

    /// Makes later calls from all threads use new connections. A current connection closes when its last call finishes.
    pub fn disconnect(&self) {
        self.connections().clear();
    }

    /// Returns whether any thread has an open connection, without trying to connect.
    pub fn is_connected(&self) -> bool {
        self.connections().values().any(|current| !current.is_closed())
    }

    /// Connects if necessary, then waits until the connection closes. If the peer process dies for any reason, its
    /// operating system closes the connection, so this call returns.
    pub async fn wait_for_close(&self, time_limit: Duration) -> Result<(), PeerError> {
        let thread = self.dialer.executor.background_thread();
        let connected = timeout(time_limit, self.ensure_connected(thread)).await;
        let PeerConnection { mut open, channel, .. } =
            connected.unwrap_or_else(|_| Err(self.timeout_error(time_limit)))?;
        // Drop this handle, or it would keep the connection open after a failed call has discarded it.
        drop(channel);
        // No value is ever sent, so this returns only when the connection closes.
        let _ = open.changed().await;
        Ok(())
    }

    fn endpoint(&self) -> Endpoint {
        let endpoint = self.lane.endpoint().buffer_size(MAX_QUEUED_CALLS);
        let endpoint = endpoint.initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        match self.keepalive {
            Some(interval) => endpoint.http2_keep_alive_interval(interval).keep_alive_timeout(interval),
            None => endpoint,
        }
    }

    async fn ensure_connected(&self, thread: ThreadKey) -> Result<PeerConnection, PeerError> {
        let cached = self.connections().get(&thread).cloned();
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
        self.connections().insert(thread, current.clone());
        Ok(current)
    }

    fn connections(&self) -> MutexGuard<'_, BTreeMap<ThreadKey, PeerConnection>> {
        self.connections.lock()
    }

    async fn dial(&self) -> io::Result<Connection> {
        let mut connection = self.dialer.network.connect_peer(&self.address).await?;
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

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::net::SocketAddr;

    use futures_util::{StreamExt, stream};
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
    use tonic::body::Body;
    use tonic::service::Routes;
    use tower::Service;

    use super::*;
    use crate::base::executor::BoxFuture;
    use crate::base::executor::tests::StubExecutor;
    use crate::base::network::{ByteStream, DetachedStream, Listener};

    const THREADS: [ThreadKey; 3] = [Some("admin-port"), None, Some("kafka-admin")];

    const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

    // These are the types of HTTP/2 frames, and one of their flags (RFC 9113).
    const HEADERS: u8 = 1;
    const RST_STREAM: u8 = 3;
    const SETTINGS: u8 = 4;
    const PING: u8 = 6;
    const GOAWAY: u8 = 7;
    const END_HEADERS: u8 = 4;

    fn encode_frame(kind: u8, flags: u8, stream_id: u32, payload: &[u8]) -> Vec<u8> {
        let mut frame = vec![0, 0, u8::try_from(payload.len()).unwrap(), kind, flags];
        frame.extend(stream_id.to_be_bytes());
        frame.extend_from_slice(payload);
        frame
    }

    /// Reads frames until `count` of the given type have arrived. Fails if the other side closes the connection.
    async fn expect_frames(connection: &mut DuplexStream, kind: u8, mut count: u32) {
        while count > 0 {
            let mut header = [0; 9];
            connection.read_exact(&mut header).await.unwrap();
            let mut payload = vec![0; u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize];
            connection.read_exact(&mut payload).await.unwrap();
            assert_ne!(header[3], GOAWAY, "{}", String::from_utf8_lossy(&payload));
            count -= u32::from(header[3] == kind);
        }
    }

    struct Pipe(DuplexStream);

    forward_stream!(Pipe, 0);

    impl ByteStream for Pipe {
        fn peer_addr(&self) -> io::Result<SocketAddr> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn local_addr(&self) -> io::Result<SocketAddr> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn detach(self: Box<Self>) -> io::Result<Box<dyn DetachedStream>> {
            Err(io::ErrorKind::Unsupported.into())
        }
    }

    /// A network that keeps the remote end of every connection open.
    #[derive(Default)]
    struct PipeNetwork(Mutex<Vec<DuplexStream>>);

    impl Network for PipeNetwork {
        fn listen<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
            unreachable!("a client never listens")
        }

        fn connect<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, io::Result<Connection>> {
            let (local, remote) = duplex(64 * 1024);
            self.0.lock().push(remote);
            let connection: Connection = Box::new(Pipe(local));
            Box::pin(async move { Ok(connection) })
        }
    }

    struct Fixture {
        network: Arc<PipeNetwork>,
        executor: Arc<StubExecutor>,
        peer: Peer,
    }

    impl Fixture {
        fn new() -> Self {
            let network = Arc::new(PipeNetwork::default());
            let executor = Arc::new(StubExecutor::default());
            let dialer = Dialer { network: network.clone(), executor: executor.clone() };
            Self { network, executor, peer: Peer::new(dialer, "peer:9093", Lane::Control) }
        }

        /// Makes a call from `thread` that succeeds or fails, and returns whether it has opened a connection.
        async fn call(&self, thread: ThreadKey, succeeds: bool) -> bool {
            *self.executor.background_thread.lock() = thread;
            let before = self.network.0.lock().len();
            let respond = move |_: Channel| async move {
                if succeeds { Ok(tonic::Response::new(())) } else { Err(tonic::Status::unavailable("stopping")) }
            };
            let result = Box::pin(self.peer.call(Duration::from_secs(20), respond)).await;
            assert_eq!(result.is_ok(), succeeds, "{result:?}");
            self.network.0.lock().len() > before
        }

        /// Makes a call from each thread, and returns the threads that had to connect.
        async fn call_from_all(&self) -> Vec<ThreadKey> {
            let mut connected = Vec::new();
            for thread in THREADS {
                if self.call(thread, true).await {
                    connected.push(thread);
                }
            }
            connected
        }
    }

    #[tokio::test]
    async fn each_low_priority_thread_has_its_own_connection() {
        let fixture = Fixture::new();
        assert_eq!(fixture.call_from_all().await, THREADS);
        assert!(fixture.call_from_all().await.is_empty());

        fixture.peer.disconnect();
        assert!(!fixture.peer.is_connected());
        assert_eq!(fixture.call_from_all().await, THREADS);
    }

    #[tokio::test]
    async fn callers_that_hold_a_place_in_the_queue_leave_room_for_others() {
        let fixture = Fixture::new();
        let connection = Box::pin(fixture.peer.ensure_connected(None)).await.unwrap();
        let mut callers = vec![connection.channel.clone(); 5_000];
        for caller in &mut callers {
            let place = timeout(Duration::from_secs(20), poll_fn(|cx| caller.poll_ready(cx))).await;
            place.expect("the queue should have room").unwrap();
        }
    }

    #[tokio::test]
    async fn the_window_of_a_connection_has_room_for_many_unread_responses() {
        const WINDOW_UPDATE: u8 = 8;
        const CALL_WINDOW_BYTES: u32 = 2 * 1024 * 1024;
        let fixture = Fixture::new();
        fixture.call(None, true).await;
        let mut remote = fixture.network.0.lock().pop().unwrap();

        let read_increment = async {
            // The lane's byte and the preface of HTTP/2 come before the first frame.
            remote.read_exact(&mut [0; 1 + 24]).await.unwrap();
            loop {
                let mut header = [0; 9];
                remote.read_exact(&mut header).await.unwrap();
                let mut payload = vec![0; u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize];
                remote.read_exact(&mut payload).await.unwrap();
                if header[3] == WINDOW_UPDATE {
                    break u32::from_be_bytes(payload.try_into().unwrap());
                }
            }
        };
        let increment = timeout(Duration::from_secs(20), read_increment).await.unwrap();
        assert!(increment > 500 * CALL_WINDOW_BYTES, "the window grew by only {increment} bytes");
    }

    #[tokio::test]
    async fn a_server_keeps_a_connection_on_which_many_calls_are_cancelled() {
        // The server reads nothing until all calls have been cancelled, as if it were busy.
        let (mut client, accepted) = duplex(64 * 1024);
        let mut sent = PREFACE.to_vec();
        sent.extend(encode_frame(SETTINGS, 0, 0, &[]));
        for call in 0..100 {
            // The headers mean POST, http and the path "/", and the error code means CANCEL.
            sent.extend(encode_frame(HEADERS, END_HEADERS, 2 * call + 1, &[0x83, 0x86, 0x84]));
            sent.extend(encode_frame(RST_STREAM, 0, 2 * call + 1, &[0, 0, 0, 8]));
        }
        sent.extend(encode_frame(PING, 0, 0, &[0; 8]));
        client.write_all(&sent).await.unwrap();

        let incoming = stream::iter([Ok::<_, io::Error>(accepted)]).chain(stream::pending());
        let router = Lane::Control.server().add_routes(Routes::default());
        tokio::select! {
            biased;
            result = Box::pin(router.serve_with_incoming(incoming)) => panic!("the server ended: {result:?}"),
            pong = timeout(Duration::from_secs(20), expect_frames(&mut client, PING, 1)) => pong.unwrap(),
        }
    }

    #[tokio::test]
    async fn a_client_keeps_a_connection_on_which_many_cancelled_calls_get_a_response() {
        const CALLS: u32 = 2_000;
        let (local, mut server) = duplex(1024 * 1024);
        let mut channel = Box::pin(channel_over(local, Lane::Control)).await.unwrap();
        let cancel_and_respond = async {
            server.read_exact(&mut [0; 24]).await.unwrap();
            server.write_all(&encode_frame(SETTINGS, 0, 0, &[])).await.unwrap();
            let mut calls = Vec::new();
            for _ in 0..CALLS {
                poll_fn(|cx| channel.poll_ready(cx)).await.unwrap();
                calls.push(channel.call(http::Request::new(Body::empty())));
            }
            expect_frames(&mut server, HEADERS, CALLS).await;
            drop(calls);
            expect_frames(&mut server, RST_STREAM, CALLS).await;

            for call in 0..CALLS {
                // The header means the status 200.
                server.write_all(&encode_frame(HEADERS, END_HEADERS, 2 * call + 1, &[0x88])).await.unwrap();
            }
            server.write_all(&encode_frame(PING, 0, 0, &[0; 8])).await.unwrap();
            expect_frames(&mut server, PING, 1).await;
        };
        timeout(Duration::from_secs(20), cancel_and_respond).await.unwrap();
    }

    #[tokio::test]
    async fn only_a_failure_on_a_normal_thread_discards_all_connections() {
        let fixture = Fixture::new();
        fixture.call_from_all().await;

        fixture.call(Some("admin-port"), false).await;
        assert_eq!(fixture.call_from_all().await, [Some("admin-port")]);

        fixture.call(None, false).await;
        assert_eq!(fixture.call_from_all().await, THREADS);
    }
}
