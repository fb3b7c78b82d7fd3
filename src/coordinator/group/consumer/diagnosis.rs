//! Reports the start and end of a consumer group's rebalances, and which members the group is waiting for.

use super::ConsumerGroup;
use super::member::{ConsumerMember, STATIC_LEAVE_EPOCH};
use crate::coordinator::group::Env;
use crate::coordinator::group::diagnosis::{AwaitedAction, Diagnosis};
use crate::coordinator::group::events::{Cause, GroupEvent, GroupEventKind, Reason};
use crate::kafka_wire::Text;

impl ConsumerGroup {
    pub(super) fn emit(&self, env: &mut Env<'_>, kind: GroupEventKind, cause: Cause) {
        env.events.push(GroupEvent::new(&self.id, self.state.group.epoch, kind, cause));
    }

    /// Reports the start of a rebalance, unless one is in progress or the group is empty.
    pub(super) fn report_rebalance_start(&mut self, env: &mut Env<'_>, cause: Cause) {
        if !self.is_empty() {
            self.rebalance.start(env, &self.id, self.state.group.epoch, cause);
        }
    }

    /// Reports the end of the rebalance if the group has converged. Call this only after a write, because it may visit
    /// every member.
    pub(super) fn report_rebalance_end(&mut self, env: &mut Env<'_>) {
        if self.rebalance.is_running() {
            let state = self.state_name();
            self.rebalance.end_if_converged(env, &self.id, self.state.group.epoch, state);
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
        let members = self.state.members.iter();
        let members = members
            .map(|(id, member)| self.sessions.get(id).status(member.info.label(id), self.awaited_action(id, member)));
        let diagnosis = Diagnosis {
            protocol: "consumer",
            state: self.state_name(),
            generation: self.state.group.epoch,
            member_count: self.state.members.len(),
            rebalance: self.rebalance.current(),
            ..Diagnosis::default()
        };
        diagnosis.with_members(members)
    }

    /// Returns the member's next step, or `None` if it has converged or is itself waiting for another member.
    fn awaited_action(&self, id: &Text, member: &ConsumerMember) -> Option<AwaitedAction> {
        let is_blocked = || member.target.iter().any(|it| self.state.index.owner(it).is_some_and(|owner| owner != id));
        match member.current.awaited_action(self.state.assignment.epoch, is_blocked) {
            _ if member.current.epoch == STATIC_LEAVE_EPOCH => Some(AwaitedAction::Return),
            Some(AwaitedAction::Heartbeat) if member.info.classic.is_some() => Some(AwaitedAction::Rejoin),
            action => action,
        }
    }
}
