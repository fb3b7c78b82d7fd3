//! ListOffsets (2), versions 1-11. The offset for a timestamp, or for a special position in the log.
//!
//! Special positions: -1 the end that the isolation level may read, -2 the start, -3 the record with the largest
//! timestamp (7+), -4 the local start (8+), which is the start; -5 and -6 are about tiered storage (9+, 11+), where
//! there is nothing. A timestamp finds the first record at or after it, on a worker, because it reads the log. What is
//! not found is answered with offset -1 and no error.
//!
//! Some clients reset a position that lies beyond the reported end. So the broker first tries to find out whether it
//! has been replaced as leader (`broker/metadata_sync.rs`), and a leader that is cut off reports only the start.
//!
//! Answers: UNSUPPORTED_VERSION to a position that the version does not know; FENCED_LEADER_EPOCH,
//! UNKNOWN_LEADER_EPOCH; OFFSET_NOT_AVAILABLE from a leader that does not know the end yet (KIP-207);
//! NOT_LEADER_OR_FOLLOWER, UNKNOWN_TOPIC_OR_PARTITION; INVALID_REQUEST to a partition that is named twice, as in Kafka.

use std::rc::Rc;
use std::sync::Arc;

use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, Offset};
use crate::log::Found;
use crate::partition::{Isolation, Partition, PartitionError};
use crate::server::kafka::access::{Named, Needs, Operation};
use crate::server::kafka::numbers;
use crate::server::kafka::partitions;
use crate::server::kafka::repeated::repeated;
use crate::server::kafka::request_context::RequestContext;
use crate::wire::ErrorCode;
use crate::wire::messages::list_offsets::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
    ListOffsetsTopicResponse,
};

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;

pub const NEEDS: Needs = Needs::topic(Operation::Describe);

pub fn answer(context: Rc<RequestContext>, request: ListOffsetsRequest) -> impl Future<Output = ListOffsetsResponse> {
    let refreshed = context.refresh_metadata();
    async move {
        refreshed.await;
        list(&context, request).await
    }
}

async fn list(context: &RequestContext, request: ListOffsetsRequest) -> ListOffsetsResponse {
    let isolation = numbers::isolation(request.isolation_level);
    let duplicates = repeated(
        request
            .topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(|it| (topic.name.clone(), it.partition_index))),
    );
    let mut topics = Vec::with_capacity(request.topics.len());
    for ListOffsetsTopic { name, partitions, .. } in request.topics {
        let mut responses = Vec::with_capacity(partitions.len());
        for wanted in partitions {
            if duplicates.contains(&(name.clone(), wanted.partition_index)) {
                let (partition_index, error_code) = (wanted.partition_index, ErrorCode::InvalidRequest);
                responses.push(ListOffsetsPartitionResponse { partition_index, error_code, ..Default::default() });
                continue;
            }
            let partition = partitions::find(context, Named::Name(&name), wanted.partition_index);
            responses.push(response(context, &name, partition, &wanted, isolation).await);
        }
        topics.push(ListOffsetsTopicResponse { name, partitions: responses, ..Default::default() });
    }
    ListOffsetsResponse { topics, ..Default::default() }
}

async fn response(
    context: &RequestContext,
    topic: &str,
    partition: Result<Arc<Partition>, PartitionError>,
    wanted: &ListOffsetsPartition,
    isolation: Isolation,
) -> ListOffsetsPartitionResponse {
    let unknown = ListOffsetsPartitionResponse { partition_index: wanted.partition_index, ..Default::default() };
    if context.version() < first_version(wanted.timestamp) {
        return ListOffsetsPartitionResponse { error_code: ErrorCode::UnsupportedVersion, ..unknown };
    }
    let found = match partition {
        Ok(partition) => look_up(context, &partition, wanted, isolation).await,
        Err(error) => Err(error),
    };
    match found {
        Ok(None) => unknown,
        Ok(Some(Found { offset, timestamp, leader_epoch })) => ListOffsetsPartitionResponse {
            timestamp: timestamp.0,
            offset: offset.0,
            leader_epoch: leader_epoch.0,
            ..unknown
        },
        Err(error) => {
            let error_code = partitions::refusal(context, topic, wanted.partition_index, &error);
            ListOffsetsPartitionResponse { error_code, ..unknown }
        }
    }
}

/// The first version in which this timestamp may be asked for.
fn first_version(timestamp: i64) -> i16 {
    match timestamp {
        MAX_TIMESTAMP => 7,
        EARLIEST_LOCAL => 8,
        LATEST_TIERED => 9,
        EARLIEST_PENDING_UPLOAD => 11,
        unknown if unknown < EARLIEST_PENDING_UPLOAD => i16::MAX,
        _ => 1,
    }
}

async fn look_up(
    context: &RequestContext,
    partition: &Partition,
    wanted: &ListOffsetsPartition,
    isolation: Isolation,
) -> Result<Option<Found>, PartitionError> {
    partitions::check_epoch(partition, numbers::epoch(wanted.current_leader_epoch))?;
    let place =
        |(offset, leader_epoch): (Offset, LeaderEpoch)| Some(Found { offset, timestamp: WallMillis(-1), leader_epoch });
    match wanted.timestamp {
        LATEST => partition.latest(isolation).map(place),
        EARLIEST | EARLIEST_LOCAL => partition.earliest().map(place),
        LATEST_TIERED | EARLIEST_PENDING_UPLOAD => Ok(None),
        MAX_TIMESTAMP => match partition.max_timestamp()? {
            Some(largest) => search(context, partition, largest, isolation).await,
            None => Ok(None),
        },
        time => search(context, partition, WallMillis(time), isolation).await,
    }
}

async fn search(
    context: &RequestContext,
    partition: &Partition,
    time: WallMillis,
    isolation: Isolation,
) -> Result<Option<Found>, PartitionError> {
    let (search, end) = partition.search_timestamp(time, isolation)?;
    let found = context.listener_context().cold_reads.call(move || search.run()).await?;
    Ok(found.filter(|found| found.offset < end)) // beyond it there is nothing for this reader yet
}
