//! Scenarios in which the cleaner works on a topic while one of its replicas is away, or while it is deleted.

use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use dohle::base::ids::{Offset, PartitionIndex};
use dohle::client::{Consumer, Producer, ProducerOptions, TopicPartition};
use dohle::controller::{
    AlterConfigs, Command, ConfigAlteration, ConfigOperation, ConfigTarget, CreateTopics, DeleteTopics, ElectLeaders,
    ElectionKind, NewTopic, TopicNameOrId,
};
use dohle::kafka_wire::Text;
use dohle::metadata::Image;

use super::start_and_fill;
use super::test_cluster::{DATA_DIR, Outcome, TIMEOUT, TestCluster, VOTERS};
use crate::hosts::node_at;

const USERS: &str = "users";
const PARTITION: PartitionIndex = PartitionIndex(0);
const DELETED_KEY: &str = "deleted";
const DIRTY_RATIO: &str = "0.01";
const DELETE_RETENTION: Duration = Duration::from_secs(5);

/// Longer than the cleaner sleeps between two runs, and shorter than `DELETE_RETENTION`.
const CLEANER_INTERVAL: Duration = Duration::from_secs(2);

/// A replica has a key, and is down when the key is deleted. It must still find the tombstone when it returns, because
/// it would otherwise serve the key for ever. A consumer that reads the value from it must find the tombstone too,
/// although the replica compacts its log in between, and the delete horizon that it has copied has passed.
pub fn key_is_deleted_while_a_replica_is_away(cluster: &mut TestCluster<'_>) -> Outcome {
    cluster.extra_flags = "--set log.cleaner.backoff.ms=200".into();
    start_and_fill(cluster, 3)?;
    let absent = cluster.random_below(VOTERS);
    create_compacted_topic(cluster, absent, VOTERS, ("segment.ms", "1000"))?;
    let first = write(cluster, DELETED_KEY, Some("value"))?;
    cluster.hosts.advance(Duration::from_secs(1))?;
    cluster.hosts.kill(absent);
    cluster.wait_for("the replica is fenced", |image| !image.nodes().is_active(node_at(absent)))?;

    // Each record closes a segment. The cleaner needs one run to date a tombstone, and another to remove it.
    let mut last = write(cluster, DELETED_KEY, None)?;
    for _ in 0..4 {
        cluster.hosts.advance(DELETE_RETENTION + CLEANER_INTERVAL)?;
        last = write(cluster, "other", Some("value"))?;
    }

    // No log exceeds this ratio, so the replica keeps the value until the consumer has read it.
    set_dirty_ratio(cluster, "1")?;
    cluster.start(absent);
    cluster.wait_until_healthy()?;
    cluster.submit(Command::ElectLeaders(ElectLeaders { kind: ElectionKind::Preferred, partitions: None }))?;
    let leader = |image: &Image| image.topics().named(USERS)?.partition(PARTITION)?.state.leader;
    cluster.wait_for("the replica that was away leads", |image| leader(image) == Some(node_at(absent)))?;
    if read_deleted_key(cluster, first..=first)?.is_empty() {
        return Err("the replica has compacted its log before the consumer began".to_owned());
    }

    // The consumer pauses for less than `delete.retention.ms`.
    set_dirty_ratio(cluster, DIRTY_RATIO)?;
    cluster.hosts.advance(CLEANER_INTERVAL)?;
    if !read_deleted_key(cluster, first..=first)?.is_empty() {
        return Err("a replica serves a key that was deleted while it was away".to_owned());
    }
    match read_deleted_key(cluster, first.plus(1)..=last)?[..] {
        [None] => Ok(()),
        _ => Err("a consumer has read a value, but not the tombstone that deletes it".to_owned()),
    }
}

