//! Tests that neither a lower replication factor nor a cancelled move removes the last healthy replica.

use super::world::World;
use crate::base::ids::{NodeId, PartitionIndex};
use crate::controller::{
    AlterConfigs, AlterPartition, AlterPartitions, AlterReassignments, Command, ConfigOperation, ConfigTarget,
    CreateTopics, IsrMember, NewTopic, Reassignment, ReplicaHealth, Reply, ReportHealth, plan_replication_factor,
};
use crate::metadata::partitions::{LeaderRecovery, Partition};
use crate::metadata::topics::Topic;

const INDEX: PartitionIndex = PartitionIndex(0);

/// Returns a cluster of four brokers, with a partition that needs both of its two replicas in sync.
fn cluster() -> World {
    let mut world = World::with_nodes(4);
    let topic = NewTopic { name: "orders".to_owned(), partitions: 1, replication_factor: 2, ..Default::default() };
    world.run_ok(Command::CreateTopics(CreateTopics { topics: vec![topic] }));
    let operations = vec![("min.insync.replicas".to_owned(), ConfigOperation::Set("2".to_owned()))];
    world.run_ok(Command::AlterConfigs(AlterConfigs::new(ConfigTarget::Topic("orders".to_owned()), operations)));
    world
}

fn topic(world: &World) -> &Topic {
    world.image.topics().named("orders").unwrap()
}

fn partition(world: &World) -> &Partition {
    topic(world).partition(INDEX).unwrap()
}

fn impair(world: &mut World, node: NodeId) {
    report_health(world, node, ReplicaHealth::Impaired);
}

fn report_health(world: &mut World, node: NodeId, health: ReplicaHealth) {
    let replicas = vec![(topic(world).id, INDEX)];
    let report = ReportHealth { node, epoch: world.epoch(node), health, replicas };
    world.run_ok(Command::ReportHealth(report));
}

fn propose_isr(world: &mut World, isr: &[NodeId]) {
    let state = partition(world).state;
    let leader = state.leader.unwrap();
    let change = AlterPartition {
        topic: topic(world).id,
        partition: INDEX,
        leader_epoch: state.leader_epoch,
        partition_epoch: state.partition_epoch,
        isr: isr.iter().map(|&node| IsrMember { node, epoch: world.epoch(node) }).collect(),
        recovery: LeaderRecovery::Recovered,
        flushed: false,
    };
    let request = AlterPartitions { leader, epoch: world.epoch(leader), partitions: vec![change] };
    world.run_ok(Command::AlterPartitions(request));
}

/// Requests a reassignment, or cancels one. Returns whether the controller has accepted the request.
fn reassign(world: &mut World, replicas: Option<Vec<NodeId>>) -> bool {
    let partitions = vec![Reassignment { topic: "orders".to_owned(), partition: INDEX, replicas }];
    let request = AlterReassignments { partitions, keeps_replication_factor: false, throttle: None };
    let reply = world.run_ok(Command::AlterReassignments(request));
    matches!(reply, Reply::PartitionOutcomes(outcomes) if outcomes[0].outcome.is_ok())
}

#[test]
fn a_lower_replication_factor_keeps_the_healthy_replica() {
    let mut world = cluster();
    let damaged = partition(&world).replicas[0];
    let healthy = partition(&world).replicas[1];
    impair(&mut world, damaged);
    assert_eq!(partition(&world).isr().count(), 2);

    let planned = plan_replication_factor(&world.image, topic(&world), 1).unwrap();
    assert_eq!(planned[0].replicas, Some(vec![healthy]));
    assert!(reassign(&mut world, Some(vec![damaged])));
    assert_eq!(partition(&world).replicas[..], [damaged, healthy]);
    assert!(reassign(&mut world, Some(vec![healthy])));
    assert_eq!(partition(&world).replicas[..], [healthy]);
}

#[test]
fn a_move_waits_until_a_remaining_replica_is_healthy() {
    let mut world = cluster();
    let stalled = partition(&world).replicas[0];
    let healthy = partition(&world).replicas[1];
    impair(&mut world, stalled);
    assert!(reassign(&mut world, Some(vec![stalled])));
    propose_isr(&mut world, &[stalled, healthy]);
    assert_eq!(partition(&world).replicas[..], [stalled, healthy]);

    report_health(&mut world, stalled, ReplicaHealth::Online);
    assert_eq!(partition(&world).replicas[..], [stalled]);
    assert_eq!(partition(&world).state.leader, Some(stalled));
}

#[test]
fn a_move_cannot_be_cancelled_if_only_its_new_replica_is_healthy() {
    let mut world = cluster();
    let old = partition(&world).replicas.to_vec();
    let new: Vec<NodeId> = (1..=4).map(NodeId).filter(|node| !old.contains(node)).collect();
    impair(&mut world, old[0]);
    impair(&mut world, old[1]);
    assert!(reassign(&mut world, Some(new.clone())));

    // Only one of the two new replicas catches up, so the move is not complete.
    propose_isr(&mut world, &[old[0], old[1], new[0]]);
    assert_eq!(partition(&world).isr().count(), 3);

    assert!(!reassign(&mut world, None));
}
