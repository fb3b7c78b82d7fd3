//! One log dir: what its checkpoints say of the partitions in it, and whether it can be used at all.
//!
//! Invariants: a dir that failed is neither read nor written again in this run; when `write_if_behind` succeeds,
//! everything that any thread had noted before is durable.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use tracing::info;

use crate::base::disk::{Disk, Open};
use crate::base::ids::{BootstrapId, DirectoryId, Offset, PartitionIndex, TopicId};
use crate::base::limits::{ROOM_BYTES_MIN, ROOM_PERCENT_MIN};
use crate::base::world::World;
use crate::log::{
    DirMeta, Log, LogDir, LogError, Offsets, PartitionFolder, PartitionOffsets, StrayOffsets, StrayOrigin,
};

pub(super) struct Dir {
    pub files: LogDir,
    /// Its own identity: a disk that was replaced has another one. None of a dir that could not be opened, unless it is
    /// known from before.
    pub id: Option<DirectoryId>,
    /// The last run left its mark here when it had closed everything.
    pub was_clean: bool,
    /// How large its disk is; 0 if that is not known.
    pub disk_bytes: u64,
    /// The checkpoints do not say what is in `marks`.
    is_behind: AtomicBool,
    /// The topic fingerprints must be written with the next checkpoint.
    are_topics_behind: AtomicBool,
    writing: Mutex<()>,
    /// The record of this run, if it has changed since it was written.
    unwritten_run: Mutex<Option<String>>,
    /// What the checkpoints said, or were told last, of each partition here.
    marks: Mutex<BTreeMap<Name, Marks>>,
    /// Removed partitions that the checkpoint files may still list.
    forgotten: Mutex<BTreeSet<Name>>,
    /// Why it is not used any more.
    failed: OnceLock<Arc<str>>,
}

/// A partition, as its folder is called.
type Name = (String, PartitionIndex);

/// A partition's line in each of the checkpoints.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Marks {
    pub high_watermark: Offset,
    pub recovery_point: Offset,
    pub log_start: Offset,
    pub cleaned_to: Offset,
    /// Identifies the topic, because the checkpoints of a deleted topic remain if the disk is too full to rewrite them.
    pub topic_fingerprint: Option<Offset>,
    /// Set until a restored stray is opened, because it may have been set aside after a machine crash. Not stored.
    pub is_restored: bool,
}

impl Marks {
    /// Whether there is something that has been durable and must still be there.
    pub fn vouch(&self) -> bool {
        self.recovery_point > self.log_start
    }

    /// Returns false if these offsets are known to belong to another topic with the same name.
    pub fn may_belong_to(&self, topic: TopicId) -> bool {
        self.topic_fingerprint.is_none_or(|known| known == fingerprint(topic))
    }
}

/// Shortens a topic id to a non-negative number, so that it can be stored in the format of an offset checkpoint.
fn fingerprint(topic: TopicId) -> Offset {
    Offset(u128::from_be_bytes(topic.0.0) as i64 & i64::MAX)
}

