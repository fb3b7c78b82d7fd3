//! Writes the Kafka protocol's primitive types into frames.
//!
//! Small values are copied into one buffer. Large values, in practice records, are spliced instead: the frame stores
//! their positions and returns them as separate segments for a single vectored write.
//!
//! ```text
//! buffer    length header fields | fields | fields
//! spliced                        ^ 64 KiB ^ 1 MiB
//! ```
//!
//! Writing never fails half-way. If a value cannot be encoded, `Writer::finish` rejects the whole frame. The same
//! holds for a message that grows too large, and the remaining array elements are then skipped.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};

use super::error::ErrorCode;
use super::frame::Frame;
use super::limits::{MAX_KAFKA_MESSAGE_BYTES, MAX_KAFKA_STRING_BYTES};
use super::tagged::{KnownTags, TaggedFields};
use super::text::Text;
use super::{Records, Uuid};

/// Values of at least this size are sent from their own buffer. Smaller values are cheaper to copy into the frame.
const MIN_SPLICE_BYTES: usize = 4 * 1024;

/// The initial buffer capacity, which is enough for most frames. The memory is reused after the frames are sent.
const TYPICAL_FRAME_BYTES: usize = 512;

/// The size of the largest frame whose buffer the writer reuses. A connection keeps its writer while it is idle, and no
/// limit counts that memory.
const MAX_REUSED_BYTES: usize = 128 * 1024;

/// The initial buffer capacity for encoding a record key or value, which is usually enough.
const TYPICAL_VALUE_BYTES: usize = 128;

const LENGTH_BYTES: usize = 4;

/// An encoder for a sequence of frames. Each connection keeps one to reuse its buffer.
#[derive(Default)]
pub struct Writer {
    buffer: BytesMut,
    /// Records to send without copying, each with its insertion position in `buffer`, in ascending order.
    splices: Vec<(usize, Records)>,
    spliced_bytes: usize,
    /// The total size of the record batches in the frame, including those that are not copied into `buffer`.
    record_bytes: usize,
    flexible: bool,
    /// Whether a flexible version also refuses a string that no broker accepts in a request.
    limits_strings: bool,
    /// The nesting depth of tagged fields. Inside them, all data is copied into `buffer` so its size can be measured.
    tag_depth: u32,
    message: (&'static str, i16),
    failure: Option<EncodeFailure>,
    /// The number of times that each error code occurs in the frame.
    errors: BTreeMap<ErrorCode, u64>,
    /// The least value to write for a `throttle_time_ms` field.
    min_throttle_time_ms: i32,
}

/// Defines the write methods for fixed-width numbers.
macro_rules! fixed {
    ($($name:ident($type:ty);)*) => {
        $(
            #[inline]
            pub fn $name(&mut self, value: $type) {
                self.put(value.to_be_bytes());
            }
        )*
    };
}

impl Writer {
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a writer for a client. A broker closes the connection if a request has a string that is too long, and
    /// the client would mistake that for a temporary failure. So this writer refuses such a request.
    pub fn for_client() -> Self {
        Self { limits_strings: true, ..Self::default() }
    }

    /// Creates a writer with capacity for `count` record values, so that they share one allocation.
    pub fn for_values(count: usize) -> Self {
        Self { buffer: BytesMut::with_capacity(count * TYPICAL_VALUE_BYTES), ..Self::default() }
    }

    /// Starts a frame, discarding any unfinished one.
    pub(super) fn begin(&mut self) {
        self.begin_with(TYPICAL_FRAME_BYTES);
    }

    /// Starts a record key or value.
    pub(super) fn begin_value(&mut self) {
        self.begin_with(TYPICAL_VALUE_BYTES);
    }

    fn begin_with(&mut self, bytes: usize) {
        self.reset();
        self.buffer.reserve(bytes);
        self.put([0; LENGTH_BYTES]);
    }

    /// Appends a fixed-size array. This compiles to one store instruction, whereas `BufMut` would call `memmove`.
    #[inline]
    fn put<const WIDTH: usize>(&mut self, bytes: [u8; WIDTH]) {
        self.buffer.extend_from_slice(&bytes);
    }

