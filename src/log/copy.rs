//! Copies a log to another log directory while the log is in use, and then switches the log over to the copy.
//!
//! 1. The copy grows step by step in `<target>/future/`. An unfinished one is deleted at the next start.
//! 2. Once it has nearly caught up, it is published: it gets the log's manifest, and the log's name on the target.
//! 3. Under the partition lock, the rest is copied and the log switches over. Nothing is synced in this step.
//! 4. The log is flushed, and only then is the source deleted.
//!
//! From step 2 to step 4 there are two copies with the same generation. Every record that was promised to be durable is
//! durable in one of them, so after a crash the longer one becomes the log.
//!
//! Files are copied byte for byte. That works because a log only appends to its files, except when it is truncated,
//! which restarts the copy, or compacted, which is paused. No data is written to the source, whose disk may be full.

use std::collections::BTreeMap;
use std::io::{ErrorKind, IoSlice};
use std::path::PathBuf;
use std::sync::Arc;

use super::log_dir::{LogDir, PartitionDirEntry};
use super::manifest::Manifest;
use super::segment::dir::{FileKind, SegmentDir, is_log_file};
use super::{EpochStart, Log, LogError, checkpoint};
use crate::base::disk::{Disk, OpenMode};
use crate::base::ids::{Offset, PartitionIndex, Uuid};
use crate::base::mutants::Mutant;

/// A replica that moves to another log directory is copied and synced in steps of this size. The last step, during
/// which the partition waits, is at most twice as large.
pub(crate) const MAX_LOG_MOVE_STEP_BYTES: u64 = 4 << 20;

/// A small file counts as this many bytes of a step, because each file needs a sync.
const LOG_MOVE_FILE_COST: u64 = 256 << 10;

pub(super) const FUTURE_DIR: &str = "future";
/// The number of files that may be left to copy when the partition is paused.
const MAX_FILES_AT_SWITCH: usize = 4;
const BUFFER_BYTES: u64 = 1 << 20;

type FileId = (Offset, FileKind);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Durability {
    Synced,
    /// The next flush of the log syncs the data.
    Deferred,
}

/// The files of a log at one moment. The value is the length of a segment, or `None` for a file that no longer changes.
pub(crate) struct LogFiles {
    dir: SegmentDir,
    files: BTreeMap<FileId, Option<u64>>,
    /// The transaction index of the active segment, which still grows.
    active_txn_index: Option<FileId>,
    epochs: Vec<EpochStart>,
    generation: u64,
}

/// An unfinished copy of a log.
pub struct LogCopy {
    target: LogDir,
    name: Arc<str>,
    index: PartitionIndex,
    dir: SegmentDir,
    /// The log's generation when the copy was started.
    generation: Option<u64>,
    /// The number of bytes of each file that are copied and synced.
    copied: BTreeMap<FileId, u64>,
    /// A unique value, for the name under which a published copy is deleted.
    tag: Uuid,
}

