//! The thread for the broker's own tasks whose cost grows with the number of partitions, segments, producers or groups.
//!
//! Tenants choose those numbers, so the tasks must not run on Raft's thread. They do not run on a data reactor either,
//! because clients can keep that busy, and a failover waits for them.
//!
//! The tasks share one thread because `Broker::publish` must not run twice at once. A task can block the thread by
//! waiting for a partition's lock while a disk hangs. The disks' watchdogs and the heartbeats therefore run elsewhere.

use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use crate::base::executor::{BoxFuture, Executor, Reactor, Task};

pub(super) struct TaskThread(Arc<dyn Reactor>);

impl TaskThread {
    pub(super) fn start(executor: &dyn Executor) -> Self {
        Self(executor.reactor("broker-tasks"))
    }

    /// Runs `task` on this thread, and returns its result. Dropping the returned future cancels `task`.
    pub(super) async fn run<T: Send + 'static>(&self, task: BoxFuture<'static, T>) -> T {
        let result = self.0.start_cancellable(move || task).await;
        match result.await {
            Ok(value) => value,
            // The task has panicked. The reactor reports that, which stops the node.
            Err(_) => pending().await,
        }
    }

    /// Cancels `tasks`, and waits until none of them runs anymore. This thread may still be polling one after its
    /// handle has finished, so it is waited for too, but only for `max_wait`, because a hung disk can block it.
    pub(super) async fn cancel_all(&self, tasks: Vec<Task>, max_wait: Duration) {
        join_all(tasks.into_iter().map(Task::cancel)).await;
        drop(timeout(max_wait, self.run(Box::pin(ready(())))).await);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;
    use tokio::task::yield_now;

    use super::*;
    use crate::base::executor::LocalTaskFactory;
    use crate::base::executor::tests::TestExecutor;
    use crate::base::sync::Mutex;

    /// A reactor that is busy until the test runs its tasks.
    #[derive(Default)]
    struct BusyReactor(Mutex<Vec<LocalTaskFactory>>);

    impl Reactor for BusyReactor {
        fn run(&self, make: LocalTaskFactory) -> BoxFuture<'_, ()> {
            self.0.lock().push(make);
            Box::pin(ready(()))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn cancelling_waits_for_the_handles_and_then_for_the_thread() {
        let reactor = Arc::new(BusyReactor::default());
        let thread = Arc::new(TaskThread(Arc::<BusyReactor>::clone(&reactor)));
        let next_task = || reactor.0.lock().pop().map(|make| make());
        let handle = Arc::clone(&thread);
        let forward = async move { handle.run(Box::pin(pending::<()>())).await };
        let task = TestExecutor::default().spawn("test", Box::pin(forward));
        while reactor.0.lock().is_empty() {
            yield_now().await;
        }
        let mut running = next_task().unwrap();
        assert!(running.as_mut().now_or_never().is_none(), "the task should run until it is cancelled");

        let mut cancelled = pin!(thread.cancel_all(vec![task], Duration::from_secs(60)));
        loop {
            assert!(cancelled.as_mut().now_or_never().is_none(), "the busy thread should be waited for");
            if !reactor.0.lock().is_empty() {
                break;
            }
            yield_now().await;
        }

        // The task must be due to end before the thread gets the request, or its response would prove nothing.
        assert!(running.now_or_never().is_some(), "the task should have been cancelled first");
        assert!(cancelled.as_mut().now_or_never().is_none(), "the thread has not responded yet");
        next_task().unwrap().await;
        assert!(cancelled.now_or_never().is_some(), "the response of the thread should end the wait");
    }
}
