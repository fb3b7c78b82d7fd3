//! Tests restarts on a real log, whose disk crashes and loses power.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use crate::base::clock::WallMillis;
use crate::base::disk::Disk;
use crate::base::ids::{
    BrokerEpoch, LeaderEpoch, LogEnd, MetadataIndex, NodeId, Offset, PartitionEpoch, PartitionIndex, ProducerEpoch,
    ProducerId, TopicId, Uuid,
};
use crate::base::object_store::tests::MemoryStore;
use crate::base::rng::Rng;
use crate::base::tests::inert_world::inert_world;
use crate::base::tests::memory_disk::MemoryDisk;
use crate::config;
use crate::log::{EpochStart, LastShutdown, Log, Manifest, ProducerEntry, RecoveryParams, TxnIndexCount};
use crate::metadata::Image;
use crate::metadata::remote::{RemoteLog, RemoteSegments, UploadId};
use crate::partition::tiering::outcome::find_outcome;
use crate::partition::{
    AckSink, BrokerContext, Partition, PartitionError, ProducerLoader, RestartStep, SendQueue, StartState, TargetRole,
    TopicSettings,
};
use crate::record::{AbortedTransaction, Batch, BatchBuilder, EndTxnMarker, TxnOutcome};
use crate::remote::{RemoteAccess, SegmentList, SegmentWriter};
use crate::replication_rules::StreamId;
use crate::replication_rules::effect::{Ack, FollowerId, OpenRequest, OpenResponse};
use crate::replication_rules::follower::{DataHeader, Leadership, Watermarks};
use crate::replication_rules::isr::{BrokerStatus, ReplicaInfo};
use crate::replication_rules::leader::{Acks, LeaderAssignment};
use crate::replication_rules::producers::UnendedTransaction;

const TOPIC: TopicId = TopicId(Uuid([1; 16]));
const INDEX: PartitionIndex = PartitionIndex(0);
const DIR: &str = "/log/topic-0";
const ME: NodeId = NodeId(1);
const OTHER: NodeId = NodeId(2);
const PRODUCER: ProducerId = ProducerId(7);
const STREAM: StreamId = StreamId(1);

/// The end of the remote log, and the leader epoch of its last record.
const REMOTE_END: Offset = Offset(4);
const REMOTE_EPOCH: LeaderEpoch = LeaderEpoch(3);
/// The leader epoch of the records that follow the remote log.
const TAIL_EPOCH: LeaderEpoch = LeaderEpoch(4);
/// The current leader epoch.
const EPOCH: LeaderEpoch = LeaderEpoch(5);

struct NoAcks;

impl AckSink for NoAcks {
    fn acknowledge(&self, _: &Ack) {}
}

/// A replica, and what survives its process.
struct Replica {
    disk: MemoryDisk,
    partition: Arc<Partition>,
    checkpointed_start: Offset,
}

impl Replica {
    fn new() -> Self {
        let disk = MemoryDisk::default();
        let manifest = Manifest::unknown(TOPIC, INDEX);
        let log = Log::create(Arc::new(disk.clone()), Path::new(DIR), &manifest, settings().log, WallMillis(0));
        let context = context();
        let loader = ProducerLoader::new(context.moment());
        Self { disk, partition: host(context, log.unwrap(), loader), checkpointed_start: Offset(0) }
    }

    /// Returns a follower that has copied `batches` in the leader epoch `epoch`.
    fn with_records(epoch: LeaderEpoch, mut batches: Vec<Batch>) -> Self {
        let replica = Self::new();
        for (offset, batch) in (0..).zip(&mut batches) {
            batch.assign(Offset(offset), epoch);
        }
        replica.follow();
        replica.open().unwrap();
        replica.accept(Offset(0));
        let header = DataHeader::new(STREAM, EPOCH, Offset(0));
        let marks = Watermarks::new(Offset(0), Offset(0));
        replica.partition.on_data(&header, marks, &batches).unwrap();
        replica.partition.flush(|_| {}).unwrap();
        replica
    }

    /// Recovers the log after a crash, and follows.
    fn recover(&mut self) {
        self.recover_from(LastShutdown::MissedSync, Offset(0));
    }

    fn recover_from(&mut self, shutdown: LastShutdown, recovery_point: Offset) {
        self.disk.crash_at(None, false);
        let context = context();
        let mut loader = ProducerLoader::new(context.moment());
        let params = RecoveryParams {
            shutdown,
            recovery_point,
            log_start: self.checkpointed_start,
            txn_indexes: TxnIndexCount::default(),
        };
        let disk = Arc::new(self.disk.clone());
        let opened = Log::open(disk, Path::new(DIR), settings().log, params, &mut loader, WallMillis(0));
        self.partition = host(context, opened.unwrap().log, loader);
        self.follow();
    }

