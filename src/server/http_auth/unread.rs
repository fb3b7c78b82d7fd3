//! Limits the memory of responses that callers have not read, for every method of the admin port.
//!
//! hyper accepts a whole frame of a response even if the caller's HTTP/2 window is zero or one byte, and keeps it until
//! it has been written. Each frame therefore owns its part of a budget, which is released when hyper drops the frame.
//! A response that would exceed the budget ends with RESOURCE_EXHAUSTED.
//!
//! The message of a gRPC status travels in the headers or the trailers, and may repeat a client's input. It is
//! shortened, whichever handler built it, and it counts against the same budget.
//!
//! A connection is closed when one of its frames stays unwritten for `ADMIN_STALL_TIMEOUT`. An idle stream has no such
//! frame, so it stays open.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, MutexGuard, Weak};
use std::task::{Context, Poll, ready};

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response};
use hyper::body::{Frame, SizeHint};
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use super::limiter::Limiter;
use crate::base::ledger::{Charge, Usage};
use crate::base::quote::shorten;
use crate::base::sync::Mutex;
use crate::grpc::limits::ADMIN_STALL_TIMEOUT;
use crate::security::Principal;

/// Response bytes that an admin port has not written yet.
const MAX_UNREAD_ADMIN_BYTES: usize = 256 * 1024 * 1024;

/// The memory that an unwritten frame takes in addition to its data, so that tiny frames cannot evade that limit.
const ADMIN_FRAME_OVERHEAD_BYTES: usize = 512;

/// The size up to which a response's first frame is exempt from that limit, so that a caller learns the result of a
/// change. The limits on connections and streams bound the number of such frames.
const SMALL_ADMIN_RESPONSE_BYTES: usize = 4 * 1024;

/// The size of a status message after percent-encoding. Many gRPC clients reject larger headers.
const MAX_STATUS_MESSAGE_BYTES: usize = 8 * 1024;

const STATUS_MESSAGE_HEADER: &str = "grpc-message";

/// The size from which a frame may be the start of a long list. tonic ends a frame of streamed items at this size.
const LARGE_ADMIN_FRAME_BYTES: usize = 32 * 1024;

/// Responses with such a frame that is not written yet. Each may hold the rest of its list.
const MAX_UNREAD_LARGE_RESPONSES: usize = 128;

/// The limits on response data that has not been written yet. Clones use the same counts.
#[derive(Clone)]
pub(super) struct ResponseBudget {
    bytes: Limiter,
    /// Counts the responses with a large unwritten frame. Such a response may hold many more items in its stream, whose
    /// size is not visible here.
    large_responses: Limiter,
}

impl ResponseBudget {
    pub fn new() -> Self {
        Self {
            bytes: Limiter::new("unread_response_bytes", MAX_UNREAD_ADMIN_BYTES),
            large_responses: Limiter::new("large_unread_responses", MAX_UNREAD_LARGE_RESPONSES),
        }
    }

    pub fn usage(&self) -> Vec<Usage> {
        [self.bytes.usage(), self.large_responses.usage()].concat()
    }

    /// Wraps a response, so that its status and its frames count against this budget until they have been written.
    pub fn meter(&self, response: Response<Body>, principal: Principal, unwritten: UnwrittenFrames) -> Response<Body> {
        let (mut head, body) = response.into_parts();
        let mut body = self.wrap(body, principal, unwritten);
        body.charge_status(&mut head.headers);
        Response::from_parts(head, Body::new(body))
    }

    /// Like `meter`, for a body that is complete. Fails at once if the budget is used up.
    pub fn meter_bytes(&self, body: Bytes, principal: Principal, unwritten: UnwrittenFrames) -> Result<Bytes, Status> {
        self.wrap(Body::empty(), principal, unwritten).charge(body)
    }

    fn wrap(&self, body: Body, principal: Principal, unwritten: UnwrittenFrames) -> MeteredBody {
        MeteredBody { body, budget: self.clone(), principal, unwritten, is_first_frame: true, large: Weak::new() }
    }
}

