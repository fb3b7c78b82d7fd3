//! Tests of the limits on the size of a group's subscriptions.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::growth::{send_with_scan, subscribe};
use super::harness::*;
use crate::base::ledger::Owner;
use crate::coordinator::RequestId;
use crate::coordinator::group::offsets::TopicsInUse;
use crate::coordinator::group::{ClientInfo, TopicFilter};
use crate::coordinator::totals::Totals;
use crate::kafka_wire::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use crate::kafka_wire::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::Image;

const CLIENT: ClientInfo<'static> = ClientInfo { id: "app", host: "/10.0.0.1", topic_filter: None, matches: None };

fn names(prefix: usize, count: usize) -> Vec<Text> {
    (0..count).map(|index| format!("{prefix}{index:05}").into()).collect()
}

fn join_request(topics: &[Text]) -> JoinGroupRequest {
    let mut metadata = vec![0_u8, 0];
    metadata.extend((topics.len() as i32).to_be_bytes());
    for topic in topics {
        metadata.extend((topic.as_bytes().len() as i16).to_be_bytes());
        metadata.extend_from_slice(topic.as_bytes());
    }
    metadata.extend((-1_i32).to_be_bytes());
    let protocol = JoinGroupRequestProtocol { name: "range".into(), metadata: metadata.into(), ..Default::default() };
    JoinGroupRequest {
        group_id: "g".into(),
        session_timeout_ms: 45_000,
        rebalance_timeout_ms: 60_000,
        protocol_type: "consumer".into(),
        protocols: vec![protocol],
        ..Default::default()
    }
}

/// Creates a classic group with one member for each list of topics.
fn classic_group(subscriptions: &[&[Text]]) -> TestShard {
    let mut shard = TestShard::new();
    for (index, topics) in subscriptions.iter().enumerate() {
        let request = join_request(topics);
        shard.with(|groups, env| groups.join(env, RequestId(index as u64), CLIENT, 3, &request));
    }
    shard.advance(3_000);
    assert_eq!(shard.state(), "CompletingRebalance", "all members should have joined");
    shard
}

fn are_all_topics_in_use(shard: &TestShard) -> bool {
    shard.groups.by_id.values().next().unwrap().topics_in_use() == TopicsInUse::All
}

#[test]
fn the_subscriptions_of_a_classic_group_share_one_decoding_budget() {
    let topics = vec![Text::default(); 250_000];
    assert!(!are_all_topics_in_use(&classic_group(&[topics.as_slice(); 4])));

    let mut shard = classic_group(&[topics.as_slice(); 8]);
    assert!(are_all_topics_in_use(&shard));
    shard.log.max_batch_bytes = usize::MAX;
    let refused = shard.consumer_heartbeat("new", 0);
    assert_eq!(refused.error_code, ErrorCode::GroupIdNotFound);
    assert!(refused.error_message.unwrap().contains("too many entries"));
}

#[test]
fn a_classic_group_with_too_many_distinct_topics_keeps_all_offsets() {
    assert!(!are_all_topics_in_use(&classic_group(&[names(0, 50_000).as_slice()])));
    assert!(are_all_topics_in_use(&classic_group(&[names(0, 50_001).as_slice()])));
}

#[test]
fn a_classic_group_with_too_many_names_in_different_lists_keeps_all_offsets() {
    let shorter = vec![Text::default(); 125_000];
    let longer = vec![Text::default(); 125_001];
    assert!(!are_all_topics_in_use(&classic_group(&[longer.as_slice(), longer.as_slice()])));
    assert!(are_all_topics_in_use(&classic_group(&[shorter.as_slice(), longer.as_slice()])));
}

#[test]
fn an_upgrade_that_cannot_fit_in_a_batch_is_refused_before_any_name_is_read() {
    let topics = names(0, 40_000);
    let mut shard = classic_group(&[topics.as_slice(); 4]);
    let decisions = deny_and_count(&mut shard);
    let refused = shard.consumer_heartbeat("new", 0);
    assert_eq!(decisions.load(Ordering::Relaxed), 0);
    assert_eq!(refused.error_code, ErrorCode::GroupIdNotFound);
    assert!(refused.error_message.unwrap().contains("max.message.bytes"));
}

#[test]
fn a_classic_group_is_upgraded_only_if_its_distinct_subscriptions_fit() {
    let lists: Vec<Vec<Text>> = (0..3).map(|prefix| names(prefix, 90_000)).collect();
    let lists: Vec<&[Text]> = lists.iter().map(Vec::as_slice).collect();
    let mut shard = classic_group(&lists);
    shard.log.max_batch_bytes = usize::MAX;
    let refused = shard.consumer_heartbeat("new", 0);
    assert_eq!(refused.error_code, ErrorCode::GroupIdNotFound);
    assert!(refused.error_message.unwrap().contains("250000 topics"));
}

fn join_with_names(shard: &mut TestShard, member: &str, topics: Vec<Text>) -> ErrorCode {
    let request = ConsumerGroupHeartbeatRequest { subscribed_topic_names: Some(topics), ..consumer_request(member, 0) };
    shard.send_heartbeat(&request).error_code
}

/// Creates a consumer group that has room for 100 more topics.
fn nearly_full_group() -> TestShard {
    let mut shard = TestShard::new();
    for prefix in 0..3 {
        assert_eq!(join_with_names(&mut shard, &format!("large-{prefix}"), names(prefix, 83_300)), ErrorCode::None);
    }
    shard
}

