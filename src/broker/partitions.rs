//! The table of this broker's partitions. Metadata changes open and remove partitions, and set their roles.
//!
//! Every replica that is assigned to this broker is in the table, in a directory queue, offline, or missing. The cost
//! of applying metadata is proportional to the size of the change.

mod reports;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard, RwLockWriteGuard};

use futures_util::future::join_all;
use tokio::sync::watch;
use tracing::{error, info, warn};

use super::storage::copies::PartitionKey;
use super::storage::directory_queue::{DirectoryQueue, DirectoryWork};
use super::storage::log_dirs::{DiskIndex, LogDirs, OpenError, OpenOutcome, OpenRequest};
use crate::base::ids::{BrokerEpoch, NodeId, PartitionIndex, TopicId};
use crate::base::mutants::Mutant;
use crate::base::sync::{Mutex, RwLock};
use crate::config::{ResolvedConfig, key};
use crate::controller::ReplicaHealth;
use crate::log::LogError;
use crate::metadata::configs::ConfigScope;
use crate::metadata::nodes::Node;
use crate::metadata::partitions::Partition as Assigned;
use crate::metadata::topics::Topic;
use crate::metadata::{Delta, Image};
use crate::partition::{BrokerContext, Partition, PartitionError, TargetRole, TopicSettings, TrafficCounts};
use crate::replication_rules::follower::Leadership;
use crate::replication_rules::isr::{BrokerStatus, ReplicaInfo};
use crate::replication_rules::leader::LeaderAssignment;

/// The open and offline replicas of this broker.
pub struct Partitions {
    context: Arc<BrokerContext>,
    log_dirs: Arc<LogDirs>,
    node: ResolvedConfig,
    /// The directory queue of each disk.
    queues: Vec<DirectoryQueue>,
    /// Set once startup has tried to open every replica. Until then, logs are opened without the queues.
    is_loaded: AtomicBool,
    table: RwLock<BTreeMap<PartitionKey, Arc<Partition>>>,
    offline: watch::Sender<BTreeMap<PartitionKey, OfflineReplica>>,
    watched: Mutex<Watched>,
    /// The traffic of removed partitions, kept so that broker-wide totals never decrease.
    traffic_of_deleted: Mutex<TrafficCounts>,
}

/// The replicas that reports to the controller are about. These sets are normally empty, which keeps reporting cheap.
#[derive(Default)]
struct Watched {
    leaderless: BTreeSet<PartitionKey>,
    /// The replicas whose log is gone and has not been replaced yet.
    missing: BTreeSet<PartitionKey>,
    damaged: BTreeSet<PartitionKey>,
    /// The replicas that the metadata shows as offline or impaired.
    flagged: BTreeSet<PartitionKey>,
}

/// The outcome of one batch of a directory queue.
pub struct Batch {
    opened: Vec<(PartitionKey, Result<OpenOutcome, OpenError>)>,
    /// The partitions whose replicas were closed.
    released: Vec<PartitionKey>,
    /// Whether the batch has left files for `LogDirs::remove_discarded` to delete.
    pub has_discarded: bool,
}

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
    /// Opening is retried soon, for example because the disk is full. The replica is not reported to the controller.
    Delayed,
    /// The log could not be opened, is about to be rebuilt, or its log directory has failed.
    Unusable,
    /// The log failed while in use. The broker must restart, because reopening the log now would skip recovery.
    FailedInUse,
}

impl Partitions {
    pub fn new(context: Arc<BrokerContext>, log_dirs: Arc<LogDirs>, node: ResolvedConfig) -> Self {
        let queues = log_dirs.dirs().iter().map(|_| DirectoryQueue::default()).collect();
        let (is_loaded, table, offline, watched, traffic_of_deleted) = Default::default();
        Self { context, log_dirs, node, queues, is_loaded, table, offline, watched, traffic_of_deleted }
    }

