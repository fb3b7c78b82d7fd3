//! The follower role of a partition: opens a stream to the leader, appends its records and truncates the log.

use std::sync::Arc;

use crate::base::ids::{LeaderEpoch, NodeId, Offset};
use crate::log::EpochStart;
use crate::partition::effects::PartitionEffect;
use crate::partition::post_unlock::PostUnlock;
use crate::partition::state::{FollowerState, LogEpochs, Partition, PartitionInner, Role};
use crate::partition::{NotLeaderReason, PartitionError, ProducerLoader};
use crate::record::Batch;
use crate::replica::StreamId;
use crate::replica::effect::{FollowerEffect, OpenRequest, OpenResponse};
use crate::replica::follower::{DataAction, DataHeader, Watermarks};
use crate::replica::verifications::Verifications;

impl Partition {
    /// Returns the leader's node id and epoch, if this replica is following a leader.
    pub fn leader(&self) -> Option<(NodeId, LeaderEpoch)> {
        let state = self.lock();
        state.leader_hint.filter(|_| matches!(state.role, Role::Following(_)))
    }

    /// Makes this replica discard its log and replicate it again, once a leader confirms that it has a complete copy.
    pub fn require_fresh_copy(&self) {
        self.lock().follower().core.require_fresh_copy();
    }

    /// Returns the `Open` request to send to the leader for `stream`, or `None` if no stream should be opened now.
    pub fn open(self: &Arc<Self>, stream: StreamId) -> Option<OpenRequest> {
        self.with_state(|state, _| match &mut state.role {
            Role::Following(follower) if !state.is_disk_full => follower.core.open(stream, &LogEpochs(&state.log)),
            _ => None,
        })
    }

    /// Handles the leader's response to an `Open`. `epochs` lists the leader epochs of the records that will follow.
    pub fn on_opened(self: &Arc<Self>, stream: StreamId, opened: OpenResponse, epochs: Vec<EpochStart>) {
        self.with_state(|state, _| {
            if let Role::Following(follower) = &mut state.role {
                let high_watermark = follower.core.high_watermark();
                follower.core.on_opened(stream, opened, &LogEpochs(&state.log), &mut follower.effects);
                if follower.core.is_streaming_on(stream) {
                    state.log.expect_epochs(epochs);
                    state.log.store_epochs_if_needed(high_watermark);
                }
            }
        });
    }

    /// Appends batches received from the leader.
    pub fn on_data(
        self: &Arc<Self>,
        data: &DataHeader,
        marks: Watermarks,
        batches: &[Batch],
    ) -> Result<(), PartitionError> {
        let moment = self.context.moment();
        self.with_state(|state, after| {
            let Role::Following(follower) = &mut state.role else { return Ok(()) };
            if follower.core.on_data(data, &mut follower.effects) == DataAction::Append {
                let appended = state.log.append_as_follower(batches, moment.wall);
                state.on_appended(self, appended, batches, marks, moment, after)?;
            }
            Ok(())
        })
    }

    pub fn on_watermarks(self: &Arc<Self>, stream: StreamId, marks: Watermarks) {
        self.with_state(|state, _| {
            if let Role::Following(follower) = &mut state.role {
                follower.core.on_watermarks(stream, marks, &mut follower.effects);
            }
        });
    }

    /// Notifies the follower state machine that its stream ended or was rejected by the leader.
    pub fn on_leader_stream_closed(self: &Arc<Self>, stream: StreamId) {
        self.with_state(|state, _| {
            if let Role::Following(follower) = &mut state.role {
                follower.core.on_stream_closed(stream, &mut follower.effects);
            }
        });
    }

    /// Lowers the recovery point to an offset that would survive a crash during truncation to `to`, and returns it.
    /// Blocks on disk I/O.
    pub fn prepare_truncation(&self, to: Offset) -> Result<Offset, PartitionError> {
        Ok(self.lock().log.prepare_truncation(to)?)
    }

    /// Executes a [`PartitionEffect::Truncate`] unless it is already done or the epoch has changed. Blocks on disk I/O.
    ///
    /// The durable recovery point checkpoint must already be at or below the result of `prepare_truncation`.
    pub fn truncate(self: &Arc<Self>, to: Offset, epoch: LeaderEpoch) -> Result<(), PartitionError> {
        let moment = self.context.moment();
        self.with_state(|state, after| {
            if !state.is_follower_in(epoch) || !state.follower().core.should_truncate_to(to) {
                return Ok(());
            }
            state.truncations += 1;
            state.log.truncate_to(to)?;
            let end = state.log.log_end();
            state.roll_back_producers(end, moment);
            let truncated = PartitionError::NotLeader { leader: state.leader_hint, reason: NotLeaderReason::Truncated };
            state.commit_waiters.on_truncated(end, |writer| after.reply(writer, Err(truncated.clone())));
            let follower = state.follower();
            follower.core.on_truncated(end, &mut follower.effects);
            Ok(())
        })
    }

