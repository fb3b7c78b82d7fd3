//! What members of groups ask: to join, to get their assignment, to stay, to leave.

use super::classic::{Join, leave_result};
use super::env::{Answer, Client, Env, GroupSettings, Response};
use super::groups::Groups;
use super::kind::{Group, Kind};
use crate::base::ids::Offset;
use crate::base::limits::{GROUP_MEMBER_BYTES_MAX, GROUP_PROTOCOLS_MAX};
use crate::coordinator::{AppendError, Reply, RequestId};
use crate::wire::messages::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use crate::wire::messages::join_group::JoinGroupRequest;
use crate::wire::messages::leave_group::{LeaveGroupRequest, LeaveGroupResponse, MemberIdentity};
use crate::wire::messages::sync_group::{SyncGroupRequest, SyncGroupResponse};
use crate::wire::{ErrorCode, Text};

/// Until then a LeaveGroup request is about one member, and its result is the request's.
const LEAVE_TOGETHER_FIRST: i16 = 3;

impl Groups {
    /// A member wants to be in the next generation. It is answered through `env.answers`: now, or when that begins.
    pub fn join(
        &mut self,
        env: &mut Env<'_>,
        to: RequestId,
        client: Client<'_>,
        version: i16,
        request: &JoinGroupRequest,
    ) {
        let join = Join { to, client, version, request };
        let ready = check_join(env.settings, request)
            .and_then(|()| self.prepare_classic_group(env, &request.group_id))
            .and_then(|()| self.group_to_join(request));
        match ready {
            Ok(Group { kind: Kind::Classic(group), .. }) => group.join(env, &join),
            Ok(Group { kind: Kind::Consumer(group), .. }) => match group.join(env, client, version, request) {
                Ok(Reply { response, after }) => {
                    env.answers.push(Answer { to, response: Response::JoinGroup(response), after });
                }
                Err(refused) => join.refuse(refused.code, env.answers),
            },
            Err(error) => join.refuse(error, env.answers),
        }
        self.give_back(env, &request.group_id);
        self.settle(env, &request.group_id, env.now);
    }

    /// Who comes without an id may found the group.
    fn group_to_join(&mut self, request: &JoinGroupRequest) -> Result<&mut Group, ErrorCode> {
        if request.member_id.is_empty() && !self.by_id.contains_key(&request.group_id) {
            let id = request.group_id.detached();
            self.by_id.insert(id.clone(), Group::new(id));
        }
        self.by_id.get_mut(&request.group_id).map(Box::as_mut).ok_or(ErrorCode::UnknownMemberId)
    }

    /// A member asks for its assignment; the leader brings everybody's. Answered like `join`.
    pub fn sync(&mut self, env: &mut Env<'_>, to: RequestId, request: &SyncGroupRequest) {
        let result = match self.group_of_member(&request.group_id) {
            Ok(Group { kind: Kind::Classic(group), .. }) => group.sync(env, to, request),
            Ok(Group { kind: Kind::Consumer(group), .. }) => {
                group.sync(env, request).map_err(ErrorCode::from).map(|it| {
                    env.answers.push(Answer { to, response: Response::SyncGroup(it.response), after: it.after });
                })
            }
            Err(error) => Err(error),
        };
        if let Err(error_code) = result {
            let response = SyncGroupResponse { error_code, ..Default::default() };
            env.answers.push(Answer { to, response: Response::SyncGroup(response), after: None });
        }
        self.settle(env, &request.group_id, env.now);
    }

    fn group_of_member(&mut self, id: &Text) -> Result<&mut Group, ErrorCode> {
        if id.is_empty() {
            return Err(ErrorCode::InvalidGroupId);
        }
        self.by_id.get_mut(id).map(Box::as_mut).ok_or(ErrorCode::UnknownMemberId)
    }

    /// A member is alive. That it is not in the group may rest on a record that is not committed; everything else need
    /// not wait, or a slow log would make members look dead.
    pub fn heartbeat(&mut self, env: &mut Env<'_>, request: &HeartbeatRequest) -> Reply<HeartbeatResponse> {
        let result = match self.group_of_member(&request.group_id) {
            Ok(Group { kind: Kind::Classic(group), .. }) => group.heartbeat(env.now, request),
            Ok(Group { kind: Kind::Consumer(group), .. }) => {
                let result = group.classic_heartbeat(env, request);
                self.settle(env, &request.group_id, env.now); // it may have to join by a certain time
                result.map_err(ErrorCode::from)
            }
            Err(error) => Err(error),
        };
        let error_code = result.err().unwrap_or(ErrorCode::None);
        let is_member = !matches!(error_code, ErrorCode::UnknownMemberId | ErrorCode::FencedInstanceId);
        let after = if is_member { None } else { self.written_at(&request.group_id) };
        Reply { response: HeartbeatResponse { error_code, ..Default::default() }, after }
    }

    /// Members leave, or are taken out by an operator.
    pub fn leave(&mut self, env: &mut Env<'_>, version: i16, request: &LeaveGroupRequest) -> Reply<LeaveGroupResponse> {
        let alone = [MemberIdentity { member_id: request.member_id.clone(), ..Default::default() }];
        let who = if version < LEAVE_TOGETHER_FIRST { &alone } else { request.members.as_slice() };
        let result = match self.group_of_member(&request.group_id) {
            Ok(Group { kind: Kind::Classic(group), .. }) => group.leave(env, who).map_err(AppendError::code),
            Ok(Group { kind: Kind::Consumer(group), .. }) => group.leave_group(env, who).map_err(ErrorCode::from),
            Err(ErrorCode::UnknownMemberId) => {
                Ok(who.iter().map(|member| leave_result(member, Err(ErrorCode::UnknownMemberId))).collect())
            }
            Err(error) => Err(error),
        };
        self.give_back(env, &request.group_id);
        self.settle(env, &request.group_id, env.now);
        let mut response = LeaveGroupResponse::default();
        match result {
            Ok(alone) if version < LEAVE_TOGETHER_FIRST => {
                response.error_code = alone.first().map_or(ErrorCode::None, |member| member.error_code);
            }
            Ok(members) => response.members = members,
            Err(error) => response.error_code = error,
        }
        Reply { response, after: self.written_at(&request.group_id) }
    }

    /// The last record that an answer about who is in a group may rest on.
    pub(super) fn written_at(&self, id: &Text) -> Option<Offset> {
        self.by_id.get(id).map_or(self.deleted_at, |group| group.written_at())
    }
}

/// Refuses what no group would take, and what would take too much memory or time.
fn check_join(settings: &GroupSettings, request: &JoinGroupRequest) -> Result<(), ErrorCode> {
    let sessions = settings.min_session_timeout_ms..=settings.max_session_timeout_ms;
    let bytes: usize = request.protocols.iter().map(|protocol| protocol.name.len() + protocol.metadata.len()).sum();
    if request.group_id.is_empty() {
        Err(ErrorCode::InvalidGroupId)
    } else if !sessions.contains(&request.session_timeout_ms) {
        Err(ErrorCode::InvalidSessionTimeout)
    } else if request.protocols.len() > GROUP_PROTOCOLS_MAX || bytes > GROUP_MEMBER_BYTES_MAX {
        Err(ErrorCode::InvalidRequest)
    } else {
        Ok(())
    }
}
