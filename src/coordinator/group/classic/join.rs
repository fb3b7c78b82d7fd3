//! JoinGroup: who wants to be in the next generation.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::member::{Member, Parked, identity_bytes, join_refusal, protocol_bytes};
use super::{ClassicGroup, State, choose_protocol};
use crate::base::limits::{GROUP_PENDING_MEMBERS_MAX, KAFKA_STRING_BYTES_MAX};
use crate::coordinator::group::env::{Answer, Client, Env, Response};
use crate::coordinator::{AppendError, RequestId};
use crate::wire::messages::join_group::{JoinGroupRequest, JoinGroupResponse, JoinGroupResponseMember};
use crate::wire::{ErrorCode, Text};

/// From here on a client gets its member id before it joins, so that one which gives up leaves no member behind
/// (KIP-394).
const MEMBER_ID_FIRST: i16 = 4;

/// From here on a leader can be told that everybody keeps what they have (KIP-814).
const SKIPS_ASSIGNMENT: i16 = 9;

/// A request to join, and who sends it.
#[derive(Clone, Copy)]
pub struct Join<'a> {
    pub to: RequestId,
    pub client: Client<'a>,
    pub version: i16,
    pub request: &'a JoinGroupRequest,
}

impl Join<'_> {
    pub fn refuse(&self, error: ErrorCode, answers: &mut Vec<Answer>) {
        self.answer(join_refusal(self.request.member_id.clone(), error), answers);
    }

    fn answer(&self, response: JoinGroupResponse, answers: &mut Vec<Answer>) {
        answers.push(Answer { to: self.to, response: Response::JoinGroup(response), after: None });
    }
}

impl ClassicGroup {
    pub fn join(&mut self, env: &mut Env<'_>, join: &Join<'_>) {
        if let Err(error) = self.try_join(env, join) {
            join.refuse(error, env.answers);
        }
    }

