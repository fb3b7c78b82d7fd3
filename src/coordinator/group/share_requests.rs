//! Routes requests and log records to share groups. Unlike other groups, a share group never changes its type.

use super::classic::ClassicGroup;
use super::consumer::{JOIN_EPOCH, LEAVE_EPOCH};
use super::env::{ClientInfo, Env};
use super::error::GroupError;
use super::kind::{Group, GroupKind};
use super::records::OffsetsRecord;
use super::shard::GroupCoordinatorShard;
use super::share::ShareGroup;
use crate::base::ids::Offset;
use crate::coordinator::Reply;
use crate::coordinator::steps::{Page, Progress, read_page};
use crate::kafka_wire::budget::ResponseBudget;
use crate::kafka_wire::messages::share_group_describe::DescribedGroup;
use crate::kafka_wire::messages::share_group_heartbeat::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use crate::kafka_wire::{ErrorCode, Text};

impl GroupCoordinatorShard {
    /// Handles ShareGroupHeartbeat, with which a member joins, stays alive, gets its assignment, or leaves.
    pub fn share_heartbeat(
        &mut self,
        env: &mut Env<'_>,
        client: ClientInfo<'_>,
        request: &ShareGroupHeartbeatRequest,
    ) -> Reply<ShareGroupHeartbeatResponse> {
        let result = validate(request)
            .and_then(|()| self.check_not_held(env, request))
            .and_then(|()| self.share_group(env, &request.group_id, request.member_epoch == JOIN_EPOCH))
            .and_then(|group| group.heartbeat(env, client, request));
        self.reschedule(env, &request.group_id, env.now);
        result.unwrap_or_else(|GroupError { code, message }| {
            let error_message = Some(message.into());
            Reply::now(ShareGroupHeartbeatResponse { error_code: code, error_message, ..Default::default() })
        })
    }

    /// Fails if a member subscribes to a topic in which a mirror holds its group (`offsets/origin.rs`).
    fn check_not_held(&mut self, env: &Env<'_>, request: &ShareGroupHeartbeatRequest) -> Result<(), GroupError> {
        let names = request.subscribed_topic_names.as_ref().filter(|_| request.member_epoch != LEAVE_EPOCH);
        let Some(names) = names else { return Ok(()) };
        let holders = self.find_holders(env.image, &request.group_id);
        let mut topics = names.iter().filter_map(|name| env.image.topics().named(name));
        if topics.any(|topic| holders.hold(env.image, topic.id)) {
            let message = "A mirror copies this share group. Use another group id, or exclude it from the mirror.";
            return Err(GroupError::new(ErrorCode::PolicyViolation, message));
        }
        Ok(())
    }

    /// Marks a share group as one that a mirror copies, and creates it if necessary. Returns whether it has members.
    pub(super) fn mark_share_group_copied(&mut self, env: &mut Env<'_>, id: &Text) -> Result<bool, GroupError> {
        let result = self.share_group(env, id, true).and_then(|group| {
            group.mark_copied(env)?;
            Ok(group.size() > 0)
        });
        self.reschedule(env, id, env.now);
        result
    }

    pub fn describe_share_group(&mut self, env: &Env<'_>, id: &Text, budget: &ResponseBudget) -> Reply<DescribedGroup> {
        let response = match self.share_group(env, id, false).and_then(|group| group.describe(env.image, budget)) {
            Ok(described) => described,
            Err(GroupError { code, message }) => DescribedGroup {
                group_id: id.clone(),
                error_code: code,
                error_message: Some(message.into()),
                ..Default::default()
            },
        };
        Reply { response, after: self.written_at(id) }
    }

    /// Checks that a share group has no members, so that its offsets may be changed. With `create`, which a reset
    /// sets, creates the group or restarts its retention period.
    pub fn require_empty_share_group(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
        create: bool,
    ) -> Reply<Result<(), GroupError>> {
        let response = self.share_group(env, id, create).and_then(|group| match group.size() {
            0 if create => Ok(group.mark_used(env)?),
            0 => Ok(()),
            _ => Err(GroupError::new(ErrorCode::NonEmptyGroup, ErrorCode::NonEmptyGroup.message())),
        });
        self.reschedule(env, id, env.now);
        Reply { response, after: self.written_at(id) }
    }

    /// Names a principal that subscribes to each topic of a share group. This is for other brokers only. It repeats no
    /// topic and omits the assignments, so it needs no budget, and a group that is too large to describe can consume.
    pub fn list_share_topic_owners(&mut self, env: &Env<'_>, id: &Text) -> Reply<DescribedGroup> {
        let members = self.share_group(env, id, false).map(|group| group.topic_owners()).unwrap_or_default();
        let response = DescribedGroup { group_id: id.clone(), members, ..Default::default() };
        Reply { response, after: self.written_at(id) }
    }

