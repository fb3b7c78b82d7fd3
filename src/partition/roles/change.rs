//! Switches a partition between the leader and follower roles, and applies metadata and timer events to it.

use std::sync::Arc;

use crate::base::ids::{LeaderEpoch, NodeId, Offset};
use crate::base::time::Millis;
use crate::config::internal_topics::CONSUMER_OFFSETS;
use crate::partition::effects::{PartitionEffect, PostUnlock};
use crate::partition::state::{DeleteWaiter, FollowerState, LeaderState, Partition, PartitionInner, Role};
use crate::partition::tiering::lead_state::TieringState;
use crate::partition::{NotLeaderReason, PartitionError, TopicSettings};
use crate::replication_rules::follower::{Follower, FollowerEffects, Leadership};
use crate::replication_rules::isr::{BrokerStatus, IsrProposal, ProposalOutcome};
use crate::replication_rules::leader::{Leader, LeaderAssignment, LeaderEffects};

/// The role that the cluster metadata assigns to a replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TargetRole {
    Lead(LeaderAssignment),
    Follow(Leadership),
    /// The partition has no leader.
    Wait,
}

impl Partition {
    /// Runs `act` under the partition lock, then unlocks and runs the replies and other actions that `act` queued.
    pub(in crate::partition) fn with_state<T>(
        self: &Arc<Self>,
        act: impl FnOnce(&mut PartitionInner, &mut PostUnlock) -> T,
    ) -> T {
        let mut effects = PostUnlock::default();
        let result = {
            let mut state = self.lock();
            let result = act(&mut state, &mut effects);
            state.run_effects(self, &mut effects);
            result
        };
        effects.run(&self.context.effects);
        result
    }

    /// Switches to the role that the metadata assigns. Applying the same role again has no effect.
    pub fn apply_role(self: &Arc<Self>, target_role: &TargetRole) -> Result<(), PartitionError> {
        self.with_state(|state, effects| state.apply_role(self, target_role, effects))
    }

    /// Applies new topic settings and the role atomically, so that a leader never combines settings and an ISR from
    /// different metadata versions.
    pub fn configure(
        self: &Arc<Self>,
        settings: TopicSettings,
        target_role: &TargetRole,
    ) -> Result<(), PartitionError> {
        self.with_state(|state, effects| {
            state.settings = settings;
            state.log.set_options(settings.log);
            state.request_maintenance(self, effects);
            state.apply_role(self, target_role, effects)
        })
    }

    /// Stops all disk writes by this replica, because it is being deleted or its log has failed. This also stops tasks
    /// that still reference the replica, which could otherwise write into a new replica's directory of the same name.
    pub(crate) fn mark_removed(&self) {
        self.lock().log.mark_removed();
    }

    /// Blocks until the disk calls that started before `mark_removed` have returned. Call this before the log's
    /// directory is renamed or reused.
    pub(crate) fn wait_for_disk_calls(&self) {
        let wait = self.lock().log.disk_call_waiter();
        wait();
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.lock().log.is_removed()
    }

    /// Returns whether the log was closed or removed. Jobs that were queued before then fail, which needs no report.
    pub fn is_out_of_use(&self) -> bool {
        self.lock().log.is_out_of_use()
    }

    /// Notifies the leader state machine that the status of broker `id` changed in the metadata.
    pub fn on_broker_changed(self: &Arc<Self>, id: NodeId, status: BrokerStatus) {
        let now = self.context.now();
        self.with_state(|state, _| {
            if let Role::Leading(leader) = &mut state.role {
                leader.core.on_broker_changed(id, status, now, &mut leader.effects);
            }
            if let Some(assignment) = state.postponed_lead()
                && let Some(replica) = assignment.replicas.iter_mut().find(|replica| replica.id == id)
            {
                replica.status = status;
            }
        });
    }

    /// Handles the timer set by a [`PartitionEffect::WakeAt`]. Returns the earliest deadline that is still ahead,
    /// because the broker keeps only one timer for each partition.
    pub fn tick(self: &Arc<Self>) -> Option<Millis> {
        let now = self.context.now();
        self.with_state(|state, effects| {
            if state.maintenance.flush_at.is_some_and(|at| at <= now) {
                state.request_flush(self, effects);
            }
            let mut leader_deadline = None;
            if let Role::Leading(leader) = &mut state.role {
                leader.core.tick(now, &mut leader.effects);
                leader_deadline = leader.core.wake_at();
            }

            let deadlines = [state.maintenance.flush_at, leader_deadline];
            deadlines.into_iter().flatten().filter(|at| *at > now).min()
        })
    }

