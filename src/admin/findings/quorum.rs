//! The findings about the controller quorum and the metadata that it stores.

use super::finding::{Finding, Resource};
use super::ids::Id;
use super::phrases::{format_size, list_nodes};
use super::state::ClusterState;
use crate::base::ids::NodeId;
use crate::base::quote::format_command;
use crate::controller::max_metadata_bytes;
use crate::grpc::admin::Voter;

/// The share of `dohle.metadata.max.bytes` from which the metadata counts as nearly full.
const NEARLY_FULL_PERCENT: u64 = 90;

pub(super) fn check(state: &ClusterState, findings: &mut Vec<Finding>) {
    if let Some(obstacle) = &state.seed_obstacle {
        let sentence = format!("This node cannot form or join a cluster yet: {obstacle}.");
        let finding = Finding::new(Id::SeedMissing, Resource::Cluster, sentence)
            .with_evidence("waiting for", obstacle)
            .with_hint("a new cluster needs all of its seeds, so start the missing ones, or correct --seeds")
            .with_command(&["status", "--wait"]);
        return findings.push(finding);
    }
    if state.quorum.leader.is_none() {
        findings.push(check_wiped_majority(state).unwrap_or_else(|| describe_lost_quorum(state)));
    } else {
        findings.extend(state.quorum.voters.iter().filter_map(|voter| check_voter(state, voter)));
    }
    findings.extend(check_metadata_size(state));
}

/// Returns the voters whose node now runs with another data directory, and has thus forgotten its votes and its log.
pub(super) fn find_wiped_voters(state: &ClusterState) -> Vec<NodeId> {
    let is_wiped = |voter: &&Voter| {
        // A node that calls itself a voter has been added again, or has taken over another voter's address.
        let report = state.report_of(NodeId(voter.node_id)).filter(|report| !report.is_voter);
        report.is_some_and(|report| !report.directory_id.is_empty() && report.directory_id != voter.directory_id)
    };
    state.quorum.voters.iter().filter(is_wiped).map(|voter| NodeId(voter.node_id)).collect()
}

fn check_wiped_majority(state: &ClusterState) -> Option<Finding> {
    let wiped = find_wiped_voters(state);
    let voters = state.quorum.voters.iter().map(|voter| NodeId(voter.node_id));
    let survivors: Vec<NodeId> = voters.filter(|node| !wiped.contains(node)).collect();
    if wiped.is_empty() || survivors.len() > state.quorum.voters.len() / 2 {
        return None;
    }

    let sentence = format!(
        "The data of {} is gone, and the other voters are no majority. The quorum cannot form again by itself.",
        list_nodes(&wiped)
    );
    let mut finding = Finding::new(Id::MajorityWiped, Resource::Cluster, sentence);
    for node in &wiped {
        let path = state.report_of(*node).map_or("", |report| report.data_dir.as_str());
        finding = finding.with_evidence("new data directory", format!("{path} on node {node}"));
    }
    let remount = "if the old volumes still exist, mount them and restart those nodes";
    let hint = format!(
        "{remount}. Otherwise {}. Then start that node, and restart all others, including {}. See docs/recovery.md",
        describe_recovery(state, &survivors),
        list_nodes(&wiped)
    );
    finding.nodes = wiped;
    Some(finding.with_hint(hint).with_command(&["quorum", "status"]))
}

/// Describes how to recover the quorum from the `survivors`, which gives up whatever only the other voters had.
fn describe_recovery(state: &ClusterState, survivors: &[NodeId]) -> String {
    // A recovery keeps only the chosen voter's metadata, so the one that has applied the most loses the least.
    let reports = survivors.iter().filter_map(|node| Some((*node, state.report_of(*node)?)));
    let Some((node, report)) = reports.max_by_key(|(_, report)| report.applied_index) else {
        return "run `dohle quorum recover` on a voter that has its data, or restore a backup on one node".to_owned();
    };

    // Unless the recovery waits for the other survivors, partitions resume without their records. A survivor that is
    // down or still starting reports no index, so only the previews show for certain which one is the most recent.
    let others: Vec<String> = survivors.iter().filter(|other| **other != node).map(NodeId::to_string).collect();
    let others = others.join(",");
    let mut arguments = vec!["quorum", "recover", "--data-dir", report.data_dir.as_str()];
    let mut caveat = "";
    if !others.is_empty() {
        arguments.extend(["--wait-for", others.as_str()]);
        caveat = ", unless the preview on another one shows a higher metadata index";
    }
    let command = format_command(&arguments, &[]).unwrap_or_else(|| "dohle quorum recover".to_owned());
    format!("stop {}, and run `{command}` on node {node}{caveat}", list_nodes(survivors))
}

/// Returns the part of the finding about a lost quorum that any caller may see.
pub(crate) fn describe_outdated_state() -> Finding {
    let sentence = "This node finds no active controller, so it reports the last known state.".to_owned();
    Finding::new(Id::NoController, Resource::Cluster, sentence)
}

fn describe_lost_quorum(state: &ClusterState) -> Finding {
    let mut finding = describe_outdated_state()
        .with_evidence("voters", state.quorum.voters.len())
        .with_hint("start a majority of the voters, or see docs/recovery.md if they are permanently lost")
        .with_command(&["quorum", "status"]);
    let unreachable: Vec<NodeId> = state.quorum.unreachable.iter().copied().map(NodeId).collect();
    for (name, nodes) in [("unreachable", &unreachable), ("data lost", &find_wiped_voters(state))] {
        if !nodes.is_empty() {
            finding = finding.with_evidence(name, list_nodes(nodes));
        }
    }
    Finding { nodes: unreachable, ..finding }
}

fn check_voter(state: &ClusterState, voter: &Voter) -> Option<Finding> {
    let id = voter.node_id;
    let sentence = format!("Voter {id} is unavailable: {}.", voter.problem.as_ref()?);
    let finding = Finding::new(Id::VoterUnavailable, Resource::Node(NodeId(id)), sentence)
        .with_evidence("further voters that may fail", state.quorum.failure_tolerance)
        .with_command(&["quorum", "status"]);
    Some(finding)
}

fn check_metadata_size(state: &ClusterState) -> Option<Finding> {
    let default = state.reports().filter_map(|(_, report)| report.max_metadata_bytes).min();
    let default = default.and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(usize::MAX);
    let limit = max_metadata_bytes(&state.image, default) as u64;
    let size = state.image.size() as u64;
    if size.saturating_mul(100) < limit.saturating_mul(NEARLY_FULL_PERCENT) {
        return None;
    }
    let sentence = "The metadata is nearly full. At its limit, new topics, settings, users and ACLs are refused.";
    let finding = Finding::new(Id::MetadataNearlyFull, Resource::Cluster, sentence.to_owned())
        .with_evidence("size", format_size(size))
        .with_evidence("limit", format_size(limit))
        .with_hint("delete what is no longer used, or raise the limit. Every node keeps the metadata in memory")
        .with_command(&["config", "set", &format!("dohle.metadata.max.bytes={}", 2 * size.max(limit))]);
    Some(finding)
}
