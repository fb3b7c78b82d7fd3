//! Finds, inspects and moves the logs in a log directory that are not open. Their files are never changed.
//!
//! A log that the broker keeps without using it is in `stray/<topic id>/<topic>-<partition>/`, from where it can
//! return. Logs and records that were replaced go to a new directory under `truncated/`, which only an operator reads.

use std::io::{self, ErrorKind, IoSlice};
use std::path::{Path, PathBuf};

use super::LogError;
use super::copy::FUTURE_DIR;
use super::inspection::{EndEstimate, inspect, read_epochs};
use super::log_dir::{LogDir, PartitionDirEntry, is_discarded};
use super::manifest::{FoundManifest, MANIFEST_FILE, Manifest};
use super::recovery::last_copy::InvalidTail;
use super::segment::dir::{is_log_file, parse_name};
use super::segment::scan::BatchScanner;
use crate::base::disk::{Disk, File, OpenMode};
use crate::base::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId, Uuid};

const STRAY_DIR: &str = "stray";
const TRUNCATED_DIR: &str = "truncated";
const COPY_BUFFER_BYTES: usize = 1 << 20;

/// The directories that file systems create at the top of a volume.
const FILE_SYSTEM_DIRS: [&str; 2] = ["lost+found", ".snapshot"];

/// The contents of a directory with the name of a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Occupant {
    /// At most the remains of an interrupted creation. A log may take the directory's place.
    None,
    /// A manifest or records.
    Log,
    /// Files that no log has, as in an operator's `backup-1`. The broker never changes them.
    OtherFiles,
}

impl LogDir {
    /// Returns the directory that holds the stray logs of a topic.
    pub fn stray_dir(&self, topic: TopicId) -> Self {
        Self::new(self.disk.clone(), &self.path().join(STRAY_DIR).join(topic.to_string()))
    }

    /// Returns a directory under `truncated/` that `tag` makes unique.
    pub fn archive_dir(&self, tag: Uuid) -> Self {
        let name = format!("{:032x}", u128::from_be_bytes(tag.0));
        Self::new(self.disk.clone(), &self.path().join(TRUNCATED_DIR).join(name))
    }

    /// Returns the number of entries under `truncated/`.
    pub fn count_archives(&self) -> Result<usize, LogError> {
        let path = self.path().join(TRUNCATED_DIR);
        match self.disk.list(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
            entries => entries.map(|entries| entries.len()).map_err(LogError::io(path)),
        }
    }

    /// Lists the logs, including the strays, and every other directory that may hold data, whatever its name. Leaves
    /// out `truncated/`, unfinished copies and discarded logs.
    pub fn list_occupied_dirs(&self) -> Result<Vec<PathBuf>, LogError> {
        let mut occupied = Vec::new();
        for path in self.list_subdirs(self.path())? {
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            let is_unneeded = name == FUTURE_DIR || is_discarded(name) || FILE_SYSTEM_DIRS.contains(&name);
            if name == STRAY_DIR {
                for topic_dir in self.list_subdirs(&path)? {
                    occupied.extend(self.list_subdirs(&topic_dir)?);
                }
            } else if name != TRUNCATED_DIR && !is_unneeded {
                occupied.push(path);
            }
        }
        Ok(occupied)
    }

