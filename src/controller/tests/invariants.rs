//! Checks the controller's safety invariants after every batch of metadata records.

use super::model::{LogModel, PartitionModel};
use crate::base::ids::{LeaderEpoch, LogState, NodeId, PartitionIndex, TopicId};
use crate::controller::{Command, ElectionKind, Verdict, evaluate_leaderless};
use crate::metadata::nodes::{LogReport, NodeState};
use crate::metadata::partitions::{LeaderRecovery, Partition, ReplicaSet};
use crate::metadata::topics::Topic;
use crate::metadata::{Image, snapshot};
use std::collections::{BTreeMap, BTreeSet};

type PartitionKey = (TopicId, PartitionIndex);

/// Compares each decision of the controller with a model of what the replicas really store.
#[derive(Default)]
pub(crate) struct InvariantChecker {
    /// The leader of each partition in each leader epoch.
    leaders: BTreeMap<(PartitionKey, LeaderEpoch), NodeId>,
    models: BTreeMap<PartitionKey, PartitionModel>,
    /// The restored partitions that have not had a leader since.
    restored: BTreeSet<PartitionKey>,
    pub elections: usize,
    /// The number of elections that an ELR member won because its log was intact.
    pub intact_elr_elections: usize,
    /// The number of elections in which the new leader may have lacked committed records.
    pub unclean_elections: usize,
    /// The number of completed reassignments, excluding cancelled ones.
    pub reassignments: usize,
    /// The number of elections that gave a restored partition its first leader.
    pub elections_after_restore: usize,
    pub purges: usize,
}

/// The effect of one command on one partition.
struct Change<'a> {
    /// The image after the command.
    image: &'a Image,
    command: &'a Command,
    key: PartitionKey,
    /// The previous state, with the new replica list, so that its replica sets can be compared with those of `new`.
    old: &'a Partition,
    new: &'a Partition,
    min_isr: usize,
}

impl InvariantChecker {
    pub fn check(&mut self, before: &Image, after: &Image, command: &Command) {
        let rebuilt = snapshot::rebuild(after.applied(), after.hash(), snapshot::records(after));
        assert!(rebuilt.as_ref() == Ok(after), "rebuilding the image from a snapshot changed it");
        self.check_deleted(before, after, command);
        self.track_restart(before, after, command);
        for topic in after.topics().iter() {
            check_foreign_epochs(before, topic, command);
            let min_insync_replicas = after.configs().min_insync_replicas(topic.id);
            for (index, new) in topic.partitions() {
                let key = (topic.id, index);
                let min_isr = new.effective_min_isr(min_insync_replicas);
                check_state(after, new, min_isr);
                check_leaderless(after, key, new, command);
                match find_topic(before, topic.id).and_then(|topic| topic.partition(index)) {
                    Some(old) => {
                        check_epochs(old, new);
                        self.track_assignment(before, key, old, new);
                        let old = &old.with_replicas(&new.replicas);
                        let change = Change { image: after, command, key, old, new, min_isr };
                        self.track_catch_up(&change);
                        self.check_election(&change);
                    }
                    None => {
                        self.models.insert(key, PartitionModel::new(new));
                    }
                }
                self.model(key).replicate(new, min_isr, after.configs().commits_are_flushed(topic.id));
            }
        }
    }

    /// Returns what a replica really stores, so that a test can report it truthfully.
    pub(super) fn log(&self, key: PartitionKey, node: NodeId) -> LogModel {
        self.models[&key].log(node)
    }

    fn model(&mut self, key: PartitionKey) -> &mut PartitionModel {
        self.models.get_mut(&key).expect("every partition should have a model")
    }

