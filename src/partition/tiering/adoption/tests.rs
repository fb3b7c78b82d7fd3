//! Tests of the search for segment lists that the metadata has lost.

use super::*;
use crate::base::clock::WallMillis;
use crate::base::ids::{MetadataIndex, NodeId, PartitionIndex, TopicId, Uuid};
use crate::base::object_store::tests::MemoryStore;
use crate::metadata::remote::{Checksum, LogRecovery, RemoteRecord, RemoteStore};
use crate::metadata::saved_start::TieringPhase;
use crate::metadata::{Image, MetadataRecord};
use crate::record::{Batch, BatchBuilder, BatchHeader};
use crate::remote::{GENERATION_SIZE, RemoteSegment, SegmentWriter, claim_key, fork_key};

impl LocalBatches for Vec<Batch> {
    fn read_header(&self, offset: Offset) -> impl Future<Output = Result<Option<BatchHeader>, RemoteError>> + Send {
        let header = self.iter().map(|batch| *batch.header()).find(|header| header.next_offset() > offset);
        std::future::ready(Ok(header))
    }

    /// The histories of these tests have the right epochs. `restart/tests.rs` has logs with wrong ones.
    fn confirm_epoch(&self, _: Offset) -> impl Future<Output = Result<(), RemoteError>> + Send {
        std::future::ready(Ok(()))
    }
}

/// Returns a batch of one record in epoch 3 for each character, from offset 0 on.
fn batches(values: &str) -> Vec<Batch> {
    let build = |(value, offset): (u8, i64)| {
        let mut batch = BatchBuilder::new().record(WallMillis(0), None, Some(&[value][..]), &[]).build();
        batch.assign(Offset(offset), LeaderEpoch(3));
        batch
    };
    values.bytes().zip(0..).map(build).collect()
}

/// Uploads these records as one segment, and writes a list of it.
async fn upload(bucket: &Bucket, index: u64, values: &str) {
    let version = UploadId { index: MetadataIndex(index), nonce: 1 };
    let mut writer = SegmentWriter::new(bucket, KEY, version, Offset(0));
    let bytes: Vec<u8> = batches(values).iter().flat_map(Batch::parts).flat_map(|part| part.to_vec()).collect();
    writer.write(bytes.into()).await.unwrap();
    let segment = writer.finish(Offset(values.len() as i64), WallMillis(0), Vec::new(), &[]).await.unwrap();
    let written = SegmentList::next(None, version, LeaderEpoch(3), Offset(0), Some((segment, &epochs(&[(3, 0)])[..])));
    bucket.write_list(KEY, &written).await.unwrap();
}

#[tokio::test]
async fn a_list_is_adopted_only_if_its_records_agree() {
    // The original has written the list with index 7, and a clone all later ones.
    for (case, cloned, (start, values), is_committed, expected) in [
        ("the log contradicts the clone", "abXYZ", (0, "abc"), false, Ok(Some(7))),
        ("the log contradicts both", "abXYZ", (0, "abQ"), false, Ok(None)),
        ("the log continues the original", "abX", (3, "abcde"), false, Ok(Some(7))),
        ("the metadata contradicts the clone", "abXYZ", (4, "abcd"), true, Ok(None)),
        ("the log ends before the conflict", "abXYZ", (0, "ab"), false, Err(true)),
        ("the log is empty", "abXYZ", (0, ""), false, Err(true)),
        ("the records are the same", "abcde", (0, "abc"), false, Ok(Some(29))),
    ] {
        let bucket = Bucket::new(Arc::new(MemoryStore::default()), "cluster", Arc::default());
        upload(&bucket, 7, "abcd").await;
        for index in 20..30 {
            upload(&bucket, index, cloned).await;
        }

        let version = Some(UploadId { index: MetadataIndex(7), nonce: 1 });
        let remote = is_committed.then(|| RemoteLog { version, ..RemoteLog::default() });
        let log = LogHistory { remote, ..history(start, values.len() as i64, &[(3, start)]) };
        let objects = bucket.list_partition(KEY).await.unwrap();
        let chosen = choose_list(&bucket, KEY, objects, Takeovers::default(), &log, &batches(values), false).await;
        let adopted = chosen.map(|found| found.map(|(list, _)| list.version.index.0));
        let adopted = adopted.map_err(|error| error.to_string().contains("two copies of the cluster"));
        assert_eq!(adopted, expected, "{case}");
    }
}

