//! A programmatic interface to the admin commands, which `dohle lab` uses to manage its own cluster.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::rebalance::{MoveLimit, Progress, reassign};
use super::target::{AdminAddress, AdminClient};
use super::{nodes, readiness};
use crate::base::World;
use crate::base::ids::NodeId;
use crate::cli_core::console::Exit;
use crate::cli_core::error::CliError;
use crate::grpc::admin::ClusterStatus;

/// The delay before retrying a command that failed.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Runs admin commands against one node, with retries and without progress output.
pub(crate) struct Operator {
    world: World,
    address: AdminAddress,
    /// How long to keep waiting or retrying while the cluster is not ready.
    timeout: Duration,
}

impl Operator {
    /// Creates a client for the admin ports in the list `address`. One of those nodes must be up while commands run.
    pub(crate) fn new(address: String, world: &World, timeout: Duration) -> Self {
        Self { world: world.clone(), address: address.into(), timeout }
    }

    /// Like `dohle cluster status --wait`: waits until the cluster is healthy and `extra_check` reports no problem.
    pub(crate) async fn wait_healthy(
        &self,
        extra_check: impl Fn(&ClusterStatus) -> Option<String>,
    ) -> Result<ClusterStatus, CliError> {
        readiness::wait(&self.address, &self.world, self.timeout, extra_check).await
    }

    /// Waits for a newly started node to join the cluster, then rebalances like `dohle rebalance apply`.
    pub(crate) async fn add_node(&self, node: NodeId) -> Result<(), CliError> {
        let has_joined = |status: &ClusterStatus| status.nodes.iter().any(|n| n.node_id == node.0);
        self.wait_healthy(|status| (!has_joined(status)).then(|| format!("node {node} has not joined the cluster")))
            .await?;
        self.rebalance(&[]).await
    }

    async fn rebalance(&self, brokers_to_empty: &[i32]) -> Result<(), CliError> {
        let rebalance = async |admin: &AdminClient| {
            reassign(admin, brokers_to_empty, Vec::new(), MoveLimit::default(), &mut Progress::default())
                .await
                .map(drop)
        };
        self.retry(rebalance).await
    }

    /// Moves the leaders off a node like `dohle node drain`, and also its replicas if `moves_replicas` is set.
    pub(crate) async fn drain(&self, node: NodeId, moves_replicas: bool) -> Result<(), CliError> {
        self.retry(async |admin: &AdminClient| nodes::drain(admin, node.0, true, false).await.map(drop)).await?;
        if moves_replicas { self.rebalance(&[node.0]).await } else { Ok(()) }
    }

    /// Runs `dohle node undrain`, and then moves partitions back to the node.
    pub(crate) async fn undrain(&self, node: NodeId) -> Result<(), CliError> {
        self.retry(async |admin: &AdminClient| nodes::drain(admin, node.0, false, false).await.map(drop)).await?;
        self.rebalance(&[]).await
    }

    /// Drains a node and removes it from the quorum, as `dohle node decommission` does before the node stops.
    pub(crate) async fn evacuate(&self, node: NodeId) -> Result<(), CliError> {
        let evacuate = async |admin: &AdminClient| {
            nodes::evacuate(admin, node.0, MoveLimit::default(), &mut Progress::default()).await
        };
        self.retry(evacuate).await
    }

    /// Waits for the node to stop, then unregisters it. These are the final steps of `dohle node decommission`.
    pub(crate) async fn unregister(&self, node: NodeId) -> Result<(), CliError> {
        let unregister =
            async |admin: &AdminClient| nodes::unregister(admin, node.0, &mut Progress::default()).await.map(drop);
        match self.retry(unregister).await {
            Err(CliError { exit: Exit::NotFound, .. }) => Ok(()), // an earlier attempt already removed the node
            result => result,
        }
    }

    /// Runs `command`, retrying if the cluster is not ready, for example during a controller election. Gives up when
    /// the timeout expires. The effects of failed attempts are not rolled back.
    async fn retry(&self, command: impl AsyncFn(&AdminClient) -> Result<(), CliError>) -> Result<(), CliError> {
        let deadline = Instant::now() + self.timeout;
        loop {
            let result = match AdminClient::connect(self.address.clone(), &self.world).await {
                Ok(admin) => command(&admin).await,
                Err(error) => Err(error),
            };
            match result {
                Err(CliError { exit: Exit::CannotConnect | Exit::Failed, .. }) if Instant::now() < deadline => {
                    sleep(RETRY_DELAY).await;
                }
                result => return result,
            }
        }
    }
}
