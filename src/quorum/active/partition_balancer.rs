//! Moves partitions onto newly added brokers when `dohle.auto.rebalance.enable` is set.
//!
//! This does the same as `dohle rebalance apply`, and then idles until the set of brokers or the active controller
//! changes. It pauses while a broker is down, because that broker's return would upset the balance.

use tokio::time::sleep;
use tracing::{info, warn};

use super::decision_loop::internal_origin;
use crate::base::ids::NodeId;
use crate::base::limits::{REASSIGNMENT_BATCH_SIZE, REBALANCE_PAUSE};
use crate::config::ResolvedConfig;
use crate::controller::{AlterReassignments, Command, Reassignment, plan};
use crate::metadata::Image;
use crate::metadata::configs::ConfigScope;
use crate::metadata::topics::Topic;
use crate::quorum::controller::Controller;

const ENABLE: &str = "dohle.auto.rebalance.enable";

/// Rebalances partitions whenever the set of brokers changes. Never returns.
pub(crate) async fn run(controller: Controller, settings: ResolvedConfig) {
    let mut balanced_brokers = Vec::new();
    loop {
        sleep(REBALANCE_PAUSE).await;
        let image = controller.image();
        if controller.leader_term().is_leader
            && is_enabled(&image, &settings)
            && let Some(brokers) = eligible_brokers(&image).filter(|brokers| *brokers != balanced_brokers)
            && start_moves(&controller, &image).await
        {
            balanced_brokers = brokers;
        }
    }
}

fn is_enabled(image: &Image, settings: &ResolvedConfig) -> bool {
    let set = image.configs().value(&ConfigScope::Cluster, ENABLE);
    set.map_or_else(|| settings.boolean(ENABLE), |value| value.trim().eq_ignore_ascii_case("true"))
}

/// Returns the brokers that should hold partitions, or `None` if any of them is inactive.
fn eligible_brokers(image: &Image) -> Option<Vec<NodeId>> {
    let brokers = image.nodes().iter().filter(|node| node.is_broker() && !node.draining);
    brokers.map(|node| node.is_active().then_some(node.id)).collect()
}

/// Starts reassignments, up to the concurrency limit. Returns `true` if the cluster is already balanced.
async fn start_moves(controller: &Controller, image: &Image) -> bool {
    let moving = image.topics().iter().flat_map(Topic::partitions).filter(|(_, it)| it.is_reassigning()).count();
    let is_stuck = |it: &Reassignment| {
        let partition = image.topics().named(&it.topic).and_then(|topic| topic.partition(it.partition));
        partition.is_some_and(|partition| partition.is_reassigning())
    };
    // Partitions that are already being reassigned are counted in `moving`, so replanning them is free.
    let (mut partitions, new): (Vec<_>, Vec<_>) = plan(image, &Default::default()).into_iter().partition(is_stuck);
    let left = new.len();
    partitions.extend(new.into_iter().take(REASSIGNMENT_BATCH_SIZE.saturating_sub(moving)));
    if !partitions.is_empty() {
        info!(event = "partitions.rebalanced", moving, left, "started moving partitions to balance the brokers");
        let command = Command::AlterReassignments(AlterReassignments { partitions, keeps_replication_factor: true });
        // If the command fails, the next check plans the same moves.
        if let Err(error) = controller.submit(command, internal_origin("AutoRebalance")).await {
            warn!(event = "partitions.rebalance_failed", %error, "failed to start rebalancing partitions");
        }
    }
    left + moving == 0
}