    /// Sets the message name and version to report in errors, and whether to use the flexible encoding.
    pub(super) fn set_message(&mut self, name: &'static str, version: i16, flexible: bool) {
        self.message = (name, version);
        self.flexible = flexible;
    }

    /// Fills in the length prefix and returns the frame, or the first encoding error.
    pub(super) fn finish(&mut self) -> Result<Frame, EncodeError> {
        let bytes = self.buffer.len() - LENGTH_BYTES + self.spliced_bytes;
        let length = i32::try_from(bytes);
        let failure = self.failure.take().or_else(|| length.is_err().then_some(EncodeFailure::FrameTooLong { bytes }));
        if let Some(failure) = failure {
            let (message, version) = self.message;
            self.reset();
            return Err(EncodeError { message, version, failure });
        }
        self.buffer[..LENGTH_BYTES].copy_from_slice(&length.unwrap_or_default().to_be_bytes());
        self.spliced_bytes = 0;
        let is_reused = self.buffer.len() <= MAX_REUSED_BYTES;
        let buffer = if is_reused { self.buffer.split() } else { std::mem::take(&mut self.buffer) };
        Ok(Frame::new(buffer.freeze(), std::mem::take(&mut self.splices)))
    }

    fn reset(&mut self) {
        self.buffer.clear();
        self.splices.clear();
        self.spliced_bytes = 0;
        self.record_bytes = 0;
        self.failure = None;
        self.errors.clear();
    }

    fixed! {
        int8(i8);
        int16(i16);
        uint16(u16);
        int32(i32);
        int64(i64);
        float64(f64);
    }

    #[inline]
    pub fn boolean(&mut self, value: bool) {
        self.put([value.into()]);
    }

    #[inline]
    pub fn uuid(&mut self, value: Uuid) {
        self.put(value.0);
    }

    #[inline]
    pub fn error(&mut self, value: ErrorCode) {
        self.int16(value.number());
        if value.is_error() {
            *self.errors.entry(value).or_default() += 1;
        }
    }

    /// Makes the following responses report at least this throttle time, so that handlers need not know about quotas.
    pub(crate) fn set_throttle_time(&mut self, ms: i32) {
        self.min_throttle_time_ms = ms;
    }

    /// Writes a `throttle_time_ms` field.
    #[inline]
    pub fn throttle_time(&mut self, ms: i32) {
        self.int32(if self.min_throttle_time_ms > 0 { ms.max(self.min_throttle_time_ms) } else { ms });
    }

    /// Takes the error code counts of the last frame, for metrics.
    pub fn take_errors(&mut self) -> BTreeMap<ErrorCode, u64> {
        std::mem::take(&mut self.errors)
    }

    #[inline]
    pub fn text(&mut self, text: &Text) {
        self.nullable_text(Some(text));
    }

    #[inline]
    pub fn nullable_text(&mut self, text: Option<&Text>) {
        let bytes = text.map_or(&[][..], Text::as_bytes);
        if self.limits_strings && bytes.len() > MAX_KAFKA_STRING_BYTES {
            self.failure.get_or_insert(EncodeFailure::TextTooLong { bytes: bytes.len() });
        } else if self.flexible {
            self.compact_length(text.map(|text| text.as_bytes().len()));
        } else if text.is_none() {
            self.int16(-1);
        } else if let Ok(length) = i16::try_from(bytes.len()) {
            self.int16(length);
        } else {
            self.failure.get_or_insert(EncodeFailure::TextTooLong { bytes: bytes.len() });
        }
        self.buffer.put_slice(bytes);
    }

    #[inline]
    pub fn bytes(&mut self, bytes: &Bytes) {
        self.nullable_bytes(Some(bytes));
    }

    #[inline]
    pub fn nullable_bytes(&mut self, bytes: Option<&Bytes>) {
        self.wide_length(bytes.map(Bytes::len));
        if let Some(bytes) = bytes {
            self.splice_or_copy(bytes);
        }
    }

    #[inline]
    pub fn records(&mut self, records: &Records) {
        self.nullable_records(Some(records));
    }

