//! A single log directory: its checkpointed offsets, and whether it has failed.
//!
//! A failed directory is not read or written again until a restart. When `write_if_dirty` succeeds, every earlier
//! update from any thread is durable.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use tracing::info;

use crate::base::disk::{Disk, DiskSpace, OpenMode};
use crate::base::ids::{BootstrapId, DirectoryId, Offset, PartitionIndex, TopicId};
use crate::base::limits::{MIN_FREE_BYTES, MIN_FREE_PERCENT};
use crate::base::world::World;
use crate::log::{
    CheckpointKind, DirMeta, Log, LogDir, LogError, PartitionDirEntry, PartitionOffsets, StrayOffsets, StrayOrigin,
};
use crate::partition::Partition;

pub(crate) struct Dir {
    pub files: LogDir,
    /// The directory's id. A replacement disk gets a new id. `None` if opening failed and no id was saved.
    pub id: Option<DirectoryId>,
    /// Whether the previous process left a clean shutdown marker here.
    pub was_clean: bool,
    /// The size of the disk, or 0 if it is unknown.
    pub disk_bytes: u64,
    /// Set when `entries` has changes that have not been written to the checkpoint files.
    is_dirty: AtomicBool,
    /// Whether the next checkpoint must also rewrite the record of which topic id each partition belongs to.
    are_topics_dirty: AtomicBool,
    write_lock: Mutex<()>,
    /// The new contents of `last-run.json` that are waiting to be written, if any.
    unwritten_run: Mutex<Option<String>>,
    /// The latest checkpoint entry of each partition in this directory.
    entries: Mutex<BTreeMap<DirName, CheckpointEntry>>,
    /// Removed partitions that the checkpoint files may still list.
    forgotten: Mutex<BTreeSet<DirName>>,
    /// The reason that the directory failed, if it has.
    failure: OnceLock<Arc<str>>,
}

/// The topic name and partition index that make up a partition's directory name.
type DirName = (String, PartitionIndex);

/// The checkpointed offsets of one partition.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct CheckpointEntry {
    pub high_watermark: Offset,
    pub recovery_point: Offset,
    pub log_start: Offset,
    pub cleaned_to: Offset,
    /// A shortened topic id. It reveals whether this entry belongs to a deleted topic that had the same name.
    pub topic_fingerprint: Option<Offset>,
    /// Whether the replica was set aside or its topic was deleted. The log was not closed, so it needs crash recovery.
    pub is_restored: bool,
}

impl CheckpointEntry {
    /// Returns the current offsets of an open replica.
    pub(crate) fn of(partition: &Partition) -> Self {
        let [high_watermark, recovery_point, log_start, cleaned_to] = partition.checkpoint();
        let topic_fingerprint = Some(fingerprint(partition.topic));
        Self { high_watermark, recovery_point, log_start, cleaned_to, topic_fingerprint, is_restored: false }
    }

    /// Returns whether the checkpoint shows that the log has flushed records. Even a crash cannot lose those.
    pub(crate) fn has_durable_records(&self) -> bool {
        self.recovery_point > self.log_start
    }

    /// Returns false if these offsets are known to belong to another topic with the same name.
    pub(crate) fn may_belong_to(&self, topic: TopicId) -> bool {
        self.topic_fingerprint.is_none_or(|known| known == fingerprint(topic))
    }
}

/// Returns the free space that a disk needs to not count as full.
pub(super) fn min_free_bytes(space: DiskSpace) -> u64 {
    MIN_FREE_BYTES.min(space.total / 100 * MIN_FREE_PERCENT)
}

/// Shortens a topic id to a non-negative number, so that it can be stored in the format of an offset checkpoint.
fn fingerprint(topic: TopicId) -> Offset {
    Offset(u128::from_be_bytes(topic.0.0) as i64 & i64::MAX)
}

