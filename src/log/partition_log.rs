//! One partition's log: what it is, and how it grows.
//!
//! Invariants: there is always a last segment, the active one, and only it is written to; segments, epochs and tail
//! cache agree on where the log ends whenever a call returns; after a failure, or once the partition was removed, no
//! call does anything.

use std::path::Path;
use std::sync::Arc;

use super::epochs::{EpochEnd, EpochStart, Epochs};
use super::folder::{self, Folder};
use super::reader::{ReadRequest, Source};
use super::segment::{Incoming, Segment};
use super::tail::Tail;
use super::{LogError, LogOptions};
use crate::base::clock::WallMillis;
use crate::base::disk::Disk;
use crate::base::ids::{LeaderEpoch, LogEnd, Offset, TopicId};
use crate::base::mutants::Mutant;
use crate::record::{Batch, BatchHeader};

/// Between two snapshots of producers in a segment: what a recovery walks over for their sake, in milliseconds.
const SNAPSHOT_INTERVAL_BYTES: u64 = if cfg!(test) { 2_000 } else { 64 << 20 };

/// What an append did.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Appended {
    pub base: Offset,
    pub last: Offset,
    pub bytes: u64,
    /// The append started a new segment at `base`. The owner should flush the earlier segments and write a producer
    /// snapshot at `base`.
    pub rolled: bool,
    /// The owner should write a producer snapshot at the log end, to bound the replay after a crash.
    pub snapshot_due: bool,
}

/// A partition's log.
pub struct Log {
    pub(super) folder: Folder,
    pub(super) options: LogOptions,
    /// Oldest first.
    pub(super) segments: Vec<Segment>,
    pub(super) epochs: Epochs,
    pub(super) tail: Tail,
    /// Where producer snapshots lie, in ascending order.
    pub(super) snapshots: Vec<Offset>,
    /// How much was appended since the last of them.
    pub(super) since_snapshot: u64,
    pub(super) log_start: Offset,
    pub(super) log_end: Offset,
    pub(super) recovery_point: Offset,
    /// Up to where the log has been compacted.
    pub(super) cleaned_to: Offset,
    /// Up to where a pass of compaction has begun to work.
    pub(super) cleaning_to: Offset,
    /// Cleaned segments that are about to take their place.
    pub(super) staged: Vec<Offset>,
    /// Counts truncations: a flush that was begun before one says nothing about what was written after it.
    pub(super) generation: u64,
    /// Counts changes of names in the folder, and which of them are known to be durable.
    pub(super) names: u64,
    pub(super) names_synced: u64,
    /// The folder, and whose it is, survive the machine: nothing else here does before that.
    pub(super) is_rooted: bool,
    pub(super) failed: Option<Arc<str>>,
}

impl Log {
    /// Makes the log of a new partition, empty. It becomes durable with its first flush: before that there is nothing
    /// to lose, and many are made at once. The log dir's checkpoints must no longer speak of an older partition of
    /// this name.
    pub fn create(
        disk: Arc<dyn Disk>,
        path: &Path,
        topic: TopicId,
        options: LogOptions,
        now: WallMillis,
    ) -> Result<Self, LogError> {
        let folder = Folder::new(disk, path);
        folder.create(topic)?;
        Ok(Self::empty(folder, options, Offset(0), now))
    }

    pub(super) fn empty(folder: Folder, options: LogOptions, start: Offset, now: WallMillis) -> Self {
        Self {
            folder,
            options,
            segments: vec![Segment::empty(start, now)],
            epochs: Epochs::default(),
            tail: Tail::new(options.tail_bytes),
            snapshots: Vec::new(),
            since_snapshot: 0,
            log_start: start,
            log_end: start,
            recovery_point: start,
            cleaned_to: start,
            cleaning_to: start,
            staged: Vec::new(),
            generation: 0,
            names: 0,
            names_synced: 0,
            is_rooted: false,
            failed: None,
        }
    }

    /// The topic whose partition lies in this folder; none if a crash came before that was durable.
    pub fn topic_id(disk: &dyn Disk, folder: &Path) -> Result<Option<TopicId>, LogError> {
        folder::topic_id(disk, folder)
    }

