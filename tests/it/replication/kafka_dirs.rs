//! Tests of a log directory that was filled with copies of Kafka's partition directories.

mod replacements;

use std::fs::{self, File};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::Bytes;
use dohle::base::ids::{LeaderEpoch, Offset, PartitionEpoch};
use dohle::metadata::configs::ConfigScope;
use dohle::metadata::partitions::{PartitionState, ReplicaSet};
use dohle::metadata::record::PartitionChange;
use dohle::metadata::{Image, MetadataRecord};
use dohle::record::Batch;
use tempfile::TempDir;

use super::node::{
    ME, NAME, Node, OTHER, PARTITION, Setup, TOPIC, image_of, lead_and_append, leaderless, led_by_first, topic_records,
    with_records,
};
use crate::cluster::Cluster;
use crate::health::{dohle, join_words, json, wait_for_output, wait_for_sample};
use crate::kafka_api::WireClient;
use crate::process::poll_until;

const RECORDS: usize = 5;
const SIZES_FILE: &str = "segment-sizes";

/// Lists the segments of a partition directory as the guide does.
pub fn write_segment_sizes(partition: &Path) {
    let script = format!("stat -c '%n %s' *.log >{SIZES_FILE}");
    assert!(Command::new("sh").args(["-c", &script]).current_dir(partition).status().unwrap().success());
}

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
        write_segment_sizes(&copy);
    }

    fn copy_path(&self) -> PathBuf {
        self.root.path().join(format!("a/{NAME}-0"))
    }

    /// Makes the copy's only segment begin at `base`, as if Kafka had deleted an earlier one.
    fn remove_records_before(&self, base: i64) {
        self.split_into_segments(std::slice::from_ref(&(base..RECORDS as i64)));
    }

    /// Replaces the copy's only segment with one segment for each range of offsets.
    fn split_into_segments(&self, segments: &[Range<i64>]) {
        let batches = self.read_segment(0);
        for file in fs::read_dir(self.copy_path()).unwrap().map(Result::unwrap) {
            if file.file_name().to_string_lossy().starts_with("00000000000000000000.") {
                fs::remove_file(file.path()).unwrap();
            }
        }
        for offsets in segments {
            let kept = batches.iter().filter(|batch| offsets.contains(&batch.header().base_offset.0));
            let parts: Vec<&[u8]> = kept.flat_map(Batch::parts).map(|part| &part[..]).collect();
            fs::write(self.segment_path(offsets.start), parts.concat()).unwrap();
        }
        write_segment_sizes(&self.copy_path());
    }

    /// Replaces the segment at `base` with one batch of the given leader epoch.
    fn write_segment(&self, base: i64, epoch: i32) {
        let original = self.original.path().join(format!("a/{NAME}-0/{:020}.log", 0));
        let mut batch = Batch::split_from(&mut fs::read(original).unwrap().into()).unwrap();
        batch.assign(Offset(base), LeaderEpoch(epoch));
        fs::write(self.segment_path(base), batch.parts().map(|part| &part[..]).concat()).unwrap();
    }

    fn segment_path(&self, base: i64) -> PathBuf {
        self.copy_path().join(format!("{base:020}.log"))
    }

    fn read_segment(&self, base: i64) -> Vec<Batch> {
        let mut bytes = Bytes::from(fs::read(self.segment_path(base)).unwrap());
        std::iter::from_fn(|| (!bytes.is_empty()).then(|| Batch::split_from(&mut bytes).unwrap())).collect()
    }

    /// Returns the offset and the record count of each batch in a segment.
    fn list_batches(&self, base: i64) -> Vec<(i64, i32)> {
        self.read_segment(base).iter().map(|batch| (batch.header().base_offset.0, batch.header().count)).collect()
    }

    /// Starts the node with metadata in which the topic has this cleanup policy.
    fn start_with_policy(&self, policy: &'static str) -> Node {
        let scope = ConfigScope::Topic(TOPIC);
        let setting = MetadataRecord::ConfigSet { scope, key: "cleanup.policy".into(), value: policy.into() };
        let image = with_records(&image_of(TOPIC, NAME, leaderless()), &[setting]);
        Setup::new(self.root.path(), &["a"]).start(dohle::host::world(), &image)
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

    /// Starts the node, and gives it the topic once it has reported its stray.
    fn start_and_adopt(&self) -> Node {
        let mut node = self.start();
        node.apply(&topic_records(TOPIC, NAME, vec![leaderless()]));
        node
    }

    /// Like [`Self::start_and_adopt`], but returns the start offset of the replica.
    fn adopt(&self) -> Offset {
        let ends = self.start_and_adopt().replica(TOPIC).log_ends();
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
    assert_eq!([migration.report(), migration.report()], [Some(3); 2]);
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

/// Returns a migration whose segments lack offset 1, which has an empty segment, and offset 3.
fn copy_with_gaps() -> Migration {
    let migration = Migration::new();
    migration.copy_partition(0);
    migration.split_into_segments(&[0..1, 1..1, 2..3, 4..5]);
    migration
}

fn describe_offline(node: &Node) -> String {
    format!("{:?}", node.partitions.offline_reason(TOPIC, PARTITION))
}

#[track_caller]
fn assert_offline(node: &Node, expected: &str) {
    let reason = describe_offline(node);
    assert!(reason.contains(expected), "{reason}");
    node.log_dirs.close_all();
}

/// Checks the reason why the node's only stray cannot be adopted.
#[track_caller]
fn assert_reported(node: &Node, expected: &str) {
    let strays = node.log_dirs.watch_strays().borrow().clone().unwrap();
    let errors: Vec<_> = strays.values().filter_map(|stray| stray.copy_error.as_ref()).collect();
    assert!(matches!(errors[..], [error] if error.contains(expected)), "{errors:?}");
}

#[test]
fn gaps_between_kafkas_segments_are_closed_only_if_the_topic_is_compacted() {
    let migration = copy_with_gaps();
    assert_eq!(migration.report(), Some(0));
    assert_offline(&migration.start_with_policy("delete"), "the records from offset 1 up to 2 are missing");
    assert_eq!(migration.list_batches(0), [(0, 1)]);

    let node = migration.start_with_policy("compact");
    assert_eq!(node.replica(TOPIC).log_ends().end, Offset(RECORDS as i64));
    assert_eq!(migration.list_batches(0), [(0, 1), (1, 0)]);
    assert!(!migration.segment_path(1).exists(), "the empty segment should be removed");
    assert_eq!(migration.list_batches(2), [(2, 1), (3, 0)]);
}

/// The topic's compaction may have been switched off in Kafka, after tombstones had expired.
#[test]
fn a_copy_from_kafka_may_lack_tombstones_only_if_it_has_a_gap() {
    for (removed, expired_to) in [(None, 0), (Some(1), 2)] {
        let migration = Migration::new();
        migration.copy_partition(0);
        let mut batches = migration.read_segment(0);
        batches.retain(|batch| Some(batch.header().base_offset.0) != removed);
        let parts: Vec<&[u8]> = batches.iter().flat_map(Batch::parts).map(|part| &part[..]).collect();
        fs::write(migration.segment_path(0), parts.concat()).unwrap();
        write_segment_sizes(&migration.copy_path());

        let node = migration.start_with_policy("delete");
        node.checkpoint();
        assert_eq!(node.log_dirs.compaction_limit(0, &node.replica(TOPIC)).unwrap().expiry, Offset(expired_to));
        let manifest = fs::read_to_string(migration.copy_path().join("partition.metadata")).unwrap();
        assert_eq!(manifest.contains("tombstones: may be missing"), removed.is_some());
    }
}

#[test]
fn a_gap_at_the_start_gets_the_epoch_of_the_first_batch_if_kafka_has_lost_its_epoch_file() {
    let migration = Migration::new();
    migration.copy_partition(0);
    migration.split_into_segments(&[0..0, 4..5]);
    migration.write_segment(4, 3);
    fs::write(migration.copy_path().join("leader-epoch-checkpoint"), "0\n1\n7 5\n").unwrap();
    fs::write(migration.copy_path().join("log-start-0"), "").unwrap();
    migration.start_with_policy("compact");
    assert_eq!(migration.read_segment(0)[0].header().leader_epoch, LeaderEpoch(3));
}

#[test]
fn kafkas_indexes_are_built_again() {
    let migration = copy_with_gaps();
    let indexes = ["index", "timeindex"].map(|extension| migration.segment_path(0).with_extension(extension));
    indexes.iter().for_each(|index| fs::write(index, [1; 24]).unwrap());
    migration.start_with_policy("compact").replica(TOPIC);
    assert!(indexes.iter().all(|index| fs::read(index).unwrap() != [1; 24]));
}

#[test]
fn a_copy_with_an_invalid_batch_is_refused_unchanged() {
    let cuts = [30, 70].map(|length| (length, 0));
    let wrong_checksum = (usize::MAX, 1);
    for base in [0, 4] {
        for (length, flipped_bits) in cuts.into_iter().chain([wrong_checksum]) {
            let migration = copy_with_gaps();
            let mut bytes = fs::read(migration.segment_path(base)).unwrap();
            bytes.truncate(length);
            *bytes.last_mut().unwrap() ^= flipped_bits;
            fs::write(migration.segment_path(base), &bytes).unwrap();
            write_segment_sizes(&migration.copy_path());

            assert_offline(&migration.start_with_policy("compact"), "the batch at byte 0 is invalid");
            assert_eq!(fs::read(migration.segment_path(base)).unwrap(), bytes);
            assert!(migration.segment_path(1).exists(), "an empty file may show what else was not copied");
        }
    }
}

#[test]
fn a_copy_whose_last_batch_has_a_corrupt_base_offset_is_refused_by_the_import() {
    let migration = Migration::new();
    migration.copy_partition(0);
    let mut batches = migration.read_segment(0);
    batches[RECORDS - 1].assign(Offset(6), LeaderEpoch(0));
    let parts: Vec<&[u8]> = batches.iter().flat_map(Batch::parts).map(|part| &part[..]).collect();
    fs::write(migration.segment_path(0), parts.concat()).unwrap();
    assert_offline(&migration.start_with_policy("delete"), "the records from offset 4 up to 6 are missing");
}

#[test]
fn a_second_copy_from_kafka_does_not_inherit_the_end_of_the_first() {
    let migration = copy_with_gaps();
    let node = migration.start_with_policy("compact");
    lead_and_append(&node.replica(TOPIC), 1, RECORDS);
    node.log_dirs.close_all();

    fs::remove_dir_all(migration.copy_path()).unwrap();
    migration.copy_partition(0);
    let node = migration.start_with_policy("compact");
    assert_eq!(node.replica(TOPIC).log_ends().end, Offset(RECORDS as i64));
}

#[test]
fn a_copy_over_a_log_that_has_newer_segments_is_refused() {
    let migration = Migration::new();
    migration.copy_partition(0);
    migration.write_segment(10, 1);
    assert_offline(&migration.start_with_policy("compact"), "10.log is not in segment-sizes");
}

#[test]
fn a_copy_that_lacks_a_segment_is_refused_until_it_is_complete() {
    for base in [0, 2, 4] {
        let migration = copy_with_gaps();
        assert_eq!(migration.report(), Some(0));
        let stray = migration.root.path().join(format!("a/stray/{TOPIC}/{NAME}-0/{base:020}.log"));
        let bytes = fs::read(&stray).unwrap();
        fs::remove_file(stray).unwrap();
        assert_offline(&migration.start_with_policy("compact"), &format!("the segment {base:020}.log was not copied"));

        fs::write(migration.segment_path(base), bytes).unwrap();
        let ends = migration.start_with_policy("compact").replica(TOPIC).log_ends();
        assert_eq!((ends.log_start, ends.end), (Offset(0), Offset(RECORDS as i64)));
    }
}

#[test]
fn a_segment_that_lacks_whole_batches_is_refused() {
    for (base, kept_batches) in [(0, 1), (3, 0), (3, 1)] {
        let migration = Migration::new();
        migration.copy_partition(0);
        migration.split_into_segments(&[0..3, 3..5]);
        let size = kept_batches * migration.read_segment(base)[0].header().size() as u64;
        File::options().write(true).open(migration.segment_path(base)).unwrap().set_len(size).unwrap();
        assert_offline(&migration.start_with_policy("compact"), &format!(".log has {size} bytes, but"));
    }
}

#[test]
fn a_copy_without_a_usable_list_of_its_segments_is_refused() {
    for (list, expected) in [
        (None, "segment-sizes is missing or empty"),
        (Some(""), "segment-sizes is missing or empty"),
        (Some("00000000000000000000.log\n"), "line 1 of segment-sizes is not the name and the size of a segment"),
        (Some("00000000000000000000.log 7"), "but segment-sizes lists 7"),
    ] {
        let migration = Migration::new();
        migration.copy_partition(0);
        let path = migration.copy_path().join(SIZES_FILE);
        match list {
            Some(text) => fs::write(path, text).unwrap(),
            None => fs::remove_file(path).unwrap(),
        }
        assert_offline(&migration.start_with_policy("delete"), expected);
    }
}

#[test]
fn an_import_that_was_interrupted_after_its_changes_can_be_repeated() {
    // The first epoch of a compacted log can begin after a gap, in which case the start is still confirmed.
    let migration = Migration::new();
    migration.copy_partition(2);
    migration.split_into_segments(&[0..0, 1..1, 2..3, 4..5]);
    assert_offline(&migration.start_with_policy("delete"), "are missing");
    let paths = ["partition.metadata", SIZES_FILE, "leader-epoch-checkpoint"].map(|it| migration.copy_path().join(it));
    let pending = paths.clone().map(|path| fs::read(path).unwrap());
    drop(migration.start_with_policy("compact").replica(TOPIC));

    paths.iter().zip(pending).for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    assert_eq!(migration.start_with_policy("compact").replica(TOPIC).log_ends().end, Offset(RECORDS as i64));
    assert_eq!(migration.list_batches(0), [(1, 0)]);
}

#[test]
fn a_first_copy_that_lacks_its_manifest_is_compared_with_its_list() {
    let migration = copy_with_gaps();
    fs::remove_file(migration.copy_path().join("partition.metadata")).unwrap();
    fs::remove_file(migration.segment_path(4)).unwrap();
    assert_reported(&migration.start(), "4.log was not copied");
}

#[test]
fn a_first_copy_that_lacks_both_its_manifest_and_its_list_is_recognised_by_kafkas_checkpoint() {
    let migration = Migration::new();
    migration.copy_partition(0);
    fs::write(migration.root.path().join("a/log-start-offset-checkpoint"), "0\n0\n").unwrap();
    fs::remove_file(migration.copy_path().join("partition.metadata")).unwrap();
    fs::remove_file(migration.copy_path().join(SIZES_FILE)).unwrap();

    // The first start writes a manifest, which must not make the copy look complete to the second.
    for _ in 0..2 {
        let node = migration.start();
        assert_reported(&node, "segment-sizes is missing or empty");
        node.log_dirs.close_all();
    }

    // The copy has got another topic id, so the guide replaces it as a whole.
    fs::remove_dir_all(migration.root.path().join("a/stray")).unwrap();
    migration.copy_partition(0);
    let strays = migration.start().log_dirs.watch_strays().borrow().clone().unwrap();
    assert_eq!(Vec::from_iter(strays.keys()), [&TOPIC]);
    assert_eq!(migration.adopt(), Offset(0));
}

#[test]
fn a_first_copy_whose_list_cannot_be_opened_is_refused() {
    let migration = Migration::new();
    migration.copy_partition(0);
    fs::remove_file(migration.copy_path().join("partition.metadata")).unwrap();

    // A link to itself cannot be opened, even by root.
    let list = migration.copy_path().join(SIZES_FILE);
    fs::remove_file(&list).unwrap();
    std::os::unix::fs::symlink(SIZES_FILE, list).unwrap();
    assert_reported(&migration.start(), SIZES_FILE);
}

#[test]
fn an_imported_log_that_loses_its_manifest_is_not_imported_again() {
    let migration = copy_with_gaps();
    let node = migration.start_with_policy("compact");
    lead_and_append(&node.replica(TOPIC), 1, 1);
    node.log_dirs.close_all();
    fs::remove_file(migration.copy_path().join("partition.metadata")).unwrap();
    assert_eq!(migration.start_with_policy("compact").replica(TOPIC).log_ends().end, Offset(RECORDS as i64 + 1));
}

#[test]
fn a_refused_copy_is_not_replaced_with_an_empty_log_although_another_replica_leads() {
    let migration = copy_with_gaps();
    let mut partition = led_by_first(&[OTHER, ME], 9);
    partition.state.offline = ReplicaSet::at(1);
    let mut node = migration.start();
    node.apply(&topic_records(TOPIC, NAME, vec![partition.clone()]));

    // The first attempt finds the defect, and a rebuild would begin with the second.
    let state = PartitionState { partition_epoch: PartitionEpoch(1), ..partition.state };
    let changes = vec![PartitionChange { partition: PARTITION, state }];
    node.apply(&[MetadataRecord::PartitionsChanged { topic: TOPIC, changes }]);
    assert_offline(&node, "are missing");
    assert_eq!(migration.list_batches(2), [(2, 1)]);

    // The operator can still have it copied from the leader.
    fs::remove_dir_all(migration.copy_path()).unwrap();
    let image = image_of(TOPIC, NAME, partition);
    let node = Setup::new(migration.root.path(), &["a"]).start(dohle::host::world(), &image);
    assert_eq!(node.replica(TOPIC).log_ends().end, Offset(0));
}

#[test]
fn a_copy_that_replaces_a_replica_is_refused_until_its_start_is_confirmed_or_accepted() {
    for is_confirmed in [true, false] {
        let migration = Migration::new();
        migration.copy_partition(0);
        migration.start_with_policy("delete").log_dirs.close_all();

        fs::remove_dir_all(migration.copy_path()).unwrap();
        migration.copy_partition(3);
        for _ in 0..2 {
            assert_offline(&migration.start_with_policy("delete"), "do not confirm that the log starts at offset 0");
        }

        if is_confirmed {
            migration.copy_checkpoint(3);
        } else {
            fs::write(migration.copy_path().join("log-start-0"), "").unwrap();
        }
        let start = migration.start_with_policy("delete").replica(TOPIC).log_ends().log_start;
        assert_eq!(start, Offset(if is_confirmed { 3 } else { 0 }));
    }
}

#[test]
fn an_unknown_start_that_an_adoption_has_accepted_stays_accepted_after_a_restart() {
    let migration = copy_with_gaps();
    fs::remove_file(migration.copy_path().join("leader-epoch-checkpoint")).unwrap();
    assert_offline(&migration.start_and_adopt(), "are missing");
    assert_eq!(migration.start_with_policy("compact").replica(TOPIC).log_ends().log_start, Offset(0));
}

#[test]
fn an_unknown_start_is_not_accepted_when_a_copy_is_moved_back_without_an_adoption() {
    let migration = Migration::new();
    migration.copy_partition(3);
    assert_eq!(migration.report(), None);
    assert_offline(&migration.start_with_policy("delete"), "do not confirm that the log starts at offset 0");
}

#[test]
fn a_first_segment_that_arrives_after_the_adoption_is_kept() {
    let migration = Migration::new();
    migration.copy_partition(0);
    migration.split_into_segments(&[0..3, 3..5]);
    let first_segment = fs::read(migration.segment_path(0)).unwrap();
    fs::remove_file(migration.segment_path(0)).unwrap();
    let mut node = migration.start_and_adopt();
    assert!(describe_offline(&node).contains("0.log was not copied"));

    // A replica that the metadata lists as offline is opened again without a restart.
    fs::write(migration.segment_path(0), first_segment).unwrap();
    let state = PartitionState { offline: ReplicaSet::at(0), partition_epoch: PartitionEpoch(1), ..leaderless().state };
    let changes = vec![PartitionChange { partition: PARTITION, state }];
    node.apply(&[MetadataRecord::PartitionsChanged { topic: TOPIC, changes }]);
    assert_offline(&node, "the files have changed since the node started");
    assert_eq!(migration.start_with_policy("delete").replica(TOPIC).log_ends().log_start, Offset(0));
}

/// Starts a real node with the copy of `migration`, and returns the directory in which it has set the copy aside.
fn start_cluster_with_copy(migration: &Migration) -> (Cluster, PathBuf) {
    let move_copy = |_, data: &Path| {
        fs::create_dir_all(data.join("log")).unwrap();
        assert!(Command::new("mv").arg(migration.copy_path()).arg(data.join("log")).status().unwrap().success());
    };
    let cluster = Cluster::start_with(1, &["dohle.log.dir.stall.timeout.ms=600000"], move_copy);
    wait_for_output(&cluster, 1, "stray list", 0, NAME);
    let stray = cluster.data_directory(1).join(format!("log/stray/{TOPIC}/{NAME}-0"));
    (cluster, stray)
}

/// Starts a real node that adopts the copy of `migration`, appends one record to it, and stops.
fn adopt_and_append(migration: &Migration) -> Cluster {
    let (mut cluster, _) = start_cluster_with_copy(migration);
    wait_for_output(&cluster, 1, &format!("stray adopt {TOPIC} --partitions 1"), 0, NAME);
    WireClient::connect(cluster.kafka(1)).produce(TOPIC.0, 0, b"only in Dohle");
    cluster.stop(1);
    cluster
}

#[track_caller]
fn assert_end_offset(cluster: &Cluster, topic: &str, expected: usize) {
    let find_end = || json(cluster, 1, &format!("topic describe {topic}"))["partitions"][0]["end_offset"].as_u64();
    poll_until(&format!("{topic} ends at offset {expected}"), find_end, |end| *end == Some(expected as u64));
}

#[test]
fn a_log_that_was_replaced_with_kafkas_files_leads_only_after_an_unclean_election() {
    let migration = Migration::new();
    migration.copy_partition(0);
    let mut cluster = adopt_and_append(&migration);

    migration.copy_partition(0);
    let replica = cluster.partition_dir(1, &format!("{NAME}-0"));
    fs::remove_dir_all(&replica).unwrap();
    assert!(Command::new("mv").arg(migration.copy_path()).arg(replica).status().unwrap().success());
    cluster.restart(1);
    wait_for_output(&cluster, 1, "status", 0, "whose log is missing). On node 1, the log was replaced");
    assert!(cluster.log(1).iter().any(|line| line.contains("partition.replaced_by_copy")));

    let (code, text) = dohle(&cluster, 1, &format!("partition elect {NAME}-0 --unclean --yes"));
    assert!(code == Some(0) && join_words(&text).contains(&format!("records from offset {RECORDS} on")), "{text}");
    assert_end_offset(&cluster, NAME, RECORDS);
}

/// Follows "Why strays remain" in `docs/recovery-background.md`.
#[test]
fn an_adopted_log_that_loses_its_identity_can_be_rescued_and_its_partition_stays_offline() {
    let migration = Migration::new();
    migration.copy_partition(0);
    let mut cluster = adopt_and_append(&migration);
    let log_dir = cluster.data_directory(1).join("log");
    let kafka_checkpoint = log_dir.join("log-start-offset-checkpoint");
    fs::write(&kafka_checkpoint, "0\n0\n").unwrap();
    fs::remove_file(log_dir.join(format!("{NAME}-0/partition.metadata"))).unwrap();
    fs::remove_file(log_dir.join("checkpoint")).unwrap();

    // Returns the directory of the only stray, and the command that adopts it.
    let find_stray = |cluster: &Cluster, name: &str| {
        wait_for_output(cluster, 1, "stray list", 0, name);
        let topic_dirs = fs::read_dir(log_dir.join("stray")).unwrap().map(Result::unwrap);
        let mut strays = topic_dirs.map(|dir| (dir.path().join(format!("{name}-0")), dir.file_name()));
        let (path, id) = strays.find(|(path, _)| path.exists()).unwrap();
        (path, format!("stray adopt --partitions 1 --name rescued {}", id.display()))
    };
    cluster.restart(1);
    let (stray, adopt) = find_stray(&cluster, NAME);
    wait_for_output(&cluster, 1, &adopt, 5, "segment-sizes is missing");

    cluster.stop(1);
    fs::rename(stray, log_dir.join("rescued-0")).unwrap();
    fs::remove_file(log_dir.join("rescued-0/partition.metadata")).unwrap();
    fs::remove_file(kafka_checkpoint).unwrap();
    cluster.restart(1);
    wait_for_output(&cluster, 1, &find_stray(&cluster, "rescued").1, 0, "rescued");
    assert_end_offset(&cluster, "rescued", RECORDS + 1);

    // Nothing shows whether the rescued log is complete, so the original partition must go on reporting a loss.
    wait_for_output(&cluster, 1, "status", 0, "whose log is missing");
}

#[test]
fn an_incomplete_copy_prevents_the_adoption_until_it_is_repaired() {
    let migration = Migration::new();
    migration.copy_partition(0);
    migration.split_into_segments(&[0..3, 3..5]);
    let first_segment = fs::read(migration.segment_path(0)).unwrap();
    fs::remove_file(migration.segment_path(0)).unwrap();
    let (mut cluster, stray) = start_cluster_with_copy(&migration);

    let adopt = format!("stray adopt {TOPIC} --partitions 1");
    let (code, text) = dohle(&cluster, 1, &format!("{adopt} --allow-deleted-records"));
    let expected = format!("node 1 cannot import {NAME}-0 (the segment {:020}.log was not copied)", 0);
    assert!(code != Some(0) && join_words(&text).contains(&expected), "{text}");

    cluster.stop(1);
    fs::write(stray.join(format!("{:020}.log", 0)), first_segment).unwrap();
    cluster.restart(1);
    wait_for_output(&cluster, 1, &adopt, 0, NAME);
    json(&cluster, 1, "status --wait");
    let partition = &json(&cluster, 1, &format!("topic describe {NAME}"))["partitions"][0];
    assert_eq!((&partition["start_offset"], &partition["end_offset"]), (&0.into(), &RECORDS.into()));
}

#[test]
fn the_status_waits_for_the_import_of_a_partitions_only_replica() {
    let migration = Migration::new();
    migration.copy_partition(0);
    let (mut cluster, stray) = start_cluster_with_copy(&migration);

    // The import blocks when it opens its list, because that is a FIFO without a writer.
    let stray_list = stray.join(SIZES_FILE);
    fs::remove_file(&stray_list).unwrap();
    assert!(Command::new("mkfifo").arg(stray_list).status().unwrap().success());
    let copy = cluster.partition_dir(1, &format!("{NAME}-0"));

    // This leaves a report from before the adoption in the node's cache, which the wait must not rely on.
    json(&cluster, 1, "status");
    std::thread::scope(|scope| {
        // The command itself waits for a while for the logs of its node.
        scope.spawn(|| dohle(&cluster, 1, &format!("stray adopt {TOPIC} --partitions 1")));
        wait_for_output(&cluster, 1, "topic list", 0, NAME);
        let (code, text) = dohle(&cluster, 1, "status --wait --timeout 0");
        assert!(code == Some(1) && text.contains("1 log(s) are still being opened"), "{text}");
        wait_for_sample(&cluster, "dohle_opening_logs", |count| count == 1.0);
        assert_eq!(json(&cluster, 1, "status")["opening_logs"], 1);

        let _writer = File::options().read(true).write(true).open(copy.join(SIZES_FILE)).unwrap();
        wait_for_output(&cluster, 1, "status", 0, "segment-sizes is missing or empty");
    });

    cluster.stop(1);
    fs::remove_file(copy.join(SIZES_FILE)).unwrap();
    write_segment_sizes(&copy);
    cluster.restart(1);
    json(&cluster, 1, "status --wait");
    assert_eq!(json(&cluster, 1, &format!("topic describe {NAME}"))["partitions"][0]["end_offset"], RECORDS);
}

#[test]
fn a_segment_that_is_lost_after_the_import_is_damage() {
    let migration = copy_with_gaps();
    migration.start_with_policy("compact").log_dirs.close_all();
    fs::remove_file(migration.segment_path(2)).unwrap();
    fs::remove_file(migration.root.path().join("a/checkpoint")).unwrap();
    assert_offline(&migration.start_with_policy("compact"), "start at offset 2, found offset 4");
}
