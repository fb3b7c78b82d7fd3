//! Truncates the end of a log to match the leader, and deletes old segments from its start.
//!
//! These methods run under the partition lock, so none of them syncs. A truncation has three steps:
//! 1. The recovery point is lowered and checkpointed, so that recovery validates everything that is about to change.
//! 2. The files are changed. After a power loss, the log may now end anywhere from the recovery point to its old end.
//! 3. A flush makes the change durable. No flush raises the recovery point again without doing so.

use std::path::PathBuf;
use std::sync::Arc;
use std::{io, slice};

use super::reader::{ReadRequest, describe_gap};
use super::recovery::ignore_retriable;
use super::segment::Segment;
use super::segment::dir::{FileKind, SegmentDir};
use super::{Log, LogError};
use crate::base::clock::WallMillis;
use crate::base::disk::{Disk, File};
use crate::base::ids::{LeaderEpoch, Offset};
use crate::record::{Batch, BatchHeader};

/// Files that were removed from a log but still have to be deleted from disk, which can be slow.
#[must_use = "the removed segment files stay on disk until `run` is called"]
pub struct DeletedFiles {
    dir: SegmentDir,
    paths: Vec<PathBuf>,
}

impl DeletedFiles {
    pub(super) fn new(dir: &SegmentDir) -> Self {
        Self { dir: dir.clone(), paths: Vec::new() }
    }

    pub(super) fn add(&mut self, path: Option<PathBuf>) {
        self.paths.extend(path);
    }

    pub fn is_empty(&self) -> bool {
        self.paths.is_empty()
    }

    /// Deletes the files. Files left behind by an error are deleted when the log is next opened. A missing file is not
    /// an error, because the whole partition may have been deleted in the meantime.
    pub fn run(self) -> Result<(), LogError> {
        for path in &self.paths {
            match self.dir.disk.remove_file(path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(LogError::io(path)(error)),
                _ => {}
            }
        }
        Ok(())
    }
}

impl Log {
    /// Lowers the recovery point before a truncation to `offset`, so that a crash cannot leave the log ending below its
    /// recovery point. Returns the new recovery point. Blocks on disk I/O.
    pub(crate) fn prepare_truncation(&mut self, offset: Offset) -> Result<Offset, LogError> {
        self.check_usable()?;
        if offset < self.log_start {
            return Err(self.out_of_range(offset));
        }

        let (_, end) = self.truncation_point(offset)?;
        let segment = self.segments[self.segment_index(end)].base();
        let ends_here = self.find_batch(end.plus(-1))?.is_some_and(|(_, header)| header.base_offset < end);

        // A truncation inside a compaction gap briefly leaves the log ending before the gap, until the empty batch is
        // written. A crash at that moment must not look like a loss, so the whole segment counts as unflushed.
        let safe = if end == segment || ends_here { end } else { segment };
        self.lower_recovery_point(safe);
        Ok(safe)
    }

    /// Lowers the recovery point to `offset`. Only a flush that starts afterwards can raise it again.
    pub(crate) fn lower_recovery_point(&mut self, offset: Offset) {
        self.generation += 1;
        if offset < self.recovery_point {
            self.recovery_point = offset;
            self.flushed_checksum = None;
        }
    }

    /// Returns the file position at which to truncate, if any, and the resulting log end offset. A batch that spans
    /// `offset` is removed entirely. If compaction removed the records around `offset`, the log still ends exactly at
    /// `offset`, so that the offsets before it are not reused.
    fn truncation_point(&mut self, offset: Offset) -> Result<(Option<u64>, Offset), LogError> {
        if offset >= self.log_end {
            return Ok((None, self.log_end));
        }
        let Some((position, header)) = self.find_batch(offset)? else {
            // The segment ends early. A truncation would fill the gap with an empty batch, and so hide the damage.
            let view = self.view(&ReadRequest::all(offset))?;
            return Err(view.corrupt(view.size, describe_gap(offset, view.next)));
        };
        Ok((Some(position), header.base_offset.min(offset)))
    }

    /// Returns the position and header of the first batch that ends at or after `offset`. Searches only one segment.
    pub(crate) fn find_batch(&mut self, offset: Offset) -> Result<Option<(u64, BatchHeader)>, LogError> {
        let view = self.view(&ReadRequest::all(offset))?;
        view.find_batch(offset)
    }

