//! Tests of deleted and unassigned partitions. A stale handle must not affect a new partition with the same name.

use std::io::{ErrorKind, IoSlice};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dohle::base::clock::WallMillis;
use dohle::base::disk::{Disk, OpenMode};
use dohle::base::ids::{
    BootstrapId, LeaderEpoch, LogState, NodeId, Offset, PartitionEpoch, PartitionIndex, TopicId, Uuid,
};
use dohle::base::ledger::Owner;
use dohle::broker::DirectoryWork;
use dohle::controller::ReplicaHealth;
use dohle::log::{CleanerConfig, Compaction, CompactionStep, EpochStart, LogOptions};
use dohle::metadata::deleted::Deletion;
use dohle::metadata::partitions::{Partition as Assigned, PartitionState, ReplicaSet};
use dohle::metadata::record::PartitionChange;
use dohle::metadata::{Image, MetadataRecord};
use dohle::partition::{CleanupPolicy, Partition, PartitionEffect, TopicSettings};
use dohle::record::BatchBuilder;
use dohle::replication_rules::StreamId;
use dohle::replication_rules::effect::OpenResponse;
use dohle::replication_rules::leader::Acks;
use futures_util::FutureExt;

use super::AckCounter;
use super::cluster::{begin_pass, flush, settings};
use super::node::{
    ME, NAME, Node, OTHER, PARTITION, Setup, copies, files, image_of, lead_and_append, led_by_first, new_machine,
    sole_leader, topic_records, with_records,
};
use crate::world::Machine;
use crate::world::disk::DiskOp;

const OLD: TopicId = TopicId(Uuid([1; 16]));
const NEW: TopicId = TopicId(Uuid([2; 16]));
const KEPT: TopicId = TopicId(Uuid([3; 16]));
const RULES: CleanerConfig =
    CleanerConfig { min_dirty_ppm: 0, min_lag_ms: 0, max_lag_ms: i64::MAX, delete_retention_ms: 0 };

/// Starts a node with one log directory on a new machine.
fn start_empty() -> (Machine, Node) {
    let machine = new_machine(1);
    let node = start(&machine, &Image::default());
    (machine, node)
}

fn start(machine: &Machine, image: &Image) -> Node {
    Setup::new("/", &["log"]).start(machine.boot_process(), image)
}

/// Starts the node in a cluster that was bootstrapped again.
fn start_in(bootstrap: u8, machine: &Machine, image: &Image) -> Node {
    let mut setup = Setup::new("/", &["log"]);
    setup.cluster.bootstrap = BootstrapId(Uuid([bootstrap; 16]));
    setup.start(machine.boot_process(), image)
}

/// Creates a compacted topic with one partition that this broker leads, and fills several segments.
fn create(node: &mut Node, topic: TopicId, name: &str) -> Arc<Partition> {
    node.apply(&topic_records(topic, name, vec![led_by_first(&[ME], 0)]));
    let partition = node.replica(topic);
    assert!(partition.epoch_if_leader().is_some(), "the broker should lead");
    let log = LogOptions { segment_bytes: 2_000, ..LogOptions::default() };
    let cleanup = CleanupPolicy { compact: Some(RULES), ..CleanupPolicy::default() };
    partition.configure(TopicSettings { log, cleanup, ..settings() }, &sole_leader(0)).unwrap();
    for number in 0..60 {
        let (key, value) = (format!("key {}", number % 7), format!("{topic} {number}"));
        let batch = BatchBuilder::new().record(WallMillis(1), Some(key.as_bytes()), Some(value.as_bytes()), &[]);
        partition.produce(vec![batch.build()], Acks::Leader).unwrap();
    }
    flush(&partition);
    node.checkpoint();
    partition
}

fn delete(node: &mut Node, topic: TopicId) {
    node.apply(&[MetadataRecord::TopicDeleted { topic }]);
}

fn stray_path(topic: TopicId) -> String {
    format!("/log/stray/{topic}/orders-0")
}

/// Returns the strays that the node reports, with the end offset of their first partition.
fn stray_ends(node: &Node) -> Vec<(TopicId, Offset)> {
    let strays = node.log_dirs.watch_strays().borrow().clone().unwrap();
    strays.iter().map(|(id, topic)| (*id, topic.partitions[&PARTITION].offset)).collect()
}

