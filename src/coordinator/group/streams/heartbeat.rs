//! Handles StreamsGroupHeartbeat, which members use to join, report owned tasks, receive assignments and leave.
//!
//! A request writes in up to three steps, and the group is consistent after each: the topology and the member's
//! metadata with the group epoch, then the target assignment, then the member's current assignment.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::group::StreamsGroup;
use super::state::{Change, GroupMetadata, MemberInfo, NOT_VALIDATED};
use super::status::StreamsStatus;
use super::task::{AssignedTask, CurrentTasks, Role, group_by_subtopology};
use super::topology::{Layout, Topology, invalid_topology};
use super::validation::{read_owned_tasks, unknown_subtopology};
use crate::coordinator::group::consumer::{JOIN_EPOCH, LEAVE_EPOCH, invalid};
use crate::coordinator::group::error::GroupError;
use crate::coordinator::group::events::{Cause, GroupEvent, GroupEventKind, Reason};
use crate::coordinator::group::reconcile::{AssignmentBuilder, GroupEpoch, MemberState};
use crate::coordinator::group::{ClientInfo, Env};
use crate::coordinator::steps::max_group_entries;
use crate::coordinator::{AppendError, Reply};
use crate::kafka_wire::internal_topics::consumer_offsets::streams_group_member_metadata::{Endpoint, KeyValue};
use crate::kafka_wire::messages::create_topics::CreatableTopic;
use crate::kafka_wire::messages::streams_group_heartbeat::{
    Status, StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse, TaskIds,
};
use crate::kafka_wire::{ErrorCode, Text};

type Request = StreamsGroupHeartbeatRequest;

/// The result of a StreamsGroupHeartbeat request.
#[derive(Clone, PartialEq, Default, Debug)]
pub struct StreamsHeartbeat {
    pub response: StreamsGroupHeartbeatResponse,
    /// The internal topics that the caller should create with the client's permissions.
    pub missing_topics: Vec<CreatableTopic>,
}

impl From<GroupError> for StreamsHeartbeat {
    fn from(error: GroupError) -> Self {
        let error_message = Some(error.message.into());
        let response = StreamsGroupHeartbeatResponse { error_code: error.code, error_message, ..Default::default() };
        Self { response, missing_topics: Vec::new() }
    }
}

impl StreamsGroup {
    /// Handles a heartbeat that has passed request validation. `offered` is the topology in that request.
    pub fn heartbeat(
        &mut self,
        env: &mut Env<'_>,
        client: ClientInfo<'_>,
        request: &Request,
        offered: Option<Topology>,
    ) -> Result<Reply<StreamsHeartbeat>, GroupError> {
        let id = self.identify_sender(env, request)?;
        if request.member_epoch == LEAVE_EPOCH {
            return self.leave(env, request, id);
        }
        let is_join = request.member_epoch == JOIN_EPOCH;
        let owned = read_owned_tasks(request)?;
        if !is_join {
            self.state.members[&id].current.check_epoch("streams", request.member_epoch, owned.as_ref())?;
        }

        let topology = self.select_topology(env, client, offered)?;
        let layout = self.refresh_layout(env, &topology);
        match &layout.not_ready {
            Some((_, detail)) if layout.is_too_large && self.state.topology.is_none() => {
                return Err(invalid_topology(detail.as_str()));
            }
            None if !is_join => {
                check_tasks_exist(owned.as_ref(), &self.state.members[&id].current, &topology, &layout)?
            }
            _ => {}
        }

        let info = self.merge_heartbeat(env, &id, client, request);
        let updated = self.update_member(env, &id, info, request, &topology, &layout);
        if self.state.members.contains_key(&id) {
            let expires_at = env.now.plus(self.session_timeout_ms(env));
            self.sessions.renew(&id, env.now, expires_at); // the member is alive even if the write failed
        }
        updated?;
        let delay = self.update_target(env, &topology, &layout)?;
        let is_changed = self.reconcile(env, &id, owned.as_ref())?;

        let current = &self.state.members[&id].current;
        let mut response = StreamsGroupHeartbeatResponse {
            member_id: id.clone(),
            member_epoch: current.epoch,
            heartbeat_interval_ms: self.heartbeat_interval_ms(env, &layout) as i32,
            status: Some(self.list_statuses(&id, &topology, &layout, delay.as_deref())),
            ..Default::default()
        };

        // A client reports its tasks after every failure, so a difference may mean that it has missed a response.
        let has_other_tasks = owned.is_some_and(|owned| !owned.iter().eq(current.assigned.keys()));

        // A member that knows its epoch and has nothing to revoke can only have missed additional tasks. If a new
        // assignment is about to follow, it gets them with that one, as it would on Kafka. It does not report its tasks
        // again, so they are repeated for as long as that assignment cannot be stored.
        let can_wait = delay.is_some() && request.member_epoch == current.epoch && current.revoking.is_empty();
        let must_repeat = (has_other_tasks && !can_wait) || self.target_error.is_some();
        if is_join || is_changed || must_repeat {
            response.active_tasks = Some(list_tasks(current, Role::Active));
            response.standby_tasks = Some(list_tasks(current, Role::Standby));
            response.warmup_tasks = Some(Vec::new());
        }
        self.endpoints.refresh(env, &self.state, &topology, &layout);
        self.endpoints.add_to(&mut response, request.endpoint_information_epoch);

        // The response waits only for this member's own records, so stable members keep getting responses even while
        // the log cannot commit new ones.
        let response = StreamsHeartbeat { response, missing_topics: layout.missing_topics.clone() };
        Ok(Reply { response, after: self.sessions.written_at(&id) })
    }