fn epochs(entries: &[(i32, i64)]) -> Vec<EpochStart> {
    entries.iter().map(|(epoch, start)| EpochStart { epoch: LeaderEpoch(*epoch), start: Offset(*start) }).collect()
}

/// Returns a list from offset 20 to 100, in which epoch 3 follows epoch 1 at offset 60.
fn list() -> SegmentList {
    let id = UploadId { index: MetadataIndex(7), nonce: 1 };
    let segment = RemoteSegment {
        id,
        base: Offset(20),
        end: Offset(100),
        bytes: 1,
        data_objects: 1,
        max_timestamp: None,
        retention_timestamp: WallMillis(0),
        summary: Checksum::default(),
        snapshot: Checksum::default(),
    };
    let epochs = epochs(&[(1, 20), (3, 60)]);
    SegmentList {
        version: id,
        leader_epoch: LeaderEpoch(3),
        claim: 1,
        start: Offset(20),
        epochs,
        segments: vec![segment],
    }
}

fn history(start: i64, end: i64, entries: &[(i32, i64)]) -> LogHistory {
    let epochs = epochs(entries);
    let saved_start = SavedStart::default();
    LogHistory { start: Offset(start), end: Offset(end), epochs, remote: None, saved_start, is_enabled: true }
}

#[tokio::test]
async fn a_corrupt_list_is_passed_over_only_for_a_later_one() {
    let key = (TopicId(Uuid([1; 16])), PartitionIndex(0));
    for (index, is_passed_over) in [(6, true), (7, false), (8, false)] {
        let bucket = Bucket::new(Arc::new(MemoryStore::default()), "cluster", Arc::default());
        bucket.write_list(key, &list()).await.unwrap();
        let name = object_key(key, UploadId { index: MetadataIndex(index), nonce: 0 }, ObjectKind::List);
        bucket.put(&name, bytes::Bytes::from_static(b"no segment list")).await.unwrap();

        let objects = bucket.list_partition(key).await.unwrap();
        let chosen =
            choose_list(&bucket, key, objects, Takeovers::default(), &history(20, 20, &[]), &batches(""), false).await;
        let adopted = chosen.ok().map(|found| found.map(|(list, _)| list));
        assert_eq!(adopted, is_passed_over.then(|| Some(list())), "index {index}");
    }
}

const KEY: PartitionKey = (TopicId(Uuid([1; 16])), PartitionIndex(0));

/// Writes a list with this index under this claim, and returns a remote log that names it.
async fn write_list(bucket: &Bucket, index: u64, claim: u64) -> RemoteLog {
    let version = UploadId { index: MetadataIndex(index), nonce: 1 };
    let written = SegmentList { version, claim, ..list() };
    let segments = Some(bucket.write_list(KEY, &written).await.unwrap());
    RemoteLog { version: Some(version), segments, ..RemoteLog::default() }
}

async fn write_takeover(bucket: &Bucket, number: u64, log: RemoteLog) {
    let mut image = Image::default();
    let partition = crate::metadata::partitions::Partition { replicas: [NodeId(1)].into(), state: Default::default() };
    for record in [
        MetadataRecord::TopicCreated { topic: KEY.0, name: "orders".to_owned() },
        MetadataRecord::PartitionsCreated { topic: KEY.0, first: KEY.1, partitions: vec![partition] },
        MetadataRecord::Remote(RemoteRecord::LogsChanged { topic: KEY.0, logs: vec![(KEY.1, Some(log))] }),
    ] {
        image.apply(MetadataIndex(1), &record);
    }
    bucket.write_takeover(number, 1, &image).await.unwrap();
}

