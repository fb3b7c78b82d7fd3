//! Offers the readings of a checkpoint to code that follows rule M6 without being a mirror, such as a backup.

use std::collections::{BTreeMap, BTreeSet};

use super::brokers::{Boundary, SourceBrokers};
use super::groups::{GroupQuery, read_groups};
use crate::base::error::HintedError;
use crate::base::ids::{Offset, PartitionIndex, TopicId};
use crate::broker::CONSUMER_OFFSETS;
use crate::client::{KafkaCluster, TopicPartition};
use crate::kafka_wire::Text;
use crate::metadata::mirrors::NameFilter;
use crate::server::mirror::survey::NameMatcher;

/// The offsets that each consumer group has committed, with their metadata.
pub(crate) type CommittedOffsets = BTreeMap<Text, BTreeMap<(TopicId, PartitionIndex), (Offset, Text)>>;

/// One end of each partition's log.
type Boundaries = BTreeMap<(TopicId, PartitionIndex), Offset>;

/// A connection to every broker of a cluster, so that one with old metadata cannot cause an outdated reading.
pub(crate) struct ClusterReader {
    cluster: KafkaCluster,
    brokers: SourceBrokers,
}

impl ClusterReader {
    pub(crate) async fn connect(cluster: &KafkaCluster) -> Result<Self, HintedError> {
        let mut brokers = SourceBrokers::default();
        brokers.connect(cluster).await?;
        Ok(Self { cluster: cluster.clone(), brokers })
    }

    /// Reads the offsets in the named topics. Fails if a group in `known` seems to be gone only because it is moving.
    pub(crate) async fn read_committed(
        &self,
        names: &BTreeSet<Text>,
        known: &BTreeSet<Text>,
    ) -> Result<CommittedOffsets, HintedError> {
        let before = self.brokers.list_named(None, names).await?;
        let filter = NameMatcher::new(&NameFilter::default())?;

        // No ACL applies to a broker's own client, so no group is hidden from it.
        let query =
            GroupQuery { filter: &filter, topics: names, known, needs_complete_list: false, stable: Vec::new() };
        let groups = Box::pin(read_groups(&self.cluster, &self.brokers, &query)).await?;

        // No broker lists the groups of a partition without a leader, so they would be missing without any error.
        let mut listed = names.clone();
        listed.insert(Text::from(CONSUMER_OFFSETS.name));
        let after = self.brokers.list_named(None, &listed).await?;
        let mut coordinators = after.topics.get(CONSUMER_OFFSETS.name).into_iter().flat_map(|it| it.leaders.values());
        if coordinators.any(|leader| leader.node.is_none()) {
            return Err(HintedError::new(format!("a partition of {} has no leader", CONSUMER_OFFSETS.name)));
        }

        // Requests name topics, so an offset belongs to an id only if the name had that id throughout.
        let find_id = |name: &str| before.id_of(name).filter(|id| after.id_of(name) == Some(*id));
        let mut committed = CommittedOffsets::new();
        for (group, read) in groups.by_id.into_iter().filter(|(_, read)| !read.is_share_group) {
            for (partition, position) in read.offsets {
                let Some(id) = find_id(partition.topic.as_str()) else { continue };
                committed.entry(group.clone()).or_default().insert((id, partition.index), position);
            }
        }
        Ok(committed)
    }

    pub(crate) async fn read_starts(&self, names: &BTreeSet<Text>) -> Result<Boundaries, HintedError> {
        self.read_boundaries(names, Boundary::Start).await
    }

    /// Reads the high watermarks. They cover every record that was acknowledged before the call.
    pub(crate) async fn read_ends(&self, names: &BTreeSet<Text>) -> Result<Boundaries, HintedError> {
        self.read_boundaries(names, Boundary::End).await
    }

    async fn read_boundaries(&self, names: &BTreeSet<Text>, boundary: Boundary) -> Result<Boundaries, HintedError> {
        let layout = self.brokers.list_named(None, names).await?;
        let by_name = self.brokers.read_boundaries(&layout, names, boundary).await?;
        let with_id = |(partition, offset): (TopicPartition, Offset)| {
            Some(((layout.id_of(&partition.topic)?, partition.index), offset))
        };
        Ok(by_name.into_iter().filter_map(with_id).collect())
    }
}
