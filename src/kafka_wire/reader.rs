//! Reads the Kafka protocol's primitive types from a frame, without copying and without trusting any length.
//!
//! No input causes a panic. A declared length alone causes only a small, bounded allocation; any more memory is backed
//! by actual input. The returned [`Bytes`] and [`Text`] values share the frame's memory.
//!
//! A request also has a budget for its array elements, because handlers spend far more memory on an element than it
//! takes on the wire. Each element costs a fixed amount plus the length of the strings in its enclosing elements,
//! because handlers copy, hash or compare a topic's name once for each of its partitions.
//!
//! Every method takes the name of the field that it reads, which is only used in errors.

use std::fmt;

use bytes::Bytes;

use super::error::ErrorCode;
use super::limits::MAX_KAFKA_STRING_BYTES;
use super::tagged::{TaggedField, TaggedFields};
use super::text::Text;
use super::{Records, Uuid};

/// Estimated bytes of memory needed to handle one array element of a request. The encoded element may be as small as
/// one byte.
const KAFKA_REQUEST_ENTRY_BYTES: usize = 256;

/// Limit on the estimated memory of a request's arrays (see `kafka_wire/reader.rs`): about 250,000 topics and
/// partitions.
const MAX_DECODED_REQUEST_BYTES: usize = 64 * 1024 * 1024;

/// Limit on the memory of a response's arrays. A mirror's source is not trusted, and an element can take dozens of
/// times its encoded size. This allows the metadata of more than a million partitions.
const MAX_DECODED_RESPONSE_BYTES: usize = 256 * 1024 * 1024;

/// The most memory reserved for an array before its elements are decoded. Without this limit, a false element count
/// could cause a large allocation at every level of nesting.
const MAX_RESERVED_BYTES: usize = 64 * 1024;

/// A cursor over the body of a message.
pub struct Reader {
    bytes: Bytes,
    pos: usize,
    /// The position where reading stops: the end of the input, or of the current tagged field.
    end: usize,
    flexible: bool,
    max_string_bytes: usize,
    /// How many more bytes of memory may be spent on decoded array elements and tagged fields.
    budget_bytes: usize,
    /// Whether an element costs only its own size, because no handler will work on it.
    is_response: bool,
    /// The total size of the strings in the enclosing array elements, or `None` outside arrays. Each nested element,
    /// such as a partition within a topic, deducts this size from `budget_bytes` in addition to its own cost.
    enclosing_bytes: Option<usize>,
}

/// Defines the read methods for fixed-width types.
macro_rules! fixed {
    ($($name:ident -> $type:ty = $from:expr;)*) => {
        $(
            #[inline]
            pub fn $name(&mut self, field: &'static str) -> Result<$type, DecodeError> {
                self.take(field).map($from)
            }
        )*
    };
}

/// Defines the nullable and non-nullable read methods for length-prefixed types.
macro_rules! sized {
    ($($name:ident, $nullable:ident -> $type:ty = $read:ident;)*) => {
        $(
            #[inline]
            pub fn $name(&mut self, field: &'static str) -> Result<$type, DecodeError> {
                match self.$read(field)? {
                    Some(value) => Ok(value.into()),
                    None => Err(self.fault(field, Fault::Null)),
                }
            }

            #[inline]
            pub fn $nullable(&mut self, field: &'static str) -> Result<Option<$type>, DecodeError> {
                Ok(self.$read(field)?.map(Into::into))
            }
        )*
    };
}

impl Reader {
    /// Creates a reader. If `flexible` is set, it expects compact lengths and tagged fields.
    pub fn new(bytes: Bytes, flexible: bool) -> Self {
        Self {
            pos: 0,
            end: bytes.len(),
            bytes,
            flexible,
            max_string_bytes: usize::MAX,
            budget_bytes: usize::MAX,
            is_response: false,
            enclosing_bytes: None,
        }
    }

    /// Creates a reader for requests, which limits the length of strings and the memory used for decoding.
    pub fn for_request(bytes: Bytes, flexible: bool) -> Self {
        Self {
            max_string_bytes: MAX_KAFKA_STRING_BYTES,
            budget_bytes: MAX_DECODED_REQUEST_BYTES,
            ..Self::new(bytes, flexible)
        }
    }

