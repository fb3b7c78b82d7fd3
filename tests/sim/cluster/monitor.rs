//! Inspects the in-memory state of every node after each simulation step, and checks these invariants:
//!
//! - Nodes at the same metadata index have the same metadata. Partition epochs never decrease, and no fenced broker is
//!   in an ISR (I8, I20).
//! - No broker process is fenced repeatedly within a short time.
//! - Controllers that use the same membership entry agree on the voters. No node votes under the identity that it had
//!   before its disk was wiped.
//! - No reassignment shrinks an ISR below `min.insync.replicas`.
//! - Each leader epoch has one leader (I7).
//! - Within a process run, high watermarks never decrease and logs are never truncated below them (I5, I9). Only a
//!   compacted log may be discarded and copied again, for a reassignment or after an unclean election, and a tiered one
//!   that its leader can no longer compare with its own (T6).
//! - A leader never commits based on acknowledgements from an earlier epoch (R6).
//! - A replica that joins the ISR has every record up to the start of the leader's epoch (R8). With `durability=fsync`,
//!   only flushed records count.
//! - Every ISR member has all committed records (I5, I7). So does every ELR member, unless it has lost data since it
//!   was last in the ISR and does not report its log as intact. Nothing is committed while the ISR is too small.
//! - A broker that restarts with healthy disks does not replace a log with a copy that lacks committed records.
//! - Every acknowledged record is on at least `min.insync.replicas` replicas (I1).

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dohle::base::ids::{
    BrokerEpoch, IncarnationId, LeaderEpoch, LogState, MetadataIndex, NodeId, Offset, PartitionIndex, TopicId,
};
use dohle::broker::{CONSUMER_OFFSETS, TRANSACTION_STATE};
use dohle::config::internal_topics::{SCHEMAS, SHARE_GROUP_STATE};
use dohle::metadata::partitions::{LeaderRecovery, Partition as PartitionInfo};
use dohle::metadata::topics::Topic;
use dohle::metadata::{Image, StateHash};
use dohle::quorum::{RaftId, VoterSets};

use super::node::{NAMES, NodeHandle, NodeHost};
use super::queues::DEAD_LETTERS;
use super::transactions::OUTPUT;
use super::{MIN_INSYNC, PARTITIONS, STEP, TOPIC, UNCLEAN, restored_topic};
use crate::mirror;
use crate::world::trace::Trace;

/// How often a broker may be fenced within `FENCING_WINDOW` before the monitor reports it as flapping.
const MAX_FENCINGS: usize = 5;
const FENCING_WINDOW: Duration = Duration::from_secs(1);

/// The longest time that a response may take to reach a client.
const MAX_RESPONSE_DELAY: Duration = Duration::from_secs(3);

/// The topics that are never deleted, and must not lose committed records.
pub const DURABLE_TOPICS: [&str; 11] = [
    TOPIC,
    OUTPUT,
    DEAD_LETTERS,
    CONSUMER_OFFSETS.name,
    TRANSACTION_STATE.name,
    SHARE_GROUP_STATE.name,
    SCHEMAS.name,
    mirror::INPUT,
    mirror::MIDDLE,
    mirror::OUTPUT,
    mirror::STATE,
];

/// What a host has lost.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    UnsyncedData,
    /// One log directory is gone.
    LogDir,
    /// The whole disk is gone, including the controller's data.
    Everything,
}

/// A host whose logs may lack committed records. It stays in the ELRs, so the metadata does not show that.
struct Suspect {
    /// The broker epoch at the time of the fault.
    epoch: Option<BrokerEpoch>,
    /// The partitions whose ISR the host has joined with a later epoch.
    rejoined: BTreeSet<(TopicId, PartitionIndex)>,
}