    fn lead(&self) {
        let status = BrokerStatus { broker_epoch: BrokerEpoch(1), active: true, disk_full: false };
        let assignment = LeaderAssignment {
            leader_epoch: EPOCH,
            partition_epoch: PartitionEpoch(0),
            unclean_epoch: Some(EPOCH),
            replicas: [ME, OTHER].map(|id| ReplicaInfo { id, in_isr: id == ME, adding: false, status }).into(),
            awaits_flush: false,
        };
        self.partition.apply_role(&TargetRole::Lead(assignment)).unwrap();
    }

    fn follow(&self) {
        let leadership = Leadership {
            leader: OTHER,
            leader_epoch: EPOCH,
            unclean_epoch: None,
            is_being_added: false,
            is_in_isr: false,
        };
        self.partition.apply_role(&TargetRole::Follow(leadership)).unwrap();
    }

    fn open(&self) -> Option<OpenRequest> {
        self.partition.open(STREAM, Arc::new(NoAcks))
    }

    fn accept(&self, log_start: Offset) {
        self.partition.on_opened(STREAM, OpenResponse::ok(log_start, log_start), Vec::new());
    }

    /// Returns this replica's response to a follower whose empty log is at the remote end.
    fn respond(&self, remote_end: Offset) -> OpenResponse {
        let open = OpenRequest {
            stream: STREAM,
            leader_epoch: EPOCH,
            log_start: REMOTE_END,
            log_end: REMOTE_END,
            last_epoch: None,
            is_start_in_doubt: false,
            is_rebuilding: false,
            remote_end,
            needs_comparison: false,
        };
        let from = FollowerId { id: OTHER, broker_epoch: BrokerEpoch(1) };
        self.partition.on_open(from, &open, &Arc::new(SendQueue::default())).0
    }

    fn reset(&mut self, at: Offset) -> Result<(), PartitionError> {
        let start = &mut self.checkpointed_start;
        self.partition.reset_log(at, EPOCH, || {
            *start = at;
            Ok(())
        })
    }

    /// Performs a restart as the broker does, and returns its steps.
    fn restart(&mut self) -> Result<Vec<RestartStep>, PartitionError> {
        let mut steps = Vec::new();
        while let Some(work) = self.partition.next_restart_work() {
            assert!(!steps.contains(&work.step), "{:?} had no effect", work.step);
            steps.push(work.step);
            self.partition.confirm_restart(work).map_err(|error| PartitionError::Storage(error.to_string()))?;
            match work.step {
                RestartStep::Reset(at) => self.reset(at)?,
                RestartStep::Restore(_) => self.partition.restore_start(&remote_state())?,
                RestartStep::Adopt => panic!("the metadata was not recovered"),
            }
        }
        Ok(steps)
    }

    fn producers(&self) -> Vec<(ProducerId, i32)> {
        self.partition.active_producers().iter().map(|row| (row.producer_id, row.last_sequence)).collect()
    }
}

fn context() -> Arc<BrokerContext> {
    Arc::new(BrokerContext::new(ME, inert_world()))
}

fn settings() -> TopicSettings {
    let (node, _) = config::load(None, [], &[]);
    let mut settings = TopicSettings::resolve(TOPIC, &Image::default(), ME, &node);
    settings.log.is_tiered = true;
    settings.tiering.is_enabled = true;
    settings
}

fn host(context: Arc<BrokerContext>, log: Log, loader: ProducerLoader) -> Arc<Partition> {
    let identity = (TOPIC, Arc::from("topic"), INDEX);
    let partition = Partition::new(context, identity, log, loader.producers, Offset(0), settings());
    let segments = RemoteSegments { end: REMOTE_END, last_epoch: REMOTE_EPOCH, ..RemoteSegments::default() };
    partition.lock().remote = Some(RemoteLog { segments: Some(segments), ..RemoteLog::default() });
    partition
}

/// Returns a batch of one record.
fn batch(producer: ProducerId, sequence: i32) -> Batch {
    BatchBuilder::idempotent(producer, ProducerEpoch(0), sequence).record(WallMillis(0), None, None, &[]).build()
}

fn batches(producer: ProducerId, count: i32) -> Vec<Batch> {
    (0..count).map(|sequence| batch(producer, sequence)).collect()
}

