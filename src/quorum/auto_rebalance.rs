//! Gives brokers that join their share of the partitions, if `dohle.auto.rebalance.enable` says so.
//!
//! It does what `dohle rebalance apply` does, and then nothing until there are other brokers or another controller is
//! active. While a broker is away it waits: what is level without that one would not be when it is back.

use std::time::Duration;

use tokio::time::sleep;
use tracing::{info, warn};

use super::active::own_origin;
use super::controller::Controller;
use crate::base::ids::NodeId;
use crate::base::limits::{REASSIGNED_AT_ONCE, REBALANCE_PAUSE_MS};
use crate::config::Resolved;
use crate::controller::{AlterReassignments, Command, Reassignment, plan};
use crate::metadata::Image;
use crate::metadata::configs::ConfigScope;
use crate::metadata::topics::Topic;

const ENABLE: &str = "dohle.auto.rebalance.enable";

/// Runs for ever.
pub(super) async fn run(controller: Controller, settings: Resolved) {
    let mut level_among = Vec::new();
    loop {
        sleep(Duration::from_millis(REBALANCE_PAUSE_MS)).await;
        let image = controller.image();
        if controller.leader_term().is_ours
            && is_enabled(&image, &settings)
            && let Some(brokers) = brokers(&image).filter(|brokers| *brokers != level_among)
            && move_some(&controller, &image).await
        {
            level_among = brokers;
        }
    }
}

fn is_enabled(image: &Image, settings: &Resolved) -> bool {
    let set = image.configs().value(&ConfigScope::Cluster, ENABLE);
    set.map_or_else(|| settings.boolean(ENABLE), |value| value.trim().eq_ignore_ascii_case("true"))
}

/// The brokers that are to have a share, unless one of them is away.
fn brokers(image: &Image) -> Option<Vec<NodeId>> {
    let brokers = image.nodes().iter().filter(|node| node.is_broker() && !node.draining);
    brokers.map(|node| node.is_active().then_some(node.id)).collect()
}

/// Begins as many moves as there is room for; true if every broker has its share already.
async fn move_some(controller: &Controller, image: &Image) -> bool {
    let moving = image.topics().iter().flat_map(Topic::partitions).filter(|(_, it)| it.is_reassigned()).count();
    let is_stuck = |it: &Reassignment| {
        let partition = image.topics().named(&it.topic).and_then(|topic| topic.partition(it.partition));
        partition.is_some_and(|partition| partition.is_reassigned())
    };
    // Those that are planned anew have taken their room already.
    let (mut partitions, new): (Vec<_>, Vec<_>) = plan(image, &Default::default()).into_iter().partition(is_stuck);
    let left = new.len();
    partitions.extend(new.into_iter().take(REASSIGNED_AT_ONCE.saturating_sub(moving)));
    if !partitions.is_empty() {
        info!(event = "partitions.rebalanced", moving, left, "partitions move, so that every broker has its share");
        let command = Command::AlterReassignments(AlterReassignments { partitions, keeps_replication_factor: true });
        // Whatever keeps it from being decided, the next look finds the same.
        if let Err(error) = controller.submit(command, own_origin("AutoRebalance")).await {
            warn!(event = "partitions.not_rebalanced", %error, "they stay where they are for now");
        }
    }
    left + moving == 0
}
