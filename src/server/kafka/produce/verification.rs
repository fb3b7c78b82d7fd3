//! Verifies a transaction with its coordinator before the transaction's first batch is appended to a partition. See
//! `broker/transactions/verification.rs` for why this is needed.
//!
//! Verification blocks all later requests on the connection, so a producer's batches stay in order. Partitions remember
//! verified transactions, so only the first batch pays this cost. With an authorizer, a connection's first
//! transactional batch is verified too, even if its transaction is already open (`RequestContext::confirm_producer`).
//! The partition learns nothing about a batch until then, because its producer id may be forged. If that check fails
//! with a retriable error, `sequence_gaps.rs` keeps later batches from overtaking the rejected one.

use std::sync::Arc;

use crate::base::steps::run_each;
use crate::broker::TransactionClaim;
use crate::kafka_wire::{ErrorCode, Text};
use crate::partition::Partition;
use crate::record::BatchHeader;
use crate::replication_rules::producers::Sequence;
use crate::server::kafka::request::context::RequestContext;

/// The first Produce version whose clients understand TRANSACTION_ABORTABLE.
const MIN_ABORTABLE_VERSION: i16 = 11;

/// The first Produce version in which the leader, not the client, adds partitions to the transaction.
const MIN_AUTO_ADD_VERSION: i16 = 12;

/// The number of transactions that one connection verifies at once. A producer has only one, and each takes kilobytes.
const MAX_VERIFICATIONS: usize = 4;

/// The appends whose transactions have not been verified yet.
#[derive(Default)]
pub(crate) struct UnverifiedAppends(Vec<UnverifiedAppend>);

struct UnverifiedAppend {
    /// The index of this append among those of the produce requests that are executed together.
    index: usize,
    partition: Arc<Partition>,
    claim: TransactionClaim,
    first_sequence: Sequence,
    /// The version of the Produce request.
    version: i16,
}

impl UnverifiedAppends {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a transactional batch, unless both its transaction and its producer have been verified before.
    pub fn add(
        &mut self,
        context: &RequestContext,
        index: usize,
        partition: &Arc<Partition>,
        batch: &BatchHeader,
        id: &Text,
    ) {
        let producer = batch.producer_id;
        let epoch = batch.producer_epoch;
        let version = context.version();
        let first_sequence = Sequence(batch.base_sequence);
        if !context.is_producer_confirmed(id, producer)
            || partition.begin_verification(producer, epoch, Some(first_sequence)).is_some()
        {
            let add_partitions = version >= MIN_AUTO_ADD_VERSION;
            let owner = context.client.owner().clone();
            let claim = TransactionClaim { transactional_id: id.clone(), producer, epoch, add_partitions, owner };
            self.0.push(UnverifiedAppend { index, partition: Arc::clone(partition), claim, first_sequence, version });
        }
    }

    /// Verifies the transactions with their coordinators. Returns the index and error code of each rejected append.
    pub async fn verify(self, context: &RequestContext) -> Vec<(usize, ErrorCode)> {
        let groups: Vec<&[UnverifiedAppend]> = self.0.chunk_by(|one, next| one.claim == next.claim).collect();
        let rejected = run_each(groups.into_iter(), MAX_VERIFICATIONS, |appends| verify(context, appends), reject_all);
        rejected.await.concat()
    }
}

/// Rejects the appends of a transaction that was not verified, with an error that the producer retries.
fn reject_all(appends: &[UnverifiedAppend]) -> Vec<(usize, ErrorCode)> {
    appends.iter().map(|append| (append.index, ErrorCode::NotEnoughReplicas)).collect()
}

/// Verifies the appends of one transaction, and returns those that were rejected.
async fn verify(context: &RequestContext, appends: &[UnverifiedAppend]) -> Vec<(usize, ErrorCode)> {
    let Some(UnverifiedAppend { claim, .. }) = appends.first() else { return Vec::new() };
    let partitions: Vec<_> = appends.iter().map(|append| Arc::clone(&append.partition)).collect();
    let codes = match context.confirm_producer(&claim.transactional_id, claim.producer, claim.epoch).await {
        Ok(()) => {
            for append in appends {
                append.partition.begin_verification(claim.producer, claim.epoch, Some(append.first_sequence));
            }
            context.listener_context().raw_broker().transactions().verify_partitions(claim, &partitions).await
        }
        Err(code) => vec![code; partitions.len()],
    };
    let rejected = appends.iter().zip(codes).filter(|(_, code)| code.is_error());
    rejected.map(|(append, code)| (append.index, client_error(append.version, code))).collect()
}

/// Maps a verification error to the code for the client. Transient errors become NOT_ENOUGH_REPLICAS, because every
/// client retries that error and knows that nothing was written.
fn client_error(version: i16, code: ErrorCode) -> ErrorCode {
    match code {
        ErrorCode::InvalidTxnState | ErrorCode::TransactionAbortable => unknown_transaction(version),
        ErrorCode::ProducerFenced => ErrorCode::InvalidProducerEpoch,
        ErrorCode::ConcurrentTransactions if version >= MIN_AUTO_ADD_VERSION => code,
        ErrorCode::ConcurrentTransactions
        | ErrorCode::CoordinatorLoadInProgress
        | ErrorCode::CoordinatorNotAvailable
        | ErrorCode::NotCoordinator
        | ErrorCode::UnknownTopicOrPartition
        // Another partition in the request was rejected, so a retry of this one alone may succeed.
        | ErrorCode::OperationNotAttempted => ErrorCode::NotEnoughReplicas,
        code => code,
    }
}

/// Returns the error code for a batch that does not belong to an open transaction.
pub(crate) fn unknown_transaction(version: i16) -> ErrorCode {
    if version >= MIN_ABORTABLE_VERSION { ErrorCode::TransactionAbortable } else { ErrorCode::InvalidTxnState }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_codes_match_the_request_version() {
        use ErrorCode::*;
        for (code, old, v11, v12) in [
            (TransactionAbortable, InvalidTxnState, TransactionAbortable, TransactionAbortable),
            (InvalidTxnState, InvalidTxnState, TransactionAbortable, TransactionAbortable),
            (ConcurrentTransactions, NotEnoughReplicas, NotEnoughReplicas, ConcurrentTransactions),
            (OperationNotAttempted, NotEnoughReplicas, NotEnoughReplicas, NotEnoughReplicas),
            (NotCoordinator, NotEnoughReplicas, NotEnoughReplicas, NotEnoughReplicas),
            (ProducerFenced, InvalidProducerEpoch, InvalidProducerEpoch, InvalidProducerEpoch),
            (InvalidProducerIdMapping, InvalidProducerIdMapping, InvalidProducerIdMapping, InvalidProducerIdMapping),
        ] {
            assert_eq!([10, 11, 12].map(|version| client_error(version, code)), [old, v11, v12], "{code}");
        }
    }
}