fn open_transaction(count: i32) -> Vec<Batch> {
    let builder = |sequence| BatchBuilder::transactional(PRODUCER, ProducerEpoch(0), sequence);
    (0..count).map(|sequence| builder(sequence).record(WallMillis(0), None, None, &[]).build()).collect()
}

/// Returns the state after the remote records, which `PRODUCER` has written.
fn remote_state() -> StartState {
    let producer = ProducerEntry {
        id: PRODUCER,
        epoch: ProducerEpoch(0),
        last_sequence: 3,
        last_offset: Offset(3),
        offset_delta: 0,
        timestamp: WallMillis(0),
        coordinator_epoch: -1,
        txn_start: None,
    };
    StartState { at: REMOTE_END, epoch: Some(REMOTE_EPOCH), producers: vec![producer] }
}

/// Returns a follower whose log is longer than the remote log, but has other records.
fn diverged_replica() -> Replica {
    Replica::with_records(LeaderEpoch(2), batches(ProducerId(8), 6))
}

/// Returns a follower that starts at the remote end, has `count` later segments of one record, and no snapshot.
fn replica_without_snapshots(count: usize) -> Replica {
    replica_with_tail(REMOTE_EPOCH, &vec![TAIL_EPOCH; count])
}

/// Like [`replica_without_snapshots`], but with the given epochs for the deleted records and for each later segment.
fn replica_with_tail(deleted_epoch: LeaderEpoch, epochs: &[LeaderEpoch]) -> Replica {
    let mut replica = Replica::with_records(deleted_epoch, batches(PRODUCER, 4));
    for (number, epoch) in (0..).zip(epochs) {
        let base_offset = REMOTE_END.plus(i64::from(number));
        let mut tail = batch(ProducerId(8), number);
        tail.assign(base_offset, *epoch);
        replica.partition.lock().log.roll(WallMillis(0)).unwrap();
        let header = DataHeader::new(STREAM, EPOCH, base_offset);
        let marks = Watermarks::new(base_offset.plus(1), REMOTE_END);
        replica.partition.on_data(&header, marks, &[tail]).unwrap();
    }
    replica.partition.lock().log.remove_snapshots(|_| true).unwrap();
    replica.partition.flush(|_| {}).unwrap();
    replica.checkpointed_start = REMOTE_END;
    replica
}

/// Returns a follower that has had one record in each of two epochs. Compaction has removed the offsets from 1 to 4.
fn replica_with_gap(before: LeaderEpoch, after: LeaderEpoch, start: Offset) -> Replica {
    let replica = Replica::with_records(before, batches(PRODUCER, 1));
    let mut tail = batch(ProducerId(8), 0);
    tail.assign(Offset(5), after);
    let header = DataHeader::new(STREAM, EPOCH, Offset(1));
    replica.partition.on_data(&header, Watermarks::new(Offset(6), start), &[tail]).unwrap();
    replica
}

#[test]
fn a_leader_with_an_empty_log_continues_the_remote_log_and_its_producers() {
    let mut replica = Replica::new();
    replica.lead();
    let refused = replica.partition.produce(vec![batch(PRODUCER, 3)], Acks::Leader).unwrap_err();
    assert!(refused.code().is_retriable(), "{refused}");
    assert_eq!(replica.respond(REMOTE_END), OpenResponse::NotReady);

    assert_eq!(replica.restart().unwrap(), [RestartStep::Reset(REMOTE_END), RestartStep::Restore(REMOTE_END)]);
    let produce = |sequence| replica.partition.produce(vec![batch(PRODUCER, sequence)], Acks::Leader).unwrap().base;
    assert_eq!(produce(3), Offset(3), "the retry of a remote batch is a duplicate");
    assert_eq!(produce(4), REMOTE_END);

    assert_eq!(replica.respond(Offset(0)), OpenResponse::NotReady, "this follower does not know of the upload");
    assert!(matches!(replica.respond(REMOTE_END), OpenResponse::Ok { .. }));
}

