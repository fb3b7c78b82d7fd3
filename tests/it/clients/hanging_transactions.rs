//! Tests of transactions that have ended at their coordinator, but are still open in a partition.

use std::fs;
use std::io::Read;
use std::ops::Range;
use std::path::{Path, PathBuf};

use dohle::base::ids::{ProducerEpoch, ProducerId};
use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::add_partitions_to_txn::{AddPartitionsToTxnRequest, AddPartitionsToTxnTopic};
use dohle::kafka_wire::messages::delete_records::{DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic};
use dohle::kafka_wire::messages::describe_producers::{DescribeProducersRequest, TopicRequest};
use dohle::kafka_wire::messages::end_txn::EndTxnRequest;
use dohle::kafka_wire::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use dohle::kafka_wire::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use dohle::record::BatchBuilder;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::Producer;
use rdkafka::{Offset, TopicPartitionList};
use serde_json::Value;

use super::adopted_coordinator::commit_unproven;
use super::create_topic;
use super::transactions::{
    TxnProducer, begin_with, payload_counts, produce_numbers, read_committed_through, send, txn_producer,
};
use crate::accidents::{CLUSTER_ID, adopt_from_clone, bootstrap_again, edit_checkpoint};
use crate::cluster::Cluster;
use crate::health::{dohle, json, json_at, wait_for_output};
use crate::kafka_api::wire::{WireClient, now, produce_request};
use crate::process::{TIMEOUT, http_text, poll_until};

pub(super) const TOPIC: &str = "payments";
pub(super) const TRANSACTION_STATE: &str = "__transaction_state";

pub(super) fn wait_for_state(cluster: &Cluster, id: &str, state: &str) {
    let describe = || json_at(cluster.admin(1), &format!("transaction describe {id}"));
    poll_until(state, describe, |transaction| transaction["state"] == state);
}

/// Commits or aborts a transaction. Returns its producer, and a function that kills the node and then removes the
/// marker and all later batches from the log, as a power loss could.
fn end_transaction(cluster: &Cluster, is_commit: bool) -> (TxnProducer, impl FnOnce(&mut Cluster) + use<>) {
    create_topic(&cluster.client(), TOPIC, (1, 1), &[]);
    let producer = begin_with(&cluster.client(), "billing", TOPIC, if is_commit { "committed" } else { "aborted" });
    let segment = cluster.partition_dir(1, &format!("{TOPIC}-0")).join("00000000000000000000.log");
    let without_marker = fs::read(&segment).unwrap();
    if is_commit {
        producer.commit_transaction(TIMEOUT).unwrap();
        wait_for_state(cluster, "billing", "CompleteCommit");
    } else {
        producer.abort_transaction(TIMEOUT).unwrap();
        wait_for_state(cluster, "billing", "CompleteAbort");
    }

    let lose_power = move |cluster: &mut Cluster| {
        cluster.kill(1);
        fs::write(segment, without_marker).unwrap();
    };
    (producer, lose_power)
}

/// Starts a node and commits a transaction as [`end_transaction`] does, with its batch and marker in one leader epoch.
///
/// Otherwise the marker's position might not prove the commit. A slow machine can fence the node between the two, and
/// the function then starts over.
fn commit_in_one_epoch(settings: &[&str]) -> (Cluster, TxnProducer, impl FnOnce(&mut Cluster) + use<>) {
    /// The position of the leader epoch in a batch.
    const EPOCH: Range<usize> = 12..16;
    const MAX_ATTEMPTS: usize = 5;

    for _ in 0..MAX_ATTEMPTS {
        let cluster = Cluster::start(1, settings);
        let (producer, lose_power) = end_transaction(&cluster, true);
        let segment = cluster.partition_dir(1, &format!("{TOPIC}-0")).join("00000000000000000000.log");
        let batches = fs::read(segment).unwrap();
        let marker = &batches[find_last_batch(&batches)..];
        if batches[EPOCH] == marker[EPOCH] {
            return (cluster, producer, lose_power);
        }
    }
    panic!("the leader epoch changed during each of {MAX_ATTEMPTS} transactions");
}

/// Leaves the node stopped, with an aborted transaction that has no marker. Returns the producer id.
fn lose_marker(cluster: &mut Cluster) -> i64 {
    let (_producer, lose_power) = end_transaction(cluster, false);
    let producer_id = json(cluster, 1, "transaction describe billing")["producer_id"].as_i64().unwrap();
    lose_power(cluster);
    producer_id
}

#[test]
fn a_hanging_transaction_does_not_share_the_outcome_of_the_next_one() {
    let mut cluster = Cluster::start(1, &[]);
    let producer_id = lose_marker(&mut cluster);
    cluster.restart(1);

    // An operator cannot contradict the known outcome. On a slow machine, the leader may have applied it already.
    let commit = format!("transaction commit --producer-id {producer_id} --topic {TOPIC} --yes");
    let is_decided = |output: &str| output.contains("rules out a commit") || output.contains("has no open transaction");
    let try_commit = || dohle(&cluster, 1, &commit);
    let (code, output) =
        poll_until("the leader has decided", try_commit, |(code, output)| *code == Some(0) || is_decided(output));
    assert_ne!(code, Some(0), "{output}");

    begin_with(&cluster.client(), "billing", TOPIC, "committed").commit_transaction(TIMEOUT).unwrap();
    assert_eq!(read_committed_through(&cluster.client(), TOPIC, "committed"), ["committed"]);
    assert_eq!(cluster.wait_for_event(1, "transaction.hanging_ended")["producer_id"], producer_id);
}