/// Runs up to `steps` steps of a compaction pass. Returns whether the pass is still unfinished.
fn run_steps(partition: &Partition, pass: &mut Compaction, steps: usize) -> bool {
    for _ in 0..steps {
        match pass.step() {
            Ok(CompactionStep::More { .. }) => {}
            Ok(CompactionStep::Swap(cleaned)) => drop(partition.swap_segments(*cleaned)),
            Ok(CompactionStep::Done { .. }) | Err(_) => return false,
        }
    }
    true
}

#[test]
fn compaction_of_a_deleted_topic_does_not_affect_a_recreated_topic() {
    let mut steps = 0;
    loop {
        let (machine, mut node) = start_empty();
        let old = create(&mut node, OLD, NAME);
        let dirty = old.dirty_range().unwrap().expect("some segments are closed");
        let mut pass = begin_pass(&old, &dirty).expect("the topic is compacted");
        if !run_steps(&old, &mut pass, steps) {
            break;
        }
        delete(&mut node, OLD);
        drop(create(&mut node, NEW, NAME));
        let before = files(&machine);
        run_steps(&old, &mut pass, usize::MAX);
        drop(pass.abort());
        assert!(files(&machine) == before, "a pass that resumed after {steps} steps changed the new topic's files");
        steps += 1;
    }
    assert!(steps > 5, "a pass of {steps} steps is too short for this test");
}

#[test]
fn late_checkpoints_of_a_deleted_partition_do_not_affect_a_recreated_topic() {
    let (machine, mut node) = start_empty();
    let old = create(&mut node, OLD, NAME);
    delete(&mut node, OLD);
    drop(create(&mut node, NEW, NAME));
    let before = files(&machine);
    node.log_dirs.checkpoint(0, [&old].into_iter()).unwrap();
    drop(node.log_dirs.lower_recovery_point(&old, Offset(3)));
    drop(node.log_dirs.reset_log_start(&old, Offset(99)));
    assert!(files(&machine) == before, "the deleted partition changed the checkpoints of the new one");
}

#[test]
fn a_pending_flush_succeeds_after_its_partition_is_deleted() {
    let (_machine, mut node) = start_empty();
    let old = create(&mut node, OLD, NAME);
    let batch = BatchBuilder::new().record(WallMillis(1), Some(b"key"), Some(&[0; 3_000]), &[]).build();
    old.produce(vec![batch], Acks::Leader).unwrap();
    let flush = old.begin_flush().unwrap();
    delete(&mut node, OLD);
    flush.run().expect("flushing a deleted partition should succeed");
}

#[test]
fn replicas_return_when_an_accidental_bootstrap_is_undone() {
    let (machine, mut node) = start_empty();
    create(&mut node, OLD, NAME);
    create(&mut start_in(9, &machine, &Image::default()), NEW, NAME);

    let partition = start(&machine, &node.image).replica(OLD);
    assert!(partition.epoch_if_leader().is_some(), "the broker should lead again");
    assert_eq!((partition.log_ends().end, partition.checkpoint()[0]), (Offset(60), Offset(60)));
    assert_eq!(copies(&machine), ["/log/orders-0".to_owned(), stray_path(NEW)]);
}

/// Returns a machine with a log that a second bootstrap has created and filled.
fn use_in_new_cluster() -> Machine {
    let (machine, _) = start_empty();
    create(&mut start_in(9, &machine, &Image::default()), OLD, NAME);
    machine
}

#[test]
fn a_follower_does_not_truncate_the_records_of_another_cluster() {
    let machine = use_in_new_cluster();
    let node = start(&machine, &image_of(OLD, NAME, led_by_first(&[OTHER, ME], 5)));
    assert!(node.partitions.get(OLD, PARTITION).is_none());
    assert_eq!(stray_ends(&node), [(OLD, Offset(60))]);
}

#[test]
fn a_recovery_can_add_a_broker_that_has_another_clusters_log() {
    let machine = use_in_new_cluster();
    let recovering = |replicas: &[NodeId]| {
        let mut partition = led_by_first(replicas, 5);
        partition.state = PartitionState { leader: None, isr: ReplicaSet::EMPTY, ..partition.state };
        partition.state.awaits_recovery = true;
        image_of(OLD, NAME, partition)
    };
    assert_eq!(stray_ends(&start(&machine, &recovering(&[OTHER]))), [(OLD, Offset(60))]);
    assert_eq!(start(&machine, &recovering(&[OTHER, ME])).replica(OLD).log_ends().end, Offset(60));
}

