//! Tests of state that grows by more than its request shows: assignments, matches of patterns, migrations and replay.

use bytes::Bytes;

use super::harness::*;
use crate::base::ids::{ProducerId, Uuid};
use crate::base::ledger::Owner;
use crate::coordinator::group::ClientInfo;
use crate::coordinator::totals::Totals;
use crate::kafka_wire::consumer_protocol::ConsumerAssignment;
use crate::kafka_wire::messages::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
};
use crate::kafka_wire::messages::share_group_heartbeat::ShareGroupHeartbeatRequest;
use crate::kafka_wire::messages::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};
use crate::kafka_wire::{ErrorCode, Text};

const CLIENT: ClientInfo<'static> = ClientInfo { id: "app", host: "/10.0.0.1", topic_filter: None, matches: None };

const LIMIT_BYTES: u64 = 100_000;

/// Nine tenths of twice the total, to which the existing state of one user may grow.
const MAX_USER_BYTES: u64 = 180_000;

/// Returns a coordinator whose topics `orders` and `traces` each fit in a user's share, but not together.
fn limited_shard() -> TestShard {
    let mut shard = TestShard::with_partitions(500);
    shard.totals = Totals::new(u64::MAX, LIMIT_BYTES, 0);
    shard.owner = Owner::new("User:eve");
    shard
}

/// Returns a heartbeat that subscribes to `topics` and reports no partitions as owned.
pub(super) fn subscribe(member: &str, epoch: i32, topics: &[&str]) -> ConsumerGroupHeartbeatRequest {
    let subscribed_topic_names = Some(topics.iter().map(|name| Text::from(*name)).collect());
    ConsumerGroupHeartbeatRequest { subscribed_topic_names, ..consumer_request(member, epoch) }
}

/// Sends a heartbeat with the result of the scan that it needs.
pub(super) fn send_with_scan(
    shard: &mut TestShard,
    request: &ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    let scan = shard.with(|groups, env| groups.plan_pattern_scan(env, CLIENT, request));
    let matches = scan.and_then(|mut scan| std::iter::repeat_with(|| scan.step()).flatten().next());
    let client = ClientInfo { matches: matches.as_ref(), ..CLIENT };
    shard.with(|groups, env| groups.consumer_heartbeat(env, client, 1, request)).response
}

#[test]
fn a_topic_that_is_created_later_is_assigned_only_once_it_fits() {
    let mut shard = limited_shard();
    let other = |epoch| ConsumerGroupHeartbeatRequest { group_id: "other".into(), ..consumer_request("m", epoch) };
    let epoch = shard.send_heartbeat(&subscribe("m", 0, &["late"])).member_epoch;
    assert_eq!(assigned_partitions(&shard.send_heartbeat(&other(0))).len(), 500);

    shard.create_topic(20, "late", 500);
    let request = subscribe("m", epoch, &["late"]);
    let refused = shard.send_heartbeat(&request);
    assert_eq!(refused.error_code, ErrorCode::CoordinatorNotAvailable);
    assert!(refused.error_message.unwrap().contains("User:eve uses"));
    assert!(shard.totals.groups.used() <= MAX_USER_BYTES);

    assert_eq!(shard.send_heartbeat(&other(-1)).error_code, ErrorCode::None);
    shard.advance(1_000);
    assert_eq!(assigned_partitions(&shard.send_heartbeat(&request)).len(), 500);
}

#[test]
fn a_member_keeps_its_partitions_while_more_do_not_fit_and_can_unsubscribe() {
    let mut shard = limited_shard();
    let epoch = shard.send_heartbeat(&subscribe("m", 0, &["orders", "late"])).member_epoch;
    let used = shard.totals.groups.used();

    shard.create_topic(20, "late", 5_000);
    let kept = shard.send_heartbeat(&subscribe("m", epoch, &["orders", "late"]));
    assert_eq!((kept.error_code, assigned_partitions(&kept).len()), (ErrorCode::None, 500));
    assert_eq!(shard.totals.groups.used(), used);

    let unsubscribed = shard.send_heartbeat(&subscribe("m", epoch, &["late"]));
    assert_eq!((unsubscribed.error_code, assigned_partitions(&unsubscribed).len()), (ErrorCode::None, 0));
    assert!(shard.totals.groups.used() < used / 10);
}

