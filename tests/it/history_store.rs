//! Tests that the metadata history outlives processes, controllers and the Raft log.

use std::fs;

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
    const FIRST: &[&str] = &["the cluster was bootstrapped", "topic orders was created"];
    // With this setting, the Raft log keeps 20 entries.
    let mut cluster = Cluster::start(3, &["dohle.quorum.snapshot.entries=1"]);
    json(&cluster, 1, "topic create orders");
    for hours in 1..=25 {
        json(&cluster, 1, &format!("topic alter orders --config retention.ms={}", hours * 3_600_000));
    }
    wait_for_history(&cluster, 1, &["from 86400000 to 90000000"]);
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

    cluster.freeze(4);
    wait_for_history(&cluster, 5, FIRST);
    cluster.kill(4);
}

#[test]
fn a_shortened_older_segment_is_reported_as_a_failure_or_a_gap() {
    let mut cluster = Cluster::start(1, &["dohle.metadata.history.retention.bytes=80000"]);
    let directory = cluster.data_directory(1).join("history");
    json(&cluster, 1, "topic create orders");
    json(&cluster, 1, "topic create doomed");
    wait_for_history(&cluster, 1, &["topic doomed was created"]);
    let oldest = directory.join("00000000000000000001.history");
    let before_deletion = fs::read(&oldest).unwrap();
    json(&cluster, 1, "topic delete doomed --yes");
    let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    let time = jiff::Timestamp::from_millisecond(now_ms).unwrap();
    let alter = |value: u32| json(&cluster, 1, &format!("topic alter orders --config retention.ms={value:04000}"));
    assert!((1_000_000..1_000_200).map(alter).any(|_| directory.join("00000000000000000002.history").exists()));
    let assert_prints = |cluster: &Cluster, command: &str, expected: &str| {
        poll_until(expected, || dohle(cluster, 1, command).1, |text| text.contains(expected));
    };

    fs::write(&oldest, before_deletion).unwrap();
    assert_prints(&cluster, "explain topic doomed", "the search of the metadata history failed");
    cluster.kill_all();
    cluster.launch(1);
    cluster.wait_ready(1);
    assert_prints(&cluster, "explain topic doomed", "the metadata history has a gap before");
    assert!(!dohle(&cluster, 1, "explain topic doomed").1.contains(" by "), "the deletion's sender is unknown");
    assert_ne!(dohle(&cluster, 1, &format!("metadata at {time}")).0, Some(0), "the time should be in a gap");
}

#[test]
fn corruption_and_early_deletions_are_logged() {
    let mut cluster = Cluster::start(1, &["dohle.metadata.history.retention.bytes=80000"]);
    json(&cluster, 1, "topic create orders");
    wait_for_history(&cluster, 1, &["topic orders was created"]);
    let path = cluster.data_directory(1).join("history/00000000000000000001.history");
    let mut bytes = fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&path, bytes).unwrap();
    poll_until("the query fails", || dohle(&cluster, 1, "metadata log").1, |text| text.contains("is corrupt"));
    cluster.wait_for_event(1, "history.segment_corrupt");
    cluster.kill_all();
    cluster.launch(1);
    cluster.wait_for_event(1, "history.corrupt_end");
    wait_for_history(&cluster, 1, &["topic orders was created"]);
    for value in 1_000_000..1_000_025 {
        json(&cluster, 1, &format!("topic alter orders --config retention.ms={value:04000}"));
    }
    cluster.wait_for_event(1, "history.size_limit_reached");
}
