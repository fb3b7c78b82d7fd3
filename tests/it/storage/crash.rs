//! Tests of which data the simulated disk keeps or loses after a crash.

use std::collections::BTreeSet;
use std::io::IoSlice;
use std::path::Path;

use dohle::base::disk::{Disk, OpenMode};

use super::machine;
use crate::world::disk::{DiskOp, SimDisk};

const FILE: &str = "/folder/file";
const PAGE: usize = 4096;

/// Returns a simulated machine and its disk. The directory for the test's file already exists and survives a crash.
fn setup(seed: u64) -> (crate::world::Machine, SimDisk) {
    let machine = machine(seed);
    let disk = machine.disk.new_process_handle();
    disk.create_dir(Path::new("/folder")).unwrap();
    disk.sync_dir(Path::new("/")).unwrap();
    (machine, disk)
}

fn as_disk(disk: &SimDisk) -> &dyn Disk {
    disk
}

/// Crashes the machine, and returns its disk as the next process sees it.
fn after_machine_crash(machine: &crate::world::Machine) -> SimDisk {
    machine.disk.crash_machine();
    machine.disk.new_process_handle()
}

#[test]
fn a_process_crash_loses_nothing_that_was_written() {
    let (machine, disk) = setup(1);
    let boot = disk.boot_id().unwrap();
    let file = disk.open(Path::new(FILE), OpenMode::Create).unwrap();
    file.write_at(&[IoSlice::new(b"written")], 0).unwrap();
    let next = machine.disk.new_process_handle();
    assert_eq!(as_disk(&next).read(Path::new(FILE)).unwrap().unwrap(), b"written");
    assert_eq!(next.boot_id().unwrap(), boot);
}

#[test]
fn a_dead_process_cannot_modify_the_disk() {
    let (machine, disk) = setup(1);
    let file = disk.open(Path::new(FILE), OpenMode::Create).unwrap();
    let next = machine.disk.new_process_handle();
    assert!(file.write_at(&[IoSlice::new(b"late")], 0).is_err());
    assert!(disk.remove_file(Path::new(FILE)).is_err());
    assert_eq!(as_disk(&next).read(Path::new(FILE)).unwrap().unwrap(), b"");
}

#[test]
fn a_machine_crash_keeps_synced_data_and_changes_the_boot_id() {
    for seed in 0..200 {
        let (machine, disk) = setup(seed);
        let boot = disk.boot_id().unwrap();
        let file = disk.open(Path::new(FILE), OpenMode::Create).unwrap();
        file.write_at(&[IoSlice::new(&[1; 3 * PAGE])], 0).unwrap();
        file.sync_data().unwrap();
        disk.sync_dir(Path::new("/folder")).unwrap();
        file.write_at(&[IoSlice::new(&[2; PAGE])], 3 * PAGE as u64).unwrap();
        let next = after_machine_crash(&machine);
        let found = as_disk(&next).read(Path::new(FILE)).unwrap().unwrap();
        assert_eq!(found[..3 * PAGE], [1; 3 * PAGE], "seed {seed}");
        assert_ne!(next.boot_id().unwrap(), boot);
    }
}

#[test]
fn unsynced_pages_survive_independently() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..200 {
        let (machine, disk) = setup(seed);
        let file = disk.open(Path::new(FILE), OpenMode::Create).unwrap();
        file.write_at(&[IoSlice::new(&[1; 2 * PAGE])], 0).unwrap();
        file.sync_data().unwrap();
        disk.sync_dir(Path::new("/folder")).unwrap();
        file.write_at(&[IoSlice::new(&[2; 2 * PAGE])], 0).unwrap();
        let found = as_disk(&after_machine_crash(&machine)).read(Path::new(FILE)).unwrap().unwrap();
        outcomes.insert((found[0], found[2 * PAGE - 1]));
    }
    assert_eq!(outcomes, BTreeSet::from([(1, 1), (1, 2), (2, 1), (2, 2)]), "expected old, new and both torn states");
}

