//! Defines [`Log`], the log of one partition, and implements appends, reads, segment rolls and leader epochs.
//!
//! A log always has an active segment, which is the last one and the only one written to. Between calls, the segments,
//! leader epochs and tail cache agree on the log end offset. A failed or deleted log rejects all calls.

use std::path::Path;
use std::sync::Arc;

use super::LogError;
use super::epochs::{EpochCache, EpochStart, LogEpochEnd};
use super::manifest::Manifest;
use super::reader::{ColdRead, LogRead, LogSlice, MAX_COPY_BYTES, ReadRequest, SegmentView};
use super::roll_allowance::RollAllowance;
use super::segment::dir::SegmentDir;
use super::segment::{AppendSummary, RollVerdict, Segment};
use super::tail_cache::TailCache;
use crate::base::clock::WallMillis;
use crate::base::disk::Disk;
use crate::base::ids::{LeaderEpoch, LogEnd, Offset};
use crate::base::mutants::Mutant;
use crate::record::{Batch, BatchHeader};

/// The number of bytes to append between producer snapshots. Recovery can replay this much in milliseconds.
const SNAPSHOT_INTERVAL_BYTES: u64 = if cfg!(test) { 2_000 } else { 64 << 20 };

/// The largest effective `index.interval.bytes`. A read scans the batch headers that follow an index entry, often on a
/// reactor, so the owner of a topic must not be able to make that distance long.
const MAX_INDEX_INTERVAL_BYTES: u32 = 64 << 10;

/// The result of a successful append.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AppendInfo {
    pub base: Offset,
    pub last: Offset,
    pub bytes: u64,
    /// Whether the append started a new segment at `base`. If so, the caller should flush the earlier segments and
    /// write a producer snapshot at `base`.
    pub rolled: bool,
    /// Whether the caller should snapshot the producer state now, to limit how much log is replayed after a crash.
    pub snapshot_due: bool,
}

/// A partition's log.
pub struct Log {
    pub(super) dir: SegmentDir,
    pub(super) options: LogOptions,
    /// The segments, oldest first.
    pub(super) segments: Vec<Segment>,
    early_rolls: RollAllowance,
    pub(super) epochs: EpochCache,
    /// The offsets that the start files in the directory name (`start_check.rs`).
    pub(super) start_files: Vec<Offset>,
    pub(super) tail: TailCache,
    /// The offsets of the producer snapshots, in ascending order.
    pub(super) snapshots: Vec<Offset>,
    /// The snapshots that the next flush must sync. Only a tiered log has any.
    pub(super) unsynced_snapshots: Vec<Offset>,
    /// The offset at which the producer state began from nothing, or 0 once there is a snapshot.
    pub(super) producers_known_from: Offset,
    /// The number of bytes appended since the last producer snapshot.
    pub(super) since_snapshot: u64,
    pub(super) log_start: Offset,
    pub(super) log_end: Offset,
    pub(super) recovery_point: Offset,
    /// The checksums of the batches with the last record and with the last flushed one, if they are known.
    pub(super) last_checksum: Option<u32>,
    pub(super) flushed_checksum: Option<u32>,
    /// The offset up to which the log has been compacted.
    pub(super) cleaned_to: Offset,
    /// The offset up to which compaction may have rewritten the log, including an unfinished pass or a leader's.
    pub(super) cleaning_to: Offset,
    /// The offset below which tombstones and transaction markers may have expired. It can be past the end of a log
    /// that is still being copied.
    pub(super) expired_to: Offset,
    /// The base offsets of compacted segments that are about to replace the originals.
    pub(super) staged: Vec<Offset>,
    /// Counts truncations, so that a flush that overlapped a truncation does not advance the recovery point.
    pub(super) generation: u64,
    /// Counts the times that compaction has replaced segments.
    pub(super) swaps: u64,
    /// Whether the log was truncated or reset, and no flush has made that durable since.
    pub(super) has_unsynced_truncation: bool,
    /// The number of file creations, renames and deletions in the partition directory.
    pub(super) dir_changes: u64,
    pub(super) dir_changes_synced: u64,
    /// Whether the partition directory and its topic id are durable. If not, no data survives a machine crash.
    pub(super) is_dir_durable: bool,
    /// Whether the log is being copied to another log directory.
    pub(super) is_moving: bool,
    pub(super) failed: Option<Arc<str>>,
    pub(super) is_closed: bool,
}

