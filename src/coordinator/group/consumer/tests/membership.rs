//! Tests consumer group membership, subscriptions and offset commit validation.

use super::*;
use crate::coordinator::group::TopicFilter;
use crate::coordinator::group::consumer::topics::{MAX_GROUP_PATTERN_BYTES, MAX_GROUP_PATTERNS};
use crate::kafka_wire::budget::ResponseBudget;
use crate::kafka_wire::messages::consumer_group_describe::Assignment;

#[test]
fn member_is_removed_when_its_session_expires() {
    let mut world = World::with_topics(&[("crows", 2)]);
    let (mut ada, mut bob) = (Consumer::new("ada", &["crows"]), Consumer::new("bob", &["crows"]));
    settle(&mut world, &mut [ada.clone(), bob.clone()]);
    ada.heartbeat(&mut world);
    world.advance(44_000);
    ada.heartbeat(&mut world);
    world.advance(1_500);
    assert_eq!(world.group.state.members.keys().collect::<Vec<_>>(), ["ada"]);
    assert_eq!(bob.heartbeat(&mut world), ErrorCode::None, "bob must be able to rejoin");
}

#[test]
fn member_that_does_not_revoke_partitions_is_removed() {
    let mut world = World::with_topics(&[("crows", 2)]);
    let mut ada = Consumer::new("ada", &["crows"]);
    ada.heartbeat(&mut world);
    let mut bob = Consumer::new("bob", &["crows"]);
    bob.heartbeat(&mut world);
    let owned = ada.owned.clone();
    for _ in 0..6 {
        assert_eq!(ada.heartbeat(&mut world), ErrorCode::None);
        ada.owned = owned.clone(); // ada ignores the revocation
        ada.mark_sent();
        bob.heartbeat(&mut world);
        world.advance(10_000);
    }
    assert_eq!(ada.heartbeat(&mut world), ErrorCode::UnknownMemberId);
    bob.heartbeat(&mut world);
    assert_eq!(bob.owned.len(), 2);
}

#[test]
fn expired_members_are_removed_once_the_log_is_writable() {
    let mut world = World::with_topics(&[("crows", 2)]);
    Consumer::new("ada", &["crows"]).heartbeat(&mut world);
    world.log.error = Some(AppendError::NotAvailable);
    world.advance(45_000);
    assert!(!world.group.is_empty());
    world.log.error = None;
    world.advance(1_000);
    assert!(world.group.is_empty());
    assert_eq!(world.group.next_deadline(), None);
}

#[test]
fn static_member_keeps_its_partitions_after_rejoining() {
    let mut world = World::with_topics(&[("crows", 4)]);
    let static_member = |id: &str, instance_id| Consumer::new(id, &["crows"]).with_instance_id(instance_id);
    let mut consumers = [static_member("ada", "1"), static_member("bob", "2")];
    settle(&mut world, &mut consumers);
    let owned_before = consumers[0].owned.clone();
    let epoch = world.group.state.group.epoch;

    let mut second = static_member("ada-2", "1");
    assert_eq!(second.heartbeat(&mut world), ErrorCode::UnreleasedInstanceId);
    assert_eq!(consumers[0].leave(&mut world, -2), ErrorCode::None);
    assert_eq!(second.heartbeat(&mut world), ErrorCode::None);
    assert_eq!(second.owned, owned_before);
    assert_eq!(world.group.state.group.epoch, epoch, "the group epoch must not change");
    let outdated = ConsumerGroupHeartbeatRequest { member_epoch: epoch, ..consumers[0].request() };
    assert_eq!(world.heartbeat(&outdated).response.error_code, ErrorCode::FencedInstanceId);
}

#[test]
fn full_group_rejects_new_members() {
    let mut world = World::with_topics(&[("crows", 1)]);
    world.settings.consumer.max_size = 1;
    assert_eq!(Consumer::new("ada", &["crows"]).heartbeat(&mut world), ErrorCode::None);
    assert_eq!(Consumer::new("ada", &["crows"]).heartbeat(&mut world), ErrorCode::None, "ada is already a member");
    assert_eq!(Consumer::new("bob", &["crows"]).heartbeat(&mut world), ErrorCode::GroupMaxSizeReached);
}

