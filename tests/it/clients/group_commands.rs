//! Tests of `dohle group` on a librdkafka group. The commands must work through any node, not just the coordinator.

use std::time::Duration;

use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use serde_json::{Value, json};

use super::create_topic;
use crate::cluster::{Cluster, LONG_SESSION};
use crate::health::{dohle, json, json_at, wait_for_output};
use crate::kafka_api::{WireClient, create, topic_on};
use crate::process::{TIMEOUT, eventually, poll_until};

const TOPIC: &str = "orders";

#[test]
fn classic_group_is_listed_described_reset_and_deleted() {
    check_group_commands("classic");
}

#[test]
fn consumer_group_is_listed_described_reset_and_deleted() {
    check_group_commands("consumer");
}

#[test]
fn a_list_is_incomplete_while_a_coordinator_is_missing() {
    // The controller would otherwise add a second replica to the internal topics.
    let settings = [LONG_SESSION, "offsets.topic.replication.factor=1", "transaction.state.log.replication.factor=1"];
    let mut cluster = Cluster::start(1, &settings);
    cluster.launch_another(&["process.roles=broker"]);
    cluster.wait_ready(2);
    let topics = vec![topic_on("__consumer_offsets", &[2]), topic_on("__transaction_state", &[2])];
    let created = create(&mut WireClient::connect(cluster.kafka(1)), topics, false);
    assert!(created.iter().all(|(_, code)| !code.is_error()), "{created:?}");
    let commands = ["group list -o json", "transaction list -o json"];
    for command in commands {
        wait_for_output(&cluster, 1, command, 0, "[]");
    }

    cluster.kill(2);
    for command in commands {
        let text = wait_for_output(&cluster, 1, command, 6, "the list may be incomplete");
        assert!(text.starts_with("[]\n"), "the known part should be printed: {text}");
    }
}

fn check_group_commands(protocol: &str) {
    let mut cluster = Cluster::start(3, &[]);
    let client = cluster.client();
    create_topic(&client, TOPIC, (3, 1), &[]);
    wait_for_output(&cluster, 1, "group list -o json", 0, "[]");
    produce(&client, &[(0, 10), (1, 10)]);
    let member = consume(&mut cluster, protocol, 20);
    produce(&client, &[(0, 5)]);

    let listed = json!([{
        "group": "billing", "type": protocol, "state": "Stable", "members": 1, "lag": 5, "topic_lags": {TOPIC: 5},
    }]);
    // A list lacks the groups of a broker that a pause has fenced, and the lags of its partitions.
    for node in 1..=3 {
        let list = || json_at(cluster.admin(node), "group list");
        poll_until(&format!("node {node} lists {listed}"), list, |groups| *groups == listed);
    }

    // A lag is unknown if a leader responds late.
    let has_lags = |group: &Value| (0..3_usize).all(|index| group["partitions"][index]["lag_seconds"].is_i64());
    let described = poll_until("all lags are known", || json(&cluster, 1, "group describe billing"), has_lags);
    let partitions = described["partitions"].as_array().unwrap();
    let offsets = partitions.iter().map(|it| json!([it["partition"], it["committed"], it["end_offset"], it["lag"]]));
    assert_eq!(offsets.collect::<Vec<_>>(), [json!([0, 10, 15, 5]), json!([1, 10, 10, 0]), json!([2, null, 0, 0])]);
    assert!(partitions[0]["lag_seconds"].is_i64() && partitions[1]["lag_seconds"] == 0, "{described}");
    assert!((1..=3).any(|node| described["coordinator"] == cluster.kafka(node)), "{described}");
    assert!(partitions.iter().all(|partition| partition["member"]["client_id"] == "till"), "{described}");
    let (code, output) = dohle(&cluster, 2, "group describe biling");
    assert_eq!((code, output.as_str()), (Some(4), "error: group biling does not exist\nhint: did you mean billing?\n"));
    let (code, output) = dohle(&cluster, 2, "group reset other --all-topics --to-earliest");
    assert_eq!((code, output.as_str()), (Some(4), "error: group other does not exist\nhint: run `dohle group list`\n"));

    let reset = "group reset billing --topic orders:0 --shift-by -2";
    for command in [reset, "group delete billing"] {
        let (code, output) = dohle(&cluster, 3, command);
        assert_eq!(code, Some(5));
        assert!(output.starts_with("error: group billing has active members: till on 127."), "{output}");
    }
    drop(member);
    let lag = |cluster: &Cluster| {
        let summary = || json_at(cluster.admin(1), "group list")[0].clone();
        let is_settled = |group: &Value| group["members"] == 0 && group["lag"].is_i64();
        poll_until("the group is empty and its lag is known", summary, is_settled)["lag"].clone()
    };
    assert_eq!(lag(&cluster), 5);
    assert_eq!(json(&cluster, 3, reset)["executed"], false);
    assert_eq!(lag(&cluster), 5);
    let done = json(&cluster, 3, &format!("{reset} --execute"));
    let moved = json!([{"topic": "orders", "partition": 0, "before": 10, "after": 8, "lag": 7}]);
    assert_eq!((&done["executed"], &done["partitions"]), (&json!(true), &moved));
    assert_eq!(lag(&cluster), 7);

    let deleted = json(&cluster, 2, "group delete billing");
    assert_eq!(deleted[0]["offsets"][0], json!({"topic": "orders", "partition": 0, "offset": 8}));
    wait_for_output(&cluster, 1, "group list -o json", 0, "[]");
}

/// Produces the given number of records to each partition.
fn produce(client: &ClientConfig, counts: &[(i32, usize)]) {
    let producer: BaseProducer = client.create().unwrap();
    for (partition, count) in counts {
        for _ in 0..*count {
            let record = BaseRecord::<(), _>::to(TOPIC).partition(*partition).payload("an order");
            producer.send(record).map_err(|(error, _)| error).unwrap();
        }
    }
    producer.flush(TIMEOUT).unwrap();
}

/// Returns a group member that has consumed and committed `count` records.
fn consume(cluster: &mut Cluster, protocol: &str, count: usize) -> BaseConsumer {
    let mut config = cluster.client();
    config.set("group.id", "billing").set("client.id", "till").set("auto.offset.reset", "earliest");
    let consumer: BaseConsumer =
        config.set("group.protocol", protocol).set("enable.auto.commit", "false").create().unwrap();
    consumer.subscribe(&[TOPIC]).unwrap();
    let mut read = 0;
    cluster.wait_until("the group has read all records", || {
        // An empty poll does not mean that all records were read: it also happens during a rebalance.
        read += usize::from(consumer.poll(Duration::from_millis(100)).is_some_and(|record| record.is_ok()));
        read == count
    });
    eventually("the coordinator accepts the commit", || consumer.commit_consumer_state(CommitMode::Sync));
    consumer
}
