//! librdkafka's transactions: read, process, write, and count every input once, while the nodes that coordinate them
//! end one after the other; what readers of committed records see; and what our own commands say.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::ManuallyDrop;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rdkafka::consumer::{BaseConsumer, Consumer, DefaultConsumerContext};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::message::{BorrowedMessage, Message};
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use serde_json::json;

use super::failover::{is_passing, is_retriable};
use super::load::Stop;
use super::tools::{is_missing, tool};
use super::{create_topic, flush, partitions};
use crate::cluster::Cluster;
use crate::health::{dohle, json};
use crate::kafka_api::coordinators::{TRANSACTION, coordinator, coordinator_of};
use crate::process::{TIMEOUT, eventually, http_text, look_until, wait_for_count};

const INPUT: &str = "orders";
const OUTPUT: &str = "bills";
const PARTITIONS: i32 = 3;

/// How many inputs come for each node that ends, and how many one transaction takes at most.
const INPUTS: usize = 6_600;
const TOGETHER: usize = 50;

/// How many outputs are seen between a node's end and the next.
const QUIET: usize = 2_000;

type Transactional = ThreadedProducer<DefaultProducerContext>;

fn transactional(client: &ClientConfig, id: &str) -> KafkaResult<Transactional> {
    let mut config = client.clone();
    config.set("transactional.id", id).set("transaction.timeout.ms", "300000");
    let producer: Transactional = config.create()?;
    producer.init_transactions(TIMEOUT)?;
    Ok(producer)
}

fn send(producer: &Transactional, topic: &str, payload: &str) -> KafkaResult<()> {
    producer.send(BaseRecord::<(), _>::to(topic).payload(payload)).map_err(|(error, _)| error)
}

/// What somebody finds in a topic who reads it to its end, by how often it is there.
pub(super) fn found(client: &ClientConfig, topic: &str, isolation: &str) -> BTreeMap<String, usize> {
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
        match consumer.poll(TIMEOUT).expect("the end of each partition is found") {
            Ok(record) => {
                let payload = String::from_utf8(record.payload().unwrap().to_vec()).unwrap();
                *found.entry(payload).or_default() += 1;
            }
            Err(KafkaError::PartitionEOF(partition)) => drop(ends.insert(partition)),
            Err(KafkaError::MessageConsumption(error)) if is_passing(error) => {}
            Err(error) => panic!("{topic} cannot be read: {error}"),
        }
    }
    found
}

