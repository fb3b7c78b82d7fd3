//! AlterShareGroupOffsets (91), version 0. Sets the start offsets of a share group that has no members, and forgets
//! which later records were delivered. Creates the group if it does not exist.
//!
//! Errors:
//! - NON_EMPTY_GROUP, also while the partitions have dead letters pending.
//! - GROUP_ID_NOT_FOUND if the id belongs to another type of group.
//! - GROUP_MAX_SIZE_REACHED or POLICY_VIOLATION if the user has no room for a new group or for new state. No offset
//!   changes then.
//! - NOT_COORDINATOR, COORDINATOR_NOT_AVAILABLE, GROUP_AUTHORIZATION_FAILED, UNSUPPORTED_VERSION.
//! - For a partition: UNKNOWN_TOPIC_OR_PARTITION, TOPIC_AUTHORIZATION_FAILED, INVALID_REQUEST for a negative offset.

use std::collections::BTreeMap;
use std::rc::Rc;

use crate::base::ids::{Offset, PartitionIndex};
use crate::coordinator::share::StartPosition;
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse,
    AlterShareGroupOffsetsResponsePartition as ResponsePartition, AlterShareGroupOffsetsResponseTopic as ResponseTopic,
};
use crate::server::kafka::auth::{Operation, Permission, TopicRef};
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::share::READ_TOPIC;

pub(crate) const NEEDS: Permission = Permission::group(Operation::Read);

pub(crate) async fn handle(
    context: Rc<RequestContext>,
    request: AlterShareGroupOffsetsRequest,
) -> AlterShareGroupOffsetsResponse {
    match alter(&context, request).await {
        Ok(responses) => AlterShareGroupOffsetsResponse { responses, ..Default::default() },
        Err(error_code) => AlterShareGroupOffsetsResponse { error_code, ..Default::default() },
    }
}

async fn alter(
    context: &RequestContext,
    request: AlterShareGroupOffsetsRequest,
) -> Result<Vec<ResponseTopic>, ErrorCode> {
    let broker = context.broker(&context.authorize_share_group(&request.group_id)?);
    let view = context.view_with(READ_TOPIC);
    let mut offsets = BTreeMap::new();
    let mut responses = Vec::new();
    for requested in request.topics {
        let topic = view.topic(TopicRef::Name(&requested.topic_name));
        let topic_id = topic.as_ref().map(|topic| topic.id.0).unwrap_or_default();
        let partitions = requested.partitions.iter().map(|partition| {
            let partition_index = partition.partition_index;
            let error_code = match topic.as_ref().map(|topic| topic.partition(PartitionIndex(partition_index))) {
                Err(error) => error.code(),
                Ok(None) => ErrorCode::UnknownTopicOrPartition,
                Ok(_) if partition.start_offset < 0 => ErrorCode::InvalidRequest,
                Ok(Some(assigned)) => {
                    let offset = Offset(partition.start_offset);
                    let epoch = assigned.state.leader_epoch;
                    offsets.insert((topic_id, partition_index), StartPosition { offset, epoch });
                    ErrorCode::None
                }
            };
            ResponsePartition { partition_index, error_code, ..Default::default() }
        });
        let partitions = partitions.collect();
        responses.push(ResponseTopic { topic_name: requested.topic_name, topic_id, partitions, ..Default::default() });
    }
    let version = context.require_empty_share_group(&request.group_id, true).await?;
    if !offsets.is_empty() {
        let codes = broker
            .share_groups()
            .initialize_state(&request.group_id, &context.state_owner(), offsets.into_iter().collect(), Some(version))
            .await;
        codes
            .ok_or(ErrorCode::CoordinatorNotAvailable)?
            .into_iter()
            .find(|code| code.is_error())
            .map_or(Ok(()), Err)?;
    }
    Ok(responses)
}
