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
use crate::wire::Frame;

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
}

/// The in-flight requests of a connection, with their responses.
#[derive(Default)]
pub struct ResponseQueue {
    /// The responses pushed so far, ready or not, in request order.
    queued: VecDeque<(ApiResponse, InFlightRequest)>,
    /// The requests that arrived after those in `queued`, and have no response yet.
    unhandled: VecDeque<InFlightRequest>,
    /// The API key and arrival time of each request completed since the last `drain_completed`.
    completed: Vec<(i16, Instant)>,
    /// The total size of the requests in `queued` and `unhandled`.
    request_bytes: usize,
    /// The total size of the responses that are ready but queued behind earlier ones.
    ready_bytes: usize,
    ready_memory: usize,
}

/// The API key, size and arrival time of an in-flight request.
struct InFlightRequest {
    api: i16,
    bytes: usize,
    arrived_at: Instant,
}

impl ResponseQueue {
    /// Registers a new in-flight request.
    pub(crate) fn add_request(&mut self, api: i16, bytes: usize, arrived_at: Instant) {
        self.unhandled.push_back(InFlightRequest { api, bytes, arrived_at });
        self.request_bytes += bytes;
    }

    /// Returns the API key and arrival time of each request completed since the last call.
    pub(crate) fn drain_completed(&mut self) -> impl Iterator<Item = (i16, Instant)> {
        self.completed.drain(..)
    }

    /// Queues the response to the oldest request that has none yet.
    pub fn push(&mut self, response: ApiResponse) {
        let request = self.unhandled.pop_front().expect("a request should be registered before its response is pushed");
        let (ready_bytes, ready_memory) = response.ready_bytes();
        self.ready_bytes += ready_bytes;
        self.ready_memory += ready_memory;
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

    /// Removes the first response and updates the byte counts. Returns the frame of an `ApiResponse::Ready`.
    fn pop_front(&mut self) -> Option<Frame> {
        let (response, request) = self.queued.pop_front()?;
        self.request_bytes -= request.bytes;
        self.completed.push((request.api, request.arrived_at));
        let (ready_bytes, ready_memory) = response.ready_bytes();
        self.ready_bytes -= ready_bytes;
        self.ready_memory -= ready_memory;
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
}
