//! Serves one client connection: reads request frames and writes the responses in request order.
//!
//! ```text
//!  socket ─► read buffer ─► handler ─► response queue ─► write buffer ─► socket
//! ```
//!
//! A single task does all of this and spawns no others. Requests go to the handler in arrival order, so their effects
//! (such as appends) happen in that order, batched with those of requests that arrived with them. A response that has
//! to wait is a future in the response queue. This task polls only the first one.
//!
//! - A request stays in the read buffer until the earlier ones have finished, unless its API is pipelined. A client can
//!   make a request wait for days, and whatever a later one had produced would be held uncharged for that long.
//! - Buffers grow with the bytes received, never with the size that a frame declares. Beyond a small allowance, they
//!   grow only within the shared budget (`memory.rs`).
//! - The number and size of in-flight requests are limited. At the limit, reading stops and TCP applies backpressure.
//! - A poll starts no further request once it has run for a time slice, so that other connections get a turn.
//! - A misbehaving client loses its own connection and affects no other.
//!
//! Requests are decoded and routed in `dispatch.rs`.

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{BufMut, Bytes};
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};
use tokio::task::yield_now;
use tokio::time::Instant;

use super::disconnect::DisconnectReason;
use super::memory::MemoryReservation;
use super::read_buffer::ReadBuffer;
use super::response_queue::{CompletedRequest, ResponseQueue};
use super::timeouts::{ConnectionState, ConnectionTimeouts, LastUse};
use super::write_buffer::WriteBuffer;
use crate::base::network::Connection;
use crate::base::turns::SLICE;
use crate::kafka_wire::ApiKey;

#[cfg(test)]
pub mod tests;

/// In-flight requests per Kafka connection. The broker stops reading from a connection at this limit.
const MAX_IN_FLIGHT_REQUESTS: usize = 64;

/// Bytes of in-flight requests and responses per Kafka connection. The broker stops reading at this limit, but a single
/// request or response may exceed it.
const MAX_IN_FLIGHT_BYTES: usize = 32 * 1024 * 1024;

/// The size of an ordinary socket read. It fits the five 16 KiB requests that a Kafka producer may have in flight, so
/// they can be appended together. The buffer is on the stack, so idle connections hold no read buffer.
const CHUNK_BYTES: usize = 128 * 1024;
/// A read larger than this skips the stack buffer and goes directly into the partly received request's buffer.
const MIN_DIRECT_READ_BYTES: usize = 64 * 1024;

/// The handler of one connection's requests.
pub(crate) trait RequestHandler {
    /// Starts handling a request. The handler may postpone work until `flush`. When `flush` returns, the handler must
    /// either have queued every response in request order, or report `is_busy`.
    fn handle(&mut self, frame: Bytes, responses: &mut ResponseQueue) -> Result<(), DisconnectReason>;

