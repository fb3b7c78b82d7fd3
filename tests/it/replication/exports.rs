//! Tests that a leader uploads exactly what its log has, or nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use dohle::base::clock::WallMillis;
use dohle::base::disk::OpenMode;
use dohle::base::executor::BoxFuture;
use dohle::base::ids::{LeaderEpoch, MetadataIndex, Offset, ProducerEpoch, ProducerId};
use dohle::base::object_store::{ObjectInfo, ObjectStore};
use dohle::base::sync::Mutex;
use dohle::config::ResolvedConfig;
use dohle::log::EpochStart;
use dohle::metadata::remote::{Claim, Ownership, RemoteRecord, RemoteStore, UploadId};
use dohle::metadata::{Image, MetadataRecord};
use dohle::partition::{ExportError, Partition, PartitionEffect, SegmentExport, TargetRole};
use dohle::record::{BatchBuilder, TransactionMarker};
use dohle::remote::{RemoteAccess, RemoteSegment};
use dohle::replication_rules::leader::Acks;
use futures_util::FutureExt;
use tokio::sync::watch;

use super::cluster::{batch, block_on};
use super::log_moves::move_log;
use super::node::{
    ME, NAME, Node, PARTITION, Setup, TOPIC, image_of, led_by_first, new_machine, sole_leader, with_records,
};

const PRODUCER: ProducerId = ProducerId(1);
const PRODUCER_EPOCH: ProducerEpoch = ProducerEpoch(0);

/// The number of batches of a megabyte that need two data objects.
const LARGE_BATCHES: usize = 19;

/// A store that can act in the middle of an upload.
#[derive(Default)]
struct TestStore {
    objects: Mutex<BTreeMap<String, Bytes>>,
    on_next_put: Mutex<Option<Box<dyn FnOnce() + Send>>>,
}

impl ObjectStore for TestStore {
    fn put<'a>(&'a self, key: &'a str, data: Bytes) -> BoxFuture<'a, io::Result<()>> {
        if let Some(action) = self.on_next_put.lock().take() {
            action();
        }
        self.objects.lock().insert(key.to_owned(), data);
        Box::pin(ready(Ok(())))
    }

    fn get<'a>(&'a self, key: &'a str, range: Range<u64>) -> BoxFuture<'a, io::Result<Bytes>> {
        let data = self.objects.lock()[key].clone();
        Box::pin(ready(Ok(data.slice(range.start as usize..data.len().min(range.end as usize)))))
    }

    fn list<'a>(&'a self, _prefix: &'a str, _limit: usize) -> BoxFuture<'a, io::Result<Vec<ObjectInfo>>> {
        unreachable!("an export should list nothing")
    }

    fn list_directories<'a>(&'a self, _prefix: &'a str, _limit: usize) -> BoxFuture<'a, io::Result<Vec<String>>> {
        unreachable!("an export should list nothing")
    }

    fn delete<'a>(&'a self, _keys: &'a [String]) -> BoxFuture<'a, io::Result<()>> {
        unreachable!("an export should delete nothing")
    }
}

/// The only replica of a partition, which leads in epoch 0.
struct Leader {
    node: Node,
    partition: Arc<Partition>,
    store: Arc<TestStore>,
    access: RemoteAccess,
}

impl Leader {
    fn start() -> Self {
        let world = new_machine(1).boot_process();
        let executor = Arc::clone(&world.executor);
        let node = Setup::new("/", &["a", "b"]).start(world, &image_of(TOPIC, NAME, led_by_first(&[ME], 0)));

        let state = RemoteStore {
            directory: "cluster".into(),
            claim: Claim { number: 1, token: 1, index: MetadataIndex(1) },
            previous_claim: None,
            keeper: ME,
            is_claim_verified: true,
            verified_index: MetadataIndex(0),
            ownership: Ownership::Sole,
            readers: BTreeSet::new(),
            known_brokers: BTreeSet::new(),
            inherited_before: None,
            taken_over_at: 0,
            accepted_before: 0,
            is_forked: false,
        };
        let image = with_records(&Image::default(), &[MetadataRecord::Remote(RemoteRecord::StoreSet(Arc::new(state)))]);
        let (_, images) = watch::channel(Arc::new(image));
        let store = Arc::new(TestStore::default());
        let shared: Arc<dyn ObjectStore> = store.clone();
        let access = RemoteAccess::new(executor, ("file:///store", shared), images, (ME, &ResolvedConfig::default()));
        Self { partition: node.replica(TOPIC), node, store, access }
    }

    fn append(&self, count: usize, records: usize, bytes: usize) {
        let batch = batch(0, records, bytes);
        (0..count).for_each(|_| drop(self.partition.produce(vec![batch.clone()], Acks::Leader).unwrap()));
    }

