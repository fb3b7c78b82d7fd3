//! The faults and operator actions that only the mixed suite has: recoveries of the metadata, removals of nodes,
//! reassignments of any topic, throttles, and a fault that is still present at the end.
//!
//! The cluster must converge without the host that has the lasting fault. The fault is repaired only if the cluster
//! cannot do without that host by its own rules, for example because it has the only complete log of a partition.

use std::sync::Arc;
use std::time::Duration;

use dohle::base::ids::{PartitionIndex, TopicId};
use dohle::controller::{Verdict, WaitReason, evaluate_leaderless};
use dohle::metadata::Image;
use dohle::metadata::configs::ConfigScope;
use dohle::metadata::partitions::Partition;
use dohle::metadata::topics::Topic;
use dohle::quorum::{Backup, StoredMetadata};
use turmoil::Sim;

use super::disks::DiskAction;
use super::{Action, FaultInjector, Schedule, all_nodes_vote, on_all_hosts, submit};
use crate::cluster::monitor::{DURABLE_TOPICS, Monitor, host_of};
use crate::cluster::node::{AdminOp, NAMES, THROTTLE_KEYS};
use crate::cluster::recovery::Recovery;
use crate::cluster::{CLIENTS, Cluster, MIN_INSYNC, Phase, TOPIC, restored_topic, streams_member};
use crate::hosts::node_at;

/// A recovery starts no later than this after the first fault, so that it has finished before the faults end.
const LATEST_RECOVERY: Duration = Duration::from_secs(14);
/// The time that the cluster gets to settle before a recovery.
const SETTLING_MS: u64 = 2_000;
/// The time between killing a node and removing it. The node is normally fenced by then.
const REMOVAL_DELAY: Duration = Duration::from_millis(700);
/// How often the operator readmits the removed nodes that have started again, and looks for leftover throttles and
/// drains.
const FOLLOW_UP_INTERVAL_MS: u128 = 2_000;
/// How long the cluster must depend on the host with the lasting fault before that fault is repaired.
const REPAIR_DELAY: Duration = Duration::from_secs(5);
/// How often that dependency is checked. Checking at every step would slow the simulation down.
const REVIEW_INTERVAL_MS: u128 = 50;

/// A fault that stays after all others are repaired.
pub struct LastingFault {
    host: usize,
    repairs: Vec<Action>,
    /// The last time at which the cluster did not depend on the host.
    dispensable_at: Duration,
}

impl FaultInjector {
    /// Returns a recovery of the metadata, before which all faults are repaired. A run has at most one.
    pub(super) fn schedule_recovery(&self, sim: &Sim<'_>, cluster: &Cluster, host: usize) -> Schedule {
        // The security model cannot follow a rollback of the ACLs.
        let is_excluded = cluster.workload.is_secured() || cluster.replaced_metadata().is_some();
        if is_excluded || sim.elapsed() > self.started_at + LATEST_RECOVERY {
            return Schedule::new();
        }
        vec![(0, Action::RepairAll), (SETTLING_MS, Action::Recover(host))]
    }

    /// Kills all nodes and recovers the metadata on `host`.
    pub(super) fn recover(&mut self, sim: &mut Sim<'_>, cluster: &Cluster, monitor: &mut Monitor, host: usize) {
        let replaced = Arc::clone(monitor.newest());
        let is_usable = |image: &Arc<Image>| durable_topic_ids(image) == durable_topic_ids(&replaced);
        let Some(node) = cluster.hosts[host].node().filter(|_| all_nodes_vote(cluster, monitor)) else {
            return self.log(sim, "skipped the recovery: not every node is an up-to-date voter");
        };
        let backup = self.backup.take().filter(is_usable).filter(|_| self.rng.chance(60)).map(|image| {
            let metadata = StoredMetadata { image: Image::clone(&image), ..StoredMetadata::default() };
            Backup { cluster: node.identity, metadata }
        });
        drop(node);
        *self.counts.entry(if backup.is_some() { "restored backups" } else { "quorum recoveries" }).or_default() += 1;
        on_all_hosts(Action::Kill, 0).for_each(|(_, action)| self.apply(sim, cluster, monitor, action));
        *cluster.hosts[host].recovery.lock().expect("lock poisoned") = Some(Recovery { backup, replaced });
        self.apply(sim, cluster, monitor, Action::Start(host));
        self.recovering = Some(host);
    }

    /// Starts the other nodes one by one, once `host` is running. They could otherwise form the old quorum again.
    pub(super) fn continue_recovery(&mut self, sim: &Sim<'_>, cluster: &Cluster, host: usize) {
        if cluster.replaced_metadata().is_none() || cluster.hosts[host].node().is_none() {
            return;
        }
        self.recovering = None;
        let mut start_at = sim.elapsed() + Duration::from_millis(100);
        for other in (0..NAMES.len()).filter(|other| *other != host) {
            start_at += Duration::from_millis(self.rng.below(1_500));
            self.pending.push((start_at, Action::Start(other)));
        }
        self.next = start_at + Duration::from_millis(self.rng.between(500, 2_000));
    }

