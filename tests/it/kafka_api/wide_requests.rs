//! Tests that a request with many partitions does not keep a reactor from serving its other connections.

use dohle::base::ids::Uuid;
use dohle::kafka_wire::messages::offset_for_leader_epoch::{
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use dohle::kafka_wire::messages::produce::{PartitionProduceData, ProduceRequest, ProduceResponse};
use dohle::kafka_wire::{ApiKey, ErrorCode};

use super::disk_failures::create;
use super::wire::{WireClient, batch, framed, produce_request};
use crate::cluster::Cluster;
use crate::process::poll_until;

const TOPIC: &str = "wide";
const PRODUCE_VERSION: i16 = ApiKey::Produce.entry().versions.last;
const ENDS_VERSION: i16 = ApiKey::OffsetForLeaderEpoch.entry().versions.last;

/// Appending to this many partitions takes several time slices, even if their files exist.
const PARTITIONS: i32 = 500;

/// Builds a request that appends one record to each of the first `count` partitions.
fn wide_produce(topic: Uuid, count: i32) -> ProduceRequest {
    let mut request = produce_request(topic, 0, batch(b"x"));
    let first = request.topic_data[0].partition_data.remove(0);
    let partitions = (0..count).map(|index| PartitionProduceData { index, ..first.clone() });
    request.topic_data[0].partition_data = partitions.collect();
    request
}

/// Checks that every partition has stored its batch at `offset`.
fn assert_appended_at(response: &ProduceResponse, offset: i64) {
    for result in &response.responses[0].partition_responses {
        assert_eq!((result.error_code, result.base_offset), (ErrorCode::None, offset), "partition {}", result.index);
    }
}

/// Builds a request for the log ends of the first and the last partition, which the broker reads in one poll.
fn ends_request() -> OffsetForLeaderEpochRequest {
    let query = |partition| OffsetForLeaderPartition { partition, current_leader_epoch: -1, ..Default::default() };
    let partitions = vec![query(0), query(PARTITIONS - 1)];
    let topic = OffsetForLeaderTopic { topic: TOPIC.into(), partitions, ..Default::default() };
    OffsetForLeaderEpochRequest { replica_id: -1, topics: vec![topic], ..Default::default() }
}

fn read_ends(response: &OffsetForLeaderEpochResponse) -> (i64, i64) {
    let partitions = &response.topics[0].partitions;
    (partitions[0].end_offset, partitions[1].end_offset)
}

#[test]
fn other_connections_are_served_between_the_partitions_of_a_produce_request() {
    let cluster = Cluster::start(1, &[]);
    let mut writer = WireClient::connect(&cluster.bootstrap());
    let request = wide_produce(create(&mut writer, TOPIC, PARTITIONS), PARTITIONS);

    // Connections go to the reactors in turn, so one of these observers shares a reactor with the writer.
    let reactors = std::thread::available_parallelism().unwrap().get().min(16);
    for _ in 0..reactors {
        let mut observer = WireClient::connect(&cluster.bootstrap());
        let observe_one_request = || {
            writer.send(PRODUCE_VERSION, &request);
            let mut has_seen_part = false;
            while !writer.has_response() {
                let (first, last) = read_ends(&observer.call(ENDS_VERSION, &ends_request()));
                has_seen_part |= first > last;
            }
            writer.read_response::<ProduceRequest>(PRODUCE_VERSION);
            has_seen_part
        };
        poll_until("an observer sees a request that is partly appended", observe_one_request, |has_seen| *has_seen);
    }
}

#[test]
fn later_requests_wait_for_all_turns_of_a_produce_request() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let request = wide_produce(create(&mut wire, TOPIC, PARTITIONS), PARTITIONS);
    let burst = [
        framed(PRODUCE_VERSION, 1, &request),
        framed(PRODUCE_VERSION, 2, &request),
        framed(ENDS_VERSION, 3, &ends_request()),
        framed(PRODUCE_VERSION, 4, &request),
    ];
    wire.send_bytes(&burst.concat()).unwrap();

    assert_appended_at(&wire.read_response_to::<ProduceRequest>(PRODUCE_VERSION, 1), 0);
    assert_appended_at(&wire.read_response_to::<ProduceRequest>(PRODUCE_VERSION, 2), 1);
    assert_eq!(read_ends(&wire.read_response_to::<OffsetForLeaderEpochRequest>(ENDS_VERSION, 3)), (2, 2));
    assert_appended_at(&wire.read_response_to::<ProduceRequest>(PRODUCE_VERSION, 4), 2);
}
