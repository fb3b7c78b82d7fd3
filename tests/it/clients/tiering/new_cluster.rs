//! Tests of remote records whose logs a new bootstrap of the cluster has found on the disks.

use std::fs;
use std::path::Path;

use super::lost_metadata::{
    IS_OUTDATED, SWITCH_OFF, back_up, back_up_plain_topic, compact, force_election, prepare_untiered_adoption,
    restore_and_restart, tier, wait_for_stray, wait_until_active,
};
use super::replicas::{move_to, start_three_nodes_with};
use super::store::Store;
use super::topic::{EARLIEST, JOBS, Topic};
use super::{claim, wait_for_adoption_request, wait_for_status};
use crate::accidents::{CLUSTER_ID, bootstrap_again, delete_metadata};
use crate::clients::mirroring::topics::trim;
use crate::cluster::Cluster;
use crate::health::{dohle, join_words, json_at, wait_for_output};
use crate::process::poll_until;

/// Replaces the new cluster with a backup of the first one.
fn return_to_backup(cluster: &mut Cluster, backup: &str) {
    cluster.stop(1);
    delete_metadata(cluster, 1);
    restore_and_restart(cluster, &format!("{backup} --not-locked --node-id 1"));
}

#[test]
fn a_deletion_survives_an_accidental_bootstrap_that_finds_its_log_gone() {
    let store = Store::new();
    let mut cluster = store.start_node(&[CLUSTER_ID]);
    let mut topic = Topic::create_tiered(&cluster, 3);
    let backup = back_up(&cluster, "backup");
    trim(&cluster, JOBS, 5);
    cluster.stop(1);
    fs::remove_dir_all(cluster.partition_dir(1, "jobs-0")).unwrap();
    topic.batches.pop();

    bootstrap_again(&mut cluster);
    wait_until_active(&cluster, 1);
    return_to_backup(&mut cluster, &backup);
    force_election(&cluster, &topic);

    // The new cluster may have adopted the log and moved it away.
    wait_for_adoption_request(&cluster, IS_OUTDATED);
    claim(&cluster, "remote claim --adopt-uploads --yes");
    topic.wait_for_start(5);
}

#[test]
fn an_accidental_bootstrap_that_adopts_nothing_needs_no_decision() {
    let store = Store::new();
    let mut cluster = store.start_node(&[CLUSTER_ID]);
    let topic = Topic::create_tiered(&cluster, 3);
    let backup = back_up(&cluster, "backup");
    cluster.stop(1);

    bootstrap_again(&mut cluster);
    wait_for_stray(&cluster);
    return_to_backup(&mut cluster, &backup);
    topic.wait_for_start(0);
}

#[test]
fn a_deletion_survives_a_new_cluster_that_adopts_the_topic_for_a_while() {
    let store = Store::new();
    let mut cluster = store.start_node(&[CLUSTER_ID]);
    let mut topic = Topic::create_tiered(&cluster, 3);
    let backup = back_up(&cluster, "backup");
    trim(&cluster, JOBS, 5);
    cluster.stop(1);

    bootstrap_again(&mut cluster);
    wait_for_output(&cluster, 1, &prepare_untiered_adoption(&cluster), 0, "");
    topic.wait_for_start(topic.tail());

    return_to_backup(&mut cluster, &backup);
    wait_for_adoption_request(&cluster, IS_OUTDATED);
    claim(&cluster, "remote claim --adopt-uploads --yes");
    topic.wait_for_start(5);

    // The next upload is later than the new cluster, so the next recovery needs no decision.
    topic.append(1);
    topic.wait_until_tiered();
    cluster.stop(1);
    restore_and_restart(&mut cluster, &backup);
    topic.wait_for_start(5);
}

#[test]
fn remote_records_do_not_return_unasked_after_a_new_cluster_has_compacted_the_topic() {
    let store = Store::new();
    let mut cluster = store.start_node(&[CLUSTER_ID]);
    let backup = back_up_plain_topic(&cluster);
    let mut topic = tier(&cluster, 3);
    let start = topic.tail();
    cluster.stop(1);
    bootstrap_again(&mut cluster);
    let adopt = prepare_untiered_adoption(&cluster);
    wait_for_output(&cluster, 1, &adopt, 0, "");
    compact(&cluster, &mut topic);

    // The wait outlasts a restart.
    return_to_backup(&mut cluster, &backup);
    wait_for_adoption_request(&cluster, IS_OUTDATED);
    cluster.kill(1);
    cluster.restart(1);
    wait_for_adoption_request(&cluster, IS_OUTDATED);
    assert!(topic.try_fetch(0).is_err());
    wait_for_status(&cluster, "the topic is listed, although its settings are not tiered", |status| {
        status["topics"][0]["blocked_by"].as_str().is_some_and(|reason| reason.contains(IS_OUTDATED))
    });

    wait_for_output(&cluster, 1, &format!("topic alter {JOBS} {SWITCH_OFF}"), 0, "");
    topic.wait_for_offset(EARLIEST, start);
}

