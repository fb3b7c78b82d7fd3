//! The local side of a mirrored partition's task, which uses the log, records progress and shows its state.
//!
//! Every call that takes a partition's lock runs on a worker of that partition's disk. A disk that hangs therefore
//! blocks neither the mirror's thread nor the partitions on other disks. Those calls have no deadline, because a retry
//! could only queue behind them. The partition's task is cancelled when its leadership moves away from such a disk.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::reporter::Reporter;
use crate::base::cooldown::Cooldown;
use crate::base::error::HintedError;
use crate::base::executor::Worker;
use crate::base::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId};
use crate::base::sync::Mutex;
use crate::broker::{Broker, SubmitError};
use crate::controller::ProgressReport;
use crate::metadata::mirrors::{MirrorId, MirrorPhase, MirrorProgress};
use crate::partition::{MirrorPosition, Partition, PartitionError};

/// How long a task waits for a commit or for the controller, before it shows an error and starts again.
const WAIT_TIMEOUT: Duration = Duration::from_secs(15);

const MIN_BACKOFF: Duration = Duration::from_millis(20);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// A failure is logged only once it has lasted this long, because every change of a leader causes short ones.
const MIN_LOGGED_FAILURE: Duration = Duration::from_secs(2);
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The length at which an error is cut. It can contain text from the source, and each partition keeps a copy.
const MAX_ERROR_CHARS: usize = 400;

/// The memory of the responses that wait to be written to one disk, above which its partitions are not fetched.
const MAX_UNWRITTEN_BYTES: usize = 64 * 1024 * 1024;

/// A copy that has all of the source's records has no lag, unless the source has not confirmed that for this long. It
/// is a few times as long as a long poll.
const MAX_CONFIRMATION_AGE: Duration = Duration::from_secs(1);

/// The time in which a new leader is expected to reach the source and to catch up, so that a failover raises no alarm.
const FIRST_CONFIRMATION_TIME: Duration = Duration::from_secs(5);

pub(super) type CommitWaiter = oneshot::Receiver<Result<(), PartitionError>>;

/// The state that all mirrored partitions of this broker share.
pub(super) struct Context {
    pub broker: Broker,
    pub reporter: Reporter,
    disks: Mutex<BTreeMap<Arc<Path>, Arc<DiskQueue>>>,
    pub totals: Mutex<BTreeMap<MirrorId, Arc<MirrorTotals>>>,
    pub statuses: Mutex<BTreeMap<(TopicId, PartitionIndex), SharedStatus>>,
}

/// The state that the partitions of one mirror share.
#[derive(Default)]
pub(super) struct MirrorTotals {
    pub copied_bytes: AtomicU64,
    failure_log: Mutex<Cooldown<Instant>>,
}

pub(super) type SharedStatus = Arc<Mutex<CopyStatus>>;

/// The displayed state of a partition. It lasts while this broker leads, so the lag keeps growing during a pause.
#[derive(Clone)]
pub(super) struct CopyStatus {
    pub source_end: Option<Offset>,
    pub leading_since: Instant,
    /// When this leader last saw that the copy was complete.
    pub complete_at: Option<Instant>,
    pub error: Option<String>,
}

impl CopyStatus {
    /// Returns the time since the copy was last complete. `saved_age` is the age of the `complete_at` in the metadata,
    /// which is saved rarely. Using it may overstate what a forced promotion loses, but a new leader has nothing else.
    pub fn lag(&self, high_watermark: Offset, saved_age: Duration, now: Instant) -> Duration {
        let has_all = self.source_end.is_some_and(|end| end <= high_watermark);
        let led_for = now - self.leading_since;
        match self.complete_at.map(|complete_at| now - complete_at) {
            Some(age) if has_all && age < MAX_CONFIRMATION_AGE => Duration::ZERO,
            Some(age) => age,
            None if led_for < FIRST_CONFIRMATION_TIME => led_for,
            None => led_for.max(saved_age),
        }
    }
}

/// The worker that writes copied records to one disk.
pub(super) struct DiskQueue {
    worker: Arc<dyn Worker>,
    /// The worker that reads the positions of logs for a status, which must not wait behind the writes.
    pub status_worker: Arc<dyn Worker>,
    unwritten_bytes: AtomicUsize,
}