impl Log {
    /// Creates the empty log of a new partition. Nothing is synced until the first flush: an empty log has no data to
    /// lose, and partitions are often created in bulk.
    pub fn create(
        disk: Arc<dyn Disk>,
        path: &Path,
        manifest: &Manifest,
        options: LogOptions,
        now: WallMillis,
    ) -> Result<Self, LogError> {
        let dir = SegmentDir::new(disk, path);
        dir.create(manifest)?;
        Ok(Self::empty(dir, options, Offset(0), now))
    }

    pub(super) fn empty(dir: SegmentDir, options: LogOptions, start: Offset, now: WallMillis) -> Self {
        Self {
            dir,
            options,
            segments: vec![Segment::empty(start, now)],
            early_rolls: RollAllowance::full(now),
            epochs: EpochCache::default(),
            start_files: Vec::new(),
            tail: TailCache::new(options.tail_bytes),
            snapshots: Vec::new(),
            unsynced_snapshots: Vec::new(),
            producers_known_from: start,
            since_snapshot: 0,
            log_start: start,
            log_end: start,
            recovery_point: start,
            last_checksum: None,
            flushed_checksum: None,
            cleaned_to: start,
            cleaning_to: start,
            expired_to: Offset(0),
            staged: Vec::new(),
            generation: 0,
            swaps: 0,
            has_unsynced_truncation: false,
            dir_changes: 0,
            dir_changes_synced: 0,
            is_dir_durable: false,
            is_moving: false,
            failed: None,
            is_closed: false,
        }
    }

    /// Returns the last leader epoch and the end offset, which elections use to compare replicas.
    pub(crate) fn end_with_epoch(&self) -> LogEnd {
        let offset = self.log_end();
        let last_epoch = self.epochs().iter().rfind(|epoch| epoch.start <= offset);
        LogEnd { epoch: last_epoch.map_or(LogEnd::EMPTY.epoch, |entry| entry.epoch), offset }
    }

    /// Returns the path of the partition directory.
    pub fn dir(&self) -> &Path {
        &self.dir.path
    }

    /// Returns the log directory that contains the partition directory.
    pub(crate) fn log_dir(&self) -> &Path {
        self.dir.path.parent().expect("a partition directory must be inside a log directory")
    }

    /// Returns the first readable offset.
    pub fn log_start(&self) -> Offset {
        self.log_start
    }

    /// Returns the base offset of the active segment. All earlier segments are sealed.
    pub(crate) fn active_base(&self) -> Offset {
        self.segments.last().map_or(self.log_end, Segment::base)
    }

    /// Returns the offset that the next appended record will get.
    pub fn log_end(&self) -> Offset {
        self.log_end
    }

    /// Returns the offset up to which the log survives a machine crash.
    pub fn recovery_point(&self) -> Offset {
        self.recovery_point
    }

    /// Returns the total size of the segments, in bytes.
    pub fn size(&self) -> u64 {
        self.segments.iter().map(Segment::size).sum()
    }

    /// Returns the size in bytes of the in-memory cache of recently appended batches.
    pub fn tail_bytes(&self) -> usize {
        self.tail.bytes()
    }

    /// Returns the base offset, size and largest timestamp of each segment, oldest first.
    pub fn segments(&self) -> impl Iterator<Item = (Offset, u64, Option<WallMillis>)> {
        self.segments.iter().map(|segment| {
            let largest = segment.largest().map(|entry| entry.timestamp);
            (segment.base(), segment.size(), largest)
        })
    }

    /// Updates the topic settings, which take effect with the next append.
    pub(crate) fn set_options(&mut self, options: LogOptions) {
        self.tail.set_budget(options.tail_bytes);
        self.options = options;
    }

    /// Limits the cache of recently appended batches to `max_bytes` or the configured size, whichever is smaller.
    pub(crate) fn limit_tail_cache(&mut self, max_bytes: usize) {
        self.tail.set_budget(max_bytes.min(self.options.tail_bytes));
    }

