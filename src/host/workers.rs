//! Implements [`Worker`] with pools of threads that exist only while they are needed.
//!
//! A node has dozens of workers, and most of them are idle most of the time. A worker is therefore only a queue of
//! jobs. The workers with the same name and priority form a pool, whose threads run the jobs of any of them.
//!
//! 1. A worker runs one job at a time, in submission order. It is in its pool's list of ready workers at most once, and
//!    never while one of its jobs runs.
//! 2. A pool gets a new thread when it has more ready workers than free threads. A blocked job therefore delays only
//!    its own worker, and a pool never needs more threads than it has workers.
//! 3. A thread exits when it has been idle for [`IDLE_TIMEOUT`], unless it is the last one of a pool that has workers.
//!    A pool that has had a thread, such as Raft's, therefore keeps working if the operating system refuses new ones.
//! 4. Only the starter thread starts threads, including those of reactors. A reactor must not wait for that, and a
//!    thread that a background thread started would inherit its low priority.
//! 5. If the operating system refuses a thread, the jobs stay queued. The starter tries again, and the spare thread
//!    runs them in the meantime. The starter never runs a job, because that job could block for a long time.
//!
//! No job runs under a lock of this module, so a panic cannot leave the data of a lock half changed.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, MutexGuard, Weak};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};
use std::{io, mem};

use tracing::warn;

use super::priority::Priority;
use super::queue::BoundedQueue;
use crate::base::executor::{BoxFuture, FailureSignal, Job, Worker};
use crate::base::sync::Mutex;

/// Capacity of a worker's job queue. A longer queue would only hide that the disk cannot keep up.
const MAX_QUEUED_JOBS: usize = 1024;

/// How long a thread waits for a job before it exits. Starting a thread takes far less than a millisecond, so one start
/// in this time costs nothing noticeable.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the starter waits before it asks again for a thread that the operating system refused.
const START_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// All pools of one executor.
pub(super) struct WorkerPools {
    pools: PoolList,
    dedicated: DedicatedThreads,
    wake_starter: SyncSender<()>,
    failure: FailureSignal,
    idle_timeout: Duration,
}

impl WorkerPools {
    /// Starts the starter and the spare thread. They exit once this value and all pools have been dropped.
    pub fn start(failure: FailureSignal) -> io::Result<Self> {
        Self::start_with(failure, IDLE_TIMEOUT, spawn_thread)
    }

    /// Like `start`, but lets tests shorten the idle timeout and refuse threads.
    fn start_with(
        failure: FailureSignal,
        idle_timeout: Duration,
        spawn: impl Fn(&str, Job) -> io::Result<()> + Send + 'static,
    ) -> io::Result<Self> {
        // One pending wake-up is enough for each thread, because it then looks at all pools.
        let (wake_starter, starter_wakeups) = sync_channel(1);
        let (wake_spare, spare_wakeups) = sync_channel(1);
        let pools = PoolList::default();

        let spare_pools = pools.clone();
        spawn_thread("worker-spare", Box::new(move || run_spare(&spare_pools, &spare_wakeups)))?;

        let starter_pools = pools.clone();
        let dedicated = DedicatedThreads::default();
        let starter_dedicated = dedicated.clone();
        let starter = move || run_starter(&starter_pools, &starter_dedicated, &starter_wakeups, &wake_spare, &spawn);
        spawn_thread("worker-starter", Box::new(starter))?;

        Ok(Self { pools, dedicated, wake_starter, failure, idle_timeout })
    }

    /// Makes the starter start a thread that belongs to no pool, and that ends when `run` returns.
    pub fn start_dedicated_thread(&self, name: &'static str, run: Job) {
        self.dedicated.0.lock().push_back(DedicatedThread { name, run: Arc::new(Mutex::new(Some(run))) });
        // A full channel means that the starter will look at the list anyway.
        let _ = self.wake_starter.try_send(());
    }

    /// Adds a worker to the pool with this name and priority.
    pub fn add_worker(&self, name: &'static str, priority: Priority) -> Arc<dyn Worker> {
        let mut pools = self.pools.0.lock();
        let existing = pools.get(&(name, priority)).and_then(Weak::upgrade);
        let pool = existing.unwrap_or_else(|| {
            Arc::new(Pool {
                name,
                priority,
                state: Mutex::default(),
                wake_starter: self.wake_starter.clone(),
                failure: self.failure.clone(),
                idle_timeout: self.idle_timeout,
            })
        });
        pools.insert((name, priority), Arc::downgrade(&pool));

        let jobs = BoundedQueue::new(MAX_QUEUED_JOBS);
        let queue = Queue { pool, jobs, is_scheduled: Mutex::new(false), has_panicked: AtomicBool::new(false) };
        Arc::new(WorkerHandle(Arc::new(queue)))
    }
}

