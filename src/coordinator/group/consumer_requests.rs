//! Routes ConsumerGroupHeartbeat and ConsumerGroupDescribe to consumer groups (KIP-848).
//!
//! A heartbeat can change the type of its group. `migration.rs` converts the group in that case.

use super::consumer;
use super::env::{ClientInfo, Env};
use super::error::GroupError;
use super::kind::{Group, GroupKind};
use super::shard::GroupCoordinatorShard;
use crate::base::quote::excerpt;
use crate::coordinator::Reply;
use crate::kafka_wire::budget::ResponseBudget;
use crate::kafka_wire::messages::consumer_group_describe::DescribedGroup;
use crate::kafka_wire::messages::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
};
use crate::kafka_wire::{ErrorCode, Text};

impl GroupCoordinatorShard {
    /// Returns the scan whose result must be passed to `consumer_heartbeat` with this request, if it needs one.
    pub(crate) fn plan_pattern_scan(
        &self,
        env: &Env<'_>,
        client: ClientInfo<'_>,
        request: &ConsumerGroupHeartbeatRequest,
    ) -> Option<consumer::PatternScan> {
        match self.by_id.get(&request.group_id).map(|group| &group.kind) {
            Some(GroupKind::Consumer(group)) => consumer::PatternScan::plan(Some(group), env, client, request),
            _ => consumer::PatternScan::plan(None, env, client, request),
        }
    }

    /// Handles ConsumerGroupHeartbeat, with which a member joins, reports the partitions it owns, or leaves.
    pub fn consumer_heartbeat(
        &mut self,
        env: &mut Env<'_>,
        client: ClientInfo<'_>,
        version: i16,
        request: &ConsumerGroupHeartbeatRequest,
    ) -> Reply<ConsumerGroupHeartbeatResponse> {
        let id = &request.group_id;
        let is_join = request.member_epoch == consumer::JOIN_EPOCH;
        let ready =
            consumer::check_heartbeat(version, request, &env.settings.consumer, client.matches).and_then(|()| {
                if is_join { self.prepare_consumer_group(env, request, client.topic_filter) } else { Ok(()) }
            });
        let reply = match (ready, self.by_id.get_mut(id).map(|group| &mut group.kind)) {
            (Err(error), _) => Reply::now(error.into()),
            (_, Some(GroupKind::Consumer(group))) => group.heartbeat(env, client, request),
            (_, Some(_)) => Reply::now(not_found(format!("Group {} is not a consumer group.", excerpt(id)))),
            (_, None) => Reply::now(not_found(format!("Consumer group {} not found.", excerpt(id)))),
        };
        if is_join {
            self.record_join(env, id);
        }
        self.maybe_downgrade(env, id);
        self.reschedule(env, id, env.now);
        reply
    }

    /// Describes a consumer group and its members. Returns GROUP_ID_NOT_FOUND for a classic or missing group.
    pub fn describe_consumer_group(&self, env: &Env<'_>, id: &Text, budget: &ResponseBudget) -> Reply<DescribedGroup> {
        let error_message = match self.by_id.get(id).map(Box::as_ref) {
            Some(Group { kind: GroupKind::Consumer(group), .. }) => return group.describe(env, budget),
            Some(_) => format!("Group {} is not a consumer group.", excerpt(id)),
            None => format!("Group {} not found.", excerpt(id)),
        };
        let response = DescribedGroup {
            group_id: id.clone(),
            error_code: ErrorCode::GroupIdNotFound,
            error_message: Some(error_message.into()),
            ..DescribedGroup::default()
        };
        Reply { response, after: self.written_at(id) }
    }
}

fn not_found(message: String) -> ConsumerGroupHeartbeatResponse {
    GroupError::new(ErrorCode::GroupIdNotFound, message).into()
}
