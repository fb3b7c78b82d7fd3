//! The state that the leader of a tiered partition keeps between two runs of its planner, and its jobs for the broker.

use std::sync::Arc;
use std::time::Duration;

use super::plan::{ListExcerpt, MetadataChange, Obstacle, Transfer};
use crate::base::clock::WallMillis;
use crate::base::error::HintedError;
use crate::base::ids::{LeaderEpoch, Offset};
use crate::base::time::Millis;
use crate::metadata::remote::UploadId;
use crate::remote::SegmentList;

/// The pause after a first failure. It doubles with each further one.
const MIN_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// Work that the broker does for a leader. It must pass the result to `Partition::finish_tiering_job`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TieringJob {
    pub leader_epoch: LeaderEpoch,
    /// The version of the remote log for which the job was planned.
    pub version: Option<UploadId>,
    pub kind: TieringJobKind,
}

/// A leader runs at most one job of each kind, so the start can move while an upload is slow or the store is down.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TieringJobKind {
    Change(MetadataChange),
    Transfer(Transfer),
}

pub(crate) enum TieringOutcome {
    /// The job is done. It may have loaded or written the current segment list.
    Done(Option<Arc<SegmentList>>),
    /// The partition or the metadata has changed, so the job no longer applies. Nothing is wrong.
    Outdated,
    Failed(HintedError),
}

/// How far a leader's uploads are behind.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct TieringStatus {
    /// An estimate of the size of the records after the remote end, including those in the active segment.
    pub pending_bytes: u64,
    pub pending_records: u64,
    /// Since when a closed segment has been waiting for its upload. `None` if none waits, or copying is disabled.
    pub pending_since: Option<WallMillis>,
    pub blocked_by: Option<String>,
}

/// The state of one leadership. It is discarded with it, because the next leader may give the offsets to other records.
#[derive(Default)]
pub(in crate::partition) struct TieringState {
    /// The highest start that a client, a mirror or retention has requested. It is also kept while the partition is not
    /// tiered, so that a deletion takes effect even if tiering is switched on or off in the middle of it.
    pub requested_start: Offset,
    /// Whether the next append must request maintenance, because no timer will roll the segment that it begins.
    pub awaits_append: bool,
    /// `None` unless the partition is tiered.
    pub progress: Option<Box<Progress>>,
}

#[derive(Default)]
pub(in crate::partition) struct Progress {
    pub changes: JobSlot,
    pub transfers: JobSlot,
    /// A segment list for the next run of the planner, which releases it.
    pub list: Option<Arc<SegmentList>>,
    pub excerpt: Option<ListExcerpt>,
    /// Whether a retention check has begun, and waits for the segment list.
    pub is_checking: bool,
    /// The time from which a retention check may find something to do.
    pub check_at: Option<WallMillis>,
    /// When the planner must run again for any other reason.
    pub wake_at: Option<Millis>,
    /// The base offset of the active segment, and since when it has had a record to upload.
    pub unrolled: Option<(Offset, WallMillis)>,
    pub backlog: Option<Backlog>,
    pub obstacle: Option<Obstacle>,
}

/// Closed segments that wait for their uploads.
#[derive(Clone, Copy)]
pub(in crate::partition) struct Backlog {
    /// The end of the segments that were closed at `since`.
    pub end: Offset,
    pub since: WallMillis,
}

/// Admits one job at a time, and pauses after one that has achieved nothing.
#[derive(Default)]
pub(in crate::partition) struct JobSlot {
    is_running: bool,
    failures: u32,
    retry_at: Millis,
    /// Why the last job failed, if it did.
    pub error: Option<HintedError>,
}

impl JobSlot {
    /// Takes the slot for a job that is wanted, if it is free. Returns whether the job may start.
    pub fn try_start(&mut self, now: Millis) -> bool {
        let is_free = !self.is_running && now >= self.retry_at;
        self.is_running |= is_free;
        is_free
    }

    pub fn is_running(&self) -> bool {
        self.is_running
    }

    /// Returns when to repeat `try_start`. A job that is running plans again when it ends.
    pub fn retry_at(&self) -> Option<Millis> {
        (!self.is_running).then_some(self.retry_at)
    }

    pub fn finish(&mut self, outcome: &TieringOutcome, now: Millis) {
        let error = match outcome {
            TieringOutcome::Done(_) => {
                *self = Self::default();
                return;
            }
            TieringOutcome::Outdated => None,
            TieringOutcome::Failed(error) => Some(error.clone()),
        };
        let backoff = MIN_BACKOFF.saturating_mul(2_u32.saturating_pow(self.failures)).min(MAX_BACKOFF);
        *self = Self { is_running: false, failures: self.failures.saturating_add(1), retry_at: now + backoff, error };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_runs_one_job_and_backs_off_until_one_succeeds() {
        let mut slot = JobSlot::default();
        let mut now = Millis(1_000);
        let mut pauses = Vec::new();
        for _ in 0..40 {
            assert!(slot.try_start(now), "the pause should be over");
            assert!(!slot.try_start(now.plus(3_600_000)) && slot.retry_at().is_none(), "a job is running");
            slot.finish(&TieringOutcome::Failed("the store is down".into()), now);
            let retry_at = slot.retry_at().unwrap();
            assert!(!slot.try_start(Millis(retry_at.0 - 1)), "the pause is not over");
            pauses.push(retry_at.ms_since(now));
            now = retry_at;
        }
        assert_eq!(pauses[..3], [250, 500, 1_000]);
        assert_eq!(pauses.last(), Some(&30_000));
        assert!(slot.error.is_some());

        assert!(slot.try_start(now));
        slot.finish(&TieringOutcome::Done(None), now);
        assert!(slot.error.is_none() && slot.try_start(now), "a success should end the back-off");
        slot.finish(&TieringOutcome::Outdated, now);
        assert_eq!((slot.retry_at(), slot.error.is_some()), (Some(now.plus(250)), false));
    }
}
