//! Tests of intact logs that seem to conflict with the store, because their epoch files are corrupt.

use std::fs;

use super::claim;
use super::lost_metadata::{back_up, force_election, restore_and_restart};
use super::replicas::{move_to, start_three_nodes};
use super::store::Store;
use super::topic::{JOBS, SEGMENT_SETTINGS, TIERED, Topic};
use crate::clients::create_topic;
use crate::cluster::Cluster;
use crate::health::dohle;
use crate::process::poll_until;

const EPOCH_FILE: &str = "leader-epoch-checkpoint";

/// Changes the first of a stopped replica's epochs to 0. Recovery misses that if the last segment has another.
fn corrupt_first_epoch(cluster: &Cluster, node: usize) {
    let path = cluster.partition_dir(node, "jobs-0").join(EPOCH_FILE);
    let text = fs::read_to_string(&path).unwrap();
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    let (epoch, start) = lines[2].split_once(' ').unwrap();
    assert!(epoch != "0" && lines.len() > 3, "{text}");
    lines[2] = format!("0 {start}");
    fs::write(path, lines.join("\n") + "\n").unwrap();
}

#[test]
fn a_leader_with_a_corrupt_epoch_file_makes_way_even_while_the_store_is_down() {
    let store = Store::new();
    let mut cluster = start_three_nodes(&store, &[1, 2]);
    move_to(&cluster, [2, 1]);
    let mut topic = Topic::new(&cluster, JOBS);
    topic.append(3);
    topic.wait_until_tiered();
    store.take_away();
    cluster.stop(2);
    cluster.restart(2);
    move_to(&cluster, [2, 1]);
    topic.append(1);

    cluster.stop(2);
    corrupt_first_epoch(&cluster, 2);
    cluster.restart(2);
    let elect = || {
        dohle(&cluster, 1, &format!("partition elect {JOBS}-0"));
        cluster.log(2)
    };
    poll_until("node 2 finds the damage", elect, |log| log.concat().contains("partition.damaged"));
    topic.append(1);

    store.bring_back();
    move_to(&cluster, [2, 1]);
    topic.wait_for_start(0);
}

#[test]
fn a_recovery_keeps_both_the_log_and_the_remote_records_once_the_epoch_file_is_deleted() {
    let store = Store::new();
    let mut cluster = store.start_node(&[]);
    create_topic(&cluster.client(), JOBS, (1, 1), &[&SEGMENT_SETTINGS[..], &[TIERED]].concat());
    let mut topic = Topic::new(&cluster, JOBS);
    let backup = back_up(&cluster, "backup");
    cluster.stop(1);
    cluster.restart(1);
    topic.append(3);
    topic.wait_until_tiered();
    cluster.stop(1);
    store.take_away();
    cluster.restart(1);
    topic.append(1);

    cluster.stop(1);
    store.bring_back();
    corrupt_first_epoch(&cluster, 1);
    restore_and_restart(&mut cluster, &backup);
    cluster.wait_for_event(1, "partition.damaged");

    cluster.stop(1);
    fs::remove_file(cluster.partition_dir(1, "jobs-0").join(EPOCH_FILE)).unwrap();
    cluster.restart(1);
    force_election(&cluster, &topic);
    claim(&cluster, "remote claim --adopt-uploads --yes");
    topic.wait_for_start(0);
}
