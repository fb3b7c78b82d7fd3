//! The findings about nodes: their state, their metadata, their certificates, and the replicas that they do not use.

use super::finding::{Finding, Resource};
use super::ids::Id;
use super::phrases::{count, format_period, format_size};
use super::state::{ClusterState, NodeResponse};
use crate::base::clock::WallMillis;
use crate::base::ids::NodeId;
use crate::grpc::controller::{CertificateReport, NodeReport};
use crate::metadata::nodes::{Node, NodeState};

/// How long before its expiry a certificate becomes a finding. Those that a node issues itself are renewed earlier.
const CERTIFICATE_WARNING_MS: i64 = 14 * 24 * 60 * 60 * 1_000;

/// How long a node must have applied no metadata before that is critical. A busy node can take seconds for one entry.
const METADATA_STALL_MS: u64 = 10_000;

pub(super) fn check(state: &ClusterState, findings: &mut Vec<Finding>) {
    for node in state.image.nodes().iter().filter(|node| node.is_broker()) {
        findings.extend(check_state(state, node));
        findings.extend(check_readmission(node));
        findings.extend(check_strays(node));
    }
    findings.extend(state.responses.iter().filter_map(|(id, response)| check_response(state, *id, response)));
    for (id, report) in state.reports() {
        findings.extend(check_metadata(state, id, report));
        findings.extend(check_offline_replicas(state, id, report));
        findings.extend(report.certificates.iter().filter_map(|it| check_certificate(state.now, id, it)));
    }
}

fn check_state(state: &ClusterState, node: &Node) -> Option<Finding> {
    let id = node.id;
    let sentence = match node.state {
        NodeState::Active => return None,
        NodeState::Fenced => format!("Node {id} is fenced, so it leads no partitions."),
        NodeState::ShuttingDown => format!("Node {id} is shutting down."),
    };
    let finding = Finding::new(Id::NodeDown, Resource::Node(id), sentence);
    let finding = match state.responses.get(&id) {
        Some(NodeResponse::Silence(error)) => finding
            .with_evidence("error", error)
            .with_hint(format!("start the node. If it is gone for good, run `dohle node decommission {id}`")),
        Some(NodeResponse::Report(_)) => finding.with_evidence("process", "running"),
        None => finding,
    };
    Some(finding.with_command(&["explain", "node", &id.to_string()]))
}

/// Reports a retired node, or a removed one that runs again. One that has stopped since is reported as down.
fn check_readmission(node: &Node) -> Option<Finding> {
    if !node.awaits_readmission || !node.is_active() {
        return None;
    }
    let id = node.id;
    let sentence = format!("Node {id} is leaving or was removed, so it takes no new replicas.");
    let finding = Finding::new(Id::NodeAwaitingReadmission, Resource::Node(id), sentence)
        .with_hint(format!("if it is to leave, run `dohle node decommission {id}` instead"))
        .with_command(&["node", "readmit", &id.to_string()]);
    Some(finding)
}

/// Reports a node that counts as running, but whose health is unknown.
fn check_response(state: &ClusterState, id: NodeId, response: &NodeResponse) -> Option<Finding> {
    let broker = state.image.nodes().get(id).filter(|node| node.is_broker());
    let error = match response {
        NodeResponse::Silence(error) => error.as_str(),
        NodeResponse::Report(report) if report.is_starting && broker.is_some() => "the node is still starting",
        NodeResponse::Report(_) => return None,
    };

    // The other findings already report a node that is known to be down.
    let mut voters = state.quorum.voters.iter();
    let is_lost_voter = voters.any(|voter| voter.node_id == id.0 && voter.problem.is_some());
    if is_lost_voter || broker.is_some_and(|node| !node.is_active()) {
        return None;
    }
    let sentence = format!("Node {id} does not respond, so its health is unknown.");
    let finding = Finding::new(Id::NodeUnresponsive, Resource::Node(id), sentence)
        .with_evidence("error", error)
        .with_hint("check that its process runs, and that the other nodes can reach its peer port")
        .with_command(&["explain", "node", &id.to_string()]);
    Some(finding)
}

