//! Tests of the admin APIs and their error codes, and request helpers shared with other tests.

use dohle::base::ids::Uuid;
use dohle::kafka_wire::messages::alter_configs::{self, AlterConfigsRequest};
use dohle::kafka_wire::messages::create_partitions::{
    CreatePartitionsAssignment, CreatePartitionsRequest, CreatePartitionsTopic,
};
use dohle::kafka_wire::messages::create_topics::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use dohle::kafka_wire::messages::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use dohle::kafka_wire::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult, DescribeConfigsResult,
};
use dohle::kafka_wire::messages::describe_producers::{DescribeProducersRequest, TopicRequest};
use dohle::kafka_wire::messages::describe_topic_partitions::{self, DescribeTopicPartitionsRequest};
use dohle::kafka_wire::messages::describe_user_scram_credentials::{DescribeUserScramCredentialsRequest, UserName};
use dohle::kafka_wire::messages::elect_leaders::{ElectLeadersRequest, TopicPartitions};
use dohle::kafka_wire::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use dohle::kafka_wire::messages::metadata::{MetadataRequest, MetadataRequestTopic};
use dohle::kafka_wire::messages::offset_for_leader_epoch::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use dohle::kafka_wire::{ErrorCode, Text};

use super::coordinators::group_coordinator;
use super::wire::{WireClient, batch, produce_request};
use crate::cluster::Cluster;
use crate::process::{eventually, poll_until};

pub const TOPIC: i8 = 2;
pub const BROKER: i8 = 4;
const BROKER_LOGGER: i8 = 8;

pub fn topic(name: &str, num_partitions: i32, replication_factor: i16) -> CreatableTopic {
    CreatableTopic { name: name.into(), num_partitions, replication_factor, ..Default::default() }
}

/// Returns a single-partition topic with replicas on `nodes`.
pub fn topic_on(name: &str, nodes: &[i32]) -> CreatableTopic {
    let assignments = vec![CreatableReplicaAssignment { broker_ids: nodes.to_vec(), ..Default::default() }];
    CreatableTopic { assignments, ..topic(name, -1, -1) }
}

/// Sends a CreateTopics request and returns the error code for each topic name.
pub fn create(wire: &mut WireClient, topics: Vec<CreatableTopic>, validate_only: bool) -> Vec<(String, ErrorCode)> {
    let request = CreateTopicsRequest { topics, validate_only, timeout_ms: 30_000, ..Default::default() };
    let created = wire.call_latest(&request).topics;
    let has_message = |name: &Option<Text>| name.as_ref().is_some_and(|name| !name.is_empty());
    assert!(created.iter().all(|it| it.error_code.is_error() == has_message(&it.error_message)), "{created:?}");
    created.iter().map(|it| (it.name.to_string(), it.error_code)).collect()
}

/// Waits until all nodes know the same topics, and each partition has a full ISR and its preferred leader. All nodes
/// must be running. Creating partitions can make a node so slow that it is fenced, which moves its leaders.
pub fn wait_until_settled(cluster: &Cluster) {
    wait_until_settled_with(cluster, WireClient::connect);
}

/// Like [`wait_until_settled`], for listeners that need a login. `connect` receives the address of a node.
pub fn wait_until_settled_with(cluster: &Cluster, connect: impl Fn(&str) -> WireClient) {
    let addresses = cluster.bootstrap();
    let all_topics = MetadataRequest { topics: None, ..Default::default() };
    let elect = ElectLeadersRequest { topic_partitions: None, timeout_ms: 30_000, ..Default::default() };
    eventually("the cluster has settled", || {
        let mut topic_counts = Vec::new();
        for address in addresses.split(',') {
            let mut wire = connect(address);
            let topics = wire.call_latest(&all_topics).topics;
            for partition in topics.iter().flat_map(|topic| &topic.partitions) {
                if partition.isr_nodes.len() < partition.replica_nodes.len() {
                    return Err(format!("{address} lists a replica outside the ISR: {partition:?}"));
                }
                if partition.leader_id != partition.replica_nodes[0] {
                    wire.call_latest(&elect);
                    return Err(format!("{address} does not list the preferred leader: {partition:?}"));
                }
            }
            topic_counts.push(topics.len());
        }
        topic_counts.dedup();
        if topic_counts.len() == 1 { Ok(()) } else { Err(format!("the nodes know {topic_counts:?} topics")) }
    });
}

