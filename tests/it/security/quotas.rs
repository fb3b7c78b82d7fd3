//! Client quotas on a real node: rates measured with librdkafka, and throttling at the protocol level.
//!
//! A slow machine can only lower a rate, so the tests compare the lower bound with the broker's own throttle times.

use std::time::{Duration, Instant};

use dohle::base::ids::Uuid;
use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::alter_client_quotas::{AlterClientQuotasRequest, EntityData, EntryData, OpData};
use dohle::kafka_wire::messages::create_partitions::{CreatePartitionsRequest, CreatePartitionsTopic};
use dohle::kafka_wire::messages::create_topics::CreateTopicsRequest;
use dohle::kafka_wire::messages::delete_topics::DeleteTopicsRequest;
use dohle::kafka_wire::messages::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use dohle::kafka_wire::messages::metadata::{MetadataRequest, MetadataRequestTopic};
use dohle::kafka_wire::messages::produce::ProduceRequest;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{Offset, TopicPartitionList};

use super::sasl::wait_until_open;
use crate::cluster::Cluster;
use crate::kafka_api::wire::{batch, produce_request};
use crate::kafka_api::{WireClient, create, topic};
use crate::process::{TIMEOUT, http_text, poll_until};

/// The client id of a [`WireClient`].
const WIRE_CLIENT: &str = "test";

/// Starts a node that has a topic `t` with one partition, and returns it with the topic's id.
fn start(settings: &[&str]) -> (Cluster, Uuid) {
    let cluster = Cluster::start(1, settings);
    let mut wire = connect(&cluster);
    assert_eq!(create(&mut wire, vec![topic("t", 1, 1)], false)[0].1, ErrorCode::None);
    let id = wire.topic_id("t");
    wait_until_open(&mut wire, id);
    (cluster, id)
}

fn connect(cluster: &Cluster) -> WireClient {
    WireClient::connect(cluster.kafka(1))
}

/// Adds or removes a quota of a client id, and waits until the broker enforces the change.
fn set_quota(cluster: &Cluster, client_id: &str, key: &str, value: Option<f64>) {
    let before = metric(cluster, "dohle_quotas");
    let entity_name = Some(client_id.into());
    let entity = vec![EntityData { entity_type: "client-id".into(), entity_name, ..Default::default() }];
    let (remove, value) = (value.is_none(), value.unwrap_or_default());
    let ops = vec![OpData { key: key.into(), value, remove, ..Default::default() }];
    let entries = vec![EntryData { entity, ops, ..Default::default() }];
    let response = connect(cluster).call_latest(&AlterClientQuotasRequest { entries, ..Default::default() });
    assert_eq!(response.entries[0].error_code, ErrorCode::None, "{response:?}");
    poll_until("the quota applies", || metric(cluster, "dohle_quotas"), |count| *count != before);
}

/// Waits until the broker whose admin port is at `admin` enforces its first quota. That can be after the response.
pub(super) fn wait_for_first_quota(admin: &str) {
    let metrics = || http_text(admin, "/metrics").unwrap().1;
    poll_until("the quota applies", metrics, |text| text.contains("\ndohle_quotas 1\n"));
}

fn metric(cluster: &Cluster, sample: &str) -> f64 {
    let (_, text) = http_text(cluster.admin(1), "/metrics").unwrap();
    text.lines().find_map(|line| line.strip_prefix(sample)?.strip_prefix(' ')).expect(sample).parse().unwrap()
}

fn throttled_seconds(cluster: &Cluster, quota: &str) -> f64 {
    metric(cluster, &format!("dohle_quota_throttle_seconds_total{{quota=\"{quota}\"}}"))
}

const RATE: usize = 200_000;
const RECORD_BYTES: usize = 1_000;
/// How long the transfers take at `RATE`. A new client may use the first second's quota at once.
const SECONDS: usize = 12;
/// The first record is larger than the quota that a client can save up, so even a slow client is throttled.
const FIRST_RECORD_BYTES: usize = 4 * RATE;
const RECORDS: usize = 1 + (RATE * SECONDS - FIRST_RECORD_BYTES) / RECORD_BYTES;

/// Produces the records, and returns once the broker has appended all of them.
fn produce_all(cluster: &Cluster, client_id: &str, topic: &str, acks: &str) {
    let mut config = cluster.client();
    config.set("client.id", client_id).set("acks", acks).set("batch.size", "20000");
    let producer: BaseProducer = config.create().unwrap();
    let first = vec![7_u8; FIRST_RECORD_BYTES];
    producer.send(BaseRecord::<(), _>::to(topic).partition(0).payload(first.as_slice())).unwrap();
    for _ in 1..RECORDS {
        producer.send(BaseRecord::<(), _>::to(topic).partition(0).payload(&[7; RECORD_BYTES])).unwrap();
    }
    producer.flush(TIMEOUT).unwrap();
    let observer: BaseConsumer = cluster.client().create().unwrap();
    let end = || observer.fetch_watermarks(topic, 0, TIMEOUT).unwrap().1;
    poll_until("all records are appended", end, |end| *end == RECORDS as i64);
}

