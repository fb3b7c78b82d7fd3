//! Tests that requests succeed when they are sent as soon as a starting node accepts connections.
//!
//! `DOHLE_STARTS=200 cargo test --test it first_requests` starts a node 200 times.

use std::net::TcpStream;

use dohle::base::ids::Uuid;
use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use dohle::kafka_wire::messages::init_producer_id::InitProducerIdRequest;
use dohle::kafka_wire::messages::metadata::MetadataRequest;

use super::admin::{create, topic};
use super::wire::WireClient;
use crate::cluster::Cluster;

/// How many times the test starts a node by default. Half of the starts use an empty data directory, and half are
/// restarts after SIGKILL.
const STARTS: usize = 24;

#[test]
fn first_requests_after_startup_succeed() {
    let starts = std::env::var("DOHLE_STARTS").map_or(STARTS, |starts| starts.parse().unwrap());
    for start in 0..starts.div_ceil(2) {
        let mut cluster = Cluster::spawn(1, &[]);
        let first = send_first_requests(&mut cluster, &format!("first-{start}"));
        cluster.kill(1);
        cluster.launch(1);
        send_first_requests(&mut cluster, &format!("second-{start}"));
        let mut wire = WireClient::connect(&cluster.bootstrap());
        assert_eq!(high_watermark(&mut wire, first), 1, "the record written before the kill should survive");
    }
}

/// Creates a topic, produces to it and fetches from it as soon as the port accepts connections.
fn send_first_requests(cluster: &mut Cluster, name: &str) -> Uuid {
    let address = cluster.bootstrap();
    cluster.wait_until("the port accepts connections", || TcpStream::connect(&address).is_ok());
    let mut metadata_client = WireClient::connect(&address);
    metadata_client.send(13, &MetadataRequest::default());
    let mut producer = WireClient::connect(&address);
    producer.send(5, &InitProducerIdRequest { transactional_id: None, ..Default::default() });

    let mut wire = WireClient::connect(&address);
    assert_eq!(create(&mut wire, vec![topic(name, 1, 1)], false), [(name.to_owned(), ErrorCode::None)]);
    let id = wire.topic_id(name);
    wire.produce(id, 0, b"hello");
    assert_eq!(high_watermark(&mut wire, id), 1);

    assert_eq!(
        metadata_client.read_response::<MetadataRequest>(13).brokers.len(),
        1,
        "clients discard metadata that lists no broker"
    );
    assert_eq!(producer.read_response::<InitProducerIdRequest>(5).error_code, ErrorCode::None);
    id
}

/// Returns the number of readable records in the first partition of a topic.
fn high_watermark(wire: &mut WireClient, topic_id: Uuid) -> usize {
    let partitions = vec![FetchPartition { partition_max_bytes: 1_000_000, ..Default::default() }];
    let topics = vec![FetchTopic { topic_id, partitions, ..Default::default() }];
    let response = wire.call_latest(&FetchRequest { max_bytes: 1_000_000, topics, ..Default::default() });
    let partition = &response.responses[0].partitions[0];
    assert_eq!(partition.error_code, ErrorCode::None);
    usize::try_from(partition.high_watermark).unwrap()
}
