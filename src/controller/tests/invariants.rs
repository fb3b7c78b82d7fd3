//! Checks the controller's safety invariants after every batch of metadata records.

use crate::base::ids::{LeaderEpoch, LogEnd, NodeId, PartitionIndex, TopicId};
use crate::controller::{AlterPartition, Command, ElectionKind};
use crate::metadata::nodes::{BootKind, NodeState};
use crate::metadata::partitions::{LeaderRecovery, Partition, PartitionState, ReplicaSet};
use crate::metadata::topics::Topic;
use crate::metadata::{Image, snapshot};
use std::collections::BTreeMap;

type PartitionKey = (TopicId, PartitionIndex);

/// A model of each replica's data, used to check that elections do not lose committed records.
#[derive(Default)]
pub(crate) struct InvariantChecker {
    /// The leader of each partition in each leader epoch.
    leaders: BTreeMap<(PartitionKey, LeaderEpoch), NodeId>,
    /// The replicas that have every committed record, assuming that leaders commit whenever the ISR is large enough.
    complete: BTreeMap<PartitionKey, ReplicaSet>,
    /// The replicas that have flushed every committed record, as reported by the partition's leader. Enabling `fsync`
    /// does not add a replica here, because records that were committed earlier may still be unflushed.
    on_disk: BTreeMap<PartitionKey, ReplicaSet>,
    pub elections: usize,
    /// The number of elections in which the new leader may have lacked committed records.
    pub unclean_elections: usize,
    /// The number of completed reassignments, excluding cancelled ones.
    pub reassignments: usize,
    /// The number of elections that gave a restored partition its first leader.
    pub elections_after_restore: usize,
    pub purges: usize,
}

impl InvariantChecker {
    pub fn check(&mut self, before: &Image, after: &Image, command: &Command) {
        let rebuilt = snapshot::rebuild(after.applied(), after.hash(), snapshot::records(after));
        assert!(rebuilt.as_ref() == Ok(after), "rebuilding the image from a snapshot changed it");
        self.check_deleted(before, after, command);
        for topic in after.topics().iter() {
            let min_insync_replicas = after.configs().min_insync_replicas(topic.id);
            for (index, partition) in topic.partitions() {
                let key = (topic.id, index);
                let min_isr = partition.effective_min_isr(min_insync_replicas);
                check_state(after, partition, min_isr);
                let Some(old) = find_topic(before, topic.id).and_then(|topic| topic.partition(index)) else {
                    self.complete.insert(key, partition.state.isr);
                    self.on_disk.insert(key, partition.state.isr); // a new partition has nothing to flush
                    self.clear_flushed(after, key, partition, partition);
                    continue;
                };
                check_epochs(old, partition);
                if before.restorable().get(topic.id).is_some() {
                    let has_new_epoch = partition.state.leader_epoch > old.state.leader_epoch;
                    assert!(has_new_epoch && partition.awaits_restore(), "{key:?} was restored as {partition:?}");
                }
                self.reassign(key, old, partition);
                let old = &old.with_replicas(&partition.replicas);
                let lost = self.track_loss(before, after, key, old, command);
                self.check_election(after, key, old, partition, lost, command);
                self.commit(key, partition, min_isr);
                self.track_flush(key, old, partition, command);
                self.clear_flushed(after, key, old, partition);
            }
        }
    }

    /// Checks that topics are purged only on request, and tracks the records that the replicas of deleted topics lose.
    fn check_deleted(&mut self, before: &Image, after: &Image, command: &Command) {
        let is_deletion = matches!(command, Command::DeleteTopics(_));
        for topic in before.topics().iter().filter(|topic| after.topics().get(topic.id).is_none()) {
            assert!(is_deletion, "topic {} was removed by {command:?}", topic.name);
        }
        for topic in before.restorable().iter().map(|it| &it.topic) {
            if let Some(kept) = after.restorable().get(topic.id) {
                for ((index, old), (_, new)) in topic.partitions().zip(kept.topic.partitions()) {
                    check_epochs(old, new);
                    self.track_loss(before, after, (topic.id, index), old, command);
                }
            } else if after.topics().get(topic.id).is_none() {
                self.purges += 1;
                let is_requested = match command {
                    Command::PurgeTopics { topics } => topics.contains(&topic.id),
                    Command::PurgeExpiredTopics => true,
                    _ => is_deletion, // a deletion can exceed the limits on deleted topics
                };
                assert!(is_requested, "topic {} was purged by {command:?}", topic.name);
                assert!(after.topics().was_deleted(topic.id), "purged topic {} has no tombstone", topic.name);
            }
        }
    }

