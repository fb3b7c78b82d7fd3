//! Charges the members, offsets and assignments of groups to their owners.
//!
//! Several principals can share a group. Each member and each offset is charged to the principal that last supplied
//! it, so a request can only raise the use of its own sender.

use super::env::Env;
use super::kind::{Group, GroupKind};
use super::offsets::KEY_NAMES_OVERHEAD_BYTES;
use super::shard::GroupCoordinatorShard;
use crate::base::ledger::LimitExceeded;
use crate::coordinator::totals::{Amounts, GROUP_OVERHEAD_BYTES};
use crate::kafka_wire::Text;

/// A group's id is stored as its key, in its timer, and in its state or the scope of its settings.
const GROUP_ID_COPIES: usize = 3;

impl GroupCoordinatorShard {
    /// Checks that the sender of a request may create the group, unless it exists.
    pub(super) fn admit_group(&self, env: &Env<'_>, id: &Text) -> Result<(), LimitExceeded> {
        if self.by_id.contains_key(id) {
            return Ok(());
        }
        env.totals.groups.admit(&env.owner, fixed_bytes(id))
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
            GroupKind::Streams(group) => group.member_bytes(),
        };
        members.with_common_cost(fixed_bytes(id))
    }

    /// Estimates the state that outlives the members, and what their records take beyond their memory.
    fn stored_bytes(&self, id: &Text) -> Amounts {
        let protocol_type = match &self.kind {
            GroupKind::Classic(group) if group.is_empty() => group.protocol_type(),
            _ => None,
        };
        let group_bytes = fixed_bytes(id) + protocol_type.map_or(0, |name| name.len());
        let mut amounts = self.offsets.bytes().clone().with_common_cost(group_bytes + KEY_NAMES_OVERHEAD_BYTES);
        match (&self.kind, &self.charges.last_joined) {
            (GroupKind::Share(group), _) => amounts.add(&group.owner(), group_bytes),
            (GroupKind::Streams(group), _) => group.add_stored_bytes(&mut amounts, group_bytes),
            (GroupKind::Consumer(group), _) if !group.is_empty() => {
                for (owner, bytes) in group.log_excess().iter() {
                    amounts.add(owner, bytes);
                }
            }
            (_, Some(owner)) if self.is_empty() && self.offsets.is_empty() => amounts.add(owner, group_bytes),
            _ => {}
        }
        amounts
    }

    fn assignment_bytes(&self) -> Amounts {
        match &self.kind {
            GroupKind::Consumer(group) => group.assignment_bytes(),
            GroupKind::Share(group) => group.assignment_bytes(),
            GroupKind::Streams(group) => group.assignment_bytes(),
            GroupKind::Classic(_) => Amounts::default(),
        }
    }
}

/// Estimates the memory of a group that has no members and no offsets.
fn fixed_bytes(id: &Text) -> usize {
    GROUP_OVERHEAD_BYTES + GROUP_ID_COPIES * id.as_bytes().len()
}
