//! Tests that one user cannot use up the coordinators' memory or disks, and that unused share groups expire.

use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::alter_client_quotas::{AlterClientQuotasRequest, EntityData, EntryData, OpData};
use dohle::kafka_wire::messages::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use dohle::kafka_wire::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use dohle::kafka_wire::messages::create_topics::{CreatableTopic, CreateTopicsRequest};
use dohle::kafka_wire::messages::delete_groups::DeleteGroupsRequest;
use dohle::kafka_wire::messages::end_txn::EndTxnRequest;
use dohle::kafka_wire::messages::find_coordinator::FindCoordinatorRequest;
use dohle::kafka_wire::messages::init_producer_id::InitProducerIdRequest;
use dohle::kafka_wire::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use dohle::kafka_wire::messages::leave_group::LeaveGroupRequest;
use dohle::kafka_wire::messages::list_groups::ListGroupsRequest;
use dohle::kafka_wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use dohle::kafka_wire::messages::offset_delete::{OffsetDeleteRequest, OffsetDeleteRequestTopic};
use dohle::kafka_wire::messages::share_group_heartbeat::ShareGroupHeartbeatRequest;
use dohle::kafka_wire::messages::sync_group::SyncGroupRequest;

use super::markers::begin;
use super::quotas::wait_for_first_quota;
use super::sasl::Node;
use crate::kafka_api::WireClient;
use crate::kafka_api::coordinators::group_coordinator;
use crate::kafka_api::share_groups::{self, start_offset_and_lag};
use crate::process::poll_until;

const GROUP_KEY: i8 = 0;
const TRANSACTION_KEY: i8 = 1;

/// Starts a node with one coordinator of the given kind, and returns it with a connection of each of two users.
fn start(key_type: i8, settings: &[&str]) -> (Node, WireClient, WireClient) {
    let common = [
        "sasl.enabled.mechanisms=PLAIN",
        "offsets.topic.num.partitions=1",
        "transaction.state.log.num.partitions=1",
        "group.initial.rebalance.delay.ms=0",
        // Long ids reach the limits on memory and on writes with few requests.
        "dohle.coordinator.max.id.bytes=32767",
    ];
    let node = Node::start(&[&common, settings].concat());
    let [mut alice, bob] = ["alice", "bob"].map(|user| node.log_in(user));
    let request = FindCoordinatorRequest { key: "any".into(), key_type, ..Default::default() };
    poll_until("the coordinator is found", || alice.call(3, &request).error_code, |code| !code.is_error());
    (node, alice, bob)
}

fn join(wire: &mut WireClient, group: &str, metadata_bytes: usize) -> ErrorCode {
    join_as_new_member(wire, group, metadata_bytes).error_code
}

fn join_as_new_member(wire: &mut WireClient, group: &str, metadata_bytes: usize) -> JoinGroupResponse {
    let metadata = vec![0; metadata_bytes].into();
    let request = JoinGroupRequest {
        group_id: group.into(),
        session_timeout_ms: 1_800_000,
        rebalance_timeout_ms: 1_800_000,
        protocol_type: "consumer".into(),
        protocols: vec![JoinGroupRequestProtocol { name: "range".into(), metadata, ..Default::default() }],
        ..Default::default()
    };
    wire.call(3, &request)
}

fn create_share_group(wire: &mut WireClient, group: &str) -> ErrorCode {
    wire.call_latest(&AlterShareGroupOffsetsRequest { group_id: group.into(), ..Default::default() }).error_code
}

#[test]
fn one_user_cannot_use_up_the_memory_for_members() {
    let (_node, mut alice, mut bob) = start(GROUP_KEY, &["dohle.group.member.memory.bytes=1048576"]);
    poll_until("the first member joins", || join(&mut alice, "first", 0), |code| !code.is_error());
    for size in [60_000, 0] {
        let mut codes = (0..100).map(|number| join(&mut alice, &format!("app-{size}-{number}"), size));
        assert_eq!(codes.find(|code| code.is_error()), Some(ErrorCode::CoordinatorNotAvailable));
    }
    assert_eq!(join(&mut bob, "billing", 100), ErrorCode::None);
}

