//! Tests of transactions within a partition: verification, markers and `read_committed` fetches, across leader changes.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};

use dohle::base::clock::WallMillis;
use dohle::base::ids::{LeaderEpoch, NodeId, Offset, ProducerEpoch, ProducerId};
use dohle::base::ledger::Owner;
use dohle::log::{CleanerConfig, ReadLocation};
use dohle::partition::{FetchResult, FetchSpec, Isolation, Partition, PartitionError, TargetRole, Watch, WatchQueue};
use dohle::record::{Batch, BatchBuilder, TransactionMarker};
use dohle::replication_rules::leader::Acks;
use dohle::replication_rules::producers::Sequence;
use futures_util::FutureExt;

use super::cluster::{Cluster, batch, block_on, wait_until};
use super::node::sole_leader;

const ONE: ProducerId = ProducerId(1);
const TWO: ProducerId = ProducerId(2);
const EPOCH: ProducerEpoch = ProducerEpoch(0);

/// Returns a transactional batch of two records, starting at `sequence`.
fn txn_batch(producer: ProducerId, epoch: ProducerEpoch, sequence: i32) -> Batch {
    let record = |builder: BatchBuilder, key: &[u8]| builder.record(WallMillis(1), Some(key), Some(b"value"), &[]);
    record(record(BatchBuilder::transactional(producer, epoch, sequence), b"a"), b"b").build()
}

fn marker(producer: ProducerId, is_commit: bool) -> TransactionMarker {
    TransactionMarker { producer, epoch: EPOCH, coordinator_epoch: 0, is_commit, version: 1 }
}

/// Appends a transactional batch. If the partition first requires the coordinator to confirm the transaction, simulates
/// that confirmation.
fn append(leader: &Arc<Partition>, producer: ProducerId, sequence: i32) -> Result<Offset, PartitionError> {
    if let Some(guard) = leader.begin_verification(producer, EPOCH, None) {
        leader.mark_verified(guard);
    }
    leader.produce(vec![txn_batch(producer, EPOCH, sequence)], Acks::Leader).map(|produced| produced.base)
}

/// Ends a transaction, and waits until the marker is committed.
fn end_txn(cluster: &Cluster, leader: i32, marker: &TransactionMarker) -> Offset {
    let partition = cluster.broker(leader).partition(0);
    let (epoch, at) = partition.append_marker(marker).expect("the leader should accept the marker");
    if let Some(committed) = partition.commit_waiter(epoch, at) {
        cluster.broker(leader).wait_for(committed);
    }
    at
}

/// Reads to the end with `read_committed`. Returns the next offset, and the aborted transactions as (producer id, first
/// offset, last offset).
pub fn read_committed(partition: &Partition, mut offset: i64) -> (i64, Vec<(i64, i64, i64)>) {
    let mut aborted = Vec::new();
    loop {
        let fetched = partition.fetch(&fetch_from(offset, Isolation::ReadCommitted), None);
        let fetched = fetched.and_then(|fetched| fetched.complete()).expect("the fetch should succeed on the leader");
        aborted.extend(fetched.aborted.iter().map(|one| (one.producer.0, one.first.0, one.last.0)));
        match &fetched.records {
            // a fetch may stop at a segment boundary
            ReadLocation::Memory(slice) if slice.size > 0 => offset = slice.next.0,
            ReadLocation::Memory(_) => break,
            _ => panic!("the records should be available immediately"),
        }
    }
    aborted.dedup();
    (offset, aborted)
}

fn fetch_from(offset: i64, isolation: Isolation) -> FetchSpec {
    FetchSpec {
        offset: Offset(offset),
        max_bytes: 1 << 20,
        at_least_one: true,
        leader_epoch: None,
        last_fetched_epoch: None,
        isolation,
    }
}

