//! Converts the commands of tiered storage to and from protobuf.

use crate::base::ids::{BrokerEpoch, LeaderEpoch, NodeId, Offset, PartitionIndex};
use crate::controller::{RemoteAction, RemoteCommand, RemoteLogChange};
use crate::grpc::controller as proto;
use crate::grpc::metadata::RemoteTopics;
use crate::metadata::codec::MalformedRecord;
use crate::metadata::mirror_codec::{decode_topic_id, decode_topic_ids, encode_id, encode_topic_ids};
use crate::metadata::remote_codec::{
    decode_claim, decode_log, decode_ownership, decode_segments, decode_upload_id, encode_claim, encode_log,
    encode_ownership, encode_segments, encode_upload_id,
};
use proto::remote_command::Action;
use proto::remote_log_change::Step;

pub(super) fn encode_command(command: &RemoteCommand) -> proto::RemoteCommand {
    let action = match command {
        RemoteCommand::ChangeRemoteLogs { node, changes } => {
            let changes = changes.iter().map(encode_change).collect();
            Action::ChangeLogs(proto::ChangeRemoteLogs { node_id: node.0, changes })
        }
        RemoteCommand::CreateRemoteStore { node, directory, token } => {
            let directory = directory.clone();
            Action::CreateStore(proto::CreateRemoteStore { node_id: node.0, directory, token: *token })
        }
        RemoteCommand::RenewRemoteClaim { node, previous, token } => {
            let previous = Some(encode_claim(*previous));
            Action::RenewClaim(proto::RenewRemoteClaim { node_id: node.0, previous, token: *token })
        }
        RemoteCommand::ReportRemoteClaim { claim, ownership, newest, has_stood_still } => {
            let claim = Some(encode_claim(*claim));
            let ownership = encode_ownership(*ownership);
            let has_stood_still = *has_stood_still;
            Action::ReportClaim(proto::ReportRemoteClaim { claim, ownership, newest: *newest, has_stood_still })
        }
        RemoteCommand::ReportRemoteReader { node, claim, is_reader } => {
            let claim = Some(encode_claim(*claim));
            Action::ReportReader(proto::ReportRemoteReader { node_id: node.0, claim, is_reader: *is_reader })
        }
        RemoteCommand::VouchForBroker { node, epoch, other, other_epoch } => Action::Vouch(proto::VouchForBroker {
            node_id: node.0,
            epoch: epoch.0,
            other_id: other.0,
            other_epoch: other_epoch.0,
        }),
        RemoteCommand::ForgetRemoteTopics { topics } => {
            Action::ForgetTopics(RemoteTopics { topic_ids: encode_topic_ids(topics) })
        }
        RemoteCommand::TakeRemoteStore { node, number, token, has_takeover, adopts_uploads } => {
            Action::TakeStore(proto::TakeRemoteStore {
                node_id: node.0,
                number: *number,
                token: *token,
                has_takeover: *has_takeover,
                adopts_uploads: *adopts_uploads,
            })
        }
        RemoteCommand::RestoreRemoteTopic { name, id, configs, partitions } => {
            let partitions = partitions.iter().map(|log| proto::RestoredPartition { log: log.map(encode_log) });
            Action::RestoreTopic(proto::RestoreRemoteTopic {
                name: name.clone(),
                topic_id: encode_id(id.0),
                configs: configs.clone(),
                partitions: partitions.collect(),
            })
        }
        RemoteCommand::SkipSchemaIds { token } => Action::SkipSchemaIds(*token),
    };
    proto::RemoteCommand { action: Some(action) }
}

