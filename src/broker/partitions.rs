//! The partitions of this node, and how metadata makes them lead, follow or go.
//!
//! Invariants: each replica that the metadata assigns to this node is in the table, in the directory queue, or among
//! the offline ones. The work is proportional to what has changed.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockWriteGuard};

use tokio::sync::watch;
use tracing::{error, info};

use super::directory_queue::{DirectoryQueue, Key};
use super::emptied::check_not_emptied;
use super::log_dirs::LogDirs;
use crate::base::ids::{BrokerEpoch, LogEnd, NodeId, PartitionIndex, RecoveryId, TopicId};
use crate::base::mutants::Mutant;
use crate::config::Resolved;
use crate::log::LogError;
use crate::metadata::configs::ConfigScope;
use crate::metadata::nodes::Node;
use crate::metadata::partitions::Partition as Assigned;
use crate::metadata::reports::LogEnds;
use crate::metadata::topics::Topic;
use crate::metadata::{Delta, Image};
use crate::partition::{BrokerContext, Partition, TargetRole, TrafficCounts};
use crate::partition::{PartitionError, TopicSettings};
use crate::replica::follower::Leadership;
use crate::replica::isr::{Replica, Standing};
use crate::replica::leader::Assignment;

/// The table of partitions.
pub struct Partitions {
    context: Arc<BrokerContext>,
    log_dirs: Arc<LogDirs>,
    node: Resolved,
    pub(super) directories: DirectoryQueue,
    table: RwLock<BTreeMap<Key, Arc<Partition>>>,
    offline: watch::Sender<BTreeMap<Key, Offline>>,
    /// The partitions that had no leader when their role was last applied, and whether their directory is missing.
    leaderless: Mutex<BTreeMap<Key, bool>>,
    /// Of partitions that are no more, so that the sums over all never fall.
    traffic_of_deleted: Mutex<TrafficCounts>,
}

/// The result of opening a log in the background.
pub(super) struct Opened {
    key: Key,
    name: Arc<str>,
    result: OpenResult,
}

/// An opened partition, or `None` if it has no directory and must not get one yet.
type OpenResult = Result<Option<Arc<Partition>>, PartitionError>;

/// A replica that this node should have, and whose log cannot be used: its disk failed or is full, or it was damaged
/// where it was durable. Its files are left as they are.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Offline {
    pub topic: Arc<str>,
    pub index: PartitionIndex,
    pub why: Arc<str>,
    cause: OfflineCause,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum OfflineCause {
    /// The log dir is full. Opening is retried, and the replica is not reported to the controller.
    NoSpace,
    /// The log could not be opened, or its log dir has failed.
    Unusable,
    /// The log is newer than the metadata. It is kept even if the metadata removes the replica.
    NewerThanMetadata,
    /// The log failed while it was in use. Only the next start recovers it; this run would treat it as cleanly closed.
    FailedInUse,
}

impl Partitions {
    pub fn new(context: Arc<BrokerContext>, log_dirs: Arc<LogDirs>, node: Resolved) -> Self {
        let (directories, table, offline, leaderless, traffic_of_deleted) = Default::default();
        Self { context, log_dirs, node, directories, table, offline, leaderless, traffic_of_deleted }
    }

    pub fn get(&self, topic: TopicId, index: PartitionIndex) -> Option<Arc<Partition>> {
        self.table.read().unwrap_or_else(PoisonError::into_inner).get(&(topic, index)).cloned()
    }

