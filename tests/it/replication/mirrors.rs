//! Tests of a mirror's appends: the source's offsets and transactions reach every replica, and clients cannot write.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use dohle::base::clock::WallMillis;
use dohle::base::ids::{LeaderEpoch, LogEnd, NodeId, Offset, ProducerEpoch, ProducerId};
use dohle::base::ledger::Owner;
use dohle::kafka_wire::ErrorCode;
use dohle::metadata::mirrors::PartitionWriter;
use dohle::partition::{Partition, PartitionError, TargetRole};
use dohle::record::{Batch, BatchBuilder, TransactionMarker};
use dohle::replication_rules::leader::Acks;

use super::cluster::{Cluster, batch};
use super::node::sole_leader;
use super::transactions::read_committed;
use crate::kafka_api::wire::now;

const EPOCH: LeaderEpoch = LeaderEpoch(0);
const SOURCE_EPOCH: LeaderEpoch = LeaderEpoch(77);
const FAR: i64 = 3 << 31;

fn at(base: i64, mut batch: Batch) -> Batch {
    batch.assign(Offset(base), SOURCE_EPOCH);
    batch
}

/// Returns a transactional batch of one record. All have the same sequence, which no leader would take from a client.
fn txn_batch(producer: i64) -> Batch {
    let builder = BatchBuilder::transactional(ProducerId(producer), ProducerEpoch(3), 40);
    builder.record(WallMillis(1), Some(b"key"), Some(b"value"), &[]).build()
}

fn marker(producer: i64, is_commit: bool) -> TransactionMarker {
    let producer = ProducerId(producer);
    TransactionMarker { producer, epoch: ProducerEpoch(3), coordinator_epoch: 5, is_commit, version: 1 }
}

fn set_writer(partition: &Arc<Partition>, writer: PartitionWriter) {
    partition.set_writer(writer, Some("old".into()));
}

/// Returns a cluster of one broker, and its mirrored partition.
fn start_alone() -> (Cluster, Arc<Partition>) {
    let cluster = Cluster::new(1);
    cluster.create(0);
    let leader = cluster.broker(1).partition(0);
    set_writer(&leader, PartitionWriter::Mirror);
    leader.apply_role(&sole_leader(EPOCH.0)).unwrap();
    (cluster, leader)
}

#[test]
fn copied_batches_keep_their_offsets_on_every_replica_and_after_a_crash() {
    let mut cluster = Cluster::new(3);
    cluster.settings.log.segment_bytes = 200;
    cluster.create(0);
    cluster.elect(0, 1, EPOCH.0);
    let leader = cluster.broker(1).partition(0);
    set_writer(&leader, PartitionWriter::Mirror);

    let copied = vec![
        at(FAR, txn_batch(1)),
        at(FAR + 5, txn_batch(2)),
        at(FAR + 6, txn_batch(1)),
        at(3 * FAR, marker(1, false).batch(WallMillis(1))),
        at(3 * FAR + 1, marker(2, true).batch(WallMillis(1))),
    ];
    let mut expected = Vec::new();
    for mut batch in copied.iter().cloned() {
        batch.assign(batch.header().base_offset, EPOCH);
        expected.push(*batch.header());
    }
    let end = 3 * FAR + 2;
    assert_eq!(leader.append_copied(EPOCH, Offset(0), copied.clone()), Ok(Offset(end)));
    assert_eq!(leader.append_copied(EPOCH, Offset(0), copied), Err(PartitionError::OffsetOutOfRange));
    cluster.converge(0, 1);
    let mut stored = Bytes::from(cluster.bytes(1, 0));
    let mut with_records = Vec::new();
    let mut next = Offset(0);
    while let Ok(batch) = Batch::split_from(&mut stored) {
        batch.verify().unwrap();
        let header = *batch.header();
        if header.count > 0 {
            assert_eq!(header.base_offset, next, "recovery would reject a log that a crash has cut after this batch");
            with_records.push(header);
        }
        next = header.next_offset();
    }
    assert_eq!(with_records, expected, "only the leader epochs should have changed");
    assert_eq!(read_committed(&leader, 0), (end, vec![(1, FAR, 3 * FAR)]));

    leader.skip_to(EPOCH, Offset(end), Offset(5 * FAR)).unwrap();
    cluster.converge(0, 1);
    cluster.kill(NodeId(2));
    cluster.start(NodeId(2));
    cluster.open(NodeId(2), 0);
    cluster.elect(0, 2, 1);
    cluster.converge(0, 2);
    assert_eq!(read_committed(&cluster.broker(2).partition(0), 7), (5 * FAR, vec![(1, FAR, 3 * FAR)]));
}

