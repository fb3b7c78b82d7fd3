//! Copies a log to another log directory while the log is in use, and then switches the log over to the copy.
//!
//! ```text
//!   <target>/future/t-0     partition.metadata     <source>/t-0 becomes     <target>/future/t-0     the source
//!   grows, step by step ──▶ is written last    ──▶ <source>/future/t-0  ──▶ becomes <target>/t-0 ──▶ is deleted
//! ```
//!
//! Each state is durable before the next one begins. If the partition has a log after a crash, the next start deletes
//! its copies under `future/`. Otherwise both copies are complete and equal, and one of them becomes the log.
//!
//! Files are copied byte for byte. That works because a log only appends to its files, except when it is truncated,
//! which restarts the copy, or compacted, which is paused. No data is written to the source, whose disk may be full.

use std::collections::BTreeMap;
use std::io::{ErrorKind, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::log_dir::{LogDir, PartitionDirEntry};
use super::segment::dir::{EPOCHS_FILE, FileKind, METADATA_FILE, SegmentDir, remove_topic_id};
use super::strays::move_directory;
use super::{Log, LogError, checkpoint};
use crate::base::disk::{Disk, OpenMode};
use crate::base::ids::{Offset, PartitionIndex};
use crate::base::limits::{LOG_MOVE_FILE_COST, MAX_LOG_MOVE_STEP_BYTES};
use crate::base::mutants::Mutant;

const FUTURE_DIR: &str = "future";
/// The number of files that may be left to copy when the partition is paused, each of which needs a sync.
const MAX_FILES_AT_SWITCH: usize = 4;
const BUFFER_BYTES: u64 = 1 << 20;

type FileId = (Offset, FileKind);

/// The files of a log at one moment. The value is the length of a segment, or `None` for a file that no longer changes.
pub(crate) struct LogFiles {
    dir: SegmentDir,
    files: BTreeMap<FileId, Option<u64>>,
    generation: u64,
}

/// An unfinished copy of a log.
pub struct LogCopy {
    source: LogDir,
    target: LogDir,
    name: Arc<str>,
    index: PartitionIndex,
    dir: SegmentDir,
    /// The log's generation when the copy was started.
    generation: Option<u64>,
    /// The number of bytes of each file that are copied and synced.
    copied: BTreeMap<FileId, u64>,
    may_be_only_log: bool,
}

impl LogCopy {
    pub(crate) fn new(source: &LogDir, target: &LogDir, name: Arc<str>, index: PartitionIndex) -> Self {
        let dir = SegmentDir::new(Arc::clone(&target.disk), &target.future().partition_path(&name, index));
        let (source, target) = (source.clone(), target.clone());
        Self { source, target, name, index, dir, generation: None, copied: BTreeMap::new(), may_be_only_log: false }
    }

    /// Returns the number of bytes that have been copied.
    pub fn size(&self) -> u64 {
        self.copied.values().sum()
    }

    /// Returns the base offset of the last segment that the copy has reached.
    pub fn reached_offset(&self) -> Option<Offset> {
        self.copied.last_key_value().map(|((base, _), _)| *base)
    }

    /// Returns the files that are not fully copied, each with the position to continue from and its length.
    fn pending<'a>(&'a self, log: &'a LogFiles) -> impl Iterator<Item = (FileId, u64, Option<u64>)> + 'a {
        log.files.iter().filter_map(|(id, length)| match self.copied.get(id) {
            None => Some((*id, 0, *length)),
            Some(copied) => (Some(*copied) < *length).then_some((*id, *copied, *length)),
        })
    }

    /// Returns the cost in bytes of the remaining work, or `None` if the copy must start again.
    pub(crate) fn remaining(&self, log: &LogFiles) -> Option<u64> {
        let cost = |(_, from, length): (_, u64, Option<u64>)| (length.unwrap_or(0) - from).max(LOG_MOVE_FILE_COST);
        (self.generation == Some(log.generation)).then(|| self.pending(log).map(cost).sum())
    }

    /// Copies and syncs about `max_bytes` of the log. Returns the number of bytes copied. Blocks on disk I/O.
    pub(crate) fn step(&mut self, log: &LogFiles, max_bytes: u64) -> Result<u64, LogError> {
        if self.generation != Some(log.generation) {
            self.delete()?;
            self.source.delete_future(&self.retired_path())?;
            self.source.create_future()?;
            self.target.create_future()?;
            let create = || {
                self.dir.disk.create_dir(&self.dir.path)?;
                self.dir.disk.sync_dir(self.target.future().path())
            };
            create().map_err(LogError::io(&self.dir.path))?;
            self.generation = Some(log.generation);
        }
        for ((base, kind), _) in self.copied.extract_if(.., |id, _| !log.files.contains_key(id)) {
            self.dir.remove(base, kind)?;
        }
        let (mut cost, mut bytes) = (0, 0);
        while cost < max_bytes {
            let Some((id, from, length)) = self.pending(log).next() else { break };
            let until = length.map(|length| length.min(from.saturating_add(max_bytes - cost)));
            let end = self.copy_file(&log.dir, id, from, until)?;
            self.copied.insert(id, end);
            (cost, bytes) = (cost + (end - from).max(LOG_MOVE_FILE_COST), bytes + end - from);
        }
        Ok(bytes)
    }

    /// Copies a file from position `from` to `until`, or to its end. Returns the length of the copy.
    fn copy_file(&self, source: &SegmentDir, id: FileId, from: u64, until: Option<u64>) -> Result<u64, LogError> {
        let (base, kind) = id;
        let (source_path, path) = (source.file_path(base, kind), self.dir.file_path(base, kind));
        let copy = self.dir.open(base, kind, OpenMode::Create)?;
        let mut position = from;
        // An empty segment may have no file yet.
        if until != Some(0) {
            let file = source.open(base, kind, OpenMode::Read)?;
            let end = until.map_or_else(|| file.len(), Ok).map_err(LogError::io(&source_path))?;
            let mut buffer = vec![0; (end - from).min(BUFFER_BYTES) as usize];
            while position < end {
                let part = &mut buffer[..(end - position).min(BUFFER_BYTES) as usize];
                if file.read_at(part, position).map_err(LogError::io(&source_path))? < part.len() {
                    return Err(LogError::io(source_path)(ErrorKind::UnexpectedEof.into()));
                }
                copy.write_at(&[IoSlice::new(part)], position).map_err(LogError::io(&path))?;
                position += part.len() as u64;
            }
        }
        if !Mutant::MovedLogNotSynced.is_enabled() {
            copy.sync_data().map_err(LogError::io(path))?;
        }
        Ok(position)
    }

    /// Returns the path that the source has between the switch and its deletion.
    fn retired_path(&self) -> PathBuf {
        self.source.future().partition_path(&self.name, self.index)
    }

    /// Deletes the source after a successful switch. Blocks on disk I/O.
    pub(crate) fn delete_source(&self) -> Result<(), LogError> {
        self.source.delete_future(&self.retired_path())
    }

    /// Returns whether a switch failed after it may have renamed the source. The copy must then be kept.
    pub fn may_be_only_log(&self) -> bool {
        self.may_be_only_log
    }

    pub fn delete(&mut self) -> Result<(), LogError> {
        self.generation = None;
        self.copied.clear();
        self.target.delete_future(&self.dir.path)
    }
}

impl Log {
    /// Pauses or resumes compaction, which would replace files that are already copied. No flush may be running.
    pub(crate) fn set_moving(&mut self, is_moving: bool) {
        self.generation += u64::from(is_moving); // ends a compaction pass that is in progress
        self.is_moving = is_moving;
    }

    pub(crate) fn is_moving(&self) -> bool {
        self.is_moving
    }

    /// Lists the files to copy. The indexes of the active segment are left out, because they are still being written.
    pub(crate) fn files(&self) -> Result<LogFiles, LogError> {
        self.check_usable()?;
        let mut files: BTreeMap<_, _> = self.snapshots.iter().map(|at| ((*at, FileKind::Snapshot), None)).collect();
        for segment in &self.segments {
            files.insert((segment.base(), FileKind::Log), Some(segment.size()));
            if segment.base() != self.active_base() {
                files.extend(segment.stored_indexes().map(|kind| ((segment.base(), kind), None)));
            }
        }
        Ok(LogFiles { dir: self.dir.clone(), files, generation: self.generation })
    }

    /// Completes the copy and makes it the log. Returns false if too much is left to copy, because the caller holds
    /// the partition lock. No flush may be running.
    ///
    /// If the switch fails halfway, the log is marked as failed, and the next start finds one of the two copies.
    pub(crate) fn switch_to(&mut self, copy: &mut LogCopy) -> Result<bool, LogError> {
        let mut files = self.files()?;
        let is_close = copy.remaining(&files).is_some_and(|remaining| remaining <= 2 * MAX_LOG_MOVE_STEP_BYTES);
        if !is_close || copy.pending(&files).count() > MAX_FILES_AT_SWITCH {
            return Ok(false);
        }
        let path = copy.target.partition_path(&copy.name, copy.index);
        if copy.target.disk.list(&path).is_ok() {
            return Err(LogError::io(path)(ErrorKind::AlreadyExists.into()));
        }
        let active = self.active().0;
        files.files.extend(active.stored_indexes().map(|kind| ((active.base(), kind), None)));
        let completed = copy.step(&files, u64::MAX).and_then(|_| self.complete(copy));
        completed.inspect_err(|_| copy.generation = None)?; // the copied indexes will be outdated
        let retired = copy.retired_path();
        let renamed = copy.source.disk.rename(&self.dir.path, &retired);
        // Not every file system can rename a directory. If the log is still in place, only the move has failed.
        if renamed.is_err() && copy.source.disk.list(&self.dir.path).is_ok() {
            copy.generation = None;
            return renamed.map(|()| false).map_err(LogError::io(&self.dir.path));
        }
        copy.may_be_only_log = true;
        self.guard_removal(|log| {
            renamed.map_err(LogError::io(&log.dir.path))?;
            copy.source.future().sync()?;
            copy.source.sync()?;
            copy.target.install_future(&copy.dir.path, &path)
        })?;
        self.dir.disk.revoke(); // a new partition may reuse the old path
        self.dir = SegmentDir::new(Arc::clone(&copy.target.disk), &path);
        self.segments.iter_mut().for_each(|segment| segment.release(true));
        self.staged.clear();
        self.epochs.mark_dirty();
        (self.dir_changes_synced, self.is_dir_durable) = (self.dir_changes, true);
        Ok(true)
    }

    /// Adds the leader epochs to the copy, and then the topic id, which marks the copy as complete.
    fn complete(&self, copy: &LogCopy) -> Result<(), LogError> {
        let source = self.dir.path.join(METADATA_FILE);
        let topic_id = self.dir.read(&source)?.ok_or_else(|| LogError::io(&source)(ErrorKind::NotFound.into()))?;
        let epochs = checkpoint::encode_epochs(self.epochs.entries()).into_bytes();
        let disk: &dyn Disk = &*copy.dir.disk;
        for (name, bytes) in [(EPOCHS_FILE, epochs), (METADATA_FILE, topic_id)] {
            let path = copy.dir.path.join(name);
            disk.replace(&path, &bytes).map_err(LogError::io(path))?; // also syncs the directory
        }
        Ok(())
    }
}

impl LogDir {
    /// Returns the directory that holds the copies of logs that are moving here.
    fn future(&self) -> Self {
        Self::new(Arc::clone(&self.disk), &self.path().join(FUTURE_DIR))
    }

    /// Durably creates the directory for copies.
    pub fn create_future(&self) -> Result<(), LogError> {
        Self::open(Arc::clone(&self.disk), self.future().path())?;
        self.sync()
    }

    /// Lists the copies that an earlier process left behind.
    pub fn futures(&self) -> Result<Vec<PartitionDirEntry>, LogError> {
        match self.future().partitions() {
            Err(LogError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            result => result,
        }
    }

    /// Renames a complete copy to `path`, which is the directory of its partition.
    pub fn install_future(&self, future: &Path, path: &Path) -> Result<(), LogError> {
        move_directory(&*self.disk, future, path).map_err(LogError::io(future))
    }

    /// Deletes a copy, if it exists. The topic id is deleted first, so that a crash cannot leave a partial copy that
    /// looks complete.
    pub fn delete_future(&self, future: &Path) -> Result<(), LogError> {
        let remove_files = |()| self.disk.remove_dir(future).map_err(LogError::io(future));
        match remove_topic_id(&*self.disk, future).and_then(remove_files) {
            Err(LogError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }
}
