//! Encodes and decodes request and response headers, and combines a header and a message into a frame.
//!
//! ```text
//! request   v1   api key i16, version i16, correlation id i32, client id string?
//!           v2   the same, then tagged fields; the client id keeps its v1 encoding
//! response  v0   correlation id i32
//!           v1   the same, then tagged fields
//! ```
//!
//! Flexible message versions use the newer header. The exception is the ApiVersions response, which always uses v0
//! because the client does not know the broker's versions yet (KIP-511).
//!
//! Request header v0 (no client id) is not supported. Only ControlledShutdown v0 used it, and Kafka 4 removed that.

use bytes::Bytes;

use super::api::ApiKey;
use super::frame::Frame;
use super::message::{Message, Request};
use super::reader::{DecodeError, Reader};
use super::tagged::TaggedFields;
use super::text::Text;
use super::writer::{EncodeError, Writer};

const REQUEST: &str = "request header";
const RESPONSE: &str = "response header";

/// The header of a request, which identifies the API, its version and the client.
#[derive(Clone, PartialEq, Debug)]
pub struct RequestHeader {
    pub api: ApiKey,
    pub version: i16,
    /// An id chosen by the client and echoed in the response.
    pub correlation_id: i32,
    pub client_id: Option<Text>,
    pub tagged_fields: TaggedFields,
}

impl RequestHeader {
    /// Decodes the header of a request frame. Returns the header and the remaining body.
    pub fn decode(frame: Bytes) -> Result<(Self, Bytes), HeaderError> {
        let mut r = Reader::new(frame, false);
        let (key, version, correlation_id) = Self::read_fixed_fields(&mut r).map_err(malformed(1))?;
        let Some(api) = ApiKey::from_number(key) else {
            return Err(HeaderError::UnknownApi { key, version });
        };
        if !api.entry().versions.contains(version) {
            return Err(HeaderError::UnsupportedVersion { api, version, correlation_id });
        }
        let client_id = r.nullable_text("client_id").map_err(malformed(1))?;
        let flexible = api.is_flexible(version);
        let mut r = Reader::for_request(r.rest(), flexible);
        let tagged_fields = r.tagged_fields(|_, _| Ok(false)).map_err(malformed(2))?;
        Ok((Self { api, version, correlation_id, client_id, tagged_fields }, r.rest()))
    }

    fn read_fixed_fields(r: &mut Reader) -> Result<(i16, i16, i32), DecodeError> {
        Ok((r.int16("api_key")?, r.int16("api_version")?, r.int32("correlation_id")?))
    }

    pub(super) fn write(&self, w: &mut Writer) {
        w.set_message(REQUEST, 1, false);
        w.int16(self.api.number());
        w.int16(self.version);
        w.int32(self.correlation_id);
        w.nullable_text(self.client_id.as_ref());
        w.set_message(REQUEST, 2, self.api.is_flexible(self.version));
        w.tagged_fields(&self.tagged_fields);
    }
}

fn malformed(version: i16) -> impl Fn(DecodeError) -> HeaderError {
    move |error| HeaderError::Malformed(error.in_message(REQUEST, version))
}

/// An error from decoding a request header.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    #[error("unknown API key {key} (version {version})")]
    UnknownApi { key: i16, version: i16 },
    /// The version is not supported. The correlation id is kept because an ApiVersions request still gets a response.
    #[error("unsupported {} version {version} (supported: {})", api.name(), api.entry().versions)]
    UnsupportedVersion { api: ApiKey, version: i16, correlation_id: i32 },
    #[error(transparent)]
    Malformed(DecodeError),
}

/// The header of a response, which identifies the request that it belongs to.
#[derive(Clone, PartialEq, Debug)]
pub struct ResponseHeader {
    pub correlation_id: i32,
    pub tagged_fields: TaggedFields,
}

impl ResponseHeader {
    pub fn for_request(request: &RequestHeader) -> Self {
        Self { correlation_id: request.correlation_id, tagged_fields: TaggedFields::default() }
    }

    /// Decodes the header of a response to the given API and version. Returns the header and the remaining body.
    pub fn decode(api: ApiKey, version: i16, frame: Bytes) -> Result<(Self, Bytes), DecodeError> {
        let mut r = Reader::for_response(frame, Self::is_flexible(api, version));
        let correlation_id = r.int32("correlation_id").map_err(|error| error.in_message(RESPONSE, 0))?;
        let tagged_fields = r.tagged_fields(|_, _| Ok(false)).map_err(|error| error.in_message(RESPONSE, 1))?;
        Ok((Self { correlation_id, tagged_fields }, r.rest()))
    }

    pub(super) fn write(&self, api: ApiKey, version: i16, w: &mut Writer) {
        let flexible = Self::is_flexible(api, version);
        w.set_message(RESPONSE, flexible.into(), flexible);
        w.int32(self.correlation_id);
        w.tagged_fields(&self.tagged_fields);
    }

    fn is_flexible(api: ApiKey, version: i16) -> bool {
        api != ApiKey::ApiVersions && api.is_flexible(version)
    }
}

impl Frame {
    /// Encodes the response to the request with the header `request`.
    pub fn response<M: Message>(w: &mut Writer, request: &RequestHeader, message: &M) -> Result<Self, EncodeError> {
        assert_eq!(M::API, request.api, "a response must belong to the same API as its request");
        w.begin();
        ResponseHeader::for_request(request).write(M::API, request.version, w);
        message.encode(request.version, w);
        w.finish()
    }

    /// Encodes a request from a header and an already encoded body.
    pub fn request_with(w: &mut Writer, header: &RequestHeader, body: &Bytes) -> Result<Self, EncodeError> {
        w.begin();
        header.write(w);
        w.splice_or_copy(body);
        w.finish()
    }

    /// Encodes a request in the version that `header` specifies.
    pub fn request<M: Request>(w: &mut Writer, header: &RequestHeader, message: &M) -> Result<Self, EncodeError> {
        assert_eq!(M::API, header.api, "a request must belong to the API that its header names");
        w.begin();
        header.write(w);
        message.encode(header.version, w);
        w.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_headers_have_descriptive_errors() {
        let decode = |bytes: &'static [u8]| RequestHeader::decode(Bytes::from_static(bytes)).unwrap_err().to_string();
        assert_eq!(decode(&[0, 52, 0, 1, 0, 0, 0, 7]), "unknown API key 52 (version 1)");
        assert_eq!(decode(&[0, 0, 0, 2, 0, 0, 0, 7]), "unsupported Produce version 2 (supported: 3-13)");
        assert_eq!(decode(&[0, 0, 0]), "request header v1: api_version: expected 2 bytes, found 1 (at byte 2)");
        let error = decode(&[0, 0, 0, 3, 0, 0, 0, 7]);
        assert_eq!(error, "request header v1: client_id: expected 2 bytes, found 0 (at byte 8)");
    }

    #[test]
    fn client_id_is_not_compact_in_flexible_versions() {
        let frame = Bytes::from_static(&[0, 0, 0, 9, 0, 0, 0, 7, 0, 2, b'm', b'e', 0, b'!']);
        let (header, body) = RequestHeader::decode(frame).unwrap();
        assert_eq!((header.client_id, header.correlation_id), (Some("me".into()), 7));
        assert_eq!(body, "!");
    }
}
