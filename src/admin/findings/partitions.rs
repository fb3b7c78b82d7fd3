//! The findings about partitions. Those that share a cause make one finding, which names one of them as an example.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::elections::MEMORY_MS;
use super::finding::{Finding, Resource};
use super::ids::Id;
use super::phrases::{count, list_nodes, partitions_are};
use super::state::ClusterState;
use crate::admin::election_wait::{self, Located};
use crate::base::clock::WallMillis;
use crate::base::ids::{LogState, NodeId};
use crate::base::quote::format_command;
use crate::controller::WaitReason;
use crate::grpc::controller::UncleanElection;
use crate::metadata::Image;
use crate::metadata::configs::{FOLLOWER_THROTTLED_RATE, LEADER_THROTTLED_RATE};
use crate::metadata::partitions::{Partition, ReplicaSet};

/// Describes a node that has an impaired replica. The metadata does not record which of the two causes applies.
pub(crate) const IMPAIRMENT: &str = "has a stalled disk or a damaged log";

/// A cause that partitions can share.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    NoLeader {
        wait: String,
        nodes: Vec<NodeId>,
        /// Whether every complete log is missing, and a running replica could lead without one.
        has_last_resort: bool,
    },
    NodeDown(NodeId),
    ReplicaOffline(NodeId),
    ReplicaImpaired(NodeId),
    Behind(NodeId),
    /// A reassignment needs the replica on this node, which cannot catch up.
    MoveStuck(NodeId),
    /// The new replica on this node could catch up, but its leader reports that it gains no ground.
    MoveTooSlow(NodeId),
    MoveRunning,
}

/// The partitions that share a cause.
struct Affected<'a> {
    partitions: u64,
    /// The partitions that reject writes with `acks=all`.
    under_min_isr: u64,
    example: Located<'a>,
}

/// The lowest throttle of any reassignment. It also limits all other moves and rebuilds.
#[derive(Clone, Copy)]
struct RunningRate<'a> {
    bytes_per_second: u64,
    set_by: Located<'a>,
}

pub(crate) fn is_under_min_isr(image: &Image, (topic, _, partition): Located<'_>) -> bool {
    partition.state.isr.len() < partition.effective_min_isr(image.configs().min_insync_replicas(topic.id))
}

pub(super) fn check(state: &ClusterState, findings: &mut Vec<Finding>) {
    let image = &*state.image;
    let focus = state.focus.and_then(|id| image.topics().get(id));
    let resource = focus.map_or(Resource::Cluster, |topic| Resource::Topic(topic.name.to_string()));

    let mut groups: BTreeMap<Cause, Affected<'_>> = BTreeMap::new();
    let mut running_rate: Option<RunningRate<'_>> = None;
    for topic in state.topics() {
        for (index, partition) in topic.partitions() {
            let located = (topic, index, partition);
            let own =
                partition.state.throttle.map(|rate| RunningRate { bytes_per_second: rate.get(), set_by: located });
            running_rate = running_rate.into_iter().chain(own).min_by_key(|rate| rate.bytes_per_second);
            for cause in find_causes(state, located) {
                let affected =
                    groups.entry(cause).or_insert(Affected { partitions: 0, under_min_isr: 0, example: located });
                affected.partitions += 1;
                affected.under_min_isr += u64::from(is_under_min_isr(image, located));
            }
        }
    }

    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.sort_by_key(|(_, affected)| (Reverse(affected.under_min_isr), Reverse(affected.partitions)));
    for (cause, affected) in &groups {
        findings.push(describe(state, resource.clone(), cause, affected, running_rate));
    }
    check_unclean_elections(state, findings);
}