    /// Shrinks the cache of recently appended batches towards `max_bytes`, but keeps those that are not committed.
    pub(crate) fn evict_committed_tail(&mut self, high_watermark: Offset, max_bytes: usize) {
        self.tail.evict_committed(high_watermark, max_bytes);
    }

    /// Appends batches as the leader, assigning them offsets and `epoch`. Writes either all batches or none.
    ///
    /// A full disk or the open file limit leaves the log's records unchanged. Other I/O errors fail the log.
    pub fn append(
        &mut self,
        batches: &mut [Batch],
        epoch: LeaderEpoch,
        now: WallMillis,
    ) -> Result<AppendInfo, LogError> {
        self.check_usable()?;
        self.check_epoch(epoch)?;
        let mut next = self.log_end;
        for batch in &mut *batches {
            batch.assign(next, epoch);
            next = batch.header().next_offset();
        }
        self.write(batches, now)
    }

    /// Appends batches that already have the leader's offsets and epochs. The first batch must not start before the log
    /// end offset. Gaps between batches are allowed, because compaction creates them.
    ///
    /// As an exception, an empty log may start in the middle of the first batch, which is then stored in full. This
    /// happens when records were deleted up to that offset on the leader.
    ///
    /// The leader of a mirrored partition appends the source's batches in the same way.
    pub(crate) fn append_as_follower(&mut self, batches: &[Batch], now: WallMillis) -> Result<AppendInfo, LogError> {
        self.check_usable()?;
        let first = batches.first().map(Batch::header).filter(|first| self.starts_inside(first));
        let mut next = first.map_or(self.log_end, |first| first.base_offset);
        let mut epoch = self.epochs.last().map_or(LeaderEpoch(-1), |last| last.epoch);
        for header in batches.iter().map(Batch::header) {
            if header.base_offset < next {
                return Err(LogError::OffsetOverlap { base: header.base_offset, end: next });
            }
            if header.leader_epoch < epoch {
                return Err(LogError::EpochRegression { epoch: header.leader_epoch, last: epoch });
            }
            (next, epoch) = (header.next_offset(), header.leader_epoch);
        }
        if let Some(first) = first {
            self.rebase_empty_log(first.base_offset, now)?;
        }
        let appended = self.write(batches, now)?;
        self.epochs.advance_to_end(self.log_end);
        self.store_epochs();
        Ok(appended)
    }

    fn starts_inside(&self, batch: &BatchHeader) -> bool {
        let is_inside = batch.base_offset < self.log_end && self.log_end < batch.next_offset();
        is_inside && self.log_start == self.log_end && self.size() == 0
    }

    fn write(&mut self, batches: &[Batch], now: WallMillis) -> Result<AppendInfo, LogError> {
        assert!(!batches.is_empty(), "an append must contain at least one batch");
        let summary = AppendSummary::from_batches(batches);
        let base = self.log_end;
        let rolled = match self.guard_write(|log| log.write_batches(batches, &summary, now)) {
            Ok(rolled) => rolled,
            Err(error) => {
                self.epochs.truncate_end(base.plus(1)); // drop the epochs that start after the log end
                return Err(error);
            }
        };
        self.log_end = summary.last_offset.plus(1);
        self.last_checksum = batches.last().map(|batch| batch.header().crc);
        for batch in batches {
            self.tail.push(batch);
        }
        self.store_indexes_if_due();
        self.since_snapshot += summary.bytes;
        let snapshot_due = !rolled && self.since_snapshot >= SNAPSHOT_INTERVAL_BYTES;
        Ok(AppendInfo { base, last: summary.last_offset, bytes: summary.bytes, rolled, snapshot_due })
    }

    fn write_batches(&mut self, batches: &[Batch], summary: &AppendSummary, now: WallMillis) -> Result<bool, LogError> {
        let options = self.options;
        let (active, dir) = self.active();
        let verdict = active.check_roll(dir, summary, &options, now)?;
        let should_roll = match verdict {
            RollVerdict::Keep => false,
            RollVerdict::Roll => true,
            RollVerdict::RollEarly => self.early_rolls.try_take(now),
        };
        if should_roll {
            self.start_segment(now)?;
        }
        for header in batches.iter().map(Batch::header) {
            self.epochs.advance_to_batch(header.leader_epoch, header.base_offset.max(self.log_start));
        }
        self.write_epochs()?;

        let (active, dir) = self.active();
        let is_first = active.size() == 0;
        if is_first {
            active.create_index_files(dir)?;
        }
        active.write(dir, batches, &options)?;
        self.dir_changes += u64::from(is_first);
        // Report a roll on the new segment's first successful write, because the append that rolled may have failed.
        Ok(is_first && self.segments.len() > 1)
    }

