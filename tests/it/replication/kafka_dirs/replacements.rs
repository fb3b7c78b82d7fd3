//! Tests of an operator who copies Kafka's files over a log that Dohle already has, and who then tries to undo that.

use std::fs;
use std::ops::Range;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use dohle::base::ids::{LeaderEpoch, LogState, Offset, PartitionEpoch};
use dohle::metadata::partitions::{Partition as Assigned, PartitionState, ReplicaSet};
use dohle::metadata::record::PartitionChange;
use dohle::metadata::{Image, MetadataRecord};
use dohle::partition::Partition;
use tempfile::TempDir;

use super::{Migration, RECORDS, SIZES_FILE, assert_offline, copy_with_gaps, describe_offline, write_segment_sizes};
use crate::replication::cluster::{batch, flush, settings};
use crate::replication::node::{
    ME, NAME, Node, OTHER, PARTITION, Setup, TOPIC, image_of, lead_and_append, leaderless, sole_leader,
};

const END: i64 = RECORDS as i64;

#[test]
fn a_replacement_for_a_refused_copy_is_checked_even_if_it_lacks_its_manifest() {
    let migration = Migration::new();
    migration.copy_partition(0);
    fs::remove_file(migration.copy_path().join(SIZES_FILE)).unwrap();
    assert_offline(&migration.start_with_policy("delete"), "segment-sizes is missing");
    fs::remove_file(migration.copy_path().join("partition.metadata")).unwrap();
    assert_offline(&migration.start_with_policy("delete"), "segment-sizes is missing");
}

#[test]
fn a_copy_that_replaces_a_log_that_dohle_has_created_is_checked_and_imported() {
    let migration = Migration::new();
    migration.start_with_policy("compact").log_dirs.close_all();
    fs::remove_dir_all(migration.copy_path()).unwrap();
    migration.copy_partition(2);
    migration.copy_checkpoint(2);
    migration.split_into_segments(&[0..3, 4..5]);
    assert_offline(&migration.start_with_policy("delete"), "the records from offset 3 up to 4 are missing");

    let ends = migration.start_with_policy("compact").replica(TOPIC).log_ends();
    assert_eq!((ends.log_start, ends.end), (Offset(2), Offset(RECORDS as i64)));
}

#[test]
fn a_copy_that_arrives_after_its_partition_was_adopted_counts_as_a_missing_log() {
    for (has_checkpoint, has_second_start) in [(true, false), (true, true), (false, false), (false, true)] {
        let migration = Migration::new();
        migration.copy_partition(0);
        let node = migration.start_and_adopt();
        lead_and_append(&node.replica(TOPIC), 1, 1);
        node.log_dirs.close_all();

        migration.copy_partition(0);
        if !has_checkpoint {
            fs::remove_file(migration.root.path().join("a/checkpoint")).unwrap();
        }
        // A start that never reaches the controller has already replaced Kafka's manifest.
        if has_second_start {
            drop(Setup::new(migration.root.path(), &["a"]).open(&dohle::host::world()).unwrap());
        }
        for _ in 0..2 {
            let node = migration.start_with_policy("delete");
            let state = node.log_dirs.state_of(&node.replica(TOPIC));
            assert_eq!(state, LogState::Missing, "checkpoint: {has_checkpoint}, second start: {has_second_start}");
            node.log_dirs.close_all();
        }
    }
}

#[test]
fn a_copy_that_spares_dohles_manifest_is_checked_and_counts_as_a_missing_log() {
    let migration = Migration::new();
    migration.copy_partition(0);
    drop(migration.start_and_adopt()); // a crash, after which the checkpoint still lists the import as pending

    // `cp --update` keeps the manifest, because it is newer than Kafka's.
    let manifest = migration.copy_path().join("partition.metadata");
    let imported = fs::read(&manifest).unwrap();
    migration.copy_partition(0);
    fs::write(manifest, imported).unwrap();
    let node = migration.start_with_policy("delete");
    assert_eq!(node.log_dirs.state_of(&node.replica(TOPIC)), LogState::Missing);
    assert!(!migration.copy_path().join(SIZES_FILE).exists(), "the copy should have been imported");
}

