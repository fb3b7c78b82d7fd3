//! Tests of coordinator responses during a failover, when the coordinator cannot write, and when clients bypass it.

use std::net::TcpStream;
use std::thread;
use std::time::Instant;

use dohle::base::ids::{ProducerEpoch, ProducerId};
use dohle::kafka_wire::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use dohle::kafka_wire::messages::create_partitions::{CreatePartitionsRequest, CreatePartitionsTopic};
use dohle::kafka_wire::messages::describe_groups::DescribeGroupsRequest;
use dohle::kafka_wire::messages::describe_transactions::DescribeTransactionsRequest;
use dohle::kafka_wire::messages::elect_leaders::ElectLeadersRequest;
use dohle::kafka_wire::messages::end_txn::EndTxnRequest;
use dohle::kafka_wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use dohle::kafka_wire::messages::find_coordinator::FindCoordinatorRequest;
use dohle::kafka_wire::messages::heartbeat::HeartbeatRequest;
use dohle::kafka_wire::messages::init_producer_id::InitProducerIdRequest;
use dohle::kafka_wire::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
use dohle::kafka_wire::messages::leave_group::LeaveGroupRequest;
use dohle::kafka_wire::messages::metadata::MetadataRequest;
use dohle::kafka_wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use dohle::kafka_wire::messages::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic};
use dohle::kafka_wire::{ErrorCode, Text};
use dohle::record::BatchBuilder;

use super::admin::{create, topic, wait_until_settled};
use super::wire::{WireClient, batch, framed, now};
use crate::cluster::Cluster;
use crate::health::json;
use crate::process::{TIMEOUT, poll_until};

const GROUP: &str = "readers";
const TOPIC: &str = "orders";

/// The FindCoordinator key type for transactional ids.
pub const TRANSACTION: i8 = 1;

#[test]
fn stopping_coordinator_keeps_acknowledged_commits_and_returns_only_retriable_errors() {
    let mut cluster = Cluster::start(3, &[]);
    create(&mut WireClient::connect(cluster.kafka(1)), vec![topic(TOPIC, 1, 3)], false);
    let coordinator = group_coordinator(cluster.kafka(1), GROUP);
    let mut wire = WireClient::connect(cluster.kafka(coordinator));
    let codes = thread::scope(|scope| {
        let committing = scope.spawn(move || {
            let commits = (0..).map(|offset| wire.try_call(8, &commit(offset)));
            let responses = commits.take_while(Option::is_some).flatten();
            responses.map(|response| response.topics[0].partitions[0].error_code).collect::<Vec<_>>()
        });
        cluster.stop(coordinator);
        committing.join().unwrap()
    });
    let fatal = codes.iter().find(|code| code.is_error() && !code.is_retriable());
    assert_eq!(fatal, None);
    let last_acknowledged = codes.iter().rposition(|code| !code.is_error()).map_or(-1, |offset| offset as i64);
    let other = coordinator % 3 + 1;
    let mut next = WireClient::connect(cluster.kafka(group_coordinator(cluster.kafka(other), GROUP)));
    assert!(fetch(&mut next) >= last_acknowledged, "an acknowledged commit was lost");
}

#[test]
fn no_broker_is_the_coordinator_before_the_internal_topic_exists() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(cluster.kafka(1));
    let heartbeat = HeartbeatRequest { group_id: GROUP.into(), ..Default::default() };
    assert_eq!(wire.call(4, &heartbeat).error_code, ErrorCode::NotCoordinator);
    let end = EndTxnRequest { transactional_id: "till".into(), committed: true, ..Default::default() };
    assert_eq!(wire.call(1, &end).error_code, ErrorCode::NotCoordinator);
}

#[test]
fn an_internal_topic_is_created_while_a_broker_is_drained() {
    let cluster = Cluster::start(3, &[]);
    json(&cluster, 1, "status --wait --brokers 3");
    json(&cluster, 1, "node drain 3 --leaders-only");
    assert_ne!(group_coordinator(cluster.kafka(1), GROUP), 3);
    assert_eq!(json(&cluster, 1, "topic describe __consumer_offsets")["summary"]["replication_factor"], 2);
}

