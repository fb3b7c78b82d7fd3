//! Puts each copy of a log where it belongs: into place, under `stray/` or `truncated/`, or up for deletion.
//!
//! The work is done for many partitions at once, so that a large topic needs only a few syncs. Every step can be
//! repeated, because the next start finds each copy wherever a crash has left it, and classifies it again.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, MutexGuard};

use tokio::sync::watch;
use tracing::{info, warn};

use super::LogDirs;
use super::catalog::{CopyId, DiskIndex, Entry, Place, User};
use crate::base::ids::{LogEnd, Offset, TopicId};
use crate::broker::storage::copies::{Access, Assignment, Disposition, PartitionKey};
use crate::log::{LastShutdown, LogDir, LogError, Manifest, Occupant, PartitionDirEntry};
use crate::metadata::Image;
use crate::metadata::nodes::Strays;
use crate::metadata::saved_start::SavedStart;

/// The size in bytes of each deleted topic's copies in each log directory.
pub(crate) type KeptSizes = BTreeMap<(PathBuf, TopicId), u64>;

/// A summary of the copies that the broker no longer uses, as of the last review.
#[derive(Default)]
pub(super) struct Kept {
    sizes: KeptSizes,
    /// The last known state of the topics of those copies. The broker gets no event when such a topic is purged.
    topics: BTreeMap<TopicId, TopicStatus>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TopicStatus {
    Exists,
    /// The number changes whenever the controller orders a broker to drop copies.
    Deleted {
        dropped_copies: usize,
    },
    Purged,
    Unknown,
}

impl TopicStatus {
    fn of(image: &Image, topic: TopicId) -> Self {
        if image.topics().get(topic).is_some() {
            Self::Exists
        } else if let Some(deleted) = image.restorable().get(topic) {
            Self::Deleted { dropped_copies: deleted.dropped.len() }
        } else if image.topics().was_deleted(topic) {
            Self::Purged
        } else {
            Self::Unknown
        }
    }
}

/// The outcome of [`LogDirs::settle`].
#[derive(Default)]
pub struct Settled {
    /// The partitions that must be settled again later, because the disk is full, too many files are open, or another
    /// copy still has their directory name.
    pub delayed: Vec<PartitionKey>,
    /// Whether there are files for `remove_discarded` to delete.
    pub has_discarded: bool,
    /// The error of a write or a sync, after which the disk must be marked as failed.
    pub failure: Option<LogError>,
}

/// A change to the place of one copy. The variants are in the order in which they run, so that names become free first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Discard,
    Archive,
    SetAside,
    /// Gives the copy the name of its topic, in the log directory itself, and prepares it for being opened.
    Install(Arc<str>),
}

/// The directories whose entries have changed, by path.
type Touched = BTreeMap<PathBuf, LogDir>;

impl LogDirs {
    /// Carries out the dispositions of those copies of `keys` that are on `disk`. Blocks on disk I/O.
    pub fn settle(&self, disk: DiskIndex, image: &Image, keys: &BTreeSet<PartitionKey>) -> Settled {
        let mut settled = Settled::default();
        let mut steps: Vec<(Step, CopyId)> = keys.iter().flat_map(|key| self.plan(disk, image, *key)).collect();
        if steps.is_empty() {
            return settled;
        }

        steps.sort();
        if let Err(error) = self.prepare(disk, &steps) {
            // Only a deletion needs no checkpoint, and it may free the space for one.
            settled.delayed.extend(steps.extract_if(.., |(step, _)| *step != Step::Discard).map(|(_, id)| id.0));
            settled.failure = Some(error).filter(|error| !error.is_retriable());
        }

        let is_usable = settled.failure.is_none();
        let mut touched = Touched::new();
        for (step, id) in steps.into_iter().filter(|_| is_usable) {
            let Some(entry) = self.catalog().get(id).cloned() else { continue };
            if self.is_name_taken(&step, &entry) {
                settled.delayed.push(id.0);
                continue;
            }
            match self.run_step(&step, id, &entry, &mut touched) {
                Ok(()) => settled.has_discarded |= step == Step::Discard,
                Err(_) if self.dirs[disk].files.is_absent(&self.locate(&entry).path) => self.forget_files(id, &step),
                Err(error) => {
                    settled.delayed.extend(error.is_retriable().then_some(id.0));
                    if step == Step::Discard {
                        self.catalog().update(id, |entry| entry.is_undeletable = !error.is_retriable());
                    }
                    let path = self.locate(&entry).path;
                    let path = path.display();
                    warn!(event = "partition.move_failed", %path, %error, "failed to move or delete a copy of a log");
                }
            }
        }

        // A new log may take a name that has just become free. After a crash, it must not be mistaken for the old one.
        let committed = self.sync_touched(disk, &touched).and_then(|()| self.write_checkpoint(disk));
        settled.failure = settled.failure.or(committed.err().filter(|error| !error.is_retriable()));
        settled
    }

