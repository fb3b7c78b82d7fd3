//! Who is in the group, and what it is subscribed to.

use super::*;
use crate::base::limits::{GROUP_PATTERN_BYTES_MAX, GROUP_PATTERNS_MAX};
use crate::wire::messages::consumer_group_describe::Assignment;

#[test]
fn silent_member_is_taken_out_after_its_session() {
    let mut world = World::with_topics(&[("crows", 2)]);
    let (mut ada, mut bob) = (Consumer::new("ada", &["crows"]), Consumer::new("bob", &["crows"]));
    settle(&mut world, &mut [ada.clone(), bob.clone()]);
    ada.beat(&mut world);
    world.pass(44_000);
    ada.beat(&mut world);
    world.pass(1_500);
    assert_eq!(world.group.state.members.keys().collect::<Vec<_>>(), ["ada"]);
    assert_eq!(bob.beat(&mut world), ErrorCode::None, "it joins again");
}

#[test]
fn member_that_does_not_give_up_partitions_is_taken_out() {
    let mut world = World::with_topics(&[("crows", 2)]);
    let mut ada = Consumer::new("ada", &["crows"]);
    ada.beat(&mut world);
    let mut bob = Consumer::new("bob", &["crows"]);
    bob.beat(&mut world);
    let held = ada.owned.clone();
    for _ in 0..6 {
        assert_eq!(ada.beat(&mut world), ErrorCode::None);
        ada.owned = held.clone(); // it keeps reading
        ada.be_told();
        bob.beat(&mut world);
        world.pass(10_000);
    }
    assert_eq!(ada.beat(&mut world), ErrorCode::UnknownMemberId);
    bob.beat(&mut world);
    assert_eq!(bob.owned.len(), 2);
}

#[test]
fn expired_members_are_taken_out_once_the_log_can_be_written() {
    let mut world = World::with_topics(&[("crows", 2)]);
    Consumer::new("ada", &["crows"]).beat(&mut world);
    world.log.fails = Some(AppendError::NotAvailable);
    world.pass(45_000);
    assert!(!world.group.is_empty());
    world.log.fails = None;
    world.pass(1_000);
    assert!(world.group.is_empty());
    assert_eq!(world.group.next_deadline(), None);
}

#[test]
fn static_member_comes_back_to_its_partitions() {
    let mut world = World::with_topics(&[("crows", 4)]);
    let mut flock = [Consumer::new("ada", &["crows"]).instance("1"), Consumer::new("bob", &["crows"]).instance("2")];
    settle(&mut world, &mut flock);
    let had = flock[0].owned.clone();
    let epoch = world.group.state.group.epoch;

    let mut second = Consumer::new("ada-2", &["crows"]).instance("1");
    assert_eq!(second.beat(&mut world), ErrorCode::UnreleasedInstanceId);
    assert_eq!(flock[0].leave(&mut world, -2), ErrorCode::None);
    assert_eq!(second.beat(&mut world), ErrorCode::None);
    assert_eq!(second.owned, had);
    assert_eq!(world.group.state.group.epoch, epoch, "nobody else has noticed");
    let outdated = ConsumerGroupHeartbeatRequest { member_epoch: epoch, ..flock[0].request() };
    assert_eq!(world.heartbeat(&outdated).response.error_code, ErrorCode::FencedInstanceId);
}

#[test]
fn full_group_takes_no_more_members() {
    let mut world = World::with_topics(&[("crows", 1)]);
    world.settings.consumer.max_size = 1;
    assert_eq!(Consumer::new("ada", &["crows"]).beat(&mut world), ErrorCode::None);
    assert_eq!(Consumer::new("ada", &["crows"]).beat(&mut world), ErrorCode::None, "it is a member already");
    assert_eq!(Consumer::new("bob", &["crows"]).beat(&mut world), ErrorCode::GroupMaxSizeReached);
}

