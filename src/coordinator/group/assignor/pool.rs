//! Groups the topics that have the same subscribers, so that the assignors can treat them together.

use std::collections::BTreeMap;

use super::spec::{GroupSpec, TopicIdPartition};
use crate::base::ids::{PartitionIndex, TopicId};

/// The most subscribers that all pools together list in full. The assignors visit each of them several times, and a few
/// overlapping subscriptions can split the topics of a large group into thousands of pools.
const MAX_POOL_MEMBERS: usize = 250_000;

/// A set of topics that all have the same subscribers.
pub(super) struct TopicPool {
    /// The id and partition count of each topic.
    pub topics: Vec<(TopicId, usize)>,
    /// The indexes of the subscribed members, in ascending order. Beyond `MAX_POOL_MEMBERS`, these are only about as
    /// many as the pool has partitions.
    pub members: Vec<usize>,
}

impl TopicPool {
    pub fn build_all(spec: &GroupSpec<'_>) -> Vec<Self> {
        let mut members = vec![Vec::new(); spec.subscriptions.len()];
        for (member, subscriber) in spec.members.iter().enumerate() {
            members[subscriber.subscription].push(member);
        }
        let grouped = topics_by_subscriptions(spec);
        let total: usize = grouped.keys().flatten().map(|index| members[*index].len()).sum();

        // If a pool takes only some members of a subscription, the next pool continues after them, so that the
        // partitions are still spread over all members.
        let mut taken = vec![0_usize; members.len()];
        let pools = grouped.into_iter().map(|(subscriptions, topics)| {
            let mut pool = Self { topics, members: Vec::new() };
            let is_limited = total > MAX_POOL_MEMBERS;
            let limit = if is_limited { pool.partition_count().div_ceil(subscriptions.len()) } else { usize::MAX };
            for index in subscriptions {
                let subscribers: &[usize] = &members[index];
                for _ in 0..subscribers.len().min(limit) {
                    pool.members.push(subscribers[taken[index] % subscribers.len()]);
                    taken[index] += 1;
                }
            }
            pool.members.sort_unstable();
            pool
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::base::ids::Uuid;
    use crate::coordinator::group::assignor::{Assignor, MemberSpec};

    #[test]
    fn many_pools_do_not_each_list_all_members() {
        // Subscription `n` has the topics in whose number bit `n` is set. The last has all topics and 1,000 members.
        let id = |number: u128| TopicId(Uuid(number.to_be_bytes()));
        let topics_with_bit = |bit: usize| (1_024_u128..2_048).filter(move |number| (*number >> bit) % 2 == 1).map(id);
        let no_partitions = BTreeSet::new();
        let members = (0..1_010_usize).map(|member| MemberSpec {
            subscription: member.min(10),
            instance_id: None,
            rack: None,
            partitions: &no_partitions,
        });
        let spec = GroupSpec {
            members: members.collect(),
            subscriptions: (0..=10).map(|bit| topics_with_bit(bit).collect()).collect(),
            partition_counts: topics_with_bit(10).map(|topic| (topic, 2)).collect(),
            racks_of: Box::new(|_| Vec::new()),
        };
        let listed: Vec<usize> = TopicPool::build_all(&spec).into_iter().flat_map(|pool| pool.members).collect();
        assert!(listed.len() < 10_000, "the pools list {} members", listed.len());
        assert_eq!(listed.iter().collect::<BTreeSet<_>>().len(), 1_010);

        for assignor in [Assignor::Uniform, Assignor::Range] {
            let assigned = assignor.assign(&spec);
            assert_eq!(assigned.iter().flatten().count(), 2_048);
            assert_eq!(assigned.iter().flatten().collect::<BTreeSet<_>>().len(), 2_048);
            for (member, partitions) in spec.members.iter().zip(&assigned) {
                let topics = &spec.subscriptions[member.subscription];
                assert!(partitions.iter().all(|partition| topics.contains(&partition.topic)));
            }
        }
    }
}
