//! Tests the sweep, the check and the checks of an operator's claim against a store in memory.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::backup::contents::EarlierList;
use super::backup::earlier_lists::OldestLists;
use super::check::{check_partition, find_unknown};
use super::error::OperationError;
use super::kept::KeptObjects;
use super::lost_objects::find_lost_directory;
use super::sweep::{Backlog, Planner, Sweep};
use super::take_checks::check_take;
use crate::base::clock::WallMillis;
use crate::base::ids::{ClusterId, LeaderEpoch, MetadataIndex, NodeId, Offset, PartitionIndex, TopicId, Uuid};
use crate::base::object_store::tests::MemoryStore;
use crate::base::sync::Mutex;
use crate::log::EpochStart;
use crate::metadata::partitions::Partition;
use crate::metadata::remote::{
    Claim, Ownership, Remote, RemoteLog, RemoteRecord, RemoteSegments, RemoteStore, UploadId,
};
use crate::metadata::{Image, MetadataRecord};
use crate::record::BatchBuilder;
use crate::remote::{
    Bucket, MARKER_KEY, ObjectKind, PartitionKey, RemoteError, SegmentList, SegmentWriter, claim_key, conflict_key,
    object_key, partition_prefix, topic_prefix,
};

const TOPIC: TopicId = TopicId(Uuid([7; 16]));
const KEY: PartitionKey = (TOPIC, PartitionIndex(0));
const SEGMENT_KINDS: [ObjectKind; 3] = [ObjectKind::Data(0), ObjectKind::Summary, ObjectKind::Snapshot];

fn id(index: u64) -> UploadId {
    UploadId { index: MetadataIndex(index), nonce: 1 }
}

fn owned_store() -> RemoteStore {
    RemoteStore { is_claim_verified: true, ..RemoteStore::created(NodeId(1), "cluster", 7, MetadataIndex(1)) }
}

struct Fixture {
    store: MemoryStore,
    bucket: Bucket,
}

impl Fixture {
    fn new() -> Self {
        let store = MemoryStore::default();
        let bucket = Bucket::new(Arc::new(store.clone()), "cluster", Arc::default());
        let fixture = Self { store, bucket };
        fixture.put(MARKER_KEY);
        fixture.put(&claim_key(1, 7));
        fixture
    }

    fn put(&self, key: &str) {
        self.store.objects().insert(format!("cluster/{key}"), Bytes::from_static(b"x"));
    }

    fn remove(&self, key: &str) -> Bytes {
        self.store.objects().remove(&format!("cluster/{key}")).unwrap()
    }

    fn keys(&self, prefix: &str) -> BTreeSet<String> {
        let objects = self.store.objects();
        let keys = objects.keys().filter_map(|key| key.strip_prefix("cluster/"));
        keys.filter(|key| key.starts_with(prefix)).map(str::to_owned).collect()
    }

    /// Uploads three segments of one record each, with the ids 10, 20 and 30. The last upload drops the first segment.
    async fn upload(&self, key: PartitionKey) -> RemoteLog {
        let mut list: Option<SegmentList> = None;
        let mut log = RemoteLog::default();
        for (base, version, start) in [(0, id(10), 0), (1, id(20), 0), (2, id(30), 1)] {
            let mut batch = BatchBuilder::new().record(WallMillis(1), None, None, &[]).build();
            batch.assign(Offset(base), LeaderEpoch(1));
            let mut writer = SegmentWriter::new(&self.bucket, key, version, Offset(base));
            let mut bytes = Vec::new();
            for part in batch.parts() {
                bytes.extend(part.iter().copied());
            }
            writer.write(Bytes::from(bytes)).await.unwrap();
            let segment = writer.finish(Offset(base + 1), WallMillis(1), Vec::new(), &[]).await.unwrap();

            let epochs = [EpochStart { epoch: LeaderEpoch(1), start: Offset(base) }];
            let added = Some((segment, &epochs[..]));
            let next = SegmentList::next(list.as_ref(), version, LeaderEpoch(1), Offset(start), added);
            let segments = Some(self.bucket.write_list(key, &next).await.unwrap());
            log = RemoteLog { start: Offset(start), version: Some(version), segments, ..log };
            list = Some(next);
        }
        log
    }

    /// Sweeps the logs of the topic's partitions. Returns how many are complete, and the first error.
    async fn sweep(&self, logs: &[RemoteLog], store: Option<RemoteStore>) -> (usize, Option<RemoteError>) {
        let logs = logs.iter().zip(0..).map(|(log, index)| (TOPIC, PartitionIndex(index), *log));
        let jobs = Planner::default().plan(logs, &OldestLists::new());
        let latest = move || store.clone();
        let mut sweep = Sweep::new(&self.bucket, &latest);
        let complete = sweep.run(&jobs).await;
        (complete.len(), sweep.error)
    }

