//! Moves replicas between this broker's log directories (AlterReplicaLogDirs), one at a time, on a dedicated worker.
//!
//! Requests are kept in memory only, so a restart cancels the moves that have not finished. A later request for a
//! replica replaces an earlier one, and a request for the replica's current directory cancels its move.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tracing::{info, warn};

use super::directory_queue::PartitionKey;
use super::relocation_state::{LogMove, MoveError};
use crate::base::executor::Worker;
use crate::base::ids::PartitionIndex;
use crate::base::limits::{LOG_MOVE_ATTEMPTS, MAX_LOG_MOVE_STEP_BYTES};
use crate::broker::Broker;
use crate::log::{LogCopy, LogError};
use crate::partition::PartitionError;

/// The longest pause after a step. It limits how long a changed throttle goes unnoticed.
const MAX_PAUSE: Duration = Duration::from_secs(5);
const THROTTLE_KEY: &str = "replica.alter.log.dirs.io.max.bytes.per.second";

impl Broker {
    /// Queues the move of a replica to the log directory `target`. Blocks on disk I/O.
    pub fn move_replica(&self, topic: &str, index: PartitionIndex, target: &Path) -> Result<(), MoveError> {
        let image = self.image();
        self.0.log_dirs.check_target(target, 0)?;
        let topic = image.topics().named(topic).ok_or(MoveError::NoReplica)?.id;
        let partition = self.partition(topic, index).map_err(|error| match error {
            PartitionError::Storage(reason) => MoveError::Storage(reason),
            _ => MoveError::NoReplica,
        })?;
        let is_queued = |it: &LogMove| Arc::ptr_eq(&it.partition, &partition) && *it.target == *target;
        if self.0.log_moves.borrow().get(&(topic, index)).is_some_and(is_queued) {
            return Ok(());
        }
        if *partition.log_dir() != *target {
            self.0.log_dirs.check_target(target, partition.size())?;
        }
        // A cancellation is queued too. If the canceled move finishes at this moment, the replica moves back.
        let copied_offset = partition.log_ends().log_start;
        let request = LogMove { partition, target: target.into(), copied_bytes: 0, copied_offset };
        self.0.log_moves.send_modify(|moves| drop(moves.insert((topic, index), request)));
        Ok(())
    }

    /// Returns the moves that are running or waiting.
    pub(crate) fn log_moves(&self) -> Vec<LogMove> {
        let mut moves: Vec<_> = self.0.log_moves.borrow().values().cloned().collect();
        moves.retain(|it| it.partition.log_dir() != it.target && self.has_partition(&it.partition));
        moves
    }
}

/// Carries out the requested moves, for as long as the broker runs.
pub(crate) async fn run(broker: Broker) {
    let (mut requests, mut worker) = (broker.0.log_moves.subscribe(), None);
    loop {
        let first = requests.wait_for(|moves| !moves.is_empty()).await.map(|moves| moves.values().next().cloned());
        let Ok(Some(request)) = first else { return };
        let mover = Mover { broker: broker.clone(), request };
        let LogMove { partition, target, .. } = &mover.request;
        if partition.log_dir() != *target {
            let (topic, index, to) = (&*partition.name, partition.index, target.display());
            info!(event = "log_move.started", topic, partition = %index, %to, "moving a replica to another directory");
            let worker = worker.get_or_insert_with(|| broker.world().executor.worker("log-move"));
            match mover.run(&**worker).await {
                Ok(true) => info!(event = "log_move.completed", topic, partition = %index, %to, "moved a replica"),
                Ok(false) => info!(event = "log_move.canceled", topic, partition = %index, "canceled a move"),
                Err(error) => {
                    warn!(event = "log_move.failed", topic, partition = %index, %error, "failed to move a replica");
                }
            }
        }
        broker.0.log_moves.send_modify(|moves| {
            if moves.get(&mover.key()).is_some_and(|it| mover.is_for(it)) {
                moves.remove(&mover.key());
            }
        });
    }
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
        let is_current = self.broker.0.log_moves.borrow().get(&self.key()).is_some_and(|it| self.is_for(it));
        is_current && self.broker.has_partition(&self.request.partition)
    }

    /// Returns whether the replica was moved, or false if the move was canceled.
    async fn run(&self, worker: &dyn Worker) -> Result<bool, MoveError> {
        let mut copy = self.broker.0.log_dirs.start_copy(&self.request.partition, &self.request.target)?;
        let partition = Arc::clone(&self.request.partition);
        worker.call(move || partition.set_moving(true)).await;
        let mut failures = 0;
        let result = loop {
            if !self.is_wanted() {
                break Ok(false);
            }
            let rate = self.broker.image().configs().throttle_rate(self.broker.node(), THROTTLE_KEY);
            let (mover, max_bytes) = (self.clone(), rate.unwrap_or(u64::MAX).clamp(1, MAX_LOG_MOVE_STEP_BYTES));
            let step;
            (step, copy) = worker.call(move || (mover.step(&mut copy, max_bytes), copy)).await;
            match step {
                Ok(None) => break Ok(true),
                Ok(Some(bytes)) => {
                    if let Some(rate) = rate {
                        self.pause(Duration::from_secs_f64(bytes as f64 / rate.max(1) as f64).min(MAX_PAUSE)).await;
                    }
                }
                // Retention or a truncation may have removed a file during the step.
                Err(_) if failures + 1 < LOG_MOVE_ATTEMPTS && !copy.may_be_only_log() => failures += 1,
                Err(error) => break Err(error),
            }
        };
        let (mover, is_moved) = (self.clone(), matches!(result, Ok(true)));
        worker.call(move || mover.finish(copy, is_moved)).await;
        result
    }

    /// Waits for `duration`, or until the request is replaced.
    async fn pause(&self, duration: Duration) {
        let is_replaced = |moves: &BTreeMap<_, LogMove>| !moves.get(&self.key()).is_some_and(|it| self.is_for(it));
        drop(timeout(duration, self.broker.0.log_moves.subscribe().wait_for(is_replaced)).await);
    }

    /// Runs one step and publishes the progress. Returns the number of bytes copied, or `None` if the move is done.
    fn step(&self, copy: &mut LogCopy, max_bytes: u64) -> Result<Option<u64>, MoveError> {
        let copied = self.broker.0.log_dirs.copy_step(&self.request.partition, copy, (&self.request.target, max_bytes));
        self.broker.0.log_moves.send_if_modified(|moves| {
            if let Some(it) = moves.get_mut(&self.key()).filter(|it| self.is_for(it)) {
                (it.copied_bytes, it.copied_offset) = (copy.size(), copy.reached_offset().unwrap_or(it.copied_offset));
            }
            false
        });
        copied
    }

    fn finish(&self, copy: LogCopy, is_moved: bool) {
        let (LogMove { partition, target, .. }, broker) = (&self.request, &self.broker);
        partition.set_moving(false);
        if !is_moved {
            return broker.0.log_dirs.abandon_copy(partition, copy, target);
        }
        // The target may have failed, and its replicas gone offline, just before this replica arrived.
        if let Some(cause) = broker.0.log_dirs.failure_reason(partition) {
            let cause = LogError::Failed { dir: target.to_path_buf(), cause: Arc::clone(cause) };
            broker.0.partitions.fail_dir(target, &cause);
        }
        partition.on_space_freed();
    }
}
