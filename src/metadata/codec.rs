//! Encodes and decodes metadata records as protobuf, as defined in `proto/metadata.proto`.
//!
//! Partitions are stored in columns (`columns.rs`), so a partition change takes only a few bytes.
//!
//! Decoding is strict and never skips data. An unknown record type, an unsupported feature level, an id of the wrong
//! length or mismatched columns cause an error that includes the position in the log.

use super::configs::{ConfigName, ConfigScope, ConfigValue};
use super::deleted::Deletion;
use super::features::Feature;
use super::foreign_epochs::{ForeignEpochs, OwnEpochs};
use super::limits::MAX_SECURITY_NAME_BYTES;
pub use super::malformed::MalformedRecord;
use super::mirror_codec::{decode_mirror_record, encode_mirror_record};
use super::nodes::{BootKind, BrokerEndpoint, LogReport, LogReports, Registration, StrayTopic, Strays};
use super::past_names::PastName;
use super::record::{Activation, FeatureLevel, MetadataBatch, MetadataHeader, MetadataRecord, Receipt, RecordOrigin};
use super::remote_codec::{
    decode_remote_record, decode_saved_starts, encode_by_topic, encode_remote_record, encode_saved_starts,
};
use super::security::AclVersion;
use super::security_codec::{
    credential_record, decode_acl, decode_credential_record, decode_quota_record, decode_stage, encode_acl,
    quota_record,
};
use super::{StateHash, columns};
use crate::base::clock::WallMillis;
use crate::base::error::HintedError;
use crate::base::ids::{
    BrokerEpoch, ClusterId, CommandId, ControllerEpoch, DirectoryId, IncarnationId, LeaderEpoch, LogEnd, LogState,
    MetadataIndex, NodeId, Offset, PartitionIndex, ProducerId, TopicId, Uuid,
};
use crate::base::ledger::Owner;
use crate::config::Roles;
use crate::config::listener::Protocol;
use crate::grpc::metadata as proto;
use bytes::Bytes;
use prost::Message;
use proto::metadata_record::MetadataRecord as Kind;

/// The length at which the client id, the address and the reason of a change are cut. A client id may have 32 KB, and
/// every change would carry it.
const MAX_ORIGIN_FIELD_BYTES: usize = 256;

/// The length at which the principal of a change is cut, in case another node sends a longer one than a login accepts.
/// The limit is above that of an ACL, so a principal that was cut is never mistaken for one that an ACL names.
const MAX_ORIGIN_PRINCIPAL_BYTES: usize = 2 * MAX_SECURITY_NAME_BYTES;

/// An error from decoding or applying an entry of the metadata log.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum MetadataError {
    #[error(
        "metadata log entry {at} requires feature level {level}, but this version supports only up to {max}",
        max = FeatureLevel::MAX
    )]
    TooNew { at: MetadataIndex, level: FeatureLevel },
    #[error("metadata has diverged before entry {at}: the entry expects state {expected}, but this node has {found}")]
    Diverged { at: MetadataIndex, expected: StateHash, found: StateHash },
    #[error("failed to decode record {position} of metadata log entry {at}: {reason}")]
    Malformed { at: MetadataIndex, position: usize, reason: MalformedRecord },
    #[error("metadata log entry {at} contains an invalid record: {reason}")]
    InvalidRecord { at: MetadataIndex, reason: &'static str },
    #[error("the metadata snapshot at entry {at} is corrupt: expected state hash {expected}, but found {found}")]
    DamagedSnapshot { at: MetadataIndex, expected: StateHash, found: StateHash },
}

impl MetadataError {
    /// Returns what the operator can do about the error.
    pub fn hint(&self) -> Option<&'static str> {
        match self {
            Self::TooNew { .. } => Some("start a newer version of Dohle"),
            Self::Diverged { .. } => Some(
                "keep the data directory. If voters were restored from copies, stop all voters and see \"Restore a \
                 copy of a data directory\" in docs/recovery.md. If only this node is affected, start it with an empty \
                 directory",
            ),
            Self::Malformed { .. } | Self::InvalidRecord { .. } | Self::DamagedSnapshot { .. } => None,
        }
    }
}

impl From<MetadataError> for HintedError {
    fn from(error: MetadataError) -> Self {
        Self { message: error.to_string(), hints: Vec::from_iter(error.hint().map(str::to_owned)) }
    }
}

/// Encodes a batch for the metadata log.
pub fn encode(batch: &MetadataBatch) -> Bytes {
    let MetadataHeader { controller_epoch, sequence, wall, state_hash, feature_level, origins } = &batch.header;
    let message = proto::Batch {
        controller_epoch: controller_epoch.0,
        sequence: *sequence,
        timestamp_ms: wall.0,
        state_hash: state_hash.0,
        feature_level: feature_level.0,
        origins: origins.iter().map(encode_origin).collect(),
        records: batch.records.iter().map(encode_record).collect(),
    };
    message.encode_to_vec().into()
}

