//! Tests of logs whose files are closed by the disk's file cache, and of the syncs that are left to a flush.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::txn_tracker::TxnTracker;
use crate::base::clock::WallMillis;
use crate::base::disk::{Disk, OpenMode};
use crate::base::ids::{LeaderEpoch, Offset, PartitionIndex, ProducerId, TopicId, Uuid};
use crate::base::rng::Rng;
use crate::base::tests::memory_disk::MemoryDisk;
use crate::log::segment::dir::{FileKind, SegmentDir};
use crate::log::{
    DiskGate, LastShutdown, Log, LogCopy, LogDir, LogError, LogOptions, LogRead, Manifest, ReadRequest, RecoveryParams,
    TxnIndexCount,
};
use crate::record::{AbortedTransaction, BatchBuilder};

const NOW: WallMillis = WallMillis(1_000);

fn gated_disk(max_open_files: usize) -> (MemoryDisk, Arc<DiskGate>) {
    let disk = MemoryDisk::default();
    let gate = DiskGate::new(Arc::new(disk.clone()));
    gate.set_max_open_files(max_open_files);
    (disk, gate)
}

/// Creates an empty log whose directory counts as durable.
fn create(gate: &Arc<DiskGate>, index: usize) -> Log {
    let path = PathBuf::from(format!("/log/topic-{index}"));
    gate.create_dir(&path).unwrap();
    let dir = SegmentDir::new(Arc::<DiskGate>::clone(gate), &path);
    let mut log = Log::empty(dir, LogOptions::default(), Offset(0), NOW);
    log.is_dir_durable = true;
    log
}

fn append(log: &mut Log) -> Result<(), LogError> {
    let batch = BatchBuilder::new().record(NOW, None, Some(&[7; 100]), &[]).build();
    log.append(&mut [batch], LeaderEpoch(0), NOW).map(drop)
}

fn recover(disk: &MemoryDisk, dir: &Path, recovery_point: Offset) -> Log {
    let params = RecoveryParams {
        shutdown: LastShutdown::Crash,
        recovery_point,
        log_start: Offset(0),
        txn_indexes: TxnIndexCount::default(),
    };
    let mut producers = TxnTracker::default();
    Log::open(Arc::new(disk.clone()), dir, LogOptions::default(), params, &mut producers, NOW).unwrap().log
}

#[test]
fn many_logs_are_written_and_closed_within_the_limit() {
    let (disk, gate) = gated_disk(4);
    let mut logs: Vec<Log> = (0..20).map(|index| create(&gate, index)).collect();
    for _ in 0..3 {
        for log in &mut logs {
            append(log).unwrap();
            assert!(gate.stats().open_files <= 4);
        }
    }
    for log in &mut logs {
        log.close().unwrap().run().unwrap();
        assert!(gate.stats().open_files <= 4);
    }
    disk.lose_power(&mut Rng::new(1));
    for log in logs {
        assert_eq!(recover(&disk, log.dir(), Offset(3)).log_end(), Offset(3));
    }
    assert_eq!(gate.stats().open_files, 0, "dropping a log must close its files");
}

#[test]
fn a_flush_of_many_segments_holds_a_bounded_number_of_files() {
    let (_, gate) = gated_disk(0);
    let mut log = create(&gate, 0);
    for _ in 0..100 {
        append(&mut log).unwrap();
        log.roll(NOW).unwrap();
    }
    let flush = log.begin_flush().unwrap();
    assert!(flush.is_partial() && gate.stats().open_files < 64);
    log.flush_all().unwrap();
    assert_eq!(log.recovery_point(), Offset(100));
}

#[test]
fn a_flush_notices_data_that_was_lost_while_its_file_was_closed() {
    for kind in [FileKind::Log, FileKind::TxnIndex] {
        let (disk, gate) = gated_disk(0);
        let mut log = create(&gate, 0);
        append(&mut log).unwrap();
        log.flush_all().unwrap();
        append(&mut log).unwrap();
        let [first, last, last_stable] = [0, 1, 2].map(Offset);
        log.add_aborted(AbortedTransaction { producer: ProducerId(1), first, last, last_stable }).unwrap();

        // The write fails in the background, and the kernel forgets both the error and the cached data.
        let path = log.dir.file_path(Offset(0), kind);
        let length = disk.open(&path, OpenMode::Read).unwrap().len().unwrap();
        disk.corrupt_byte(&path, length as usize - 10);
        assert!(matches!(log.flush_all(), Err(LogError::Io { .. })), "{kind:?}");
        assert_eq!(log.recovery_point(), Offset(1));
    }
}

