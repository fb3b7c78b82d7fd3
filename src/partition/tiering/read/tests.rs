//! Tests the readers of a leader whose first records are only in the store.

use std::path::Path;
use std::sync::Arc;

use crate::base::clock::WallMillis;
use crate::base::ids::{
    BrokerEpoch, LeaderEpoch, MetadataIndex, NodeId, Offset, PartitionEpoch, PartitionIndex, ProducerId, TopicId, Uuid,
};
use crate::base::object_store::tests::MemoryStore;
use crate::base::tests::inert_world::inert_world;
use crate::base::tests::memory_disk::MemoryDisk;
use crate::config;
use crate::log::{EpochStart, Log, LogEpochEnd, Manifest};
use crate::metadata::Image;
use crate::metadata::remote::{RemoteLog, UploadId};
use crate::partition::tiering::cache::wait_for_lookup;
use crate::partition::tiering::chunk::tests::encode;
use crate::partition::{
    BrokerContext, FetchResult, FetchSpec, Isolation, Partition, PartitionError, ProducerLoader, TargetRole,
    TopicSettings, Watch, WatchQueue,
};
use crate::record::{AbortedTransaction, BatchBuilder};
use crate::remote::{RemoteAccess, SegmentList, SegmentWriter};
use crate::replication_rules::isr::{BrokerStatus, ReplicaInfo};
use crate::replication_rules::leader::LeaderAssignment;

const TOPIC: TopicId = TopicId(Uuid([1; 16]));
const INDEX: PartitionIndex = PartitionIndex(0);
const ME: NodeId = NodeId(1);
const START: Offset = Offset(1);
const LOCAL_START: Offset = Offset(4);

/// A transaction that begins below the start, and whose marker is in the local log.
const ABORTED: AbortedTransaction =
    AbortedTransaction { producer: ProducerId(1), first: Offset(0), last: Offset(5), last_stable: Offset(0) };

/// Uploads the offsets 0 and 1 in epoch 1, and the offsets 2 and 3 in epoch 2.
async fn upload(access: &RemoteAccess) -> RemoteLog {
    let bucket = access.bucket().unwrap();
    let id = UploadId { index: MetadataIndex(1), nonce: 1 };
    let mut writer = SegmentWriter::new(&bucket, (TOPIC, INDEX), id, Offset(0));
    writer.write(encode(0..LOCAL_START.0, 10)).await.unwrap();
    let segment = writer.finish(LOCAL_START, WallMillis(0), vec![ABORTED], &[]).await.unwrap();

    let epochs = [(1, 0), (2, 2)].map(|(epoch, start)| EpochStart { epoch: LeaderEpoch(epoch), start: Offset(start) });
    let list = SegmentList::next(None, id, LeaderEpoch(2), Offset(0), Some((segment, &epochs[..])));
    let segments = bucket.write_list((TOPIC, INDEX), &list).await.unwrap();
    RemoteLog { start: START, version: Some(id), segments: Some(segments), ..RemoteLog::default() }
}

/// Returns a leader that has the offsets 4 and 5 on its disk, in epoch 3.
async fn start_leader(store: &MemoryStore) -> Arc<Partition> {
    let access = RemoteAccess::for_tests(Arc::new(store.clone()));
    let remote = Box::pin(upload(&access)).await;
    let context = Arc::new(BrokerContext::new(ME, inert_world()).with_remote(Some(access)));

    let (node, _) = config::load(None, [], &[]);
    let settings = TopicSettings::resolve(TOPIC, &Image::default(), ME, &node);
    let disk = Arc::new(MemoryDisk::default());
    let manifest = Manifest::unknown(TOPIC, INDEX);
    let mut log = Log::create(disk, Path::new("/log/topic-0"), &manifest, settings.log, WallMillis(0)).unwrap();
    for offset in 0..6 {
        let mut batch = BatchBuilder::new().record(WallMillis(0), None, None, &[]).build();
        batch.assign(Offset(offset), LeaderEpoch(3));
        log.append_as_follower(&[batch], WallMillis(0)).unwrap();
    }
    log.advance_log_start(LOCAL_START).unwrap();

    let producers = ProducerLoader::new(context.moment()).producers;
    let partition = Partition::new(context, (TOPIC, Arc::from("topic"), INDEX), log, producers, Offset(6), settings);
    let status = BrokerStatus { broker_epoch: BrokerEpoch(1), active: true, disk_full: false };
    let assignment = LeaderAssignment {
        leader_epoch: LeaderEpoch(5),
        partition_epoch: PartitionEpoch(0),
        unclean_epoch: None,
        replicas: [ReplicaInfo { id: ME, in_isr: true, adding: false, status }].into(),
        awaits_flush: false,
    };
    partition.apply_role(&TargetRole::Lead(assignment)).unwrap();
    partition.lock().remote = Some(remote);
    partition
}

