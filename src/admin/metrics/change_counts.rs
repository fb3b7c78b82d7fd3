//! Counts metadata changes for metrics.

use std::sync::Arc;

use tokio::sync::watch;

use crate::admin::findings::RecentElections;
use crate::admin::unclean::is_unclean_election;
use crate::base::World;
use crate::base::ids::NodeId;
use crate::base::sync::Mutex;
use crate::broker::Broker;
use crate::metadata::partitions::Partition;
use crate::metadata::{Delta, Image};

/// Compares consecutive metadata images, and counts the changes. Clones share the counts.
#[derive(Clone, Default)]
pub(crate) struct ChangeCounter(Arc<Mutex<ChangeCounts>>);

impl ChangeCounter {
    pub fn counts(&self) -> ChangeCounts {
        *self.0.lock()
    }

    /// Counts the changes that `node` observes, and notes unclean elections, until `images` is closed.
    pub async fn run(
        self,
        node: NodeId,
        broker: Option<Broker>,
        mut images: watch::Receiver<Arc<Image>>,
        (elections, world): (RecentElections, World),
    ) {
        let mut old = Arc::clone(&images.borrow_and_update());
        while images.changed().await.is_ok() {
            let new = Arc::clone(&images.borrow_and_update());
            if broker.as_ref().is_none_or(|broker| has_caught_up(broker, &old)) {
                let delta = Delta::between(&old, &new);
                self.0.lock().record(node, &old, &new, &delta);
                elections.record(world.clock.now(), &old, &new, &delta);
            }
            old = new;
        }
    }
}

/// Returns whether the broker has replayed the metadata log up to its own registration. Counting starts then.
fn has_caught_up(broker: &Broker, image: &Image) -> bool {
    let registered = image.nodes().get(broker.node()).map(|node| node.epoch);
    registered.is_some() && registered == broker.epoch()
}

/// Counts of the metadata changes that this node has observed since it started.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ChangeCounts {
    /// The number of replicas removed from the ISRs of partitions that this node leads.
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
        // An ISR is a set of positions in the replica list. Map the old ISR to the new list, in case it was reassigned.
        let old_isr = before.with_replicas(&after.replicas).state.isr;
        let new_isr = after.state.isr;
        if after.state.leader == Some(node_id) {
            self.isr_shrinks += old_isr.without(new_isr).len() as u64;
            self.isr_expands += new_isr.without(old_isr).len() as u64;
        }
        if is_active && is_unclean_election(before, after) {
            self.unclean_elections += 1;
        }
    }
}