/// The observed state of all nodes, kept between simulation steps.
#[derive(Default)]
pub struct Monitor {
    trace: Trace,
    metadata: BTreeMap<MetadataIndex, StateHash>,
    newest: Arc<Image>,
    /// The voter sets of each Raft membership change, as first observed on any node.
    voters: Vec<VoterSets>,
    /// The Raft id of the controller that ran most recently on each host.
    controllers: BTreeMap<usize, RaftId>,
    wiped_controllers: BTreeSet<RaftId>,
    leaders: BTreeMap<(PartitionIndex, LeaderEpoch), usize>,
    replicas: BTreeMap<(usize, PartitionIndex), ReplicaState>,
    /// The log ends, in the current step, of the replicas whose brokers have not yet published metadata with the topic.
    unpublished_ends: BTreeMap<(usize, PartitionIndex), Offset>,
    /// The replica removals that the affected broker has not applied yet, as (host, partition, metadata index).
    removals: BTreeSet<(usize, PartitionIndex, MetadataIndex)>,
    /// A lower bound on the leader's log end offset at the start of each leader epoch.
    epoch_starts: BTreeMap<(PartitionIndex, LeaderEpoch), Offset>,
    /// The replicas that joined an ISR in the current simulation step, as (partition, leader epoch, host).
    joined: Vec<(PartitionIndex, LeaderEpoch, usize)>,
    /// The leaders that advanced a high watermark in the current simulation step, as (partition, leader epoch, host).
    committing: Vec<(PartitionIndex, LeaderEpoch, usize)>,
    is_fsync: bool,
    is_compacted: bool,
    /// The hosts that may have lost data, each as (broker epoch at the time of the loss, whether logs were wiped).
    losses: BTreeMap<usize, (Option<BrokerEpoch>, bool)>,
    suspects: BTreeMap<usize, Suspect>,
    /// The replicas that have discarded their logs to copy them again, and have not been in the ISR since.
    emptied: BTreeSet<(usize, TopicId, PartitionIndex)>,
    /// Every topic that the metadata has had.
    topics: BTreeSet<TopicId>,
    /// Every topic that has had the name of the one that is deleted and restored. It may have another name now.
    restored_topics: BTreeSet<TopicId>,
    /// For each host, the last time at which it may have been missing records without the cluster knowing, for example
    /// between a machine crash and the broker's next registration.
    undetected_at: BTreeMap<usize, Duration>,
    /// The highest high watermark ever observed for each partition.
    committed: BTreeMap<PartitionIndex, Offset>,
    /// The highest remote end ever committed for each partition.
    remote_ends: BTreeMap<PartitionIndex, Offset>,
    /// The metadata versions in which the ISR of each partition was large enough to commit records.
    min_isr_met_at: BTreeSet<(PartitionIndex, MetadataIndex)>,
    /// The leaders that could commit records after the previous step, as (host, partition, log end offset).
    last_leaders: Vec<(usize, PartitionIndex, Offset)>,
    /// The highest high watermark that a leader of each partition can have reached in the step in which it vanished.
    unobserved_commits: BTreeMap<PartitionIndex, Offset>,
    /// The times at which each process was recently fenced. Every process begins as fenced, and the faults decide how
    /// often a node is restarted, so the processes of one node are counted separately.
    fenced: BTreeMap<(NodeId, IncarnationId), Vec<Duration>>,
    /// The log directory in which each replica was last seen.
    log_dirs: BTreeMap<(usize, PartitionIndex), Arc<Path>>,
    pub log_moves: u64,
    pub rebuilds: u64,
    pub truncations: usize,
    pub unclean_elections: usize,
    pub removed_nodes: usize,
    violations: Vec<String>,
    now: Duration,
}

/// The last observed state of one replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicaState {
    incarnation: u64,
    seen_at: Duration,
    pub local_start: Offset,
    pub end: Offset,
    flushed_end: Offset,
    pub high_watermark: Offset,
    pub led_epoch: Option<LeaderEpoch>,
    /// Whether the replica has committed records in `led_epoch`, and not just before that epoch began.
    has_committed_as_leader: bool,
    /// The newest leader epoch known on this node. It may be newer than the epoch in the node's published metadata.
    known_epoch: Option<LeaderEpoch>,
    /// The version of the node's published metadata.
    applied: MetadataIndex,
    /// Whether the ISR was large enough to commit records, according to this node's metadata or the newest metadata.
    may_commit: bool,
    /// Whether this replica may discard its compacted log and copy the leader's from the start, because a reassignment
    /// is adding the replica, and its log has not grown since the process started. It may first truncate a tail that
    /// has diverged.
    may_start_over: bool,
    /// Whether this replica is outside the ISR, with a compacted log that is older than an unclean election (R3). It
    /// may then discard the whole log, but not just a part of its committed records.
    predates_unclean_election: bool,
    /// Whether this replica is outside the ISR, with an empty log, after an unclean election. The leader may then make
    /// it restart at a lower offset (R2), which removes no record.
    has_start_in_doubt: bool,
    /// Whether the log has neither a record nor a leader epoch. One whose records were all deleted keeps an epoch.
    was_reset: bool,
}

impl Monitor {
    pub fn new(trace: Trace, is_fsync: bool, is_compacted: bool) -> Self {
        Self { trace, is_fsync, is_compacted, ..Self::default() }
    }

    /// Returns the newest metadata that any node has applied.
    pub fn newest(&self) -> &Arc<Image> {
        &self.newest
    }

    /// Returns the partitions of the test topic `TOPIC`, from the newest metadata that any node has applied.
    pub fn partitions(&self) -> impl Iterator<Item = (PartitionIndex, &PartitionInfo)> {
        self.newest.topics().named(TOPIC).into_iter().flat_map(Topic::partitions)
    }

