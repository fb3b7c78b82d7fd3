//! Tests of remote records whose topic is not tiered according to the metadata, because newer metadata was lost.

use std::fs;
use std::ops::Range;

use dohle::kafka_wire::messages::metadata::MetadataRequest;
use serde_json::Value;

use super::replicas::{move_to, start_three_nodes};
use super::store::Store;
use super::topic::{EARLIEST, JOBS, LATEST_TIERED, SEGMENT_SETTINGS, Topic};
use super::{SETTINGS, claim, wait_for_adoption_request, wait_for_status};
use crate::accidents::edit_checkpoint;
use crate::clients::create_topic;
use crate::clients::mirroring::topics::trim;
use crate::cluster::Cluster;
use crate::health::{dohle, json, json_at, wait_for_output};
use crate::kafka_api::WireClient;
use crate::process::poll_until;

pub(super) const SWITCH_OFF: &str =
    "--config remote.storage.enable=false --config remote.log.delete.on.disable=true --yes";

#[track_caller]
fn wait_for_waiting_leader(cluster: &Cluster) {
    let has_finding = |(_, text): &(Option<i32>, String)| text.contains("[remote_leader_waiting]");
    poll_until("a leader waits for the store", || dohle(cluster, 1, "status"), has_finding);
}

/// Creates the topic without tiering, and returns the path of a backup that has it.
pub(super) fn back_up_plain_topic(cluster: &Cluster) -> String {
    create_topic(&cluster.client(), JOBS, (1, 1), &SEGMENT_SETTINGS);
    wait_for_output(cluster, 1, &format!("topic describe {JOBS}"), 0, JOBS);
    back_up(cluster, "backup")
}

pub(super) fn back_up(cluster: &Cluster, name: &str) -> String {
    let backup = cluster.data_directory(1).join(name).display().to_string();
    json(cluster, 1, &format!("metadata backup {backup}"));
    backup
}

pub(super) fn restore_and_restart(cluster: &mut Cluster, backup: &str) {
    let data = cluster.data_directory(1).display().to_string();
    let (code, output) = dohle(cluster, 1, &format!("metadata restore {backup} --data-dir {data} --yes"));
    assert_eq!(code, Some(0), "{output}");
    cluster.restart(1);
}

/// Switches tiering on for the plain topic. Returns when all of its `batches` but the tail are only in the store.
pub(super) fn tier(cluster: &Cluster, batches: usize) -> Topic {
    wait_for_output(cluster, 1, &format!("topic alter {JOBS} --config remote.storage.enable=true"), 0, "");
    let mut topic = Topic::new(cluster, JOBS);
    topic.append(batches);
    topic.wait_until_tiered();
    topic
}

/// Tiers the topic, restores the backup, and checks that no record is hidden even for a moment.
fn tier_and_restore(cluster: &mut Cluster, backup: &str) {
    let topic = tier(cluster, 3);
    cluster.stop(1);
    restore_and_restart(cluster, backup);
    topic.assert_readable(0..topic.end());
    wait_for_status(cluster, "the directory is foreign", |status| status["ownership"] == "foreign");
    topic.wait_for_start(0);
}

#[test]
fn a_backup_from_before_a_topic_was_tiered_hides_no_remote_record() {
    let store = Store::new();
    let mut cluster = store.start_node(&[]);
    wait_for_status(&cluster, "the cluster has a directory", |status| status["ownership"] == "sole");
    let backup = back_up_plain_topic(&cluster);
    tier_and_restore(&mut cluster, &backup);
}

#[test]
fn a_backup_from_before_the_cluster_had_a_store_hides_no_remote_record() {
    let store = Store::new();
    let mut cluster = Cluster::start(1, &SETTINGS);
    let backup = back_up_plain_topic(&cluster);
    cluster.stop(1);
    cluster.configure(1, &[store.url_setting().as_str()]);
    cluster.restart(1);
    tier_and_restore(&mut cluster, &backup);
}