impl Dir {
    /// Opens a log directory that belongs to the node named in `meta`. An unformatted directory is formatted first.
    pub fn open(world: &World, path: &Path, meta: &DirMeta) -> Result<Self, LogError> {
        let dir = LogDir::open(Arc::clone(&world.disk), path)?;
        let found = dir.read_meta()?;
        let other_bootstrap = found.as_ref().map(|found| found.bootstrap).filter(|found| *found != meta.bootstrap);
        let id = match found {
            None => {
                let directory = DirectoryId(world.entropy.uuid());
                dir.write_meta(&DirMeta { directory, ..meta.clone() })?;
                directory
            }
            Some(found) if found.cluster == meta.cluster && found.node == meta.node => found.directory,
            Some(_) => {
                let what =
                    "this log directory belongs to another node or cluster. If metadata was lost, see docs/recovery.md";
                return Err(LogError::Malformed { path: path.join("meta.properties"), line: 1, reason: what });
            }
        };
        dir.reserve_spare();
        let was_clean = dir.take_clean_shutdown()?.is_some();
        let entries = read_checkpoints(&dir)?;
        let disk_bytes = world.disk.space(path).map_or(0, |space| space.total);
        let dir = Self { id: Some(id), was_clean, disk_bytes, ..Self::new(dir, entries) };
        // If another bootstrap of the cluster wrote these replicas, set them aside. The current metadata does not
        // describe them, even if it has adopted their topic.
        if other_bootstrap.is_some() {
            for replica in dir.files.partitions()? {
                match Log::topic_id(&*world.disk, &replica.path) {
                    Ok(Some(topic)) => dir.set_aside(topic, &replica.topic, replica.partition, other_bootstrap)?,
                    // A replica without a valid topic id is never opened or deleted.
                    Ok(None) | Err(LogError::Malformed { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
            dir.write_if_dirty()?;
            dir.files.write_meta(&DirMeta { directory: id, ..meta.clone() })?;
        }
        dir.restore_strays_of(meta.bootstrap)?;
        Ok(dir)
    }

    /// Restores the replicas that were moved aside as unassigned and belong to the cluster identified by `bootstrap`.
    fn restore_strays_of(&self, bootstrap: BootstrapId) -> Result<(), LogError> {
        let topics = self.files.stray_topics()?;
        if topics.is_empty() {
            return Ok(());
        }
        let names_in_use: BTreeSet<DirName> =
            self.files.partitions()?.into_iter().map(|it| (it.topic, it.partition)).collect();
        for topic in topics {
            for stray in self.files.strays(topic)? {
                if self.files.stray_origin(&stray.path)?.is_some_and(|origin| origin.bootstrap == bootstrap)
                    && !names_in_use.contains(&(stray.topic.clone(), stray.partition))
                {
                    self.restore_stray(&stray, topic, &stray.topic, self.files.stray_offsets(&stray.path)?)?;
                }
            }
        }
        Ok(())
    }

    /// Sets a replica aside: moves its files and checkpointed offsets to the directory that holds unassigned replicas.
    /// `bootstrap` identifies the replica's cluster. If given, the replica is moved back on rejoining that cluster.
    pub fn set_aside(
        &self,
        topic: TopicId,
        name: &str,
        index: PartitionIndex,
        bootstrap: Option<BootstrapId>,
    ) -> Result<(), LogError> {
        let CheckpointEntry { log_start, recovery_point, high_watermark, .. } =
            self.entry(name, index).unwrap_or_default();
        let origin = bootstrap.map(|bootstrap| StrayOrigin { bootstrap, high_watermark });
        let offsets = StrayOffsets { log_start, recovery_point, high_watermark };
        let path = self.files.set_aside(topic, name, index, offsets, origin)?;
        self.forget(name, index);
        let path = path.display();
        info!(event = "partition.set_aside", %path, "set a replica aside, because its records may be needed again");
        Ok(())
    }

    /// Moves a set-aside (stray) replica back into the log directory. Checkpoints the replica's offsets first. Without
    /// its log start offset, recovery would mistake deliberately deleted segments for lost data.
    pub fn restore_stray(
        &self,
        stray: &PartitionDirEntry,
        topic: TopicId,
        name: &str,
        StrayOffsets { log_start, recovery_point, high_watermark }: StrayOffsets,
    ) -> Result<(), LogError> {
        let entry =
            CheckpointEntry { high_watermark, log_start, recovery_point, is_restored: true, ..Default::default() };
        self.update_entry(name, stray.partition, |_| Some(entry));
        self.track_topic(topic, name, stray.partition);
        self.write_if_dirty()?;
        self.files.restore_stray(stray, name)?;
        let partition = stray.partition;
        info!(event = "partition.adopted", topic = name, %partition, "moved a replica back into its log directory");
        Ok(())
    }

    /// Creates the placeholder for a log directory that failed to open.
    pub fn failed(world: &World, path: &Path, reason: &LogError) -> Self {
        let dir = Self::new(LogDir::new(Arc::clone(&world.disk), path), BTreeMap::new());
        dir.fail(&reason.to_string());
        dir
    }

    fn new(files: LogDir, entries: BTreeMap<DirName, CheckpointEntry>) -> Self {
        Self {
            files,
            id: None,
            was_clean: false,
            disk_bytes: 0,
            is_dirty: AtomicBool::new(false),
            are_topics_dirty: AtomicBool::new(false),
            write_lock: Mutex::new(()),
            unwritten_run: Mutex::default(),
            entries: Mutex::new(entries),
            forgotten: Mutex::default(),
            failure: OnceLock::new(),
        }
    }

    /// Marks the directory as failed. Returns false, and keeps the first reason, if it had already failed.
    pub fn fail(&self, reason: &str) -> bool {
        self.failure.set(reason.into()).is_ok()
    }

    pub fn failure_reason(&self) -> Option<&Arc<str>> {
        self.failure.get()
    }

    /// Fails if the path no longer leads to this directory, for example because its volume was unmounted.
    pub fn check_present(&self) -> Result<(), LogError> {
        match self.files.read_meta() {
            Ok(meta) if meta.as_ref().map(|meta| meta.directory) != self.id => {
                let source = io::Error::other("the directory was unmounted, removed or replaced");
                Err(LogError::Io { path: self.files.path().into(), source })
            }
            _ => Ok(()), // the next write finds out whether an error is permanent
        }
    }

    /// Returns whether the disk has enough free space to resume writing. Also allocates a test file, because disk
    /// statistics do not reveal an exceeded quota or a lack of inodes.
    pub fn has_free_space(&self, disk: &dyn Disk) -> io::Result<bool> {
        let space = disk.space(self.files.path())?;
        let wanted = min_free_bytes(space);
        if space.free < wanted {
            return Ok(false);
        }
        let probe = self.files.path().join("room.tmp");
        let found = disk.open(&probe, OpenMode::Create).and_then(|file| file.reserve(wanted));
        disk.remove_file(&probe)?;
        found?;
        self.files.reserve_spare();
        Ok(true)
    }

    pub fn partition_count(&self) -> usize {
        self.entries().len()
    }

    pub fn entry(&self, name: &str, index: PartitionIndex) -> Option<CheckpointEntry> {
        self.entries().get(&(name.to_owned(), index)).copied()
    }

    /// Records that a partition is in this directory, without triggering a checkpoint write.
    pub fn track(&self, name: &str, index: PartitionIndex) {
        self.entries().entry((name.to_owned(), index)).or_default();
    }

    /// Records that a partition is in this log directory, and which topic id it belongs to.
    pub fn track_topic(&self, topic: TopicId, name: &str, index: PartitionIndex) {
        let mut all = self.entries();
        let known = &mut all.entry((name.to_owned(), index)).or_default().topic_fingerprint;
        if known.replace(fingerprint(topic)) != Some(fingerprint(topic)) {
            self.are_topics_dirty.store(true, Ordering::Relaxed);
        }
    }

    /// Updates a partition's checkpoint entry, unless `change` returns `None`.
    pub fn update_entry(
        &self,
        name: &str,
        index: PartitionIndex,
        change: impl FnOnce(CheckpointEntry) -> Option<CheckpointEntry>,
    ) {
        let mut all = self.entries();
        let known = all.get(&(name.to_owned(), index)).copied();
        let Some(entry) = change(known.unwrap_or_default()) else { return };
        if known != Some(entry) {
            all.insert((name.to_owned(), index), entry);
            let is_new_topic = known.and_then(|it| it.topic_fingerprint) != entry.topic_fingerprint;
            self.are_topics_dirty.fetch_or(is_new_topic, Ordering::Relaxed);
            self.is_dirty.store(true, Ordering::Relaxed);
        }
    }

    /// Removes a partition's entry from future checkpoints.
    pub fn forget(&self, name: &str, index: PartitionIndex) {
        self.forget_if(name, index, || true);
    }

    /// Removes a partition's entry if `condition` holds. No entry can change while the condition is evaluated.
    pub fn forget_if(&self, name: &str, index: PartitionIndex, condition: impl FnOnce() -> bool) {
        let key = (name.to_owned(), index);
        let is_removed = Some(self.entries()).filter(|_| condition()).and_then(|mut all| all.remove(&key)).is_some();
        if is_removed {
            self.forgotten().insert(key);
            self.is_dirty.store(true, Ordering::Relaxed);
        }
    }

    /// Removes a partition from the checkpoint files. Skips the write if the files cannot contain the partition.
    pub fn forget_durably(&self, name: &str, index: PartitionIndex) -> Result<(), LogError> {
        self.forget(name, index);
        let may_be_listed = self.forgotten().contains(&(name.to_owned(), index));
        if may_be_listed { self.write_if_dirty() } else { Ok(()) }
    }

    fn forgotten(&self) -> MutexGuard<'_, BTreeSet<DirName>> {
        self.forgotten.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes the checkpoints if they have changed. On success, all earlier updates are durable, even if another thread
    /// wrote them.
    pub fn write_if_dirty(&self) -> Result<(), LogError> {
        let _guard = self.write_lock.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(cause) = self.failure.get() {
            return Err(LogError::Failed { dir: self.files.path().into(), cause: Arc::clone(cause) });
        }
        if self.is_dirty.swap(false, Ordering::Relaxed) {
            let written = self.write_with_spare(|| self.write());
            self.is_dirty.fetch_or(written.is_err(), Ordering::Relaxed);
            written?;
        }
        let Some(run) = self.unwritten_run().take() else { return Ok(()) };
        let written = self.write_with_spare(|| self.files.write_last_run(&run));
        written.inspect_err(|_| _ = self.unwritten_run().get_or_insert(run))
    }

    /// Sets the contents of `last-run.json`, which is written with the next checkpoint.
    pub fn set_last_run(&self, text: String) {
        *self.unwritten_run() = Some(text);
    }

    fn unwritten_run(&self) -> MutexGuard<'_, Option<String>> {
        self.unwritten_run.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `write`. If the disk is full, frees the space that was reserved for this case and retries `write`.
    fn write_with_spare(&self, write: impl Fn() -> Result<(), LogError>) -> Result<(), LogError> {
        match write() {
            Err(LogError::NoSpace { .. }) if self.files.release_spare() => {
                let written = write();
                self.files.reserve_spare();
                written
            }
            written => written,
        }
    }

    fn write(&self) -> Result<(), LogError> {
        let forgotten = self.forgotten().clone();
        let are_topics_dirty = self.are_topics_dirty.swap(false, Ordering::Relaxed);
        let entries = self.entries().clone();
        if are_topics_dirty {
            let topics = entries.iter().filter_map(|(key, entry)| Some((key.clone(), entry.topic_fingerprint?)));
            let written =
                self.files.write_checkpoint(CheckpointKind::TopicFingerprint, &PartitionOffsets(topics.collect()));
            self.are_topics_dirty.fetch_or(written.is_err(), Ordering::Relaxed);
            written?;
        }
        let column = |field: fn(&CheckpointEntry) -> Offset| {
            PartitionOffsets(entries.iter().map(|(key, entry)| (key.clone(), field(entry))).collect())
        };
        self.files.write_checkpoint(CheckpointKind::HighWatermark, &column(|entry| entry.high_watermark))?;
        self.files.write_checkpoint(CheckpointKind::RecoveryPoint, &column(|entry| entry.recovery_point))?;
        self.files.write_checkpoint(CheckpointKind::LogStart, &column(|entry| entry.log_start))?;
        self.files.write_checkpoint(CheckpointKind::Cleaned, &column(|entry| entry.cleaned_to))?;
        self.forgotten().retain(|name| !forgotten.contains(name));
        Ok(())
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<DirName, CheckpointEntry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn read_checkpoints(dir: &LogDir) -> Result<BTreeMap<DirName, CheckpointEntry>, LogError> {
    let mut all: BTreeMap<DirName, CheckpointEntry> = BTreeMap::new();
    for (key, offset) in dir.read_checkpoint(CheckpointKind::HighWatermark)?.0 {
        all.entry(key).or_default().high_watermark = offset;
    }
    for (key, offset) in dir.read_checkpoint(CheckpointKind::RecoveryPoint)?.0 {
        all.entry(key).or_default().recovery_point = offset;
    }
    for (key, offset) in dir.read_checkpoint(CheckpointKind::LogStart)?.0 {
        all.entry(key).or_default().log_start = offset;
    }
    for (key, offset) in dir.read_checkpoint(CheckpointKind::Cleaned)?.0 {
        all.entry(key).or_default().cleaned_to = offset;
    }
    for (key, fingerprint) in dir.read_checkpoint(CheckpointKind::TopicFingerprint)?.0 {
        all.entry(key).and_modify(|entry| entry.topic_fingerprint = Some(fingerprint));
    }
    Ok(all)
}