    /// Returns the partitions that must not lose committed records. These belong to the clients' topics,
    /// to the topic that is deleted and restored, and to the internal topics.
    pub fn durable_partitions(&self) -> impl Iterator<Item = &PartitionInfo> {
        let topics = DURABLE_TOPICS.into_iter().filter_map(|name| self.newest.topics().named(name));
        topics.flat_map(Topic::partitions).map(|(_, partition)| partition).chain(self.restored())
    }

    /// Returns the partitions of the topic that is deleted and restored, even while it is deleted.
    pub fn restored(&self) -> impl Iterator<Item = &PartitionInfo> {
        let topics = self.newest.topics().iter().chain(self.newest.restorable().iter().map(|it| &*it.topic));
        topics.filter(|it| self.restored_topics.contains(&it.id)).flat_map(Topic::partitions).map(|(_, it)| it)
    }

    /// Returns the partition that allows unclean elections.
    pub fn unclean(&self) -> Option<&PartitionInfo> {
        unclean(&self.newest)
    }

    pub fn replica(&self, host: usize, index: PartitionIndex) -> Option<ReplicaState> {
        self.replicas.get(&(host, index)).copied()
    }

    pub fn log_dir(&self, host: usize, index: PartitionIndex) -> Option<&Path> {
        self.log_dirs.get(&(host, index)).map(|dir| &**dir)
    }

    /// Returns the highest high watermark that any replica of a partition can have had.
    pub fn max_high_watermark(&self, index: PartitionIndex) -> Offset {
        self.committed.get(&index).max(self.unobserved_commits.get(&index)).copied().unwrap_or_default()
    }

    /// Returns the offset below which no replica of a partition needs the records, because the store has them.
    pub fn remote_end(&self, index: PartitionIndex) -> Offset {
        self.remote_ends.get(&index).copied().unwrap_or_default()
    }

    /// Returns the number of leader epochs observed, not counting the first epoch of each partition.
    pub fn leader_changes(&self) -> usize {
        self.leaders.len().saturating_sub(PARTITIONS as usize)
    }

    /// Records that a host may have lost data on its disks. Forgets the last seen state of its replicas, because their
    /// offsets may now go backwards.
    pub fn on_data_loss(&mut self, host: usize, loss: Loss) {
        self.replicas.retain(|(other, _), _| *other != host);
        self.wiped_controllers.extend(self.controllers.get(&host).filter(|_| loss == Loss::Everything));
        let is_wiped = loss != Loss::UnsyncedData || self.has_undetected_wipe(host);
        self.losses.insert(host, (self.broker_epoch(host), is_wiped));
        if loss != Loss::UnsyncedData || !self.is_fsync {
            self.suspect_logs(host);
        }
    }

    /// Records that a host's logs may lack committed records, because they were lost or may be rebuilt.
    pub fn suspect_logs(&mut self, host: usize) {
        let suspect = Suspect { epoch: self.broker_epoch(host), rejoined: BTreeSet::new() };
        self.suspects.insert(host, suspect);
    }

    /// Returns whether a host's replica must have every committed record, according to the newest metadata.
    pub fn must_be_complete(&self, host: usize, name: &str, index: PartitionIndex) -> bool {
        let Some(topic) = self.newest.topics().named(name) else { return false };
        let Some(partition) = topic.partition(index) else { return false };
        let Some(node) = self.newest.nodes().iter().find(|node| host_of(node.id) == host) else { return false };
        let state = &partition.state;
        if state.awaits_recovery {
            return false; // the ELR may be older than the logs
        }
        let key = (topic.id, index);
        let had_fault = self.suspects.get(&host).is_some_and(|suspect| !suspect.rejoined.contains(&key));
        let is_suspect = had_fault || self.emptied.contains(&(host, topic.id, index));
        let report = node.log_reports.get(&key).filter(|report| report.leader_epoch == state.leader_epoch);
        let claims_intact = report.is_some_and(|report| report.state == LogState::Intact);
        partition.is_in(node.id, state.isr) || partition.is_in(node.id, state.elr) && (!is_suspect || claims_intact)
    }

    /// Returns whether a stray with this topic id can be a new log whose manifest was torn. It then has a random id.
    pub fn may_be_torn_log(&self, host: usize, topic: TopicId) -> bool {
        self.losses.contains_key(&host) && !self.topics.contains(&topic)
    }

    /// Returns the epoch with which a host's broker is registered.
    pub fn broker_epoch(&self, host: usize) -> Option<BrokerEpoch> {
        self.newest.nodes().iter().find(|node| host_of(node.id) == host).map(|node| node.epoch)
    }

    /// Returns whether a host may have lost data and its broker has not registered with the controller since.
    pub fn has_undetected_loss(&self, host: usize) -> bool {
        self.losses.get(&host).is_some_and(|(before, _)| self.broker_epoch(host) <= *before)
    }

    /// Returns whether a host's disk was wiped and its broker has not registered again yet.
    pub fn has_undetected_wipe(&self, host: usize) -> bool {
        self.has_undetected_loss(host) && self.losses[&host].1
    }

