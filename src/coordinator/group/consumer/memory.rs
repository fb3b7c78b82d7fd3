//! Charges what the coordinator computes for a consumer group to the total for groups, and admits its growth.
//!
//! A short subscription can lead to a large assignment, and a new topic can enlarge it without any request from the
//! group. The sizes are therefore checked when the results are about to be written.
//!
//! Rules:
//! - A member pays for a partition from when it enters the target assignment until the member has revoked it. Moving
//!   towards the target therefore never needs room.
//! - A partition that moves between the members of one principal needs no room either.
//! - After a rejection, members keep their partitions and the coordinator retries. Members without any get an error.

use std::collections::BTreeSet;

use super::ConsumerGroup;
use super::change::{Change, ResolvedRegex};
use super::group::PatternRejection;
use super::member::{ConsumerMember, MemberInfo};
use super::state::GroupState;
use super::topics::topic_limit_message;
use crate::base::ledger::{LimitExceeded, Owner};
use crate::coordinator::group::Env;
use crate::coordinator::group::assignor::TopicIdPartition;
use crate::coordinator::group::classic::ClassicGroup;
use crate::coordinator::group::error::GroupError;
use crate::coordinator::group::memory::ENTRY_OVERHEAD_BYTES;
use crate::coordinator::group::records::OffsetsRecord;
use crate::coordinator::totals::Amounts;
use crate::kafka_wire::{ErrorCode, Text};

/// The memory of one partition in a target assignment, a current assignment and the index of owners together.
const PARTITION_BYTES: usize = 192;

/// The memory of a member's session and assignments, however few partitions they have. A B-tree allocates room for
/// eleven entries at a time.
const MEMBER_TABLE_BYTES: usize = 1_024;

/// The memory of the tables of a group that has members, however few they are.
const GROUP_TABLE_BYTES: usize = 5 * 1_024;

impl ConsumerGroup {
    /// Estimates the memory of what the coordinator has computed for the members: their partitions, and the topics that
    /// match their patterns.
    pub(crate) fn assignment_bytes(&self) -> Amounts {
        let mut amounts = Amounts::default();
        for member in self.state.members.values() {
            amounts.add(&member.info.owner, member_bytes(member.partition_count));
        }
        for (owner, pattern) in self.owned_patterns() {
            amounts.add(owner, self.pattern_bytes(pattern));
        }
        amounts.with_common_cost(GROUP_TABLE_BYTES)
    }

    /// Lists the distinct patterns of each principal.
    fn owned_patterns(&self) -> BTreeSet<(&Owner, &Text)> {
        let subscriptions = self.state.index.owned_subscriptions();
        subscriptions.filter_map(|(owner, subscription)| Some((owner, subscription.pattern.as_ref()?))).collect()
    }

    fn pattern_bytes(&self, pattern: &Text) -> usize {
        self.state.patterns.get(pattern).map_or(0, resolved_bytes)
    }

    /// Checks that the owner of `new` can pay for the computed state that it takes over by replacing the `old` member.
    pub(super) fn admit_member_state(
        &self,
        env: &Env<'_>,
        old: Option<&ConsumerMember>,
        new: &MemberInfo,
    ) -> Result<(), LimitExceeded> {
        let mut growth = match old {
            Some(old) if old.info.owner == new.owner => 0,
            Some(old) => member_bytes(old.partition_count),
            None => member_bytes(0),
        };
        if let Some(pattern) = &new.subscription.pattern
            && !self.owned_patterns().contains(&(&new.owner, pattern))
        {
            growth += self.pattern_bytes(pattern);
        }
        env.totals.groups.admit_growth(&new.owner, growth)
    }

