//! OffsetForLeaderEpoch (23), versions 2-4. Where a leader epoch ended: how a reader finds out that what it has read
//! was truncated meanwhile (KIP-320).
//!
//! Returns the largest epoch of this log that is not above the one asked for, and its end offset. For an epoch older
//! than all in the log it returns the start of the first known one: -1 would make Java's consumers believe that what
//! they have read was truncated. -1 and -1 mean only that there has been no leader in such an epoch yet. Consumers
//! treat that as a truncation, so the controller must confirm the leadership first (`broker/metadata_sync.rs`).
//!
//! Answers: FENCED_LEADER_EPOCH, UNKNOWN_LEADER_EPOCH, NOT_LEADER_OR_FOLLOWER, UNKNOWN_TOPIC_OR_PARTITION.

use std::rc::Rc;

use crate::base::ids::LeaderEpoch;
use crate::log::EpochEnd;
use crate::partition::PartitionError;
use crate::server::kafka::access::{Named, Needs, Operation};
use crate::server::kafka::numbers;
use crate::server::kafka::partitions;
use crate::server::kafka::request_context::RequestContext;
use crate::wire::Text;
use crate::wire::messages::offset_for_leader_epoch::{
    EpochEndOffset, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, OffsetForLeaderPartition,
    OffsetForLeaderTopicResult,
};

pub const NEEDS: Needs = Needs::topic(Operation::Describe);

pub fn answer(
    context: Rc<RequestContext>,
    request: OffsetForLeaderEpochRequest,
) -> impl Future<Output = OffsetForLeaderEpochResponse> {
    let has_unknown_epoch = request
        .topics
        .iter()
        .any(|topic| topic.partitions.iter().any(|wanted| matches!(look_up(&context, &topic.topic, wanted), Ok(None))));
    // The usual response is built at once, so that it does not see appends from later requests on the connection.
    let immediate = (!has_unknown_epoch).then(|| response(&context, &request, false));
    async move {
        match immediate {
            Some(response) => response,
            None => {
                let is_confirmed = context.sync_metadata().await;
                response(&context, &request, is_confirmed)
            }
        }
    }
}

fn response(
    context: &RequestContext,
    request: &OffsetForLeaderEpochRequest,
    is_confirmed: bool,
) -> OffsetForLeaderEpochResponse {
    let topics = request.topics.iter().map(|topic| OffsetForLeaderTopicResult {
        partitions: topic.partitions.iter().map(|wanted| end(context, &topic.topic, wanted, is_confirmed)).collect(),
        topic: topic.topic.clone(),
        ..Default::default()
    });
    OffsetForLeaderEpochResponse { topics: topics.collect(), ..Default::default() }
}

/// Returns where the requested epoch ends, or `None` if this leader does not know the epoch.
fn look_up(
    context: &RequestContext,
    topic: &Text,
    wanted: &OffsetForLeaderPartition,
) -> Result<Option<EpochEnd>, PartitionError> {
    let partition = partitions::find(context, Named::Name(topic), wanted.partition)?;
    partition.epoch_end(numbers::epoch(wanted.current_leader_epoch), LeaderEpoch(wanted.leader_epoch))
}

fn end(
    context: &RequestContext,
    topic: &Text,
    wanted: &OffsetForLeaderPartition,
    is_confirmed: bool,
) -> EpochEndOffset {
    let unknown = EpochEndOffset { partition: wanted.partition, ..Default::default() };
    let end = match look_up(context, topic, wanted) {
        Ok(None) if !is_confirmed => Err(PartitionError::UNCONFIRMED_LEADER),
        end => end,
    };
    match end.map(|end| end.filter(|end| end.epoch.0 >= 0)) {
        Ok(Some(end)) => EpochEndOffset { leader_epoch: end.epoch.0, end_offset: end.end.0, ..unknown },
        Ok(None) => unknown,
        Err(error) => {
            let error_code = partitions::refusal(context, topic, wanted.partition, &error);
            EpochEndOffset { error_code, ..unknown }
        }
    }
}