#[test]
fn a_crash_before_the_local_start_is_checkpointed_does_not_look_like_a_divergence() {
    let mut replica = Replica::with_records(REMOTE_EPOCH, batches(PRODUCER, 4));
    replica.partition.lock().log.roll(WallMillis(0)).unwrap();
    let mut tail = batch(PRODUCER, 4);
    tail.assign(REMOTE_END, REMOTE_EPOCH);
    let header = DataHeader::new(STREAM, EPOCH, REMOTE_END);
    let marks = Watermarks::new(Offset(5), REMOTE_END);
    replica.partition.on_data(&header, marks, &[tail]).unwrap();
    replica.partition.lock().log.store_epochs();
    replica.partition.flush(|_| {}).unwrap();

    replica.recover_from(LastShutdown::Crash, Offset(5));
    assert_eq!(replica.partition.log_ends().log_start, Offset(0));
    assert_eq!(replica.partition.epoch_at(Offset(3)), Some(REMOTE_EPOCH));
    replica.lead();
    assert!(replica.restart().unwrap().is_empty(), "the record that is not in the store must be kept");
    assert_eq!(replica.partition.end_with_epoch(), LogEnd { epoch: EPOCH, offset: Offset(5) });
}

#[test]
fn a_log_with_records_but_without_snapshots_gets_its_earlier_producers_from_the_store() {
    for is_elected in [false, true] {
        let mut replica = replica_without_snapshots(1);

        // A clean stop must not write a snapshot of the incomplete state.
        replica.recover();
        assert_eq!(replica.open(), None);
        replica.partition.close().unwrap();
        replica.recover();
        if is_elected {
            replica.lead();
            assert_eq!(replica.partition.epoch_if_leader(), None);
        }

        assert_eq!(replica.restart().unwrap(), [RestartStep::Restore(REMOTE_END)]);
        assert_eq!(replica.producers(), [(PRODUCER, 3), (ProducerId(8), 0)]);
        assert_eq!(replica.partition.epoch_at(REMOTE_END), Some(TAIL_EPOCH));
        assert_eq!(replica.partition.epoch_if_leader().is_some(), is_elected);

        // The state survives without the store.
        replica.recover();
        assert_eq!(replica.open().unwrap().log_end, Offset(5));
        assert_eq!(replica.producers(), [(PRODUCER, 3), (ProducerId(8), 0)]);
    }
}

#[test]
fn a_restore_replays_the_log_without_the_partition_lock() {
    let mut replica = replica_without_snapshots(2);
    replica.recover();
    replica.partition.flush(|_| {}).unwrap();

    let partition = Arc::clone(&replica.partition);
    replica.disk.watch_reads(move |path| {
        let is_segment = path.extension().is_some_and(|extension| extension == "log");
        let is_locked = partition.state.try_lock().is_err();
        assert!(!(is_segment && is_locked), "{path:?} was read under the lock");
    });
    replica.partition.restore_start(&remote_state()).unwrap();
    assert_eq!(replica.producers(), [(PRODUCER, 3), (ProducerId(8), 1)]);
}

#[test]
fn a_restore_indexes_the_abort_of_a_transaction_that_began_in_the_store() {
    let marker = EndTxnMarker { outcome: TxnOutcome::Abort, coordinator_epoch: 0 };
    for local_count in [0, 1] {
        let mut tail = open_transaction(4 + local_count).split_off(4);
        tail.push(marker.batch(PRODUCER, ProducerEpoch(0), WallMillis(0)));
        for (offset, batch) in (5..).zip(&mut tail) {
            batch.assign(Offset(offset), TAIL_EPOCH);
        }
        let mut replica = replica_without_snapshots(1);
        let header = DataHeader::new(STREAM, EPOCH, Offset(5));
        let marks = Watermarks::new(Offset(5), REMOTE_END);
        replica.partition.on_data(&header, marks, &tail).unwrap();
        replica.partition.lock().log.remove_snapshots(|_| true).unwrap();
        replica.partition.flush(|_| {}).unwrap();

        // Recovery rebuilds the transaction index without knowing where the transaction began.
        replica.recover();
        let mut start = remote_state();
        start.producers[0].txn_start = Some(Offset(0));
        replica.partition.restore_start(&start).unwrap();

        let end = Offset(6 + i64::from(local_count));
        let search = replica.partition.lock().log.search_aborted(REMOTE_END, end).unwrap();
        let firsts: Vec<Offset> = search.run(end).unwrap().iter().map(|aborted| aborted.first).collect();
        assert_eq!(firsts, [Offset(0)], "with {local_count} local batches");
    }
}

#[test]
fn a_replica_needs_no_store_after_it_has_deleted_the_segments_that_had_its_producers() {
    // A crash can take the snapshot at the start of a segment, and recovery does not write it again.
    let mut replica = replica_without_snapshots(1);
    assert!(replica.partition.enforce_retention().unwrap(), "the uploaded segment should be due for deletion");
    replica.partition.flush(|_| {}).unwrap();

    replica.recover_from(LastShutdown::Crash, Offset(5));
    replica.lead();
    assert_eq!(replica.partition.epoch_if_leader(), Some(EPOCH));
    assert_eq!(replica.producers(), [(PRODUCER, 3), (ProducerId(8), 0)]);
}

