//! Keeps a partition in exactly one log directory when its replica moves to another one, or is rebuilt there.
//!
//! A replica is rebuilt if its log directory fails while the broker runs: it gets an empty log in another directory and
//! copies the records from the leader. The failed directory cannot be changed, so a marker in the data directory,
//! `rebuilt/<directory id>/<topic>-<partition>`, records that the replica may have two logs. Once the directory is
//! repaired, the broker keeps the log that is further ahead, and moves the other one under `truncated/`.

use std::cmp::Reverse;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, MutexGuard, PoisonError};

use tracing::{error, info, warn};

use super::LogDirs;
use super::dir::{CheckpointEntry, Dir, min_free_bytes};
use crate::base::ids::{PartitionIndex, TopicId};
use crate::base::limits::MAX_LOG_MOVE_STEP_BYTES;
use crate::broker::storage::relocation_state::{MoveError, Rebuild, Rebuilds};
use crate::log::{Log, LogCopy, LogDir, LogError, PartitionDirEntry};
use crate::partition::{Partition, PartitionError};

const REBUILT_DIR: &str = "rebuilt";

impl LogDirs {
    fn dir_at(&self, path: &Path) -> Result<&Dir, MoveError> {
        let dir = self.dirs.iter().find(|dir| dir.files.path() == path).ok_or(MoveError::UnknownDir)?;
        dir.failure_reason()
            .map_or(Ok(dir), |reason| Err(MoveError::Storage(format!("{} failed: {reason}", path.display()))))
    }

    /// Returns the space that a directory can take without becoming full. Blocks on disk I/O.
    fn spare_bytes(&self, dir: &Dir) -> Result<u64, MoveError> {
        let path = dir.files.path();
        let space = self.world.disk.space(path).map_err(|source| LogError::Io { path: path.into(), source })?;
        Ok(space.free.saturating_sub(min_free_bytes(space)))
    }

    /// Fails unless `path` is a usable log directory that has room for `needed` bytes. Blocks on disk I/O.
    pub(crate) fn check_target(&self, path: &Path, needed: u64) -> Result<(), MoveError> {
        let dir = self.dir_at(path)?;
        dir.check_present()?;
        let free = self.spare_bytes(dir)?;
        if free < needed { Err(MoveError::NoSpace { needed, free }) } else { Ok(()) }
    }

    pub fn start_copy(&self, partition: &Partition, target: &Path) -> Result<LogCopy, MoveError> {
        let (source, target) = (&self.dir_of(partition).files, &self.dir_at(target)?.files);
        Ok(LogCopy::new(source, target, Arc::clone(&partition.name), partition.index))
    }

    /// Copies up to `max_bytes` of a replica to the log directory `to`, and switches the replica over once the copy has
    /// caught up. Returns the number of bytes copied, or `None` if the replica has moved. Blocks on disk I/O.
    pub fn copy_step(
        &self,
        partition: &Arc<Partition>,
        copy: &mut LogCopy,
        (to, max_bytes): (&Path, u64),
    ) -> Result<Option<u64>, MoveError> {
        self.check_target(to, partition.size().saturating_sub(copy.size()))?;
        let files = partition.log_files()?;
        let bytes = copy.step(&files, max_bytes)?;
        let is_moved = copy.remaining(&files) == Some(0) && self.switch(partition, copy, to)?;
        Ok((!is_moved).then_some(bytes))
    }

    /// Tries to switch a replica over to its almost complete copy in `to`. Returns false if the log changed too
    /// much in the meantime. Blocks on disk I/O.
    fn switch(&self, partition: &Arc<Partition>, copy: &mut LogCopy, to: &Path) -> Result<bool, MoveError> {
        let (name, index) = (&*partition.name, partition.index);
        let (source, target) = (self.dir_of(partition), self.dir_at(to)?);
        // The target needs the offsets first, because recovery depends on them if the machine crashes after the switch.
        let mut checkpointed = None;
        target.update_entry(name, index, |_| {
            checkpointed = (!partition.is_removed()).then(|| CheckpointEntry::of(partition));
            checkpointed
        });
        let Some(entry) = checkpointed else { return Err(MoveError::NoReplica) };
        target.write_if_dirty()?;
        let files = partition.log_files()?;
        if copy.remaining(&files).is_none() {
            return Ok(false); // the log was truncated, so the checkpointed offsets may be too high
        }
        copy.step(&files, MAX_LOG_MOVE_STEP_BYTES)?;
        target.check_present()?;
        let is_switched = partition.switch_log(copy, entry.log_start)?;
        if is_switched {
            log_cleanup_failure(copy.delete_source());
            source.forget_if(name, index, || !partition.is_removed());
        }
        Ok(is_switched)
    }