#[test]
fn each_writer_excludes_the_others() {
    let (_cluster, leader) = start_alone();
    let read_only = ErrorCode::PolicyViolation;
    let not_yet = ErrorCode::NotEnoughReplicas;
    let wrong_writer = ErrorCode::NotLeaderOrFollower;
    let accepted = ErrorCode::None;
    let code = |error: Option<PartitionError>| error.map_or(accepted, |error| error.code());
    for (writer, clients, markers, copies, aborts) in [
        (PartitionWriter::Demotion, read_only, read_only, wrong_writer, wrong_writer),
        (PartitionWriter::Mirror, read_only, read_only, accepted, wrong_writer),
        (PartitionWriter::Promotion, not_yet, not_yet, wrong_writer, accepted),
        (PartitionWriter::Clients, accepted, accepted, wrong_writer, wrong_writer),
    ] {
        set_writer(&leader, writer);
        assert_eq!(code(leader.produce(vec![batch(0, 1, 10)], Acks::Leader).err()), clients, "{writer:?}");
        assert_eq!(code(leader.append_in_epoch(EPOCH, batch(0, 1, 10)).err()), clients, "{writer:?}");
        assert_eq!(code(leader.delete_before(None).err()), clients, "{writer:?}");
        assert_eq!(code(leader.append_marker(&marker(1, true)).err()), markers, "{writer:?}");

        let end = leader.log_ends().end;
        assert_eq!(code(leader.append_copied(EPOCH, end, vec![at(end.0, batch(0, 1, 10))]).err()), copies);
        assert_eq!(code(leader.follow_source_start(end).err()), copies, "{writer:?}");
        assert_eq!(code(leader.abort_for_promotion(EPOCH, &BTreeSet::new()).err()), aborts, "{writer:?}");
    }

    set_writer(&leader, PartitionWriter::Mirror);
    let error = leader.produce(vec![batch(0, 1, 10)], Acks::Leader).unwrap_err();
    assert!(error.to_string().contains("`dohle mirror promote old`"), "{error}");
}

#[test]
fn a_demoted_log_grows_only_by_the_markers_of_its_open_transactions() {
    let (_cluster, leader) = start_alone();
    leader.append_copied(EPOCH, Offset(0), vec![at(0, txn_batch(1))]).unwrap();
    set_writer(&leader, PartitionWriter::Demotion);
    assert_eq!(leader.append_marker(&marker(1, true)), Ok((EPOCH, Offset(1))));

    // Another cluster may already have taken over at this end, so its first record will have the next offset.
    assert!(leader.append_marker(&marker(1, true)).is_err(), "a repeated marker was appended");
    assert!(leader.append_marker(&marker(2, false)).is_err(), "the marker of an empty transaction was appended");
    assert_eq!(leader.log_ends().end, Offset(2));
}

#[test]
fn a_repeated_marker_is_acknowledged_only_after_the_first_one_is_committed() {
    let cluster = Cluster::new(3);
    cluster.create(0);
    cluster.elect_on(NodeId(1), 0, 1, EPOCH.0);
    let leader = cluster.broker(1).partition(0);
    set_writer(&leader, PartitionWriter::Mirror);
    leader.append_copied(EPOCH, Offset(0), vec![at(0, txn_batch(1))]).unwrap();
    set_writer(&leader, PartitionWriter::Demotion);
    let producer = ProducerId(1);
    assert!(leader.skip_marker(EPOCH, producer).is_err(), "the marker of an open transaction was left out");

    // The followers have not started to copy, so a failover would lose this marker.
    leader.append_marker(&marker(1, true)).unwrap();
    let mut committed = leader.skip_marker(EPOCH, producer).unwrap().expect("the retry should wait for the commit");
    assert!(committed.try_recv().is_err(), "the retry was acknowledged before the commit");
    assert!(leader.skip_marker(LeaderEpoch(1), producer).is_err(), "the log of another epoch was taken as evidence");

    for follower in [2, 3] {
        cluster.elect_on(NodeId(follower), 0, 1, EPOCH.0);
    }
    cluster.broker(1).wait_for(committed);
    assert!(leader.skip_marker(EPOCH, producer).unwrap().is_none());
}

#[test]
fn open_transactions_are_aborted_in_a_gap_that_has_room_and_at_a_promotion() {
    let (_cluster, leader) = start_alone();
    leader.append_copied(EPOCH, Offset(0), vec![at(0, txn_batch(1)), at(1, txn_batch(2))]).unwrap();
    assert_eq!(leader.abort_in_gap(EPOCH, Offset(2), Offset(3)), Ok(false));
    assert_eq!(leader.abort_in_gap(EPOCH, Offset(2), Offset(4)), Ok(true));

    // The source continues a transaction that was aborted in the gap.
    leader.append_copied(EPOCH, Offset(4), vec![at(9, txn_batch(1))]).unwrap();
    let position = leader.mirror_position().unwrap();
    assert_eq!((position.end, position.last_stable, position.open_transactions), (Offset(10), Offset(9), 1));

    set_writer(&leader, PartitionWriter::Promotion);
    leader.abort_for_promotion(EPOCH, &BTreeSet::new()).unwrap();
    assert_eq!(read_committed(&leader, 0), (11, vec![(1, 0, 2), (2, 1, 3), (1, 9, 10)]));
}