#[test]
fn a_replica_needs_no_store_once_its_remote_records_are_given_up() {
    let mut replica = Replica::new();
    replica.partition.lock().settings.tiering.is_enabled = false;
    replica.lead();
    assert_eq!(replica.restart().unwrap(), [RestartStep::Reset(REMOTE_END)]);
    assert_eq!(replica.partition.end_with_epoch(), LogEnd { epoch: EPOCH, offset: REMOTE_END });
}

#[test]
fn the_epoch_file_has_the_start_once_the_remote_log_is_removed() {
    let replica = Replica::with_records(REMOTE_EPOCH, batches(PRODUCER, 4));
    replica.partition.on_watermarks(STREAM, Watermarks::new(REMOTE_END, Offset(2)));
    replica.partition.update_remote_log(&Image::default());
    replica.partition.enforce_retention().unwrap();

    let disk: &dyn Disk = &replica.disk;
    let epochs = disk.read(&Path::new(DIR).join("leader-epoch-checkpoint")).unwrap().unwrap();
    assert!(epochs.ends_with(b"3 2\n"), "{epochs:?}");
}

#[test]
fn a_leader_that_lacks_records_after_the_remote_end_makes_way_for_a_follower_that_has_them() {
    for (follower_start, is_damaged) in [(Offset(0), true), (Offset(6), false)] {
        let replica = Replica::with_records(REMOTE_EPOCH, batches(PRODUCER, 8));
        let partition = &replica.partition;
        partition.on_watermarks(STREAM, Watermarks::new(Offset(8), Offset(6)));
        partition.lock().settings.tiering.is_enabled = true;
        let status = BrokerStatus { broker_epoch: BrokerEpoch(1), active: true, disk_full: false };
        let assignment = LeaderAssignment {
            leader_epoch: EPOCH,
            partition_epoch: PartitionEpoch(0),
            unclean_epoch: None,
            replicas: [ME, OTHER].map(|id| ReplicaInfo { id, in_isr: true, adding: false, status }).into(),
            awaits_flush: false,
        };
        partition.apply_role(&TargetRole::Lead(assignment)).unwrap();

        let open = OpenRequest {
            stream: STREAM,
            leader_epoch: EPOCH,
            log_start: follower_start,
            log_end: Offset(8),
            last_epoch: Some(REMOTE_EPOCH),
            is_start_in_doubt: false,
            is_rebuilding: false,
            remote_end: REMOTE_END,
            needs_comparison: false,
        };
        let from = FollowerId { id: OTHER, broker_epoch: BrokerEpoch(1) };
        let (opened, _) = partition.on_open(from, &open, &Arc::new(SendQueue::default()));
        assert_eq!(opened, OpenResponse::ok(Offset(8), REMOTE_END));
        assert_eq!(partition.lock().watermarks().log_start, REMOTE_END);

        partition.enforce_retention().unwrap();
        assert_eq!(partition.is_damaged(), is_damaged, "the follower starts at {follower_start}");
    }
}

#[test]
fn a_log_whose_first_record_is_older_than_the_last_remote_one_is_restarted() {
    let mut replica = replica_with_tail(LeaderEpoch(2), &[LeaderEpoch(2), TAIL_EPOCH]);
    replica.lead();
    replica.restart().unwrap();
    assert_eq!(replica.partition.end_with_epoch(), LogEnd { epoch: EPOCH, offset: REMOTE_END });
    assert_eq!(replica.producers(), [(PRODUCER, 3)]);
}

#[test]
fn a_log_that_has_diverged_only_from_deleted_records_is_kept() {
    let replica = diverged_replica();
    replica.partition.lock().remote.as_mut().unwrap().start = REMOTE_END;
    replica.lead();
    assert_eq!(replica.partition.end_with_epoch(), LogEnd { epoch: EPOCH, offset: Offset(6) });
}

#[test]
fn an_epoch_that_has_no_record_in_the_log_does_not_conflict_with_the_store() {
    let mut replica = replica_with_gap(LeaderEpoch(2), REMOTE_EPOCH, REMOTE_END);

    replica.lead();
    assert!(replica.restart().is_err(), "the step was planned with the wrong epoch");
    assert!(replica.restart().unwrap().is_empty());
    assert_eq!(replica.partition.end_with_epoch(), LogEnd { epoch: EPOCH, offset: Offset(6) });
    assert!(!replica.partition.is_damaged());
}

