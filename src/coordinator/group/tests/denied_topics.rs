//! Tests that the classic members of a consumer group learn nothing about topics that they may not describe.

use std::sync::Arc;

use bytes::Bytes;

use super::harness::*;
use crate::coordinator::group::{GroupResponse, TopicFilter};
use crate::kafka_wire::budget::ResponseBudget;
use crate::kafka_wire::consumer_protocol::ConsumerAssignment;
use crate::kafka_wire::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use crate::kafka_wire::messages::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};
use crate::kafka_wire::{ErrorCode, Text};
use crate::metadata::Image;

/// A version 0 subscription to `orders` and `traces`.
const SUBSCRIPTION: &[u8] = b"\0\0\0\0\0\x02\0\x06orders\0\x06traces\xff\xff\xff\xff";

/// Returns a coordinator whose client may describe only `orders`.
fn restricted_shard() -> TestShard {
    let filter: TopicFilter = Arc::new(|_: &Image, topic: &str| topic == "orders");
    let mut shard = TestShard::new();
    shard.topic_filter = Some(filter);
    shard
}

fn join(shard: &mut TestShard, member_id: &str) -> JoinGroupResponse {
    let metadata = Bytes::from_static(SUBSCRIPTION);
    let request = JoinGroupRequest {
        group_id: "g".into(),
        session_timeout_ms: 45_000,
        rebalance_timeout_ms: 60_000,
        member_id: member_id.into(),
        protocol_type: "consumer".into(),
        protocols: vec![JoinGroupRequestProtocol { name: "range".into(), metadata, ..Default::default() }],
        ..Default::default()
    };
    let id = shard.send_join(3, &request);
    shard.advance(3_000);
    let joined = shard.join_response(id).expect("the initial delay should have elapsed");
    assert_eq!(joined.error_code, ErrorCode::None);
    joined
}

/// Returns the topics that SyncGroup assigns. If the member leads a classic group, it gives itself `proposed`.
fn sync(shard: &mut TestShard, joined: &JoinGroupResponse, proposed: &str) -> Vec<Text> {
    let assignment = ConsumerAssignment { partitions: vec![(proposed.into(), vec![0])], ..Default::default() };
    let own = SyncGroupRequestAssignment {
        member_id: joined.member_id.clone(),
        assignment: assignment.encode(0),
        ..Default::default()
    };
    let request = SyncGroupRequest {
        group_id: "g".into(),
        generation_id: joined.generation_id,
        member_id: joined.member_id.clone(),
        assignments: vec![own],
        ..Default::default()
    };
    let GroupResponse::SyncGroup(synced) = shard.sync_now(&request).response else { panic!("expected SyncGroup") };
    assert_eq!(synced.error_code, ErrorCode::None);
    let assignment = ConsumerAssignment::decode(synced.assignment).unwrap();
    assignment.partitions.into_iter().map(|(topic, _)| topic).collect()
}

/// Returns the subscribed topics of each member of the consumer group.
fn subscriptions(shard: &mut TestShard) -> Vec<Vec<Text>> {
    let budget = ResponseBudget::default();
    let described = shard.with(|groups, env| groups.describe_consumer_group(env, &"g".into(), &budget)).response;
    described.members.into_iter().map(|member| member.subscribed_topic_names).collect()
}

#[test]
fn a_classic_member_is_assigned_only_the_topics_that_it_may_describe() {
    let mut shard = restricted_shard();
    let new = shard.consumer_heartbeat("new", 0);
    let joined = join(&mut shard, "");

    // The first member releases a part of `orders`.
    shard.consumer_heartbeat("new", new.member_epoch);
    let joined = join(&mut shard, &joined.member_id);
    assert_eq!(sync(&mut shard, &joined, "unused"), ["orders"]);

    shard.fail_over();
    assert_eq!(subscriptions(&mut shard), [["orders"], ["orders"]]);

    // The downgrade restores the member's whole subscription, so the next upgrade must check it again.
    shard.consumer_heartbeat("new", -1);
    assert_eq!(shard.state(), "PreparingRebalance");
    assert_eq!(shard.consumer_heartbeat("new", 0).error_code, ErrorCode::None);
    assert_eq!(subscriptions(&mut shard), [["orders"], ["orders"]]);
}

#[test]
fn an_upgrade_leaves_denied_topics_out_of_the_subscriptions() {
    let mut shard = restricted_shard();
    let joined = join(&mut shard, "");
    sync(&mut shard, &joined, "orders");
    assert_eq!(shard.consumer_heartbeat("new", 0).error_code, ErrorCode::None);
    assert_eq!(subscriptions(&mut shard), [["orders"], ["orders"]]);
    shard.fail_over();
    assert_eq!(subscriptions(&mut shard), [["orders"], ["orders"]]);

    // A member that may describe more gets its other topics back when it rejoins.
    shard.topic_filter = None;
    let joined = join(&mut shard, &joined.member_id);
    assert!(sync(&mut shard, &joined, "unused").contains(&Text::from("traces")));
}

#[test]
fn a_classic_member_does_not_gain_the_permissions_of_the_upgrading_client() {
    let mut shard = restricted_shard();
    let joined = join(&mut shard, "");
    sync(&mut shard, &joined, "orders");
    let restricted = shard.topic_filter.take();
    assert_eq!(shard.consumer_heartbeat("new", 0).error_code, ErrorCode::None);

    shard.topic_filter = restricted;
    let joined = join(&mut shard, &joined.member_id);
    assert!(!sync(&mut shard, &joined, "unused").contains(&Text::from("traces")));
}

#[test]
fn a_denied_topic_in_an_assignment_prevents_the_upgrade_whether_or_not_it_exists() {
    let upgrade = |assigned: &str| {
        let mut shard = restricted_shard();
        let joined = join(&mut shard, "");
        sync(&mut shard, &joined, assigned);
        let response = shard.consumer_heartbeat("new", 0);
        assert_eq!(shard.state(), "Stable");
        response
    };
    let existing = upgrade("traces");
    assert_eq!(existing.error_code, ErrorCode::GroupIdNotFound);
    assert_eq!(existing, upgrade("missing"));
}
