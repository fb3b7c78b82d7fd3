//! Checks that partitions get a usable leader while faults are still being injected:
//!
//! - No partition stays without a leader while the election rule allows one.
//! - A running broker reports its log of each partition that has no leader.
//! - A leader whose disk hangs is replaced if it has an in-sync successor.
//!
//! The last two need messages between nodes, so their time counts only while hung disks are the only fault.

use std::collections::BTreeMap;
use std::time::Duration;

use dohle::base::ids::{LeaderEpoch, NodeId, PartitionIndex, TopicId};
use dohle::controller::{Verdict, evaluate_leaderless};
use dohle::metadata::Image;
use dohle::metadata::partitions::Partition;

use super::faults::FaultInjector;
use super::monitor::{Monitor, host_of};
use super::node::{NAMES, NodeHost};

/// The time that a broker may take to report a problem to the controller. It includes the disk's deadline, and the
/// timeout of a request that an earlier fault has swallowed.
pub const MAX_REACTION_TIME: Duration = Duration::from_secs(12);
/// The controller elects in the same batch as the change that allows it, so this time is only a margin.
const MAX_ELECTION_DELAY: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Problem {
    MissedElection,
    SilentReplica(NodeId),
    HungLeader(NodeId),
}

#[derive(Default)]
pub struct LivenessChecker {
    /// The time since which each current problem has existed without interruption.
    since: BTreeMap<(TopicId, PartitionIndex, LeaderEpoch, Problem), Duration>,
}

impl LivenessChecker {
    /// Returns a violation for each problem that has lasted too long. Call this after every step.
    pub fn check(
        &mut self,
        hosts: &[NodeHost],
        monitor: &Monitor,
        faults: &FaultInjector,
        now: Duration,
    ) -> Vec<String> {
        let image: &Image = monitor.newest();
        let is_calm = is_calm(hosts, image, faults);
        let earlier = std::mem::take(&mut self.since);
        let mut violations = Vec::new();
        for topic in image.topics().iter() {
            for (index, partition) in topic.partitions() {
                let mut problems = find_election_problems(image, topic.id, index, partition);
                problems.extend(find_hung_leader(hosts, topic.id, index, partition));
                problems.retain(|problem| is_calm || *problem == Problem::MissedElection);
                for problem in problems {
                    let key = (topic.id, index, partition.state.leader_epoch, problem);
                    let since = earlier.get(&key).copied().unwrap_or(now);
                    match problem.describe_if_overdue(now - since) {
                        Some(text) => violations.push(format!("{}-{index} {text}: {:?}", topic.name, partition.state)),
                        None => self.since.extend([(key, since)]),
                    }
                }
            }
        }
        violations
    }
}

impl Problem {
    fn describe_if_overdue(self, age: Duration) -> Option<String> {
        let limit = if self == Self::MissedElection { MAX_ELECTION_DELAY } else { MAX_REACTION_TIME };
        (age >= limit).then(|| match self {
            Self::MissedElection => format!("has had no leader for {age:?}, although the rule allows one"),
            Self::SilentReplica(node) => format!("has had no leader and no report from node {node} for {age:?}"),
            Self::HungLeader(node) => format!("is still led by node {node}, whose disk has hung for {age:?}"),
        })
    }
}

/// Returns whether all nodes are active, and no fault other than a hung disk affects them or their links.
fn is_calm(hosts: &[NodeHost], image: &Image, faults: &FaultInjector) -> bool {
    hosts.iter().enumerate().all(|(i, host)| {
        let Some(node) = host.node() else { return false };
        let registered = image.nodes().get(node.broker.node()).map(|it| it.epoch);
        let is_active = image.nodes().is_active(node.broker.node()) && registered == node.broker.epoch();
        let is_delayed = host.machine.gate.is_closed() || host.machine.has_slow_syncs();
        let is_connected = faults.is_link_healthy(NAMES[i], NAMES[(i + 1) % NAMES.len()]);
        let may_fail = host.process().may_fail;
        is_active && is_connected && !is_delayed && !may_fail
    })
}

fn find_election_problems(image: &Image, topic: TopicId, index: PartitionIndex, partition: &Partition) -> Vec<Problem> {
    let state = &partition.state;
    let mut problems = Vec::new();
    if state.leader.is_some() || !state.isr.is_empty() {
        return problems;
    }
    if matches!(evaluate_leaderless(image, topic, index, partition), Verdict::Elect { .. }) {
        problems.push(Problem::MissedElection);
    }
    for node in partition.replicas.iter().filter_map(|id| image.nodes().get(*id)) {
        let report = node.log_reports.get(&(topic, index));
        if report.is_none_or(|it| it.leader_epoch != state.leader_epoch) && !partition.is_in(node.id, state.offline) {
            problems.push(Problem::SilentReplica(node.id));
        }
    }
    problems
}

fn find_hung_leader(
    hosts: &[NodeHost],
    topic: TopicId,
    index: PartitionIndex,
    partition: &Partition,
) -> Option<Problem> {
    let has_hung_disk = |node: NodeId| hosts[host_of(node)].machine.disk_gates.is_any_closed();
    let leader = partition.state.leader.filter(|leader| has_hung_disk(*leader))?;
    let host = &hosts[host_of(leader)];
    let replica = host.node()?.broker.partition(topic, index).ok()?;
    let is_hung = host.machine.disk_gates.get(&replica.log_dir()).is_closed();
    let has_successor =
        partition.isr().any(|node| !has_hung_disk(node) && !partition.is_in(node, partition.state.impaired));
    (is_hung && has_successor).then_some(Problem::HungLeader(leader))
}