#[test]
fn read_committed_stops_at_the_first_open_transaction_and_lists_aborted_ones() {
    let mut cluster = Cluster::new(3);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let leader = cluster.broker(1).partition(0);
    cluster.broker(1).produce_committed(0, 1, 10); // this record gets offset 0
    assert_eq!(append(&leader, ONE, 0), Ok(Offset(1)));
    assert_eq!(append(&leader, TWO, 0), Ok(Offset(3)));
    assert_eq!(append(&leader, ONE, 2), Ok(Offset(5)));
    assert_eq!(end_txn(&cluster, 1, &marker(TWO, false)), Offset(7));
    cluster.converge(0, 1);
    assert_eq!(read_committed(&leader, 0), (1, vec![]), "the transaction of producer 1 is open");
    assert_eq!(leader.latest_offset(Isolation::ReadCommitted).unwrap().0, Offset(1));
    assert_eq!(leader.latest_offset(Isolation::ReadUncommitted).unwrap().0, Offset(8));
    let end_of_search = |isolation| leader.search_timestamp(WallMillis(0), isolation).unwrap().1;
    let ends = [Isolation::ReadCommitted, Isolation::ReadUncommitted].map(end_of_search);
    assert_eq!(ends, [Offset(1), Offset(8)]);

    assert_eq!(end_txn(&cluster, 1, &marker(ONE, true)), Offset(8));
    assert_eq!(read_committed(&leader, 0), (9, vec![(2, 3, 7)]));
    assert_eq!(read_committed(&leader, 8), (9, vec![]), "no aborted transaction extends past the marker");

    // A new leader has the same aborted and open transactions. So does a broker that recovers them from its files.
    assert_eq!(append(&leader, ONE, 4), Ok(Offset(9)));
    cluster.converge(0, 1);
    cluster.elect(0, 2, 1);
    let next = cluster.broker(2).partition(0);
    cluster.broker(2).produce_committed(0, 1, 10);
    assert_eq!(read_committed(&next, 0), (9, vec![(2, 3, 7)]));
    let guard = next.begin_verification(ONE, EPOCH, None).expect("a new leader should check an open transaction");
    assert_eq!(next.mark_verified(guard), None);
    assert_eq!(next.begin_verification(ONE, EPOCH, None), None, "one check is enough");
    assert_eq!(end_txn(&cluster, 2, &marker(ONE, false)), Offset(12));
    cluster.converge(0, 2);
    cluster.kill(NodeId(3));
    cluster.start(NodeId(3));
    cluster.open(NodeId(3), 0);
    cluster.elect(0, 3, 2);
    cluster.broker(3).produce_committed(0, 1, 10);
    assert_eq!(read_committed(&cluster.broker(3).partition(0), 0), (14, vec![(2, 3, 7), (1, 9, 12)]));
}

#[test]
fn a_search_for_aborted_transactions_overtakes_the_backlog_of_another_principal() {
    check_read_overtakes_backlog(Isolation::ReadCommitted, 1);
}

#[test]
fn a_plain_read_overtakes_the_backlog_of_another_principal() {
    check_read_overtakes_backlog(Isolation::ReadUncommitted, 0);
}

fn check_read_overtakes_backlog(isolation: Isolation, aborted: usize) {
    let cluster = Cluster::new(3);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let leader = cluster.broker(1).partition(0);
    assert_eq!(append(&leader, ONE, 0), Ok(Offset(0)));
    end_txn(&cluster, 1, &marker(ONE, false));
    cluster.converge(0, 1);
    let fetch = || leader.fetch(&fetch_from(0, isolation), None).unwrap();
    let [eve, bob] = ["User:eve", "User:bob"].map(Owner::new);
    let finished = Arc::new(AtomicUsize::new(0));

    block_on(async {
        // Each of these reads occupies the disk's worker until its sender is dropped.
        let mut senders = Vec::new();
        let mut backlog = Vec::new();
        for _ in 0..10 {
            let (sender, receiver) = mpsc::sync_channel::<()>(1);
            let finished = Arc::clone(&finished);
            let mut search = Box::pin(fetch().run_on_reader(&eve, move |fetched: FetchResult| {
                receiver.recv().ok();
                finished.fetch_add(1, Ordering::SeqCst);
                fetched.complete()
            }));
            assert!(search.as_mut().now_or_never().is_none());
            senders.push(sender);
            backlog.push(search);
        }

        drop(senders);
        let other = fetch().run_on_reader(&bob, FetchResult::complete).await.unwrap();
        assert_eq!(other.aborted.len(), aborted);
        assert_eq!(finished.load(Ordering::SeqCst), 4, "only a principal's share should be queued on the disk");
        for search in backlog {
            assert_eq!(search.await.unwrap().aborted, other.aborted);
        }
    });
}

#[test]
fn a_read_holds_no_records_while_it_waits_for_its_worker() {
    let cluster = Cluster::new(1);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let leader = cluster.broker(1).partition(0);
    append(&leader, ONE, 0).unwrap();
    end_txn(&cluster, 1, &marker(ONE, false));
    let fetch = || leader.fetch(&fetch_from(0, Isolation::ReadCommitted), None).unwrap();
    let size = fetch().complete().unwrap().records.size();
    assert!(size > 0);

    // The worker reads the partition again, but must not return more than the caller has counted.
    let waiting = fetch();
    cluster.broker(1).produce_committed(0, 1, 10);
    let read = |fetched: FetchResult| match fetched.records.size() {
        0 => fetched.complete(),
        held => Err(PartitionError::Storage(format!("the read has held {held} bytes"))),
    };
    let eve = Owner::new("User:eve");
    let fetched = block_on(waiting.run_on_reader(&eve, read)).unwrap();
    assert_eq!((fetched.records.size(), fetched.aborted.len()), (size, 1));
}

