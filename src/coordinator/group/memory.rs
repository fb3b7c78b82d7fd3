//! Charges groups to the broker's totals of memory, and checks that requests fit in them.
//!
//! A member outlives its connection by up to `group.max.session.timeout.ms`, and the client decides how large its
//! metadata is. A request that would exceed the total for members fails with the retriable COORDINATOR_NOT_AVAILABLE.
//! A rebalance makes the metadata of existing members grow a little, so they may use up to twice the total. They can
//! always leave.
//!
//! Several principals can share a group. Each member and each offset is charged to the principal that last supplied
//! it, so a request can only raise the use of its own sender.

use super::env::Env;
use super::kind::{Group, GroupKind};
use super::shard::GroupCoordinatorShard;
use crate::base::ids::Offset;
use crate::base::ledger::{Owner, Refusal};
use crate::coordinator::AppendError;
use crate::coordinator::totals::{Amounts, Charges, GROUP_OVERHEAD_BYTES};
use crate::kafka_wire::Text;

/// A request that adds at most this many bytes to a group counts as small. This fits a subscription to hundreds of
/// topics. Part of the `dohle.group.member.memory.bytes` total is reserved for small requests.
const MAX_SMALL_MEMBER_BYTES: usize = 64 * 1024;

/// The estimated fixed memory cost of one member, excluding its strings and metadata.
pub(crate) const MEMBER_OVERHEAD_BYTES: usize = 512;

/// The estimated fixed memory cost of one list entry, such as a protocol or a subscribed topic.
pub(crate) const ENTRY_OVERHEAD_BYTES: usize = 96;

/// The charges for one group while this broker coordinates it.
#[derive(Default)]
pub(crate) struct GroupCharges {
    members: Charges,
    stored: Charges,
    assignments: Charges,
    /// The group's latest record when `assignments` was computed.
    assignments_at: Option<Offset>,
    /// The principal that last tried to join. It pays for a group that has nothing left but its own record. The next
    /// check for expired offsets deletes such a group, so this owner is not stored.
    pub last_joined: Option<Owner>,
}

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

impl GroupCoordinatorShard {
    /// Checks that the sender of a request may create the group, unless it exists.
    pub(super) fn admit_group(&self, env: &Env<'_>, id: &Text) -> Result<(), Refusal> {
        if self.by_id.contains_key(id) {
            return Ok(());
        }
        env.totals.groups.admit(&env.owner, GROUP_OVERHEAD_BYTES + id.as_bytes().len())
    }

    /// Records that the sender of a request has tried to join the group.
    pub(super) fn record_join(&mut self, env: &Env<'_>, id: &Text) {
        if let Some(group) = self.by_id.get_mut(id) {
            group.charges.last_joined = Some(env.owner.clone());
        }
    }

    /// Updates the charge for a group whose offsets have changed.
    pub(super) fn charge_offsets(&mut self, env: &Env<'_>, id: &Text) {
        if let Some(group) = self.by_id.get_mut(id) {
            let stored = group.stored_bytes(id);
            group.charges.stored.update(&env.totals.groups, &stored);
        }
    }
}

impl Group {
    /// Updates all charges of a group that has changed.
    pub(super) fn update_charges(&mut self, env: &Env<'_>, id: &Text) {
        let members = self.member_bytes(id);
        self.charges.members.update(&env.totals.members, &members);
        let stored = self.stored_bytes(id);
        self.charges.stored.update(&env.totals.groups, &stored);

        // Adding up the assignments visits every member, which is too slow for each heartbeat of a large group.
        if self.charges.assignments_at != self.written_at() {
            self.charges.assignments_at = self.written_at();
            let assignments = self.assignment_bytes();
            self.charges.assignments.update(&env.totals.groups, &assignments);
        }
    }

    /// Returns whether the ledgers have what the group holds. This is slow, and meant for debug assertions.
    pub(super) fn is_charged(&self, id: &Text) -> bool {
        self.charges.members.are(&self.member_bytes(id))
            && self.charges.stored.are(&self.stored_bytes(id))
            && self.charges.assignments.are(&self.assignment_bytes())
            && self.offsets.count_bytes() == *self.offsets.bytes()
    }

    /// Estimates the memory of what the members have supplied.
    fn member_bytes(&self, id: &Text) -> Amounts {
        let members = match &self.kind {
            GroupKind::Classic(group) => group.member_bytes(),
            GroupKind::Consumer(group) => group.member_bytes(),
            GroupKind::Share(group) => group.member_bytes(),
        };
        members.with_common_cost(GROUP_OVERHEAD_BYTES + id.as_bytes().len())
    }

    /// Estimates the memory of the state that outlives the members.
    fn stored_bytes(&self, id: &Text) -> Amounts {
        let protocol_type = match &self.kind {
            GroupKind::Classic(group) if group.is_empty() => group.protocol_type(),
            _ => None,
        };
        let group_bytes = GROUP_OVERHEAD_BYTES + id.as_bytes().len() + protocol_type.map_or(0, |name| name.len());
        let mut amounts = self.offsets.bytes().clone().with_common_cost(group_bytes);
        match (&self.kind, &self.charges.last_joined) {
            (GroupKind::Share(group), _) => amounts.add(&group.owner(), group_bytes),
            (_, Some(owner)) if self.is_empty() && self.offsets.is_empty() => amounts.add(owner, group_bytes),
            _ => {}
        }
        amounts
    }

    fn assignment_bytes(&self) -> Amounts {
        match &self.kind {
            GroupKind::Consumer(group) => group.assignment_bytes(),
            GroupKind::Classic(_) | GroupKind::Share(_) => Amounts::default(),
        }
    }
}
