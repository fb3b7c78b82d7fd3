//! Tests that a group is described only if its description fits in the request's budget.

use super::harness::*;
use crate::coordinator::group::ClientInfo;
use crate::kafka_wire::budget::ResponseBudget;
use crate::kafka_wire::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use crate::kafka_wire::messages::share_group_heartbeat::ShareGroupHeartbeatRequest;
use crate::kafka_wire::{ErrorCode, Text};

const MEMBERS: usize = 10;
const TOPICS: usize = 1_000;

/// A budget that fits the subscriptions of all members once, but not twice.
const BUDGET_BYTES: usize = MEMBERS * TOPICS * size_of::<Text>() * 3 / 2;

fn topic_names() -> Vec<Text> {
    (0..TOPICS).map(|index| format!("topic-{index}").into()).collect()
}

#[test]
fn a_shared_subscription_counts_once_for_each_member() {
    let mut shard = TestShard::new();
    shard.settings.consumer.max_size = MEMBERS;
    for member in 0..MEMBERS {
        let join = consumer_request(&format!("member-{member}"), 0);
        let request = ConsumerGroupHeartbeatRequest { subscribed_topic_names: Some(topic_names()), ..join };
        assert_eq!(shard.send_heartbeat(&request).error_code, ErrorCode::None);
    }

    let id = Text::from("g");
    let budget = ResponseBudget::new(BUDGET_BYTES);
    for expected in [(ErrorCode::None, MEMBERS), (ErrorCode::MessageTooLarge, 0)] {
        let group = shard.with(|groups, env| groups.describe_consumer_group(env, &id, &budget)).response;
        assert_eq!((group.error_code, group.members.len()), expected);
    }
    assert_eq!(budget.reserve(BUDGET_BYTES / 10), Ok(()), "a group that does not fit must reserve nothing");
}

#[test]
fn a_share_group_that_does_not_fit_still_lists_the_owners_of_its_topics() {
    let mut shard = TestShard::new();
    shard.settings.share.max_size = MEMBERS;
    shard.settings.share.session_timeout_ms = 45_000;
    let id = Text::from("g");
    for member in 0..MEMBERS {
        let request = ShareGroupHeartbeatRequest {
            group_id: id.clone(),
            member_id: format!("member-{member}").into(),
            member_epoch: 0,
            subscribed_topic_names: Some(topic_names()),
            ..Default::default()
        };
        let client = ClientInfo { id: "app", host: "/10.0.0.1", topic_filter: None, matches: None };
        let reply = shard.with(|groups, env| groups.share_heartbeat(env, client, &request));
        assert_eq!(reply.response.error_code, ErrorCode::None);
    }

    let budget = ResponseBudget::new(BUDGET_BYTES);
    for expected in [(ErrorCode::None, MEMBERS), (ErrorCode::MessageTooLarge, 0)] {
        let group = shard.with(|groups, env| groups.describe_share_group(env, &id, &budget)).response;
        assert_eq!((group.error_code, group.members.len()), expected);
    }

    let owners = shard.with(|groups, env| groups.list_share_topic_owners(env, &id)).response.members;
    let listed: usize = owners.iter().map(|member| member.subscribed_topic_names.len()).sum();
    assert_eq!(listed, TOPICS);
}

#[test]
fn a_classic_group_that_does_not_fit_fails_in_every_version() {
    let mut shard = TestShard::new();
    shard.stable_group(2);
    for version in 0..=6 {
        let group = shard.groups.describe(&"g".into(), version, &ResponseBudget::new(300)).response;
        assert_eq!((group.error_code, group.members.len()), (ErrorCode::MessageTooLarge, 0));
    }
}
