//! Tests that the results which a user's waiting requests hold count towards that user's memory.

use std::time::Duration;

use bytes::Bytes;
use dohle::kafka_wire::messages::describe_groups::DescribeGroupsRequest;
use dohle::kafka_wire::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
use dohle::kafka_wire::messages::metadata::{MetadataRequest, MetadataRequestTopic};
use dohle::kafka_wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use dohle::kafka_wire::messages::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestGroup};
use dohle::kafka_wire::messages::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};
use dohle::kafka_wire::{ErrorCode, Request, Text};

use super::owners::ANONYMOUS_TENANT;
use super::sasl::{fetch, is_served};
use crate::cluster::Cluster;
use crate::kafka_api::admin::{create, topic, topic_on};
use crate::kafka_api::coordinators::find_coordinator;
use crate::kafka_api::wire::{WireClient, batch};
use crate::process::{http_text, poll_until};

const PARTITIONS: i32 = 100;

fn commit_all(group_id: &Text) -> OffsetCommitRequest {
    let partition = |partition_index| OffsetCommitRequestPartition { partition_index, ..Default::default() };
    let partitions = (0..PARTITIONS).map(partition).collect();
    let topics = vec![OffsetCommitRequestTopic { name: "wide".into(), partitions, ..Default::default() }];
    OffsetCommitRequest { group_id: group_id.clone(), topics, ..Default::default() }
}

/// Uses all but 2.5 MiB of the user's limit at a node, with lookups that wait behind a fetch. They count as far more
/// than they take, so the test does not have to build a gigabyte of results.
fn fill_account(cluster: &Cluster, node: usize) -> Vec<WireClient> {
    let mut wire = WireClient::connect(cluster.kafka(node));
    let replicas = [node, node % 3 + 1, (node + 1) % 3 + 1].map(|id| id as i32);
    create(&mut wire, vec![topic_on("idle", &replicas)], false);
    poll_until("the topic is ready", || wire.try_produce("idle", batch(b"record")), |code| *code == ErrorCode::None);

    let mut waiting_fetch = fetch(Default::default(), Duration::from_secs(3_600));
    waiting_fetch.min_bytes = i32::MAX;
    waiting_fetch.topics[0].topic = "idle".into();
    let entry = MetadataRequestTopic { name: Some("".into()), ..Default::default() };
    let lookup = MetadataRequest { topics: Some(vec![entry; 8_000]), ..Default::default() };
    let held = [63, 63, 63, 63, 63, 63, 63, 63, 19].map(|lookups| {
        let mut wire = WireClient::connect(cluster.kafka(node));
        wire.send(4, &waiting_fetch);
        for _ in 0..lookups {
            wire.send(1, &lookup);
        }
        wire
    });

    let metrics = || http_text(cluster.admin(node), "/metrics").unwrap().1;
    let sample = format!("{{resource=\"pending_request_bytes\",principal=\"User:ANONYMOUS\"}} {}\n", 523 * 8_000 * 256);
    poll_until("all lookups are waiting", || metrics().contains(&sample), |is_found| *is_found);
    held.into()
}

#[test]
fn offsets_that_wait_for_a_commit_are_charged_to_their_user() {
    let [authorizer, allow_everyone] = ANONYMOUS_TENANT;
    let settings = [authorizer, allow_everyone, "min.insync.replicas=3", "offsets.topic.num.partitions=1"];
    let cluster = Cluster::start(3, &settings);
    create(&mut WireClient::connect(cluster.kafka(1)), vec![topic("wide", PARTITIONS, 1)], false);
    let coordinator = find_coordinator(cluster.kafka(1), 0, "group-0");
    let connect = || WireClient::connect(cluster.kafka(coordinator));
    let mut wire = connect();
    let group_ids: Vec<Text> = (0..32).map(|index| format!("group-{index}").into()).collect();
    for group_id in &group_ids {
        let commit = || wire.call(8, &commit_all(group_id)).topics[0].partitions[0].error_code;
        poll_until("the offsets are committed", commit, |code| *code == ErrorCode::None);
    }
    let _held = fill_account(&cluster, coordinator);

    // This request has a few hundred bytes, and its result takes more than 200 KB. It is served while it need not wait.
    let all_offsets =
        |group_id: &Text| OffsetFetchRequestGroup { group_id: group_id.clone(), topics: None, ..Default::default() };
    let request = OffsetFetchRequest { groups: group_ids.iter().map(all_offsets).collect(), ..Default::default() };
    assert_eq!(wire.call(8, &request).groups[31].topics[0].partitions.len(), PARTITIONS as usize);

    // Without this follower, a new offset is not committed, and every result that includes it has to wait.
    let follower = coordinator % 3 + 1;
    cluster.freeze(follower);
    let is_any_closed = || {
        wire.send(8, &commit_all(&group_ids[0]));
        let mut readers = [(); 40].map(|()| connect());
        for reader in &mut readers {
            reader.send(8, &request);
        }
        readers.iter_mut().rev().any(|reader| reader.receive().is_none())
    };
    poll_until("a connection is closed", is_any_closed, |is_closed| *is_closed);
    assert!(is_served(&mut connect()));
    cluster.resume(follower);
}

