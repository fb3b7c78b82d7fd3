//! Tests that objects are read as they were written, and that every kind of damage is noticed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio::time::{Instant, timeout};

use super::{
    Block, Bucket, MARKER_KEY, ObjectKind, Operation, PartitionKey, RateLimiter, RemoteAccess, RemoteError,
    RemoteSegment, SegmentList, SegmentWriter, Summary, checksum_of, claim_key, conflict_key, object_key,
    partition_prefix,
};
use crate::base::clock::WallMillis;
use crate::base::ids::{
    LeaderEpoch, MetadataIndex, NodeId, Offset, PartitionIndex, ProducerEpoch, ProducerId, TopicId, Uuid,
};
use crate::base::object_store::tests::MemoryStore;
use crate::log::{EpochStart, ProducerEntry};
use crate::metadata::remote::{Checksum, Claim, Ownership, RemoteLog, RemoteSegments, RemoteStore, UploadId};
use crate::record::{AbortedTransaction, Batch, BatchBuilder, NO_TIMESTAMP};

const KEY: PartitionKey = (TopicId(Uuid([7; 16])), PartitionIndex(3));
const RETENTION_TIMESTAMP: WallMillis = WallMillis(5_000);
const ABORTED: AbortedTransaction =
    AbortedTransaction { producer: ProducerId(9), first: Offset(2), last: Offset(50), last_stable: Offset(51) };
const PRODUCER: ProducerEntry = ProducerEntry {
    id: ProducerId(9),
    epoch: ProducerEpoch(1),
    last_sequence: 1,
    last_offset: Offset(3),
    offset_delta: 1,
    timestamp: WallMillis(2),
    coordinator_epoch: 0,
    txn_start: Some(Offset(2)),
};

fn store_state() -> RemoteStore {
    RemoteStore {
        directory: "cluster".into(),
        claim: Claim { number: 5, token: 0xab, index: MetadataIndex(50) },
        previous_claim: None,
        keeper: NodeId(1),
        is_claim_verified: true,
        verified_index: MetadataIndex(40),
        ownership: Ownership::Sole,
        readers: BTreeSet::new(),
        known_brokers: BTreeSet::new(),
        inherited_before: None,
        taken_over_at: 0,
        accepted_before: 0,
        is_forked: false,
    }
}

fn id(index: u64) -> UploadId {
    UploadId { index: MetadataIndex(index), nonce: 0xfeed }
}

fn epochs(entries: &[(i32, i64)]) -> Vec<EpochStart> {
    entries.iter().map(|&(epoch, start)| EpochStart { epoch: LeaderEpoch(epoch), start: Offset(start) }).collect()
}

/// Returns a batch of two records, whose timestamp is its base offset. It has a little more than `value_bytes` + 70.
fn batch(base: i64, value_bytes: usize) -> Batch {
    let value = vec![7; value_bytes];
    let builder = BatchBuilder::new().record(WallMillis(base), None, Some(&value), &[]);
    let mut batch = builder.record(WallMillis(base), None, None, &[]).build();
    batch.assign(Offset(base), LeaderEpoch(1));
    batch
}

fn to_bytes(batches: &[Batch]) -> Bytes {
    batches.iter().flat_map(Batch::parts).flat_map(|part| part.iter().copied()).collect()
}

/// Returns batches with gaps, of which one is larger than a data object and one has been emptied by compaction.
fn batches() -> Vec<Batch> {
    let emptied = batch(30, 10).without_records();
    vec![batch(0, 10), batch(2, 10), batch(10, 10), batch(12, 1_000), batch(14, 10), batch(16, 10), emptied]
}

fn fake_segment(base: i64, end: i64) -> RemoteSegment {
    RemoteSegment {
        id: id(end.unsigned_abs()),
        base: Offset(base),
        end: Offset(end),
        bytes: 100,
        data_objects: 1,
        max_timestamp: None,
        retention_timestamp: WallMillis(end),
        summary: Checksum::default(),
        snapshot: Checksum::default(),
    }
}