    /// An error is answered by the caller.
    fn try_join(&mut self, env: &mut Env<'_>, join: &Join<'_>) -> Result<(), ErrorCode> {
        let request = join.request;
        if !self.has_room(&request.member_id, env.settings.max_size) {
            self.remove(env, &BTreeSet::from([request.member_id.clone()])).map_err(AppendError::code)?;
            return Err(ErrorCode::GroupMaxSizeReached);
        }
        if !self.agrees_on(&request.protocol_type, &request.protocols) {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        self.check_memory(env, join).map_err(AppendError::code)?;
        if request.member_id.is_empty() {
            self.join_new(env, join)
        } else if self.pending.contains_key(&request.member_id) {
            self.add(env, join, request.member_id.detached());
            Ok(())
        } else {
            self.join_again(env, join)
        }
    }

    /// Checks that the memory budget covers what the join adds to the group.
    fn check_memory(&self, env: &Env<'_>, join: &Join<'_>) -> Result<(), AppendError> {
        let (request, instance) = (join.request, join.request.group_instance_id.as_ref());
        let protocols = protocol_bytes(&request.protocols);
        if let Some(member) = self.members.get(&request.member_id) {
            return env.member_budget.admit_existing(protocol_bytes(&member.protocols), protocols);
        }
        let replaced = instance.filter(|_| request.member_id.is_empty()).and_then(|it| self.static_member(it));
        let replaced = replaced.map(|id| &self.members[id]);
        let old_bytes = replaced.map_or(0, |member| member.bytes() - member.assignment.len());
        env.member_budget.admit(old_bytes, identity_bytes(join.client.id.as_bytes(), instance) + protocols)
    }

    /// While members join, those who come first are kept: a group may have more members than are allowed now.
    fn has_room(&self, id: &Text, max_size: usize) -> bool {
        match self.state {
            State::Empty { .. } => true,
            State::PreparingRebalance { .. } => {
                let joining = self.members.values().filter(|member| member.is_joining()).count();
                joining < max_size || self.members.get(id).is_some_and(|member| member.is_joining())
            }
            State::CompletingRebalance | State::Stable => {
                self.members.len() < max_size || self.members.contains_key(id)
            }
        }
    }

    fn join_new(&mut self, env: &mut Env<'_>, join: &Join<'_>) -> Result<(), ErrorCode> {
        let instance = join.request.group_instance_id.as_ref();
        let name = instance.map_or(join.client.id, |instance| instance.as_str());
        let suffix = format!("-{}", (env.new_id)());
        let prefix = &name[..name.floor_char_boundary(KAFKA_STRING_BYTES_MAX - suffix.len())];
        let id = Text::from(format!("{prefix}{suffix}"));
        if let Some(before) = instance.and_then(|instance| self.static_member(instance)).cloned() {
            return self.replace(env, join, &before, id);
        }
        if instance.is_none() && join.version >= MEMBER_ID_FIRST {
            if self.pending.len() >= GROUP_PENDING_MEMBERS_MAX {
                return Err(ErrorCode::GroupMaxSizeReached);
            }
            self.pending.insert(id.clone(), env.now.plus(join.request.session_timeout_ms.max(0) as u64));
            self.note_growth();
            join.answer(join_refusal(id, ErrorCode::MemberIdRequired), env.answers);
        } else {
            self.add(env, join, id);
        }
        Ok(())
    }

    fn add(&mut self, env: &mut Env<'_>, join: &Join<'_>, id: Text) {
        let mut member = Member::new(join.client, join.request, env.now);
        member.parked = Some(Parked::Join(join.to));
        if self.members.is_empty() {
            self.protocol_type = Some(join.request.protocol_type.detached());
        }
        self.pending.remove(&id);
        self.members.insert(id, Box::new(member));
        self.note_growth();
        self.rebalance(env);
    }

    /// A member that the group knows joins: because it was asked to, because something has changed for it, or because
    /// the last answer did not reach it.
    fn join_again(&mut self, env: &mut Env<'_>, join: &Join<'_>) -> Result<(), ErrorCode> {
        let id = &join.request.member_id;
        self.check_member(id, join.request.group_instance_id.as_ref())?;
        if self.is_answered_at_once(join.request) {
            let response = self.generation_of(id);
            env.answers.push(Answer { to: join.to, response: Response::JoinGroup(response), after: self.written_at });
            return Ok(());
        }
        if let Some(member) = self.members.get_mut(id) {
            member.update(join.request);
            member.park(Parked::Join(join.to), env.answers);
        }
        self.rebalance(env);
        Ok(())
    }

    /// Whether a known member is told of the generation that there is. In a stable group its leader joins to have the
    /// partitions assigned anew, others when they have changed their mind about something.
    fn is_answered_at_once(&self, request: &JoinGroupRequest) -> bool {
        let is_same = self.members.get(&request.member_id).is_some_and(|known| known.protocols == request.protocols);
        match self.state {
            State::CompletingRebalance => is_same,
            State::Stable => is_same && self.leader.as_ref() != Some(&request.member_id),
            State::Empty { .. } | State::PreparingRebalance { .. } => false,
        }
    }

    /// A static member is back under a new id and takes the place of the old one (KIP-345). If the group is stable and
    /// keeps its protocol, nobody else notices.
    fn replace(&mut self, env: &mut Env<'_>, join: &Join<'_>, before: &Text, id: Text) -> Result<(), ErrorCode> {
        let Some(old) = self.members.get(before) else { return Err(ErrorCode::UnknownMemberId) };
        let mut member = Member::new(join.client, join.request, env.now);
        member.assignment = old.assignment.clone();
        member.has_synced = true;
        member.is_new = false;
        member.restart_session(env.now);

        let is_quiet = self.state == State::Stable && self.protocol_with(before, &member) == self.protocol;
        if is_quiet {
            self.write_replacement(env, before, (&id, &member))?;
        }
        let leader = self.leader.clone();
        self.swap(env, before, id.clone(), member);
        if is_quiet {
            self.answer_replacement(env, join, &id, leader);
        } else if let Some(member) = self.members.get_mut(&id) {
            member.parked = Some(Parked::Join(join.to));
            self.rebalance(env);
        }
        Ok(())
    }

    /// The protocol that the group would choose with a member in the place of another.
    fn protocol_with(&self, before: &Text, member: &Member) -> Option<Text> {
        let others = self.members.iter().filter(|(id, _)| *id != before).map(|(_, other)| other.as_ref());
        choose_protocol(&others.chain([member]).collect::<Vec<_>>())
    }

    /// Writes the group with a member in the place of another.
    fn write_replacement(&mut self, env: &mut Env<'_>, before: &Text, new: (&Text, &Member)) -> Result<(), ErrorCode> {
        let protocol = self.protocol.clone().unwrap_or_default();
        let others = self.members.iter().filter(|(id, _)| *id != before).map(|(id, other)| (id, other.as_ref()));
        let members = others.chain([new]);
        let members = members.map(|(id, member)| member.to_log(id, &protocol, member.assignment.clone())).collect();
        let mut value = self.to_log(env.wall, members);
        if value.leader.as_ref() == Some(before) {
            value.leader = Some(new.0.clone());
        }
        self.write(env, value).map_err(AppendError::code)
    }

    fn swap(&mut self, env: &mut Env<'_>, before: &Text, id: Text, member: Member) {
        if let Some(mut old) = self.members.remove(before) {
            old.refuse(ErrorCode::FencedInstanceId, env.answers);
        }
        if self.leader.as_ref() == Some(before) {
            self.leader = Some(id.clone());
        }
        self.members.insert(id, Box::new(member));
    }

    /// Tells a replaced member of the generation it is in now. If it leads, nothing has to be assigned: newer clients
    /// are told so, older ones that somebody else leads.
    fn answer_replacement(&self, env: &mut Env<'_>, join: &Join<'_>, id: &Text, leader_before: Option<Text>) {
        let mut response = self.generation_of(id);
        if join.version >= SKIPS_ASSIGNMENT {
            response.skip_assignment = self.leader.as_ref() == Some(id);
        } else {
            response.leader = leader_before.unwrap_or_default();
            response.members.clear();
        }
        env.answers.push(Answer { to: join.to, response: Response::JoinGroup(response), after: self.written_at });
    }

    /// What a member is told of the generation; the leader also hears who is in it.
    pub(super) fn generation_of(&self, id: &Text) -> JoinGroupResponse {
        let is_leader = self.leader.as_ref() == Some(id);
        JoinGroupResponse {
            generation_id: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol_name: self.protocol.clone(),
            leader: self.leader.clone().unwrap_or_default(),
            member_id: id.clone(),
            members: if is_leader { self.roster() } else { Vec::new() },
            ..Default::default()
        }
    }

    fn roster(&self) -> Vec<JoinGroupResponseMember> {
        let metadata = |member: &Member| self.protocol.as_ref().map_or_else(Bytes::new, |name| member.metadata(name));
        let entry = |id: &Text, member: &Member| JoinGroupResponseMember {
            member_id: id.clone(),
            group_instance_id: member.instance_id.clone(),
            metadata: metadata(member),
            ..Default::default()
        };
        self.members.iter().map(|(id, member)| entry(id, member)).collect()
    }
}