    /// Returns the last leader epoch and the end offset, by which elections compare replicas.
    pub fn end_with_epoch(&self) -> LogEnd {
        let offset = self.log_end();
        let last_epoch = self.epochs().iter().rfind(|epoch| epoch.start <= offset);
        LogEnd { epoch: last_epoch.map_or(LogEnd::EMPTY.epoch, |it| it.epoch), offset }
    }

    /// Where the log lies.
    pub fn folder(&self) -> &Path {
        &self.folder.path
    }

    /// The first offset that may be read.
    pub fn log_start(&self) -> Offset {
        self.log_start
    }

    /// Where the active segment begins: what lies before is closed.
    pub fn active_base(&self) -> Offset {
        self.segments.last().map_or(self.log_end, Segment::base)
    }

    /// The offset that the next record gets.
    pub fn log_end(&self) -> Offset {
        self.log_end
    }

    /// Up to where the log survives the machine.
    pub fn recovery_point(&self) -> Offset {
        self.recovery_point
    }

    /// How many bytes the segments have.
    pub fn size(&self) -> u64 {
        self.segments.iter().map(Segment::size).sum()
    }

    /// How much memory the tail cache takes.
    pub fn tail_bytes(&self) -> usize {
        self.tail.bytes()
    }

    /// The segments, oldest first: the offset of each, its bytes, and its largest timestamp, if any has one.
    pub fn segments(&self) -> impl Iterator<Item = (Offset, u64, Option<WallMillis>)> {
        self.segments.iter().map(|segment| {
            let largest = segment.largest().map(|entry| entry.timestamp);
            (segment.base(), segment.size(), largest)
        })
    }

    /// New settings of the topic. They hold from the next append on.
    pub fn set_options(&mut self, options: LogOptions) {
        self.tail.set_budget(options.tail_bytes);
        self.options = options;
    }

    /// Keeps so much of the end of the log in memory from now on, up to what the settings allow.
    pub fn keep_tail(&mut self, bytes_max: usize) {
        self.tail.set_budget(bytes_max.min(self.options.tail_bytes));
    }

    /// Appends as leader: gives the batches the next offsets and this epoch, and writes them all at once, or none.
    ///
    /// Full disks are told by [`LogError::NoSpace`] and leave the log as it was. Every other error fails it.
    pub fn append(&mut self, batches: &mut [Batch], epoch: LeaderEpoch, now: WallMillis) -> Result<Appended, LogError> {
        self.check()?;
        self.check_epoch(epoch)?;
        let mut next = self.log_end;
        for batch in &mut *batches {
            batch.assign(next, epoch);
            next = batch.header().next_offset();
        }
        self.write(batches, now)
    }

    /// Appends as follower: batches that a leader gave offsets and epochs, the first of which must not begin before the
    /// end of the log. Compaction leaves gaps between batches.
    ///
    /// A log without records may begin inside the first batch, as its leader's does when records were deleted up to
    /// there: it gets that batch whole.
    pub fn append_as_follower(&mut self, batches: &[Batch], now: WallMillis) -> Result<Appended, LogError> {
        self.check()?;
        let first = batches.first().map(Batch::header).filter(|first| self.begins_inside(first));
        let mut next = first.map_or(self.log_end, |first| first.base_offset);
        let mut epoch = self.epochs.last().map_or(LeaderEpoch(-1), |last| last.epoch);
        for header in batches.iter().map(Batch::header) {
            if header.base_offset < next {
                return Err(LogError::NotNext { base: header.base_offset, end: next });
            }
            if header.leader_epoch < epoch {
                return Err(LogError::EpochGoesBack { epoch: header.leader_epoch, last: epoch });
            }
            (next, epoch) = (header.next_offset(), header.leader_epoch);
        }
        if let Some(first) = first {
            self.move_begin(first.base_offset, now)?;
        }
        let appended = self.write(batches, now)?;
        self.epochs.reach_end(self.log_end);
        self.store_epochs();
        Ok(appended)
    }