    /// Checks that the sender of a request is a member or may become one, and returns its id.
    fn identify_sender(&self, env: &Env<'_>, request: &Request) -> Result<Text, GroupError> {
        if let Some((id, member)) = self.state.members.get_key_value(&request.member_id) {
            // Only a join shows which topology a principal wants. Continuing another principal's member would create
            // that principal's topics with the sender's permissions. A member that joined an open cluster is exempt.
            if request.member_epoch > JOIN_EPOCH && !member.owner.is_cluster() && member.owner != env.owner {
                let message = "Another principal has joined with this member id. The member must abandon all its tasks \
                               and rejoin.";
                return Err(GroupError::new(ErrorCode::FencedMemberEpoch, message));
            }
            return Ok(id.clone());
        }
        if request.member_epoch != JOIN_EPOCH {
            let message = format!("Member {} is not a member of group {}.", request.member_id, self.id);
            return Err(GroupError::new(ErrorCode::UnknownMemberId, message));
        }
        let max_size = env.settings.streams.max_size.min(max_group_entries(&self.id));
        if self.size() >= max_size {
            let message = format!("The streams group has reached its maximum capacity of {max_size} members.");
            return Err(GroupError::new(ErrorCode::GroupMaxSizeReached, message));
        }
        Ok(request.member_id.detached())
    }

    fn leave(&mut self, env: &mut Env<'_>, request: &Request, id: Text) -> Result<Reply<StreamsHeartbeat>, GroupError> {
        self.remove_members(env, &[(id.clone(), Reason::Left)], request.shutdown_application.then_some(&id))?;
        let response = StreamsGroupHeartbeatResponse { member_id: id, member_epoch: LEAVE_EPOCH, ..Default::default() };
        Ok(Reply { response: StreamsHeartbeat { response, missing_topics: Vec::new() }, after: self.written_at })
    }

    /// Returns the group's topology, or the `offered` one if the group has none yet.
    fn select_topology(
        &self,
        env: &Env<'_>,
        client: ClientInfo<'_>,
        offered: Option<Topology>,
    ) -> Result<Arc<Topology>, GroupError> {
        let Some(own) = &self.state.topology else {
            let message = "The streams group has no topology. The member must abandon all its tasks and rejoin.";
            return offered.map(Arc::new).ok_or_else(|| GroupError::new(ErrorCode::FencedMemberEpoch, message));
        };
        let Some(offered) = offered else { return Ok(Arc::clone(own)) };
        if offered.value.epoch < own.value.epoch {
            // Only the topics in the request have been authorized, but the responses name those of the group.
            let is_denied = |topic: &Text| client.topic_filter.is_some_and(|allows| !allows(env.image, topic.as_str()));
            if own.required_topics().any(is_denied) {
                let code = ErrorCode::TopicAuthorizationFailed;
                return Err(GroupError::new(code, code.message()));
            }
        } else if offered.value.epoch > own.value.epoch || offered.value.subtopologies != own.value.subtopologies {
            return Err(invalid("Topology updates are not supported yet."));
        }
        Ok(Arc::clone(own))
    }