#[test]
fn one_user_cannot_use_up_the_share_groups() {
    let (_node, mut alice, mut bob) = start(GROUP_KEY, &[]);
    poll_until("the first group is created", || create_share_group(&mut alice, "first"), |code| !code.is_error());
    for number in 0..1_000 {
        create_share_group(&mut alice, &format!("app-{number}"));
    }
    assert_eq!(create_share_group(&mut bob, "workers"), ErrorCode::None);
}

#[test]
fn one_user_cannot_use_up_the_memory_for_groups() {
    let (_node, mut alice, mut bob) = start(GROUP_KEY, &["dohle.group.state.memory.bytes=1048576"]);
    poll_until("the first group is created", || create_share_group(&mut alice, "first"), |code| !code.is_error());
    let mut codes = (0..100).map(|number| create_share_group(&mut alice, &format!("{number:020000}")));
    assert_eq!(codes.find(|code| code.is_error()), Some(ErrorCode::GroupMaxSizeReached));
    assert_eq!(create_share_group(&mut bob, &"w".repeat(20_000)), ErrorCode::None);
}

#[test]
fn one_user_cannot_use_up_the_memory_for_transactional_ids() {
    let (_node, mut alice, mut bob) = start(TRANSACTION_KEY, &["dohle.transaction.state.memory.bytes=1048576"]);
    let init = |wire: &mut WireClient, number: usize| {
        let transactional_id = Some(format!("{number:020000}").into());
        let request = InitProducerIdRequest { transactional_id, transaction_timeout_ms: 60_000, ..Default::default() };
        wire.call(4, &request).error_code
    };
    poll_until("the first id is created", || init(&mut alice, 0), |code| !code.is_error());
    let mut codes = (1..100).map(|number| init(&mut alice, number));
    assert_eq!(codes.find(|code| code.is_error()), Some(ErrorCode::PolicyViolation));
    assert_eq!(init(&mut alice, 0), ErrorCode::None);
    assert_eq!(init(&mut bob, 100), ErrorCode::None);
}

/// The offsets of this many partitions just fit in one batch if their group has the id that `long_id` returns.
const PARTITIONS: i32 = 30;

fn long_id() -> String {
    "g".repeat(30_000)
}

/// Commits offsets for the first partitions of the topic `t`.
fn commit(wire: &mut WireClient, group: &str, partitions: i32) -> ErrorCode {
    let partition = |partition_index| OffsetCommitRequestPartition { partition_index, ..Default::default() };
    let partitions = (0..partitions).map(partition).collect();
    let topics = vec![OffsetCommitRequestTopic { name: "t".into(), partitions, ..Default::default() }];
    let request =
        OffsetCommitRequest { group_id: group.into(), generation_id_or_member_epoch: -1, topics, ..Default::default() };
    wire.call(8, &request).topics[0].partitions[0].error_code
}

/// Creates the topic `t`, and commits all of its offsets in a group with a long id.
fn create_large_group(wire: &mut WireClient) {
    let topic =
        CreatableTopic { name: "t".into(), num_partitions: PARTITIONS, replication_factor: 1, ..Default::default() };
    wire.call_latest(&CreateTopicsRequest { topics: vec![topic], timeout_ms: 30_000, ..Default::default() });
    poll_until("the offsets are committed", || commit(wire, &long_id(), PARTITIONS), |code| !code.is_error());
}

#[test]
fn deletions_and_listings_that_take_several_steps_are_complete() {
    const SMALL_GROUPS: usize = 2_100;
    let (_node, mut alice, _) = start(GROUP_KEY, &[]);
    create_large_group(&mut alice);
    for number in 0..SMALL_GROUPS {
        assert_eq!(commit(&mut alice, &format!("app-{number}"), 1), ErrorCode::None);
    }
    assert_eq!(alice.call_latest(&ListGroupsRequest::default()).groups.len(), SMALL_GROUPS + 1);

    let request = DeleteGroupsRequest { groups_names: vec![long_id().into()], ..Default::default() };
    assert_eq!(alice.call_latest(&request).results[0].error_code, ErrorCode::None);
    assert_eq!(alice.call_latest(&ListGroupsRequest::default()).groups.len(), SMALL_GROUPS);
}

/// Makes the debt from one record with a long id last for hours, so that no test depends on the machine's speed.
const LOWEST_RATE: &str = "dohle.coordinator.min.byte.rate=1";

