//! Converts controller commands and replies to and from the messages in `proto/controller.proto`.
//!
//! Decoding never panics: invalid input gives an error that names the bad field. Commands that a controller only
//! submits to itself, such as `CreateCluster`, `Activate` and `Fence`, have no encoding.

mod mirrors;
mod remote;
mod security;

use super::{
    AdoptStrays, AlterConfigs, AlterPartition, AlterPartitions, AlterReassignments, AlteredConfig, AlteredPartition,
    Command, ConfigAlteration, ConfigOperation, ConfigTarget, CreatePartitions, CreateTopics, CreatedTopic,
    DeleteTopics, DeletedTopic, ElectLeaders, ElectionKind, ExpandedTopic, FeatureUpdate, IsrMember, NewPartitions,
    NewTopic, PartitionOutcome, ProducerIdBlock, Reassignment, Register, Rejection, RejectionCode, ReplicaHealth,
    Reply, ReportHealth, ReportLogDirs, RestoreCondition, TopicNameOrId, TopicSummary, Unfence, UpdateFeatures,
};
use crate::base::ids::{
    BrokerEpoch, ClusterId, DirectoryId, LeaderEpoch, MetadataIndex, NodeId, PartitionEpoch, PartitionIndex,
    ProducerId, TopicId, Uuid,
};
use crate::grpc::controller as proto;
use crate::grpc::metadata::{Empty, TopicLogs};
use crate::metadata::codec::{
    MalformedRecord, decode_log_reports, decode_registration, decode_strays, encode_log_reports, encode_registration,
    encode_strays,
};
use crate::metadata::partitions::{LeaderRecovery, Partition, PartitionState, ReplicaSet};
use crate::metadata::remote_codec::{decode_saved_starts, encode_saved_starts};
use bytes::Bytes;
use proto::restore_topic::Condition;
use proto::submit_reply::Result as Kind;
use proto::submit_request::Command as Request;
use std::num::NonZeroU64;

/// Encodes a command for the active controller. Returns `None` for commands that are internal to the controller.
pub(crate) fn encode_command(command: &Command) -> Option<Request> {
    Some(match command {
        Command::CreateCluster(_) | Command::Activate { .. } | Command::ReserveNodeId { .. } => return None,
        Command::Fence(_) | Command::PurgeExpiredTopics => return None,
        Command::DryRun(it) => {
            Request::DryRun(proto::SubmitRequest { command: Some(encode_command(it)?), ..Default::default() }.into())
        }
        Command::AllocateNodeId { directory } => {
            Request::AllocateNodeId(proto::AllocateNodeId { directory_id: id(directory.0) })
        }
        Command::Register(it) => Request::Register(encode_register(it)),
        Command::Unfence(it) => Request::Unfence(encode_unfence(it)),
        Command::ShutDown { node, epoch } => {
            Request::ShutDown(proto::ShutDown { node_id: node.0, broker_epoch: epoch.0 })
        }
        Command::Drain { node, draining } => Request::Drain(proto::Drain { node_id: node.0, draining: *draining }),
        Command::Remove { node, must_be_empty } => {
            Request::Remove(proto::Remove { node_id: node.0, must_be_empty: *must_be_empty })
        }
        Command::Retire { node } => Request::Retire(proto::Retire { node_id: node.0 }),
        Command::Readmit { node } => Request::Readmit(proto::Readmit { node_id: node.0 }),
        Command::ReportHealth(it) => Request::ReportHealth(encode_report_health(it)),
        Command::ReportDiskSize { node, epoch, bytes } => {
            Request::ReportDiskSize(proto::ReportDiskSize { node_id: node.0, broker_epoch: epoch.0, bytes: *bytes })
        }
        &Command::ReportCordoned { node: NodeId(node_id), epoch: BrokerEpoch(broker_epoch), is_cordoned } => {
            Request::ReportCordoned(proto::ReportCordoned { node_id, broker_epoch, is_cordoned })
        }
        &Command::ReportSchemaRegistry { node: NodeId(node_id), epoch: BrokerEpoch(broker_epoch), is_enabled } => {
            Request::ReportSchemaRegistry(proto::ReportSchemaRegistry { node_id, broker_epoch, is_enabled })
        }
        Command::ReportLogDirs(it) => Request::ReportLogDirs(encode_report_log_dirs(it)),
        Command::ReportLogs { node, epoch, log_reports } => {
            Request::ReportLogs(encode_report(*node, *epoch, encode_log_reports(log_reports)))
        }
        Command::ReportStrays { node, epoch, strays } => {
            Request::ReportStrays(encode_report(*node, *epoch, encode_strays(strays)))
        }
        Command::ReportSavedStarts { node, epoch, saved_starts } => {
            Request::ReportSavedStarts(encode_report(*node, *epoch, encode_saved_starts(saved_starts)))
        }
        Command::AdoptStrays(it) => Request::AdoptStrays(encode_adopt_strays(it)),
        Command::PurgeStrays { topic } => Request::PurgeStrays(proto::PurgeStrays { topic_id: id(topic.0) }),
        Command::CreateTopics(it) => {
            Request::CreateTopics(proto::CreateTopics { topics: it.topics.iter().map(encode_new_topic).collect() })
        }
        Command::DeleteTopics(it) => {
            Request::DeleteTopics(proto::DeleteTopics { topics: it.topics.iter().map(encode_topic_ref).collect() })
        }
        Command::RestoreTopic { topic, name, replaced, accepted_losses, may_promote, condition } => {
            Request::RestoreTopic(proto::RestoreTopic {
                topic_id: id(topic.0),
                name: name.clone(),
                replaced_topic_id: replaced.map(|replaced| id(replaced.0)),
                accepted_losses: accepted_losses.iter().map(|index| index.0).collect(),
                may_promote: *may_promote,
                condition: condition.map(encode_restore_condition),
            })
        }
        Command::CancelReplacement { topic } => {
            Request::CancelReplacement(proto::CancelReplacement { topic_id: id(topic.0) })
        }
        Command::DropDeletedCopies { node, topics } => encode_dropped_copies(*node, topics),
        Command::PurgeTopics { topics } => {
            Request::PurgeTopics(proto::PurgeTopics { topic_ids: topics.iter().map(|topic| id(topic.0)).collect() })
        }
        Command::CreatePartitions(it) => Request::CreatePartitions(encode_create_partitions(it)),
        Command::AlterPartitions(it) => Request::AlterPartitions(encode_alter_partitions(it)),
        Command::ElectLeaders(it) => Request::ElectLeaders(encode_elect_leaders(it)),
        Command::AlterReassignments(it) => Request::AlterReassignments(encode_reassignments(it)),
        Command::AlterConfigs(it) => Request::AlterConfigs(proto::AlterConfigs {
            resources: it.resources.iter().map(encode_config_alteration).collect(),
        }),
        Command::UpdateFeatures(it) => Request::UpdateFeatures(encode_update_features(it)),
        Command::AllocateProducerIds { node, epoch } => {
            Request::AllocateProducerIds(proto::AllocateProducerIds { node_id: node.0, broker_epoch: epoch.0 })
        }
        Command::CreateAcls(it) => security::encode_create_acls(it),
        Command::DeleteAcls(it) => security::encode_delete_acls(it),
        Command::AlterUsers(it) => security::encode_alter_users(it),
        Command::AlterQuotas(it) => security::encode_alter_quotas(it),
        Command::SetSecurityStage(it) => security::encode_set_stage(it),
        Command::CreateMirror { .. }
        | Command::AlterMirror { .. }
        | Command::PauseMirror { .. }
        | Command::ResumeMirror { .. }
        | Command::DeleteMirror { .. }
        | Command::PromoteMirror { .. }
        | Command::DemoteTopics { .. }
        | Command::FollowSource { .. }
        | Command::SyncMirror { .. }
        | Command::MarkMirror { .. }
        | Command::ClearMirrorLoss { .. }
        | Command::ReportMirrorProgress { .. } => Request::Mirror(mirrors::encode_command(command)?),
        Command::Remote(it) => Request::Remote(remote::encode_command(it)),
    })
}