    /// Checks that topics are deleted and purged only on request.
    fn check_deleted(&mut self, before: &Image, after: &Image, command: &Command) {
        let is_deletion =
            matches!(command, Command::DeleteTopics(_) | Command::DeleteMirror { delete_topics: true, .. });
        for topic in before.topics().iter().filter(|topic| after.topics().get(topic.id).is_none()) {
            let is_replaced = matches!(command, Command::RestoreTopic { replaced, .. } if *replaced == Some(topic.id));
            let is_kept = after.restorable().get(topic.id).is_some();
            assert!(is_deletion || is_replaced && is_kept, "topic {} was removed by {command:?}", topic.name);
        }
        for topic in before.restorable().iter().map(|it| &it.topic) {
            if find_topic(after, topic.id).is_none() {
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

    /// Applies a restart to all logs of the node, including those of deleted topics.
    fn track_restart(&mut self, before: &Image, after: &Image, command: &Command) {
        let Command::Register(request) = command else { return };
        let Some(previous) = before.nodes().last_registration(request.node) else { return };
        let current = after.nodes().get(request.node).expect("the node should have registered");
        for ((topic, index), model) in &mut self.models {
            if let Some(partition) = find_topic(after, *topic).and_then(|topic| topic.partition(*index)) {
                model.restart(partition, previous, current);
            }
        }
    }

    /// Tracks restores and changes of the replica list.
    fn track_assignment(&mut self, before: &Image, key: PartitionKey, old: &Partition, new: &Partition) {
        if before.restorable().get(key.0).is_some() {
            let has_new_epoch = new.state.leader_epoch > old.state.leader_epoch;
            assert!(has_new_epoch && new.state.leader.is_none(), "{key:?} was restored as {new:?}");
            self.restored.insert(key);
        }
        if old.replicas != new.replicas {
            self.model(key).assign(new);
            let added = old.members(old.state.adding).any(|node| new.position(node).is_some());
            self.reassignments += usize::from(added && !new.is_reassigning());
        }
    }

    /// Tracks the logs that a command shows to have been copied, flushed or replaced.
    fn track_catch_up(&mut self, change: &Change<'_>) {
        let Change { command, key, old, new, .. } = *change;
        let model = self.model(key);
        match command {
            Command::AlterPartitions(request) if old.state.partition_epoch != new.state.partition_epoch => {
                for proposal in request.partitions.iter().filter(|it| (it.topic, it.partition) == key) {
                    model.accept(old, proposal);
                }
            }
            // While there is a leader, a replica that comes back online may have been rebuilt on another disk.
            Command::ReportHealth(_) if old.state.leader.is_some() => {
                new.members(old.state.offline.without(new.state.offline)).for_each(|node| model.wipe(node));
            }
            _ => {}
        }
    }

    /// Checks that a new leader has every committed record, unless the metadata says that it may lack some.
    fn check_election(&mut self, change: &Change<'_>) {
        let Change { command, key, old, new, .. } = *change;
        let Some(leader) = new.state.leader else { return };
        let first = *self.leaders.entry((key, new.state.leader_epoch)).or_insert(leader);
        assert_eq!(first, leader, "{key:?} has two leaders in epoch {}", new.state.leader_epoch);
        if old.state.leader == Some(leader) {
            return;
        }
        self.elections += 1;
        self.elections_after_restore += usize::from(self.restored.remove(&key));

        if new.state.unclean_epoch == Some(new.state.leader_epoch) {
            self.unclean_elections += 1;
            let model = self.model(key);
            check_unclean_election(change, model, leader);
            model.adopt_history_of(leader);
            return;
        }
        assert!(self.model(key).is_complete(leader), "{key:?}: the leader lacks committed records: {new:?}");
        let is_from_isr = old.is_in(leader, old.state.isr) || matches!(command, Command::AlterPartitions(_));
        if !is_from_isr {
            self.intact_elr_elections += 1;
            let is_intact = change.reported_state(leader) == Some(LogState::Intact);
            let is_eligible = old.is_in(leader, old.state.elr);
            assert!(is_intact && is_eligible, "{key:?}: the unclean epoch was not recorded: {new:?}");
        }
    }
}

impl Change<'_> {
    /// Returns the report of a running replica for the leader epoch that the change ends.
    fn report(&self, id: NodeId) -> Option<LogReport> {
        let node = self.image.nodes().get(id)?;
        let report = *node.log_reports.get(&self.key)?;
        let is_running = node.is_active() && !self.new.is_in(id, self.new.state.offline);
        (is_running && report.leader_epoch == self.old.state.leader_epoch).then_some(report)
    }

    fn reported_state(&self, id: NodeId) -> Option<LogState> {
        self.report(id).map(|report| report.state)
    }
}

/// Checks that an election of a leader that may lack records was allowed, and that it passed over no complete log.
fn check_unclean_election(change: &Change<'_>, model: &PartitionModel, leader: NodeId) {
    let Change { image, command, key, old, new, min_isr } = *change;
    assert!(change.report(leader).is_some(), "{key:?}: the leader has not reported its log: {new:?}");

    let plausible = old.elr().filter(|node| change.reported_state(*node) == Some(LogState::MaybeTruncated));
    if plausible.count() < min_isr {
        let is_requested = matches!(command, Command::ElectLeaders(request) if request.kind == ElectionKind::Unclean);
        let is_allowed = is_requested || image.configs().unclean_leader_election(key.0);
        let is_readable = |node: NodeId| change.reported_state(node) > Some(LogState::Unreadable);
        let has_every_log = new.replicas.iter().all(|node| is_readable(*node) || image.nodes().get(*node).is_none());
        let has_elr_log = old.elr().any(|node| change.reported_state(node) > Some(LogState::Missing));
        assert!(is_allowed || has_every_log && has_elr_log, "{key:?}: the election should have waited: {new:?}");
        assert_eq!(new.state.recovery, LeaderRecovery::Recovering, "{key:?}: the leader is not recovering: {new:?}");
    }

    // Scripts choose their own log ends, which say nothing about the model.
    let has_true_end = |node: NodeId| change.report(node).is_some_and(|report| report.end == model.log(node).end);
    let has_complete_log = |node: NodeId| model.log(node).end.is_some() && model.is_complete(node);
    if has_true_end(leader) && new.replicas.iter().any(|node| has_true_end(*node) && has_complete_log(*node)) {
        assert!(model.is_complete(leader), "{key:?}: a complete log was passed over: {new:?}");
    }
}

/// Checks that a partition has a leader whenever the rule allows one. A failure means that a command changed an input
/// of the rule without running the election again.
fn check_leaderless(image: &Image, key: PartitionKey, partition: &Partition, command: &Command) {
    if partition.state.leader.is_some() {
        return;
    }
    let has_active_member = partition.isr().any(|node| image.nodes().is_active(node));
    assert!(!has_active_member, "no leader despite an active ISR member: {partition:?}");
    if partition.state.isr.is_empty() {
        let verdict = evaluate_leaderless(image, key.0, key.1, partition);
        let is_waiting = matches!(verdict, Verdict::Wait { .. });
        assert!(is_waiting, "no leader after {command:?}, although the verdict is {verdict:?}: {partition:?}");
    }
}

/// Checks that a topic uses no leader epoch of the topics with which it takes turns under its name.
fn check_foreign_epochs(before: &Image, topic: &Topic, command: &Command) {
    let lowest = topic.partitions().map(|(_, partition)| partition.state.leader_epoch).min().unwrap_or_default();
    assert!(lowest >= topic.foreign_epochs.end(), "a partition is in a foreign epoch: {topic:?}");
    if before.topics().get(topic.id).is_some() {
        return;
    }
    if matches!(command, Command::CreateTopics(_) | Command::SyncMirror { .. }) {
        for deleted in before.restorable().named(&topic.name) {
            assert!(!deleted.topic.own_epochs().overlaps(&topic.own_epochs()), "{topic:?} overlaps {deleted:?}");
        }
    }
    if let Some(replaced) = before.topics().named(&topic.name) {
        assert!(lowest > replaced.own_epochs().highest, "{topic:?} is not above {replaced:?}");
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
    assert!(state.offline.and(state.isr).is_empty(), "offline replica in the ISR: {partition:?}");
    if let Some(leader) = state.leader {
        assert!(partition.is_in(leader, state.isr), "leader not in ISR: {partition:?}");
        let mut healthy = partition.members(state.isr.without(state.impaired));
        let has_successor = healthy.any(|node| image.nodes().is_active(node));
        assert!(!partition.is_in(leader, state.impaired) || !has_successor, "impaired leader was kept: {partition:?}");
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
    assert_eq!(after.adopted_end, before.adopted_end, "the end of the adopted log changed: {new:?}");
    assert!(after.partition_epoch >= before.partition_epoch, "the partition epoch decreased: {new:?}");
    let changed = before != after;
    let has_new_epoch = after.partition_epoch > before.partition_epoch;
    assert_eq!(changed, has_new_epoch, "state and epoch must change together: {new:?}");
    if before.leader != after.leader {
        assert!(after.leader_epoch > before.leader_epoch, "the leader changed without a new epoch: {new:?}");
    }
}
