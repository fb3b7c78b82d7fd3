//! Manages this node's log directories: which one holds each partition, and the checkpoints in each.
//!
//! If a log directory fails, at startup or later, the node continues with the others. Calls block on disk I/O, so make
//! them on a worker or during startup. The invariants are:
//!
//! - A partition directory is used only for the topic whose id it contains.
//! - Durable data is never removed because that id is corrupt.
//! - A checkpoint never claims more than is durable, and describes only the partition that currently has its name.
//! - The clean shutdown marker exists only while no log is open.
//! - A partition has one log, in one log directory.
//!
//! To remove a partition, the broker detaches its log (`Partition::mark_removed`), renames its directory, drops it from
//! the checkpoints, and later deletes its files.

mod deleted;
mod dir;
mod last_run;
mod relocation;
mod saved_ids;
mod strays;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::watch;
use tracing::{error, info, warn};

use super::relocation_state::{LogMove, Rebuilds};
use crate::base::disk::DiskSpace;
use crate::base::ids::{BrokerEpoch, DirectoryId, Offset, PartitionIndex, TopicId};
use crate::base::world::World;
use crate::log::{DirMeta, LastShutdown, Log, LogError, RecoveryParams};
use crate::metadata::nodes::Strays;
use crate::partition::{BrokerContext, FullLogDirs, Partition, PartitionError, ProducerLoader, TopicSettings};
pub(crate) use deleted::KeptSizes;
use dir::{CheckpointEntry, Dir};
pub use saved_ids::{MissingLogDir, check_for_missing_log_dirs};

/// All log directories of a node.
pub struct LogDirs {
    world: World,
    dirs: Vec<Dir>,
    last_shutdown: LastShutdown,
    /// Set once the broker has tried to open every replica that it had at startup.
    is_loaded: AtomicBool,
    /// Whether removed partitions may still have files to delete. Initially true, as a previous run may have left some.
    has_discarded: AtomicBool,
    /// The replicas that are kept on disk although they are not assigned to this broker, as of the last disk scan.
    strays: watch::Sender<Option<Arc<Strays>>>,
    are_strays_changed: AtomicBool,
    /// False if no log directory has held an unassigned (stray) replica since startup.
    may_have_strays: AtomicBool,
    kept: Mutex<deleted::Kept>,
    last_run: Mutex<last_run::LastRun>,
    /// The directory for the markers of logs that were rebuilt in another log directory.
    rebuilt_dir: Option<PathBuf>,
    rebuilds: Mutex<Rebuilds>,
}

/// The disk usage and partitions of one log directory.
pub(crate) struct LogDirReport {
    pub path: PathBuf,
    /// The free and total disk space, or `None` if the directory has failed or its space could not be read.
    pub space: Option<DiskSpace>,
    pub partitions: Vec<Arc<Partition>>,
    /// The replicas that are moving to this directory.
    pub incoming: Vec<LogMove>,
}

impl LogDirs {
    /// Opens or creates the log directories, at least one of which must be readable. `crashed` is the kind of shutdown
    /// to assume if a directory has no clean shutdown marker. `meta` identifies the owning node; each directory gets
    /// its own id.
    pub fn open(world: &World, paths: &[PathBuf], meta: &DirMeta, crashed: LastShutdown) -> Result<Self, LogError> {
        let mut dirs = Vec::new();
        let mut first_failure = None;
        for path in paths {
            match Dir::open(world, path, meta) {
                Ok(dir) => dirs.push(dir),
                Err(error @ (LogError::Io { .. } | LogError::NoSpace { .. })) => {
                    let dir = path.display();
                    error!(
                        event = "log_dir.open_failed",
                        %dir,
                        %error,
                        "failed to open a log directory; fix the directory and restart the broker"
                    );
                    dirs.push(Dir::failed(world, path, &error));
                    first_failure.get_or_insert(error);
                }
                Err(error) => return Err(error),
            }
        }
        let after = if dirs.iter().all(|dir| dir.was_clean) { LastShutdown::CleanStop } else { crashed };
        let (is_loaded, has_discarded) = (AtomicBool::new(false), AtomicBool::new(true));
        let (strays, are_strays_changed) = (watch::Sender::new(None), AtomicBool::new(true));
        let may_have_strays = dirs.iter().any(|dir| !dir.files.stray_topics().is_ok_and(|topics| topics.is_empty()));
        let (world, may_have_strays) = (world.clone(), AtomicBool::new(may_have_strays));
        let log_dirs = Self {
            world,
            dirs,
            last_shutdown: after,
            is_loaded,
            has_discarded,
            strays,
            are_strays_changed,
            may_have_strays,
            kept: Mutex::default(),
            last_run: Mutex::default(),
            rebuilt_dir: None,
            rebuilds: Mutex::default(),
        };
        match first_failure {
            Some(error) if log_dirs.all_failed() => Err(error),
            _ => Ok(log_dirs),
        }
    }

