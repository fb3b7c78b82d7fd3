//! A record batch: the parsed header together with the original bytes.
//!
//! A [`Batch`] always has magic 2 and exactly the length given in its header. Parsing does not verify the CRC; the
//! `check` module does. Records are never copied: the leader encodes a new header and reuses the record bytes.

use bytes::{Buf, BufMut, Bytes};

use super::RecordError;
use super::compression::{Compression, compress, decompress, decompress_in_chunks};
use super::records::RecordIter;
use crate::base::clock::WallMillis;
use crate::base::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId};

/// The size of a batch header in bytes.
pub const HEADER_LEN: usize = 61;

/// The placeholder value for a record without a timestamp.
pub const NO_TIMESTAMP: WallMillis = WallMillis(-1);

/// The base sequence of batches without sequence numbers: batches from non-idempotent producers, transaction markers,
/// and transactional offset commits.
pub(crate) const NO_SEQUENCE: i32 = -1;

/// The combined size of a batch's first two fields, base offset and length. The batch length excludes these bytes.
const PREFIX_LEN: usize = 12;
const MAGIC_POSITION: usize = 16;
const CRC_DATA_START: usize = 21;
const MAGIC: u8 = 2;

/// The parsed header of a record batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BatchHeader {
    pub base_offset: Offset,
    /// The length field as encoded, which excludes the first 12 bytes of the batch.
    pub length: i32,
    pub leader_epoch: LeaderEpoch,
    pub crc: u32,
    pub attributes: Attributes,
    pub last_offset_delta: i32,
    pub base_timestamp: WallMillis,
    pub max_timestamp: WallMillis,
    /// The producer id, or -1 if the producer is neither idempotent nor transactional.
    pub producer_id: ProducerId,
    pub producer_epoch: ProducerEpoch,
    pub base_sequence: i32,
    pub count: i32,
}

impl BatchHeader {
    /// Parses the header at the start of `bytes`. Checks only the magic byte and the minimum batch length.
    pub fn parse(bytes: &[u8]) -> Result<Self, RecordError> {
        match bytes.get(MAGIC_POSITION).copied() {
            Some(MAGIC) | None => {}
            Some(old @ (0 | 1)) => return Err(RecordError::OldFormat(old)),
            Some(unknown) => return Err(RecordError::UnknownFormat(unknown)),
        }
        let Some(mut head) = bytes.get(..HEADER_LEN) else {
            return Err(RecordError::Truncated { needed: HEADER_LEN, available: bytes.len() });
        };
        let base_offset = Offset(head.get_i64());
        let length = head.get_i32();
        let leader_epoch = LeaderEpoch(head.get_i32());
        head.advance(1);
        let header = Self {
            base_offset,
            length,
            leader_epoch,
            crc: head.get_u32(),
            attributes: Attributes(head.get_i16()),
            last_offset_delta: head.get_i32(),
            base_timestamp: WallMillis(head.get_i64()),
            max_timestamp: WallMillis(head.get_i64()),
            producer_id: ProducerId(head.get_i64()),
            producer_epoch: ProducerEpoch(head.get_i16()),
            base_sequence: head.get_i32(),
            count: head.get_i32(),
        };
        if length < (HEADER_LEN - PREFIX_LEN) as i32 {
            return Err(RecordError::Length(length));
        }
        Ok(header)
    }

    pub fn encode(&self) -> Bytes {
        // Every append encodes a header. Writes to an array are inlined, whereas a `BytesMut` takes a call for each.
        let mut bytes = [0_u8; HEADER_LEN];
        let mut head = &mut bytes[..];
        head.put_i64(self.base_offset.0);
        head.put_i32(self.length);
        head.put_i32(self.leader_epoch.0);
        head.put_u8(MAGIC);
        head.put_u32(self.crc);
        head.put_i16(self.attributes.0);
        head.put_i32(self.last_offset_delta);
        head.put_i64(self.base_timestamp.0);
        head.put_i64(self.max_timestamp.0);
        head.put_i64(self.producer_id.0);
        head.put_i16(self.producer_epoch.0);
        head.put_i32(self.base_sequence);
        head.put_i32(self.count);
        Bytes::copy_from_slice(&bytes)
    }