/// Returns a list with the segments 0..10, 10..20 and 20..30.
fn three_segments() -> SegmentList {
    let mut list: Option<SegmentList> = None;
    for (base, entries) in [(0, vec![(1, 0), (2, 5)]), (10, vec![(2, 10)]), (20, vec![(3, 20), (5, 20), (6, 25)])] {
        let segment = fake_segment(base, base + 10);
        let entries = epochs(&entries);
        list = Some(SegmentList::next(
            list.as_ref(),
            segment.id,
            LeaderEpoch(6),
            Offset(0),
            Some((segment, &entries[..])),
        ));
    }
    list.unwrap()
}

fn remote_log(version: UploadId, segments: RemoteSegments) -> RemoteLog {
    RemoteLog { version: Some(version), segments: Some(segments), ..RemoteLog::default() }
}

struct Fixture {
    store: MemoryStore,
    access: RemoteAccess,
    bucket: Bucket,
}

/// All that a reader can learn from the objects of one segment.
#[derive(Debug)]
struct Contents {
    list: SegmentList,
    summary: Summary,
    producers: Vec<ProducerEntry>,
    records: Vec<u8>,
}

impl Fixture {
    fn new() -> Self {
        let store = MemoryStore::default();
        let access = RemoteAccess::for_tests(Arc::new(store.clone()));
        let bucket = access.bucket().unwrap();
        Self { store, access, bucket }
    }

    fn writer(&self) -> SegmentWriter {
        SegmentWriter::new(&self.bucket, KEY, id(1), Offset(0)).with_sizes(200, 400)
    }

    /// Uploads `batches()`, and a list with their segment.
    async fn upload(&self) -> (RemoteSegment, RemoteSegments) {
        let mut writer = self.writer();
        for chunk in batches().chunks(3) {
            writer.write(to_bytes(chunk)).await.unwrap();
        }
        let segment = writer.finish(Offset(32), RETENTION_TIMESTAMP, vec![ABORTED], &[PRODUCER]).await.unwrap();
        let list = SegmentList::next(None, id(1), LeaderEpoch(2), Offset(1), Some((segment, &epochs(&[(1, 0)])[..])));
        (segment, self.bucket.write_list(KEY, &list).await.unwrap())
    }

    /// Follows the chain of checksums from the metadata to every byte.
    async fn read_all(&self, totals: RemoteSegments) -> Result<Contents, RemoteError> {
        let list = self.bucket.read_list(KEY, id(1), totals.list).await?;
        let segment = list.segments[0];
        let summary = self.bucket.read_summary(KEY, &segment).await?;
        let producers = self.bucket.read_snapshot(KEY, &segment).await?;
        let mut records = Vec::new();
        for blocks in summary.blocks.chunk_by(|earlier, later| earlier.object == later.object) {
            records.extend(self.bucket.read_blocks(KEY, &segment, blocks).await?.concat());
        }
        Ok(Contents { list, summary, producers, records })
    }

    fn get(&self, key: &str) -> Bytes {
        self.store.objects()[&format!("cluster/{key}")].clone()
    }

    fn set(&self, key: &str, bytes: impl Into<Bytes>) {
        self.store.objects().insert(format!("cluster/{key}"), bytes.into());
    }

    fn remove(&self, key: &str) {
        self.store.objects().remove(&format!("cluster/{key}"));
    }

    fn damaged_keys(&self) -> Vec<String> {
        self.access.stats().snapshot().damaged.into_iter().map(|object| object.key).collect()
    }

    fn count_gets(&self) -> u64 {
        self.access.stats().snapshot().operations[Operation::Get as usize].1.requests
    }
}

