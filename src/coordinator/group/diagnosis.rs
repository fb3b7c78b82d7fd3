//! A snapshot of what a group is waiting for, which `dohle explain group` reports.
//!
//! Apart from `not_ready`, the snapshot names no topics, so it needs no permission other than DESCRIBE on the group.

use super::events::{Cause, MemberLabel};
use super::streams::StreamsStatus;
use crate::base::time::Millis;

/// Maximum number of members that `dohle explain group` lists. A large group may be waiting for thousands.
pub(super) const MAX_EXPLAINED_MEMBERS: usize = 10;

/// The state of a group's rebalance, as its coordinator has recorded it.
#[derive(Default, Debug)]
pub(crate) struct Diagnosis {
    /// The rebalance protocol: `classic`, `consumer`, `share` or `streams`.
    pub protocol: &'static str,
    /// Kafka's name for the group's state.
    pub state: &'static str,
    pub generation: i32,
    pub member_count: usize,
    /// The start and the cause of the rebalance in progress.
    pub rebalance: Option<(Millis, Cause)>,
    /// The time until which a new classic or streams group waits for more members.
    pub initial_delay_until: Option<Millis>,
    /// The time at which a classic group stops waiting for members to rejoin.
    pub join_deadline: Option<Millis>,
    /// The members that the group is waiting for, longest silent first. At most `MAX_EXPLAINED_MEMBERS` are listed.
    pub awaited: Vec<MemberStatus>,
    pub awaited_count: usize,
    /// The member that has been silent for longest, among those that should be sending heartbeats.
    pub longest_silent: Option<MemberStatus>,
    /// Why a streams group has no tasks, with Kafka's status detail. The detail names topics, so a caller must check
    /// that its client may describe them.
    pub not_ready: Option<(StreamsStatus, String)>,
}

/// The request that the coordinator expects from one member, with its deadline.
#[derive(Clone, Debug)]
pub(crate) struct MemberStatus {
    pub label: MemberLabel,
    pub action: Option<AwaitedAction>,
    /// The time of the member's last accepted request, or `None` if it has sent none since the group was loaded.
    pub last_heard: Option<Millis>,
    /// The time at which the member is removed if it stays silent.
    pub session_deadline: Option<Millis>,
    /// The time at which the member is removed even if it sends heartbeats.
    pub action_deadline: Option<Millis>,
}

/// The next step that a member must take.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AwaitedAction {
    /// The client has received a member id, but has not joined with it yet (KIP-394).
    Join,
    Rejoin,
    /// The leader of a classic group must send the assignment.
    Assign,
    Sync,
    Revoke,
    Heartbeat,
    /// A static member has left temporarily.
    Return,
}

impl AwaitedAction {
    /// Returns the stable name that the admin API uses, and a description that completes "waiting for a member to".
    pub fn code_and_text(self) -> (&'static str, &'static str) {
        match self {
            Self::Join => ("join", "join with the member id that it was given"),
            Self::Rejoin => ("rejoin", "rejoin"),
            Self::Assign => ("assign", "send the assignment, as the group's leader"),
            Self::Sync => ("sync", "fetch its assignment"),
            Self::Revoke => ("revoke", "revoke partitions"),
            Self::Heartbeat => ("heartbeat", "fetch its assignment with a heartbeat"),
            Self::Return => ("return", "return after leaving temporarily"),
        }
    }
}

impl Diagnosis {
    /// Selects the members to report.
    pub(super) fn with_members(mut self, members: impl Iterator<Item = MemberStatus>) -> Self {
        let mut members: Vec<MemberStatus> = members.collect();
        members.sort_by_key(|member| member.last_heard);
        self.longest_silent = members.first().cloned();
        members.retain(|member| member.action.is_some());
        self.awaited_count = members.len();
        members.truncate(MAX_EXPLAINED_MEMBERS);
        Self { awaited: members, ..self }
    }
}