/// Lists what is wrong with a partition. One that lacks two replicas counts for both causes.
fn find_causes(cluster: &ClusterState, located: Located<'_>) -> Vec<Cause> {
    let image = &*cluster.image;
    let (_, _, partition) = located;
    let state = &partition.state;
    if state.leader.is_none() {
        let wait = election_wait::explain(image, located);
        let are_logs_lost = wait.reason == Some(WaitReason::LogsMissing);
        let has_last_resort = are_logs_lost && election_wait::can_elect_unclean(image, located);
        return vec![Cause::NoLeader { wait: wait.description, nodes: wait.nodes, has_last_resort }];
    }

    // An impaired replica is a problem even while it is in the ISR.
    let out_of_sync = partition.all().without(state.isr).without(state.adding);
    let blame = |id: NodeId| match image.nodes().is_active(id) {
        false => Cause::NodeDown(id),
        true if partition.is_in(id, state.offline) => Cause::ReplicaOffline(id),
        true if partition.is_in(id, state.impaired) => Cause::ReplicaImpaired(id),
        true => Cause::Behind(id),
    };
    let mut causes: Vec<Cause> = partition.members(out_of_sync.with(state.impaired)).map(blame).collect();
    if partition.is_reassigning() {
        let copying = || partition.members(state.adding.without(state.isr));
        let report = state.leader.and_then(|leader| cluster.report_of(leader));
        let unable = copying().find(|id| cannot_catch_up(image, partition, *id));
        let slow = copying().find(|id| report.is_some_and(|report| report.stuck_move_targets.contains(&id.0)));
        causes.push(match (unable, slow) {
            (Some(node), _) => Cause::MoveStuck(node),
            (None, Some(node)) => Cause::MoveTooSlow(node),
            (None, None) => Cause::MoveRunning,
        });
    }
    causes
}

fn cannot_catch_up(image: &Image, partition: &Partition, id: NodeId) -> bool {
    let is_usable = image.nodes().get(id).is_some_and(|node| node.is_active() && !node.is_full());
    !is_usable || partition.is_in(id, partition.state.offline.with(partition.state.impaired))
}

