//! Heartbeats: members join, say how far they are and are told what to do next, and leave.
//!
//! A heartbeat never waits for other members.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::ConsumerGroup;
use super::change::Change;
use super::member::{Current, LEFT_STATIC, Profile, Subscription};
use super::membership::Owned;
use super::refused::Refused;
use super::request::{JOIN, LEAVE};
use super::values::{by_topic, partitions_of};
use crate::coordinator::group::assignor::TopicPartition;
use crate::coordinator::group::{Client, Env};
use crate::coordinator::{AppendError, Reply};
use crate::wire::messages::consumer_group_heartbeat::{
    Assignment, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, TopicPartitions,
};
use crate::wire::{ErrorCode, Text};

type Heartbeat = ConsumerGroupHeartbeatRequest;
type HeartbeatReply = Reply<ConsumerGroupHeartbeatResponse>;

impl ConsumerGroup {
    /// Serves a request that was checked.
    pub fn heartbeat(&mut self, env: &mut Env<'_>, client: Client<'_>, request: &Heartbeat) -> HeartbeatReply {
        let served = match request.member_epoch {
            LEAVE | LEFT_STATIC => self.leave(env, request),
            _ => self.stay(env, client, request),
        };
        served.unwrap_or_else(|refused| Reply::now(refused.into()))
    }

    fn stay(&mut self, env: &mut Env<'_>, client: Client<'_>, request: &Heartbeat) -> Result<HeartbeatReply, Refused> {
        let joins = request.member_epoch == JOIN;
        let instance_id = request.instance_id.as_ref();
        let id =
            if joins { self.joining_id(env, request)? } else { self.known_member(&request.member_id, instance_id)? };
        if !joins {
            check_epoch(&self.state.members[&id].current, request)?;
        }
        let known = self.known_profile(&id, instance_id);
        let old_subscription = Arc::clone(&known.subscription);
        let profile = updated(known, client, request);
        self.check_pattern_limits(&old_subscription, &profile.subscription)?;
        let resubscribed = self.enrol(env, &id, profile)?;
        match self.update_assignment(env) {
            Err(error) if joins || error == AppendError::NotCoordinator => return Err(error.into()),
            _ => {} // else the member goes on with what it has
        }
        let owned = owned(request);
        let assignment_changed = match self.advance(env, &id, &owned, resubscribed) {
            // What is not written has not happened, and the next heartbeat tries again. But a member says only once
            // what it has, unless it is told of a failure.
            Err(refused) if owned.is_none() && refused.code == ErrorCode::CoordinatorNotAvailable => false,
            advanced => advanced?,
        };
        Ok(self.answer(env, &id, assignment_changed || joins || is_full(request)))
    }

    /// The id of a member that joins, if it may.
    fn joining_id(&self, env: &mut Env<'_>, request: &Heartbeat) -> Result<Text, Refused> {
        let id = match request.member_id.is_empty() {
            true => Text::from((env.new_id)().to_string()),
            false => request.member_id.detached(),
        };
        self.check_room(env, &id, request.instance_id.as_ref())?;
        let Some(existing) = self.static_member(request.instance_id.as_ref()) else { return Ok(id) };
        let member = &self.state.members[existing];
        // The same member may repeat its request, since an answer can get lost.
        if *existing != id && member.current.epoch != LEFT_STATIC && member.profile.classic.is_none() {
            let instance = request.instance_id.as_deref().unwrap_or_default();
            let message = format!(
                "Static member {id} with instance id {instance} cannot join the group because the instance id is owned \
                 by {existing} member."
            );
            return Err(Refused::new(ErrorCode::UnreleasedInstanceId, message));
        }
        Ok(id)
    }

    fn leave(&mut self, env: &mut Env<'_>, request: &Heartbeat) -> Result<HeartbeatReply, Refused> {
        let id = self.known_member(&request.member_id, request.instance_id.as_ref())?;
        if request.member_epoch == LEFT_STATIC && request.instance_id.is_some() {
            let left = left_static(&self.state.members[&id].current);
            self.write(env, vec![Change::Current(id.clone(), Some(left))])?;
            self.sessions.act_by(&id, None);
        } else {
            self.remove(env, std::slice::from_ref(&id))?;
        }
        let response = ConsumerGroupHeartbeatResponse {
            member_id: Some(id),
            member_epoch: request.member_epoch,
            ..ConsumerGroupHeartbeatResponse::default()
        };
        Ok(Reply { response, after: self.written_at })
    }

