//! The background work of one disk: its directory queue, checkpoints, retention, compaction and watchdog.
//!
//! A disk on which a call exceeds `dohle.log.dir.stall.timeout.ms` is stalled until that call returns. The broker then
//! reports its replicas as impaired, which moves their leadership away. Nothing else changes: a stalled disk may only
//! be slow, so its replicas are not rebuilt, and they continue where they were once it responds.

use std::future::pending;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture, join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::time::{MissedTickBehavior, interval, sleep, sleep_until, timeout};
use tracing::{error, info};

use super::compaction::CompactionQueue;
use super::log_dirs::DiskIndex;
use super::low_space::purge_when_low;
use super::maintenance::{LogMaintenance, MaintenanceOutcome};
use crate::base::mutants::Mutant;
use crate::broker::Broker;
use crate::broker::coordinators::ChangedTopics;
use crate::config::key;
use crate::partition::Partition;

/// How often the offsets of open logs are written to a disk's checkpoint.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);
/// The least time between two checkpoints, even if a log's state has changed. Each one rewrites the whole file.
const MIN_CHECKPOINT_PAUSE: Duration = Duration::from_millis(200);
/// The longest time between two checks of a disk. A short deadline is checked more often.
const MAX_WATCHDOG_TICK: Duration = Duration::from_secs(1);
/// A deadline lasts at least this many ticks, which bounds how much later than the deadline a stall is noticed.
const MIN_TICKS_PER_DEADLINE: u32 = 4;

/// Runs the tasks of all disks, apart from their watchdogs, for as long as the broker runs.
pub(crate) async fn run(broker: Broker) {
    // The broker is fenced until its logs are loaded, so no client or leader depends on these tasks before that.
    broker.wait_until_caught_up().await;
    let disks = 0..broker.storage().log_dirs.dirs().len();
    let tasks = disks.flat_map(|disk| {
        [
            process_directory_queue(broker.clone(), disk).boxed(),
            remove_discarded(broker.clone(), disk).boxed(),
            write_checkpoints(broker.clone(), disk).boxed(),
            maintain_logs(broker.clone(), disk).boxed(),
            purge_when_low(broker.clone(), disk).boxed(),
        ]
    });
    join_all(tasks).await;
}

/// Runs the watchdogs of all disks, for as long as the broker runs. They must not share a thread with the tasks that
/// take partition locks, because a call that hangs may be holding one.
pub(crate) async fn watch_disks(broker: Broker) {
    broker.wait_until_caught_up().await;
    let disks = 0..broker.storage().log_dirs.dirs().len();
    join_all(disks.map(|disk| watch_disk(broker.clone(), disk).boxed())).await;
}

async fn process_directory_queue(broker: Broker, disk: DiskIndex) {
    let queue = broker.0.partitions.queue(disk);
    let workers = &broker.storage().disks[disk];
    loop {
        queue.wait_for_work().await;
        let (image, work) = {
            let applied = broker.0.applied.lock().await;
            (Arc::clone(&applied), broker.0.partitions.start_batch(disk, &applied))
        };
        let handle = broker.clone();
        let run_batch = move || {
            let fail_disk = |disk, cause: &str| handle.storage().fail_log_dir(disk, cause);
            handle.0.partitions.run_batch(disk, &image, work, fail_disk)
        };
        let batch = workers.directories.call(run_batch).await;
        if batch.has_discarded {
            workers.removal_requested.notify_one();
        }
        {
            let applied = broker.0.applied.lock().await;
            let partitions = Arc::clone(&broker.0.partitions);
            let image = Arc::clone(&applied);
            broker.0.openers[0].call(move || partitions.install(&image, batch)).await;
        }
        broker.publish(None, &ChangedTopics::default());
        queue.finish_batch();
    }
}

/// Deletes the files that batches have discarded, starting with those that the last run has left. One job covers all
/// batches before it, so the directory queue never waits for this slow work.
async fn remove_discarded(broker: Broker, disk: DiskIndex) {
    let workers = &broker.storage().disks[disk];
    loop {
        let log_dirs = Arc::clone(&broker.storage().log_dirs);
        workers.remover.call(move || log_dirs.remove_discarded(disk)).await;
        workers.removal_requested.notified().await;
    }
}

