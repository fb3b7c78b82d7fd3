//! What a coordinator's clients are answered when another broker takes over from it, when it cannot write, and when
//! they try to go around it.

use std::net::TcpStream;
use std::thread;
use std::time::Instant;

use dohle::base::ids::{ProducerEpoch, ProducerId};
use dohle::record::BatchBuilder;
use dohle::wire::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use dohle::wire::messages::create_partitions::{CreatePartitionsRequest, CreatePartitionsTopic};
use dohle::wire::messages::describe_groups::DescribeGroupsRequest;
use dohle::wire::messages::describe_transactions::DescribeTransactionsRequest;
use dohle::wire::messages::elect_leaders::ElectLeadersRequest;
use dohle::wire::messages::end_txn::EndTxnRequest;
use dohle::wire::messages::find_coordinator::FindCoordinatorRequest;
use dohle::wire::messages::heartbeat::HeartbeatRequest;
use dohle::wire::messages::init_producer_id::InitProducerIdRequest;
use dohle::wire::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
use dohle::wire::messages::leave_group::LeaveGroupRequest;
use dohle::wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use dohle::wire::messages::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic};
use dohle::wire::{ErrorCode, Text};

use super::admin::{create, topic};
use super::wire::{Wire, batch, now};
use crate::cluster::Cluster;
use crate::process::{TIMEOUT, look_until};

const GROUP: &str = "readers";
const TOPIC: &str = "orders";

/// What FindCoordinator calls a transactional id.
pub const TRANSACTION: i8 = 1;

#[test]
fn stopping_coordinator_keeps_acknowledged_commits_and_returns_only_retriable_errors() {
    let mut cluster = Cluster::start(3, &[]);
    create(&mut Wire::to(cluster.kafka(1)), vec![topic(TOPIC, 1, 3)], false);
    let coordinator = coordinator(cluster.kafka(1), GROUP);
    let mut wire = Wire::to(cluster.kafka(coordinator));
    let codes = thread::scope(|scope| {
        let committing = scope.spawn(move || {
            let commits = (0..).map(|offset| wire.ask_if_open(8, &commit(offset)));
            let answered = commits.take_while(Option::is_some).flatten();
            answered.map(|response| response.topics[0].partitions[0].error_code).collect::<Vec<_>>()
        });
        cluster.stop(coordinator);
        committing.join().unwrap()
    });
    let fatal = codes.iter().find(|code| code.is_error() && !code.is_retriable());
    assert_eq!(fatal, None);
    let last_acknowledged = codes.iter().rposition(|code| !code.is_error()).map_or(-1, |offset| offset as i64);
    let other = coordinator % 3 + 1;
    let mut next = Wire::to(cluster.kafka(self::coordinator(cluster.kafka(other), GROUP)));
    assert!(fetch(&mut next) >= last_acknowledged, "an acknowledged commit was lost");
}