#[test]
fn internal_topic_that_a_client_creates_gets_the_settings_of_its_coordinators() {
    const NAME: &str = "__transaction_state";
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let request = CreateTopicsRequest { topics: vec![topic(NAME, 1, 1)], timeout_ms: 30_000, ..Default::default() };
    let listed = wire.call_latest(&request).topics.remove(0).configs.unwrap();
    let described = describe(&mut wire, TOPIC, NAME);
    for (key, expected) in [("cleanup.policy", "compact"), ("durability", "fsync")] {
        assert_eq!(value(&described, key).0, Some(expected));
        assert_eq!(listed.iter().find(|it| it.name == key).and_then(|it| it.value.as_deref()), Some(expected));
    }
}

#[test]
fn invalid_topics_are_rejected_with_the_right_error() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let assigned = |name, replicas: &[(i32, i32)]| CreatableTopic {
        assignments: replicas
            .iter()
            .map(|(partition_index, broker)| CreatableReplicaAssignment {
                partition_index: *partition_index,
                broker_ids: vec![*broker],
                ..Default::default()
            })
            .collect(),
        ..topic(name, -1, -1)
    };
    let configured = |name, key: &str, value: Option<&str>| CreatableTopic {
        configs: vec![CreatableTopicConfig { name: key.into(), value: value.map(Text::from), ..Default::default() }],
        ..topic(name, 1, 1)
    };
    create(&mut wire, vec![topic("here.already", 1, 1)], false);
    let both = CreatableTopic { num_partitions: 1, ..assigned("both", &[(0, 1)]) };
    let long = "l".repeat(250);
    let outcomes = [
        (topic("defaults", -1, -1), ErrorCode::None),
        (topic("none", 0, 1), ErrorCode::InvalidPartitions),
        (topic("negative", -2, 1), ErrorCode::InvalidPartitions),
        (topic("copies", 1, 2), ErrorCode::InvalidReplicationFactor),
        (topic("no-copy", 1, 0), ErrorCode::InvalidReplicationFactor),
        (topic("here.already", 1, 1), ErrorCode::TopicAlreadyExists),
        (topic("here_already", 1, 1), ErrorCode::InvalidTopicException),
        (topic("not/a/name", 1, 1), ErrorCode::InvalidTopicException),
        (topic("", 1, 1), ErrorCode::InvalidTopicException),
        (topic("..", 1, 1), ErrorCode::InvalidTopicException),
        (topic(&long, 1, 1), ErrorCode::InvalidTopicException),
        (topic("__cluster_metadata", 1, 1), ErrorCode::InvalidRequest),
        (assigned("by-hand", &[(0, 1), (1, 1)]), ErrorCode::None),
        (assigned("gap", &[(0, 1), (2, 1)]), ErrorCode::InvalidReplicaAssignment),
        (assigned("stranger", &[(0, 9)]), ErrorCode::InvalidReplicaAssignment),
        (both, ErrorCode::InvalidRequest),
        (configured("kept", "retention.ms", Some("1000")), ErrorCode::None),
        (configured("odd", "retention.ms", Some("soon")), ErrorCode::InvalidConfig),
        (configured("what", "colour", Some("blue")), ErrorCode::InvalidConfig),
        (configured("null", "retention.ms", None), ErrorCode::InvalidConfig),
    ];
    let expected: Vec<_> = outcomes.iter().map(|(topic, code)| (topic.name.to_string(), *code)).collect();
    let all: Vec<_> = outcomes.into_iter().map(|(topic, _)| topic).collect();
    assert_eq!(create(&mut wire, all.clone(), true), expected, "validate_only should return the same errors");
    assert_eq!(create(&mut wire, all, false), expected, "validate_only should not have created any topic");

    let twice = vec![topic("twice", 1, 1), topic("once", 1, 1), topic("twice", 2, 1)];
    let expected = [("twice".to_owned(), ErrorCode::InvalidRequest), ("once".to_owned(), ErrorCode::None)];
    assert_eq!(create(&mut wire, twice, false), expected);
}

