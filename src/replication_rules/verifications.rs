//! Transaction verification: a leader checks with the coordinator before it appends a transaction's first batch.
//!
//! ```text
//!   first batch of a transaction ──start──► guard ──► coordinator: is the partition in the transaction?
//!                                             │                    │ yes
//!                     a marker invalidates it ┴──── confirm ◄──────┘ ──► the batch may be appended
//! ```
//!
//! Otherwise a delayed batch could arrive after its transaction's marker and open a transaction that never ends, which
//! would block `read_committed` consumers forever (KIP-890). A marker therefore invalidates earlier confirmations.
//!
//! If the first batch is rejected because the coordinator is unreachable, later batches may already be in flight. They
//! must not be appended before the retried first batch, so the lowest sequence is recorded.
//!
//! A producer whose earlier transaction hangs with an unknown outcome cannot be verified. The leader remembers such
//! transactions, so that it need not query every coordinator for each retry.
//!
//! The list of verifications is bounded. An evicted transaction is verified again.

use std::collections::{BTreeMap, VecDeque};

use super::producers::{Sequence, UnendedTransaction};
use crate::base::ids::{ProducerEpoch, ProducerId};
use crate::base::time::Millis;

/// The most transactions that a partition tracks as being verified, or as verified but not yet written to it.
const MAX_VERIFICATIONS: usize = 1_000;

/// How long a producer is refused without a new query, after its earlier transaction's outcome was found to be unknown.
const REJECTION_MS: u64 = 5_000;

/// A token that identifies one verification request to a transaction coordinator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VerificationGuard {
    pub producer: ProducerId,
    pub epoch: ProducerEpoch,
    /// Distinguishes this request from earlier ones for the same producer.
    number: u64,
}

/// The verifications of transactions that have not written to this partition yet, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Verifications {
    entries: VecDeque<Verification>,
    count: u64,
    /// The open transactions whose outcomes were unknown at their last check.
    unknown: BTreeMap<ProducerId, UnknownOutcome>,
    /// The adopted transactions that a recorded commit fits. A coordinator may report that only once, so an entry
    /// outlasts the leader epoch.
    unproven_commits: BTreeMap<ProducerId, UnendedTransaction>,
}

#[derive(Debug)]
struct UnknownOutcome {
    open: UnendedTransaction,
    /// When a later transaction of the producer last caused a check.
    refused_at: Option<Millis>,
}

#[derive(Debug)]
struct Verification {
    guard: VerificationGuard,
    is_confirmed: bool,
    /// The lowest base sequence number of any batch that needed this verification.
    lowest: Option<Sequence>,
}

impl Verifications {
    /// Starts or joins the verification of a producer's transaction. Returns `None` if it is already verified.
    pub fn start(
        &mut self,
        producer: ProducerId,
        epoch: ProducerEpoch,
        first: Option<Sequence>,
    ) -> Option<VerificationGuard> {
        // The batches of one transaction share a verification. Reuse its guard, so that the confirmation of any of
        // their requests counts for all of them.
        let is_match = |entry: &&mut Verification| (entry.guard.producer, entry.guard.epoch) == (producer, epoch);
        if let Some(entry) = self.entries.iter_mut().find(is_match) {
            let is_lower = |first: &Sequence| entry.lowest.is_none_or(|lowest| first.is_before(lowest));
            entry.lowest = first.filter(is_lower).or(entry.lowest);
            return (!entry.is_confirmed).then_some(entry.guard);
        }

        // Each guard gets a new number, because the producer may keep its epoch for the next transaction. A
        // confirmation that was requested before a marker must not apply to a verification that began after it.
        self.count += 1;
        let guard = VerificationGuard { producer, epoch, number: self.count };
        if self.entries.len() == MAX_VERIFICATIONS {
            // A producer displaces its own entry first, so that it cannot evict the others by sending many epochs.
            let own = self.entries.iter().position(|entry| entry.guard.producer == producer);
            self.entries.remove(own.unwrap_or(0));
        }
        self.entries.push_back(Verification { guard, is_confirmed: false, lowest: first });
        Some(guard)
    }

    /// Records that the coordinator has verified a transaction. Does nothing if `guard` matches no tracked request.
    pub fn confirm(&mut self, guard: VerificationGuard) {
        if let Some(entry) = self.entries.iter_mut().find(|entry| entry.guard == guard) {
            entry.is_confirmed = true;
        }
    }

    /// Withdraws all confirmations, including those that have been requested and have yet to arrive.
    pub fn invalidate_all(&mut self) {
        self.unknown.clear();
        for entry in &mut self.entries {
            self.count += 1;
            entry.guard.number = self.count;
            entry.is_confirmed = false;
        }
    }

    pub fn is_confirmed(&self, producer: ProducerId, epoch: ProducerEpoch) -> bool {
        self.find(producer, epoch).is_some_and(|entry| entry.is_confirmed)
    }

    /// Returns the sequence that the transaction must start with, if the producer has already sent a batch for it.
    pub fn min_sequence(&self, producer: ProducerId, epoch: ProducerEpoch) -> Option<Sequence> {
        self.find(producer, epoch)?.lowest
    }

