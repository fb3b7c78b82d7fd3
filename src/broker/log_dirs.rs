//! The log dirs of this node: where partitions lie, and the checkpoints that say how far they can be trusted.
//!
//! A log dir whose disk fails, at the start or later, is used no more; this node goes on with the others.
//!
//! Invariants: a folder is used only for the topic whose id is in it, and what was durable is not removed because that
//! id is damaged; a checkpoint never says more than is durable, and only of the partition that has the name now; the
//! mark of a clean stop is there only while nothing is open; a partition has one log, in one dir.
//!
//! A partition is removed in this order: its log is told that it has no folder any more (`Partition::mark_removed`),
//! the folder gets another name, the checkpoints forget it, and later its files go.
//!
//! Calls wait for the disk: for workers, and for the start of a node.

mod dir;
mod last_run;
mod noted_ids;
mod strays;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::watch;
use tracing::{error, info, warn};

use crate::base::disk::Space;
use crate::base::ids::{BrokerEpoch, DirectoryId, Offset, PartitionIndex, TopicId};
use crate::base::world::World;
use crate::log::{DirMeta, Known, LastShutdown, Log, LogError};
use crate::metadata::reports::Strays;
use crate::partition::{BrokerContext, FullLogDirs, Partition, PartitionError, ProducersFound, TopicSettings};
use dir::{Dir, Marks};
pub use noted_ids::{MissingLogDir, check_for_missing_log_dirs};

/// All log dirs of a node.
pub struct LogDirs {
    world: World,
    dirs: Vec<Dir>,
    after: LastShutdown,
    /// What this node had at its start has been looked for.
    is_settled: AtomicBool,
    /// Folders wait for their removal; at first, those that the last run has left.
    has_discarded: AtomicBool,
    /// The stray replicas as of the last review.
    strays: watch::Sender<Option<Arc<Strays>>>,
    are_strays_changed: AtomicBool,
    /// False if no log dir had a stray replica at any time in this run.
    may_have_strays: AtomicBool,
    last_run: Mutex<last_run::LastRun>,
}

/// A log dir as it is found.
pub struct DirReport {
    pub path: PathBuf,
    /// Nothing if the dir failed or its disk does not answer.
    pub space: Option<Space>,
    pub partitions: Vec<Arc<Partition>>,
}

impl LogDirs {
    /// Opens the log dirs, or makes them; one at least must be readable. `crashed` says how the last run ended, unless
    /// every dir knows that it was clean. `meta` says whose they are; each dir has an id of its own.
    pub fn open(world: &World, paths: &[PathBuf], meta: &DirMeta, crashed: LastShutdown) -> Result<Self, LogError> {
        let mut dirs = Vec::new();
        let mut first_failure = None;
        for path in paths {
            match Dir::open(world, path, meta) {
                Ok(dir) => dirs.push(dir),
                Err(error @ (LogError::Io { .. } | LogError::NoSpace { .. })) => {
                    let dir = path.display();
                    error!(event = "log_dir.not_opened", %dir, %error, "this node does without it; mend it, restart");
                    dirs.push(Dir::failed(world, path, &error));
                    first_failure.get_or_insert(error);
                }
                Err(error) => return Err(error),
            }
        }
        let after = if dirs.iter().all(|dir| dir.was_clean) { LastShutdown::CleanStop } else { crashed };
        let (is_settled, has_discarded) = (AtomicBool::new(false), AtomicBool::new(true));
        let (strays, are_strays_changed) = (watch::Sender::new(None), AtomicBool::new(true));
        let may_have_strays = dirs.iter().any(|dir| !dir.files.stray_topics().is_ok_and(|topics| topics.is_empty()));
        let (world, may_have_strays) = (world.clone(), AtomicBool::new(may_have_strays));
        let log_dirs = Self {
            world,
            dirs,
            after,
            is_settled,
            has_discarded,
            strays,
            are_strays_changed,
            may_have_strays,
            last_run: Mutex::default(),
        };
        match first_failure {
            Some(error) if log_dirs.all_failed() => Err(error),
            _ => Ok(log_dirs),
        }
    }

