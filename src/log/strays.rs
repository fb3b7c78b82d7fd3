//! Keeps the logs of stray replicas: replicas on this broker whose topic is not in the cluster metadata.
//!
//! Strays are kept in `<log dir>/stray/<topic id>/<topic>-<partition>/`. Their files are unchanged. Extra files store
//! the checkpointed offsets, the cached log end, and the cluster bootstrap that the replica belongs to.
//!
//! The replicas of a deleted topic are kept in the same way until the topic is restored or purged.
//!
//! Records that must be truncated after a metadata recovery are first copied to a new directory under `<log
//! dir>/truncated/`. A stray also moves under `truncated/` if a later replica of the same partition is set aside.

use std::io::{self, ErrorKind, IoSlice};
use std::path::{Path, PathBuf};

use super::LogError;
use super::log_dir::{LogDir, PartitionDirEntry};
use super::segment::dir::{EPOCHS_FILE, METADATA_FILE};
use super::segment::scan::BatchScanner;
use crate::base::disk::{Disk, OpenMode};
use crate::base::ids::{BootstrapId, LeaderEpoch, LogEnd, Offset, PartitionIndex, TopicId, Uuid};

const STRAY_DIR: &str = "stray";
const TRUNCATED_DIR: &str = "truncated";
const COPY_BUFFER_BYTES: usize = 1 << 20;
const OFFSETS_FILE: &str = "aside-offsets";
const HIGH_WATERMARK_FILE: &str = "aside-high-watermark";
const END_FILE: &str = "aside-end";
const ORIGIN_FILE: &str = "aside-origin";

/// The checkpointed offsets that are needed to recover a stray replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct StrayOffsets {
    pub log_start: Offset,
    pub recovery_point: Offset,
    pub high_watermark: Offset,
}

/// The cluster that a stray replica came from. Recorded when its log directory joins a different cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct StrayOrigin {
    pub bootstrap: BootstrapId,
    /// The replica's high watermark in its original cluster.
    pub high_watermark: Offset,
}

impl LogDir {
    /// Returns the directory that holds the stray replicas of a topic.
    fn stray_dir(&self, topic: TopicId) -> PathBuf {
        self.path().join(STRAY_DIR).join(topic.to_string())
    }

    /// Sets aside a replica of an unknown topic by moving it under `stray/`. Returns the replica's new path.
    pub fn set_aside(
        &self,
        topic: TopicId,
        name: &str,
        partition: PartitionIndex,
        offsets: StrayOffsets,
        origin: Option<StrayOrigin>,
    ) -> Result<PathBuf, LogError> {
        let stray_dir = self.stray_dir(topic);
        let target = Self::new(self.disk.clone(), &stray_dir).partition_path(name, partition);
        let source = self.partition_path(name, partition);
        let set_aside = || {
            let text = format!("{} {}", offsets.log_start, offsets.recovery_point);
            // A clean shutdown claims that all records are flushed, but closes only the logs that are open.
            sync_segments(&*self.disk, &source, offsets.recovery_point)?;
            // Remove files left from when this replica was last a stray. The writes below make the removal durable.
            for file in [END_FILE, ORIGIN_FILE, HIGH_WATERMARK_FILE] {
                drop(self.disk.remove_file(&source.join(file)));
            }
            if offsets.high_watermark > offsets.log_start {
                self.disk.replace(&source.join(HIGH_WATERMARK_FILE), offsets.high_watermark.to_string().as_bytes())?;
            }
            if let Some(StrayOrigin { bootstrap, high_watermark }) = origin {
                self.disk.replace(&source.join(ORIGIN_FILE), format!("{bootstrap} {high_watermark}").as_bytes())?;
            }
            self.disk.replace(&source.join(OFFSETS_FILE), text.as_bytes())?;
            self.disk.create_dir(&stray_dir)?;
            // Archive any earlier stray of this partition. A target with no topic id is an interrupted move: resume it.
            if self.disk.read(&target.join(METADATA_FILE))?.is_some() {
                self.archive(&target, name, partition)?;
            }
            // The destination must be durable before the source disappears.
            self.disk.sync_dir(self.path())?;
            self.disk.sync_dir(&self.path().join(STRAY_DIR))?;
            move_directory(&*self.disk, &source, &target)
        };
        set_aside().map_err(LogError::io(&target))?;
        Ok(target)
    }