#[test]
fn topics_are_deleted_by_name_or_by_id_once() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    create(&mut wire, ["a", "b", "c"].map(|name| topic(name, 1, 1)).to_vec(), false);
    let b = wire.topic_id("b");
    let named = |name: &str| DeleteTopicState { name: Some(name.into()), ..Default::default() };
    let by_id = |topic_id| DeleteTopicState { topic_id, ..Default::default() };
    let both = DeleteTopicState { topic_id: b, ..named("b") };
    let topics = vec![named("a"), by_id(b), named("c"), named("c"), named("d"), by_id(Uuid([7; 16])), both];
    let deleted = wire.call_latest(&DeleteTopicsRequest { topics, timeout_ms: 30_000, ..Default::default() });
    let results: Vec<_> = deleted.responses.iter().map(|it| (it.name.as_deref(), it.error_code)).collect();
    let expected = [
        (Some("a"), ErrorCode::None),
        (Some("b"), ErrorCode::None),
        (Some("c"), ErrorCode::InvalidRequest),
        (Some("c"), ErrorCode::InvalidRequest),
        (Some("d"), ErrorCode::UnknownTopicOrPartition),
        (None, ErrorCode::UnknownTopicId),
        (Some("b"), ErrorCode::InvalidRequest),
    ];
    assert_eq!(results, expected);
    wire.topic_id("c");
}

#[test]
fn partition_count_can_only_increase() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    create(&mut wire, vec![topic("tall", 2, 1), topic("twin", 1, 1)], false);
    let more = |name: &str, count, brokers: Option<&[i32]>| CreatePartitionsTopic {
        name: name.into(),
        count,
        assignments: brokers.map(|brokers| {
            let assignment = |id: &i32| CreatePartitionsAssignment { broker_ids: vec![*id], ..Default::default() };
            brokers.iter().map(assignment).collect()
        }),
        ..Default::default()
    };
    let mut grow = |topics: Vec<CreatePartitionsTopic>, validate_only| -> Vec<(String, ErrorCode)> {
        let request = CreatePartitionsRequest { topics, validate_only, timeout_ms: 30_000, ..Default::default() };
        wire.call_latest(&request).results.iter().map(|it| (it.name.to_string(), it.error_code)).collect()
    };
    let mut one = |topic, validate_only| grow(vec![topic], validate_only)[0].1;
    assert_eq!(one(more("tall", 5, None), true), ErrorCode::None);
    assert_eq!(one(more("tall", 3, None), false), ErrorCode::None, "validate_only should not have added partitions");
    assert_eq!(one(more("tall", 3, None), false), ErrorCode::InvalidPartitions);
    assert_eq!(one(more("tall", 2, None), false), ErrorCode::InvalidPartitions);
    assert_eq!(one(more("short", 2, None), false), ErrorCode::UnknownTopicOrPartition);
    assert_eq!(one(more("tall", 5, Some(&[1])), false), ErrorCode::InvalidReplicaAssignment);
    assert_eq!(one(more("tall", 4, Some(&[9])), false), ErrorCode::InvalidReplicaAssignment);
    assert_eq!(one(more("tall", 4, Some(&[1])), false), ErrorCode::None);
    let twins = vec![more("twin", 2, None), more("tall", 6, None), more("twin", 3, None)];
    let expected = [("twin".to_owned(), ErrorCode::InvalidRequest), ("tall".to_owned(), ErrorCode::None)];
    assert_eq!(grow(twins, false), expected);
    assert_eq!(pages(&mut wire, 100), [vec![("tall".to_owned(), 6), ("twin".to_owned(), 1)]]);
    // Topics are sorted by name, and the cursor marks the start of the next page.
    let pages = pages(&mut wire, 4);
    assert_eq!(pages, [vec![("tall".to_owned(), 4)], vec![("tall".to_owned(), 2), ("twin".to_owned(), 1)]]);
}

/// Pages through DescribeTopicPartitions and returns the topic names and partition counts on each page.
fn pages(wire: &mut WireClient, response_partition_limit: i32) -> Vec<Vec<(String, usize)>> {
    let mut pages = Vec::new();
    let mut cursor = None;
    loop {
        let request = DescribeTopicPartitionsRequest { response_partition_limit, cursor, ..Default::default() };
        let page = wire.call_latest(&request);
        let described = |topic: &describe_topic_partitions::DescribeTopicPartitionsResponseTopic| {
            (topic.name.as_ref().unwrap().to_string(), topic.partitions.len())
        };
        pages.push(page.topics.iter().map(described).collect());
        cursor = page.next_cursor;
        if cursor.is_none() {
            return pages;
        }
    }
}