/// Decodes a command that was encoded by `encode_command`.
pub fn decode_command(command: Option<Request>) -> Result<Command, MalformedRecord> {
    Ok(match command.ok_or(MalformedRecord::UnknownKind)? {
        Request::AllocateNodeId(it) => Command::AllocateNodeId { directory: directory_id(&it.directory_id)? },
        Request::DryRun(it) => Command::DryRun(Box::new(decode_command(it.command)?)),
        Request::Register(it) => Command::Register(decode_register(it)?),
        Request::Unfence(it) => Command::Unfence(decode_unfence(it)),
        Request::ShutDown(it) => Command::ShutDown { node: NodeId(it.node_id), epoch: BrokerEpoch(it.broker_epoch) },
        Request::Drain(it) => Command::Drain { node: NodeId(it.node_id), draining: it.draining },
        Request::Remove(it) => Command::Remove { node: NodeId(it.node_id), must_be_empty: it.must_be_empty },
        Request::Retire(it) => Command::Retire { node: NodeId(it.node_id) },
        Request::Readmit(it) => Command::Readmit { node: NodeId(it.node_id) },
        Request::ReportHealth(it) => Command::ReportHealth(decode_report_health(it)?),
        Request::ReportDiskSize(it) => {
            Command::ReportDiskSize { node: NodeId(it.node_id), epoch: BrokerEpoch(it.broker_epoch), bytes: it.bytes }
        }
        Request::ReportCordoned(proto::ReportCordoned { node_id, broker_epoch, is_cordoned }) => {
            Command::ReportCordoned { node: NodeId(node_id), epoch: BrokerEpoch(broker_epoch), is_cordoned }
        }
        Request::ReportSchemaRegistry(proto::ReportSchemaRegistry { node_id, broker_epoch, is_enabled }) => {
            Command::ReportSchemaRegistry { node: NodeId(node_id), epoch: BrokerEpoch(broker_epoch), is_enabled }
        }
        Request::ReportLogDirs(it) => Command::ReportLogDirs(decode_report_log_dirs(it)),
        Request::ReportLogs(it) => {
            let log_reports = decode_log_reports(&it.topics)?.into();
            Command::ReportLogs { node: NodeId(it.node_id), epoch: BrokerEpoch(it.broker_epoch), log_reports }
        }
        Request::ReportStrays(it) => {
            let strays = decode_strays(it.topics)?.into();
            Command::ReportStrays { node: NodeId(it.node_id), epoch: BrokerEpoch(it.broker_epoch), strays }
        }
        Request::ReportSavedStarts(it) => {
            let saved_starts = decode_saved_starts(&it.topics)?.into();
            Command::ReportSavedStarts { node: NodeId(it.node_id), epoch: BrokerEpoch(it.broker_epoch), saved_starts }
        }
        Request::AdoptStrays(it) => {
            let configs = decode_settings(it.configs);
            let allow_deleted_records = it.allow_deleted_records;
            Command::AdoptStrays(AdoptStrays {
                topic: topic(&it.topic_id)?,
                name: it.name,
                configs,
                allow_deleted_records,
                partitions: it.partitions,
            })
        }
        Request::PurgeStrays(it) => Command::PurgeStrays { topic: topic(&it.topic_id)? },
        Request::CreateTopics(it) => {
            let topics = it.topics.into_iter().map(decode_new_topic).collect::<Result<_, _>>()?;
            Command::CreateTopics(CreateTopics { topics })
        }
        Request::DeleteTopics(it) => {
            let topics = it.topics.into_iter().map(decode_topic_ref).collect::<Result<_, _>>()?;
            Command::DeleteTopics(DeleteTopics { topics })
        }
        Request::RestoreTopic(it) => {
            let replaced = it.replaced_topic_id.as_ref().map(topic).transpose()?;
            let accepted_losses = it.accepted_losses.into_iter().map(PartitionIndex).collect();
            let topic = topic(&it.topic_id)?;
            let may_promote = it.may_promote;
            let condition = it.condition.map(decode_restore_condition);
            Command::RestoreTopic { topic, name: it.name, replaced, accepted_losses, may_promote, condition }
        }
        Request::CancelReplacement(it) => Command::CancelReplacement { topic: topic(&it.topic_id)? },
        Request::DropDeletedCopies(it) => decode_dropped_copies(&it)?,
        Request::PurgeTopics(it) => {
            Command::PurgeTopics { topics: it.topic_ids.iter().map(topic).collect::<Result<_, _>>()? }
        }
        Request::CreatePartitions(it) => {
            let topics = it.topics.into_iter().map(decode_new_partitions).collect();
            Command::CreatePartitions(CreatePartitions { topics })
        }
        Request::AlterPartitions(it) => Command::AlterPartitions(AlterPartitions {
            leader: NodeId(it.leader),
            epoch: BrokerEpoch(it.broker_epoch),
            partitions: it.partitions.into_iter().map(decode_alter_partition).collect::<Result<_, _>>()?,
        }),
        Request::ElectLeaders(it) => Command::ElectLeaders(decode_elect_leaders(it)?),
        Request::AlterReassignments(it) => Command::AlterReassignments(decode_reassignments(it)?),
        Request::AlterConfigs(it) => {
            let resources = it.resources.into_iter().map(decode_config_alteration).collect::<Result<_, _>>()?;
            Command::AlterConfigs(AlterConfigs { resources })
        }
        Request::UpdateFeatures(it) => Command::UpdateFeatures(decode_update_features(it)?),
        Request::AllocateProducerIds(it) => {
            Command::AllocateProducerIds { node: NodeId(it.node_id), epoch: BrokerEpoch(it.broker_epoch) }
        }
        Request::CreateAcls(it) => security::decode_create_acls(it)?,
        Request::DeleteAcls(it) => security::decode_delete_acls(it)?,
        Request::AlterUsers(it) => security::decode_alter_users(it)?,
        Request::AlterQuotas(it) => security::decode_alter_quotas(it)?,
        Request::SetSecurityStage(it) => security::decode_set_stage(it)?,
        Request::Mirror(it) => mirrors::decode_command(it)?,
        Request::Remote(it) => Command::Remote(remote::decode_command(it)?),
    })
}

