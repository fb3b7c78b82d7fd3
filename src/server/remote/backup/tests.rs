//! Tests what a backup holds, its format, and when it may hold offsets.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::State;
use super::codec::{decode, encode};
use super::contents::{Backup, Catalog, Cleanup, EarlierList, Offsets, Protection, find_schemas_topic};
use super::earlier_lists::{History, Needs, keep_needed, list_oldest};
use super::files::{BACKUPS_PREFIX, BackupFile, MAX_INHERITED_BACKUPS, check_room};
use super::offsets::{OffsetTracker, combine};
use super::schemas::CompactedRecords;
use crate::base::clock::WallMillis;
use crate::base::ids::{ClusterId, LeaderEpoch, MetadataIndex, NodeId, Offset, PartitionIndex, TopicId, Uuid};
use crate::base::object_store::tests::MemoryStore;
use crate::coordinator::LogRecord;
use crate::coordinator::registry::noop_record;
use crate::kafka_wire::Text;
use crate::metadata::acls::{Acl, Effect, Operation, PatternType, ResourceType};
use crate::metadata::configs::{ConfigScope, REMOTE_COPY_DISABLE, REMOTE_STORAGE_ENABLE};
use crate::metadata::mirrors::{LocalLoss, Mirror, MirrorRecord};
use crate::metadata::partitions::Partition;
use crate::metadata::quotas::{QuotaEntity, QuotaKind, QuotaName, QuotaValue};
use crate::metadata::record::PartitionChange;
use crate::metadata::remote::{Checksum, RemoteLog, RemoteRecord, RemoteSegments, RemoteStore, UploadId};
use crate::metadata::{Image, MetadataRecord};
use crate::remote::Bucket;
use crate::server::mirror::CommittedOffsets;

pub(crate) const INPUT: TopicId = TopicId(Uuid([1; 16]));
pub(crate) const OUTPUT: TopicId = TopicId(Uuid([2; 16]));
pub(crate) const PLAIN: TopicId = TopicId(Uuid([3; 16]));
pub(crate) const FIRST: PartitionIndex = PartitionIndex(0);
pub(crate) const WEEK: Cleanup = Cleanup { is_compacted: false, retention: Some((604_800_000, -1)) };

pub(crate) fn apply(image: &mut Image, record: MetadataRecord) {
    image.apply(MetadataIndex(image.applied().0 + 1), &record);
}

pub(crate) fn create_topic(image: &mut Image, topic: TopicId, name: &str) {
    apply(image, MetadataRecord::TopicCreated { topic, name: name.to_owned() });
    let partitions = vec![Partition { replicas: [NodeId(1)].into(), state: Default::default() }];
    apply(image, MetadataRecord::PartitionsCreated { topic, first: FIRST, partitions });
}

pub(crate) fn set(image: &mut Image, scope: ConfigScope, key: &'static str, value: &'static str) {
    apply(image, MetadataRecord::ConfigSet { scope, key: key.into(), value: value.into() });
}

fn uploaded_to(end: i64) -> RemoteLog {
    let segments = RemoteSegments { first_end: Offset(end), end: Offset(end), count: 1, ..Default::default() };
    let version = UploadId { index: MetadataIndex(1), nonce: end.unsigned_abs() };
    RemoteLog { version: Some(version), segments: Some(segments), ..Default::default() }
}

fn set_log(image: &mut Image, topic: TopicId, log: RemoteLog) {
    apply(image, MetadataRecord::Remote(RemoteRecord::LogsChanged { topic, logs: vec![(FIRST, Some(log))] }));
}

/// Returns an image with the tiered topics `input` and `output`, both uploaded up to offset 10, and the topic `plain`.
fn source_image() -> Image {
    let mut image = Image::default();
    for (topic, name) in [(INPUT, "input"), (OUTPUT, "output")] {
        create_topic(&mut image, topic, name);
        set(&mut image, ConfigScope::Topic(topic), REMOTE_STORAGE_ENABLE, "true");
        set_log(&mut image, topic, uploaded_to(10));
    }
    create_topic(&mut image, PLAIN, "plain");
    image
}

