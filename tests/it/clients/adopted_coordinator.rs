//! Tests the adoption of a `__transaction_state` that a clone of the cluster has written.

use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::init_producer_id::InitProducerIdRequest;

use super::transactions::txn_producer;
use crate::accidents::copy_from_clone;
use crate::cluster::Cluster;
use crate::health::{json, wait_for_output};
use crate::kafka_api::wire::WireClient;
use crate::process::poll_until;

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
