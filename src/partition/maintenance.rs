//! Flushes and compacts a partition's log, enforces retention, expires producers and handles DeleteRecords.
//!
//! Only the leader advances the log start. Followers get it with the high watermark and delete the same records. In a
//! tiered partition, `tiering/lead.rs` takes the place of retention, and DeleteRecords goes through the metadata.
//!
//! Maintenance runs on a worker and has many triggers, but it enforces retention only at multiples of
//! `log.retention.check.interval.ms` after broker start, like Kafka's periodic task. A partition skips a retention
//! check if it would have nothing to delete.
//!
//! Each replica compacts its own log, below its high watermark and before the first open transaction. Tombstones and
//! transaction markers expire only where all replicas have done so (R15).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use super::effects::{PartitionEffect, PostUnlock};
use super::state::{DeleteWaiter, Partition, PartitionInner, Role};
use super::{BrokerContext, Moment, PartitionError};
use crate::base::clock::WallMillis;
use crate::base::ids::{Offset, ProducerId};
use crate::base::time::Millis;
use crate::log::{CleanedSegment, CleanerInput, Compaction, DeletedFiles, DirtyRange, Flush, LastBatch, LogError};
use crate::metadata::saved_start::TieringPhase;
use crate::replication_rules::Durability;
use crate::replication_rules::producers::ProducerRow;

/// How long a partition must be idle before it releases its memory and closes its flushed files. Noticing that can take
/// twice as long, and the allocator needs another 10 s, so a node's memory shrinks within a minute after a load.
const PARTITION_IDLE: Duration = Duration::from_secs(20);

/// The periods of `PARTITION_IDLE` before an idle log is flushed, so that an occasional write does not cost an fsync.
const IDLE_PERIODS_PER_FLUSH: u8 = 3;

/// The longest interval between maintenance checks of a non-empty partition, in case the wall clock jumps.
const MAX_MAINTENANCE_INTERVAL: Duration = Duration::from_secs(3600);

/// The pause before a flush or a follower tries again after a lack of file descriptors or memory. No event signals the
/// end of such a shortage.
const SHORTAGE_RETRY: Duration = Duration::from_secs(1);

/// The result of DeleteRecords on the leader.
pub struct DeleteResult {
    /// The start at this moment. That of a tiered partition has not moved yet.
    pub log_start: Offset,
    /// A receiver that completes when all live replicas have deleted the records, or `None` if they already have.
    pub replicated: Option<oneshot::Receiver<Result<(), PartitionError>>>,
    /// Whether the store may have the records, so that only a checkpoint makes their deletion survive a recovery (T6).
    pub needs_checkpoint: bool,
}

impl Partition {
    /// Deletes the records before `offset`, or before the high watermark if `offset` is `None` (DeleteRecords).
    pub fn delete_before(self: &Arc<Self>, offset: Option<Offset>) -> Result<DeleteResult, PartitionError> {
        self.with_state(|state, effects| {
            // A new leader's high watermark can be behind the start that the metadata records.
            let committed = state.role.as_leader(state.leader_hint)?.high_watermark().max(state.start());
            state.check_client_writes()?;
            let before = offset.unwrap_or(committed);
            if before > committed {
                return Err(PartitionError::OffsetOutOfRange);
            }
            state.request_start(self, before, effects)?;
            state.maintenance.was_trimmed = true;
            state.request_maintenance(self, effects);
            let needs_checkpoint = state.is_tiered() || state.has_left_tiering();
            Ok(DeleteResult { log_start: state.start(), replicated: state.wait_for_deletion(before), needs_checkpoint })
        })
    }

    /// Returns the smallest log start offset among the live replicas, or the start if the store has older records.
    pub fn low_watermark(&self) -> Result<Offset, PartitionError> {
        let state = self.lock();
        Ok(state.role.as_leader(state.leader_hint)?.low_watermark().min(state.start()))
    }

