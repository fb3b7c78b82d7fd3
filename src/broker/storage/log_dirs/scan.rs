//! Finds all copies of logs on all disks, once, at startup.
//!
//! A copy consists of a directory with a manifest, and a line in its disk's checkpoint. A crash or an operator can
//! leave either without the other, so the scan matches them:
//!
//! - A line without a directory stays in the catalog if the log ever had records, as evidence that they are lost.
//! - A directory without a line is new if the last run created it. Otherwise, it counts as truncated, and its
//!   first leader epoch gives its start offset. If the whole checkpoint is lost, nothing gives the start of its remote
//!   records, so the next recovery needs a decision about them. If it has taken the place of another log, it counts as
//!   missing.
//! - A directory without a readable manifest gets it back from the line with its name. If there is none, it gets a new
//!   topic id, so that it is kept as a stray and can be adopted. On a disk that has Kafka's checkpoint, it then counts
//!   as a copy from Kafka.
//! - A directory with neither a manifest nor records is not a log. It is left alone, unless it has only a log's files.
//! - A directory that may have been copied from Kafka takes its start offset from Kafka's checkpoint, if its own files
//!   confirm that offset. Otherwise its start is unknown, which prevents its adoption, and the next scan tries again.
//! - Until a copy from Kafka has been imported, an operator may complete or replace it. Each scan therefore takes its
//!   offsets from its files, and never from its line. Each such copy gets a generation of its own, so that a directory
//!   that it has replaced cannot get its line.

use std::collections::BTreeMap;
use std::sync::Arc;

use tracing::warn;

use super::catalog::{Catalog, DiskIndex, Entry, Place, RecalledStarts, SavedOffsets};
use super::checkpoint::{self, RunStamp};
use super::dir::Dir;
use crate::base::ids::{BootstrapId, DirectoryId, LogState, Offset, PartitionIndex, TopicId};
use crate::base::world::World;
use crate::log::{
    DirMeta, Fingerprint, FoundManifest, Generation, LastShutdown, LogDir, LogError, Manifest, Occupant,
    PartitionDirEntry, TxnIndexCount,
};
use crate::metadata::Image;
use crate::metadata::saved_start::SavedStart;

/// The contents of one disk.
#[derive(Default)]
pub(super) struct DiskContents {
    /// The run that wrote the checkpoint, or `None` if there is no checkpoint.
    pub run: Option<RunStamp>,
    pub is_new: bool,
    /// The cluster that last used the disk, if that is not the node's cluster.
    pub other_bootstrap: Option<BootstrapId>,
    saved: Vec<Entry>,
    starts_without_copy: RecalledStarts,
    /// Whether Kafka's checkpoint was found. It is read only if a directory may have been copied from Kafka.
    has_kafka_checkpoint: bool,
    found: Vec<FoundLog>,
}

/// A directory that is named like a partition.
struct FoundLog {
    disk: DiskIndex,
    /// The cluster that last used the disk.
    disk_user: BootstrapId,
    log: PartitionDirEntry,
    /// The topic id in the path, if the directory is under `stray/`.
    stray_topic: Option<TopicId>,
    manifest: FoundManifest,
    /// The start offset in Kafka's checkpoint, if the directory may have been copied from Kafka.
    kafka_start: Option<Offset>,
    /// Whether the directory has the list of segments that belongs to a copy from Kafka.
    has_segment_list: bool,
}