#[test]
fn former_coordinator_returns_not_coordinator() {
    let mut cluster = Cluster::start(3, &["auto.leader.rebalance.enable=false"]);
    create(&mut WireClient::connect(cluster.kafka(1)), vec![topic(TOPIC, 1, 3)], false);
    let [first, _] = find_settled_coordinators(&cluster, [0, TRANSACTION]);
    let txn_id = (0..).map(|number| format!("till {number}"));
    let txn_id =
        txn_id.into_iter().find(|txn_id| find_coordinator(cluster.kafka(1), TRANSACTION, txn_id) == first).unwrap();
    cluster.stop(first);
    let former = group_coordinator(cluster.kafka(first % 3 + 1), GROUP);
    let mut wire = WireClient::connect(cluster.kafka(former));
    assert_eq!(wire.call(8, &commit(7)).topics[0].partitions[0].error_code, ErrorCode::None);

    cluster.restart(first);
    let address = cluster.kafka(former).to_owned();
    cluster.wait_until("the preferred leaders are elected", || {
        let elect = ElectLeadersRequest { topic_partitions: None, timeout_ms: 30_000, ..Default::default() };
        assert_eq!(WireClient::connect(&address).call_latest(&elect).error_code, ErrorCode::None);
        group_coordinator(&address, GROUP) == first && find_coordinator(&address, TRANSACTION, &txn_id) == first
    });
    assert_eq!(wire.call(8, &commit(8)).topics[0].partitions[0].error_code, ErrorCode::NotCoordinator);
    assert_eq!(fetch(&mut WireClient::connect(cluster.kafka(first))), 7, "the rejected commit should have no effect");
    let groups = vec![OffsetFetchRequestGroup { group_id: GROUP.into(), ..Default::default() }];
    let fetched = wire.call(8, &OffsetFetchRequest { groups, ..Default::default() });
    assert_eq!(fetched.groups[0].error_code, ErrorCode::NotCoordinator);
    let end = EndTxnRequest { transactional_id: txn_id.as_str().into(), committed: true, ..Default::default() };
    assert_eq!(wire.call(1, &end).error_code, ErrorCode::NotCoordinator);
    let init = InitProducerIdRequest {
        transactional_id: Some(txn_id.into()),
        transaction_timeout_ms: 1_000,
        producer_id: -1,
        producer_epoch: -1,
        ..Default::default()
    };
    assert_eq!(wire.call(2, &init).error_code, ErrorCode::NotCoordinator);

    let group_id = Text::from(GROUP);
    let heartbeat = HeartbeatRequest { group_id: group_id.clone(), ..Default::default() };
    assert_eq!(wire.call(4, &heartbeat).error_code, ErrorCode::NotCoordinator);
    let heartbeat = |member_epoch| {
        let member_id = "a member".into();
        ConsumerGroupHeartbeatRequest { group_id: group_id.clone(), member_id, member_epoch, ..Default::default() }
    };
    assert_eq!(wire.call(1, &heartbeat(1)).error_code, ErrorCode::NotCoordinator);
    assert_eq!(wire.call(1, &heartbeat(-1)).error_code, ErrorCode::NotCoordinator);
    let join = JoinGroupRequest { group_id, session_timeout_ms: 10_000, ..Default::default() };
    assert_eq!(wire.call(4, &join).error_code, ErrorCode::NotCoordinator);
}

