//! Accessors used when a classic group is upgraded to a consumer group (KIP-848).

use super::member::ClassicMember;
use super::{ClassicGroup, ClassicState};
use crate::base::clock::WallMillis;
use crate::coordinator::group::env::DelayedReply;
use crate::wire::{ErrorCode, Text};

impl ClassicGroup {
    pub fn generation(&self) -> i32 {
        self.generation
    }

    /// Returns the members, each with its latest assignment.
    pub fn members(&self) -> impl ExactSizeIterator<Item = (&Text, &ClassicMember)> {
        self.members.iter().map(|(id, member)| (id, member.as_ref()))
    }

    /// Returns when the group became empty, or `None` if it has members or the time is unknown.
    pub fn empty_since(&self) -> Option<WallMillis> {
        if let ClassicState::Empty { since } = self.state { since } else { None }
    }

    /// Returns whether the group already has this member id or instance id, so that a join would not grow it.
    pub fn contains_member(&self, id: &Text, instance: Option<&Text>) -> bool {
        self.members.contains_key(id) || instance.is_some_and(|instance| self.static_member(instance).is_some())
    }

    /// Builds `REBALANCE_IN_PROGRESS` responses to all parked requests, so that their members rejoin after the group
    /// has been replaced.
    pub fn rejoin_responses(&self) -> Vec<DelayedReply> {
        let waiting = self.members.values().filter_map(|member| member.parked);
        waiting.map(|parked| parked.into_error(ErrorCode::RebalanceInProgress)).collect()
    }
}
