//! Tests of librdkafka transactions: `read_committed` visibility, the admin commands, and exactly-once copying while
//! the coordinators are killed or stopped in turn.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::ManuallyDrop;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dohle::grpc::admin::AbortTransactionRequest;
use dohle::grpc::admin::transactions_client::TransactionsClient;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer, DefaultConsumerContext};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::message::{BorrowedMessage, Message};
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use serde_json::{Value, json};
use tonic::Code;
use tonic::transport::Endpoint;

use super::failover::{is_retriable, is_transient};
use super::load::StopFlag;
use super::tools::run_tool;
use super::{create_topic, flush, partitions};
use crate::cluster::Cluster;
use crate::harness::print_log_line;
use crate::health::{dohle, json, json_at};
use crate::kafka_api::coordinators::{TRANSACTION, find_coordinator, group_coordinator};
use crate::process::{TIMEOUT, eventually, http_text, poll_until, wait_for_count};
use crate::programs::is_missing;

const INPUT: &str = "orders";
const OUTPUT: &str = "bills";
const PARTITIONS: i32 = 3;

/// The number of records that the failover test writes to its input topic before each node shutdown.
const INPUTS: usize = 2_000;
const MAX_TXN_RECORDS: usize = 50;

/// How many records the transactional client must copy from the input topic to the output topic before each node
/// shutdown.
const COPIES_PER_KILL: usize = 600;

pub(super) type TxnProducer = ThreadedProducer<DefaultProducerContext>;

pub(super) fn txn_producer(client: &ClientConfig, id: &str) -> KafkaResult<TxnProducer> {
    let mut config = client.clone();
    config.set("transactional.id", id).set("transaction.timeout.ms", "300000");
    let producer: TxnProducer = config.create()?;
    producer.init_transactions(TIMEOUT)?;
    Ok(producer)
}

pub(super) fn send(producer: &TxnProducer, topic: &str, payload: &str) -> KafkaResult<()> {
    producer.send(BaseRecord::<(), _>::to(topic).payload(payload)).map_err(|(error, _)| error)
}

/// Starts a producer, and writes one record in a transaction that it leaves open.
pub(super) fn begin_with(client: &ClientConfig, id: &str, topic: &str, payload: &str) -> TxnProducer {
    let producer = txn_producer(client, id).unwrap();
    producer.begin_transaction().unwrap();
    send(&producer, topic, payload).unwrap();
    producer.flush(TIMEOUT).unwrap();
    producer
}

/// Waits until `read_committed` consumers see the record `last`, and returns all payloads that they see, sorted.
pub(super) fn read_committed_through(client: &ClientConfig, topic: &str, last: &str) -> Vec<String> {
    let read = || payload_counts(client, topic, "read_committed");
    poll_until("the last record is visible", read, |payloads| payloads.contains_key(last)).into_keys().collect()
}

/// Reads a topic to its end and returns how often each payload occurs.
pub(super) fn payload_counts(client: &ClientConfig, topic: &str, isolation: &str) -> BTreeMap<String, usize> {
    let mut config = client.clone();
    config.set("group.id", "by hand").set("enable.auto.commit", "false").set("enable.partition.eof", "true");
    let consumer: BaseConsumer = config.set("isolation.level", isolation).create().unwrap();
    let mut assigned = TopicPartitionList::new();
    let all = partitions(&consumer, topic);
    all.iter().for_each(|partition| {
        assigned.add_partition_offset(topic, *partition, Offset::Beginning).unwrap();
    });
    consumer.assign(&assigned).unwrap();
    let (mut found, mut ends) = (BTreeMap::new(), BTreeSet::new());
    while ends.len() < all.len() {
        match consumer.poll(TIMEOUT).expect("timed out before the end of every partition") {
            Ok(record) => {
                let payload = String::from_utf8(record.payload().unwrap().to_vec()).unwrap();
                *found.entry(payload).or_default() += 1;
            }
            Err(KafkaError::PartitionEOF(partition)) => drop(ends.insert(partition)),
            Err(KafkaError::MessageConsumption(error)) if is_transient(error) => {}
            Err(error) => panic!("failed to read {topic}: {error}"),
        }
    }
    found
}

