//! Tests of what a broker concludes about its logs when it starts, also if files or disks are missing.

use std::path::Path;

use dohle::base::disk::{Disk, OpenMode};
use dohle::base::ids::{LogState, Offset};
use dohle::log::LogOptions;
use dohle::metadata::Image;
use dohle::partition::{TargetRole, TopicSettings};

use super::cluster::{flush, settings};
use super::node::{
    NAME, Node, PARTITION, Setup, TOPIC, copies, files, image_of, lead_and_append, leaderless, new_machine,
};
use crate::world::Machine;

const RECORDS: usize = 10;
const END: Offset = Offset(RECORDS as i64);

fn start(machine: &Machine) -> Node {
    Setup::new("/", &["a", "b"]).start(machine.boot_process(), &image_of(TOPIC, NAME, leaderless()))
}

/// Starts the first process on a new machine. Its log is in `/a`, is flushed, and has a segment for each record.
fn start_with_records() -> (Machine, Node) {
    let machine = new_machine(1);
    let node = start(&machine);
    let partition = node.replica(TOPIC);
    let log = LogOptions { segment_bytes: 100, ..LogOptions::default() };
    partition.configure(TopicSettings { log, ..settings() }, &TargetRole::Wait).unwrap();
    lead_and_append(&partition, 0, RECORDS);
    flush(&partition);
    (machine, node)
}

fn state(node: &Node) -> LogState {
    node.log_dirs.state_of(&node.replica(TOPIC))
}

#[test]
fn a_directory_without_a_manifest_or_a_checkpoint_line_becomes_a_stray() {
    let (machine, _) = start_with_records();
    let disk = machine.disk.new_process_handle();
    disk.remove_file(Path::new("/a/orders-0/partition.metadata")).unwrap();
    disk.remove_file(Path::new("/a/checkpoint")).unwrap();
    let segments = || {
        let segments = files(&machine).into_iter().filter(|(path, _)| path.extension() == Some("log".as_ref()));
        segments.map(|(_, bytes)| bytes).collect::<Vec<_>>()
    };
    let before = segments();

    let mut topics = Vec::new();
    for _ in 0..2 {
        let node = Setup::new("/", &["a", "b"]).start(machine.boot_process(), &Image::default());
        node.remove_discarded();
        let strays = node.log_dirs.watch_strays().borrow().clone().unwrap();
        let (id, stray) = strays.first_key_value().expect("the directory should be reported");
        assert_eq!((strays.len(), stray.name.as_str(), stray.partitions[&PARTITION].offset), (1, NAME, END));
        assert_eq!(copies(&machine), [format!("/a/stray/{id}/orders-0")]);
        assert!(segments() == before, "the segments were changed");
        topics.push(*id);
    }
    assert_eq!(topics[0], topics[1], "the stray should keep its new topic id");
}

#[test]
fn a_deleted_checkpoint_loses_no_record_of_a_log_whose_start_has_advanced() {
    let (machine, node) = start_with_records();
    let partition = node.replica(TOPIC);
    let log_start = partition.delete_before(Some(Offset(4))).unwrap().log_start;
    node.checkpoint();
    partition.remove_segments(log_start).unwrap().0.run().unwrap();
    assert!(!files(&machine).contains_key(Path::new("/a/orders-0/00000000000000000000.log")));
    node.log_dirs.close_all();

    machine.disk.new_process_handle().remove_file(Path::new("/a/checkpoint")).unwrap();
    let node = start(&machine);
    let ends = node.replica(TOPIC).log_ends();
    assert_eq!((ends.log_start, ends.end), (log_start, END));
    assert_eq!(state(&node), LogState::Truncated, "nothing says that the log is complete");
    assert!(node.partitions.health_changes(&node.image).is_empty(), "the deleted segments are not damage");
}

