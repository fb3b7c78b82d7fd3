//! Scenario tests for one transactional ID: commits, aborts, timeouts, fencing and coordinator failover.

use super::harness::*;
use crate::base::ids::ProducerId;
use crate::coordinator::AppendError;
use crate::coordinator::transaction::metadata::ProducerIdAndEpoch;
use crate::kafka_wire::{ErrorCode, Text};

#[test]
fn transaction_is_complete_when_all_partitions_have_their_markers() {
    let mut shard = TestShard::new();
    let first = shard.new_producer();
    assert_eq!(shard.add(first, &[0, 1]), Ok(None));
    let request = shard.send_add_offsets(3, ID, first, "g");
    assert_eq!((shard.result(request), shard.state().as_str()), (Some(Ok(None)), "Ongoing"));
    let second = first.bump();
    assert_eq!(shard.end(first, true), Ok(Some(second)), "EndTxn should not wait for the markers");
    assert_eq!(shard.end(first, true), Ok(Some(second)), "a retry should get the same response");
    let next = shard.send_add(5, ID, second, &[2], false);
    assert_eq!((shard.result(next), shard.state().as_str()), (None, "PrepareCommit"));

    let [written] = &shard.markers[..] else { panic!("expected one marker request: {:?}", shard.markers) };
    assert_eq!((written.marker.epoch, written.marker.is_commit, written.marker.version), (second.epoch, true, 2));
    let partitions: Vec<_> = written.partitions.iter().map(|(topic, index)| (*topic, index.0)).collect();
    assert_eq!(partitions, [(ORDERS, 0), (ORDERS, 1), (OFFSETS, 3)]);
    shard.write_markers();
    assert_eq!((shard.result(next), shard.state().as_str()), (Some(Ok(None)), "Ongoing"));
}

#[test]
fn old_clients_keep_their_epoch() {
    let mut shard = TestShard::new();
    let current = shard.new_producer();
    for _ in 0..2 {
        let added = shard.send_add(3, ID, current, &[0], false);
        let ended = shard.send_end(4, ID, current, true);
        let retried = shard.send_end(4, ID, current, true);
        assert_eq!([added, ended, retried].map(|id| shard.result(id).unwrap().is_ok()), [true; 3]);
        let [written] = &shard.write_markers()[..] else { panic!("expected one marker request") };
        assert_eq!((written.marker.epoch, written.marker.version), (current.epoch, 0));
        assert_eq!(shard.state(), "CompleteCommit");
    }
}

#[test]
fn fenced_producer_is_not_mistaken_for_a_retry() {
    let mut shard = TestShard::new();
    let old = shard.new_producer();
    let old_client = shard.new_producer();
    let added = shard.send_add(3, ID, old_client, &[0], false);
    let ended = shard.send_end(4, ID, old_client, false);
    assert!([added, ended].iter().all(|id| shard.result(*id).unwrap().is_ok()));
    shard.write_markers();
    assert_eq!(shard.end(old, false), Err(ErrorCode::ProducerFenced), "the previous epoch is fenced, not retrying");
}

#[test]
fn request_waits_one_second_for_the_previous_transaction() {
    let mut shard = TestShard::new();
    let current = shard.new_producer();
    shard.add(current, &[0]).unwrap();
    shard.end(current, true).unwrap();
    let request = shard.send_init(5, ID, None);
    shard.advance(999);
    assert_eq!(shard.result(request), None);
    shard.advance(1);
    assert_eq!(shard.result(request), Some(Err(ErrorCode::ConcurrentTransactions)));
    let many: Vec<_> = (0..20).map(|_| shard.send_init(5, ID, None)).collect();
    let rejected = many.into_iter().filter_map(|id| shard.result(id));
    assert_eq!(rejected.collect::<Vec<_>>(), [Err(ErrorCode::ConcurrentTransactions); 4], "only 16 requests may wait");
}

#[test]
fn new_producer_aborts_the_ongoing_transaction() {
    let mut shard = TestShard::new();
    let old = shard.new_producer();
    shard.add(old, &[0]).unwrap();
    let request = shard.send_init(5, ID, None);
    assert_eq!((shard.result(request), shard.state().as_str()), (None, "PrepareAbort"));
    let written = shard.write_markers().remove(0).marker;
    assert_eq!((written.epoch, written.is_commit), (old.bump().epoch, false));
    let new = old.bump().bump();
    assert_eq!(shard.result(request), Some(Ok(Some(new))), "the abort's epoch should be skipped");
    assert_eq!(shard.add(old, &[0]), Err(ErrorCode::ProducerFenced));
    assert_eq!(shard.end(old, true), Err(ErrorCode::ProducerFenced));
    assert_eq!(shard.add(new, &[0]), Ok(None));
}

