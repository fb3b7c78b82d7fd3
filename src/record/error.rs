//! Errors from parsing and validating record batches.

use std::fmt;

/// Maximum number of distinct schema ids in a batch that is produced to a topic with schema validation.
pub(crate) const MAX_BATCH_SCHEMA_IDS: usize = 256;

/// The reason why a batch is invalid. `record` is the 0-based index of a record in the batch.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecordError {
    #[error("the batch is truncated: expected {needed} bytes, found {available}")]
    Truncated { needed: usize, available: usize },
    #[error("the batch length {0} is smaller than a batch header")]
    Length(i32),
    #[error("message format v{0} is not supported; use v2, as all clients since Kafka 0.11 do")]
    OldFormat(u8),
    #[error("unknown message format v{0}")]
    UnknownFormat(u8),
    #[error("the batch CRC does not match: stored {stored:#010x}, computed {computed:#010x}")]
    Crc { stored: u32, computed: u32 },
    #[error("unknown compression codec {0}")]
    UnknownCodec(u8),
    #[error("the batch size of {bytes} bytes exceeds the limit of {limit} bytes (max.message.bytes)")]
    TooLarge { bytes: usize, limit: usize },
    #[error("found {0} bytes after the batch; only one batch per partition is allowed")]
    MoreThanOneBatch(usize),
    #[error("the base offset must be 0, but is {0}")]
    BaseOffset(i64),
    #[error("invalid record count {0}")]
    Count(i32),
    #[error("the last offset delta {last_offset_delta} does not match the record count {count}")]
    OffsetRange { last_offset_delta: i32, count: i32 },
    #[error("a batch ends at offset {end} but the next one starts at {next}, so the broker's log is damaged")]
    Overlap { end: i64, next: i64 },
    #[error("clients may not write control batches")]
    ControlBatch,
    #[error("invalid base sequence {0} for a batch with a producer id")]
    Sequence(i32),
    #[error("expected uncompressed records, but the batch is compressed")]
    Compressed,
    #[error("failed to decompress the records: {0}")]
    Decompression(String),
    #[error("the decompressed records exceed the limit of {limit} bytes")]
    Expansion { limit: usize },
    #[error("record {record} is malformed: {reason}")]
    Malformed { record: i32, reason: &'static str },
    #[error("record {record} has the unexpected offset delta {offset_delta}")]
    OffsetDelta { record: i32, offset_delta: i32 },
    /// One or more well-formed records that violate the topic's rules.
    #[error("{}", RejectedList(.0))]
    Rejected(Vec<RejectedRecord>),
    #[error("the batch timestamp {0} is out of range (message.timestamp.{{before,after}}.max.ms)")]
    Timestamp(i64),
    #[error("clients may not set the timestamp type to LogAppendTime")]
    AppendTime,
}

/// A record that violates the topic's rules.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{}", kafka_message(.reason, .record))]
pub struct RejectedRecord {
    pub record: i32,
    pub reason: RejectReason,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RejectReason {
    /// The record has no key, but the topic is compacted.
    NoKey,
    /// The timestamp is too far in the past or the future.
    Timestamp(i64),
    /// The topic validates the schemas of this field, and the field does not pass.
    Schema(RecordField, SchemaViolation),
}

/// A part of a record that can have a schema.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum RecordField {
    Key,
    Value,
}

impl fmt::Display for RecordField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Key => "key",
            Self::Value => "value",
        })
    }
}

/// The reason why a key or value fails schema validation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SchemaViolation {
    NoId,
    TooManyIds,
    /// No version of the field's subject has this id.
    UnknownId(i32),
    RegistryDisabled,
}

