//! Stories of one transactional id: its transactions end, time out, are fenced and taken over.

use super::shard::*;
use crate::base::ids::ProducerId;
use crate::coordinator::AppendError;
use crate::coordinator::transaction::producer::Producer;
use crate::wire::{ErrorCode, Text};

#[test]
fn transaction_is_complete_when_all_partitions_have_their_markers() {
    let mut shard = Shard::new();
    let first = shard.begin();
    assert_eq!(shard.add(first, &[0, 1]), Ok(None));
    let asked = shard.ask_offsets(3, ID, first, "g");
    assert_eq!((shard.told(asked), shard.state().as_str()), (Some(Ok(None)), "Ongoing"));
    let second = first.next();
    assert_eq!(shard.end(first, true), Ok(Some(second)), "the client need not wait for the markers");
    assert_eq!(shard.end(first, true), Ok(Some(second)), "it has lost the answer");
    let next = shard.ask_partitions(5, ID, second, &[2], false);
    assert_eq!((shard.told(next), shard.state().as_str()), (None, "PrepareCommit"));

    let [written] = &shard.markers[..] else { panic!("one marker is asked for: {:?}", shard.markers) };
    assert_eq!((written.marker.epoch, written.marker.is_commit, written.marker.version), (second.epoch, true, 2));
    let partitions: Vec<_> = written.partitions.iter().map(|(topic, index)| (topic.as_str(), *index)).collect();
    assert_eq!(partitions, [("__consumer_offsets", 3), ("orders", 0), ("orders", 1)]);
    shard.write_markers();
    assert_eq!((shard.told(next), shard.state().as_str()), (Some(Ok(None)), "Ongoing"));
}

#[test]
fn old_clients_keep_their_epoch() {
    let mut shard = Shard::new();
    let known = shard.begin();
    for _ in 0..2 {
        let begun = shard.ask_partitions(3, ID, known, &[0], false);
        let ended = shard.ask_end(4, ID, known, true);
        let again = shard.ask_end(4, ID, known, true);
        assert_eq!([begun, ended, again].map(|to| shard.told(to).unwrap().is_ok()), [true; 3]);
        let [written] = &shard.write_markers()[..] else { panic!("one marker is asked for") };
        assert_eq!((written.marker.epoch, written.marker.version), (known.epoch, 0));
        assert_eq!(shard.state(), "CompleteCommit");
    }
}

#[test]
fn replaced_producer_does_not_become_its_successor() {
    let mut shard = Shard::new();
    let old = shard.begin();
    let old_client = shard.begin();
    let begun = shard.ask_partitions(3, ID, old_client, &[0], false);
    let ended = shard.ask_end(4, ID, old_client, false);
    assert!([begun, ended].iter().all(|to| shard.told(*to).unwrap().is_ok()));
    shard.write_markers();
    assert_eq!(shard.end(old, false), Err(ErrorCode::ProducerFenced), "it has not ended this, though the epochs fit");
}

#[test]
fn request_waits_a_second_for_the_transaction_before() {
    let mut shard = Shard::new();
    let known = shard.begin();
    shard.add(known, &[0]).unwrap();
    shard.end(known, true).unwrap();
    let asked = shard.ask_init(5, ID, None);
    shard.pass(999);
    assert_eq!(shard.told(asked), None);
    shard.pass(1);
    assert_eq!(shard.told(asked), Some(Err(ErrorCode::ConcurrentTransactions)));
    let many: Vec<_> = (0..20).map(|_| shard.ask_init(5, ID, None)).collect();
    let refused = many.into_iter().filter_map(|to| shard.told(to));
    assert_eq!(refused.collect::<Vec<_>>(), [Err(ErrorCode::ConcurrentTransactions); 4], "there is a limit");
}

#[test]
fn new_producer_aborts_what_its_predecessor_has_left() {
    let mut shard = Shard::new();
    let old = shard.begin();
    shard.add(old, &[0]).unwrap();
    let asked = shard.ask_init(5, ID, None);
    assert_eq!((shard.told(asked), shard.state().as_str()), (None, "PrepareAbort"));
    let written = shard.write_markers().remove(0).marker;
    assert_eq!((written.epoch, written.is_commit), (old.next().epoch, false));
    let new = old.next().next();
    assert_eq!(shard.told(asked), Some(Ok(Some(new))), "nobody else was told the epoch in between");
    assert_eq!(shard.add(old, &[0]), Err(ErrorCode::ProducerFenced));
    assert_eq!(shard.end(old, true), Err(ErrorCode::ProducerFenced));
    assert_eq!(shard.add(new, &[0]), Ok(None));
}

