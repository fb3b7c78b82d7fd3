//! Tests of `dohle config`, `dohle top`, and the `dohle topic` commands that show figures and change topics.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use dohle::grpc::admin::TrimTopicRequest;
use dohle::grpc::admin::logs_client::LogsClient;
use serde_json::{Value, json};
use tonic::Code;
use tonic::transport::Endpoint;

use crate::cluster::{Cluster, free_address};
use crate::health::{dohle, json, json_at};
use crate::kafka_api::WireClient;
use crate::process::{DOHLE, poll_until};

/// Runs a command on node 1, and checks its exit code and a part of its output.
#[track_caller]
fn check(cluster: &Cluster, args: &str, code: i32, expected: &str) {
    let (actual, output) = dohle(cluster, 1, args);
    assert!(actual == Some(code) && output.contains(expected), "`{args}` exited with {actual:?}:\n{output}");
}

fn produce(cluster: &Cluster, topic: &str, partition: i32, count: usize) {
    let mut wire = WireClient::connect(cluster.kafka(1));
    let id = wire.topic_id(topic);
    (0..count).for_each(|_| wire.produce(id, partition, b"record"));
}

/// Returns one field of each element of an array.
fn column(rows: &Value, field: &str) -> Value {
    rows.as_array().into_iter().flatten().map(|row| row[field].clone()).collect()
}

#[test]
fn settings_are_shown_and_changed_at_each_level() {
    let cluster = Cluster::start(1, &["log.retention.hours=48", "ssl.key.password=hunter2"]);
    json(&cluster, 1, "topic create orders");
    let retention = || {
        let entry = json(&cluster, 1, "config get --topic orders retention.ms")[0].take();
        json!([entry["value"], entry["level"]])
    };
    assert_eq!(retention(), json!(["172800000", "startup"]));
    check(&cluster, "config explain retention.ms", 0, "(2 days), set by the startup configuration of node 1");
    check(&cluster, "config set log.retention.ms=3600000 --dry-run", 0, "would set log.retention.ms=3600000");
    assert_eq!(retention(), json!(["172800000", "startup"]));
    check(&cluster, "config set log.retention.ms=3600000", 0, "set log.retention.ms=3600000 for the cluster");
    assert_eq!(retention(), json!(["3600000", "cluster"]));
    check(&cluster, "config set --node 1 log.retention.ms=7200000", 0, "for node 1 (was 3600000)");
    assert_eq!(retention(), json!(["7200000", "node"]));
    check(&cluster, "config explain retention.ms", 0, "(1 hour), set by the cluster (as log.retention.ms)");
    assert_eq!(json(&cluster, 1, "config explain log.retention.ms --node 1")[0]["value"], "7200000");
    check(&cluster, "topic alter orders --config retention.ms=60000", 0, "for topic orders (was 7200000)");
    assert_eq!(retention(), json!(["60000", "topic"]));
    check(&cluster, "config explain retention.ms --topic orders", 0, "(1 min), set by topic orders");
    assert_eq!(column(&json(&cluster, 1, "config get --topic orders"), "name"), json!(["retention.ms"]));
    check(&cluster, "topic alter orders --unset retention.ms", 0, "unset retention.ms for topic orders");
    check(&cluster, "config unset --node 1 log.retention.ms", 0, "unset log.retention.ms for node 1");
    assert_eq!(retention(), json!(["3600000", "cluster"]));
    json(&cluster, 1, "config set --group billing consumer.session.timeout.ms=50000");
    assert_eq!(column(&json(&cluster, 1, "config get --group billing"), "value"), json!(["50000"]));

    let min_isr =
        |owner: &str| column(&json(&cluster, 1, &format!("config explain min.insync.replicas{owner}")), "value");
    assert_eq!([min_isr(""), min_isr(" --topic orders")], [json!(["varies", "varies"]), json!(["1"])]);

    check(&cluster, "config get ssl.key.password", 0, "[hidden]");
    for args in ["config get --all -o json", "config get --node 1 --all -o json", "config explain ssl.key.password"] {
        let (code, output) = dohle(&cluster, 1, args);
        assert!(code == Some(0) && output.contains("ssl.key.password") && !output.contains("hunter2"), "{output}");
    }
    check(&cluster, "topic alter orders --config retention.ms=soon", 2, "Invalid value soon");
    let two_keys = "topic alter orders --config cleanup.policy=delete --config retention.ms=soon";
    check(&cluster, two_keys, 2, "hint: run `dohle config explain retention.ms`");
    check(&cluster, "topic alter orders --unset retention.m", 2, "did you mean retention.ms?");
    check(&cluster, "config set retention.ms=1", 2, "select a topic with --topic");
    check(&cluster, "config set --topic missing retention.ms=1", 4, "topic missing does not exist");
    check(&cluster, "config get --node 7", 4, "broker 7 is not registered");
}