#[test]
fn an_empty_log_does_not_lead_in_place_of_a_stray() {
    let (machine, mut node) = start_empty();
    create(&mut node, OLD, NAME);
    let node = start_in(9, &machine, &node.image);
    assert!(node.partitions.get(OLD, PARTITION).is_none());
    assert_eq!(copies(&machine), [stray_path(OLD)]);
}

#[test]
fn a_follower_does_not_create_an_empty_log_next_to_its_stray() {
    let (machine, mut node) = start_empty();
    create(&mut node, OLD, NAME);
    let mut node = start_in(9, &machine, &Image::default());
    node.apply(&topic_records(OLD, NAME, vec![led_by_first(&[OTHER, ME], 0)]));
    assert_eq!(copies(&machine), [stray_path(OLD)]);
}

/// Writes a file as an operator would, while the broker is stopped.
fn write_other_file(machine: &Machine, path: &Path) {
    let disk = machine.boot_process().disk;
    disk.create_dir(path.parent().unwrap()).unwrap();
    disk.replace(path, b"an operator's file").unwrap();
}

#[test]
fn directories_that_are_only_named_like_logs_are_left_alone() {
    let (machine, _) = start_empty();
    let paths = [
        "/log/backup-1/orders-0/data",
        "/log/backup-2/00000000000000000000.log.gz",
        "/log/do-not-delete/data",
        "/log/future/plan-2027/notes",
        "/log/orders-0/topics.tar",
        "/log/server-1/20270101.log",
    ]
    .map(Path::new);
    for path in paths {
        write_other_file(&machine, path);
    }

    let mut node = start(&machine, &Image::default());
    node.apply(&topic_records(OLD, NAME, vec![led_by_first(&[ME], 0)]));
    assert!(node.partitions.get(OLD, PARTITION).is_none(), "the new log must not take the directory");
    node.remove_discarded();
    let files = files(&machine);
    assert!(paths.iter().all(|path| files.contains_key(*path)), "{:?}", files.keys());
    assert!(!files.keys().any(|path| path.ends_with("partition.metadata")), "the directories are not logs");
}

#[test]
fn other_files_in_the_place_of_a_lost_log_are_not_deleted_with_its_topic() {
    let (machine, mut node) = start_empty();
    create(&mut node, OLD, NAME);
    machine.boot_process().disk.remove_dir(Path::new("/log/orders-0")).unwrap();
    let path = Path::new("/log/orders-0/topics.tar");
    write_other_file(&machine, path);

    let mut node = start(&machine, &node.image);
    delete(&mut node, OLD);
    node.remove_discarded();
    assert!(files(&machine).contains_key(path));
}

#[test]
fn a_stray_does_not_return_into_a_directory_with_other_files() {
    let (machine, mut node) = start_empty();
    create(&mut node, OLD, NAME);
    start_in(9, &machine, &Image::default());
    let path = Path::new("/log/orders-0/topics.tar");
    write_other_file(&machine, path);

    start(&machine, &node.image);
    assert!(files(&machine).contains_key(path));
    assert_eq!(copies(&machine), [stray_path(OLD)]);
}

#[test]
fn an_earlier_stray_is_kept_when_the_same_partition_is_set_aside_again() {
    let (machine, mut node) = start_empty();
    create(&mut node, OLD, NAME);
    // Only a replica that is being added gets a new log next to its stray.
    let mut added = led_by_first(&[OTHER, ME], 0);
    added.state.adding = ReplicaSet::at(1);
    start_in(8, &machine, &image_of(OLD, NAME, added));
    assert_eq!(copies(&machine), ["/log/orders-0".to_owned(), stray_path(OLD)]);

    start_in(9, &machine, &Image::default());
    assert_eq!(copies(&machine), [stray_path(OLD), "/log/truncated/*/orders-0".to_owned()]);
}

#[test]
fn a_moved_replica_is_kept_if_it_missed_an_unclean_election() {
    for unclean_epoch in [None, Some(LeaderEpoch(1))] {
        let (machine, mut node) = start_empty();
        create(&mut node, OLD, NAME);
        let mut moved = led_by_first(&[OTHER], 2);
        moved.state.unclean_epoch = unclean_epoch;
        start(&machine, &image_of(OLD, NAME, moved)).remove_discarded();
        assert_eq!(copies(&machine), Vec::from_iter(unclean_epoch.map(|_| stray_path(OLD))));
    }
}