#[test]
fn a_subscription_is_refused_only_if_it_takes_the_group_beyond_its_limit() {
    let mut shard = nearly_full_group();
    assert_eq!(join_with_names(&mut shard, "first", names(9, 101)), ErrorCode::GroupMaxSizeReached);
    assert_eq!(join_with_names(&mut shard, "first", names(9, 100)), ErrorCode::None);
    assert_eq!(join_with_names(&mut shard, "equal", names(9, 100)), ErrorCode::None);
    assert_eq!(join_with_names(&mut shard, "other", names(8, 1)), ErrorCode::GroupMaxSizeReached);

    assert_eq!(join_with_names(&mut shard, "large-0", names(0, 10)), ErrorCode::None);
    assert_eq!(join_with_names(&mut shard, "other", names(8, 1)), ErrorCode::None);
}

#[test]
fn the_matches_of_a_pattern_count_once_for_each_distinct_subscription() {
    let mut shard = nearly_full_group();
    let request = |member: &str, epoch: i32| ConsumerGroupHeartbeatRequest {
        subscribed_topic_regex: Some("late.*".into()),
        ..subscribe(member, epoch, &[member])
    };
    let epoch = send_with_scan(&mut shard, &request("first", 0)).member_epoch;
    assert_eq!(send_with_scan(&mut shard, &request("second", 0)).error_code, ErrorCode::None);

    for id in 20..80 {
        shard.create_topic(id, &format!("late-{id}"), 1);
    }
    shard.advance(1_000);
    let refused = send_with_scan(&mut shard, &request("first", epoch));
    assert_eq!(refused.error_code, ErrorCode::CoordinatorNotAvailable);
    assert!(refused.error_message.unwrap().contains("250000 topics"));
    assert!(are_all_topics_in_use(&shard), "the matches that were left out should keep their offsets");

    assert_eq!(shard.consumer_heartbeat("second", -1).error_code, ErrorCode::None);
    shard.advance(1_000);
    assert_eq!(assigned_partitions(&send_with_scan(&mut shard, &request("first", epoch))).len(), 60);
}

/// Creates a group whose user has no room left. The member `single` has a subscription of its own, and `sharers` others
/// share the smaller `names(0, 1_000)`. From 15 of them on, their records exceed the memory of that subscription.
fn group_without_room(sharers: usize) -> TestShard {
    let mut shard = TestShard::new();
    shard.owner = Owner::new("User:eve");
    for number in 0..sharers {
        assert_eq!(join_with_names(&mut shard, &format!("sharer-{number}"), names(0, 1_000)), ErrorCode::None);
    }
    assert_eq!(join_with_names(&mut shard, "single", names(1, 2_000)), ErrorCode::None);
    shard.totals = Totals::new(u64::MAX, 1, 0);
    shard
}

#[test]
fn adopting_a_smaller_subscription_needs_room_only_if_the_charge_grows() {
    let adopt = |sharers| join_with_names(&mut group_without_room(sharers), "single", names(0, 1_000));
    assert_eq!(adopt(2), ErrorCode::None);
    assert_eq!(adopt(20), ErrorCode::CoordinatorNotAvailable);
}

#[test]
fn a_large_subscription_does_not_hide_the_records_of_a_shared_one() {
    let mut shard = group_without_room(20);
    assert_eq!(join_with_names(&mut shard, "sharer-0", names(2, 20_000)), ErrorCode::None);
    assert_eq!(join_with_names(&mut shard, "single", names(0, 1_000)), ErrorCode::CoordinatorNotAvailable);

    // Giving up the large subscription therefore adds nothing to the charge, and needs no room.
    assert_eq!(join_with_names(&mut shard, "sharer-0", names(2, 1)), ErrorCode::None);
}

/// Denies all topics to the shard's client, and returns the number of decisions.
fn deny_and_count(shard: &mut TestShard) -> Arc<AtomicUsize> {
    let decisions = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&decisions);
    let filter: TopicFilter = Arc::new(move |_: &Image, _: &str| {
        counter.fetch_add(1, Ordering::Relaxed);
        false
    });
    shard.topic_filter = Some(filter);
    decisions
}

#[test]
fn a_join_authorizes_each_name_once_and_a_limited_number_of_names() {
    let mut shard = TestShard::new();
    assert_eq!(shard.consumer_heartbeat("new", 0).error_code, ErrorCode::None);
    let decisions = deny_and_count(&mut shard);

    let repeated = vec![Text::default(); 60_000];
    let id = shard.send_join(3, &join_request(&repeated));
    assert_eq!(shard.join_response(id).unwrap().error_code, ErrorCode::None);
    assert_eq!(decisions.swap(0, Ordering::Relaxed), 1);

    let id = shard.send_join(3, &join_request(&names(0, 60_000)));
    assert_eq!(shard.join_response(id).unwrap().error_code, ErrorCode::InvalidRequest);
    assert_eq!(decisions.load(Ordering::Relaxed), 50_000);
}

#[test]
fn an_upgrade_authorizes_a_limited_number_of_names_even_if_all_are_denied() {
    let mut shard = classic_group(&[names(0, 30_000).as_slice(), names(1, 30_000).as_slice()]);
    let decisions = deny_and_count(&mut shard);
    assert_eq!(shard.consumer_heartbeat("new", 0).error_code, ErrorCode::GroupIdNotFound);
    assert_eq!(decisions.load(Ordering::Relaxed), 50_000);
}

#[test]
fn a_topic_that_the_upgrading_client_may_not_describe_stays_in_use() {
    let topics = names(0, 1);
    let mut shard = classic_group(&[topics.as_slice()]);
    deny_and_count(&mut shard);
    assert_eq!(shard.consumer_heartbeat("new", 0).error_code, ErrorCode::None);
    let in_use = shard.groups.by_id.values().next().unwrap().topics_in_use();
    assert!(matches!(in_use, TopicsInUse::Only(used) if used.contains(&topics[0])));
}
