//! What must hold after every batch, whatever was asked: the reason why the rules are as they are.

use crate::base::ids::{LeaderEpoch, NodeId, PartitionIndex, TopicId};
use crate::controller::{AlterPartition, Command, ElectionKind};
use crate::metadata::nodes::{Boot, NodeState};
use crate::metadata::partitions::{Partition, PartitionState, Recovery, ReplicaSet};
use crate::metadata::record::FeatureLevel;
use crate::metadata::{Image, snapshot};
use std::collections::BTreeMap;

type Key = (TopicId, PartitionIndex);

/// What has been promised so far.
#[derive(Default)]
pub struct Promises {
    /// Who led in which epoch.
    leaders: BTreeMap<(Key, LeaderEpoch), NodeId>,
    /// Which replicas have every committed record, if as much is committed as the rules allow.
    complete: BTreeMap<Key, ReplicaSet>,
    /// Which of them have it on their disks, as their leaders have said: what is committed while that is not promised
    /// may be in memory only, and stay there when it is promised later.
    on_disk: BTreeMap<Key, ReplicaSet>,
    /// Which replicas are on a disk that was empty and have not caught up since.
    wiped: BTreeMap<Key, ReplicaSet>,
    pub elections: usize,
    /// Elections of a replica that may lack committed records.
    pub unclean_elections: usize,
    /// Reassignments that were completed, not called off.
    pub reassignments: usize,
}

impl Promises {
    pub fn check(&mut self, before: &Image, after: &Image, command: &Command) {
        let rebuilt = snapshot::rebuild(after.applied(), after.hash(), snapshot::facts(after));
        assert!(rebuilt.as_ref() == Ok(after), "an image is the facts that make it");
        for topic in after.topics().iter() {
            let min_insync_replicas = after.configs().min_insync_replicas(topic.id);
            for (index, partition) in topic.partitions() {
                let key = (topic.id, index);
                let min_isr = partition.effective_min_isr(min_insync_replicas);
                check_shape(after, partition, min_isr);
                let Some(old) = before.topics().get(topic.id).and_then(|topic| topic.partition(index)) else {
                    self.complete.insert(key, partition.state.isr);
                    self.on_disk.insert(key, partition.state.isr); // there is nothing yet
                    self.flush(after, key, partition, partition);
                    continue;
                };
                check_epochs(old, partition);
                self.reassign(key, old, partition);
                let old = &old.rearranged(&partition.replicas);
                let lost = self.lose(before, after, key, old, command);
                self.elect(after, key, old, partition, lost, command);
                self.commit(key, partition, min_isr);
                self.hear_of_flush(key, old, partition, command);
                self.flush(after, key, old, partition);
            }
        }
    }

    /// Promises are about nodes; who is no replica any more has deleted what it had.
    fn reassign(&mut self, key: Key, old: &Partition, new: &Partition) {
        if old.replicas == new.replicas {
            return;
        }
        let promised = |of: &BTreeMap<Key, ReplicaSet>| of.get(&key).copied().unwrap_or_default();
        let (isr, elr, flushed) = (promised(&self.complete), promised(&self.wiped), promised(&self.on_disk));
        let state = PartitionState { isr, elr, flushed, ..PartitionState::default() };
        let moved = Partition { replicas: old.replicas.clone(), state }.rearranged(&new.replicas).state;
        self.complete.insert(key, moved.isr);
        self.wiped.insert(key, moved.elr);
        self.on_disk.insert(key, moved.flushed);
        let brought = old.members(old.state.adding).any(|node| new.place(node).is_some());
        self.reassignments += usize::from(brought && !new.is_reassigned());
    }

    /// The replicas that may just have lost their logs' ends.
    fn lose(&mut self, before: &Image, after: &Image, key: Key, old: &Partition, command: &Command) -> ReplicaSet {
        let none = ReplicaSet::EMPTY;
        if let Command::TakeOffline(request) = command {
            let is_meant = before.nodes().get(request.node).is_some_and(|node| node.epoch == request.epoch)
                && request.replicas.contains(&key);
            return if is_meant { self.forget(key, old.only(request.node)) } else { none };
        }
        let Command::Register(request) = command else { return none };
        let (was, is) = (before.nodes().last_registration(request.node), after.nodes().get(request.node));
        let (Some(was), Some(is)) = (was, is) else {
            return none;
        };
        let own = old.only(request.node);
        let wiped = was.registration.directories.iter().any(|it| !is.registration.directories.contains(it));
        let unproven = request.previous_epoch != Some(was.epoch);
        let is_outdated = request.previous_epoch < Some(was.epoch);
        let crashed = is.epoch != was.epoch && (unproven || request.registration.boot == Boot::MachineCrash);
        if wiped {
            let wiped = self.wiped.entry(key).or_default();
            *wiped = wiped.with(own);
        } else if !crashed || !is_outdated && own.is_subset_of(self.on_disk[&key]) {
            return none;
        }
        self.forget(key, own)
    }

    fn forget(&mut self, key: Key, replicas: ReplicaSet) -> ReplicaSet {
        let complete = self.complete.entry(key).or_default();
        *complete = complete.without(replicas);
        replicas
    }