pub(crate) fn source_catalog() -> Catalog {
    Catalog::of(&source_image(), &|_| WEEK).unwrap()
}

pub(crate) fn committed(offsets: &[(TopicId, i64)]) -> CommittedOffsets {
    let offsets = offsets.iter().map(|&(topic, offset)| ((topic, FIRST), (Offset(offset), Text::from("note"))));
    BTreeMap::from([(Text::from("app"), offsets.collect())])
}

/// Returns a reading in which the group is at offset 5 of `input`, and `output` ends at `output_end`.
fn reading(output_end: i64) -> Offsets {
    let ends = BTreeMap::from([((INPUT, FIRST), Offset(10)), ((OUTPUT, FIRST), Offset(output_end))]);
    let starts = BTreeMap::from([((INPUT, FIRST), Offset(2))]);
    Offsets { read_at: WallMillis(7), groups: committed(&[(INPUT, 5)]), ends, starts, unawaited: [PLAIN].into() }
}

pub(crate) fn record(key: &'static str, value: Option<&'static str>) -> LogRecord {
    LogRecord { key: Bytes::from(key), value: value.map(Bytes::from) }
}

fn full_backup() -> Backup {
    let mut catalog = source_catalog();
    catalog.cluster_settings.insert("log.retention.ms".to_owned(), "5".to_owned());
    catalog.group_settings.insert("app".to_owned(), [("share.isolation.level".to_owned(), "b".to_owned())].into());
    catalog.acls.push(Acl {
        resource_type: ResourceType::Topic,
        pattern_type: PatternType::Literal,
        name: "input".into(),
        principal: "User:ann".into(),
        host: "*".into(),
        operation: Operation::Read,
        effect: Effect::Deny,
    });
    let entity = QuotaEntity { user: Some(QuotaName::Default), ..Default::default() };
    catalog.quotas.push((entity, QuotaKind::ProducerByteRate, QuotaValue(10.0)));
    let version = UploadId { index: MetadataIndex(1), nonce: 2 };
    let earlier = EarlierList { version, checksum: Checksum { size: 3, crc: 4 }, until: Offset(5) };
    catalog.topics.get_mut(&INPUT).unwrap().logs.get_mut(&FIRST).unwrap().earlier.push(earlier);
    catalog.users = 2;
    catalog.inherited_before = Some(6);
    catalog.protection = Protection { requires_login: true, enforces_acls: true, ..Protection::default() };
    Backup {
        cluster: ClusterId(Uuid([9; 16])),
        written_at: WallMillis(8),
        catalog,
        schemas: Arc::new(vec![record("kept", Some("value")), record("deleted", None)]),
        offsets: Some(Arc::new(reading(10))),
    }
}

#[test]
fn a_backup_is_read_as_it_was_written_and_any_damage_is_noticed() {
    let backup = full_backup();
    let object = encode(&backup).unwrap();
    assert_eq!(decode(object.clone()), Ok(backup));
    for position in 0..object.len() {
        assert!(decode(object.slice(..position)).is_err(), "a truncation at byte {position} was accepted");
        let mut flipped = object.to_vec();
        flipped[position] ^= 1;
        assert!(decode(flipped.into()).is_err(), "a change of byte {position} was accepted");
    }
}

#[test]
fn a_backup_with_a_log_outside_its_topic_is_refused() {
    let mut backup = full_backup();
    let topic = backup.catalog.topics.get_mut(&INPUT).unwrap();
    let log = topic.logs[&FIRST].clone();
    topic.logs.insert(PartitionIndex(1), log);
    assert!(decode(encode(&backup).unwrap()).is_err());
}

#[test]
fn a_forged_backup_cannot_bring_local_settings_or_internal_topics() {
    let mut forged = full_backup();
    forged.catalog.cluster_settings.insert("dohle.quorum.voters".to_owned(), "1".to_owned());
    assert_eq!(decode(encode(&forged).unwrap()), Ok(full_backup()));

    "__consumer_offsets".clone_into(&mut forged.catalog.topics.get_mut(&PLAIN).unwrap().name);
    assert!(decode(encode(&forged).unwrap()).is_err());
}