/// Gives each user the lowest write rate.
fn limit_all_users(node: &Node) {
    let entity = vec![EntityData { entity_type: "user".into(), entity_name: None, ..Default::default() }];
    let ops = vec![OpData { key: "producer_byte_rate".into(), value: 1.0, remove: false, ..Default::default() }];
    let entries = vec![EntryData { entity, ops, ..Default::default() }];
    let request = AlterClientQuotasRequest { entries, ..Default::default() };
    assert_eq!(WireClient::connect(&node.open).call_latest(&request).entries[0].error_code, ErrorCode::None);
    wait_for_first_quota(&node.admin);
}

#[test]
fn the_producer_quota_limits_writes_to_the_internal_topics_but_not_ordinary_commits() {
    let (node, mut alice, mut bob) = start(GROUP_KEY, &["dohle.coordinator.min.byte.rate=131072"]);
    create_large_group(&mut alice);
    limit_all_users(&node);

    let rejection = (0..200).map(|_| commit(&mut alice, &long_id(), PARTITIONS)).find(|code| code.is_error());
    assert_eq!(rejection, Some(ErrorCode::CoordinatorNotAvailable));
    for _ in 0..200 {
        assert_eq!(commit(&mut bob, "billing", PARTITIONS), ErrorCode::None);
    }
    poll_until("the user may write again", || commit(&mut alice, "app", 1), |code| !code.is_error());
}

/// Repeats an operation that writes large records, until the write rate rejects it.
#[track_caller]
fn repeat_until_limited(operation: impl FnMut() -> ErrorCode) {
    let rejection = std::iter::repeat_with(operation).take(10).find(|code| code.is_error());
    assert_eq!(rejection, Some(ErrorCode::CoordinatorNotAvailable));
}

fn exceed_commit_rate(wire: &mut WireClient) {
    repeat_until_limited(|| commit(wire, &long_id(), PARTITIONS));
}

