//! Opens an existing log, validates its batches and truncates writes that a crash left incomplete.
//!
//! | Last shutdown | Validated range                  | Invalid data at the end is |
//! |---------------|----------------------------------|----------------------------|
//! | clean         | from the last index entry        | reported                   |
//! | crash         | segments from the recovery point | truncated                  |
//!
//! Every crash is treated as if it had lost unsynced writes. Even without a reboot the page cache may be gone, because
//! the volume can have been mounted again.
//!
//! Data below the recovery point is never truncated. It was durable, so its loss is reported as [`LogError::Corrupt`]
//! and the partition is fetched again from other replicas. If none is assigned, [`Log::salvage`] opens the log with
//! its damage in place. It also saves what it truncates, because above the recovery point, damage to an acknowledged
//! record looks just like an incomplete write.
//!
//! A missed sync is treated like a crash, and the batches above the recovery point are also written again and synced.
//! After a failed sync, Linux keeps the unwritten pages in its cache but marks them as clean. They pass validation, and
//! no later sync would write them.
//!
//! The caller rebuilds its producer state through a [`ProducerVisitor`].

mod aborts;
mod first_epochs;
pub(crate) mod last_copy;
mod replay;
pub(crate) mod snapshot;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use self::last_copy::{InvalidTail, LastCopy};
use self::replay::{ReplayedSegment, SegmentReplay};
use super::epochs::{EpochRebuilder, EpochStart};
use super::file_sync::sync_file;
use super::producer_visitor::ProducerVisitor;
use super::reader::ReadRequest;
use super::segment::Segment;
use super::segment::dir::{DirListing, FileKind, SegmentDir};
use super::segment::scan::{BatchDefect, BatchScanner, is_misplaced};
use super::txn_index::TxnIndexCount;
use super::{Log, LogError, LogOptions, checkpoint};
use crate::base::clock::WallMillis;
use crate::base::disk::{Disk, File};
use crate::base::ids::{LeaderEpoch, Offset};
use crate::base::mutants::Mutant;
use crate::record::BatchHeader;

/// The largest base offset that recovery accepts, far above any real offset. A batch's checksum does not cover its base
/// offset, and a damaged value near `i64::MAX` would overflow offset arithmetic.
pub(crate) const MAX_BASE_OFFSET: i64 = i64::MAX / 2;

/// The way in which the broker last stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LastShutdown {
    /// The log was closed and flushed.
    CleanStop,
    /// The process or the machine went down, so unsynced writes may be lost.
    Crash,
    /// A sync may have failed, or the process may have died before it synced a truncation. Changes that look complete
    /// may be only in the page cache.
    MissedSync,
}

impl LastShutdown {
    pub(crate) fn may_have_lost_writes(self) -> bool {
        matches!(self, Self::Crash | Self::MissedSync)
    }
}

/// The information from the log directory that is needed to recover a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecoveryParams {
    pub shutdown: LastShutdown,
    /// The checkpointed recovery point and log start offset, or 0 if there is no checkpoint entry.
    pub recovery_point: Offset,
    pub log_start: Offset,
    /// The transaction index entries that the log had at the checkpoint.
    pub txn_indexes: TxnIndexCount,
}

/// The result of [`Log::open`].
pub struct RecoveredLog {
    pub log: Log,
    /// The data that recovery truncated, if any.
    pub truncated: Option<TruncatedTail>,
    /// Whether the last batch is unflushed, has records and follows a gap in the offsets. Unless the log was compacted,
    /// its base offset is then damaged.
    pub ends_after_gap: bool,
    /// Whether a validated batch has an older leader epoch than the epoch file gave for its offset.
    pub has_older_batch: bool,
    /// The first damage that `Log::salvage` left in place, if any.
    pub damage: Option<LogError>,
}

/// The incomplete data that recovery removed from the end of a log after a crash.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TruncatedTail {
    /// The new log end offset.
    pub end: Offset,
    pub path: PathBuf,
    pub position: u64,
    /// The number of bytes removed from this segment and all later ones.
    pub bytes: u64,
    pub reason: String,
}

