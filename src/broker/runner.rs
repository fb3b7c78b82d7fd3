//! Runs the effects of partitions (`PartitionEffect`): proposals to the controller, timers, flushes, truncations.
//!
//! Invariant: a partition's flushes and truncations run one after another, since a flush in the middle of a truncation
//! would vouch for what is being cut.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, interval, sleep_until};
use tracing::{error, warn};

use super::Broker;
use super::compaction::Compactions;
use super::proposals::propose;
use super::upkeep::{self, Upkeep};
use crate::base::executor::Worker;
use crate::base::ids::{LeaderEpoch, Offset};
use crate::base::limits::{CHECKPOINT_MS, FLUSHERS};
use crate::base::time::Millis;
use crate::log::LogError;
use crate::partition::PartitionError;
use crate::partition::{Partition, PartitionEffect};

/// Runs effects for ever.
pub(super) async fn run(broker: Broker) {
    let executor = &broker.0.context.world.executor;
    let flushers = (0..FLUSHERS).map(|_| executor.worker("log-flush")).collect();
    let worker = executor.worker("log-checkpoint");
    let mut runner = Runner {
        upkeep: Upkeep::new(&broker),
        compactions: Compactions::new(&broker),
        broker,
        flushers,
        worker,
        timers: BinaryHeap::new(),
        numbers: 0,
        under_way: FuturesUnordered::new(),
        round: None,
    };
    let mut checkpoints = interval(Duration::from_millis(CHECKPOINT_MS));
    loop {
        let next_timer = runner.next_timer();
        let next_round = runner.next_round();
        tokio::select! {
            biased;
            Some(()) = runner.under_way.next(), if !runner.under_way.is_empty() => {}
            effects = runner.broker.0.context.effects.next() => runner.start(effects),
            () = sleep_until(next_timer) => runner.fire_timers(),
            _ = checkpoints.tick() => runner.checkpoint(),
            outcome = upkeep_round(&mut runner.round), if runner.round.is_some() => {
                runner.round = None;
                outcome.dirty.iter().for_each(|(partition, dirt)| runner.compactions.ask(partition, *dirt));
                runner.flush_in_turn(&outcome.unflushed);
                runner.upkeep.finish(outcome);
            }
            retired = runner.compactions.next() => runner.upkeep.remove_later(retired),
            () = sleep_until(next_round), if runner.round.is_none() => {
                runner.round = Some(Box::pin(runner.upkeep.round(runner.broker.clone())));
            }
        }
    }
}

/// The end of the round that is under way.
async fn upkeep_round(round: &mut Option<BoxFuture<'static, upkeep::Outcome>>) -> upkeep::Outcome {
    match round {
        Some(round) => round.await,
        None => std::future::pending().await,
    }
}

struct Runner {
    broker: Broker,
    /// A partition's flushes and truncations run on one of them, one after another.
    flushers: Vec<Arc<dyn Worker>>,
    /// Checkpoints, and log dirs that fail.
    worker: Arc<dyn Worker>,
    upkeep: Upkeep,
    compactions: Compactions,
    /// The upkeep round that is under way; at most one at a time.
    round: Option<BoxFuture<'static, upkeep::Outcome>>,
    timers: BinaryHeap<Reverse<(Millis, u64, ByIdentity)>>,
    /// Tells timers of one moment apart.
    numbers: u64,
    under_way: FuturesUnordered<BoxFuture<'static, ()>>,
}

/// A partition in the heap of timers, where only the time and number before it are compared.
struct ByIdentity(Arc<Partition>);

impl PartialEq for ByIdentity {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for ByIdentity {}

impl PartialOrd for ByIdentity {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for ByIdentity {
    fn cmp(&self, _: &Self) -> std::cmp::Ordering {
        std::cmp::Ordering::Equal
    }
}

/// When there is no timer: late enough to cost nothing.
const NO_TIMER: Duration = Duration::from_secs(3600);

impl Runner {
    fn start(&mut self, effects: impl IntoIterator<Item = PartitionEffect>) {
        let mut proposals = Vec::new();
        for effect in effects {
            match effect {
                PartitionEffect::Propose(partition, proposal) => proposals.push((partition, proposal)),
                PartitionEffect::WakeAt(partition, at) => {
                    self.numbers += 1;
                    self.timers.push(Reverse((at, self.numbers, ByIdentity(partition))));
                }
                PartitionEffect::Flush(partition) => {
                    let flushing = flush(self.broker.clone(), Arc::clone(self.flusher(&partition)), partition);
                    self.under_way.push(Box::pin(flushing));
                }
                PartitionEffect::DiskFailed(partition, cause) => {
                    let (broker, worker) = (self.broker.clone(), Arc::clone(&self.worker));
                    let give_up = move || broker.give_up_log_dir(partition.log_dir(), &cause);
                    self.under_way.push(Box::pin(async move { worker.call(give_up).await }));
                }
                PartitionEffect::LogFailed(partition, cause) => {
                    let (broker, worker) = (self.broker.clone(), Arc::clone(&self.worker));
                    let give_up = move || broker.0.partitions.give_up(&partition, &cause);
                    self.under_way.push(Box::pin(async move { worker.call(give_up).await }));
                }
                PartitionEffect::DiskFull(partition) => {
                    self.broker.0.context.full_log_dirs.on_full(partition.log_dir())
                }
                PartitionEffect::Upkeep(partition) => self.upkeep.ask(&partition),
                PartitionEffect::Truncate(partition, to, epoch) => {
                    let worker = Arc::clone(self.flusher(&partition));
                    let truncating = truncate(self.broker.clone(), partition, to, epoch, worker);
                    self.under_way.push(Box::pin(truncating));
                }
                PartitionEffect::StartOver(partition, at, epoch) => {
                    let worker = Arc::clone(self.flusher(&partition));
                    let restarting = start_over(self.broker.clone(), partition, at, epoch, worker);
                    self.under_way.push(Box::pin(restarting));
                }
                PartitionEffect::Fault(partition, fault) => {
                    let (topic, index) = (&partition.name, partition.index);
                    error!(event = "partition.fault", topic = %topic, partition = %index, %fault, "a replica stopped");
                }
                PartitionEffect::Open(partition, after_ms) => self.broker.0.following.open(&partition, after_ms),
                PartitionEffect::Acknowledge(partition, ack) => self.broker.0.following.acknowledge(&partition, &ack),
                PartitionEffect::RefuseStream(stream) => self.broker.0.leading.refuse(stream),
            }
        }
        if !proposals.is_empty() {
            self.under_way.push(Box::pin(propose(self.broker.clone(), proposals)));
        }
    }

