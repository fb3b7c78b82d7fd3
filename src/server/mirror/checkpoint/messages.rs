//! Converts the requests and responses of the group coordinator to and from the messages of `CopyOffsets`.

use bytes::Bytes;

use crate::base::ids::{LeaderEpoch, MirrorId, Offset, PartitionIndex, TopicId, Uuid};
use crate::coordinator::group::{CopyOutcome, CopyRequest, CopyResponse, GroupCopy, OffsetCopy, Ticket};
use crate::grpc::peer::{CopiedGroup, CopiedOffset, CopyOffsetsReply, CopyOffsetsRequest};
use crate::metadata::mirror_codec::encode_id;

pub(super) fn encode_request(cluster_id: Bytes, request: &CopyRequest) -> CopyOffsetsRequest {
    let encode_offset = |copy: &OffsetCopy| CopiedOffset {
        topic_id: encode_id(copy.topic.0),
        partition: copy.index.0,
        offset: copy.offset.0,
        metadata: copy.metadata.to_string(),
    };
    let encode_group = |group: &GroupCopy| CopiedGroup {
        id: group.id.to_string(),
        is_share_group: group.is_share_group,
        offsets: group.offsets.iter().map(encode_offset).collect(),
    };
    CopyOffsetsRequest {
        cluster_id,
        mirror_id: encode_id(request.mirror.0),
        coordinator_epoch: request.epoch.0,
        ticket: encode_id(request.ticket.id),
        last_commit: request.ticket.last_commit.0,
        groups: request.groups.iter().map(encode_group).collect(),
        complete_reading_ms: 0,
    }
}

/// Returns `None` if the request is malformed.
pub(super) fn decode_request(request: CopyOffsetsRequest) -> Option<CopyRequest> {
    let decode_offset = |copied: CopiedOffset| {
        Some(OffsetCopy {
            topic: TopicId(decode_id(&copied.topic_id)?),
            index: PartitionIndex(copied.partition),
            offset: Offset(copied.offset),
            metadata: copied.metadata.into(),
        })
    };
    let decode_group = |group: CopiedGroup| {
        Some(GroupCopy {
            id: group.id.into(),
            is_share_group: group.is_share_group,
            offsets: group.offsets.into_iter().map(decode_offset).collect::<Option<_>>()?,
        })
    };
    Some(CopyRequest {
        mirror: MirrorId(decode_id(&request.mirror_id)?),
        epoch: LeaderEpoch(request.coordinator_epoch),
        ticket: Ticket { id: decode_id(&request.ticket)?, last_commit: Offset(request.last_commit) },
        groups: request.groups.into_iter().map(decode_group).collect::<Option<_>>()?,
    })
}

pub(super) fn encode_response(response: &CopyResponse) -> CopyOffsetsReply {
    CopyOffsetsReply {
        is_done: response.outcomes.is_some(),
        ticket: encode_id(response.ticket.id),
        last_commit: response.ticket.last_commit.0,
        outcomes: response.outcomes.iter().flatten().map(|outcome| *outcome as u32).collect(),
    }
}

pub(super) fn decode_response(reply: &CopyOffsetsReply) -> CopyResponse {
    let id = decode_id(&reply.ticket).unwrap_or_default();
    let outcomes = reply.outcomes.iter().map(|number| CopyOutcome::ALL.get(*number as usize).copied());
    let outcomes = outcomes.collect::<Option<Vec<CopyOutcome>>>().filter(|_| reply.is_done);
    CopyResponse { ticket: Ticket { id, last_commit: Offset(reply.last_commit) }, outcomes }
}

fn decode_id(bytes: &[u8]) -> Option<Uuid> {
    bytes.try_into().ok().map(Uuid)
}