#[test]
fn a_deleted_topic_is_revoked_to_make_room_for_the_one_that_replaces_it() {
    let mut shard = limited_shard();
    let epoch = shard.consumer_heartbeat("m", 0).member_epoch;
    shard.delete_topic(ORDERS);
    shard.create_topic(20, "orders", 500);

    // The subscription has not changed, so only a new epoch can make the member give up the old partitions.
    let revoked = shard.consumer_heartbeat("m", epoch);
    assert_eq!((revoked.error_code, assigned_partitions(&revoked).len()), (ErrorCode::None, 0));

    shard.fail_over();
    let assigned = shard.consumer_heartbeat("m", revoked.member_epoch);
    assert_eq!(assigned_partitions(&assigned).len(), 500);
    assert_eq!(assigned.assignment.unwrap().topic_partitions[0].topic_id, Uuid([20; 16]));
}

#[test]
fn a_user_beyond_its_share_can_rebalance_and_shrink() {
    let mut shard = TestShard::with_partitions(500);
    let first = shard.send_heartbeat(&subscribe("first", 0, &["orders", "traces"]));
    let second = shard.send_heartbeat(&subscribe("second", 0, &["traces"]));
    shard.totals = Totals::new(u64::MAX, 1, 0);
    shard.fail_over();

    // The first member gives up one topic, so both members share the other.
    let first = shard.send_heartbeat(&subscribe("first", first.member_epoch, &["traces"]));
    assert_eq!((first.error_code, assigned_partitions(&first).len()), (ErrorCode::None, 250));
    let second = shard.send_heartbeat(&subscribe("second", second.member_epoch, &["traces"]));
    assert_eq!((second.error_code, assigned_partitions(&second).len()), (ErrorCode::None, 250));
}

#[test]
fn partitions_that_are_not_revoked_make_no_room_for_others() {
    let mut shard = limited_shard();
    let epoch = shard.consumer_heartbeat("first", 0).member_epoch;
    let unconfirmed = ConsumerGroupHeartbeatRequest { topic_partitions: None, ..subscribe("first", epoch, &[]) };
    assert_eq!(shard.send_heartbeat(&unconfirmed).error_code, ErrorCode::None);

    let second = subscribe("second", 0, &["traces"]);
    assert_eq!(shard.send_heartbeat(&second).error_code, ErrorCode::CoordinatorNotAvailable);
    assert_eq!(shard.send_heartbeat(&subscribe("first", epoch, &[])).error_code, ErrorCode::None);
    assert_eq!(assigned_partitions(&shard.send_heartbeat(&second)).len(), 500);
}

#[test]
fn a_user_cannot_take_over_an_assignment_that_it_has_no_room_for() {
    let mut shard = limited_shard();
    shard.consumer_heartbeat("m", 0);
    shard.owner = Owner::new("User:mallory");
    assert_eq!(shard.consumer_heartbeat("m", 0).error_code, ErrorCode::CoordinatorNotAvailable);
}

#[test]
fn the_topics_that_match_a_pattern_must_fit() {
    let mut shard = limited_shard();
    shard.totals = Totals::new(u64::MAX, 20_000, 0);
    let request = |epoch| ConsumerGroupHeartbeatRequest {
        subscribed_topic_regex: Some("late.*".into()),
        ..subscribe("m", epoch, &[])
    };
    let epoch = send_with_scan(&mut shard, &request(0)).member_epoch;
    let used = shard.totals.groups.used();

    for id in 20..220 {
        shard.create_topic(id, &format!("late-{id:0200}"), 1);
    }
    shard.advance(1_000);
    assert_eq!(send_with_scan(&mut shard, &request(epoch)).error_code, ErrorCode::CoordinatorNotAvailable);
    assert_eq!(shard.totals.groups.used(), used);

    shard.totals = Totals::unlimited();
    shard.advance(1_000);
    assert_eq!(assigned_partitions(&send_with_scan(&mut shard, &request(epoch))).len(), 200);
}

