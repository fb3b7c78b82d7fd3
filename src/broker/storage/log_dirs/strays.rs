//! Handles stray replicas: logs that are on this broker's disks although the metadata does not assign them to it.
//!
//! A replica is deleted only on evidence in the metadata: a tombstone for its topic id, or an assignment of its
//! partition that excludes this broker. Any other replica may be the only copy of its records, for example because the
//! controllers lost their data. It is set aside and reported until an operator adopts or purges it.
//!
//! The replicas of a deleted topic that can still be restored are set aside too, but not reported (`deleted.rs`).

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::watch;
use tracing::{info, warn};

use super::dir::Dir;
use super::{KeptSizes, LogDirs};
use crate::base::ids::{LeaderEpoch, LogEnd, NodeId, Offset, PartitionIndex, RecoveryId, TopicId};
use crate::base::mutants::Mutant;
use crate::log::{Log, LogError};
use crate::metadata::Image;
use crate::metadata::nodes::Strays;
use crate::metadata::partitions::{Partition, PartitionState};
use crate::partition::PartitionError;

impl LogDirs {
    /// Deletes each replica that the metadata does not assign to broker `me`, unless `is_in_use` returns true for it.
    /// A replica that may hold the only copy of some records is moved to the directory for stray replicas instead.
    pub(crate) fn remove_unassigned(
        &self,
        image: &Image,
        me: NodeId,
        recovery: RecoveryId,
        is_in_use: impl Fn(&str, PartitionIndex) -> bool,
    ) {
        for dir in self.usable() {
            for replica in dir.files.partitions().unwrap_or_default() {
                let (name, index) = (replica.topic.as_str(), replica.partition);
                if is_in_use(name, index) {
                    continue;
                }
                // A directory without a readable topic id may be anything, so it is left for an operator.
                let Ok(Some(topic)) = Log::topic_id(&*self.world.disk, &replica.path) else { continue };
                let path = replica.path.display();
                // An unassigned replica may hold the only copy of some records: the metadata may have been rolled back
                // to before the replica moved here, or the replica missed an unclean election whose winner lacks them.
                let may_be_only_copy = |assigned: &Partition| {
                    let PartitionState { leader_epoch, unclean_epoch, .. } = assigned.state;
                    let Ok((end, _)) = dir.files.inspect(&replica.path) else {
                        return recovery.has_happened() || unclean_epoch.is_some();
                    };
                    let missed_election = end.offset > Offset(0) && unclean_epoch > Some(end.epoch);
                    end.epoch > leader_epoch || recovery.separates(end.epoch, leader_epoch) || missed_election
                };
                let deleted = image.restorable().get(topic).map(|it| &*it.topic);
                let result = match image.topics().get(topic).or(deleted).and_then(|topic| topic.partition(index)) {
                    Some(assigned) if assigned.position(me).is_some() && deleted.is_some() => {
                        self.set_aside(dir, topic, name, index)
                    }
                    Some(assigned) if assigned.position(me).is_some() => continue,
                    Some(assigned) if may_be_only_copy(assigned) && !Mutant::RolledBackMoveDeleted.is_enabled() => {
                        self.set_aside(dir, topic, name, index)
                    }
                    None if !image.topics().was_deleted(topic) && !Mutant::UnknownTopicDeleted.is_enabled() => {
                        self.set_aside(dir, topic, name, index)
                    }
                    _ => self.discard(dir, name, index).map(|()| {
                        info!(
                            event = "partition.stray_removed",
                            %path,
                            "deleted the local replica of a partition that was deleted or reassigned"
                        );
                    }),
                };
                if let Err(error) = result {
                    warn!(
                        event = "partition.stray_remove_failed",
                        %path,
                        %error,
                        "failed to remove an unassigned replica"
                    );
                }
            }
        }
    }

    pub(crate) fn set_aside(
        &self,
        dir: &Dir,
        topic: TopicId,
        name: &str,
        index: PartitionIndex,
    ) -> Result<(), PartitionError> {
        Ok(self.try_set_aside(dir, topic, name, index)?)
    }

    /// Sets a replica aside. If that fails, remembers the replica, so that a purge of its topic can still delete it.
    pub(super) fn try_set_aside(
        &self,
        dir: &Dir,
        topic: TopicId,
        name: &str,
        index: PartitionIndex,
    ) -> Result<(), LogError> {
        self.may_have_strays.store(true, Ordering::Relaxed);
        let result = dir.set_aside(topic, name, index, None);
        match result {
            Ok(()) => self.kept().unmoved.remove(&(topic, index)),
            Err(_) => self.kept().unmoved.insert((topic, index), name.into()),
        };
        self.are_strays_changed.store(true, Ordering::Relaxed);
        result
    }

