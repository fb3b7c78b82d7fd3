//! Tests of the verdicts on transactions that a leader reports as open.

use super::harness::*;
use crate::base::ids::{LeaderEpoch, LogEnd, NodeId, Offset, PartitionIndex};
use crate::coordinator::Reply;
use crate::coordinator::transaction::{MarkerPosition, OpenTransaction, OperatorMarker, ProducerIdAndEpoch, Verdict};
use crate::kafka_wire::ErrorCode;
use crate::kafka_wire::messages::add_partitions_to_txn::UncleanElection;
use crate::metadata::MetadataRecord;
use crate::metadata::partitions::ReplicaSet;

const COMMIT: &str = "commit in epoch 0";
const ABORT: &str = "abort in epoch 0";
const UNKNOWN: &str = "Unknown";

/// Checks a transaction in a partition of `orders`, and describes the verdict.
pub(super) fn verdict(shard: &mut TestShard, producer: ProducerIdAndEpoch, index: i32) -> String {
    let partition = (ORDERS, PartitionIndex(index));
    check(shard, OpenTransaction { partition, end: None, is_in_doubt: false, ..in_doubt(producer, at(0, 0)) })
}

/// Describes a transaction in the first partition of `orders`, whose last batch an unclean election has followed.
fn in_doubt(producer: ProducerIdAndEpoch, end: LogEnd) -> OpenTransaction {
    let partition = (ORDERS, PartitionIndex(0));
    OpenTransaction { partition, producer, end: Some(end), is_in_doubt: true, is_adopted: false, operator_marker: None }
}

fn check(shard: &mut TestShard, open: OpenTransaction) -> String {
    let end = shard.log.end();
    let Reply { response, after } = shard.with(|transactions, env| transactions.check_open(env, &[open]));
    match response.unwrap()[0] {
        Verdict::Ended(marker) => {
            assert!(after >= Some(end), "only a new commit proves that the coordinator has not been replaced");
            format!("{} in epoch {}", if marker.is_commit { "commit" } else { "abort" }, marker.epoch)
        }
        other => format!("{other:?}"),
    }
}

/// Reports where the first partition of `orders` has stored the marker that the coordinator has requested.
fn store_marker(shard: &mut TestShard, end: LogEnd) {
    report_marker(shard, MarkerPosition::Stored(end));
}

fn report_marker(shard: &mut TestShard, position: MarkerPosition) {
    let request = shard.markers[0].clone();
    let positions = [((ORDERS, PartitionIndex(0)), position)];
    shard.transactions.on_markers_stored(&request.transactional_id, &request.marker, &positions);
}

/// Runs a transaction without an epoch bump in the first partition of `orders`.
fn run_as_older_client(shard: &mut TestShard, producer: ProducerIdAndEpoch, is_commit: bool, position: MarkerPosition) {
    shard.send_add(3, ID, producer, &[0], false);
    shard.send_end(3, ID, producer, is_commit);
    report_marker(shard, position);
    shard.write_markers();
}

fn at(epoch: i32, offset: i64) -> LogEnd {
    LogEnd { epoch: LeaderEpoch(epoch), offset: Offset(offset) }
}

/// Aborts a transaction in the first partition of `orders` without an epoch bump. Its marker ends at `end`.
fn abort_as_older_client(shard: &mut TestShard, end: LogEnd) -> ProducerIdAndEpoch {
    let producer = shard.new_producer();
    run_as_older_client(shard, producer, false, MarkerPosition::Stored(end));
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
    assert_eq!(verdict(&mut shard, current, 0), "Ongoing");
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
    for (producer, is_commit, end) in [(first, false, at(1, 10)), (second, true, at(1, 20))] {
        shard.add(producer, &[0]).unwrap();
        shard.end(producer, is_commit).unwrap();
        store_marker(&mut shard, end);
        shard.write_markers();
    }
    shard.add(third, &[0]).unwrap();
    shard.fail_over();
    assert_eq!(verdict(&mut shard, second, 0), "commit in epoch 2");
    assert_eq!(verdict(&mut shard, second, 1), "abort in epoch 1");
    assert_eq!(verdict(&mut shard, first, 0), "abort in epoch 0");
    assert_eq!(verdict(&mut shard, third, 1), "abort in epoch 2");
    assert_eq!((verdict(&mut shard, third, 0).as_str(), shard.state().as_str()), ("Ongoing", "Ongoing"));

    // The epoch proves the commit even in a replaced leader's log, and after a loss in the coordinator's.
    shard.lose_records_after(usize::MAX);
    assert_eq!(check(&mut shard, in_doubt(second, at(1, 15))), "commit in epoch 2");
}

