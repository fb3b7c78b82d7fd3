//! Tests of crashes and disk faults while a replica moves to another log directory, or is rebuilt there.

use std::path::Path;
use std::sync::Arc;

use dohle::base::clock::WallMillis;
use dohle::base::disk::Disk;
use dohle::base::ids::{LeaderEpoch, LogState, Offset, PartitionIndex};
use dohle::base::ledger::Owner;
use dohle::broker::MoveError;
use dohle::metadata::deleted::Deletion;
use dohle::metadata::partitions::{PartitionState, ReplicaSet};
use dohle::metadata::{Image, MetadataRecord};
use dohle::partition::Partition;
use dohle::replication_rules::leader::Acks;

use super::cluster::{batch, flush};
use super::node::{
    ME, NAME, Node, OTHER, Setup, TOPIC, change_to, copies, image_of, lead_and_append, leaderless, led_by_first,
    new_machine, with_records,
};
use crate::world::Machine;

const BATCHES: i64 = 8;
const LOG_START: Offset = Offset(2);
const STEP_BYTES: u64 = 3_000;

fn start(machine: &Machine, image: &Image) -> Node {
    Setup::new("/", &["a", "b"]).start(machine.boot_process(), image)
}

/// Starts the first process on a new machine. It leads a partition in `/a`, all of whose records are flushed.
fn start_with_records(seed: u64) -> (Machine, Node) {
    let machine = new_machine(seed);
    let node = start(&machine, &image_of(TOPIC, NAME, led_by_first(&[ME, OTHER], 0)));
    let partition = node.replica(TOPIC);
    (0..BATCHES).for_each(|_| assert!(append_durably(&partition).is_some()));
    partition.delete_before(Some(LOG_START)).unwrap();
    node.checkpoint();
    (machine, node)
}

/// Appends and flushes one record. Returns the new end of the log, or `None` if the disk has failed.
fn append_durably(partition: &Arc<Partition>) -> Option<Offset> {
    partition.produce(vec![batch(0, 1, 1_000)], Acks::Leader).ok()?;
    partition.flush(|_| {}).ok()?;
    Some(partition.log_ends().end)
}

