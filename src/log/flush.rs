//! Flushes a log to disk without holding the partition mutex during the sync.

use std::sync::Arc;

use super::segment::Segment;
use super::segment::dir::SegmentDir;
use super::{Log, LogError};
use crate::base::disk::File;
use crate::base::ids::Offset;
use crate::base::mutants::Mutant;

/// The files and directories to sync to make a log durable up to a given offset.
///
/// A worker runs the flush, then reports the result with `Log::finish_flush` or [`super::Log::fail`].
#[must_use = "a `Flush` syncs nothing to disk until `run` is called"]
pub struct Flush {
    pub(super) dir: SegmentDir,
    pub(super) files: Vec<Arc<dyn File>>,
    /// The leader epoch checkpoint, if it has unsynced changes.
    pub(super) epochs: Option<Arc<dyn File>>,
    /// Whether the partition directory must be synced, because files were created, renamed or deleted.
    pub(super) sync_dir: bool,
    /// Whether the creation of the partition directory must be made durable too.
    pub(super) sync_parent: bool,
    pub(super) dir_changes: u64,
    pub(super) end: Offset,
    pub(super) generation: u64,
}

impl Flush {
    /// Returns the offset up to which the log is durable after this flush.
    pub fn end(&self) -> Offset {
        self.end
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
        for file in self.files.iter().chain(&self.epochs) {
            file.sync_data().map_err(LogError::io(&self.dir.path))?;
        }
        match self.sync_dirs() {
            // The partition was deleted during the flush, so there is no directory left to sync.
            Err(_) if self.dir.disk.is_revoked() => Ok(()),
            synced => synced,
        }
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
    /// Prepares a flush that makes the log durable up to its current end offset.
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
        if flush.generation == self.generation {
            self.recovery_point = self.recovery_point.max(flush.end);
        }
    }

    /// Writes out buffered state and closes the log, which then rejects all calls. The returned `Flush` syncs the data
    /// and the indexes. Once it has run, the log needs no recovery, even after a power loss.
    pub fn close(&mut self) -> Result<Flush, LogError> {
        self.check_usable()?;
        let (active, dir) = self.active();
        active.seal(dir)?;
        let flush = self.prepare_flush(true)?;
        self.failed = Some("the log was closed".into());
        Ok(flush)
    }

    /// Returns the index of the first segment to sync. A segment that ends exactly at the recovery point is included,
    /// because rolling it may have changed its index files after the last flush.
    pub(super) fn first_unflushed(&self) -> usize {
        self.segments.partition_point(|segment| segment.base() < self.recovery_point).saturating_sub(1)
    }

    fn prepare_flush(&mut self, closing: bool) -> Result<Flush, LogError> {
        // Skip the epoch checkpoint of a log that was never written, to avoid one file per empty partition.
        let is_unused = self.dir_changes == self.dir_changes_synced && self.log_end == Offset(0);
        if !is_unused {
            self.epochs.store(&self.dir)?;
        }
        let mut files = Vec::new();
        let first = self.first_unflushed();
        let active = self.segments.len() - 1;
        for (index, segment) in self.segments.iter_mut().enumerate().skip(first) {
            let due = closing || self.log_end > self.recovery_point;
            if due && segment.size() > 0 {
                files.extend(segment.files_to_sync(&self.dir, index < active || closing)?);
            }
        }
        Ok(Flush {
            dir: self.dir.clone(),
            files,
            epochs: self.epochs.unsynced().cloned(),
            sync_dir: (closing && !is_unused)
                || self.dir_changes > self.dir_changes_synced
                || self.epochs.unsynced().is_some(),
            sync_parent: !self.is_dir_durable && !is_unused,
            dir_changes: self.dir_changes,
            end: self.log_end,
            generation: self.generation,
        })
    }

    /// Returns whether all writes are known to be durable.
    pub(crate) fn is_flushed(&self) -> bool {
        self.recovery_point >= self.log_end && self.epochs.unsynced().is_none()
    }

    /// Frees the memory and file descriptors of an idle partition. Flush the log first. A file with unsynced data is
    /// left open, because a write error on it could go unreported once it is closed.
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