    /// Returns the steps that the copies of one partition on `disk` need. Drops the entries that have no files.
    fn plan(&self, disk: DiskIndex, image: &Image, key: PartitionKey) -> Vec<(Step, CopyId)> {
        let assignment = Assignment::of(image, key, self.me);

        // Whether a copy may be deleted or used can depend on where its log ends. Read that first, because no disk call
        // may run under the catalog's lock.
        self.inspect_where(key, |entry| {
            let is_in_place = matches!(assignment, Assignment::Here { .. }) && !self.is_detached(entry);
            entry.disk == disk && !is_in_place && !matches!(assignment, Assignment::Purged)
        });

        let mut catalog = self.catalog();
        // The mover has the partition settled again when it is done.
        if catalog.of(key).any(|(_, entry)| matches!(entry.user, User::Mover)) {
            return Vec::new();
        }

        let is_recovering = matches!(assignment, Assignment::Elsewhere(partition) if partition.state.awaits_recovery);
        let may_be_added = is_recovering && image.topics().get(key.0).is_some();

        // All copies are classified together, but only the unused ones on this disk are touched. A hung disk therefore
        // cannot block the work on the others.
        let mut steps = Vec::new();
        for (id, disposition) in self.classify(&mut catalog, key, assignment) {
            let Some(entry) = catalog.get(id).filter(|entry| entry.is_free()) else { continue };
            let step = match disposition {
                Disposition::Garbage if self.access_of(entry) != Access::Closed => {
                    catalog.remove(id);
                    continue;
                }
                _ if entry.disk != disk || self.access_of(entry) != Access::Closed => continue,
                Disposition::Garbage => Step::Discard,
                Disposition::Replaced => Step::Archive,
                Disposition::Kept if entry.place == Place::Stray => continue,
                // As a stray, another cluster's log could not return if the recovery adds this broker as a replica.
                Disposition::Kept if may_be_added && entry.manifest.other_user(self.bootstrap).is_some() => continue,
                Disposition::Kept => Step::SetAside,
                Disposition::Live { .. } => match image.topics().get(key.0) {
                    Some(topic) if !entry.is_ready_as(&topic.name) => Step::Install(Arc::clone(&topic.name)),
                    _ => continue,
                },
            };

            // Two restored topics can have swapped their names while the broker was down. Each copy would then wait for
            // the other's directory, so a copy that has to wait gives up its own name first.
            if let Step::Install(name) = &step
                && entry.place == Place::Top
                && entry.name != *name
                && catalog.named(disk, name, key.1).next().is_some()
            {
                steps.push((Step::SetAside, id));
            }
            steps.push((step, id));
        }
        steps
    }

    /// Writes the checkpoint that the steps depend on. A copy that is set aside needs its final offsets, or deleted
    /// records would return with it. A copy that is installed must be marked as open.
    fn prepare(&self, disk: DiskIndex, steps: &[(Step, CopyId)]) -> Result<(), LogError> {
        let mark = |is_allowed: bool| {
            let mut catalog = self.catalog();
            for (step, id) in steps {
                catalog.update(*id, |entry| entry.may_be_open = is_allowed && matches!(step, Step::Install(_)));
            }
        };
        if steps.iter().all(|(step, _)| *step == Step::Discard) {
            return Ok(());
        }
        mark(true);
        self.write_checkpoint(disk).inspect_err(|_| mark(false))
    }

    /// Returns whether a step would move a copy onto another one. A rename normally refuses that, but on an overlay
    /// file system the move would mix the files of the two logs.
    fn is_name_taken(&self, step: &Step, entry: &Entry) -> bool {
        let Step::Install(name) = step else { return false };
        let is_in_place = entry.place == Place::Top && entry.name == *name;
        !is_in_place && self.catalog().named(entry.disk, name, entry.manifest.partition).next().is_some()
    }