#[test]
fn pattern_matches_whole_names_and_topics_to_come() {
    let mut world = World::with_topics(&[("crows", 1), ("scarecrows", 1)]);
    let mut ada = Consumer::matching("ada", "cro.*");
    assert_eq!(ada.beat(&mut world), ErrorCode::None);
    assert_eq!(ada.partitions(), [("crows".into(), 0)]);
    world.create_topic("crossbills", 1);
    settle(&mut world, std::slice::from_mut(&mut ada));
    assert_eq!(ada.partitions(), [("crossbills".into(), 0), ("crows".into(), 0)]);
    for invalid in ["cro(", "a)(b", "(((a{99}){99}){99}){99}"] {
        assert_eq!(
            Consumer::matching("bob", invalid).beat(&mut world),
            ErrorCode::InvalidRegularExpression,
            "{invalid}"
        );
    }
    ada.leave(&mut world, -1);
    assert!(world.group.state.patterns.is_empty());
}

#[test]
fn patterns_of_kafka_are_understood() {
    let mut world = World::with_topics(&[("crows", 1), ("crow.s", 1), ("magpies2", 1)]);
    let many: Vec<String> = (0..500).map(|number| format!("a-topic-with-a-name-of-usual-length-{number}")).collect();
    let many = format!("{}|crows", many.join("|"));
    let cases = [
        (r"\Qcrow.\E.*", vec!["crow.s"]),
        (r"\p{L}+", vec!["crows"]),
        (r"[\p{Ll}\pN]+", vec!["crows", "magpies2"]),
        (r"crow\PL.", vec!["crow.s"]),
        (&many, vec!["crows"]),
    ];
    for (pattern, topics) in cases {
        let mut ada = Consumer::matching("ada", pattern);
        assert_eq!(ada.beat(&mut world), ErrorCode::None, "{pattern}");
        assert_eq!(ada.partitions().into_iter().map(|(name, _)| name).collect::<Vec<_>>(), topics, "{pattern}");
        ada.leave(&mut world, -1);
        world.pass(1_000);
    }
}

#[test]
fn member_cannot_have_all_topics_matched_with_every_heartbeat() {
    let names: Vec<String> = (0..100).map(|number| format!("crows-{number}")).collect();
    let mut world = World::with_topics(&names.iter().map(|name| (name.as_str(), 1)).collect::<Vec<_>>());
    let mut ada = Consumer::matching("ada", "cr.*");
    ada.beat(&mut world);
    let mut patterns = BTreeSet::new();
    for number in 0..20 {
        world.pass(1);
        ada.pattern = Some(format!("crows-.*|{number}").as_str().into());
        assert_eq!(ada.beat(&mut world), ErrorCode::None);
        patterns.extend(world.group.state.patterns.keys().cloned());
        assert_eq!(ada.owned.len(), 100, "it keeps what it has until then");
    }
    assert!(patterns.len() <= 3, "{patterns:?}");
    settle(&mut world, std::slice::from_mut(&mut ada));
    assert_eq!(world.group.state.patterns.len(), 1);
}

#[test]
fn topics_that_grow_or_go_are_noticed() {
    let mut world = World::with_topics(&[("crows", 1), ("magpies", 1)]);
    let mut ada = Consumer::new("ada", &["crows", "magpies", "phoenixes"]);
    ada.beat(&mut world);
    assert_eq!(ada.owned.len(), 2);
    world.grow_topic("crows", 1, 2);
    settle(&mut world, std::slice::from_mut(&mut ada));
    assert_eq!(ada.owned.len(), 4);
    world.delete_topic("magpies");
    settle(&mut world, std::slice::from_mut(&mut ada));
    assert_eq!(ada.owned.len(), 3);
}

#[test]
fn second_assignment_waits_for_more_members() {
    let mut world = World::with_topics(&[("crows", 3)]);
    world.settings.consumer.assignment_interval_ms = 1_000;
    let mut flock = ["ada", "bob", "cy"].map(|id| Consumer::new(id, &["crows"]));
    for consumer in &mut flock {
        consumer.beat(&mut world);
    }
    assert_eq!((world.group.state.group.epoch, world.group.state.assignment.epoch), (3, 1));
    settle(&mut world, &mut flock);
    assert_eq!(flock.map(|consumer| (consumer.epoch, consumer.owned.len())), [(3, 1); 3]);
}

#[test]
fn deleted_group_leaves_nothing() {
    let mut world = World::with_topics(&[("crows", 1)]);
    Consumer::matching("ada", "c.*").beat(&mut world);
    for tombstone in world.group.tombstones() {
        world.group.replay(Offset(0), Change::of_record(&tombstone).unwrap().1);
    }
    assert!(world.group.is_unused());
}

