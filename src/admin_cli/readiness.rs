//! Waits for a cluster to become healthy, meaning that all nodes are up and all replicas are in sync.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::quorum::format_tolerance;
use super::target::{AdminAddress, AdminClient};
use crate::base::World;
use crate::base::error::HintedError;
use crate::cli_core::console::Exit;
use crate::cli_core::error::CliError;
use crate::grpc::admin::{ClusterStatus, ClusterStatusRequest, NodeState};
use crate::grpc::words;

/// The interval between polls of the cluster status.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the first reason why the cluster is unhealthy, or `None` if it is healthy.
pub(super) fn find_problem(status: &ClusterStatus) -> Option<String> {
    let has_controller = status.controller.is_some();
    let Some(quorum) = status.quorum.as_ref().filter(|_| has_controller) else {
        return Some("no controller is active".to_owned());
    };
    let unavailable = quorum.voters.iter().find_map(|voter| Some((voter.node_id, voter.problem.as_ref()?)));
    if let Some((node, problem)) = unavailable {
        let tolerance = format_tolerance(quorum);
        return Some(format!("voter {node} is unavailable: {problem}; failure tolerance: {tolerance}"));
    }
    if let Some(node) = status.nodes.iter().find(|node| node.is_broker && node.state() != NodeState::Active) {
        return Some(format!("node {} is {}", node.node_id, words::node_state(node.state)));
    }
    if let Some((node, dir)) = status.nodes.iter().find_map(|node| Some((node, node.full_log_dirs.first()?))) {
        return Some(format!("node {} is out of disk space in {dir}", node.node_id));
    }
    if let Some(node) = status.nodes.iter().find(|node| node.impaired_replicas > 0) {
        return Some(format!("node {} has a stalled disk or a damaged log", node.node_id));
    }
    if let Some(replica) = status.offline_replicas.first() {
        let topic = &replica.topic;
        let partition = replica.partition;
        return Some(format!("the replica of {topic}-{partition} on node {} is offline", status.responder_id()));
    }
    let counts = status.partitions.unwrap_or_default();
    match (counts.offline, counts.under_replicated) {
        (0, 0) => None,
        (0, count) => Some(format!("{count} partitions are under-replicated")),
        (count, _) => Some(format!("{count} partitions are offline")),
    }
}

/// Returns a problem description if fewer than `expected` brokers have joined the cluster.
pub(super) fn check_broker_count(status: &ClusterStatus, expected: usize) -> Option<String> {
    let joined = status.nodes.iter().filter(|node| node.is_broker).count();
    (joined < expected).then(|| format!("only {joined} of {expected} brokers have joined"))
}

/// Returns a problem description if some partitions have yet to return to their preferred leaders.
pub(super) fn check_leaders(status: &ClusterStatus) -> Option<String> {
    let count = status.displaced_leaders;
    let remedy = "`dohle partition elect --all` returns them at once";
    (count > 0).then(|| format!("{count} partition(s) are not led by their preferred leader; {remedy}"))
}

/// Polls until the cluster is healthy and `extra_check` reports no problem. Connection errors are retried.
pub(super) async fn wait(
    address: &AdminAddress,
    world: &World,
    timeout: Duration,
    extra_check: impl Fn(&ClusterStatus) -> Option<String>,
) -> Result<ClusterStatus, CliError> {
    let deadline = Instant::now() + timeout;
    loop {
        let problem = match fetch_status(address, world).await {
            Ok(status) => match find_problem(&status).or_else(|| extra_check(&status)) {
                None => return Ok(status),
                Some(problem) => HintedError::new(problem),
            },
            Err(error) if error.exit == Exit::Usage => return Err(error),
            Err(error) => HintedError::from(error),
        };
        if Instant::now() >= deadline {
            let error = problem.with_context(format!("cluster is not healthy after {}s", timeout.as_secs()));
            return Err(CliError::failed(error).or_hint("run `dohle explain cluster`"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Fetches the cluster status from the node at `address`.
pub(super) async fn fetch_status(address: &AdminAddress, world: &World) -> Result<ClusterStatus, CliError> {
    let admin = AdminClient::connect(address.clone(), world).await?;
    let mut client = admin.cluster_client();
    admin.call(client.status(ClusterStatusRequest {})).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::admin::{Controller, Node, OfflineReplica, PartitionCounts, QuorumStatus, Voter};

    fn healthy() -> ClusterStatus {
        let node = |node_id| Node { node_id, is_broker: true, state: NodeState::Active.into(), ..Node::default() };
        ClusterStatus {
            controller: Some(Controller::default()),
            quorum: Some(QuorumStatus { voters: vec![Voter::default()], ..QuorumStatus::default() }),
            nodes: vec![node(1), node(2)],
            partitions: Some(PartitionCounts { total: 6, ..PartitionCounts::default() }),
            ..ClusterStatus::default()
        }
    }

    #[test]
    fn cluster_is_healthy_when_all_nodes_are_up_and_in_sync() {
        assert_eq!(find_problem(&healthy()), None);

        let no_controller = ClusterStatus { controller: None, ..healthy() };
        assert_eq!(find_problem(&no_controller).as_deref(), Some("no controller is active"));

        let mut wiped = healthy();
        let problem = Some("its disk was replaced".to_owned());
        let voters = vec![Voter { node_id: 3, problem, ..Voter::default() }];
        wiped.quorum = Some(QuorumStatus { leader: Some(1), voters, ..Default::default() });
        let expected = "voter 3 is unavailable: its disk was replaced; failure tolerance: none (one more controller \
             failure would lose the quorum)";
        assert_eq!(find_problem(&wiped).as_deref(), Some(expected));

        let mut damaged = healthy();
        damaged.responder_id = Some(2);
        damaged.offline_replicas =
            vec![OfflineReplica { topic: "orders".into(), partition: 4, ..OfflineReplica::default() }];
        assert_eq!(find_problem(&damaged).as_deref(), Some("the replica of orders-4 on node 2 is offline"));

        let mut fenced = healthy();
        fenced.nodes[1].set_state(NodeState::Fenced);
        assert_eq!(find_problem(&fenced).as_deref(), Some("node 2 is fenced"));
        fenced.nodes[1].is_broker = false; // a controller-only node does not have to be active
        assert_eq!(find_problem(&fenced), None);

        let mut impaired = healthy();
        impaired.nodes[1].impaired_replicas = 1;
        assert_eq!(find_problem(&impaired).as_deref(), Some("node 2 has a stalled disk or a damaged log"));

        let mut full = healthy();
        full.nodes[1].full_log_dirs = vec!["/data".into()];
        assert_eq!(find_problem(&full).as_deref(), Some("node 2 is out of disk space in /data"));

        let counts = PartitionCounts { total: 6, under_replicated: 3, ..PartitionCounts::default() };
        let lagging = ClusterStatus { partitions: Some(counts), ..healthy() };
        assert_eq!(find_problem(&lagging).as_deref(), Some("3 partitions are under-replicated"));
        let offline = ClusterStatus { partitions: Some(PartitionCounts { offline: 1, ..counts }), ..healthy() };
        assert_eq!(find_problem(&offline).as_deref(), Some("1 partitions are offline"));
    }
}