impl Log {
    /// Opens and recovers the log in the directory `path`.
    pub fn open(
        disk: Arc<dyn Disk>,
        path: &Path,
        options: LogOptions,
        params: RecoveryParams,
        visitor: &mut dyn ProducerVisitor,
        now: WallMillis,
    ) -> Result<RecoveredLog, LogError> {
        Self::recover(&SegmentDir::new(disk, path), options, params, OnDamage::Fail, None, visitor, now)
    }

    /// Like [`Self::open`], but for the last copy of a partition. Saves the tail before it truncates anything.
    ///
    /// Damage to durable records stays in place, for reads to report. This still fails if the damage hides where the
    /// log ends, because new records could then get offsets that were already used. It also fails if the damage hides
    /// the outcome of a transaction that must be replayed.
    pub(crate) fn salvage(
        disk: Arc<dyn Disk>,
        path: &Path,
        options: LogOptions,
        params: RecoveryParams,
        last_copy: LastCopy<'_>,
        visitor: &mut dyn ProducerVisitor,
        now: WallMillis,
    ) -> Result<RecoveredLog, LogError> {
        let dir = SegmentDir::new(disk, path);
        let mut recover = |on_damage| Self::recover(&dir, options, params, on_damage, Some(last_copy), visitor, now);
        // Try a strict recovery first, because only its error describes the damage.
        match recover(OnDamage::Fail) {
            Err(error @ LogError::Corrupt { .. }) => {
                Ok(RecoveredLog { damage: Some(error), ..recover(OnDamage::Keep)? })
            }
            recovered => recovered,
        }
    }

    fn recover(
        dir: &SegmentDir,
        options: LogOptions,
        params: RecoveryParams,
        on_damage: OnDamage,
        last_copy: Option<LastCopy<'_>>,
        visitor: &mut dyn ProducerVisitor,
        now: WallMillis,
    ) -> Result<RecoveredLog, LogError> {
        // Finish an interrupted compaction first. Some of its source segments may already be deleted, which validation
        // would take for lost records.
        let mut files = dir.list_files()?;
        if !files.swaps.is_empty() {
            dir.complete_swaps(&files.swaps)?;
            files = dir.list_files()?;
        }

        // Load the segments, and decide which of them the last shutdown can have left incomplete. The scan of those
        // finds the log end. It truncates what a crash can explain, and treats any other defect as damage.
        let mut recovery = Recovery { on_damage, last_copy, ..Recovery::new(dir, options, params, &files, now)? };
        recovery.find_unindexed_abort()?;
        recovery.validate(&files, now)?;

        // The batches that validation has written again are durable only after a sync.
        if params.shutdown == LastShutdown::MissedSync {
            recovery.sync_tail()?;
        }

        // A wrong base offset is exposed by the next batch, and the last batch has none. Only the caller knows whether
        // compaction can explain a gap before it.
        let truncated = recovery.truncated.take();
        let unindexed_abort = recovery.unindexed_abort;
        let ends_after_gap = recovery.is_after_gap && recovery.end > Some(params.recovery_point);
        let has_older_batch = recovery.epochs.has_older_batch();
        let mut log = recovery.finish(files, now)?;

        // Producers are replayed last, so that they know only the batches that survived. An abort that is missing from
        // its index would show aborted records to `read_committed` consumers, so replay from before it first. That
        // replay only rebuilds the indexes, because the latest snapshot may know more producers.
        if let Some(marker) = unindexed_abort {
            log.replay(marker, visitor)?;
        }
        log.visit_producers(visitor)?;
        Ok(RecoveredLog { log, truncated, ends_after_gap, has_older_batch, damage: None })
    }

    /// Replays the latest producer snapshot and all later batches into `visitor`. Used after opening or truncating.
    pub(crate) fn visit_producers(&mut self, visitor: &mut dyn ProducerVisitor) -> Result<(), LogError> {
        let has_snapshot = self.replay(Offset(i64::MAX), visitor)?;
        self.producers_known_from = if has_snapshot { Offset(0) } else { self.replay_start() };
        Ok(())
    }

