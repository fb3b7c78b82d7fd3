//! Counts of what changed in metadata, for metrics.

use crate::base::ids::NodeId;
use crate::metadata::partitions::{Partition, Recovery};
use crate::metadata::{Delta, Image};

/// Changes that this node has seen since it started.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ChangeCounts {
    /// Replicas that left the ISR of a partition that this node leads, and those that joined one.
    pub isr_shrinks: u64,
    pub isr_expands: u64,
    /// Counted only while this node was the active controller.
    pub unclean_elections: u64,
}

impl ChangeCounts {
    pub fn note(&mut self, me: NodeId, old: &Image, new: &Image, delta: &Delta) {
        let is_active = new.cluster().controller.is_some_and(|active| active.node == me);
        for (id, changed) in &delta.topics {
            let (Some(before), Some(now)) = (old.topics().get(*id), new.topics().get(*id)) else { continue };
            for index in &changed.partitions {
                let (Some(before), Some(now)) = (before.partition(*index), now.partition(*index)) else { continue };
                self.partition_changed(me, is_active, before, now);
            }
        }
    }

    fn partition_changed(&mut self, me: NodeId, is_active: bool, before: &Partition, now: &Partition) {
        // A move gives replicas other places in the list.
        let (then, today) = (before.rearranged(&now.replicas).state.isr, now.state.isr);
        if now.state.leader == Some(me) {
            self.isr_shrinks += then.without(today).len() as u64;
            self.isr_expands += today.without(then).len() as u64;
        }
        let is_elected = now.state.leader_epoch != before.state.leader_epoch && now.state.leader.is_some();
        if is_active && is_elected && now.state.recovery == Recovery::Recovering {
            self.unclean_elections += 1;
        }
    }
}