#[test]
fn a_transaction_has_the_outcome_of_the_first_marker_after_its_last_batch() {
    // The markers end at offsets 10, 20 and 30. They are commits, aborts, left out (l), or without a position (?).
    // The verdicts are those on batches that end at offsets 5, 15, 25 and 35.
    for (markers, expected) in [
        ("", [ABORT, ABORT, ABORT, ABORT]),
        ("ccc", [COMMIT, COMMIT, COMMIT, ABORT]),
        ("aac", [ABORT, ABORT, COMMIT, ABORT]),
        ("acc", [ABORT, COMMIT, COMMIT, ABORT]),
        ("cac", [UNKNOWN, ABORT, COMMIT, ABORT]),
        ("caa", [UNKNOWN, ABORT, ABORT, ABORT]),
        ("aca", [UNKNOWN, UNKNOWN, ABORT, ABORT]),
        ("clc", [UNKNOWN, UNKNOWN, COMMIT, ABORT]),
        ("cla", [UNKNOWN, UNKNOWN, ABORT, ABORT]),
        ("c?c", [UNKNOWN, UNKNOWN, UNKNOWN, ABORT]),
        ("cc?", [COMMIT, COMMIT, UNKNOWN, UNKNOWN]),
    ] {
        let mut shard = TestShard::new();
        let producer = shard.new_producer();
        for (kind, offset) in markers.chars().zip([10, 20, 30]) {
            let position = match kind {
                'l' => MarkerPosition::LeftOut(at(1, offset)),
                '?' => MarkerPosition::Unknown,
                _ => MarkerPosition::Stored(at(1, offset)),
            };
            run_as_older_client(&mut shard, producer, kind != 'a', position);
        }
        shard.fail_over();
        let verdicts = [5, 15, 25, 35].map(|offset| check(&mut shard, in_doubt(producer, at(1, offset))));
        assert_eq!(verdicts, expected, "after the markers {markers:?}");
    }
}

#[test]
fn a_marker_is_no_proof_if_the_batches_may_belong_to_another_transaction() {
    // The markers end at offsets 10 and 20 in leader epoch 2. Those in capitals bump the producer epoch. The verdicts
    // are those on a batch of the same leader, and on the tail of its predecessor.
    for (markers, expected) in [
        // The tail may have a batch of the committed transaction.
        ("ac", [ABORT, UNKNOWN]),
        ("aC", [ABORT, UNKNOWN]),
        // The tail may have a batch of a transaction that has yet to end, or that has never added the partition.
        ("a", [ABORT, UNKNOWN]),
        ("c", [COMMIT, UNKNOWN]),
        ("cc", [COMMIT, UNKNOWN]),
        ("cC", [COMMIT, UNKNOWN]),
        // A later transaction has another producer epoch, so its first batch needs a verification.
        ("AC", [ABORT, ABORT]),
        ("CC", [COMMIT, COMMIT]),
    ] {
        let mut shard = TestShard::new();
        let first = shard.new_producer();
        let mut producer = first;
        for (kind, offset) in markers.chars().zip([10, 20]) {
            let is_commit = matches!(kind, 'c' | 'C');
            if kind.is_ascii_lowercase() {
                run_as_older_client(&mut shard, producer, is_commit, MarkerPosition::Stored(at(2, offset)));
                continue;
            }
            shard.add(producer, &[0]).unwrap();
            shard.end(producer, is_commit).unwrap();
            store_marker(&mut shard, at(2, offset));
            shard.write_markers();
            producer = producer.bump();
        }
        shard.fail_over();

        let open = [at(2, 9), at(1, 50)].map(|end| in_doubt(first, end));
        assert_eq!(open.map(|open| check(&mut shard, open)), expected, "after the markers {markers:?}");
    }
}

