//! Measures the memory that a request holds while it waits, and charges it to the request's principal.
//!
//! A request of a few bytes can build a result of megabytes, and then wait for a commit or for the controller. An
//! estimate in each handler would miss cases, so the thread's allocation counter is read around the request's dispatch
//! and around each of its polls. The differences add up to what the request has left allocated.
//!
//! 1. A request can free memory that it did not allocate, such as an old metadata image. Its sum therefore never falls
//!    below zero, and its charge never falls below the estimate for its decoded entries.
//! 2. State that outlasts the request, such as a new group member, counts only until the request ends. So does memory
//!    that the request passes to another thread.
//! 3. A poll runs no other request. Shared work has its own tasks, and the requests that wait for a coordinator to load
//!    are run by a worker, which passes on what each has allocated (`broker/coordinators/requests.rs`).
//! 4. Only a request that has grown can fail. It is then dropped, which is safe for every handler, because a client can
//!    cause the same at any await by closing its connection.
//! 5. The counter does not see buffers that a request only shares, such as records or a member's metadata. The code
//!    that takes them adds their size with `Executor::adopt_bytes` (`shared_bytes.rs`).

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use super::disconnect::DisconnectReason;
use super::memory::{MemoryBudget, PendingCharge};

/// The memory of one request. Dropping this releases its charge.
pub(crate) struct MemoryMeter {
    charge: PendingCharge,
    estimated_bytes: usize,
    measured_bytes: usize,
}

impl MemoryMeter {
    /// Starts with the charge for the request's decoded entries.
    pub(crate) fn new(charge: PendingCharge) -> Self {
        Self { estimated_bytes: charge.bytes(), measured_bytes: 0, charge }
    }

    /// Adds a difference between two readings. Fails if the request has grown, and its principal holds too much.
    pub(crate) fn add(&mut self, memory: &MemoryBudget, difference: i64) -> Result<(), DisconnectReason> {
        self.measured_bytes = self.measured_bytes.saturating_add_signed(difference as isize);
        let fits = memory.resize_pending(&mut self.charge, self.measured_bytes.max(self.estimated_bytes));
        if fits { Ok(()) } else { Err(DisconnectReason::TooManyHeldRequests) }
    }

    /// Runs a handler, and updates the charge whenever it has to wait. The last poll is not charged, because its result
    /// becomes a response, which has a budget of its own.
    pub(crate) async fn run<F: Future>(
        mut self,
        memory: &MemoryBudget,
        read_counter: impl Fn() -> i64,
        mut handler: Pin<&mut F>,
    ) -> Result<F::Output, DisconnectReason> {
        poll_fn(|cx| {
            let before = read_counter();
            if let Poll::Ready(response) = handler.as_mut().poll(cx) {
                return Poll::Ready(Ok(response));
            }
            match self.add(memory, read_counter() - before) {
                Ok(()) => Poll::Pending,
                Err(reason) => Poll::Ready(Err(reason)),
            }
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;
    use crate::base::ledger::Owner;

    const MIB: i64 = 1 << 20;

    /// Runs a handler that changes a fake counter by one of `changes` in each poll, and ends in the poll after them.
    async fn run_request(
        memory: &MemoryBudget,
        counter: &Cell<i64>,
        estimate: i64,
        changes: &[i64],
    ) -> Result<(), DisconnectReason> {
        let mut changes = changes.iter();
        let handler = pin!(poll_fn(|_| {
            let Some(change) = changes.next() else { return Poll::Ready(()) };
            counter.set(counter.get() + change);
            Poll::Pending
        }));
        let meter = MemoryMeter::new(memory.charge_pending(estimate as usize).unwrap());
        meter.run(memory, || counter.get(), handler).await
    }

    fn used_bytes(memory: &MemoryBudget) -> i64 {
        memory.usage().iter().map(|usage| usage.used as i64).sum()
    }

    #[test]
    fn a_request_is_charged_for_what_its_own_polls_leave_allocated() {
        let memory = MemoryBudget::new(1).for_owner(&Owner::new("User:eve"));
        let counter = Cell::new(0);
        let changes = [10 * MIB, -4 * MIB, -100 * MIB, 5 * MIB];
        let mut request = pin!(run_request(&memory, &counter, MIB, &changes));

        // The third poll frees more than the request has allocated, which earns it no credit for the fourth.
        for expected in [10 * MIB, 6 * MIB, MIB, 5 * MIB] {
            assert!(request.as_mut().now_or_never().is_none());
            assert_eq!(used_bytes(&memory), expected);
            counter.set(counter.get() + 2_000 * MIB); // another request runs between two polls
        }
        assert!(matches!(request.now_or_never(), Some(Ok(()))));
        assert_eq!(used_bytes(&memory), 0);
    }

    #[test]
    fn only_a_large_request_that_grows_beyond_its_principals_limit_fails() {
        let memory = MemoryBudget::new(1);
        let [eve, bob] = ["User:eve", "User:bob"].map(|name| memory.for_owner(&Owner::new(name)));
        let counter = Cell::new(0);
        let mut holder = Box::pin(run_request(&eve, &counter, 0, &[1_024 * MIB, 0]));
        assert!(holder.as_mut().now_or_never().is_none());

        let large = run_request(&eve, &counter, 0, &[MIB]).now_or_never();
        assert!(matches!(large, Some(Err(DisconnectReason::TooManyHeldRequests))));
        assert!(run_request(&bob, &counter, 0, &[MIB]).now_or_never().is_none());

        let mut small = Box::pin(run_request(&eve, &counter, 0, &[10_000]));
        assert!(small.as_mut().now_or_never().is_none());
        assert!(holder.as_mut().now_or_never().is_none(), "a request that has not grown should go on waiting");

        drop((holder, small));
        assert_eq!(used_bytes(&memory), 0);
    }
}
