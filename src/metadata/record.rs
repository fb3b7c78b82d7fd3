//! The record types of the metadata log, and the batch that groups them into one log entry.
//!
//! A record holds the result of a decision, never a request. Epochs are explicit so that `apply` can validate them.
//! Heartbeats, sessions and load are not replicated, so they have no records.

use bytes::Bytes;

use super::StateHash;
use super::acls::Acl;
use super::configs::{ConfigName, ConfigScope, ConfigValue};
use super::deleted::Deletion;
use super::features::TEST_FEATURE;
use super::foreign_epochs::ForeignEpochs;
use super::mirrors::MirrorRecord;
use super::nodes::{LogReports, Registration, Strays};
use super::partitions::{Partition, PartitionState};
use super::past_names::PastName;
use super::quotas::{QuotaEntity, QuotaKind, QuotaValue};
use super::remote::RemoteRecord;
use super::saved_start::SavedStarts;
use super::security::{AclVersion, SecurityStage};
use super::users::{ScramCredential, ScramMechanism};
use crate::base::clock::WallMillis;
use crate::base::ids::{
    BrokerEpoch, ClusterId, CommandId, ControllerEpoch, DirectoryId, NodeId, PartitionIndex, ProducerId, TopicId,
};
use crate::base::ledger::Owner;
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
    NodeReadmission { node: NodeId, is_awaited: bool },
    NodeLogDirs { node: NodeId, epoch: BrokerEpoch, full: Vec<String>, failed: Vec<String> },
    NodeCordoned { node: NodeId, is_cordoned: bool },
    NodeDiskSize { node: NodeId, bytes: u64 },
    NodeSchemaRegistry { node: NodeId, is_enabled: bool },
    NodeStrays { node: NodeId, strays: Arc<Strays> },
    NodeLogReports { node: NodeId, log_reports: Arc<LogReports> },
    NodeSavedStarts { node: NodeId, saved_starts: Arc<SavedStarts> },
    NodeRemoved { node: NodeId },

    TopicCreated { topic: TopicId, name: String },
    TopicDeleted { topic: TopicId },
    TopicTombstones { topics: Vec<TopicId> },
    PastNamesSet { names: Vec<PastName> },
    ForeignEpochsSet { topic: TopicId, epochs: ForeignEpochs },
    PartitionsCreated { topic: TopicId, first: PartitionIndex, partitions: Vec<Partition> },
    PartitionsChanged { topic: TopicId, changes: Vec<PartitionChange> },
    PartitionsReassigned { topic: TopicId, partitions: Vec<(PartitionIndex, Partition)> },

    // `deleted.rs` describes these records. `TopicRestored` has the new state of every partition of the topic.
    TopicSoftDeleted { topic: TopicId, deletion: Deletion },
    TopicRestored { topic: TopicId, changes: Vec<PartitionChange> },
    TopicPurged { topic: TopicId },
    DeletedTopicRenamed { topic: TopicId, name: String },
    DeletedCopiesDropped { topic: TopicId, node: NodeId, partitions: Vec<PartitionIndex> },

    ConfigSet { scope: ConfigScope, key: ConfigName, value: ConfigValue },
    ConfigUnset { scope: ConfigScope, key: String },
    OwnerSet { scope: ConfigScope, owner: Owner },

    ProducerIdsAllocated { node: NodeId, epoch: BrokerEpoch, next: ProducerId },
    SchemaIdsSkipped { token: u64 },

    AclCreated { acl: Acl },
    AclDeleted { acl: Acl },
    CredentialChanged { user: String, mechanism: ScramMechanism, credential: Option<ScramCredential> },
    QuotaChanged { entity: QuotaEntity, kind: QuotaKind, value: Option<QuotaValue> },
    SecurityStageSet { stage: SecurityStage },

    Mirror(MirrorRecord),
    Remote(RemoteRecord),
}

