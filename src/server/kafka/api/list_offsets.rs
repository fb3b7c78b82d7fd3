//! ListOffsets (2), versions 1-11. Returns the offset for a timestamp or for a special position in the log.
//!
//! For a timestamp, a worker searches the log for the first record at or after that time. No match yields offset -1 and
//! no error. Negative timestamps are the special positions: -1 is the readable end for the isolation level, -2 the log
//! start, -3 the record with the largest timestamp (v7+), and -4 the local log start (v8+). -5 (v9+) is the last
//! offset in remote storage, and -6 (v11+) the first that has yet to be uploaded. Neither matches without tiering.
//!
//! Some clients reset their position if it is beyond the reported end. The broker therefore first checks whether it has
//! been replaced as leader (`broker/controller_client/metadata_feed.rs`), and an isolated leader reports only the log
//! start.
//!
//! Errors:
//! - UNSUPPORTED_VERSION for a special position that the request version does not support.
//! - OFFSET_NOT_AVAILABLE if the leader does not know the end offset yet (KIP-207).
//! - KAFKA_STORAGE_ERROR if a search needs remote storage, which fails or does not respond within a few seconds.
//! - NOT_LEADER_OR_FOLLOWER instead of an offset above 0, while a restore has reserved the replica.
//! - FENCED_LEADER_EPOCH, UNKNOWN_LEADER_EPOCH, NOT_LEADER_OR_FOLLOWER, UNKNOWN_TOPIC_OR_PARTITION.
//! - INVALID_REQUEST if a partition is listed twice, as in Kafka.

use std::rc::Rc;
use std::sync::Arc;

use futures_util::{StreamExt, stream};

use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, Offset};
use crate::base::ledger::Owner;
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::list_offsets::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
    ListOffsetsTopicResponse,
};
use crate::log::TimestampMatch;
use crate::partition::{Isolation, Partition, PartitionError};
use crate::server::kafka::auth::{Operation, Permission, TopicRef};
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::fields::find_duplicates;
use crate::server::kafka::request::{fields, partitions};

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;

/// The number of one request's searches in remote storage that run at once. Each takes several round trips.
const MAX_REMOTE_SEARCHES: usize = 256;

pub(crate) const NEEDS: Permission = Permission::topic(Operation::Describe);

pub(crate) fn handle(
    context: Rc<RequestContext>,
    request: ListOffsetsRequest,
) -> impl Future<Output = ListOffsetsResponse> {
    let refreshed = context.refresh_metadata();
    async move {
        refreshed.await;
        list(&context, request).await
    }
}

async fn list(context: &RequestContext, request: ListOffsetsRequest) -> ListOffsetsResponse {
    let isolation = fields::parse_isolation(request.isolation_level);
    let keys = request.topics.iter().flat_map(|topic| topic.partitions.iter().map(|it| (&topic.name, it)));
    let duplicates = find_duplicates(keys.map(|(name, partition)| (name.clone(), partition.partition_index)));
    let mut topics = Vec::with_capacity(request.topics.len());
    let mut remote_searches = Vec::new();
    for ListOffsetsTopic { name, partitions, .. } in request.topics {
        let mut responses = Vec::with_capacity(partitions.len());
        for query in partitions {
            let partition = partitions::find(context, TopicRef::Name(&name), query.partition_index);
            let rejection = if matches!(partition, Err(PartitionError::TopicUnauthorized)) {
                Some(ErrorCode::TopicAuthorizationFailed)
            } else {
                duplicates.contains(&(name.clone(), query.partition_index)).then_some(ErrorCode::InvalidRequest)
            };
            if let Some(error_code) = rejection {
                let partition_index = query.partition_index;
                responses.push(ListOffsetsPartitionResponse { partition_index, error_code, ..Default::default() });
                continue;
            }
            let is_search = query.timestamp >= 0 || query.timestamp == MAX_TIMESTAMP;
            if is_search && partition.as_ref().is_ok_and(|partition| partition.has_remote_only_records()) {
                remote_searches.push(((topics.len(), responses.len()), name.clone(), partition, query));
                responses.push(ListOffsetsPartitionResponse::default());
                continue;
            }
            responses.push(list_partition(context, &name, partition, &query, isolation).await);
        }
        topics.push(ListOffsetsTopicResponse { name, partitions: responses, ..Default::default() });
    }

    let searches = remote_searches.into_iter().map(|(place, name, partition, query)| async move {
        (place, Box::pin(list_partition(context, &name, partition, &query, isolation)).await)
    });
    let mut searches = stream::iter(searches).buffer_unordered(MAX_REMOTE_SEARCHES);
    while let Some(((topic_index, partition_index), response)) = searches.next().await {
        topics[topic_index].partitions[partition_index] = response;
    }
    ListOffsetsResponse { topics, ..Default::default() }
}

