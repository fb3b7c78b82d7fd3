//! Converts between replication protobuf frames and the types that partitions use.
//!
//! Decoding only checks that a frame is well formed. The state machines in `replication_rules` validate its contents.

use crate::base::ids::{LeaderEpoch, MetadataIndex, Offset, PartitionIndex, TopicId, Uuid};
use crate::grpc::replication as proto;
use crate::grpc::replication::follower_frame::Frame as FollowerMessage;
use crate::grpc::replication::leader_frame::Frame as LeaderMessage;
use crate::log::EpochStart;
use crate::metadata::saved_start::SavedStart;
use crate::peer_transport::Lane;
use crate::replication_rules::effect::{OpenRequest, OpenResponse};
use crate::replication_rules::follower::Watermarks;
use crate::replication_rules::{EpochEnd, LogOffsets, StreamId};

/// The replication protocol version that this broker implements.
pub(super) const PROTOCOL_VERSION: u32 = 1;

/// The number that a follower assigns to one partition's replication stream, unique within one connection.
pub(super) type StreamHandle = u32;

/// The error for a replication frame that violates the protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("malformed replication frame: {0}")]
pub(crate) struct MalformedFrame(pub(super) &'static str);

pub(super) fn follower_frame(frame: FollowerMessage) -> proto::FollowerFrame {
    proto::FollowerFrame { frame: Some(frame) }
}

pub(super) fn leader_frame(frame: LeaderMessage) -> proto::LeaderFrame {
    proto::LeaderFrame { frame: Some(frame) }
}

/// Decodes a 16-byte UUID.
pub(super) fn decode_uuid(bytes: &[u8]) -> Result<Uuid, MalformedFrame> {
    bytes.try_into().map(Uuid).map_err(|_| MalformedFrame("a UUID must be 16 bytes long"))
}

pub(super) fn encode_lane(lane: Lane) -> proto::Lane {
    match lane {
        Lane::Live => proto::Lane::Live,
        Lane::CatchUp => proto::Lane::CatchUp,
        Lane::Control | Lane::Relay => proto::Lane::Unspecified,
    }
}

pub(super) fn encode_open(
    handle: StreamHandle,
    topic: TopicId,
    partition: PartitionIndex,
    open: &OpenRequest,
) -> FollowerMessage {
    FollowerMessage::Open(proto::Open {
        handle,
        topic_id: topic.0.0.to_vec().into(),
        partition: partition.0,
        leader_epoch: open.leader_epoch.0,
        log_start: open.log_start.0,
        log_end: open.log_end.0,
        last_epoch: open.last_epoch.map(|epoch| epoch.0),
        is_start_in_doubt: open.is_start_in_doubt,
        is_rebuilding: open.is_rebuilding,
        remote_end: open.remote_end.0,
        needs_comparison: open.needs_comparison,
    })
}

/// Decodes an Open frame into the topic id, the partition index and the follower's request.
pub(super) fn decode_open(
    open: &proto::Open,
    stream: StreamId,
) -> Result<(TopicId, PartitionIndex, OpenRequest), MalformedFrame> {
    if open.log_start < 0 || open.log_end < open.log_start {
        return Err(MalformedFrame("log offsets must satisfy 0 <= log_start <= log_end"));
    }
    let request = OpenRequest {
        stream,
        leader_epoch: LeaderEpoch(open.leader_epoch),
        log_start: Offset(open.log_start),
        log_end: Offset(open.log_end),
        last_epoch: open.last_epoch.map(LeaderEpoch),
        is_start_in_doubt: open.is_start_in_doubt,
        is_rebuilding: open.is_rebuilding,
        remote_end: Offset(open.remote_end),
        needs_comparison: open.needs_comparison,
    };
    Ok((TopicId(decode_uuid(&open.topic_id)?), PartitionIndex(open.partition), request))
}

/// Encodes the leader's response to a follower's request to replicate a partition. On success, the response includes
/// `epochs`, the start offsets of the leader epochs in the leader's log.
pub(super) fn encode_open_result(
    handle: StreamHandle,
    opened: OpenResponse,
    epochs: &[EpochStart],
) -> proto::LeaderFrame {
    use proto::open_result::Result as Wire;
    let code = |code: proto::RejectionCode| Wire::RejectionCode(code.into());
    let result = match opened {
        OpenResponse::Ok { high_watermark, log_start, expired_to, is_damaged } => Wire::Accepted(proto::Accepted {
            high_watermark: high_watermark.0,
            log_start: log_start.0,
            expired_to: expired_to.0,
            is_damaged,
            epoch: epochs.iter().map(|entry| entry.epoch.0).collect(),
            epoch_start: epochs.iter().map(|entry| entry.start.0).collect(),
        }),
        OpenResponse::Diverged(EpochEnd { epoch, end }) => {
            Wire::Diverged(proto::Diverged { epoch: epoch.0, end_offset: end.0 })
        }
        OpenResponse::OutOfRange { log_start } => Wire::OutOfRange(proto::OutOfRange { log_start: log_start.0 }),
        OpenResponse::FencedLeaderEpoch => code(proto::RejectionCode::FencedLeaderEpoch),
        OpenResponse::UnknownLeaderEpoch => code(proto::RejectionCode::UnknownLeaderEpoch),
        OpenResponse::NotLeader => code(proto::RejectionCode::NotLeader),
        OpenResponse::NotReplica => code(proto::RejectionCode::NotReplica),
        OpenResponse::StaleBrokerEpoch => code(proto::RejectionCode::StaleBrokerEpoch),
        OpenResponse::NotReady => code(proto::RejectionCode::NotReady),
    };
    leader_frame(LeaderMessage::Open(proto::OpenResult { handle, result: Some(result) }))
}

pub(super) fn decode_open_result(result: &proto::OpenResult) -> Result<OpenResponse, MalformedFrame> {
    use proto::open_result::Result as Wire;
    Ok(match result.result.as_ref().ok_or(MalformedFrame("OpenResult has no result"))? {
        Wire::Accepted(accepted) => OpenResponse::Ok {
            high_watermark: decode_offset(accepted.high_watermark)?,
            log_start: decode_offset(accepted.log_start)?,
            expired_to: decode_offset(accepted.expired_to)?,
            is_damaged: accepted.is_damaged,
        },
        Wire::Diverged(diverged) => OpenResponse::Diverged(EpochEnd {
            epoch: LeaderEpoch(diverged.epoch),
            end: decode_offset(diverged.end_offset)?,
        }),
        Wire::OutOfRange(range) => OpenResponse::OutOfRange { log_start: decode_offset(range.log_start)? },
        Wire::RejectionCode(code) => match proto::RejectionCode::try_from(*code) {
            Ok(proto::RejectionCode::FencedLeaderEpoch) => OpenResponse::FencedLeaderEpoch,
            Ok(proto::RejectionCode::UnknownLeaderEpoch) => OpenResponse::UnknownLeaderEpoch,
            Ok(proto::RejectionCode::NotReplica) => OpenResponse::NotReplica,
            Ok(proto::RejectionCode::StaleBrokerEpoch) => OpenResponse::StaleBrokerEpoch,
            Ok(proto::RejectionCode::NotReady) => OpenResponse::NotReady,
            // Treat unknown codes from newer versions as NotLeader, so that the follower retries after a backoff.
            Ok(proto::RejectionCode::NotLeader | proto::RejectionCode::Unspecified) | Err(_) => OpenResponse::NotLeader,
        },
    })
}

/// Decodes the leader epochs from the response to a follower's request to replicate. A refusal has none.
pub(super) fn decode_epochs(result: &proto::OpenResult) -> Result<Vec<EpochStart>, MalformedFrame> {
    let Some(proto::open_result::Result::Accepted(accepted)) = &result.result else { return Ok(Vec::new()) };
    if accepted.epoch.len() != accepted.epoch_start.len() {
        return Err(MalformedFrame("each leader epoch must have exactly one start offset"));
    }
    let rows = accepted.epoch.iter().zip(&accepted.epoch_start);
    let epochs =
        rows.map(|(epoch, start)| Ok(EpochStart { epoch: LeaderEpoch(*epoch), start: decode_offset(*start)? }));
    let epochs: Vec<_> = epochs.collect::<Result<_, MalformedFrame>>()?;
    match epochs.is_sorted_by(|one, next| one.epoch < next.epoch && one.start <= next.start) {
        true => Ok(epochs),
        false => Err(MalformedFrame("leader epochs are not in ascending order")),
    }
}

/// Decodes a follower's Acks frame into the follower's log offsets for each partition in the frame.
pub(super) fn decode_acks(
    acks: &proto::Acks,
) -> Result<impl Iterator<Item = (StreamHandle, LogOffsets)> + '_, MalformedFrame> {
    let rows = acks.handle.len();
    if [acks.end_offset.len(), acks.flushed_offset.len(), acks.log_start.len()] != [rows; 3] {
        return Err(MalformedFrame("the arrays in an Acks frame must all have the same length"));
    }
    Ok(acks.handle.iter().enumerate().map(|(row, handle)| {
        let offsets = LogOffsets {
            log_start: Offset(acks.log_start[row]),
            end: Offset(acks.end_offset[row]),
            flushed_end: Offset(acks.flushed_offset[row]),
            cleaned_to: Offset(acks.cleaned_to.get(handle).copied().unwrap_or(0)),
        };
        (*handle, offsets)
    }))
}

