//! Validates the batches that a leader receives from clients or that a follower receives from its leader.
//!
//! Consumers can decode every accepted batch, unless the topic disables the validation of compressed batches. CPU time
//! and memory are bounded by the input size and the decompression limit. Decompression and compression that do not fit
//! the caller's [`InlineBudget`] are returned as a [`DeferredBatch`] for the caller to run on a worker thread.
//!
//! Producer sequence numbers and epochs are checked by the replica. Schema ids are only collected here, and the Produce
//! handler looks them up in the schema registry.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::batch::{Batch, BatchHeader, Codec, NO_TIMESTAMP};
use super::compression::{Compression, compression_cost, setup_cost};
use super::error::{MAX_BATCH_SCHEMA_IDS, RecordError, RejectReason, RejectedRecord, SchemaViolation};
use super::records::RawRecord;
use crate::base::clock::WallMillis;
use crate::base::ids::Offset;

pub use super::error::RecordField;

/// The maximum decompressed size of a batch. Far larger than any client's batches, but small enough to hold in memory.
pub const MAX_EXPANDED_BYTES: usize = 128 << 20;

/// The maximum decompressed size of a stored batch. It is higher than for produced batches, because compaction can grow
/// a batch: rewriting the timestamp delta can turn a 7-byte record into a 16-byte record.
pub const MAX_STORED_EXPANDED_BYTES: usize = MAX_EXPANDED_BYTES / 7 * 16 + 16;

/// The size limits, before and after decompression, for validating a batch on the calling thread (up to about 100 µs).
/// Larger batches go to a worker thread if they need to be decompressed or compressed.
const MAX_INLINE_BYTES: usize = 32 << 10;
const MAX_INLINE_EXPANDED_BYTES: usize = 128 << 10;

/// The size of an [`InlineBudget`]. It takes about a millisecond. The decompressed size counts as well as the input, so
/// it fits about a dozen batches of 16 KiB that expand fourfold. Workers validate the rest of a larger request.
pub const INLINE_BUDGET_BYTES: usize = 1 << 20;

/// The maximum number of rejected records to report per batch. It matches librdkafka's limit on records per batch.
const MAX_REJECTED_RECORDS: usize = 10_000;

/// The topic settings that produced batches are validated against.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BatchRules {
    /// The maximum size of a batch (`max.message.bytes`).
    pub max_bytes: usize,
    /// Whether every record needs a key, as in a compacted topic.
    pub keys_required: bool,
    pub timestamps: TimestampType,
    /// The topic's `compression.type`, or `None` to keep the producer's codec.
    pub compression: Option<Compression>,
    /// Whether to validate the records in compressed batches (`compression.validation.enable`).
    pub check_compressed: bool,
    /// The fields that must be null or start with a schema id.
    pub schema_fields: &'static [RecordField],
    pub now: WallMillis,
}

/// The distinct schema ids in a batch, each with the index of the first record that has it.
pub type SchemaIds = BTreeMap<(RecordField, i32), i32>;

impl BatchRules {
    /// Returns whether the records must be decoded. Uncompressed records always are. Compressed records are decoded
    /// only if the topic validates or recompresses them, requires keys or schema ids, or limits the age of timestamps.
    fn needs_decoding(&self, codec: Codec) -> bool {
        let age = matches!(self.timestamps, TimestampType::Create { before_max_ms, .. } if before_max_ms < i64::MAX);
        let has_record_rules = self.keys_required || age || !self.schema_fields.is_empty();
        codec == Codec::None || self.check_compressed || self.recompress(codec).is_some() || has_record_rules
    }

    /// Returns the compression to convert a batch to, or `None` if the topic accepts the batch's `codec`.
    fn recompress(&self, codec: Codec) -> Option<Compression> {
        self.compression.filter(|wanted| wanted.codec != codec)
    }

    /// Returns the reason why the topic rejects a record, if any.
    fn reject_reason(&self, record: &RawRecord<'_>, timestamp: WallMillis) -> Option<RejectReason> {
        if self.keys_required && record.key.is_none() {
            return Some(RejectReason::NoKey);
        }
        self.is_out_of_range(timestamp).then_some(RejectReason::Timestamp(timestamp.0))
    }

    /// Returns whether a timestamp is too far in the past or the future.
    fn is_out_of_range(&self, timestamp: WallMillis) -> bool {
        let TimestampType::Create { before_max_ms, after_max_ms } = self.timestamps else { return false };
        let ahead = timestamp.0.saturating_sub(self.now.0);
        let behind = self.now.0.saturating_sub(timestamp.0);
        timestamp != NO_TIMESTAMP && (ahead > after_max_ms || behind > before_max_ms)
    }
}

