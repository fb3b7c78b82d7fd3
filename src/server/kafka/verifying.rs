//! Has coordinators confirm transactions before the first batch of each is appended to a partition: why, says
//! `broker/transactions/confirming.rs`.
//!
//! This comes before the appends and holds back all that follows on the connection, so a producer's batches keep their
//! order. A partition remembers what was confirmed: only a transaction's first batch pays for this.

use std::sync::Arc;

use futures_util::future::join_all;

use super::listener_context::ListenerContext;
use crate::broker::{Broker, Claim};
use crate::partition::Partition;
use crate::record::BatchHeader;
use crate::replica::producers::Sequence;
use crate::wire::{ErrorCode, Text};

/// The first version of Produce whose clients know TRANSACTION_ABORTABLE.
const ABORTABLE_FIRST: i16 = 11;

/// The first version whose clients leave it to leaders to add partitions to transactions.
const ADDS_FIRST: i16 = 12;

/// Appends whose transactions are still to be confirmed.
#[derive(Default)]
pub struct Unverified(Vec<Append>);

struct Append {
    /// Its place among all appends.
    place: usize,
    partition: Arc<Partition>,
    claim: Claim,
    /// Of the request.
    version: i16,
}

impl Unverified {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Notes a batch of a transaction, unless the partition knows that already.
    pub fn add(&mut self, place: usize, partition: &Arc<Partition>, batch: &BatchHeader, (id, version): (&Text, i16)) {
        let (producer, epoch) = (batch.producer_id, batch.producer_epoch);
        if partition.verification_needed(producer, epoch, Some(Sequence(batch.base_sequence))).is_some() {
            let claim = Claim { transactional_id: id.clone(), producer, epoch, adds: version >= ADDS_FIRST };
            self.0.push(Append { place, partition: Arc::clone(partition), claim, version });
        }
    }

    /// Asks the coordinators. Returns the appends that must not be made, and why.
    pub async fn verify(self, listener: &ListenerContext) -> Vec<(usize, ErrorCode)> {
        let together = self.0.chunk_by(|one, next| one.claim == next.claim);
        join_all(together.map(|appends| verify(listener.unjudged_broker(), appends))).await.concat()
    }
}

/// Asks about appends of one transaction.
async fn verify(broker: &Broker, appends: &[Append]) -> Vec<(usize, ErrorCode)> {
    let Some(Append { claim, .. }) = appends.first() else { return Vec::new() };
    let partitions: Vec<_> = appends.iter().map(|append| Arc::clone(&append.partition)).collect();
    let codes = broker.confirm(claim, &partitions).await;
    let refused = appends.iter().zip(codes).filter(|(_, code)| code.is_error());
    refused.map(|(append, code)| (append.place, told(append.version, code))).collect()
}

/// What a client is told whose transaction was not confirmed. What passes by itself is NOT_ENOUGH_REPLICAS: every
/// client knows that nothing was written then, and tries again.
fn told(version: i16, code: ErrorCode) -> ErrorCode {
    match code {
        ErrorCode::InvalidTxnState | ErrorCode::TransactionAbortable => unknown_transaction(version),
        ErrorCode::ProducerFenced => ErrorCode::InvalidProducerEpoch,
        ErrorCode::ConcurrentTransactions if version >= ADDS_FIRST => code,
        ErrorCode::ConcurrentTransactions
        | ErrorCode::CoordinatorLoadInProgress
        | ErrorCode::CoordinatorNotAvailable
        | ErrorCode::NotCoordinator
        | ErrorCode::UnknownTopicOrPartition
        // Another partition of the request was refused: alone, this one may be added.
        | ErrorCode::OperationNotAttempted => ErrorCode::NotEnoughReplicas,
        code => code,
    }
}

/// What a client is told whose batch belongs to no open transaction.
pub fn unknown_transaction(version: i16) -> ErrorCode {
    if version >= ABORTABLE_FIRST { ErrorCode::TransactionAbortable } else { ErrorCode::InvalidTxnState }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_told_what_their_version_knows() {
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
            assert_eq!([10, 11, 12].map(|version| told(version, code)), [old, v11, v12], "{code}");
        }
    }
}