#[test]
fn a_flush_rewrites_an_epoch_checkpoint_that_was_closed() {
    let (disk, gate) = gated_disk(0);
    let mut log = create(&gate, 0);
    append(&mut log).unwrap();
    let path = log.dir.epochs_path();
    let written = log.dir.read(&path).unwrap();
    disk.corrupt_byte(&path, 0);
    log.flush_all().unwrap();
    assert!(log.is_flushed());
    assert_eq!(log.dir.read(&path).unwrap(), written);
}

#[test]
fn unchanged_epochs_are_rewritten_after_a_crash_by_the_flush_and_not_by_an_append() {
    let (disk, gate) = gated_disk(4);
    let mut crashed = create(&gate, 0);
    append(&mut crashed).unwrap();
    let path = crashed.dir.epochs_path();
    let written = crashed.dir.read(&path).unwrap();
    let mut log = recover(&disk, crashed.dir(), Offset(0));
    log.is_dir_durable = true; // `create` writes no manifest to sync

    // The corrupt byte stays until the file is replaced.
    disk.corrupt_byte(&path, 0);
    append(&mut log).unwrap();
    log.store_epochs();
    assert_ne!(log.dir.read(&path).unwrap(), written);
    assert!(log.epochs.is_unsynced());

    log.flush_all().unwrap();
    assert!(log.is_flushed());
    disk.lose_power(&mut Rng::new(1));
    assert_eq!(log.dir.read(&path).unwrap(), written);
}

#[test]
fn a_missing_segment_file_is_not_created_again() {
    let (disk, gate) = gated_disk(0);
    let mut log = create(&gate, 0);
    append(&mut log).unwrap();
    let path = log.dir.file_path(Offset(0), FileKind::Log);
    disk.remove_file(&path).unwrap();
    assert!(matches!(append(&mut log), Err(LogError::Io { .. })));
    assert!(disk.open(&path, OpenMode::Read).is_err());
}

#[test]
fn a_read_without_room_opens_no_file() {
    let (_, gate) = gated_disk(0);
    let mut log = create(&gate, 0);
    append(&mut log).unwrap();
    log.tail.clear();
    let request = ReadRequest { max_bytes: 0, at_least_one: false, ..ReadRequest::all(Offset(0)) };
    assert!(matches!(log.locate(&request), Ok(LogRead::Memory(slice)) if slice.size == 0));
}

#[test]
fn a_search_behind_a_long_transaction_holds_no_file_until_it_runs() {
    let (_, gate) = gated_disk(0);
    let mut log = create(&gate, 0);
    for last in (0..100).map(Offset) {
        append(&mut log).unwrap();
        let aborted =
            AbortedTransaction { producer: ProducerId(last.0), first: Offset(0), last, last_stable: Offset(0) };
        log.add_aborted(aborted).unwrap();
        log.roll(NOW).unwrap();
    }
    let open_before = gate.stats().open_files;
    let search = log.search_aborted(Offset(0), Offset(1)).unwrap();
    assert_eq!(gate.stats().open_files, open_before);

    append(&mut log).unwrap();
    log.roll(NOW).unwrap();
    assert_eq!(search.run(Offset(1)).unwrap().len(), 100);
    assert!(log.is_search_current(&search), "a roll should not invalidate a search");
}

#[test]
fn a_truncation_or_reset_that_cannot_write_the_epochs_is_completed_by_a_flush() {
    type Change = fn(&mut Log) -> Result<(), LogError>;
    let changes: [Change; 2] =
        [|log| log.truncate_to(Offset(0)), |log| log.truncate_fully_and_start_at(Offset(9), NOW)];
    for change in changes {
        let (disk, gate) = gated_disk(0);
        let mut log = create(&gate, 0);
        append(&mut log).unwrap();
        log.flush_all().unwrap();

        disk.set_free_bytes(Some(0));
        change(&mut log).unwrap();
        assert!(log.has_unsynced_truncation());

        disk.set_free_bytes(None);
        log.flush_all().unwrap();
        assert!(!log.has_unsynced_truncation() && !log.epochs.is_dirty());
    }
}

