//! The record types of the metadata log, and the batch that groups them into one log entry.
//!
//! A record holds the result of a decision, never a request. Epochs are explicit so that `apply` can validate them.
//! Heartbeats, sessions and load are not replicated, so they have no records.

use super::StateHash;
use super::acls::Acl;
use super::configs::ConfigScope;
use super::deleted::Deletion;
use super::features::SHARE_VERSION;
use super::nodes::{LogEnds, Registration, Strays};
use super::partitions::{Partition, PartitionState};
use super::quotas::{QuotaEntity, QuotaKind, QuotaValue};
use super::security::{AclVersion, SecurityStage};
use super::users::{ScramCredential, ScramMechanism};
use crate::base::clock::WallMillis;
use crate::base::ids::{
    BrokerEpoch, ClusterId, ControllerEpoch, DirectoryId, NodeId, PartitionIndex, ProducerId, TopicId,
};
use crate::config::{ResolvedConfig, key};
use std::fmt;
use std::sync::Arc;

/// A single change to the cluster metadata.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MetadataRecord {
    ClusterCreated { cluster: ClusterId },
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
    NodeSchemaRegistry { node: NodeId, is_enabled: bool },
    NodeStrays { node: NodeId, strays: Arc<Strays> },
    NodeLogEnds { node: NodeId, log_ends: Arc<LogEnds> },
    NodeRemoved { node: NodeId },

    TopicCreated { topic: TopicId, name: String },
    TopicDeleted { topic: TopicId },
    TopicTombstones { topics: Vec<TopicId> },
    PartitionsCreated { topic: TopicId, first: PartitionIndex, partitions: Vec<Partition> },
    PartitionsChanged { topic: TopicId, changes: Vec<PartitionChange> },
    PartitionsReassigned { topic: TopicId, partitions: Vec<(PartitionIndex, Partition)> },

    // `deleted.rs` describes these records. `TopicRestored` has the new state of every partition of the topic.
    TopicSoftDeleted { topic: TopicId, deletion: Deletion },
    DeletedPartitionsChanged { topic: TopicId, changes: Vec<PartitionChange> },
    TopicRestored { topic: TopicId, changes: Vec<PartitionChange> },
    TopicPurged { topic: TopicId },

    ConfigSet { scope: ConfigScope, key: String, value: String },
    ConfigUnset { scope: ConfigScope, key: String },

    ProducerIdsAllocated { node: NodeId, epoch: BrokerEpoch, next: ProducerId },

    AclCreated { acl: Acl },
    AclDeleted { acl: Acl },
    CredentialChanged { user: String, mechanism: ScramMechanism, credential: Option<ScramCredential> },
    QuotaChanged { entity: QuotaEntity, kind: QuotaKind, value: Option<QuotaValue> },
    SecurityStageSet { stage: SecurityStage },
}

impl MetadataRecord {
    /// Returns the feature level that is required to write this record, or `None` if all releases support it.
    pub(crate) fn required_level(&self) -> Option<FeatureLevel> {
        // There is no wildcard arm, so that every new record type must declare its level.
        match self {
            Self::NodeDiskSize { .. } => Some(FeatureLevel::DISK_SIZES),
            Self::NodeStrays { .. } | Self::NodeLogEnds { .. } | Self::TopicTombstones { .. } => {
                Some(FeatureLevel::DATA_PROTECTION)
            }
            Self::AclCreated { .. }
            | Self::AclDeleted { .. }
            | Self::CredentialChanged { .. }
            | Self::QuotaChanged { .. }
            | Self::SecurityStageSet { .. } => Some(FeatureLevel::SECURITY),
            Self::TopicSoftDeleted { .. }
            | Self::DeletedPartitionsChanged { .. }
            | Self::TopicRestored { .. }
            | Self::TopicPurged { .. } => Some(FeatureLevel::TOPIC_RESTORE),
            Self::NodeSchemaRegistry { .. } => Some(FeatureLevel::SCHEMA_REGISTRY),
            Self::FeatureSet { feature, .. } if *feature == SHARE_VERSION.name => Some(FeatureLevel::SHARE_GROUPS),
            Self::ClusterCreated { .. }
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

/// The complete new state of a partition whose replica list is unchanged.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartitionChange {
    pub partition: PartitionIndex,
    pub state: PartitionState,
}

/// One entry of the metadata log, whose records are applied atomically.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MetadataBatch {
    pub header: MetadataHeader,
    pub records: Vec<MetadataRecord>,
}

/// The header of a batch of metadata records.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MetadataHeader {
    pub controller_epoch: ControllerEpoch,
    /// The number of batches that the active controller wrote before this one in its current Raft term.
    pub sequence: u64,
    pub wall: WallMillis,
    /// The hash of the image before this batch is applied.
    pub state_hash: StateHash,
    pub feature_level: FeatureLevel,
    /// The requests that produced the batch's records, in record order.
    pub origins: Vec<RecordOrigin>,
}