    /// Like [`Self::visit_producers`], but ignores the snapshots beyond `not_after`. Returns whether it has found one.
    fn replay(&mut self, not_after: Offset, visitor: &mut dyn ProducerVisitor) -> Result<bool, LogError> {
        let snapshot = self.snapshot_at_or_before(not_after)?;
        let has_snapshot = snapshot.is_some();
        let from = if let Some((at, producers)) = snapshot {
            visitor.visit_snapshot(at, producers);
            at
        } else {
            visitor.visit_log_start(self.replay_start());
            self.replay_start()
        };
        self.since_snapshot = 0;
        if from >= self.log_end {
            return Ok(has_snapshot);
        }
        for index in self.segment_index(from)..self.segments.len() {
            let view = self.view_at(index, &ReadRequest::all(from))?;
            let ReplayedSegment { bytes, mut aborted, .. } = SegmentReplay { view, from }.run(visitor)?;
            self.since_snapshot += bytes;

            // Add the entries that the index lacks. The next recovery checks them again only above the recovery point,
            // so those below it must be written atomically and durably.
            aborted.retain(|transaction| !self.segments[index].has_aborted_from(transaction.last));
            if aborted.first().is_some_and(|first| first.last < self.recovery_point) {
                self.segments[index].restore_aborted(&self.dir, &aborted)?;
            } else {
                aborted.into_iter().try_for_each(|transaction| self.add_aborted(transaction))?;
            }
        }
        Ok(has_snapshot)
    }
}

/// The treatment of invalid data that a crash cannot explain.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnDamage {
    Fail,
    Keep,
}

struct Recovery<'a> {
    dir: &'a SegmentDir,
    options: LogOptions,
    params: RecoveryParams,
    on_damage: OnDamage,
    last_copy: Option<LastCopy<'a>>,
    segments: Vec<Segment>,
    epochs: EpochRebuilder,
    /// The index of the first segment to validate. If `rebuild` is set, validation also rebuilds segment indexes.
    first: usize,
    rebuild: bool,
    /// The end offset of the data validated so far.
    end: Option<Offset>,
    /// The offset of the first transaction marker that may be missing from the transaction index.
    first_marker: Option<Offset>,
    /// The offset of the first flushed abort marker whose transaction index entry may have been lost.
    unindexed_abort: Option<Offset>,
    /// Whether the last batch was kept despite its checksum. Its length may be wrong, and so explain the next defect.
    is_after_corrupt_batch: bool,
    /// Whether the last valid batch has records, and starts beyond the end of the one before it.
    is_after_gap: bool,
    /// The last valid batch, and the checksum of the valid batch with the last flushed record.
    last_batch: Option<BatchHeader>,
    flushed_checksum: Option<u32>,
    truncated: Option<TruncatedTail>,
}

impl<'a> Recovery<'a> {
    fn new(
        dir: &'a SegmentDir,
        options: LogOptions,
        mut params: RecoveryParams,
        files: &DirListing,
        now: WallMillis,
    ) -> Result<Self, LogError> {
        // The log start offset is checkpointed before segments are deleted. Finish a deletion that a crash has
        // interrupted, and do not expect the records below that offset to exist.
        if params.recovery_point <= params.log_start {
            params.recovery_point = Offset(0); // all flushed records are below the log start, so none are required
        }
        let deleted =
            files.logs.windows(2).take_while(|pair| matches!(pair, [_, next] if *next <= params.log_start)).count();
        for base in &files.logs[..deleted] {
            for kind in FileKind::ALL {
                dir.remove(*base, kind)?;
            }
        }
        remove_orphans(dir, files)?;
        let load = |base: &Offset| Segment::load(dir, *base, files.txn_indexes.binary_search(base).is_ok(), now);
        let segments = files.logs[deleted..].iter().map(load).collect::<Result<Vec<_>, _>>()?;

        // Reading every segment would make a start slow, so scan only what is in doubt. After a crash, that is
        // everything from the recovery point. After a clean stop, it is the last segment, to find where the log ends.
        let stored = if files.has_epochs { read_epochs(dir)? } else { None };
        // A crash can bring back the empty file of a reset. The first epoch must not begin above existing records.
        let stored = stored.filter(|epochs| !epochs.is_empty() || !params.shutdown.may_have_lost_writes());
        let last = segments.len().saturating_sub(1);
        let (first, rebuild) = match (&stored, params.shutdown) {
            // Without the epoch checkpoint, the epochs must be rebuilt from all batches.
            (None, _) => (0, true),
            // Include the segment that ends at the recovery point: its indexes may be newer than its last flush.
            (_, shutdown) if shutdown.may_have_lost_writes() => {
                (segments.partition_point(|s| s.base() < params.recovery_point).saturating_sub(1), true)
            }
            _ => (last, false),
        };
        let epochs = EpochRebuilder::new(stored.unwrap_or_default());

        // A machine crash can lose the first segment but keep the second. A scan from the first segment therefore
        // expects it to begin at or before the log start offset, so that such a loss shows as a gap.
        let begin = segments.first().map(|segment| segment.base().min(params.log_start));
        let end = begin.filter(|_| first == 0 && params.shutdown.may_have_lost_writes());
        Ok(Self {
            dir,
            options,
            params,
            on_damage: OnDamage::Fail,
            last_copy: None,
            segments,
            epochs,
            first,
            rebuild,
            end,
            first_marker: None,
            unindexed_abort: None,
            is_after_corrupt_batch: false,
            is_after_gap: false,
            last_batch: None,
            flushed_checksum: None,
            truncated: None,
        })
    }

