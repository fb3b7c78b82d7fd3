//! Handles ConsumerGroupHeartbeat, which members use to join, report owned partitions, receive assignments and leave.
//!
//! A heartbeat never waits for other members.

use std::sync::Arc;

use super::ConsumerGroup;
use super::change::Change;
use super::codec::{group_by_topic, to_partitions};
use super::member::{CurrentAssignment, MemberInfo, STATIC_LEAVE_EPOCH, Subscription};
use super::membership::OwnedPartitions;
use super::validation::{JOIN_EPOCH, LEAVE_EPOCH};
use crate::coordinator::group::error::GroupError;
use crate::coordinator::group::events::{Cause, GroupEventKind, Reason};
use crate::coordinator::group::{ClientInfo, Env};
use crate::coordinator::{AppendError, Reply};
use crate::kafka_wire::messages::consumer_group_heartbeat::{
    Assignment, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, TopicPartitions,
};
use crate::kafka_wire::{ErrorCode, Text};

type Heartbeat = ConsumerGroupHeartbeatRequest;
type HeartbeatReply = Reply<ConsumerGroupHeartbeatResponse>;

impl ConsumerGroup {
    /// Handles a heartbeat that has already passed request validation.
    pub(crate) fn heartbeat(
        &mut self,
        env: &mut Env<'_>,
        client: ClientInfo<'_>,
        request: &Heartbeat,
    ) -> HeartbeatReply {
        let result = match request.member_epoch {
            LEAVE_EPOCH | STATIC_LEAVE_EPOCH => self.leave(env, request),
            _ => self.join_or_update(env, client, request),
        };
        result.unwrap_or_else(|error| Reply::now(error.into()))
    }

    fn join_or_update(
        &mut self,
        env: &mut Env<'_>,
        client: ClientInfo<'_>,
        request: &Heartbeat,
    ) -> Result<HeartbeatReply, GroupError> {
        let is_join = request.member_epoch == JOIN_EPOCH;
        let instance_id = request.instance_id.as_ref();
        let id = if is_join {
            self.joining_member_id(env, request)?
        } else {
            self.check_member(&request.member_id, instance_id)?
        };
        let owned = owned_partitions(request);
        if !is_join {
            self.state.members[&id].current.check_epoch("consumer", request.member_epoch, owned.as_ref())?;
        }
        let known = self.stored_info(&id, instance_id);
        let old_subscription = Arc::clone(&known.subscription);
        let info = merge_heartbeat(known, client, request);
        self.check_pattern_limits(&old_subscription, &info.subscription)?;
        let has_pattern = info.subscription.pattern.is_some();
        let resubscribed = self.upsert_member(env, &id, info, None)?;
        if has_pattern {
            self.set_topic_filter(env, client.topic_filter);
        }
        match self.update_assignment(env, client.matches) {
            Err(error) if is_join || error == AppendError::NotCoordinator => return Err(error.into()),
            _ => {} // after any other error, the member continues with the existing target assignment
        }
        self.check_not_starved(&id)?;
        let assignment_changed = match self.reconcile(env, &id, &owned, resubscribed) {
            // A failed write changed nothing, so the next heartbeat can retry. If the request listed owned partitions,
            // the error must be returned, because the client resends them only after a failure.
            Err(error) if owned.is_none() && error.code == ErrorCode::CoordinatorNotAvailable => false,
            result => result?,
        };
        Ok(self.build_reply(env, &id, assignment_changed || is_join || is_full_request(request)))
    }

    /// Checks that the member may join and returns its id, generating one if the request has none.
    fn joining_member_id(&self, env: &mut Env<'_>, request: &Heartbeat) -> Result<Text, GroupError> {
        let id = match request.member_id.is_empty() {
            true => Text::from((env.new_id)().to_string()),
            false => request.member_id.detached(),
        };
        self.check_capacity(env, &id, request.instance_id.as_ref())?;
        let Some(existing) = self.static_member(request.instance_id.as_ref()) else { return Ok(id) };
        let member = &self.state.members[existing];
        // Allow the same member to repeat its join, because the response may have been lost.
        if *existing != id && member.current.epoch != STATIC_LEAVE_EPOCH && member.info.classic.is_none() {
            let instance = request.instance_id.as_deref().unwrap_or_default();
            let message = format!(
                "Static member {id} with instance id {instance} cannot join the group because the instance id is owned \
                 by {existing} member."
            );
            return Err(GroupError::new(ErrorCode::UnreleasedInstanceId, message));
        }
        Ok(id)
    }