#[test]
fn a_recovery_that_lacks_the_url_of_the_store_hides_no_remote_record() {
    let store = Store::new();
    let url = store.url_setting();
    let mut cluster = Cluster::start(1, &SETTINGS);
    let backup = back_up_plain_topic(&cluster);
    cluster.stop(1);
    cluster.configure(1, &[&url]);
    cluster.restart(1);
    let topic = tier(&cluster, 3);

    // The operator restores the configuration of that time too.
    cluster.stop(1);
    cluster.configure(1, &[]);
    restore_and_restart(&mut cluster, &backup);
    wait_for_waiting_leader(&cluster);
    assert!(topic.try_fetch(topic.tail()).is_err());

    cluster.stop(1);
    cluster.configure(1, &[&url]);
    cluster.restart(1);
    topic.wait_for_start(0);
}

/// Restores a backup on the first of three stopped nodes, whose quorum is lost. Starts only that node.
pub(super) fn restore_quorum(cluster: &mut Cluster, backup: &str) {
    // After an earlier recovery, a node may not have become a controller again.
    let copies = (1..=3).map(|node| cluster.data_directory(node).join("metadata")).filter(|path| path.exists());
    copies.for_each(|path| fs::remove_dir_all(path).unwrap());
    restore_and_restart(cluster, backup);
}

/// Makes a stopped node's checkpoint look as if the node had never learned that the topic was tiered.
fn forget_start(cluster: &Cluster, node: usize) {
    const START_FIELDS: Range<usize> = 10..13;
    let checkpoint = cluster.partition_dir(node, "checkpoint");
    edit_checkpoint(&checkpoint, JOBS, |fields| fields[START_FIELDS].copy_from_slice(&["0", "0", "local"]));
}

/// Waits until this many brokers are unfenced, which they are only after their reports.
pub(super) fn wait_until_active(cluster: &Cluster, brokers: usize) {
    let count_brokers = || WireClient::connect(cluster.kafka(1)).call(12, &MetadataRequest::default()).brokers.len();
    poll_until("all brokers are active", count_brokers, |count| *count == brokers);
}

/// Elects a leader although every log is lost.
pub(super) fn force_election(cluster: &Cluster, topic: &Topic) {
    let elect = || {
        let output = dohle(cluster, 1, &format!("partition elect {JOBS}-0 --unclean --yes"));
        (output, topic.connect_to_leader().is_some())
    };
    poll_until("the partition has a leader", elect, |(_, has_leader)| *has_leader);
}

/// Deletes the first five records while node 2 is away, and restores a backup in which that node leads.
fn trim_and_restore(cluster: &mut Cluster) {
    let backup = back_up(cluster, "backup");

    // The logs stay equally long, so the recovery prefers node 2.
    cluster.stop(2);
    trim(cluster, JOBS, 5);
    [1, 3].into_iter().for_each(|node| cluster.kill(node));
    restore_quorum(cluster, &backup);
}

#[test]
fn a_deletion_of_remote_records_survives_a_recovery_whose_leader_has_missed_it() {
    let store = Store::new();
    let mut cluster = start_three_nodes(&store, &[2, 1]);
    let mut topic = Topic::new(&cluster, JOBS);
    topic.append(4);
    topic.wait_until_tiered();
    trim_and_restore(&mut cluster);
    (2..=3).for_each(|node| cluster.restart(node));
    topic.wait_for_start(5);
}

#[test]
fn a_deletion_before_the_first_upload_survives_a_recovery_whose_leader_has_missed_it() {
    let store = Store::new();
    let mut cluster = start_three_nodes(&store, &[2, 1]);
    let mut topic = Topic::new(&cluster, JOBS);
    topic.append(1);
    trim_and_restore(&mut cluster);
    (2..=3).for_each(|node| cluster.restart(node));
    topic.wait_for_start(5);
}

#[test]
fn a_deletion_after_tiering_was_switched_off_survives_a_recovery() {
    let store = Store::new();
    let mut cluster = store.start_node(&[]);
    let topic = Topic::create_tiered(&cluster, 3);
    let backup = back_up(&cluster, "backup");

    // The keeper cannot delete the objects while the store is away.
    store.take_away();
    wait_for_output(&cluster, 1, &format!("topic alter {JOBS} {SWITCH_OFF}"), 0, "");
    topic.wait_for_start(topic.tail());
    trim(&cluster, JOBS, topic.tail() + 5);
    cluster.kill(1);

    store.bring_back();
    restore_and_restart(&mut cluster, &backup);
    topic.wait_for_start(topic.tail() + 5);
}

