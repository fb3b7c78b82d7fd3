//! Manages this node's log directories and the copies of logs in them.
//!
//! If a log directory fails, at startup or later, the node continues with the others. The invariants are:
//!
//! - Every directory that is named like a partition has one entry in the catalog, which its manifest identifies.
//! - A copy is moved or deleted only as `copies::classify` decides, and only while it has no user.
//! - A checkpoint never claims more than is durable, and marks a log as open before the log is written to.
//! - No change to a disk begins after its last checkpoint of a run, because its gate is closed with that checkpoint.
//! - A method that blocks on disk I/O touches only one disk, except while the broker starts or stops.

mod catalog;
mod checkpoint;
mod cordon;
mod dir;
mod expiry;
mod last_run;
mod open;
mod relocation;
mod saved_ids;
mod scan;
mod settle;
mod space_trend;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};

use tokio::sync::watch;
use tracing::warn;

use super::copies::{self, Access, Assignment, CopyInfo, Disposition, PartitionKey};
use super::relocation_state::LogMove;
use crate::base::disk::DiskSpace;
use crate::base::ids::{BootstrapId, ClusterIdentity, DirectoryId, LogState, NodeId, Offset, RecoveryId, TopicId};
use crate::base::sync::Mutex;
use crate::base::world::World;
use crate::log::{DirMeta, DiskStats, EndEstimate, LastShutdown, LogError};
use crate::metadata::Image;
use crate::metadata::nodes::Strays;
use crate::metadata::saved_start::{SavedStart, SavedStarts};
use crate::partition::{Partition, PartitionError};
use catalog::{Catalog, CopyId, Entry, Place, SavedOffsets, User};
pub use catalog::{CompactionLimit, DiskIndex};
use checkpoint::RunStamp;
pub(crate) use cordon::DiskContents;
pub(crate) use dir::Dir;
pub use last_run::PreviousRun;
pub use open::{OpenError, OpenOutcome, OpenRequest};
pub use relocation::Relocation;
pub use saved_ids::{MissingLogDir, check_for_missing_log_dirs};
pub(crate) use settle::KeptSizes;

/// The node that owns the log directories, and what it remembers of its last run.
pub struct LogDirsOwner {
    /// The contents of `meta.properties` for a new directory, apart from the directory's id.
    pub meta: DirMeta,
    pub cluster: ClusterIdentity,
    /// The node's data directory, which holds the record of the last run and the ids of the log directories.
    pub data_dir: PathBuf,
    pub previous_run: PreviousRun,
    /// Whether the node has `dohle.remote.url`.
    pub has_remote_store: bool,
}

/// All log directories of a node.
pub struct LogDirs {
    world: World,
    me: NodeId,
    bootstrap: BootstrapId,
    recovery: RecoveryId,
    data_dir: PathBuf,
    dirs: Vec<Dir>,
    previous_run: PreviousRun,
    /// Whether a directory of the last run is no longer among `dirs`.
    has_lost_disk: bool,
    has_found_checkpoint: bool,
    catalog: Mutex<Catalog>,
    /// This run, as the checkpoints record it. Its epoch is 0 until the run has begun.
    stamp: Mutex<RunStamp>,
    session_lock: Mutex<()>,
    /// The number of copies that this run has created.
    created: AtomicU64,
    /// The copies that are kept although the metadata does not list them. `None` until the logs have been loaded.
    strays: watch::Sender<Option<Arc<Strays>>>,
    kept: Mutex<settle::Kept>,
    /// The directories in which a call has exceeded its deadline and has not returned yet.
    stalled: watch::Sender<BTreeSet<PathBuf>>,
    /// The entries of `cordoned.log.dirs` that are in effect.
    cordon_entries: Mutex<Vec<String>>,
}

/// The disk usage and partitions of one log directory.
pub(crate) struct LogDirReport {
    pub path: PathBuf,
    /// The free and total disk space, or `None` if the directory has failed or its space could not be read.
    pub space: Option<DiskSpace>,
    pub partitions: Vec<Arc<Partition>>,
    /// The replicas that are moving to this directory.
    pub incoming: Vec<LogMove>,
    pub is_cordoned: bool,
}

/// The failure, the stall and the space of one log directory, from which findings are derived.
pub(crate) struct DiskCondition {
    pub path: Arc<Path>,
    pub id: Option<DirectoryId>,
    /// The reason that the directory failed, if it has.
    pub failure: Option<Arc<str>>,
    pub is_stalled: bool,
    pub is_cordoned: bool,
    pub space: Option<DiskSpace>,
    pub growth_bytes_per_second: u64,
}

