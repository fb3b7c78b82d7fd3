//! Following: what a partition asks of its leader, and what it does with the answers.

use std::sync::Arc;

use super::effects::PartitionEffect;
use super::post_unlock::PostUnlock;
use super::state::{Epochs, FollowerState, Partition, Role, State};
use super::{NotLeaderReason, PartitionError, ProducersFound};
use crate::base::ids::{LeaderEpoch, NodeId, Offset};
use crate::log::EpochStart;
use crate::record::Batch;
use crate::replica::StreamId;
use crate::replica::effect::{FollowerEffect, Open, Opened};
use crate::replica::follower::{Data, Marks, Taken};
use crate::replica::verifications::Verifications;

impl Partition {
    /// Whom this replica follows, and in which epoch.
    pub fn leader(&self) -> Option<(NodeId, LeaderEpoch)> {
        let state = self.lock();
        state.leader_hint.filter(|_| matches!(state.role, Role::Following(_)))
    }

    /// Makes this replica discard its log and copy it again, once a leader has confirmed that it has all of it.
    pub fn require_fresh_copy(&self) {
        self.lock().follower().core.require_fresh_copy();
    }

    /// There is a connection to the leader: returns the Open to send on it, if any.
    pub fn open(self: &Arc<Self>, stream: StreamId) -> Option<Open> {
        self.within(|state, _| match &mut state.role {
            Role::Following(follower) if !state.wants_room => follower.core.open(stream, &Epochs(&state.log)),
            _ => None,
        })
    }

    /// The leader has answered an Open; `epochs` are those of all that it sends from here on.
    pub fn on_opened(self: &Arc<Self>, stream: StreamId, opened: Opened, epochs: Vec<EpochStart>) {
        self.within(|state, _| {
            if let Role::Following(follower) = &mut state.role {
                let high_watermark = follower.core.high_watermark();
                follower.core.on_opened(stream, opened, &Epochs(&state.log), &mut follower.effects);
                if follower.core.copies_on(stream) {
                    state.log.expect_epochs(epochs);
                    state.log.store_epochs_if_needed(high_watermark);
                }
            }
        });
    }

    /// The leader sent whole batches.
    pub fn on_data(self: &Arc<Self>, data: &Data, marks: Marks, batches: &[Batch]) -> Result<(), PartitionError> {
        let moment = self.context.moment();
        self.within(|state, after| {
            let Role::Following(follower) = &mut state.role else { return Ok(()) };
            if follower.core.on_data(data, &mut follower.effects) == Taken::Append {
                let appended = state.log.append_as_follower(batches, moment.wall);
                state.on_appended(self, appended, batches, marks, moment, after)?;
            }
            Ok(())
        })
    }

    pub fn on_marks(self: &Arc<Self>, stream: StreamId, marks: Marks) {
        self.within(|state, _| {
            if let Role::Following(follower) = &mut state.role {
                follower.core.on_marks(stream, marks, &mut follower.effects);
            }
        });
    }

    /// The stream to the leader ended, or the leader refused it.
    pub fn on_leader_gone(self: &Arc<Self>, stream: StreamId) {
        self.within(|state, _| {
            if let Role::Following(follower) = &mut state.role {
                follower.core.on_stream_closed(stream, &mut follower.effects);
            }
        });
    }

    /// Before a truncation to this offset: lowers the recovery point to what would survive a crash in the middle of it,
    /// and returns it. Waits for the disk.
    pub fn prepare_truncation(&self, to: Offset) -> Result<Offset, PartitionError> {
        Ok(self.lock().log.prepare_truncation(to)?)
    }

    /// Does a [`PartitionEffect::Truncate`], unless it was done or another epoch has begun since. Waits for the disk:
    /// for a worker.
    ///
    /// Before it, the recovery point's checkpoint must be durable at or below what `prepare_truncation` said.
    pub fn truncate(self: &Arc<Self>, to: Offset, epoch: LeaderEpoch) -> Result<(), PartitionError> {
        let moment = self.context.moment();
        self.within(|state, after| {
            if !state.follows_in(epoch) || !state.follower().core.is_to_be_cut(to) {
                return Ok(());
            }
            state.truncations += 1;
            state.log.truncate_to(to)?;
            let end = state.log.log_end();
            state.roll_back_producers(end, moment);
            let truncated = PartitionError::NotLeader { leader: state.leader_hint, reason: NotLeaderReason::Truncated };
            state.writers.on_truncated(end, |writer| after.answer(writer, Err(truncated.clone())));
            let follower = state.follower();
            follower.core.on_truncated(end, &mut follower.effects);
            Ok(())
        })
    }

