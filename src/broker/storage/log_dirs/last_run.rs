//! Records each run of the broker in `<data-dir>/session.toml`, and decides what the last one means for each log.
//!
//! A log is intact after a restart only if it was closed, or if the metadata says that it had synced every committed
//! record. The record of the last run only adds evidence of a loss: a reboot, a failed disk, or a disk that is older
//! than the record. An unchanged boot id proves nothing, because a volume can lose its cache without a reboot.
//!
//! A run begins in three steps, so that a crash at any point loses no evidence. The conclusions go to the checkpoints
//! first, then the ids of the disks are saved, and only then is the record replaced.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::MutexGuard;

use serde::{Deserialize, Serialize};
use tracing::{error, warn};

use super::LogDirs;
use super::catalog::{Catalog, CopyId, DiskIndex, Entry, Place};
use super::checkpoint::RunStamp;
use crate::base::disk::{Disk, OpenMode};
use crate::base::ids::{BrokerEpoch, LogState, MetadataIndex, NodeId};
use crate::base::limits::MAX_LOGGED_PARTITIONS;
use crate::base::mutants::Mutant;
use crate::broker::storage::copies::Assignment;
use crate::log::{LastShutdown, LogError, Manifest};
use crate::metadata::nodes::{BootKind, Node};
use crate::metadata::{Image, StateHash};

/// The file in the data directory that tells the next start how this run ended.
const FILE: &str = "session.toml";

/// The format of `session.toml`.
#[derive(Serialize, Deserialize)]
struct SessionFile {
    broker_epoch: i64,
    /// The operating system's boot id.
    boot_id: String,
    /// Whether the run ended with an orderly stop.
    clean: bool,
    /// The ids of the log directories that failed.
    #[serde(default)]
    failed_directories: Vec<String>,
}

/// The evidence that a starting broker has about its previous run.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct PreviousRun {
    /// The broker epoch, or `None` if there is no readable record.
    pub epoch: Option<BrokerEpoch>,
    has_stopped: bool,
    is_same_boot: bool,
    /// Whether the record exists but is unreadable. A run empties the file if it cannot write that a disk has failed.
    is_unreadable: bool,
    failed_directories: Vec<String>,
}

impl PreviousRun {
    /// Reads `session.toml`.
    pub fn read(disk: &dyn Disk, data_dir: &Path) -> io::Result<Self> {
        let Some(bytes) = disk.read(&data_dir.join(FILE))? else { return Ok(Self::default()) };
        let Ok(file) = toml::from_slice::<SessionFile>(&bytes) else {
            return Ok(Self { is_unreadable: true, ..Self::default() });
        };
        Ok(Self {
            epoch: Some(BrokerEpoch(file.broker_epoch)),
            has_stopped: file.clean,
            is_same_boot: file.boot_id == disk.boot_id()?.0.to_string(),
            is_unreadable: false,
            failed_directories: file.failed_directories,
        })
    }

    /// Returns how the run ended, for the node's registration. A node that has never run counts as stopped cleanly.
    pub fn boot(&self) -> BootKind {
        if self.has_stopped || *self == Self::default() {
            BootKind::Clean
        } else if self.is_same_boot {
            BootKind::ProcessCrash
        } else {
            BootKind::MachineCrash
        }
    }

    /// Returns whether a disk missed a part of this run. `stamp` is from its checkpoint, if this cluster wrote that.
    pub(super) fn is_missed_by(&self, directory: &str, stamp: Option<&RunStamp>) -> bool {
        let has_failed = self.is_unreadable || self.failed_directories.iter().any(|id| id == directory);
        has_failed || stamp.map(|it| (it.epoch, it.has_stopped)) < self.epoch.map(|epoch| (epoch, self.has_stopped))
    }
}