    async fn find_problems(&self, log: RemoteLog, reads_data: bool) -> Vec<String> {
        let check = check_partition(&self.bucket, KEY, log, reads_data).await;
        check.problems.into_iter().map(|problem| problem.key).collect()
    }
}

/// Returns the keys that the log from `Fixture::upload` names.
fn live_keys() -> BTreeSet<String> {
    let segments = [20, 30].into_iter().flat_map(|index| SEGMENT_KINDS.map(|kind| object_key(KEY, id(index), kind)));
    segments.chain([object_key(KEY, id(30), ObjectKind::List)]).collect()
}

#[tokio::test]
async fn a_sweep_deletes_only_what_no_later_version_can_name() {
    let fixture = Fixture::new();
    let log = fixture.upload(KEY).await;
    fixture.put(&object_key(KEY, id(25), ObjectKind::Data(0))); // an attempt that failed
    let in_flight = object_key(KEY, id(31), ObjectKind::Data(0));
    let unknown = partition_prefix(KEY) + "notes.txt";
    fixture.put(&in_flight);
    fixture.put(&unknown);

    assert_eq!(fixture.sweep(&[log], Some(owned_store())).await, (1, None));
    let expected: BTreeSet<String> = live_keys().into_iter().chain([in_flight, unknown.clone()]).collect();
    assert_eq!(fixture.keys("topics/"), expected);

    let removed = RemoteLog { version: Some(id(40)), is_removed: true, ..RemoteLog::default() };
    assert_eq!(fixture.sweep(&[removed], Some(owned_store())).await, (1, None));
    assert_eq!(fixture.keys("topics/"), BTreeSet::from([unknown]));
}

#[tokio::test]
async fn an_earlier_list_only_spares_further_objects_and_is_swept_once() {
    let fixture = Fixture::new();
    let log = fixture.upload(KEY).await;

    // This list has the first segment. It lacks the second, like one from a clone that has given that segment up.
    let mut list = fixture.bucket.read_list(KEY, id(30), log.segments.unwrap().list).await.unwrap();
    list.version = id(25);
    list.segments[0].id = id(10);
    let checksum = fixture.bucket.write_list(KEY, &list).await.unwrap().list;
    let held = OldestLists::from([(KEY, EarlierList { version: id(25), checksum, until: Offset(1) })]);
    let mut spared = live_keys();
    spared.extend(SEGMENT_KINDS.map(|kind| object_key(KEY, id(10), kind)));
    spared.insert(object_key(KEY, id(25), ObjectKind::List));

    let mut planner = Planner::default();
    let latest = || Some(owned_store());
    for (case, oldest, job_count, expected) in [
        ("the backup names the list", held.clone(), 1, spared.clone()),
        ("nothing has changed", held, 0, spared),
        ("the offsets have advanced", OldestLists::new(), 1, live_keys()),
    ] {
        let jobs = planner.plan(std::iter::once((KEY.0, KEY.1, log)), &oldest);
        assert_eq!(jobs.len(), job_count, "{case}");
        let complete = Sweep::new(&fixture.bucket, &latest).run(&jobs).await;
        planner.finish(&complete);
        assert_eq!(fixture.keys("topics/"), expected, "{case}");
    }
}

#[tokio::test]
async fn a_sweep_deletes_nothing_unless_the_directory_is_still_its_own() {
    let fixture = Fixture::new();
    let log = fixture.upload(KEY).await;
    let before = fixture.keys("topics/");

    let contested = RemoteStore { ownership: Ownership::Contested, ..owned_store() };
    for store in [None, Some(contested)] {
        assert_eq!(fixture.sweep(&[log], store).await, (0, None));
    }
    for added in [claim_key(2, 8), conflict_key(1, 8)] {
        fixture.put(&added);
        assert_eq!(fixture.sweep(&[log], Some(owned_store())).await, (0, None));
        fixture.remove(&added);
    }
    for removed in [MARKER_KEY.to_owned(), claim_key(1, 7)] {
        fixture.remove(&removed);
        assert_eq!(fixture.sweep(&[log], Some(owned_store())).await, (0, None));
        fixture.put(&removed);
    }
    assert_eq!(fixture.sweep(&[log.recovered(LeaderEpoch(0))], Some(owned_store())).await, (0, None));
    assert_eq!(fixture.keys("topics/"), before);
}

