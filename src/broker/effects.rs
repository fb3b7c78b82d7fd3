//! Performs the actions that partitions request: ISR proposals, timers, flushes and truncations.
//!
//! Work that waits for a disk goes to the workers of that disk, so this task itself never waits for one.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{error, warn};

use super::Broker;
use super::controller_client::isr_proposals::propose;
use super::coordinators::ChangedTopics;
use super::tiering::TieringRunner;
use super::timers::Timers;
use crate::base::executor::Job;
use crate::base::ids::{LeaderEpoch, Offset};
use crate::partition::{Flusher, Partition, PartitionEffect, PartitionError};

/// Performs the actions that partitions request, for as long as the broker runs.
pub(super) async fn run(broker: Broker) {
    let mut runner =
        EffectRunner { broker, timers: Timers::new(), tiering: Arc::default(), in_flight: FuturesUnordered::new() };
    // At startup, the effects wait until all logs are open, instead of waking this task once per log. The broker is
    // fenced until then, so no client or leader depends on them.
    runner.broker.wait_until_caught_up().await;
    let flusher = Arc::new(runner.broker.clone());
    runner.broker.0.context.effects.set_flusher(Arc::<Broker>::downgrade(&flusher));
    loop {
        let next_timer = runner.next_timer();
        tokio::select! {
            biased;
            Some(()) = runner.in_flight.next(), if !runner.in_flight.is_empty() => {}
            effects = runner.broker.0.context.effects.next() => runner.start(effects),
            () = sleep_until(next_timer) => runner.fire_timers(),
        }
    }
}

struct EffectRunner {
    broker: Broker,
    timers: Timers<Partition>,
    tiering: Arc<TieringRunner>,
    in_flight: FuturesUnordered<BoxFuture<'static, ()>>,
}

/// The sleep time when no timer is set.
const IDLE_SLEEP: Duration = Duration::from_secs(3600);