    /// Closes the active segment, by appending one record that does not fit in it.
    fn roll(&self) {
        let usual = self.partition.settings();
        let mut small = usual;
        small.log.segment_bytes = 1;
        self.partition.configure(small, &sole_leader(0)).unwrap();
        self.append(1, 1, 10);
        self.partition.configure(usual, &sole_leader(0)).unwrap();
    }

    fn begin_transaction(&self) {
        let partition = &self.partition;
        partition.mark_verified(partition.begin_verification(PRODUCER, PRODUCER_EPOCH, None).unwrap());
        let builder = BatchBuilder::transactional(PRODUCER, PRODUCER_EPOCH, 0);
        drop(partition.produce(vec![builder.record(WallMillis(1), None, None, &[]).build()], Acks::Leader).unwrap());
    }

    fn abort_transaction(&self) {
        let abort = TransactionMarker {
            producer: PRODUCER,
            epoch: PRODUCER_EPOCH,
            coordinator_epoch: 0,
            is_commit: false,
            version: 1,
        };
        self.partition.append_marker(&abort).unwrap();
    }

    fn begin(&self, from: i64) -> Option<SegmentExport> {
        self.partition.begin_export(LeaderEpoch(0), Offset(from)).unwrap()
    }

    /// Uploads a segment. The end of the segment makes its id unique.
    fn upload(&self, export: Option<SegmentExport>) -> Result<(RemoteSegment, Vec<EpochStart>), ExportError> {
        let export = export.expect("the segment should be ready");
        let id = UploadId { index: MetadataIndex(export.end().0.unsigned_abs()), nonce: 1 };
        block_on(Box::pin(export.upload(&self.access, id)))
    }

    fn path(&self, base: i64, extension: &str) -> PathBuf {
        self.partition.dir().join(format!("{base:020}.{extension}"))
    }

    fn read_segment(&self, base: i64) -> Vec<u8> {
        self.node.context.world.disk.read(&self.path(base, "log")).unwrap().unwrap()
    }

    /// Returns the contents of all data objects, in order.
    fn uploaded_records(&self) -> Vec<u8> {
        let objects = self.store.objects.lock();
        let data = objects.iter().filter(|(key, _)| key.ends_with(".log")).map(|(_, data)| &data[..]);
        data.collect::<Vec<_>>().concat()
    }

    fn has_reported_damage(&self) -> bool {
        let effects = self.node.context.effects.next().now_or_never().unwrap_or_default();
        effects.iter().any(|effect| matches!(effect, PartitionEffect::Damaged(_)))
    }
}

#[test]
fn an_upload_begins_with_the_batch_that_holds_the_start() {
    let leader = Leader::start();
    leader.append(3, 4, 10);
    assert!(leader.begin(0).is_none(), "the segment is still active");
    leader.roll();
    leader.partition.delete_before(Some(Offset(6))).unwrap();
    assert!(leader.partition.begin_export(LeaderEpoch(0), Offset(5)).is_err());
    assert!(leader.partition.begin_export(LeaderEpoch(1), Offset(6)).is_err());

    let (segment, epochs) = leader.upload(leader.begin(6)).unwrap();
    assert_eq!((segment.base, segment.end), (Offset(4), Offset(12)));
    assert_eq!(epochs, [EpochStart { epoch: LeaderEpoch(0), start: Offset(4) }]);
    let local = leader.read_segment(0);
    assert_eq!(leader.uploaded_records(), &local[local.len() / 3..]);
}

#[test]
fn an_upload_waits_for_transactions_and_needs_no_local_snapshot() {
    for has_snapshots in [true, false] {
        // The transaction has the offsets 0 and 3, and the segments begin at 0, 1 and 2.
        let leader = Leader::start();
        leader.begin_transaction();
        leader.roll();
        leader.roll();
        assert!(leader.begin(0).is_none(), "the transaction is still open");
        leader.abort_transaction();

        if !has_snapshots {
            for base in [1, 2] {
                leader.node.context.world.disk.remove_file(&leader.path(base, "snapshot")).unwrap();
            }
        }
        let bucket = leader.access.bucket().unwrap();
        for from in [0, 1] {
            let (segment, _) = leader.upload(leader.begin(from)).unwrap();
            assert_eq!((segment.base.0, segment.end.0), (from, from + 1));
            let summary = block_on(bucket.read_summary((TOPIC, PARTITION), &segment)).unwrap();
            let aborted: Vec<_> = summary.aborted.iter().map(|it| (it.producer, it.first.0, it.last.0)).collect();
            assert_eq!(aborted, [(PRODUCER, 0, 3)]);
            let producers = block_on(bucket.read_snapshot((TOPIC, PARTITION), &segment)).unwrap();
            let last = producers.last().map(|it| (it.id, it.last_sequence, it.last_offset, it.txn_start));
            assert_eq!(last, Some((PRODUCER, 0, Offset(0), None)), "from {from}, snapshots: {has_snapshots}");
        }
    }
}