/// The evidence that determines the state of one log after a restart.
#[derive(Clone, Copy)]
struct Evidence {
    /// The log's disk missed a part of the last run, or the whole node is an older copy.
    is_outdated: bool,
    is_same_boot: bool,
    /// The metadata says that this replica had synced every committed record, and this must be the copy that did.
    is_synced: bool,
}

/// Lowers the state of a log to what the evidence allows, and chooses its recovery.
fn assess(entry: &mut Entry, evidence: Evidence) {
    // This comes first, because an outdated disk's own checkpoint proves nothing. Its log may have been closed
    // properly, and still lack what the replica acknowledged later.
    if evidence.is_outdated {
        entry.shutdown = LastShutdown::MissedSync;
        return entry.distrust(LogState::Truncated);
    }

    // A log that was neither closed nor synced may have had records only in the page cache. A reboot has dropped that
    // cache. Without a reboot, it has probably survived, which is enough for step 2 of the election rule.
    let planted_bug = if evidence.is_same_boot { Mutant::RemountUnnoticed } else { Mutant::MachineCrashUnnoticed };
    if entry.shutdown == LastShutdown::CleanStop || evidence.is_synced || planted_bug.is_enabled() {
        return;
    }
    entry.distrust(if evidence.is_same_boot { LogState::MaybeTruncated } else { LogState::Truncated });
}

/// Marks a copy from Kafka that has arrived after its partition was adopted as a missing log.
///
/// Such a copy has none of the records that this cluster has committed, and may have overwritten the log that had them.
/// Like any other replacement, it must not lead unless an operator accepts that loss.
fn distrust_late_copy(entry: &mut Entry) {
    entry.distrust(LogState::Missing);
    warn!(
        event = "partition.replaced_by_copy",
        topic = &*entry.name,
        partition = %entry.manifest.partition,
        "found a new copy from Kafka for an adopted partition. It lacks whatever was written to Dohle, so it counts as \
         a missing log. See docs/coming-from-kafka.md"
    );
}

impl LogDirs {
    /// Begins the run that `image` has registered as `me`. No log may be opened earlier. Blocks on disk I/O.
    pub fn begin_run(&self, image: &Image, me: &Node) {
        let is_node_outdated = me.registration.boot == BootKind::Outdated;

        // Draw the conclusions from the last run while its record still exists.
        {
            let mut catalog = self.catalog();
            self.assess_copies(&mut catalog, image, is_node_outdated);
            self.note_absent_copies(&mut catalog, image, is_node_outdated);
        }

        // Only the first run since a recovery finds checkpoints without a position in the metadata. A run that finds
        // none cannot rule out that it has missed the cluster's last recovery.
        let may_be_late =
            if self.has_found_checkpoint { self.metadata_position().is_none() } else { self.recovery.has_happened() };
        if may_be_late {
            self.report_late_starts(image);
        }

        // The review must be saved before strays are adopted, or a restart would take the adoption for an older one.
        self.review_recalled_starts(image);

        // Make the conclusions durable, and mark the logs as open before anything is written to them. Otherwise, a
        // crash in this run would look like the clean stop of the last one.
        self.update_stamp(|stamp| stamp.epoch = me.epoch);
        self.note_metadata(image);
        for (disk, dir) in self.usable() {
            // A full disk keeps the stamp of the last run. That is safe, because the disk then counts as outdated.
            if let Err(error) = self.write_checkpoint(disk)
                && !error.is_retriable()
            {
                dir.fail(&error.to_string());
                log_open_failure(&dir.path, &error);
            }
        }

        // These two files are the evidence of a lost disk and of a reboot, so they are replaced only now.
        self.save_directory_ids();
        self.write_session();
    }

