//! The memory by which validated batches exceed the size that their clients sent (`batch_growth_bytes`).
//!
//! A lack of this memory delays a batch and never fails it. A connection waits only while it holds no reservation, so
//! every reservation belongs to a connection that makes progress, and connections cannot deadlock.
//!
//! The connections of one principal wait in arrival order. They never wait in line behind another principal, whose
//! share may be held by a batch that takes minutes.

use std::sync::Arc;

use tokio::sync::{Notify, Semaphore};

use crate::base::fair_queue::FairQueue;
use crate::base::ledger::{Charge, Owner, SharedLedger};

pub(crate) struct GrowthMemory {
    ledger: SharedLedger,
    total_bytes: u64,
    /// The number of each principal's connections that wait for memory.
    waiting: SharedLedger,
    turns: FairQueue<Owner>,
    released: Arc<Notify>,
}

/// A part of the [`GrowthMemory`]. Dropping it wakes the connections that wait.
pub(crate) struct GrowthReservation {
    charge: Charge,
    released: Arc<Notify>,
}

impl GrowthMemory {
    pub fn new(ledger: SharedLedger, total_bytes: u64) -> Self {
        Self {
            ledger,
            total_bytes,
            waiting: SharedLedger::new("waiting_connections"),
            turns: FairQueue::with_share(Semaphore::MAX_PERMITS, 1),
            released: Arc::new(Notify::new()),
        }
    }

    /// Reserves `bytes` if they fit into the share of `owner` now.
    pub fn try_reserve(&self, owner: &Owner, bytes: usize) -> Option<GrowthReservation> {
        // A steady flow of small batches could otherwise keep a large one waiting forever.
        if self.waiting.used_by(owner) > 0 {
            return None;
        }
        self.try_charge(owner, bytes)
    }

    /// Waits until `bytes` fit into the share of `owner`, and reserves them. The caller must hold no reservation.
    pub async fn reserve(&self, owner: &Owner, bytes: usize) -> GrowthReservation {
        let _waiting = self.waiting.charge(owner, 1);
        let _turn = self.turns.wait_for_turn(owner).await;
        loop {
            // The future is created before the attempt, so that it sees a release that follows the attempt at once.
            let released = self.released.notified();
            if let Some(reservation) = self.try_charge(owner, bytes) {
                return reservation;
            }
            released.await;
        }
    }

    fn try_charge(&self, owner: &Owner, bytes: usize) -> Option<GrowthReservation> {
        let charge = self.ledger.try_charge(owner, bytes as u64, self.total_bytes).ok()?;
        Some(GrowthReservation { charge, released: Arc::clone(&self.released) })
    }
}

impl Drop for GrowthReservation {
    fn drop(&mut self) {
        // The memory must be free before a connection on another thread wakes up.
        self.charge.resize(0);
        self.released.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_principal_waits_in_order_and_does_not_delay_others() {
        let memory = GrowthMemory::new(SharedLedger::new("test"), 1_000);
        let eve = Owner::new("User:eve");
        let bob = Owner::new("User:bob");
        let held = memory.try_reserve(&eve, 800).unwrap();

        let mut large = Box::pin(memory.reserve(&eve, 500));
        let mut small = Box::pin(memory.reserve(&eve, 1));
        assert!(large.as_mut().now_or_never().is_none());
        assert!(small.as_mut().now_or_never().is_none(), "a small batch should not overtake a large one");
        assert!(memory.try_reserve(&eve, 1).is_none(), "a new batch should not overtake those that wait");
        assert!(memory.try_reserve(&bob, 90).is_some());
        assert!(memory.reserve(&bob, 90).now_or_never().is_some());

        drop(held);
        assert!(large.now_or_never().is_some());
        assert!(small.now_or_never().is_some());
        assert!(memory.try_reserve(&eve, 900).is_some());
    }

    #[test]
    fn a_closed_connection_gives_up_its_place() {
        let memory = GrowthMemory::new(SharedLedger::new("test"), 1_000);
        let eve = Owner::new("User:eve");
        let _held = memory.try_reserve(&eve, 800).unwrap();
        assert!(memory.reserve(&eve, 500).now_or_never().is_none());
        assert!(memory.try_reserve(&eve, 1).is_some());
        assert!(memory.reserve(&eve, 1).now_or_never().is_some());
    }
}