    /// A leader has everything that is committed, or the rules allow that it lacks some.
    fn elect(
        &mut self,
        image: &Image,
        key: Key,
        old: &Partition,
        new: &Partition,
        lost: ReplicaSet,
        command: &Command,
    ) {
        let complete = self.complete.entry(key).or_default();
        let wiped = self.wiped.entry(key).or_default();
        if let Command::AlterPartitions(_) = command {
            *complete = complete.with(new.state.isr.without(old.state.isr)); // they have caught up, says their leader
        }
        let Some(leader) = new.state.leader else { return };
        let first = *self.leaders.entry((key, new.state.leader_epoch)).or_insert(leader);
        assert_eq!(first, leader, "{key:?} has two leaders in epoch {}", new.state.leader_epoch);
        if old.state.leader == Some(leader) {
            return;
        }
        self.elections += 1;
        let own = new.only(leader);
        if !own.is_subset_of(*complete) {
            self.unclean_elections += 1;
            let asked = matches!(command, Command::ElectLeaders(request) if request.kind == ElectionKind::Unclean);
            let allowed = asked || image.configs().unclean_leader_election(key.0) || new.replicas.len() == 1;
            let nobody_better = old.state.isr.with(old.state.elr).is_subset_of(lost);
            let is_best_left = if image.cluster().feature_level < FeatureLevel::DATA_PROTECTION {
                old.state.last_known_leader == Some(leader) && !own.is_subset_of(*wiped)
            } else {
                let end = |node: &NodeId| image.nodes().get(*node)?.log_ends.get(&key).map(|(_, end)| *end);
                let is_no_better = |node| end(node).is_some() && end(node) <= end(&leader);
                new.replicas.iter().all(is_no_better)
            };
            assert!(allowed || nobody_better && is_best_left, "{key:?}: the leader lacks committed records: {new:?}");
            assert_eq!(new.state.recovery, Recovery::Recovering, "{key:?}: nobody is told of the loss: {new:?}");
            let epoch = Some(new.state.leader_epoch);
            assert_eq!(new.state.unclean_epoch, epoch, "{key:?}: who comes back late will not know: {new:?}");
            *complete = own;
        }
    }

    /// A leader that has changed its ISR may have said that its members have flushed.
    fn hear_of_flush(&mut self, key: Key, old: &Partition, new: &Partition, command: &Command) {
        let Command::AlterPartitions(request) = command else { return };
        let is_meant = |wish: &&AlterPartition| (wish.topic, wish.partition) == key;
        let Some(wish) = request.partitions.iter().find(is_meant) else { return };
        if old.state.partition_epoch != new.state.partition_epoch {
            let on_disk = self.on_disk.entry(key).or_default();
            let members = wish.isr.iter().map(|member| new.only(member.node)).fold(ReplicaSet::EMPTY, ReplicaSet::with);
            let joined = members.without(old.state.isr);
            *on_disk = if wish.flushed { on_disk.with(members) } else { on_disk.without(joined) };
        }
    }

    /// What the ISR commits from now on is on no disk, unless that is promised; nor is what somebody leads with who was
    /// elected uncleanly.
    fn flush(&mut self, image: &Image, key: Key, old: &Partition, new: &Partition) {
        let on_disk = self.on_disk.entry(key).or_default();
        if !image.configs().commits_are_flushed(key.0) {
            *on_disk = on_disk.without(new.state.isr);
        }
        if old.state.unclean_epoch != new.state.unclean_epoch {
            *on_disk = ReplicaSet::EMPTY;
        }
    }

    /// As much is committed as the rules allow: only who is in the ISR has it.
    fn commit(&mut self, key: Key, partition: &Partition, min_isr: usize) {
        let state = &partition.state;
        if state.leader.is_some() && state.isr.len() >= min_isr {
            self.complete.insert(key, state.isr);
        }
        let wiped = self.wiped.entry(key).or_default();
        *wiped = wiped.without(state.isr);
    }
}

fn check_shape(image: &Image, partition: &Partition, min_isr: usize) {
    let state = &partition.state;
    let replicas = ReplicaSet::first(partition.replicas.len());
    assert!(state.isr.with(state.elr).is_subset_of(replicas), "not replicas: {partition:?}");
    assert!(state.isr.and(state.elr).is_empty(), "in ISR and ELR: {partition:?}");
    assert!(state.flushed.is_subset_of(state.isr.with(state.elr)), "flushed, but not counted on: {partition:?}");
    assert!(state.elr.is_empty() || state.isr.len() < min_isr, "an ELR that protects nothing: {partition:?}");
    for node in partition.isr() {
        let fenced = image.nodes().get(node).is_none_or(|node| node.is_fenced());
        assert!(!fenced, "fenced node {node} in the ISR: {partition:?}");
    }
    match state.leader {
        Some(leader) => assert!(partition.isr().any(|node| node == leader), "led from outside: {partition:?}"),
        None => {
            assert!(state.offline.and(state.isr.with(state.elr)).is_empty(), "offline, and counted on: {partition:?}");
            let mut able = partition.members(state.isr.with(state.elr)).filter(|node| image.nodes().is_active(*node));
            assert_eq!(able.next(), None, "nobody leads, but somebody could: {partition:?}");
        }
    }
    let alone = partition.isr().count() == 1;
    for node in partition.isr().filter_map(|node| image.nodes().get(node)) {
        assert!(alone || node.state != NodeState::ShuttingDown, "node {} leaves, others stay: {partition:?}", node.id);
    }
    assert!(state.recovery == Recovery::Recovered || state.isr.len() <= 1, "recovering, not alone: {partition:?}");
}

fn check_epochs(old: &Partition, new: &Partition) {
    let (then, now) = (&old.state, &new.state);
    assert!(now.leader_epoch >= then.leader_epoch, "the leader epoch went back: {new:?}");
    assert!(now.unclean_epoch >= then.unclean_epoch, "an unclean election was forgotten: {new:?}");
    assert!(now.partition_epoch >= then.partition_epoch, "the partition epoch went back: {new:?}");
    let changed = then != now;
    assert_eq!(changed, now.partition_epoch > then.partition_epoch, "the partition epoch counts changes: {new:?}");
    if then.leader != now.leader {
        assert!(now.leader_epoch > then.leader_epoch, "another leader in the same epoch: {new:?}");
    }
}