pub(super) fn encode_acks(rows: impl Iterator<Item = (StreamHandle, LogOffsets)>) -> FollowerMessage {
    let mut acks = proto::Acks::default();
    for (handle, ends) in rows {
        acks.handle.push(handle);
        acks.end_offset.push(ends.end.0);
        acks.flushed_offset.push(ends.flushed_end.0);
        acks.log_start.push(ends.log_start.0);
        if ends.cleaned_to > ends.log_start {
            acks.cleaned_to.insert(handle, ends.cleaned_to.0);
        }
    }
    FollowerMessage::Acks(acks)
}

/// Decodes a Watermarks frame into the leader's high watermark and log start offset for each partition in the frame.
pub(super) fn decode_watermarks(
    marks: &proto::Watermarks,
) -> Result<impl Iterator<Item = (StreamHandle, Watermarks)> + '_, MalformedFrame> {
    let rows = marks.handle.len();
    if [marks.high_watermark.len(), marks.log_start.len()] != [rows; 2] {
        return Err(MalformedFrame("the arrays in a Watermarks frame must all have the same length"));
    }
    let columns = marks.handle.iter().zip(&marks.high_watermark).zip(&marks.log_start);
    Ok(columns.map(|((handle, high), start)| {
        let saved_start = decode_saved_start(marks.saved_starts.get(handle).copied());
        let all_cleaned_to = Offset(marks.all_cleaned_to.get(handle).copied().unwrap_or(0));
        (*handle, Watermarks { high_watermark: Offset(*high), log_start: Offset(*start), saved_start, all_cleaned_to })
    }))
}