#[test]
fn after_an_unclean_election_only_the_leader_can_verify_that_a_transaction_is_still_open() {
    // The batch begins or continues its transaction, and the coordinator responds before or after the election.
    for (sequence, is_response_late) in [(0, false), (0, true), (2, false), (2, true)] {
        let cluster = Cluster::new(1);
        cluster.create(0);
        cluster.elect(0, 1, 0);
        let replica = cluster.broker(1).partition(0);
        if sequence > 0 {
            append(&replica, ONE, 0).unwrap();
        }

        replica.apply_role(&TargetRole::Wait).unwrap();
        let guard = replica.begin_verification(ONE, EPOCH, None).expect("the replica does not lead");
        if !is_response_late {
            replica.mark_verified(guard);
        }
        let TargetRole::Lead(mut assignment) = sole_leader(2) else { unreachable!() };
        assignment.unclean_epoch = Some(assignment.leader_epoch);
        replica.apply_role(&TargetRole::Lead(assignment)).unwrap();
        replica.mark_verified(guard);

        let result = replica.produce(vec![txn_batch(ONE, EPOCH, sequence)], Acks::Leader).map(|produced| produced.base);
        assert!(result.is_err_and(|error| error.code().is_retriable()), "the log may have lost a marker");
        for sequence in [sequence, sequence + 2] {
            assert_eq!(append(&replica, ONE, sequence), Ok(Offset(sequence.into())));
        }
    }
}

#[test]
fn a_transaction_must_be_verified_before_its_first_append() {
    let cluster = Cluster::new(1);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let leader = cluster.broker(1).partition(0);
    let produce = |epoch, sequence| {
        let produced = leader.produce(vec![txn_batch(ONE, epoch, sequence)], Acks::Leader);
        produced.map(|produced| produced.base)
    };
    assert_eq!(produce(EPOCH, 0), Err(PartitionError::UnknownTransaction));
    let late = leader.begin_verification(ONE, EPOCH, None).expect("the transaction is not verified yet");
    end_txn(&cluster, 1, &marker(ONE, false)); // the coordinator aborts during the verification
    leader.mark_verified(late);
    assert_eq!(produce(EPOCH, 0), Err(PartitionError::UnknownTransaction), "a late verification must be ignored");

    leader.mark_verified(leader.begin_verification(ONE, EPOCH, None).expect("a marker resets the verification"));
    assert_eq!(produce(EPOCH, 0), Ok(Offset(1)));
    assert_eq!(leader.begin_verification(ONE, EPOCH, None), None);
    assert_eq!(produce(EPOCH, 2), Ok(Offset(3)), "the transaction is open");
    for (epoch, first) in [(EPOCH, 4), (ProducerEpoch(EPOCH.0 + 1), 0)] {
        let outside = BatchBuilder::idempotent(ONE, epoch, first).record(WallMillis(1), None, Some(b"x"), &[]).build();
        assert_eq!(leader.produce(vec![outside], Acks::Leader).err(), Some(PartitionError::OutsideTransaction));
    }
    end_txn(&cluster, 1, &marker(ONE, true));
    assert_eq!(produce(EPOCH, 2), Ok(Offset(3)), "a duplicate should return the original offset");
    assert_eq!(produce(EPOCH, 4), Err(PartitionError::UnknownTransaction));
    assert_eq!(leader.log_ends().end, Offset(6), "rejected batches should not be appended");
}

#[test]
fn a_hanging_transaction_ends_before_the_next_epoch_and_only_if_it_has_not_grown() {
    let cluster = Cluster::new(1);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let leader = cluster.broker(1).partition(0);
    append(&leader, ONE, 0).unwrap();
    let outdated = leader.open_transaction(ONE).unwrap();
    append(&leader, ONE, 2).unwrap();
    let abort = marker(ONE, false);
    assert_eq!(leader.append_marker_if_unchanged(Some(outdated), &abort), Err(PartitionError::UnknownTransaction));

    let next = ProducerEpoch(EPOCH.0 + 1);
    let verify = || leader.mark_verified(leader.begin_verification(ONE, next, None).expect("not verified yet"));
    let produce = || leader.produce(vec![txn_batch(ONE, next, 0)], Acks::Leader).map(|produced| produced.base);
    let hanging = verify().expect("the older transaction should be reported");
    assert_eq!(produce(), Err(PartitionError::UnknownTransaction));
    leader.append_marker_if_unchanged(Some(hanging), &abort).unwrap();
    assert_eq!((verify(), produce()), (None, Ok(Offset(5))));
    assert_eq!(leader.append_marker_if_unchanged(Some(hanging), &abort), Err(PartitionError::UnknownTransaction));
}

