//! Resumes partitions after the metadata was recovered from a minority or restored from a backup.
//!
//! Such metadata may be older than the logs, so neither its ISRs nor its assignments can be trusted. No leader is
//! elected until every registered broker is active, and has therefore reported its stray replicas. A broker that holds
//! a stray replica of a partition is added to that partition. The most complete replica then leads (`elections.rs`).

use super::draft::{Changes, Draft};
use super::elections::{ChangePlan, Election, Elector};
use crate::base::ids::{NodeId, PartitionIndex, TopicId};
use crate::metadata::Image;
use crate::metadata::partitions::{MAX_REPLICAS, Partition};

/// Returns the inactive brokers, which must be started or removed before partitions can resume after a recovery.
pub fn awaited_brokers(image: &Image) -> impl Iterator<Item = NodeId> {
    image.nodes().iter().filter(|node| node.is_broker() && !node.is_active()).map(|node| node.id)
}

/// Retries the election for each partition that awaits recovery. Call this after unfencing or removing a broker.
pub(super) fn resume(draft: &mut Draft<'_>) {
    if !draft.env.recovery.has_happened() {
        return;
    }
    let mut changes = Changes::default();
    for topic in draft.image().topics().iter() {
        let elector = Elector::new(draft, topic.id);
        for (index, partition) in topic.partitions().filter(|(_, partition)| partition.awaits_recovery()) {
            match with_stray_replicas(draft.image(), topic.id, index, partition) {
                Some(extended) => changes.replace(topic.id, index, partition, extended),
                None => elector.update(&mut changes, index, partition, &ChangePlan::new(partition, Election::Keep)),
            }
        }
    }
    draft.record_changes(changes);
}

/// Adds active brokers with a stray replica of the partition to its replica list and ELR, or returns `None` if there
/// are none. Such replicas come from reassignments that the recovered metadata has lost.
fn with_stray_replicas(image: &Image, id: TopicId, index: PartitionIndex, partition: &Partition) -> Option<Partition> {
    let holders = image.nodes().iter().filter(|node| {
        let has_stray = node.strays.get(&id).is_some_and(|stray| stray.partitions.contains_key(&index));
        has_stray && node.is_active() && partition.position(node.id).is_none()
    });
    let replicas = partition.replicas.iter().copied().chain(holders.map(|node| node.id));
    let replicas: Vec<NodeId> = replicas.take(MAX_REPLICAS).collect();
    (replicas.len() > partition.replicas.len()).then(|| {
        let mut extended = partition.with_replicas(&replicas);
        extended.state.elr = extended.state.elr.with(extended.all().without(partition.all()));
        extended.state.partition_epoch = extended.state.partition_epoch.next();
        extended
    })
}

/// Raises the leader epoch of new partitions above the recovery epoch. The lost metadata may have had partitions with
/// the same indexes, and their records must not be mistaken for new ones.
pub(super) fn skip_lost_epochs(draft: &Draft<'_>, partitions: &mut [Partition]) {
    let first_epoch = draft.env.recovery.epoch().next();
    for state in partitions.iter_mut().map(|partition| &mut partition.state) {
        if draft.env.recovery.has_happened() && state.leader_epoch < first_epoch {
            (state.leader_epoch, state.unclean_epoch) = (first_epoch, Some(first_epoch));
        }
    }
}