/// Starts a node with a log of one batch in epoch 0, and overwrites some of its bytes. Returns the machine.
fn damage_only_batch(position: u64, bytes: &[u8], is_flushed: bool) -> Machine {
    let (machine, mut node) = start_empty();
    node.apply(&topic_records(OLD, NAME, vec![led_by_first(&[ME], 0)]));
    let partition = node.replica(OLD);
    lead_and_append(&partition, 0, 1);
    if is_flushed {
        flush(&partition);
        node.checkpoint();
    }

    let path = Path::new("/log/orders-0/00000000000000000000.log");
    let segment = machine.boot_process().disk.open(path, OpenMode::Write).unwrap();
    segment.write_at(&[IoSlice::new(bytes)], position).unwrap();
    segment.sync_data().unwrap();
    machine
}

#[test]
fn a_moved_replica_that_missed_an_unclean_election_is_kept_whatever_its_damage() {
    // A wrong length or checksum makes the log look empty, and a wrong epoch makes it look newer than the election.
    let mut deleted = Vec::new();
    for (field, position) in [("length", 7), ("epoch", 12), ("checksum", 17)] {
        for is_flushed in [true, false] {
            let machine = damage_only_batch(position, &[0, 0, 0, 2], is_flushed);
            let mut moved = led_by_first(&[OTHER], 2);
            moved.state.unclean_epoch = Some(LeaderEpoch(1));
            start(&machine, &image_of(OLD, NAME, moved)).remove_discarded();
            if copies(&machine) != [stray_path(OLD)] {
                deleted.push((field, is_flushed));
            }
        }
    }
    assert_eq!(deleted, []);
}

#[test]
fn an_incomplete_write_does_not_keep_a_replica_after_an_ordinary_move() {
    let machine = damage_only_batch(17, b"junk", false);
    start(&machine, &image_of(OLD, NAME, led_by_first(&[OTHER], 2))).remove_discarded();
    assert_eq!(copies(&machine), Vec::<String>::new());
}

#[test]
fn an_empty_log_does_not_replace_a_stray_that_only_looks_empty() {
    let machine = damage_only_batch(17, b"junk", false);
    let node = start_in(9, &machine, &image_of(OLD, NAME, led_by_first(&[ME], 0)));
    assert!(node.partitions.get(OLD, PARTITION).is_none());
    assert_eq!(copies(&machine), [stray_path(OLD)]);
}

#[test]
fn topics_deleted_while_a_node_was_down_are_removed_after_its_restart() {
    let (machine, mut node) = start_empty();
    for (topic, name) in [(OLD, NAME), (NEW, "deleted"), (KEPT, "kept")] {
        create(&mut node, topic, name);
    }
    delete(&mut node, OLD);
    assert_eq!(copies(&machine).len(), 3, "the deleted topic's files should still exist");

    let node = start(&machine, &node.image);
    node.remove_discarded();
    assert_eq!(copies(&machine), ["/log/deleted-0", "/log/kept-0"]);

    let image = with_records(&node.image, &[MetadataRecord::TopicDeleted { topic: NEW }]);
    start(&machine, &image).remove_discarded();
    assert_eq!(copies(&machine), ["/log/kept-0"]);
}

#[test]
fn a_replica_of_an_unknown_topic_is_set_aside_until_its_id_has_a_tombstone() {
    let (machine, mut node) = start_empty();
    create(&mut node, OLD, NAME);
    create(&mut node, KEPT, "kept");

    // The cluster metadata is lost, and a new topic reuses the name of one of the two old topics.
    let mut node = start(&machine, &Image::default());
    create(&mut node, NEW, NAME);
    node.remove_discarded();
    assert_eq!(stray_ends(&node), [(OLD, Offset(60)), (KEPT, Offset(60))]);

    node.apply(&[MetadataRecord::TopicTombstones { topics: vec![OLD] }]);
    assert_eq!(stray_ends(&node), [(KEPT, Offset(60))]);
}

#[test]
fn a_purge_during_a_batch_of_the_directory_queue_erases_the_log() {
    let (machine, mut node) = start_empty();
    create(&mut node, OLD, NAME);
    node.apply_without_queues(&[soft_deletion(OLD)]);

    // The batch that sets the log aside starts before the purge, and finishes after the broker has applied the purge.
    let before_purge = node.image.clone();
    let work = node.partitions.start_batch(0, &before_purge);
    node.apply_without_queues(&[MetadataRecord::TopicPurged { topic: OLD }]);
    let batch = node.partitions.run_batch(0, &before_purge, work, |_, cause| panic!("{cause}"));
    assert_eq!(copies(&machine), [stray_path(OLD)]);
    node.partitions.install(&node.image, batch);
    node.partitions.queue(0).finish_batch();

    node.run_queues();
    node.remove_discarded();
    assert_eq!(copies(&machine), Vec::<String>::new());
}

