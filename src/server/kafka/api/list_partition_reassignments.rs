//! ListPartitionReassignments (46), version 0. Lists the reassignments in progress for the given topics, or for all
//! topics if the list is null. Partitions that do not exist or are not being reassigned are omitted.

use crate::base::ids::PartitionIndex;
use crate::kafka_wire::messages::list_partition_reassignments::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse, OngoingPartitionReassignment,
    OngoingTopicReassignment,
};
use crate::metadata::partitions::{Partition, ReplicaSet};
use crate::metadata::topics::Topic;
use crate::server::kafka::auth::{Operation, Permission, Resource};
use crate::server::kafka::request::api_error::ApiError;
use crate::server::kafka::request::context::RequestContext;

pub(crate) const NEEDS: Permission = Permission::cluster(Operation::Describe);

pub(crate) fn handle(
    context: &RequestContext,
    request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    if let Err(ApiError { code: error_code, message }) = context.authorize_one(Resource::Cluster) {
        return ListPartitionReassignmentsResponse { error_code, error_message: Some(message), ..Default::default() };
    }
    let view = context.view();
    let topics = match &request.topics {
        None => view.topics().filter_map(|topic| list_ongoing(topic, topic.partitions())).collect(),
        Some(requested) => {
            let found = requested.iter().filter_map(|item| Some((view.topic_by_name(&item.name)?, item)));
            let ongoing = found.filter_map(|(topic, item)| {
                let indexes = item.partition_indexes.iter().copied().map(PartitionIndex);
                list_ongoing(topic, indexes.filter_map(|index| Some((index, topic.partition(index)?))))
            });
            ongoing.collect()
        }
    };
    // As in Kafka, the error message is empty rather than null.
    ListPartitionReassignmentsResponse { error_message: Some("".into()), topics, ..Default::default() }
}

/// Builds a topic's response entry from the `partitions` that are being reassigned. Returns `None` if none are.
fn list_ongoing<'a>(
    topic: &Topic,
    partitions: impl Iterator<Item = (PartitionIndex, &'a Partition)>,
) -> Option<OngoingTopicReassignment> {
    let reassigned = partitions.filter(|(_, partition)| partition.is_reassigning());
    let partitions: Vec<_> = reassigned.map(|(index, partition)| to_reassignment(index, partition)).collect();
    let name = topic.name.as_ref().into();
    (!partitions.is_empty()).then(|| OngoingTopicReassignment { name, partitions, ..Default::default() })
}

fn to_reassignment(index: PartitionIndex, partition: &Partition) -> OngoingPartitionReassignment {
    let nodes = |set: ReplicaSet| partition.members(set).map(|node| node.0).collect();
    OngoingPartitionReassignment {
        partition_index: index.0,
        replicas: nodes(partition.all()),
        adding_replicas: nodes(partition.state.adding),
        removing_replicas: nodes(partition.state.removing),
        ..Default::default()
    }
}