#[test]
fn metrics_report_groups_and_transactions_after_a_crash() {
    let mut cluster = Cluster::start(1, &[]);
    let mut client = cluster.client();
    create_topic(&client, INPUT, (1, 1), &[]);
    let producer = txn_producer(&client, "till").unwrap();
    producer.begin_transaction().unwrap();
    send_all(&producer, INPUT, 0..100);
    producer.commit_transaction(TIMEOUT).unwrap();
    let consumer: BaseConsumer = client.set("group.id", "readers").create().unwrap();
    let mut offsets = TopicPartitionList::new();
    offsets.add_partition_offset(INPUT, 0, Offset::Offset(42)).unwrap();
    eventually("the offset is committed", || consumer.commit(&offsets, CommitMode::Sync));
    drop((producer, consumer));

    cluster.kill(1);
    cluster.restart(1);
    let scrape = || http_text(cluster.admin(1), "/metrics").unwrap().1;
    for line in [
        r#"kafka_consumergroup_current_offset{consumergroup="readers",topic="orders",partition="0"} 42"#,
        r#"kafka_server_group_coordinator_metrics_group_count{protocol="classic",state="Empty"} 1"#,
        r#"dohle_transactions{state="CompleteCommit"} 1"#,
    ] {
        poll_until(line, scrape, |text| text.contains(line));
    }
}

#[test]
fn transaction_is_read_once_it_is_committed_and_never_if_it_is_aborted() {
    let cluster = Cluster::start(1, &[]);
    let client = cluster.client();
    create_topic(&client, OUTPUT, (PARTITIONS, 1), &[]);
    let producer = txn_producer(&client, "till").unwrap();
    let committed = |expected: &[&str]| {
        let found = payload_counts(&client, OUTPUT, "read_committed");
        assert_eq!(found.keys().map(String::as_str).collect::<Vec<_>>(), expected);
    };
    producer.begin_transaction().unwrap();
    send(&producer, OUTPUT, "given up").unwrap();
    producer.flush(TIMEOUT).unwrap();
    committed(&[]);
    assert_eq!(payload_counts(&client, OUTPUT, "read_uncommitted").len(), 1);
    producer.abort_transaction(TIMEOUT).unwrap();
    producer.begin_transaction().unwrap();
    send(&producer, OUTPUT, "kept").unwrap();
    producer.commit_transaction(TIMEOUT).unwrap();
    // A transaction waits for the previous one's markers, so those markers exist once the flush below returns.
    producer.begin_transaction().unwrap();
    send(&producer, OUTPUT, "lost with its producer").unwrap();
    producer.flush(TIMEOUT).unwrap();
    committed(&["kept"]);

    let successor = txn_producer(&client, "till").unwrap();
    let fenced = producer.commit_transaction(TIMEOUT).unwrap_err();
    assert!(matches!(&fenced, KafkaError::Transaction(error) if error.is_fatal()), "{fenced:?}");
    successor.begin_transaction().unwrap();
    send(&successor, OUTPUT, "kept by the next").unwrap();
    successor.commit_transaction(TIMEOUT).unwrap();
    successor.begin_transaction().unwrap();
    send(&successor, OUTPUT, "open").unwrap();
    successor.flush(TIMEOUT).unwrap();
    committed(&["kept", "kept by the next"]);
}

/// Aborts a transaction of `till` as the console and the confirmation prompt do.
fn abort_if_started_at(cluster: &Cluster, start_time_ms: i64) -> Result<(), Code> {
    let if_start_time_ms = Some(start_time_ms);
    let request = AbortTransactionRequest { transactional_id: "till".into(), if_start_time_ms, ..Default::default() };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let endpoint = Endpoint::from_shared(format!("http://{}", cluster.admin(1))).unwrap();
        let mut client = TransactionsClient::new(endpoint.connect().await.unwrap());
        client.abort(request).await.map(drop).map_err(|status| status.code())
    })
}