/// A request for a checkpoint that has everything which happened before the request.
pub(crate) struct PendingCheckpoint {
    broker: Broker,
    partition: Arc<Partition>,
    disk: DiskIndex,
    number: u64,
}

impl PendingCheckpoint {
    /// Waits until the checkpoint is on the disk. That never happens if the disk has failed.
    pub(crate) async fn written(mut self) {
        loop {
            let mut written = self.broker.storage().disks[self.disk].checkpoint_written.subscribe();
            let waited = timeout(CHECKPOINT_INTERVAL, written.wait_for(|written| *written >= self.number));
            let is_written = matches!(waited.await, Ok(Ok(_)));

            // A checkpoint leaves out a replica that has just moved to another disk. The old disk may even have failed.
            if self.broker.storage().log_dirs.disk_of(&self.partition) != self.disk {
                self = self.broker.request_checkpoint(&self.partition);
            } else if is_written {
                return;
            }
        }
    }
}

impl Broker {
    /// Brings the next checkpoint of a replica's disk forward. All requests until it begins share it.
    pub(crate) fn request_checkpoint(&self, partition: &Arc<Partition>) -> PendingCheckpoint {
        let disk = self.storage().log_dirs.disk_of(partition);
        let number = self.storage().disks[disk].checkpoints_begun.load(Ordering::SeqCst) + 1;
        self.storage().log_dirs.dirs()[disk].checkpoint_due.notify_one();
        PendingCheckpoint { broker: self.clone(), partition: Arc::clone(partition), disk, number }
    }
}

async fn write_checkpoints(broker: Broker, disk: DiskIndex) {
    let dir = &broker.storage().log_dirs.dirs()[disk];
    while dir.is_usable() {
        let handle = broker.clone();
        let job = move || {
            let storage = handle.storage();
            let number = storage.disks[disk].checkpoints_begun.fetch_add(1, Ordering::SeqCst) + 1;
            storage.log_dirs.note_metadata(&handle.image());
            if storage.check_checkpoint(disk, storage.log_dirs.checkpoint_all(disk)) {
                storage.disks[disk].checkpoint_written.send_replace(number);
            }
            storage.recheck_full_dir(disk);
        };
        broker.storage().disks[disk].checkpoint.call(job).await;
        broker.0.partitions.queue(disk).retry_delayed();
        sleep(MIN_CHECKPOINT_PAUSE).await;
        tokio::select! {
            biased;
            () = dir.checkpoint_due.notified() => {}
            () = sleep(CHECKPOINT_INTERVAL - MIN_CHECKPOINT_PAUSE) => {}
        }
    }
    pending().await
}

/// Runs retention and compaction, and flushes idle logs.
async fn maintain_logs(broker: Broker, disk: DiskIndex) {
    let mut maintenance = LogMaintenance::new(&broker, disk);
    let mut compactions = CompactionQueue::new(&broker, disk);
    let mut round: Option<BoxFuture<'static, MaintenanceOutcome>> = None;
    let mut follow_ups: FuturesUnordered<BoxFuture<'static, ()>> = FuturesUnordered::new();
    loop {
        let next_round = maintenance.next_deadline().filter(|_| round.is_none());
        tokio::select! {
            biased;
            Some(()) = follow_ups.next() => {}
            requested = broker.storage().disks[disk].next_maintenance() => {
                requested.iter().for_each(|partition| maintenance.schedule_now(partition));
            }
            Some(mut outcome) = OptionFuture::from(round.as_mut()) => {
                round = None;
                outcome.dirty.iter().for_each(|(partition, range)| compactions.enqueue(partition, range));
                follow_ups.extend(start_follow_ups(&broker, &mut outcome));
                maintenance.finish_round(outcome);
            }
            () = compactions.run() => {}
            Some(()) = OptionFuture::from(next_round.map(sleep_until)) => {
                round = Some(maintenance.start_round(broker.clone()).boxed());
            }
        }
    }
}

