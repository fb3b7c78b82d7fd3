//! Encodes `__consumer_offsets` records and appends them to the coordinator log.

use crate::base::ids::Offset;
use crate::base::ledger::Owner;
use crate::coordinator::log::collect_batch;
use crate::coordinator::{AppendError, CoordinatorLog, LogRecord};
use crate::kafka_wire::{ErrorCode, Writer};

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