    fn validate(&mut self, files: &DirListing, now: WallMillis) -> Result<(), LogError> {
        // The segments before `first` are durable, so their records are trusted. Their indexes can still be missing,
        // for example after an interrupted compaction.
        for index in 0..self.first {
            if lacks_index(files, self.segments[index].base()) {
                self.reindex(index)?;
            }
        }

        // The position of a defect decides what it means. In durable data it is damage, and a truncation would silently
        // drop flushed records. Anywhere else it is an incomplete write, and the log ends there.
        for index in self.first..self.segments.len() {
            match self.validate_segment(index)? {
                Some(defect) if self.is_damage(index) => self.keep_damage(index, &defect, files, now)?,
                Some(defect) => return self.truncate(index, defect),
                None => {}
            }
        }

        // A log can consist of valid batches and still be too short, if a file was lost or cut between two batches.
        // Only the recovery point reveals that.
        let end = self.end.unwrap_or(self.params.log_start);
        if end >= self.params.recovery_point {
            return Ok(());
        }
        let reason = format!("the log ends at offset {end}, but was flushed up to {}", self.params.recovery_point);
        match self.segments.len().checked_sub(1) {
            Some(last) => self.keep_damage(last, &BatchDefect::Corrupt(reason), files, now),
            None => Err(LogError::Corrupt { path: self.dir.path.to_path_buf(), position: 0, reason }),
        }
    }

    /// Returns whether a defect that the scan has just found in a segment is in data that no crash can have changed.
    fn is_damage(&self, index: usize) -> bool {
        // A crash cannot change the data below the recovery point, and a log that was closed has no incomplete writes.
        // A defect right after a corrupt batch may only be the result of that batch's wrong length.
        let end = self.end.unwrap_or_else(|| self.segments[index].base());
        end < self.params.recovery_point || self.is_after_corrupt_batch || !self.params.shutdown.may_have_lost_writes()
    }

    /// Leaves a damaged segment as it is, and continues the log where that segment must have ended. Fails if damage is
    /// not to be kept, or if that offset is unknown.
    fn keep_damage(
        &mut self,
        index: usize,
        defect: &BatchDefect,
        files: &DirListing,
        now: WallMillis,
    ) -> Result<(), LogError> {
        let base = self.segments[index].base();
        let position = self.segments[index].size();
        let following = self.segments.get(index + 1).map(Segment::base);

        // The damage hides the segment's end offset, and a guess could hand out offsets twice. The next segment's name
        // gives it, and so does the recovery point of a log that was closed. It must be in the flushed range.
        let closed_at = (self.params.shutdown == LastShutdown::CleanStop).then_some(self.params.recovery_point);
        let possible_ends = self.end.unwrap_or(base).max(base.plus(1))..=self.params.recovery_point;
        let next = following.or(closed_at).filter(|next| possible_ends.contains(next));

        // No checksum covers an epoch, so the wrong one may be an earlier one that the log would keep.
        let may_keep = self.on_damage == OnDamage::Keep && !matches!(defect, BatchDefect::EpochDecreases { .. });
        let Some(next) = next.filter(|_| may_keep) else {
            return Err(LogError::corrupt(&self.dir.file_path(base, FileKind::Log), position, defect));
        };

        // The stored indexes still lead to the batches behind the damage.
        self.segments[index] = Segment::load(self.dir, base, files.txn_indexes.binary_search(&base).is_ok(), now)?;

        // New records go to a new segment, because no scan could reach them behind the damage.
        if following.is_none() {
            let mut active = Segment::empty(next, now);
            active.open(self.dir)?;
            self.dir.sync()?;
            self.segments.push(active);
        }
        self.epochs.start_scan(next);
        self.end = Some(next);
        self.is_after_corrupt_batch = false;
        Ok(())
    }