/// Creates a topic and deletes it, so that its log is kept until it is purged.
fn create_restorable_topic(node: &mut Node) {
    create(node, OLD, NAME);
    node.apply(&[soft_deletion(OLD)]);
}

#[test]
fn a_purged_topic_counts_as_space_to_be_freed_until_its_disk_discards_it() {
    let (_machine, mut node) = start_empty();
    create_restorable_topic(&mut node);
    let sizes = node.log_dirs.kept_sizes();
    assert_eq!(sizes.len(), 1);

    // Another disk finishes a batch first, which reviews the copies on all disks.
    node.apply_without_queues(&[MetadataRecord::TopicPurged { topic: OLD }]);
    node.log_dirs.review(&node.image);
    assert_eq!(node.log_dirs.kept_sizes(), sizes);

    node.run_queues();
    assert!(node.log_dirs.kept_sizes().is_empty());
}

#[test]
fn a_purged_topic_that_cannot_be_discarded_counts_as_space_to_be_freed_only_while_that_is_retried() {
    let (machine, mut node) = start_empty();
    create_restorable_topic(&mut node);
    let sizes = node.log_dirs.kept_sizes();
    assert_eq!(sizes.len(), 1);

    machine.disk.fail_next_rename(ErrorKind::StorageFull);
    node.apply(&[MetadataRecord::TopicPurged { topic: OLD }]);
    assert_eq!(node.log_dirs.kept_sizes(), sizes, "a rename on a full disk is retried");

    machine.disk.fail_next_rename(ErrorKind::PermissionDenied);
    node.partitions.queue(0).retry_delayed();
    node.run_queues();
    assert_eq!(copies(&machine), [stray_path(OLD)]);
    assert_eq!(node.log_dirs.failed_count(), 0);
    assert!(node.log_dirs.kept_sizes().is_empty(), "nothing is going to free this space");

    start(&machine, &node.image).remove_discarded();
    assert_eq!(copies(&machine), Vec::<String>::new(), "a restart should try again");
}

/// The number of partitions of a topic that one batch cannot remove.
const LARGE_COUNT: usize = 300;
const LAST: PartitionIndex = PartitionIndex(LARGE_COUNT as i32 - 1);

fn soft_deletion(topic: TopicId) -> MetadataRecord {
    let deletion = Deletion {
        sequence: 1,
        deleted_at: WallMillis(0),
        expires_at: WallMillis(1),
        deleter: Owner::CLUSTER,
        predates_restore: false,
    };
    MetadataRecord::TopicSoftDeleted { topic, deletion }
}

/// Returns the record that restores a topic of `count` partitions, which have no leader yet.
fn restoration(topic: TopicId, count: usize) -> MetadataRecord {
    let state = PartitionState {
        elr: ReplicaSet::first(1),
        leader_epoch: LeaderEpoch(1),
        partition_epoch: PartitionEpoch(1),
        ..PartitionState::default()
    };
    let change = |index| PartitionChange { partition: PartitionIndex(index), state };
    MetadataRecord::TopicRestored { topic, changes: (0..count as i32).map(change).collect() }
}

/// Returns the records of a topic that needs only the directory name that a large removal would free last.
fn successor_records() -> [MetadataRecord; 2] {
    let mut partitions = vec![led_by_first(&[OTHER], 0); LARGE_COUNT - 1];
    partitions.push(led_by_first(&[ME], 0));
    topic_records(NEW, NAME, partitions)
}

#[test]
fn a_new_log_waits_for_its_directory_name_but_not_for_the_rest_of_a_large_removal() {
    let (_machine, mut node) = start_empty();
    node.apply(&topic_records(OLD, NAME, vec![led_by_first(&[ME], 0); LARGE_COUNT]));
    node.apply_without_queues(&[MetadataRecord::TopicDeleted { topic: OLD }]);
    node.apply_without_queues(&successor_records());
    node.apply_without_queues(&topic_records(KEPT, "kept", vec![led_by_first(&[ME], 0)]));

    node.run_batch(0);
    assert!(node.replica(KEPT).epoch_if_leader().is_some(), "the unrelated topic should be ready");
    assert!(node.partitions.get(NEW, LAST).is_some(), "the topic with the same name should be ready");
    assert_eq!(node.log_dirs.keys(Some(OLD)).len(), LARGE_COUNT - 256 - 1, "only one log should go out of turn");

    node.run_queues();
    assert!(node.log_dirs.keys(Some(OLD)).is_empty());
}

