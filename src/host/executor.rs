//! Tasks on tokio's runtimes, a thread per worker, and a thread with a runtime per reactor.

use std::io;
use std::sync::Arc;
use std::thread;

use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;
use tokio::task::{LocalSet, spawn_local};

use crate::base::executor::{BoxFuture, Executor, Failure, Job, MakeLocal, Reactor, Task, Worker};
use crate::base::limits::{REACTOR_QUEUE_TASKS_MAX, WORKER_QUEUE_JOBS_MAX};

#[derive(Default)]
pub(super) struct Threads {
    failure: Failure,
}

impl Executor for Threads {
    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) -> Task {
        Task::new(tokio::spawn(self.failure.watch(name, future)))
    }

    fn worker(&self, name: &'static str) -> Arc<dyn Worker> {
        let (jobs, mut queue) = mpsc::channel::<Job>(WORKER_QUEUE_JOBS_MAX);
        let failure = self.failure.clone();
        let run = move || {
            while let Some(job) = queue.blocking_recv() {
                if !failure.watch_job(name, job) {
                    return;
                }
            }
        };
        // A process that cannot start a thread at its start cannot run at all.
        thread::Builder::new().name(name.to_owned()).spawn(run).expect("the operating system starts a thread");
        Arc::new(Queue { jobs })
    }

    fn cores(&self) -> usize {
        thread::available_parallelism().map_or(1, usize::from)
    }

    fn reactor(&self, name: &'static str) -> Arc<dyn Reactor> {
        let (tasks, mut arriving) = mpsc::channel::<MakeLocal>(REACTOR_QUEUE_TASKS_MAX);
        let failure = self.failure.clone();
        let run = move || {
            let runtime = Builder::new_current_thread().enable_all().build().expect("the operating system has a poll");
            LocalSet::new().block_on(&runtime, async move {
                while let Some(make) = arriving.recv().await {
                    spawn_local(failure.watch(name, async move { make().await }));
                }
            });
        };
        thread::Builder::new().name(name.to_owned()).spawn(run).expect("the operating system starts a thread");
        Arc::new(LocalTasks { tasks })
    }

    fn failure(&self) -> &Failure {
        &self.failure
    }
}

/// The way to a reactor's thread, which ends, and drops its tasks, when the last of these is gone.
struct LocalTasks {
    tasks: mpsc::Sender<MakeLocal>,
}

impl Reactor for LocalTasks {
    fn run(&self, make: MakeLocal) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let sent = self.tasks.send(make).await;
            assert!(sent.is_ok(), "a reactor's thread ended before its handles");
        })
    }
}

/// The way to a worker's thread, which ends when the last of these is gone and its jobs are done.
struct Queue {
    jobs: mpsc::Sender<Job>,
}

impl Worker for Queue {
    fn submit(&self, job: Job) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let sent = self.jobs.send(job).await;
            assert!(sent.is_ok(), "a worker's thread ended before its handles, because a job panicked");
        })
    }
}

/// The runtime of the control plane: Raft, sessions, the feed, admin. Small, and apart from the reactors, so that
/// neither plane starves the other. It runs on the thread that waits on it: a second one would only have the two pass
/// each other the right to wait, and wake each other for it, some hundred times a second.
pub fn control_runtime() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    /// What is told of a death that `cause` brings about.
    async fn told(cause: impl AsyncFnOnce(Arc<dyn Executor>)) -> String {
        let threads: Arc<dyn Executor> = Arc::new(Threads::default());
        cause(Arc::clone(&threads)).await;
        timeout(Duration::from_secs(20), threads.failure().told()).await.expect("it is told at once")
    }

    #[tokio::test]
    async fn a_panic_is_told_with_the_name_of_the_task() {
        let of_task = told(async |threads| {
            threads.spawn("feed", Box::pin(async { panic!("entry {} is wrong", 7) })).ended().await;
        });
        assert_eq!(of_task.await, "the task feed panicked: entry 7 is wrong");
        let of_job = told(async |threads| {
            threads.worker("disk").submit(Box::new(|| panic!("full"))).await;
        });
        assert_eq!(of_job.await, "a job of the thread disk panicked: full");
        let of_reactor = told(async |threads| {
            let reactor = threads.reactor("reactor-0");
            reactor.run(Box::new(|| panic!("lost"))).await;
            threads.failure().told().await; // its tasks are dropped with it
        });
        assert_eq!(of_reactor.await, "the task reactor-0 panicked: lost");
    }

    #[tokio::test]
    async fn only_the_end_of_an_essential_task_that_nobody_asked_for_is_told() {
        let why = told(async |threads| {
            threads.spawn("session", Box::pin(async {})).ended().await;
            drop(threads.spawn_essential("effects", Box::pin(pending())));
            threads.spawn_essential("feed", Box::pin(async {})).ended().await;
        });
        assert_eq!(why.await, "the task feed has ended, and this node cannot go on without it");
    }
}
