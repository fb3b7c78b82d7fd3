//! Puts into words why a partition has no leader, and what an operator can do about it.
//!
//! The verdict comes from the controller's own election rule, so an explanation cannot disagree with the election.

use crate::base::ids::{LogState, NodeId, PartitionIndex};
use crate::controller::{Verdict, WaitReason, awaited_brokers, evaluate_leaderless};
use crate::metadata::Image;
use crate::metadata::nodes::LogReport;
use crate::metadata::partitions::Partition;
use crate::metadata::topics::Topic;

/// A partition together with its topic and index.
pub(super) type Located<'a> = (&'a Topic, PartitionIndex, &'a Partition);

/// The most nodes that one description names. After a metadata recovery, a partition can wait for every broker.
const MAX_NAMED_NODES: usize = 5;

/// The explanation of why a partition has no leader.
pub(super) struct ElectionWait {
    /// The reason that the election rule gives, or `None` if the partition does not wait for that rule.
    pub reason: Option<WaitReason>,
    /// A clause that states the reason, and names the awaited nodes with their states.
    pub description: String,
    pub nodes: Vec<NodeId>,
    pub remedy: Option<String>,
}

/// Explains the wait of a partition that has no leader.
pub(super) fn explain(image: &Image, located: Located<'_>) -> ElectionWait {
    let (topic, index, partition) = located;
    if partition.state.isr.is_empty() {
        return explain_verdict(image, located, evaluate_leaderless(image, topic.id, index, partition));
    }
    let nodes: Vec<NodeId> = partition.isr().collect();
    let description = describe(image, located, "no member of the ISR is available", &nodes);
    let remedy = nodes.first().map(|node| suggest_inspection(image, located, *node));
    ElectionWait { reason: None, description, nodes, remedy }
}

/// Explains a verdict of the election rule.
pub(super) fn explain_verdict(image: &Image, located: Located<'_>, verdict: Verdict) -> ElectionWait {
    let (_, _, partition) = located;
    let Verdict::Wait { reason, awaited } = verdict else {
        let description = "the controller has compared the replicas' logs, and is about to elect a leader".to_owned();
        return ElectionWait { reason: None, description, nodes: Vec::new(), remedy: None };
    };
    let nodes: Vec<NodeId> = match reason {
        WaitReason::AbsentBrokers => awaited_brokers(image).collect(),
        _ => partition.members(awaited).collect(),
    };
    let clause = match reason {
        WaitReason::Reports => "the controller must first compare the replicas' logs",
        WaitReason::AbsentBrokers => "after a metadata recovery, all brokers must be active and have no failed disk",
        WaitReason::AbsentReplicas if partition.replicas.len() == 1 => "the only replica is unavailable",
        WaitReason::AbsentReplicas if partition.state.awaits_recovery => {
            "after a metadata recovery, the logs of all replicas must be compared"
        }
        WaitReason::AbsentReplicas => "no available replica is known to have all committed records",
        WaitReason::LogsMissing if nodes.is_empty() => {
            "the last log that had all committed records was given up, so an unclean election is needed"
        }
        WaitReason::LogsMissing => {
            "every log that had all committed records is missing, so one must return or an unclean election is needed"
        }
    };
    let description = describe(image, located, clause, &nodes);
    let remedy = suggest_remedy(image, located, reason, &nodes);
    ElectionWait { reason: Some(reason), description, nodes, remedy }
}

/// Returns the state of the log that `node` has reported since the partition lost its leader.
pub(super) fn reported_state(image: &Image, located: Located<'_>, node: NodeId) -> Option<LogState> {
    find_report(image, located, node).map(|report| report.state)
}

/// Returns the report that `node` has made since the partition lost its leader.
pub(super) fn find_report<'a>(image: &'a Image, located: Located<'_>, node: NodeId) -> Option<&'a LogReport> {
    let (topic, index, partition) = located;
    let report = image.nodes().get(node)?.log_reports.get(&(topic.id, index))?;
    (report.leader_epoch == partition.state.leader_epoch).then_some(report)
}

/// Returns a hint that leads to the reason why the replica on `node` is not available.
pub(super) fn suggest_inspection(image: &Image, located: Located<'_>, node: NodeId) -> String {
    let (topic, index, partition) = located;
    let is_unreadable = reported_state(image, located, node) == Some(LogState::Unreadable);
    let is_offline = partition.is_in(node, partition.state.offline);
    let stray = image.nodes().get(node).and_then(|found| found.strays.get(&topic.id));
    if !image.nodes().is_active(node) {
        format!("run `dohle explain node {node}`")
    } else if is_offline && stray.is_some_and(|stray| stray.partitions.contains_key(&index)) {
        let section = "A replica is offline because it was set aside";
        format!("run `dohle node disks {node}`. If the disks are healthy, see \"{section}\" in docs/recovery.md")
    } else if partition.is_in(node, partition.state.impaired) {
        format!("run `dohle health` on node {node} to see whether a disk is stalled, and read that node's log")
    } else if is_unreadable || is_offline {
        format!("run `dohle node disks {node}`")
    } else {
        format!("run `dohle explain node {node}`")
    }
}