#[test]
fn a_transaction_whose_commit_marker_was_lost_is_committed_before_the_next_one() {
    let (mut cluster, producer, lose_power) = commit_in_one_epoch(&[]);
    lose_power(&mut cluster);
    cluster.restart(1);
    producer.begin_transaction().unwrap();
    send(&producer, TOPIC, "next").unwrap();
    producer.commit_transaction(TIMEOUT).unwrap();
    assert_eq!(read_committed_through(&cluster.client(), TOPIC, "next"), ["committed", "next"]);
    assert_eq!(cluster.wait_for_event(1, "transaction.hanging_ended")["outcome"], "commit");
}

/// librdkafka keeps its epoch from one transaction to the next.
#[test]
fn a_hanging_transaction_does_not_share_the_outcome_of_the_next_one_in_the_same_epoch() {
    // The partition either gets the next transaction's first batch, or has lost that too and gets only its marker.
    for loses_next_batch in [false, true] {
        let mut cluster = Cluster::start(1, &[]);
        let (producer, lose_power) = end_transaction(&cluster, false);

        producer.begin_transaction().unwrap();
        if loses_next_batch {
            send(&producer, TOPIC, "lost").unwrap();
            producer.flush(TIMEOUT).unwrap();
        }
        lose_power(&mut cluster);
        cluster.restart(1);
        if !loses_next_batch {
            send(&producer, TOPIC, "committed").unwrap();
        }
        producer.commit_transaction(TIMEOUT).unwrap();

        produce_numbers(&cluster.client(), TOPIC, 0..1);
        let expected = if loses_next_batch { vec!["0"] } else { vec!["0", "committed"] };
        assert_eq!(read_committed_through(&cluster.client(), TOPIC, "0"), expected);
        assert_eq!(cluster.wait_for_event(1, "transaction.hanging_ended")["outcome"], "abort");
    }
}

fn adopt(cluster: &Cluster, topic: &str) {
    let find = || json_at(cluster.admin(1), "stray list").as_array()?.iter().find(|it| it["name"] == topic).cloned();
    let stray = poll_until("the stray is reported", find, Option::is_some).unwrap();
    let options = if topic == TOPIC { " --partitions 1 --config remote.storage.enable=false" } else { "" };
    json(cluster, 1, &format!("stray adopt {}{options}", stray["topic_id"].as_str().unwrap()));
}

#[test]
fn an_operator_cannot_abort_a_transaction_while_the_log_of_its_coordinator_is_a_stray() {
    let mut cluster = Cluster::start(1, &[CLUSTER_ID]);
    let producer_id = lose_marker(&mut cluster);
    bootstrap_again(&mut cluster);
    adopt(&cluster, TOPIC);
    produce_numbers(&cluster.client(), TOPIC, 0..1);

    let topic = WritableTxnMarkerTopic { name: TOPIC.into(), partition_indexes: vec![0], ..Default::default() };
    let marker = WritableTxnMarker { producer_id, if_hanging: true, topics: vec![topic], ..Default::default() };
    let request = WriteTxnMarkersRequest { markers: vec![marker], ..Default::default() };
    let mut wire = WireClient::connect(cluster.kafka(1));
    let mut abort = || wire.call_latest(&request).markers[0].topics[0].partitions[0].error_code;
    assert_eq!(abort(), ErrorCode::CoordinatorNotAvailable);
    adopt(&cluster, "__transaction_state");
    poll_until("the transaction is aborted", abort, |code| *code == ErrorCode::None);
}

#[test]
fn a_hanging_transaction_does_not_share_the_outcome_of_the_next_one_after_a_new_bootstrap() {
    let mut cluster = Cluster::start(1, &[CLUSTER_ID, "auto.create.topics.enable=false"]);
    let (producer, lose_power) = end_transaction(&cluster, false);
    lose_power(&mut cluster);
    bootstrap_again(&mut cluster);
    adopt(&cluster, "__transaction_state");
    adopt(&cluster, TOPIC);

    // The old transaction keeps its producer id, so the new producer's marker leaves it open.
    assert_fenced(&producer);
    begin_with(&cluster.client(), "billing", TOPIC, "committed").commit_transaction(TIMEOUT).unwrap();
    abort_when_reported(&mut cluster);
    assert_eq!(read_committed_through(&cluster.client(), TOPIC, "committed"), ["committed"]);
}

/// Checks that a producer cannot commit another transaction.
fn assert_fenced(producer: &TxnProducer) {
    // The producer may have cached metadata that lacks its topic.
    producer.client().fetch_metadata(Some(TOPIC), TIMEOUT).unwrap();
    producer.begin_transaction().unwrap();
    send(producer, TOPIC, "fenced").unwrap();
    assert!(producer.commit_transaction(TIMEOUT).is_err(), "an outdated producer committed a transaction");
}

/// Waits until the node reports a transaction with an unknown outcome, and aborts it as an operator would.
fn abort_when_reported(cluster: &mut Cluster) {
    end_when_reported(cluster, "abort");
}

fn end_when_reported(cluster: &mut Cluster, verb: &str) {
    let producer_id = cluster.wait_for_event(1, "transaction.outcome_unknown")["producer_id"].take();
    end_as_operator(cluster, verb, producer_id.as_i64().unwrap());
}