    /// Deletes the copy of an abandoned move, and the checkpoint entry that the move may have left in `target`.
    pub(crate) fn abandon_copy(&self, partition: &Partition, mut copy: LogCopy, target: &Path) {
        let Some(dir) = self.dir_at(target).ok().filter(|_| !copy.may_be_only_log()) else { return };
        // Otherwise the entry may belong to a new replica of the same name.
        let is_current = || !partition.is_removed() && self.failure_reason(partition).is_none();
        dir.forget_if(&partition.name, partition.index, is_current);
        log_cleanup_failure(copy.delete());
    }

    /// Cleans up after the moves and rebuilds of earlier runs. Must be called before any log is opened.
    pub fn with_relocations_resolved(mut self, data_dir: &Path) -> Self {
        self.rebuilt_dir = Some(data_dir.join(REBUILT_DIR));
        for dir in self.usable().filter(|_| self.dirs.len() > 1) {
            drop(dir.files.create_future()); // later, the disk may be too full for that
        }
        for resolve in [Self::resolve_futures, Self::resolve_rebuilds] {
            self.dirs.iter().for_each(|dir| _ = resolve(&self, dir));
        }
        self
    }

    /// Returns the usable directories that have a log of a partition, each with the log's topic id.
    fn find_logs(&self, name: &str, index: PartitionIndex) -> Option<Vec<(&Dir, TopicId)>> {
        let mut logs = Vec::new();
        for dir in self.usable() {
            match Log::topic_id(&*self.world.disk, &dir.files.partition_path(name, index)) {
                Err(LogError::Malformed { .. }) => return None, // the replica stays offline until it is repaired
                result => logs.extend(fail_on_error(dir, result)?.map(|topic| (dir, topic))),
            }
        }
        Some(logs)
    }

    /// Finishes the moves that were interrupted during their switch, and deletes the copies of all others. A complete
    /// copy is kept for as long as it is unknown whether the partition has a log.
    fn resolve_futures(&self, dir: &Dir) -> Option<()> {
        let futures = dir.failure_reason().is_none().then(|| dir.files.futures())?;
        for PartitionDirEntry { path, topic, partition } in fail_on_error(dir, futures)? {
            let id = fail_on_error(dir, Log::topic_id(&*self.world.disk, &path))?;
            let Some(logs) = self.find_logs(&topic, partition) else { continue };
            if id.is_none_or(|id| logs.iter().any(|(_, found)| *found == id)) {
                fail_on_error(dir, dir.files.delete_future(&path))?;
                warn!(event = "log_move.interrupted", topic, %partition, "deleted a copy that a move has left behind");
            } else if !self.any_failed() {
                fail_on_error(dir, dir.files.install_future(&path, &dir.files.partition_path(&topic, partition)))?;
                info!(event = "log_move.recovered", topic, %partition, "restored a log that a crash left in a move");
            }
        }
        Some(())
    }

    fn markers_of(&self, dir: &Dir) -> Option<PathBuf> {
        Some(self.rebuilt_dir.as_ref()?.join(dir.id?.to_string()))
    }