    fn begins_inside(&self, batch: &BatchHeader) -> bool {
        let is_inside = batch.base_offset < self.log_end && self.log_end < batch.next_offset();
        is_inside && self.log_start == self.log_end && self.size() == 0
    }

    fn write(&mut self, batches: &[Batch], now: WallMillis) -> Result<Appended, LogError> {
        assert!(!batches.is_empty(), "an append must have a batch");
        let incoming = Incoming::of(batches);
        let base = self.log_end;
        let rolled = match self.guard(|log| log.write_batches(batches, &incoming, now)) {
            Ok(rolled) => rolled,
            Err(error) => {
                self.epochs.truncate_end(base.plus(1)); // those that would have begun after the first batch
                return Err(error);
            }
        };
        self.log_end = incoming.last_offset.plus(1);
        for batch in batches {
            self.tail.push(batch);
        }
        self.store_indexes_if_due();
        self.since_snapshot += incoming.bytes;
        let snapshot_due = !rolled && self.since_snapshot >= SNAPSHOT_INTERVAL_BYTES;
        Ok(Appended { base, last: incoming.last_offset, bytes: incoming.bytes, rolled, snapshot_due })
    }

    fn write_batches(&mut self, batches: &[Batch], incoming: &Incoming, now: WallMillis) -> Result<bool, LogError> {
        let options = self.options;
        let (active, folder) = self.active();
        if active.must_roll(folder, incoming, &options, now)? {
            self.begin_segment(now)?;
        }
        for header in batches.iter().map(Batch::header) {
            self.epochs.reach(header.leader_epoch, header.base_offset.max(self.log_start));
        }
        self.epochs.store(&self.folder)?;

        let (active, folder) = self.active();
        let is_first = active.size() == 0;
        active.write(folder, batches, &options)?;
        self.names += u64::from(is_first);
        // Not with the roll itself, after which the disk may have been full.
        Ok(is_first && self.segments.len() > 1)
    }

    /// A failure here costs only time after a crash, and the next call tries again: the batches are written.
    fn store_indexes_if_due(&mut self) {
        let (active, folder) = self.active();
        if active.is_store_due()
            && let Err(error) = active.store(folder)
            && !error.is_retriable()
        {
            self.fail(&error);
        }
    }

    /// Begins a new segment now, unless the active one is empty; retention can then delete the one before it.
    pub fn roll(&mut self, now: WallMillis) -> Result<(), LogError> {
        self.check()?;
        if self.active().0.size() == 0 {
            return Ok(());
        }
        self.guard(|log| log.begin_segment(now))
    }

    fn begin_segment(&mut self, now: WallMillis) -> Result<(), LogError> {
        let (active, folder) = self.active();
        active.seal(folder)?;
        let mut segment = Segment::empty(self.log_end, now);
        segment.open(&self.folder)?;
        self.segments.push(segment);
        self.names += 1;
        Ok(())
    }

    /// The epochs of the leaders whose records are here, oldest first.
    pub fn epochs(&self) -> &[EpochStart] {
        self.epochs.entries()
    }

    /// The epochs of what lies from this offset on: what a follower must be told that is about to copy it. Its batches
    /// say nothing of an epoch whose records compaction has removed.
    pub fn epochs_from(&self, offset: Offset) -> Vec<EpochStart> {
        self.epochs.from(offset).to_vec()
    }

    /// Prepares to copy from a leader whose epochs, from the end of this log on, are `epochs`. They replace the epochs
    /// without records at the end of this log, because the next record may belong to an earlier one.
    pub fn expect_epochs(&mut self, epochs: Vec<EpochStart>) {
        self.epochs.truncate_end(self.log_end);
        self.epochs.set_expected(epochs);
        self.epochs.reach_end(self.log_end);
    }

    /// Starts a leader epoch at the log end, in memory only. It replaces earlier epochs that have no records.
    pub fn begin_epoch(&mut self, epoch: LeaderEpoch) -> Result<(), LogError> {
        self.check()?;
        self.check_epoch(epoch)?;
        self.expect_epochs(Vec::new());
        self.epochs.begin(epoch, self.log_end);
        Ok(())
    }