/// Encodes a reply of the active controller.
pub fn encode_reply(reply: &Reply) -> Kind {
    match reply {
        Reply::Done => Kind::Done(proto::Done {}),
        Reply::NodeId(node) => Kind::NodeId(node.0),
        Reply::Registered { epoch } => Kind::RegisteredEpoch(epoch.0),
        Reply::Unfenced(is_active) => Kind::Unfenced(*is_active),
        Reply::ShuttingDown { still_leads } => Kind::RemainingLeaders(*still_leads as u64),
        Reply::CreatedTopics(topics) => {
            Kind::CreatedTopics(proto::CreatedTopics { topics: topics.iter().map(encode_created_topic).collect() })
        }
        Reply::DeletedTopics(topics) => {
            Kind::DeletedTopics(proto::DeletedTopics { topics: topics.iter().map(encode_deleted_topic).collect() })
        }
        Reply::ExpandedTopics(topics) => {
            let convert = |it: &ExpandedTopic| proto::ExpandedTopic {
                name: it.name.clone(),
                rejection: encode_outcome(&it.outcome),
            };
            Kind::ExpandedTopics(proto::ExpandedTopics { topics: topics.iter().map(convert).collect() })
        }
        Reply::AlteredPartitions(partitions) => Kind::AlteredPartitions(proto::AlteredPartitions {
            partitions: partitions.iter().map(encode_altered_partition).collect(),
        }),
        Reply::PartitionOutcomes(partitions) => {
            let convert = |it: &PartitionOutcome| proto::PartitionOutcome {
                partition: Some(topic_partition(&it.topic, it.partition)),
                rejection: encode_outcome(&it.outcome),
            };
            Kind::PartitionOutcomes(proto::PartitionOutcomes { partitions: partitions.iter().map(convert).collect() })
        }
        Reply::AlteredConfigs(resources) => {
            let convert = |it: &AlteredConfig| proto::AlteredConfig {
                target: Some(encode_config_target(&it.target)),
                rejection: encode_outcome(&it.outcome),
            };
            Kind::AlteredConfigs(proto::AlteredConfigs { resources: resources.iter().map(convert).collect() })
        }
        Reply::ProducerIds(block) => Kind::ProducerIds(proto::ProducerIds { first: block.first.0, len: block.len }),
        Reply::Outcomes(outcomes) => security::encode_outcomes(outcomes),
        Reply::DeletedAcls(filters) => security::encode_deleted_acls(filters),
        Reply::MirrorSynced(failures) => Kind::MirrorSynced(mirrors::encode_failures(failures)),
    }
}

