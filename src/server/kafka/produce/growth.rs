//! The memory by which validated batches exceed the size that their clients sent (`batch_growth_bytes`).
//!
//! A lack of this memory delays a batch, and fails it only after `max_wait`. A connection waits only while it holds no
//! reservation, so every reservation belongs to a connection that makes progress, and connections cannot deadlock.
//!
//! The connections of one principal wait in arrival order. Among principals, the one that has waited longest has
//! priority: the others must leave room for its batch, so they cannot take back the memory that they release.
//!
//! A principal has priority only once it holds no memory. Its share may be held by a batch that takes minutes, and it
//! must not deny the rest to the others until then. It gets no new memory while it waits, so its use falls to zero.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

use crate::base::fair_queue::FairQueue;
use crate::base::ledger::{Charge, Owner, SharedLedger};
use crate::base::sync::Mutex;
use crate::replication_rules::leader::Acks;

/// The longest that a group of requests waits for memory, whatever their timeouts. A connection does not read while it
/// waits, so this also limits how long it keeps its place after its client has left.
const MAX_WAIT: Duration = Duration::from_secs(30);

/// A principal that stays within one part in this many of the total ignores the priority of another. Otherwise one
/// large batch that waits for a slow one would stop the small batches of all other principals.
const SMALL_USE_DIVISOR: u64 = 100;

/// Returns how long a batch's group may wait for memory in all, before the batch fails. There is no limit with acks=0,
/// because the producer would not retry and the batch would be lost.
pub(crate) fn max_wait(acks: Acks, timeout_ms: i32) -> Option<Duration> {
    let request_timeout = Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0));
    (acks != Acks::None).then_some(request_timeout.min(MAX_WAIT))
}

pub(crate) struct GrowthMemory {
    ledger: SharedLedger,
    total_bytes: u64,
    /// The number of each principal's connections that wait for memory.
    waiting: SharedLedger,
    turns: FairQueue<Owner>,
    /// The connection that has the turn of each principal, oldest first.
    waiters: Mutex<Vec<Waiter>>,
    /// Signals that memory was released, or that a waiter no longer needs room.
    released: Arc<Notify>,
}

struct Waiter {
    owner: Owner,
    bytes: u64,
}

/// An entry in [`GrowthMemory::waiters`]. Dropping it removes the entry, also if the wait is cancelled.
struct WaiterGuard<'a> {
    memory: &'a GrowthMemory,
    owner: &'a Owner,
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
            turns: FairQueue::without_total_limit(1),
            waiters: Mutex::default(),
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

    /// Like `reserve`, but returns `None` after `limit`, if there is one.
    pub async fn reserve_within(
        &self,
        owner: &Owner,
        bytes: usize,
        limit: Option<Duration>,
    ) -> Option<GrowthReservation> {
        match limit {
            None => Some(self.reserve(owner, bytes).await),
            // Even a timeout of zero can last until the timer's next tick, and a group can have thousands of batches.
            Some(limit) if limit.is_zero() => self.try_reserve(owner, bytes),
            Some(limit) => timeout(limit, self.reserve(owner, bytes)).await.ok(),
        }
    }

    /// Waits until `bytes` fit into the share of `owner`, and reserves them. The caller must hold no reservation.
    async fn reserve(&self, owner: &Owner, bytes: usize) -> GrowthReservation {
        let _waiting = self.waiting.charge(owner, 1);
        let _turn = self.turns.wait_for_turn(owner).await;
        self.waiters.lock().push(Waiter { owner: owner.clone(), bytes: bytes as u64 });
        let _waiter = WaiterGuard { memory: self, owner };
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
        let bytes = bytes as u64;

        // The lock is held until the charge is made, so that no other charge can change who has priority.
        let waiters = self.waiters.lock();
        let first_in_line = waiters.iter().find(|waiter| self.ledger.used_by(&waiter.owner) == 0);
        let is_small_use = self.ledger.used_by(owner) + bytes <= self.total_bytes / SMALL_USE_DIVISOR;
        let room_to_leave = match first_in_line {
            Some(waiter) if waiter.owner != *owner && !is_small_use => waiter.owner.room_needed_for(waiter.bytes),
            _ => 0,
        };
        let charge = self.ledger.try_charge(owner, bytes, self.total_bytes.saturating_sub(room_to_leave)).ok()?;
        Some(GrowthReservation { charge, released: Arc::clone(&self.released) })
    }
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.memory.waiters.lock().retain(|waiter| waiter.owner != *self.owner);
        self.memory.released.notify_waiters();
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
    use tokio::time::Instant;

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
    fn released_memory_goes_to_the_principal_that_has_waited_longest() {
        let memory = GrowthMemory::new(SharedLedger::new("test"), 1_000);
        let [eve, bob, ada] = ["User:eve", "User:bob", "User:ada"].map(Owner::new);
        let first = memory.try_reserve(&eve, 450).unwrap();
        let second = memory.try_reserve(&eve, 450).unwrap();
        let mut oldest = Box::pin(memory.reserve(&bob, 600));
        assert!(oldest.as_mut().now_or_never().is_none());

        drop(first);
        assert!(memory.try_reserve(&eve, 450).is_none(), "a principal should not take back what it released");
        assert!(memory.try_reserve(&ada, 10).is_some(), "a small use should not wait");
        let mut newest = Box::pin(memory.reserve(&eve, 450));
        assert!(newest.as_mut().now_or_never().is_none());
        assert!(oldest.as_mut().now_or_never().is_none());

        drop(second);
        assert!(newest.as_mut().now_or_never().is_none(), "a later waiter should not overtake the oldest");
        assert!(oldest.now_or_never().is_some());
        assert!(newest.now_or_never().is_some());
    }

    #[test]
    fn a_waiter_that_leaves_wakes_those_that_left_room_for_it() {
        let memory = GrowthMemory::new(SharedLedger::new("test"), 1_000);
        let [eve, bob, ada] = ["User:eve", "User:bob", "User:ada"].map(Owner::new);
        let _held = memory.try_reserve(&eve, 500).unwrap();
        let mut oldest = Box::pin(memory.reserve(&bob, 600));
        let mut newest = Box::pin(memory.reserve(&ada, 100));
        assert!(oldest.as_mut().now_or_never().is_none());
        assert!(newest.as_mut().now_or_never().is_none());

        drop(oldest);
        assert!(newest.now_or_never().is_some());
    }

    #[test]
    fn only_a_batch_without_acks_waits_without_a_limit() {
        assert_eq!(max_wait(Acks::None, 1_000), None);
        assert_eq!(max_wait(Acks::Leader, 1_000), Some(Duration::from_secs(1)));
        assert_eq!(max_wait(Acks::All, i32::MAX), Some(MAX_WAIT));
        assert_eq!(max_wait(Acks::All, -1), Some(Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_ends_at_its_limit_and_gives_up_its_place() {
        let memory = GrowthMemory::new(SharedLedger::new("test"), 1_000);
        let eve = Owner::new("User:eve");
        let _held = memory.try_reserve(&eve, 800).unwrap();
        let started = Instant::now();
        assert!(memory.reserve_within(&eve, 500, Some(MAX_WAIT)).await.is_none());
        assert_eq!(started.elapsed().as_secs(), MAX_WAIT.as_secs());
        assert!(memory.reserve_within(&eve, 1, Some(Duration::ZERO)).await.is_some());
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