    fn answer(&self, env: &Env<'_>, id: &Text, with_assignment: bool) -> HeartbeatReply {
        let current = &self.state.members[id].current;
        let response = ConsumerGroupHeartbeatResponse {
            member_id: Some(id.clone()),
            member_epoch: current.epoch,
            heartbeat_interval_ms: self.heartbeat_interval_ms(env) as i32,
            assignment: with_assignment.then(|| assignment(current)),
            ..ConsumerGroupHeartbeatResponse::default()
        };
        // It tells nothing but the member's own state, so it waits for no record of others: stable members go on while
        // nothing can be committed.
        Reply { response, after: self.sessions.written_at(id) }
    }
}

impl From<Refused> for ConsumerGroupHeartbeatResponse {
    fn from(refused: Refused) -> Self {
        Self { error_code: refused.code, error_message: Some(refused.message.into()), ..Self::default() }
    }
}

/// A member may be one epoch behind, if the answer that told it got lost; then it has no partitions that it should not.
fn check_epoch(current: &Current, request: &Heartbeat) -> Result<(), Refused> {
    let epoch = request.member_epoch;
    let is_behind = || {
        let has_its_own = |owned: BTreeSet<TopicPartition>| owned.iter().all(|it| current.assigned.contains_key(it));
        epoch == current.previous_epoch && owned(request).is_some_and(has_its_own)
    };
    if epoch == current.epoch || epoch < current.epoch && is_behind() {
        return Ok(());
    }
    let relation = if epoch > current.epoch { "greater" } else { "smaller" };
    let message = format!(
        "The consumer group member has a {relation} member epoch ({epoch}) than the one known by the group coordinator \
         ({}). The member must abandon all its partitions and rejoin.",
        current.epoch
    );
    Err(Refused::new(ErrorCode::FencedMemberEpoch, message))
}

/// What a member has said about itself, with what it says now. It leaves out what is as before.
fn updated(mut profile: Profile, client: Client<'_>, request: &Heartbeat) -> Profile {
    let detached = |new: &Option<Text>, old: Option<Text>| new.as_ref().map(Text::detached).or(old);
    profile.instance_id = detached(&request.instance_id, profile.instance_id);
    profile.rack_id = detached(&request.rack_id, profile.rack_id);
    profile.assignor = detached(&request.server_assignor, profile.assignor);
    profile.client_id = client.id.into();
    profile.client_host = client.host.into();
    profile.classic = None;
    if request.rebalance_timeout_ms != -1 {
        profile.rebalance_timeout_ms = request.rebalance_timeout_ms;
    }
    if request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some() {
        let old_names: Vec<Text>;
        let names = match &request.subscribed_topic_names {
            Some(names) => names,
            None => {
                old_names = profile.subscription.names.iter().cloned().collect();
                &old_names
            }
        };
        let pattern = request.subscribed_topic_regex.as_ref().or(profile.subscription.pattern.as_ref());
        profile.subscription = Arc::new(Subscription::new(names, pattern));
    }
    profile
}

/// A static member that will be back keeps its partitions; what it was to give up is free.
fn left_static(current: &Current) -> Current {
    let assigned = current.assigned.keys().map(|partition| (*partition, 0)).collect();
    Current { epoch: LEFT_STATIC, assigned, revoking: Default::default(), ..current.clone() }
}

fn owned(request: &Heartbeat) -> Owned {
    let topics = request.topic_partitions.as_ref()?;
    Some(topics.iter().flat_map(|topic| partitions_of(topic.topic_id, &topic.partitions)).collect())
}

/// A member that does not know what the coordinator knows of it says everything, and has to be told everything.
fn is_full(request: &Heartbeat) -> bool {
    let has_subscription = request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some();
    request.rebalance_timeout_ms != -1 && has_subscription && request.topic_partitions.is_some()
}

fn assignment(current: &Current) -> Assignment {
    let topics = by_topic(current.assigned.keys()).into_iter();
    let topics =
        topics.map(|(topic_id, partitions)| TopicPartitions { topic_id, partitions, ..TopicPartitions::default() });
    Assignment { topic_partitions: topics.collect(), ..Assignment::default() }
}
