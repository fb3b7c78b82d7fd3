//! Finds this broker's replicas of the partitions in a request, and redirects clients to the current leaders.
//!
//! Every API represents partition errors as [`PartitionError`]. Lookup errors come from this module and the rest from
//! the partition. Handlers convert them with `report_error`, which logs the details that the error code omits.

use std::sync::Arc;

use super::context::{Endpoint, RequestContext};
use crate::base::ids::{LeaderEpoch, NodeId, PartitionIndex, TopicId};
use crate::broker::PendingCheckpoint;
use crate::kafka_wire::ErrorCode;
use crate::metadata::nodes::Node;
use crate::metadata::partitions::Partition as PartitionMetadata;
use crate::metadata::topics::{Topic, check_name};
use crate::partition::{NotLeaderReason, Partition, PartitionError};
use crate::server::kafka::auth::{MetadataView, TopicRef};

/// Maximum number of rejected partitions that are logged for one request, which may name thousands of them.
const MAX_LOGGED_REJECTIONS: u8 = 10;

/// Returns this broker's replica of the topic's partition.
pub fn partition(context: &RequestContext, topic: &Topic, index: i32) -> Result<Arc<Partition>, PartitionError> {
    let index = PartitionIndex(index);
    topic.partition(index).ok_or(PartitionError::UnknownTopicOrPartition)?;
    context.listener_context().raw_broker().partition(topic.id, index)
}

/// Requests a checkpoint of the disk that has this broker's replica.
pub(crate) fn request_checkpoint(context: &RequestContext, partition: &Arc<Partition>) -> PendingCheckpoint {
    context.listener_context().raw_broker().request_checkpoint(partition)
}

/// Records that the client may now get a position in the partition, which makes it unsafe to replace the topic. Fails
/// if a restore has reserved the replica. The response must then have no records or offsets of it.
///
/// Most requests of the admin port do not count. They only show offsets, or commit nothing and stop reading when the
/// name passes to another topic (`client/reader.rs`).
pub(crate) fn admit_reader(context: &RequestContext, partition: &Partition) -> Result<(), PartitionError> {
    let listener = context.listener_context();
    if listener.takes_positions { listener.raw_broker().admit_consumer(partition) } else { Ok(()) }
}

/// Looks up a topic and its partition in one step, for handlers that access each partition once.
pub fn find(context: &RequestContext, topic: TopicRef<'_>, index: i32) -> Result<Arc<Partition>, PartitionError> {
    partition(context, context.view().topic(topic)?, index)
}

/// Returns the code for a partition error, and logs the details of the first few errors in each request.
pub(crate) fn report_error(context: &RequestContext, topic: &str, index: i32, error: &PartitionError) -> ErrorCode {
    if context.logged_errors.get() == MAX_LOGGED_REJECTIONS {
        return error.code();
    }
    context.logged_errors.update(|count| count + 1);
    error.logged_code(context.header.api, context.client_id(), topic, index)
}

/// Returns the code for a failed topic lookup, which is INVALID_TOPIC_EXCEPTION if the name is not a legal one.
pub(crate) fn topic_error_code(name: &str, error: &PartitionError) -> ErrorCode {
    match error {
        PartitionError::UnknownTopicOrPartition if check_name(name).is_err() => ErrorCode::InvalidTopicException,
        error => error.code(),
    }
}

/// Checks the client's leader epoch against the partition's.
pub(crate) fn check_epoch(partition: &Partition, client_epoch: Option<LeaderEpoch>) -> Result<(), PartitionError> {
    // If this broker is not the leader, the partition operation itself returns the error.
    let Some(current) = partition.epoch_if_leader() else { return Ok(()) };
    match client_epoch {
        Some(epoch) if epoch < current => Err(PartitionError::FencedLeaderEpoch { current }),
        Some(epoch) if epoch > current => Err(PartitionError::UnknownLeaderEpoch { current }),
        _ => Ok(()),
    }
}

/// Returns the replicas that are marked offline, or whose broker is fenced or unregistered.
pub(crate) fn offline_replicas(view: &MetadataView, partition: &PartitionMetadata) -> Vec<i32> {
    let is_down = |node: NodeId| view.nodes().get(node).is_none_or(Node::is_fenced);
    let is_offline = |slot: usize, node: NodeId| partition.state.offline.contains(slot) || is_down(node);
    let replicas = partition.replicas.iter().enumerate();
    replicas.filter(|(slot, node)| is_offline(*slot, **node)).map(|(_, node)| node.0).collect()
}

/// The leader endpoints collected for one response.
pub(crate) struct LeaderHints<'a> {
    context: &'a RequestContext,
    view: &'a MetadataView,
    endpoints: Vec<Endpoint>,
}

impl<'a> LeaderHints<'a> {
    pub fn new(context: &'a RequestContext, view: &'a MetadataView) -> Self {
        Self { context, view, endpoints: Vec::new() }
    }

    /// Returns the current leader, if it is known and `error` means that the client's leader is out of date.
    pub fn leader(
        &mut self,
        topic: TopicId,
        index: PartitionIndex,
        error: &PartitionError,
    ) -> Option<(NodeId, LeaderEpoch)> {
        let known = match error {
            // The metadata names this broker as the leader, but another broker may have replaced it.
            PartitionError::NotLeader { reason: NotLeaderReason::Isolated | NotLeaderReason::Unconfirmed, .. } => {
                return None;
            }
            // The client has come to the right broker.
            PartitionError::NotLeader { reason: NotLeaderReason::Reserved, .. } => return None,
            PartitionError::NotLeader { leader, .. } => *leader,
            PartitionError::FencedLeaderEpoch { .. } => None,
            _ => return None,
        };
        self.add_endpoint(known.or_else(|| self.metadata_leader(topic, index))?)
    }

    /// Adds the leader's endpoint to the response. Returns `None` if clients cannot reach the leader.
    fn add_endpoint(&mut self, (leader, epoch): (NodeId, LeaderEpoch)) -> Option<(NodeId, LeaderEpoch)> {
        let endpoint = self.context.endpoint(self.view.nodes().get(leader)?)?;
        if self.endpoints.iter().all(|known| known.node != leader) {
            self.endpoints.push(endpoint);
        }
        Some((leader, epoch))
    }

    /// Returns the endpoints of all leaders that this response redirects the client to.
    pub fn into_endpoints(self) -> Vec<Endpoint> {
        self.endpoints
    }

    fn metadata_leader(&self, topic: TopicId, index: PartitionIndex) -> Option<(NodeId, LeaderEpoch)> {
        let state = &self.view.topic_by_id(topic)?.partition(index)?.state;
        Some((state.leader?, state.leader_epoch))
    }
}