#[test]
fn transaction_is_read_once_it_is_committed_and_never_if_it_is_aborted() {
    let cluster = Cluster::start(1, &[]);
    let client = cluster.client();
    create_topic(&client, OUTPUT, (PARTITIONS, 1), &[]);
    let producer = transactional(&client, "till").unwrap();
    let committed = |wanted: &[&str]| {
        let found = found(&client, OUTPUT, "read_committed");
        assert_eq!(found.keys().map(String::as_str).collect::<Vec<_>>(), wanted);
    };
    producer.begin_transaction().unwrap();
    send(&producer, OUTPUT, "given up").unwrap();
    producer.flush(TIMEOUT).unwrap();
    committed(&[]);
    assert_eq!(found(&client, OUTPUT, "read_uncommitted").len(), 1);
    producer.abort_transaction(TIMEOUT).unwrap();
    producer.begin_transaction().unwrap();
    send(&producer, OUTPUT, "kept").unwrap();
    producer.commit_transaction(TIMEOUT).unwrap();
    // Whoever begins after that has to wait for the markers; so they are there when this returns.
    producer.begin_transaction().unwrap();
    send(&producer, OUTPUT, "lost with its producer").unwrap();
    producer.flush(TIMEOUT).unwrap();
    committed(&["kept"]);

    let successor = transactional(&client, "till").unwrap();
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

#[test]
fn transaction_is_listed_described_and_aborted() {
    let cluster = Cluster::start(3, &[]);
    let client = cluster.client();
    create_topic(&client, OUTPUT, (1, 3), &[]);
    assert_eq!(json(&cluster, 1, "transaction list"), json!([]));
    let producer = transactional(&client, "till").unwrap();
    producer.begin_transaction().unwrap();
    send(&producer, OUTPUT, "an order").unwrap();
    producer.flush(TIMEOUT).unwrap();

    for node in 1..=3 {
        let listed = json(&cluster, node, "transaction list");
        assert_eq!((&listed[0]["transactional_id"], &listed[0]["state"]), (&json!("till"), &json!("Ongoing")));
    }
    let described = json(&cluster, 2, "transaction describe till");
    let open = json!([{"topic": OUTPUT, "partition": 0, "open_from": 0, "problem": null}]);
    assert_eq!(described["open_in"], open, "{described}");
    let (code, said) = dohle(&cluster, 1, "transaction describe tilt");
    assert_eq!((code, said.as_str()), (Some(4), "dohle: there is no transactional id tilt; did you mean till?\n"));
    let (code, said) = dohle(&cluster, 3, "transaction abort till");
    assert_eq!(code, Some(0), "{said}");
    assert_eq!(json(&cluster, 1, "transaction list")[0]["state"], "Empty");
    assert!(producer.commit_transaction(TIMEOUT).is_err());
}

#[test]
fn kafkas_own_tool_lists_describes_and_ends_transactions() {
    if is_missing(&["java", "mvn"]) {
        return;
    }
    let cluster = Cluster::start(1, &[]);
    let client = cluster.client();
    create_topic(&client, OUTPUT, (1, 1), &[]);
    let producer = transactional(&client, "till").unwrap();
    producer.begin_transaction().unwrap();
    send(&producer, OUTPUT, "an order").unwrap();
    producer.flush(TIMEOUT).unwrap();
    let transactions = |arguments: &[&str]| tool("kafka-transactions", &cluster.bootstrap(), arguments, "").output;
    let of_till = ["--transactional-id", "till"];
    let of_partition = ["--topic", OUTPUT, "--partition", "0"];
    for (arguments, said) in [
        (vec!["list"], "Ongoing"),
        ([&["describe"], &of_till[..]].concat(), "bills-0"),
        ([&["describe-producers"], &of_partition[..]].concat(), "CurrentTransactionStartOffset"),
        ([&["abort", "--start-offset", "0"], &of_partition[..]].concat(), ""),
        ([&["describe-producers"], &of_partition[..]].concat(), "None"),
        (vec!["forceTerminateTransaction", "--transactionalId", "till"], ""),
        (vec!["find-hanging", "--broker-id", "1"], "Topic"),
    ] {
        let output = transactions(&arguments);
        assert!(output.contains(said), "{arguments:?}: {output}");
    }
    assert!(!transactions(&["list"]).contains("Ongoing"));
    assert!(producer.commit_transaction(TIMEOUT).is_err());
}

#[test]
fn offsets_are_sent_after_the_groups_coordinator_has_died_for_good() {
    let mut cluster = Cluster::start(3, &[]);
    create_topic(&cluster.client(), INPUT, (PARTITIONS, 3), &[]);
    let dying = coordinator(cluster.kafka(1), "billing");
    let mut tills = (0..).map(|number| format!("till {number}"));
    let till = tills.find(|till| coordinator_of(cluster.kafka(1), TRANSACTION, till) != dying).unwrap();
    // One that hangs does so when it is dropped, too.
    let producer = ManuallyDrop::new(transactional(&cluster.client(), &till).unwrap());
    let member: BaseConsumer = cluster.client().set("group.id", "billing").create().unwrap();
    let commit = |offset| {
        let mut offsets = TopicPartitionList::new();
        offsets.add_partition_offset(INPUT, 0, Offset::Offset(offset)).unwrap();
        producer.begin_transaction().unwrap();
        // After this it has every connection that it wants: no new one makes it look for the coordinator.
        for partition in 0..PARTITIONS {
            assert!(producer.send(BaseRecord::<(), _>::to(INPUT).partition(partition).payload("one")).is_ok());
        }
        producer.flush(TIMEOUT).unwrap();
        producer.send_offsets_to_transaction(&offsets, &member.group_metadata().unwrap(), TIMEOUT / 3).unwrap();
        producer.commit_transaction(TIMEOUT).unwrap();
    };
    commit(1);
    cluster.kill(dying);
    cluster.until("the producer dials it no more", || {
        producer.client().fetch_metadata(None, Duration::from_secs(1)).is_ok_and(|it| it.brokers().len() == 2)
    });
    commit(2);
    drop(ManuallyDrop::into_inner(producer));
}

#[test]
fn transaction_that_stays_open_shows_in_the_metrics() {
    let cluster = Cluster::start(1, &[]);
    create_topic(&cluster.client(), OUTPUT, (1, 1), &[]);
    let until_lag = |lag: usize| {
        let line = format!("laststableoffsetlag{{topic=\"{OUTPUT}\",partition=\"0\"}} {lag}\n");
        look_until(&line, || http_text(cluster.admin(1), "/metrics").unwrap().1, |text| text.contains(&line));
    };
    let producer = transactional(&cluster.client(), "till").unwrap();
    producer.begin_transaction().unwrap();
    send(&producer, OUTPUT, "open").unwrap();
    until_lag(1);
    commit(&producer).unwrap();
    until_lag(0);
}

#[test]
fn every_input_is_counted_once_while_every_node_is_killed() {
    println!("what the copier was told: {:?}", counts_once(Cluster::kill));
}

#[test]
fn transactions_get_only_retriable_errors_while_every_node_is_stopped() {
    let mut errors = counts_once(Cluster::stop);
    errors.retain(|error| match error {
        KafkaError::Transaction(error) => !error.is_retriable(),
        other => !other.rdkafka_error_code().is_some_and(is_retriable),
    });
    assert!(errors.is_empty(), "{errors:?}");
}

/// Ends every node under transactions; returns what their application was told.
fn counts_once(end: fn(&mut Cluster, usize)) -> Vec<KafkaError> {
    let mut cluster = Cluster::start(3, &["min.insync.replicas=2"]);
    let client = cluster.client();
    for topic in [INPUT, OUTPUT] {
        create_topic(&client, topic, (PARTITIONS, 3), &[("min.insync.replicas", "2")]);
    }
    // On a busy machine the offsets topic may take longer to be made than a request waits for it.
    let observer = super::consumer(&client, INPUT);
    cluster.until("groups are coordinated", || observer.committed(TIMEOUT).is_ok());
    drop(observer);
    let copier = Copier::start(&client);
    let mut inputs = 0;
    let mut feed = |more| {
        fill(&client, INPUT, inputs..inputs + more);
        inputs += more;
    };
    for id in 1..=3 {
        let before = copier.copied();
        feed(INPUTS);
        wait_for_count("more records are copied", before + QUIET, || copier.copied());
        let ended = Instant::now();
        end(&mut cluster, id);
        let before = copier.copied();
        feed(2 * TOGETHER); // however long the end took, something is left to do
        wait_for_count("records are copied without the node", before + TOGETHER + 1, || copier.copied());
        println!("node {id} ended: transactions went on after {:?}", ended.elapsed());
        cluster.restart(id);
    }
    wait_for_count("all records are copied", inputs, || copier.copied());
    let errors = copier.finish();
    drop(transactional(&client, "copier").unwrap()); // which waits for the markers of the last transaction
    let found = found(&client, OUTPUT, "read_committed");
    let wrong: Vec<_> = found.iter().filter(|(_, count)| **count != 1).collect();
    assert_eq!((found.len(), wrong), (inputs, vec![]));
    errors
}

/// Writes numbers with their last digit as their key, in batches that are so small that nobody reads all at once.
pub(super) fn fill(client: &ClientConfig, topic: &str, numbers: Range<usize>) {
    let mut config = client.clone();
    config.set("enable.idempotence", "true").set("batch.num.messages", "100");
    send_all(&config.create().unwrap(), topic, numbers);
}

/// The same in a transaction that is given up.
pub(super) fn fill_and_abort(client: &ClientConfig, topic: &str, numbers: Range<usize>) {
    let producer = transactional(client, "given up").unwrap();
    producer.begin_transaction().unwrap();
    send_all(&producer, topic, numbers);
    producer.abort_transaction(TIMEOUT).unwrap();
}

fn send_all(producer: &Transactional, topic: &str, numbers: Range<usize>) {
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

/// Copies what comes in, in transactions that hold the offsets too. After an error it begins anew, as a process that is
/// restarted does.
struct Copier {
    copied: Arc<Mutex<usize>>,
    stop: Stop,
    thread: std::thread::JoinHandle<Vec<KafkaError>>,
}

impl Copier {
    fn start(client: &ClientConfig) -> Self {
        let (copied, stop) = (Arc::<Mutex<usize>>::default(), Stop::default());
        let (count, told, client) = (Arc::clone(&copied), Arc::clone(&stop.0), client.clone());
        let thread = std::thread::spawn(move || {
            let mut errors = Vec::new();
            while !told.load(Ordering::Relaxed) {
                errors.extend(copy(&client, &count, &told).err());
            }
            errors
        });
        Self { copied, stop, thread }
    }

    fn copied(&self) -> usize {
        *self.copied.lock().unwrap()
    }

    fn finish(self) -> Vec<KafkaError> {
        self.stop.now();
        self.thread.join().unwrap()
    }
}

fn copy(client: &ClientConfig, copied: &Mutex<usize>, stop: &AtomicBool) -> KafkaResult<()> {
    let producer = transactional(client, "copier")?;
    let mut config = client.clone();
    config.set("group.id", "copier").set("enable.auto.commit", "false").set("auto.offset.reset", "earliest");
    let consumer: BaseConsumer<DefaultConsumerContext> = config.set("isolation.level", "read_committed").create()?;
    let mut assigned = TopicPartitionList::new();
    for partition in 0..PARTITIONS {
        assigned.add_partition_offset(INPUT, partition, Offset::Stored)?;
    }
    consumer.assign(&assigned)?;
    // Whether the last transaction was committed may not have been told: the offsets say it.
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
            next = if count < TOGETHER { poll(&consumer, Duration::ZERO)? } else { None };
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

/// The next record. That a connection ended is an event to librdkafka, and no failure of the application's.
fn poll(consumer: &BaseConsumer<DefaultConsumerContext>, wait: Duration) -> KafkaResult<Option<BorrowedMessage<'_>>> {
    match consumer.poll(wait) {
        Some(Err(KafkaError::MessageConsumption(error))) if is_passing(error) => Ok(None),
        polled => polled.transpose(),
    }
}

/// Whether a transaction was committed is not known before this has succeeded: so it is asked again, as long as that
/// may help.
fn commit(producer: &Transactional) -> KafkaResult<()> {
    eventually("the outcome of the commit is known", || match producer.commit_transaction(TIMEOUT) {
        Err(KafkaError::Transaction(error)) if error.is_retriable() => Err(error),
        outcome => Ok(outcome),
    })
}