#[tokio::test]
async fn a_segment_round_trips() {
    let fixture = Fixture::new();
    let (segment, totals) = fixture.upload().await;
    let contents = fixture.read_all(totals).await.unwrap();

    let written = to_bytes(&batches());
    assert_eq!(contents.records, written);
    assert_eq!(contents.list.segments, [segment]);
    assert_eq!((contents.list.start, contents.list.leader_epoch), (Offset(1), LeaderEpoch(2)));
    assert_eq!(contents.summary.aborted, [ABORTED]);
    assert_eq!(contents.producers, [ProducerEntry { txn_start: None, ..PRODUCER }]);
    assert_eq!((segment.bytes, segment.max_timestamp), (written.len() as u64, Some(WallMillis(16))));
    assert_eq!((totals.end, totals.last_epoch, totals.count), (Offset(32), LeaderEpoch(1), 1));
    assert_eq!((totals.bytes, totals.newest_timestamp), (segment.bytes, RETENTION_TIMESTAMP));

    // A gap belongs to the block after it, and the large batch is alone in its data object.
    let describe = |block: &Block| (block.base.0, block.end.0, block.object, block.max_timestamp.map(|time| time.0));
    let blocks: Vec<_> = contents.summary.blocks.iter().map(describe).collect();
    let expected =
        [(0, 4, 0, Some(2)), (4, 12, 0, Some(10)), (12, 14, 1, Some(12)), (14, 18, 2, Some(16)), (18, 32, 2, None)];
    assert_eq!(blocks, expected);

    // The data objects hold nothing but the batches, as Kafka's tools expect.
    let data = (0..segment.data_objects).map(|number| fixture.get(&object_key(KEY, id(1), ObjectKind::Data(number))));
    assert_eq!(data.collect::<Vec<_>>().concat(), written);
}

#[tokio::test]
async fn a_segment_of_only_an_empty_batch_round_trips() {
    let fixture = Fixture::new();
    let mut writer = fixture.writer();
    writer.write(to_bytes(&[Batch::empty_at(Offset(99), LeaderEpoch(1))])).await.unwrap();
    let segment = writer.finish(Offset(100), NO_TIMESTAMP, Vec::new(), &[]).await.unwrap();
    assert_eq!((segment.base, segment.max_timestamp), (Offset(0), None));

    let summary = fixture.bucket.read_summary(KEY, &segment).await.unwrap();
    assert_eq!(fixture.bucket.read_blocks(KEY, &segment, &summary.blocks).await.unwrap().len(), 1);
    assert!(fixture.bucket.read_snapshot(KEY, &segment).await.unwrap().is_empty());
}

#[tokio::test]
async fn every_changed_truncated_or_missing_object_is_reported() {
    let fixture = Fixture::new();
    let (_, totals) = fixture.upload().await;
    let objects = fixture.bucket.list_partition(KEY).await.unwrap();
    assert_eq!(objects.len(), 6);

    for object in objects {
        let intact = fixture.get(&object.key);
        let mut variants = Vec::new();
        for position in 0..intact.len() {
            let mut changed = intact.to_vec();
            changed[position] ^= 1;
            variants.extend([changed, intact[..position].to_vec()]);
        }
        // No read goes beyond the last block of a data object, so more bytes there are harmless.
        if !matches!(object.name, Some((_, ObjectKind::Data(_)))) {
            variants.push([&intact[..], b"\0"].concat());
        }

        for variant in variants {
            fixture.set(&object.key, variant);
            let error = fixture.read_all(totals).await.unwrap_err();
            assert!(matches!(&error, RemoteError::Corrupt { key, .. } if *key == object.key), "{error}");
            assert_eq!(fixture.damaged_keys(), [object.key.as_str()]);
        }
        fixture.remove(&object.key);
        assert_eq!(fixture.read_all(totals).await.unwrap_err(), RemoteError::Missing(object.key.clone()));
        assert_eq!(fixture.damaged_keys(), [object.key.as_str()]);

        fixture.set(&object.key, intact);
        fixture.read_all(totals).await.unwrap();
        assert!(fixture.damaged_keys().is_empty(), "{} was repaired", object.key);
    }
}

