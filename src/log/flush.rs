//! Flushes a log to disk without holding the partition mutex during the sync.

use std::io;
use std::sync::Arc;

use super::file_sync::{FileSync, sync_file};
use super::segment::Segment;
use super::segment::dir::{FileKind, SegmentDir};
use super::{Log, LogError};
use crate::base::disk::{File, OpenMode};
use crate::base::ids::Offset;
use crate::base::mutants::Mutant;

/// The maximum number of segments that one flush covers. A flush holds up to four open files per segment, and the
/// disk's file cache cannot close those.
const MAX_FLUSH_SEGMENTS: usize = 16;

/// The files and directories to sync to make a log durable up to a given offset.
///
/// A worker runs the flush, then reports the result with `Log::finish_flush` or [`super::Log::fail`].
#[must_use = "a `Flush` syncs nothing to disk until `run` is called"]
pub struct Flush {
    pub(super) dir: SegmentDir,
    pub(super) files: Vec<FileSync>,
    /// The leader epoch checkpoint, if it has unsynced changes.
    pub(super) epochs: Option<Arc<dyn File>>,
    /// The offsets of the producer snapshots to sync.
    snapshots: Vec<Offset>,
    /// Whether the partition directory must be synced, because files were created, renamed or deleted.
    pub(super) sync_dir: bool,
    /// Whether the creation of the partition directory must be made durable too.
    pub(super) sync_parent: bool,
    pub(super) dir_changes: u64,
    pub(super) end: Offset,
    /// The checksum of the batch that ends at `end`, if it is known.
    last_checksum: Option<u32>,
    pub(super) generation: u64,
    is_partial: bool,
}

impl Flush {
    /// Returns the offset up to which the log is durable after this flush.
    pub fn end(&self) -> Offset {
        self.end
    }

    /// Returns whether the log had too many unflushed segments for one flush, so that another must follow.
    pub(crate) fn is_partial(&self) -> bool {
        self.is_partial
    }

    pub fn is_empty(&self) -> bool {
        self.files.is_empty() && self.epochs.is_none() && !self.sync_dir && !self.sync_parent
    }

    /// Syncs the files and directories, blocking on the disk.
    ///
    /// After an error, the caller must mark the log as failed and must not retry. The exception is
    /// [`LogError::TooManyFiles`], which does not mean that a sync failed.
    pub fn run(&self) -> Result<(), LogError> {
        if Mutant::FlushWithoutSync.is_enabled() {
            return Ok(());
        }

        for file in &self.files {
            file.run(&self.dir)?;
        }
        if let Some(file) = &self.epochs {
            sync_file(&**file, &self.dir)?;
        }
        self.sync_snapshots()?;

        // Syncing a file does not make its name durable. Without this step, a power loss could drop a new segment, or
        // undo the rename of the epoch checkpoint.
        match self.sync_dirs() {
            // The partition was deleted during the flush, so there is no directory left to sync.
            Err(_) if self.dir.disk.is_revoked() => Ok(()),
            synced => synced,
        }
    }