    /// Lists the share groups whose retention period has ended.
    pub fn expired_share_groups(&self, env: &Env<'_>, first: Option<&Text>) -> Page<Text> {
        let is_expired = |group: &Group| matches!(&group.kind, GroupKind::Share(group) if group.is_expired(env));
        read_page(&self.by_id, first, |id, group| is_expired(group).then(|| id.clone()))
    }

    /// Returns whether a share group has expired, so that its state may be deleted. The reply waits for a new record,
    /// because a replaced coordinator would not know of the members that have joined its successor.
    pub fn confirm_share_group_expiry(&mut self, env: &mut Env<'_>, id: &Text) -> Reply<bool> {
        let group = self.share_group(env, id, false);
        let response = group.is_ok_and(|group| group.is_expired(env) && group.rewrite(env).is_ok());
        Reply { response, after: self.written_at(id) }
    }

    /// Deletes a share group whose state has been deleted, unless it was used in the meantime. Returns whether it did.
    pub fn delete_expired_share_group(&mut self, env: &mut Env<'_>, id: &Text) -> Reply<bool> {
        let is_expired = self.share_group(env, id, false).is_ok_and(|group| group.is_expired(env));
        let response = is_expired && self.delete_group(env, id) == Ok(Progress::Done);
        Reply { response, after: self.written_at(id) }
    }

    pub fn is_empty_share_group(&self, id: &Text) -> bool {
        self.by_id.get(id).is_some_and(|group| matches!(group.kind, GroupKind::Share(_)) && group.is_empty())
    }

    fn share_group(&mut self, env: &Env<'_>, id: &Text, create: bool) -> Result<&mut ShareGroup, GroupError> {
        if id.is_empty() {
            return Err(GroupError::new(ErrorCode::InvalidGroupId, ErrorCode::InvalidGroupId.message()));
        }
        if create && !self.by_id.contains_key(id) {
            self.admit_group(env, id)
                .map_err(|rejection| GroupError::new(ErrorCode::GroupMaxSizeReached, rejection.to_string()))?;
            let id = id.detached();
            let group = self.by_id.entry(id.clone()).or_insert_with(|| Group::new(id.clone()));
            group.kind = GroupKind::Share(ShareGroup::new(id));
        }
        match self.by_id.get_mut(id).map(|group| &mut group.kind) {
            Some(GroupKind::Share(group)) => Ok(group),
            Some(_) => Err(GroupError::new(ErrorCode::GroupIdNotFound, format!("Group {id} is not a share group."))),
            None => Err(GroupError::new(ErrorCode::GroupIdNotFound, format!("Group {id} not found."))),
        }
    }

    pub(super) fn apply_to_share_group(&mut self, offset: Offset, record: OffsetsRecord) {
        let (id, is_tombstone) = match &record {
            OffsetsRecord::ShareGroupMetadata(key, value) => (key.group_id.clone(), value.is_none()),
            OffsetsRecord::ShareGroupMemberMetadata(key, value) => (key.group_id.clone(), value.is_none()),
            _ => return,
        };
        let group = self.by_id.entry(id.clone()).or_insert_with(|| Group::new(id.clone()));
        if !is_tombstone && !matches!(group.kind, GroupKind::Share(_)) {
            group.kind = GroupKind::Share(ShareGroup::new(id.clone()));
        }
        match (&mut group.kind, record) {
            (GroupKind::Share(_), OffsetsRecord::ShareGroupMetadata(_, None)) => {
                group.kind = GroupKind::Classic(ClassicGroup::new(id.clone()));
                self.deleted_at = Some(offset);
            }
            (GroupKind::Share(group), record) => group.apply(offset, record),
            _ => {}
        }
        self.remove_if_unused(&id);
    }
}

fn validate(request: &ShareGroupHeartbeatRequest) -> Result<(), GroupError> {
    let problem = if request.group_id.trim().is_empty() {
        "The group id is empty."
    } else if request.rack_id.as_ref().is_some_and(|rack| rack.trim().is_empty()) {
        "The rack id is empty."
    } else if request.member_epoch < LEAVE_EPOCH {
        "The member epoch is invalid."
    } else if request.member_epoch == JOIN_EPOCH && request.subscribed_topic_names.as_ref().is_none_or(Vec::is_empty) {
        "A member must subscribe to a topic when it joins."
    } else {
        return Ok(());
    };
    Err(GroupError::new(ErrorCode::InvalidRequest, problem))
}