/// The number of a connection's unwritten frames, by the time at which hyper received them.
#[derive(Clone, Default)]
pub(super) struct UnwrittenFrames(Arc<Mutex<BTreeMap<Instant, usize>>>);

impl UnwrittenFrames {
    /// Returns once a frame has stayed unwritten for `ADMIN_STALL_TIMEOUT`.
    pub async fn wait_for_stall(&self) {
        loop {
            let oldest = self.lock().keys().next().copied();
            let now = Instant::now();
            let deadline = oldest.unwrap_or(now) + ADMIN_STALL_TIMEOUT;
            if deadline <= now {
                return;
            }
            sleep_until(deadline).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Instant, usize>> {
        self.0.lock()
    }
}

/// The data of a frame, with the permits that it holds until hyper has written and dropped it.
struct MeteredFrame {
    data: Bytes,
    created_at: Instant,
    unwritten: UnwrittenFrames,
    _bytes: Option<Charge>,
    _large: Option<Arc<Charge>>,
}

impl AsRef<[u8]> for MeteredFrame {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for MeteredFrame {
    fn drop(&mut self) {
        let mut unwritten = self.unwritten.lock();
        if let Some(count) = unwritten.remove(&self.created_at).filter(|count| *count > 1) {
            unwritten.insert(self.created_at, count - 1);
        }
    }
}

struct MeteredBody {
    body: Body,
    budget: ResponseBudget,
    principal: Principal,
    unwritten: UnwrittenFrames,
    is_first_frame: bool,
    /// The permit that this response's large unwritten frames share.
    large: Weak<Charge>,
}

impl MeteredBody {
    fn charge(&mut self, data: Bytes) -> Result<Bytes, Status> {
        let is_exempt = std::mem::take(&mut self.is_first_frame) && data.len() <= SMALL_ADMIN_RESPONSE_BYTES;
        let ResponseBudget { bytes, large_responses } = &self.budget;
        let size = data.len() + ADMIN_FRAME_OVERHEAD_BYTES;
        let bytes = (!is_exempt).then(|| bytes.try_acquire_many(&self.principal, size)).transpose()?;
        let mut large = self.large.upgrade();
        if large.is_none() && data.len() >= LARGE_ADMIN_FRAME_BYTES {
            self.large = Arc::downgrade(large.insert(Arc::new(large_responses.try_acquire(&self.principal)?)));
        }
        let created_at = Instant::now();
        let unwritten = self.unwritten.clone();
        *unwritten.lock().entry(created_at).or_default() += 1;
        Ok(Bytes::from_owner(MeteredFrame { data, created_at, unwritten, _bytes: bytes, _large: large }))
    }

    /// Charges for the status message in headers or trailers. Without room, it shortens the message until that needs
    /// no budget, so that the caller still learns the status.
    fn charge_status(&mut self, headers: &mut HeaderMap) {
        shorten_status(headers, MAX_STATUS_MESSAGE_BYTES);
        let Some(message) = headers.get_mut(STATUS_MESSAGE_HEADER) else { return };
        if message.len() <= SMALL_ADMIN_RESPONSE_BYTES {
            return;
        }
        let charged = self.charge(Bytes::copy_from_slice(message.as_bytes())).ok();
        match charged.and_then(|bytes| HeaderValue::from_maybe_shared(bytes).ok()) {
            Some(charged) => {
                *message = charged;
                // HTTP/2 would otherwise keep the value, and thus its permit, in its table of recent headers.
                message.set_sensitive(true);
            }
            None => shorten_status(headers, SMALL_ADMIN_RESPONSE_BYTES),
        }
    }
}

/// Shortens the status message of a response to a caller who has no budget, because it has not been admitted.
pub(super) fn shorten_rejection(mut response: Response<Body>) -> Response<Body> {
    shorten_status(response.headers_mut(), SMALL_ADMIN_RESPONSE_BYTES);
    response
}

/// Removes the middle of a status message whose encoded form exceeds `limit`. The end stays, because it has the hints.
fn shorten_status(headers: &mut HeaderMap, limit: usize) {
    if headers.get(STATUS_MESSAGE_HEADER).is_none_or(|message| message.len() <= limit) {
        return;
    }
    let status = Status::from_header_map(headers);
    headers.remove(STATUS_MESSAGE_HEADER);
    let Some(status) = status else { return };

    // Percent-encoding can triple each byte.
    let message = shorten(status.message(), limit / 3);
    // This fails only for text that is not percent-encoded. The code is in the headers already.
    drop(Status::new(status.code(), message).add_header(headers));
}

impl HttpBody for MeteredBody {
    type Data = Bytes;
    type Error = axum::BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(cx)?) else { return Poll::Ready(None) };
        let frame = match frame.into_data().map(|data| self.charge(data)) {
            Err(mut frame) => {
                if let Some(trailers) = frame.trailers_mut() {
                    self.charge_status(trailers);
                }
                frame
            }
            Ok(Ok(data)) => Frame::data(data),
            Ok(Err(limit)) => {
                self.body = Body::empty();
                let message = format!("the request has run, but its response was dropped: {}", limit.message());
                let mut trailers = HeaderMap::new();
                Status::resource_exhausted(message).add_header(&mut trailers)?;
                Frame::trailers(trailers)
            }
        };
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    const SHARE_BYTES: usize = MAX_UNREAD_ADMIN_BYTES / 10 * 9;

    /// Returns the frame that hyper would receive for a response of `size` bytes.
    async fn respond(budget: &ResponseBudget, user: &str, size: usize) -> Frame<Bytes> {
        let response = Response::new(Body::from(vec![0; size]));
        let mut body = budget.meter(response, Principal::user(user), UnwrittenFrames::default()).into_body();
        poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await.unwrap().unwrap()
    }

    #[tokio::test]
    async fn a_status_message_is_shortened_and_counted() {
        let budget = ResponseBudget::new();
        let fail = |message: &str| {
            let response = Status::not_found(message).into_http();
            budget.meter(response, Principal::user("eve"), UnwrittenFrames::default())
        };
        let huge = fail(&format!("topic {} does not exist", "ä".repeat(100_000)));
        assert!(huge.headers()[STATUS_MESSAGE_HEADER].len() <= MAX_STATUS_MESSAGE_BYTES);
        let status = Status::from_header_map(huge.headers()).unwrap();
        assert_eq!(status.code(), tonic::Code::NotFound);
        assert!(status.message().starts_with("topic ä") && status.message().ends_with("ä does not exist"));

        // The unwritten header above leaves too little of the user's share for another long message.
        let _unread = respond(&budget, "eve", SHARE_BYTES - 2 * MAX_STATUS_MESSAGE_BYTES).await;
        let long = "x".repeat(MAX_STATUS_MESSAGE_BYTES);
        assert!(fail(&long).headers()[STATUS_MESSAGE_HEADER].len() <= SMALL_ADMIN_RESPONSE_BYTES);
        drop(huge);
        assert_eq!(fail(&long).headers()[STATUS_MESSAGE_HEADER], long);
    }

    #[tokio::test]
    async fn unwritten_bytes_are_limited_for_each_user_except_in_small_responses() {
        let (budget, medium) = (ResponseBudget::new(), SMALL_ADMIN_RESPONSE_BYTES + 1);
        let unread = respond(&budget, "eve", SHARE_BYTES).await;
        let trailers = respond(&budget, "eve", medium).await.into_trailers().unwrap();
        assert_eq!(Status::from_header_map(&trailers).unwrap().code(), tonic::Code::ResourceExhausted);
        assert!(respond(&budget, "eve", SMALL_ADMIN_RESPONSE_BYTES).await.is_data(), "a small response should pass");
        assert!(respond(&budget, "bob", medium).await.is_data(), "another user should be unaffected");
        drop(unread);
        assert!(respond(&budget, "eve", medium).await.is_data(), "a written frame should release its bytes");
    }
}
