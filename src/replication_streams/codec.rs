//! The gRPC framing of the `Replicate` call, without copies of large batches.
//!
//! Tonic's generated code copies each message into one buffer when it sends, and again when it receives. This module
//! produces the same bytes, but it hands a large batch to HTTP/2 as a separate chunk. That chunk becomes one DATA
//! frame, so the follower can append the batch from the buffer into which it was received.
//!
//! The follower's own frames are small, so they use tonic's codec.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::stream::{BoxStream, Fuse};
use futures_util::{Stream, StreamExt};
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderMap, HeaderName, Request, Response};
use hyper::body::{Body as HttpBody, Frame};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use tonic::body::Body;
use tonic::codec::{BufferSettings, EncodeBody};
use tonic::metadata::GRPC_CONTENT_TYPE;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};
use tonic_prost::{ProstDecoder, ProstEncoder};
use tower::ServiceExt;

use super::frames::MalformedFrame;
use crate::grpc::limits::MAX_PEER_MESSAGE_BYTES;
use crate::grpc::replication as proto;
use crate::log::LogSlice;

/// Maximum size of a message from a leader to a follower. Old logs may hold batches above `MAX_BATCH_BYTES`, and
/// rejecting such a batch would break the connection between the two brokers repeatedly.
const MAX_REPLICATION_MESSAGE_BYTES: usize = i32::MAX as usize;

/// The HTTP path of the `Replicate` call.
pub(crate) const REPLICATE_PATH: &str = "/dohle.replication.v1.Replication/Replicate";

/// Each gRPC message starts with a compression flag and a 32-bit length.
const PREFIX_BYTES: usize = 5;

/// The field number of `LeaderFrame.data`. It must match the protobuf definition.
const DATA_FIELD: u32 = 3;

/// The field number of `Data.records`. It must match the protobuf definition.
const RECORDS_FIELD: u32 = 6;

/// An upper bound for the bytes that precede the records in a `Data` message.
const MAX_DATA_HEADER_BYTES: usize = 128;

/// The size from which records are sent without a copy. Each chunk takes a system call, which costs more than copying
/// a smaller batch. Smaller batches are therefore joined into chunks of about this size.
const CHUNK_BYTES: usize = 128 * 1024;

/// A frame that a leader sends to a follower.
pub(super) enum OutgoingFrame {
    Control(proto::LeaderFrame),
    /// A `Data` message without its records, and those records.
    Data(proto::Data, LogSlice),
}

/// Returns the frames that a follower sends in its request.
pub(super) fn decode_request(request: Request<Body>) -> Streaming<proto::FollowerFrame> {
    let decoder = ProstDecoder::new(BufferSettings::default());
    Streaming::new_request(decoder, request.into_body(), None, Some(MAX_PEER_MESSAGE_BYTES))
}

