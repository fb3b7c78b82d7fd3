//! Handles JoinGroup for classic groups: adds new members, rejoins known ones and replaces static ones.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::member::{ClassicMember, ParkedRequest, identity_bytes, join_error, protocol_bytes};
use super::rebalance::because;
use super::{ClassicGroup, ClassicState, PendingMember, select_protocol};
use crate::coordinator::group::env::{ClientInfo, DelayedGroupReply, Env, GroupResponse};
use crate::coordinator::group::events::{Cause, GroupEventKind, Reason};
use crate::coordinator::{AppendError, RequestId};
use crate::kafka_wire::limits::MAX_KAFKA_STRING_BYTES;
use crate::kafka_wire::messages::join_group::{JoinGroupRequest, JoinGroupResponse, JoinGroupResponseMember};
use crate::kafka_wire::{ErrorCode, Text};

/// Maximum number of member ids per group that have been assigned but not yet used to join.
const MAX_PENDING_GROUP_MEMBERS: usize = 10_000;

/// The first JoinGroup version in which a client must obtain a member id before joining, so that an abandoned join
/// leaves no member behind (KIP-394).
const MEMBER_ID_REQUIRED_VERSION: i16 = 4;

/// The first JoinGroup version that can tell a restarted static group leader to skip the assignment step (KIP-814).
const SKIP_ASSIGNMENT_VERSION: i16 = 9;

/// A JoinGroup request with its version and the client that sent it.
#[derive(Clone, Copy)]
pub struct JoinContext<'a> {
    pub request_id: RequestId,
    pub client: ClientInfo<'a>,
    pub version: i16,
    pub request: &'a JoinGroupRequest,
}

impl JoinContext<'_> {
    pub(crate) fn reject(&self, error: ErrorCode, responses: &mut Vec<DelayedGroupReply>) {
        self.respond(join_error(self.request.member_id.clone(), error), responses);
    }

    fn cause(&self, reason: Reason, id: &Text, member: &ClassicMember) -> Cause {
        Cause::new(reason, member.label(id), self.request.reason.as_ref())
    }

    fn respond(&self, response: JoinGroupResponse, responses: &mut Vec<DelayedGroupReply>) {
        let response = GroupResponse::JoinGroup(response);
        responses.push(DelayedGroupReply { request_id: self.request_id, response, after: None });
    }
}

impl ClassicGroup {
    pub fn join(&mut self, env: &mut Env<'_>, join: &JoinContext<'_>) {
        if let Err(error) = self.try_join(env, join) {
            join.reject(error, env.replies);
        }
    }