    /// Executes the requests that `handle` postponed for batching. Called when no further request is ready. If this
    /// work cannot finish immediately, `is_busy` stays true and the task is woken later to call `flush` again.
    fn flush(&mut self, responses: &mut ResponseQueue, cx: &mut Context<'_>) -> Result<(), DisconnectReason>;

    /// Returns whether earlier requests must finish executing before the next one can be handled.
    fn is_busy(&self) -> bool {
        false
    }

    /// Returns whether a request is in flight that must end before the next one is handled. Unlike with `is_busy`, the
    /// connection reads on until it has the next request, so that it notices if the client leaves.
    fn has_exclusive_request(&self) -> bool {
        false
    }

    /// Returns whether a request with this API key may start while earlier ones are unfinished.
    fn is_pipelined(&self, _api: i16) -> bool {
        true
    }

    /// Returns whether quotas allow handling this request now. If not, it is offered again once `is_muted` is false.
    fn admit(&mut self, _frame: &Bytes) -> Result<bool, DisconnectReason> {
        Ok(true)
    }

    /// Returns whether a quota forbids taking requests for now.
    fn is_muted(&self) -> bool {
        false
    }

    /// Called when the connection's task wakes up.
    fn on_resume(&self) {}

    /// Called before the connection's task sleeps or ends. A muted handler must wake the task when the muting is over.
    fn on_suspend(&self, _cx: &mut Context<'_>) {}

    /// Returns whether the connection should close once it has sent a response and has no request in flight.
    fn is_closing(&self) -> bool {
        false
    }

    /// Called while no request is being received or handled. Returning an error closes the connection.
    fn poll_idle(&mut self, _cx: &mut Context<'_>) -> Result<(), DisconnectReason> {
        Ok(())
    }

    /// Called just before responses are sent. Receives the answered requests and the total size of their responses.
    fn on_responses(&mut self, _requests: impl Iterator<Item = CompletedRequest>, _bytes: usize, _now: Instant) {}
}

/// Limits that apply to every connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConnectionConfig {
    /// The maximum size of a request (`socket.request.max.bytes`).
    pub max_request_bytes: usize,
    /// How long a connection may stay idle (`connections.max.idle.ms`), or `None` for no limit.
    pub max_idle: Option<Duration>,
}

/// Serves a connection until it closes, and returns the reason.
pub(crate) async fn serve(
    stream: Connection,
    handler: impl RequestHandler,
    memory: MemoryReservation,
    config: ConnectionConfig,
    last_use: LastUse,
) -> DisconnectReason {
    let mut connection = ClientConnection::new(stream, handler, memory, config, last_use);
    loop {
        let run_until_spent = poll_fn(|cx| match connection.poll(cx) {
            Poll::Ready(Ok(never)) => match never {},
            Poll::Ready(Err(reason)) => Poll::Ready(Some(reason)),
            Poll::Pending if connection.slice.is_spent => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        });
        if let Some(reason) = run_until_spent.await {
            return reason;
        }
        yield_now().await;
    }
}

/// The time that one poll of a connection has used. The callers pass in the time, because most have read it anyway.
#[derive(Default)]
struct PollSlice {
    started: Option<Instant>,
    is_spent: bool,
}

impl PollSlice {
    /// Starts the slice unless it has started already, and returns its start.
    fn start(&mut self, now: Instant) -> Instant {
        *self.started.get_or_insert(now)
    }