/// Reads a log directory that belongs to the node named in `meta`. An unformatted directory is formatted first.
pub(super) fn read_disk(
    world: &World,
    dir: &mut Dir,
    disk: DiskIndex,
    meta: &DirMeta,
) -> Result<DiskContents, LogError> {
    let files = LogDir::open(dir.disk(), &dir.path)?;
    let mut contents = DiskContents::default();
    dir.id = Some(match files.read_meta()? {
        None => {
            let directory = DirectoryId(world.entropy.uuid());
            files.write_meta(&DirMeta { directory, ..meta.clone() })?;
            contents.is_new = true;
            directory
        }
        Some(found) if found.cluster == meta.cluster && found.node == meta.node => {
            contents.other_bootstrap = Some(found.bootstrap).filter(|found| *found != meta.bootstrap);
            found.directory
        }
        Some(_) => {
            let reason =
                "this log directory belongs to another node or cluster. If metadata was lost, see docs/recovery.md";
            return Err(LogError::Malformed { path: dir.path.join("meta.properties"), line: 1, reason });
        }
    });
    dir.reserve_spare();
    dir.measure_space();
    if let Some(bytes) = files.read_checkpoint()? {
        let parsed = checkpoint::parse(&files.checkpoint_path(), &bytes, disk)?;
        contents.run = Some(parsed.run);
        contents.saved = parsed.entries;
        contents.starts_without_copy = parsed.starts_without_copy;
        for entry in contents.saved.iter_mut().filter(|entry| entry.offsets.start != SavedStart::NONE) {
            entry.start_origin = entry.start_origin.or(contents.other_bootstrap);
        }
    }
    for PartitionDirEntry { topic, partition, .. } in files.delete_futures()? {
        warn!(event = "log_move.interrupted", topic, %partition, "deleted a copy that a move has left behind");
    }
    let disk_user = contents.other_bootstrap.unwrap_or(meta.bootstrap);
    let top = files.partitions()?.into_iter().map(|log| (None, log));
    let strays = files.strays()?.into_iter().map(|(topic, log)| (Some(topic), log));
    for (stray_topic, log) in top.chain(strays) {
        // One unreadable file must not fail the whole disk. The log reports the error when it is opened.
        let manifest = match Manifest::read(&*dir.gate, &log.path) {
            Err(error) if error.is_retriable() => return Err(error),
            manifest => manifest.unwrap_or(FoundManifest::Unreadable),
        };
        let has_segment_list = match files.has_segment_list(&log.path) {
            Err(error) if error.is_retriable() => return Err(error),
            has_list => has_list.unwrap_or(false),
        };
        let found = FoundLog { disk, disk_user, log, stray_topic, manifest, kafka_start: None, has_segment_list };
        contents.found.push(found);
    }
    contents.add_kafka_starts(&files)?;
    Ok(contents)
}

impl DiskContents {
    /// Looks up the start offsets of the directories that may have been copied from Kafka.
    fn add_kafka_starts(&mut self, files: &LogDir) -> Result<(), LogError> {
        if !self.found.iter().any(FoundLog::may_be_foreign) {
            return Ok(());
        }
        let Some(starts) = files.read_kafka_starts()? else { return Ok(()) };
        self.has_kafka_checkpoint = true;
        for found in self.found.iter_mut().filter(|found| found.may_be_foreign()) {
            found.kafka_start = starts.get(&(found.log.topic.clone(), found.log.partition)).copied();
        }
        Ok(())
    }
}

/// Matches the directories of all disks with the lines of all checkpoints.
pub(super) fn build_catalog(
    world: &World,
    dirs: &[Dir],
    disks: &mut [DiskContents],
    meta: &DirMeta,
    has_remote_store: bool,
) -> Catalog {
    let mut catalog = Catalog::new(dirs.len());
    recall_starts(&mut catalog, disks, meta.bootstrap, has_remote_store);
    let mut saved: BTreeMap<(PartitionIndex, Arc<str>), Vec<Entry>> = BTreeMap::new();
    for entry in disks.iter_mut().flat_map(|contents| std::mem::take(&mut contents.saved)) {
        saved.entry((entry.manifest.partition, Arc::clone(&entry.name))).or_default().push(entry);
    }
    let mut scan = Scan { world, meta, has_remote_store, dirs, saved, catalog };
    let mut unmatched: Vec<FoundLog> = disks.iter_mut().flat_map(|it| std::mem::take(&mut it.found)).collect();

    // Certain matches come first, so that a less certain one cannot take another directory's line.
    unmatched.retain(|found| !scan.claim(found, |entry| entry.disk == found.disk && found.has_identity_of(entry)));
    unmatched.retain(|found| !scan.claim_renamed(found));
    unmatched.retain(|found| {
        // An operator's files in the place of a lost log must not become that log, or they would be deleted with it.
        let has_other_files = || matches!(dirs[found.disk].files.occupant(&found.log.path), Ok(Occupant::OtherFiles));
        !scan.claim(found, |entry| entry.disk == found.disk && found.may_be(entry) && !has_other_files())
    });
    for found in unmatched {
        if let Err(error) = scan.add_unlisted(&found, disks) {
            let path = found.log.path.display();
            warn!(event = "partition.unreadable", %path, %error, "failed to read a directory; it is left as it is");
        }
    }

    // The remaining lines have no directory. Without them, a replica that has lost its records would look like a new
    // one, and get an empty log that counts as intact.
    let Scan { saved, mut catalog, .. } = scan;
    for entry in saved.into_values().flatten() {
        if has_records(&entry) || entry.state == LogState::Missing {
            catalog.insert(Entry { end: None, bytes: None, ..entry });
        }
    }
    catalog
}

