//! Tests of rolling migrations between the classic and consumer group protocols.

use std::collections::BTreeSet;

use super::harness::*;
use crate::coordinator::AppendError;
use crate::coordinator::group::kind::GroupKind;
use crate::coordinator::group::members::MAX_GROUP_PROTOCOLS;
use crate::coordinator::group::{GroupResponse, MigrationPolicy};
use crate::kafka_wire::consumer_protocol::ConsumerAssignment;
use crate::kafka_wire::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use crate::kafka_wire::messages::join_group::JoinGroupResponse;
use crate::kafka_wire::messages::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};
use crate::kafka_wire::{ErrorCode, Text};

/// Creates a stable classic group in which each member is assigned one partition of `orders`.
fn classic_group(shard: &mut TestShard, size: i32) -> Vec<JoinGroupResponse> {
    classic_group_with(shard, (0..size).map(|partition| (consumer(), vec![partition])).collect())
}

/// Creates a stable classic group with the given members, each assigned the given partitions of topic `orders`.
fn classic_group_with(shard: &mut TestShard, members: Vec<(JoinParams, Vec<i32>)>) -> Vec<JoinGroupResponse> {
    let joins: Vec<_> = members.iter().map(|(params, _)| shard.join_with_id(params).1).collect();
    shard.advance(3_000);
    let joined: Vec<_> =
        joins.into_iter().map(|id| shard.join_response(id).expect("the initial delay should have elapsed")).collect();
    let assigned = joined.iter().zip(members).map(|(member, (_, partitions))| SyncGroupRequestAssignment {
        member_id: member.member_id.clone(),
        assignment: ConsumerAssignment { partitions: vec![("orders".into(), partitions)], ..Default::default() }
            .encode(0),
        ..Default::default()
    });
    let assigned: Vec<_> = assigned.collect();
    for member in &joined {
        // Only the group leader sends assignments.
        let assignments = if member.members.is_empty() { Vec::new() } else { assigned.clone() };
        shard.sync_now(&SyncGroupRequest { assignments, ..sync_request(member) });
    }
    joined
}

fn sync_request(joined: &JoinGroupResponse) -> SyncGroupRequest {
    let (generation_id, member_id) = (joined.generation_id, joined.member_id.clone());
    SyncGroupRequest { group_id: "g".into(), generation_id, member_id, ..Default::default() }
}

/// Rejoins and returns the new assignment, as a classic member does after REBALANCE_IN_PROGRESS.
fn rejoin(shard: &mut TestShard, member: &Text, owned: &[i32]) -> Vec<i32> {
    let id = shard.join(&JoinParams { member: member.clone(), owned: owned.into(), ..consumer() });
    let joined = shard.join_response(id).expect("the join should complete immediately");
    assert_eq!(joined.error_code, ErrorCode::None);
    let GroupResponse::SyncGroup(synced) = shard.sync_now(&sync_request(&joined)).response else {
        panic!("expected SyncGroup")
    };
    assert_eq!(synced.error_code, ErrorCode::None);
    let assignment = ConsumerAssignment::decode(synced.assignment).unwrap();
    assignment.partitions.into_iter().flat_map(|(_, partitions)| partitions).collect()
}

fn is_consumer_group(shard: &TestShard) -> bool {
    matches!(shard.groups.by_id["g"].kind, GroupKind::Consumer(_))
}

#[test]
fn classic_group_is_upgraded_by_a_consumer_and_downgraded_when_it_leaves() {
    let mut shard = TestShard::new();
    let classic = classic_group(&mut shard, 2);
    assert_eq!(shard.commit(Some(&classic[0]), 7), ErrorCode::None);
    let new = shard.consumer_heartbeat("new", 0);
    assert_eq!(new.error_code, ErrorCode::None, "{new:?}");
    assert!(is_consumer_group(&shard));

    assert!(classic.iter().all(|member| shard.heartbeat(member) == ErrorCode::RebalanceInProgress));
    let assignments = classic.iter().map(|member| rejoin(&mut shard, &member.member_id, &[]));
    let assignments: Vec<Vec<i32>> = assignments.collect();
    let new = shard.consumer_heartbeat("new", new.member_epoch);
    let assigned = assigned_partitions(&new);
    let all: BTreeSet<i32> = assignments.iter().flatten().chain(&assigned).copied().collect();
    assert_eq!((assigned.len(), all.len()), (1, 3), "{assignments:?}, {assigned:?}");

    shard.fail_over();
    assert!(is_consumer_group(&shard));
    assert_eq!(shard.consumer_heartbeat("new", -1).error_code, ErrorCode::None);
    assert!(!is_consumer_group(&shard));
    assert_eq!(shard.state(), "PreparingRebalance");
    shard.fail_over();
    assert!(!is_consumer_group(&shard));
    assert_eq!(shard.committed(), 7);
    let joins: Vec<_> =
        classic.iter().map(|it| shard.join(&JoinParams { member: it.member_id.clone(), ..consumer() })).collect();
    let joined: Vec<_> =
        joins.into_iter().map(|id| shard.join_response(id).expect("all members have rejoined")).collect();
    assert_eq!(joined.iter().filter(|member| !member.members.is_empty()).count(), 1, "expected exactly one leader");
}

