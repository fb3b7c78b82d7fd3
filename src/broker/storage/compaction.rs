//! Compacts the logs of one disk, one at a time and dirtiest first. The disks share `log.cleaner.dedupe.buffer.size`
//! and `log.cleaner.io.max.bytes.per.second` equally.
//!
//! Log maintenance (`maintenance.rs`) finds the dirty logs, and checks each again after a pass because one pass may not
//! be enough. A log whose compaction failed is not retried until it has changed.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::sleep;
use tracing::{debug, warn};

use super::log_dirs::DiskIndex;
use crate::base::error::HintedError;
use crate::base::executor::Worker;
use crate::base::ids::{PartitionIndex, TopicId};
use crate::broker::Broker;
use crate::config::key;
use crate::log::{Compaction, CompactionStep, DeletedFiles};
use crate::partition::Partition;

/// The queue of logs to compact, and the compaction pass in progress.
pub(crate) struct CompactionQueue {
    broker: Broker,
    disk: DiskIndex,
    worker: Arc<dyn Worker>,
    /// The queued logs, ordered by descending dirty ratio in parts per million.
    queued: BTreeMap<(Reverse<u32>, TopicId, PartitionIndex), Weak<Partition>>,
    current_pass: Option<BoxFuture<'static, Vec<(DeletedFiles, Duration)>>>,
}

impl CompactionQueue {
    pub(crate) fn new(broker: &Broker, disk: DiskIndex) -> Self {
        let worker =
            broker.world().executor.disk_worker("log-compaction", &broker.storage().log_dirs.dirs()[disk].path);
        Self { broker: broker.clone(), disk, worker, queued: BTreeMap::new(), current_pass: None }
    }

    /// Queues a log for compaction, replacing any earlier entry for it.
    pub(crate) fn enqueue(&mut self, partition: &Arc<Partition>, dirty_ppm: u32) {
        let topic = partition.topic;
        let index = partition.index;
        self.queued.retain(|(_, other, at), _| (*other, *at) != (topic, index));
        self.queued.insert((Reverse(dirty_ppm), topic, index), Arc::downgrade(partition));
    }

    /// Runs the next compaction pass. Returns the obsolete files, each with the delay before it may be deleted.
    pub(crate) async fn next(&mut self) -> Vec<(DeletedFiles, Duration)> {
        loop {
            if let Some(pass) = &mut self.current_pass {
                let obsolete = pass.await;
                self.current_pass = None;
                return obsolete;
            }
            match self.queued.pop_first() {
                Some((_, partition)) => {
                    let Some(partition) = partition.upgrade().filter(|it| self.broker.has_partition(it)) else {
                        continue;
                    };
                    self.current_pass =
                        Some(Box::pin(compact(self.broker.clone(), self.disk, partition, Arc::clone(&self.worker))));
                }
                None => std::future::pending().await,
            }
        }
    }
}

async fn compact(
    broker: Broker,
    disk: DiskIndex,
    partition: Arc<Partition>,
    worker: Arc<dyn Worker>,
) -> Vec<(DeletedFiles, Duration)> {
    let settings = broker.settings();
    let disks = broker.storage().log_dirs.dirs().len();
    let key_bytes = usize::try_from(settings.number(key!("log.cleaner.dedupe.buffer.size"))).unwrap_or(usize::MAX);
    let key_bytes = key_bytes / disks;
    let bytes_per_second = (settings.double(key!("log.cleaner.io.max.bytes.per.second")) / disks as f64).max(1.0);
    let mut obsolete = Vec::new();
    let topic = &partition.name;
    let index = partition.index;
    let started = {
        let broker = broker.clone();
        let partition = Arc::clone(&partition);
        let begin = move || {
            let Some(dirty_range) = partition.dirty_range()? else { return Ok(None) };
            // `begin_compaction` requires that the recovery point has been checkpointed.
            let written = broker.storage().log_dirs.checkpoint(disk, std::iter::once(&partition));
            let is_written = broker.storage().check_checkpoint(disk, written)
                && broker.storage().log_dirs.disk_of(&partition) == disk;
            if is_written { partition.begin_compaction(&dirty_range, key_bytes) } else { Ok(None) }
        };
        worker.call(begin).await
    };
    let mut pass = match started {
        Ok(Some(pass)) => pass,
        Ok(None) => return obsolete,
        Err(error) => {
            log_failure(&partition, &error);
            return obsolete;
        }
    };
    loop {
        let (next_pass, outcome) = {
            let partition = Arc::clone(&partition);
            worker.call(move || step(&partition, pass)).await
        };
        match outcome {
            Ok(StepOutcome::Progress { bytes, replaced }) => {
                obsolete.extend(replaced.map(|replaced| (replaced, partition.delete_delay())));
                sleep(Duration::from_secs_f64((bytes as f64 / bytes_per_second).min(MAX_PAUSE_SECONDS))).await;
            }
            Ok(StepOutcome::Finished) => {
                debug!(event = "log.compacted", topic = %topic, partition = %index, "finished a compaction pass");
                return obsolete;
            }
            Err(error) => {
                log_failure(&partition, &error);
                return obsolete;
            }
        }
        match next_pass {
            Some(next_pass) => pass = next_pass,
            None => return obsolete,
        }
    }
}

fn log_failure(partition: &Partition, error: &dyn Display) {
    let topic = &partition.name;
    let index = partition.index;
    if !partition.is_removed() {
        warn!(event = "log.compaction_failed", topic = %topic, partition = %index, %error, "log compaction failed");
    }
}

/// The longest pause that throttling may add after one compaction step.
const MAX_PAUSE_SECONDS: f64 = 60.0;

enum StepOutcome {
    Progress {
        bytes: u64,
        replaced: Option<DeletedFiles>,
    },
    /// The pass finished, or was aborted because the log changed. Log maintenance then checks the log again.
    Finished,
}

/// Runs one step of a compaction pass. Returns the pass, unless it has ended, and the outcome of the step.
fn step(partition: &Arc<Partition>, mut pass: Compaction) -> (Option<Compaction>, Result<StepOutcome, HintedError>) {
    let outcome = match partition.step_compaction(&mut pass) {
        Ok(CompactionStep::More { bytes }) => Ok(StepOutcome::Progress { bytes, replaced: None }),
        Ok(CompactionStep::Swap(cleaned)) => match partition.swap_segments(*cleaned) {
            Ok(None) => return (None, Ok(StepOutcome::Finished)),
            Ok(replaced) => Ok(StepOutcome::Progress { bytes: 0, replaced }),
            Err(error) => Err(error.to_string()),
        },
        Ok(CompactionStep::Done { cleaned_to }) => {
            partition.finish_compaction(&pass, cleaned_to);
            return (None, Ok(StepOutcome::Finished));
        }
        Err(error) => Err(error.to_string()),
    };
    match outcome {
        Ok(outcome) => (Some(pass), Ok(outcome)),
        Err(reason) => {
            partition.on_compaction_failed();
            let cleanup = pass.abort().map_err(|error| format!("{reason}; failed to abort the compaction: {error}"));
            (None, Err(HintedError::new(cleanup.err().unwrap_or(reason))))
        }
    }
}