/// Decodes the output of [`encode`]. `at` is used only in errors.
pub fn decode(at: MetadataIndex, bytes: Bytes) -> Result<MetadataBatch, MetadataError> {
    let malformed = |_| MetadataError::Malformed { at, position: 0, reason: MalformedRecord::Protobuf };
    let message = proto::Batch::decode(bytes).map_err(malformed)?;
    let feature_level = FeatureLevel(message.feature_level);
    if !feature_level.is_known() {
        return Err(MetadataError::TooNew { at, level: feature_level });
    }
    let origins: Result<Vec<_>, _> = message.origins.into_iter().map(decode_origin).collect();
    let header = MetadataHeader {
        controller_epoch: ControllerEpoch(message.controller_epoch),
        sequence: message.sequence,
        wall: WallMillis(message.timestamp_ms),
        state_hash: StateHash(message.state_hash),
        feature_level,
        origins: origins.map_err(|reason| MetadataError::Malformed { at, position: 0, reason })?,
    };
    Ok(MetadataBatch { header, records: decode_records(at, message.records)? })
}

pub(crate) fn encode_origin(origin: &RecordOrigin) -> proto::Origin {
    let truncate = |text: &str| text[..text.floor_char_boundary(MAX_ORIGIN_FIELD_BYTES)].to_owned();
    let truncate_principal = |text: &str| text[..text.floor_char_boundary(MAX_ORIGIN_PRINCIPAL_BYTES)].to_owned();
    proto::Origin {
        principal: truncate_principal(&origin.principal),
        owner: truncate_principal(origin.owner.as_str()),
        api: origin.api.clone(),
        client_id: truncate(&origin.client_id),
        address: truncate(&origin.address),
        reason: truncate(&origin.reason),
        records: origin.record_count,
        acl_version: origin.acl_version.map(|version| version.0),
        detection_ms: origin.detection_ms,
        election_ms: origin.election_ms,
        receipt: origin.receipt.as_deref().map(encode_receipt),
    }
}

pub(crate) fn decode_origin(origin: proto::Origin) -> Result<RecordOrigin, MalformedRecord> {
    let proto::Origin {
        principal,
        owner,
        api,
        client_id,
        address,
        reason,
        records,
        acl_version,
        detection_ms,
        election_ms,
        receipt,
    } = origin;
    let acl_version = acl_version.map(AclVersion);
    Ok(RecordOrigin {
        principal,
        owner: Owner::new(&owner),
        api,
        client_id,
        address,
        reason,
        record_count: records,
        acl_version,
        detection_ms,
        election_ms,
        receipt: receipt.map(decode_receipt).transpose()?.map(Box::new),
    })
}

fn encode_receipt(receipt: &Receipt) -> proto::Receipt {
    proto::Receipt { command_id: id(receipt.command.0), reply: receipt.reply.clone() }
}

fn decode_receipt(receipt: proto::Receipt) -> Result<Receipt, MalformedRecord> {
    Ok(Receipt { command: decode_command_id(&receipt.command_id)?, reply: receipt.reply })
}

pub(crate) fn decode_command_id(bytes: &Bytes) -> Result<CommandId, MalformedRecord> {
    uuid(bytes, "command_id").map(CommandId)
}

/// Encodes one chunk of a snapshot's records, for storage or transfer.
pub fn encode_chunk(records: &[MetadataRecord]) -> Bytes {
    proto::ImageChunk { records: records.iter().map(encode_record).collect() }.encode_to_vec().into()
}

/// Decodes the output of [`encode_chunk`]. `at` is used only in errors.
pub fn decode_chunk(at: MetadataIndex, bytes: Bytes) -> Result<Vec<MetadataRecord>, MetadataError> {
    let malformed = |_| MetadataError::Malformed { at, position: 0, reason: MalformedRecord::Protobuf };
    decode_records(at, proto::ImageChunk::decode(bytes).map_err(malformed)?.records)
}

/// Splits a snapshot's records into chunks of about `target_bytes`, each with a flag that marks the last one. A
/// chunk exceeds the target by less than one record. Without records, there is one empty chunk.
pub(crate) fn encode_chunks(
    records: impl Iterator<Item = MetadataRecord>,
    target_bytes: usize,
) -> impl Iterator<Item = (Bytes, bool)> {
    let mut records = records.peekable();
    let mut is_last = false;
    std::iter::from_fn(move || {
        if is_last {
            return None;
        }
        let mut chunk = proto::ImageChunk::default();
        let mut bytes = 0;
        while bytes < target_bytes
            && let Some(record) = records.next()
        {
            let encoded = encode_record(&record);
            bytes += encoded.encoded_len();
            chunk.records.push(encoded);
        }
        is_last = records.peek().is_none();
        Some((Bytes::from(chunk.encode_to_vec()), is_last))
    })
}