    /// Passes the result of a [`PartitionEffect::Propose`] to the leader state machine.
    pub fn on_proposal_outcome(self: &Arc<Self>, proposal: &IsrProposal, outcome: ProposalOutcome) {
        let now = self.context.now();
        self.with_state(|state, _| {
            if let Role::Leading(leader) = &mut state.role {
                leader.core.on_proposal_outcome(proposal, outcome, now, &mut leader.effects);
            }
        });
    }
}

impl Role {
    pub(in crate::partition) fn follower(core: Follower) -> Self {
        Self::Following(FollowerState { core, effects: FollowerEffects::new(), acks: None })
    }

    /// Returns the leader state machine, or a `NotLeader` error that carries `leader` as a hint for the client.
    pub(in crate::partition) fn as_leader(
        &self,
        leader: Option<(NodeId, LeaderEpoch)>,
    ) -> Result<&Leader, PartitionError> {
        let reason = if leader.is_some() { NotLeaderReason::Follower } else { NotLeaderReason::NoLeader };
        match self {
            Self::Leading(leading) => Ok(&leading.core),
            _ => Err(PartitionError::NotLeader { leader, reason }),
        }
    }

    pub(in crate::partition) fn high_watermark(&self) -> Offset {
        match self {
            Self::Leading(leader) => leader.core.high_watermark(),
            Self::Following(follower) => follower.core.high_watermark(),
            Self::Changing => unreachable!("the replica should not be in the middle of a role change"),
        }
    }
}

impl PartitionInner {
    pub(in crate::partition) fn apply_role(
        &mut self,
        partition: &Arc<Partition>,
        target_role: &TargetRole,
        effects: &mut PostUnlock,
    ) -> Result<(), PartitionError> {
        // A replica cannot lead until its pending reset is done. See `truncation.rs`.
        if let Some(deferred_lead) = self.deferred_lead() {
            *deferred_lead = None;
            if let TargetRole::Lead(assignment) = target_role {
                *deferred_lead = Some(assignment.clone());
                return Ok(());
            }
        }

        // T6: a replica cannot lead either until its log continues the remote log. It acts as if there were no leader.
        self.awaited_lead = None;
        if let TargetRole::Lead(assignment) = target_role
            && self.must_restart_to_lead(assignment.leader_epoch)
        {
            self.apply_role(partition, &TargetRole::Wait, effects)?;
            self.awaited_lead = Some(Box::new(assignment.clone()));
            self.request_restart(partition, effects);
            return Ok(());
        }

        let context = &partition.context;
        let now = partition.context.now();
        self.wake_follower_readers(effects);
        match target_role {
            TargetRole::Lead(assignment) => {
                self.mark_used(partition, effects);
                self.become_leader(context.me, assignment, now, effects)?;
                self.watch_transactions(partition, effects);
                if self.is_tiered() {
                    self.request_maintenance(partition, effects); // continues the previous leader's uploads
                }
                self.append_parked(partition, effects);
            }
            TargetRole::Follow(leadership) => {
                if !self.producers.is_empty() {
                    self.mark_used(partition, effects); // schedules maintenance, which expires idle producers
                }
                self.leader_hint = Some((leadership.leader, leadership.leader_epoch));
                if self.step_down(effects) {
                    self.is_disk_full = false; // an append that failed as leader must not block following
                }
                // Let pending consumer offset commits wait for their outcome. If they failed now, the client's retry
                // could overwrite later commits that the new leader already has.
                let awaits_outcome = *partition.name == *CONSUMER_OFFSETS.name && context.lease.is_held(now);
                if !awaits_outcome {
                    self.fail_commit_waiters(effects);
                }
                let follower = self.follower();
                follower.core.follow(*leadership, &mut follower.effects);
                self.reject_parked(effects);
            }
            TargetRole::Wait => {
                // The controller may now compare the replicas' logs. This log must stop growing, as leader and as
                // follower, so that its report stays true until the election.
                self.leader_hint = None;
                self.resign(effects);
                self.follower().core.detach();
                self.reject_parked(effects);
            }
        }
        self.flush_if_required(partition, effects);
        Ok(())
    }