    /// Moves a log back from the directory for stray replicas when its partition is assigned to this broker again.
    ///
    /// A replica whose log has reached the partition's leader epoch is newer than the metadata. It stays where it is,
    /// because replication could truncate it. Of several replicas in different log directories, the newest moves back.
    pub(crate) fn restore_stray(
        &self,
        (topic, name, index): (TopicId, &str, PartitionIndex),
        &PartitionState { leader_epoch, restored_epoch, unclean_epoch, .. }: &PartitionState,
    ) -> Result<(), PartitionError> {
        // Skip the lookup for a new topic. A partition adopted from strays with records starts above leader epoch 0.
        if leader_epoch == LeaderEpoch(0) || !self.may_have_strays.load(Ordering::Relaxed) {
            return Ok(());
        }
        let mut found = Vec::new();
        for dir in self.usable() {
            let Some(stray) = dir.files.strays(topic)?.into_iter().find(|it| it.partition == index) else { continue };
            found.push((dir.files.inspect(&stray.path)?.0, dir, stray));
        }
        let newest = found.into_iter().filter(|(end, ..)| end.epoch < leader_epoch).max_by_key(|(end, ..)| *end);
        if let Some((end, dir, stray)) = newest
            && self.dir_for_existing(topic, name, index)?.is_none()
        {
            // A log from before a topic deletion was set aside with its checkpoint entry, so no offset is guessed.
            // That is not known if the partition awaited a recovery when it was restored.
            let offsets = match restored_epoch > Some(end.epoch) && restored_epoch != unclean_epoch {
                true => dir.files.saved_offsets(&stray.path)?,
                false => dir.files.stray_offsets(&stray.path)?,
            };
            self.remove_leftovers(None, name, index)?;
            dir.restore_stray(&stray, topic, name, offsets)?;
            self.are_strays_changed.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Finds the partition's non-empty log in the directory for stray replicas, unless it also has a regular log.
    pub(crate) fn find_stray_instead_of_log(
        &self,
        (topic, name, index): (TopicId, &str, PartitionIndex),
    ) -> Result<Option<PathBuf>, PartitionError> {
        for dir in self.usable().filter(|_| self.may_have_strays.load(Ordering::Relaxed)) {
            if let Some(stray) = dir.files.strays(topic)?.into_iter().find(|it| it.partition == index)
                && dir.files.inspect(&stray.path)?.0.offset > Offset(0)
                && self.dir_for_existing(topic, name, index)?.is_none()
            {
                return Ok(Some(stray.path));
            }
        }
        Ok(None)
    }

    /// Returns whether the unassigned replicas on disk need a rescan. A change is reported only once, so act on `true`.
    pub fn take_stray_review(&self, image: &Image) -> bool {
        let is_purged = |strays: &Arc<Strays>| strays.keys().any(|topic| image.topics().was_deleted(*topic));
        let has_ended = self.kept().scanned.iter().any(|topic| image.restorable().get(*topic).is_none());
        let is_due = self.are_strays_changed.swap(false, Ordering::Relaxed)
            || has_ended
            || self.strays.borrow().as_ref().is_some_and(is_purged);
        if is_due {
            self.kept().scanned = image.restorable().iter().map(|it| it.topic.id).collect();
        }
        is_due
    }

    /// Publishes the list of unassigned (stray) replicas on disk, and deletes any whose topic was deleted. May be slow.
    pub fn review_strays(&self, image: &Image) {
        let (mut strays, mut deleted) = (Strays::new(), Vec::new());
        let mut sizes = KeptSizes::new();
        self.kept().recent.retain(|_, index| *index > image.applied());
        for dir in self.usable() {
            self.measure_kept(dir, image, &mut sizes);
            for id in log_failure(dir.files.stray_topics()).unwrap_or_default() {
                if image.topics().was_deleted(id) {
                    deleted.push((dir, id));
                    continue;
                }
                let replicas = log_failure(dir.files.strays(id)).unwrap_or_default();
                if image.restorable().get(id).is_some() || self.kept().recent.contains_key(&id) {
                    continue;
                }
                for replica in replicas {
                    // An unreadable replica counts as empty, so that it is reported but not preferred as leader.
                    let (end, bytes) = log_failure(dir.files.inspect(&replica.path)).unwrap_or((LogEnd::EMPTY, 0));
                    let topic = strays.entry(id).or_default();
                    (topic.name, topic.bytes) = (replica.topic, topic.bytes + bytes);
                    topic.partitions.insert(replica.partition, end);
                }
            }
        }
        let known = self.strays.send_replace(Some(Arc::new(strays.clone()))).unwrap_or_default();
        for (id, topic) in strays.iter().filter(|(id, _)| !known.contains_key(id)) {
            warn!(
                event = "partition.strays_found",
                topic = topic.name,
                topic_id = %id,
                bytes = topic.bytes,
                "found replicas that are not in the cluster metadata. Run `dohle stray list`"
            );
        }
        for (dir, id) in deleted {
            if log_failure(dir.files.delete_strays(id)).is_some() {
                info!(event = "partition.strays_deleted", topic_id = %id, "deleted the replicas of a deleted topic");
            }
        }
        self.kept().sizes = sizes;
    }

    /// Subscribes to the list of replicas that are on disk but not assigned to this broker. `None` until first scanned.
    pub fn watch_strays(&self) -> watch::Receiver<Option<Arc<Strays>>> {
        self.strays.subscribe()
    }
}

fn log_failure<T>(result: Result<T, LogError>) -> Option<T> {
    result
        .inspect_err(
            |error| warn!(event = "partition.stray_failed", %error, "failed to read or delete a stray replica"),
        )
        .ok()
}