    fn run_step(&self, step: &Step, id: CopyId, entry: &Entry, touched: &mut Touched) -> Result<(), LogError> {
        let files = &self.dirs[entry.disk].files;
        let log = self.locate(entry);
        let (topic, index) = id.0;
        let parent = self.parent_of(entry);
        touched.insert(parent.path().to_owned(), parent);
        match step {
            Step::Discard => {
                // This only renames the directory, so a crash cannot leave half a log under the partition's name.
                // `remove_discarded` deletes the files later.
                files.discard(&log, self.world.entropy.uuid())?;
                self.catalog().remove(id);
                let path = log.path.display();
                info!(event = "partition.removed", topic = log.topic, partition = %index, %path, "removed a log");
            }
            Step::Archive => {
                self.archive(entry)?;
                self.catalog().remove(id);
            }
            Step::SetAside => {
                let stray_dir = files.stray_dir(topic);
                if !touched.contains_key(stray_dir.path()) {
                    stray_dir.create_nested()?;
                    touched.insert(stray_dir.path().to_owned(), stray_dir.clone());
                }
                self.archive_earlier_stray(entry)?;
                let path = stray_dir.partition_path(&entry.name, index);
                files.move_log(&log.path, &path)?;
                self.catalog().update(id, |entry| entry.place = Place::Stray);
                let path = path.display();
                info!(event = "partition.set_aside", %path, "set a replica aside, because it may be needed again");
            }
            Step::Install(name) => {
                // Any earlier user must be able to see that this cluster has had the log, even without a checkpoint.
                let dir = &self.dirs[entry.disk];
                let manifest = Manifest { last_user: Some(self.bootstrap), ..entry.manifest };
                if manifest != entry.manifest {
                    dir.retry_with_spare(|| manifest.write(&*dir.gate, &log.path))?;
                    self.catalog().update(id, |entry| entry.manifest = manifest);
                }

                // The controller adopts a stray with an unknown start only if the operator allows that. That consent
                // does not cover any other copy, such as that of a restored topic.
                if entry.manifest.is_import_pending && entry.is_start_reported {
                    dir.retry_with_spare(|| files.accept_start(&log.path, entry.offsets.log_start))?;
                }

                let path = files.partition_path(name, index);
                if path != log.path {
                    // Only the remains of an interrupted creation may be removed to make room.
                    if !files.is_absent(&path) {
                        match files.occupant(&path)? {
                            Occupant::None => files.remove_all(&path)?,
                            // On an overlay file system, this may be the first part of an interrupted move.
                            Occupant::Log => {}
                            Occupant::OtherFiles => {
                                let source = io::Error::other("the directory holds other files; move them elsewhere");
                                return Err(LogError::Io { path, source });
                            }
                        }
                    }
                    files.move_log(&log.path, &path)?;
                    info!(event = "partition.adopted", topic = &**name, partition = %index, "moved a replica back");
                }
                self.catalog().update(id, |entry| {
                    // The metadata now describes the copy, so it is no longer detached.
                    (entry.name, entry.place, entry.origin) = (Arc::clone(name), Place::Top, None);

                    // Another cluster's start does not apply in this one. It remains among the recalled starts,
                    // where its lack of a copy shows that cluster that the log was used.
                    if entry.start_origin.take().is_some_and(|origin| origin != self.bootstrap) {
                        entry.offsets.start = SavedStart::NONE;
                    }
                });
            }
        }
        Ok(())
    }

    /// Records that a copy's directory has disappeared while the broker ran.
    fn forget_files(&self, id: CopyId, step: &Step) {
        let mut catalog = self.catalog();
        match step {
            Step::Discard | Step::Archive => catalog.remove(id),
            Step::SetAside | Step::Install(_) => catalog.update(id, |entry| entry.place = Place::Gone),
        }
    }

    fn sync_touched(&self, disk: DiskIndex, touched: &Touched) -> Result<(), LogError> {
        let files = &self.dirs[disk].files;
        files.sync()?;
        for stray_dir in touched.values().filter(|dir| dir.path() != files.path() && !files.is_absent(dir.path())) {
            stray_dir.sync()?;
            stray_dir.remove_if_empty();
        }
        Ok(())
    }

    /// Durably moves a copy under `truncated/`. The caller must update its entry.
    pub(super) fn archive(&self, entry: &Entry) -> Result<(), LogError> {
        let files = &self.dirs[entry.disk].files;
        let archive = files.archive_dir(self.world.entropy.uuid());
        let path = archive.partition_path(&entry.name, entry.manifest.partition);
        archive.create_nested()?;
        files.move_log(&self.locate(entry).path, &path).inspect_err(|_| archive.remove_if_empty())?;
        archive.sync()?;
        self.parent_of(entry).sync()?;
        let path = path.display();
        warn!(event = "partition.log_archived", %path, "archived a log that another copy replaces");
        Ok(())
    }

