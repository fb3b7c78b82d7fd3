//! Serves classic-protocol members of a consumer group, which lets a group migrate between protocols online.
//!
//! ```text
//!   JoinGroup  ─► reconciles the member, like a heartbeat; the returned generation is the member epoch
//!   SyncGroup  ─► returns the member's current assignment, encoded as a group leader would
//!   Heartbeat  ─► returns REBALANCE_IN_PROGRESS when the member must rejoin to reconcile further
//! ```
//!
//! None of these requests waits for other members, and no member is elected leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::ConsumerGroup;
use super::access::TopicAccess;
use super::codec::{group_by_topic, to_partitions};
use super::member::{ClassicMetadata, ConsumerMember, MemberInfo, Subscription};
use crate::base::ids::TopicId;
use crate::coordinator::Reply;
use crate::coordinator::group::assignor::TopicIdPartition;
use crate::coordinator::group::classic::leave_result;
use crate::coordinator::group::error::GroupError;
use crate::coordinator::group::events::{Cause, Reason};
use crate::coordinator::group::reconcile::MemberState;
use crate::coordinator::group::{ClientInfo, Env, MigrationPolicy};
use crate::kafka_wire::consumer_protocol::{ConsumerAssignment, ConsumerSubscription, NamedPartitions, PROTOCOL_TYPE};
use crate::kafka_wire::messages::heartbeat::HeartbeatRequest;
use crate::kafka_wire::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use crate::kafka_wire::messages::leave_group::{MemberIdentity, MemberResponse};
use crate::kafka_wire::messages::sync_group::{SyncGroupRequest, SyncGroupResponse};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::Image;

/// The first JoinGroup version in which a client must obtain a member id before joining (KIP-394).
const MEMBER_ID_REQUIRED_VERSION: i16 = 4;

impl ConsumerGroup {
    pub fn join(
        &mut self,
        env: &mut Env<'_>,
        client: ClientInfo<'_>,
        version: i16,
        request: &JoinGroupRequest,
    ) -> Result<Reply<JoinGroupResponse>, GroupError> {
        let instance_id = request.group_instance_id.as_ref();
        let id = match request.member_id.is_empty() {
            true => Text::from((env.new_id)().to_string()),
            false => request.member_id.detached(),
        };
        let mut subscription = self.check_join(env, &id, request)?;
        if request.member_id.is_empty() && instance_id.is_none() && version >= MEMBER_ID_REQUIRED_VERSION {
            let error_code = ErrorCode::MemberIdRequired;
            return Ok(Reply::now(JoinGroupResponse { member_id: id, error_code, ..JoinGroupResponse::default() }));
        }
        if instance_id.is_some() && !request.member_id.is_empty() {
            self.check_member(&id, instance_id)?;
        }

        // An assignment would reveal that a topic exists, and its partitions. JoinGroup cannot fail for a single topic,
        // so the denied ones are left out, as they are by a classic leader that gets no metadata for them.
        let allowed = TopicAccess::new(env.image, client.topic_filter).select_allowed(subscription.topics);
        subscription.topics = allowed.map_err(|error| GroupError::new(ErrorCode::InvalidRequest, error.message))?;
        let info = info_from_join(self.stored_info(&id, instance_id), client, request, &subscription);
        let timeout_ms = info.rebalance_timeout_ms();
        let resubscribed = self.upsert_member(env, &id, info, request.reason.as_ref())?;
        self.update_assignment(env, None)?;
        self.check_not_starved(&id)?;
        let owned =
            subscription.owned.iter().flat_map(|(topic, indexes)| resolve_partitions(env.image, topic, indexes));
        self.reconcile(env, &id, &Some(owned.collect()), resubscribed)?;
        self.sessions.set_deadline(&id, Some(env.now.plus(timeout_ms))); // the deadline for SyncGroup
        Ok(Reply { response: self.join_response(&id), after: self.sessions.written_at(&id) })
    }

    fn check_join(
        &self,
        env: &Env<'_>,
        id: &str,
        request: &JoinGroupRequest,
    ) -> Result<ConsumerSubscription, GroupError> {
        let inconsistent = |message: String| GroupError::new(ErrorCode::InconsistentGroupProtocol, message);
        if env.settings.consumer.migration == MigrationPolicy::Disabled {
            let message = "Cannot join the consumer group with the classic protocol because the group migration is \
                           disabled.";
            return Err(inconsistent(message.to_owned()));
        }
        self.check_capacity(env, id, request.group_instance_id.as_ref())?;
        let is_common = |protocol: &JoinGroupRequestProtocol| self.is_common_protocol(&protocol.name);
        if request.protocol_type != PROTOCOL_TYPE || !request.protocols.iter().any(is_common) {
            return Err(inconsistent(format!("Member {id}'s protocols are not supported.")));
        }
        // A consumer sends the same subscription with each of its protocols, so read the first one.
        let metadata = request.protocols.first().map(|protocol| protocol.metadata.clone()).unwrap_or_default();
        ConsumerSubscription::decode(metadata).map_err(|error| inconsistent(error.to_string()))
    }

