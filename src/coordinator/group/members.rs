//! Handles JoinGroup, SyncGroup, Heartbeat and LeaveGroup by routing each request to its group.

use super::classic::{JoinContext, leave_result};
use super::env::{ClientInfo, DelayedGroupReply, Env, GroupResponse, GroupSettings};
use super::kind::{Group, GroupKind};
use super::shard::GroupCoordinatorShard;
use crate::base::ids::Offset;
use crate::coordinator::{AppendError, Reply, RequestId};
use crate::kafka_wire::messages::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use crate::kafka_wire::messages::join_group::JoinGroupRequest;
use crate::kafka_wire::messages::leave_group::{LeaveGroupRequest, LeaveGroupResponse, MemberIdentity};
use crate::kafka_wire::messages::sync_group::{SyncGroupRequest, SyncGroupResponse};
use crate::kafka_wire::{ErrorCode, Text};

/// Maximum number of protocols that a classic group member may offer. Selecting a common one takes quadratic time.
pub(super) const MAX_GROUP_PROTOCOLS: usize = 64;

/// Maximum size of a classic group member's metadata, which is kept until the member leaves. Much larger metadata would
/// not fit in a record of the coordinator's log.
const MAX_GROUP_MEMBER_BYTES: usize = 1024 * 1024;

/// The first LeaveGroup version with a list of members. Older versions have one member and one top-level error.
const MIN_BATCH_LEAVE_VERSION: i16 = 3;

impl GroupCoordinatorShard {
    /// Handles JoinGroup. The response is added to `env.replies`, either now or when the next generation begins.
    pub fn join(
        &mut self,
        env: &mut Env<'_>,
        request_id: RequestId,
        client: ClientInfo<'_>,
        version: i16,
        request: &JoinGroupRequest,
    ) {
        let join = JoinContext { request_id, client, version, request };
        let ready = validate_join(env.settings, request)
            .and_then(|()| self.check_not_deleting(env.now, &request.group_id))
            .and_then(|()| self.admit_group(env, &request.group_id).map_err(|_| ErrorCode::CoordinatorNotAvailable))
            .and_then(|()| self.prepare_classic_group(env, &request.group_id))
            .and_then(|()| self.find_or_create_group(request));
        match ready {
            Ok(Group { kind: GroupKind::Classic(group), .. }) => group.join(env, &join),
            Ok(Group { kind: GroupKind::Consumer(group), .. }) => match group.join(env, client, version, request) {
                Ok(Reply { response, after }) => {
                    let response = GroupResponse::JoinGroup(response);
                    env.replies.push(DelayedGroupReply { request_id, response, after });
                }
                Err(error) => join.reject(error.code, env.replies),
            },
            Ok(Group { kind: GroupKind::Share(_) | GroupKind::Streams(_), .. }) => {
                join.reject(ErrorCode::InconsistentGroupProtocol, env.replies)
            }
            Err(error) => join.reject(error, env.replies),
        }
        self.record_join(env, &request.group_id);
        self.maybe_downgrade(env, &request.group_id);
        self.reschedule(env, &request.group_id, env.now);
    }

    /// Returns the group to join. A request without a member ID creates the group if it does not exist.
    fn find_or_create_group(&mut self, request: &JoinGroupRequest) -> Result<&mut Group, ErrorCode> {
        if request.member_id.is_empty() && !self.by_id.contains_key(&request.group_id) {
            let id = request.group_id.detached();
            self.by_id.insert(id.clone(), Group::new(id));
        }
        self.by_id.get_mut(&request.group_id).map(Box::as_mut).ok_or(ErrorCode::UnknownMemberId)
    }

    /// Handles SyncGroup, in which the group leader supplies all assignments. The response is added to `env.replies`.
    pub fn sync(&mut self, env: &mut Env<'_>, request_id: RequestId, request: &SyncGroupRequest) {
        let result = match self.find_group(&request.group_id) {
            Ok(Group { kind: GroupKind::Classic(group), .. }) => group.sync(env, request_id, request),
            Ok(Group { kind: GroupKind::Consumer(group), .. }) => {
                group.sync(env, request).map_err(ErrorCode::from).map(|reply| {
                    let response = GroupResponse::SyncGroup(reply.response);
                    env.replies.push(DelayedGroupReply { request_id, response, after: reply.after });
                })
            }
            Ok(Group { kind: GroupKind::Share(_) | GroupKind::Streams(_), .. }) => Err(ErrorCode::UnknownMemberId),
            Err(error) => Err(error),
        };
        if let Err(error_code) = result {
            let response = GroupResponse::SyncGroup(SyncGroupResponse { error_code, ..Default::default() });
            env.replies.push(DelayedGroupReply { request_id, response, after: None });
        }
        self.reschedule(env, &request.group_id, env.now);
    }