    /// Writes buffered index entries to disk when they are due. Errors are not returned, because the batches are
    /// already written. A retriable error is retried by the next append; any other error marks the log as failed.
    fn store_indexes_if_due(&mut self) {
        let (active, dir) = self.active();
        if active.is_store_due()
            && let Err(error) = active.store(dir)
            && !error.is_retriable()
        {
            self.fail(&error);
        }
    }

    /// Starts a new segment so that retention can delete the current one. Does nothing if the current one is empty.
    pub(crate) fn roll(&mut self, now: WallMillis) -> Result<(), LogError> {
        self.check_usable()?;
        if self.active().0.size() == 0 {
            return Ok(());
        }
        self.guard_write(|log| log.start_segment(now))
    }

    fn start_segment(&mut self, now: WallMillis) -> Result<(), LogError> {
        let (active, dir) = self.active();
        active.seal(dir)?;
        let mut segment = Segment::empty(self.log_end, now);
        segment.open(&self.dir)?;
        self.segments.push(segment);
        self.dir_changes += 1;
        Ok(())
    }

    /// Returns the leader epochs of this log and their start offsets, oldest first.
    pub fn epochs(&self) -> &[EpochStart] {
        self.epochs.entries()
    }

    /// Returns the leader epochs from `offset` onwards, for a follower that is about to replicate from there. The
    /// follower cannot derive them from the batches, because compaction may have removed all records of an epoch.
    pub(crate) fn epochs_from(&self, offset: Offset) -> Vec<EpochStart> {
        self.epochs.entries_from(offset).to_vec()
    }

    /// Stores the leader's epochs for the records that this follower will replicate next. Call this before replicating.
    /// Drops local epochs that start at the log end, because the next replicated record may have an earlier epoch.
    pub(crate) fn expect_epochs(&mut self, epochs: Vec<EpochStart>) {
        self.epochs.truncate_end(self.log_end);
        self.epochs.set_expected(epochs);
        self.epochs.advance_to_end(self.log_end);
    }

    /// Starts a leader epoch at the log end, in memory only. Earlier epochs that have no records are replaced.
    pub(crate) fn begin_epoch(&mut self, epoch: LeaderEpoch) -> Result<(), LogError> {
        self.check_usable()?;
        self.check_epoch(epoch)?;
        self.expect_epochs(Vec::new());
        self.epochs.begin(epoch, self.log_end);
        Ok(())
    }

    /// Writes the leader epoch checkpoint only if a leader election after a power loss may need it. That is the case if
    /// the log has records above `high_watermark`, which the new epoch may commit, or if the log has been truncated,
    /// which may have removed an epoch. Other partitions skip the write, which keeps failovers cheap.
    pub(crate) fn store_epochs_if_needed(&mut self, high_watermark: Offset) {
        if high_watermark < self.log_end || self.generation > 0 {
            self.store_epochs();
        }
    }

    /// Writes the leader epoch checkpoint. After a retriable error, the next append or flush retries the write. Any
    /// other error marks the log as failed.
    pub(crate) fn store_epochs(&mut self) {
        if self.check_usable().is_ok() {
            drop(self.guard_write(Self::write_epochs));
        }
    }

    /// Writes the leader epoch checkpoint if it has changed, and the start file that confirms its first start offset.
    pub(super) fn write_epochs(&mut self) -> Result<(), LogError> {
        // A missing start file loses no record, so it must not hold up an append. The next call tries again.
        if let Err(error) = self.update_start_file()
            && !error.is_retriable()
        {
            return Err(error);
        }
        self.epochs.store(&self.dir)
    }

