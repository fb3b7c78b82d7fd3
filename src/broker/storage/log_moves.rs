//! Moves replicas between this broker's log directories (AlterReplicaLogDirs), one at a time.
//!
//! A move that waits for a stalled disk does not count, so that the moves between other disks continue.
//!
//! Requests are kept in memory only, so a restart cancels the moves that have not finished. A later request for a
//! replica replaces an earlier one, and a request for the replica's current directory cancels its move.
//!
//! A move is a bulk copy, so it obeys the throttle of running reassignments, as well as its own and Kafka's setting.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::timeout;
use tracing::{info, warn};

use super::Storage;
use super::copies::PartitionKey;
use super::log_dirs::Relocation;
use super::relocation_state::{LogMove, MoveError};
use crate::base::ids::PartitionIndex;
use crate::broker::Broker;
use crate::log::copy::MAX_LOG_MOVE_STEP_BYTES;
use crate::metadata::Image;

/// A move is abandoned after this many of its steps have failed.
const LOG_MOVE_ATTEMPTS: u32 = 5;

/// The longest pause after a step. It limits how long a changed throttle goes unnoticed.
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// Kafka's setting for the rate of moves. It is read before each step, so a change applies to a running move.
const THROTTLE_KEY: &str = "replica.alter.log.dirs.io.max.bytes.per.second";

impl Storage {
    /// Queues the move of a replica to the log directory `target`. If that move is already queued, a `throttle`
    /// replaces its earlier one.
    pub(crate) fn move_replica(
        &self,
        image: &Image,
        topic: &str,
        index: PartitionIndex,
        target: &Path,
        throttle: Option<NonZeroU64>,
    ) -> Result<(), MoveError> {
        let disk = self.log_dirs.check_target(target, 0)?;
        let topic = image.topics().named(topic).ok_or(MoveError::NoReplica)?.id;
        let partition =
            self.partitions.get(topic, index).ok_or_else(|| match self.partitions.offline_reason(topic, index) {
                Some(reason) => MoveError::Storage(reason.to_string()),
                None => MoveError::NoReplica,
            })?;
        let is_queued = |it: &LogMove| Arc::ptr_eq(&it.partition, &partition) && *it.target == *target;
        let was_queued = self.moves.send_if_modified(|moves| {
            let Some(queued) = moves.get_mut(&(topic, index)).filter(|it| is_queued(it)) else { return false };
            queued.throttle = throttle.or(queued.throttle);
            true
        });
        if was_queued {
            return Ok(());
        }
        if *partition.log_dir() != *target {
            self.log_dirs.check_not_cordoned(disk)?;
            self.log_dirs.check_target(target, partition.size())?;
        }
        // A cancellation is queued too. If the cancelled move finishes at this moment, the replica moves back.
        let copied_offset = partition.log_ends().log_start;
        let request = LogMove { partition, target: target.into(), throttle, copied_bytes: 0, copied_offset };
        self.moves.send_modify(|moves| drop(moves.insert((topic, index), request)));
        Ok(())
    }

    /// Returns the moves that are running or waiting.
    pub(crate) fn log_moves(&self) -> Vec<LogMove> {
        let mut moves: Vec<_> = self.moves.borrow().values().cloned().collect();
        moves.retain(|it| it.partition.log_dir() != it.target && self.partitions.contains(&it.partition));
        moves
    }
}