fn decode_config(config: proto::ConfigSet) -> Result<MetadataRecord, MalformedRecord> {
    let key = ConfigName::new(&config.key).ok_or(MalformedRecord::OutOfRange("key"))?;
    let value = ConfigValue::new(&config.value).ok_or(MalformedRecord::OutOfRange("value"))?;
    Ok(MetadataRecord::ConfigSet { scope: decode_scope(config.scope)?, key, value })
}

fn decode_records(
    at: MetadataIndex,
    records: Vec<proto::MetadataRecord>,
) -> Result<Vec<MetadataRecord>, MetadataError> {
    let read =
        |(position, record)| decode_record(record).map_err(|reason| MetadataError::Malformed { at, position, reason });
    records.into_iter().enumerate().map(read).collect()
}

fn encode_record(record: &MetadataRecord) -> proto::MetadataRecord {
    use MetadataRecord::*;
    let changed = |topic: TopicId, changes| columns::encode_changed(id(topic.0), changes);
    let kind = match record {
        ClusterCreated { cluster } => {
            Kind::ClusterBootstrapped(proto::ClusterBootstrapped { cluster_id: id(cluster.0) })
        }
        FeatureLevelSet { level } => Kind::FeatureLevelSet(proto::FeatureLevelSet { level: level.0 }),
        FeatureSet { feature, level } => {
            Kind::FeatureSet(proto::FeatureSet { feature: (*feature).to_owned(), level: (*level).into() })
        }
        ControllerActivated { node, epoch, activation } => encode_activation(*node, *epoch, *activation),
        NodeIdAllocated { node, directory } => {
            Kind::NodeIdAllocated(proto::NodeIdAllocated { node_id: node.0, directory_id: id(directory.0) })
        }
        NodeRegistered { node, epoch, at, registration } => {
            let registration = encode_registration(*node, *epoch, registration);
            Kind::NodeRegistered(proto::NodeRegistered { registered_ms: at.0, ..registration })
        }
        NodeFenced { node, epoch } => Kind::NodeFenced(proto::NodeFenced { node_id: node.0, broker_epoch: epoch.0 }),
        NodeUnfenced { node, epoch } => {
            Kind::NodeUnfenced(proto::NodeUnfenced { node_id: node.0, broker_epoch: epoch.0 })
        }
        NodeShuttingDown { node, epoch } => {
            Kind::NodeShuttingDown(proto::NodeShuttingDown { node_id: node.0, broker_epoch: epoch.0 })
        }
        NodeDraining { node, draining } => {
            Kind::NodeDraining(proto::NodeDraining { node_id: node.0, draining: *draining })
        }
        NodeReadmission { node, is_awaited } => {
            Kind::NodeReadmission(proto::NodeReadmission { node_id: node.0, is_awaited: *is_awaited })
        }
        NodeLogDirs { node, epoch, full, failed } => encode_log_dirs(*node, *epoch, full, failed),
        NodeDiskSize { node, bytes } => Kind::NodeDiskSize(proto::NodeDiskSize { node_id: node.0, bytes: *bytes }),
        NodeCordoned { node, is_cordoned } => {
            Kind::NodeCordoned(proto::NodeCordoned { node_id: node.0, is_cordoned: *is_cordoned })
        }
        NodeSchemaRegistry { node, is_enabled } => {
            Kind::NodeSchemaRegistry(proto::NodeSchemaRegistry { node_id: node.0, is_enabled: *is_enabled })
        }
        NodeStrays { node, strays } => Kind::NodeStrays(node_logs(*node, encode_strays(strays))),
        NodeLogReports { node, log_reports } => Kind::NodeLogReports(node_logs(*node, encode_log_reports(log_reports))),
        NodeSavedStarts { node, saved_starts } => {
            Kind::NodeSavedStarts(node_logs(*node, encode_saved_starts(saved_starts)))
        }
        TopicTombstones { topics } => Kind::TopicTombstones(encode_tombstones(topics)),
        PastNamesSet { names } => encode_past_names(names),
        ForeignEpochsSet { topic, epochs } => encode_foreign_epochs(*topic, epochs),
        NodeRemoved { node } => Kind::NodeRemoved(proto::NodeRemoved { node_id: node.0 }),
        TopicCreated { topic, name } => {
            Kind::TopicCreated(proto::TopicCreated { topic_id: id(topic.0), name: name.clone() })
        }
        TopicDeleted { topic } => Kind::TopicDeleted(proto::TopicDeleted { topic_id: id(topic.0) }),
        TopicSoftDeleted { topic, deletion } => Kind::TopicSoftDeleted(encode_deletion(*topic, deletion)),
        TopicRestored { topic, changes } => Kind::TopicRestored(changed(*topic, changes)),
        TopicPurged { topic } => Kind::TopicPurged(proto::TopicDeleted { topic_id: id(topic.0) }),
        DeletedTopicRenamed { topic, name } => {
            Kind::DeletedTopicRenamed(proto::TopicCreated { topic_id: id(topic.0), name: name.clone() })
        }
        DeletedCopiesDropped { topic, node, partitions } => encode_dropped_copies(*topic, *node, partitions),
        PartitionsCreated { topic, first, partitions } => {
            Kind::PartitionsCreated(columns::encode_created(id(topic.0), *first, partitions))
        }
        PartitionsChanged { topic, changes } => Kind::PartitionsChanged(changed(*topic, changes)),
        PartitionsReassigned { topic, partitions } => {
            Kind::PartitionsReassigned(columns::encode_reassigned(id(topic.0), partitions))
        }
        ConfigSet { scope, key, value } => {
            let scope = Some(encode_scope(scope));
            Kind::ConfigSet(proto::ConfigSet { scope, key: key.to_string(), value: value.to_string() })
        }
        ConfigUnset { scope, key } => {
            Kind::ConfigUnset(proto::ConfigUnset { scope: Some(encode_scope(scope)), key: key.clone() })
        }
        OwnerSet { scope, owner } => encode_owner(scope, owner),
        ProducerIdsAllocated { node, epoch, next } => {
            let node_id = node.0;
            let broker_epoch = epoch.0;
            let next_producer_id = next.0;
            Kind::ProducerIdsAllocated(proto::ProducerIdsAllocated { node_id, broker_epoch, next_producer_id })
        }
        SchemaIdsSkipped { token } => Kind::SchemaIdsSkipped(*token),
        AclCreated { acl } => Kind::AclCreated(encode_acl(acl)),
        AclDeleted { acl } => Kind::AclDeleted(encode_acl(acl)),
        CredentialChanged { user, mechanism, credential } => credential_record(user, *mechanism, credential.as_ref()),
        QuotaChanged { entity, kind, value } => quota_record(entity, *kind, *value),
        SecurityStageSet { stage } => Kind::SecurityStageSet(stage.code()),
        Mirror(record) => Kind::Mirror(encode_mirror_record(record)),
        Remote(record) => Kind::Remote(encode_remote_record(record)),
    };
    proto::MetadataRecord { metadata_record: Some(kind) }
}

