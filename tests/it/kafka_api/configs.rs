//! Tests that all of Kafka's configuration keys are described, and tests of group and per-broker configuration.

use std::io::BufRead;
use std::process::Command;

use dohle::config::{Key, ignore_reason, table, unsupported_reason};
use dohle::kafka_wire::messages::describe_configs::DescribeConfigsResourceResult;
use dohle::kafka_wire::messages::incremental_alter_configs::IncrementalAlterConfigsRequest;
use dohle::kafka_wire::messages::list_config_resources::ListConfigResourcesRequest;
use dohle::kafka_wire::{ErrorCode, Text};

use super::admin::{
    BROKER, DEFAULT_SOURCE, DELETE, SET, TOPIC, alter, change, create, describe, topic, topic_on, value,
};
use super::coordinators::group_coordinator;
use super::wire::{WireClient, batch};
use crate::cluster::Cluster;
use crate::process::poll_until;

const CLIENT_METRICS: i8 = 16;
const GROUP: i8 = 32;
const GROUP_SOURCE: i8 = 8;

/// Config type names, indexed by their DescribeConfigs code.
const TYPES: [&str; 10] =
    ["unknown", "boolean", "string", "int", "short", "long", "double", "list", "class", "password"];

#[test]
fn describe_configs_returns_every_kafka_key() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    create(&mut wire, vec![topic("t", 1, 1)], false);
    let described = [("broker", BROKER, "1"), ("topic", TOPIC, "t"), ("group", GROUP, "g")]
        .map(|(kind, resource_type, name)| (kind, describe(&mut wire, resource_type, name).configs));
    let mut mismatches = Vec::new();
    for line in include_str!("configs.tsv").lines().filter(|line| !line.starts_with('#')) {
        let [resource, key, config_type, default] = line.split('\t').collect::<Vec<_>>()[..] else {
            panic!("{line:?} should have four columns");
        };
        let configs = &described.iter().find(|(kind, _)| *kind == resource).unwrap().1;
        let Some(ours) = configs.iter().find(|ours| ours.name == *key) else {
            mismatches.push(format!("{resource} has no {key}"));
            continue;
        };
        let DescribeConfigsResourceResult { value, config_source, .. } = ours;
        // If Dohle's default deliberately differs from Kafka's, the table of config keys records Kafka's value.
        let is_known_to_differ = table::server_key(key).is_some_and(|ours| ours.kafka_default == Some(default));
        let is_default = *config_source == DEFAULT_SOURCE && default != "*";
        if is_default && !is_known_to_differ && value.as_deref().unwrap_or("null") != default {
            mismatches.push(format!("{resource} has {key}={value:?}, expected {default}"));
        }
        if TYPES[ours.config_type as usize] != config_type {
            mismatches.push(format!("{resource}: {key} has type {}, expected {config_type}", ours.config_type));
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
    let node_id = described[0].1.iter().find(|ours| ours.name == *"node.id").unwrap();
    assert_eq!(node_id.value.as_deref(), Some("1"), "an automatically assigned node id should be described");
    let factor = described[0].1.iter().find(|ours| ours.name == *"default.replication.factor").unwrap();
    assert_eq!(factor.value.as_deref(), Some("1"), "the default should not exceed the number of brokers");

    let internal = "internal.segment.bytes";
    assert!(described[1].1.iter().all(|ours| ours.name != *internal), "an unset internal key should be omitted");
    assert_eq!(alter(&mut wire, vec![change(TOPIC, "t", &[(internal, SET, Some("2000"))])]), [ErrorCode::None]);
    assert_eq!(value(&describe(&mut wire, TOPIC, "t"), internal).0, Some("2000"));
}

/// Returns the ids of the consumer groups that have group-level configs, according to ListConfigResources.
fn groups(wire: &mut WireClient) -> Vec<String> {
    let request = ListConfigResourcesRequest { resource_types: vec![GROUP], ..Default::default() };
    let listed = wire.call_latest(&request).config_resources;
    assert!(listed.iter().all(|it| it.resource_type == GROUP), "{listed:?}");
    listed.iter().map(|it| it.resource_name.to_string()).collect()
}

#[test]
fn group_can_be_configured_before_it_exists() {
    let mut cluster = Cluster::start(1, &["group.share.max.delivery.count.limit=20"]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let set = |key, value| change(GROUP, "readers", &[(key, SET, Some(value))]);
    assert_eq!(alter(&mut wire, vec![set("consumer.session.timeout.ms", "50000")]), [ErrorCode::None]);
    assert_eq!(alter(&mut wire, vec![set("share.delivery.count.limit", "20")]), [ErrorCode::None]);
    for (key, wrong) in [
        ("consumer.session.timeout.ms", "44999"),
        ("consumer.heartbeat.interval.ms", "soon"),
        ("share.delivery.count.limit", "21"),
        ("share.auto.offset.reset", "never"),
        ("retention.ms", "1"),
    ] {
        assert_eq!(alter(&mut wire, vec![set(key, wrong)]), [ErrorCode::InvalidConfig], "{key}={wrong}");
    }
    let nameless = change(GROUP, "", &[("consumer.session.timeout.ms", SET, Some("50000"))]);
    assert_eq!(alter(&mut wire, vec![nameless]), [ErrorCode::InvalidRequest]);

    drop(wire);
    cluster.kill(1);
    cluster.restart(1);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let described = describe(&mut wire, GROUP, "readers");
    assert_eq!(value(&described, "consumer.session.timeout.ms"), (Some("50000"), GROUP_SOURCE));
    assert_eq!(value(&described, "share.delivery.count.limit"), (Some("20"), GROUP_SOURCE));
    assert_eq!(value(&described, "streams.num.standby.replicas"), (Some("0"), DEFAULT_SOURCE));
    let session = described.configs.iter().find(|it| it.name == *"consumer.session.timeout.ms").unwrap();
    let synonyms: Vec<_> = session.synonyms.iter().map(|it| (it.name.as_str(), it.value.as_deref())).collect();
    let server = ("group.consumer.session.timeout.ms", Some("45000"));
    assert_eq!(synonyms, [("consumer.session.timeout.ms", Some("50000")), server]);
    assert_eq!(
        describe(&mut wire, GROUP, "others").configs.len(),
        described.configs.len(),
        "every group should have all keys"
    );

    assert_eq!(groups(&mut wire), ["readers"]);
    let keys = ["consumer.session.timeout.ms", "share.delivery.count.limit"].map(|key| (key, DELETE, None));
    assert_eq!(alter(&mut wire, vec![change(GROUP, "readers", &keys)]), [ErrorCode::None]);
    assert_eq!(groups(&mut wire), [""; 0]);
}

#[test]
fn error_names_a_resource_that_cannot_be_configured() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let resources = vec![change(CLIENT_METRICS, "all", &[("interval.ms", SET, Some("1000"))])];
    let response = wire.call_latest(&IncrementalAlterConfigsRequest { resources, ..Default::default() });
    let message = response.responses[0].error_message.as_ref().map(Text::as_str);
    assert_eq!(message, Some("the configuration of client metrics \"all\" cannot be changed"));
}

#[test]
fn per_broker_config_applies_to_its_partitions() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    create(&mut wire, vec![topic("t", 1, 1)], false);
    let mut set = |key, value| alter(&mut wire, vec![change(BROKER, "1", &[(key, SET, Some(value))])]);
    assert_eq!(set("message.max.bytes", "100"), [ErrorCode::None]);
    assert_eq!(set("dohle.durability", "fsync"), [ErrorCode::InvalidConfig], "durability cannot be set per broker");
    assert_eq!(wire.try_produce("t", batch(&[0; 200])), ErrorCode::MessageTooLarge);
}