    /// Looks up the saved ids of log directories that failed to open, so that those disks are not reported as lost.
    /// Then saves all directory ids for the next start. Must be called before the node registers.
    pub fn with_saved_ids(mut self, data_dir: &Path) -> Self {
        let disk = &*self.world.disk;
        let saved = saved_ids::read(disk, data_dir);
        for dir in &mut self.dirs {
            dir.id = dir.id.or_else(|| saved.get(dir.files.path()).copied());
        }
        let ids = self.dirs.iter().filter_map(|dir| Some((dir.files.path().to_owned(), dir.id?))).collect();
        // Save the ids in every log directory too, in case the data directory's volume goes missing.
        for path in self.usable().map(|dir| dir.files.path()).chain([data_dir]) {
            if ids != saved_ids::read(disk, path)
                && let Err(error) = saved_ids::write(disk, path, &ids)
            {
                warn!(event = "log_dir.id_write_failed", %error, "failed to save the log directory ids");
            }
        }
        self
    }

    /// Returns whether the logs must be recovered as after a power loss.
    pub(crate) fn may_be_torn(&self) -> bool {
        self.last_shutdown.may_have_lost_writes()
    }

    /// Returns the ids of all log directories, including failed ones whose id is known.
    pub fn ids(&self) -> impl Iterator<Item = DirectoryId> {
        self.dirs.iter().filter_map(|dir| dir.id)
    }