    /// Processes a JoinGroup request. If this returns an error, the caller must send it to the client.
    fn try_join(&mut self, env: &mut Env<'_>, join: &JoinContext<'_>) -> Result<(), ErrorCode> {
        let request = join.request;
        if !self.has_capacity(&request.member_id, env.settings.max_size) {
            let ids = BTreeSet::from([request.member_id.clone()]);
            self.remove_members(env, &ids, because(Reason::GroupFull)).map_err(AppendError::code)?;
            return Err(ErrorCode::GroupMaxSizeReached);
        }
        if !self.supports_protocols(&request.protocol_type, &request.protocols) {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        self.check_memory(env, join).map_err(AppendError::code)?;
        if request.member_id.is_empty() {
            self.join_new(env, join)
        } else if self.pending.contains_key(&request.member_id) {
            self.add_member(env, join, request.member_id.detached());
            Ok(())
        } else {
            self.rejoin(env, join)
        }
    }

    /// Checks that storing the member from a JoinGroup request would not exceed the memory limit for group members.
    fn check_memory(&self, env: &Env<'_>, join: &JoinContext<'_>) -> Result<(), AppendError> {
        let request = join.request;
        let instance = join.request.group_instance_id.as_ref();
        let protocols = protocol_bytes(&request.protocols);
        if let Some(member) = self.members.get(&request.member_id) {
            let identity = identity_bytes(member.client_id.as_bytes(), member.instance_id.as_ref());
            return env.admit_existing_member(env.own_bytes(&member.owner, member.bytes()), identity + protocols);
        }
        let replaced = instance.filter(|_| request.member_id.is_empty()).and_then(|it| self.static_member(it));
        let replaced = replaced.map(|id| &self.members[id]);
        let old_bytes = replaced.map_or(0, |member| env.own_bytes(&member.owner, member.bytes()));
        env.admit_member(old_bytes, identity_bytes(join.client.id.as_bytes(), instance) + protocols)
    }

    /// Returns whether the group has room for member `id`. During the join phase, only members that have rejoined count
    /// toward the limit. An oversized group therefore shrinks to the first `max_size` members that rejoin.
    fn has_capacity(&self, id: &Text, max_size: usize) -> bool {
        match self.state {
            ClassicState::Empty { .. } => true,
            ClassicState::PreparingRebalance { .. } => {
                let joining = self.members.values().filter(|member| member.is_joining()).count();
                joining < max_size || self.members.get(id).is_some_and(|member| member.is_joining())
            }
            ClassicState::CompletingRebalance | ClassicState::Stable => {
                self.members.len() < max_size || self.members.contains_key(id)
            }
        }
    }

    fn join_new(&mut self, env: &mut Env<'_>, join: &JoinContext<'_>) -> Result<(), ErrorCode> {
        let instance = join.request.group_instance_id.as_ref();
        let name = instance.map_or(join.client.id, |instance| instance.as_str());
        let suffix = format!("-{}", (env.new_id)());
        let prefix = &name[..name.floor_char_boundary(MAX_KAFKA_STRING_BYTES - suffix.len())];
        let id = Text::from(format!("{prefix}{suffix}"));
        if let Some(old_id) = instance.and_then(|instance| self.static_member(instance)).cloned() {
            return self.replace_static(env, join, &old_id, id);
        }
        if instance.is_none() && join.version >= MEMBER_ID_REQUIRED_VERSION {
            if self.pending.len() >= MAX_PENDING_GROUP_MEMBERS {
                return Err(ErrorCode::GroupMaxSizeReached);
            }
            let expires_at = env.now.plus(join.request.session_timeout_ms.max(0) as u64);
            self.pending.insert(id.clone(), PendingMember { expires_at, owner: env.owner.clone() });
            self.on_member_added();
            join.respond(join_error(id, ErrorCode::MemberIdRequired), env.replies);
        } else {
            self.add_member(env, join, id);
        }
        Ok(())
    }

    fn add_member(&mut self, env: &mut Env<'_>, join: &JoinContext<'_>, id: Text) {
        let mut member = ClassicMember::new(join.client, join.request, &env.owner, env.now);
        member.parked = Some(ParkedRequest::Join(join.request_id));
        if self.members.is_empty() {
            self.protocol_type = Some(join.request.protocol_type.detached());
        }
        let cause = join.cause(Reason::NewMember, &id, &member);
        self.pending.remove(&id);
        self.members.insert(id, Box::new(member));
        self.emit(env, GroupEventKind::MemberJoined, cause.clone());
        self.on_member_added();
        self.rebalance(env, cause);
    }

    /// Handles a join from a known member, which rejoins because of a rebalance, because its metadata changed or
    /// because it missed the last response.
    fn rejoin(&mut self, env: &mut Env<'_>, join: &JoinContext<'_>) -> Result<(), ErrorCode> {
        let id = &join.request.member_id;
        self.check_member(id, join.request.group_instance_id.as_ref())?;
        self.mark_heard(id, env.now);
        if self.can_skip_rebalance(join.request) {
            let response = GroupResponse::JoinGroup(self.join_response(id));
            env.replies.push(DelayedGroupReply { request_id: join.request_id, response, after: self.written_at });
            return Ok(());
        }
        if let Some(member) = self.members.get_mut(id) {
            let is_changed = member.protocols != join.request.protocols;
            // The cause is used only if this request starts a rebalance. With unchanged metadata, only the leader can.
            let cause =
                join.cause(if is_changed { Reason::MetadataChanged } else { Reason::LeaderRejoined }, id, member);
            member.update(join.request, &env.owner);
            member.park(ParkedRequest::Join(join.request_id), env.replies);
            self.rebalance(env, cause);
        }
        Ok(())
    }

    /// Returns whether a known member can be sent the current generation without a rebalance. In a stable group, a join
    /// from the leader or with changed protocols triggers a rebalance.
    fn can_skip_rebalance(&self, request: &JoinGroupRequest) -> bool {
        let unchanged =
            self.members.get(&request.member_id).is_some_and(|member| member.protocols == request.protocols);
        match self.state {
            ClassicState::CompletingRebalance => unchanged,
            ClassicState::Stable => unchanged && self.leader.as_ref() != Some(&request.member_id),
            ClassicState::Empty { .. } | ClassicState::PreparingRebalance { .. } => false,
        }
    }

    /// Replaces static member `old_id`, which has rejoined under a new member id (KIP-345). No rebalance is needed if
    /// the group is stable and its protocol stays the same.
    fn replace_static(
        &mut self,
        env: &mut Env<'_>,
        join: &JoinContext<'_>,
        old_id: &Text,
        id: Text,
    ) -> Result<(), ErrorCode> {
        let Some(old) = self.members.get(old_id) else { return Err(ErrorCode::UnknownMemberId) };
        let mut member = ClassicMember::new(join.client, join.request, &env.owner, env.now);
        member.assignment = old.assignment.clone();
        member.assignment_owner = old.assignment_owner.clone();
        member.has_synced = true;
        member.is_new = false;
        member.restart_session(env.now);

        let skip_rebalance = self.state == ClassicState::Stable && self.protocol_with(old_id, &member) == self.protocol;
        if skip_rebalance {
            self.write_replacement(env, old_id, (&id, &member))?;
        }
        let leader = self.leader.clone();
        let cause = join.cause(Reason::StaticMemberReplaced, &id, &member);
        self.swap_member(env, old_id, id.clone(), member);
        self.emit(env, GroupEventKind::MemberJoined, cause.clone());
        if skip_rebalance {
            self.respond_to_replacement(env, join, &id, leader);
        } else if let Some(member) = self.members.get_mut(&id) {
            member.parked = Some(ParkedRequest::Join(join.request_id));
            self.rebalance(env, cause);
        }
        Ok(())
    }

    /// Returns the protocol that the group would select if `member` replaced `old_id`.
    fn protocol_with(&self, old_id: &Text, member: &ClassicMember) -> Option<Text> {
        let others = self.members.iter().filter(|(id, _)| *id != old_id).map(|(_, other)| other.as_ref());
        select_protocol(&others.chain([member]).collect::<Vec<_>>())
    }

    /// Writes the group's metadata record with `new` in place of member `old_id`.
    fn write_replacement(
        &mut self,
        env: &mut Env<'_>,
        old_id: &Text,
        new: (&Text, &ClassicMember),
    ) -> Result<(), ErrorCode> {
        let protocol = self.protocol.clone().unwrap_or_default();
        let others = self.members.iter().filter(|(id, _)| *id != old_id).map(|(id, other)| (id, other.as_ref()));
        let members = others.chain([new]);
        let members = members.map(|(id, member)| member.to_record(id, &protocol, member.assignment.clone())).collect();
        let mut value = self.to_record(env.wall, members);
        if value.leader.as_ref() == Some(old_id) {
            value.leader = Some(new.0.clone());
        }
        self.write(env, value).map_err(AppendError::code)
    }

    fn swap_member(&mut self, env: &mut Env<'_>, old_id: &Text, id: Text, member: ClassicMember) {
        if let Some(mut old) = self.members.remove(old_id) {
            old.reject_parked(ErrorCode::FencedInstanceId, env.replies);
        }
        if self.leader.as_ref() == Some(old_id) {
            self.leader = Some(id.clone());
        }
        self.members.insert(id, Box::new(member));
    }

    /// Responds to a static member that rejoined under a new id. If it leads the group, it must not compute a new
    /// assignment. Newer JoinGroup versions say so with `skip_assignment`. In older versions, the response names the
    /// old id as the leader, so that the member acts as a follower.
    fn respond_to_replacement(&self, env: &mut Env<'_>, join: &JoinContext<'_>, id: &Text, old_leader: Option<Text>) {
        let mut response = self.join_response(id);
        if join.version >= SKIP_ASSIGNMENT_VERSION {
            response.skip_assignment = self.leader.as_ref() == Some(id);
        } else {
            response.leader = old_leader.unwrap_or_default();
            response.members.clear();
        }
        let response = GroupResponse::JoinGroup(response);
        env.replies.push(DelayedGroupReply { request_id: join.request_id, response, after: self.written_at });
    }

    /// Builds the JoinGroup response for the current generation. Only the leader receives the member list.
    pub(super) fn join_response(&self, id: &Text) -> JoinGroupResponse {
        let is_leader = self.leader.as_ref() == Some(id);
        JoinGroupResponse {
            generation_id: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol.clone(),
            leader: self.leader.clone().unwrap_or_default(),
            member_id: id.clone(),
            members: if is_leader { self.member_list() } else { Vec::new() },
            ..Default::default()
        }
    }

    fn member_list(&self) -> Vec<JoinGroupResponseMember> {
        let metadata =
            |member: &ClassicMember| self.protocol.as_ref().map_or_else(Bytes::new, |name| member.metadata(name));
        let entry = |id: &Text, member: &ClassicMember| JoinGroupResponseMember {
            member_id: id.clone(),
            group_instance_id: member.instance_id.clone(),
            metadata: metadata(member),
            ..Default::default()
        };
        self.members.iter().map(|(id, member)| entry(id, member)).collect()
    }
}
