//! Tests the probe and the commands with which an orchestrator restarts and resizes a cluster.

use serde_json::json;

use super::transactions::produce_numbers;
use crate::cluster::Cluster;
use crate::health::{dohle, json, wait_for_output};
use crate::kafka_api::{WireClient, create, topic_on};
use crate::process::{http_get, poll_until};

const RECORDS: usize = 1_000;

#[test]
fn a_rollout_waits_for_a_wiped_node_but_not_for_a_single_replica() {
    let mut cluster = Cluster::start(3, &[]);
    let mut wire = WireClient::connect(cluster.kafka(1));
    create(&mut wire, vec![topic_on("shared", &[1, 2, 3])], false);
    produce_numbers(&cluster.client(), "shared", 0..RECORDS);
    wait_for_output(&cluster, 2, "node can-stop --self --wait", 0, "node 2 can be stopped safely");

    // A rate of 0 pauses the rebuild, so the node serves clients and votes without having caught up.
    json(&cluster, 1, "config set follower.replication.throttled.rate=0");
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
    let (code, text) = dohle(&cluster, 1, "node can-stop --self --wait");
    assert!(code == Some(5) && text.contains("waiting would not help"), "{text}");
}