#[test]
fn min_isr_defaults_to_two_for_topics_with_three_replicas() {
    // Node 1 is the only controller, so the quorum survives the loss of both other nodes.
    let mut cluster = Cluster::start(1, &[]);
    for id in 2..=3 {
        cluster.launch_another(&["process.roles=broker"]);
        cluster.wait_ready(id);
    }
    let mut wire = WireClient::connect(cluster.kafka(1));
    create(&mut wire, vec![topic_on("triple", &[1, 2, 3]), topic_on("pair", &[1, 2])], false);
    group_coordinator(cluster.kafka(1), "readers");
    for (name, expected) in [("triple", "2"), ("pair", "1"), ("__consumer_offsets", "2")] {
        let described = describe(&mut wire, TOPIC, name);
        assert_eq!(value(&described, "min.insync.replicas"), (Some(expected), DEFAULT_SOURCE), "{name}");
    }

    cluster.stop(3);
    let send = || wire.try_produce("triple", batch(b"two copies"));
    poll_until("two replicas are in sync and accept a record", send, |code| *code == ErrorCode::None);
    cluster.stop(2);
    cluster.wait_until("only node 1 is in sync", || wire.partition("triple").isr_nodes == [1]);
    assert_eq!(wire.try_produce("triple", batch(b"one copy")), ErrorCode::NotEnoughReplicas);
    assert_eq!(wire.try_produce("pair", batch(b"one copy")), ErrorCode::None);
}

#[test]
fn min_isr_added_to_config_files_applies_after_a_rolling_restart() {
    let mut cluster = Cluster::start(3, &[]);
    create(&mut WireClient::connect(cluster.kafka(1)), vec![topic_on("t", &[1, 2])], false);
    for id in 1..=3 {
        cluster.stop(id);
        cluster.configure(id, &["min.insync.replicas=2"]);
        cluster.restart(id);
    }
    let mut wire = WireClient::connect(cluster.kafka(1));
    cluster.wait_until("both are in sync", || wire.partition("t").isr_nodes.len() == 2);
    cluster.stop(2);
    cluster.wait_until("one replica is below min.insync.replicas", || {
        wire.try_produce("t", batch(b"alone")) == ErrorCode::NotEnoughReplicas
    });
}

/// Every config key must be read by the code or listed as ignored, so that no setting silently has no effect.
#[test]
fn every_key_is_read_or_documented_as_ignored() {
    let is_read = |key: &&Key| {
        let mut search = Command::new("grep");
        search.args(["-rF", "--exclude=tests.rs", "--exclude-dir=tests", &format!("{:?}", key.name), "src"]);
        search.current_dir(env!("CARGO_MANIFEST_DIR")).output().unwrap().stdout.lines().count() > 1
    };
    let has_effect = |key: &&Key| ignore_reason(key.name).or_else(|| unsupported_reason(key)).is_none();
    let unread = table::server().filter(has_effect).filter(|key| !is_read(key)).map(|key| key.name);
    assert_eq!(unread.collect::<Vec<_>>(), [""; 0], "add these keys to src/config/ignored_keys.rs");
}
