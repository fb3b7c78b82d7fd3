//! Deleted topics that can still be restored.
//!
//! ```text
//!            TopicSoftDeleted              TopicPurged
//!   topic ───────────────────────► deleted ───────────► tombstone (brokers delete the files)
//!         ◄───────────────────────
//!            TopicRestored
//! ```
//!
//! A deleted topic is not among the image's topics, so clients cannot see it and its name is free. Its id has no
//! tombstone yet, so brokers keep its files. `controller/deleted_topics.rs` makes the decisions.
//!
//! Two records change a deleted topic. `DeletedTopicRenamed` precedes a restore under another name, in the same batch.
//! `DeletedCopiesDropped` orders one broker to delete some of its copies, because its disk is low on space.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::OrdMap;

use super::configs::{self, ConfigScope};
use super::hash::{Digest, DigestKind, StateHash};
use super::nodes::Nodes;
use super::partitions::{Partition, ReplicaSet};
use super::topics::{Topic, partition_digest};
use crate::base::clock::WallMillis;
use crate::base::ids::{NodeId, PartitionIndex, TopicId};
use crate::base::ledger::Owner;

/// The time and order of a topic's deletion, and the end of its grace period.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Deletion {
    /// Orders the deleted topics without relying on a clock. A later deletion has a higher number.
    pub sequence: u64,
    pub deleted_at: WallMillis,
    pub expires_at: WallMillis,
    /// The principal that deleted the topic, against whose limits on restorable topics it counts.
    pub deleter: Owner,
    /// Whether another topic has been restored under the topic's name since. Restoring this one in its place would undo
    /// that restore.
    pub predates_restore: bool,
}

/// A deleted topic whose files the brokers still keep.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RestorableTopic {
    pub topic: Arc<Topic>,
    pub configs: Arc<BTreeMap<String, String>>,
    pub deletion: Deletion,
    /// The copies that their brokers have been ordered to delete.
    pub dropped: Arc<BTreeSet<(NodeId, PartitionIndex)>>,
}

impl RestorableTopic {
    pub(crate) fn is_dropped(&self, node: NodeId, index: PartitionIndex) -> bool {
        self.dropped.contains(&(node, index))
    }

    /// Returns the replicas of a partition that have received all committed records, and have not been dropped.
    pub(crate) fn complete_replicas(&self, index: PartitionIndex, partition: &Partition) -> ReplicaSet {
        let complete = partition.state.isr.with(partition.state.elr);
        let dropped = partition.members(complete).filter(|node| self.is_dropped(*node, index));
        dropped.fold(complete, |rest, node| rest.without(partition.only(node)))
    }

    /// Returns the nodes that have a complete copy of a partition. A node that has been removed from the cluster does
    /// not bring its copy back.
    fn holders(&self, nodes: &Nodes, index: PartitionIndex, partition: &Partition) -> impl Iterator<Item = NodeId> {
        partition.members(self.complete_replicas(index, partition)).filter(move |node| nodes.get(*node).is_some())
    }

    /// Returns whether a holder's copies allow another node to leave. They do not if the holder is leaving too, or if
    /// it has started with a new or outdated disk since the deletion, because deleted topics are not rebuilt.
    fn is_safe_on(&self, nodes: &Nodes, holder: NodeId) -> bool {
        nodes.get(holder).is_some_and(|node| {
            // Both numbers are indexes in the metadata log.
            let has_lost_disk = node.disk_lost_in.is_some_and(|epoch| epoch.0 > self.deletion.sequence as i64);
            !node.awaits_readmission && !has_lost_disk
        })
    }

    /// Returns the partitions of which no complete copy is left, in order.
    pub fn lost_partitions(&self, nodes: &Nodes) -> Vec<PartitionIndex> {
        let lost = self.topic.partitions().filter(|(index, it)| self.holders(nodes, *index, it).next().is_none());
        lost.map(|(index, _)| index).collect()
    }