#[test]
fn a_classic_group_is_upgraded_only_if_its_decoded_assignment_fits() {
    let mut shard = limited_shard();
    let (member_id, _) = shard.join_with_id(&consumer());
    shard.advance(3_000);
    let partitions = vec![(Text::from("orders"), (0..5_000).collect())];
    let assignment = ConsumerAssignment { partitions, user_data: Bytes::new() }.encode(1);
    let assignments =
        vec![SyncGroupRequestAssignment { member_id: member_id.clone(), assignment, ..Default::default() }];
    let request =
        SyncGroupRequest { group_id: "g".into(), generation_id: 1, member_id, assignments, ..Default::default() };
    shard.send_sync(&request);

    assert_eq!(shard.consumer_heartbeat("new", 0).error_code, ErrorCode::CoordinatorNotAvailable);
    assert_eq!(shard.state(), "Stable");
}

#[test]
fn a_consumer_group_is_downgraded_only_if_its_encoded_assignment_fits() {
    let mut shard = TestShard::new();
    shard.consumer_heartbeat("new", 0);
    shard.join_with_id(&consumer());
    shard.totals = Totals::new(1, u64::MAX, 0);
    shard.fail_over();

    assert_eq!(shard.consumer_heartbeat("new", -1).error_code, ErrorCode::None);
    assert_eq!(shard.state(), "Dead", "the group should not be a classic one");
}

#[test]
fn a_classic_member_that_left_is_charged_until_the_log_has_a_generation_without_it() {
    let mut shard = TestShard::new();
    let (small, small_join) = shard.join_with_id(&consumer());
    let (large, large_join) = shard.join_with_id(&JoinParams { owned: vec![0; 50_000], ..consumer() });
    shard.advance(3_000);
    for join in [small_join, large_join] {
        let joined = shard.join_response(join).unwrap();
        shard.sync(&joined);
    }
    assert_eq!(shard.leave(&large), ErrorCode::None);
    assert!(shard.totals.members.used() > 200_000);

    let join = shard.join(&JoinParams { member: small, ..consumer() });
    let joined = shard.join_response(join).unwrap();
    shard.sync(&joined);
    assert!(shard.totals.members.used() < 10_000);
}

#[test]
fn a_share_group_pays_for_topics_before_they_exist() {
    let mut shard = limited_shard();
    shard.settings.share.max_size = 1;
    shard.settings.share.session_timeout_ms = 45_000;
    let mut join = |topics: usize| {
        let request = ShareGroupHeartbeatRequest {
            group_id: "g".into(),
            member_id: "worker".into(),
            subscribed_topic_names: Some((0..topics).map(|number| format!("late-{number}").into()).collect()),
            ..Default::default()
        };
        shard.with(|groups, env| groups.share_heartbeat(env, CLIENT, &request)).response.error_code
    };
    assert_eq!(join(100), ErrorCode::None);
    assert_eq!(join(1_000), ErrorCode::CoordinatorNotAvailable);
}

#[test]
fn replayed_offsets_keep_no_further_copies_of_the_group_id() {
    let mut shard = TestShard::new();
    shard.commit(None, 1);
    shard.commit_in_transaction(ProducerId(1), None, 2);
    let groups = replay_log(&shard.log.records);
    let id = groups.by_id.keys().next().unwrap().as_bytes().as_ptr_range();
    let in_transaction = groups.open_transactions[&ProducerId(1)].groups.first().unwrap();
    assert_eq!(in_transaction.as_bytes().as_ptr_range(), id);

    // In a record's key, only a length of two bytes separates the topic from the group id.
    let (key, _) = groups.committed_offsets(None).items.remove(0);
    assert_ne!(key.topic.as_bytes().as_ptr(), id.end.wrapping_add(2));
}

#[test]
fn each_copy_of_a_long_group_id_is_charged() {
    let mut shard = TestShard::new();
    let group_id = "g".repeat(30_000).into();
    shard.send_heartbeat(&ConsumerGroupHeartbeatRequest { group_id, ..consumer_request("m", 0) });
    assert!(shard.totals.members.used() > 90_000);
}