#[test]
fn a_conflict_in_a_gap_restarts_a_log_only_if_the_next_batch_conflicts_too() {
    for (after, start, is_restarted) in [
        (LeaderEpoch(2), Offset(0), true),
        (LeaderEpoch(2), REMOTE_END, true),
        (REMOTE_EPOCH, Offset(0), false),
        (TAIL_EPOCH, Offset(0), false),
        (TAIL_EPOCH, REMOTE_END, false),
    ] {
        let case = format!("epoch {after}, start {start}");
        let mut replica = replica_with_gap(LeaderEpoch(1), after, start);
        replica.lead();
        assert_eq!(replica.restart().is_ok(), is_restarted, "{case}");
        assert_eq!(replica.partition.is_damaged(), !is_restarted, "{case}");
        assert_eq!(replica.partition.log_ends().end, if is_restarted { REMOTE_END } else { Offset(6) }, "{case}");
    }
}

#[test]
fn a_conflict_in_a_gap_leaves_the_choice_to_the_operator_during_a_recovery() {
    for start in [Offset(0), REMOTE_END] {
        let replica = replica_with_gap(LeaderEpoch(2), TAIL_EPOCH, start);
        let recovered = replica.partition.remote_log().map(|remote| remote.recovered(REMOTE_EPOCH));
        replica.partition.lock().remote = recovered;
        replica.lead();

        let work = replica.partition.next_restart_work().unwrap();
        assert_eq!(work.step, RestartStep::Adopt);
        replica.partition.confirm_restart(work).unwrap();
        assert!(replica.partition.has_diverged_from_store(), "the log starts at {start}");
        assert!(!replica.partition.is_damaged(), "the log starts at {start}");
    }
}

/// Returns a follower whose first batch conflicts with the store, and is corrupt.
fn replica_with_corrupt_conflict() -> Replica {
    let mut replica = replica_with_tail(LeaderEpoch(2), &[LeaderEpoch(2), TAIL_EPOCH]);
    let disk: &dyn Disk = &replica.disk;
    let segment = Path::new(DIR).join("00000000000000000004.log");
    let mut bytes = disk.read(&segment).unwrap().unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    disk.replace(&segment, &bytes).unwrap();
    replica.recover_from(LastShutdown::Crash, Offset(6));
    replica
}

#[test]
fn a_leader_makes_way_if_the_batch_that_would_confirm_a_conflict_is_corrupt() {
    let mut replica = replica_with_corrupt_conflict();
    replica.lead();
    assert!(replica.restart().is_err() && replica.partition.is_damaged());
}

#[test]
fn a_recovery_without_the_store_does_not_confirm_a_conflict() {
    let replica = replica_with_corrupt_conflict();
    let mut remote = replica.partition.remote_log().unwrap().recovered(REMOTE_EPOCH);
    remote.recovery.as_mut().unwrap().skips_store = true;
    replica.partition.lock().remote = Some(remote);
    replica.lead();

    let work = replica.partition.next_restart_work().unwrap();
    replica.partition.confirm_restart(work).unwrap();
}

#[test]
fn a_corrupt_epoch_file_does_not_make_a_leader_give_up_its_log() {
    for start in [Offset(0), REMOTE_END] {
        let mut replica = replica_with_tail(REMOTE_EPOCH, &[REMOTE_EPOCH, TAIL_EPOCH]);
        replica.checkpointed_start = start;

        // One bit of the first epoch has changed. Recovery scans only the last segment, so it does not notice.
        let disk: &dyn Disk = &replica.disk;
        let corrupt = format!("0\n2\n2 {start}\n4 5\n");
        disk.replace(&Path::new(DIR).join("leader-epoch-checkpoint"), corrupt.as_bytes()).unwrap();
        replica.recover_from(LastShutdown::Crash, Offset(6));

        replica.lead();
        let result = replica.restart();
        assert_eq!(replica.partition.log_ends().end, Offset(6), "the log starts at {start}");
        assert!(result.is_err() && replica.partition.is_damaged(), "the log starts at {start}");
    }
}

#[test]
fn a_later_election_cancels_the_restart_of_a_leader() {
    let mut replica = diverged_replica();
    replica.lead();
    assert!(replica.partition.has_diverged_from_store(), "the broker must save these records");
    assert_eq!(replica.partition.next_restart_work().unwrap().step, RestartStep::Reset(Offset(0)));

    replica.follow();
    replica.reset(Offset(0)).unwrap();
    assert!(replica.restart().unwrap().is_empty(), "a follower with records has nothing to restore");
    assert_eq!(replica.open().unwrap().log_end, Offset(6));
}

