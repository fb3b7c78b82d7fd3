//! Upkeep: what a partition does for its log now and then, on a worker, and how records are deleted by request.
//!
//! Only the leader decides where the log starts; its followers are told with the marks and delete the same.
//!
//! Upkeep runs for many reasons, but enforces retention only at multiples of `log.retention.check.interval.ms` after
//! the broker's start, like Kafka's periodic task. A partition skips the checks at which it has nothing to delete.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use super::effects::PartitionEffect;
use super::post_unlock::PostUnlock;
use super::state::Deleter;
use super::state::{Partition, Role, State};
use super::{BrokerContext, Moment, PartitionError};
use crate::base::clock::WallMillis;
use crate::base::ids::Offset;
use crate::base::limits::{UPKEEP_IDLE_MS, UPKEEP_MS_MAX};
use crate::base::time::Millis;
use crate::log::Retired;

/// Records before this offset are deleted here.
pub struct Deleted {
    pub log_start: Offset,
    /// Tells when they are on every replica that is heard; nothing if there is nothing to wait for.
    pub everywhere: Option<oneshot::Receiver<Result<(), PartitionError>>>,
}

impl Partition {
    /// DeleteRecords: nothing before this offset, or without one before the high watermark, may be read any more.
    pub fn delete_before(self: &Arc<Self>, offset: Option<Offset>) -> Result<Deleted, PartitionError> {
        self.within(|state, after| {
            let committed = state.role.leading(state.leader_hint)?.high_watermark();
            let before = offset.unwrap_or(committed);
            if before > committed {
                return Err(PartitionError::OffsetOutOfRange);
            }
            state.move_start(self, before, after)?;
            state.upkeep_when_due(self, after);
            Ok(Deleted { log_start: state.log.log_start(), everywhere: state.wait_for_deletion(before) })
        })
    }

    /// Where the log starts on every replica that is heard.
    pub fn low_watermark(&self) -> Result<Offset, PartitionError> {
        let state = self.lock();
        Ok(state.role.leading(state.leader_hint)?.low_watermark())
    }

    /// First step of upkeep: enforces retention if a check is due. Returns whether there are segments to delete.
    pub fn expire(self: &Arc<Self>) -> Result<bool, PartitionError> {
        let Moment { now, wall } = self.context.moment();
        self.within(|state, after| {
            state.maintenance.upkeep_is_due = false;
            let is_check_due = state.maintenance.retention_check_at.take_if(|at| *at <= now).is_some();
            if is_check_due && let (Role::Leading(leader), Some(retention)) = (&state.role, state.settings.keep.delete)
            {
                let mut start = state.log.kept_from(&retention, leader.core.high_watermark(), wall)?;
                if start == state.log.log_end() && start > state.log.log_start() {
                    match state.roll(self, wall, after) {
                        Err(PartitionError::NoSpace) => start = state.log.active_base(), // what is closed can go
                        rolled => rolled?,
                    }
                }
                state.move_start(self, start, after)?;
            }
            if state.log.is_all_deleted() {
                match state.roll(self, wall, after) {
                    Err(PartitionError::NoSpace) => {} // what is closed can go all the same
                    rolled => rolled?,
                }
            }
            Ok(state.log.has_dead_segments())
        })
    }

    /// Second step, once the log dir's checkpoint says that the log starts here: segments below are no longer part of
    /// it. Their files are to be removed after `file.delete.delay.ms`.
    pub fn retire(&self, start: Offset) -> Result<(Retired, Duration), PartitionError> {
        let mut state = self.lock();
        let start = start.min(state.log.log_start());
        let delay = Duration::from_millis(state.settings.keep.delete_delay_ms);
        Ok((state.log.retire_segments(start)?, delay))
    }

    /// `file.delete.delay.ms`
    pub fn delete_delay(&self) -> Duration {
        Duration::from_millis(self.lock().settings.keep.delete_delay_ms)
    }

    /// Whether the log has not been used lately, and keeps files open only because not all of it is durable.
    pub fn is_idle_and_unflushed(&self) -> bool {
        let state = self.lock();
        !state.maintenance.used && !state.log.is_flushed()
    }