#[test]
fn a_truncation_syncs_nothing_and_the_next_flush_makes_it_durable() {
    for (seed, end) in (0..40).zip([0, 1, 2, 3].map(Offset).into_iter().cycle()) {
        let (disk, gate) = gated_disk(usize::MAX);
        let mut log = create(&gate, 0);
        for _ in 0..2 {
            append(&mut log).unwrap();
            append(&mut log).unwrap();
            log.roll(NOW).unwrap();
        }
        log.flush_all().unwrap();

        let syncs = gate.stats().syncs.calls;
        let recovery_point = log.prepare_truncation(end).unwrap();
        log.truncate_to(end).unwrap();
        assert_eq!(gate.stats().syncs.calls, syncs);
        assert!(!log.is_flushed());

        let is_flushed = seed < 20;
        if is_flushed {
            log.flush_all().unwrap();
        }
        disk.lose_power(&mut Rng::new(seed));
        let recovered_end = recover(&disk, log.dir(), recovery_point).log_end();
        assert!(recovered_end == end || (recovered_end > end && !is_flushed), "seed {seed}: ends at {recovered_end}");
    }
}

#[test]
fn the_last_step_of_a_move_syncs_nothing() {
    let (_, gate) = gated_disk(usize::MAX);
    let mut log = create(&gate, 0);
    append(&mut log).unwrap();
    log.flush_all().unwrap();

    let target = LogDir::new(Arc::<DiskGate>::clone(&gate), Path::new("/target"));
    gate.create_dir(target.path()).unwrap();
    let mut copy = LogCopy::new(&target, "topic".into(), PartitionIndex(0), Uuid([1; 16]));
    let files = log.files().unwrap();
    copy.step(&files, u64::MAX).unwrap();
    copy.make_recoverable(&files).unwrap();
    copy.publish(&Manifest::unknown(TopicId(Uuid([1; 16])), PartitionIndex(0))).unwrap();

    // The switch runs under the partition's lock, and has a batch left to copy.
    append(&mut log).unwrap();
    let syncs = gate.stats().syncs.calls;
    assert!(log.switch_to(&mut copy, Offset(1)).unwrap());
    assert_eq!(gate.stats().syncs.calls, syncs);
    assert!(log.dir().starts_with("/target") && !log.is_flushed());
}

fn recall_start(disk: &MemoryDisk, log: &Log) -> Option<Offset> {
    LogDir::new(Arc::new(disk.clone()), log.log_dir()).recall_start(log.dir()).unwrap()
}

#[test]
fn the_start_of_a_trimmed_log_is_durable_without_an_additional_sync() {
    for seed in 0..10 {
        let (disk, gate) = gated_disk(usize::MAX);
        let mut log = create(&gate, 0);
        append(&mut log).unwrap();
        log.flush_all().unwrap();

        for start in [1, 2].map(Offset) {
            let syncs = gate.stats().syncs.calls;
            log.advance_log_start(start).unwrap();
            append(&mut log).unwrap();
            assert_eq!(gate.stats().syncs.calls, syncs);
        }
        log.flush_all().unwrap();
        disk.lose_power(&mut Rng::new(seed));
        assert_eq!(recall_start(&disk, &log), Some(Offset(2)), "seed {seed}");
        assert_eq!(log.dir.list_files().unwrap().start_files, [Offset(2)], "seed {seed}");
    }
}

#[test]
fn a_corrupt_first_epoch_gets_no_start_file_when_the_epochs_are_written_again() {
    let (disk, gate) = gated_disk(usize::MAX);
    let mut log = create(&gate, 0);
    (0..3).for_each(|_| append(&mut log).unwrap());
    log.epochs.truncate_start(Offset(2));
    log.flush_all().unwrap();
    assert_eq!(recall_start(&disk, &log), None);
}

#[test]
fn a_moved_log_keeps_its_start() {
    let (disk, gate) = gated_disk(usize::MAX);
    let mut log = create(&gate, 0);
    (0..2).for_each(|_| append(&mut log).unwrap());
    log.advance_log_start(Offset(1)).unwrap();
    log.flush_all().unwrap();

    let target = LogDir::new(Arc::<DiskGate>::clone(&gate), Path::new("/target"));
    gate.create_dir(target.path()).unwrap();
    let mut copy = LogCopy::new(&target, "topic".into(), PartitionIndex(0), Uuid([1; 16]));
    let files = log.files().unwrap();
    copy.step(&files, u64::MAX).unwrap();
    copy.make_recoverable(&files).unwrap();
    copy.publish(&Manifest::unknown(TopicId(Uuid([1; 16])), PartitionIndex(0))).unwrap();
    assert!(log.switch_to(&mut copy, Offset(2)).unwrap());
    log.flush_all().unwrap();
    assert_eq!(recall_start(&disk, &log), Some(Offset(1)));
}
