//! Tests that the memory and the work of one request are bounded, whatever it contains.

use bytes::Bytes;
use dohle::grpc::admin::groups_client::GroupsClient;
use dohle::grpc::admin::records_client::RecordsClient;
use dohle::grpc::admin::topics_client::TopicsClient;
use dohle::grpc::admin::{
    ConsumeRecordsRequest, DescribeGroupRequest, DescribeTopicRequest, ProduceRecordsRequest, TopicRecord,
};
use dohle::kafka_wire::messages::find_coordinator::FindCoordinatorRequest;
use dohle::kafka_wire::messages::incremental_alter_configs::IncrementalAlterConfigsRequest;
use serde_json::{Value, json};
use tonic::Code;

use super::{SECURE, TestNode, request};
use crate::cluster::free_address;
use crate::kafka_api::admin::{SET, change};
use crate::kafka_api::wire::WireClient;
use crate::process::{eventually, http, http_put, poll_until};

/// Starts an open node whose registry accepts any new version, and returns the registry's address.
fn start_with_registry() -> (TestNode, String) {
    let registry = free_address();
    let node = TestNode::start(&[&format!("dohle.schema.registry.listen={registry}")]);
    eventually("the registry accepts a setting", || {
        match http_put(&registry, "/config", &json!({ "compatibility": "NONE" })) {
            Ok(200) => Ok(()),
            other => Err(other),
        }
    });
    (node, registry)
}

/// Sends a request until it does not time out. On a busy machine, parsing these schemas can take as long as the
/// registry allows a request. Registrations and lookups are safe to repeat.
fn post(registry: &str, path: &str, body: &Value) -> (u16, Value) {
    const TIMED_OUT: u32 = 50002;
    let send = || {
        let (status, response) = http(registry, &format!("POST {path}"), &body.to_string()).unwrap();
        (status, response.parse::<Value>().unwrap())
    };
    poll_until("the registry responds in time", send, |(_, response)| response["error_code"] != TIMED_OUT)
}