#[test]
fn a_plain_batch_cannot_follow_a_transactional_batch_in_the_same_append() {
    let cluster = Cluster::new(1);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let leader = cluster.broker(1).partition(0);
    leader.mark_verified(leader.begin_verification(ONE, EPOCH, None).expect("not verified yet"));
    let plain = BatchBuilder::idempotent(ONE, ProducerEpoch(1), 0).record(WallMillis(1), None, Some(b"x"), &[]).build();
    let produced = leader.produce(vec![txn_batch(ONE, EPOCH, 0), plain], Acks::Leader);
    assert_eq!(produced.err(), Some(PartitionError::OutsideTransaction));
    assert_eq!(append(&leader, ONE, 0), Ok(Offset(0)));
    assert_eq!(end_txn(&cluster, 1, &marker(ONE, true)), Offset(2), "the marker should not be fenced");
}

#[test]
fn the_first_batch_of_a_transaction_is_not_overtaken_if_its_verification_fails() {
    let cluster = Cluster::new(1);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let leader = cluster.broker(1).partition(0);
    let produce = |sequence| {
        let produced = leader.produce(vec![txn_batch(ONE, EPOCH, sequence)], Acks::Leader);
        produced.map(|produced| produced.base)
    };
    leader.begin_verification(ONE, EPOCH, Some(Sequence(0))).expect("not verified yet"); // the response is lost
    let guard = leader.begin_verification(ONE, EPOCH, Some(Sequence(2))).expect("still not verified");
    leader.mark_verified(guard);
    assert_eq!(produce(2), Err(PartitionError::OutOfOrderSequence { expected: 0 }));
    assert_eq!((produce(0), produce(2)), (Ok(Offset(0)), Ok(Offset(2))));
}

#[test]
fn a_late_copy_of_a_committed_batch_does_not_block_the_next_transaction() {
    let cluster = Cluster::new(1);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let leader = cluster.broker(1).partition(0);
    append(&leader, ONE, 0).unwrap();
    end_txn(&cluster, 1, &marker(ONE, true));
    // A delayed duplicate of the committed batch starts a verification, which the coordinator rejects.
    leader.begin_verification(ONE, EPOCH, Some(Sequence(0))).expect("no transaction is open");
    assert_eq!(append(&leader, ONE, 4), Err(PartitionError::OutOfOrderSequence { expected: 2 }));
    assert_eq!(append(&leader, ONE, 2), Ok(Offset(3)));
}

#[test]
fn a_new_coordinator_can_repeat_a_marker_and_fences_the_old_one() {
    let cluster = Cluster::new(2);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let leader = cluster.broker(1).partition(0);
    append(&leader, ONE, 0).unwrap();
    let marker_at = |coordinator_epoch| TransactionMarker { coordinator_epoch, ..marker(ONE, true) };
    end_txn(&cluster, 1, &marker_at(4));
    end_txn(&cluster, 1, &marker_at(5));
    let fenced = PartitionError::CoordinatorFenced { current: 5 };
    assert_eq!(leader.append_marker(&marker_at(4)), Err(fenced.clone()));
    cluster.converge(0, 1);
    cluster.elect(0, 2, 1);
    let next = cluster.broker(2).partition(0);
    assert_eq!(next.append_marker(&marker_at(4)), Err(fenced), "the former follower should know the coordinator epoch");
    let producers = next.active_producers();
    let actual: Vec<_> = producers.iter().map(|row| (row.coordinator_epoch, row.current_txn_first_offset)).collect();
    assert_eq!(actual, [(5, Offset(-1))]);
}