    /// Does a [`PartitionEffect::StartOver`], unless it was done or another epoch has begun since. Waits for the disk:
    /// for a worker.
    ///
    /// `note` has the checkpoints say, durably, that the log begins there and is without a recovery point. It is called
    /// only if that is about to become true: a crash after it costs all records.
    pub fn start_over(
        self: &Arc<Self>,
        at: Offset,
        epoch: LeaderEpoch,
        note: impl FnOnce() -> Result<(), PartitionError>,
    ) -> Result<(), PartitionError> {
        let _role_stays = self.hold_role();
        if !self.lock().is_to_start_over(at, epoch) {
            return Ok(());
        }
        self.lock().log.distrust_from(Offset(0));
        note()?;
        let moment = self.context.moment();
        self.within(|state, after| {
            if !state.is_to_start_over(at, epoch) {
                return Ok(()); // the log was closed; the checkpoints are written once more after that
            }
            state.refuse_writers(after);
            state.truncations += 1;
            state.log.truncate_fully_and_start_at(at, moment.wall)?;
            state.producers = ProducersFound::new(moment).producers;
            state.verifications = Verifications::default(); // the markers that end them are skipped, too
            let follower = state.follower();
            follower.core.on_restarted(at, &mut follower.effects);
            Ok(())
        })
    }

    /// The log could not be cut, or emptied.
    pub fn on_not_cut(self: &Arc<Self>) {
        self.within(|state, _| {
            if let Role::Following(follower) = &mut state.role {
                follower.core.on_not_cut(&mut follower.effects);
            }
        });
    }
}

impl State {
    pub(super) fn follower(&mut self) -> &mut FollowerState {
        match &mut self.role {
            Role::Following(follower) => follower,
            _ => unreachable!("a replica that does not lead follows"),
        }
    }

    fn is_to_start_over(&self, at: Offset, epoch: LeaderEpoch) -> bool {
        self.follows_in(epoch) && matches!(&self.role, Role::Following(follower) if follower.core.is_to_restart(at))
    }

    fn follows_in(&self, epoch: LeaderEpoch) -> bool {
        let is_current = self.leader_hint.is_some_and(|(_, current)| current == epoch);
        is_current && matches!(self.role, Role::Following(_))
    }

    pub(super) fn settle_following(&mut self, partition: &Arc<Partition>, after: &mut PostUnlock) {
        while let Role::Following(follower) = &mut self.role
            && !follower.effects.is_empty()
        {
            for effect in std::mem::take(&mut follower.effects) {
                self.follow_up(partition, effect, after);
            }
        }
    }

    fn follow_up(&mut self, partition: &Arc<Partition>, effect: FollowerEffect, after: &mut PostUnlock) {
        match effect {
            FollowerEffect::OpenAfter { ms } => after.effect(PartitionEffect::Open(Arc::clone(partition), ms)),
            FollowerEffect::Truncate { to } => {
                let Some((_, epoch)) = self.leader_hint else { return };
                after.effect(PartitionEffect::Truncate(Arc::clone(partition), to, epoch));
            }
            FollowerEffect::RestartAt { log_start } => {
                let Some((_, epoch)) = self.leader_hint else { return };
                after.effect(PartitionEffect::StartOver(Arc::clone(partition), log_start, epoch));
            }
            FollowerEffect::WarnCommittedTruncated { from, diverged_at, high_watermark } => tracing::warn!(
                event = "log.truncated_below_high_watermark",
                topic = %partition.name, partition = %partition.index,
                records = high_watermark.0 - from.0, %from, %diverged_at, %high_watermark,
                "truncating committed records after an unclean leader election"
            ),
            FollowerEffect::Ack(ack) => after.effect(PartitionEffect::Acknowledge(Arc::clone(partition), ack)),
            // Producers may still wait here for appends of when this replica led. Consumers read from the leader, but a
            // coordinator that stands by replays what is committed here.
            FollowerEffect::HighWatermark(committed) => {
                self.on_high_watermark(committed, after);
            }
            FollowerEffect::LogStart(log_start) => {
                self.advance_start(log_start);
                if self.log.has_dead_segments() || self.log.is_all_deleted() {
                    self.upkeep_when_due(partition, after);
                }
            }
            FollowerEffect::Fault(fault) => after.effect(PartitionEffect::Fault(Arc::clone(partition), fault)),
        }
    }

    fn advance_start(&mut self, log_start: Offset) {
        match self.log.advance_log_start(log_start) {
            Ok(()) => {
                if let Role::Following(follower) = &mut self.role {
                    follower.core.on_log_start(log_start, &mut follower.effects);
                }
            }
            Err(error) => tracing::error!(event = "log.failed", %error, "a log's start could not be moved"),
        }
    }
}