#[test]
fn transaction_is_listed_described_and_aborted() {
    let cluster = Cluster::start(3, &[]);
    let client = cluster.client();
    create_topic(&client, OUTPUT, (1, 3), &[]);
    assert_eq!(json(&cluster, 1, "transaction list"), json!([]));
    let producer = txn_producer(&client, "till").unwrap();
    producer.begin_transaction().unwrap();
    send(&producer, OUTPUT, "an order").unwrap();
    producer.flush(TIMEOUT).unwrap();

    // A list lacks the transactions of a coordinator that is moving, and a paused leader reports no start offset.
    let wait_until_listed = |node: usize| {
        let is_ongoing = |listed: &Value| listed[0]["transactional_id"] == "till" && listed[0]["state"] == "Ongoing";
        poll_until("the transaction is listed", || json_at(cluster.admin(node), "transaction list"), is_ongoing)
    };
    for node in 1..=3 {
        wait_until_listed(node);
    }
    let open = json!([{"topic": OUTPUT, "partition": 0, "start_offset": 0, "problem": null}]);
    let describe = || json_at(cluster.admin(2), "transaction describe till");
    poll_until("the open partition is described", describe, |described| described["topic_partitions"] == open);
    let (code, output) = dohle(&cluster, 1, "transaction describe tilt");
    assert_eq!(
        (code, output.as_str()),
        (Some(4), "error: transactional id tilt does not exist\nhint: did you mean till?\n")
    );

    // A request for a transaction that has since been committed leaves the next one alone.
    let start_time = || wait_until_listed(1)[0]["start_time_ms"].as_i64().unwrap();
    let shown = start_time();
    producer.commit_transaction(TIMEOUT).unwrap();
    producer.begin_transaction().unwrap();
    send(&producer, OUTPUT, "another order").unwrap();
    producer.flush(TIMEOUT).unwrap();
    for outdated in [shown, 0] {
        assert_eq!(abort_if_started_at(&cluster, outdated), Err(Code::FailedPrecondition));
    }
    assert_eq!(abort_if_started_at(&cluster, start_time()), Ok(()));
    assert!(producer.commit_transaction(TIMEOUT).is_err());

    let producer = txn_producer(&client, "till").unwrap();
    producer.begin_transaction().unwrap();
    send(&producer, OUTPUT, "a third order").unwrap();
    producer.flush(TIMEOUT).unwrap();
    let (code, output) = dohle(&cluster, 3, "transaction abort till");
    assert!(code == Some(5) && output.contains("add --yes to confirm"), "{output}");
    let (code, output) = dohle(&cluster, 3, "transaction abort till --yes");
    assert_eq!(code, Some(0), "{output}");

    // An abort that takes seconds returns once its decision is committed, and may then not reach `Empty`.
    let state = || json_at(cluster.admin(1), "transaction list")[0]["state"].clone();
    poll_until("the abort is complete", state, |state| *state == "Empty" || *state == "CompleteAbort");
    assert!(producer.commit_transaction(TIMEOUT).is_err());
}