#[test]
fn explain_without_a_cluster_says_that_it_shows_the_local_configuration() {
    let address = free_address();
    let output =
        Command::new(DOHLE).args(["config", "explain", "num.partitions", "--admin", &address]).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success() && text.contains("local configuration only: cannot connect to"), "{text}");
    assert_eq!(json_at(&address, "config explain num.partitions")[0]["source"], "local");

    let addresses = format!("{address},{}", free_address());
    let output =
        Command::new(DOHLE).args(["config", "explain", "num.partitions", "--admin", &addresses]).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.contains("local configuration only: cannot use any of the listed nodes\n"), "{text}");
}

#[test]
fn topics_are_measured_grown_and_trimmed() {
    let cluster = Cluster::start(1, &[]);
    json(&cluster, 1, "topic create compacted --config cleanup.policy=compact");
    json(&cluster, 1, "topic create orders --partitions 1");
    let partitions = |field| column(&json(&cluster, 1, "topic describe orders")["partitions"], field);
    check(&cluster, "topic add-partitions orders --total 5 --dry-run", 0, "would grow topic orders from 1 to 5");
    check(&cluster, "topic add-partitions orders --count 1", 0, "grew topic orders from 1 to 2");
    check(&cluster, "topic add-partitions orders --total 1", 2, "INVALID_PARTITIONS");
    poll_until("the new partition is ready", || partitions("end_offset"), |ends| *ends == json!([0, 0]));
    produce(&cluster, "orders", 0, 10);
    produce(&cluster, "orders", 1, 3);
    assert_eq!(partitions("end_offset"), json!([10, 3]));
    let listed = json(&cluster, 1, "topic list --sort size");
    assert_eq!([column(&listed, "name"), column(&listed, "records")], [json!(["orders", "compacted"]), json!([13, 0])]);
    let segment = cluster.partition_dir(1, "orders-0").join("00000000000000000000.log");
    assert_eq!(partitions("size_bytes")[0], segment.metadata().unwrap().len());
    let size = format!("(size {}B, id ", listed[0]["size_bytes"]);
    check(&cluster, "topic delete orders --dry-run", 0, &size);
    check(&cluster, "topic consume orders --offset 4", 0, "beyond the end of orders-1 (valid range 0 to 3)\n");
    check(&cluster, "topic consume orders --offset 11", 0, "orders-0 (valid range 0 to 10), and of 1 other");
    assert_eq!(dohle(&cluster, 1, "topic consume orders --offset 10 --partition 0"), (Some(0), String::new()));

    check(&cluster, "topic trim orders --all --dry-run", 0, "would delete up to 13 records");
    check(&cluster, "topic trim orders --before-offset 4", 2, "beyond the end of orders-1");
    check(&cluster, "topic trim orders --all --partition 0,2", 4, "has no partition 2");
    check(&cluster, "topic trim compacted --all --dry-run", 5, "cleanup.policy does not include delete");
    check(&cluster, "topic trim orders --older-than 1d", 0, "deleted up to 0 records");
    assert_eq!(partitions("start_offset"), json!([0, 0]));
    check(&cluster, "topic trim orders --before-offset 4 --partition 0", 0, "deleted up to 4 records");
    assert_eq!(partitions("start_offset"), json!([4, 0]));
    check(&cluster, "topic trim orders --before-time 2999-01-01 --yes", 0, "deleted up to 9 records");
    assert_eq!(partitions("start_offset"), json!([10, 3]));
}

