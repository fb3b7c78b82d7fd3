//! Tests in which two logs, or a log and the store, have different acknowledged records at the same offsets.

use std::fs;

use super::lost_metadata::{IS_OUTDATED, SWITCH_OFF, back_up, force_election, restore_quorum, wait_for_stray};
use super::new_cluster::{put_metadata_back_after, tier_and_stop_first_replica, wait_until_set_aside};
use super::replicas::{move_to, start_three_nodes, start_three_nodes_with};
use super::store::Store;
use super::topic::{EARLIEST, JOBS, LATEST, Topic};
use super::{claim, wait_for_adoption_request};
use crate::accidents::CLUSTER_ID;
use crate::clients::mirroring::topics::trim;
use crate::cluster::Cluster;
use crate::health::{dohle, join_words, wait_for_output};
use crate::process::poll_until;

/// The offset from which the two clusters have written different records.
const FORK: i64 = 30;

/// The local start of the log that the new cluster has adopted.
const ADOPTED_START: i64 = 20;

/// The end of the original's records in the store.
const REMOTE_END: i64 = 50;

/// Two histories of the topic. Node 1 has the new cluster's log as a stray, and node 2 has the original's.
struct Fork {
    cluster: Cluster,
    original: Topic,
    adopted: Topic,
    /// A backup of the original from before it has written any different record.
    early_backup: String,
}

impl Fork {
    /// Lets a new cluster append `batches`, and then the original three. Leaves the original running.
    fn write(store: &Store, batches: usize) -> Self {
        let (mut cluster, original) = tier_and_stop_first_replica(store);
        (2..=3).for_each(|node| cluster.stop(node));
        let mut adopted = original.clone();
        put_metadata_back_after(&mut cluster, |_| adopted.append(batches));
        Self::continue_original(cluster, original, adopted)
    }

    /// Like [`Self::write`], but node 1 first gets records up to offset 60 that node 2 lacks. The new cluster appends
    /// to those and trims the log to `start`, so none of its own records has the offset of a remote one.
    fn write_past_remote_end(store: &Store, start: i64) -> Self {
        let mut cluster = start_three_nodes_with(store, &[1, 2], &[CLUSTER_ID]);
        let mut original = Topic::new(&cluster, JOBS);
        original.append(3);
        original.wait_until_tiered();

        cluster.stop(2);
        store.take_away();
        let mut adopted = original.clone();
        adopted.append(3);
        [1, 3].into_iter().for_each(|node| cluster.stop(node));
        store.bring_back();

        put_metadata_back_after(&mut cluster, |cluster| {
            adopted.append(1);
            trim(cluster, JOBS, start);
        });
        Self::continue_original(cluster, original, adopted)
    }

    fn continue_original(mut cluster: Cluster, mut original: Topic, adopted: Topic) -> Self {
        (2..=3).for_each(|node| cluster.launch(node));
        cluster.restart(1);
        wait_until_set_aside(&cluster);
        force_election(&cluster, &original);
        let early_backup = back_up(&cluster, "early");
        original.diverge();
        original.append(3);
        original.wait_until_tiered();
        Self { cluster, original, adopted, early_backup }
    }

    /// Stops the cluster, moves the stray back, and recovers with the latest metadata. Returns the backup of that.
    fn recover(&mut self) -> String {
        let backup = back_up(&self.cluster, "backup");
        self.recover_from(&backup);
        backup
    }

    fn recover_from(&mut self, backup: &str) {
        let stray = self.cluster.partition_dir(1, "stray").join(wait_for_stray(&self.cluster)).join("jobs-0");
        (1..=3).for_each(|node| self.cluster.kill(node));
        fs::rename(stray, self.cluster.partition_dir(1, "jobs-0")).unwrap();
        self.restore(backup);
    }

    fn restore(&mut self, backup: &str) {
        restore_quorum(&mut self.cluster, backup);
        (2..=3).for_each(|node| self.cluster.restart(node));
    }

    #[track_caller]
    fn wait_for_choice(&self, from: i64) {
        let reason = format!("the leader's records from offset {from} to {} conflict with", self.adopted.end());
        let status = || dohle(&self.cluster, 1, "status");
        poll_until("the leader waits for a choice", status, |(_, text)| join_words(text).contains(&reason));
    }

    /// Checks that the partition has exactly the records of `topic` from `start` on, and that both replicas have that
    /// history.
    #[track_caller]
    fn assert_kept(&self, topic: &Topic, start: i64) {
        topic.wait_for_start(start);
        let first = start.max(FORK);
        for replicas in [[1, 2], [2, 1]] {
            move_to(&self.cluster, replicas);
            topic.assert_readable(start..topic.end());
            topic.wait_for_offset(LATEST, topic.end());

            // The histories differ only in their timestamps.
            let timestamp = topic.timestamp_of(first);
            let look_up = || topic.try_look_up(timestamp).map(|found| (found.offset, found.timestamp));
            poll_until("the record is this history's", look_up, |found| *found == Ok((first, timestamp))).unwrap();
        }
    }
}

#[test]
fn a_claim_does_not_replace_the_records_of_a_new_cluster_but_removing_the_lists_keeps_them() {
    let store = Store::new();
    let mut fork = Fork::write(&store, 1);
    fork.recover();
    fork.wait_for_choice(FORK);

    // A restarted leader knows of the claim before it searches the store.
    claim(&fork.cluster, "remote claim --adopt-uploads --yes");
    fork.cluster.kill(1);
    fork.cluster.restart(1);
    fork.wait_for_choice(FORK);

    store.list_with("list").iter().for_each(|list| fs::remove_file(list).unwrap());
    fork.assert_kept(&fork.adopted, ADOPTED_START);
}

