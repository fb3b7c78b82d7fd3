//! Truncates or resets a follower's log on a worker, without a sync under the partition lock.
//!
//! Both first write a checkpoint, then change the files under the lock, and then flush. They hold the flush lock
//! throughout, because another flush would raise the recovery point over the records that are about to be removed.
//!
//! The role can change between these steps:
//! - A truncation is cancelled if that happens before the files change. Its checkpoint only makes recovery do more.
//! - A reset is never cancelled, because a crash after its checkpoint discards the records anyway. A replica that is
//!   elected meanwhile starts to lead once its log is empty, so that it acknowledges nothing that would be discarded.
//! - A follower opens no stream until the flush is done. It may receive records of an older epoch than those it
//!   removed, so recovery could not tell where they end if a power loss brought the removed ones back.
//! - A leader appends without waiting for the flush. Its epoch is the newest, so recovery cuts off removed records that
//!   reappear after its own.

use std::sync::Arc;
use std::time::Duration;

use crate::base::ids::{LeaderEpoch, Offset};
use crate::base::time::Millis;
use crate::partition::effects::{PartitionEffect, PostUnlock};
use crate::partition::state::{Partition, PartitionInner, PendingReset, Role, Truncation};
use crate::partition::{Moment, NotLeaderReason, PartitionError, ProducerLoader, TargetRole};
use crate::replication_rules::leader::LeaderAssignment;
use crate::replication_rules::verifications::Verifications;

/// The pause before another flush, if a flush has left a truncation unsynced.
const FLUSH_RETRY: Duration = Duration::from_secs(1);

impl Partition {
    /// Executes a [`PartitionEffect::Truncate`] unless it is already done or the epoch has changed. Blocks on disk I/O.
    ///
    /// `lower_checkpoint` must durably lower the saved recovery point to its argument. Otherwise, a crash could leave
    /// that point beyond the end of the log. It is called without the partition lock.
    pub fn truncate(
        self: &Arc<Self>,
        to: Offset,
        epoch: LeaderEpoch,
        lower_checkpoint: impl FnOnce(Offset) -> Result<(), PartitionError>,
    ) -> Result<(), PartitionError> {
        let _flush_guard = self.lock_flush();

        // Lower the recovery point in memory and then in the checkpoint, before any file changes. Recovery reports a
        // log that ends below its checkpointed recovery point as corrupt.
        let recovery_point = {
            let mut state = self.lock();
            if !state.needs_truncation(to, epoch) {
                return Ok(());
            }
            state.log.prepare_truncation(to).map_err(|error| self.on_locked_read_failed(error))?
        };
        lower_checkpoint(recovery_point)?;

        // Check again, because the lock was released for the checkpoint. If the leader has changed since, these records
        // may be needed, and this replica may even be the leader.
        let moment = self.context.moment();
        let is_truncated = self.with_state(|state, effects| {
            if !state.needs_truncation(to, epoch) {
                return Ok(false);
            }
            state.apply_truncation(to, moment, effects).map(|()| true)
        })?;

        // Until the flush, a power loss can bring the removed records back, so the follower opens no stream before it.
        if is_truncated { self.finish_truncation(Ok(())) } else { Ok(()) }
    }

    /// Executes a [`PartitionEffect::ResetLog`] unless it is already done or the epoch has changed. Blocks on disk I/O.
    ///
    /// `checkpoint` must durably checkpoint that the log starts at `at` and has no recovery point. It is called only if
    /// the reset is about to happen, because a crash after that checkpoint loses all records.
    ///
    /// If the replica is elected while `checkpoint` runs, it becomes the leader in this call instead of `apply_role`.
    pub fn reset_log(
        self: &Arc<Self>,
        at: Offset,
        epoch: LeaderEpoch,
        checkpoint: impl FnOnce() -> Result<(), PartitionError>,
    ) -> Result<(), PartitionError> {
        let _flush_guard = self.lock_flush();

        // This is the last chance to cancel, because the checkpoint alone discards the records if a crash follows. The
        // pending reset makes `apply_role` defer a leadership until the log is empty.
        {
            let mut state = self.lock();
            if !state.needs_reset(at, epoch) {
                return Ok(());
            }
            state.log.lower_recovery_point(Offset(0));
            let deferred_lead = state.awaited_lead.take().map(|assignment| *assignment);
            let reset = Some(PendingReset { at, deferred_lead });
            state.truncation = Some(Box::new(Truncation { reset, is_open_deferred: false }));
        }
        let checkpointed = checkpoint();

        // Empty the log and take up a deferred leadership under one lock, so that no append comes in between. The
        // replica leads even if the reset has failed, because `apply_role` has already accepted that role.
        let moment = self.context.moment();
        let changed = self.with_state(|state, effects| {
            let pending = state.truncation.as_mut().and_then(|truncation| truncation.reset.take());
            let emptied = checkpointed.and_then(|()| state.apply_reset(at, moment, effects));
            let led = match pending.and_then(|pending| pending.deferred_lead) {
                Some(assignment) => state.apply_role(self, &TargetRole::Lead(assignment), effects),
                None => Ok(()),
            };
            emptied.and(led)
        });

        self.finish_truncation(changed)
    }

    /// Returns whether a truncation to `offset` would remove all records of some leader epoch.
    pub(crate) fn has_epoch_from(&self, offset: Offset) -> bool {
        let state = self.lock();
        let removed = offset..state.log.log_end();
        state.log.epochs().iter().any(|epoch| removed.contains(&epoch.start))
    }

    /// Returns whether a [`PartitionEffect::ResetLog`] is still due.
    pub(crate) fn needs_reset(&self, at: Offset, epoch: LeaderEpoch) -> bool {
        self.lock().needs_reset(at, epoch)
    }