/// Decodes the controller's reply or rejection. Fails on the kinds that carry no decision, such as `Kind::NotActive`.
pub(crate) fn decode_reply(reply: Option<Kind>) -> Result<Result<Reply, Rejection>, MalformedRecord> {
    Ok(Ok(match reply.ok_or(MalformedRecord::UnknownKind)? {
        Kind::Rejection(error) => return decode_rejection(error).map(Err),
        Kind::NotActive(_) | Kind::UnknownOutcome(_) | Kind::Interrupted(_) | Kind::TooOld(_) => {
            return Err(MalformedRecord::UnknownKind);
        }
        Kind::Done(proto::Done {}) => Reply::Done,
        Kind::NodeId(node) => Reply::NodeId(NodeId(node)),
        Kind::RegisteredEpoch(epoch) => Reply::Registered { epoch: BrokerEpoch(epoch) },
        Kind::Unfenced(is_active) => Reply::Unfenced(is_active),
        Kind::RemainingLeaders(count) => {
            let still_leads = usize::try_from(count).map_err(|_| MalformedRecord::OutOfRange("still_leads"))?;
            Reply::ShuttingDown { still_leads }
        }
        Kind::CreatedTopics(it) => {
            Reply::CreatedTopics(it.topics.into_iter().map(decode_created_topic).collect::<Result<_, _>>()?)
        }
        Kind::DeletedTopics(it) => {
            Reply::DeletedTopics(it.topics.into_iter().map(decode_deleted_topic).collect::<Result<_, _>>()?)
        }
        Kind::ExpandedTopics(it) => {
            let convert =
                |it: proto::ExpandedTopic| Ok(ExpandedTopic { name: it.name, outcome: decode_outcome(it.rejection)? });
            Reply::ExpandedTopics(it.topics.into_iter().map(convert).collect::<Result<_, _>>()?)
        }
        Kind::AlteredPartitions(it) => {
            Reply::AlteredPartitions(it.partitions.into_iter().map(decode_altered_partition).collect::<Result<_, _>>()?)
        }
        Kind::PartitionOutcomes(it) => {
            let convert = |it: proto::PartitionOutcome| {
                let proto::TopicPartition { topic, partition } =
                    it.partition.ok_or(MalformedRecord::Missing("partition"))?;
                let outcome = decode_outcome(it.rejection)?;
                Ok(PartitionOutcome { topic, partition: PartitionIndex(partition), outcome })
            };
            Reply::PartitionOutcomes(it.partitions.into_iter().map(convert).collect::<Result<_, _>>()?)
        }
        Kind::AlteredConfigs(it) => {
            let convert = |it: proto::AlteredConfig| {
                let target = decode_config_target(it.target)?;
                Ok(AlteredConfig { target, outcome: decode_outcome(it.rejection)? })
            };
            Reply::AlteredConfigs(it.resources.into_iter().map(convert).collect::<Result<_, _>>()?)
        }
        Kind::ProducerIds(it) => Reply::ProducerIds(ProducerIdBlock { first: ProducerId(it.first), len: it.len }),
        Kind::Outcomes(it) => security::decode_outcomes(it)?,
        Kind::DeletedAcls(it) => security::decode_deleted_acls(it)?,
        Kind::MirrorSynced(it) => Reply::MirrorSynced(mirrors::decode_failures(it)?),
    }))
}

pub fn encode_rejection(error: &Rejection) -> proto::Rejection {
    proto::Rejection { code: i32::from(error.code.number()), message: error.message.clone() }
}

fn decode_rejection(error: proto::Rejection) -> Result<Rejection, MalformedRecord> {
    let code = RejectionCode::from_code(error.code).ok_or(MalformedRecord::UnknownValue("refused.code"))?;
    Ok(Rejection { code, message: error.message })
}

fn encode_outcome(outcome: &Result<(), Rejection>) -> Option<proto::Rejection> {
    outcome.as_ref().err().map(encode_rejection)
}

fn decode_outcome(error: Option<proto::Rejection>) -> Result<Result<(), Rejection>, MalformedRecord> {
    Ok(error.map(decode_rejection).transpose()?.map_or(Ok(()), Err))
}

fn encode_unfence(it: &Unfence) -> proto::Unfence {
    proto::Unfence { node_id: it.node.0, broker_epoch: it.epoch.0, applied_index: it.applied.0 }
}

fn decode_unfence(it: proto::Unfence) -> Unfence {
    Unfence { node: NodeId(it.node_id), epoch: BrokerEpoch(it.broker_epoch), applied: MetadataIndex(it.applied_index) }
}

