//! Tests of the verdicts on transactions that a leader reports as open.

use super::harness::*;
use crate::base::ids::{LeaderEpoch, LogEnd, NodeId, Offset, PartitionIndex};
use crate::coordinator::Reply;
use crate::coordinator::transaction::{OpenTransaction, ProducerIdAndEpoch, Verdict};
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::add_partitions_to_txn::UncleanElection;
use crate::metadata::MetadataRecord;
use crate::metadata::partitions::ReplicaSet;

/// Checks a transaction in a partition of `orders`, and describes the verdict.
pub(super) fn verdict(shard: &mut TestShard, producer: ProducerIdAndEpoch, index: i32) -> String {
    check(shard, OpenTransaction { partition: (ORDERS, PartitionIndex(index)), producer, end: None })
}

fn check(shard: &mut TestShard, open: OpenTransaction) -> String {
    let end = shard.log.end();
    let Reply { response, after } = shard.with(|transactions, env| transactions.check_open(env, &[open]));
    match response.unwrap()[0] {
        Verdict::Ended(marker) => {
            assert_eq!(after, Some(end), "only a new commit proves that the coordinator has not been replaced");
            format!("{} in epoch {}", if marker.is_commit { "commit" } else { "abort" }, marker.epoch)
        }
        other => format!("{other:?}"),
    }
}

/// Reports where the first partition of `orders` has stored the marker that the coordinator has requested.
fn store_marker(shard: &mut TestShard, end: LogEnd) {
    let request = shard.markers[0].clone();
    let ends = [((ORDERS, PartitionIndex(0)), end)];
    shard.transactions.on_markers_stored(&request.transactional_id, &request.marker, &ends);
}

fn at(epoch: i32, offset: i64) -> LogEnd {
    LogEnd { epoch: LeaderEpoch(epoch), offset: Offset(offset) }
}

/// Aborts a transaction in the first partition of `orders` without an epoch bump. Its marker ends at `end`.
fn abort_as_older_client(shard: &mut TestShard, end: LogEnd) -> ProducerIdAndEpoch {
    let producer = shard.new_producer();
    shard.send_add(3, ID, producer, &[0], false);
    shard.send_end(3, ID, producer, false);
    store_marker(shard, end);
    shard.write_markers();
    producer
}

/// Changes the leader of the first partition of `orders` until it has reached `epoch`, whose election is unclean.
fn elect_uncleanly(shard: &mut TestShard, epoch: i32) {
    let mut elected = shard.image.topics().get(ORDERS).unwrap().partition(PartitionIndex(0)).unwrap().clone();
    while elected.state.leader_epoch < LeaderEpoch(epoch) {
        let state = &mut elected.state;
        state.leader = state.leader.xor(Some(NodeId(1)));
        state.isr = if state.leader.is_some() { ReplicaSet::at(0) } else { ReplicaSet::EMPTY };
        state.leader_epoch = state.leader_epoch.next();
        state.partition_epoch = state.partition_epoch.next();
        state.unclean_epoch = Some(state.leader_epoch);
        let partitions = vec![(PartitionIndex(0), elected.clone())];
        shard.image.apply(shard.image.applied(), &MetadataRecord::PartitionsReassigned { topic: ORDERS, partitions });
    }
}

#[test]
fn a_transaction_is_left_alone_until_its_markers_are_written() {
    let mut shard = TestShard::new();
    let current = shard.new_producer();
    shard.add(current, &[0]).unwrap();
    assert_eq!(verdict(&mut shard, current, 0), "Pending");
    shard.end(current, true).unwrap();
    assert_eq!(verdict(&mut shard, current, 0), "Pending");

    shard.delete(ORDERS);
    shard.write_markers();
    assert_eq!(verdict(&mut shard, current, 0), "Pending");
    shard.restore(ORDERS);
    assert_eq!(verdict(&mut shard, current, 0), "Pending");
}

#[test]
fn a_commit_is_reported_only_for_the_epoch_and_the_partitions_that_it_covered() {
    let mut shard = TestShard::new();
    let first = shard.new_producer();
    let (second, third) = (first.bump(), first.bump().bump());
    for (producer, is_commit) in [(first, false), (second, true)] {
        shard.add(producer, &[0]).unwrap();
        shard.end(producer, is_commit).unwrap();
        shard.write_markers();
    }
    shard.add(third, &[0]).unwrap();
    shard.fail_over();
    assert_eq!(verdict(&mut shard, second, 0), "commit in epoch 2");
    assert_eq!(verdict(&mut shard, second, 1), "abort in epoch 1");
    assert_eq!(verdict(&mut shard, first, 0), "abort in epoch 0");
    assert_eq!(verdict(&mut shard, third, 1), "abort in epoch 2");
    assert_eq!((verdict(&mut shard, third, 0).as_str(), shard.state().as_str()), ("Pending", "Ongoing"));
}

#[test]
fn a_commit_without_an_epoch_bump_proves_nothing_about_an_open_transaction() {
    let mut shard = TestShard::new();
    let current = shard.new_producer();
    shard.send_add(3, ID, current, &[0], false);
    shard.send_end(3, ID, current, true);
    shard.write_markers();
    assert_eq!(verdict(&mut shard, current, 0), "abort in epoch 0");
}