/// The `message.timestamp.type` setting and its limits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimestampType {
    /// Records keep the producer's timestamps, within the `message.timestamp.{before,after}.max.ms` limits.
    Create { before_max_ms: i64, after_max_ms: i64 },
    /// Records get the broker's time at the moment they are appended.
    Append,
}

/// The result of validation on the calling thread: the batch is valid, or a worker thread must finish validating it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Validation {
    Done(Batch, SchemaIds),
    Deferred(DeferredBatch),
}

/// A batch whose records still need validation or recompression. This is slow, so it runs on a worker thread.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DeferredBatch {
    batch: Batch,
    rules: BatchRules,
}

/// The codec work that a series of batches may cause on the calling thread, measured in decompressed bytes.
///
/// A limit for each batch is not enough, because one request can list many thousands of batches. The last batch may
/// exceed the budget, because its cost is only known afterwards.
#[derive(Default, Debug)]
pub struct InlineBudget {
    spent: usize,
}

impl InlineBudget {
    pub fn spent(&self) -> usize {
        self.spent
    }

    /// Validates the records of a compressed batch, or returns `None` if that is left to a worker thread.
    fn validate(&mut self, batch: &Batch, codec: Codec, rules: &BatchRules) -> Result<Option<Summary>, RecordError> {
        if self.spent >= INLINE_BUDGET_BYTES || batch.size() > MAX_INLINE_BYTES {
            return Ok(None);
        }
        let result = validate_records(batch, rules, MAX_INLINE_EXPANDED_BYTES);

        // A failed attempt counts in full, because the decoder may have worked beyond the point of failure. The input
        // counts too, because it can consist of blocks that produce no output.
        let expanded = result.as_ref().map_or(MAX_INLINE_EXPANDED_BYTES, |summary| summary.expanded_bytes);
        let [_, body] = batch.parts();
        self.spent += setup_cost(codec, body) + body.len() + expanded;

        match result {
            Err(RecordError::Expansion { .. }) => Ok(None),
            other => other.map(Some),
        }
    }

    /// Charges for converting a batch from `codec` to `wanted`, or returns `false` if that is left to a worker thread.
    fn try_charge_compression(&mut self, batch: &Batch, codec: Codec, wanted: Compression) -> bool {
        // Nothing reserves memory for an inline result. An uncompressed batch grows by at most an eighth and the
        // codec's framing, but a compressed one could grow a thousandfold. A high level is slow even for a small batch.
        if codec != Codec::None || wanted.has_high_level() || batch.size() > MAX_INLINE_BYTES {
            return false;
        }

        // The records are validated first. This cost is known in advance, so it never has to exceed the budget.
        let cost = batch.size() + compression_cost(wanted.codec, batch.size());
        if self.spent + cost > INLINE_BUDGET_BYTES {
            return false;
        }
        self.spent += cost;
        true
    }
}

impl Validation {
    pub fn header(&self) -> &BatchHeader {
        match self {
            Self::Done(batch, _) | Self::Deferred(DeferredBatch { batch, .. }) => batch.header(),
        }
    }
}

impl DeferredBatch {
    /// Returns the size of the batch as the client sent it.
    pub fn size(&self) -> usize {
        self.batch.size()
    }

    /// Returns the compression that the batch will be converted to, if any.
    pub fn recompression(&self) -> Option<Compression> {
        self.rules.recompress(self.batch.header().attributes.codec().ok()?)
    }

    /// Validates the records, and recompresses them if the topic requires it.
    pub fn validate(self) -> Result<(Batch, SchemaIds), RecordError> {
        let (batch, summary) = match self.recompression() {
            Some(compression) => validate_and_recompress(&self.batch, &self.rules, compression)?,
            None => {
                let summary = validate_records(&self.batch, &self.rules, MAX_EXPANDED_BYTES)?;
                (self.batch, summary)
            }
        };
        Ok((apply_timestamps(batch, summary.max_timestamp, &self.rules)?, summary.schema_ids))
    }
}

