//! Partition metadata: the replica assignment, leader, ISR and ELR.
//!
//! The ISR is disjoint from the ELR and from the offline set, and the leader is in the ISR. During a reassignment, the
//! replica list holds the target replicas in order, then those being removed.

use crate::base::ids::{LeaderEpoch, LogEnd, NodeId, PartitionEpoch};
use std::fmt;
use std::num::NonZeroU64;
use std::sync::Arc;

/// The maximum number of replicas per partition, which is the bit width of a [`ReplicaSet`].
pub(crate) const MAX_REPLICAS: usize = 32;

/// Returns the ISR size that a partition with `replicas` replicas needs to commit, given the `configured` value of
/// `min.insync.replicas`.
///
/// Without a configured value, three or more replicas need two, so that no single disk holds the only copy of an
/// acknowledged record. Smaller partitions need one, because they could otherwise not survive a restart of one broker.
pub(crate) fn effective_min_isr(configured: Option<usize>, replicas: usize) -> usize {
    let default = if replicas >= 3 { 2 } else { 1 };
    configured.unwrap_or(default).min(replicas).max(1)
}

/// The replica assignment and replication state of a partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Partition {
    /// The assigned replicas in order of preference. The first is the preferred leader.
    pub replicas: Arc<[NodeId]>,
    pub state: PartitionState,
}

/// The mutable state of a partition, excluding its replica list.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct PartitionState {
    /// The in-sync replicas, which have all committed records and must acknowledge new ones.
    pub isr: ReplicaSet,
    /// The eligible leader replicas (KIP-966). They left the ISR when it fell below `min.insync.replicas`. Nothing is
    /// committed while the ISR is that small, so they have received all committed records. They stay in this set if
    /// they restart or lose a disk. Their reports tell an election whether they still have those records.
    pub elr: ReplicaSet,
    /// The replicas that their nodes cannot use, for example because a disk has failed.
    pub offline: ReplicaSet,
    /// The replicas on a stalled disk or with a damaged log. They lead only if no other replica can, and stay in the
    /// ISR only if it would otherwise be too small.
    pub impaired: ReplicaSet,
    pub leader: Option<NodeId>,
    /// The previous leader, set only while the partition has no leader.
    pub last_known_leader: Option<NodeId>,
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: PartitionEpoch,
    pub recovery: LeaderRecovery,
    /// The latest leader epoch whose leader was not known to have all committed records. It is never cleared: a replica
    /// that missed the election can return at any time, and must then truncate the records that the leader lacked.
    pub unclean_epoch: Option<LeaderEpoch>,
    /// The end of the log at its adoption as a stray. Another cluster with the same producer ids may have written the
    /// batches before it, so no leader trusts their producer state (M8 in `server/mirror/mod.rs`).
    pub adopted_end: Option<LogEnd>,
    /// Whether the partition is waiting for its first leader after the metadata was recovered from a copy that may be
    /// out of date. Its ELR, and even its list of replicas, may then be older than the logs.
    pub awaits_recovery: bool,
    /// The replicas in the ISR or ELR that have flushed all committed records, as reported by the leader. They keep
    /// those records even if their machine crashes. `durability=fsync` alone does not guarantee this, because records
    /// committed before it was set may still be only in memory.
    pub flushed: ReplicaSet,
    /// The replicas that a reassignment is adding. They may join the ISR, but do not count as missing from it.
    pub adding: ReplicaSet,
    /// The replicas that will be removed when the reassignment completes.
    pub removing: ReplicaSet,
    /// The limit on each broker's bulk copies while the reassignment runs, in bytes per second. It is stored here and
    /// not in the configuration, so that it ends with the reassignment and cannot replace an operator's setting.
    pub throttle: Option<NonZeroU64>,
}

impl PartitionState {
    /// Returns whether nothing in this state has changed since the partition was created or adopted.
    pub(crate) fn is_in_first_partition_epoch(&self) -> bool {
        self.partition_epoch == PartitionEpoch(0)
    }
}

/// The leader recovery state, which shows whether the leader may lack committed records.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum LeaderRecovery {
    #[default]
    Recovered,
    /// An unclean election began this leader epoch, and its leader is still the only ISR member.
    Recovering,
}

impl Partition {
    /// Returns the position of `node` in the replica list.
    pub fn position(&self, node: NodeId) -> Option<usize> {
        self.replicas.iter().position(|replica| *replica == node)
    }

    /// Returns a set that contains only `node`, or an empty set if `node` is not a replica.
    pub(crate) fn only(&self, node: NodeId) -> ReplicaSet {
        self.position(node).map_or(ReplicaSet::EMPTY, ReplicaSet::at)
    }

    /// Converts `nodes` to a replica set. Fails with the first node that is not a replica.
    pub(crate) fn set_of(&self, nodes: impl IntoIterator<Item = NodeId>) -> Result<ReplicaSet, NodeId> {
        nodes.into_iter().try_fold(ReplicaSet::EMPTY, |set, node| {
            self.position(node).map(|position| set.with(ReplicaSet::at(position))).ok_or(node)
        })
    }

