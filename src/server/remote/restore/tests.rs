//! Tests the decisions of a restore, and its copying between two directories of a store in memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::watch;

use super::access::{check_protection, plan_access};
use super::audit::list_changes;
use super::copy::{CopiedLogs, Copier};
use super::plan::{Action, Plan, choose_settings, list_missing_schemas, list_settings};
use super::positions::{Ranges, list_partitions, list_positions};
use super::report::{add_lifted, check_gaps, check_offsets_known, describe};
use super::retention::{lift, list_lifted};
use super::source::Source;
use crate::base::clock::WallMillis;
use crate::base::error::HintedError;
use crate::base::ids::{LeaderEpoch, MetadataIndex, Offset, TopicId, Uuid};
use crate::base::object_store::tests::MemoryStore;
use crate::controller::{Command, ConfigOperation, CreateAcls};
use crate::grpc::admin::{RestoreProgress, RestoreReport};
use crate::log::EpochStart;
use crate::metadata::Image;
use crate::metadata::acls::{Acl, Effect, Operation, PatternType, ResourceType};
use crate::metadata::configs::ConfigScope;
use crate::metadata::remote::{RemoteLog, UploadId};
use crate::record::BatchBuilder;
use crate::remote::{
    Bucket, ObjectKind, PartitionKey, RemoteSegment, SegmentList, SegmentWriter, conflict_key, object_key,
};
use crate::server::remote::backup::codec::encode;
use crate::server::remote::backup::contents::{BackedUpTopic, Backup, Cleanup, EarlierList, Offsets, Protection};
use crate::server::remote::backup::earlier_lists::Needs;
use crate::server::remote::backup::files::{BACKUPS_PREFIX, BackupFile};
use crate::server::remote::backup::tests::{
    FIRST, INPUT, OUTPUT, PLAIN, WEEK, committed, create_topic, record, set, source_catalog,
};

const KEY: PartitionKey = (INPUT, FIRST);
const OTHER: TopicId = TopicId(Uuid([8; 16]));

/// The index of the new cluster's metadata. The source's upload ids are far above it.
const INDEX: MetadataIndex = MetadataIndex(5);

/// A store with the directories `old` and `new`. Each segment of the source has one record.
struct Fixture {
    store: MemoryStore,
    old: Bucket,
    new: Bucket,
    segments: Vec<RemoteSegment>,
    /// The remote log after each upload.
    logs: Vec<RemoteLog>,
    needs: Needs,
    accepts_loss: bool,
}

impl Fixture {
    fn new() -> Self {
        let store = MemoryStore::default();
        let [old, new] = ["old", "new"].map(|name| Bucket::new(Arc::new(store.clone()), name, Arc::default()));
        Self { store, old, new, segments: Vec::new(), logs: Vec::new(), needs: Needs::new(), accepts_loss: false }
    }

    /// Uploads one more segment, and writes a backup in which the log starts at `start` and the group is at its end.
    async fn upload(&mut self, start: i64) {
        let base = Offset(self.segments.len() as i64);
        let end = base.plus(1);
        let version = UploadId { index: MetadataIndex(1_000 + base.0.unsigned_abs()), nonce: 1 };
        let mut batch = BatchBuilder::new().record(WallMillis(1), None, Some(&b"value"[..]), &[]).build();
        batch.assign(base, LeaderEpoch(3));
        let bytes: Bytes = batch.parts().into_iter().flat_map(|part| part.iter().copied()).collect();
        let mut writer = SegmentWriter::new(&self.old, KEY, version, base);
        writer.write(bytes).await.unwrap();
        self.segments.push(writer.finish(end, WallMillis(1), Vec::new(), &[]).await.unwrap());

        let start = Offset(start);
        let segments = self.segments.iter().filter(|segment| segment.end > start).copied().collect();
        let epochs = vec![EpochStart { epoch: LeaderEpoch(3), start: Offset(0) }];
        let list = SegmentList { version, leader_epoch: LeaderEpoch(7), claim: 0, start, epochs, segments };
        let segments = Some(self.old.write_list(KEY, &list).await.unwrap());

        let mut catalog = source_catalog();
        let log = RemoteLog { start, version: Some(version), segments, ..Default::default() };
        self.logs.push(log);
        catalog.topics.get_mut(&INPUT).unwrap().logs.insert(FIRST, log.into());
        let offsets = Offsets { groups: committed(&[(INPUT, end.0)]), ..Default::default() };
        let backup = Backup { catalog, offsets: Some(Arc::new(offsets)), ..Default::default() };
        self.old.put(&backup_key(end.0), encode(&backup).unwrap()).await.unwrap();
    }