impl LogCopy {
    pub(crate) fn new(target: &LogDir, name: Arc<str>, index: PartitionIndex, tag: Uuid) -> Self {
        let dir = SegmentDir::new(Arc::clone(&target.disk), &target.future().partition_path(&name, index));
        Self { target: target.clone(), name, index, dir, generation: None, copied: BTreeMap::new(), tag }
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
            self.dir.disk.create_dir(&self.dir.path).map_err(LogError::io(&self.dir.path))?;
            self.generation = Some(log.generation);
        }
        self.copy_pending(log, max_bytes, Durability::Synced)
    }

    fn copy_pending(&mut self, log: &LogFiles, max_bytes: u64, durability: Durability) -> Result<u64, LogError> {
        for ((base, kind), _) in self.copied.extract_if(.., |id, _| !log.files.contains_key(id)) {
            self.dir.remove(base, kind)?;
        }
        let mut cost = 0;
        let mut bytes = 0;
        while cost < max_bytes {
            let Some((id, from, length)) = self.pending(log).next() else { break };
            let until = length.map(|length| length.min(from.saturating_add(max_bytes - cost)));
            let end = self.copy_file(&log.dir, id, (from, until), durability)?;
            self.copied.insert(id, end);
            (cost, bytes) = (cost + (end - from).max(LOG_MOVE_FILE_COST), bytes + end - from);
        }
        Ok(bytes)
    }

    /// Copies a file from position `from` to `until`, or to its end. Returns the length of the copy.
    fn copy_file(
        &self,
        source: &SegmentDir,
        id: FileId,
        (from, until): (u64, Option<u64>),
        durability: Durability,
    ) -> Result<u64, LogError> {
        let (base, kind) = id;
        let source_path = source.file_path(base, kind);
        let path = self.dir.file_path(base, kind);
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
        if durability == Durability::Synced && !Mutant::MovedLogNotSynced.is_enabled() {
            copy.sync_data().map_err(LogError::io(path))?;
        }
        Ok(position)
    }

    /// Makes a copy that has caught up with `log` recoverable on its own. Blocks on disk I/O.
    pub(crate) fn make_recoverable(&self, log: &LogFiles) -> Result<(), LogError> {
        // Recovery rebuilds the other indexes of the active segment, but not the aborted transactions below the
        // recovery point. The file is not recorded as copied, because the switch must copy it again.
        if let Some(id) = log.active_txn_index {
            self.copy_file(&log.dir, id, (0, None), Durability::Synced)?;
        }
        let disk: &dyn Disk = &*self.dir.disk;
        let path = self.dir.epochs_path();
        let epochs = checkpoint::encode_epochs(&log.epochs);
        disk.replace(&path, epochs.as_bytes()).map_err(LogError::io(path)) // also syncs the directory
    }

    /// Gives a recoverable copy the log's manifest and name, unless it has them already. Blocks on disk I/O.
    pub(crate) fn publish(&mut self, manifest: &Manifest) -> Result<(), LogError> {
        if self.is_published() {
            return Ok(());
        }
        let path = self.published_path();
        if !self.target.is_absent(&path) {
            return Err(LogError::io(path)(ErrorKind::AlreadyExists.into()));
        }
        manifest.write(&*self.dir.disk, &self.dir.path)?;
        self.target.move_log(&self.dir.path, &path)?;
        self.dir = SegmentDir::new(Arc::clone(&self.target.disk), &path);
        self.target.sync()?;
        self.target.future().sync()
    }

    fn published_path(&self) -> PathBuf {
        self.target.partition_path(&self.name, self.index)
    }

    pub(crate) fn is_published(&self) -> bool {
        *self.dir.path == *self.published_path()
    }

    /// Deletes the copy. It must not have become the log. Blocks on disk I/O.
    pub fn delete(&mut self) -> Result<(), LogError> {
        self.generation = None;
        self.copied.clear();
        let future = self.target.future().partition_path(&self.name, self.index);
        if self.is_published() {
            // A durable rename comes first, so that a crash cannot leave a partial copy under the log's name.
            let path = self.published_path();
            let topic = self.name.to_string();
            let discarded = self.target.discard(&PartitionDirEntry { path, topic, partition: self.index }, self.tag)?;
            self.dir = SegmentDir::new(Arc::clone(&self.target.disk), &future);
            self.target.sync()?;
            self.target.remove_all(&discarded)?;
        }
        self.target.remove_all(&future)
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

    /// Returns a function that durably replaces the manifest, and must be called without the partition lock. Returns
    /// `None` during a move, whose copy may already have the old manifest.
    pub(crate) fn manifest_writer(&self) -> Option<impl FnOnce(&Manifest) -> Result<(), LogError> + use<>> {
        let dir = self.dir.clone();
        (!self.is_moving).then_some(move |manifest: &Manifest| manifest.write(&*dir.disk, &dir.path))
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
        let active = &self.segments[self.segments.len() - 1];
        let active_txn_index = active.stored_indexes().find(|kind| *kind == FileKind::TxnIndex);
        Ok(LogFiles {
            dir: self.dir.clone(),
            files,
            active_txn_index: active_txn_index.map(|kind| (active.base(), kind)),
            epochs: self.epochs.entries().to_vec(),
            generation: self.generation,
        })
    }

    /// Copies the rest of the log to a published copy, without syncing, and makes that the log. Returns false if too
    /// much is left to copy, because the caller holds the partition lock. No flush may be running.
    ///
    /// The copy must be durable up to `durable_end`. The caller must flush the log before it deletes the source.
    pub(crate) fn switch_to(&mut self, copy: &mut LogCopy, durable_end: Offset) -> Result<bool, LogError> {
        let mut files = self.files()?;
        let is_close = copy.remaining(&files).is_some_and(|remaining| remaining <= 2 * MAX_LOG_MOVE_STEP_BYTES);
        if !is_close || !copy.is_published() || copy.pending(&files).count() > MAX_FILES_AT_SWITCH {
            return Ok(false);
        }
        let active = self.active().0;
        files.files.extend(active.stored_indexes().map(|kind| ((active.base(), kind), None)));
        // After a failure the copy starts again, because some of it is not synced and its indexes will be outdated.
        copy.copy_pending(&files, u64::MAX, Durability::Deferred).inspect_err(|_| copy.generation = None)?;

        self.dir.disk.revoke(); // a new partition may reuse the old path
        self.dir = SegmentDir::new(Arc::clone(&copy.target.disk), &copy.dir.path);
        self.segments.iter_mut().for_each(|segment| segment.release(true));
        self.staged.clear();
        self.epochs.mark_dirty();
        self.start_files.clear(); // the flush creates one in the new directory
        self.lower_recovery_point(durable_end);
        self.dir_changes += 1;
        self.is_dir_durable = true;
        Ok(true)
    }
}

impl LogDir {
    /// Returns the directory that holds the copies of logs that are moving here.
    fn future(&self) -> Self {
        Self::new(Arc::clone(&self.disk), &self.path().join(FUTURE_DIR))
    }

    /// Deletes the unfinished copies that an earlier process left behind, and returns them.
    pub fn delete_futures(&self) -> Result<Vec<PartitionDirEntry>, LogError> {
        let future = self.future();
        if self.is_absent(future.path()) {
            return Ok(Vec::new());
        }
        let mut copies = Vec::new();
        for copy in future.partitions()? {
            // An operator's directory can have the name of a partition too.
            let entries = self.disk.list(&copy.path).map_err(LogError::io(&copy.path))?;
            if entries.iter().all(is_log_file) {
                self.remove_all(&copy.path)?;
                copies.push(copy);
            }
        }
        Ok(copies)
    }
}