fn check_metadata(state: &ClusterState, id: NodeId, report: &NodeReport) -> Option<Finding> {
    // Without an active controller, a node may have no source for the entries that another one has.
    let awaited = report.stalled_before_index.filter(|_| state.quorum.leader.is_some())?;
    let finding = if report.stalled_ms < METADATA_STALL_MS {
        let sentence = format!("Node {id} is behind on the metadata, and has applied none in the last second.");
        Finding::new(Id::MetadataBehind, Resource::Node(id), sentence)
            .with_hint("a busy node catches up by itself, and the command waits for that")
            .with_command(&["status", "--wait"])
    } else {
        let sentence = format!("Node {id} has stopped applying metadata, so it does not notice new leaders or topics.");
        Finding::new(Id::MetadataStalled, Resource::Node(id), sentence)
            .with_hint("a disk call may hang. If the node does not resume, restart it once the command allows that")
            .with_command(&["node", "can-stop", &id.to_string()])
    };
    Some(finding.with_evidence("applied index", report.applied_index).with_evidence("committed index", awaited))
}

fn check_offline_replicas(state: &ClusterState, id: NodeId, report: &NodeReport) -> Option<Finding> {
    // The report can be older than the deletion of a topic.
    let mut examples = report.offline_examples.iter();
    let first = examples.find(|replica| state.image.topics().named(&replica.topic).is_some())?;
    let name = format!("{}-{}", first.topic, first.partition);
    let sentence = format!("Node {id} cannot use {}.", count(report.offline_replicas, "replica"));
    let finding = Finding::new(Id::ReplicaOffline, Resource::Node(id), sentence)
        .with_evidence("example", format!("{name}: {}", first.reason))
        .with_hint("keep the files until the partition has another copy. See docs/disks.md")
        .with_named_command(&["explain", "partition"], &[&name]);
    Some(Finding { count: Some(report.offline_replicas), ..finding })
}

fn check_strays(node: &Node) -> Option<Finding> {
    let replicas: usize = node.strays.values().map(|topic| topic.partitions.len()).sum();
    if replicas == 0 {
        return None;
    }
    let sentence = format!("Node {} has stray replicas, which the metadata does not list.", node.id);
    let finding = Finding::new(Id::StrayReplicas, Resource::Node(node.id), sentence)
        .with_evidence("replicas", replicas)
        .with_evidence("size", format_size(node.strays.values().map(|topic| topic.bytes).sum()))
        .with_hint(
            "adopt them to get their records back, or purge them to free the space. If their partitions exist, see \
             \"Adopt or purge stray replicas\" in docs/recovery.md",
        )
        .with_command(&["stray", "list"]);
    Some(finding)
}

fn check_certificate(now: WallMillis, id: NodeId, certificate: &CertificateReport) -> Option<Finding> {
    let listener = &certificate.listener;
    let remaining_ms = certificate.expiry_ms.saturating_sub(now.0);
    let (kind, predicate) = match remaining_ms {
        ..=0 => (Id::CertificateExpired, "has expired, so clients reject it".to_owned()),
        1..CERTIFICATE_WARNING_MS => {
            (Id::CertificateExpiring, format!("expires in {}", format_period(remaining_ms.unsigned_abs() / 1_000)))
        }
        _ => return None,
    };
    let sentence = format!("The certificate of listener {listener} on node {id} {predicate}.");
    let finding = Finding::new(kind, Resource::Node(id), sentence)
        .with_evidence("expiry", WallMillis(certificate.expiry_ms).to_rfc3339())
        .with_hint("replace the key store file. The node loads the new one without a restart")
        .with_command(&["config", "explain", "ssl.keystore.location", "--node", &id.to_string()]);
    Some(finding)
}
