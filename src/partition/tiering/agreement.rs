//! Compares the records of a segment list with those of the local log or of another list (T6).
//!
//! In one cluster, an offset and a leader epoch identify a record. A clone uses the same leader epochs for other
//! records. Histories that have diverged stay different, so the last batch that both have in the same epoch decides.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use crate::base::error::HintedError;
use crate::base::ids::{LeaderEpoch, Offset};
use crate::log::{EpochStart, LogRead, ReadRequest};
use crate::partition::state::Partition;
use crate::record::{Batch, BatchHeader};
use crate::remote::{Bucket, PartitionKey, RemoteError, SegmentList};

/// How long a search waits for the partition's disk. Only a few replicas read the store at once.
pub(super) const DISK_TIMEOUT: Duration = Duration::from_secs(30);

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
}

impl LocalBatches for Arc<Partition> {
    async fn read_header(&self, offset: Offset) -> Result<Option<BatchHeader>, RemoteError> {
        let replica = Self::clone(self);
        let worker = self.export_worker();
        let read = timeout(DISK_TIMEOUT, worker.call(move || read_local_header(&replica, offset))).await;
        let header = read.unwrap_or_else(|_| Err(HintedError::new("the disk does not respond")));
        header.map_err(|reason| {
            RemoteError::Unavailable(format!("failed to read the local offset {offset} for a comparison: {reason}"))
        })
    }
}

fn read_local_header(partition: &Partition, offset: Offset) -> Result<Option<BatchHeader>, HintedError> {
    let request = ReadRequest { from: offset, until: Offset(i64::MAX), max_bytes: 1, at_least_one: true };
    let read = partition.lock().log.read(&request);
    let slice = match read.map_err(|error| HintedError::new(error.to_string()))? {
        LogRead::Memory(slice) => slice,
        LogRead::File(read) => read.run().map_err(|error| HintedError::new(error.to_string()))?,
    };
    if slice.size == 0 {
        return Ok(None);
    }

    // A damaged batch must not make this cluster's own list look like another one's.
    let mut bytes = Bytes::from(slice.parts.concat());
    let batch = Batch::split_from(&mut bytes).map_err(|error| HintedError::new(error.to_string()))?;
    batch.verify().map_err(|error| HintedError::new(error.to_string()))?;
    Ok(Some(*batch.header()))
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