/// Returns the error message for a rejected record. It is Kafka's message if Kafka has the same rule.
fn kafka_message(reason: &RejectReason, record: &i32) -> String {
    match reason {
        RejectReason::NoKey => "Compacted topic cannot accept message without key".to_owned(),
        RejectReason::Timestamp(time) => format!(
            "Timestamp {time} of message with offset {record} is out of range; see message.timestamp.before.max.ms and \
             message.timestamp.after.max.ms"
        ),
        RejectReason::Schema(field, violation) => {
            let detail = match violation {
                SchemaViolation::NoId => "does not start with a zero byte and a 4-byte schema id".to_owned(),
                SchemaViolation::TooManyIds => format!("exceeds the limit of {MAX_BATCH_SCHEMA_IDS} ids per batch"),
                SchemaViolation::UnknownId(id) => {
                    format!("has schema id {id}, which is not a version of the topic's {field} subject")
                }
                SchemaViolation::RegistryDisabled => {
                    "cannot be validated, because the schema registry is not enabled".to_owned()
                }
            };
            format!("Schema validation failed: the {field} of record {record} {detail}")
        }
    }
}

impl RejectedRecord {
    /// Returns the error message for clients. It includes the partition name in the same cases as Apache Kafka does.
    fn client_message(&self, partition: &str) -> String {
        match self.reason {
            RejectReason::NoKey => format!("{self} in topic partition {partition}"),
            RejectReason::Timestamp(_) | RejectReason::Schema(..) => self.to_string(),
        }
    }
}

/// A formatter that prints the first rejected record and how many more records were rejected.
struct RejectedList<'a>(&'a [RejectedRecord]);

impl fmt::Display for RejectedList<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            [] => f.write_str("no records were rejected"),
            [first] => first.fmt(f),
            [first, more @ ..] => write!(f, "{first}, and {} more record(s) were rejected", more.len()),
        }
    }
}

/// The categories of record errors that a client can distinguish.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RecordErrorKind {
    /// The batch was corrupted in transit, so a retry may succeed.
    Corrupt,
    /// The batch arrived intact but is invalid.
    Invalid,
    InvalidTimestamp,
    TooLarge,
    UnsupportedFormat,
    UnsupportedCompression,
}

impl RecordError {
    pub(crate) fn kind(&self) -> RecordErrorKind {
        match self {
            Self::Truncated { .. }
            | Self::Length(_)
            | Self::UnknownFormat(_)
            | Self::Crc { .. }
            | Self::Overlap { .. } => RecordErrorKind::Corrupt,
            Self::OldFormat(_) => RecordErrorKind::UnsupportedFormat,
            Self::UnknownCodec(_) | Self::Compressed => RecordErrorKind::UnsupportedCompression,
            Self::TooLarge { .. } | Self::Expansion { .. } => RecordErrorKind::TooLarge,
            Self::Timestamp(_) | Self::AppendTime => RecordErrorKind::InvalidTimestamp,
            // As in Kafka, a single invalid timestamp determines the error code for the whole batch.
            Self::Rejected(records) => {
                match records.iter().any(|record| matches!(record.reason, RejectReason::Timestamp(_))) {
                    true => RecordErrorKind::InvalidTimestamp,
                    false => RecordErrorKind::Invalid,
                }
            }
            Self::MoreThanOneBatch(_)
            | Self::BaseOffset(_)
            | Self::Count(_)
            | Self::OffsetRange { .. }
            | Self::ControlBatch
            | Self::Sequence(_)
            | Self::Malformed { .. }
            | Self::Decompression(_)
            | Self::OffsetDelta { .. } => RecordErrorKind::Invalid,
        }
    }

    /// Returns whether any record failed schema validation.
    pub(crate) fn has_schema_violation(&self) -> bool {
        let Self::Rejected(records) = self else { return false };
        records.iter().any(|record| matches!(record.reason, RejectReason::Schema(..)))
    }

    /// Returns the index and message of the first `limit` invalid records, or nothing for an error about the batch.
    pub(crate) fn record_errors(&self, partition: &str, limit: usize) -> Vec<(i32, String)> {
        match self {
            _ if limit == 0 => Vec::new(),
            Self::Malformed { record, .. } | Self::OffsetDelta { record, .. } => vec![(*record, self.to_string())],
            Self::Rejected(records) => records
                .iter()
                .take(limit)
                .map(|rejected| (rejected.record, rejected.client_message(partition)))
                .collect(),
            _ => Vec::new(),
        }
    }
}