async fn write_claim(bucket: &Bucket, number: u64) {
    bucket.put(&claim_key(number, 1), bytes::Bytes::from_static(b"claim")).await.unwrap();
}

/// Returns the index of the list that a leader without any metadata adopts.
async fn adopt(bucket: &Bucket) -> Result<Option<u64>, RemoteError> {
    let objects = bucket.list_partition(KEY).await?;
    let takeovers = Takeovers::of(&bucket.read_owner().await?, None);
    let chosen = choose_list(bucket, KEY, objects, takeovers, &history(20, 20, &[]), &batches(""), false).await?;
    Ok(chosen.map(|(list, _)| list.version.index.0))
}

#[tokio::test]
async fn a_list_that_a_takeover_has_given_up_is_not_adopted() {
    let bucket = Bucket::new(Arc::new(MemoryStore::default()), "cluster", Arc::default());
    let original = write_list(&bucket, 7, 1).await;
    let cloned = write_list(&bucket, 50, 1).await;
    write_takeover(&bucket, 100, original).await;
    assert_eq!(adopt(&bucket).await, Ok(Some(50)), "the claim has not been written");
    write_claim(&bucket, 100).await;
    assert_eq!(adopt(&bucket).await, Ok(Some(7)));

    write_list(&bucket, 60, 2).await;
    assert_eq!(adopt(&bucket).await, Ok(Some(7)), "a frozen clone has written a list");
    write_list(&bucket, 8, 100).await;
    assert_eq!(adopt(&bucket).await, Ok(Some(8)), "the original has uploaded again");

    write_takeover(&bucket, 200, RemoteLog::UNKNOWN).await;
    write_claim(&bucket, 200).await;
    assert_eq!(adopt(&bucket).await, Ok(Some(8)), "a recovered cluster has claimed before its search");
    let recovery = Some(LogRecovery { skips_store: true, ..LogRecovery::default() });
    write_takeover(&bucket, 250, RemoteLog { recovery, ..RemoteLog::default() }).await;
    write_claim(&bucket, 250).await;
    assert_eq!(adopt(&bucket).await, Ok(None), "the operator has given up the remote records");
    write_takeover(&bucket, 300, cloned).await;
    write_claim(&bucket, 300).await;
    assert_eq!(adopt(&bucket).await, Ok(Some(50)), "the operator has chosen the clone after all");

    let damaged = "owner/takeover-00000000000000000400-0000000000000001";
    bucket.put(damaged, bytes::Bytes::from_static(b"no takeover")).await.unwrap();
    write_claim(&bucket, 400).await;
    assert!(matches!(adopt(&bucket).await, Err(RemoteError::Corrupt { .. })));
}

#[tokio::test]
async fn a_disputed_list_is_not_adopted_until_an_operator_decides() {
    let bucket = Bucket::new(Arc::new(MemoryStore::default()), "cluster", Arc::default());
    let fork = fork_key(2, 1);
    let text = bytes::Bytes::from_static(b"fork");
    let log = write_list(&bucket, 7, 3).await;
    bucket.put(&fork, text.clone()).await.unwrap();
    assert!(adopt(&bucket).await.unwrap_err().to_string().contains(&fork));
    bucket.delete(std::slice::from_ref(&fork)).await.unwrap();
    assert_eq!(adopt(&bucket).await, Ok(Some(7)), "the operator has deleted the marker");

    bucket.put(&fork, text).await.unwrap();
    write_takeover(&bucket, GENERATION_SIZE, RemoteLog::UNKNOWN).await;
    write_claim(&bucket, GENERATION_SIZE).await;
    assert!(adopt(&bucket).await.unwrap_err().to_string().contains(&fork), "a claim of a waiting cluster");
    write_takeover(&bucket, 2 * GENERATION_SIZE, log).await;
    write_claim(&bucket, 2 * GENERATION_SIZE).await;
    assert_eq!(adopt(&bucket).await, Ok(Some(7)), "a takeover has kept the list");
    write_list(&bucket, 8, 2 * GENERATION_SIZE).await;
    assert_eq!(adopt(&bucket).await, Ok(Some(8)), "the chosen copy has uploaded again");
}

