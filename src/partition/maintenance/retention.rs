//! Periodic log maintenance (retention, producer expiry and releasing idle resources) and DeleteRecords.
//!
//! Only the leader advances the log start offset. Followers receive it with the high watermark and delete the same
//! records.
//!
//! Maintenance runs on a worker for many reasons, but enforces retention only at multiples of
//! `log.retention.check.interval.ms` after broker start, like Kafka's periodic task. A partition skips the checks at
//! which it has nothing to delete.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::base::clock::WallMillis;
use crate::base::ids::Offset;
use crate::base::limits::{MAX_MAINTENANCE_INTERVAL_MS, PARTITION_IDLE};
use crate::base::time::Millis;
use crate::log::DeletedFiles;
use crate::partition::effects::PartitionEffect;
use crate::partition::post_unlock::PostUnlock;
use crate::partition::state::DeleteWaiter;
use crate::partition::state::{Partition, PartitionInner, Role};
use crate::partition::{BrokerContext, Moment, PartitionError};

/// The result of DeleteRecords on the leader.
pub struct DeleteResult {
    pub log_start: Offset,
    /// A receiver that completes when all live replicas have deleted the records, or `None` if they already have.
    pub replicated: Option<oneshot::Receiver<Result<(), PartitionError>>>,
}

impl Partition {
    /// Deletes the records before `offset`, or before the high watermark if `offset` is `None` (DeleteRecords).
    pub fn delete_before(self: &Arc<Self>, offset: Option<Offset>) -> Result<DeleteResult, PartitionError> {
        self.with_state(|state, after| {
            let committed = state.role.as_leader(state.leader_hint)?.high_watermark();
            let before = offset.unwrap_or(committed);
            if before > committed {
                return Err(PartitionError::OffsetOutOfRange);
            }
            state.advance_log_start(self, before, after)?;
            state.request_maintenance(self, after);
            Ok(DeleteResult { log_start: state.log.log_start(), replicated: state.wait_for_deletion(before) })
        })
    }

    /// Returns the smallest log start offset among the live replicas.
    pub fn low_watermark(&self) -> Result<Offset, PartitionError> {
        let state = self.lock();
        Ok(state.role.as_leader(state.leader_hint)?.low_watermark())
    }

    /// Enforces retention if a check is due, and returns whether there are segments to delete. Maintenance step 1.
    pub fn enforce_retention(self: &Arc<Self>) -> Result<bool, PartitionError> {
        let Moment { now, wall } = self.context.moment();
        self.with_state(|state, after| {
            state.maintenance.run_requested = false;
            let is_check_due = state.maintenance.retention_check_at.take_if(|at| *at <= now).is_some();
            if is_check_due
                && let (Role::Leading(leader), Some(retention)) = (&state.role, state.settings.cleanup.delete)
            {
                let mut start = state.log.retention_start(&retention, leader.core.high_watermark(), wall)?;
                if start == state.log.log_end() && start > state.log.log_start() {
                    match state.roll(self, wall, after) {
                        Err(PartitionError::NoSpace) => start = state.log.active_base(), // keep the active segment
                        rolled => rolled?,
                    }
                }
                state.advance_log_start(self, start, after)?;
            }
            if state.log.is_all_deleted() {
                match state.roll(self, wall, after) {
                    Err(PartitionError::NoSpace) => {} // closed segments can still be deleted
                    rolled => rolled?,
                }
            }
            Ok(state.log.has_deletable_segments())
        })
    }

    /// Removes the segments below `start` from the log, and returns them with the delay before their files are deleted.
    /// Maintenance step 2, which must run after `start` has been checkpointed as the log start offset.
    pub fn remove_segments(&self, start: Offset) -> Result<(DeletedFiles, Duration), PartitionError> {
        let mut state = self.lock();
        let start = start.min(state.log.log_start());
        let delay = Duration::from_millis(state.settings.cleanup.delete_delay_ms);
        Ok((state.log.delete_segments(start)?, delay))
    }

    /// Returns the topic's `file.delete.delay.ms`.
    pub fn delete_delay(&self) -> Duration {
        Duration::from_millis(self.lock().settings.cleanup.delete_delay_ms)
    }

    /// Returns whether the log is idle and keeps its files open only because it has unflushed data.
    pub fn is_idle_and_unflushed(&self) -> bool {
        let state = self.lock();
        !state.maintenance.used && !state.log.is_flushed()
    }

