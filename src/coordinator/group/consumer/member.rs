//! A member of a consumer group: what it has said, what it shall have, what it has.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use crate::coordinator::group::assignor::TopicPartition;
use crate::coordinator::group::memory::{ENTRY_OVERHEAD_BYTES, MEMBER_OVERHEAD_BYTES};
use crate::wire::Text;

/// The epoch of a static member that has left and may return.
pub const LEFT_STATIC: i32 = -2;

/// Each part is one record, so that a group can be replayed in any order of its records.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Member {
    pub profile: Profile,
    pub target: BTreeSet<TopicPartition>,
    pub current: Current,
}

/// What a member has said about itself.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Profile {
    pub instance_id: Option<Text>,
    pub rack_id: Option<Text>,
    pub client_id: Text,
    pub client_host: Text,
    /// Shared by members that want the same.
    pub subscription: Arc<Subscription>,
    pub rebalance_timeout_ms: i32,
    pub assignor: Option<Text>,
    /// Only of a member that speaks the classic protocol.
    pub classic: Option<Classic>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct Subscription {
    pub names: BTreeSet<Text>,
    /// A regular expression for more names.
    pub pattern: Option<Text>,
}

impl Profile {
    pub fn rebalance_timeout_ms(&self) -> u64 {
        self.rebalance_timeout_ms.max(0) as u64
    }

    /// Estimates the memory of the member with this id, without its subscription, which members may share.
    pub fn bytes(&self, id: &Text) -> usize {
        let optional = [&self.instance_id, &self.rack_id, &self.assignor].into_iter().flatten();
        let strings = optional.chain([id, &self.client_id, &self.client_host]).map(|text| text.as_bytes().len());
        let protocols = self.classic.iter().flat_map(|classic| &classic.protocols);
        let protocols = protocols.map(|(name, metadata)| ENTRY_OVERHEAD_BYTES + name.as_bytes().len() + metadata.len());
        MEMBER_OVERHEAD_BYTES + strings.chain(protocols).sum::<usize>()
    }
}

impl Subscription {
    /// An empty pattern is none: that is how a member gives its pattern up.
    pub fn new(names: &[Text], pattern: Option<&Text>) -> Self {
        let names = names.iter().map(Text::detached).collect();
        Self { names, pattern: pattern.filter(|pattern| !pattern.is_empty()).map(Text::detached) }
    }

    /// Estimates the memory of this subscription.
    pub fn bytes(&self) -> usize {
        self.names.iter().chain(&self.pattern).map(|text| ENTRY_OVERHEAD_BYTES + text.as_bytes().len()).sum()
    }
}

/// What the classic protocol has and the consumer protocol has not.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Classic {
    pub session_timeout_ms: i32,
    /// The client's assignors with their subscriptions, the best first.
    pub protocols: Vec<(Text, Bytes)>,
}

/// How far a member is on its way to its target.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Current {
    pub epoch: i32,
    /// What the member still says if the answer with its present epoch was lost.
    pub previous_epoch: i32,
    pub state: MemberState,
    /// With the epochs in which they were assigned: an older commit for them is still good from then on.
    pub assigned: BTreeMap<TopicPartition, i32>,
    pub revoking: BTreeMap<TopicPartition, i32>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum MemberState {
    #[default]
    Stable,
    /// It must give up partitions before it gets others.
    UnrevokedPartitions,
    /// It waits for partitions that others must give up.
    UnreleasedPartitions,
    /// Written by a later version.
    Unknown,
}

impl MemberState {
    pub fn from_number(number: i8) -> Self {
        match number {
            0 => Self::Stable,
            1 => Self::UnrevokedPartitions,
            2 => Self::UnreleasedPartitions,
            _ => Self::Unknown,
        }
    }

    pub fn number(self) -> i8 {
        match self {
            Self::Stable => 0,
            Self::UnrevokedPartitions => 1,
            Self::UnreleasedPartitions => 2,
            Self::Unknown => 127,
        }
    }
}

impl Current {
    pub fn is_reconciled_to(&self, assignment_epoch: i32) -> bool {
        self.state == MemberState::Stable && self.epoch == assignment_epoch
    }

    /// What the member may read from: also what it was told to give up, until it says that it has.
    pub fn held(&self) -> impl Iterator<Item = &TopicPartition> {
        self.assigned.keys().chain(self.revoking.keys())
    }
}