    fn is_common_protocol(&self, protocol: &Text) -> bool {
        let mut classic = self.state.members.values().filter_map(|member| member.info.classic.as_ref());
        classic.all(|classic| classic.metadata(protocol).is_some())
    }

    /// Returns the first protocol that all classic members support.
    pub(super) fn common_protocol(&self) -> Option<&Text> {
        let mut classic = self.state.members.values().filter_map(|member| member.info.classic.as_ref());
        classic.next()?.protocols.iter().map(|(name, _)| name).find(|name| self.is_common_protocol(name))
    }

    fn join_response(&self, id: &Text) -> JoinGroupResponse {
        let member = &self.state.members[id];
        JoinGroupResponse {
            member_id: id.clone(),
            generation_id: member.current.epoch,
            protocol_type: Some(Text::from_static(PROTOCOL_TYPE)),
            protocol_name: member.info.classic.as_ref().and_then(ClassicMetadata::protocol).cloned(),
            ..JoinGroupResponse::default()
        }
    }

    pub fn sync(
        &mut self,
        env: &mut Env<'_>,
        request: &SyncGroupRequest,
    ) -> Result<Reply<SyncGroupResponse>, GroupError> {
        let instance_id = request.group_instance_id.as_ref();
        let id = self.check_generation(&request.member_id, instance_id, request.generation_id)?;
        let member = &self.state.members[&id];
        let classic = member.info.classic.as_ref();
        let is_same = |requested: Option<&Text>, current: Option<&Text>| requested.is_none() || requested == current;
        if !is_same(request.protocol_type.as_ref(), Some(&Text::from_static(PROTOCOL_TYPE)))
            || !is_same(request.protocol_name.as_ref(), classic.and_then(ClassicMetadata::protocol))
        {
            let code = ErrorCode::InconsistentGroupProtocol;
            return Err(GroupError::new(code, code.message()));
        }
        // A member that is behind must rejoin, but only after it has finished revoking partitions.
        let is_behind = member.current.epoch < self.state.assignment.epoch;
        if is_behind && member.current.state != MemberState::UnrevokedPartitions {
            return Err(self.request_rejoin(env, &id));
        }
        let response = SyncGroupResponse {
            protocol_type: request.protocol_type.clone(),
            protocol_name: request.protocol_name.clone(),
            assignment: encode_assignment(member.current.assigned.keys(), classic, env.image),
            ..SyncGroupResponse::default()
        };
        self.sessions.set_deadline(&id, None);
        self.renew_session(env, &id);
        Ok(Reply { response, after: self.sessions.written_at(&id) })
    }

    pub(crate) fn classic_heartbeat(
        &mut self,
        env: &mut Env<'_>,
        request: &HeartbeatRequest,
    ) -> Result<(), GroupError> {
        let instance_id = request.group_instance_id.as_ref();
        let id = self.check_generation(&request.member_id, instance_id, request.generation_id)?;
        self.renew_session(env, &id);
        // Classic heartbeats also update the target assignment, because the group may have only classic members. If the
        // update fails, the next heartbeat retries it.
        let _ = self.update_assignment(env, None);
        if self.needs_rejoin(&id) { Err(self.request_rejoin(env, &id)) } else { Ok(()) }
    }

    /// Handles LeaveGroup, sent by a leaving member or by an admin client.
    pub(crate) fn leave_group(
        &mut self,
        env: &mut Env<'_>,
        members: &[MemberIdentity],
    ) -> Result<Vec<MemberResponse>, GroupError> {
        let mut seen = BTreeSet::new();
        let mut leaving: BTreeMap<Text, Option<&Text>> = BTreeMap::new();
        let mut results = Vec::with_capacity(members.len());
        for identity in members {
            // A repeated entry is recognized by its own strings, because the member's id can be far longer.
            let found = self.find_leaving(identity);
            if let Ok(id) = found
                && seen.insert((&identity.member_id, &identity.group_instance_id))
            {
                leaving.insert(id.clone(), identity.reason.as_ref());
            }
            results.push(leave_result(identity, found.map(|_| ())));
        }

        if !leaving.is_empty() {
            let ids: Vec<Text> = leaving.keys().cloned().collect();
            self.remove_members(env, &ids, |_, id, it| Cause::new(Reason::Left, it.info.label(id), leaving[id]))?;
        }
        Ok(results)
    }

