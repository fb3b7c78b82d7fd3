//! What a coordinator's clients are answered when another broker takes over from it.

use std::thread;

use dohle::wire::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use dohle::wire::messages::elect_leaders::ElectLeadersRequest;
use dohle::wire::messages::find_coordinator::FindCoordinatorRequest;
use dohle::wire::messages::heartbeat::HeartbeatRequest;
use dohle::wire::messages::init_producer_id::InitProducerIdRequest;
use dohle::wire::messages::join_group::JoinGroupRequest;
use dohle::wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use dohle::wire::messages::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic};
use dohle::wire::{ErrorCode, Text};

use super::admin::{create, topic};
use super::wire::Wire;
use crate::cluster::Cluster;

const GROUP: &str = "readers";
const TOPIC: &str = "orders";

/// What FindCoordinator calls a transactional id.
pub const TRANSACTION: i8 = 1;

/// Who commits without being a member sends no heartbeats: nothing but an error could tell it of the next coordinator.
#[test]
fn offsets_are_committed_to_a_coordinator_that_stops_until_its_port_closes() {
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
    let refused = codes.iter().position(|code| code.is_error()).map(|at| (at, codes[at]));
    assert_eq!(refused, None, "of {}", codes.len());
    let other = coordinator % 3 + 1;
    let mut next = Wire::to(cluster.kafka(self::coordinator(cluster.kafka(other), GROUP)));
    assert!(fetch(&mut next) + 1 >= i64::try_from(codes.len()).unwrap(), "what was acked is there");
}

/// When a node is back, leadership returns to it. The one that has stood in goes on to serve who still asks it.
#[test]
fn former_coordinator_has_the_next_one_answer_all_but_heartbeats() {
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
    assert_eq!(wire.ask(8, &commit(8)).topics[0].partitions[0].error_code, ErrorCode::None);
    assert_eq!(fetch(&mut wire), 8);
    let group = |id: &str| OffsetFetchRequestGroup { group_id: id.into(), ..Default::default() };
    let both = OffsetFetchRequest { groups: vec![group(GROUP), group("others")], ..Default::default() };
    assert_eq!(wire.ask(8, &both).groups[0].error_code, ErrorCode::NotCoordinator, "each may have another one");
    let init = InitProducerIdRequest {
        transactional_id: Some(till.into()),
        transaction_timeout_ms: 1_000,
        producer_id: -1,
        producer_epoch: -1,
        ..Default::default()
    };
    assert_eq!(wire.ask(2, &init).error_code, ErrorCode::None);

    let group_id = Text::from(GROUP);
    let beat = HeartbeatRequest { group_id: group_id.clone(), ..Default::default() };
    assert_eq!(wire.ask(4, &beat).error_code, ErrorCode::NotCoordinator, "so that members hear of the next one");
    let beat = |member_epoch| {
        let member_id = "a member".into();
        ConsumerGroupHeartbeatRequest { group_id: group_id.clone(), member_id, member_epoch, ..Default::default() }
    };
    assert_eq!(wire.ask(1, &beat(1)).error_code, ErrorCode::NotCoordinator);
    assert_eq!(wire.ask(1, &beat(-1)).error_code, ErrorCode::GroupIdNotFound, "who leaves says so only once");
    let join = JoinGroupRequest { group_id, session_timeout_ms: 10_000, ..Default::default() };
    assert_eq!(wire.ask(3, &join).error_code, ErrorCode::NotCoordinator, "each attempt is a member");
    assert_eq!(wire.ask(4, &join).error_code, ErrorCode::InconsistentGroupProtocol, "it offers none");
}

/// The node that coordinates a group, as another one says.
pub fn coordinator(address: &str, group: &str) -> usize {
    coordinator_of(address, 0, group)
}

/// Like `coordinator`, of a group or of a transactional id.
pub fn coordinator_of(address: &str, key_type: i8, key: &str) -> usize {
    let request = FindCoordinatorRequest { key: key.into(), key_type, ..Default::default() };
    let found = Wire::to(address).ask(3, &request);
    assert_eq!(found.error_code, ErrorCode::None);
    // The first question makes the internal topic. Who is named may not have heard of it yet, and answers once it has.
    let confirmed = Wire::to(&format!("{}:{}", found.host, found.port)).ask(3, &request);
    assert_eq!(confirmed.error_code, ErrorCode::None);
    usize::try_from(found.node_id).unwrap()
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
