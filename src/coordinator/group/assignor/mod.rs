//! Server-side assignors, which compute the target assignment of a consumer group (KIP-848).
//!
//! Assignors identify members and subscriptions by list index. Topics with the same set of subscribers are assigned
//! together as a [`TopicPool`], so a group whose members all have the same subscription has one pool.
//!
//! Racks are ignored, as they are by the assignors of Kafka 4.3.

mod range;
mod spec;
mod uniform;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use crate::base::ids::{PartitionIndex, TopicId};

pub use spec::{GroupSpec, MemberSpec, TopicIdPartition};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Assignor {
    /// Spreads partitions as evenly as the subscriptions allow, while moving as few partitions as possible.
    Uniform,
    /// Gives each member a contiguous range of every topic, so co-partitioned topics stay on the same member.
    Range,
}

impl Assignor {
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Uniform, Self::Range].into_iter().find(|assignor| assignor.name() == name)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    /// Returns the partitions assigned to each member, in the order of `spec.members`.
    pub fn assign(self, spec: &GroupSpec<'_>) -> Vec<BTreeSet<TopicIdPartition>> {
        let pools = TopicPool::build_all(spec);
        match self {
            Self::Uniform => uniform::assign(spec, pools),
            Self::Range => range::assign(spec, &pools),
        }
    }
}

/// A set of topics that all have the same subscribers.
struct TopicPool {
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

fn partition_range(topic: TopicId, indexes: std::ops::Range<usize>) -> impl Iterator<Item = TopicIdPartition> {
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
