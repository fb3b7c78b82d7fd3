//! Tests of the totals of memory for members and groups, and of the expiry of share groups.

use super::harness::*;
use crate::base::ids::ProducerId;
use crate::base::ledger::Owner;
use crate::base::time::Millis;
use crate::coordinator::group::ClientInfo;
use crate::coordinator::totals::Totals;
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use crate::kafka_wire::messages::offset_commit::OffsetCommitRequest;
use crate::kafka_wire::messages::share_group_heartbeat::ShareGroupHeartbeatRequest;
use crate::kafka_wire::messages::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};

const LIMIT_BYTES: u64 = 400_000;

fn limited_shard() -> TestShard {
    let mut shard = TestShard::new();
    shard.totals = Totals::new(LIMIT_BYTES, u64::MAX, 0);
    shard
}

/// Returns the join parameters of a member with 200 KB of metadata.
fn large_member() -> JoinParams {
    JoinParams { owned: vec![0; 50_000], version: 3, ..consumer() }
}

/// Returns the error code of a JoinGroup request that is expected to fail immediately.
fn rejection(shard: &mut TestShard, params: &JoinParams) -> Option<ErrorCode> {
    let join = shard.join(params);
    shard.join_response(join).map(|response| response.error_code).filter(|code| code.is_error())
}

#[test]
fn large_members_are_rejected_until_others_expire() {
    let mut shard = limited_shard();
    assert_eq!(rejection(&mut shard, &large_member()), None);
    assert_eq!(rejection(&mut shard, &large_member()), Some(ErrorCode::CoordinatorNotAvailable));
    assert!(shard.totals.members.take_rejection(Millis(0)).is_some());
    assert_eq!(rejection(&mut shard, &JoinParams { version: 3, ..consumer() }), None, "a small member still fits");

    shard.advance(60_000);
    assert_eq!(shard.totals.members.used(), 0);
    assert_eq!(rejection(&mut shard, &large_member()), None);
}

#[test]
fn existing_members_rejoin_when_the_budget_is_exceeded_after_a_failover() {
    let mut shard = limited_shard();
    let member = shard.stable_group(1).remove(0);
    shard.totals = Totals::new(1, u64::MAX, 0);
    shard.fail_over();
    assert!(shard.totals.members.used() > 1);
    assert_eq!(rejection(&mut shard, &consumer()), Some(ErrorCode::CoordinatorNotAvailable));

    let join = shard.join(&JoinParams { member: member.member_id, ..consumer() });
    let member = shard.join_response(join).unwrap();
    let sync = shard.sync(&member);
    assert_eq!(shard.sync_result(sync), Some(Ok(member.member_id)));

    shard.groups = Default::default();
    assert_eq!(shard.totals.members.used(), 0, "dropping the shard should release its memory");
}

#[test]
fn existing_members_may_grow_in_a_rebalance_when_the_budget_is_full() {
    let mut shard = limited_shard();
    let member = shard.stable_group(1).remove(0);
    shard.totals = Totals::new(shard.totals.members.used(), u64::MAX, 0);
    shard.fail_over();
    assert_eq!(rejection(&mut shard, &consumer()), Some(ErrorCode::CoordinatorNotAvailable));
    let grown = JoinParams { member: member.member_id, owned: vec![0; 100], ..consumer() };
    assert_eq!(rejection(&mut shard, &grown), None);
}

#[test]
fn assignments_are_charged() {
    let mut shard = limited_shard();
    let (member_id, _) = shard.join_with_id(&consumer());
    shard.advance(3_000);
    let assignment = vec![0; LIMIT_BYTES as usize].into();
    let assignments =
        vec![SyncGroupRequestAssignment { member_id: member_id.clone(), assignment, ..Default::default() }];
    let request =
        SyncGroupRequest { group_id: "g".into(), generation_id: 1, member_id, assignments, ..Default::default() };
    let sync = shard.send_sync(&request);
    assert_eq!(shard.sync_result(sync), Some(Err(ErrorCode::CoordinatorNotAvailable)));
}

#[test]
fn identical_subscriptions_of_a_consumer_group_are_charged_once() {
    let mut shard = limited_shard();
    let mut join = |member, prefix| {
        let subscribed_topic_names = Some((0..2_000).map(|number| format!("{prefix}-{number}").into()).collect());
        let request = ConsumerGroupHeartbeatRequest { subscribed_topic_names, ..consumer_request(member, 0) };
        shard.send_heartbeat(&request).error_code
    };
    assert_eq!(join("first", "orders"), ErrorCode::None);
    assert_eq!(join("second", "orders"), ErrorCode::None);
    assert_eq!(join("third", "traces"), ErrorCode::CoordinatorNotAvailable);
    shard.advance(60_000);
    assert_eq!(shard.totals.members.used(), 0);
}

fn log_in(shard: &mut TestShard, principal: &str) {
    shard.owner = Owner::new(principal);
}

/// Checks that a new coordinator charges the same principals the same amounts, and returns their names.
fn owners_after_failover(shard: &mut TestShard) -> Vec<String> {
    let usage = shard.totals.usage();
    log_in(shard, "");
    shard.fail_over();
    assert_eq!(shard.totals.usage(), usage);
    usage.iter().map(|usage| format!("{} {}", usage.resource, usage.owner)).collect()
}

