//! Limits the responses that are ready, but wait for their caller's turn at the port (`http_auth/scheduler.rs`).
//!
//! A caller can delay its own turns for seconds, while the registry's thread builds thousands of responses for it. The
//! limit on unread responses applies only once that turn has come. A separate task therefore receives each response,
//! and charges or drops it at once.

use std::sync::Arc;

use super::{codes, too_many_requests};
use crate::base::executor::{BoxFuture, Executor};
use crate::base::ledger::Charge;
use crate::coordinator::registry::Response;
use crate::security::Principal;
use crate::server::http_auth::Limiter;

/// The bytes of the responses that wait for a turn. One user's share fits seven of the longest lists.
const MAX_HELD_RESPONSE_BYTES: usize = 128 * 1024 * 1024;

/// The size up to which a response is never dropped, so that a caller learns the result of a change. The overhead that
/// is charged for each request covers it.
const MAX_SMALL_RESPONSE_BYTES: usize = 4 * 1024;

/// The account of the responses that a registry port holds.
pub(super) struct HeldResponses {
    executor: Arc<dyn Executor>,
    bytes: Limiter,
}

/// A response that counts against its caller's share until it is released.
pub(super) struct HeldResponse {
    /// The status with which the registry responded, even if its response was dropped.
    pub original_status: u16,
    response: Response,
    _charge: Option<Charge>,
}

impl HeldResponses {
    pub fn new(executor: Arc<dyn Executor>) -> Self {
        Self { executor, bytes: Limiter::new("bytes_of_responses", MAX_HELD_RESPONSE_BYTES) }
    }

    /// Runs `call` outside the caller's turns. A response that exceeds the principal's share is replaced by an error.
    pub async fn receive(&self, principal: Principal, call: BoxFuture<'static, Response>) -> HeldResponse {
        let bytes = self.bytes.clone();
        let task = async move {
            let response = call.await;
            HeldResponse::charge(&bytes, &principal, response)
        };
        let held = self.executor.run_in_task("registry.response", Box::pin(task)).await;
        held.unwrap_or_else(|| HeldResponse::uncharged(Response::error(codes::UNAVAILABLE, "this node is stopping")))
    }
}

impl HeldResponse {
    fn uncharged(response: Response) -> Self {
        Self { original_status: response.status, response, _charge: None }
    }

    fn charge(bytes: &Limiter, principal: &Principal, response: Response) -> Self {
        if response.body.len() <= MAX_SMALL_RESPONSE_BYTES {
            return Self::uncharged(response);
        }
        let original_status = response.status;
        match bytes.try_acquire_many(principal, response.body.len()) {
            Ok(charge) => Self { original_status, response, _charge: Some(charge) },
            Err(_) => Self { original_status, response: too_many_requests(), _charge: None },
        }
    }

    /// Ends the charge, and returns the response to send.
    pub fn release(self) -> Response {
        self.response
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use bytes::Bytes;
    use futures_util::FutureExt;
    use tokio::task::yield_now;

    use super::*;
    use crate::base::executor::tests::TestExecutor;

    #[tokio::test]
    async fn responses_are_charged_even_while_their_callers_are_not_polled() {
        let held = HeldResponses::new(Arc::new(TestExecutor::default()));
        let large = Bytes::from(vec![0_u8; MAX_HELD_RESPONSE_BYTES / 8]);
        let request = |user: &str, body: &Bytes| {
            let response = Response { status: 200, body: body.clone() };
            Box::pin(held.receive(Principal::user(user), Box::pin(ready(response))))
        };

        // Each request is polled once, and then waits for a turn while its response arrives.
        let mut waiting = Vec::new();
        for _ in 0..10 {
            let mut call = request("eve", &large);
            assert!(call.as_mut().now_or_never().is_none());
            waiting.push(call);
        }
        yield_now().await;

        let dropped = request("eve", &large).await;
        assert_eq!(dropped.original_status, 200);
        assert_eq!(dropped.release().status, 429);

        let medium = large.slice(..1024 * 1024);
        assert_eq!(request("bob", &medium).await.release().status, 200, "another user should be unaffected");

        let mut statuses = Vec::new();
        for call in waiting {
            statuses.push(call.await.release().status);
        }
        assert_eq!(statuses.iter().filter(|status| **status == 200).count(), 7, "{statuses:?}");
        assert_eq!(request("eve", &large).await.release().status, 200, "the charges should have ended");
    }
}