    /// Returns the total size of the usable disks, assuming that each log directory is on a separate disk.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.usable().map(|dir| dir.disk_bytes).fold(0, u64::saturating_add)
    }

    /// Returns whether any log directory failed to open or has failed since.
    pub fn any_failed(&self) -> bool {
        self.dirs.iter().any(|dir| dir.failure_reason().is_some())
    }

    pub(crate) fn failed_count(&self) -> usize {
        self.dirs.iter().filter(|dir| dir.failure_reason().is_some()).count()
    }

    /// Marks a log directory as failed. Returns false if it had already failed.
    pub fn fail(&self, path: &Path, reason: &str) -> bool {
        self.dirs.iter().filter(|dir| dir.files.path() == path).any(|dir| dir.fail(reason))
    }

    pub fn all_failed(&self) -> bool {
        self.usable().next().is_none()
    }

    /// Returns whether a log directory that was full has enough free space again.
    pub(crate) fn has_free_space(&self, path: &Path) -> bool {
        let mut dirs = self.usable().filter(|dir| dir.files.path() == path);
        dirs.any(|dir| dir.has_free_space(&*self.world.disk).unwrap_or(false))
    }

    /// Returns the reason that a partition's log directory failed, if it has.
    pub fn failure_reason(&self, partition: &Partition) -> Option<&Arc<str>> {
        self.dir_of(partition).failure_reason()
    }

    /// Records that startup has tried to open every existing replica. From now on, a replica without a log is new.
    pub fn mark_loaded(&self) {
        self.is_loaded.store(true, Ordering::Release);
    }

    pub(crate) fn is_loaded(&self) -> bool {
        self.is_loaded.load(Ordering::Acquire)
    }

    /// Returns whether a partition's directory exists, or might exist in a failed log directory. Blocks on disk I/O.
    pub(crate) fn may_contain(&self, name: &str, index: PartitionIndex) -> bool {
        let is_missing = |dir: &Dir| {
            let found = self.world.disk.list(&dir.files.partition_path(name, index));
            found.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
        };
        self.dirs.iter().any(|dir| dir.failure_reason().is_some() || !is_missing(dir))
    }

    /// Returns whether it is certain that no log directory holds the replica. Blocks on disk I/O.
    pub(crate) fn lacks(&self, topic: TopicId, name: &str, index: PartitionIndex) -> Result<bool, PartitionError> {
        Ok(!self.any_failed() && self.dir_for_existing(topic, name, index)?.is_none())
    }

    /// Returns whether a checkpoint shows records for a partition whose directory is gone. Blocks on disk I/O.
    pub(crate) fn has_lost(&self, topic: TopicId, name: &str, index: PartitionIndex) -> bool {
        let had_records = |entry: CheckpointEntry| {
            entry.may_belong_to(topic) && (entry.has_durable_records() || entry.high_watermark > entry.log_start)
        };
        self.usable().any(|dir| dir.entry(name, index).is_some_and(had_records)) && !self.may_contain(name, index)
    }

    /// Opens a partition's log, or creates an empty one.
    pub fn open_partition(
        &self,
        context: &Arc<BrokerContext>,
        (topic, name, index): (TopicId, Arc<str>, PartitionIndex),
        settings: TopicSettings,
    ) -> Result<Arc<Partition>, PartitionError> {
        let (dir, exists) = self.dir_for(&context.full_log_dirs, topic, &name, index)?;
        let opened = self.open_in(dir, exists, context, (topic, name, index), settings);
        opened.inspect_err(|error| {
            if *error == PartitionError::NoSpace {
                context.full_log_dirs.mark_full(dir.files.path());
            }
        })
    }

    fn open_in(
        &self,
        dir: &Dir,
        exists: bool,
        context: &Arc<BrokerContext>,
        (topic, name, index): (TopicId, Arc<str>, PartitionIndex),
        settings: TopicSettings,
    ) -> Result<Arc<Partition>, PartitionError> {
        let path = dir.files.partition_path(&name, index);
        let now = self.world.clock.now();
        let disk = &self.world.disk;
        let mut found = ProducerLoader::new(context.moment());
        let (log, high_watermark) = match exists {
            true => {
                let entry = dir.entry(&name, index).unwrap_or_default();
                let shutdown = if entry.is_restored && !self.may_be_torn() {
                    LastShutdown::MachineCrash
                } else {
                    self.last_shutdown
                };
                let CheckpointEntry { recovery_point, log_start, .. } = entry;
                let known = RecoveryParams { shutdown, recovery_point, log_start };
                let mut opened = Log::open(Arc::clone(disk), &path, settings.log, known, &mut found, now)?;
                opened.log.set_cleaned_to(entry.cleaned_to);
                if settings.cleanup.compact.is_some() {
                    opened.log.assume_compacted();
                }
                if let Some(cut) = &opened.truncated {
                    let (end, bytes, reason) = (cut.end, cut.bytes, &cut.reason);
                    let partition = path.display();
                    info!(
                        event = "log.tail_truncated",
                        %partition,
                        %end,
                        bytes,
                        reason,
                        "truncated an incomplete log tail"
                    );
                }
                (opened.log, entry.high_watermark)
            }
            false => {
                self.remove_leftovers(Some(dir), &name, index)?;
                // Drop the checkpoints of any older partition with this name, or a crash would apply them to this log.
                dir.forget_durably(&name, index)?;
                (Log::create(Arc::clone(disk), &path, topic, settings.log, now)?, Offset(0))
            }
        };
        dir.track_topic(topic, &name, index);
        // An interrupted move leaves an entry in both log directories.
        self.usable().filter(|other| !std::ptr::eq(*other, dir)).for_each(|other| other.forget(&name, index));
        self.take_unmoved((topic, index));
        Ok(Partition::new(Arc::clone(context), (topic, name, index), log, found.producers, high_watermark, settings))
    }

    /// Returns the log directory for a partition, and whether the partition already exists there. A new partition goes
    /// to the log directory with the fewest partitions, preferably one that is not full.
    fn dir_for(
        &self,
        full_log_dirs: &FullLogDirs,
        topic: TopicId,
        name: &str,
        index: PartitionIndex,
    ) -> Result<(&Dir, bool), PartitionError> {
        if let Some(dir) = self.dir_for_existing(topic, name, index)? {
            return Ok((dir, true));
        }
        if let Some(dir) = self.rebuild_target(name, index) {
            return Ok((dir.check_present().map(|()| dir)?, false));
        }
        self.check_failed_dirs(name, index)?;
        let mut dirs: Vec<_> = self.usable().collect();
        dirs.sort_by_key(|dir| (full_log_dirs.is_full(dir.files.path()), dir.partition_count()));
        let emptiest = dirs.into_iter().find(|dir| dir.check_present().is_ok());
        let no_dir = || PartitionError::Storage("no log directory is writable".to_owned());
        Ok((emptiest.ok_or_else(no_dir)?, false))
    }

    /// Returns the log directory that holds the partition, if any. A log with another topic id is moved out of the way.
    fn dir_for_existing(
        &self,
        topic: TopicId,
        name: &str,
        index: PartitionIndex,
    ) -> Result<Option<&Dir>, PartitionError> {
        let mut holder: Option<&Dir> = None;
        for dir in self.usable() {
            match self.read_topic_id(dir, topic, name, index)? {
                Some(found) if found != topic => self.set_aside(dir, found, name, index)?,
                Some(_) if let Some(other) = holder => return Err(duplicate_log_error([other, dir], name, index)),
                Some(_) => holder = Some(dir),
                None => {}
            }
        }
        Ok(holder)
    }

    /// Reads the topic id from a partition's directory in `dir`. Fails if the id looks corrupt, so that a valid log is
    /// not discarded: the id is malformed, almost equal to `topic`, or missing from a log with flushed records.
    fn read_topic_id(
        &self,
        dir: &Dir,
        topic: TopicId,
        name: &str,
        index: PartitionIndex,
    ) -> Result<Option<TopicId>, PartitionError> {
        let (disk, path) = (&*self.world.disk, dir.files.partition_path(name, index));
        let may_be_corrupt = match Log::topic_id(disk, &path) {
            Ok(Some(found)) if found == topic || !found.0.resembles(topic.0) => return Ok(Some(found)),
            Ok(None) => {
                let has_records = dir.entry(name, index).is_some_and(|entry| entry.has_durable_records());
                has_records && disk.list(&path).is_ok_and(|files| !files.is_empty())
            }
            Ok(Some(_)) | Err(LogError::Malformed { .. }) => true,
            Err(error) => return Err(error.into()),
        };
        if !may_be_corrupt {
            return Ok(None);
        }
        let path = path.display();
        Err(PartitionError::Storage(format!(
            "{path}/partition.metadata is missing or damaged. Set `topic_id: {topic}` in it if the log belongs to that \
             topic, or remove the directory to copy the replica again, then restart"
        )))
    }

    /// Removes this partition's directory from every log directory except `chosen`. Such leftovers occur when a machine
    /// crash loses a replica's topic id file.
    fn remove_leftovers(&self, chosen: Option<&Dir>, name: &str, index: PartitionIndex) -> Result<(), PartitionError> {
        for dir in self.usable().filter(|dir| chosen.is_none_or(|chosen| !std::ptr::eq(*dir, chosen))) {
            let path = dir.files.partition_path(name, index);
            match self.world.disk.remove_dir(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(PartitionError::Storage(format!("{}: {error}", path.display())));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn usable(&self) -> impl Iterator<Item = &Dir> {
        self.dirs.iter().filter(|dir| dir.failure_reason().is_none())
    }

    /// Fails if the partition may be in a failed log directory. Creating the partition elsewhere would leave two logs
    /// for it once the failed directory is repaired.
    fn check_failed_dirs(&self, name: &str, index: PartitionIndex) -> Result<(), PartitionError> {
        let mut failed = self.dirs.iter().filter_map(|dir| Some((dir, dir.failure_reason()?)));
        let Some((dir, reason)) = failed.find(|(dir, _)| !self.is_loaded() || dir.entry(name, index).is_some()) else {
            return Ok(());
        };
        dir.track(name, index);
        Err(PartitionError::Storage(format!(
            "the replica is unavailable because it is in {}, a log directory that has failed: {reason}",
            dir.files.path().display()
        )))
    }

    /// Removes a replica that was deleted or reassigned. `remove_discarded` deletes its files later.
    pub fn remove_partition(&self, topic: TopicId, name: &str, index: PartitionIndex) -> Result<(), PartitionError> {
        self.take_unmoved((topic, index));
        self.rebuilds().remove(&(name.to_owned(), index));
        for dir in &self.dirs {
            if dir.failure_reason().is_some() {
                dir.forget(name, index); // the files are found again once the log directory is repaired
                continue;
            }
            match self.read_topic_id(dir, topic, name, index) {
                Ok(Some(found)) if found != topic => {}
                Ok(None) => dir.forget(name, index),
                // Discard the log even if its topic id is corrupt: it is not needed, and no other topic has this name.
                Ok(Some(_)) | Err(_) => self.discard(dir, name, index)?,
            }
        }
        Ok(())
    }

    /// Renames a replica's directory to mark it for deletion. `remove_discarded` later syncs and deletes it.
    fn discard(&self, dir: &Dir, name: &str, index: PartitionIndex) -> Result<(), PartitionError> {
        let discarded = dir.files.discard(name, index, self.world.entropy.uuid());
        self.has_discarded.store(true, Ordering::Relaxed);
        // Drop the checkpoint even if the rename failed. The log is no longer needed, and must not be mistaken for the
        // lost log of a new topic with the same name.
        dir.forget(name, index);
        discarded.map(drop)?;
        Ok(())
    }

    /// Returns whether removed partitions may still have files to delete.
    pub fn has_discarded(&self) -> bool {
        self.has_discarded.load(Ordering::Relaxed)
    }

    /// Deletes the files of partitions that were removed, including before the last restart. This can be slow.
    pub fn remove_discarded(&self) {
        self.has_discarded.store(false, Ordering::Relaxed);
        for dir in self.usable() {
            // Checkpoint first, or after a crash a new topic with the same name could seem to have lost its directory.
            drop(dir.write_if_dirty()); // the next checkpoint reports any error
            let discarded = dir.files.list_discarded().unwrap_or_default();
            // If a rename were lost in a crash, a half-deleted directory would look like a partition.
            if discarded.is_empty() || dir.files.sync().is_err() {
                continue;
            }
            for path in discarded {
                if let Err(error) = self.world.disk.remove_dir(&path) {
                    let path = path.display();
                    warn!(event = "partition.delete_failed", %path, %error, "failed to delete a removed partition");
                }
            }
        }
    }

    /// Updates the checkpoint entries of these partitions and writes the files. Returns the directories that failed.
    pub fn checkpoint<'a>(&self, partitions: impl Iterator<Item = &'a Arc<Partition>>) -> Vec<(&Path, LogError)> {
        for partition in partitions {
            self.update_entry(partition, |_| CheckpointEntry::of(partition));
        }
        self.usable().filter_map(|dir| Some((dir.files.path(), dir.write_if_dirty().err()?))).collect()
    }

    /// Describes each log directory, listing those of `partitions` that it holds.
    pub(crate) fn report(&self, partitions: &[Arc<Partition>], moves: &[LogMove]) -> Vec<LogDirReport> {
        let report = |dir: &Dir| LogDirReport {
            path: dir.files.path().to_path_buf(),
            space: self.world.disk.space(dir.files.path()).ok().filter(|_| dir.failure_reason().is_none()),
            partitions: partitions.iter().filter(|held| std::ptr::eq(self.dir_of(held), dir)).cloned().collect(),
            incoming: moves.iter().filter(|it| *it.target == *dir.files.path()).cloned().collect(),
        };
        self.dirs.iter().map(report).collect()
    }

    /// Copies a partition's records from offset `from` on to a new directory, and returns that directory.
    pub(crate) fn save_records(&self, partition: &Partition, from: Offset) -> Result<PathBuf, LogError> {
        self.dir_of(partition).files.save_records(&partition.name, partition.index, from, self.world.entropy.uuid())
    }

    /// Durably lowers a partition's checkpointed offsets to `to`. Must be called before truncating the log to `to`.
    pub fn lower_recovery_point(&self, partition: &Partition, to: Offset) -> Result<(), LogError> {
        let lower = |entry: CheckpointEntry| CheckpointEntry {
            high_watermark: entry.high_watermark.min(to),
            recovery_point: entry.recovery_point.min(to),
            cleaned_to: entry.cleaned_to.min(to),
            ..entry
        };
        self.update_entry(partition, lower).write_if_dirty()
    }

    /// Durably checkpoints `start` as a partition's log start offset. Must be called before resetting the log.
    pub fn reset_log_start(&self, partition: &Partition, start: Offset) -> Result<(), LogError> {
        let reset = |entry: CheckpointEntry| CheckpointEntry {
            high_watermark: entry.high_watermark.min(start),
            recovery_point: Offset(0),
            log_start: start,
            ..entry
        };
        self.update_entry(partition, reset).write_if_dirty()
    }

    /// Updates a partition's checkpoint entry. Read the partition's offsets inside `change`, which runs under a lock.
    /// Offsets read earlier could be made stale by a concurrent truncation or removal.
    fn update_entry(&self, partition: &Partition, change: impl FnOnce(CheckpointEntry) -> CheckpointEntry) -> &Dir {
        let dir = self.dir_of(partition);
        // If the replica has just moved, its new directory already has the offsets from the time of the move.
        let is_here = || !partition.is_removed() && *partition.log_dir() == *dir.files.path();
        dir.update_entry(&partition.name, partition.index, |entry| is_here().then(|| change(entry)));
        dir
    }

    fn dir_of(&self, partition: &Partition) -> &Dir {
        let path = partition.log_dir();
        let has = |dir: &&Dir| *path == *dir.files.path();
        self.dirs.iter().find(has).expect("every partition should be in one of the log directories")
    }

    /// Writes the clean shutdown markers, which let the next start skip recovery. All logs must be flushed and closed.
    pub(crate) fn mark_clean_stop(&self, epoch: BrokerEpoch) {
        for dir in self.usable() {
            if let Err(error) = dir.files.mark_clean_shutdown(epoch) {
                warn!(event = "log_dir.shutdown_marker_failed", %error, "failed to write the clean shutdown marker");
            }
        }
    }
}

/// Builds the error for a partition found in two log directories, where either log may be the current one. This happens
/// if the old log could not be deleted and the replica was later recreated in another log directory.
fn duplicate_log_error(dirs: [&Dir; 2], name: &str, index: PartitionIndex) -> PartitionError {
    let [first, second] = dirs.map(|dir| dir.files.partition_path(name, index).display().to_string());
    PartitionError::Storage(format!(
        "the replica has two logs: it is in {first} and in {second}. Compare them with kafka-dump-log, move the \
         obsolete one out of its log directory, then restart"
    ))
}
