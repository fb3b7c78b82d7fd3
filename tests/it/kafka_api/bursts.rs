//! Requests that come in one piece: what they append is written together, and nobody can tell but by the clock.

use bytes::Bytes;
use dohle::base::ids::{ProducerEpoch, ProducerId, Uuid};
use dohle::record::compression::Compression;
use dohle::record::{BatchBuilder, Codec};
use dohle::wire::messages::offset_for_leader_epoch::{
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use dohle::wire::messages::produce::ProduceRequest;
use dohle::wire::{ErrorCode, Request};

use super::damage::create;
use super::wire::{Wire, batch, framed, now, produce_request};
use crate::cluster::Cluster;
use crate::health::json_at;

const TOPIC: &str = "bursts";

/// Requests in one piece.
#[derive(Default)]
struct Burst {
    bytes: Vec<u8>,
    sent: i32,
}

impl Burst {
    fn with<R: Request>(mut self, request: &R) -> Self {
        self.sent += 1;
        self.bytes.extend(framed(R::API.entry().versions.last, self.sent, request));
        self
    }

    fn produce(self, topic: Uuid, partition: i32) -> Self {
        self.with(&produce_request(topic, partition, batch(b"in a burst")))
    }

    /// The same without an answer, of no batch if it is to fail.
    fn unacknowledged(self, topic: Uuid, partition: i32, is_sound: bool) -> Self {
        let records = if is_sound { batch(b"in a burst") } else { b"no batch".as_slice().into() };
        self.with(&ProduceRequest { acks: 0, ..produce_request(topic, partition, records) })
    }
}

/// Where the log of partition 0 ends, which is answered at once.
fn asked() -> OffsetForLeaderEpochRequest {
    let partition = OffsetForLeaderPartition { current_leader_epoch: -1, ..Default::default() };
    let topic = OffsetForLeaderTopic { topic: TOPIC.into(), partitions: vec![partition], ..Default::default() };
    OffsetForLeaderEpochRequest { replica_id: -1, topics: vec![topic], ..Default::default() }
}

fn end(response: &OffsetForLeaderEpochResponse) -> i64 {
    response.topics[0].partitions[0].end_offset
}

/// The answer to the request of this number.
fn answer<R: Request>(wire: &mut Wire, number: i32) -> R::Response {
    wire.answer_to::<R>(R::API.entry().versions.last, number)
}

fn produced(wire: &mut Wire, number: i32) -> Result<i64, ErrorCode> {
    let response = answer::<ProduceRequest>(wire, number);
    let partition = &response.responses[0].partition_responses[0];
    if partition.error_code.is_error() { Err(partition.error_code) } else { Ok(partition.base_offset) }
}

#[test]
fn what_is_asked_between_two_appends_sees_the_first_and_not_the_second() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = Wire::to(&cluster.bootstrap());
    let topic = create(&mut wire, TOPIC, 2);
    let burst = Burst::default().produce(topic, 0).produce(topic, 1).produce(topic, 0).produce(Uuid([9; 16]), 0);
    let burst = burst.with(&asked()).produce(topic, 0).with(&asked());
    wire.send_bytes(&burst.bytes).unwrap();
    assert_eq!([1, 2, 3].map(|number| produced(&mut wire, number)), [Ok(0), Ok(0), Ok(1)]);
    assert_eq!(produced(&mut wire, 4), Err(ErrorCode::UnknownTopicId), "which is nobody else's concern");
    assert_eq!(end(&answer::<OffsetForLeaderEpochRequest>(&mut wire, 5)), 2);
    assert_eq!(produced(&mut wire, 6), Ok(2));
    assert_eq!(end(&answer::<OffsetForLeaderEpochRequest>(&mut wire, 7)), 3);
}

/// A batch of an idempotent producer with one record that is large until it is compressed: a worker has to open it.
fn large(producer: i64, sequence: i32) -> Bytes {
    numbered(producer, sequence, &b"the jackdaw is the bird on the sign ".repeat(100_000))
}

fn numbered(producer: i64, sequence: i32, value: &[u8]) -> Bytes {
    let batch = BatchBuilder::idempotent(ProducerId(producer), ProducerEpoch(0), sequence);
    let batch = batch.record(now(), None, Some(value), &[]).build();
    let packed = batch.repacked(Compression::of(Codec::Zstd), usize::MAX).unwrap();
    packed.parts().map(|part| &part[..]).concat().into()
}

#[test]
fn pipelined_batches_of_a_producer_are_appended_in_order_also_if_a_worker_opens_the_first() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = Wire::to(&cluster.bootstrap());
    let topic = create(&mut wire, TOPIC, 1);
    let produce = |burst: Burst, batch| burst.with(&produce_request(topic, 0, batch));
    for round in 0..20 {
        let mut burst = produce(Burst::default(), large(round, 0));
        burst = produce(burst, numbered(round, 1, b"small")).with(&asked());
        burst = (2..5).fold(burst, |burst, sequence| produce(burst, numbered(round, sequence, b"small")));
        wire.send_bytes(&burst.bytes).unwrap();
        let first = 5 * round;
        assert_eq!([1, 2].map(|number| produced(&mut wire, number)), [Ok(first), Ok(first + 1)]);
        assert_eq!(end(&answer::<OffsetForLeaderEpochRequest>(&mut wire, 3)), first + 2);
        assert_eq!([4, 5, 6].map(|number| produced(&mut wire, number)), [2, 3, 4].map(|nth| Ok(first + nth)));
    }
}