/// Builds a config change for one resource from (key, operation code, value) tuples.
pub fn change(resource_type: i8, name: &str, configs: &[(&str, i8, Option<&str>)]) -> AlterConfigsResource {
    let config = |(name, config_operation, value): &(&str, i8, Option<&str>)| AlterableConfig {
        name: (*name).into(),
        config_operation: *config_operation,
        value: value.map(Text::from),
        ..Default::default()
    };
    let configs = configs.iter().map(config).collect();
    AlterConfigsResource { resource_type, resource_name: name.into(), configs, ..Default::default() }
}

pub fn alter(wire: &mut WireClient, resources: Vec<AlterConfigsResource>) -> Vec<ErrorCode> {
    let request = IncrementalAlterConfigsRequest { resources, ..Default::default() };
    wire.call_latest(&request).responses.iter().map(|it| it.error_code).collect()
}

pub fn describe(wire: &mut WireClient, resource_type: i8, name: &str) -> DescribeConfigsResult {
    let resource = DescribeConfigsResource {
        resource_type,
        resource_name: name.into(),
        configuration_keys: None,
        ..Default::default()
    };
    let (include_synonyms, include_documentation) = (true, true);
    let request = DescribeConfigsRequest {
        resources: vec![resource],
        include_synonyms,
        include_documentation,
        ..Default::default()
    };
    wire.call_latest(&request).results.remove(0)
}

/// Returns a key's value and the number that identifies its config source.
pub fn value<'a>(described: &'a DescribeConfigsResult, key: &str) -> (Option<&'a str>, i8) {
    let found: &DescribeConfigsResourceResult = described.configs.iter().find(|it| *it.name == *key).unwrap();
    assert!(found.documentation.is_some(), "{found:?}");
    (found.value.as_deref(), found.config_source)
}

pub const SET: i8 = 0;
pub const DELETE: i8 = 1;
pub const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;
const TOPIC_SOURCE: i8 = 1;
const CLUSTER_SOURCE: i8 = 3;
pub const DEFAULT_SOURCE: i8 = 5;

#[test]
fn configuration_is_changed_key_by_key() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    create(&mut wire, vec![topic("tuned", 1, 1)], false);
    let keys = [("retention.ms", SET, Some("5000")), ("cleanup.policy", APPEND, Some("compact"))];
    assert_eq!(alter(&mut wire, vec![change(TOPIC, "tuned", &keys)]), [ErrorCode::None]);
    let described = describe(&mut wire, TOPIC, "tuned");
    assert_eq!(value(&described, "retention.ms"), (Some("5000"), TOPIC_SOURCE));
    assert_eq!(value(&described, "cleanup.policy"), (Some("delete,compact"), TOPIC_SOURCE));
    assert_eq!(value(&described, "max.message.bytes"), (Some("1048588"), DEFAULT_SOURCE));

    let keys = [("retention.ms", DELETE, None), ("cleanup.policy", SUBTRACT, Some("delete"))];
    let cluster_wide = [("log.retention.ms", SET, Some("7000"))];
    let resources = vec![change(TOPIC, "tuned", &keys), change(BROKER, "", &cluster_wide)];
    assert_eq!(alter(&mut wire, resources), [ErrorCode::None; 2]);
    let described = describe(&mut wire, TOPIC, "tuned");
    assert_eq!(value(&described, "retention.ms"), (Some("7000"), CLUSTER_SOURCE));
    assert_eq!(value(&described, "cleanup.policy"), (Some("compact"), TOPIC_SOURCE));
    assert_eq!(value(&describe(&mut wire, BROKER, ""), "log.retention.ms"), (Some("7000"), CLUSTER_SOURCE));
    assert_eq!(value(&describe(&mut wire, BROKER, "1"), "log.retention.ms"), (Some("7000"), CLUSTER_SOURCE));
}