    /// Returns the size of the batch in bytes, including the header.
    pub fn size(&self) -> usize {
        PREFIX_LEN + self.length as usize
    }

    /// Returns the offset of the last record. Saturates, because a header read from disk may be corrupt.
    pub fn last_offset(&self) -> Offset {
        Offset(self.base_offset.0.saturating_add(i64::from(self.last_offset_delta)))
    }

    /// Returns the first offset after the batch.
    pub fn next_offset(&self) -> Offset {
        Offset(self.last_offset().0.saturating_add(1))
    }

    /// Returns the time after which tombstones may be removed. Compaction stores this time as the base timestamp.
    pub(crate) fn delete_horizon(&self) -> Option<WallMillis> {
        self.attributes.has_delete_horizon().then_some(self.base_timestamp)
    }

    pub fn has_producer(&self) -> bool {
        self.producer_id.0 >= 0
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Attributes(pub i16);

impl Attributes {
    const CODEC: i16 = 0b111;
    const APPEND_TIME: i16 = 1 << 3;
    const TRANSACTIONAL: i16 = 1 << 4;
    const CONTROL: i16 = 1 << 5;
    const DELETE_HORIZON: i16 = 1 << 6;

    pub fn codec(self) -> Result<Codec, RecordError> {
        match self.0 & Self::CODEC {
            0 => Ok(Codec::None),
            1 => Ok(Codec::Gzip),
            2 => Ok(Codec::Snappy),
            3 => Ok(Codec::Lz4),
            4 => Ok(Codec::Zstd),
            unknown => Err(RecordError::UnknownCodec(unknown as u8)),
        }
    }

    /// Returns whether the timestamp type is `LogAppendTime` rather than `CreateTime`.
    pub(crate) fn has_append_time(self) -> bool {
        self.0 & Self::APPEND_TIME != 0
    }

    pub fn is_transactional(self) -> bool {
        self.0 & Self::TRANSACTIONAL != 0
    }

    pub fn is_control(self) -> bool {
        self.0 & Self::CONTROL != 0
    }

    fn has_delete_horizon(self) -> bool {
        self.0 & Self::DELETE_HORIZON != 0
    }

    pub(super) fn with_delete_horizon(self) -> Self {
        Self(self.0 | Self::DELETE_HORIZON)
    }

    pub(super) fn without_delete_horizon(self) -> Self {
        Self(self.0 & !Self::DELETE_HORIZON)
    }

    pub(super) fn with_codec(self, codec: Codec) -> Self {
        let number = match codec {
            Codec::None => 0,
            Codec::Gzip => 1,
            Codec::Snappy => 2,
            Codec::Lz4 => 3,
            Codec::Zstd => 4,
        };
        Self(self.0 & !Self::CODEC | number)
    }

    pub(super) fn with_append_time(self) -> Self {
        Self(self.0 | Self::APPEND_TIME)
    }

    pub(super) fn with_transactional(self) -> Self {
        Self(self.0 | Self::TRANSACTIONAL)
    }

    pub(super) fn with_control(self) -> Self {
        Self(self.0 | Self::CONTROL)
    }
}

/// The compression codec of a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Codec {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Batch {
    header: BatchHeader,
    head: Bytes,
    body: Bytes,
}

impl Batch {
    /// Splits the first batch off the front of `bytes`, without copying.
    pub fn split_from(bytes: &mut Bytes) -> Result<Self, RecordError> {
        let header = BatchHeader::parse(bytes)?;
        if bytes.len() < header.size() {
            return Err(RecordError::Truncated { needed: header.size(), available: bytes.len() });
        }
        let mut head = bytes.split_to(header.size());
        let body = head.split_off(HEADER_LEN);
        Ok(Self { header, head, body })
    }

    /// Builds a batch from a header and encoded records, and computes its length and CRC.
    pub(super) fn from_parts(header: BatchHeader, body: Bytes) -> Self {
        let length =
            i32::try_from(body.len() + HEADER_LEN - PREFIX_LEN).expect("a built batch should be smaller than 2 GiB");
        let mut batch = Self { header: BatchHeader { length, ..header }, head: Bytes::new(), body };
        batch.update_crc();
        batch
    }

    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    pub fn size(&self) -> usize {
        self.head.len() + self.body.len()
    }

