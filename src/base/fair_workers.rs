//! Worker threads at which principals take turns, for work whose cost a client chooses.

use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use super::executor::{Executor, Worker};
use super::fair_queue::{FairQueue, Turn};
use super::ledger::Owner;
use super::sync::Mutex;

/// Jobs that one principal may have running or queued at a pool of one worker. The second keeps the worker busy.
const JOBS_AT_SOLE_WORKER: usize = 2;

/// Workers at which each principal can queue only a few jobs, however many connections it has. Another principal's job
/// therefore does not wait for its backlog.
pub struct FairWorkers {
    workers: Vec<Arc<dyn Worker>>,
    /// The number of running and queued jobs of each worker.
    loads: Arc<Mutex<Vec<usize>>>,
    turns: Arc<FairQueue<Owner>>,
    /// Measures the CPU time of jobs. It is `None` if principals never pause.
    executor: Option<Arc<dyn Executor>>,
}

/// A job's place at a worker. It counts towards the worker's load and the principal's share until it is dropped.
struct Assignment {
    worker: usize,
    loads: Arc<Mutex<Vec<usize>>>,
    _turn: Option<Turn>,
}

impl Drop for Assignment {
    fn drop(&mut self) {
        self.loads.lock()[self.worker] -= 1;
    }
}

impl FairWorkers {
    pub(crate) fn new(workers: Vec<Arc<dyn Worker>>) -> Self {
        // A running job cannot be interrupted, so one principal must leave a worker free for the others.
        let share = if workers.len() > 1 { workers.len() - 1 } else { JOBS_AT_SOLE_WORKER };
        let turns = Arc::new(FairQueue::without_total_limit(share));
        let loads = Arc::new(Mutex::new(vec![0; workers.len()]));
        Self { workers, loads, turns, executor: None }
    }

    /// Creates workers for jobs that can take seconds. A principal runs one job at a time, so it leaves a worker free,
    /// and it pauses after a long job, so that several such principals do too. See [`FairQueue::charge`].
    pub(crate) fn with_pauses(executor: &Arc<dyn Executor>, name: &'static str) -> Self {
        let workers = vec![executor.background_worker(name), executor.background_worker(name)];
        Self { executor: Some(Arc::clone(executor)), ..Self::new(workers) }
    }

    /// Wraps a job so that its CPU time is charged to `owner`.
    fn meter<T, F: FnOnce() -> T>(&self, owner: &Owner, job: F) -> impl FnOnce() -> T + use<T, F> {
        let meter = self.executor.clone().map(|executor| (executor, Arc::clone(&self.turns), owner.clone()));
        move || {
            let Some((executor, turns, owner)) = meter else { return job() };
            let started = executor.thread_cpu_time();
            let result = job();
            turns.charge(&owner, executor.thread_cpu_time().saturating_sub(started));
            result
        }
    }

    /// Runs `job` on a worker and returns its result.
    pub async fn call<T: Send + 'static>(&self, owner: &Owner, job: impl FnOnce() -> T + Send + 'static) -> T {
        let assignment = self.assign(owner).await;
        let worker = &self.workers[assignment.worker];
        let job = self.meter(owner, job);

        // The job holds the assignment, because it stays queued if its connection closes.
        let job = move || {
            let result = job();
            drop(assignment);
            result
        };
        worker.call(job).await
    }

    /// Like `call`, but skips the job if the caller is cancelled before it starts. Use it for a job without effects.
    pub(crate) async fn compute<T: Send + 'static>(
        &self,
        owner: &Owner,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let assignment = self.assign(owner).await;
        let worker = &self.workers[assignment.worker];
        let job = self.meter(owner, job);

        // A panic on the worker would stop the node. It is rethrown in the caller, which may be only a connection.
        let job = move || {
            let result = catch_unwind(AssertUnwindSafe(job));
            drop(assignment);
            result
        };
        worker.compute(job).await.unwrap_or_else(|panic| resume_unwind(panic))
    }

    /// Waits for a turn that lasts for a whole computation. Only a few computations of each owner, including the
    /// cluster, therefore hold their state in memory at once.
    pub(crate) async fn begin_computation(&self, owner: &Owner) -> Computation<'_> {
        Computation { workers: self, _turn: self.turns.wait_for_turn(owner).await }
    }

    /// Waits for a turn, and then chooses the worker with the fewest jobs, because one job can take very long.
    async fn assign(&self, owner: &Owner) -> Assignment {
        let turn = if owner.is_cluster() { None } else { Some(self.turns.wait_for_turn(owner).await) };

        let mut loads = self.loads.lock();
        let least_loaded = loads.iter().enumerate().min_by_key(|(_, load)| **load);
        let (worker, _) = least_loaded.expect("there should be at least one worker");
        loads[worker] += 1;
        Assignment { worker, loads: Arc::clone(&self.loads), _turn: turn }
    }
}

/// The permission to run one long computation at [`FairWorkers`].
pub(crate) struct Computation<'a> {
    workers: &'a FairWorkers,
    _turn: Turn,
}

