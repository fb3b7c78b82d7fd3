//! Tests of the worker pools with real threads. Jobs block on channels, so no test depends on the speed of the machine.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use futures_util::FutureExt;

use super::*;

/// How long a test waits for something that should happen at once.
const TIMEOUT: Duration = Duration::from_secs(20);

/// An idle timeout that no test reaches.
const LONG_IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// Counts the threads of the pools, and can refuse new ones as the operating system would.
#[derive(Default)]
struct Threads {
    started: AtomicUsize,
    exited: AtomicUsize,
    is_refusing: AtomicBool,
}

impl Threads {
    fn spawn(self: &Arc<Self>, name: &str, run: Job) -> io::Result<()> {
        if self.is_refusing.load(Ordering::SeqCst) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.started.fetch_add(1, Ordering::SeqCst);
        let threads = Arc::clone(self);
        let run_and_count = move || {
            run();
            threads.exited.fetch_add(1, Ordering::SeqCst);
        };
        spawn_thread(name, Box::new(run_and_count))
    }

    fn started(&self) -> usize {
        self.started.load(Ordering::SeqCst)
    }
}

fn start_pools(idle_timeout: Duration) -> (WorkerPools, Arc<Threads>) {
    let threads = Arc::new(Threads::default());
    let spawner = Arc::clone(&threads);
    let spawn = move |name: &str, run| spawner.spawn(name, run);
    let pools = WorkerPools::start_with(FailureSignal::default(), idle_timeout, spawn).unwrap();
    (pools, threads)
}

/// Submits a job, and returns a channel that receives the name of the thread that ran it.
fn submit_probe(worker: &dyn Worker) -> Receiver<String> {
    let (sender, receiver) = sync_channel(1);
    let job = move || drop(sender.send(thread::current().name().unwrap().to_owned()));
    assert!(worker.try_submit(Box::new(job)), "the queue should have room");
    receiver
}

/// Runs a job, and returns the name of the thread that ran it.
fn run_probe(worker: &dyn Worker) -> String {
    submit_probe(worker).recv_timeout(TIMEOUT).unwrap()
}

/// Starts a job that blocks until the returned value is dropped.
fn block(worker: &dyn Worker) -> SyncSender<()> {
    let (started, has_started) = sync_channel(1);
    let (release, released) = sync_channel(1);
    let job = move || {
        started.send(()).unwrap();
        let _ = released.recv();
    };
    assert!(worker.try_submit(Box::new(job)), "the queue should have room");
    has_started.recv_timeout(TIMEOUT).unwrap();
    release
}

#[track_caller]
fn wait_until(condition: impl Fn() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < TIMEOUT, "the condition never became true");
        thread::yield_now();
    }
}

/// Submits jobs to several workers in turn, and checks that each worker runs all of its jobs in order.
fn check_order(pools: &WorkerPools, worker_count: usize) {
    const JOBS: usize = 500;
    let workers: Vec<_> = (0..worker_count).map(|_| pools.add_worker("flush", Priority::Normal)).collect();
    let histories: Vec<_> = workers.iter().map(|_| Arc::new(std::sync::Mutex::new(Vec::new()))).collect();
    for number in 0..JOBS {
        for (worker, history) in workers.iter().zip(&histories) {
            let history = Arc::clone(history);
            // `try_lock` fails if two jobs of one worker overlap.
            let job = move || history.try_lock().unwrap().push(number);
            assert!(worker.try_submit(Box::new(job)), "the queue should have room");
        }
        thread::yield_now();
    }
    for (worker, history) in workers.iter().zip(&histories) {
        run_probe(&**worker);
        assert_eq!(*history.lock().unwrap(), Vec::from_iter(0..JOBS));
    }
}

#[test]
fn workers_share_an_idle_thread() {
    let (pools, threads) = start_pools(LONG_IDLE_TIMEOUT);
    let workers: Vec<_> = (0..8).map(|_| pools.add_worker("flush", Priority::Normal)).collect();
    assert_eq!(threads.started(), 0);

    let pool = pools.pools.all().remove(0);
    for worker in &workers {
        assert_eq!(run_probe(&**worker), "flush");
        wait_until(|| pool.state.lock().parked.len() == 1);
    }
    assert_eq!(threads.started(), 1);
}

#[test]
fn blocked_job_delays_only_its_own_worker() {
    let (pools, threads) = start_pools(LONG_IDLE_TIMEOUT);
    let [first, second, third] = ["flush"; 3].map(|name| pools.add_worker(name, Priority::Normal));
    let first_blocker = block(&*first);
    let _second_blocker = block(&*second);
    let delayed = submit_probe(&*first);

    run_probe(&*third);
    assert!(delayed.try_recv().is_err());

    drop(first_blocker);
    delayed.recv_timeout(TIMEOUT).unwrap();
    assert_eq!(threads.started(), 3);
}

#[test]
fn jobs_run_in_order_on_at_most_one_thread_per_worker() {
    let (pools, threads) = start_pools(LONG_IDLE_TIMEOUT);
    check_order(&pools, 4);
    assert!(threads.started() <= 4);
}

#[test]
fn no_job_is_missed_while_threads_exit() {
    let (pools, _) = start_pools(Duration::ZERO);
    check_order(&pools, 4);
}

