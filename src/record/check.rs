//! Judges batches where they enter: from clients at the leader, from leaders at the follower.
//!
//! Invariants: what is accepted here no consumer stumbles over later, unless its topic has compressed batches pass
//! unopened; work and memory are bounded by the bytes that were sent and by what they may expand to; what takes long is
//! left to the caller's workers ([`Unopened`]).
//!
//! Absent on purpose: sequences and epochs of producers (the replica knows them).

use bytes::Bytes;

use super::batch::{Batch, BatchHeader, Codec, NO_TIMESTAMP};
use super::compression::Compression;
use super::error::{RecordError, Rejected, Rejection};
use super::records::RawRecord;
use crate::base::clock::WallMillis;
use crate::base::ids::Offset;

/// What compressed records may expand to: far more than any client packs into a batch, and little enough to hold.
pub const EXPANDED_BYTES_MAX: usize = 128 << 20;

/// The same of a batch in a log. Compaction may lengthen the timestamps in it, the smallest record from 7 bytes to 16.
pub const STORED_EXPANDED_BYTES_MAX: usize = EXPANDED_BYTES_MAX / 7 * 16 + 16;

/// What is opened at once, by its size as it was sent and by what it expands to: some 100 µs of work, a few times what
/// it costs to have a worker do it.
const AT_ONCE_BYTES_MAX: usize = 32 << 10;
const AT_ONCE_EXPANDED_BYTES_MAX: usize = 128 << 10;

/// How many records of a batch are named when their topic does not take them: as many as librdkafka packs into one.
const REJECTED_MAX: usize = 10_000;

/// What a topic asks of the batches that clients send.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rules {
    /// `max.message.bytes`
    pub bytes_max: usize,
    /// A compacted topic needs the key of every record.
    pub keys_required: bool,
    pub timestamps: Timestamps,
    /// `compression.type`, unless it is `producer`.
    pub compression: Option<Compression>,
    /// `compression.validation.enable`
    pub validates_compressed: bool,
    pub now: WallMillis,
}

impl Rules {
    /// Whether records must be looked at: compressed ones only to be checked or packed otherwise, for their keys, or
    /// for their oldest time.
    fn open(&self, codec: Codec) -> bool {
        let old = matches!(self.timestamps, Timestamps::Create { before_max_ms, .. } if before_max_ms < i64::MAX);
        codec == Codec::None || self.validates_compressed || self.repack(codec).is_some() || self.keys_required || old
    }

    /// How a batch of this codec is to be packed anew, if it is.
    fn repack(&self, codec: Codec) -> Option<Compression> {
        self.compression.filter(|wanted| wanted.codec != codec)
    }

    /// What this topic has against a record.
    fn rejection(&self, record: &RawRecord<'_>, timestamp: WallMillis) -> Option<Rejection> {
        if self.keys_required && record.key.is_none() {
            return Some(Rejection::NoKey);
        }
        self.is_far(timestamp).then_some(Rejection::Timestamp(timestamp.0))
    }

    /// Whether a timestamp is further from now than is allowed.
    fn is_far(&self, timestamp: WallMillis) -> bool {
        let Timestamps::Create { before_max_ms, after_max_ms } = self.timestamps else { return false };
        let ahead = timestamp.0.saturating_sub(self.now.0);
        let behind = self.now.0.saturating_sub(timestamp.0);
        timestamp != NO_TIMESTAMP && (ahead > after_max_ms || behind > before_max_ms)
    }
}

/// `message.timestamp.type`, and what goes with it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Timestamps {
    /// The producer's, within `message.timestamp.before.max.ms` and `message.timestamp.after.max.ms` of now.
    Create { before_max_ms: i64, after_max_ms: i64 },
    /// The time of the append.
    Append,
}

/// A client's batch, checked as far as that takes no time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Checked {
    Batch(Batch),
    Unopened(Unopened),
}

/// A batch whose records are still to be checked, or compressed anew. That takes long, so it is for a worker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Unopened {
    batch: Batch,
    rules: Rules,
}

impl Checked {
    pub fn header(&self) -> &BatchHeader {
        match self {
            Self::Batch(batch) | Self::Unopened(Unopened { batch, .. }) => batch.header(),
        }
    }
}

impl Unopened {
    pub fn open(mut self) -> Result<Batch, RecordError> {
        let max_timestamp = open(&mut self.batch, &self.rules, EXPANDED_BYTES_MAX)?;
        with_timestamps(self.batch, max_timestamp, &self.rules)
    }
}