fn encode_activation(node: NodeId, epoch: ControllerEpoch, activation: Activation) -> Kind {
    let node_id = node.0;
    let controller_epoch = epoch.0;
    let activation_count = activation.0;
    Kind::ControllerActivated(proto::ControllerActivated { node_id, controller_epoch, activation_count })
}

fn encode_log_dirs(node: NodeId, epoch: BrokerEpoch, full: &[String], failed: &[String]) -> Kind {
    let full = full.to_vec();
    let failed = failed.to_vec();
    Kind::NodeLogDirs(proto::NodeLogDirs { node_id: node.0, broker_epoch: epoch.0, full, failed })
}

fn encode_owner(scope: &ConfigScope, owner: &Owner) -> Kind {
    Kind::OwnerSet(proto::OwnerSet { scope: Some(encode_scope(scope)), owner: owner.as_str().to_owned() })
}

fn encode_deletion(topic: TopicId, deletion: &Deletion) -> proto::TopicSoftDeleted {
    proto::TopicSoftDeleted {
        topic_id: id(topic.0),
        sequence: deletion.sequence,
        deleted_ms: deletion.deleted_at.0,
        expires_ms: deletion.expires_at.0,
        deleter: deletion.deleter.as_str().to_owned(),
        predates_restore: deletion.predates_restore,
    }
}

fn decode_deletion(it: &proto::TopicSoftDeleted) -> Deletion {
    Deletion {
        sequence: it.sequence,
        deleted_at: WallMillis(it.deleted_ms),
        expires_at: WallMillis(it.expires_ms),
        deleter: Owner::new(&it.deleter),
        predates_restore: it.predates_restore,
    }
}

fn encode_dropped_copies(topic: TopicId, node: NodeId, partitions: &[PartitionIndex]) -> Kind {
    let partitions = partitions.iter().map(|index| index.0).collect();
    Kind::DeletedCopiesDropped(proto::DeletedCopiesDropped { topic_id: id(topic.0), node_id: node.0, partitions })
}

fn decode_dropped_copies(topic: TopicId, it: &proto::DeletedCopiesDropped) -> MetadataRecord {
    let partitions = it.partitions.iter().copied().map(PartitionIndex).collect();
    MetadataRecord::DeletedCopiesDropped { topic, node: NodeId(it.node_id), partitions }
}