#[test]
fn switching_tiering_off_keeps_the_records_of_a_new_cluster() {
    let store = Store::new();
    let mut fork = Fork::write(&store, 4);
    fork.recover();
    fork.wait_for_choice(FORK);

    wait_for_output(&fork.cluster, 1, &format!("topic alter {JOBS} {SWITCH_OFF}"), 0, "");
    fork.assert_kept(&fork.adopted, ADOPTED_START);
}

#[test]
fn removing_the_log_of_a_new_cluster_keeps_the_records_in_the_store() {
    let store = Store::new();
    let mut fork = Fork::write(&store, 4);
    fork.recover();
    fork.wait_for_choice(FORK);

    fork.cluster.stop(1);
    fs::remove_dir_all(fork.cluster.partition_dir(1, "jobs-0")).unwrap();
    fork.cluster.restart(1);
    force_election(&fork.cluster, &fork.original);
    wait_for_adoption_request(&fork.cluster, IS_OUTDATED);
    claim(&fork.cluster, "remote claim --adopt-uploads --yes");
    fork.assert_kept(&fork.original, 0);
}

#[test]
fn a_deletion_in_the_original_does_not_hide_the_records_of_a_new_cluster() {
    let store = Store::new();
    let mut fork = Fork::write(&store, 1);
    trim(&fork.cluster, JOBS, 55);
    let backup = fork.recover();
    fork.assert_kept(&fork.adopted, FORK);

    // Nor does it once only the store has them.
    claim(&fork.cluster, "remote claim --accept-loss --yes");
    fork.adopted.append(3);
    fork.adopted.wait_until_tiered();
    (1..=3).for_each(|node| fork.cluster.kill(node));
    fork.restore(&backup);
    fork.assert_kept(&fork.adopted, FORK);
}

#[test]
fn a_leader_waits_for_a_choice_even_if_the_backup_lacks_the_originals_uploads() {
    let store = Store::new();
    let mut fork = Fork::write(&store, 1);
    fork.recover_from(&fork.early_backup.clone());
    fork.wait_for_choice(FORK);

    store.list_with("list").iter().for_each(|list| fs::remove_file(list).unwrap());
    claim(&fork.cluster, "remote claim --adopt-uploads --yes");
    fork.assert_kept(&fork.adopted, ADOPTED_START);
}

#[test]
fn the_store_does_not_replace_a_log_that_a_new_cluster_has_continued_past_the_remote_end() {
    let store = Store::new();
    let mut fork = Fork::write_past_remote_end(&store, FORK);
    fork.recover();
    fork.wait_for_choice(FORK);

    wait_for_output(&fork.cluster, 1, &format!("topic alter {JOBS} {SWITCH_OFF}"), 0, "");
    fork.assert_kept(&fork.adopted, FORK);
}

#[test]
fn a_log_that_starts_at_the_remote_end_is_not_joined_to_the_records_of_another_history() {
    for knows_uploads in [true, false] {
        let store = Store::new();
        let mut fork = Fork::write_past_remote_end(&store, REMOTE_END);
        let backup = if knows_uploads { back_up(&fork.cluster, "backup") } else { fork.early_backup.clone() };
        fork.recover_from(&backup);
        fork.wait_for_choice(REMOTE_END);

        store.list_with("list").iter().for_each(|list| fs::remove_file(list).unwrap());
        claim(&fork.cluster, "remote claim --adopt-uploads --yes");
        fork.adopted.assert_readable(REMOTE_END..fork.adopted.end());
    }
}

#[test]
fn a_replica_that_has_missed_a_recovery_saves_its_records_before_it_skips_to_the_local_start() {
    let store = Store::new();
    let mut cluster = start_three_nodes(&store, &[1, 2]);
    let mut topic = Topic::new(&cluster, JOBS);
    topic.append(1);
    cluster.stop(2);
    topic.append(2);
    topic.wait_until_tiered();

    // Node 2 cannot compare its records with those in the store, so they may be another history's.
    let backup = back_up(&cluster, "backup");
    [1, 3].into_iter().for_each(|node| cluster.kill(node));
    restore_quorum(&mut cluster, &backup);
    cluster.launch(3);
    cluster.launch(2);
    cluster.wait_for_event(2, "partition.records_saved");
    move_to(&cluster, [2, 1]);
    topic.wait_for_start(0);
}

#[test]
fn an_emptied_replica_copies_the_records_that_an_unclean_leader_has_written_before_its_start() {
    check_emptied_replica(3);
}

#[test]
fn an_emptied_replica_that_starts_after_the_end_of_an_unclean_leader_copies_its_records() {
    check_emptied_replica(1);
}

/// Lets node 2 write and delete two batches, and node 3 then write `batches` at the same offsets.
fn check_emptied_replica(batches: usize) {
    let store = Store::new();
    let mut cluster = start_three_nodes(&store, &[2, 1]);
    wait_for_output(&cluster, 1, &format!("topic alter {JOBS} {SWITCH_OFF}"), 0, "");
    move_to(&cluster, [2, 3]);
    let mut lost = Topic::new(&cluster, JOBS);
    let mut kept = lost.clone();
    cluster.stop(3);
    lost.append(2);
    trim(&cluster, JOBS, lost.end());

    cluster.stop(2);
    cluster.restart(3);
    force_election(&cluster, &kept);
    kept.append(batches);

    cluster.restart(2);
    move_to(&cluster, [2, 3]);
    assert_eq!(kept.look_up(EARLIEST), 0);
    kept.assert_readable(0..kept.end());
}