#[test]
fn a_crash_at_any_step_leads_to_another_restart_or_to_the_whole_state() {
    let mut counted = diverged_replica();
    counted.lead();
    let calls_before = counted.disk.calls();
    assert_eq!(counted.restart().unwrap().len(), 3);
    let calls = counted.disk.calls() - calls_before;

    for (call, seed) in (0..=calls).flat_map(|call| (0..4).map(move |seed| (call, seed))) {
        let mut replica = diverged_replica();
        replica.lead();
        replica.disk.crash_at(Some(call), true);
        let is_interrupted = replica.restart().is_err();
        if seed > 0 {
            replica.disk.lose_power(&mut Rng::new(seed));
        }

        replica.recover();
        let end = replica.partition.end_with_epoch();
        let has_state = replica.partition.log_ends().log_start == REMOTE_END && replica.open().is_some();
        if is_interrupted && has_state {
            assert_eq!(end, LogEnd { epoch: REMOTE_EPOCH, offset: REMOTE_END }, "call {call} with seed {seed}");
        }
        replica.lead();
        replica.restart().unwrap();
        assert_eq!(replica.partition.end_with_epoch(), LogEnd { epoch: EPOCH, offset: REMOTE_END }, "call {call}");
        assert_eq!(replica.producers(), [(PRODUCER, 3)], "call {call} with seed {seed}");
    }
}

#[test]
fn a_follower_opens_no_stream_until_it_has_the_state_even_after_a_clean_stop() {
    let mut replica = Replica::new();
    replica.follow();
    replica.open().unwrap();
    replica.partition.on_opened(STREAM, OpenResponse::OutOfRange { log_start: REMOTE_END }, Vec::new());
    replica.reset(REMOTE_END).unwrap();
    assert_eq!(replica.open(), None);

    replica.partition.close().unwrap();
    replica.recover();
    assert_eq!(replica.open(), None);
    assert_eq!(replica.restart().unwrap(), [RestartStep::Restore(REMOTE_END)]);

    replica.disk.lose_power(&mut Rng::new(1));
    replica.recover();
    assert_eq!(replica.partition.end_with_epoch(), LogEnd { epoch: REMOTE_EPOCH, offset: REMOTE_END });
    assert_eq!(replica.open().unwrap().remote_end, REMOTE_END);
    assert_eq!(replica.producers(), [(PRODUCER, 3)]);
}

#[test]
fn a_follower_at_the_local_start_of_its_leader_keeps_only_a_log_that_it_can_trust() {
    for (epoch, records, is_discarded) in [
        (REMOTE_EPOCH, batches(PRODUCER, 4), false),
        (LeaderEpoch(2), batches(PRODUCER, 4), true),
        (REMOTE_EPOCH, open_transaction(4), true),
    ] {
        let replica = Replica::with_records(epoch, records);
        assert_eq!(replica.open().unwrap().needs_comparison, is_discarded, "epoch {epoch}");
        if is_discarded {
            replica.partition.on_opened(STREAM, OpenResponse::OutOfRange { log_start: REMOTE_END }, Vec::new());
            assert!(replica.partition.needs_reset(Offset(0), EPOCH), "epoch {epoch}");
        }
    }
}

#[test]
fn a_wholly_tiered_replica_needs_no_store_after_a_power_loss() {
    for seed in 0..16 {
        let mut replica = Replica::with_records(REMOTE_EPOCH, batches(PRODUCER, 4));
        replica.partition.on_watermarks(STREAM, Watermarks::new(REMOTE_END, REMOTE_END));
        replica.checkpointed_start = REMOTE_END;

        // Without maintenance, the records stay in the active segment, and there is no snapshot.
        if seed > 0 {
            assert!(replica.partition.enforce_retention().unwrap(), "the segment should have been rolled");
            replica.partition.flush(|_| {}).unwrap();
        }
        replica.disk.lose_power(&mut Rng::new(seed));
        replica.recover();

        assert!(!replica.open().unwrap().needs_comparison, "seed {seed}");
        replica.accept(REMOTE_END);
        replica.lead();
        assert_eq!(replica.partition.epoch_if_leader(), Some(EPOCH), "seed {seed}");
        assert_eq!(replica.producers(), [(PRODUCER, 3)], "seed {seed}");
    }
}

/// Uploads the four batches of a transaction of `PRODUCER`, whose marker follows the remote end.
async fn upload(store: &MemoryStore, aborted: Vec<AbortedTransaction>) -> (RemoteAccess, RemoteLog) {
    upload_with(store, aborted, &remote_state().producers).await
}

