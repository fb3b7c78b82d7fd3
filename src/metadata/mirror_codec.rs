//! Converts mirrors and their progress to and from protobuf, for both metadata records and controller commands.

use std::fmt;
use std::num::NonZeroU64;
use std::sync::Arc;

use bytes::Bytes;

use super::malformed::MalformedRecord;
use super::mirrors::{
    ClientProperties, LocalLoss, Mirror, MirrorPhase, MirrorProgress, MirrorRecord, MirrorSpec, MirrorStop, NameFilter,
    StopReason,
};
use super::security_codec::{decode_acl, encode_acl};
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, LogEnd, MetadataIndex, MirrorId, Offset, PartitionIndex, TopicId, Uuid};
use crate::grpc::metadata as proto;
use proto::mirror_record::Change;

/// The phases, each at the position that is its number in a message.
const PHASES: [MirrorPhase; 4] =
    [MirrorPhase::Demoting, MirrorPhase::Copying, MirrorPhase::Promoting, MirrorPhase::Promoted];

/// `build.rs` omits the derived implementation, which would print the credentials.
impl fmt::Debug for proto::ClientProperties {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientProperties(..)")
    }
}

pub(super) fn encode_mirror_record(record: &MirrorRecord) -> proto::MirrorRecord {
    let change = match record {
        MirrorRecord::Set(mirror) => Change::Set(proto::MirrorSet {
            mirror_id: encode_id(mirror.id.0),
            name: mirror.name.to_string(),
            source_cluster: mirror.source_cluster.clone(),
            spec: Some(encode_spec(&mirror.spec)),
            is_paused: mirror.is_paused,
            is_promoted: mirror.is_promoted,
            is_recovered: mirror.is_recovered,
            is_unchecked: mirror.is_unchecked,
            revision: mirror.revision,
        }),
        MirrorRecord::Deleted { mirror } => Change::Deleted(encode_id(mirror.0)),
        MirrorRecord::TopicLinked { topic, mirror, source_name, source_id, phase } => {
            Change::TopicLinked(proto::MirrorTopicLinked {
                topic_id: encode_id(topic.0),
                mirror_id: encode_id(mirror.0),
                source_name: source_name.to_string(),
                source_id: encode_id(source_id.0),
                phase: encode_phase(*phase),
            })
        }
        MirrorRecord::PhaseChanged { topics, phase } => Change::PhaseChanged(proto::MirrorPhaseChanged {
            topic_ids: encode_topic_ids(topics),
            phase: encode_phase(*phase),
        }),
        MirrorRecord::ProgressChanged { topic, partitions } => Change::ProgressChanged(proto::MirrorProgressChanged {
            topic_id: encode_id(topic.0),
            partitions: partitions.iter().map(|(index, progress)| encode_progress(*index, *progress)).collect(),
        }),
        MirrorRecord::NamePromoted { mirror, source_name } => Change::NamePromoted(proto::MirrorNamePromoted {
            mirror_id: encode_id(mirror.0),
            source_name: source_name.to_string(),
        }),
        MirrorRecord::AclSeen { mirror, acl, is_present } => Change::AclSeen(proto::MirrorAclSeen {
            mirror_id: encode_id(mirror.0),
            acl: Some(encode_acl(acl)),
            is_present: *is_present,
        }),
        MirrorRecord::LossChanged { mirror, loss } => Change::LossChanged(proto::MirrorLossChanged {
            mirror_id: encode_id(mirror.0),
            loss: loss.as_ref().map(encode_loss),
        }),
    };
    proto::MirrorRecord { change: Some(change) }
}

pub(super) fn decode_mirror_record(record: proto::MirrorRecord) -> Result<MirrorRecord, MalformedRecord> {
    Ok(match record.change.ok_or(MalformedRecord::UnknownKind)? {
        Change::Set(it) => MirrorRecord::Set(Arc::new(Mirror {
            id: decode_mirror_id(&it.mirror_id)?,
            name: it.name.into(),
            source_cluster: it.source_cluster,
            spec: decode_spec(it.spec)?,
            is_paused: it.is_paused,
            is_promoted: it.is_promoted,
            is_recovered: it.is_recovered,
            is_unchecked: it.is_unchecked,
            revision: it.revision,
        })),
        Change::Deleted(id) => MirrorRecord::Deleted { mirror: decode_mirror_id(&id)? },
        Change::TopicLinked(it) => MirrorRecord::TopicLinked {
            topic: decode_topic_id(&it.topic_id)?,
            mirror: decode_mirror_id(&it.mirror_id)?,
            source_name: it.source_name.into(),
            source_id: decode_topic_id(&it.source_id)?,
            phase: decode_phase(it.phase)?,
        },
        Change::PhaseChanged(it) => {
            MirrorRecord::PhaseChanged { topics: decode_topic_ids(&it.topic_ids)?, phase: decode_phase(it.phase)? }
        }
        Change::ProgressChanged(it) => MirrorRecord::ProgressChanged {
            topic: decode_topic_id(&it.topic_id)?,
            partitions: it.partitions.iter().map(decode_progress).collect::<Result<_, _>>()?,
        },
        Change::NamePromoted(it) => {
            MirrorRecord::NamePromoted { mirror: decode_mirror_id(&it.mirror_id)?, source_name: it.source_name.into() }
        }
        Change::AclSeen(it) => MirrorRecord::AclSeen {
            mirror: decode_mirror_id(&it.mirror_id)?,
            acl: decode_acl(it.acl.ok_or(MalformedRecord::Missing("acl"))?)?,
            is_present: it.is_present,
        },
        Change::LossChanged(it) => {
            MirrorRecord::LossChanged { mirror: decode_mirror_id(&it.mirror_id)?, loss: it.loss.map(decode_loss) }
        }
    })
}

