//! The id, member and entry types with which openraft is instantiated.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use openraft::impls::leader_id_adv;
use openraft_rt::deterministic_rng::DeterministicRng;
use openraft_rt_tokio::TokioRuntime;

use crate::base::ids::{DirectoryId, NodeId};

openraft::declare_raft_types!(
    /// The openraft type configuration. It selects a seeded random number generator, and an election mode (`adv`) in
    /// which the candidate with the greater id wins if two compete in the same term. This avoids split votes.
    pub Types:
        D = EncodedRecords,
        R = (),
        NodeId = RaftId,
        Node = Member,
        Term = u64,
        LeaderId = leader_id_adv::LeaderId<u64, RaftId>,
        AsyncRuntime = Runtime,
);

/// The tokio runtime, with a seeded random number generator for openraft.
pub(crate) type Runtime = DeterministicRng<TokioRuntime>;

pub(crate) type Raft = openraft::Raft<Types, crate::quorum::StateMachine>;

/// The Raft id of a voter or learner. It combines the member's node id with a hash of the member's directory id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct RaftId(pub u64);

impl RaftId {
    /// Derives the Raft id. Replacing a node's disk changes the id, because the node has then lost its vote and log.
    pub fn new(node: NodeId, directory: DirectoryId) -> Self {
        let bits = u128::from_be_bytes(directory.0.0);
        let folded = (bits ^ bits >> 32 ^ bits >> 64 ^ bits >> 96) as u32;
        Self(u64::from(node.0.cast_unsigned()) << 32 | u64::from(folded))
    }

    pub(crate) fn node(self) -> NodeId {
        NodeId(((self.0 >> 32) as u32).cast_signed())
    }
}

impl From<u64> for RaftId {
    fn from(number: u64) -> Self {
        Self(number)
    }
}

impl fmt::Display for RaftId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{:08x}", self.node(), self.0 as u32)
    }
}

impl fmt::Debug for RaftId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The identity and address of a quorum member.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Member {
    pub node: NodeId,
    pub directory: DirectoryId,
    /// The `host:port` of the member's peer listener.
    pub address: String,
}

impl Member {
    pub(crate) fn raft_id(&self) -> RaftId {
        RaftId::new(self.node, self.directory)
    }
}

/// Returns the members of a new quorum, keyed by Raft id.
pub(crate) fn members_by_id(members: impl IntoIterator<Item = Member>) -> BTreeMap<RaftId, Member> {
    members.into_iter().map(|member| (member.raft_id(), member)).collect()
}

/// An encoded batch of metadata records, which Raft replicates as opaque bytes.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct EncodedRecords(pub Bytes);

impl fmt::Display for EncodedRecords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "metadata records ({} bytes)", self.0.len())
    }
}

impl fmt::Debug for EncodedRecords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::Uuid;

    #[test]
    fn a_new_disk_changes_the_raft_id_but_not_the_node_id() {
        let before = RaftId::new(NodeId(7), DirectoryId(Uuid([1; 16])));
        let mut other = [1; 16];
        other[9] = 2;
        let after = RaftId::new(NodeId(7), DirectoryId(Uuid(other)));
        assert_ne!(before, after);
        assert_eq!((before.node(), after.node()), (NodeId(7), NodeId(7)));
    }
}
