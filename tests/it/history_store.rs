//! Tests that the metadata history outlives processes, controllers and the Raft log.

use std::fs;
use std::process::Command;

use crate::cluster::Cluster;
use crate::health::{dohle, json, json_at};
use crate::process::poll_until;

/// Waits until the history that `node` reports contains all of `texts`.
pub fn wait_for_history(cluster: &Cluster, node: usize, texts: &[&str]) {
    let list = || dohle(cluster, node, "metadata log --all --expand").1;
    poll_until(&format!("the history has {texts:?}"), list, |output| texts.iter().all(|it| output.contains(it)));
}

#[test]
fn the_history_outlives_the_raft_log_all_processes_and_a_controller() {
    const FIRST: &[&str] = &["the cluster was bootstrapped", "topic orders: created"];
    // With this setting, the Raft log keeps 20 entries.
    let mut cluster = Cluster::start(3, &["dohle.quorum.snapshot.entries=1"]);
    json(&cluster, 1, "topic create orders");
    for hours in 1..=25 {
        json(&cluster, 1, &format!("topic alter orders --config retention.ms={}", hours * 3_600_000));
    }
    wait_for_history(&cluster, 1, &["86400000 -> 90000000"]);
    cluster.kill_all();
    (1..=3).for_each(|id| cluster.launch(id));
    (1..=3).for_each(|id| cluster.wait_ready(id));
    wait_for_history(&cluster, 2, FIRST);

    // The new controller's own history starts after the topic was created.
    assert_eq!(cluster.join(), 4);
    let admin = cluster.admin(1).to_owned();
    cluster.wait_until("node 4 replaces node 3", || !json_at(&admin, "quorum replace 3 4").is_null());
    cluster.stop(3);
    wait_for_history(&cluster, 4, FIRST);

    cluster.launch_another(&["process.roles=broker"]);
    cluster.wait_ready(5);
    wait_for_history(&cluster, 5, FIRST);

    let directory = cluster.data_directory(1).join("history");
    fs::remove_dir_all(&directory).unwrap();
    wait_for_history(&cluster, 1, FIRST);
    let count_files = || fs::read_dir(&directory).map_or(0, Iterator::count);
    poll_until("node 1 records again", count_files, |count| *count > 0);

    assert!(Command::new("kill").args(["-STOP", &cluster.pid(4).to_string()]).status().unwrap().success());
    wait_for_history(&cluster, 5, FIRST);
    cluster.kill(4);
}
