//! Tests with real, unmodified Kafka clients and tools, and helpers shared by those tests.
//!
//! - `librdkafka.rs`, `languages.rs`: basic client scenarios against one node.
//! - `failover.rs`, `groups.rs`, `transactions.rs`, `exactly_once.rs`: clients while three nodes are killed in turn.
//! - `hanging_transactions.rs`, `topic_restore.rs`: transactions and topics after accidents.
//! - `adopted_coordinator.rs`: transactions after the adoption of a clone's logs.
//! - `older_protocol.rs`: a cluster that accepts only transaction version 2.
//! - `disks.rs`, `file_systems.rs`, `recovery.rs`: failed and full disks, other file systems, and crash recovery.
//! - `disk_commands.rs`: balancing, draining and removing disks.
//! - `storage_faults.rs`: elections and repairs after lost writes, damaged segments and hung disks.
//! - `reassignments.rs`, `upgrades.rs`, `group_commands.rs`: moving partitions, rolling upgrades and `dohle group`.
//! - `releases.rs`: the archived files of every release.
//! - `readmission.rs`: a removed node that starts again.
//! - `rollouts.rs`: `/readyz?caught-up`, `dohle node can-stop --wait` and `dohle cluster resize`.
//! - `findings.rs`: what `dohle status` finds in a broken cluster, and the commands that it suggests.
//! - `tools.rs`, `logs.rs`: Kafka's command-line tools and kcat, also used to verify deletion and compaction.
//! - `connect.rs`, `migration.rs`: Kafka Connect, and copying from Kafka with MirrorMaker.
//! - `mirroring/`: `dohle mirror` with Dohle, Kafka and a faulty source, and the adoption of Kafka's directories.
//! - `tiering/`: tiered storage, with a directory or an S3 server as the store.
//! - `security.rs`: every client over TLS and SASL, and Kafka's tools for users, ACLs and quotas.
//! - `share_groups.rs`: Kafka's share consumer and its tools for share groups.
//! - `streams_application.rs`: Kafka Streams in a streams group, and Kafka's tools for such groups.
//! - `console.rs`: the web console in a browser.
//! - `tour.rs`: the commands shown in the README and the getting-started page.
//! - `first_programs.rs`: the Java, Python and Go programs and test suites shown in the documents.
//! - `load.rs`, `checker.rs`: the load generator, and the check of acked records against consumed records.

mod adopted_coordinator;
mod checker;
mod connect;
mod console;
mod disk_commands;
mod disks;
mod exactly_once;
mod failover;
mod file_systems;
pub mod findings;
mod first_programs;
mod follower_fetch;
mod group_commands;
mod group_findings;
mod groups;
mod hanging_transactions;
mod languages;
mod librdkafka;
mod load;
mod logs;
mod migration;
mod mirroring;
mod older_protocol;
mod readmission;
mod reassignments;
mod records;
mod recovery;
mod releases;
mod rollouts;
mod security;
mod share_groups;
mod storage_faults;
mod streams_application;
mod tiering;
pub mod tools;
mod topic_replacement;
mod topic_restore;
mod tour;
mod transactions;
mod upgrades;

use std::time::Duration;

use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication, TopicResult};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::message::{BorrowedMessage, Message};
use rdkafka::metadata::Metadata;
use rdkafka::producer::{Producer, ProducerContext};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};

use crate::process::{TIMEOUT, eventually, wait_for_count};
use checker::Record;

/// Creates a topic with the admin client. `shape` is the partition count and the replication factor.
fn create_topic(client: &ClientConfig, topic: &str, shape: (i32, i32), settings: &[(&'static str, &'static str)]) {
    let (partitions, replicas) = shape;
    let mut new = NewTopic::new(topic, partitions, TopicReplication::Fixed(replicas));
    for (key, value) in settings {
        new = new.set(key, value);
    }
    assert_eq!(try_create_topic(client, &new), Ok(topic.to_owned()));
}

/// Sends a CreateTopics request and returns the result.
fn try_create_topic(client: &ClientConfig, new: &NewTopic<'_>) -> TopicResult {
    run_admin(|options| {
        let client: AdminClient<DefaultClientContext> = client.create().unwrap();
        async move { client.create_topics([new], &options).await }
    })
}