    /// Warns of the deletions that only this broker may know, if a recovery has gone on without it (T6).
    ///
    /// They are not repeated automatically. The election may have given those offsets to new records, and a disk that
    /// has missed the recovery may be from a copy of the cluster.
    fn report_late_starts(&self, image: &Image) {
        let recalled = self.catalog().recalled_starts();
        for (&((id, index), _), start) in recalled.iter().filter(|((_, origin), _)| *origin == self.bootstrap) {
            if let Some(topic) = image.topic_or_restorable(id)
                && topic.partition(index).is_some_and(|partition| !partition.state.awaits_recovery)
                && image.remote().log(id, index).unwrap_or_default().lacks_deletion(*start)
            {
                warn!(
                    event = "remote.deletion_missed",
                    topic = %topic.name,
                    partition = %index,
                    before_offset = %start.offset,
                    is_outdated = start.outdated_before != MetadataIndex(0),
                    "records that this broker had deleted or compacted may be readable again, because the metadata \
                     does not know of that; see docs/recovery-background.md for how to repeat the deletion"
                );
            }
        }
    }

    fn assess_copies(&self, catalog: &mut Catalog, image: &Image, is_node_outdated: bool) {
        // A newer copy of any log may be on a disk that cannot be read.
        let sees_all_copies = !self.has_lost_disk && self.dirs.iter().all(|dir| !dir.is_unscanned);
        let ids: Vec<CopyId> = catalog.iter().map(|(id, _)| id).collect();
        for id in &ids {
            let (topic, index) = id.0;
            let partition = image.topic_or_restorable(topic).and_then(|topic| topic.partition(index));
            let is_synced = sees_all_copies && partition.is_some_and(|it| it.is_in(self.me, it.state.flushed));
            catalog.update(*id, |entry| {
                if partition.is_some() && entry.manifest.is_import_pending && !entry.is_known_copy {
                    distrust_late_copy(entry);
                }
                let is_outdated = is_node_outdated || self.dirs[entry.disk].is_outdated;
                assess(entry, Evidence { is_outdated, is_same_boot: self.previous_run.is_same_boot, is_synced });
                entry.may_be_open = entry.place == Place::Top;
            });
        }

        // Choosing between several copies can lower a state too, which must be durable before the others are moved.
        for id in ids {
            self.classify(catalog, id.0, Assignment::of(image, id.0, self.me));
        }
    }

    /// Adds an entry for each replica that has no copy, if there is a reason to believe that it had one.
    fn note_absent_copies(&self, catalog: &mut Catalog, image: &Image, is_node_outdated: bool) {
        // A replica without an entry gets a new, empty log that may count as intact, and could win an election. The
        // entry prevents that. It is placed on a disk that could not be read if there is one, because the log may be
        // there.
        let has_lost_logs = is_node_outdated || self.has_lost_disk || self.dirs.iter().any(|dir| dir.is_outdated);
        let unscanned = self.dirs.iter().position(|dir| dir.is_unscanned);
        let usable = self.usable().next().map(|(disk, _)| disk);
        let location: Option<(DiskIndex, Place)> = match unscanned {
            Some(disk) => Some((disk, Place::Top)),
            None => usable.filter(|_| has_lost_logs).map(|disk| (disk, Place::Gone)),
        };

        let deleted = image.restorable().iter().map(|it| &*it.topic);
        let mut missing = Vec::new();
        for topic in image.topics().iter().chain(deleted) {
            for (index, _) in topic.partitions().filter(|(_, it)| it.position(self.me).is_some()) {
                let key = (topic.id, index);
                // A replica whose disk missed the last run may have been rebuilt on the disk that is now unreadable.
                let may_be_replaced = |entry: &Entry| unscanned.is_some() && self.dirs[entry.disk].is_outdated;
                if catalog.of(key).any(|(_, entry)| entry.place != Place::Gone && !may_be_replaced(entry)) {
                    continue;
                }
                if let Some((disk, place)) = location.filter(|_| unscanned.is_some() || catalog.of(key).count() == 0) {
                    let manifest = Manifest { state: LogState::Missing, ..Manifest::unknown(topic.id, index) };
                    catalog.insert(Entry::new(manifest, topic.name.clone(), disk, place));
                }
                if unscanned.is_none() && catalog.of(key).count() > 0 {
                    missing.push(format!("{}-{index}", topic.name));
                }
            }
        }

        if !missing.is_empty() {
            warn!(
                event = "broker.replicas_lost",
                count = missing.len(),
                partitions = missing[..missing.len().min(MAX_LOGGED_PARTITIONS)].join(", "),
                "the logs of some replicas are gone, and will be copied from their leaders. A partition without \
                 another replica stays offline. If a volume is not mounted, see docs/recovery.md"
            );
        }
    }

