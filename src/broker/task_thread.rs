//! The thread for the broker's own tasks whose cost grows with the number of partitions, segments, producers or groups.
//!
//! Tenants choose those numbers, so the tasks must not run on Raft's thread. They do not run on a data reactor either,
//! because clients can keep that busy, and a failover waits for them.
//!
//! The tasks share one thread because `Broker::publish` must not run twice at once. A task can block the thread by
//! waiting for a partition's lock while a disk hangs. The disks' watchdogs and the heartbeats therefore run elsewhere.

use std::future::pending;
use std::sync::Arc;

use crate::base::executor::{BoxFuture, Executor, Reactor};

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
}