#[test]
fn a_local_transaction_survives_the_loss_of_its_promotion() {
    let (_cluster, leader) = start_alone();
    leader.append_copied(EPOCH, Offset(0), vec![at(0, txn_batch(1)), at(1, txn_batch(2))]).unwrap();
    assert_eq!(leader.list_possibly_local(), [], "an ordinary promotion should need no coordinator");

    let recovered = LeaderEpoch(9);
    let TargetRole::Lead(mut assignment) = sole_leader(recovered.0) else { unreachable!() };
    assignment.unclean_epoch = Some(recovered);
    leader.apply_role(&TargetRole::Lead(assignment)).unwrap();
    assert_eq!(leader.list_possibly_local().len(), 2);
    assert_eq!(leader.check_skipped_marker(ProducerId(2)), Err(PartitionError::RequestTimedOut));
    assert_eq!(leader.check_skipped_marker(ProducerId(3)), Ok(()));

    set_writer(&leader, PartitionWriter::Promotion);
    leader.abort_for_promotion(recovered, &BTreeSet::from([ProducerId(2)])).unwrap();
    set_writer(&leader, PartitionWriter::Clients);
    leader.append_marker(&marker(2, true)).unwrap();
    assert_eq!(read_committed(&leader, 0), (4, vec![(1, 0, 2)]));
}

#[test]
fn a_source_cannot_open_any_number_of_transactions() {
    let (_cluster, leader) = start_alone();
    let open = |count: i64| -> Vec<Batch> { (0..count).map(|number| at(number, txn_batch(number))).collect() };
    assert_eq!(leader.append_copied(EPOCH, Offset(0), open(10_001)), Err(PartitionError::TooManyProducers));
    assert_eq!(leader.append_copied(EPOCH, Offset(0), open(10_000)), Ok(Offset(10_000)));

    let replacement = vec![at(10_000, marker(0, true).batch(WallMillis(1))), at(10_001, txn_batch(10_001))];
    assert_eq!(leader.append_copied(EPOCH, Offset(10_000), replacement), Ok(Offset(10_002)));
}

/// Returns an idempotent batch of one record. The source and this cluster have both allocated its producer id.
fn idempotent_batch(epoch: i16, sequence: i32, value: &[u8]) -> Batch {
    let builder = BatchBuilder::idempotent(ProducerId(7), ProducerEpoch(epoch), sequence);
    builder.record(now(), None, Some(value), &[]).build()
}

fn colliding_batch(epoch: i16, sequence: i32) -> Batch {
    idempotent_batch(epoch, sequence, b"copied")
}

/// Returns the offset with which a local producer's batch is acknowledged.
fn produce_colliding(leader: &Arc<Partition>, sequence: i32) -> i64 {
    leader.produce(vec![idempotent_batch(0, sequence, b"local")], Acks::Leader).unwrap().base.0
}

fn promote_at(partition: &Arc<Partition>, epoch: i32, end: i64) {
    partition.set_copied_end(LogEnd { epoch: LeaderEpoch(epoch), offset: Offset(end) });
    set_writer(partition, PartitionWriter::Clients);
}

#[test]
fn no_leader_mistakes_a_local_producer_for_a_copied_one() {
    for copied_epoch in [0, 4] {
        let mut cluster = Cluster::new(3);
        cluster.create(0);
        cluster.elect(0, 1, EPOCH.0);
        let leader = cluster.broker(1).partition(0);
        set_writer(&leader, PartitionWriter::Mirror);
        let copied = (0..3).map(|number| at(i64::from(number), colliding_batch(copied_epoch, number)));
        leader.append_copied(EPOCH, Offset(0), copied.collect()).unwrap();
        cluster.converge(0, 1);
        promote_at(&leader, EPOCH.0, 3);
        assert_eq!([0, 0].map(|sequence| produce_colliding(&leader, sequence)), [3, 3]);
        cluster.converge(0, 1);

        // This follower learns of the promotion only after it has copied a local batch.
        let follower = cluster.broker(2).partition(0);
        promote_at(&follower, EPOCH.0, 3);
        cluster.elect(0, 2, 1);
        assert_eq!([0, 1].map(|sequence| produce_colliding(&follower, sequence)), [3, 4]);
        cluster.converge(0, 2);

        cluster.kill(NodeId(3));
        cluster.start(NodeId(3));
        cluster.open(NodeId(3), 0);
        let recovered = cluster.broker(3).partition(0);
        promote_at(&recovered, EPOCH.0, 3);
        cluster.elect(0, 3, 2);
        assert_eq!([0, 1, 2].map(|sequence| produce_colliding(&recovered, sequence)), [3, 4, 5]);
    }
}