#[test]
fn transaction_that_takes_too_long_is_aborted() {
    let mut shard = Shard::new();
    let known = shard.begin();
    shard.add(known, &[0]).unwrap();
    shard.pass(TIMEOUT_MS as u64 / 2);
    shard.add(known, &[1]).unwrap();
    shard.fail_over();
    shard.pass(TIMEOUT_MS as u64 / 2 - 1);
    assert_eq!(shard.state(), "Ongoing");
    shard.pass(1);
    assert_eq!(shard.state(), "PrepareAbort");
    assert_eq!(shard.write_markers()[0].partitions.len(), 2);
    assert_eq!(shard.end(known, true), Err(ErrorCode::InvalidTxnState));
    assert_eq!(shard.end(known, false), Ok(Some(known.next())), "it is aborted already, and the client goes on");
    let old_client = shard.ask_end(4, ID, known, false);
    assert_eq!(shard.told(old_client), Some(Err(ErrorCode::ProducerFenced)));
}

#[test]
fn aborting_nothing_raises_the_epoch() {
    let mut shard = Shard::new();
    let known = shard.begin();
    assert_eq!(shard.end(known, false), Ok(Some(known.next())));
    assert_eq!(shard.end(known, false), Ok(Some(known.next())), "it has lost the answer");
    assert_eq!((shard.state().as_str(), shard.markers.len()), ("CompleteAbort", 0));
    assert_eq!(shard.end(known.next(), true), Err(ErrorCode::InvalidTxnState));
}

/// Brings the producer to its last epoch but one, by ending transactions without partitions.
fn worn_out(shard: &mut Shard) -> Producer {
    let mut known = shard.begin();
    while known.epoch.0 < i16::MAX - 1 {
        known = shard.end(known, false).unwrap().unwrap();
        shard.log.records.clear();
    }
    known
}

#[test]
fn producer_gets_another_id_after_its_last_epoch() {
    let mut shard = Shard::new();
    let old = worn_out(&mut shard);
    shard.add(old, &[0]).unwrap();
    let new = shard.end(old, true).unwrap().unwrap();
    assert_eq!((new.id, new.epoch.0), (ProducerId(old.id.0 + 1), 0));
    let begun = shard.ask_partitions(5, ID, new, &[1], false);
    assert_eq!(shard.told(begun), None, "the coordinator knows the new id only when the transaction is complete");
    shard.fail_over();
    assert_eq!(shard.end(old, true), Ok(Some(new)), "the client has lost the answer");
    let marker = shard.write_markers().remove(0).marker;
    assert_eq!((marker.producer, marker.epoch.0), (old.id, i16::MAX));
    shard.fail_over();
    assert_eq!(shard.end(old, true), Ok(Some(new)), "the client has lost the answer again");
    assert_eq!(shard.add(new, &[1]), Ok(None));
    assert_eq!(shard.end(old, true), Err(ErrorCode::InvalidProducerIdMapping));

    let mut shard = Shard::new();
    let old = worn_out(&mut shard);
    let new = shard.init(Some(old)).unwrap().unwrap();
    assert_eq!((new.id, new.epoch.0), (ProducerId(old.id.0 + 1), 0));
    assert_eq!(shard.init(Some(old)), Ok(Some(new)), "the client has lost the answer");
}

#[test]
fn producer_goes_on_in_its_next_epoch_unless_it_was_replaced() {
    let mut shard = Shard::new();
    let known = shard.begin();
    let next = Ok(Some(known.next()));
    assert_eq!(shard.init(Some(known)), next);
    shard.fail_over();
    assert_eq!(shard.init(Some(known)), next, "it has lost the answer, and its coordinator");
    shard.add(known.next(), &[0]).unwrap();
    assert_eq!(shard.init(Some(known)), Err(ErrorCode::ProducerFenced), "that request was under way for long");
    assert_eq!(shard.state(), "Ongoing");
    let asked = shard.ask_init(5, ID, Some(known.next()));
    shard.write_markers();
    assert_eq!(shard.told(asked), Some(Ok(Some(known.next().next()))));

    let other = shard.begin();
    assert_eq!(shard.init(Some(known.next().next())), Err(ErrorCode::ProducerFenced));
    assert_eq!(shard.add(other, &[0]), Ok(None));
}

