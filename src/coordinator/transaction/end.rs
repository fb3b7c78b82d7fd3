//! Records the outcome of a transaction that is ended by an EndTxn request or aborted by the coordinator.

use super::env::Env;
use super::init::allocate_id;
use super::metadata::{EndAttempt, ProducerIdAndEpoch, TxnMetadata, TxnState};
use super::shard::TxnCoordinatorShard;
use crate::base::ids::{ProducerEpoch, ProducerId};
use crate::base::time::Millis;
use crate::coordinator::AppendError;
use crate::kafka_wire::messages::end_txn::{EndTxnRequest, EndTxnResponse};
use crate::kafka_wire::{ErrorCode, Text};
use crate::record::TxnOutcome;

/// The first EndTxn version whose clients expect an epoch bump at the end of each transaction.
const MIN_EPOCH_BUMP_VERSION: i16 = 5;

impl TxnCoordinatorShard {
    /// Handles EndTxn, without waiting for the transaction markers to be written. The response carries the producer ID
    /// and epoch for the next transaction. A retried request gets the same response.
    pub(super) fn handle_end_txn(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
        version: i16,
        request: &EndTxnRequest,
    ) -> Result<EndTxnResponse, ErrorCode> {
        let producer =
            ProducerIdAndEpoch { id: ProducerId(request.producer_id), epoch: ProducerEpoch(request.producer_epoch) };
        let outcome = if request.committed { TxnOutcome::Commit } else { TxnOutcome::Abort };

        // An outdated producer may only repeat a request whose outcome is recorded. Without an epoch bump, a request
        // that looks like a retry could belong to a later transaction, which the log has lost.
        let txn = self.get(id)?;
        let bumps_epoch = version >= MIN_EPOCH_BUMP_VERSION;
        let attempt =
            if bumps_epoch { txn.validate_end(producer, outcome) } else { txn.validate_end_v1(producer, outcome) };
        let is_certain_retry = bumps_epoch && attempt == Ok(EndAttempt::Retry);
        if txn.is_outdated(self.unclean_epoch) && !is_certain_retry {
            return Err(ErrorCode::ProducerFenced);
        }

        match attempt? {
            EndAttempt::Retry => {}
            EndAttempt::First if bumps_epoch => self.end_with_epoch_bump(env, id, outcome)?,
            EndAttempt::First => {
                let prepared = txn.prepare_end_v1(outcome, env.wall);
                self.write_end(env, id, &prepared, outcome)?;
            }
        }

        // The response need not wait for the markers. It is held back until the record with the outcome is committed,
        // and from then on every later coordinator finishes the transaction in the same way.
        let ProducerIdAndEpoch { id: ProducerId(producer_id), epoch: ProducerEpoch(producer_epoch) } =
            self.get(id)?.successor();
        Ok(EndTxnResponse { producer_id, producer_epoch, ..Default::default() })
    }

    /// Returns whether an EndTxn request without an epoch bump may have been sent before the ongoing transaction began.
    pub(super) fn may_be_late(&self, version: i16, request: &EndTxnRequest, sent_after: Millis) -> bool {
        let Some(entry) = self.by_id.get(request.transactional_id.as_str()) else { return false };

        // A request of another producer or epoch fails anyway, so its sender can keep its connection.
        let producer =
            ProducerIdAndEpoch { id: ProducerId(request.producer_id), epoch: ProducerEpoch(request.producer_epoch) };
        let txn = &entry.transaction;
        let would_end = txn.state == TxnState::Ongoing && txn.check_producer(producer).is_ok();
        version < MIN_EPOCH_BUMP_VERSION && would_end && sent_after < entry.since
    }

    /// Aborts a transaction on the coordinator's initiative, and bumps the epoch to fence its producer.
    pub(super) fn abort(&mut self, env: &mut Env<'_>, id: &Text) -> Result<(), ErrorCode> {
        self.end_with_epoch_bump(env, id, TxnOutcome::Abort)
    }

    fn end_with_epoch_bump(&mut self, env: &mut Env<'_>, id: &Text, outcome: TxnOutcome) -> Result<(), ErrorCode> {
        // Choose the next producer ID now, although it applies only once the transaction completes. The EndTxn response
        // must carry it, and a retry must get the same ID even after a failover.
        let next_id = if self.get(id)?.producer.is_exhausted() { Some(allocate_id(env)?) } else { None };
        let prepared = self.get(id)?.prepare_end(outcome, next_id, env.wall);
        self.write_end(env, id, &prepared, outcome)
    }

    /// Logs the outcome as PrepareCommit or PrepareAbort. A transaction without partitions is completed at once.
    fn write_end(
        &mut self,
        env: &mut Env<'_>,
        id: &Text,
        prepared: &TxnMetadata,
        outcome: TxnOutcome,
    ) -> Result<(), ErrorCode> {
        // A producer can also abort when no transaction is ongoing, as often as it likes.
        if self.get(id)?.state == TxnState::Ongoing {
            env.log.exempt_next_append();
        }
        let next = if prepared.partitions.is_empty() { prepared.complete(outcome, env.wall) } else { prepared.clone() };
        self.write(env, id, next).map_err(AppendError::code)
    }
}
