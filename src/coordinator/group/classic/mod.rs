//! Groups of the classic protocol: the members join, one of them leads and assigns, all fetch their part.
//!
//! ```text
//!              join                  all have joined,           the leader's sync
//!   Empty ──────────► Preparing ─── or time is over ──► Completing ─── is written ──► Stable
//!     ▲               Rebalance                          Rebalance                      │
//!     │                  ▲                                   │                          │
//!     │                  └── a member joins, leaves or is silent for too long ──────────┘
//!     └── the last member goes, from any state
//! ```
//!
//! Invariants:
//! - A group is `Empty` exactly when it has no members.
//! - What the log says of it is its last `Stable` or `Empty` state. A rebalance is only in memory: the next coordinator
//!   goes back to the generation before, whose members then join again.
//! - All members speak at least one protocol in common.

mod describe;
mod join;
mod leave;
mod log;
mod member;
mod migration;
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

pub use join::Join;
pub use leave::leave_result;
pub use member::Member;

/// A group of the classic protocol; without members and protocol type, one that only has offsets.
pub struct ClassicGroup {
    id: Text,
    /// `consumer`, `connect` or whatever else its members agree on.
    protocol_type: Option<Text>,
    generation: i32,
    /// The protocol of this generation, which all of its members speak.
    protocol: Option<Text>,
    leader: Option<Text>,
    state: State,
    members: BTreeMap<Text, Box<Member>>,
    /// Member ids that were given out (KIP-394), and until when their clients may join with them.
    pending: BTreeMap<Text, Millis>,
    /// When members that have not asked for their assignment are taken out.
    sync_ends: Option<Millis>,
    /// Where its last record is in the log.
    written_at: Option<Offset>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// Older logs do not say since when.
    Empty {
        since: Option<WallMillis>,
    },
    PreparingRebalance {
        ends: Millis,
        initial: Option<InitialDelay>,
    },
    CompletingRebalance,
    Stable,
}

/// How the first rebalance of an empty group waits for more members.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct InitialDelay {
    /// It begins once nobody has joined for so long...
    pause_ms: u64,
    /// ...or at this time.
    latest: Millis,
    /// Somebody has joined since the last look.
    has_grown: bool,
}

impl ClassicGroup {
    pub fn new(id: Text) -> Self {
        Self {
            id,
            protocol_type: None,
            generation: 0,
            protocol: None,
            leader: None,
            state: State::Empty { since: None },
            members: BTreeMap::new(),
            pending: BTreeMap::new(),
            sync_ends: None,
            written_at: None,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Whether nothing would be lost if it were forgotten: neither does the log know it nor does anybody wait.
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

    /// Whether a request comes from who it says, as Kafka checks it.
    fn check_member(&self, id: &Text, instance: Option<&Text>) -> Result<(), ErrorCode> {
        let found = self.members.get(id);
        if found.is_some_and(|member| instance.is_none() || member.instance_id.as_ref() == instance) {
            return Ok(());
        }
        let is_held = instance.is_some_and(|instance| self.static_member(instance).is_some());
        Err(if is_held { ErrorCode::FencedInstanceId } else { ErrorCode::UnknownMemberId })
    }

    /// Like `check_member`, and whether it speaks of this generation.
    fn check_generation(&self, id: &Text, instance: Option<&Text>, generation: i32) -> Result<(), ErrorCode> {
        self.check_member(id, instance)?;
        if generation == self.generation { Ok(()) } else { Err(ErrorCode::IllegalGeneration) }
    }

    /// The member that has an instance id now.
    fn static_member(&self, instance: &Text) -> Option<&Text> {
        self.members.iter().find(|(_, member)| member.instance_id.as_ref() == Some(instance)).map(|(id, _)| id)
    }

    /// Whether a member that offers this can be in the group.
    fn agrees_on(&self, protocol_type: &Text, protocols: &[JoinGroupRequestProtocol]) -> bool {
        if self.members.is_empty() {
            return !protocol_type.is_empty() && !protocols.is_empty();
        }
        let is_common = |name: &Text| self.members.values().all(|member| member.speaks(name));
        self.protocol_type.as_ref() == Some(protocol_type) && protocols.iter().any(|protocol| is_common(&protocol.name))
    }

    /// The longest that any member may take to join again.
    fn rebalance_timeout_ms(&self) -> u64 {
        self.members.values().map(|member| member.rebalance_timeout_ms.max(0) as u64).max().unwrap_or(0)
    }
}

/// The protocol that most members prefer among those that all of them speak.
fn choose_protocol(members: &[&Member]) -> Option<Text> {
    let is_common = |name: &&Text| members.iter().all(|member| member.speaks(name));
    let common: Vec<&Text> = members.first()?.protocols.iter().map(|known| &known.name).filter(is_common).collect();
    let votes: Vec<&Text> = members.iter().filter_map(|member| member.prefers(&common)).collect();
    let count = |name: &&&Text| votes.iter().filter(|vote| *vote == *name).count();
    common.iter().rev().max_by_key(count).map(|name| (*name).clone())
}