    fn update(&mut self, now: Instant) {
        self.is_spent = now - self.start(now) >= SLICE;
    }
}

/// Returns the API key in the first two bytes of a request, or -1 if the request is shorter.
pub(crate) fn read_api_key(frame: &[u8]) -> i16 {
    frame.first_chunk().map_or(-1, |number| i16::from_be_bytes(*number))
}

/// An uninhabited type: a connection only ever finishes with a [`DisconnectReason`].
enum Never {}

struct ClientConnection<A> {
    stream: Connection,
    handler: A,
    memory: MemoryReservation,
    timeouts: ConnectionTimeouts,
    config: ConnectionConfig,
    /// The bytes received but not yet passed to the handler.
    read_buffer: ReadBuffer,
    responses: ResponseQueue,
    write_buffer: WriteBuffer,
    slice: PollSlice,
}

/// A connection can also end by being dropped, so this is the one place that sees every close.
impl<A> Drop for ClientConnection<A> {
    fn drop(&mut self) {
        self.stream.notify_close();
    }
}

impl<A: RequestHandler> ClientConnection<A> {
    fn new(
        stream: Connection,
        handler: A,
        memory: MemoryReservation,
        config: ConnectionConfig,
        last_use: LastUse,
    ) -> Self {
        Self {
            stream,
            handler,
            memory,
            timeouts: ConnectionTimeouts::new(config.max_idle, last_use),
            config,
            read_buffer: ReadBuffer::default(),
            responses: ResponseQueue::default(),
            write_buffer: WriteBuffer::default(),
            slice: PollSlice::default(),
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Never, DisconnectReason>> {
        self.slice = PollSlice::default();
        self.handler.on_resume();
        let outcome = self.poll_requests(cx);
        self.handler.on_suspend(cx);
        outcome
    }

    fn poll_requests(&mut self, cx: &mut Context<'_>) -> Poll<Result<Never, DisconnectReason>> {
        let written = loop {
            if let Err(reason) = self.handle_requests(cx) {
                // The buffer can hold responses that waited only to share a write with this request's. The client may
                // need them to recover from the close (`api/end_txn.rs`). A failed write must not replace `reason`.
                drop(self.write_buffer.poll_write(&mut self.stream, cx));
                return Poll::Ready(Err(reason));
            }
            self.collect_responses(cx)?;
            // Read further requests before writing, so that their responses share one write.
            match if self.write_buffer.can_batch_more() { self.poll_read(cx) } else { Ok(Poll::Pending) } {
                Ok(Poll::Ready(())) => continue,
                Ok(Poll::Pending) => {}
                Err(reason) => {
                    self.write_buffer.poll_write(&mut self.stream, cx)?; // the client may still read responses
                    return Poll::Ready(Err(reason));
                }
            }
            let written = self.write_buffer.poll_write(&mut self.stream, cx)?;
            if written > 0 {
                self.timeouts.record_activity();
            }
            self.update_response_bytes();
            self.update_response_files();
            if self.memory.exceeds_response_limit() {
                return Poll::Ready(Err(DisconnectReason::TooManyUnreadResponses));
            }
            if self.read_buffer.has_next() && self.can_handle() {
                continue; // writing has freed capacity for the next request
            }
            if self.poll_read(cx)?.is_pending() {
                break written;
            }
        };
        if !self.memory.keep_requests(self.request_memory()) {
            return Poll::Ready(Err(DisconnectReason::TooManyHeldRequests));
        }
        let state = self.state();
        if written > 0 && state == ConnectionState::Idle && self.handler.is_closing() {
            return Poll::Ready(Err(DisconnectReason::Stopping));
        }
        if state == ConnectionState::Idle {
            self.handler.poll_idle(cx)?;
        }
        ready!(self.timeouts.poll(cx, state))?;
        unreachable!("polling the timeouts should either stay pending or return an error")
    }

    /// Passes complete requests to the handler until an in-flight limit is reached or the slice is spent.
    fn handle_requests(&mut self, cx: &mut Context<'_>) -> Result<(), DisconnectReason> {
        let mut now = None;
        while self.can_handle() {
            let Some(frame) = self.read_buffer.peek() else { break };
            if !self.handler.admit(frame)? {
                break;
            }
            let Some(frame) = self.read_buffer.next() else { break };
            self.timeouts.on_request();
            let api = read_api_key(&frame);
            let arrived_at = *now.get_or_insert_with(Instant::now);
            self.slice.start(arrived_at);
            self.responses.add_request(api, frame.len(), arrived_at);
            self.update_response_files();
            self.handler.handle(frame, &mut self.responses)?;
            self.update_response_bytes(); // the next `can_handle` call needs the new total

            // Produce requests are only collected here, and must stay in one group. The group comes from one read, so
            // it costs about as much as a single request can. `collect_responses` accounts for its time.
            if api != ApiKey::Produce.number() && self.read_buffer.has_next() {
                self.slice.update(Instant::now());
            }
        }
        self.handler.flush(&mut self.responses, cx)?;
        self.update_response_bytes();
        Ok(())
    }

    fn update_response_bytes(&mut self) {
        let unsent = self.write_buffer.memory + self.write_buffer.held_by_stream;
        self.memory.set_response_bytes(self.responses.ready_memory() + unsent);
    }

    /// Charges the files of the unsent responses. This must happen before the next request starts and before the task
    /// sleeps, but no sooner, so that a response which the socket takes at once is never charged.
    fn update_response_files(&mut self) {
        self.memory.set_response_files(self.responses.ready_files() + self.write_buffer.files);
    }

    /// Moves ready responses to the write buffer, in request order.
    fn collect_responses(&mut self, cx: &mut Context<'_>) -> Result<(), DisconnectReason> {
        let unsent_before = self.write_buffer.bytes;
        // Deferred responses do their work here. The first one is always polled, so that each poll makes progress.
        if self.responses.len() > 1 && self.responses.may_next_be_slow() {
            self.slice.start(Instant::now());
        }
        while let Some(frame) = self.responses.poll_next(cx)? {
            self.write_buffer.push(&frame);
            if self.responses.may_next_be_slow() {
                self.slice.update(Instant::now());
                if self.slice.is_spent {
                    break;
                }
            }
        }
        if let Some(now) = self.responses.end_local_time() {
            self.slice.update(now);
            self.handler.on_responses(self.responses.drain_completed(), self.write_buffer.bytes - unsent_before, now);
        }
        self.memory.shrink_to(self.request_memory());
        Ok(())
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Result<Poll<()>, DisconnectReason> {
        // A request that has arrived is handled before the next read, which could report the end of the stream.
        if self.read_buffer.has_next() || !self.can_read() {
            return Ok(Poll::Pending); // the task is woken when a write, a response, a flush or a yield completes
        }
        let size = self.read_buffer.direct_read_size(MIN_DIRECT_READ_BYTES);
        let buffer = self.read_buffer.memory_bytes() + size.unwrap_or(CHUNK_BYTES);
        if self.memory.poll_reserve(buffer + self.responses.request_bytes(), cx).is_pending() {
            return Ok(Poll::Pending);
        }
        let read = match size {
            None => self.poll_read_chunk(cx)?,
            Some(size) => self.poll_read_direct(size, cx),
        };
        match read {
            Poll::Pending => Ok(Poll::Pending),
            Poll::Ready(Ok(0)) if self.read_buffer.is_empty() => Err(DisconnectReason::ClosedByClient),
            Poll::Ready(Ok(0)) => Err(DisconnectReason::TruncatedRequest { received: self.read_buffer.partial_len() }),
            Poll::Ready(Ok(_)) => {
                self.timeouts.record_activity();
                // With TLS, a client can make each byte of a request slow to read.
                if !self.read_buffer.has_next() {
                    self.slice.update(Instant::now());
                }
                Ok(Poll::Ready(()))
            }
            Poll::Ready(Err(error)) => Err(error.into()),
        }
    }

    /// Reads up to `CHUNK_BYTES` from the socket.
    fn poll_read_chunk(&mut self, cx: &mut Context<'_>) -> Result<Poll<io::Result<usize>>, DisconnectReason> {
        let mut chunk = [MaybeUninit::uninit(); CHUNK_BYTES];
        let mut chunk = ReadBuf::uninit(&mut chunk);
        let read = Pin::new(&mut self.stream).poll_read(cx, &mut chunk);
        self.read_buffer.extend(chunk.filled(), self.config.max_request_bytes)?;
        Ok(read.map_ok(|()| chunk.filled().len()))
    }

    /// Reads the rest of a large request directly into its buffer.
    fn poll_read_direct(&mut self, size: usize, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let buffer = self.read_buffer.buffer();
        buffer.reserve(size);
        let mut buffer = buffer.limit(size);
        let read = ready!(pin!(self.stream.read_buf(&mut buffer)).poll(cx));
        self.read_buffer.finish_frame();
        // Copying a request of many megabytes takes several slices.
        self.slice.update(Instant::now());
        Poll::Ready(read)
    }

    fn request_memory(&self) -> usize {
        self.read_buffer.memory_bytes() + self.responses.request_bytes()
    }

    /// Returns whether another request may start.
    fn can_handle(&self) -> bool {
        self.can_read() && !self.handler.has_exclusive_request() && !self.must_wait_for_earlier_requests()
    }

    /// Returns whether the next request has arrived, but may start only once the earlier ones have finished.
    fn must_wait_for_earlier_requests(&self) -> bool {
        let Some(frame) = self.read_buffer.peek() else { return false };
        if !self.responses.has_unfinished_request() {
            return false;
        }
        !self.handler.is_pipelined(read_api_key(frame)) || !self.memory.can_pipeline()
    }

    /// Returns whether the in-flight limits, the slice and the handler allow receiving another request.
    fn can_read(&self) -> bool {
        let bytes = self.responses.request_bytes() + self.responses.ready_bytes() + self.write_buffer.bytes;
        self.responses.len() < MAX_IN_FLIGHT_REQUESTS
            && bytes < MAX_IN_FLIGHT_BYTES
            && !self.slice.is_spent
            && self.memory.can_respond()
            && !self.handler.is_busy()
            && !self.handler.is_muted()
    }

    fn state(&self) -> ConnectionState {
        if self.write_buffer.bytes + self.write_buffer.held_by_stream > 0 {
            ConnectionState::Sending
        } else if !self.responses.is_empty() {
            ConnectionState::Handling
        } else if self.handler.is_muted() && !self.read_buffer.is_empty() {
            ConnectionState::Throttled
        } else if self.memory.is_waiting() {
            ConnectionState::AwaitingMemory
        } else if self.read_buffer.is_empty() {
            ConnectionState::Idle
        } else {
            ConnectionState::Receiving { received: self.read_buffer.partial_len() }
        }
    }
}