    /// Returns a source with the offsets 0 to 3, whose newest backup starts at `start` and keeps the lists of the
    /// uploads `kept`. The second list has the first two records, and each of the others only its own.
    async fn with_earlier_lists(start: i64, kept: &[usize]) -> Self {
        let mut fixture = Self::new();
        for start in [0, 0, 2, 3] {
            fixture.upload(start).await;
        }
        let mut backup = Backup::clone(&fixture.open().await.first.backup);
        let log = backup.catalog.topics.get_mut(&INPUT).unwrap().logs.get_mut(&FIRST).unwrap();
        *log = RemoteLog { start: Offset(start), ..fixture.logs[3] }.into();
        for old in kept.iter().map(|upload| fixture.logs[*upload]) {
            let checksum = old.segments.unwrap().list;
            log.earlier.push(EarlierList { version: old.version.unwrap(), checksum, until: old.end() });
        }
        fixture.old.put(&backup_key(9), encode(&backup).unwrap()).await.unwrap();
        fixture
    }

    async fn open(&self) -> Source {
        Source::of(self.old.clone()).await.unwrap()
    }

    async fn copy(&self, source: &Source, random: u64) -> Result<CopiedLogs, HintedError> {
        let (progress, _) = watch::channel(RestoreProgress::default());
        let copier = Copier {
            source,
            target: &self.new,
            index: INDEX,
            needs: &self.needs,
            accepts_loss: self.accepts_loss,
            progress: &progress,
        };
        Box::pin(copier.copy_topics(&[INPUT], random)).await
    }

    /// Reads a copy, and verifies all of its objects.
    async fn verify(&self, log: RemoteLog) -> SegmentList {
        let list = self.new.read_list(KEY, log.version.unwrap(), log.segments.unwrap().list).await.unwrap();
        for segment in &list.segments {
            let summary = self.new.read_summary(KEY, segment).await.unwrap();
            self.new.read_blocks(KEY, segment, &summary.blocks).await.unwrap();
            assert!(self.new.read_snapshot(KEY, segment).await.unwrap().is_empty(), "no producer is restored");
        }
        list
    }

    fn source_objects(&self) -> BTreeMap<String, Bytes> {
        let mut objects = self.store.objects().clone();
        objects.retain(|key, _| key.starts_with("old/"));
        objects
    }

    fn source_key(&self, segment: usize, kind: ObjectKind) -> String {
        format!("old/{}", object_key(KEY, self.segments[segment].id, kind))
    }
}

fn backup_key(claim: i64) -> String {
    format!("{BACKUPS_PREFIX}{}{:016x}", BackupFile::name_prefix(claim.unsigned_abs(), MetadataIndex(1)), 0)
}

#[tokio::test]
async fn copies_get_ids_of_the_new_cluster_and_the_source_is_unchanged() {
    let mut fixture = Fixture::new();
    fixture.upload(0).await;
    fixture.upload(0).await;
    let before = fixture.source_objects();
    let source = fixture.open().await;
    let log = fixture.copy(&source, u64::MAX).await.unwrap()[&KEY];

    let list = fixture.verify(log).await;
    assert_eq!((log.end(), log.segments.unwrap().last_epoch), (Offset(2), LeaderEpoch(3)));
    assert!(list.segments.iter().all(|segment| segment.id.index == INDEX && segment.id < list.version));
    assert_eq!(fixture.source_objects(), before);
}