#[test]
fn transaction_is_aborted_after_its_timeout() {
    let mut shard = TestShard::new();
    let current = shard.new_producer();
    shard.add(current, &[0]).unwrap();
    shard.advance(TIMEOUT_MS as u64 / 2);
    shard.add(current, &[1]).unwrap();
    shard.fail_over();
    shard.advance(TIMEOUT_MS as u64 / 2 - 1);
    assert_eq!(shard.state(), "Ongoing");
    shard.advance(1);
    assert_eq!(shard.state(), "PrepareAbort");
    assert_eq!(shard.write_markers()[0].partitions.len(), 2);
    assert_eq!(shard.end(current, true), Err(ErrorCode::InvalidTxnState));
    assert_eq!(shard.end(current, false), Ok(Some(current.bump())), "aborting after the timeout should succeed");
    let old_client = shard.send_end(4, ID, current, false);
    assert_eq!(shard.result(old_client), Some(Err(ErrorCode::ProducerFenced)));
}

#[test]
fn operator_aborts_only_the_transaction_with_the_given_start_time() {
    let assert_refused = |shard: &mut TestShard, start_time_ms: i64, state: &str| {
        let request_id = shard.send_fence(start_time_ms);
        assert_eq!(shard.result_now(request_id), Err(ErrorCode::InvalidTxnState));
        assert_eq!(shard.state(), state);
    };

    // With the older protocol, both transactions have the same epoch.
    let mut shard = TestShard::new();
    let current = shard.new_producer();
    let first_start = shard.wall().0;
    shard.send_add(3, ID, current, &[0], false);
    shard.send_end(3, ID, current, true);
    assert_refused(&mut shard, first_start, "PrepareCommit");
    shard.write_markers();
    assert_refused(&mut shard, first_start, "CompleteCommit");

    shard.advance(1);
    let second_start = shard.wall().0;
    shard.send_add(3, ID, current, &[0], false);
    assert_refused(&mut shard, first_start, "Ongoing");
    assert_refused(&mut shard, 0, "Ongoing");

    let request_id = shard.send_fence(second_start);
    assert_eq!(shard.state(), "PrepareAbort");
    shard.write_markers();
    assert_eq!(shard.result_now(request_id), Ok(Some(current.bump().bump())));

    let request_id = shard.send_fence(0);
    assert!(shard.result_now(request_id).is_ok(), "an idle producer should be fenced");
}

#[test]
fn aborting_an_empty_transaction_bumps_the_epoch() {
    let mut shard = TestShard::new();
    let current = shard.new_producer();
    assert_eq!(shard.end(current, false), Ok(Some(current.bump())));
    assert_eq!(shard.end(current, false), Ok(Some(current.bump())), "a retry should get the same response");
    assert_eq!((shard.state().as_str(), shard.markers.len()), ("CompleteAbort", 0));
    assert_eq!(shard.end(current.bump(), true), Err(ErrorCode::InvalidTxnState));
}

/// Bumps the producer to its maximum epoch (`i16::MAX - 1`) by aborting empty transactions.
fn exhaust_epochs(shard: &mut TestShard) -> ProducerIdAndEpoch {
    let mut current = shard.new_producer();
    while current.epoch.0 < i16::MAX - 1 {
        current = shard.end(current, false).unwrap().unwrap();
        shard.log.records.clear();
    }
    current
}

#[test]
fn producer_gets_a_new_id_when_its_epochs_are_exhausted() {
    let mut shard = TestShard::new();
    let old = exhaust_epochs(&mut shard);
    shard.add(old, &[0]).unwrap();
    let new = shard.end(old, true).unwrap().unwrap();
    assert_eq!((new.id, new.epoch.0), (ProducerId(old.id.0 + 1), 0));
    let added = shard.send_add(5, ID, new, &[1], false);
    assert_eq!(shard.result(added), None, "the new ID is valid only after the transaction completes");
    shard.fail_over();
    assert_eq!(shard.end(old, true), Ok(Some(new)), "a retry should get the same response");
    let marker = shard.write_markers().remove(0).marker;
    assert_eq!((marker.producer, marker.epoch.0), (old.id, i16::MAX));
    shard.fail_over();
    assert_eq!(shard.end(old, true), Ok(Some(new)), "a second retry should get the same response");
    assert_eq!(shard.add(new, &[1]), Ok(None));
    assert_eq!(shard.end(old, true), Err(ErrorCode::InvalidProducerIdMapping));

    let mut shard = TestShard::new();
    let old = exhaust_epochs(&mut shard);
    let new = shard.init(Some(old)).unwrap().unwrap();
    assert_eq!((new.id, new.epoch.0), (ProducerId(old.id.0 + 1), 0));
    assert_eq!(shard.init(Some(old)), Ok(Some(new)), "a retry should get the same response");
}