    pub fn traffic_of_deleted(&self) -> TrafficCounts {
        *self.traffic_of_deleted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The replicas that this node should have and cannot use.
    pub fn all_offline(&self) -> Vec<Offline> {
        self.offline.borrow().values().cloned().collect()
    }

    /// Offline replicas that the controller must know of; not those that only want room.
    pub fn lost(&self) -> Vec<Key> {
        self.offline_keys(|replica| replica.cause != OfflineCause::NoSpace)
    }

    /// Offline replicas that only want room: opening them is tried again.
    pub fn wanting_room(&self) -> Vec<Key> {
        self.offline_keys(|replica| replica.cause == OfflineCause::NoSpace)
    }

    fn offline_keys(&self, is_meant: impl Fn(&Offline) -> bool) -> Vec<Key> {
        self.offline.borrow().iter().filter(|(_, replica)| is_meant(replica)).map(|(key, _)| *key).collect()
    }

    fn needs_restart(&self, key: Key) -> bool {
        self.offline.borrow().get(&key).is_some_and(|replica| replica.cause == OfflineCause::FailedInUse)
    }

    /// Notified whenever the set of offline replicas changes.
    pub(super) fn watch_offline(&self) -> watch::Receiver<BTreeMap<Key, Offline>> {
        self.offline.subscribe()
    }

    /// Why a replica cannot be used, if it cannot.
    pub fn why_offline(&self, topic: TopicId, index: PartitionIndex) -> Option<Arc<str>> {
        self.offline.borrow().get(&(topic, index)).map(|offline| Arc::clone(&offline.why))
    }

    /// Whether this very partition is still one of ours.
    pub fn has(&self, partition: &Arc<Partition>) -> bool {
        self.get(partition.topic, partition.index).is_some_and(|ours| Arc::ptr_eq(&ours, partition))
    }

    pub fn all(&self) -> Vec<Arc<Partition>> {
        self.table.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }

    /// First step of applying an image: removes the partitions of deleted topics. Waits for the disk, as the third step
    /// does.
    pub fn remove_deleted(&self, delta: &Delta) {
        for id in delta.topics.iter().filter(|(_, changed)| changed.deleted).map(|(id, _)| id) {
            self.remove_topic(*id);
        }
    }

    /// Second step: has the partitions whose settings have changed take them up, together with their roles.
    pub fn configure(&self, image: &Image, delta: &Delta) {
        self.context.copy_throttle.on_metadata(image, self.context.me);
        if delta.configs.is_empty() {
            return;
        }
        let concerns_all =
            [ConfigScope::Cluster, ConfigScope::Node(self.context.me)].iter().any(|it| delta.configs.contains(it));
        let concerned =
            |partition: &Partition| concerns_all || delta.configs.contains(&ConfigScope::Topic(partition.topic));
        for partition in self.all().into_iter().filter(|partition| concerned(partition)) {
            let topic = image.topics().get(partition.topic);
            let Some(role) = topic.and_then(|topic| target_role(image, topic, partition.index, self.context.me)) else {
                continue; // it is about to be removed
            };
            let settings = TopicSettings::of(partition.topic, image, self.context.me, &self.node);
            if let Err(error) = partition.configure(settings, &role) {
                tell_of_failure(&partition.name, partition.index, &error);
            }
        }
    }

    /// Third step: applies the role of each of these partitions, or has its log opened first. Returns how many are led
    /// here that were not before.
    pub fn apply_metadata(&self, image: &Image, changed: &[(TopicId, PartitionIndex)]) -> usize {
        let led = |partition: Arc<Partition>| partition.led_epoch().is_some();
        let mut taken_over = 0;
        for (id, index) in changed {
            let Some(topic) = image.topics().get(*id) else { continue };
            let led_before = self.get(*id, *index).is_some_and(led);
            self.assign(image, topic, *index);
            taken_over += usize::from(!led_before && self.get(*id, *index).is_some_and(led));
        }
        taken_over
    }

    /// Deletes or sets aside the replicas that this node should not have. Runs once, after the others were opened.
    pub fn remove_strays(&self, image: &Image, recovery: RecoveryId) {
        // An offline replica may have a damaged topic id, so the id in its directory proves nothing.
        let is_in_use = |name: &str, index| {
            let topic = image.topics().named(name).map(|topic| topic.id);
            topic.is_some_and(|id| self.get(id, index).is_some() || self.why_offline(id, index).is_some())
        };
        self.log_dirs.remove_unassigned(image, self.context.me, recovery, is_in_use);
    }

    /// Returns the log ends of the replicated partitions that have no leader in `image`.
    pub(super) fn leaderless_log_ends(&self, image: &Image) -> LogEnds {
        let log_end = |(&(topic, index), &is_missing): (&Key, &bool)| {
            let assigned = image.topics().get(topic)?.partition(index).filter(|it| it.state.leader.is_none())?;
            let end = self.get(topic, index).map(|it| it.end_with_epoch()).or(is_missing.then_some(LogEnd::MISSING))?;
            Some(((topic, index), (assigned.state.leader_epoch, end)))
        };
        let leaderless = self.leaderless().clone();
        leaderless.iter().filter_map(log_end).collect()
    }

    fn leaderless(&self) -> MutexGuard<'_, BTreeMap<Key, bool>> {
        self.leaderless.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Last step: tells the partitions of changed nodes.
    pub fn settle(&self, old: &Image, new: &Image, delta: &Delta) {
        for node in &delta.nodes {
            self.node_changed(old, new, *node);
        }
    }

    fn assign(&self, image: &Image, topic: &Topic, index: PartitionIndex) {
        let Some(role) = target_role(image, topic, index, self.context.me) else {
            return self.remove(topic.id, index);
        };
        let (key, name) = ((topic.id, index), &topic.name);
        if self.needs_restart(key) {
            return;
        }
        let is_compared = topic.partition(index).is_some_and(|it| it.replicas.len() > 1 || it.awaits_recovery());
        match role {
            TargetRole::Wait if is_compared => self.leaderless().insert(key, false),
            _ => self.leaderless().remove(&key),
        };
        let partition = match self.get(topic.id, index) {
            None if self.directories.push_open(key) => return,
            None => self.insert(key, name, self.open(image, topic, index)),
            known => known,
        };
        if let Some(Err(error)) = partition.map(|partition| partition.apply_role(&role)) {
            tell_of_failure(name, index, &error);
        }
    }

    /// Opens a queued log, unless it is open already or `image` no longer assigns it to this node.
    pub(super) fn open_queued(&self, image: &Image, key: Key) -> Option<Opened> {
        let topic = image.topics().get(key.0)?;
        topic.partition(key.1)?.place(self.context.me)?;
        // A partition that fails leaves the table and becomes offline in one step, so this order misses neither state.
        if self.get(key.0, key.1).is_some() || self.needs_restart(key) {
            return None;
        }
        Some(Opened { key, name: Arc::clone(&topic.name), result: self.open(image, topic, key.1) })
    }

    /// Adds logs that were opened in the background to the table. `image` may have changed in the meantime.
    pub(super) fn install(&self, image: &Image, opened: Vec<Opened>) {
        let me = self.context.me;
        for Opened { key, name, result } in opened {
            let role = image.topics().get(key.0).and_then(|topic| target_role(image, topic, key.1, me));
            // If the replica was removed and then assigned again, it is opened again after the removal.
            let Some(role) = role.filter(|_| !self.directories.has_removal(key)) else {
                result.iter().flatten().for_each(|partition| partition.mark_removed());
                if !matches!(result, Err(PartitionError::NewerThanMetadata)) {
                    self.directories.push_removal(key, &name);
                }
                continue;
            };
            let settings = TopicSettings::of(key.0, image, me, &self.node);
            if let Some(Err(error)) = self.insert(key, &name, result).map(|it| it.configure(settings, &role)) {
                tell_of_failure(&name, key.1, &error);
            }
        }
        // The session reports the log ends of leaderless partitions when it is woken.
        self.offline.send_modify(|_| {});
    }

    fn open(&self, image: &Image, topic: &Topic, index: PartitionIndex) -> OpenResult {
        let Some(assigned) = topic.partition(index) else { return Ok(None) };
        // A replica that a reassignment adds is copied from the leader. A stray would be truncated to match it.
        if assigned.awaits_recovery() || assigned.settled().any(|node| node == self.context.me) {
            self.log_dirs.restore_stray((topic.id, &topic.name, index), assigned.state.leader_epoch)?;
        }
        // The replica was moved or deleted in the lost history. A new, empty log must not be mistaken for it.
        if assigned.awaits_recovery() && self.log_dirs.lacks(topic.id, &topic.name, index)? {
            return Ok(None);
        }
        check_not_emptied(topic, index, self.context.me, &self.log_dirs)?;
        let settings = TopicSettings::of(topic.id, image, self.context.me, &self.node);
        let partition =
            self.log_dirs.open_partition(&self.context, (topic.id, Arc::clone(&topic.name), index), settings)?;
        // Replication would truncate such a log, or append to it in epochs that were already used.
        if partition.end_with_epoch().epoch > assigned.state.leader_epoch {
            return Err(PartitionError::NewerThanMetadata);
        }
        if settings.keep.compact.is_some() && is_leftover(&partition, assigned, self.context.me) {
            partition.require_fresh_copy();
        }
        Ok(Some(partition))
    }

    /// Adds an opened partition to the table and returns it, or records that it is offline.
    fn insert(&self, key: Key, name: &Arc<str>, opened: OpenResult) -> Option<Arc<Partition>> {
        let Some(opened) = opened.transpose() else {
            self.leaderless().entry(key).and_modify(|is_missing| *is_missing = true);
            return None;
        };
        let inserted = opened.and_then(|partition| {
            self.table().insert(key, Arc::clone(&partition));
            self.offline.send_if_modified(|offline| offline.remove(&key).is_some());
            // Its log dir may have failed, and been emptied into the offline ones, before it was in the table.
            let Some(why) = self.log_dirs.why_failed(&partition) else { return Ok(partition) };
            self.table().remove(&key);
            Err(PartitionError::Storage(why.to_string()))
        });
        // Opening may be retried many times, so only a new error is logged.
        if let Err(error) = &inserted
            && self.note_offline(key, name, error)
        {
            tell_of_failure(name, key.1, error);
        }
        inserted.ok()
    }

    /// Stops using the partitions of a log dir that has failed.
    pub fn give_up_dir(&self, dir: &Path, cause: &LogError) {
        let gone: Vec<_> = self.table().extract_if(.., |_, partition| partition.log_dir() == dir).collect();
        let cause_told = PartitionError::Storage(cause.to_string());
        for (key, partition) in gone {
            self.note_offline(key, &partition.name, &cause_told);
            partition.on_failed_flush(cause);
            drop(partition.apply_role(&TargetRole::Wait));
        }
    }

    /// Stops using a partition whose log has failed, though its log dir has not: the controller hears of it and has
    /// another replica lead. Waits for the disk.
    pub fn give_up(&self, partition: &Arc<Partition>, cause: &str) {
        if !self.has(partition) {
            return; // it was removed, or given up with its log dir
        }
        drop(partition.apply_role(&TargetRole::Wait));
        partition.mark_removed();
        let (key, topic) = ((partition.topic, partition.index), Arc::clone(&partition.name));
        let offline = Offline { topic, index: key.1, why: cause.into(), cause: OfflineCause::FailedInUse };
        {
            // At once: whoever does not find it in the table any more must find why, or would open it anew.
            let mut table = self.table();
            if table.extract_if(key..=key, |_, ours| Arc::ptr_eq(ours, partition)).next().is_none() {
                return;
            }
            self.offline.send_modify(|all| drop(all.insert(key, offline)));
        }
        let (topic, index) = (&partition.name, partition.index);
        error!(event = "partition.log_failed", %topic, partition = %index, cause, "it is offline until a restart");
    }

    fn table(&self) -> RwLockWriteGuard<'_, BTreeMap<Key, Arc<Partition>>> {
        self.table.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether that is new.
    fn note_offline(&self, key: Key, name: &Arc<str>, error: &PartitionError) -> bool {
        let cause = match error {
            PartitionError::NoSpace => OfflineCause::NoSpace,
            PartitionError::NewerThanMetadata => OfflineCause::NewerThanMetadata,
            _ => OfflineCause::Unusable,
        };
        let now = Offline { topic: Arc::clone(name), index: key.1, why: error.to_string().into(), cause };
        self.offline.send_if_modified(|offline| offline.insert(key, now.clone()) != Some(now))
    }

    fn remove_topic(&self, topic: TopicId) {
        let keys = (topic, PartitionIndex(0))..=(topic, PartitionIndex(i32::MAX));
        self.remove_all(keys);
    }

    fn remove(&self, topic: TopicId, index: PartitionIndex) {
        self.remove_all((topic, index)..=(topic, index));
    }

    fn remove_all(&self, keys: RangeInclusive<Key>) {
        self.leaderless().extract_if(keys.clone(), |_, _| true).for_each(drop);
        let gone: Vec<_> = self.table().extract_if(keys.clone(), |_, _| true).collect();
        for (_, partition) in gone {
            partition.mark_removed();
            // Clients that wait for it are refused as by a replica that does not lead, and look elsewhere.
            drop(partition.apply_role(&TargetRole::Wait));
            *self.traffic_of_deleted.lock().unwrap_or_else(PoisonError::into_inner) += partition.traffic.counts();
            self.remove_directory((partition.topic, partition.index), &partition.name);
        }
        let mut gone = Vec::new();
        self.offline.send_if_modified(|offline| {
            gone = offline.extract_if(keys, |_, _| true).collect();
            !gone.is_empty()
        });
        // The next start decides about a log that is newer than the metadata.
        gone.retain(|(_, replica)| replica.cause != OfflineCause::NewerThanMetadata);
        gone.iter().for_each(|(key, replica)| self.remove_directory(*key, &replica.topic));
    }

    fn remove_directory(&self, key: Key, name: &Arc<str>) {
        if !self.directories.push_removal(key, name) {
            self.remove_files(key, name);
        }
    }

    pub(super) fn remove_files(&self, (topic, index): Key, name: &str) {
        match self.log_dirs.remove_partition(topic, name, index) {
            Ok(()) => info!(event = "partition.removed", topic = %name, partition = %index, "a replica was removed"),
            Err(error) => {
                error!(event = "partition.remove_failed", topic = %name, partition = %index, %error, "files are left");
            }
        }
    }

    /// A broker was registered, fenced or the like: the leaders of its partitions must know.
    fn node_changed(&self, old: &Image, new: &Image, node: NodeId) {
        if standing(new, node) == standing(old, node) {
            return;
        }
        for (topic, index, assigned) in new.topics().hosted_by(node) {
            if let Some(partition) = self.get(topic.id, index) {
                partition.on_broker_changed(node, standing_in(new, assigned, node));
            }
        }
    }
}

/// Returns whether a log may be left over from before its replica was reassigned away and back. In between, compaction
/// may have removed a transaction marker or a tombstone that the log lacks, so it must be copied again.
fn is_leftover(partition: &Partition, assigned: &Assigned, me: NodeId) -> bool {
    assigned.is_copying_to(me) && partition.log_ends().end.0 > 0
}

fn tell_of_failure(topic: &str, index: PartitionIndex, error: &PartitionError) {
    error!(event = "partition.failed", %topic, partition = %index, %error, "a replica cannot serve");
}

/// What metadata wants of this node's replica; none if it has none.
fn target_role(image: &Image, topic: &Topic, index: PartitionIndex, me: NodeId) -> Option<TargetRole> {
    let assigned = topic.partition(index).filter(|assigned| assigned.place(me).is_some())?;
    let state = &assigned.state;
    if Mutant::LeavingReplicaDeleted.lives() && assigned.only(me).is_subset_of(state.removing) {
        return None;
    }
    Some(match state.leader {
        Some(leader) if leader == me => TargetRole::Lead(Assignment {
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
            is_fully_replicated: assigned.all().is_subset_of(state.isr),
        }),
        None => TargetRole::Wait,
    })
}

fn replicas(image: &Image, assigned: &Assigned) -> Vec<Replica> {
    let places = assigned.replicas.iter().enumerate();
    places
        .map(|(place, id)| Replica {
            id: *id,
            in_isr: assigned.state.isr.has(place),
            adding: assigned.state.adding.has(place),
            standing: standing_in(image, assigned, *id),
        })
        .collect()
}

/// A replica that its node cannot read or write is as good as none, though the node is there: waiting for it would hold
/// up every commit, and naming it would have every change of the ISR refused.
fn standing_in(image: &Image, assigned: &Assigned, node: NodeId) -> Standing {
    let is_offline = !assigned.only(node).and(assigned.state.offline).is_empty();
    let standing = standing(image, node);
    Standing { active: standing.active && !is_offline, ..standing }
}

/// What leaders must know of a broker. One that is not registered counts as inactive.
fn standing(image: &Image, node: NodeId) -> Standing {
    let unknown = Standing { broker_epoch: BrokerEpoch(-1), active: false, full: false };
    let standing = |node: &Node| Standing { broker_epoch: node.epoch, active: node.is_active(), full: node.is_full() };
    image.nodes().get(node).map_or(unknown, standing)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock::WallMillis;
    use crate::base::ids::{DirectoryId, MetadataIndex, Uuid};
    use crate::metadata::Fact;
    use crate::metadata::nodes::Registration;
    use crate::metadata::partitions::{PartitionState, ReplicaSet};

    #[test]
    fn a_leader_does_not_count_on_a_replica_that_is_offline() {
        let replicas = [1, 2, 3].map(NodeId);
        let mut image = Image::default();
        for node in replicas {
            let (epoch, number) = (BrokerEpoch(node.0.into()), node.0 as u8);
            let registration = Box::new(Registration::example(number));
            let directory = DirectoryId(Uuid([number; 16]));
            image.apply(MetadataIndex(1), &Fact::NodeIdAllocated { node, directory });
            image.apply(MetadataIndex(1), &Fact::NodeRegistered { node, epoch, at: WallMillis(0), registration });
            image.apply(MetadataIndex(1), &Fact::NodeUnfenced { node, epoch });
        }
        let (isr, offline, leader) = (ReplicaSet(0b101), ReplicaSet(0b010), Some(NodeId(1)));
        let state = PartitionState { isr, offline, leader, ..PartitionState::default() };
        let (topic, first) = (TopicId(Uuid([7; 16])), PartitionIndex(0));
        let partitions = vec![Assigned { replicas: replicas.into(), state }];
        image.apply(MetadataIndex(1), &Fact::TopicCreated { topic, name: "orders".into() });
        image.apply(MetadataIndex(1), &Fact::PartitionsCreated { topic, first, partitions });
        let topic = image.topics().get(topic).expect("it was created");
        let Some(TargetRole::Lead(assignment)) = target_role(&image, topic, first, NodeId(1)) else {
            panic!("node 1 leads");
        };
        let active: Vec<_> =
            assignment.replicas.iter().map(|replica| (replica.id.0, replica.standing.active)).collect();
        assert_eq!(active, [(1, true), (2, false), (3, true)]);
    }
}
