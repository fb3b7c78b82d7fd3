//! DeleteRecords (21), versions 0-2. Advances the log start offset on the leader. Offset -1 means the high watermark.
//!
//! The handler waits up to `timeout_ms` for every live replica to advance its log start offset. Disk space is freed
//! only when an entire segment is deleted. Deleting records that are already deleted is not an error.
//!
//! The start of a tiered partition is in the metadata, so the handler also waits for the controller, but not the store.
//! The deletion must also survive a loss of the metadata, so this broker's checkpoint has it before the response (T6).
//!
//! Errors:
//! - POLICY_VIOLATION if `cleanup.policy` does not include `delete`; OFFSET_OUT_OF_RANGE beyond the high watermark.
//! - POLICY_VIOLATION for a mirrored topic; NOT_ENOUGH_REPLICAS while it is being promoted, or if no controller
//!   confirms that it is still mirrored.
//! - NOT_LEADER_OR_FOLLOWER, UNKNOWN_TOPIC_OR_PARTITION; INVALID_REQUEST if a partition is listed twice.
//! - REQUEST_TIMED_OUT, although the deletion may still complete.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::base::ids::Offset;
use crate::broker::PendingCheckpoint;
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsPartitionResult, DeleteRecordsRequest, DeleteRecordsResponse,
    DeleteRecordsTopicResult,
};
use crate::partition::{DeleteResult, NotLeaderReason, Partition, PartitionError};
use crate::server::kafka::auth::{Operation, Permission, TopicRef};
use crate::server::kafka::request::context::RequestContext;
use crate::server::kafka::request::fields::find_duplicates;
use crate::server::kafka::request::partitions;

const HIGH_WATERMARK: i64 = -1;

/// A partition's index, paired with the state of its deletion.
type PendingDelete = (i32, Deletion);

enum Deletion {
    Started(Arc<Partition>, DeleteResult),
    /// The partition has refused because of a mirror, whose promotion this broker may have missed.
    Mirrored(Arc<Partition>),
    Failed(ErrorCode),
}

pub(crate) const NEEDS: Permission = Permission::topic(Operation::Delete);

pub(crate) async fn handle(context: Rc<RequestContext>, request: DeleteRecordsRequest) -> DeleteRecordsResponse {
    let deadline = Instant::now() + Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
    let keys = request.topics.iter().flat_map(|topic| topic.partitions.iter().map(|it| (&topic.name, it)));
    let duplicates = find_duplicates(keys.map(|(name, partition)| (name.clone(), partition.partition_index)));
    // Start all deletions before waiting for any of them.
    let started: Vec<_> = request
        .topics
        .into_iter()
        .map(|topic| {
            let delete = |item: &DeleteRecordsPartition| {
                if duplicates.contains(&(topic.name.clone(), item.partition_index)) {
                    return (item.partition_index, Deletion::Failed(ErrorCode::InvalidRequest));
                }
                let found = partitions::find(&context, TopicRef::Name(&topic.name), item.partition_index);
                let to_code = |error: PartitionError| {
                    partitions::report_error(&context, &topic.name, item.partition_index, &error)
                };
                (item.partition_index, start(found, item, to_code))
            };
            let partitions: Vec<PendingDelete> = topic.partitions.iter().map(delete).collect();
            (topic.name, partitions)
        })
        .collect();

    let is_mirrored = |(_, deletion): &PendingDelete| matches!(deletion, Deletion::Mirrored(_));
    let needs_sync = started.iter().any(|(_, partitions)| partitions.iter().any(is_mirrored));
    let is_current = needs_sync && Box::pin(context.sync_metadata_together()).await;

    let mut topics = Vec::with_capacity(started.len());
    let mut checkpoints = Vec::new();
    for (name, started) in started {
        let mut partitions = Vec::with_capacity(started.len());
        for pending in started {
            let (result, checkpoint) = finish(&context, &name, pending, is_current, deadline).await;
            checkpoints.extend(checkpoint.map(|checkpoint| (topics.len(), partitions.len(), checkpoint)));
            partitions.push(result);
        }
        topics.push(DeleteRecordsTopicResult { name, partitions, ..Default::default() });
    }

    // Wait only now, so that the partitions on a disk share its checkpoints.
    for (topic, partition, checkpoint) in checkpoints {
        if timeout_at(deadline, checkpoint.written()).await.is_err() {
            let result = &mut topics[topic].partitions[partition];
            result.error_code = ErrorCode::RequestTimedOut;
            result.low_watermark = -1;
        }
    }
    DeleteRecordsResponse { topics, ..Default::default() }
}

fn start(
    partition: Result<Arc<Partition>, PartitionError>,
    item: &DeleteRecordsPartition,
    to_code: impl Fn(PartitionError) -> ErrorCode,
) -> Deletion {
    let partition = match partition {
        Ok(partition) => partition,
        Err(error) => return Deletion::Failed(to_code(error)),
    };
    if partition.settings().cleanup.delete.is_none() {
        return Deletion::Failed(ErrorCode::PolicyViolation);
    }
    let offset = match item.offset {
        HIGH_WATERMARK => None,
        offset if offset < 0 => return Deletion::Failed(ErrorCode::OffsetOutOfRange),
        offset => Some(Offset(offset)),
    };
    match partition.delete_before(offset) {
        Ok(deleted) => Deletion::Started(partition, deleted),
        Err(PartitionError::Mirrored { .. }) => Deletion::Mirrored(partition),
        Err(error) => Deletion::Failed(to_code(error)),
    }
}

/// Waits for the replicas. Returns the result, and the checkpoint on which it still depends.
async fn finish(
    context: &RequestContext,
    topic: &str,
    (partition_index, deletion): PendingDelete,
    is_current: bool,
    deadline: Instant,
) -> (DeleteRecordsPartitionResult, Option<PendingCheckpoint>) {
    let result = DeleteRecordsPartitionResult { partition_index, low_watermark: -1, ..Default::default() };
    let (partition, deleted) = match deletion {
        Deletion::Started(partition, deleted) => (partition, deleted),
        Deletion::Mirrored(partition) => {
            let error = partition.confirm_rejection(is_current);
            let error_code = partitions::report_error(context, topic, partition_index, &error);
            return (DeleteRecordsPartitionResult { error_code, ..result }, None);
        }
        Deletion::Failed(error_code) => return (DeleteRecordsPartitionResult { error_code, ..result }, None),
    };
    let outcome = match deleted.replicated {
        None => Ok(()),
        Some(replicated) => match timeout_at(deadline, replicated).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) => Err(PartitionError::NotLeader { leader: None, reason: NotLeaderReason::Removed }),
            Err(_) => Err(PartitionError::RequestTimedOut),
        },
    };
    let to_code = |error| partitions::report_error(context, topic, partition_index, &error);
    let error_code = outcome.map_or_else(to_code, |()| ErrorCode::None);
    let needs_checkpoint = !error_code.is_error() && deleted.needs_checkpoint;
    let checkpoint = needs_checkpoint.then(|| partitions::request_checkpoint(context, &partition));
    let result = match partition.low_watermark() {
        Ok(low) if !error_code.is_error() => DeleteRecordsPartitionResult { low_watermark: low.0, ..result },
        _ => DeleteRecordsPartitionResult { error_code, ..result },
    };
    (result, checkpoint)
}
