//! A worker for flushes and truncations, at which the owners of topics take turns.
//!
//! A job waits in an [`OwnerQueue`], and the underlying worker gets only a *turn* for it, which runs whichever job is
//! next. The thread that appends records can therefore still start their flush without waiting.
//!
//! Durability relies on these rules:
//!
//! 1. The jobs of one replica run one at a time, in the order in which they were queued. They all have the same worker
//!    and the same owner, and an owner's jobs keep their order. If a log moves to another disk, its flush lock keeps
//!    the jobs on the two disks from overlapping.
//! 2. Nothing depends on the order of the jobs of different replicas, which already run on different workers.
//! 3. Every job runs, because there are as many turns as jobs.

use std::sync::{Arc, Weak};

use tokio::sync::oneshot;

use crate::base::executor::{Job, Worker};
use crate::base::ledger::Owner;
use crate::base::owner_queue::OwnerQueue;
use crate::base::sync::Mutex;

type WaitingJobs = Mutex<OwnerQueue<Job>>;

pub(crate) struct FlushWorker {
    worker: Arc<dyn Worker>,
    /// Only the turns own the jobs. A job owns the broker, which owns this worker, so a strong reference would keep
    /// both alive after the underlying worker has dropped its queue.
    waiting: Mutex<Weak<WaitingJobs>>,
}

impl FlushWorker {
    pub fn new(worker: Arc<dyn Worker>) -> Self {
        Self { worker, waiting: Mutex::default() }
    }

    /// Queues a job if that is possible without waiting, and returns whether it did. Otherwise the job is dropped.
    pub fn try_submit(&self, owner: Owner, job: Job) -> bool {
        let waiting = self.waiting_jobs();
        // The turn may start on its thread at once. The lock makes it wait until its job is in the queue.
        let mut jobs = waiting.lock();
        let is_queued = self.worker.try_submit(make_turn(Arc::clone(&waiting)));
        if is_queued {
            jobs.push(owner, job);
        }
        is_queued
    }

    /// Runs `job` and returns its result. The job takes its place among the others even while the underlying worker's
    /// queue is full. Cancel this only when the broker stops, because that can leave another job without a turn.
    pub async fn call<T: Send + 'static>(&self, owner: Owner, job: impl FnOnce() -> T + Send + 'static) -> T {
        let (done, result) = oneshot::channel();
        let report: Job = Box::new(move || {
            // The caller may have been cancelled and dropped the receiver.
            let _ = done.send(job());
        });
        let waiting = self.waiting_jobs();
        waiting.lock().push(owner, report);

        // The caller keeps the queue alive, so that it does not fail if another caller is cancelled before it.
        self.worker.submit(make_turn(Arc::clone(&waiting))).await;
        result.await.expect("a worker should run every queued job before it exits")
    }

    /// Returns the queue of the jobs, and creates it if the worker was idle.
    fn waiting_jobs(&self) -> Arc<WaitingJobs> {
        let mut current = self.waiting.lock();
        if let Some(waiting) = current.upgrade() {
            return waiting;
        }
        let waiting: Arc<WaitingJobs> = Arc::default();
        *current = Arc::downgrade(&waiting);
        waiting
    }
}

fn make_turn(waiting: Arc<WaitingJobs>) -> Job {
    Box::new(move || {
        // The separate statement releases the lock before the job runs.
        let job = waiting.lock().pop().expect("each turn should have a job");
        job();
    })
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::base::executor::BoxFuture;

    const CAPACITY: usize = 100;

    /// A worker whose jobs wait until the test runs them. Only `try_submit` respects its capacity.
    #[derive(Default)]
    struct BoundedWorker(Mutex<Vec<Job>>);

    impl BoundedWorker {
        fn take_jobs(&self) -> Vec<Job> {
            std::mem::take(&mut *self.0.lock())
        }
    }

    impl Worker for BoundedWorker {
        fn submit(&self, job: Job) -> BoxFuture<'_, ()> {
            self.0.lock().push(job);
            Box::pin(async {})
        }

        fn try_submit(&self, job: Job) -> bool {
            let mut jobs = self.0.lock();
            let has_room = jobs.len() < CAPACITY;
            if has_room {
                jobs.push(job);
            }
            has_room
        }
    }

    #[test]
    fn a_flush_waits_for_one_flush_of_an_owner_that_has_filled_the_queue() {
        let worker = Arc::new(BoundedWorker::default());
        let flusher = FlushWorker::new(Arc::clone(&worker) as Arc<dyn Worker>);
        let flushed: Arc<Mutex<Vec<usize>>> = Arc::default();
        for partition in 0..=CAPACITY {
            let flushed = Arc::clone(&flushed);
            let flush: Job = Box::new(move || flushed.lock().push(partition));
            assert_eq!(flusher.try_submit(Owner::new("User:eve"), flush), partition < CAPACITY);
        }

        let earlier = Arc::clone(&flushed);
        let mut other = Box::pin(flusher.call(Owner::new("User:bob"), move || earlier.lock().len()));
        assert!(other.as_mut().now_or_never().is_none());
        for turn in worker.take_jobs() {
            turn();
        }
        assert_eq!(other.now_or_never(), Some(1));
        assert_eq!(*flushed.lock(), Vec::from_iter(0..CAPACITY), "an owner's jobs should all run, in their order");
    }

    #[test]
    fn a_job_is_freed_when_the_underlying_worker_drops_its_queue() {
        let worker = Arc::new(BoundedWorker::default());
        let flusher = FlushWorker::new(Arc::clone(&worker) as Arc<dyn Worker>);
        let broker = Arc::new("broker");
        let held = Arc::clone(&broker);
        assert!(flusher.try_submit(Owner::CLUSTER, Box::new(move || drop(held))));
        assert_eq!(Arc::strong_count(&broker), 2);

        drop(worker.take_jobs());
        assert_eq!(Arc::strong_count(&broker), 1);
    }
}
