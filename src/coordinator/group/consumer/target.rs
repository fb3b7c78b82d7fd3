//! Computes the target assignment of all members when the group epoch is ahead of the assignment epoch.

use std::collections::{BTreeMap, BTreeSet};

use super::ConsumerGroup;
use super::change::Change;
use super::member::{ConsumerMember, Subscription};
use crate::base::ids::TopicId;
use crate::coordinator::AppendError;
use crate::coordinator::group::assignor::{Assignor, GroupSpec, MemberSpec, TopicIdPartition};
use crate::coordinator::group::reconcile::{AssignmentEpoch, GroupEpoch};
use crate::coordinator::group::records::RETRY_BACKOFF_MS;
use crate::coordinator::group::{Env, PatternMatches};
use crate::coordinator::log::write_in_chunks;
use crate::metadata::Image;

impl ConsumerGroup {
    /// Checks the subscribed topics for changes and computes a new target assignment if one is due.
    ///
    /// # Errors
    /// Fails if the result cannot be written to the log. Recomputing would block other groups, so later calls return
    /// the same error until `RETRY_BACKOFF_MS` has passed or another write succeeds.
    pub(super) fn update_assignment(
        &mut self,
        env: &mut Env<'_>,
        matches: Option<&PatternMatches>,
    ) -> Result<(), AppendError> {
        if let Some((error, failed_at)) = self.update_error
            && env.now.ms_since(failed_at) < RETRY_BACKOFF_MS
        {
            return Err(error);
        }
        let result = self.refresh_topics(env, matches).and_then(|()| self.update_target(env));
        self.update_error = result.err().map(|error| (error, env.now));
        result
    }

    /// Computes and writes the target assignment. A partial write is safe: the assignment stays out of date until its
    /// epoch is written last, and no member receives a partition before the previous owner releases it.
    fn update_target(&mut self, env: &mut Env<'_>) -> Result<(), AppendError> {
        if self.state.assignment.epoch >= self.state.group.epoch || !self.is_assignment_due(env) {
            return Ok(());
        }
        if self.target_rejection.as_ref().is_some_and(|(_, at)| env.now.ms_since(*at) < RETRY_BACKOFF_MS) {
            return Ok(());
        }

        let assigned = self.assignor(env).assign(&self.group_spec(env.image));
        if let Err(rejection) = self.admit_targets(env, &assigned) {
            self.remove_unused_topics(env, &assigned)?;
            self.publish_reduced_targets(env)?;
            self.target_rejection = Some((Box::new(rejection), env.now));
            return Ok(());
        }

        let members = self.state.members.iter().zip(assigned);
        let changed = members.filter(|((_, member), target)| member.target != *target);
        let mut changes: Vec<Change> =
            changed.map(|((id, _), target)| Change::Target(id.clone(), Some(target))).collect();
        changes.push(Change::Assignment(Some(AssignmentEpoch { epoch: self.state.group.epoch, timestamp: env.wall })));
        write_in_chunks(&changes, |part| self.write(env, part.to_vec()))
    }

    /// Removes the topics that the `refused` assignment lacks from the current targets. Unsubscribing must release
    /// memory even while the rest of that assignment does not fit.
    fn remove_unused_topics(
        &mut self,
        env: &mut Env<'_>,
        refused: &[BTreeSet<TopicIdPartition>],
    ) -> Result<(), AppendError> {
        let used: BTreeSet<TopicId> = refused.iter().flatten().map(|partition| partition.topic).collect();
        let mut changes = Vec::new();
        for (id, member) in &self.state.members {
            let kept: BTreeSet<TopicIdPartition> =
                member.target.iter().filter(|partition| used.contains(&partition.topic)).copied().collect();
            if kept.len() < member.target.len() {
                changes.push(Change::Target(id.clone(), Some(kept)));
            }
        }
        write_in_chunks(&changes, |part| self.write(env, part.to_vec()))
    }

    /// Gives the current targets a new epoch if a stable member holds partitions that were removed from its target.
    /// That member would otherwise never revoke them, and their memory may be what the refused assignment waits for.
    fn publish_reduced_targets(&mut self, env: &mut Env<'_>) -> Result<(), AppendError> {
        let group = self.state.group;
        let assignment = self.state.assignment;
        let holds_removed = |member: &ConsumerMember| {
            member.current.is_reconciled_to(assignment.epoch) && member.partition_count > member.target.len()
        };
        if !self.state.members.values().any(holds_removed) {
            return Ok(());
        }

        // The group epoch stays ahead, so that the complete assignment remains due, also on a new coordinator.
        let changes = vec![
            Change::Group(Some(GroupEpoch { epoch: group.next(), ..group })),
            Change::Assignment(Some(AssignmentEpoch { epoch: group.epoch, ..assignment })),
        ];
        self.write(env, changes)
    }

    /// Returns whether a new target assignment may be computed now. A group's first assignment is never delayed. Later
    /// assignments wait until all regex subscriptions are resolved to topics. In a group with several members, they
    /// also wait for the assignment interval, because members often join in bursts.
    fn is_assignment_due(&self, env: &Env<'_>) -> bool {
        let last = self.state.assignment;
        let interval_elapsed = || last.is_older_than(env.wall, self.assignment_interval_ms(env));
        last.timestamp.0 == 0 || (self.state.members.len() == 1 || interval_elapsed()) && !self.has_unresolved_pattern()
    }

    /// Returns the assignor that most members request, or the default if none requests one.
    pub(super) fn assignor(&self, env: &Env<'_>) -> Assignor {
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        for name in self.state.members.values().filter_map(|member| member.info.assignor.as_deref()) {
            *votes.entry(name).or_default() += 1;
        }
        let elected = votes.into_iter().max_by_key(|(_, votes)| *votes).map(|(name, _)| name);
        let default = env.settings.consumer.assignors.first().map(String::as_str);
        elected.and_then(Assignor::from_name).or_else(|| Assignor::from_name(default?)).unwrap_or(Assignor::Uniform)
    }

    fn group_spec<'a>(&'a self, image: &'a Image) -> GroupSpec<'a> {
        // The assignors break ties by the order of the subscriptions, which is easier to predict if it is by name.
        let mut subscriptions: Vec<&Subscription> = self.state.index.subscriptions().keys().map(|it| &**it).collect();
        subscriptions.sort_by_key(|&subscription| (&subscription.names, &subscription.pattern));

        let indexes: BTreeMap<&Subscription, usize> = subscriptions.iter().copied().zip(0..).collect();
        let members = self.state.members.values().map(|member| MemberSpec {
            subscription: indexes[&*member.info.subscription],
            instance_id: member.info.instance_id.as_deref(),
            rack: member.info.rack_id.as_deref(),
            partitions: &member.target,
        });
        let members = members.collect();
        let subscriptions: Vec<_> =
            subscriptions.into_iter().map(|subscription| self.topic_ids(subscription, image)).collect();
        let topics = subscriptions.iter().flatten().filter_map(|id| image.topics().get(*id));
        let partition_counts = topics.map(|topic| (topic.id, topic.partition_count())).collect();
        let racks_of = Box::new(|TopicIdPartition { topic, partition }| {
            let assigned = image.topics().get(topic).and_then(|topic| topic.partition(partition));
            let replicas = assigned.into_iter().flat_map(|assigned| assigned.replicas.iter());
            replicas.filter_map(|node| image.nodes().get(*node)?.registration.rack.as_deref()).collect()
        });
        GroupSpec { members, subscriptions, partition_counts, racks_of }
    }
}