#[tokio::test]
async fn a_damaged_list_protects_its_partition_and_delays_no_other() {
    let fixture = Fixture::new();
    let second = (TOPIC, PartitionIndex(1));
    let logs = [fixture.upload(KEY).await, fixture.upload(second).await];
    let list = object_key(KEY, id(30), ObjectKind::List);
    fixture.remove(&list);
    for index in 0..2_500 {
        fixture.put(&object_key(second, id(5), ObjectKind::Data(index)));
    }
    let before = fixture.keys(&partition_prefix(KEY));

    assert_eq!(fixture.sweep(&logs, Some(owned_store())).await, (1, Some(RemoteError::Missing(list))));
    assert_eq!(fixture.keys(&partition_prefix(KEY)), before);
    assert_eq!(fixture.keys(&partition_prefix(second)).len(), live_keys().len());
}

#[tokio::test]
async fn purged_topics_and_old_backups_are_deleted() {
    let fixture = Fixture::new();
    let other = (TopicId(Uuid([8; 16])), PartitionIndex(0));
    for key in [KEY, (TOPIC, PartitionIndex(11)), other] {
        fixture.upload(key).await;
    }
    let kept = fixture.keys(&topic_prefix(other.0));
    let backups = [8, 9, 10].map(|number| format!("backups/{number:020}-{number:020}-{number:016x}"));
    for key in &backups {
        fixture.put(key);
    }
    let unknown = format!("{}.copy", backups[2]);
    fixture.put(&unknown);

    let latest = || Some(owned_store());
    let mut sweep = Sweep::new(&fixture.bucket, &latest);
    assert!(sweep.purge(TOPIC, MetadataIndex(31)).await);
    assert_eq!(fixture.keys("topics/"), kept);

    // Old backups are deleted even in a conflict, but only by the cluster that has won it.
    fixture.put(&conflict_key(1, 8));
    for (ownership, count) in [(Ownership::Foreign, 4), (Ownership::Contested, 3)] {
        let latest = || Some(RemoteStore { ownership, ..owned_store() });
        Sweep::new(&fixture.bucket, &latest).delete_old_backups().await;
        assert_eq!(fixture.keys("backups/").len(), count);
    }
    assert_eq!(Vec::from_iter(fixture.keys("backups/")), [backups[1].as_str(), backups[2].as_str(), unknown.as_str()]);

    // A directory that is not mounted looks empty, but the topic's objects are still in the store.
    fixture.store.objects().clear();
    assert!(!sweep.purge(other.0, MetadataIndex(31)).await);
}

/// The claim at which the cluster of `cloned_store` found no proof of continuity.
const UNPROVEN: Claim = Claim { number: 9, token: 0xc10e, index: MetadataIndex(35) };

fn cloned_store() -> RemoteStore {
    RemoteStore { inherited_before: Some(UNPROVEN), ..owned_store() }
}

/// Returns the id of an attempt that the cluster of `cloned_store` has made itself.
fn own_id(index: u64) -> UploadId {
    UploadId { index: MetadataIndex(index), nonce: UNPROVEN.mark_nonce(u64::MAX) }
}

#[tokio::test]
async fn a_clone_deletes_only_its_own_objects() {
    let fixture = Fixture::new();
    fixture.upload(KEY).await;
    // The original ran on after it was cloned, so this upload has a higher index than the clone's claim.
    fixture.put(&object_key(KEY, id(40), ObjectKind::List));
    let inherited = fixture.keys("topics/");
    fixture.put(&object_key(KEY, own_id(36), ObjectKind::Data(0)));

    let removed = RemoteLog { version: Some(own_id(50)), is_removed: true, ..RemoteLog::default() };
    assert_eq!(fixture.sweep(&[removed], Some(cloned_store())).await, (1, None));
    assert_eq!(fixture.keys("topics/"), inherited);

    let backups = [7, 8, 9, 10, 11].map(|number| format!("backups/{number:020}-{number:020}-{number:016x}"));
    for key in &backups {
        fixture.put(key);
    }
    let latest = || Some(cloned_store());
    Sweep::new(&fixture.bucket, &latest).delete_old_backups().await;
    assert_eq!(Vec::from_iter(fixture.keys("backups/")), [0, 1, 3, 4].map(|index| backups[index].as_str()));
}

#[tokio::test]
async fn a_pass_that_began_before_the_decision_deletes_nothing() {
    let fixture = Fixture::new();
    fixture.upload(KEY).await;
    let before = fixture.keys("topics/");
    let store = Mutex::new(None);
    let latest = || store.lock().clone();
    let mut sweep = Sweep::new(&fixture.bucket, &latest);

    *store.lock() = Some(cloned_store());
    assert!(!sweep.purge(TOPIC, MetadataIndex(50)).await);
    assert_eq!(fixture.keys("topics/"), before);
}