    /// Inspects every running node and returns the violations.
    pub fn check(&mut self, hosts: &[NodeHost], now: Duration) -> Vec<String> {
        self.now = now;
        self.unpublished_ends.clear();
        let undetected = (0..NAMES.len()).filter(|host| self.has_undetected_loss(*host));
        let undetected: Vec<_> = undetected.map(|host| (host, now)).collect();
        self.undetected_at.extend(undetected);
        let nodes: Vec<(usize, Arc<NodeHandle>)> =
            hosts.iter().enumerate().filter_map(|(i, host)| Some((i, host.node()?))).collect();
        for (host, node) in &nodes {
            self.on_metadata(*host, &node.broker.image());
            if let Ok(controller) = node.controller.get() {
                self.on_metadata(*host, &controller.image());
                controller.voter_sets().into_iter().for_each(|voters| self.on_voters(*host, voters));
                self.controllers.insert(*host, controller.id());
                if self.wiped_controllers.contains(&controller.id()) && controller.is_voter() {
                    self.report_violation(format!(
                        "{} votes as {}, its identity from before the disk wipe",
                        NAMES[*host],
                        controller.id()
                    ));
                }
            }
        }
        for (host, node) in &nodes {
            for index in (0..PARTITIONS).map(PartitionIndex) {
                let may_fail = hosts[*host].process().may_fail;
                self.on_replica(*host, node, index, may_fail);
            }
        }
        hosts.iter().for_each(|host| self.note_final_ends(host));
        self.note_vanished_leaders(hosts, &nodes);
        self.check_joined(&nodes);
        self.check_committing(&nodes);
        self.check_isr(&nodes);
        std::mem::take(&mut self.violations)
    }

    /// Notes a replica that already copies records, while its broker is still opening the other logs of that change.
    fn on_unpublished_replica(&mut self, host: usize, node: &NodeHandle, index: PartitionIndex) {
        let Some(topic) = self.newest.topics().named(TOPIC) else { return };
        if let Ok(partition) = node.broker.partition(topic.id, index) {
            self.unpublished_ends.insert((host, index), partition.log_ends().end);
        }
    }

    /// Records the appends that a process made after it was last inspected, if it has exited since.
    fn note_final_ends(&mut self, host: &NodeHost) {
        for (index, partition) in std::mem::take(&mut host.process().final_replicas) {
            let end = partition.log_ends().end;
            self.replicas.entry((host.index, index)).and_modify(|replica| replica.end = end);
        }
    }

    /// Records what a leader can have committed in the step in which its disk failed or its process exited.
    ///
    /// Its last high watermark cannot be read any more. Keeping the replica alive to read it would change the run,
    /// because dropping a replica wakes its readers.
    fn note_vanished_leaders(&mut self, hosts: &[NodeHost], nodes: &[(usize, Arc<NodeHandle>)]) {
        for (host, index, end) in std::mem::take(&mut self.last_leaders) {
            // A process is killed between two steps, so it has done nothing since it was inspected.
            let was_killed = hosts[host].node().is_none() && !hosts[host].process().has_exited;
            if was_killed || self.live_replica(nodes, host, index).is_some() {
                continue;
            }
            let reachable = self.in_sync_follower_ends(host, index).into_iter().fold(end, Offset::min);
            let known = self.unobserved_commits.entry(index).or_default();
            *known = reachable.max(*known);
        }
        for ((host, index), replica) in &self.replicas {
            if replica.seen_at == self.now && replica.led_epoch.is_some() && replica.may_commit {
                self.last_leaders.push((*host, *index, replica.end));
            }
        }
    }

    /// Returns the offset that each ISR member other than `leader` can have acknowledged (R7).
    fn in_sync_follower_ends(&self, leader: usize, index: PartitionIndex) -> Vec<Offset> {
        let partition = self.newest.topics().named(TOPIC).and_then(|topic| topic.partition(index));
        let members = partition.into_iter().flat_map(PartitionInfo::isr).map(host_of);
        let followers = members.filter(|host| *host != leader && !self.has_undetected_loss(*host));
        let replicas = followers.filter_map(|host| self.replica(host, index));
        replicas.map(|replica| if self.is_fsync { replica.flushed_end } else { replica.end }).collect()
    }

    fn on_voters(&mut self, host: usize, voters: VoterSets) {
        match self.voters.iter().find(|known| known.entry == voters.entry) {
            None => self.voters.push(voters),
            Some(known) if *known == voters => {}
            Some(known) => self.report_violation(format!(
                "{} has voters {:?}, but another node has {:?}",
                NAMES[host], voters.sets, known.sets
            )),
        }
    }