    /// Archives the stray that has the place where `entry` is about to be set aside, if there is one.
    fn archive_earlier_stray(&self, entry: &Entry) -> Result<(), LogError> {
        let is_in_the_way =
            |other: &Entry| (other.disk, other.place, &other.name) == (entry.disk, Place::Stray, &entry.name);
        let earlier = self.catalog().of(entry.key()).find(|(_, it)| is_in_the_way(it)).map(|(id, it)| (id, it.clone()));
        let Some((id, earlier)) = earlier else { return Ok(()) };
        if !self.dirs[entry.disk].files.is_absent(&self.locate(&earlier).path) {
            self.archive(&earlier)?;
        }
        self.catalog().remove(id);
        Ok(())
    }

    fn parent_of(&self, entry: &Entry) -> LogDir {
        let files = &self.dirs[entry.disk].files;
        if entry.place == Place::Stray { files.stray_dir(entry.manifest.topic) } else { files.clone() }
    }

    pub(super) fn locate(&self, entry: &Entry) -> PartitionDirEntry {
        let topic = entry.name.to_string();
        let partition = entry.manifest.partition;
        PartitionDirEntry { path: self.parent_of(entry).partition_path(&topic, partition), topic, partition }
    }

    /// Reads the ends of the copies whose disposition can depend on another copy. Blocks on disk I/O.
    pub(super) fn inspect_rivals(&self) {
        for key in self.keys(None) {
            let has_rivals = self.catalog().of(key).count() > 1;
            self.inspect_where(key, |entry| has_rivals || self.is_detached(entry));
        }
    }

    /// Reads the end and the size of each closed copy of a partition that `is_wanted` and has not been read yet.
    fn inspect_where(&self, key: PartitionKey, is_wanted: impl Fn(&Entry) -> bool) {
        let is_unread = |entry: &Entry| entry.end.is_none() && self.access_of(entry) == Access::Closed;
        let unread: Vec<(CopyId, Entry)> = {
            let catalog = self.catalog();
            let wanted = catalog.of(key).filter(|(_, it)| it.is_free() && is_unread(it) && is_wanted(it));
            wanted.map(|(id, entry)| (id, entry.clone())).collect()
        };
        for (id, entry) in unread {
            let files = &self.dirs[entry.disk].files;
            let path = self.locate(&entry).path;
            let inspect =
                || Ok::<_, LogError>((files.inspect(&path, entry.offsets.recovery_point)?, files.size_of(&path)?));
            match inspect() {
                Ok((end, bytes)) => self.catalog().update(id, |it| {
                    it.end = Some(end);
                    it.bytes = Some(bytes);
                }),
                Err(error) => warn!(event = "partition.unreadable", %error, "failed to read a log that is not open"),
            }
        }
    }

    /// Deletes the files of the copies on `disk` that were discarded, also before the last restart. This can be slow.
    pub fn remove_discarded(&self, disk: DiskIndex) {
        let dir = &self.dirs[disk];
        let discarded = dir.check_usable().and_then(|()| dir.files.list_discarded()).unwrap_or_default();
        // If a rename were lost in a crash, a half-deleted directory would look like a partition.
        if discarded.is_empty() || dir.files.sync().is_err() {
            return;
        }
        for path in discarded {
            // After a stop, the next start deletes the rest.
            if let Err(error) = dir.files.remove_all(&path)
                && !dir.gate.is_closed()
            {
                let path = path.display();
                warn!(event = "partition.delete_failed", %path, %error, "failed to delete a removed partition");
            }
        }
    }

