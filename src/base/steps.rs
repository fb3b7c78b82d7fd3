//! Handles each entry of a list whose length a client chooses.
//!
//! An entry can take one byte in a request, and kilobytes as a future. A handler that joined one future for each entry
//! would therefore need gigabytes, and would run them all in one poll. [`run_each`] follows these rules instead:
//!
//! 1. Only a limited number of entries are in flight. They start in order, and the results are in that order.
//! 2. The task yields after each step of [`ENTRIES_PER_STEP`] entries. A step is not measured in time, so that it ends
//!    at the same entry in the simulator. A list that fits in one step causes no yield.
//! 3. Entries wait for room for at most [`MAX_WAIT_FOR_ROOM`] in total, and the remaining ones are then skipped.
//!    Otherwise a stalled commit would cost its timeout once for each set of entries in flight.
//!
//! A loop that handles one entry at a time, and waits at most once, needs only [`Steps`].
//!
//! Other requests run between two steps, so `server/kafka/long_lists.rs` limits how many hold partial results.

use std::time::Duration;

use futures_util::future::{Either, join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};

/// The number of entries between two yields. Handling them takes about one of a principal's turns at a reactor.
pub(crate) const ENTRIES_PER_STEP: usize = 32;

/// How long the entries of one list may wait for earlier ones. Even with the timeouts of the last entries that start,
/// the response comes well within the 30 s for which clients wait by default.
const MAX_WAIT_FOR_ROOM: Duration = Duration::from_secs(5);

/// Divides a loop into steps.
#[derive(Default)]
pub(crate) struct Steps {
    /// The number of entries in the current step.
    entries: usize,
}

impl Steps {
    /// Counts an entry that is about to be handled, and yields first if the current step is full.
    pub(crate) async fn advance(&mut self) {
        if self.entries == ENTRIES_PER_STEP {
            self.entries = 0;
            yield_now().await;
        }
        self.entries += 1;
    }
}

/// Runs the future that `start` returns for each entry, and returns the results in order. `skip` returns the result of
/// an entry that never started, which should be an error that the client retries.
///
/// If the list fits both in one step and in `max_in_flight`, then `start` is called for all entries before this
/// function returns. A handler can thus make its changes in the order in which requests arrived on the connection.
pub(crate) fn run_each<E, T, F: Future<Output = T>>(
    entries: impl Iterator<Item = E>,
    max_in_flight: usize,
    start: impl FnMut(E) -> F,
    skip: impl FnMut(E) -> T,
) -> impl Future<Output = Vec<T>> {
    let (_, max_entries) = entries.size_hint();
    if max_entries.is_some_and(|count| count <= ENTRIES_PER_STEP.min(max_in_flight)) {
        Either::Left(join_all(entries.map(start)))
    } else {
        // The box keeps the future of an ordinary request small.
        Either::Right(Box::pin(run_in_steps(entries, max_in_flight, start, skip)))
    }
}