    /// Merges a heartbeat into the member's metadata. Fields that the request omits keep their values.
    fn merge_heartbeat(&self, env: &Env<'_>, id: &Text, client: ClientInfo<'_>, request: &Request) -> MemberInfo {
        let mut info = self.state.members.get(id).map(|member| member.info.clone()).unwrap_or_default();
        info.client_id = client.id.into();
        info.client_host = client.host.into();
        info.owner = env.owner.as_str().into();
        if let Some(rack) = &request.rack_id {
            info.rack_id = Some(rack.detached());
        }
        if request.rebalance_timeout_ms != -1 {
            info.rebalance_timeout_ms = request.rebalance_timeout_ms;
        }
        if let Some(topology) = &request.topology {
            info.topology_epoch = topology.epoch;
        }
        if let Some(process) = &request.process_id {
            info.process_id = process.detached();
        }
        if let Some(endpoint) = &request.user_endpoint {
            let host = endpoint.host.detached();
            info.user_endpoint = Some(Endpoint { host, port: endpoint.port, ..Endpoint::default() });
        }
        if let Some(tags) = &request.client_tags {
            let copies = tags.iter().map(|tag| KeyValue {
                key: tag.key.detached(),
                value: tag.value.detached(),
                ..Default::default()
            });
            info.client_tags = copies.collect();
        }
        info
    }

    /// Stores a new topology and the member's metadata, and bumps the group epoch if the assignment is affected.
    fn update_member(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
        info: MemberInfo,
        request: &Request,
        topology: &Arc<Topology>,
        layout: &Layout,
    ) -> Result<(), GroupError> {
        let was_empty = self.is_empty();
        let new_topology = self.state.topology.is_none().then_some(topology.as_ref());
        let member_reason = match self.state.members.get(id) {
            None => Some(Reason::NewMember),
            Some(member) => (member.info != info || new_topology.is_some()).then_some(Reason::MetadataChanged),
        };
        let mut changes = Vec::new();
        if member_reason.is_some() {
            self.admit_member(env, id, &info, new_topology)?;
            if new_topology.is_some() {
                changes.push(Change::Topology(Some(Arc::clone(topology))));
            }
            changes.extend(self.change_process(id, &info.process_id, request.member_epoch == JOIN_EPOCH)?);
            changes.push(Change::Member(id.clone(), Some(Box::new(info))));
        }

        let old = &self.state.metadata;
        let mut metadata = GroupMetadata {
            group: GroupEpoch { topics_hash: layout.topics_hash, ..old.group },
            validated_epoch: if layout.not_ready.is_none() { topology.value.epoch } else { NOT_VALIDATED },
            standby_replicas: layout.standby_replicas,
            ..old.clone()
        };
        let group_reason = if metadata.standby_replicas != old.standby_replicas {
            Some(Reason::StandbysChanged)
        } else {
            (metadata != *old).then_some(Reason::TopicsChanged)
        };
        if member_reason.or(group_reason).is_some() {
            metadata.group.epoch = old.group.next();
        }
        if request.shutdown_application && metadata.shutdown_by.is_none() {
            metadata.shutdown_by = Some(id.clone());
        }
        if metadata != *old {
            changes.push(Change::Group(Some(metadata)));
        }

        match self.write(env, changes) {
            Err(AppendError::TooLarge) if new_topology.is_some() => {
                return Err(invalid_topology("The topology exceeds max.message.bytes of __consumer_offsets."));
            }
            result => result?,
        }
        if was_empty {
            self.initial_delay_until = Some(env.now.plus(self.initial_rebalance_delay_ms(env)));
        }
        let member_cause = member_reason.map(|reason| Cause::new(reason, self.state.members[id].label(id), None));
        if let Some(cause) = member_cause.as_ref().filter(|cause| cause.reason == Reason::NewMember) {
            env.events.push(GroupEvent::new(&self.id, self.epoch(), GroupEventKind::MemberJoined, cause.clone()));
        }
        if let Some(cause) = member_cause.or(group_reason.map(Cause::from)) {
            self.report_rebalance_start(env, cause);
        }
        Ok(())
    }

