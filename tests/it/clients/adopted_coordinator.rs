//! Tests the transaction coordinator after the adoption of a log that a clone of the cluster has written.

use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::init_producer_id::InitProducerIdRequest;
use dohle::kafka_wire::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};

use super::hanging_transactions::{
    TOPIC, TRANSACTION_STATE, add_partition, before_last_batch, end_as_operator, end_request, init_billing,
    send_late_batch, wait_for_state,
};
use super::transactions::{produce_numbers, read_committed_through, txn_producer};
use crate::accidents::{adopt_from_clone, copy_from_clone};
use crate::cluster::Cluster;
use crate::health::{dohle, json, wait_for_output};
use crate::kafka_api::wire::WireClient;
use crate::process::poll_until;

/// Waits until the node reports a recorded commit, checks that only a forced abort can override it, and commits.
pub(super) fn commit_unproven(cluster: &mut Cluster) {
    let event = cluster.wait_for_event(1, "transaction.commit_unproven");
    assert_eq!(event["topic"], TOPIC);
    let producer_id = event["producer_id"].as_i64().unwrap();

    let abort = format!("transaction abort --producer-id {producer_id} --topic {TOPIC} --yes");
    let is_decided = |(code, output): &(Option<i32>, String)| *code == Some(0) || output.contains("recorded a commit");
    let (code, output) = poll_until("the leader has decided", || dohle(cluster, 1, &abort), is_decided);
    assert!(code == Some(5) && output.contains("dohle transaction commit"), "{output}");

    // Kafka's tool sends none of Dohle's tags.
    let topic = WritableTxnMarkerTopic { name: TOPIC.into(), partition_indexes: vec![0], ..Default::default() };
    let marker = WritableTxnMarker { producer_id, topics: vec![topic], ..Default::default() };
    let request = WriteTxnMarkersRequest { markers: vec![marker], ..Default::default() };
    let mut wire = WireClient::connect(cluster.kafka(1));
    let send_abort = || wire.call_latest(&request).markers[0].topics[0].partitions[0].error_code;
    let code = poll_until("the leader has decided", send_abort, |code| !code.is_retriable());
    assert_eq!(code, ErrorCode::InvalidTxnState);

    end_as_operator(cluster, "abort --accept-loss --dry-run", producer_id);
    end_as_operator(cluster, "commit", producer_id);
}

/// Starts an idempotent producer, so that the broker holds a block of producer ids.
fn init_idempotent(cluster: &Cluster) {
    let mut wire = WireClient::connect(cluster.kafka(1));
    let request = InitProducerIdRequest { transactional_id: None, ..Default::default() };
    poll_until("the producer has an id", || wire.call(1, &request).error_code, |code| *code == ErrorCode::None);
}

/// Starts a transactional producer, and returns its producer id.
fn init_transactional(cluster: &Cluster, id: &str) -> i64 {
    drop(txn_producer(&cluster.client(), id).unwrap());
    json(cluster, 1, &format!("transaction describe {id}"))["producer_id"].as_i64().unwrap()
}

/// A leader finds a transaction's outcome by its producer id, so it could otherwise get that of the clone's producer.
#[test]
fn a_new_producer_does_not_get_an_id_from_the_adopted_transaction_log_of_a_clone() {
    let mut cluster = Cluster::start(1, &[]);
    let mut adopted_id = 0;
    let topic_id = copy_from_clone(&mut cluster, "__transaction_state", |clone| {
        init_idempotent(clone);
        adopted_id = init_transactional(clone, "billing");
    });

    // This cluster is configured for more partitions than the clone's topic had.
    let adopt = format!("stray adopt {topic_id} --allow-deleted-records");
    wait_for_output(&cluster, 1, &adopt, 5, "would have 1 partition(s), but this cluster is configured for 50");
    wait_for_output(&cluster, 1, &format!("{adopt} --partitions 2"), 5, "would have 1 partition(s) instead of 2");

    // The broker gets the same block as the clone's did, and still holds it after the adoption.
    init_idempotent(&cluster);
    json(&cluster, 1, &format!("{adopt} --partitions 1"));
    assert_ne!(init_transactional(&cluster, "shipping"), adopted_id);
}

#[test]
fn a_commit_that_is_repeated_after_a_loss_does_not_end_the_transaction_of_a_clone() {
    let mut cluster = Cluster::start(1, &[]);
    let producer_id = init_billing(&cluster);
    adopt_from_clone(&mut cluster, TOPIC, |clone| {
        let mut wire = WireClient::connect(clone.kafka(1));
        add_partition(&mut wire, producer_id);
        let write = || send_late_batch(&mut wire, producer_id, 0);
        poll_until("the batch is acknowledged", write, |code| *code == ErrorCode::None);
    });
    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup").display().to_string();
    json(&cluster, 1, &format!("metadata backup {backup}"));

    // The local transaction has the same producer id and epoch, and is committed with an epoch bump.
    let mut wire = WireClient::connect(cluster.kafka(1));
    add_partition(&mut wire, producer_id);
    assert_eq!(wire.call(5, &end_request(producer_id, true)).error_code, ErrorCode::None);
    wait_for_state(&cluster, "billing", "CompleteCommit");

    // The recovery makes the producer outdated, and its coordinator sends the marker again.
    let lose_completion = before_last_batch(&cluster, TRANSACTION_STATE);
    cluster.kill(1);
    lose_completion();
    let data = cluster.data_directory(1).display().to_string();
    let (code, output) = dohle(&cluster, 1, &format!("metadata restore {backup} --data-dir {data} --yes"));
    assert_eq!(code, Some(0), "{output}");
    cluster.restart(1);
    wait_for_state(&cluster, "billing", "CompleteCommit");

    let events = ["transaction.outcome_unknown", "transaction.commit_unproven"];
    let is_reported = || cluster.log(1).iter().any(|line| events.iter().any(|event| line.contains(*event)));
    poll_until("the transaction is reported", is_reported, |is_reported| *is_reported);
    end_as_operator(&cluster, "abort --accept-loss", producer_id);
    produce_numbers(&cluster.client(), TOPIC, 0..1);
    assert_eq!(read_committed_through(&cluster.client(), TOPIC, "0"), ["0"]);
}
