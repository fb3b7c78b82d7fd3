//! Tests the client against mock brokers with scripted failures, using paused time.

pub(crate) mod broker;

use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use super::{
    ClientError, Consumer, Delivery, KafkaCluster, Producer, ProducerOptions, ReadOptions, StartPosition,
    TopicPartition, TopicReader,
};
use crate::base::ids::{Offset, PartitionIndex};
use crate::kafka_wire::{ErrorCode, Text};
use broker::{MockBrokers, ProduceAction, TOPIC};

const FIRST: PartitionIndex = PartitionIndex(0);

pub(crate) fn cluster(brokers: &MockBrokers) -> KafkaCluster {
    KafkaCluster::new(brokers.runtime(), vec!["b1:9092".to_owned(), "b2:9092".to_owned()], "story")
}

fn producer(brokers: &MockBrokers) -> Producer {
    let options = ProducerOptions { delivery_timeout: Duration::from_secs(30), ..Default::default() };
    Producer::new(&cluster(brokers), options)
}

fn send(producer: &Producer, value: &str) -> Delivery {
    producer.send(&TOPIC, FIRST, None, Some(Bytes::copy_from_slice(value.as_bytes())))
}

/// Sends each record in a separate request, without waiting for the responses.
async fn send_separately(producer: &Producer, brokers: &MockBrokers, values: &[&str]) -> Vec<Delivery> {
    let mut deliveries = Vec::new();
    for value in values {
        let before = brokers.produce_requests().len();
        deliveries.push(send(producer, value));
        brokers.wait_until(|| brokers.produce_requests().len() > before).await;
    }
    deliveries
}

async fn offsets(deliveries: Vec<Delivery>) -> Vec<i64> {
    let mut offsets = Vec::new();
    for delivery in deliveries {
        offsets.push(delivery.await.expect("the record should be delivered").0);
    }
    offsets
}

/// Returns a producer that has already written one record, so that the leader knows its sequence number.
async fn known_producer(brokers: &MockBrokers) -> Producer {
    let producer = producer(brokers);
    assert_eq!(send(&producer, "hello").await, Ok(Offset(0)));
    producer
}

#[tokio::test(start_paused = true)]
async fn records_sent_together_share_a_batch() {
    let brokers = MockBrokers::new();
    let producer = producer(&brokers);
    let deliveries = ["a", "b", "c"].map(|value| send(&producer, value));
    assert_eq!(offsets(deliveries.into()).await, [0, 1, 2]);
    assert_eq!(brokers.log(), ["a", "b", "c"]);
    assert_eq!(brokers.produce_requests(), [(1, 0, 0, 3)], "broker 1, epoch 0, sequence 0, three records");
}

#[tokio::test(start_paused = true)]
async fn lost_response_is_retried_with_the_same_sequence() {
    let brokers = MockBrokers::new();
    let producer = known_producer(&brokers).await;
    brokers.script([ProduceAction::DropResponse]);
    assert_eq!(send(&producer, "once").await, Ok(Offset(1)));
    assert_eq!(brokers.log(), ["hello", "once"]);
    assert_eq!(brokers.produce_requests()[1..], [(1, 0, 1, 1), (1, 0, 1, 1)]);
}

#[tokio::test(start_paused = true)]
async fn retries_preserve_batch_order() {
    let brokers = MockBrokers::new();
    let producer = known_producer(&brokers).await;
    brokers.hold_responses();
    brokers.script([ProduceAction::Reject(ErrorCode::NotEnoughReplicas)]);
    let deliveries = send_separately(&producer, &brokers, &["a", "b", "c"]).await;
    brokers.release_responses();
    assert_eq!(offsets(deliveries).await, [1, 2, 3]);
    assert_eq!(brokers.log(), ["hello", "a", "b", "c"]);
    let sequences: Vec<i32> = brokers.produce_requests()[1..].iter().map(|request| request.2).collect();
    let expected = [1, 2, 3, 1, 2, 3];
    assert_eq!(sequences, expected, "b and c should be resent, because they were out of order while a was missing");
}

#[tokio::test(start_paused = true)]
async fn pipelined_batch_is_not_duplicated_after_a_lost_response() {
    let brokers = MockBrokers::new();
    let producer = known_producer(&brokers).await;
    brokers.hold_responses();
    brokers.script([ProduceAction::Write, ProduceAction::DropResponse]);
    let deliveries = send_separately(&producer, &brokers, &["a", "b"]).await;
    brokers.release_responses();
    assert_eq!(offsets(deliveries).await, [1, 2]);
    assert_eq!(brokers.log(), ["hello", "a", "b"]);
}