#[tokio::test]
async fn an_outage_is_counted_but_is_no_damage() {
    let fixture = Fixture::new();
    let (_, totals) = fixture.upload().await;
    fixture.store.set_down(true);
    assert!(matches!(fixture.read_all(totals).await, Err(RemoteError::Unavailable(_))));
    assert!(matches!(fixture.bucket.list_partition(KEY).await, Err(RemoteError::Unavailable(_))));

    let counts = fixture.access.stats().snapshot();
    let by_operation: Vec<_> = counts.operations.iter().map(|(_, counts)| (counts.requests, counts.errors)).collect();
    assert_eq!(by_operation, [(6, 0), (1, 1), (1, 1), (0, 0)]);
    assert_eq!(counts.bytes_written, fixture.store.objects().values().map(|data| data.len() as u64).sum::<u64>());
    assert!(counts.last_error.unwrap().message.contains("failed to list"));
    assert_eq!(counts.damaged_reads, 0);
}

#[tokio::test]
async fn a_forged_summary_or_block_is_refused() {
    let fixture = Fixture::new();
    let (segment, _) = fixture.upload().await;
    let intact = fixture.bucket.read_summary(KEY, &segment).await.unwrap();

    let forgeries: [fn(&mut Vec<Block>); 7] = [
        |blocks| blocks.clear(),
        |blocks| _ = blocks.remove(0),
        |blocks| _ = blocks.remove(1),
        |blocks| _ = blocks.pop(),
        |blocks| blocks[1].position += 1,
        |blocks| blocks[2].object = u32::MAX,
        |blocks| blocks[2].size = u32::MAX,
    ];
    for (number, forge) in forgeries.into_iter().enumerate() {
        let mut summary = intact.clone();
        forge(&mut summary.blocks);
        let bytes = summary.encode().unwrap();
        let forged = RemoteSegment { summary: checksum_of(&bytes), ..segment };
        fixture.set(&object_key(KEY, id(1), ObjectKind::Summary), bytes);
        let read = fixture.bucket.read_summary(KEY, &forged).await;
        assert!(matches!(read, Err(RemoteError::Corrupt { .. })), "forgery {number}");
    }

    // The first block has the offsets 0 to 4.
    let whole = to_bytes(&batches()[..2]);
    let swapped = to_bytes(&[batch(2, 10), batch(0, 10)]);
    for bytes in [whole.slice(..whole.len() - 1), swapped, to_bytes(&[batch(0, 10)]), to_bytes(&[batch(4, 10)])] {
        let Checksum { size, crc } = checksum_of(&bytes);
        fixture.set(&object_key(KEY, id(1), ObjectKind::Data(0)), bytes);
        let read = fixture.bucket.read_blocks(KEY, &segment, &[Block { size, crc, ..intact.blocks[0] }]).await;
        assert!(matches!(read, Err(RemoteError::Corrupt { .. })), "{read:?}");
    }

    let gets = fixture.count_gets();
    let huge = RemoteSegment { snapshot: Checksum { size: u32::MAX, crc: 0 }, ..segment };
    assert!(matches!(fixture.bucket.read_snapshot(KEY, &huge).await, Err(RemoteError::Corrupt { .. })));
    assert_eq!(fixture.count_gets(), gets, "an object beyond the limit was requested");
}

#[tokio::test]
async fn an_uncommitted_list_checks_itself_and_its_name() {
    let fixture = Fixture::new();
    let list = three_segments();
    let totals = fixture.bucket.write_list(KEY, &list).await.unwrap();
    let object = fixture.bucket.list_partition(KEY).await.unwrap().remove(0);
    assert_eq!(fixture.bucket.read_uncommitted_list(KEY, &object).await, Ok((list.clone(), totals)));

    let intact = fixture.get(&object.key);
    for position in 0..intact.len() {
        let mut changed = intact.to_vec();
        changed[position] ^= 1;
        for variant in [changed, intact[..position].to_vec()] {
            fixture.set(&object.key, variant);
            let read = fixture.bucket.read_uncommitted_list(KEY, &object).await;
            assert!(matches!(read, Err(RemoteError::Corrupt { .. })), "byte {position}");
        }
    }
    fixture.remove(&object.key);
    assert!(matches!(fixture.bucket.read_uncommitted_list(KEY, &object).await, Err(RemoteError::Missing(_))));

    for (key, version) in [(KEY, id(31)), ((KEY.0, PartitionIndex(4)), list.version)] {
        fixture.set(&object_key(key, version, ObjectKind::List), intact.clone());
        let copy = fixture.bucket.list_partition(key).await.unwrap().remove(0);
        assert!(matches!(fixture.bucket.read_uncommitted_list(key, &copy).await, Err(RemoteError::Corrupt { .. })));
    }
    assert!(fixture.damaged_keys().is_empty());
}

