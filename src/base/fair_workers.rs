//! Worker threads at which principals take turns, for work whose cost a client chooses.

use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Semaphore;

use super::executor::Worker;
use super::fair_queue::{FairQueue, Turn};
use super::ledger::Owner;

/// Jobs that one principal may have running or queued for each shared worker. The second keeps the worker busy.
const JOBS_PER_WORKER: usize = 2;

/// Workers at which each principal can queue only a few jobs, however many connections it has. Another principal's job
/// therefore does not wait for its backlog.
pub struct FairWorkers {
    workers: Vec<Arc<dyn Worker>>,
    /// The counter that assigns jobs to workers round-robin.
    next: AtomicUsize,
    turns: FairQueue<Owner>,
}

impl FairWorkers {
    pub(crate) fn new(workers: Vec<Arc<dyn Worker>>) -> Self {
        let turns = FairQueue::with_share(Semaphore::MAX_PERMITS, JOBS_PER_WORKER * workers.len());
        Self { workers, next: AtomicUsize::new(0), turns }
    }

    /// Runs `job` on a worker and returns its result.
    pub async fn call<T: Send + 'static>(&self, owner: &Owner, job: impl FnOnce() -> T + Send + 'static) -> T {
        let turn = self.wait_for_turn(owner).await;
        // The job holds the turn, because it stays queued if its connection closes.
        let job = move || {
            let result = job();
            drop(turn);
            result
        };
        self.next_worker().call(job).await
    }

    /// Like `call`, but skips the job if the caller is cancelled before it starts. Use it for a job without effects.
    pub(crate) async fn compute<T: Send + 'static>(
        &self,
        owner: &Owner,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let turn = self.wait_for_turn(owner).await;
        // A panic on the worker would stop the node. It is rethrown in the caller, which may be only a connection.
        let job = move || {
            let result = catch_unwind(AssertUnwindSafe(job));
            drop(turn);
            result
        };
        self.next_worker().compute(job).await.unwrap_or_else(|panic| resume_unwind(panic))
    }

    /// Calls `step` until it returns a result. Each call is a job of its own, so other principals get their turns in
    /// between, and the work stops if the caller is cancelled.
    pub(crate) async fn compute_in_steps<S: Send + 'static, T: Send + 'static>(
        &self,
        owner: &Owner,
        mut state: S,
        step: fn(&mut S) -> Option<T>,
    ) -> T {
        loop {
            let job = move || match step(&mut state) {
                Some(result) => ControlFlow::Break(result),
                None => ControlFlow::Continue(state),
            };
            state = match self.compute(owner, job).await {
                ControlFlow::Break(result) => return result,
                ControlFlow::Continue(unfinished) => unfinished,
            };
        }
    }

    async fn wait_for_turn(&self, owner: &Owner) -> Option<Turn> {
        if owner.is_cluster() { None } else { Some(self.turns.wait_for_turn(owner).await) }
    }

    fn next_worker(&self) -> &Arc<dyn Worker> {
        &self.workers[self.next.fetch_add(1, Ordering::Relaxed) % self.workers.len()]
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::BoxFuture;

    use super::*;
    use crate::base::executor::Job;
    use crate::base::sync::Mutex;

    #[derive(Default)]
    struct QueuedJobs(Mutex<Vec<Job>>);

    impl Worker for QueuedJobs {
        fn submit(&self, job: Job) -> BoxFuture<'_, ()> {
            self.0.lock().push(job);
            Box::pin(async {})
        }
    }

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
        assert_eq!(jobs.len(), JOBS_PER_WORKER + 1);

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
        let mut caller = Box::pin(workers.compute_in_steps(&eve, Arc::clone(&steps), count));
        assert!(caller.as_mut().now_or_never().is_none());
        run_job();
        assert!(caller.as_mut().now_or_never().is_none());
        drop(caller);
        run_job();
        assert_eq!(steps.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn an_abandoned_computation_is_skipped_and_returns_its_turn() {
        let worker = Arc::new(QueuedJobs::default());
        let workers = FairWorkers::new(vec![Arc::clone(&worker) as Arc<dyn Worker>]);
        let eve = Owner::new("User:eve");
        let runs = Arc::new(AtomicUsize::new(0));
        for _ in 0..=JOBS_PER_WORKER {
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
        assert!(workers.call(&eve, || ()).now_or_never().is_none());

        // These jobs are abandoned and skipped, which must also reduce their worker's load.
        for _ in 0..10 {
            assert!(workers.compute(&eve, || ()).now_or_never().is_none());
            let job = idle.0.lock().pop().expect("the idle worker should get the job");
            job();
        }
        assert_eq!(slow.0.lock().len(), 1);
    }
}