#[tokio::test]
async fn a_list_that_deletes_records_is_adopted_only_if_an_operator_has_accepted_it() {
    // The list starts at offset 20, and has claim 3. The store has no fork marker.
    let bucket = Bucket::new(Arc::new(MemoryStore::default()), "cluster", Arc::default());
    write_list(&bucket, 7, 3).await;
    let store = RemoteStore::created(NodeId(1), "cluster", 1, MetadataIndex(1));
    let accepting = |accepted_before| RemoteStore { accepted_before, ..store.clone() };
    for (case, start, store, is_adopted) in [
        ("the metadata has the same start", 20, accepting(0), true),
        ("the metadata has an earlier start", 19, accepting(0), false),
        ("the operator has accepted the list", 0, accepting(4), true),
        ("the list is newer than the acceptance", 0, accepting(3), false),
        ("another recovery has followed", 0, accepting(4).surrendered(), false),
    ] {
        // Local retention may have moved the local start, so that proves no deletion.
        let remote = Some(RemoteLog { start: Offset(start), ..RemoteLog::default() }.recovered(LeaderEpoch(0)));
        let log = LogHistory { remote, ..history(100, 100, &[]) };
        let objects = bucket.list_partition(KEY).await.unwrap();
        let takeovers = Takeovers::of(&bucket.read_owner().await.unwrap(), Some(&store));
        match choose_list(&bucket, KEY, objects, takeovers, &log, &batches(""), false).await {
            Ok(chosen) => assert!(is_adopted && chosen.is_some(), "{case}"),
            Err(error) => assert!(!is_adopted && error.to_string().contains("--adopt-uploads"), "{case}: {error}"),
        }
    }
}

#[test]
fn visible_records_from_before_a_compaction_need_an_operators_decision() {
    // The list has the index 7.
    let segments = Some(RemoteSegments { end: Offset(100), ..RemoteSegments::default() });
    for (case, outdated_before, start, is_accepted, must_wait) in [
        ("the topic was never compacted", 0, 0, false, false),
        ("the list is newer", 6, 0, false, false),
        ("the list is older", 8, 0, false, true),
        ("its records are deleted", 8, 100, false, false),
        ("the operator has accepted it", 8, 0, true, false),
    ] {
        let log = RemoteLog { start: Offset(start), version: Some(list().version), segments, ..RemoteLog::UNKNOWN };
        let saved_start = SavedStart::NONE.outdating(MetadataIndex(outdated_before));
        assert_eq!(describe_outdated(KEY, log, saved_start, is_accepted).is_some(), must_wait, "{case}");
    }
}

#[test]
fn deleted_segments_are_given_up_but_no_local_record_is() {
    let version = list().version;
    let segments = Some(RemoteSegments { end: Offset(100), ..RemoteSegments::default() });
    let remote = Some(RemoteLog { start: Offset(20), version: Some(version), segments, ..RemoteLog::default() });
    for (case, (start, end), expected) in [
        ("the log has some of the records", (60, 120), 60),
        ("the log has deleted records", (0, 120), 20),
        ("the log starts later", (110, 120), 100),
        ("the log is too short", (60, 90), 100),
    ] {
        let log = LogHistory { remote, ..history(start, end, &[]) };
        assert_eq!(log.start_without_list(), Some(Offset(expected)), "{case}");
    }

    // The segments are of no use without their list.
    let log = LogHistory { remote, ..history(60, 120, &[]) };
    for (kind, expected) in [(ObjectKind::List, Some(Offset(100))), (ObjectKind::Summary, None)] {
        let objects = [RemoteObject { key: String::new(), size: 1, name: Some((version, kind)) }];
        assert_eq!(log.find_listed_end(&objects), expected);
    }
}

