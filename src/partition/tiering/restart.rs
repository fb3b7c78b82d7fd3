//! Restarts a replica's log where the remote log ends, or at its leader's local start (T6).
//!
//! ```text
//!   any log ──reset──► empty, without producer state ──restore──► empty, with the state and epoch from the store
//! ```
//!
//! The reset is that of `roles/truncation.rs`. A log in the middle state neither leads nor opens a stream, and writes
//! no producer snapshot. The restore writes that snapshot last, so a crash at any point leads to another restore. A
//! log that has kept its records but has lost its snapshots is in the same state, and needs only the restore.
//!
//! A replica that is elected before its log is ready behaves as if the partition had no leader. It keeps the leadership
//! aside, and any other role replaces that. `restart_rules.rs` decides, and `broker/restarts.rs` performs the steps.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use tracing::error;

use super::agreement::{confirm_local_epoch, describe_doubt};
use super::epoch_history::EpochHistory;
use super::restart_rules::{self, LocalLog, RestartStep};
use super::start_state::StartState;
use crate::base::error::HintedError;
use crate::base::ids::{LeaderEpoch, Offset};
use crate::log::{EpochStart, LogError, ProducerVisitor};
use crate::metadata::remote::RemoteLog;
use crate::partition::effects::{PartitionEffect, PostUnlock};
use crate::partition::state::{Partition, PartitionInner, Role};
use crate::partition::{PartitionError, ProducerLoader, TargetRole};
use crate::replication_rules::effect::OpenRequest;

/// The next step of a restart, and the metadata from which it was derived.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RestartWork {
    pub step: RestartStep,
    pub remote: RemoteLog,
    /// Whether the log will need the producer state at the remote end.
    pub needs_store: bool,
    /// The epoch in which this replica is waiting to lead. A follower has none, and its only step is the restore.
    pub leader_epoch: Option<LeaderEpoch>,
}

impl Partition {
    /// Returns the next step of a [`PartitionEffect::Restart`]. If none is left, the replica begins to lead or follow,
    /// and the effect has ended. May write to the disk.
    pub(crate) fn next_restart_work(self: &Arc<Self>) -> Option<RestartWork> {
        self.with_state(|state, effects| {
            let is_usable = state.log.failure_reason().is_none() && !state.log.is_removed();
            let work = state.plan_restart().filter(|_| is_usable);
            state.is_restarting = work.is_some();
            if is_usable && work.is_none() {
                state.resume_role(self, effects);
            }
            work
        })
    }

    /// Performs a [`RestartStep::Restore`], unless it is no longer needed. Blocks on disk I/O.
    pub(crate) fn restore_start(self: &Arc<Self>, start: &StartState) -> Result<(), PartitionError> {
        // This lock keeps the log from being reset, moved or closed.
        let _flush_guard = self.lock_flush();
        let is_due = |state: &PartitionInner| {
            matches!(state.role, Role::Following(_))
                && state.log.replay_start() == start.at
                && state.lacks_start_state()
        };
        let snapshot = {
            let mut state = self.lock();
            if !is_due(&state) {
                return Ok(());
            }
            state.log.begin_restore(start.epoch)?
        };

        let report_failure = |error| self.context.effects.push([PartitionEffect::DiskFailed(Arc::clone(self), error)]);
        self.flush_exclusively(report_failure)?;

        // The whole local log follows the snapshot, and the reactors must not wait for the lock while it is read.
        let mut loader = ProducerLoader::new(self.context.moment());
        loader.visit_snapshot(start.at, start.producers.clone());
        let replayed = self.replay_unlocked(start.at, &mut loader, &is_due);
        if !is_due(&self.lock()) {
            return Ok(());
        }

        // The snapshot follows the corrected transaction indexes, because a log that has it is not restored again.
        let written = replayed.and_then(|next| snapshot.write(&start.producers).map(|()| next));

        self.with_state(|state, effects| {
            let mut restored = written.and_then(|next| state.log.finish_restore(&snapshot).map(|()| next));

            // If the start has passed this offset in the meantime, the replica may have gone on without the state.
            if restored.is_ok() && is_due(state) {
                restored = restored.and_then(|next| state.finish_replay(next, loader).map(|()| next));
                state.recount_producers();
                state.mark_used(self, effects); // schedules maintenance, which expires idle producers
            }
            if let Err(error) = &restored
                && !error.is_retriable()
            {
                state.log.fail(error);
            }
            restored.map(drop).map_err(PartitionError::from)
        })
    }

