//! Tests of pipelined requests that arrive in one socket read. The broker combines their batches into one write, but
//! each request must get the same result as if it had been handled separately.

use bytes::Bytes;
use dohle::base::ids::{ProducerEpoch, ProducerId, Uuid};
use dohle::kafka_wire::messages::offset_for_leader_epoch::{
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use dohle::kafka_wire::messages::produce::ProduceRequest;
use dohle::kafka_wire::{ErrorCode, Request};
use dohle::record::compression::Compression;
use dohle::record::{BatchBuilder, Codec};

use super::admin::wait_until_settled;
use super::disk_failures::create;
use super::wire::{WireClient, batch, framed, now, produce_request};
use crate::cluster::Cluster;
use crate::health::json_at;
use crate::process::poll_until;

const TOPIC: &str = "bursts";

/// Several requests that are sent in a single write.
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

    /// Adds a Produce request with `acks=0`. Its batch is malformed unless `is_valid` is set.
    fn unacknowledged(self, topic: Uuid, partition: i32, is_valid: bool) -> Self {
        let records = if is_valid { batch(b"in a burst") } else { b"no batch".as_slice().into() };
        self.with(&ProduceRequest { acks: 0, ..produce_request(topic, partition, records) })
    }
}

/// Builds an OffsetForLeaderEpoch request that asks for the log end offset of partition 0.
fn end_request() -> OffsetForLeaderEpochRequest {
    let partition = OffsetForLeaderPartition { current_leader_epoch: -1, ..Default::default() };
    let topic = OffsetForLeaderTopic { topic: TOPIC.into(), partitions: vec![partition], ..Default::default() };
    OffsetForLeaderEpochRequest { replica_id: -1, topics: vec![topic], ..Default::default() }
}

fn end_offset(response: &OffsetForLeaderEpochResponse) -> i64 {
    response.topics[0].partitions[0].end_offset
}

/// Reads the response with the given correlation id.
fn read_response<R: Request>(wire: &mut WireClient, correlation_id: i32) -> R::Response {
    wire.read_response_to::<R>(R::API.entry().versions.last, correlation_id)
}

fn produce_result(wire: &mut WireClient, correlation_id: i32) -> Result<i64, ErrorCode> {
    let response = read_response::<ProduceRequest>(wire, correlation_id);
    let partition = &response.responses[0].partition_responses[0];
    if partition.error_code.is_error() { Err(partition.error_code) } else { Ok(partition.base_offset) }
}

#[test]
fn request_between_two_appends_sees_only_the_first() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let topic = create(&mut wire, TOPIC, 2);
    let burst = Burst::default().produce(topic, 0).produce(topic, 1).produce(topic, 0).produce(Uuid([9; 16]), 0);
    let burst = burst.with(&end_request()).produce(topic, 0).with(&end_request());
    wire.send_bytes(&burst.bytes).unwrap();
    assert_eq!([1, 2, 3].map(|id| produce_result(&mut wire, id)), [Ok(0), Ok(0), Ok(1)]);
    assert_eq!(
        produce_result(&mut wire, 4),
        Err(ErrorCode::UnknownTopicId),
        "the error should affect only this request"
    );
    assert_eq!(end_offset(&read_response::<OffsetForLeaderEpochRequest>(&mut wire, 5)), 2);
    assert_eq!(produce_result(&mut wire, 6), Ok(2));
    assert_eq!(end_offset(&read_response::<OffsetForLeaderEpochRequest>(&mut wire, 7)), 3);
}

/// Returns an idempotent batch with one record so large that the broker decompresses it on a worker thread.
fn large_batch(producer: i64, sequence: i32) -> Bytes {
    idempotent_batch(producer, sequence, &b"the jackdaw is the bird on the sign ".repeat(100_000))
}

fn idempotent_batch(producer: i64, sequence: i32, value: &[u8]) -> Bytes {
    let batch = BatchBuilder::idempotent(ProducerId(producer), ProducerEpoch(0), sequence);
    let batch = batch.record(now(), None, Some(value), &[]).build();
    let compressed = batch.recompress(Compression::new(Codec::Zstd), usize::MAX).unwrap();
    compressed.parts().map(|part| &part[..]).concat().into()
}

