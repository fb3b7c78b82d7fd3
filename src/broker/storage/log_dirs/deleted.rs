//! Keeps the replicas of deleted topics until the topics are restored or purged.
//!
//! They are set aside, moved back and deleted like stray replicas (`strays.rs`), but are not reported as strays.
//! Setting a replica aside needs some disk space. If that fails, the replica stays where it is, and a restore or a
//! purge finds it there.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, MutexGuard, PoisonError};

use tracing::warn;

use super::LogDirs;
use super::dir::{CheckpointEntry, Dir};
use crate::base::ids::{MetadataIndex, PartitionIndex, TopicId};
use crate::broker::storage::directory_queue::PartitionKey;
use crate::log::LogError;
use crate::metadata::Image;
use crate::partition::{Partition, PartitionError};

/// The size in bytes of each deleted topic's replicas in each log directory.
pub(crate) type KeptSizes = BTreeMap<(PathBuf, TopicId), u64>;

/// The broker's knowledge of the replicas of deleted topics.
#[derive(Default)]
pub(super) struct Kept {
    /// The sizes as of the last disk scan.
    pub sizes: KeptSizes,
    /// The topics that could be restored when the last disk scan was requested. That scan may still be running.
    pub scanned: Vec<TopicId>,
    /// The replicas that could not be set aside, with their topic names.
    pub unmoved: BTreeMap<PartitionKey, Arc<str>>,
    /// The topics that were set aside since the last disk scan, with the index of the metadata that caused it. A scan
    /// with older metadata would take them for strays.
    pub recent: BTreeMap<TopicId, MetadataIndex>,
}

impl LogDirs {
    pub(super) fn kept(&self) -> MutexGuard<'_, Kept> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn kept_sizes(&self) -> KeptSizes {
        self.kept().sizes.clone()
    }

    /// Returns whether a log that was neither closed nor set aside is still in a log directory.
    pub(crate) fn has_unmoved(&self) -> bool {
        !self.kept().unmoved.is_empty()
    }

    /// Stops all writes to a deleted topic's replica, and updates its checkpoint entry for the last time. The entry may
    /// be some seconds old, and an old log start offset would bring back trimmed records.
    pub(crate) fn detach(&self, partition: &Partition) {
        // A flush that is still running succeeds without syncing once the log is removed.
        let [_, flushed, ..] = partition.checkpoint();
        partition.mark_removed();
        self.dir_of(partition).update_entry(&partition.name, partition.index, |entry| {
            let [high_watermark, recovery_point, log_start, _] = partition.checkpoint();
            let recovery_point = recovery_point.min(flushed);
            Some(CheckpointEntry { high_watermark, recovery_point, log_start, is_restored: true, ..entry })
        });
    }

    /// Sets aside a replica of a topic that was deleted at or before `applied`. Returns the log directory that must be
    /// marked as failed, if a write or sync failed in it.
    pub(crate) fn keep_partition(
        &self,
        (topic, index): PartitionKey,
        name: &str,
        applied: MetadataIndex,
    ) -> Option<(PathBuf, LogError)> {
        self.kept().recent.insert(topic, applied);
        let mut failure = None;
        for dir in &self.dirs {
            let found = dir.failure_reason().is_none().then(|| self.read_topic_id(dir, topic, name, index));
            match found {
                Some(Ok(Some(other))) if other != topic => {}
                None | Some(Ok(None)) => dir.forget(name, index),
                // A log with a corrupt topic id is kept too, because no other topic has this name.
                Some(Ok(Some(_)) | Err(_)) => {
                    let Err(error) = self.try_set_aside(dir, topic, name, index) else { continue };
                    warn!(
                        event = "partition.keep_failed",
                        topic = name,
                        partition = %index,
                        %error,
                        "failed to set aside a replica of a deleted topic; its files stay where they are"
                    );
                    if !error.is_retriable() {
                        failure = Some((dir.files.path().to_owned(), error));
                    }
                }
            }
        }
        failure
    }

    /// Returns the replicas that could not be set aside and whose topics have been purged since.
    pub(crate) fn purged_unmoved(&self, image: &Image) -> Vec<(PartitionKey, Arc<str>)> {
        let kept = self.kept();
        let purged = kept.unmoved.iter().filter(|((topic, _), _)| image.topics().was_deleted(*topic));
        purged.map(|(key, name)| (*key, Arc::clone(name))).collect()
    }

    /// Tracks a log that stays in its log directory without being open, so that a purge of its topic deletes it.
    pub(crate) fn track_unmoved(&self, key: PartitionKey, name: &Arc<str>) {
        self.kept().unmoved.insert(key, Arc::clone(name));
    }

    /// Stops tracking a replica that could not be set aside. Returns false if it was not tracked.
    pub(crate) fn take_unmoved(&self, key: PartitionKey) -> bool {
        self.kept().unmoved.remove(&key).is_some()
    }

    /// Returns whether a restored replica has no log. Fails if the log may be in a failed log directory, because a new
    /// log would be a second one once that directory is repaired.
    pub(crate) fn lacks_restored(
        &self,
        topic: TopicId,
        name: &str,
        index: PartitionIndex,
    ) -> Result<bool, PartitionError> {
        match self.dir_for_existing(topic, name, index)? {
            None if self.any_failed() => {
                Err(PartitionError::Storage("the restored replica may be in a log directory that has failed".into()))
            }
            found => Ok(found.is_none()),
        }
    }

    /// Returns whether an opened log ends below the high watermark that was saved for it.
    pub(crate) fn lacks_committed(&self, partition: &Partition) -> bool {
        let entry = self.dir_of(partition).entry(&partition.name, partition.index);
        entry.is_some_and(|entry| partition.log_ends().end < entry.high_watermark)
    }

    /// Adds the sizes of the replicas in `dir` that belong to topics that can be restored. Unreadable files count as 0.
    pub(super) fn measure_kept(&self, dir: &Dir, image: &Image, sizes: &mut KeptSizes) {
        let unmoved = self
            .kept()
            .unmoved
            .clone()
            .into_iter()
            .filter(|((_, index), name)| self.world.disk.list(&dir.files.partition_path(name, *index)).is_ok());
        let unmoved = unmoved.map(|((topic, index), name)| (topic, dir.files.partition_path(&name, index)));
        let moved = dir.files.stray_topics().unwrap_or_default().into_iter().flat_map(|topic| {
            dir.files.strays(topic).unwrap_or_default().into_iter().map(move |replica| (topic, replica.path))
        });
        for (topic, log) in moved.chain(unmoved).filter(|(topic, _)| image.restorable().get(*topic).is_some()) {
            *sizes.entry((dir.files.path().to_owned(), topic)).or_default() += dir.files.size_of(&log).unwrap_or(0);
        }
    }
}