async fn run_in_steps<E, T, F: Future<Output = T>>(
    entries: impl Iterator<Item = E>,
    max_in_flight: usize,
    mut start: impl FnMut(E) -> F,
    mut skip: impl FnMut(E) -> T,
) -> Vec<T> {
    let mut results: Vec<Option<T>> = Vec::new();
    let mut in_flight = FuturesUnordered::new();
    let mut steps = Steps::default();
    let mut wait_left = MAX_WAIT_FOR_ROOM;
    for entry in entries {
        steps.advance().await;
        if wait_left.is_zero() {
            results.push(Some(skip(entry)));
            continue;
        }
        let position = results.len();
        results.push(None);
        in_flight.push(start(entry).map(move |result: T| (position, result)));

        // Most entries end in their first poll. Only the time without room is counted, so a list of such entries is
        // never cut short, however long it is and however busy the thread is.
        let ended: Option<(usize, T)> = if in_flight.len() < max_in_flight {
            in_flight.next().now_or_never().flatten()
        } else {
            let waiting_since = Instant::now();
            let outcome = timeout(wait_left, in_flight.next()).await;
            wait_left = wait_left.saturating_sub(waiting_since.elapsed());
            outcome.ok().flatten()
        };
        if let Some((position, result)) = ended {
            results[position] = Some(result);
        }
    }

    // An entry that has started may have an effect, so it always gets its own result.
    while let Some((position, result)) = in_flight.next().await {
        results[position] = Some(result);
    }
    results.into_iter().map(|result| result.expect("every entry should have ended or been skipped")).collect()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::{pending, ready};
    use std::pin::pin;

    use super::*;

    const MAX_IN_FLIGHT: usize = 50;

    /// Returns `entry` once the paused clock has advanced by `delay`.
    async fn respond_after(delay: Duration, entry: usize) -> Option<usize> {
        timeout(delay, pending::<()>()).await.unwrap_err();
        Some(entry)
    }

    #[tokio::test]
    async fn a_short_list_starts_at_once_and_ends_without_a_yield() {
        let started = Cell::new(0_usize);
        let start = |entry: usize| {
            started.set(started.get() + 1);
            ready(Some(entry))
        };
        let results = run_each(0..ENTRIES_PER_STEP, MAX_IN_FLIGHT, start, |_| None);
        assert_eq!(started.get(), ENTRIES_PER_STEP);
        assert_eq!(results.now_or_never(), Some(Vec::from_iter((0..ENTRIES_PER_STEP).map(Some))));
    }

    #[tokio::test(start_paused = true)]
    async fn each_poll_handles_one_step_and_the_time_between_polls_is_not_counted() {
        const STEPS: usize = 4;
        let started = Cell::new(0_usize);
        let start = |entry: usize| {
            started.set(started.get() + 1);
            ready(Some(entry))
        };
        let mut results = pin!(run_each(0..STEPS * ENTRIES_PER_STEP, MAX_IN_FLIGHT, start, |_| None));
        for step in 1..STEPS {
            assert!(results.as_mut().now_or_never().is_none());
            assert_eq!(started.get(), step * ENTRIES_PER_STEP);
            tokio::time::advance(MAX_WAIT_FOR_ROOM).await;
        }
        assert_eq!(results.now_or_never(), Some(Vec::from_iter((0..STEPS * ENTRIES_PER_STEP).map(Some))));
    }

    #[tokio::test(start_paused = true)]
    async fn entries_overlap_up_to_the_limit_and_their_results_keep_their_order() {
        // The second list fits in one step, but not in its limit.
        for (count, limit) in [(1_000_usize, MAX_IN_FLIGHT), (10, 4)] {
            let in_flight = &Cell::new(0_usize);
            let most_in_flight = Cell::new(0_usize);
            let start = |entry: usize| {
                in_flight.set(in_flight.get() + 1);
                most_in_flight.set(most_in_flight.get().max(in_flight.get()));
                let delay = Duration::from_millis(10 - entry as u64 % 10);
                respond_after(delay, entry).inspect(move |_| in_flight.set(in_flight.get() - 1))
            };
            let results = run_each(0..count, limit, start, |_| None).await;
            assert_eq!(results, Vec::from_iter((0..count).map(Some)));
            assert_eq!(most_in_flight.get(), limit);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_entry_does_not_hold_up_the_later_ones() {
        let start = |entry: usize| {
            let delay = if entry == 0 { 10 * MAX_WAIT_FOR_ROOM } else { Duration::from_millis(1) };
            respond_after(delay, entry)
        };
        let results = run_each(0..1_000, MAX_IN_FLIGHT, start, |_| None).await;
        assert_eq!(results, Vec::from_iter((0..1_000).map(Some)));
    }

    #[tokio::test(start_paused = true)]
    async fn the_timeouts_of_entries_do_not_add_up() {
        // With the shorter timeout, three sets of entries start within the limit of 5 s.
        for (entry_timeout, sets) in [(Duration::from_secs(2), 3), (Duration::from_secs(60), 1)] {
            let began = Instant::now();
            let start = |entry: usize| respond_after(entry_timeout, entry);
            let results = run_each(0..10_000, MAX_IN_FLIGHT, start, |_| None).await;
            assert!(began.elapsed() <= MAX_WAIT_FOR_ROOM + entry_timeout, "the list took {:?}", began.elapsed());

            let started: usize = sets * MAX_IN_FLIGHT;
            assert_eq!(results, Vec::from_iter((0..10_000).map(|entry| (entry < started).then_some(entry))));
        }
    }
}
