//! Tests of a connection with simulated clients and a paused clock.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::io::{AsyncWrite, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::oneshot;
use tokio::time::{Instant, advance, timeout};

use super::*;
use crate::base::network::{ByteStream, DetachedStream};
use crate::base::turns::tests::spend_slice;
use crate::kafka_wire::limits::MAX_KAFKA_MESSAGE_BYTES;
use crate::kafka_wire::messages::api_versions::ApiVersionsResponse;
use crate::kafka_wire::{ApiKey, Frame, RequestHeader, Writer};
use crate::server::kafka::transport::memory::{
    MAX_PENDING_BYTES, MAX_RESPONSE_MEMORY_BYTES, MemoryBudget, REQUEST_ALLOWANCE_BYTES, RESPONSE_ALLOWANCE_BYTES,
};
use crate::server::kafka::transport::response_queue::ApiResponse;
use crate::server::kafka::transport::timeouts::{KAFKA_FRAME_TIMEOUT, REQUEST_MEMORY_TIMEOUT};

const ADDRESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 1);
const CONFIG: ConnectionConfig = ConnectionConfig { max_request_bytes: 1 << 20, max_idle: None };

/// One end of an in-memory connection.
pub(crate) struct Pipe(pub DuplexStream);

impl AsyncRead for Pipe {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, into)
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, from)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

impl ByteStream for Pipe {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        Ok(ADDRESS)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(ADDRESS)
    }

    fn detach(self: Box<Self>) -> io::Result<Box<dyn DetachedStream>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// An in-memory connection that counts the writes made to it.
struct CountingPipe(Pipe, Arc<AtomicUsize>);

impl AsyncRead for CountingPipe {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, into)
    }
}

