//! Transactions in partitions: how they begin, what their readers get, and how they end; on leaders and after them.

use std::sync::Arc;

use dohle::base::clock::WallMillis;
use dohle::base::ids::{LeaderEpoch, NodeId, Offset, ProducerEpoch, ProducerId};
use dohle::log::{CompactionRules, Located};
use dohle::partition::{FetchFrom, Isolation, News, Partition, PartitionError, Watch};
use dohle::record::{Batch, BatchBuilder, TransactionMarker};
use dohle::replica::leader::Acks;
use dohle::replica::producers::Sequence;

use super::cluster::{Cluster, batch, until};

const ONE: ProducerId = ProducerId(1);
const TWO: ProducerId = ProducerId(2);
const EPOCH: ProducerEpoch = ProducerEpoch(0);

/// A batch of a transaction: two records, from this sequence on.
fn within(producer: ProducerId, epoch: ProducerEpoch, sequence: i32) -> Batch {
    let record = |builder: BatchBuilder, key: &[u8]| builder.record(WallMillis(1), Some(key), Some(b"value"), &[]);
    record(record(BatchBuilder::transactional(producer, epoch, sequence), b"a"), b"b").build()
}

fn marker(producer: ProducerId, is_commit: bool) -> TransactionMarker {
    TransactionMarker { producer, epoch: EPOCH, coordinator_epoch: 0, is_commit, version: 1 }
}

/// Appends a batch of a transaction, which its coordinator confirms if it must.
fn append(leader: &Arc<Partition>, producer: ProducerId, sequence: i32) -> Result<Offset, PartitionError> {
    if let Some(guard) = leader.verification_needed(producer, EPOCH, None) {
        leader.verified(guard);
    }
    leader.produce(vec![within(producer, EPOCH, sequence)], Acks::Leader).map(|produced| produced.base)
}

/// Ends a transaction, and waits until the marker is committed.
fn end(cluster: &Cluster, leader: i32, marker: &TransactionMarker) -> Offset {
    let partition = cluster.broker(leader).partition(0);
    let (epoch, at) = partition.append_marker(marker).expect("it leads, and nobody was replaced");
    if let Some(committed) = partition.when_committed(epoch, at) {
        cluster.broker(leader).wait_for(committed);
    }
    at
}

/// What a consumer is given that wants only what was committed: the offset after it, and the transactions to leave out.
fn read(partition: &Partition, mut offset: i64) -> (i64, Vec<(i64, i64, i64)>) {
    let mut aborted = Vec::new();
    loop {
        let fetched = partition.fetch(&from(offset, Isolation::ReadCommitted), None);
        let fetched = fetched.and_then(|fetched| fetched.complete()).expect("it leads");
        aborted.extend(fetched.aborted.iter().map(|one| (one.producer.0, one.first.0, one.last.0)));
        match &fetched.records {
            Located::Here(slice) if slice.size > 0 => offset = slice.next.0, // perhaps only up to where a segment ends
            Located::Here(_) => break,
            _ => panic!("it is little, and there"),
        }
    }
    aborted.dedup();
    (offset, aborted)
}

fn from(offset: i64, isolation: Isolation) -> FetchFrom {
    FetchFrom {
        offset: Offset(offset),
        max_bytes: 1 << 20,
        min_one: true,
        leader_epoch: None,
        last_fetched_epoch: None,
        isolation,
    }
}

#[test]
fn readers_of_what_was_committed_wait_for_the_first_open_transaction_and_learn_of_those_given_up() {
    let mut cluster = Cluster::of(3);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let leader = cluster.broker(1).partition(0);
    cluster.broker(1).produce_committed(0, 1, 10); // at 0
    assert_eq!(append(&leader, ONE, 0), Ok(Offset(1)));
    assert_eq!(append(&leader, TWO, 0), Ok(Offset(3)));
    assert_eq!(append(&leader, ONE, 2), Ok(Offset(5)));
    assert_eq!(end(&cluster, 1, &marker(TWO, false)), Offset(7));
    cluster.converge(0, 1);
    assert_eq!(read(&leader, 0), (1, vec![]), "the transaction of producer 1 is open");
    assert_eq!(leader.latest(Isolation::ReadCommitted).unwrap().0, Offset(1));
    assert_eq!(leader.latest(Isolation::ReadUncommitted).unwrap().0, Offset(8));
    let end_of_search = |isolation| leader.search_timestamp(WallMillis(0), isolation).unwrap().1;
    let ends = [Isolation::ReadCommitted, Isolation::ReadUncommitted].map(end_of_search);
    assert_eq!(ends, [Offset(1), Offset(8)]);

    assert_eq!(end(&cluster, 1, &marker(ONE, true)), Offset(8));
    assert_eq!(read(&leader, 0), (9, vec![(2, 3, 7)]));
    assert_eq!(read(&leader, 8), (9, vec![]), "behind the marker there is nothing to leave out");

    // The next leader knows the same, and who is in a transaction. So does a process that begins with its files.
    assert_eq!(append(&leader, ONE, 4), Ok(Offset(9)));
    cluster.converge(0, 1);
    cluster.elect(0, 2, 1);
    let next = cluster.broker(2).partition(0);
    cluster.broker(2).produce_committed(0, 1, 10);
    assert_eq!(read(&next, 0), (9, vec![(2, 3, 7)]));
    assert_eq!(next.verification_needed(ONE, EPOCH, None), None, "its transaction is open");
    assert_eq!(end(&cluster, 2, &marker(ONE, false)), Offset(12));
    cluster.converge(0, 2);
    cluster.kill(NodeId(3));
    cluster.start(NodeId(3));
    cluster.open(NodeId(3), 0);
    cluster.elect(0, 3, 2);
    cluster.broker(3).produce_committed(0, 1, 10);
    assert_eq!(read(&cluster.broker(3).partition(0), 0), (14, vec![(2, 3, 7), (1, 9, 12)]));
}

