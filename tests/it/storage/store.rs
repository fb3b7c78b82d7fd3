//! Conformance tests for the `Store` trait, which holds the metadata log.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use dohle::base::store::{Store, StoreBatch, Table};
use dohle::host::limits::STORE_RESERVE_BYTES;

use super::{machine, on_each_store};
use crate::mounts;
use crate::process::poll_until;

fn put(store: &dyn Store, pairs: &[(&str, &str)]) {
    let mut batch = StoreBatch::default();
    pairs.iter().for_each(|(key, value)| batch.put(Table::Log, *key, *value));
    store.write(batch).unwrap();
}

fn scan_all(store: &dyn Store, table: Table) -> Vec<(String, String)> {
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    let found = store.scan(table, &b""[..]..=&b"zzz"[..], 100).unwrap();
    found.into_iter().map(|(key, value)| (text(key), text(value))).collect()
}

fn pairs(expected: &[(&str, &str)]) -> Vec<(String, String)> {
    expected.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

#[test]
fn a_batch_is_applied_in_order_and_tables_are_separate() {
    on_each_store(|stores, dir| {
        let store = stores.open(dir).unwrap();
        put(&*store, &[("a", "1"), ("b", "2"), ("c", "3"), ("d", "4")]);
        let mut batch = StoreBatch::default();
        batch.delete_range(Table::Log, "b", "d");
        batch.put(Table::Log, "b", "new");
        batch.delete(Table::Log, "a");
        batch.put(Table::HardState, "b", "hard");
        store.write(batch).unwrap();
        assert_eq!(scan_all(&*store, Table::Log), pairs(&[("b", "new"), ("d", "4")]));
        assert_eq!(scan_all(&*store, Table::HardState), pairs(&[("b", "hard")]));
        assert_eq!(store.read(Table::HardState, b"b").unwrap().unwrap(), b"hard");
        assert_eq!(store.read(Table::Image, b"b").unwrap(), None);
    });
}

#[test]
fn scans_respect_both_ends_and_the_limit_and_last_is_the_greatest_key() {
    on_each_store(|stores, dir| {
        let store = stores.open(dir).unwrap();
        assert_eq!(store.last(Table::Log).unwrap(), None);
        put(&*store, &[("a", "1"), ("b", "2"), ("c", "3"), ("d", "4")]);
        let keys = |from: &str, until: &str, limit| {
            let found = store.scan(Table::Log, from.as_bytes()..=until.as_bytes(), limit).unwrap();
            found.into_iter().map(|(key, _)| String::from_utf8(key).unwrap()).collect::<String>()
        };
        assert_eq!(keys("b", "c", 9), "bc");
        assert_eq!(keys("a", "z", 3), "abc");
        assert_eq!(keys("bb", "cc", 9), "c");
        assert_eq!(keys("x", "z", 9), "");
        assert_eq!(store.last(Table::Log).unwrap().unwrap(), (b"d".to_vec(), b"4".to_vec()));
    });
}

#[test]
fn writes_survive_reopening_the_store() {
    on_each_store(|stores, dir| {
        let store = stores.open(dir).unwrap();
        put(&*store, &[("a", "1")]);
        store.sync().unwrap();
        put(&*store, &[("b", "2")]);
        drop(store);
        assert_eq!(scan_all(&*stores.open(dir).unwrap(), Table::Log), pairs(&[("a", "1"), ("b", "2")]));
    });
}

#[test]
fn a_machine_crash_keeps_a_prefix_that_includes_all_synced_batches() {
    for seed in 0..100 {
        let machine = machine(seed);
        let store = machine.boot_process().stores.open(Path::new("/store")).unwrap();
        for number in 0..40 {
            put(&*store, &[(&format!("{number:02}"), "first half"), (&format!("{number:02}+"), &"x".repeat(700))]);
            if number == 20 {
                store.sync().unwrap();
            }
        }
        machine.disk.crash_machine();
        let left = scan_all(&*machine.boot_process().stores.open(Path::new("/store")).unwrap(), Table::Log);
        assert!(left.len().is_multiple_of(2) && left.len() >= 42, "seed {seed}: {} rows are left", left.len());
        let expected = (0..left.len() / 2).flat_map(|number| [format!("{number:02}"), format!("{number:02}+")]);
        assert!(left.iter().map(|(key, _)| key.clone()).eq(expected), "seed {seed}: not a prefix");
    }
}

#[test]
fn rocksdb_opens_and_accepts_writes_on_a_full_disk() {
    if !mounts::enter_namespace("storage::store::rocksdb_opens_and_accepts_writes_on_a_full_disk") {
        return;
    }
    let temporary = tempfile::TempDir::new().unwrap();
    let disk = temporary.path().join("disk");
    mounts::mount(&disk, 128);
    let (stores, dir) = (dohle::host::world().stores, disk.join("metadata"));
    let reserved_bytes = || std::fs::metadata(dir.join(".reserve")).unwrap().blocks() * 512;
    let wait_for_reserve =
        || poll_until("the reserve is complete", reserved_bytes, |bytes| *bytes >= STORE_RESERVE_BYTES);
    let store = stores.open(&dir).unwrap();
    put(&*store, &[("a", "1")]);
    wait_for_reserve();
    drop(store);

    mounts::fill(&disk.join("before"));
    let store = stores.open(&dir).unwrap();
    mounts::fill(&disk.join("after"));
    put(&*store, &[("b", &"x".repeat(1 << 20))]);
    store.sync().unwrap();
    assert_eq!(scan_all(&*store, Table::Log).len(), 2);
    assert!(reserved_bytes() < STORE_RESERVE_BYTES);

    std::fs::remove_file(disk.join("before")).unwrap();
    wait_for_reserve();
}