    /// Starts a maintenance run. Enforces retention if it is due, and returns whether there are segments to delete.
    pub fn enforce_retention(self: &Arc<Self>) -> Result<bool, PartitionError> {
        let moment @ Moment { now, wall } = self.context.moment();
        let store = self.context.remote().and_then(|access| access.store_state());
        self.with_state(|state, effects| {
            state.maintenance.run_requested = false;
            if std::mem::take(&mut state.maintenance.was_trimmed) {
                state.log.store_epochs(); // they give the start offset if the checkpoint is lost
            }
            let is_check_due = state.maintenance.retention_check_at.take_if(|at| *at <= now).is_some();
            let is_tiered = state.is_tiered();
            if is_tiered {
                state.maintain_tiered(self, store.as_ref(), is_check_due, moment, effects)?;
            } else {
                state.leave_tiering(self, effects)?;
            }
            if is_check_due
                && !is_tiered
                && let Role::Leading(leader) = &state.role
                && let Some(retention) = state.settings.cleanup.delete
            {
                let mut start = state.log.retention_start(&retention, leader.core.high_watermark(), wall)?;
                if start == state.log.log_end() && start > state.log.log_start() {
                    match state.roll(self, wall, effects) {
                        // cannot roll: keep this segment
                        Err(PartitionError::NoSpace | PartitionError::OutOfResources) => {
                            start = state.log.active_base()
                        }
                        rolled => rolled?,
                    }
                }
                if start > state.log.log_start() {
                    state.request_start(self, start, effects)?;
                }
            }
            if state.log.is_all_deleted() {
                match state.roll(self, wall, effects) {
                    // A failed roll must not block deleting closed segments.
                    Err(PartitionError::NoSpace | PartitionError::OutOfResources) => {}
                    rolled => rolled?,
                }
            }

            // T6: a log that is left without a snapshot could not lead after a crash while the store is down.
            if is_tiered && state.log.is_deleting_start_snapshot() {
                state.write_snapshot();
                state.request_flush(self, effects);
            }
            Ok(state.log.has_deletable_segments())
        })
    }

    /// Removes the segments below `start` from the log. Returns their files and how long to wait before deleting them.
    /// Call this after `enforce_retention`, once `start` has been checkpointed as the log start offset.
    pub fn remove_segments(&self, start: Offset) -> Result<(DeletedFiles, Duration), PartitionError> {
        let mut state = self.lock();
        let start = start.min(state.log.log_start());
        let delay = Duration::from_millis(state.settings.cleanup.delete_delay_ms);
        let deleted = state.log.delete_segments(start)?;

        // If the file's first epoch began before the first segment, a restart could not confirm an adopted log's start.
        state.log.store_epochs();
        Ok((deleted, delay))
    }

    /// Returns whether the log has been idle for long but has unflushed data, which keeps its files open.
    pub fn is_idle_and_unflushed(&self) -> bool {
        let state = self.lock();
        !state.maintenance.used && state.maintenance.idle_runs + 1 == IDLE_PERIODS_PER_FLUSH && !state.log.is_flushed()
    }

    /// Expires idle producers and releases the resources of an idle log. Returns the delay until the next maintenance
    /// run, if one is needed. This is the last maintenance step.
    pub fn finish_maintenance(self: &Arc<Self>, interval: Duration, backoff: Duration) -> Option<Duration> {
        let moment @ Moment { now, .. } = self.context.moment();
        self.with_state(|state, _| {
            let producer_idle_ms = state.expire_producers(moment);
            let retention_check_at = state.schedule_retention_check(moment, interval);
            // Closed segments may not be flushed or old enough for compaction yet, so check them again later.
            let is_dirty = state.settings.cleanup.compact.is_some() && state.log.cleaned_to() < state.log.active_base();
            let was_used = std::mem::take(&mut state.maintenance.used);
            state.maintenance.idle_runs =
                if was_used { 0 } else { (state.maintenance.idle_runs + 1) % IDLE_PERIODS_PER_FLUSH };
            if !was_used && let Err(error) = state.log.release() {
                tracing::debug!(event = "log.release_failed", %error, "failed to release the memory of an idle log");
            }
            let keeps_files = was_used || !state.log.is_flushed();
            let watches_transactions = matches!(state.role, Role::Leading(_)) && state.producers.has_open_transaction();
            state.maintenance.runs_soon = keeps_files || watches_transactions;
            let delays = [
                retention_check_at.map(|at| at.since(now)),
                state.tiering_progress().and_then(|progress| progress.wake_at).map(|at| at.since(now)),
                is_dirty.then_some(backoff),
                (!state.producers.is_empty()).then(|| Duration::from_millis(producer_idle_ms)),
                state.maintenance.runs_soon.then_some(PARTITION_IDLE),
            ];
            let next = delays.into_iter().flatten().min();
            state.maintenance.run_scheduled = next.is_some();
            // Cap the delay, so that a producer that first writes after this run still expires roughly on time.
            next.map(|next| next.min(MAX_MAINTENANCE_INTERVAL).min(Duration::from_millis(producer_idle_ms / 4)))
        })
    }