    /// Truncates the log to `offset`, or to the start of the batch that contains it. The next flush makes this durable.
    /// Reads from the disk, so run it on a worker.
    ///
    /// First call `prepare_truncation` and durably checkpoint a recovery point no higher than its result, with no flush
    /// in between. Otherwise, recovery after a machine crash would report the truncated data as lost. Checkpoint the
    /// log start too, because the producer state may have to be rebuilt from there.
    pub(crate) fn truncate_to(&mut self, offset: Offset) -> Result<(), LogError> {
        self.check_usable()?;
        if offset < self.log_start {
            return Err(self.out_of_range(offset));
        }

        // Open every file before the first change, so that the open file limit cannot leave the truncation half done.
        let (position, end) = self.guard_write(|log| log.truncation_point(offset))?;
        let _open_files = self.guard_write(|log| log.hold_truncation_files(position, end))?;
        self.guard_removal(|log| log.apply_truncation(position, end))
    }

    /// Opens the files that `apply_truncation` uses. They stay open while the result is held.
    fn hold_truncation_files(&mut self, position: Option<u64>, end: Offset) -> Result<Vec<Arc<dyn File>>, LogError> {
        let Some(position) = position else { return Ok(Vec::new()) };
        let index = self.segment_index(end);
        let mut files = self.segments[index].hold_files(&self.dir)?;

        // A gap batch at the start of a segment may take its leader epoch from the previous segment.
        let starts_with_gap = position == 0 && self.segments[index].base() < end;
        if starts_with_gap && index > 0 {
            files.extend(self.segments[index - 1].hold_files(&self.dir)?);
        }
        Ok(files)
    }

    fn apply_truncation(&mut self, position: Option<u64>, end: Offset) -> Result<(), LogError> {
        // A flush or a compaction pass that is running has seen the old records, so its result must not be applied. A
        // staged swap goes first, because recovery would install it over the truncated segments.
        self.lower_recovery_point(end);
        self.drop_staged()?;

        // Remove the newest segment first, so that a process crash at any point leaves a log without a hole.
        let mut last = None;
        if let Some(position) = position {
            self.has_unsynced_truncation = true;
            let index = self.segment_index(end);
            while self.segments.len() > index + 1 {
                let segment = self.segments.pop().expect("the log should have more than one segment");
                self.remove_segment(&segment)?;
            }
            last = self.segments[index].truncate(&self.dir, position, end, &self.options)?;
            self.last_checksum = last.filter(|last| last.next_offset() == end).map(|last| last.crc);
        }

        // Other records will take the removed offsets. They must not count as compacted, be read from the cache, or
        // belong to a removed epoch.
        self.log_end = end;
        self.log_start = self.log_start.min(end);
        self.cleaned_to = self.cleaned_to.min(end);
        self.cleaning_to = self.cleaning_to.min(end);
        self.expired_to = self.expired_to.min(end);
        self.tail.truncate(end);
        self.epochs.truncate_end(end);

        // Recovery takes the log end from the last batch. If compaction has removed the records just before `end`, a
        // restart would move the end back without a batch there.
        if position.is_some() && last.map_or(self.active_base(), |last| last.next_offset()) < end {
            self.write_gap_batch(last)?;
        }

        // If the epochs cannot be written now, the flush that completes the truncation writes them.
        ignore_retriable(self.write_epochs())?;
        self.has_unsynced_truncation |= self.epochs.is_dirty();

        // A snapshot beyond the new end would become valid again when the log grows, with the state of the removed
        // records.
        self.remove_snapshots_outside()
    }

    /// Writes an empty batch to preserve the log end offset when compaction removed the records just before it.
    fn write_gap_batch(&mut self, previous: Option<BatchHeader>) -> Result<(), LogError> {
        let last = self.log_end.plus(-1);
        let epoch = match self.epochs.epoch_at(last) {
            Some(epoch) => epoch,
            None => self.last_batch_epoch(previous)?,
        };
        self.epochs.begin(epoch, last);
        self.epochs.truncate_start(self.log_start);
        let empty = Batch::empty_at(last, epoch);
        let options = self.options;
        let (active, dir) = self.active();
        active.write(dir, slice::from_ref(&empty), &options)?;
        self.tail.push(&empty);
        Ok(())
    }