#[test]
fn a_copy_whose_node_restarts_before_the_import_does_not_count_as_a_missing_log() {
    let migration = copy_with_gaps();
    assert_offline(&migration.start_and_adopt(), "are missing");
    let node = migration.start_with_policy("compact");
    assert_eq!(node.log_dirs.state_of(&node.replica(TOPIC)), LogState::Truncated);
}

#[test]
fn a_copy_without_its_list_is_refused_in_the_place_of_a_log_that_dohle_has_created() {
    let migration = Migration::new();
    migration.start_with_policy("delete").log_dirs.close_all();
    migration.copy_partition(0);
    fs::remove_file(migration.copy_path().join(SIZES_FILE)).unwrap();
    assert_offline(&migration.start_with_policy("delete"), "segment-sizes is missing");
}

#[test]
fn a_manifest_that_a_crash_has_cut_after_the_topic_id_is_not_taken_for_kafkas() {
    let migration = Migration::new();
    lead_and_append(&migration.start_with_policy("delete").replica(TOPIC), 1, 2);

    let path = migration.copy_path().join("partition.metadata");
    let manifest = fs::read_to_string(&path).unwrap();
    fs::write(path, &manifest[..manifest.find("\npartition").unwrap()]).unwrap();

    // No checkpoint lists the log yet, so its records are kept as a stray, and the replica starts again.
    let node = migration.start_with_policy("delete");
    assert_eq!(node.replica(TOPIC).log_ends().end, Offset(0));
    assert_eq!(node.log_dirs.watch_strays().borrow().as_ref().unwrap().len(), 1);
}

fn roll_at_every_append(partition: &Arc<Partition>, leader_epoch: i32) {
    let mut settings = settings();
    settings.log.segment_bytes = 100;
    partition.configure(settings, &sole_leader(leader_epoch)).unwrap();
}

impl Migration {
    /// Adopts a copy, and flushes two more records in leader epoch 1. Each gets its own segment if `rolls` is set.
    fn adopt_and_flush(&self, rolls: bool) -> Node {
        self.copy_partition(0);
        let node = self.start_and_adopt();
        let partition = node.replica(TOPIC);
        lead_and_append(&partition, 1, 1);
        if rolls {
            roll_at_every_append(&partition, 1);
        }
        lead_and_append(&partition, 1, 1);
        flush(&partition);
        node.log_dirs.checkpoint_all(0).unwrap();
        node
    }

    /// Overwrites the first segment with the one of a Kafka that has gone on to write `offsets`, also in epoch 1.
    fn copy_later_segment(&self, offsets: Range<i64>) {
        let mut bytes = fs::read(self.original.path().join(format!("a/{NAME}-0/{:020}.log", 0))).unwrap();
        for offset in offsets {
            let mut other = batch(1, 1, 10);
            other.assign(Offset(offset), LeaderEpoch(1));
            bytes.extend(other.parts().into_iter().flat_map(|part| part.iter()));
        }
        fs::write(self.segment_path(0), bytes).unwrap();
    }

    fn start_as_only_replica(&self) -> Node {
        let state = PartitionState { leader_epoch: LeaderEpoch(9), ..Default::default() };
        let image = image_of(TOPIC, NAME, Assigned { replicas: [ME].into(), state });
        Setup::new(self.root.path(), &["a"]).start(dohle::host::world(), &image)
    }

    /// Adopts a copy, appends records, deletes those below `start` and stops. Returns a place for the old directory.
    fn adopt_and_trim(&self, start: i64, rolls: bool) -> PathBuf {
        let node = self.adopt_and_flush(rolls);
        let partition = node.replica(TOPIC);
        partition.delete_before(Some(Offset(start))).unwrap();
        partition.enforce_retention().unwrap();
        node.log_dirs.close_all();
        self.root.path().join("old")
    }
}

#[test]
fn a_log_whose_segment_was_overwritten_with_other_records_is_refused_or_counts_as_missing() {
    // Kafka's segment is as long as Dohle's, or longer. In the last case, Dohle has gone on in another segment.
    for (later, rolls) in [(END..END + 2, false), (END..END + 200, false), (END..END + 3, true)] {
        for (is_closed, is_only_replica) in [(true, true), (true, false), (false, true), (false, false)] {
            let migration = Migration::new();
            let node = migration.adopt_and_flush(rolls);
            if is_closed {
                node.log_dirs.close_all();
            }
            drop(node);
            migration.copy_later_segment(later.clone());

            for _ in 0..2 {
                if is_only_replica {
                    let node = migration.start_as_only_replica();
                    let state = node.log_dirs.state_of(&node.replica(TOPIC));
                    assert_eq!(state, LogState::Missing, "{later:?}, closed: {is_closed}");
                    node.log_dirs.close_all();
                } else {
                    assert_offline(&migration.start_with_policy("delete"), "do not hold the records");
                }
            }
        }
    }
}