#[test]
fn no_transaction_begins_that_its_coordinator_does_not_know_of() {
    let cluster = Cluster::of(1);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let leader = cluster.broker(1).partition(0);
    let produce = |epoch, sequence| {
        let produced = leader.produce(vec![within(ONE, epoch, sequence)], Acks::Leader);
        produced.map(|produced| produced.base)
    };
    assert_eq!(produce(EPOCH, 0), Err(PartitionError::UnknownTransaction));
    let late = leader.verification_needed(ONE, EPOCH, None).expect("nothing is known of it");
    end(&cluster, 1, &marker(ONE, false)); // the coordinator gave it up meanwhile
    leader.verified(late);
    assert_eq!(produce(EPOCH, 0), Err(PartitionError::UnknownTransaction), "a late answer revives nothing");

    leader.verified(leader.verification_needed(ONE, EPOCH, None).expect("a marker ends what was known"));
    assert_eq!(produce(EPOCH, 0), Ok(Offset(1)));
    assert_eq!(leader.verification_needed(ONE, EPOCH, None), None);
    assert_eq!(produce(EPOCH, 2), Ok(Offset(3)), "it is open now");
    for (epoch, first) in [(EPOCH, 4), (ProducerEpoch(EPOCH.0 + 1), 0)] {
        let outside = BatchBuilder::idempotent(ONE, epoch, first).record(WallMillis(1), None, Some(b"x"), &[]).build();
        assert_eq!(leader.produce(vec![outside], Acks::Leader).err(), Some(PartitionError::OutsideTransaction));
    }
    end(&cluster, 1, &marker(ONE, true));
    assert_eq!(produce(EPOCH, 2), Ok(Offset(3)), "a repeated batch is answered as the first was");
    assert_eq!(produce(EPOCH, 4), Err(PartitionError::UnknownTransaction));
    assert_eq!(leader.log_ends().end, Offset(6), "what was refused was not appended");
}

#[test]
fn the_first_batch_of_a_transaction_is_not_overtaken_when_its_coordinator_could_not_be_asked() {
    let cluster = Cluster::of(1);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let leader = cluster.broker(1).partition(0);
    let produce = |sequence| {
        let produced = leader.produce(vec![within(ONE, EPOCH, sequence)], Acks::Leader);
        produced.map(|produced| produced.base)
    };
    leader.verification_needed(ONE, EPOCH, Some(Sequence(0))).expect("nothing is known of it"); // no answer comes
    let guard = leader.verification_needed(ONE, EPOCH, Some(Sequence(2))).expect("it was not confirmed");
    leader.verified(guard);
    assert_eq!(produce(2), Err(PartitionError::OutOfOrderSequence { expected: 0 }));
    assert_eq!((produce(0), produce(2)), (Ok(Offset(0)), Ok(Offset(2))));
}

#[test]
fn a_late_copy_of_a_committed_batch_does_not_block_the_next_transaction() {
    let cluster = Cluster::of(1);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let leader = cluster.broker(1).partition(0);
    append(&leader, ONE, 0).unwrap();
    end(&cluster, 1, &marker(ONE, true));
    // The late copy starts a verification, which the coordinator rejects.
    leader.verification_needed(ONE, EPOCH, Some(Sequence(0))).expect("no transaction is open");
    assert_eq!(append(&leader, ONE, 4), Err(PartitionError::OutOfOrderSequence { expected: 2 }));
    assert_eq!(append(&leader, ONE, 2), Ok(Offset(3)));
}