#[test]
fn records_are_missing_unless_the_store_or_the_log_has_them_or_they_are_known_as_deleted() {
    let segments = Some(RemoteSegments { end: Offset(100), ..RemoteSegments::default() });
    let listed = RemoteLog { start: Offset(20), segments, ..RemoteLog::default() }.recovered(LeaderEpoch(0));
    let unlisted = RemoteLog { segments: None, ..listed };
    let tiered = |offset| SavedStart { offset: Offset(offset), tiering: TieringPhase::Active, ..SavedStart::NONE };
    let untiered = SavedStart::after_tiering(LeaderEpoch(0), Offset(10));
    for (case, remote, saved_start, local, stored_end, expected) in [
        ("the store has the list", listed, tiered(20), 60..600, Some(100), None),
        ("the list is gone", listed, tiered(20), 60..600, None, Some(20..60)),
        ("the log has its records", listed, tiered(20), 20..600, None, None),
        ("the log is lost too", listed, SavedStart::default(), 0..0, None, Some(20..100)),
        ("the disk knows that they were deleted", listed, tiered(150), 150..600, None, None),
        ("later uploads are gone too", listed, tiered(150), 500..600, None, Some(150..500)),
        ("only later uploads are gone", listed, tiered(20), 500..600, Some(100), Some(100..500)),
        ("the metadata has no list", unlisted, SavedStart::default(), 500..600, None, Some(20..500)),
        ("only the disk knows of tiering", RemoteLog::UNKNOWN, tiered(10), 500..600, None, Some(10..500)),
        ("the topic may not be tiered", RemoteLog::UNKNOWN, untiered, 500..600, None, None),
    ] {
        let log = LogHistory { remote: Some(remote), saved_start, ..history(local.start, local.end, &[]) };
        let missing = log.find_missing_records(log.known_start(None), stored_end.map(Offset));
        assert_eq!(missing.map(|range| range.start.0..range.end.0), expected, "{case}");
    }
}

#[test]
fn a_saved_start_deletes_no_record_of_a_later_epoch() {
    let saved_start =
        SavedStart { tiering: TieringPhase::Active, ..SavedStart::after_tiering(LeaderEpoch(3), Offset(50)) };
    let listed = |epoch| {
        let segments = Some(RemoteSegments { last_epoch: LeaderEpoch(epoch), ..RemoteSegments::default() });
        RemoteLog { start: Offset(10), segments, ..RemoteLog::default() }.recovered(LeaderEpoch(epoch))
    };
    let applied = RemoteLog { start: Offset(50), ..RemoteLog::UNKNOWN };
    for (case, remote, local, later_from, expected) in [
        ("the later records follow the deleted ones", listed(3), history(0, 90, &[(1, 0), (8, 60)]), 60, 50),
        ("the log has reused offsets", RemoteLog::UNKNOWN, history(0, 90, &[(1, 0), (8, 40)]), 60, 40),
        ("only the list has them", RemoteLog::UNKNOWN, history(80, 90, &[(8, 80)]), 40, 40),
        ("the start was applied before the search", applied, history(0, 45, &[(1, 0)]), 40, 40),
        ("the metadata is more recent", listed(8), history(80, 90, &[(8, 80)]), 60, 10),
    ] {
        let log = LogHistory { remote: Some(remote), saved_start, ..local };
        let list = SegmentList { epochs: epochs(&[(1, 0), (8, later_from)]), ..list() };
        assert_eq!(log.known_start(Some(&list)), Offset(expected), "{case}");
    }
}