    /// Replays the batches from `from` up to the current end of the log. Returns the offset at which it has stopped.
    fn replay_unlocked(
        &self,
        mut from: Offset,
        loader: &mut ProducerLoader,
        is_due: &dyn Fn(&PartitionInner) -> bool,
    ) -> Result<Offset, LogError> {
        let end = self.lock().log.log_end();
        while from < end {
            let segment = self.lock().log.begin_replay(from)?;
            let Some(segment) = segment else { break };
            let replayed = segment.run(loader)?;
            from = replayed.next;

            // If segments were deleted in the meantime, the loader may have missed the start of a transaction.
            let mut state = self.lock();
            if is_due(&state) {
                state.log.index_aborts(&replayed)?;
            }
        }
        Ok(from)
    }

    /// Returns whether the topic is compacted, and this log covers every offset of `uploaded`.
    ///
    /// Such a list may be left from before the topic was compacted. Adopting it would end compaction, and could bring
    /// back values whose tombstones are gone.
    pub(crate) fn is_compacted_copy_of(&self, uploaded: RemoteLog) -> bool {
        let state = self.lock();
        state.settings.cleanup.compact.is_some() && restart_rules::covers(state.local_log(uploaded), uploaded)
    }

    /// Returns whether this replica was elected with a log that has other records than the store.
    pub(crate) fn has_diverged_from_store(&self) -> bool {
        let state = self.lock();
        state.awaited_lead.is_some() && state.meets_rule(|log, _| log.has_diverged)
    }

    /// Fails if `work` could follow from a conflict with the store that the batches do not confirm. Blocks on disk I/O.
    pub(crate) fn confirm_restart(&self, work: RestartWork) -> Result<(), HintedError> {
        // The other steps are needed whatever the log's epochs are, and an operator's choice needs no evidence.
        let is_search = work.step == RestartStep::Adopt && !work.remote.skips_store();
        if !is_search && work.step != RestartStep::Reset(Offset(0)) {
            return Ok(());
        }

        let (conflict, version) = {
            let state = self.lock();
            (EpochHistory::of_log(&state.log).find_remote_conflict(work.remote), state.log.version())
        };
        let Some(offset) = conflict else { return Ok(()) };
        let header = confirm_local_epoch(self, offset)?;

        let epochs = [EpochStart { epoch: header.leader_epoch, start: header.base_offset }];
        let batch = EpochHistory { start: header.base_offset, end: header.next_offset(), epochs: &epochs };
        if batch.find_remote_conflict(work.remote).is_some() {
            return Ok(());
        }

        // The conflict is in a gap that compaction has left, where the epoch file may only have a guess. A first record
        // from the leader that has written the last remote one shows that the guess is wrong (R2).
        let reason = describe_doubt(offset, "it has no record there, and its next record does not conflict");
        let mut state = self.lock();
        let is_at_start = state.log.is_unchanged_since(version) && offset == state.log.log_start();
        if is_at_start && work.remote.segments.is_some_and(|segments| segments.last_epoch == header.leader_epoch) {
            state.log.forget_epochs_before(header.base_offset);
            return Err(reason);
        }

        // A search leaves the choice to an operator, but a reset would give up records because of that guess.
        if is_search {
            return Ok(());
        }
        self.report_loss(&reason);
        Err(reason)
    }
}

impl PartitionInner {
    /// Returns whether the log must change, or the store be read, before this replica begins to lead in `epoch`.
    pub(in crate::partition) fn must_restart_to_lead(&self, epoch: LeaderEpoch) -> bool {
        let is_leading = matches!(&self.role, Role::Leading(leader) if leader.core.leader_epoch() == epoch);
        !is_leading && self.meets_rule(|log, remote| restart_rules::plan_leading(log, remote).is_some())
    }

    /// Returns whether the leadership in `epoch` is waiting for a reset of the log to `at`.
    pub(in crate::partition) fn needs_reset_to_lead(&self, at: Offset, epoch: LeaderEpoch) -> bool {
        let is_due = |work: RestartWork| work.step == RestartStep::Reset(at) && work.leader_epoch == Some(epoch);
        // Until an earlier reset is durable, a power loss could bring its records back behind the new start.
        !self.log.has_unsynced_truncation() && self.plan_restart().is_some_and(is_due)
    }

    /// Returns whether the log needs the producer state from the store.
    pub(in crate::partition) fn lacks_start_state(&self) -> bool {
        self.meets_rule(restart_rules::lacks_state)
    }

