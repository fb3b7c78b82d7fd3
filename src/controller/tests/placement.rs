//! Tests that replicas are spread evenly across nodes and racks, and that a failed node's load is shared by the rest.

use super::world::{World, registration};
use crate::base::ids::NodeId;
use crate::controller::{Command, CreateTopics, NewTopic};
use crate::metadata::partitions::Partition;
use std::collections::{BTreeMap, BTreeSet};

/// Creates a cluster with the given number of nodes in each rack, and returns the partitions of a new topic.
fn place_topic(racks: &[(Option<&str>, i32)], partitions: i32, replication_factor: i16) -> (World, Vec<Partition>) {
    let mut world = World::with_nodes(0);
    let nodes = racks.iter().flat_map(|(rack, count)| (0..*count).map(move |_| rack));
    for (number, rack) in (1..).zip(nodes) {
        world
            .join(crate::metadata::nodes::Registration { rack: rack.map(str::to_owned), ..registration(number) }, None);
    }
    let topic = NewTopic { name: "t".into(), partitions, replication_factor, ..NewTopic::default() };
    world.run_ok(Command::CreateTopics(CreateTopics { topics: vec![topic] }));
    let topic = world.image.topics().named("t").expect("the topic should exist");
    let partitions = topic.partitions().map(|(_, partition)| partition.clone()).collect();
    (world, partitions)
}

fn counts(nodes: impl Iterator<Item = NodeId>) -> BTreeMap<NodeId, usize> {
    nodes.fold(BTreeMap::new(), |mut counts, node| {
        *counts.entry(node).or_default() += 1;
        counts
    })
}

fn spread(counts: &BTreeMap<NodeId, usize>) -> usize {
    counts.values().max().unwrap_or(&0) - counts.values().min().unwrap_or(&0)
}

#[test]
fn leaders_and_replicas_are_spread_evenly() {
    for nodes in 1..=9 {
        for factor in 1..=nodes.min(5) {
            let (_, partitions) = place_topic(&[(None, nodes)], nodes * nodes * 2, factor as i16);
            let leaders = counts(partitions.iter().map(|partition| partition.replicas[0]));
            let replicas = counts(partitions.iter().flat_map(|partition| partition.replicas.to_vec()));
            assert_eq!((leaders.len(), spread(&leaders)), (nodes as usize, 0), "{nodes} nodes, {factor} replicas");
            assert_eq!(spread(&replicas), 0, "{nodes} nodes, {factor} replicas: {replicas:?}");
        }
    }
}

#[test]
fn small_topics_spread_leaders_evenly() {
    for partitions in 1..30 {
        let (_, placed) = place_topic(&[(None, 5)], partitions, 3);
        let leaders = counts(placed.iter().map(|partition| partition.replicas[0]));
        assert!(leaders.values().max() <= Some(&(partitions as usize).div_ceil(5)), "{partitions}: {leaders:?}");
    }
}

#[test]
fn partitions_span_as_many_racks_as_possible() {
    let racks = [(Some("a"), 3), (Some("b"), 3), (Some("c"), 3)];
    let rack_of = |node: NodeId| (node.0 - 1) / 3;
    for factor in 1..=9 {
        let (_, partitions) = place_topic(&racks, 81, factor);
        let leaders = counts(partitions.iter().map(|partition| partition.replicas[0]));
        assert_eq!((leaders.len(), spread(&leaders)), (9, 0));
        for partition in &partitions {
            let distinct: BTreeSet<NodeId> = partition.replicas.iter().copied().collect();
            assert_eq!(distinct.len(), factor as usize, "duplicate replica: {partition:?}");
            let used: BTreeSet<i32> = partition.replicas.iter().map(|node| rack_of(*node)).collect();
            assert_eq!(used.len(), (factor as usize).min(3), "{partition:?}");
        }
    }
}

#[test]
fn uneven_racks_and_rackless_nodes_are_all_used() {
    let (_, partitions) = place_topic(&[(Some("a"), 4), (Some("b"), 1), (None, 2)], 140, 5);
    for partition in &partitions {
        let distinct: BTreeSet<NodeId> = partition.replicas.iter().copied().collect();
        assert_eq!(distinct.len(), 5, "duplicate replica: {partition:?}");
        assert!(distinct.contains(&NodeId(5)), "the only node in rack b should hold a replica: {partition:?}");
    }
    let leaders = counts(partitions.iter().map(|partition| partition.replicas[0]));
    assert_eq!(leaders.len(), 7);
}

#[test]
fn failed_node_load_is_shared_by_all_other_nodes() {
    let (mut world, before) = place_topic(&[(None, 6)], 360, 3);
    world.fence(1);
    let topic = world.image.topics().named("t").expect("the topic should exist");
    let after = topic.partitions().map(|(_, partition)| partition);
    let moved = before.iter().zip(after).filter(|(before, _)| before.state.leader == Some(NodeId(1)));
    let successors = counts(moved.filter_map(|(_, after)| after.state.leader));
    assert_eq!(successors.len(), 5, "{successors:?}");
    assert!(spread(&successors) <= 2, "{successors:?}");
}
