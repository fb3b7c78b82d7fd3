//! OffsetForLeaderEpoch (23), versions 2-4. Returns an epoch's end offset, for truncation detection (KIP-320).
//!
//! The result is the log's largest epoch that does not exceed the requested one, with its end offset. If the requested
//! epoch precedes every epoch in the log, the offset is the start of the log's first epoch, because Java consumers
//! treat -1 as a truncation. Epoch and offset are -1 only if the requested epoch has had no leader yet and the
//! controller has confirmed this broker's leadership (`broker/controller_client/metadata_feed.rs`).
//!
//! An epoch of another topic with the same name ends at the start of the log (`metadata/foreign_epochs.rs`). The result
//! -1 would not be safe. librdkafka then resets to the earliest offset, but if it had also started there, it takes that
//! for no change and keeps its position.
//!
//! Errors: FENCED_LEADER_EPOCH, UNKNOWN_LEADER_EPOCH, NOT_LEADER_OR_FOLLOWER, UNKNOWN_TOPIC_OR_PARTITION, and
//! KAFKA_STORAGE_ERROR if only remote storage knows the epoch, and fails or does not respond within a few seconds.

use std::rc::Rc;
use std::sync::Arc;

use crate::base::ids::LeaderEpoch;
use crate::kafka_wire::Text;
use crate::kafka_wire::messages::offset_for_leader_epoch::{
    EpochEndOffset, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, OffsetForLeaderPartition,
    OffsetForLeaderTopicResult,
};
use crate::log::LogEpochEnd;
use crate::partition::{Partition, PartitionError};
use crate::server::kafka::auth::{MetadataView, Operation, Permission, Resource, TopicRef};
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::{fields, partitions};

pub(crate) const NEEDS: Permission = Permission::topic(Operation::Describe);

pub(crate) fn handle(
    context: Rc<RequestContext>,
    request: OffsetForLeaderEpochRequest,
) -> impl Future<Output = OffsetForLeaderEpochResponse> {
    let mut has_unknown_epoch = false;
    let mut loading = Vec::new();
    for topic in &request.topics {
        for query in &topic.partitions {
            match find_epoch_end(&context, &topic.topic, query) {
                Ok(None) => has_unknown_epoch = true,
                Err(PartitionError::RemotePending) => loading.extend(find_partition(&context, &topic.topic, query)),
                _ => {}
            }
        }
    }

    // Build the response now if possible, so that it does not reflect appends from later requests on this connection.
    let immediate = (!has_unknown_epoch && loading.is_empty()).then(|| build_response(&context, &request, false));
    async move {
        match immediate {
            Some(response) => response,
            None => {
                Box::pin(Partition::wait_for_segment_lists(loading)).await;
                let is_confirmed = has_unknown_epoch && context.sync_metadata().await;
                build_response(&context, &request, is_confirmed)
            }
        }
    }
}

fn build_response(
    context: &RequestContext,
    request: &OffsetForLeaderEpochRequest,
    is_confirmed: bool,
) -> OffsetForLeaderEpochResponse {
    let topics = request.topics.iter().map(|topic| {
        let partitions =
            topic.partitions.iter().map(|it| to_end_offset(context, &topic.topic, it, is_confirmed)).collect();
        OffsetForLeaderTopicResult { partitions, topic: topic.topic.clone(), ..Default::default() }
    });
    OffsetForLeaderEpochResponse { topics: topics.collect(), ..Default::default() }
}

fn authorized_view(context: &RequestContext) -> MetadataView {
    let is_broker = context.access().is_granted(Operation::ClusterAction, Resource::Cluster);
    context.view_with(if is_broker { Permission::cluster(Operation::ClusterAction) } else { NEEDS })
}

fn find_partition(context: &RequestContext, topic: &Text, query: &OffsetForLeaderPartition) -> Option<Arc<Partition>> {
    let view = authorized_view(context);
    let topic = view.topic(TopicRef::Name(topic)).ok()?;
    partitions::partition(context, topic, query.partition).ok()
}

/// Returns where the requested epoch ends, or `None` if this leader does not know the epoch.
fn find_epoch_end(
    context: &RequestContext,
    topic: &Text,
    query: &OffsetForLeaderPartition,
) -> Result<Option<LogEpochEnd>, PartitionError> {
    let view = authorized_view(context);
    let topic = view.topic(TopicRef::Name(topic))?;
    let partition = partitions::partition(context, topic, query.partition)?;
    let current = fields::parse_epoch(query.current_leader_epoch);
    let epoch = LeaderEpoch(query.leader_epoch);
    if topic.foreign_epochs.contains(epoch) {
        return partition.foreign_epoch_end(current).map(Some);
    }
    partition.epoch_end(current, epoch)
}

fn to_end_offset(
    context: &RequestContext,
    topic: &Text,
    query: &OffsetForLeaderPartition,
    is_confirmed: bool,
) -> EpochEndOffset {
    let unknown = EpochEndOffset { partition: query.partition, ..Default::default() };
    let end = match find_epoch_end(context, topic, query) {
        Ok(None) if !is_confirmed => Err(PartitionError::UNCONFIRMED_LEADER),
        end => end,
    };
    match end.map(|end| end.filter(|end| end.epoch.0 >= 0)) {
        Ok(Some(end)) => EpochEndOffset { leader_epoch: end.epoch.0, end_offset: end.end.0, ..unknown },
        Ok(None) => unknown,
        Err(error) => {
            let error_code = partitions::report_error(context, topic, query.partition, &error);
            EpochEndOffset { error_code, ..unknown }
        }
    }
}