    /// Returns whether the pending reset discards only records that the leader is known to have too (R16).
    pub(crate) fn is_discarding_outdated_log(&self) -> bool {
        matches!(&self.lock().role, Role::Following(follower) if follower.core.is_discarding_outdated_log())
    }

    /// Returns whether a reset can no longer be cancelled, and discards records that must then be copied again.
    pub(crate) fn is_being_emptied(&self) -> bool {
        let state = self.lock();
        state.pending_reset().is_some_and(|at| at < state.log.log_end())
    }

    /// Flushes the log if it was `changed` successfully. The caller must hold the flush lock.
    fn finish_truncation(self: &Arc<Self>, changed: Result<(), PartitionError>) -> Result<(), PartitionError> {
        let report_failure = |error| self.context.effects.push([PartitionEffect::DiskFailed(Arc::clone(self), error)]);
        let flushed = changed.and_then(|()| self.flush_exclusively(report_failure));
        let now = self.context.now();
        self.with_state(|state, effects| state.settle_truncation(self, now, effects));
        flushed
    }

    /// Notifies the follower state machine that truncating or resetting the log failed.
    pub(crate) fn on_truncation_failed(self: &Arc<Self>) {
        self.with_state(|state, _| {
            if let Role::Following(follower) = &mut state.role {
                follower.core.on_truncation_failed(&mut follower.effects);
            }
        });
    }
}

impl PartitionInner {
    /// Returns the offset at which the log is about to restart, while the checkpoint of a reset is being written.
    pub(crate) fn pending_reset(&self) -> Option<Offset> {
        Some(self.truncation.as_ref()?.reset.as_ref()?.at)
    }

    /// Returns the place for a leadership that must wait for a reset, or `None` if no reset is pending.
    pub(crate) fn deferred_lead(&mut self) -> Option<&mut Option<LeaderAssignment>> {
        Some(&mut self.truncation.as_mut()?.reset.as_mut()?.deferred_lead)
    }

    /// Returns the leadership that is waiting for a reset or for the remote store, if any.
    pub(crate) fn postponed_lead(&mut self) -> Option<&mut LeaderAssignment> {
        if self.awaited_lead.is_some() {
            return self.awaited_lead.as_deref_mut();
        }
        self.deferred_lead()?.as_mut()
    }

    /// Returns whether the follower must wait for a truncation or reset to become durable before it opens a stream.
    /// If so, `settle_truncation` tells it when to try again.
    pub(crate) fn defer_open(&mut self, partition: &Arc<Partition>, effects: &mut PostUnlock) -> bool {
        if self.log.has_unsynced_truncation() {
            self.request_flush(partition, effects);
        } else if self.pending_reset().is_none() {
            return false;
        }
        self.truncation.get_or_insert_default().is_open_deferred = true;
        true
    }

    /// Lets the follower replicate again if its truncation is durable, and otherwise schedules another flush. Call this
    /// after every flush, including one that failed.
    pub(crate) fn settle_truncation(&mut self, partition: &Arc<Partition>, now: Millis, effects: &mut PostUnlock) {
        if self.log.has_unsynced_truncation() {
            let can_flush = self.log.failure_reason().is_none() && !self.log.is_removed();
            if can_flush {
                self.flush_by(partition, now + FLUSH_RETRY, effects);
            }
        } else if self.pending_reset().is_none() {
            let is_open_deferred = self.truncation.take().is_some_and(|truncation| truncation.is_open_deferred);
            if is_open_deferred && matches!(self.role, Role::Following(_)) {
                effects.push(PartitionEffect::Open(Arc::clone(partition), 0));
            }
        }
    }

    fn apply_truncation(&mut self, to: Offset, moment: Moment, effects: &mut PostUnlock) -> Result<(), PartitionError> {
        self.truncations += 1;
        self.log.truncate_to(to)?;

        // The log can end below `to`, because a batch is removed as a whole. Producer state must forget the removed
        // batches, or their retries would be taken for duplicates and never be written.
        let end = self.log.log_end();
        self.roll_back_producers(end, moment);

        // Other records will take the removed offsets. A request that still waited for them would be acknowledged when
        // those are committed.
        let truncated = PartitionError::NotLeader { leader: self.leader_hint, reason: NotLeaderReason::Truncated };
        self.commit_waiters.on_truncated(end, |writer| effects.reply(writer, Err(truncated.clone())));

        let follower = self.follower();
        follower.core.on_truncated(end, &mut follower.effects);
        Ok(())
    }

    fn apply_reset(&mut self, at: Offset, moment: Moment, effects: &mut PostUnlock) -> Result<(), PartitionError> {
        self.fail_commit_waiters(effects);
        self.truncations += 1;
        self.log.truncate_fully_and_start_at(at, moment.wall)?;
        self.producers = ProducerLoader::new(moment).producers;
        self.recount_producers();
        self.verifications = Verifications::default(); // the reset skips these transactions' end markers
        let follower = self.follower();
        follower.core.on_restarted(at, &mut follower.effects);
        Ok(())
    }

    fn needs_truncation(&self, to: Offset, epoch: LeaderEpoch) -> bool {
        self.is_in_epoch(epoch) && matches!(&self.role, Role::Following(it) if it.core.should_truncate_to(to))
    }

    fn needs_reset(&self, at: Offset, epoch: LeaderEpoch) -> bool {
        let is_requested = matches!(&self.role, Role::Following(it) if it.core.should_restart_at(at));
        (self.is_in_epoch(epoch) && is_requested) || self.needs_reset_to_lead(at, epoch)
    }

    fn is_in_epoch(&self, epoch: LeaderEpoch) -> bool {
        self.leader_hint.is_some_and(|(_, current)| current == epoch)
    }
}