    /// Makes the last segment and the list of segments durable. Validation has synced the earlier segments.
    fn sync_tail(&mut self) -> Result<(), LogError> {
        let Some(last) = self.segments.last_mut() else { return Ok(()) };
        sync_file(&*last.open(self.dir)?, self.dir)?;
        last.release(true);
        self.dir.sync()
    }

    /// Validates one segment and returns the first defect, if any.
    fn validate_segment(&mut self, index: usize) -> Result<Option<BatchDefect>, LogError> {
        let is_last = index + 1 == self.segments.len();
        let segment = &mut self.segments[index];
        let path = self.dir.file_path(segment.base(), FileKind::Log);
        let size = segment.size();

        // Transaction index entries above the recovery point may be torn, or describe markers that the crash has lost.
        // The producer replay adds the valid ones again.
        if self.params.shutdown.may_have_lost_writes() {
            segment.recover_aborted(self.dir, self.params.recovery_point)?;
        }

        // After a crash, the offset index may point to data that never reached the disk, so it is rebuilt from the
        // start of the segment. After a clean stop, the scan can begin at its last entry.
        let file = segment.open(self.dir)?;
        let entry =
            if self.rebuild { None } else { last_indexed_batch(segment, &file).map_err(LogError::io(&path))? };
        let position = match entry {
            Some(_) => segment.rewind_to_entry(),
            None => {
                segment.rewind_to_start();
                0
            }
        };

        self.epochs.enter_segment(self.segments[index].base());
        if index == self.first {
            self.epochs.start_scan(entry.map_or_else(|| self.segments[index].base(), |entry| entry.base_offset));
        }
        if let Some(entry) = entry {
            self.end = Some(entry.base_offset);
        } else if let Err(defect) = self.check_base_offset(index) {
            return Ok(Some(defect));
        }

        let mut scan = BatchScanner::new(file, position, size);
        let defect = self.scan_batches(index, &mut scan).map_err(LogError::io(path))?;
        if defect.is_some() && self.is_damage(index) {
            return Ok(defect); // the stored indexes cover more of the segment than the rebuilt ones
        }

        // Save the indexes that were rebuilt. Those of an earlier segment are synced now, because it may be below the
        // recovery point, where flushes sync nothing and the next recovery trusts them.
        let segment = &mut self.segments[index];
        if entry.is_none() && segment.size() > 0 {
            if is_last { ignore_retriable(segment.store(self.dir))? } else { segment.seal_durably(self.dir)? }
        }
        segment.release(true);
        Ok(defect)
    }

    fn scan_batches(&mut self, index: usize, scan: &mut BatchScanner) -> io::Result<Option<BatchDefect>> {
        while let Some(header) = scan.header()? {
            // The checksum covers neither the base offset nor the leader epoch, so these are checked against the
            // batches before and after this one.
            let checked = match header {
                Ok(header) => self.check_batch(&header).map(|()| header),
                Err(defect) => Err(defect),
            };
            let header = match checked {
                Ok(header) => header,
                Err(defect) => return Ok(Some(defect)),
            };
            if let Err(defect) = self.check_jump(index, scan, &header)? {
                return Ok(Some(defect));
            }

            // The checksum detects a batch that was only partly written. A salvage keeps a flushed batch that fails it.
            // Consumers verify checksums too, so they are not misled by a corrupt batch that stays in the log.
            let may_keep = self.on_damage == OnDamage::Keep && header.next_offset() <= self.params.recovery_point;
            self.is_after_corrupt_batch = match scan.verify(&header)? {
                Ok(()) => false,
                Err(_) if may_keep => true,
                Err(_) if Mutant::TornBatchAccepted.is_enabled() => false,
                Err(defect) => return Ok(Some(defect)),
            };

            // After a failed sync, this batch may have been read from a cached page that is marked as clean. Writing it
            // again makes the next sync include it.
            if self.params.shutdown == LastShutdown::MissedSync && header.next_offset() > self.params.recovery_point {
                scan.rewrite(&header)?;
            }

            // Only an accepted batch moves the segment's size and the log end, so a truncation cuts right after it.
            if header.attributes.is_control() {
                self.note_marker(index, scan, &header)?;
            }
            self.segments[index].track_batch(&header, &self.options);
            self.epochs.add_batch(header.leader_epoch, header.base_offset, header.next_offset());
            self.is_after_gap = header.count > 0 && self.end.is_some_and(|end| end < header.base_offset);
            self.end = Some(header.next_offset());
            self.last_batch = (!self.is_after_corrupt_batch).then_some(header);
            if (header.base_offset..header.next_offset()).contains(&self.params.recovery_point.plus(-1)) {
                self.flushed_checksum = self.last_batch.map(|batch| batch.crc);
            }
            scan.skip(&header);
        }
        Ok(None)
    }