#[test]
fn the_topic_of_an_external_registry_is_backed_up_with_its_records() {
    let mut image = source_image();
    let schemas = TopicId(Uuid([4; 16]));
    create_topic(&mut image, schemas, "_schemas");
    assert_eq!(find_schemas_topic(&image).map(|topic| topic.id), Some(schemas));
    assert!(!Catalog::of(&image, &|_| WEEK).unwrap().topics.contains_key(&schemas));
}

#[test]
fn later_times_alone_are_no_change() {
    let backup = full_backup();
    let reread = Offsets { read_at: WallMillis(99), ..reading(10) };
    let later = Backup { written_at: WallMillis(99), offsets: Some(Arc::new(reread)), ..backup.clone() };
    assert!(!later.differs_from(&backup));

    let moved = Offsets { groups: committed(&[(INPUT, 6)]), ..reading(10) };
    for changed in [
        Backup { offsets: Some(Arc::new(moved)), ..backup.clone() },
        Backup { offsets: Some(Arc::new(Offsets { starts: BTreeMap::new(), ..reading(10) })), ..backup.clone() },
        Backup { schemas: Arc::default(), ..backup.clone() },
        Backup { catalog: source_catalog(), ..backup.clone() },
    ] {
        assert!(changed.differs_from(&backup), "{changed:?}");
    }
}

#[test]
fn secret_unknown_and_local_settings_are_left_out() {
    let mut image = source_image();
    for key in ["log.retention.ms", "delegation.token.secret.key", "my.plugin.token", "dohle.quorum.voters"] {
        set(&mut image, ConfigScope::Cluster, key, "1");
    }
    set(&mut image, ConfigScope::Topic(INPUT), "leader.replication.throttled.replicas", "0:1");
    let catalog = Catalog::of(&image, &|_| WEEK).unwrap();
    assert_eq!(Vec::from_iter(catalog.cluster_settings.keys()), ["log.retention.ms"]);
    assert_eq!(Vec::from_iter(catalog.topics[&INPUT].settings.keys()), [REMOTE_STORAGE_ENABLE]);
}

#[test]
fn a_backup_records_whether_its_cluster_may_be_a_clone() {
    let mut image = source_image();
    let mut store = RemoteStore::created(NodeId(1), "cluster", 7, MetadataIndex(1));
    store.inherited_before = Some(store.claim);
    apply(&mut image, MetadataRecord::Remote(RemoteRecord::StoreSet(Arc::new(store))));
    assert_eq!(Catalog::of(&image, &|_| WEEK).unwrap().inherited_before, Some(1));
}

#[test]
fn recovered_metadata_does_not_replace_a_backup() {
    let mut image = source_image();
    set_log(&mut image, INPUT, uploaded_to(10).recovered(LeaderEpoch(0)));
    assert!(Catalog::of(&image, &|_| WEEK).is_err());
}

#[test]
fn offsets_wait_until_every_uploading_topic_has_reached_its_end() {
    type Change = fn(&mut Image);
    let cases: [(&str, Change, bool); 5] = [
        ("the output is behind", |_| {}, false),
        ("it is one record behind", |image| set_log(image, OUTPUT, uploaded_to(19)), false),
        ("it has caught up", |image| set_log(image, OUTPUT, uploaded_to(20)), true),
        ("tiering is off", |image| set(image, ConfigScope::Topic(OUTPUT), REMOTE_STORAGE_ENABLE, "false"), true),
        ("copying is off", |image| set(image, ConfigScope::Topic(OUTPUT), REMOTE_COPY_DISABLE, "true"), true),
    ];
    for (name, change, is_published) in cases {
        let mut image = source_image();
        let mut tracker = OffsetTracker::default();
        tracker.set_pending(reading(20), &image, image.applied());
        change(&mut image);
        assert_eq!(tracker.publish_if_reached(&image).is_none(), is_published, "{name}");
        assert_eq!(tracker.published(&image).is_some(), is_published, "{name}");
    }
}