fn describe(image: &Image, located: Located<'_>, clause: &str, nodes: &[NodeId]) -> String {
    if nodes.is_empty() {
        return clause.to_owned();
    }
    let named = nodes.iter().take(MAX_NAMED_NODES);
    let mut awaited: Vec<String> = named.map(|node| describe_node(image, located, *node)).collect();
    if nodes.len() > MAX_NAMED_NODES {
        awaited.push(format!("{} more", nodes.len() - MAX_NAMED_NODES));
    }
    format!("{clause} (waiting for {})", awaited.join(", and "))
}

/// Names a node with the state of its replica. The caller may not be allowed to know why a node is unavailable.
fn describe_node(image: &Image, located: Located<'_>, node: NodeId) -> String {
    let (_, _, partition) = located;
    if image.nodes().last_registration(node).is_none() {
        return format!("node {node}, which joined after the metadata was saved");
    }
    if !image.nodes().is_active(node) {
        return format!("node {node}, which is unavailable");
    }
    if partition.is_in(node, partition.state.offline) {
        return format!("node {node}, whose replica is offline");
    }
    if partition.state.awaits_recovery && awaited_brokers(image).any(|awaited| awaited == node) {
        return format!("node {node}, which has a failed log directory");
    }
    match reported_state(image, located, node) {
        Some(state) => format!("node {node}, whose log is {}", state.name()),
        None => format!("node {node}, which has not reported its log"),
    }
}

/// Returns what must precede any step that stops one of `nodes`. While another node is down, that step can cost the
/// quorum or the last replica of a partition.
pub(super) fn advise_before_stop(nodes: &[NodeId]) -> String {
    let node = match nodes {
        [node] => node.to_string(),
        _ => "NODE".to_owned(),
    };
    format!("repair any other node that is down, and check with `dohle node can-stop {node}`")
}

/// Returns the steps that bring back the logs of `nodes`, if those have started without a volume.
pub(super) fn advise_mounting(nodes: &[NodeId]) -> String {
    // Each node can pass the check although stopping all of them would cost the quorum.
    let order = if nodes.len() > 1 { ". Do this for one node at a time" } else { "" };
    format!(
        "first check that all of the node's volumes are mounted. If one is not, {}. Then stop the node, move the \
         contents of the mount point away, mount the volume, and start the node{order}",
        advise_before_stop(nodes)
    )
}

fn suggest_remedy(image: &Image, located: Located<'_>, reason: WaitReason, nodes: &[NodeId]) -> Option<String> {
    let (topic, index, _) = located;
    let command = format!("dohle partition elect {}-{index} --unclean", topic.name);
    let safe = match reason {
        WaitReason::Reports => return nodes.first().map(|node| suggest_inspection(image, located, *node)),
        // A broker that the metadata does not know cannot be removed.
        WaitReason::AbsentBrokers if nodes.iter().all(|node| image.nodes().get(*node).is_none()) => {
            "start these brokers".to_owned()
        }
        WaitReason::AbsentBrokers => {
            return Some("start, repair or remove these brokers; see docs/recovery.md".to_owned());
        }
        WaitReason::AbsentReplicas => suggest_inspection(image, located, *nodes.first()?),
        WaitReason::LogsMissing if nodes.is_empty() => {
            return Some(format!("to go on without the lost records, run `{command}`"));
        }
        WaitReason::LogsMissing if can_elect_unclean(image, located) => {
            let mounting = advise_mounting(nodes);
            return Some(format!("{mounting}. Only if the log is gone for good, give up the records with `{command}`"));
        }
        WaitReason::LogsMissing => advise_mounting(nodes),
    };

    if !can_elect_unclean(image, located) {
        return Some(safe);
    }
    Some(format!("{safe}; or, to accept a loss of records, run `{command}`"))
}

/// Returns whether a running replica has a log that it can use. Without one, an unclean election would fail.
pub(super) fn can_elect_unclean(image: &Image, located: Located<'_>) -> bool {
    let (_, _, partition) = located;
    let can_lead = |node: NodeId| {
        let is_running = image.nodes().is_active(node) && !partition.is_in(node, partition.state.offline);
        is_running && reported_state(image, located, node).is_some_and(|state| state != LogState::Unreadable)
    };
    partition.replicas.iter().copied().any(can_lead)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn several_nodes_are_stopped_one_at_a_time() {
        assert!(advise_mounting(&[NodeId(2), NodeId(3)]).contains("one node at a time"));
        assert!(!advise_mounting(&[NodeId(2)]).contains("one node at a time"));
    }
}