    /// Returns whether a snapshot would hide that the producer state lacks visible records. This does not depend on the
    /// remote end, because this replica's metadata may not have the latest upload yet.
    pub(in crate::partition) fn awaits_start_snapshot(&self) -> bool {
        let start = self.remote.map_or(Offset(0), |remote| remote.start);
        self.is_tiered() && start < self.log.producers_known_from()
    }

    /// Adds to a follower's request what its leader must know about the remote log.
    pub(in crate::partition) fn complete_open(&self, open: OpenRequest) -> OpenRequest {
        let remote_end = self.remote.map_or(Offset(0), |remote| remote.end());
        OpenRequest { remote_end, needs_comparison: self.meets_rule(restart_rules::needs_comparison), ..open }
    }

    /// Returns whether a follower must try again later, because one of the two replicas is not ready.
    pub(in crate::partition) fn must_delay_open(&self, open: &OpenRequest) -> bool {
        if self.awaited_lead.is_some() {
            return true;
        }

        // A follower whose log ends at the local start checks that log against the remote log. If its metadata lacks
        // the upload, it takes the earlier records for deleted ones, and would go on without their producers.
        let is_uninformed = open.log_end == self.log.log_start() && open.remote_end < open.log_end;
        let needs_upload = self.remote.is_some_and(|it| restart_rules::follows_remote_record(open.log_end, it));
        matches!(self.role, Role::Leading(_)) && is_uninformed && needs_upload
    }

    pub(in crate::partition) fn request_restart(&mut self, partition: &Arc<Partition>, effects: &mut PostUnlock) {
        if !std::mem::replace(&mut self.is_restarting, true) {
            effects.push(PartitionEffect::Restart(Arc::clone(partition)));
        }
    }

    /// Replays the batches that were appended during `replay_unlocked`, and takes the producer state from `loader`.
    fn finish_replay(&mut self, mut from: Offset, mut loader: ProducerLoader) -> Result<(), LogError> {
        while let Some(segment) = self.log.begin_replay(from)? {
            let replayed = segment.run(&mut loader)?;
            self.log.index_aborts(&replayed)?;
            from = replayed.next;
        }
        self.replace_producers(loader);
        self.log.mark_producers_known();
        Ok(())
    }

    fn plan_restart(&self) -> Option<RestartWork> {
        let remote = self.remote?;
        let log = self.local_log(remote);
        let leader_epoch = self.awaited_lead.as_ref().map(|assignment| assignment.leader_epoch);
        let step = if leader_epoch.is_some() {
            restart_rules::plan_leading(log, remote)?
        } else {
            // Without a leader, there is no stream to prepare for. The next leader's first request starts this again.
            let has_leader = matches!(self.role, Role::Following(_)) && self.leader_hint.is_some();
            (has_leader && restart_rules::lacks_state(log, remote)).then_some(RestartStep::Restore(log.replay_start))?
        };
        let needs_store = remote.has_records() && self.settings.tiering.is_enabled;
        Some(RestartWork { step, remote, needs_store, leader_epoch })
    }

    fn resume_role(&mut self, partition: &Arc<Partition>, effects: &mut PostUnlock) {
        if let Some(assignment) = self.awaited_lead.take() {
            if let Err(error) = self.apply_role(partition, &TargetRole::Lead(*assignment), effects) {
                let topic = &partition.name;
                error!(event = "partition.failed", %topic, partition = %partition.index, %error, "a replica failed");
            }
        } else if matches!(self.role, Role::Following(_)) {
            effects.push(PartitionEffect::Open(Arc::clone(partition), 0));
        }
    }

    /// Applies one of the rules. None of them holds for a partition without a remote log.
    fn meets_rule(&self, rule: impl FnOnce(LocalLog, RemoteLog) -> bool) -> bool {
        self.remote.is_some_and(|remote| rule(self.local_log(remote), remote))
    }

    fn local_log(&self, remote: RemoteLog) -> LocalLog {
        LocalLog {
            start: self.log.log_start(),
            end: self.log.log_end(),
            replay_start: self.log.replay_start(),
            has_diverged: EpochHistory::of_log(&self.log).find_remote_conflict(remote).is_some(),
            // Switching tiering off gives up the remote records. That needs a leader, even if the store is lost.
            // The controller keeps tiering off until the records are gone.
            knows_producers: self.log.producers_known_from() <= remote.start || !self.settings.tiering.is_enabled,
            has_open_transaction: self.producers.has_open_transaction(),
        }
    }
}
