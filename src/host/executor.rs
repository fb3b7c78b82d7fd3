//! Implements [`Executor`] on tokio. Each reactor gets a thread, and workers share the threads of `workers.rs`.

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{io, thread};

use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::{Builder, LocalOptions, Runtime};
use tokio::sync::mpsc;
use tokio::task::coop::consume_budget;
use tokio::task::spawn_local;

use super::allocator;
use super::limits::MAX_QUEUED_REACTOR_TASKS;
use super::priority::{Priority, background_thread_name};
use super::queue::BoundedQueue;
use super::workers::WorkerPools;
use crate::base::executor::{BoxFuture, Executor, FailureSignal, LocalTaskFactory, Reactor, Task, Worker};

#[derive(Default)]
pub(super) struct ThreadExecutor {
    failure: FailureSignal,
    /// Starts with the first worker or reactor, because most commands need none. No background thread exists before
    /// that, so the starter and the spare thread have the normal priority.
    pools: OnceLock<WorkerPools>,
}

impl ThreadExecutor {
    fn pools(&self) -> &WorkerPools {
        // A node creates its first worker or reactor at startup. If it cannot spawn threads then, it cannot run at all.
        self.pools.get_or_init(|| WorkerPools::start(self.failure.clone()).expect("failed to spawn a thread"))
    }

    /// Starts a reactor. Its tasks stay queued until its thread runs.
    fn start_reactor(&self, name: &'static str, priority: Priority) -> Arc<dyn Reactor> {
        let tasks = Arc::new(BoundedQueue::<LocalTaskFactory>::new(MAX_QUEUED_REACTOR_TASKS));
        let queue = Arc::clone(&tasks);
        // One pending wake-up is enough, because the reactor then empties its queue.
        let (wake, mut wakeups) = mpsc::channel::<()>(1);
        let failure = self.failure.clone();
        let run = move || {
            priority.apply(name);
            let runtime = Builder::new_current_thread().enable_all().build_local(LocalOptions::default());
            runtime.expect("failed to build a runtime").block_on(async move {
                while wakeups.recv().await.is_some() {
                    while let Some(make) = queue.pop() {
                        spawn_local(failure.catch_panic(name, async move { make().await }));
                        // A steady flow of new tasks must not keep the others from running.
                        consume_budget().await;
                    }
                }
            });
        };
        self.pools().start_dedicated_thread(name, Box::new(run));
        Arc::new(ReactorHandle { tasks, wake })
    }
}

impl Executor for ThreadExecutor {
    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) -> Task {
        Task::new(tokio::spawn(self.failure.catch_panic(name, future)))
    }

    fn worker(&self, name: &'static str) -> Arc<dyn Worker> {
        self.pools().add_worker(name, Priority::Normal)
    }

    fn background_worker(&self, name: &'static str) -> Arc<dyn Worker> {
        self.pools().add_worker(name, Priority::Background)
    }

    fn background_disk_worker(&self, name: &'static str, _dir: &Path) -> Arc<dyn Worker> {
        self.background_worker(name)
    }

    fn cores(&self) -> usize {
        thread::available_parallelism().map_or(1, usize::from)
    }

    fn reactor(&self, name: &'static str) -> Arc<dyn Reactor> {
        self.start_reactor(name, Priority::Normal)
    }

    fn background_reactor(&self, name: &'static str) -> Arc<dyn Reactor> {
        self.start_reactor(name, Priority::Background)
    }

    fn background_thread(&self) -> Option<&'static str> {
        background_thread_name()
    }

    fn allocated_bytes(&self) -> i64 {
        allocator::allocated_bytes()
    }

    fn adopt_bytes(&self, bytes: i64) {
        allocator::adopt_bytes(bytes);
    }

    fn thread_cpu_time(&self) -> Duration {
        Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
    }

    fn failure(&self) -> &FailureSignal {
        &self.failure
    }
}

/// A handle to a thread that runs async tasks. Dropping the last handle cancels the tasks and ends the thread.
struct ReactorHandle {
    tasks: Arc<BoundedQueue<LocalTaskFactory>>,
    wake: mpsc::Sender<()>,
}

