//! Tests that rebalancing converges and copies few replicas when the plan is recomputed every few moves.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::world::{World, registration};
use crate::base::ids::{NodeId, PartitionIndex, TopicId, Uuid};
use crate::controller::{
    AlterPartition, AlterPartitions, AlterReassignments, Command, CreateTopics, IsrMember, NewTopic, Reassignment,
    plan, plan_with_sizes,
};
use crate::metadata::MetadataRecord;
use crate::metadata::partitions::{LeaderRecovery, Partition};

const PARTITIONS: usize = 60;

#[test]
fn rebalance_converges_with_any_batch_size() {
    for (before, after, replicas) in [(3, 4, 3), (3, 5, 3), (3, 6, 2), (2, 5, 1), (4, 5, 3)] {
        for at_once in [1, 7, 1_000] {
            let mut world = World::with_nodes(before);
            let (name, partitions) = ("orders".into(), PARTITIONS as i32);
            let topic = NewTopic { name, partitions, replication_factor: replicas, ..Default::default() };
            world.run_ok(Command::CreateTopics(CreateTopics { topics: vec![topic] }));
            (before + 1..=after).for_each(|node| world.join(registration(node), None));
            let copied = rebalance(&mut world, at_once);
            let share = PARTITIONS * replicas as usize / after as usize;
            let held: Vec<_> = (1..=after).map(|node| world.image.topics().hosted_by(NodeId(node)).count()).collect();
            let needed = share * (after - before) as usize;
            assert_eq!((held, copied), (vec![share; after as usize], needed), "{before} to {after}, {at_once} at once");
        }
    }
}

#[test]
fn a_new_broker_gets_its_share_of_every_topic() {
    let mut world = World::with_nodes(3);
    let topic =
        |name: &str| NewTopic { name: name.into(), partitions: 12, replication_factor: 3, ..Default::default() };
    let topics = ["a", "b", "c"].map(topic).into();
    world.run_ok(Command::CreateTopics(CreateTopics { topics }));
    world.join(registration(4), None);
    assert_eq!(rebalance(&mut world, 5), 27);
    for node in 1..=4 {
        let count = |name| world.image.topics().hosted_by(NodeId(node)).filter(|it| &*it.0.name == name).count();
        assert_eq!(["a", "b", "c"].map(count), [9; 3], "node {node}");
    }
}

#[test]
fn large_partitions_are_spread_without_changing_the_replica_counts() {
    // The first case has skew within one topic, and the second has skew between topics.
    for (topics, partitions, replication_factor) in [(1, 24, 2), (24, 1, 1)] {
        let mut world = World::with_nodes(4);
        let topic = |n| NewTopic { name: format!("t{n}"), partitions, replication_factor, ..Default::default() };
        let topics = (0..topics).map(topic).collect();
        world.run_ok(Command::CreateTopics(CreateTopics { topics }));
        rebalance(&mut world, 1_000);
        let mut sizes = BTreeMap::new();
        for topic in world.image.topics().iter() {
            for (index, partition) in topic.partitions() {
                sizes
                    .insert((topic.id, index), if partition.position(NodeId(1)).is_some() { 1 << 30 } else { 1 << 20 });
            }
        }
        let planned = |world: &World, sizes| plan_with_sizes(&world.image, &Default::default(), sizes);
        let small = sizes.iter().map(|(key, bytes)| (*key, bytes >> 6)).collect();
        assert_eq!(planned(&world, &small), [], "a small gain should not cause a move");

        for next in planned(&world, &sizes) {
            execute(&mut world, next);
        }
        let hosted = |node| world.image.topics().hosted_by(NodeId(node)).map(|it| sizes[&(it.0.id, it.1)]);
        let gib: Vec<u64> = (1..=4).map(|node| hosted(node).sum::<u64>() >> 30).collect();
        assert!(gib.iter().max().unwrap() - gib.iter().min().unwrap() <= 1, "{gib:?}");
        assert!((1..=4).all(|node| hosted(node).count() == 6 * replication_factor as usize));
        assert_eq!(planned(&world, &sizes), [], "the next plan should be empty");
    }
}

#[test]
fn a_large_balanced_cluster_is_planned_without_trying_each_broker_for_each_replica() {
    const BROKERS: i32 = 100;
    let mut world = World::with_nodes(BROKERS);
    for number in 1..=40_u8 {
        let partition = |index: i32| {
            let replicas = [0, 1, 2].map(|slot| NodeId(1 + (index + slot) % BROKERS));
            Partition { replicas: replicas.into(), state: Default::default() }
        };
        let topic = TopicId(Uuid([number; 16]));
        let partitions = (0..5 * BROKERS).map(partition).collect();
        let first = PartitionIndex(0);
        world.image.apply(world.index, &MetadataRecord::TopicCreated { topic, name: format!("t{number}") });
        world.image.apply(world.index, &MetadataRecord::PartitionsCreated { topic, first, partitions });
    }

    // The limit is generous. Trying each broker for each replica would take minutes.
    let started = Instant::now();
    assert_eq!(plan(&world.image, &Default::default()), []);
    assert!(started.elapsed() < Duration::from_secs(20), "planning took {:?}", started.elapsed());
}

/// Runs planned partition reassignments until none remain, and returns the number of replicas copied.
pub(super) fn rebalance(world: &mut World, at_once: usize) -> usize {
    let mut copied = 0;
    for _ in 0..3 * PARTITIONS {
        let planned = plan(&world.image, &Default::default());
        if planned.is_empty() {
            return copied;
        }
        // The moves that only reorder replicas are executed together, as the planner requires.
        let adds_replica = |next: &&Reassignment| {
            let partition = world.image.topics().named(&next.topic).unwrap().partition(next.partition).unwrap();
            next.replicas.iter().flatten().any(|node| partition.position(*node).is_none())
        };
        let count = if planned.iter().filter(adds_replica).count() > at_once { at_once } else { planned.len() };
        copied += planned.into_iter().take(count).map(|next| execute(world, next)).sum::<usize>();
    }
    panic!("rebalancing did not converge");
}

pub(super) fn execute(world: &mut World, next: Reassignment) -> usize {
    let (name, index) = (next.topic.clone(), next.partition);
    let request = AlterReassignments { partitions: vec![next], keeps_replication_factor: true, throttle: None };
    world.run_ok(Command::AlterReassignments(request));
    let topic = world.image.topics().named(&name).unwrap();
    let partition = topic.partition(index).unwrap();
    let (state, leader) = (partition.state, partition.state.leader.unwrap());
    let all_in_sync = AlterPartition {
        topic: topic.id,
        partition: index,
        leader_epoch: state.leader_epoch,
        partition_epoch: state.partition_epoch,
        isr: partition.replicas.iter().map(|node| IsrMember { node: *node, epoch: world.epoch(*node) }).collect(),
        recovery: LeaderRecovery::Recovered,
        flushed: false,
    };
    let request = AlterPartitions { leader, epoch: world.epoch(leader), partitions: vec![all_in_sync] };
    world.run_ok(Command::AlterPartitions(request));
    state.adding.len()
}