#[test]
fn a_possibly_truncated_log_stays_so_until_it_rejoins_the_isr() {
    for (is_rebooted, expected) in [(false, LogState::MaybeTruncated), (true, LogState::Truncated)] {
        let (machine, node) = start_with_records();
        node.checkpoint();
        assert_eq!(state(&node), LogState::Intact);
        if is_rebooted {
            machine.disk.crash_machine();
        }
        let node = start(&machine);
        assert_eq!(state(&node), expected);
        node.log_dirs.close_all();

        let node = start(&machine);
        assert_eq!(state(&node), expected, "a clean restart proves nothing");
        node.log_dirs.mark_intact(&node.replica(TOPIC));
        node.log_dirs.close_all();
        assert_eq!(state(&start(&machine)), LogState::Intact);
    }
}

#[test]
fn a_log_that_ends_below_its_saved_high_watermark_is_truncated_even_without_a_reboot() {
    for (loses_record, expected) in [(false, LogState::MaybeTruncated), (true, LogState::Truncated)] {
        let machine = new_machine(1);
        let node = start(&machine);
        let partition = node.replica(TOPIC);
        lead_and_append(&partition, 0, 1);
        flush(&partition);
        let flushed_bytes = partition.size();
        lead_and_append(&partition, 0, 1);
        node.checkpoint();

        if loses_record {
            let segment = Path::new("/a/orders-0/00000000000000000000.log");
            machine.disk.new_process_handle().open(segment, OpenMode::Write).unwrap().set_len(flushed_bytes).unwrap();
        }
        assert_eq!(state(&start(&machine)), expected);
    }
}

#[test]
fn removing_an_empty_disk_leaves_the_logs_of_the_other_disk_intact() {
    let (machine, node) = start_with_records();
    node.log_dirs.close_all();

    let node = Setup::new("/", &["a"]).start(machine.boot_process(), &node.image);
    assert_eq!((state(&node), node.replica(TOPIC).log_ends().end), (LogState::Intact, END));
}

#[test]
fn a_log_that_its_worker_closes_during_a_stop_stays_intact() {
    let (machine, node) = start_with_records();
    node.log_dirs.close(&node.replica(TOPIC)).unwrap();
    node.log_dirs.close_all();
    assert_eq!(state(&start(&machine)), LogState::Intact);
}

#[test]
fn a_truncation_that_a_killed_process_did_not_sync_is_synced_by_recovery() {
    let machine = new_machine(1);
    let node = start(&machine);
    let (partition, segment) = (node.replica(TOPIC), Path::new("/a/orders-0/00000000000000000000.log"));
    lead_and_append(&partition, 0, 1);
    let kept_bytes = partition.size();
    lead_and_append(&partition, 2, 1);
    flush(&partition);

    // These are the steps of a truncation that removes epoch 2, up to its sync.
    node.log_dirs.lower_recovery_point(&partition, Offset(1)).unwrap();
    machine.disk.new_process_handle().open(segment, OpenMode::Write).unwrap().set_len(kept_bytes).unwrap();

    start(&machine);
    let mut durable_bytes = 0;
    machine.disk.visit_durable_files(segment, |_, bytes| durable_bytes = bytes.len() as u64);
    assert_eq!(durable_bytes, kept_bytes, "a power loss could bring the removed epoch back");
}

/// A truncation can rebuild the producer state from the log start, without the transactions that began before it.
#[test]
fn records_that_were_deleted_before_a_truncation_do_not_return_after_a_crash() {
    let (machine, node) = start_with_records();
    let partition = node.replica(TOPIC);
    node.checkpoint();
    drop(partition.delete_before(Some(Offset(4))).unwrap());
    node.log_dirs.lower_recovery_point(&partition, Offset(7)).unwrap();
    assert_eq!(start(&machine).replica(TOPIC).log_ends().log_start, Offset(4));
}

#[test]
fn a_disk_failure_is_remembered_even_if_the_record_of_the_run_cannot_be_replaced() {
    let (machine, node) = start_with_records();
    node.checkpoint();
    machine.disk.set_free_space(0);
    node.fail_disk(0, "injected failure");
    assert_eq!(state(&start(&machine)), LogState::Truncated, "the failed disk may have dropped records");
}