#[test]
fn former_coordinator_returns_not_coordinator() {
    let mut cluster = Cluster::start(3, &["auto.leader.rebalance.enable=false"]);
    create(&mut Wire::to(cluster.kafka(1)), vec![topic(TOPIC, 1, 3)], false);
    let first = coordinator(cluster.kafka(1), GROUP);
    let till = (0..).map(|number| format!("till {number}"));
    let till = till.into_iter().find(|till| coordinator_of(cluster.kafka(1), TRANSACTION, till) == first).unwrap();
    cluster.stop(first);
    let former = coordinator(cluster.kafka(first % 3 + 1), GROUP);
    let mut wire = Wire::to(cluster.kafka(former));
    assert_eq!(wire.ask(8, &commit(7)).topics[0].partitions[0].error_code, ErrorCode::None);

    cluster.restart(first);
    let address = cluster.kafka(former).to_owned();
    cluster.until("leadership is back where it was", || {
        let elect = ElectLeadersRequest { topic_partitions: None, timeout_ms: 30_000, ..Default::default() };
        assert_eq!(Wire::to(&address).ask_newest(&elect).error_code, ErrorCode::None);
        coordinator(&address, GROUP) == first && coordinator_of(&address, TRANSACTION, &till) == first
    });
    assert_eq!(wire.ask(8, &commit(8)).topics[0].partitions[0].error_code, ErrorCode::NotCoordinator);
    assert_eq!(fetch(&mut Wire::to(cluster.kafka(first))), 7, "the rejected commit has no effect");
    let groups = vec![OffsetFetchRequestGroup { group_id: GROUP.into(), ..Default::default() }];
    let fetched = wire.ask(8, &OffsetFetchRequest { groups, ..Default::default() });
    assert_eq!(fetched.groups[0].error_code, ErrorCode::NotCoordinator);
    let end = EndTxnRequest { transactional_id: till.as_str().into(), committed: true, ..Default::default() };
    assert_eq!(wire.ask(1, &end).error_code, ErrorCode::NotCoordinator);
    let init = InitProducerIdRequest {
        transactional_id: Some(till.into()),
        transaction_timeout_ms: 1_000,
        producer_id: -1,
        producer_epoch: -1,
        ..Default::default()
    };
    assert_eq!(wire.ask(2, &init).error_code, ErrorCode::NotCoordinator);

    let group_id = Text::from(GROUP);
    let beat = HeartbeatRequest { group_id: group_id.clone(), ..Default::default() };
    assert_eq!(wire.ask(4, &beat).error_code, ErrorCode::NotCoordinator);
    let beat = |member_epoch| {
        let member_id = "a member".into();
        ConsumerGroupHeartbeatRequest { group_id: group_id.clone(), member_id, member_epoch, ..Default::default() }
    };
    assert_eq!(wire.ask(1, &beat(1)).error_code, ErrorCode::NotCoordinator);
    assert_eq!(wire.ask(1, &beat(-1)).error_code, ErrorCode::NotCoordinator);
    let join = JoinGroupRequest { group_id, session_timeout_ms: 10_000, ..Default::default() };
    assert_eq!(wire.ask(4, &join).error_code, ErrorCode::NotCoordinator);
}

#[test]
fn commits_fail_below_min_isr_while_heartbeats_go_on() {
    let mut cluster = Cluster::start(3, &["min.insync.replicas=3"]);
    create(&mut Wire::to(cluster.kafka(1)), vec![topic(TOPIC, 1, 3)], false);
    let coordinator = coordinator(cluster.kafka(1), GROUP);
    let mut wire = Wire::to(cluster.kafka(coordinator));
    let mut beat = ConsumerGroupHeartbeatRequest {
        group_id: GROUP.into(),
        member_id: "a member".into(),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(vec![TOPIC.into()]),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    beat.member_epoch = look_until("it joins", || wire.ask(1, &beat), |told| !told.error_code.is_error()).member_epoch;
    cluster.stop(coordinator % 3 + 1);
    let member_id = beat.member_id.clone();
    let commit = OffsetCommitRequest { member_id, generation_id_or_member_epoch: beat.member_epoch, ..commit(1) };
    assert_eq!(wire.ask(9, &commit).topics[0].partitions[0].error_code, ErrorCode::CoordinatorNotAvailable);
    assert_eq!(wire.ask(1, &beat).error_code, ErrorCode::None);
}

#[test]
fn a_member_that_leaves_behind_its_waiting_join_and_hangs_up_has_left() {
    let mut cluster = Cluster::start(1, &["group.initial.rebalance.delay.ms=600000"]);
    coordinator(cluster.kafka(1), GROUP);
    let mut wire = Wire::to(cluster.kafka(1));
    let mut join = JoinGroupRequest {
        group_id: GROUP.into(),
        session_timeout_ms: 600_000,
        rebalance_timeout_ms: 600_000,
        protocol_type: "connect".into(),
        protocols: vec![JoinGroupRequestProtocol { name: "default".into(), ..Default::default() }],
        ..Default::default()
    };
    join.member_id = wire.ask(4, &join).member_id;
    wire.send(4, &join);
    let mut observer = Wire::to(cluster.kafka(1));
    let describe = DescribeGroupsRequest { groups: vec![GROUP.into()], ..Default::default() };
    let mut members = || observer.ask(4, &describe).groups[0].members.len();
    cluster.until("it waits", || members() == 1);
    wire.send(2, &LeaveGroupRequest { group_id: GROUP.into(), member_id: join.member_id, ..Default::default() });
    drop(wire);
    cluster.until("it has left", || members() == 0);
}

#[test]
fn clients_cannot_go_around_coordinators() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = Wire::to(cluster.kafka(1));
    for (key_type, name) in [(0, "__consumer_offsets"), (TRANSACTION, "__transaction_state")] {
        coordinator_of(cluster.kafka(1), key_type, GROUP);
        assert_eq!(wire.try_produce(name, batch(b"forged")), ErrorCode::InvalidTopicException);
        let topics =
            vec![CreatePartitionsTopic { name: name.into(), count: 99, assignments: None, ..Default::default() }];
        let grown = wire.ask_newest(&CreatePartitionsRequest { topics, timeout_ms: 30_000, ..Default::default() });
        assert!(grown.results[0].error_code.is_error(), "{name} has grown");
    }
    create(&mut wire, vec![topic(TOPIC, 1, 1)], false);
    let of_nobody = BatchBuilder::transactional(ProducerId(1), ProducerEpoch(0), 0).record(now(), None, None, &[]);
    let of_nobody = of_nobody.build().parts().map(|part| &part[..]).concat().into();
    assert_eq!(wire.try_produce(TOPIC, of_nobody), ErrorCode::TransactionalIdAuthorizationFailed);
}

