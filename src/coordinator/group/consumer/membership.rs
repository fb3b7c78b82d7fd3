//! What members of both protocols bring about: they come, change, take their next step and go.
//!
//! All of that is written in up to three steps, each of which leaves the group in order: the member and the group
//! epoch, the target assignment, the member's own next step.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::ConsumerGroup;
use super::change::{AssignmentEpoch, Change};
use super::member::{Current, Member, MemberState, Profile, Subscription};
use super::reconcile::Reconciliation;
use super::refused::Refused;
use crate::coordinator::AppendError;
use crate::coordinator::group::Env;
use crate::coordinator::group::assignor::TopicPartition;
use crate::coordinator::log::write_in_parts;
use crate::wire::{ErrorCode, Text};

/// What a member says it has; nothing if it has not said.
pub type Owned = Option<BTreeSet<TopicPartition>>;

impl ConsumerGroup {
    pub(super) fn static_member(&self, instance_id: Option<&Text>) -> Option<&Text> {
        self.state.index.with_instance(instance_id?)
    }

    /// The member that sends a request, which is known already.
    pub(super) fn known_member(&self, id: &Text, instance_id: Option<&Text>) -> Result<Text, Refused> {
        let Some(instance) = instance_id else {
            let known = self.state.members.get_key_value(id).map(|(id, _)| id.clone());
            let unknown = || format!("Member {id} is not a member of group {}.", self.id);
            return known.ok_or_else(|| Refused::new(ErrorCode::UnknownMemberId, unknown()));
        };
        match self.static_member(instance_id) {
            None => Err(Refused::new(ErrorCode::UnknownMemberId, format!("Instance id {instance} is unknown."))),
            Some(existing) if existing == id => Ok(existing.clone()),
            Some(existing) => {
                let message =
                    format!("Static member {id} with instance id {instance} was fenced by member {existing}.");
                Err(Refused::new(ErrorCode::FencedInstanceId, message))
            }
        }
    }

    /// Whether a member may join. Who is in the group, or takes the place of a static member, needs no more room.
    pub(super) fn check_room(&self, env: &Env<'_>, id: &str, instance_id: Option<&Text>) -> Result<(), Refused> {
        let max_size = env.settings.consumer.max_size;
        let has_place = self.state.members.contains_key(id) || self.static_member(instance_id).is_some();
        if has_place || self.state.members.len() < max_size { Ok(()) } else { Err(Refused::full(max_size)) }
    }

    /// What is known of a member, or of the static member that it replaces.
    pub(super) fn known_profile(&self, id: &str, instance_id: Option<&Text>) -> Profile {
        let id = self.static_member(instance_id).map_or(id, Text::as_str);
        self.state.members.get(id).map(|member| member.profile.clone()).unwrap_or_default()
    }

    /// Notes what a member says about itself. Returns whether it wants other topics than before.
    pub(super) fn enrol(&mut self, env: &mut Env<'_>, id: &Text, profile: Profile) -> Result<bool, Refused> {
        let written = self.write_profile(env, id, profile);
        self.renew_session(env, id); // it was heard of, whatever could be written
        Ok(written?)
    }

    fn write_profile(&mut self, env: &mut Env<'_>, id: &Text, profile: Profile) -> Result<bool, AppendError> {
        let replaced = self.static_member(profile.instance_id.as_ref()).filter(|existing| *existing != id).cloned();
        let known = self.state.members.get(replaced.as_ref().unwrap_or(id));
        let old = known.map(|member| &member.profile);
        if replaced.is_none() && old == Some(&profile) {
            return Ok(false);
        }
        self.check_memory(env, old.map(|old| (replaced.as_ref().unwrap_or(id), old)), (id, &profile))?;
        let mut changes = Vec::new();
        if let Some((replaced, member)) = replaced.as_ref().zip(known) {
            changes.extend(removal(replaced));
            changes.extend(inheritance(id, member));
        }
        changes.push(Change::Profile(id.clone(), Some(profile.clone())));
        let resubscribes = old.is_none_or(|old| old.subscription != profile.subscription);
        if resubscribes {
            let gone: Vec<_> = old.iter().map(|old| old.subscription.clone()).collect();
            changes.extend(self.next_epoch(env, &gone, Some(&profile.subscription)));
        }
        self.write(env, changes)?;
        self.has_new_pattern |= resubscribes && self.has_unmatched_pattern();
        Ok(resubscribes)
    }

