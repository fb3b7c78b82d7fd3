//! Tests of classic groups: joining, rebalancing, leaving and the removal of unresponsive members.

use super::harness::*;
use crate::coordinator::AppendError;
use crate::coordinator::group::members::MAX_GROUP_PROTOCOLS;
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::limits::MAX_KAFKA_STRING_BYTES;
use crate::kafka_wire::messages::join_group::JoinGroupResponse;

#[test]
fn consumers_that_start_together_are_in_the_first_generation() {
    let mut shard = TestShard::new();
    let (first, one) = shard.join_with_id(&consumer());
    shard.advance(150);
    let (second, other) = shard.join_with_id(&consumer());
    assert_eq!(shard.join_response(one), None, "the initial rebalance delay has not elapsed");
    shard.advance(500);
    let (one, other) = (shard.join_response(one).unwrap(), shard.join_response(other).unwrap());
    assert_eq!((one.generation_id, one.leader.clone(), one.members.len()), (1, first.clone(), 2));
    assert_eq!((other.generation_id, other.leader.clone(), other.members.len()), (1, first, 0));
    assert_eq!(other.protocol_name, Some("range".into()));

    let follower_sync = shard.sync(&other);
    assert_eq!(shard.sync_result(follower_sync), None, "the leader has not sent the assignment yet");
    assert_eq!(shard.heartbeat(&other), ErrorCode::None);
    let leader_sync = shard.sync(&one);
    assert_eq!(shard.sync_result(leader_sync), Some(Ok(one.member_id)));
    assert_eq!(shard.sync_result(follower_sync), Some(Ok(second)));
    assert_eq!(shard.state(), "Stable");
}

#[test]
fn initial_delay_is_extended_as_kafka_does() {
    let mut shard = TestShard::new();
    shard.settings.initial_rebalance_delay_ms = 3_000;
    let (_, one) = shard.join_with_id(&consumer());
    shard.advance(2_900);
    let (_, other) = shard.join_with_id(&consumer());
    shard.advance(2_900);
    assert_eq!(shard.join_response(one), None);
    shard.advance(300);
    assert!(shard.join_response(one).is_some() && shard.join_response(other).is_some());

    let mut shard = TestShard::new();
    shard.settings.initial_rebalance_delay_ms = 0;
    let (_, only) = shard.join_with_id(&consumer());
    assert!(shard.join_response(only).is_some(), "the join should complete without an initial delay");
}

#[test]
fn new_member_triggers_a_rebalance() {
    let mut shard = TestShard::new();
    let member = shard.stable_group(1).remove(0);
    let (_, joiner) = shard.join_with_id(&consumer());
    assert_eq!(shard.heartbeat(&member), ErrorCode::RebalanceInProgress);
    assert_eq!(shard.commit(Some(&member), 5), ErrorCode::None, "the member owns its partitions until it rejoins");

    let rejoin = shard.join(&JoinParams { member: member.member_id.clone(), ..consumer() });
    let (leader, joiner) = (shard.join_response(rejoin).unwrap(), shard.join_response(joiner).unwrap());
    assert_eq!((leader.generation_id, leader.members.len()), (2, 2));
    assert_eq!(shard.commit(Some(&member), 6), ErrorCode::IllegalGeneration);
    assert_eq!(shard.commit(Some(&leader), 6), ErrorCode::RebalanceInProgress);
    assert_eq!(shard.heartbeat(&member), ErrorCode::IllegalGeneration);
    let follower_sync = shard.sync(&joiner);
    shard.leave(&leader.member_id);
    assert_eq!(shard.sync_result(follower_sync), Some(Err(ErrorCode::RebalanceInProgress)));
}

