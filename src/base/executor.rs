//! The interface through which all tasks and threads are started.
//!
//! Async tasks run on the runtime that spawns them. Blocking work (an fsync, a RocksDB write) runs on a [`Worker`],
//! which borrows a thread from a pool in production and runs inline in the simulator. The data plane, which must never
//! wait for the rest of the process, runs on [`Reactor`]s.
//!
//! A panic in any task, or the exit of an essential task, is reported to [`FailureSignal`], which stops the node.
//! Otherwise a missing component would go unnoticed until it was needed.

use std::any::Any;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::{oneshot, watch};

use super::error::HintedError;

pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A boxed future that stays on the thread that created it.
pub type LocalFuture = Pin<Box<dyn Future<Output = ()>>>;

/// A closure that creates a future on the thread that will run it.
pub type LocalTaskFactory = Box<dyn FnOnce() -> LocalFuture + Send>;

/// A unit of blocking work.
pub type Job = Box<dyn FnOnce() + Send>;

/// Starts tasks and threads.
pub trait Executor: Send + Sync + 'static {
    /// Spawns a task on the current runtime. The node keeps running when this task finishes.
    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) -> Task;

    /// Creates a worker that runs jobs one at a time, in submission order. Workers with the same name share threads.
    /// A job waits for the job of another worker only while the operating system refuses new threads.
    fn worker(&self, name: &'static str) -> Arc<dyn Worker>;

    /// Creates a worker whose jobs use only the disk that holds `dir`. The simulator delays them while that disk hangs.
    fn disk_worker(&self, name: &'static str, _dir: &Path) -> Arc<dyn Worker> {
        self.worker(name)
    }

    /// Like `worker`, but its threads have a low priority, so that other threads get most of a busy CPU.
    fn background_worker(&self, name: &'static str) -> Arc<dyn Worker> {
        self.worker(name)
    }

    /// Like `disk_worker`, but its threads have a low priority.
    fn background_disk_worker(&self, name: &'static str, dir: &Path) -> Arc<dyn Worker> {
        self.disk_worker(name, dir)
    }

    /// Returns how many reactors (threads with their own async runtime) can run in parallel.
    fn cores(&self) -> usize;

    /// Starts a reactor, which is a thread with its own async runtime.
    fn reactor(&self, name: &'static str) -> Arc<dyn Reactor>;

    /// Starts a reactor whose thread has a low priority, so that other threads get most of a busy CPU.
    fn background_reactor(&self, name: &'static str) -> Arc<dyn Reactor> {
        self.reactor(name)
    }

    /// Returns the name of the calling thread if it has a low priority. Other threads must not depend on its tasks.
    fn background_thread(&self) -> Option<&'static str> {
        None
    }

    /// Returns the bytes that the calling thread has allocated, less those that it has freed. Only the difference
    /// between two readings without an await between them has a meaning. The default keeps the simulator deterministic.
    fn allocated_bytes(&self) -> i64 {
        0
    }

    /// Adds to the calling thread's `allocated_bytes`, when it receives a value that another thread has built for it,
    /// or takes a share in a buffer.
    fn adopt_bytes(&self, _bytes: i64) {}

    /// Returns the CPU time that the calling thread has used. Only the difference between two readings without an await
    /// between them has a meaning. The default keeps the simulator deterministic.
    fn thread_cpu_time(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns the signal that fires when any task panics, or when a task that the node depends on exits.
    fn failure(&self) -> &FailureSignal;
}

impl dyn Executor {
    /// Spawns a task that must run until its handle is dropped. If the task exits earlier, the node stops.
    pub(crate) fn spawn_essential(&self, name: &'static str, future: BoxFuture<'static, ()>) -> Task {
        let failure = self.failure().clone();
        let task = async move {
            future.await;
            failure.report(format!("essential task {name} exited unexpectedly"));
        };
        self.spawn(name, Box::pin(task))
    }

    /// Runs `future` as a separate task, and so outside the caller's turns (`turns.rs`). Dropping the returned future
    /// cancels it. Returns `None` if the task panics, or if the runtime stops.
    pub(crate) async fn run_in_task<T: Send + 'static>(
        &self,
        name: &'static str,
        future: BoxFuture<'static, T>,
    ) -> Option<T> {
        let (sender, outcome) = oneshot::channel();
        let report = async move {
            let _ = sender.send(future.await); // the caller may have been cancelled
        };
        let _task = self.spawn(name, Box::pin(report));
        outcome.await.ok()
    }
}

