//! Compares the records of a segment list with those of the local log or of another list (T6).
//!
//! In one cluster, an offset and a leader epoch identify a record. A clone uses the same leader epochs for other
//! records. Histories that have diverged stay different, so the last batch that both have in the same epoch decides.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use crate::base::error::HintedError;
use crate::base::ids::{LeaderEpoch, Offset};
use crate::log::{EpochStart, LogRead, ReadRequest};
use crate::partition::PartitionError;
use crate::partition::state::Partition;
use crate::record::BatchHeader;
use crate::remote::{Bucket, PartitionKey, RemoteError, SegmentList};

/// How long a search waits for the partition's disk. Only a few replicas read the store at once.
const DISK_TIMEOUT: Duration = Duration::from_secs(30);

/// The result of a comparison at the last offset that two histories have in the same leader epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Agreement {
    SameUpTo(Offset),
    DifferentAt(Offset),
    /// They have no such offset, or its batch no longer exists.
    Unknown,
}

impl Agreement {
    fn of(offset: Offset, first: Option<BatchHeader>, second: Option<BatchHeader>) -> Self {
        let has_offset = |header: &BatchHeader| header.base_offset <= offset;
        let Some((first, second)) = first.filter(has_offset).zip(second.filter(has_offset)) else {
            return Self::Unknown;
        };

        // Each replica compacts by itself, which changes the CRC of a batch but not its offsets or its producer.
        let identity = |header: &BatchHeader| (header.base_offset, header.last_offset_delta, header.producer_id);
        let is_whole = |header: &BatchHeader| {
            i64::from(header.count) > i64::from(header.last_offset_delta) && header.delete_horizon().is_none()
        };
        let has_other_records = is_whole(&first) && is_whole(&second) && first.crc != second.crc;
        if has_other_records || identity(&first) != identity(&second) {
            return Self::DifferentAt(offset);
        }
        Self::SameUpTo(offset)
    }

    pub(super) fn confirms(self, offset: Offset) -> bool {
        matches!(self, Self::SameUpTo(last) if last >= offset)
    }
}

/// The batches of a replica.
pub(super) trait LocalBatches: Sync {
    /// Returns the header of the first batch that ends after `offset`.
    fn read_header(&self, offset: Offset) -> impl Future<Output = Result<Option<BatchHeader>, RemoteError>> + Send;

    /// See [`confirm_local_epoch`].
    fn confirm_epoch(&self, offset: Offset) -> impl Future<Output = Result<(), RemoteError>> + Send;
}

impl LocalBatches for Arc<Partition> {
    async fn read_header(&self, offset: Offset) -> Result<Option<BatchHeader>, RemoteError> {
        read_replica(self, move |replica| read_local_header(replica, offset)).await?.map_err(|reason| {
            RemoteError::Unavailable(format!("failed to read the local offset {offset} for a comparison: {reason}"))
        })
    }

    async fn confirm_epoch(&self, offset: Offset) -> Result<(), RemoteError> {
        let confirmed = read_replica(self, move |replica| confirm_local_epoch(replica, offset)).await?;
        confirmed.map(drop).map_err(|reason| RemoteError::Undecided(reason.to_string()))
    }
}

/// Runs `read` on a worker, because a hung write can hold the partition lock.
pub(super) async fn read_replica<T: Send + 'static>(
    partition: &Arc<Partition>,
    read: impl FnOnce(&Partition) -> T + Send + 'static,
) -> Result<T, RemoteError> {
    let replica = Arc::clone(partition);
    let worker = partition.export_worker();
    let result = timeout(DISK_TIMEOUT, worker.call(move || read(&replica))).await;
    result.map_err(|_| RemoteError::Unavailable("the partition's disk does not respond".to_owned()))
}

/// Checks the log's epochs against the first batch that ends after `offset`, where they conflict with the store.
/// Returns that batch's header. Blocks on disk I/O.
///
/// Either the log or the remote records are given up in a conflict, so the epoch file alone must not decide. It has no
/// checksum.
pub(super) fn confirm_local_epoch(partition: &Partition, offset: Offset) -> Result<BatchHeader, HintedError> {
    let doubt = |problem: &str| describe_doubt(offset, problem);
    let version = partition.lock().log.version();
    let header = read_local_header(partition, offset)
        .map_err(|error| doubt(&format!("its batch there cannot be read: {error}")))?
        .ok_or_else(|| doubt("its batch there is missing"))?;

    let state = partition.lock();
    let log = &state.log;
    if !log.is_unchanged_since(version) || offset < log.log_start() {
        return Err(doubt("the log has changed since"));
    }

    // Compaction may have removed the record at `offset`, and a later epoch may begin before the next one.
    if log.epoch_at(offset.max(header.base_offset)) != Some(header.leader_epoch) {
        let reason = doubt("its batch there has another epoch");
        partition.report_loss(&reason);
        return Err(reason);
    }
    Ok(header)
}