/// Builds the finding for one cause.
fn describe(
    state: &ClusterState,
    resource: Resource,
    cause: &Cause,
    affected: &Affected<'_>,
    running_rate: Option<RunningRate<'_>>,
) -> Finding {
    let image = &*state.image;
    let (topic, index, partition) = affected.example;
    let example = format!("{}-{index}", topic.name);
    let subject = partitions_are(affected.partitions);
    let sees_cluster = resource == Resource::Cluster;
    let new = |id: Id, sentence: String, nodes: &[NodeId]| {
        let finding = Finding::new(id, resource.clone(), sentence)
            .with_evidence("example", &example)
            .with_named_command(&["explain", "partition"], &[&example]);
        Finding { nodes: nodes.to_vec(), count: Some(affected.partitions), ..finding }
    };
    let rejection = match affected.under_min_isr {
        0 => String::new(),
        rejecting => format!(" Writes with acks=all fail for {rejecting} of them."),
    };
    let describe_lag = |node: NodeId, reason: &str| {
        let id = if affected.under_min_isr > 0 { Id::UnderMinIsr } else { Id::UnderReplicated };
        new(id, format!("{subject} under-replicated, because node {node} {reason}.{rejection}"), &[node])
    };

    let add_rate = |finding: Finding, name: &'static str, receivers: ReplicaSet| {
        if !sees_cluster {
            return finding;
        }
        add_lowest_rate(finding, name, find_lowest_setting(image, partition, receivers), running_rate)
    };
    let add_throttle = |finding: Finding| add_rate(finding, "lowest throttle", partition.state.adding);

    match cause {
        Cause::NoLeader { wait, nodes, has_last_resort } => {
            let finding = new(Id::NoLeader, format!("{subject} without a leader: {wait}."), nodes);
            if !has_last_resort {
                return finding;
            }
            let election = format_command(&["partition", "elect", "--unclean"], &[&example]).unwrap_or_default();
            if nodes.is_empty() {
                let hint = format!("no log can return. To go on without the lost records, run `{election}`");
                return finding.with_hint(hint);
            }
            name_nodes_without_log(state, finding, affected.example).with_hint(format!(
                "{}. Only if the log is gone for good, give up the records with `{election}`. See docs/recovery.md",
                election_wait::advise_mounting(nodes)
            ))
        }
        Cause::NodeDown(node) => describe_lag(*node, "is unavailable"),
        Cause::ReplicaOffline(node) => describe_lag(*node, "has a failed disk, or a log that it cannot use"),
        // No throttle applies to a partition that is below its min ISR.
        Cause::Behind(node) if affected.under_min_isr == affected.partitions => {
            describe_lag(*node, "has not caught up")
        }
        Cause::Behind(node) => {
            add_rate(describe_lag(*node, "has not caught up"), "throttle of rebuilds", partition.only(*node))
        }
        Cause::ReplicaImpaired(node) => {
            let sentence = format!("{subject} impaired, because node {node} {IMPAIRMENT}.{rejection}");
            new(Id::ReplicaImpaired, sentence, &[*node]).with_evidence("impaired replicas", affected.partitions)
        }
        Cause::MoveStuck(node) => {
            let sentence = format!("{subject} stuck in a move, because node {node} cannot take the new replicas.");
            let hint = format!(
                "repair node {node}, or cancel all moves. If you decommission the node, you can cancel before that, \
                 but need not"
            );
            let finding = new(Id::MoveStuck, sentence, &[*node]).with_hint(hint).with_command(&["rebalance", "cancel"]);

            // A throttle ends only with its move, so a stuck move keeps it in force.
            add_lowest_rate(finding, "throttle of rebuilds", None, running_rate.filter(|_| sees_cluster))
        }
        Cause::MoveTooSlow(node) => {
            let sentence = format!("{subject} stuck in a move, because the copies on node {node} gain no ground.");
            let hint = "raise the throttle above the rate of the producers, or cancel all moves. See docs/scale.md";
            add_throttle(new(Id::MoveStuck, sentence, &[*node])).with_hint(hint).with_command(&["rebalance", "cancel"])
        }
        Cause::MoveRunning => add_throttle(new(Id::MoveRunning, format!("{subject} moving to other nodes."), &[])),
    }
}

/// Adds which of the finding's nodes have started without the log of `example`, and where they have looked for it.
fn name_nodes_without_log(state: &ClusterState, mut finding: Finding, example: Located<'_>) -> Finding {
    let lacks_log = |id: &NodeId| election_wait::reported_state(&state.image, example, *id) == Some(LogState::Missing);
    let nodes: Vec<NodeId> = finding.nodes.iter().copied().filter(lacks_log).collect();
    if nodes.is_empty() {
        return finding;
    }
    let names = list_nodes(&nodes);

    // A missing log has an end only if another log has taken its place.
    let is_replaced =
        |id: &NodeId| election_wait::find_report(&state.image, example, *id).is_some_and(|it| it.end.is_some());
    let cause = match nodes.iter().all(is_replaced) {
        true => format!("On {names}, the log was replaced, for example by a rebuild or by a new copy from Kafka."),
        false => format!("The log was not there when {names} started."),
    };
    finding.sentence = format!("{} {cause}", finding.sentence);

    // A caller who may describe only a topic must not learn the paths of a node.
    if finding.resource != Resource::Cluster {
        return finding;
    }

    // The metadata does not record which directory had the log, so all of them are named.
    for id in nodes {
        for disk in state.report_of(id).into_iter().flat_map(|report| &report.disks) {
            finding = finding.with_evidence("log directory", format!("{} on node {id}", disk.path));
        }
    }
    finding
}