    /// Executes a [`PartitionEffect::ResetLog`] unless it is already done or the epoch has changed. Blocks on disk I/O.
    ///
    /// `checkpoint` must durably checkpoint that the log starts at `at` and has no recovery point. It is called only if
    /// the reset is about to happen, because a crash after that checkpoint loses all records.
    pub fn reset_log(
        self: &Arc<Self>,
        at: Offset,
        epoch: LeaderEpoch,
        checkpoint: impl FnOnce() -> Result<(), PartitionError>,
    ) -> Result<(), PartitionError> {
        let _role_guard = self.lock_role();
        if !self.lock().needs_reset(at, epoch) {
            return Ok(());
        }
        self.lock().log.lower_recovery_point(Offset(0));
        checkpoint()?;
        let moment = self.context.moment();
        self.with_state(|state, after| {
            if !state.needs_reset(at, epoch) {
                return Ok(()); // the log was closed, and the checkpoints are rewritten after closing
            }
            state.fail_commit_waiters(after);
            state.truncations += 1;
            state.log.truncate_fully_and_start_at(at, moment.wall)?;
            state.producers = ProducerLoader::new(moment).producers;
            state.verifications = Verifications::default(); // their end markers are skipped too
            let follower = state.follower();
            follower.core.on_restarted(at, &mut follower.effects);
            Ok(())
        })
    }

    /// Notifies the follower state machine that truncating or resetting the log failed.
    pub fn on_truncation_failed(self: &Arc<Self>) {
        self.with_state(|state, _| {
            if let Role::Following(follower) = &mut state.role {
                follower.core.on_truncation_failed(&mut follower.effects);
            }
        });
    }
}

impl PartitionInner {
    pub(crate) fn follower(&mut self) -> &mut FollowerState {
        match &mut self.role {
            Role::Following(follower) => follower,
            _ => unreachable!("a replica that is not the leader must be a follower"),
        }
    }

    fn needs_reset(&self, at: Offset, epoch: LeaderEpoch) -> bool {
        self.is_follower_in(epoch)
            && matches!(&self.role, Role::Following(follower) if follower.core.should_restart_at(at))
    }

    fn is_follower_in(&self, epoch: LeaderEpoch) -> bool {
        let is_current = self.leader_hint.is_some_and(|(_, current)| current == epoch);
        is_current && matches!(self.role, Role::Following(_))
    }

    pub(crate) fn run_follower_effects(&mut self, partition: &Arc<Partition>, after: &mut PostUnlock) {
        while let Role::Following(follower) = &mut self.role
            && !follower.effects.is_empty()
        {
            for effect in std::mem::take(&mut follower.effects) {
                self.run_follower_effect(partition, effect, after);
            }
        }
    }

    fn run_follower_effect(&mut self, partition: &Arc<Partition>, effect: FollowerEffect, after: &mut PostUnlock) {
        match effect {
            FollowerEffect::OpenAfter { ms } => after.effect(PartitionEffect::Open(Arc::clone(partition), ms)),
            FollowerEffect::Truncate { to } => {
                let Some((_, epoch)) = self.leader_hint else { return };
                after.effect(PartitionEffect::Truncate(Arc::clone(partition), to, epoch));
            }
            FollowerEffect::RestartAt { log_start } => {
                let Some((_, epoch)) = self.leader_hint else { return };
                after.effect(PartitionEffect::ResetLog(Arc::clone(partition), log_start, epoch));
            }
            FollowerEffect::WarnCommittedTruncated { from, diverged_at, high_watermark } => tracing::warn!(
                event = "log.truncated_below_high_watermark",
                topic = %partition.name, partition = %partition.index,
                records = high_watermark.0 - from.0, %from, %diverged_at, %high_watermark,
                "truncating committed records after an unclean leader election"
            ),
            FollowerEffect::Ack(ack) => after.effect(PartitionEffect::Acknowledge(Arc::clone(partition), ack)),
            // Producers from this replica's time as leader may still be waiting for a commit. Consumers only read from
            // the leader, but a standby coordinator replays committed records from this replica.
            FollowerEffect::HighWatermark(committed) => {
                self.on_high_watermark(committed, after);
            }
            FollowerEffect::LogStart(log_start) => {
                self.follow_log_start(log_start);
                if self.log.has_deletable_segments() || self.log.is_all_deleted() {
                    self.request_maintenance(partition, after);
                }
            }
            FollowerEffect::Fault(fault) => after.effect(PartitionEffect::Fault(Arc::clone(partition), fault)),
        }
    }

    fn follow_log_start(&mut self, log_start: Offset) {
        match self.log.advance_log_start(log_start) {
            Ok(()) => {
                if let Role::Following(follower) = &mut self.role {
                    follower.core.on_log_start(log_start, &mut follower.effects);
                }
            }
            Err(error) => tracing::error!(event = "log.failed", %error, "failed to advance the log start offset"),
        }
    }
}