/// Returns whether a line shows that its log has had records.
fn has_records(line: &Entry) -> bool {
    line.offsets.recovery_point.max(line.offsets.high_watermark) > Offset(0)
}

/// Gives the catalog the starts in all lines of all checkpoints.
fn recall_starts(catalog: &mut Catalog, disks: &[DiskContents], bootstrap: BootstrapId, has_remote_store: bool) {
    for contents in disks {
        for entry in &contents.saved {
            catalog.recall_start(entry.key(), entry.start_origin.unwrap_or(bootstrap), entry.offsets.start);
        }
        for (&(key, origin), &start) in &contents.starts_without_copy {
            catalog.recall_start(key, origin, start);
        }

        // Nothing records what another cluster deletes or compacts, so every segment list so far may be outdated (T6).
        // That cluster has had a log if the copy has its start, if this cluster's start has lost its copy, or if the
        // manifest names it. A new bootstrap thus marks the logs that it finds too, which outdates nothing, because it
        // has no lists yet.
        if contents.other_bootstrap.is_some() {
            let taken = contents.saved.iter().filter(|it| it.start_origin.is_some_and(|origin| origin != bootstrap));
            let lost = contents.starts_without_copy.keys().filter(|(_, origin)| *origin == bootstrap);
            let manifests = contents.found.iter().filter_map(FoundLog::tierable_manifest);
            let used = manifests.filter(|it| has_remote_store && it.other_user(bootstrap).is_some());
            let keys = taken.map(Entry::key).chain(lost.map(|(key, _)| *key));
            for key in keys.chain(used.map(|it| (it.topic, it.partition))) {
                catalog.recall_start(key, bootstrap, SavedStart::UNKNOWN);
            }
        }
    }
}

impl FoundLog {
    fn place(&self) -> Place {
        if self.stray_topic.is_some() { Place::Stray } else { Place::Top }
    }

    /// Returns the manifest, unless it is unreadable or the directory has the name of another partition.
    fn valid_manifest(&self) -> Option<Manifest> {
        let FoundManifest::Valid(manifest) = self.manifest else { return None };
        let is_in_place = self.stray_topic.is_none_or(|topic| topic == manifest.topic);
        (manifest.partition == self.log.partition && is_in_place).then_some(manifest)
    }

    fn tierable_manifest(&self) -> Option<Manifest> {
        self.valid_manifest().filter(|_| Image::can_be_tiered(&self.log.topic))
    }

    /// Returns the topic id of a directory that has no valid manifest, if its path or Kafka's two lines give it.
    fn topic_hint(&self) -> Option<TopicId> {
        match self.manifest {
            FoundManifest::TopicOnly(topic) => self.stray_topic.or(Some(topic)),
            FoundManifest::Valid(_) | FoundManifest::Unreadable => self.stray_topic,
        }
    }

    /// Returns whether Kafka may have created the directory. An earlier start can have replaced its manifest.
    fn may_be_foreign(&self) -> bool {
        self.has_segment_list || self.valid_manifest().is_none_or(|manifest| manifest.generation.is_foreign())
    }

    /// Returns whether the directory is a copy from Kafka that has not been imported. `entry` is its line.
    fn is_import_pending(&self, entry: &Entry) -> bool {
        // An import removes the list. If it is back, Kafka's files were copied over the log and spared its manifest.
        if let FoundManifest::Valid(manifest) = self.manifest {
            return manifest.is_import_pending || self.has_segment_list;
        }

        // An incomplete copy can lack its list or Kafka's manifest, so either is enough.
        let has_kafka_manifest = matches!(self.manifest, FoundManifest::TopicOnly(_));
        self.has_segment_list || has_kafka_manifest || entry.manifest.is_import_pending
    }