#[test]
fn an_unsynced_file_length_ends_up_between_the_old_and_the_new() {
    let mut lengths = BTreeSet::new();
    for seed in 0..200 {
        let (machine, disk) = setup(seed);
        let file = disk.open(Path::new(FILE), OpenMode::Create).unwrap();
        file.write_at(&[IoSlice::new(&[1; 100])], 0).unwrap();
        file.sync_data().unwrap();
        disk.sync_dir(Path::new("/folder")).unwrap();
        file.write_at(&[IoSlice::new(&[1; 100])], 100).unwrap();
        let found = as_disk(&after_machine_crash(&machine)).read(Path::new(FILE)).unwrap().unwrap();
        assert!(found.len() >= 100 && found[..100] == [1; 100], "seed {seed} lost synced bytes");
        lengths.insert(found.len());
    }
    assert!(lengths.contains(&100) && lengths.contains(&200) && lengths.len() > 2, "{lengths:?}");
}

#[test]
fn a_new_file_is_durable_only_after_its_directory_is_synced() {
    let mut found = BTreeSet::new();
    for seed in 0..100 {
        let (machine, disk) = setup(seed);
        let file = disk.open(Path::new(FILE), OpenMode::Create).unwrap();
        file.sync_data().unwrap();
        let next = after_machine_crash(&machine);
        found.insert(as_disk(&next).read(Path::new(FILE)).unwrap().is_some());
    }
    assert_eq!(found, BTreeSet::from([false, true]), "a file with an unsynced directory may or may not survive");
}

#[test]
fn replacing_a_file_is_atomic_across_crashes() {
    let mut found = BTreeSet::new();
    for seed in 0..200 {
        let (machine, disk) = setup(seed);
        let path = Path::new(FILE);
        as_disk(&disk).replace(path, b"old").unwrap();
        if seed % 2 == 0 {
            machine.disk.fail_next(DiskOp::Sync);
        }
        let replaced = as_disk(&disk).replace(path, b"newer");
        let now = as_disk(&after_machine_crash(&machine)).read(path).unwrap().unwrap();
        assert!(replaced.is_err() || now == b"newer", "seed {seed}: a successful replace was lost");
        found.insert(now);
    }
    assert_eq!(found, BTreeSet::from([b"old".to_vec(), b"newer".to_vec()]));
}

#[test]
fn a_write_to_a_full_disk_may_be_partial() {
    let (machine, disk) = setup(1);
    machine.disk.set_capacity(10);
    let file = disk.open(Path::new(FILE), OpenMode::Create).unwrap();
    file.write_at(&[IoSlice::new(b"12345678")], 0).unwrap();
    let error = file.write_at(&[IoSlice::new(b"abcd")], 8).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
    assert_eq!(file.len().unwrap(), 10);
    file.write_at(&[IoSlice::new(b"over")], 0).unwrap();
    assert_eq!(disk.space(Path::new("/")).unwrap().free, 0);
    machine.disk.set_capacity(20);
    file.write_at(&[IoSlice::new(b"abcd")], 8).unwrap();
}

#[test]
fn an_injected_error_fails_only_one_call() {
    let (machine, disk) = setup(1);
    let file = disk.open(Path::new(FILE), OpenMode::Create).unwrap();
    for call in [DiskOp::Open, DiskOp::Read, DiskOp::Write, DiskOp::Sync] {
        machine.disk.fail_next(call);
        let act = || match call {
            DiskOp::Open => disk.open(Path::new(FILE), OpenMode::Read).map(drop),
            DiskOp::Read => file.read_at(&mut [0; 1], 0).map(drop),
            DiskOp::Write => file.write_at(&[IoSlice::new(b"x")], 0),
            DiskOp::Sync => file.sync_data(),
        };
        assert!(act().is_err(), "{call:?}");
        act().unwrap();
    }
}
