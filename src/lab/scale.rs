//! The lab's `scale` scenario: adds nodes, removes nodes and changes their addresses while clients are running.
//!
//! Two nodes join. Of the three original nodes, one is removed, one loses its disk and one moves to a new address, as
//! chosen by the seed. No original node is left unchanged, yet every acknowledged record must survive.

use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::LabError;
use super::faults::{inject_fault, restart};
use super::load::Load;
use super::phases::FailoverPhases;
use super::processes::LabNodes;
use super::report::{ClusterChange, FaultReport, LabEvent, ScenarioPlan};
use crate::base::World;
use crate::base::error::HintedError;
use crate::base::ids::NodeId;
use crate::base::rng::Rng;
use crate::client::KafkaCluster;
use crate::grpc::admin::{ClusterStatus, Voter};

/// The timeout for each membership change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(300);

/// The interval between checks for whether a failover has completed.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The number of voters that the controller quorum must have after each membership change.
const VOTERS: usize = 3;

/// The number of membership changes in the scenario.
const CHANGES: u32 = 5;

/// A running `scale` scenario.
pub(super) struct ScaleScenario<'a> {
    world: &'a World,
    cluster: &'a KafkaCluster,
    nodes: &'a mut LabNodes,
    load: &'a Load,
    rng: Rng,
    /// The earliest start time of the next membership change. Changes are spread evenly over the run.
    next_start: Instant,
    interval: Duration,
}

impl<'a> ScaleScenario<'a> {
    pub(super) fn new(
        world: &'a World,
        cluster: &'a KafkaCluster,
        nodes: &'a mut LabNodes,
        load: &'a Load,
        plan: &ScenarioPlan,
    ) -> Self {
        let interval = Duration::from_secs(plan.seconds) / (CHANGES + 1);
        Self { world, cluster, nodes, load, rng: Rng::new(plan.seed), next_start: Instant::now() + interval, interval }
    }

    /// Applies all membership changes in order, and stops at the first error.
    pub(super) async fn run(&mut self) -> Result<(), HintedError> {
        let mut initial: Vec<NodeId> = self.nodes.ids().into_iter().collect();
        let rotation = self.rng.below(initial.len());
        initial.rotate_left(rotation);
        let [leaving, wiped, moving] = initial[..] else { unreachable!("the lab should start with three nodes") };
        for _ in 0..2 {
            self.change(ClusterChange::Join { node: self.nodes.next_id() }).await?;
        }
        self.change(ClusterChange::Leave { node: leaving }).await?;
        self.change(ClusterChange::LoseDisk { node: wiped }).await?;
        self.change(ClusterChange::Move { node: moving }).await?;
        sleep_until(self.next_start).await;
        let status = self.wait_healthy(moving, |_| None).await?;
        let nodes = voters(&status).iter().map(|voter| voter.node_id).collect();
        self.load.recorder().record(LabEvent::Voters { nodes });
        Ok(())
    }

    /// Applies a membership change at its scheduled time, and waits until the cluster is healthy again.
    async fn change(&mut self, change: ClusterChange) -> Result<(), HintedError> {
        sleep_until(self.next_start).await;
        self.next_start += self.interval;
        let recorder = self.load.recorder();
        recorder.lock().timeline.on_change_started(recorder.now(), change);
        match timeout(CHANGE_TIMEOUT, Box::pin(self.apply(change))).await {
            Ok(Ok(())) => recorder.lock().timeline.on_change_completed(recorder.now()),
            Ok(Err(error)) => return Err(HintedError::from(error).with_context(format!("failed to {change}"))),
            Err(_) => {
                let seconds = CHANGE_TIMEOUT.as_secs();
                return Err(HintedError::new(format!("failed to {change}: timed out after {seconds} s")));
            }
        }
        Ok(())
    }

    async fn apply(&mut self, change: ClusterChange) -> Result<(), LabError> {
        match change {
            ClusterChange::Join { node } => {
                self.nodes.add(node).await?;
                self.nodes.operator_avoiding(node).add_node(node).await?;
                self.wait_healthy(node, |_| None).await?;
            }
            ClusterChange::Leave { node } => {
                let operator = self.nodes.operator_avoiding(node);
                operator.evacuate(node).await?;
                self.nodes.stop(node).await?;
                operator.unregister(node).await?;
                self.nodes.forget(node)?;
                self.nodes.wipe(node).await?;
                self.wait_healthy(node, |_| None).await?;
            }
            ClusterChange::LoseDisk { node } => self.replace(node, FaultReport::Killed).await?,
            ClusterChange::Move { node } => self.replace(node, FaultReport::Stopped).await?,
        }
        Ok(())
    }

    /// Takes a controller down with `fault`. It restarts with an empty disk if killed, or at a new address if stopped.
    async fn replace(&mut self, node: NodeId, fault: FaultReport) -> Result<(), LabError> {
        let before = voter_identity(&self.wait_healthy(node, |_| None).await?, node);
        let fault_time = self.world.clock.now();
        inject_fault(node, fault, self.cluster, self.nodes, self.load).await?;
        let recorder = self.load.recorder();
        while recorder.lock().timeline.is_in_outage() {
            sleep(POLL_INTERVAL).await;
        }
        let phases = FailoverPhases::from_logs(node, fault_time, &self.nodes.read_logs());
        recorder.record(LabEvent::Failover { node, phases });
        match fault {
            FaultReport::Killed => self.nodes.wipe(node).await?,
            _ => self.nodes.relocate(node).await?,
        }
        restart(node, self.nodes, self.load)?;
        let has_rejoined = |status: &ClusterStatus| voter_identity(status, node).is_some_and(|now| Some(now) != before);
        let check = |status: &ClusterStatus| {
            (!has_rejoined(status)).then(|| format!("node {node} has not rejoined the voters"))
        };
        self.wait_healthy(node, check).await.map(drop)
    }

    /// Waits until the cluster is healthy and `extra_check` finds no problem. Prefers not to query node `changing`.
    async fn wait_healthy(
        &self,
        changing: NodeId,
        extra_check: impl Fn(&ClusterStatus) -> Option<String>,
    ) -> Result<ClusterStatus, LabError> {
        let check = |status: &ClusterStatus| match voters(status).len() {
            VOTERS => extra_check(status),
            count => Some(format!("the quorum has {count} voters, expected {VOTERS}")),
        };
        Ok(self.nodes.operator_avoiding(changing).wait_healthy(check).await?)
    }
}

fn voters(status: &ClusterStatus) -> &[Voter] {
    status.quorum.as_ref().map_or(&[], |quorum| &quorum.voters)
}

/// Returns the directory id and peer address of a voter.
fn voter_identity(status: &ClusterStatus, node: NodeId) -> Option<(String, String)> {
    let voter = voters(status).iter().find(|voter| voter.node_id == node.0)?;
    Some((voter.directory_id.clone(), voter.peer_address.clone()))
}
