//! Tests of the segment files under crashes, retention, gaps and clock jumps.

use std::io::{self, IoSlice};
use std::sync::Arc;

use bytes::Bytes;

use super::segments::{Segments, Settings};
use super::{SegmentDecoder, Step};
use crate::base::clock::WallMillis;
use crate::base::disk::OpenMode;
use crate::base::ids::{ControllerEpoch, MetadataIndex, TopicId, Uuid};
use crate::base::rng::Rng;
use crate::base::tests::memory_disk::MemoryDisk;
use crate::grpc::controller as proto;
use crate::metadata::bounded::BoundedText;
use crate::metadata::configs::ConfigScope;
use crate::metadata::record::{FeatureLevel, MetadataHeader, RecordOrigin};
use crate::metadata::remote::RemoteRecord;
use crate::metadata::users::{ScramCredential, ScramMechanism};
use crate::metadata::{Image, MetadataBatch, MetadataRecord, codec};

const HOUR: i64 = 3_600_000;
const DAY: i64 = 24 * HOUR;
const START: i64 = 10_000 * DAY;
const KEY: &str = "log.retention.ms";

/// A controller's committed entries, image, wall clock and disk.
struct TestController {
    disk: MemoryDisk,
    settings: Settings,
    entries: Vec<proto::Entry>,
    image: Arc<Image>,
    now: i64,
}

impl TestController {
    fn new(retention_bytes: u64) -> Self {
        let (disk, cluster, dir) = (MemoryDisk::default(), Bytes::from_static(&[1; 40]), "/data/history".into());
        let settings = Settings { disk: Arc::new(disk.clone()), dir, cluster, retention_ms: 8 * DAY, retention_bytes };
        Self { disk, settings, entries: Vec::new(), image: Arc::default(), now: START }
    }

    fn commit(&mut self, records: Vec<MetadataRecord>) {
        let header = MetadataHeader {
            controller_epoch: ControllerEpoch(1),
            sequence: 0,
            wall: WallMillis(self.now),
            state_hash: self.image.hash(),
            feature_level: FeatureLevel::MAX,
            origins: vec![RecordOrigin { record_count: 1, ..Default::default() }; records.len()],
        };
        let (index, batch) = (self.image.applied().0 + 1, MetadataBatch { header, records });
        Arc::make_mut(&mut self.image).apply_batch(MetadataIndex(index), &batch).expect("the batch should apply");
        self.entries.push(proto::Entry { index, batch: codec::encode(&batch) });
    }

    /// Commits `count` entries, each of which sets `KEY` to its own index.
    fn commit_changes(&mut self, count: usize) {
        for _ in 0..count {
            self.now += 1;
            self.commit(vec![set(KEY, &(self.image.applied().0 + 1).to_string())]);
        }
    }

    fn open(&self) -> Segments {
        Segments::open(self.settings.clone()).expect("the history should open")
    }

    fn catch_up(&self, segments: &mut Segments) -> io::Result<()> {
        let entries = self.entries.iter().filter(|it| it.index >= segments.next_index()).cloned().collect();
        segments.append(entries, &self.image, WallMillis(self.now))
    }

    fn record(&mut self, segments: &mut Segments, count: usize) {
        for _ in 0..count {
            self.commit_changes(1);
            self.catch_up(segments).expect("the append should succeed");
        }
    }

    /// Lets time pass, and then applies the retention limits.
    fn wait(&mut self, segments: &mut Segments, ms: i64) {
        self.now += ms;
        segments.maintain(&self.image, WallMillis(self.now), ms).expect("the check should succeed");
    }

    /// Records one change per day, each of which ends a segment.
    fn record_days(&mut self, segments: &mut Segments, days: usize) {
        for _ in 0..days {
            self.record(segments, 1);
            self.wait(segments, DAY);
        }
    }

    fn read(&self, id: u64) -> Vec<u8> {
        self.settings.read(id, 0, 1 << 16).expect("the segment should be readable")
    }