/// The health and the I/O statistics of one log directory.
pub(crate) struct DiskStatus {
    pub path: Arc<Path>,
    pub is_stalled: bool,
    pub stats: DiskStats,
    pub is_failed: bool,
    /// The space as last measured, or `None` if the directory has failed or its space is unknown.
    pub space: Option<DiskSpace>,
}

impl LogDirs {
    /// Opens or creates the log directories, at least one of which must be readable, and finds the logs in them.
    /// Blocks on disk I/O.
    pub fn open(world: &World, paths: &[PathBuf], owner: LogDirsOwner) -> Result<Self, LogError> {
        let LogDirsOwner { meta, cluster, data_dir, previous_run, has_remote_store } = owner;
        let saved_ids = saved_ids::read_any(&*world.disk, &data_dir, paths);
        let (mut dirs, mut disks) = read_disks(world, paths, &meta)?;

        let origin = ClusterIdentity { recovery: RecoveryId::default(), ..cluster };
        let mut stamp = RunStamp { cluster: origin.to_string(), recovery: cluster.recovery.0, ..RunStamp::default() };
        for (dir, contents) in dirs.iter_mut().zip(&disks) {
            dir.id = dir.id.or_else(|| saved_ids.get(&*dir.path).copied());
            let found = contents.run.as_ref().filter(|found| found.cluster == stamp.cluster);
            let id = dir.id.map(|id| id.to_string()).unwrap_or_default();
            dir.is_outdated = dir.is_usable() && !contents.is_new && previous_run.is_missed_by(&id, found);
            if dir.is_outdated {
                let dir = dir.path.display();
                warn!(event = "log_dir.outdated", %dir, "a log directory is out of date and may be missing records");
            }
            stamp.brokers.extend(contents.run.iter().flat_map(|run| &run.brokers));
            if let Some(found) = found.filter(|it| it.recovery == stamp.recovery)
                && found.metadata_index > stamp.metadata_index
            {
                (stamp.metadata_index, stamp.metadata_hash) = (found.metadata_index, found.metadata_hash);
            }
        }

        let log_dirs = Self {
            world: world.clone(),
            me: meta.node,
            bootstrap: meta.bootstrap,
            recovery: cluster.recovery,
            data_dir,
            previous_run,
            has_lost_disk: saved_ids.values().any(|id| dirs.iter().all(|dir| dir.id != Some(*id))),
            has_found_checkpoint: disks.iter().any(|contents| contents.run.is_some()),
            catalog: Mutex::new(scan::build_catalog(world, &dirs, &mut disks, &meta, has_remote_store)),
            dirs,
            stamp: Mutex::new(stamp),
            session_lock: Mutex::default(),
            created: AtomicU64::new(0),
            strays: watch::Sender::new(None),
            kept: Mutex::default(),
            stalled: watch::Sender::default(),
            cordon_entries: Mutex::default(),
        };
        for (disk, contents) in disks.into_iter().enumerate() {
            if let Some(bootstrap) = contents.other_bootstrap {
                log_dirs.take_over(disk, bootstrap, &contents.run.unwrap_or_default(), &meta)?;
            }
        }
        log_dirs.limit_open_files();
        log_dirs.inspect_rivals();
        Ok(log_dirs)
    }

    /// Claims a disk that another bootstrap of the cluster has used. Its logs keep a note of their origin, because the
    /// current metadata does not describe them, even if it has adopted their topic.
    fn take_over(&self, disk: DiskIndex, origin: BootstrapId, run: &RunStamp, meta: &DirMeta) -> Result<(), LogError> {
        let text = {
            let mut catalog = self.catalog();
            let in_use = catalog.on_disk(disk).filter(|(_, entry)| entry.place == Place::Top);
            let in_use: Vec<CopyId> = in_use.map(|(id, _)| id).collect();
            in_use.into_iter().for_each(|id| catalog.update(id, |entry| entry.origin = entry.origin.or(Some(origin))));
            checkpoint::encode(
                run,
                catalog.on_disk(disk).map(|(_, entry)| entry),
                &catalog.starts_without_copy(self.bootstrap),
            )
        };
        let dir = &self.dirs[disk];
        dir.write_checkpoint(&text)?;
        dir.files.write_meta(&DirMeta { directory: dir.id.unwrap_or(meta.directory), ..meta.clone() })
    }