    /// Executes a [`PartitionEffect::Flush`]. Blocks on disk I/O.
    ///
    /// If a sync fails, this method marks the log as failed and then calls `on_sync_failure`. The kernel reports a
    /// failed write only once, so a later flush would succeed although the records are not on disk.
    pub fn flush(self: &Arc<Self>, on_sync_failure: impl FnOnce(&LogError)) -> Result<(), PartitionError> {
        let _flush_guard = self.lock_flush();
        self.flush_exclusively(|error| on_sync_failure(&error)).inspect_err(|error| {
            let now = self.context.now();
            self.with_state(|state, effects| {
                if *error == PartitionError::OutOfResources {
                    // Producers may be waiting for this flush, and no further append may come to request another.
                    self.context.warn_out_of_resources();
                    state.flush_by(self, now + SHORTAGE_RETRY, effects);
                }
                state.settle_truncation(self, now, effects);
            });
        })
    }

    /// Flushes the log like `flush`, for a caller that already holds the flush lock.
    pub(super) fn flush_exclusively(
        self: &Arc<Self>,
        on_sync_failure: impl FnOnce(LogError),
    ) -> Result<(), PartitionError> {
        loop {
            let flush = self.begin_flush()?;
            match flush.run() {
                Ok(()) => self.finish_flush(&flush),
                Err(error @ LogError::TooManyFiles { .. }) => return Err(error.into()),
                Err(error) => {
                    let reason = error.to_string();
                    self.on_failed_flush(&error);
                    on_sync_failure(error);
                    return Err(PartitionError::Storage(reason));
                }
            }
            if !flush.is_partial() {
                return Ok(());
            }
        }
    }

    /// Performs the first step of `flush`. The caller must run the result, and then call `finish_flush`.
    pub fn begin_flush(self: &Arc<Self>) -> Result<Flush, PartitionError> {
        self.with_state(|state, _| {
            state.maintenance.flush_requested = false;
            state.maintenance.flush_at = None;
            Ok(state.log.begin_flush()?)
        })
    }

    /// Advances the recovery point after a successful flush and notifies the replica state machine.
    pub fn finish_flush(self: &Arc<Self>, flush: &Flush) {
        let now = self.context.now();
        self.with_state(|state, effects| {
            state.log.finish_flush(flush);
            state.settle_truncation(self, now, effects);
            let flushed_end = state.log.recovery_point().min(state.log.log_end());
            match &mut state.role {
                Role::Leading(leader) => leader.core.on_flushed(flushed_end, now, &mut leader.effects),
                Role::Following(follower) => follower.core.on_flushed(flushed_end, &mut follower.effects),
                Role::Changing => {}
            }
        });
    }

    /// Records that a write to the log failed because the disk is full.
    pub(crate) fn on_disk_full(self: &Arc<Self>) {
        self.with_state(|state, effects| effects.report_disk_full(self, &mut state.is_disk_full));
    }

    /// Records that a truncation or log reset failed for lack of file descriptors or memory.
    pub(crate) fn on_out_of_resources(&self) {
        self.lock().on_out_of_resources(self);
    }

    /// Resumes replication and flushing once the log directory has free space again.
    pub fn on_space_freed(self: &Arc<Self>) {
        self.with_state(|state, effects| {
            if std::mem::take(&mut state.is_disk_full) && matches!(state.role, Role::Following(_)) {
                effects.push(PartitionEffect::Open(Arc::clone(self), 0));
            }
            state.flush_if_required(self, effects);
        });
    }

    /// Marks the log as failed after a flush error, because a later fsync could not prove that the data is on disk.
    pub(crate) fn on_failed_flush(self: &Arc<Self>, error: &LogError) {
        self.with_state(|state, effects| {
            state.log.fail(error);
            state.failure_reported = true;
            state.leader_hint = None;
            state.resign(effects);
        });
    }

