//! The thread on which a broker's requests to the store run.
//!
//! TLS and checksums take much CPU time, so the thread has a low priority. It starts with the first transfer. Readers
//! start transfers from code that cannot await `Reactor::run`, so one task takes them from a queue instead.

use std::mem;
use std::sync::{Arc, OnceLock};

use futures_util::FutureExt;
use tokio::sync::Notify;

use crate::base::executor::{BoxFuture, Executor, LocalFuture, Reactor, Task};
use crate::base::sync::Mutex;

pub(super) struct Transfers {
    queue: Arc<Queue>,
    /// The thread, once it has started. It is `None` in unit tests, which serve the queue on their own runtime.
    reactor: OnceLock<Option<Arc<dyn Reactor>>>,
}

/// The transfers that have not started yet. Each caller limits the number of its own.
struct Queue {
    executor: Arc<dyn Executor>,
    futures: Mutex<Vec<BoxFuture<'static, ()>>>,
    wake: Notify,
}

impl Transfers {
    pub(super) fn new(executor: Arc<dyn Executor>) -> Self {
        let queue = Queue { executor, futures: Mutex::new(Vec::new()), wake: Notify::new() };
        Self { queue: Arc::new(queue), reactor: OnceLock::new() }
    }

    #[cfg(test)]
    #[allow(clippy::disallowed_methods, reason = "the task ends with the test's runtime")]
    pub(super) fn on_test_runtime() -> Self {
        let executor = Arc::new(crate::base::executor::tests::TestExecutor::default());
        let transfers = Self { reactor: OnceLock::from(None), ..Self::new(executor) };
        tokio::spawn(Arc::clone(&transfers.queue).serve());
        transfers
    }

    pub(super) fn spawn(&self, future: BoxFuture<'static, ()>) {
        self.reactor.get_or_init(|| Some(self.start_reactor()));
        self.queue.futures.lock().push(future);
        self.queue.wake.notify_one();
    }

    fn start_reactor(&self) -> Arc<dyn Reactor> {
        let reactor = self.queue.executor.background_reactor("remote");
        let queue = Arc::clone(&self.queue);
        let serve = move || -> LocalFuture { Box::pin(queue.serve()) };

        // A new reactor has room for a task, so only the caller's budget in tokio could make this wait.
        let started = tokio::task::coop::unconstrained(reactor.run(Box::new(serve))).now_or_never();
        assert!(started.is_some(), "a new reactor should accept a task at once");
        reactor
    }
}

impl Queue {
    async fn serve(self: Arc<Self>) {
        let mut tasks: Vec<Task> = Vec::new();
        loop {
            self.wake.notified().await;
            tasks.retain(|task| !task.is_finished());
            let futures = mem::take(&mut *self.futures.lock());
            tasks.extend(futures.into_iter().map(|future| self.executor.spawn("remote.transfer", future)));
        }
    }
}