#[test]
fn pattern_matches_whole_names_and_new_topics() {
    let mut world = World::with_topics(&[("crows", 1), ("scarecrows", 1)]);
    let mut ada = Consumer::with_pattern("ada", "cro.*");
    assert_eq!(ada.heartbeat(&mut world), ErrorCode::None);
    assert_eq!(ada.partitions(), [("crows".into(), 0)]);
    world.create_topic("crossbills", 1);
    settle(&mut world, std::slice::from_mut(&mut ada));
    assert_eq!(ada.partitions(), [("crossbills".into(), 0), ("crows".into(), 0)]);
    for invalid in ["cro(", "a)(b", "(((a{99}){99}){99}){99}"] {
        let error = Consumer::with_pattern("bob", invalid).heartbeat(&mut world);
        assert_eq!(error, ErrorCode::InvalidRegularExpression, "{invalid}");
    }
    ada.leave(&mut world, -1);
    assert!(world.group.state.patterns.is_empty());
}

#[test]
fn patterns_are_matched_only_by_a_scan() {
    let mut world = World::with_topics(&[("crows", 1)]);
    let mut ada = Consumer::with_pattern("ada", "cro.*");
    settle(&mut world, std::slice::from_mut(&mut ada));
    let request = ada.request();
    let count_topics = |world: &World| world.group.state.patterns.values().map(|it| it.topics.len()).sum::<usize>();
    assert!(world.plan_scan(&request).is_none(), "an ordinary heartbeat needs no worker");

    world.create_topic("crossbills", 1);
    assert_eq!(world.heartbeat_with(&request, None).response.error_code, ErrorCode::None);
    assert_eq!(count_topics(&world), 1, "the state machine must not match patterns itself");

    let outdated = run_scan(world.plan_scan(&request).unwrap());
    world.create_topic("crombecs", 1);
    world.heartbeat_with(&request, Some(&outdated));
    assert_eq!(count_topics(&world), 2);
    settle(&mut world, std::slice::from_mut(&mut ada));
    assert_eq!(count_topics(&world), 3, "a topic that is created during a scan is found by the next one");

    world.create_topic("magpies", 1);
    world.heartbeat_with(&ada.request(), Some(&outdated));
    assert_eq!(count_topics(&world), 3, "an outdated scan removes no topic");
}

#[test]
fn scan_matches_only_topics_that_the_member_may_describe() {
    let mut world = World::with_topics(&[("crows", 1), ("crossbills", 1)]);
    let request = Consumer::with_pattern("ada", "cro.*").request();
    let filter: TopicFilter = std::sync::Arc::new(|_: &Image, topic: &str| topic == "crows");
    let client = ClientInfo { topic_filter: Some(&filter), ..CLIENT };
    let scan = world.step(|group, env| PatternScan::plan(Some(&*group), env, client, &request));
    let matches = run_scan(scan.unwrap());
    assert_eq!(matches.by_pattern.get("cro.*"), Some(&Ok(vec![Text::from("crows")])));
}

#[test]
fn kafka_regex_syntax_is_supported() {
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
        let mut ada = Consumer::with_pattern("ada", pattern);
        assert_eq!(ada.heartbeat(&mut world), ErrorCode::None, "{pattern}");
        assert_eq!(ada.partitions().into_iter().map(|(name, _)| name).collect::<Vec<_>>(), topics, "{pattern}");
        ada.leave(&mut world, -1);
        world.advance(1_000);
    }
}

#[test]
fn pattern_resolution_is_rate_limited() {
    let names: Vec<String> = (0..100).map(|number| format!("crows-{number}")).collect();
    let mut world = World::with_topics(&names.iter().map(|name| (name.as_str(), 1)).collect::<Vec<_>>());
    let mut ada = Consumer::with_pattern("ada", "cr.*");
    ada.heartbeat(&mut world);
    let mut patterns = BTreeSet::new();
    for number in 0..20 {
        world.advance(1);
        ada.pattern = Some(format!("crows-.*|{number}").as_str().into());
        assert_eq!(ada.heartbeat(&mut world), ErrorCode::None);
        patterns.extend(world.group.state.patterns.keys().cloned());
        assert_eq!(ada.owned.len(), 100, "ada must keep its partitions until the pattern is resolved");
    }
    assert!(patterns.len() <= 3, "{patterns:?}");
    settle(&mut world, std::slice::from_mut(&mut ada));
    assert_eq!(world.group.state.patterns.len(), 1);
}

#[test]
fn expanded_and_deleted_topics_are_reassigned() {
    let mut world = World::with_topics(&[("crows", 1), ("magpies", 1)]);
    let mut ada = Consumer::new("ada", &["crows", "magpies", "phoenixes"]);
    ada.heartbeat(&mut world);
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
    let mut consumers = ["ada", "bob", "cy"].map(|id| Consumer::new(id, &["crows"]));
    for consumer in &mut consumers {
        consumer.heartbeat(&mut world);
    }
    assert_eq!((world.group.state.group.epoch, world.group.state.assignment.epoch), (3, 1));
    settle(&mut world, &mut consumers);
    assert_eq!(consumers.map(|consumer| (consumer.epoch, consumer.owned.len())), [(3, 1); 3]);
}