/// A signal that the process has failed and must stop. Clones share it, and only the first reason is kept.
#[derive(Clone, Default)]
pub struct FailureSignal(Arc<watch::Sender<Option<HintedError>>>);

impl FailureSignal {
    pub(crate) fn report(&self, reason: impl Into<HintedError>) {
        let reason: HintedError = reason.into();
        self.0.send_if_modified(|current| {
            let is_first = current.is_none();
            current.get_or_insert(reason);
            is_first
        });
    }

    /// Waits until a failure is reported, and returns its reason.
    pub async fn wait(&self) -> HintedError {
        let mut receiver = self.0.subscribe();
        let reason = receiver.wait_for(Option::is_some).await.map(|reason| reason.clone().unwrap_or_default());
        reason.expect("`self` owns the sender")
    }

    /// Wraps a task so that a panic in it is reported.
    pub fn catch_panic<F: Future<Output = ()>>(
        &self,
        name: &'static str,
        task: F,
    ) -> impl Future<Output = ()> + use<F> {
        let failure = self.clone();
        async move {
            if let Err(panic) = AssertUnwindSafe(task).catch_unwind().await {
                failure.report(format!("task {name} panicked: {}", panic_message(&*panic)));
            }
        }
    }

    /// Runs a worker's job. Reports the failure and returns `false` if the job panics.
    pub(crate) fn run_job(&self, worker: &'static str, job: Job) -> bool {
        let done = catch_unwind(AssertUnwindSafe(job));
        done.map_err(|panic| self.report(format!("a job on thread {worker} panicked: {}", panic_message(&*panic))))
            .is_ok()
    }
}

/// Returns the message of a panic. The panic hook has already printed its location.
fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message")
}

/// A handle to a running task. Dropping it aborts the task at its next await.
#[must_use = "dropping this handle aborts the task"]
pub struct Task(tokio::task::JoinHandle<()>);

impl Task {
    pub fn new(handle: tokio::task::JoinHandle<()>) -> Self {
        Self(handle)
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.0.is_finished()
    }

    /// Waits for the task to finish.
    pub async fn join(mut self) {
        // An aborted or panicked task has also finished, and a panic has already been reported.
        let _ = (&mut self.0).await;
    }

    /// Cancels the task at once. The returned future waits until the task has been dropped.
    pub(crate) fn cancel(self) -> impl Future<Output = ()> {
        self.0.abort();
        self.join()
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// A thread with its own async runtime. Tasks never leave the thread, so they share state without locks and wake each
/// other cheaply. Dropping the last handle to the reactor drops its tasks.
pub trait Reactor: Send + Sync + 'static {
    /// Starts a detached task, waiting while the reactor's queue is full. Like [`Worker::submit`], a caller that waits
    /// delays no other if it is polled late.
    fn run(&self, make: LocalTaskFactory) -> BoxFuture<'_, ()>;
}

impl dyn Reactor {
    /// Runs the future that `make` returns on the reactor, and returns its result, or `None` if it panics. The future
    /// need not be `Send`. It keeps running if the caller is cancelled.
    pub(crate) async fn run_to_completion<T: Send + 'static, F: Future<Output = T> + 'static>(
        &self,
        make: impl FnOnce() -> F + Send + 'static,
    ) -> Option<T> {
        let (sender, result) = oneshot::channel();
        // Sending fails if the caller has been cancelled.
        let start = move || -> LocalFuture { Box::pin(async move { drop(sender.send(make().await)) }) };
        self.run(Box::new(start)).await;
        result.await.ok()
    }

    /// Starts the future that `make` returns on the reactor, and returns the receiver of its result. The future need
    /// not be `Send`. Dropping the receiver cancels it. The receiver fails if the future panics or the reactor stops.
    pub(crate) async fn start_cancellable<T: Send + 'static, F: Future<Output = T> + 'static>(
        &self,
        make: impl FnOnce() -> F + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (mut sender, result) = oneshot::channel();
        let start = move || -> LocalFuture {
            Box::pin(async move {
                let value = tokio::select! {
                    biased;
                    () = sender.closed() => return,
                    value = Box::pin(make()) => value,
                };
                let _ = sender.send(value); // the caller may have been cancelled
            })
        };
        self.run(Box::new(start)).await;
        result
    }
}

/// Runs blocking jobs in order.
pub trait Worker: Send + Sync + 'static {
    /// Queues a job, waiting while the queue is full. A caller that waits delays no other if it is polled late,
    /// because its job enters the queue without it. The job may therefore run even if the future is dropped early.
    fn submit(&self, job: Job) -> BoxFuture<'_, ()>;