    fn leave(&mut self, env: &mut Env<'_>, request: &Heartbeat) -> Result<HeartbeatReply, GroupError> {
        let id = self.check_member(&request.member_id, request.instance_id.as_ref())?;
        if request.member_epoch == STATIC_LEAVE_EPOCH && request.instance_id.is_some() {
            let current = &self.state.members[&id].current;
            if current.epoch != STATIC_LEAVE_EPOCH {
                env.log.exempt_next_append();
            }
            let left = static_leave_assignment(current);
            self.write(env, vec![Change::Current(id.clone(), Some(left))])?;
            self.sessions.set_deadline(&id, None);
            let cause = Cause::new(Reason::LeftTemporarily, self.state.members[&id].info.label(&id), None);
            self.emit(env, GroupEventKind::MemberLeft, cause);
        } else {
            self.remove_members(env, std::slice::from_ref(&id), |_, id, member| {
                Cause::new(Reason::Left, member.info.label(id), None)
            })?;
        }
        let member_epoch = request.member_epoch;
        let response = ConsumerGroupHeartbeatResponse { member_id: Some(id), member_epoch, ..Default::default() };
        Ok(Reply { response, after: self.written_at })
    }

    fn build_reply(&self, env: &Env<'_>, id: &Text, with_assignment: bool) -> HeartbeatReply {
        let current = &self.state.members[id].current;
        let response = ConsumerGroupHeartbeatResponse {
            member_id: Some(id.clone()),
            member_epoch: current.epoch,
            heartbeat_interval_ms: self.heartbeat_interval_ms(env) as i32,
            assignment: with_assignment.then(|| response_assignment(current)),
            ..ConsumerGroupHeartbeatResponse::default()
        };
        // The response contains only this member's state, so it is sent once this member's own records are committed.
        // Stable members therefore keep getting responses even while the log cannot commit new records.
        Reply { response, after: self.sessions.written_at(id) }
    }
}

impl From<GroupError> for ConsumerGroupHeartbeatResponse {
    fn from(error: GroupError) -> Self {
        Self { error_code: error.code, error_message: Some(error.message.into()), ..Self::default() }
    }
}

/// Merges a heartbeat into the member's metadata. Fields that the request omits keep their values.
fn merge_heartbeat(mut info: MemberInfo, client: ClientInfo<'_>, request: &Heartbeat) -> MemberInfo {
    let detached = |new: &Option<Text>, old: Option<Text>| new.as_ref().map(Text::detached).or(old);
    info.instance_id = detached(&request.instance_id, info.instance_id);
    info.rack_id = detached(&request.rack_id, info.rack_id);
    info.assignor = detached(&request.server_assignor, info.assignor);
    info.client_id = client.id.into();
    info.client_host = client.host.into();
    info.classic = None;
    if request.rebalance_timeout_ms != -1 {
        info.rebalance_timeout_ms = request.rebalance_timeout_ms;
    }
    if request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some() {
        let old_names: Vec<Text>;
        let names = match &request.subscribed_topic_names {
            Some(names) => names,
            None => {
                old_names = info.subscription.names.iter().cloned().collect();
                &old_names
            }
        };
        let pattern = request.subscribed_topic_regex.as_ref().or(info.subscription.pattern.as_ref());
        info.subscription = Arc::new(Subscription::new(names, pattern));
    }
    info
}

/// Returns the assignment of a static member that leaves temporarily. The member keeps its assigned partitions and
/// releases the partitions that it was revoking.
fn static_leave_assignment(current: &CurrentAssignment) -> CurrentAssignment {
    let assigned = current.assigned.keys().map(|partition| (*partition, 0)).collect();
    CurrentAssignment { epoch: STATIC_LEAVE_EPOCH, assigned, revoking: Default::default(), ..current.clone() }
}

fn owned_partitions(request: &Heartbeat) -> OwnedPartitions {
    let topics = request.topic_partitions.as_ref()?;
    Some(topics.iter().flat_map(|topic| to_partitions(topic.topic_id, &topic.partitions)).collect())
}

/// Returns whether the request sets all fields. A member sends such a request when it may be out of sync with the
/// coordinator, so the response must include the assignment.
fn is_full_request(request: &Heartbeat) -> bool {
    let has_subscription = request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some();
    request.rebalance_timeout_ms != -1 && has_subscription && request.topic_partitions.is_some()
}

fn response_assignment(current: &CurrentAssignment) -> Assignment {
    let topics = group_by_topic(current.assigned.keys()).into_iter();
    let topics =
        topics.map(|(topic_id, partitions)| TopicPartitions { topic_id, partitions, ..TopicPartitions::default() });
    Assignment { topic_partitions: topics.collect(), ..Assignment::default() }
}