    /// Checks that the subscribers of `pattern` can pay for its new matches, and returns by how much their use grows.
    /// `unwritten_bytes` is the growth that has been admitted for the other patterns of the same write.
    pub(super) fn admit_matches(
        &self,
        env: &Env<'_>,
        pattern: &Text,
        resolved: &ResolvedRegex,
        unwritten_bytes: usize,
    ) -> Result<usize, LimitExceeded> {
        let growth = resolved_bytes(resolved).saturating_sub(self.pattern_bytes(pattern));
        if growth == 0 {
            return Ok(0);
        }
        let subscriptions = self.state.index.owned_subscriptions();
        let with_pattern = subscriptions.filter(|(_, subscription)| subscription.pattern.as_ref() == Some(pattern));
        let owners: BTreeSet<&Owner> = with_pattern.map(|(owner, _)| owner).collect();
        for owner in owners {
            env.totals.groups.admit_growth(owner, unwritten_bytes + growth)?;
        }
        Ok(growth)
    }

    /// Checks that the members' owners can pay for new `targets`, which are in the order of the members.
    pub(super) fn admit_targets(
        &self,
        env: &Env<'_>,
        targets: &[BTreeSet<TopicIdPartition>],
    ) -> Result<(), LimitExceeded> {
        let mut removed = Amounts::default();
        let mut added = Amounts::default();
        for (member, target) in self.state.members.values().zip(targets) {
            // A partition that one of the principal's members consumes is paid for already, and stays so until that
            // member revokes it, which a client can put off for weeks.
            let owner = &member.info.owner;
            let is_unpaid = |partition: &&TopicIdPartition| {
                let consumer = self.state.index.owner(partition).and_then(|id| self.state.members.get(id));
                consumer.is_none_or(|consumer| consumer.info.owner != *owner)
            };
            removed.add(owner, member.target.difference(target).filter(is_unpaid).count() * PARTITION_BYTES);
            added.add(owner, target.difference(&member.target).filter(is_unpaid).count() * PARTITION_BYTES);
        }
        env.totals.groups.admit_replacement(&removed, &added)
    }

    /// Fails if a member has no partitions while the group's assignment waits for room. Other members get no error,
    /// because it would interrupt their consumption and their revocations.
    pub(super) fn check_not_starved(&self, id: &Text) -> Result<(), GroupError> {
        if self.state.members[id].partition_count > 0 {
            return Ok(());
        }
        let target_rejection = self.target_rejection.as_ref().map(|(rejection, _)| rejection.as_ref());
        let message = match (target_rejection, self.pattern_rejection.as_deref()) {
            (Some(rejection), _) | (None, Some(PatternRejection::Memory(rejection))) => {
                format!("The coordinator has no memory for the group's assignment: {rejection}.")
            }
            (None, Some(PatternRejection::TooManyTopics)) => topic_limit_message(),
            (None, None) => return Ok(()),
        };
        Err(GroupError::new(ErrorCode::CoordinatorNotAvailable, message))
    }

    /// Checks that the members' owners can pay for the `records` that upgrade a classic group. A classic member's
    /// subscription and assignment are opaque bytes, which take many times as much memory once they are decoded.
    pub(crate) fn admit_upgrade(
        env: &Env<'_>,
        classic: &ClassicGroup,
        records: &[OffsetsRecord],
    ) -> Result<(), LimitExceeded> {
        let mut state = GroupState::default();
        let mut assignments = Amounts::default();
        for (_, change) in records.iter().filter_map(Change::from_record) {
            match change {
                change @ Change::Member(..) => state.apply(change),
                // An upgraded member owns all of its target, and its metadata comes first.
                Change::Current(id, Some(current)) => {
                    assignments.add(&state.members[&id].info.owner, member_bytes(current.owned().count()));
                }
                _ => {}
            }
        }
        env.totals.members.admit_replacement(&classic.member_bytes(), state.index.bytes())?;
        env.totals.groups.admit_replacement(&Amounts::default(), &assignments)
    }
}

fn member_bytes(partition_count: usize) -> usize {
    MEMBER_TABLE_BYTES + partition_count * PARTITION_BYTES
}

fn resolved_bytes(resolved: &ResolvedRegex) -> usize {
    resolved.topics.iter().map(|name| ENTRY_OVERHEAD_BYTES + name.as_bytes().len()).sum()
}
