//! One tonic codec for all message types.
//!
//! Tonic's clients and servers are generic over their codec. With a codec for each pair of message types, the compiler
//! would process all of that code again for each of about a hundred RPCs. Here tonic sees only boxed outgoing messages
//! and the bytes of incoming ones, and the typed code around it is small.

use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use futures_util::{Stream, StreamExt};
use prost::Message;
use tonic::Status;
use tonic::codec::{DecodeBuf, Decoder, EncodeBuf, Encoder};

/// A message of any type that is waiting to be encoded.
pub(super) type Outgoing = Box<dyn Encode>;

/// The part of [`Message`] that can be used through a trait object.
pub(super) trait Encode: Send + Sync {
    fn encode_into(&self, buffer: &mut EncodeBuf<'_>);
}

impl<M: Message> Encode for M {
    fn encode_into(&self, buffer: &mut EncodeBuf<'_>) {
        self.encode(buffer).expect("tonic's buffer should grow as needed");
    }
}

pub(super) fn erase<M: Message + 'static>(message: M) -> Outgoing {
    Box::new(message)
}

/// Decodes a message. Its byte fields share the memory of `bytes`.
pub(super) fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    // The gRPC specification assigns INTERNAL to a message that cannot be parsed.
    M::decode(bytes).map_err(|error| Status::internal(error.to_string()))
}

#[derive(Clone, Copy)]
pub(super) struct Codec;

impl tonic::codec::Codec for Codec {
    type Encode = Outgoing;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Codec {
    type Item = Outgoing;
    type Error = Status;

    fn encode(&mut self, message: Outgoing, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.encode_into(buffer);
        Ok(())
    }
}

impl Decoder for Codec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        // This splits tonic's buffer, and copies nothing.
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

/// The incoming messages of a streaming request or response.
#[derive(Debug)]
pub struct Streaming<M> {
    encoded: tonic::Streaming<Bytes>,
    message_type: PhantomData<fn() -> M>,
}

impl<M: Message + Default> Streaming<M> {
    pub(super) fn new(encoded: tonic::Streaming<Bytes>) -> Self {
        Self { encoded, message_type: PhantomData }
    }

    /// Waits for the next message. Returns `None` once the sender has ended the stream without an error.
    pub async fn message(&mut self) -> Result<Option<M>, Status> {
        self.next().await.transpose()
    }
}

impl<M: Message + Default> Stream for Streaming<M> {
    type Item = Result<M, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = ready!(self.encoded.poll_next_unpin(context));
        Poll::Ready(next.map(|bytes| decode(bytes?)))
    }
}