fn share_heartbeat(shard: &mut TestShard, member_epoch: i32) {
    let request = ShareGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: "worker".into(),
        member_epoch,
        subscribed_topic_names: Some(vec!["orders".into()]),
        ..Default::default()
    };
    let client = ClientInfo { id: "app", host: "/10.0.0.1", topic_filter: None, matches: None };
    let reply = shard.with(|groups, env| groups.share_heartbeat(env, client, &request));
    assert_eq!(reply.response.error_code, ErrorCode::None);
}

#[test]
fn an_assignment_is_charged_to_the_leader_that_supplied_it() {
    let mut shard = limited_shard();
    log_in(&mut shard, "User:billing");
    let (_, join) = shard.join_with_id(&consumer());
    shard.advance(3_000);
    let joined = shard.join_response(join).unwrap();
    let before = shard.totals.usage();

    log_in(&mut shard, "User:mallory");
    shard.sync(&joined);
    assert_eq!(shard.totals.usage()[0], before[0]);
    let owners = owners_after_failover(&mut shard);
    assert_eq!(owners, ["group_member_bytes User:billing", "group_member_bytes User:mallory"]);
}

#[test]
fn a_principal_that_takes_over_a_member_pays_for_it() {
    let mut shard = limited_shard();
    log_in(&mut shard, "User:billing");
    shard.consumer_heartbeat("first", 0);
    assert_eq!(
        owners_after_failover(&mut shard),
        ["group_member_bytes User:billing", "group_state_bytes User:billing"]
    );
    log_in(&mut shard, "User:mallory");
    shard.consumer_heartbeat("first", 0);
    assert_eq!(
        owners_after_failover(&mut shard),
        ["group_member_bytes User:mallory", "group_state_bytes User:mallory"]
    );
}

#[test]
fn a_full_total_rejects_only_the_new_offsets_of_its_user() {
    let mut shard = TestShard::with_partitions(500);
    shard.totals = Totals::new(0, 100_000, 0);
    let commit = |shard: &mut TestShard, partition| {
        // An expiry time must not make the record lose its owner.
        let request = OffsetCommitRequest { retention_time_ms: 1_000, ..commit_request(None, ORDERS, partition, 7) };
        let reply = shard.with(|groups, env| groups.commit_offsets(env, 10, &request));
        reply.response.topics[0].partitions[0].error_code
    };
    log_in(&mut shard, "User:mallory");
    assert!((0..400).any(|partition| commit(&mut shard, partition) == ErrorCode::PolicyViolation));
    assert_eq!(commit(&mut shard, 0), ErrorCode::None);
    assert_eq!(shard.commit_in_transaction(ProducerId(1), None, 8), ErrorCode::None);
    log_in(&mut shard, "User:billing");
    assert_eq!(commit(&mut shard, 499), ErrorCode::None);
    assert_eq!(owners_after_failover(&mut shard), ["group_state_bytes User:billing", "group_state_bytes User:mallory"]);

    shard.end_transaction(ProducerId(1), false).unwrap();
    shard.advance(shard.settings.offsets_retention_check_ms);
    assert_eq!(shard.totals.usage(), []);
}

#[test]
fn a_pending_offset_is_charged_for_its_indexes_until_its_transaction_ends() {
    let mut shard = TestShard::new();
    shard.totals = Totals::new(0, 100_000, 0);
    log_in(&mut shard, "User:billing");
    shard.commit_in_transaction(ProducerId(1), None, 1);
    shard.end_transaction(ProducerId(1), true).unwrap();
    let committed = shard.totals.groups.used();

    shard.commit_in_transaction(ProducerId(1), None, 2);
    let pending = shard.totals.groups.used() - committed;
    assert!(pending > 800, "a pending offset counts as only {pending} bytes");
    shard.commit_in_transaction(ProducerId(2), None, 3);
    owners_after_failover(&mut shard);

    shard.end_transaction(ProducerId(1), true).unwrap();
    assert_eq!(shard.totals.groups.used(), committed + pending);
    shard.end_transaction(ProducerId(2), false).unwrap();
    assert_eq!(shard.totals.groups.used(), committed);
}

#[test]
fn a_share_group_expires_after_it_was_unused_for_the_retention_period() {
    let mut shard = TestShard::new();
    shard.settings.offsets_retention_ms = 1_000;
    shard.settings.share.max_size = 1;
    shard.settings.share.session_timeout_ms = 45_000;
    let id = "g".into();
    let expire = |shard: &mut TestShard| {
        let is_confirmed = shard.with(|groups, env| groups.confirm_share_group_expiry(env, &id)).response;
        assert_eq!(shard.with(|groups, env| groups.delete_expired_share_group(env, &id)).response, is_confirmed);
        is_confirmed
    };
    log_in(&mut shard, "User:billing");
    share_heartbeat(&mut shard, 0);
    assert_eq!(
        owners_after_failover(&mut shard),
        ["group_member_bytes User:billing", "group_state_bytes User:billing"]
    );
    shard.advance(2_000);
    assert!(!expire(&mut shard), "the group has a member");

    share_heartbeat(&mut shard, -1);
    shard.advance(999);
    assert!(!expire(&mut shard));
    shard.with(|groups, env| groups.require_empty_share_group(env, &id, true)).response.unwrap();
    shard.advance(999);
    assert!(!expire(&mut shard), "a reset should restart the period");

    assert_eq!(owners_after_failover(&mut shard), ["group_state_bytes User:billing"]);
    shard.advance(1);
    assert_eq!(shard.with(|groups, env| groups.expired_share_groups(env, None)).items, ["g"]);
    assert!(expire(&mut shard));
    assert_eq!(shard.totals.usage(), []);
}