fn encode_adopt_strays(it: &AdoptStrays) -> proto::AdoptStrays {
    proto::AdoptStrays {
        topic_id: id(it.topic.0),
        name: it.name.clone(),
        configs: encode_settings(&it.configs),
        allow_deleted_records: it.allow_deleted_records,
        partitions: it.partitions,
    }
}

fn decode_report_log_dirs(it: proto::ReportLogDirs) -> ReportLogDirs {
    ReportLogDirs { node: NodeId(it.node_id), epoch: BrokerEpoch(it.broker_epoch), full: it.full, failed: it.failed }
}

fn encode_report_log_dirs(it: &ReportLogDirs) -> proto::ReportLogDirs {
    let full = it.full.clone();
    let failed = it.failed.clone();
    proto::ReportLogDirs { node_id: it.node.0, broker_epoch: it.epoch.0, full, failed }
}

fn encode_register(it: &Register) -> proto::Register {
    proto::Register {
        cluster_id: id(it.cluster.0),
        previous_epoch: it.previous_epoch.map(|epoch| epoch.0),
        registration: Some(encode_registration(it.node, BrokerEpoch(0), &it.registration)),
    }
}

fn decode_register(it: proto::Register) -> Result<Register, MalformedRecord> {
    let registration = it.registration.ok_or(MalformedRecord::Missing("registration"))?;
    Ok(Register {
        cluster: ClusterId(uuid(&it.cluster_id, "cluster_id")?),
        node: NodeId(registration.node_id),
        previous_epoch: it.previous_epoch.map(BrokerEpoch),
        registration: decode_registration(registration)?,
    })
}

fn encode_report_health(it: &ReportHealth) -> proto::ReportHealth {
    let topic = |replicas: &[(TopicId, PartitionIndex)]| proto::TopicReplicas {
        topic_id: id(replicas[0].0.0),
        partitions: replicas.iter().map(|(_, index)| index.0).collect(),
    };
    let topics = it.replicas.chunk_by(|one, next| one.0 == next.0).map(topic).collect();
    let health = match it.health {
        ReplicaHealth::Online => proto::ReplicaHealth::Online,
        ReplicaHealth::Impaired => proto::ReplicaHealth::Impaired,
        ReplicaHealth::Offline => proto::ReplicaHealth::Offline,
    };
    proto::ReportHealth { node_id: it.node.0, broker_epoch: it.epoch.0, topics, health: health.into() }
}

fn decode_report_health(it: proto::ReportHealth) -> Result<ReportHealth, MalformedRecord> {
    let health = match it.health() {
        proto::ReplicaHealth::Unspecified => return Err(MalformedRecord::UnknownValue("health")),
        proto::ReplicaHealth::Online => ReplicaHealth::Online,
        proto::ReplicaHealth::Impaired => ReplicaHealth::Impaired,
        proto::ReplicaHealth::Offline => ReplicaHealth::Offline,
    };
    let mut replicas = Vec::new();
    for entry in it.topics {
        let topic = topic(&entry.topic_id)?;
        replicas.extend(entry.partitions.into_iter().map(|index| (topic, PartitionIndex(index))));
    }
    Ok(ReportHealth { node: NodeId(it.node_id), epoch: BrokerEpoch(it.broker_epoch), health, replicas })
}

fn encode_new_topic(it: &NewTopic) -> proto::NewTopic {
    let assignment = |(partition, replicas): &(PartitionIndex, Vec<NodeId>)| proto::Assignment {
        partition: partition.0,
        replicas: node_ids(replicas),
    };
    proto::NewTopic {
        name: it.name.clone(),
        partitions: it.partitions,
        replication_factor: i32::from(it.replication_factor),
        assignments: it.assignments.iter().map(assignment).collect(),
        configs: encode_settings(&it.configs),
    }
}

fn decode_new_topic(it: proto::NewTopic) -> Result<NewTopic, MalformedRecord> {
    let assignment = |it: proto::Assignment| (PartitionIndex(it.partition), nodes(it.replicas));
    let factor = i16::try_from(it.replication_factor).map_err(|_| MalformedRecord::OutOfRange("replication_factor"))?;
    Ok(NewTopic {
        name: it.name,
        partitions: it.partitions,
        replication_factor: factor,
        assignments: it.assignments.into_iter().map(assignment).collect(),
        configs: decode_settings(it.configs),
    })
}

fn encode_report(node: NodeId, epoch: BrokerEpoch, topics: Vec<TopicLogs>) -> proto::ReportLogs {
    proto::ReportLogs { node_id: node.0, broker_epoch: epoch.0, topics }
}

fn encode_settings(configs: &[(String, String)]) -> Vec<proto::ConfigEntry> {
    configs.iter().map(|(key, value)| proto::ConfigEntry { key: key.clone(), value: value.clone() }).collect()
}

fn decode_settings(configs: Vec<proto::ConfigEntry>) -> Vec<(String, String)> {
    configs.into_iter().map(|setting| (setting.key, setting.value)).collect()
}

fn encode_created_topic(it: &CreatedTopic) -> proto::CreatedTopic {
    use proto::created_topic::Outcome;
    let outcome = match &it.outcome {
        Ok(shape) => Outcome::Created(proto::TopicInfo {
            topic_id: id(shape.id.0),
            partitions: shape.partitions as u32,
            replication_factor: shape.replication_factor as u32,
        }),
        Err(error) => Outcome::Rejection(encode_rejection(error)),
    };
    proto::CreatedTopic { name: it.name.clone(), outcome: Some(outcome) }
}

