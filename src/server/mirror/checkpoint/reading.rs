//! Defines a checkpoint: what was read from the source, and the local topics for which it was read.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, MetadataIndex, NodeId, Offset, PartitionIndex, TopicId};
use crate::client::TopicPartition;
use crate::kafka_wire::Text;
use crate::metadata::Image;
use crate::metadata::mirrors::{Mirror, MirrorPhase, NameFilter};
use crate::partition::MirrorPosition;

/// One reading of the source. Partitions have the source's names.
#[derive(Clone, Debug)]
pub(super) struct Checkpoint {
    pub began_at: WallMillis,
    /// The index of the mark that the mirror had before the reading began.
    pub loss_index: Option<MetadataIndex>,
    pub scope: Scope,
    pub layout: Layout,
    /// A partition that was created during the reading has no start.
    pub starts: BTreeMap<TopicPartition, Offset>,
    pub ends: BTreeMap<TopicPartition, Offset>,
    pub groups: SourceGroups,
}

impl Checkpoint {
    pub(super) fn start_of(&self, partition: &TopicPartition) -> Offset {
        self.starts.get(partition).copied().unwrap_or_default()
    }

    /// Returns the source's partitions of a topic, with their end offsets.
    pub(super) fn ends_of(&self, name: &Text) -> impl Iterator<Item = (&TopicPartition, Offset)> + use<'_> {
        let first = TopicPartition::new(name, PartitionIndex(0));
        let last = TopicPartition::new(name, PartitionIndex(i32::MAX));
        self.ends.range(first..=last).map(|(partition, end)| (partition, *end))
    }
}

/// The position and the `skipped_to` that the leader of each local partition has reported.
pub(super) type Copies = BTreeMap<(TopicId, PartitionIndex), (MirrorPosition, Offset)>;

/// The topics and groups that a mirror copies. A checkpoint is void once this loses a topic, or a filter changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Scope {
    /// The existing topics in the phase `Copying`, by their local ids.
    pub topics: BTreeMap<TopicId, ScopeTopic>,
    filters: [NameFilter; 2],
}

/// The name and the id that a copied topic has at the source.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ScopeTopic {
    pub name: Text,
    pub source_id: TopicId,
}

impl Scope {
    pub(super) fn of(image: &Image, mirror: &Mirror) -> Self {
        let mut topics = BTreeMap::new();
        for (id, link) in image.mirrors().topics_of(mirror.id) {
            if link.phase == MirrorPhase::Copying && image.topics().get(id).is_some() {
                topics.insert(id, ScopeTopic { name: Text::from(&*link.source_name), source_id: link.source_id });
            }
        }
        Self { topics, filters: [mirror.spec.topics.clone(), mirror.spec.groups.clone()] }
    }

    /// Returns whether `later` differs at most by having more topics.
    pub(super) fn is_within(&self, later: &Self) -> bool {
        self.filters == later.filters && self.topics.iter().all(|(id, topic)| later.topics.get(id) == Some(topic))
    }

    pub(super) fn names(&self) -> BTreeSet<Text> {
        self.names_among(&[])
    }

    /// Returns the source's names for the chosen topics. See [`Self::among`].
    pub(super) fn names_among(&self, chosen: &[TopicId]) -> BTreeSet<Text> {
        self.among(chosen).into_iter().map(|(_, topic)| topic.name.clone()).collect()
    }

    /// Returns those of the `chosen` topics that are being copied, or all if none is chosen.
    pub(super) fn among(&self, chosen: &[TopicId]) -> Vec<(TopicId, &ScopeTopic)> {
        let chosen: BTreeSet<&TopicId> = chosen.iter().collect();
        let topics = self.topics.iter().filter(|(id, _)| chosen.is_empty() || chosen.contains(id));
        topics.map(|(id, topic)| (*id, topic)).collect()
    }

    /// Returns a topic that has appeared, disappeared or changed its id between two listings.
    pub(super) fn find_replaced(&self, earlier: &Layout, later: &Layout) -> Option<&Text> {
        self.topics.values().map(|topic| &topic.name).find(|name| earlier.id_of(name) != later.id_of(name))
    }
}

/// The newest state of the source's topics that any of its brokers knows.
#[derive(Clone, Default, Debug)]
pub(super) struct Layout {
    pub topics: BTreeMap<Text, ListedTopic>,
    /// The requested topics that the mirror's user may not describe.
    pub hidden: BTreeSet<Text>,
}

#[derive(Clone, Debug)]
pub(super) struct ListedTopic {
    pub id: TopicId,
    pub leaders: BTreeMap<PartitionIndex, Leader>,
}

/// The leader of a source's partition. A greater value is a newer one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Leader {
    pub epoch: LeaderEpoch,
    pub node: Option<NodeId>,
}

impl Layout {
    pub(super) fn id_of(&self, name: &str) -> Option<TopicId> {
        self.topics.get(name).map(|topic| topic.id)
    }

    pub(super) fn leader_of(&self, partition: &TopicPartition) -> Option<Leader> {
        self.topics.get(&partition.topic)?.leaders.get(&partition.index).copied()
    }

    /// Returns the partitions of those of the named topics that exist.
    pub(super) fn partitions_of(&self, names: &BTreeSet<Text>) -> Vec<(Text, Vec<i32>)> {
        let topics = names.iter().filter_map(|name| self.topics.get_key_value(name));
        topics.map(|(name, topic)| (name.clone(), topic.leaders.keys().map(|index| index.0).collect())).collect()
    }
}

/// The claim that a partition's log still equals, below `end`, the log that its leader had in `epoch`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Prefix {
    pub partition: TopicPartition,
    pub epoch: LeaderEpoch,
    pub end: Offset,
}

/// The source's groups that match the mirror's filter.
#[derive(Clone, Default, Debug)]
pub(super) struct SourceGroups {
    /// The groups that have offsets in the mirror's topics.
    pub by_id: BTreeMap<Text, SourceGroup>,
    /// The groups whose offsets the source does not reveal, with the reasons.
    pub unreadable: BTreeMap<Text, &'static str>,
    /// The reason, with a remedy, why the source may have omitted further groups from its list.
    pub hidden: Option<&'static str>,
}

#[derive(Clone, Default, Debug)]
pub(super) struct SourceGroup {
    pub is_share_group: bool,
    pub has_members: bool,
    /// The committed offsets with their metadata, or the start offsets of a share group.
    pub offsets: BTreeMap<TopicPartition, (Offset, Text)>,
    /// The partitions in which an open transaction has an offset. Only the check of a promotion looks for them.
    pub unstable: BTreeSet<TopicPartition>,
}
