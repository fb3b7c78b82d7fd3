//! One partition: its replicas, who of them is in sync, who leads.
//!
//! Invariants: ISR, ELR and the offline ones are subsets of the replicas and do not overlap; a leader is in the ISR.
//! While a partition is reassigned, its replicas are those that it is to have, in their order, and then those that will
//! leave.

use crate::base::ids::{LeaderEpoch, NodeId, PartitionEpoch};
use std::fmt;
use std::sync::Arc;

/// The most replicas a partition can have: the width of a [`ReplicaSet`].
pub const REPLICAS_MAX: usize = 32;

/// A partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Partition {
    /// In the order of preference: the first one is the preferred leader.
    pub replicas: Arc<[NodeId]>,
    pub state: PartitionState,
}

/// What changes of a partition while its replicas stay.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct PartitionState {
    /// In-sync replicas: they have everything that is committed and take part in committing more.
    pub isr: ReplicaSet,
    /// Eligible leader replicas (KIP-966): not in sync, but nothing committed is missing on them, because nothing is
    /// committed while the ISR is below `min.insync.replicas`.
    pub elr: ReplicaSet,
    /// Replicas that their nodes cannot read or write: a disk failed, or a log is damaged. They take no part until
    /// their node registers anew.
    pub offline: ReplicaSet,
    pub leader: Option<NodeId>,
    /// The last leader, while there is none.
    pub last_known_leader: Option<NodeId>,
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: PartitionEpoch,
    pub recovery: Recovery,
    /// The latest leader epoch that began with an unclean election. It stays for good: a replica that was away then may
    /// come back after any time, and has to give up what the leader of that epoch lacked.
    pub unclean_epoch: Option<LeaderEpoch>,
    /// Those of the ISR and the ELR that have everything that is committed on their disks, as their leader has said:
    /// they can be counted on after a crash of their machine. That the topic's durability is `fsync` would not tell it:
    /// what was committed before it was set may have been in memory only.
    pub flushed: ReplicaSet,
    /// Replicas that a reassignment brings. They copy, and may join the ISR, but nobody counts on them yet.
    pub adding: ReplicaSet,
    /// Replicas that leave once the reassignment is complete.
    pub removing: ReplicaSet,
}

/// Whether the leader may lack committed records.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Recovery {
    #[default]
    Recovered,
    /// Elected although others may have had more; until it says that it is ready, it is alone in the ISR.
    Recovering,
}

impl Partition {
    /// Where in the replica list this node stands.
    pub fn place(&self, node: NodeId) -> Option<usize> {
        self.replicas.iter().position(|replica| *replica == node)
    }

    /// The set of just this node; empty if it is not a replica.
    pub fn only(&self, node: NodeId) -> ReplicaSet {
        self.place(node).map_or(ReplicaSet::EMPTY, ReplicaSet::at)
    }

    /// The set of these nodes, or the first of them that is not a replica.
    pub fn set_of(&self, nodes: impl IntoIterator<Item = NodeId>) -> Result<ReplicaSet, NodeId> {
        nodes.into_iter().try_fold(ReplicaSet::EMPTY, |set, node| {
            self.place(node).map(|place| set.with(ReplicaSet::at(place))).ok_or(node)
        })
    }

    /// The nodes of a set, in the order of the replicas.
    pub fn members(&self, set: ReplicaSet) -> impl Iterator<Item = NodeId> {
        self.replicas.iter().enumerate().filter(move |(place, _)| set.has(*place)).map(|(_, node)| *node)
    }

    pub fn isr(&self) -> impl Iterator<Item = NodeId> {
        self.members(self.state.isr)
    }

    pub fn elr(&self) -> impl Iterator<Item = NodeId> {
        self.members(self.state.elr)
    }

    /// Returns whether a reassignment is adding `node`, and its replica has not been in sync yet.
    pub fn is_copying_to(&self, node: NodeId) -> bool {
        self.only(node).is_subset_of(self.state.adding.without(self.state.isr).without(self.state.elr))
    }

    pub fn preferred_leader(&self) -> NodeId {
        self.replicas[0]
    }

