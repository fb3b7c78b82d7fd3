//! Compacts the logs of one disk, one step at a time. `compaction_schedule.rs` chooses the log for each step. The disks
//! share `log.cleaner.dedupe.buffer.size` and `log.cleaner.io.max.bytes.per.second` equally.
//!
//! Log maintenance (`maintenance.rs`) finds the dirty logs, and checks each again after a pass because one pass may not
//! be enough. A log whose compaction failed is not retried until it has changed.
//!
//! A pass covers only records below the recovery point in the disk's checkpoint, which lists all logs and is replaced
//! as a whole. One write serves all logs that are queued by then, so there is at most one for each round of
//! maintenance, however many logs that round has found.

use std::fmt::Display;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use super::compaction_schedule::{CompactionSchedule, Turn};
use super::log_dirs::DiskIndex;
use super::maintenance::remove_obsolete;
use crate::base::error::HintedError;
use crate::base::executor::Worker;
use crate::base::ids::{NodeId, Offset};
use crate::broker::Broker;
use crate::config::{ResolvedConfig, key};
use crate::log::{Compaction, CompactionStep, DirtyRange};
use crate::metadata::Image;
use crate::metadata::configs::ConfigScope;
use crate::partition::Partition;

/// A broker's settings for compaction. They can change at runtime, so each step and each round resolves them again.
#[derive(PartialEq, Debug)]
pub(super) struct CleanerSettings {
    key_bytes: usize,
    bytes_per_second: f64,
    pub backoff: Duration,
}

impl CleanerSettings {
    pub(super) fn resolve(image: &Image, me: NodeId, node: &ResolvedConfig) -> Self {
        let configs = image.configs();
        let key_bytes = configs.current::<i64>(me, node, key!("log.cleaner.dedupe.buffer.size"));
        let backoff_ms = configs.current::<i64>(me, node, key!("log.cleaner.backoff.ms"));
        Self {
            key_bytes: usize::try_from(key_bytes).unwrap_or(usize::MAX),
            bytes_per_second: configs.current::<f64>(me, node, key!("log.cleaner.io.max.bytes.per.second")),
            backoff: Duration::from_millis(backoff_ms.unsigned_abs()),
        }
    }
}

/// The compaction of one log, between two steps.
enum Job {
    /// `until` is the end of the range that was dirty when the log was queued.
    Queued {
        partition: Weak<Partition>,
        until: Offset,
    },
    Started {
        partition: Arc<Partition>,
        pass: Box<Compaction>,
    },
}

/// The queue of logs to compact, and the compaction passes in progress.
pub(crate) struct CompactionQueue {
    broker: Broker,
    disk: DiskIndex,
    worker: Arc<dyn Worker>,
    schedule: CompactionSchedule<Job>,
    current_step: Option<BoxFuture<'static, (Turn, Duration, Option<Job>)>>,
}

impl CompactionQueue {
    pub(crate) fn new(broker: &Broker, disk: DiskIndex) -> Self {
        let worker =
            broker.world().executor.disk_worker("log-compaction", &broker.storage().log_dirs.dirs()[disk].path);
        Self { broker: broker.clone(), disk, worker, schedule: CompactionSchedule::new(), current_step: None }
    }

    /// Queues a log for compaction, replacing any earlier entry for it.
    pub(crate) fn enqueue(&mut self, partition: &Arc<Partition>, range: &DirtyRange) {
        let owner = self.broker.image().owners().of(&ConfigScope::Topic(partition.topic));
        let log = (partition.topic, partition.index);
        let job = Job::Queued { partition: Arc::downgrade(partition), until: range.until };
        self.schedule.enqueue(owner, log, range.dirty_ppm(), job);
    }

    /// Runs the queued passes, and never returns. If the future is dropped, the next call continues its step.
    pub(crate) async fn run(&mut self) {
        loop {
            if let Some(current_step) = &mut self.current_step {
                let (turn, elapsed, rest) = current_step.await;
                self.current_step = None;
                self.schedule.end_step(turn, elapsed, rest);
            }
            let Some((turn, job)) = self.schedule.begin_step() else { return std::future::pending().await };
            let broker = self.broker.clone();
            let worker = Arc::clone(&self.worker);
            self.current_step = Some(Box::pin(take_turn(broker, self.disk, worker, turn, job)));
        }
    }
}

/// Runs one step of a job, and returns its duration and the rest of the job. The duration includes the throttling
/// pause, which delays the other passes too.
async fn take_turn(
    broker: Broker,
    disk: DiskIndex,
    worker: Arc<dyn Worker>,
    turn: Turn,
    job: Job,
) -> (Turn, Duration, Option<Job>) {
    let disks = broker.storage().log_dirs.dirs().len();
    let settings = CleanerSettings::resolve(&broker.image(), broker.node(), broker.settings());
    let key_bytes = turn.key_bytes(settings.key_bytes / disks);
    let bytes_per_second = (settings.bytes_per_second / disks as f64).max(1.0);

    let started_at = Instant::now();
    let rest = match job {
        Job::Queued { partition, until } => begin_pass(broker.clone(), disk, worker, partition, until, key_bytes).await,
        Job::Started { partition, pass } => continue_pass(worker, partition, pass, bytes_per_second).await,
    };
    (turn, started_at.elapsed(), rest)
}