pub(super) fn encode_watermarks(rows: impl Iterator<Item = (StreamHandle, Watermarks)>) -> proto::LeaderFrame {
    let mut marks = proto::Watermarks::default();
    for (handle, row) in rows {
        if let Some(start) = encode_saved_start(row.saved_start) {
            marks.saved_starts.insert(handle, start);
        }
        if row.all_cleaned_to > Offset(0) {
            marks.all_cleaned_to.insert(handle, row.all_cleaned_to.0);
        }
        marks.handle.push(handle);
        marks.high_watermark.push(row.high_watermark.0);
        marks.log_start.push(row.log_start.0);
    }
    leader_frame(LeaderMessage::Watermarks(marks))
}

pub(super) fn encode_saved_start(start: SavedStart) -> Option<proto::SavedStart> {
    (start != SavedStart::NONE).then_some(proto::SavedStart {
        leader_epoch: start.leader_epoch.0,
        offset: start.offset.0,
        outdated_before: start.outdated_before.0,
    })
}

pub(super) fn decode_saved_start(start: Option<proto::SavedStart>) -> SavedStart {
    let Some(start) = start else { return SavedStart::NONE };
    let deletion = SavedStart::after_tiering(LeaderEpoch(start.leader_epoch), Offset(start.offset));
    deletion.outdating(MetadataIndex(start.outdated_before))
}

fn decode_offset(number: i64) -> Result<Offset, MalformedFrame> {
    if number < 0 { Err(MalformedFrame("an offset must not be negative")) } else { Ok(Offset(number)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_row_keeps_its_compacted_offset() {
        let cleaned = [Offset(0), Offset(6), Offset(0)];

        let offsets = LogOffsets::new(Offset(4), Offset(9), Offset(8));
        let rows: Vec<_> = (7..).zip(cleaned.map(|cleaned_to| LogOffsets { cleaned_to, ..offsets })).collect();
        let FollowerMessage::Acks(frame) = encode_acks(rows.iter().copied()) else {
            panic!("the frame should have acknowledgements");
        };
        assert_eq!(decode_acks(&frame).unwrap().collect::<Vec<_>>(), rows);

        let marks = Watermarks::new(Offset(9), Offset(4));
        let rows: Vec<_> = (7..).zip(cleaned.map(|all_cleaned_to| Watermarks { all_cleaned_to, ..marks })).collect();
        let Some(LeaderMessage::Watermarks(frame)) = encode_watermarks(rows.iter().copied()).frame else {
            panic!("the frame should have watermarks");
        };
        assert_eq!(decode_watermarks(&frame).unwrap().collect::<Vec<_>>(), rows);
    }

    #[test]
    fn only_the_rows_that_had_a_saved_start_have_one_after_decoding() {
        let deletion = SavedStart::after_tiering(LeaderEpoch(0), Offset(3));
        let saved = deletion.outdating(MetadataIndex(5));
        for starts in [[SavedStart::NONE; 2], [SavedStart::NONE, saved], [saved, SavedStart::NONE]] {
            let marks = starts.map(|saved_start| Watermarks { saved_start, ..Watermarks::new(Offset(9), Offset(4)) });
            let rows: Vec<(StreamHandle, Watermarks)> = (7..).zip(marks).collect();
            let Some(LeaderMessage::Watermarks(frame)) = encode_watermarks(rows.iter().copied()).frame else {
                panic!("the frame should have watermarks");
            };
            assert_eq!(decode_watermarks(&frame).unwrap().collect::<Vec<_>>(), rows);
        }
    }
}