    /// Recalls the ids of the dirs that could not be opened, because their disks are not gone, and notes those of the
    /// others for the next time. To be called before the node is registered.
    pub fn with_ids_noted_in(mut self, data_dir: &Path) -> Self {
        let disk = &*self.world.disk;
        let noted = noted_ids::read(disk, data_dir);
        for dir in &mut self.dirs {
            dir.id = dir.id.or_else(|| noted.get(dir.files.path()).copied());
        }
        let ids = self.dirs.iter().filter_map(|dir| Some((dir.files.path().to_owned(), dir.id?))).collect();
        // Each log dir gets a copy, in case the volume with the data directory is the one that goes missing.
        for path in self.usable().map(|dir| dir.files.path()).chain([data_dir]) {
            if ids != noted_ids::read(disk, path)
                && let Err(error) = noted_ids::write(disk, path, &ids)
            {
                warn!(event = "log_dir.not_noted", %error, "failed to record the ids of the log dirs");
            }
        }
        self
    }

    /// Returns whether the logs must be recovered as after a power loss.
    pub(super) fn may_be_torn(&self) -> bool {
        self.after == LastShutdown::MachineCrash
    }

    /// The disks that this node has: a partition may be on any of them.
    pub fn ids(&self) -> impl Iterator<Item = DirectoryId> {
        self.dirs.iter().filter_map(|dir| dir.id)
    }

    /// How large the disks that can be used are together. Each log dir is taken to have its own.
    pub(super) fn disk_bytes(&self) -> u64 {
        self.usable().map(|dir| dir.disk_bytes).fold(0, u64::saturating_add)
    }

    /// Whether a log dir could not be opened or has failed since.
    pub fn any_failed(&self) -> bool {
        self.dirs.iter().any(|dir| dir.why_failed().is_some())
    }

    pub fn failed_count(&self) -> usize {
        self.dirs.iter().filter(|dir| dir.why_failed().is_some()).count()
    }

    /// Uses a log dir no more. False if it was so before.
    pub fn fail(&self, path: &Path, why: &str) -> bool {
        self.dirs.iter().filter(|dir| dir.files.path() == path).any(|dir| dir.fail(why))
    }

    pub fn all_failed(&self) -> bool {
        self.usable().next().is_none()
    }

    /// Whether a log dir that was full has room again.
    pub(super) fn has_room(&self, path: &Path) -> bool {
        let mut dirs = self.usable().filter(|dir| dir.files.path() == path);
        dirs.any(|dir| dir.has_room(&*self.world.disk).unwrap_or(false))
    }

    /// Why the log dir of a partition is not used any more, if so.
    pub fn why_failed(&self, partition: &Partition) -> Option<&Arc<str>> {
        self.dir_of(partition).why_failed()
    }

    /// Everything that this node had when it started has been looked for. What is not found from now on is new.
    pub fn settle(&self) {
        self.is_settled.store(true, Ordering::Release);
    }

    pub(super) fn is_settled(&self) -> bool {
        self.is_settled.load(Ordering::Acquire)
    }

    /// Whether a partition lies in one of the dirs; one that failed may have it. Waits for the disk.
    pub(super) fn may_have(&self, name: &str, index: PartitionIndex) -> bool {
        let is_gone = |dir: &Dir| {
            let found = self.world.disk.list(&dir.files.folder(name, index));
            found.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
        };
        self.dirs.iter().any(|dir| dir.why_failed().is_some() || !is_gone(dir))
    }

    /// Returns whether it is certain that no log dir holds a replica. Waits for the disk.
    pub(super) fn lacks(&self, topic: TopicId, name: &str, index: PartitionIndex) -> Result<bool, PartitionError> {
        Ok(!self.any_failed() && self.dir_for_existing(topic, name, index)?.is_none())
    }

    /// Whether a checkpoint tells of records in a folder that is gone. Waits for the disk.
    pub(super) fn has_lost(&self, topic: TopicId, name: &str, index: PartitionIndex) -> bool {
        let had_records =
            |marks: Marks| marks.may_belong_to(topic) && (marks.vouch() || marks.high_watermark > marks.log_start);
        self.usable().any(|dir| dir.marks_of(name, index).is_some_and(had_records)) && !self.may_have(name, index)
    }

