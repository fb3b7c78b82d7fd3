//! The events that a group coordinator reports: joins, leaves, evictions, and the start and end of rebalances.
//!
//! Only an active coordinator emits events, because replay has no `Env`. An event describes a change that the
//! coordinator has applied, although its record may not be committed yet. No decision depends on an event.

use crate::base::time::Millis;
use crate::kafka_wire::Text;

/// Maximum length of each string in a group event, such as a client's reason for leaving. Java clients truncate their
/// reasons to about the same length.
pub(crate) const MAX_GROUP_EVENT_TEXT_BYTES: usize = 255;

/// A change to the members of a group, or a step of its rebalance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupEvent {
    pub(crate) group: Text,
    pub(crate) kind: GroupEventKind,
    pub(crate) cause: Cause,
    /// The generation of a classic group, or the group epoch of any other group.
    pub(crate) generation: i32,
    /// The duration of the rebalance. Set only for [`GroupEventKind::RebalanceCompleted`].
    pub(crate) duration_ms: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum GroupEventKind {
    MemberJoined,
    MemberLeft,
    MemberEvicted,
    RebalanceStarted,
    RebalanceCompleted,
}

/// The reason for an event, and the member that it concerns.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Cause {
    pub reason: Reason,
    pub member: Option<MemberLabel>,
    /// The client's own explanation, from its JoinGroup or LeaveGroup request (KIP-800).
    pub client_reason: Option<Text>,
}

/// The names that identify a member to an operator. Each is a truncated copy, so it keeps no request in memory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct MemberLabel {
    pub id: Text,
    pub instance_id: Option<Text>,
    pub client_id: Text,
    pub host: Text,
}

/// The cause of a group event. [`Reason::code_and_text`] describes each variant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reason {
    NewMember,
    StaticMemberReplaced,
    MetadataChanged,
    LeaderRejoined,
    SubscriptionChanged,
    Left,
    LeftTemporarily,
    SessionTimeout,
    FirstJoinTimeout,
    JoinTimeout,
    SyncTimeout,
    JoinOrSyncTimeout,
    RevocationTimeout,
    GroupFull,
    GroupTooLarge,
    TopicsChanged,
    StandbysChanged,
    ProtocolChanged,
    Resumed,
    Assigned,
    Emptied,
}

/// A rebalance in progress. It is kept only in memory.
pub(super) struct Rebalance {
    pub started_at: Millis,
    pub cause: Cause,
}

impl GroupEvent {
    pub(super) fn new(group: &Text, generation: i32, kind: GroupEventKind, cause: Cause) -> Self {
        Self { group: group.clone(), kind, cause, generation, duration_ms: None }
    }

    /// Creates the event for a member that was removed, either at a client's request or by the coordinator.
    pub(super) fn removal(group: &Text, generation: i32, cause: Cause) -> Self {
        let kind =
            if cause.reason == Reason::Left { GroupEventKind::MemberLeft } else { GroupEventKind::MemberEvicted };
        Self::new(group, generation, kind, cause)
    }
}

impl Rebalance {
    /// Returns the event that reports the end of this rebalance.
    pub fn complete(self, group: &Text, generation: i32, now: Millis, reason: Reason) -> GroupEvent {
        let event = GroupEvent::new(group, generation, GroupEventKind::RebalanceCompleted, reason.into());
        GroupEvent { duration_ms: Some(now.ms_since(self.started_at)), ..event }
    }
}

impl GroupEventKind {
    /// Returns the stable name that metrics and the admin API use.
    pub fn code(self) -> &'static str {
        match self {
            Self::MemberJoined => "member_joined",
            Self::MemberLeft => "member_left",
            Self::MemberEvicted => "member_evicted",
            Self::RebalanceStarted => "rebalance_started",
            Self::RebalanceCompleted => "rebalance_completed",
        }
    }
}

impl Cause {
    pub(super) fn new(reason: Reason, member: MemberLabel, client_reason: Option<&Text>) -> Self {
        let client_reason = client_reason.filter(|text| !text.is_empty()).map(|text| truncate(text));
        Self { reason, member: Some(member), client_reason }
    }

    /// Returns the total length of the strings that the client chose.
    pub fn text_bytes(&self) -> usize {
        let names =
            self.member.iter().flat_map(|it| [&it.id, &it.client_id, &it.host].into_iter().chain(&it.instance_id));
        names.chain(&self.client_reason).map(|text| text.as_bytes().len()).sum()
    }
}

impl From<Reason> for Cause {
    fn from(reason: Reason) -> Self {
        Self { reason, member: None, client_reason: None }
    }
}

impl MemberLabel {
    pub(super) fn new(id: &str, instance_id: Option<&str>, client_id: &str, host: &str) -> Self {
        let host = truncate(host.trim_start_matches('/')); // members store their address in Java's format
        Self { id: truncate(id), instance_id: instance_id.map(truncate), client_id: truncate(client_id), host }
    }
}

impl Reason {
    /// Returns the stable name that logs, metrics and the admin API use, and a description. If the reason concerns a
    /// member, the description lacks its subject, which is that member.
    pub fn code_and_text(self) -> (&'static str, &'static str) {
        match self {
            Self::NewMember => ("new_member", "joined the group"),
            Self::StaticMemberReplaced => ("static_member_replaced", "replaced the member with the same instance id"),
            Self::MetadataChanged => ("metadata_changed", "rejoined with a different subscription or other metadata"),
            Self::LeaderRejoined => ("leader_rejoined", "rejoined as the group's leader"),
            Self::SubscriptionChanged => ("subscription_changed", "changed its subscription"),
            Self::Left => ("left", "left the group"),
            Self::LeftTemporarily => ("left_temporarily", "left temporarily and kept its partitions"),
            Self::SessionTimeout => ("session_timeout", "sent no heartbeat within its session timeout"),
            Self::FirstJoinTimeout => ("first_join_timeout", "waited too long for its first JoinGroup response"),
            Self::JoinTimeout => ("join_timeout", "did not rejoin within the rebalance timeout"),
            Self::SyncTimeout => ("sync_timeout", "did not send SyncGroup within the rebalance timeout"),
            Self::JoinOrSyncTimeout => {
                ("join_or_sync_timeout", "did not send JoinGroup or SyncGroup within its rebalance timeout")
            }
            Self::RevocationTimeout => ("revocation_timeout", "did not revoke partitions within its rebalance timeout"),
            Self::GroupFull => ("group_full", "rejoined after the group had reached group.max.size"),
            Self::GroupTooLarge => ("group_too_large", "the group had more members than group.max.size allows"),
            Self::TopicsChanged => ("topics_changed", "the subscribed topics changed"),
            Self::StandbysChanged => ("standbys_changed", "the configured number of standby replicas changed"),
            Self::ProtocolChanged => ("protocol_changed", "the group switched to the other rebalance protocol"),
            Self::Resumed => ("resumed", "the coordinator loaded the group in the middle of a rebalance"),
            Self::Assigned => ("assigned", "the new assignment took effect"),
            Self::Emptied => ("emptied", "the group became empty"),
        }
    }
}

fn truncate(text: &str) -> Text {
    text[..text.floor_char_boundary(MAX_GROUP_EVENT_TEXT_BYTES)].into()
}