/// Runs `dohle transaction` with `command`, which may include options, until it has ended the transaction.
pub(super) fn end_as_operator(cluster: &Cluster, command: &str, producer_id: i64) {
    let end = format!("transaction {command} --producer-id {producer_id} --topic {TOPIC} --yes");
    poll_until("the transaction has ended", || dohle(cluster, 1, &end), |(code, _)| *code == Some(0));
}

/// Returns a function that resets a topic's only written segment to what it held before its current last batch.
pub(super) fn before_last_batch(cluster: &Cluster, topic: &str) -> impl FnOnce() + use<> {
    let segment_of = |index| cluster.partition_dir(1, &format!("{topic}-{index}")).join("00000000000000000000.log");
    let is_written = |path: &PathBuf| fs::metadata(path).is_ok_and(|file| file.len() > 0);
    let segment = (0..50).map(segment_of).find(is_written).unwrap();
    let mut bytes = fs::read(&segment).unwrap();
    bytes.truncate(find_last_batch(&bytes));
    move || fs::write(segment, bytes).unwrap()
}

/// Returns the position at which the last batch of a segment begins.
fn find_last_batch(bytes: &[u8]) -> usize {
    /// The size of a batch's base offset and length.
    const PREFIX_BYTES: usize = 12;

    let mut last = 0;
    let mut next = 0;
    while let Some(length) = bytes.get(next + 8..next + PREFIX_BYTES) {
        last = next;
        next += PREFIX_BYTES + u32::from_be_bytes(length.try_into().unwrap()) as usize;
    }
    last
}

fn start_for_adoption() -> Cluster {
    let cluster = Cluster::start(1, &[CLUSTER_ID, "auto.create.topics.enable=false"]);
    create_topic(&cluster.client(), TOPIC, (1, 1), &[]);
    cluster
}

fn adopt_all(cluster: &mut Cluster) {
    bootstrap_again(cluster);
    adopt(cluster, TRANSACTION_STATE);
    adopt(cluster, TOPIC);
}

fn commit_next(cluster: &Cluster, producer: &TxnProducer, payload: &str) {
    producer.begin_transaction().unwrap();
    send(producer, TOPIC, payload).unwrap();
    producer.commit_transaction(TIMEOUT).unwrap();
    wait_for_state(cluster, "billing", "CompleteCommit");
}

#[test]
fn a_transaction_whose_abort_the_coordinator_has_lost_is_not_continued() {
    let mut cluster = start_for_adoption();
    let producer = begin_with(&cluster.client(), "billing", TOPIC, "aborted");
    let directories = (0..50).map(|index| cluster.partition_dir(1, &format!("{TRANSACTION_STATE}-{index}")));
    let directories = directories.chain([cluster.partition_dir(1, &format!("{TOPIC}-0"))]);
    let segments = directories.map(|directory| directory.join("00000000000000000000.log"));
    let while_open: Vec<_> = segments.filter_map(|path| Some((fs::read(&path).ok()?, path))).collect();
    producer.abort_transaction(TIMEOUT).unwrap();
    cluster.kill(1);
    for (bytes, path) in while_open {
        fs::write(path, bytes).unwrap();
    }
    adopt_all(&mut cluster);

    assert_fenced(&producer);
    cluster.wait_for_event(1, "transaction.aborted_after_loss");
    begin_with(&cluster.client(), "billing", TOPIC, "committed").commit_transaction(TIMEOUT).unwrap();
    assert_eq!(read_committed_through(&cluster.client(), TOPIC, "committed"), ["committed"]);
    let metrics = http_text(cluster.admin(1), "/metrics").unwrap().1;
    assert!(metrics.contains("dohle_transaction_unknown_outcomes_total 1\n"));
}

#[test]
fn a_commit_that_the_coordinator_repeats_after_a_loss_does_not_end_a_later_transaction() {
    let mut cluster = start_for_adoption();
    let producer = txn_producer(&cluster.client(), "billing").unwrap();
    commit_next(&cluster, &producer, "committed");
    let lose_completion = before_last_batch(&cluster, TRANSACTION_STATE);
    producer.begin_transaction().unwrap();
    send(&producer, TOPIC, "open").unwrap();
    producer.flush(TIMEOUT).unwrap();
    cluster.kill(1);
    lose_completion();
    adopt_all(&mut cluster);

    // The marker of the new producer's transaction follows the repeated one.
    begin_with(&cluster.client(), "billing", TOPIC, "next").commit_transaction(TIMEOUT).unwrap();
    let visible = payload_counts(&cluster.client(), TOPIC, "read_committed");
    assert!(!visible.contains_key("open"), "a transaction that was never committed is visible");
    abort_when_reported(&mut cluster);
    assert_eq!(read_committed_through(&cluster.client(), TOPIC, "next"), ["committed", "next"]);
    assert!(!cluster.log(1).iter().any(|line| line.contains("transaction.commit_unproven")));
}

#[test]
fn an_abort_after_a_loss_does_not_hide_an_earlier_commit() {
    let (mut cluster, _first, lose_power) = commit_in_one_epoch(&[CLUSTER_ID, "auto.create.topics.enable=false"]);
    let _second = begin_with(&cluster.client(), "billing", TOPIC, "open");
    lose_power(&mut cluster);
    adopt_all(&mut cluster);

    commit_unproven(&mut cluster);
    assert_eq!(read_committed_through(&cluster.client(), TOPIC, "committed"), ["committed"]);
}