    fn on_metadata(&mut self, host: usize, image: &Arc<Image>) {
        let first = *self.metadata.entry(image.applied()).or_insert(image.hash());
        if first != image.hash() {
            self.report_violation(format!(
                "the metadata of {} at index {} differs from another node's",
                NAMES[host],
                image.applied()
            ));
        }
        if image.applied() <= self.newest.applied() {
            return;
        }
        let older = std::mem::replace(&mut self.newest, Arc::clone(image));
        self.trace_changes(&older, image);
        for message in restored_topic::check_replacements(&older, image) {
            self.report_violation(message);
        }
        self.topics.extend(image.topics().iter().map(|topic| topic.id));
        self.restored_topics.extend(image.topics().named(restored_topic::NAME).map(|topic| topic.id));
        self.note_rejoins(image);
        let elected = |image: &Image| {
            let state = unclean(image)?.state;
            (state.recovery == LeaderRecovery::Recovering).then_some(state.leader_epoch)
        };
        self.unclean_elections += usize::from(elected(image) > elected(&older));
        self.removed_nodes += older.nodes().iter().filter(|node| image.nodes().get(node.id).is_none()).count();
        let Some(topic) = image.topics().named(TOPIC) else { return };
        for (index, log) in image.remote().logs_of(topic.id) {
            self.remote_ends.insert(index, log.end().max(self.remote_end(index)));
        }
        for (index, now) in topic.partitions() {
            let before = older.topics().named(TOPIC).and_then(|topic| topic.partition(index));
            // A recovery of the metadata does not derive the partition from its previous version.
            let is_recovered = before.is_some_and(|it| now.state.leader_epoch.0 - it.state.leader_epoch.0 > 1_000);
            for message in check_partition(now, before.filter(|_| !is_recovered), image) {
                self.report_violation(format!("metadata index {}, partition {index}: {message}", image.applied()));
            }
            let removed = before.iter().flat_map(|it| it.replicas.iter()).filter(|node| now.position(**node).is_none());
            self.removals.extend(removed.map(|node| (host_of(*node), index, image.applied())));
            if now.state.isr.len() >= MIN_INSYNC {
                self.min_isr_met_at.insert((index, image.applied()));
            }
            for node in now.isr() {
                self.emptied.remove(&(host_of(node), topic.id, index));
            }
            let epoch = now.state.leader_epoch;
            if let Some(before) = before.filter(|before| before.state.leader_epoch == epoch) {
                let new = now.isr().filter(|node| !before.isr().any(|old| old == *node));
                self.joined.extend(new.map(|node| (index, epoch, host_of(node))));
            }
        }
    }

    /// Records the ISRs that suspect hosts have joined since their faults.
    fn note_rejoins(&mut self, image: &Image) {
        for node in image.nodes().iter() {
            let Some(suspect) = self.suspects.get_mut(&host_of(node.id)) else { continue };
            if Some(node.epoch) <= suspect.epoch {
                continue;
            }
            for topic in image.topics().iter() {
                let in_sync = topic.partitions().filter(|(_, it)| it.is_in(node.id, it.state.isr));
                suspect.rejoined.extend(in_sync.map(|(index, _)| (topic.id, index)));
            }
        }
    }

    /// Traces the changes to nodes and partitions between two metadata images, and checks for repeated fencing.
    fn trace_changes(&mut self, older: &Image, newer: &Image) {
        let applied = newer.applied();
        for node in newer.nodes().iter().filter(|node| older.nodes().get(node.id) != Some(node)) {
            let (id, epoch, boot) = (node.id, node.epoch, node.registration.boot);
            let event = format!("{applied}: node {id} with epoch {epoch} and boot {boot:?} is {:?}", node.state);
            self.trace.event_at(self.now.as_micros(), event);
            // The reports of a node that is waiting to be unfenced change it too.
            let was_fenced = older.nodes().get(id).is_some_and(|it| it.is_fenced() && it.epoch == epoch);
            if node.is_fenced() && !was_fenced {
                self.on_fenced(node.id, node.registration.incarnation);
            }
        }
        for name in [TOPIC, UNCLEAN, restored_topic::NAME] {
            for (index, new) in newer.topics().named(name).into_iter().flat_map(Topic::partitions) {
                if older.topics().named(name).and_then(|topic| topic.partition(index)) == Some(new) {
                    continue;
                }
                let (isr, elr): (Vec<_>, Vec<_>) =
                    (new.isr().map(|node| node.0).collect(), new.elr().map(|it| it.0).collect());
                let leader = new.state.leader.map(|leader| leader.0);
                let epochs = (new.state.leader_epoch.0, new.state.partition_epoch.0);
                let event = format!(
                    "{applied}: {name}-{index} has leader {leader:?}, epochs {epochs:?}, isr {isr:?}, elr {elr:?}"
                );
                self.trace.event_at(self.now.as_micros(), event);
            }
        }
    }