#[test]
fn recovered_metadata_neither_replaces_nor_deletes_the_records_of_a_later_leader() {
    // The metadata has leader epoch 3, and segments that end at offset 100.
    let segments = Some(RemoteSegments { end: Offset(100), last_epoch: LeaderEpoch(3), ..RemoteSegments::default() });
    for (case, remote_start, local, reused, start_without_list) in [
        ("the log continues the segments", 0, history(60, 120, &[(3, 60), (8, 100)]), None, 60),
        ("the log has missed a leader", 0, history(60, 90, &[(2, 60)]), None, 100),
        ("the later leader has written nothing", 0, history(60, 90, &[(3, 60), (8, 90)]), None, 100),
        ("the log is longer", 0, history(60, 120, &[(3, 60), (8, 80)]), Some(80), 60),
        ("the log is shorter", 0, history(60, 90, &[(3, 60), (8, 80)]), Some(80), 60),
        ("the later records follow other ones", 0, history(60, 120, &[(2, 60), (8, 110)]), Some(60), 60),
        ("those begin at the remote end", 0, history(100, 120, &[(2, 100), (8, 110)]), Some(100), 100),
        ("the log has been trimmed", 0, history(85, 90, &[(8, 80)]), Some(85), 85),
        ("the metadata deletes only older records", 70, history(60, 90, &[(3, 60), (8, 80)]), Some(80), 70),
        ("the metadata would delete later records", 110, history(60, 120, &[(3, 60), (8, 105)]), Some(105), 105),
    ] {
        let remote = RemoteLog { start: Offset(remote_start), segments, ..RemoteLog::default() };

        // A second recovery, before the first has ended, finds a much higher epoch in the metadata.
        let remote = Some(remote.recovered(LeaderEpoch(3)).recovered(LeaderEpoch(900)));
        let log = LogHistory { remote, ..local };
        assert_eq!(log.find_recovered_conflict(), reused.map(Offset), "{case}");
        assert_eq!(log.start_without_list(), Some(Offset(start_without_list)), "{case}");
    }
}

#[test]
fn recovered_metadata_does_not_limit_a_list_that_has_reused_its_offsets() {
    // The list has epoch 3 from offset 60 to 100, where the log begins.
    let segments = Some(RemoteSegments { end: Offset(110), ..RemoteSegments::default() });
    let remote = RemoteLog { start: Offset(80), segments, ..RemoteLog::default() };
    for (recovered_epoch, is_accepted, start) in [(2, true, 60), (3, false, 80)] {
        let remote = Some(remote.recovered(LeaderEpoch(recovered_epoch)));
        let log = LogHistory { remote, ..history(100, 120, &[(3, 100)]) };
        assert_eq!(log.accepts(&list(), false), is_accepted);
        assert_eq!(log.known_start(Some(&list())), Offset(start));
    }
}

#[test]
fn a_shorter_list_is_adopted_if_only_the_log_shows_that_it_has_replaced_the_recovered_one() {
    let segments = Some(RemoteSegments { end: Offset(110), last_epoch: LeaderEpoch(4), ..RemoteSegments::default() });
    let remote = Some(RemoteLog { segments, ..RemoteLog::default() }.recovered(LeaderEpoch(4)));
    for (writer, local_epoch, is_accepted) in [(8, 8, true), (4, 8, false), (8, 4, false)] {
        let list = SegmentList { leader_epoch: LeaderEpoch(writer), ..list() };
        let log = LogHistory { remote, ..history(100, 120, &[(local_epoch, 100)]) };
        assert_eq!(log.accepts(&list, false), is_accepted, "writer {writer}, local epoch {local_epoch}");
    }
}

#[tokio::test]
async fn a_list_never_replaces_the_records_of_a_later_leader() {
    // Each log has reached epoch 4. The lists end at offset 100, in epoch 3.
    for (log, offsets) in [
        (history(5, 15, &[(0, 5), (4, 10)]), "from offset 10 to 15"),
        (history(20, 120, &[(2, 20), (4, 110)]), "from offset 20 to 120"),
        (history(20, 120, &[(2, 20), (4, 120)]), "from offset 20 to 120"),
        (history(100, 120, &[(2, 100), (4, 110)]), "from offset 100 to 120"),
    ] {
        check_conflicting_lists(&log, offsets).await;
    }
}

