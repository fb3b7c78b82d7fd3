//! Tests of a log directory that was filled with copies of Kafka's partition directories.

use std::fs;

use bytes::Bytes;
use dohle::base::ids::Offset;
use dohle::metadata::Image;
use dohle::record::Batch;
use tempfile::TempDir;

use super::node::{NAME, Node, PARTITION, Setup, TOPIC, image_of, lead_and_append, leaderless, topic_records};

const RECORDS: usize = 5;

/// A node whose log directory Dohle has already used, and the log that stands in for Kafka's.
struct Migration {
    root: TempDir,
    original: TempDir,
}

impl Migration {
    fn new() -> Self {
        let original = TempDir::new().unwrap();
        let image = image_of(TOPIC, NAME, leaderless());
        let node = Setup::new(original.path(), &["a"]).start(dohle::host::world(), &image);
        lead_and_append(&node.replica(TOPIC), 0, RECORDS);
        node.log_dirs.close_all();

        let migration = Self { root: TempDir::new().unwrap(), original };
        migration.start().log_dirs.close_all();
        migration
    }

    fn start(&self) -> Node {
        Setup::new(self.root.path(), &["a"]).start(dohle::host::world(), &Image::default())
    }

    /// Copies the partition as Kafka leaves it after deleting the records below `start`.
    fn copy_partition(&self, start: i64) {
        let partition = format!("a/{NAME}-0");
        let copy = self.root.path().join(&partition);
        fs::create_dir_all(&copy).unwrap();
        for file in fs::read_dir(self.original.path().join(&partition)).unwrap().map(Result::unwrap) {
            fs::copy(file.path(), copy.join(file.file_name())).unwrap();
        }
        fs::write(copy.join("partition.metadata"), format!("version: 0\ntopic_id: {TOPIC}")).unwrap();
        fs::write(copy.join("leader-epoch-checkpoint"), format!("0\n1\n0 {start}\n")).unwrap();
    }

    /// Makes the copy's only segment begin at `base`, as if Kafka had deleted an earlier one.
    fn remove_records_before(&self, base: i64) {
        let copy = self.root.path().join(format!("a/{NAME}-0"));
        let mut batches = Bytes::from(fs::read(copy.join("00000000000000000000.log")).unwrap());
        for _ in 0..base {
            Batch::split_from(&mut batches).unwrap();
        }
        for file in fs::read_dir(&copy).unwrap().map(Result::unwrap) {
            if file.file_name().to_string_lossy().starts_with("00000000000000000000.") {
                fs::remove_file(file.path()).unwrap();
            }
        }
        fs::write(copy.join(format!("{base:020}.log")), batches).unwrap();
    }

    fn copy_checkpoint(&self, start: i64) {
        let text = format!("0\n2\n{NAME} 0 {start}\n{NAME} 1 4\n");
        fs::write(self.root.path().join("a/log-start-offset-checkpoint"), text).unwrap();
    }

    /// Starts and stops the node, and returns the start offset that it reports for the stray, unless that is unknown.
    fn report(&self) -> Option<i64> {
        let node = self.start();
        let strays = node.log_dirs.watch_strays().borrow().clone().unwrap();
        node.log_dirs.close_all();
        let stray = &strays[&TOPIC];
        (!stray.has_unknown_start).then(|| stray.starts.get(&PARTITION).map_or(0, |start| start.0))
    }

    /// Starts the node, gives it the topic, and returns the start offset of its replica.
    fn adopt(&self) -> Offset {
        let mut node = self.start();
        node.apply(&topic_records(TOPIC, NAME, vec![leaderless()]));
        let ends = node.replica(TOPIC).log_ends();
        assert_eq!(ends.end, Offset(RECORDS as i64));
        ends.log_start
    }
}

#[test]
fn kafkas_start_offsets_survive_a_start_that_writes_no_checkpoint() {
    let migration = Migration::new();
    migration.copy_partition(3);
    migration.copy_checkpoint(3);
    drop(Setup::new(migration.root.path(), &["a"]).open(&dohle::host::world()).unwrap());
    assert_eq!(migration.adopt(), Offset(3));
}