    /// Ends the run after its logs were closed. Does nothing if it has not begun. Blocks on disk I/O.
    pub(super) fn end_run(&self) {
        if self.stamp().epoch == BrokerEpoch(0) {
            return;
        }
        {
            let mut catalog = self.catalog();
            let unused: Vec<CopyId> = catalog.iter().filter(|(_, it)| it.is_free()).map(|(id, _)| id).collect();
            unused.into_iter().for_each(|id| catalog.update(id, |entry| entry.may_be_open = false));
        }

        // The checkpoints are written before the record of the run. The next start takes a disk whose checkpoint is
        // behind that record for outdated, which is right only for a disk that was skipped or failed here.
        self.update_stamp(|stamp| stamp.has_stopped = true);
        let responding: Vec<_> = self.usable().filter(|(disk, _)| !self.is_stalled(*disk)).collect();
        for (disk, dir) in &responding {
            // Workers may still have jobs. The gate closes under the lock, so none of them can replace this checkpoint.
            // A job that is cut short leaves what a crash would, which the next start can repair.
            let guard = dir.lock_checkpoint();
            if let Err(error) = self.write_locked(*disk, &guard) {
                warn!(event = "log.checkpoint_failed", %error, "failed to write a log directory's last checkpoint");
            }
            dir.gate.close();
        }

        // The other disks are closed too, but not waited for, because their calls may never return.
        self.dirs.iter().for_each(|dir| dir.gate.close());
        responding.iter().for_each(|(_, dir)| dir.gate.wait_for_changes());
        self.write_session();
    }

    /// Writes the record of this run, if it has begun. Blocks on disk I/O.
    pub fn write_session(&self) {
        // The record is built under the lock, so that a later write never lacks a failure that an earlier one had.
        let _guard = self.session_lock.lock();
        let RunStamp { epoch, has_stopped, .. } = *self.stamp();
        if epoch == BrokerEpoch(0) {
            return;
        }
        let failed = self.dirs.iter().filter(|dir| !dir.is_usable());
        let failed_directories: Vec<String> = failed.filter_map(|dir| Some(dir.id?.to_string())).collect();
        let has_failure = !failed_directories.is_empty();
        let disk = &*self.world.disk;
        let path = self.data_dir.join(FILE);
        let write = || {
            let boot_id = disk.boot_id()?.0.to_string();
            let file = SessionFile { broker_epoch: epoch.0, boot_id, clean: has_stopped, failed_directories };
            disk.replace(&path, toml::to_string(&file).map_err(io::Error::other)?.as_bytes())
        };
        let Err(error) = write() else { return };
        warn!(event = "broker.session_write_failed", %error, "failed to write session.toml");
        // The file may be on the disk that has failed. Emptying it needs no sync, and makes every disk outdated.
        if has_failure && let Err(error) = disk.open(&path, OpenMode::Write).and_then(|file| file.set_len(0)) {
            error!(
                event = "log_dir.failure_not_recorded",
                %error,
                "failed to record a disk failure; the next start will not know that a disk failed"
            );
        }
    }

    /// Returns the index and hash of the latest metadata that this broker is known to have applied.
    pub(crate) fn metadata_position(&self) -> Option<(MetadataIndex, StateHash)> {
        let stamp = self.stamp();
        (stamp.metadata_index > 0).then(|| (MetadataIndex(stamp.metadata_index), StateHash(stamp.metadata_hash)))
    }