#[test]
fn pipelined_batches_stay_in_order_if_a_worker_decompresses_the_first() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let topic = create(&mut wire, TOPIC, 1);
    let produce = |burst: Burst, batch| burst.with(&produce_request(topic, 0, batch));
    for round in 0..20 {
        let mut burst = produce(Burst::default(), large_batch(round, 0));
        burst = produce(burst, idempotent_batch(round, 1, b"small")).with(&end_request());
        burst = (2..5).fold(burst, |burst, sequence| produce(burst, idempotent_batch(round, sequence, b"small")));
        wire.send_bytes(&burst.bytes).unwrap();
        let first = 5 * round;
        assert_eq!([1, 2].map(|id| produce_result(&mut wire, id)), [Ok(first), Ok(first + 1)]);
        assert_eq!(end_offset(&read_response::<OffsetForLeaderEpochRequest>(&mut wire, 3)), first + 2);
        assert_eq!([4, 5, 6].map(|id| produce_result(&mut wire, id)), [2, 3, 4].map(|nth| Ok(first + nth)));
    }
}

#[test]
fn batch_on_a_worker_is_appended_even_if_the_client_disconnects_or_sends_garbage() {
    let mut cluster = Cluster::start(1, &[]);
    let mut other = WireClient::connect(&cluster.bootstrap());
    let topic = create(&mut other, TOPIC, 1);
    for (producer, last) in [(0, &[][..]), (1, &[0, 0, 0, 4, 0x7f, 0xff, 0, 0])] {
        let before = end_offset(&other.call_latest(&end_request()));
        let mut wire = WireClient::connect(&cluster.bootstrap());
        let request = ProduceRequest { acks: 0, ..produce_request(topic, 0, large_batch(producer, 0)) };
        let burst = Burst::default().with(&request).unacknowledged(topic, 0, true);
        wire.send_bytes(&[&burst.bytes, last].concat()).unwrap();
        drop(wire);
        cluster.wait_until("both are appended", || end_offset(&other.call_latest(&end_request())) - before == 2);
    }
}

#[test]
fn requests_before_a_malformed_request_take_effect() {
    let cluster = Cluster::start(1, &[]);
    let mut other = WireClient::connect(&cluster.bootstrap());
    let topic = create(&mut other, TOPIC, 1);
    let two = || Burst::default().unacknowledged(topic, 0, true).unacknowledged(topic, 0, true);
    let (no_batch, mut no_api, mut no_body) = (two().unacknowledged(topic, 0, false), two(), two());
    no_api.bytes.extend([0, 0, 0, 4, 0x7f, 0xff, 0, 0]);
    let broken = Burst::default().produce(topic, 0).bytes;
    no_body.bytes.extend_from_slice(&[&[0, 0, 0, 20], &broken[4..24]].concat());
    for burst in [no_batch, no_api, no_body] {
        let before = end_offset(&other.call_latest(&end_request()));
        let mut wire = WireClient::connect(&cluster.bootstrap());
        wire.send_bytes(&burst.bytes).unwrap();
        assert_eq!(wire.receive(), None, "the broker can only report the error by disconnecting");
        assert_eq!(end_offset(&other.call_latest(&end_request())) - before, 2);
    }
}

/// Produces a one-record idempotent batch with the given sequence number, and returns the error code. The request
/// identifies the topic by name.
fn send(wire: &mut WireClient, sequence: i32) -> ErrorCode {
    let mut request = produce_request(Uuid::ZERO, 0, idempotent_batch(7, sequence, b"small"));
    request.topic_data[0].name = TOPIC.into();
    wire.call(12, &request).responses[0].partition_responses[0].error_code
}

#[test]
fn second_batch_does_not_overtake_a_rejected_first_batch() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    assert_eq!(send(&mut wire, 0), ErrorCode::UnknownTopicOrPartition);
    create(&mut wire, TOPIC, 1);
    assert_eq!(send(&mut wire, 1), ErrorCode::NotLeaderOrFollower);
    assert_eq!([0, 1].map(|sequence| send(&mut wire, sequence)), [ErrorCode::None; 2]);
    assert_eq!(send(&mut wire, 5), ErrorCode::OutOfOrderSequenceNumber, "this gap was not caused by a rejected batch");
}

