//! Adds, updates and removes a consumer group's members, and moves each one towards its target assignment.
//!
//! A request writes in up to three steps, and the group is consistent after each: the member's metadata with the group
//! epoch, then the target assignment, then the member's current assignment.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::ConsumerGroup;
use super::change::Change;
use super::member::{ConsumerMember, CurrentAssignment, MemberInfo, Subscription};
use super::state::Footprint;
use crate::base::mutants::Mutant;
use crate::coordinator::AppendError;
use crate::coordinator::group::Env;
use crate::coordinator::group::assignor::TopicIdPartition;
use crate::coordinator::group::error::GroupError;
use crate::coordinator::group::events::{Cause, GroupEvent, GroupEventKind, Reason};
use crate::coordinator::group::reconcile::{AssignmentBuilder, AssignmentEpoch, MemberState};
use crate::coordinator::log::write_in_chunks;
use crate::coordinator::steps::max_group_entries;
use crate::kafka_wire::{ErrorCode, Text};

/// The partitions that a member reports as owned, or `None` if the request omits them.
pub(crate) type OwnedPartitions = Option<BTreeSet<TopicIdPartition>>;

impl ConsumerGroup {
    pub(super) fn static_member(&self, instance_id: Option<&Text>) -> Option<&Text> {
        self.state.index.static_member(instance_id?)
    }

    /// Checks that the sender of a request is a current member and has not been fenced, and returns its id.
    pub(super) fn check_member(&self, id: &Text, instance_id: Option<&Text>) -> Result<Text, GroupError> {
        let Some(instance) = instance_id else {
            let known = self.state.members.get_key_value(id).map(|(id, _)| id.clone());
            let unknown = || format!("Member {id} is not a member of group {}.", self.id);
            return known.ok_or_else(|| GroupError::new(ErrorCode::UnknownMemberId, unknown()));
        };
        match self.static_member(instance_id) {
            None => Err(GroupError::new(ErrorCode::UnknownMemberId, format!("Instance id {instance} is unknown."))),
            Some(existing) if existing == id => Ok(existing.clone()),
            Some(existing) => {
                let message =
                    format!("Static member {id} with instance id {instance} was fenced by member {existing}.");
                Err(GroupError::new(ErrorCode::FencedInstanceId, message))
            }
        }
    }

    /// Checks the group size limit. The limit does not apply to existing members, including returning static members.
    pub(super) fn check_capacity(&self, env: &Env<'_>, id: &str, instance_id: Option<&Text>) -> Result<(), GroupError> {
        let max_size = env.settings.consumer.max_size.min(max_group_entries(&self.id));
        let is_member = self.state.members.contains_key(id) || self.static_member(instance_id).is_some();
        if is_member || self.state.members.len() < max_size {
            Ok(())
        } else {
            Err(GroupError::max_size_reached(max_size))
        }
    }

    /// Returns the stored metadata of a joining member, or of the static member being replaced.
    pub(super) fn stored_info(&self, id: &str, instance_id: Option<&Text>) -> MemberInfo {
        let id = self.static_member(instance_id).map_or(id, Text::as_str);
        self.state.members.get(id).map(|member| member.info.clone()).unwrap_or_default()
    }

    /// Stores a member's metadata and renews its session. Returns whether its subscription changed.
    pub(super) fn upsert_member(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
        info: MemberInfo,
        client_reason: Option<&Text>,
    ) -> Result<bool, GroupError> {
        let info = MemberInfo { owner: env.owner.clone(), ..info };
        self.check_topic_limit(id, &info)?;
        let written = self.write_member(env, id, info, client_reason);
        self.renew_session(env, id); // the member is alive even if the write failed
        Ok(written?)
    }

