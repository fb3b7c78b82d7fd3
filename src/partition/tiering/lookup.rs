//! Looks up the leader epochs, timestamps and expiry of the offsets that only the store has (T5).
//!
//! A consumer at the tail must keep working while the store is down, also across a change of leader. Its lookups
//! therefore use the local log and the metadata, and only older epochs need the segment list.

use std::sync::Arc;

use tokio::time::timeout;

use super::cache::{LOOKUP_TIMEOUT, RemoteCache, RemoteRange, Requester, wait_for_lookup};
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, Offset};
use crate::base::ledger::Owner;
use crate::log::{LogEpochEnd, Retention, TimestampMatch};
use crate::metadata::remote::RemoteLog;
use crate::partition::PartitionError;
use crate::partition::state::{Partition, PartitionInner};
use crate::record::check::MAX_STORED_EXPANDED_BYTES;
use crate::record::{Batch, RecordError};
use crate::remote::RemoteSegment;

/// The epoch that ListOffsets reports if it does not know one. A client then skips its check for truncation.
const UNKNOWN_EPOCH: LeaderEpoch = LeaderEpoch(-1);

/// The place that knows where a leader epoch has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum EpochPlace {
    Log,
    /// The largest epoch up to the requested one is this one, and it ends where the local log's first epoch starts.
    Boundary(LeaderEpoch),
    SegmentList,
}

/// The result of a search for the end of a leader epoch that does not read the store.
pub(in crate::partition) enum EpochSearch {
    /// The end is `None` if the epoch is newer than all epochs in the log.
    Done(Option<LogEpochEnd>),
    NeedsSegmentList,
}

impl PartitionInner {
    /// Like `Log::epoch_end`, but includes remote records.
    pub(in crate::partition) fn find_epoch_end(&self, epoch: LeaderEpoch) -> EpochSearch {
        let local = self.log.epoch_end(epoch);
        let Some(remote) = &self.remote else { return EpochSearch::Done(local) };
        let first_local = self.log.epochs().first().map(|first| first.epoch);
        match place_epoch(epoch, remote, self.log.log_start(), first_local) {
            EpochPlace::Log => EpochSearch::Done(local),
            EpochPlace::Boundary(last) => EpochSearch::Done(local.map(|local| LogEpochEnd { epoch: last, ..local })),
            EpochPlace::SegmentList => EpochSearch::NeedsSegmentList,
        }
    }
}

impl Partition {
    /// Looks up an epoch for which [`PartitionInner::find_epoch_end`] needs the segment list.
    pub(in crate::partition) fn find_remote_epoch_end(
        &self,
        range: &RemoteRange,
        epoch: LeaderEpoch,
        requester: Requester<'_>,
    ) -> Result<LogEpochEnd, PartitionError> {
        let list = self.context.remote_cache()?.find_list(range, requester)?;
        let found = list.epoch_end(epoch).ok_or(PartitionError::RemoteUnavailable)?;

        // As in a local log, an epoch whose records have all been deleted ends at the start.
        let start = range.log.start;
        Ok(if found.end <= start { LogEpochEnd { epoch, end: start } } else { found })
    }

    /// Waits a few seconds for the segment lists that `epoch_end` has begun to load.
    pub(crate) async fn wait_for_segment_lists(mut partitions: Vec<Arc<Self>>) {
        let owner = Owner::CLUSTER;
        let loaded = wait_for_lookup(|watch| {
            let requester = Requester { owner: &owner, watch: Some(watch) };
            while let Some(partition) = partitions.last() {
                if let Ok(Some(range)) = partition.remote_range()
                    && let Ok(cache) = partition.context.remote_cache()
                    && matches!(cache.find_list(&range, requester), Err(PartitionError::RemotePending))
                {
                    return Err(PartitionError::RemotePending);
                }
                partitions.pop();
            }
            Ok(())
        });
        let _ = loaded.await; // the caller's next lookups return the errors
    }