    /// Flushes and closes the log for a clean shutdown. Blocks on disk I/O.
    pub fn close(self: &Arc<Self>) -> Result<(), PartitionError> {
        let _flush_guard = self.lock_flush();
        // The final flush opens the files of all unflushed segments at once, so only a few may be left.
        let has_backlog = self.lock().log.has_flush_backlog();
        if has_backlog {
            self.flush_exclusively(drop)?;
        }
        let flush = self.with_state(|state, effects| {
            state.resign(effects);
            state.follower().core.detach();
            state.write_snapshot();
            state.log.close()
        })?;
        flush.run().map_err(|error| match error {
            LogError::TooManyFiles { .. } => error.into(),
            error => PartitionError::Storage(error.to_string()), // a sync can also fail for lack of space
        })?;
        self.lock().log.finish_flush(&flush);
        Ok(())
    }

    /// Returns the offset range that has not been compacted yet, if the topic is compacted and a pass is worthwhile.
    pub fn dirty_range(&self) -> Result<Option<DirtyRange>, PartitionError> {
        self.choose_dirty_range(&mut self.lock(), Offset(i64::MAX))
    }

    /// Like `dirty_range`, but the range ends at or before `limit`.
    fn choose_dirty_range(
        &self,
        state: &mut PartitionInner,
        limit: Offset,
    ) -> Result<Option<DirtyRange>, PartitionError> {
        let Some(rules) = state.settings.cleanup.compact else { return Ok(None) };
        if state.log.is_moving() || state.maintenance.compaction_stalled_at == Some(state.log.active_base()) {
            return Ok(None);
        }
        let bound = state.last_stable_offset().min(limit);
        let wall = self.context.wall();
        let dirty = state.log.dirty_range(&rules, bound, wall).map_err(|error| self.on_locked_read_failed(error))?;
        Ok(dirty.should_compact(&rules).then_some(dirty))
    }

    /// Starts a compaction pass that ends no later than `planned`, or returns `None` if that is no longer worthwhile.
    /// The range must come from `dirty_range`, and must not exceed the limit in the checkpoint on disk. The pass keeps
    /// all tombstones and transaction markers from `expiry_limit` on.
    pub fn begin_compaction(
        &self,
        planned: &DirtyRange,
        expiry_limit: Offset,
        max_key_bytes: usize,
    ) -> Result<Option<Compaction>, PartitionError> {
        let entropy = &self.context.world.entropy;
        let map_secret = [entropy.next_u64(), entropy.next_u64()];
        let mut state = self.lock();
        let Some(rules) = state.settings.cleanup.compact else { return Ok(None) };

        // Choose the range again under the lock. After an unclean election, the planned records may be about to be
        // truncated, and must not supersede any others. If they have been truncated, the checkpoint is lower too.
        let current = self.choose_dirty_range(&mut state, planned.until)?;
        let Some(dirty) = current.filter(|dirty| dirty.generation == planned.generation) else { return Ok(None) };
        let producers = last_batches(&state.producers.export());

        // Read the clock under the lock, or the time could be from before `all_cleaned_to` advanced.
        let Moment { now, wall } = self.context.moment();
        let all_cleaned_ms_ago = i64::try_from(now.ms_since(state.maintenance.all_cleaned_at)).unwrap_or(0);
        let input = CleanerInput {
            now: wall,
            max_map_bytes: max_key_bytes,
            map_secret,
            config: rules,
            producers,
            all_cleaned_to: state.all_cleaned_to().min(expiry_limit),
            all_cleaned_at: WallMillis(wall.0 - all_cleaned_ms_ago),
        };
        Ok(Some(state.log.begin_compaction(&dirty, input)?))
    }

    /// Swaps in a compacted segment and returns the replaced files for deletion. Returns `None`, which ends the
    /// compaction pass, if the log changed during the pass. Blocks on disk I/O, but not while holding the lock.
    pub fn swap_segments(&self, mut cleaned: CleanedSegment) -> Result<Option<DeletedFiles>, PartitionError> {
        if !self.lock().log.stage_swap(&mut cleaned)? {
            return Ok(None);
        }
        if let Err(error) = cleaned.sync() {
            self.lock().log.cancel_swap()?;
            return Err(error.into());
        }
        Ok(self.lock().log.finish_swap(cleaned)?)
    }

    /// Suspends compaction until a new segment is rolled, because an immediate retry would hit the same error.
    pub(crate) fn on_compaction_failed(self: &Arc<Self>) {
        self.with_state(|state, _| state.maintenance.compaction_stalled_at = Some(state.log.active_base()));
    }

