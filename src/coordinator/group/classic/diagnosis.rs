//! Reports which members a classic group is waiting for.

use super::member::ClassicMember;
use super::{ClassicGroup, ClassicState};
use crate::coordinator::group::diagnosis::{AwaitedAction, Diagnosis, MemberStatus};
use crate::coordinator::group::events::MemberLabel;
use crate::kafka_wire::Text;

impl ClassicGroup {
    pub fn diagnose(&self) -> Diagnosis {
        let (initial_delay_until, join_deadline) = match self.state {
            ClassicState::PreparingRebalance { deadline, initial: Some(_) } => (Some(deadline), None),
            ClassicState::PreparingRebalance { deadline, initial: None } => (None, Some(deadline)),
            _ => (None, None),
        };
        // A member with a parked request is itself waiting, and sends no heartbeats.
        let members = self.members.iter().filter(|(_, member)| member.parked.is_none());
        // Unused member ids delay the end of the join phase, but nothing else.
        let pending = self.pending.iter().filter(|_| join_deadline.is_some()).map(|(id, pending)| MemberStatus {
            label: MemberLabel::new(id, None, "", ""),
            action: Some(AwaitedAction::Join),
            last_heard: None,
            session_deadline: None,
            action_deadline: Some(pending.expires_at),
        });
        let diagnosis = Diagnosis {
            protocol: "classic",
            state: self.state_name(),
            generation: self.generation,
            member_count: self.members.len(),
            rebalance: self.current_rebalance.as_ref().map(|it| (it.started_at, it.cause.clone())),
            initial_delay_until,
            join_deadline,
            ..Diagnosis::default()
        };
        diagnosis.with_members(members.map(|(id, member)| self.member_status(id, member)).chain(pending))
    }

    fn member_status(&self, id: &Text, member: &ClassicMember) -> MemberStatus {
        let (action, action_deadline) = match self.state {
            // The end of the join phase removes only dynamic members.
            ClassicState::PreparingRebalance { deadline, .. } => {
                (Some(AwaitedAction::Rejoin), member.instance_id.is_none().then_some(deadline))
            }
            ClassicState::CompletingRebalance if self.leader.as_ref() == Some(id) => {
                (Some(AwaitedAction::Assign), self.sync_deadline)
            }
            _ if !member.has_synced => (Some(AwaitedAction::Sync), self.sync_deadline),
            _ => (None, None),
        };
        let label = member.label(id);
        let last_heard = member.last_heard;
        MemberStatus { label, action, last_heard, session_deadline: member.expires_at(), action_deadline }
    }
}