    /// Kills a node and schedules its removal. Elections take the logs of a removed node for lost, like wiped ones.
    pub(super) fn retire(&mut self, sim: &mut Sim<'_>, cluster: &Cluster, monitor: &Monitor, host: usize) {
        if !self.kill_and_give_up(sim, cluster, monitor, host) {
            return self.log(sim, "skipped the removal: it could lose the quorum or committed records");
        }
        self.pending.push((sim.elapsed() + REMOVAL_DELAY, Action::RemoveNode(host)));
    }

    /// Readmits the removed nodes that have started again. Call this after every step. The request is repeated, because
    /// a fault can lose it, and because a delayed removal can take effect at any time.
    pub fn readmit_nodes(&self, sim: &Sim<'_>, cluster: &Cluster, monitor: &Monitor) {
        if !sim.elapsed().as_millis().is_multiple_of(FOLLOW_UP_INTERVAL_MS) {
            return;
        }
        for node in monitor.newest().nodes().iter().filter(|node| node.awaits_readmission) {
            self.log(sim, format_args!("readmitting node {}", node.id));
            submit(cluster, monitor, AdminOp::Readmit { node: node.id });
        }
    }

    /// Removes a throttle that should have ended. Call this after every step. A fault can lose the request to remove
    /// it, and a restored backup can bring it back.
    pub fn remove_leftover_throttle(&self, sim: &Sim<'_>, cluster: &Cluster, monitor: &Monitor) {
        if !sim.elapsed().as_millis().is_multiple_of(FOLLOW_UP_INTERVAL_MS) {
            return;
        }
        let is_set = monitor.newest().configs().value(&ConfigScope::Cluster, THROTTLE_KEYS[0]).is_some();
        if is_set && !self.pending.iter().any(|(_, action)| *action == Action::Unthrottle) {
            self.log(sim, "removing a leftover throttle");
            submit(cluster, monitor, AdminOp::Throttle { rate: None });
        }
    }

    /// Ends the drains that have outlasted the faults, if the cluster is a mirror. Call this after every step. The
    /// mirror's clients may begin the first transaction, whose internal topic needs a new replica on every node.
    pub fn end_leftover_drains(&self, sim: &Sim<'_>, cluster: &Cluster, monitor: &Monitor) {
        let is_due = sim.elapsed().as_millis().is_multiple_of(FOLLOW_UP_INTERVAL_MS);
        if !is_due || !cluster.workload.has_mirror || cluster.phase() == Phase::Faults {
            return;
        }
        for node in monitor.newest().nodes().iter().filter(|node| node.draining && !node.awaits_readmission) {
            self.log(sim, format_args!("ending the leftover drain of node {}", node.id));
            submit(cluster, monitor, AdminOp::Drain { node: node.id, draining: false });
        }
    }

    /// Sometimes replaces the backup with the current metadata. Always does so if it lacks a topic that must survive.
    pub(super) fn take_backup(&mut self, monitor: &Monitor) {
        let is_complete = |image: &Arc<Image>| durable_topic_ids(image) == durable_topic_ids(monitor.newest());
        if !self.backup.as_ref().is_some_and(is_complete) || self.rng.chance(20) {
            self.backup = Some(Arc::clone(monitor.newest()));
        }
    }

    /// Moves a replica of any topic other than the main one off a node, and later back again.
    pub(super) fn schedule_other_move(&self, monitor: &Monitor, host: usize, duration_ms: u64) -> Schedule {
        let mut partitions = Vec::new();
        for name in DURABLE_TOPICS.into_iter().filter(|name| *name != TOPIC).chain([restored_topic::NAME]) {
            let topic = monitor.newest().topics().named(name);
            partitions.extend(topic.into_iter().flat_map(Topic::partitions).map(|(index, _)| (name, index.0 as usize)));
        }
        if partitions.is_empty() {
            return Schedule::new();
        }
        let (topic, partition) = *self.rng.pick(&partitions);
        let reassign = |without| Action::Reassign { topic, partition, without };
        vec![(0, reassign(Some(host))), (duration_ms, reassign(None))]
    }

    /// Repairs all faults. In half of the mixed runs, one then remains.
    pub fn finish(&mut self, sim: &mut Sim<'_>, cluster: &Cluster, monitor: &mut Monitor) {
        // A conversion cannot finish without all nodes.
        let is_converting = cluster.workload.is_secured() && !cluster.security.is_locked();
        if !cluster.workload.is_mixed || is_converting || self.rng.chance(50) {
            return self.heal(sim, cluster, monitor);
        }
        let failed = cluster.hosts.iter().position(|host| host.machine.disk.has_failed_dir());
        if let Some(host) = failed {
            self.pending.retain(|(_, action)| *action != Action::Disk(DiskAction::Repair(host)));
        }
        self.heal(sim, cluster, monitor);
        let host = failed.unwrap_or_else(|| self.rng.below(NAMES.len() as u64) as usize);
        let (actions, repairs) = self.choose_lasting_fault(cluster, host, failed.is_some());
        self.log(sim, format_args!("leaving a fault on {}", NAMES[host]));
        actions.into_iter().for_each(|action| self.apply(sim, cluster, monitor, action));
        self.lasting = Some(LastingFault { host, repairs, dispensable_at: sim.elapsed() });
        cluster.excuse(Some(host));
    }