/// The size of the member's metadata, and of its assignment.
const MEMBER_BYTES: usize = 200_000;

/// Asserts that copies of a request count as `MEMBER_BYTES` each while they wait, and no longer afterwards.
fn assert_charged<R: Request>(cluster: &Cluster, node: usize, version: i16, request: &R) {
    let read_charge = || -> usize {
        let prefix = "dohle_principal_resource_used{resource=\"pending_request_bytes\",principal=\"User:ANONYMOUS\"} ";
        let (_, metrics) = http_text(cluster.admin(node), "/metrics").unwrap();
        metrics.lines().find_map(|line| line.strip_prefix(prefix)).map_or(0, |bytes| bytes.parse().unwrap())
    };
    // The requests time out after a while, so each attempt sends new ones.
    let charge_while_waiting = || {
        let mut waiting = [(); 30].map(|()| WireClient::connect(cluster.kafka(node)));
        for wire in &mut waiting {
            wire.send(version, request);
        }
        read_charge()
    };
    poll_until("the replies are charged", charge_while_waiting, |bytes| *bytes >= 25 * MEMBER_BYTES);
    poll_until("the charges are released", read_charge, |bytes| *bytes < 15 * MEMBER_BYTES);
}

#[test]
fn the_data_that_waiting_replies_share_with_their_group_is_charged_to_their_user() {
    let [authorizer, allow_everyone] = ANONYMOUS_TENANT;
    let settings = [
        authorizer,
        allow_everyone,
        "min.insync.replicas=3",
        "offsets.topic.num.partitions=1",
        "group.initial.rebalance.delay.ms=0",
        // The frozen follower must stay in the ISR until the assignment has been written.
        "broker.session.timeout.ms=60000",
    ];
    let cluster = Cluster::start(3, &settings);
    create(&mut WireClient::connect(cluster.kafka(1)), vec![topic("wide", PARTITIONS, 1)], false);
    let coordinator = find_coordinator(cluster.kafka(1), 0, "group");
    let mut wire = WireClient::connect(cluster.kafka(coordinator));
    let group_id = Text::from("group");
    let commit = || wire.call(8, &commit_all(&group_id)).topics[0].partitions[0].error_code;
    poll_until("the coordinator can write", commit, |code| *code == ErrorCode::None);

    let data = Bytes::from(vec![7_u8; MEMBER_BYTES]);
    let protocol = JoinGroupRequestProtocol { name: "default".into(), metadata: data.clone(), ..Default::default() };
    let join = JoinGroupRequest {
        group_id: group_id.clone(),
        session_timeout_ms: 600_000,
        rebalance_timeout_ms: 600_000,
        protocol_type: "connect".into(),
        protocols: vec![protocol],
        ..Default::default()
    };
    let joined = wire.call(3, &join);
    assert_eq!(joined.error_code, ErrorCode::None);

    // Without this follower, the assignment is not committed, and every reply that depends on it has to wait.
    let follower = coordinator % 3 + 1;
    cluster.freeze(follower);
    let sync = SyncGroupRequest {
        group_id: group_id.clone(),
        generation_id: joined.generation_id,
        member_id: joined.member_id.clone(),
        ..Default::default()
    };
    let assignment = SyncGroupRequestAssignment { member_id: joined.member_id, assignment: data, ..Default::default() };
    wire.send(3, &SyncGroupRequest { assignments: vec![assignment], ..sync.clone() });

    // A description has the member's data only once the group is stable, so the later syncs cannot overtake the first.
    assert_charged(&cluster, coordinator, 4, &DescribeGroupsRequest { groups: vec![group_id], ..Default::default() });
    assert_charged(&cluster, coordinator, 3, &sync);
    cluster.resume(follower);
}