/// The node that coordinates a group, as another one says.
pub fn coordinator(address: &str, group: &str) -> usize {
    coordinator_of(address, 0, group)
}

/// Like `coordinator`, of a group or of a transactional id.
pub fn coordinator_of(address: &str, key_type: i8, key: &str) -> usize {
    let request = FindCoordinatorRequest { key: key.into(), key_type, ..Default::default() };
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let found = Wire::to(address).ask(3, &request);
        // The first question makes the internal topic. Who is named may not have heard of that yet, or be loading.
        let named = format!("{}:{}", found.host, found.port);
        if !found.error_code.is_error() && TcpStream::connect(&named).is_ok() && is_active(&named, key_type, key) {
            return usize::try_from(found.node_id).unwrap();
        }
        assert!(Instant::now() < deadline, "nobody coordinates {key}: {found:?}");
    }
}

fn is_active(address: &str, key_type: i8, key: &str) -> bool {
    let (mut wire, ids) = (Wire::to(address), vec![key.into()]);
    if key_type != TRANSACTION {
        return !wire.ask(4, &DescribeGroupsRequest { groups: ids, ..Default::default() }).groups[0]
            .error_code
            .is_error();
    }
    let described = wire.ask(0, &DescribeTransactionsRequest { transactional_ids: ids, ..Default::default() });
    matches!(described.transaction_states[0].error_code, ErrorCode::None | ErrorCode::TransactionalIdNotFound)
}

fn commit(committed_offset: i64) -> OffsetCommitRequest {
    let partitions = vec![OffsetCommitRequestPartition { committed_offset, ..Default::default() }];
    let topics = vec![OffsetCommitRequestTopic { name: TOPIC.into(), partitions, ..Default::default() }];
    OffsetCommitRequest { group_id: GROUP.into(), topics, ..Default::default() }
}

fn fetch(wire: &mut Wire) -> i64 {
    let topics = vec![OffsetFetchRequestTopic { name: TOPIC.into(), partition_indexes: vec![0], ..Default::default() }];
    let asked = OffsetFetchRequest { group_id: GROUP.into(), topics: Some(topics), ..Default::default() };
    wire.ask(7, &asked).topics[0].partitions[0].committed_offset
}