fn node_logs(node: NodeId, topics: Vec<proto::TopicLogs>) -> proto::NodeLogs {
    proto::NodeLogs { node_id: node.0, topics }
}

fn encode_tombstones(topics: &[TopicId]) -> proto::TopicTombstones {
    proto::TopicTombstones { topic_ids: topics.iter().map(|topic| id(topic.0)).collect() }
}

fn encode_past_names(names: &[PastName]) -> Kind {
    let encode = |past: &PastName| proto::PastName {
        topic_id: id(past.topic.0),
        name_digest: past.name_digest,
        highest_epoch: past.epochs.highest.0,
        foreign_epochs: encode_ranges(&past.epochs.foreign),
    };
    Kind::PastNamesSet(proto::PastNamesSet { names: names.iter().map(encode).collect() })
}

fn decode_past_names(record: &proto::PastNamesSet) -> Result<MetadataRecord, MalformedRecord> {
    let mut names = Vec::with_capacity(record.names.len());
    for past in &record.names {
        let epochs =
            OwnEpochs { highest: LeaderEpoch(past.highest_epoch), foreign: decode_ranges(&past.foreign_epochs) };
        names.push(PastName { topic: topic(&past.topic_id)?, name_digest: past.name_digest, epochs });
    }
    Ok(MetadataRecord::PastNamesSet { names })
}

fn encode_foreign_epochs(topic: TopicId, epochs: &ForeignEpochs) -> Kind {
    Kind::ForeignEpochsSet(proto::ForeignEpochsSet { topic_id: id(topic.0), ranges: encode_ranges(epochs) })
}

fn decode_foreign_epochs(record: &proto::ForeignEpochsSet) -> Result<MetadataRecord, MalformedRecord> {
    Ok(MetadataRecord::ForeignEpochsSet { topic: topic(&record.topic_id)?, epochs: decode_ranges(&record.ranges) })
}

fn encode_ranges(epochs: &ForeignEpochs) -> Vec<proto::EpochRange> {
    epochs.0.iter().map(|range| proto::EpochRange { start: range.start.0, end: range.end.0 }).collect()
}

fn decode_ranges(ranges: &[proto::EpochRange]) -> ForeignEpochs {
    ForeignEpochs(ranges.iter().map(|range| LeaderEpoch(range.start)..LeaderEpoch(range.end)).collect())
}

fn decode_feature(it: &proto::FeatureSet) -> Result<MetadataRecord, MalformedRecord> {
    Ok(MetadataRecord::FeatureSet {
        feature: Feature::named(&it.feature).ok_or(MalformedRecord::UnknownValue("feature"))?.name,
        level: it.level.try_into().map_err(|_| MalformedRecord::OutOfRange("level"))?,
    })
}

