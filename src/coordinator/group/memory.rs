//! Checks that group members fit in the broker's total of memory for them.
//!
//! A member outlives its connection by up to `group.max.session.timeout.ms`, and the client decides how large its
//! metadata is. A request that would exceed the total for members fails with the retriable COORDINATOR_NOT_AVAILABLE.
//! A rebalance makes the metadata of existing members grow a little, so they may use up to twice the total. They can
//! always leave.

use super::env::Env;
use crate::base::ledger::Owner;
use crate::coordinator::AppendError;

/// A request that adds at most this many bytes to a group counts as small. This fits a subscription to hundreds of
/// topics. Part of the `dohle.group.member.memory.bytes` total is reserved for small requests.
const MAX_SMALL_MEMBER_BYTES: usize = 64 * 1024;

/// The estimated fixed memory cost of one member, excluding its strings and metadata.
pub(crate) const MEMBER_OVERHEAD_BYTES: usize = 512;

/// The estimated fixed memory cost of one list entry, such as a protocol or a subscribed topic.
pub(crate) const ENTRY_OVERHEAD_BYTES: usize = 96;

impl Env<'_> {
    /// Returns `bytes` if `owner` is the sender of the request, and otherwise 0. Replacing another principal's data
    /// releases nothing that the sender is charged for.
    pub(super) fn own_bytes(&self, owner: &Owner, bytes: usize) -> usize {
        if *owner == self.owner { bytes } else { 0 }
    }

    /// Checks that the sender may store a new member of `new_bytes`, which replaces `old_bytes` of its own.
    pub(super) fn admit_member(&self, old_bytes: usize, new_bytes: usize) -> Result<(), AppendError> {
        self.admit_member_bytes(false, new_bytes.saturating_sub(old_bytes))
    }

    /// Like [`Self::admit_member`], but for a member that is already in its group.
    pub(super) fn admit_existing_member(&self, old_bytes: usize, new_bytes: usize) -> Result<(), AppendError> {
        self.admit_member_bytes(true, new_bytes.saturating_sub(old_bytes))
    }

    fn admit_member_bytes(&self, is_existing: bool, growth: usize) -> Result<(), AppendError> {
        let total = &self.totals.members;
        // The ledger cannot separate the clients of an open cluster, or those that share a principal. The last quarter
        // is therefore reserved for small requests, so that clients with huge metadata do not lock out ordinary ones.
        let admitted = if growth > MAX_SMALL_MEMBER_BYTES {
            total.admit_up_to(total.limit() / 4 * 3, &self.owner, growth)
        } else if is_existing {
            total.admit_growth(&self.owner, growth)
        } else {
            total.admit(&self.owner, growth)
        };
        admitted.map_err(|_| AppendError::NotAvailable)
    }
}