/// Initializes the transactional id `billing`, and returns its producer id.
pub(super) fn init_billing(cluster: &Cluster) -> i64 {
    drop(txn_producer(&cluster.client(), "billing").unwrap());
    json(cluster, 1, "transaction describe billing")["producer_id"].as_i64().unwrap()
}

/// Begins a transaction in the older protocol.
pub(super) fn add_partition(wire: &mut WireClient, producer_id: i64) {
    let topic = AddPartitionsToTxnTopic { name: TOPIC.into(), partitions: vec![0], ..Default::default() };
    let request = AddPartitionsToTxnRequest {
        v3_and_below_transactional_id: "billing".into(),
        v3_and_below_producer_id: producer_id,
        v3_and_below_topics: vec![topic],
        ..Default::default()
    };
    let add = || wire.call(3, &request).results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code;
    poll_until("the partition is added", add, |code| *code == ErrorCode::None);
}

pub(super) fn end_request(producer_id: i64, committed: bool) -> EndTxnRequest {
    EndTxnRequest { transactional_id: "billing".into(), producer_id, committed, ..Default::default() }
}

fn end_txn(wire: &mut WireClient, producer_id: i64, committed: bool) -> ErrorCode {
    wire.call(3, &end_request(producer_id, committed)).error_code
}

#[test]
fn delayed_requests_to_commit_do_not_end_the_next_transaction() {
    let cluster = Cluster::start(1, &[]);
    create_topic(&cluster.client(), TOPIC, (1, 1), &[]);
    let producer_id = init_billing(&cluster);
    let [mut abandoned, mut idle] = [(); 2].map(|()| WireClient::connect(cluster.kafka(1)));
    idle.topic_id(TOPIC);
    add_partition(&mut abandoned, producer_id);

    let mut wire = WireClient::connect(cluster.kafka(1));
    assert_eq!(end_txn(&mut wire, producer_id, true), ErrorCode::None);
    wait_for_state(&cluster, "billing", "CompleteCommit");
    add_partition(&mut wire, producer_id);
    assert_eq!(send_late_batch(&mut wire, producer_id, 0), ErrorCode::None);
    assert_eq!(end_txn(&mut abandoned, producer_id, true), ErrorCode::CoordinatorLoadInProgress);
    assert!(abandoned.try_call(3, &end_request(producer_id, true)).is_none(), "the connection should be closed");

    // A client with several connections loses the one that was refused, and succeeds on a new one.
    assert_eq!(end_txn(&mut idle, producer_id, false), ErrorCode::CoordinatorLoadInProgress);
    assert_eq!(idle.into_stream().read(&mut [0]).unwrap(), 0);
    assert_eq!(end_txn(&mut WireClient::connect(cluster.kafka(1)), producer_id, false), ErrorCode::None);
    produce_numbers(&cluster.client(), TOPIC, 0..1);
    assert_eq!(read_committed_through(&cluster.client(), TOPIC, "0"), ["0"]);
}

#[test]
fn librdkafka_retries_a_commit_that_may_be_late_on_a_new_connection() {
    let cluster = Cluster::start(1, &[]);
    create_topic(&cluster.client(), TOPIC, (1, 1), &[]);
    let producer = begin_with(&cluster.client(), "billing", TOPIC, "committed");
    let producer_id = json(&cluster, 1, "transaction describe billing")["producer_id"].as_i64().unwrap();

    // Replace the transaction with one in which the producer's connection has had no part.
    let mut wire = WireClient::connect(cluster.kafka(1));
    assert_eq!(end_txn(&mut wire, producer_id, true), ErrorCode::None);
    wait_for_state(&cluster, "billing", "CompleteCommit");
    add_partition(&mut wire, producer_id);

    producer.commit_transaction(TIMEOUT).unwrap();
    wait_for_state(&cluster, "billing", "CompleteCommit");
}

#[test]
fn a_commit_that_is_repeated_after_a_loss_does_not_end_a_later_transaction_of_a_forgotten_producer() {
    let settings = [CLUSTER_ID, "auto.create.topics.enable=false", "producer.id.expiration.ms=200"];
    let mut cluster = Cluster::start(1, &settings);
    create_topic(&cluster.client(), TOPIC, (1, 1), &[]);
    let producer_id = init_billing(&cluster);
    let mut wire = WireClient::connect(cluster.kafka(1));
    add_partition(&mut wire, producer_id);
    assert_eq!(end_txn(&mut wire, producer_id, true), ErrorCode::None);
    wait_for_state(&cluster, "billing", "CompleteCommit");
    let lose_completion = before_last_batch(&cluster, TRANSACTION_STATE);

    let topics = vec![TopicRequest { name: TOPIC.into(), partition_indexes: vec![0], ..Default::default() }];
    let describe = DescribeProducersRequest { topics, ..Default::default() };
    let count = || wire.call_latest(&describe).topics[0].partitions[0].active_producers.len();
    poll_until("the producer has expired", count, |count| *count == 0);

    // Without the deletion, the restart would find the marker in the log.
    let partitions = vec![DeleteRecordsPartition { offset: 1, ..Default::default() }];
    let topics = vec![DeleteRecordsTopic { name: TOPIC.into(), partitions, ..Default::default() }];
    let delete = DeleteRecordsRequest { topics, timeout_ms: 60_000, ..Default::default() };
    assert_eq!(wire.call_latest(&delete).topics[0].partitions[0].error_code, ErrorCode::None);
    let segment = cluster.partition_dir(1, &format!("{TOPIC}-0")).join("00000000000000000000.log");
    cluster.wait_until("the marker's segment is deleted", || !segment.exists());
    add_partition(&mut wire, producer_id);
    assert_eq!(send_late_batch(&mut wire, producer_id, 0), ErrorCode::None);
    cluster.kill(1);
    lose_completion();
    adopt_all(&mut cluster);

    produce_numbers(&cluster.client(), TOPIC, 0..1);
    abort_when_reported(&mut cluster);
    assert_eq!(read_committed_through(&cluster.client(), TOPIC, "0"), ["0"]);
}