impl MetadataRecord {
    /// Returns the name of the setting that this record sets or unsets.
    pub(crate) fn config_key(&self) -> Option<&str> {
        match self {
            Self::ConfigSet { key, .. } => Some(key.as_str()),
            Self::ConfigUnset { key, .. } => Some(key.as_str()),
            _ => None,
        }
    }

    /// Returns the feature level that is required to write this record, or `None` if every level allows it.
    pub(crate) fn required_level(&self) -> Option<FeatureLevel> {
        // There is no wildcard arm, so that every new record type must declare its level.
        match self {
            Self::FeatureSet { feature, .. } if *feature == TEST_FEATURE.name => Some(FeatureLevel::TEST),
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
            | Self::NodeReadmission { .. }
            | Self::NodeLogDirs { .. }
            | Self::NodeCordoned { .. }
            | Self::NodeDiskSize { .. }
            | Self::NodeSchemaRegistry { .. }
            | Self::NodeStrays { .. }
            | Self::NodeLogReports { .. }
            | Self::NodeSavedStarts { .. }
            | Self::NodeRemoved { .. }
            | Self::TopicCreated { .. }
            | Self::TopicDeleted { .. }
            | Self::TopicTombstones { .. }
            | Self::PastNamesSet { .. }
            | Self::ForeignEpochsSet { .. }
            | Self::PartitionsCreated { .. }
            | Self::PartitionsChanged { .. }
            | Self::PartitionsReassigned { .. }
            | Self::TopicSoftDeleted { .. }
            | Self::TopicRestored { .. }
            | Self::TopicPurged { .. }
            | Self::DeletedTopicRenamed { .. }
            | Self::DeletedCopiesDropped { .. }
            | Self::ConfigSet { .. }
            | Self::ConfigUnset { .. }
            | Self::OwnerSet { .. }
            | Self::ProducerIdsAllocated { .. }
            | Self::SchemaIdsSkipped { .. }
            | Self::AclCreated { .. }
            | Self::AclDeleted { .. }
            | Self::CredentialChanged { .. }
            | Self::QuotaChanged { .. }
            | Self::SecurityStageSet { .. }
            | Self::Mirror(_)
            | Self::Remote(_) => None,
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
    /// The owner to which the command's use of the metadata is charged.
    pub owner: Owner,
    pub api: String,
    pub client_id: String,
    /// The client's IP address. Empty if a node issued the command by itself.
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
    /// Set by the active controller, for a command that came with an id. Such a command may have no records.
    pub receipt: Option<Box<Receipt>>,
}

/// Lets a controller respond to a command that is sent again, without deciding it a second time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Receipt {
    pub command: CommandId,
    /// The encoded reply, or `None` if it was too large.
    pub reply: Option<Bytes>,
}

/// The version of the metadata log format, which defines the records and fields that a node must understand. The
/// operator raises the level once all nodes support the new one.
///
/// Every format change needs a level. Each release adds at most one, which `MetadataRecord::required_level` demands for
/// the release's new records.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct FeatureLevel(pub u32);

impl FeatureLevel {
    /// The initial level, which every node supports.
    pub const FIRST: Self = Self(1);
    /// The highest level that this release supports.
    pub const MAX: Self = Self::FIRST;
    /// A level that stands in for the next release, so that tests can upgrade a cluster with only one binary. It adds
    /// nothing but `TEST_FEATURE`. Its number is far above `MAX`, so that no real level will ever have it.
    pub const TEST: Self = Self(1000);

    /// Returns whether this binary can read metadata that was written at this level.
    pub(crate) fn is_known(self) -> bool {
        self <= Self::MAX || self == Self::TEST
    }

    /// Returns the highest feature level that this node advertises. A cluster never rises above the level of any of its
    /// nodes, so it reaches `TEST` only if every node has opted in.
    pub(crate) fn max_supported(settings: &ResolvedConfig) -> Self {
        if settings.boolean(key!("dohle.test.feature.level.enable")) { Self::TEST } else { Self::MAX }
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
