//! Groups the topics that have the same subscribers, so that the assignors can treat them together.

use std::collections::BTreeMap;

use super::spec::{GroupSpec, TopicIdPartition};
use crate::base::ids::{PartitionIndex, TopicId};

/// A set of topics that all have the same subscribers.
pub(super) struct TopicPool {
    /// The id and partition count of each topic.
    pub topics: Vec<(TopicId, usize)>,
    /// The indexes of the subscribed members, in ascending order.
    pub members: Vec<usize>,
}

impl TopicPool {
    pub fn build_all(spec: &GroupSpec<'_>) -> Vec<Self> {
        let mut members = vec![Vec::new(); spec.subscriptions.len()];
        for (member, subscriber) in spec.members.iter().enumerate() {
            members[subscriber.subscription].push(member);
        }
        let pools = topics_by_subscriptions(spec).into_iter().map(|(subscriptions, topics)| {
            let mut members: Vec<usize> =
                subscriptions.iter().flat_map(|index| members[*index].iter().copied()).collect();
            members.sort_unstable();
            Self { topics, members }
        });
        pools.filter(|pool| !pool.members.is_empty()).collect()
    }

    pub fn partitions(&self) -> impl Iterator<Item = TopicIdPartition> {
        self.topics.iter().flat_map(|(topic, count)| partition_range(*topic, 0..*count))
    }

    pub fn partition_count(&self) -> usize {
        self.topics.iter().map(|(_, count)| count).sum()
    }
}

pub(super) fn partition_range(
    topic: TopicId,
    indexes: std::ops::Range<usize>,
) -> impl Iterator<Item = TopicIdPartition> {
    indexes.map(move |index| TopicIdPartition { topic, partition: PartitionIndex(index as i32) })
}

/// Groups topics by which subscriptions include them. Each map key is a list of indexes into `spec.subscriptions`.
fn topics_by_subscriptions(spec: &GroupSpec<'_>) -> BTreeMap<Vec<usize>, Vec<(TopicId, usize)>> {
    let mut subscriptions: BTreeMap<TopicId, Vec<usize>> = BTreeMap::new();
    for (index, topics) in spec.subscriptions.iter().enumerate() {
        for topic in topics {
            subscriptions.entry(*topic).or_default().push(index);
        }
    }
    let mut topics: BTreeMap<Vec<usize>, Vec<(TopicId, usize)>> = BTreeMap::new();
    for (topic, indexes) in subscriptions {
        let count = spec.partition_counts.get(&topic).copied().unwrap_or(0);
        topics.entry(indexes).or_default().push((topic, count));
    }
    topics
}