    /// Returns the directories in `parent`, which may have been removed since it was listed.
    fn list_subdirs(&self, parent: &Path) -> Result<Vec<PathBuf>, LogError> {
        let entries = match self.disk.list(parent) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            entries => entries.map_err(LogError::io(parent))?,
        };
        Ok(entries.iter().filter(|entry| entry.is_dir).map(|entry| parent.join(&entry.name)).collect())
    }

    /// Durably creates a directory that `stray_dir` or `archive_dir` has returned.
    pub fn create_nested(&self) -> Result<(), LogError> {
        let create = || {
            self.disk.create_dir(self.path())?;
            self.path().ancestors().skip(1).take(2).try_for_each(|parent| self.disk.sync_dir(parent))
        };
        create().map_err(LogError::io(self.path()))
    }

    /// Removes a directory that `stray_dir` has returned, if it is empty.
    pub fn remove_if_empty(&self) {
        if self.disk.list(self.path()).is_ok_and(|entries| entries.is_empty()) {
            drop(self.disk.remove_dir(self.path())); // an empty directory does no harm
        }
    }

    /// Lists the logs under `stray/`, each with the topic id in its path.
    pub fn strays(&self) -> Result<Vec<(TopicId, PartitionDirEntry)>, LogError> {
        let path = self.path().join(STRAY_DIR);
        let entries = match self.disk.list(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            entries => entries.map_err(LogError::io(path))?,
        };
        let mut strays = Vec::new();
        for topic in entries.iter().filter(|it| it.is_dir).filter_map(|it| it.name.to_str()?.parse().ok()) {
            strays.extend(self.stray_dir(topic).partitions()?.into_iter().map(|log| (topic, log)));
        }
        Ok(strays)
    }

    /// Moves a log within this disk. The caller must sync both parent directories to make that durable.
    pub fn move_log(&self, from: &Path, to: &Path) -> Result<(), LogError> {
        move_directory(&*self.disk, from, to).map_err(LogError::io(from))
    }

    /// Returns whether a directory does not exist.
    pub fn is_absent(&self, log: &Path) -> bool {
        self.disk.list(log).is_err_and(|error| error.kind() == ErrorKind::NotFound)
    }

    /// Returns what a directory with the name of a partition holds.
    pub(crate) fn occupant(&self, log: &Path) -> Result<Occupant, LogError> {
        let entries = match self.disk.list(log) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Occupant::None),
            entries => entries.map_err(LogError::io(log))?,
        };
        if Manifest::read(&*self.disk, log)? != FoundManifest::Unreadable || self.size_of(log)? > 0 {
            return Ok(Occupant::Log);
        }
        Ok(if entries.iter().all(is_log_file) { Occupant::None } else { Occupant::OtherFiles })
    }

    /// Deletes a directory and its contents, if it exists.
    pub fn remove_all(&self, path: &Path) -> Result<(), LogError> {
        match self.disk.remove_dir(path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(LogError::io(path)(error)),
            _ => Ok(()),
        }
    }

    /// Durably copies a replica's batches from offset `from` onwards to a new directory, and returns its path. `tag`
    /// makes the directory's name unique.
    pub fn save_records(
        &self,
        name: &str,
        index: PartitionIndex,
        from: Offset,
        tag: Uuid,
    ) -> Result<PathBuf, LogError> {
        self.save_with(name, index, tag, |segments, target| {
            let first = segments.iter().rposition(|(base, _)| *base <= from).unwrap_or(0);
            segments[first..].iter().try_for_each(|(base, path)| copy_batches(&*self.disk, path, *base, from, target))
        })
    }

    /// Like [`Self::save_records`], but copies `tail` without parsing it, because it is damaged.
    pub(crate) fn save_tail(
        &self,
        name: &str,
        index: PartitionIndex,
        tail: InvalidTail,
        tag: Uuid,
    ) -> Result<PathBuf, LogError> {
        self.save_with(name, index, tag, |segments, target| {
            for (base, path) in segments.iter().filter(|(base, _)| *base >= tail.segment) {
                let start = if *base == tail.segment { tail.position } else { 0 };
                copy_rest(&*self.disk, &*self.disk.open(path, OpenMode::Read)?, start, target, *base)?;
            }
            Ok(())
        })
    }

    /// Creates a directory under `truncated/`, and makes it durable once `copy` has filled it from a log's segments.
    fn save_with(
        &self,
        name: &str,
        index: PartitionIndex,
        tag: Uuid,
        copy: impl FnOnce(&[(Offset, PathBuf)], &Path) -> io::Result<()>,
    ) -> Result<PathBuf, LogError> {
        let root = self.archive_dir(tag);
        let target = root.partition_path(name, index);
        let save = || {
            self.disk.create_dir(&target)?;
            copy(&list_segments(&*self.disk, &self.partition_path(name, index))?, &target)?;
            target.ancestors().take(4).try_for_each(|directory| self.disk.sync_dir(directory))
        };
        // Delete an incomplete copy, so that retries do not fill the disk.
        save().inspect_err(|_| drop(self.disk.remove_dir(root.path()))).map_err(LogError::io(&target))?;
        Ok(target)
    }

    /// Returns the highest leader epoch of any replica in this log directory, skipping unreadable checkpoints.
    pub fn highest_leader_epoch(&self) -> Option<LeaderEpoch> {
        let epochs = |replica: PartitionDirEntry| read_epochs(&*self.disk, &replica.path).unwrap_or_default();
        self.partitions().ok()?.into_iter().flat_map(epochs).map(|entry| entry.epoch).max()
    }

    /// Returns the size in bytes of the segments of a log that is not open.
    pub fn size_of(&self, log: &Path) -> Result<u64, LogError> {
        let segments = list_segments(&*self.disk, log).map_err(LogError::io(log))?;
        let sizes = segments.iter().map(|(_, path)| self.disk.open(path, OpenMode::Read)?.len());
        sizes.sum::<io::Result<u64>>().map_err(LogError::io(log))
    }

    /// Returns the base offsets of the first and the last segment of a log, or `None` if it has no segment.
    pub fn segment_range(&self, log: &Path) -> Result<Option<(Offset, Offset)>, LogError> {
        let segments = list_segments(&*self.disk, log).map_err(LogError::io(log))?;
        Ok(segments.first().zip(segments.last()).map(|((first, _), (last, _))| (*first, *last)))
    }

    /// Estimates where a log ends, and syncs it up to there. This can read several segments.
    pub(crate) fn inspect(&self, log: &Path, recovery_point: Offset) -> Result<EndEstimate, LogError> {
        inspect(&*self.disk, log, recovery_point).map_err(LogError::io(log))
    }
}

