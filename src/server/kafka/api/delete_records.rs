//! DeleteRecords (21), versions 0-2. Moves the log start of partitions led here; -1 stands for the high watermark.
//!
//! Waits until every replica that is alive has moved its log start, at most `timeout_ms`; disk space is freed once a
//! whole segment is deleted. Deleting records that are deleted already is no error.
//!
//! Answers: POLICY_VIOLATION on a topic whose cleanup.policy is without delete; OFFSET_OUT_OF_RANGE past the high
//! watermark; NOT_LEADER_OR_FOLLOWER, UNKNOWN_TOPIC_OR_PARTITION; REQUEST_TIMED_OUT, although it may yet happen;
//! INVALID_REQUEST to a partition that is named twice.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::base::ids::Offset;
use crate::partition::{Deleted, NotLeaderReason, Partition, PartitionError};
use crate::server::kafka::access::{Named, Needs, Operation};
use crate::server::kafka::partitions;
use crate::server::kafka::repeated::repeated;
use crate::server::kafka::request_context::RequestContext;
use crate::wire::ErrorCode;
use crate::wire::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsPartitionResult, DeleteRecordsRequest, DeleteRecordsResponse,
    DeleteRecordsTopicResult,
};

const HIGH_WATERMARK: i64 = -1;

/// A partition's index, and its deletion under way or the error it already had.
type Deleting = (i32, Result<(Arc<Partition>, Deleted), ErrorCode>);

pub const NEEDS: Needs = Needs::topic(Operation::Delete);

pub async fn answer(context: Rc<RequestContext>, request: DeleteRecordsRequest) -> DeleteRecordsResponse {
    let deadline = Instant::now() + Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
    let duplicates = repeated(
        request
            .topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(|it| (topic.name.clone(), it.partition_index))),
    );
    // All deletions are started before the first is waited for.
    let begun: Vec<_> = request
        .topics
        .into_iter()
        .map(|topic| {
            let delete = |wanted: &DeleteRecordsPartition| {
                if duplicates.contains(&(topic.name.clone(), wanted.partition_index)) {
                    return (wanted.partition_index, Err(ErrorCode::InvalidRequest));
                }
                let found = partitions::find(&context, Named::Name(&topic.name), wanted.partition_index);
                begin(found, wanted, |error| partitions::refusal(&context, &topic.name, wanted.partition_index, &error))
            };
            let partitions: Vec<Deleting> = topic.partitions.iter().map(delete).collect();
            (topic.name, partitions)
        })
        .collect();
    let mut topics = Vec::with_capacity(begun.len());
    for (name, begun) in begun {
        let mut partitions = Vec::with_capacity(begun.len());
        for deleting in begun {
            partitions.push(finish(&context, &name, deleting, deadline).await);
        }
        topics.push(DeleteRecordsTopicResult { name, partitions, ..Default::default() });
    }
    DeleteRecordsResponse { topics, ..Default::default() }
}

fn begin(
    partition: Result<Arc<Partition>, PartitionError>,
    wanted: &DeleteRecordsPartition,
    refusal: impl Fn(PartitionError) -> ErrorCode,
) -> Deleting {
    let delete = |partition: Arc<Partition>| {
        if partition.settings().keep.delete.is_none() {
            return Err(ErrorCode::PolicyViolation);
        }
        let offset = match wanted.offset {
            HIGH_WATERMARK => None,
            offset if offset < 0 => return Err(ErrorCode::OffsetOutOfRange),
            offset => Some(Offset(offset)),
        };
        let deleted = partition.delete_before(offset).map_err(&refusal)?;
        Ok((partition, deleted))
    };
    (wanted.partition_index, partition.map_err(&refusal).and_then(delete))
}

async fn finish(
    context: &RequestContext,
    topic: &str,
    (partition_index, begun): Deleting,
    deadline: Instant,
) -> DeleteRecordsPartitionResult {
    let result = DeleteRecordsPartitionResult { partition_index, low_watermark: -1, ..Default::default() };
    let (partition, deleted) = match begun {
        Ok(begun) => begun,
        Err(error_code) => return DeleteRecordsPartitionResult { error_code, ..result },
    };
    let outcome = match deleted.everywhere {
        None => Ok(()),
        Some(everywhere) => match timeout_at(deadline, everywhere).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) => Err(PartitionError::NotLeader { leader: None, reason: NotLeaderReason::Removed }),
            Err(_) => Err(PartitionError::RequestTimedOut),
        },
    };
    let refusal = |error| partitions::refusal(context, topic, partition_index, &error);
    let error_code = outcome.map_or_else(refusal, |()| ErrorCode::None);
    match partition.low_watermark() {
        Ok(low) if !error_code.is_error() => DeleteRecordsPartitionResult { low_watermark: low.0, ..result },
        _ => DeleteRecordsPartitionResult { error_code, ..result },
    }
}
