//! Routes requests and log records to streams groups (KIP-1071).
//!
//! An empty classic group becomes a streams group when a streams member joins, and `migration.rs` converts it back. Its
//! offsets stay. A group with members is never converted, and neither is a consumer or share group.

use super::classic::ClassicGroup;
use super::consumer::{JOIN_EPOCH, LEAVE_EPOCH};
use super::env::{ClientInfo, Env};
use super::error::GroupError;
use super::kind::{Group, GroupKind};
use super::shard::GroupCoordinatorShard;
use super::streams::{Change, StreamsGroup, StreamsHeartbeat, check_heartbeat, read_topology};
use crate::base::ids::Offset;
use crate::base::quote::excerpt;
use crate::coordinator::Reply;
use crate::kafka_wire::budget::ResponseBudget;
use crate::kafka_wire::messages::streams_group_describe::DescribedGroup;
use crate::kafka_wire::messages::streams_group_heartbeat::StreamsGroupHeartbeatRequest;
use crate::kafka_wire::{ErrorCode, Text};

impl GroupCoordinatorShard {
    /// Handles StreamsGroupHeartbeat, with which a member joins, reports the tasks it owns, or leaves.
    pub fn streams_heartbeat(
        &mut self,
        env: &mut Env<'_>,
        client: ClientInfo<'_>,
        request: &StreamsGroupHeartbeatRequest,
    ) -> Reply<StreamsHeartbeat> {
        let result = self.route_streams_heartbeat(env, client, request);
        if result.is_ok() && request.member_epoch == JOIN_EPOCH {
            self.record_join(env, &request.group_id);
        }
        self.reschedule(env, &request.group_id, env.now);
        result.unwrap_or_else(|error| Reply::now(error.into()))
    }

    fn route_streams_heartbeat(
        &mut self,
        env: &mut Env<'_>,
        client: ClientInfo<'_>,
        request: &StreamsGroupHeartbeatRequest,
    ) -> Result<Reply<StreamsHeartbeat>, GroupError> {
        check_heartbeat(request)?;
        let topology = request.topology.as_ref().map(|topology| read_topology(topology, &env.owner)).transpose()?;
        let id = &request.group_id;
        let is_join = request.member_epoch == JOIN_EPOCH;
        if is_join {
            self.check_not_deleting(env.now, id)
                .map_err(|code| GroupError::new(code, "The group is being deleted."))?;
            self.admit_group(env, id)?;
        }

        let mut created = match self.by_id.get_mut(id).map(|group| &mut group.kind) {
            Some(GroupKind::Streams(group)) => return group.heartbeat(env, client, request, topology),
            Some(GroupKind::Classic(group)) if is_join && group.is_empty() => match group.written_at() {
                Some(_) => StreamsGroup::replacing_classic(id.detached()),
                None => StreamsGroup::new(id.detached()),
            },
            // A consumer's failed join has left this in memory, while the log has only the group's offsets.
            Some(GroupKind::Consumer(group)) if is_join && group.is_unused() => StreamsGroup::new(id.detached()),
            Some(_) => return Err(other_kind(id)),
            None if is_join => StreamsGroup::new(id.detached()),
            None if request.member_epoch == LEAVE_EPOCH => return Err(not_found("Group", id)),
            None => return Err(not_found("Streams group", id)),
        };

        // The new group takes its place only once it is in the log, so a join that is refused changes nothing.
        let result = created.heartbeat(env, client, request, topology);
        if created.written_at().is_some() {
            let group = self.by_id.entry(id.detached()).or_insert_with_key(|id| Group::new(id.clone()));
            group.kind = GroupKind::Streams(created);
        }
        result
    }

    /// Describes a streams group and its members. Returns GROUP_ID_NOT_FOUND for a missing group or another kind.
    pub fn describe_streams_group(&self, env: &Env<'_>, id: &Text, budget: &ResponseBudget) -> Reply<DescribedGroup> {
        let error = match self.by_id.get(id).map(|group| &group.kind) {
            Some(GroupKind::Streams(group)) => return group.describe(env, budget),
            Some(_) => other_kind(id),
            None => not_found("Group", id),
        };
        let response = DescribedGroup {
            group_id: id.clone(),
            error_code: error.code,
            error_message: Some(error.message.into()),
            ..DescribedGroup::default()
        };
        Reply { response, after: self.written_at(id) }
    }

    /// Returns the topics that the statuses of a streams group may name. Unlike a description, this visits no member.
    pub(crate) fn streams_topics(&self, id: &Text) -> Vec<Text> {
        match self.by_id.get(id).map(|group| &group.kind) {
            Some(GroupKind::Streams(group)) => group.topics(),
            _ => Vec::new(),
        }
    }

    pub(super) fn apply_to_streams_group(&mut self, offset: Offset, id: &Text, change: Change) {
        // A record replaces a group of any other kind, because compaction may have removed that group's tombstones.
        if !change.is_tombstone() {
            let group = self.by_id.entry(id.clone()).or_insert_with_key(|id| Group::new(id.clone()));
            if !matches!(group.kind, GroupKind::Streams(_)) {
                group.kind = GroupKind::Streams(StreamsGroup::new(id.clone()));
            }
        }
        let Some(group) = self.by_id.get_mut(id) else { return };
        let GroupKind::Streams(streams) = &mut group.kind else { return };
        if matches!(change, Change::Group(None)) {
            group.kind = GroupKind::Classic(ClassicGroup::new(id.clone()));
            self.deleted_at = Some(offset);
            self.remove_if_unused(id);
        } else {
            streams.replay(offset, change);
        }
    }
}

fn other_kind(id: &Text) -> GroupError {
    GroupError::new(ErrorCode::GroupIdNotFound, format!("Group {} is not a streams group.", excerpt(id)))
}

fn not_found(noun: &str, id: &Text) -> GroupError {
    GroupError::new(ErrorCode::GroupIdNotFound, format!("{noun} {} not found.", excerpt(id)))
}