#[test]
fn a_commit_that_was_interrupted_is_completed_after_an_adoption() {
    for payloads in [&["first"][..], &["first", "second"]] {
        let mut cluster = start_for_adoption();
        let producer = txn_producer(&cluster.client(), "billing").unwrap();
        for payload in payloads {
            commit_next(&cluster, &producer, payload);
        }

        // The logs are those of a node that stopped just after it had recorded the last commit.
        let undo = [TRANSACTION_STATE, TOPIC].map(|topic| before_last_batch(&cluster, topic));
        cluster.kill(1);
        for remove_batch in undo {
            remove_batch();
        }
        adopt_all(&mut cluster);
        commit_unproven(&mut cluster);
        assert_eq!(read_committed_through(&cluster.client(), TOPIC, payloads[payloads.len() - 1]), payloads);
    }
}

#[test]
fn a_transaction_that_a_new_leader_inherits_continues_and_commits() {
    let mut cluster = Cluster::start(1, &[]);
    create_topic(&cluster.client(), TOPIC, (1, 1), &[]);
    let producer = begin_with(&cluster.client(), "billing", TOPIC, "aborted");
    producer.abort_transaction(TIMEOUT).unwrap();
    producer.begin_transaction().unwrap();
    for payload in ["first", "second"] {
        send(&producer, TOPIC, payload).unwrap();
        producer.flush(TIMEOUT).unwrap();
        cluster.kill(1);
        cluster.restart(1);
    }
    producer.commit_transaction(TIMEOUT).unwrap();
    assert_eq!(read_committed_through(&cluster.client(), TOPIC, "second"), ["first", "second"]);
}

#[test]
fn a_late_batch_is_aborted_without_an_operator_and_a_slow_transaction_is_not() {
    let mut cluster = Cluster::start(1, &["transaction.partition.verification.enable=false"]);
    create_topic(&cluster.client(), TOPIC, (1, 1), &[]);
    let slow = begin_with(&cluster.client(), "slow", TOPIC, "slow");
    let _idle = txn_producer(&cluster.client(), "billing").unwrap();
    let producer_id = json(&cluster, 1, "transaction describe billing")["producer_id"].as_i64().unwrap();
    let member: BaseConsumer = cluster.client().set("group.id", "readers").create().unwrap();
    let committed_offset = || {
        let mut partitions = TopicPartitionList::new();
        partitions.add_partition(TOPIC, 0);
        member.committed_offsets(partitions, TIMEOUT).unwrap().elements()[0].offset()
    };
    assert_eq!(committed_offset(), Offset::Invalid);
    write_outside_transaction(&cluster, producer_id);

    let events = [(); 2].map(|()| cluster.wait_for_event(1, "transaction.hanging_ended"));
    assert!(events.iter().all(|it| it["producer_id"] == producer_id && it["outcome"] == "abort"), "{events:?}");
    slow.commit_transaction(TIMEOUT).unwrap();
    assert_eq!(read_committed_through(&cluster.client(), TOPIC, "slow"), ["slow"]);
    assert_eq!(committed_offset(), Offset::Invalid, "the query would wait while a transaction has pending offsets");
}

#[test]
fn verification_can_be_switched_off_without_a_restart() {
    let cluster = Cluster::start(1, &["transaction.state.log.num.partitions=1"]);
    create_topic(&cluster.client(), TOPIC, (1, 1), &[]);
    let producer_id = init_billing(&cluster);
    json(&cluster, 1, "config set transaction.partition.verification.enable=false");
    let mut wire = WireClient::connect(cluster.kafka(1));
    let send = || send_late_batch(&mut wire, producer_id, 0);
    poll_until("the batch is accepted", send, |code| *code == ErrorCode::None);
}

