//! Encodes and decodes the control records that commit or abort a transaction.

use bytes::{Buf, BufMut};

use super::HEADER_LEN;
use super::batch::Batch;
use crate::base::clock::WallMillis;
use crate::base::ids::{Offset, ProducerEpoch, ProducerId};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TxnOutcome {
    Abort,
    Commit,
}

/// The control record that ends a producer's transaction in one partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EndTxnMarker {
    pub outcome: TxnOutcome,
    /// The transaction coordinator's leader epoch. A partition rejects the marker if it has seen a higher epoch.
    pub coordinator_epoch: i32,
}

/// The offset range of an aborted transaction. `read_committed` consumers skip its records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AbortedTransaction {
    pub producer: ProducerId,
    /// The offset of the transaction's first batch.
    pub first: Offset,
    /// The offset of the abort marker.
    pub last: Offset,
    /// The last stable offset just after the abort: the start of the oldest open transaction, or else the offset after
    /// the abort marker. Any transaction that aborts later starts at or after this offset.
    pub last_stable: Offset,
}

const VERSION: i16 = 0;
const ABORT: i16 = 0;
const COMMIT: i16 = 1;

impl EndTxnMarker {
    /// The size of every batch that [`Self::batch`] builds.
    pub(crate) const BATCH_BYTES: usize = HEADER_LEN + 17;

    /// Decodes the marker in `batch`. Returns `None` unless it is a control batch that ends a transaction.
    pub fn from_batch(batch: &Batch) -> Option<Self> {
        if !batch.header().attributes.is_control() {
            return None;
        }
        let record = batch.records().ok()?.next()?.ok()?;
        let mut key = record.key?;
        let mut value = record.value?;
        if key.len() < 4 || value.len() < 6 {
            return None;
        }
        key.advance(2); // skip the version, because later versions only add fields
        let outcome = match key.get_i16() {
            ABORT => TxnOutcome::Abort,
            COMMIT => TxnOutcome::Commit,
            _ => return None,
        };
        value.advance(2);
        Some(Self { outcome, coordinator_epoch: value.get_i32() })
    }

    /// Builds the control batch that contains this marker for the given producer.
    pub fn batch(self, id: ProducerId, epoch: ProducerEpoch, now: WallMillis) -> Batch {
        let mut key = Vec::with_capacity(4);
        let mut value = Vec::with_capacity(6);
        key.put_i16(VERSION);
        key.put_i16(match self.outcome {
            TxnOutcome::Abort => ABORT,
            TxnOutcome::Commit => COMMIT,
        });
        value.put_i16(VERSION);
        value.put_i32(self.coordinator_epoch);
        super::BatchBuilder::control(id, epoch).record(now, Some(&key), Some(&value), &[]).build()
    }
}

impl TransactionMarker {
    /// Builds the control batch that contains this marker.
    pub fn batch(&self, now: WallMillis) -> Batch {
        let outcome = if self.is_commit { TxnOutcome::Commit } else { TxnOutcome::Abort };
        EndTxnMarker { outcome, coordinator_epoch: self.coordinator_epoch }.batch(self.producer, self.epoch, now)
    }

    /// Returns whether this marker's transaction can have written batches in `epoch`. Ending a transaction bumps the
    /// producer epoch by at most one, so batches from before that belong to an earlier transaction.
    pub(crate) fn may_cover(&self, epoch: ProducerEpoch) -> bool {
        epoch.0.saturating_add(1) >= self.epoch.0
    }
}

/// A commit or abort marker to be written to a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TransactionMarker {
    pub producer: ProducerId,
    pub epoch: ProducerEpoch,
    /// The leader epoch of the coordinator's partition. It is used to reject markers from a former coordinator.
    pub coordinator_epoch: i32,
    pub is_commit: bool,
    /// The `transaction.version`. From version 2, the producer epoch is bumped at the end of every transaction.
    pub version: i16,
}