fn decode_record(record: proto::MetadataRecord) -> Result<MetadataRecord, MalformedRecord> {
    use MetadataRecord::*;
    Ok(match record.metadata_record.ok_or(MalformedRecord::UnknownKind)? {
        Kind::ClusterBootstrapped(it) => ClusterCreated { cluster: ClusterId(uuid(&it.cluster_id, "cluster_id")?) },
        Kind::FeatureLevelSet(it) => FeatureLevelSet { level: FeatureLevel(it.level) },
        Kind::FeatureSet(it) => decode_feature(&it)?,
        Kind::ControllerActivated(it) => {
            let node = NodeId(it.node_id);
            let epoch = ControllerEpoch(it.controller_epoch);
            ControllerActivated { node, epoch, activation: Activation(it.activation_count) }
        }
        Kind::NodeIdAllocated(it) => NodeIdAllocated {
            node: NodeId(it.node_id),
            directory: DirectoryId(uuid(&it.directory_id, "directory_id")?),
        },
        Kind::NodeRegistered(it) => NodeRegistered {
            node: NodeId(it.node_id),
            epoch: BrokerEpoch(it.broker_epoch),
            at: WallMillis(it.registered_ms),
            registration: Box::new(decode_registration(it)?),
        },
        Kind::NodeFenced(it) => NodeFenced { node: NodeId(it.node_id), epoch: BrokerEpoch(it.broker_epoch) },
        Kind::NodeUnfenced(it) => NodeUnfenced { node: NodeId(it.node_id), epoch: BrokerEpoch(it.broker_epoch) },
        Kind::NodeShuttingDown(it) => {
            NodeShuttingDown { node: NodeId(it.node_id), epoch: BrokerEpoch(it.broker_epoch) }
        }
        Kind::NodeDraining(it) => NodeDraining { node: NodeId(it.node_id), draining: it.draining },
        Kind::NodeReadmission(it) => NodeReadmission { node: NodeId(it.node_id), is_awaited: it.is_awaited },
        Kind::NodeLogDirs(proto::NodeLogDirs { node_id, broker_epoch, full, failed }) => {
            NodeLogDirs { node: NodeId(node_id), epoch: BrokerEpoch(broker_epoch), full, failed }
        }
        Kind::NodeDiskSize(it) => NodeDiskSize { node: NodeId(it.node_id), bytes: it.bytes },
        Kind::NodeCordoned(it) => NodeCordoned { node: NodeId(it.node_id), is_cordoned: it.is_cordoned },
        Kind::NodeSchemaRegistry(it) => NodeSchemaRegistry { node: NodeId(it.node_id), is_enabled: it.is_enabled },
        Kind::NodeStrays(it) => NodeStrays { node: NodeId(it.node_id), strays: decode_strays(it.topics)?.into() },
        Kind::NodeLogReports(it) => {
            NodeLogReports { node: NodeId(it.node_id), log_reports: decode_log_reports(&it.topics)?.into() }
        }
        Kind::NodeSavedStarts(it) => {
            NodeSavedStarts { node: NodeId(it.node_id), saved_starts: decode_saved_starts(&it.topics)?.into() }
        }
        Kind::TopicTombstones(it) => {
            TopicTombstones { topics: it.topic_ids.iter().map(topic).collect::<Result<_, _>>()? }
        }
        Kind::PastNamesSet(it) => decode_past_names(&it)?,
        Kind::ForeignEpochsSet(it) => decode_foreign_epochs(&it)?,
        Kind::NodeRemoved(it) => NodeRemoved { node: NodeId(it.node_id) },
        Kind::TopicCreated(it) => TopicCreated { topic: topic(&it.topic_id)?, name: it.name },
        Kind::TopicDeleted(it) => TopicDeleted { topic: topic(&it.topic_id)? },
        Kind::TopicSoftDeleted(it) => TopicSoftDeleted { topic: topic(&it.topic_id)?, deletion: decode_deletion(&it) },
        Kind::TopicRestored(it) => TopicRestored { topic: topic(&it.topic_id)?, changes: columns::decode_changed(it)? },
        Kind::TopicPurged(it) => TopicPurged { topic: topic(&it.topic_id)? },
        Kind::DeletedTopicRenamed(it) => DeletedTopicRenamed { topic: topic(&it.topic_id)?, name: it.name },
        Kind::DeletedCopiesDropped(it) => decode_dropped_copies(topic(&it.topic_id)?, &it),
        Kind::PartitionsCreated(it) => {
            let topic = topic(&it.topic_id)?;
            let first = PartitionIndex(it.first_partition);
            PartitionsCreated { topic, first, partitions: columns::decode_created(it)? }
        }
        Kind::PartitionsChanged(it) => {
            PartitionsChanged { topic: topic(&it.topic_id)?, changes: columns::decode_changed(it)? }
        }
        Kind::PartitionsReassigned(it) => {
            PartitionsReassigned { topic: topic(&it.topic_id)?, partitions: columns::decode_reassigned(it)? }
        }
        Kind::ConfigSet(it) => decode_config(it)?,
        Kind::ConfigUnset(it) => ConfigUnset { scope: decode_scope(it.scope)?, key: it.key },
        Kind::OwnerSet(it) => OwnerSet { scope: decode_scope(it.scope)?, owner: Owner::new(&it.owner) },
        Kind::ProducerIdsAllocated(it) => {
            let node = NodeId(it.node_id);
            let epoch = BrokerEpoch(it.broker_epoch);
            ProducerIdsAllocated { node, epoch, next: ProducerId(it.next_producer_id) }
        }
        Kind::SchemaIdsSkipped(token) => SchemaIdsSkipped { token },
        Kind::AclCreated(it) => AclCreated { acl: decode_acl(it)? },
        Kind::AclDeleted(it) => AclDeleted { acl: decode_acl(it)? },
        Kind::CredentialChanged(it) => decode_credential_record(it)?,
        Kind::QuotaChanged(it) => decode_quota_record(it)?,
        Kind::SecurityStageSet(stage) => SecurityStageSet { stage: decode_stage(stage)? },
        Kind::Mirror(it) => Mirror(decode_mirror_record(it)?),
        Kind::Remote(it) => Remote(decode_remote_record(it)?),
    })
}