#[tokio::test(start_paused = true)]
async fn second_batch_waits_until_the_first_is_acknowledged() {
    let brokers = MockBrokers::new();
    let producer = producer(&brokers);
    brokers.hold_responses();
    brokers.script([ProduceAction::Reject(ErrorCode::NotLeaderOrFollower)]);
    let mut deliveries = send_separately(&producer, &brokers, &["a"]).await;
    deliveries.push(send(&producer, "b"));
    brokers.release_responses();
    assert_eq!(offsets(deliveries).await, [0, 1]);
    assert_eq!(brokers.log(), ["a", "b"]);
    assert_eq!(brokers.produce_requests()[..2], [(1, 0, 0, 1), (1, 0, 0, 1)], "b should wait until a is written");
}

#[tokio::test(start_paused = true)]
async fn producer_follows_a_leader_hint() {
    let brokers = MockBrokers::new();
    let producer = known_producer(&brokers).await;
    let before = brokers.metadata_requests();
    brokers.script([ProduceAction::MoveLeader(2)]);
    assert_eq!(send(&producer, "moved").await, Ok(Offset(1)));
    assert_eq!(brokers.log(), ["hello", "moved"]);
    let requests = brokers.produce_requests();
    assert_eq!(requests[1..], [(1, 0, 1, 1), (2, 0, 1, 1)]);
    assert!(brokers.metadata_requests() <= before + 1, "the hint should suffice, with at most one refresh");
}

#[tokio::test(start_paused = true)]
async fn producer_finds_the_new_leader_after_a_broker_stops() {
    let brokers = MockBrokers::new();
    let producer = known_producer(&brokers).await;
    brokers.hold_responses();
    let deliveries = send_separately(&producer, &brokers, &["a", "b"]).await;
    brokers.stop(1);
    brokers.release_responses();
    brokers.wait_until(|| brokers.metadata_requests() > 3).await;
    brokers.set_leader(2);
    assert_eq!(offsets(deliveries).await, [1, 2]);
    assert_eq!(brokers.log(), ["hello", "a", "b"]);
}

#[tokio::test(start_paused = true)]
async fn producer_switches_from_an_unresponsive_leader_to_the_new_one() {
    let brokers = MockBrokers::new();
    let producer = known_producer(&brokers).await;
    brokers.script([ProduceAction::Hang]);
    let start = tokio::time::Instant::now();
    let delivery = send(&producer, "patient");
    brokers.wait_until(|| brokers.produce_requests().len() == 2).await;
    brokers.set_leader(2);
    assert_eq!(delivery.await, Ok(Offset(1)));
    assert!(
        start.elapsed() < Duration::from_secs(2),
        "took {:?}, so the producer probably waited for the request timeout",
        start.elapsed()
    );
}

#[tokio::test(start_paused = true)]
async fn failed_batch_bumps_the_epoch_and_resets_the_sequence() {
    let brokers = MockBrokers::new();
    let producer = known_producer(&brokers).await;
    brokers.script([ProduceAction::Reject(ErrorCode::MessageTooLarge)]);
    let error = send(&producer, "large").await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::MessageTooLarge));
    assert_eq!(send(&producer, "after").await, Ok(Offset(1)));
    assert_eq!(brokers.log(), ["hello", "after"]);
    assert_eq!(brokers.produce_requests()[1..], [(1, 0, 1, 1), (1, 1, 0, 1)]);
}

