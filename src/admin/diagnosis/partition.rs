//! Explains one partition, and groups the problems of many partitions by their cause.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::inputs::{CRITICAL, INFO, Inputs, WARNING, count, list_nodes, verb_before};
use super::timeline::Watch;
use crate::admin::election_wait::{self, Located, reported_state, suggest_inspection};
use crate::admin::limits::MAX_EXPLAINED_CAUSES;
use crate::base::ids::NodeId;
use crate::controller::WaitReason;
use crate::grpc::admin::Finding;
use crate::metadata::Image;

/// What is wrong with the node of an impaired replica. The metadata does not say which of the two it is.
const IMPAIRMENT: &str = "has a stalled disk or a damaged log";

fn is_under_min_isr(image: &Image, (topic, _, partition): Located<'_>) -> bool {
    partition.state.isr.len() < partition.effective_min_isr(image.configs().min_insync_replicas(topic.id))
}

pub(super) fn explain(inputs: &Inputs, located: Located<'_>) -> Vec<Finding> {
    let (topic, index, partition) = located;
    let name = format!("{}-{index}", topic.name);
    let watch = Watch::Leader(topic.id, index);
    let since = inputs.since_because(&watch);
    let event = inputs.events(&watch).first();
    let state = &partition.state;
    let mut findings = Vec::new();
    if let Some(leader) = state.leader {
        let led = inputs.finding(INFO, "leader", format!("{name} is led by node {leader}{since}."));
        findings.push(led.with_event(event).with_nodes(&[leader]));
        if event.is_some_and(|event| event.is_unclean) {
            let sentence = "That election was unclean, so the leader may lack records that were committed before it.";
            findings.push(inputs.finding(WARNING, "unclean_election", sentence.to_owned()));
        }
        if inputs.followers.is_none() {
            let sentence = format!("Node {leader} did not report its followers, so their lag is unknown.");
            findings.push(inputs.finding(WARNING, "no_response", sentence).with_nodes(&[leader]));
        }
        if is_under_min_isr(&inputs.image, located) {
            let sentence = "Writes with acks=all are rejected, because the ISR is smaller than min.insync.replicas.";
            findings.push(inputs.finding(CRITICAL, "under_min_isr", sentence.to_owned()));
        } else if state.isr == partition.all() {
            findings.push(inputs.finding(INFO, "in_sync", "All replicas are in sync.".to_owned()));
        }
    } else {
        let sentence = format!("{name} {} without a leader{since}.", verb_before(&since));
        findings.push(inputs.finding(CRITICAL, "no_leader", sentence).with_event(event));
        findings.push(explain_wait(inputs, located));
    }
    for id in partition.members(state.isr.and(state.impaired)) {
        let sentence =
            format!("Node {id} {IMPAIRMENT}. It stays in the ISR, because too few other replicas are in sync.");
        let finding = inputs.finding(WARNING, "replica_impaired", sentence).with_nodes(&[id]);
        let hint = inputs.sees_cluster.then(|| suggest_inspection(&inputs.image, located, id));
        findings.push(Finding { hint, ..finding });
    }
    if partition.is_reassigning() {
        let target: Vec<NodeId> = partition.members(partition.all().without(state.removing)).collect();
        let sentence = format!("The partition is being reassigned to {}.", list_nodes(&target));
        findings.push(inputs.finding(INFO, "reassigning", sentence).with_nodes(&target));
    }
    findings
        .extend(partition.members(partition.all().without(state.isr)).map(|id| explain_replica(inputs, located, id)));
    findings
}

/// Explains what the election of a partition without a leader waits for.
fn explain_wait(inputs: &Inputs, located: Located<'_>) -> Finding {
    let wait = election_wait::explain(&inputs.image, located);
    let sentence = format!("No leader can be elected yet: {}.", wait.description);
    let finding = inputs.finding(CRITICAL, "election_blocked", sentence).with_nodes(&wait.nodes);
    // The other remedies name commands that need permission to describe the cluster.
    let hint = wait.remedy.filter(|_| inputs.sees_cluster || wait.reason == Some(WaitReason::LogsMissing));
    Finding { hint, ..finding }
}

/// Explains why the replica on node `id` is not in the ISR.
fn explain_replica(inputs: &Inputs, located: Located<'_>, id: NodeId) -> Finding {
    let (topic, index, partition) = located;
    let watch = Watch::OutOfSync(topic.id, index, id);
    let (severity, place) = match partition.is_copying_to(id) {
        true => (INFO, "copying the partition"),
        false => (WARNING, "out of the ISR"),
    };
    let is_active = inputs.image.nodes().is_active(id);
    let state = if partition.is_in(id, partition.state.offline) {
        "has a failed disk or a corrupt log".to_owned()
    } else if is_active && partition.is_in(id, partition.state.impaired) {
        IMPAIRMENT.to_owned()
    } else if let Some(log) = reported_state(&inputs.image, located, id).filter(|_| is_active) {
        format!("is active, and its log is {}", log.name())
    } else {
        format!("is {}", inputs.state_of(id))
    };
    let follower = inputs.followers.as_ref().and_then(|reply| Some((reply, reply.end_offsets.get(&id.0)?)));
    let lag = follower.map(|(reply, end)| (reply.end_offset - end).max(0) as u64);
    // A node that has not started since the election, and has not contacted the leader, has no record of its epoch.
    let election = inputs.events(&Watch::Leader(topic.id, index)).first();
    let node = inputs.image.nodes().get(id).filter(|node| node.is_fenced());
    let is_absent = node.zip(election).is_some_and(|(node, event)| node.epoch.0 < event.index.0 as i64);
    let behind = match (lag, &inputs.followers) {
        (Some(lag), _) => format!(", and is {} behind", count(lag, "record")),
        (None, Some(reply)) if is_absent && reply.end_offset > reply.epoch_start_offset => {
            format!(
                ", and is at least {} behind",
                count((reply.end_offset - reply.epoch_start_offset) as u64, "record")
            )
        }
        (None, Some(_)) => ", and has not reported its log end to this leader".to_owned(),
        (None, None) => String::new(),
    };
    let since = inputs.since_because(&watch);
    let sentence = format!("Node {id} {} {place}{since}. It {state}{behind}.", verb_before(&since));
    let finding = inputs.finding(severity, "out_of_sync", sentence).with_event(inputs.events(&watch).first());
    let hint = (inputs.sees_cluster && severity == WARNING).then(|| suggest_inspection(&inputs.image, located, id));
    Finding { count: lag, hint, ..finding.with_nodes(&[id]) }
}