/// Encodes a node's registration, for use in the metadata log or in a registration request.
pub(crate) fn encode_registration(node: NodeId, epoch: BrokerEpoch, it: &Registration) -> proto::NodeRegistered {
    let boot = match it.boot {
        BootKind::Clean => proto::LastShutdown::Clean,
        BootKind::ProcessCrash => proto::LastShutdown::ProcessCrash,
        BootKind::MachineCrash => proto::LastShutdown::MachineCrash,
        BootKind::Outdated => proto::LastShutdown::Outdated,
    };
    let controller = it.roles.controller.then_some(proto::Role::Controller.into());
    let broker = it.roles.broker.then_some(proto::Role::Broker.into());
    proto::NodeRegistered {
        node_id: node.0,
        broker_epoch: epoch.0,
        incarnation_id: id(it.incarnation.0),
        directory_ids: it.directories.iter().map(|directory| id(directory.0)).collect(),
        last_shutdown: boot.into(),
        roles: [controller, broker].into_iter().flatten().collect(),
        listeners: it.listeners.iter().map(encode_listener).collect(),
        peer_address: it.peer_address.clone(),
        admin_address: it.admin_address.clone(),
        rack: it.rack.clone(),
        version: it.version.clone(),
        max_feature_level: it.max_feature_level.0,
        has_remote_store: it.has_remote_store,
        directory_created_ms: it.directory_created_at.map(|at| at.0),
        remembered_brokers: it.remembered_brokers.iter().map(|node| node.0).collect(),
        registered_ms: 0, // set only when encoding a `NodeRegistered` record
    }
}

/// Decodes the output of [`encode_registration`].
pub(crate) fn decode_registration(it: proto::NodeRegistered) -> Result<Registration, MalformedRecord> {
    let boot = match it.last_shutdown() {
        proto::LastShutdown::Unspecified => return Err(MalformedRecord::UnknownValue("boot")),
        proto::LastShutdown::Clean => BootKind::Clean,
        proto::LastShutdown::ProcessCrash => BootKind::ProcessCrash,
        proto::LastShutdown::MachineCrash => BootKind::MachineCrash,
        proto::LastShutdown::Outdated => BootKind::Outdated,
    };
    let mut roles = Roles { controller: false, broker: false };
    for role in &it.roles {
        match proto::Role::try_from(*role) {
            Ok(proto::Role::Controller) => roles.controller = true,
            Ok(proto::Role::Broker) => roles.broker = true,
            Ok(proto::Role::Unspecified) | Err(_) => return Err(MalformedRecord::UnknownValue("roles")),
        }
    }
    let directory = |bytes: &Bytes| uuid(bytes, "directory_ids").map(DirectoryId);
    Ok(Registration {
        incarnation: IncarnationId(uuid(&it.incarnation_id, "incarnation_id")?),
        directories: it.directory_ids.iter().map(directory).collect::<Result<_, _>>()?,
        boot,
        roles,
        listeners: it.listeners.into_iter().map(decode_listener).collect::<Result<_, _>>()?,
        peer_address: it.peer_address,
        admin_address: it.admin_address,
        rack: it.rack,
        version: it.version,
        max_feature_level: FeatureLevel(it.max_feature_level),
        has_remote_store: it.has_remote_store,
        directory_created_at: it.directory_created_ms.map(WallMillis),
        remembered_brokers: it.remembered_brokers.into_iter().map(NodeId).collect(),
    })
}

fn encode_listener(it: &BrokerEndpoint) -> proto::Listener {
    let protocol = match it.protocol {
        Protocol::Plaintext => proto::SecurityProtocol::Plaintext,
        Protocol::Ssl => proto::SecurityProtocol::Ssl,
        Protocol::SaslPlaintext => proto::SecurityProtocol::SaslPlaintext,
        Protocol::SaslSsl => proto::SecurityProtocol::SaslSsl,
    };
    let name = it.name.clone();
    let host = it.host.clone();
    proto::Listener { name, host, port: u32::from(it.port), protocol: protocol.into() }
}

fn decode_listener(it: proto::Listener) -> Result<BrokerEndpoint, MalformedRecord> {
    let protocol = match it.protocol() {
        proto::SecurityProtocol::Unspecified => return Err(MalformedRecord::UnknownValue("listeners.protocol")),
        proto::SecurityProtocol::Plaintext => Protocol::Plaintext,
        proto::SecurityProtocol::Ssl => Protocol::Ssl,
        proto::SecurityProtocol::SaslPlaintext => Protocol::SaslPlaintext,
        proto::SecurityProtocol::SaslSsl => Protocol::SaslSsl,
    };
    let port = u16::try_from(it.port).map_err(|_| MalformedRecord::OutOfRange("listeners.port"))?;
    Ok(BrokerEndpoint { name: it.name, host: it.host, port, protocol })
}

fn encode_scope(scope: &ConfigScope) -> proto::ConfigScope {
    use proto::config_scope::Scope;
    let scope = match scope {
        ConfigScope::Cluster => Scope::Cluster(proto::Empty {}),
        ConfigScope::Node(node) => Scope::NodeId(node.0),
        ConfigScope::Topic(topic) => Scope::TopicId(id(topic.0)),
        ConfigScope::Group(group) => Scope::Group(group.to_string()),
    };
    proto::ConfigScope { scope: Some(scope) }
}

