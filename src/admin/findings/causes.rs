//! Links the findings that only follow from an absent node to that node.
//!
//! One stopped node causes several findings, and an effect can be more severe than its cause. Each effect therefore
//! names the repair, so that the first hint in the list is the one to follow.

use std::collections::BTreeSet;

use super::finding::{Finding, Resource};
use super::ids::Id;
use super::phrases::list_nodes;
use super::state::ClusterState;
use crate::base::ids::NodeId;

/// The findings that name the nodes whose replicas a partition lacks.
const PARTITION_EFFECTS: [Id; 3] = [Id::NoLeader, Id::UnderMinIsr, Id::UnderReplicated];

/// Reports the nodes that partitions lack and the metadata does not list, and adds the repair to each effect.
pub(super) fn link(state: &ClusterState, findings: &mut Vec<Finding>) {
    // A missing node leaves its partitions incomplete, so a healthy cluster is spared the search.
    let has_effects = findings.iter().any(|finding| PARTITION_EFFECTS.contains(&finding.id));
    let missing = if has_effects { find_missing(state) } else { BTreeSet::new() };
    findings.extend(missing.iter().copied().map(describe_missing));

    let down_findings = findings.iter().filter(|finding| finding.id == Id::NodeDown);
    let down: BTreeSet<NodeId> = down_findings.flat_map(|finding| finding.nodes.iter().copied()).collect();
    let (running, stopped): (BTreeSet<NodeId>, BTreeSet<NodeId>) =
        down.into_iter().partition(|id| state.report_of(*id).is_some());
    let repairs = [
        ("start", stopped, Id::NodeDown),
        ("start or restart", missing, Id::NodeMissing),
        ("read the log of", running, Id::NodeDown),
    ];

    for finding in findings {
        // A caller who may describe only a topic must not learn why a node is unavailable.
        let is_effect = finding.id == Id::VoterUnavailable || PARTITION_EFFECTS.contains(&finding.id);
        if !is_effect || matches!(finding.resource, Resource::Topic(_)) {
            continue;
        }
        for (verb, absent, cause) in &repairs {
            let blamed: Vec<NodeId> = finding.nodes.iter().copied().filter(|id| absent.contains(id)).collect();
            if !blamed.is_empty() {
                let nodes = list_nodes(&blamed);
                let repair = format!("{verb} {nodes}. This finding follows from {}", cause.name());

                // The finding's own hint can end with a step that loses records, so the repair comes before it.
                finding.hint = Some(match finding.hint.take() {
                    Some(own) => format!("{repair}. If that does not help, {own}"),
                    None => repair,
                });
                break;
            }
        }
    }
}

fn find_missing(state: &ClusterState) -> BTreeSet<NodeId> {
    let partitions = state.topics().flat_map(|topic| topic.partitions());
    let replicas = partitions.flat_map(|(_, partition)| partition.replicas.iter().copied());
    replicas.filter(|id| state.image.nodes().get(*id).is_none()).collect()
}

fn describe_missing(id: NodeId) -> Finding {
    let sentence = format!("Node {id} still has replicas, but was removed, or abandoned by a recovery of the quorum.");
    let hint = format!("start or restart the node. If its machine is gone, start an empty node with `--node-id {id}`");
    Finding::new(Id::NodeMissing, Resource::Node(id), sentence).with_hint(hint).with_command(&["status", "--wait"])
}