fn delete_topic(client: &ClientConfig, topic: &str) -> TopicResult {
    run_admin(|options| {
        let client: AdminClient<DefaultClientContext> = client.create().unwrap();
        async move { client.delete_topics(&[topic], &options).await }
    })
}

/// Runs an admin request for a single topic and returns its result.
fn run_admin<F>(request: impl FnOnce(AdminOptions) -> F) -> TopicResult
where
    F: Future<Output = KafkaResult<Vec<TopicResult>>>,
{
    let options = AdminOptions::new().request_timeout(Some(TIMEOUT)).operation_timeout(Some(TIMEOUT));
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let mut results = runtime.block_on(request(options)).unwrap();
    assert_eq!(results.len(), 1);
    results.remove(0)
}

/// Waits until the producer knows the outcome of every record.
#[track_caller]
fn flush<C: ProducerContext>(producer: &impl Producer<C>) {
    let in_flight = || usize::try_from(producer.in_flight_count()).unwrap();
    let total = in_flight() + 1;
    wait_for_count("the producer is flushed", total, || match producer.flush(Duration::from_secs(1)) {
        Ok(()) => total,
        Err(_) => total.saturating_sub(in_flight() + 1),
    });
}

/// Returns a client for metadata and offset queries. It never fetches, so no query waits behind a long poll.
fn observer(client: &ClientConfig) -> BaseConsumer {
    let mut config = client.clone();
    config.set("enable.sparse.connections", "false").set("reconnect.backoff.max.ms", "200").create().unwrap()
}

/// Returns a consumer that is manually assigned all partitions of a topic, starting at the beginning.
fn consumer(client: &ClientConfig, topic: &str) -> BaseConsumer {
    consumer_of_all(client, &[topic])
}

fn consumer_of_all(client: &ClientConfig, topics: &[&str]) -> BaseConsumer {
    let mut config = client.clone();
    // librdkafka requires a group id even for manual assignment.
    config.set("group.id", "by hand").set("enable.auto.commit", "false").set("auto.offset.reset", "error");
    let consumer: BaseConsumer = config.create().unwrap();
    let mut assigned = TopicPartitionList::new();
    for topic in topics {
        for partition in partitions(&consumer, topic) {
            assigned.add_partition_offset(topic, partition, Offset::Beginning).unwrap();
        }
    }
    consumer.assign(&assigned).unwrap();
    consumer
}

/// Returns a topic's metadata, retrying until the broker knows the topic. Each attempt has a short timeout, because
/// librdkafka holds a request for a dead broker until that broker returns.
fn metadata(consumer: &BaseConsumer, topic: &str) -> Metadata {
    eventually(&format!("{topic} has partitions"), || {
        let metadata = consumer.fetch_metadata(Some(topic), Duration::from_secs(2))?;
        match metadata.topics()[0].partitions() {
            [] => Err(KafkaError::MetadataFetch(RDKafkaErrorCode::UnknownTopicOrPartition)),
            _ => Ok(metadata),
        }
    })
}

fn partitions(consumer: &BaseConsumer, topic: &str) -> Vec<i32> {
    metadata(consumer, topic).topics()[0].partitions().iter().map(|partition| partition.id()).collect()
}

/// Returns the number of records in a topic, computed from the partition watermarks.
fn count_records(consumer: &BaseConsumer, topic: &str) -> usize {
    eventually(&format!("{topic} is counted"), || try_count(Duration::from_secs(5), consumer, topic))
}

/// Tries once to count a topic's records. Times out if librdkafka still treats a dead broker as the leader.
fn try_count(timeout: Duration, consumer: &BaseConsumer, topic: &str) -> KafkaResult<usize> {
    let count = |partition| {
        let (start, end) = consumer.fetch_watermarks(topic, partition, timeout)?;
        Ok(usize::try_from(end - start).unwrap())
    };
    partitions(consumer, topic).into_iter().map(count).sum()
}

/// Returns the number in a message's payload together with its partition and offset.
fn to_record(message: &BorrowedMessage<'_>) -> Record {
    let number = std::str::from_utf8(message.payload().unwrap()).unwrap().trim_end().parse().unwrap();
    Record { number, partition: message.partition(), offset: message.offset() }
}