#[test]
fn sequence_older_than_the_last_five_batches_is_out_of_order() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    create(&mut wire, TOPIC, 1);
    (0..10).for_each(|sequence| assert_eq!(send(&mut wire, sequence), ErrorCode::None));
    assert_eq!(send(&mut wire, 5), ErrorCode::None, "a retry of one of the last five batches should succeed");
    assert_eq!(send(&mut wire, 4), ErrorCode::OutOfOrderSequenceNumber);
}

#[test]
fn batch_after_a_rejected_one_gets_a_retriable_error() {
    let mut cluster = Cluster::start(3, &["min.insync.replicas=3"]);
    super::create(&mut WireClient::connect(cluster.kafka(1)), vec![super::topic(TOPIC, 1, 3)], false);
    wait_until_settled(&cluster);
    let partition = |admin: &str| json_at(admin, "topic describe bursts")["partitions"][0].take();
    let leader = partition(cluster.admin(1))["leader"].as_u64().unwrap() as usize;
    let (admin, follower) = (cluster.admin(leader).to_owned(), leader % 3 + 1);
    let in_sync = || partition(&admin)["isr"].as_array().map(Vec::len);
    cluster.wait_until("the leader knows the topic", || in_sync() == Some(3));
    let mut wire = WireClient::connect(cluster.kafka(leader));
    poll_until("the leader has opened its log", || send(&mut wire, 0), |code| *code == ErrorCode::None);
    cluster.kill(follower);
    cluster.wait_until("the follower leaves the ISR", || in_sync() == Some(2));
    assert_eq!(send(&mut wire, 1), ErrorCode::NotEnoughReplicas);
    cluster.restart(follower);
    cluster.wait_until("the follower rejoins the ISR", || in_sync() == Some(3));
    assert_eq!(send(&mut wire, 2), ErrorCode::NotLeaderOrFollower);
    // The batch that fills the sequence gap may also be resent on another connection.
    assert_eq!([send(&mut WireClient::connect(cluster.kafka(leader)), 1), send(&mut wire, 2)], [ErrorCode::None; 2]);
}

/// Together these batches exceed the budget for decompression on a reactor. In one group, the later ones go to workers.
/// If other requests split them into many groups, the connection yields between the groups.
#[test]
fn pipelined_batches_stay_in_order_beyond_the_inline_budget() {
    const BATCHES: i32 = 30;
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let topic = create(&mut wire, TOPIC, 1);
    let value = vec![b'v'; 100_000];
    let mut burst = Burst::default();
    for sequence in 0..2 * BATCHES {
        burst = burst.with(&produce_request(topic, 0, idempotent_batch(1, sequence, &value)));
        if sequence >= BATCHES {
            burst = burst.with(&end_request());
        }
    }
    wire.send_bytes(&burst.bytes).unwrap();

    let mut id = 0;
    for sequence in 0..2 * BATCHES {
        id += 1;
        assert_eq!(produce_result(&mut wire, id), Ok(i64::from(sequence)));
        if sequence >= BATCHES {
            id += 1;
            let response = read_response::<OffsetForLeaderEpochRequest>(&mut wire, id);
            assert_eq!(end_offset(&response), i64::from(sequence) + 1);
        }
    }
}

#[test]
fn a_retry_gets_the_append_time_of_its_original() {
    let cluster = Cluster::start(1, &["log.message.timestamp.type=LogAppendTime"]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let topic = create(&mut wire, TOPIC, 1);
    wire.produce(topic, 0, b"waits for the leader");
    let built = BatchBuilder::idempotent(ProducerId(7), ProducerEpoch(0), 0).record(now(), None, None, &[]).build();
    let request = produce_request(topic, 0, built.parts().map(|part| &part[..]).concat().into());
    let mut send = || {
        let response = wire.call_latest(&request);
        let partition = &response.responses[0].partition_responses[0];
        (partition.base_offset, partition.log_append_time_ms)
    };

    let (offset, appended_at) = send();
    assert!(offset == 1 && appended_at > 0, "the batch got offset {offset} and time {appended_at}");
    poll_until("the clock has advanced", now, |now| now.0 > appended_at);
    assert_eq!(send(), (offset, appended_at));
}