    #[inline]
    pub fn nullable_records(&mut self, records: Option<&Records>) {
        self.wide_length(records.map(Records::len));
        self.record_bytes += records.map_or(0, Records::len);
        match records {
            Some(Records::Memory(bytes)) => self.splice_or_copy(bytes),
            Some(stored) => self.splice(stored.clone()),
            None => {}
        }
    }

    #[inline]
    pub fn array<T>(&mut self, elements: &[T], write: impl FnMut(&mut Self, &T)) {
        self.nullable_array(Some(elements), write);
    }

    #[inline]
    pub fn nullable_array<T>(&mut self, elements: Option<&[T]>, mut write: impl FnMut(&mut Self, &T)) {
        self.wide_length(elements.map(<[T]>::len));
        for element in elements.unwrap_or_default() {
            write(self, element);
            if self.buffer.len() + self.spliced_bytes - self.record_bytes > MAX_KAFKA_MESSAGE_BYTES {
                self.failure.get_or_insert(EncodeFailure::MessageTooLarge);
                return;
            }
        }
    }

    /// Writes a nullable struct, which starts with a presence byte.
    #[inline]
    pub fn nullable_structure<T>(&mut self, structure: Option<&T>, write: impl FnOnce(&mut Self, &T)) {
        self.write_nullable_struct(-1, structure, write);
    }

    /// Like [`Self::nullable_structure`], but for a tagged field, where Kafka encodes null as 0 instead of -1.
    #[inline]
    pub fn nullable_tagged_structure<T>(&mut self, structure: Option<&T>, write: impl FnOnce(&mut Self, &T)) {
        self.write_nullable_struct(0, structure, write);
    }

    #[inline]
    fn write_nullable_struct<T>(&mut self, null: i8, structure: Option<&T>, write: impl FnOnce(&mut Self, &T)) {
        match structure {
            None => self.int8(null),
            Some(structure) => {
                self.int8(1);
                write(self, structure);
            }
        }
    }

    /// Writes the tagged fields of a struct whose schema defines none.
    #[inline]
    pub fn tagged_fields(&mut self, unknown: &TaggedFields) {
        self.known_and_tagged_fields(KnownTags::default(), unknown, |_, _| {});
    }

    /// Writes known and unknown tagged fields in tag order. `write` must write the known field with the given tag.
    #[inline]
    pub fn known_and_tagged_fields(
        &mut self,
        known: KnownTags,
        unknown: &TaggedFields,
        write: impl FnMut(&mut Self, u32),
    ) {
        if !self.flexible {
            return;
        }
        if known.count() == 0 && unknown.is_empty() {
            return self.put([0]);
        }
        self.write_tagged_fields(known, unknown, write);
    }

    fn write_tagged_fields(&mut self, known: KnownTags, unknown: &TaggedFields, mut write: impl FnMut(&mut Self, u32)) {
        // A tag that was unknown in the decoded version may be known in the version being encoded.
        let mut unknown = unknown.iter().filter(|field| !known.contains(field.tag)).peekable();
        let count = known.count() + length_u32(unknown.clone().count());
        self.unsigned_varint(count);
        for tag in known.iter() {
            while let Some(before) = unknown.next_if(|field| field.tag < tag) {
                self.tagged_field(before.tag, |w| w.buffer.put_slice(&before.bytes));
            }
            self.tagged_field(tag, |w| write(w, tag));
        }
        for after in unknown {
            self.tagged_field(after.tag, |w| w.buffer.put_slice(&after.bytes));
        }
    }

    fn tagged_field(&mut self, tag: u32, write: impl FnOnce(&mut Self)) {
        self.unsigned_varint(tag);
        let size_pos = self.buffer.len();
        self.put([0]);
        self.tag_depth += 1;
        write(self);
        self.tag_depth -= 1;

        let size = self.buffer.len() - size_pos - 1;
        let (prefix, width) = unsigned_varint(length_u32(size));
        let extra = width - 1;
        self.buffer.put_bytes(0, extra);
        self.buffer.copy_within(size_pos + 1..size_pos + 1 + size, size_pos + width);
        self.buffer[size_pos..size_pos + width].copy_from_slice(&prefix[..width]);
    }