#[test]
fn a_batch_that_an_administrator_has_aborted_stays_aborted_if_the_next_commit_is_lost_too() {
    let mut cluster = Cluster::new(1, &[]);
    cluster.configure(1, &["transaction.partition.verification.enable=false"]);
    cluster.restart(1);
    create_topic(&cluster.client(), TOPIC, (1, 1), &[]);
    let producer_id = init_billing(&cluster);
    let mut wire = WireClient::connect(cluster.kafka(1));
    let send = || send_late_batch(&mut wire, producer_id, 0);
    assert_eq!(poll_until("the leader has decided", send, |code| !code.is_retriable()), ErrorCode::None);
    let segment = cluster.partition_dir(1, &format!("{TOPIC}-0")).join("00000000000000000000.log");
    let without_markers = fs::read(&segment).unwrap();

    // Kafka's tool sends this request. On a slow machine, the leader may have aborted the batch already.
    let topic = WritableTxnMarkerTopic { name: TOPIC.into(), partition_indexes: vec![0], ..Default::default() };
    let marker = WritableTxnMarker { producer_id, topics: vec![topic], ..Default::default() };
    let request = WriteTxnMarkersRequest { markers: vec![marker], ..Default::default() };
    let abort = || wire.call_latest(&request).markers[0].topics[0].partitions[0].error_code;
    let is_aborted = |code: &ErrorCode| matches!(code, ErrorCode::None | ErrorCode::TransactionCoordinatorFenced);
    poll_until("the batch is aborted", abort, is_aborted);

    add_partition(&mut wire, producer_id);
    assert_eq!(end_txn(&mut wire, producer_id, true), ErrorCode::None);
    wait_for_state(&cluster, "billing", "CompleteCommit");
    cluster.kill(1);
    fs::write(segment, without_markers).unwrap();
    cluster.configure(1, &["transaction.partition.verification.enable=true"]);
    cluster.restart(1);

    produce_numbers(&cluster.client(), TOPIC, 0..1);
    assert_eq!(read_committed_through(&cluster.client(), TOPIC, "0"), ["0"]);
}

/// Sets the topic's log start, recovery point and high watermark to zero in a disk's checkpoint.
fn reset_saved_offsets(checkpoint: &Path) {
    const OFFSET_FIELDS: Range<usize> = 6..9;
    edit_checkpoint(checkpoint, TOPIC, |fields| fields[OFFSET_FIELDS].fill("0"));
}

#[test]
fn a_late_batch_that_was_deleted_before_its_abort_is_not_committed_when_it_comes_back() {
    let mut cluster = Cluster::start(1, &["transaction.partition.verification.enable=false"]);
    create_topic(&cluster.client(), TOPIC, (1, 1), &[]);
    let producer_id = init_billing(&cluster);
    let mut wire = WireClient::connect(cluster.kafka(1));
    let send = || send_late_batch(&mut wire, producer_id, 0);
    assert_eq!(poll_until("the leader has decided", send, |code| !code.is_retriable()), ErrorCode::None);

    // These files stand for a replica that has fallen behind, and that an unclean election makes the leader later.
    let dir = cluster.partition_dir(1, &format!("{TOPIC}-0"));
    let list_files = || fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_file());
    let stale: Vec<_> = list_files().filter_map(|path| Some((fs::read(&path).ok()?, path))).collect();

    let partitions = vec![DeleteRecordsPartition { offset: 1, ..Default::default() }];
    let topics = vec![DeleteRecordsTopic { name: TOPIC.into(), partitions, ..Default::default() }];
    let request = DeleteRecordsRequest { topics, timeout_ms: 60_000, ..Default::default() };
    let delete = || wire.call_latest(&request).topics[0].partitions[0].error_code;
    poll_until("the batch is deleted", delete, |code| *code == ErrorCode::None);
    assert_eq!(cluster.wait_for_event(1, "transaction.hanging_ended")["outcome"], "abort");
    add_partition(&mut wire, producer_id);
    assert_eq!(end_txn(&mut wire, producer_id, true), ErrorCode::None);
    wait_for_state(&cluster, "billing", "CompleteCommit");

    cluster.kill(1);
    for path in list_files() {
        fs::remove_file(path).unwrap();
    }
    for (bytes, path) in stale {
        fs::write(path, bytes).unwrap();
    }
    reset_saved_offsets(&dir.with_file_name("checkpoint"));
    cluster.restart(1);
    produce_numbers(&cluster.client(), TOPIC, 0..1);
    let abort = format!("transaction abort --producer-id {producer_id} --topic {TOPIC} --yes");
    let has_ended = |(code, output): &(Option<i32>, String)| *code == Some(0) || output.contains("no open transaction");
    poll_until("the transaction has ended", || dohle(&cluster, 1, &abort), has_ended);
    assert_eq!(read_committed_through(&cluster.client(), TOPIC, "0"), ["0"]);
}

#[test]
fn a_batch_does_not_join_an_ended_transaction_even_without_verification() {
    let mut cluster = Cluster::start(1, &["transaction.partition.verification.enable=false"]);
    let producer_id = lose_marker(&mut cluster);
    cluster.restart(1);
    let mut wire = WireClient::connect(cluster.kafka(1));
    let send = || send_late_batch(&mut wire, producer_id, 1);
    let code = poll_until("the leader has decided", send, |code| !code.is_retriable());
    assert!(matches!(code, ErrorCode::InvalidTxnState | ErrorCode::TransactionAbortable), "{code:?}");
}

/// Otherwise a producer that the adoption has fenced could still open a transaction.
#[test]
fn after_an_unclean_election_batches_are_verified_even_without_verification() {
    let mut cluster = Cluster::start(1, &[CLUSTER_ID, "transaction.partition.verification.enable=false"]);
    create_topic(&cluster.client(), TOPIC, (1, 1), &[]);
    produce_numbers(&cluster.client(), TOPIC, 0..1);
    cluster.stop(1);
    bootstrap_again(&mut cluster);
    adopt(&cluster, TOPIC);
    produce_numbers(&cluster.client(), TOPIC, 1..2);

    let _idle = txn_producer(&cluster.client(), "billing").unwrap();
    let producer_id = json(&cluster, 1, "transaction describe billing")["producer_id"].as_i64().unwrap();
    let code = send_late_batch(&mut WireClient::connect(cluster.kafka(1)), producer_id, 0);
    assert!(matches!(code, ErrorCode::InvalidTxnState | ErrorCode::TransactionAbortable), "{code:?}");
}