fn decode_created_topic(it: proto::CreatedTopic) -> Result<CreatedTopic, MalformedRecord> {
    use proto::created_topic::Outcome;
    let outcome = match it.outcome.ok_or(MalformedRecord::Missing("outcome"))? {
        Outcome::Created(shape) => Ok(TopicSummary {
            id: topic(&shape.topic_id)?,
            partitions: shape.partitions as usize,
            replication_factor: shape.replication_factor as usize,
        }),
        Outcome::Rejection(error) => Err(decode_rejection(error)?),
    };
    Ok(CreatedTopic { name: it.name, outcome })
}

fn encode_topic_ref(it: &TopicNameOrId) -> proto::TopicName {
    use proto::topic_name::Name;
    let name = match it {
        TopicNameOrId::Name(name) => Name::Text(name.clone()),
        TopicNameOrId::Id(topic) => Name::TopicId(id(topic.0)),
    };
    proto::TopicName { name: Some(name) }
}

fn decode_topic_ref(it: proto::TopicName) -> Result<TopicNameOrId, MalformedRecord> {
    use proto::topic_name::Name;
    Ok(match it.name.ok_or(MalformedRecord::Missing("name"))? {
        Name::Text(name) => TopicNameOrId::Name(name),
        Name::TopicId(bytes) => TopicNameOrId::Id(topic(&bytes)?),
    })
}

fn encode_deleted_topic(it: &DeletedTopic) -> proto::DeletedTopic {
    let topic_id = it.id.map(|topic| id(topic.0));
    proto::DeletedTopic { name: it.name.clone(), topic_id, rejection: encode_outcome(&it.outcome) }
}

fn decode_deleted_topic(it: proto::DeletedTopic) -> Result<DeletedTopic, MalformedRecord> {
    let id = it.topic_id.map(|bytes| topic(&bytes)).transpose()?;
    Ok(DeletedTopic { name: it.name, id, outcome: decode_outcome(it.rejection)? })
}

fn encode_restore_condition(it: RestoreCondition) -> Condition {
    match it {
        RestoreCondition::NoOtherHolder => Condition::NoOtherHolder(Empty {}),
        RestoreCondition::StillUnread { partitions } => Condition::UnreadPartitions(partitions),
    }
}

fn decode_restore_condition(it: Condition) -> RestoreCondition {
    match it {
        Condition::NoOtherHolder(_) => RestoreCondition::NoOtherHolder,
        Condition::UnreadPartitions(partitions) => RestoreCondition::StillUnread { partitions },
    }
}

fn encode_create_partitions(it: &CreatePartitions) -> proto::CreatePartitions {
    proto::CreatePartitions { topics: it.topics.iter().map(encode_new_partitions).collect() }
}

fn encode_new_partitions(it: &NewPartitions) -> proto::NewPartitions {
    let list = |replicas: &Vec<NodeId>| proto::ReplicaList { replicas: node_ids(replicas) };
    let encode = |lists: &Vec<Vec<NodeId>>| proto::NewAssignments { partitions: lists.iter().map(list).collect() };
    proto::NewPartitions { name: it.name.clone(), count: it.count, assignments: it.assignments.as_ref().map(encode) }
}

fn decode_new_partitions(it: proto::NewPartitions) -> NewPartitions {
    let lists = |it: proto::NewAssignments| it.partitions.into_iter().map(|list| nodes(list.replicas)).collect();
    NewPartitions { name: it.name, count: it.count, assignments: it.assignments.map(lists) }
}

fn encode_alter_partitions(it: &AlterPartitions) -> proto::AlterPartitions {
    let partitions = it.partitions.iter().map(encode_alter_partition).collect();
    proto::AlterPartitions { leader: it.leader.0, broker_epoch: it.epoch.0, partitions }
}

fn encode_alter_partition(it: &AlterPartition) -> proto::AlterPartition {
    let member = |it: &IsrMember| proto::IsrMember { node_id: it.node.0, broker_epoch: it.epoch.0 };
    proto::AlterPartition {
        topic_id: id(it.topic.0),
        partition: it.partition.0,
        leader_epoch: it.leader_epoch.0,
        partition_epoch: it.partition_epoch.0,
        isr: it.isr.iter().map(member).collect(),
        recovering: it.recovery == LeaderRecovery::Recovering,
        flushed: it.flushed,
    }
}

fn decode_alter_partition(it: proto::AlterPartition) -> Result<AlterPartition, MalformedRecord> {
    let member = |it: proto::IsrMember| IsrMember { node: NodeId(it.node_id), epoch: BrokerEpoch(it.broker_epoch) };
    Ok(AlterPartition {
        topic: topic(&it.topic_id)?,
        partition: PartitionIndex(it.partition),
        leader_epoch: LeaderEpoch(it.leader_epoch),
        partition_epoch: PartitionEpoch(it.partition_epoch),
        isr: it.isr.into_iter().map(member).collect(),
        recovery: decode_recovery(it.recovering),
        flushed: it.flushed,
    })
}

fn encode_altered_partition(it: &AlteredPartition) -> proto::AlteredPartition {
    use proto::altered_partition::Outcome;
    let outcome = match &it.outcome {
        Ok(partition) => Outcome::Altered(encode_partition(partition)),
        Err(error) => Outcome::Rejection(encode_rejection(error)),
    };
    proto::AlteredPartition { topic_id: id(it.topic.0), partition: it.partition.0, outcome: Some(outcome) }
}

