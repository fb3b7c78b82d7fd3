//! Selects partitions for automatic preferred leader election (`auto.leader.rebalance.enable`).
//!
//! Each leader change briefly interrupts clients, and another restart may follow soon. Leadership therefore moves only
//! when the preferred replica is in sync and none of the partition's brokers has registered recently.

use super::elections::registered_recently;
use crate::base::clock::WallMillis;
use crate::base::ids::{NodeId, PartitionIndex};
use crate::base::limits::MAX_ELECTIONS_PER_DECISION;
use crate::metadata::Image;
use crate::metadata::nodes::Node;
use crate::metadata::partitions::Partition;
use std::collections::BTreeSet;

/// Returns a limited number of partitions whose leadership should move back to the preferred replica.
pub fn find_imbalanced(image: &Image, now: WallMillis) -> Vec<(String, PartitionIndex)> {
    let nodes = |filter: &dyn Fn(&Node) -> bool| -> BTreeSet<NodeId> {
        image.nodes().iter().filter(|node| filter(node)).map(|node| node.id).collect()
    };
    let (favored, restarted) = (nodes(&Node::accepts_load), nodes(&|node| registered_recently(node, now)));
    let is_due = |partition: &Partition| {
        let preferred = partition.preferred_leader();
        partition.state.leader.is_some_and(|leader| leader != preferred)
            && partition.state.isr.contains(0)
            && favored.contains(&preferred)
            && !partition.replicas.iter().any(|node| restarted.contains(node))
    };
    let due = image.topics().iter_by_name().flat_map(|topic| {
        let due = topic.partitions().filter(|(_, partition)| is_due(partition));
        due.map(|(index, _)| (topic.name.to_string(), index))
    });
    due.take(MAX_ELECTIONS_PER_DECISION).collect()
}