/// Checks the choice between `log` and lists that conflict with it. A reason to wait must name the `offsets`.
async fn check_conflicting_lists(log: &LogHistory, offsets: &str) {
    let outdated = SavedStart::NONE.outdating(MetadataIndex(9));
    let deleted = outdated.moved_to(LeaderEpoch(3), Offset(100), TieringPhase::Active);
    for (case, writers, saved_start, expected) in [
        ("an unclean election has given the list up", &[3][..], SavedStart::NONE, Ok(None)),
        ("another cluster may have written the log", &[3], outdated, Err(true)),
        ("the list's records have been deleted", &[3], deleted, Ok(None)),
        ("the list's writer has replaced the log's records", &[5], outdated, Ok(Some(7))),
        ("a later leader has replaced the list", &[3, 5], outdated, Ok(Some(8))),
    ] {
        let bucket = Bucket::new(Arc::new(MemoryStore::default()), "cluster", Arc::default());
        for (index, writer) in (7..).zip(writers) {
            let version = UploadId { index: MetadataIndex(index), nonce: 1 };
            let written = SegmentList { version, leader_epoch: LeaderEpoch(*writer), ..list() };
            bucket.write_list(KEY, &written).await.unwrap();
        }

        let remote = Some(RemoteLog { start: Offset(20), ..RemoteLog::default() });
        let log = LogHistory { remote, saved_start, epochs: log.epochs.clone(), ..*log };
        let objects = bucket.list_partition(KEY).await.unwrap();
        let chosen = choose_list(&bucket, KEY, objects, Takeovers::default(), &log, &batches(""), false).await;
        let adopted = chosen.map(|found| found.map(|(list, _)| list.version.index.0));
        assert_eq!(adopted.map_err(|error| error.to_string().contains(offsets)), expected, "{case}, {offsets}");
    }
}

#[test]
fn a_list_is_adopted_unless_a_later_leader_has_contradicted_it() {
    let committed = RemoteSegments { end: Offset(110), ..RemoteSegments::default() };
    let remote = Some(RemoteLog { segments: Some(committed), ..RemoteLog::default() });
    let untiered = |start: i64| LogHistory { is_enabled: false, ..history(start, 120, &[(4, start)]) };
    for (case, log, expected) in [
        ("contains it", history(0, 120, &[(1, 0), (3, 60), (4, 100)]), [true, true]),
        ("starts at its end", history(100, 120, &[(4, 100)]), [true, true]),
        ("is a prefix", history(0, 50, &[(1, 0)]), [true, false]),
        ("is empty", history(0, 0, &[]), [true, false]),
        ("ends before it", history(0, 10, &[(0, 0)]), [true, false]),
        ("starts after it", history(110, 120, &[(4, 110)]), [true, false]),
        ("starts at its end with older records", history(100, 120, &[(2, 100)]), [true, false]),
        ("has added to those older records", history(100, 120, &[(2, 100), (4, 110)]), [false, false]),
        ("is not tiered and starts at its end", untiered(100), [true, true]),
        ("is not tiered and starts after it", untiered(110), [false, false]),
        ("has missed a leader", history(0, 120, &[(1, 0), (2, 60)]), [true, false]),
        ("is shorter and has missed a leader", history(0, 70, &[(1, 0)]), [true, false]),
        ("has replaced its records", history(0, 120, &[(1, 0), (4, 60)]), [false, false]),
        ("has won an election since", history(0, 120, &[(1, 0), (4, 120)]), [false, false]),
        ("has a longer remote log", LogHistory { remote, ..history(100, 120, &[(4, 100)]) }, [false, false]),
    ] {
        let is_replaced = log.find_replacement_of(&list()).is_some();
        let accepted = [false, true].map(|must_continue| !is_replaced && log.accepts(&list(), must_continue));
        assert_eq!(accepted, expected, "the log {case}");
    }
}
