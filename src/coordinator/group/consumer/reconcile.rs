//! Reconciles a member's current assignment with its target (Kafka's `CurrentAssignmentBuilder`). The member first
//! revokes partitions, then receives those that other members have released.
//!
//! ```text
//!                 ┌──────── must revoke ───────────► UnrevokedPartitions
//!   new target ───┤                                        │ member confirms
//!                 └──────── otherwise ─────────┐           ▼
//!                                              └──► all free? ── yes ──► Stable
//!                                                       └─────── no ───► UnreleasedPartitions, until they are
//! ```
//!
//! A partition becomes free only when its owner confirms the revocation or is removed from the group, so it never has
//! two owners.

use std::collections::{BTreeMap, BTreeSet};

use super::member::{CurrentAssignment, MemberState};
use crate::base::ids::TopicId;
use crate::base::mutants::Mutant;
use crate::coordinator::group::assignor::TopicIdPartition;

/// The inputs for computing a member's next assignment.
pub(crate) struct AssignmentBuilder<'a> {
    pub current: &'a CurrentAssignment,
    pub target: &'a BTreeSet<TopicIdPartition>,
    pub target_epoch: i32,
    /// The partitions that the member reports as owned, or `None` if the request omits them.
    pub owned: Option<&'a BTreeSet<TopicIdPartition>>,
    pub is_subscribed: &'a dyn Fn(TopicId) -> bool,
    pub is_free: &'a dyn Fn(&TopicIdPartition) -> bool,
}

impl AssignmentBuilder<'_> {
    /// Computes the next assignment. Returns `None` if the member's state is unknown and it must rejoin.
    pub fn build(&self, subscription_changed: bool) -> Option<CurrentAssignment> {
        let current = self.current;
        Some(match current.state {
            MemberState::Stable if current.epoch != self.target_epoch => self.move_to_target(),
            MemberState::UnrevokedPartitions if !self.owns_any(&current.revoking) => self.move_to_target(),
            MemberState::UnreleasedPartitions => self.move_to_target(),
            MemberState::Unknown if self.owned.is_none_or(|owned| !owned.is_empty()) => return None,
            MemberState::Unknown => self.move_to_target(),
            _ if subscription_changed => self.revoke_unsubscribed(),
            _ => current.clone(),
        })
    }

    fn move_to_target(&self) -> CurrentAssignment {
        let is_subscribed = |partition: &TopicIdPartition| (self.is_subscribed)(partition.topic);
        let target: BTreeSet<&TopicIdPartition> = self.target.iter().filter(|it| is_subscribed(it)).collect();
        let (mut assigned, revoking) = split(&self.current.assigned, |partition| target.contains(partition));
        if self.owns_any(&revoking) {
            return self.transition(MemberState::UnrevokedPartitions, self.current.epoch, assigned, revoking);
        }
        let mut state = MemberState::Stable;
        for partition in target {
            if assigned.contains_key(partition) {
                continue;
            } else if (self.is_free)(partition) || Mutant::OwnerNotAwaited.is_enabled() {
                assigned.insert(*partition, self.target_epoch);
            } else {
                state = MemberState::UnreleasedPartitions;
            }
        }
        self.transition(state, self.target_epoch, assigned, BTreeMap::new())
    }

    /// Revokes the member's partitions of topics that it no longer subscribes to. This does not wait for a new target
    /// assignment, so that the client is never assigned a topic that it has just unsubscribed from.
    fn revoke_unsubscribed(&self) -> CurrentAssignment {
        let current = self.current;
        let (assigned, unsubscribed) = split(&current.assigned, |partition| (self.is_subscribed)(partition.topic));
        if unsubscribed.is_empty() {
            return current.clone();
        }
        let mut revoking = current.revoking.clone();
        revoking.extend(unsubscribed);
        if self.owns_any(&revoking) {
            self.transition(MemberState::UnrevokedPartitions, current.epoch, assigned, revoking)
        } else {
            self.transition(current.state, current.epoch, assigned, current.revoking.clone())
        }
    }

    /// Returns whether the member still owns any of `partitions`. If it reported nothing, it is assumed to own them.
    fn owns_any(&self, partitions: &BTreeMap<TopicIdPartition, i32>) -> bool {
        match self.owned {
            Some(owned) => partitions.keys().any(|partition| owned.contains(partition)),
            None => !partitions.is_empty(),
        }
    }

    fn transition(
        &self,
        state: MemberState,
        epoch: i32,
        assigned: BTreeMap<TopicIdPartition, i32>,
        revoking: BTreeMap<TopicIdPartition, i32>,
    ) -> CurrentAssignment {
        // Keep `previous_epoch` until the epoch changes again, because the member may not know the current one yet.
        let same_epoch = epoch == self.current.epoch;
        let previous_epoch = if same_epoch { self.current.previous_epoch } else { self.current.epoch };
        CurrentAssignment { epoch, previous_epoch, state, assigned, revoking }
    }
}

type PartitionEpochs = BTreeMap<TopicIdPartition, i32>;

fn split(partitions: &PartitionEpochs, keep: impl Fn(&TopicIdPartition) -> bool) -> (PartitionEpochs, PartitionEpochs) {
    partitions.iter().partition(|(partition, _)| keep(partition))
}