impl Computation<'_> {
    /// Calls `step` until it returns a result. Each call is a job of its own, so the jobs of other principals run in
    /// between, and the work stops if the caller is cancelled.
    pub(crate) async fn run<S: Send + 'static, T: Send + 'static>(
        self,
        mut state: S,
        step: fn(&mut S) -> Option<T>,
    ) -> T {
        loop {
            let job = move || match step(&mut state) {
                Some(result) => ControlFlow::Break(result),
                None => ControlFlow::Continue(state),
            };

            // The computation already has its turn, and the cluster's jobs need none.
            state = match self.workers.compute(&Owner::CLUSTER, job).await {
                ControlFlow::Break(result) => return result,
                ControlFlow::Continue(unfinished) => unfinished,
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use futures_util::FutureExt;

    use super::*;
    use crate::base::executor::tests::{QueuedJobs, TestExecutor};

    #[test]
    fn a_principal_queues_only_a_few_jobs_even_if_it_abandons_them() {
        let worker = Arc::new(QueuedJobs::default());
        let workers = FairWorkers::new(vec![Arc::clone(&worker) as Arc<dyn Worker>]);
        let submit = |name: &str| assert!(workers.call(&Owner::new(name), || ()).now_or_never().is_none());
        for _ in 0..100 {
            submit("User:eve");
        }
        submit("User:bob");
        let jobs = std::mem::take(&mut *worker.0.lock());
        assert_eq!(jobs.len(), JOBS_AT_SOLE_WORKER + 1);

        for job in jobs {
            job();
        }
        submit("User:eve");
        assert_eq!(worker.0.lock().len(), 1);
    }

    #[test]
    fn each_step_is_a_job_and_none_runs_after_the_caller_is_dropped() {
        fn count(steps: &mut Arc<AtomicUsize>) -> Option<()> {
            steps.fetch_add(1, Ordering::Relaxed);
            None
        }
        let worker = Arc::new(QueuedJobs::default());
        let workers = FairWorkers::new(vec![Arc::clone(&worker) as Arc<dyn Worker>]);
        let run_job = || {
            let job = worker.0.lock().pop().expect("a step should be queued");
            job();
        };
        let eve = Owner::new("User:eve");
        let steps = Arc::new(AtomicUsize::new(0));
        let computation = workers.begin_computation(&eve).now_or_never().unwrap();
        let mut caller = Box::pin(computation.run(Arc::clone(&steps), count));
        assert!(caller.as_mut().now_or_never().is_none());
        run_job();
        assert!(caller.as_mut().now_or_never().is_none());
        drop(caller);
        run_job();
        assert_eq!(steps.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn only_a_few_computations_of_an_owner_are_in_progress() {
        let workers = FairWorkers::new(vec![Arc::new(QueuedJobs::default()) as Arc<dyn Worker>]);
        let mut begun = Vec::new();
        for owner in [Owner::new("User:eve"), Owner::CLUSTER] {
            begun.extend((0..10).filter_map(|_| workers.begin_computation(&owner).now_or_never()));
        }
        assert_eq!(begun.len(), 2 * JOBS_AT_SOLE_WORKER);
    }

    #[test]
    fn an_abandoned_computation_is_skipped_and_returns_its_turn() {
        let worker = Arc::new(QueuedJobs::default());
        let workers = FairWorkers::new(vec![Arc::clone(&worker) as Arc<dyn Worker>]);
        let eve = Owner::new("User:eve");
        let runs = Arc::new(AtomicUsize::new(0));
        for _ in 0..=JOBS_AT_SOLE_WORKER {
            let runs = Arc::clone(&runs);
            assert!(workers.compute(&eve, move || runs.fetch_add(1, Ordering::Relaxed)).now_or_never().is_none());
            let job = worker.0.lock().pop().expect("the principal should have a free turn");
            job();
        }
        assert_eq!(runs.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn a_job_does_not_wait_behind_a_slow_one_while_a_worker_is_idle() {
        let slow = Arc::new(QueuedJobs::default());
        let idle = Arc::new(QueuedJobs::default());
        let workers =
            FairWorkers::new(vec![Arc::clone(&slow) as Arc<dyn Worker>, Arc::clone(&idle) as Arc<dyn Worker>]);
        let eve = Owner::new("User:eve");
        for _ in 0..10 {
            assert!(workers.call(&eve, || ()).now_or_never().is_none());
        }
        assert!(idle.0.lock().is_empty(), "one principal should not occupy all workers");

        // These jobs are abandoned and skipped, which must also reduce their worker's load.
        for _ in 0..10 {
            assert!(workers.compute(&Owner::new("User:bob"), || ()).now_or_never().is_none());
            let job = idle.0.lock().pop().expect("the idle worker should get the job");
            job();
        }
        assert_eq!(slow.0.lock().len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_principal_pauses_for_the_measured_time_of_its_job() {
        const LONG: Duration = Duration::from_secs(2);
        let executor = Arc::new(TestExecutor::default());
        let workers = FairWorkers::with_pauses(&(Arc::clone(&executor) as Arc<dyn Executor>), "test");
        let submit = |name: &str, cpu_time: Duration| {
            let executor = Arc::clone(&executor);
            let job = move || *executor.thread_cpu_time.lock() += cpu_time;
            assert!(workers.call(&Owner::new(name), job).now_or_never().is_none());
        };
        let run_jobs = || {
            let jobs = std::mem::take(&mut *executor.jobs.0.lock());
            let count = jobs.len();
            for job in jobs {
                job();
            }
            count
        };
        submit("User:eve", LONG);
        submit("User:bob", Duration::ZERO);
        assert_eq!(run_jobs(), 2);

        submit("User:eve", LONG);
        assert_eq!(run_jobs(), 0);
        submit("User:bob", Duration::ZERO);
        assert_eq!(run_jobs(), 1);

        tokio::time::advance(LONG).await;
        submit("User:eve", LONG);
        assert_eq!(run_jobs(), 1);
    }
}