#[test]
fn retried_join_returns_the_same_generation() {
    let mut shard = TestShard::new();
    let members = shard.stable_group(2);
    let rejoin = |member: &JoinGroupResponse| JoinParams { member: member.member_id.clone(), ..consumer() };
    let follower = shard.join(&rejoin(&members[1]));
    assert_eq!(shard.join_response(follower).unwrap().generation_id, 1);
    assert_eq!(shard.state(), "Stable");

    let leader = shard.join(&rejoin(&members[0]));
    assert_eq!(shard.state(), "PreparingRebalance", "a rejoin by the leader should trigger a rebalance");
    let follower = shard.join(&rejoin(&members[1]));
    let (leader, follower) = (shard.join_response(leader).unwrap(), shard.join_response(follower).unwrap());
    let repeated = shard.join(&rejoin(&leader));
    assert_eq!(shard.join_response(repeated), Some(leader), "a retried join should get the same response");
    let changed = shard.join(&JoinParams { protocols: vec!["sticky", "range"], ..rejoin(&follower) });
    assert_eq!(shard.join_response(changed), None, "changed protocols should trigger a rebalance");
}

#[test]
fn members_are_removed_after_the_session_timeout() {
    let mut shard = TestShard::new();
    let members = shard.stable_group(2);
    shard.advance(30_000);
    assert_eq!(shard.heartbeat(&members[0]), ErrorCode::None);
    shard.advance(30_000);
    assert_eq!(shard.heartbeat(&members[1]), ErrorCode::UnknownMemberId);
    assert_eq!(shard.heartbeat(&members[0]), ErrorCode::RebalanceInProgress);
    shard.log.error = Some(AppendError::NotAvailable);
    shard.advance(60_000);
    assert_eq!(shard.state(), "PreparingRebalance", "the last member should stay until its removal is in the log");
    shard.log.error = None;
    shard.advance(1_000);
    assert_eq!(shard.state(), "Empty");
}

#[test]
fn members_are_removed_after_the_rebalance_timeout() {
    let mut shard = TestShard::new();
    let members = shard.stable_group(2);
    let (_, joiner) = shard.join_with_id(&consumer());
    for _ in 0..10 {
        shard.advance(30_000);
        members.iter().for_each(|member| _ = shard.heartbeat(member));
    }
    let only = shard.join_response(joiner).expect("the rebalance timeout should have elapsed");
    assert_eq!((only.leader.clone(), only.members.len()), (only.member_id.clone(), 1));
    assert_eq!(shard.heartbeat(&members[0]), ErrorCode::UnknownMemberId);

    for _ in 0..10 {
        shard.advance(30_000);
        shard.heartbeat(&only);
    }
    assert_eq!(shard.state(), "Empty", "a member that never sends SyncGroup should be removed");
}

#[test]
fn static_member_restarts_without_a_rebalance() {
    let mut shard = TestShard::new();
    let (one, other) = (shard.join(&static_member("a")), shard.join(&static_member("b")));
    shard.advance(500);
    let (leader, follower) = (shard.join_response(one).unwrap(), shard.join_response(other).unwrap());
    let (leader_sync, follower_sync) = (shard.sync(&leader), shard.sync(&follower));
    assert!(shard.sync_result(leader_sync).unwrap().is_ok() && shard.sync_result(follower_sync).unwrap().is_ok());

    let restarted = shard.join(&static_member("a"));
    let rejoined = shard.join_response(restarted).unwrap();
    assert_eq!((rejoined.generation_id, rejoined.skip_assignment, rejoined.members.len()), (1, true, 2));
    assert_eq!(shard.heartbeat(&leader), ErrorCode::UnknownMemberId);
    assert_eq!(shard.heartbeat(&follower), ErrorCode::None);
    let sync = shard.sync(&JoinGroupResponse { members: Vec::new(), ..rejoined.clone() });
    assert_eq!(shard.sync_result(sync), Some(Ok(leader.member_id)), "the restarted member should keep its assignment");

    let old_client = shard.join(&JoinParams { version: 5, ..static_member("a") });
    let old_client = shard.join_response(old_client).unwrap();
    let leader_and_members = (old_client.leader, old_client.members.len());
    assert_eq!(leader_and_members, (rejoined.member_id.clone(), 0), "an old client must not become leader");
    let zombie = shard.join(&JoinParams { member: rejoined.member_id, ..static_member("a") });
    assert_eq!(shard.join_response(zombie).unwrap().error_code, ErrorCode::FencedInstanceId);
}