#[test]
fn a_leader_reports_both_the_outdated_records_and_the_gap_that_a_new_cluster_has_left() {
    let store = Store::new();
    let mut cluster = store.start_node(&[CLUSTER_ID]);
    let topic = Topic::create_tiered(&cluster, 3);
    let backup = back_up(&cluster, "backup");
    cluster.stop(1);
    bootstrap_again(&mut cluster);
    wait_for_output(&cluster, 1, &prepare_untiered_adoption(&cluster), 0, "");
    topic.wait_for_start(topic.tail());
    trim(&cluster, JOBS, topic.tail() + 5);

    return_to_backup(&mut cluster, &backup);
    wait_for_adoption_request(&cluster, IS_OUTDATED);
    wait_for_adoption_request(&cluster, "to give them up, move the topic's .list objects from before then");
    wait_for_adoption_request(&cluster, "has the records from offset 20 to 25");
}

#[test]
fn a_recovery_waits_for_a_decision_even_if_no_disk_remembers_the_old_cluster() {
    let store = Store::new();
    let mut cluster = store.start_node(&[CLUSTER_ID]);
    let topic = Topic::create_tiered(&cluster, 3);
    let backup = back_up(&cluster, "backup");
    cluster.stop(1);
    bootstrap_again(&mut cluster);
    wait_for_output(&cluster, 1, &prepare_untiered_adoption(&cluster), 0, "");
    topic.wait_for_start(topic.tail());

    // The disk then looks like a new one to which the new cluster has copied the log.
    cluster.stop(1);
    fs::remove_file(cluster.partition_dir(1, "checkpoint")).unwrap();
    cluster.restart(1);
    topic.wait_for_start(topic.tail());

    return_to_backup(&mut cluster, &backup);
    wait_for_adoption_request(&cluster, IS_OUTDATED);
}

#[test]
fn a_recovery_waits_for_a_decision_if_the_checkpoint_was_lost_before_an_accidental_bootstrap() {
    let store = Store::new();
    let mut cluster = store.start_node(&[CLUSTER_ID]);
    Topic::create_tiered(&cluster, 3);
    let backup = back_up(&cluster, "backup");
    trim(&cluster, JOBS, 5);
    cluster.stop(1);
    fs::remove_file(cluster.partition_dir(1, "checkpoint")).unwrap();

    bootstrap_again(&mut cluster);
    wait_for_stray(&cluster);
    return_to_backup(&mut cluster, &backup);
    wait_for_adoption_request(&cluster, IS_OUTDATED);
}

#[test]
fn an_upload_adopts_no_list_that_a_new_cluster_has_outdated() {
    let store = Store::new();
    let mut cluster = store.start_node(&[CLUSTER_ID]);
    wait_for_status(&cluster, "the cluster has a directory", |status| status["ownership"] == "sole");
    let backup = back_up(&cluster, "backup");
    let mut topic = Topic::create_tiered(&cluster, 3);
    let start = topic.tail();
    cluster.stop(1);
    bootstrap_again(&mut cluster);
    wait_for_output(&cluster, 1, &prepare_untiered_adoption(&cluster), 0, "");
    compact(&cluster, &mut topic);

    // The backup lacks the topic, so the first cluster adopts it too.
    return_to_backup(&mut cluster, &backup);
    let adopt = prepare_untiered_adoption(&cluster);
    claim(&cluster, "remote claim --yes");
    wait_for_output(&cluster, 1, &adopt, 0, "");

    wait_for_output(&cluster, 1, &format!("topic alter {JOBS} --config remote.storage.enable=true"), 0, "");
    topic.append(1);
    topic.wait_until_tiered();
    assert_eq!(topic.look_up(EARLIEST), start);
}

