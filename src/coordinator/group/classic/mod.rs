//! Groups that use the classic rebalance protocol. Members join (JoinGroup), the elected leader computes the
//! assignment, and each member fetches its part (SyncGroup).
//!
//! ```text
//!              join                  all have joined,           leader's assignment
//!   Empty ──────────► Preparing ─── or timeout ───────► Completing ─── is written ──► Stable
//!     ▲               Rebalance                          Rebalance                      │
//!     │                  ▲                                   │                          │
//!     │                  └── a member joins, leaves or times out ───────────────────────┘
//!     └── the last member is removed, in any state
//! ```
//!
//! Invariants:
//! - A group is `Empty` exactly when it has no members.
//! - The log holds the group's last `Stable` or `Empty` state. A rebalance exists only in memory, so a new coordinator
//!   restores the previous generation, whose members then rejoin.
//! - All members support at least one common protocol.

mod diagnosis;
mod join;
mod member;
mod persistence;
mod rebalance;
mod sync;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::base::clock::WallMillis;
use crate::base::ids::Offset;
use crate::base::ledger::Owner;
use crate::base::time::Millis;
use crate::coordinator::group::env::DelayedGroupReply;
use crate::coordinator::group::events::Rebalance;
use crate::coordinator::group::memory::ENTRY_OVERHEAD_BYTES;
use crate::coordinator::group::offsets::TopicsInUse;
use crate::coordinator::totals::Amounts;
use crate::kafka_wire::budget::{ResponseBudget, ResponseTooLarge, entry_bytes, total_length};
use crate::kafka_wire::consumer_protocol::{ConsumerSubscription, PROTOCOL_TYPE};
use crate::kafka_wire::messages::describe_groups::{DescribedGroup, DescribedGroupMember};
use crate::kafka_wire::messages::join_group::JoinGroupRequestProtocol;
use crate::kafka_wire::{ErrorCode, Text};

pub use join::JoinContext;
pub use member::ClassicMember;
pub(crate) use rebalance::leave_result;

/// The budget for decoding the subscriptions and assignments of all members of one group, which happens under the
/// shard's lock. It allows about 1.5 million topics and partitions, so 1,000 members can each list 1,000 topics.
pub(super) const GROUP_DECODING_BUDGET_BYTES: usize = 384 * 1024 * 1024;

/// The most distinct names that are collected from a group's subscriptions. A larger set makes each insertion slow.
const MAX_TOPICS_IN_USE: usize = 50_000;

/// The most names that a group's different lists of topics may have together. Members usually send the same list, which
/// is then visited only once.
const MAX_LISTED_TOPICS: usize = 250_000;

/// Returns the topics that the encoded `subscriptions` name, or all topics if they are malformed or too large.
pub(super) fn decode_topics_in_use(subscriptions: impl Iterator<Item = Bytes>) -> TopicsInUse {
    let mut budget_bytes = GROUP_DECODING_BUDGET_BYTES;
    let mut topics = BTreeSet::new();
    let mut lists: BTreeSet<Vec<Text>> = BTreeSet::new();
    let mut listed = 0;
    for metadata in subscriptions {
        let decoded = ConsumerSubscription::decode_within(metadata, &mut budget_bytes);
        let Ok(subscription) = decoded else { return TopicsInUse::All };
        if lists.contains(&subscription.topics) {
            continue;
        }

        listed += subscription.topics.len();
        if listed > MAX_LISTED_TOPICS {
            return TopicsInUse::All;
        }
        for topic in &subscription.topics {
            topics.insert(topic.clone());
            if topics.len() > MAX_TOPICS_IN_USE {
                return TopicsInUse::All;
            }
        }
        lists.insert(subscription.topics);
    }
    TopicsInUse::Only(topics)
}

/// A group that uses the classic protocol. A group with no members and no protocol type only stores offsets.
pub(crate) struct ClassicGroup {
    id: Text,
    /// The protocol type shared by all members, such as `consumer` or `connect`.
    protocol_type: Option<Text>,
    generation: i32,
    /// The protocol selected for the current generation. Every member of the generation supports it.
    protocol: Option<Text>,
    leader: Option<Text>,
    state: ClassicState,
    members: BTreeMap<Text, Box<ClassicMember>>,
    /// Member ids that were issued but not yet used to join (KIP-394).
    pending: BTreeMap<Text, PendingMember>,
    /// The time at which members that have not sent SyncGroup are removed.
    sync_deadline: Option<Millis>,
    /// The log offset of the group's latest record.
    written_at: Option<Offset>,
    /// The estimated memory of the members in that record. The followers hold them, and a new coordinator loads them,
    /// even if they have left during a rebalance that has not ended yet.
    recorded_bytes: Amounts,
    /// The rebalance in progress, which is tracked only for events and diagnosis.
    current_rebalance: Option<Box<Rebalance>>,
}