    /// Ends a compaction pass and requests another maintenance run. If the pass got stuck at a transaction whose marker
    /// is in the active segment, suspends compaction until that segment is rolled instead.
    pub fn finish_compaction(self: &Arc<Self>, pass: &Compaction, cleaned_to: Offset) {
        self.with_state(|state, effects| {
            if state.log.finish_compaction(pass, cleaned_to) {
                match &mut state.role {
                    Role::Leading(leader) => leader.core.on_cleaned(cleaned_to, &mut leader.effects),
                    Role::Following(follower) => follower.core.on_cleaned(cleaned_to, &mut follower.effects),
                    Role::Changing => {}
                }
                state.request_maintenance(self, effects);
            } else {
                state.maintenance.compaction_stalled_at = Some(state.log.active_base());
            }
        });
    }
}

impl PartitionInner {
    /// Handles a write that failed for lack of file descriptors or memory. The disk is healthy, so only that write
    /// fails. A follower pauses, because its leader would otherwise send the same records again and again.
    pub(crate) fn on_out_of_resources(&mut self, partition: &Partition) {
        partition.context.warn_out_of_resources();
        if matches!(self.role, Role::Following(_)) {
            self.follow_after = partition.context.now() + SHORTAGE_RETRY;
        }
    }

    /// Schedules a flush for `deadline`, unless an earlier one is scheduled.
    pub(crate) fn flush_by(&mut self, partition: &Arc<Partition>, deadline: Millis, effects: &mut PostUnlock) {
        if self.maintenance.flush_at.is_none_or(|at| at > deadline) {
            self.maintenance.flush_at = Some(deadline);
            effects.push(PartitionEffect::WakeAt(Arc::clone(partition), deadline));
        }
    }

    /// Schedules a retention check for the first tick after records may become deletable. Returns the check's time.
    fn schedule_retention_check(&mut self, Moment { now, wall }: Moment, interval: Duration) -> Option<Millis> {
        // An active log may receive old records or exceed its size limit before the next maintenance run.
        let expires_at = match self.tiering_progress() {
            Some(_) if self.maintenance.used => Some(wall),
            Some(progress) => progress.check_at,
            None => self.settings.cleanup.delete.and_then(|retention| {
                if self.maintenance.used || retention.bytes.is_some_and(|limit| self.log.size() > limit) {
                    return Some(wall);
                }
                self.log.expires_at(&retention)
            }),
        };
        let deletable_at = expires_at.map(|at| now.plus(at.ms_since(wall)));
        let next = deletable_at.map(|at| BrokerContext::next_tick(at, interval));
        let scheduled = &mut self.maintenance.retention_check_at;
        *scheduled = next.map(|next| scheduled.map_or(next, |earlier| earlier.min(next)));
        *scheduled
    }

    /// Advances the log start offset and notifies readers and followers. Saves the deletion if tiering has ended (T6).
    pub(crate) fn advance_log_start(
        &mut self,
        partition: &Arc<Partition>,
        start: Offset,
        effects: &mut PostUnlock,
    ) -> Result<(), PartitionError> {
        // The store can have records from before the log start, so even their deletion is saved. It covers all of them,
        // because the client gets the log start as its low watermark.
        let moves = start > self.log.log_start();
        let must_save = self.has_left_tiering() && (moves || start > self.saved_start.offset);
        if !moves && !must_save {
            return Ok(());
        }
        if moves {
            self.log.advance_log_start(start)?;
        }
        if let Role::Leading(leader) = &mut self.role {
            leader.core.on_log_start(start);
            if must_save {
                let leader_epoch = leader.core.leader_epoch();
                self.saved_start = self.saved_start.moved_to(leader_epoch, self.log.log_start(), TieringPhase::Ended);
            }
        }
        self.wake_readers(effects);
        self.notify_followers(partition, effects);
        Ok(())
    }

    pub(super) fn roll(
        &mut self,
        partition: &Arc<Partition>,
        wall: WallMillis,
        effects: &mut PostUnlock,
    ) -> Result<(), PartitionError> {
        self.log.roll(wall)?;
        self.write_snapshot();
        self.request_flush(partition, effects);
        Ok(())
    }