    /// Returns the epoch of a start that is in the store, if the segment list is in memory. Tools query the start of
    /// every partition, also before they read only the tail, so this must neither wait for the store nor use it.
    pub(in crate::partition) fn find_start_epoch(&self, range: &RemoteRange) -> LeaderEpoch {
        let list = self.context.remote_cache().ok().and_then(|cache| cache.peek_list(range));
        list.and_then(|list| list.epoch_at(range.log.start)).unwrap_or(UNKNOWN_EPOCH)
    }

    /// Returns the first readable offset on this broker's disk, for ListOffsets(EARLIEST_LOCAL).
    pub(crate) fn earliest_local_offset(&self) -> Result<(Offset, LeaderEpoch), PartitionError> {
        let state = self.lock();
        let leader_epoch = state.role.as_leader(state.leader_hint)?.leader_epoch();
        let start = state.log.log_start().max(state.start());
        Ok((start, state.log.epoch_at(start).unwrap_or(leader_epoch)))
    }

    /// Returns the last offset in the store, for ListOffsets(LATEST_TIERED).
    pub(crate) fn latest_tiered_offset(&self) -> Result<Option<(Offset, LeaderEpoch)>, PartitionError> {
        let state = self.lock();
        let Some(remote) = state.remote else { return Ok(None) };
        state.role.as_leader(state.leader_hint)?;
        let segments = remote.segments.filter(|_| remote.has_records());
        Ok(segments.map(|segments| (segments.end.plus(-1), segments.last_epoch)))
    }

    /// Returns the first offset that has yet to be uploaded, for ListOffsets(EARLIEST_PENDING_UPLOAD).
    pub(crate) fn earliest_pending_offset(&self) -> Result<Option<(Offset, LeaderEpoch)>, PartitionError> {
        let state = self.lock();
        if !state.is_tiered() {
            return Ok(None);
        }
        let leader_epoch = state.role.as_leader(state.leader_hint)?.leader_epoch();
        let offset = state.remote.map_or_else(|| state.start(), |remote| remote.end());
        Ok(Some((offset, state.log.epoch_at(offset).unwrap_or(leader_epoch))))
    }

    /// Returns the largest timestamp of the local and remote records, for ListOffsets(MAX_TIMESTAMP).
    pub(crate) async fn find_max_timestamp(&self, owner: &Owner) -> Result<Option<WallMillis>, PartitionError> {
        // The local log comes first, so that a segment which leaves it in between is found in the store.
        let local = self.max_timestamp()?;
        let Some(range) = self.remote_range()? else { return Ok(local) };
        if local.is_some_and(|local| is_older(&range, local)) {
            return Ok(local);
        }
        let cache = self.context.remote_cache()?;
        let list = Box::pin(wait_for_lookup(|watch| cache.find_list(&range, Requester { owner, watch: Some(watch) })));
        let list = list.await?;
        let remote = list_remote_only(&list.segments, &range).filter_map(|segment| segment.max_timestamp).max();
        Ok(local.max(remote))
    }

    /// Finds the first record in `range` whose timestamp is at least `target`.
    pub(in crate::partition) async fn search_remote(
        &self,
        range: &RemoteRange,
        target: WallMillis,
        owner: &Owner,
    ) -> Result<Option<TimestampMatch>, PartitionError> {
        if is_older(range, target) {
            return Ok(None);
        }
        let cache = self.context.remote_cache()?;
        let search = self.search_remote_batches(cache, range, target, owner);
        timeout(LOOKUP_TIMEOUT, search).await.unwrap_or(Err(PartitionError::RemotePending))
    }