    /// Queues a job if that is possible without waiting, and returns whether it did. Otherwise the job is dropped.
    fn try_submit(&self, _job: Job) -> bool {
        false
    }
}

impl dyn Worker {
    /// Runs `job` on the worker and returns its result.
    pub async fn call<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        let (done, result) = oneshot::channel();
        self.submit(Box::new(move || {
            // The caller may have been cancelled and dropped the receiver.
            let _ = done.send(job());
        }))
        .await;
        result.await.expect("a worker should run every queued job before it exits")
    }

    /// Like `call`, but skips the job if the caller is cancelled before its turn. Use it for a job without effects, so
    /// that callers which give up and try again do not keep the worker busy.
    pub(crate) async fn compute<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        let (done, result) = oneshot::channel();
        self.submit(Box::new(move || {
            if !done.is_closed() {
                // The caller may also be cancelled while the job runs.
                let _ = done.send(job());
            }
        }))
        .await;
        result.await.expect("a worker should run every queued job before it exits")
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::base::sync::Mutex;

    /// An executor that starts nothing, and lets a test choose which thread the caller appears to run on.
    #[derive(Default)]
    pub(crate) struct StubExecutor {
        pub background_thread: Mutex<Option<&'static str>>,
        pub thread_cpu_time: Mutex<Duration>,
        failure: FailureSignal,
    }

    impl Executor for StubExecutor {
        fn spawn(&self, name: &'static str, _future: BoxFuture<'static, ()>) -> Task {
            unreachable!("the test should not start the task {name}")
        }

        fn worker(&self, name: &'static str) -> Arc<dyn Worker> {
            unreachable!("the test should not start the worker {name}")
        }

        fn cores(&self) -> usize {
            1
        }

        fn reactor(&self, name: &'static str) -> Arc<dyn Reactor> {
            unreachable!("the test should not start the reactor {name}")
        }

        fn background_thread(&self) -> Option<&'static str> {
            *self.background_thread.lock()
        }

        fn thread_cpu_time(&self) -> Duration {
            *self.thread_cpu_time.lock()
        }

        fn failure(&self) -> &FailureSignal {
            &self.failure
        }
    }

    /// An executor that spawns tasks on the test's runtime, and whose jobs wait until the test runs them.
    #[derive(Default)]
    pub(crate) struct TestExecutor {
        pub jobs: Arc<QueuedJobs>,
        pub thread_cpu_time: Mutex<Duration>,
        failure: FailureSignal,
    }

    impl Executor for TestExecutor {
        #[allow(clippy::disallowed_methods, reason = "this is the test's `Executor` implementation")]
        fn spawn(&self, _name: &'static str, future: BoxFuture<'static, ()>) -> Task {
            Task::new(tokio::spawn(future))
        }

        fn worker(&self, _name: &'static str) -> Arc<dyn Worker> {
            Arc::clone(&self.jobs) as Arc<dyn Worker>
        }

        fn cores(&self) -> usize {
            1
        }

        fn reactor(&self, name: &'static str) -> Arc<dyn Reactor> {
            unreachable!("the test should not start the reactor {name}")
        }

        fn thread_cpu_time(&self) -> Duration {
            *self.thread_cpu_time.lock()
        }

        fn failure(&self) -> &FailureSignal {
            &self.failure
        }
    }

    /// A worker whose jobs wait until the test runs them.
    #[derive(Default)]
    pub(crate) struct QueuedJobs(pub Mutex<Vec<Job>>);

    impl Worker for QueuedJobs {
        fn submit(&self, job: Job) -> BoxFuture<'_, ()> {
            self.0.lock().push(job);
            Box::pin(async {})
        }
    }

    #[test]
    fn a_computation_whose_caller_has_gone_is_skipped() {
        let queue = QueuedJobs::default();
        let worker: &dyn Worker = &queue;
        let has_run = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&has_run);
        assert!(worker.compute(move || flag.store(true, Ordering::Relaxed)).now_or_never().is_none());
        let job = queue.0.lock().pop().unwrap();
        job();
        assert!(!has_run.load(Ordering::Relaxed));
    }
}