#[test]
fn a_deleted_or_purged_topic_counts_in_full_while_some_of_its_logs_wait_to_be_closed() {
    for removal in [soft_deletion(OLD), MetadataRecord::TopicDeleted { topic: OLD }] {
        let (_machine, mut node) = start_empty();
        node.apply(&topic_records(OLD, NAME, vec![led_by_first(&[ME], 0); LARGE_COUNT]));
        let last = node.partitions.get(OLD, LAST).unwrap();
        lead_and_append(&last, 0, 3);
        let bytes = last.size();
        assert!(bytes > 0);

        // The first batch closes only empty logs.
        node.apply_without_queues(&[removal]);
        node.run_batch(0);
        assert_eq!(node.log_dirs.kept_sizes().values().sum::<u64>(), bytes);
    }
}

#[test]
fn a_power_loss_between_two_batches_of_a_deletion_leaves_the_topic_restorable() {
    let (machine, mut node) = start_empty();
    node.apply(&topic_records(OLD, NAME, vec![led_by_first(&[ME], 0); LARGE_COUNT]));
    // The first batch reaches the first of these in turn, the second not at all, and the third out of turn.
    let written = [PARTITION, PartitionIndex(LAST.0 - 1), LAST];
    for index in written {
        lead_and_append(&node.partitions.get(OLD, index).unwrap(), 0, 3);
    }
    machine.disk.write_back();
    node.apply_without_queues(&[soft_deletion(OLD)]);
    node.apply_without_queues(&successor_records());
    node.run_batch(0);
    let set_aside = copies(&machine).iter().filter(|path| path.contains("/stray/")).count();
    assert_eq!(set_aside, 256 + 1);

    machine.disk.crash_machine();
    let mut node = start(&machine, &node.image);
    assert_eq!(node.partitions.get(NEW, LAST).unwrap().log_ends().end, Offset(0));

    node.apply(&[MetadataRecord::TopicDeleted { topic: NEW }, restoration(OLD, LARGE_COUNT)]);
    for index in written {
        assert_eq!(node.partitions.get(OLD, index).unwrap().log_ends().end, Offset(3), "partition {index}");
    }
}

#[test]
fn logs_follow_topics_that_have_swapped_names_without_the_broker_seeing_the_deletions() {
    for is_down in [false, true] {
        let (machine, mut node) = start_empty();
        for (topic, name, count) in [(OLD, NAME, 3), (NEW, "other", 5)] {
            node.apply(&topic_records(topic, name, vec![led_by_first(&[ME], 0)]));
            lead_and_append(&node.replica(topic), 0, count);
        }
        let ends = [OLD, NEW].map(|topic| node.replica(topic).log_ends().end);
        let rename = |topic, name: &str| MetadataRecord::DeletedTopicRenamed { topic, name: name.to_owned() };
        let swap = [
            soft_deletion(OLD),
            soft_deletion(NEW),
            rename(OLD, "other"),
            rename(NEW, NAME),
            restoration(OLD, 1),
            restoration(NEW, 1),
        ];
        if is_down {
            node.log_dirs.close_all();
            node = start(&machine, &with_records(&node.image, &swap));
        } else {
            node.apply(&swap);
        }
        assert_eq!([OLD, NEW].map(|topic| node.replica(topic).log_ends().end), ends, "is_down: {is_down}");
        assert_eq!([OLD, NEW].map(|topic| node.replica(topic).name.to_string()), ["other", NAME]);
    }
}

#[test]
fn a_broker_deletes_only_the_copies_that_it_was_ordered_to_drop() {
    let (machine, mut node) = start_empty();
    create_restorable_topic(&mut node);
    let drop_on = |node| MetadataRecord::DeletedCopiesDropped { topic: OLD, node, partitions: vec![PARTITION] };
    node.apply(&[drop_on(OTHER)]);
    assert_eq!(copies(&machine).len(), 1);
    node.apply(&[drop_on(ME)]);
    assert!(node.log_dirs.keys(Some(OLD)).is_empty() && node.log_dirs.kept_sizes().is_empty());
}