    fn on_fenced(&mut self, node: NodeId, incarnation: IncarnationId) {
        let times = self.fenced.entry((node, incarnation)).or_default();
        times.push(self.now);
        times.retain(|time| *time + FENCING_WINDOW > self.now);
        if times.len() > MAX_FENCINGS {
            self.report_violation(format!("{} was fenced too often in a short time", NAMES[host_of(node)]));
        }
    }

    fn on_replica(&mut self, host: usize, node: &NodeHandle, index: PartitionIndex, may_fail: bool) {
        let image = node.broker.image();
        let Some(topic) = image.topics().named(TOPIC) else { return self.on_unpublished_replica(host, node, index) };
        // A broker that catches up may remove a replica and create it again within one step.
        let applied = (host, index, MetadataIndex(0))..=(host, index, image.applied());
        if self.removals.extract_if(applied, |_| true).count() > 0 {
            self.replicas.remove(&(host, index));
        }
        if topic.partition(index).is_some_and(|assigned| assigned.position(node.broker.node()).is_none()) {
            self.replicas.remove(&(host, index)); // the replica was moved away, and starts empty if it returns
            return;
        }
        let Ok(partition) = node.broker.partition(topic.id, index) else {
            // If the disk failed in this step, the replica may have acknowledged records that the monitor never
            // observed.
            if self
                .replica(host, index)
                .is_some_and(|it| it.incarnation == node.incarnation && it.seen_at + STEP >= self.now)
            {
                self.undetected_at.insert(host, self.now);
            }
            return;
        };
        let ends = partition.log_ends();
        let is_being_added = topic.partition(index).is_some_and(|it| it.is_copying_to(node.broker.node()));
        self.on_log_dir(host, node, index, partition.log_dir(), (!may_fail && !is_being_added).then_some(ends.end));
        let may_commit = |image: &Image| {
            let topic = image.topics().named(TOPIC).and_then(|topic| topic.partition(index));
            topic.is_some_and(|partition| partition.state.isr.len() >= MIN_INSYNC)
        };
        let published_epoch = topic.partition(index).map(|partition| partition.state.leader_epoch);
        let last = self.replica(host, index).filter(|last| last.incarnation == node.incarnation);
        let newest = self.newest.topics().named(TOPIC).and_then(|topic| topic.partition(index));
        let outside_isr = newest.filter(|it| !it.is_in(node.broker.node(), it.state.isr));
        let unclean_epoch = outside_isr.and_then(|it| it.state.unclean_epoch);
        let now = ReplicaState {
            may_start_over: self.is_compacted
                && is_being_added
                && last.is_none_or(|last| last.may_start_over && ends.end <= last.end),
            predates_unclean_election: self.is_compacted && unclean_epoch > Some(partition.end_with_epoch().epoch),
            has_start_in_doubt: unclean_epoch.is_some() && ends.log_start == ends.end,
            was_reset: ends.log_start == ends.end && partition.end_with_epoch().epoch < LeaderEpoch(0),
            incarnation: node.incarnation,
            seen_at: self.now,
            local_start: ends.log_start,
            end: ends.end,
            flushed_end: ends.flushed_end,
            high_watermark: partition.checkpoint()[0],
            led_epoch: partition.epoch_if_leader(),
            has_committed_as_leader: partition.has_committed_as_leader(),
            known_epoch: published_epoch.max(partition.leader().map(|(_, epoch)| epoch)),
            applied: image.applied(),
            may_commit: may_commit(&image) || may_commit(&self.newest),
        };
        let committed = self.committed.entry(index).or_default();
        *committed = now.high_watermark.max(*committed);
        let before = self.replicas.insert((host, index), now).filter(|before| before.incarnation == now.incarnation);
        if let Some(epoch) = now.led_epoch {
            self.epoch_starts.entry((index, epoch)).or_insert(before.map_or(Offset(0), |before| before.end));
            let first = *self.leaders.entry((index, epoch)).or_insert(host);
            if first != host {
                self.report_violation(format!(
                    "both {} and {} lead partition {index} in epoch {epoch}",
                    NAMES[first], NAMES[host]
                ));
            }
        }
        if let Some(before) = before {
            self.check_progress(host, topic.id, index, before, now);
        }
    }