#[tokio::test]
async fn kept_objects_are_listed_once_and_deleted_after_a_claim() {
    let fixture = Fixture::new();
    let purged = TopicId(Uuid([8; 16]));
    let log = fixture.upload(KEY).await;
    fixture.upload((purged, PartitionIndex(0))).await;
    let inherited = fixture.keys("topics/");
    let young = TopicId(Uuid([9; 16]));
    for topic in [purged, young] {
        fixture.put(&object_key((topic, PartitionIndex(0)), own_id(36), ObjectKind::Data(0)));
    }

    // A pass returns whether the topic may be forgotten, whether a request has failed, and the size of what is kept.
    let mut planner = Planner::default();
    let mut kept = KeptObjects::default();
    let mut pass = async |store: RemoteStore, topic: TopicId| {
        let latest = move || Some(store.clone());
        let mut sweep = Sweep::new(&fixture.bucket, &latest);
        kept.begin(&sweep, &mut planner);
        let jobs = planner.plan(std::iter::once((KEY.0, KEY.1, log)), &OldestLists::new());
        let complete = sweep.run(&jobs).await;
        planner.finish(&complete);
        let is_gone = kept.purge(&mut sweep, topic, MetadataIndex(50)).await;
        kept.finish(&mut sweep);
        (is_gone, sweep.error.is_some(), kept.record_bytes())
    };

    assert!(pass(cloned_store(), young).await.0);
    let (is_gone, has_failed, bytes) = pass(cloned_store(), purged).await;
    assert!(!is_gone && !has_failed && bytes > 0);
    assert_eq!(fixture.keys("topics/"), inherited);

    fixture.store.set_down(true);
    assert_eq!(pass(cloned_store(), purged).await, (false, false, bytes));
    fixture.store.set_down(false);
    assert_eq!(pass(owned_store(), purged).await, (true, false, 0));
    assert_eq!(fixture.keys("topics/"), live_keys());
}

#[test]
fn a_pass_visits_only_changed_partitions_and_long_ones_less_often() {
    let log = |version, count| {
        let segments = Some(RemoteSegments { count, ..RemoteSegments::default() });
        RemoteLog { version: Some(id(version)), segments, ..RemoteLog::default() }
    };
    let mut planner = Planner::default();
    let mut pass = |logs: [RemoteLog; 2], succeeds: bool| {
        let logs = logs.into_iter().zip(0..).map(|(log, index)| (TOPIC, PartitionIndex(index), log));
        let jobs = planner.plan(logs, &OldestLists::new());
        if succeeds {
            planner.finish(&jobs);
        }
        jobs.len()
    };

    assert_eq!([true, true].map(|succeeds| pass([log(1, 1), log(1, 200)], succeeds)), [2, 0]);
    assert_eq!([false, true, true].map(|succeeds| pass([log(2, 1), log(1, 200)], succeeds)), [1, 1, 0]);
    assert_eq!([true; 4].map(|succeeds| pass([log(2, 1), log(2, 200)], succeeds)), [0, 0, 1, 0]);
}

#[test]
fn only_metadata_from_before_the_verified_index_is_swept() {
    let mut backlog = Backlog::default();
    for index in [10, 20, 30, 40] {
        backlog.push(MetadataIndex(index), Remote::default());
    }
    let mut take = |verified, ownership| {
        let store = RemoteStore { verified_index: MetadataIndex(verified), ownership, ..owned_store() };
        backlog.take_verified(&store).map(|(index, _)| index.0)
    };
    assert_eq!(take(10, Ownership::Sole), None);
    assert_eq!(take(30, Ownership::Sole), Some(20));
    assert_eq!(take(35, Ownership::Contested), None);
    assert_eq!(take(41, Ownership::Sole), Some(40));
}