struct PendingMember {
    expires_at: Millis,
    /// The principal that the member id was issued to.
    owner: Owner,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ClassicState {
    /// The group has no members. `since` is `None` if unknown, as in older record versions.
    Empty {
        since: Option<WallMillis>,
    },
    PreparingRebalance {
        deadline: Millis,
        initial: Option<InitialDelay>,
    },
    CompletingRebalance,
    Stable,
}

/// The delay of an empty group's first rebalance, which gives more members time to join.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct InitialDelay {
    /// How long to wait for another new member. The join phase ends if no member joins within this interval.
    interval_ms: u64,
    /// The time at which the join phase ends even if members are still joining.
    max_deadline: Millis,
    /// Whether a new member has joined during the current wait of `interval_ms`.
    member_added: bool,
}

impl ClassicGroup {
    pub fn new(id: Text) -> Self {
        Self {
            id,
            protocol_type: None,
            generation: 0,
            protocol: None,
            leader: None,
            state: ClassicState::Empty { since: None },
            members: BTreeMap::new(),
            pending: BTreeMap::new(),
            sync_deadline: None,
            written_at: None,
            recorded_bytes: Amounts::default(),
            current_rebalance: None,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub(crate) fn size(&self) -> usize {
        self.members.len()
    }

    /// Returns whether the group can be dropped: it has no members, no pending member ids and no record in the log.
    pub fn is_unused(&self) -> bool {
        self.members.is_empty() && self.pending.is_empty() && self.written_at.is_none()
    }

    /// Estimates the memory of the members, either here or in the group's latest record, whichever is larger.
    pub fn member_bytes(&self) -> Amounts {
        let mut amounts = self.current_bytes();
        amounts.raise_to(&self.recorded_bytes);
        let protocol_type = self.protocol_type.as_ref().filter(|_| !self.is_empty());
        amounts.with_common_cost(protocol_type.map_or(0, |name| name.as_bytes().len()))
    }

    /// Estimates how many bytes of memory the members and the pending member ids use.
    fn current_bytes(&self) -> Amounts {
        let id_bytes = |id: &Text| ENTRY_OVERHEAD_BYTES + id.as_bytes().len();
        let mut amounts = Amounts::default();
        for (id, member) in &self.members {
            amounts.add(&member.owner, id_bytes(id) + member.bytes());
            amounts.add(&member.assignment_owner, member.assignment.len());
        }
        for (id, pending) in &self.pending {
            amounts.add(&pending.owner, id_bytes(id));
        }
        amounts
    }

    pub fn written_at(&self) -> Option<Offset> {
        self.written_at
    }

    /// Checks the member id and instance id of a request in the same way as Kafka.
    fn check_member(&self, id: &Text, instance: Option<&Text>) -> Result<(), ErrorCode> {
        let found = self.members.get(id);
        if found.is_some_and(|member| instance.is_none() || member.instance_id.as_ref() == instance) {
            return Ok(());
        }
        let is_fenced = instance.is_some_and(|instance| self.static_member(instance).is_some());
        Err(if is_fenced { ErrorCode::FencedInstanceId } else { ErrorCode::UnknownMemberId })
    }

    /// Like `check_member`, but also checks that `generation` is the current one.
    fn check_generation(&self, id: &Text, instance: Option<&Text>, generation: i32) -> Result<(), ErrorCode> {
        self.check_member(id, instance)?;
        if generation == self.generation { Ok(()) } else { Err(ErrorCode::IllegalGeneration) }
    }

    /// Returns the member id that currently owns the instance id.
    fn static_member(&self, instance: &Text) -> Option<&Text> {
        self.members.iter().find(|(_, member)| member.instance_id.as_ref() == Some(instance)).map(|(id, _)| id)
    }

    /// Returns whether a member with this protocol type and these protocols is compatible with the group.
    fn supports_protocols(&self, protocol_type: &Text, protocols: &[JoinGroupRequestProtocol]) -> bool {
        if self.members.is_empty() {
            return !protocol_type.is_empty() && !protocols.is_empty();
        }
        let is_common = |name: &Text| self.members.values().all(|member| member.supports(name));
        self.protocol_type.as_ref() == Some(protocol_type) && protocols.iter().any(|protocol| is_common(&protocol.name))
    }

    /// Returns the largest rebalance timeout of any member.
    fn rebalance_timeout_ms(&self) -> u64 {
        self.members.values().map(|member| member.rebalance_timeout_ms.max(0) as u64).max().unwrap_or(0)
    }

    /// Returns Kafka's name for the group's state.
    pub fn state_name(&self) -> &'static str {
        match self.state {
            ClassicState::Empty { .. } => "Empty",
            ClassicState::PreparingRebalance { .. } => "PreparingRebalance",
            ClassicState::CompletingRebalance => "CompletingRebalance",
            ClassicState::Stable => "Stable",
        }
    }

    pub fn protocol_type(&self) -> Option<&Text> {
        self.protocol_type.as_ref()
    }

    /// Describes the group and its members. The protocol and member metadata are included only in `Stable`.
    pub fn describe(&self, budget: &ResponseBudget) -> Result<DescribedGroup, ResponseTooLarge> {
        let protocol = self.protocol.as_ref().filter(|_| self.state == ClassicState::Stable);
        let group_strings = [&self.id].into_iter().chain(&self.protocol_type).chain(protocol);
        let mut bytes = entry_bytes::<DescribedGroup>(total_length(group_strings));
        for (id, member) in self.members() {
            let strings = [id, &member.client_id, &member.client_host].into_iter().chain(&member.instance_id);
            let metadata_bytes = protocol.map_or(0, |protocol| member.metadata(protocol).len());
            let payload_bytes = total_length(strings) + metadata_bytes + member.assignment.len();
            bytes += entry_bytes::<DescribedGroupMember>(payload_bytes);
        }
        budget.reserve(bytes)?;

        let describe_member = |id: &Text, member: &ClassicMember| DescribedGroupMember {
            member_id: id.clone(),
            group_instance_id: member.instance_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            member_metadata: protocol.map_or_else(Bytes::new, |protocol| member.metadata(protocol)),
            member_assignment: member.assignment.clone(),
            ..Default::default()
        };
        Ok(DescribedGroup {
            group_id: self.id.clone(),
            group_state: Text::from_static(self.state_name()),
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            protocol_data: protocol.cloned().unwrap_or_default(),
            members: self.members.iter().map(|(id, member)| describe_member(id, member)).collect(),
            ..Default::default()
        })
    }

    pub fn generation(&self) -> i32 {
        self.generation
    }

    /// Returns the members, each with its latest assignment.
    pub fn members(&self) -> impl ExactSizeIterator<Item = (&Text, &ClassicMember)> {
        self.members.iter().map(|(id, member)| (id, member.as_ref()))
    }

    /// Returns when the group became empty, or `None` if it has members or the time is unknown.
    pub fn empty_since(&self) -> Option<WallMillis> {
        if let ClassicState::Empty { since } = self.state { since } else { None }
    }

    /// Returns whether the group already has this member id or instance id, in which case a join adds no member.
    pub fn contains_member(&self, id: &Text, instance: Option<&Text>) -> bool {
        self.members.contains_key(id) || instance.is_some_and(|instance| self.static_member(instance).is_some())
    }

    /// Builds a `REBALANCE_IN_PROGRESS` response for each waiting JoinGroup or SyncGroup request, which tells the
    /// sender to rejoin.
    pub fn rejoin_responses(&self) -> Vec<DelayedGroupReply> {
        let waiting = self.members.values().filter_map(|member| member.parked);
        waiting.map(|parked| parked.into_error(ErrorCode::RebalanceInProgress)).collect()
    }

    /// Returns the topics that the members subscribe to. If the subscriptions are malformed or too large to decode,
    /// every topic counts as in use, so that no offset is deleted.
    pub fn topics_in_use(&self) -> TopicsInUse {
        if self.members.is_empty() || !self.has_consumer_protocol() {
            return TopicsInUse::Only(BTreeSet::new());
        }
        let protocol = self.protocol.clone().unwrap_or_default();
        decode_topics_in_use(self.members.values().map(|member| member.metadata(&protocol)))
    }

    /// Returns the size of the metadata that [`Self::topics_in_use`] decodes.
    pub fn subscription_bytes(&self) -> usize {
        let protocol = self.protocol.clone().unwrap_or_default();
        self.members.values().map(|member| member.metadata(&protocol).len()).sum()
    }

    pub fn has_consumer_protocol(&self) -> bool {
        self.protocol_type.as_ref().is_some_and(|name| name == PROTOCOL_TYPE)
    }

    /// Returns when an offset's retention period starts, or `None` if the offset cannot expire. In an empty group, the
    /// period starts when the last member left (KIP-211). For a standalone consumer or a stable group of consumers, it
    /// starts at the commit time, `committed`.
    pub fn retention_start(&self, committed: WallMillis) -> Option<WallMillis> {
        match self.state {
            _ if self.protocol_type.is_none() => Some(committed),
            ClassicState::Empty { since } => Some(since.unwrap_or(committed)),
            ClassicState::Stable if self.has_consumer_protocol() => Some(committed),
            _ => None,
        }
    }
}

/// Selects the protocol with the most votes among those that every member supports.
fn select_protocol(members: &[&ClassicMember]) -> Option<Text> {
    let is_common = |name: &&Text| members.iter().all(|member| member.supports(name));
    let common: Vec<&Text> =
        members.first()?.protocols.iter().map(|protocol| &protocol.name).filter(is_common).collect();
    let votes: Vec<&Text> = members.iter().filter_map(|member| member.vote(&common)).collect();
    let count = |name: &&&Text| votes.iter().filter(|vote| *vote == *name).count();
    common.iter().rev().max_by_key(count).map(|name| (*name).clone())
}