#[test]
fn a_reading_without_groups_is_published_at_once_and_only_until_a_group_exists() {
    let image = source_image();
    let mut tracker = OffsetTracker::default();
    tracker.set_pending(Offsets { groups: CommittedOffsets::new(), ..reading(20) }, &image, image.applied());
    assert_eq!(tracker.publish_if_reached(&image), None);
    assert!(tracker.published(&image).is_some());

    tracker.set_pending(reading(20), &image, image.applied());
    assert_eq!(tracker.published(&image), None);
}

#[test]
fn a_reading_without_groups_is_left_out_while_a_mirror_is_marked() {
    let mut image = source_image();
    apply(&mut image, MetadataRecord::Mirror(MirrorRecord::Set(Mirror::example().into())));
    let loss = Some(LocalLoss::default());
    apply(&mut image, MetadataRecord::Mirror(MirrorRecord::LossChanged { mirror: Mirror::example().id, loss }));

    let mut tracker = OffsetTracker::default();
    tracker.adopt(Some(Arc::new(Offsets { groups: CommittedOffsets::new(), ..reading(10) })));
    assert_eq!(tracker.published(&image), None);
    tracker.adopt(Some(Arc::new(reading(10))));
    assert!(tracker.published(&image).is_some(), "older offsets should stay");
}

#[test]
fn offsets_are_not_published_with_an_image_that_may_lack_their_topics() {
    let image = source_image();
    let mut tracker = OffsetTracker::default();
    tracker.set_pending(reading(10), &image, MetadataIndex(image.applied().0 + 1));
    assert!(tracker.publish_if_reached(&image).is_some());
    assert_eq!(tracker.published(&image), None);
}

#[test]
fn a_reading_is_dropped_if_other_records_may_have_reached_its_ends() {
    let elect = |image: &mut Image, topic: TopicId, epoch: i32| {
        let mut state = image.topics().get(topic).unwrap().partition(FIRST).unwrap().state;
        state.partition_epoch = state.partition_epoch.next();
        state.unclean_epoch = Some(LeaderEpoch(epoch));
        let changes = vec![PartitionChange { partition: FIRST, state }];
        apply(image, MetadataRecord::PartitionsChanged { topic, changes });
    };
    for (case, topic, is_published) in [("input", INPUT, false), ("output", OUTPUT, false), ("plain", PLAIN, true)] {
        // An election from before the reading does not matter.
        let mut image = source_image();
        elect(&mut image, INPUT, 1);
        let mut tracker = OffsetTracker::default();
        tracker.set_pending(reading(20), &image, image.applied());

        elect(&mut image, topic, 2);
        set_log(&mut image, OUTPUT, uploaded_to(20));
        assert_eq!(tracker.publish_if_reached(&image).is_none(), is_published, "{case}");
        assert_eq!(tracker.published(&image).is_some(), is_published, "{case}");
        assert_eq!(tracker.publish_if_reached(&image), None, "{case}: nothing should be pending");
    }
}

#[test]
fn a_new_keeper_keeps_only_offsets_that_its_metadata_has_reached() {
    for (output_end, is_kept) in [(10, true), (11, false)] {
        let mut tracker = OffsetTracker::default();
        tracker.adopt(Some(Arc::new(reading(output_end))));
        assert_eq!(tracker.published(&source_image()).is_some(), is_kept, "{output_end}");
    }
}

