//! The memory budget for group members, shared by all group coordinators of a broker.
//!
//! A member outlives its connection by up to `group.max.session.timeout.ms`, and the client decides how large its
//! metadata is. Each group is therefore charged for the data that its members have supplied, and a request that would
//! exceed the budget fails with the retriable COORDINATOR_NOT_AVAILABLE. A rebalance makes the metadata of existing
//! members grow a little, so they may use up to twice the budget. They can always leave.
//!
//! Groups that are loaded from the log are charged but never rejected, so usage can exceed the limit after a failover.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use crate::coordinator::AppendError;

/// A request that adds at most this many bytes to a group counts as small. This fits a subscription to hundreds of
/// topics. Part of the `dohle.group.member.memory.bytes` budget is reserved for small requests.
const MAX_SMALL_MEMBER_BYTES: usize = 64 * 1024;

/// The estimated fixed memory cost of one member, excluding its strings and metadata.
pub(crate) const MEMBER_OVERHEAD_BYTES: usize = 512;

/// The estimated fixed memory cost of a group that has members.
pub(crate) const GROUP_OVERHEAD_BYTES: usize = 2_048;

/// The estimated fixed memory cost of one list entry, such as a protocol or a subscribed topic.
pub(crate) const ENTRY_OVERHEAD_BYTES: usize = 96;

/// The limit on the memory of group members, and the amount in use.
pub struct MemberBudget {
    limit_bytes: usize,
    used_bytes: Arc<AtomicUsize>,
    has_rejected: AtomicBool,
}

/// The part of the memory budget that one group uses. The bytes are released when this value is dropped.
pub(crate) struct Charge {
    used_bytes: Arc<AtomicUsize>,
    bytes: usize,
}

impl MemberBudget {
    pub fn new(limit_bytes: usize) -> Self {
        Self { limit_bytes, used_bytes: Arc::default(), has_rejected: AtomicBool::new(false) }
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.used_bytes.load(Ordering::Relaxed)
    }

    /// Returns whether the memory budget has caused any request to be rejected since this method was last called.
    pub(crate) fn take_rejection(&self) -> bool {
        self.has_rejected.load(Ordering::Relaxed) && self.has_rejected.swap(false, Ordering::Relaxed)
    }

    /// Checks that the budget allows a member's memory use to change from `old_bytes` to `new_bytes`.
    ///
    /// The last quarter of the budget is reserved for small requests, so that clients with huge metadata do not lock
    /// out ordinary consumers.
    pub(super) fn admit(&self, old_bytes: usize, new_bytes: usize) -> Result<(), AppendError> {
        self.admit_up_to(self.limit_bytes, new_bytes.saturating_sub(old_bytes))
    }

    /// Like [`Self::admit`], but allows total use up to twice the budget, so that existing members can still grow.
    pub(super) fn admit_existing(&self, old_bytes: usize, new_bytes: usize) -> Result<(), AppendError> {
        self.admit_up_to(self.limit_bytes.saturating_mul(2), new_bytes.saturating_sub(old_bytes))
    }

    fn admit_up_to(&self, small_limit: usize, growth: usize) -> Result<(), AppendError> {
        let limit = if growth > MAX_SMALL_MEMBER_BYTES { self.limit_bytes / 4 * 3 } else { small_limit };
        if growth == 0 || self.used_bytes() + growth <= limit {
            return Ok(());
        }
        self.has_rejected.store(true, Ordering::Relaxed);
        Err(AppendError::NotAvailable)
    }

    /// Records in `charge` that a group now uses `bytes` of the memory budget.
    pub(super) fn update(&self, charge: &mut Option<Charge>, bytes: usize) {
        if charge.as_ref().map_or(0, |charge| charge.bytes) != bytes {
            *charge = None;
            self.used_bytes.fetch_add(bytes, Ordering::Relaxed);
            *charge = Some(Charge { used_bytes: Arc::clone(&self.used_bytes), bytes });
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.used_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