    fn overwrite(&self, id: u64, bytes: &[u8]) {
        let file = self.settings.disk.open(&self.settings.path(id), OpenMode::Create).expect("the file should open");
        file.set_len(0).and_then(|()| file.write_at(&[IoSlice::new(bytes)], 0)).expect("the write should succeed");
    }

    /// Returns the indexes of the changes, with a zero for each gap. Checks each state on the way.
    fn replay(&self, segments: &Segments) -> Vec<u64> {
        let mut indexes = Vec::new();
        for segment in segments.listing().segments {
            let mut decoder = SegmentDecoder::default();
            decoder.push(&self.read(segment.id));
            indexes.extend(segment.is_gap.then_some(0));
            while let Some(step) = decoder.next_step().expect("the segment should be valid") {
                let image = match step {
                    Step::Snapshot { image, .. } => image,
                    Step::Change(change) => {
                        indexes.push(change.index.0);
                        change.after
                    }
                };
                let value = image.configs().value(&ConfigScope::Cluster, KEY);
                assert_eq!(value.unwrap_or("0"), image.applied().0.to_string(), "the state should match its index");
            }
            assert!(decoder.is_at_boundary(), "segment {} should end with a whole frame", segment.id);
        }
        indexes
    }
}

fn set(key: &str, value: &str) -> MetadataRecord {
    MetadataRecord::ConfigSet {
        scope: ConfigScope::Cluster,
        key: BoundedText::new(key).unwrap(),
        value: BoundedText::new(value).unwrap(),
    }
}

fn range(first: u64, last: u64) -> Vec<u64> {
    (first..=last).collect()
}

#[test]
fn a_tail_that_is_torn_or_corrupt_at_any_byte_is_copied_again() {
    let mut node = TestController::new(1 << 30);
    node.record(&mut node.open(), 4);
    let whole = node.read(1);
    for position in 0..whole.len() {
        let (mut zeroed, mut flipped) = (whole.clone(), whole.clone());
        zeroed[position..].fill(0);
        flipped[position] ^= 0x10;
        for damaged in [&whole[..position], &zeroed[..], &flipped[..]] {
            node.overwrite(1, damaged);
            node.catch_up(&mut node.open()).expect("the append should succeed");
            assert_eq!(node.read(1), whole, "damage at byte {position} should be repaired");
        }
    }
}

#[test]
fn a_crash_at_any_disk_call_loses_no_change() {
    for (call, loses_power) in (0..40).flat_map(|call| [(call, false), (call, true)]) {
        let mut node = TestController::new(1 << 30);
        let mut segments = node.open();
        node.disk.crash_at(Some(call), true);
        let has_crashed = (0..14).any(|_| {
            node.now += DAY / 2;
            node.commit_changes(1);
            node.catch_up(&mut segments)
                .and_then(|()| segments.maintain(&node.image, WallMillis(node.now), HOUR))
                .is_err()
        });
        assert!(has_crashed, "call {call} should be reached");
        node.disk.crash_at(None, false);
        if loses_power {
            node.disk.lose_power(&mut Rng::new(call as u64));
        }
        let mut segments = node.open();
        node.record(&mut segments, 1);
        assert_eq!(node.replay(&segments), range(1, node.image.applied().0), "after a crash at call {call}");
    }
}

#[test]
fn the_oldest_segments_are_deleted_above_the_size_limit() {
    let mut node = TestController::new(8_000);
    let mut segments = node.open();
    for _ in 0..500 {
        node.record(&mut segments, 1);
        let bytes: usize = segments.listing().segments.iter().map(|it| node.read(it.id).len()).sum();
        assert!(bytes <= 8_000, "the files take {bytes} bytes");
    }
    let kept = node.replay(&segments);
    assert!((50..400).contains(&kept.len()), "{} changes were kept", kept.len());
    assert_eq!(kept, range(kept[0], 500), "the newest changes should be kept");
    assert_eq!(
        node.settings.disk.list(&node.settings.dir).map(|it| it.len()).ok(),
        Some(segments.listing().segments.len()),
        "no other file should remain"
    );
}