    /// Archives a partition's obsolete log under `truncated/`, and returns its new path.
    pub fn archive_partition(&self, name: &str, partition: PartitionIndex) -> Result<PathBuf, LogError> {
        let path = self.partition_path(name, partition);
        self.archive(&path, name, partition).map_err(LogError::io(&path))
    }

    /// Archives a log under `truncated/`, to make room for a newer log of the same partition. Returns the new path.
    fn archive(&self, stray: &Path, name: &str, partition: PartitionIndex) -> io::Result<PathBuf> {
        let roots = (1..u32::MAX).map(|number| self.path().join(TRUNCATED_DIR).join(format!("stray-{number}")));
        let mut targets = roots.map(|root| Self::new(self.disk.clone(), &root).partition_path(name, partition));
        let target = targets.find(|target| self.disk.list(target).is_err()).ok_or(ErrorKind::AlreadyExists)?;
        target.parent().map_or(Ok(()), |root| self.disk.create_dir(root))?;
        target.ancestors().skip(2).take(2).try_for_each(|directory| self.disk.sync_dir(directory))?;
        move_directory(&*self.disk, stray, &target).map(|()| target)
    }

    /// Moves a stray replica back into the log directory, under the topic's current name.
    pub fn restore_stray(&self, stray: &PartitionDirEntry, name: &str) -> Result<(), LogError> {
        move_directory(&*self.disk, &stray.path, &self.partition_path(name, stray.partition))
            .map_err(LogError::io(&stray.path))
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
        let root = self.path().join(TRUNCATED_DIR).join(format!("{:032x}", u128::from_be_bytes(tag.0)));
        let target = Self::new(self.disk.clone(), &root).partition_path(name, index);
        let save = || {
            self.disk.create_dir(&target)?;
            let segments = list_segments(&*self.disk, &self.partition_path(name, index))?;
            let first = segments.iter().rposition(|(base, _)| *base <= from).unwrap_or(0);
            segments[first..].iter().try_for_each(|(_, path)| copy_batches(&*self.disk, path, from, &target))?;
            target.ancestors().take(4).try_for_each(|directory| self.disk.sync_dir(directory))
        };
        // Delete an incomplete copy, so that retries do not fill the disk.
        save().inspect_err(|_| drop(self.disk.remove_dir(&root))).map_err(LogError::io(&target))?;
        Ok(target)
    }

    /// Returns the highest leader epoch of any replica in this log directory, skipping unreadable checkpoints.
    pub fn highest_leader_epoch(&self) -> Option<LeaderEpoch> {
        let epochs = |replica: PartitionDirEntry| read_epochs(&*self.disk, &replica.path).unwrap_or_default();
        self.partitions().ok()?.into_iter().flat_map(epochs).map(|(epoch, _)| epoch).max()
    }