#[tokio::test]
async fn a_listing_marks_objects_that_no_upload_wrote() {
    let fixture = Fixture::new();
    fixture.set(&object_key(KEY, id(1), ObjectKind::Data(2)), "data");
    fixture.set(&format!("{}notes.txt", partition_prefix(KEY)), "notes");
    fixture.set(&object_key((KEY.0, PartitionIndex(30)), id(1), ObjectKind::List), "another partition");
    let objects = fixture.bucket.list_partition(KEY).await.unwrap();
    let listed: Vec<_> = objects.iter().map(|object| (object.name, object.size)).collect();
    assert_eq!(listed, [(Some((id(1), ObjectKind::Data(2))), 4), (None, 5)]);
}

#[tokio::test]
async fn nothing_invalid_is_written() {
    let fixture = Fixture::new();
    let intact = to_bytes(&[batch(0, 10)]);
    let mut changed = intact.to_vec();
    changed[70] ^= 1;
    for bytes in [Bytes::from(changed), intact.slice(..70), to_bytes(&[batch(0, 10), batch(1, 10)])] {
        assert!(fixture.writer().write(bytes).await.is_err());
    }

    assert!(fixture.writer().finish(Offset(0), NO_TIMESTAMP, Vec::new(), &[]).await.is_err());
    let mut short = fixture.writer();
    short.write(intact).await.unwrap();
    assert!(short.finish(Offset(3), NO_TIMESTAMP, Vec::new(), &[]).await.is_err());

    let changes: [fn(&mut SegmentList); 5] = [
        |list| list.segments.clear(),
        |list| _ = list.segments.remove(1),
        |list| list.segments[1].base = Offset(9),
        |list| list.segments[1].bytes = u64::MAX,
        |list| list.epochs.swap(0, 1),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut list = three_segments();
        change(&mut list);
        assert!(fixture.bucket.write_list(KEY, &list).await.is_err(), "change {number}");
    }
    assert!(fixture.store.objects().is_empty());
}

#[test]
fn a_list_finds_its_offsets_and_epochs() {
    let list = three_segments();
    assert_eq!(list.epochs, epochs(&[(1, 0), (2, 5), (3, 20), (5, 20), (6, 25)]));
    let cases =
        [(-1, None), (0, Some((0, 1))), (10, Some((10, 2))), (20, Some((20, 5))), (29, Some((20, 6))), (30, None)];
    for (offset, expected) in cases {
        let base = list.find(Offset(offset)).map(|segment| segment.base.0);
        let epoch = list.epoch_at(Offset(offset)).map(|epoch| epoch.0);
        assert_eq!((base, epoch), expected.unzip(), "offset {offset}");
    }
    for (epoch, expected) in [(0, Some((0, 0))), (2, Some((2, 20))), (4, Some((3, 20))), (6, None), (7, None)] {
        let end = list.epoch_end(LeaderEpoch(epoch)).map(|end| (end.epoch.0, end.end.0));
        assert_eq!(end, expected, "epoch {epoch}");
    }
}