    /// Writes a new epoch to disk if an election after a power loss may need it: if it can commit the records above
    /// `high_watermark`, or if a truncation may have removed the epoch that committed the last record. Idle partitions
    /// therefore write nothing in a failover.
    pub fn store_epochs_if_needed(&mut self, high_watermark: Offset) {
        if high_watermark < self.log_end || self.generation > 0 {
            self.store_epochs();
        }
    }

    /// An error fails the log, unless the disk is full. The next append or flush then tries again.
    fn store_epochs(&mut self) {
        if self.check().is_ok() {
            drop(self.guard(|log| log.epochs.store(&log.folder)));
        }
    }

    /// The last epoch not after this one, and the offset after its last record; none for an epoch later than all here.
    pub fn epoch_end(&self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        self.epochs.end_of(epoch, self.log_end)
    }

    /// The epoch of the record at an offset.
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.epochs.at(offset)
    }

    /// An IO error that the caller met in what this log handed out. The log takes no more calls.
    pub fn fail(&mut self, cause: &LogError) {
        self.failed.get_or_insert_with(|| cause.to_string().into());
    }

    /// Why the log takes no more calls, if it has failed.
    pub fn why_failed(&self) -> Option<&Arc<str>> {
        self.failed.as_ref()
    }

    /// The partition is removed, and its folder will be next. From now on neither this log nor anything that it has
    /// handed out finds a file by its name: that may soon be the name of another partition's file.
    pub fn mark_removed(&self) {
        if !Mutant::RemovedLogGoesOn.lives() {
            self.folder.disk.revoke();
        }
    }

    pub fn is_removed(&self) -> bool {
        self.folder.disk.is_revoked()
    }

    /// Runs what adds to files. After an error it is unknown what they hold, so the log fails; but not when a disk is
    /// full.
    pub(super) fn guard<T>(&mut self, change: impl FnOnce(&mut Self) -> Result<T, LogError>) -> Result<T, LogError> {
        change(self).inspect_err(|error| {
            if !error.is_retriable() {
                self.fail(error);
            }
        })
    }

    /// Runs what takes away. If that stops half-way the log fails, whatever the reason.
    pub(super) fn guard_all<T>(
        &mut self,
        change: impl FnOnce(&mut Self) -> Result<T, LogError>,
    ) -> Result<T, LogError> {
        change(self).inspect_err(|error| self.fail(error))
    }

    pub(super) fn check(&self) -> Result<(), LogError> {
        self.folder.check()?;
        match &self.failed {
            Some(cause) => Err(LogError::Failed { folder: self.folder.path.to_path_buf(), cause: Arc::clone(cause) }),
            None => Ok(()),
        }
    }

    fn check_epoch(&self, epoch: LeaderEpoch) -> Result<(), LogError> {
        match self.epochs.last() {
            Some(last) if epoch < last.epoch => Err(LogError::EpochGoesBack { epoch, last: last.epoch }),
            _ => Ok(()),
        }
    }

    pub(super) fn check_range(&self, offset: Offset) -> Result<(), LogError> {
        if offset < self.log_start || offset > self.log_end {
            return Err(self.out_of_range(offset));
        }
        Ok(())
    }

    pub(super) fn out_of_range(&self, wanted: Offset) -> LogError {
        LogError::OffsetOutOfRange { wanted, start: self.log_start, end: self.log_end }
    }

    pub(super) fn active(&mut self) -> (&mut Segment, &Folder) {
        (self.segments.last_mut().expect("a log has an active segment"), &self.folder)
    }

    /// Which segment holds an offset.
    pub(super) fn segment_of(&self, offset: Offset) -> usize {
        self.segments.partition_point(|segment| segment.base() <= offset).saturating_sub(1)
    }

    pub(super) fn source(&mut self, request: &ReadRequest) -> Result<Source, LogError> {
        self.source_in(self.segment_of(request.from), request)
    }

    pub(super) fn source_in(&mut self, at: usize, request: &ReadRequest) -> Result<Source, LogError> {
        let next = self.segments.get(at + 1).map_or(self.log_end, Segment::base);
        self.segments[at].source(&self.folder, request, next)
    }
}

#[cfg(test)]
mod tests;