#[test]
fn empty_group_takes_the_protocol_of_its_next_member() {
    let mut shard = TestShard::new();
    assert_eq!(shard.commit(None, 5), ErrorCode::None);
    assert_eq!(shard.consumer_heartbeat("new", 0).error_code, ErrorCode::None);
    assert_eq!(shard.consumer_heartbeat("new", -1).error_code, ErrorCode::None);
    assert!(is_consumer_group(&shard));
    shard.stable_group(1);
    assert!(!is_consumer_group(&shard));
    shard.fail_over();
    assert_eq!((shard.state().as_str(), shard.committed()), ("Stable", 5));
}

#[test]
fn upgrade_is_rejected_when_migration_is_disabled() {
    let mut shard = TestShard::new();
    shard.settings.consumer.migration = MigrationPolicy::Disabled;
    shard.stable_group(1);
    let response = shard.consumer_heartbeat("new", 0);
    assert_eq!(response.error_code, ErrorCode::GroupIdNotFound);
    let expected = "Cannot upgrade classic group g to consumer group because online upgrade is disabled.";
    assert_eq!(response.error_message.as_deref(), Some(expected));
}

#[test]
fn failed_heartbeat_does_not_create_a_group() {
    let mut shard = TestShard::new();
    assert_eq!(shard.consumer_heartbeat("new", 3).error_code, ErrorCode::GroupIdNotFound);
    shard.log.error = Some(AppendError::NotAvailable);
    assert_eq!(shard.consumer_heartbeat("new", 0).error_code, ErrorCode::CoordinatorNotAvailable);
    assert!(shard.groups.by_id.is_empty());
}

#[test]
fn joining_members_rejoin_after_an_upgrade() {
    let mut shard = TestShard::new();
    let (member, join) = shard.join_with_id(&consumer());
    assert_eq!(shard.consumer_heartbeat("new", 0).error_code, ErrorCode::None);
    assert_eq!(shard.join_response(join).unwrap().error_code, ErrorCode::RebalanceInProgress);
    rejoin(&mut shard, &member, &[]);
    let new = shard.consumer_heartbeat("new", 1);
    shard.consumer_heartbeat("new", new.member_epoch);
    assert!(!rejoin(&mut shard, &member, &[]).is_empty());
}

#[test]
fn rejected_consumer_does_not_change_a_classic_group() {
    let mut shard = TestShard::new();
    classic_group(&mut shard, 2);
    let request = consumer_request("new", 0);
    let malformed = ConsumerGroupHeartbeatRequest { subscribed_topic_regex: Some("cro(".into()), ..request };
    assert_eq!(shard.send_heartbeat(&malformed).error_code, ErrorCode::InvalidRegularExpression);
    assert_eq!(shard.state(), "Stable");
    shard.settings.consumer.max_size = 2;
    assert_eq!(shard.consumer_heartbeat("new", 0).error_code, ErrorCode::GroupMaxSizeReached);
    assert_eq!(shard.state(), "Stable");
}

#[test]
fn failed_upgrade_does_not_interrupt_pending_joins() {
    let mut shard = TestShard::new();
    let (_, join) = shard.join_with_id(&consumer());
    shard.log.error = Some(AppendError::NotAvailable);
    assert_eq!(shard.consumer_heartbeat("new", 0).error_code, ErrorCode::CoordinatorNotAvailable);
    shard.advance(3_000);
    assert_eq!(shard.join_response(join).map(|joined| joined.error_code), Some(ErrorCode::None));
}

#[test]
fn partition_owned_by_a_classic_member_is_not_assigned_to_a_consumer() {
    let mut shard = TestShard::new();
    let owner = JoinParams { owned: vec![0, 1, 2], ..consumer() };
    // In the first half of a cooperative rebalance, the partitions being revoked are assigned to no member.
    let classic = classic_group_with(&mut shard, vec![(owner, vec![0]), (consumer(), vec![])]);
    let new = shard.consumer_heartbeat("new", 0);
    assert_eq!(assigned_partitions(&new), [0; 0]);
    assert_eq!(rejoin(&mut shard, &classic[0].member_id, &[0, 1, 2]), [0]);
    assert_eq!(assigned_partitions(&shard.consumer_heartbeat("new", new.member_epoch)), [0; 0]);
    rejoin(&mut shard, &classic[0].member_id, &[0]);
    assert_eq!(assigned_partitions(&shard.consumer_heartbeat("new", new.member_epoch)).len(), 1);
}

#[test]
fn owned_partition_is_not_reassigned_when_the_protocol_changes_twice() {
    let mut shard = TestShard::new();
    classic_group_with(&mut shard, vec![(consumer(), vec![0, 1, 2])]);
    shard.consumer_heartbeat("new", 0);
    shard.consumer_heartbeat("new", -1);
    assert!(!is_consumer_group(&shard));
    assert_eq!(assigned_partitions(&shard.consumer_heartbeat("newer", 0)), [0; 0]);
}

#[test]
fn consumer_group_rejects_a_classic_join_with_too_many_protocols() {
    let mut shard = TestShard::new();
    shard.consumer_heartbeat("new", 0);
    let protocols = vec!["range"; MAX_GROUP_PROTOCOLS + 1];
    let join = shard.join(&JoinParams { protocols, ..consumer() });
    assert_eq!(shard.join_response(join).map(|response| response.error_code), Some(ErrorCode::InvalidRequest));
}