    /// Saves the ids of the directories for the next start. Each log directory gets a copy too, in case the data
    /// directory's volume goes missing.
    fn save_directory_ids(&self) {
        let ids = self.dirs.iter().filter_map(|dir| Some((dir.path.to_path_buf(), dir.id?))).collect();
        let disk = &*self.world.disk;
        for path in self.usable().map(|(_, dir)| &*dir.path).chain([&*self.data_dir]) {
            if ids != saved_ids::read(disk, path)
                && let Err(error) = saved_ids::write(disk, path, &ids)
            {
                warn!(event = "log_dir.id_write_failed", %error, "failed to save the log directory ids");
            }
        }
    }

    /// Gives the disks equal shares of three eighths of the open file limit. Fetches and their responses may hold
    /// another eighth (`server/kafka/transport/memory.rs`). The other half is for connections and short-lived files.
    pub(crate) fn limit_open_files(&self) {
        let Some(limit) = self.world.disk.max_open_files() else { return };
        let share = (limit / 8 * 3 / self.dirs.len()).max(1);
        self.dirs.iter().for_each(|dir| dir.gate.set_max_open_files(share));
    }

    fn catalog(&self) -> MutexGuard<'_, Catalog> {
        self.catalog.lock()
    }

    /// Returns the disposition of each copy of a partition, and lowers the state of the live one accordingly.
    fn classify(
        &self,
        catalog: &mut Catalog,
        key: PartitionKey,
        assignment: Assignment<'_>,
    ) -> Vec<(CopyId, Disposition)> {
        let (ids, infos) = self.describe_copies(catalog, key);
        let dispositions = copies::classify(&infos, assignment, self.recovery);
        for ((id, info), disposition) in ids.iter().zip(&infos).zip(&dispositions) {
            if let Disposition::Live { at_most } = *disposition
                && at_most < info.state
            {
                catalog.update(*id, |entry| entry.distrust(at_most));
            }
        }
        ids.into_iter().zip(dispositions).collect()
    }

    /// Returns the copies of a partition, and what `copies::classify` must know about each.
    fn describe_copies(&self, catalog: &Catalog, key: PartitionKey) -> (Vec<CopyId>, Vec<CopyInfo>) {
        let describe = |entry: &Entry| CopyInfo {
            generation: entry.manifest.generation.rank(),
            created_in: entry.manifest.leader_epoch,
            access: self.access_of(entry),
            is_detached: self.is_detached(entry),
            has_other_user: entry.manifest.other_user(self.bootstrap).is_some(),
            needs_recovery: catalog.recalled_start(key, self.bootstrap).needs_recovery(),
            is_stray: entry.place == Place::Stray,
            is_superseded: entry.is_superseded,
            state: entry.state,
            end: entry.end,
        };
        catalog.of(key).map(|(id, entry)| (id, describe(entry))).unzip()
    }

    fn access_of(&self, entry: &Entry) -> Access {
        match entry.user {
            _ if entry.place == Place::Gone => Access::Gone,
            _ if !self.dirs[entry.disk].is_usable() => Access::Unreadable,
            User::Opener | User::Replica(_) => Access::Open,
            User::None | User::Mover => Access::Closed,
        }
    }

    fn is_detached(&self, entry: &Entry) -> bool {
        entry.origin.map_or(entry.place == Place::Stray, |origin| origin != self.bootstrap)
    }

    pub(crate) fn dirs(&self) -> &[Dir] {
        &self.dirs
    }

    fn usable(&self) -> impl Iterator<Item = (DiskIndex, &Dir)> {
        self.dirs.iter().enumerate().filter(|(_, dir)| dir.is_usable())
    }

    /// Returns the disk that holds an open replica. Does not take the partition lock.
    pub fn disk_of(&self, partition: &Partition) -> DiskIndex {
        if self.dirs.len() == 1 {
            return 0;
        }
        self.disk_at(&partition.log_dir()).expect("every partition should be in one of the log directories")
    }

    pub fn disk_at(&self, path: &Path) -> Option<DiskIndex> {
        self.dirs.iter().position(|dir| *dir.path == *path)
    }

    /// Returns the ids of all log directories, including failed ones whose id is known.
    pub fn ids(&self) -> impl Iterator<Item = DirectoryId> {
        self.dirs.iter().filter_map(|dir| dir.id)
    }

    /// Returns the total size of the usable disks, assuming that each log directory is on a separate disk.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.dirs.iter().filter_map(Dir::space).map(|space| space.total).fold(0, u64::saturating_add)
    }

    pub fn failed_count(&self) -> usize {
        self.dirs.len() - self.usable().count()
    }

    pub fn all_failed(&self) -> bool {
        self.usable().next().is_none()
    }

    /// Marks a log directory as failed. Returns false if it had already failed, or has been closed.
    pub fn fail(&self, disk: DiskIndex, reason: &str) -> bool {
        self.set_stalled(disk, false);
        self.dirs[disk].fail(reason)
    }

    /// Returns the reason that a partition's log directory failed, if it has.
    pub fn failure_reason(&self, partition: &Partition) -> Option<&Arc<str>> {
        self.dirs[self.disk_of(partition)].failure_reason()
    }

    /// Records whether a disk is stalled. Returns whether that is a change.
    pub(crate) fn set_stalled(&self, disk: DiskIndex, is_stalled: bool) -> bool {
        let path = &*self.dirs[disk].path;
        self.stalled.send_if_modified(|stalled| match is_stalled {
            true => stalled.insert(path.to_path_buf()),
            false => stalled.remove(path),
        })
    }

    pub(crate) fn is_stalled(&self, disk: DiskIndex) -> bool {
        self.stalled.borrow().contains(&*self.dirs[disk].path)
    }

    /// Returns whether a call has exceeded its deadline and has not returned, even in a directory that has failed.
    pub(crate) fn has_hung_call(&self) -> bool {
        self.dirs.iter().any(|dir| dir.has_hung_call.load(Ordering::Relaxed))
    }

    pub(crate) fn watch_stalled(&self) -> watch::Receiver<BTreeSet<PathBuf>> {
        self.stalled.subscribe()
    }

    /// Returns the partitions that have a copy on any disk, or only those of `topic`.
    pub fn keys(&self, topic: Option<TopicId>) -> BTreeSet<PartitionKey> {
        let catalog = self.catalog();
        match topic {
            Some(topic) => catalog.keys_of(topic).collect(),
            None => catalog.iter().map(|(id, _)| id.0).collect(),
        }
    }

    /// Returns the number of copies on all disks.
    pub(crate) fn copy_count(&self) -> usize {
        let catalog = self.catalog();
        (0..self.dirs.len()).map(|disk| catalog.count(disk)).sum()
    }

    /// Returns the partitions whose copies on `disk` have the directory name that the log of `key` needs.
    pub(crate) fn find_name_holders(&self, disk: DiskIndex, image: &Image, key: PartitionKey) -> Vec<PartitionKey> {
        let Some(topic) = image.topics().get(key.0) else { return Vec::new() };
        self.catalog().named(disk, &topic.name, key.1).map(|id| id.0).collect()
    }

    pub(crate) fn has_copy(&self, key: PartitionKey) -> bool {
        self.catalog().of(key).next().is_some()
    }

    /// Returns the usable disks that have files of a partition.
    pub(crate) fn disks_with(&self, key: PartitionKey) -> Vec<DiskIndex> {
        let catalog = self.catalog();
        let with_files = catalog.of(key).filter(|(_, entry)| entry.place != Place::Gone);
        with_files.map(|(_, entry)| entry.disk).filter(|disk| self.dirs[*disk].is_usable()).collect()
    }

    /// Returns the open replicas on a disk.
    pub(crate) fn replicas_on(&self, disk: DiskIndex) -> Vec<Arc<Partition>> {
        self.catalog().on_disk(disk).filter_map(|(_, entry)| entry.replica().cloned()).collect()
    }

    /// Returns the partitions whose copy on a disk is open, is being opened, or takes part in a move.
    pub(crate) fn keys_in_use(&self, disk: DiskIndex) -> Vec<PartitionKey> {
        self.catalog().on_disk(disk).filter(|(_, entry)| !entry.is_free()).map(|(id, _)| id.0).collect()
    }

    /// Returns the starts that the checkpoints had at startup and that `image` may lack. Forgets obsolete ones.
    pub(crate) fn review_recalled_starts(&self, image: &Image) -> SavedStarts {
        let review = |(key, origin): (PartitionKey, BootstrapId), mut start: SavedStart| {
            // Another bootstrap has its own directory in the store, and may have used the same epochs and offsets for
            // other records. Its starts are only kept, in case an operator restores its metadata.
            if origin != self.bootstrap {
                return Some(start);
            }
            if start.needs_recovery() {
                // A report reaches no leader once the partition has had its election.
                let partition = image.topic_or_restorable(key.0).and_then(|topic| topic.partition(key.1));
                if partition.is_some_and(|partition| !partition.state.awaits_recovery) {
                    return Some(start);
                }
                start.outdated_before = image.applied();
            }
            image.may_lack_start(key).then_some(start)
        };

        // A client chooses the number of partitions, so they are visited without the lock.
        let mut recalled = self.catalog().recalled_starts();
        if recalled.iter().any(|(key, start)| review(*key, *start) != Some(*start)) {
            let kept = recalled.iter().filter_map(|(key, start)| Some((*key, review(*key, *start)?)));
            recalled = Arc::new(kept.collect());
            self.catalog().set_recalled_starts(Arc::clone(&recalled));
        }
        let own = recalled.iter().filter(|((_, origin), _)| *origin == self.bootstrap);
        let needed = own.filter(|(_, start)| !start.needs_recovery());
        needed.map(|((key, _), start)| (*key, *start)).collect()
    }

    /// Returns the state to report for an open replica's log. Takes the partition lock.
    pub fn state_of(&self, partition: &Partition) -> LogState {
        // A reset reaches the catalog after it has begun and before it ends, so ask the partition first.
        let is_being_emptied = partition.is_being_emptied();
        let catalog = self.catalog();
        let Some((id, entry)) = catalog.used_by(partition) else { return LogState::Unreadable };
        let has_unreadable_copy = catalog.of(id.0).any(|(_, other)| self.access_of(other) == Access::Unreadable);
        let may_have_unreadable_copy = has_unreadable_copy || self.dirs.iter().any(|dir| dir.is_unscanned);
        let state = if is_being_emptied { LogState::Missing } else { entry.state };
        // A log that replaces one on a failed disk says nothing about the old one, until it has rejoined the ISR.
        match state {
            LogState::Missing if may_have_unreadable_copy => LogState::Unreadable,
            LogState::Truncated if has_unreadable_copy => LogState::Unreadable,
            state => state,
        }
    }

    /// Records that an open replica is in the ISR, so that its log has every committed record unless it is damaged.
    pub fn mark_intact(&self, partition: &Partition) {
        let mut catalog = self.catalog();
        let Some((id, entry)) = catalog.used_by(partition) else { return };
        if entry.state == LogState::Intact || entry.is_damaged {
            return;
        }
        // Until the checkpoint is written, a crash would bring back the old state and could delay an election.
        self.dirs[entry.disk].checkpoint_due.notify_one();
        catalog.update(id, |entry| entry.state = LogState::Intact);
    }

    /// Records whether an open replica is damaged, and how much room its replacement needs. Takes the partition lock.
    ///
    /// A log that is readable again stays distrusted until it is seen in the ISR.
    pub(crate) fn update_damage(&self, partition: &Partition) {
        let bytes = partition.size();
        self.update_used(partition, |entry| {
            entry.is_damaged = partition.is_damaged();
            entry.bytes = entry.is_damaged.then_some(bytes);
            entry.distrust(LogState::Truncated);
        });
    }

    /// Records the size of a replica that is waiting to be closed, because `review` must not take its lock.
    pub(crate) fn note_size(&self, partition: &Partition) {
        let bytes = partition.size();
        self.update_used(partition, |entry| entry.bytes = Some(bytes));
    }

    fn update_used(&self, partition: &Partition, change: impl FnOnce(&mut Entry)) {
        let mut catalog = self.catalog();
        if let Some((id, _)) = catalog.used_by(partition) {
            catalog.update(id, change);
        }
    }

    /// Flushes and closes a replica's log, so that it needs no recovery. Blocks on disk I/O.
    pub fn close(&self, partition: &Arc<Partition>) -> Result<(), PartitionError> {
        // A second close would fail, and that would look like a loss of records.
        let _guard = self.dirs[self.disk_of(partition)].close_lock.lock();
        let shutdown = self.catalog().used_by(partition).map(|(_, entry)| entry.shutdown);
        if shutdown == Some(LastShutdown::CleanStop) {
            return Ok(());
        }

        let closed = partition.close();
        let offsets = SavedOffsets::of(partition);
        self.update_used(partition, |entry| {
            entry.offsets = offsets;
            match &closed {
                Ok(()) => (entry.shutdown, entry.may_be_open) = (LastShutdown::CleanStop, false),
                // The kernel may have dropped the records that it failed to write.
                Err(PartitionError::Storage(_)) => {
                    entry.shutdown = LastShutdown::MissedSync;
                    entry.distrust(LogState::Truncated);
                }
                Err(_) => {}
            }
        });
        closed
    }

    /// Closes the logs on all disks that respond, and ends the run. Blocks on disk I/O.
    pub fn close_all(&self) {
        let mut disks: Vec<_> = self.usable().filter(|(disk, _)| !self.is_stalled(*disk)).collect();
        // A slow disk may have hung before its deadline. It goes last, so that the others are done by then.
        disks.sort_by_key(|(_, dir)| dir.is_slow.load(Ordering::Relaxed));
        let mut previous = None;
        for (disk, _) in disks {
            if let Some(done) = previous.replace(disk) {
                drop(self.write_checkpoint(done)); // ending the run writes it again, and reports an error
            }
            for partition in self.replicas_on(disk).iter().filter(|partition| !partition.is_removed()) {
                if let Err(error) = self.close(partition) {
                    let topic = &partition.name;
                    let index = partition.index;
                    warn!(event = "log.close_failed", %topic, partition = %index, %error, "failed to close a log");
                }
            }
        }
        self.end_run();
    }

    /// Returns whether the run is ending or has ended, so that changes are rejected although the disks are healthy.
    pub(crate) fn is_closed(&self) -> bool {
        self.dirs.iter().any(|dir| dir.gate.is_closed())
    }

    /// Ends a replica's use of its copy. The replica can no longer touch the files. Waits for its running disk calls,
    /// unless its disk has failed.
    pub fn release(&self, partition: &Partition) {
        partition.mark_removed();
        if self.failure_reason(partition).is_none() {
            partition.wait_for_disk_calls();
        }
        let end = EndEstimate::exactly(partition.end_with_epoch());
        let bytes = partition.size();
        self.update_used(partition, |entry| {
            (entry.user, entry.end, entry.bytes) = (User::None, Some(end), Some(bytes))
        });
    }

    /// Writes a disk's checkpoint, with the current offsets of all its open replicas. Blocks on disk I/O.
    pub fn checkpoint_all(&self, disk: DiskIndex) -> Result<(), LogError> {
        let is_rebuilding = |(_, entry): (_, &Entry)| entry.state == LogState::Missing && !entry.is_free();
        if !self.catalog().on_disk(disk).any(is_rebuilding) {
            self.dirs[disk].promised_bytes.store(0, Ordering::Relaxed);
        }
        self.checkpoint(disk, self.replicas_on(disk).iter())
    }

    /// Writes a disk's checkpoint, with the current offsets of those `partitions` that are on it. Blocks on disk I/O.
    pub fn checkpoint<'a>(
        &self,
        disk: DiskIndex,
        partitions: impl Iterator<Item = &'a Arc<Partition>>,
    ) -> Result<(), LogError> {
        let guard = self.dirs[disk].lock_checkpoint();
        for partition in partitions {
            let offsets = SavedOffsets::of(partition);
            // Once a log is removed, its flush reports success without syncing.
            if partition.is_removed() {
                continue;
            }
            self.distrust_if_emptied(partition); // after the offsets are read, because a reset can begin at any time
            let mut catalog = self.catalog();
            if let Some((id, entry)) = catalog.used_by(partition)
                && entry.disk == disk
                && entry.offsets != offsets
                && entry.shutdown != LastShutdown::CleanStop
            {
                catalog.update(id, |entry| entry.offsets = offsets);
            }
        }
        self.write_locked(disk, &guard)
    }

    /// Makes sure that a disk's checkpoint has what a compaction pass needs: a limit of at least `needed`, and the
    /// partition's note of the compaction. Blocks on disk I/O.
    ///
    /// A write costs as much for one replica as for all, so it includes all. Later calls for other replicas then need
    /// no write, if their records were flushed before this one.
    pub fn checkpoint_through(&self, disk: DiskIndex, partition: &Partition, needed: Offset) -> Result<(), LogError> {
        // The catalog is read first. If it is ahead of the file, the next call waits for the write or sees it fail.
        let index = partition.saved_start().outdated_before;
        let saved_index = self.catalog().used_by(partition).map(|(_, entry)| entry.offsets.start.outdated_before);
        let has_note = saved_index == Some(index);
        if has_note && self.compaction_limit(disk, partition).is_some_and(|saved| saved.until >= needed) {
            return self.dirs[disk].check_usable();
        }
        self.checkpoint(disk, self.replicas_on(disk).iter())
    }

    /// Returns how far a disk's checkpoint file allows the compaction of an open replica on that disk. Waits for a
    /// checkpoint that is being written.
    pub fn compaction_limit(&self, disk: DiskIndex, partition: &Partition) -> Option<CompactionLimit> {
        let dir = &self.dirs[disk];
        let _guard = dir.lock_checkpoint();
        let id = self.catalog().used_by(partition).filter(|(_, entry)| entry.disk == disk).map(|(id, _)| id)?;
        let saved = dir.compaction_limits.lock();
        let position = saved.binary_search_by_key(&id, |(copy, _)| *copy).ok()?;
        Some(saved[position].1)
    }

    /// Writes a disk's checkpoint if it has changed. On success, all earlier changes are durable.
    fn write_checkpoint(&self, disk: DiskIndex) -> Result<(), LogError> {
        self.checkpoint(disk, std::iter::empty())
    }

    fn write_locked(&self, disk: DiskIndex, _guard: &MutexGuard<'_, ()>) -> Result<(), LogError> {
        let dir = &self.dirs[disk];
        dir.check_usable()?;
        let mut catalog = self.catalog();
        if !catalog.take_dirty(disk) {
            return Ok(());
        }
        let entries: Vec<(CopyId, Entry)> = catalog.on_disk(disk).map(|(id, entry)| (id, entry.clone())).collect();
        let starts = catalog.starts_without_copy(self.bootstrap);
        drop(catalog);

        let stamp = self.stamp().clone();
        let text = checkpoint::encode(&stamp, entries.iter().map(|(_, entry)| entry), &starts);
        dir.compaction_limits.lock().clear();
        dir.write_checkpoint(&text).inspect_err(|_| self.catalog().mark_dirty(disk))?;
        dir.compaction_limits.lock().extend(entries.iter().map(|(id, entry)| (*id, entry.offsets.compaction_limit())));
        Ok(())
    }

    /// Durably lowers a partition's recovery point and high watermark to `to`. Call this before truncating it there.
    pub fn lower_recovery_point(&self, partition: &Partition, to: Offset) -> Result<(), LogError> {
        if partition.has_epoch_from(to) {
            self.expect_missed_sync(partition);
        }
        self.change_offsets(partition, |offsets| {
            // The truncation may rebuild the producer state from the log start. If a crash brought earlier records
            // back, the aborts that follow would not cover them.
            let current = SavedOffsets::of(partition);
            if current.log_start > offsets.log_start {
                *offsets = current;
            }
            offsets.high_watermark = offsets.high_watermark.min(to);
            offsets.lower_recovery_point(to);
        })
    }

    /// Durably checkpoints `start` as a partition's log start offset. Must be called before resetting the log.
    pub fn reset_log_start(&self, partition: &Partition, start: Offset) -> Result<(), LogError> {
        self.distrust_if_emptied(partition);
        self.expect_missed_sync(partition);
        self.change_offsets(partition, |offsets| {
            offsets.high_watermark = offsets.high_watermark.min(start);
            offsets.lower_recovery_point(Offset(0));
            offsets.log_start = start;
        })
    }

    /// Marks a log as missing if it is being emptied. This must precede every checkpoint of the reset's offsets, with
    /// which a recovery may discard the records. Takes the partition lock.
    ///
    /// The replica may be in the ELR. If its log still counted as intact, it would be elected without any records when
    /// the leader fails before the copy is done.
    fn distrust_if_emptied(&self, partition: &Partition) {
        if partition.is_being_emptied() {
            self.update_used(partition, |entry| entry.distrust(LogState::Missing));
        }
    }

    /// Makes the next recovery sync a log that is about to lose a leader epoch, in case the process dies before it has
    /// synced that change itself. Records of an older epoch can then follow, and if a power loss brought the removed
    /// records back behind them, the log would look valid.
    fn expect_missed_sync(&self, partition: &Partition) {
        self.update_used(partition, |entry| {
            if entry.shutdown == LastShutdown::Crash {
                entry.shutdown = LastShutdown::MissedSync;
            }
        });
    }

    /// Changes and writes a partition's offsets. The caller holds its flush lock, so the log cannot be moved.
    fn change_offsets(&self, partition: &Partition, change: impl FnOnce(&mut SavedOffsets)) -> Result<(), LogError> {
        let disk = self.disk_of(partition);
        let guard = self.dirs[disk].lock_checkpoint();
        let saved = self.catalog().used_by(partition).map(|(_, entry)| entry.offsets);
        let Some(before) = saved.filter(|_| !partition.is_removed()) else { return Ok(()) };
        let mut after = before;
        change(&mut after);
        // Most truncations are above all saved offsets. They must not each rewrite the checkpoint after a failover.
        if after != before {
            (after.txn_indexes, _) = partition.summarize(after.log_start..after.recovery_point);
            self.update_used(partition, |entry| entry.offsets = after);
        }
        // After an error the log stays as it is, so a later checkpoint must not say that it was reset.
        self.write_locked(disk, &guard).inspect_err(|_| self.update_used(partition, |entry| entry.offsets = before))
    }

    /// Copies a partition's records from offset `from` on to a new directory, and returns that directory.
    pub(crate) fn save_records(&self, partition: &Partition, from: Offset) -> Result<PathBuf, LogError> {
        let files = &self.dirs[self.disk_of(partition)].files;
        files.save_records(&partition.name, partition.index, from, self.world.entropy.uuid())
    }

    pub(crate) fn conditions(&self) -> Vec<DiskCondition> {
        let condition = |(disk, dir): (DiskIndex, &Dir)| DiskCondition {
            path: Arc::clone(&dir.path),
            id: dir.id,
            failure: dir.failure_reason().cloned(),
            is_stalled: self.is_stalled(disk),
            is_cordoned: dir.is_cordoned(),
            space: dir.space(),
            growth_bytes_per_second: dir.space_trend.lock().growth(),
        };
        self.dirs.iter().enumerate().map(condition).collect()
    }

    /// Describes each log directory, listing those of `partitions` that it holds.
    pub(crate) fn report(&self, partitions: &[Arc<Partition>], moves: &[LogMove]) -> Vec<LogDirReport> {
        let mut by_disk: BTreeMap<DiskIndex, Vec<Arc<Partition>>> = BTreeMap::new();
        for partition in partitions {
            by_disk.entry(self.disk_of(partition)).or_default().push(Arc::clone(partition));
        }
        let report = |(disk, dir): (DiskIndex, &Dir)| LogDirReport {
            path: dir.path.to_path_buf(),
            space: dir.space(),
            partitions: by_disk.remove(&disk).unwrap_or_default(),
            incoming: moves.iter().filter(|it| it.target == dir.path).cloned().collect(),
            is_cordoned: dir.is_cordoned(),
        };
        self.dirs.iter().enumerate().map(report).collect()
    }

    pub(crate) fn statuses(&self) -> Vec<DiskStatus> {
        let status = |(disk, dir): (DiskIndex, &Dir)| DiskStatus {
            path: Arc::clone(&dir.path),
            is_stalled: self.is_stalled(disk),
            stats: dir.gate.stats(),
            is_failed: !dir.is_usable(),
            space: dir.space(),
        };
        self.dirs.iter().enumerate().map(status).collect()
    }
}