#[test]
fn a_batch_that_runs_after_the_stop_changes_no_file_and_fails_no_disk() {
    let (machine, mut node) = start_empty();
    create(&mut node, OLD, NAME);
    node.apply_without_queues(&[soft_deletion(OLD)]);
    node.log_dirs.close_all();
    let at_stop = files(&machine);

    // The batch would close the log a second time, and set it aside.
    node.run_batch(0);
    assert_eq!(node.log_dirs.failed_count(), 0);
    assert!(files(&machine) == at_stop, "the files were changed after the stop");
}

#[test]
fn a_restored_log_is_not_moved_onto_a_copy_that_still_has_its_name() {
    let (machine, mut node) = start_empty();
    create_restorable_topic(&mut node);
    create(&mut node, NEW, NAME);
    node.apply_without_queues(&[soft_deletion(NEW), restoration(OLD, 1)]);

    // This batch lacks the other copy, which has the same effect as a failure to move it.
    let work = DirectoryWork { settles: [(OLD, PARTITION)].into(), ..DirectoryWork::default() };
    node.partitions.run_batch(0, &node.image, work, |_, cause| panic!("{cause}"));
    assert_eq!(copies(&machine), ["/log/orders-0".to_owned(), stray_path(OLD)]);

    node.run_queues();
    assert_eq!(copies(&machine), ["/log/orders-0".to_owned(), stray_path(NEW)]);
    assert_eq!(node.replica(OLD).log_ends().end, Offset(60));
}

#[test]
fn the_checkpoint_of_a_deleted_topic_does_not_make_a_recreated_topic_look_lost() {
    for (topic, expected) in [(OLD, LogState::Missing), (NEW, LogState::Intact)] {
        let (machine, mut node) = start_empty();
        let partition = create(&mut node, OLD, NAME);
        // Simulate a partition whose files were deleted, but which a full disk kept from being removed from the
        // checkpoint.
        machine.disk.new_process_handle().remove_dir(&partition.dir()).unwrap();

        let node = start(&machine, &image_of(topic, NAME, led_by_first(&[OTHER, ME], 0)));
        assert_eq!(node.log_dirs.state_of(&node.replica(topic)), expected);
    }
}

/// Starts a node whose log has records of a leader epoch that the metadata has not reached.
fn start_with_older_metadata() -> (Machine, Node) {
    let machine = new_machine(1);
    let node = start(&machine, &image_of(OLD, NAME, led_by_first(&[ME], 1)));
    lead_and_append(&node.replica(OLD), 1, 1);
    let node = start(&machine, &image_of(OLD, NAME, led_by_first(&[OTHER, ME], 0)));
    (machine, node)
}

#[test]
fn a_log_that_is_newer_than_the_metadata_stays_offline_and_is_kept() {
    let (machine, node) = start_with_older_metadata();
    assert!(node.partitions.offline_reason(OLD, PARTITION).unwrap().contains("rolled back"));

    start(&machine, &image_of(OLD, NAME, led_by_first(&[OTHER], 0))).remove_discarded();
    assert_eq!(copies(&machine), [stray_path(OLD)], "older metadata must not move a newer log away");
}

#[test]
fn a_log_from_an_earlier_assignment_is_copied_again_if_later_tombstones_may_have_expired() {
    for (expired_to, is_copied_again) in [(Offset(61), true), (Offset(60), false)] {
        let (machine, mut node) = start_empty();
        create(&mut node, OLD, NAME);

        let mut assigned = led_by_first(&[OTHER, ME], 1);
        assigned.state.adding = ReplicaSet::at(1);
        let node = start(&machine, &image_of(OLD, NAME, assigned));
        let partition = node.replica(OLD);
        assert_eq!(partition.log_ends().end, Offset(60), "the leader may be dead, so this may be the only copy");

        let acks = Arc::new(AckCounter::default());
        partition.open(StreamId(1), acks.clone()).unwrap();
        let accepted =
            OpenResponse::Ok { high_watermark: Offset(70), log_start: Offset(0), expired_to, is_damaged: false };
        partition.on_opened(StreamId(1), accepted, Vec::new());
        let effects = node.context.effects.next().now_or_never().unwrap_or_default();
        let resets = effects.iter().any(|it| matches!(it, PartitionEffect::ResetLog(_, Offset(0), _)));
        assert_eq!(resets, is_copied_again);
        assert_eq!(acks.count() > 0, !is_copied_again);
    }
}

