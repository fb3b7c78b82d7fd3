//! One client's connection: frames in, answers out, in the order of the requests.
//!
//! ```text
//!  socket ─► received ─► answerer ─► answers ──► outgoing ─► socket
//!            (requests)  (at once)   (in order)  (segments)
//! ```
//!
//! One task does it all, and starts no other. A request is handed over as soon as it is complete, so its effects (an
//! append) happen in the order of arrival, together with those of requests that arrived with it; what it has to wait
//! for is a future in a queue, polled here.
//!
//! Invariants:
//! - nothing is allocated because a frame declares a large size: buffers grow with what has arrived, and beyond a small
//!   allowance only within the shared budget (`memory.rs`);
//! - the number and size of requests in flight is limited; beyond that reading stops, and TCP makes the client wait;
//! - a client that misbehaves loses its own connection and affects no other.
//!
//! Absent on purpose: what requests mean (`dispatch.rs`).

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{BufMut, Bytes};
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};
use tokio::time::Instant;

use super::answers::Answers;
use super::disconnect::DisconnectReason;
use super::memory::Share;
use super::outgoing::Outgoing;
use super::received::Received;
use super::timeouts::{ConnectionTimeouts, LastUse, Reading};
use crate::base::executor::Worker;
use crate::base::limits::{KAFKA_BYTES_IN_FLIGHT_MAX, KAFKA_REQUESTS_IN_FLIGHT_MAX};
use crate::base::network::Connection;

#[cfg(test)]
pub mod tests;

/// The size of a read when nothing is known of what comes; on the stack, so that an idle connection holds no buffer.
/// Large enough for five requests of 16 KiB, as many as Kafka's clients pipeline, to be read and appended together.
const CHUNK_BYTES: usize = 128 * 1024;
/// If more than this can be read next of an unfinished request, it goes directly into the request's own buffer.
const REST_BYTES_MIN: usize = 64 * 1024;

/// Answers requests.
pub trait Answerer {
    /// Takes a request and does what has to happen in the order of arrival, at the latest in `settle`. By then its
    /// answer has been pushed, behind those to every request before it, unless `is_busy`.
    fn take(&mut self, frame: Bytes, answers: &mut Answers) -> Result<(), DisconnectReason>;

    /// Called when no more requests are taken for now: does and answers what `take` has put off to be done together. If
    /// that takes time, `is_busy` until a later call, for which the task is woken.
    fn settle(&mut self, answers: &mut Answers, cx: &mut Context<'_>) -> Result<(), DisconnectReason>;

    /// Whether requests that were taken must be carried out before the next one is taken.
    fn is_busy(&self) -> bool {
        false
    }

    /// Whether the connection is to end with the next answer that leaves no other request open.
    fn is_closing(&self) -> bool {
        false
    }

    /// Called while everything is answered and nothing more comes; may end the connection.
    fn poll_idle(&mut self, _cx: &mut Context<'_>) -> Result<(), DisconnectReason> {
        Ok(())
    }

    /// Notes that the answers to these requests, given by API and arrival time, are being sent.
    fn answered(&self, _requests: impl Iterator<Item = (i16, Instant)>) {}
}

/// Limits that apply to every connection.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    /// `socket.request.max.bytes`
    pub request_bytes_max: usize,
    /// `connections.max.idle.ms`; `None` means no limit.
    pub idle_max: Option<Duration>,
}

/// Serves a connection until it ends, and returns why it ended. The loader brings file contents that are not in memory
/// there before they are sent.
pub async fn serve(
    stream: Connection,
    answerer: impl Answerer,
    share: Share,
    terms: Terms,
    used: LastUse,
    loader: Arc<dyn Worker>,
) -> DisconnectReason {
    let mut conversation = Conversation::new(stream, answerer, share, terms, used, loader);
    match poll_fn(|cx| conversation.poll(cx)).await {
        Ok(never) => match never {},
        Err(disconnect) => disconnect,
    }
}

/// Has no values: a conversation ends only with a reason to disconnect.
enum Never {}

struct Conversation<A> {
    stream: Connection,
    answerer: A,
    share: Share,
    timeouts: ConnectionTimeouts,
    terms: Terms,
    /// Bytes that have arrived and were not handed to the answerer yet.
    received: Received,
    answers: Answers,
    outgoing: Outgoing,
}

