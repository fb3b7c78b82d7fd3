//! Tests that a removed node stays idle when it starts again, and that it loses no records.

use serde_json::{Value, json};

use super::findings::{arguments, run, wait_for_finding, wait_for_result, wait_until_gone};
use super::transactions::{payload_counts, produce_numbers};
use crate::cluster::Cluster;
use crate::health::{dohle, json, json_at, quorum, wait_for_output};
use crate::kafka_api::{WireClient, create, topic_on};
use crate::process::poll_until;

const RECORDS: usize = 100;

fn wait_for_voters(cluster: &Cluster, count: usize) {
    let has_count = |quorum: &Value| quorum["voters"].as_array().is_some_and(|voters| voters.len() == count);
    poll_until(&format!("the quorum has {count} voters"), || quorum(cluster.admin(1)), has_count);
}

/// Waits until node 3 is active, and returns its entry in `dohle node list`.
fn wait_for_third_node(cluster: &Cluster) -> Value {
    let find = || json_at(cluster.admin(1), "node list")[2].clone();
    poll_until("node 3 is active", find, |node| node["state"] == "active")
}

/// Takes node 3 out of the quorum, stops it and unregisters it, without moving its replicas.
fn remove_third_node(cluster: &mut Cluster) {
    // The change is refused while the controller has no contact with a remaining voter, as just after an election.
    let is_stable = |quorum: &Value| quorum["failure_tolerance"] == 1;
    poll_until("all voters are available", || quorum(cluster.admin(1)), is_stable);
    let remove = || wait_for_result(cluster, 1, "quorum remove 3");
    let (code, text) = poll_until("the change is possible", remove, |(_, text)| !text.contains("lose its majority"));
    assert_eq!(code, Some(0), "{text}");
    cluster.stop(3);
    poll_until("node 3 is removed", || dohle(cluster, 1, "node remove 3 --yes"), |(code, _)| *code == Some(0));
}

#[test]
fn removed_node_is_idle_until_it_is_readmitted_or_emptied() {
    let mut cluster = Cluster::start(3, &[]);
    create(&mut WireClient::connect(cluster.kafka(1)), vec![topic_on("alone", &[3])], false);
    produce_numbers(&cluster.client(), "alone", 0..RECORDS);
    remove_third_node(&mut cluster);
    let (code, text) = wait_for_result(&cluster, 1, "node readmit 3");
    assert!(code == Some(5) && text.contains("has not started since it was removed"), "{text}");

    // The node explains why it is idle, also after a second restart.
    cluster.restart(3);
    cluster.stop(3);
    cluster.restart(3);
    assert_eq!(wait_for_third_node(&cluster)["awaits_readmission"], true);
    let is_logged = |lines: &Vec<String>| lines.iter().any(|line| line.contains("broker.awaiting_readmission"));
    poll_until("node 3 logs why it is idle", || cluster.log(3), is_logged);
    let list = wait_for_output(&cluster, 1, "node list", 0, "active,removed");
    assert!(list.contains("dohle node readmit 3"), "{list}");

    // It serves the only copy of its partition, but gets neither new replicas nor a vote.
    assert_eq!(payload_counts(&cluster.client(), "alone", "read_committed").len(), RECORDS);
    json(&cluster, 1, "topic create fresh --partitions 6");
    assert_eq!(wait_for_third_node(&cluster)["replicas"], 1);
    for command in ["node undrain 3", "quorum add 3"] {
        let (code, text) = wait_for_result(&cluster, 1, command);
        assert!(code != Some(0) && text.contains("dohle node readmit 3"), "{command}: {text}");
    }
    assert_eq!(run(&cluster, 1, "node readmit 3 --dry-run").lines().next(), Some("would readmit node 3"));
    assert_eq!(quorum(cluster.admin(1))["voters"].as_array().map(Vec::len), Some(2));

    let finding = wait_for_finding(&cluster, 1, "node_awaiting_readmission", "Node 3");
    let readmitted = json(&cluster, 1, arguments(&finding));
    wait_until_gone(&cluster, 1, "node_awaiting_readmission");
    assert_eq!([&readmitted["awaits_readmission"], &readmitted["draining"]], [&json!(false); 2]);
    wait_for_voters(&cluster, 3);
    json(&cluster, 1, "topic create wide --replication-factor 3");

    // An empty node with the same id is another node, and needs no readmission.
    remove_third_node(&mut cluster);
    std::fs::remove_dir_all(cluster.data_directory(3)).unwrap();
    cluster.configure(3, &["node.id=3"]);
    cluster.restart(3);
    assert_eq!(wait_for_third_node(&cluster)["draining"], false);
    wait_for_voters(&cluster, 3);
}