    fn has_identity_of(&self, entry: &Entry) -> bool {
        let identity = |manifest: Manifest| (manifest.topic, manifest.partition, manifest.generation);
        self.valid_manifest().map(identity) == Some(identity(entry.manifest))
    }

    /// Returns whether a line with this directory's name may describe it, although the manifest does not say so.
    fn may_be(&self, entry: &Entry) -> bool {
        let has_manifest = matches!(self.manifest, FoundManifest::Valid(_));
        !has_manifest && self.topic_hint().is_none_or(|topic| topic == entry.manifest.topic)
    }
}

struct Scan<'a> {
    world: &'a World,
    meta: &'a DirMeta,
    has_remote_store: bool,
    dirs: &'a [Dir],
    /// The lines that no directory has claimed yet, by partition index and topic name.
    saved: BTreeMap<(PartitionIndex, Arc<str>), Vec<Entry>>,
    catalog: Catalog,
}

impl Scan<'_> {
    /// Gives a directory the newest line with its name that `matches`. Returns false if there is none.
    fn claim(&mut self, found: &FoundLog, matches: impl Fn(&Entry) -> bool) -> bool {
        let Some(lines) = self.saved.get_mut(&(found.log.partition, found.log.topic.as_str().into())) else {
            return false;
        };
        let matching = lines.iter().enumerate().filter(|(_, entry)| matches(entry));
        let Some((position, _)) = matching.max_by_key(|(_, entry)| entry.manifest.generation) else { return false };
        let entry = lines.swap_remove(position);
        self.add(found, entry);
        true
    }

    /// Finds the line of a directory that was renamed, or that an operator has moved to another disk.
    fn claim_renamed(&mut self, found: &FoundLog) -> bool {
        let same_index = self.saved.range_mut((found.log.partition, Arc::from(""))..);
        let mut same_index = same_index.take_while(|((index, _), _)| *index == found.log.partition);
        let entry = same_index.find_map(|(_, lines)| {
            let position = lines.iter().position(|entry| found.has_identity_of(entry))?;
            Some(lines.swap_remove(position))
        });
        entry.map(|entry| self.add(found, entry)).is_some()
    }

    /// Adds a directory that no checkpoint lists.
    fn add_unlisted(&mut self, found: &FoundLog, disks: &[DiskContents]) -> Result<(), LogError> {
        let contents = &disks[found.disk];
        let last_run = contents.run.as_ref();
        let files = &self.dirs[found.disk].files;
        let path = &found.log.path;
        match files.occupant(path)? {
            Occupant::None => return files.remove_all(path), // a crash interrupted its creation
            Occupant::OtherFiles => {
                let path = path.display();
                warn!(event = "log_dir.unknown_directory", %path, "ignored a directory that is not a log");
                return Ok(());
            }
            Occupant::Log => {}
        }

        // Records whose topic is unknown get an id that no topic has. They are then kept as a stray, and never taken
        // for the log of a topic with the same name.
        let topic = found.valid_manifest().map(|it| it.topic).or(found.topic_hint());
        let topic = topic.unwrap_or_else(|| TopicId(self.world.entropy.uuid()));

        // A second directory with the same manifest is an operator's copy. It must not pass for the rest of a move.
        let mut siblings = self.catalog.of((topic, found.log.partition));
        let is_duplicate = siblings.any(|(_, entry)| found.has_identity_of(entry));
        drop(siblings);
        let manifest = found.valid_manifest().filter(|_| !is_duplicate);
        let mut manifest = manifest.unwrap_or_else(|| Manifest::unknown(topic, found.log.partition));

        // An interrupted copy from Kafka can lack both files that identify it. Kafka's checkpoint is copied first.
        manifest.is_import_pending |= contents.has_kafka_checkpoint && found.manifest == FoundManifest::Unreadable;

        // A log that the last run created after its last checkpoint has no line yet, and the offsets of a new log are
        // right for it. Any other directory has an unknown past.
        let mut entry = Entry::new(manifest, "".into(), found.disk, found.place());
        let created = self.own_generation(&manifest);
        let is_from_last_run = created.zip(last_run).is_some_and(|(created, run)| created.run == run.epoch);
        let is_replacement = self.replaces_other_log(found, &manifest, disks);
        if is_replacement || !is_from_last_run {
            // Without the offsets, recovery would take deleted segments for the losses of a crash.
            let (first_base, last_base) = files.segment_range(path)?.unwrap_or_default();
            entry.offsets = assume_offsets(first_base, last_base);
            entry.is_start_unknown = true;
            entry.distrust(if is_replacement { LogState::Missing } else { LogState::Truncated });
        }

        // Even a log from the last run can be old, if an operator has rescued it from a disk that had its line.
        entry.offsets.expired_to = SavedOffsets::UNKNOWN_EXPIRY;

        // A lost checkpoint may have been the only record of a deletion or a compaction (T6). The log's last user may
        // have had a store even if this node has none, and an operator can still restore its metadata.
        if let Some(manifest) = found.tierable_manifest().filter(|_| last_run.is_none()) {
            let bootstrap = self.meta.bootstrap;
            let own = self.has_remote_store.then_some(bootstrap);
            for origin in own.into_iter().chain(manifest.other_user(bootstrap)) {
                self.catalog.recall_start(entry.key(), origin, SavedStart::UNKNOWN);
            }
        }
        self.add(found, entry);
        Ok(())
    }

    /// Returns the generation of a log that this node has created. Only that can be compared with its own runs.
    fn own_generation(&self, manifest: &Manifest) -> Option<Generation> {
        let is_own = manifest.node == self.meta.node && !manifest.generation.is_foreign();
        is_own.then_some(manifest.generation)
    }

    /// Returns whether an unlisted directory has taken the place of another log of the partition, on any disk. It then
    /// lacks whatever was written to that log.
    fn replaces_other_log(&self, found: &FoundLog, manifest: &Manifest, disks: &[DiskContents]) -> bool {
        let lines = self.saved.get(&(found.log.partition, found.log.topic.as_str().into()));
        let mut lines = lines.into_iter().flatten().filter(|line| line.manifest.topic == manifest.topic);

        // A log can have records that are newer than its line. But a line with neither a generation nor records only
        // notes that the log was on a lost disk, from which this directory may have been rescued.
        let describes_log = |line: &Entry| line.manifest.generation != Generation::UNKNOWN || has_records(line);

        // A deleted log keeps its line until the next checkpoint, so a crash can leave that line next to a new log.
        let created = self.own_generation(manifest);
        let is_earlier_log = |line: &Entry| {
            let (Some(created), Some(run)) = (created, &disks[line.disk].run) else { return false };
            let listed = line.manifest.generation;
            let is_successor = listed.run == created.run && listed > created;

            // A later run may have written to any log that it lists, because an operator can bring an older one back.
            run.epoch <= created.run && !is_successor
        };
        found.place() == Place::Top && lines.any(|line| describes_log(line) && !is_earlier_log(line))
    }

    /// Returns the start offset of a log if its files agree with `claimed`. Logs a warning if they do not.
    fn confirm_start(&self, found: &FoundLog, claimed: Offset) -> Option<Offset> {
        let result = self.dirs[found.disk].files.confirm_start(&found.log.path, claimed);
        if let Ok(Some(start)) = result {
            return Some(start);
        }
        let path = found.log.path.display();
        let error = result.err().map(|error| error.to_string());
        warn!(event = "partition.start_unknown", %path, error, "failed to confirm a log's start offset");
        None
    }

    /// Gives a log whose start offset is unknown the one that its files confirm, if there is one.
    fn find_start(&self, found: &FoundLog, entry: &mut Entry) {
        // If the start offset cannot be recalled, the attempt to confirm it reports the failure.
        let is_identified = entry.manifest.generation != Generation::UNKNOWN;
        let files = &self.dirs[found.disk].files;
        let recalled = if is_identified { files.recall_start(&found.log.path).unwrap_or_default() } else { None };

        // A first segment above the saved start offset shows a loss, which must be noticed when the log is opened. So
        // the claimed offset is kept even if the files begin later.
        let start = entry.offsets.log_start.max(recalled.or(found.kafka_start).unwrap_or_default());
        entry.is_start_unknown = recalled.is_none() && self.confirm_start(found, start).is_none();
        if !entry.is_start_unknown && start != entry.offsets.log_start {
            let offsets = &mut entry.offsets;
            offsets.log_start = start;
            offsets.high_watermark = offsets.high_watermark.max(start);
            offsets.cleaned_to = offsets.cleaned_to.max(start);
            offsets.txn_indexes = TxnIndexCount::UNKNOWN;
        }
    }

    /// Checks a copy that has not been imported, and replaces its offsets with those that its files show.
    fn inspect_kafka_copy(&self, found: &FoundLog, entry: &mut Entry) {
        // The line alone is not enough, because a crash can follow an import before the next checkpoint.
        entry.is_known_copy &= found.valid_manifest().is_some_and(|manifest| manifest.is_import_pending);

        let files = &self.dirs[found.disk].files;
        if let Err(error) = files.compare_with_list(&found.log.path) {
            // The copy is about to be set aside, so the report must not name its current path.
            let error = if let LogError::BadCopy { reason, .. } = error { reason } else { error.to_string() };
            let path = found.log.path.display();
            warn!(event = "partition.copy_incomplete", %path, error, "found an incomplete copy of a log from Kafka");
            entry.copy_error = Some(error.into());
        }

        // If the segments cannot be listed, none counts as flushed.
        let segments = files.segment_range(&found.log.path);
        let (first_base, last_base) = segments.ok().flatten().unwrap_or_default();
        let confirmed = self.confirm_start(found, found.kafka_start.unwrap_or_default());
        entry.is_start_unknown = confirmed.is_none();

        let offsets = assume_offsets(confirmed.unwrap_or(first_base), last_base);
        entry.offsets = SavedOffsets { start: entry.offsets.start, ..offsets };
        (entry.shutdown, entry.end, entry.bytes) = (LastShutdown::Crash, None, None);
        entry.distrust(LogState::Truncated);
    }

    /// Adds a directory to the catalog. Replaces its manifest if that differs from `entry`, or if it is a new copy.
    fn add(&mut self, found: &FoundLog, mut entry: Entry) {
        (entry.name, entry.disk, entry.place) = (found.log.topic.as_str().into(), found.disk, found.place());

        // The saved end is reliable only for a log that was closed and set aside. Any other may have changed since.
        if entry.place == Place::Top || entry.shutdown != LastShutdown::CleanStop {
            (entry.end, entry.bytes) = (None, None);
        }

        let is_import_pending = found.is_import_pending(&entry);
        if is_import_pending {
            self.inspect_kafka_copy(found, &mut entry);
        } else if entry.is_start_unknown {
            self.find_start(found, &mut entry);
        }

        // A manifest that a copy has spared does not get the mark of a pending import. If the operator has added only
        // the list, deleting it again makes the log usable.
        let own_manifest = found.valid_manifest().filter(|_| found.has_identity_of(&entry));
        let last_user = entry.origin.or(Some(found.disk_user));
        let mut manifest = own_manifest.unwrap_or(Manifest { last_user, is_import_pending, ..entry.manifest });
        let is_same_copy = own_manifest.is_some() && entry.manifest.is_import_pending;
        if is_import_pending && !is_same_copy {
            manifest.generation = Generation::foreign(self.world.entropy.next_u64());
        }
        if own_manifest != Some(manifest) {
            // After a failure, the next start finds the directory as it was.
            let error = manifest.write(&*self.dirs[found.disk].gate, &found.log.path).err();
            let error = error.map(|error| error.to_string());
            let path = found.log.path.display();
            let topic_id = manifest.topic;
            warn!(event = "partition.manifest_replaced", %path, %topic_id, error, "replaced a log's manifest");
        }
        entry.manifest = Manifest { is_import_pending, ..manifest };

        // The line lacks the origin if the checkpoint was lost, or if an operator has moved a stray back.
        if entry.place == Place::Top {
            entry.origin = entry.origin.or(entry.manifest.other_user(self.meta.bootstrap));
        }
        self.catalog.insert(entry);
    }
}

/// Returns the offsets of a log of which only the files are known. Its last segment may not have been flushed.
fn assume_offsets(log_start: Offset, last_base: Offset) -> SavedOffsets {
    SavedOffsets {
        log_start,
        recovery_point: last_base,
        high_watermark: log_start,
        cleaned_to: log_start,
        compacted_to: log_start,
        expired_to: SavedOffsets::UNKNOWN_EXPIRY,
        txn_indexes: TxnIndexCount::UNKNOWN,
        fingerprint: Fingerprint::UNKNOWN,
        ..SavedOffsets::default()
    }
}