    /// How large the ISR must be for anything to be committed: a topic with fewer replicas than `min.insync.replicas`
    /// asks for works with all it has. Replicas that are being added do not count, or growing a topic would stop it.
    pub fn effective_min_isr(&self, min_insync_replicas: usize) -> usize {
        min_insync_replicas.min(self.replicas.len() - self.state.adding.len())
    }

    /// Whether fewer replicas are in sync than there should be. Those that are being added are not missed yet.
    pub fn is_under_replicated(&self) -> bool {
        let settled = self.all().without(self.state.adding);
        !settled.is_subset_of(self.state.isr)
    }

    /// Returns whether the partition has had no leader since the metadata was recovered.
    ///
    /// Only a recovery leads to this state, because an unclean election has a winner, who keeps the epoch.
    pub fn awaits_recovery(&self) -> bool {
        self.state.leader.is_none() && self.state.unclean_epoch == Some(self.state.leader_epoch)
    }

    pub fn is_reassigned(&self) -> bool {
        !self.state.adding.with(self.state.removing).is_empty()
    }

    /// The replicas that were there before the present reassignment, if there is one.
    pub fn settled(&self) -> impl Iterator<Item = NodeId> {
        self.members(self.all().without(self.state.adding))
    }

    /// The partition with another replica list. Its sets keep the members that are in the list.
    pub fn rearranged(&self, replicas: &[NodeId]) -> Self {
        let place = |node| replicas.iter().position(|replica| *replica == node).map(ReplicaSet::at);
        let moved = |set| self.members(set).filter_map(place).fold(ReplicaSet::EMPTY, ReplicaSet::with);
        let old = &self.state;
        let state = PartitionState {
            isr: moved(old.isr),
            elr: moved(old.elr),
            offline: moved(old.offline),
            flushed: moved(old.flushed),
            adding: moved(old.adding),
            removing: moved(old.removing),
            ..*old
        };
        Self { replicas: replicas.into(), state }
    }

    /// Whether a replica has gone that was there before.
    pub fn lacks_replica_of(&self, before: &Self) -> bool {
        before.replicas.iter().any(|node| self.place(*node).is_none())
    }

    /// The partition once its reassignment is complete.
    pub fn reassigned(&self) -> Self {
        let replicas: Vec<NodeId> = self.members(self.all().without(self.state.removing)).collect();
        let mut arrived = self.rearranged(&replicas);
        arrived.state.adding = ReplicaSet::EMPTY;
        arrived
    }

    /// The set of all replicas.
    pub fn all(&self) -> ReplicaSet {
        ReplicaSet::first(self.replicas.len())
    }
}

/// Some replicas of one partition, as a mask over its replica list.
#[derive(Clone, Copy, PartialEq, Eq, Default, Hash)]
pub struct ReplicaSet(pub u32);

impl ReplicaSet {
    pub const EMPTY: Self = Self(0);

    /// Just the replica at this place of the list.
    pub fn at(place: usize) -> Self {
        assert!(place < REPLICAS_MAX, "place {place} is past the widest replica list");
        Self(1 << place)
    }

    /// The first `count` replicas.
    pub fn first(count: usize) -> Self {
        assert!(count <= REPLICAS_MAX, "{count} replicas are more than a set can hold");
        Self(((1_u64 << count) - 1) as u32)
    }

    pub fn has(self, place: usize) -> bool {
        place < REPLICAS_MAX && self.0 & (1 << place) != 0
    }

    pub fn with(self, others: Self) -> Self {
        Self(self.0 | others.0)
    }

    pub fn without(self, others: Self) -> Self {
        Self(self.0 & !others.0)
    }

    pub fn and(self, others: Self) -> Self {
        Self(self.0 & others.0)
    }

    pub fn is_subset_of(self, others: Self) -> bool {
        self.without(others).is_empty()
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    /// The place of the most preferred of them.
    pub fn first_place(self) -> Option<usize> {
        (!self.is_empty()).then(|| self.0.trailing_zeros() as usize)
    }
}

impl fmt::Debug for ReplicaSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#b}", self.0)
    }
}