    /// Names the log start offset in the directory, if the first segment begins below it.
    ///
    /// The offset must not come from the first epoch, which recovery may have read from a corrupt file.
    fn update_start_file(&mut self) -> Result<(), LogError> {
        let start = self.log_start;
        if start > self.segments[0].base() && !self.start_files.contains(&start) {
            self.dir.create_start_file(start)?;
            self.start_files.push(start);
        }
        while let Some(outdated) = self.start_files.iter().copied().find(|offset| *offset != start) {
            self.dir.remove_start_file(outdated)?;
            self.start_files.retain(|offset| *offset != outdated);
        }
        Ok(())
    }

    /// Looks up the largest known epoch <= `epoch` and its end offset. Returns `None` if `epoch` exceeds them all.
    pub(crate) fn epoch_end(&self, epoch: LeaderEpoch) -> Option<LogEpochEnd> {
        self.epochs.end_of(epoch, self.log_end)
    }

    /// Returns the leader epoch of the record at `offset`.
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.epochs.epoch_at(offset)
    }

    /// Makes the leader epochs begin at `offset`. The log must have no record before it.
    pub(crate) fn forget_epochs_before(&mut self, offset: Offset) {
        self.epochs.truncate_start(offset);
    }

    /// Marks the log as failed after an I/O error in one of its tasks, such as a flush. Later calls are rejected.
    pub fn fail(&mut self, cause: &LogError) {
        self.failed.get_or_insert_with(|| cause.to_string().into());
    }

    /// Returns the reason why the log rejects calls, if it has failed.
    pub(crate) fn failure_reason(&self) -> Option<&Arc<str>> {
        self.failed.as_ref()
    }

    /// Marks the partition as deleted. Call this before removing its directory. The log and its background tasks then
    /// cannot access files by path, because a new partition may reuse the same paths.
    pub(crate) fn mark_removed(&self) {
        if !Mutant::RemovedLogGoesOn.is_enabled() {
            self.dir.disk.revoke();
        }
    }

    /// Returns a function that waits for the disk calls in progress. Call it without holding the partition lock.
    pub(crate) fn disk_call_waiter(&self) -> impl FnOnce() + use<> {
        let disk = Arc::clone(&self.dir.disk);
        move || disk.wait_for_calls()
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.dir.disk.is_revoked()
    }

    /// Returns whether the log was closed or removed. It then rejects calls although nothing has failed.
    pub(crate) fn is_out_of_use(&self) -> bool {
        self.is_closed || self.is_removed()
    }

    /// Runs a write. A non-retriable error leaves the file contents unknown, so it marks the log as failed.
    pub(super) fn guard_write<T>(
        &mut self,
        change: impl FnOnce(&mut Self) -> Result<T, LogError>,
    ) -> Result<T, LogError> {
        change(self).inspect_err(|error| {
            if !error.is_retriable() {
                self.fail(error);
            }
        })
    }

    /// Runs an operation that removes data. Any error marks the log as failed, as the removal may be incomplete.
    pub(super) fn guard_removal<T>(
        &mut self,
        change: impl FnOnce(&mut Self) -> Result<T, LogError>,
    ) -> Result<T, LogError> {
        change(self).inspect_err(|error| self.fail(error))
    }

    pub(super) fn check_usable(&self) -> Result<(), LogError> {
        self.dir.check()?;
        match &self.failed {
            Some(cause) => Err(LogError::Failed { dir: self.dir.path.to_path_buf(), cause: Arc::clone(cause) }),
            None => Ok(()),
        }
    }

    fn check_epoch(&self, epoch: LeaderEpoch) -> Result<(), LogError> {
        match self.epochs.last() {
            Some(last) if epoch < last.epoch => Err(LogError::EpochRegression { epoch, last: last.epoch }),
            _ => Ok(()),
        }
    }

    pub(super) fn check_range(&self, offset: Offset) -> Result<(), LogError> {
        if offset < self.log_start || offset > self.log_end {
            return Err(self.out_of_range(offset));
        }
        Ok(())
    }

    pub(super) fn out_of_range(&self, offset: Offset) -> LogError {
        LogError::OffsetOutOfRange { offset, start: self.log_start, end: self.log_end }
    }

    pub(super) fn active(&mut self) -> (&mut Segment, &SegmentDir) {
        (self.segments.last_mut().expect("a log should always have an active segment"), &self.dir)
    }

    /// Returns the index of the segment that contains `offset`.
    pub(super) fn segment_index(&self, offset: Offset) -> usize {
        self.segments.partition_point(|segment| segment.base() <= offset).saturating_sub(1)
    }

    pub(super) fn view(&mut self, request: &ReadRequest) -> Result<SegmentView, LogError> {
        self.view_at(self.segment_index(request.from), request)
    }

    pub(super) fn view_at(&mut self, index: usize, request: &ReadRequest) -> Result<SegmentView, LogError> {
        let next = self.segments.get(index + 1).map_or(self.log_end, Segment::base);
        self.segments[index].view(&self.dir, request, next)
    }

    /// Starts a read from the cache of recent batches or from a segment. Does not read any file yet.
    pub fn read(&mut self, request: &ReadRequest) -> Result<LogRead, LogError> {
        self.check_usable()?;
        self.check_range(request.from)?;
        let has_no_room = request.max_bytes == 0 && !request.at_least_one;
        if has_no_room || request.from >= request.until || request.from >= self.log_end {
            return Ok(LogRead::Memory(LogSlice::empty(request.from)));
        }
        if let Some(slice) = self.tail.read(request) {
            return Ok(LogRead::Memory(slice));
        }
        self.read_file(request)
    }

    fn read_file(&mut self, request: &ReadRequest) -> Result<LogRead, LogError> {
        self.read_from_disk(request).map(LogRead::File)
    }

    /// Starts a read that bypasses the cache of recent batches. The first offset must be in the log.
    pub(crate) fn read_from_disk(&mut self, request: &ReadRequest) -> Result<ColdRead, LogError> {
        self.check_usable()?;
        Ok(ColdRead { view: self.view(request)?, request: *request })
    }

    /// Starts a read whose batches may be sent straight from the segment file (zero-copy). Uses the in-memory cache of
    /// recent batches only if the whole result is small enough to copy.
    pub(crate) fn locate(&mut self, request: &ReadRequest) -> Result<LogRead, LogError> {
        let capped = ReadRequest { max_bytes: request.max_bytes.min(MAX_COPY_BYTES), ..*request };
        match self.read(&capped)? {
            LogRead::Memory(slice) if capped == *request || slice.next >= request.until.min(self.log_end) => {
                Ok(LogRead::Memory(slice))
            }
            _ => self.read_file(request),
        }
    }
}