    fn find_group(&mut self, id: &Text) -> Result<&mut Group, ErrorCode> {
        if id.is_empty() {
            return Err(ErrorCode::InvalidGroupId);
        }
        self.by_id.get_mut(id).map(Box::as_mut).ok_or(ErrorCode::UnknownMemberId)
    }

    /// Handles Heartbeat. A response that reports the member as unknown or fenced waits until the group's log records
    /// are committed. Other responses are sent at once, so that slow replication cannot make live members time out.
    pub(crate) fn heartbeat(&mut self, env: &mut Env<'_>, request: &HeartbeatRequest) -> Reply<HeartbeatResponse> {
        let result = match self.find_group(&request.group_id) {
            Ok(Group { kind: GroupKind::Classic(group), .. }) => group.heartbeat(env.now, request),
            Ok(Group { kind: GroupKind::Consumer(group), .. }) => {
                let result = group.classic_heartbeat(env, request);
                self.reschedule(env, &request.group_id, env.now); // the heartbeat may have set a deadline for rejoining
                result.map_err(ErrorCode::from)
            }
            Ok(Group { kind: GroupKind::Share(_) | GroupKind::Streams(_), .. }) => Err(ErrorCode::UnknownMemberId),
            Err(error) => Err(error),
        };
        let error_code = result.err().unwrap_or(ErrorCode::None);
        let is_member = !matches!(error_code, ErrorCode::UnknownMemberId | ErrorCode::FencedInstanceId);
        let after = if is_member { None } else { self.written_at(&request.group_id) };
        Reply { response: HeartbeatResponse { error_code, ..Default::default() }, after }
    }

    /// Handles LeaveGroup, sent by a member or by an admin client that removes members.
    pub(crate) fn leave(
        &mut self,
        env: &mut Env<'_>,
        version: i16,
        request: &LeaveGroupRequest,
    ) -> Reply<LeaveGroupResponse> {
        let single = [MemberIdentity { member_id: request.member_id.clone(), ..Default::default() }];
        let members = if version < MIN_BATCH_LEAVE_VERSION { &single } else { request.members.as_slice() };
        let result = match self.find_group(&request.group_id) {
            Ok(Group { kind: GroupKind::Classic(group), .. }) => group.leave(env, members).map_err(AppendError::code),
            Ok(Group { kind: GroupKind::Consumer(group), .. }) => {
                group.leave_group(env, members).map_err(ErrorCode::from)
            }
            Ok(Group { kind: GroupKind::Share(_) | GroupKind::Streams(_), .. }) | Err(ErrorCode::UnknownMemberId) => {
                Ok(members.iter().map(|member| leave_result(member, Err(ErrorCode::UnknownMemberId))).collect())
            }
            Err(error) => Err(error),
        };
        self.maybe_downgrade(env, &request.group_id);
        self.reschedule(env, &request.group_id, env.now);
        let mut response = LeaveGroupResponse::default();
        match result {
            Ok(results) if version < MIN_BATCH_LEAVE_VERSION => {
                response.error_code = results.first().map_or(ErrorCode::None, |member| member.error_code);
            }
            Ok(results) => response.members = results,
            Err(error) => response.error_code = error,
        }
        Reply { response, after: self.written_at(&request.group_id) }
    }

    /// Returns the log offset that must be committed before a response about the group's membership is sent.
    pub(super) fn written_at(&self, id: &Text) -> Option<Offset> {
        self.by_id.get(id).map_or(self.deleted_at, |group| group.written_at())
    }
}

/// Validates the group ID, the session timeout, and the number and size of the protocols in a JoinGroup request.
fn validate_join(settings: &GroupSettings, request: &JoinGroupRequest) -> Result<(), ErrorCode> {
    let allowed_timeouts = settings.min_session_timeout_ms..=settings.max_session_timeout_ms;
    let bytes: usize = request.protocols.iter().map(|protocol| protocol.name.len() + protocol.metadata.len()).sum();
    if request.group_id.is_empty() {
        Err(ErrorCode::InvalidGroupId)
    } else if !allowed_timeouts.contains(&request.session_timeout_ms) {
        Err(ErrorCode::InvalidSessionTimeout)
    } else if request.protocols.len() > MAX_GROUP_PROTOCOLS || bytes > MAX_GROUP_MEMBER_BYTES {
        Err(ErrorCode::InvalidRequest)
    } else {
        Ok(())
    }
}