    /// Checks that the memory budget covers replacing the `old` member with the `new` one.
    fn check_memory(
        &self,
        env: &Env<'_>,
        old: Option<(&Text, &Profile)>,
        new: (&Text, &Profile),
    ) -> Result<(), AppendError> {
        // A subscription is stored once, so it counts only for a member that does not share it with others.
        let bytes = |(id, profile): (&Text, &Profile)| {
            let subscribers = self.state.index.subscriptions().get(&profile.subscription).copied().unwrap_or(0);
            let is_own = old.is_some_and(|(_, old)| old.subscription == profile.subscription);
            profile.bytes(id) + if subscribers > usize::from(is_own) { 0 } else { profile.subscription.bytes() }
        };
        env.member_budget.admit(old.map_or(0, bytes), bytes(new))
    }

    /// Brings a member as far as possible. Returns whether its partitions are others now.
    pub(super) fn advance(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
        owned: &Owned,
        resubscribed: bool,
    ) -> Result<bool, Refused> {
        let member = &self.state.members[id];
        if !resubscribed && member.current.is_reconciled_to(self.state.assignment.epoch) {
            return Ok(false);
        }
        let Some(next) = self.next_step(env, id, member, owned, resubscribed) else {
            let message = "The consumer group member is in a unknown state. The member must abandon all its partitions \
                           and rejoin.";
            return Err(Refused::new(ErrorCode::FencedMemberEpoch, message));
        };
        if next == member.current {
            return Ok(false);
        }
        let assignment_changed = next.assigned != member.current.assigned;
        let must_revoke = next.state == MemberState::UnrevokedPartitions && member.profile.classic.is_none();
        let act_by = must_revoke.then(|| env.now.plus(member.profile.rebalance_timeout_ms()));
        self.write(env, vec![Change::Current(id.clone(), Some(next))])?;
        self.sessions.act_by(id, act_by);
        Ok(assignment_changed)
    }

    fn next_step(
        &self,
        env: &Env<'_>,
        id: &Text,
        member: &Member,
        owned: &Owned,
        resubscribed: bool,
    ) -> Option<Current> {
        let topics = env.image.topics();
        let reconciliation = Reconciliation {
            current: &member.current,
            target: &member.target,
            target_epoch: self.state.assignment.epoch,
            owned: owned.as_ref(),
            is_subscribed: &|topic| {
                topics.get(topic).is_some_and(|topic| self.is_subscribed(&member.profile.subscription, &topic.name))
            },
            is_free: &|partition| self.state.index.holder(partition).is_none_or(|holder| holder == id),
        };
        reconciliation.next(resubscribed)
    }

    /// A member was heard of, if it is one.
    pub(super) fn renew_session(&mut self, env: &Env<'_>, id: &Text) {
        if let Some(member) = self.state.members.get(id) {
            let ends = env.now.plus(self.session_ms(env, member));
            self.sessions.renew(id, ends);
        }
    }

    /// Takes members out of the group. Their partitions are free at once.
    pub(super) fn remove(&mut self, env: &mut Env<'_>, ids: &[Text]) -> Result<(), AppendError> {
        write_in_parts(ids, |part| self.remove_together(env, part))
    }

    fn remove_together(&mut self, env: &mut Env<'_>, ids: &[Text]) -> Result<(), AppendError> {
        let gone: Vec<Arc<Subscription>> =
            ids.iter().filter_map(|id| Some(self.state.members.get(id)?.profile.subscription.clone())).collect();
        let mut changes: Vec<Change> = ids.iter().flat_map(removal).collect();
        changes.extend(self.next_epoch(env, &gone, None));
        if gone.len() == self.state.members.len() {
            // Nobody is left to assign to. That this is done tells since when the group is empty.
            changes.push(Change::Assignment(Some(AssignmentEpoch { epoch: self.state.group.next(), at: env.wall })));
        }
        self.write(env, changes)
    }
}

/// The tombstones of a member, in the order in which Kafka reads them.
fn removal(id: &Text) -> [Change; 3] {
    [Change::Current(id.clone(), None), Change::Target(id.clone(), None), Change::Profile(id.clone(), None)]
}

/// A static member that is back has another id, and the partitions that it had.
fn inheritance(id: &Text, member: &Member) -> [Change; 2] {
    let current = Current { epoch: 0, previous_epoch: 0, ..member.current.clone() };
    [Change::Target(id.clone(), Some(member.target.clone())), Change::Current(id.clone(), Some(current))]
}
