//! Encodes a header and a message into a request or response frame.

use bytes::Bytes;

use super::frame::Frame;
use super::header::{RequestHeader, ResponseHeader};
use super::message::{Message, Request};
use super::writer::{EncodeError, Writer};

impl Frame {
    /// Encodes the response to the request with the header `request`.
    pub fn response<M: Message>(w: &mut Writer, request: &RequestHeader, message: &M) -> Result<Self, EncodeError> {
        assert!(M::API == request.api, "{} is not a response to {:?}", M::NAME, request.api);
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
        assert!(M::API == header.api, "{} does not match a {:?} header", M::NAME, header.api);
        w.begin();
        header.write(w);
        message.encode(header.version, w);
        w.finish()
    }
}