    /// Updates the model after a partition's replica list changes. Removed replicas lose their logs.
    fn reassign(&mut self, key: PartitionKey, old: &Partition, new: &Partition) {
        if old.replicas == new.replicas {
            return;
        }
        let get = |sets: &BTreeMap<PartitionKey, ReplicaSet>| sets.get(&key).copied().unwrap_or_default();
        let state =
            PartitionState { isr: get(&self.complete), flushed: get(&self.on_disk), ..PartitionState::default() };
        let moved = Partition { replicas: old.replicas.clone(), state }.with_replicas(&new.replicas).state;
        self.complete.insert(key, moved.isr);
        self.on_disk.insert(key, moved.flushed);
        let added = old.members(old.state.adding).any(|node| new.position(node).is_some());
        self.reassignments += usize::from(added && !new.is_reassigning());
    }

    /// Records and returns the replicas that may lack committed records after going offline, crashing or losing a disk.
    fn track_loss(
        &mut self,
        before: &Image,
        after: &Image,
        key: PartitionKey,
        old: &Partition,
        command: &Command,
    ) -> ReplicaSet {
        let none = ReplicaSet::EMPTY;
        if let Command::TakeOffline(request) = command {
            let is_target = before.nodes().get(request.node).is_some_and(|node| node.epoch == request.epoch)
                && request.replicas.contains(&key);
            return if is_target { self.mark_incomplete(key, old.only(request.node)) } else { none };
        }
        let Command::Register(request) = command else { return none };
        let (previous, current) = (before.nodes().last_registration(request.node), after.nodes().get(request.node));
        let (Some(previous), Some(current)) = (previous, current) else {
            return none;
        };
        let replica = old.only(request.node);
        let wiped = previous.registration.directories.iter().any(|it| !current.registration.directories.contains(it));
        let unproven = request.previous_epoch != Some(previous.epoch);
        let is_outdated = request.previous_epoch < Some(previous.epoch);
        let crashed =
            current.epoch != previous.epoch && (unproven || request.registration.boot == BootKind::MachineCrash);
        let has_kept_records = !crashed || !is_outdated && replica.is_subset_of(self.on_disk[&key]);
        if !wiped && has_kept_records {
            return none;
        }
        self.mark_incomplete(key, replica)
    }

    fn mark_incomplete(&mut self, key: PartitionKey, replicas: ReplicaSet) -> ReplicaSet {
        let complete = self.complete.entry(key).or_default();
        *complete = complete.without(replicas);
        replicas
    }

    /// Checks that a new leader has every committed record, unless an unclean election was allowed.
    fn check_election(
        &mut self,
        image: &Image,
        key: PartitionKey,
        old: &Partition,
        new: &Partition,
        lost: ReplicaSet,
        command: &Command,
    ) {
        let complete = self.complete.entry(key).or_default();
        if let Command::AlterPartitions(_) = command {
            // replicas that join the ISR have caught up
            *complete = complete.with(new.state.isr.without(old.state.isr));
        }
        let Some(leader) = new.state.leader else { return };
        let first = *self.leaders.entry((key, new.state.leader_epoch)).or_insert(leader);
        assert_eq!(first, leader, "{key:?} has two leaders in epoch {}", new.state.leader_epoch);
        if old.state.leader == Some(leader) {
            return;
        }
        self.elections += 1;
        let replica = new.only(leader);
        let requested = matches!(command, Command::ElectLeaders(request) if request.kind == ElectionKind::Unclean);
        if old.awaits_restore() {
            self.elections_after_restore += 1;
            let report = image.nodes().get(leader).and_then(|node| node.log_ends.get(&key));
            let has_log =
                report.is_some_and(|(epoch, end)| *epoch == old.state.leader_epoch && *end != LogEnd::MISSING);
            assert!(has_log || requested, "{key:?}: the leader has not reported a restored log: {new:?}");
        }
        if !replica.is_subset_of(*complete) {
            self.unclean_elections += 1;
            let is_enabled = image.configs().unclean_leader_election(key.0) && !old.awaits_restore();
            let allowed = requested || is_enabled || new.replicas.len() == 1;
            let no_clean_candidate = old.state.isr.with(old.state.elr).is_subset_of(lost);
            let end = |node: &NodeId| image.nodes().get(*node)?.log_ends.get(&key).map(|(_, end)| *end);
            let is_no_better = |node| end(node).is_some() && end(node) <= end(&leader);
            let is_best_left = new.replicas.iter().all(is_no_better);
            let is_justified = allowed || no_clean_candidate && is_best_left;
            assert!(is_justified, "{key:?}: the leader lacks committed records: {new:?}");
            let recovery = new.state.recovery;
            assert_eq!(recovery, LeaderRecovery::Recovering, "{key:?}: the unclean leader is not recovering: {new:?}");
            let epoch = Some(new.state.leader_epoch);
            assert_eq!(new.state.unclean_epoch, epoch, "{key:?}: the unclean epoch was not recorded: {new:?}");
            *complete = replica;
        }
    }