#[test]
fn invalid_config_changes_return_the_same_errors_as_kafka() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    create(&mut wire, vec![topic("stiff", 1, 1)], false);
    let set = |name, key, value| change(TOPIC, name, &[(key, SET, Some(value))]);
    let set_broker = |name, key, value| change(BROKER, name, &[(key, SET, Some(value))]);
    let outcomes = [
        (set("stiff", "retention.ms", "x"), ErrorCode::InvalidConfig),
        (set("stiff", "colour", "blue"), ErrorCode::InvalidConfig),
        (change(TOPIC, "stiff", &[("retention.ms", APPEND, Some("1"))]), ErrorCode::InvalidConfig),
        (change(TOPIC, "stiff", &[("retention.ms", SET, None)]), ErrorCode::InvalidRequest),
        (change(TOPIC, "stiff", &[("retention.ms", 9, Some("1"))]), ErrorCode::InvalidRequest),
        (set("nowhere", "retention.ms", "1"), ErrorCode::UnknownTopicOrPartition),
        (set("", "retention.ms", "1"), ErrorCode::InvalidRequest),
        (set_broker("", "log.retention.ms", "x"), ErrorCode::InvalidRequest),
        (set_broker("", "node.id", "7"), ErrorCode::InvalidRequest),
        (set_broker("one", "log.retention.ms", "1"), ErrorCode::InvalidRequest),
        (set_broker("9", "log.retention.ms", "1"), ErrorCode::BrokerIdNotRegistered),
        (change(BROKER, "", &[("min.insync.replicas", DELETE, None)]), ErrorCode::InvalidConfig),
        (change(BROKER_LOGGER, "1", &[("kafka", SET, Some("DEBUG"))]), ErrorCode::InvalidConfig),
        (change(BROKER_LOGGER, "1", &[("root", SET, Some("LOUD"))]), ErrorCode::InvalidConfig),
        (change(BROKER_LOGGER, "1", &[("root", DELETE, None)]), ErrorCode::InvalidRequest),
        (change(BROKER_LOGGER, "9", &[("root", SET, Some("DEBUG"))]), ErrorCode::InvalidRequest),
        (change(99, "x", &[]), ErrorCode::InvalidRequest),
    ];
    for (resource, code) in outcomes {
        assert_eq!(alter(&mut wire, vec![resource.clone()]), [code], "{resource:?}");
    }
    let twice = vec![set("stiff", "retention.ms", "1"), set("stiff", "retention.bytes", "1")];
    assert_eq!(alter(&mut wire, twice), [ErrorCode::InvalidRequest; 2]);
    assert_eq!(
        value(&describe(&mut wire, TOPIC, "stiff"), "retention.ms").1,
        DEFAULT_SOURCE,
        "rejected changes should have no effect"
    );
    for (resource_type, name, code) in [
        (TOPIC, "nowhere", ErrorCode::UnknownTopicOrPartition),
        (TOPIC, "not/a/name", ErrorCode::InvalidTopicException),
        (BROKER, "9", ErrorCode::InvalidRequest),
        (BROKER_LOGGER, "", ErrorCode::InvalidRequest),
        (99, "x", ErrorCode::InvalidRequest),
    ] {
        assert_eq!(describe(&mut wire, resource_type, name).error_code, code, "{resource_type} {name}");
    }
}

#[test]
fn debug_level_set_at_runtime_logs_partition_errors() {
    let mut cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    create(&mut wire, vec![topic("watched", 1, 1)], false);
    let topic = wire.topic_id("watched");
    let set = |level| change(BROKER_LOGGER, "1", &[("root", SET, Some(level))]);
    let invalid = change(TOPIC, "nowhere", &[("retention.ms", SET, Some("1"))]);
    for (partition, level) in [(7, "INFO"), (8, "DEBUG"), (9, "WARN"), (10, "DEBUG")] {
        let outcomes = alter(&mut wire, vec![set(level), invalid.clone()]);
        assert_eq!(outcomes, [ErrorCode::None, ErrorCode::UnknownTopicOrPartition]);
        let resources = vec![set("ERROR")];
        wire.call_latest(&IncrementalAlterConfigsRequest { resources, validate_only: true, ..Default::default() });
        assert_eq!(describe(&mut wire, BROKER_LOGGER, "1").configs[0].value.as_deref(), Some(level));
        wire.call_latest(&produce_request(topic, partition, batch(b"to no partition")));
    }
    assert_eq!([(); 2].map(|()| cluster.wait_for_event(1, "partition.request_rejected")["partition"].take()), [8, 10]);

    // The admin command changes the same level.
    for (arguments, level) in [("warn", "WARN"), ("debug --dry-run", "WARN"), ("DEBUG", "DEBUG")] {
        crate::health::json(&cluster, 1, &format!("node set-log-level 1 {arguments}"));
        assert_eq!(describe(&mut wire, BROKER_LOGGER, "1").configs[0].value.as_deref(), Some(level));
    }
    group_coordinator(cluster.kafka(1), "a group, for which the topic is made");
    wire.try_produce("__consumer_offsets", batch(b"forged"));
    assert_eq!(
        cluster.wait_for_event(1, "partition.request_rejected")["error"],
        "clients may not write to an internal topic"
    );
}