#[test]
fn tombstones_delete_all_group_state() {
    let mut world = World::with_topics(&[("crows", 1)]);
    Consumer::with_pattern("ada", "c.*").heartbeat(&mut world);
    for tombstone in world.group.tombstones() {
        world.group.replay(Offset(0), Change::from_record(&tombstone).unwrap().1);
    }
    assert!(world.group.is_unused());
}

#[test]
fn commits_with_an_old_epoch_require_partition_ownership() {
    let mut world = World::with_topics(&[("crows", 2)]);
    let mut consumers = [Consumer::new("ada", &["crows"]), Consumer::new("bob", &["crows"])];
    consumers[0].heartbeat(&mut world);
    settle(&mut world, &mut consumers);
    let check = |member: &str, epoch, partition| {
        let permission = world.group.check_commit(10, false, &member.into(), epoch)?;
        permission.check(world.image.topics().named("crows").unwrap(), PartitionIndex(partition))
    };
    assert_eq!(check("ada", 2, 0), Ok(()));
    assert_eq!(check("ada", 1, 0), Ok(()), "ada has owned partition 0 since epoch 1");
    assert_eq!(check("ada", 1, 1), Err(ErrorCode::StaleMemberEpoch), "ada has revoked partition 1");
    assert_eq!(check("bob", 1, 1), Err(ErrorCode::StaleMemberEpoch), "bob received partition 1 after epoch 1");
    assert_eq!(check("bob", 3, 1), Err(ErrorCode::StaleMemberEpoch));
    assert_eq!(check("cy", 1, 1), Err(ErrorCode::UnknownMemberId));
    assert_eq!(check("", -1, 1), Err(ErrorCode::UnknownMemberId), "admin commits require an empty group");
    assert_eq!(world.group.check_fetch(Some(&"ada".into()), 1), Err(ErrorCode::StaleMemberEpoch));
    assert_eq!(world.group.check_fetch(None, -1), Ok(()));
}

#[test]
fn describe_shows_current_and_target_assignments() {
    let mut world = World::with_topics(&[("crows", 2)]);
    let mut ada = Consumer::new("ada", &["crows"]);
    ada.heartbeat(&mut world);
    Consumer::new("bob", &["crows"]).heartbeat(&mut world);
    let group = world.step(|group, env| group.describe(env, &ResponseBudget::default())).response;
    let partitions = |assignment: &Assignment| assignment.topic_partitions.iter().map(|it| it.partitions.len()).sum();
    let counts = group.members.iter().map(|it| (partitions(&it.assignment), partitions(&it.target_assignment)));
    assert_eq!(counts.collect::<Vec<(usize, usize)>>(), [(2, 1), (0, 1)]);
    assert_eq!((&*group.group_state, &*group.assignor_name, group.group_epoch), ("Reconciling", "uniform", 2));
    settle(&mut world, std::slice::from_mut(&mut ada));
    assert_eq!(world.group.state_name(), "Reconciling", "bob has not received its partition yet");
}

#[test]
fn distinct_patterns_of_a_group_are_limited() {
    let mut world = World::with_topics(&[("crows", 1)]);
    let mut join = |id: usize, pattern: &str| Consumer::with_pattern(&id.to_string(), pattern).heartbeat(&mut world);
    for id in 0..MAX_GROUP_PATTERNS {
        assert_eq!(join(id, &format!("crows|{id}")), ErrorCode::None);
    }
    assert_eq!(join(99, "other"), ErrorCode::InvalidRegularExpression);
    assert_eq!(join(99, "crows|0"), ErrorCode::None, "the group already has this pattern");

    let long = |letter: &str| letter.repeat(MAX_GROUP_PATTERN_BYTES / 3 + 1);
    assert_eq!([join(1, &long("a")), join(2, &long("b"))], [ErrorCode::None; 2], "members can replace their patterns");
    assert_eq!(join(3, &long("c")), ErrorCode::InvalidRegularExpression);
}

#[test]
fn new_pattern_is_resolved_without_resolving_existing_ones() {
    let mut world = World::with_topics(&[("crows", 1)]);
    Consumer::with_pattern("ada", "cr.*").heartbeat(&mut world);
    // The group is not notified of this topic, so only patterns that are resolved after this point match it.
    let created = MetadataRecord::TopicCreated { topic: topic_id("cranes"), name: "cranes".into() };
    world.image.apply(MetadataIndex(1), &created);
    Consumer::with_pattern("bob", "c.*").heartbeat(&mut world);
    let matches = |pattern: &str| world.group.state.patterns[pattern].topics.len();
    assert_eq!((matches("cr.*"), matches("c.*")), (1, 2));
}