    pub fn get(&self, topic: TopicId, index: PartitionIndex) -> Option<Arc<Partition>> {
        self.table.read().get(&(topic, index)).cloned()
    }

    pub(crate) fn traffic_of_deleted(&self) -> TrafficCounts {
        *self.traffic_of_deleted.lock()
    }

    /// Returns the replicas that are assigned to this broker but cannot be used.
    pub(crate) fn all_offline(&self) -> Vec<OfflineReplica> {
        self.offline.borrow().values().cloned().collect()
    }

    pub(crate) fn sample_offline(&self, limit: usize) -> (usize, Vec<OfflineReplica>) {
        let offline = self.offline.borrow();
        (offline.len(), offline.values().take(limit).cloned().collect())
    }

    /// Queues the replicas whose opening was delayed.
    pub fn retry_delayed_opens(&self) {
        let offline = self.offline.borrow();
        let delayed = offline.iter().filter(|(_, replica)| replica.cause == OfflineCause::Delayed);
        let delayed: Vec<PartitionKey> = delayed.map(|(key, _)| *key).collect();
        drop(offline);
        delayed.into_iter().for_each(|key| self.revisit(key));
    }

    fn offline_cause(&self, key: PartitionKey) -> Option<OfflineCause> {
        self.offline.borrow().get(&key).map(|replica| replica.cause)
    }