#[tokio::test]
async fn a_repeated_copy_reuses_complete_segments_and_writes_a_newer_list() {
    let mut fixture = Fixture::new();
    fixture.upload(0).await;
    fixture.upload(0).await;
    let source = fixture.open().await;
    let first = fixture.verify(fixture.copy(&source, u64::MAX).await.unwrap()[&KEY]).await;
    fixture.new.delete(&[object_key(KEY, first.segments[1].id, ObjectKind::Data(0))]).await.unwrap();

    let second = fixture.verify(fixture.copy(&source, 1).await.unwrap()[&KEY]).await;
    assert_eq!(second.segments[0], first.segments[0]);
    assert!(second.segments[1].id > first.version && second.version > first.version);
}

#[tokio::test]
async fn a_copy_follows_a_source_that_deletes_objects() {
    let mut fixture = Fixture::new();
    fixture.upload(0).await;
    let source = fixture.open().await;
    fixture.upload(1).await;
    fixture.store.objects().remove(&fixture.source_key(0, ObjectKind::Data(0)));

    let log = fixture.copy(&source, 1).await.unwrap()[&KEY];
    assert_eq!((log.start, log.end()), (Offset(1), Offset(2)));
    assert_eq!(fixture.verify(log).await.segments.len(), 1);
}

#[tokio::test]
async fn a_copy_has_the_deleted_records_that_a_group_needs_if_the_store_does() {
    // The list has the offsets 1 to 3, and the start has then moved to 3 without a new list.
    let mut fixture = Fixture::new();
    for start in [0, 0, 0, 1] {
        fixture.upload(start).await;
    }
    let mut backup = Backup::clone(&fixture.open().await.first.backup);
    backup.catalog.topics.get_mut(&INPUT).unwrap().logs.get_mut(&FIRST).unwrap().start = Offset(3);
    fixture.old.put(&backup_key(9), encode(&backup).unwrap()).await.unwrap();
    let source = fixture.open().await;

    for (need, start) in [(4, 3), (2, 2), (0, 1)] {
        fixture.needs = Needs::from([(KEY, Offset(need))]);
        let log = fixture.copy(&source, 1 << 40).await.unwrap()[&KEY];
        assert_eq!(log.start..log.end(), Offset(start)..Offset(4), "{need}");
        assert_eq!(fixture.verify(log).await.segments[0].base, log.start);
        assert_eq!(source.predict_range(KEY, Some(Offset(need)), false).await, Ok(log.start..log.end()));
    }
}

#[tokio::test]
async fn a_copy_has_the_needed_records_of_earlier_lists_but_no_hole() {
    for (case, start, kept, need, expected) in [
        ("everything is needed", 3, vec![0, 1, 2], 0, 0),
        ("a part is needed", 3, vec![1, 2], 1, 1),
        ("nothing is needed", 3, vec![1, 2], 3, 3),
        ("the store lacks offset 1", 3, vec![0, 2], 0, 2),
        ("the start has passed the last upload", 6, vec![1, 2, 3], 1, 1),
    ] {
        let mut fixture = Fixture::with_earlier_lists(start, &kept).await;
        fixture.needs = Needs::from([(KEY, Offset(need))]);
        let source = fixture.open().await;
        let log = fixture.copy(&source, 1).await.unwrap()[&KEY];
        assert_eq!(log.start..log.end(), Offset(expected)..Offset(4), "{case}");
        assert_eq!(fixture.verify(log).await.segments[0].base, log.start, "{case}");
        assert_eq!(source.predict_range(KEY, Some(Offset(need)), false).await, Ok(log.start..log.end()), "{case}");
    }
}

#[tokio::test]
async fn damaged_deleted_records_are_left_out_only_on_request() {
    let mut fixture = Fixture::with_earlier_lists(3, &[1, 2]).await;
    fixture.needs = Needs::from([(KEY, Offset(0))]);
    let key = fixture.source_key(1, ObjectKind::List);
    fixture.store.objects().remove(&key);
    let source = fixture.open().await;
    let predicted = source.predict_range(KEY, Some(Offset(0)), false).await.unwrap_err();
    let copied = fixture.copy(&source, 1).await.unwrap_err();
    for error in [predicted.to_string(), copied.to_string()] {
        assert!(error.contains("is missing") && error.contains("--accept-loss"), "{error}");
    }

    fixture.accepts_loss = true;
    assert_eq!(fixture.copy(&source, 1).await.unwrap()[&KEY].start, Offset(3));
    assert_eq!(source.predict_range(KEY, Some(Offset(0)), true).await, Ok(Offset(3)..Offset(4)));
}

