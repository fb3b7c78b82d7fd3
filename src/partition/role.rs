//! How a partition changes its role, and learns what concerns it.

use std::sync::Arc;

use super::effects::PartitionEffect;
use super::post_unlock::PostUnlock;
use super::state::{Deleter, FollowerState, LeaderState, Partition, Role, State};
use super::{NotLeaderReason, PartitionError, TopicSettings};
use crate::base::ids::{LeaderEpoch, NodeId, Offset};
use crate::base::time::Millis;
use crate::config::internal_topics::CONSUMER_OFFSETS;
use crate::replica::follower::{Follower, FollowerEffects, Leadership};
use crate::replica::isr::{Outcome, Proposal, Standing};
use crate::replica::leader::{Assignment, Leader, LeaderEffects};

/// What metadata says that a replica is to do.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TargetRole {
    Lead(Assignment),
    Follow(Leadership),
    /// There is no leader.
    Wait,
}

impl Partition {
    /// Runs `act` under the lock, and carries out what follows from it after the lock was released.
    pub(super) fn within<T>(self: &Arc<Self>, act: impl FnOnce(&mut State, &mut PostUnlock) -> T) -> T {
        let mut after = PostUnlock::default();
        let result = {
            let mut state = self.lock();
            let result = act(&mut state, &mut after);
            state.settle(self, &mut after);
            result
        };
        after.carry_out(&self.context.effects);
        result
    }

    /// Takes up the role that metadata assigns. Calling it again with the same role changes nothing.
    pub fn apply_role(self: &Arc<Self>, target_role: &TargetRole) -> Result<(), PartitionError> {
        let _no_other_change = self.hold_role();
        self.within(|state, after| state.apply_role(self, target_role, after))
    }

    /// The topic's settings have changed, and perhaps the role with them. Both are taken up at once, or a leader could
    /// go by the settings of one moment and the ISR of another.
    pub fn configure(
        self: &Arc<Self>,
        settings: TopicSettings,
        target_role: &TargetRole,
    ) -> Result<(), PartitionError> {
        let _no_other_change = self.hold_role();
        self.within(|state, after| {
            state.settings = settings;
            state.log.set_options(settings.log);
            state.upkeep_when_due(self, after);
            state.apply_role(self, target_role, after)
        })
    }

    /// This node no longer has a replica here, and the files are about to go; or the log has failed, and they stay as
    /// they are. From now on this value changes nothing on the disk, even where it is still in use: a new partition may
    /// soon have the same folder name.
    pub fn mark_removed(&self) {
        self.lock().log.mark_removed();
    }

    pub fn is_removed(&self) -> bool {
        self.lock().log.is_removed()
    }

    /// Metadata tells something new of a fellow broker.
    pub fn on_broker_changed(self: &Arc<Self>, id: NodeId, standing: Standing) {
        let now = self.context.now();
        self.within(|state, _| {
            if let Role::Leading(leader) = &mut state.role {
                leader.core.on_broker_changed(id, standing, now, &mut leader.effects);
            }
        });
    }

    /// The time of a [`PartitionEffect::WakeAt`] has come.
    pub fn tick(self: &Arc<Self>) {
        let now = self.context.now();
        self.within(|state, after| {
            if state.maintenance.flush_at.is_some_and(|at| at <= now) {
                state.flush_when_due(self, after);
            }
            if let Role::Leading(leader) = &mut state.role {
                leader.core.tick(now, &mut leader.effects);
            }
        });
    }

    /// What became of a [`PartitionEffect::Propose`].
    pub fn on_proposal_outcome(self: &Arc<Self>, proposal: &Proposal, outcome: Outcome) {
        let now = self.context.now();
        self.within(|state, _| {
            if let Role::Leading(leader) = &mut state.role {
                leader.core.on_proposal_outcome(proposal, outcome, now, &mut leader.effects);
            }
        });
    }
}

impl Role {
    pub(super) fn follower(core: Follower) -> Self {
        Self::Following(FollowerState { core, effects: FollowerEffects::new() })
    }

    /// The leader's core, for what only a leader does. `leader` is who leads, as far as it is known.
    pub(super) fn leading(&self, leader: Option<(NodeId, LeaderEpoch)>) -> Result<&Leader, PartitionError> {
        let reason = if leader.is_some() { NotLeaderReason::Follows } else { NotLeaderReason::NoLeader };
        match self {
            Self::Leading(leading) => Ok(&leading.core),
            _ => Err(PartitionError::NotLeader { leader, reason }),
        }
    }

    pub(super) fn high_watermark(&self) -> Offset {
        match self {
            Self::Leading(leader) => leader.core.high_watermark(),
            Self::Following(follower) => follower.core.high_watermark(),
            Self::Changing => unreachable!("a role changes hands within one call"),
        }
    }
}

