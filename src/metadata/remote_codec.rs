//! Converts remote logs and the store's claims to and from protobuf, for both metadata records and controller commands.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::malformed::MalformedRecord;
use super::mirror_codec::{decode_topic_id, decode_topic_ids, encode_id, encode_topic_ids};
use super::remote::{
    Checksum, Claim, LogRecovery, Ownership, RemoteLog, RemoteRecord, RemoteSegments, RemoteStore, UploadId,
};
use super::saved_start::{SavedStart, SavedStarts, TieringPhase};
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, MetadataIndex, NodeId, Offset, PartitionIndex, TopicId};
use crate::grpc::metadata as proto;
use proto::remote_record::Change;

/// The kinds of ownership, each at the position that is its number in a message.
const OWNERSHIPS: [Ownership; 3] = [Ownership::Sole, Ownership::Contested, Ownership::Foreign];

pub(super) fn encode_remote_record(record: &RemoteRecord) -> proto::RemoteRecord {
    let change = match record {
        RemoteRecord::StoreSet(store) => Change::StoreSet(encode_store(store)),
        RemoteRecord::LogsChanged { topic, logs } => {
            let encode = |(index, log): &(PartitionIndex, Option<RemoteLog>)| proto::PartitionRemoteLog {
                partition: index.0,
                log: log.map(encode_log),
            };
            let logs = logs.iter().map(encode).collect();
            Change::LogsChanged(proto::RemoteLogsChanged { topic_id: encode_id(topic.0), logs })
        }
        RemoteRecord::TopicsPurged { topics } => {
            Change::TopicsPurged(proto::RemoteTopics { topic_ids: encode_topic_ids(topics) })
        }
        RemoteRecord::TopicsForgotten { topics } => {
            Change::TopicsForgotten(proto::RemoteTopics { topic_ids: encode_topic_ids(topics) })
        }
    };
    proto::RemoteRecord { change: Some(change) }
}

pub(super) fn decode_remote_record(record: proto::RemoteRecord) -> Result<RemoteRecord, MalformedRecord> {
    Ok(match record.change.ok_or(MalformedRecord::UnknownKind)? {
        Change::StoreSet(it) => RemoteRecord::StoreSet(Arc::new(decode_store(it)?)),
        Change::LogsChanged(it) => {
            let topic = decode_topic_id(&it.topic_id)?;
            let logs = it.logs.into_iter().map(|entry| (PartitionIndex(entry.partition), entry.log.map(decode_log)));
            RemoteRecord::LogsChanged { topic, logs: logs.collect() }
        }
        Change::TopicsPurged(it) => RemoteRecord::TopicsPurged { topics: decode_topic_ids(&it.topic_ids)? },
        Change::TopicsForgotten(it) => RemoteRecord::TopicsForgotten { topics: decode_topic_ids(&it.topic_ids)? },
    })
}

fn encode_store(store: &RemoteStore) -> proto::RemoteStore {
    proto::RemoteStore {
        directory: store.directory.to_string(),
        claim: Some(encode_claim(store.claim)),
        previous_claim: store.previous_claim.map(encode_claim),
        keeper: store.keeper.0,
        is_claim_verified: store.is_claim_verified,
        verified_index: store.verified_index.0,
        ownership: encode_ownership(store.ownership),
        readers: store.readers.iter().map(|node| node.0).collect(),
        known_brokers: store.known_brokers.iter().map(|node| node.0).collect(),
        inherited_before: store.inherited_before.map(encode_claim),
        taken_over_at: store.taken_over_at,
        accepted_before: store.accepted_before,
        is_forked: store.is_forked,
    }
}

fn decode_store(it: proto::RemoteStore) -> Result<RemoteStore, MalformedRecord> {
    Ok(RemoteStore {
        directory: it.directory.into(),
        claim: decode_claim(it.claim.ok_or(MalformedRecord::Missing("claim"))?),
        previous_claim: it.previous_claim.map(decode_claim),
        keeper: NodeId(it.keeper),
        is_claim_verified: it.is_claim_verified,
        verified_index: MetadataIndex(it.verified_index),
        ownership: decode_ownership(it.ownership)?,
        readers: it.readers.into_iter().map(NodeId).collect(),
        known_brokers: it.known_brokers.into_iter().map(NodeId).collect(),
        inherited_before: it.inherited_before.map(decode_claim),
        taken_over_at: it.taken_over_at,
        accepted_before: it.accepted_before,
        is_forked: it.is_forked,
    })
}

pub(crate) fn encode_claim(claim: Claim) -> proto::RemoteClaim {
    proto::RemoteClaim { number: claim.number, token: claim.token, index: claim.index.0 }
}

pub(crate) fn decode_claim(it: proto::RemoteClaim) -> Claim {
    Claim { number: it.number, token: it.token, index: MetadataIndex(it.index) }
}

pub(crate) fn encode_ownership(ownership: Ownership) -> u32 {
    ownership as u32
}