    /// Updates which replicas have all committed records on disk, after an accepted AlterPartition request.
    fn track_flush(&mut self, key: PartitionKey, old: &Partition, new: &Partition, command: &Command) {
        let Command::AlterPartitions(request) = command else { return };
        let is_target = |change: &&AlterPartition| (change.topic, change.partition) == key;
        let Some(change) = request.partitions.iter().find(is_target) else { return };
        if old.state.partition_epoch != new.state.partition_epoch {
            let on_disk = self.on_disk.entry(key).or_default();
            let members =
                change.isr.iter().map(|member| new.only(member.node)).fold(ReplicaSet::EMPTY, ReplicaSet::with);
            let joined = members.without(old.state.isr);
            *on_disk = if change.flushed { on_disk.with(members) } else { on_disk.without(joined) };
        }
    }

    /// Forgets which replicas have flushed: all after an unclean election, and ISR members if the topic has no `fsync`.
    fn clear_flushed(&mut self, image: &Image, key: PartitionKey, old: &Partition, new: &Partition) {
        let on_disk = self.on_disk.entry(key).or_default();
        if !image.configs().commits_are_flushed(key.0) {
            *on_disk = on_disk.without(new.state.isr);
        }
        if old.state.unclean_epoch != new.state.unclean_epoch {
            *on_disk = ReplicaSet::EMPTY;
        }
    }

    /// Simulates a commit if the ISR is large enough. After a commit, only ISR members have every committed record.
    fn commit(&mut self, key: PartitionKey, partition: &Partition, min_isr: usize) {
        let state = &partition.state;
        if state.leader.is_some() && state.isr.len() >= min_isr {
            self.complete.insert(key, state.isr);
        }
    }
}

/// Returns a topic that exists or can be restored.
fn find_topic(image: &Image, id: TopicId) -> Option<&Topic> {
    image.topics().get(id).or_else(|| image.restorable().get(id).map(|it| &*it.topic))
}

fn check_state(image: &Image, partition: &Partition, min_isr: usize) {
    let state = &partition.state;
    let replicas = ReplicaSet::first(partition.replicas.len());
    assert!(state.isr.with(state.elr).is_subset_of(replicas), "ISR or ELR contains a non-replica: {partition:?}");
    assert!(state.isr.and(state.elr).is_empty(), "ISR and ELR overlap: {partition:?}");
    assert!(state.flushed.is_subset_of(state.isr.with(state.elr)), "flushed is not in ISR or ELR: {partition:?}");
    assert!(state.elr.is_empty() || state.isr.len() < min_isr, "non-empty ELR with a sufficient ISR: {partition:?}");
    for node in partition.isr() {
        let fenced = image.nodes().get(node).is_none_or(|node| node.is_fenced());
        assert!(!fenced, "fenced node {node} in the ISR: {partition:?}");
    }
    match state.leader {
        Some(leader) => assert!(partition.isr().any(|node| node == leader), "leader not in ISR: {partition:?}"),
        None => {
            assert!(state.offline.and(state.isr.with(state.elr)).is_empty(), "offline in ISR or ELR: {partition:?}");
            let mut candidates =
                partition.members(state.isr.with(state.elr)).filter(|node| image.nodes().is_active(*node));
            let is_waiting = partition.awaits_restore() || candidates.next().is_none();
            assert!(is_waiting, "no leader despite an active candidate: {partition:?}");
        }
    }
    let alone = partition.isr().count() == 1;
    for node in partition.isr().filter_map(|node| image.nodes().get(node)) {
        assert!(alone || node.state != NodeState::ShuttingDown, "stopping node {} in ISR: {partition:?}", node.id);
    }
    let is_recovered = state.recovery == LeaderRecovery::Recovered;
    assert!(is_recovered || state.isr.len() <= 1, "recovering with ISR > 1: {partition:?}");
}

fn check_epochs(old: &Partition, new: &Partition) {
    let (before, after) = (&old.state, &new.state);
    assert!(after.leader_epoch >= before.leader_epoch, "the leader epoch decreased: {new:?}");
    assert!(after.unclean_epoch >= before.unclean_epoch, "the unclean epoch decreased: {new:?}");
    assert!(after.partition_epoch >= before.partition_epoch, "the partition epoch decreased: {new:?}");
    let changed = before != after;
    let has_new_epoch = after.partition_epoch > before.partition_epoch;
    assert_eq!(changed, has_new_epoch, "state and epoch must change together: {new:?}");
    if before.leader != after.leader {
        assert!(after.leader_epoch > before.leader_epoch, "the leader changed without a new epoch: {new:?}");
    }
}