#[test]
fn a_reading_caps_offsets_and_needs_the_end_of_every_tiered_partition() {
    let image = source_image();
    let groups = committed(&[(INPUT, 500), (PLAIN, 3)]);
    let starts = BTreeMap::from([((OUTPUT, FIRST), Offset(30))]);
    let mut ends = BTreeMap::from([((INPUT, FIRST), Offset(20)), ((OUTPUT, FIRST), Offset(30))]);
    let offsets = combine(&image, WallMillis(0), groups.clone(), &starts, ends.clone()).unwrap();
    assert_eq!(offsets.groups, committed(&[(INPUT, 20)]));
    assert_eq!(Vec::from_iter(offsets.ends), [((INPUT, FIRST), Offset(20))], "an empty partition holds nothing back");
    assert_eq!(Vec::from_iter(offsets.unawaited), [PLAIN]);

    ends.remove(&(OUTPUT, FIRST));
    assert!(combine(&image, WallMillis(0), groups, &starts, ends).is_err());
}

#[test]
fn no_reading_is_taken_while_a_mirror_may_lack_the_output_for_its_offsets() {
    let mut image = source_image();
    apply(&mut image, MetadataRecord::Mirror(MirrorRecord::Set(Mirror::example().into())));
    let ends = BTreeMap::from([((INPUT, FIRST), Offset(20)), ((OUTPUT, FIRST), Offset(0))]);
    for loss in [Some(LocalLoss::default()), None] {
        let is_marked = loss.is_some();
        apply(&mut image, MetadataRecord::Mirror(MirrorRecord::LossChanged { mirror: Mirror::example().id, loss }));
        let reading = combine(&image, WallMillis(0), committed(&[(INPUT, 20)]), &BTreeMap::new(), ends.clone());
        assert_eq!(reading.is_err(), is_marked);
    }
}

#[test]
fn published_and_pending_offsets_need_records_unless_they_were_behind_the_start() {
    // The partition started at offset 2.
    for (published, pending, expected) in [(5, 8, Some(5)), (8, 2, Some(2)), (1, 8, Some(8)), (1, 0, None)] {
        let at = |offset| Offsets { groups: committed(&[(INPUT, offset)]), ..reading(20) };
        let mut tracker = OffsetTracker::default();
        tracker.adopt(Some(Arc::new(at(published))));
        tracker.set_pending(at(pending), &Image::default(), MetadataIndex(1));
        assert_eq!(tracker.needs().get(&(INPUT, FIRST)).map(|need| need.0), expected, "{published}, {pending}");
    }
}

/// Returns the catalog of the next backup, and the versions of the earlier lists of `input`, which are their ends.
fn back_up(image: &Image, previous: &Catalog, history: &History, need: i64) -> (Catalog, Vec<u64>) {
    let mut catalog = Catalog::of(image, &|_| WEEK).unwrap();
    let needs = Needs::from([((INPUT, FIRST), Offset(need))]);
    keep_needed(&mut catalog, Some(previous), &history.list_until(image.applied()), &needs);
    let versions = catalog.topics[&INPUT].logs[&FIRST].earlier.iter().map(|list| list.version.nonce).collect();
    (catalog, versions)
}

#[test]
fn replaced_lists_are_kept_until_the_offsets_have_passed_them() {
    let mut image = source_image();
    let store = RemoteStore::created(NodeId(1), "cluster", 7, MetadataIndex(1));
    apply(&mut image, MetadataRecord::Remote(RemoteRecord::StoreSet(Arc::new(store))));

    // No backup sees the second list as the current one.
    let mut history = History::default();
    for (start, end) in [(10, 20), (25, 30)] {
        set_log(&mut image, INPUT, RemoteLog { start: Offset(start), ..uploaded_to(end) });
        history.observe(NodeId(1), &image);
    }
    let (first, versions) = back_up(&image, &source_catalog(), &history, 5);
    assert_eq!(versions, [10, 20]);

    // Another keeper continues from that backup alone.
    history.observe(NodeId(2), &image);
    assert!(history.list_until(image.applied()).is_empty(), "only the keeper knows that its lists still exist");
    for (need, expected) in [(5, vec![10, 20]), (10, vec![20]), (20, vec![]), (30, vec![])] {
        let (catalog, versions) = back_up(&image, &first, &history, need);
        assert_eq!(versions, expected, "{need}");
        let oldest = list_oldest(&catalog).get(&(INPUT, FIRST)).map(|list| list.version.nonce);
        assert_eq!(oldest, expected.first().copied(), "{need}");
    }

    // The start passes the remote end, so the log has no current list.
    set_log(&mut image, INPUT, RemoteLog { start: Offset(40), ..uploaded_to(30) });
    assert_eq!(back_up(&image, &first, &history, 22).1, [30]);
}