    fn check_batch(&mut self, header: &BatchHeader) -> Result<(), BatchDefect> {
        if header.last_offset_delta < 0 || !(0..=MAX_BASE_OFFSET).contains(&header.base_offset.0) {
            return Err(BatchDefect::Corrupt("the batch has invalid offsets".into()));
        }
        if let Some(last) = self.epochs.last().filter(|last| header.leader_epoch < *last) {
            return Err(BatchDefect::EpochDecreases { from: last, to: header.leader_epoch });
        }
        // Gaps inside a segment are valid, because compaction on the leader creates them.
        let end = *self.end.get_or_insert(header.base_offset);
        if header.base_offset < end { Err(offset_mismatch(header.base_offset, end)) } else { Ok(()) }
    }

    /// Checks a batch whose base offset or leader epoch jumps ahead. No checksum covers these fields, so the batch is
    /// corrupt if the next one continues as if there had been no jump.
    ///
    /// Blaming the next batch instead would keep the wrong value, with which a short log could win an election.
    fn check_jump(
        &self,
        index: usize,
        scan: &BatchScanner,
        header: &BatchHeader,
    ) -> io::Result<Result<(), BatchDefect>> {
        let end = self.end.unwrap_or(header.base_offset);
        let last_epoch = self.epochs.last().unwrap_or(LeaderEpoch(0));
        if header.base_offset == end && header.leader_epoch == last_epoch {
            return Ok(Ok(()));
        }

        // Compaction and elections cause real jumps, so only the next batch can reveal a false one. After the last
        // batch of a segment, the name of the next segment gives the offset.
        let next = scan.next_header(header)?;
        let next_base = next.map(|next| next.base_offset).or(self.segments.get(index + 1).map(Segment::base));
        if next_base.is_some_and(|next_base| is_misplaced(header, end, next_base)) {
            return Ok(Err(offset_mismatch(header.base_offset, end)));
        }

        // Nothing follows the last batch. Another replica is rebuilt if it ends after a gap, but this one would serve
        // the batch at the wrong offsets.
        let is_new = header.count > 0 && header.next_offset() > self.params.recovery_point.max(self.params.log_start);
        let needs_no_gap = next_base.is_none() && is_new && self.last_copy.is_some_and(|copy| !copy.may_have_gaps);
        if needs_no_gap && header.base_offset > end {
            return Ok(Err(offset_mismatch(header.base_offset, end)));
        }
        Ok(match next.filter(|next| next.base_offset == header.next_offset()).map(|next| next.leader_epoch) {
            Some(to) if (last_epoch..header.leader_epoch).contains(&to) => {
                Err(BatchDefect::EpochDecreases { from: header.leader_epoch, to })
            }
            _ => Ok(()),
        })
    }

    /// Checks that a segment starts where the previous segment ends. Above the recovery point, a gap means that a
    /// segment was lost in a machine crash. Below it, a gap is damage. One before the first segment only raises the log
    /// start offset, which the broker compares with its checkpoint.
    fn check_base_offset(&mut self, index: usize) -> Result<(), BatchDefect> {
        let base = self.segments[index].base();
        let end = *self.end.get_or_insert(base);
        let may_keep_gap = base <= self.params.recovery_point && (index == 0 || self.on_damage == OnDamage::Keep);
        if base < end || (base > end && !may_keep_gap) {
            return Err(offset_mismatch(base, end));
        }
        self.end = Some(base);
        Ok(())
    }