/// Copies the batches of the segment that starts at `base` to a new segment in `target`. Skips only those that are
/// certainly below `from`, so everything after a defect is copied.
fn copy_batches(disk: &dyn Disk, segment: &Path, base: Offset, from: Offset, target: &Path) -> io::Result<()> {
    let source = disk.open(segment, OpenMode::Read)?;
    let length = source.len()?;
    let mut scan = BatchScanner::new(source.clone(), 0, length);
    let mut skipped_end = base;
    loop {
        match scan.ordered_header(skipped_end..Offset(i64::MAX))? {
            Some(Ok(header)) if header.next_offset() <= from => {
                skipped_end = header.next_offset();
                scan.skip(&header);
            }
            Some(_) => return copy_rest(disk, &*source, scan.position(), target, skipped_end),
            None => return Ok(()),
        }
    }
}

/// Durably copies `source` from position `start` onwards to a new segment in `target`, which is named after `base`.
fn copy_rest(disk: &dyn Disk, source: &dyn File, start: u64, target: &Path, base: Offset) -> io::Result<()> {
    let length = source.len()?;
    if disk.space(target)?.free < length - start {
        return Err(ErrorKind::StorageFull.into());
    }
    let copy = disk.open(&target.join(format!("{:020}.log", base.0)), OpenMode::CreateNew)?;
    let mut buffer = vec![0; COPY_BUFFER_BYTES];
    for position in (start..length).step_by(COPY_BUFFER_BYTES) {
        let read = source.read_at(&mut buffer, position)?;
        copy.write_at(&[IoSlice::new(&buffer[..read])], position - start)?;
    }
    copy.sync_data()
}

/// Lists the segment files of a log in the order of their base offsets.
pub(super) fn list_segments(disk: &dyn Disk, log: &Path) -> io::Result<Vec<(Offset, PathBuf)>> {
    let segment = |name: &Path| {
        let (base, suffix) = parse_name(name.to_str()?)?;
        (suffix == "log").then(|| (base, log.join(name)))
    };
    Ok(disk.list(log)?.iter().filter_map(|entry| segment(&entry.name)).collect())
}

fn move_directory(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    match disk.rename(from, to) {
        // An overlay file system cannot rename a directory from the container image, but it can move its files.
        Err(error) if error.kind() == ErrorKind::CrossesDevices => {
            disk.create_dir(to)?;
            // The manifest moves last. If the move is interrupted, the next attempt finds the source and continues.
            let mut entries = disk.list(from)?;
            entries.sort_by_key(|entry| entry.name == Path::new(MANIFEST_FILE));
            for entry in entries {
                disk.rename(&from.join(&entry.name), &to.join(&entry.name))?;
            }
            disk.sync_dir(to)?;
            disk.remove_dir(from)
        }
        result => result,
    }
}
