//! Transactions: how they begin in a partition and how they end there. What becomes of them is for coordinators to say.
//!
//! ```text
//!   produce:  verification_needed? ──► ask the coordinator ──► verified ──► produce, which opens the transaction
//!   end:      append_marker ──► when_committed ──► `read_committed` consumers get past the transaction
//! ```
//!
//! Invariants: no client's batch begins a transaction that a coordinator does not know of, or nobody would end it; a
//! marker is refused if its producer or its coordinator has been replaced since.

use std::slice;
use std::sync::Arc;

use super::post_unlock::PostUnlock;
use super::state::{Partition, State};
use super::{Moment, PartitionError};
use crate::base::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};
use crate::record::TransactionMarker;
use crate::replica::leader::Acks;
use crate::replica::producers::{BatchInfo, Sequence, Stamp};
use crate::replica::verifications::VerificationGuard;

impl Partition {
    /// Appends a marker, and says in which leader epoch and where: the transaction has ended once that is committed
    /// (`when_committed`). An error means that nothing was appended.
    ///
    /// - `InvalidProducerEpoch`: a later incarnation of the producer has written here;
    /// - `CoordinatorFenced`: a later coordinator has;
    /// - `NotLeader`, `NotEnoughReplicas`, `NoSpace`, `Storage`: as for any append.
    ///
    /// A marker that was written before, and whose answer was lost, is written again.
    pub fn append_marker(
        self: &Arc<Self>,
        marker: &TransactionMarker,
    ) -> Result<(LeaderEpoch, Offset), PartitionError> {
        let moment = self.context.moment();
        self.within(|state, after| {
            let leader = state.writable(self, moment.now)?;
            leader.may_append(Acks::All)?;
            let epoch = leader.leader_epoch();
            Ok((epoch, state.append_marker(self, marker, epoch, moment, after)?))
        })
    }

    /// The same for the partition of a coordinator that has loaded its state in this leader epoch. As with `append_in`,
    /// it is not refused for want of in-sync replicas.
    pub fn append_marker_in(
        self: &Arc<Self>,
        epoch: LeaderEpoch,
        marker: &TransactionMarker,
    ) -> Result<Offset, PartitionError> {
        let moment = self.context.moment();
        self.within(|state, after| {
            state.check_leads_in(self, epoch, moment.now)?;
            state.append_marker(self, marker, epoch, moment, after)
        })
    }

    /// What the coordinator must be asked before this producer's batch, which begins with this sequence, may begin a
    /// transaction here: whether the partition is in it. None if the transaction is open here, or confirmed already.
    pub fn verification_needed(
        &self,
        producer: ProducerId,
        epoch: ProducerEpoch,
        first: Option<Sequence>,
    ) -> Option<VerificationGuard> {
        let mut state = self.lock();
        if state.producers.is_in_transaction(producer, epoch) {
            return None;
        }
        state.verifications.ask(producer, epoch, first)
    }

    /// The coordinator says that the partition is in the transaction. Changes nothing if a marker has come since the
    /// guard was taken, or a batch of another incarnation.
    pub fn verified(&self, guard: VerificationGuard) {
        self.lock().verifications.confirm(guard);
    }
}

impl State {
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

    /// Whether these batches may be taken from clients: those of a transaction only if it is open or confirmed, others
    /// only if their producer has none open.
    pub(super) fn check_transactions(&self, batches: &[BatchInfo]) -> Result<(), PartitionError> {
        for (place, batch) in batches.iter().enumerate() {
            let Some(stamp) = batch.stamp else { continue };
            let open_in = self.producers.transaction_epoch(stamp.id);
            let is_open = open_in == Some(stamp.epoch);
            let is_first = || batches[..place].iter().all(|earlier| earlier.stamp.is_none_or(|it| it.id != stamp.id));
            match batch.is_transactional {
                true if !is_open && !self.verifications.is_confirmed(stamp.id, stamp.epoch) => {
                    return Err(PartitionError::UnknownTransaction);
                }
                true if !is_open && is_first() => self.check_first_sequence(&stamp)?,
                false if open_in.is_some() => return Err(PartitionError::OutsideTransaction),
                _ => {}
            }
        }
        Ok(())
    }

    /// An earlier batch of the transaction may have been refused; it comes again, and first.
    ///
    /// A known producer is already held to its exact next sequence. The lowest sequence that was verified for it may
    /// belong to a late copy of a batch from an earlier transaction, so it must not be used.
    fn check_first_sequence(&self, stamp: &Stamp) -> Result<(), PartitionError> {
        if self.producers.knows(stamp.id) {
            return Ok(());
        }
        let lowest = self.verifications.lowest(stamp.id, stamp.epoch);
        match lowest.filter(|lowest| stamp.first_sequence.is_some_and(|first| lowest.is_before(first))) {
            Some(Sequence(expected)) => Err(PartitionError::OutOfOrderSequence { expected }),
            None => Ok(()),
        }
    }
}