/// Fetches twice, with a wait for the watch in between. The first fetch must miss the cache.
async fn fetch_after_miss(
    partition: &Partition,
    offset: i64,
    last_fetched_epoch: Option<LeaderEpoch>,
) -> Result<FetchResult, PartitionError> {
    let spec = FetchSpec {
        offset: Offset(offset),
        max_bytes: 1 << 20,
        at_least_one: true,
        leader_epoch: None,
        last_fetched_epoch,
        isolation: Isolation::ReadCommitted,
    };
    let changes = Arc::new(WatchQueue::default());
    let watch = Watch::new(0, &changes);
    let missed = partition.fetch(&spec, Some(&watch))?;
    assert_eq!((missed.records.size(), missed.loaded().1, missed.log_start), (0, spec.offset, START));

    changes.wait().await;
    partition.fetch(&spec, Some(&watch))
}

#[tokio::test(start_paused = true)]
async fn a_fetch_that_misses_is_woken_and_gets_the_records_with_their_aborted_transactions() {
    let partition = Box::pin(start_leader(&MemoryStore::default())).await;
    let fetched = fetch_after_miss(&partition, 2, None).await.unwrap();
    assert_eq!(fetched.loaded().0, [encode(2..4, 10)]);
    assert_eq!(fetched.aborted, [ABORTED]);

    // The cached block has the offset 0 too, but it is below the start.
    assert_eq!(fetch_after_miss(&partition, 0, None).await.err(), Some(PartitionError::OffsetOutOfRange));
}

#[tokio::test(start_paused = true)]
async fn a_consumer_that_has_diverged_in_a_remote_epoch_gets_no_local_records() {
    let partition = Box::pin(start_leader(&MemoryStore::default())).await;
    let fetched = fetch_after_miss(&partition, 5, Some(LeaderEpoch(1))).await.unwrap();
    assert_eq!(fetched.diverging, Some(LogEpochEnd { epoch: LeaderEpoch(1), end: Offset(2) }));
    assert_eq!(fetched.records.size(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_reader_at_the_end_stays_due_for_as_long_as_it_needs_the_segment_list() {
    let partition = Box::pin(start_leader(&MemoryStore::default())).await;
    for (offset, epoch, expected) in [(6, 3, true), (6, 1, false), (2, 2, false)] {
        let spec = FetchSpec {
            offset: Offset(offset),
            max_bytes: 1 << 20,
            at_least_one: true,
            leader_epoch: None,
            last_fetched_epoch: Some(LeaderEpoch(epoch)),
            isolation: Isolation::ReadCommitted,
        };
        let fetched = partition.fetch(&spec, None).unwrap();
        assert_eq!((fetched.records.size(), fetched.diverging), (0, None));
        assert_eq!(fetched.can_rely_on_watch(), expected, "offset {offset} after epoch {epoch}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_is_a_storage_error_only_for_those_who_need_the_store() {
    let store = MemoryStore::default();
    let partition = Box::pin(start_leader(&store)).await;
    store.set_down(true);
    assert_eq!(fetch_after_miss(&partition, 2, None).await.err(), Some(PartitionError::RemoteUnavailable));
    assert_eq!(partition.earliest_offset().unwrap().0, START);
    let last_remote_epoch = LogEpochEnd { epoch: LeaderEpoch(2), end: LOCAL_START };
    assert_eq!(partition.epoch_end(None, LeaderEpoch(2)), Ok(Some(last_remote_epoch)));

    // A mirror would take a missing header for a deleted batch, and would copy on without comparing it.
    let header = wait_for_lookup(|_| partition.read_header(Offset(3))).await;
    assert_eq!(header.err(), Some(PartitionError::RemoteUnavailable));
}

#[tokio::test(start_paused = true)]
async fn a_mirror_finds_its_last_batch_in_the_store() {
    let partition = Box::pin(start_leader(&MemoryStore::default())).await;
    let header = wait_for_lookup(|_| partition.read_header(Offset(3))).await.unwrap();
    assert_eq!(header.map(|header| header.base_offset), Some(Offset(3)));
}