#[test]
fn an_only_replica_with_records_of_an_older_epoch_than_it_has_written_counts_as_missing() {
    // Kafka's segment replaces a sealed segment, the last flushed records, or records that were never flushed.
    for (rolls, is_flushed, is_closed) in
        [(true, true, true), (true, true, false), (false, true, true), (false, false, false)]
    {
        let migration = Migration::new();
        migration.copy_partition(0);
        let node = migration.start_and_adopt();
        let partition = node.replica(TOPIC);
        lead_and_append(&partition, 5, 2);
        if rolls {
            roll_at_every_append(&partition, 5);
            lead_and_append(&partition, 5, 2);
        }
        if is_flushed {
            flush(&partition);
        }
        node.log_dirs.checkpoint_all(0).unwrap();
        if is_closed {
            node.log_dirs.close_all();
        }
        drop((partition, node));
        migration.copy_later_segment(END..END + 1);

        for _ in 0..2 {
            let node = migration.start_as_only_replica();
            let state = node.log_dirs.state_of(&node.replica(TOPIC));
            assert_eq!(state, LogState::Missing, "rolls: {rolls}, flushed: {is_flushed}, closed: {is_closed}");
            node.log_dirs.close_all();
        }
    }
}

#[test]
fn a_closed_log_that_has_gained_a_segment_is_refused_also_after_a_crash() {
    for (invalid_end, reason) in [(&b""[..], "do not hold the records"), (b"half a batch", "is corrupt")] {
        let migration = Migration::new();
        migration.adopt_and_flush(false).log_dirs.close_all();
        migration.write_segment(END + 2, 1);
        let path = migration.segment_path(END + 2);
        fs::write(&path, [&fs::read(&path).unwrap(), invalid_end].concat()).unwrap();
        for _ in 0..2 {
            let node = migration.start_with_policy("delete");
            assert!(describe_offline(&node).contains(reason), "{}", describe_offline(&node));
            node.log_dirs.checkpoint_all(0).unwrap();
        }
    }
}

#[test]
fn an_overwritten_segment_is_noticed_although_the_one_after_it_is_empty() {
    let migration = Migration::new();
    migration.adopt_and_flush(false).log_dirs.close_all();
    fs::write(migration.segment_path(END + 2), "").unwrap();
    let node = migration.start_with_policy("delete");
    assert_eq!(node.replica(TOPIC).log_ends().end, Offset(END + 2));
    node.log_dirs.close_all();

    migration.copy_later_segment(END..END + 3);
    assert_offline(&migration.start_with_policy("delete"), "do not hold the records");
}

#[test]
fn a_log_with_other_records_is_rebuilt_once_another_replica_leads() {
    let migration = Migration::new();
    migration.adopt_and_flush(false).log_dirs.close_all();
    migration.copy_later_segment(END..END + 3);
    let mut node = migration.start_with_policy("delete");

    let state = PartitionState {
        leader: Some(OTHER),
        leader_epoch: LeaderEpoch(10),
        partition_epoch: PartitionEpoch(1),
        isr: ReplicaSet::at(1),
        offline: ReplicaSet::at(0),
        ..Default::default()
    };
    let changes = vec![PartitionChange { partition: PARTITION, state }];
    node.apply(&[MetadataRecord::PartitionsChanged { topic: TOPIC, changes }]);
    assert_eq!(node.replica(TOPIC).log_ends().end, Offset(0));
}

#[test]
fn a_segment_that_has_grown_through_a_repair_is_accepted() {
    let migration = Migration::new();
    migration.adopt_and_flush(true).log_dirs.close_all();
    let backup = fs::read(migration.segment_path(0)).unwrap();
    for segment in [&backup[..backup.len() / 2], &backup] {
        fs::write(migration.segment_path(0), segment).unwrap();
        let node = migration.start_as_only_replica();
        assert_ne!(node.log_dirs.state_of(&node.replica(TOPIC)), LogState::Missing);
        node.log_dirs.close_all();
    }
}

