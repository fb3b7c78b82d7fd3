//! The traits that generated types implement: requests, responses, and data that starts with its own version number.

use std::fmt;

use bytes::Bytes;

use super::api::{ApiKey, Versions};
use super::reader::{DecodeError, Reader};
use super::writer::{EncodeError, Writer};

/// A request or a response, with the fields of all its versions.
pub trait Message: Clone + Default + PartialEq + fmt::Debug + Send + Sync + 'static {
    /// The type name, such as `ProduceRequest`.
    const NAME: &'static str;
    const API: ApiKey;
    /// Whether this is a request. Requests are untrusted, and are decoded with the limits of [`Reader::for_request`].
    const IS_REQUEST: bool;

    /// Reads the fields of `version` and sets the others to their defaults. Generated; called by [`Self::decode`].
    fn read(version: i16, r: &mut Reader) -> Result<Self, DecodeError>;

    /// Writes the fields of `version`. Generated; called by [`Self::encode`].
    fn write(&self, version: i16, w: &mut Writer);

    /// Decodes the message body that follows the header. Ignores trailing bytes, as Kafka does.
    fn decode(version: i16, body: Bytes) -> Result<Self, DecodeError> {
        Self::decode_with_rest(version, body).map(|(message, _)| message)
    }

    /// Decodes a message body and also returns the trailing bytes. No known client sends any.
    fn decode_with_rest(version: i16, body: Bytes) -> Result<(Self, Bytes), DecodeError> {
        read_body::<Self>(version, body).map(|(message, reader)| (message, reader.rest()))
    }

    /// Encodes the body, omitting fields that `version` lacks. Fails if an omitted field is set and is not ignorable.
    fn encode(&self, version: i16, w: &mut Writer) {
        let supported = Self::API.entry().versions;
        assert!(supported.contains(version), "message {} has no version {version}, only {supported}", Self::NAME);
        w.set_message(Self::NAME, version, Self::API.is_flexible(version));
        self.write(version, w);
    }
}

/// A request message, linked to its response type.
pub trait Request: Message {
    type Response: Message;

    /// Like [`Message::decode`], but also returns an estimate of the memory that handling its array elements takes.
    fn decode_with_cost(version: i16, body: Bytes) -> Result<(Self, usize), DecodeError> {
        read_body::<Self>(version, body).map(|(request, reader)| (request, reader.request_cost()))
    }
}

/// Decodes a message body, and returns the reader at the end of the message.
fn read_body<M: Message>(version: i16, body: Bytes) -> Result<(M, Reader), DecodeError> {
    if !M::API.entry().versions.contains(version) {
        return Err(DecodeError::version(M::NAME, version));
    }
    let flexible = M::API.is_flexible(version);
    let mut r = if M::IS_REQUEST { Reader::for_request(body, flexible) } else { Reader::for_response(body, flexible) };
    match M::read(version, &mut r) {
        Ok(message) => Ok((message, r)),
        Err(error) => Err(error.in_message(M::NAME, version)),
    }
}

/// A struct that is encoded as an int16 version followed by the fields of that version.
pub trait Versioned: Clone + Default + PartialEq + fmt::Debug + Send + Sync + 'static {
    /// The type name, such as `OffsetCommitValue`.
    const NAME: &'static str;
    const VERSIONS: Versions;
    /// The first version with compact lengths and tagged fields.
    const FLEXIBLE_FROM: Option<i16>;

    /// Returns the version in which Kafka 4.3 writes this value.
    fn version(&self) -> i16;

    /// Reads the fields of `version` and sets the others to their defaults. Generated; called by [`Self::decode`].
    fn read(version: i16, r: &mut Reader) -> Result<Self, DecodeError>;

    /// Writes the fields of `version`. Generated; called by [`Self::encode`].
    fn write(&self, version: i16, w: &mut Writer);

    /// Decodes a value. Ignores trailing bytes, as Kafka does.
    fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let (version, fields) = split_version(bytes).map_err(|error| error.in_message(Self::NAME, -1))?;
        if !Self::VERSIONS.contains(version) {
            return Err(DecodeError::version(Self::NAME, version));
        }
        let mut r = Reader::new(fields, Self::is_flexible(version));
        Self::read(version, &mut r).map_err(|error| error.in_message(Self::NAME, version))
    }

    fn encode(&self, w: &mut Writer) -> Result<Bytes, EncodeError> {
        let version = self.version();
        w.begin_value();
        w.set_message(Self::NAME, version, Self::is_flexible(version));
        w.int16(version);
        self.write(version, w);
        Ok(w.finish()?.into_body())
    }

    fn is_flexible(version: i16) -> bool {
        Self::FLEXIBLE_FROM.is_some_and(|from| version >= from)
    }
}

/// Splits `bytes` into the leading int16 version and the encoded fields.
pub(super) fn split_version(bytes: Bytes) -> Result<(i16, Bytes), DecodeError> {
    let mut r = Reader::new(bytes, false);
    let version = r.int16("version")?;
    Ok((version, r.rest()))
}