#[test]
fn a_marker_is_refused_from_a_coordinator_that_was_replaced_and_repeated_by_its_successor() {
    let cluster = Cluster::of(2);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let leader = cluster.broker(1).partition(0);
    append(&leader, ONE, 0).unwrap();
    let of = |coordinator_epoch| TransactionMarker { coordinator_epoch, ..marker(ONE, true) };
    end(&cluster, 1, &of(4));
    end(&cluster, 1, &of(5));
    let fenced = PartitionError::CoordinatorFenced { current: 5 };
    assert_eq!(leader.append_marker(&of(4)), Err(fenced.clone()));
    cluster.converge(0, 1);
    cluster.elect(0, 2, 1);
    let next = cluster.broker(2).partition(0);
    assert_eq!(next.append_marker(&of(4)), Err(fenced), "a follower has learnt it, too");
    let producers = next.active_producers();
    let shown: Vec<_> = producers.iter().map(|row| (row.coordinator_epoch, row.current_txn_first_offset)).collect();
    assert_eq!(shown, [(5, Offset(-1))]);
}

#[test]
fn who_waits_behind_a_transaction_is_woken_when_it_has_ended_and_not_before() {
    let cluster = Cluster::of(1);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let leader = cluster.broker(1).partition(0);
    append(&leader, ONE, 0).unwrap();
    let news = Arc::new(News::default());
    for (tag, isolation) in [(1, Isolation::ReadCommitted), (2, Isolation::ReadUncommitted)] {
        leader.fetch(&from(2, isolation), Some(&Watch::new(tag, &news))).unwrap();
    }
    leader.produce(vec![batch(0, 1, 10)], Acks::Leader).unwrap();
    assert_eq!(news.take(), [2]);
    end(&cluster, 1, &marker(ONE, true));
    assert_eq!(news.take(), [1]);
}

#[test]
fn records_may_be_deleted_while_their_transaction_is_open() {
    let cluster = Cluster::of(1);
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let leader = cluster.broker(1).partition(0);
    append(&leader, ONE, 0).unwrap();
    append(&leader, ONE, 2).unwrap();
    leader.delete_before(Some(Offset(3))).unwrap();
    assert_eq!(leader.latest(Isolation::ReadCommitted).unwrap().0, Offset(3));
    assert_eq!(read(&leader, 3), (3, vec![]));
    end(&cluster, 1, &marker(ONE, false));
    assert_eq!(read(&leader, 3), (5, vec![(1, 0, 4)]));
}

#[test]
fn offsets_in_a_transaction_open_it_in_the_coordinators_partition() {
    let cluster = Cluster::of(2);
    cluster.create(0);
    cluster.elect(0, 1, 3);
    let leader = cluster.broker(1).partition(0);
    for at in [0, 2, 4] {
        assert_eq!(leader.append_in(LeaderEpoch(3), within(ONE, EPOCH, 0)), Ok(Offset(at + 1)));
    }
    cluster.converge(0, 1);
    assert_eq!(leader.latest(Isolation::ReadCommitted).unwrap().0, Offset(0));
    let refused = leader.append_marker_in(LeaderEpoch(2), &marker(ONE, false)).err();
    assert!(matches!(refused, Some(PartitionError::NotLeader { .. })), "{refused:?}");
    assert_eq!(leader.append_marker_in(LeaderEpoch(3), &marker(ONE, false)), Ok(Offset(6)));
    until("the marker is committed", || leader.latest(Isolation::ReadCommitted).unwrap().0 == Offset(7));
    assert_eq!(read(&leader, 0), (7, vec![(1, 0, 6)]));
    let rows = leader.active_producers();
    assert_eq!((rows.len(), rows[0].last_sequence), (1, -1), "no sequence was noted");
}

#[test]
fn an_open_transaction_bounds_compaction() {
    let mut cluster = Cluster::of(1);
    cluster.settings.log.segment_bytes = 400;
    cluster.settings.keep.compact = Some(CompactionRules {
        dirty_millionths_min: 0,
        lag_ms_min: 0,
        lag_ms_max: i64::MAX,
        delete_retention_ms: i64::MAX,
    });
    cluster.create(0);
    cluster.elect(0, 1, 0);
    let broker = cluster.broker(1);
    let leader = broker.partition(0);
    let flush = || {
        let flush = leader.begin_flush().unwrap();
        flush.run().unwrap();
        leader.flushed(&flush);
    };
    append(&leader, ONE, 0).unwrap();
    for value in 0..20u8 {
        broker.produce_key(0, "a", &[value; 50]);
    }
    flush();
    assert_eq!(leader.dirt().unwrap(), None, "all of it lies behind the beginning of a transaction");
    end(&cluster, 1, &marker(ONE, false));
    broker.produce_key(0, "end", &[0; 300]);
    flush();
    let before = leader.size();
    broker.compact(0);
    assert!(leader.size() < before / 2, "{} of {before} bytes are left", leader.size());
}