#[test]
fn a_deletion_survives_if_the_store_is_given_up_before_a_leader_has_applied_it() {
    let store = Store::new();
    let mut cluster = start_three_nodes(&store, &[2, 1]);
    let mut topic = Topic::new(&cluster, JOBS);
    topic.append(1);
    store.take_away();
    trim_and_restore(&mut cluster);

    wait_for_output(&cluster, 1, &format!("topic alter {JOBS} {SWITCH_OFF}"), 0, "");
    (2..=3).for_each(|node| cluster.restart(node));
    topic.wait_for_start(5);
}

#[test]
fn a_follower_saves_a_deletion_after_tiering_was_switched_off() {
    let store = Store::new();
    let mut cluster = start_three_nodes(&store, &[2, 1]);
    let mut topic = Topic::new(&cluster, JOBS);
    topic.append(3);
    topic.wait_until_tiered();
    let backup = back_up(&cluster, "backup");

    store.take_away();
    wait_for_output(&cluster, 1, &format!("topic alter {JOBS} {SWITCH_OFF}"), 0, "");
    topic.wait_for_start(topic.tail());
    trim(&cluster, JOBS, topic.tail() + 5);
    cluster.stop(1);
    (2..=3).for_each(|node| cluster.kill(node));
    forget_start(&cluster, 2);

    store.bring_back();
    restore_quorum(&mut cluster, &backup);
    (2..=3).for_each(|node| cluster.restart(node));
    topic.wait_for_start(topic.tail() + 5);
}

#[test]
fn a_deletion_survives_on_a_broker_that_has_neither_the_log_nor_a_replica_in_the_backup() {
    let store = Store::new();
    let mut cluster = start_three_nodes(&store, &[2]);
    let mut topic = Topic::new(&cluster, JOBS);
    topic.append(3);
    topic.wait_until_tiered();
    let backup = back_up(&cluster, "backup");

    move_to(&cluster, [1, 2, 3]);
    trim(&cluster, JOBS, 5);
    (1..=3).for_each(|node| cluster.kill(node));

    // Only a line in the first node's checkpoint remains of the deletion, and the store has the first two batches.
    (1..=3).for_each(|node| fs::remove_dir_all(cluster.partition_dir(node, "jobs-0")).unwrap());
    let find_checkpoint = |node| cluster.partition_dir(node, "jobs-0").with_file_name("checkpoint");
    [2, 3].into_iter().for_each(|node| fs::remove_file(find_checkpoint(node)).unwrap());
    topic.batches.pop();

    // The first attempt makes the node drop its record of the lost log. The start must outlive that.
    restore_quorum(&mut cluster, &backup);
    cluster.stop(1);
    restore_and_restart(&mut cluster, &backup);
    (2..=3).for_each(|node| cluster.restart(node));
    wait_until_active(&cluster, 3);
    force_election(&cluster, &topic);
    topic.wait_for_start(5);
}

#[test]
fn a_broker_that_a_recovery_has_not_waited_for_reports_its_deletion() {
    let store = Store::new();
    let mut cluster = start_three_nodes(&store, &[2, 3]);
    let mut topic = Topic::new(&cluster, JOBS);
    topic.append(3);
    topic.wait_until_tiered();
    trim_and_restore(&mut cluster);

    cluster.restart(2);
    wait_until_active(&cluster, 2);
    force_election(&cluster, &topic);
    topic.wait_for_start(0);

    cluster.launch(3);
    let event = cluster.wait_for_event(3, "remote.deletion_missed");
    assert!(event["topic"] == JOBS && event["partition"] == "0" && event["before_offset"] == "5", "{event}");
}