/// A cause that unhealthy partitions can share.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Problem {
    NoLeader(String, Vec<NodeId>),
    NodeDown(NodeId),
    ReplicaOffline(NodeId),
    ReplicaImpaired(NodeId),
    Behind(NodeId),
}

pub(super) struct Affected {
    partitions: u64,
    /// The partitions that reject writes with `acks=all`.
    under_min_isr: u64,
    example: String,
}

/// Groups unhealthy partitions by cause. A partition that lacks two replicas counts for both causes.
pub(super) fn group<'a>(image: &Image, partitions: impl Iterator<Item = Located<'a>>) -> Vec<(Problem, Affected)> {
    let mut groups: BTreeMap<Problem, Affected> = BTreeMap::new();
    for located in partitions {
        let (topic, index, partition) = located;
        let mut add = |problem| {
            let new = || Affected { partitions: 0, under_min_isr: 0, example: format!("{}-{index}", topic.name) };
            let affected = groups.entry(problem).or_insert_with(new);
            affected.partitions += 1;
            affected.under_min_isr += u64::from(partition.state.leader.is_none() || is_under_min_isr(image, located));
        };
        let state = &partition.state;
        if state.leader.is_none() {
            let wait = election_wait::explain(image, located);
            add(Problem::NoLeader(wait.description, wait.nodes));
            continue;
        }
        // An impaired replica is a problem even while it is in the ISR.
        let out_of_sync = partition.all().without(state.isr).without(state.adding);
        for id in partition.members(out_of_sync.with(state.impaired)) {
            add(match image.nodes().is_active(id) {
                false => Problem::NodeDown(id),
                true if partition.only(id).is_subset_of(state.offline) => Problem::ReplicaOffline(id),
                true if partition.is_in(id, state.impaired) => Problem::ReplicaImpaired(id),
                true => Problem::Behind(id),
            });
        }
    }
    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.sort_by_key(|(problem, it)| {
        (!matches!(problem, Problem::NoLeader(..)), Reverse(it.under_min_isr), Reverse(it.partitions))
    });
    groups
}

pub(super) fn explain_groups(inputs: &Inputs, groups: &[(Problem, Affected)]) -> Vec<Finding> {
    let explain_one = |(problem, affected): &(Problem, Affected)| {
        let Affected { partitions, under_min_isr, example } = affected;
        let (kind, cause, nodes) = match problem {
            Problem::NoLeader(wait, nodes) => ("no_leader", wait.clone(), nodes.clone()),
            Problem::NodeDown(id) => ("node_down", inputs.describe_node(*id), vec![*id]),
            Problem::ReplicaOffline(id) => {
                ("replica_offline", format!("node {id} has a failed disk or a corrupt log"), vec![*id])
            }
            Problem::ReplicaImpaired(id) => ("replica_impaired", format!("node {id} {IMPAIRMENT}"), vec![*id]),
            Problem::Behind(id) => ("behind", format!("node {id} has not caught up"), vec![*id]),
        };
        let number = count(*partitions, "partition");
        let verb = if *partitions == 1 { "is" } else { "are" };
        let condition = if matches!(problem, Problem::ReplicaImpaired(_)) { "impaired" } else { "under-replicated" };
        let sentence = match (problem, *under_min_isr) {
            (Problem::NoLeader(..), _) => format!("{number} {verb} without a leader: {cause}."),
            (_, 0) => format!("{number} {verb} {condition}, because {cause}."),
            (_, rejecting) => format!(
                "{number} {verb} {condition}, because {cause}. Writes with acks=all fail for {rejecting} of them."
            ),
        };
        let finding = inputs.finding(if *under_min_isr > 0 { CRITICAL } else { WARNING }, kind, sentence);
        let finding = finding.with_nodes(&nodes).with_hint(format!("run `dohle explain partition {example}`"));
        Finding { count: Some(*partitions), ..finding }
    };
    let mut findings: Vec<Finding> = groups.iter().take(MAX_EXPLAINED_CAUSES).map(explain_one).collect();
    if groups.len() > findings.len() {
        let more = count((groups.len() - findings.len()) as u64, "further cause");
        findings.push(inputs.finding(WARNING, "omitted", format!("This list omits {more}.")));
    }
    findings
}