#[test]
fn offsets_are_sent_after_the_group_coordinator_dies_permanently() {
    let mut cluster = Cluster::start(3, &[]);
    create_topic(&cluster.client(), INPUT, (PARTITIONS, 3), &[]);
    let victim = group_coordinator(cluster.kafka(1), "billing");
    let mut txn_ids = (0..).map(|number| format!("till {number}"));
    let txn_id = txn_ids.find(|txn_id| find_coordinator(cluster.kafka(1), TRANSACTION, txn_id) != victim).unwrap();
    // A hung producer also hangs on drop, so do not drop it if the test fails.
    let producer = ManuallyDrop::new(txn_producer(&cluster.client(), &txn_id).unwrap());
    let member: BaseConsumer = cluster.client().set("group.id", "billing").create().unwrap();
    let commit = |offset| {
        let mut offsets = TopicPartitionList::new();
        offsets.add_partition_offset(INPUT, 0, Offset::Offset(offset)).unwrap();
        producer.begin_transaction().unwrap();
        // Connect to all leaders now, so that no later connection triggers a coordinator lookup.
        for partition in 0..PARTITIONS {
            assert!(producer.send(BaseRecord::<(), _>::to(INPUT).partition(partition).payload("one")).is_ok());
        }
        producer.flush(TIMEOUT).unwrap();
        producer.send_offsets_to_transaction(&offsets, &member.group_metadata().unwrap(), TIMEOUT / 3).unwrap();
        producer.commit_transaction(TIMEOUT).unwrap();
    };
    commit(1);
    cluster.kill(victim);
    cluster.wait_until("the producer's metadata omits the dead broker", || {
        producer.client().fetch_metadata(None, Duration::from_secs(1)).is_ok_and(|it| it.brokers().len() == 2)
    });
    commit(2);
    drop(ManuallyDrop::into_inner(producer));
}

#[test]
fn transaction_that_stays_open_shows_in_the_metrics() {
    let cluster = Cluster::start(1, &[]);
    create_topic(&cluster.client(), OUTPUT, (1, 1), &[]);
    let wait_for_lag = |lag: usize| {
        let line = format!("laststableoffsetlag{{topic=\"{OUTPUT}\",partition=\"0\"}} {lag}\n");
        poll_until(&line, || http_text(cluster.admin(1), "/metrics").unwrap().1, |text| text.contains(&line));
    };
    let producer = txn_producer(&cluster.client(), "till").unwrap();
    producer.begin_transaction().unwrap();
    send(&producer, OUTPUT, "open").unwrap();
    wait_for_lag(1);
    commit(&producer).unwrap();
    wait_for_lag(0);
}

#[test]
fn every_input_is_counted_once_while_every_node_is_killed() {
    println!("errors seen by the copier: {:?}", copy_through_failover(Cluster::kill));
}

#[test]
fn transactions_get_only_retriable_errors_while_every_node_is_stopped() {
    let mut errors = copy_through_failover(Cluster::stop);
    errors.retain(|error| match error {
        KafkaError::Transaction(error) => !error.is_retriable(),
        other => !other.rdkafka_error_code().is_some_and(is_retriable),
    });
    assert!(errors.is_empty(), "{errors:?}");
}

/// Shuts down each node in turn while a client copies a topic in transactions. Checks that every input record is copied
/// exactly once. Returns the errors that the client received.
fn copy_through_failover(shut_down: fn(&mut Cluster, usize)) -> Vec<KafkaError> {
    let mut cluster = Cluster::start(3, &["min.insync.replicas=2"]);
    let client = cluster.client();
    for topic in [INPUT, OUTPUT] {
        create_topic(&client, topic, (PARTITIONS, 3), &[("min.insync.replicas", "2")]);
    }
    // On a busy machine, creating the offsets topic can take longer than a request timeout.
    let observer = super::consumer(&client, INPUT);
    cluster.wait_until("the group coordinator is available", || observer.committed(TIMEOUT).is_ok());
    drop(observer);
    let copier = Copier::start(&client);
    let mut inputs = 0;
    let mut feed = |more| {
        produce_numbers(&client, INPUT, inputs..inputs + more);
        inputs += more;
    };
    for id in 1..=3 {
        let before = copier.copied();
        feed(INPUTS);
        wait_for_count("more records are copied", before + COPIES_PER_KILL, || copier.copied());
        let stopped_at = Instant::now();
        shut_down(&mut cluster, id);
        let before = copier.copied();
        feed(2 * MAX_TXN_RECORDS); // ensures uncopied input remains, even after a slow shutdown
        wait_for_count("records are copied without the node", before + MAX_TXN_RECORDS + 1, || copier.copied());
        println!("node {id} went down; transactions resumed after {:?}", stopped_at.elapsed());
        cluster.restart(id);
    }
    wait_for_count("all records are copied", inputs, || copier.copied());
    let errors = copier.finish();
    drop(txn_producer(&client, "copier").unwrap()); // waits for the markers of the last transaction
    let found = payload_counts(&client, OUTPUT, "read_committed");
    let wrong: Vec<_> = found.iter().filter(|(_, count)| **count != 1).collect();
    assert_eq!((found.len(), wrong), (inputs, vec![]));
    errors
}