#[test]
fn kafkas_start_offsets_can_be_supplied_after_a_start_with_missing_or_wrong_ones() {
    for wrong in [None, Some(1), Some(4)] {
        let migration = Migration::new();
        migration.copy_partition(3);
        if let Some(start) = wrong {
            migration.copy_checkpoint(start);
        }
        // A node that is merely started again must not get past the check.
        assert_eq!([migration.report(), migration.report()], [None, None], "the checkpoint has {wrong:?}");

        migration.copy_checkpoint(3);
        assert_eq!(migration.adopt(), Offset(3), "the first checkpoint had {wrong:?}");
    }
}

#[test]
fn a_second_copy_from_kafka_does_not_inherit_the_start_offset_of_the_first() {
    for (first, second) in [(1, 3), (3, 1)] {
        let migration = Migration::new();
        migration.copy_partition(first);
        migration.copy_checkpoint(first);
        migration.start().log_dirs.close_all();

        fs::remove_dir_all(migration.root.path().join("a/stray")).unwrap();
        migration.copy_partition(second);
        migration.copy_checkpoint(second);
        assert_eq!(migration.adopt(), Offset(second));
    }
}

#[test]
fn a_start_offset_is_known_only_if_both_of_kafkas_files_agree() {
    for (checkpoint, epochs, expected) in [
        (None, Some("0\n1\n0 0\n"), Some(0)),
        (Some(3), Some("0\n1\n0 3\n"), Some(3)),
        (Some(3), Some("0\n1\n0 0\n"), None),
        (Some(5), Some("0\n0\n"), Some(5)),
        (Some(4), Some("0\n0\n"), None),
        (Some(5), None, None),
    ] {
        let migration = Migration::new();
        migration.copy_partition(0);
        if let Some(start) = checkpoint {
            migration.copy_checkpoint(start);
        }
        let path = migration.root.path().join(format!("a/{NAME}-0/leader-epoch-checkpoint"));
        match epochs {
            Some(text) => fs::write(path, text).unwrap(),
            None => fs::remove_file(path).unwrap(),
        }
        assert_eq!(migration.report(), expected, "{checkpoint:?}, {epochs:?}");
    }
}

#[test]
fn a_log_that_is_adopted_with_an_unknown_start_offset_loses_no_record() {
    let migration = Migration::new();
    migration.copy_partition(3);
    migration.copy_checkpoint(4);
    assert_eq!(migration.adopt(), Offset(0));
}

#[test]
fn a_second_copy_from_kafka_is_noticed_after_a_start_that_writes_no_checkpoint() {
    let migration = Migration::new();
    migration.copy_partition(0);
    assert_eq!(migration.report(), Some(0));

    fs::remove_dir_all(migration.root.path().join("a/stray")).unwrap();
    migration.copy_partition(3);
    migration.copy_checkpoint(3);
    drop(Setup::new(migration.root.path(), &["a"]).open(&dohle::host::world()).unwrap());
    assert_eq!([migration.report(), migration.report()], [None, Some(3)]);
}

#[test]
fn a_log_whose_first_records_are_in_kafkas_tiered_storage_has_no_confirmed_start() {
    // Retention moves Kafka's start offset to the first segment, but local retention leaves it where it was.
    for (start, has_checkpoint, expected) in
        [(3, false, Some(3)), (3, true, Some(3)), (1, true, None), (0, false, None)]
    {
        let migration = Migration::new();
        migration.copy_partition(start);
        migration.remove_records_before(3);
        if has_checkpoint {
            migration.copy_checkpoint(start);
        }
        assert_eq!([migration.report(), migration.report()], [expected; 2], "Kafka starts at {start}");
        assert_eq!(migration.adopt(), Offset(3), "Kafka starts at {start}");
    }
}
