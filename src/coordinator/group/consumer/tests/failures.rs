//! Tests a consumer group whose log writes fail or exceed the batch size limit.

use super::*;
use crate::coordinator::group::reconcile::GroupEpoch;

const LONG_ID_LEN: usize = 20_000;

fn two_members(world: &mut World) -> [Consumer; 2] {
    let mut consumers = [Consumer::new("ada", &["crows"]), Consumer::new("bob", &["crows"])];
    settle(world, &mut consumers);
    consumers
}

#[test]
fn partitions_revoked_while_writes_fail_are_reassigned() {
    let mut world = World::with_topics(&[("crows", 2)]);
    let mut consumers = [Consumer::new("ada", &["crows"]), Consumer::new("bob", &["crows"])];
    for index in [0, 1, 0] {
        consumers[index].heartbeat(&mut world);
    }
    assert_eq!(consumers[0].owned.len(), 1, "ada must have revoked one partition");
    world.log.error = Some(AppendError::NotAvailable);
    consumers[0].heartbeat(&mut world);
    world.log.error = None;
    settle(&mut world, &mut consumers);
    assert_eq!(consumers.map(|consumer| consumer.owned.len()), [1, 1]);
}

#[test]
fn member_with_partially_written_join_expires() {
    let mut world = World::with_topics(&[("crows", 2)]);
    let mut ada = Consumer::new("ada", &["crows"]);
    ada.heartbeat(&mut world);
    world.log.fail_after = 1;
    world.log.error = Some(AppendError::NotAvailable);
    assert_eq!(Consumer::new("bob", &["crows"]).heartbeat(&mut world), ErrorCode::CoordinatorNotAvailable);
    world.log.error = None;
    for _ in 0..5 {
        world.advance(10_000);
        ada.heartbeat(&mut world);
    }
    assert_eq!(world.group.state.members.keys().collect::<Vec<_>>(), ["ada"]);
}

#[test]
fn member_keeps_its_session_while_its_update_cannot_be_written() {
    let mut world = World::with_topics(&[("crows", 2)]);
    let mut ada = Consumer::new("ada", &["crows"]);
    ada.heartbeat(&mut world);
    world.log.error = Some(AppendError::NotAvailable);
    ada.subscribe(&["magpies"]);
    for _ in 0..5 {
        world.advance(10_000);
        assert_eq!(ada.heartbeat(&mut world), ErrorCode::CoordinatorNotAvailable);
    }
    world.log.error = None;
    world.advance(10_000);
    assert_eq!(ada.heartbeat(&mut world), ErrorCode::None);
}

#[test]
fn members_whose_tombstones_exceed_a_batch_are_removed() {
    let mut world = World::with_topics(&[("crows", 1)]);
    for number in 0..20 {
        let id = format!("{number:0LONG_ID_LEN$}");
        assert_eq!(Consumer::new(&id, &["crows"]).heartbeat(&mut world), ErrorCode::None);
    }
    world.fail_over();
    world.advance(46_000);
    assert!(world.group.is_empty());
}

#[test]
fn members_that_expire_together_are_removed_in_steps() {
    let mut world = World::with_topics(&[]);
    for number in 0..400 {
        let id = format!("{number:0LONG_ID_LEN$}");
        world.group.replay(Offset(0), Change::Member(id.into(), Some(Default::default())));
    }
    world.step(ConsumerGroup::activate);

    world.advance(world.settings.consumer.session_timeout_ms);
    assert!((1..400).contains(&world.group.size()));
    assert!(world.group.next_deadline().is_some_and(|at| at <= world.now));
    world.advance(1);
    assert!(world.group.is_empty());
}

#[test]
fn assignment_that_exceeds_a_batch_is_written_in_parts() {
    let mut world = World::with_topics(&[("crows", 60)]);
    let mut consumers: Vec<_> =
        (0..60).map(|number| Consumer::new(&format!("{number:0LONG_ID_LEN$}"), &["crows"])).collect();
    settle(&mut world, &mut consumers);
    world.grow_topic("crows", 60, 60);
    for consumer in &mut consumers {
        assert_eq!(consumer.heartbeat(&mut world), ErrorCode::None);
    }
    settle(&mut world, &mut consumers);
    assert!(consumers.iter().all(|consumer| consumer.owned.len() == 2));
    assert_eq!(world.replayed(true), world.group.state);
}

#[test]
fn assignment_that_cannot_be_written_is_not_computed_at_every_heartbeat() {
    let mut world = World::with_topics(&[("crows", 2)]);
    let [mut ada, _] = two_members(&mut world);
    world.log.fail_after = 1;
    world.log.error = Some(AppendError::NotAvailable);
    Consumer::new("cy", &["crows"]).heartbeat(&mut world);
    world.grow_topic("crows", 2, 2);
    let before = world.log.attempts;
    for _ in 0..10 {
        world.advance(50);
        assert_eq!(ada.heartbeat(&mut world), ErrorCode::None);
    }
    assert!(world.log.attempts <= before + 1, "{} attempts", world.log.attempts - before);
}

#[test]
fn member_waiting_for_partitions_may_miss_several_responses() {
    let mut world = World::with_topics(&[("crows", 2), ("magpies", 1)]);
    let [mut ada, mut bob] = two_members(&mut world);
    bob.subscribe(&["magpies"]);
    bob.heartbeat(&mut world); // bob has not confirmed the revocation yet
    ada.heartbeat_losing_response(&mut world);
    ada.heartbeat_losing_response(&mut world);
    assert_eq!(ada.heartbeat(&mut world), ErrorCode::None);
    settle(&mut world, std::slice::from_mut(&mut bob));
    settle(&mut world, std::slice::from_mut(&mut ada));
    assert_eq!((ada.owned.len(), bob.owned.len()), (2, 1));
}

#[test]
fn the_largest_group_epoch_does_not_overflow() {
    let mut world = World::with_topics(&[]);
    world.group.replay(Offset(0), Change::Group(Some(GroupEpoch { epoch: i32::MAX, topics_hash: 0 })));
    world.group.replay(Offset(1), Change::Member("member".into(), Some(Default::default())));
    world.step(ConsumerGroup::activate);

    world.advance(world.settings.consumer.session_timeout_ms);
    assert!(world.group.is_empty(), "the member's session must have expired");
    assert_eq!(world.replayed(false).group.epoch, i32::MAX);
}
