//! Classic groups: joining, rebalancing, leaving, and what becomes of who does not answer.

use super::shard::*;
use crate::base::limits::{GROUP_PROTOCOLS_MAX, KAFKA_STRING_BYTES_MAX};
use crate::coordinator::AppendError;
use crate::wire::ErrorCode;
use crate::wire::messages::join_group::JoinGroupResponse;

#[test]
fn consumers_that_start_together_are_in_the_first_generation() {
    let mut shard = Shard::new();
    let (first, one) = shard.join_with_id(&consumer());
    shard.pass(150);
    let (second, other) = shard.join_with_id(&consumer());
    assert_eq!(shard.joined(one), None, "it may still grow");
    shard.pass(500);
    let (one, other) = (shard.joined(one).unwrap(), shard.joined(other).unwrap());
    assert_eq!((one.generation_id, one.leader.clone(), one.members.len()), (1, first.clone(), 2));
    assert_eq!((other.generation_id, other.leader.clone(), other.members.len()), (1, first, 0));
    assert_eq!(other.protocol_name, Some("range".into()));

    let waits = shard.sync(&other);
    assert_eq!(shard.synced(waits), None, "the leader has not assigned yet");
    assert_eq!(shard.heartbeat(&other), ErrorCode::None);
    let leads = shard.sync(&one);
    assert_eq!(shard.synced(leads), Some(Ok(one.member_id)));
    assert_eq!(shard.synced(waits), Some(Ok(second)));
    assert_eq!(shard.state(), "Stable");
}

#[test]
fn initial_delay_is_extended_as_kafka_does() {
    let mut shard = Shard::new();
    shard.settings.initial_rebalance_delay_ms = 3_000;
    let (_, one) = shard.join_with_id(&consumer());
    shard.pass(2_900);
    let (_, other) = shard.join_with_id(&consumer());
    shard.pass(2_900);
    assert_eq!(shard.joined(one), None);
    shard.pass(300);
    assert!(shard.joined(one).is_some() && shard.joined(other).is_some());

    let mut shard = Shard::new();
    shard.settings.initial_rebalance_delay_ms = 0;
    let (_, alone) = shard.join_with_id(&consumer());
    assert!(shard.joined(alone).is_some(), "it need not wait");
}

#[test]
fn newcomer_makes_the_others_join_again() {
    let mut shard = Shard::new();
    let member = shard.stable_group(1).remove(0);
    let (_, newcomer) = shard.join_with_id(&consumer());
    assert_eq!(shard.heartbeat(&member), ErrorCode::RebalanceInProgress);
    assert_eq!(shard.commit(Some(&member), 5), ErrorCode::None, "it still has its partitions");

    let again = shard.join(&Hello { member: member.member_id.clone(), ..consumer() });
    let (leader, newcomer) = (shard.joined(again).unwrap(), shard.joined(newcomer).unwrap());
    assert_eq!((leader.generation_id, leader.members.len()), (2, 2));
    assert_eq!(shard.commit(Some(&member), 6), ErrorCode::IllegalGeneration);
    assert_eq!(shard.commit(Some(&leader), 6), ErrorCode::RebalanceInProgress);
    assert_eq!(shard.heartbeat(&member), ErrorCode::IllegalGeneration);
    let waits = shard.sync(&newcomer);
    shard.leave(&leader.member_id);
    assert_eq!(shard.synced(waits), Some(Err(ErrorCode::RebalanceInProgress)));
}

#[test]
fn repeated_join_is_told_of_the_same_generation() {
    let mut shard = Shard::new();
    let members = shard.stable_group(2);
    let again = |member: &JoinGroupResponse| Hello { member: member.member_id.clone(), ..consumer() };
    let follower = shard.join(&again(&members[1]));
    assert_eq!(shard.joined(follower).unwrap().generation_id, 1);
    assert_eq!(shard.state(), "Stable");

    let leader = shard.join(&again(&members[0]));
    assert_eq!(shard.state(), "PreparingRebalance", "a leader joins to assign anew");
    let follower = shard.join(&again(&members[1]));
    let (leader, follower) = (shard.joined(leader).unwrap(), shard.joined(follower).unwrap());
    let repeated = shard.join(&again(&leader));
    assert_eq!(shard.joined(repeated), Some(leader), "the first answer may be lost");
    let changed = shard.join(&Hello { protocols: vec!["sticky", "range"], ..again(&follower) });
    assert_eq!(shard.joined(changed), None, "what it can do has changed");
}

#[test]
fn silent_members_are_taken_out() {
    let mut shard = Shard::new();
    let members = shard.stable_group(2);
    shard.pass(30_000);
    assert_eq!(shard.heartbeat(&members[0]), ErrorCode::None);
    shard.pass(30_000);
    assert_eq!(shard.heartbeat(&members[1]), ErrorCode::UnknownMemberId);
    assert_eq!(shard.heartbeat(&members[0]), ErrorCode::RebalanceInProgress);
    shard.log.fails = Some(AppendError::NotAvailable);
    shard.pass(60_000);
    assert_eq!(shard.state(), "PreparingRebalance", "the last one goes when the log knows");
    shard.log.fails = None;
    shard.pass(1_000);
    assert_eq!(shard.state(), "Empty");
}

