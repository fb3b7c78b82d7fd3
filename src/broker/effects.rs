//! Performs the actions that partitions request: ISR proposals, timers, flushes and truncations.
//!
//! A partition's flushes and truncations never overlap, because a flush during a truncation would mark the records
//! being removed as durable.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, interval, sleep_until};
use tracing::{error, warn};

use super::Broker;
use super::controller_client::isr_proposals::propose;
use super::storage::compaction::CompactionQueue;
use super::storage::maintenance;
use super::storage::maintenance::LogMaintenance;
use super::transactions::{IfUncertain, LocalTransaction};
use crate::base::executor::{Job, Worker};
use crate::base::ids::{LeaderEpoch, Offset};
use crate::base::limits::{CHECKPOINT_INTERVAL, FLUSH_STALL_WARNING, FLUSH_THREADS};
use crate::base::time::Millis;
use crate::partition::{Flusher, Partition, PartitionEffect, PartitionError};

/// Performs the actions that partitions request, for as long as the broker runs.
pub(super) async fn run(broker: Broker) {
    let executor = &broker.0.context.world.executor;
    let workers = (0..FLUSH_THREADS).map(|_| executor.worker("log-flush")).collect();
    let flushers = Arc::new(FlushWorkers { broker: broker.clone(), workers, running: Arc::default() });
    let worker = executor.worker("log-checkpoint");
    let mut runner = EffectRunner {
        maintenance: LogMaintenance::new(&broker),
        compactions: CompactionQueue::new(&broker),
        broker,
        flushers,
        worker,
        timers: BinaryHeap::new(),
        timer_sequence: 0,
        in_flight: FuturesUnordered::new(),
        round: None,
    };
    // At startup, the effects wait until all logs are open, instead of waking this task once per log. The broker is
    // fenced until then, so no client or leader depends on them.
    runner.broker.wait_until_caught_up().await;
    runner.broker.0.context.effects.set_flusher(Arc::<FlushWorkers>::downgrade(&runner.flushers));
    let mut checkpoints = interval(CHECKPOINT_INTERVAL);
    loop {
        let next_timer = runner.next_timer();
        let next_round = runner.next_round();
        tokio::select! {
            biased;
            Some(()) = runner.in_flight.next(), if !runner.in_flight.is_empty() => {}
            effects = runner.broker.0.context.effects.next() => runner.start(effects),
            () = sleep_until(next_timer) => runner.fire_timers(),
            _ = checkpoints.tick() => {
                runner.flushers.warn_if_stalled();
                runner.checkpoint();
            }
            mut outcome = wait_for_round(&mut runner.round), if runner.round.is_some() => {
                runner.round = None;
                outcome.dirty.iter().for_each(|(partition, ppm)| runner.compactions.enqueue(partition, *ppm));
                runner.flush_sequentially(std::mem::take(&mut outcome.unflushed));
                runner.end_hanging(std::mem::take(&mut outcome.old_transactions));
                runner.maintenance.finish_round(outcome);
            }
            obsolete = runner.compactions.next() => runner.maintenance.remove_later(obsolete),
            () = sleep_until(next_round), if runner.round.is_none() => {
                runner.round = Some(Box::pin(runner.maintenance.start_round(runner.broker.clone())));
            }
        }
    }
}

/// Waits for the running background check of log retention to finish. Waits forever if none is running.
async fn wait_for_round(
    round: &mut Option<BoxFuture<'static, maintenance::MaintenanceOutcome>>,
) -> maintenance::MaintenanceOutcome {
    match round {
        Some(round) => round.await,
        None => std::future::pending().await,
    }
}

struct EffectRunner {
    broker: Broker,
    flushers: Arc<FlushWorkers>,
    /// The worker that writes checkpoints and handles failed log directories.
    worker: Arc<dyn Worker>,
    maintenance: LogMaintenance,
    compactions: CompactionQueue,
    /// The background check of log retention that is running, if any.
    round: Option<BoxFuture<'static, maintenance::MaintenanceOutcome>>,
    timers: BinaryHeap<Reverse<(Millis, u64, TimerTarget)>>,
    /// A sequence number that orders timers with the same deadline.
    timer_sequence: u64,
    in_flight: FuturesUnordered<BoxFuture<'static, ()>>,
}

/// The partition that a timer belongs to. All values compare equal, so this field does not affect timer order.
struct TimerTarget(Arc<Partition>);