    /// Returns a receiver that completes when all live replicas have deleted the records below `before`, or `None` if
    /// they already have. In a tiered partition, the metadata must also have recorded the new start.
    fn wait_for_deletion(&mut self, before: Offset) -> Option<oneshot::Receiver<Result<(), PartitionError>>> {
        let start = self.start();
        let Role::Leading(leader) = &mut self.role else { return None };
        if leader.core.low_watermark().min(start) >= before {
            return None;
        }
        let (done, replicated) = oneshot::channel();
        leader.delete_waiters.retain(|waiter| !waiter.done.is_closed());
        leader.delete_waiters.push(DeleteWaiter { before, done });
        Some(replicated)
    }

    /// Completes the DeleteRecords requests that all live replicas have now applied.
    pub(crate) fn complete_deletions(&mut self, effects: &mut PostUnlock) {
        let start = self.start();
        let Role::Leading(leader) = &mut self.role else { return };
        if leader.delete_waiters.is_empty() {
            return;
        }
        let low = leader.core.low_watermark().min(start);
        for waiter in leader.delete_waiters.extract_if(.., |waiter| waiter.before <= low) {
            effects.reply(waiter.done, Ok(()));
        }
    }

    /// Marks the log as used, and requests maintenance unless a run is already scheduled.
    pub(crate) fn mark_used(&mut self, partition: &Arc<Partition>, effects: &mut PostUnlock) {
        self.maintenance.used = true;
        if !self.maintenance.run_scheduled || self.tiering.awaits_append {
            self.request_maintenance(partition, effects);
        }
    }

    /// Makes sure that maintenance runs regularly while a transaction is open, so that the leader notices if it hangs.
    pub(crate) fn watch_transactions(&mut self, partition: &Arc<Partition>, effects: &mut PostUnlock) {
        if !self.maintenance.runs_soon && self.producers.has_open_transaction() {
            self.maintenance.runs_soon = true;
            self.request_maintenance(partition, effects);
        }
    }

    /// Requests a maintenance run as soon as possible, unless one is already requested.
    pub(crate) fn request_maintenance(&mut self, partition: &Arc<Partition>, effects: &mut PostUnlock) {
        self.maintenance.run_scheduled = true;
        if !std::mem::replace(&mut self.maintenance.run_requested, true) {
            effects.push(PartitionEffect::Maintenance(Arc::clone(partition)));
        }
    }

    /// Requests an immediate flush after an append, or sets a flush deadline, depending on the topic's settings.
    pub(crate) fn flush_after_append(
        &mut self,
        partition: &Arc<Partition>,
        rolled: bool,
        now: Millis,
        effects: &mut PostUnlock,
    ) {
        let unflushed = self.log.log_end().0 - self.log.recovery_point().0;
        if rolled || self.must_flush() || unflushed >= self.settings.flush.records {
            return self.request_flush(partition, effects);
        }
        if let Some(ms) = self.settings.flush.ms
            && self.maintenance.flush_at.is_none()
        {
            let at = now.plus(ms);
            self.maintenance.flush_at = Some(at);
            effects.push(PartitionEffect::WakeAt(Arc::clone(partition), at));
        }
    }

    /// Returns whether each append needs a flush: with `durability=fsync`, or while a reassignment adds this replica.
    fn must_flush(&self) -> bool {
        self.settings.policy.durability == Durability::Fsync
            || matches!(&self.role, Role::Following(follower) if follower.core.must_flush())
    }

    /// Requests a flush if `must_flush` is true and the log has unflushed records. Without this, records that an
    /// earlier process left in the page cache would stay unflushed and keep the replica out of the ISR.
    pub(crate) fn flush_if_required(&mut self, partition: &Arc<Partition>, effects: &mut PostUnlock) {
        let is_flushed = self.log.recovery_point() >= self.log.log_end();
        if self.must_flush() && !is_flushed {
            self.request_flush(partition, effects);
        }
    }

    pub(crate) fn request_flush(&mut self, partition: &Arc<Partition>, effects: &mut PostUnlock) {
        if !std::mem::replace(&mut self.maintenance.flush_requested, true) {
            effects.push(PartitionEffect::Flush(Arc::clone(partition)));
        }
    }
}

fn last_batches(rows: &[ProducerRow]) -> BTreeMap<ProducerId, LastBatch> {
    // A producer's rows are in ascending order, so the map keeps its last row.
    let last = |row: &ProducerRow| LastBatch {
        epoch: row.producer_epoch,
        last_offset: (row.last_offset.0 >= 0).then_some(row.last_offset),
    };
    rows.iter().map(|row| (row.producer_id, last(row))).collect()
}
