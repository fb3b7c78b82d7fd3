//! Tests of the events that groups emit, and of the diagnosis of groups that are stuck.

use super::harness::*;
use crate::base::time::Millis;
use crate::coordinator::group::diagnosis::{AwaitedAction, MAX_EXPLAINED_MEMBERS};
use crate::coordinator::group::events::MAX_GROUP_EVENT_TEXT_BYTES;
use crate::coordinator::group::{Diagnosis, GroupEvent};
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::consumer_group_heartbeat::{ConsumerGroupHeartbeatRequest, TopicPartitions};
use crate::kafka_wire::messages::leave_group::{LeaveGroupRequest, MemberIdentity};

/// Takes the events since the last call, each as its kind and reason.
fn take_events(shard: &mut TestShard) -> Vec<String> {
    let format = |event: GroupEvent| format!("{} {}", event.kind.code(), event.cause.reason.code_and_text().0);
    shard.events.drain(..).map(format).collect()
}

fn diagnose(shard: &TestShard) -> Diagnosis {
    shard.groups.diagnose(&"g".into()).expect("the group should exist").response
}

fn awaited(shard: &TestShard) -> Vec<(String, AwaitedAction)> {
    diagnose(shard).awaited.iter().map(|it| (it.label.id.to_string(), it.action.unwrap())).collect()
}

#[test]
fn classic_group_reports_a_rebalance_but_not_heartbeats_commits_or_replay() {
    let mut shard = TestShard::new();
    let members = shard.stable_group(2);
    assert_eq!(shard.events[3].duration_ms, Some(3_000));
    let joined = "member_joined new_member";
    assert_eq!(
        take_events(&mut shard),
        [joined, "rebalance_started new_member", joined, "rebalance_completed assigned"]
    );
    assert_eq!(shard.heartbeat(&members[0]), ErrorCode::None);
    assert_eq!(shard.commit(Some(&members[1]), 5), ErrorCode::None);
    assert_eq!(diagnose(&shard).longest_silent.unwrap().last_heard, Some(Millis(3_000)));
    shard.fail_over();
    assert_eq!(shard.events, []);
    assert_eq!(diagnose(&shard).longest_silent.unwrap().last_heard, None, "a new coordinator has heard from nobody");
}

#[test]
fn silent_classic_member_is_evicted_at_the_reported_time() {
    let mut shard = TestShard::new();
    let silent = shard.stable_group(1).remove(0).member_id.to_string();
    shard.advance(2_000);
    let (leader, _) = shard.join_with_id(&consumer());
    shard.events.clear();
    assert_eq!(awaited(&shard), [(silent, AwaitedAction::Rejoin)]);
    let Diagnosis { rebalance, awaited: members, .. } = diagnose(&shard);
    assert_eq!(rebalance.unwrap().0, Millis(5_000));
    assert_eq!((members[0].last_heard, members[0].label.host.as_str()), (Some(Millis(3_000)), "10.0.0.1"));
    shard.advance(members[0].session_deadline.unwrap().0 - shard.now - 1);
    assert_eq!(shard.events, []);
    shard.advance(1);
    assert_eq!(take_events(&mut shard), ["member_evicted session_timeout"]);
    assert_eq!(awaited(&shard), [(leader.to_string(), AwaitedAction::Assign)]);
    shard.advance(45_000);
    assert_eq!(take_events(&mut shard), ["member_evicted session_timeout", "rebalance_completed emptied"]);
}

#[test]
fn classic_member_that_only_sends_heartbeats_is_evicted_at_the_join_deadline() {
    let mut shard = TestShard::new();
    let members = shard.stable_group(2);
    shard.events.clear();
    shard.join(&JoinParams { member: members[0].member_id.clone(), ..consumer() });
    let deadline = diagnose(&shard).awaited[0].action_deadline.unwrap();
    while shard.now < deadline.0 {
        assert_eq!(shard.heartbeat(&members[1]), ErrorCode::RebalanceInProgress);
        shard.advance(10_000);
    }
    assert_eq!(take_events(&mut shard), ["rebalance_started leader_rejoined", "member_evicted join_timeout"]);
}

#[test]
fn client_reasons_and_member_lists_are_bounded() {
    let mut shard = TestShard::new();
    let member_id = shard.stable_group(MAX_EXPLAINED_MEMBERS + 3).remove(0).member_id;
    shard.events.clear();
    let members = vec![MemberIdentity { member_id, reason: Some("é".repeat(5_000).into()), ..Default::default() }];
    let request = LeaveGroupRequest { group_id: "g".into(), members, ..Default::default() };
    shard.with(|groups, env| groups.leave(env, 5, &request));
    let expected = "é".repeat(MAX_GROUP_EVENT_TEXT_BYTES / 2);
    assert!(shard.events.iter().all(|event| event.cause.client_reason.as_deref() == Some(expected.as_str())));
    assert_eq!(take_events(&mut shard), ["member_left left", "rebalance_started left"]);
    let diagnosis = diagnose(&shard);
    assert_eq!((diagnosis.awaited.len(), diagnosis.awaited_count), (MAX_EXPLAINED_MEMBERS, MAX_EXPLAINED_MEMBERS + 2));
}

#[test]
fn consumer_group_waits_for_the_member_that_does_not_revoke() {
    let mut shard = TestShard::new();
    let epoch = shard.consumer_heartbeat("a", 0).member_epoch;
    let started = ["member_joined new_member", "rebalance_started new_member"];
    assert_eq!(take_events(&mut shard), [started[0], started[1], "rebalance_completed assigned"]);
    let owned = vec![TopicPartitions { topic_id: ORDERS.0, partitions: vec![0, 1, 2], ..Default::default() }];
    let stubborn = ConsumerGroupHeartbeatRequest { topic_partitions: Some(owned), ..consumer_request("a", epoch) };
    shard.send_heartbeat(&stubborn);
    assert_eq!(shard.events, []);

    let epoch = shard.consumer_heartbeat("b", 0).member_epoch;
    assert_eq!(awaited(&shard), [("a".to_owned(), AwaitedAction::Heartbeat)]);
    for _ in 0..2 {
        shard.send_heartbeat(&stubborn);
        shard.consumer_heartbeat("b", epoch);
        assert_eq!(awaited(&shard), [("a".to_owned(), AwaitedAction::Revoke)]);
        assert_eq!(diagnose(&shard).awaited[0].action_deadline, Some(Millis(60_000)));
        shard.advance(30_000);
    }
    assert_eq!(take_events(&mut shard), [started[0], started[1], "member_evicted revocation_timeout"]);

    shard.fail_over();
    shard.consumer_heartbeat("b", epoch);
    assert_eq!(take_events(&mut shard), ["rebalance_started resumed", "rebalance_completed assigned"]);
    shard.advance(45_000);
    assert_eq!(take_events(&mut shard), ["member_evicted session_timeout"]);
}

#[test]
fn static_consumer_leaves_and_returns_without_a_rebalance() {
    let mut shard = TestShard::new();
    let request =
        |id, epoch| ConsumerGroupHeartbeatRequest { instance_id: Some("i".into()), ..consumer_request(id, epoch) };
    shard.send_heartbeat(&request("a", 0));
    shard.events.clear();
    shard.send_heartbeat(&request("a", -2));
    assert_eq!(awaited(&shard), [("a".to_owned(), AwaitedAction::Return)]);
    shard.send_heartbeat(&request("b", 0));
    shard.send_heartbeat(&request("b", -1));
    let expected = ["member_left left_temporarily", "member_joined static_member_replaced", "member_left left"];
    assert_eq!(take_events(&mut shard), expected);
}