/// Returns the reason to wait if the log's batches do not confirm its conflict with the store at `offset`.
pub(super) fn describe_doubt(offset: Offset, problem: &str) -> HintedError {
    HintedError::new(format!(
        "the log's leader epochs conflict with the store at offset {offset}, but {problem}; if the partition keeps \
         waiting, see \"Repair a log whose leader epochs are in doubt\" in docs/store-claims.md"
    ))
}

/// Returns the header of the first batch that ends after `offset`, and reports any damage that the read finds.
fn read_local_header(partition: &Partition, offset: Offset) -> Result<Option<BatchHeader>, PartitionError> {
    let request = ReadRequest { from: offset, until: Offset(i64::MAX), max_bytes: 1, at_least_one: true };
    let (read, version) = {
        let mut state = partition.lock();
        (state.log.read(&request), state.log.version())
    };
    let slice = read.and_then(|read| match read {
        LogRead::Memory(slice) => Ok(slice),
        LogRead::File(read) => read.run(),
    });
    let slice = slice.map_err(|error| partition.on_read_failed(version, error))?;

    // A damaged batch must not make this cluster's own list look like another one's.
    let batches = partition.verify_batches(version, &slice)?;
    Ok(batches.first().map(|batch| *batch.header()))
}

/// Compares a list with a local log that has these offsets and epochs.
pub(super) async fn compare_with_log(
    bucket: &Bucket,
    key: PartitionKey,
    list: &SegmentList,
    local: &impl LocalBatches,
    offsets: Range<Offset>,
    epochs: &[EpochStart],
) -> Result<Agreement, RemoteError> {
    let Some(offset) = find_last_shared(list, &epoch_ranges(epochs, offsets)) else { return Ok(Agreement::Unknown) };
    let ours = local.read_header(offset).await?;
    let theirs = bucket.read_uncommitted_header(key, list, offset).await?;
    Ok(Agreement::of(offset, ours, theirs))
}

pub(super) async fn compare_lists(
    bucket: &Bucket,
    key: PartitionKey,
    first: &SegmentList,
    second: &SegmentList,
) -> Result<Agreement, RemoteError> {
    let Some(offset) = find_last_shared(first, &list_ranges(second)) else { return Ok(Agreement::Unknown) };
    if first.find(offset) == second.find(offset) {
        return Ok(Agreement::SameUpTo(offset));
    }

    // The keeper may have deleted the segments of a replaced list before the list itself.
    let ignore_missing = |read: Result<Option<BatchHeader>, RemoteError>| match read {
        Err(RemoteError::Missing(_)) => Ok(None),
        read => read,
    };
    let first = ignore_missing(bucket.read_uncommitted_header(key, first, offset).await)?;
    let second = ignore_missing(bucket.read_uncommitted_header(key, second, offset).await)?;
    Ok(Agreement::of(offset, first, second))
}

type EpochRange = (LeaderEpoch, Range<Offset>);

/// Returns the part of `offsets` that each epoch has. It may be empty.
fn epoch_ranges(epochs: &[EpochStart], offsets: Range<Offset>) -> Vec<EpochRange> {
    let ends = epochs.iter().skip(1).map(|next| next.start.min(offsets.end)).chain([offsets.end]);
    epochs.iter().zip(ends).map(|(entry, end)| (entry.epoch, entry.start.max(offsets.start)..end)).collect()
}

fn list_ranges(list: &SegmentList) -> Vec<EpochRange> {
    let ends = list.segments.first().zip(list.segments.last());
    ends.map_or_else(Vec::new, |(first, last)| epoch_ranges(&list.epochs, first.base..last.end))
}

/// Returns the last offset that `list` has in the same epoch as `others`, which are sorted by their epochs.
fn find_last_shared(list: &SegmentList, others: &[EpochRange]) -> Option<Offset> {
    list_ranges(list).into_iter().rev().find_map(|(epoch, ours)| {
        let index = others.binary_search_by_key(&epoch, |(other, _)| *other).ok()?;
        let theirs = &others[index].1;
        let end = ours.end.min(theirs.end);
        (ours.start.max(theirs.start) < end).then(|| end.plus(-1))
    })
}