impl PartialEq for TimerTarget {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for TimerTarget {}

impl PartialOrd for TimerTarget {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for TimerTarget {
    fn cmp(&self, _: &Self) -> std::cmp::Ordering {
        std::cmp::Ordering::Equal
    }
}

/// The sleep time when no timer is set.
const IDLE_SLEEP: Duration = Duration::from_secs(3600);

impl EffectRunner {
    fn start(&mut self, effects: impl IntoIterator<Item = PartitionEffect>) {
        let mut proposals = Vec::new();
        for effect in effects {
            match effect {
                PartitionEffect::Propose(partition, proposal) => proposals.push((partition, proposal)),
                PartitionEffect::WakeAt(partition, at) => {
                    self.timer_sequence += 1;
                    self.timers.push(Reverse((at, self.timer_sequence, TimerTarget(partition))));
                }
                PartitionEffect::Flush(partition) => self.flush_sequentially(vec![partition]),
                PartitionEffect::DiskFailed(partition, cause) => {
                    let (broker, worker) = (self.broker.clone(), Arc::clone(&self.worker));
                    let job = move || broker.fail_log_dir(&partition.log_dir(), &cause);
                    self.in_flight.push(Box::pin(async move { worker.call(job).await }));
                }
                PartitionEffect::LogFailed(partition, cause) => {
                    let (broker, worker) = (self.broker.clone(), Arc::clone(&self.worker));
                    let job = move || broker.0.partitions.fail_partition(&partition, &cause);
                    self.in_flight.push(Box::pin(async move { worker.call(job).await }));
                }
                PartitionEffect::DiskFull(partition) => {
                    self.broker.0.context.full_log_dirs.mark_full(&partition.log_dir())
                }
                PartitionEffect::Maintenance(partition) => self.maintenance.schedule_now(&partition),
                PartitionEffect::Truncate(partition, to, epoch) => {
                    let worker = Arc::clone(self.flushers.worker(&partition));
                    let truncating = truncate(self.broker.clone(), partition, to, epoch, worker);
                    self.in_flight.push(Box::pin(truncating));
                }
                PartitionEffect::ResetLog(partition, at, epoch) => {
                    let worker = Arc::clone(self.flushers.worker(&partition));
                    let resetting = reset_log(self.broker.clone(), partition, at, epoch, worker);
                    self.in_flight.push(Box::pin(resetting));
                }
                PartitionEffect::Fault(partition, fault) => {
                    let (topic, index) = (&partition.name, partition.index);
                    error!(
                        event = "partition.invariant_violated",
                        topic = %topic,
                        partition = %index,
                        %fault,
                        "a replica detected an invariant violation"
                    );
                }
                PartitionEffect::Open(partition, after_ms) => self.broker.0.following.open(&partition, after_ms),
                PartitionEffect::RejectStream(stream) => self.broker.0.leading.reject_stream(stream),
            }
        }
        if !proposals.is_empty() {
            self.in_flight.push(Box::pin(propose(self.broker.clone(), proposals)));
        }
    }

    /// Flushes logs one at a time, so that a large number of idle logs cannot delay flushes that clients wait for.
    fn flush_sequentially(&mut self, partitions: Vec<Arc<Partition>>) {
        let flushers = Arc::clone(&self.flushers);
        self.in_flight.push(Box::pin(async move {
            for partition in partitions {
                flushers.worker(&partition).call(flushers.flush_job(&partition)).await;
            }
        }));
    }

    fn end_hanging(&mut self, transactions: Vec<LocalTransaction>) {
        if !transactions.is_empty() {
            let (broker, handle) = (self.broker.clone(), self.broker.clone());
            let task = Box::pin(async move { handle.end_hanging(transactions, IfUncertain::LeaveOpen).await });
            self.in_flight.push(Box::pin(async move { broker.run_on_reactor(task).await }));
        }
    }

    fn next_timer(&self) -> Instant {
        match self.timers.peek() {
            Some(Reverse((at, _, _))) => self.broker.0.context.to_instant(*at),
            None => Instant::now() + IDLE_SLEEP,
        }
    }

    fn next_round(&self) -> Instant {
        self.maintenance.next_deadline().unwrap_or_else(|| Instant::now() + IDLE_SLEEP)
    }

    fn fire_timers(&mut self) {
        let now = self.broker.0.context.now();
        while let Some(Reverse((at, _, _))) = self.timers.peek()
            && *at <= now
        {
            if let Some(Reverse((_, _, partition))) = self.timers.pop() {
                partition.0.tick();
            }
        }
    }

    fn checkpoint(&self) {
        let broker = self.broker.clone();
        let worker = Arc::clone(&self.worker);
        self.in_flight.push(Box::pin(async move {
            let job = move || {
                broker.write_checkpoints();
                broker.recheck_full_dirs();
            };
            worker.call(job).await;
        }));
    }
}

/// The workers for flushes and truncations. A partition always uses the same worker, so its jobs never overlap.
struct FlushWorkers {
    broker: Broker,
    workers: Vec<Arc<dyn Worker>>,
    running: Arc<RunningFlushes>,
}

/// The flushes in progress with their start times, oldest first.
#[derive(Default)]
struct RunningFlushes(Mutex<Vec<(Millis, Arc<Partition>)>>);

impl RunningFlushes {
    fn lock(&self) -> MutexGuard<'_, Vec<(Millis, Arc<Partition>)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl FlushWorkers {
    fn warn_if_stalled(&self) {
        let Some((started_at, partition)) = self.running.lock().first().cloned() else { return };
        let elapsed = self.broker.0.context.now().since(started_at);
        if elapsed >= FLUSH_STALL_WARNING {
            warn!(
                event = "log.flush_stalled",
                dir = %partition.log_dir().display(),
                seconds = elapsed.as_secs(),
                "a flush has not finished; if the disk has hung, kill this node so that its partitions get new leaders"
            );
        }
    }