    /// Returns the member id of a leaving member. Admin clients identify static members only by instance id.
    ///
    /// Unlike `check_member`, this builds no message, which would copy stored ids for each entry of the request.
    fn find_leaving(&self, identity: &MemberIdentity) -> Result<&Text, ErrorCode> {
        let id = &identity.member_id;
        let Some(instance_id) = &identity.group_instance_id else {
            return self.state.members.get_key_value(id).map(|(id, _)| id).ok_or(ErrorCode::UnknownMemberId);
        };
        match self.static_member(Some(instance_id)) {
            Some(existing) if id.is_empty() || existing == id => Ok(existing),
            Some(_) => Err(ErrorCode::FencedInstanceId),
            None => Err(ErrorCode::UnknownMemberId),
        }
    }

    fn check_generation(&self, id: &Text, instance_id: Option<&Text>, generation: i32) -> Result<Text, GroupError> {
        let id = self.check_member(id, instance_id)?;
        let member = &self.state.members[&id];
        if member.info.classic.is_none() {
            let message = format!("Member {id} does not use the classic protocol.");
            return Err(GroupError::new(ErrorCode::UnknownMemberId, message));
        }
        if member.current.epoch != generation {
            let code = ErrorCode::IllegalGeneration;
            return Err(GroupError::new(code, code.message()));
        }
        Ok(id)
    }

    /// Returns whether rejoining would move the member closer to its target assignment.
    fn needs_rejoin(&self, id: &Text) -> bool {
        let ConsumerMember { target, current, .. } = &self.state.members[id];
        let has_other_owner = |partition: &TopicIdPartition| {
            !current.assigned.contains_key(partition) && self.state.index.owner(partition).is_some()
        };
        match current.state {
            _ if current.epoch < self.state.assignment.epoch => true,
            MemberState::UnrevokedPartitions => true,
            MemberState::UnreleasedPartitions => !target.iter().any(has_other_owner),
            MemberState::Stable | MemberState::Unknown => false,
        }
    }

    fn request_rejoin(&mut self, env: &Env<'_>, id: &Text) -> GroupError {
        let timeout_ms = self.state.members[id].info.rebalance_timeout_ms();
        self.sessions.ensure_deadline(id, env.now.plus(timeout_ms));
        GroupError::new(ErrorCode::RebalanceInProgress, ErrorCode::RebalanceInProgress.message())
    }
}

impl ClassicMetadata {
    /// Returns the protocol that this member prefers. Other members of the group may prefer a different protocol.
    pub(crate) fn protocol(&self) -> Option<&Text> {
        self.protocols.first().map(|(name, _)| name)
    }

    pub fn metadata(&self, protocol: &Text) -> Option<&Bytes> {
        self.protocols.iter().find(|(name, _)| name == protocol).map(|(_, metadata)| metadata)
    }
}

/// Builds a member's metadata from its JoinGroup request. Keeps the server-side assignor from its `old` metadata.
fn info_from_join(
    old: MemberInfo,
    client: ClientInfo<'_>,
    request: &JoinGroupRequest,
    subscription: &ConsumerSubscription,
) -> MemberInfo {
    let protocols = request.protocols.iter();
    let protocols = protocols.map(|it| (it.name.detached(), Bytes::copy_from_slice(&it.metadata))).collect();
    let rebalance = Some(request.rebalance_timeout_ms).filter(|timeout| *timeout >= 0);
    MemberInfo {
        instance_id: request.group_instance_id.as_ref().map(Text::detached),
        rack_id: subscription.rack_id.as_ref().map(Text::detached),
        client_id: client.id.into(),
        client_host: client.host.into(),
        subscription: Arc::new(Subscription::new(&subscription.topics, None)),
        rebalance_timeout_ms: rebalance.unwrap_or(request.session_timeout_ms),
        assignor: old.assignor,
        classic: Some(ClassicMetadata { session_timeout_ms: request.session_timeout_ms, protocols }),
        owner: old.owner,
    }
}

/// Looks up the given partitions of a topic. Returns an empty list if the topic does not exist.
pub(crate) fn resolve_partitions(image: &Image, topic: &str, indexes: &[i32]) -> Vec<TopicIdPartition> {
    image.topics().named(topic).map_or_else(Vec::new, |topic| to_partitions(topic.id.0, indexes).collect())
}

/// Encodes `partitions` in the consumer protocol's assignment format, as a classic group leader would.
pub(crate) fn encode_assignment<'a>(
    partitions: impl Iterator<Item = &'a TopicIdPartition>,
    classic: Option<&ClassicMetadata>,
    image: &Image,
) -> Bytes {
    let name = |id| image.topics().get(TopicId(id)).map(|topic| Text::from(&*topic.name));
    let partitions: NamedPartitions =
        group_by_topic(partitions).into_iter().filter_map(|(id, indexes)| Some((name(id)?, indexes))).collect();
    let metadata = classic.and_then(|classic| classic.protocols.first()).map(|(_, metadata)| metadata.clone());
    let version = ConsumerSubscription::decode_version(metadata.unwrap_or_default()).unwrap_or(0);
    ConsumerAssignment { partitions, ..ConsumerAssignment::default() }.encode(version)
}