    async fn search_remote_batches(
        &self,
        cache: &Arc<RemoteCache>,
        range: &RemoteRange,
        target: WallMillis,
        owner: &Owner,
    ) -> Result<Option<TimestampMatch>, PartitionError> {
        let _turn = cache.wait_for_search_turn(owner).await;
        let start = range.log.start;
        let mut from = start;
        loop {
            let candidate = wait_for_lookup(|watch| {
                find_candidate(cache, range, &mut from, target, Requester { owner, watch: Some(watch) })
            });
            let Some(batch) = candidate.await? else { return Ok(None) };
            from = batch.header().next_offset();

            let found = self.context.decompression().compute(owner, move || search_batch(&batch, start, target)).await;
            let describe = |error| format!("the remote batch before offset {from} cannot be decoded: {error}");
            if let Some(found) = found.map_err(|error: RecordError| PartitionError::Storage(describe(error)))? {
                return Ok(Some(found));
            }
        }
    }

    /// Returns the start that each of the limits would give, based on the records in `range`. If the segment list is
    /// not in memory, this starts to load it and returns `None`.
    pub(in crate::partition) fn find_remote_expiry(
        &self,
        range: &RemoteRange,
        limits: [Retention; 2],
        local_bytes: u64,
    ) -> Option<[Offset; 2]> {
        let requester = Requester { owner: &Owner::CLUSTER, watch: None };
        let list = self.context.remote_cache().ok()?.find_list(range, requester).ok()?;
        let now = self.context.wall();
        Some(limits.map(|retention| find_expiry(&list.segments, range, retention, local_bytes, now)))
    }
}

fn place_epoch(
    epoch: LeaderEpoch,
    remote: &RemoteLog,
    local_start: Offset,
    first_local: Option<LeaderEpoch>,
) -> EpochPlace {
    let is_before_log = remote.start < local_start && first_local.is_some_and(|first| epoch < first);
    match remote.segments.filter(|_| is_before_log) {
        Some(segments) if epoch < segments.last_epoch => EpochPlace::SegmentList,
        Some(segments) if segments.end >= local_start => EpochPlace::Boundary(segments.last_epoch),
        // For an epoch in a gap, the log gives an upper bound. No consumer truncates too much because of that.
        _ => EpochPlace::Log,
    }
}

/// Returns whether the metadata shows that all records in `range` are older than `time`.
fn is_older(range: &RemoteRange, time: WallMillis) -> bool {
    range.log.segments.is_some_and(|segments| segments.end >= range.local_start && segments.newest_timestamp < time)
}

fn list_remote_only<'a>(
    segments: &'a [RemoteSegment],
    range: &'a RemoteRange,
) -> impl Iterator<Item = &'a RemoteSegment> {
    segments.iter().filter(move |segment| segment.end > range.log.start && segment.base < range.local_start)
}

/// Returns the next batch that may have a record with the timestamp `target` or later. It moves `from` past the offsets
/// that have none, so that a repeated call continues where a miss has interrupted it.
pub(super) fn find_candidate(
    cache: &Arc<RemoteCache>,
    range: &RemoteRange,
    from: &mut Offset,
    target: WallMillis,
    requester: Requester<'_>,
) -> Result<Option<Batch>, PartitionError> {
    let list = cache.find_list(range, requester)?;
    while *from < range.local_start {
        let segment = list.find(*from).ok_or(PartitionError::RemoteUnavailable)?;
        let mut block = None;
        if segment.max_timestamp >= Some(target) {
            let summary = cache.find_summary(range, segment, requester)?;
            block = summary.blocks.iter().find(|it| it.end > *from && it.max_timestamp >= Some(target)).copied();
        }
        let Some(block) = block else {
            *from = segment.end;
            continue;
        };

        *from = block.base.max(*from);
        let (key, chunk) = cache.find_chunk(range, *from, requester)?;
        cache.on_read(key, true);
        if let Some(batch) = chunk.find_candidate(*from, target) {
            return Ok(Some(batch));
        }
        *from = chunk.end;
    }
    Ok(None)
}

