//! Charges a streams group to principals, and admits its growth.
//!
//! Rules:
//! - The principal that supplied the topology pays for it and for the group until the group is deleted.
//! - A member pays for a task from when it enters the target assignment until the member has revoked it. Moving towards
//!   the target therefore never needs room.
//! - If a target assignment does not fit, members keep their tasks, get a status with the reason, and the coordinator
//!   retries.

use std::collections::BTreeSet;

use super::group::StreamsGroup;
use super::state::MemberInfo;
use super::task::AssignedTask;
use super::topology::Topology;
use crate::base::ledger::LimitExceeded;
use crate::coordinator::group::Env;
use crate::coordinator::group::error::GroupError;
use crate::coordinator::totals::Amounts;
use crate::kafka_wire::Text;

/// The memory of one task in a target assignment, a current assignment and the index of holders together.
const TASK_BYTES: usize = 384;

/// The memory of a member's session and assignments, however few tasks they have. A B-tree allocates room for eleven
/// entries at a time.
const MEMBER_TABLE_BYTES: usize = 2 * 1_024;

/// The memory of the tables of a group that has members, however few they are.
const GROUP_TABLE_BYTES: usize = 8 * 1_024;

impl StreamsGroup {
    /// Estimates the memory of the members' metadata.
    pub fn member_bytes(&self) -> Amounts {
        self.state.member_bytes.clone()
    }

    /// Estimates the memory of the members' tasks.
    pub fn assignment_bytes(&self) -> Amounts {
        let mut amounts = Amounts::default();
        for member in self.state.members.values() {
            amounts.add(&member.owner, task_bytes(member.task_count));
        }
        amounts.with_common_cost(GROUP_TABLE_BYTES)
    }

    /// Adds the topology and the list of endpoints to `amounts`. `group_bytes` is the fixed cost of the group.
    pub fn add_stored_bytes(&self, amounts: &mut Amounts, group_bytes: usize) {
        if let Some(topology) = &self.state.topology {
            amounts.add(&topology.owner, group_bytes + topology.size.bytes());
        }
        if let Some((owner, bytes)) = self.endpoints.charge() {
            amounts.add(owner, bytes);
        }
    }

    /// Checks that the sender of a request can pay for giving member `id` this `info`, and for a `new_topology`.
    pub(super) fn admit_member(
        &self,
        env: &Env<'_>,
        id: &Text,
        info: &MemberInfo,
        new_topology: Option<&Topology>,
    ) -> Result<(), GroupError> {
        let old = self.state.members.get(id);
        let bytes = self.state.estimate_bytes(id, info);
        match old {
            Some(old) => env.admit_existing_member(env.own_bytes(&old.owner, old.bytes), bytes)?,
            None => env.admit_member(0, bytes)?,
        }

        // A principal that takes over a member takes over its tasks too.
        let growth = match old {
            Some(old) if old.owner == env.owner => 0,
            Some(old) => task_bytes(old.task_count),
            None => task_bytes(0),
        };
        match new_topology {
            Some(topology) => env.totals.groups.admit(&env.owner, growth + topology.size.bytes())?,
            None => env.totals.groups.admit_growth(&env.owner, growth)?,
        }
        Ok(())
    }

    /// Checks that the members' owners can pay for new `targets`, which are in the order of the members.
    pub(super) fn admit_targets(&self, env: &Env<'_>, targets: &[BTreeSet<AssignedTask>]) -> Result<(), LimitExceeded> {
        let mut old = Amounts::default();
        let mut new = Amounts::default();
        for (member, target) in self.state.members.values().zip(targets) {
            old.add(&member.owner, task_bytes(member.task_count));
            new.add(&member.owner, task_bytes(member.count_tasks(target)));
        }
        env.totals.groups.admit_replacement(&old, &new)
    }
}

fn task_bytes(task_count: usize) -> usize {
    MEMBER_TABLE_BYTES + task_count * TASK_BYTES
}