    /// Truncates the log at an invalid batch that a crash has left.
    fn truncate(&mut self, index: usize, defect: BatchDefect) -> Result<(), LogError> {
        let segment = &self.segments[index];
        let position = segment.size();
        let path = self.dir.file_path(segment.base(), FileKind::Log);
        let end = self.end.unwrap_or_else(|| segment.base());

        // Save the bytes before any are removed. What looks like an incomplete write can be damage to acknowledged
        // records, and a partition's last copy cannot get them back from a leader.
        self.save_invalid_tail(index)?;
        let mut bytes = self.segments[index].truncate_rest(self.dir)?;

        // Later segments go too, even if they are valid, because the log must have no hole. An emptied segment stays
        // only if its base offset is the new log end offset, because its name must match the next record.
        let kept = if position == 0 && self.segments[index].base() != end { index } else { index + 1 };
        while self.segments.len() > kept {
            let mut later =
                self.segments.pop().expect("the segment list should not be empty inside the truncation loop");
            later.rewind_to_start();
            bytes += later.truncate_rest(self.dir)?;
            for kind in FileKind::SEGMENT {
                self.dir.remove(later.base(), kind)?;
            }
        }

        // Sync before the offsets are used again, or a second crash could bring the removed segments back.
        self.dir.sync()?;
        self.truncated = Some(TruncatedTail { end, path, position, bytes, reason: defect.to_string() });
        Ok(())
    }

    /// Saves everything after the valid part of the segment at `index`, if this is the partition's last copy.
    fn save_invalid_tail(&mut self, index: usize) -> Result<(), LogError> {
        let Some(LastCopy { save_tail, .. }) = self.last_copy else { return Ok(()) };
        let later_bytes: u64 = self.segments[index + 1..].iter().map(Segment::size).sum();

        // Validation has reduced this segment's size to its valid part.
        let segment = &mut self.segments[index];
        let path = self.dir.file_path(segment.base(), FileKind::Log);
        let file_bytes = segment.open(self.dir)?.len().map_err(LogError::io(path))?;
        let bytes = file_bytes - segment.size() + later_bytes;
        if bytes == 0 {
            return Ok(());
        }
        save_tail(InvalidTail { segment: segment.base(), position: segment.size(), bytes })
    }

    /// Rebuilds the indexes of a sealed segment.
    fn reindex(&mut self, index: usize) -> Result<(), LogError> {
        let offsets = self.segments[index].base()..self.segments[index + 1].base();
        let segment = &mut self.segments[index];
        let path = self.dir.file_path(segment.base(), FileKind::Log);
        let size = segment.size();
        segment.rewind_to_start();
        let mut scan = BatchScanner::new(segment.open(self.dir)?, 0, size);
        while let Some(header) = scan.ordered_header(offsets.clone()).map_err(LogError::io(&path))? {
            let header = match header {
                Ok(header) => header,
                Err(_) if self.on_damage == OnDamage::Keep => break, // reads report the rest as missing
                Err(defect) => return Err(LogError::corrupt(&path, scan.position(), &defect)),
            };
            segment.track_batch(&header, &self.options);
            scan.skip(&header);
        }
        segment.seal_durably(self.dir)?;
        segment.release(true);
        Ok(())
    }

