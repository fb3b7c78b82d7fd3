//! The code that all generated gRPC servers share.

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use prost::Message;
use tonic::body::Body;
use tonic::server::{Grpc, ServerStreamingService, StreamingService};
use tonic::{Request, Response, Status};

use super::codec::{Codec, Outgoing, Streaming, decode, erase};
use super::decoded_size;
use crate::base::executor::BoxFuture;

/// The result of a call, as a `tower` service returns it. Errors are part of the response.
pub(super) type HttpReply = BoxFuture<'static, Result<http::Response<Body>, Infallible>>;

/// The messages that a service returns from a streaming call. An error ends the call.
pub type ResponseStream<M> = BoxStream<'static, Result<M, Status>>;

/// The messages of a response. A unary response is sent as a stream of one message.
pub(super) type Messages = ResponseStream<Outgoing>;

type Reply = BoxFuture<'static, Result<Response<Messages>, Status>>;

/// A request extension through which a middleware sees the encoded message that the handler has received. The
/// limits on its size apply first, and nothing is copied.
#[derive(Clone, Default)]
pub(crate) struct ReceivedMessage(Arc<OnceLock<Bytes>>);

impl ReceivedMessage {
    /// Returns `None` if the handler has not been called.
    pub fn get(&self) -> Option<&Bytes> {
        self.0.get()
    }
}

/// The sizes of the largest messages that a service accepts and sends. `None` selects tonic's default.
#[derive(Clone, Copy, Default)]
pub(super) struct Limits {
    pub max_decoding_bytes: Option<usize>,
    pub max_encoding_bytes: Option<usize>,
}

impl Limits {
    fn apply(self) -> Grpc<Codec> {
        let mut grpc = Grpc::new(Codec);
        if let Some(bytes) = self.max_decoding_bytes {
            grpc = grpc.max_decoding_message_size(bytes);
        }
        if let Some(bytes) = self.max_encoding_bytes {
            grpc = grpc.max_encoding_message_size(bytes);
        }
        grpc
    }
}

/// The function that handles one call, given its encoded request.
type HandlerFn<T> = Box<dyn FnOnce(Request<T>) -> Reply + Send>;

/// Serves a call whose request is one message.
pub(super) fn serve(limits: Limits, request: http::Request<Body>, handler: HandlerFn<Bytes>) -> HttpReply {
    Box::pin(async move { Ok(limits.apply().server_streaming(Handler(Some(handler)), request).await) })
}

/// Serves a call whose request is a stream of messages.
pub(super) fn serve_stream(
    limits: Limits,
    request: http::Request<Body>,
    handler: HandlerFn<tonic::Streaming<Bytes>>,
) -> HttpReply {
    Box::pin(async move { Ok(limits.apply().streaming(Handler(Some(handler)), request).await) })
}

/// Responds to a call of a method that the service does not have.
pub(super) fn reject_unknown_method() -> HttpReply {
    Box::pin(async { Ok(Status::unimplemented("the service has no such method").into_http()) })
}

pub(super) fn decode_message<M: Message + Default>(request: Request<Bytes>) -> Result<Request<M>, Status> {
    let (metadata, extensions, bytes) = request.into_parts();
    Ok(Request::from_parts(metadata, extensions, decode(bytes)?))
}

/// Like [`decode_message`], for a request that any user can send. `message_type` is the full protobuf name of `M`.
pub(super) fn decode_admin_message<M: Message + Default>(
    request: Request<Bytes>,
    message_type: &str,
) -> Result<Request<M>, Status> {
    decoded_size::check(message_type, request.get_ref())?;
    if let Some(received) = request.extensions().get::<ReceivedMessage>() {
        received.0.get_or_init(|| request.get_ref().clone());
    }
    decode_message(request)
}

pub(super) fn decode_stream<M: Message + Default>(request: Request<tonic::Streaming<Bytes>>) -> Request<Streaming<M>> {
    request.map(Streaming::new)
}

pub(super) fn one_message<M: Message + 'static>(response: Response<M>) -> Response<Messages> {
    response.map(|message| once(erase(message)))
}

fn once(message: Outgoing) -> Messages {
    stream::iter([Ok(message)]).boxed()
}

pub(super) fn many_messages<M: Message + 'static>(response: Response<ResponseStream<M>>) -> Response<Messages> {
    response.map(|messages| messages.map(|message| message.map(erase)).boxed())
}

/// Adapts the handler of one call to tonic's service traits.
struct Handler<T>(Option<HandlerFn<T>>);

impl<T> Handler<T> {
    fn run(&mut self, request: Request<T>) -> Reply {
        let handler = self.0.take().expect("tonic should call a handler only once");
        handler(request)
    }
}

impl ServerStreamingService<Bytes> for Handler<Bytes> {
    type Response = Outgoing;
    type ResponseStream = Messages;
    type Future = Reply;

    fn call(&mut self, request: Request<Bytes>) -> Reply {
        self.run(request)
    }
}

impl StreamingService<Bytes> for Handler<tonic::Streaming<Bytes>> {
    type Response = Outgoing;
    type ResponseStream = Messages;
    type Future = Reply;

    fn call(&mut self, request: Request<tonic::Streaming<Bytes>>) -> Reply {
        self.run(request)
    }
}
