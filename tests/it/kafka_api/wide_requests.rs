//! Tests that a request with many partitions does not keep a reactor from serving its other connections.

use dohle::base::ids::Uuid;
use dohle::kafka_wire::messages::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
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

/// Builds a request that reads these partitions from the start, and does not wait.
fn wide_fetch(topic_id: Uuid, indexes: &[i32]) -> FetchRequest {
    let read = |index: &i32| FetchPartition { partition: *index, partition_max_bytes: 1 << 20, ..Default::default() };
    let topics = vec![FetchTopic { topic_id, partitions: indexes.iter().map(read).collect(), ..Default::default() }];
    FetchRequest { session_epoch: -1, topics, max_bytes: 1 << 20, ..Default::default() }
}

/// Returns the partitions for which a response has no records.
fn list_unserved(response: &FetchResponse) -> Vec<i32> {
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    let unserved = partitions.filter(|it| it.records.as_ref().is_none_or(|records| records.is_empty()));
    unserved.map(|partition| partition.partition_index).collect()
}

#[test]
fn a_fetch_reads_only_a_limited_number_of_partitions_from_files() {
    const FILE_READS: usize = 1_024;
    const COUNT: i32 = 1_050;
    let mut cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let topic = create(&mut wire, TOPIC, COUNT);
    assert_appended_at(&wire.call_latest(&wide_produce(topic, COUNT)), 0);

    // The restart empties the caches of the logs.
    cluster.kill(1);
    cluster.restart(1);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let all: Vec<i32> = (0..COUNT).collect();
    let count_ready = || {
        let response = wire.call_latest(&wide_fetch(topic, &all));
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        partitions.filter(|partition| partition.high_watermark == 1).count()
    };
    poll_until("the broker leads all partitions again", count_ready, |count| *count == all.len());

    // If this fetch waited for its minimum, the client's socket read would time out.
    let waiting = FetchRequest { min_bytes: 1 << 20, max_wait_ms: 3_600_000, ..wide_fetch(topic, &all) };
    let unserved = list_unserved(&wire.call_latest(&waiting));
    let served = all.len() - unserved.len();
    assert!((1..=FILE_READS).contains(&served), "the fetch has read {served} partitions");

    let still_unserved = list_unserved(&wire.call_latest(&wide_fetch(topic, &unserved)));
    assert!(still_unserved.len() < unserved.len(), "a later fetch should continue with the others");
}