type PoolKey = (&'static str, Priority);

/// The pools by name and priority. The references are weak, because a pool keeps the starter running.
#[derive(Clone, Default)]
struct PoolList(Arc<Mutex<BTreeMap<PoolKey, Weak<Pool>>>>);

impl PoolList {
    fn all(&self) -> Vec<Arc<Pool>> {
        self.0.lock().values().filter_map(Weak::upgrade).collect()
    }

    /// Tries to start a thread for a pool that lacks one. Returns its name and the result, or `None` if no pool does.
    fn start_next(&self, spawn: &dyn Fn(&str, Job) -> io::Result<()>) -> Option<(&'static str, io::Result<()>)> {
        let pool = self.all().into_iter().find(|pool| pool.state.lock().lacks_thread())?;
        Some((pool.name, pool.start_thread(spawn)))
    }
}

/// The threads outside the pools that are yet to be started. Only the starter removes them.
#[derive(Clone, Default)]
struct DedicatedThreads(Arc<Mutex<VecDeque<DedicatedThread>>>);

#[derive(Clone)]
struct DedicatedThread {
    name: &'static str,
    /// The job is shared with the new thread, so that it survives an attempt that the operating system refuses.
    run: Arc<Mutex<Option<Job>>>,
}

impl DedicatedThreads {
    /// Tries to start the oldest thread. Returns its name and the result, or `None` if there is none.
    fn start_next(&self, spawn: &dyn Fn(&str, Job) -> io::Result<()>) -> Option<(&'static str, io::Result<()>)> {
        let DedicatedThread { name, run } = self.0.lock().front().cloned()?;
        let take_and_run = move || {
            let job = run.lock().take().expect("a dedicated thread should start only once");
            job();
        };
        let started = spawn(name, Box::new(take_and_run));
        if started.is_ok() {
            self.0.lock().pop_front();
        }
        Some((name, started))
    }
}

/// Starts the dedicated threads and those that the pools lack, each time that it is woken.
fn run_starter(
    pools: &PoolList,
    dedicated: &DedicatedThreads,
    wakeups: &Receiver<()>,
    wake_spare: &SyncSender<()>,
    spawn: &dyn Fn(&str, Job) -> io::Result<()>,
) {
    // A shortage is logged once. It ends when a thread starts.
    let mut is_shortage_logged = false;
    while wakeups.recv().is_ok() {
        while let Some((name, started)) = dedicated.start_next(spawn).or_else(|| pools.start_next(spawn)) {
            match started {
                Ok(()) => is_shortage_logged = false,
                Err(error) => {
                    if !mem::replace(&mut is_shortage_logged, true) {
                        warn!(
                            event = "process.thread_refused",
                            pool = name,
                            %error,
                            "failed to start a thread, so background work is slower; raise the limit on processes"
                        );
                    }
                    let _ = wake_spare.try_send(());
                    // Another pool's request ends the wait early, so that its job reaches the spare thread at once.
                    let _ = wakeups.recv_timeout(START_RETRY_INTERVAL);
                }
            }
        }
    }
}

/// Runs the jobs for which the starter could not get a thread. The pools take turns, so that none of them starves.
fn run_spare(pools: &PoolList, wakeups: &Receiver<()>) {
    while wakeups.recv().is_ok() {
        let mut may_have_jobs = true;
        while may_have_jobs {
            may_have_jobs = false;
            for pool in pools.all() {
                may_have_jobs |= pool.run_job_on_spare();
            }
        }
    }
}

/// The threads that the workers with one name share.
struct Pool {
    name: &'static str,
    priority: Priority,
    /// A thread that needs both locks takes this one before that of a [`Queue`].
    state: Mutex<PoolState>,
    wake_starter: SyncSender<()>,
    failure: FailureSignal,
    idle_timeout: Duration,
}

#[derive(Default)]
struct PoolState {
    /// The workers whose next job waits for a thread.
    ready: VecDeque<Arc<Queue>>,
    /// The number of threads that are not running a job. This includes those that are parked or still starting.
    free_threads: usize,
    /// The number of threads that have started and have not decided to exit.
    threads: usize,
    /// The threads that wait for a job. The last one is woken first, so that surplus threads reach their idle timeout.
    parked: Vec<Thread>,
}

impl PoolState {
    fn lacks_thread(&self) -> bool {
        self.ready.len() > self.free_threads
    }
}

impl Pool {
    /// Adds a worker to the ready list, and finds a thread for it.
    fn schedule(&self, queue: Arc<Queue>) {
        let mut state = self.state.lock();
        state.ready.push_back(queue);
        let parked = state.parked.pop();
        let lacks_thread = state.lacks_thread();
        // Unlock first, because a thread that wakes up needs the lock at once.
        drop(state);

        if let Some(thread) = parked {
            thread.unpark();
        }
        if lacks_thread {
            // A full channel means that the starter will look at this pool anyway.
            let _ = self.wake_starter.try_send(());
        }
    }

    /// Starts a thread, unless the pool no longer lacks one.
    fn start_thread(self: &Arc<Self>, spawn: &dyn Fn(&str, Job) -> io::Result<()>) -> io::Result<()> {
        let mut state = self.state.lock();
        if !state.lacks_thread() {
            return Ok(());
        }
        state.free_threads += 1;
        drop(state);

        let pool = Arc::clone(self);
        let started = spawn(self.name, Box::new(move || pool.run_thread()));
        if started.is_err() {
            self.state.lock().free_threads -= 1;
        }
        started
    }

    /// Runs jobs on the calling thread until it has been idle for too long.
    fn run_thread(self: Arc<Self>) {
        self.priority.apply(self.name);
        let mut state = self.state.lock();
        state.threads += 1;
        loop {
            state = self.wait_for_ready_worker(state);
            let Some(queue) = state.ready.pop_front() else {
                // Each worker holds a reference to its pool, and so does this thread.
                let has_workers = Arc::strong_count(&self) > 1;
                if state.threads == 1 && has_workers {
                    continue;
                }
                state.threads -= 1;
                state.free_threads -= 1;
                return;
            };
            state.free_threads -= 1;
            drop(state);

            queue.run_next_job();

            // The worker and the thread become free under one lock. Otherwise the worker's next job could find no free
            // thread, and start one more than the pool has workers.
            state = self.state.lock();
            state.free_threads += 1;
            if queue.end_turn() {
                state.ready.push_back(queue);
            }
        }
    }

    /// Parks the calling thread until a worker is ready or the idle timeout has passed.
    fn wait_for_ready_worker<'a>(&'a self, mut state: MutexGuard<'a, PoolState>) -> MutexGuard<'a, PoolState> {
        let this_thread = thread::current();
        let idle_since = Instant::now();
        while state.ready.is_empty() {
            let remaining = self.idle_timeout.saturating_sub(idle_since.elapsed());
            state.parked.push(this_thread.clone());
            drop(state);
            thread::park_timeout(remaining);
            state = self.state.lock();
            // The thread is still in the list if it woke up by itself.
            state.parked.retain(|thread| thread.id() != this_thread.id());
            if idle_since.elapsed() >= self.idle_timeout {
                break;
            }
        }
        state
    }

    /// Runs one job on the calling thread, which is not part of the pool. Returns `false` if no job is waiting.
    fn run_job_on_spare(&self) -> bool {
        let Some(queue) = self.state.lock().ready.pop_front() else { return false };
        queue.run_next_job();
        if queue.end_turn() {
            self.schedule(queue);
        }
        true
    }
}

/// The jobs of one worker.
struct Queue {
    pool: Arc<Pool>,
    jobs: BoundedQueue<Job>,
    /// Whether the worker is ready or is running a job.
    is_scheduled: Mutex<bool>,
    has_panicked: AtomicBool,
}

impl Queue {
    /// Makes the worker ready after a job was added, unless it already is.
    fn ensure_scheduled(self: &Arc<Self>) {
        let mut is_scheduled = self.is_scheduled.lock();
        // A thread may already have run the new job.
        if *is_scheduled || self.jobs.is_empty() {
            return;
        }
        *is_scheduled = true;
        drop(is_scheduled);

        self.pool.schedule(Arc::clone(self));
    }

    fn run_next_job(&self) {
        let job = self.jobs.pop().expect("a ready worker should have a job");

        // A job may depend on the ones before it, so the jobs after a panic are dropped. The panic stops the node.
        if self.has_panicked() {
            return;
        }
        if !self.pool.failure.run_job(self.pool.name, job) {
            self.has_panicked.store(true, Ordering::SeqCst);
        }
    }

    fn has_panicked(&self) -> bool {
        self.has_panicked.load(Ordering::SeqCst)
    }

    /// Records that a job has finished. Returns `true` if the worker has more jobs, and so must be made ready again.
    fn end_turn(&self) -> bool {
        let mut is_scheduled = self.is_scheduled.lock();
        *is_scheduled = !self.jobs.is_empty();
        *is_scheduled
    }
}

/// A handle to a worker. The queued jobs still run after it is dropped, because the pool holds a ready worker's queue.
struct WorkerHandle(Arc<Queue>);

impl Worker for WorkerHandle {
    fn submit(&self, job: Job) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            assert!(!self.0.has_panicked(), "the worker stopped because a job panicked");
            // A job that has to wait runs even if this future is not polled again. The queue was full, so the worker is
            // scheduled, and it stays so until the queue is empty.
            self.0.jobs.push(job).await;
            self.0.ensure_scheduled();
        })
    }

    fn try_submit(&self, job: Job) -> bool {
        let is_queued = !self.0.has_panicked() && self.0.jobs.try_push(job);
        if is_queued {
            self.0.ensure_scheduled();
        }
        is_queued
    }
}

fn spawn_thread(name: &str, run: Job) -> io::Result<()> {
    thread::Builder::new().name(name.to_owned()).spawn(run).map(drop)
}

#[cfg(test)]
mod tests;