    /// Notes for the next checkpoints that this broker has applied `image`, which must contain its registration.
    pub(crate) fn note_metadata(&self, image: &Image) {
        self.update_stamp(|stamp| {
            if image.applied().0 > stamp.metadata_index {
                (stamp.metadata_index, stamp.metadata_hash) = (image.applied().0, image.hash().0);
            }
        });
    }

    /// Returns the brokers that the checkpoints list.
    pub(crate) fn remembered_brokers(&self) -> Vec<NodeId> {
        self.stamp().brokers.iter().copied().collect()
    }

    /// Notes the brokers of `image` and those that a recovery may still need. A change brings the checkpoints forward.
    pub(crate) fn note_brokers(&self, image: &Image) {
        let saved = self.stamp().brokers.clone();
        let mut brokers: BTreeSet<NodeId> = image.nodes().iter().filter(|it| it.is_broker()).map(|it| it.id).collect();
        let unknown: Vec<_> = saved.iter().filter(|node| image.nodes().last_registration(**node).is_none()).collect();

        // After an accidental bootstrap, an operator may yet restore a backup of the cluster that has written the logs.
        let has_foreign_log = || self.catalog().iter().any(|(_, it)| it.origin.is_some_and(|it| it != self.bootstrap));
        if !unknown.is_empty() && (image.awaiting_recovery().next().is_some() || has_foreign_log()) {
            brokers.extend(unknown);
        }
        if brokers != saved {
            self.update_stamp(|stamp| stamp.brokers = brokers);
            self.dirs.iter().for_each(|dir| dir.checkpoint_due.notify_one());
        }
    }

    fn update_stamp(&self, change: impl FnOnce(&mut RunStamp)) {
        let mut stamp = self.stamp();
        let before = stamp.clone();
        change(&mut stamp);
        let is_changed = *stamp != before;
        drop(stamp);
        if is_changed {
            let mut catalog = self.catalog();
            (0..self.dirs.len()).for_each(|disk| catalog.mark_dirty(disk));
        }
    }

    pub(super) fn stamp(&self) -> MutexGuard<'_, RunStamp> {
        self.stamp.lock()
    }
}

pub(super) fn log_open_failure(dir: &Path, error: &LogError) {
    error!(
        event = "log_dir.open_failed",
        dir = %dir.display(),
        %error,
        "failed to open a log directory; fix the directory and restart the broker"
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::{PartitionIndex, TopicId};
    use LastShutdown::{CleanStop, Crash, MissedSync};
    use LogState::{Intact, MaybeTruncated, Missing, Truncated};

    #[test]
    fn state_after_a_restart_follows_from_the_evidence() {
        let none = Evidence { is_outdated: false, is_same_boot: true, is_synced: false };
        let reboot = Evidence { is_same_boot: false, ..none };
        let cases = [
            ((Intact, CleanStop), reboot, (Intact, CleanStop)),
            ((Intact, Crash), none, (MaybeTruncated, Crash)),
            ((Intact, Crash), reboot, (Truncated, Crash)),
            ((Intact, Crash), Evidence { is_synced: true, ..reboot }, (Intact, Crash)),
            ((Intact, CleanStop), Evidence { is_outdated: true, is_synced: true, ..none }, (Truncated, MissedSync)),
            ((MaybeTruncated, CleanStop), none, (MaybeTruncated, CleanStop)),
            ((Truncated, Crash), Evidence { is_synced: true, ..none }, (Truncated, Crash)),
            ((Missing, Crash), reboot, (Missing, Crash)),
        ];
        for ((state, shutdown), evidence, expected) in cases {
            let manifest = Manifest::unknown(TopicId::default(), PartitionIndex(0));
            let mut entry = Entry { state, shutdown, ..Entry::new(manifest, "t".into(), 0, Place::Top) };
            assess(&mut entry, evidence);
            assert_eq!((entry.state, entry.shutdown), expected, "the log was {state:?} after {shutdown:?}");
        }
    }
}