/// Returns whether an error is a fault of one disk, and not a mistake in the node's configuration.
fn concerns_only(dir: &Dir, error: &LogError) -> bool {
    match error {
        LogError::Io { .. } | LogError::NoSpace { .. } => true,
        LogError::Malformed { path, .. } => *path == dir.files.checkpoint_path(),
        _ => false,
    }
}

/// Reads every log directory. One that cannot be read is marked as failed, unless all of them are like that.
fn read_disks(
    world: &World,
    paths: &[PathBuf],
    meta: &DirMeta,
) -> Result<(Vec<Dir>, Vec<scan::DiskContents>), LogError> {
    let mut dirs = Vec::new();
    let mut disks = Vec::new();
    let mut first_failure = None;
    for (disk, path) in paths.iter().enumerate() {
        let mut dir = Dir::new(world, path);
        match scan::read_disk(world, &mut dir, disk, meta) {
            Ok(contents) => disks.push(contents),
            Err(error) if concerns_only(&dir, &error) => {
                last_run::log_open_failure(path, &error);
                dir.fail(&error.to_string());
                dir.is_unscanned = true;
                disks.push(scan::DiskContents::default());
                first_failure.get_or_insert(error);
            }
            Err(error) => return Err(error),
        }
        dirs.push(dir);
    }
    match first_failure {
        Some(error) if dirs.iter().all(|dir| dir.is_unscanned) => Err(error),
        _ => Ok((dirs, disks)),
    }
}