/// Returns the response that streams `frames` to a follower.
pub(super) fn encode_response(frames: impl Stream<Item = OutgoingFrame> + Send + 'static) -> Response<Body> {
    let mut response = Response::new(Body::new(FrameEncoder::new(frames.boxed())));
    response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

/// Starts the `Replicate` call with the follower's `frames`, and returns the leader's frames.
pub(super) async fn replicate(
    channel: Channel,
    frames: impl Stream<Item = proto::FollowerFrame> + Send + 'static,
) -> Result<FrameDecoder, Status> {
    let body = EncodeBody::new_client(ProstEncoder::new(BufferSettings::default()), frames.map(Ok), None, None);
    let request = Request::post(REPLICATE_PATH).header(CONTENT_TYPE, GRPC_CONTENT_TYPE).header(TE, "trailers");
    let request = request.body(Body::new(body)).expect("the path and the headers should be valid");
    let response = channel.oneshot(request).await.map_err(|error| Status::from_error(error.into()))?;
    match Status::from_header_map(response.headers()) {
        Some(status) if status.code() != Code::Ok => Err(status),
        _ => Ok(FrameDecoder::new(response.into_body())),
    }
}

/// The body of a leader's response.
struct FrameEncoder {
    frames: Fuse<BoxStream<'static, OutgoingFrame>>,
    /// The chunks that are ready to send.
    chunks: VecDeque<Bytes>,
    /// The encoded bytes that follow `chunks`.
    buffer: BytesMut,
    /// The trailers that end the call, until they are sent.
    trailers: Option<HeaderMap>,
}

impl FrameEncoder {
    fn new(frames: BoxStream<'static, OutgoingFrame>) -> Self {
        let trailers = Some(HeaderMap::from_iter([(HeaderName::from_static("grpc-status"), (Code::Ok as i32).into())]));
        Self { frames: frames.fuse(), chunks: VecDeque::new(), buffer: BytesMut::new(), trailers }
    }

    fn push(&mut self, frame: OutgoingFrame) {
        match frame {
            OutgoingFrame::Control(frame) => {
                self.put_prefix(frame.encoded_len());
                frame.encode(&mut self.buffer).expect("the buffer should grow as needed");
            }
            OutgoingFrame::Data(data, records) => {
                let data_bytes = data.encoded_len() + field_bytes(records.size);
                self.put_prefix(field_bytes(data_bytes));
                self.put_field_header(DATA_FIELD, data_bytes);
                data.encode(&mut self.buffer).expect("the buffer should grow as needed");
                self.put_field_header(RECORDS_FIELD, records.size);
                for part in records.parts {
                    if part.len() < CHUNK_BYTES {
                        self.buffer.extend_from_slice(&part);
                    } else {
                        self.finish_chunk();
                        self.chunks.push_back(part);
                    }
                }
            }
        }
        if self.buffer.len() >= CHUNK_BYTES {
            self.finish_chunk();
        }
    }

    fn put_prefix(&mut self, message_bytes: usize) {
        self.buffer.put_u8(0); // not compressed
        self.buffer.put_u32(u32::try_from(message_bytes).expect("a batch should be at most 2 GiB"));
    }

    fn put_field_header(&mut self, field: u32, value_bytes: usize) {
        encode_key(field, WireType::LengthDelimited, &mut self.buffer);
        encode_varint(value_bytes as u64, &mut self.buffer);
    }

    fn finish_chunk(&mut self) {
        if !self.buffer.is_empty() {
            self.chunks.push_back(self.buffer.split().freeze());
        }
    }
}

/// Returns the encoded size of a length-delimited field whose number is below 16.
fn field_bytes(value_bytes: usize) -> usize {
    1 + prost::length_delimiter_len(value_bytes) + value_bytes
}

impl HttpBody for FrameEncoder {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        loop {
            if let Some(chunk) = self.chunks.pop_front() {
                return Poll::Ready(Some(Ok(Frame::data(chunk))));
            }
            match self.frames.poll_next_unpin(cx) {
                Poll::Ready(Some(frame)) => self.push(frame),
                Poll::Ready(None) | Poll::Pending if !self.buffer.is_empty() => self.finish_chunk(),
                Poll::Pending => return Poll::Pending,
                Poll::Ready(None) => return Poll::Ready(self.trailers.take().map(Frame::trailers).map(Ok)),
            }
        }
    }
}

/// Decodes the body of a leader's response. Its memory grows with the bytes received, not with a declared length.
pub(super) struct FrameDecoder {
    body: Body,
    /// The part of the current message that arrived before `chunk`.
    partial: BytesMut,
    /// The undecoded rest of the newest chunk.
    chunk: Bytes,
    /// The length of the current message, once its prefix has been decoded.
    message_bytes: Option<usize>,
}

impl FrameDecoder {
    fn new(body: Body) -> Self {
        Self { body, partial: BytesMut::new(), chunk: Bytes::new(), message_bytes: None }
    }

    /// Returns the next frame, or `None` if the call has ended or failed. Cancelling this method loses no data.
    pub(super) async fn next(&mut self) -> Option<Result<proto::LeaderFrame, MalformedFrame>> {
        loop {
            if let Some(frame) = self.decode().transpose() {
                return Some(frame);
            }
            self.partial.extend_from_slice(&std::mem::take(&mut self.chunk));
            let frame = poll_fn(|cx| Pin::new(&mut self.body).poll_frame(cx)).await?;
            self.chunk = frame.ok()?.into_data().ok()?;
        }
    }

    fn decode(&mut self) -> Result<Option<proto::LeaderFrame>, MalformedFrame> {
        if self.message_bytes.is_none()
            && let Some(mut prefix) = self.take(PREFIX_BYTES)
        {
            let is_compressed = prefix.get_u8() != 0;
            let length = prefix.get_u32() as usize;
            if is_compressed || length > MAX_REPLICATION_MESSAGE_BYTES {
                return Err(MalformedFrame("a message is compressed or too large"));
            }
            self.message_bytes = Some(length);
        }
        let Some(message) = self.message_bytes.and_then(|length| self.take(length)) else { return Ok(None) };
        self.message_bytes = None;
        proto::LeaderFrame::decode(message).map(Some).map_err(|_| MalformedFrame("a message is not valid protobuf"))
    }

    /// Removes the next `length` bytes, if they have all arrived.
    fn take(&mut self, length: usize) -> Option<impl Buf + use<>> {
        let missing = length - self.partial.len();
        let mut end = (missing <= self.chunk.len()).then(|| self.chunk.split_to(missing))?;
        let mut start = std::mem::take(&mut self.partial);
        if start.len() > MAX_DATA_HEADER_BYTES {
            // The records began in an earlier chunk. Joining them here is cheaper than letting prost copy both parts.
            start.extend_from_slice(&std::mem::take(&mut end));
        }
        Some(start.chain(end))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, stream};

