//! Tests that our error messages start with Apache Kafka's wording, because scripts search for it.
//!
//! `sentences.tsv` lists Kafka's message for each case. With `DOHLE_TEST_SERVER=tests/clients/kafka-server.sh`, the
//! test runs against Kafka itself, which must match exactly.
//!
//! Deliberate differences are not listed: any Dohle broker can change the configuration of any other, and unknown keys
//! are rejected.

use dohle::base::ids::Uuid;
use dohle::kafka_wire::messages::create_partitions::{
    CreatePartitionsAssignment, CreatePartitionsRequest, CreatePartitionsTopic,
};
use dohle::kafka_wire::messages::create_topics::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use dohle::kafka_wire::messages::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use dohle::kafka_wire::messages::describe_acls::DescribeAclsRequest;
use dohle::kafka_wire::messages::describe_producers::{DescribeProducersRequest, TopicRequest};
use dohle::kafka_wire::messages::describe_user_scram_credentials::{DescribeUserScramCredentialsRequest, UserName};
use dohle::kafka_wire::messages::elect_leaders::{ElectLeadersRequest, TopicPartitions};
use dohle::kafka_wire::messages::incremental_alter_configs::{AlterConfigsResource, IncrementalAlterConfigsRequest};
use dohle::kafka_wire::messages::produce::BatchIndexAndErrorMessage;
use dohle::kafka_wire::{ErrorCode, Text};

use super::admin::{BROKER, SET, TOPIC, change, create, describe, topic};
use super::wire::{WireClient, batch, produce_request};
use crate::cluster::Cluster;

const GROUP: i8 = 32;
const BROKER_LOGGER: i8 = 8;
const CLIENT_METRICS: i8 = 16;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