#[tokio::test]
async fn a_missing_or_corrupt_object_stops_the_copy() {
    for kind in [ObjectKind::List, ObjectKind::Summary, ObjectKind::Data(0)] {
        for is_missing in [true, false] {
            let mut fixture = Fixture::new();
            fixture.upload(0).await;
            let key = fixture.source_key(0, kind);
            let mut object = fixture.store.objects().remove(&key).unwrap().to_vec();
            *object.last_mut().unwrap() ^= 1;
            if !is_missing {
                fixture.store.objects().insert(key, object.into());
            }
            let error = fixture.copy(&fixture.open().await, 1).await.unwrap_err().to_string();
            let problem = if is_missing { "is missing" } else { "is corrupt" };
            assert!(error.contains(problem) && error.contains("--skip-topic input"), "{kind:?}: {error}");
        }
    }
}

#[tokio::test]
async fn the_source_is_the_only_other_directory_with_a_backup() {
    let mut fixture = Fixture::new();
    let open = async |store: &MemoryStore| {
        let source = Source::open(store, "s3://bucket", "new").await;
        source.map(|source| source.directory().to_owned()).map_err(|error| error.message)
    };
    fixture.new.put(&backup_key(1), Bytes::new()).await.unwrap();
    fixture.store.objects().insert("abandoned/owner/marker".to_owned(), Bytes::new());
    assert!(open(&fixture.store).await.unwrap_err().contains("no other cluster"));

    fixture.upload(0).await;
    assert_eq!(open(&fixture.store).await.unwrap(), "old");

    fixture.store.objects().insert(format!("third/{}", backup_key(1)), Bytes::new());
    assert!(open(&fixture.store).await.unwrap_err().contains("old, third"));
}

#[tokio::test]
async fn a_damaged_backup_is_reported_and_the_one_before_it_is_used() {
    let mut fixture = Fixture::new();
    fixture.upload(0).await;
    fixture.old.put(&backup_key(2), Bytes::from("damaged")).await.unwrap();
    assert!(fixture.open().await.first.warning.is_some_and(|warning| warning.contains("is corrupt")));
}

#[tokio::test]
async fn a_backup_that_may_be_from_a_copy_of_the_cluster_is_reported() {
    let mut fixture = Fixture::new();
    fixture.upload(0).await;
    assert!(fixture.open().await.list_signs_of_copies().await.unwrap().is_empty());

    let mut backup = Backup::clone(&fixture.open().await.first.backup);
    backup.catalog.inherited_before = Some(2);
    fixture.old.put(&backup_key(3), encode(&backup).unwrap()).await.unwrap();
    fixture.old.put(&conflict_key(3, 1), Bytes::from("notice")).await.unwrap();
    let warnings = fixture.open().await.list_signs_of_copies().await.unwrap().join("\n");
    for part in ["two copies of the cluster", "from backups/00000000000000000002 on"] {
        assert!(warnings.contains(part), "{warnings}");
    }
}

#[tokio::test]
async fn a_repeated_restore_keeps_the_offsets_of_the_attempt_that_created_the_topics() {
    let mut fixture = Fixture::new();
    fixture.upload(0).await;
    let first = fixture.open().await;
    assert_eq!(first.choose_offsets(&fixture.new, true, true).await, Ok(None), "the topics came from elsewhere");
    let offsets = first.choose_offsets(&fixture.new, false, true).await.unwrap();
    assert_eq!(offsets.as_ref().unwrap().groups, committed(&[(INPUT, 1)]));

    fixture.upload(0).await;
    let second = fixture.open().await;
    assert_eq!(second.choose_offsets(&fixture.new, true, true).await, Ok(offsets));
}

fn plan_with(topics: &[(TopicId, &str)], skipped: &[&str]) -> Result<Plan, HintedError> {
    let mut image = Image::default();
    for (id, name) in topics {
        create_topic(&mut image, *id, name);
    }
    let skipped: Vec<String> = skipped.iter().map(|name| (*name).to_owned()).collect();
    Plan::new(&source_catalog(), &image, &skipped)
}