    /// Opens a partition's log, or makes an empty one.
    pub fn open_partition(
        &self,
        context: &Arc<BrokerContext>,
        (topic, name, index): (TopicId, Arc<str>, PartitionIndex),
        settings: TopicSettings,
    ) -> Result<Arc<Partition>, PartitionError> {
        let (dir, is_there) = self.dir_for(&context.full_log_dirs, topic, &name, index)?;
        let opened = self.open_in(dir, is_there, context, (topic, name, index), settings);
        opened.inspect_err(|error| {
            if *error == PartitionError::NoSpace {
                context.full_log_dirs.on_full(dir.files.path());
            }
        })
    }

    fn open_in(
        &self,
        dir: &Dir,
        is_there: bool,
        context: &Arc<BrokerContext>,
        (topic, name, index): (TopicId, Arc<str>, PartitionIndex),
        settings: TopicSettings,
    ) -> Result<Arc<Partition>, PartitionError> {
        let path = dir.files.folder(&name, index);
        let now = self.world.clock.now();
        let disk = &self.world.disk;
        let mut found = ProducersFound::new(context.moment());
        let (log, high_watermark) = match is_there {
            true => {
                let marks = dir.marks_of(&name, index).unwrap_or_default();
                let after = if marks.is_restored { LastShutdown::MachineCrash } else { self.after };
                let known = Known { after, recovery_point: marks.recovery_point, log_start: marks.log_start };
                let mut opened = Log::open(Arc::clone(disk), &path, settings.log, known, &mut found, now)?;
                opened.log.set_cleaned_to(marks.cleaned_to);
                if settings.keep.compact.is_some() {
                    opened.log.assume_compacted();
                }
                if let Some(cut) = &opened.cut {
                    let (end, bytes, why) = (cut.end, cut.bytes, &cut.why);
                    let partition = path.display();
                    info!(event = "log.cut", %partition, %end, bytes, why, "an unfinished end was cut");
                }
                (opened.log, marks.high_watermark)
            }
            false => {
                self.remove_leftovers(Some(dir), &name, index)?;
                // Otherwise, after a crash, the checkpoints of an older partition of this name would vouch for records
                // of this one.
                dir.forget_durably(&name, index)?;
                (Log::create(Arc::clone(disk), &path, topic, settings.log, now)?, Offset(0))
            }
        };
        dir.note_topic(topic, &name, index);
        Ok(Partition::new(Arc::clone(context), (topic, name, index), log, found.producers, high_watermark, settings))
    }

