//! Work that many callers need at the same time, and that one task does for all of them.
//!
//! If one of the callers did the work while it held a lock, the others would depend on how soon that caller is polled,
//! and then on each caller that is ahead of them at the lock. That can take very long (`turns.rs`).

use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::watch;

/// Runs a piece of work on demand, one run at a time. All callers that are waiting when a run starts share its result.
pub(crate) struct SharedWork<T> {
    /// The number of runs that have started.
    started: AtomicU64,
    /// The number of the latest run that a caller has requested.
    requested: watch::Sender<u64>,
    /// The number of the last run that has ended, and its result.
    last: watch::Sender<Option<(u64, T)>>,
}

// Deriving this would require a default result.
impl<T> Default for SharedWork<T> {
    fn default() -> Self {
        Self { started: AtomicU64::new(0), requested: watch::Sender::new(0), last: watch::Sender::new(None) }
    }
}

impl<T: Clone> SharedWork<T> {
    /// Returns the result of a run that started after this call. A caller waits for at most two runs.
    pub(crate) async fn request(&self) -> T {
        // The result of a run that is already in progress may describe a moment before this call.
        let needed = self.started.load(Ordering::SeqCst) + 1;
        self.requested.send_modify(|requested| *requested = needed.max(*requested));

        let mut results = self.last.subscribe();
        let is_recent = |last: &Option<(u64, T)>| last.as_ref().is_some_and(|(number, _)| *number >= needed);
        let last = results.wait_for(is_recent).await.expect("`self` owns the sender");
        let (_, result) = last.as_ref().expect("a run should have ended");
        result.clone()
    }

    /// Runs `work` whenever a caller needs it, and never returns. Exactly one task must call this, outside the turns of
    /// any principal. Callers wait for as long as none does.
    pub(crate) async fn serve<F: Future<Output = T>>(&self, mut work: impl FnMut() -> F) {
        let mut requests = self.requested.subscribe();
        loop {
            let number = self.started.load(Ordering::SeqCst) + 1;
            // This cannot fail, because `self` owns the sender.
            drop(requests.wait_for(|requested| *requested >= number).await);

            self.started.store(number, Ordering::SeqCst);
            let result = work().await;
            self.last.send_replace(Some((number, result)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::poll_fn;
    use std::task::Poll;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn callers_share_the_next_run_and_one_that_is_not_polled_delays_no_other() {
        let shared = SharedWork::<u32>::default();
        let started = &Cell::new(0);
        let allowed_to_end = &Cell::new(0);
        let mut task = Box::pin(shared.serve(move || {
            let number = started.get() + 1;
            started.set(number);
            poll_fn(move |_| if number <= allowed_to_end.get() { Poll::Ready(number) } else { Poll::Pending })
        }));
        let mut advance_to = |number: u32| {
            allowed_to_end.set(number);
            assert!(task.as_mut().now_or_never().is_none());
        };
        advance_to(0);
        assert_eq!(started.get(), 0, "nothing should run without a caller");

        // The caller that starts the first run is never polled again.
        let mut parked = Box::pin(shared.request());
        assert!(parked.as_mut().now_or_never().is_none());
        advance_to(0);
        let mut later = [(); 3].map(|()| Box::pin(shared.request()));
        assert!(later.iter_mut().all(|caller| caller.now_or_never().is_none()));

        advance_to(1);
        assert!(later.iter_mut().all(|caller| caller.now_or_never().is_none()), "the first run started too early");
        advance_to(2);
        assert_eq!(later.map(|caller| caller.now_or_never()), [Some(2); 3]);
        assert_eq!(started.get(), 2);
    }
}
