//! Tests of `dohle metadata log|at|diff` and `dohle events`.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use dohle::grpc::admin::MetadataLogRequest;
use dohle::grpc::admin::metadata_client::MetadataClient;
use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::delete_topics::DeleteTopicsRequest;
use serde_json::{Value, json};
use tonic::transport::Endpoint;

use crate::cluster::Cluster;
use crate::health::{dohle, json};
use crate::kafka_api::WireClient;
use crate::process::{DOHLE, poll_until, with_timeout};

/// Runs a listing until it has an entry whose summary contains `text`, and returns the first such entry.
fn find_entry(cluster: &Cluster, node: usize, args: &str, text: &str) -> Value {
    let find = || {
        let output = dohle(cluster, node, &format!("{args} -o json")).1;
        let mut entries = output.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let found = entries.find(|entry| entry["summary"].as_str().is_some_and(|it| it.contains(text)));
        found.ok_or(output)
    };
    poll_until("the entry is listed", find, Result::is_ok).unwrap()
}

fn time_of(entry: &Value) -> jiff::Timestamp {
    jiff::Timestamp::from_millisecond(entry["timestamp_ms"].as_i64().unwrap()).unwrap()
}

#[test]
fn the_client_that_deleted_a_topic_is_found_after_a_restart() {
    let mut cluster = Cluster::start(1, &[]);
    json(&cluster, 1, "topic create orders");
    let mut wire = WireClient::connect(cluster.kafka(1));
    let request = DeleteTopicsRequest { topic_names: vec!["orders".into()], timeout_ms: 10_000, ..Default::default() };
    assert_eq!(wire.call(5, &request).responses[0].error_code, ErrorCode::None);
    let address = wire.local_ip().to_string();
    cluster.kill(1);
    cluster.restart(1);
    let origin = find_entry(&cluster, 1, "metadata log --topic orders", "deleted")["origin"].take();
    let found = json!([origin["principal"], origin["client_id"], origin["address"], origin["api"]]);
    assert_eq!(found, json!(["User:ANONYMOUS", "test", address, "DeleteTopics"]));
}

#[test]
fn past_states_show_a_setting_before_and_after_its_change() {
    let cluster = Cluster::start(1, &[]);
    json(&cluster, 1, "topic create orders --config retention.ms=111000");
    let created = time_of(&find_entry(&cluster, 1, "metadata log", "topic orders was created"));
    json(&cluster, 1, "topic alter orders --config retention.ms=222000");
    let retention = |time: &str| {
        json(&cluster, 1, &format!("metadata at {time} /config/topics/orders"))["config"]["retention.ms"].take()
    };
    assert_eq!([retention(&created.to_string()), retention("now")], ["111000", "222000"]);
    find_entry(
        &cluster,
        1,
        &format!("metadata diff {created} now"),
        "retention.ms of topic orders was changed from 111000 to 222000",
    );
    assert!(dohle(&cluster, 1, "metadata diff 1d now").1.contains("topic orders was created"));
    let (code, text) = dohle(&cluster, 1, "metadata at 1d");
    assert!(code == Some(2) && text.contains("the history begins at") && text.contains("hint: "), "{text}");
}

#[test]
fn a_failover_is_one_entry_and_reaches_a_follower() {
    let mut cluster = Cluster::start(3, &["auto.leader.rebalance.enable=false"]);
    json(&cluster, 1, "topic create orders --partitions 6 --replication-factor 3");
    let victim = cluster.active_controller();
    let survivor = victim % 3 + 1;
    let mut command = with_timeout(DOHLE);
    command.args(["events", "--follow", "--admin", cluster.admin(survivor)]).stdout(Stdio::piped());
    let mut follower = command.spawn().unwrap();
    let mut lines = BufReader::new(follower.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.contains("topic orders was created")));
    cluster.kill(victim);
    assert!(lines.any(|line| line.contains("leaders moved")));

    let entry = find_entry(&cluster, survivor, "events --topic orders", &format!("node {victim} was fenced ("));
    assert!(entry["summary"].as_str().unwrap().ends_with(": 2 leaders moved, 6 ISRs shrank"), "{entry}");
    let expanded = dohle(&cluster, survivor, &format!("events --expand {}", entry["index"])).1;
    assert_eq!(expanded.matches(" of orders-").count(), 8, "{expanded}");

    // Each of the two leaders expands its ISRs with commands of its own.
    cluster.restart(victim);
    let merged = find_entry(&cluster, survivor, "events --topic orders", "6 ISRs expanded");
    assert_eq!(merged["summary"], format!("6 ISRs expanded to include node {victim}"));
    let args = format!("events --topic orders --expand {}-{} -o json", merged["index"], merged["last_index"]);
    let entries = dohle(&cluster, survivor, &args).1;
    assert!(entries.matches("change_count").count() > 1 && entries.matches("isr_changed").count() == 6, "{entries}");
    cluster.kill(survivor);
    assert!(!follower.wait().unwrap().success(), "the follower should report that its node is gone");
}

#[test]
fn deleting_restoring_and_purging_a_topic_are_listed() {
    let cluster = Cluster::start(1, &[]);
    for command in ["create", "delete", "restore", "delete", "purge"] {
        json(&cluster, 1, &format!("topic {command} orders"));
    }
    let text = dohle(&cluster, 1, "metadata log --topic orders").1;
    let changes: Vec<_> = text.split("topic orders was ").skip(1).map(|it| it.split(' ').next().unwrap()).collect();
    assert_eq!(changes, ["created", "deleted", "restored", "deleted", "purged"], "{text}");
    assert_eq!(text.matches(", and can be restored until ").count(), 2, "{text}");
}

#[test]
fn without_a_history_only_followers_see_changes() {
    let mut cluster = Cluster::start(1, &["dohle.metadata.history.retention.bytes=0"]);
    for command in ["events", "metadata log", "metadata at now", "metadata diff 1s now"] {
        let (code, text) = dohle(&cluster, 1, command);
        assert!(code != Some(0) && text.contains("dohle.metadata.history.retention.bytes"), "{text}");
    }
    let mut command = with_timeout(DOHLE);
    command.args(["events", "--follow", "--admin", cluster.admin(1)]).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut follower = command.spawn().unwrap();
    let mut warnings = BufReader::new(follower.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(warnings.any(|line| line.starts_with("warning: showing only new changes")));
    json(&cluster, 1, "topic create orders");
    let mut lines = BufReader::new(follower.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.contains("topic orders was created")));
    cluster.kill(1);
    follower.wait().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_do_not_use_up_the_limit_on_queries() {
    let cluster = Cluster::start(1, &[]);
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.admin(1))).unwrap();
    let (mut client, mut followers) = (MetadataClient::new(endpoint.connect().await.unwrap()), Vec::new());
    // A node runs 16 queries at once.
    for number in 0..18 {
        let name = format!("topic-{number}");
        let topic = Some(name.clone());
        let request = MetadataLogRequest { topic, follow: true, max_delay_ms: 5_000, ..Default::default() };
        let mut replies = client.log(request).await.unwrap().into_inner();
        assert_eq!(replies.message().await.unwrap().unwrap().range.unwrap().unavailable_reason, None);
        json(&cluster, 1, &format!("topic create {name}"));
        assert!(replies.message().await.unwrap().unwrap().entry.unwrap().summary.contains("created"));
        followers.push(replies);
    }
    json(&cluster, 1, "metadata at now");
}