/// The settings of a log. All except the last two are Kafka topic configurations.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogOptions {
    /// `segment.bytes`: the maximum size of a segment file.
    pub segment_bytes: u32,
    /// `internal.segment.bytes`, or `u32::MAX` if it is not set. It has no minimum, so it only requests a roll, which
    /// `roll_allowance.rs` can postpone. It does not limit the size of an append.
    pub internal_segment_bytes: u32,
    /// `segment.ms`: the age at which a segment is closed and a new one is started.
    pub segment_ms: i64,
    /// `segment.jitter.ms`: the maximum jitter subtracted from `segment.ms` for each segment.
    pub segment_jitter_ms: i64,
    /// `index.interval.bytes`: the number of log bytes between two entries of the offset index.
    pub index_interval_bytes: u32,
    /// `segment.index.bytes`: the maximum size of a segment's index.
    pub max_index_bytes: u32,
    /// The maximum size of the in-memory cache of recently appended batches.
    pub tail_bytes: usize,
    /// Whether records can stay visible below the log start, so that their producers must not be forgotten.
    pub is_tiered: bool,
}

impl LogOptions {
    /// Returns the number of log bytes after which the offset index gets its next entry.
    pub(super) fn effective_index_interval(&self) -> u64 {
        u64::from(self.index_interval_bytes.min(MAX_INDEX_INTERVAL_BYTES))
    }
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 1 << 30,
            internal_segment_bytes: u32::MAX,
            segment_ms: 7 * 24 * 3_600_000,
            segment_jitter_ms: 0,
            index_interval_bytes: 4096,
            max_index_bytes: 10 << 20,
            tail_bytes: 4 << 20,
            is_tiered: false,
        }
    }
}

#[cfg(test)]
mod tests;