/// Validates the batch that a client produced to a partition. `records` must contain exactly one batch.
///
/// If the rules do not require decompressing the batch, the timestamps in its header are trusted.
pub fn from_client(
    mut records: Bytes,
    rules: &BatchRules,
    budget: &mut InlineBudget,
) -> Result<Validation, RecordError> {
    let batch = Batch::split_from(&mut records)?;
    if !records.is_empty() {
        return Err(RecordError::MoreThanOneBatch(records.len()));
    }
    check_size(&batch, rules)?;
    batch.verify()?;
    check_header(batch.header())?;
    let codec = batch.header().attributes.codec()?;

    // A false record count could use up a segment's offsets with a few bytes, and so force a roll for every batch.
    let is_count_plausible = batch.header().count as usize <= batch.size();
    let summary = if is_count_plausible && !rules.needs_decoding(codec) {
        Some(Summary { max_timestamp: batch.header().max_timestamp, schema_ids: SchemaIds::new(), expanded_bytes: 0 })
    } else if let Some(wanted) = rules.recompress(codec) {
        if budget.try_charge_compression(&batch, codec, wanted) {
            let (batch, summary) = validate_and_recompress(&batch, rules, wanted)?;
            return Ok(Validation::Done(apply_timestamps(batch, summary.max_timestamp, rules)?, summary.schema_ids));
        }
        None
    } else if codec == Codec::None {
        Some(validate_records(&batch, rules, MAX_EXPANDED_BYTES)?)
    } else {
        budget.validate(&batch, codec, rules)?
    };
    let Some(summary) = summary else { return Ok(Validation::Deferred(DeferredBatch { batch, rules: *rules })) };
    Ok(Validation::Done(apply_timestamps(batch, summary.max_timestamp, rules)?, summary.schema_ids))
}

/// The information that validation collects about the records of a valid batch.
struct Summary {
    max_timestamp: WallMillis,
    schema_ids: SchemaIds,
    /// The size of the records that were decoded, after decompression.
    expanded_bytes: usize,
}

/// Validates the records. Fails if they are compressed and expand beyond `max_bytes`.
fn validate_records(batch: &Batch, rules: &BatchRules, max_bytes: usize) -> Result<Summary, RecordError> {
    let mut validator = RecordValidator::new(*batch.header(), rules);
    let rest = batch.decompress_chunks(max_bytes, &mut |buffer| {
        buffer.drain(..validator.consume(buffer)?);
        Ok(())
    })?;
    validator.finish(&rest)
}

fn validate_and_recompress(
    batch: &Batch,
    rules: &BatchRules,
    compression: Compression,
) -> Result<(Batch, Summary), RecordError> {
    let body = batch.decompress_body(MAX_EXPANDED_BYTES)?;
    let summary = RecordValidator::new(*batch.header(), rules).finish(&body)?;
    let recompressed = Batch::from_uncompressed(*batch.header(), body, compression);
    check_size(&recompressed, rules)?; // recompression may have made the batch larger
    Ok((recompressed, summary))
}

/// Applies the topic's timestamp rules to the batch.
fn apply_timestamps(mut batch: Batch, max_timestamp: WallMillis, rules: &BatchRules) -> Result<Batch, RecordError> {
    match rules.timestamps {
        TimestampType::Append => batch.set_append_time(rules.now),
        TimestampType::Create { .. } => {
            if batch.header().attributes.has_append_time() {
                return Err(RecordError::AppendTime);
            }
            if rules.is_out_of_range(max_timestamp) {
                return Err(RecordError::Timestamp(max_timestamp.0));
            }
            if max_timestamp != batch.header().max_timestamp {
                batch.set_max_timestamp(max_timestamp);
            }
        }
    }
    Ok(batch)
}

/// Parses the batches that a follower received and verifies their CRCs. The leader already validated the records.
pub fn from_leader(mut records: Bytes) -> Result<Vec<Batch>, RecordError> {
    let mut batches = Vec::new();
    while !records.is_empty() {
        let batch = Batch::split_from(&mut records)?;
        batch.verify()?;
        if batch.header().last_offset_delta < 0 {
            let BatchHeader { last_offset_delta, count, .. } = *batch.header();
            return Err(RecordError::OffsetRange { last_offset_delta, count });
        }
        batches.push(batch);
    }
    Ok(batches)
}

fn check_size(batch: &Batch, rules: &BatchRules) -> Result<(), RecordError> {
    if batch.size() > rules.max_bytes {
        return Err(RecordError::TooLarge { bytes: batch.size(), limit: rules.max_bytes });
    }
    Ok(())
}

fn check_header(header: &BatchHeader) -> Result<(), RecordError> {
    if header.base_offset != Offset(0) {
        return Err(RecordError::BaseOffset(header.base_offset.0));
    }
    if header.count <= 0 {
        return Err(RecordError::Count(header.count));
    }
    if header.last_offset_delta != header.count - 1 {
        return Err(RecordError::OffsetRange { last_offset_delta: header.last_offset_delta, count: header.count });
    }
    if header.attributes.is_control() {
        return Err(RecordError::ControlBatch);
    }
    if header.has_producer() && header.base_sequence < 0 {
        return Err(RecordError::Sequence(header.base_sequence));
    }
    Ok(())
}

