//! Tests that the limits on metadata changes hold on every port, and that a node can load what was accepted.

use dohle::kafka_wire::ErrorCode;

use crate::cluster::Cluster;
use crate::health::{dohle, json};
use crate::kafka_api::{APPEND, SET, TOPIC, WireClient, alter, change, create, describe, topic, value};
use crate::process::{http_text, poll_until};

/// Kafka's limit on the length of a setting's value.
const MAX_VALUE_BYTES: usize = 32_767;

fn metric(cluster: &Cluster, name: &str) -> f64 {
    let (_, text) = http_text(cluster.admin(1), "/metrics").unwrap();
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).expect(name).parse().unwrap()
}

#[track_caller]
fn assert_fails(cluster: &Cluster, args: &str, expected: &str) {
    let (code, text) = dohle(cluster, 1, args);
    assert!(code != Some(0) && text.contains(expected), "expected {expected:?}, got {text:.500}");
}

/// Returns the number 1000 with leading zeros.
fn padded_number(bytes: usize) -> String {
    format!("{}1000", "0".repeat(bytes - 4))
}

#[test]
fn a_long_value_is_rejected_and_the_longest_ones_survive_a_restart() {
    let mut cluster = Cluster::start(1, &["dohle.quorum.snapshot.entries=10"]);
    let too_long = padded_number(MAX_VALUE_BYTES + 1);
    assert_fails(&cluster, &format!("topic create t --config retention.ms={too_long}"), "maximum value size");

    let longest = padded_number(MAX_VALUE_BYTES);
    for number in 0..5 {
        json(&cluster, 1, &format!("topic create t{number} --config retention.ms={longest}"));
    }
    // The log is purged hundreds of entries at a time. Afterwards, a starting broker needs a snapshot.
    let mut wire = WireClient::connect(cluster.kafka(1));
    for number in 0..300 {
        let bytes = (1_000_000 + number).to_string();
        let resource = change(TOPIC, "t0", &[("retention.bytes", SET, Some(&bytes))]);
        assert_eq!(alter(&mut wire, vec![resource]), [ErrorCode::None]);
    }
    cluster.stop(1);
    cluster.restart(1);
    let described = describe(&mut WireClient::connect(cluster.kafka(1)), TOPIC, "t4");
    assert_eq!(value(&described, "retention.ms").0, Some("1000"));
}

#[test]
fn appending_to_a_list_adds_no_duplicates_and_stops_at_the_limit() {
    let cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(cluster.kafka(1));
    create(&mut wire, vec![topic("t", 1, 1), topic("other", 1, 1)], false);
    for (operation, items) in [(SET, "delete,Delete"), (APPEND, "DELETE,compact,compact")] {
        let resource = change(TOPIC, "t", &[("cleanup.policy", operation, Some(items))]);
        assert_eq!(alter(&mut wire, vec![resource]), [ErrorCode::None]);
    }
    assert_eq!(value(&describe(&mut wire, TOPIC, "t"), "cleanup.policy").0, Some("delete,compact"));

    let append = |name: &str, broker: i32| {
        let replicas: Vec<String> = (0..3_000).map(|partition| format!("{partition}:{broker}")).collect();
        change(TOPIC, name, &[("leader.replication.throttled.replicas", APPEND, Some(&replicas.join(",")))])
    };
    assert_eq!(alter(&mut wire, vec![append("t", 1)]), [ErrorCode::None]);
    let outcomes = alter(&mut wire, vec![append("t", 2), append("other", 2)]);
    assert_eq!(outcomes, [ErrorCode::InvalidConfig, ErrorCode::None]);
}

#[test]
fn both_ports_share_the_mutation_quota() {
    let cluster = Cluster::start(1, &[]);
    json(&cluster, 1, "quota set --user ANONYMOUS controller_mutation_rate=0.001");
    poll_until("the quota applies", || metric(&cluster, "dohle_quotas"), |count| *count > 0.0);

    // A request that the controller rejects costs nothing.
    assert_fails(&cluster, "topic create first --partitions 5 --config retention.ms=never", "retention.ms");
    json(&cluster, 1, "topic create first --partitions 5");

    assert_fails(
        &cluster,
        "topic create second --partitions 1",
        "User:ANONYMOUS has used up its controller_mutation_rate",
    );
    assert_fails(&cluster, "topic add-partitions first --count 1", "controller_mutation_rate");
    assert_fails(&cluster, "topic delete first --yes", "controller_mutation_rate");
    let created = create(&mut WireClient::connect(cluster.kafka(1)), vec![topic("second", 1, 1)], false);
    assert_eq!(created[0].1, ErrorCode::ThrottlingQuotaExceeded);
}

#[test]
fn full_metadata_can_be_emptied_or_given_more_room() {
    let cluster = Cluster::start(1, &["dohle.metadata.max.bytes=2000"]);
    json(&cluster, 1, "topic create first --partitions 6");
    assert!((1_000.0..2_000.0).contains(&metric(&cluster, "dohle_metadata_bytes")));
    assert_fails(&cluster, "topic create second --partitions 6", "dohle.metadata.max.bytes");
    let created = create(&mut WireClient::connect(cluster.kafka(1)), vec![topic("second", 6, 1)], false);
    assert_eq!(created[0].1, ErrorCode::PolicyViolation);

    json(&cluster, 1, "topic delete first --purge --yes");
    json(&cluster, 1, "topic create second --partitions 6");
    json(&cluster, 1, "config set dohle.metadata.max.bytes=1");
    json(&cluster, 1, "config set dohle.metadata.max.bytes=100000");
    json(&cluster, 1, "topic create third --partitions 6");
}

#[test]
fn a_large_command_gets_the_outcome_of_each_item() {
    let cluster = Cluster::start(1, &[]);
    let mut topics: Vec<_> = (0..3_000).map(|number| topic(&format!("{number:?>40}"), 1, 1)).collect();
    topics.push(topic("legal", 1, 1));
    let outcomes = create(&mut WireClient::connect(cluster.kafka(1)), topics, false);
    assert_eq!(outcomes.len(), 3_001);
    assert_eq!(outcomes.iter().filter(|(_, code)| code.is_error()).count(), 3_000);
}