    /// Last step: forgets producers, and gives back what an idle partition need not hold. Says after how long to look
    /// again, if ever.
    pub fn rest(self: &Arc<Self>, check: Duration, backoff: Duration) -> Option<Duration> {
        let moment @ Moment { now, .. } = self.context.moment();
        self.within(|state, _| {
            let producer_idle_ms = state.settings.producer_idle_ms;
            state.producers.expire(now, producer_idle_ms, state.role.high_watermark());
            let retention_check_at = state.schedule_retention_check(moment, check);
            // What is closed may not be durable or old enough yet to be compacted.
            let is_dirty = state.settings.keep.compact.is_some() && state.log.cleaned_to() < state.log.active_base();
            let was_used = std::mem::take(&mut state.maintenance.used);
            if !was_used && let Err(error) = state.log.release() {
                tracing::debug!(event = "log.not_released", %error, "an idle log keeps its memory");
            }
            let keeps_files = was_used || !state.log.is_flushed();
            let reasons = [
                retention_check_at.map(|at| at.since(now)),
                is_dirty.then_some(backoff),
                (!state.producers.is_empty()).then(|| Duration::from_millis(producer_idle_ms)),
                keeps_files.then_some(Duration::from_millis(UPKEEP_IDLE_MS)),
            ];
            let next = reasons.into_iter().flatten().min();
            state.maintenance.in_upkeep = next.is_some();
            // Producers may come meanwhile, and are not to be remembered for much longer than they should be.
            next.map(|next| next.min(Duration::from_millis(UPKEEP_MS_MAX.min(producer_idle_ms / 4))))
        })
    }
}

impl State {
    /// Schedules the first retention check at which there may be something to delete, and returns its time.
    fn schedule_retention_check(&mut self, Moment { now, wall }: Moment, interval: Duration) -> Option<Millis> {
        let deletable_at = self.settings.keep.delete.and_then(|retention| {
            // A log in use may get old records, or outgrow its limit, before upkeep runs again.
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

    /// The log may start here now: a leader that is told so tells its followers.
    fn move_start(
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
        self.tell_readers(after);
        self.offer_to_followers(partition, after);
        Ok(())
    }

    fn roll(
        &mut self,
        partition: &Arc<Partition>,
        wall: WallMillis,
        after: &mut PostUnlock,
    ) -> Result<(), PartitionError> {
        self.log.roll(wall)?;
        self.keep_snapshot();
        self.flush_when_due(partition, after);
        Ok(())
    }

    /// A receiver that is told when every replica that is heard has deleted what lies before an offset; none if they
    /// have.
    fn wait_for_deletion(&mut self, before: Offset) -> Option<oneshot::Receiver<Result<(), PartitionError>>> {
        let Role::Leading(leader) = &mut self.role else { return None };
        if leader.core.low_watermark() >= before {
            return None;
        }
        let (done, everywhere) = oneshot::channel();
        leader.deleters.retain(|deleter| !deleter.done.is_closed());
        leader.deleters.push(Deleter { before, done });
        Some(everywhere)
    }

    /// Answers who waited for a deletion that has now reached every replica that is heard.
    pub(super) fn answer_deleters(&mut self, after: &mut PostUnlock) {
        let Role::Leading(leader) = &mut self.role else { return };
        if leader.deleters.is_empty() {
            return;
        }
        let low = leader.core.low_watermark();
        for deleter in leader.deleters.extract_if(.., |deleter| deleter.before <= low) {
            after.answer(deleter.done, Ok(()));
        }
    }

    /// The log is in use: makes sure that upkeep looks at it one day.
    pub(super) fn enter_upkeep(&mut self, partition: &Arc<Partition>, after: &mut PostUnlock) {
        self.maintenance.used = true;
        if !self.maintenance.in_upkeep {
            self.upkeep_when_due(partition, after);
        }
    }

    /// Something may be deleted: the partition is to be looked at soon.
    pub(super) fn upkeep_when_due(&mut self, partition: &Arc<Partition>, after: &mut PostUnlock) {
        self.maintenance.in_upkeep = true;
        if !std::mem::replace(&mut self.maintenance.upkeep_is_due, true) {
            after.effect(PartitionEffect::Upkeep(Arc::clone(partition)));
        }
    }
}
