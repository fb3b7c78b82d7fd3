//! Tests the balance and stickiness of the `uniform` and `range` assignors.

use std::collections::{BTreeMap, BTreeSet};

use super::{Assignor, GroupSpec, MemberSpec, TopicIdPartition};
use crate::base::ids::{TopicId, Uuid};

type Assignments = Vec<BTreeSet<TopicIdPartition>>;

fn topic(number: u16) -> TopicId {
    let mut id = [0; 16];
    id[..2].copy_from_slice(&number.to_be_bytes());
    TopicId(Uuid(id))
}

/// Runs `assignor`. Topic `n` has `counts[n]` partitions, and member `m` subscribes to `subscribed[m]`.
fn assign(assignor: Assignor, counts: &[usize], subscribed: &[&[u16]], previous: &Assignments) -> Assignments {
    let none = BTreeSet::new();
    let distinct: BTreeSet<&[u16]> = subscribed.iter().copied().collect();
    let index_of = |topics: &[u16]| distinct.iter().position(|it| *it == topics).unwrap();
    let member = |(index, topics): (usize, &&[u16])| MemberSpec {
        subscription: index_of(topics),
        instance_id: None,
        rack: None,
        partitions: previous.get(index).unwrap_or(&none),
    };
    assignor.assign(&GroupSpec {
        members: subscribed.iter().enumerate().map(member).collect(),
        subscriptions: distinct.iter().map(|topics| topics.iter().map(|it| topic(*it)).collect()).collect(),
        partition_counts: counts.iter().enumerate().map(|(number, count)| (topic(number as u16), *count)).collect(),
        racks_of: Box::new(|_| Vec::new()),
    })
}

fn loads(assigned: &Assignments) -> Vec<usize> {
    assigned.iter().map(BTreeSet::len).collect()
}

fn count_moved(before: &Assignments, after: &Assignments) -> usize {
    after.iter().zip(before).map(|(after, before)| after.difference(before).count()).sum()
}

#[test]
fn uniform_is_balanced_over_all_topics() {
    let assigned = assign(Assignor::Uniform, &[3, 3, 1], &[&[0, 1, 2][..]; 3], &Vec::new());
    assert_eq!(loads(&assigned), [3, 2, 2]);
}

#[test]
fn uniform_moves_as_few_partitions_as_possible() {
    let all: &[u16] = &[0];
    let two = assign(Assignor::Uniform, &[10], &[all; 2], &Vec::new());
    let three = assign(Assignor::Uniform, &[10], &[all; 3], &two);
    assert_eq!(loads(&three), [4, 3, 3]);
    assert_eq!(count_moved(&two, &three), 0, "the first two members must not gain partitions");
    let two_again = assign(Assignor::Uniform, &[10], &[all; 2], &three[..2].to_vec());
    assert_eq!((loads(&two_again), count_moved(&three, &two_again)), (vec![5, 5], 3));
    assert_eq!(assign(Assignor::Uniform, &[10], &[all; 2], &two_again), two_again);
}

#[test]
fn uniform_balances_different_subscriptions() {
    let assigned = assign(Assignor::Uniform, &[6, 6], &[&[0], &[0, 1], &[1]], &Vec::new());
    assert_eq!(loads(&assigned), [4, 4, 4]);
    let skewed = assign(Assignor::Uniform, &[9, 2], &[&[0], &[0, 1], &[1]], &Vec::new());
    assert_eq!(loads(&skewed), [5, 4, 2]);
}

#[test]
fn range_assigns_the_same_contiguous_range_of_equal_sized_topics() {
    let assigned = assign(Assignor::Range, &[5, 5, 1], &[&[0, 1, 2][..]; 2], &Vec::new());
    let partitions = |member: usize| assigned[member].iter().map(|it| it.partition.0).collect::<Vec<_>>();
    assert_eq!(partitions(0), [0, 1, 2, 0, 1, 2, 0]);
    assert_eq!(partitions(1), [3, 4, 3, 4]);
}

#[test]
fn range_assigns_static_members_first() {
    let (none, subscriptions) = (BTreeSet::new(), vec![BTreeSet::from([topic(0)])]);
    let member = |instance_id| MemberSpec { subscription: 0, instance_id, rack: None, partitions: &none };
    let members = vec![member(None), member(Some("b")), member(Some("a"))];
    let partition_counts = BTreeMap::from([(topic(0), 2)]);
    let racks_of = Box::new(|_| Vec::new());
    let assigned = Assignor::Range.assign(&GroupSpec { members, subscriptions, partition_counts, racks_of });
    assert_eq!(loads(&assigned), [0, 1, 1]);
    assert_eq!(assigned[2].first().unwrap().partition.0, 0);
}

#[test]
fn large_group_is_assigned_every_partition() {
    let (topics, members): (Vec<u16>, usize) = ((0..100).collect(), 500);
    let subscribed = vec![&topics[..]; members];
    for assignor in [Assignor::Uniform, Assignor::Range] {
        let assigned = assign(assignor, &[50; 100], &subscribed, &Vec::new());
        assert_eq!(loads(&assigned).iter().sum::<usize>(), 5_000, "{assignor:?}");
    }
}

#[test]
fn members_get_the_partitions_in_their_racks_and_stay_balanced() {
    const RACKS: [&str; 3] = ["a", "b", "c"];
    let rack_of = |it: TopicIdPartition| RACKS[(it.partition.0 as usize + 1) % 3];
    let assign = |assignor: Assignor, racks: &[Option<&str>], previous: &Assignments| {
        let members = racks.iter().zip(previous);
        assignor.assign(&GroupSpec {
            members: members
                .map(|(rack, partitions)| MemberSpec { subscription: 0, instance_id: None, rack: *rack, partitions })
                .collect(),
            subscriptions: vec![[topic(0), topic(1)].into()],
            partition_counts: [(topic(0), 12), (topic(1), 12)].into(),
            racks_of: Box::new(|partition| vec![rack_of(partition), "elsewhere"]),
        })
    };
    for assignor in [Assignor::Uniform, Assignor::Range] {
        let racks = ["a", "b", "c", "a", "b", "c"].map(Some);
        let assigned = assign(assignor, &racks, &vec![BTreeSet::new(); 6]);
        assert_eq!(loads(&assigned), [4; 6]);
        for (partitions, rack) in assigned.iter().zip(racks) {
            assert!(partitions.iter().all(|it| Some(rack_of(*it)) == rack), "{assignor:?}: {assigned:?}");
            let indexes: BTreeSet<_> = partitions.iter().map(|it| it.partition).collect();
            assert!(assignor == Assignor::Uniform || indexes.len() == 2, "co-partitioned topics were separated");
        }
        assert_eq!(assign(assignor, &racks, &assigned), assigned, "{assignor:?} should be stable");

        let skewed = assign(assignor, &[Some("a"), None], &vec![BTreeSet::new(); 2]);
        assert_eq!(loads(&skewed), [12, 12], "balance is more important than locality");
        assert_eq!(skewed[0].iter().filter(|it| rack_of(**it) == "a").count(), 8, "{assignor:?}");
    }
}
