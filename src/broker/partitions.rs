//! The table of this broker's partitions. Metadata changes open and remove partitions, and set their roles.
//!
//! Every replica that is assigned to this broker is in the table, in the directory queue, or offline. The cost of
//! applying metadata is proportional to the size of the change.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockWriteGuard};

use tokio::sync::watch;
use tracing::{error, info};

use super::storage::directory_queue::{DirectoryQueue, Disposal, PartitionKey};
use super::storage::log_dirs::LogDirs;
use super::storage::wiped_replicas::check_not_wiped;
use crate::base::ids::{BrokerEpoch, LogEnd, NodeId, PartitionIndex, RecoveryId, TopicId};
use crate::base::mutants::Mutant;
use crate::config::ResolvedConfig;
use crate::log::LogError;
use crate::metadata::configs::ConfigScope;
use crate::metadata::nodes::{LogEnds, Node};
use crate::metadata::partitions::Partition as Assigned;
use crate::metadata::topics::Topic;
use crate::metadata::{Delta, Image};
use crate::partition::{BrokerContext, Partition, PartitionError, TargetRole, TopicSettings, TrafficCounts};
use crate::replica::follower::Leadership;
use crate::replica::isr::{BrokerStatus, ReplicaInfo};
use crate::replica::leader::LeaderAssignment;

/// The open and offline replicas of this broker.
pub struct Partitions {
    context: Arc<BrokerContext>,
    log_dirs: Arc<LogDirs>,
    node: ResolvedConfig,
    pub(super) directories: DirectoryQueue,
    table: RwLock<BTreeMap<PartitionKey, Arc<Partition>>>,
    offline: watch::Sender<BTreeMap<PartitionKey, OfflineReplica>>,
    /// The local partitions that have no leader. The value is true if the partition's directory is missing.
    leaderless: Mutex<BTreeMap<PartitionKey, bool>>,
    /// The traffic of removed partitions, kept so that broker-wide totals never decrease.
    traffic_of_deleted: Mutex<TrafficCounts>,
}

/// The result of opening a log in the background.
pub(super) struct OpenedLog {
    key: PartitionKey,
    name: Arc<str>,
    result: OpenResult,
}

/// The result of opening a partition: `None` if its directory is missing and must not be created yet.
type OpenResult = Result<Option<Arc<Partition>>, PartitionError>;

/// The settings of one topic, which are resolved only once for all logs that are opened together.
type SettingsCache = OnceCell<TopicSettings>;

/// An assigned replica whose log is unusable because of a failed disk, a full disk or corrupt data. The replica's files
/// are left untouched.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OfflineReplica {
    pub topic: Arc<str>,
    pub index: PartitionIndex,
    pub reason: Arc<str>,
    cause: OfflineCause,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum OfflineCause {
    /// The log directory is full. Opening is retried, and the replica is not reported to the controller.
    NoSpace,
    /// The log could not be opened, or its log directory has failed.
    Unusable,
    /// The log is newer than the cluster metadata. The log is kept even if the metadata removes the replica.
    NewerThanMetadata,
    /// The log failed while in use. The broker must restart, because reopening the log now would skip recovery.
    FailedInUse,
}

impl Partitions {
    pub fn new(context: Arc<BrokerContext>, log_dirs: Arc<LogDirs>, node: ResolvedConfig) -> Self {
        let (directories, table, offline, leaderless, traffic_of_deleted) = Default::default();
        Self { context, log_dirs, node, directories, table, offline, leaderless, traffic_of_deleted }
    }

    pub fn get(&self, topic: TopicId, index: PartitionIndex) -> Option<Arc<Partition>> {
        self.table.read().unwrap_or_else(PoisonError::into_inner).get(&(topic, index)).cloned()
    }