    /// Returns the leader epoch of the batch `last`. If `last` is `None`, returns the epoch of the last batch before
    /// the active segment, even if that batch is below the log start offset.
    fn last_batch_epoch(&mut self, last: Option<BatchHeader>) -> Result<LeaderEpoch, LogError> {
        let last = match last {
            None if self.segments.len() > 1 => self.find_batch(self.active_base().plus(-1))?.map(|(_, header)| header),
            header => header,
        };
        Ok(last.map_or(LeaderEpoch(0), |last| last.leader_epoch))
    }

    /// Deletes all data and restarts the log at `offset`. Used when a follower is behind the leader's log start offset.
    ///
    /// First call `lower_recovery_point` with the very start of the log. Then durably checkpoint `offset` as the log
    /// start offset, with no recovery point. The next flush makes the deletion durable.
    pub(crate) fn truncate_fully_and_start_at(&mut self, offset: Offset, now: WallMillis) -> Result<(), LogError> {
        self.check_usable()?;
        self.has_unsynced_truncation = true;
        self.guard_removal(|log| log.reset_to(offset, now))
    }

    pub(super) fn reset_to(&mut self, offset: Offset, now: WallMillis) -> Result<(), LogError> {
        // As in a truncation, invalidate running flushes and compaction passes, and delete staged swaps first.
        self.generation += 1;
        self.drop_staged()?;
        while let Some(segment) = self.segments.pop() {
            self.remove_segment(&segment)?;
        }
        self.remove_snapshots(|_| true)?;
        self.producers_known_from = offset;

        let mut segment = Segment::empty(offset, now);
        // If the segment or the epochs cannot be written now, the next flush or append writes them.
        ignore_retriable(segment.open(&self.dir).map(drop))?;
        self.segments.push(segment);
        self.tail.clear();
        self.epochs.clear();
        (self.log_start, self.log_end, self.recovery_point) = (offset, offset, offset);
        (self.last_checksum, self.flushed_checksum) = (None, None);
        (self.cleaned_to, self.cleaning_to) = (offset, offset);
        self.expired_to = Offset(0);
        ignore_retriable(self.write_epochs())
    }

    /// Replaces the only segment of an empty log with a segment that starts at `base`. This is needed when the first
    /// appended batch begins below the log start offset, because a segment's name must match its first offset.
    pub(super) fn rebase_empty_log(&mut self, base: Offset, now: WallMillis) -> Result<(), LogError> {
        self.guard_removal(|log| {
            let empty = std::mem::replace(&mut log.segments[0], Segment::empty(base, now));
            log.remove_segment(&empty)
        })
    }

    /// Advances the log start offset. The caller must checkpoint it, and delete old files with `delete_segments`.
    pub(crate) fn advance_log_start(&mut self, offset: Offset) -> Result<(), LogError> {
        self.check_usable()?;
        if offset > self.log_end {
            return Err(self.out_of_range(offset));
        }
        if offset > self.log_start {
            self.log_start = offset;
            self.epochs.truncate_start(offset);
        }
        Ok(())
    }

    /// Removes the inactive segments that end at or before `below`, and returns their files for deletion.
    ///
    /// The caller should first durably checkpoint a log start offset past these segments.
    pub(crate) fn delete_segments(&mut self, below: Offset) -> Result<DeletedFiles, LogError> {
        self.check_usable()?;
        self.guard_write(|log| {
            let mut deleted = DeletedFiles::new(&log.dir);
            while let [first, second, ..] = &log.segments[..]
                && second.base() <= below
            {
                let first = first.base();
                let second = second.base();
                for kind in FileKind::ALL {
                    deleted.add(log.dir.mark_deleted(first, kind)?);
                }
                log.segments.remove(0);
                log.dir_changes += 1;
                log.log_start = log.log_start.max(second);
            }
            log.epochs.truncate_start(log.log_start);
            log.remove_snapshots_outside()?;
            Ok(deleted)
        })
    }

    fn remove_segment(&mut self, segment: &Segment) -> Result<(), LogError> {
        self.dir_changes += 1;
        for kind in FileKind::SEGMENT {
            self.dir.remove(segment.base(), kind)?;
        }
        Ok(())
    }

    pub(super) fn sync_dir(&mut self) -> Result<(), LogError> {
        self.dir.sync()?;
        self.dir_changes_synced = self.dir_changes;
        Ok(())
    }
}