    /// Adds this topic to `hash`, or removes it if it was added before.
    pub(super) fn toggle(&self, hash: &mut StateHash) {
        let id = self.topic.id;
        let Deletion { sequence, deleted_at, expires_at, ref deleter, predates_restore } = self.deletion;
        let digest = Digest::new(DigestKind::Deletion).bytes(&id.0.0).word(sequence);
        let digest = digest.bytes(deleter.as_str().as_bytes());
        hash.toggle(digest.word(deleted_at.0 as u64).word(expires_at.0 as u64));
        hash.toggle(self.topic.digest());
        if predates_restore {
            hash.toggle(Digest::new(DigestKind::Deletion).bytes(&id.0.0));
        }
        for (node, index) in self.dropped.iter() {
            hash.toggle(Digest::new(DigestKind::Deletion).bytes(&id.0.0).pair(node.0 as u32, index.0 as u32));
        }
        for (index, partition) in self.topic.partitions() {
            hash.toggle(partition_digest(id, index, partition));
        }
        for (key, value) in self.configs.iter() {
            hash.toggle(configs::digest(&ConfigScope::Topic(id), key, value));
        }
    }
}

/// All deleted topics that have not been purged.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct RestorableTopics(pub(super) OrdMap<TopicId, RestorableTopic>);

impl RestorableTopics {
    pub fn get(&self, id: TopicId) -> Option<&RestorableTopic> {
        self.0.get(&id)
    }

    /// Counts the partitions of which `node` has a complete copy, and no other node can be relied on to keep one.
    pub(crate) fn count_sole_copies(&self, nodes: &Nodes, node: NodeId) -> u64 {
        let mut count = 0;
        for deleted in self.iter() {
            for (index, partition) in deleted.topic.partitions() {
                let holders = || deleted.holders(nodes, index, partition);
                let is_kept_elsewhere = holders().any(|other| other != node && deleted.is_safe_on(nodes, other));
                count += u64::from(!is_kept_elsewhere && holders().any(|holder| holder == node));
            }
        }
        count
    }

    /// Returns the topics, ordered by id.
    pub fn iter(&self) -> impl Iterator<Item = &RestorableTopic> {
        self.0.values()
    }

    /// Returns the topics that had this name. A name can be used and deleted several times.
    pub fn named(&self, name: &str) -> impl Iterator<Item = &RestorableTopic> {
        self.iter().filter(move |it| &*it.topic.name == name)
    }

    /// Returns the topics in the order in which they were deleted.
    pub fn oldest_first(&self) -> Vec<&RestorableTopic> {
        let mut all: Vec<_> = self.iter().collect();
        all.sort_unstable_by_key(|it| it.deletion.sequence);
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::{MetadataIndex, Uuid};
    use crate::metadata::{Image, MetadataRecord, snapshot};

    #[test]
    fn a_restore_marks_the_other_deleted_topics_with_its_name_even_in_a_snapshot() {
        let mut image = Image::default();
        let id = |number: u8| TopicId(Uuid([number; 16]));
        for (number, name) in [(1, "orders"), (2, "orders"), (3, "bills")] {
            let topic = id(number);
            let at = WallMillis(0);
            let deletion = Deletion {
                sequence: 1,
                deleted_at: at,
                expires_at: at,
                deleter: Owner::CLUSTER,
                predates_restore: false,
            };
            image.apply(MetadataIndex(1), &MetadataRecord::TopicCreated { topic, name: name.into() });
            image.apply(MetadataIndex(1), &MetadataRecord::TopicSoftDeleted { topic, deletion });
        }
        image.apply(MetadataIndex(1), &MetadataRecord::TopicRestored { topic: id(1), changes: Vec::new() });

        let marks: Vec<bool> = image.restorable().iter().map(|it| it.deletion.predates_restore).collect();
        assert_eq!(marks, [true, false]);
        let rebuilt = snapshot::rebuild(image.applied(), image.hash(), snapshot::records(&image)).unwrap();
        assert_eq!(rebuilt.restorable(), image.restorable());
    }
}