    /// Subscribes to the events after which a report to the controller may have changed.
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
        self.table.read().values().cloned().collect()
    }

    pub fn queue(&self, disk: DiskIndex) -> &DirectoryQueue {
        &self.queues[disk]
    }

    /// Returns the queues of the disks that respond. Waiting for any other could take as long as its stall.
    pub(super) fn responsive_queues(&self) -> impl Iterator<Item = &DirectoryQueue> {
        self.queues.iter().enumerate().filter(|(disk, _)| !self.log_dirs.is_stalled(*disk)).map(|(_, queue)| queue)
    }

    /// Waits until the disks that respond have opened the queued logs of `topics`.
    pub(super) async fn wait_for_opens(&self, topics: &[TopicId]) {
        let mut stalled = self.log_dirs.watch_stalled();
        loop {
            tokio::select! {
                biased;
                _ = join_all(self.responsive_queues().map(|queue| queue.wait_for_opens(topics))) => return,
                _ = stalled.changed() => {}
            }
        }
    }

    /// Returns the number of logs that remain to be opened on all disks.
    pub(crate) fn count_opening_logs(&self) -> usize {
        self.queues.iter().map(DirectoryQueue::count_remaining_opens).sum()
    }

    /// Offers the new logs that are waiting for a stalled disk to the other disks.
    pub(crate) fn bypass(&self, disk: DiskIndex) {
        let pending = self.queues[disk].pending_opens();
        pending.into_iter().filter(|key| !self.log_dirs.has_copy(*key)).for_each(|key| self.revisit(key));
    }

    /// Puts all copies where they belong, before startup opens the logs. Blocks on disk I/O.
    pub fn settle_all(&self, image: &Image, fail_disk: impl Fn(DiskIndex, &str)) {
        let settles = self.log_dirs.keys(None);
        for disk in 0..self.queues.len() {
            self.run_batch(disk, image, DirectoryWork { settles: settles.clone(), ..Default::default() }, &fail_disk);
        }
    }

    /// Records that startup has tried to open every replica.
    pub fn finish_loading(&self, image: &Image) {
        self.is_loaded.store(true, Ordering::Release);
        self.log_dirs.review(image);
    }

    /// Removes the partitions of deleted topics. This is the first step in applying new metadata.
    pub fn remove_deleted(&self, image: &Image, delta: &Delta) {
        let deleted = delta.topics.iter().filter(|(_, changed)| changed.deleted).map(|(id, _)| *id);
        for id in deleted {
            // A topic that still exists was restored by the same batch of records.
            let may_return = image.restorable().get(id).is_some() || image.topics().get(id).is_some();
            self.remove_all((id, PartitionIndex(0))..=(id, PartitionIndex(i32::MAX)), may_return);
            self.log_dirs.keys(Some(id)).into_iter().for_each(|key| self.settle_later(key));
        }
        for id in self.log_dirs.take_changed_topics(image) {
            self.log_dirs.keys(Some(id)).into_iter().for_each(|key| self.settle_later(key));
        }
    }

    /// Passes changed topic settings to the local partitions, along with their leader or follower roles.
    pub(crate) fn configure(&self, image: &Image, delta: &Delta) {
        self.context.copy_throttle.on_metadata(image, delta, self.context.me);
        self.log_dirs.update_cordons(image, &self.node);
        if delta.configs.is_empty() {
            return;
        }
        let affects_all =
            [ConfigScope::Cluster, ConfigScope::Node(self.context.me)].iter().any(|it| delta.configs.contains(it));
        let is_affected =
            |partition: &Partition| affects_all || delta.configs.contains(&ConfigScope::Topic(partition.topic));
        let mut resolved: BTreeMap<TopicId, TopicSettings> = BTreeMap::new();
        for partition in self.all().into_iter().filter(|partition| is_affected(partition)) {
            let topic = image.topics().get(partition.topic);
            let Some(role) = topic.and_then(|topic| target_role(image, topic, partition.index, self.context.me)) else {
                continue; // the replica is about to be removed
            };
            let resolve = || TopicSettings::resolve(partition.topic, image, self.context.me, &self.node);
            let settings = *resolved.entry(partition.topic).or_insert_with(resolve);
            partition.update_writer(image);
            partition.update_remote_log(image);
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

    /// Tells the local partitions about brokers whose status changed, for example because they were fenced.
    pub(crate) fn apply_node_changes(&self, old: &Image, new: &Image, delta: &Delta) {
        for node in &delta.nodes {
            self.on_node_changed(old, new, *node);
        }
    }

    fn watched(&self) -> MutexGuard<'_, Watched> {
        self.watched.lock()
    }

    /// Gives a replica its role, and returns whether it has become the leader.
    fn assign(&self, image: &Image, topic: &Topic, index: PartitionIndex, settings: &SettingsCache) -> bool {
        let key = (topic.id, index);
        let me = self.context.me;
        let Some((assigned, role)) = topic.partition(index).zip(target_role(image, topic, index, me)) else {
            if self.log_dirs.has_copy(key) {
                self.settle_later(key);
            }
            self.remove_all(key..=key, false);
            return false;
        };
        {
            let mut watched = self.watched();
            set_member(&mut watched.leaderless, key, assigned.state.leader.is_none());
            set_member(&mut watched.flagged, key, ReplicaHealth::recorded(assigned, me) != ReplicaHealth::Online);
        }
        let partition = match self.get(topic.id, index) {
            Some(partition) if self.may_rebuild(assigned) && self.log_dirs.can_rebuild(&partition) => {
                self.retire_damaged(&partition);
                None
            }
            None if self.is_loaded.load(Ordering::Acquire) => {
                self.revisit(key);
                None
            }
            None => self.open(image, key, None, settings).and_then(|opened| self.insert(key, &topic.name, opened)),
            known => known,
        };
        let Some(partition) = partition else { return false };
        let was_leader = partition.epoch_if_leader().is_some();
        self.note_membership(&partition, assigned);
        partition.update_writer(image);
        partition.update_remote_log(image);
        if let Err(error) = partition.apply_role(&role) {
            log_failure(&topic.name, index, &error);
        }
        !was_leader && partition.epoch_if_leader().is_some()
    }

    /// Records that a replica in the ISR has every committed record. It has joined with the log that it has open: a
    /// registration removes the broker from all ISRs, and a log is replaced only while its replica is outside.
    fn note_membership(&self, partition: &Partition, assigned: &Assigned) {
        if assigned.is_in(self.context.me, assigned.state.isr) {
            self.log_dirs.mark_intact(partition);
        }
    }

    /// Returns whether another replica can supply all committed records, and the controller knows that this one is out.
    fn may_rebuild(&self, assigned: &Assigned) -> bool {
        assigned.is_in(self.context.me, assigned.state.offline) && self.has_source(assigned)
    }

    /// Returns whether rebuilds are enabled, and another replica leads and is not impaired.
    fn has_source(&self, assigned: &Assigned) -> bool {
        let is_source = |leader| leader != self.context.me && !assigned.is_in(leader, assigned.state.impaired);
        assigned.state.leader.is_some_and(is_source) && self.node.boolean(key!("dohle.log.dir.rebuild.enable"))
    }

    /// Closes a damaged replica, after which it is rebuilt.
    fn retire_damaged(&self, partition: &Arc<Partition>) {
        if self.take_offline(partition, "the log is damaged, and is about to be rebuilt", OfflineCause::Unusable) {
            partition.mark_removed();
            self.close_later(partition);
        }
    }

    /// Queues a partition's copies for being settled, on every disk that has one.
    fn settle_later(&self, key: PartitionKey) {
        self.disks_for(key).into_iter().for_each(|disk| self.queues[disk].push_settle(key));
    }

    /// Queues a partition's copies for being settled, and its log for being opened if it is assigned and not open.
    pub fn revisit(&self, key: PartitionKey) {
        self.disks_for(key).into_iter().for_each(|disk| self.queues[disk].push_open(key));
    }

    /// Returns the disks that have files of a partition or, if there are none, the disk for a new log.
    fn disks_for(&self, key: PartitionKey) -> Vec<DiskIndex> {
        let mut disks = self.log_dirs.disks_with(key);
        if disks.is_empty() {
            let queued: Vec<usize> = self.queues.iter().map(DirectoryQueue::open_count).collect();
            disks.extend(self.log_dirs.choose_disk(&self.context.full_log_dirs, |disk| queued[disk]));
        }
        disks
    }

    /// Fails the waiting clients of a replica that has left the table, and queues its log for being closed.
    fn close_later(&self, partition: &Arc<Partition>) {
        // Clients get a not-leader error, so that they look for the new leader.
        drop(partition.apply_role(&TargetRole::Wait));
        *self.traffic_of_deleted.lock() += partition.traffic.counts();
        self.log_dirs.note_size(partition);
        self.queues[self.log_dirs.disk_of(partition)].push_closing(Arc::clone(partition));
    }

    /// Dequeues the next batch of a disk's directory queue. `image` must be the latest metadata that was applied.
    pub fn start_batch(&self, disk: DiskIndex, image: &Image) -> DirectoryWork {
        let find_name_holders = |key| self.log_dirs.find_name_holders(disk, image, key);
        self.queues[disk].start_batch(image, self.log_dirs.copy_count(), find_name_holders)
    }

    /// Runs one batch of a disk's directory queue. `fail_disk` is called if a write or sync fails. Blocks on disk I/O.
    pub fn run_batch(
        &self,
        disk: DiskIndex,
        image: &Image,
        DirectoryWork { closings, mut settles, opens }: DirectoryWork,
        fail_disk: impl Fn(DiskIndex, &str),
    ) -> Batch {
        for partition in &closings {
            // A closed log stays intact across restarts, so a restored topic needs no comparison of logs.
            let needs_closing = !partition.is_removed() && self.log_dirs.failure_reason(partition).is_none();
            if needs_closing && let Err(PartitionError::Storage(cause)) = self.log_dirs.close(partition) {
                fail_disk(self.log_dirs.disk_of(partition), &cause);
            }
            self.log_dirs.release(partition);
        }
        let released: Vec<PartitionKey> = closings.iter().map(|it| (it.topic, it.index)).collect();
        settles.extend(released.iter().chain(&opens));

        let settled = self.log_dirs.settle(disk, image, &settles);
        if let Some(error) = &settled.failure {
            fail_disk(disk, &error.to_string());
        }
        self.queues[disk].delay(settled.delayed);

        let mut settings: BTreeMap<TopicId, SettingsCache> = BTreeMap::new();
        let mut opened = Vec::new();
        for (position, key) in opens.into_iter().enumerate() {
            self.queues[disk].set_position(position);
            let outcome = self.open(image, key, Some(disk), settings.entry(key.0).or_default());
            opened.extend(outcome.map(|outcome| (key, outcome)));
        }
        Batch { opened, released, has_discarded: settled.has_discarded }
    }

    /// Registers the logs that a batch has opened as replicas. The metadata may have changed in the meantime.
    pub fn install(&self, image: &Image, batch: Batch) {
        let me = self.context.me;
        let mut resolved: BTreeMap<TopicId, TopicSettings> = BTreeMap::new();
        for (key, opened) in batch.opened {
            let topic = image.topics().get(key.0);
            let role = topic.and_then(|it| Some((it, it.partition(key.1)?, target_role(image, it, key.1, me)?)));
            let Some((topic, assigned, role)) = role else {
                if let Ok(OpenOutcome::Opened(partition)) = opened {
                    self.close_later(&partition);
                }
                continue;
            };
            // The topic was restored under another name while its log was opening. Once closed, it is opened again.
            if let Ok(OpenOutcome::Opened(partition)) = &opened
                && partition.name != topic.name
            {
                self.close_later(partition);
                continue;
            }
            let Some(partition) = self.insert(key, &topic.name, opened) else { continue };
            self.note_membership(&partition, assigned);
            let resolve = || TopicSettings::resolve(key.0, image, me, &self.node);
            let settings = *resolved.entry(key.0).or_insert_with(resolve);
            partition.update_writer(image);
            partition.update_remote_log(image);
            if let Err(error) = partition.configure(settings, &role) {
                log_failure(&topic.name, key.1, &error);
            }
        }
        for key in batch.released {
            if find_assigned(image, key, me).is_some() {
                self.revisit(key);
            } else if self.log_dirs.has_copy(key) {
                self.settle_later(key); // a copy on another disk may have a new disposition, or the topic a new status
            }
        }
        self.log_dirs.review(image);
        self.request_report();
    }

    /// Opens a replica's log. Returns `None` if the replica is not assigned, is open, or must stay as it is for now.
    fn open(
        &self,
        image: &Image,
        key: PartitionKey,
        disk: Option<DiskIndex>,
        settings: &SettingsCache,
    ) -> Option<Result<OpenOutcome, OpenError>> {
        let me = self.context.me;
        let (topic, assigned) = find_assigned(image, key, me)?;
        // A failing partition moves atomically from the table to the offline set, so check the table first.
        let may_open = self.get(key.0, key.1).is_none()
            && match self.offline_cause(key) {
                None | Some(OfflineCause::Delayed) => true,
                // The next log may be a different one, so the replica must have left the ISR.
                Some(OfflineCause::Unusable) => assigned.is_in(me, assigned.state.offline),
                Some(OfflineCause::FailedInUse) => false,
            };
        if !may_open {
            return None;
        }
        let settings = *settings.get_or_init(|| TopicSettings::resolve(key.0, image, me, &self.node));
        let context = &self.context;
        let may_rebuild = self.may_rebuild(assigned);
        let request = OpenRequest { context, topic, index: key.1, assigned, settings, disk, may_rebuild };
        let opened = self.log_dirs.open_log(&request);
        if let Ok(OpenOutcome::Opened(partition)) = &opened {
            partition.set_topic_owner(&image.owners().of(&ConfigScope::Topic(key.0)));
            if self.log_dirs.is_rebuilding(partition) {
                partition.mark_rebuilding();
            }
        }
        Some(opened)
    }

    /// Registers and returns a newly opened partition. If there is none, records why.
    fn insert(
        &self,
        key: PartitionKey,
        name: &Arc<str>,
        opened: Result<OpenOutcome, OpenError>,
    ) -> Option<Arc<Partition>> {
        let partition = match opened {
            Ok(OpenOutcome::Opened(partition)) => Some(partition),
            Ok(OpenOutcome::Missing) => None,
            Ok(OpenOutcome::InUse) => return None,
            Ok(OpenOutcome::OnDisk(disk)) => {
                self.queues[disk].push_open(key);
                return None;
            }
            Err(error) => {
                self.on_open_failed(key, name, &error);
                return None;
            }
        };
        set_member(&mut self.watched().missing, key, partition.is_none());
        self.watched().damaged.remove(&key);
        self.table().extend(partition.clone().map(|partition| (key, partition)));
        self.offline.send_if_modified(|offline| offline.remove(&key).is_some());
        let partition = partition?;
        // The log directory may have failed, and its partitions gone offline, before this one entered the table.
        if let Some(cause) = self.log_dirs.failure_reason(&partition) {
            self.fail_dir(self.log_dirs.disk_of(&partition), cause);
            return None;
        }
        if partition.is_damaged() {
            self.on_damaged(&partition);
        }
        Some(partition)
    }

    fn on_open_failed(&self, key: PartitionKey, name: &Arc<str>, error: &OpenError) {
        // The batch of another disk may have opened the log since.
        if self.get(key.0, key.1).is_some() {
            return;
        }
        let cause = match error {
            OpenError::Delayed(_) => OfflineCause::Delayed,
            OpenError::Unusable(_) => OfflineCause::Unusable,
        };
        let replica = OfflineReplica { topic: Arc::clone(name), index: key.1, reason: error.to_string().into(), cause };
        // Opening may be retried many times, so only a new error is logged. One that a stop has caused is no failure.
        let is_new = self.offline.send_if_modified(|offline| offline.insert(key, replica.clone()) != Some(replica));
        if is_new && !self.log_dirs.is_closed() {
            log_failure(name, key.1, error);
        }
    }

    /// Takes all partitions in a failed log directory offline.
    pub fn fail_dir(&self, disk: DiskIndex, cause: &str) {
        let mut failed = self.log_dirs.replicas_on(disk);
        // All are marked first, so that the controller learns of them even if one of their locks is held for long.
        failed.retain(|partition| self.take_offline(partition, cause, OfflineCause::Unusable));
        for partition in failed {
            partition.on_failed_flush(&LogError::Failed { dir: partition.dir(), cause: cause.into() });
            self.close_later(&partition);
        }
        self.request_report();
    }

    /// Takes one partition offline after its log failed in an otherwise healthy log directory. The controller is then
    /// notified and elects another leader.
    pub fn fail_partition(&self, partition: &Arc<Partition>, cause: &str) {
        if !self.contains(partition) {
            return; // already removed, or taken offline with its log directory
        }
        // The replica stops serving before the controller can learn that it is offline.
        drop(partition.apply_role(&TargetRole::Wait));
        partition.mark_removed();
        if self.take_offline(partition, cause, OfflineCause::FailedInUse) {
            self.close_later(partition);
            error!(
                event = "partition.log_failed",
                topic = %partition.name,
                partition = %partition.index,
                cause,
                "a partition's log failed; restart the broker to recover the log"
            );
        }
    }

    /// Moves a replica from the table to the offline set. Returns false if it is not in the table.
    fn take_offline(&self, partition: &Arc<Partition>, reason: &str, cause: OfflineCause) -> bool {
        let key = (partition.topic, partition.index);
        let topic = Arc::clone(&partition.name);
        // Update both maps under the table lock, or another caller could find neither entry and reopen the log.
        let mut table = self.table();
        if table.extract_if(key..=key, |_, current| Arc::ptr_eq(current, partition)).next().is_none() {
            return false;
        }
        let offline = OfflineReplica { topic, index: key.1, reason: reason.into(), cause };
        self.offline.send_modify(|all| drop(all.insert(key, offline)));
        true
    }

    /// Schedules the report of a damaged replica to the controller. Takes the partition lock.
    pub fn on_damaged(&self, partition: &Arc<Partition>) {
        self.log_dirs.update_damage(partition);
        if !self.contains(partition) {
            return;
        }
        self.watched().damaged.insert((partition.topic, partition.index));
        if !self.log_dirs.can_rebuild(partition) {
            warn!(
                event = "partition.rebuild_skipped",
                topic = %partition.name,
                partition = %partition.index,
                "a damaged replica is not rebuilt, because no disk has room or its last rebuild did not finish"
            );
        }
        self.request_report();
    }

    /// Schedules the report of a replica whose log has turned out to be readable after all.
    pub(crate) fn on_readable(&self, partition: &Arc<Partition>) {
        let topic = &partition.name;
        let index = partition.index;
        info!(event = "partition.readable", %topic, partition = %index, "a log that had read errors is readable again");
        self.log_dirs.update_damage(partition);
        self.request_report();
    }

    /// Wakes the session task, which reports whatever has changed to the controller.
    fn request_report(&self) {
        self.offline.send_modify(|_| {});
    }

    fn table(&self) -> RwLockWriteGuard<'_, BTreeMap<PartitionKey, Arc<Partition>>> {
        self.table.write()
    }

    /// Removes replicas from the table. Unless they `may_return`, their logs stop writing at once.
    fn remove_all(&self, keys: RangeInclusive<PartitionKey>, may_return: bool) {
        {
            let Watched { leaderless, missing, damaged, flagged } = &mut *self.watched();
            for set in [leaderless, missing, damaged, flagged] {
                set.extract_if(keys.clone(), |_| true).for_each(drop);
            }
        }
        let removed: Vec<_> = self.table().extract_if(keys.clone(), |_, _| true).collect();
        for (_, partition) in removed {
            if !may_return {
                partition.mark_removed();
            }
            self.close_later(&partition);
        }
        self.offline.send_if_modified(|offline| offline.extract_if(keys, |_, _| true).count() > 0);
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

fn log_failure(topic: &str, index: PartitionIndex, error: &dyn Display) {
    error!(event = "partition.failed", %topic, partition = %index, %error, "a replica failed");
}

fn set_member(set: &mut BTreeSet<PartitionKey>, key: PartitionKey, is_member: bool) {
    if is_member {
        set.insert(key);
    } else {
        set.remove(&key);
    }
}

/// Returns a partition and its topic, if broker `me` has a replica of it.
fn find_assigned(image: &Image, (topic, index): PartitionKey, me: NodeId) -> Option<(&Topic, &Assigned)> {
    let topic = image.topics().get(topic)?;
    Some((topic, topic.partition(index).filter(|assigned| assigned.position(me).is_some())?))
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
            unclean_epoch: state.unclean_epoch,
            replicas: replicas(image, assigned),
            awaits_flush: !state.isr.is_subset_of(state.flushed) && image.configs().commits_are_flushed(topic.id),
        }),
        Some(leader) => TargetRole::Follow(Leadership {
            leader,
            leader_epoch: state.leader_epoch,
            unclean_epoch: state.unclean_epoch,
            is_being_added: assigned.only(me).is_subset_of(state.adding.without(state.isr)),
            is_in_isr: assigned.only(me).is_subset_of(state.isr),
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

/// Returns a broker's status for one partition. A broker whose replica cannot join the ISR counts as inactive. If it
/// counted as active, commits would wait for that replica, and the controller would reject ISRs that include it.
fn replica_status(image: &Image, assigned: &Assigned, node: NodeId) -> BrokerStatus {
    let state = &assigned.state;
    let is_barred = assigned.is_in(node, state.offline.with(state.impaired.without(state.isr)));
    let status = broker_status(image, node);
    BrokerStatus { active: status.active && !is_barred, ..status }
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