fn decode_scope(scope: Option<proto::ConfigScope>) -> Result<ConfigScope, MalformedRecord> {
    use proto::config_scope::Scope;
    Ok(match scope.and_then(|it| it.scope).ok_or(MalformedRecord::Missing("scope"))? {
        Scope::Cluster(proto::Empty {}) => ConfigScope::Cluster,
        Scope::NodeId(node) => ConfigScope::Node(NodeId(node)),
        Scope::TopicId(bytes) => ConfigScope::Topic(topic(&bytes)?),
        Scope::Group(group) => ConfigScope::Group(group.into()),
    })
}

pub(super) fn id(id: Uuid) -> Bytes {
    Bytes::copy_from_slice(&id.0)
}

fn topic(bytes: &Bytes) -> Result<TopicId, MalformedRecord> {
    uuid(bytes, "topic_id").map(TopicId)
}

fn uuid(bytes: &Bytes, field: &'static str) -> Result<Uuid, MalformedRecord> {
    bytes.as_ref().try_into().map(Uuid).map_err(|_| MalformedRecord::InvalidId(field))
}

pub(crate) fn encode_strays(strays: &Strays) -> Vec<proto::TopicLogs> {
    let encode = |(key, topic): (&TopicId, &StrayTopic)| {
        let with_start = |(index, end): (&PartitionIndex, &LogEnd)| proto::PartitionLog {
            start_offset: topic.start_of(*index).0,
            ..encode_log(*index, *end)
        };
        proto::TopicLogs {
            topic_id: id(key.0),
            name: topic.name.clone(),
            bytes: topic.bytes,
            logs: topic.partitions.iter().map(with_start).collect(),
            has_unknown_start: topic.has_unknown_start,
            copy_error: topic.copy_error.clone(),
        }
    };
    strays.iter().map(encode).collect()
}

pub(crate) fn decode_strays(topics: Vec<proto::TopicLogs>) -> Result<Strays, MalformedRecord> {
    let decode = |topic: proto::TopicLogs| {
        let partitions = topic.logs.iter().map(decode_log).collect();
        let trimmed = topic.logs.iter().filter(|log| log.start_offset > 0);
        let starts = trimmed.map(|log| (PartitionIndex(log.partition), Offset(log.start_offset))).collect();
        let id = topic_id(&topic)?;
        let proto::TopicLogs { name, bytes, has_unknown_start, copy_error, .. } = topic;
        Ok((id, StrayTopic { name, bytes, partitions, starts, has_unknown_start, copy_error }))
    };
    topics.into_iter().map(decode).collect()
}

pub(crate) fn encode_log_reports(log_reports: &LogReports) -> Vec<proto::TopicLogs> {
    encode_by_topic(log_reports, |index, report| proto::PartitionLog {
        leader_epoch: report.leader_epoch.0,
        state: encode_log_state(report.state).into(),
        has_no_end: report.end.is_none(),
        ..encode_log(index, report.end.unwrap_or(LogEnd::EMPTY))
    })
}

pub(crate) fn decode_log_reports(topics: &[proto::TopicLogs]) -> Result<LogReports, MalformedRecord> {
    let mut log_reports = LogReports::new();
    for topic in topics {
        let id = topic_id(topic)?;
        for log in &topic.logs {
            let (index, end) = decode_log(log);
            let state = LogState::ALL.into_iter().find(|state| encode_log_state(*state) == log.state());
            let state = state.ok_or(MalformedRecord::UnknownValue("state"))?;
            let end = (!log.has_no_end).then_some(end);
            let leader_epoch = LeaderEpoch(log.leader_epoch);
            log_reports.insert((id, index), LogReport { leader_epoch, state, end });
        }
    }
    Ok(log_reports)
}

fn encode_log_state(state: LogState) -> proto::LogState {
    match state {
        LogState::Unreadable => proto::LogState::Unreadable,
        LogState::Missing => proto::LogState::Missing,
        LogState::Truncated => proto::LogState::Truncated,
        LogState::MaybeTruncated => proto::LogState::MaybeTruncated,
        LogState::Intact => proto::LogState::Intact,
    }
}

fn encode_log(index: PartitionIndex, end: LogEnd) -> proto::PartitionLog {
    proto::PartitionLog { partition: index.0, last_epoch: end.epoch.0, end_offset: end.offset.0, ..Default::default() }
}

fn decode_log(log: &proto::PartitionLog) -> (PartitionIndex, LogEnd) {
    (PartitionIndex(log.partition), LogEnd { epoch: LeaderEpoch(log.last_epoch), offset: Offset(log.end_offset) })
}

fn topic_id(topic: &proto::TopicLogs) -> Result<TopicId, MalformedRecord> {
    topic.topic_id.as_ref().try_into().map(Uuid).map(TopicId).map_err(|_| MalformedRecord::InvalidId("topic_id"))
}