#[test]
fn logging_is_bounded_for_a_request_with_many_partition_errors() {
    let mut cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let set = |level| vec![change(BROKER_LOGGER, "1", &[("root", SET, Some(level))])];
    alter(&mut wire, set("DEBUG"));
    cluster.wait_for_event(1, "log.level_changed");
    alter(&mut wire, set("DEBUG")); // the log level is already DEBUG, so nothing changes
    let partitions = (0..1000).map(|partition| OffsetForLeaderPartition { partition, ..Default::default() }).collect();
    let topics = vec![OffsetForLeaderTopic { topic: "long".repeat(8000).into(), partitions, ..Default::default() }];
    wire.call_latest(&OffsetForLeaderEpochRequest { replica_id: -1, topics, ..Default::default() });
    alter(&mut wire, set("INFO"));
    let events = cluster.events_until(1, "log.level_changed");
    let rejections = events.iter().filter(|event| event["event"] == "partition.request_rejected");
    let bytes: usize = rejections.map(|event| event.to_string().len()).sum();
    assert!((1..10_000).contains(&bytes), "{bytes} bytes");

    // The event is a warning, but it is logged both on the way to the level ERROR and on the way back.
    for level in ["ERROR", "WARN"] {
        alter(&mut wire, set(level));
        assert_eq!(cluster.wait_for_event(1, "log.level_changed")["to"], level);
    }
}

#[test]
fn legacy_alter_configs_replaces_all_keys() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    create(&mut wire, vec![topic("whole", 1, 1)], false);
    let replace = |wire: &mut WireClient, configs: &[(&str, Option<&str>)]| {
        let config = |(name, value): &(&str, Option<&str>)| alter_configs::AlterableConfig {
            name: (*name).into(),
            value: value.map(Text::from),
            ..Default::default()
        };
        let resource = alter_configs::AlterConfigsResource {
            resource_type: TOPIC,
            resource_name: "whole".into(),
            configs: configs.iter().map(config).collect(),
            ..Default::default()
        };
        let response = wire.call_latest(&AlterConfigsRequest { resources: vec![resource], ..Default::default() });
        response.responses[0].error_code
    };
    assert_eq!(replace(&mut wire, &[("retention.ms", Some("1")), ("retention.bytes", Some("2"))]), ErrorCode::None);
    assert_eq!(replace(&mut wire, &[("retention.ms", None)]), ErrorCode::InvalidRequest);
    assert_eq!(replace(&mut wire, &[("retention.ms", Some("3"))]), ErrorCode::None);
    let described = describe(&mut wire, TOPIC, "whole");
    assert_eq!(value(&described, "retention.ms"), (Some("3"), TOPIC_SOURCE));
    assert_eq!(value(&described, "retention.bytes").1, DEFAULT_SOURCE);
}