    /// Returns the encoded header and the encoded records.
    pub fn parts(&self) -> [&Bytes; 2] {
        [&self.head, &self.body]
    }

    /// Returns an iterator over the records. Fails if the batch is compressed.
    pub fn records(&self) -> Result<RecordIter, RecordError> {
        RecordIter::new(&self.header, &self.body)
    }

    /// Returns an iterator over the records, decompressing them if needed. Fails if they expand beyond `max_bytes`.
    pub fn decode_records(&self, max_bytes: usize) -> Result<RecordIter, RecordError> {
        Ok(RecordIter::from_uncompressed(&self.header, &self.decompress_body(max_bytes)?))
    }

    /// Returns the encoded records, decompressing them if needed.
    pub(super) fn decompress_body(&self, max_bytes: usize) -> Result<Bytes, RecordError> {
        match self.header.attributes.codec()? {
            Codec::None => Ok(self.body.clone()),
            codec => decompress(codec, &self.body, max_bytes).map(Bytes::from),
        }
    }

    /// Decompresses the records in chunks, if needed. See `decompress_in_chunks`.
    pub(super) fn decompress_chunks(
        &self,
        max_bytes: usize,
        on_chunk: &mut dyn FnMut(&mut Vec<u8>) -> Result<(), RecordError>,
    ) -> Result<Bytes, RecordError> {
        match self.header.attributes.codec()? {
            Codec::None => Ok(self.body.clone()),
            codec => decompress_in_chunks(codec, &self.body, max_bytes, on_chunk).map(Bytes::from),
        }
    }

    /// Returns a batch with the same records and the given compression.
    pub fn recompress(&self, compression: Compression, max_bytes: usize) -> Result<Self, RecordError> {
        Ok(Self::from_uncompressed(self.header, self.decompress_body(max_bytes)?, compression))
    }

    /// Builds a batch from a header and uncompressed records, and compresses the records.
    pub(super) fn from_uncompressed(header: BatchHeader, body: Bytes, compression: Compression) -> Self {
        let attributes = header.attributes.with_codec(compression.codec);
        let body = match compression.codec {
            Codec::None => body,
            _ => Bytes::from(compress(compression, &body)),
        };
        Self::from_parts(BatchHeader { attributes, ..header }, body)
    }

    pub fn verify(&self) -> Result<(), RecordError> {
        let computed = self.checksum();
        if computed != self.header.crc {
            return Err(RecordError::Crc { stored: self.header.crc, computed });
        }
        Ok(())
    }

    /// Sets the base offset and leader epoch. The CRC covers neither field.
    pub fn assign(&mut self, base_offset: Offset, leader_epoch: LeaderEpoch) {
        self.header.base_offset = base_offset;
        self.header.leader_epoch = leader_epoch;
        self.head = self.header.encode();
    }

    /// Sets the timestamp of all records to `now`, for topics with `message.timestamp.type=LogAppendTime`.
    pub(crate) fn set_append_time(&mut self, now: WallMillis) {
        self.header.attributes = self.header.attributes.with_append_time();
        self.header.max_timestamp = now;
        self.update_crc();
    }

    /// Sets the base sequence, so that an idempotent producer can resend the records without the broker treating them
    /// as duplicates. Pass `NO_SEQUENCE` to remove the sequence numbers.
    pub(crate) fn set_base_sequence(&mut self, base_sequence: i32) {
        self.header.base_sequence = base_sequence;
        self.update_crc();
    }

    /// Overwrites the maximum timestamp in the header. The time index and retention rely on this value being correct.
    pub(crate) fn set_max_timestamp(&mut self, max_timestamp: WallMillis) {
        self.header.max_timestamp = max_timestamp;
        self.update_crc();
    }

    fn update_crc(&mut self) {
        self.head = self.header.encode();
        self.header.crc = self.checksum();
        self.head = self.header.encode();
    }

    fn checksum(&self) -> u32 {
        let head = self.head.get(CRC_DATA_START..).expect("the header is complete");
        crc32c::crc32c_append(crc32c::crc32c(head), &self.body)
    }
}

#[cfg(test)]
mod tests;