/// The client request that produced a run of `record_count` consecutive records in a batch.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct RecordOrigin {
    pub principal: String,
    pub api: String,
    pub client_id: String,
    /// The client's IP address. Empty if a node issued the command by itself, or if an older release handled it.
    pub address: String,
    /// Why a node issued the command by itself, such as the evidence that a broker has failed. Empty for clients.
    pub reason: String,
    pub record_count: u32,
    /// The ACLs with which a node authorized the request, or `None` if the request does not depend on ACLs. The
    /// controller rejects the command if they are no longer current.
    pub acl_version: Option<AclVersion>,
    /// In a failover, the time from the controller's last contact with the failed node until it acted.
    pub detection_ms: Option<u32>,
    /// For a new active controller, the time from the start of its election until it proposed its first entry.
    pub election_ms: Option<u32>,
}

/// The version of the metadata log format, which defines the records and fields that a node must understand. The
/// operator raises the level once all nodes support the new one.
///
/// A format change that older releases cannot read needs a new level here, a check in
/// `MetadataRecord::required_level` or in the code that writes it, and a sample data directory in `tests/releases`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct FeatureLevel(pub u32);

impl FeatureLevel {
    /// The initial level, which every release supports.
    pub const FIRST: Self = Self(1);
    /// The feature level at which brokers report their disk sizes, and larger brokers get proportionally more replicas.
    pub(crate) const DISK_SIZES: Self = Self(2);
    /// The level that adds protections against data loss, such as leader elections that compare the replicas' logs.
    pub(crate) const DATA_PROTECTION: Self = Self(3);
    /// The level that adds ACLs, users, client quotas and the security stage.
    pub const SECURITY: Self = Self(4);
    /// The level at which a deleted topic can be restored during a grace period.
    pub const TOPIC_RESTORE: Self = Self(5);
    /// The level that adds the built-in schema registry and schema validation on produce.
    pub const SCHEMA_REGISTRY: Self = Self(6);
    /// The level that adds share groups.
    pub const SHARE_GROUPS: Self = Self(7);
    /// The level that adds dead-letter queues.
    pub const DEAD_LETTERS: Self = Self(8);
    /// The level at which every broker serves consumers from its followers.
    pub(crate) const FOLLOWER_FETCH: Self = Self(8);
    /// The level at which replicas move between log directories, and are rebuilt after a disk failure.
    pub(crate) const LOG_DIR_MOVES: Self = Self(8);

    /// The highest level that this release supports.
    pub const MAX: Self = Self::DEAD_LETTERS;

    /// Returns the highest feature level that this node advertises: `MAX`, capped by `dohle.feature.level.max`.
    pub(crate) fn max_supported(settings: &ResolvedConfig) -> Self {
        u32::try_from(settings.number(key!("dohle.feature.level.max"))).map_or(Self::MAX, Self).min(Self::MAX)
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The number of times that a controller has become active. It serves as Kafka's 32-bit controller epoch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Activation(pub i32);

impl Activation {
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}