    use super::*;
    use crate::base::ids::Offset;
    use crate::grpc::replication::leader_frame::Frame as LeaderMessage;
    use crate::replication_streams::frames::leader_frame;

    /// Returns a frame whose records have parts of the given sizes, and the message that it must decode to.
    fn data_frame(sizes: &[usize]) -> (OutgoingFrame, proto::LeaderFrame) {
        let parts = Vec::from_iter(sizes.iter().map(|&size| Bytes::from_iter((0..size).map(|at| (at % 251) as u8))));
        let (handle, leader_epoch) = (u32::MAX, -1); // the values with the longest encodings
        let (base_offset, high_watermark, log_start) = (-1, -1, -1);
        let data = proto::Data { handle, leader_epoch, base_offset, high_watermark, log_start, ..Default::default() };
        let expected = proto::Data { records: parts.concat().into(), ..data.clone() };
        let records = LogSlice { parts, size: expected.records.len(), next: Offset(0) };
        (OutgoingFrame::Data(data, records), leader_frame(LeaderMessage::Data(expected)))
    }

    fn encode(frames: Vec<OutgoingFrame>) -> Vec<Bytes> {
        let mut body = encode_response(stream::iter(frames)).into_body();
        let mut chunks = Vec::new();
        loop {
            let frame = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).now_or_never().unwrap();
            match frame.unwrap().unwrap().into_data() {
                Ok(chunk) => chunks.push(chunk),
                Err(trailers) => {
                    assert_eq!(trailers.into_trailers().unwrap()["grpc-status"], "0");
                    return chunks;
                }
            }
        }
    }

    fn decode(chunks: Vec<Bytes>) -> Result<Vec<proto::LeaderFrame>, MalformedFrame> {
        let body = axum::body::Body::from_stream(stream::iter(chunks).map(Ok::<_, Infallible>));
        let mut decoder = FrameDecoder::new(Body::new(body));
        std::iter::from_fn(|| decoder.next().now_or_never().unwrap()).collect()
    }

    /// Returns the bytes that tonic's generated code sends.
    fn encode_with_prost(frames: &[proto::LeaderFrame]) -> Vec<u8> {
        let encode = |frame: &proto::LeaderFrame| {
            [&[0][..], &(frame.encoded_len() as u32).to_be_bytes(), &frame.encode_to_vec()].concat()
        };
        frames.iter().flat_map(encode).collect()
    }

    #[test]
    fn frames_have_the_standard_encoding_and_decode_from_chunks_of_any_size() {
        let sizes: [&[usize]; 5] = [&[70], &[CHUNK_BYTES], &[9, CHUNK_BYTES + 1, CHUNK_BYTES, 5], &[16_000; 20], &[1]];
        let (mut frames, mut expected): (Vec<_>, Vec<_>) = sizes.into_iter().map(data_frame).unzip();
        let rejected = leader_frame(LeaderMessage::Rejected(proto::StreamRejected { handle: 7 }));
        for control in [rejected, proto::LeaderFrame::default()] {
            frames.insert(2, OutgoingFrame::Control(control.clone()));
            expected.insert(2, control);
        }
        let (chunks, standard) = (encode(frames), encode_with_prost(&expected));
        assert!(chunks.concat() == standard, "the encoding differs from that of prost");
        assert!(decode(chunks).unwrap() == expected, "the encoder's own chunks were decoded incorrectly");
        for size in [1, 2, 5, 6, 64, 4_000, 100_000, standard.len()] {
            let chunks = standard.chunks(size).map(Bytes::copy_from_slice).collect();
            assert!(decode(chunks).unwrap() == expected, "chunks of {size} bytes were decoded incorrectly");
        }
    }

    #[test]
    fn a_large_batch_is_never_copied() {
        let (frame, _) = data_frame(&[CHUNK_BYTES]);
        let OutgoingFrame::Data(_, records) = &frame else { unreachable!() };
        let sent = records.parts[0].clone();
        let received = decode(encode(vec![data_frame(&[100]).0, frame])).unwrap().remove(1);
        let Some(LeaderMessage::Data(received)) = received.frame else { unreachable!() };
        assert_eq!(received.records.as_ptr_range(), sent.as_ptr_range());
    }

    #[test]
    fn malformed_messages_are_rejected() {
        let decode_bytes = |bytes: &'static [u8]| decode(vec![Bytes::from_static(bytes)]);
        assert!(decode_bytes(&[1, 0, 0, 0, 0]).is_err(), "compressed");
        assert!(decode_bytes(&[0, 0x80, 0, 0, 0]).is_err(), "too large");
        assert!(decode_bytes(&[0, 0, 0, 0, 2, 0x1a, 9]).is_err(), "a field that is longer than its message");
        assert_eq!(decode_bytes(&[0, 0x7f, 0, 0, 0, 1]), Ok(vec![]), "a call that ends within a message");
    }
}