async fn begin_pass(
    broker: Broker,
    disk: DiskIndex,
    worker: Arc<dyn Worker>,
    partition: Weak<Partition>,
    until: Offset,
    key_bytes: usize,
) -> Option<Job> {
    let partition = partition.upgrade().filter(|it| broker.has_partition(it))?;
    let started = {
        let partition = Arc::clone(&partition);
        let begin = move || {
            let log_dirs = &broker.storage().log_dirs;
            let Some(current) = partition.dirty_range()?.filter(|_| log_dirs.disk_of(&partition) == disk) else {
                return Ok(None);
            };

            partition.note_compaction();

            // The log may have grown or been truncated while it was queued. Newer records must not cause a write of the
            // checkpoint, or every pass over a busy log would need one.
            let written = log_dirs.checkpoint_through(disk, &partition, until.min(current.until));
            if !broker.storage().check_checkpoint(disk, written) {
                return Ok(None);
            }
            let Some(limit) = log_dirs.compaction_limit(disk, &partition) else { return Ok(None) };
            if limit.expiry > Offset(0) && !log_dirs.allow_missing_tombstones(&partition)? {
                return Ok(None);
            }
            let planned = DirtyRange { until: limit.until.min(current.until), ..current };
            partition.begin_compaction(&planned, limit.expiry, key_bytes)
        };
        worker.call(begin).await
    };
    match started {
        Ok(Some(pass)) => Some(Job::Started { partition, pass: Box::new(pass) }),
        Ok(None) => None,
        Err(error) => {
            log_failure(&partition, &error);
            None
        }
    }
}

async fn continue_pass(
    worker: Arc<dyn Worker>,
    partition: Arc<Partition>,
    pass: Box<Compaction>,
    bytes_per_second: f64,
) -> Option<Job> {
    let (next_pass, outcome) = {
        let partition = Arc::clone(&partition);
        worker.call(move || step(&partition, pass)).await
    };
    match outcome {
        Ok(StepOutcome::Progress { bytes }) => {
            sleep(Duration::from_secs_f64((bytes as f64 / bytes_per_second).min(MAX_PAUSE_SECONDS))).await;
        }
        Ok(StepOutcome::Finished) => {
            let topic = &partition.name;
            let index = partition.index;
            debug!(event = "log.compacted", topic = %topic, partition = %index, "finished a compaction pass");
        }
        Err(error) => log_failure(&partition, &error),
    }
    next_pass.map(|pass| Job::Started { partition, pass })
}

pub(super) fn log_failure(partition: &Partition, error: &dyn Display) {
    let topic = &partition.name;
    let index = partition.index;
    if !partition.is_out_of_use() {
        warn!(event = "log.compaction_failed", topic = %topic, partition = %index, %error, "log compaction failed");
    }
}

/// The longest pause that throttling may add after one compaction step.
const MAX_PAUSE_SECONDS: f64 = 60.0;

enum StepOutcome {
    Progress {
        bytes: u64,
    },
    /// The pass finished, or was aborted because the log changed. Log maintenance then checks the log again.
    Finished,
}

/// Runs one step of a compaction pass. Returns the pass, unless it has ended, and the outcome of the step.
fn step(
    partition: &Arc<Partition>,
    mut pass: Box<Compaction>,
) -> (Option<Box<Compaction>>, Result<StepOutcome, HintedError>) {
    let outcome = match partition.step_compaction(&mut pass) {
        Ok(CompactionStep::More { bytes }) => Ok(StepOutcome::Progress { bytes }),
        Ok(CompactionStep::Swap(cleaned)) => match partition.swap_segments(*cleaned) {
            Ok(None) => return (None, Ok(StepOutcome::Finished)),
            Ok(Some(replaced)) => {
                // The next step may need their space. A read in progress keeps its file open, and recovery needs only
                // the `.swap` segment, which was durable before these files were renamed (`swap.rs`).
                remove_obsolete(replaced);
                Ok(StepOutcome::Progress { bytes: 0 })
            }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::MetadataIndex;
    use crate::metadata::MetadataRecord;

    #[test]
    fn cleaner_settings_follow_the_dynamic_configuration() {
        let mut image = Image::default();
        for (scope, key, value) in [
            (ConfigScope::Cluster, "log.cleaner.dedupe.buffer.size", "2048"),
            (ConfigScope::Cluster, "log.cleaner.io.max.bytes.per.second", "1.5E3"),
            (ConfigScope::Cluster, "log.cleaner.backoff.ms", "7"),
        ] {
            image.apply(MetadataIndex(1), &MetadataRecord::ConfigSet { scope, key: key.into(), value: value.into() });
        }
        let expected =
            CleanerSettings { key_bytes: 2_048, bytes_per_second: 1_500.0, backoff: Duration::from_millis(7) };
        assert_eq!(CleanerSettings::resolve(&image, NodeId(1), &ResolvedConfig::default()), expected);
    }
}