#[test]
fn the_next_list_drops_only_what_the_start_has_passed() {
    let previous = three_segments();
    let next = |start, added| SegmentList::next(Some(&previous), id(99), LeaderEpoch(7), Offset(start), added);
    assert_eq!(next(9, None).segments, previous.segments);
    assert_eq!(next(10, None).segments, previous.segments[1..]);
    assert_eq!(next(10, None).epochs, previous.epochs[1..]);
    assert!(next(30, None).segments.is_empty());

    // Once the start has passed the remote end, the list begins again, without the epochs of the old segments.
    let added = fake_segment(40, 50);
    let added_epochs = epochs(&[(6, 40), (7, 50)]);
    let restarted = next(41, Some((added, &added_epochs[..])));
    assert_eq!(restarted.segments, [added]);
    assert_eq!(restarted.epochs, epochs(&[(6, 40)]));
    assert_eq!(SegmentList::next(Some(&restarted), id(100), LeaderEpoch(7), Offset(0), None).start, Offset(41));
}

#[tokio::test]
async fn writing_needs_the_marker_and_the_latest_claim() {
    let marker = MARKER_KEY.to_owned();
    let ours = claim_key(5, 0xab);
    let cases = [
        (vec![marker.clone(), ours.clone()], Ownership::Sole, true),
        (vec![marker.clone(), ours.clone(), conflict_key(5, 1)], Ownership::Contested, true),
        (vec![marker.clone(), ours.clone()], Ownership::Foreign, false),
        (vec![ours.clone()], Ownership::Sole, false),
        (vec![marker.clone(), claim_key(4, 1)], Ownership::Sole, false),
        (vec![marker, ours, claim_key(6, 1)], Ownership::Sole, false),
    ];
    for (keys, ownership, is_writable) in cases {
        let fixture = Fixture::new();
        keys.iter().for_each(|key| fixture.set(key, ""));
        let checked = fixture.bucket.check_writable(&RemoteStore { ownership, ..store_state() }).await;
        assert_eq!(checked.is_ok(), is_writable, "{keys:?}, {ownership:?}");
    }

    let fixture = Fixture::new();
    for key in [claim_key(10, 2), claim_key(9, 1), conflict_key(8, 3), "owner/claim-7-1".to_owned()] {
        fixture.set(&key, "");
    }
    let owner = fixture.bucket.read_owner().await.unwrap();
    let claims: Vec<(u64, u64)> = owner.claims.keys().copied().collect();
    assert_eq!((owner.has_marker, claims, owner.conflicts), (false, vec![(9, 1), (10, 2)], vec![(8, 3)]));
}

#[tokio::test]
async fn claims_are_fresh_only_shortly_before_the_clock_object() {
    let node = NodeId(1);
    let allowance = Duration::from_secs(600);
    let fixture = Fixture::new();
    fixture.bucket.write_clock(node).await.unwrap();
    let mut owner = fixture.bucket.read_owner().await.unwrap();
    assert!(!owner.has_fresh_claims(&store_state(), NodeId(2), allowance), "that node has no clock object");

    // The ages are those of the claims 3, 4 and 5, in minutes. The metadata has claim 5.
    let now = owner.clocks[&node];
    for (case, ages, is_claim_verified, expected) in [
        ("the rounds are regular", [3, 2, 1], false, true),
        ("the cluster has just been resumed", [63, 62, 61], true, false),
        ("its next claim is not verified yet", [62, 61, 0], false, false),
        ("it has written its verified claim again", [63, 62, 0], true, false),
        ("it has done so, and begun a round", [62, 0, 0], false, false),
        ("two rounds have followed an outage", [61, 1, 0], true, true),
        ("the store's clock has jumped back", [-58, -59, -60], true, false),
    ] {
        let written = ages.map(|age: i64| WallMillis(now.0 - age * 60_000));
        owner.claims = [(3, 1), (4, 1), (5, 0xab)].into_iter().zip(written).collect();
        let store = RemoteStore { is_claim_verified, ..store_state() };
        assert_eq!(owner.has_fresh_claims(&store, node, allowance), expected, "{case}");
    }
}

