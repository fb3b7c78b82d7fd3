//! Finds what requests name: topics by name or by id, and the partitions of them that this broker has.
//!
//! Every error of a partition, in every API, is a [`PartitionError`]: those about names come from here, the others from
//! the partition itself. A handler turns them into its response with `refusal`, which logs what the code does not say.

use std::sync::Arc;

use super::access::{Named, View};
use super::request_context::RequestContext;
use crate::base::ids::{LeaderEpoch, NodeId, PartitionIndex};
use crate::base::limits::REFUSALS_LOGGED_MAX;
use crate::metadata::nodes::Node;
use crate::metadata::partitions::Partition as Assigned;
use crate::metadata::topics::{Topic, check_name};
use crate::partition::{Partition, PartitionError};
use crate::wire::ErrorCode;

/// A partition of the topic, if this broker has a replica of it.
pub fn partition(context: &RequestContext, topic: &Topic, index: i32) -> Result<Arc<Partition>, PartitionError> {
    let index = PartitionIndex(index);
    topic.partition(index).ok_or(PartitionError::UnknownTopicOrPartition)?;
    context.listener_context().unjudged_broker().partition(topic.id, index)
}

/// Finds the topic and its partition in one step, for handlers that look at each partition once.
pub fn find(context: &RequestContext, named: Named<'_>, index: i32) -> Result<Arc<Partition>, PartitionError> {
    partition(context, context.view().topic(named)?, index)
}

/// The error code that the client gets for a partition. The log says more, of the first few in a request.
pub fn refusal(context: &RequestContext, topic: &str, index: i32, error: &PartitionError) -> ErrorCode {
    if context.refusals.get() == REFUSALS_LOGGED_MAX {
        return error.code();
    }
    context.refusals.update(|refusals| refusals + 1);
    error.logged_code(context.header.api, context.client_id(), topic, index)
}

/// The error code for a topic that a request names and that is not found: there is none where the name is impossible.
pub fn code_of_name(name: &str, error: &PartitionError) -> ErrorCode {
    match error {
        PartitionError::UnknownTopicOrPartition if check_name(name).is_err() => ErrorCode::InvalidTopicException,
        error => error.code(),
    }
}

/// Checks the leader epoch that a client knows against the partition's.
pub fn check_epoch(partition: &Partition, theirs: Option<LeaderEpoch>) -> Result<(), PartitionError> {
    let Some(current) = partition.led_epoch() else { return Ok(()) }; // not the leader: the partition reports that
    match theirs {
        Some(epoch) if epoch < current => Err(PartitionError::FencedLeaderEpoch { current }),
        Some(epoch) if epoch > current => Err(PartitionError::UnknownLeaderEpoch { current }),
        _ => Ok(()),
    }
}

/// The replicas on brokers that are fenced or gone, and those that their brokers cannot use.
pub fn offline(view: &View, partition: &Assigned) -> Vec<i32> {
    let is_away = |node: NodeId| view.nodes().get(node).is_none_or(Node::is_fenced);
    let is_offline = |place: usize, node: NodeId| partition.state.offline.has(place) || is_away(node);
    let replicas = partition.replicas.iter().enumerate();
    replicas.filter(|(place, node)| is_offline(*place, **node)).map(|(_, node)| node.0).collect()
}