#[test]
fn a_restore_never_replaces_a_topic() {
    use Action::{AlreadyRestored, CreateEmpty, Keep, Restore, Skip};
    let actions = |plan: Plan| ([INPUT, OUTPUT, PLAIN].map(|id| plan.actions[&id]), plan.is_resumed);
    assert_eq!(plan_with(&[], &[]).map(actions), Ok(([Restore, Restore, CreateEmpty], false)));
    assert_eq!(plan_with(&[(INPUT, "input")], &[]).map(actions), Ok(([AlreadyRestored, Restore, CreateEmpty], true)));
    assert_eq!(plan_with(&[(OTHER, "plain")], &[]).map(actions), Ok(([Restore, Restore, Keep], false)));
    assert_eq!(plan_with(&[(OTHER, "output")], &["output"]).map(actions), Ok(([Restore, Skip, CreateEmpty], false)));
    assert!(plan_with(&[(OTHER, "output")], &[]).is_err(), "a tiered topic is left out only on request");
    assert!(plan_with(&[], &["misspelt"]).is_err());
}

#[test]
fn offsets_are_restored_only_within_restored_records_and_the_rest_is_reported() {
    let backup = Backup { catalog: source_catalog(), ..Default::default() };
    let plan = plan_with(&[], &["output"]).unwrap();
    let offsets = Offsets { groups: committed(&[(INPUT, 11), (OUTPUT, 1), (PLAIN, 1)]), ..Default::default() };
    assert_eq!(Vec::from_iter(list_partitions(&backup.catalog, &plan, &offsets)), [KEY]);
    let ranges = Ranges::from([(KEY, Offset(0)..Offset(10))]);
    let positions = list_positions(&backup.catalog, Some(&offsets), &ranges);
    let restored = positions[0].group.offsets.iter().map(|copy| (copy.topic, copy.offset));
    assert_eq!(Vec::from_iter(restored), [(INPUT, Offset(10))]);

    let report = describe(&backup, &plan, Some(&offsets), &ranges, WallMillis(500));
    let missing: Vec<&str> = report.missing.iter().map(|missing| missing.name.as_str()).collect();
    assert_eq!(missing[..2], ["the records of output", "the records of plain"]);
    assert_eq!((report.newest_record_age_ms, report.offsets_age_ms), (Some(500), Some(500)));
    let warnings = report.warnings.join("\n");
    for part in ["lack records: output; plain.", "may skip the input", "dohle group reset"] {
        assert!(warnings.contains(part), "{warnings}");
    }
}

#[test]
fn a_group_whose_input_was_deleted_after_the_reading_is_named_and_continues_at_the_start() {
    let backup = Backup { catalog: source_catalog(), ..Default::default() };
    let plan = plan_with(&[], &[]).unwrap();
    let ranges = Ranges::from([(KEY, Offset(6)..Offset(10))]);
    for (offset, earlier_start, expected, gap) in [
        (7, 0, 7, None),
        (6, 0, 6, None),
        (2, 0, 6, Some("input-0 from offset 2 to 5")),
        (4, 4, 6, Some("input-0 from offset 4 to 5")),
        (2, 4, 2, None), // the group had already lost its position at the source
        (2, 6, 2, None),
    ] {
        let starts = BTreeMap::from([(KEY, Offset(earlier_start))]);
        let offsets = Offsets { groups: committed(&[(INPUT, offset)]), starts, ..Default::default() };
        let positions = list_positions(&backup.catalog, Some(&offsets), &ranges);
        assert_eq!(positions[0].group.offsets[0].offset, Offset(expected));

        let rejection = check_gaps(&backup.catalog, Some(&offsets), &ranges, false).err();
        assert_eq!(rejection.as_ref().and_then(|error| error.message.rsplit("group app in ").next()), gap);
        assert_eq!(check_gaps(&backup.catalog, Some(&offsets), &ranges, true), Ok(()));

        let report = describe(&backup, &plan, Some(&offsets), &ranges, WallMillis(0));
        let named = report.missing.iter().find(|missing| missing.name == "some input of group app");
        assert_eq!(named.and_then(|missing| missing.reason.rsplit(": ").next()), gap, "{offset}, {earlier_start}");
    }
}

