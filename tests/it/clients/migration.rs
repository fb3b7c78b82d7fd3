//! A topic and its group move here from Apache Kafka. MirrorMaker's connectors bring them, in Kafka Connect, whose
//! workers write what comes in transactions: each record arrives once, though a worker and every broker are killed.

use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::error::KafkaResult;
use rdkafka::message::Message;
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::connect::Worker;
use super::failover::next_record;
use super::tools::{fetched, is_missing, of_clients};
use super::transactions::{fill, found};
use super::{count_within, create_topic, partitions};
use crate::cluster::Cluster;
use crate::health::json_at;
use crate::process::{TIMEOUT, eventually, wait_for_count};

const TOPIC: &str = "orders";
const GROUP: &str = "readers";

/// How many records there are before the move, how many of them arrive between a node's return and the end of the next,
/// and how many are sent later.
const RECORDS: usize = 5_000;
const QUIET: usize = 500;
const LATER: usize = 100;

/// Transactions, and an early end of the trust in a worker that says nothing.
const WORKER: &[&str] =
    &["exactly.once.source.support=enabled", "session.timeout.ms=6000", "heartbeat.interval.ms=2000"];

#[test]
fn a_topic_moves_here_record_by_record_and_its_group_reads_on() {
    if is_missing(&["java", "mvn"]) {
        return;
    }
    fetched("kafka-tools.sh");
    let old = Cluster::of_program(of_clients("kafka-server.sh"));
    create_topic(&old.client(), TOPIC, (2, 1), &[]);
    fill(&old.client(), TOPIC, 0..RECORDS);
    let mut new = Cluster::start(3, &["default.replication.factor=3", "min.insync.replicas=2"]);
    let folder = TempDir::new().unwrap();
    let mut worker = Worker::start(&new, folder.path(), WORKER);
    worker.configure("topics", "MirrorSourceConnector", &of_topics(&old, &new));
    let observer = member(&new.client());
    for id in 1..=3 {
        until_more_have_arrived(&observer);
        new.kill(id);
        if id == 2 {
            // The successor starts afterwards. Connect fails a task for good if the worker that leads the group dies
            // while another one forwards a fencing request to it.
            worker.process.kill();
            worker = Worker::start(&new, folder.path(), WORKER);
        }
        new.restart(id);
    }
    let arrived = || found(&new.client(), TOPIC, "read_committed");
    wait_for_count("every record is mirrored", RECORDS, || arrived().len());
    assert_eq!(arrived().into_values().sum::<usize>(), RECORDS, "each of them once");

    commit_to_the_end(&member(&old.client()));
    worker.configure("groups", "MirrorCheckpointConnector", &of_groups(&old, &new));
    worker.process.until("the group is here", || is_at_the_end(&observer) == Ok(true));
    fill(&old.client(), TOPIC, RECORDS..RECORDS + LATER);
    let observer = member(&new.client()); // an application that moves here starts anew
    observer.subscribe(&[TOPIC]).unwrap();
    let mut read = Vec::new();
    eventually("the group reads on", || {
        read.extend(std::iter::from_fn(|| number(&observer)));
        let why = || (read.len(), ends(&observer), worker.status("topics"), json_at(new.admin(1), "transaction list"));
        if read.len() >= LATER { Ok(()) } else { Err(format!("{:?}", why())) }
    });
    read.sort_unstable();
    assert!(read.into_iter().eq(RECORDS..RECORDS + LATER), "the group reads what it had not read in the other cluster");
}

/// Waits for a quiet stretch of the move, or for its end.
fn until_more_have_arrived(observer: &BaseConsumer) {
    let count = || count_within(Duration::from_secs(1), observer, TOPIC);
    let goal = RECORDS.min(eventually("the topic is counted", count) + QUIET);
    wait_for_count("more records are mirrored", goal, || count().unwrap_or(0));
}

/// What both connectors are told, and what only one of them is.
fn settings(old: &Cluster, new: &Cluster, own: &[(&str, &str)]) -> Value {
    let mut settings = json!({
        "source.cluster.alias": "old", "source.cluster.bootstrap.servers": old.bootstrap(),
        "target.cluster.alias": "new", "target.cluster.bootstrap.servers": new.bootstrap(),
        "replication.policy.class": "org.apache.kafka.connect.mirror.IdentityReplicationPolicy",
        "key.converter": "org.apache.kafka.connect.converters.ByteArrayConverter",
        "value.converter": "org.apache.kafka.connect.converters.ByteArrayConverter",
    });
    own.iter().for_each(|(key, value)| settings[key] = (*value).into());
    settings
}

/// Few records at a time make many transactions.
fn of_topics(old: &Cluster, new: &Cluster) -> Value {
    let own = [
        ("topics", TOPIC),
        ("tasks.max", "2"),
        ("replication.factor", "-1"),
        ("offset-syncs.topic.replication.factor", "1"),
        ("offset.lag.max", "0"),
        ("exactly.once.support", "required"),
        ("consumer.isolation.level", "read_committed"),
        ("consumer.max.poll.records", "10"),
    ];
    settings(old, new, &own)
}

fn of_groups(old: &Cluster, new: &Cluster) -> Value {
    let own = [
        ("groups", GROUP),
        ("checkpoints.topic.replication.factor", "-1"),
        ("sync.group.offsets.enabled", "true"),
        ("sync.group.offsets.interval.seconds", "1"),
        ("emit.checkpoints.interval.seconds", "1"),
    ];
    settings(old, new, &own)
}

/// A consumer of the group, which begins anew if its place is lost.
fn member(client: &ClientConfig) -> BaseConsumer {
    let mut config = client.clone();
    config.set("group.id", GROUP).set("auto.offset.reset", "earliest").create().unwrap()
}

/// Where the partitions of the topic end.
fn ends(observer: &BaseConsumer) -> KafkaResult<Vec<(i32, i64)>> {
    let end = |partition| Ok((partition, observer.fetch_watermarks(TOPIC, partition, TIMEOUT)?.1));
    partitions(observer, TOPIC).into_iter().map(end).collect()
}

fn commit_to_the_end(member: &BaseConsumer) {
    let mut offsets = TopicPartitionList::new();
    for (partition, end) in ends(member).unwrap() {
        offsets.add_partition_offset(TOPIC, partition, Offset::Offset(end)).unwrap();
    }
    eventually("Kafka has loaded the coordinator of its first group", || member.commit(&offsets, CommitMode::Sync));
}

/// Whether nothing is left to read for the group but the marker of the last transaction. Nobody knows while leaders and
/// coordinators move back to a node that has returned.
fn is_at_the_end(member: &BaseConsumer) -> KafkaResult<bool> {
    let ends = ends(member)?;
    let mut wanted = TopicPartitionList::new();
    ends.iter().for_each(|(partition, _)| {
        wanted.add_partition(TOPIC, *partition);
    });
    let committed = member.committed_offsets(wanted, TIMEOUT)?;
    let is_near = |(partition, end): &(i32, i64)| {
        let found = committed.find_partition(TOPIC, *partition).unwrap();
        found.offset().to_raw().is_some_and(|offset| offset >= end - 1)
    };
    Ok(ends.iter().all(is_near))
}

/// The next number that the group reads, if it comes soon.
fn number(member: &BaseConsumer) -> Option<usize> {
    let record = next_record(member, Duration::from_millis(100))?;
    Some(std::str::from_utf8(record.payload().unwrap()).unwrap().parse().unwrap())
}