#[test]
fn commits_are_taken_from_members_that_have_the_partition() {
    let mut world = World::with_topics(&[("crows", 2)]);
    let mut flock = [Consumer::new("ada", &["crows"]), Consumer::new("bob", &["crows"])];
    flock[0].beat(&mut world);
    settle(&mut world, &mut flock);
    let check = |member: &str, epoch, partition| {
        let permission = world.group.check_commit(10, false, &member.into(), epoch)?;
        permission.check(topic_id("crows"), PartitionIndex(partition))
    };
    assert_eq!(check("ada", 2, 0), Ok(()));
    assert_eq!(check("ada", 1, 0), Ok(()), "it has it since epoch 1");
    assert_eq!(check("ada", 1, 1), Err(ErrorCode::StaleMemberEpoch), "it gave it up");
    assert_eq!(check("bob", 1, 1), Err(ErrorCode::StaleMemberEpoch), "it got it later");
    assert_eq!(check("bob", 3, 1), Err(ErrorCode::StaleMemberEpoch));
    assert_eq!(check("cy", 1, 1), Err(ErrorCode::UnknownMemberId));
    assert_eq!(check("", -1, 1), Err(ErrorCode::UnknownMemberId), "a tool must wait until the group is empty");
    assert_eq!(world.group.check_fetch(Some(&"ada".into()), 1), Err(ErrorCode::StaleMemberEpoch));
    assert_eq!(world.group.check_fetch(None, -1), Ok(()));
}

#[test]
fn described_group_shows_where_members_are_and_where_they_go() {
    let mut world = World::with_topics(&[("crows", 2)]);
    let mut ada = Consumer::new("ada", &["crows"]);
    ada.beat(&mut world);
    Consumer::new("bob", &["crows"]).beat(&mut world);
    let group = world.step(|group, env| group.describe(env)).response;
    let partitions = |assignment: &Assignment| assignment.topic_partitions.iter().map(|it| it.partitions.len()).sum();
    let shares = group.members.iter().map(|it| (partitions(&it.assignment), partitions(&it.target_assignment)));
    assert_eq!(shares.collect::<Vec<(usize, usize)>>(), [(2, 1), (0, 1)]);
    assert_eq!((&*group.group_state, &*group.assignor_name, group.group_epoch), ("Reconciling", "uniform", 2));
    settle(&mut world, std::slice::from_mut(&mut ada));
    assert_eq!(world.group.state_name(), "Reconciling", "bob has not taken his yet");
}

#[test]
fn distinct_patterns_of_a_group_are_limited() {
    let mut world = World::with_topics(&[("crows", 1)]);
    let mut join = |id: usize, pattern: &str| Consumer::matching(&id.to_string(), pattern).beat(&mut world);
    for id in 0..GROUP_PATTERNS_MAX {
        assert_eq!(join(id, &format!("crows|{id}")), ErrorCode::None);
    }
    assert_eq!(join(99, "other"), ErrorCode::InvalidRegularExpression);
    assert_eq!(join(99, "crows|0"), ErrorCode::None, "the group already has this pattern");

    let long = |letter: &str| letter.repeat(GROUP_PATTERN_BYTES_MAX / 3 + 1);
    assert_eq!([join(1, &long("a")), join(2, &long("b"))], [ErrorCode::None; 2], "members can replace their patterns");
    assert_eq!(join(3, &long("c")), ErrorCode::InvalidRegularExpression);
}

#[test]
fn new_pattern_is_matched_without_matching_the_others_again() {
    let mut world = World::with_topics(&[("crows", 1)]);
    Consumer::matching("ada", "cr.*").beat(&mut world);
    // The group is not notified of this topic, so only a pattern that is matched from now on finds it.
    world.image.apply(MetadataIndex(1), &Fact::TopicCreated { topic: topic_id("cranes"), name: "cranes".into() });
    Consumer::matching("bob", "c.*").beat(&mut world);
    let matches = |pattern: &str| world.group.state.patterns[pattern].topics.len();
    assert_eq!((matches("cr.*"), matches("c.*")), (1, 2));
}