#[test]
fn a_directory_that_is_put_back_after_a_replacement_keeps_its_start_offset_and_counts_as_missing() {
    for is_copy_imported in [true, false] {
        for has_lost_first_segment in [true, false] {
            let migration = Migration::new();
            let old = migration.adopt_and_trim(END + 1, has_lost_first_segment);
            if has_lost_first_segment {
                drop(fs::remove_file(migration.segment_path(0))); // unless the node has deleted it
            }
            fs::rename(migration.copy_path(), &old).unwrap();
            migration.copy_partition(0);
            if !is_copy_imported {
                fs::remove_file(migration.copy_path().join(SIZES_FILE)).unwrap();
            }
            migration.start_with_policy("delete").log_dirs.close_all();

            fs::remove_dir_all(migration.copy_path()).unwrap();
            fs::rename(old, migration.copy_path()).unwrap();
            let node = migration.start_with_policy("delete");
            let ends = node.replica(TOPIC).log_ends();
            assert_eq!((ends.log_start, ends.end), (Offset(END + 1), Offset(END + 2)), "imported: {is_copy_imported}");
            assert_eq!(node.log_dirs.state_of(&node.replica(TOPIC)), LogState::Missing, "imported: {is_copy_imported}");
        }
    }
}

#[test]
fn a_directory_that_is_rescued_from_a_removed_disk_has_replaced_no_log() {
    let root = TempDir::new().unwrap();
    let root = root.path();
    let image = image_of(TOPIC, NAME, leaderless());
    let start = |names: &[&str]| Setup::new(root, names).start(dohle::host::world(), &image);
    let node = start(&["b"]);
    lead_and_append(&node.replica(TOPIC), 1, 2);
    node.log_dirs.close_all();

    // This run notes in its checkpoint that the replica is missing.
    start(&["a"]).log_dirs.close_all();
    fs::rename(root.join(format!("b/{NAME}-0")), root.join(format!("a/{NAME}-0"))).unwrap();
    let node = start(&["a"]);
    assert_eq!(node.log_dirs.state_of(&node.replica(TOPIC)), LogState::Truncated);
}

#[test]
fn a_directory_that_replaces_a_log_counts_as_missing_even_on_another_disk_and_after_a_crash() {
    let migration = Migration::new();
    let root = migration.root.path();
    let image = image_of(TOPIC, NAME, leaderless());
    let start = || Setup::new(root, &["a", "b"]).start(dohle::host::world(), &image);
    let node = start();
    node.checkpoint();
    lead_and_append(&node.replica(TOPIC), 1, 2);
    drop(node);

    fs::remove_dir_all(migration.copy_path()).unwrap();
    fs::rename(migration.original.path().join(format!("a/{NAME}-0")), root.join(format!("b/{NAME}-0"))).unwrap();
    let node = start();
    assert_eq!(node.log_dirs.state_of(&node.replica(TOPIC)), LogState::Missing);
}

#[test]
fn a_log_that_is_newer_than_its_disks_checkpoint_has_replaced_no_log() {
    let migration = Migration::new();
    let checkpoint = migration.root.path().join("a/checkpoint");
    migration.start_with_policy("delete").log_dirs.close_all();
    let stale = fs::read(&checkpoint).unwrap();

    // The replica is reassigned away and back, while no checkpoint can be written.
    let elsewhere = image_of(TOPIC, NAME, Assigned { replicas: [OTHER].into(), state: PartitionState::default() });
    Setup::new(migration.root.path(), &["a"]).start(dohle::host::world(), &elsewhere).log_dirs.close_all();
    lead_and_append(&migration.start_with_policy("delete").replica(TOPIC), 1, 2);
    fs::write(checkpoint, stale).unwrap();

    let node = migration.start_with_policy("delete");
    assert_eq!(node.log_dirs.state_of(&node.replica(TOPIC)), LogState::Truncated);
}