/// Lets compaction remove the first local batch of a topic whose tiering has ended.
pub(super) fn compact(cluster: &Cluster, topic: &mut Topic) {
    let start = topic.tail();
    topic.wait_for_start(start);
    topic.append(1);

    // The records have no keys, so compaction removes them as it would remove an old tombstone.
    wait_for_output(cluster, 1, &format!("topic alter {JOBS} --config cleanup.policy=compact --yes"), 0, "");
    let is_removed = |fetched: &Result<Vec<i64>, _>| fetched.as_ref().is_ok_and(|offsets| !offsets.contains(&start));
    poll_until("compaction removes a record", || topic.try_fetch(start), is_removed).unwrap();
    wait_for_output(cluster, 1, &format!("topic alter {JOBS} --config cleanup.policy=delete --yes"), 0, "");
}

/// Switches tiering off while the keeper cannot delete the objects, and compacts the topic.
fn compact_after_tiering(cluster: &Cluster, store: &Store, topic: &mut Topic) {
    store.take_away();
    wait_for_output(cluster, 1, &format!("topic alter {JOBS} {SWITCH_OFF}"), 0, "");
    compact(cluster, topic);
}

pub(super) const IS_OUTDATED: &str = "the topic was compacted, another cluster has had its disks, or";

/// Restores two backups from before a compaction, and checks that the leader waits. Also returns the local start.
fn restore_after_compaction() -> (Store, Cluster, Topic, i64) {
    let store = Store::new();
    let mut cluster = store.start_node(&[]);
    let before_tiering = back_up_plain_topic(&cluster);
    let mut topic = tier(&cluster, 3);
    let after_uploads = back_up(&cluster, "later-backup");
    let start = topic.tail();
    compact_after_tiering(&cluster, &store, &mut topic);
    cluster.kill(1);
    store.bring_back();

    for backup in [before_tiering, after_uploads] {
        restore_and_restart(&mut cluster, &backup);
        wait_for_adoption_request(&cluster, IS_OUTDATED);
        assert!(topic.try_fetch(0).is_err());
        cluster.stop(1);
    }
    cluster.restart(1);
    (store, cluster, topic, start)
}

#[test]
fn an_operator_can_accept_remote_records_from_before_a_compaction() {
    let (_store, mut cluster, topic, start) = restore_after_compaction();
    claim(&cluster, "remote claim --adopt-uploads --yes");
    cluster.wait_for_event(1, "remote.outdated_list_accepted");
    topic.assert_readable(0..start);
}

#[test]
fn an_operator_can_give_up_one_partitions_remote_records_from_before_a_compaction() {
    let (store, cluster, topic, start) = restore_after_compaction();
    store.list_with("list").iter().for_each(|list| fs::remove_file(list).unwrap());
    claim(&cluster, "remote claim --adopt-uploads --yes");
    assert_eq!(topic.look_up(EARLIEST), start);
    topic.assert_readable(topic.tail()..topic.end());
}

#[test]
fn switching_tiering_off_never_shows_remote_records_from_before_a_compaction() {
    let (_store, cluster, topic, start) = restore_after_compaction();
    wait_for_output(&cluster, 1, &format!("topic alter {JOBS} {SWITCH_OFF}"), 0, "");
    assert_eq!(topic.look_up(EARLIEST), start);
    topic.assert_readable(topic.tail()..topic.end());
}

#[test]
fn a_replica_that_is_added_later_learns_of_a_compaction_after_tiering() {
    let store = Store::new();
    let mut cluster = start_three_nodes(&store, &[2]);
    let mut topic = Topic::new(&cluster, JOBS);
    topic.append(3);
    topic.wait_until_tiered();
    let backup = back_up(&cluster, "backup");
    compact_after_tiering(&cluster, &store, &mut topic);

    move_to(&cluster, [1, 2, 3]);
    cluster.stop(1);
    (2..=3).for_each(|node| cluster.kill(node));
    forget_start(&cluster, 2);

    store.bring_back();
    restore_quorum(&mut cluster, &backup);
    (2..=3).for_each(|node| cluster.restart(node));
    wait_for_adoption_request(&cluster, IS_OUTDATED);
}

