//! Tests the plans for rebalancing, draining and changing the replication factor on random clusters, racks and topics.

use std::collections::BTreeSet;

use super::plans::{execute, rebalance};
use super::world::{World, registration};
use crate::base::ids::NodeId;
use crate::base::rng::Rng;
use crate::controller::{AlterReassignments, Command, CreateTopics, NewTopic, plan, plan_replication_factor};
use crate::metadata::nodes::Registration;
use crate::metadata::partitions::Partition;
use crate::metadata::topics::Topic;

const SEEDS: u64 = 100;

/// Creates random topics in a cluster with random racks, and then adds brokers. Returns it with its brokers.
fn grown_cluster(seed: u64) -> (World, Vec<NodeId>) {
    let mut rng = Rng::new(seed);
    let brokers = 2 + rng.below(6);
    let old_brokers = 1 + rng.below(brokers);
    let racks = 1 + rng.below(3);
    let mut world = World::with_nodes(0);
    let join = |world: &mut World, rng: &mut Rng, node: usize| {
        let rack = Some(format!("rack-{}", rng.below(racks)));
        world.join(Registration { rack, ..registration(node as i32) }, None);
    };
    (1..=old_brokers).for_each(|node| join(&mut world, &mut rng, node));

    for number in 0..=rng.below(5) {
        let partitions = 1 + rng.below(12) as i32;
        let replication_factor = 1 + rng.below(old_brokers.min(3)) as i16;
        let topic = NewTopic { name: format!("t{number}"), partitions, replication_factor, ..Default::default() };
        world.run_ok(Command::CreateTopics(CreateTopics { topics: vec![topic] }));
    }
    (old_brokers + 1..=brokers).for_each(|node| join(&mut world, &mut rng, node));
    (world, (1..=brokers as i32).map(NodeId).collect())
}

fn partitions_of(topic: &Topic) -> Vec<&Partition> {
    topic.partitions().map(|(_, partition)| partition).collect()
}

fn count_led(partitions: &[&Partition], broker: NodeId) -> usize {
    partitions.iter().filter(|partition| partition.preferred_leader() == broker).count()
}

fn count_racks(world: &World, replicas: &[NodeId]) -> usize {
    let rack = |node: &NodeId| world.image.nodes().get(*node).unwrap().registration.rack.clone();
    replicas.iter().map(rack).collect::<BTreeSet<_>>().len()
}

/// Returns whether the replicas allow leader counts that differ by at most one. By Hall's theorem, they do unless some
/// set of brokers has more partitions to itself than it may lead, or shares in fewer than it must lead.
fn allows_even_leaders(partitions: &[&Partition], brokers: &[NodeId]) -> bool {
    let least = partitions.len() / brokers.len();
    let most = partitions.len().div_ceil(brokers.len());
    (1..1_usize << brokers.len()).all(|bits| {
        let set: Vec<NodeId> =
            (0..brokers.len()).filter(|bit| (bits >> bit) & 1 == 1).map(|bit| brokers[bit]).collect();
        let own = partitions.iter().filter(|it| it.replicas.iter().all(|node| set.contains(node))).count();
        let shared = partitions.iter().filter(|it| it.replicas.iter().any(|node| set.contains(node))).count();
        own <= most * set.len() && shared >= least * set.len()
    })
}