#[test]
fn two_logs_of_one_run_each_count_as_missing_in_the_place_of_the_other() {
    for disk in ["a", "b"] {
        let root = TempDir::new().unwrap();
        let root = root.path();
        let start = |image: &Image| Setup::new(root, &["a", "b"]).start(dohle::host::world(), image);
        start(&Image::default()).log_dirs.close_all();
        let stale = fs::read(root.join("b/checkpoint")).unwrap();

        let mut node = start(&image_of(TOPIC, NAME, leaderless()));
        lead_and_append(&node.replica(TOPIC), 1, 2);
        let (replica, backup) = (root.join(format!("a/{NAME}-0")), root.join("backup"));
        assert!(Command::new("cp").arg("-a").args([&replica, &backup]).status().unwrap().success());

        reassign_away_and_back(&mut node);
        lead_and_append(&node.replica(TOPIC), 10, 3);
        node.log_dirs.close_all();

        // The checkpoint of the other disk is older than both copies, as if that disk had been out of use.
        fs::write(root.join("b/checkpoint"), stale).unwrap();
        let (restored, later) = (root.join(format!("{disk}/{NAME}-0")), root.join("later"));
        fs::rename(&replica, &later).unwrap();
        fs::rename(backup, &restored).unwrap();
        let node = start(&node.image);
        assert_eq!(node.log_dirs.state_of(&node.replica(TOPIC)), LogState::Missing, "earlier log, disk {disk}");
        lead_and_append(&node.replica(TOPIC), 10, 1);
        node.log_dirs.close_all();

        fs::remove_dir_all(restored).unwrap();
        fs::rename(later, replica).unwrap();
        let node = start(&node.image);
        assert_eq!(node.log_dirs.state_of(&node.replica(TOPIC)), LogState::Missing, "later log, disk {disk}");
    }
}

#[test]
fn a_log_that_was_created_again_just_before_a_crash_has_replaced_no_log() {
    let migration = Migration::new();
    let checkpoint = migration.root.path().join("a/checkpoint");
    let mut node = migration.start_with_policy("delete");
    lead_and_append(&node.replica(TOPIC), 1, 2);
    node.checkpoint();
    let stale = fs::read(&checkpoint).unwrap();

    reassign_away_and_back(&mut node);
    lead_and_append(&node.replica(TOPIC), 10, 3);
    let image = node.image.clone();
    drop(node);
    fs::write(checkpoint, stale).unwrap();

    let node = Setup::new(migration.root.path(), &["a"]).start(dohle::host::world(), &image);
    assert_eq!(node.replica(TOPIC).log_ends().end, Offset(3));
    assert_ne!(node.log_dirs.state_of(&node.replica(TOPIC)), LogState::Missing);
}

/// Makes a node delete its log, and create another one for the same partition.
fn reassign_away_and_back(node: &mut Node) {
    for (replicas, epoch) in [(&[OTHER][..], 1), (&[ME, OTHER], 2)] {
        let state = PartitionState {
            leader_epoch: LeaderEpoch(10),
            partition_epoch: PartitionEpoch(epoch),
            ..Default::default()
        };
        let partitions = vec![(PARTITION, Assigned { replicas: replicas.into(), state })];
        node.apply(&[MetadataRecord::PartitionsReassigned { topic: TOPIC, partitions }]);
        node.remove_discarded();
    }
}

#[test]
fn a_directory_from_another_node_counts_as_missing_even_if_that_node_has_registered_later() {
    let migration = Migration::new();
    let node = migration.start_with_policy("delete");
    lead_and_append(&node.replica(TOPIC), 1, 2);
    node.log_dirs.close_all();

    let creation = format!("generation: 99.1\ncreated: node {OTHER}, leader epoch 0, intact");
    let body = format!("version:  0\ntopic_id: {TOPIC}\npartition: 0\n{creation}\n");
    let manifest = format!("{body}crc: {:08x}\n", crc32c::crc32c(body.as_bytes()));
    fs::write(migration.copy_path().join("partition.metadata"), manifest).unwrap();

    let node = migration.start_with_policy("delete");
    assert_eq!(node.log_dirs.state_of(&node.replica(TOPIC)), LogState::Missing);
}

#[test]
fn a_log_keeps_its_start_offset_if_a_list_is_added_and_deleted_again() {
    let migration = Migration::new();
    migration.adopt_and_trim(END + 1, false);
    write_segment_sizes(&migration.copy_path());
    assert_offline(&migration.start_with_policy("delete"), "do not confirm that the log starts");

    fs::remove_file(migration.copy_path().join(SIZES_FILE)).unwrap();
    assert_eq!(migration.start_with_policy("delete").replica(TOPIC).log_ends().log_start, Offset(END + 1));
}
