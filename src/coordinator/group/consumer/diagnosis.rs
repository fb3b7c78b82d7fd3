//! Tracks the start and end of a consumer group's rebalances, and reports which members the group is waiting for.
//!
//! KIP-848 has no group-wide rebalance phase. Here, a rebalance starts when the group epoch is bumped, and ends when
//! every member has converged on the latest assignment. Further bumps in between belong to the same rebalance.

use super::ConsumerGroup;
use super::member::{ConsumerMember, MemberState, STATIC_LEAVE_EPOCH};
use crate::coordinator::group::Env;
use crate::coordinator::group::diagnosis::{AwaitedAction, Diagnosis, MemberStatus};
use crate::coordinator::group::events::{Cause, GroupEvent, GroupEventKind, Reason, Rebalance};
use crate::kafka_wire::Text;

impl ConsumerGroup {
    pub(super) fn emit(&self, env: &mut Env<'_>, kind: GroupEventKind, cause: Cause) {
        env.events.push(GroupEvent::new(&self.id, self.state.group.epoch, kind, cause));
    }

    /// Reports the start of a rebalance, unless one is in progress or the group is empty.
    pub(super) fn report_rebalance_start(&mut self, env: &mut Env<'_>, cause: Cause) {
        if self.current_rebalance.is_none() && !self.is_empty() {
            self.emit(env, GroupEventKind::RebalanceStarted, cause.clone());
            self.current_rebalance = Some(Box::new(Rebalance { started_at: env.now, cause }));
        }
    }

    /// Reports the end of the rebalance if the group has converged. Call this only after a write, because it may visit
    /// every member.
    pub(super) fn report_rebalance_end(&mut self, env: &mut Env<'_>) {
        if self.current_rebalance.is_some()
            && self.has_converged()
            && let Some(rebalance) = self.current_rebalance.take()
        {
            let reason = if self.is_empty() { Reason::Emptied } else { Reason::Assigned };
            env.events.push(rebalance.complete(&self.id, self.state.group.epoch, env.now, reason));
        }
    }

    pub(super) fn has_converged(&self) -> bool {
        matches!(self.state_name(), "Empty" | "Stable")
    }

    /// Returns which deadline an expired member missed first.
    pub(super) fn expiry_reason(&self, id: &Text, member: &ConsumerMember) -> Reason {
        let session = self.sessions.get(id);
        if session.deadline() == session.expires_at {
            Reason::SessionTimeout
        } else if member.info.classic.is_some() {
            Reason::JoinOrSyncTimeout
        } else {
            Reason::RevocationTimeout
        }
    }

    pub(crate) fn diagnose(&self) -> Diagnosis {
        let members = self.state.members.iter().map(|(id, member)| {
            let session = self.sessions.get(id);
            MemberStatus {
                label: member.info.label(id),
                action: self.awaited_action(id, member),
                last_heard: session.last_heard,
                session_deadline: session.expires_at,
                action_deadline: session.rebalance_deadline,
            }
        });
        let diagnosis = Diagnosis {
            protocol: "consumer",
            state: self.state_name(),
            generation: self.state.group.epoch,
            member_count: self.state.members.len(),
            rebalance: self.current_rebalance.as_ref().map(|it| (it.started_at, it.cause.clone())),
            ..Diagnosis::default()
        };
        diagnosis.with_members(members)
    }

    /// Returns the member's next step, or `None` if it has converged or is itself waiting for another member.
    fn awaited_action(&self, id: &Text, member: &ConsumerMember) -> Option<AwaitedAction> {
        let current = &member.current;
        let assignment_epoch = self.state.assignment.epoch;
        let is_blocked = || member.target.iter().any(|it| self.state.index.owner(it).is_some_and(|owner| owner != id));
        match current.state {
            _ if current.epoch == STATIC_LEAVE_EPOCH => Some(AwaitedAction::Return),
            _ if current.is_reconciled_to(assignment_epoch) => None,
            MemberState::UnrevokedPartitions => Some(AwaitedAction::Revoke),
            MemberState::UnreleasedPartitions if current.epoch == assignment_epoch && is_blocked() => None,
            _ if member.info.classic.is_some() => Some(AwaitedAction::Rejoin),
            _ => Some(AwaitedAction::Heartbeat),
        }
    }
}