    /// Leaves one log for each replica that was rebuilt after `dir` failed.
    fn resolve_rebuilds(&self, dir: &Dir) -> Option<()> {
        let (disk, markers) = (&self.world.disk, self.markers_of(dir)?);
        let rebuilt = match LogDir::new(Arc::clone(disk), &markers).partitions() {
            Err(LogError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => return None,
            result => fail_on_error(dir, result)?,
        };
        let mut is_resolved = true;
        for PartitionDirEntry { topic, partition, .. } in rebuilt {
            is_resolved &= self.archive_shorter_logs(dir, &topic, partition).is_some();
            if dir.failure_reason().is_some() {
                dir.track(&topic, partition);
            }
        }
        if is_resolved && !self.any_failed() {
            drop(disk.remove_dir(&markers)); // a remaining marker only repeats the comparison
        }
        Some(())
    }

    /// Compares the logs of a replica, and archives all but the one that is furthest ahead. That is the old log in
    /// `repaired` only if the rebuild had not caught up with it.
    fn archive_shorter_logs(&self, repaired: &Dir, name: &str, index: PartitionIndex) -> Option<()> {
        let mut logs = self.find_logs(name, index)?;
        let (_, topic) = *logs.iter().find(|(dir, _)| std::ptr::eq(*dir, repaired)).unwrap_or(logs.first()?);
        logs.retain(|(_, other)| *other == topic);
        let mut ranked = Vec::new();
        for (dir, _) in logs.iter().filter(|_| logs.len() > 1) {
            let (end, _) = fail_on_error(dir, dir.files.inspect(&dir.files.partition_path(name, index)))?;
            ranked.push(((Reverse(end), std::ptr::eq(*dir, repaired)), dir));
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        for (_, dir) in ranked.into_iter().skip(1) {
            let path = fail_on_error(dir, dir.files.archive_partition(name, index))?;
            dir.forget(name, index);
            let path = path.display();
            warn!(event = "partition.log_archived", %path, "archived the shorter log of a replica that was rebuilt");
        }
        Some(())
    }

    pub(super) fn rebuilds(&self) -> MutexGuard<'_, Rebuilds> {
        self.rebuilds.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Chooses a new directory for each of the replicas in a failed one, if there is room. Blocks on disk I/O.
    pub(crate) fn plan_rebuilds(&self, failed: &Path, partitions: &[Arc<Partition>]) {
        let Some(from) = self.dirs.iter().position(|dir| dir.files.path() == failed) else { return };
        let targets = self.dirs.iter().enumerate().filter(|(_, dir)| dir.failure_reason().is_none());
        let mut spare: Vec<_> = targets.filter_map(|(to, dir)| Some((self.spare_bytes(dir).ok()?, to))).collect();
        let mut lost: Vec<_> =
            partitions.iter().filter(|it| *it.log_dir() == *failed).map(|it| (it.size(), it)).collect();
        lost.sort_by_key(|(size, _)| Reverse(*size));
        let mut skipped = 0;
        for (size, partition) in lost {
            let Some((free, to)) = spare.iter_mut().max().filter(|(free, _)| *free > size) else {
                skipped += 1;
                continue;
            };
            *free -= size;
            let rebuild = Rebuild { from, to: *to, is_started: false };
            self.rebuilds().insert((partition.name.to_string(), partition.index), rebuild);
        }
        if skipped > 0 && !self.all_failed() {
            warn!(
                event = "log_dir.rebuild_skipped",
                replicas = skipped,
                "the other log directories have no room for some replicas of the failed one, which stay offline"
            );
        }
    }

    /// Allows a replica of a failed directory to get an empty log in another one, if that is planned. Returns whether
    /// it is. The replica must be marked as offline in the metadata. Blocks on disk I/O.
    pub(crate) fn start_rebuild(&self, name: &str, index: PartitionIndex) -> Result<bool, PartitionError> {
        let (disk, key) = (&self.world.disk, (name.to_owned(), index));
        let Some(rebuild) = self.rebuilds().get(&key).copied() else { return Ok(false) };
        let Some(markers) = self.markers_of(&self.dirs[rebuild.from]) else { return Ok(false) };
        if !rebuild.is_started {
            let marker = markers.join(format!("{name}-{index}"));
            let sync = |()| markers.ancestors().take(3).try_for_each(|it| disk.sync_dir(it));
            disk.create_dir(&marker).and_then(sync).map_err(|source| LogError::Io { path: marker, source })?;
            self.rebuilds().entry(key).and_modify(|rebuild| rebuild.is_started = true);
            info!(event = "partition.rebuilding", topic = name, partition = %index, "rebuilding a replica");
        }
        Ok(true)
    }

    /// Returns the directory in which a replica is to be rebuilt.
    pub(super) fn rebuild_target(&self, name: &str, index: PartitionIndex) -> Option<&Dir> {
        let rebuild = self.rebuilds().get(&(name.to_owned(), index)).copied().filter(|rebuild| rebuild.is_started)?;
        Some(&self.dirs[rebuild.to]).filter(|dir| dir.failure_reason().is_none())
    }

    /// Returns whether a failed directory has a log of the partition, which may be longer than the rebuilt one.
    pub(crate) fn has_failed_log(&self, name: &str, index: PartitionIndex) -> bool {
        self.dirs.iter().any(|dir| dir.failure_reason().is_some() && dir.entry(name, index).is_some())
    }

    /// Returns a directory whose volume has been unmounted or replaced, unless it is the last one. Blocks on disk I/O.
    pub(crate) fn find_missing(&self) -> Option<(&Path, LogError)> {
        self.usable().nth(1)?;
        self.usable().find_map(|dir| Some((dir.files.path(), dir.check_present().err()?)))
    }
}

/// Marks a directory as failed if an operation on it failed during startup.
fn fail_on_error<T>(dir: &Dir, result: Result<T, LogError>) -> Option<T> {
    let fail = |error: &LogError| {
        dir.fail(&error.to_string());
        error!(event = "log_dir.cleanup_failed", %error,
            "failed to clean up after moving or rebuilding a replica; fix the directory and restart the broker");
    };
    result.inspect_err(fail).ok()
}

fn log_cleanup_failure(result: Result<(), LogError>) {
    if let Err(error) = result {
        warn!(event = "log_move.cleanup_failed", %error, "failed to delete an unused copy of a replica");
    }
}
