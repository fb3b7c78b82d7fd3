//! SyncGroup: the leader brings everybody's assignment, all fetch theirs. Heartbeats keep it theirs.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::member::Parked;
use super::{ClassicGroup, State};
use crate::base::mutants::Mutant;
use crate::base::time::Millis;
use crate::coordinator::group::env::{Answer, Env, Response};
use crate::coordinator::{AppendError, RequestId};
use crate::wire::messages::heartbeat::HeartbeatRequest;
use crate::wire::messages::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment, SyncGroupResponse};
use crate::wire::{ErrorCode, Text};

impl ClassicGroup {
    /// Answers now, or when the leader has brought the assignment. An error is answered by the caller.
    pub fn sync(&mut self, env: &mut Env<'_>, to: RequestId, request: &SyncGroupRequest) -> Result<(), ErrorCode> {
        self.check_sync(request)?;
        let id = &request.member_id;
        match self.state {
            State::Empty { .. } => return Err(ErrorCode::UnknownMemberId),
            State::PreparingRebalance { .. } => return Err(ErrorCode::RebalanceInProgress),
            State::CompletingRebalance if self.leader.as_ref() == Some(id) => self.assign(env, &request.assignments)?,
            State::CompletingRebalance | State::Stable => {}
        }
        if let Some(member) = self.members.get_mut(id) {
            member.has_synced = true;
            member.park(Parked::Sync(to), env.answers);
        }
        if self.state == State::Stable {
            self.answer_syncs(env);
        }
        Ok(())
    }

    fn check_sync(&self, request: &SyncGroupRequest) -> Result<(), ErrorCode> {
        self.check_generation(&request.member_id, request.group_instance_id.as_ref(), request.generation_id)?;
        let differ = |said: &Option<Text>, known: &Option<Text>| said.is_some() && known.is_some() && said != known;
        if differ(&request.protocol_type, &self.protocol_type) || differ(&request.protocol_name, &self.protocol) {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        Ok(())
    }

    /// Writes what the leader has assigned; who is not mentioned gets nothing. If that fails, the leader may try again
    /// while the others wait.
    fn assign(&mut self, env: &mut Env<'_>, assignments: &[SyncGroupRequestAssignment]) -> Result<(), ErrorCode> {
        let copied =
            |given: &SyncGroupRequestAssignment| (given.member_id.clone(), Bytes::copy_from_slice(&given.assignment));
        let mut given: BTreeMap<Text, Bytes> = assignments.iter().map(copied).collect();
        let old_bytes = self.members.values().map(|member| member.assignment.len()).sum();
        env.member_budget.admit_existing(old_bytes, given.values().map(Bytes::len).sum()).map_err(AppendError::code)?;
        let protocol = self.protocol.clone().unwrap_or_default();
        let members = self.members.iter();
        let members =
            members.map(|(id, member)| member.to_log(id, &protocol, given.get(id).cloned().unwrap_or_default()));
        let value = self.to_log(env.wall, members.collect());
        self.write(env, value).map_err(AppendError::code)?;
        for (id, member) in &mut self.members {
            member.assignment = given.remove(id).unwrap_or_default();
        }
        self.state = State::Stable;
        Ok(())
    }

    /// Gives their assignments to all who wait for them.
    fn answer_syncs(&mut self, env: &mut Env<'_>) {
        for member in self.members.values_mut() {
            let Some(Parked::Sync(to)) = member.parked else { continue };
            member.parked = None;
            member.restart_session(env.now);
            let response = Response::SyncGroup(SyncGroupResponse {
                protocol_type: self.protocol_type.clone(),
                protocol_name: self.protocol.clone(),
                assignment: member.assignment.clone(),
                ..Default::default()
            });
            env.answers.push(Answer { to, response, after: self.written_at });
        }
    }

    /// A member is alive, and hears whether it has to join again.
    pub fn heartbeat(&mut self, now: Millis, request: &HeartbeatRequest) -> Result<(), ErrorCode> {
        let id = &request.member_id;
        self.check_generation(id, request.group_instance_id.as_ref(), request.generation_id)?;
        self.touch(id, now);
        match self.state {
            State::PreparingRebalance { .. } => Err(ErrorCode::RebalanceInProgress),
            _ => Ok(()),
        }
    }

    fn touch(&mut self, id: &Text, now: Millis) {
        if let Some(member) = self.members.get_mut(id) {
            member.touch(now);
        }
    }

    /// Whether a commit is let in. A member's also keeps its session. While a generation is being assigned, its
    /// members cannot have read anything yet; who is in no generation may only commit for a group without members.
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
        if Mutant::OldGenerationCommits.lives() {
            return Ok(());
        }
        self.check_generation(id, instance, generation)?;
        if self.state == State::CompletingRebalance {
            return Err(ErrorCode::RebalanceInProgress);
        }
        self.touch(id, now);
        Ok(())
    }
    /// Whether a commit in a transaction is let in. It does not say that its member is alive.
    pub fn check_commit_in_transaction(
        &self,
        id: &Text,
        instance: Option<&Text>,
        generation: i32,
    ) -> Result<(), ErrorCode> {
        let is_anonymous = id.is_empty() && instance.is_none();
        if generation < 0 && (self.members.is_empty() || is_anonymous) {
            return Ok(());
        }
        self.check_generation(id, instance, generation)
    }
}