    /// Expires idle producers and releases the resources of an idle log. Returns the delay until the next maintenance
    /// run, if one is needed. This is the last maintenance step.
    pub fn finish_maintenance(self: &Arc<Self>, interval: Duration, backoff: Duration) -> Option<Duration> {
        let moment @ Moment { now, .. } = self.context.moment();
        self.with_state(|state, _| {
            let producer_idle_ms = state.settings.producer_idle_ms;
            state.producers.expire(now, producer_idle_ms, state.role.high_watermark());
            let retention_check_at = state.schedule_retention_check(moment, interval);
            // Closed segments may not be flushed or old enough for compaction yet, so check them again later.
            let is_dirty = state.settings.cleanup.compact.is_some() && state.log.cleaned_to() < state.log.active_base();
            let was_used = std::mem::take(&mut state.maintenance.used);
            if !was_used && let Err(error) = state.log.release() {
                tracing::debug!(event = "log.release_failed", %error, "failed to release the memory of an idle log");
            }
            let keeps_files = was_used || !state.log.is_flushed();
            let delays = [
                retention_check_at.map(|at| at.since(now)),
                is_dirty.then_some(backoff),
                (!state.producers.is_empty()).then(|| Duration::from_millis(producer_idle_ms)),
                keeps_files.then_some(PARTITION_IDLE),
            ];
            let next = delays.into_iter().flatten().min();
            state.maintenance.run_scheduled = next.is_some();
            // Cap the delay so that producers that appear before the next run are not expired much too late.
            next.map(|next| next.min(Duration::from_millis(MAX_MAINTENANCE_INTERVAL_MS.min(producer_idle_ms / 4))))
        })
    }
}

impl PartitionInner {
    /// Schedules the first retention check at which there may be something to delete, and returns its time.
    fn schedule_retention_check(&mut self, Moment { now, wall }: Moment, interval: Duration) -> Option<Millis> {
        let deletable_at = self.settings.cleanup.delete.and_then(|retention| {
            // An active log may receive old records or exceed its size limit before the next maintenance run.
            if self.maintenance.used || retention.bytes.is_some_and(|limit| self.log.size() > limit) {
                return Some(now);
            }
            let expires_at = self.log.expires_at(&retention)?;
            Some(now.plus(u64::try_from(expires_at.0.saturating_sub(wall.0)).unwrap_or(0)))
        });
        let next = deletable_at.map(|at| BrokerContext::next_tick(at, interval));
        let scheduled = &mut self.maintenance.retention_check_at;
        *scheduled = next.map(|next| scheduled.map_or(next, |earlier| earlier.min(next)));
        *scheduled
    }

    /// Advances the log start offset and notifies readers and followers.
    fn advance_log_start(
        &mut self,
        partition: &Arc<Partition>,
        start: Offset,
        after: &mut PostUnlock,
    ) -> Result<(), PartitionError> {
        if start <= self.log.log_start() {
            return Ok(());
        }
        self.log.advance_log_start(start)?;
        if let Role::Leading(leader) = &mut self.role {
            leader.core.on_log_start(start);
        }
        self.wake_readers(after);
        self.notify_followers(partition, after);
        Ok(())
    }

    fn roll(
        &mut self,
        partition: &Arc<Partition>,
        wall: WallMillis,
        after: &mut PostUnlock,
    ) -> Result<(), PartitionError> {
        self.log.roll(wall)?;
        self.write_snapshot();
        self.request_flush(partition, after);
        Ok(())
    }

    /// Returns a receiver that completes when all live replicas have deleted the records below `before`, or `None` if
    /// they already have.
    fn wait_for_deletion(&mut self, before: Offset) -> Option<oneshot::Receiver<Result<(), PartitionError>>> {
        let Role::Leading(leader) = &mut self.role else { return None };
        if leader.core.low_watermark() >= before {
            return None;
        }
        let (done, replicated) = oneshot::channel();
        leader.delete_waiters.retain(|waiter| !waiter.done.is_closed());
        leader.delete_waiters.push(DeleteWaiter { before, done });
        Some(replicated)
    }

    /// Completes the DeleteRecords requests that all live replicas have now applied.
    pub(crate) fn complete_deletions(&mut self, after: &mut PostUnlock) {
        let Role::Leading(leader) = &mut self.role else { return };
        if leader.delete_waiters.is_empty() {
            return;
        }
        let low = leader.core.low_watermark();
        for waiter in leader.delete_waiters.extract_if(.., |waiter| waiter.before <= low) {
            after.reply(waiter.done, Ok(()));
        }
    }

    /// Marks the log as used, and requests maintenance unless a run is already scheduled.
    pub(crate) fn mark_used(&mut self, partition: &Arc<Partition>, after: &mut PostUnlock) {
        self.maintenance.used = true;
        if !self.maintenance.run_scheduled {
            self.request_maintenance(partition, after);
        }
    }

    /// Requests a maintenance run as soon as possible, unless one is already requested.
    pub(crate) fn request_maintenance(&mut self, partition: &Arc<Partition>, after: &mut PostUnlock) {
        self.maintenance.run_scheduled = true;
        if !std::mem::replace(&mut self.maintenance.run_requested, true) {
            after.effect(PartitionEffect::Maintenance(Arc::clone(partition)));
        }
    }
}