    /// Removes the producer's verifications after one of its transactions started or ended in this partition.
    pub fn remove(&mut self, producer: ProducerId) {
        self.entries.retain(|entry| entry.guard.producer != producer);
        self.unknown.remove(&producer);
        self.unproven_commits.remove(&producer);
    }

    pub fn record_unproven_commit(&mut self, open: UnendedTransaction) {
        self.unproven_commits.insert(open.producer, open);
    }

    pub fn has_unproven_commit(&self, open: UnendedTransaction) -> bool {
        self.unproven_commits.get(&open.producer) == Some(&open)
    }

    /// Records whether the last check has found the outcome of `open` to be unknown.
    pub fn set_unknown(&mut self, open: UnendedTransaction, is_unknown: bool) {
        if !is_unknown {
            self.unknown.remove(&open.producer);
        } else if !self.is_unknown(open) {
            self.unknown.insert(open.producer, UnknownOutcome { open, refused_at: None });
        }
    }

    pub fn is_unknown(&self, open: UnendedTransaction) -> bool {
        self.unknown.get(&open.producer).is_some_and(|entry| entry.open == open)
    }

    /// Lists the transactions whose outcomes were unknown at their last check. They may have grown or ended since.
    pub fn list_unknown(&self) -> impl Iterator<Item = UnendedTransaction> {
        self.unknown.values().map(|entry| entry.open)
    }

    /// Refuses the producer of `open` for a while. Returns false if it is already being refused.
    pub fn begin_rejecting(&mut self, open: UnendedTransaction, now: Millis) -> bool {
        let is_new = !self.is_rejecting(open, now);
        if is_new {
            self.unknown.insert(open.producer, UnknownOutcome { open, refused_at: Some(now) });
        }
        is_new
    }

    pub fn is_rejecting(&self, open: UnendedTransaction, now: Millis) -> bool {
        let entry = self.unknown.get(&open.producer).filter(|entry| entry.open == open);
        entry.and_then(|entry| entry.refused_at).is_some_and(|at| now.ms_since(at) < REJECTION_MS)
    }

    fn find(&self, producer: ProducerId, epoch: ProducerEpoch) -> Option<&Verification> {
        self.entries.iter().find(|entry| (entry.guard.producer, entry.guard.epoch) == (producer, epoch))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: ProducerId = ProducerId(1);

    #[test]
    fn stale_confirmation_is_ignored() {
        let mut verifications = Verifications::default();
        let guard = verifications.start(ONE, ProducerEpoch(0), None).expect("a new transaction should be unverified");
        assert_eq!(verifications.start(ONE, ProducerEpoch(0), None), Some(guard), "batches share one verification");
        verifications.remove(ONE); // the transaction's marker was appended
        let second = verifications.start(ONE, ProducerEpoch(0), None).expect("a marker should reset verification");
        verifications.confirm(guard);
        assert!(!verifications.is_confirmed(ONE, ProducerEpoch(0)));
        verifications.confirm(second);
        assert!(verifications.is_confirmed(ONE, ProducerEpoch(0)));
        assert_eq!(verifications.start(ONE, ProducerEpoch(0), None), None);
        assert!(!verifications.is_confirmed(ONE, ProducerEpoch(1)), "a new producer epoch should start unverified");
    }

    #[test]
    fn lowest_sequence_is_tracked_across_wraparound() {
        let mut verifications = Verifications::default();
        for sequence in [i32::MAX - 4, 0, i32::MAX] {
            let guard = verifications.start(ONE, ProducerEpoch(0), Some(Sequence(sequence)));
            assert!(guard.is_some());
        }
        assert_eq!(verifications.min_sequence(ONE, ProducerEpoch(0)), Some(Sequence(i32::MAX - 4)), "sequences wrap");
        verifications.remove(ONE); // the transaction started or ended
        assert_eq!(verifications.min_sequence(ONE, ProducerEpoch(0)), None);
    }

    #[test]
    fn a_producer_with_many_epochs_evicts_only_its_own_verifications() {
        let mut verifications = Verifications::default();
        let guard = verifications.start(ONE, ProducerEpoch(0), None).expect("a new transaction should be unverified");
        verifications.confirm(guard);
        for epoch in 0..2 * MAX_VERIFICATIONS as i16 {
            verifications.start(ProducerId(2), ProducerEpoch(epoch), None);
        }
        assert!(verifications.is_confirmed(ONE, ProducerEpoch(0)));
        assert_eq!(verifications.entries.len(), MAX_VERIFICATIONS);
    }

    #[test]
    fn unconfirmed_verifications_are_bounded() {
        let mut verifications = Verifications::default();
        for id in 0..3 * MAX_VERIFICATIONS as i64 {
            assert!(verifications.start(ProducerId(id), ProducerEpoch(0), None).is_some());
        }
        assert_eq!(verifications.entries.len(), MAX_VERIFICATIONS);
    }
}
