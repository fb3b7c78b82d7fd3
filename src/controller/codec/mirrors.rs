//! Converts the commands of mirrors, and the reply to `SyncMirror`, to and from protobuf.

use super::{decode_rejection, encode_rejection};
use crate::base::ids::{LeaderEpoch, MetadataIndex, MirrorId, NodeId, TopicId};
use crate::controller::{AclChange, Command, ProgressReport, Rejection, SourceTopic};
use crate::grpc::controller as proto;
use crate::metadata::codec::MalformedRecord;
use crate::metadata::mirror_codec::{
    decode_mirror_id, decode_phase, decode_progress, decode_spec, decode_topic_id, decode_topic_ids, encode_id,
    encode_phase, encode_progress, encode_spec, encode_topic_ids,
};
use crate::metadata::security_codec::{decode_acl, encode_acl};
use proto::mirror_command::Action;

/// Returns `None` for a command that does not concern mirrors.
pub(super) fn encode_command(command: &Command) -> Option<proto::MirrorCommand> {
    let no_mirror = MirrorId::default();
    let (mirror, action) = match command {
        Command::CreateMirror { name, source_cluster, spec, is_paused } => {
            let request = proto::CreateMirror {
                name: name.clone(),
                source_cluster: source_cluster.clone(),
                spec: Some(encode_spec(spec)),
                is_paused: *is_paused,
            };
            (no_mirror, Action::Create(request))
        }
        Command::AlterMirror { mirror, spec, revision } => {
            (*mirror, Action::Alter(proto::AlterMirror { spec: Some(encode_spec(spec)), revision: *revision }))
        }
        Command::PauseMirror { mirror } => (*mirror, Action::SetPaused(true)),
        Command::ResumeMirror { mirror } => (*mirror, Action::SetPaused(false)),
        Command::DeleteMirror { mirror, delete_topics } => {
            (*mirror, Action::Delete(proto::DeleteMirror { delete_topics: *delete_topics }))
        }
        Command::PromoteMirror { mirror, topics, is_whole, checked_revision, accepts_loss } => {
            let request = proto::PromoteMirror {
                topic_ids: encode_topic_ids(topics),
                is_whole: *is_whole,
                checked_revision: *checked_revision,
                accepts_loss: *accepts_loss,
            };
            (*mirror, Action::Promote(request))
        }
        Command::DemoteTopics { mirror, topics } => {
            (*mirror, Action::Demote(proto::DemoteTopics { topics: topics.iter().map(encode_demoted).collect() }))
        }
        Command::FollowSource { mirror, topics } => {
            (*mirror, Action::FollowSource(proto::FollowSource { topic_ids: encode_topic_ids(topics) }))
        }
        Command::SyncMirror { mirror, topics, acls } => {
            let topics = topics.iter().map(encode_source_topic).collect();
            let acls = acls.iter().map(encode_acl_change).collect();
            (*mirror, Action::Synchronize(proto::SyncMirror { topics, acls }))
        }
        Command::ReportMirrorProgress { node, partitions } => {
            let partitions = partitions.iter().map(encode_report).collect();
            (no_mirror, Action::ReportProgress(proto::ReportMirrorProgress { node_id: node.0, partitions }))
        }
        Command::MarkMirror { mirror, missing_topics } => {
            (*mirror, Action::Mark(proto::MarkMirror { missing_topics: missing_topics.clone() }))
        }
        Command::ClearMirrorLoss { mirror, index } => (*mirror, Action::ClearLoss(index.0)),
        _ => return None,
    };
    Some(proto::MirrorCommand { mirror_id: encode_id(mirror.0), action: Some(action) })
}