#[test]
fn remote_records_do_not_return_unasked_after_a_new_cluster_has_purged_the_logs() {
    let store = Store::new();
    let mut cluster = store.start_node(&[CLUSTER_ID]);
    let topic = Topic::create_tiered(&cluster, 3);
    let backup = back_up(&cluster, "backup");
    cluster.stop(1);
    bootstrap_again(&mut cluster);
    wait_for_output(&cluster, 1, &format!("stray purge {} --yes", wait_for_stray(&cluster)), 0, "");
    let strays = || json_at(cluster.admin(1), "stray list");
    poll_until("the stray is gone", strays, |strays| strays.as_array().is_some_and(Vec::is_empty));

    return_to_backup(&mut cluster, &backup);
    force_election(&cluster, &topic);
    wait_for_adoption_request(&cluster, IS_OUTDATED);
}

/// Tiers the topic on nodes 1 and 2 of three, and stops node 1. Then raises the leader epoch past the one that follows
/// node 1's last.
pub(super) fn tier_and_stop_first_replica(store: &Store) -> (Cluster, Topic) {
    let mut cluster = start_three_nodes_with(store, &[1, 2], &[CLUSTER_ID]);
    let mut topic = Topic::new(&cluster, JOBS);
    topic.append(3);
    topic.wait_until_tiered();
    cluster.stop(1);
    cluster.wait_for_event(2, "broker.leadership_acquired");
    for _ in 0..2 {
        cluster.stop(2);
        cluster.restart(2);
        cluster.wait_for_event(2, "broker.leadership_acquired");
    }
    (cluster, topic)
}

fn start_without_node_2(cluster: &mut Cluster) {
    cluster.launch(3);
    cluster.restart(1);
}

/// Lets a new cluster on node 1 adopt the topic and run `change`. Then puts the old metadata back, without a recovery.
/// All nodes are stopped before and afterwards.
pub(super) fn put_metadata_back_after(cluster: &mut Cluster, change: impl FnOnce(&Cluster)) {
    let data = cluster.data_directory(1);
    let aside = data.join("aside");
    fs::create_dir(&aside).unwrap();
    let move_metadata = |from: &Path, to: &Path| {
        for name in ["metadata", "node.toml", "session.toml", "hard_state"] {
            fs::rename(from.join(name), to.join(name)).unwrap();
        }
    };
    move_metadata(&data, &aside);
    cluster.set_only_seed(1);
    cluster.restart(1);
    wait_for_output(cluster, 1, &prepare_untiered_adoption(cluster), 0, "");
    change(cluster);
    cluster.stop(1);

    delete_metadata(cluster, 1);
    move_metadata(&aside, &data);
}

/// Waits until node 1 reports its log as a stray, and its replica as offline.
#[track_caller]
pub(super) fn wait_until_set_aside(cluster: &Cluster) {
    let is_reported =
        |(_, text): &(Option<i32>, String)| join_words(text).contains("records of this replica were moved to");
    poll_until("the replica is offline", || dohle(cluster, 1, "cluster status"), is_reported);
    wait_for_stray(cluster);
    assert!(!cluster.partition_dir(1, "jobs-0").exists());
}

#[track_caller]
fn assert_set_aside(cluster: &Cluster, topic: &Topic) {
    wait_until_set_aside(cluster);
    let is_explained = |(_, text): &(Option<i32>, String)| join_words(text).contains("because it was set aside");
    poll_until("the cause is explained", || dohle(cluster, 1, &format!("explain partition {JOBS}-0")), is_explained);
    assert!(topic.try_fetch(0).is_err());
}

#[test]
fn a_recovery_waits_for_a_decision_even_if_the_old_metadata_was_put_back_first() {
    let store = Store::new();
    let mut cluster = store.start_node(&[CLUSTER_ID]);
    let mut topic = Topic::create_tiered(&cluster, 3);
    let backup = back_up(&cluster, "backup");
    cluster.stop(1);
    put_metadata_back_after(&mut cluster, |cluster| compact(cluster, &mut topic));
    cluster.restart(1);
    cluster.wait_for_event(1, "remote.deletion_missed");
    assert_set_aside(&cluster, &topic);

    // The old cluster could have gone on without the stray, so a recovery alone does not bring it back.
    cluster.stop(1);
    restore_and_restart(&mut cluster, &backup);
    assert_set_aside(&cluster, &topic);

    let stray = cluster.partition_dir(1, "stray").join(wait_for_stray(&cluster)).join("jobs-0");
    cluster.stop(1);
    fs::rename(stray, cluster.partition_dir(1, "jobs-0")).unwrap();
    restore_and_restart(&mut cluster, &backup);
    wait_for_adoption_request(&cluster, IS_OUTDATED);
}

