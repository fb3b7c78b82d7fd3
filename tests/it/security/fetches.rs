//! Tests that waiting fetches and unread responses hold a bounded amount of memory and of open files.

use std::fs;
use std::ops::Range;
use std::time::Duration;

use dohle::base::ids::Uuid;
use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::api_versions::ApiVersionsRequest;
use dohle::kafka_wire::messages::fetch::{FetchPartition, FetchRequest};
use rustix::process::{Pid, Resource, Rlimit, prlimit};

use super::sasl::{ALL_PASSWORD_MECHANISMS, Node, fetch, is_served};
use crate::cluster::Cluster;
use crate::kafka_api::admin::{create, topic};
use crate::kafka_api::limits::memory;
use crate::kafka_api::wire::{WireClient, batch, framed, produce_request};
use crate::process::poll_until;

/// The first version of Fetch with topic ids.
const VERSION: i16 = 13;
/// The size of a value whose batch is too large to be copied while it can be sent from its file.
const VALUE_BYTES: usize = 40_000;
const LARGE_VALUE_BYTES: usize = 900_000;

/// Appends one record, whose bytes identify its partition.
fn append(wire: &mut WireClient, topic_id: Uuid, partition: i32, bytes: usize) {
    let request = produce_request(topic_id, partition, batch(&vec![partition as u8; bytes]));
    let send = || wire.call_latest(&request).responses[0].partition_responses[0].error_code;
    poll_until("the record is acknowledged", send, |code| *code == ErrorCode::None);
}

/// Creates a topic with one record in each of `count` partitions, and one further partition that stays empty.
fn create_filled_topic(wire: &mut WireClient, count: i32) -> Uuid {
    create(wire, vec![topic("wide", count + 1, 1)], false);
    let topic_id = wire.topic_id("wide");
    (0..count).for_each(|partition| append(wire, topic_id, partition, VALUE_BYTES));
    topic_id
}

fn fetch_all(topic_id: Uuid, partitions: Range<i32>, partition_max_bytes: i32, max_wait: Duration) -> FetchRequest {
    let mut request = fetch(topic_id, max_wait);
    let entry = |partition| FetchPartition { partition, partition_max_bytes, ..Default::default() };
    request.topics[0].partitions = partitions.map(entry).collect();
    request
}

fn count_open_segments(process: u32) -> usize {
    let descriptors = fs::read_dir(format!("/proc/{process}/fd")).unwrap();
    let paths = descriptors.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
    paths.filter(|path| path.extension().is_some_and(|extension| extension == "log")).count()
}

#[test]
fn unread_responses_cannot_take_all_file_descriptors() {
    const LIMIT: u64 = 256;
    const PARTITIONS: i32 = 320;
    let node = Node::start(&[ALL_PASSWORD_MECHANISMS]);
    let process = Pid::from_raw(i32::try_from(node.server.id()).unwrap());
    prlimit(process, Resource::Nofile, Rlimit { current: Some(LIMIT), maximum: Some(LIMIT) }).unwrap();
    let small = node.create_topic();
    let mut alice = node.log_in("alice");
    let mut bob = node.log_in("bob");
    let wide = create_filled_topic(&mut alice, PARTITIONS);
    append(&mut alice, wide, PARTITIONS, LARGE_VALUE_BYTES);
    append(&mut bob, small, 0, 10);

    // The first responses fill the socket's buffers. The others need more segments than the node may open.
    let mut ranges = vec![PARTITIONS..PARTITIONS + 1; 12];
    ranges.extend((0..PARTITIONS).step_by(64).map(|first| first..first + 64));
    for (id, range) in (0..).zip(&ranges) {
        alice.send_bytes(&framed(VERSION, id, &fetch_all(wide, range.clone(), 100_000, Duration::ZERO))).unwrap();
    }

    // A connection starts its requests in order, so this record shows that the node has reached the last fetch.
    alice.send(13, &produce_request(small, 0, batch(b"last")));
    let probe = fetch(small, Duration::ZERO);
    let read_end = || bob.call(VERSION, &probe).responses[0].partitions[0].high_watermark;
    poll_until("the node has handled the fetches", read_end, |end| *end == 2);

    let count = || count_open_segments(node.server.id());
    poll_until("the logs use at most half of the limit", count, |count| *count <= LIMIT as usize / 2);
    assert_eq!(node.log_in("bob").try_produce("t", batch(b"record")), ErrorCode::None);

    for (id, range) in (0..).zip(ranges) {
        let response = alice.read_response_to::<FetchRequest>(VERSION, id);
        let partitions = &response.responses[0].partitions;
        assert_eq!(partitions.len(), range.len());
        for partition in partitions {
            assert_eq!(partition.error_code, ErrorCode::None);
            let records = partition.records.as_ref().unwrap().bytes();
            assert!(records.len() > VALUE_BYTES, "{} bytes", records.len());
            assert_eq!(records[VALUE_BYTES], partition.partition_index as u8);
        }
    }
}

#[test]
fn fetches_that_start_to_wait_together_keep_no_records() {
    const PARTITIONS: i32 = 70;
    const LARGE_VALUES: usize = 9;
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(cluster.kafka(1));
    // A fetch sends only 64 partitions from their files, so it copies the records of the last one.
    let wide = create_filled_topic(&mut wire, PARTITIONS);
    (0..LARGE_VALUES).for_each(|_| append(&mut wire, wide, PARTITIONS, LARGE_VALUE_BYTES));

    let count = 24 * std::thread::available_parallelism().unwrap().get().min(16);
    let mut connections: Vec<_> = (0..count).map(|_| WireClient::connect(cluster.kafka(1))).collect();
    assert!(connections.iter_mut().all(is_served));
    let before = memory(cluster.pid(1), "VmHWM:");

    // The response to the first request lets the connection yield between reading the partitions and waiting.
    let waiting = FetchRequest {
        min_bytes: i32::MAX,
        ..fetch_all(wide, 0..PARTITIONS + 1, 50 << 20, Duration::from_secs(3_600))
    };
    let requests = [framed(0, 1, &ApiVersionsRequest::default()), framed(VERSION, 2, &waiting)].concat();
    cluster.freeze(1);
    for connection in &mut connections {
        connection.send_bytes(&requests).unwrap();
    }
    cluster.resume(1);
    for connection in &mut connections {
        connection.read_response_to::<ApiVersionsRequest>(0, 1);
    }

    let growth = memory(cluster.pid(1), "VmHWM:").saturating_sub(before);
    let all_copies = count * LARGE_VALUES * LARGE_VALUE_BYTES;
    assert!(growth < all_copies / 2, "the node has grown by {growth} bytes");
}
