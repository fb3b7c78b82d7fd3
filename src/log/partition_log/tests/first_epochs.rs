//! Tests of a log that is opened with a lower start offset than it had, because the checkpoint was not written in time.

use std::io::IoSlice;
use std::path::Path;

use super::{DIR, NOW, assigned_batch, contents, create_on_new_disk, file, open, salvage};
use crate::base::disk::Disk;
use crate::base::ids::{LeaderEpoch, Offset};
use crate::base::tests::memory_disk::MemoryDisk;
use crate::log::{LastShutdown, Log, LogError, LogOptions};

/// The offset and the epoch of each batch in a log without gaps.
const BATCHES: [(i64, i32); 6] = [(0, 3), (1, 3), (2, 5), (3, 5), (4, 8), (5, 8)];

/// Writes three batches to each segment, begins epoch 9, and then moves the log start to `start`.
fn write_log(batches: &[(i64, i32)], start: i64) -> MemoryDisk {
    let (disk, mut log) = create_on_new_disk(LogOptions::default());
    for segment in batches.chunks(3) {
        for &(offset, epoch) in segment {
            log.append_as_follower(&[assigned_batch(offset, epoch)], NOW).unwrap();
        }
        log.roll(NOW).unwrap();
    }
    log.begin_epoch(LeaderEpoch(9)).unwrap();
    log.write_snapshot(&[]).unwrap(); // so that recovery reads no batch for the producer state
    log.advance_log_start(Offset(start)).unwrap();
    log.close().unwrap().run().unwrap();
    disk
}

/// Opens the log from offset 0, and returns its epochs with their start offsets.
fn recover_epochs(disk: &MemoryDisk, shutdown: LastShutdown, end: i64) -> Vec<(i32, i64)> {
    let (log, _, _) = open(disk, shutdown, end).unwrap();
    list_epochs(&log, end)
}

/// Like [`recover_epochs`] after a crash, for a log with damage that only a partition's last copy may keep.
fn salvage_epochs(disk: &MemoryDisk, end: i64) -> Vec<(i32, i64)> {
    let refused = open(disk, LastShutdown::Crash, end);
    assert!(matches!(refused, Err(LogError::Corrupt { .. })), "recovery should report the damage");
    list_epochs(&salvage(disk, LastShutdown::Crash, end).unwrap(), end)
}

fn list_epochs(log: &Log, end: i64) -> Vec<(i32, i64)> {
    assert_eq!((log.log_start(), log.log_end()), (Offset(0), Offset(end)));
    log.epochs().iter().map(|entry| (entry.epoch.0, entry.start.0)).collect()
}

#[test]
fn records_that_return_to_the_log_have_their_epochs_again() {
    for shutdown in [LastShutdown::Crash, LastShutdown::CleanStop] {
        for start in 0..=6 {
            let disk = write_log(&BATCHES, start);
            let case = format!("start {start}, {shutdown:?}");
            assert_eq!(recover_epochs(&disk, shutdown, 6), [(3, 0), (5, 2), (8, 4), (9, 6)], "{case}");
            assert_eq!(contents(&disk, "leader-epoch-checkpoint").unwrap(), b"0\n4\n3 0\n5 2\n8 4\n9 6\n", "{case}");
        }
    }
}

#[test]
fn a_gap_between_two_restored_epochs_goes_to_the_later_one() {
    for shutdown in [LastShutdown::Crash, LastShutdown::CleanStop] {
        for start in 20..=22 {
            let disk = write_log(&[(0, 3), (1, 3), (10, 5), (11, 5), (20, 8), (21, 8)], start);
            let epochs = recover_epochs(&disk, shutdown, 22);
            assert_eq!(epochs, [(3, 0), (5, 2), (8, 12), (9, 22)], "start {start}, {shutdown:?}");
        }
    }
}

#[test]
fn the_lost_end_of_a_segment_is_not_taken_for_a_gap() {
    let disk = write_log(&BATCHES, 6);
    file(&disk, "00000000000000000003.log").set_len(assigned_batch(3, 5).size() as u64).unwrap();
    assert_eq!(recover_epochs(&disk, LastShutdown::CleanStop, 6), [(9, 6)]);
}

#[test]
fn a_lost_segment_is_not_taken_for_a_gap_if_the_epoch_file_is_lost_too() {
    let disk = write_log(&[(0, 3), (1, 3), (2, 3), (3, 3), (4, 5), (5, 5), (6, 8), (7, 8)], 0);
    for name in ["00000000000000000003.log", "leader-epoch-checkpoint"] {
        disk.remove_file(&Path::new(DIR).join(name)).unwrap();
    }
    assert_eq!(salvage_epochs(&disk, 8), [(3, 0), (8, 6)]);
}

#[test]
fn the_lost_end_of_the_last_closed_segment_keeps_its_stored_epochs() {
    for remaining_batches in [0, 1] {
        let disk = write_log(&BATCHES, 0);
        let length = remaining_batches * assigned_batch(3, 5).size() as u64;
        file(&disk, "00000000000000000003.log").set_len(length).unwrap();
        assert_eq!(salvage_epochs(&disk, 6), [(3, 0), (5, 2), (8, 4), (9, 6)], "{remaining_batches} batches remain");
    }
}

#[test]
fn damaged_batches_give_no_epochs_and_do_not_keep_the_log_closed() {
    const EPOCH_BYTE: u64 = 15;
    const MAGIC_BYTE: u64 = 16;
    for (position, value) in [(EPOCH_BYTE, 4), (EPOCH_BYTE, 12), (MAGIC_BYTE, 1)] {
        let disk = write_log(&[(0, 2), (1, 3), (2, 5), (3, 5), (4, 8), (5, 8)], 6);
        file(&disk, "00000000000000000000.log").write_at(&[IoSlice::new(&[value])], position).unwrap();
        assert_eq!(recover_epochs(&disk, LastShutdown::CleanStop, 6), [(9, 6)], "{value} at byte {position}");
    }
}
