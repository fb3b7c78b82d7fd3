//! What becomes of a group while its log cannot be written, or not as much at once.

use super::*;
use crate::coordinator::group::consumer::change::GroupEpoch;

const LONG: usize = 20_000;

fn two_members(world: &mut World) -> [Consumer; 2] {
    let mut flock = [Consumer::new("ada", &["crows"]), Consumer::new("bob", &["crows"])];
    settle(world, &mut flock);
    flock
}

#[test]
fn partitions_that_are_given_up_while_nothing_can_be_written_find_another_reader() {
    let mut world = World::with_topics(&[("crows", 2)]);
    let mut flock = [Consumer::new("ada", &["crows"]), Consumer::new("bob", &["crows"])];
    for who in [0, 1, 0] {
        flock[who].beat(&mut world);
    }
    assert_eq!(flock[0].owned.len(), 1, "ada was told to give one up");
    world.log.fails = Some(AppendError::NotAvailable);
    flock[0].beat(&mut world);
    world.log.fails = None;
    settle(&mut world, &mut flock);
    assert_eq!(flock.map(|consumer| consumer.owned.len()), [1, 1]);
}

#[test]
fn member_whose_join_was_only_written_in_part_has_a_session() {
    let mut world = World::with_topics(&[("crows", 2)]);
    let mut ada = Consumer::new("ada", &["crows"]);
    ada.beat(&mut world);
    world.log.fails_after = 1;
    world.log.fails = Some(AppendError::NotAvailable);
    assert_eq!(Consumer::new("bob", &["crows"]).beat(&mut world), ErrorCode::CoordinatorNotAvailable);
    world.log.fails = None;
    for _ in 0..5 {
        world.pass(10_000);
        ada.beat(&mut world);
    }
    assert_eq!(world.group.state.members.keys().collect::<Vec<_>>(), ["ada"]);
}

#[test]
fn member_keeps_its_session_while_what_it_says_cannot_be_written() {
    let mut world = World::with_topics(&[("crows", 2)]);
    let mut ada = Consumer::new("ada", &["crows"]);
    ada.beat(&mut world);
    world.log.fails = Some(AppendError::NotAvailable);
    ada.subscribe(&["magpies"]);
    for _ in 0..5 {
        world.pass(10_000);
        assert_eq!(ada.beat(&mut world), ErrorCode::CoordinatorNotAvailable);
    }
    world.log.fails = None;
    world.pass(10_000);
    assert_eq!(ada.beat(&mut world), ErrorCode::None);
}

#[test]
fn members_whose_deletions_exceed_a_batch_are_taken_out() {
    let mut world = World::with_topics(&[("crows", 1)]);
    for number in 0..20 {
        assert_eq!(Consumer::new(&format!("{number:0LONG$}"), &["crows"]).beat(&mut world), ErrorCode::None);
    }
    world.fail_over();
    world.pass(46_000);
    assert!(world.group.is_empty());
}

#[test]
fn assignment_that_exceeds_a_batch_is_written_in_parts() {
    let mut world = World::with_topics(&[("crows", 60)]);
    let mut flock: Vec<_> = (0..60).map(|number| Consumer::new(&format!("{number:0LONG$}"), &["crows"])).collect();
    settle(&mut world, &mut flock);
    world.grow_topic("crows", 60, 60);
    for consumer in &mut flock {
        assert_eq!(consumer.beat(&mut world), ErrorCode::None);
    }
    settle(&mut world, &mut flock);
    assert!(flock.iter().all(|consumer| consumer.owned.len() == 2));
    assert_eq!(world.replayed(true), world.group.state);
}

#[test]
fn assignment_that_cannot_be_written_is_not_computed_at_every_heartbeat() {
    let mut world = World::with_topics(&[("crows", 2)]);
    let [mut ada, _] = two_members(&mut world);
    world.log.fails_after = 1;
    world.log.fails = Some(AppendError::NotAvailable);
    Consumer::new("cy", &["crows"]).beat(&mut world);
    world.grow_topic("crows", 2, 2);
    let before = world.log.attempts;
    for _ in 0..10 {
        world.pass(50);
        assert_eq!(ada.beat(&mut world), ErrorCode::None);
    }
    assert!(world.log.attempts <= before + 1, "{} attempts", world.log.attempts - before);
}

#[test]
fn member_that_waits_for_partitions_may_miss_several_answers() {
    let mut world = World::with_topics(&[("crows", 2), ("magpies", 1)]);
    let [mut ada, mut bob] = two_members(&mut world);
    bob.subscribe(&["magpies"]);
    bob.beat(&mut world); // it has not said yet that it gave its partition up
    ada.beat_unheard(&mut world);
    ada.beat_unheard(&mut world);
    assert_eq!(ada.beat(&mut world), ErrorCode::None);
    settle(&mut world, std::slice::from_mut(&mut bob));
    settle(&mut world, std::slice::from_mut(&mut ada));
    assert_eq!((ada.owned.len(), bob.owned.len()), (2, 1));
}

#[test]
fn the_largest_group_epoch_does_not_overflow() {
    let mut world = World::with_topics(&[]);
    world.group.replay(Offset(0), Change::Group(Some(GroupEpoch { epoch: i32::MAX, topics_hash: 0 })));
    world.group.replay(Offset(1), Change::Profile("member".into(), Some(Default::default())));
    world.step(ConsumerGroup::take_over);

    world.pass(world.settings.consumer.session_timeout_ms);
    assert!(world.group.is_empty(), "the member's session has expired");
    assert_eq!(world.replayed(false).group.epoch, i32::MAX);
}
