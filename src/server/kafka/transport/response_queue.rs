//! Keeps the responses of one connection in request order until they can be sent.
//!
//! ```text
//!   request read ─► unhandled ─► queued (Deferred, Ready) ─► write buffer
//! ```
//! A response never overtakes the response to an earlier request. Requests and ready responses count towards the
//! connection's limits until the response leaves the queue.

use std::collections::VecDeque;
use std::task::{Context, Poll};

use futures_util::future::LocalBoxFuture;
use tokio::time::Instant;

use super::disconnect::DisconnectReason;
use crate::kafka_wire::{ApiKey, Frame};

/// The size up to which a produce request's response is quick to build. It covers a producer's default batch.
const MAX_SMALL_PRODUCE_BYTES: usize = 32 * 1024;

/// The response that a handler returns, which may not be ready yet.
pub enum ApiResponse {
    Ready(Frame),
    Deferred(LocalBoxFuture<'static, Result<Frame, DisconnectReason>>),
    /// No response is sent (Produce with acks=0).
    Omitted,
}

impl ApiResponse {
    /// Returns the response's total size and its in-memory size (without file data). Both are 0 until it is ready.
    fn ready_bytes(&self) -> (usize, usize) {
        if let Self::Ready(frame) = self { (frame.size(), frame.memory_bytes()) } else { (0, 0) }
    }

    fn ready_files(&self) -> usize {
        if let Self::Ready(frame) = self { frame.file_count() } else { 0 }
    }
}

/// The in-flight requests of a connection, with their responses.
#[derive(Default)]
pub struct ResponseQueue {
    /// The responses pushed so far, ready or not, in request order.
    queued: VecDeque<(ApiResponse, InFlightRequest)>,
    /// The requests that arrived after those in `queued`, and have no response yet.
    unhandled: VecDeque<InFlightRequest>,
    /// The requests completed since the last `drain_completed`.
    completed: Vec<CompletedRequest>,
    /// The total size of the requests in `queued` and `unhandled`.
    request_bytes: usize,
    /// The total size of the responses that are ready but queued behind earlier ones.
    ready_bytes: usize,
    ready_memory: usize,
    ready_files: usize,
}

/// The API key, size and arrival time of an in-flight request.
struct InFlightRequest {
    api: i16,
    bytes: usize,
    arrived_at: Instant,
    waiting_since: Option<Instant>,
}

/// The API key and times of a request that has been answered.
pub(crate) struct CompletedRequest {
    pub api: i16,
    pub arrived_at: Instant,
    /// When the request started to wait for an event or an earlier response. `None` if it was answered at once.
    pub waiting_since: Option<Instant>,
}

impl ResponseQueue {
    /// Registers a new in-flight request.
    pub(crate) fn add_request(&mut self, api: i16, bytes: usize, arrived_at: Instant) {
        self.unhandled.push_back(InFlightRequest { api, bytes, arrived_at, waiting_since: None });
        self.request_bytes += bytes;
    }

    /// Marks the newly queued responses as waiting, after `poll_next` has removed those that are ready. Returns the
    /// current time, unless no request has started to wait or has completed. One clock read serves both purposes.
    pub(crate) fn end_local_time(&mut self) -> Option<Instant> {
        let mut now = (!self.completed.is_empty()).then(Instant::now);
        for (_, request) in self.queued.iter_mut().rev().take_while(|(_, request)| request.waiting_since.is_none()) {
            request.waiting_since = Some(*now.get_or_insert_with(Instant::now));
        }
        now
    }

    /// Returns the requests completed since the last call.
    pub(crate) fn drain_completed(&mut self) -> impl Iterator<Item = CompletedRequest> {
        self.completed.drain(..)
    }

    /// Queues the response to the oldest request that has none yet.
    pub fn push(&mut self, response: ApiResponse) {
        let request = self.unhandled.pop_front().expect("a request should be registered before its response is pushed");
        let (ready_bytes, ready_memory) = response.ready_bytes();
        self.ready_bytes += ready_bytes;
        self.ready_memory += ready_memory;
        self.ready_files += response.ready_files();
        self.queued.push_back((response, request));
    }

    /// Removes and returns the next response, if it is ready.
    pub(crate) fn poll_next(&mut self, cx: &mut Context<'_>) -> Result<Option<Frame>, DisconnectReason> {
        while let Some((response, _)) = self.queued.front_mut() {
            let resolved = match response {
                ApiResponse::Deferred(future) => match future.as_mut().poll(cx) {
                    Poll::Ready(frame) => Some(frame?),
                    Poll::Pending => return Ok(None),
                },
                ApiResponse::Ready(_) | ApiResponse::Omitted => None,
            };
            let ready = self.pop_front();
            if let Some(frame) = resolved.or(ready) {
                return Ok(Some(frame));
            }
        }
        Ok(None)
    }

    /// Returns whether any in-flight request has yet to build its response.
    pub(crate) fn has_unfinished_request(&self) -> bool {
        let is_deferred = |(response, _): &(ApiResponse, InFlightRequest)| matches!(response, ApiResponse::Deferred(_));
        !self.unhandled.is_empty() || self.queued.iter().any(is_deferred)
    }

    /// Returns whether the next response is yet to be built, and that may take long.
    pub(crate) fn may_next_be_slow(&self) -> bool {
        let Some((ApiResponse::Deferred(_), request)) = self.queued.front() else { return false };
        request.api != ApiKey::Produce.number() || request.bytes > MAX_SMALL_PRODUCE_BYTES
    }

    /// Removes the first response and updates the byte counts. Returns the frame of an `ApiResponse::Ready`.
    fn pop_front(&mut self) -> Option<Frame> {
        let (response, request) = self.queued.pop_front()?;
        let InFlightRequest { api, bytes, arrived_at, waiting_since } = request;
        self.request_bytes -= bytes;
        self.completed.push(CompletedRequest { api, arrived_at, waiting_since });
        let (ready_bytes, ready_memory) = response.ready_bytes();
        self.ready_bytes -= ready_bytes;
        self.ready_memory -= ready_memory;
        self.ready_files -= response.ready_files();
        if let ApiResponse::Ready(frame) = response { Some(frame) } else { None }
    }

    /// Returns the API key of each in-flight request.
    pub(crate) fn apis(&self) -> impl Iterator<Item = i16> {
        self.queued.iter().map(|(_, request)| request).chain(&self.unhandled).map(|request| request.api)
    }

    /// Returns the number of in-flight requests.
    pub fn len(&self) -> usize {
        self.queued.len() + self.unhandled.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn request_bytes(&self) -> usize {
        self.request_bytes
    }

    /// Returns the total size of the ready responses. `ready_memory` returns the part that is in memory.
    pub(crate) fn ready_bytes(&self) -> usize {
        self.ready_bytes
    }

    pub(crate) fn ready_memory(&self) -> usize {
        self.ready_memory
    }

    /// Returns the number of file ranges in the ready responses.
    pub(crate) fn ready_files(&self) -> usize {
        self.ready_files
    }
}