impl Reactor for ReactorHandle {
    fn run(&self, make: LocalTaskFactory) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            assert!(!self.wake.is_closed(), "the reactor thread exited while still in use");
            // A task that has to wait starts even if this future is not polled again, because the tasks that filled the
            // queue have woken the reactor.
            self.tasks.push(make).await;
            // A full channel means that the reactor will look at the queue anyway.
            let _ = self.wake.try_send(());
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
    use std::sync::mpsc::sync_channel;

    use futures_util::FutureExt;
    use tokio::sync::oneshot;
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

    #[tokio::test]
    async fn callers_that_are_not_polled_do_not_keep_a_task_from_its_reactor() {
        let reactor = ThreadExecutor::default().reactor("reactor-0");
        let (started, has_started) = oneshot::channel();
        let (release, released) = sync_channel::<()>(1);
        let block_thread = async move {
            started.send(()).unwrap();
            let _ = released.recv(); // nothing is ever sent
        };
        reactor.run(Box::new(move || Box::pin(block_thread))).await;
        has_started.await.unwrap();

        // Half of the callers fill the queue, and the others wait for room and are not polled again.
        let mut parked = Vec::new();
        for _ in 0..2 * MAX_QUEUED_REACTOR_TASKS {
            tokio::task::yield_now().await; // renews the task's budget, so that only a full queue makes a caller wait
            let mut caller = reactor.run(Box::new(|| Box::pin(async {})));
            if caller.as_mut().now_or_never().is_none() {
                parked.push(caller);
            }
        }
        assert_eq!(parked.len(), MAX_QUEUED_REACTOR_TASKS);

        drop(release);
        let (done, is_done) = oneshot::channel();
        let run_another = async {
            reactor.run(Box::new(move || Box::pin(async move { done.send(()).unwrap() }))).await;
            is_done.await.unwrap();
        };
        timeout(Duration::from_secs(20), run_another).await.expect("the task should have run");
    }

    #[test]
    fn cpu_time_counts_work_but_not_waiting() {
        const WAIT: Duration = Duration::from_millis(200);
        let executor = ThreadExecutor::default();
        let before = executor.thread_cpu_time();
        let (_sender, receiver) = sync_channel::<()>(1);
        receiver.recv_timeout(WAIT).unwrap_err();
        let after_wait = executor.thread_cpu_time();
        assert!(after_wait < before + WAIT / 2, "the wait was counted: {before:?}, {after_wait:?}");

        assert!((0..10_000_000).any(|_| executor.thread_cpu_time() > after_wait));
    }

    #[cfg(target_os = "linux")]
    fn nice_value() -> i32 {
        rustix::process::getpriority_process(None).unwrap()
    }

    #[cfg(target_os = "linux")]
    async fn nice_value_of(reactor: &dyn Reactor) -> i32 {
        let (sender, receiver) = oneshot::channel();
        reactor.run(Box::new(move || Box::pin(async move { sender.send(nice_value()).unwrap() }))).await;
        receiver.await.unwrap()
    }

    #[cfg(target_os = "linux")]
    fn lowered(nice_value: i32) -> i32 {
        (nice_value + crate::host::priority::BACKGROUND_NICE_INCREMENT).min(19)
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn background_reactor_lowers_only_its_own_priority() {
        let before = nice_value();
        let reactor = ThreadExecutor::default().background_reactor("background");
        assert_eq!(nice_value_of(&*reactor).await, lowered(before));
        assert_eq!(nice_value(), before);
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn background_worker_lowers_only_its_own_priority() {
        let before = nice_value();
        let threads = Arc::new(ThreadExecutor::default());
        let probe = || {
            let threads = Arc::clone(&threads);
            move || (nice_value(), threads.background_thread())
        };
        // The two workers must not share a thread, although they have the same name.
        let background = threads.background_worker("shared");
        let normal = threads.worker("shared");
        assert_eq!(background.call(probe()).await, (lowered(before), Some("shared")));
        assert_eq!(normal.call(probe()).await, (before, None));
        assert_eq!(nice_value(), before);
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn threads_do_not_inherit_a_low_priority() {
        let before = nice_value();
        let threads = Arc::new(ThreadExecutor::default());
        let background = threads.background_worker("background");
        let (reactor, worker) = background.call(move || (threads.reactor("normal"), threads.worker("normal"))).await;

        assert_eq!(nice_value_of(&*reactor).await, before);
        assert_eq!(worker.call(nice_value).await, before);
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