fn decode_altered_partition(it: proto::AlteredPartition) -> Result<AlteredPartition, MalformedRecord> {
    use proto::altered_partition::Outcome;
    let outcome = match it.outcome.ok_or(MalformedRecord::Missing("outcome"))? {
        Outcome::Altered(partition) => Ok(decode_partition(partition)),
        Outcome::Rejection(error) => Err(decode_rejection(error)?),
    };
    Ok(AlteredPartition { topic: topic(&it.topic_id)?, partition: PartitionIndex(it.partition), outcome })
}

fn encode_partition(it: &Partition) -> proto::Partition {
    let state = &it.state;
    proto::Partition {
        replicas: node_ids(&it.replicas),
        isr: state.isr.0,
        elr: state.elr.0,
        offline: state.offline.0,
        impaired: state.impaired.0,
        leader: state.leader.map(|node| node.0),
        last_known_leader: state.last_known_leader.map(|node| node.0),
        leader_epoch: state.leader_epoch.0,
        partition_epoch: state.partition_epoch.0,
        recovering: state.recovery == LeaderRecovery::Recovering,
        unclean_epoch: state.unclean_epoch.map(|epoch| epoch.0),
        flushed: state.flushed.0,
        adding: state.adding.0,
        removing: state.removing.0,
    }
}

fn decode_partition(it: proto::Partition) -> Partition {
    let state = PartitionState {
        isr: ReplicaSet(it.isr),
        elr: ReplicaSet(it.elr),
        offline: ReplicaSet(it.offline),
        impaired: ReplicaSet(it.impaired),
        leader: it.leader.map(NodeId),
        last_known_leader: it.last_known_leader.map(NodeId),
        leader_epoch: LeaderEpoch(it.leader_epoch),
        partition_epoch: PartitionEpoch(it.partition_epoch),
        recovery: decode_recovery(it.recovering),
        unclean_epoch: it.unclean_epoch.map(LeaderEpoch),
        adopted_end: None,      // leaders take it from the metadata
        awaits_recovery: false, // only leaders receive this reply
        flushed: ReplicaSet(it.flushed),
        adding: ReplicaSet(it.adding),
        removing: ReplicaSet(it.removing),
        throttle: None, // leaders take it from the metadata
    };
    Partition { replicas: nodes(it.replicas).into(), state }
}

fn encode_elect_leaders(it: &ElectLeaders) -> proto::ElectLeaders {
    let kind = match it.kind {
        ElectionKind::Preferred => proto::ElectionType::Preferred,
        ElectionKind::Unclean => proto::ElectionType::Unclean,
    };
    let encode = |(topic, partition): &(String, PartitionIndex)| topic_partition(topic, *partition);
    let partitions = it.partitions.as_ref();
    let partitions = partitions.map(|all| proto::ElectionPartitions { partitions: all.iter().map(encode).collect() });
    proto::ElectLeaders { kind: kind.into(), partitions }
}

fn decode_elect_leaders(it: proto::ElectLeaders) -> Result<ElectLeaders, MalformedRecord> {
    let kind = match it.kind() {
        proto::ElectionType::Unspecified => return Err(MalformedRecord::UnknownValue("kind")),
        proto::ElectionType::Preferred => ElectionKind::Preferred,
        proto::ElectionType::Unclean => ElectionKind::Unclean,
    };
    let decode = |all: proto::ElectionPartitions| {
        all.partitions.into_iter().map(|it| (it.topic, PartitionIndex(it.partition))).collect()
    };
    Ok(ElectLeaders { kind, partitions: it.partitions.map(decode) })
}

fn encode_reassignments(it: &AlterReassignments) -> proto::AlterReassignments {
    let reassignment = |it: &Reassignment| proto::Reassignment {
        partition: Some(topic_partition(&it.topic, it.partition)),
        replicas: it.replicas.as_ref().map(|replicas| proto::ReplicaList { replicas: node_ids(replicas) }),
    };
    let partitions = it.partitions.iter().map(reassignment).collect();
    let throttle = it.throttle.map_or(0, NonZeroU64::get);
    proto::AlterReassignments { partitions, keeps_replication_factor: it.keeps_replication_factor, throttle }
}

fn decode_reassignments(it: proto::AlterReassignments) -> Result<AlterReassignments, MalformedRecord> {
    let reassignment = |it: proto::Reassignment| {
        let proto::TopicPartition { topic, partition } = it.partition.ok_or(MalformedRecord::Missing("partition"))?;
        let replicas = it.replicas.map(|list| nodes(list.replicas));
        Ok(Reassignment { topic, partition: PartitionIndex(partition), replicas })
    };
    let partitions = it.partitions.into_iter().map(reassignment).collect::<Result<_, _>>()?;
    let throttle = NonZeroU64::new(it.throttle);
    Ok(AlterReassignments { partitions, keeps_replication_factor: it.keeps_replication_factor, throttle })
}

fn encode_dropped_copies(node: NodeId, topics: &[(TopicId, Vec<PartitionIndex>)]) -> Request {
    let encode = |(topic, indexes): &(TopicId, Vec<PartitionIndex>)| proto::TopicReplicas {
        topic_id: id(topic.0),
        partitions: indexes.iter().map(|index| index.0).collect(),
    };
    Request::DropDeletedCopies(proto::DropDeletedCopies {
        node_id: node.0,
        topics: topics.iter().map(encode).collect(),
    })
}