#[test]
fn after_a_loss_only_a_commit_of_the_same_leader_is_proof() {
    let mut shard = TestShard::new();
    let producer = shard.new_producer();
    for (current, offset) in [(producer, 10), (producer.bump(), 20)] {
        shard.add(current, &[0]).unwrap();
        shard.end(current, true).unwrap();
        store_marker(&mut shard, at(2, offset));
        shard.write_markers();
    }
    shard.lose_records_after(usize::MAX);
    assert_eq!([at(2, 9), at(1, 50)].map(|end| check(&mut shard, in_doubt(producer, end))), [COMMIT, UNKNOWN]);
}

#[test]
fn a_late_batch_stays_aborted_after_the_next_commit() {
    let mut shard = TestShard::new();
    let producer = abort_as_older_client(&mut shard, at(1, 10));
    let late = in_doubt(producer, at(1, 11));
    assert_eq!(check(&mut shard, late), "abort in epoch 0");
    run_as_older_client(&mut shard, producer, true, MarkerPosition::Stored(at(1, 20)));
    shard.fail_over();
    assert_eq!(check(&mut shard, late), "abort in epoch 0");
}

/// Reports that the leader is about to append an operator's marker after `open`, and checks that this is durable first.
fn announce_marker(shard: &mut TestShard, open: OpenTransaction, is_commit: bool) {
    let batch_end = open.end.unwrap();
    let end = LogEnd { offset: batch_end.offset.plus(1), ..batch_end };
    let open = OpenTransaction { operator_marker: Some(OperatorMarker { is_commit, end }), ..open };
    let log_end = shard.log.end();
    let Reply { response, after } = shard.with(|transactions, env| transactions.check_open(env, &[open]));
    response.unwrap();
    assert!(after >= Some(log_end), "the response should wait for the record");
}

#[test]
fn the_next_commit_does_not_replace_the_marker_of_an_operator() {
    // The operator agrees with the abort of a late batch, contradicts it, or aborts a part of an ongoing transaction.
    for (is_ongoing, is_commit, expected) in [(false, false, ABORT), (false, true, UNKNOWN), (true, false, UNKNOWN)] {
        for (version, commit) in [(3, COMMIT), (5, "commit in epoch 1")] {
            let mut shard = TestShard::new();
            let producer = shard.new_producer();
            if is_ongoing {
                shard.send_add(3, ID, producer, &[0], false);
            }
            let open = in_doubt(producer, at(1, 11));
            announce_marker(&mut shard, OpenTransaction { is_in_doubt: false, ..open }, is_commit);

            shard.send_add(3, ID, producer, &[0], false);
            shard.send_end(version, ID, producer, true);
            store_marker(&mut shard, at(1, 20));
            shard.write_markers();
            shard.fail_over();
            let verdicts = [open, in_doubt(producer, at(1, 13))].map(|open| check(&mut shard, open));
            assert_eq!(verdicts, [expected, commit], "ongoing: {is_ongoing}, commit: {is_commit}, version: {version}");

            // A replaced leader knows of no election, but may be elected again with the marker that it appends now.
            assert_eq!(check(&mut shard, OpenTransaction { is_in_doubt: false, ..open }), expected);
        }
    }
}

#[test]
fn a_bump_is_no_proof_for_a_replaced_leaders_batch_of_another_epoch() {
    // The first epoch and the last one have no marker, so only a leader that does not verify can have their batches.
    let mut shard = TestShard::new();
    let first = shard.new_producer();
    shard.add(first, &[1]).unwrap();
    shard.end(first, false).unwrap();
    shard.write_markers();
    let second = first.bump();
    shard.add(second, &[0]).unwrap();
    shard.end(second, true).unwrap();
    store_marker(&mut shard, at(2, 10));
    shard.write_markers();
    shard.fail_over();

    let verdicts = [first, second, second.bump()].map(|producer| check(&mut shard, in_doubt(producer, at(1, 50))));
    assert_eq!(verdicts, [UNKNOWN, "commit in epoch 2", UNKNOWN]);
}

