//! Verifies transactional appends and writes transaction markers. Transaction coordinators decide the outcome.
//!
//! ```text
//!   produce:  begin_verification ──► query the coordinator ──► mark_verified ──► produce opens the transaction
//!   end:      append_marker ──► commit_waiter ──► `read_committed` consumers can read past the transaction
//! ```
//!
//! A client's batch never opens a transaction that is unknown to its coordinator, because that transaction would never
//! end. A marker is rejected if its producer or coordinator has been fenced.

use std::slice;
use std::sync::Arc;

use crate::base::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};
use crate::partition::post_unlock::PostUnlock;
use crate::partition::state::{Partition, PartitionInner};
use crate::partition::{Moment, PartitionError};
use crate::record::TransactionMarker;
use crate::replica::leader::Acks;
use crate::replica::producers::{BatchInfo, ProducerStamp, Sequence};
use crate::replica::verifications::VerificationGuard;

impl Partition {
    /// Appends a transaction marker and returns its leader epoch and offset. The transaction ends once that offset is
    /// committed (see `commit_waiter`). A retry after a lost response writes the marker again.
    ///
    /// # Errors
    /// Nothing is appended on error.
    /// - `InvalidProducerEpoch`: a newer producer epoch has written to this partition.
    /// - `CoordinatorFenced`: a newer coordinator has written to this partition.
    /// - `NotLeader`, `NotEnoughReplicas`, `NoSpace`, `Storage`: as for any append.
    pub fn append_marker(
        self: &Arc<Self>,
        marker: &TransactionMarker,
    ) -> Result<(LeaderEpoch, Offset), PartitionError> {
        let moment = self.context.moment();
        self.with_state(|state, after| {
            let leader = state.active_leader(self, moment.now)?;
            leader.may_append(Acks::All)?;
            let epoch = leader.leader_epoch();
            Ok((epoch, state.append_marker(self, marker, epoch, moment, after)?))
        })
    }

    /// Like `append_marker`, but for the partition of a coordinator that loaded its state in `epoch`. Succeeds even
    /// with too few in-sync replicas.
    pub fn append_marker_in_epoch(
        self: &Arc<Self>,
        epoch: LeaderEpoch,
        marker: &TransactionMarker,
    ) -> Result<Offset, PartitionError> {
        let moment = self.context.moment();
        self.with_state(|state, after| {
            state.check_leader_in(self, epoch, moment.now)?;
            state.append_marker(self, marker, epoch, moment, after)
        })
    }

    /// Returns a guard if the coordinator must confirm that this partition is in the producer's transaction, or `None`
    /// if the transaction is already open or verified. `first` is the batch's first sequence number.
    pub fn begin_verification(
        &self,
        producer: ProducerId,
        epoch: ProducerEpoch,
        first: Option<Sequence>,
    ) -> Option<VerificationGuard> {
        let mut state = self.lock();
        if state.producers.is_in_transaction(producer, epoch) {
            return None;
        }
        state.verifications.start(producer, epoch, first)
    }

    /// Records the coordinator's confirmation that this partition is in the transaction. Has no effect if a marker or a
    /// batch of another producer epoch was appended since `guard` was created.
    pub fn mark_verified(&self, guard: VerificationGuard) {
        self.lock().verifications.confirm(guard);
    }
}

impl PartitionInner {
    fn append_marker(
        &mut self,
        partition: &Arc<Partition>,
        marker: &TransactionMarker,
        epoch: LeaderEpoch,
        moment: Moment,
        after: &mut PostUnlock,
    ) -> Result<Offset, PartitionError> {
        self.producers.check_marker(marker)?;
        let mut batch = marker.batch(moment.wall);
        let (at, _) = self.append(partition, slice::from_mut(&mut batch), epoch, moment, after)?;
        Ok(at)
    }

    /// Checks that each transactional batch belongs to an open or verified transaction, and that the producer of each
    /// non-transactional batch has no open transaction.
    pub(crate) fn check_transactions(&self, batches: &[BatchInfo]) -> Result<(), PartitionError> {
        for (index, batch) in batches.iter().enumerate() {
            let Some(stamp) = batch.stamp else { continue };
            let open_epoch = self.producers.transaction_epoch(stamp.id);
            let is_open = open_epoch == Some(stamp.epoch);
            let is_first = || batches[..index].iter().all(|earlier| earlier.stamp.is_none_or(|it| it.id != stamp.id));
            match batch.is_transactional {
                true if !is_open && !self.verifications.is_confirmed(stamp.id, stamp.epoch) => {
                    return Err(PartitionError::UnknownTransaction);
                }
                true if !is_open && is_first() => self.check_first_sequence(&stamp)?,
                false if open_epoch.is_some() => return Err(PartitionError::OutsideTransaction),
                _ => {}
            }
        }
        Ok(())
    }

    /// Rejects a batch that would overtake an earlier, rejected batch of its transaction, which must be retried first.
    ///
    /// A known producer is already held to its exact next sequence. The lowest sequence that was verified for it may
    /// belong to a late copy of a batch from an earlier transaction, so it must not be used.
    fn check_first_sequence(&self, stamp: &ProducerStamp) -> Result<(), PartitionError> {
        if self.producers.contains(stamp.id) {
            return Ok(());
        }
        let lowest = self.verifications.min_sequence(stamp.id, stamp.epoch);
        match lowest.filter(|lowest| stamp.first_sequence.is_some_and(|first| lowest.is_before(first))) {
            Some(Sequence(expected)) => Err(PartitionError::OutOfOrderSequence { expected }),
            None => Ok(()),
        }
    }
}