#[test]
fn commits_fail_below_min_isr_while_heartbeats_succeed() {
    let mut cluster = Cluster::start(3, &["min.insync.replicas=3"]);
    create(&mut WireClient::connect(cluster.kafka(1)), vec![topic(TOPIC, 1, 3)], false);
    let [coordinator] = find_settled_coordinators(&cluster, [0]);
    let mut wire = WireClient::connect(cluster.kafka(coordinator));
    let mut heartbeat = ConsumerGroupHeartbeatRequest {
        group_id: GROUP.into(),
        member_id: "a member".into(),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(vec![TOPIC.into()]),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    heartbeat.member_epoch =
        poll_until("the member joins", || wire.call(1, &heartbeat), |response| !response.error_code.is_error())
            .member_epoch;
    cluster.stop(coordinator % 3 + 1);
    let member_id = heartbeat.member_id.clone();
    let commit = OffsetCommitRequest { member_id, generation_id_or_member_epoch: heartbeat.member_epoch, ..commit(1) };
    assert_eq!(wire.call(9, &commit).topics[0].partitions[0].error_code, ErrorCode::CoordinatorNotAvailable);
    assert_eq!(wire.call(1, &heartbeat).error_code, ErrorCode::None);
}

/// A retry would write another record, so on a slow disk every attempt could time out.
#[test]
fn a_new_transactional_producer_waits_longer_for_its_record_than_an_offset_commit() {
    let mut cluster = Cluster::start(3, &["min.insync.replicas=3", "transaction.state.log.min.isr=3"]);
    create(&mut WireClient::connect(cluster.kafka(1)), vec![topic(TOPIC, 1, 3)], false);
    let coordinators = find_settled_coordinators(&cluster, [0, TRANSACTION]);
    let [mut consumer, mut producer] = coordinators.map(|id| WireClient::connect(cluster.kafka(id)));
    let transactional_id = Some(GROUP.into());
    let init = InitProducerIdRequest { transactional_id, transaction_timeout_ms: 60_000, ..Default::default() };
    poll_until("the first producer has an id", || producer.call(4, &init).error_code, |code| !code.is_error());

    let follower = (1..=3).find(|id| !coordinators.contains(id)).unwrap();
    cluster.stop(follower);
    producer.send(4, &init);
    assert_eq!(consumer.call(9, &commit(1)).topics[0].partitions[0].error_code, ErrorCode::CoordinatorNotAvailable);
    cluster.restart(follower);
    assert_eq!(producer.read_response::<InitProducerIdRequest>(4).error_code, ErrorCode::None);
}

#[test]
fn leave_after_a_pending_join_takes_effect_if_the_client_disconnects() {
    let mut cluster = Cluster::start(1, &["group.initial.rebalance.delay.ms=600000"]);
    group_coordinator(cluster.kafka(1), GROUP);
    let mut wire = WireClient::connect(cluster.kafka(1));
    let mut join = JoinGroupRequest {
        group_id: GROUP.into(),
        session_timeout_ms: 600_000,
        rebalance_timeout_ms: 600_000,
        protocol_type: "connect".into(),
        protocols: vec![JoinGroupRequestProtocol { name: "default".into(), ..Default::default() }],
        ..Default::default()
    };
    join.member_id = wire.call(4, &join).member_id;
    wire.send(4, &join);
    let mut observer = WireClient::connect(cluster.kafka(1));
    let describe = DescribeGroupsRequest { groups: vec![GROUP.into()], ..Default::default() };
    let mut members = || observer.call(4, &describe).groups[0].members.len();
    cluster.wait_until("the member is waiting to join", || members() == 1);
    wire.send(2, &LeaveGroupRequest { group_id: GROUP.into(), member_id: join.member_id, ..Default::default() });
    drop(wire);
    cluster.wait_until("the member has left", || members() == 0);
}

#[test]
fn a_query_behind_a_waiting_fetch_builds_no_result_yet_and_is_not_overtaken() {
    let cluster = Cluster::start(1, &[]);
    group_coordinator(cluster.kafka(1), GROUP);
    let mut other = WireClient::connect(cluster.kafka(1));
    create(&mut other, vec![topic(TOPIC, 1, 1)], false);
    let topic_id = other.topic_id(TOPIC);

    let partitions = vec![FetchPartition { partition_max_bytes: 1024, ..Default::default() }];
    let topics = vec![FetchTopic { topic_id, partitions, ..Default::default() }];
    let mut waiting = WireClient::connect(cluster.kafka(1));
    waiting.send(17, &FetchRequest { max_wait_ms: 600_000, min_bytes: 1, topics, ..Default::default() });
    waiting.send(7, &OffsetFetchRequest { group_id: GROUP.into(), topics: None, ..Default::default() });
    waiting.send(8, &commit(100));

    // No response shows when the node has read those requests, so one commit would not be enough.
    for offset in 1..=10 {
        assert_eq!(other.call(8, &commit(offset)).topics[0].partitions[0].error_code, ErrorCode::None);
    }
    other.produce(topic_id, 0, b"ends the wait");
    waiting.read_response_to::<FetchRequest>(17, 1);
    let offsets = waiting.read_response_to::<OffsetFetchRequest>(7, 2);
    assert_eq!(offsets.topics[0].partitions[0].committed_offset, 10);
    waiting.read_response::<OffsetCommitRequest>(8);
    assert_eq!(fetch(&mut other), 100);
}

/// The response of a join that had started would keep the members' metadata alive for as long as the fetch waits.
#[test]
fn a_join_behind_a_waiting_fetch_starts_only_after_it() {
    let cluster = Cluster::start(1, &["group.initial.rebalance.delay.ms=0"]);
    group_coordinator(cluster.kafka(1), GROUP);
    let mut other = WireClient::connect(cluster.kafka(1));
    create(&mut other, vec![topic(TOPIC, 1, 1)], false);
    let topic_id = other.topic_id(TOPIC);
    let try_commit = || other.call(8, &commit(1)).topics[0].partitions[0].error_code;
    poll_until("the coordinator has loaded", try_commit, |code| !code.is_error());

    let partitions = vec![FetchPartition { partition_max_bytes: 1024, ..Default::default() }];
    let topics = vec![FetchTopic { topic_id, partitions, ..Default::default() }];
    let waiting_fetch = FetchRequest { max_wait_ms: 600_000, min_bytes: 1, topics, ..Default::default() };
    let join = JoinGroupRequest {
        group_id: GROUP.into(),
        session_timeout_ms: 600_000,
        rebalance_timeout_ms: 600_000,
        protocol_type: "connect".into(),
        protocols: vec![JoinGroupRequestProtocol { name: "default".into(), ..Default::default() }],
        ..Default::default()
    };

    // The requests arrive in one read, so the first response shows that the node has all three.
    let requests = [framed(12, 1, &MetadataRequest::default()), framed(17, 2, &waiting_fetch), framed(3, 3, &join)];
    let mut waiting = WireClient::connect(cluster.kafka(1));
    waiting.send_bytes(&requests.concat()).unwrap();
    waiting.read_response_to::<MetadataRequest>(12, 1);
    let describe = DescribeGroupsRequest { groups: vec![GROUP.into()], ..Default::default() };
    for _ in 0..10 {
        assert_eq!(other.call(4, &describe).groups[0].members.len(), 0);
    }

    other.produce(topic_id, 0, b"ends the wait");
    waiting.read_response_to::<FetchRequest>(17, 2);
    assert_eq!(waiting.read_response_to::<JoinGroupRequest>(3, 3).members.len(), 1);
}

#[test]
fn clients_cannot_bypass_coordinators() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(cluster.kafka(1));
    for (key_type, name) in [(0, "__consumer_offsets"), (TRANSACTION, "__transaction_state")] {
        find_coordinator(cluster.kafka(1), key_type, GROUP);
        assert_eq!(wire.try_produce(name, batch(b"forged")), ErrorCode::InvalidTopicException);
        let topics =
            vec![CreatePartitionsTopic { name: name.into(), count: 99, assignments: None, ..Default::default() }];
        let grown = wire.call_latest(&CreatePartitionsRequest { topics, timeout_ms: 30_000, ..Default::default() });
        assert!(grown.results[0].error_code.is_error(), "partitions were added to {name}");
    }
    create(&mut wire, vec![topic(TOPIC, 1, 1)], false);
    let forged = BatchBuilder::transactional(ProducerId(1), ProducerEpoch(0), 0).record(now(), None, None, &[]);
    let forged = forged.build().parts().map(|part| &part[..]).concat().into();
    assert_eq!(wire.try_produce(TOPIC, forged), ErrorCode::TransactionalIdAuthorizationFailed);
}