/// Adds the lower of the two rates as the evidence `name`. If it is the throttle of a move, also names that move.
fn add_lowest_rate(
    finding: Finding,
    name: &'static str,
    setting: Option<u64>,
    running: Option<RunningRate<'_>>,
) -> Finding {
    let running = running.filter(|running| setting.is_none_or(|setting| running.bytes_per_second <= setting));
    let Some(rate) = running.map(|running| running.bytes_per_second).or(setting) else { return finding };
    let finding = finding.with_evidence(name, format!("{rate} bytes per second"));
    let Some(RunningRate { set_by: (topic, index, _), .. }) = running else { return finding };
    finding.with_evidence("throttle set by", format!("the move of {}-{index}", topic.name))
}

/// Returns the lowest configured rate that limits a copy from the partition's leader to one of `receivers`.
fn find_lowest_setting(image: &Image, partition: &Partition, receivers: ReplicaSet) -> Option<u64> {
    let configs = image.configs();
    let sending = partition.state.leader.and_then(|leader| configs.throttle_rate(leader, LEADER_THROTTLED_RATE));
    let receiving =
        partition.members(receivers).filter_map(|node| configs.throttle_rate(node, FOLLOWER_THROTTLED_RATE));
    receiving.chain(sending).min()
}

/// Returns whether each of the elections has compared the logs of all replicas.
///
/// Every node reports the same election. One that has applied several changes at once may have missed the logs that
/// were compared, so it is enough that one node has seen them.
fn have_compared_all(elections: &[&UncleanElection]) -> bool {
    let mut is_proven: BTreeMap<(&str, i32, i32), bool> = BTreeMap::new();
    for election in elections {
        let key = (election.topic_id.as_str(), election.partition, election.leader_epoch);
        *is_proven.entry(key).or_default() |= election.has_compared_all;
    }
    is_proven.values().all(|is_proven| *is_proven)
}

/// Reports the recent unclean elections of each topic. Every node sees them, but forgets them when it restarts.
fn check_unclean_elections(state: &ClusterState, findings: &mut Vec<Finding>) {
    let mut by_topic: BTreeMap<&str, Vec<&UncleanElection>> = BTreeMap::new();
    for election in state.reports().flat_map(|(_, report)| &report.unclean_elections) {
        by_topic.entry(election.topic.as_str()).or_default().push(election);
    }
    for (name, elections) in by_topic {
        let partitions: BTreeSet<i32> = elections.iter().map(|election| election.partition).collect();
        let latest_ms = elections.iter().map(|election| election.time_ms).max().unwrap_or(0);
        let topic = state.image.topics().named(name);
        let is_selected = topic.is_some_and(|topic| state.focus.is_none_or(|id| id == topic.id));
        let Some(first) = partitions.first().filter(|_| is_selected) else { continue };
        let number = count(partitions.len() as u64, "partition");

        // A volume that was only unmounted looks like a restored copy, so only the operator knows if records are lost.
        let (sentence, hint) = if have_compared_all(&elections) {
            let sentence = format!(
                "The most complete of all logs leads {number} of {name} again. That election counts as unclean, \
                 because nothing proves that the log has every committed record."
            );
            let hint = "nothing was lost if a volume was only unmounted, and is back unchanged. After a crash, a \
                        disk failure or a restored copy, notify the owners of the topic";
            (sentence, hint)
        } else {
            let sentence = format!("An unclean election in {number} of {name} may have lost committed records.");
            (sentence, "notify the owners of the topic")
        };
        let end = WallMillis(latest_ms.saturating_add(MEMORY_MS)).to_rfc3339();
        let groups = "If records were lost, reset the groups that have committed past them, or they can skip new ones";
        let finding = Finding::new(Id::UncleanElection, Resource::Topic(name.to_owned()), sentence)
            .with_evidence("time", WallMillis(latest_ms).to_rfc3339())
            .with_hint(format!("{hint}. {groups}. This finding ends by itself at {end}"))
            .with_named_command(&["explain", "partition"], &[&format!("{name}-{first}")]);
        findings.push(Finding { count: Some(partitions.len() as u64), ..finding });
    }
}
