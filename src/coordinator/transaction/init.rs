//! Handles InitProducerId, which assigns a producer ID and epoch and fences the transactional ID's previous producer.

use super::env::Env;
use super::metadata::{ProducerIdAndEpoch, TxnMetadata, TxnState};
use super::shard::TxnCoordinatorShard;
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, ProducerEpoch, ProducerId};
use crate::coordinator::AppendError;
use crate::kafka_wire::messages::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use crate::kafka_wire::{ErrorCode, Text};
use crate::record::TxnOutcome;

impl TxnCoordinatorShard {
    /// Handles InitProducerId. Any ongoing transaction is first aborted with an epoch bump, which fences requests that
    /// carry the old epoch. If the request comes from a new producer instance, the epoch is then bumped again.
    pub(super) fn handle_init_producer_id(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
        request: &InitProducerIdRequest,
    ) -> Result<InitProducerIdResponse, ErrorCode> {
        let expected = expected_producer(request)?;
        if !(1..=env.settings.max_timeout_ms).contains(&request.transaction_timeout_ms) {
            return Err(ErrorCode::InvalidTransactionTimeout);
        }

        if request.if_start_time_ms >= 0 {
            check_start_time(self.get(id)?, request.if_start_time_ms)?;
        }

        // Check the sender's epoch before aborting anything. Otherwise a fenced producer that requests an epoch bump
        // would abort its successor's transaction.
        if let Ok(txn) = self.get(id) {
            txn.check_not_ending()?;
            expected.map_or(Ok(()), |producer| check_epoch_bump(self.get_current(id)?, producer))?;
            if txn.state == TxnState::Ongoing {
                self.abort(env, id)?;
            }
        }

        // The abort may have left the transaction in PrepareAbort, so check again. The request then waits for the
        // markers and runs a second time. Replacing the state now would forget which partitions need a marker.
        let mut next = match self.get(id) {
            // The lost records may have handed out later epochs, and partitions may have open transactions in any of
            // them. No marker of a new producer ID can end those.
            Ok(txn) if txn.is_outdated(self.unclean_epoch) => {
                txn.check_not_ending()?;
                let producer = ProducerIdAndEpoch::first(allocate_id(env)?);
                txn.reinitialize(producer, None, request.transaction_timeout_ms, env.wall)
            }
            Ok(txn) => {
                txn.check_not_ending()?;
                next_metadata(env, txn, expected, request.transaction_timeout_ms)?
            }
            Err(_) => TxnMetadata::new(allocate_id(env)?, request.transaction_timeout_ms, env.wall),
        };
        next.initialized_in = LeaderEpoch(env.coordinator_epoch);
        next.owner = env.owner.clone();

        let ProducerIdAndEpoch { id: ProducerId(producer_id), epoch: ProducerEpoch(producer_epoch) } = next.producer;
        self.write(env, id, next).map_err(AppendError::code)?;
        Ok(InitProducerIdResponse { producer_id, producer_epoch, ..Default::default() })
    }
}

/// Returns the ID and epoch that a producer sent to request an epoch bump (KIP-360), or `None` for a new producer.
fn expected_producer(request: &InitProducerIdRequest) -> Result<Option<ProducerIdAndEpoch>, ErrorCode> {
    match (request.producer_id, request.producer_epoch) {
        (-1, -1) => Ok(None),
        (-1, _) | (_, -1) => Err(ErrorCode::InvalidRequest),
        (id, epoch) => Ok(Some(ProducerIdAndEpoch { id: ProducerId(id), epoch: ProducerEpoch(epoch) })),
    }
}

/// Checks that a request would abort the transaction that began at `expected_ms`, or no transaction if that is 0. The
/// epoch cannot identify a transaction, because a producer with the older protocol uses one epoch for many.
fn check_start_time(txn: &TxnMetadata, expected_ms: i64) -> Result<(), ErrorCode> {
    let is_same = txn.started == Some(WallMillis(expected_ms));
    let is_expected = match txn.state {
        TxnState::Ongoing => is_same,
        // A request that has aborted its transaction runs again when the markers are written.
        TxnState::Prepare(TxnOutcome::Abort) | TxnState::Complete(TxnOutcome::Abort) if is_same => true,
        _ => expected_ms == 0,
    };
    if is_expected { Ok(()) } else { Err(ErrorCode::InvalidTxnState) }
}

/// Checks that a request to bump the epoch comes from the current producer. A request with the previous epoch counts as
/// a retry, but only if no transaction is ongoing: starting one proves that the producer has the new epoch.
fn check_epoch_bump(txn: &TxnMetadata, producer: ProducerIdAndEpoch) -> Result<(), ErrorCode> {
    let is_retry = txn.state != TxnState::Ongoing && is_already_bumped(txn, producer);
    if producer == txn.producer || is_retry { Ok(()) } else { Err(ErrorCode::ProducerFenced) }
}

/// Returns whether `producer` holds the previous epoch, and its own InitProducerId or EndTxn caused the last bump.
fn is_already_bumped(txn: &TxnMetadata, producer: ProducerIdAndEpoch) -> bool {
    txn.last_epoch == Some(producer.epoch) && txn.follows(producer)
}

fn next_metadata(
    env: &mut Env<'_>,
    txn: &TxnMetadata,
    expected: Option<ProducerIdAndEpoch>,
    timeout_ms: i32,
) -> Result<TxnMetadata, ErrorCode> {
    // Remember the replaced epoch only if its own producer requested the bump. After a new instance has taken over, a
    // request with that epoch must be fenced, and not be taken for a retry.
    let last_epoch = expected.map(|_| txn.producer.epoch);

    // A retry gets the same epoch as the first attempt. Another bump would put the producer two epochs behind, and
    // fence it if this response were lost too.
    let (producer, last_epoch) = match expected {
        Some(producer) if is_already_bumped(txn, producer) => (txn.producer, txn.last_epoch),
        _ if txn.producer.is_exhausted() => (ProducerIdAndEpoch::first(allocate_id(env)?), last_epoch),
        _ => (txn.producer.bump(), last_epoch),
    };
    Ok(txn.reinitialize(producer, last_epoch, timeout_ms, env.wall))
}

/// Allocates a producer ID. If none is available, returns a retriable error while the broker fetches more.
pub(crate) fn allocate_id(env: &mut Env<'_>) -> Result<ProducerId, ErrorCode> {
    (env.new_producer_id)().ok_or(ErrorCode::CoordinatorLoadInProgress)
}