fn consume_all(cluster: &Cluster, client_id: &str, topic: &str) {
    let mut config = cluster.client();
    config.set("client.id", client_id).set("group.id", "unused").set("enable.auto.commit", "false");
    let consumer: BaseConsumer = config.set("max.partition.fetch.bytes", "20000").create().unwrap();
    let mut partitions = TopicPartitionList::new();
    partitions.add_partition_offset(topic, 0, Offset::Offset(0)).unwrap();
    consumer.assign(&partitions).unwrap();
    for offset in 0..RECORDS as i64 {
        assert_eq!(rdkafka::Message::offset(&consumer.poll(TIMEOUT).unwrap().unwrap()), offset);
    }
}

#[test]
fn librdkafka_is_held_to_its_byte_rates() {
    let (mut cluster, _) = start(&["quota.window.num=1"]);
    create(&mut connect(&cluster), vec![topic("acked", 1, 1), topic("unacked", 1, 1)], false);

    // A producer with acks=0 would lose the records that arrive too early.
    let unacked = connect(&cluster).topic_id("unacked");
    wait_until_open(&mut connect(&cluster), unacked);

    produce_all(&cluster, "unlimited", "t", "all");
    set_quota(&cluster, "acked", "producer_byte_rate", Some(RATE as f64));
    set_quota(&cluster, "unacked", "producer_byte_rate", Some(RATE as f64));
    set_quota(&cluster, "reader", "consumer_byte_rate", Some(RATE as f64));
    let check_rate = |name: &str, transfer: &dyn Fn()| {
        let start = Instant::now();
        transfer();
        let share = SECONDS as f64 / start.elapsed().as_secs_f64();
        println!("{name}: {:.1} % of the quota", share * 100.0);
        assert!(share <= 1.1, "{name} reached {share} times its quota");
    };
    std::thread::scope(|scope| {
        scope.spawn(|| check_rate("acks=all", &|| produce_all(&cluster, "acked", "acked", "all")));
        scope.spawn(|| check_rate("acks=0", &|| produce_all(&cluster, "unacked", "unacked", "0")));
        scope.spawn(|| check_rate("consumer", &|| consume_all(&cluster, "reader", "t")));
    });
    for (quota, clients) in [("producer_byte_rate", 2.0), ("consumer_byte_rate", 1.0)] {
        let seconds = throttled_seconds(&cluster, quota) / clients;
        assert!(seconds > 0.0 && seconds < SECONDS as f64 * 1.1, "{quota} muted each client for {seconds} s");
    }
    let event = cluster.wait_for_event(1, "kafka.client_throttled");
    assert_eq!(event["principal"], "User:ANONYMOUS", "{event}");
}

#[test]
fn a_throttled_producer_gets_its_response_first_and_cannot_escape_by_reconnecting() {
    let (cluster, id) = start(&[]);
    set_quota(&cluster, WIRE_CLIENT, "producer_byte_rate", Some(10_000.0));
    let (start, mut first) = (Instant::now(), connect(&cluster));
    let response = first.call_latest(&produce_request(id, 0, batch(&[0; 30_000])));
    assert_eq!(response.responses[0].partition_responses[0].error_code, ErrorCode::None);
    assert!((1..=2_100).contains(&response.throttle_time_ms), "{response:?}");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            first.call_latest(&MetadataRequest::default());
            assert!(start.elapsed() >= Duration::from_secs(2), "the connection should be muted");
        });
        connect(&cluster).produce(id, 0, b"sent on a new connection");
        assert!(start.elapsed() >= Duration::from_secs(2), "the request should be held");
    });
}

#[test]
fn removing_a_quota_unmutes_its_connections() {
    let (cluster, id) = start(&[]);
    set_quota(&cluster, WIRE_CLIENT, "producer_byte_rate", Some(1.0));
    let mut wire = connect(&cluster);
    wire.send(13, &ProduceRequest { acks: 0, ..produce_request(id, 0, batch(&[0; 10_000])) });
    wire.send(12, &MetadataRequest::default());
    poll_until("it is muted", || throttled_seconds(&cluster, "producer_byte_rate"), |seconds| *seconds > 9_000.0);
    assert!(connect(&cluster).try_call(13, &produce_request(id, 0, batch(b"too late"))).is_none());
    assert!(!wire.has_response());
    set_quota(&cluster, WIRE_CLIENT, "producer_byte_rate", None);
    assert_eq!(wire.read_response::<MetadataRequest>(12).throttle_time_ms, 0);
}

fn fetch(topic_id: Uuid, (session_id, session_epoch): (i32, i32), fetch_offset: i64) -> FetchRequest {
    let partition = FetchPartition { fetch_offset, partition_max_bytes: 1 << 20, ..Default::default() };
    let topics = vec![FetchTopic { topic_id, partitions: vec![partition], ..Default::default() }];
    FetchRequest { session_id, session_epoch, topics, ..Default::default() }
}