impl<A: Answerer> Conversation<A> {
    fn new(
        stream: Connection,
        answerer: A,
        share: Share,
        terms: Terms,
        used: LastUse,
        loader: Arc<dyn Worker>,
    ) -> Self {
        Self {
            stream,
            answerer,
            share,
            timeouts: ConnectionTimeouts::new(terms.idle_max, used),
            terms,
            received: Received::default(),
            answers: Answers::default(),
            outgoing: Outgoing::new(loader),
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Never, DisconnectReason>> {
        let written = loop {
            self.take_requests(cx)?;
            self.collect_answers(cx)?;
            // Further requests are read before anything is written, so that answers are written together.
            match if self.outgoing.may_grow() { self.poll_read(cx) } else { Ok(Poll::Pending) } {
                Ok(Poll::Ready(())) => continue,
                Ok(Poll::Pending) => {}
                Err(disconnect) => {
                    self.outgoing.poll_write(&mut self.stream, cx)?; // the client may still read
                    return Poll::Ready(Err(disconnect));
                }
            }
            let written = self.outgoing.poll_write(&mut self.stream, cx)?;
            if written > 0 {
                self.timeouts.moved();
            }
            self.note_answers();
            if self.share.exceeds_response_limit() {
                return Poll::Ready(Err(DisconnectReason::TooManyUnreadResponses));
            }
            if self.received.has_next() && self.may_take() {
                continue; // writing has freed capacity for the next request
            }
            if self.poll_read(cx)?.is_pending() {
                break written;
            }
        };
        let reading = self.reading();
        if written > 0 && reading == Reading::Idle && self.answerer.is_closing() {
            return Poll::Ready(Err(DisconnectReason::Stopping));
        }
        if reading == Reading::Idle {
            self.answerer.poll_idle(cx)?;
        }
        ready!(self.timeouts.poll(cx, reading))?;
        unreachable!("patience waits or ends")
    }

    /// Hands complete requests to the answerer, as long as the limits allow.
    fn take_requests(&mut self, cx: &mut Context<'_>) -> Result<(), DisconnectReason> {
        let mut now = None;
        while self.may_take() {
            let Some(frame) = self.received.next() else { break };
            self.timeouts.request_taken();
            // The first two bytes of a request are its API key.
            let api = frame.first_chunk().map_or(-1, |number| i16::from_be_bytes(*number));
            self.answers.open(api, frame.len(), *now.get_or_insert_with(Instant::now));
            self.answerer.take(frame, &mut self.answers)?;
            self.note_answers(); // `may_take` depends on it
        }
        self.answerer.settle(&mut self.answers, cx)?;
        self.note_answers();
        Ok(())
    }

    fn note_answers(&mut self) {
        self.share.note_answers(self.answers.ready_memory() + self.outgoing.memory);
    }

    /// Moves answers that are ready to `outgoing`, in the order of the requests.
    fn collect_answers(&mut self, cx: &mut Context<'_>) -> Result<(), DisconnectReason> {
        while let Some(frame) = self.answers.next(cx)? {
            self.outgoing.push(&frame);
        }
        self.answerer.answered(self.answers.take_gone());
        self.share.shrink_to(self.held());
        Ok(())
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Result<Poll<()>, DisconnectReason> {
        if !self.may_take() {
            return Ok(Poll::Pending); // woken when something is written, answered or settled
        }
        let room = self.received.large(REST_BYTES_MIN);
        let buffer = self.received.held() + room.unwrap_or(CHUNK_BYTES);
        if self.share.poll_cover(buffer + self.answers.request_bytes(), cx).is_pending() {
            return Ok(Poll::Pending);
        }
        let read = match room {
            None => self.poll_read_chunk(cx)?,
            Some(room) => self.poll_read_large(room, cx),
        };
        match read {
            Poll::Pending => Ok(Poll::Pending),
            Poll::Ready(Ok(0)) if self.received.is_empty() => Err(DisconnectReason::ByPeer),
            Poll::Ready(Ok(0)) => Err(DisconnectReason::CutShort { received: self.received.partial() }),
            Poll::Ready(Ok(_)) => {
                self.timeouts.moved();
                Ok(Poll::Ready(()))
            }
            Poll::Ready(Err(error)) => Err(error.into()),
        }
    }

    /// Reads whatever comes, up to a chunk.
    fn poll_read_chunk(&mut self, cx: &mut Context<'_>) -> Result<Poll<io::Result<usize>>, DisconnectReason> {
        let mut chunk = [MaybeUninit::uninit(); CHUNK_BYTES];
        let mut chunk = ReadBuf::uninit(&mut chunk);
        let read = Pin::new(&mut self.stream).poll_read(cx, &mut chunk);
        self.received.take(chunk.filled(), self.terms.request_bytes_max)?;
        Ok(read.map_ok(|()| chunk.filled().len()))
    }

    /// Reads the rest of a large request directly into its buffer.
    fn poll_read_large(&mut self, room: usize, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let buffer = self.received.buffer();
        buffer.reserve(room);
        let mut buffer = buffer.limit(room);
        let read = ready!(pin!(self.stream.read_buf(&mut buffer)).poll(cx));
        self.received.complete();
        Poll::Ready(read)
    }

    fn held(&self) -> usize {
        self.received.held() + self.answers.request_bytes()
    }

    /// Whether another request may be taken.
    fn may_take(&self) -> bool {
        let bytes = self.answers.request_bytes() + self.answers.ready_bytes() + self.outgoing.bytes;
        self.answers.len() < KAFKA_REQUESTS_IN_FLIGHT_MAX
            && bytes < KAFKA_BYTES_IN_FLIGHT_MAX
            && self.share.has_room_for_answer()
            && !self.answerer.is_busy()
    }

    fn reading(&self) -> Reading {
        if self.outgoing.bytes > 0 {
            Reading::Sending
        } else if !self.answers.is_empty() {
            Reading::Busy
        } else if self.share.is_waiting() {
            Reading::Starved
        } else if self.received.is_empty() {
            Reading::Idle
        } else {
            Reading::Frame { received: self.received.partial() }
        }
    }
}
