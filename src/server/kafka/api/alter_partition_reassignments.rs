//! AlterPartitionReassignments (45), versions 0-1. Partitions get other replicas, or keep those they had. Any broker
//! takes it; the active controller decides, and the partitions' leaders complete it.
//!
//! Answers per partition: what the controller says (`controller/reassignments.rs`), with a sentence; for the whole
//! request INVALID_TOPIC_EXCEPTION to a name that is too long, and REQUEST_TIMED_OUT when no controller is active
//! within `timeout_ms`.

use std::rc::Rc;

use crate::base::ids::{NodeId, PartitionIndex};
use crate::controller::{AlterReassignments, Command, PartitionOutcome, Reassignment, Reply};
use crate::server::kafka::access::{Needs, Operation, Resource};
use crate::server::kafka::declined::{Declined, by_topic, check_topic_lengths, told};
use crate::server::kafka::request_context::RequestContext;
use crate::wire::messages::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ReassignablePartitionResponse,
    ReassignableTopicResponse,
};

pub const NEEDS: Needs = Needs::cluster(Operation::Alter);

pub async fn answer(
    context: Rc<RequestContext>,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let allow_replication_factor_change = request.allow_replication_factor_change;
    let answer = AlterPartitionReassignmentsResponse { allow_replication_factor_change, ..Default::default() };
    match alter(&context, &request).await {
        Ok(altered) => AlterPartitionReassignmentsResponse { responses: responses(altered), ..answer },
        Err(declined) => {
            let (error_code, error_message) = told(Err(declined));
            AlterPartitionReassignmentsResponse { error_code, error_message, ..answer }
        }
    }
}

async fn alter(
    context: &RequestContext,
    request: &AlterPartitionReassignmentsRequest,
) -> Result<Vec<PartitionOutcome>, Declined> {
    check_topic_lengths(request.topics.iter().map(|topic| &topic.name))?;
    let partitions = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|partition| Reassignment {
            topic: topic.name.to_string(),
            partition: PartitionIndex(partition.partition_index),
            replicas: partition.replicas.as_ref().map(|nodes| nodes.iter().copied().map(NodeId).collect()),
        })
    });
    let keeps_replication_factor = !request.allow_replication_factor_change;
    let wanted = AlterReassignments { partitions: partitions.collect(), keeps_replication_factor };
    let authorized = context.authorize_one(Resource::Cluster)?;
    match context.submit(&Command::AlterReassignments(wanted), authorized, request.timeout_ms).await? {
        Reply::PartitionOutcomes(altered) => Ok(altered),
        other => unreachable!("AlterReassignments is not answered by {other:?}"),
    }
}

fn responses(altered: Vec<PartitionOutcome>) -> Vec<ReassignableTopicResponse> {
    let partition = |partition_index, error_code, error_message| ReassignablePartitionResponse {
        partition_index,
        error_code,
        error_message,
        ..Default::default()
    };
    let topics = by_topic(altered, partition);
    topics.map(|(name, partitions)| ReassignableTopicResponse { name, partitions, ..Default::default() }).collect()
}
