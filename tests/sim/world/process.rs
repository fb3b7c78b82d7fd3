//! Tasks, time and randomness of a simulated process.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dohle::base::clock::{WallClock, WallMillis};
use dohle::base::entropy::Entropy;
use dohle::base::executor::{BoxFuture, Executor, Failure, Job, MakeLocal, Reactor, Task, Worker};
use dohle::base::limits::REACTOR_QUEUE_TASKS_MAX;
use tokio::sync::mpsc;
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::dice::Dice;
use super::pause::Gate;

/// Tasks on the simulated host. A worker does its jobs at once, because simulated disks take no time; but on a paced
/// machine those that wait for a sync take as long as the dice say.
pub struct SimExecutor {
    pub gate: Gate,
    pub directory_gate: Gate,
    pub pace: Option<Arc<Dice>>,
    pub sync_latency_ms: Arc<AtomicU64>,
    pub failure: Failure,
}

impl Executor for SimExecutor {
    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) -> Task {
        Task::new(tokio::spawn(self.gate.behind(Box::pin(self.failure.watch(name, future)))))
    }

    fn worker(&self, name: &'static str) -> Arc<dyn Worker> {
        // A write to the Raft log syncs the store and the hard state.
        let (stall_ms_max, syncs) = match name {
            "log-flush" => (300, 1),
            "raft-log" => (30, 2),
            "log-directories" => (1_500, 1),
            _ => return Arc::new(AtOnce),
        };
        let Some(dice) = &self.pace else { return Arc::new(AtOnce) };
        let gate = if name == "log-directories" { self.directory_gate.clone() } else { Gate::default() };
        Arc::new(Slow::start(dice.fork(), &gate, stall_ms_max, syncs, Arc::clone(&self.sync_latency_ms)))
    }

    fn cores(&self) -> usize {
        1
    }

    /// The simulated host has one thread, which is as good a reactor as any. To be called by the host's own future,
    /// which lives among local tasks; those that are handed over later come from tasks that do not.
    fn reactor(&self, name: &'static str) -> Arc<dyn Reactor> {
        let (tasks, mut arriving) = mpsc::channel::<MakeLocal>(REACTOR_QUEUE_TASKS_MAX);
        let (gate, failure) = (self.gate.clone(), self.failure.clone());
        spawn_local(async move {
            while let Some(make) = arriving.recv().await {
                spawn_local(gate.behind(Box::pin(failure.watch(name, async move { make().await }))));
            }
        });
        Arc::new(SameThread(tasks))
    }

    fn failure(&self) -> &Failure {
        &self.failure
    }
}

struct SameThread(mpsc::Sender<MakeLocal>);

impl Reactor for SameThread {
    fn run(&self, make: MakeLocal) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let sent = self.0.send(make).await;
            assert!(sent.is_ok(), "a host outlives the handles of its reactor");
        })
    }
}

struct AtOnce;

impl Worker for AtOnce {
    fn submit(&self, job: Job) -> BoxFuture<'_, ()> {
        Box::pin(async move { job() })
    }
}

/// Waits for the device: mostly not at all, often a little, now and then for long.
struct Slow(mpsc::Sender<Job>);

impl Slow {
    fn start(dice: Dice, gate: &Gate, stall_ms_max: u64, syncs: u64, sync_latency_ms: Arc<AtomicU64>) -> Self {
        let (jobs, mut taken) = mpsc::channel::<Job>(JOBS_MAX);
        let run = async move {
            while let Some(job) = taken.recv().await {
                let waits = match dice.below(100) {
                    0..50 => 0,
                    50..97 => dice.between(1, 3),
                    _ => dice.between(10, stall_ms_max),
                };
                let waits = waits + syncs * sync_latency_ms.load(Ordering::Relaxed);
                if waits > 0 {
                    sleep(Duration::from_millis(waits)).await;
                }
                job();
            }
        };
        tokio::spawn(gate.behind(Box::pin(run)));
        Self(jobs)
    }
}

impl Worker for Slow {
    fn submit(&self, job: Job) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let sent = self.0.send(job).await;
            assert!(sent.is_ok(), "a worker lives as long as its handles");
        })
    }
}

const JOBS_MAX: usize = 64;

/// A wall clock that begins on a fixed day and follows simulated time, until somebody sets it.
pub struct SimClock {
    pub set_by_ms: Arc<AtomicI64>,
}

const A_FIXED_DAY: i64 = 1_790_000_000_000;

impl WallClock for SimClock {
    fn now(&self) -> WallMillis {
        let since_start = turmoil::sim_elapsed().unwrap_or_default();
        WallMillis(A_FIXED_DAY + since_start.as_millis() as i64 + self.set_by_ms.load(Ordering::Relaxed))
    }
}

pub struct SimEntropy(Mutex<Dice>);

impl SimEntropy {
    pub fn new(dice: Dice) -> Self {
        Self(Mutex::new(dice))
    }
}

impl Entropy for SimEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        let dice = self.0.lock().expect("dice do not panic");
        for chunk in bytes.chunks_mut(8) {
            chunk.copy_from_slice(&dice.number().to_le_bytes()[..chunk.len()]);
        }
    }
}
