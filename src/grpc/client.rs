//! The code that all generated gRPC clients share.

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use http::uri::PathAndQuery;
use prost::Message;
use tonic::body::Body;
use tonic::client::{Grpc, GrpcService};
use tonic::transport::Error;
use tonic::{Request, Response, Status};

use super::codec::{Codec, Outgoing, Streaming, decode, erase};
use crate::base::executor::BoxFuture;

/// A connection that can carry gRPC calls, such as tonic's `Channel`.
pub trait Transport: GrpcService<Body, ResponseBody = Body, Error = Error, Future: Send> + Send {}

impl<T: GrpcService<Body, ResponseBody = Body, Error = Error, Future: Send> + Send> Transport for T {}

type Reply<'a, T> = BoxFuture<'a, Result<Response<T>, Status>>;

/// The messages of a request. A unary request is sent as a stream of one message.
pub(super) type Messages = BoxStream<'static, Outgoing>;

pub(super) fn one_message<M: Message + 'static>(request: Request<M>) -> Request<Messages> {
    request.map(|message| once(erase(message)))
}

fn once(message: Outgoing) -> Messages {
    stream::iter([message]).boxed()
}

pub(super) fn many_messages<S>(request: Request<S>) -> Request<Messages>
where
    S: Stream<Item: Message + 'static> + Send + 'static,
{
    request.map(|messages| messages.map(erase).boxed())
}

/// Makes a call that returns one message.
pub(super) async fn call<M: Message + Default>(
    grpc: &mut Grpc<impl Transport>,
    path: &'static str,
    request: Request<Messages>,
) -> Result<Response<M>, Status> {
    let (metadata, bytes, extensions) = call_untyped(grpc, path, request).await?.into_parts();
    Ok(Response::from_parts(metadata, decode(bytes)?, extensions))
}

/// Makes a call that returns a stream of messages.
pub(super) async fn open_stream<M: Message + Default>(
    grpc: &mut Grpc<impl Transport>,
    path: &'static str,
    request: Request<Messages>,
) -> Result<Response<Streaming<M>>, Status> {
    let response = open_untyped_stream(grpc, path, request).await?;
    Ok(response.map(Streaming::new))
}

// The next two functions box their futures. Otherwise the compiler would examine tonic's nested futures again for each
// caller that must be `Send`.

fn call_untyped<'a>(
    grpc: &'a mut Grpc<impl Transport>,
    path: &'static str,
    request: Request<Messages>,
) -> Reply<'a, Bytes> {
    Box::pin(async move {
        grpc.ready().await.map_err(not_ready)?;
        grpc.client_streaming(request, PathAndQuery::from_static(path), Codec).await
    })
}

fn open_untyped_stream<'a>(
    grpc: &'a mut Grpc<impl Transport>,
    path: &'static str,
    request: Request<Messages>,
) -> Reply<'a, tonic::Streaming<Bytes>> {
    Box::pin(async move {
        grpc.ready().await.map_err(not_ready)?;
        grpc.streaming(request, PathAndQuery::from_static(path), Codec).await
    })
}

fn not_ready(error: Error) -> Status {
    Status::unknown(format!("the connection is not ready: {error}"))
}