    /// Publishes the list of strays and the sizes of deleted topics. Does no disk I/O.
    pub fn review(&self, image: &Image) {
        let mut strays = Strays::new();
        let mut kept = Kept::default();
        let mut catalog = self.catalog();
        let unused: BTreeSet<PartitionKey> =
            catalog.iter().filter(|(_, it)| it.is_free()).map(|(id, _)| id.0).collect();
        for key @ (topic, index) in unused {
            let status = TopicStatus::of(image, topic);
            kept.topics.insert(topic, status);
            let assignment = Assignment::of(image, key, self.me);
            for (id, disposition) in self.classify(&mut catalog, key, assignment) {
                // Until its disk has discarded it, the copy of a purged topic must count as space that is about to be
                // freed, or a disk that is low on space would have more topics purged than necessary. One that cannot
                // be discarded must not count, or it would prevent the purges that do free space.
                let is_about_to_be_freed = |it: &Entry| matches!(assignment, Assignment::Purged) && !it.is_undeletable;
                let is_listed = |it: &Entry| disposition == Disposition::Kept || is_about_to_be_freed(it);
                let is_kept = |it: &&Entry| is_listed(it) && it.is_free() && self.access_of(it) == Access::Closed;
                let Some(entry) = catalog.get(id).filter(is_kept) else { continue };
                let bytes = entry.bytes.unwrap_or(0);
                if matches!(status, TopicStatus::Deleted { .. } | TopicStatus::Purged) {
                    *kept.sizes.entry((self.dirs[entry.disk].path.to_path_buf(), topic)).or_default() += bytes;
                    continue;
                }
                let stray = strays.entry(topic).or_default();
                (stray.name, stray.bytes) = (entry.name.to_string(), stray.bytes + bytes);

                // Two copies that were taken from Kafka at different times may disagree, and either can be installed.
                let start = entry.offsets.log_start;
                let other_start = stray.partitions.contains_key(&index).then(|| stray.start_of(index));
                let is_foreign = entry.manifest.generation.is_foreign();
                let is_disputed = is_foreign && other_start.is_some_and(|other| other != start);
                stray.has_unknown_start |= entry.is_start_unknown || is_disputed;
                if let Some(error) = &entry.copy_error {
                    stray.copy_error.get_or_insert_with(|| format!("{}-{index} ({error})", entry.name));
                }
                if start > other_start.unwrap_or(Offset(0)) {
                    stray.starts.insert(index, start);
                }

                // An unreadable copy counts as empty, so that it is reported but not preferred as leader.
                let end = stray.partitions.entry(index).or_insert(LogEnd::EMPTY);
                *end = entry.end.map_or(LogEnd::EMPTY, |end| end.likely).max(*end);
                if entry.is_start_unknown && !entry.is_start_reported {
                    catalog.update(id, |entry| entry.is_start_reported = true);
                }
            }
        }

        // Closing a large topic takes many batches. It must count in full from the first one, or a disk that is low on
        // space would have other topics purged in its place.
        for (_, entry) in catalog.iter().filter(|(_, it)| it.replica().is_some()) {
            let Some(bytes) = entry.bytes else { continue };
            let dir = &self.dirs[entry.disk];
            let topic = entry.manifest.topic;
            if dir.is_usable()
                && matches!(TopicStatus::of(image, topic), TopicStatus::Deleted { .. } | TopicStatus::Purged)
            {
                *kept.sizes.entry((dir.path.to_path_buf(), topic)).or_default() += bytes;
            }
        }
        drop(catalog);
        *self.kept() = kept;
        self.publish_strays(strays);
    }

    fn publish_strays(&self, strays: Strays) {
        let known = self.strays.borrow().clone();
        for (id, topic) in strays.iter().filter(|(id, _)| known.as_ref().is_none_or(|known| !known.contains_key(id))) {
            warn!(
                event = "partition.strays_found",
                topic = topic.name,
                topic_id = %id,
                bytes = topic.bytes,
                "found replicas that are not in the cluster metadata. Run `dohle stray list`"
            );
        }
        if known.as_deref() != Some(&strays) {
            self.strays.send_replace(Some(Arc::new(strays)));
        }
    }

    /// Returns the topics with unused copies whose status has changed since the last review or call.
    pub(crate) fn take_changed_topics(&self, image: &Image) -> Vec<TopicId> {
        let mut changed = Vec::new();
        for (topic, status) in &mut self.kept().topics {
            if std::mem::replace(status, TopicStatus::of(image, *topic)) != *status {
                changed.push(*topic);
            }
        }
        changed
    }

    fn kept(&self) -> MutexGuard<'_, Kept> {
        self.kept.lock()
    }

    pub fn kept_sizes(&self) -> KeptSizes {
        self.kept().sizes.clone()
    }

    /// Subscribes to the list of copies that the metadata does not know. `None` until the logs have been loaded.
    pub fn watch_strays(&self) -> watch::Receiver<Option<Arc<Strays>>> {
        self.strays.subscribe()
    }
}

impl Entry {
    /// Returns whether the copy can be opened as it is, for a topic with this name.
    pub(super) fn is_ready_as(&self, name: &str) -> bool {
        let is_marked_open = self.may_be_open || self.shutdown != LastShutdown::CleanStop;
        let has_origin = self.origin.or(self.start_origin).is_some();
        self.place == Place::Top && *self.name == *name && !has_origin && is_marked_open
    }
}