/// The memory of a response, which is charged to a disk until this is dropped.
pub(super) struct Unwritten(Arc<DiskQueue>, usize);

impl DiskQueue {
    pub fn new(worker: Arc<dyn Worker>, status_worker: Arc<dyn Worker>) -> Self {
        Self { worker, status_worker, unwritten_bytes: AtomicUsize::new(0) }
    }

    pub fn is_full(&self) -> bool {
        self.unwritten_bytes.load(Ordering::Relaxed) >= MAX_UNWRITTEN_BYTES
    }

    /// Returns whether even the responses to requests that were sent before the disk was full must be dropped.
    pub fn is_overfull(&self) -> bool {
        self.unwritten_bytes.load(Ordering::Relaxed) >= 3 * MAX_UNWRITTEN_BYTES
    }

    pub fn charge(self: &Arc<Self>, bytes: usize) -> Unwritten {
        self.unwritten_bytes.fetch_add(bytes, Ordering::Relaxed);
        Unwritten(Arc::clone(self), bytes)
    }
}

impl Unwritten {
    pub fn is_charged_to(&self, disk: &Arc<DiskQueue>) -> bool {
        Arc::ptr_eq(&self.0, disk)
    }
}

impl Drop for Unwritten {
    fn drop(&mut self) {
        self.0.unwritten_bytes.fetch_sub(self.1, Ordering::Relaxed);
    }
}

impl Context {
    pub fn new(broker: Broker) -> Self {
        let reporter = Reporter::default();
        Self { broker, reporter, disks: Mutex::default(), totals: Mutex::default(), statuses: Mutex::default() }
    }

    pub fn disk_of(&self, partition: &Partition) -> Arc<DiskQueue> {
        let dir = partition.log_dir();
        let mut disks = self.disks.lock();
        let worker = |name: &'static str| self.broker.world().executor.disk_worker(name, &dir);
        let create = || Arc::new(DiskQueue::new(worker("mirror-write"), worker("mirror-status")));
        Arc::clone(disks.entry(Arc::clone(&dir)).or_insert_with(create))
    }

    /// Runs `job` on the worker of the partition's disk. A job whose caller has been cancelled does not start.
    pub async fn run_on_disk<T: Send + 'static>(
        &self,
        topic: TopicId,
        index: PartitionIndex,
        job: impl FnOnce(&Arc<Partition>) -> Result<T, PartitionError> + Send + 'static,
    ) -> Result<T, PartitionError> {
        let partition = self.broker.partition(topic, index)?;
        let disk = self.disk_of(&partition);
        disk.worker.compute(move || job(&partition)).await
    }
}

/// A mirrored partition in one leader epoch and one phase. Its task is replaced when either changes.
pub(super) struct LedPartition {
    pub context: Arc<Context>,
    pub topic: TopicId,
    pub name: Arc<str>,
    pub index: PartitionIndex,
    pub leader_epoch: LeaderEpoch,
    pub phase: MirrorPhase,
    pub mirror_name: Arc<str>,
    pub totals: Arc<MirrorTotals>,
    pub status: SharedStatus,
    /// When the current run of failures began.
    pub failing_since: Option<Instant>,
}

