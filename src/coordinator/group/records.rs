//! Encodes `__consumer_offsets` records and appends them to the coordinator log.

use bytes::Bytes;

use crate::base::ids::Offset;
use crate::base::ledger::Owner;
use crate::coordinator::log::collect_batch;
use crate::coordinator::{AppendError, CoordinatorLog, LogRecord};
use crate::kafka_wire::{DecodeError, ErrorCode, Writer};

pub use crate::kafka_wire::internal_topics::consumer_offsets::OffsetsRecord;
pub use crate::kafka_wire::internal_topics::consumer_offsets::group_metadata::{
    GroupMetadataKey, GroupMetadataValue, MemberMetadata,
};
pub use crate::kafka_wire::internal_topics::consumer_offsets::offset_commit::{OffsetCommitKey, OffsetCommitValue};

/// The delay before a failed append is retried.
pub(crate) const RETRY_BACKOFF_MS: u64 = 1_000;

/// Appends the records atomically and returns the offset of the last one.
pub fn append(log: &mut dyn CoordinatorLog, owner: &Owner, records: &[OffsetsRecord]) -> Result<Offset, AppendError> {
    log.append(owner, encode_all(records)?)
}

pub(crate) fn encode_all(records: &[OffsetsRecord]) -> Result<Vec<LogRecord>, AppendError> {
    let mut writer = Writer::for_values(2 * records.len());
    collect_batch(records.iter().map(|record| record.encode(&mut writer)))
}

/// Decodes a record for replay. Returns `None` for an unknown record type.
pub(crate) fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<OffsetsRecord>, DecodeError> {
    let mut record = OffsetsRecord::decode(Bytes::copy_from_slice(key), value.map(Bytes::copy_from_slice))?;

    // A stored part of a key would keep another copy of the group id in memory, which can be far longer than that part
    // and is charged only once.
    match &mut record {
        Some(OffsetsRecord::OffsetCommit(key, _)) => key.topic = key.topic.detached(),
        Some(OffsetsRecord::ShareGroupMemberMetadata(key, _)) => key.member_id = key.member_id.detached(),
        _ => {}
    }
    Ok(record)
}

/// Converts a failed append to the error code of an offset commit response.
pub(crate) fn commit_error(error: AppendError) -> ErrorCode {
    match error {
        AppendError::TooLarge => ErrorCode::InvalidCommitOffsetSize,
        other => other.code(),
    }
}

/// Returns whether a classic group's record must be written in the version that can store the owners of these members.
pub(crate) fn has_owners(members: &[MemberMetadata]) -> bool {
    members.iter().any(|member| !member.owner.is_empty() || !member.assignment_owner.is_empty())
}
