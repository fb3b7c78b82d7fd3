//! The gRPC service through which followers open replication streams to a partition leader.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::Service;

use crate::base::executor::BoxFuture;
use crate::grpc::replication::replication_server;
use crate::quorum::SetOnce;
use crate::replication_streams::{REPLICATE_PATH, ReplicationLeader};

/// The replication service. It does not use the generated server, whose codec copies every batch.
#[derive(Clone)]
pub(crate) struct ReplicationService {
    leader: SetOnce<Arc<ReplicationLeader>>,
}

/// Creates the replication service for the peer port.
pub(crate) fn service(leader: SetOnce<Arc<ReplicationLeader>>) -> ReplicationService {
    ReplicationService { leader }
}

impl NamedService for ReplicationService {
    const NAME: &'static str = replication_server::SERVICE_NAME;
}

impl Service<http::Request<Body>> for ReplicationService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let leader = self.leader.clone();
        let serve = async move {
            match request.uri().path() {
                REPLICATE_PATH => leader.get()?.serve(request).await,
                _ => Err(Status::unimplemented("the replication service has no such method")),
            }
        };
        Box::pin(async move { Ok(serve.await.unwrap_or_else(Status::into_http)) })
    }
}