impl LedPartition {
    pub async fn run_on_disk<T: Send + 'static>(
        &self,
        job: impl FnOnce(&Arc<Partition>) -> Result<T, PartitionError> + Send + 'static,
    ) -> Result<T, HintedError> {
        self.context.run_on_disk(self.topic, self.index, job).await.map_err(local_error)
    }

    /// Waits until the whole log is committed, and returns its position.
    pub async fn committed_position(&self) -> Result<MirrorPosition, HintedError> {
        let epoch = self.leader_epoch;
        loop {
            let read = move |partition: &Arc<Partition>| -> Result<_, PartitionError> {
                let position = partition.mirror_position()?;
                let is_committed = position.high_watermark >= position.end;
                let waiter = if is_committed { None } else { partition.commit_waiter(epoch, position.end.plus(-1)) };
                Ok((position, waiter))
            };
            let (position, waiter) = self.run_on_disk(read).await?;
            if position.leader_epoch != epoch {
                return Err("the partition's leader epoch has changed".into());
            }
            match waiter {
                Some(waiter) => wait_for_commit(waiter).await?,
                None => return Ok(position),
            }
        }
    }

    /// Returns the progress that this broker's metadata has.
    pub fn progress(&self) -> Result<MirrorProgress, HintedError> {
        let image = self.context.broker.image();
        let link = image.mirrors().topic(self.topic).filter(|link| link.phase == self.phase);
        Ok(link.ok_or("the topic's phase has changed")?.progress(self.index))
    }

    /// Reports `progress` to the controller. The caller need not wait for the result.
    pub fn report(&self, progress: MirrorProgress) -> oneshot::Receiver<Result<(), SubmitError>> {
        let Self { topic, index, leader_epoch, phase, .. } = *self;
        self.context.reporter.send(ProgressReport { topic, index, leader_epoch, phase, progress })
    }

    /// Reports `wanted`, and returns the new progress once this broker's metadata has it.
    pub async fn record(&self, wanted: MirrorProgress) -> Result<MirrorProgress, HintedError> {
        let result = timeout(WAIT_TIMEOUT, self.report(wanted)).await;
        let recorded = self.progress()?;
        if includes(&recorded, &wanted) {
            return Ok(recorded);
        }
        let error = match result {
            Ok(Ok(Err(error))) => HintedError::new(error.to_string()),
            _ => HintedError::new("the controller has not accepted it"),
        };
        Err(error.with_context("failed to record the progress of the copy"))
    }

    pub fn clear_error(&mut self) {
        if self.failing_since.take().is_some() {
            self.status.lock().error = None;
        }
    }

    /// Shows an error, and waits before the next attempt for about as long as the attempts have been failing.
    pub async fn back_off(&mut self, error: HintedError) {
        let now = Instant::now();
        let failing_for = now - *self.failing_since.get_or_insert(now);
        let error = shorten(&error);
        if failing_for >= MIN_LOGGED_FAILURE && self.totals.failure_log.lock().try_start(now, FAILURE_LOG_INTERVAL) {
            warn!(
                event = "mirror.copy_failed",
                mirror = %self.mirror_name,
                topic = %self.name,
                partition = %self.index,
                %error,
                "failed to copy or to promote a mirrored partition, and will try again; others may have failed too"
            );
        }
        self.status.lock().error = Some(error);
        sleep(failing_for.clamp(MIN_BACKOFF, MAX_BACKOFF)).await;
    }
}

/// Returns whether the metadata has all that a report wanted. It may have more, from a report that arrived late.
fn includes(recorded: &MirrorProgress, wanted: &MirrorProgress) -> bool {
    recorded.source_epoch >= wanted.source_epoch
        && recorded.skipped_to >= wanted.skipped_to
        && recorded.complete_at >= wanted.complete_at
        && (recorded.stop.is_some() || wanted.stop.is_none())
        && recorded.final_end >= wanted.final_end
        && (recorded.is_promoted || !wanted.is_promoted)
}

pub(super) async fn wait_for_commit(waiter: CommitWaiter) -> Result<(), HintedError> {
    match timeout(WAIT_TIMEOUT, waiter).await {
        Ok(Ok(result)) => result.map_err(local_error),
        _ => Err("the in-sync replicas in this cluster have not acknowledged the log".into()),
    }
}

pub(super) fn local_error(error: PartitionError) -> HintedError {
    HintedError::new(error.to_string()).with_context("failed to use the log in this cluster")
}

/// Returns an error's message, without its hints, for a partition's status.
pub(super) fn shorten(error: &HintedError) -> String {
    error.message.chars().take(MAX_ERROR_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_leader_that_cannot_reach_the_source_reports_the_saved_lag() {
        let start = Instant::now();
        let lag = |status: &CopyStatus, seconds: u64| {
            status.lag(Offset(10), Duration::from_secs(600), start + Duration::from_secs(seconds)).as_secs()
        };
        let mut status = CopyStatus { source_end: None, leading_since: start, complete_at: None, error: None };
        assert_eq!([1, 10, 700].map(|seconds| lag(&status, seconds)), [1, 600, 700]);

        status.source_end = Some(Offset(10));
        status.complete_at = Some(start + Duration::from_secs(10));
        assert_eq!([10, 30].map(|seconds| lag(&status, seconds)), [0, 20]);
    }
}