    fn worker(&self, partition: &Partition) -> &Arc<dyn Worker> {
        let hash = partition.topic.0.0.iter().fold(partition.index.0 as usize, |sum, byte| sum + usize::from(*byte));
        &self.workers[hash % self.workers.len()]
    }

    fn flush_job(&self, partition: &Arc<Partition>) -> Job {
        let (broker, partition, running) = (self.broker.clone(), Arc::clone(partition), Arc::clone(&self.running));
        Box::new(move || {
            running.lock().push((broker.0.context.now(), Arc::clone(&partition)));
            flush(&broker, &partition);
            running.lock().retain(|(_, other)| !Arc::ptr_eq(other, &partition));
        })
    }
}

fn flush(broker: &Broker, partition: &Arc<Partition>) {
    match partition.flush(|error| broker.fail_log_dir(&partition.log_dir(), error)) {
        Ok(()) => {}
        Err(PartitionError::NoSpace) => partition.on_disk_full(),
        Err(_) if partition.is_removed() || *broker.0.stopping.borrow() => {} // the log was deleted or closed
        Err(error) => {
            let (topic, index) = (&partition.name, partition.index);
            error!(event = "log.flush_failed", topic = %topic, partition = %index, %error, "failed to flush a log");
        }
    }
}

impl Flusher for FlushWorkers {
    fn try_start(&self, partition: &Arc<Partition>) -> bool {
        self.worker(partition).try_submit(self.flush_job(partition))
    }
}

async fn truncate(broker: Broker, partition: Arc<Partition>, to: Offset, epoch: LeaderEpoch, worker: Arc<dyn Worker>) {
    let replica = Arc::clone(&partition);
    let job = move || {
        broker.check_free_space(&replica)?;
        save_if_from_before_recovery(&broker, &replica, to, epoch)?;
        let safe = replica.prepare_truncation(to)?;
        broker.0.log_dirs.lower_recovery_point(&replica, safe)?;
        replica.truncate(to, epoch)
    };
    if let Err(error) = worker.call(job).await {
        on_truncation_failed(&partition, &error);
    }
}

/// Backs up the records from offset `from` on before they are truncated, if the cluster metadata has been restored
/// since they were written. The restored metadata may have chosen a leader that lacks acknowledged records.
fn save_if_from_before_recovery(
    broker: &Broker,
    partition: &Partition,
    from: Offset,
    leader_epoch: LeaderEpoch,
) -> Result<(), PartitionError> {
    if broker.0.link.cluster().recovery.separates(partition.end_with_epoch().epoch, leader_epoch) {
        let path = broker.0.log_dirs.save_records(partition, from)?;
        warn!(
            event = "partition.records_saved",
            topic = %partition.name,
            partition = %partition.index,
            from_offset = %from,
            path = %path.display(),
            "backed up the records this follower is about to truncate, as they predate a cluster metadata recovery"
        );
    }
    Ok(())
}

/// On a full disk, a log is reset (emptied) only if it has at least this size, as the reset itself needs space.
const MIN_RESET_BYTES: u64 = 64 * 1024;

async fn reset_log(broker: Broker, partition: Arc<Partition>, at: Offset, epoch: LeaderEpoch, worker: Arc<dyn Worker>) {
    let replica = Arc::clone(&partition);
    let job = move || {
        // Reset a large log even on a full disk. The leader has deleted its records, and nothing else may free space.
        if replica.size() < MIN_RESET_BYTES {
            broker.check_free_space(&replica)?;
        }
        if at < replica.log_ends().end {
            save_if_from_before_recovery(&broker, &replica, Offset(0), epoch)?;
        }
        replica.reset_log(at, epoch, || Ok(broker.0.log_dirs.reset_log_start(&replica, at)?))
    };
    if let Err(error) = worker.call(job).await {
        on_truncation_failed(&partition, &error);
    }
}

/// Handles a failed truncation or log reset. The replica reconnects to its leader after a pause. If the log directory
/// is full, the replica waits for free space instead.
fn on_truncation_failed(partition: &Arc<Partition>, error: &PartitionError) {
    if partition.is_removed() {
        return;
    }
    match error {
        PartitionError::NoSpace => partition.on_disk_full(),
        error => {
            let (topic, index) = (&partition.name, partition.index);
            error!(
                event = "log.truncate_failed",
                topic = %topic,
                partition = %index,
                %error,
                "failed to truncate a log"
            );
        }
    }
    partition.on_truncation_failed();
}