pub(super) fn decode_command(command: proto::MirrorCommand) -> Result<Command, MalformedRecord> {
    let mirror = decode_mirror_id(&command.mirror_id)?;
    Ok(match command.action.ok_or(MalformedRecord::UnknownKind)? {
        Action::Create(it) => Command::CreateMirror {
            name: it.name,
            source_cluster: it.source_cluster,
            spec: decode_spec(it.spec)?,
            is_paused: it.is_paused,
        },
        Action::Alter(it) => Command::AlterMirror { mirror, spec: decode_spec(it.spec)?, revision: it.revision },
        Action::SetPaused(true) => Command::PauseMirror { mirror },
        Action::SetPaused(false) => Command::ResumeMirror { mirror },
        Action::Delete(it) => Command::DeleteMirror { mirror, delete_topics: it.delete_topics },
        Action::Promote(it) => Command::PromoteMirror {
            mirror,
            topics: decode_topic_ids(&it.topic_ids)?,
            is_whole: it.is_whole,
            checked_revision: it.checked_revision,
            accepts_loss: it.accepts_loss,
        },
        Action::Demote(it) => {
            Command::DemoteTopics { mirror, topics: it.topics.iter().map(decode_demoted).collect::<Result<_, _>>()? }
        }
        Action::FollowSource(it) => Command::FollowSource { mirror, topics: decode_topic_ids(&it.topic_ids)? },
        Action::Synchronize(it) => Command::SyncMirror {
            mirror,
            topics: it.topics.into_iter().map(decode_source_topic).collect::<Result<_, _>>()?,
            acls: it.acls.into_iter().map(decode_acl_change).collect::<Result<_, _>>()?,
        },
        Action::Mark(it) => Command::MarkMirror { mirror, missing_topics: it.missing_topics },
        Action::ClearLoss(index) => Command::ClearMirrorLoss { mirror, index: MetadataIndex(index) },
        Action::ReportProgress(it) => Command::ReportMirrorProgress {
            node: NodeId(it.node_id),
            partitions: it.partitions.iter().map(decode_report).collect::<Result<_, _>>()?,
        },
    })
}

pub(super) fn encode_failures(failures: &[(String, Rejection)]) -> proto::MirrorSynced {
    let encode = |(name, rejection): &(String, Rejection)| proto::MirrorSyncFailure {
        name: name.clone(),
        rejection: Some(encode_rejection(rejection)),
    };
    proto::MirrorSynced { failures: failures.iter().map(encode).collect() }
}

pub(super) fn decode_failures(reply: proto::MirrorSynced) -> Result<Vec<(String, Rejection)>, MalformedRecord> {
    let mut failures = Vec::new();
    for failure in reply.failures {
        let rejection = failure.rejection.ok_or(MalformedRecord::Missing("rejection"))?;
        failures.push((failure.name, decode_rejection(rejection)?));
    }
    Ok(failures)
}

fn encode_demoted((topic, source): &(TopicId, TopicId)) -> proto::DemotedTopic {
    proto::DemotedTopic { topic_id: encode_id(topic.0), source_id: encode_id(source.0) }
}

fn decode_demoted(it: &proto::DemotedTopic) -> Result<(TopicId, TopicId), MalformedRecord> {
    Ok((decode_topic_id(&it.topic_id)?, decode_topic_id(&it.source_id)?))
}

fn encode_source_topic(it: &SourceTopic) -> proto::SourceTopic {
    proto::SourceTopic {
        name: it.name.clone(),
        topic_id: encode_id(it.id.0),
        partition_count: it.partition_count,
        configs: it.configs.clone(),
    }
}

fn decode_source_topic(it: proto::SourceTopic) -> Result<SourceTopic, MalformedRecord> {
    let id = decode_topic_id(&it.topic_id)?;
    Ok(SourceTopic { name: it.name, id, partition_count: it.partition_count, configs: it.configs })
}

fn encode_acl_change(it: &AclChange) -> proto::MirrorAclChange {
    proto::MirrorAclChange { acl: Some(encode_acl(&it.acl)), is_present: it.is_present }
}

fn decode_acl_change(it: proto::MirrorAclChange) -> Result<AclChange, MalformedRecord> {
    Ok(AclChange { acl: decode_acl(it.acl.ok_or(MalformedRecord::Missing("acl"))?)?, is_present: it.is_present })
}

fn encode_report(it: &ProgressReport) -> proto::MirrorProgressReport {
    proto::MirrorProgressReport {
        topic_id: encode_id(it.topic.0),
        leader_epoch: it.leader_epoch.0,
        phase: encode_phase(it.phase),
        progress: Some(encode_progress(it.index, it.progress)),
    }
}

fn decode_report(it: &proto::MirrorProgressReport) -> Result<ProgressReport, MalformedRecord> {
    let (index, progress) = decode_progress(it.progress.as_ref().ok_or(MalformedRecord::Missing("progress"))?)?;
    Ok(ProgressReport {
        topic: decode_topic_id(&it.topic_id)?,
        index,
        leader_epoch: LeaderEpoch(it.leader_epoch),
        phase: decode_phase(it.phase)?,
        progress,
    })
}