#[test]
fn surplus_thread_exits_and_is_replaced() {
    let (pools, threads) = start_pools(Duration::from_millis(1));
    let [first, second] = ["flush"; 2].map(|name| pools.add_worker(name, Priority::Normal));
    drop([block(&*first), block(&*second)]);
    wait_until(|| threads.exited.load(Ordering::SeqCst) >= 1);

    let _blockers = [block(&*first), block(&*second)];
    assert!(threads.started() >= 3);
}

#[test]
fn idle_pool_does_not_depend_on_spare_thread() {
    let idle_timeout = Duration::from_millis(1);
    let (pools, threads) = start_pools(idle_timeout);
    let raft = pools.add_worker("raft-log", Priority::Normal);
    run_probe(&*raft);
    // Nothing is sent, so this waits for many idle timeouts.
    let (_sender, never) = sync_channel::<()>(1);
    assert!(never.recv_timeout(200 * idle_timeout).is_err());

    threads.is_refusing.store(true, Ordering::SeqCst);
    let _hung_disk = block(&*pools.add_worker("log-directories", Priority::Normal));
    assert_eq!(run_probe(&*raft), "raft-log");
}

#[tokio::test]
async fn full_queue_refuses_or_delays_a_job() {
    let (pools, _) = start_pools(LONG_IDLE_TIMEOUT);
    let worker = pools.add_worker("flush", Priority::Normal);
    let blocker = block(&*worker);
    for _ in 0..MAX_QUEUED_JOBS {
        assert!(worker.try_submit(Box::new(|| {})));
    }

    assert!(!worker.try_submit(Box::new(|| {})));
    let mut waiting = Box::pin(worker.call(|| 7));
    assert_eq!((&mut waiting).now_or_never(), None);

    drop(blocker);
    assert_eq!(waiting.await, 7);
}

#[test]
fn submitters_that_are_not_polled_do_not_block_another() {
    let (pools, _) = start_pools(LONG_IDLE_TIMEOUT);
    let worker = pools.add_worker("flush", Priority::Normal);
    let blocker = block(&*worker);
    while worker.try_submit(Box::new(|| {})) {}
    let mut parked: Vec<_> = (0..MAX_QUEUED_JOBS).map(|_| worker.submit(Box::new(|| {}))).collect();
    assert!(parked.iter_mut().all(|submission| submission.now_or_never().is_none()));

    drop(blocker);
    wait_until(|| worker.try_submit(Box::new(|| {})));
}

#[test]
fn queued_jobs_run_after_all_handles_are_dropped() {
    let (pools, threads) = start_pools(Duration::ZERO);
    let probe = submit_probe(&*pools.add_worker("flush", Priority::Normal));
    drop(pools);
    probe.recv_timeout(TIMEOUT).unwrap();

    // The starter holds the other reference until it exits.
    wait_until(|| Arc::strong_count(&threads) == 1);
}

#[test]
fn panic_stops_only_its_own_worker() {
    let (pools, _) = start_pools(LONG_IDLE_TIMEOUT);
    let [failing, healthy] = ["flush"; 2].map(|name| pools.add_worker(name, Priority::Normal));
    let blocker = block(&*failing);
    assert!(failing.try_submit(Box::new(|| panic!("full"))));
    let after_panic = submit_probe(&*failing);
    drop(blocker);

    assert_eq!(after_panic.recv_timeout(TIMEOUT), Err(std::sync::mpsc::RecvTimeoutError::Disconnected));
    assert!(!failing.try_submit(Box::new(|| {})));
    run_probe(&*healthy);
}

#[test]
fn spare_thread_runs_jobs_while_threads_are_refused() {
    let (pools, threads) = start_pools(LONG_IDLE_TIMEOUT);
    threads.is_refusing.store(true, Ordering::SeqCst);
    assert_eq!(run_probe(&*pools.add_worker("raft-log", Priority::Normal)), "worker-spare");
    check_order(&pools, 4);
    assert_eq!(pools.failure.wait().now_or_never(), None);
}

#[test]
fn refused_thread_is_requested_again_while_spare_thread_is_blocked() {
    let (pools, threads) = start_pools(LONG_IDLE_TIMEOUT);
    threads.is_refusing.store(true, Ordering::SeqCst);
    let _blocker = block(&*pools.add_worker("flush", Priority::Normal));
    let waiting = submit_probe(&*pools.add_worker("raft-log", Priority::Normal));
    assert!(waiting.recv_timeout(START_RETRY_INTERVAL).is_err());

    threads.is_refusing.store(false, Ordering::SeqCst);
    assert_eq!(waiting.recv_timeout(TIMEOUT).unwrap(), "raft-log");
}

#[test]
fn a_refused_dedicated_thread_starts_later() {
    let (pools, threads) = start_pools(LONG_IDLE_TIMEOUT);
    threads.is_refusing.store(true, Ordering::SeqCst);
    let (sender, receiver) = sync_channel(1);
    let run = move || drop(sender.send(thread::current().name().unwrap().to_owned()));
    pools.start_dedicated_thread("reactor-0", Box::new(run));
    // The spare thread runs a job only after the starter has failed.
    assert_eq!(run_probe(&*pools.add_worker("flush", Priority::Normal)), "worker-spare");

    threads.is_refusing.store(false, Ordering::SeqCst);
    assert_eq!(receiver.recv_timeout(TIMEOUT).unwrap(), "reactor-0");
}