#[test]
fn error_messages_start_with_kafkas_wording() {
    let cluster = Cluster::start(1, &["auto.create.topics.enable=false"]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let compacted = CreatableTopic { configs: vec![config("cleanup.policy", Some("compact"))], ..topic("keyed", 1, 1) };
    create(&mut wire, vec![topic("here.already", 2, 1), compacted], false);
    let rows = [
        create_topic_errors(&mut wire),
        delete_topic_errors(&mut wire),
        create_partitions_errors(&mut wire),
        alter_config_errors(&mut wire),
        describe_errors(&mut wire),
        election_errors(&mut wire),
        security_errors(&mut wire),
        produce_errors(&mut wire),
    ]
    .concat();
    let known = include_str!("sentences.tsv").lines().filter(|line| !line.starts_with('#'));
    let known: Vec<&str> = known.collect();
    let is_kafka = std::env::var_os("DOHLE_TEST_SERVER").is_some();
    let is_known = |row: &str| known.iter().any(|known| matches_row(known, row, is_kafka));
    let mismatches: Vec<_> = rows.iter().map(String::as_str).filter(|row| !is_known(row)).collect();
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
    assert_eq!(rows.len(), known.len(), "every row of sentences.tsv should be tested");
}

/// Returns whether the error that the server returned (`row`) matches the expected error from `sentences.tsv`
/// (`known`). Kafka's message must match exactly. Dohle's message may have extra text at the end.
fn matches_row(known: &str, row: &str, is_kafka: bool) -> bool {
    match (known.split_once('~'), is_kafka) {
        (Some((code, _)), true) => row == format!("{code}(nothing)"),
        (None, true) => row == known.replace('|', ""),
        (Some((code, client_default)), false) => row.starts_with(&format!("{code}{client_default}")),
        (None, false) => row.starts_with(known.split('|').next().unwrap_or(known)),
    }
}

/// A list of errors, each in the format of a row of `sentences.tsv`.
type Rows = Vec<String>;

fn format_row(case: &str, code: ErrorCode, message: Option<&Text>) -> String {
    let message = message.map(Text::as_str).filter(|message| !message.is_empty()).unwrap_or("(nothing)");
    format!("{case}\t{code}\t{message}")
}

fn config(name: &str, value: Option<&str>) -> CreatableTopicConfig {
    CreatableTopicConfig { name: name.into(), value: value.map(Text::from), ..Default::default() }
}

fn create_topic_errors(wire: &mut WireClient) -> Rows {
    let assigned = |replicas: &[(i32, &[i32])]| {
        let assignment = |(partition_index, brokers): &(i32, &[i32])| CreatableReplicaAssignment {
            partition_index: *partition_index,
            broker_ids: brokers.to_vec(),
            ..Default::default()
        };
        CreatableTopic { assignments: replicas.iter().map(assignment).collect(), ..topic("assigned", -1, -1) }
    };
    let configured = |key, value| CreatableTopic { configs: vec![config(key, value)], ..topic("configured", 1, 1) };
    let cases = [
        ("create: exists", topic("here.already", 1, 1)),
        ("create: collides", topic("here_already", 1, 1)),
        ("create: bad name", topic("not/a/name", 1, 1)),
        ("create: no name", topic("", 1, 1)),
        ("create: dot", topic(".", 1, 1)),
        ("create: dots", topic("..", 1, 1)),
        ("create: long name", topic(&"l".repeat(250), 1, 1)),
        ("create: 0 partitions", topic("none", 0, 1)),
        ("create: -2 partitions", topic("none", -2, 1)),
        ("create: 0 replicas", topic("none", 1, 0)),
        ("create: 2 replicas", topic("none", 1, 2)),
        ("create: partition left out", assigned(&[(0, &[1]), (2, &[1])])),
        ("create: unknown broker", assigned(&[(0, &[9])])),
        ("create: broker twice", assigned(&[(0, &[1, 1])])),
        ("create: no broker", assigned(&[(0, &[])])),
        ("create: assigned and counted", CreatableTopic { num_partitions: 1, ..assigned(&[(0, &[1])]) }),
        ("create: too many partitions", topic("many", 10_001, 1)),
        ("create: assigned and replicated", CreatableTopic { replication_factor: 1, ..assigned(&[(0, &[1])]) }),
        ("create: bad boolean", configured("preallocate", Some("yes"))),
        ("create: bad ratio", configured("min.cleanable.dirty.ratio", Some("2.5"))),
        ("create: beyond an int", configured("segment.bytes", Some("99999999999"))),
        ("create: bad number", configured("retention.ms", Some("soon"))),
        ("create: bad word", configured("cleanup.policy", Some("burn"))),
        ("create: too small", configured("segment.bytes", Some("1"))),
        ("create: unknown key", configured("colour", Some("blue"))),
        ("create: key without value", configured("retention.ms", None)),
    ];
    let mut rows = Vec::new();
    let mut run = |case: &str, topics: Vec<CreatableTopic>| {
        let request = CreateTopicsRequest { topics, timeout_ms: 30_000, ..Default::default() };
        let topic = wire.call_latest(&request).topics.remove(0);
        rows.push(format_row(case, topic.error_code, topic.error_message.as_ref()));
    };
    cases.into_iter().for_each(|(case, topic)| run(case, vec![topic]));
    run("create: twice", vec![topic("twice", 1, 1); 2]);
    rows
}

fn delete_topic_errors(wire: &mut WireClient) -> Rows {
    let named = |name: &str| DeleteTopicState { name: Some(name.into()), ..Default::default() };
    let by_id = DeleteTopicState { topic_id: Uuid([7; 16]), ..Default::default() };
    let cases = [
        ("delete: unknown name", vec![named("nowhere")]),
        ("delete: unknown id", vec![by_id.clone()]),
        ("delete: nothing", vec![DeleteTopicState::default()]),
        ("delete: twice", vec![named("nowhere"), named("nowhere")]),
        ("delete: name and id", vec![DeleteTopicState { topic_id: Uuid([7; 16]), ..named("nowhere") }]),
    ];
    let rows = cases.into_iter().map(|(case, topics)| {
        let deleted = wire.call_latest(&DeleteTopicsRequest { topics, timeout_ms: 30_000, ..Default::default() });
        format_row(case, deleted.responses[0].error_code, deleted.responses[0].error_message.as_ref())
    });
    rows.collect()
}

fn create_partitions_errors(wire: &mut WireClient) -> Rows {
    let more = |name: &str, count, brokers: Option<&[i32]>| {
        let assignment = |id: &i32| CreatePartitionsAssignment { broker_ids: vec![*id], ..Default::default() };
        let assignments = brokers.map(|brokers| brokers.iter().map(assignment).collect());
        CreatePartitionsTopic { name: name.into(), count, assignments, ..Default::default() }
    };
    let cases = [
        ("grow: unknown topic", vec![more("nowhere", 2, None)]),
        ("grow: as many", vec![more("here.already", 2, None)]),
        ("grow: fewer", vec![more("here.already", 1, None)]),
        ("grow: wrongly assigned", vec![more("here.already", 5, Some(&[1]))]),
        ("grow: unknown broker", vec![more("here.already", 3, Some(&[9]))]),
        ("grow: twice", vec![more("here.already", 3, None), more("here.already", 4, None)]),
    ];
    let rows = cases.into_iter().map(|(case, topics)| {
        let request = CreatePartitionsRequest { topics, timeout_ms: 30_000, ..Default::default() };
        let grown = wire.call_latest(&request).results.remove(0);
        format_row(case, grown.error_code, grown.error_message.as_ref())
    });
    rows.collect()
}

fn alter_config_errors(wire: &mut WireClient) -> Rows {
    let set = |resource, name, key, value| vec![change(resource, name, &[(key, SET, Some(value))])];
    let cases: Vec<(&str, Vec<AlterConfigsResource>)> = vec![
        ("alter: unknown topic", set(TOPIC, "nowhere", "retention.ms", "1")),
        ("alter: bad topic name", set(TOPIC, "not/a/name", "retention.ms", "1")),
        ("alter: no topic name", set(TOPIC, "", "retention.ms", "1")),
        ("alter: bad number", set(TOPIC, "here.already", "retention.ms", "soon")),
        ("alter: bad word", set(TOPIC, "here.already", "cleanup.policy", "burn")),
        ("alter: too small", set(TOPIC, "here.already", "segment.bytes", "1")),
        ("alter: unknown key", set(TOPIC, "here.already", "colour", "blue")),
        ("alter: append to number", vec![change(TOPIC, "here.already", &[("retention.ms", APPEND, Some("1"))])]),
        ("alter: subtract from number", vec![change(TOPIC, "here.already", &[("retention.ms", SUBTRACT, Some("1"))])]),
        ("alter: no value", vec![change(TOPIC, "here.already", &[("retention.ms", SET, None)])]),
        (
            "alter: key twice",
            vec![change(TOPIC, "here.already", &[("retention.ms", SET, Some("1")), ("retention.ms", SET, Some("2"))])],
        ),
        (
            "alter: resource twice",
            [set(TOPIC, "here.already", "a", "1"), set(TOPIC, "here.already", "b", "1")].concat(),
        ),
        ("alter: brokers, bad number", set(BROKER, "", "log.retention.ms", "soon")),
        ("alter: brokers, read at start", set(BROKER, "", "node.id", "7")),
        ("alter: broker without number", set(BROKER, "one", "log.retention.ms", "1")),
        ("alter: logger of another broker", set(BROKER_LOGGER, "9", "root", "DEBUG")),
        ("alter: unknown type", set(99, "x", "a", "1")),
        ("alter: no group name", set(GROUP, "", "consumer.session.timeout.ms", "50000")),
        ("alter: group, too small", set(GROUP, "g", "consumer.session.timeout.ms", "44999")),
        ("alter: group, too large", set(GROUP, "g", "consumer.session.timeout.ms", "60001")),
        ("alter: group, bad number", set(GROUP, "g", "consumer.session.timeout.ms", "soon")),
        ("alter: group, unknown key", set(GROUP, "g", "retention.ms", "1")),
    ];
    let rows = cases.into_iter().map(|(case, resources)| {
        let altered = wire.call_latest(&IncrementalAlterConfigsRequest { resources, ..Default::default() });
        format_row(case, altered.responses[0].error_code, altered.responses[0].error_message.as_ref())
    });
    rows.collect()
}

fn describe_errors(wire: &mut WireClient) -> Rows {
    let cases = [
        ("describe: unknown topic", TOPIC, "nowhere"),
        ("describe: bad topic name", TOPIC, "not/a/name"),
        ("describe: unknown broker", BROKER, "9"),
        ("describe: broker without number", BROKER, "one"),
        ("describe: logger without number", BROKER_LOGGER, ""),
        ("describe: group without name", GROUP, ""),
        ("describe: metrics without name", CLIENT_METRICS, ""),
    ];
    let configs = cases.map(|(case, resource, name)| {
        let described = describe(wire, resource, name);
        format_row(case, described.error_code, described.error_message.as_ref())
    });
    let topics = vec![TopicRequest { name: "nowhere".into(), partition_indexes: vec![0], ..Default::default() }];
    let mut producers = wire.call_latest(&DescribeProducersRequest { topics, ..Default::default() });
    let producers = producers.topics.remove(0).partitions.remove(0);
    let producers = format_row("describe: no producers", producers.error_code, producers.error_message.as_ref());
    configs.into_iter().chain([producers]).collect()
}

fn election_errors(wire: &mut WireClient) -> Rows {
    let cases = [
        ("elect: not needed", "here.already", 0),
        ("elect: unknown partition", "here.already", 9),
        ("elect: unknown topic", "nowhere", 0),
    ];
    let rows = cases.map(|(case, topic, partition)| {
        let wanted = TopicPartitions { topic: topic.into(), partitions: vec![partition], ..Default::default() };
        let request =
            ElectLeadersRequest { topic_partitions: Some(vec![wanted]), timeout_ms: 30_000, ..Default::default() };
        let elected = wire.call_latest(&request).replica_election_results.remove(0).partition_result.remove(0);
        format_row(case, elected.error_code, elected.error_message.as_ref())
    });
    rows.into()
}

fn security_errors(wire: &mut WireClient) -> Rows {
    const ANY: i8 = 1;
    let all = DescribeAclsRequest {
        resource_type_filter: ANY,
        pattern_type_filter: ANY,
        operation: ANY,
        permission_type: ANY,
        ..Default::default()
    };
    let acls = wire.call_latest(&all);
    let users = Some(vec![UserName { name: "u".into(), ..Default::default() }]);
    let users = wire.call_latest(&DescribeUserScramCredentialsRequest { users, ..Default::default() });
    vec![
        format_row("acls: no authorizer", acls.error_code, acls.error_message.as_ref()),
        format_row("scram: unknown user", users.results[0].error_code, users.results[0].error_message.as_ref()),
    ]
}

fn produce_errors(wire: &mut WireClient) -> Rows {
    let (here, keyed) = (wire.topic_id("here.already"), wire.topic_id("keyed"));
    let large = vec![b'x'; 2 << 20];
    let cases = [
        ("produce: too large", here, 0, &large[..]),
        ("produce: no key", keyed, 0, b"value"),
        ("produce: unknown partition", here, 9, b"value"),
        ("produce: unknown topic", Uuid([7; 16]), 0, b"value"),
    ];
    let mut rows = Vec::new();
    for (case, topic, partition, value) in cases {
        let response = wire.call_latest(&produce_request(topic, partition, batch(value)));
        let partition = &response.responses[0].partition_responses[0];
        rows.push(format_row(case, partition.error_code, partition.error_message.as_ref()));
        let record_row = |record: &BatchIndexAndErrorMessage| {
            format_row(&format!("{case}, record"), partition.error_code, record.batch_index_error_message.as_ref())
        };
        rows.extend(partition.record_errors.iter().map(record_row));
    }
    rows
}
