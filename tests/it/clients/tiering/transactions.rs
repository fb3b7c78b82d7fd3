//! Tests of a transaction that has lost its markers after some of its records were uploaded.

use std::fs;

use rdkafka::producer::{BaseRecord, Producer};

use super::store::Store;
use super::topic::{BATCH_INTERVAL_MS, LATEST_TIERED, SEGMENT_SETTINGS, TIERED, Topic};
use crate::clients::create_topic;
use crate::clients::transactions::{payload_counts, txn_producer};
use crate::cluster::Cluster;
use crate::health::{dohle, json_at};
use crate::kafka_api::wire::now;
use crate::process::{TIMEOUT, poll_until};

const PAYMENTS: &str = "payments";

/// Commits a transaction in two partitions, of which the first uploads its record. Then both lose the marker, and the
/// coordinator no longer knows the outcome. Returns the producer id.
fn lose_commit(cluster: &mut Cluster) -> i64 {
    // Without a local retention, the uploaded segment also stays on the disk.
    create_topic(&cluster.client(), PAYMENTS, (2, 1), &[&SEGMENT_SETTINGS[..2], &[TIERED]].concat());
    let producer = txn_producer(&cluster.client(), "billing").unwrap();
    let send = |partition: i32, payload: &str, timestamp: i64| {
        let record = BaseRecord::<(), _>::to(PAYMENTS).partition(partition).payload(payload).timestamp(timestamp);
        producer.send(record).unwrap();
        producer.flush(TIMEOUT).unwrap();
    };

    // The first record is so old that its marker begins a new segment.
    producer.begin_transaction().unwrap();
    send(0, "uploaded", now().0 - BATCH_INTERVAL_MS);
    send(1, "local", now().0);
    let after_upload = cluster.partition_dir(1, "payments-0").join("00000000000000000001.log");
    let local = cluster.partition_dir(1, "payments-1").join("00000000000000000000.log");
    let without_marker = fs::read(&local).unwrap();

    // A later checkpoint can record that a marker was flushed, and its loss would then count as damage to the disk.
    let checkpoint = cluster.partition_dir(1, "payments-0").with_file_name("checkpoint");
    let before_markers = fs::read(&checkpoint).unwrap();
    producer.commit_transaction(TIMEOUT).unwrap();
    Topic::new(cluster, PAYMENTS).wait_for_offset(LATEST_TIERED, 0);

    // The abort makes the coordinator forget the commit before it.
    producer.begin_transaction().unwrap();
    send(0, "aborted", now().0);
    send(1, "aborted", now().0);
    producer.abort_transaction(TIMEOUT).unwrap();
    let describe = || json_at(cluster.admin(1), "transaction describe billing");
    let aborted = poll_until("the abort is complete", describe, |transaction| transaction["state"] == "CompleteAbort");

    cluster.kill(1);
    fs::write(after_upload, "").unwrap();
    fs::write(local, without_marker).unwrap();
    fs::write(checkpoint, before_markers).unwrap();
    cluster.restart(1);
    aborted["producer_id"].as_i64().unwrap()
}

#[test]
fn no_part_of_a_transaction_is_aborted_if_the_store_has_another_part_as_committed() {
    let store = Store::new();
    let mut cluster = store.start_node(&[]);
    let producer_id = lose_commit(&mut cluster);
    let end = |verb: &str| {
        dohle(&cluster, 1, &format!("transaction {verb} --producer-id {producer_id} --topic {PAYMENTS} --yes"))
    };

    let is_decided = |(code, output): &(Option<i32>, String)| *code == Some(0) || output.contains("as committed");
    let (code, output) = poll_until("the leaders have decided", || end("abort"), is_decided);
    assert_ne!(code, Some(0), "{output}");

    // An attempt that has timed out may still have written the markers.
    let has_ended = |(code, output): &(Option<i32>, String)| *code == Some(0) || output.contains("no open transaction");
    poll_until("the operator commits the transaction", || end("commit"), has_ended);
    let read = || payload_counts(&cluster.client(), PAYMENTS, "read_committed");
    poll_until("both records are committed", read, |found| found.keys().eq(["local", "uploaded"]));
}