#[test]
fn metadata_auto_creates_a_topic_only_if_allowed() {
    for (setting, is_created) in [("auto.create.topics.enable=true", true), ("auto.create.topics.enable=false", false)]
    {
        let cluster = Cluster::start(1, &[setting, "num.partitions=3"]);
        let mut wire = WireClient::connect(&cluster.bootstrap());
        let mut lookup = |name: &str, allow_auto_topic_creation| {
            let topics = Some(vec![MetadataRequestTopic { name: Some(name.into()), ..Default::default() }]);
            let request = MetadataRequest { topics, allow_auto_topic_creation, ..Default::default() };
            let topic = wire.call_latest(&request).topics.remove(0);
            (topic.error_code, topic.partitions.len())
        };
        let unknown = (ErrorCode::UnknownTopicOrPartition, 0);
        assert_eq!(lookup("wanted", false), unknown);
        assert_eq!(lookup("wanted", false), unknown, "the request did not allow auto-creation");
        assert_eq!(lookup("wanted", true), unknown);
        // A request waits only briefly for the topic that it creates.
        let expected = if is_created { (ErrorCode::None, 3) } else { unknown };
        poll_until(&format!("the lookup follows {setting}"), || lookup("wanted", true), |found| *found == expected);
        assert_eq!(lookup("not/a/name", true), (ErrorCode::InvalidTopicException, 0));
    }
}

#[test]
fn election_is_not_needed_for_the_preferred_leader() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    create(&mut wire, vec![topic("led", 2, 1)], false);
    let select = |topic: &str, partitions: &[i32]| {
        let (topic, partitions) = (topic.into(), partitions.to_vec());
        Some(vec![TopicPartitions { topic, partitions, ..Default::default() }])
    };
    let mut elect = |election_type, topic_partitions| {
        let request = ElectLeadersRequest { election_type, topic_partitions, timeout_ms: 30_000, ..Default::default() };
        let response = wire.call_latest(&request);
        let results = response.replica_election_results.iter().flat_map(|topic| &topic.partition_result);
        (response.error_code, results.map(|it| (it.partition_id, it.error_code)).collect::<Vec<_>>())
    };
    assert_eq!(
        elect(0, None),
        (ErrorCode::None, Vec::new()),
        "an election for all partitions should list only those that changed"
    );
    let unneeded = vec![(0, ErrorCode::ElectionNotNeeded), (1, ErrorCode::ElectionNotNeeded)];
    assert_eq!(elect(0, select("led", &[0, 1])), (ErrorCode::None, unneeded));
    let unknown = vec![(2, ErrorCode::UnknownTopicOrPartition)];
    assert_eq!(elect(1, select("led", &[2])), (ErrorCode::None, unknown));
    assert_eq!(elect(7, None), (ErrorCode::InvalidRequest, Vec::new()));
}

#[test]
fn every_replica_serves_describe_producers() {
    let mut cluster = Cluster::start(2, &[]);
    let brokers = cluster.bootstrap();
    let brokers: Vec<_> = brokers.split(',').collect();
    create(&mut WireClient::connect(brokers[0]), vec![topic("written", 1, 2)], false);
    let topics = vec![TopicRequest { name: "written".into(), partition_indexes: vec![0], ..Default::default() }];
    let request = DescribeProducersRequest { topics, ..Default::default() };
    let error_code =
        |broker: &&str| WireClient::connect(broker).call_latest(&request).topics[0].partitions[0].error_code;
    cluster.wait_until("both replicas respond", || brokers.iter().all(|broker| error_code(broker) == ErrorCode::None));
}

#[test]
fn describe_producers_and_scram_credentials_return_empty_results() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    create(&mut wire, vec![topic("written", 1, 1)], false);
    let topic_id = wire.topic_id("written");
    wire.produce(topic_id, 0, b"without an id");
    let topics = vec![TopicRequest { name: "written".into(), partition_indexes: vec![0, 1], ..Default::default() }];
    let response = wire.call_latest(&DescribeProducersRequest { topics, ..Default::default() });
    let result = |index: usize| {
        let partition = &response.topics[0].partitions[index];
        (partition.error_code, partition.active_producers.len())
    };
    assert_eq!(result(0), (ErrorCode::None, 0));
    assert_eq!(result(1), (ErrorCode::UnknownTopicOrPartition, 0));

    let all = wire.call_latest(&DescribeUserScramCredentialsRequest::default());
    assert_eq!((all.error_code, all.results.len()), (ErrorCode::None, 0));
    let users = Some(vec![UserName { name: "u".into(), ..Default::default() }]);
    let one = wire.call_latest(&DescribeUserScramCredentialsRequest { users, ..Default::default() });
    assert_eq!(one.results[0].error_code, ErrorCode::ResourceNotFound);
}