async fn upload_with(
    store: &MemoryStore,
    aborted: Vec<AbortedTransaction>,
    snapshot: &[ProducerEntry],
) -> (RemoteAccess, RemoteLog) {
    let access = RemoteAccess::for_tests(Arc::new(store.clone()));
    let bucket = access.bucket().unwrap();
    let key = (TOPIC, INDEX);
    let id = UploadId { index: MetadataIndex(1), nonce: 1 };
    let mut writer = SegmentWriter::new(&bucket, key, id, Offset(0));
    for (offset, mut batch) in (0..).zip(open_transaction(4)) {
        batch.assign(Offset(offset), REMOTE_EPOCH);
        let bytes: Bytes = batch.parts().into_iter().flat_map(|part| part.iter().copied()).collect();
        writer.write(bytes).await.unwrap();
    }
    let segment = writer.finish(REMOTE_END, WallMillis(0), aborted, snapshot).await.unwrap();
    let epochs = [EpochStart { epoch: REMOTE_EPOCH, start: Offset(0) }];
    let list = SegmentList::next(None, id, REMOTE_EPOCH, Offset(0), Some((segment, &epochs[..])));
    let segments = bucket.write_list(key, &list).await.unwrap();
    let remote = RemoteLog { version: Some(id), segments: Some(segments), ..RemoteLog::default() };
    (access, remote)
}

#[tokio::test]
async fn a_state_without_a_usable_snapshot_is_replayed_from_the_remote_batches() {
    let store = MemoryStore::default();
    let (access, remote) = upload(&store, Vec::new()).await;
    let moment = context().moment();
    for (at, last_sequence, loses_snapshot) in [(2, 1, false), (4, 3, false), (4, 3, true)] {
        store.objects().retain(|key, _| !(loses_snapshot && key.ends_with(".snapshot")));
        let state = StartState::load(&access, (TOPIC, INDEX), remote, Offset(at), moment).await.unwrap();
        let last = state.producers.last().unwrap();
        assert_eq!((state.epoch, last.last_sequence, last.txn_start), (Some(REMOTE_EPOCH), last_sequence, None));
    }
}

#[tokio::test]
async fn the_loss_of_a_restored_snapshot_does_not_bring_back_the_producers_of_another_cluster() {
    let store = MemoryStore::default();
    let (access, remote) = upload_with(&store, Vec::new(), &[]).await;
    store.objects().retain(|key, _| !key.ends_with(".snapshot"));
    let state = StartState::load(&access, (TOPIC, INDEX), remote, REMOTE_END, context().moment()).await.unwrap();
    assert_eq!((state.epoch, state.producers.len()), (Some(REMOTE_EPOCH), 0));
}

#[tokio::test]
async fn the_store_knows_the_outcome_of_a_transaction_that_has_lost_its_marker() {
    let abort = |producer, first, last| AbortedTransaction {
        producer,
        first: Offset(first),
        last: Offset(last),
        last_stable: Offset(0),
    };
    for (case, aborted, first_offset, expected) in [
        ("committed", vec![], 0, Some(true)),
        ("aborted", vec![abort(PRODUCER, 0, 9)], 0, Some(false)),
        ("another producer aborted", vec![abort(ProducerId(8), 0, 9)], 0, Some(true)),
        ("the previous transaction aborted", vec![abort(PRODUCER, 0, 1)], 2, Some(true)),
        ("not uploaded", vec![], 4, None),
    ] {
        let (access, remote) = upload(&MemoryStore::default(), aborted).await;
        let first_offset = Offset(first_offset);
        let open =
            UnendedTransaction { producer: PRODUCER, epoch: ProducerEpoch(0), first_offset, last_offset: Offset(5) };
        assert_eq!(find_outcome(&access, (TOPIC, INDEX), remote, open).await.unwrap(), expected, "{case}");
    }
}

#[tokio::test]
async fn a_transaction_with_remote_records_is_not_decided_without_the_store() {
    let replica = Replica::with_records(REMOTE_EPOCH, open_transaction(6));
    let open = replica.partition.open_transaction(PRODUCER).unwrap();
    assert_eq!(replica.partition.check_uploaded_outcome(open, false).await, Err(PartitionError::RemoteUnavailable));
    let local = UnendedTransaction { first_offset: REMOTE_END, ..open };
    assert_eq!(replica.partition.check_uploaded_outcome(local, false).await, Ok(()));
}