/// Registers a version of `app-value`, and returns its id. The metadata makes each version distinct.
fn register(registry: &str, schema_type: &str, text: &str, number: usize) -> i32 {
    let metadata = json!({ "properties": { "n": number.to_string() } });
    let version = json!({ "schemaType": schema_type, "schema": text, "metadata": metadata });
    let (status, body) = post(registry, "/subjects/app-value/versions", &version);
    assert_eq!(status, 200, "{body}");
    body["id"].as_i64().unwrap().try_into().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_repeats_only_part_of_a_long_name() {
    let node = TestNode::start(&[SECURE]);
    let (nobody, reader) = (node.create_user("nobody"), node.create_user("reader"));
    node.as_operator("acl grant reader --operation describe --topic *");
    let mut client = TopicsClient::new(node.channel().await);
    for (user, code) in [(&nobody, Code::PermissionDenied), (&reader, Code::NotFound)] {
        let message = DescribeTopicRequest { name: "\x01".repeat(100_000), ..Default::default() };
        let status = client.describe(request(message, user)).await.unwrap_err();
        assert_eq!(status.code(), code);
        assert!(status.message().len() < 4096, "the message has {} bytes", status.message().len());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_that_no_broker_accepts_is_not_relayed() {
    let node = TestNode::start(&[]);
    // The port only relays requests about groups once their internal topic exists.
    let find = FindCoordinatorRequest { key: "billing".into(), ..Default::default() };
    let mut wire = WireClient::connect(&node.kafka);
    poll_until("there is a coordinator", || wire.call(3, &find).error_code, |code| !code.is_error());
    let message = DescribeGroupRequest { group: "x".repeat(40_000) };
    let status = GroupsClient::new(node.channel().await).describe(message).await.unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument, "{status}");
}

#[test]
fn a_kafka_error_repeats_only_part_of_a_long_input() {
    const BROKER: i8 = 4;
    let node = TestNode::start(&[]);
    let long = "x".repeat(30_000);
    let resources = vec![change(BROKER, "", &[(&long, SET, None)]), change(BROKER, &long, &[])];
    let request = IncrementalAlterConfigsRequest { resources, ..Default::default() };
    let responses = WireClient::connect(&node.kafka).call_latest(&request).responses;
    let lengths: Vec<_> = responses.iter().map(|it| it.error_message.as_ref().unwrap().len()).collect();
    assert!(lengths[0] < 1024 && lengths[1] <= 8 * 1024, "{lengths:?}");
}

#[test]
fn a_registry_error_repeats_only_part_of_a_long_input_but_lists_every_incompatibility() {
    let (_node, registry) = start_with_registry();
    let (status, body) = post(&registry, "/subjects/app-value/versions", &json!({ "id": "x".repeat(1_000_000) }));
    let length = body["message"].as_str().unwrap().len();
    assert!(status == 422 && length <= 64 * 1024, "status {status} with {length} bytes");

    let record = |count: usize| {
        let fields: Vec<_> =
            (0..count).map(|index| json!({ "name": format!("f{index:099}"), "type": "int" })).collect();
        json!({ "type": "record", "name": "R", "fields": fields }).to_string()
    };
    register(&registry, "AVRO", &record(0), 0);
    assert_eq!(http_put(&registry, "/config", &json!({ "compatibility": "BACKWARD" })).unwrap(), 200);
    let (status, body) = post(&registry, "/subjects/app-value/versions", &json!({ "schema": record(60) }));
    assert_eq!((status, body["message"].as_str().unwrap().matches("(BACKWARD: ").count()), (409, 50), "{body}");
}

#[test]
fn the_versions_that_a_lookup_parses_share_one_budget() {
    let (_node, registry) = start_with_registry();
    // Each reference points further into the same constant, which is copied every time.
    let constant = (0..18).fold(json!("a".repeat(100_000)), |value, _| json!({ "const": value }));
    let references: Vec<_> = (0..18).map(|depth| json!({ "$ref": format!("#/x{}", "/const".repeat(depth)) })).collect();
    let text = json!({ "x": constant, "anyOf": references }).to_string();
    let look_up = |text: &str| post(&registry, "/subjects/app-value", &json!({ "schemaType": "JSON", "schema": text }));

    register(&registry, "JSON", &text, 0);
    assert_eq!(look_up("{}").1["error_code"], 40403);
    for number in 1..10 {
        register(&registry, "JSON", &text, number);
    }
    let (status, body) = look_up("{}");
    assert_eq!((status, &body["error_code"]), (422, &json!(42201)), "{body}");
    assert_eq!(look_up(&text).0, 200, "a lookup of a stored text needs no other version");
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn a_decoding_reader_keeps_a_bounded_size_of_parsed_schemas() {
    const SCHEMAS: usize = 8;
    let (node, registry) = start_with_registry();
    node.as_operator("topic create app --partitions 1");
    // Each message repeats the package in its full name, so 90 KB of text take about 10 MB once they are parsed.
    let messages: Vec<_> = (0..6_000).map(|index| format!("message M{index}{{}}")).collect();
    let text = format!("syntax = 'proto3'; package {}; {}", "p".repeat(490), messages.concat());
    let records = (0..SCHEMAS).map(|number| {
        let id = register(&registry, "PROTOBUF", &text, number);
        let data = Bytes::from([&[0][..], &id.to_be_bytes(), &[0]].concat());
        TopicRecord { key: Some(data.clone()), value: Some(data), ..Default::default() }
    });
    let produce = ProduceRecordsRequest { topic: "app".into(), records: records.collect(), ..Default::default() };
    let mut client = RecordsClient::new(node.channel().await);
    client.produce(produce).await.unwrap();

    let peak_megabytes = || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", node.server.id())).unwrap();
        let kilobytes = status.split("VmHWM:").nth(1).unwrap().split_whitespace().next().unwrap();
        kilobytes.parse::<usize>().unwrap() / 1024
    };
    let before = peak_megabytes();
    let consume = ConsumeRecordsRequest { topic: "app".into(), decode: true, ..Default::default() };
    let mut stream = client.consume(consume).await.unwrap().into_inner();
    let mut records = Vec::new();
    while let Some(chunk) = stream.message().await.unwrap() {
        records.extend(chunk.records);
    }
    assert_eq!(records.len(), SCHEMAS);
    assert!(records.iter().all(|record| record.decoded_key.is_some() && record.decoded_value.is_some()));
    let growth = peak_megabytes() - before;
    assert!(growth < 100, "the node grew by {growth} MB");
}