    fn finish(self, files: DirListing, now: WallMillis) -> Result<Log, LogError> {
        let end = self.end.unwrap_or(self.params.log_start);
        let mut log = Log::empty(self.dir.clone(), self.options, end.max(self.params.log_start), now);
        if !self.segments.is_empty() {
            log.segments = self.segments;
        }
        log.log_end = end;
        let (active, dir) = log.active();
        active.truncate_aborted(dir, end)?; // a crash may have left a truncation half done

        // The files can start after the checkpointed log start, which the caller treats as damage. The recovery point
        // is not raised, because data that passed validation may still be only in the page cache.
        log.log_start = log.segments[0].base().max(self.params.log_start);
        log.recovery_point = self.params.recovery_point.min(end);
        log.last_checksum = self.last_batch.filter(|batch| batch.next_offset() == end).map(|batch| batch.crc);
        log.flushed_checksum = self.flushed_checksum;
        log.is_dir_durable = log.recovery_point > log.log_start; // a completed flush has synced the directory too
        log.snapshots = files.snapshots;
        log.start_files = files.start_files;
        if log.log_start > end {
            log.reset_to(log.log_start, now)?; // no readable records survived, so restart at the log start offset
            log.sync_dir()?;
        }

        // The epochs must describe exactly the batches that survived, because truncations and elections compare logs by
        // them.
        let first_stored = self.epochs.first_stored();
        log.epochs = self.epochs.finish(end);
        if log.epochs.is_dirty() && self.params.shutdown.may_have_lost_writes() {
            // An outdated epoch checkpoint shows that the crash undid changes to the directory. That can bring back a
            // snapshot that a truncation had deleted, at an offset that now holds other records.
            let trusted_end = log.recovery_point.max(log.log_start);
            log.remove_snapshots(|offset| offset > trusted_end)?;
        }

        log.restore_first_epochs(first_stored)?;
        log.epochs.truncate_start(log.log_start);
        ignore_retriable(log.write_epochs())?;
        if self.params.shutdown != LastShutdown::CleanStop {
            log.epochs.mark_inherited();
        }

        // A snapshot beyond the log end knows batches that are gone, so their retries would be taken for duplicates.
        // One beyond an unflushed marker would keep the replay from restoring that marker's transaction index entry.
        log.remove_snapshots_outside()?;
        if let Some(marker) = self.first_marker.filter(|_| self.params.shutdown.may_have_lost_writes()) {
            log.remove_snapshots(|offset| offset > marker)?; // so that the producer replay includes this marker
        }
        Ok(log)
    }
}

/// Ignores a retriable write error, so that a log on a full disk can still be opened and read. The unwritten data stays
/// in memory and is written later.
pub(super) fn ignore_retriable(stored: Result<(), LogError>) -> Result<(), LogError> {
    stored.or_else(|error| if error.is_retriable() { Ok(()) } else { Err(error) })
}

fn lacks_index(files: &DirListing, base: Offset) -> bool {
    files.offset_indexes.binary_search(&base).is_err() || files.time_indexes.binary_search(&base).is_err()
}

fn offset_mismatch(base: Offset, end: Offset) -> BatchDefect {
    BatchDefect::Corrupt(format!("expected the next batch to start at offset {end}, found offset {base}"))
}

/// Reads the leader epoch checkpoint. Returns `None` if the file is missing or malformed.
fn read_epochs(dir: &SegmentDir) -> Result<Option<Vec<EpochStart>>, LogError> {
    let path = dir.epochs_path();
    Ok(dir.read(&path)?.and_then(|bytes| checkpoint::parse_epochs(&path, &bytes).ok()))
}

/// Deletes index files that have no segment file, so that a new segment with the same base offset cannot use them.
fn remove_orphans(dir: &SegmentDir, files: &DirListing) -> Result<(), LogError> {
    let indexes = [
        (FileKind::OffsetIndex, &files.offset_indexes),
        (FileKind::TimeIndex, &files.time_indexes),
        (FileKind::TxnIndex, &files.txn_indexes),
    ];
    for (kind, bases) in indexes {
        for base in bases.iter().filter(|base| files.logs.binary_search(base).is_err()) {
            dir.remove(*base, kind)?;
        }
    }
    Ok(())
}

/// Returns the header of the last batch in the offset index. Returns `None` if an index is empty or the entry is bad.
pub(super) fn last_indexed_batch(segment: &Segment, file: &Arc<dyn File>) -> io::Result<Option<BatchHeader>> {
    let Some(entry) = segment.last_index_entry() else { return Ok(None) };
    // Position 0 is never indexed. A zero entry is Kafka's file padding or the result of a crash.
    if entry.position == 0 || u64::from(entry.position) >= segment.size() {
        return Ok(None);
    }
    let mut scan = BatchScanner::new(Arc::clone(file), u64::from(entry.position), segment.size());
    Ok(scan.header()?.and_then(Result::ok).filter(|header| header.last_offset() == entry.last_offset))
}