    fn write_member(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
        info: MemberInfo,
        client_reason: Option<&Text>,
    ) -> Result<bool, AppendError> {
        let replaced = self.static_member(info.instance_id.as_ref()).filter(|existing| *existing != id).cloned();
        let known = self.state.members.get(replaced.as_ref().unwrap_or(id));
        let old = known.map(|member| &member.info);
        if replaced.is_none() && old == Some(&info) {
            return Ok(false);
        }
        self.check_memory(env, old.map(|old| (replaced.as_ref().unwrap_or(id), old)), (id, &info))?;
        self.admit_member_state(env, known, &info).map_err(|_| AppendError::NotAvailable)?;
        let mut changes = Vec::new();
        if let Some((replaced, member)) = replaced.as_ref().zip(known) {
            changes.extend(member_tombstones(replaced));
            changes.extend(copy_assignments(id, member));
        }
        changes.push(Change::Member(id.clone(), Some(info.clone())));
        let resubscribed = old.is_none_or(|old| old.subscription != info.subscription);
        if resubscribed {
            let removed: Vec<_> = old.iter().map(|old| old.subscription.clone()).collect();
            changes.extend(self.bump_epoch(Some(env.image), &removed, Some(&info.subscription)));
        }
        let join_reason = match (&replaced, old) {
            (Some(_), _) => Some(Reason::StaticMemberReplaced),
            (None, None) => Some(Reason::NewMember),
            (None, Some(_)) => None,
        };
        self.write(env, changes)?;
        let cause = |reason| Cause::new(reason, info.label(id), client_reason);
        if let Some(reason) = join_reason {
            self.emit(env, GroupEventKind::MemberJoined, cause(reason));
        }
        if resubscribed {
            self.report_rebalance_start(env, cause(join_reason.unwrap_or(Reason::SubscriptionChanged)));
        }
        self.has_new_pattern |= resubscribed && self.has_unresolved_pattern();
        Ok(resubscribed)
    }

    /// Checks that replacing the `old` member with the `new` one stays within the totals for members and for groups.
    fn check_memory(
        &self,
        env: &Env<'_>,
        old: Option<(&Text, &MemberInfo)>,
        new: (&Text, &MemberInfo),
    ) -> Result<(), AppendError> {
        // Replacing another principal's member releases nothing that the sender is charged for.
        let index = &self.state.index;
        let own_old = old.filter(|(_, old)| old.owner == env.owner);
        let removed = own_old.map(|(id, info)| Footprint::of(id, info, index.subscribers_of_owner(info) - 1));
        let removed = removed.unwrap_or_default();

        let (id, info) = new;
        let keeps_subscription = own_old.is_some_and(|(_, old)| old.subscription == info.subscription);
        let added = Footprint::of(id, info, index.subscribers_of_owner(info) - usize::from(keeps_subscription));

        // A member that adopts a shared subscription needs no memory, but can add a megabyte to the group's charge for
        // its records. Comparing only the member's own records would miss this if it first took an equally large
        // subscription of its own, which counts towards the total for members.
        let log_growth = index.log_excess_growth(&env.owner, removed, added, self.id.as_bytes().len());
        env.totals.groups.admit_growth(&env.owner, log_growth).map_err(|_| AppendError::NotAvailable)?;

        match old {
            Some(_) => env.admit_existing_member(removed.bytes, added.bytes),
            None => env.admit_member(0, added.bytes),
        }
    }

    /// Moves a member towards its target assignment. Returns whether its assigned partitions changed.
    pub(super) fn reconcile(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
        owned: &OwnedPartitions,
        resubscribed: bool,
    ) -> Result<bool, GroupError> {
        let member = &self.state.members[id];
        if !resubscribed && member.current.is_reconciled_to(self.state.assignment.epoch) {
            return Ok(false);
        }
        let Some(next) = self.next_assignment(env, id, member, owned, resubscribed) else {
            let message = "The consumer group member is in a unknown state. The member must abandon all its partitions \
                           and rejoin.";
            return Err(GroupError::new(ErrorCode::FencedMemberEpoch, message));
        };
        if next == member.current {
            return Ok(false);
        }
        let assignment_changed = next.assigned != member.current.assigned;
        let must_revoke = next.state == MemberState::UnrevokedPartitions && member.info.classic.is_none();
        let deadline = must_revoke.then(|| env.now.plus(member.info.rebalance_timeout_ms()));
        self.write(env, vec![Change::Current(id.clone(), Some(next))])?;
        self.sessions.set_deadline(id, deadline);
        self.report_rebalance_end(env);
        Ok(assignment_changed)
    }