/// A topic is deleted and created again between two steps of a compaction pass. The pass must not write its output to
/// the new topic's directory, which has the same path, because the new topic's own pass uses the same file names.
pub fn topic_is_created_again_during_a_compaction(cluster: &mut TestCluster<'_>) -> Outcome {
    cluster.extra_flags = "--set log.cleaner.backoff.ms=500 --set log.cleaner.io.max.bytes.per.second=500000".into();
    start_and_fill(cluster, 3)?;
    let node = cluster.random_below(VOTERS);
    let segment_limit = ("segment.bytes", "6000000");
    create_compacted_topic(cluster, node, 1, segment_limit)?;

    // The last record closes a segment that is too large for one step. The output of a smaller one would be written
    // and deleted again within a step, where nothing can observe it.
    let old_value = "old".repeat(300_000);
    for key in 0..7 {
        write(cluster, &key.to_string(), Some(&old_value))?;
    }

    // The cleaner is throttled for nine seconds after its first step.
    cluster.hosts.advance(Duration::from_secs(3))?;
    cluster.submit(Command::DeleteTopics(DeleteTopics { topics: vec![TopicNameOrId::Name(USERS.to_owned())] }))?;
    cluster.wait_for("the topic is deleted", |image| image.topics().named(USERS).is_none())?;
    create_compacted_topic(cluster, node, 1, segment_limit)?;
    write(cluster, "key", Some("value"))?;

    let dir = Path::new(DATA_DIR).join("log").join(format!("{USERS}-{PARTITION}"));
    for _ in 0..20 {
        cluster.hosts.advance(Duration::from_secs(1))?;
        let mut sizes = Vec::new();
        cluster.hosts.all[node]
            .machine
            .disk
            .visit_files(&dir, |path, bytes| sizes.push((bytes.len(), path.to_owned())));
        let (size, path) = sizes.into_iter().max().ok_or("the new topic has no files")?;
        if size >= old_value.len() {
            return Err(format!("the deleted topic's log has written {size} bytes to {}", path.display()));
        }
    }
    Ok(())
}

/// Creates the topic, with the node `preferred` as its preferred leader. The setting `segment_limit` closes segments.
fn create_compacted_topic(
    cluster: &mut TestCluster<'_>,
    preferred: usize,
    replication_factor: usize,
    segment_limit: (&str, &str),
) -> Outcome {
    let replicas = (0..replication_factor).map(|step| node_at((preferred + step) % VOTERS)).collect();
    let delete_retention_ms = DELETE_RETENTION.as_millis().to_string();
    let configs = [
        ("cleanup.policy", "compact"),
        ("delete.retention.ms", &delete_retention_ms),
        ("min.cleanable.dirty.ratio", DIRTY_RATIO),
        segment_limit,
    ];
    let topic = NewTopic {
        name: USERS.to_owned(),
        partitions: -1,
        replication_factor: -1,
        assignments: vec![(PARTITION, replicas)],
        configs: configs.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
    };
    cluster.submit(Command::CreateTopics(CreateTopics { topics: vec![topic] }))?;
    cluster.wait_for("the topic exists", |image| image.topics().named(USERS).is_some())
}

fn set_dirty_ratio(cluster: &mut TestCluster<'_>, ratio: &str) -> Outcome {
    let operations = vec![("min.cleanable.dirty.ratio".to_owned(), ConfigOperation::Set(ratio.to_owned()))];
    let change = ConfigAlteration { target: ConfigTarget::Topic(USERS.to_owned()), operations, replace_all: false };
    cluster.submit(Command::AlterConfigs(AlterConfigs { resources: vec![change] }))
}

fn write(cluster: &mut TestCluster<'_>, key: &str, value: Option<&str>) -> Outcome<Offset> {
    let key = Bytes::from(key.to_owned());
    let value = value.map(|value| Bytes::from(value.to_owned()));
    cluster.run_client("write a key", async move |client| {
        let options = ProducerOptions { delivery_timeout: TIMEOUT, request_timeout: TIMEOUT / 6, batch_bytes: 2_000 };
        let producer = Producer::new(&client, options);
        producer.send(&Text::from_static(USERS), PARTITION, Some(key), value).await
    })
}

/// Returns the values that a consumer gets for the deleted key at `offsets`. A tombstone has no value.
fn read_deleted_key(cluster: &mut TestCluster<'_>, offsets: RangeInclusive<Offset>) -> Outcome<Vec<Option<Bytes>>> {
    cluster.run_client("read the compacted topic", async move |client| {
        let partition = TopicPartition::new(&Text::from_static(USERS), PARTITION);
        let mut consumer = Consumer::assign(&client, [(partition, *offsets.start())]);
        let mut values = Vec::new();
        loop {
            let fetched = consumer.next().await?;
            for record in fetched.records {
                if offsets.contains(&record.offset) && record.key.as_deref() == Some(DELETED_KEY.as_bytes()) {
                    values.push(record.value);
                }
            }
            if fetched.next > *offsets.end() {
                return Ok(values);
            }
        }
    })
}
