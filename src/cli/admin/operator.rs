//! What operators do by commands, for the lab to do it to its own cluster.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::moves::{Pace, Progress, carry_out};
use super::nodes;
use super::target::{Failure, Node};
use super::whole;
use crate::base::World;
use crate::base::ids::NodeId;
use crate::cli::Exit;
use crate::rpc::admin::ClusterStatus;

/// Between two attempts at what the cluster was not ready for.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Asks one node, and tells nobody how far it is.
pub(in crate::cli) struct Operator {
    world: World,
    address: String,
    /// How long the cluster may not be ready for what is asked of it.
    patience: Duration,
}

impl Operator {
    /// `address`: the admin port of a node that stays there meanwhile.
    pub(in crate::cli) fn at(address: String, world: &World, patience: Duration) -> Self {
        Self { world: world.clone(), address, patience }
    }

    /// As `dohle cluster status --wait`: waits until everybody is there, and has nothing `else_missing`.
    pub(in crate::cli) async fn whole(
        &self,
        else_missing: impl Fn(&ClusterStatus) -> Option<String>,
    ) -> Result<ClusterStatus, Failure> {
        whole::wait(&self.address, &self.world, self.patience, else_missing).await
    }

    /// Waits until a node that was started has joined the others; then as `dohle rebalance apply`.
    pub(in crate::cli) async fn take_in(&self, node: NodeId) -> Result<(), Failure> {
        let is_there = |status: &ClusterStatus| status.nodes.iter().any(|it| it.node_id == node.0);
        self.whole(|status| (!is_there(status)).then(|| format!("node {node} has not joined it"))).await?;
        let rebalance = async |asked: &Node| {
            carry_out(asked, &[], Vec::new(), Pace::default(), &mut Progress::default()).await.map(drop)
        };
        self.insist(rebalance).await
    }

    /// As `dohle node decommission`, until the node is to be stopped.
    pub(in crate::cli) async fn relieve(&self, node: NodeId) -> Result<(), Failure> {
        let relieve =
            async |asked: &Node| nodes::relieve(asked, node.0, Pace::default(), &mut Progress::default()).await;
        self.insist(relieve).await
    }

    /// The rest of it.
    pub(in crate::cli) async fn forget(&self, node: NodeId) -> Result<(), Failure> {
        let forget = async |asked: &Node| nodes::forget(asked, node.0, &mut Progress::default()).await.map(drop);
        match self.insist(forget).await {
            Err(Failure { exit: Exit::NotFound, .. }) => Ok(()), // the answer to an attempt before was lost
            forgotten => forgotten,
        }
    }

    /// Runs a command again as long as the cluster is not ready for it, such as without an active controller. What it
    /// has done by then stays done.
    async fn insist(&self, command: impl AsyncFn(&Node) -> Result<(), Failure>) -> Result<(), Failure> {
        let deadline = Instant::now() + self.patience;
        loop {
            let done = match Node::connect(self.address.clone(), &self.world).await {
                Ok(node) => command(&node).await,
                Err(failure) => Err(failure),
            };
            match done {
                Err(Failure { exit: Exit::CannotConnect | Exit::Failed, .. }) if Instant::now() < deadline => {
                    sleep(RETRY_PAUSE).await;
                }
                done => return done,
            }
        }
    }
}