async fn list_partition(
    context: &RequestContext,
    topic: &str,
    partition: Result<Arc<Partition>, PartitionError>,
    query: &ListOffsetsPartition,
    isolation: Isolation,
) -> ListOffsetsPartitionResponse {
    let unknown = ListOffsetsPartitionResponse { partition_index: query.partition_index, ..Default::default() };
    if context.version() < min_version(query.timestamp) {
        return ListOffsetsPartitionResponse { error_code: ErrorCode::UnsupportedVersion, ..unknown };
    }
    let found = match partition {
        Ok(partition) => {
            let found = find_offset(&partition, query, isolation, context.client.owner()).await;

            // The offset may become a consumer's position. From offset 0, it would skip nothing in any topic.
            if matches!(&found, Ok(Some(position)) if position.offset.0 > 0) {
                partitions::admit_reader(context, &partition).and(found)
            } else {
                found
            }
        }
        Err(error) => Err(error),
    };
    match found {
        Ok(None) => unknown,
        Ok(Some(TimestampMatch { offset, timestamp, leader_epoch })) => ListOffsetsPartitionResponse {
            timestamp: timestamp.0,
            offset: offset.0,
            leader_epoch: leader_epoch.0,
            ..unknown
        },
        Err(error) => {
            let error_code = partitions::report_error(context, topic, query.partition_index, &error);
            ListOffsetsPartitionResponse { error_code, ..unknown }
        }
    }
}

/// Returns the first request version that supports this timestamp value.
fn min_version(timestamp: i64) -> i16 {
    match timestamp {
        MAX_TIMESTAMP => 7,
        EARLIEST_LOCAL => 8,
        LATEST_TIERED => 9,
        EARLIEST_PENDING_UPLOAD => 11,
        unknown if unknown < EARLIEST_PENDING_UPLOAD => i16::MAX,
        _ => 1,
    }
}

async fn find_offset(
    partition: &Partition,
    query: &ListOffsetsPartition,
    isolation: Isolation,
    owner: &Owner,
) -> Result<Option<TimestampMatch>, PartitionError> {
    partitions::check_epoch(partition, fields::parse_epoch(query.current_leader_epoch))?;
    let to_found = |(offset, leader_epoch): (Offset, LeaderEpoch)| {
        Some(TimestampMatch { offset, timestamp: WallMillis(-1), leader_epoch })
    };
    match query.timestamp {
        LATEST => partition.latest_offset(isolation).map(to_found),
        EARLIEST => partition.earliest_offset().map(to_found),
        EARLIEST_LOCAL => partition.earliest_local_offset().map(to_found),
        LATEST_TIERED => Ok(partition.latest_tiered_offset()?.and_then(to_found)),
        EARLIEST_PENDING_UPLOAD => Ok(partition.earliest_pending_offset()?.and_then(to_found)),
        MAX_TIMESTAMP => match partition.find_max_timestamp(owner).await? {
            Some(largest) => partition.find_timestamp(largest, isolation, owner).await,
            None => Ok(None),
        },
        time => partition.find_timestamp(WallMillis(time), isolation, owner).await,
    }
}