    /// Returns the actions that start a lasting fault, and those that repair it.
    fn choose_lasting_fault(&self, cluster: &Cluster, host: usize, has_failed: bool) -> (Vec<Action>, Vec<Action>) {
        let dir = *self.rng.pick(&cluster.hosts[host].log_dirs());
        let repair_disk = vec![Action::Disk(DiskAction::Repair(host)), Action::Start(host)];
        let others = NAMES.into_iter().chain(CLIENTS).filter(|other| *other != NAMES[host]);
        let links = others.map(|other| (NAMES[host], other));
        match self.rng.below(4) {
            _ if has_failed => (Vec::new(), repair_disk),
            0 => (vec![Action::Kill(host)], vec![Action::Start(host)]),
            1 => (vec![Action::Disk(DiskAction::Fail(host, dir))], repair_disk),
            2 => (vec![Action::Disk(DiskAction::Hang(host, dir))], vec![Action::Disk(DiskAction::Respond(host, dir))]),
            _ => (links.clone().map(Action::Cut).collect(), links.map(Action::Repair).collect()),
        }
    }

    /// Repairs the lasting fault once the cluster has depended on its host for a while. Call this after every step.
    pub fn review_lasting_fault(&mut self, sim: &mut Sim<'_>, cluster: &Cluster, monitor: &mut Monitor) {
        let is_due = sim.elapsed().as_millis().is_multiple_of(REVIEW_INTERVAL_MS);
        let Some(fault) = self.lasting.as_mut().filter(|_| is_due) else { return };
        let Some(reason) = find_dependency(cluster, monitor.newest(), fault.host) else {
            fault.dispensable_at = sim.elapsed();
            return;
        };
        if sim.elapsed() < fault.dispensable_at + REPAIR_DELAY {
            return;
        }
        let repairs = std::mem::take(&mut fault.repairs);
        self.lasting = None;
        self.log(sim, format_args!("repairing the lasting fault, because {reason}"));
        repairs.into_iter().for_each(|action| self.apply(sim, cluster, monitor, action));
        cluster.excuse(None);
        *self.counts.entry("repaired lasting faults").or_default() += 1;
    }
}

/// Returns the ids of the topics that a backup must have in order to be restored.
fn durable_topic_ids(image: &Image) -> Vec<Option<TopicId>> {
    let names = DURABLE_TOPICS.into_iter().chain(streams_member::INTERNAL_TOPICS);
    names.map(|name| image.topics().named(name).map(|topic| topic.id)).collect()
}

/// Returns why the cluster cannot be expected to converge without `host`, if that is so.
fn find_dependency(cluster: &Cluster, image: &Image, host: usize) -> Option<String> {
    for other in cluster.healthy_hosts() {
        let node = other.node();
        let controller = node.as_ref().and_then(|node| node.controller.get().ok());
        if !controller.is_some_and(|it| it.is_voter() && it.voters().len() == NAMES.len()) {
            return Some(format!("{} is not one of three voters", other.name));
        }
    }
    let is_adopting = cluster.replaced_metadata().is_some() && image.topics().named(restored_topic::NAME).is_none();
    if is_adopting && cluster.restores().is_running {
        return Some("an adoption needs all nodes".to_owned());
    }
    image.topics().iter().find_map(|topic| {
        let mut partitions = topic.partitions();
        let (index, _) = partitions.find(|(index, partition)| depends_on(image, topic, *index, partition, host))?;
        Some(format!("{}-{index} needs its replica on {}", topic.name, NAMES[host]))
    })
}

fn depends_on(image: &Image, topic: &Topic, index: PartitionIndex, partition: &Partition, host: usize) -> bool {
    let others = partition.replicas.iter().filter(|node| host_of(**node) != host).count();
    // The main topic must end with a replica on every node.
    let is_incomplete = *topic.name == *TOPIC && partition.replicas.len() < NAMES.len();
    if others < MIN_INSYNC || is_incomplete || partition.is_reassigning() {
        return true;
    }
    if !partition.state.isr.is_empty() {
        return partition.isr().eq([node_at(host)]);
    }
    let verdict = evaluate_leaderless(image, topic.id, index, partition);
    matches!(verdict, Verdict::Wait { reason: WaitReason::AbsentReplicas | WaitReason::AbsentBrokers, .. })
}