/// A single-pass validator for the records of a batch, which may arrive in chunks.
struct RecordValidator<'a> {
    header: BatchHeader,
    rules: &'a BatchRules,
    next: i32,
    consumed_bytes: usize,
    max_timestamp: WallMillis,
    rejected: Vec<RejectedRecord>,
    schema_ids: SchemaIds,
}

impl<'a> RecordValidator<'a> {
    fn new(header: BatchHeader, rules: &'a BatchRules) -> Self {
        Self {
            header,
            rules,
            next: 0,
            consumed_bytes: 0,
            max_timestamp: NO_TIMESTAMP,
            rejected: Vec::new(),
            schema_ids: SchemaIds::new(),
        }
    }

    /// Validates the complete records at the start of `chunk`. Returns the number of bytes consumed.
    fn consume(&mut self, chunk: &[u8]) -> Result<usize, RecordError> {
        let mut rest = chunk;
        while self.next < self.header.count && RawRecord::is_complete(rest) {
            self.validate_next(&mut rest)?;
        }
        if self.next == self.header.count {
            self.expect_end(rest)?;
        }
        let consumed = chunk.len() - rest.len();
        self.consumed_bytes += consumed;
        Ok(consumed)
    }

    /// Validates the remaining records.
    fn finish(mut self, mut rest: &[u8]) -> Result<Summary, RecordError> {
        let expanded_bytes = self.consumed_bytes + rest.len();
        // If the header overstates the record count, the input soon runs out, as every record takes at least a byte.
        while self.next < self.header.count {
            self.validate_next(&mut rest)?;
        }
        self.expect_end(rest)?;
        if !self.rejected.is_empty() {
            return Err(RecordError::Rejected(self.rejected));
        }
        Ok(Summary { max_timestamp: self.max_timestamp, schema_ids: self.schema_ids, expanded_bytes })
    }

    fn validate_next(&mut self, rest: &mut &[u8]) -> Result<(), RecordError> {
        let record = self.next;
        let raw = RawRecord::parse(rest).map_err(|reason| RecordError::Malformed { record, reason })?;
        if raw.offset_delta != record {
            return Err(RecordError::OffsetDelta { record, offset_delta: raw.offset_delta });
        }
        let timestamp = WallMillis(self.header.base_timestamp.0.wrapping_add(raw.timestamp_delta));
        // Collect all rejected records, because clients report an error for each record.
        if let Some(reason) = self.rules.reject_reason(&raw, timestamp).or_else(|| self.collect_schema_ids(&raw))
            && self.rejected.len() < MAX_REJECTED_RECORDS
        {
            self.rejected.push(RejectedRecord { record, reason });
        }
        self.max_timestamp = self.max_timestamp.max(timestamp);
        self.next += 1;
        Ok(())
    }

    /// Collects the schema ids of the next record. Returns the reason to reject the record, if any.
    fn collect_schema_ids(&mut self, record: &RawRecord<'_>) -> Option<RejectReason> {
        for &field in self.rules.schema_fields {
            let Some(data) = (if field == RecordField::Key { record.key } else { record.value }) else { continue };
            let Some((id, _)) = split_schema_id(data) else {
                return Some(RejectReason::Schema(field, SchemaViolation::NoId));
            };
            if self.schema_ids.len() == MAX_BATCH_SCHEMA_IDS && !self.schema_ids.contains_key(&(field, id)) {
                return Some(RejectReason::Schema(field, SchemaViolation::TooManyIds));
            }
            self.schema_ids.entry((field, id)).or_insert(self.next);
        }
        None
    }

    fn expect_end(&self, rest: &[u8]) -> Result<(), RecordError> {
        let reason = "extra bytes follow the last record";
        if rest.is_empty() { Ok(()) } else { Err(RecordError::Malformed { record: self.header.count, reason }) }
    }
}

/// The first byte of a key or value that starts with a schema id.
pub(crate) const SCHEMA_ID_MAGIC: u8 = 0;

/// Splits a key or value in Confluent's wire format into its schema id and its payload.
pub fn split_schema_id(data: &[u8]) -> Option<(i32, &[u8])> {
    let (id, payload) = data.strip_prefix(&[SCHEMA_ID_MAGIC])?.split_first_chunk()?;
    Some((i32::from_be_bytes(*id), payload))
}

#[cfg(test)]
mod tests;
