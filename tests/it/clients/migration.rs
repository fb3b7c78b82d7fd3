//! Migrates a topic and its consumer group from Apache Kafka, using the MirrorMaker connectors in Kafka Connect.
//!
//! The workers write in transactions, so each record must arrive once even though a worker and every broker are killed.

use std::time::Duration;

use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::error::KafkaResult;
use rdkafka::message::Message;
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::connect::ConnectWorker;
use super::failover::next_record;
use super::tools::{client_path, install_client};
use super::transactions::{payload_counts, produce_numbers};
use super::{create_topic, partitions, try_count};
use crate::cluster::Cluster;
use crate::health::json_at;
use crate::process::{TIMEOUT, eventually, wait_for_count};
use crate::programs::is_missing;

const TOPIC: &str = "orders";
const GROUP: &str = "readers";

/// How many records are produced before the migration starts.
const RECORDS: usize = 5_000;
const RECORDS_PER_KILL: usize = 500;
const LATE_RECORDS: usize = 100;

/// Worker settings that enable transactions and detect a dead worker quickly.
const WORKER_SETTINGS: &[&str] =
    &["exactly.once.source.support=enabled", "session.timeout.ms=6000", "heartbeat.interval.ms=2000"];

/// Waits until MirrorMaker has copied `RECORDS_PER_KILL` more records to the target cluster, or has copied all records.
fn wait_for_progress(observer: &BaseConsumer) {
    let count = || try_count(Duration::from_secs(1), observer, TOPIC);
    let goal = RECORDS.min(eventually("the topic is counted", count) + RECORDS_PER_KILL);
    wait_for_count("more records are mirrored", goal, || count().unwrap_or(0));
}

/// Returns the settings that both MirrorMaker connectors need to copy from cluster `old` to cluster `new`, plus
/// `extra`.
fn settings(old: &Cluster, new: &Cluster, extra: &[(&str, &str)]) -> Value {
    let mut settings = json!({
        "source.cluster.alias": "old", "source.cluster.bootstrap.servers": old.bootstrap(),
        "target.cluster.alias": "new", "target.cluster.bootstrap.servers": new.bootstrap(),
        "replication.policy.class": "org.apache.kafka.connect.mirror.IdentityReplicationPolicy",
        "key.converter": "org.apache.kafka.connect.converters.ByteArrayConverter",
        "value.converter": "org.apache.kafka.connect.converters.ByteArrayConverter",
    });
    extra.iter().for_each(|(key, value)| settings[key] = (*value).into());
    settings
}

/// Returns the settings of MirrorMaker's source connector. Small polls make it commit many transactions.
fn source_settings(old: &Cluster, new: &Cluster) -> Value {
    let extra = [
        ("topics", TOPIC),
        ("tasks.max", "2"),
        ("replication.factor", "-1"),
        ("offset-syncs.topic.replication.factor", "1"),
        ("offset.lag.max", "0"),
        ("exactly.once.support", "required"),
        ("consumer.isolation.level", "read_committed"),
        ("consumer.max.poll.records", "10"),
    ];
    settings(old, new, &extra)
}

fn checkpoint_settings(old: &Cluster, new: &Cluster) -> Value {
    let extra = [
        ("groups", GROUP),
        ("checkpoints.topic.replication.factor", "-1"),
        ("sync.group.offsets.enabled", "true"),
        ("sync.group.offsets.interval.seconds", "1"),
        ("emit.checkpoints.interval.seconds", "1"),
    ];
    settings(old, new, &extra)
}

/// Returns a consumer in the group that the test migrates from Kafka. If the group has no committed offsets, the
/// consumer reads from the beginning.
fn member(client: &ClientConfig) -> BaseConsumer {
    let mut config = client.clone();
    config.set("group.id", GROUP).set("auto.offset.reset", "earliest").create().unwrap()
}

/// Returns the end offset of each partition.
fn end_offsets(observer: &BaseConsumer) -> KafkaResult<Vec<(i32, i64)>> {
    let end = |partition| Ok((partition, observer.fetch_watermarks(TOPIC, partition, TIMEOUT)?.1));
    partitions(observer, TOPIC).into_iter().map(end).collect()
}

fn commit_end_offsets(member: &BaseConsumer) {
    let mut offsets = TopicPartitionList::new();
    for (partition, end) in end_offsets(member).unwrap() {
        offsets.add_partition_offset(TOPIC, partition, Offset::Offset(end)).unwrap();
    }
    eventually("Kafka has loaded the group coordinator", || member.commit(&offsets, CommitMode::Sync));
}

/// Returns whether the group has committed each partition's end offset, ignoring a final transaction marker. May return
/// an error while leaders and coordinators are moving after a node restart.
fn is_caught_up(member: &BaseConsumer) -> KafkaResult<bool> {
    let ends = end_offsets(member)?;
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

/// Polls briefly for the next record and returns its number.
fn poll_number(member: &BaseConsumer) -> Option<usize> {
    let record = next_record(member, Duration::from_millis(100))?;
    Some(std::str::from_utf8(record.payload().unwrap()).unwrap().parse().unwrap())
}

mod java {
    use super::*;

    #[test]
    fn mirror_maker_migrates_a_topic_and_its_group_exactly_once() {
        if is_missing(&["java", "mvn"]) {
            return;
        }
        install_client("kafka-tools.sh");
        let old = Cluster::start_program(client_path("kafka-server.sh"));
        create_topic(&old.client(), TOPIC, (2, 1), &[]);
        produce_numbers(&old.client(), TOPIC, 0..RECORDS);
        let mut new = Cluster::start(3, &["default.replication.factor=3", "min.insync.replicas=2"]);
        let dir = TempDir::new().unwrap();
        let mut worker = ConnectWorker::start(&new, dir.path(), WORKER_SETTINGS);
        worker.configure("topics", "MirrorSourceConnector", &source_settings(&old, &new));
        let observer = member(&new.client());
        for id in 1..=3 {
            wait_for_progress(&observer);
            new.kill(id);
            if id == 2 {
                // Kill the old worker before starting the new one. Connect fails a task permanently if the group leader
                // dies while another worker forwards a fencing request to it.
                worker.process.kill();
                worker = ConnectWorker::start(&new, dir.path(), WORKER_SETTINGS);
            }
            new.restart(id);
        }
        let arrived = || payload_counts(&new.client(), TOPIC, "read_committed");
        wait_for_count("every record is mirrored", RECORDS, || arrived().len());
        assert_eq!(arrived().into_values().sum::<usize>(), RECORDS, "each record should be mirrored exactly once");

        commit_end_offsets(&member(&old.client()));
        worker.configure("groups", "MirrorCheckpointConnector", &checkpoint_settings(&old, &new));
        worker.process.wait_until("the group's offsets are mirrored", || is_caught_up(&observer) == Ok(true));
        produce_numbers(&old.client(), TOPIC, RECORDS..RECORDS + LATE_RECORDS);
        let observer = member(&new.client()); // a migrated application starts with a new consumer
        observer.subscribe(&[TOPIC]).unwrap();
        let mut read = Vec::new();
        eventually("the group resumes consuming", || {
            read.extend(std::iter::from_fn(|| poll_number(&observer)));
            let diagnostics = || {
                (read.len(), end_offsets(&observer), worker.status("topics"), json_at(new.admin(1), "transaction list"))
            };
            if read.len() >= LATE_RECORDS { Ok(()) } else { Err(format!("{:?}", diagnostics())) }
        });
        read.sort_unstable();
        assert!(
            read.into_iter().eq(RECORDS..RECORDS + LATE_RECORDS),
            "the group should resume at its offsets from the old cluster"
        );
    }
}
