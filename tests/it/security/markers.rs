//! Tests that one user's transaction markers do not hold up another's.

use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::add_partitions_to_txn::{AddPartitionsToTxnRequest, AddPartitionsToTxnTopic};
use dohle::kafka_wire::messages::create_topics::{CreatableReplicaAssignment, CreatableTopic};
use dohle::kafka_wire::messages::describe_producers::{DescribeProducersRequest, TopicRequest};
use dohle::kafka_wire::messages::describe_transactions::DescribeTransactionsRequest;
use dohle::kafka_wire::messages::end_txn::EndTxnRequest;
use dohle::kafka_wire::messages::find_coordinator::FindCoordinatorRequest;
use dohle::kafka_wire::messages::init_producer_id::InitProducerIdRequest;

use super::backlog::{SETTINGS, log_in};
use crate::cluster::Cluster;
use crate::kafka_api::admin::wait_until_settled_with;
use crate::kafka_api::{WireClient, create, topic};
use crate::process::{http_get, poll_until};

/// There is one coordinator, which does not depend on the nodes that the test freezes.
const ONE_COORDINATOR: [&str; 3] = [
    "transaction.state.log.num.partitions=1",
    "transaction.state.log.replication.factor=1",
    "transaction.state.log.min.isr=1",
];

/// Creates a topic whose partitions all have the same replicas.
fn create_on(wire: &mut WireClient, name: &str, partitions: i32, nodes: &[usize]) {
    let broker_ids: Vec<i32> = nodes.iter().map(|node| i32::try_from(*node).unwrap()).collect();
    let assign = |partition_index| CreatableReplicaAssignment {
        partition_index,
        broker_ids: broker_ids.clone(),
        ..Default::default()
    };
    let new = CreatableTopic { assignments: (0..partitions).map(assign).collect(), ..topic(name, -1, -1) };
    assert_eq!(create(wire, vec![new], false)[0].1, ErrorCode::None);
}

/// Begins an empty transaction in the first partitions of a topic, and returns the request that aborts it.
pub(super) fn begin(wire: &mut WireClient, id: &str, topic: &str, partitions: i32) -> EndTxnRequest {
    let init = InitProducerIdRequest {
        transactional_id: Some(id.into()),
        transaction_timeout_ms: 900_000,
        ..Default::default()
    };
    let producer = poll_until("the id is initialized", || wire.call(4, &init), |it| !it.error_code.is_error());

    let topic =
        AddPartitionsToTxnTopic { name: topic.into(), partitions: (0..partitions).collect(), ..Default::default() };
    let add = AddPartitionsToTxnRequest {
        v3_and_below_transactional_id: id.into(),
        v3_and_below_producer_id: producer.producer_id,
        v3_and_below_producer_epoch: producer.producer_epoch,
        v3_and_below_topics: vec![topic],
        ..Default::default()
    };
    let attempt = || wire.call(3, &add).results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code;
    poll_until("the partitions are added", attempt, |code| !code.is_error());
    EndTxnRequest {
        transactional_id: id.into(),
        producer_id: producer.producer_id,
        producer_epoch: producer.producer_epoch,
        committed: false,
        ..Default::default()
    }
}

/// Returns how many transactions have a marker in the first partition of a topic, whether or not it is committed.
fn count_marked(wire: &mut WireClient, topic: &str) -> usize {
    let topics = vec![TopicRequest { name: topic.into(), partition_indexes: vec![0], ..Default::default() }];
    let request = DescribeProducersRequest { topics, ..Default::default() };
    let describe = || wire.call_latest(&request).topics.remove(0).partitions.remove(0);
    poll_until("the producers are described", describe, |it| !it.error_code.is_error()).active_producers.len()
}

fn wait_until_aborted(wire: &mut WireClient, request: &EndTxnRequest) {
    let transactional_ids = vec![request.transactional_id.clone()];
    let describe = DescribeTransactionsRequest { transactional_ids, ..Default::default() };
    let state = || wire.call_latest(&describe).transaction_states[0].transaction_state.to_string();
    poll_until("the transaction is aborted", state, |state| state == "CompleteAbort");
}

/// Alice aborts many transactions whose markers cannot be committed. Bob's must end before all of hers were sent.
fn assert_overtakes(transactions: usize, partitions: i32) {
    let mut cluster = Cluster::spawn(3, &[SETTINGS.as_slice(), ONE_COORDINATOR.as_slice()].concat());
    let admins = [1, 2, 3].map(|id| cluster.admin(id).to_owned());
    let is_ready = |admin: &String| http_get(admin, "/readyz").is_ok_and(|(status, _)| status == 200);
    cluster.wait_until("all nodes are ready", || admins.iter().all(is_ready));

    let mut wire = log_in(cluster.kafka(1), "bob");
    let find = FindCoordinatorRequest { key: "billing".into(), key_type: 1, ..Default::default() };
    poll_until("the coordinator is found", || wire.call(3, &find), |found| !found.error_code.is_error());
    let coordinator = usize::try_from(wire.partition("__transaction_state").replica_nodes[0]).unwrap();
    let others: Vec<usize> = (1..=3).filter(|id| *id != coordinator).collect();

    let [mut alice, mut bob] = ["alice", "bob"].map(|user| log_in(cluster.kafka(coordinator), user));
    create_on(&mut alice, "stalled", partitions, &[coordinator, others[0]]);
    create_on(&mut bob, "healthy", 1, &[coordinator]);
    let flood: Vec<EndTxnRequest> =
        (0..transactions).map(|number| begin(&mut alice, &format!("flood-{number}"), "stalled", partitions)).collect();
    let small = begin(&mut bob, "billing", "healthy", 1);

    wait_until_settled_with(&cluster, |address| log_in(address, "alice"));

    // Without a quorum, the frozen follower stays in the ISR, so nothing is committed in Alice's topic. It is frozen
    // last, because it could be fenced while the third node runs.
    for other in others.iter().rev() {
        cluster.freeze(*other);
    }

    // The requests are pipelined, so that they share the flushes of the coordinator's log.
    for requests in flood.chunks(32) {
        for request in requests {
            alice.send(5, request);
        }
        for _ in requests {
            alice.receive().expect("the connection should stay open");
        }
    }
    assert_eq!(bob.call(5, &small).error_code, ErrorCode::None);
    wait_until_aborted(&mut bob, &small);
    let marked = count_marked(&mut alice, "stalled");
    assert!((1..transactions).contains(&marked), "{marked} transactions of Alice went first");

    for other in others {
        cluster.resume(other);
    }
    wait_until_aborted(&mut alice, &flood[transactions - 1]);
}

#[test]
fn many_stalled_transactions_do_not_hold_up_those_of_another_user() {
    assert_overtakes(1_100, 1);
}

#[test]
fn the_limit_of_a_user_counts_markers_and_not_transactions() {
    assert_overtakes(250, 100);
}