fn record_bytes(response: &FetchResponse) -> usize {
    response.responses[0].partitions[0].records.as_ref().unwrap().len()
}

#[test]
fn a_throttled_fetch_returns_no_data_and_keeps_its_session() {
    let (cluster, id) = start(&[]);
    let mut wire = connect(&cluster);
    (0..3).for_each(|_| wire.produce(id, 0, &[0; 50_000]));
    set_quota(&cluster, WIRE_CLIENT, "consumer_byte_rate", Some(10_000.0));
    let first = wire.call_latest(&fetch(id, (0, 0), 0));
    assert_eq!((record_bytes(&first) / 50_000, first.throttle_time_ms), (1, 0), "only one batch should be returned");
    let throttled = wire.call_latest(&fetch(id, (first.session_id, 1), 1));
    let elsewhere = connect(&cluster).call_latest(&fetch(id, (0, 0), 1));
    for (response, session_id) in [(throttled, first.session_id), (elsewhere, 0)] {
        assert_eq!((response.responses.len(), response.session_id), (0, session_id));
        assert!((1..=4_100).contains(&response.throttle_time_ms), "{response:?}");
    }
    let unchanged = FetchRequest { topics: Vec::new(), ..fetch(id, (first.session_id, 2), 1) };
    assert_eq!(record_bytes(&wire.call_latest(&unchanged)), record_bytes(&first));
}

#[test]
fn request_time_is_throttled_in_any_api() {
    let (cluster, _) = start(&[]);
    // This allows 10 microseconds per second, which even a few requests exceed.
    set_quota(&cluster, WIRE_CLIENT, "request_percentage", Some(0.001));
    let mut wire = connect(&cluster);
    let hundred_calls = || (0..100).find(|_| wire.call_latest(&MetadataRequest::default()).throttle_time_ms > 0);
    poll_until("a response reports a throttle time", hundred_calls, Option::is_some);
    assert!(throttled_seconds(&cluster, "request_percentage") > 0.0);
}

#[test]
fn mutations_over_the_quota_fail_in_new_versions() {
    const EXCEEDED: ErrorCode = ErrorCode::ThrottlingQuotaExceeded;
    let (cluster, _) = start(&["controller.quota.window.num=10", "controller.quota.window.size.seconds=100"]);
    set_quota(&cluster, WIRE_CLIENT, "controller_mutation_rate", Some(0.01)); // a burst of 10 partitions
    let create = |topics, validate_only| {
        let request = CreateTopicsRequest { topics, validate_only, timeout_ms: 30_000, ..Default::default() };
        let response = connect(&cluster).call_latest(&request);
        (response.topics.iter().map(|topic| topic.error_code).collect::<Vec<_>>(), response.throttle_time_ms / 100_000)
    };
    assert_eq!(create(vec![topic("validated", 50, 1)], true), (vec![ErrorCode::None], 0));
    assert_eq!(create(vec![topic("invalid", 50, 3)], false), (vec![ErrorCode::InvalidReplicationFactor], 0));
    let topics = vec![topic("a", 8, 1), topic("b", 8, 1), topic("c", 8, 1), topic("t", 8, 1)];
    let codes = vec![ErrorCode::None, ErrorCode::None, EXCEEDED, ErrorCode::TopicAlreadyExists];
    assert_eq!(create(topics, false), (codes, 5));

    let topics = vec![CreatePartitionsTopic { name: "t".into(), count: 2, assignments: None, ..Default::default() }];
    let grown = connect(&cluster).call_latest(&CreatePartitionsRequest { topics, ..Default::default() });
    assert_eq!((grown.results[0].error_code, grown.throttle_time_ms / 100_000), (EXCEEDED, 5));
    let delete = DeleteTopicsRequest { topic_names: vec!["t".into()], timeout_ms: 30_000, ..Default::default() };
    assert_eq!(connect(&cluster).call(5, &delete).responses[0].error_code, EXCEEDED);
    assert!(connect(&cluster).try_call(4, &delete).is_none(), "an old version should not escape the quota");

    let topics = Some(vec![MetadataRequestTopic { name: Some("automatic".into()), ..Default::default() }]);
    let mut wire = connect(&cluster);
    let request = MetadataRequest { topics, allow_auto_topic_creation: true, ..Default::default() };
    assert_eq!(wire.call_latest(&request).throttle_time_ms, 0);
    let all = wire.call_latest(&MetadataRequest { topics: None, ..Default::default() }).topics;
    let mut names: Vec<_> = all.iter().map(|topic| (topic.name.as_deref().unwrap(), topic.partitions.len())).collect();
    names.sort_unstable();
    assert_eq!(names, [("a", 8), ("b", 8), ("t", 1)]);
}
