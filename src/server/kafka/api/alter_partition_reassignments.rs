//! AlterPartitionReassignments (45), versions 0-1. Starts or cancels partition reassignments.
//!
//! Any broker forwards the request to the active controller. The partition leaders complete the reassignments.
//!
//! Errors (see `controller/reassignments.rs` for those per partition, which include a message):
//! - INVALID_TOPIC_EXCEPTION if a topic name is too long.
//! - REQUEST_TIMED_OUT if no controller is active within `timeout_ms`.

use std::rc::Rc;

use crate::base::ids::{NodeId, PartitionIndex};
use crate::controller::{AlterReassignments, Command, PartitionOutcome, Reassignment, Reply};
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ReassignablePartitionResponse,
    ReassignableTopic, ReassignableTopicResponse,
};
use crate::server::kafka::auth::{Operation, Permission, Resource};
use crate::server::kafka::request::api_error::{ApiError, check_topic_lengths, error_fields, group_by_topic};
use crate::server::kafka::request::commands::client_timeout;
use crate::server::kafka::request::context::RequestContext;

pub(crate) const NEEDS: Permission = Permission::cluster(Operation::Alter);

pub(crate) async fn handle(
    context: Rc<RequestContext>,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let allow_replication_factor_change = request.allow_replication_factor_change;
    let response = AlterPartitionReassignmentsResponse { allow_replication_factor_change, ..Default::default() };
    match alter(&context, &request).await {
        Ok(altered) => AlterPartitionReassignmentsResponse { responses: to_responses(altered), ..response },
        Err(error) => {
            let (error_code, error_message) = error_fields(Err(error));
            let is_denied = error_code == ErrorCode::ClusterAuthorizationFailed;
            let responses = if is_denied { request.topics.into_iter().map(deny).collect() } else { Vec::new() };
            AlterPartitionReassignmentsResponse { error_code, error_message, responses, ..response }
        }
    }
}

/// Repeats a denial of the request for each partition of a topic, as Kafka does.
fn deny(topic: ReassignableTopic) -> ReassignableTopicResponse {
    let partitions = topic.partitions.iter().map(|partition| ReassignablePartitionResponse {
        partition_index: partition.partition_index,
        error_code: ErrorCode::ClusterAuthorizationFailed,
        ..Default::default()
    });
    ReassignableTopicResponse { partitions: partitions.collect(), name: topic.name, ..Default::default() }
}

async fn alter(
    context: &RequestContext,
    request: &AlterPartitionReassignmentsRequest,
) -> Result<Vec<PartitionOutcome>, ApiError> {
    let authorized = context.authorize_one(Resource::Cluster)?;
    check_topic_lengths(request.topics.iter().map(|topic| &topic.name))?;
    let partitions = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|partition| Reassignment {
            topic: topic.name.to_string(),
            partition: PartitionIndex(partition.partition_index),
            replicas: partition.replicas.as_ref().map(|nodes| nodes.iter().copied().map(NodeId).collect()),
        })
    });
    let keeps_replication_factor = !request.allow_replication_factor_change;
    let changes = AlterReassignments { partitions: partitions.collect(), keeps_replication_factor, throttle: None };
    match context.submit(&Command::AlterReassignments(changes), authorized, client_timeout(request.timeout_ms)).await? {
        Reply::PartitionOutcomes(altered) => Ok(altered),
        other => unreachable!("unexpected response to AlterReassignments: {other:?}"),
    }
}

fn to_responses(altered: Vec<PartitionOutcome>) -> Vec<ReassignableTopicResponse> {
    let partition = |partition_index, error_code, error_message| ReassignablePartitionResponse {
        partition_index,
        error_code,
        error_message,
        ..Default::default()
    };
    let topics = group_by_topic(altered, partition);
    topics.map(|(name, partitions)| ReassignableTopicResponse { name, partitions, ..Default::default() }).collect()
}