#[test]
fn the_position_of_a_deferred_marker_is_saved_while_the_next_transaction_is_ending() {
    let mut shard = TestShard::new();
    let producer = shard.new_producer();
    shard.send_add(3, ID, producer, &[0], false);
    shard.delete(ORDERS);
    shard.send_end(3, ID, producer, true);
    shard.write_markers();
    shard.restore(ORDERS);
    store_marker(&mut shard, at(1, 10));

    // The next transaction is in another partition, and its marker is never written.
    shard.send_add(3, ID, producer, &[1], false);
    shard.send_end(3, ID, producer, false);
    shard.markers.truncate(1);
    shard.write_markers();
    shard.fail_over();
    assert_eq!(check(&mut shard, in_doubt(producer, at(1, 9))), "commit in epoch 0");
}

#[test]
fn a_marker_that_is_being_written_is_not_that_of_an_earlier_epoch() {
    let mut shard = TestShard::new();
    let first = shard.new_producer();
    let second = first.bump();
    shard.add(first, &[0]).unwrap();
    shard.end(first, true).unwrap();
    store_marker(&mut shard, at(1, 10));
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

    let open = |end| in_doubt(producer, end);
    assert_eq!(check(&mut shard, open(at(1, 9))), "abort in epoch 0");
    assert_eq!(check(&mut shard, open(at(1, 11))), "Ongoing");
    assert_eq!(check(&mut shard, open(at(2, 3))), "Ongoing", "a shorter log has been elected since");

    // A marker that the next coordinator repeats must not be compared with its own position.
    shard.send_end(3, ID, producer, true);
    store_marker(&mut shard, at(1, 20));
    check(&mut shard, open(at(1, 9)));
    shard.fail_over();
    assert_eq!(shard.markers[0].previous, [(partition, at(1, 10))].into());

    shard.write_markers();
    shard.advance(8 * DAY);
    shard.fail_over();
    assert!(shard.transactions.last_markers.histories().is_empty(), "the positions should expire with their producer");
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
    assert_eq!(check(&mut shard, in_doubt(first, at(1, 9))), "abort in epoch 0");
}

#[test]
fn a_commit_is_not_reported_for_an_older_protocols_transaction_in_the_same_epoch() {
    let mut shard = TestShard::new();
    let producer = abort_as_older_client(&mut shard, at(1, 10));
    shard.add(producer, &[0]).unwrap();
    shard.end(producer, true).unwrap();
    store_marker(&mut shard, at(1, 15));
    shard.write_markers();

    // The position of a later marker must not hide which transaction was committed.
    shard.add(producer.bump(), &[0]).unwrap();
    shard.end(producer.bump(), false).unwrap();
    store_marker(&mut shard, at(1, 20));
    shard.write_markers();

    let open = |end| in_doubt(producer, end);
    for _ in 0..2 {
        assert_eq!(check(&mut shard, open(at(1, 9))), "Unknown");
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

#[test]
fn no_commit_is_proven_for_an_adopted_transaction() {
    // The leader leaves the marker out if it has refused the producer's batch because of a clone's open transaction.
    // A marker that was stored proves no more, because the log that stored it need not be the adopted one.
    for position in [MarkerPosition::LeftOut(at(2, 15)), MarkerPosition::Stored(at(1, 20))] {
        for version in [3, 5] {
            let mut shard = TestShard::new();
            let current = shard.new_producer();
            let adopted = OpenTransaction { is_adopted: true, ..in_doubt(current, at(1, 15)) };
            assert_eq!(check(&mut shard, adopted), UNKNOWN);
            shard.send_add(version, ID, current, &[0], false);
            assert_eq!(check(&mut shard, adopted), UNKNOWN);
            shard.send_end(version, ID, current, true);
            report_marker(&mut shard, position);
            shard.write_markers();
            assert_eq!(check(&mut shard, adopted), UNKNOWN);

            shard.lose_records_after(usize::MAX);
            let is_forgotten = version == 3 && matches!(position, MarkerPosition::LeftOut(_));
            let expected = if is_forgotten { UNKNOWN } else { "UnprovenCommit" };
            assert_eq!(check(&mut shard, adopted), expected, "version {version}, with the marker {position:?}");
        }
    }
}

#[test]
fn an_adopted_transaction_awaits_the_abort_of_an_outdated_producer() {
    let mut shard = TestShard::new();
    let old = shard.new_producer();
    shard.add(old, &[0]).unwrap();
    shard.lose_records_after(usize::MAX);
    let adopted = OpenTransaction { is_adopted: true, ..in_doubt(old, at(1, 15)) };
    assert_eq!(check(&mut shard, adopted), "Pending");
}