/// Moves a replica to `/b`, and deletes the source. `after_step` runs after each step, including the switch.
pub fn move_log(node: &Node, partition: &Arc<Partition>, mut after_step: impl FnMut()) -> Result<(), MoveError> {
    let mut relocation = node.log_dirs.start_move(partition, Path::new("/b"))?;
    let result = loop {
        let step = node.log_dirs.move_step(&mut relocation, STEP_BYTES);
        after_step();
        if !matches!(step, Ok(Some(_))) {
            break step.map(drop);
        }
    };
    let disk = node.log_dirs.disk_of(partition);
    node.log_dirs.finish_move(relocation, |error| node.fail_disk(disk, &error.to_string()));
    node.partitions.revisit((partition.topic, partition.index));
    node.run_queues();
    node.remove_discarded();
    result
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Crash {
    Process,
    Power,
    /// The process dies, and the target's disk is replaced unless the replica had switched to it.
    ProcessAndTarget,
}

#[test]
fn a_crash_at_any_point_of_a_move_leaves_exactly_one_complete_log() {
    let crashes = [Crash::Process, Crash::Power, Crash::ProcessAndTarget];
    for (crash, is_overlay) in crashes.into_iter().flat_map(|crash| [(crash, false), (crash, true)]) {
        let mut crashes_with_two_logs = 0;
        for calls in 0.. {
            let (machine, node) = start_with_records(calls);
            machine.disk.set_overlay(is_overlay);
            let partition = node.replica(TOPIC);
            let batch_bytes = partition.size() / BATCHES as u64;
            let mut flushed = Offset(BATCHES);
            machine.disk.die_after(calls);
            let moved = move_log(&node, &partition, || flushed = append_durably(&partition).unwrap_or(flushed));
            let has_survived = node.context.world.disk.list(Path::new("/")).is_ok();

            match crash {
                Crash::Power => machine.disk.crash_machine(),
                Crash::ProcessAndTarget if *partition.log_dir() == *Path::new("/a") => {
                    machine.disk.new_process_handle().remove_dir(Path::new("/b")).unwrap();
                }
                Crash::Process | Crash::ProcessAndTarget => {}
            }
            crashes_with_two_logs += usize::from(copies(&machine) == ["/a/orders-0", "/b/orders-0"]);

            let node = start(&machine, &node.image);
            node.remove_discarded();
            let recovered = node.replica(TOPIC);
            let ends = recovered.log_ends();
            let case = format!("{crash:?} after {calls} calls, overlay: {is_overlay}");
            assert_eq!(ends.log_start, LOG_START, "{case}");
            assert!(ends.end >= flushed, "{case}: the log ends at {}, but was flushed to {flushed}", ends.end);
            assert_eq!(recovered.size(), batch_bytes * ends.end.0 as u64, "{case}");

            // An overlay file system moves a directory file by file. A part that a crash leaves behind is archived.
            let mut remaining = copies(&machine);
            remaining.retain(|dir| !(is_overlay && !has_survived && dir.contains("/truncated/")));
            assert_eq!(remaining, [recovered.dir().display().to_string()], "{case}");
            if has_survived {
                moved.unwrap();
                assert_eq!(*recovered.log_dir(), *Path::new("/b"), "{case}");
                break;
            }
        }
        assert!(crashes_with_two_logs > 0, "{crash:?}: no crash hit the switch");
    }
}

#[test]
fn the_target_of_a_move_wins_once_its_directory_is_readable_again() {
    let (machine, node) = start_with_records(1);
    let partition = node.replica(TOPIC);
    let mut relocation = node.log_dirs.start_move(&partition, Path::new("/b")).unwrap();
    while node.log_dirs.move_step(&mut relocation, STEP_BYTES).unwrap().is_some() {}
    let end = append_durably(&partition).unwrap();

    let (meta, away) = (Path::new("/b/meta.properties"), Path::new("/b/away"));
    let disk = machine.disk.new_process_handle();
    disk.rename(meta, away).unwrap();
    disk.create_dir(meta).unwrap(); // reading a directory fails
    let node = start(&machine, &image_of(TOPIC, NAME, leaderless()));
    assert_eq!(node.log_dirs.failed_count(), 1);
    assert_ne!(node.log_dirs.state_of(&node.replica(TOPIC)), LogState::Intact, "the source lacks a record");
    assert_eq!(copies(&machine), ["/a/orders-0", "/b/orders-0"]);
    node.log_dirs.close_all();

    let disk = machine.disk.new_process_handle();
    disk.remove_dir(meta).unwrap();
    disk.rename(away, meta).unwrap();
    assert_eq!(start(&machine, &node.image).replica(TOPIC).log_ends().end, end);
}

#[test]
fn nothing_is_written_to_the_mount_point_of_an_unmounted_disk() {
    let (_machine, mut node) = start_with_records(1);
    let disk = Arc::clone(&node.context.world.disk);
    disk.rename(Path::new("/b"), Path::new("/unmounted")).unwrap();
    disk.create_dir(Path::new("/b")).unwrap();
    let moved = move_log(&node, &node.replica(TOPIC), || {});
    assert!(moved.is_err_and(|error| error.to_string().contains("unmounted")));

    // The new replica waits until the watchdog has failed the disk.
    node.add_partition(1);
    node.fail_disk(1, "the directory was unmounted");
    node.partitions.retry_delayed_opens();
    node.run_queues();
    assert_eq!(*node.partitions.get(TOPIC, PartitionIndex(1)).unwrap().log_dir(), *Path::new("/a"));
    assert_eq!(disk.list(Path::new("/b")).unwrap(), []);
}

/// Fails `/a`, and lets the other replica lead in epoch 1. Returns the empty log that the node then creates in `/b`.
fn start_rebuild(node: &mut Node) -> Arc<Partition> {
    node.fail_disk(0, "injected failure");
    node.run_queues();
    let (isr, offline) = (ReplicaSet::at(1), ReplicaSet::at(0));
    let state =
        PartitionState { isr, offline, leader: Some(OTHER), leader_epoch: LeaderEpoch(1), ..Default::default() };
    node.apply(&[MetadataRecord::PartitionsChanged { topic: TOPIC, changes: change_to(state) }]);
    let rebuilt = node.replica(TOPIC);
    assert_eq!((&*rebuilt.log_dir(), rebuilt.log_ends().end), (Path::new("/b"), Offset(0)));
    assert_eq!(node.log_dirs.state_of(&rebuilt), LogState::Unreadable, "the old log may be complete");
    rebuilt
}

/// Rebuilds the replica in `/b` until it has rejoined the ISR. Returns the end of its log.
fn rebuild(node: &mut Node) -> Offset {
    let rebuilt = start_rebuild(node);
    lead_and_append(&rebuilt, 1, 10);
    flush(&rebuilt);
    node.log_dirs.mark_intact(&rebuilt);
    rebuilt.log_ends().end
}

#[test]
fn a_repaired_disk_keeps_its_log_if_the_rebuild_had_not_caught_up() {
    let (machine, mut node) = start_with_records(1);
    start_rebuild(&mut node);

    let node = start(&machine, &node.image);
    let partition = node.replica(TOPIC);
    assert_eq!((&*partition.log_dir(), partition.log_ends().end), (Path::new("/a"), Offset(BATCHES)));
    assert_eq!(node.log_dirs.state_of(&partition), LogState::Truncated);
}

#[test]
fn the_log_of_a_repaired_disk_is_archived_if_it_was_rebuilt() {
    let (machine, mut node) = start_with_records(1);
    let end = rebuild(&mut node);

    let node = start(&machine, &node.image);
    assert_eq!(node.replica(TOPIC).log_ends().end, end);
    assert_eq!(copies(&machine), ["/a/truncated/*/orders-0", "/b/orders-0"]);
}

#[test]
fn a_restore_prefers_the_complete_stray_to_the_log_of_a_repaired_disk() {
    for is_restored_while_down in [false, true] {
        let (machine, mut node) = start_with_records(1);
        let end = rebuild(&mut node);
        let deletion = Deletion {
            sequence: 1,
            deleted_at: WallMillis(0),
            expires_at: WallMillis(1),
            deleter: Owner::CLUSTER,
            predates_restore: false,
        };
        node.apply(&[MetadataRecord::TopicSoftDeleted { topic: TOPIC, deletion }]);
        assert_eq!(copies(&machine), ["/a/orders-0".to_owned(), format!("/b/stray/{TOPIC}/orders-0")]);
        node.log_dirs.close_all();

        let state = PartitionState { leader_epoch: LeaderEpoch(2), ..leaderless().state };
        let restored = [MetadataRecord::TopicRestored { topic: TOPIC, changes: change_to(state) }];
        if is_restored_while_down {
            node = start(&machine, &with_records(&node.image, &restored));
        } else {
            node = start(&machine, &node.image);
            node.apply(&restored);
        }
        let partition = node.replica(TOPIC);
        assert_eq!((partition.log_ends().end, node.log_dirs.state_of(&partition)), (end, LogState::Intact));
        assert_eq!(copies(&machine), ["/a/truncated/*/orders-0", "/b/orders-0"]);
    }
}
