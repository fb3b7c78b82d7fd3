//! Explains one partition.

use super::inputs::{CRITICAL, INFO, Inputs, WARNING, verb_before};
use super::timeline::{Cause, Watch};
use crate::admin::election_wait::{self, Located, reported_state, suggest_inspection};
use crate::admin::findings::{IMPAIRMENT, Id, count, is_under_min_isr, list_nodes, to_messages};
use crate::base::ids::NodeId;
use crate::controller::WaitReason;
use crate::grpc::admin::Finding;

/// The findings that name a partition in their evidence, and that its metadata does not show.
const PARTITION_FINDINGS: [Id; 5] = [
    Id::TransactionHanging,
    Id::RemoteLeaderWaiting,
    Id::RemoteFollowerWaiting,
    Id::RemoteUploadBlocked,
    Id::RemoteUploadLagging,
];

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
        if let Some(election) = event.filter(|event| event.is_unclean) {
            let sentence = if election.has_compared_all {
                "That election compared all logs, and counts as unclean because nothing proves that the best one has \
                 every committed record. Nothing was lost if a volume was only unmounted, and is back unchanged."
            } else {
                "That election was unclean, so the leader may lack records that were committed before it."
            };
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
        // The event that took the leader away need not be what the election still waits for. Whether the node's
        // return is enough may not be known yet, so that is left to `explain_wait`.
        let returned = match event.map(|event| &event.cause) {
            Some(Cause::Fenced(node) | Cause::ShutDown(node)) if inputs.image.nodes().is_active(*node) => {
                format!(" Node {node} is running again.")
            }
            _ => String::new(),
        };
        let sentence = format!("{name} {} without a leader{since}.{returned}", verb_before(&since));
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
    let evidence = ("partition", name);
    let own =
        inputs.findings.iter().filter(|it| PARTITION_FINDINGS.contains(&it.id) && it.evidence.contains(&evidence));
    findings.extend(to_messages(&own.cloned().collect::<Vec<_>>()));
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
    // The other remedies only inspect a node, which needs permission to describe the cluster.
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
        "has a failed disk, or a log that it cannot use".to_owned()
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