#[test]
fn what_a_worker_opens_is_appended_although_its_client_says_goodbye_or_something_senseless() {
    let mut cluster = Cluster::start(1, &[]);
    let mut other = Wire::to(&cluster.bootstrap());
    let topic = create(&mut other, TOPIC, 1);
    for (producer, last) in [(0, &[][..]), (1, &[0, 0, 0, 4, 0x7f, 0xff, 0, 0])] {
        let before = end(&other.ask_newest(&asked()));
        let mut wire = Wire::to(&cluster.bootstrap());
        let request = ProduceRequest { acks: 0, ..produce_request(topic, 0, large(producer, 0)) };
        let burst = Burst::default().with(&request).unacknowledged(topic, 0, true);
        wire.send_bytes(&[&burst.bytes, last].concat()).unwrap();
        drop(wire);
        cluster.until("both are appended", || end(&other.ask_newest(&asked())) - before == 2);
    }
}

#[test]
fn what_comes_before_something_senseless_happens_all_the_same() {
    let cluster = Cluster::start(1, &[]);
    let mut other = Wire::to(&cluster.bootstrap());
    let topic = create(&mut other, TOPIC, 1);
    let two = || Burst::default().unacknowledged(topic, 0, true).unacknowledged(topic, 0, true);
    let (no_batch, mut no_api, mut no_body) = (two().unacknowledged(topic, 0, false), two(), two());
    no_api.bytes.extend([0, 0, 0, 4, 0x7f, 0xff, 0, 0]);
    let broken = Burst::default().produce(topic, 0).bytes;
    no_body.bytes.extend_from_slice(&[&[0, 0, 0, 20], &broken[4..24]].concat());
    for burst in [no_batch, no_api, no_body] {
        let before = end(&other.ask_newest(&asked()));
        let mut wire = Wire::to(&cluster.bootstrap());
        wire.send_bytes(&burst.bytes).unwrap();
        assert_eq!(wire.receive(), None, "there is no other way to tell");
        assert_eq!(end(&other.ask_newest(&asked())) - before, 2);
    }
}

/// Has producer 7 send a batch to the topic, by its name.
fn send(wire: &mut Wire, sequence: i32) -> ErrorCode {
    let mut request = produce_request(Uuid::ZERO, 0, numbered(7, sequence, b"small"));
    request.topic_data[0].name = TOPIC.into();
    wire.ask(12, &request).responses[0].partition_responses[0].error_code
}

#[test]
fn second_batch_of_a_producer_does_not_overtake_a_first_that_was_refused() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = Wire::to(&cluster.bootstrap());
    assert_eq!(send(&mut wire, 0), ErrorCode::UnknownTopicOrPartition);
    create(&mut wire, TOPIC, 1);
    assert_eq!(send(&mut wire, 1), ErrorCode::NotLeaderOrFollower);
    assert_eq!([0, 1].map(|sequence| send(&mut wire, sequence)), [ErrorCode::None; 2]);
    assert_eq!(send(&mut wire, 5), ErrorCode::OutOfOrderSequenceNumber, "no refusal has made this gap");
}

#[test]
fn sequence_older_than_the_last_five_batches_is_out_of_order() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = Wire::to(&cluster.bootstrap());
    create(&mut wire, TOPIC, 1);
    (0..10).for_each(|sequence| assert_eq!(send(&mut wire, sequence), ErrorCode::None));
    assert_eq!(send(&mut wire, 5), ErrorCode::None, "a retry of one of the last five batches");
    assert_eq!(send(&mut wire, 4), ErrorCode::OutOfOrderSequenceNumber);
}

#[test]
fn batch_behind_a_refused_one_is_not_called_out_of_order() {
    let mut cluster = Cluster::start(3, &["min.insync.replicas=3"]);
    super::create(&mut Wire::to(cluster.kafka(1)), vec![super::topic(TOPIC, 1, 3)], false);
    let partition = |admin: &str| json_at(admin, "topic describe bursts")["partitions"][0].take();
    let leader = partition(cluster.admin(1))["leader"].as_u64().unwrap() as usize;
    let (admin, follower) = (cluster.admin(leader).to_owned(), leader % 3 + 1);
    let in_sync = || partition(&admin)["isr"].as_array().map(Vec::len);
    cluster.until("the leader knows the topic", || in_sync() == Some(3));
    let mut wire = Wire::to(cluster.kafka(leader));
    assert_eq!(send(&mut wire, 0), ErrorCode::None);
    cluster.kill(follower);
    cluster.until("a follower is missed", || in_sync() == Some(2));
    assert_eq!(send(&mut wire, 1), ErrorCode::NotEnoughReplicas);
    cluster.restart(follower);
    cluster.until("it is back", || in_sync() == Some(3));
    assert_eq!(send(&mut wire, 2), ErrorCode::NotLeaderOrFollower);
    // The gap may be closed on another connection, too.
    assert_eq!([send(&mut Wire::to(cluster.kafka(leader)), 1), send(&mut wire, 2)], [ErrorCode::None; 2]);
}