impl AsyncWrite for CountingPipe {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        self.1.fetch_add(1, Ordering::Relaxed);
        Pin::new(&mut self.0).poll_write(cx, from)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let bytes: Vec<u8> = slices.iter().flat_map(|slice| slice.to_vec()).collect();
        self.poll_write(cx, &bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

impl ByteStream for CountingPipe {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.0.peer_addr()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    fn detach(self: Box<Self>) -> io::Result<Box<dyn DetachedStream>> {
        Box::new(self.0).detach()
    }
}

/// A handler that echoes each request's first byte. A test delays a response by queueing a channel for it to await.
#[derive(Default)]
struct DelayedHandler(VecDeque<oneshot::Receiver<()>>);

impl RequestHandler for DelayedHandler {
    fn handle(&mut self, frame: Bytes, responses: &mut ResponseQueue) -> Result<(), DisconnectReason> {
        let response = numbered_response(frame.first().copied().unwrap_or_default());
        responses.push(match self.0.pop_front() {
            Some(released) => ApiResponse::Deferred(Box::pin(async move {
                released.await.expect("the test releases every response");
                Ok(response)
            })),
            None => ApiResponse::Ready(response),
        });
        Ok(())
    }

    fn flush(&mut self, _: &mut ResponseQueue, _: &mut Context<'_>) -> Result<(), DisconnectReason> {
        Ok(())
    }
}

/// A handler that stays busy with its first request until the test releases it.
struct BusyHandler(Option<(Frame, oneshot::Receiver<()>)>, Option<oneshot::Receiver<()>>);

impl RequestHandler for BusyHandler {
    fn handle(&mut self, frame: Bytes, responses: &mut ResponseQueue) -> Result<(), DisconnectReason> {
        assert!(!self.is_busy(), "a busy handler must not receive requests");
        let response = numbered_response(frame.first().copied().unwrap_or_default());
        match self.1.take() {
            Some(released) => self.0 = Some((response, released)),
            None => responses.push(ApiResponse::Ready(response)),
        }
        Ok(())
    }

    fn flush(&mut self, responses: &mut ResponseQueue, cx: &mut Context<'_>) -> Result<(), DisconnectReason> {
        if let Some((response, released)) = &mut self.0
            && pin!(released).poll(cx).is_ready()
        {
            responses.push(ApiResponse::Ready(response.clone()));
            self.0 = None;
        }
        Ok(())
    }

    fn is_busy(&self) -> bool {
        self.0.is_some()
    }
}

/// A request handler that always reports that it is closing. It passes requests on to a [`DelayedHandler`].
struct ClosingHandler(DelayedHandler);

impl RequestHandler for ClosingHandler {
    fn handle(&mut self, frame: Bytes, responses: &mut ResponseQueue) -> Result<(), DisconnectReason> {
        self.0.handle(frame, responses)
    }

    fn flush(&mut self, responses: &mut ResponseQueue, cx: &mut Context<'_>) -> Result<(), DisconnectReason> {
        self.0.flush(responses, cx)
    }

    fn is_closing(&self) -> bool {
        true
    }
}

/// Returns a response frame whose correlation id is `number`.
fn numbered_response(number: u8) -> Frame {
    response_frame(number, &ApiVersionsResponse::default())
}

fn response_frame(number: u8, response: &ApiVersionsResponse) -> Frame {
    let (api, correlation_id) = (ApiKey::ApiVersions, number.into());
    let header = RequestHeader { api, version: 0, correlation_id, client_id: None, tagged_fields: Default::default() };
    Frame::response(&mut Writer::new(), &header, response).expect("it is small")
}

fn request(number: u8) -> [u8; 5] {
    [0, 0, 0, 1, number]
}

async fn read_number(client: &mut DuplexStream) -> u8 {
    let mut length = [0; 4];
    client.read_exact(&mut length).await.unwrap();
    let mut frame = vec![0; i32::from_be_bytes(length) as usize];
    client.read_exact(&mut frame).await.unwrap();
    frame[3]
}

async fn is_silent_for(client: &mut DuplexStream, seconds: u64) -> bool {
    timeout(Duration::from_secs(seconds), read_number(client)).await.is_err()
}

/// Returns the client's end of a new connection, and the future that serves it.
fn connect(
    handler: DelayedHandler,
    memory: &MemoryBudget,
    config: ConnectionConfig,
) -> (DuplexStream, impl Future<Output = DisconnectReason> + use<>) {
    let (client, server) = duplex(1 << 20);
    let stream = Box::new(Pipe(server));
    (client, serve(stream, handler, memory.reservation(), config, LastUse::now()))
}

#[tokio::test(start_paused = true)]
async fn pipelined_responses_share_one_write_even_after_client_shutdown() {
    const REQUESTS: u8 = 5;
    let (mut client, server) = duplex(1 << 20);
    // Together the requests exceed `CHUNK_BYTES`, so the server needs several reads.
    let request =
        |number| [&(1 + CHUNK_BYTES as i32 / 2).to_be_bytes()[..], &vec![number; 1 + CHUNK_BYTES / 2]].concat();
    for number in 0..REQUESTS {
        client.write_all(&request(number)).await.unwrap();
    }
    client.shutdown().await.unwrap();
    let writes = Arc::new(AtomicUsize::new(0));
    let stream = Box::new(CountingPipe(Pipe(server), writes.clone()));
    let share = MemoryBudget::new(1 << 20).reservation();
    let reason = serve(stream, DelayedHandler::default(), share, CONFIG, LastUse::now()).await;
    assert!(matches!(reason, DisconnectReason::ClosedByClient), "{reason}");
    assert_eq!(writes.load(Ordering::Relaxed), 1);
    for number in 0..REQUESTS {
        assert_eq!(read_number(&mut client).await, number);
    }
}

/// A handler that responds to request 1, and closes the connection on any other.
struct RefusingHandler;

impl RequestHandler for RefusingHandler {
    fn handle(&mut self, frame: Bytes, responses: &mut ResponseQueue) -> Result<(), DisconnectReason> {
        if frame[0] != 1 {
            return Err(DisconnectReason::LateEndTxn);
        }
        responses.push(ApiResponse::Ready(numbered_response(1)));
        Ok(())
    }

    fn flush(&mut self, _: &mut ResponseQueue, _: &mut Context<'_>) -> Result<(), DisconnectReason> {
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn buffered_response_is_sent_before_a_later_request_closes_the_connection() {
    let (mut client, server) = duplex(1 << 20);
    client.write_all(&request(1)).await.unwrap();

    // The second request needs another read, by which time the first response is in the write buffer.
    client.write_all(&(CHUNK_BYTES as i32).to_be_bytes()).await.unwrap();
    client.write_all(&vec![2; CHUNK_BYTES]).await.unwrap();

    let share = MemoryBudget::new(1 << 20).reservation();
    let reason = serve(Box::new(Pipe(server)), RefusingHandler, share, CONFIG, LastUse::now()).await;
    assert!(matches!(reason, DisconnectReason::LateEndTxn), "{reason}");
    assert_eq!(read_number(&mut client).await, 1);
}

/// A handler that spends a whole slice on each request, either at once or in a deferred response.
struct CostlyHandler {
    is_deferred: bool,
    executed: Arc<AtomicUsize>,
}

impl RequestHandler for CostlyHandler {
    fn handle(&mut self, frame: Bytes, responses: &mut ResponseQueue) -> Result<(), DisconnectReason> {
        let executed = Arc::clone(&self.executed);
        let execute = move || {
            spend_slice();
            executed.fetch_add(1, Ordering::Relaxed);
            numbered_response(frame[0])
        };
        responses.push(match self.is_deferred {
            true => ApiResponse::Deferred(Box::pin(async move { Ok(execute()) })),
            false => ApiResponse::Ready(execute()),
        });
        Ok(())
    }

    fn flush(&mut self, _: &mut ResponseQueue, _: &mut Context<'_>) -> Result<(), DisconnectReason> {
        Ok(())
    }
}

#[tokio::test]
async fn one_poll_executes_one_of_many_costly_requests() {
    const REQUESTS: u8 = 8;
    for is_deferred in [false, true] {
        let (mut client, server) = duplex(1 << 20);
        for number in 0..REQUESTS {
            client.write_all(&request(number)).await.unwrap();
        }
        client.shutdown().await.unwrap();
        let executed = Arc::new(AtomicUsize::new(0));
        let handler = CostlyHandler { is_deferred, executed: Arc::clone(&executed) };
        let share = MemoryBudget::new(1 << 20).reservation();
        let mut serving = pin!(serve(Box::new(Pipe(server)), handler, share, CONFIG, LastUse::now()));

        let count_each_poll = poll_fn(|cx| {
            let outcome = serving.as_mut().poll(cx);
            let count = executed.swap(0, Ordering::Relaxed);
            assert!(count <= 1, "one poll executed {count} requests; deferred: {is_deferred}");
            outcome
        });
        let reason = timeout(Duration::from_secs(20), count_each_poll).await.unwrap();
        assert!(matches!(reason, DisconnectReason::ClosedByClient), "{reason}");
        for number in 0..REQUESTS {
            assert_eq!(read_number(&mut client).await, number);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn responses_are_sent_in_request_order() {
    let ((release_first, first), (release_second, second)) = (oneshot::channel(), oneshot::channel());
    let (mut client, serving) = connect(DelayedHandler([first, second].into()), &MemoryBudget::new(1 << 20), CONFIG);
    let client_task = async {
        for number in 1..=3 {
            client.write_all(&request(number)).await.unwrap();
        }
        release_second.send(()).unwrap();
        assert!(is_silent_for(&mut client, 1).await, "the first response is still pending");
        release_first.send(()).unwrap();
        for number in 1..=3 {
            assert_eq!(read_number(&mut client).await, number);
        }
        drop(client);
    };
    let (reason, ()) = tokio::join!(serving, client_task);
    assert!(matches!(reason, DisconnectReason::ClosedByClient), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn busy_handler_receives_no_requests() {
    let (release, released) = oneshot::channel();
    let (mut client, server) = duplex(1 << 20);
    let share = MemoryBudget::new(1 << 20).reservation();
    let busy = BusyHandler(None, Some(released));
    let serving = serve(Box::new(Pipe(server)), busy, share, CONFIG, LastUse::now());
    let client_task = async {
        client.write_all(&[request(1), request(2), request(3)].concat()).await.unwrap();
        assert!(is_silent_for(&mut client, 60).await, "the first request is still executing");
        client.write_all(&request(4)).await.unwrap();
        release.send(()).unwrap();
        for number in 1..=4 {
            assert_eq!(read_number(&mut client).await, number);
        }
        drop(client);
    };
    let (reason, ()) = tokio::join!(serving, client_task);
    assert!(matches!(reason, DisconnectReason::ClosedByClient), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn closing_port_disconnects_after_the_last_response() {
    let (release, released) = oneshot::channel();
    let (mut client, server) = duplex(1 << 20);
    client.write_all(&request(1)).await.unwrap();
    let (closing, share) =
        (ClosingHandler(DelayedHandler([released].into())), MemoryBudget::new(1 << 20).reservation());
    let serving = serve(Box::new(Pipe(server)), closing, share, CONFIG, LastUse::now());
    let client_task = async {
        assert!(is_silent_for(&mut client, 1).await, "the response is still pending");
        client.write_all(&request(2)).await.unwrap();
        release.send(()).unwrap();
        [read_number(&mut client).await, read_number(&mut client).await]
    };
    let (reason, responses) = tokio::join!(serving, client_task);
    assert!(matches!(reason, DisconnectReason::Stopping), "{reason}");
    assert_eq!(responses, [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn stalled_request_closes_the_connection() {
    for (pause_ms, bytes) in [(1_000, 0), (1_000, 1), (5_000, 100)] {
        let (mut client, serving) = connect(DelayedHandler::default(), &MemoryBudget::new(1 << 20), CONFIG);
        let trickling = async {
            client.write_all(&1_000_000_i32.to_be_bytes()).await.unwrap();
            loop {
                advance(Duration::from_millis(pause_ms)).await;
                if client.write_all(&vec![0; bytes]).await.is_err() {
                    std::future::pending::<()>().await;
                }
            }
        };
        let start = Instant::now();
        let reason = tokio::select! {
            biased;
            reason = serving => reason,
            () = trickling => unreachable!("the client loops forever"),
        };
        assert!(matches!(reason, DisconnectReason::SlowRequest { .. }), "{reason}");
        let limit = KAFKA_FRAME_TIMEOUT;
        assert!((limit..2 * limit).contains(&start.elapsed()), "{:?}", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn large_request_above_the_minimum_rate_does_not_time_out() {
    let (mut client, serving) = connect(DelayedHandler::default(), &MemoryBudget::new(2 << 20), CONFIG);
    let sending = async {
        client.write_all(&500_000_i32.to_be_bytes()).await.unwrap();
        for _ in 0..100 {
            advance(Duration::from_secs(2)).await;
            if client.write_all(&[7; 5_000]).await.is_err() {
                return; // the server closed the connection, and its future returns the reason
            }
        }
        assert_eq!(read_number(&mut client).await, 7);
        drop(client);
    };
    let (reason, ()) = tokio::join!(serving, sending);
    assert!(matches!(reason, DisconnectReason::ClosedByClient), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn idle_timeout_applies_only_between_requests() {
    let max_idle = Duration::from_secs(60);
    let (release, released) = oneshot::channel();
    let config = ConnectionConfig { max_idle: Some(max_idle), ..CONFIG };
    let (mut client, serving) = connect(DelayedHandler([released].into()), &MemoryBudget::new(1 << 20), config);
    let client_task = async {
        client.write_all(&request(1)).await.unwrap();
        advance(10 * max_idle).await;
        release.send(()).unwrap();
        assert_eq!(read_number(&mut client).await, 1, "waiting for a response does not count as idle");
        let start = Instant::now();
        assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
        start.elapsed()
    };
    let (reason, idle_time) = tokio::join!(serving, client_task);
    assert!(matches!(reason, DisconnectReason::Idle(_)), "{reason}");
    assert!((max_idle..2 * max_idle).contains(&idle_time), "{idle_time:?}");
}

#[tokio::test(start_paused = true)]
async fn waiting_for_request_memory_times_out() {
    let memory = MemoryBudget::new(2 * REQUEST_ALLOWANCE_BYTES); // enough for only one connection
    let large = vec![0; 2 * REQUEST_ALLOWANCE_BYTES - 1_000];
    let (mut first, serving_first) = connect(DelayedHandler::default(), &memory, CONFIG);
    let (mut second, serving_second) = connect(DelayedHandler::default(), &memory, CONFIG);
    let sending = async {
        // Each connection exceeds its allowance and then waits for the rest of its request.
        for client in [&mut first, &mut second] {
            client.write_all(&1_000_000_i32.to_be_bytes()).await.unwrap();
            client.write_all(&large).await.unwrap();
        }
        std::future::pending::<()>().await;
    };
    let start = Instant::now();
    let reason = tokio::select! {
        biased;
        reason = serving_first => reason,
        reason = serving_second => reason,
        () = sending => unreachable!("the clients wait forever"),
    };
    assert!(matches!(reason, DisconnectReason::NoMemory), "{reason}");
    let limit = REQUEST_MEMORY_TIMEOUT;
    assert!((limit..2 * limit).contains(&start.elapsed()), "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn reading_stops_at_the_in_flight_limit() {
    let waiting: Vec<_> = (0..2 * MAX_IN_FLIGHT_REQUESTS).map(|_| oneshot::channel::<()>()).collect();
    let (release, released): (Vec<_>, VecDeque<_>) = waiting.into_iter().unzip();
    let mut connection = {
        let (mut client, server) = duplex(1 << 20);
        for number in 0..2 * MAX_IN_FLIGHT_REQUESTS {
            client.write_all(&request(number as u8)).await.unwrap();
        }
        let share = MemoryBudget::new(1 << 20).reservation();
        let (stream, handler) = (Box::new(Pipe(server)), DelayedHandler(released));
        ClientConnection::new(stream, handler, share, CONFIG, LastUse::now())
    };
    yield_now().await; // reset tokio's cooperative budget, which the writes used up
    assert!(poll_fn(|cx| Poll::Ready(connection.poll(cx))).await.is_pending());
    assert_eq!(connection.responses.len(), MAX_IN_FLIGHT_REQUESTS);
    drop(release);
}

#[tokio::test(start_paused = true)]
async fn a_large_unread_response_closes_its_connection_only_far_above_the_budget() {
    for (held_by_others, is_closed) in [(0, false), (MAX_RESPONSE_MEMORY_BYTES + MAX_KAFKA_MESSAGE_BYTES, true)] {
        let memory = MemoryBudget::new(1 << 20);
        let mut others = memory.reservation();
        others.set_response_bytes(held_by_others);
        let (_client, server) = duplex(1_000);
        let (stream, handler) = (Box::new(Pipe(server)), DelayedHandler::default());
        let share = memory.reservation();
        let mut connection = ClientConnection::new(stream, handler, share, CONFIG, LastUse::now());
        let api_keys = vec![Default::default(); RESPONSE_ALLOWANCE_BYTES / 4];
        let response = response_frame(1, &ApiVersionsResponse { api_keys, ..Default::default() });
        connection.responses.add_request(0, 0, Instant::now());
        connection.responses.push(ApiResponse::Ready(response));
        let outcome = poll_fn(|cx| Poll::Ready(connection.poll(cx))).await;
        assert_eq!(matches!(outcome, Poll::Ready(Err(DisconnectReason::TooManyUnreadResponses))), is_closed);
    }
}

#[tokio::test(start_paused = true)]
async fn an_open_cluster_whose_requests_hold_too_much_runs_one_at_a_time_on_each_connection() {
    let memory = MemoryBudget::new(1 << 20);
    let _held = memory.charge_pending(2 * MAX_PENDING_BYTES).expect("an open cluster refuses no request");
    let (release, released) = oneshot::channel();
    let (mut client, server) = duplex(1 << 20);
    client.write_all(&[request(1), request(2), request(3)].concat()).await.unwrap();
    let handler = DelayedHandler([released].into());
    let stream = Box::new(Pipe(server));
    let mut connection = ClientConnection::new(stream, handler, memory.reservation(), CONFIG, LastUse::now());
    assert!(poll_fn(|cx| Poll::Ready(connection.poll(cx))).await.is_pending());
    assert_eq!(connection.responses.len(), 1);

    release.send(()).unwrap();
    assert!(poll_fn(|cx| Poll::Ready(connection.poll(cx))).await.is_pending());
    for number in 1..=3 {
        assert_eq!(read_number(&mut client).await, number);
    }
}

/// A connection on which each read spends a whole slice, and yields one byte of a long request. It counts its reads.
struct SlowStream(Arc<AtomicUsize>);

impl AsyncRead for SlowStream {
    fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        spend_slice();
        let position = self.0.fetch_add(1, Ordering::Relaxed);
        if position >= 100 {
            return Poll::Pending;
        }
        into.put_slice(&[u8::from(position == 2)]); // the length is 256
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for SlowStream {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, from: &[u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(Ok(from.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl ByteStream for SlowStream {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        Ok(ADDRESS)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(ADDRESS)
    }

    fn detach(self: Box<Self>) -> io::Result<Box<dyn DetachedStream>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

#[tokio::test]
async fn reads_that_complete_no_request_spend_the_slice() {
    let reads = Arc::new(AtomicUsize::new(0));
    let stream = Box::new(SlowStream(reads.clone()));
    let share = MemoryBudget::new(1 << 20).reservation();
    let serving = Box::pin(serve(stream, DelayedHandler::default(), share, CONFIG, LastUse::now()));
    assert!(futures_util::FutureExt::now_or_never(serving).is_none());
    assert_eq!(reads.load(Ordering::Relaxed), 2, "the first read should start the slice, and the second spend it");
}