    /// Returns the log dir that holds the partition, and true. For a new partition, returns false and the log dir with
    /// the fewest partitions, preferably one that is not full.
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
        self.look_among_failed(name, index)?;
        let fewest = self.usable().min_by_key(|dir| (full_log_dirs.is_full(dir.files.path()), dir.partition_count()));
        let no_dir = || PartitionError::Storage("no log dir can be written".to_owned());
        Ok((fewest.ok_or_else(no_dir)?, false))
    }

    /// Returns the log dir that holds the partition, if any. A replica of another topic with this name is set aside.
    fn dir_for_existing(
        &self,
        topic: TopicId,
        name: &str,
        index: PartitionIndex,
    ) -> Result<Option<&Dir>, PartitionError> {
        let mut home: Option<&Dir> = None;
        for dir in self.usable() {
            match self.owner(dir, topic, name, index)? {
                Some(found) if found != topic => self.set_aside(dir, found, name, index)?,
                Some(_) if let Some(other) = home => return Err(found_twice([other, dir], name, index)),
                Some(_) => home = Some(dir),
                None => {}
            }
        }
        Ok(home)
    }

    /// The id of the topic whose partition a dir has under this name, if any; `topic` is the one looked for. Fails if
    /// that id may be damaged: another topic's log would be discarded, and one without an id would be replaced.
    fn owner(
        &self,
        dir: &Dir,
        topic: TopicId,
        name: &str,
        index: PartitionIndex,
    ) -> Result<Option<TopicId>, PartitionError> {
        let (disk, path) = (&*self.world.disk, dir.files.folder(name, index));
        let is_in_doubt = match Log::topic_id(disk, &path) {
            Ok(Some(found)) if found == topic || !found.0.resembles(topic.0) => return Ok(Some(found)),
            Ok(None) => {
                let vouches = dir.marks_of(name, index).is_some_and(|marks| marks.vouch());
                vouches && disk.list(&path).is_ok_and(|files| !files.is_empty())
            }
            Ok(Some(_)) | Err(LogError::Malformed { .. }) => true,
            Err(error) => return Err(error.into()),
        };
        if !is_in_doubt {
            return Ok(None);
        }
        let path = path.display();
        Err(PartitionError::Storage(format!(
            "{path}/partition.metadata is missing or damaged: have it say `topic_id: {topic}` if this log belongs to \
             that topic, or remove the folder to have the replica copied anew; then restart"
        )))
    }

    /// Before a partition is created in a dir: removes folders of its name from the others, left by one that lost its
    /// topic id in a crash of the machine.
    fn remove_leftovers(&self, chosen: Option<&Dir>, name: &str, index: PartitionIndex) -> Result<(), PartitionError> {
        for dir in self.usable().filter(|dir| chosen.is_none_or(|chosen| !std::ptr::eq(*dir, chosen))) {
            let path = dir.files.folder(name, index);
            match self.world.disk.remove_folder(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(PartitionError::Storage(format!("{}: {error}", path.display())));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn usable(&self) -> impl Iterator<Item = &Dir> {
        self.dirs.iter().filter(|dir| dir.why_failed().is_none())
    }

    /// A partition that may be in a dir that failed is not made anew elsewhere: its log is to come back with that dir,
    /// and a partition must not have two.
    fn look_among_failed(&self, name: &str, index: PartitionIndex) -> Result<(), PartitionError> {
        let mut failed = self.dirs.iter().filter_map(|dir| Some((dir, dir.why_failed()?)));
        let Some((dir, why)) = failed.find(|(dir, _)| !self.is_settled() || dir.marks_of(name, index).is_some()) else {
            return Ok(());
        };
        dir.note(name, index);
        Err(PartitionError::Storage(format!("it is in {}, which failed: {why}", dir.files.path().display())))
    }

    /// Removes a partition of a topic that was deleted, or that others have now. Its files go with `remove_discarded`.
    pub fn remove_partition(&self, topic: TopicId, name: &str, index: PartitionIndex) -> Result<(), PartitionError> {
        for dir in &self.dirs {
            if dir.why_failed().is_some() {
                dir.forget(name, index); // its folder is met again when the dir is
                continue;
            }
            match self.owner(dir, topic, name, index) {
                Ok(Some(found)) if found != topic => {}
                Ok(None) => dir.forget(name, index),
                // Also if the id is damaged: no other topic has this name now, and this log will not be needed again.
                Ok(Some(_)) | Err(_) => self.discard(dir, name, index)?,
            }
        }
        Ok(())
    }

    /// Renames a replica's directory. `remove_discarded` makes that durable, and then deletes the files.
    fn discard(&self, dir: &Dir, name: &str, index: PartitionIndex) -> Result<(), PartitionError> {
        let discarded = dir.files.discard(name, index, self.world.entropy.uuid());
        self.has_discarded.store(true, Ordering::Relaxed);
        // Also if that has failed: nobody needs this log again, and what is left of it must not be taken for one that a
        // new topic of the same name has lost.
        dir.forget(name, index);
        discarded.map(drop)?;
        Ok(())
    }

    /// Whether `remove_discarded` has something to do.
    pub fn has_discarded(&self) -> bool {
        self.has_discarded.load(Ordering::Relaxed)
    }

    /// Removes the files of partitions that were removed, in this run or an earlier one. May take long.
    pub fn remove_discarded(&self) {
        self.has_discarded.store(false, Ordering::Relaxed);
        for dir in self.usable() {
            // Or, after a crash, a new topic of the same name might seem to have lost its folder.
            drop(dir.write_if_behind()); // the next checkpoint reports what is wrong
            let discarded = dir.files.discarded().unwrap_or_default();
            // If a rename were lost in a crash, a half-deleted directory would look like a partition.
            if discarded.is_empty() || dir.files.sync().is_err() {
                continue;
            }
            for path in discarded {
                if let Err(error) = self.world.disk.remove_folder(&path) {
                    let path = path.display();
                    warn!(event = "partition.files_left", %path, %error, "they take up room until the next start");
                }
            }
        }
    }

    /// Writes the checkpoints of these partitions, and of all others as they were. Says where that failed.
    pub fn checkpoint<'a>(&self, partitions: impl Iterator<Item = &'a Arc<Partition>>) -> Vec<(&Path, LogError)> {
        for partition in partitions {
            self.remark(partition, |marks| {
                let [high_watermark, recovery_point, log_start, cleaned_to] = partition.checkpoint();
                Marks { high_watermark, recovery_point, log_start, cleaned_to, is_restored: false, ..marks }
            });
        }
        self.usable().filter_map(|dir| Some((dir.files.path(), dir.write_if_behind().err()?))).collect()
    }

    /// The log dirs, with what of these partitions lies in each.
    pub fn report(&self, partitions: &[Arc<Partition>]) -> Vec<DirReport> {
        let report = |dir: &Dir| DirReport {
            path: dir.files.path().to_path_buf(),
            space: self.world.disk.space(dir.files.path()).ok().filter(|_| dir.why_failed().is_none()),
            partitions: partitions
                .iter()
                .filter(|partition| std::ptr::eq(self.dir_of(partition), dir))
                .cloned()
                .collect(),
        };
        self.dirs.iter().map(report).collect()
    }

    /// Copies a partition's records from offset `from` on to a new directory, and returns that directory.
    pub fn save_records(&self, partition: &Partition, from: Offset) -> Result<PathBuf, LogError> {
        self.dir_of(partition).files.save_records(&partition.name, partition.index, from, self.world.entropy.uuid())
    }

    /// Says, durably, that a partition is trusted no further than this: before its log is cut there.
    pub fn lower_recovery_point(&self, partition: &Partition, to: Offset) -> Result<(), LogError> {
        let lower = |marks: Marks| Marks {
            high_watermark: marks.high_watermark.min(to),
            recovery_point: marks.recovery_point.min(to),
            cleaned_to: marks.cleaned_to.min(to),
            ..marks
        };
        self.remark(partition, lower).write_if_behind()
    }

    /// Says, durably, that nothing of a partition before this is of any use: before its log is emptied to begin here.
    pub fn forget_before(&self, partition: &Partition, start: Offset) -> Result<(), LogError> {
        let forget = |marks: Marks| Marks {
            high_watermark: marks.high_watermark.min(start),
            recovery_point: Offset(0),
            log_start: start,
            ..marks
        };
        self.remark(partition, forget).write_if_behind()
    }

    /// Changes what the checkpoints are to say of a partition. `change` reads the partition while the marks are locked:
    /// what was true before a truncation was prepared, or before the partition was removed, must not be noted after
    /// that.
    fn remark(&self, partition: &Partition, change: impl FnOnce(Marks) -> Marks) -> &Dir {
        let dir = self.dir_of(partition);
        dir.remark(&partition.name, partition.index, |marks| (!partition.is_removed()).then(|| change(marks)));
        dir
    }

    fn dir_of(&self, partition: &Partition) -> &Dir {
        let has = |dir: &&Dir| partition.log_dir() == dir.files.path();
        self.dirs.iter().find(has).expect("a partition lies in one of the log dirs it was opened from")
    }

    /// The logs are closed and flushed: the next start may trust them.
    pub fn mark_clean_stop(&self, epoch: BrokerEpoch) {
        for dir in self.usable() {
            if let Err(error) = dir.files.mark_clean_stop(epoch) {
                warn!(event = "log.mark_failed", %error, "the next start will recover this log dir");
            }
        }
    }
}

/// A partition has left a dir while that could not be written, and has come back to another. Nothing in the two logs
/// says for sure which of them counts.
fn found_twice(dirs: [&Dir; 2], name: &str, index: PartitionIndex) -> PartitionError {
    let [one, other] = dirs.map(|dir| dir.files.folder(name, index).display().to_string());
    PartitionError::Storage(format!(
        "it is in {one} and in {other}: compare them with kafka-dump-log, move the one that is not needed out of its \
         log dir, then restart"
    ))
}