#[test]
fn a_read_committed_fetch_is_woken_only_when_the_transaction_ends() {
    let cluster = Cluster::new(1);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let leader = cluster.broker(1).partition(0);
    append(&leader, ONE, 0).unwrap();
    let updates = Arc::new(WatchQueue::default());
    for (tag, isolation) in [(1, Isolation::ReadCommitted), (2, Isolation::ReadUncommitted)] {
        leader.fetch(&fetch_from(2, isolation), Some(&Watch::new(tag, &updates))).unwrap();
    }
    leader.produce(vec![batch(0, 1, 10)], Acks::Leader).unwrap();
    assert_eq!(updates.take(), [2]);
    end_txn(&cluster, 1, &marker(ONE, true));
    assert_eq!(updates.take(), [1]);
}

#[test]
fn records_may_be_deleted_while_their_transaction_is_open() {
    let cluster = Cluster::new(1);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let leader = cluster.broker(1).partition(0);
    append(&leader, ONE, 0).unwrap();
    append(&leader, ONE, 2).unwrap();
    leader.delete_before(Some(Offset(3))).unwrap();
    assert_eq!(leader.latest_offset(Isolation::ReadCommitted).unwrap().0, Offset(3));
    assert_eq!(read_committed(&leader, 3), (3, vec![]));
    end_txn(&cluster, 1, &marker(ONE, false));
    assert_eq!(read_committed(&leader, 3), (5, vec![(1, 0, 4)]));
}

#[test]
fn a_coordinator_append_opens_a_transaction_without_verification() {
    let cluster = Cluster::new(2);
    cluster.create(0);
    cluster.elect(0, 1, 3);
    let leader = cluster.broker(1).partition(0);
    for at in [0, 2, 4] {
        assert_eq!(leader.append_in_epoch(LeaderEpoch(3), txn_batch(ONE, EPOCH, 0)), Ok(Offset(at + 1)));
    }
    cluster.converge(0, 1);
    assert_eq!(leader.latest_offset(Isolation::ReadCommitted).unwrap().0, Offset(0));
    let error = leader.append_marker_in_epoch(LeaderEpoch(2), &marker(ONE, false)).err();
    assert!(matches!(error, Some(PartitionError::NotLeader { .. })), "{error:?}");
    assert_eq!(leader.append_marker_in_epoch(LeaderEpoch(3), &marker(ONE, false)), Ok(Offset(6)));
    wait_until("the marker is committed", || leader.latest_offset(Isolation::ReadCommitted).unwrap().0 == Offset(7));
    assert_eq!(read_committed(&leader, 0), (7, vec![(1, 0, 6)]));
    let rows = leader.active_producers();
    assert_eq!((rows.len(), rows[0].last_sequence), (1, -1), "no sequence should be recorded");
}

#[test]
fn an_open_transaction_bounds_compaction() {
    let mut cluster = Cluster::new(1);
    cluster.settings.log.segment_bytes = 400;
    cluster.settings.cleanup.compact =
        Some(CleanerConfig { min_dirty_ppm: 0, min_lag_ms: 0, max_lag_ms: i64::MAX, delete_retention_ms: i64::MAX });
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let broker = cluster.broker(1);
    let leader = broker.partition(0);
    let flush = || super::cluster::flush(&leader);
    append(&leader, ONE, 0).unwrap();
    for value in 0..20u8 {
        broker.produce_key(0, "a", &[value; 50]);
    }
    flush();
    assert_eq!(leader.dirty_range().unwrap(), None, "all records follow the start of an open transaction");
    end_txn(&cluster, 1, &marker(ONE, false));
    broker.produce_key(0, "end", &[0; 300]);
    flush();
    let before = leader.size();
    broker.compact(0);
    assert!(leader.size() < before / 2, "{} of {before} bytes are left", leader.size());
}

#[test]
fn records_are_withheld_if_compaction_overtakes_their_search_for_aborted_transactions() {
    let mut cluster = Cluster::new(1);
    cluster.settings.log.segment_bytes = 400;
    cluster.settings.cleanup.compact =
        Some(CleanerConfig { min_dirty_ppm: 0, min_lag_ms: 0, max_lag_ms: i64::MAX, delete_retention_ms: i64::MAX });
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let broker = cluster.broker(1);
    let leader = broker.partition(0);
    append(&leader, ONE, 0).unwrap();
    end_txn(&cluster, 1, &marker(ONE, false));
    for value in 0..20u8 {
        broker.produce_key(0, "a", &[value; 50]);
    }
    super::cluster::flush(&leader);

    let fetch = || leader.fetch(&fetch_from(0, Isolation::ReadCommitted), None).unwrap();
    let overtaken = fetch();
    broker.compact(0);
    assert_eq!(overtaken.complete().unwrap().records.size(), 0);
    assert!(fetch().complete().unwrap().records.size() > 0, "the next fetch should read the compacted log");
}