    /// Notices a replica that has moved to another log directory, or that was offline and is being rebuilt there.
    ///
    /// `end` is the end of the log, or `None` if the broker may have had to open an older copy or start a new one.
    fn on_log_dir(
        &mut self,
        host: usize,
        node: &NodeHandle,
        index: PartitionIndex,
        dir: Arc<Path>,
        end: Option<Offset>,
    ) {
        let has_changed = self.log_dirs.insert((host, index), Arc::clone(&dir)).is_some_and(|before| before != dir);
        match self.replica(host, index).filter(|_| has_changed) {
            Some(last) if last.incarnation != node.incarnation => match end {
                // A log that was reset has a high watermark but no records, so an older copy is the more complete one.
                Some(_) if last.was_reset => {}
                Some(end) if end < last.high_watermark => self.report_violation(format!(
                    "{} restarted with a copy of partition {index} that ends at {end}, below its high watermark {}",
                    NAMES[host], last.high_watermark
                )),
                Some(_) => {}
                None => self.undetected_at.extend([(host, self.now)]),
            },
            Some(last) if last.seen_at + STEP >= self.now => self.log_moves += 1,
            Some(_) => {
                self.rebuilds += 1;
                self.replicas.remove(&(host, index));
                self.undetected_at.insert(host, self.now);
            }
            None => {}
        }
    }

    /// Compares two observations of a replica, between which its node has not restarted.
    fn check_progress(
        &mut self,
        host: usize,
        topic: TopicId,
        index: PartitionIndex,
        before: ReplicaState,
        now: ReplicaState,
    ) {
        self.truncations += usize::from(now.end < before.end);
        let name = NAMES[host];

        // The high watermark drops when a reset begins, which can be several steps before the log is empty.
        let drops_to_zero = |old: Offset, new: Offset| old > Offset(0) && new == Offset(0);
        let is_emptied = drops_to_zero(before.high_watermark, now.high_watermark) || drops_to_zero(before.end, now.end);
        let is_in_store = before.high_watermark <= self.remote_end(index) && self.remote_ends.contains_key(&index);
        let may_be_emptied = before.may_start_over || before.predates_unclean_election || is_in_store;
        let restarts_lower = before.has_start_in_doubt && now.local_start < before.local_start;
        if is_emptied && may_be_emptied || restarts_lower {
            self.emptied.insert((host, topic, index));
            return;
        }
        if before.may_start_over && now.high_watermark < before.high_watermark {
            return;
        }
        if now.end < before.high_watermark {
            self.report_violation(format!(
                "{name} truncated partition {index} to {}, below its high watermark {}",
                now.end, before.high_watermark
            ));
        } else if now.high_watermark < before.high_watermark {
            self.report_violation(format!(
                "high watermark of partition {index} on {name} decreased: {before:?}, {now:?}"
            ));
        }
        let is_committing = now.led_epoch.is_some() && now.high_watermark > before.high_watermark;
        if let Some(epoch) = now.led_epoch.filter(|_| is_committing && now.has_committed_as_leader) {
            self.committing.push((index, epoch, host));
        }

        // A broker that catches up can apply a larger ISR, commit, and apply a smaller one within a single step.
        let mut later = self.min_isr_met_at.range((index, before.applied)..);
        let has_met_min_isr = later.next().is_some_and(|met| *met <= (index, now.applied));
        let may_commit = before.may_commit || has_met_min_isr || now.may_commit;
        if is_committing && before.led_epoch == now.led_epoch && !may_commit {
            self.report_violation(format!(
                "{name} committed partition {index} up to {} while below min ISR",
                now.high_watermark
            ));
        }
    }

    fn check_joined(&mut self, nodes: &[(usize, Arc<NodeHandle>)]) {
        for (index, epoch, host) in std::mem::take(&mut self.joined) {
            let Some(replica) = self.live_replica(nodes, host, index) else { continue };

            // A log that is reopened with nothing flushed after its start has the recovery point 0. It needs no flush
            // for the records before its start, because they are deleted or in the store.
            let end = if self.is_fsync { replica.flushed_end.max(replica.local_start) } else { replica.end };
            let start = self.epoch_starts.get(&(index, epoch)).copied().unwrap_or_default();
            if end < start {
                let name = NAMES[host];
                self.report_violation(format!(
                    "{name} joined the ISR of {index} at offset {end}, before epoch {epoch}'s start {start}"
                ));
            }
        }
    }

    /// Reports a violation if a leader advanced its high watermark while an ISR member was still in an older leader
    /// epoch. Only acknowledgements from the current epoch may commit records.
    fn check_committing(&mut self, nodes: &[(usize, Arc<NodeHandle>)]) {
        for (index, epoch, leader) in std::mem::take(&mut self.committing) {
            let Some(node) = nodes.iter().find(|(host, _)| *host == leader).map(|(_, node)| node) else { continue };
            let isr_in = |image: &Image| -> BTreeSet<usize> {
                let partition = image.topics().named(TOPIC).and_then(|topic| topic.partition(index));
                let partition = partition.filter(|partition| partition.state.leader_epoch == epoch);
                partition.into_iter().flat_map(PartitionInfo::isr).map(host_of).collect()
            };
            let members = &isr_in(&node.broker.image()) & &isr_in(&self.newest);
            for member in members.into_iter().filter(|member| *member != leader) {
                let known = self.live_replica(nodes, member, index).and_then(|replica| replica.known_epoch);
                if let Some(known) = known.filter(|known| *known < epoch) {
                    let (leader, member) = (NAMES[leader], NAMES[member]);
                    let message =
                        format!("{leader} committed {index} in epoch {epoch} while ISR member {member} is in {known}");
                    self.report_violation(message);
                }
            }
        }
    }