#[test]
fn an_adopted_topic_that_was_compacted_does_not_get_its_old_remote_records_back() {
    let store = Store::new();
    let mut cluster = store.start_node(&[]);
    wait_for_status(&cluster, "the cluster has a directory", |status| status["ownership"] == "sole");
    let backup = back_up(&cluster, "backup");
    let mut topic = Topic::create_tiered(&cluster, 3);
    let start = topic.tail();
    cluster.stop(1);

    restore_and_restart(&mut cluster, &backup);
    let adopt = prepare_untiered_adoption(&cluster);
    claim(&cluster, "remote claim --yes");
    wait_for_output(&cluster, 1, &adopt, 0, "");
    compact(&cluster, &mut topic);

    wait_for_output(&cluster, 1, &format!("topic alter {JOBS} --config remote.storage.enable=true"), 0, "");
    topic.append(1);
    topic.wait_until_tiered();
    assert_eq!(topic.look_up(EARLIEST), start);
}

#[test]
fn a_list_that_a_compacted_topic_has_ignored_is_not_adopted_when_tiering_is_switched_on() {
    let store = Store::new();
    let mut cluster = store.start_node(&[]);
    wait_for_status(&cluster, "the cluster has a directory", |status| status["ownership"] == "sole");
    let alter = |cluster: &Cluster, config: &str| {
        wait_for_output(cluster, 1, &format!("topic alter {JOBS} --config {config} --yes"), 0, "");
    };
    back_up_plain_topic(&cluster);

    // The records have no keys, so a compaction pass would remove them.
    alter(&cluster, "cleanup.policy=compact --config min.compaction.lag.ms=604800000");
    let backup = back_up(&cluster, "compacted-backup");
    alter(&cluster, "cleanup.policy=delete --config local.retention.ms=-2 --config remote.storage.enable=true");
    let mut topic = Topic::new(&cluster, JOBS);
    topic.append(3);
    topic.wait_for_offset(LATEST_TIERED, topic.tail() - 1);

    // Nothing but the store shows that the topic was tiered.
    cluster.stop(1);
    forget_start(&cluster, 1);
    let old_segments = store.list_with("log");
    let lists = store.list_with("list");
    let saved_lists: Vec<_> = lists.iter().map(|list| fs::read(list).unwrap()).collect();

    // The leader waits for its damaged lists during the claim, so the takeover does not reject them.
    lists.iter().for_each(|list| fs::write(list, "damaged").unwrap());
    restore_and_restart(&mut cluster, &backup);
    wait_for_waiting_leader(&cluster);
    claim(&cluster, "remote claim --yes");
    lists.iter().zip(saved_lists).for_each(|(list, bytes)| fs::write(list, bytes).unwrap());
    topic.wait_for_start(0);

    // Compaction could have removed records since, so the leader must upload its own log.
    alter(&cluster, "cleanup.policy=delete --config local.retention.ms=-2 --config remote.storage.enable=true");
    topic.wait_for_offset(LATEST_TIERED, topic.tail() - 1);
    let new_segments = store.list_with("log").into_iter().filter(|segment| !old_segments.contains(segment));
    assert_ne!(new_segments.count(), 0, "the old list was adopted");
}

#[test]
fn records_that_were_given_up_after_a_recovery_do_not_return_when_tiering_is_switched_on() {
    let store = Store::new();
    let mut cluster = store.start_node(&[]);
    wait_for_status(&cluster, "the cluster has a directory", |status| status["ownership"] == "sole");
    let backup = back_up_plain_topic(&cluster);
    let mut topic = tier(&cluster, 3);
    let start = topic.tail();

    // The leader is still waiting for its lists during the claim, so the takeover does not reject them.
    cluster.stop(1);
    let lists = store.list_with("list");
    lists.iter().for_each(|list| fs::rename(list, list.with_extension("aside")).unwrap());
    restore_and_restart(&mut cluster, &backup);
    wait_for_adoption_request(&cluster, "has the records from offset 0 to 20");
    claim(&cluster, "remote claim --yes");
    wait_for_output(&cluster, 1, &format!("topic alter {JOBS} {SWITCH_OFF}"), 0, "");
    topic.wait_for_start(start);

    lists.iter().for_each(|list| fs::rename(list.with_extension("aside"), list).unwrap());
    wait_for_output(&cluster, 1, &format!("topic alter {JOBS} --config remote.storage.enable=true"), 0, "");
    topic.append(1);
    topic.wait_until_tiered();
    topic.wait_for_start(start);
}