/// Checks the preferred leaders. Returns the number of topics whose replicas allow them to be even.
fn check_leaders(world: &World, brokers: &[NodeId], seed: u64) -> usize {
    let all: Vec<&Partition> = world.image.topics().iter().flat_map(partitions_of).collect();
    let mut even_topics = 0;
    for topic in world.image.topics().iter() {
        let partitions = partitions_of(topic);
        if allows_even_leaders(&partitions, brokers) {
            let counts: Vec<usize> = brokers.iter().map(|broker| count_led(&partitions, *broker)).collect();
            let spread = counts.iter().max().unwrap() - counts.iter().min().unwrap();
            assert!(spread <= 1, "seed {seed}: the leaders of {} are {counts:?}", topic.name);
            even_topics += 1;
        }

        // No other replica could even out the topic, or the totals at no cost to the topic.
        for partition in &partitions {
            let leader = partition.preferred_leader();
            for other in partition.replicas.iter().copied() {
                let (own, others) = (count_led(&partitions, leader), count_led(&partitions, other));
                assert!(own <= others + 1, "seed {seed}: node {other} could lead more of {}", topic.name);
                let has_even_totals = count_led(&all, leader) <= count_led(&all, other) + 1;
                assert!(own <= others || has_even_totals, "seed {seed}: node {other} could relieve node {leader}");
            }
        }
    }
    even_topics
}

#[test]
fn one_plan_balances_the_leaders_of_each_topic_when_rebalancing_and_draining() {
    let mut even_topics = 0;
    for seed in 0..SEEDS {
        let (mut world, mut brokers) = grown_cluster(seed);
        let mut evacuated = BTreeSet::new();
        for _ in 0..2 {
            for next in plan(&world.image, &evacuated) {
                let partition = world.image.topics().named(&next.topic).unwrap().partition(next.partition).unwrap();
                let racks = count_racks(&world, &partition.replicas).min(count_racks(&world, &brokers));
                assert!(count_racks(&world, next.replicas.as_ref().unwrap()) >= racks, "seed {seed}: {next:?}");
                execute(&mut world, next);
            }
            assert_eq!(plan(&world.image, &evacuated), [], "seed {seed}: the second plan should be empty");
            even_topics += check_leaders(&world, &brokers, seed);

            // The second round drains a broker, if the others suffice for three replicas.
            if brokers.len() > 3 {
                evacuated.insert(brokers.remove(seed as usize % brokers.len()));
            }
        }
    }
    assert!(even_topics > 3 * SEEDS as usize, "only {even_topics} topics could be balanced");
}

#[test]
fn rebalancing_in_small_batches_ends_with_balanced_leaders() {
    for seed in 0..SEEDS / 2 {
        let (mut world, brokers) = grown_cluster(seed);
        rebalance(&mut world, 2 + seed as usize % 3);
        check_leaders(&world, &brokers, seed);
    }
}

#[test]
fn a_new_replication_factor_uses_as_many_racks_as_possible() {
    for seed in 0..SEEDS {
        let (mut world, brokers) = grown_cluster(seed);
        let planned = |world: &World, replicas: usize| {
            plan_replication_factor(&world.image, world.image.topics().named("t0").unwrap(), replicas)
        };
        assert!(planned(&world, brokers.len() + 1).is_err(), "seed {seed}: there are too few brokers");

        let replicas = 1 + seed as usize % brokers.len();
        let partitions = planned(&world, replicas).unwrap();
        for next in &partitions {
            let before = &world.image.topics().named("t0").unwrap().partition(next.partition).unwrap().replicas;
            let after = next.replicas.as_ref().unwrap();
            let kept = after.iter().filter(|node| before.contains(*node)).count();
            assert_eq!((after.len(), kept), (replicas, replicas.min(before.len())), "seed {seed}: {next:?}");
            let reachable = (count_racks(&world, before) + replicas - kept).min(count_racks(&world, &brokers));
            assert_eq!(count_racks(&world, after), reachable.min(replicas), "seed {seed}: {next:?}");
        }
        let request = AlterReassignments { partitions, keeps_replication_factor: false, throttle: None };
        world.run_ok(Command::AlterReassignments(request));
        let topic = world.image.topics().named("t0").unwrap();
        assert!(topic.partitions().all(|(_, it)| it.after_reassignment().replicas.len() == replicas), "seed {seed}");
        assert_eq!(planned(&world, replicas), Ok(Vec::new()), "seed {seed}");
    }
}
