//! Tests the cache against a store whose requests take 50 ms of the paused clock.

use std::future::pending;
use std::io;
use std::ops::Range;

use bytes::Bytes;

use super::*;
use crate::base::clock::WallMillis;
use crate::base::executor::BoxFuture;
use crate::base::ids::{LeaderEpoch, MetadataIndex, PartitionIndex, ProducerId, TopicId};
use crate::base::object_store::tests::MemoryStore;
use crate::base::object_store::{ObjectInfo, ObjectStore};
use crate::log::{EpochStart, ReadRequest};
use crate::partition::tiering::chunk::tests::encode;
use crate::partition::tiering::lookup::find_candidate;
use crate::partition::tiering::read::{RemoteRecords, read_sequentially};
use crate::remote::SegmentWriter;

const MIB: u64 = 1 << 20;

/// An aborted transaction that overlaps every segment, and whose marker is in the local log.
const ABORTED: AbortedTransaction =
    AbortedTransaction { producer: ProducerId(1), first: Offset(0), last: Offset(9_999), last_stable: Offset(0) };

async fn pass(milliseconds: u64) {
    timeout(Duration::from_millis(milliseconds), pending::<()>()).await.unwrap_err();
}

struct SlowStore(MemoryStore);

impl ObjectStore for SlowStore {
    fn put<'a>(&'a self, key: &'a str, data: Bytes) -> BoxFuture<'a, io::Result<()>> {
        self.0.put(key, data)
    }

    fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> BoxFuture<'a, io::Result<Bytes>> {
        Box::pin(async move {
            pass(50).await;
            self.0.get(key, range).await
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, limit: usize) -> BoxFuture<'a, io::Result<Vec<ObjectInfo>>> {
        self.0.list(prefix, limit)
    }

    fn list_directories<'a>(&'a self, prefix: &'a str, limit: usize) -> BoxFuture<'a, io::Result<Vec<String>>> {
        self.0.list_directories(prefix, limit)
    }

    fn delete<'a>(&'a self, keys: &'a [String]) -> BoxFuture<'a, io::Result<()>> {
        self.0.delete(keys)
    }
}

struct Fixture {
    store: MemoryStore,
    cache: Arc<RemoteCache>,
    capacity: u64,
}

impl Fixture {
    fn new(capacity: u64) -> Self {
        let store = MemoryStore::default();
        let access = RemoteAccess::for_tests(Arc::new(SlowStore(store.clone())));
        Self { store, cache: Arc::new(RemoteCache::new(Arc::new(access), capacity)), capacity }
    }

    /// Uploads a partition whose batches have one record each.
    async fn upload(&self, index: i32, segments: i64, batches_per_segment: i64, value_bytes: usize) -> RemoteRange {
        let key = (TopicId::default(), PartitionIndex(index));
        let bucket = self.cache.access.bucket().unwrap();
        let epoch = LeaderEpoch(0);
        let mut list: Option<SegmentList> = None;
        for number in 0..segments {
            let id = UploadId { index: MetadataIndex(1), nonce: number.unsigned_abs() };
            let base = Offset(number * batches_per_segment);
            let end = base.plus(batches_per_segment);
            let mut writer = SegmentWriter::new(&bucket, key, id, base);
            writer.write(encode(base.0..end.0, value_bytes)).await.unwrap();
            let segment = writer.finish(end, WallMillis(0), vec![ABORTED], &[]).await.unwrap();
            let epochs = [EpochStart { epoch, start: base }];
            list = Some(SegmentList::next(list.as_ref(), id, epoch, Offset(0), Some((segment, &epochs[..]))));
        }
        let list = list.unwrap();
        let totals = bucket.write_list(key, &list).await.unwrap();
        let log = RemoteLog { version: Some(list.version), segments: Some(totals), ..Default::default() };
        RemoteRange { source: (key, epoch), log, local_start: totals.end }
    }

    /// Reads once, like a consumer that repeats its fetch until it gets records or an error.
    async fn read(&self, range: &RemoteRange, from: Offset, owner: &Owner) -> Result<RemoteRecords, PartitionError> {
        let request = ReadRequest { from, until: range.local_start, max_bytes: MIB as usize, at_least_one: true };
        loop {
            let lookup = wait_for_lookup(|watch| {
                assert!(self.cache.usage().0 <= self.capacity, "the cache should stay within its size");
                read_sequentially(&self.cache, range, &request, Requester { owner, watch: Some(watch) })
            });
            match lookup.await {
                Err(PartitionError::RemotePending) => {}
                result => return result,
            }
        }
    }

