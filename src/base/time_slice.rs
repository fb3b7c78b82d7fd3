//! Ends a task's turn in the middle of a loop whose items can be slow, such as appends that create files.
//!
//! `steps.rs` counts items instead. That suits work in memory, but an append can take a microsecond or a millisecond,
//! so any count would either make ordinary requests yield or let slow ones stall the reactor.
//!
//! In the simulator, no time passes during a poll, so a slice is never spent.

use std::future::{Future, poll_fn};
use std::pin::pin;

use tokio::task::yield_now;
use tokio::time::Instant;

use super::turns::SLICE;

/// The time for which a loop has run. It starts at the first check, so a loop that never checks reads no clock.
#[derive(Default)]
pub(crate) struct TimeSlice {
    started: Option<Instant>,
}

impl TimeSlice {
    /// Returns whether [`SLICE`] has passed since the first call.
    pub(crate) fn is_spent(&mut self) -> bool {
        let now = Instant::now();
        now - *self.started.get_or_insert(now) >= SLICE
    }

    /// Runs the next future of a loop, after a yield if the slice is spent. If the future waits, other tasks run
    /// anyway, so a new slice starts. A loop that is mostly idle therefore never yields.
    pub(crate) async fn run<F: Future>(&mut self, future: F) -> F::Output {
        if self.is_spent() {
            yield_now().await;
            self.started = Some(Instant::now());
        }

        let mut future = pin!(future);
        poll_fn(|cx| {
            let progress = future.as_mut().poll(cx);
            if progress.is_pending() {
                self.started = None;
            }
            progress
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures_util::FutureExt;
    use tokio::time::advance;

    use super::*;

    /// Runs an item that is ready, and returns how often the slice has yielded.
    async fn count_yields(slice: &mut TimeSlice) -> usize {
        let mut item = pin!(slice.run(ready(())));
        let mut polls: usize = 0;
        poll_fn(|cx| {
            polls += 1;
            item.as_mut().poll(cx)
        })
        .await;
        polls - 1
    }

    #[tokio::test(start_paused = true)]
    async fn a_loop_yields_once_for_each_slice() {
        let mut slice = TimeSlice::default();
        assert_eq!(count_yields(&mut slice).await, 0);
        advance(SLICE).await;
        assert_eq!(count_yields(&mut slice).await, 1);
        assert_eq!(count_yields(&mut slice).await, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn the_time_of_a_wait_does_not_count() {
        let mut slice = TimeSlice::default();
        assert!(slice.run(pending::<()>()).now_or_never().is_none());
        advance(10 * SLICE).await;
        assert_eq!(count_yields(&mut slice).await, 0);
    }
}