#[test]
fn producer_can_bump_its_epoch_unless_it_is_fenced() {
    let mut shard = TestShard::new();
    let current = shard.new_producer();
    let next = Ok(Some(current.bump()));
    assert_eq!(shard.init(Some(current)), next);
    shard.fail_over();
    assert_eq!(shard.init(Some(current)), next, "a retry should succeed after a failover");
    shard.add(current.bump(), &[0]).unwrap();
    assert_eq!(shard.init(Some(current)), Err(ErrorCode::ProducerFenced), "a delayed retry should be fenced");
    assert_eq!(shard.state(), "Ongoing");
    let request = shard.send_init(5, ID, Some(current.bump()));
    shard.write_markers();
    assert_eq!(shard.result(request), Some(Ok(Some(current.bump().bump()))));

    let other = shard.new_producer();
    assert_eq!(shard.init(Some(current.bump().bump())), Err(ErrorCode::ProducerFenced));
    assert_eq!(shard.add(other, &[0]), Ok(None));
}

#[test]
fn markers_are_resent_after_a_failover() {
    let mut shard = TestShard::new();
    let current = shard.new_producer();
    shard.add(current, &[0, 1]).unwrap();
    shard.end(current, false).unwrap();
    let old = shard.markers[0].clone();
    shard.fail_over();
    let new = shard.markers[0].clone();
    assert_eq!((new.marker.coordinator_epoch, &new.partitions), (old.marker.coordinator_epoch + 1, &old.partitions));
    shard.with(|transactions, env| transactions.on_markers_sent(env, &ID.into(), &old.marker, &old.partitions, &[]));
    assert_eq!(shard.state(), "PrepareAbort", "markers of the previous coordinator should be ignored");
    for partition in &new.partitions {
        assert_eq!(shard.state(), "PrepareAbort");
        let partition = std::slice::from_ref(partition);
        shard.with(|transactions, env| transactions.on_markers_sent(env, &ID.into(), &new.marker, partition, &[]));
    }
    assert_eq!(shard.state(), "CompleteAbort");
}

#[test]
fn failed_complete_record_is_retried() {
    let mut shard = TestShard::new();
    let current = shard.new_producer();
    shard.add(current, &[0]).unwrap();
    shard.end(current, true).unwrap();
    shard.log.error = Some(AppendError::NotAvailable);
    shard.write_markers();
    shard.advance(5_000);
    assert_eq!(shard.state(), "PrepareCommit");
    shard.log.error = None;
    shard.advance(1_000);
    assert_eq!(shard.state(), "CompleteCommit");
}

#[test]
fn unused_transactional_id_expires() {
    let mut shard = TestShard::new();
    let current = shard.new_producer();
    shard.add(current, &[0]).unwrap();
    shard.end(current, true).unwrap();
    shard.advance(8 * DAY);
    assert_eq!(shard.state(), "PrepareCommit", "an ID with an incomplete transaction should not expire");
    shard.write_markers();
    shard.advance(6 * DAY);
    assert_eq!(shard.state(), "CompleteCommit");
    shard.advance(2 * DAY);
    for _ in 0..2 {
        let described = shard.transactions.describe(&Text::from(ID)).response;
        assert_eq!(described.error_code, ErrorCode::TransactionalIdNotFound);
        shard.fail_over();
    }
    assert_eq!(shard.add(current, &[0]), Err(ErrorCode::InvalidProducerIdMapping));
    let new = shard.init(Some(current)).unwrap().unwrap();
    assert_eq!((new.id, new.epoch.0), (ProducerId(current.id.0 + 1), 0));
}

#[test]
fn verify_only_checks_partitions_of_the_ongoing_transaction() {
    let mut shard = TestShard::new();
    let current = shard.new_producer();
    shard.add(current, &[0]).unwrap();
    for (partition, expected) in [(0, Ok(None)), (1, Err(ErrorCode::TransactionAbortable))] {
        let request = shard.send_add(5, ID, current, &[partition], true);
        assert_eq!(shard.result(request), Some(expected));
    }
    let ended = shard.send_end(4, ID, current, true);
    shard.result(ended).unwrap().unwrap();
    let request = shard.send_add(5, ID, current, &[0], true);
    assert_eq!(shard.result(request), None);
    shard.write_markers();
    assert_eq!(shard.result(request), Some(Err(ErrorCode::TransactionAbortable)));
}

#[test]
fn transaction_that_fills_a_batch_can_be_ended() {
    for times_out in [true, false] {
        let mut shard = TestShard::new();
        let producer = shard.new_producer();
        shard.add(producer, &[0, 1]).unwrap();
        let ongoing = &shard.log.records.last().unwrap().record;
        shard.log.max_batch_bytes = ongoing.key.len() + ongoing.value.as_ref().unwrap().len();
        assert_eq!(shard.add(producer, &[2]), Err(ErrorCode::UnknownServerError), "the record exceeds the batch limit");

        if times_out {
            shard.advance(TIMEOUT_MS as u64);
        } else {
            shard.end(producer, true).unwrap();
        }
        shard.write_markers();
        assert_eq!(shard.state(), if times_out { "CompleteAbort" } else { "CompleteCommit" });
    }
}
