//! The `uniform` assignor, which balances partitions across members while moving as few as possible.

use std::collections::{BTreeMap, BTreeSet};

use super::pool::TopicPool;
use super::spec::{GroupSpec, TopicIdPartition};

/// The maximum number of balancing passes over all pools (sets of topics with the same subscribers). One pass is enough
/// unless pools share members, in which case each pass roughly halves the imbalance.
const MAX_ROUNDS: usize = 16;

pub(super) fn assign(spec: &GroupSpec<'_>, pools: &[TopicPool]) -> Vec<BTreeSet<TopicIdPartition>> {
    let mut pools: Vec<&TopicPool> = pools.iter().collect();
    // Assign the pools with the most partitions per member first, because they are the most constrained.
    pools.sort_by_key(|pool| std::cmp::Reverse(pool.partition_count() / pool.members.len()));
    let mut owners = previous_owners(spec);
    let mut loads = vec![0; spec.members.len()];
    let mut builders: Vec<PoolBuilder<'_>> =
        pools.iter().map(|pool| PoolBuilder::new(pool, &mut owners, &mut loads)).collect();
    for builder in &mut builders {
        builder.assign_remaining(&mut loads);
    }
    for _ in 0..MAX_ROUNDS {
        let moved: usize = builders.iter_mut().map(|builder| builder.balance(&mut loads)).sum();
        if moved == 0 || builders.len() == 1 {
            break;
        }
    }
    merge(builders, spec.members.len())
}

/// Maps each partition to its previous owner, if that member is still subscribed to the topic.
fn previous_owners(spec: &GroupSpec<'_>) -> BTreeMap<TopicIdPartition, usize> {
    let mut owners = BTreeMap::new();
    for (member, subscriber) in spec.members.iter().enumerate() {
        let topics = &spec.subscriptions[subscriber.subscription];
        for partition in subscriber.partitions.iter().filter(|it| topics.contains(&it.topic)) {
            owners.entry(*partition).or_insert(member);
        }
    }
    owners
}

/// The assignment being built for one pool (a set of topics with the same subscribers). The `loads` argument of its
/// methods holds each member's partition count across all pools.
struct PoolBuilder<'a> {
    members: &'a [usize],
    assigned: BTreeMap<usize, Vec<TopicIdPartition>>,
    unassigned: Vec<TopicIdPartition>,
}

impl<'a> PoolBuilder<'a> {
    fn new(pool: &'a TopicPool, owners: &mut BTreeMap<TopicIdPartition, usize>, loads: &mut [usize]) -> Self {
        let mut builder = Self { members: &pool.members, assigned: BTreeMap::new(), unassigned: Vec::new() };
        for partition in pool.partitions() {
            match owners.remove(&partition) {
                Some(member) => builder.assign(partition, member, loads),
                None => builder.unassigned.push(partition),
            }
        }
        builder
    }

    fn assign(&mut self, partition: TopicIdPartition, member: usize, loads: &mut [usize]) {
        self.assigned.entry(member).or_default().push(partition);
        loads[member] += 1;
    }

    /// Assigns each unassigned partition to the member with the fewest partitions.
    fn assign_remaining(&mut self, loads: &mut [usize]) {
        let mut members: BTreeSet<(usize, usize)> =
            self.members.iter().map(|member| (loads[*member], *member)).collect();
        for partition in std::mem::take(&mut self.unassigned) {
            let Some((_, member)) = members.pop_first() else { return };
            self.assign(partition, member, loads);
            members.insert((loads[member], member));
        }
    }

    /// Moves partitions from the most to the least loaded member until their counts differ by at most one. Returns the
    /// number of partitions moved.
    fn balance(&mut self, loads: &mut [usize]) -> usize {
        let with_load = |member: &usize| (loads[*member], *member);
        let mut receivers: BTreeSet<(usize, usize)> = self.members.iter().map(with_load).collect();
        let mut donors: BTreeSet<(usize, usize)> = self.assigned.keys().map(with_load).collect();
        let mut moved = 0;
        while let (Some((most, donor)), Some((least, receiver))) = (donors.last().copied(), receivers.first().copied())
        {
            if most < least + 2 {
                break;
            }
            let Some(partition) = self.assigned.get_mut(&donor).and_then(Vec::pop) else {
                donors.pop_last();
                continue;
            };
            self.assign(partition, receiver, loads);
            loads[donor] -= 1;
            for members in [&mut donors, &mut receivers] {
                members.remove(&(most, donor));
                members.remove(&(least, receiver));
                members.extend([(most - 1, donor), (least + 1, receiver)]);
            }
            moved += 1;
        }
        moved
    }
}

fn merge(builders: Vec<PoolBuilder<'_>>, member_count: usize) -> Vec<BTreeSet<TopicIdPartition>> {
    let mut members = vec![Vec::new(); member_count];
    for (member, partitions) in builders.into_iter().flat_map(|builder| builder.assigned) {
        members[member].extend(partitions);
    }
    members.into_iter().map(BTreeSet::from_iter).collect()
}