    /// Lists the topics that have a directory under `stray/`, where replicas of unknown topics are kept.
    pub fn stray_topics(&self) -> Result<Vec<TopicId>, LogError> {
        let path = self.path().join(STRAY_DIR);
        match self.disk.list(&path) {
            Ok(entries) => Ok(entries.iter().filter_map(|entry| entry.name.to_str()?.parse().ok()).collect()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(LogError::io(path)(error)),
        }
    }

    /// Lists the stray replicas of a topic.
    pub fn strays(&self, topic: TopicId) -> Result<Vec<PartitionDirEntry>, LogError> {
        match Self::new(self.disk.clone(), &self.stray_dir(topic)).partitions() {
            Err(LogError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            result => result,
        }
    }

    /// Deletes the stray replicas of a topic.
    pub fn delete_strays(&self, topic: TopicId) -> Result<(), LogError> {
        let path = self.stray_dir(topic);
        self.disk.remove_dir(&path).map_err(LogError::io(path))
    }

    /// Returns exactly the offsets that were saved when a replica was set aside. Missing ones are 0.
    pub fn saved_offsets(&self, log: &Path) -> Result<StrayOffsets, LogError> {
        let offsets = read_numbers(&*self.disk, &log.join(OFFSETS_FILE)).map_err(LogError::io(log))?;
        let committed = read_numbers(&*self.disk, &log.join(HIGH_WATERMARK_FILE)).map_err(LogError::io(log))?;
        let [log_start, recovery_point] = offsets.unwrap_or_default().map(Offset);
        let [high_watermark] = committed.unwrap_or_default().map(Offset);
        Ok(StrayOffsets { log_start, recovery_point, high_watermark: high_watermark.max(log_start) })
    }

    /// Returns the size in bytes of the segments of a log that is not open.
    pub fn size_of(&self, log: &Path) -> Result<u64, LogError> {
        let segments = list_segments(&*self.disk, log).map_err(LogError::io(log))?;
        let sizes = segments.iter().map(|(_, path)| self.disk.open(path, OpenMode::Read)?.len());
        sizes.sum::<io::Result<u64>>().map_err(LogError::io(log))
    }

    /// Returns a stray replica's saved log start offset and recovery point, or derives them from its segment names.
    /// The high watermark is that of the replica's original cluster, or else the log start offset.
    pub fn stray_offsets(&self, log: &Path) -> Result<StrayOffsets, LogError> {
        let StrayOffsets { log_start, recovery_point, .. } = self.saved_offsets(log)?;
        let segments = list_segments(&*self.disk, log).map_err(LogError::io(log))?;
        let base = |segment: Option<&(Offset, PathBuf)>| segment.map_or(Offset(0), |(base, _)| *base);
        let recovery_point = if recovery_point > Offset(0) { recovery_point } else { base(segments.last()) };
        let log_start = log_start.max(base(segments.first()));
        let high_watermark = self.stray_origin(log)?.map_or(log_start, |it| it.high_watermark.max(log_start));
        Ok(StrayOffsets { log_start, recovery_point, high_watermark })
    }

    /// Returns the cluster that a stray replica came from, or `None` if its log directory has not changed clusters.
    pub fn stray_origin(&self, log: &Path) -> Result<Option<StrayOrigin>, LogError> {
        let bytes = self.disk.read(&log.join(ORIGIN_FILE)).map_err(LogError::io(log))?.unwrap_or_default();
        let parse = |(bootstrap, offset): (&str, &str)| {
            Some(StrayOrigin { bootstrap: bootstrap.parse().ok()?, high_watermark: Offset(offset.parse().ok()?) })
        };
        Ok(String::from_utf8_lossy(&bytes).split_once(' ').and_then(parse))
    }

    /// Returns the log end and size in bytes of a stray replica. The first call reads its last segment.
    pub fn inspect(&self, log: &Path) -> Result<(LogEnd, u64), LogError> {
        let cache = log.join(END_FILE);
        // Trust the cache only inside the stray directory. A restored replica still has the file, but it is stale.
        if log.starts_with(self.path().join(STRAY_DIR))
            && let Ok(Some([epoch, offset, bytes])) = read_numbers(&*self.disk, &cache)
        {
            return Ok((LogEnd { epoch: LeaderEpoch(epoch as i32), offset: Offset(offset) }, bytes as u64));
        }
        let (end, bytes) = inspect(&*self.disk, log).map_err(LogError::io(log))?;
        // Ignore write errors, because a missing cache only slows down the next call.
        drop(self.disk.replace(&cache, format!("{} {} {bytes}", end.epoch, end.offset).as_bytes()));
        Ok((end, bytes))
    }
}

/// Copies a segment's batches to a new segment in `target`, skipping those that are entirely below `from`.
fn copy_batches(disk: &dyn Disk, segment: &Path, from: Offset, target: &Path) -> io::Result<()> {
    let source = disk.open(segment, OpenMode::Read)?;
    let length = source.len()?;
    let mut scan = BatchScanner::new(source.clone(), 0, length);
    let base = loop {
        match scan.header()? {
            Some(Ok(header)) if header.next_offset() <= from => scan.skip(&header),
            Some(Ok(header)) => break header.base_offset,
            Some(Err(_)) | None => return Ok(()),
        }
    };
    let start = scan.position();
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

/// Reads a file of `N` numbers. Returns `None` if it is missing or malformed.
fn read_numbers<const N: usize>(disk: &dyn Disk, path: &Path) -> io::Result<Option<[i64; N]>> {
    let bytes = disk.read(path)?.unwrap_or_default();
    let numbers: Option<Vec<i64>> = String::from_utf8_lossy(&bytes).split(' ').map(|word| word.parse().ok()).collect();
    Ok(numbers.and_then(|numbers| numbers.try_into().ok()))
}

/// Lists the segment files of a log in the order of their base offsets.
fn list_segments(disk: &dyn Disk, log: &Path) -> io::Result<Vec<(Offset, PathBuf)>> {
    let segment = |name: &Path| Some((Offset(name.to_str()?.strip_suffix(".log")?.parse().ok()?), log.join(name)));
    Ok(disk.list(log)?.iter().filter_map(|entry| segment(&entry.name)).collect())
}

/// Syncs the segments of a log that may have records at or above `recovery_point`.
fn sync_segments(disk: &dyn Disk, log: &Path, recovery_point: Offset) -> io::Result<()> {
    let segments = list_segments(disk, log)?;
    let first = segments.iter().rposition(|(base, _)| *base <= recovery_point).unwrap_or(0);
    for (_, path) in &segments[first..] {
        let file = disk.open(path, OpenMode::Read)?;
        if !file.is_empty()? {
            file.sync_data()?;
        }
    }
    Ok(())
}

pub(super) fn move_directory(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    match disk.rename(from, to) {
        // An overlay file system cannot rename a directory from the container image, but it can move its files.
        Err(error) if error.kind() == ErrorKind::CrossesDevices => {
            disk.create_dir(to)?;
            // `partition.metadata` is moved last, so its absence in the target reveals an interrupted move.
            for entry in disk.list(from)? {
                disk.rename(&from.join(&entry.name), &to.join(&entry.name))?;
            }
            disk.sync_dir(to)?;
            disk.remove_dir(from)?;
        }
        result => result?,
    }
    [to, from].into_iter().filter_map(Path::parent).try_for_each(|parent| disk.sync_dir(parent))
}

fn inspect(disk: &dyn Disk, log: &Path) -> io::Result<(LogEnd, u64)> {
    let (mut end, mut bytes) = (None, 0);
    for (base, path) in list_segments(disk, log)?.into_iter().rev() {
        let file = disk.open(&path, OpenMode::Read)?;
        let length = file.len()?;
        bytes += length;
        if end.is_some_and(|end: LogEnd| end.epoch != LogEnd::EMPTY.epoch) {
            continue;
        }
        let end = end.get_or_insert(LogEnd { offset: base, ..LogEnd::EMPTY });
        let mut scan = BatchScanner::new(file, 0, length);
        while let Some(Ok(header)) = scan.header()?
            && scan.verify(&header)?.is_ok()
        {
            *end = LogEnd { epoch: header.leader_epoch, offset: header.next_offset() };
            scan.skip(&header);
        }
    }
    let end = end.unwrap_or(LogEnd::EMPTY);
    // Include epochs in which this replica led without appending, because a new leader epoch must exceed them too.
    let begun = read_epochs(disk, log)?.into_iter().filter(|(_, start)| *start <= end.offset);
    Ok((LogEnd { epoch: begun.map(|(epoch, _)| epoch).fold(end.epoch, Ord::max), ..end }, bytes))
}

/// Reads the epochs of a log that is not open, with their start offsets. Damaged lines are skipped.
fn read_epochs(disk: &dyn Disk, log: &Path) -> io::Result<Vec<(LeaderEpoch, Offset)>> {
    let parse = |line: &str| {
        let (epoch, start) = line.split_once(' ')?;
        Some((LeaderEpoch(epoch.parse().ok()?), Offset(start.parse().ok()?)))
    };
    let bytes = disk.read(&log.join(EPOCHS_FILE))?.unwrap_or_default();
    Ok(String::from_utf8_lossy(&bytes).lines().filter_map(parse).collect())
}