#[test]
fn a_marker_that_is_being_written_is_not_that_of_an_earlier_epoch() {
    let mut shard = TestShard::new();
    let first = shard.new_producer();
    let second = first.bump();
    shard.add(first, &[0]).unwrap();
    shard.end(first, true).unwrap();
    shard.write_markers();
    shard.add(second, &[0]).unwrap();
    shard.end(second, true).unwrap();

    // Each verdict rewrites the Prepare record, which must not replace the proof of the first commit.
    for _ in 0..2 {
        assert_eq!(verdict(&mut shard, first, 0), "commit in epoch 1");
    }
    assert_eq!(verdict(&mut shard, second, 0), "Pending");
}

#[test]
fn without_an_epoch_bump_the_position_of_the_last_marker_separates_transactions() {
    let mut shard = TestShard::new();
    let producer = abort_as_older_client(&mut shard, at(1, 10));
    let partition = (ORDERS, PartitionIndex(0));
    shard.send_add(3, ID, producer, &[0], false);
    shard.fail_over();

    let open = |end| OpenTransaction { partition, producer, end: Some(end) };
    assert_eq!(check(&mut shard, open(at(1, 9))), "abort in epoch 0");
    assert_eq!(check(&mut shard, open(at(1, 11))), "Pending");
    assert_eq!(check(&mut shard, open(at(2, 3))), "Pending", "a shorter log has been elected since");

    // A marker that the next coordinator repeats must not be compared with its own position.
    shard.send_end(3, ID, producer, true);
    store_marker(&mut shard, at(1, 20));
    check(&mut shard, open(at(1, 9)));
    shard.fail_over();
    assert_eq!(shard.markers[0].previous, [(partition, at(1, 10))].into());

    shard.write_markers();
    shard.advance(8 * DAY);
    shard.fail_over();
    assert!(shard.transactions.last_markers.0.is_empty(), "the positions should expire with their producer");
}

#[test]
fn a_batch_is_verified_only_once_the_coordinator_knows_of_its_leaders_unclean_election() {
    let mut shard = TestShard::new();
    let producer = shard.new_producer();
    shard.send_add(3, ID, producer, &[0], false);
    let mut request = build_add_request(ID, producer, &[0], true);
    request.topics[0].topic_id = ORDERS.0;
    request.topics[0].unclean_elections = vec![UncleanElection { leader_epoch: 4, ..Default::default() }];

    for (known_epoch, expected) in [(3, Err(ErrorCode::CoordinatorLoadInProgress)), (4, Ok(None)), (5, Ok(None))] {
        elect_uncleanly(&mut shard, known_epoch);
        let sent = shard.send(|transactions, env, id| transactions.add_partitions(env, 5, &request, id));
        assert_eq!(shard.result_now(sent), expected, "the coordinator knows epoch {known_epoch}");
    }
}

#[test]
fn an_abort_that_bumps_the_epoch_is_told_apart_from_the_commit_of_an_older_client() {
    let mut shard = TestShard::new();
    let first = shard.new_producer();
    let partition = (ORDERS, PartitionIndex(0));
    shard.send_add(3, ID, first, &[0], false);
    shard.advance(TIMEOUT_MS as u64 + 1);
    store_marker(&mut shard, at(1, 10));
    shard.write_markers();

    shard.send_add(3, ID, first.bump(), &[0], false);
    shard.send_end(3, ID, first.bump(), true);
    assert_eq!(shard.markers[0].previous, [(partition, at(1, 10))].into());
    assert_eq!(
        check(&mut shard, OpenTransaction { partition, producer: first, end: Some(at(1, 9)) }),
        "abort in epoch 0"
    );
}

#[test]
fn a_commit_is_not_reported_for_an_older_protocols_transaction_in_the_same_epoch() {
    let mut shard = TestShard::new();
    let producer = abort_as_older_client(&mut shard, at(1, 10));
    shard.add(producer, &[0]).unwrap();
    shard.end(producer, true).unwrap();
    shard.write_markers();

    // The position of a later marker must not hide which transaction was committed.
    shard.add(producer.bump(), &[0]).unwrap();
    shard.end(producer.bump(), false).unwrap();
    store_marker(&mut shard, at(1, 20));
    shard.write_markers();

    let open = |end| OpenTransaction { partition: (ORDERS, PartitionIndex(0)), producer, end: Some(end) };
    for _ in 0..2 {
        assert_eq!(check(&mut shard, open(at(1, 9))), "abort in epoch 0");
        assert_eq!(check(&mut shard, open(at(1, 11))), "commit in epoch 1");
        shard.fail_over();
    }
}

#[test]
fn a_coordinator_decides_nothing_about_producers_and_epochs_that_it_does_not_know() {
    let mut shard = TestShard::new();
    let current = shard.new_producer();
    assert_eq!(verdict(&mut shard, producer(7, 0), 0), "Unknown");
    assert_eq!(verdict(&mut shard, current.bump(), 0), "Unknown");
    shard.advance(8 * DAY);
    assert_eq!(verdict(&mut shard, current, 0), "Unknown");
}