#[test]
fn records_are_restored_without_a_reading_of_the_offsets_only_on_request() {
    let catalog = source_catalog();
    let plan = plan_with(&[], &[]).unwrap();
    let error = check_offsets_known(&catalog, &plan, None, false).unwrap_err().to_string();
    assert!(error.contains("no group offsets") && error.contains("--accept-loss"), "{error}");
    assert_eq!(check_offsets_known(&catalog, &plan, None, true), Ok(()));
    assert_eq!(check_offsets_known(&catalog, &plan, Some(&Offsets::default()), false), Ok(()), "there are no groups");

    let without_records = plan_with(&[], &["input", "output"]).unwrap();
    assert_eq!(check_offsets_known(&catalog, &without_records, None, false), Ok(()));
}

/// Returns a backup in which `input` starts at offset 8.
fn trimmed_backup() -> Backup {
    let mut catalog = source_catalog();
    catalog.topics.get_mut(&INPUT).unwrap().logs.get_mut(&FIRST).unwrap().start = Offset(8);
    Backup { catalog, ..Default::default() }
}

#[test]
fn a_copy_that_ends_before_deleted_records_of_the_reading_has_a_gap() {
    let catalog = trimmed_backup().catalog;
    let ranges = Ranges::from([(KEY, Offset(2)..Offset(5))]);
    for (end, expected) in [(5, None), (7, Some((KEY, Offset(5)..Offset(7)))), (9, Some((KEY, Offset(5)..Offset(8))))] {
        let ends = BTreeMap::from([(KEY, Offset(end))]);
        let offsets = Offsets { groups: committed(&[(INPUT, 2)]), ends, ..Default::default() };
        assert_eq!(list_positions(&catalog, Some(&offsets), &ranges)[0].gaps, Vec::from_iter(expected), "{end}");
    }
}

#[test]
fn retention_cannot_delete_restored_input_before_a_group_has_read_it() {
    const DAY: i64 = 86_400_000;
    let catalog = trimmed_backup().catalog;
    for (case, offset, start, age, is_lifted) in [
        ("the input is recent", 8, 8, 5 * DAY, false),
        ("it expires within a day", 8, 8, 6 * DAY + 1, true),
        ("the group has read all of it", 10, 8, 9 * DAY, false),
        ("the source has deleted it", 2, 2, 0, true),
    ] {
        let offsets = Offsets { groups: committed(&[(INPUT, offset)]), ..Default::default() };
        let ranges = Ranges::from([(KEY, Offset(start)..Offset(10))]);
        let lifted = list_lifted(&catalog, &Image::default(), Some(&offsets), &ranges, WallMillis(age));
        assert_eq!(lifted.contains(&INPUT), is_lifted, "{case}");

        let mut report = RestoreReport::default();
        add_lifted(&mut report, &catalog, &lifted);
        let undo = "dohle topic alter input --config retention.ms=604800000";
        assert_eq!(report.missing.iter().any(|missing| missing.reason.contains(undo)), is_lifted, "{case}");
        assert_eq!(report.warnings.len(), usize::from(is_lifted), "{case}");
    }
}

#[test]
fn a_repeated_restore_reports_a_lifted_retention_for_as_long_as_it_lasts() {
    let catalog = trimmed_backup().catalog;
    let offsets = Offsets { groups: committed(&[(INPUT, 2)]), ..Default::default() };
    let ranges = Ranges::from([(KEY, Offset(2)..Offset(10))]);
    let mut image = Image::default();
    create_topic(&mut image, INPUT, "input");
    set(&mut image, ConfigScope::Topic(INPUT), "retention.bytes", "-1");
    for (ms, is_lifted) in [("-1", true), ("604800000", false)] {
        set(&mut image, ConfigScope::Topic(INPUT), "retention.ms", ms);
        let lifted = list_lifted(&catalog, &image, Some(&offsets), &ranges, WallMillis(0));
        assert_eq!(lifted.contains(&INPUT), is_lifted, "{ms}");
    }
}

