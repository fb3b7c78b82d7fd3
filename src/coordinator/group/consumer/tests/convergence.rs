//! A randomized test of a consumer group under faults. It checks that no partition has two owners, that replaying the
//! log reproduces the state, and that the assignment ends up balanced.

use super::*;
use crate::base::rng::Rng;

/// A record batch size limit that fits one member's records, but may be too small for the whole group's records.
const MAX_BATCH_BYTES: usize = 450;

fn random_consumer(number: usize, rng: &mut Rng) -> Consumer {
    let id = format!("member-{number}");
    match rng.below(6) {
        0 => Consumer::with_pattern(&id, "cr.*|mag.*"),
        1 => Consumer::new(&id, &["crows"]),
        2 => Consumer::new(&id, &["crows", "magpies"]).with_instance_id(&format!("instance-{number}")),
        _ => Consumer::new(&id, &["crows", "magpies"]),
    }
}

fn apply_random_event(world: &mut World, consumers: &mut Vec<Consumer>, number: usize, rng: &mut Rng) {
    let index = rng.below(consumers.len().max(1));
    let event = rng.below(40);
    if consumers.is_empty() || event < 4 && consumers.len() < 8 {
        consumers.push(random_consumer(number, rng));
    }
    match (event, consumers.get_mut(index)) {
        (4, Some(_)) => drop(consumers.remove(index)), // the consumer crashes
        (5, Some(consumer)) => {
            consumer.leave(world, -1);
            consumers.remove(index);
        }
        (6, Some(consumer)) if consumer.instance_id.is_some() => {
            consumer.leave(world, -2);
            consumer.id = format!("back-{number}").as_str().into();
        }
        (7, _) => {
            let partitions = world.image.topics().named("crows").unwrap().partition_count() as i32;
            world.grow_topic("crows", partitions, 1);
        }
        (8, _) => world.advance(rng.below(30_000) as u64),
        (9, _) => world.fail_over(),
        (10, _) => world.log.error = None,
        (11, _) => {
            world.log.error = Some(AppendError::NotAvailable);
            world.log.fail_after = rng.below(4);
        }
        (12..16, Some(consumer)) => consumer.heartbeat_losing_response(world),
        (16, Some(consumer)) => consumer.topics.truncate(1),
        (_, Some(consumer)) => drop(consumer.heartbeat(world)),
        (_, None) => {}
    }
}

fn assert_single_owners(consumers: &[Consumer], seed: u64) {
    let owned: Vec<&TopicIdPartition> = consumers.iter().flat_map(|consumer| &consumer.owned).collect();
    let distinct: BTreeSet<&TopicIdPartition> = owned.iter().copied().collect();
    assert_eq!(owned.len(), distinct.len(), "seed {seed}: two members own the same partition: {consumers:?}");
}

#[test]
fn consumers_converge_after_random_faults() {
    for seed in 0..40 {
        let mut rng = Rng::new(seed);
        let mut world = World::with_topics(&[("crows", 5), ("magpies", 3)]);
        world.log.max_batch_bytes = MAX_BATCH_BYTES;
        let mut consumers = Vec::new();
        for number in 0..120 {
            apply_random_event(&mut world, &mut consumers, number, &mut rng);
            world.advance(100);
            consumers.retain(|consumer| consumer.epoch == 0 || world.group.state.members.contains_key(&consumer.id));
            assert_single_owners(&consumers, seed);
            if number % 8 == 0 {
                assert_eq!(world.replayed(false), world.group.state, "seed {seed}: replayed state differs");
                assert_eq!(world.replayed(true), world.group.state, "seed {seed}: compacted state differs");
            }
        }
        assert_converges(&mut world, &mut consumers, seed);
    }
}

/// Runs the group without faults. Checks that crashed members expire and live members share the partitions evenly.
fn assert_converges(world: &mut World, consumers: &mut [Consumer], seed: u64) {
    world.log.error = None;
    for consumer in &mut *consumers {
        consumer.topics = vec!["crows".into(), "magpies".into()];
        consumer.pattern = None;
    }
    for round in 0..60 {
        world.advance(2_000);
        for consumer in &mut *consumers {
            let error = consumer.heartbeat(world);
            let was_removed = matches!(error, ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch);
            assert!(round < 5 || !was_removed, "seed {seed}: a healthy member was removed: {consumer:?}");
        }
        assert_single_owners(consumers, seed);
    }
    assert_eq!(world.group.state.members.len(), consumers.len(), "seed {seed}: crashed members must expire");
    let loads: Vec<usize> = consumers.iter().map(|consumer| consumer.owned.len()).collect();
    if let (Some(least), Some(most)) = (loads.iter().min(), loads.iter().max()) {
        let partitions: usize = world.image.topics().iter().map(|topic| topic.partition_count()).sum();
        assert_eq!(loads.iter().sum::<usize>(), partitions, "seed {seed}: {consumers:?}");
        assert!(most - least <= 1, "seed {seed}: {loads:?}");
    }
}