/// Replicas must persist a new leader epoch even if no record is written in it. Otherwise, after a crash, a replica
/// that lacks records committed during that epoch could look more up to date than the replicas that have them.
#[test]
fn an_epoch_that_commits_older_records_survives_a_crash() {
    let assign = |leader, leader_epoch| {
        let (isr, leader_epoch) = (ReplicaSet::first(2), LeaderEpoch(leader_epoch));
        let state = PartitionState { isr, leader, leader_epoch, ..Default::default() };
        image_of(OLD, NAME, Assigned { replicas: [ME, OTHER].into(), state })
    };
    for leader in [ME, OTHER] {
        let machine = new_machine(1);
        let node = start(&machine, &assign(Some(ME), 0));
        let partition = node.replica(OLD);
        let batch = BatchBuilder::new().record(WallMillis(1), Some(b"key"), None, &[]).build();
        partition.append_in_epoch(LeaderEpoch(0), batch).unwrap();

        node.partitions.apply_metadata(&assign(Some(leader), 4), &[(OLD, PARTITION)]);
        if partition.open(StreamId(1), Arc::new(AckCounter::default())).is_some() {
            let epochs = vec![EpochStart { epoch: LeaderEpoch(4), start: Offset(1) }];
            partition.on_opened(StreamId(1), OpenResponse::ok(Offset(1), Offset(0)), epochs);
        }

        let end = start(&machine, &assign(None, 5)).replica(OLD).end_with_epoch();
        assert_eq!((end.epoch, end.offset), (LeaderEpoch(4), Offset(1)), "node {leader} was the leader");
    }
}

#[test]
fn an_adopted_log_keeps_its_start_offset_and_all_later_records() {
    let (machine, mut node) = start_empty();
    let partition = create(&mut node, OLD, NAME);
    let start = partition.delete_before(Some(Offset(50))).unwrap().log_start;
    node.checkpoint();
    partition.remove_segments(start).unwrap().0.run().unwrap();
    assert!(!files(&machine).keys().any(|path| path.ends_with("00000000000000000000.log")));

    let mut assigned = led_by_first(&[ME], 1);
    assigned.state.adopted_end = Some(partition.end_with_epoch());
    let adopted = start_in(9, &machine, &image_of(OLD, "adopted", assigned)).replica(OLD);
    assert!(adopted.epoch_if_leader().is_some(), "the broker should lead");
    let ends = adopted.log_ends();
    assert_eq!((ends.log_start, ends.end), (Offset(50), Offset(60)));
}

#[test]
fn a_broker_that_joins_after_an_adoption_keeps_its_replica() {
    let (machine, mut node) = start_empty();
    create(&mut node, OLD, NAME);

    let node = start_in(9, &machine, &image_of(OLD, "adopted", led_by_first(&[OTHER], 1)));
    node.remove_discarded();
    assert_eq!(stray_ends(&node), [(OLD, Offset(60))]);
}

#[test]
fn a_failed_log_stays_offline_until_a_restart_without_affecting_others() {
    let (machine, mut node) = start_empty();
    let (failing, healthy) = (create(&mut node, OLD, NAME), create(&mut node, KEPT, "kept"));
    let run_maintenance = || failing.finish_maintenance(Duration::ZERO, Duration::ZERO);
    run_maintenance(); // the log was used recently, so the first call releases nothing
    machine.disk.fail_next(DiskOp::Write);
    run_maintenance();
    let effects = node.context.effects.next().now_or_never().expect("no effects are queued");
    let failed = effects.into_iter().find_map(|effect| match effect {
        PartitionEffect::LogFailed(partition, cause) => Some((partition, cause)),
        _ => None,
    });
    let (partition, cause) = failed.expect("the partition should report the failure");
    node.partitions.fail_partition(&partition, &cause);

    let changes = node.partitions.health_changes(&node.image);
    assert_eq!(changes[&ReplicaHealth::Offline], [(OLD, PARTITION)], "the replica should be reported as offline");
    node.partitions.apply_metadata(&node.image, &[(OLD, PARTITION)]);
    node.run_queues();
    assert!(node.partitions.get(OLD, PARTITION).is_none(), "the failed log must not be reopened");
    assert_eq!(node.log_dirs.failed_count(), 0);
    healthy
        .append_in_epoch(LeaderEpoch(0), BatchBuilder::new().record(WallMillis(1), Some(b"key"), None, &[]).build())
        .unwrap();

    let reopened = start(&machine, &node.image).replica(OLD);
    assert_eq!((reopened.epoch_if_leader(), reopened.log_ends().end), (Some(LeaderEpoch(0)), Offset(60)));
}