#[test]
fn changes_of_other_partitions_do_not_displace_a_replaced_list() {
    let mut image = source_image();
    let store = RemoteStore::created(NodeId(1), "cluster", 7, MetadataIndex(1));
    apply(&mut image, MetadataRecord::Remote(RemoteRecord::StoreSet(Arc::new(store))));
    let mut history = History::default();
    let inputs = [(INPUT, 10, 20), (INPUT, 25, 30)];
    for (topic, start, end) in inputs.into_iter().chain((1..2_000).map(|start| (OUTPUT, start, 2_000))) {
        set_log(&mut image, topic, RemoteLog { start: Offset(start), ..uploaded_to(end) });
        history.observe(NodeId(1), &image);
    }
    assert_eq!(back_up(&image, &source_catalog(), &history, 5).1, [10, 20]);

    history.forget_until(image.applied());
    assert!(history.list_until(image.applied()).is_empty(), "a sweep may now delete what the backup does not name");
}

#[tokio::test]
async fn a_keeper_continues_only_from_a_backup_of_its_own_cluster() {
    let sole = RemoteStore::created(NodeId(1), "cluster", 7, MetadataIndex(1));
    let confirmed = sole.taken(NodeId(1), 10, 8, MetadataIndex(2)).unwrap();
    let taken_over = sole.surrendered().taken(NodeId(1), 10, 8, MetadataIndex(2)).unwrap();

    // `None` stands for a round that fails.
    for (case, store, claim, expected) in [
        ("the current claim", &sole, 1, Some(true)),
        ("a copy has won while the keeper was frozen", &sole, 2, None),
        ("before a confirmation", &confirmed, 1, Some(true)),
        ("before a takeover", &taken_over, 9, Some(false)),
        ("since a takeover", &taken_over, 10, Some(true)),
    ] {
        let bucket = Bucket::new(Arc::new(MemoryStore::default()), "cluster", Arc::default());
        let key = format!("{BACKUPS_PREFIX}{}{:016x}", BackupFile::name_prefix(claim, MetadataIndex(3)), 0);
        bucket.put(&key, encode(&full_backup()).unwrap()).await.unwrap();

        let mut state = State::default();
        let found = state.find_newest(&bucket, store).await;
        assert_eq!(found.ok().map(|file| file.is_some()), expected, "{case}");
        let is_own = expected == Some(true);
        assert_eq!(state.newest.is_some(), is_own, "{case}: the lists");
        assert_eq!(state.offsets.published(&source_image()).is_some(), is_own, "{case}: the offsets");
    }
}

#[test]
fn inherited_backups_stop_growing_before_they_exceed_a_listing() {
    let confirmed = RemoteStore::created(NodeId(1), "cluster", 7, MetadataIndex(1));
    let restarted = RemoteStore { inherited_before: Some(confirmed.claim), ..confirmed.clone() };
    check_room(&restarted, MAX_INHERITED_BACKUPS - 1).unwrap();
    assert!(check_room(&restarted, MAX_INHERITED_BACKUPS).unwrap_err().message.contains("dohle remote claim"));

    // Old backups are deleted only after a new one was written, so the claim must allow that.
    check_room(&confirmed, MAX_INHERITED_BACKUPS).unwrap();
}

#[test]
fn schema_records_are_compacted_in_the_order_of_the_log() {
    let log =
        [record("b", Some("1")), record("c", Some("2")), noop_record(), record("a", None), record("b", Some("3"))];
    let mut compacted = CompactedRecords::default();
    for record in &log {
        compacted.add(&record.key, record.value.as_deref()).unwrap();
    }
    assert_eq!(compacted.finish(), [record("c", Some("2")), record("a", None), record("b", Some("3"))]);
}
