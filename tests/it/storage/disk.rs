//! Conformance tests for the `Disk` trait.

use std::io::{ErrorKind, IoSlice};
use std::path::PathBuf;

use dohle::base::disk::{DirEntry, FileRange, OpenMode};

use super::on_each_disk;
use crate::process::eventually;

#[test]
fn a_vectored_write_is_read_back_contiguously() {
    on_each_disk(|disk, dir| {
        let file = disk.open(&dir.join("file"), OpenMode::Create).unwrap();
        file.write_at(&[IoSlice::new(b""), IoSlice::new(b"one "), IoSlice::new(b""), IoSlice::new(b"two")], 0).unwrap();
        file.write_at(&[IoSlice::new(b"six")], 10).unwrap();
        file.write_at(&[], 3).unwrap();
        let mut buffer = [7; 16];
        assert_eq!(file.read_at(&mut buffer, 0).unwrap(), 13);
        assert_eq!(&buffer[..13], b"one two\0\0\0six");
        assert_eq!(file.read_at(&mut buffer, 13).unwrap(), 0);
        assert_eq!(file.read_at(&mut buffer, 99).unwrap(), 0);
        assert_eq!(file.len().unwrap(), 13);
    });
}

#[test]
fn a_cached_read_returns_the_bytes_or_would_block() {
    on_each_disk(|disk, dir| {
        let file = disk.open(&dir.join("file"), OpenMode::Create).unwrap();
        file.write_at(&[IoSlice::new(&[5; 9000])], 0).unwrap();
        for _ in 0..50 {
            let mut buffer = [0; 9000];
            match file.read_at_cached(&mut buffer, 0) {
                Ok(read) => assert_eq!((read, buffer), (9000, [5; 9000])),
                Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
            }
        }
    });
}

#[test]
fn a_range_can_be_loaded_even_if_its_cache_state_is_unknown() {
    on_each_disk(|disk, dir| {
        let file = disk.open(&dir.join("file"), OpenMode::Create).unwrap();
        file.write_at(&[IoSlice::new(&[5; 300_000])], 0).unwrap();
        let range = FileRange { file, position: 1_000, length: 299_000 };
        assert!(range.is_cached().is_ok(), "an unknown cache state should not be an error");
        range.load().unwrap();
    });
}

#[test]
fn set_len_truncates_and_extends_with_zeros() {
    on_each_disk(|disk, dir| {
        let file = disk.open(&dir.join("file"), OpenMode::CreateNew).unwrap();
        file.write_at(&[IoSlice::new(b"abcdef")], 0).unwrap();
        file.set_len(2).unwrap();
        file.set_len(4).unwrap();
        file.reserve(1 << 20).unwrap();
        file.sync_data().unwrap();
        assert_eq!(disk.read(&dir.join("file")).unwrap().unwrap(), b"ab\0\0");
    });
}

#[test]
fn open_reports_missing_and_existing_files() {
    on_each_disk(|disk, dir| {
        let path = dir.join("file");
        let kind = |mode| disk.open(&path, mode).err().map(|error| error.kind());
        assert_eq!(kind(OpenMode::Read), Some(ErrorKind::NotFound));
        assert_eq!(kind(OpenMode::Write), Some(ErrorKind::NotFound));
        assert_eq!(kind(OpenMode::CreateNew), None);
        assert_eq!(kind(OpenMode::CreateNew), Some(ErrorKind::AlreadyExists));
        assert_eq!(kind(OpenMode::Create), None);
        assert_eq!(disk.open(&dir.join("no/file"), OpenMode::Create).err().unwrap().kind(), ErrorKind::NotFound);
        let reader = disk.open(&path, OpenMode::Read).unwrap();
        assert!(reader.write_at(&[IoSlice::new(b"x")], 0).is_err());
    });
}

#[test]
fn directories_are_listed_in_order_and_renamed_atomically() {
    on_each_disk(|disk, dir| {
        disk.create_dir(&dir.join("b/deep")).unwrap();
        disk.create_dir(&dir.join("b/deep")).unwrap();
        disk.open(&dir.join("b/deep/file"), OpenMode::Create).unwrap();
        disk.open(&dir.join("a"), OpenMode::Create).unwrap();
        let entry = |name: &str, is_dir| DirEntry { name: PathBuf::from(name), is_dir };
        assert_eq!(disk.list(dir).unwrap(), [entry("a", false), entry("b", true)]);
        let (present, absent) = match disk.rename(&dir.join("b"), &dir.join("c")) {
            Ok(()) => ("c", "b"),
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::CrossesDevices, "the only expected error is a cross-device rename");
                ("b", "c")
            }
        };
        assert_eq!(disk.list(&dir.join(present).join("deep")).unwrap(), [entry("file", false)]);
        assert_eq!(disk.list(&dir.join(absent)).err().unwrap().kind(), ErrorKind::NotFound);
        disk.remove_dir(&dir.join(present)).unwrap();
        disk.remove_file(&dir.join("a")).unwrap();
        disk.sync_dir(dir).unwrap();
        assert_eq!(disk.list(dir).unwrap(), []);
    });
}

#[test]
fn replacing_a_file_leaves_no_temporary_file() {
    on_each_disk(|disk, dir| {
        let path = dir.join("state.toml");
        disk.replace(&path, b"a long first version").unwrap();
        disk.replace(&path, b"second").unwrap();
        assert_eq!(disk.read(&path).unwrap().unwrap(), b"second");
        assert_eq!(disk.list(dir).unwrap().len(), 1);
        assert_eq!(disk.read(&dir.join("other")).unwrap(), None);
    });
}

#[test]
fn the_disk_reports_free_space_and_the_boot_id() {
    on_each_disk(|disk, dir| {
        let space = disk.space(dir).unwrap();
        assert!(space.free > 0 && space.free <= space.total, "{space:?}");
        assert_eq!(disk.boot_id().unwrap(), disk.boot_id().unwrap());
        assert!(!disk.boot_id().unwrap().0.is_zero());
    });
}

#[test]
fn a_lock_is_exclusive_and_released_on_drop() {
    let dir = tempfile::TempDir::new().unwrap();
    let (disk, path) = (dohle::host::world().disk, dir.path().join(".lock"));
    let held = disk.lock(&path).unwrap();
    assert_eq!(disk.lock(&path).err().unwrap().kind(), ErrorKind::WouldBlock);
    drop(held);

    // A child that another test is starting shares the lock until it executes its program.
    eventually("the lock is released", || disk.lock(&path).map(drop));
}