    fn sync_snapshots(&self) -> Result<(), LogError> {
        for at in &self.snapshots {
            match self.dir.open(*at, FileKind::Snapshot, OpenMode::Read) {
                Ok(file) => sync_file(&*file, &self.dir)?,
                // The snapshot or the whole partition was deleted during the flush.
                Err(LogError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {}
                Err(_) if self.dir.disk.is_revoked() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn sync_dirs(&self) -> Result<(), LogError> {
        match (self.sync_parent, self.sync_dir) {
            (true, _) => self.dir.sync_creation(),
            (false, true) => self.dir.sync(),
            (false, false) => Ok(()),
        }
    }
}

impl Log {
    /// Prepares a flush that makes the log durable up to its current end offset, unless the flush is partial.
    pub(crate) fn begin_flush(&mut self) -> Result<Flush, LogError> {
        self.check_usable()?;
        self.guard_write(|log| log.prepare_flush(false))
    }

    /// Records a successful flush. Advances the recovery point unless the log was truncated during the flush.
    pub(crate) fn finish_flush(&mut self, flush: &Flush) {
        self.dir_changes_synced = self.dir_changes_synced.max(flush.dir_changes);
        self.is_dir_durable |= flush.sync_parent;
        if let Some(file) = &flush.epochs {
            self.epochs.mark_synced(file);
        }

        // If a truncation overlapped this flush, the offsets below `flush.end` may now hold records that it did not
        // sync.
        if flush.generation != self.generation {
            return;
        }

        if flush.end >= self.recovery_point {
            self.recovery_point = flush.end;
            self.flushed_checksum = flush.last_checksum;
        }

        // A partial flush stops before the last segments, so it may not have reached the one that was truncated.
        self.has_unsynced_truncation &= flush.is_partial;
        self.unsynced_snapshots.retain(|at| !flush.snapshots.contains(at));
        for file in &flush.files {
            // Retention may have deleted the segment during the flush.
            if let Ok(index) = self.segments.binary_search_by_key(&file.base, Segment::base) {
                self.segments[index].mark_synced(file);
            }
        }
    }

    /// Returns whether the next flush would be partial. Flush such a log before `close`, which has no such limit.
    pub(crate) fn has_flush_backlog(&self) -> bool {
        self.segments.len() - self.first_unflushed() > MAX_FLUSH_SEGMENTS
    }

    /// Makes the whole log durable.
    #[cfg(test)]
    pub(crate) fn flush_all(&mut self) -> Result<(), LogError> {
        loop {
            let flush = self.begin_flush()?;
            flush.run()?;
            self.finish_flush(&flush);
            if !flush.is_partial() {
                return Ok(());
            }
        }
    }

    /// Writes out buffered state and closes the log, which then rejects all calls. The returned `Flush` syncs the data
    /// and the indexes. Once it has run, the log needs no recovery, even after a power loss.
    pub fn close(&mut self) -> Result<Flush, LogError> {
        self.check_usable()?;

        // Recovery trusts the indexes of a closed log, so they must be complete and be part of the flush.
        let (active, dir) = self.active();
        active.seal(dir)?;
        let flush = self.prepare_flush(true)?;

        // A later write would not be covered by the flush, although the log is recorded as closed.
        self.failed = Some("the log was closed".into());
        self.is_closed = true;
        Ok(flush)
    }

    /// Returns the index of the first segment to sync. A segment that ends exactly at the recovery point is included,
    /// because rolling it may have changed its index files after the last flush.
    pub(super) fn first_unflushed(&self) -> usize {
        self.segments.partition_point(|segment| segment.base() < self.recovery_point).saturating_sub(1)
    }

    fn prepare_flush(&mut self, closing: bool) -> Result<Flush, LogError> {
        // Skip the epoch checkpoint of a log that was never written, to avoid one file per empty partition.
        let has_changes = self.dir_changes != self.dir_changes_synced || self.has_unsynced_truncation;
        let is_unused = !has_changes && self.log_end == Offset(0);
        if !is_unused {
            self.write_epochs()?;
        }
        let epochs = self.epochs.file_to_sync(&self.dir)?;

        // Start with the oldest unflushed segment, because the recovery point promises that everything below it is
        // durable. The offset and time indexes of the active segment need no sync, as recovery rebuilds them after a
        // crash.
        let is_partial = !closing && self.has_flush_backlog();
        let first = self.first_unflushed();
        let until = if is_partial { first + MAX_FLUSH_SEGMENTS } else { self.segments.len() };
        let active = self.segments.len() - 1;
        let has_records_due = closing || self.log_end > self.recovery_point;
        let mut files = Vec::new();
        for (index, segment) in self.segments.iter_mut().enumerate().take(until).skip(first) {
            // A truncation needs a sync even if it left no unflushed records, or no records at all.
            if self.has_unsynced_truncation || (has_records_due && segment.size() > 0) {
                files.extend(segment.begin_sync(&self.dir, index < active || closing)?);
            }
        }

        let snapshots = self.unsynced_snapshots.clone();
        let has_new_names = self.dir_changes > self.dir_changes_synced || epochs.is_some() || !snapshots.is_empty();
        Ok(Flush {
            dir: self.dir.clone(),
            files,
            sync_dir: (closing && !is_unused) || has_new_names,
            epochs,
            snapshots,
            sync_parent: !self.is_dir_durable && !is_unused,
            dir_changes: self.dir_changes,
            end: self.segments.get(until).map_or(self.log_end, Segment::base),
            last_checksum: self.last_checksum.filter(|_| !is_partial),
            generation: self.generation,
            is_partial,
        })
    }

    /// Returns whether a power loss could still bring back records that a truncation or reset has removed.
    pub(crate) fn has_unsynced_truncation(&self) -> bool {
        self.has_unsynced_truncation
    }

    /// Returns whether all writes are known to be durable.
    pub(crate) fn is_flushed(&self) -> bool {
        self.recovery_point >= self.log_end && !self.epochs.is_unsynced() && !self.has_unsynced_truncation
    }

    /// Frees the memory and file descriptors of an idle partition. Flush the log first. A file with unsynced data is
    /// left open, because the next flush would have to read that data back once it is closed.
    pub(crate) fn release(&mut self) -> Result<(), LogError> {
        self.check_usable()?;
        self.tail.clear();
        self.guard_write(|log| {
            let (active, dir) = log.active();
            if active.size() > 0 { active.store(dir) } else { Ok(()) }
        })?;
        let flushed = self.recovery_point;
        let ends: Vec<Offset> = self.segments.iter().skip(1).map(Segment::base).chain([self.log_end]).collect();
        for (segment, end) in self.segments.iter_mut().zip(ends) {
            segment.release(end <= flushed);
        }
        Ok(())
    }
}