#[test]
fn leader_can_retry_sync_after_a_failed_append() {
    let mut shard = TestShard::new();
    let joins = [shard.join_with_id(&consumer()).1, shard.join_with_id(&consumer()).1];
    shard.advance(500);
    let [leader, follower] = joins.map(|id| shard.join_response(id).unwrap());
    let follower_sync = shard.sync(&follower);
    shard.log.error = Some(AppendError::NotAvailable);
    let rejected = shard.sync(&leader);
    assert_eq!(shard.sync_result(rejected), Some(Err(ErrorCode::CoordinatorNotAvailable)));
    assert_eq!(shard.sync_result(follower_sync), None);
    shard.log.error = None;
    let accepted = shard.sync(&leader);
    assert!(shard.sync_result(accepted).unwrap().is_ok() && shard.sync_result(follower_sync).unwrap().is_ok());
}

#[test]
fn generation_survives_a_failover() {
    let mut shard = TestShard::new();
    let members = shard.stable_group(2);
    shard.commit(Some(&members[0]), 42);
    shard.advance(40_000);
    shard.fail_over();
    shard.advance(40_000);
    assert_eq!(shard.heartbeat(&members[1]), ErrorCode::None, "the failover should restart the session timeout");
    assert_eq!(shard.committed(), 42);
    let sync = shard.sync(&members[1]);
    assert_eq!(shard.sync_result(sync), Some(Ok(members[1].member_id.clone())));
}

#[test]
fn invalid_joins_are_rejected() {
    let mut shard = TestShard::new();
    let mut join_error = |params: &JoinParams| {
        let id = shard.join(params);
        shard.join_response(id).unwrap().error_code
    };
    assert_eq!(join_error(&JoinParams { member: "ghost".into(), ..consumer() }), ErrorCode::UnknownMemberId);
    assert_eq!(join_error(&JoinParams { protocols: Vec::new(), ..consumer() }), ErrorCode::InconsistentGroupProtocol);
    assert_eq!(shard.state(), "Dead", "a rejected join should not create the group");
    shard.stable_group(1);
    let other = shard.join(&JoinParams { protocols: vec!["sticky"], ..consumer() });
    assert_eq!(shard.join_response(other).unwrap().error_code, ErrorCode::InconsistentGroupProtocol);
    shard.settings.max_size = 1;
    let second = shard.join(&consumer());
    assert_eq!(shard.join_response(second).unwrap().error_code, ErrorCode::GroupMaxSizeReached);
}

#[test]
fn join_with_too_many_protocols_is_rejected() {
    let mut shard = TestShard::new();
    let protocols = vec!["range"; MAX_GROUP_PROTOCOLS + 1];
    let join = shard.join(&JoinParams { protocols, ..consumer() });
    assert_eq!(shard.join_response(join).map(|response| response.error_code), Some(ErrorCode::InvalidRequest));
}

#[test]
fn member_id_derived_from_the_longest_instance_id_can_be_written() {
    let mut shard = TestShard::new();
    let join = shard.join(&static_member(&"x".repeat(MAX_KAFKA_STRING_BYTES)));
    shard.advance(3_000);
    let member = shard.join_response(join).unwrap();
    let sync = shard.sync(&member);
    assert!(shard.sync_result(sync).unwrap().is_ok());
}

#[test]
fn last_member_expires_even_if_the_group_record_exceeds_the_batch_size_limit() {
    let mut shard = TestShard::new();
    shard.stable_group(1);
    shard.log.max_batch_bytes = 1;
    shard.advance(46_000);
    assert_eq!(shard.state(), "Empty");
}
