//! Iterates over the records of an uncompressed batch without copying them.
//!
//! Every length is checked against the remaining input, and no length causes an allocation.

use bytes::Bytes;

use super::batch::{BatchHeader, Codec};
use super::{RecordError, varint};
use crate::base::clock::WallMillis;
use crate::base::ids::Offset;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Record {
    pub offset: Offset,
    pub timestamp: WallMillis,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    pub headers: Headers,
}

/// An iterator that decodes the headers of a record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Headers {
    rest: Bytes,
    count: i32,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Header {
    pub key: Bytes,
    pub value: Option<Bytes>,
}

/// An iterator over the records of a batch. Stops after the first malformed record.
#[derive(Clone, Debug)]
pub struct RecordIter {
    header: BatchHeader,
    rest: Bytes,
    next: i32,
}

impl RecordIter {
    pub(super) fn new(header: &BatchHeader, body: &Bytes) -> Result<Self, RecordError> {
        match header.attributes.codec()? {
            Codec::None => Ok(Self::from_uncompressed(header, body)),
            _ => Err(RecordError::Compressed),
        }
    }

    /// Creates an iterator over an uncompressed or already decompressed `body`.
    pub(super) fn from_uncompressed(header: &BatchHeader, body: &Bytes) -> Self {
        Self { header: *header, rest: body.clone(), next: 0 }
    }

    fn to_record(&self, raw: &RawRecord<'_>) -> Record {
        let timestamp = if self.header.attributes.has_append_time() {
            self.header.max_timestamp
        } else {
            WallMillis(self.header.base_timestamp.0.wrapping_add(raw.timestamp_delta))
        };
        Record {
            offset: Offset(self.header.base_offset.0.wrapping_add(i64::from(raw.offset_delta))),
            timestamp,
            key: raw.key.map(|key| self.rest.slice_ref(key)),
            value: raw.value.map(|value| self.rest.slice_ref(value)),
            headers: Headers { rest: self.rest.slice_ref(raw.headers), count: raw.header_count },
        }
    }
}

impl Iterator for RecordIter {
    type Item = Result<Record, RecordError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.next >= self.header.count {
            return None;
        }
        let mut input = &self.rest[..];
        let record = match RawRecord::parse(&mut input) {
            Ok(raw) => Ok(self.to_record(&raw)),
            Err(reason) => Err(RecordError::Malformed { record: self.next, reason }),
        };
        self.next = if record.is_ok() { self.next + 1 } else { self.header.count };
        let rest = input.len();
        drop(self.rest.split_to(self.rest.len() - rest));
        Some(record)
    }
}

impl Headers {
    /// Returns the number of remaining headers, without decoding them.
    pub(crate) fn remaining(&self) -> usize {
        self.count as usize
    }

    /// Returns the encoded size of the remaining headers.
    pub(crate) fn encoded_bytes(&self) -> usize {
        self.rest.len()
    }
}

impl Iterator for Headers {
    type Item = Header;

    fn next(&mut self) -> Option<Header> {
        if self.count == 0 {
            return None;
        }
        let mut input = &self.rest[..];
        let (key, value) = take_header(&mut input).expect("the headers of a validated record should parse");
        let header = Header { key: self.rest.slice_ref(key), value: value.map(|value| self.rest.slice_ref(value)) };
        self.count -= 1;
        self.rest = self.rest.slice_ref(input);
        Some(header)
    }
}

/// A parsed record that borrows from the batch's bytes.
pub(super) struct RawRecord<'a> {
    pub timestamp_delta: i64,
    pub offset_delta: i32,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    /// The entire encoded record, including its length prefix.
    pub encoded: &'a [u8],
    pub after_timestamp: &'a [u8],
    headers: &'a [u8],
    header_count: i32,
}

impl<'a> RawRecord<'a> {
    /// Returns whether `input` has enough bytes to parse its first record or to tell that the record is malformed.
    pub(super) fn is_complete(mut input: &[u8]) -> bool {
        let available = input.len();
        match varint::take_i32(&mut input) {
            Some(length) => usize::try_from(length).map_or(true, |length| length <= input.len()),
            None => available >= varint::MAX_I32_BYTES,
        }
    }

    /// Parses the next record and advances `input`. The error describes why the record is malformed.
    pub(super) fn parse(input: &mut &'a [u8]) -> Result<Self, &'static str> {
        let start = *input;
        let length = varint::take_i32(input).ok_or("the length is truncated")?;
        let mut body = take_bytes(input, length).ok_or("the record length is out of bounds")?;
        let (_attributes, rest) = body.split_first().ok_or("the record is empty")?;
        body = rest;
        let encoded = &start[..start.len() - input.len()];
        let timestamp_delta = varint::take_i64(&mut body).ok_or("the timestamp is truncated")?;
        let after_timestamp = body;
        let offset_delta = varint::take_i32(&mut body).ok_or("the offset delta is truncated")?;
        let key = take_nullable(&mut body).ok_or("the key length is out of bounds")?;
        let value = take_nullable(&mut body).ok_or("the value length is out of bounds")?;
        let header_count = varint::take_i32(&mut body).ok_or("the header count is truncated")?;
        let headers = body;
        if header_count < 0 || header_count as usize > body.len() {
            return Err("invalid header count");
        }
        for _ in 0..header_count {
            take_header(&mut body).ok_or("a header length is out of bounds")?;
        }
        if !body.is_empty() {
            return Err("extra bytes follow the last field");
        }
        Ok(Self { timestamp_delta, offset_delta, key, value, encoded, after_timestamp, headers, header_count })
    }
}

fn take_header<'a>(input: &mut &'a [u8]) -> Option<(&'a [u8], Option<&'a [u8]>)> {
    let key_len = varint::take_i32(input)?;
    let key = take_bytes(input, key_len)?;
    Some((key, take_nullable(input)?))
}

/// Reads a length-prefixed byte string, where a length of -1 means null.
fn take_nullable<'a>(input: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    match varint::take_i32(input)? {
        -1 => Some(None),
        len => Some(Some(take_bytes(input, len)?)),
    }
}

fn take_bytes<'a>(input: &mut &'a [u8], len: i32) -> Option<&'a [u8]> {
    let (taken, rest) = input.split_at_checked(usize::try_from(len).ok()?)?;
    *input = rest;
    Some(taken)
}
