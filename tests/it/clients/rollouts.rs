//! Tests the probe and the commands with which an orchestrator restarts and resizes a cluster.

use serde_json::{Value, json};

use super::create_topic;
use super::findings::wait_for_result;
use super::transactions::{payload_counts, produce_numbers};
use crate::cluster::Cluster;
use crate::health::{json_at, quorum, wait_for_output};
use crate::kafka_api::{WireClient, create, topic_on};
use crate::process::{http_get, poll_until};

const RECORDS: usize = 1_000;

#[test]
fn a_rollout_waits_for_a_wiped_node_but_not_for_a_single_replica() {
    let mut cluster = Cluster::start(3, &[]);
    let mut wire = WireClient::connect(cluster.kafka(1));
    create(&mut wire, vec![topic_on("shared", &[1, 2, 3])], false);

    // A throttle lets the first frame of a rebuild through, so the log must fill several.
    produce_numbers(&cluster.client(), "shared", 0..80 * RECORDS);
    wait_for_output(&cluster, 2, "node can-stop --self --wait", 0, "node 2 can be stopped safely");

    // A rate of 0 pauses the rebuild, so the node serves clients and votes without having caught up.
    wait_for_output(&cluster, 1, "config set follower.replication.throttled.rate=0", 0, "");
    cluster.stop(3);
    std::fs::remove_dir_all(cluster.data_directory(3)).unwrap();
    cluster.restart(3);
    let probe = || http_get(cluster.admin(3), "/readyz?caught-up").unwrap();
    let (status, _) =
        poll_until("only the rebuild is missing", probe, |it| it.1["missing"] == json!(["replicas in sync"]));
    assert_eq!(status, 503);
    wait_for_output(&cluster, 1, "node can-stop --self --wait --timeout 1", 5, "gave up after 1s: node 1 cannot");

    wait_for_output(&cluster, 1, "config unset follower.replication.throttled.rate", 0, "");
    poll_until("node 3 has caught up", probe, |(status, _)| *status == 200);
    wait_for_output(&cluster, 1, "node can-stop --self --wait", 0, "node 1 can be stopped safely");

    create(&mut WireClient::connect(cluster.kafka(1)), vec![topic_on("alone", &[1])], false);
    let (code, text) = wait_for_result(&cluster, 1, "node can-stop --self --wait");
    assert!(code == Some(5) && text.contains("waiting would not help"), "{text}");
}

/// Returns one field of each node, or nothing if node 1 does not respond.
fn list_field(cluster: &Cluster, field: &str) -> Vec<Value> {
    let nodes = json_at(cluster.admin(1), "node list");
    nodes.as_array().into_iter().flatten().map(|node| node[field].clone()).collect()
}

/// Waits until each of five nodes is an available voter and has its share of the replicas.
fn wait_until_five_nodes_are_used(cluster: &Cluster) {
    poll_until("five voters are available", || quorum(cluster.admin(1)), |it| it["failure_tolerance"] == 2);
    let has_share = |replicas: &Value| replicas.as_u64().is_some_and(|count| (3..=5).contains(&count));
    let is_balanced = |counts: &Vec<Value>| counts.len() == 5 && counts.iter().all(has_share);
    poll_until("the replicas are balanced", || list_field(cluster, "replicas"), is_balanced);
}

#[test]
fn a_cluster_shrinks_and_grows_again_with_its_old_disks() {
    let mut cluster = Cluster::start(3, &["dohle.auto.rebalance.enable=true", "dohle.quorum.voters=5"]);
    create_topic(&cluster.client(), "shared", (10, 2), &[]);
    produce_numbers(&cluster.client(), "shared", 0..RECORDS);
    cluster.join();
    cluster.join();
    wait_until_five_nodes_are_used(&cluster);

    wait_for_output(&cluster, 1, "cluster resize --to 5", 0, "nothing to do");
    wait_for_output(&cluster, 1, "cluster resize --to 2", 5, "at least 3");
    wait_for_output(&cluster, 1, "cluster resize --to 3 --finish", 5, "node 4 is not ready to be removed");
    wait_for_output(&cluster, 1, "cluster resize --to 3 --dry-run", 0, "would drain node(s) 4,5");
    assert_eq!(list_field(&cluster, "draining"), [false; 5]);

    // The previous size undoes the first step, and gives the nodes their votes back.
    let shrink = |cluster: &Cluster| {
        wait_for_output(cluster, 1, "cluster resize --to 3 --yes", 0, "");
        assert_eq!(list_field(cluster, "replicas")[3..], [0; 2]);
        let has_three = |quorum: &Value| quorum["voters"].as_array().is_some_and(|voters| voters.len() == 3);
        poll_until("three voters are left", || quorum(cluster.admin(1)), has_three);
    };
    shrink(&cluster);
    wait_for_output(&cluster, 1, "cluster resize --to 5", 0, "");
    wait_until_five_nodes_are_used(&cluster);

    shrink(&cluster);
    cluster.stop(4);
    cluster.stop(5);
    wait_for_output(&cluster, 1, "cluster resize --to 3 --finish --yes", 0, "");
    assert_eq!(list_field(&cluster, "node_id"), [1, 2, 3]);

    // One node returns before the first step, and the other after it.
    cluster.restart(4);
    let is_back = |states: &Vec<Value>| states.len() == 4 && states[3] == "active";
    poll_until("node 4 is active", || list_field(&cluster, "state"), is_back);
    let text = wait_for_output(&cluster, 1, "cluster resize --to 5 -o json", 0, "");
    let report: Value = serde_json::from_str(&text).unwrap();
    assert_eq!([&report["readmitted"], &report["not_started"]], [&json!([4]), &json!([5])]);
    cluster.launch(5);
    wait_for_output(&cluster, 1, "cluster resize --to 5 --finish", 0, "");
    wait_until_five_nodes_are_used(&cluster);
    assert_eq!(payload_counts(&cluster.client(), "shared", "read_committed").len(), RECORDS);

    // Without a controller, a node cannot know that there is nothing to do.
    for node in 3..=5 {
        cluster.kill(node);
    }
    wait_for_output(&cluster, 1, "cluster resize --to 5", 3, "its metadata may be stale");
}