/// Sends a transactional batch without adding its partition to a transaction.
pub(super) fn send_late_batch(wire: &mut WireClient, producer_id: i64, sequence: i32) -> ErrorCode {
    send_batch(wire, producer_id, sequence).0
}

/// Sends a transactional batch with the payload `late`. Returns the error code and message of the response.
fn send_batch(wire: &mut WireClient, producer_id: i64, sequence: i32) -> (ErrorCode, String) {
    let builder = BatchBuilder::transactional(ProducerId(producer_id), ProducerEpoch(0), sequence);
    let batch = builder.record(now(), None, Some(b"late"), &[]).build();
    let bytes = batch.parts().map(|part| &part[..]).concat().into();
    let mut produce = produce_request(wire.topic_id(TOPIC), 0, bytes);
    (produce.transactional_id, produce.topic_data[0].name) = (Some("billing".into()), TOPIC.into());
    let response = wire.call(11, &produce);
    let result = &response.responses[0].partition_responses[0];
    (result.error_code, result.error_message.as_deref().unwrap_or_default().to_owned())
}

/// Writes a transactional record and a transactional offset, without adding their partitions to a transaction.
fn write_outside_transaction(cluster: &Cluster, producer_id: i64) {
    let mut wire = WireClient::connect(cluster.kafka(1));
    assert_eq!(send_late_batch(&mut wire, producer_id, 0), ErrorCode::None);

    let partitions = vec![TxnOffsetCommitRequestPartition { committed_offset: 7, ..Default::default() }];
    let commit = TxnOffsetCommitRequest {
        transactional_id: "billing".into(),
        group_id: "readers".into(),
        producer_id,
        topics: vec![TxnOffsetCommitRequestTopic { name: TOPIC.into(), partitions, ..Default::default() }],
        ..Default::default()
    };
    assert_eq!(wire.call(3, &commit).topics[0].partitions[0].error_code, ErrorCode::None);
}

#[test]
fn a_transaction_whose_outcome_is_unknown_blocks_its_producer_until_an_operator_ends_it() {
    // The abort makes the coordinator forget the commit before it, and the partition loses both markers.
    let mut cluster = Cluster::start(1, &[]);
    let (producer, lose_power) = end_transaction(&cluster, true);
    producer.begin_transaction().unwrap();
    send(&producer, TOPIC, "aborted").unwrap();
    producer.flush(TIMEOUT).unwrap();
    producer.abort_transaction(TIMEOUT).unwrap();
    wait_for_state(&cluster, "billing", "CompleteAbort");
    let producer_id = json(&cluster, 1, "transaction describe billing")["producer_id"].as_i64().unwrap();
    lose_power(&mut cluster);
    cluster.restart(1);

    let mut wire = WireClient::connect(cluster.kafka(1));
    add_partition(&mut wire, producer_id);
    let option = format!("--producer-id {producer_id}");
    let is_final = |(code, message): &(ErrorCode, String)| !code.is_retriable() || message.contains(&option);
    let (code, _) = poll_until("the leader has decided", || send_batch(&mut wire, producer_id, 1), is_final);
    assert_eq!(code, ErrorCode::NotEnoughReplicas);

    // No group reads the topic, so only the partition itself can report the transaction.
    for command in ["status".to_owned(), format!("explain topic {TOPIC}"), format!("explain partition {TOPIC}-0")] {
        let output = wait_for_output(&cluster, 1, &command, 0, "[transaction_hanging]");
        assert!(output.contains(&format!("`dohle transaction abort` with `{option} ")), "{output}");
    }

    // The marker of a later transaction is left out, so that the transactional id keeps working.
    let commit_at_coordinator = |cluster: &Cluster, wire: &mut WireClient| {
        assert_eq!(end_txn(wire, producer_id, true), ErrorCode::None);
        wait_for_state(cluster, "billing", "CompleteCommit");
    };
    commit_at_coordinator(&cluster, &mut wire);
    add_partition(&mut wire, producer_id);

    let abort = format!("transaction abort {option} --topic {TOPIC} --dry-run");
    poll_until("an abort is possible too", || dohle(&cluster, 1, &abort), |(code, _)| *code == Some(0));
    let (code, output) = dohle(&cluster, 1, &format!("transaction commit {option} --topic {TOPIC}"));
    assert!(code == Some(5) && output.contains("add --yes"), "{output}");
    end_when_reported(&mut cluster, "commit");
    let (code, output) = dohle(&cluster, 1, &abort);
    assert!(code == Some(4) && output.contains("has no open transaction"), "{output}");

    let send_next = || send_late_batch(&mut wire, producer_id, 1);
    assert_eq!(poll_until("the leader has decided", send_next, |code| !code.is_retriable()), ErrorCode::None);
    commit_at_coordinator(&cluster, &mut wire);
    assert_eq!(read_committed_through(&cluster.client(), TOPIC, "late"), ["committed", "late"]);
    let has_ended =
        |(code, output): &(Option<i32>, String)| *code == Some(0) && !output.contains("transaction_hanging");
    poll_until("the finding has ended", || dohle(&cluster, 1, "status"), has_ended);
}

