//! A scenario in which a replica is away for longer than a compacted topic keeps its tombstones.

use std::time::Duration;

use bytes::Bytes;
use dohle::base::ids::{Offset, PartitionIndex};
use dohle::client::{Consumer, Producer, ProducerOptions, TopicPartition};
use dohle::controller::{Command, CreateTopics, ElectLeaders, ElectionKind, NewTopic};
use dohle::kafka_wire::Text;
use dohle::metadata::Image;

use super::start_and_fill;
use super::test_cluster::{Outcome, TIMEOUT, TestCluster, VOTERS};
use crate::hosts::node_at;

const USERS: &str = "users";
const PARTITION: PartitionIndex = PartitionIndex(0);
const DELETED_KEY: &str = "deleted";

/// Longer than the cleaner sleeps between two runs.
const CLEANER_INTERVAL: Duration = Duration::from_secs(16);

/// A replica has a key, and is down when the key is deleted. It must still find the tombstone when it returns, because
/// it would otherwise serve the key for ever.
pub fn key_is_deleted_while_a_replica_is_away(cluster: &mut TestCluster<'_>) -> Outcome {
    start_and_fill(cluster, 3)?;
    let absent = cluster.random_below(VOTERS);
    create_compacted_topic(cluster, absent)?;
    write(cluster, DELETED_KEY, Some("value"))?;
    cluster.hosts.advance(Duration::from_secs(1))?;
    cluster.hosts.kill(absent);
    cluster.wait_for("the replica is fenced", |image| !image.nodes().is_active(node_at(absent)))?;

    // Each record closes a segment. The cleaner needs one run to date a tombstone, and another to remove it.
    let mut last = write(cluster, DELETED_KEY, None)?;
    for _ in 0..4 {
        cluster.hosts.advance(CLEANER_INTERVAL)?;
        last = write(cluster, "other", Some("value"))?;
    }

    cluster.start(absent);
    cluster.wait_until_healthy()?;
    cluster.submit(Command::ElectLeaders(ElectLeaders { kind: ElectionKind::Preferred, partitions: None }))?;
    let leader = |image: &Image| image.topics().named(USERS)?.partition(PARTITION)?.state.leader;
    cluster.wait_for("the replica that was away leads", |image| leader(image) == Some(node_at(absent)))?;
    match read_deleted_key(cluster, last)? {
        Some(_) => Err("a replica serves a key that was deleted while it was away".to_owned()),
        None => Ok(()),
    }
}

/// Creates the topic, with the node `preferred` as its preferred leader.
fn create_compacted_topic(cluster: &mut TestCluster<'_>, preferred: usize) -> Outcome {
    let replicas = (0..VOTERS).map(|step| node_at((preferred + step) % VOTERS)).collect();
    let configs = [
        ("cleanup.policy", "compact"),
        ("delete.retention.ms", "1000"),
        ("min.cleanable.dirty.ratio", "0.01"),
        ("segment.ms", "1000"),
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

fn write(cluster: &mut TestCluster<'_>, key: &'static str, value: Option<&'static str>) -> Outcome<Offset> {
    cluster.run_client("write a key", async move |client| {
        let options = ProducerOptions { delivery_timeout: TIMEOUT, request_timeout: TIMEOUT / 6, batch_bytes: 2_000 };
        let producer = Producer::new(&client, options);
        producer.send(&Text::from_static(USERS), PARTITION, Some(Bytes::from(key)), value.map(Bytes::from)).await
    })
}

/// Returns the value that a consumer has for the deleted key once it has read the record at offset `last`.
fn read_deleted_key(cluster: &mut TestCluster<'_>, last: Offset) -> Outcome<Option<Bytes>> {
    cluster.run_client("read the compacted topic", async move |client| {
        let partition = TopicPartition::new(&Text::from_static(USERS), PARTITION);
        let mut consumer = Consumer::assign(&client, [(partition, Offset(0))]);
        let mut value = None;
        loop {
            let fetched = consumer.next().await?;
            for record in fetched.records {
                if record.key.as_deref() == Some(DELETED_KEY.as_bytes()) {
                    value = record.value;
                }
            }
            if fetched.next > last {
                return Ok(value);
            }
        }
    })
}
