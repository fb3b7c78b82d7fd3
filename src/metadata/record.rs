//! Facts: everything that can become so in the metadata log, and the batch that carries them.
//!
//! Invariants: a fact holds results, never intentions; epochs are written out, so that `apply` can check them.
//! Absent on purpose: heartbeats, sessions and load, which are not replicated.

use super::StateHash;
use super::configs::ConfigScope;
use super::nodes::Registration;
use super::partitions::{Partition, PartitionState};
use super::reports::{LogEnds, Strays};
use crate::base::clock::WallMillis;
use crate::base::ids::{
    BrokerEpoch, ClusterId, ControllerEpoch, DirectoryId, NodeId, PartitionIndex, ProducerId, TopicId,
};
use crate::config::Resolved;
use std::fmt;
use std::sync::Arc;

/// Something that is now so.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Fact {
    ClusterFounded { cluster: ClusterId },
    FeatureLevelSet { level: FeatureLevel },
    FeatureSet { feature: &'static str, level: i16 },
    ControllerActivated { node: NodeId, epoch: ControllerEpoch, activation: Activation },

    NodeIdAllocated { node: NodeId, directory: DirectoryId },
    NodeRegistered { node: NodeId, epoch: BrokerEpoch, at: WallMillis, registration: Box<Registration> },
    NodeFenced { node: NodeId, epoch: BrokerEpoch },
    NodeUnfenced { node: NodeId, epoch: BrokerEpoch },
    NodeShuttingDown { node: NodeId, epoch: BrokerEpoch },
    NodeDraining { node: NodeId, draining: bool },
    NodeFull { node: NodeId, epoch: BrokerEpoch, log_dirs: Vec<String> },
    NodeDiskSize { node: NodeId, bytes: u64 },
    NodeStrays { node: NodeId, strays: Arc<Strays> },
    NodeLogEnds { node: NodeId, log_ends: Arc<LogEnds> },
    NodeRemoved { node: NodeId },

    TopicCreated { topic: TopicId, name: String },
    TopicDeleted { topic: TopicId },
    TopicTombstones { topics: Vec<TopicId> },
    PartitionsCreated { topic: TopicId, first: PartitionIndex, partitions: Vec<Partition> },
    PartitionsChanged { topic: TopicId, changes: Vec<PartitionChange> },
    PartitionsReassigned { topic: TopicId, partitions: Vec<(PartitionIndex, Partition)> },

    ConfigSet { scope: ConfigScope, key: String, value: String },
    ConfigUnset { scope: ConfigScope, key: String },

    ProducerIdsAllocated { node: NodeId, epoch: BrokerEpoch, next: ProducerId },
}

impl Fact {
    /// The feature level that has to be in force before this may be written; none if every release knows it.
    pub fn needs(&self) -> Option<FeatureLevel> {
        // All are named, so that a new fact does not compile without its level.
        match self {
            Self::NodeDiskSize { .. } => Some(FeatureLevel::DISK_SIZES),
            Self::NodeStrays { .. } | Self::NodeLogEnds { .. } | Self::TopicTombstones { .. } => {
                Some(FeatureLevel::DATA_PROTECTION)
            }
            Self::ClusterFounded { .. }
            | Self::FeatureLevelSet { .. }
            | Self::FeatureSet { .. }
            | Self::ControllerActivated { .. }
            | Self::NodeIdAllocated { .. }
            | Self::NodeRegistered { .. }
            | Self::NodeFenced { .. }
            | Self::NodeUnfenced { .. }
            | Self::NodeShuttingDown { .. }
            | Self::NodeDraining { .. }
            | Self::NodeFull { .. }
            | Self::NodeRemoved { .. }
            | Self::TopicCreated { .. }
            | Self::TopicDeleted { .. }
            | Self::PartitionsCreated { .. }
            | Self::PartitionsChanged { .. }
            | Self::PartitionsReassigned { .. }
            | Self::ConfigSet { .. }
            | Self::ConfigUnset { .. }
            | Self::ProducerIdsAllocated { .. } => None,
        }
    }
}

/// The whole new state of a partition; its replicas stay.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartitionChange {
    pub partition: PartitionIndex,
    pub state: PartitionState,
}

/// One entry of the log: facts that hold together or not at all.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Batch {
    pub header: Header,
    pub facts: Vec<Fact>,
}

/// What a batch says about itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Header {
    pub controller_epoch: ControllerEpoch,
    /// Counts the batches of one active controller's term, from 0.
    pub sequence: u64,
    pub wall: WallMillis,
    /// The hash of the image before the first fact.
    pub state_hash: StateHash,
    pub feature_level: FeatureLevel,
    /// Who asked for the facts, in their order.
    pub origins: Vec<Origin>,
}

/// Who asked for the next `facts` facts of a batch.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Origin {
    pub principal: String,
    pub api: String,
    pub client_id: String,
    pub facts: u32,
}

/// Which facts and fields a reader must understand. Raised by the operator once every node can.
///
/// Whatever an earlier release could not read gets a new level here, is named in [`Fact::needs`] or asks for the level
/// before it is written, and comes with a data directory in `tests/releases`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct FeatureLevel(pub u32);

impl FeatureLevel {
    /// What every release understands.
    pub const FIRST: Self = Self(1);
    /// Brokers tell how large their disks are, and get their shares accordingly.
    pub const DISK_SIZES: Self = Self(2);
    /// Bootstrap ids, tombstones of deleted topics, stray replicas, and elections that compare log ends.
    pub const DATA_PROTECTION: Self = Self(3);

    /// The highest level this program understands.
    pub const MAX: Self = Self::DATA_PROTECTION;

    /// The highest level that a node with these settings owns up to.
    pub fn max_with(settings: &Resolved) -> Self {
        u32::try_from(settings.number("dohle.feature.level.max")).map_or(Self::MAX, Self).min(Self::MAX)
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// How many active controllers there have been: the controller epoch in Kafka's own 32 bits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Activation(pub i32);

impl Activation {
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}