    /// Returns the nodes in `set`, in the order of the replica list.
    pub fn members(&self, set: ReplicaSet) -> impl Iterator<Item = NodeId> {
        self.replicas.iter().enumerate().filter(move |(position, _)| set.contains(*position)).map(|(_, node)| *node)
    }

    pub fn isr(&self) -> impl Iterator<Item = NodeId> {
        self.members(self.state.isr)
    }

    pub fn elr(&self) -> impl Iterator<Item = NodeId> {
        self.members(self.state.elr)
    }

    /// Returns whether a reassignment is adding a replica on `node` that has not caught up yet. Also returns `true` if
    /// `node` is not a replica.
    pub fn is_copying_to(&self, node: NodeId) -> bool {
        self.only(node).is_subset_of(self.copying())
    }

    fn copying(&self) -> ReplicaSet {
        self.state.adding.without(self.state.isr).without(self.state.elr)
    }

    /// Returns whether `node` has the only replica, apart from new ones that have yet to catch up.
    pub(crate) fn is_only_copy(&self, node: NodeId) -> bool {
        self.all().without(self.copying()) == self.only(node)
    }

    pub(crate) fn preferred_leader(&self) -> NodeId {
        self.replicas[0]
    }

    /// Returns the ISR size that is required to commit, given the `configured` value of `min.insync.replicas`. Replicas
    /// that are being added are not counted, because adding one could otherwise block writes.
    pub(crate) fn effective_min_isr(&self, configured: Option<usize>) -> usize {
        effective_min_isr(configured, self.replicas.len() - self.state.adding.len())
    }

    /// Returns whether `node` is a replica and belongs to `set`.
    pub fn is_in(&self, node: NodeId, set: ReplicaSet) -> bool {
        self.position(node).is_some_and(|position| set.contains(position))
    }

    /// Returns whether any replica is missing from the ISR, ignoring replicas that are being added.
    pub(crate) fn is_under_replicated(&self) -> bool {
        let original = self.all().without(self.state.adding);
        !original.is_subset_of(self.state.isr)
    }

    pub fn is_reassigning(&self) -> bool {
        !self.state.adding.with(self.state.removing).is_empty()
    }

    /// Returns the replicas, excluding those that an ongoing reassignment is adding.
    pub(crate) fn original_replicas(&self) -> impl Iterator<Item = NodeId> {
        self.members(self.all().without(self.state.adding))
    }

    /// Returns a copy with a new replica list. Removed replicas are dropped from the ISR and all other sets.
    pub(crate) fn with_replicas(&self, replicas: &[NodeId]) -> Self {
        let position = |node| replicas.iter().position(|replica| *replica == node).map(ReplicaSet::at);
        let moved = |set| self.members(set).filter_map(position).fold(ReplicaSet::EMPTY, ReplicaSet::with);
        let old = &self.state;
        let state = PartitionState {
            isr: moved(old.isr),
            elr: moved(old.elr),
            offline: moved(old.offline),
            impaired: moved(old.impaired),
            flushed: moved(old.flushed),
            adding: moved(old.adding),
            removing: moved(old.removing),
            ..*old
        };
        Self { replicas: replicas.into(), state }
    }

    /// Returns whether this partition lacks any of the replicas that `before` had.
    pub(crate) fn lacks_replica_of(&self, before: &Self) -> bool {
        before.replicas.iter().any(|node| self.position(*node).is_none())
    }

    /// Returns the partition as it will be after its reassignment completes.
    pub(crate) fn after_reassignment(&self) -> Self {
        let replicas: Vec<NodeId> = self.members(self.all().without(self.state.removing)).collect();
        let mut completed = self.with_replicas(&replicas);
        completed.state.adding = ReplicaSet::EMPTY;
        completed.state.throttle = None;
        completed
    }

    /// Returns the set of all replicas.
    pub fn all(&self) -> ReplicaSet {
        ReplicaSet::first(self.replicas.len())
    }
}

/// A subset of a partition's replicas, stored as a bitmask over its replica list.
#[derive(Clone, Copy, PartialEq, Eq, Default, Hash)]
pub struct ReplicaSet(pub u32);

impl ReplicaSet {
    pub const EMPTY: Self = Self(0);

    /// Returns a set that contains only the replica at `position` in the replica list.
    pub fn at(position: usize) -> Self {
        assert!(position < MAX_REPLICAS, "replica position {position} is out of range");
        Self(1 << position)
    }

    /// Returns the set of the first `count` replicas.
    pub fn first(count: usize) -> Self {
        assert!(count <= MAX_REPLICAS, "a replica set cannot hold {count} replicas");
        Self(((1_u64 << count) - 1) as u32)
    }

    pub fn contains(self, position: usize) -> bool {
        position < MAX_REPLICAS && self.0 & (1 << position) != 0
    }

    pub fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(crate) fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    pub fn and(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    pub(crate) fn is_subset_of(self, other: Self) -> bool {
        self.without(other).is_empty()
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    /// Returns the position of the most preferred replica in the set.
    pub(crate) fn first_position(self) -> Option<usize> {
        (!self.is_empty()).then(|| self.0.trailing_zeros() as usize)
    }
}

impl fmt::Debug for ReplicaSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#b}", self.0)
    }
}