    /// Records an encoding error: `field` does not exist in this version, but it is set and is not ignorable.
    #[cold]
    pub fn refuse(&mut self, field: &'static str) {
        self.failure.get_or_insert(EncodeFailure::NoSuchField { field });
    }

    pub(super) fn splice_or_copy(&mut self, bytes: &Bytes) {
        if bytes.len() >= MIN_SPLICE_BYTES && self.tag_depth == 0 {
            self.splice(bytes.clone().into());
        } else {
            self.buffer.put_slice(bytes);
        }
    }

    fn splice(&mut self, records: Records) {
        assert!(self.tag_depth == 0, "tagged fields cannot contain records");
        self.spliced_bytes += records.len();
        self.splices.push((self.buffer.len(), records));
    }

    #[inline]
    fn wide_length(&mut self, length: Option<usize>) {
        if self.flexible {
            self.compact_length(length);
        } else {
            self.int32(length.map_or(-1, |length| length_u32(length) as i32));
        }
    }

    #[inline]
    fn compact_length(&mut self, length: Option<usize>) {
        self.unsigned_varint(length.map_or(0, |length| length_u32(length) + 1));
    }

    #[inline]
    fn unsigned_varint(&mut self, value: u32) {
        if value < 0x80 {
            return self.put([value as u8]);
        }
        let (bytes, width) = unsigned_varint(value);
        self.buffer.put_slice(&bytes[..width]);
    }
}

/// Clamps a length to 31 bits. This is safe because a longer value makes the frame too large, which is an error.
fn length_u32(length: usize) -> u32 {
    u32::try_from(length).map_or(i32::MAX as u32, |length| length.min(i32::MAX as u32))
}

/// Encodes a varint with seven bits per byte, lowest first. Returns the bytes and the number used.
fn unsigned_varint(mut value: u32) -> ([u8; 5], usize) {
    let mut bytes = [0; 5];
    let mut width = 0;
    loop {
        bytes[width] = (value & 0x7f) as u8;
        value >>= 7;
        width += 1;
        if value == 0 {
            return (bytes, width);
        }
        bytes[width - 1] |= 0x80;
    }
}

/// An error for a message that cannot be encoded in the requested version, or is too large.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message} v{version}: {failure}")]
pub struct EncodeError {
    message: &'static str,
    version: i16,
    failure: EncodeFailure,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum EncodeFailure {
    #[error("{field} is set but does not exist in this version, and omitting it would change the request")]
    NoSuchField { field: &'static str },
    #[error("a string of {bytes} bytes exceeds this API version's limit of 32767")]
    TextTooLong { bytes: usize },
    #[error("a frame of {bytes} bytes exceeds the limit of 2147483647")]
    FrameTooLong { bytes: usize },
    #[error("the message exceeds the limit of {MAX_KAFKA_MESSAGE_BYTES} bytes")]
    MessageTooLarge,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kafka_wire::messages::api_versions::ApiVersionsResponse;
    use crate::kafka_wire::messages::describe_groups::{DescribeGroupsResponse, DescribedGroup};
    use crate::kafka_wire::messages::fetch::{FetchRequest, FetchResponse, FetchableTopicResponse, PartitionData};
    use crate::kafka_wire::tagged::TaggedField;
    use crate::kafka_wire::{ApiKey, Frame, Message, RequestHeader};

    fn header(api: ApiKey, version: i16) -> RequestHeader {
        let tagged_fields = TaggedFields::default();
        RequestHeader { api, version, correlation_id: 7, client_id: None, tagged_fields }
    }

    #[test]
    fn the_buffer_of_a_large_frame_is_freed_with_the_frame() {
        let mut w = Writer::new();
        for (bytes, is_kept) in [(100, true), (MAX_REUSED_BYTES, false)] {
            w.begin();
            w.buffer.put_bytes(0, bytes);
            let body = w.finish().unwrap().into_body();
            assert_eq!(body.is_unique(), !is_kept, "a frame of {bytes} bytes");
        }
    }

    #[test]
    fn large_records_are_spliced_and_the_length_counts_them() {
        let partitions = [3, 10_000, 4, 20_000].map(|size| Bytes::from(vec![size as u8; size]));
        let data = |records: &Bytes| PartitionData { records: Some(records.clone().into()), ..Default::default() };
        let topic = FetchableTopicResponse { partitions: partitions.iter().map(data).collect(), ..Default::default() };
        let response = FetchResponse { responses: vec![topic], ..Default::default() };

        let mut w = Writer::new();
        let frame = Frame::response(&mut w, &header(ApiKey::Fetch, 18), &response).unwrap();
        let segments: Vec<Bytes> = frame.segments().map(|segment| segment.bytes().clone()).collect();
        assert_eq!(segments.len(), 5);
        assert_eq!((segments[1].as_ptr(), segments[3].as_ptr()), (partitions[1].as_ptr(), partitions[3].as_ptr()));
        assert_eq!(segments[0][..4], (frame.size() as i32 - 4).to_be_bytes());
        assert_eq!(segments.iter().map(Bytes::len).sum::<usize>(), frame.size());

        let body = frame.body().slice(5..); // skip the correlation id and the empty tagged fields
        assert_eq!(FetchResponse::decode(18, body), Ok(response));
    }

    #[test]
    fn tagged_fields_are_written_in_order_with_minimal_sizes() {
        let mut response = ApiVersionsResponse { finalized_features_epoch: 5, ..Default::default() };
        let field = |tag, size| TaggedField { tag, bytes: Bytes::from(vec![b'x'; size]) };
        response.tagged_fields = vec![field(0, 1), field(2, 300), field(9, 0)].into();

        let mut w = Writer::new();
        let body = Frame::response(&mut w, &header(ApiKey::ApiVersions, 3), &response).unwrap().body();
        let tail = &body[4 + 2 + 1 + 4..]; // correlation id, error, no APIs, throttle time
        assert_eq!(tail[..4], [4, 0, 1, b'x']);
        assert_eq!(tail[4..14], [1, 8, 0, 0, 0, 0, 0, 0, 0, 5]);
        assert_eq!(tail[14..18], [2, 0xac, 0x02, b'x']);
        assert_eq!(tail[tail.len() - 2..], [9, 0]);
    }

    #[test]
    fn unencodable_value_fails_the_frame_and_resets_the_writer() {
        let mut w = Writer::new();
        let mut request = FetchRequest { replica_id: 3, ..Default::default() };
        let error = Frame::request(&mut w, &header(ApiKey::Fetch, 18), &request).unwrap_err();
        assert_eq!(
            error.to_string(),
            "FetchRequest v18: FetchRequest.replica_id is set but does not exist in this version, and omitting it \
             would change the request"
        );

        let group = DescribedGroup { group_id: "g".repeat(40_000).into(), ..Default::default() };
        let response = DescribeGroupsResponse { groups: vec![group], ..Default::default() };
        let error = Frame::response(&mut w, &header(ApiKey::DescribeGroups, 2), &response).unwrap_err();
        assert!(error.to_string().contains("a string of 40000 bytes exceeds this API version's limit"), "{error}");
        assert!(Frame::response(&mut w, &header(ApiKey::DescribeGroups, 5), &response).is_ok());

        request.replica_id = -1;
        let frame = Frame::request(&mut w, &header(ApiKey::Fetch, 18), &request).unwrap();
        assert_eq!(frame.size(), frame.segments().next().unwrap().len());
    }

    #[test]
    fn encoding_stops_at_the_size_limit_unless_the_bytes_are_records() {
        let quarter = Bytes::from(vec![0; MAX_KAFKA_MESSAGE_BYTES / 4]);
        let (mut w, mut written) = (Writer::new(), 0);
        w.begin();
        w.array(&[(); 100], |w, ()| {
            written += 1;
            w.bytes(&quarter);
        });
        assert_eq!((w.finish().unwrap_err().failure, written), (EncodeFailure::MessageTooLarge, 4));

        w.begin();
        w.array(&[(); 10], |w, ()| w.records(&quarter.clone().into()));
        assert!(w.finish().is_ok());
    }
}