#[test]
fn members_that_are_late_are_left_behind() {
    let mut shard = Shard::new();
    let members = shard.stable_group(2);
    let (_, newcomer) = shard.join_with_id(&consumer());
    for _ in 0..10 {
        shard.pass(30_000);
        members.iter().for_each(|member| _ = shard.heartbeat(member));
    }
    let alone = shard.joined(newcomer).expect("the rebalance timeout is over");
    assert_eq!((alone.leader.clone(), alone.members.len()), (alone.member_id.clone(), 1));
    assert_eq!(shard.heartbeat(&members[0]), ErrorCode::UnknownMemberId);

    for _ in 0..10 {
        shard.pass(30_000);
        shard.heartbeat(&alone);
    }
    assert_eq!(shard.state(), "Empty", "it never asked for its assignment");
}

#[test]
fn static_member_that_restarts_is_hardly_noticed() {
    let mut shard = Shard::new();
    let (one, other) = (shard.join(&instance("a")), shard.join(&instance("b")));
    shard.pass(500);
    let (leader, follower) = (shard.joined(one).unwrap(), shard.joined(other).unwrap());
    let (leads, follows) = (shard.sync(&leader), shard.sync(&follower));
    assert!(shard.synced(leads).unwrap().is_ok() && shard.synced(follows).unwrap().is_ok());

    let restarted = shard.join(&instance("a"));
    let back = shard.joined(restarted).unwrap();
    assert_eq!((back.generation_id, back.skip_assignment, back.members.len()), (1, true, 2));
    assert_eq!(shard.heartbeat(&leader), ErrorCode::UnknownMemberId);
    assert_eq!(shard.heartbeat(&follower), ErrorCode::None);
    let sync = shard.sync(&JoinGroupResponse { members: Vec::new(), ..back.clone() });
    assert_eq!(shard.synced(sync), Some(Ok(leader.member_id)), "it has what it had");

    let old_client = shard.join(&Hello { version: 5, ..instance("a") });
    let old_client = shard.joined(old_client).unwrap();
    assert_eq!((old_client.leader, old_client.members.len()), (back.member_id.clone(), 0), "it must not assign");
    let zombie = shard.join(&Hello { member: back.member_id, ..instance("a") });
    assert_eq!(shard.joined(zombie).unwrap().error_code, ErrorCode::FencedInstanceId);
}

#[test]
fn leader_may_try_again_when_the_log_has_failed() {
    let mut shard = Shard::new();
    let joins = [shard.join_with_id(&consumer()).1, shard.join_with_id(&consumer()).1];
    shard.pass(500);
    let [leader, follower] = joins.map(|to| shard.joined(to).unwrap());
    let waits = shard.sync(&follower);
    shard.log.fails = Some(AppendError::NotAvailable);
    let refused = shard.sync(&leader);
    assert_eq!(shard.synced(refused), Some(Err(ErrorCode::CoordinatorNotAvailable)));
    assert_eq!(shard.synced(waits), None);
    shard.log.fails = None;
    let accepted = shard.sync(&leader);
    assert!(shard.synced(accepted).unwrap().is_ok() && shard.synced(waits).unwrap().is_ok());
}

#[test]
fn next_coordinator_knows_the_last_generation() {
    let mut shard = Shard::new();
    let members = shard.stable_group(2);
    shard.commit(Some(&members[0]), 42);
    shard.pass(40_000);
    shard.fail_over();
    shard.pass(40_000);
    assert_eq!(shard.heartbeat(&members[1]), ErrorCode::None, "its session began anew");
    assert_eq!(shard.committed(), 42);
    let sync = shard.sync(&members[1]);
    assert_eq!(shard.synced(sync), Some(Ok(members[1].member_id.clone())));
}

#[test]
fn strangers_are_refused() {
    let mut shard = Shard::new();
    let mut refusal = |hello: &Hello| {
        let to = shard.join(hello);
        shard.joined(to).unwrap().error_code
    };
    assert_eq!(refusal(&Hello { member: "ghost".into(), ..consumer() }), ErrorCode::UnknownMemberId);
    assert_eq!(refusal(&Hello { protocols: Vec::new(), ..consumer() }), ErrorCode::InconsistentGroupProtocol);
    assert_eq!(shard.state(), "Dead", "nothing is left of a refused join");
    shard.stable_group(1);
    let other = shard.join(&Hello { protocols: vec!["sticky"], ..consumer() });
    assert_eq!(shard.joined(other).unwrap().error_code, ErrorCode::InconsistentGroupProtocol);
    shard.settings.max_size = 1;
    let second = shard.join(&consumer());
    assert_eq!(shard.joined(second).unwrap().error_code, ErrorCode::GroupMaxSizeReached);
}

#[test]
fn member_that_offers_too_much_is_refused() {
    let mut shard = Shard::new();
    let protocols = vec!["range"; GROUP_PROTOCOLS_MAX + 1];
    let asked = shard.join(&Hello { protocols, ..consumer() });
    assert_eq!(shard.joined(asked).map(|answer| answer.error_code), Some(ErrorCode::InvalidRequest));
}

#[test]
fn member_id_derived_from_the_longest_instance_id_can_be_written() {
    let mut shard = Shard::new();
    let join = shard.join(&instance(&"x".repeat(KAFKA_STRING_BYTES_MAX)));
    shard.pass(3_000);
    let member = shard.joined(join).unwrap();
    let sync = shard.sync(&member);
    assert!(shard.synced(sync).unwrap().is_ok());
}

#[test]
fn last_member_expires_even_if_the_group_record_exceeds_the_batch_size_limit() {
    let mut shard = Shard::new();
    shard.stable_group(1);
    shard.log.batch_bytes_max = 1;
    shard.pass(46_000);
    assert_eq!(shard.state(), "Empty");
}