#[test]
fn next_coordinator_has_the_markers_written_again() {
    let mut shard = Shard::new();
    let known = shard.begin();
    shard.add(known, &[0, 1]).unwrap();
    shard.end(known, false).unwrap();
    let old = shard.markers[0].clone();
    shard.fail_over();
    let new = shard.markers[0].clone();
    assert_eq!((new.marker.coordinator_epoch, &new.partitions), (old.marker.coordinator_epoch + 1, &old.partitions));
    shard.with(|transactions, env| transactions.markers_written(env, ID, &old.marker, &old.partitions));
    assert_eq!(shard.state(), "PrepareAbort", "whoever was asked before does not count");
    for partition in &new.partitions {
        assert_eq!(shard.state(), "PrepareAbort");
        let partition = std::slice::from_ref(partition);
        shard.with(|transactions, env| transactions.markers_written(env, ID, &new.marker, partition));
    }
    assert_eq!(shard.state(), "CompleteAbort");
}

#[test]
fn end_that_cannot_be_written_is_tried_again() {
    let mut shard = Shard::new();
    let known = shard.begin();
    shard.add(known, &[0]).unwrap();
    shard.end(known, true).unwrap();
    shard.log.fails = Some(AppendError::NotAvailable);
    shard.write_markers();
    shard.pass(5_000);
    assert_eq!(shard.state(), "PrepareCommit");
    shard.log.fails = None;
    shard.pass(1_000);
    assert_eq!(shard.state(), "CompleteCommit");
}

#[test]
fn id_that_nobody_uses_is_forgotten() {
    let mut shard = Shard::new();
    let known = shard.begin();
    shard.add(known, &[0]).unwrap();
    shard.end(known, true).unwrap();
    shard.pass(8 * DAY);
    assert_eq!(shard.state(), "PrepareCommit", "its transaction is not complete");
    shard.write_markers();
    shard.pass(6 * DAY);
    assert_eq!(shard.state(), "CompleteCommit");
    shard.pass(2 * DAY);
    for _ in 0..2 {
        let described = shard.transactions.describe(&Text::from(ID)).response;
        assert_eq!(described.error_code, ErrorCode::TransactionalIdNotFound);
        shard.fail_over();
    }
    assert_eq!(shard.add(known, &[0]), Err(ErrorCode::InvalidProducerIdMapping));
    let new = shard.init(Some(known)).unwrap().unwrap();
    assert_eq!((new.id, new.epoch.0), (ProducerId(known.id.0 + 1), 0));
}

#[test]
fn partitions_are_looked_up_in_open_transactions() {
    let mut shard = Shard::new();
    let known = shard.begin();
    shard.add(known, &[0]).unwrap();
    for (partition, told) in [(0, Ok(None)), (1, Err(ErrorCode::TransactionAbortable))] {
        let asked = shard.ask_partitions(5, ID, known, &[partition], true);
        assert_eq!(shard.told(asked), Some(told));
    }
    let ended = shard.ask_end(4, ID, known, true);
    shard.told(ended).unwrap().unwrap();
    let asked = shard.ask_partitions(5, ID, known, &[0], true);
    assert_eq!(shard.told(asked), None);
    shard.write_markers();
    assert_eq!(shard.told(asked), Some(Err(ErrorCode::TransactionAbortable)));
}

#[test]
fn transaction_that_fills_a_batch_can_be_ended() {
    for times_out in [true, false] {
        let mut shard = Shard::new();
        let producer = shard.begin();
        shard.add(producer, &[0, 1]).unwrap();
        let ongoing = &shard.log.records.last().unwrap().record;
        shard.log.batch_bytes_max = ongoing.key.len() + ongoing.value.as_ref().unwrap().len();
        assert_eq!(shard.add(producer, &[2]), Err(ErrorCode::UnknownServerError), "the record is full");

        if times_out {
            shard.pass(TIMEOUT_MS as u64);
        } else {
            shard.end(producer, true).unwrap();
        }
        shard.write_markers();
        assert_eq!(shard.state(), if times_out { "CompleteAbort" } else { "CompleteCommit" });
    }
}
