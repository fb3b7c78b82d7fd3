//! Tests of the error codes returned for each transaction state and request version.

use super::harness::*;
use crate::base::clock::WallMillis;
use crate::base::ids::ProducerId;
use crate::coordinator::AppendError;
use crate::coordinator::transaction::metadata::{EndAttempt, TxnMetadata, TxnState};
use crate::kafka_wire::ErrorCode;
use crate::record::TxnOutcome::{self, Abort, Commit};

const FIRST: Result<EndAttempt, ErrorCode> = Ok(EndAttempt::First);
const RETRY: Result<EndAttempt, ErrorCode> = Ok(EndAttempt::Retry);
const STATE: Result<EndAttempt, ErrorCode> = Err(ErrorCode::InvalidTxnState);
const FENCED: Result<EndAttempt, ErrorCode> = Err(ErrorCode::ProducerFenced);
const MAPPING: Result<EndAttempt, ErrorCode> = Err(ErrorCode::InvalidProducerIdMapping);
const BUSY: Result<EndAttempt, ErrorCode> = Err(ErrorCode::ConcurrentTransactions);

fn transaction(state: TxnState) -> TxnMetadata {
    let new = TxnMetadata::new(ProducerId(7), TIMEOUT_MS, WallMillis(1));
    TxnMetadata { producer: producer(7, 5), state, version: 2, ..new }
}

type Validator = fn(&TxnMetadata, i16, TxnOutcome) -> Result<EndAttempt, ErrorCode>;

/// Checks `validate` against a table. Each row holds a state and the expected results of four requests: an abort with
/// the current epoch, an abort with the previous epoch, and a commit with each of these epochs.
fn check(validate: Validator, rows: [(TxnState, [Result<EndAttempt, ErrorCode>; 4]); 6]) {
    for (state, expected) in rows {
        let txn = transaction(state);
        let actual =
            [(Abort, 5), (Abort, 4), (Commit, 5), (Commit, 4)].map(|(outcome, epoch)| validate(&txn, epoch, outcome));
        assert_eq!(actual, expected, "{state:?}");
        assert_eq!(validate(&txn, 3, Commit), if actual.contains(&BUSY) { BUSY } else { FENCED }, "{state:?}");
    }
}

#[test]
fn end_txn_with_epoch_bump_is_validated_by_state_and_epoch() {
    check(
        |txn, epoch, outcome| txn.validate_end(producer(7, epoch), outcome),
        [
            (TxnState::Empty, [FIRST, FENCED, STATE, FENCED]),
            (TxnState::Ongoing, [FIRST, FENCED, FIRST, FENCED]),
            (TxnState::Prepare(Commit), [BUSY, BUSY, BUSY, RETRY]),
            (TxnState::Prepare(Abort), [BUSY, RETRY, BUSY, BUSY]),
            (TxnState::Complete(Commit), [FIRST, STATE, STATE, RETRY]),
            (TxnState::Complete(Abort), [FIRST, RETRY, STATE, STATE]),
        ],
    );
}

#[test]
fn end_txn_without_epoch_bump_is_validated_by_state() {
    check(
        |txn, epoch, outcome| txn.validate_end_v1(producer(7, epoch), outcome),
        [
            (TxnState::Empty, [STATE, FENCED, STATE, FENCED]),
            (TxnState::Ongoing, [FIRST, FENCED, FIRST, FENCED]),
            (TxnState::Prepare(Commit), [STATE, FENCED, RETRY, FENCED]),
            (TxnState::Prepare(Abort), [RETRY, FENCED, STATE, FENCED]),
            (TxnState::Complete(Commit), [STATE, FENCED, RETRY, FENCED]),
            (TxnState::Complete(Abort), [RETRY, FENCED, STATE, FENCED]),
        ],
    );
}

#[test]
fn wrong_producer_id_is_a_mapping_error() {
    let txn = transaction(TxnState::Ongoing);
    assert_eq!(txn.validate_end(producer(8, 5), Commit), MAPPING);
    assert_eq!(txn.validate_end_v1(producer(8, 5), Commit), MAPPING);
}

#[test]
fn fencing_error_depends_on_the_request_version() {
    let mut shard = TestShard::new();
    let old = shard.new_producer();
    let new = shard.new_producer();
    assert_eq!((new.id, new.epoch), (old.id, old.bump().epoch));
    shard.new_producer(); // otherwise the first producer's InitProducerId could look like a retry
    let old_code = Err(ErrorCode::InvalidProducerEpoch);
    for (version, code) in [(1, old_code), (2, Err(ErrorCode::ProducerFenced))] {
        let partitions = shard.send_add(version, ID, old, &[0], false);
        let offsets = shard.send_add_offsets(version, ID, old, "g");
        let end = shard.send_end(version, ID, old, true);
        for id in [partitions, offsets, end] {
            assert_eq!(shard.result(id), Some(code), "version {version}");
        }
    }
    for (version, code) in [(3, old_code), (4, Err(ErrorCode::ProducerFenced))] {
        let id = shard.send_init(version, ID, Some(old));
        assert_eq!(shard.result(id), Some(code), "version {version}");
    }
}

#[test]
fn invalid_requests_are_rejected() {
    let mut shard = TestShard::new();
    let current = shard.new_producer();
    let unknown = Err(ErrorCode::InvalidProducerIdMapping);
    for id in [
        shard.send_add(3, "other", current, &[0], false),
        shard.send_add(5, "other", current, &[0], true),
        shard.send_add_offsets(3, "other", current, "g"),
        shard.send_end(5, "other", current, true),
        shard.send_add(3, ID, producer(5, 0), &[0], false),
    ] {
        assert_eq!(shard.result(id), Some(unknown));
    }
    for id in [
        shard.send_init(5, "", None),
        shard.send_end(5, "", current, true),
        shard.send_init(5, ID, Some(producer(5, -1))),
        shard.send_init(5, ID, Some(producer(-1, 5))),
    ] {
        assert_eq!(shard.result(id), Some(Err(ErrorCode::InvalidRequest)));
    }
    assert_eq!(shard.add(current, &[0, 3]), Err(ErrorCode::UnknownTopicOrPartition));
    assert_eq!(shard.state(), "Empty");
}

#[test]
fn append_and_id_allocation_failures_are_retriable() {
    let mut shard = TestShard::new();
    let current = shard.new_producer();
    for (failure, code) in [
        (AppendError::NotCoordinator, ErrorCode::NotCoordinator),
        (AppendError::NotAvailable, ErrorCode::CoordinatorNotAvailable),
    ] {
        shard.log.error = Some(failure);
        assert_eq!(shard.add(current, &[0]), Err(code));
        assert_eq!(shard.init(None), Err(code));
    }
    shard.log.error = None;
    shard.ids_left = 0;
    let id = shard.send_init(5, "other", None);
    assert_eq!(shard.result(id), Some(Err(ErrorCode::CoordinatorLoadInProgress)));
    assert_eq!(shard.init(None), Ok(Some(current.bump())), "only a new transactional ID needs a producer ID");
}