#[test]
fn deleting_records_that_were_given_up_keeps_a_recovery_from_finding_them() {
    let store = Store::new();
    let mut cluster = store.start_node(&[]);
    let backup = back_up_plain_topic(&cluster);
    let topic = tier(&cluster, 3);
    cluster.stop(1);

    store.take_away();
    restore_and_restart(&mut cluster, &backup);
    wait_for_waiting_leader(&cluster);
    wait_for_output(&cluster, 1, &format!("topic alter {JOBS} {SWITCH_OFF}"), 0, "");
    topic.wait_for_start(topic.tail());

    // The response has the start as its low watermark, so it reports all earlier records as deleted.
    trim(&cluster, JOBS, 5);
    cluster.kill(1);
    store.bring_back();
    restore_and_restart(&mut cluster, &backup);
    topic.wait_for_start(topic.tail());
}

#[test]
fn deleted_records_stay_deleted_after_older_metadata_is_restored() {
    let store = Store::new();
    let mut cluster = store.start_node(&[]);
    wait_for_status(&cluster, "the cluster has a directory", |status| status["ownership"] == "sole");
    let backup = back_up_plain_topic(&cluster);
    let topic = tier(&cluster, 4);

    // The first trim makes the leader write a shorter list. The second is inside a segment, so no list records it.
    trim(&cluster, JOBS, 10);
    store.wait_for_segments(2);
    trim(&cluster, JOBS, 15);
    cluster.kill(1);
    restore_and_restart(&mut cluster, &backup);
    topic.wait_for_start(15);

    // Without the checkpoint, only the list shows a deletion, and a copy of the cluster could have written it.
    cluster.stop(1);
    fs::remove_file(cluster.partition_dir(1, "jobs-0").with_file_name("checkpoint")).unwrap();
    restore_and_restart(&mut cluster, &backup);
    wait_for_adoption_request(&cluster, "deletes the records from offset 0 to 10");
    claim(&cluster, "remote claim --yes");
    wait_for_adoption_request(&cluster, "deletes the records from offset 0 to 10");
    claim(&cluster, "remote claim --adopt-uploads --yes");
    topic.wait_for_start(10);
}

#[test]
fn a_recovery_waits_for_a_decision_if_a_lost_checkpoint_may_have_had_a_deletion() {
    let store = Store::new();
    let mut cluster = store.start_node(&[]);
    let topic = Topic::create_tiered(&cluster, 3);
    let backup = back_up(&cluster, "backup");

    // The deletion is inside a segment, so no list records it.
    trim(&cluster, JOBS, 5);
    cluster.stop(1);
    fs::remove_file(cluster.partition_dir(1, "checkpoint")).unwrap();
    restore_and_restart(&mut cluster, &backup);
    wait_for_adoption_request(&cluster, IS_OUTDATED);
    assert!(topic.try_fetch(0).is_err());

    claim(&cluster, "remote claim --adopt-uploads --yes");
    topic.wait_for_start(0);
}

#[test]
fn a_lost_checkpoint_needs_no_decision_while_the_metadata_is_intact() {
    let store = Store::new();
    let mut cluster = store.start_node(&[]);
    let topic = Topic::create_tiered(&cluster, 3);
    trim(&cluster, JOBS, 5);
    wait_for_output(&cluster, 1, &format!("topic delete {JOBS} --yes"), 0, "");
    let directory = cluster.partition_dir(1, "jobs-0");
    poll_until("the log is set aside", || directory.exists(), |exists| !exists);
    cluster.stop(1);

    fs::remove_file(cluster.partition_dir(1, "checkpoint")).unwrap();
    cluster.restart(1);
    wait_for_output(&cluster, 1, &format!("topic restore {JOBS}"), 0, "");
    topic.wait_for_start(5);
}