#[test]
fn a_corrupt_batch_is_reported_before_anything_is_uploaded() {
    let leader = Leader::start();
    leader.append(LARGE_BATCHES, 1, 1_000_000);
    leader.roll();
    let file = leader.node.context.world.disk.open(&leader.path(0, "log"), OpenMode::Write).unwrap();
    file.write_at(&[IoSlice::new(b"damage")], file.len().unwrap() - 100).unwrap();

    assert!(matches!(leader.upload(leader.begin(0)), Err(ExportError::Local(_))));
    assert!(leader.has_reported_damage());
    assert!(leader.store.objects.lock().is_empty());
    assert!(leader.partition.begin_export(LeaderEpoch(0), Offset(0)).is_err());
}

#[test]
fn a_damaged_leader_epoch_is_reported_although_no_checksum_covers_it() {
    const LEADER_EPOCH_POSITION: u64 = 12;
    let leader = Leader::start();
    leader.append(3, 1, 10);
    leader.roll();
    let file = leader.node.context.world.disk.open(&leader.path(0, "log"), OpenMode::Write).unwrap();
    let last_batch = file.len().unwrap() / 3 * 2;
    file.write_at(&[IoSlice::new(&7_i32.to_be_bytes())], last_batch + LEADER_EPOCH_POSITION).unwrap();

    assert!(matches!(leader.upload(leader.begin(0)), Err(ExportError::Local(_))));
    assert!(leader.has_reported_damage());
    assert!(leader.store.objects.lock().is_empty());
}

#[test]
fn a_damaged_transaction_index_is_reported_even_if_the_marker_is_in_a_later_segment() {
    // The entry's producer id, first offset and marker offset end at these positions.
    for position in [9, 17, 25] {
        // The transaction has the offsets 0 and 3. Its marker is much newer than the records, so it begins a segment.
        let leader = Leader::start();
        leader.begin_transaction();
        leader.roll();
        leader.roll();
        leader.abort_transaction();
        leader.roll();
        let file = leader.node.context.world.disk.open(&leader.path(3, "txnindex"), OpenMode::Write).unwrap();
        file.write_at(&[IoSlice::new(&[2])], position).unwrap();

        assert!(matches!(leader.upload(leader.begin(0)), Err(ExportError::Local(_))), "position {position}");
        assert!(leader.has_reported_damage());
        assert!(leader.store.objects.lock().is_empty());
    }
}

#[test]
fn an_upload_survives_appends_but_not_the_loss_of_leadership() {
    let leader = Leader::start();
    leader.append(LARGE_BATCHES, 1, 1_000_000);
    leader.roll();

    let partition = Arc::clone(&leader.partition);
    let append = move || drop(partition.produce(vec![batch(0, 1, 10)], Acks::Leader).unwrap());
    *leader.store.on_next_put.lock() = Some(Box::new(append));
    let (segment, _) = leader.upload(leader.begin(0)).unwrap();
    assert_eq!(segment.data_objects, 2);
    assert!(leader.uploaded_records() == leader.read_segment(0), "the data objects differ from the segment");

    leader.store.objects.lock().clear();
    let partition = Arc::clone(&leader.partition);
    *leader.store.on_next_put.lock() = Some(Box::new(move || partition.apply_role(&TargetRole::Wait).unwrap()));
    assert_eq!(leader.upload(leader.begin(0)), Err(ExportError::Outdated));
    assert_eq!(leader.store.objects.lock().len(), 1);
}

#[test]
fn a_change_of_the_log_ends_an_upload_and_is_no_damage() {
    let start_export = || {
        let leader = Leader::start();
        leader.append(3, 1, 10);
        leader.roll();
        let export = leader.begin(0);
        (leader, export)
    };
    let check_outdated = |leader: &Leader, export| {
        assert_eq!(leader.upload(export), Err(ExportError::Outdated));
        assert!(!leader.has_reported_damage());
        assert!(leader.store.objects.lock().is_empty());
    };

    let (leader, export) = start_export();
    leader.partition.apply_role(&sole_leader(1)).unwrap();
    check_outdated(&leader, export);

    let (leader, export) = start_export();
    leader.partition.delete_before(Some(Offset(3))).unwrap();
    leader.partition.remove_segments(Offset(3)).unwrap().0.run().unwrap();
    check_outdated(&leader, export);

    let (leader, export) = start_export();
    move_log(&leader.node, &leader.partition, || {}).unwrap();
    check_outdated(&leader, export);
    leader.upload(leader.begin(0)).unwrap();
    assert_eq!(leader.uploaded_records(), leader.read_segment(0));
}
