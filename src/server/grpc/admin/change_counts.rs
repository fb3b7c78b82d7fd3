//! Counts ISR changes and unclean leader elections for metrics, by comparing metadata images.

use crate::base::ids::NodeId;
use crate::metadata::partitions::{LeaderRecovery, Partition};
use crate::metadata::{Delta, Image};

/// Counts of the metadata changes that this node has observed since it started.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ChangeCounts {
    /// The number of replicas that left the ISR of a partition led by this node. `isr_expands` counts those that
    /// joined.
    pub isr_shrinks: u64,
    pub isr_expands: u64,
    /// The number of unclean leader elections while this node was the active controller.
    pub unclean_elections: u64,
}

impl ChangeCounts {
    pub fn record(&mut self, node_id: NodeId, old: &Image, new: &Image, delta: &Delta) {
        let is_active = new.cluster().controller.is_some_and(|active| active.node == node_id);
        for (id, changed) in &delta.topics {
            let (Some(before), Some(after)) = (old.topics().get(*id), new.topics().get(*id)) else { continue };
            for index in &changed.partitions {
                let (Some(before), Some(after)) = (before.partition(*index), after.partition(*index)) else { continue };
                self.record_partition(node_id, is_active, before, after);
            }
        }
    }

    fn record_partition(&mut self, node_id: NodeId, is_active: bool, before: &Partition, after: &Partition) {
        // ISR sets refer to positions in the replica list, which a reassignment can change.
        let (old_isr, new_isr) = (before.with_replicas(&after.replicas).state.isr, after.state.isr);
        if after.state.leader == Some(node_id) {
            self.isr_shrinks += old_isr.without(new_isr).len() as u64;
            self.isr_expands += new_isr.without(old_isr).len() as u64;
        }
        let is_elected = after.state.leader_epoch != before.state.leader_epoch && after.state.leader.is_some();
        if is_active && is_elected && after.state.recovery == LeaderRecovery::Recovering {
            self.unclean_elections += 1;
        }
    }
}