pub(super) fn decode_command(command: proto::RemoteCommand) -> Result<RemoteCommand, MalformedRecord> {
    Ok(match command.action.ok_or(MalformedRecord::UnknownKind)? {
        Action::ChangeLogs(it) => {
            let changes = it.changes.into_iter().map(decode_change).collect::<Result<_, _>>()?;
            RemoteCommand::ChangeRemoteLogs { node: NodeId(it.node_id), changes }
        }
        Action::CreateStore(it) => {
            RemoteCommand::CreateRemoteStore { node: NodeId(it.node_id), directory: it.directory, token: it.token }
        }
        Action::RenewClaim(it) => {
            let previous = decode_claim(it.previous.ok_or(MalformedRecord::Missing("previous"))?);
            RemoteCommand::RenewRemoteClaim { node: NodeId(it.node_id), previous, token: it.token }
        }
        Action::ReportClaim(it) => {
            let claim = decode_claim(it.claim.ok_or(MalformedRecord::Missing("claim"))?);
            let ownership = decode_ownership(it.ownership)?;
            let has_stood_still = it.has_stood_still;
            RemoteCommand::ReportRemoteClaim { claim, ownership, newest: it.newest, has_stood_still }
        }
        Action::ReportReader(it) => {
            let claim = decode_claim(it.claim.ok_or(MalformedRecord::Missing("claim"))?);
            RemoteCommand::ReportRemoteReader { node: NodeId(it.node_id), claim, is_reader: it.is_reader }
        }
        Action::Vouch(it) => RemoteCommand::VouchForBroker {
            node: NodeId(it.node_id),
            epoch: BrokerEpoch(it.epoch),
            other: NodeId(it.other_id),
            other_epoch: BrokerEpoch(it.other_epoch),
        },
        Action::ForgetTopics(it) => RemoteCommand::ForgetRemoteTopics { topics: decode_topic_ids(&it.topic_ids)? },
        Action::TakeStore(it) => RemoteCommand::TakeRemoteStore {
            node: NodeId(it.node_id),
            number: it.number,
            token: it.token,
            has_takeover: it.has_takeover,
            adopts_uploads: it.adopts_uploads,
        },
        Action::SkipSchemaIds(token) => RemoteCommand::SkipSchemaIds { token },
        Action::RestoreTopic(it) => RemoteCommand::RestoreRemoteTopic {
            id: decode_topic_id(&it.topic_id)?,
            name: it.name,
            configs: it.configs,
            partitions: it.partitions.into_iter().map(|partition| partition.log.map(decode_log)).collect(),
        },
    })
}

fn encode_change(change: &RemoteLogChange) -> proto::RemoteLogChange {
    let step = match change.action {
        RemoteAction::Commit { previous, version, start, segments } => Step::Commit(proto::CommitRemoteLog {
            previous: previous.map(encode_upload_id),
            version: Some(encode_upload_id(version)),
            start_offset: start.0,
            segments: segments.map(encode_segments),
        }),
        RemoteAction::AdvanceStart(start) => Step::AdvanceStart(start.0),
        RemoteAction::Confirm { has_ignored_list } => Step::Confirm(proto::ConfirmRemoteLog { has_ignored_list }),
        RemoteAction::GiveUp(start) => Step::GiveUp(start.0),
        RemoteAction::Remove { previous, version } => Step::Remove(proto::RemoveRemoteLog {
            previous: previous.map(encode_upload_id),
            version: Some(encode_upload_id(version)),
        }),
    };
    proto::RemoteLogChange {
        topic_id: encode_id(change.topic.0),
        partition: change.index.0,
        leader_epoch: change.leader_epoch.0,
        step: Some(step),
    }
}

fn decode_change(change: proto::RemoteLogChange) -> Result<RemoteLogChange, MalformedRecord> {
    let topic = decode_topic_id(&change.topic_id)?;
    let no_version = MalformedRecord::Missing("version");
    let action = match change.step.ok_or(MalformedRecord::Missing("step"))? {
        Step::Commit(it) => RemoteAction::Commit {
            previous: it.previous.map(decode_upload_id),
            version: decode_upload_id(it.version.ok_or(no_version)?),
            start: Offset(it.start_offset),
            segments: it.segments.map(decode_segments),
        },
        Step::AdvanceStart(start) => RemoteAction::AdvanceStart(Offset(start)),
        Step::Confirm(it) => RemoteAction::Confirm { has_ignored_list: it.has_ignored_list },
        Step::GiveUp(start) => RemoteAction::GiveUp(Offset(start)),
        Step::Remove(it) => RemoteAction::Remove {
            previous: it.previous.map(decode_upload_id),
            version: decode_upload_id(it.version.ok_or(no_version)?),
        },
    };
    let index = PartitionIndex(change.partition);
    Ok(RemoteLogChange { topic, index, leader_epoch: LeaderEpoch(change.leader_epoch), action })
}
