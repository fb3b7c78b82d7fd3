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

mod describe;
mod join;
mod leave;
mod member;
mod migration;
mod persistence;
mod rebalance;
mod sync;
mod timeouts;
mod topics;

use std::collections::BTreeMap;

use crate::base::clock::WallMillis;
use crate::base::ids::Offset;
use crate::base::time::Millis;
use crate::coordinator::group::memory::ENTRY_OVERHEAD_BYTES;
use crate::wire::messages::join_group::JoinGroupRequestProtocol;
use crate::wire::{ErrorCode, Text};

pub use join::JoinContext;
pub use leave::leave_result;
pub use member::ClassicMember;

/// A group that uses the classic protocol. A group with no members and no protocol type only stores offsets.
pub struct ClassicGroup {
    id: Text,
    /// The protocol type shared by all members, such as `consumer` or `connect`.
    protocol_type: Option<Text>,
    generation: i32,
    /// The protocol selected for the current generation. Every member of the generation supports it.
    protocol: Option<Text>,
    leader: Option<Text>,
    state: ClassicState,
    members: BTreeMap<Text, Box<ClassicMember>>,
    /// Member ids that were issued but not yet used to join (KIP-394), with their expiry times.
    pending: BTreeMap<Text, Millis>,
    /// The time at which members that have not sent SyncGroup are removed.
    sync_deadline: Option<Millis>,
    /// The log offset of the group's latest record.
    written_at: Option<Offset>,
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
    /// The join phase ends after an interval of this length in which no new member joined.
    interval_ms: u64,
    /// The time at which the join phase ends even if members are still joining.
    max_deadline: Millis,
    /// Whether a new member has joined during the current interval.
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
        }
    }

    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Returns whether the group can be dropped: it has no members, no pending member ids and no record in the log.
    pub fn is_unused(&self) -> bool {
        self.members.is_empty() && self.pending.is_empty() && self.written_at.is_none()
    }

    /// Estimates the memory of the members and of the member ids that have not been used yet.
    pub fn member_bytes(&self) -> usize {
        let ids = self.members.keys().chain(self.pending.keys()).map(|id| ENTRY_OVERHEAD_BYTES + id.as_bytes().len());
        let protocol_type = self.protocol_type.iter().filter(|_| !self.is_empty()).map(|name| name.as_bytes().len());
        ids.chain(protocol_type).chain(self.members.values().map(|member| member.bytes())).sum()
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
