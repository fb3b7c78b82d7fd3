//! The current assignment of a member, and the checks of the epochs that the member sends.

use std::collections::{BTreeMap, BTreeSet};

use crate::coordinator::group::diagnosis::AwaitedAction;
use crate::coordinator::group::error::GroupError;
use crate::kafka_wire::ErrorCode;

/// A member's epoch and items as it converges on its target assignment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CurrentAssignment<T> {
    pub epoch: i32,
    /// The previous member epoch, which the member keeps sending if it missed the response that carried `epoch`.
    pub previous_epoch: i32,
    pub state: MemberState,
    /// The assigned items, each with the epoch in which it was assigned. Offset commits for an item are accepted from
    /// that epoch onwards.
    pub assigned: BTreeMap<T, i32>,
    pub revoking: BTreeMap<T, i32>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum MemberState {
    #[default]
    Stable,
    /// The member must revoke items before it is assigned new ones.
    UnrevokedPartitions,
    /// The member is waiting for items that other members have not revoked yet.
    UnreleasedPartitions,
    /// An unrecognized state, written by a newer version.
    Unknown,
}

impl MemberState {
    pub(crate) fn from_code(code: i8) -> Self {
        match code {
            0 => Self::Stable,
            1 => Self::UnrevokedPartitions,
            2 => Self::UnreleasedPartitions,
            _ => Self::Unknown,
        }
    }

    pub fn code(self) -> i8 {
        match self {
            Self::Stable => 0,
            Self::UnrevokedPartitions => 1,
            Self::UnreleasedPartitions => 2,
            Self::Unknown => 127,
        }
    }
}

impl<T> Default for CurrentAssignment<T> {
    fn default() -> Self {
        let state = MemberState::Stable;
        Self { epoch: 0, previous_epoch: 0, state, assigned: BTreeMap::new(), revoking: BTreeMap::new() }
    }
}

impl<T: Ord> CurrentAssignment<T> {
    pub(crate) fn is_reconciled_to(&self, assignment_epoch: i32) -> bool {
        self.state == MemberState::Stable && self.epoch == assignment_epoch
    }

    /// Returns the items that the member may be using, including those pending revocation.
    pub(crate) fn owned(&self) -> impl Iterator<Item = &T> {
        self.assigned.keys().chain(self.revoking.keys())
    }

    /// Returns the epoch since which the member has owned `item`, if it does.
    pub(crate) fn owned_since(&self, item: &T) -> Option<i32> {
        self.assigned.get(item).or_else(|| self.revoking.get(item)).copied()
    }

    /// Checks the epoch in a heartbeat of the given `protocol`. A response may have been lost, so the previous epoch is
    /// also accepted if every item that the member reports as `owned` is still assigned to that member.
    pub(crate) fn check_epoch(
        &self,
        protocol: &str,
        epoch: i32,
        owned: Option<&BTreeSet<T>>,
    ) -> Result<(), GroupError> {
        let missed_response = || {
            let all_assigned = |owned: &BTreeSet<T>| owned.iter().all(|item| self.assigned.contains_key(item));
            epoch == self.previous_epoch && owned.is_some_and(all_assigned)
        };
        if epoch == self.epoch || epoch < self.epoch && missed_response() {
            return Ok(());
        }
        let relation = if epoch > self.epoch { "greater" } else { "smaller" };
        let message = format!(
            "The {protocol} group member has a {relation} member epoch ({epoch}) than the one known by the group \
             coordinator ({}). The member must abandon all its partitions and rejoin.",
            self.epoch
        );
        Err(GroupError::new(ErrorCode::FencedMemberEpoch, message))
    }

    /// Returns the member's next step, or `None` if it has converged or is itself waiting for another member.
    /// `is_blocked` returns whether another member holds a part of its target.
    pub(crate) fn awaited_action(&self, assignment_epoch: i32, is_blocked: impl Fn() -> bool) -> Option<AwaitedAction> {
        match self.state {
            _ if self.is_reconciled_to(assignment_epoch) => None,
            MemberState::UnrevokedPartitions => Some(AwaitedAction::Revoke),
            MemberState::UnreleasedPartitions if self.epoch == assignment_epoch && is_blocked() => None,
            _ => Some(AwaitedAction::Heartbeat),
        }
    }
}