    /// Creates a reader for responses, which limits the memory used for decoding.
    pub(super) fn for_response(bytes: Bytes, flexible: bool) -> Self {
        Self { budget_bytes: MAX_DECODED_RESPONSE_BYTES, is_response: true, ..Self::new(bytes, flexible) }
    }

    /// Limits the memory for array elements to `budget_bytes`.
    pub(super) fn with_budget(self, budget_bytes: usize) -> Self {
        Self { budget_bytes, ..self }
    }

    pub(super) fn remaining_budget(&self) -> usize {
        self.budget_bytes
    }

    /// Returns how much of the budget of [`Self::for_request`] has been spent.
    pub(super) fn request_cost(&self) -> usize {
        MAX_DECODED_REQUEST_BYTES.saturating_sub(self.budget_bytes)
    }

    /// Returns the unread bytes.
    pub fn rest(self) -> Bytes {
        self.bytes.slice(self.pos..)
    }

    fixed! {
        boolean -> bool = |[byte]: [u8; 1]| byte != 0;
        int8 -> i8 = i8::from_be_bytes;
        int16 -> i16 = i16::from_be_bytes;
        uint16 -> u16 = u16::from_be_bytes;
        int32 -> i32 = i32::from_be_bytes;
        int64 -> i64 = i64::from_be_bytes;
        float64 -> f64 = f64::from_be_bytes;
        uuid -> Uuid = Uuid;
        error -> ErrorCode = |bytes| ErrorCode::from_number(i16::from_be_bytes(bytes));
    }

    sized! {
        text, nullable_text -> Text = read_text;
        bytes, nullable_bytes -> Bytes = read_bytes;
        records, nullable_records -> Records = read_bytes;
    }

    /// Reads an array whose elements take at least `min_bytes` each. Fails early if the count cannot fit in the input.
    #[inline]
    pub fn array<T>(
        &mut self,
        field: &'static str,
        min_bytes: usize,
        element: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        match self.nullable_array(field, min_bytes, element)? {
            Some(elements) => Ok(elements),
            None => Err(self.fault(field, Fault::Null)),
        }
    }