#[tokio::test]
async fn callers_share_the_load_of_a_list_and_a_failure_is_not_cached() {
    let fixture = Fixture::new();
    let list = three_segments();
    let log = remote_log(list.version, fixture.bucket.write_list(KEY, &list).await.unwrap());
    fixture.store.set_down(true);
    assert!(fixture.access.list(KEY, &log).await.is_err());
    assert_eq!(fixture.access.cached_list(KEY, &log), None);

    // The caller that starts the load gives up at once.
    fixture.store.set_down(false);
    assert!(fixture.access.list(KEY, &log).now_or_never().is_none());
    for loaded in join_all((0..3).map(|_| fixture.access.list(KEY, &log))).await {
        assert_eq!(*loaded.unwrap(), list);
    }
    assert!(fixture.access.cached_list(KEY, &log).is_some());
    assert!(fixture.access.list(KEY, &RemoteLog::default()).await.unwrap().segments.is_empty());
    assert_eq!(fixture.count_gets(), 2);
}

#[tokio::test]
async fn the_cache_keeps_recent_lists_within_its_limit() {
    let fixture = Fixture::new();
    let remember = |partition, version, count: i64| {
        let segments = (0..count).map(|base| fake_segment(base, base + 1)).collect();
        let list = SegmentList { version: id(version), segments, ..three_segments() };
        fixture.access.remember_list((KEY.0, PartitionIndex(partition)), Arc::new(list));
    };
    let is_cached = |partition, version| {
        let log = remote_log(id(version), RemoteSegments::default());
        fixture.access.cached_list((KEY.0, PartitionIndex(partition)), &log).is_some()
    };

    (1..=3).for_each(|version| remember(0, version, 1));
    assert_eq!([1, 2, 3].map(|version| is_cached(0, version)), [false, true, true]);

    for partition in 1..20 {
        remember(partition, 1, 100);
        assert!(is_cached(0, 3), "a list that is in use was dropped");
    }
    assert!(is_cached(19, 1) && !is_cached(1, 1));

    remember(20, 1, 10_000);
    assert!(is_cached(20, 1) && !is_cached(19, 1));
}

#[tokio::test(start_paused = true)]
async fn the_rate_limiter_follows_its_setting() {
    let rate = Arc::new(AtomicU64::new(1_000));
    let setting = Arc::clone(&rate);
    let limiter = RateLimiter::new(move || setting.load(Ordering::Relaxed));
    let started = Instant::now();
    for _ in 0..11 {
        limiter.acquire(500).await;
    }
    let elapsed = started.elapsed().as_millis();
    assert!((4_900..5_100).contains(&elapsed), "took {elapsed} ms");

    rate.store(1, Ordering::Relaxed);
    let mut waiting = Box::pin(limiter.acquire(1));
    assert!(timeout(Duration::from_secs(10), &mut waiting).await.is_err());
    rate.store(u64::MAX, Ordering::Relaxed);
    assert!(timeout(Duration::from_secs(2), waiting).await.is_ok());
}

#[test]
fn only_a_claim_of_the_metadata_itself_counts_as_its_own() {
    let claim = |number: u64| Claim { number, ..store_state().claim };
    let restarted = RemoteStore { previous_claim: Some(claim(4)), inherited_before: Some(claim(5)), ..store_state() };
    assert!(restarted.has_made_claim(5, 0xab) && restarted.has_made_claim(3, 1));
    assert!(!restarted.has_made_claim(5, 1) && !restarted.has_made_claim(6, 1));

    assert!(store_state().has_made_claim(3, 1), "an operator has confirmed the cluster");
    assert!(!RemoteStore { taken_over_at: 5, ..store_state() }.has_made_claim(3, 1));
    assert!(!RemoteStore { is_forked: true, ..store_state() }.has_made_claim(3, 1));
}

#[test]
fn a_broker_without_proof_waits_for_the_fork_marker() {
    let node = NodeId(1);
    assert!(store_state().awaits_fork_marker(node));
    let inherited_before = Some(store_state().claim);
    let verified = RemoteStore { known_brokers: [node].into(), inherited_before, ..store_state() };
    assert!(!verified.awaits_fork_marker(node));
    assert!(RemoteStore { is_claim_verified: false, ..verified }.awaits_fork_marker(node));
}