/// Carries out the requested moves, for as long as the broker runs.
pub(crate) async fn run(broker: Broker) {
    let mut requests = broker.storage().moves.subscribe();
    let mut stalled = broker.storage().log_dirs.watch_stalled();
    let mut running: BTreeMap<PartitionKey, LogMove> = BTreeMap::new();
    let mut tasks = FuturesUnordered::new();
    loop {
        let next = {
            let stalled = stalled.borrow_and_update().clone();
            let can_progress =
                |it: &LogMove| !stalled.contains(&*it.target) && !stalled.contains(&*it.partition.log_dir());
            let requests = requests.borrow_and_update();
            let mut waiting = requests.iter().filter(|(key, it)| !running.contains_key(key) && can_progress(it));
            let next = waiting.next().map(|(key, request)| (*key, request.clone()));
            next.filter(|_| !running.values().any(can_progress))
        };
        if let Some((key, request)) = next {
            running.insert(key, request.clone());
            tasks.push(Mover { broker: broker.clone(), request }.run_and_report());
        }
        tokio::select! {
            biased;
            Some(key) = tasks.next() => drop(running.remove(&key)),
            _ = requests.changed() => {}
            _ = stalled.changed() => {}
        }
    }
}

/// Returns the lowest of the rates that apply to a move.
///
/// A full disk keeps its replicas out of the ISR, so the throttle of reassignments does not delay a move that makes
/// room on it. The other two rates were chosen for moves between disks, and always apply.
fn choose_rate(
    setting: Option<u64>,
    own: Option<NonZeroU64>,
    running: Option<u64>,
    is_source_full: bool,
) -> Option<u64> {
    let running = running.filter(|_| !is_source_full);
    [setting, own.map(u64::from), running].into_iter().flatten().min()
}

/// The outcome of one step of a move, with the number of bytes that it has copied.
enum Step {
    Copied(u64),
    Finished(u64),
}

/// Carries out one move.
#[derive(Clone)]
struct Mover {
    broker: Broker,
    request: LogMove,
}

impl Mover {
    fn key(&self) -> PartitionKey {
        (self.request.partition.topic, self.request.partition.index)
    }

    fn is_for(&self, request: &LogMove) -> bool {
        Arc::ptr_eq(&request.partition, &self.request.partition) && request.target == self.request.target
    }

    /// Returns false if the request was replaced, or if the replica was removed or has gone offline.
    fn is_wanted(&self) -> bool {
        let is_current = self.broker.storage().moves.borrow().get(&self.key()).is_some_and(|it| self.is_for(it));
        is_current && self.broker.has_partition(&self.request.partition)
    }

    /// Carries out the request, removes it, and returns its key.
    async fn run_and_report(self) -> PartitionKey {
        let LogMove { partition, target, .. } = &self.request;
        if partition.log_dir() != *target {
            let topic = &*partition.name;
            let index = partition.index;
            let to = target.display();
            info!(event = "log_move.started", topic, partition = %index, %to, "moving a replica to another directory");
            match self.run().await {
                Ok(true) => info!(event = "log_move.completed", topic, partition = %index, %to, "moved a replica"),
                Ok(false) => info!(event = "log_move.cancelled", topic, partition = %index, "cancelled a move"),
                Err(error) => {
                    warn!(event = "log_move.failed", topic, partition = %index, %error, "failed to move a replica");
                }
            }
        }
        self.broker.storage().moves.send_modify(|moves| {
            if moves.get(&self.key()).is_some_and(|it| self.is_for(it)) {
                moves.remove(&self.key());
            }
        });
        self.key()
    }