impl Dir {
    /// Opens a log dir of the node that `meta` names, or makes it: then it gets an id of its own.
    pub fn open(world: &World, path: &Path, meta: &DirMeta) -> Result<Self, LogError> {
        let dir = LogDir::open(Arc::clone(&world.disk), path)?;
        let found = dir.meta()?;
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
                    "this log dir belongs to another node or cluster. If metadata was lost, see docs/recovery.md";
                return Err(LogError::Malformed { path: path.join("meta.properties"), line: 1, what });
            }
        };
        dir.hold_spare();
        let was_clean = dir.take_clean_stop()?.is_some();
        let marks = marks_of(&dir)?;
        let disk_bytes = world.disk.space(path).map_or(0, |space| space.total);
        let dir = Self { id: Some(id), was_clean, disk_bytes, ..Self::of(dir, marks) };
        // The metadata of this bootstrap says nothing about these replicas, even if it has adopted their topic.
        if other_bootstrap.is_some() {
            for folder in dir.files.partitions()? {
                match Log::topic_id(&*world.disk, &folder.path) {
                    Ok(Some(topic)) => dir.set_aside(topic, &folder.topic, folder.partition, other_bootstrap)?,
                    // A replica without a valid topic id is never opened or deleted.
                    Ok(None) | Err(LogError::Malformed { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
            dir.write_if_behind()?;
            dir.files.write_meta(&DirMeta { directory: id, ..meta.clone() })?;
        }
        dir.restore_strays_of(meta.bootstrap)?;
        Ok(dir)
    }

    /// Moves back the replicas that were set aside while this log dir was in a cluster from another bootstrap.
    fn restore_strays_of(&self, bootstrap: BootstrapId) -> Result<(), LogError> {
        let topics = self.files.stray_topics()?;
        if topics.is_empty() {
            return Ok(());
        }
        let names_in_use: BTreeSet<Name> =
            self.files.partitions()?.into_iter().map(|it| (it.topic, it.partition)).collect();
        for topic in topics {
            for stray in self.files.strays(topic)? {
                if self.files.stray_origin(&stray.path)?.is_some_and(|origin| origin.bootstrap == bootstrap)
                    && !names_in_use.contains(&(stray.topic.clone(), stray.partition))
                {
                    self.restore_stray(&stray, &stray.topic)?;
                }
            }
        }
        Ok(())
    }

    /// Moves a replica to the stray directory, together with its checkpointed offsets. If `bootstrap` is given, the
    /// replica is moved back when the log dir returns to the cluster from that bootstrap.
    pub fn set_aside(
        &self,
        topic: TopicId,
        name: &str,
        index: PartitionIndex,
        bootstrap: Option<BootstrapId>,
    ) -> Result<(), LogError> {
        let Marks { log_start, recovery_point, high_watermark, .. } = self.marks_of(name, index).unwrap_or_default();
        let origin = bootstrap.map(|bootstrap| StrayOrigin { bootstrap, high_watermark });
        let path = self.files.set_aside(topic, name, index, StrayOffsets { log_start, recovery_point }, origin)?;
        self.forget(name, index);
        let path = path.display();
        info!(event = "partition.set_aside", %path, "moved a replica that may be the only copy to the stray directory");
        Ok(())
    }

    /// Moves a stray replica back. Its offsets are checkpointed first, or recovery would treat a deleted prefix of the
    /// log as damage.
    pub fn restore_stray(&self, stray: &PartitionFolder, name: &str) -> Result<(), LogError> {
        let StrayOffsets { log_start, recovery_point } = self.files.stray_offsets(&stray.path)?;
        let high_watermark =
            self.files.stray_origin(&stray.path)?.map_or(log_start, |it| it.high_watermark.max(log_start));
        let marks = Marks { high_watermark, log_start, recovery_point, is_restored: true, ..Marks::default() };
        self.remark(name, stray.partition, |_| Some(marks));
        self.write_if_behind()?;
        self.files.restore_stray(stray, name)?;
        info!(event = "partition.adopted", topic = name, partition = %stray.partition, "restored a stray replica");
        Ok(())
    }

    /// A log dir that could not be opened.
    pub fn failed(world: &World, path: &Path, why: &LogError) -> Self {
        let dir = Self::of(LogDir::at(Arc::clone(&world.disk), path), BTreeMap::new());
        dir.fail(&why.to_string());
        dir
    }

    fn of(files: LogDir, marks: BTreeMap<Name, Marks>) -> Self {
        Self {
            files,
            id: None,
            was_clean: false,
            disk_bytes: 0,
            is_behind: AtomicBool::new(false),
            are_topics_behind: AtomicBool::new(false),
            writing: Mutex::new(()),
            unwritten_run: Mutex::default(),
            marks: Mutex::new(marks),
            forgotten: Mutex::default(),
            failed: OnceLock::new(),
        }
    }

    /// Uses it no more in this run. False if it had failed before; the first reason is kept.
    pub fn fail(&self, why: &str) -> bool {
        self.failed.set(why.into()).is_ok()
    }

    pub fn why_failed(&self) -> Option<&Arc<str>> {
        self.failed.get()
    }

    /// Whether there is room for more than a moment. The numbers do not show a quota or a lack of inodes, so a file of
    /// that size is tried.
    pub fn has_room(&self, disk: &dyn Disk) -> io::Result<bool> {
        let space = disk.space(self.files.path())?;
        let wanted = ROOM_BYTES_MIN.min(space.total / 100 * ROOM_PERCENT_MIN);
        if space.free < wanted {
            return Ok(false);
        }
        let probe = self.files.path().join("room.tmp");
        let found = disk.open(&probe, Open::Create).and_then(|file| file.reserve(wanted));
        disk.remove_file(&probe)?;
        found?;
        self.files.hold_spare();
        Ok(true)
    }

    pub fn partition_count(&self) -> usize {
        self.marks().len()
    }

    pub fn marks_of(&self, name: &str, index: PartitionIndex) -> Option<Marks> {
        self.marks().get(&(name.to_owned(), index)).copied()
    }

    /// Notes that a partition is here. That alone is nothing to write a checkpoint for.
    pub fn note(&self, name: &str, index: PartitionIndex) {
        self.marks().entry((name.to_owned(), index)).or_default();
    }

    /// Like [`Self::note`], and records the partition's topic.
    pub fn note_topic(&self, topic: TopicId, name: &str, index: PartitionIndex) {
        let mut all = self.marks();
        let known = &mut all.entry((name.to_owned(), index)).or_default().topic_fingerprint;
        if known.replace(fingerprint(topic)) != Some(fingerprint(topic)) {
            self.are_topics_behind.store(true, Ordering::Relaxed);
        }
    }

    /// Changes what the checkpoints are to say of a partition, unless there is nothing to say any more.
    pub fn remark(&self, name: &str, index: PartitionIndex, change: impl FnOnce(Marks) -> Option<Marks>) {
        let mut all = self.marks();
        let known = all.get(&(name.to_owned(), index)).copied();
        let Some(marks) = change(known.unwrap_or_default()) else { return };
        if known != Some(marks) {
            all.insert((name.to_owned(), index), marks);
            self.is_behind.store(true, Ordering::Relaxed);
        }
    }

    /// Has the checkpoints say nothing more of a partition.
    pub fn forget(&self, name: &str, index: PartitionIndex) {
        if self.marks().remove(&(name.to_owned(), index)).is_some() {
            self.forgotten().insert((name.to_owned(), index));
            self.is_behind.store(true, Ordering::Relaxed);
        }
    }

    /// Makes sure that the checkpoint files do not list a partition. Waits for the disk only if they might.
    pub fn forget_durably(&self, name: &str, index: PartitionIndex) -> Result<(), LogError> {
        self.forget(name, index);
        let may_be_listed = self.forgotten().contains(&(name.to_owned(), index));
        if may_be_listed { self.write_if_behind() } else { Ok(()) }
    }

    fn forgotten(&self) -> MutexGuard<'_, BTreeSet<Name>> {
        self.forgotten.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes the checkpoints if they are behind. On success, everything noted before is durable, even if another
    /// thread has written it.
    pub fn write_if_behind(&self) -> Result<(), LogError> {
        let _one_at_a_time = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(cause) = self.failed.get() {
            return Err(LogError::Failed { folder: self.files.path().into(), cause: Arc::clone(cause) });
        }
        if self.is_behind.swap(false, Ordering::Relaxed) {
            let written = self.write_with_spare(|| self.write());
            self.is_behind.fetch_or(written.is_err(), Ordering::Relaxed);
            written?;
        }
        let Some(run) = self.unwritten_run().take() else { return Ok(()) };
        let written = self.write_with_spare(|| self.files.write_last_run(&run));
        written.inspect_err(|_| _ = self.unwritten_run().get_or_insert(run))
    }

    /// Sets the record of this run, which the next checkpoint writes.
    pub fn note_last_run(&self, text: String) {
        *self.unwritten_run() = Some(text);
    }

    fn unwritten_run(&self) -> MutexGuard<'_, Option<String>> {
        self.unwritten_run.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `write`, and repeats it with the reserved space if the disk is full.
    fn write_with_spare(&self, write: impl Fn() -> Result<(), LogError>) -> Result<(), LogError> {
        match write() {
            Err(LogError::NoSpace { .. }) if self.files.release_spare() => {
                let written = write();
                self.files.hold_spare();
                written
            }
            written => written,
        }
    }

    fn write(&self) -> Result<(), LogError> {
        let forgotten = self.forgotten().clone();
        let are_topics_behind = self.are_topics_behind.swap(false, Ordering::Relaxed);
        let marks = self.marks().clone();
        if are_topics_behind {
            let topics = marks.iter().filter_map(|(key, marks)| Some((key.clone(), marks.topic_fingerprint?)));
            let written = self.files.write_offsets(Offsets::TopicFingerprint, &PartitionOffsets(topics.collect()));
            self.are_topics_behind.fetch_or(written.is_err(), Ordering::Relaxed);
            written?;
        }
        let column = |of: fn(&Marks) -> Offset| {
            PartitionOffsets(marks.iter().map(|(key, marks)| (key.clone(), of(marks))).collect())
        };
        self.files.write_offsets(Offsets::HighWatermark, &column(|marks| marks.high_watermark))?;
        self.files.write_offsets(Offsets::RecoveryPoint, &column(|marks| marks.recovery_point))?;
        self.files.write_offsets(Offsets::LogStart, &column(|marks| marks.log_start))?;
        self.files.write_offsets(Offsets::Cleaned, &column(|marks| marks.cleaned_to))?;
        self.forgotten().retain(|name| !forgotten.contains(name));
        Ok(())
    }

    fn marks(&self) -> MutexGuard<'_, BTreeMap<Name, Marks>> {
        self.marks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn marks_of(dir: &LogDir) -> Result<BTreeMap<Name, Marks>, LogError> {
    let mut all: BTreeMap<Name, Marks> = BTreeMap::new();
    for (key, offset) in dir.offsets(Offsets::HighWatermark)?.0 {
        all.entry(key).or_default().high_watermark = offset;
    }
    for (key, offset) in dir.offsets(Offsets::RecoveryPoint)?.0 {
        all.entry(key).or_default().recovery_point = offset;
    }
    for (key, offset) in dir.offsets(Offsets::LogStart)?.0 {
        all.entry(key).or_default().log_start = offset;
    }
    for (key, offset) in dir.offsets(Offsets::Cleaned)?.0 {
        all.entry(key).or_default().cleaned_to = offset;
    }
    for (key, fingerprint) in dir.offsets(Offsets::TopicFingerprint)?.0 {
        all.entry(key).and_modify(|marks| marks.topic_fingerprint = Some(fingerprint));
    }
    Ok(all)
}