impl EffectRunner {
    fn start(&mut self, effects: impl IntoIterator<Item = PartitionEffect>) {
        let mut proposals = Vec::new();
        for effect in effects {
            match effect {
                PartitionEffect::Propose(partition, proposal) => proposals.push((partition, proposal)),
                PartitionEffect::WakeAt(partition, at) => self.timers.set(&partition, at),
                PartitionEffect::Flush(partition) => {
                    let broker = self.broker.clone();
                    self.in_flight.push(Box::pin(async move { broker.flush(partition).await }));
                }
                PartitionEffect::DiskFailed(partition, cause) => self.handle_failure(partition, move |broker, it| {
                    broker.storage().fail_log_dir(broker.storage().log_dirs.disk_of(it), &cause.to_string());
                }),
                PartitionEffect::LogFailed(partition, cause) => {
                    self.handle_failure(partition, move |broker, it| broker.0.partitions.fail_partition(it, &cause));
                }
                PartitionEffect::Damaged(partition) => {
                    self.broker.storage().workers_of(&partition).request_maintenance(Arc::clone(&partition));
                    self.handle_failure(partition, |broker, it| broker.0.partitions.on_damaged(it));
                }
                PartitionEffect::DiskFull(partition) => {
                    self.broker.0.context.full_log_dirs.mark_full(&partition.log_dir())
                }
                PartitionEffect::Maintenance(partition) => {
                    self.broker.storage().workers_of(&partition).request_maintenance(Arc::clone(&partition));
                }
                PartitionEffect::Tier(partition, job) => {
                    self.in_flight.push(Box::pin(Arc::clone(&self.tiering).run(self.broker.clone(), partition, job)));
                }
                PartitionEffect::Truncate(partition, to, epoch) => {
                    self.in_flight.push(Box::pin(truncate(self.broker.clone(), partition, to, epoch)));
                }
                PartitionEffect::ResetLog(partition, at, epoch) => {
                    self.in_flight.push(Box::pin(reset_log(self.broker.clone(), partition, at, epoch)));
                }
                PartitionEffect::SaveExpiry(partition) => {
                    self.in_flight.push(Box::pin(save_expiry(self.broker.clone(), partition)));
                }
                PartitionEffect::Restart(partition) => {
                    self.in_flight.push(Box::pin(self.broker.clone().restart_replica(partition)));
                }
                PartitionEffect::Fault(partition, fault) => {
                    let topic = &partition.name;
                    let index = partition.index;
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

    /// Runs `handle` on the worker that handles the failures of the partition's disk.
    fn handle_failure(
        &self,
        partition: Arc<Partition>,
        handle: impl FnOnce(&Broker, &Arc<Partition>) + Send + 'static,
    ) {
        let broker = self.broker.clone();
        let worker = Arc::clone(&self.broker.storage().workers_of(&partition).failures);
        self.in_flight.push(Box::pin(async move { worker.call(move || handle(&broker, &partition)).await }));
    }

    fn next_timer(&self) -> Instant {
        match self.timers.next_deadline() {
            Some(at) => self.broker.0.context.to_instant(at),
            None => Instant::now() + IDLE_SLEEP,
        }
    }

    fn fire_timers(&mut self) {
        let now = self.broker.0.context.now();
        while let Some(partition) = self.timers.pop_due(now) {
            if let Some(next) = partition.tick() {
                self.timers.set(&partition, next);
            }
        }
    }
}

impl Broker {
    /// Flushes a partition's log on a worker of its disk.
    pub(super) async fn flush(&self, partition: Arc<Partition>) {
        self.run_on_flusher(&partition, self.flush_job(&partition)).await;
    }

    /// Runs `job` on the worker for a partition's flushes and truncations, in the turns of the topic's owner.
    pub(super) async fn run_on_flusher<T: Send + 'static>(
        &self,
        partition: &Partition,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let flusher = self.storage().workers_of(partition).flusher(partition);
        flusher.call(partition.owner(), job).await
    }

    fn flush_job(&self, partition: &Arc<Partition>) -> Job {
        let broker = self.clone();
        let partition = Arc::clone(partition);
        Box::new(move || flush(&broker, &partition))
    }
}

fn flush(broker: &Broker, partition: &Arc<Partition>) {
    let storage = broker.storage();
    match partition.flush(|error| storage.fail_log_dir(storage.log_dirs.disk_of(partition), &error.to_string())) {
        // After a lack of resources, the partition has already logged it and scheduled another flush.
        Ok(()) | Err(PartitionError::OutOfResources) => {}
        Err(PartitionError::NoSpace) => partition.on_disk_full(),
        Err(_) if partition.is_out_of_use() || *broker.0.stopping.borrow() => {}
        Err(error) => {
            let topic = &partition.name;
            let index = partition.index;
            error!(event = "log.flush_failed", topic = %topic, partition = %index, %error, "failed to flush a log");
        }
    }
}

impl Flusher for Broker {
    fn try_start(&self, partition: &Arc<Partition>) -> bool {
        let flusher = self.storage().workers_of(partition).flusher(partition);
        flusher.try_submit(partition.owner(), self.flush_job(partition))
    }
}

async fn truncate(broker: Broker, partition: Arc<Partition>, to: Offset, epoch: LeaderEpoch) {
    let replica = Arc::clone(&partition);
    let handle = broker.clone();
    let job = move || {
        broker.storage().check_free_space(&replica)?;
        replica.truncate(to, epoch, |safe| {
            // Save the records last, because every attempt that fails after this point leaves another copy.
            broker.storage().log_dirs.lower_recovery_point(&replica, safe)?;
            save_if_possibly_committed(&broker, &replica, to)
        })
    };
    if let Err(error) = handle.run_on_flusher(&partition, job).await {
        on_truncation_failed(&partition, &error);
    }
}

/// Backs up the records from offset `from` on before they are truncated, if they predate an election whose leader was
/// not known to have all committed records. They may then be the only copy of acknowledged records.
fn save_if_possibly_committed(broker: &Broker, partition: &Partition, from: Offset) -> Result<(), PartitionError> {
    let end = partition.end_with_epoch();
    if from < end.offset && partition.size() > 0 && partition.unclean_epoch() > Some(end.epoch) {
        save_records(broker, partition, from)?;
    }
    Ok(())
}

fn save_records(broker: &Broker, partition: &Partition, from: Offset) -> Result<(), PartitionError> {
    let path = broker.storage().log_dirs.save_records(partition, from)?;
    warn!(
        event = "partition.records_saved",
        topic = %partition.name,
        partition = %partition.index,
        from_offset = %from,
        path = %path.display(),
        "backed up the records that this replica is about to truncate, because they may have been committed"
    );
    Ok(())
}

/// The time between two attempts to change a manifest, while its disk is full or its log is being moved.
const MANIFEST_RETRY_PAUSE: Duration = Duration::from_secs(1);

async fn save_expiry(broker: Broker, partition: Arc<Partition>) {
    let mut has_warned = false;
    loop {
        let log_dirs = Arc::clone(&broker.storage().log_dirs);
        let replica = Arc::clone(&partition);
        match broker.run_on_flusher(&partition, move || log_dirs.allow_missing_tombstones(&replica)).await {
            Ok(true) => break,
            _ if partition.is_out_of_use() => return,
            Err(error) if !has_warned => {
                has_warned = true;
                warn!(
                    event = "log.manifest_failed",
                    topic = %partition.name,
                    partition = %partition.index,
                    %error,
                    "failed to change a log's manifest, so the replica cannot copy records until a retry succeeds"
                );
            }
            Ok(false) | Err(_) => {}
        }
        sleep(MANIFEST_RETRY_PAUSE).await;
    }
    broker.request_checkpoint(&partition).written().await;
    partition.on_expiry_saved();
}

/// On a full disk, a log is reset (emptied) only if it has at least this size, as the reset itself needs space.
const MIN_RESET_BYTES: u64 = 64 * 1024;

impl Broker {
    /// Empties a replica's log and restarts it at `at`, if that is still due in `epoch`. Blocks on disk I/O.
    pub(super) fn reset_log(
        &self,
        replica: &Arc<Partition>,
        at: Offset,
        epoch: LeaderEpoch,
    ) -> Result<(), PartitionError> {
        // Reset a large log even on a full disk. The leader has deleted its records, and nothing else may free space.
        if replica.size() < MIN_RESET_BYTES {
            self.storage().check_free_space(replica)?;
        }
        // Save the records before the reset begins. From then on, any checkpoint of this disk may give them up.
        // A reset beyond the log's end loses nothing only if those offsets are deleted, and not if they are remote.
        let remaining_from = replica.remote_log().map_or(at, |remote| remote.start.min(at));
        if replica.needs_reset(at, epoch) && remaining_from < replica.log_ends().end {
            if replica.has_diverged_from_store() {
                save_records(self, replica, Offset(0))?;
            } else if !replica.is_discarding_outdated_log() {
                save_if_possibly_committed(self, replica, Offset(0))?;
            }
        }
        replica.reset_log(at, epoch, || Ok(self.storage().log_dirs.reset_log_start(replica, at)?))
    }
}

async fn reset_log(broker: Broker, partition: Arc<Partition>, at: Offset, epoch: LeaderEpoch) {
    let replica = Arc::clone(&partition);
    let handle = broker.clone();
    let job = move || broker.reset_log(&replica, at, epoch);
    if let Err(error) = handle.run_on_flusher(&partition, job).await {
        on_truncation_failed(&partition, &error);
    }
    // A replica that was elected during the reset has only now become the leader, which its coordinator must learn.
    if partition.epoch_if_leader().is_some() {
        handle.publish(None, &ChangedTopics::default());
    }
}

/// Handles a failed truncation or log reset. The replica reconnects to its leader after a pause. If the log directory
/// is full, the replica waits for free space instead.
fn on_truncation_failed(partition: &Arc<Partition>, error: &PartitionError) {
    if partition.is_out_of_use() {
        return;
    }
    match error {
        PartitionError::NoSpace => partition.on_disk_full(),
        PartitionError::OutOfResources => partition.on_out_of_resources(),
        error => {
            let topic = &partition.name;
            let index = partition.index;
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
