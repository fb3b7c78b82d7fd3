//! Makes an assignment rack-aware, so that members can fetch from replicas in their own racks (KIP-881).
//!
//! Two members exchange partitions whenever that leaves more partitions with a member in one of their replicas' racks.
//! An exchange never changes how many partitions a member has, so balance takes precedence over locality.

use std::collections::{BTreeMap, BTreeSet};

use super::Assignor;
use super::pool::{TopicPool, partition_range};
use super::spec::{GroupSpec, TopicIdPartition};

/// A set of racks, with one bit for each of the first 64 racks of the members.
type Racks = u64;

/// The number of pairs of buckets that one assignment may compare. Groups in a few racks need less than a thousand.
const MAX_COMPARISONS: usize = 200_000;

/// Partitions that stay with one member. The `range` assignor keeps the same index of equally sized topics together.
struct Unit {
    owner: usize,
    partitions: Vec<TopicIdPartition>,
}

/// Exchangeable units, by the rack of their owner and the racks that have replicas of all their partitions.
type Buckets = BTreeMap<(Racks, Racks), Vec<Unit>>;

pub(super) fn improve_locality(
    assignor: Assignor,
    spec: &GroupSpec<'_>,
    pools: &[TopicPool],
    assigned: &mut [BTreeSet<TopicIdPartition>],
) {
    let names: BTreeSet<&str> = spec.members.iter().filter_map(|member| member.rack).collect();
    if names.is_empty() {
        return;
    }
    let bits: BTreeMap<&str, Racks> = names.into_iter().zip((0..Racks::BITS).map(|bit| 1 << bit)).collect();
    let to_racks = |name: &str| bits.get(name).copied().unwrap_or(0);
    let racks_of = |it: &TopicIdPartition| (spec.racks_of)(*it).into_iter().fold(0, |all, name| all | to_racks(name));

    // A member's rack is looked up once, and not for each partition, because the client chooses its length.
    let member_racks: Vec<Racks> = spec.members.iter().map(|member| member.rack.map_or(0, to_racks)).collect();
    let owners = assigned.iter().enumerate().flat_map(|(member, own)| own.iter().map(move |it| (*it, member)));
    let owners: BTreeMap<_, _> = owners.collect();
    let mut budget = MAX_COMPARISONS;
    assigned.iter_mut().for_each(BTreeSet::clear);
    for units in pools.iter().flat_map(|pool| exchangeable_units(assignor, pool)) {
        let mut buckets = Buckets::new();
        for partitions in units {
            let owner = owners[&partitions[0]];
            let replicas = partitions.iter().fold(Racks::MAX, |common, partition| common & racks_of(partition));
            let key = (member_racks[owner], replicas);
            buckets.entry(key).or_default().push(Unit { owner, partitions });
        }
        while exchange(&mut buckets, &mut budget).is_some() {}
        buckets.into_values().flatten().for_each(|unit| assigned[unit.owner].extend(unit.partitions));
    }
}

/// Splits a pool's partitions into lists of units. The units of one list have the same size.
fn exchangeable_units(assignor: Assignor, pool: &TopicPool) -> Vec<Vec<Vec<TopicIdPartition>>> {
    if assignor == Assignor::Uniform {
        return vec![pool.partitions().map(|partition| vec![partition]).collect()];
    }
    let mut by_count = BTreeMap::new();
    for (topic, count) in &pool.topics {
        let units = by_count.entry(*count).or_insert_with(|| vec![Vec::new(); *count]);
        units.iter_mut().zip(partition_range(*topic, 0..*count)).for_each(|(unit, partition)| unit.push(partition));
    }
    by_count.into_values().collect()
}

/// Exchanges the owners of units in two buckets. Returns `None` if no exchange helps, or the budget is used up.
fn exchange(buckets: &mut Buckets, budget: &mut usize) -> Option<()> {
    let is_local = |rack: Racks, replicas: Racks| u8::from(rack & replicas != 0);
    let remote = buckets.keys().filter(|(rack, replicas)| rack & replicas == 0 && *replicas != 0);
    let pairs = remote.flat_map(|one| buckets.keys().map(move |other| (*one, *other)));
    let (one, other) = pairs
        .take(*budget)
        .inspect(|_| *budget -= 1)
        .find(|(one, other)| is_local(other.0, one.1) + is_local(one.0, other.1) > is_local(other.0, other.1))?;
    let mut left = buckets.remove(&one)?;
    let mut right = buckets.remove(&other)?;
    let count = left.len().min(right.len());
    let mut to_right = left.split_off(left.len() - count);
    let mut to_left = right.split_off(right.len() - count);
    to_right.iter_mut().zip(&mut to_left).for_each(|(a, b)| std::mem::swap(&mut a.owner, &mut b.owner));
    let results = [(one, left), (other, right), ((other.0, one.1), to_right), ((one.0, other.1), to_left)];
    for (key, units) in results.into_iter().filter(|(_, units)| !units.is_empty()) {
        buckets.entry(key).or_default().extend(units);
    }
    Some(())
}