#[test]
fn a_recovery_gives_up_no_record_while_the_bucket_is_incomplete() {
    let store = Store::new();
    let mut cluster = store.start_node(&[]);
    let before_tiering = back_up_plain_topic(&cluster);
    let topic = tier(&cluster, 3);
    let after_uploads = back_up(&cluster, "later-backup");

    for backup in [after_uploads, before_tiering] {
        cluster.stop(1);
        let lists = store.list_with("list");
        lists.iter().for_each(|list| fs::rename(list, list.with_extension("aside")).unwrap());
        restore_and_restart(&mut cluster, &backup);
        wait_for_adoption_request(&cluster, "has the records from offset 0 to 20");

        lists.iter().for_each(|list| fs::rename(list.with_extension("aside"), list).unwrap());
        topic.wait_for_start(0);
    }
}

#[test]
fn an_operator_can_end_the_wait_of_a_recovered_topic_for_a_store_that_is_away() {
    let store = Store::new();
    let mut cluster = store.start_node(&[]);
    wait_for_status(&cluster, "the cluster has a directory", |status| status["ownership"] == "sole");
    let backup = back_up_plain_topic(&cluster);
    let mut topic = Topic::new(&cluster, JOBS);
    topic.append(1);
    cluster.stop(1);

    store.take_away();
    restore_and_restart(&mut cluster, &backup);
    poll_until("a leader is elected", || topic.connect_to_leader().is_some(), |is_elected| *is_elected);
    assert!(topic.try_fetch(0).is_err());

    let give_up = format!("topic alter {JOBS} --config remote.log.delete.on.disable=true");
    let (code, output) = dohle(&cluster, 1, &give_up);
    assert!(code == Some(5) && output.contains("gives up the records that only the store has"), "{output}");
    wait_for_output(&cluster, 1, &format!("{give_up} --yes"), 0, "");
    topic.wait_for_start(0);
}

#[test]
fn going_on_without_the_store_keeps_a_deletion_for_the_next_recovery() {
    let store = Store::new();
    let mut cluster = store.start_node(&[]);
    let topic = Topic::create_tiered(&cluster, 3);
    let backup = back_up(&cluster, "backup");
    trim(&cluster, JOBS, 5);
    cluster.stop(1);

    store.take_away();
    restore_and_restart(&mut cluster, &backup);
    wait_for_waiting_leader(&cluster);
    wait_for_output(&cluster, 1, &format!("topic alter {JOBS} {SWITCH_OFF}"), 0, "");
    topic.wait_for_start(topic.tail());
    cluster.stop(1);

    store.bring_back();
    restore_and_restart(&mut cluster, &backup);
    topic.wait_for_start(5);
}

/// Returns the topic id of the only stray.
pub(super) fn wait_for_stray(cluster: &Cluster) -> String {
    let is_listed = |strays: &Value| strays[0]["topic_id"].is_string();
    let strays = poll_until("the stray is reported", || json_at(cluster.admin(1), "stray list"), is_listed);
    strays[0]["topic_id"].as_str().unwrap().to_owned()
}

/// Returns the command that adopts the only stray without its remote records.
pub(super) fn prepare_untiered_adoption(cluster: &Cluster) -> String {
    let id = wait_for_stray(cluster);
    let settings: String = SEGMENT_SETTINGS.iter().map(|(key, value)| format!(" --config {key}={value}")).collect();
    format!("stray adopt {id} --partitions 1 --config remote.storage.enable=false{settings}")
}

#[test]
fn a_checkpoint_shows_that_a_partition_is_tiered_before_the_store_has_a_list() {
    let store = Store::new();
    let cluster = store.start_node(&[]);
    back_up_plain_topic(&cluster);
    wait_for_output(&cluster, 1, &format!("topic alter {JOBS} --config remote.storage.enable=true"), 0, "");
    Topic::new(&cluster, JOBS).append(2);
    poll_until("a list is written", || store.list_with("list"), |lists| !lists.is_empty());

    let checkpoint = fs::read_to_string(cluster.partition_dir(1, "jobs-0").with_file_name("checkpoint")).unwrap();
    assert!(checkpoint.contains("tiered"), "{checkpoint}");
}