fn decode_dropped_copies(request: &proto::DropDeletedCopies) -> Result<Command, MalformedRecord> {
    let mut topics: Vec<(TopicId, Vec<PartitionIndex>)> = Vec::new();
    for entry in &request.topics {
        topics.push((topic(&entry.topic_id)?, entry.partitions.iter().copied().map(PartitionIndex).collect()));
    }
    Ok(Command::DropDeletedCopies { node: NodeId(request.node_id), topics })
}

fn topic_partition(topic: &str, partition: PartitionIndex) -> proto::TopicPartition {
    proto::TopicPartition { topic: topic.to_owned(), partition: partition.0 }
}

fn encode_config_alteration(it: &ConfigAlteration) -> proto::ConfigAlteration {
    use proto::config_operation::Operation;
    let operation = |(key, operation): &(String, ConfigOperation)| {
        let operation = match operation {
            ConfigOperation::Set(value) => Operation::Set(value.clone()),
            ConfigOperation::Delete => Operation::Delete(Empty {}),
            ConfigOperation::Append(items) => Operation::Append(items.clone()),
            ConfigOperation::Subtract(items) => Operation::Subtract(items.clone()),
        };
        proto::ConfigOperation { key: key.clone(), operation: Some(operation) }
    };
    let operations = it.operations.iter().map(operation).collect();
    proto::ConfigAlteration { target: Some(encode_config_target(&it.target)), operations, replace_all: it.replace_all }
}

fn decode_config_alteration(it: proto::ConfigAlteration) -> Result<ConfigAlteration, MalformedRecord> {
    use proto::config_operation::Operation;
    let operation = |it: proto::ConfigOperation| {
        let operation = match it.operation.ok_or(MalformedRecord::Missing("operation"))? {
            Operation::Set(value) => ConfigOperation::Set(value),
            Operation::Delete(Empty {}) => ConfigOperation::Delete,
            Operation::Append(items) => ConfigOperation::Append(items),
            Operation::Subtract(items) => ConfigOperation::Subtract(items),
        };
        Ok((it.key, operation))
    };
    let target = decode_config_target(it.target)?;
    let operations = it.operations.into_iter().map(operation).collect::<Result<_, _>>()?;
    Ok(ConfigAlteration { target, operations, replace_all: it.replace_all })
}

fn encode_config_target(it: &ConfigTarget) -> proto::ConfigTarget {
    use proto::config_target::Target;
    let target = match it {
        ConfigTarget::Cluster => Target::Cluster(Empty {}),
        ConfigTarget::Node(node) => Target::NodeId(node.0),
        ConfigTarget::Topic(name) => Target::Topic(name.clone()),
        ConfigTarget::Group(name) => Target::Group(name.clone()),
    };
    proto::ConfigTarget { target: Some(target) }
}

fn decode_config_target(it: Option<proto::ConfigTarget>) -> Result<ConfigTarget, MalformedRecord> {
    use proto::config_target::Target;
    Ok(match it.and_then(|it| it.target).ok_or(MalformedRecord::Missing("target"))? {
        Target::Cluster(Empty {}) => ConfigTarget::Cluster,
        Target::NodeId(node) => ConfigTarget::Node(NodeId(node)),
        Target::Topic(name) => ConfigTarget::Topic(name),
        Target::Group(name) => ConfigTarget::Group(name),
    })
}

fn encode_update_features(it: &UpdateFeatures) -> proto::UpdateFeatures {
    let update = |it: &FeatureUpdate| proto::FeatureUpdate {
        feature: it.feature.clone(),
        level: it.level.into(),
        is_downgrade: it.is_downgrade,
    };
    proto::UpdateFeatures { updates: it.updates.iter().map(update).collect() }
}

fn decode_update_features(it: proto::UpdateFeatures) -> Result<UpdateFeatures, MalformedRecord> {
    let update = |it: proto::FeatureUpdate| {
        let level = it.level.try_into().map_err(|_| MalformedRecord::OutOfRange("level"))?;
        Ok(FeatureUpdate { feature: it.feature, level, is_downgrade: it.is_downgrade })
    };
    let updates = it.updates.into_iter().map(update).collect::<Result<_, _>>()?;
    Ok(UpdateFeatures { updates })
}

fn decode_recovery(is_recovering: bool) -> LeaderRecovery {
    if is_recovering { LeaderRecovery::Recovering } else { LeaderRecovery::Recovered }
}

fn node_ids(nodes: &[NodeId]) -> Vec<i32> {
    nodes.iter().map(|node| node.0).collect()
}

fn nodes(ids: Vec<i32>) -> Vec<NodeId> {
    ids.into_iter().map(NodeId).collect()
}

fn id(id: Uuid) -> Bytes {
    Bytes::copy_from_slice(&id.0)
}

fn directory_id(bytes: &Bytes) -> Result<DirectoryId, MalformedRecord> {
    uuid(bytes, "directory_id").map(DirectoryId)
}

fn topic(bytes: &Bytes) -> Result<TopicId, MalformedRecord> {
    uuid(bytes, "topic_id").map(TopicId)
}

fn uuid(bytes: &Bytes, field: &'static str) -> Result<Uuid, MalformedRecord> {
    bytes.as_ref().try_into().map(Uuid).map_err(|_| MalformedRecord::InvalidId(field))
}

#[cfg(test)]
mod tests;