#[tokio::test(start_paused = true)]
async fn undeliverable_record_expires_with_the_last_error() {
    let brokers = MockBrokers::new();
    let producer = known_producer(&brokers).await;
    brokers.stop(1);
    brokers.stop(2);
    let start = tokio::time::Instant::now();
    let ClientError::Expired { last } = send(&producer, "late").await.unwrap_err() else {
        panic!("the record should expire while all brokers are down");
    };
    assert!(matches!(*last, ClientError::Disconnected { .. } | ClientError::Unreachable { .. }), "{last}");
    assert!((29..35).contains(&start.elapsed().as_secs()), "expected expiry after 30 s, took {:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn consumer_continues_at_the_new_leader() {
    let brokers = MockBrokers::new();
    let producer = known_producer(&brokers).await;
    let partition = TopicPartition::new(&TOPIC, FIRST);
    let mut consumer = Consumer::assign(&cluster(&brokers), [(partition, Offset(0))]);
    let mut read = Vec::new();
    for value in ["a", "b", "c"] {
        send(&producer, value).await.expect("the partition should have a leader");
        while read.last().is_none_or(|last| last != value) {
            let fetched = consumer.next().await.expect("the fetch should succeed");
            read.extend(fetched.records.into_iter().map(|record| text(record.value.as_ref())));
        }
        brokers.set_leader(if value == "a" { 2 } else { 1 });
    }
    assert_eq!(read, ["hello", "a", "b", "c"]);
}

#[tokio::test(start_paused = true)]
async fn consumer_reports_an_out_of_range_offset() {
    let brokers = MockBrokers::new();
    let partition = TopicPartition::new(&TOPIC, FIRST);
    let mut consumer = Consumer::assign(&cluster(&brokers), [(partition, Offset(7))]);
    assert_eq!(consumer.next().await.unwrap_err().code(), Some(ErrorCode::OffsetOutOfRange));
    assert_eq!(consumer.next().await, Err(ClientError::Closed));
}

#[tokio::test(start_paused = true)]
async fn consumer_starts_with_the_partitions_that_a_full_response_has_left_out() {
    let brokers = MockBrokers::new();
    let _producer = known_producer(&brokers).await;
    brokers.set_partition_count(3);
    let start = |index| (TopicPartition::new(&TOPIC, PartitionIndex(index)), Offset(0));
    let mut consumer = Consumer::assign(&cluster(&brokers), (0..3).map(start));
    for index in 0..3 {
        let fetched = timeout(Duration::from_secs(10), consumer.next()).await.expect("no partition should starve");
        assert_eq!(fetched.unwrap().partition.index, PartitionIndex(index));
    }
}

fn text(value: Option<&Bytes>) -> String {
    let value = value.expect("every record should have a value");
    Text::try_from(value.clone()).expect("values should be UTF-8").to_string()
}

#[tokio::test(start_paused = true)]
async fn reader_does_not_continue_in_a_topic_that_has_replaced_its_own() {
    // The reader's position, which is 2, is beyond the end of the shorter topic, and within the longer one.
    for batches in [1, 3] {
        let brokers = MockBrokers::new();
        let producer = known_producer(&brokers).await;
        send(&producer, "second").await.unwrap();
        let options = ReadOptions {
            topic: TOPIC,
            partitions: Vec::new(),
            start: StartPosition::BeforeEnd(0),
            group: None,
            commits_start: false,
            follow: true,
            is_read_committed: false,
            max_records: None,
            auto_create: false,
        };
        let mut reader = Box::pin(TopicReader::open(&cluster(&brokers), options)).await.unwrap();
        let mut next = Box::pin(reader.next());
        assert!(timeout(Duration::from_millis(100), &mut next).await.is_err(), "the reader should wait at the end");

        brokers.replace_topic(batches);
        let error = next.await.err().expect("the reader should return no record of the new topic");
        assert_eq!(error.to_string(), "topic orders was replaced by another topic with the same name");
        assert_eq!(reader.commit().await, Err(error), "a commit would set the group's offset in the new topic");
    }
}

#[tokio::test(start_paused = true)]
async fn only_all_brokers_together_can_lower_a_cached_epoch() {
    let brokers = MockBrokers::new();
    let cluster = cluster(&brokers);
    let topics = [TOPIC];
    let cached_epoch = || cluster.leader(&TopicPartition::new(&topics[0], FIRST)).unwrap().epoch.0;
    brokers.set_epoch(7);
    cluster.refresh(&topics).await.unwrap();
    brokers.set_epoch(5);
    cluster.refresh(&topics).await.unwrap();
    assert_eq!(cached_epoch(), 7);

    assert_eq!(cluster.reload(&topics).await.unwrap().len(), 2);
    assert_eq!(cached_epoch(), 5);

    brokers.set_epoch(3);
    brokers.stop(2);
    assert!(cluster.reload(&topics).await.is_err());
    assert_eq!(cached_epoch(), 5);
}

#[tokio::test(start_paused = true)]
async fn callers_with_a_short_timeout_get_past_an_unreachable_broker() {
    let brokers = MockBrokers::new();
    let cluster = cluster(&brokers);
    let topics = [TOPIC];
    let refresh = || timeout(Duration::from_millis(200), cluster.refresh(&topics));
    brokers.cut_off(1);

    // If each of these calls switched to the next broker, the client would be back at the first.
    let (first, second) = tokio::join!(refresh(), refresh());
    assert!(first.is_err() && second.is_err());
    refresh().await.expect("the next call should go to the other broker").unwrap();
}