    pub(crate) fn traffic_of_deleted(&self) -> TrafficCounts {
        *self.traffic_of_deleted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the replicas that are assigned to this broker but cannot be used.
    pub(crate) fn all_offline(&self) -> Vec<OfflineReplica> {
        self.offline.borrow().values().cloned().collect()
    }

    /// Returns the offline replicas to report to the controller, which excludes those that only lack disk space.
    pub fn failed_replicas(&self) -> Vec<PartitionKey> {
        self.offline_keys(|replica| replica.cause != OfflineCause::NoSpace)
    }

    /// Returns the replicas that are offline only because their disk is full. Opening them is retried.
    pub fn no_space_replicas(&self) -> Vec<PartitionKey> {
        self.offline_keys(|replica| replica.cause == OfflineCause::NoSpace)
    }

    fn offline_keys(&self, filter: impl Fn(&OfflineReplica) -> bool) -> Vec<PartitionKey> {
        self.offline.borrow().iter().filter(|(_, replica)| filter(replica)).map(|(key, _)| *key).collect()
    }

    fn needs_restart(&self, key: PartitionKey) -> bool {
        self.offline.borrow().get(&key).is_some_and(|replica| replica.cause == OfflineCause::FailedInUse)
    }

    /// Subscribes to changes in the set of offline replicas.
    pub(super) fn watch_offline(&self) -> watch::Receiver<BTreeMap<PartitionKey, OfflineReplica>> {
        self.offline.subscribe()
    }

    /// Returns the reason that a replica is offline, if it is.
    pub fn offline_reason(&self, topic: TopicId, index: PartitionIndex) -> Option<Arc<str>> {
        self.offline.borrow().get(&(topic, index)).map(|offline| Arc::clone(&offline.reason))
    }

    /// Returns whether this exact `Partition` instance is still one of the broker's open replicas.
    pub fn contains(&self, partition: &Arc<Partition>) -> bool {
        self.get(partition.topic, partition.index).is_some_and(|current| Arc::ptr_eq(&current, partition))
    }

    pub fn all(&self) -> Vec<Arc<Partition>> {
        self.table.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }

    /// Removes the partitions of deleted topics. This is the first step in applying new metadata. Blocks on disk I/O.
    pub fn remove_deleted(&self, image: &Image, delta: &Delta) {
        for id in delta.topics.iter().filter(|(_, changed)| changed.deleted).map(|(id, _)| id) {
            // A topic that still exists was restored by the same batch of records.
            let is_kept = image.restorable().get(*id).is_some() || image.topics().get(*id).is_some();
            let keys = (*id, PartitionIndex(0))..=(*id, PartitionIndex(i32::MAX));
            self.remove_all(image, keys, if is_kept { Disposal::Keep } else { Disposal::Delete });
        }
    }

    /// Passes changed topic settings to the local partitions, along with their leader or follower roles.
    pub(crate) fn configure(&self, image: &Image, delta: &Delta) {
        self.context.copy_throttle.on_metadata(image, self.context.me);
        if delta.configs.is_empty() {
            return;
        }
        let affects_all =
            [ConfigScope::Cluster, ConfigScope::Node(self.context.me)].iter().any(|it| delta.configs.contains(it));
        let is_affected =
            |partition: &Partition| affects_all || delta.configs.contains(&ConfigScope::Topic(partition.topic));
        for partition in self.all().into_iter().filter(|partition| is_affected(partition)) {
            let topic = image.topics().get(partition.topic);
            let Some(role) = topic.and_then(|topic| target_role(image, topic, partition.index, self.context.me)) else {
                continue; // the replica is about to be removed
            };
            let settings = TopicSettings::resolve(partition.topic, image, self.context.me, &self.node);
            if let Err(error) = partition.configure(settings, &role) {
                log_failure(&partition.name, partition.index, &error);
            }
        }
    }

    /// Makes this broker the leader or a follower of each changed partition, opening its log first if necessary.
    /// Returns the number of partitions that this broker has become the leader of. Blocks on disk I/O.
    pub fn apply_metadata(&self, image: &Image, changed: &[(TopicId, PartitionIndex)]) -> usize {
        let mut new_leaders = 0;
        for keys in changed.chunk_by(|one, other| one.0 == other.0) {
            let Some(topic) = image.topics().get(keys[0].0) else { continue };
            let settings = OnceCell::new();
            for (_, index) in keys {
                new_leaders += usize::from(self.assign(image, topic, *index, &settings));
            }
        }
        new_leaders
    }

    /// Deletes or moves aside replicas that are not assigned to this broker. Runs once, after startup opens the logs.
    pub fn remove_strays(&self, image: &Image, recovery: RecoveryId) {
        // Match by topic name, because the topic id in an offline replica's directory may be damaged.
        let is_in_use = |name: &str, index| {
            let topic = image.topics().named(name).map(|topic| topic.id);
            topic.is_some_and(|id| self.get(id, index).is_some() || self.offline_reason(id, index).is_some())
        };
        self.log_dirs.remove_unassigned(image, self.context.me, recovery, is_in_use);
    }

    /// Returns the local log end offset and epoch of each replicated partition that has no leader in `image`.
    pub(super) fn leaderless_log_ends(&self, image: &Image) -> LogEnds {
        let log_end = |(&(topic, index), &is_missing): (&PartitionKey, &bool)| {
            // The controller must not take the end of a rebuilt log for everything that this broker has.
            let known = image.topics().get(topic).filter(|it| !self.log_dirs.has_failed_log(&it.name, index))?;
            let assigned = known.partition(index).filter(|it| it.state.leader.is_none())?;
            let end = self.get(topic, index).map(|it| it.end_with_epoch()).or(is_missing.then_some(LogEnd::MISSING))?;
            Some(((topic, index), (assigned.state.leader_epoch, end)))
        };
        let leaderless = self.leaderless().clone();
        leaderless.iter().filter_map(log_end).collect()
    }

    fn leaderless(&self) -> MutexGuard<'_, BTreeMap<PartitionKey, bool>> {
        self.leaderless.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Tells the local partitions about brokers whose status changed, for example because they were fenced.
    pub(crate) fn apply_node_changes(&self, old: &Image, new: &Image, delta: &Delta) {
        for node in &delta.nodes {
            self.on_node_changed(old, new, *node);
        }
    }

    /// Gives a replica its role, and returns whether it has become the leader.
    fn assign(&self, image: &Image, topic: &Topic, index: PartitionIndex, settings: &SettingsCache) -> bool {
        let Some(role) = target_role(image, topic, index, self.context.me) else {
            self.remove_all(image, (topic.id, index)..=(topic.id, index), Disposal::Delete);
            return false;
        };
        let (key, name) = ((topic.id, index), &topic.name);
        if self.needs_restart(key) {
            return false;
        }
        let is_compared = |it: &Assigned| it.replicas.len() > 1 || it.awaits_recovery() || it.awaits_restore();
        let reports_log_end = topic.partition(index).is_some_and(is_compared);
        match role {
            TargetRole::Wait if reports_log_end => self.leaderless().insert(key, false),
            _ => self.leaderless().remove(&key),
        };
        let partition = match self.get(topic.id, index) {
            None if self.directories.push_open(key) => None,
            None => self.insert(key, name, self.open(image, topic, index, settings)),
            known => known,
        };
        let Some(partition) = partition else { return false };
        let was_leader = partition.epoch_if_leader().is_some();
        if let Err(error) = partition.apply_role(&role) {
            log_failure(name, index, &error);
        }
        !was_leader && partition.epoch_if_leader().is_some()
    }

    /// Opens a log that was queued for opening. Skips logs that are already open or no longer assigned to this node.
    pub(super) fn open_queued(&self, image: &Image, key: PartitionKey) -> Option<OpenedLog> {
        let topic = image.topics().get(key.0)?;
        topic.partition(key.1)?.position(self.context.me)?;
        // A failing partition moves atomically from the table to the offline set, so check the table first.
        if self.get(key.0, key.1).is_some() || self.needs_restart(key) {
            return None;
        }
        let result = self.open(image, topic, key.1, &OnceCell::new());
        Some(OpenedLog { key, name: Arc::clone(&topic.name), result })
    }

    /// Registers logs that were opened in the background as replicas. The metadata may have changed in the meantime.
    pub(super) fn install(&self, image: &Image, opened: Vec<OpenedLog>) {
        let me = self.context.me;
        for OpenedLog { key, name, result } in opened {
            let role = image.topics().get(key.0).and_then(|topic| target_role(image, topic, key.1, me));
            // If the replica was removed and then assigned again, it is opened again after the removal.
            let Some(role) = role.filter(|_| !self.directories.has_removal(key)) else {
                result.iter().flatten().for_each(|partition| partition.mark_removed());
                if !matches!(result, Err(PartitionError::NewerThanMetadata)) {
                    let is_kept = image.restorable().get(key.0).is_some();
                    self.directories.push_removal(key, &name, if is_kept { Disposal::Keep } else { Disposal::Delete });
                }
                continue;
            };
            let settings = TopicSettings::resolve(key.0, image, me, &self.node);
            let partition = self.insert(key, &name, result);
            if let Some(Err(error)) = partition.map(|it| it.configure(settings, &role)) {
                log_failure(&name, key.1, &error);
            }
        }
        // Wake the session task, so that it reports the log ends of leaderless partitions.
        self.offline.send_modify(|_| {});
    }

    fn open(&self, image: &Image, topic: &Topic, index: PartitionIndex, settings: &SettingsCache) -> OpenResult {
        let Some(assigned) = topic.partition(index) else { return Ok(None) };
        // Another replica leads and has all committed records, so one from a failed disk may start again empty.
        let is_rebuilt = assigned.only(self.context.me).is_subset_of(assigned.state.offline)
            && assigned.state.leader.is_some()
            && self.log_dirs.start_rebuild(&topic.name, index)?;
        // Restore a stray copy, unless a reassignment adds this replica: it would be truncated to match the leader.
        // In a restored topic, the copy is from the deletion, and a reassignment continues with it.
        let is_original = assigned.original_replicas().any(|node| node == self.context.me);
        let was_restored = assigned.state.restored_epoch.is_some();
        if assigned.awaits_recovery() || is_original || was_restored {
            self.log_dirs.restore_stray((topic.id, &topic.name, index), &assigned.state)?;
        }
        // The lookup fails if the restored log may be in a failed log directory, even after the restore has finished.
        let expects_restored_log = assigned.awaits_restore() || was_restored && is_original && !is_rebuilt;
        let is_missing = expects_restored_log && self.log_dirs.lacks_restored(topic.id, &topic.name, index)?;
        // An empty log could be elected. It is created once another replica leads, because this one then left the ELR.
        if is_missing && assigned.awaits_restore() {
            return Ok(None);
        }
        // The replica was moved or deleted by metadata that the recovery lost. Do not create an empty log for it.
        if assigned.awaits_recovery() && self.log_dirs.lacks(topic.id, &topic.name, index)? {
            return Ok(None);
        }
        check_not_wiped(topic, index, self.context.me, &self.log_dirs)?;
        let settings = *settings.get_or_init(|| TopicSettings::resolve(topic.id, image, self.context.me, &self.node));
        let partition =
            self.log_dirs.open_partition(&self.context, (topic.id, Arc::clone(&topic.name), index), settings)?;
        // Reject a log that is newer than the metadata: replication would truncate it, or reuse its leader epochs.
        if partition.end_with_epoch().epoch > assigned.state.leader_epoch {
            return Err(PartitionError::NewerThanMetadata);
        }
        if assigned.awaits_restore() && !self.check_restored(&partition, assigned) {
            partition.mark_removed();
            self.log_dirs.track_unmoved((topic.id, index), &topic.name);
            return Ok(None);
        }
        if settings.cleanup.compact.is_some() && is_leftover(&partition, assigned, self.context.me) {
            partition.require_fresh_copy();
        }
        Ok(Some(partition))
    }

    /// Returns false if a restored log must be reported as missing: it lacks committed records, and is empty or would
    /// be elected without a comparison.
    fn check_restored(&self, partition: &Partition, assigned: &Assigned) -> bool {
        let ends = partition.log_ends();
        let is_eligible = assigned.elr().any(|node| node == self.context.me);
        !(self.log_dirs.lacks_committed(partition) && (is_eligible || ends.end == ends.log_start))
    }

    /// Registers and returns a newly opened partition. If opening failed, records the replica as offline instead.
    fn insert(&self, key: PartitionKey, name: &Arc<str>, opened: OpenResult) -> Option<Arc<Partition>> {
        let Some(opened) = opened.transpose() else {
            self.leaderless().entry(key).and_modify(|is_missing| *is_missing = true);
            return None;
        };
        let inserted = opened.and_then(|partition| {
            self.table().insert(key, Arc::clone(&partition));
            self.offline.send_if_modified(|offline| offline.remove(&key).is_some());
            // The log directory may have failed, and its partitions gone offline, before this one entered the table.
            let Some(reason) = self.log_dirs.failure_reason(&partition) else { return Ok(partition) };
            self.table().remove(&key);
            Err(PartitionError::Storage(reason.to_string()))
        });
        // Opening may be retried many times, so only a new error is logged.
        if let Err(error) = &inserted
            && self.mark_offline(key, name, error)
        {
            log_failure(name, key.1, error);
        }
        inserted.ok()
    }

    /// Takes all partitions in a failed log directory offline.
    pub(crate) fn fail_dir(&self, dir: &Path, cause: &LogError) {
        let removed: Vec<_> = self.table().extract_if(.., |_, partition| *partition.log_dir() == *dir).collect();
        let error = PartitionError::Storage(cause.to_string());
        for (key, partition) in removed {
            self.mark_offline(key, &partition.name, &error);
            partition.on_failed_flush(cause);
            drop(partition.apply_role(&TargetRole::Wait));
        }
    }

    /// Takes one partition offline after its log failed in an otherwise healthy log directory. The controller is then
    /// notified and elects another leader. Blocks on disk I/O.
    pub fn fail_partition(&self, partition: &Arc<Partition>, cause: &str) {
        if !self.contains(partition) {
            return; // already removed, or taken offline with its log directory
        }
        drop(partition.apply_role(&TargetRole::Wait));
        partition.mark_removed();
        let (key, topic) = ((partition.topic, partition.index), Arc::clone(&partition.name));
        let offline = OfflineReplica { topic, index: key.1, reason: cause.into(), cause: OfflineCause::FailedInUse };
        {
            // Update both maps under the table lock, or another caller could find neither entry and reopen the log.
            let mut table = self.table();
            if table.extract_if(key..=key, |_, current| Arc::ptr_eq(current, partition)).next().is_none() {
                return;
            }
            self.offline.send_modify(|all| drop(all.insert(key, offline)));
        }
        let (topic, index) = (&partition.name, partition.index);
        error!(
            event = "partition.log_failed",
            %topic,
            partition = %index,
            cause,
            "a partition's log failed; restart the broker to recover the log"
        );
    }

    fn table(&self) -> RwLockWriteGuard<'_, BTreeMap<PartitionKey, Arc<Partition>>> {
        self.table.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a replica is offline. Returns whether its entry changed.
    fn mark_offline(&self, key: PartitionKey, name: &Arc<str>, error: &PartitionError) -> bool {
        let cause = match error {
            PartitionError::NoSpace => OfflineCause::NoSpace,
            PartitionError::NewerThanMetadata => OfflineCause::NewerThanMetadata,
            _ => OfflineCause::Unusable,
        };
        let replica = OfflineReplica { topic: Arc::clone(name), index: key.1, reason: error.to_string().into(), cause };
        self.offline.send_if_modified(|offline| offline.insert(key, replica.clone()) != Some(replica))
    }

    fn remove_all(&self, image: &Image, keys: RangeInclusive<PartitionKey>, disposal: Disposal) {
        let remove_directory = |key, name: &Arc<str>| {
            if !self.directories.push_removal(key, name, disposal) {
                drop(self.remove_files(image, key, name, disposal)); // no log is open before the queue runs
            }
        };
        self.leaderless().extract_if(keys.clone(), |_, _| true).for_each(drop);
        let removed: Vec<_> = self.table().extract_if(keys.clone(), |_, _| true).collect();
        for (_, partition) in removed {
            if disposal == Disposal::Keep {
                self.log_dirs.detach(&partition)
            } else {
                partition.mark_removed()
            }
            // Fail waiting clients with a not-leader error, so that they look for the new leader.
            drop(partition.apply_role(&TargetRole::Wait));
            *self.traffic_of_deleted.lock().unwrap_or_else(PoisonError::into_inner) += partition.traffic.counts();
            remove_directory((partition.topic, partition.index), &partition.name);
        }
        let mut removed = Vec::new();
        self.offline.send_if_modified(|offline| {
            removed = offline.extract_if(keys, |_, _| true).collect();
            !removed.is_empty()
        });
        // Keep a log that is newer than the metadata. The next start decides what to do with it.
        removed.retain(|(_, replica)| replica.cause != OfflineCause::NewerThanMetadata);
        removed.iter().for_each(|(key, replica)| remove_directory(*key, &replica.topic));
    }

    /// Deletes or sets aside a replica's files. Returns the log directory that must be marked as failed, if any.
    pub(super) fn remove_files(
        &self,
        image: &Image,
        key: PartitionKey,
        name: &str,
        disposal: Disposal,
    ) -> Option<(PathBuf, LogError)> {
        match disposal {
            Disposal::Keep if !image.topics().was_deleted(key.0) => {
                return self.log_dirs.keep_partition(key, name, image.applied());
            }
            Disposal::DeleteIfUnmoved if !self.log_dirs.take_unmoved(key) => {}
            Disposal::Delete | Disposal::Keep | Disposal::DeleteIfUnmoved => self.delete_files(key, name),
        }
        None
    }

    fn delete_files(&self, (topic, index): PartitionKey, name: &str) {
        match self.log_dirs.remove_partition(topic, name, index) {
            Ok(()) => info!(event = "partition.removed", topic = %name, partition = %index, "removed a replica"),
            Err(error) => {
                error!(
                    event = "partition.remove_failed",
                    topic = %name,
                    partition = %index,
                    %error,
                    "failed to remove a replica"
                );
            }
        }
    }

    /// Reports a status change of broker `node`, such as fencing, to the leaders here whose partitions it replicates.
    fn on_node_changed(&self, old: &Image, new: &Image, node: NodeId) {
        if broker_status(new, node) == broker_status(old, node) {
            return;
        }
        for (topic, index, assigned) in new.topics().hosted_by(node) {
            if assigned.state.leader == Some(self.context.me)
                && let Some(partition) = self.get(topic.id, index)
            {
                partition.on_broker_changed(node, replica_status(new, assigned, node));
            }
        }
    }
}

/// Returns whether a log may be left over from an earlier assignment to this broker. Such a log must be fetched from
/// scratch, because it may lack a transaction marker or tombstone that the leader has since compacted away.
fn is_leftover(partition: &Partition, assigned: &Assigned, me: NodeId) -> bool {
    assigned.is_copying_to(me) && partition.log_ends().end.0 > 0
}

fn log_failure(topic: &str, index: PartitionIndex, error: &PartitionError) {
    error!(event = "partition.failed", %topic, partition = %index, %error, "a replica failed");
}

/// Returns the role that the metadata gives this broker's replica, or `None` if it has no replica.
fn target_role(image: &Image, topic: &Topic, index: PartitionIndex, me: NodeId) -> Option<TargetRole> {
    let assigned = topic.partition(index).filter(|assigned| assigned.position(me).is_some())?;
    let state = &assigned.state;
    if Mutant::LeavingReplicaDeleted.is_enabled() && assigned.only(me).is_subset_of(state.removing) {
        return None;
    }
    Some(match state.leader {
        Some(leader) if leader == me => TargetRole::Lead(LeaderAssignment {
            leader_epoch: state.leader_epoch,
            partition_epoch: state.partition_epoch,
            replicas: replicas(image, assigned),
            awaits_flush: !state.isr.is_subset_of(state.flushed) && image.configs().commits_are_flushed(topic.id),
        }),
        Some(leader) => TargetRole::Follow(Leadership {
            leader,
            leader_epoch: state.leader_epoch,
            unclean_epoch: state.unclean_epoch,
            is_being_added: assigned.only(me).is_subset_of(state.adding.without(state.isr)),
            is_in_isr: assigned.only(me).is_subset_of(state.isr),
            is_fully_replicated: assigned.all().is_subset_of(state.isr),
        }),
        None => TargetRole::Wait,
    })
}

fn replicas(image: &Image, assigned: &Assigned) -> Vec<ReplicaInfo> {
    let positions = assigned.replicas.iter().enumerate();
    positions
        .map(|(position, id)| ReplicaInfo {
            id: *id,
            in_isr: assigned.state.isr.contains(position),
            adding: assigned.state.adding.contains(position),
            status: replica_status(image, assigned, *id),
        })
        .collect()
}

/// Returns a broker's status for one partition. A broker whose replica is offline counts as inactive. If it counted as
/// active, commits would wait for that replica, and the controller would reject ISRs that include it.
fn replica_status(image: &Image, assigned: &Assigned, node: NodeId) -> BrokerStatus {
    let is_offline = !assigned.only(node).and(assigned.state.offline).is_empty();
    let status = broker_status(image, node);
    BrokerStatus { active: status.active && !is_offline, ..status }
}

/// Returns a broker's status, as partition leaders use it to manage the ISR. An unregistered broker counts as inactive.
fn broker_status(image: &Image, node: NodeId) -> BrokerStatus {
    let unknown = BrokerStatus { broker_epoch: BrokerEpoch(-1), active: false, disk_full: false };
    let status =
        |node: &Node| BrokerStatus { broker_epoch: node.epoch, active: node.is_active(), disk_full: node.is_full() };
    image.nodes().get(node).map_or(unknown, status)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock::WallMillis;
    use crate::base::ids::{DirectoryId, MetadataIndex, Uuid};
    use crate::metadata::MetadataRecord;
    use crate::metadata::nodes::Registration;
    use crate::metadata::partitions::{PartitionState, ReplicaSet};

    #[test]
    fn leader_treats_an_offline_replica_as_inactive() {
        let replicas = [1, 2, 3].map(NodeId);
        let mut image = Image::default();
        for node in replicas {
            let (epoch, number) = (BrokerEpoch(node.0.into()), node.0 as u8);
            let registration = Box::new(Registration::example(number));
            let directory = DirectoryId(Uuid([number; 16]));
            image.apply(MetadataIndex(1), &MetadataRecord::NodeIdAllocated { node, directory });
            let registered = MetadataRecord::NodeRegistered { node, epoch, at: WallMillis(0), registration };
            image.apply(MetadataIndex(1), &registered);
            image.apply(MetadataIndex(1), &MetadataRecord::NodeUnfenced { node, epoch });
        }
        let (isr, offline, leader) = (ReplicaSet(0b101), ReplicaSet(0b010), Some(NodeId(1)));
        let state = PartitionState { isr, offline, leader, ..PartitionState::default() };
        let (topic, first) = (TopicId(Uuid([7; 16])), PartitionIndex(0));
        let partitions = vec![Assigned { replicas: replicas.into(), state }];
        image.apply(MetadataIndex(1), &MetadataRecord::TopicCreated { topic, name: "orders".into() });
        image.apply(MetadataIndex(1), &MetadataRecord::PartitionsCreated { topic, first, partitions });
        let topic = image.topics().get(topic).expect("the topic was created");
        let Some(TargetRole::Lead(assignment)) = target_role(&image, topic, first, NodeId(1)) else {
            panic!("node 1 should be the leader");
        };
        let active: Vec<_> = assignment.replicas.iter().map(|replica| (replica.id.0, replica.status.active)).collect();
        assert_eq!(active, [(1, true), (2, false), (3, true)]);
    }
}
