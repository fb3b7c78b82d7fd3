//! Limits the admin calls that each principal has open, and records whom each handler works for.
//!
//! A call can hold memory that no other limit sees, such as the rest of a listing. It therefore counts from its
//! admission until hyper drops its response body. A call beyond the limit is refused, because streams may never end, so
//! that a waiting call might wait forever.

use tonic::Status;

use super::caller::Caller;
use super::limiter::Limiter;
use crate::base::ledger::{Charge, Owner, Usage};

/// Open calls on an admin port. While one user has its whole share, a second still has 46, which is enough for the
/// command line and several tabs of the web console.
const MAX_ADMIN_CALLS: usize = 512;

/// Open requests for `/metrics`. They have a total of their own, so that monitoring works when the other is used up.
const MAX_METRICS_CALLS: usize = 128;

tokio::task_local! {
    /// The owner of the call whose handler is being polled.
    pub(super) static CALL_OWNER: Owner;
}

/// Returns the owner of the call whose handler is running, or the cluster outside of a handler. A response stream is
/// polled after its handler has returned, so the handler must pass the owner to it.
pub(crate) fn current_owner() -> Owner {
    CALL_OWNER.try_with(Owner::clone).unwrap_or(Owner::CLUSTER)
}

/// The counts of the open calls of an admin port.
pub(super) struct OpenCalls {
    calls: Limiter,
    scrapes: Limiter,
}

impl OpenCalls {
    pub fn new() -> Self {
        Self {
            calls: Limiter::new("admin_calls", MAX_ADMIN_CALLS),
            scrapes: Limiter::new("metrics_calls", MAX_METRICS_CALLS),
        }
    }

    /// Counts a call, or fails with RESOURCE_EXHAUSTED. The holder of `admin.token` must always get in, and is exempt.
    pub fn try_open(&self, caller: &Caller, path: &str) -> Result<Option<Charge>, Status> {
        if caller.is_local_operator {
            return Ok(None);
        }
        let limiter = if path == "/metrics" { &self.scrapes } else { &self.calls };
        limiter.try_acquire(&caller.principal).map(Some)
    }

    pub fn usage(&self) -> Vec<Usage> {
        [self.calls.usage(), self.scrapes.usage()].concat()
    }
}