    fn next_assignment(
        &self,
        env: &Env<'_>,
        id: &Text,
        member: &ConsumerMember,
        owned: &OwnedPartitions,
        resubscribed: bool,
    ) -> Option<CurrentAssignment> {
        let topics = env.image.topics();
        let builder = AssignmentBuilder {
            current: &member.current,
            target: &member.target,
            target_epoch: self.state.assignment.epoch,
            owned: owned.as_ref(),
            is_subscribed: &|partition: &TopicIdPartition| {
                let topic = topics.get(partition.topic);
                topic.is_some_and(|topic| self.is_subscribed(&member.info.subscription, &topic.name))
            },
            is_free: &|partition: &TopicIdPartition| {
                let is_free = self.state.index.owner(partition).is_none_or(|holder| holder == id);
                is_free || Mutant::OwnerNotAwaited.is_enabled()
            },
        };
        builder.build(resubscribed)
    }

    /// Renews the session of member `id`, if it is in the group.
    pub(super) fn renew_session(&mut self, env: &Env<'_>, id: &Text) {
        if let Some(member) = self.state.members.get(id) {
            let deadline = env.now.plus(self.session_timeout_ms(env, member));
            self.sessions.renew(id, env.now, deadline);
        }
    }

    /// Removes members from the group and releases their partitions immediately.
    pub(super) fn remove_members(
        &mut self,
        env: &mut Env<'_>,
        ids: &[Text],
        cause_for: impl Fn(&Self, &Text, &ConsumerMember) -> Cause,
    ) -> Result<(), AppendError> {
        write_in_chunks(ids, |part| {
            let causes: Vec<Cause> =
                part.iter().filter_map(|id| Some(cause_for(self, id, self.state.members.get(id)?))).collect();
            self.remove_batch(env, part, part.len() == ids.len())?;
            let epoch = self.state.group.epoch;
            env.events.extend(causes.iter().map(|cause| GroupEvent::removal(&self.id, epoch, cause.clone())));
            if let Some(first) = causes.into_iter().next() {
                self.report_rebalance_start(env, first);
            }
            self.report_rebalance_end(env);
            Ok(())
        })
    }

    fn remove_batch(&mut self, env: &mut Env<'_>, ids: &[Text], is_only_batch: bool) -> Result<(), AppendError> {
        let removed: Vec<Arc<Subscription>> =
            ids.iter().filter_map(|id| Some(self.state.members.get(id)?.info.subscription.clone())).collect();
        let mut changes: Vec<Change> = ids.iter().flat_map(member_tombstones).collect();

        // A large removal takes dozens of batches, which must not each visit all topics of the remaining members.
        changes.extend(self.bump_epoch(is_only_batch.then_some(env.image), &removed, None));
        if removed.len() == self.state.members.len() {
            // The last member is leaving. Write an empty assignment, whose timestamp records when the group emptied.
            let emptied = AssignmentEpoch { epoch: self.state.group.next(), timestamp: env.wall };
            changes.push(Change::Assignment(Some(emptied)));
        }
        env.log.exempt_next_append();
        self.write(env, changes)
    }
}

/// Returns the tombstones that delete a member, in the order that Kafka expects.
fn member_tombstones(id: &Text) -> [Change; 3] {
    [Change::Current(id.clone(), None), Change::Target(id.clone(), None), Change::Member(id.clone(), None)]
}

/// Returns the changes that copy a static member's target and current assignment to its new member id.
fn copy_assignments(id: &Text, member: &ConsumerMember) -> [Change; 2] {
    let current = CurrentAssignment { epoch: 0, previous_epoch: 0, ..member.current.clone() };
    [Change::Target(id.clone(), Some(member.target.clone())), Change::Current(id.clone(), Some(current))]
}