#[test]
fn a_lifted_retention_leaves_the_local_limits_as_they_were() {
    let copy_disabled = vec![("remote.log.copy.disable", "true"), ("local.retention.ms", "604800000")];
    for (own, default, expected) in [
        (vec![], -2, Some("604800000")),
        (vec![], 5, None),
        (vec![("local.retention.ms", "5")], -2, None),
        (vec![("local.retention.ms", "-2")], 5, Some("604800000")),
        (copy_disabled, -2, Some("-2")),
    ] {
        let settings = own.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let lifted = lift(&BackedUpTopic { cleanup: WEEK, settings, ..Default::default() }, [default, -2]);
        assert_eq!(lifted["retention.ms"], "-1", "{own:?}");
        assert_eq!(lifted.get("local.retention.ms").map(String::as_str), expected, "{own:?}, {default}");
    }
}

#[test]
fn output_that_is_lost_between_the_reading_and_the_backup_is_reported() {
    let mut backup = Backup { catalog: source_catalog(), ..Default::default() };
    backup.catalog.topics.remove(&PLAIN);
    let plan = plan_with(&[], &[]).unwrap();
    for (case, topic, start, end, expected) in [
        ("it is complete", OUTPUT, 0, 10, None),
        ("the offsets have stopped waiting for it", OUTPUT, 0, 9, Some("lack records: output.")),
        ("its records were deleted", OUTPUT, 4, 10, Some("output-0 before offset 4")),
        ("its topic was deleted", OTHER, 0, 10, Some("lack records: the topic with id")),
    ] {
        let ends = BTreeMap::from([((topic, FIRST), Offset(10))]);
        let offsets = Offsets { groups: committed(&[(INPUT, 5)]), ends, ..Default::default() };
        let ranges = Ranges::from([(KEY, Offset(0)..Offset(10)), ((OUTPUT, FIRST), Offset(start)..Offset(end))]);
        let report = describe(&backup, &plan, Some(&offsets), &ranges, WallMillis(0));
        let warning = report.warnings.iter().find(|warning| warning.contains("dohle group reset"));
        let is_named = warning.map(|warning| warning.contains(expected.unwrap_or_default()));
        assert_eq!(is_named, expected.map(|_| true), "{case}: {report:?}");
    }
}

#[test]
fn a_topic_that_was_tiered_only_after_the_reading_is_reported() {
    let backup = Backup { catalog: source_catalog(), ..Default::default() };
    let offsets = Offsets { unawaited: [OUTPUT].into(), ..Default::default() };
    let report = describe(&backup, &plan_with(&[], &[]).unwrap(), Some(&offsets), &Ranges::new(), WallMillis(0));
    assert_eq!(report.missing[0].name, "the records of output");
}

const OPEN: Protection =
    Protection { requires_login: false, checks_acls: false, enforces_acls: false, allows_if_no_acl: false };
const LOCKED: Protection = Protection { requires_login: true, checks_acls: true, enforces_acls: true, ..OPEN };

fn acl(effect: Effect, principal: &str, topic: &str) -> Acl {
    Acl {
        resource_type: ResourceType::Topic,
        pattern_type: PatternType::Literal,
        name: topic.into(),
        principal: principal.into(),
        host: "*".into(),
        operation: Operation::Read,
        effect,
    }
}

#[test]
fn records_are_not_restored_into_a_cluster_that_protects_them_less() {
    let lenient = Protection { allows_if_no_acl: true, ..LOCKED };
    for (source, here, is_accepted) in [
        (OPEN, OPEN, true),
        (OPEN, lenient, true),
        (LOCKED, LOCKED, true),
        (lenient, LOCKED, true),
        (LOCKED, lenient, false),
        (LOCKED, Protection { requires_login: false, ..LOCKED }, false),
        (LOCKED, Protection { enforces_acls: false, ..LOCKED }, false),
    ] {
        assert_eq!(check_protection(source, here).is_ok(), is_accepted, "{source:?} into {here:?}");
    }
}

#[test]
fn an_acl_that_anyone_could_create_grants_nothing_in_a_locked_cluster() {
    let allow = acl(Effect::Allow, "User:*", "input");
    let deny = acl(Effect::Deny, "User:eve", "input");
    let plan = plan_with(&[], &[]).unwrap();
    for (source, here, is_granted) in [(OPEN, OPEN, true), (LOCKED, LOCKED, true), (OPEN, LOCKED, false)] {
        let mut catalog = source_catalog();
        catalog.acls = vec![allow.clone(), deny.clone()];
        catalog.protection = source;
        let access = plan_access(&catalog, &plan, &Image::default(), here).unwrap();
        let expected = if is_granted { vec![deny.clone(), allow.clone()] } else { vec![deny.clone()] };
        assert_eq!(access.acls, expected);
        assert_eq!(access.omitted, u64::from(!is_granted));
        assert_eq!((access.warning.is_some(), access.missing.is_none()), (is_granted, is_granted));
    }
}

