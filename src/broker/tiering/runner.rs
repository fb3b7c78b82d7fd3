//! Gives the jobs of tiered partitions their turns, and reports their results.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tracing::{debug, info, warn};

use super::job::{JobContext, JobError};
use super::proposals::Proposals;
use super::transfers::Attempt;
use crate::base::cooldown::Cooldown;
use crate::base::error::HintedError;
use crate::base::fair_queue::FairQueue;
use crate::base::ledger::Owner;
use crate::base::sync::Mutex;
use crate::base::time::Millis;
use crate::broker::Broker;
use crate::controller::RemoteAction;
use crate::partition::{MetadataChange, Partition, TieringJob, TieringJobKind, TieringOutcome, Transfer};
use crate::remote::{RemoteError, SegmentList};

/// How many large uploads run at once. Each holds one data object in memory.
const LARGE_TRANSFERS: usize = 4;

/// How many other transfers run at once. Their time goes into round trips, and thousands of partitions may each need
/// one in every `dohle.remote.roll.ms`. They have their own queue, so that retention waits for no large upload.
const SMALL_TRANSFERS: usize = 32;
const MAX_SMALL_UPLOAD_BYTES: u64 = 1 << 20;

/// How long a transfer keeps its turn after it has found the store unavailable. This limits the requests to a store
/// that is down, however many partitions wait for it.
const OUTAGE_PAUSE: Duration = Duration::from_secs(1);

/// The pause between two warnings, because an outage fails the jobs of all partitions.
const WARNING_PAUSE: Duration = Duration::from_secs(10);

pub(in crate::broker) struct TieringRunner {
    large_transfers: FairQueue<Owner>,
    small_transfers: FairQueue<Owner>,
    proposals: Proposals,
    warnings: Mutex<Cooldown<Millis>>,
}

impl Default for TieringRunner {
    fn default() -> Self {
        Self {
            large_transfers: FairQueue::new(LARGE_TRANSFERS),
            small_transfers: FairQueue::new(SMALL_TRANSFERS),
            proposals: Proposals::default(),
            warnings: Mutex::default(),
        }
    }
}

impl TieringRunner {
    /// Runs a job, and passes its outcome to the partition.
    pub async fn run(self: Arc<Self>, broker: Broker, partition: Arc<Partition>, job: TieringJob) {
        let context = JobContext { broker, partition, job };
        let result = match job.kind {
            TieringJobKind::Change(change) => Box::pin(self.change(&context, change)).await.map(|()| None),
            TieringJobKind::Transfer(transfer) => Box::pin(self.transfer(&context, transfer)).await,
        };
        let outcome = match result {
            Ok(list) => TieringOutcome::Done(list),
            Err(JobError::Outdated) => TieringOutcome::Outdated,
            Err(JobError::Store(error)) => self.report_failure(&context, error.into()),
            Err(JobError::Other(error)) => self.report_failure(&context, error),
        };
        context.partition.finish_tiering_job(job, outcome);
    }

    async fn change(&self, context: &JobContext, change: MetadataChange) -> Result<(), JobError> {
        let previous = context.job.version;
        let new_version = || context.current_image().map(|image| context.new_id(&image));
        let action = match change {
            MetadataChange::AdvanceStart(start) => RemoteAction::AdvanceStart(start),
            MetadataChange::DropList(start) => {
                RemoteAction::Commit { previous, version: new_version()?, start, segments: None }
            }
            MetadataChange::Remove => RemoteAction::Remove { previous, version: new_version()? },
        };
        self.proposals.propose(context, action).await?;

        if change == MetadataChange::Remove {
            info!(
                event = "remote.log_removed",
                topic = %context.partition.name,
                partition = %context.partition.index,
                "gave up a partition's remote records, because tiering was switched off"
            );
        }
        Ok(())
    }

    /// Returns the current segment list after the transfer.
    async fn transfer(&self, context: &JobContext, transfer: Transfer) -> Result<Option<Arc<SegmentList>>, JobError> {
        let access = context.broker.0.context.remote().ok_or(JobError::Outdated)?;
        let is_large = matches!(transfer, Transfer::Upload { bytes } if bytes > MAX_SMALL_UPLOAD_BYTES);
        let queue = if is_large { &self.large_transfers } else { &self.small_transfers };
        let turn = queue.wait_for_turn(&context.partition.owner()).await;

        // The steps are boxed, so that a job which waits for its turn needs little memory.
        let attempt = Attempt::begin(context, access)?;
        let written = match transfer {
            Transfer::LoadList => return pause_after_outage(Box::pin(attempt.load_list()).await).await,
            Transfer::Upload { .. } => Box::pin(attempt.upload()).await,
            Transfer::ShortenList => Box::pin(attempt.shorten_list()).await,
        };
        let written = pause_after_outage(written).await?;
        drop(turn);

        // Thousands of jobs may wait for the controller at once, so only the bounded cache keeps their lists.
        let commit = written.commit;
        let list = Arc::downgrade(&written.list);
        access.remember_list(context.key(), written.list);
        Box::pin(self.proposals.propose(context, commit)).await?;
        debug!(
            event = "remote.list_committed",
            topic = %context.partition.name,
            partition = %context.partition.index,
            ?commit,
            "committed a partition's new segment list"
        );
        Ok(list.upgrade())
    }

    fn report_failure(&self, context: &JobContext, error: HintedError) -> TieringOutcome {
        let is_due = self.warnings.lock().try_start(context.broker.now(), WARNING_PAUSE);
        if is_due {
            warn!(
                event = "remote.job_failed",
                topic = %context.partition.name,
                partition = %context.partition.index,
                job = ?context.job.kind,
                %error,
                "failed to upload records or to change a remote log; the leader keeps its records, and tries again"
            );
        }
        TieringOutcome::Failed(error)
    }
}

async fn pause_after_outage<T>(result: Result<T, JobError>) -> Result<T, JobError> {
    if matches!(result, Err(JobError::Store(RemoteError::Unavailable(_)))) {
        sleep(OUTAGE_PAUSE).await;
    }
    result
}
