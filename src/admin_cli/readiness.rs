//! Waits for a cluster to become healthy, meaning that all nodes and disks work and all replicas are in sync.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::target::{AdminAddress, AdminClient};
use crate::base::World;
use crate::base::error::HintedError;
use crate::cli_core::console::{Exit, printable};
use crate::cli_core::error::CliError;
use crate::grpc::admin::{ClusterStatus, ClusterStatusRequest};

/// The interval between polls of the cluster status.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long a wait may exceed its timeout if only new reports are missing. A node reuses reports for up to 5 seconds.
const REPORT_WAIT: Duration = Duration::from_secs(6);

/// Returns the first reason why the cluster is unhealthy, or `None` if it is healthy.
pub(super) fn find_problem(status: &ClusterStatus) -> Option<String> {
    if let Some(finding) = status.findings.iter().find(|finding| finding.blocks_wait) {
        return Some(format!("{} [{}]", printable(&finding.sentence), finding.id));
    }

    // A node that has just started may not have applied the metadata from which findings are derived.
    if status.controller.is_none() {
        return Some("the node has not caught up on the metadata".to_owned());
    }

    // A new partition has a leader and a full ISR in the metadata, even while no replica can serve it yet. That is no
    // finding, because it happens briefly whenever a topic is created.
    (status.opening_logs > 0).then(|| format!("{} log(s) are still being opened", status.opening_logs))
}

/// Returns a problem description if fewer than `expected` brokers have joined the cluster.
pub(super) fn check_broker_count(status: &ClusterStatus, expected: usize) -> Option<String> {
    let joined = status.nodes.iter().filter(|node| node.is_broker).count();
    (joined < expected).then(|| format!("only {joined} of {expected} brokers have joined"))
}

/// Returns a problem description if some partitions have yet to return to their preferred leaders.
pub(super) fn check_leaders(status: &ClusterStatus) -> Option<String> {
    let count = status.displaced_leaders;
    let remedy = match status.leaders_awaiting_moves {
        0 => "`dohle partition elect --all` returns them at once".to_owned(),
        moving => format!("{moving} are still being copied to it, so wait for the moves with a longer --timeout"),
    };
    (count > 0).then(|| format!("{count} partition(s) are not led by their preferred leader; {remedy}"))
}

/// Polls until the cluster is healthy and `extra_check` reports no problem. Connection errors are retried.
pub(super) async fn wait(
    address: &AdminAddress,
    world: &World,
    timeout: Duration,
    extra_check: impl Fn(&ClusterStatus) -> Option<String>,
) -> Result<ClusterStatus, CliError> {
    let started_at = Instant::now();
    let mut awaited_index = u64::MAX;
    loop {
        let (problem, limit) = match fetch_status(address, world).await {
            Ok(status) => {
                // The brokers' reports must reflect the changes that were made before the wait began.
                awaited_index = awaited_index.min(status.applied_index);
                let is_outdated = status.reported_index.is_some_and(|index| index < awaited_index);
                match find_problem(&status).or_else(|| extra_check(&status)) {
                    Some(problem) => (HintedError::new(problem), timeout),
                    None if is_outdated => (HintedError::new("a broker's report is outdated"), timeout + REPORT_WAIT),
                    None => return Ok(status),
                }
            }
            Err(error) if error.exit == Exit::Usage => return Err(error),
            Err(error) => (HintedError::from(error), timeout),
        };
        if started_at.elapsed() >= limit {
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
    use crate::grpc::admin::{Controller, Finding};

    #[test]
    fn only_findings_that_block_the_wait_are_a_problem() {
        let finding = |id: &str, blocks_wait| Finding {
            id: id.into(),
            sentence: "It is so.".into(),
            blocks_wait,
            ..Finding::default()
        };
        let findings = vec![finding("unclean_election", false), finding("one_replica", false)];
        let mut status = ClusterStatus { findings, ..ClusterStatus::default() };
        assert_eq!(find_problem(&status).as_deref(), Some("the node has not caught up on the metadata"));
        status.controller = Some(Controller::default());
        assert_eq!(find_problem(&status), None);
        status.findings.push(finding("node_down", true));
        assert_eq!(find_problem(&status).as_deref(), Some("It is so. [node_down]"));
    }
}