/// Returns a batch's first record from `start` on whose timestamp is at least `target`. Decompresses the batch.
fn search_batch(batch: &Batch, start: Offset, target: WallMillis) -> Result<Option<TimestampMatch>, RecordError> {
    let leader_epoch = batch.header().leader_epoch;
    for record in batch.decode_records(MAX_STORED_EXPANDED_BYTES)? {
        let record = record?;
        if record.timestamp >= target && record.offset >= start {
            return Ok(Some(TimestampMatch { offset: record.offset, timestamp: record.timestamp, leader_epoch }));
        }
    }
    Ok(None)
}

/// Like `Log::retention_start`, for the segments that only the store has.
fn find_expiry(
    segments: &[RemoteSegment],
    range: &RemoteRange,
    retention: Retention,
    local_bytes: u64,
    now: WallMillis,
) -> Offset {
    let total = list_remote_only(segments, range).map(|segment| segment.bytes).fold(local_bytes, u64::saturating_add);
    let mut excess = retention.bytes.map_or(0, |limit| total.saturating_sub(limit));
    let mut start = range.log.start;
    for segment in list_remote_only(segments, range) {
        let is_expired = retention.ms.is_some_and(|ms| now.0.saturating_sub(segment.retention_timestamp.0) > ms);
        let is_excess = excess > 0 && excess >= segment.bytes;
        if !(is_expired || is_excess) {
            break;
        }
        excess = excess.saturating_sub(segment.bytes);
        start = segment.end;
    }
    start
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::MetadataIndex;
    use crate::metadata::remote::{Checksum, RemoteSegments, UploadId};

    /// Returns a remote log that starts at offset 10, and whose last record has the epoch 3.
    fn remote_log(end: i64) -> RemoteLog {
        let segments = RemoteSegments { end: Offset(end), last_epoch: LeaderEpoch(3), ..Default::default() };
        RemoteLog { start: Offset(10), segments: Some(segments), ..Default::default() }
    }

    #[test]
    fn only_an_epoch_before_the_local_log_and_the_last_upload_needs_the_segment_list() {
        let boundary = EpochPlace::Boundary(LeaderEpoch(3));
        for (epoch, remote_end, local_start, first_local, expected) in [
            // A new leader has no local record of the epoch in which a consumer at the tail has last read.
            (3, 50, 50, 5, boundary),
            (4, 50, 50, 5, boundary),
            (5, 50, 50, 5, EpochPlace::Log),
            (2, 50, 50, 5, EpochPlace::SegmentList),
            (2, 50, 30, 2, EpochPlace::Log),
            (1, 50, 30, 2, EpochPlace::SegmentList),
            // Everything that is visible is local.
            (1, 50, 10, 2, EpochPlace::Log),
            // There is a gap after the remote end.
            (4, 50, 60, 5, EpochPlace::Log),
        ] {
            let first_local = Some(LeaderEpoch(first_local));
            let place = place_epoch(LeaderEpoch(epoch), &remote_log(remote_end), Offset(local_start), first_local);
            assert_eq!(place, expected, "epoch {epoch} with the local start {local_start}");
        }
    }

    #[test]
    fn expiry_counts_each_visible_byte_once() {
        let segment = |base: i64| RemoteSegment {
            id: UploadId { index: MetadataIndex(0), nonce: 0 },
            base: Offset(base),
            end: Offset(base + 10),
            bytes: 100,
            data_objects: 1,
            max_timestamp: None,
            retention_timestamp: WallMillis(base),
            summary: Checksum::default(),
            snapshot: Checksum::default(),
        };
        // The first segment is below the start, and the last one is also in the local log.
        let segments = [0, 10, 20, 30, 40].map(segment);
        let range = RemoteRange { source: Default::default(), log: remote_log(50), local_start: Offset(40) };
        for (ms, bytes, expected) in
            [(None, None, 10), (Some(75), None, 30), (Some(1), None, 40), (None, Some(350), 20), (None, Some(351), 10)]
        {
            let start = find_expiry(&segments, &range, Retention { ms, bytes }, 150, WallMillis(100));
            assert_eq!(start, Offset(expected), "{ms:?} ms and {bytes:?} bytes");
        }
    }
}