#[test]
fn a_user_beyond_its_write_rate_can_leave_and_delete_groups() {
    let (node, mut alice, _) = start(GROUP_KEY, &[LOWEST_RATE]);
    create_large_group(&mut alice);
    assert_eq!(commit(&mut alice, "classic", 2), ErrorCode::None);
    let JoinGroupResponse { generation_id, member_id, .. } = join_as_new_member(&mut alice, "classic", 0);
    let sync = SyncGroupRequest { group_id: "classic".into(), generation_id, member_id, ..Default::default() };
    assert_eq!(alice.call(3, &sync).error_code, ErrorCode::None);

    let consumer = |group: &str, member_epoch: i32| ConsumerGroupHeartbeatRequest {
        group_id: group.into(),
        member_id: "member".into(),
        member_epoch,
        instance_id: (group == "static").then(|| "instance".into()),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(vec!["t".into()]),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    let share = |member_epoch: i32| ShareGroupHeartbeatRequest {
        group_id: "share".into(),
        member_id: "member".into(),
        member_epoch,
        subscribed_topic_names: Some(vec!["t".into()]),
        ..Default::default()
    };
    assert_eq!(alice.call_latest(&consumer("dynamic", 0)).error_code, ErrorCode::None);
    assert_eq!(alice.call_latest(&consumer("static", 0)).error_code, ErrorCode::None);
    assert_eq!(alice.call_latest(&share(0)).error_code, ErrorCode::None);
    limit_all_users(&node);
    exceed_commit_rate(&mut alice);

    let leave = LeaveGroupRequest { group_id: "classic".into(), member_id: sync.member_id, ..Default::default() };
    assert_eq!(alice.call(2, &leave).error_code, ErrorCode::None);
    assert_eq!(alice.call_latest(&consumer("dynamic", -1)).error_code, ErrorCode::None);
    assert_eq!(alice.call_latest(&consumer("static", -2)).error_code, ErrorCode::None);
    assert_eq!(alice.call_latest(&share(-1)).error_code, ErrorCode::None);

    let topics = vec![OffsetDeleteRequestTopic { name: "t".into(), partitions: vec![Default::default()] }];
    assert_eq!(alice.call(0, &OffsetDeleteRequest { group_id: "classic".into(), topics }).error_code, ErrorCode::None);
    for group in ["classic", "dynamic", long_id().as_str()] {
        let request = DeleteGroupsRequest { groups_names: vec![group.into()], ..Default::default() };
        assert_eq!(alice.call_latest(&request).results[0].error_code, ErrorCode::None);
    }
}

#[test]
fn a_user_cannot_evade_its_write_rate_by_leaving_again_and_again() {
    let (node, mut alice, mut bob) = start(GROUP_KEY, &[LOWEST_RATE]);
    create_large_group(&mut alice);
    limit_all_users(&node);
    repeat_until_limited(|| {
        let member_id = join_as_new_member(&mut alice, &long_id(), 0).member_id;
        alice.call(2, &LeaveGroupRequest { group_id: long_id().into(), member_id, ..Default::default() }).error_code
    });

    let mut heartbeat = ConsumerGroupHeartbeatRequest {
        group_id: "s".repeat(30_000).into(),
        member_id: "member".into(),
        instance_id: Some("instance".into()),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(vec!["t".into()]),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    assert_eq!(bob.call_latest(&heartbeat).error_code, ErrorCode::None);
    heartbeat.member_epoch = -2;
    repeat_until_limited(|| bob.call_latest(&heartbeat).error_code);
}

#[test]
fn a_user_beyond_its_write_rate_can_end_only_ongoing_transactions() {
    let (node, mut alice, _) = start(GROUP_KEY, &[LOWEST_RATE]);
    create_large_group(&mut alice);
    let request = FindCoordinatorRequest { key: "any".into(), key_type: TRANSACTION_KEY, ..Default::default() };
    poll_until("the coordinator is found", || alice.call(3, &request).error_code, |code| !code.is_error());
    let ongoing = begin(&mut alice, "app", "t", 1);
    let transactional_id = Some(long_id().into());
    let init = InitProducerIdRequest { transactional_id, transaction_timeout_ms: 60_000, ..Default::default() };
    let mut producer = alice.call(4, &init);
    limit_all_users(&node);

    repeat_until_limited(|| {
        let abort = EndTxnRequest {
            transactional_id: long_id().into(),
            producer_id: producer.producer_id,
            producer_epoch: producer.producer_epoch,
            committed: false,
            ..Default::default()
        };
        let aborted = alice.call(5, &abort);
        if !aborted.error_code.is_error() {
            producer.producer_epoch = aborted.producer_epoch;
        }
        aborted.error_code
    });
    assert_eq!(alice.call(5, &ongoing).error_code, ErrorCode::None);
}

#[test]
fn each_internal_topic_has_its_own_write_rate() {
    let (node, mut alice, _) = start(GROUP_KEY, &[LOWEST_RATE]);
    create_large_group(&mut alice);
    let request = FindCoordinatorRequest { key: "any".into(), key_type: TRANSACTION_KEY, ..Default::default() };
    poll_until("the coordinator is found", || alice.call(3, &request).error_code, |code| !code.is_error());
    let transactional_id = Some("app".into());
    let init = InitProducerIdRequest { transactional_id, transaction_timeout_ms: 60_000, ..Default::default() };
    poll_until("the id is created", || alice.call(4, &init).error_code, |code| !code.is_error());

    limit_all_users(&node);
    exceed_commit_rate(&mut alice);
    assert_eq!(alice.call(4, &init).error_code, ErrorCode::None);
}

/// The shortest retention is one minute, so this test is slow.
#[test]
fn an_unused_share_group_expires_with_its_state() {
    let settings = ["offsets.retention.minutes=1", "offsets.retention.check.interval.ms=500"];
    let cluster = share_groups::start(1, &settings);
    let mut wire = WireClient::connect(cluster.kafka(1));
    group_coordinator(cluster.kafka(1), "workers");
    let partitions = vec![AlterShareGroupOffsetsRequestPartition::default()];
    let topics =
        vec![AlterShareGroupOffsetsRequestTopic { topic_name: "jobs".into(), partitions, ..Default::default() }];
    let request = AlterShareGroupOffsetsRequest { group_id: "workers".into(), topics, ..Default::default() };
    poll_until("the offsets are set", || wire.call_latest(&request).error_code, |code| !code.is_error());
    assert_eq!(start_offset_and_lag(cluster.kafka(1), "workers", "jobs").0, 0);

    let list = || wire.call_latest(&ListGroupsRequest::default()).groups.len();
    poll_until("the group is deleted", list, |count| *count == 0);
    assert_eq!(start_offset_and_lag(cluster.kafka(1), "workers", "jobs").0, -1);
}
