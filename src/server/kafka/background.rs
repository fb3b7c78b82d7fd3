//! Runs the requests that may be costly on low-priority reactors, so that data reactors only pass their bytes.
//!
//! The table in `dispatch.rs` gives each API a [`Placement`]. A request that moves is decoded, handled and encoded on
//! the background reactor for its size (`background_reactor.rs`), by the usual handler and with a copy of its
//! [`Client`].
//!
//! 1. It starts after all earlier requests of its connection have ended, and no later one starts before it has ended.
//! 2. It is charged to the quotas of its connection, and that connection is muted if it exceeds one.
//! 3. It is dropped when its connection closes, and a panic closes only that connection.
//! 4. Principals take turns at the thread, and a request that waits does not occupy it.
//! 5. Its memory stays charged to its principal. A request that has not started is freed with its connection, and a
//!    response is charged from when it is built, because the principal can delay its connection's next poll.
//! 6. A request with a long list is handled in steps, and keeps its entries and results in between. A principal
//!    therefore runs only one at a time on each reactor (`long_lists.rs`).

use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use tokio::sync::oneshot;

use super::background_reactor::MAX_SMALL_REQUEST_BYTES;
use super::dispatch::route;
use super::lock_time::CallKind;
use super::quotas::ThrottleState;
use super::request::context::{Client, DetachedClient};
use super::transport::disconnect::{DisconnectReason, catch_panic};
use super::transport::memory::ResponseCharge;
use super::transport::response_queue::ApiResponse;
use crate::base::executor::LocalFuture;
use crate::base::sync::Mutex;
use crate::kafka_wire::{ApiKey, Frame, RequestHeader};

/// The thread that handles the requests of an API.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Placement {
    /// The connection's reactor, because the handler uses the connection's state, or applications depend on its speed.
    Connection,
    /// The background reactor for a large request. A small one stays, because the time of a failover depends on it.
    BySize,
    /// The background reactor, because only admin tools use the API, and even a small request can be costly.
    Background,
}

impl Placement {
    /// Returns whether a request with a body of this size runs on the background reactor.
    pub(super) fn is_background(self, body_bytes: usize) -> bool {
        match self {
            Self::Connection => false,
            Self::BySize => body_bytes > MAX_SMALL_REQUEST_BYTES,
            Self::Background => true,
        }
    }
}

/// A request that has not started. The header belongs here too, because it refers to the same buffer as the body.
type RequestSlot = Mutex<Option<(RequestHeader, Bytes)>>;

/// The background reactor's reference to a request. The connection owns the slot, because its reservation covers the
/// request's memory only until it closes, and the reactor may take much longer to notice that.
struct QueuedRequest(Weak<RequestSlot>);

impl QueuedRequest {
    fn new(header: RequestHeader, body: Bytes) -> (Arc<RequestSlot>, Self) {
        let slot = Arc::new(Mutex::new(Some((header, body))));
        let queued = Self(Arc::downgrade(&slot));
        (slot, queued)
    }

    /// Returns the request, or `None` if its connection has closed.
    fn take(self) -> Option<(RequestHeader, Bytes)> {
        let slot = self.0.upgrade()?;
        slot.lock().take()
    }
}

/// The result that the background reactor returns to a connection.
struct Outcome {
    response: Result<(Frame, ResponseCharge), DisconnectReason>,
    throttle: Option<ThrottleState>,
}

/// Returns a response that runs the request on the background reactor once it is first in its connection's queue.
pub(super) fn defer(client: Rc<Client>, header: RequestHeader, body: Bytes, has_long_list: bool) -> ApiResponse {
    client.has_background_request.set(true);
    ApiResponse::Deferred(Box::pin(async move {
        let outcome = submit(&client, header, body, has_long_list).await?;
        if let Some(state) = &outcome.throttle {
            client.throttle.merge(state);
        }
        client.has_background_request.set(false);

        // The connection charges the frame to its own reservation before this poll ends.
        let (frame, _charge) = outcome.response?;
        Ok(frame)
    }))
}

/// Passes a request to the background reactor, and waits for its outcome. Dropping the future cancels the request.
async fn submit(
    client: &Client,
    header: RequestHeader,
    body: Bytes,
    has_long_list: bool,
) -> Result<Outcome, DisconnectReason> {
    let api = header.api;
    let body_bytes = body.len();
    let reactors = Arc::clone(&client.listener_context.background);
    let background = reactors.select(body_bytes);
    let turns = background.turns.clone();
    let owner = client.owner().clone();
    let from = client.address;
    let detached = client.detach();
    let (_slot, queued) = QueuedRequest::new(header, body);
    let (mut sender, receiver) = oneshot::channel();

    // Cancelling a change runs the code that audits it, so panics are caught around the cancellation too.
    let make_task = move || -> LocalFuture {
        Box::pin(catch_panic(from, async move {
            let request = turns.run(&owner, Box::pin(run_metered(detached, queued, api, body_bytes, has_long_list)));
            let outcome = tokio::select! {
                biased;
                () = sender.closed() => return,
                outcome = request => outcome,
            };
            drop(sender.send(outcome)); // the connection may have closed
        }))
    };
    background.reactor.run(Box::new(make_task)).await;
    receiver.await.map_err(|_| DisconnectReason::RequestAborted)
}

/// Runs a request, and charges the time for which it occupies this thread to the `request_percentage` quota.
async fn run_metered(
    detached: DetachedClient,
    queued: QueuedRequest,
    api: ApiKey,
    body_bytes: usize,
    has_long_list: bool,
) -> Outcome {
    let client = Rc::new(detached.attach());

    // The request waits before it is decoded, because only its bytes are charged to its principal.
    client.listener_context.lock_time.wait(client.owner(), CallKind::new(api, None)).await;
    let long_lists = &client.listener_context.background.select(body_bytes).long_lists;
    let _turn = if has_long_list { Some(long_lists.wait_for_turn(client.owner()).await) } else { None };

    let mut request = pin!(respond(Rc::clone(&client), queued));
    let response = poll_fn(|cx| {
        client.throttle.resume();
        let progress = request.as_mut().poll(cx);
        client.throttle.suspend(cx);
        progress
    })
    .await;
    Outcome { response, throttle: client.throttle.state() }
}

async fn respond(client: Rc<Client>, queued: QueuedRequest) -> Result<(Frame, ResponseCharge), DisconnectReason> {
    let (header, body) = queued.take().ok_or(DisconnectReason::RequestAborted)?;

    // The login may have ended while the request waited for its turn.
    client.check_login()?;
    if client.memory.has_too_many_responses() {
        return Err(DisconnectReason::TooManyUnreadResponses);
    }

    let frame = match route(Rc::clone(&client), header, body)? {
        ApiResponse::Ready(frame) => frame,
        ApiResponse::Deferred(response) => response.await?,
        ApiResponse::Omitted => unreachable!("only a Produce request can have no response"),
    };
    let charge = client.memory.charge_response(frame.memory_bytes()).ok_or(DisconnectReason::TooManyUnreadResponses)?;
    Ok((frame, charge))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queued_request_is_freed_with_its_connection() {
        // This is an ApiVersions request with the client id "a" and a body of one byte.
        let frame = Bytes::from(vec![0, 18, 0, 0, 0, 0, 0, 1, 0, 1, b'a', 0]);
        let (header, body) = RequestHeader::decode(frame.clone()).unwrap();
        let (slot, queued) = QueuedRequest::new(header, body);
        assert!(!frame.is_unique());

        drop(slot);
        assert!(frame.is_unique(), "neither the header nor the body should keep the buffer");
        assert!(queued.take().is_none());
    }
}