pub(crate) fn decode_ownership(number: u32) -> Result<Ownership, MalformedRecord> {
    OWNERSHIPS.get(number as usize).copied().ok_or(MalformedRecord::UnknownValue("ownership"))
}

pub(crate) fn encode_log(log: RemoteLog) -> proto::RemoteLog {
    proto::RemoteLog {
        start_offset: log.start.0,
        version: log.version.map(encode_upload_id),
        segments: log.segments.map(encode_segments),
        is_removed: log.is_removed,
        recovery: log.recovery.map(|recovery| proto::LogRecovery {
            recovered_start: recovery.recovered_start.0,
            recovered_epoch: recovery.recovered_epoch.0,
            saved_start: encode_saved_start(recovery.saved_start),
            skips_store: recovery.skips_store,
        }),
    }
}

pub(crate) fn decode_log(it: proto::RemoteLog) -> RemoteLog {
    RemoteLog {
        start: Offset(it.start_offset),
        version: it.version.map(decode_upload_id),
        segments: it.segments.map(decode_segments),
        is_removed: it.is_removed,
        recovery: it.recovery.map(|recovery| LogRecovery {
            recovered_start: Offset(recovery.recovered_start),
            recovered_epoch: LeaderEpoch(recovery.recovered_epoch),
            saved_start: decode_saved_start(recovery.saved_start),
            skips_store: recovery.skips_store,
        }),
    }
}

/// Encodes a node's report, which has one value for each partition.
pub(super) fn encode_by_topic<T>(
    report: &BTreeMap<(TopicId, PartitionIndex), T>,
    encode_log: impl Fn(PartitionIndex, &T) -> proto::PartitionLog,
) -> Vec<proto::TopicLogs> {
    let mut topics: BTreeMap<TopicId, Vec<proto::PartitionLog>> = BTreeMap::new();
    for ((topic, index), value) in report {
        topics.entry(*topic).or_default().push(encode_log(*index, value));
    }
    let encode =
        |(topic, logs): (TopicId, _)| proto::TopicLogs { topic_id: encode_id(topic.0), logs, ..Default::default() };
    topics.into_iter().map(encode).collect()
}

pub(crate) fn encode_saved_starts(starts: &SavedStarts) -> Vec<proto::TopicLogs> {
    encode_by_topic(starts, |index, start| proto::PartitionLog {
        partition: index.0,
        saved_start: encode_saved_start(*start),
        ..Default::default()
    })
}

pub(crate) fn decode_saved_starts(topics: &[proto::TopicLogs]) -> Result<SavedStarts, MalformedRecord> {
    let mut starts = SavedStarts::new();
    for topic in topics {
        let id = decode_topic_id(&topic.topic_id)?;
        for log in &topic.logs {
            let start = log.saved_start.ok_or(MalformedRecord::Missing("saved_start"))?;
            starts.insert((id, PartitionIndex(log.partition)), decode_saved_start(Some(start)));
        }
    }
    Ok(starts)
}

fn encode_saved_start(start: SavedStart) -> Option<proto::SavedStart> {
    (start.tiering != TieringPhase::Never).then_some(proto::SavedStart {
        leader_epoch: start.leader_epoch.0,
        offset: start.offset.0,
        is_tiered: start.is_tiered(),
        outdated_before: start.outdated_before.0,
    })
}

fn decode_saved_start(it: Option<proto::SavedStart>) -> SavedStart {
    let Some(it) = it else { return SavedStart::NONE };
    SavedStart {
        leader_epoch: LeaderEpoch(it.leader_epoch),
        offset: Offset(it.offset),
        tiering: if it.is_tiered { TieringPhase::Active } else { TieringPhase::Ended },
        outdated_before: MetadataIndex(it.outdated_before),
    }
}

pub(crate) fn encode_upload_id(id: UploadId) -> proto::UploadId {
    proto::UploadId { index: id.index.0, nonce: id.nonce }
}

pub(crate) fn decode_upload_id(it: proto::UploadId) -> UploadId {
    UploadId { index: MetadataIndex(it.index), nonce: it.nonce }
}

pub(crate) fn encode_segments(segments: RemoteSegments) -> proto::RemoteSegments {
    proto::RemoteSegments {
        list_size: segments.list.size,
        list_crc: segments.list.crc,
        first_end_offset: segments.first_end.0,
        end_offset: segments.end.0,
        last_epoch: segments.last_epoch.0,
        total_bytes: segments.bytes,
        count: segments.count,
        first_timestamp_ms: segments.first_timestamp.0,
        newest_timestamp_ms: segments.newest_timestamp.0,
    }
}

pub(crate) fn decode_segments(it: proto::RemoteSegments) -> RemoteSegments {
    RemoteSegments {
        list: Checksum { size: it.list_size, crc: it.list_crc },
        first_end: Offset(it.first_end_offset),
        end: Offset(it.end_offset),
        last_epoch: LeaderEpoch(it.last_epoch),
        bytes: it.total_bytes,
        count: it.count,
        first_timestamp: WallMillis(it.first_timestamp_ms),
        newest_timestamp: WallMillis(it.newest_timestamp_ms),
    }
}