/// Produces `numbers`, keyed by last digit. Uses small batches so that no consumer reads all the records at once.
pub(super) fn produce_numbers(client: &ClientConfig, topic: &str, numbers: Range<usize>) {
    let mut config = client.clone();
    config.set("enable.idempotence", "true").set("batch.num.messages", "100");
    send_all(&config.create().unwrap(), topic, numbers);
}

/// Produces `numbers` in a transaction and aborts it.
pub(super) fn produce_and_abort(client: &ClientConfig, topic: &str, numbers: Range<usize>) {
    let producer = txn_producer(client, "given up").unwrap();
    producer.begin_transaction().unwrap();
    send_all(&producer, topic, numbers);
    producer.abort_transaction(TIMEOUT).unwrap();
}

fn send_all(producer: &TxnProducer, topic: &str, numbers: Range<usize>) {
    for number in numbers {
        let payload = number.to_string();
        let last_digit = &payload[payload.len() - 1..];
        while let Err((error, _)) = producer.send(BaseRecord::to(topic).key(last_digit).payload(&payload)) {
            assert_eq!(error.rdkafka_error_code(), Some(RDKafkaErrorCode::QueueFull));
            flush(producer);
        }
    }
    flush(producer);
}

/// A thread that copies input records to the output topic and commits their offsets in the same transaction. After an
/// error it starts over with new clients, like a restarted process.
struct Copier {
    copied: Arc<Mutex<usize>>,
    stop: StopFlag,
    thread: std::thread::JoinHandle<Vec<KafkaError>>,
}

impl Copier {
    fn start(client: &ClientConfig) -> Self {
        let (copied, stop) = (Arc::<Mutex<usize>>::default(), StopFlag::default());
        let (count, stopped, client) = (Arc::clone(&copied), Arc::clone(&stop.0), client.clone());
        let thread = std::thread::spawn(move || {
            let mut errors = Vec::new();
            while !stopped.load(Ordering::Relaxed) {
                if let Err(error) = copy(&client, &count, &stopped) {
                    // A test that fails before `finish` would otherwise not show the error.
                    print_log_line("the copier", &error.to_string());
                    errors.push(error);
                }
            }
            errors
        });
        Self { copied, stop, thread }
    }

    fn copied(&self) -> usize {
        *self.copied.lock().unwrap()
    }

    fn finish(self) -> Vec<KafkaError> {
        self.stop.set();
        self.thread.join().unwrap()
    }
}

