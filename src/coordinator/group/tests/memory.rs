//! Tests of the memory budget for group members.

use super::harness::*;
use crate::coordinator::group::MemberBudget;
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use crate::kafka_wire::messages::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};

const LIMIT_BYTES: usize = 400_000;

fn limited_shard() -> TestShard {
    let mut shard = TestShard::new();
    shard.member_budget = MemberBudget::new(LIMIT_BYTES);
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
    assert!(shard.member_budget.take_rejection());
    assert_eq!(rejection(&mut shard, &JoinParams { version: 3, ..consumer() }), None, "a small member still fits");

    shard.advance(60_000);
    assert_eq!(shard.member_budget.used_bytes(), 0);
    assert_eq!(rejection(&mut shard, &large_member()), None);
}

#[test]
fn existing_members_rejoin_when_the_budget_is_exceeded_after_a_failover() {
    let mut shard = limited_shard();
    let member = shard.stable_group(1).remove(0);
    shard.member_budget = MemberBudget::new(1);
    shard.fail_over();
    assert!(shard.member_budget.used_bytes() > 1);
    assert_eq!(rejection(&mut shard, &consumer()), Some(ErrorCode::CoordinatorNotAvailable));

    let join = shard.join(&JoinParams { member: member.member_id, ..consumer() });
    let member = shard.join_response(join).unwrap();
    let sync = shard.sync(&member);
    assert_eq!(shard.sync_result(sync), Some(Ok(member.member_id)));

    shard.groups = Default::default();
    assert_eq!(shard.member_budget.used_bytes(), 0, "dropping the shard should release its memory");
}

#[test]
fn existing_members_may_grow_in_a_rebalance_when_the_budget_is_full() {
    let mut shard = limited_shard();
    let member = shard.stable_group(1).remove(0);
    shard.member_budget = MemberBudget::new(shard.member_budget.used_bytes());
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
    let assignment = vec![0; LIMIT_BYTES].into();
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
    assert_eq!(shard.member_budget.used_bytes(), 0);
}