#[test]
fn an_open_transaction_of_a_clone_does_not_share_the_outcome_of_a_local_one() {
    let mut cluster = Cluster::start(1, &[]);
    let producer_id = init_billing(&cluster);
    adopt_from_clone(&mut cluster, TOPIC, |clone| {
        let mut wire = WireClient::connect(clone.kafka(1));
        add_partition(&mut wire, producer_id);
        let write = || send_late_batch(&mut wire, producer_id, 0);
        poll_until("the batch is acknowledged", write, |code| *code == ErrorCode::None);
    });

    // The local transaction has the same producer id and epoch. Neither its batch nor its marker may be appended.
    let mut wire = WireClient::connect(cluster.kafka(1));
    add_partition(&mut wire, producer_id);
    let option = format!("--producer-id {producer_id}");
    let is_final = |(code, message): &(ErrorCode, String)| !code.is_retriable() || message.contains(&option);
    let (code, _) = poll_until("the leader has decided", || send_batch(&mut wire, producer_id, 0), is_final);
    assert_eq!(code, ErrorCode::NotEnoughReplicas);
    assert_eq!(end_txn(&mut wire, producer_id, true), ErrorCode::None);
    wait_for_state(&cluster, "billing", "CompleteCommit");

    abort_when_reported(&mut cluster);
    produce_numbers(&cluster.client(), TOPIC, 0..1);
    assert_eq!(read_committed_through(&cluster.client(), TOPIC, "0"), ["0"]);
}

#[test]
fn a_live_transaction_is_not_aborted_by_producer_id() {
    let cluster = Cluster::start(1, &[]);
    create_topic(&cluster.client(), TOPIC, (1, 1), &[]);
    let _producer = begin_with(&cluster.client(), "billing", TOPIC, "open");
    let producer_id = json(&cluster, 1, "transaction describe billing")["producer_id"].take();
    let (code, output) =
        dohle(&cluster, 1, &format!("transaction abort --producer-id {producer_id} --topic {TOPIC} -y"));
    assert!(code == Some(5) && output.contains("does not hang"), "{output}");
}

#[test]
fn one_request_checks_only_one_partition_for_a_hanging_transaction() {
    let cluster = Cluster::start(1, &[]);
    create_topic(&cluster.client(), TOPIC, (1, 1), &[]);
    let topic = WritableTxnMarkerTopic { name: TOPIC.into(), partition_indexes: vec![0], ..Default::default() };
    let marker = WritableTxnMarker { if_hanging: true, topics: vec![topic], ..Default::default() };
    let mut wire = WireClient::connect(cluster.kafka(1));
    for (count, expected) in [(1, ErrorCode::InvalidTxnState), (2, ErrorCode::InvalidRequest)] {
        let request = WriteTxnMarkersRequest { markers: vec![marker.clone(); count], ..Default::default() };
        assert_eq!(wire.call_latest(&request).markers[0].topics[0].partitions[0].error_code, expected);
    }
}

#[test]
fn a_marker_that_claims_to_be_a_dry_run_is_never_written() {
    let cluster = Cluster::start(1, &[]);
    create_topic(&cluster.client(), TOPIC, (1, 1), &[]);
    let topic = WritableTxnMarkerTopic { name: TOPIC.into(), partition_indexes: vec![0], ..Default::default() };
    let marker = WritableTxnMarker { validate_only: true, topics: vec![topic], ..Default::default() };
    let request = WriteTxnMarkersRequest { markers: vec![marker], ..Default::default() };
    let response = WireClient::connect(cluster.kafka(1)).call_latest(&request);
    assert_eq!(response.markers[0].topics[0].partitions[0].error_code, ErrorCode::InvalidRequest);
}

#[test]
fn an_adopted_topic_gets_the_marker_of_a_transaction_that_ended_while_it_was_a_stray() {
    let mut cluster = Cluster::start(1, &[]);
    create_topic(&cluster.client(), "earlier", (1, 1), &[]);
    begin_with(&cluster.client(), "billing", "earlier", "first").commit_transaction(TIMEOUT).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup").display().to_string();
    json(&cluster, 1, &format!("metadata backup {backup}"));
    create_topic(&cluster.client(), TOPIC, (1, 1), &[]);
    drop(begin_with(&cluster.client(), "billing", TOPIC, "aborted"));
    cluster.stop(1);

    let data = cluster.data_directory(1).display().to_string();
    let (code, output) = dohle(&cluster, 1, &format!("metadata restore {backup} --data-dir {data} --yes"));
    assert_eq!(code, Some(0), "{output}");
    cluster.restart(1);
    json(&cluster, 1, "transaction abort billing --yes");
    let is_listed = |strays: &Value| strays[0]["topic_id"].is_string();
    let strays = poll_until("the stray is reported", || json_at(cluster.admin(1), "stray list"), is_listed);
    json(&cluster, 1, &format!("stray adopt {} --partitions 1", strays[0]["topic_id"].as_str().unwrap()));

    // The coordinator sends the marker that it has kept. It does not wait for the leader's query.
    produce_numbers(&cluster.client(), TOPIC, 0..1);
    assert_eq!(read_committed_through(&cluster.client(), TOPIC, "0"), ["0"]);
    assert!(!cluster.log(1).iter().any(|line| line.contains("transaction.hanging_ended")));
    begin_with(&cluster.client(), "billing", TOPIC, "committed").commit_transaction(TIMEOUT).unwrap();
    assert_eq!(read_committed_through(&cluster.client(), TOPIC, "committed"), ["0", "committed"]);
}