fn copy(client: &ClientConfig, copied: &Mutex<usize>, stop: &AtomicBool) -> KafkaResult<()> {
    // When librdkafka 2.16 bootstraps again, it discards its brokers, but `send_offsets_to_transaction` can go on
    // waiting for one of them. See https://github.com/confluentinc/librdkafka/issues/5511.
    let producer = txn_producer(client.clone().set("metadata.recovery.strategy", "none"), "copier")?;

    let mut config = client.clone();
    config.set("group.id", "copier").set("enable.auto.commit", "false").set("auto.offset.reset", "earliest");
    let consumer: BaseConsumer<DefaultConsumerContext> = config.set("isolation.level", "read_committed").create()?;
    let mut assigned = TopicPartitionList::new();
    for partition in 0..PARTITIONS {
        assigned.add_partition_offset(INPUT, partition, Offset::Stored)?;
    }
    consumer.assign(&assigned)?;
    // The outcome of the last commit may be unknown, so derive the count from the committed offsets.
    let known = consumer.committed_offsets(assigned, TIMEOUT)?;
    let known =
        known.elements().into_iter().filter_map(|element| element.offset().to_raw()).filter(|offset| *offset > 0);
    *copied.lock().unwrap() = usize::try_from(known.sum::<i64>()).unwrap();
    while !stop.load(Ordering::Relaxed) {
        let Some(first) = poll(&consumer, Duration::from_millis(100))? else { continue };
        producer.begin_transaction()?;
        let mut offsets = BTreeMap::new();
        let mut next = Some(first);
        let mut count = 0;
        while let Some(record) = next {
            send(&producer, OUTPUT, std::str::from_utf8(record.payload().unwrap()).unwrap())?;
            offsets.insert(record.partition(), record.offset() + 1);
            count += 1;
            next = if count < MAX_TXN_RECORDS { poll(&consumer, Duration::ZERO)? } else { None };
        }
        let mut committed = TopicPartitionList::new();
        for (partition, offset) in offsets {
            committed.add_partition_offset(INPUT, partition, Offset::Offset(offset))?;
        }
        let group = consumer.group_metadata().expect("the consumer has a group");
        producer.send_offsets_to_transaction(&committed, &group, TIMEOUT)?;
        commit(&producer)?;
        *copied.lock().unwrap() += count;
    }
    Ok(())
}

/// Polls for one record. Ignores connection errors, because librdkafka reconnects automatically.
fn poll(consumer: &BaseConsumer<DefaultConsumerContext>, wait: Duration) -> KafkaResult<Option<BorrowedMessage<'_>>> {
    match consumer.poll(wait) {
        Some(Err(KafkaError::MessageConsumption(error))) if is_transient(error) => Ok(None),
        polled => polled.transpose(),
    }
}

/// Commits the transaction. Retries after a retriable error, since the commit may or may not have succeeded.
fn commit(producer: &TxnProducer) -> KafkaResult<()> {
    eventually("the outcome of the commit is known", || match producer.commit_transaction(TIMEOUT) {
        Err(KafkaError::Transaction(error)) if error.is_retriable() => Err(error),
        outcome => Ok(outcome),
    })
}

mod java {
    use super::*;

    #[test]
    fn kafka_tool_lists_describes_and_aborts_transactions() {
        if is_missing(&["java", "mvn"]) {
            return;
        }
        let cluster = Cluster::start(1, &[]);
        let client = cluster.client();
        create_topic(&client, OUTPUT, (1, 1), &[]);
        let producer = txn_producer(&client, "till").unwrap();
        producer.begin_transaction().unwrap();
        send(&producer, OUTPUT, "an order").unwrap();
        producer.flush(TIMEOUT).unwrap();
        let transactions =
            |arguments: &[&str]| run_tool("kafka-transactions", &cluster.bootstrap(), arguments, "").output;
        let id_args = ["--transactional-id", "till"];
        let partition_args = ["--topic", OUTPUT, "--partition", "0"];
        for (arguments, expected) in [
            (vec!["list"], "Ongoing"),
            ([&["describe"], &id_args[..]].concat(), "bills-0"),
            ([&["describe-producers"], &partition_args[..]].concat(), "CurrentTransactionStartOffset"),
            ([&["abort", "--start-offset", "0"], &partition_args[..]].concat(), ""),
            ([&["describe-producers"], &partition_args[..]].concat(), "None"),
            (vec!["forceTerminateTransaction", "--transactionalId", "till"], ""),
            (vec!["find-hanging", "--broker-id", "1"], "Topic"),
        ] {
            let output = transactions(&arguments);
            assert!(output.contains(expected), "{arguments:?}: {output}");
        }
        assert!(!transactions(&["list"]).contains("Ongoing"));
        assert!(producer.commit_transaction(TIMEOUT).is_err());
    }
}