/// Returns the work that a round of maintenance has found for other workers.
fn start_follow_ups(broker: &Broker, outcome: &mut MaintenanceOutcome) -> Vec<BoxFuture<'static, ()>> {
    let mut tasks = Vec::new();
    let unflushed = std::mem::take(&mut outcome.unflushed);
    let handle = broker.clone();
    if !unflushed.is_empty() {
        // One flush at a time, so that a large number of idle logs cannot delay the flushes that clients wait for.
        tasks.push(Box::pin(async move {
            for partition in unflushed {
                handle.flush(partition).await;
            }
        }) as BoxFuture<'static, ()>);
    }
    let transactions = std::mem::take(&mut outcome.old_transactions);
    if !transactions.is_empty() {
        let broker = broker.clone();
        let handle = broker.clone();
        let task = Box::pin(async move { handle.transactions().check_old(transactions).await });
        tasks.push(Box::pin(async move { broker.run_on_reactor(task).await }));
    }
    tasks
}

/// Marks the disk as stalled while a call exceeds its deadline. Takes no partition lock and does no I/O itself.
async fn watch_disk(broker: Broker, disk: DiskIndex) {
    let log_dirs = &broker.storage().log_dirs;
    let dir = &broker.storage().log_dirs.dirs()[disk];
    let deadline = broker.settings().number(key!("dohle.log.dir.stall.timeout.ms"));
    let deadline = Duration::from_millis(deadline.unsigned_abs());
    let tick = MAX_WATCHDOG_TICK.min(deadline / MIN_TICKS_PER_DEADLINE);
    let mut ticks = interval(tick);
    // Time is counted in ticks, so that a process that was frozen does not blame its disks.
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let check_calls = || {
        let waited = tick * dir.gate.tick();
        let is_hung = waited >= deadline && !Mutant::StalledDiskIgnored.is_enabled();
        dir.has_hung_call.store(is_hung, Ordering::Relaxed);
        (waited, is_hung)
    };

    let mut running_probe: Option<BoxFuture<'static, ()>> = None;
    while dir.is_usable() {
        tokio::select! {
            biased;
            Some(()) = OptionFuture::from(running_probe.as_mut()) => running_probe = None,
            _ = ticks.tick() => {
                let (waited, is_hung) = check_calls();
                dir.is_slow.store(!waited.is_zero(), Ordering::Relaxed);
                let is_stalled = is_hung && dir.is_usable();
                if log_dirs.set_stalled(disk, is_stalled) {
                    log_stall(&dir.path, is_stalled, waited);
                    broker.0.partitions.bypass(disk);
                }
                log_dirs.limit_open_files();
                running_probe.get_or_insert_with(|| probe(broker.clone(), disk).boxed());
            }
        }
    }
    log_dirs.set_stalled(disk, false);

    // A failure does not end the calls that hang, and one of them may hold a lock that the whole broker waits for.
    loop {
        ticks.tick().await;
        check_calls();
    }
}

/// Measures the disk's free space, and checks that it is still mounted. This also finds a hung disk that is idle.
async fn probe(broker: Broker, disk: DiskIndex) {
    let call = broker.storage().log_dirs.dirs()[disk].gate.begin_call();
    let handle = broker.clone();
    let job = move || {
        let log_dirs = &handle.storage().log_dirs;
        let dir = &log_dirs.dirs()[disk];
        if let Some(space) = dir.measure_space() {
            dir.space_trend.lock().record(handle.now(), space.free);
        }
        let is_present = dir.check_present();
        drop(call);
        // Open files outlive an unmount, so the last directory keeps serving what it can.
        let has_other_dir = log_dirs.failed_count() + 1 < log_dirs.dirs().len();
        if let Err(cause) = is_present
            && has_other_dir
        {
            handle.storage().fail_log_dir(disk, &cause.to_string());
        }
    };
    broker.storage().disks[disk].probe.call(job).await;
}

fn log_stall(dir: &Path, is_stalled: bool, waited: Duration) {
    let dir = dir.display();
    if !is_stalled {
        return info!(event = "log_dir.responsive", %dir, "a stalled log directory responded again");
    }
    error!(
        event = "log_dir.stalled",
        %dir,
        seconds = waited.as_secs(),
        "a call to a log directory has not returned; moving leadership to other replicas until it does"
    );
}
