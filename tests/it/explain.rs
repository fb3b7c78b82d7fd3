//! Tests of `dohle explain cluster|node|topic|partition` on real nodes.

use crate::clients::findings::IGNORE_FREE_SPACE;
use crate::cluster::Cluster;
use crate::health::{dohle, json};
use crate::process::poll_until;

/// Repeats a command on `node` until its output contains `expected`.
fn wait_for(cluster: &Cluster, node: usize, args: &str, expected: &str) {
    poll_until(expected, || dohle(cluster, node, args), |(code, text)| *code == Some(0) && text.contains(expected));
}

#[test]
fn a_killed_leader_and_a_lost_quorum_are_explained() {
    let mut cluster = Cluster::start(3, &[IGNORE_FREE_SPACE]);
    json(&cluster, 1, "topic create orders --partitions 1");
    json(&cluster, 1, "topic create doomed");
    json(&cluster, 1, "topic delete doomed --yes");
    json(&cluster, 1, "topic alter orders --config retention.ms=60000");
    wait_for(&cluster, 1, "explain cluster", "The cluster is healthy");
    wait_for(&cluster, 1, "explain topic orders", "set retention.ms=60000");
    wait_for(&cluster, 1, "explain topic doomed", "by User:ANONYMOUS");
    wait_for(&cluster, 1, "config explain retention.ms --topic orders", "by User:ANONYMOUS");
    for (args, code) in [("topic missing", 4), ("node 9", 4), ("partition orders-1", 4), ("partition orders", 2)] {
        assert_eq!(dohle(&cluster, 1, &format!("explain {args}")).0, Some(code), "{args}");
    }

    let leader = json(&cluster, 1, "explain partition orders-0")["findings"][0]["node_ids"][0].as_u64().unwrap();
    let leader = leader as usize;
    let survivor = leader % 3 + 1;
    cluster.kill(leader);
    wait_for(&cluster, survivor, "explain partition orders-0", &format!("because node {leader} was fenced ("));
    wait_for(&cluster, survivor, "explain cluster", &format!("history: node {leader} has been fenced since "));
    wait_for(&cluster, survivor, &format!("explain node {leader}"), "1 partition is under-replicated");

    cluster.kill(survivor % 3 + 1);
    wait_for(&cluster, survivor, "explain partition orders-0", "finds no active controller");
}

#[test]
fn a_restored_topic_a_drained_node_and_frozen_nodes_are_explained() {
    let cluster = Cluster::start(3, &[]);
    json(&cluster, 1, "topic create orders --partitions 1 --config retention.ms=60000");
    json(&cluster, 1, "topic delete orders --yes");
    wait_for(&cluster, 1, "explain topic orders", "It can be restored until ");
    json(&cluster, 1, "topic restore orders");
    wait_for(&cluster, 1, "explain partition orders-0", "All replicas are in sync");
    wait_for(&cluster, 1, "explain topic orders", "orders was restored at ");
    let text = dohle(&cluster, 1, "explain topic orders").1;
    assert!(!text.contains("settings were changed"), "{text}");
    assert!(text.contains("it was deleted at ") && text.contains("it was created at "), "{text}");

    let drained = json(&cluster, 1, "explain partition orders-0")["findings"][0]["node_ids"][0].as_u64().unwrap();
    json(&cluster, 1, &format!("node drain {drained} --leaders-only"));
    wait_for(&cluster, 1, "explain partition orders-0", &format!("because node {drained} was drained by User:"));

    // A frozen process accepts connections, but never responds.
    cluster.freeze(3);
    wait_for(&cluster, 1, "explain partition orders-0", "because node 3 was fenced (");
    wait_for(&cluster, 1, "status", "run: dohle explain node 3");
    cluster.freeze(2);
    let has_both = |(_, text): &(Option<i32>, String)| {
        text.contains("finds no active controller") && text.contains("node 3 has been fenced since ")
    };
    poll_until("the history is read without a quorum", || dohle(&cluster, 1, "explain cluster"), has_both);
}
