//! Implements [`Executor`] on tokio. Each reactor gets a thread, and workers share the threads of `workers.rs`.

use std::sync::{Arc, OnceLock};
use std::{io, thread};

use tokio::runtime::{Builder, LocalOptions, Runtime};
use tokio::sync::mpsc;
use tokio::task::spawn_local;

use super::limits::MAX_QUEUED_REACTOR_TASKS;
use super::workers::WorkerPools;
use crate::base::executor::{BoxFuture, Executor, FailureSignal, LocalTaskFactory, Reactor, Task, Worker};

/// How much a background thread's nice value is raised. It then gets about a tenth of a busy core, so it still makes
/// progress, and soon releases any lock that it shares with other threads.
const BACKGROUND_NICE_INCREMENT: i32 = 10;

#[derive(Default)]
pub(super) struct ThreadExecutor {
    failure: FailureSignal,
    /// Starts with the first worker, because most commands need none.
    pools: OnceLock<WorkerPools>,
}

impl ThreadExecutor {
    /// Starts a reactor, whose thread first calls `prepare`.
    fn start_reactor(&self, name: &'static str, prepare: fn()) -> Arc<dyn Reactor> {
        let (tasks, mut queue) = mpsc::channel::<LocalTaskFactory>(MAX_QUEUED_REACTOR_TASKS);
        let failure = self.failure.clone();
        let run = move || {
            prepare();
            let runtime = Builder::new_current_thread().enable_all().build_local(LocalOptions::default());
            runtime.expect("failed to build a runtime").block_on(async move {
                while let Some(make) = queue.recv().await {
                    spawn_local(failure.catch_panic(name, async move { make().await }));
                }
            });
        };
        thread::Builder::new().name(name.to_owned()).spawn(run).expect("failed to spawn a thread");
        Arc::new(ReactorHandle { tasks })
    }
}

/// Raises the nice value of the calling thread. On systems other than Linux, that would affect the whole process.
fn lower_thread_priority() {
    if cfg!(target_os = "linux") {
        // A sandbox may forbid the call. The thread then works at its normal priority.
        let _ = rustix::process::nice(BACKGROUND_NICE_INCREMENT);
    }
}

impl Executor for ThreadExecutor {
    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) -> Task {
        Task::new(tokio::spawn(self.failure.catch_panic(name, future)))
    }

    fn worker(&self, name: &'static str) -> Arc<dyn Worker> {
        // A node creates its first worker at startup. If it cannot spawn threads then, it cannot run at all.
        let start_pools = || WorkerPools::start(self.failure.clone()).expect("failed to spawn a thread");
        self.pools.get_or_init(start_pools).add_worker(name)
    }

    fn cores(&self) -> usize {
        thread::available_parallelism().map_or(1, usize::from)
    }

    fn reactor(&self, name: &'static str) -> Arc<dyn Reactor> {
        self.start_reactor(name, || {})
    }

    fn background_reactor(&self, name: &'static str) -> Arc<dyn Reactor> {
        self.start_reactor(name, lower_thread_priority)
    }

    fn failure(&self) -> &FailureSignal {
        &self.failure
    }
}

/// A handle to a thread that runs async tasks. Dropping the last handle cancels the tasks and ends the thread.
struct ReactorHandle {
    tasks: mpsc::Sender<LocalTaskFactory>,
}

impl Reactor for ReactorHandle {
    fn run(&self, make: LocalTaskFactory) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let sent = self.tasks.send(make).await;
            assert!(sent.is_ok(), "the reactor thread exited while still in use");
        })
    }
}

/// Builds the tokio runtime for the control plane: Raft, broker sessions, heartbeats and metadata updates. It is
/// separate from the data plane's runtimes, so that neither plane can starve the other. It has a single thread, because
/// two threads would wake each other hundreds of times per second to take turns polling for I/O.
pub(crate) fn control_runtime() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    /// Calls `cause` to make an executor fail, and returns the failure message that the executor reports.
    async fn failure_reason(cause: impl AsyncFnOnce(Arc<dyn Executor>)) -> String {
        let threads: Arc<dyn Executor> = Arc::new(ThreadExecutor::default());
        cause(Arc::clone(&threads)).await;
        timeout(Duration::from_secs(20), threads.failure().wait()).await.expect("no failure was reported").message
    }

    #[tokio::test]
    async fn panic_is_reported_with_task_name() {
        let task_panic = failure_reason(async |threads| {
            threads.spawn("feed", Box::pin(async { panic!("entry {} is wrong", 7) })).join().await;
        });
        assert_eq!(task_panic.await, "task feed panicked: entry 7 is wrong");
        let job_panic = failure_reason(async |threads| {
            threads.worker("disk").submit(Box::new(|| panic!("full"))).await;
        });
        assert_eq!(job_panic.await, "a job on thread disk panicked: full");
        let reactor_panic = failure_reason(async |threads| {
            let reactor = threads.reactor("reactor-0");
            reactor.run(Box::new(|| panic!("lost"))).await;
            threads.failure().wait().await; // wait here, because dropping the reactor drops its tasks
        });
        assert_eq!(reactor_panic.await, "task reactor-0 panicked: lost");
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn background_reactor_lowers_only_its_own_priority() {
        let nice_value = || rustix::process::getpriority_process(None).unwrap();
        let before = nice_value();
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let reactor = ThreadExecutor::default().background_reactor("background");
        reactor.run(Box::new(move || Box::pin(async move { sender.send(nice_value()).unwrap() }))).await;
        assert_eq!(receiver.await.unwrap(), (before + BACKGROUND_NICE_INCREMENT).min(19));
        assert_eq!(nice_value(), before);
    }

    #[tokio::test]
    async fn only_unexpected_exit_of_essential_task_is_reported() {
        let reason = failure_reason(async |threads| {
            threads.spawn("session", Box::pin(async {})).join().await;
            drop(threads.spawn_essential("effects", Box::pin(pending())));
            threads.spawn_essential("feed", Box::pin(async {})).join().await;
        });
        assert_eq!(reason.await, "essential task feed exited unexpectedly");
    }
}