#[test]
fn changes_expire_after_the_retention_time() {
    let mut node = TestController::new(1 << 30);
    let mut segments = node.open();
    node.record_days(&mut segments, 20);
    assert_eq!(node.replay(&segments), range(14, 20), "changes that are less than eight days old should be kept");
    (0..8).for_each(|_| node.wait(&mut segments, DAY));
    assert_eq!((node.replay(&segments), segments.last_index()), (vec![], 20), "only a snapshot should remain");
}

#[test]
fn a_clock_that_jumps_ahead_and_back_does_not_erase_the_history() {
    let mut node = TestController::new(1 << 30);
    let mut segments = node.open();
    node.record(&mut segments, 1);
    node.wait(&mut segments, HOUR * 2);
    node.record_days(&mut segments, 4);
    node.now += 1_000 * DAY;
    node.record(&mut segments, 1);
    (0..100).for_each(|_| node.wait(&mut segments, 3_000));
    node.now -= 1_000 * DAY - HOUR;
    node.record(&mut segments, 2);
    let kept = node.replay(&segments);
    assert!(kept.ends_with(&range(3, 8)), "five minutes should expire at most two hours of changes: {kept:?}");
    let newest = segments.listing().segments.pop().map(|it| (it.index, it.start_ms));
    assert_eq!(newest, Some((7, node.now - 1)), "a segment should start where the clock went back");

    node.record_days(&mut segments, 20);
    assert_eq!(node.replay(&segments), range(22, 28), "the segment from the future should expire too");
}

#[test]
fn purged_entries_and_deleted_files_leave_a_gap() {
    let mut node = TestController::new(1 << 30);
    let mut segments = node.open();
    node.record_days(&mut segments, 3);
    node.commit_changes(2);
    segments.skip_to(&node.image, WallMillis(node.now)).expect("a segment should start");
    node.record(&mut segments, 1);
    assert_eq!(node.replay(&segments), [1, 2, 3, 0, 6], "entries 4 and 5 were purged");

    node.settings.disk.remove_file(&node.settings.path(2)).expect("the file should exist");
    assert!(segments.maintain(&node.image, WallMillis(node.now), 1).is_err(), "the deletion should be noticed");
    node.settings.disk.replace(&node.settings.dir.join("7.history"), b"notes").expect("the write should succeed");
    assert_eq!(node.replay(&node.open()), [1, 0, 3, 0, 6], "the file with entry 2 was deleted");
}

#[test]
fn another_log_is_never_appended_to_a_segment() {
    let recovered = Bytes::from([&[1; 32][..], &[2; 8][..]].concat());
    let (same, other) = (Bytes::from_static(&[1; 40]), Bytes::from_static(&[2; 40]));
    for (cluster, expected) in [(recovered, vec![1, 2, 0, 1, 2, 3]), (same, vec![1, 2, 0]), (other, vec![0, 1, 2, 3])] {
        let mut node = TestController::new(1 << 30);
        node.record(&mut node.open(), 2);
        (node.settings.cluster, node.entries, node.image) = (cluster, Vec::new(), Arc::default());
        node.commit_changes(3);
        let mut segments = node.open();
        node.catch_up(&mut segments).expect("the append should succeed");
        assert_eq!((node.replay(&segments), segments.last_index()), (expected, 3), "the new log should follow a gap");
    }
}

#[test]
fn a_full_disk_pauses_the_history_and_shrinks_only_a_large_one() {
    for (retention_bytes, is_large) in [(1 << 30, false), (4_000, true)] {
        let mut node = TestController::new(retention_bytes);
        let mut segments = node.open();
        node.record_days(&mut segments, 7);
        node.disk.set_free_bytes(Some(1 << 20));
        node.commit_changes(1);
        assert!(node.catch_up(&mut segments).is_err(), "the history should leave the free space to others");
        node.disk.set_free_bytes(None);
        let mut segments = node.open();
        node.record(&mut segments, 1);
        let kept = node.replay(&segments);
        assert!(kept.ends_with(&[6, 7, 8, 9]) && (kept[0] > 1) == is_large, "kept {kept:?}");
    }
}