impl State {
    fn apply_role(
        &mut self,
        partition: &Arc<Partition>,
        target_role: &TargetRole,
        after: &mut PostUnlock,
    ) -> Result<(), PartitionError> {
        let (context, now) = (&partition.context, partition.context.now());
        match target_role {
            TargetRole::Lead(assignment) => {
                self.enter_upkeep(partition, after);
                self.lead(context.me, assignment, now, after)?;
                self.append_parked(partition, after);
            }
            TargetRole::Follow(leadership) => {
                if !self.producers.is_empty() {
                    self.enter_upkeep(partition, after); // which forgets them in time
                }
                self.leader_hint = Some((leadership.leader, leadership.leader_epoch));
                if self.step_down(after) {
                    self.wants_room = false; // what it could not append is not what it has to copy
                }
                // A commit of offsets that is refused comes again, after later ones that the next leader has too.
                let awaits_outcome = *partition.name == *CONSUMER_OFFSETS.name && context.lease.is_held(now);
                if !awaits_outcome {
                    self.refuse_writers(after);
                }
                let follower = self.follower();
                follower.core.follow(*leadership, &mut follower.effects);
                self.refuse_parked(after);
            }
            TargetRole::Wait => {
                self.leader_hint = None;
                self.resign(after);
                self.follower().core.detach();
                self.refuse_parked(after);
            }
        }
        self.flush_if_promised(partition, after);
        Ok(())
    }

    pub(super) fn lead(
        &mut self,
        me: NodeId,
        assignment: &Assignment,
        now: Millis,
        after: &mut PostUnlock,
    ) -> Result<(), PartitionError> {
        self.leader_hint = Some((me, assignment.leader_epoch));
        if let Role::Leading(leader) = &mut self.role {
            if leader.core.leader_epoch() == assignment.leader_epoch {
                leader.core.on_partition_changed(assignment, self.settings.policy, now, &mut leader.effects);
                return Ok(());
            }
            // Whoever waits for a commit goes on to wait: the log stays as it is.
            self.step_down(after);
        }
        // R14: the epoch begins where the log ends, before anything is taken in it.
        self.log.begin_epoch(assignment.leader_epoch)?;
        self.log.store_epochs_if_needed(self.role.high_watermark());
        let Role::Following(follower) = std::mem::replace(&mut self.role, Role::Changing) else {
            unreachable!("a replica that does not lead follows")
        };
        let mut effects = LeaderEffects::new();
        let core = follower.core.lead(me, assignment, self.settings.policy, now, &mut effects);
        self.role = Role::Leading(LeaderState { core, effects, streams: Vec::new(), deleters: Vec::new() });
        Ok(())
    }

    /// Stops leading, if it did, and refuses the producers that wait for a commit.
    pub(super) fn resign(&mut self, after: &mut PostUnlock) {
        self.step_down(after);
        self.refuse_writers(after);
    }

    /// Stops leading; says whether it did. What was appended and is not committed yet may be committed by the next
    /// leader, of which a replica that follows it learns.
    pub(super) fn step_down(&mut self, after: &mut PostUnlock) -> bool {
        if !matches!(self.role, Role::Leading(_)) {
            return false;
        }
        let Role::Leading(leader) = std::mem::replace(&mut self.role, Role::Changing) else { unreachable!("checked") };
        self.role = Role::follower(leader.core.resign());
        let resigned = self.resigned();
        for Deleter { done, .. } in leader.deleters {
            after.answer(done, Err(resigned.clone()));
        }
        self.tell_readers(after);
        leader.streams.iter().for_each(|stream| after.refuse(stream.id));
        true
    }

    /// Refuses the producers that wait for a commit, so that they look for the leader elsewhere.
    pub(super) fn refuse_writers(&mut self, after: &mut PostUnlock) {
        let resigned = self.resigned();
        self.writers.drain(|writer| after.answer(writer, Err(resigned.clone())));
    }

    pub(super) fn resigned(&self) -> PartitionError {
        PartitionError::NotLeader { leader: self.leader_hint, reason: NotLeaderReason::Resigned }
    }

    /// Carries out the effects of the cores, and notes in `after` what has to wait until the lock is released.
    pub(super) fn settle(&mut self, partition: &Arc<Partition>, after: &mut PostUnlock) {
        self.settle_leading(partition, after);
        self.settle_following(partition, after);
        self.answer_deleters(after);
        self.report_failed_log(partition, after);
    }

    /// Another replica is to lead instead of one whose log takes no more calls, whatever it failed by.
    fn report_failed_log(&mut self, partition: &Arc<Partition>, after: &mut PostUnlock) {
        if let Some(cause) = self.log.why_failed().filter(|_| !self.is_given_up) {
            after.effect(PartitionEffect::LogFailed(Arc::clone(partition), Arc::clone(cause)));
            self.is_given_up = true;
        }
    }
}