#[test]
fn a_log_that_a_new_cluster_has_compacted_stays_offline_until_an_operator_removes_it() {
    let store = Store::new();
    let (mut cluster, topic) = tier_and_stop_first_replica(&store);
    (2..=3).for_each(|node| cluster.stop(node));
    put_metadata_back_after(&mut cluster, |cluster| compact(cluster, &mut topic.clone()));
    start_without_node_2(&mut cluster);
    assert_set_aside(&cluster, &topic);

    // A leader to copy from changes nothing, because the log may have records that only the new cluster has written.
    cluster.restart(2);
    topic.wait_for_start(0);
    cluster.kill(1);
    cluster.restart(1);
    wait_until_set_aside(&cluster);

    cluster.stop(1);
    fs::remove_dir_all(cluster.partition_dir(1, "stray")).unwrap();
    cluster.restart(1);
    move_to(&cluster, [1, 2]);
    topic.wait_for_start(0);
}

#[test]
fn a_log_that_a_new_cluster_has_used_stays_offline_although_the_checkpoint_is_lost() {
    let store = Store::new();
    let (mut cluster, topic) = tier_and_stop_first_replica(&store);
    (2..=3).for_each(|node| cluster.stop(node));
    put_metadata_back_after(&mut cluster, |cluster| compact(cluster, &mut topic.clone()));

    // The log is in its usual place at the first start, and a stray at the second.
    cluster.launch(3);
    for _ in 0..2 {
        fs::remove_file(cluster.partition_dir(1, "checkpoint")).unwrap();
        cluster.restart(1);
        assert_set_aside(&cluster, &topic);
        cluster.stop(1);
    }
}

#[test]
fn a_log_stays_offline_in_the_old_cluster_even_if_each_cluster_has_deleted_its_topic() {
    let store = Store::new();
    let (mut cluster, topic) = tier_and_stop_first_replica(&store);
    let delete = format!("topic delete {JOBS} --yes");
    wait_for_output(&cluster, 2, &delete, 0, "");
    (2..=3).for_each(|node| cluster.stop(node));
    put_metadata_back_after(&mut cluster, |cluster| {
        topic.wait_for_start(topic.tail());
        wait_for_output(cluster, 1, &delete, 0, "");
        let directory = cluster.partition_dir(1, "jobs-0");
        poll_until("the log is set aside", || directory.exists(), |exists| !exists);
    });

    start_without_node_2(&mut cluster);
    wait_for_output(&cluster, 1, &format!("topic restore {JOBS}"), 0, "");
    assert_set_aside(&cluster, &topic);
}

#[test]
fn the_old_cluster_resumes_with_its_remote_records_once_the_new_clusters_log_is_given_up() {
    let store = Store::new();
    let mut cluster = store.start_node(&[CLUSTER_ID]);
    let mut topic = Topic::create_tiered(&cluster, 3);
    cluster.stop(1);
    put_metadata_back_after(&mut cluster, |_| topic.wait_for_start(topic.tail()));
    cluster.restart(1);
    assert_set_aside(&cluster, &topic);

    cluster.stop(1);
    fs::remove_dir_all(cluster.partition_dir(1, "stray")).unwrap();
    topic.batches.pop();
    cluster.restart(1);
    force_election(&cluster, &topic);
    topic.wait_for_start(0);

    // The new log is this cluster's own, so it returns with its topic.
    wait_for_output(&cluster, 1, &format!("topic delete {JOBS} --yes"), 0, "");
    wait_for_output(&cluster, 1, &format!("topic restore {JOBS}"), 0, "");
    topic.wait_for_start(0);
}

#[test]
fn a_new_cluster_adopts_a_tiered_topic_only_if_its_remote_records_are_given_up() {
    let store = Store::new();
    let mut cluster = store.start_node(&[CLUSTER_ID]);
    let topic = Topic::create_tiered(&cluster, 3);
    cluster.stop(1);
    bootstrap_again(&mut cluster);

    let id = wait_for_stray(&cluster);
    let adopt = |is_tiered: bool| format!("stray adopt {id} --partitions 1 --config remote.storage.enable={is_tiered}");
    let is_decided = |(code, output): &(Option<i32>, String)| *code == Some(0) || output.contains("has no objects");
    let (code, output) = poll_until("the adoption is decided", || dohle(&cluster, 1, &adopt(true)), is_decided);
    assert_ne!(code, Some(0), "{output}");

    wait_for_output(&cluster, 1, &adopt(false), 0, "");
    topic.wait_for_start(topic.tail());
}