#[test]
fn every_leader_recognizes_the_retry_of_a_copied_batch() {
    let mut cluster = Cluster::new(3);
    cluster.create(0);
    cluster.elect(0, 1, EPOCH.0);
    let sent = [40, 41, 42].map(|sequence| colliding_batch(0, sequence));
    let retry_all = |leader: &Arc<Partition>| {
        let results = leader.produce_each(sent.to_vec(), Acks::Leader, &Owner::CLUSTER);
        results.into_iter().map(|result| result.unwrap().base.0).collect::<Vec<_>>()
    };

    // The source has stored two of the three batches that are in flight.
    let leader = cluster.broker(1).partition(0);
    set_writer(&leader, PartitionWriter::Mirror);
    leader.append_copied(EPOCH, Offset(0), vec![at(0, sent[0].clone()), at(1, sent[1].clone())]).unwrap();
    promote_at(&leader, EPOCH.0, 2);
    assert_eq!(retry_all(&leader), [0, 1, 2]);
    assert_eq!(retry_all(&leader), [0, 1, 2]);
    cluster.converge(0, 1);

    cluster.kill(NodeId(3));
    cluster.start(NodeId(3));
    cluster.open(NodeId(3), 0);
    let recovered = cluster.broker(3).partition(0);
    promote_at(&recovered, EPOCH.0, 2);
    cluster.elect(0, 3, 1);
    assert_eq!(retry_all(&recovered), [0, 1, 2]);
    assert_eq!(recovered.log_ends().end, Offset(3));
}

#[test]
fn a_possible_retry_of_a_deleted_copied_batch_is_refused() {
    let (_cluster, leader) = start_alone();
    let sent = colliding_batch(0, 0);
    leader.append_copied(EPOCH, Offset(0), vec![at(0, sent.clone())]).unwrap();
    promote_at(&leader, EPOCH.0, 1);
    assert_eq!(leader.delete_before(None).unwrap().log_start, Offset(1));

    let error = leader.produce(vec![sent], Acks::Leader).unwrap_err();
    assert_eq!(error, PartitionError::PossibleRetry { offset: Offset(0) });
    assert_eq!(error.code(), ErrorCode::RequestTimedOut, "the client must not take the batch for unwritten");

    // A client takes a new epoch once it has given up.
    assert_eq!(leader.produce(vec![colliding_batch(1, 0)], Acks::Leader).unwrap().base, Offset(1));
}

/// Makes a replica the leader in `epoch`, after an unclean election in epoch 2.
fn lead_after_unclean_election(partition: &Arc<Partition>, epoch: i32) {
    let TargetRole::Lead(mut assignment) = sole_leader(epoch) else { unreachable!() };
    assignment.unclean_epoch = Some(LeaderEpoch(2));
    partition.apply_role(&TargetRole::Lead(assignment)).unwrap();
}

#[test]
fn an_unclean_leader_finds_the_end_of_its_own_copied_batches() {
    // This log has two copied batches. The one that was promoted had fewer or more, in this epoch or in a later one.
    for (promoted_epoch, promoted_end) in [(1, 1), (1, 9), (0, 9)] {
        let (_cluster, leader) = start_alone();
        let copied = vec![at(0, colliding_batch(0, 0)), at(1, colliding_batch(0, 1))];
        leader.append_copied(EPOCH, Offset(0), copied).unwrap();
        promote_at(&leader, promoted_epoch, promoted_end);

        lead_after_unclean_election(&leader, 2);
        assert_eq!([0, 1].map(|sequence| produce_colliding(&leader, sequence)), [2, 3], "promoted at {promoted_end}");
        lead_after_unclean_election(&leader, 3);
        assert_eq!([0, 1].map(|sequence| produce_colliding(&leader, sequence)), [2, 3], "promoted at {promoted_end}");
    }
}

#[test]
fn a_leader_keeps_the_local_producers_from_before_the_start_of_its_log() {
    let (_cluster, leader) = start_alone();
    leader.append_copied(EPOCH, Offset(0), vec![at(0, colliding_batch(0, 0))]).unwrap();
    promote_at(&leader, EPOCH.0, 1);
    lead_after_unclean_election(&leader, 2);
    assert_eq!(produce_colliding(&leader, 0), 1);
    assert_eq!(leader.delete_before(None).unwrap().log_start, Offset(2));

    lead_after_unclean_election(&leader, 3);
    assert_eq!(produce_colliding(&leader, 0), 1, "the retry was stored a second time");
}