    /// Returns whether the replica was moved, or false if the move was cancelled.
    async fn run(&self) -> Result<bool, MoveError> {
        let LogMove { partition, target, .. } = self.request.clone();
        let log_dirs = Arc::clone(&self.broker.storage().log_dirs);
        // An earlier move may have left a copy under the log's name on the target, which must be deleted first.
        self.broker.0.partitions.queue(log_dirs.check_target(&target, 0)?).wait_until_idle().await;
        let worker = self.broker.world().executor.disk_worker("log-move", &target);
        let mut relocation = worker.call(move || log_dirs.start_move(&partition, &target)).await?;
        let mut failures = 0;
        let mut last_step_bytes = 0;
        let result = loop {
            if !self.is_wanted() {
                break Ok(false);
            }
            let rate = self.current_rate();
            let mover = self.clone();
            let max_bytes = rate.unwrap_or(u64::MAX).clamp(1, MAX_LOG_MOVE_STEP_BYTES);
            let step;
            (step, relocation) = worker.call(move || (mover.step(&mut relocation, max_bytes), relocation)).await;
            match step {
                Ok(Step::Finished(bytes)) => {
                    last_step_bytes = bytes;
                    break Ok(true);
                }
                Ok(Step::Copied(bytes)) => self.pause_after(bytes, rate).await,
                // Retention or a truncation may have removed a file during the step.
                Err(_) if failures + 1 < LOG_MOVE_ATTEMPTS => failures += 1,
                Err(error) => break Err(error),
            }
        };
        let mover = self.clone();
        worker.call(move || mover.finish(relocation)).await;

        // The next move waits for this pause. Replicas that take only one step would otherwise escape the throttle.
        self.pause_after(last_step_bytes, self.current_rate()).await;
        result
    }

    /// Returns the limit on this move in bytes per second, or `None` if it has none.
    fn current_rate(&self) -> Option<u64> {
        let context = &self.broker.0.context;
        let setting = self.broker.image().configs().throttle_rate(self.broker.node(), THROTTLE_KEY);
        let own = self.broker.storage().moves.borrow().get(&self.key()).and_then(|it| it.throttle);
        let is_source_full = context.full_log_dirs.is_full(&self.request.partition.log_dir());
        choose_rate(setting, own, context.copy_throttle.running_rate(), is_source_full)
    }

    /// Waits for as long as `bytes` take at `rate`, or until the request is replaced.
    async fn pause_after(&self, bytes: u64, rate: Option<u64>) {
        let Some(rate) = rate.filter(|_| bytes > 0) else { return };
        let duration = Duration::from_secs_f64(bytes as f64 / rate.max(1) as f64).min(MAX_PAUSE);
        let is_replaced = |moves: &BTreeMap<_, LogMove>| !moves.get(&self.key()).is_some_and(|it| self.is_for(it));
        drop(timeout(duration, self.broker.storage().moves.subscribe().wait_for(is_replaced)).await);
    }

    /// Runs one step and publishes the progress.
    fn step(&self, relocation: &mut Relocation, max_bytes: u64) -> Result<Step, MoveError> {
        let remaining = self.request.partition.size().saturating_sub(relocation.copy.size());
        let copied = self.broker.storage().log_dirs.move_step(relocation, max_bytes);
        let copy = &relocation.copy;
        self.broker.storage().moves.send_if_modified(|moves| {
            if let Some(it) = moves.get_mut(&self.key()).filter(|it| self.is_for(it)) {
                (it.copied_bytes, it.copied_offset) = (copy.size(), copy.reached_offset().unwrap_or(it.copied_offset));
            }
            false
        });
        Ok(copied?.map_or(Step::Finished(remaining), Step::Copied))
    }

    fn finish(&self, relocation: Relocation) {
        let partition = &self.request.partition;
        let broker = &self.broker;
        let storage = broker.storage();
        let disk = storage.log_dirs.disk_of(partition);
        storage.log_dirs.finish_move(relocation, |error| storage.fail_log_dir(disk, &error.to_string()));
        // The target may have failed, and its replicas gone offline, just before this replica arrived.
        if let Some(cause) = storage.log_dirs.failure_reason(partition) {
            broker.0.partitions.fail_dir(disk, cause);
        }
        broker.0.partitions.revisit(self.key());
        partition.on_space_freed();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_rate_applies_but_reassignments_do_not_slow_a_move_off_a_full_disk() {
        let own = NonZeroU64::new(20);
        assert_eq!(choose_rate(None, None, None, false), None);
        assert_eq!(choose_rate(Some(5), own, Some(10), false), Some(5));
        assert_eq!(choose_rate(Some(30), own, Some(10), false), Some(10));
        assert_eq!(choose_rate(Some(30), own, Some(10), true), Some(20));
    }
}