    #[inline]
    pub fn nullable_array<T>(
        &mut self,
        field: &'static str,
        min_bytes: usize,
        mut element: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<Vec<T>>, DecodeError> {
        let Some(count) = self.wide_length(field)? else { return Ok(None) };
        if count > self.remaining() / min_bytes.max(1) {
            return Err(self.fault(field, Fault::Count { declared: count, left: self.remaining() }));
        }
        self.charge(field, count, size_of::<T>())?;
        let enclosing_bytes = self.enclosing_bytes;
        let mut elements = Vec::with_capacity(count.min(MAX_RESERVED_BYTES / size_of::<T>().max(1)));
        for index in 0..count {
            self.enclosing_bytes = enclosing_bytes.or(Some(0));
            let read = element(self);
            elements.push(read.map_err(|error| error.push(PathStep::Element(index)).push(PathStep::Field(field)))?);
        }
        self.enclosing_bytes = enclosing_bytes;
        Ok(Some(elements))
    }

    /// Reads only the number of elements that an array declares. It is 0 for null.
    pub(crate) fn array_length(&mut self, field: &'static str) -> Result<usize, DecodeError> {
        Ok(self.wide_length(field)?.unwrap_or(0))
    }

    /// Deducts the memory cost of `count` array elements of `size` bytes from `budget_bytes`.
    #[inline]
    fn charge(&mut self, field: &'static str, count: usize, size: usize) -> Result<(), DecodeError> {
        let in_request = KAFKA_REQUEST_ENTRY_BYTES + self.enclosing_bytes.unwrap_or(0);
        let bytes = count.saturating_mul(if self.is_response { size } else { in_request });
        let left = self.budget_bytes.checked_sub(bytes);
        self.budget_bytes = left.ok_or_else(|| self.fault(field, Fault::TooManyEntries))?;
        Ok(())
    }

    #[inline]
    pub fn structure<T>(
        &mut self,
        field: &'static str,
        read: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<T, DecodeError> {
        read(self).map_err(|error| error.push(PathStep::Field(field)))
    }

    /// Reads a nullable struct, which starts with a presence byte.
    #[inline]
    pub fn nullable_structure<T>(
        &mut self,
        field: &'static str,
        read: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        self.read_nullable_struct(-1, field, read)
    }

    /// Like [`Self::nullable_structure`], but for a tagged field, where Kafka encodes null as 0 instead of -1.
    #[inline]
    pub fn nullable_tagged_structure<T>(
        &mut self,
        field: &'static str,
        read: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        self.read_nullable_struct(0, field, read)
    }

    #[inline]
    fn read_nullable_struct<T>(
        &mut self,
        null: i8,
        field: &'static str,
        read: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        match self.int8(field)? {
            1 => self.structure(field, read).map(Some),
            byte if byte == null => Ok(None),
            byte => Err(self.fault(field, Fault::Presence { byte, null })),
        }
    }

    /// Reads the tagged fields that end a struct in flexible versions, and returns the unknown fields undecoded.
    /// `known` is called for each tag, and must either decode the field or return false.
    #[inline]
    pub fn tagged_fields(
        &mut self,
        mut known: impl FnMut(&mut Self, u32) -> Result<bool, DecodeError>,
    ) -> Result<TaggedFields, DecodeError> {
        if !self.flexible {
            return Ok(TaggedFields::default());
        }
        match self.unsigned_varint("tagged_fields")? {
            0 => Ok(TaggedFields::default()),
            count => self.read_tagged_fields(count, &mut known),
        }
    }

    /// Few structs on the wire have tagged fields, so this function is compiled once instead of once for each struct.
    fn read_tagged_fields(
        &mut self,
        count: u32,
        known: &mut dyn FnMut(&mut Self, u32) -> Result<bool, DecodeError>,
    ) -> Result<TaggedFields, DecodeError> {
        const FIELD: &str = "tagged_fields";
        let mut unknown = Vec::new();
        let mut previous = None;
        for _ in 0..count {
            let tag = self.unsigned_varint(FIELD)?;
            if previous.is_some_and(|previous| tag <= previous) {
                return Err(self.fault(FIELD, Fault::TagOrder(tag))); // KIP-482 requires ascending tags
            }
            previous = Some(tag);

            let size = self.unsigned_varint(FIELD)? as usize;
            if size > self.remaining() {
                return Err(self.fault(FIELD, Fault::Length { declared: size, left: self.remaining() }));
            }
            let outer_end = std::mem::replace(&mut self.end, self.pos + size);
            if !known(self, tag)? {
                self.charge(FIELD, 1, size_of::<TaggedField>())?;
                unknown.push(TaggedField { tag, bytes: self.slice(size) });
            }
            if self.pos != self.end {
                return Err(self.fault(FIELD, Fault::TagSize { tag, left: self.remaining() }));
            }
            self.end = outer_end;
        }
        Ok(unknown.into())
    }

    fn remaining(&self) -> usize {
        self.end - self.pos
    }

    #[inline]
    fn take<const N: usize>(&mut self, field: &'static str) -> Result<[u8; N], DecodeError> {
        match self.bytes.get(self.pos..self.end).and_then(<[u8]>::first_chunk) {
            Some(chunk) => {
                self.pos += N;
                Ok(*chunk)
            }
            None => Err(self.fault(field, Fault::Length { declared: N, left: self.remaining() })),
        }
    }

    /// Returns the next `size` bytes. The caller must have checked that they are available.
    fn slice(&mut self, size: usize) -> Bytes {
        let slice = self.bytes.slice(self.pos..self.pos + size);
        self.pos += size;
        slice
    }

    #[inline]
    fn read_text(&mut self, field: &'static str) -> Result<Option<Text>, DecodeError> {
        let length = if self.flexible { self.compact_length(field)? } else { self.short_length(field)? };
        match self.read_slice(field, length)?.map(Text::try_from) {
            None => Ok(None),
            Some(Ok(text)) if text.as_bytes().len() > self.max_string_bytes => {
                Err(self.fault(field, Fault::StringTooLong(text.as_bytes().len())))
            }
            Some(Ok(text)) => {
                self.enclosing_bytes = self.enclosing_bytes.map(|bytes| bytes + text.as_bytes().len());
                Ok(Some(text))
            }
            Some(Err(_)) => Err(self.fault(field, Fault::NotUtf8)),
        }
    }

    #[inline]
    fn read_bytes(&mut self, field: &'static str) -> Result<Option<Bytes>, DecodeError> {
        let length = self.wide_length(field)?;
        self.read_slice(field, length)
    }

    #[inline]
    fn read_slice(&mut self, field: &'static str, length: Option<usize>) -> Result<Option<Bytes>, DecodeError> {
        match length {
            None => Ok(None),
            Some(length) if length <= self.remaining() => Ok(Some(self.slice(length))),
            Some(declared) => Err(self.fault(field, Fault::Length { declared, left: self.remaining() })),
        }
    }

    /// Reads the int16 length of a string in a non-flexible version.
    fn short_length(&mut self, field: &'static str) -> Result<Option<usize>, DecodeError> {
        let length = self.int16(field)?;
        self.length(field, length.into())
    }

    /// Reads the length of an array or a bytes or records field: compact in flexible versions, otherwise int32.
    #[inline]
    fn wide_length(&mut self, field: &'static str) -> Result<Option<usize>, DecodeError> {
        if self.flexible {
            return self.compact_length(field);
        }
        let length = self.int32(field)?;
        self.length(field, length)
    }

    #[inline]
    fn compact_length(&mut self, field: &'static str) -> Result<Option<usize>, DecodeError> {
        Ok((self.unsigned_varint(field)? as usize).checked_sub(1))
    }

    #[inline]
    fn length(&self, field: &'static str, length: i32) -> Result<Option<usize>, DecodeError> {
        match usize::try_from(length) {
            Ok(length) => Ok(Some(length)),
            Err(_) if length == -1 => Ok(None),
            Err(_) => Err(self.fault(field, Fault::Negative(length))),
        }
    }

    #[inline]
    fn unsigned_varint(&mut self, field: &'static str) -> Result<u32, DecodeError> {
        let [first] = self.take(field)?;
        if first < 0x80 { Ok(first.into()) } else { self.long_varint(field, first) }
    }

    fn long_varint(&mut self, field: &'static str, first: u8) -> Result<u32, DecodeError> {
        let mut value = u32::from(first & 0x7f);
        for shift in [7, 14, 21, 28] {
            let [byte] = self.take(field)?;
            if shift == 28 && byte > 0x0f {
                break;
            }
            value |= u32::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(self.fault(field, Fault::Varint))
    }

    #[cold]
    fn fault(&self, field: &'static str, fault: Fault) -> DecodeError {
        let details = ErrorDetails { message: "", version: 0, path: Vec::new(), pos: self.pos, fault };
        DecodeError(Box::new(details)).push(PathStep::Field(field))
    }
}

/// An error from decoding a message, with the message name, field path and byte position.
///
/// The details are boxed to keep `Result` small on the success path.
#[derive(Debug, PartialEq, Eq)]
pub struct DecodeError(Box<ErrorDetails>);

#[derive(Debug, PartialEq, Eq)]
struct ErrorDetails {
    message: &'static str,
    version: i16,
    /// The field names and array indexes that lead to the error, innermost first.
    path: Vec<PathStep>,
    pos: usize,
    fault: Fault,
}

#[derive(Debug, PartialEq, Eq)]
enum PathStep {
    Field(&'static str),
    Element(usize),
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Fault {
    #[error("unsupported version")]
    Version,
    #[error("the array declares {declared} elements, but only {left} bytes remain")]
    Count { declared: usize, left: usize },
    #[error("expected {declared} bytes, found {left}")]
    Length { declared: usize, left: usize },
    #[error("invalid length {0}")]
    Negative(i32),
    #[error("null is not allowed in this version")]
    Null,
    #[error("invalid UTF-8")]
    NotUtf8,
    #[error("a string of {0} bytes exceeds the limit of {MAX_KAFKA_STRING_BYTES}")]
    StringTooLong(usize),
    #[error("the message has too many entries; split the request into smaller ones")]
    TooManyEntries,
    #[error("the varint exceeds 32 bits")]
    Varint,
    #[error("invalid struct presence byte {byte}: expected 1 (present) or {null} (null)")]
    Presence { byte: i8, null: i8 },
    #[error("tagged field {0} is not in ascending tag order")]
    TagOrder(u32),
    #[error("tagged field {tag} has {left} trailing bytes")]
    TagSize { tag: u32, left: usize },
}

impl DecodeError {
    #[cold]
    pub(super) fn version(message: &'static str, version: i16) -> Self {
        Self(Box::new(ErrorDetails { message, version, path: Vec::new(), pos: 0, fault: Fault::Version }))
    }

    #[cold]
    pub(super) fn in_message(mut self, message: &'static str, version: i16) -> Self {
        self.0.message = message;
        self.0.version = version;
        self
    }

    #[cold]
    fn push(mut self, step: PathStep) -> Self {
        if step != PathStep::Field("") {
            self.0.path.push(step); // primitive array elements have no field name
        }
        self
    }
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ErrorDetails { message, version, path, pos, fault } = &*self.0;
        write!(f, "{message} v{version}: ")?;
        for (depth, step) in path.iter().rev().enumerate() {
            match step {
                PathStep::Field(field) if depth == 0 => write!(f, "{field}")?,
                PathStep::Field(field) => write!(f, ".{field}")?,
                PathStep::Element(index) => write!(f, "[{index}]")?,
            }
        }
        let colon = if path.is_empty() { "" } else { ": " };
        write!(f, "{colon}{fault} (at byte {pos})")
    }
}

impl std::error::Error for DecodeError {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kafka_wire::messages::elect_leaders::{ElectLeadersRequest, TopicPartitions};
    use crate::kafka_wire::messages::fetch::{FetchResponse, FetchableTopicResponse};
    use crate::kafka_wire::messages::join_group::JoinGroupRequest;
    use crate::kafka_wire::messages::produce::ProduceRequest;
    use crate::kafka_wire::{ApiKey, Frame, Message, Request, RequestHeader, Writer};

    #[test]
    fn error_includes_message_version_path_and_position() {
        let mut body = Vec::new();
        body.extend([0, 0xff, 0xff, 0, 0, 0, 1]); // null transactional id, acks -1, timeout 1 ms
        body.extend([3, 2, b'a', 1, 0, 2, b'b']); // two topics: `a` without partitions, then `b`
        body.extend([0xff, 0xff, 0xff, 0xff, 0x07]); // with 2147483646 partitions
        let error = ProduceRequest::decode(9, body.into()).unwrap_err();
        let expected = "the array declares 2147483646 elements, but only 0 bytes remain (at byte 19)";
        assert_eq!(error.to_string(), format!("ProduceRequest v9: topic_data[1].partition_data: {expected}"));
        assert_eq!(size_of::<DecodeError>(), size_of::<usize>());
    }

    #[test]
    fn unsupported_version_is_an_error() {
        let error = ProduceRequest::decode(2, Bytes::new()).unwrap_err();
        assert_eq!(error.to_string(), "ProduceRequest v2: unsupported version (at byte 0)");
    }

    #[test]
    fn varints_are_limited_to_32_bits() {
        let read = |bytes: &'static [u8]| Reader::new(Bytes::from_static(bytes), true).unsigned_varint("n");
        assert_eq!(read(&[0x7f]), Ok(127));
        assert_eq!(read(&[0x80, 0x01]), Ok(128));
        assert_eq!(read(&[0xff, 0xff, 0xff, 0xff, 0x0f]), Ok(u32::MAX));
        for invalid in [&[0xff, 0xff, 0xff, 0xff, 0x1f][..], &[0x80, 0x80, 0x80, 0x80, 0x80, 0x01], &[0x80], &[]] {
            assert!(read(invalid).is_err(), "{invalid:?} is not a valid varint");
        }
    }

    #[test]
    fn tagged_fields_must_be_ordered_and_match_their_size() {
        let read = |bytes: &'static [u8]| {
            let mut r = Reader::new(Bytes::from_static(bytes), true);
            r.tagged_fields(|r, tag| if tag == 1 { r.int8("one").map(|_| true) } else { Ok(false) })
        };
        let unknown = read(&[2, 1, 1, 42, 7, 2, b'h', b'i']).unwrap();
        assert_eq!(unknown.iter().map(|field| (field.tag, &field.bytes[..])).collect::<Vec<_>>(), [(7, &b"hi"[..])]);
        for (invalid, expected) in [
            (&[2, 7, 0, 7, 0][..], "tagged field 7 is not in ascending tag order"),
            (&[1, 1, 2, 42, 43], "tagged field 1 has 1 trailing bytes"),
            (&[1, 1, 0, 42], "one: expected 1 bytes, found 0"),
            (&[1, 7, 9, 42], "expected 9 bytes, found 1"),
        ] {
            let error = read(invalid).unwrap_err().to_string();
            assert!(error.contains(expected), "{invalid:?}: {error}");
        }
    }

    #[test]
    fn records_are_slices_of_the_frame() {
        let (mut w, api) = (Writer::new(), ApiKey::Produce);
        let tagged_fields = TaggedFields::default();
        let header = RequestHeader { api, version: 9, correlation_id: 1, client_id: None, tagged_fields };
        let mut request = ProduceRequest::default();
        request.topic_data.push(Default::default());
        request.topic_data[0].partition_data.push(Default::default());
        request.topic_data[0].partition_data[0].records = Some(vec![7; 100].into());

        let frame = Frame::request(&mut w, &header, &request).unwrap().body();
        let (_, body) = RequestHeader::decode(frame.clone()).unwrap();
        let decoded = ProduceRequest::decode(9, body).unwrap();
        let records = decoded.topic_data[0].partition_data[0].records.as_ref().unwrap();
        assert!(frame.as_ptr_range().contains(&records.bytes().as_ptr()), "the records were copied");
    }

    fn round_trip<R: Request>(version: i16, request: &R) -> Result<R, DecodeError> {
        let tagged_fields = TaggedFields::default();
        let header = RequestHeader { api: R::API, version, correlation_id: 1, client_id: None, tagged_fields };
        let frame = Frame::request(&mut Writer::new(), &header, request).unwrap().body();
        R::decode(version, RequestHeader::decode(frame).unwrap().1)
    }

    #[test]
    fn strings_of_flexible_requests_must_fit_in_older_versions() {
        let join = |bytes| JoinGroupRequest { protocol_type: "x".repeat(bytes).into(), ..Default::default() };
        assert!(round_trip(6, &join(MAX_KAFKA_STRING_BYTES)).is_ok());
        let error = round_trip(6, &join(MAX_KAFKA_STRING_BYTES + 1)).unwrap_err().to_string();
        assert!(error.contains("protocol_type: a string of 32768 bytes exceeds the limit"), "{error}");
    }

    #[test]
    fn entries_of_a_request_are_charged_with_the_name_of_their_topic() {
        let is_accepted = |topics: usize, name_bytes: usize, partitions: usize| {
            let topic = "t".repeat(name_bytes).into();
            let topic = TopicPartitions { topic, partitions: vec![0; partitions], ..Default::default() };
            let request = ElectLeadersRequest { topic_partitions: Some(vec![topic; topics]), ..Default::default() };
            round_trip(2, &request).inspect_err(|error| assert_eq!(error.0.fault, Fault::TooManyEntries)).is_ok()
        };
        assert!(is_accepted(1_000, 249, 100));
        assert!(!is_accepted(3, 1, 100_000));
        assert!(!is_accepted(1, 30_000, 3_000));
    }

    #[test]
    fn entries_of_a_response_are_charged_with_their_size() {
        // The throttle time is followed by topics that have neither a name nor partitions.
        let fetch_response = |topics: usize| {
            let body = [vec![0; 4], (topics as i32).to_be_bytes().to_vec(), vec![0; 6 * topics]].concat();
            FetchResponse::decode(4, body.into()).map(|response| response.responses.len())
        };
        assert_eq!(fetch_response(300_000).unwrap(), 300_000);
        let too_many = MAX_DECODED_RESPONSE_BYTES / size_of::<FetchableTopicResponse>() + 1;
        assert_eq!(fetch_response(too_many).unwrap_err().0.fault, Fault::TooManyEntries);
    }
}