    /// Returns the changes that keep rule 2 if member `id` moves to another `process`, which may hold its tasks too.
    fn change_process(&self, id: &Text, process: &Text, is_join: bool) -> Result<Vec<Change>, GroupError> {
        let Some(member) = self.state.members.get(id).filter(|member| member.info.process_id != *process) else {
            return Ok(Vec::new());
        };
        if is_join {
            // A joining member runs no tasks, so it can start again without any.
            return Ok(vec![Change::Current(id.clone(), None), Change::Target(id.clone(), None)]);
        }
        if member.current.owned().all(|task| self.state.is_free(task, id, process)) {
            return Ok(Vec::new());
        }
        let message = "The streams group member has moved to a process that holds one of its tasks. The member must \
                       abandon all its tasks and rejoin.";
        Err(GroupError::new(ErrorCode::FencedMemberEpoch, message))
    }

    /// Moves a member towards its target assignment. Returns whether its epoch or its assigned tasks changed.
    fn reconcile(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
        owned: Option<&BTreeSet<AssignedTask>>,
    ) -> Result<bool, GroupError> {
        let state = &self.state;
        let member = &state.members[id];
        if member.current.is_reconciled_to(state.assignment.epoch) {
            return Ok(false);
        }
        let builder = AssignmentBuilder {
            current: &member.current,
            target: &member.target,
            target_epoch: state.assignment.epoch,
            owned,
            is_subscribed: &|_: &AssignedTask| true,
            is_free: &|task: &AssignedTask| state.is_free(task, id, &member.info.process_id),
        };
        let Some(next) = builder.build(false) else {
            let message =
                "The streams group member is in a unknown state. The member must abandon all its tasks and rejoin.";
            return Err(GroupError::new(ErrorCode::FencedMemberEpoch, message));
        };
        if next == member.current {
            return Ok(false);
        }
        let is_changed = next.epoch != member.current.epoch || next.assigned != member.current.assigned;
        let must_revoke = next.state == MemberState::UnrevokedPartitions;
        let deadline = must_revoke.then(|| env.now.plus(member.rebalance_timeout_ms()));
        self.write(env, vec![Change::Current(id.clone(), Some(next))])?;
        self.sessions.set_deadline(id, deadline);
        self.report_rebalance_end(env);
        Ok(is_changed)
    }

    fn list_statuses(&self, id: &Text, topology: &Topology, layout: &Layout, delay: Option<&str>) -> Vec<Status> {
        let mut statuses = Vec::new();
        let member_epoch = self.state.members[id].info.topology_epoch;
        let group_epoch = topology.value.epoch;
        if member_epoch < group_epoch {
            let detail = format!(
                "The member's topology epoch {member_epoch} is behind the group's topology epoch {group_epoch}."
            );
            statuses.push(StreamsStatus::StaleTopology.with_detail(&detail));
        }
        statuses.extend(delay.map(|detail| StreamsStatus::AssignmentDelayed.with_detail(detail)));
        statuses.extend(layout.not_ready.as_ref().map(|(status, detail)| status.with_detail(detail)));
        if let Some(member) = &self.state.metadata.shutdown_by {
            let detail = format!(
                "Streams group member {member} encountered a fatal error and requested a shutdown for the entire \
                 application."
            );
            statuses.push(StreamsStatus::ShutdownApplication.with_detail(&detail));
        }
        statuses
    }
}

/// Checks the tasks that a member reports. The error stops the application, so it does not apply to a task that the
/// member was given before a topic was created again with fewer partitions.
fn check_tasks_exist(
    owned: Option<&BTreeSet<AssignedTask>>,
    current: &CurrentTasks,
    topology: &Topology,
    layout: &Layout,
) -> Result<(), GroupError> {
    for task in owned.into_iter().flatten().filter(|task| current.owned_since(task).is_none()) {
        let AssignedTask { subtopology, partition, .. } = task;
        let index = topology.position(subtopology).ok_or_else(|| unknown_subtopology(subtopology))?;
        let count = layout.task_counts[index];
        if !(0..count as i32).contains(partition) {
            return Err(invalid(format!(
                "Task {partition} for subtopology {subtopology} is invalid. Number of tasks for this subtopology: \
                 {count}"
            )));
        }
    }
    Ok(())
}

fn list_tasks(current: &CurrentTasks, role: Role) -> Vec<TaskIds> {
    let groups = group_by_subtopology(current.assigned.keys(), role).into_iter();
    groups.map(|(subtopology_id, partitions)| TaskIds { subtopology_id, partitions, ..TaskIds::default() }).collect()
}