    /// Checks that the members of each ISR and ELR have all committed records, unless they are excused.
    fn check_isr(&mut self, nodes: &[(usize, Arc<NodeHandle>)]) {
        let mut violations = Vec::new();
        for (index, _) in self.partitions() {
            let committed = self.committed.get(&index).copied().unwrap_or_default();
            for member in (0..NAMES.len()).filter(|host| self.must_be_complete(*host, TOPIC, index)) {
                let end = self.live_replica(nodes, member, index).map(|replica| replica.end);
                if let Some(end) = end.filter(|end| *end < committed) {
                    violations.push(format!(
                        "ISR or ELR member {} of {index} ends at {end}, below committed {committed}",
                        NAMES[member]
                    ));
                }
            }
        }
        violations.into_iter().for_each(|message| self.report_violation(message));
    }

    /// Returns a replica's state if it was read in the current simulation step. Returns `None` if its node is down or
    /// its disk has failed.
    fn live_replica(
        &self,
        nodes: &[(usize, Arc<NodeHandle>)],
        host: usize,
        index: PartitionIndex,
    ) -> Option<ReplicaState> {
        let node = nodes.iter().find(|(i, _)| *i == host).map(|(_, node)| node)?;
        self.replica(host, index)
            .filter(|replica| replica.incarnation == node.incarnation && replica.seen_at == self.now)
    }

    /// Returns how many replicas may have stored a record by the time it was acknowledged.
    ///
    /// A crashed machine may have had the record, so the leader is right to count it until its broker registers again.
    /// This function counts it slightly longer, because the response to the client may still be in flight.
    pub fn copies(&self, index: PartitionIndex, offset: Offset) -> usize {
        let unpublished_end = |host: usize| self.unpublished_ends.get(&(host, index)).copied();
        let end = |host: usize| unpublished_end(host).or(self.replica(host, index).map(|it| it.end));
        let has_record = |host: &usize| end(*host).is_some_and(|end| end > offset);
        let may_have_had =
            |host: &usize| self.undetected_at.get(host).is_some_and(|time| *time + MAX_RESPONSE_DELAY > self.now);
        (0..NAMES.len()).filter(|host| has_record(host) || may_have_had(host)).count()
    }

    fn report_violation(&mut self, message: String) {
        self.violations.push(message);
    }
}

pub fn unclean(image: &Image) -> Option<&PartitionInfo> {
    image.topics().named(UNCLEAN)?.partition(PartitionIndex(0))
}

/// Returns the index of a node's host in `NAMES`.
pub fn host_of(node: NodeId) -> usize {
    usize::try_from(node.0).expect("node ids start at 1") - 1
}

/// Returns the invariant violations in a partition's metadata, given its previous version.
fn check_partition(now: &PartitionInfo, before: Option<&PartitionInfo>, image: &Image) -> Vec<String> {
    let (isr, elr): (BTreeSet<_>, BTreeSet<_>) = (now.isr().collect(), now.elr().collect());
    let mut violations = Vec::new();
    if let Some(node) = isr.iter().find(|node| image.nodes().get(**node).is_none_or(|node| node.is_fenced())) {
        violations.push(format!("fenced node {node} is in the ISR"));
    }
    if now.state.leader.is_some_and(|leader| !isr.contains(&leader)) {
        violations.push(format!("the leader {:?} is not in the ISR {isr:?}", now.state.leader));
    }
    if let Some(node) = isr.intersection(&elr).next() {
        violations.push(format!("node {node} is in both the ISR and the ELR"));
    }
    if let Some(before) = before {
        let (old, new) = (before.state, now.state);
        if (new.leader_epoch, new.partition_epoch) < (old.leader_epoch, old.partition_epoch) {
            violations.push(format!("the epochs decreased from {old:?} to {new:?}"));
        }
        if new.leader != old.leader && new.leader.is_some() && new.leader_epoch == old.leader_epoch {
            violations.push(format!("the leader changed without a new leader epoch: {old:?}, {new:?}"));
        }
        let only_left = before.isr().all(|node| isr.contains(&node) || now.position(node).is_none());
        let has_left = before.isr().any(|node| now.position(node).is_none());
        let is_one_change = new.partition_epoch == old.partition_epoch.next();
        if is_one_change && has_left && only_left && isr.len() < MIN_INSYNC {
            violations.push(format!("a reassignment shrank the ISR to {isr:?}, below min ISR"));
        }
        if new != old && new.partition_epoch == old.partition_epoch {
            violations.push(format!("the state changed without a new partition epoch: {old:?}, {new:?}"));
        }
    }
    violations
}