#[test]
fn a_repeated_restore_creates_no_topic_without_the_acls_that_restrict_it() {
    let plan = plan_with(&[(INPUT, "input")], &[]).unwrap();
    let lenient = Protection { allows_if_no_acl: true, ..LOCKED };
    for (effect, topic, here, is_accepted) in [
        (Effect::Deny, "input", LOCKED, true),
        (Effect::Allow, "output", LOCKED, true),
        (Effect::Deny, "output", LOCKED, false),
        (Effect::Allow, "output", lenient, false),
    ] {
        let mut catalog = source_catalog();
        catalog.acls = vec![acl(effect, "User:eve", topic)];
        let added = plan_access(&catalog, &plan, &Image::default(), here).ok().map(|access| access.acls.len());
        assert_eq!(added, is_accepted.then_some(0), "{effect} on {topic}");
    }
}

#[test]
fn the_audit_log_gets_each_acl_but_no_dry_run() {
    let command = Command::CreateAcls(CreateAcls { acls: vec![acl(Effect::Allow, "User:bob", "input")] });
    let expected = ("TOPIC:input".to_owned(), "ALLOW User:bob READ from * (LITERAL)".to_owned());
    assert_eq!(list_changes(&command), [expected]);
    assert!(list_changes(&command.dry_run_if(true)).is_empty());
}

#[test]
fn a_topic_keeps_the_retention_that_it_had_inherited() {
    let forever = Cleanup { is_compacted: false, retention: Some((-1, -1)) };
    let compacted = Cleanup { is_compacted: true, retention: None };
    for (source, defaults, expected) in [
        (WEEK, WEEK, ""),
        (forever, WEEK, "retention.ms=-1"),
        (compacted, WEEK, "cleanup.policy=compact"),
        (forever, compacted, "cleanup.policy=delete retention.bytes=-1 retention.ms=-1"),
    ] {
        let settings = choose_settings(&BackedUpTopic { cleanup: source, ..Default::default() }, defaults);
        let settings: Vec<String> = settings.iter().map(|(key, value)| format!("{key}={value}")).collect();
        assert_eq!(settings.join(" "), expected);
    }
}

#[test]
fn settings_that_the_new_cluster_has_are_kept() {
    let mut catalog = source_catalog();
    catalog.cluster_settings = ["differs", "equal", "unset"].map(|key| (key.to_owned(), "1".to_owned())).into();
    let dead_letters = [("errors.deadletterqueue.topic.name".to_owned(), "dlq".to_owned())];
    catalog.group_settings.insert("app".to_owned(), dead_letters.into());
    let mut image = Image::default();
    set(&mut image, ConfigScope::Cluster, "differs", "2");
    set(&mut image, ConfigScope::Cluster, "equal", "1");

    let (alterations, differing) = list_settings(&catalog, &image);
    let operations: Vec<_> = alterations.into_iter().flat_map(|alteration| alteration.operations).collect();
    assert_eq!(operations, [("unset".to_owned(), ConfigOperation::Set("1".to_owned()))]);
    assert_eq!(differing, ["differs"]);
}

#[test]
fn schemas_are_added_only_to_a_registry_without_records_of_its_own() {
    let backup = [record("a", Some("1")), record("b", Some("2"))];
    for (here, expected) in [
        (vec![], Some(2)),
        (vec![record("a", Some("1"))], Some(1)),
        (vec![record("a", Some("1")), record("b", Some("2")), record("c", Some("3"))], Some(0)),
        (vec![record("c", Some("3"))], None),
        (vec![record("a", Some("1")), record("b", Some("other"))], None),
    ] {
        assert_eq!(list_missing_schemas(&backup, &here).map(|missing| missing.len()), expected, "{here:?}");
    }
}