/// The one batch that a client sent for a partition.
///
/// Where no rule asks for a compressed batch to be opened, its timestamps are believed as its header tells them.
pub fn from_client(mut records: Bytes, rules: &Rules) -> Result<Checked, RecordError> {
    let mut batch = Batch::split_from(&mut records)?;
    if !records.is_empty() {
        return Err(RecordError::MoreThanOneBatch(records.len()));
    }
    check_size(&batch, rules)?;
    batch.verify()?;
    check_header(batch.header())?;
    let codec = batch.header().attributes.codec()?;
    let is_packed = codec != Codec::None || rules.repack(codec).is_some();
    let opened = if !rules.open(codec) {
        Ok(batch.header().max_timestamp)
    } else if is_packed && batch.size() > AT_ONCE_BYTES_MAX {
        Err(RecordError::Expands { most: AT_ONCE_EXPANDED_BYTES_MAX }) // as good as certain
    } else {
        open(&mut batch, rules, AT_ONCE_EXPANDED_BYTES_MAX)
    };
    match opened {
        Ok(max_timestamp) => with_timestamps(batch, max_timestamp, rules).map(Checked::Batch),
        Err(RecordError::Expands { .. }) => Ok(Checked::Unopened(Unopened { batch, rules: *rules })),
        Err(error) => Err(error),
    }
}

/// Checks the records, and compresses them anew if the topic wants it. Returns their largest timestamp.
fn open(batch: &mut Batch, rules: &Rules, most: usize) -> Result<WallMillis, RecordError> {
    let mut walk = Walk::new(*batch.header(), rules);
    let Some(compression) = rules.repack(batch.header().attributes.codec()?) else {
        let rest = batch.opened_in_pieces(most, &mut |window| {
            window.drain(..walk.whole_records(window)?);
            Ok(())
        })?;
        return walk.end(&rest);
    };
    let body = batch.opened_body(most)?;
    let max_timestamp = walk.end(&body)?;
    let repacked = Batch::packed(*batch.header(), body, compression);
    check_size(&repacked, rules)?; // it may have grown
    *batch = repacked;
    Ok(max_timestamp)
}

/// The batch with timestamps as the topic wants them.
fn with_timestamps(mut batch: Batch, max_timestamp: WallMillis, rules: &Rules) -> Result<Batch, RecordError> {
    match rules.timestamps {
        Timestamps::Append => batch.stamp(rules.now),
        Timestamps::Create { .. } => {
            if batch.header().attributes.has_append_time() {
                return Err(RecordError::AppendTime);
            }
            if rules.is_far(max_timestamp) {
                return Err(RecordError::Timestamp(max_timestamp.0));
            }
            if max_timestamp != batch.header().max_timestamp {
                batch.correct_max_timestamp(max_timestamp);
            }
        }
    }
    Ok(batch)
}

/// The whole batches that a leader sent, offsets and epochs assigned. Their records were judged when they came to it.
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

fn check_size(batch: &Batch, rules: &Rules) -> Result<(), RecordError> {
    if batch.size() > rules.bytes_max {
        return Err(RecordError::TooLarge { bytes: batch.size(), most: rules.bytes_max });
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

/// Walks the records of a batch once, which may come in pieces.
struct Walk<'a> {
    header: BatchHeader,
    rules: &'a Rules,
    next: i32,
    max_timestamp: WallMillis,
    rejected: Vec<Rejected>,
}

impl<'a> Walk<'a> {
    fn new(header: BatchHeader, rules: &'a Rules) -> Self {
        Self { header, rules, next: 0, max_timestamp: NO_TIMESTAMP, rejected: Vec::new() }
    }

    /// Checks the records at the front of a piece that end in it. Returns how many bytes they have.
    fn whole_records(&mut self, piece: &[u8]) -> Result<usize, RecordError> {
        let mut rest = piece;
        while self.next < self.header.count && RawRecord::is_whole(rest) {
            self.take(&mut rest)?;
        }
        if self.next == self.header.count {
            self.nothing_follows(rest)?;
        }
        Ok(piece.len() - rest.len())
    }

    /// Checks the last records. Returns the largest timestamp among all.
    fn end(mut self, mut rest: &[u8]) -> Result<WallMillis, RecordError> {
        // Ends early on a count that is too large: a record takes at least one byte.
        while self.next < self.header.count {
            self.take(&mut rest)?;
        }
        self.nothing_follows(rest)?;
        if self.rejected.is_empty() { Ok(self.max_timestamp) } else { Err(RecordError::Rejected(self.rejected)) }
    }

    fn take(&mut self, rest: &mut &[u8]) -> Result<(), RecordError> {
        let record = self.next;
        let raw = RawRecord::take(rest).map_err(|what| RecordError::Malformed { record, what })?;
        if raw.offset_delta != record {
            return Err(RecordError::OffsetDelta { record, offset_delta: raw.offset_delta });
        }
        let timestamp = WallMillis(self.header.base_timestamp.0.wrapping_add(raw.timestamp_delta));
        // A client tells its user for every record whether that one was wrong, so all of them are looked for.
        if let Some(why) = self.rules.rejection(&raw, timestamp)
            && self.rejected.len() < REJECTED_MAX
        {
            self.rejected.push(Rejected { record, why });
        }
        self.max_timestamp = self.max_timestamp.max(timestamp);
        self.next += 1;
        Ok(())
    }

    fn nothing_follows(&self, rest: &[u8]) -> Result<(), RecordError> {
        let what = "bytes follow the last record";
        if rest.is_empty() { Ok(()) } else { Err(RecordError::Malformed { record: self.header.count, what }) }
    }
}

#[cfg(test)]
mod tests;