/// Creates the internal topic of each key type, and returns the coordinators of `GROUP` once they are the preferred
/// leaders of their partitions.
fn find_settled_coordinators<const N: usize>(cluster: &Cluster, key_types: [i8; N]) -> [usize; N] {
    let find_all = || key_types.map(|key_type| find_coordinator(cluster.kafka(1), key_type, GROUP));
    find_all();
    wait_until_settled(cluster);
    find_all()
}

/// Returns the node id of a group's coordinator, as reported by the broker at `address`.
pub fn group_coordinator(address: &str, group: &str) -> usize {
    find_coordinator(address, 0, group)
}

/// Returns the node id of the coordinator of a group or transactional id, once that coordinator is active.
pub fn find_coordinator(address: &str, key_type: i8, key: &str) -> usize {
    let request = FindCoordinatorRequest { key: key.into(), key_type, ..Default::default() };
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let found = WireClient::connect(address).call(3, &request);
        // The first lookup creates the internal topic. The coordinator may not know the topic yet, or may still be
        // loading.
        let endpoint = format!("{}:{}", found.host, found.port);
        if !found.error_code.is_error() && TcpStream::connect(&endpoint).is_ok() && is_active(&endpoint, key_type, key)
        {
            return usize::try_from(found.node_id).unwrap();
        }
        assert!(Instant::now() < deadline, "timed out finding the coordinator of {key}: {found:?}");
    }
}

fn is_active(address: &str, key_type: i8, key: &str) -> bool {
    let (mut wire, ids) = (WireClient::connect(address), vec![key.into()]);
    if key_type != TRANSACTION {
        return !wire.call(4, &DescribeGroupsRequest { groups: ids, ..Default::default() }).groups[0]
            .error_code
            .is_error();
    }
    let described = wire.call(0, &DescribeTransactionsRequest { transactional_ids: ids, ..Default::default() });
    matches!(described.transaction_states[0].error_code, ErrorCode::None | ErrorCode::TransactionalIdNotFound)
}

fn commit(committed_offset: i64) -> OffsetCommitRequest {
    let partitions = vec![OffsetCommitRequestPartition { committed_offset, ..Default::default() }];
    let topics = vec![OffsetCommitRequestTopic { name: TOPIC.into(), partitions, ..Default::default() }];
    OffsetCommitRequest { group_id: GROUP.into(), topics, ..Default::default() }
}

fn fetch(wire: &mut WireClient) -> i64 {
    let topics = vec![OffsetFetchRequestTopic { name: TOPIC.into(), partition_indexes: vec![0], ..Default::default() }];
    let request = OffsetFetchRequest { group_id: GROUP.into(), topics: Some(topics), ..Default::default() };
    wire.call(7, &request).topics[0].partitions[0].committed_offset
}