    pub(in crate::partition) fn become_leader(
        &mut self,
        me: NodeId,
        assignment: &LeaderAssignment,
        now: Millis,
        effects: &mut PostUnlock,
    ) -> Result<(), PartitionError> {
        self.leader_hint = Some((me, assignment.leader_epoch));

        // Within one epoch, the followers' streams and acknowledgements stay valid (R11). A new epoch needs a new state
        // machine even on the same leader, because every follower must compare its log again.
        if let Role::Leading(leader) = &mut self.role {
            if leader.core.leader_epoch() == assignment.leader_epoch {
                leader.core.on_partition_changed(assignment, self.settings.policy, now, &mut leader.effects);
                return Ok(());
            }
            // Producers keep waiting for their commits, because the log is unchanged in the new epoch.
            self.step_down(effects);
        }

        // R14: record the new epoch at the log end offset before accepting any append. Followers find from that entry
        // where their logs diverge, and an election ranks this log by it even if the epoch has no records.
        self.log.begin_epoch(assignment.leader_epoch)?;
        self.log.store_epochs_if_needed(self.role.high_watermark());
        self.log.forget_expiry_past_end();

        let Role::Following(follower) = std::mem::replace(&mut self.role, Role::Changing) else {
            unreachable!("a replica that is not the leader must be a follower")
        };
        let mut pending = LeaderEffects::new();
        let core = follower.core.lead(me, assignment, self.settings.policy, now, &mut pending);
        self.role =
            Role::Leading(LeaderState { core, effects: pending, streams: Vec::new(), delete_waiters: Vec::new() });

        // A follower verifies batches too, so that it can append them as soon as it is elected. It relies on seeing the
        // marker if their transaction ends in the meantime, but an unclean election can lose that marker.
        if self.may_have_lost_records() {
            self.verifications.invalidate_all();
        }
        self.ignore_copied_producers();
        Ok(())
    }

    /// Steps down if this replica is the leader, and fails the produce requests that are waiting for a commit.
    pub(in crate::partition) fn resign(&mut self, effects: &mut PostUnlock) {
        self.step_down(effects);
        self.fail_commit_waiters(effects);
    }

    /// Switches from leader to follower, and returns whether this replica was the leader. Records that are not
    /// committed yet may still be committed by the next leader.
    pub(in crate::partition) fn step_down(&mut self, effects: &mut PostUnlock) -> bool {
        if !matches!(self.role, Role::Leading(_)) {
            return false;
        }
        let Role::Leading(leader) = std::mem::replace(&mut self.role, Role::Changing) else {
            unreachable!("the replica should still be the leader")
        };
        self.role = Role::follower(leader.core.resign());
        self.tiering = TieringState::default();
        let error = self.resigned_error();
        for DeleteWaiter { done, .. } in leader.delete_waiters {
            effects.reply(done, Err(error.clone()));
        }
        self.wake_readers(effects);
        leader.streams.iter().for_each(|stream| effects.reject_stream(stream.id));
        true
    }

    /// Fails the produce requests that are waiting for a commit, so that their clients look for the new leader.
    pub(in crate::partition) fn fail_commit_waiters(&mut self, effects: &mut PostUnlock) {
        let error = self.resigned_error();
        self.commit_waiters.drain(|waiter| effects.reply(waiter, Err(error.clone())));
    }

    pub(in crate::partition) fn resigned_error(&self) -> PartitionError {
        PartitionError::NotLeader { leader: self.leader_hint, reason: NotLeaderReason::Resigned }
    }

    /// Runs the state machine's pending effects. Those that must not run under the lock are queued in `effects`.
    pub(in crate::partition) fn run_effects(&mut self, partition: &Arc<Partition>, effects: &mut PostUnlock) {
        self.run_leader_effects(partition, effects);
        self.run_follower_effects(partition, effects);
        self.complete_deletions(effects);
        self.report_failed_log(partition, effects);
    }

    /// If the log has failed and this is not reported yet, tells the broker so that another replica can take over.
    fn report_failed_log(&mut self, partition: &Arc<Partition>, effects: &mut PostUnlock) {
        if let Some(cause) = self.log.failure_reason().filter(|_| !self.failure_reported) {
            effects.push(PartitionEffect::LogFailed(Arc::clone(partition), Arc::clone(cause)));
            self.failure_reported = true;
        }
    }
}
