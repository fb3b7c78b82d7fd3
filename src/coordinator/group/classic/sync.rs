//! Handles SyncGroup and Heartbeat for classic groups, and validates offset commits.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::member::ParkedRequest;
use super::{ClassicGroup, ClassicState};
use crate::base::mutants::Mutant;
use crate::base::time::Millis;
use crate::coordinator::group::env::{DelayedGroupReply, Env, GroupResponse};
use crate::coordinator::group::events::Reason;
use crate::coordinator::group::records::MemberMetadata;
use crate::coordinator::{AppendError, RequestId};
use crate::kafka_wire::messages::heartbeat::HeartbeatRequest;
use crate::kafka_wire::messages::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment, SyncGroupResponse};
use crate::kafka_wire::{ErrorCode, Text};

impl ClassicGroup {
    /// Handles SyncGroup. The response is delayed until the leader has sent the assignment. On error, the caller sends
    /// the response.
    pub fn sync(&mut self, env: &mut Env<'_>, to: RequestId, request: &SyncGroupRequest) -> Result<(), ErrorCode> {
        self.check_sync(request)?;
        let id = &request.member_id;
        self.mark_heard(id, env.now);
        match self.state {
            ClassicState::Empty { .. } => return Err(ErrorCode::UnknownMemberId),
            ClassicState::PreparingRebalance { .. } => return Err(ErrorCode::RebalanceInProgress),
            ClassicState::CompletingRebalance if self.leader.as_ref() == Some(id) => {
                self.store_assignment(env, &request.assignments)?
            }
            ClassicState::CompletingRebalance | ClassicState::Stable => {}
        }
        if let Some(member) = self.members.get_mut(id) {
            member.has_synced = true;
            member.park(ParkedRequest::Sync(to), env.replies);
        }
        if self.state == ClassicState::Stable {
            self.complete_syncs(env);
        }
        Ok(())
    }

    fn check_sync(&self, request: &SyncGroupRequest) -> Result<(), ErrorCode> {
        self.check_generation(&request.member_id, request.group_instance_id.as_ref(), request.generation_id)?;
        let differ = |requested: &Option<Text>, current: &Option<Text>| {
            requested.is_some() && current.is_some() && requested != current
        };
        if differ(&request.protocol_type, &self.protocol_type) || differ(&request.protocol_name, &self.protocol) {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        Ok(())
    }

    /// Writes and applies the leader's assignment. Omitted members get an empty assignment. If the write fails, the
    /// leader can retry while the other members keep waiting for their SyncGroup responses.
    fn store_assignment(
        &mut self,
        env: &mut Env<'_>,
        assignments: &[SyncGroupRequestAssignment],
    ) -> Result<(), ErrorCode> {
        let copied =
            |entry: &SyncGroupRequestAssignment| (entry.member_id.clone(), Bytes::copy_from_slice(&entry.assignment));
        let mut by_member: BTreeMap<Text, Bytes> = assignments.iter().map(copied).collect();
        let old_bytes: usize =
            self.members.values().map(|member| env.own_bytes(&member.assignment_owner, member.assignment.len())).sum();
        let new_bytes = by_member.values().map(Bytes::len).sum();

        // The new record also releases the members that have left since the last one.
        let departed_bytes = self.recorded_bytes.get(&env.owner).saturating_sub(self.current_bytes().get(&env.owner));
        env.admit_existing_member(old_bytes + departed_bytes, new_bytes).map_err(AppendError::code)?;

        let protocol = self.protocol.clone().unwrap_or_default();
        let members = self.members.iter().map(|(id, member)| MemberMetadata {
            assignment_owner: env.owner.as_str().into(),
            ..member.to_record(id, &protocol, by_member.get(id).cloned().unwrap_or_default())
        });
        let value = self.to_record(env.wall, members.collect());
        self.write(env, value).map_err(AppendError::code)?;
        for (id, member) in &mut self.members {
            member.assignment = by_member.remove(id).unwrap_or_default();
            member.assignment_owner = env.owner.clone();
        }
        self.state = ClassicState::Stable;
        self.report_rebalance_end(env, Reason::Assigned);
        Ok(())
    }

    /// Responds to each waiting SyncGroup request with the sender's assignment.
    fn complete_syncs(&mut self, env: &mut Env<'_>) {
        for member in self.members.values_mut() {
            let Some(ParkedRequest::Sync(to)) = member.parked else { continue };
            member.parked = None;
            member.restart_session(env.now);
            let response = GroupResponse::SyncGroup(SyncGroupResponse {
                protocol_type: self.protocol_type.clone(),
                protocol_name: self.protocol.clone(),
                assignment: member.assignment.clone(),
                ..Default::default()
            });
            env.replies.push(DelayedGroupReply { request_id: to, response, after: self.written_at });
        }
    }

    /// Extends the member's session. Returns `REBALANCE_IN_PROGRESS` if the member must rejoin.
    pub fn heartbeat(&mut self, now: Millis, request: &HeartbeatRequest) -> Result<(), ErrorCode> {
        let id = &request.member_id;
        self.check_generation(id, request.group_instance_id.as_ref(), request.generation_id)?;
        self.extend_session(id, now);
        match self.state {
            ClassicState::PreparingRebalance { .. } => Err(ErrorCode::RebalanceInProgress),
            _ => Ok(()),
        }
    }

    fn extend_session(&mut self, id: &Text, now: Millis) {
        if let Some(member) = self.members.get_mut(id) {
            member.extend_session(now);
            member.last_heard = Some(now);
        }
    }

    /// Records that a member has sent a request that does not extend its session.
    pub(super) fn mark_heard(&mut self, id: &Text, now: Millis) {
        if let Some(member) = self.members.get_mut(id) {
            member.last_heard = Some(now);
        }
    }

    /// Validates an offset commit and extends the committing member's session.
    ///
    /// Commits are rejected in `CompletingRebalance`, because the new generation cannot have consumed anything yet. A
    /// client without a generation may commit only while the group is empty.
    pub fn check_commit(
        &mut self,
        now: Millis,
        id: &Text,
        instance: Option<&Text>,
        generation: i32,
    ) -> Result<(), ErrorCode> {
        if generation < 0 && self.members.is_empty() {
            return Ok(());
        }
        if generation < 0 && id.is_empty() && instance.is_none() {
            return Err(ErrorCode::UnknownMemberId);
        }
        if Mutant::OldGenerationCommits.is_enabled() {
            return Ok(());
        }
        self.check_generation(id, instance, generation)?;
        if self.state == ClassicState::CompletingRebalance {
            return Err(ErrorCode::RebalanceInProgress);
        }
        self.extend_session(id, now);
        Ok(())
    }
    /// Validates a transactional offset commit. Unlike `check_commit`, this does not extend the session.
    pub fn check_txn_commit(&self, id: &Text, instance: Option<&Text>, generation: i32) -> Result<(), ErrorCode> {
        let is_anonymous = id.is_empty() && instance.is_none();
        if generation < 0 && (self.members.is_empty() || is_anonymous) {
            return Ok(());
        }
        self.check_generation(id, instance, generation)
    }
}