#[tokio::test]
async fn the_check_names_each_missing_truncated_or_corrupt_object() {
    let fixture = Fixture::new();
    let log = fixture.upload(KEY).await;
    let unknown = partition_prefix(KEY) + "notes.txt";
    fixture.put(&unknown);
    let check = check_partition(&fixture.bucket, KEY, log, true).await;
    assert_eq!((check.objects, check.problems, check.unknown), (7, Vec::new(), vec![unknown]));

    for key in live_keys() {
        let full_key = format!("cluster/{key}");
        let original = fixture.remove(&key);
        assert_eq!(fixture.find_problems(log, false).await, [key.as_str()]);

        fixture.store.objects().insert(full_key.clone(), original.slice(1..));
        assert_eq!(fixture.find_problems(log, false).await, [key.as_str()]);

        let mut flipped = original.to_vec();
        *flipped.last_mut().unwrap() ^= 1;
        fixture.store.objects().insert(full_key.clone(), flipped.into());
        assert_eq!(fixture.find_problems(log, true).await, [key.as_str()]);
        fixture.store.objects().insert(full_key, original);
    }

    assert_eq!(find_unknown(&fixture.bucket, &Image::default()).await, Ok(vec![topic_prefix(TOPIC)]));
    fixture.store.set_down(true);
    assert_eq!(fixture.find_problems(log, false).await, [partition_prefix(KEY)]);
}

#[tokio::test]
async fn the_check_ignores_a_deleted_segment_that_the_list_still_names() {
    let fixture = Fixture::new();
    let log = fixture.upload(KEY).await;
    let lost = object_key(KEY, id(20), ObjectKind::Summary);
    fixture.remove(&lost);
    assert_eq!(fixture.find_problems(log, true).await, [lost]);

    let trimmed = RemoteLog { start: Offset(2), ..log };
    assert_eq!(fixture.find_problems(trimmed, true).await, Vec::<String>::new());
}

/// Returns the reason for which a foreign cluster with this remote log refuses a claim, or an empty text.
async fn try_claim(fixture: &Fixture, log: Option<RemoteLog>, accepts_loss: bool) -> String {
    let mut image = Image::default();
    let partition = Partition { replicas: [NodeId(1)].into(), state: Default::default() };
    let records = [
        MetadataRecord::TopicCreated { topic: TOPIC, name: "orders".to_owned() },
        MetadataRecord::PartitionsCreated { topic: TOPIC, first: KEY.1, partitions: vec![partition] },
        MetadataRecord::Remote(RemoteRecord::LogsChanged { topic: TOPIC, logs: vec![(KEY.1, log)] }),
    ];
    for record in &records {
        image.apply(MetadataIndex(1), record);
    }
    let owner = fixture.bucket.read_owner().await.unwrap();
    let checked = check_take(&fixture.bucket, &image, &owned_store().surrendered(), &owner, accepts_loss).await;
    match checked {
        Ok(()) => String::new(),
        Err(OperationError::Unsafe(error)) => error.message,
        Err(OperationError::Failed(error)) => panic!("the checks have failed: {error}"),
    }
}

#[tokio::test]
async fn a_claim_is_refused_while_the_store_and_the_metadata_disagree() {
    let fixture = Fixture::new();
    let log = fixture.upload(KEY).await;
    let recovered = Some(RemoteLog::UNKNOWN);
    for known in [Some(log), recovered] {
        assert_eq!(try_claim(&fixture, known, false).await, "");
    }

    // The cluster has started from disks that are older than its first upload, or than its last one.
    let newer = object_key(KEY, id(40), ObjectKind::List);
    assert!(try_claim(&fixture, None, false).await.contains("has uploads of orders-0"));
    fixture.put(&newer);
    assert!(try_claim(&fixture, Some(log), false).await.contains("has uploads of orders-0"));
    fixture.remove(&newer);
    fixture.remove(&object_key(KEY, id(30), ObjectKind::List));
    assert!(try_claim(&fixture, Some(log), false).await.contains("lacks the remote records"));
    assert_eq!(try_claim(&fixture, Some(log), true).await, "");

    // The directory is not mounted.
    fixture.store.objects().clear();
    assert!(try_claim(&fixture, Some(log), true).await.contains("lacks the remote records"));
    assert!(try_claim(&fixture, recovered, false).await.contains("has no marker"));
}

#[tokio::test]
async fn a_lost_directory_is_the_only_one_of_the_cluster_that_has_records() {
    let store = MemoryStore::default();
    let cluster = ClusterId(Uuid([1; 16]));
    let list = object_key(KEY, id(1), ObjectKind::List);
    let used = Some(format!("{cluster}.2"));
    for (key, expected) in [
        (format!("other.1/{list}"), Some(None)),
        (format!("{cluster}.1/{MARKER_KEY}"), Some(None)),
        (format!("{cluster}.2/{list}"), Some(used)),
        (format!("{cluster}.3/{list}"), None),
    ] {
        store.objects().insert(key.clone(), Bytes::from_static(b"x"));
        let found = find_lost_directory(Arc::new(store.clone()), cluster).await;
        assert_eq!(found.ok(), expected, "with {key}");
    }
}