fn encode_loss(loss: &LocalLoss) -> proto::LocalLoss {
    let topics = loss.topics.iter().map(|name| name.to_string()).collect();
    let missing_topics = loss.missing_topics.iter().map(|name| name.to_string()).collect();
    proto::LocalLoss { index: loss.index.0, topics, has_more_topics: loss.has_more_topics, missing_topics }
}

fn decode_loss(loss: proto::LocalLoss) -> LocalLoss {
    let topics = loss.topics.into_iter().map(Arc::<str>::from).collect();
    let missing_topics = loss.missing_topics.into_iter().map(Arc::<str>::from).collect();
    LocalLoss { index: MetadataIndex(loss.index), topics, has_more_topics: loss.has_more_topics, missing_topics }
}

pub(crate) fn encode_spec(spec: &MirrorSpec) -> proto::MirrorSpec {
    proto::MirrorSpec {
        bootstrap: spec.bootstrap.clone(),
        client: spec.client.0.clone().map(|values| proto::ClientProperties { values }),
        included_topics: spec.topics.include.clone(),
        excluded_topics: spec.topics.exclude.clone(),
        included_groups: spec.groups.include.clone(),
        excluded_groups: spec.groups.exclude.clone(),
        copies_acls: spec.copies_acls,
        max_bytes_per_second: spec.max_bytes_per_second.map_or(0, NonZeroU64::get),
    }
}

pub(crate) fn decode_spec(spec: Option<proto::MirrorSpec>) -> Result<MirrorSpec, MalformedRecord> {
    let spec = spec.ok_or(MalformedRecord::Missing("spec"))?;
    Ok(MirrorSpec {
        bootstrap: spec.bootstrap,
        client: ClientProperties(spec.client.map(|client| client.values)),
        topics: NameFilter { include: spec.included_topics, exclude: spec.excluded_topics },
        groups: NameFilter { include: spec.included_groups, exclude: spec.excluded_groups },
        copies_acls: spec.copies_acls,
        max_bytes_per_second: NonZeroU64::new(spec.max_bytes_per_second),
    })
}

pub(crate) fn encode_progress(index: PartitionIndex, progress: MirrorProgress) -> proto::MirrorProgress {
    proto::MirrorProgress {
        partition: index.0,
        source_epoch: progress.source_epoch.map(|epoch| epoch.0),
        skipped_to: progress.skipped_to.0,
        lost_ms: progress.lost_at.map(|time| time.0),
        complete_ms: progress.complete_at.map(|time| time.0),
        stop: progress.stop.map(|stop| proto::MirrorStop { reason: stop.reason as u32, offset: stop.offset.0 }),
        final_end: progress.final_end.map(|end| end.0),
        is_promoted: progress.is_promoted,
        promoted_epoch: progress.promoted_end.map_or(0, |end| end.epoch.0),
        promoted_end: progress.promoted_end.map(|end| end.offset.0),
    }
}

pub(crate) fn decode_progress(it: &proto::MirrorProgress) -> Result<(PartitionIndex, MirrorProgress), MalformedRecord> {
    let progress = MirrorProgress {
        source_epoch: it.source_epoch.map(LeaderEpoch),
        skipped_to: Offset(it.skipped_to),
        lost_at: it.lost_ms.map(WallMillis),
        complete_at: it.complete_ms.map(WallMillis),
        stop: it.stop.as_ref().map(decode_stop).transpose()?,
        final_end: it.final_end.map(Offset),
        is_promoted: it.is_promoted,
        promoted_end: it.promoted_end.map(|end| LogEnd { epoch: LeaderEpoch(it.promoted_epoch), offset: Offset(end) }),
    };
    Ok((PartitionIndex(it.partition), progress))
}

fn decode_stop(stop: &proto::MirrorStop) -> Result<MirrorStop, MalformedRecord> {
    let reason = StopReason::ALL.get(stop.reason as usize).copied().ok_or(MalformedRecord::UnknownValue("reason"))?;
    Ok(MirrorStop { reason, offset: Offset(stop.offset) })
}

pub(crate) fn encode_phase(phase: MirrorPhase) -> u32 {
    phase as u32
}

pub(crate) fn decode_phase(number: u32) -> Result<MirrorPhase, MalformedRecord> {
    PHASES.get(number as usize).copied().ok_or(MalformedRecord::UnknownValue("phase"))
}

pub(crate) fn encode_id(id: Uuid) -> Bytes {
    Bytes::copy_from_slice(&id.0)
}

pub(crate) fn encode_topic_ids(topics: &[TopicId]) -> Vec<Bytes> {
    topics.iter().map(|topic| encode_id(topic.0)).collect()
}

pub(crate) fn decode_mirror_id(bytes: &[u8]) -> Result<MirrorId, MalformedRecord> {
    bytes.try_into().map(Uuid).map(MirrorId).map_err(|_| MalformedRecord::InvalidId("mirror_id"))
}

pub(crate) fn decode_topic_id(bytes: &[u8]) -> Result<TopicId, MalformedRecord> {
    bytes.try_into().map(Uuid).map(TopicId).map_err(|_| MalformedRecord::InvalidId("topic_id"))
}

pub(crate) fn decode_topic_ids(ids: &[Bytes]) -> Result<Vec<TopicId>, MalformedRecord> {
    ids.iter().map(|id| decode_topic_id(id)).collect()
}
