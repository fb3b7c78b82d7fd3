//! Real clients, unmodified: what they are told, what they read back, what they print.
//!
//! `librdkafka.rs` talks to one node; in `failover.rs` the producers of `load.rs` talk to three that are killed by
//! turns, and so do the consumers of `groups.rs` and the transactions of `transactions.rs`, those of other clients in
//! `exactly_once.rs`; `group_commands.rs` asks our own commands about a group; `disks.rs` takes a disk from one or
//! fills it, `file_systems.rs` has nodes keep their files elsewhere, and `recovery.rs` kills one that has much to
//! recover; `reassignments.rs` moves partitions about; `tools.rs` runs the programs that come with Kafka, and kcat,
//! `logs.rs` has them judge what is deleted and compacted; `connect.rs` runs Kafka Connect, and `migration.rs` has it
//! move a topic here; `languages.rs` runs stories in other languages; `tour.rs` pastes what the README shows.
//! `upgrades.rs` goes from one release to the next. `checker.rs` judges what was acked against what is found.

mod checker;
mod connect;
mod disks;
mod exactly_once;
mod failover;
mod file_systems;
mod group_commands;
mod groups;
mod languages;
mod librdkafka;
mod load;
mod logs;
mod migration;
mod reassignments;
mod recovery;
mod tools;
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

/// Creates a topic as its owner would.
fn create_topic(client: &ClientConfig, topic: &str, shape: (i32, i32), settings: &[(&'static str, &'static str)]) {
    let (partitions, replicas) = shape;
    let mut new = NewTopic::new(topic, partitions, TopicReplication::Fixed(replicas));
    for (key, value) in settings {
        new = new.set(key, value);
    }
    assert_eq!(ask_for_topic(client, &new), Ok(topic.to_owned()));
}

/// Asks for a topic and says what was answered.
fn ask_for_topic(client: &ClientConfig, new: &NewTopic<'_>) -> TopicResult {
    admin(|options| {
        let client: AdminClient<DefaultClientContext> = client.create().unwrap();
        async move { client.create_topics([new], &options).await }
    })
}

fn delete_topic(client: &ClientConfig, topic: &str) -> TopicResult {
    admin(|options| {
        let client: AdminClient<DefaultClientContext> = client.create().unwrap();
        async move { client.delete_topics(&[topic], &options).await }
    })
}

/// Runs one admin request that is about one topic.
fn admin<F>(request: impl FnOnce(AdminOptions) -> F) -> TopicResult
where
    F: Future<Output = KafkaResult<Vec<TopicResult>>>,
{
    let options = AdminOptions::new().request_timeout(Some(TIMEOUT)).operation_timeout(Some(TIMEOUT));
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let mut answers = runtime.block_on(request(options)).unwrap();
    assert_eq!(answers.len(), 1);
    answers.remove(0)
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

/// A client that only asks. A consumer's questions would each wait behind a fetch, for half a second.
fn observer(client: &ClientConfig) -> BaseConsumer {
    let mut config = client.clone();
    config.set("enable.sparse.connections", "false").set("reconnect.backoff.max.ms", "200").create().unwrap()
}

/// A consumer of every partition of a topic from its beginning, without a group's help.
fn consumer(client: &ClientConfig, topic: &str) -> BaseConsumer {
    consumer_of_all(client, &[topic])
}

fn consumer_of_all(client: &ClientConfig, topics: &[&str]) -> BaseConsumer {
    let mut config = client.clone();
    // librdkafka wants a group's name even from those who assign by hand.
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

/// What is told of a topic, once the broker that is asked has heard of it. Attempts are short: librdkafka keeps a
/// request for a broker that has just died until that is back.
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

/// How many records the brokers say there are in a topic.
fn count(consumer: &BaseConsumer, topic: &str) -> usize {
    eventually(&format!("{topic} is counted"), || count_within(Duration::from_secs(5), consumer, topic))
}

/// One attempt at that. librdkafka asks the leader that it knows, and hears nothing of one that has died.
fn count_within(patience: Duration, consumer: &BaseConsumer, topic: &str) -> KafkaResult<usize> {
    let count = |partition| {
        let (start, end) = consumer.fetch_watermarks(topic, partition, patience)?;
        Ok(usize::try_from(end - start).unwrap())
    };
    partitions(consumer, topic).into_iter().map(count).sum()
}

/// What a record says of itself, and where it is.
fn numbered(message: &BorrowedMessage<'_>) -> Record {
    let number = std::str::from_utf8(message.payload().unwrap()).unwrap().trim_end().parse().unwrap();
    Record { number, partition: message.partition(), offset: message.offset() }
}