    fn flusher(&self, partition: &Partition) -> &Arc<dyn Worker> {
        let number = partition.topic.0.0.iter().fold(partition.index.0 as usize, |sum, byte| sum + usize::from(*byte));
        &self.flushers[number % self.flushers.len()]
    }

    /// Flushes logs one after another: there may be very many, and others, that somebody waits for, are to find the
    /// flushers free.
    fn flush_in_turn(&mut self, idle: &[Arc<Partition>]) {
        let with_flusher = |partition: &Arc<Partition>| (Arc::clone(self.flusher(partition)), Arc::clone(partition));
        let idle: Vec<_> = idle.iter().map(with_flusher).collect();
        let broker = self.broker.clone();
        self.under_way.push(Box::pin(async move {
            for (flusher, partition) in idle {
                flush(broker.clone(), flusher, partition).await;
            }
        }));
    }

    fn next_timer(&self) -> Instant {
        match self.timers.peek() {
            Some(Reverse((at, _, _))) => self.broker.0.context.instant_of(*at),
            None => Instant::now() + NO_TIMER,
        }
    }

    fn next_round(&self) -> Instant {
        self.upkeep.next().unwrap_or_else(|| Instant::now() + NO_TIMER)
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
        self.under_way.push(Box::pin(async move {
            let job = move || {
                broker.write_checkpoints();
                broker.look_for_room();
            };
            worker.call(job).await;
        }));
    }
}

async fn flush(broker: Broker, worker: Arc<dyn Worker>, partition: Arc<Partition>) {
    let flushed = Arc::clone(&partition);
    let job = move || {
        let flush = flushed.begin_flush()?;
        match flush.run() {
            Ok(()) => {}
            Err(error @ LogError::TooManyFiles { .. }) => return Err(error.into()),
            Err(error) => {
                broker.give_up_log_dir(flushed.log_dir(), &error);
                return Err(PartitionError::Storage(error.to_string()));
            }
        }
        flushed.flushed(&flush);
        Ok(())
    };
    match worker.call(job).await {
        Ok(()) => {}
        Err(PartitionError::NoSpace) => partition.on_no_room(),
        Err(_) if partition.is_removed() => {}
        Err(error) => {
            let (topic, index) = (&partition.name, partition.index);
            error!(event = "log.flush_failed", topic = %topic, partition = %index, %error, "it takes no more records");
        }
    }
}

async fn truncate(broker: Broker, partition: Arc<Partition>, to: Offset, epoch: LeaderEpoch, worker: Arc<dyn Worker>) {
    let cut = Arc::clone(&partition);
    let job = move || {
        broker.check_room(&cut)?;
        save_if_from_before_recovery(&broker, &cut, to, epoch)?;
        let safe = cut.prepare_truncation(to)?;
        broker.0.log_dirs.lower_recovery_point(&cut, safe)?;
        cut.truncate(to, epoch)
    };
    if let Err(error) = worker.call(job).await {
        not_cut(&partition, &error);
    }
}

/// Copies the records from offset `from` on, if they were written before the metadata was recovered. The new leader may
/// have been elected without this replica, so they may be acknowledged records that exist nowhere else.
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
            "saved records that the leader lacks after a recovery, before truncating them"
        );
    }
    Ok(())
}

/// A log of this size frees more than it takes to begin an empty one.
const START_OVER_BYTES: u64 = 64 * 1024;

async fn start_over(
    broker: Broker,
    partition: Arc<Partition>,
    at: Offset,
    epoch: LeaderEpoch,
    worker: Arc<dyn Worker>,
) {
    let emptied = Arc::clone(&partition);
    let job = move || {
        // On a full disk this may be the only way to get room: its leader has deleted all that it has.
        if emptied.size() < START_OVER_BYTES {
            broker.check_room(&emptied)?;
        }
        if at < emptied.log_ends().end {
            save_if_from_before_recovery(&broker, &emptied, Offset(0), epoch)?;
        }
        emptied.start_over(at, epoch, || Ok(broker.0.log_dirs.forget_before(&emptied, at)?))
    };
    if let Err(error) = worker.call(job).await {
        not_cut(&partition, &error);
    }
}

/// A log could not be truncated or emptied as its leader demands: the replica asks its leader again after a pause; if
/// its log dir is full, when there is room.
fn not_cut(partition: &Arc<Partition>, error: &PartitionError) {
    if partition.is_removed() {
        return;
    }
    match error {
        PartitionError::NoSpace => partition.on_no_room(),
        error => {
            let (topic, index) = (&partition.name, partition.index);
            error!(event = "log.truncate_failed", topic = %topic, partition = %index, %error, "it is asked again");
        }
    }
    partition.on_not_cut();
}