#[tokio::test(flavor = "multi_thread")]
async fn trim_is_rejected_if_the_topic_was_created_again() {
    let cluster = Cluster::start(1, &[]);
    json(&cluster, 1, "topic create orders --partitions 1");
    let topic_id = Some(WireClient::connect(cluster.kafka(1)).topic_id("orders").to_string());
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.admin(1))).unwrap();
    let mut client = LogsClient::new(endpoint.connect().await.unwrap());
    let trim = TrimTopicRequest { name: "orders".into(), offsets: [(0, -1)].into(), topic_id, ..Default::default() };
    client.trim(trim.clone()).await.unwrap();

    json(&cluster, 1, "topic delete orders");
    json(&cluster, 1, "topic create orders --partitions 1");
    let status = client.trim(trim).await.unwrap_err();
    assert_eq!(status.code(), Code::FailedPrecondition);
    assert_eq!(status.message(), "topic orders has been deleted and created again");
}

#[test]
fn rates_show_the_busiest_partition() {
    let cluster = Cluster::start(1, &[]);
    json(&cluster, 1, "topic create idle");
    json(&cluster, 1, "topic create orders --partitions 2");
    let mut wire = WireClient::connect(cluster.kafka(1));
    let (id, is_done) = (wire.topic_id("orders"), AtomicBool::new(false));
    let [top, listed] = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                wire.produce(id, 1, b"record");
            }
        });
        let outputs = ["top --once --interval 1s", "topic list --sort rate"].map(|it| json_at(cluster.admin(1), it));
        is_done.store(true, Ordering::Relaxed);
        outputs
    });
    let busiest = &top["partitions"][0];
    assert!(busiest["topic"] == "orders" && busiest["partition"] == 1, "{top}");
    assert!(busiest["rates"]["bytes_in"].as_f64() > Some(0.0), "{top}");
    assert!(top["clients"][0]["client_id"] == "test" && top["clients"][0]["bytes_in"].as_f64() > Some(0.0), "{top}");
    assert_eq!(top["topics"][1]["rates"], json!({"records_in": 0.0, "bytes_in": 0.0, "bytes_out": 0.0}));
    assert!(listed[0]["name"] == "orders" && listed[0]["rates"]["records_in"].as_f64() > Some(0.0), "{listed}");
}

#[test]
fn a_frozen_broker_leaves_only_its_own_figures_unknown() {
    let mut cluster = Cluster::start(1, &[]);
    let other = cluster.join();
    check(&cluster, "cluster status --wait --brokers 2", 0, "");
    json(&cluster, 1, "topic create orders --partitions 2 --replication-factor 1");
    let partitions = || json_at(cluster.admin(1), "topic describe orders")["partitions"].take();
    let before = poll_until("both leaders report", partitions, |it| column(it, "end_offset") == json!([0, 0]));
    assert_eq!(json(&cluster, 1, &format!("config get node.id --node {other}"))[0]["value"], other.to_string());

    cluster.freeze(other);
    let expected = before.as_array().unwrap().iter().map(|it| if it["leader"] == 1 { json!(0) } else { Value::Null });
    let expected: Value = expected.collect();
    assert_ne!(expected, json!([0, 0]), "the frozen broker should lead a partition");
    poll_until("only node 1 reports", || column(&partitions(), "size_bytes"), |sizes| *sizes == expected);
    check(&cluster, "topic list", 0, "  ?");
    cluster.kill(other);
}
