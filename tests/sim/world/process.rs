//! The executor, wall clock and entropy source of a simulated process.

use std::future::poll_fn;
use std::path::Path;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dohle::base::clock::{WallClock, WallMillis};
use dohle::base::entropy::Entropy;
use dohle::base::executor::{BoxFuture, Executor, FailureSignal, Job, LocalTaskFactory, Reactor, Task, Worker};
use dohle::host::limits::MAX_QUEUED_REACTOR_TASKS;
use tokio::sync::mpsc;
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::pause::{DiskGates, Gate};
use super::rng::SharedRng;

/// An executor that runs tasks on the simulated host.
///
/// Workers run their jobs inline, because simulated disk I/O takes no time. If the machine has disk stalls enabled, the
/// workers that sync the disk add a random delay to each job, and the workers of a log directory wait while it hangs.
pub struct SimExecutor {
    pub gate: Gate,
    pub directory_gate: Gate,
    pub disk_gates: DiskGates,
    pub stall_rng: Option<Arc<SharedRng>>,
    pub sync_latency_ms: Arc<AtomicU64>,
    pub failure: FailureSignal,
    /// Starts the reactors, if they may be created outside the host's `LocalSet`. See [`start_spawner`].
    pub spawner: Option<mpsc::Sender<LocalTaskFactory>>,
}

/// Starts a task that spawns other tasks in the current `LocalSet`, on behalf of code that runs outside it.
pub fn start_spawner() -> mpsc::Sender<LocalTaskFactory> {
    let (sender, mut receiver) = mpsc::channel::<LocalTaskFactory>(MAX_QUEUED_REACTOR_TASKS);
    spawn_local(async move {
        while let Some(make) = receiver.recv().await {
            spawn_local(make());
        }
    });
    sender
}

impl SimExecutor {
    /// Creates a worker. `disk` is the gate of the log directory that its jobs use, if they use only one.
    fn create_worker(&self, name: &'static str, disk: Option<Gate>) -> Arc<dyn Worker> {
        // A write to the Raft log syncs the store and the hard state.
        let (max_stall_ms, syncs) = match name {
            "log-flush" => (300, 1),
            "raft-log" => (30, 2),
            "log-directories" => (1_500, 1),
            "log-open" if self.directory_gate.is_closed() => (0, 0),
            _ if disk.is_some() => (0, 0),
            _ => return Arc::new(InlineWorker),
        };
        let Some(rng) = &self.stall_rng else { return Arc::new(InlineWorker) };
        let uses_directories = matches!(name, "log-directories" | "log-open");
        let gate = if uses_directories { self.directory_gate.clone() } else { Gate::default() };
        let latency_ms = Arc::clone(&self.sync_latency_ms);
        Arc::new(SlowWorker::start(rng.fork(), &gate, disk.unwrap_or_default(), max_stall_ms, syncs, latency_ms))
    }
}

impl Executor for SimExecutor {
    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) -> Task {
        Task::new(tokio::spawn(self.gate.wrap(Box::pin(self.failure.catch_panic(name, future)))))
    }

    fn worker(&self, name: &'static str) -> Arc<dyn Worker> {
        self.create_worker(name, None)
    }

    fn disk_worker(&self, name: &'static str, dir: &Path) -> Arc<dyn Worker> {
        self.create_worker(name, Some(self.disk_gates.get(dir)))
    }

    fn cores(&self) -> usize {
        1
    }

    /// Creates a single-threaded executor on the simulated host. Without a `spawner`, this must be called inside the
    /// host's `LocalSet`. The executor receives tasks over a channel, so that code outside it can also spawn them.
    fn reactor(&self, name: &'static str) -> Arc<dyn Reactor> {
        let (tasks, mut receiver) = mpsc::channel::<LocalTaskFactory>(MAX_QUEUED_REACTOR_TASKS);
        let (gate, failure) = (self.gate.clone(), self.failure.clone());
        let run = async move {
            while let Some(make) = receiver.recv().await {
                spawn_local(gate.wrap(Box::pin(failure.catch_panic(name, async move { make().await }))));
            }
        };
        match &self.spawner {
            Some(spawner) => assert!(spawner.try_send(Box::new(|| Box::pin(run))).is_ok(), "the spawner has stopped"),
            None => drop(spawn_local(run)),
        }
        Arc::new(LocalReactor(tasks))
    }

    fn failure(&self) -> &FailureSignal {
        &self.failure
    }
}

struct LocalReactor(mpsc::Sender<LocalTaskFactory>);

impl Reactor for LocalReactor {
    fn run(&self, make: LocalTaskFactory) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let sent = self.0.send(make).await;
            assert!(sent.is_ok(), "the reactor stopped while a handle to it was still in use");
        })
    }
}

struct InlineWorker;

impl Worker for InlineWorker {
    fn submit(&self, job: Job) -> BoxFuture<'_, ()> {
        Box::pin(async move { job() })
    }
}

/// A worker that simulates disk latency. Unless `max_stall_ms` is 0, it delays about half of all jobs, usually by a few
/// milliseconds.
struct SlowWorker(mpsc::Sender<Job>);

impl SlowWorker {
    fn start(
        rng: SharedRng,
        gate: &Gate,
        disk: Gate,
        max_stall_ms: u64,
        syncs: u64,
        sync_latency_ms: Arc<AtomicU64>,
    ) -> Self {
        let (jobs, mut receiver) = mpsc::channel::<Job>(MAX_QUEUED_JOBS);
        let run = async move {
            while let Some(job) = receiver.recv().await {
                let delay_ms = match rng.below(100) {
                    _ if max_stall_ms == 0 => 0,
                    0..50 => 0,
                    50..97 => rng.between(1, 3),
                    _ => rng.between(10, max_stall_ms),
                };
                let delay_ms = delay_ms + syncs * sync_latency_ms.load(Ordering::Relaxed);
                if delay_ms > 0 {
                    sleep(Duration::from_millis(delay_ms)).await;
                }
                poll_fn(|cx| disk.poll_open(cx)).await;
                job();
            }
        };
        tokio::spawn(gate.wrap(Box::pin(run)));
        Self(jobs)
    }
}

impl Worker for SlowWorker {
    fn submit(&self, job: Job) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let sent = self.0.send(job).await;
            assert!(sent.is_ok(), "the worker stopped while a handle to it was still in use");
        })
    }

    fn try_submit(&self, job: Job) -> bool {
        self.0.try_send(job).is_ok()
    }
}

const MAX_QUEUED_JOBS: usize = 64;

/// A wall clock that starts at a fixed date and follows simulated time, plus an adjustable offset.
pub struct SimClock {
    pub offset_ms: Arc<AtomicI64>,
}

const START_TIME_MS: i64 = 1_790_000_000_000;

impl WallClock for SimClock {
    fn now(&self) -> WallMillis {
        let since_start = turmoil::sim_elapsed().unwrap_or_default();
        WallMillis(START_TIME_MS + since_start.as_millis() as i64 + self.offset_ms.load(Ordering::Relaxed))
    }
}

pub struct SimEntropy(Mutex<SharedRng>);

impl SimEntropy {
    pub fn new(rng: SharedRng) -> Self {
        Self(Mutex::new(rng))
    }
}

impl Entropy for SimEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        let rng = self.0.lock().expect("lock poisoned");
        for chunk in bytes.chunks_mut(8) {
            chunk.copy_from_slice(&rng.next_u64().to_le_bytes()[..chunk.len()]);
        }
    }
}