    /// Reads a whole partition, and checks its contents.
    async fn consume(&self, range: &RemoteRange, value_bytes: usize, owner: &Owner) {
        let mut from = Offset(0);
        while from < range.local_start {
            let (slice, aborted) = self.read(range, from, owner).await.unwrap();
            assert!(slice.parts == [encode(from.0..slice.next.0, value_bytes)], "wrong records at offset {from}");
            assert_eq!(aborted, [ABORTED]);
            from = slice.next;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_consumer_gets_its_first_record_early_and_the_rest_from_overlapping_requests() {
    let fixture = Fixture::new(256 * MIB);
    let owner = Owner::CLUSTER;
    let range = fixture.upload(0, 4, 64, 250_000).await;

    let started = Instant::now();
    fixture.read(&range, Offset(0), &owner).await.unwrap();
    assert!(started.elapsed() < Duration::from_millis(200), "the first record took {:?}", started.elapsed());

    // One request after another would take more than three seconds.
    fixture.consume(&range, 250_000, &owner).await;
    assert!(started.elapsed() < Duration::from_secs(1), "64 blocks took {:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn two_hundred_partitions_advance_in_a_small_cache() {
    let fixture = Fixture::new(MIB);
    let owner = Owner::new("User:ada");
    let mut ranges = Vec::new();
    for index in 0..200 {
        ranges.push(fixture.upload(index, 2, 2, 20_000).await);
    }
    let consumers = join_all(ranges.iter().map(|range| fixture.consume(range, 20_000, &owner)));
    timeout(Duration::from_secs(60), consumers).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_principal_that_floods_the_cache_does_not_stop_another() {
    let fixture = Fixture::new(MIB);
    let eve = Owner::new("User:eve");
    for index in 0..100 {
        let range = fixture.upload(index, 1, 1, 10_000).await;
        let found = fixture.cache.find_chunk(&range, Offset(0), Requester { owner: &eve, watch: None });
        assert_eq!(found.err(), Some(PartitionError::RemotePending));
    }
    pass(2_000).await;
    assert!(fixture.cache.usage().0 > MIB * 3 / 4, "the flood should have filled most of the cache");

    let range = fixture.upload(100, 3, 1, 10_000).await;
    let bob = Owner::new("User:bob");
    timeout(Duration::from_secs(1), fixture.consume(&range, 10_000, &bob)).await.unwrap();

    // No lookup has been repeated for the rest of the flood, so its tasks end.
    pass(15_000).await;
    assert!(fixture.cache.tasks.lock().count_by_owner.is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_outage_damage_and_a_gap_are_errors_until_they_end() {
    let fixture = Fixture::new(MIB);
    let owner = Owner::CLUSTER;
    let range = fixture.upload(0, 2, 5, 10).await;
    let unavailable = Some(PartitionError::RemoteUnavailable);

    fixture.store.set_down(true);
    assert_eq!(fixture.read(&range, Offset(0), &owner).await.err(), unavailable);
    fixture.store.set_down(false);

    let last_object = fixture.store.objects().keys().rfind(|key| key.ends_with(".log")).cloned().unwrap();
    let intact = fixture.store.objects()[&last_object].clone();
    fixture.store.objects().insert(last_object.clone(), vec![0; intact.len()].into());
    pass(3_000).await;
    assert_eq!(fixture.read(&range, Offset(0), &owner).await.unwrap().0.next, Offset(5));
    assert_eq!(fixture.read(&range, Offset(5), &owner).await.err(), unavailable);

    fixture.store.objects().insert(last_object, intact);
    pass(3_000).await;
    fixture.consume(&range, 10, &owner).await;

    let with_gap = RemoteRange { local_start: Offset(20), ..range };
    assert_eq!(fixture.read(&with_gap, Offset(10), &owner).await.err(), unavailable);
}

#[tokio::test(start_paused = true)]
async fn a_search_by_time_reads_only_the_block_that_can_match() {
    let fixture = Fixture::new(MIB);
    let owner = Owner::CLUSTER;
    let range = fixture.upload(0, 3, 5, 10).await;
    for (target, expected) in [(12, Some(Offset(12))), (15, None)] {
        let mut from = Offset(0);
        let found = wait_for_lookup(|watch| {
            let requester = Requester { owner: &owner, watch: Some(watch) };
            find_candidate(&fixture.cache, &range, &mut from, WallMillis(target), requester)
        });
        assert_eq!(found.await.unwrap().map(|batch| batch.header().base_offset), expected);
    }
    let (_, _, misses) = fixture.cache.usage();
    assert_eq!(misses, 1);
}
