//! Tests of `dohle.transaction.min.version`, with librdkafka as the client of the older transaction protocol.

use dohle::base::ids::{ProducerEpoch, ProducerId};
use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::end_txn::EndTxnRequest;
use dohle::kafka_wire::messages::init_producer_id::InitProducerIdRequest;
use dohle::record::BatchBuilder;
use rdkafka::error::RDKafkaErrorCode;
use rdkafka::producer::Producer;

use super::create_topic;
use super::transactions::{TxnProducer, begin_with, produce_numbers, read_committed_through, send, txn_producer};
use crate::cluster::Cluster;
use crate::health::{dohle, json};
use crate::kafka_api::wire::{WireClient, now, produce_request};
use crate::process::{TIMEOUT, http_text, poll_until};

const TOPIC: &str = "payments";
const LATER_TOPIC: &str = "refunds";
const REQUIRE_VERSION_2: &str = "dohle.transaction.min.version=2";

/// Sends a record, and checks that the producer then fails for good.
fn assert_refused(producer: &TxnProducer, topic: &str) {
    send(producer, topic, "refused").unwrap();
    let failure = poll_until("the producer has failed", || producer.client().fatal_error(), Option::is_some);
    assert_eq!(failure.unwrap().0, RDKafkaErrorCode::TransactionalIdAuthorizationFailed);
}

fn assert_counts(cluster: &Cluster, version_1: usize, version_2: usize, refused: usize) {
    let metrics = http_text(cluster.admin(1), "/metrics").unwrap().1;
    for line in [
        format!("dohle_transactions_started_total{{version=\"1\"}} {version_1}\n"),
        format!("dohle_transactions_started_total{{version=\"2\"}} {version_2}\n"),
        format!("dohle_transactions_refused_total {refused}\n"),
    ] {
        assert!(metrics.contains(&line), "the metrics lack {line}");
    }
}

/// Commits one record with the requests of transaction version 2.
fn commit_in_version_2(cluster: &Cluster, id: &str, payload: &str) {
    let mut wire = WireClient::connect(cluster.kafka(1));
    let init = InitProducerIdRequest {
        transactional_id: Some(id.into()),
        transaction_timeout_ms: 300_000,
        producer_id: -1,
        producer_epoch: -1,
        ..Default::default()
    };
    let producer = poll_until("the producer has an id", || wire.call(5, &init), |it| !it.error_code.is_error());

    let builder =
        BatchBuilder::transactional(ProducerId(producer.producer_id), ProducerEpoch(producer.producer_epoch), 0);
    let batch = builder.record(now(), None, Some(payload.as_bytes()), &[]).build();
    let bytes = batch.parts().map(|part| &part[..]).concat().into();
    let mut produce = produce_request(wire.topic_id(TOPIC), 0, bytes);
    produce.transactional_id = Some(id.into());
    assert_eq!(wire.call(13, &produce).responses[0].partition_responses[0].error_code, ErrorCode::None);

    let end = EndTxnRequest {
        transactional_id: id.into(),
        producer_id: producer.producer_id,
        producer_epoch: producer.producer_epoch,
        committed: true,
        ..Default::default()
    };
    assert_eq!(wire.call(5, &end).error_code, ErrorCode::None);
}

#[test]
fn a_cluster_that_requires_version_2_refuses_only_transactions_of_the_older_protocol() {
    let mut cluster = Cluster::start(1, &[REQUIRE_VERSION_2]);
    create_topic(&cluster.client(), TOPIC, (1, 1), &[]);
    let producer = txn_producer(&cluster.client(), "billing").unwrap();
    producer.begin_transaction().unwrap();
    assert_refused(&producer, TOPIC);
    assert_eq!(cluster.wait_for_event(1, "transaction.older_protocol_refused")["transactional_id"], "billing");

    produce_numbers(&cluster.client(), TOPIC, 0..1); // an idempotent producer
    commit_in_version_2(&cluster, "shipping", "committed");
    assert_eq!(read_committed_through(&cluster.client(), TOPIC, "committed"), ["0", "committed"]);
    assert_counts(&cluster, 0, 1, 1);
}

#[test]
fn every_open_transaction_ends_after_the_minimum_version_is_raised() {
    let cluster = Cluster::start(1, &[]);
    let client = cluster.client();
    create_topic(&client, TOPIC, (1, 1), &[]);
    let [growing, aborting, _abandoned, committing] =
        ["growing", "aborting", "abandoned", "committing"].map(|id| begin_with(&client, id, TOPIC, id));

    let (_, output) = dohle(&cluster, 1, &format!("config set --node 1 {REQUIRE_VERSION_2}"));
    assert!(output.contains("cannot be set per node"), "{output}");
    json(&cluster, 1, &format!("config set {REQUIRE_VERSION_2}"));

    // A broker that knows this topic has also applied the setting.
    create_topic(&client, LATER_TOPIC, (1, 1), &[]);
    assert_refused(&growing, LATER_TOPIC);
    aborting.abort_transaction(TIMEOUT).unwrap();
    json(&cluster, 1, "transaction abort abandoned --yes");
    send(&committing, TOPIC, "last").unwrap();
    committing.commit_transaction(TIMEOUT).unwrap();

    // Any transaction that was still open would hide these records, and its timeout is longer than this wait.
    assert_eq!(read_committed_through(&client, TOPIC, "last"), ["committing", "last"]);
    assert_counts(&cluster, 4, 0, 1);
}