#[test]
fn entries_and_snapshots_contain_no_credentials() {
    let mut node = TestController::new(1 << 30);
    let [salt, stored_key, server_key] = ["secret-salt", "secret-stored", "secret-server"].map(Vec::from);
    let credential = Some(ScramCredential { salt, iterations: 4096, stored_key, server_key });
    node.commit(vec![
        MetadataRecord::FeatureLevelSet { level: FeatureLevel::MAX },
        MetadataRecord::CredentialChanged { user: "alice".to_owned(), mechanism: ScramMechanism::Sha256, credential },
        set("ssl.key.password", "secret-password"),
        set("listener.name.a.plain.sasl.jaas.config", "secret-jaas"),
        set("a.key.of.a.newer.release", "secret-unknown"),
    ]);
    let mut segments = node.open();
    node.catch_up(&mut segments).expect("the append should succeed");
    node.wait(&mut segments, DAY);
    for id in [1, 2] {
        let text = String::from_utf8_lossy(&node.read(id)).into_owned();
        assert!(text.contains("alice") && text.contains("ssl.key.password"), "segment {id} is incomplete: {text}");
        assert!(!text.contains("secret"), "segment {id} contains a credential: {text}");
    }
}

#[test]
fn the_decoder_keeps_no_images_for_later_commands_of_an_entry() {
    let mut node = TestController::new(1 << 30);
    node.commit(["a", "b", "c"].map(|value| set(KEY, value)).to_vec());
    node.catch_up(&mut node.open()).expect("the append should succeed");
    let mut decoder = SegmentDecoder::default();
    decoder.push(&node.read(1));
    let mut values = String::new();
    while let Some(step) = decoder.next_step().expect("the segment should be valid") {
        let Step::Change(change) = step else { continue };
        values.extend(change.after.configs().value(&ConfigScope::Cluster, KEY));
        assert!(Arc::ptr_eq(&change.after, &decoder.image), "the decoder should not be ahead of {values}");
    }
    assert_eq!(values, "abc");
}

#[test]
fn a_newest_file_that_is_replaced_or_truncated_is_repaired() {
    for is_replaced in [true, false] {
        let mut node = TestController::new(1 << 30);
        let mut segments = node.open();
        node.record(&mut segments, 2);
        if is_replaced {
            node.settings.disk.replace(&node.settings.path(1), &node.read(1)).expect("the write should succeed");
            node.record(&mut segments, 1);
        } else {
            node.record(&mut segments, 1);
            node.overwrite(1, &[]);
        }
        node.commit_changes(1);
        let now = WallMillis(node.now);
        assert!(segments.maintain(&node.image, now, 1).is_err(), "the periodic check should fail");
        assert!(segments.skip_to(&node.image, now).is_err(), "no segment should start");
        assert!(node.catch_up(&mut segments).is_err(), "nothing should be appended");
        let mut segments = node.open();
        node.record(&mut segments, 1);
        assert_eq!(node.replay(&segments), range(1, 5));
    }
}

#[test]
fn a_file_with_the_highest_id_is_ignored() {
    let mut node = TestController::new(1 << 30);
    node.record(&mut node.open(), 1);
    node.overwrite(u64::MAX, &node.read(1));
    let mut segments = node.open();
    node.record_days(&mut segments, 2);
    assert_eq!(node.replay(&segments), range(1, 3));
}

#[test]
fn the_records_of_tiered_storage_are_left_out_but_their_entries_stay() {
    let purge = |byte| MetadataRecord::Remote(RemoteRecord::TopicsPurged { topics: vec![TopicId(Uuid([byte; 16]))] });
    let mut controller = TestController::new(1 << 20);
    controller.commit(vec![purge(1), set(KEY, "1"), purge(2)]);
    controller.commit(vec![purge(3)]);
    let mut segments = controller.open();
    controller.catch_up(&mut segments).expect("the append should succeed");

    let mut decoder = SegmentDecoder::default();
    decoder.push(&controller.read(1));
    let mut changes = Vec::new();
    while let Some(step) = decoder.next_step().expect("the segment should be valid") {
        if let Step::Change(change) = step {
            changes.push((change.index.0, change.records));
        }
    }
    assert_eq!(changes, [(1, vec![set(KEY, "1")]), (2, Vec::new())]);
}
