//! The gRPC services for Raft messages, partition replication, and Kafka and schema registry requests between nodes.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use tonic::body::Body;
use tonic::server::NamedService;
use tonic::{Request, Response, Status};
use tower::Service;

use crate::base::executor::BoxFuture;
use crate::grpc::Streaming;
use crate::grpc::limits::MAX_PEER_MESSAGE_BYTES;
use crate::grpc::peer::peer_server::{Peer, PeerServer};
use crate::grpc::peer::registry_leader_server::{RegistryLeader, RegistryLeaderServer};
use crate::grpc::peer::{
    CheckTransactionsReply, CheckTransactionsRequest, KafkaRequest, KafkaResponse, RegistryReply, RegistryRequest,
    ResumeDeadLettersReply, ResumeDeadLettersRequest,
};
use crate::grpc::raft::raft_server::{Raft, RaftServer};
use crate::grpc::raft::{
    AppendReply, AppendRequest, InstallPart, InstallReply, TransferReply, TransferRequest, VoteReply, VoteRequest,
};
use crate::grpc::replication::replication_server;
use crate::quorum::{Quorum, SetOnce};
use crate::replication_streams::{REPLICATE_PATH, ReplicationLeader};
use crate::server::kafka::PeerRequestHandler;

struct PeerService {
    broker: SetOnce<PeerRequestHandler>,
}

/// Creates the inter-broker service for the peer port.
pub(crate) fn kafka_service(broker: SetOnce<PeerRequestHandler>) -> PeerServer<impl Peer> {
    PeerServer::new(PeerService { broker })
        .max_decoding_message_size(MAX_PEER_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_PEER_MESSAGE_BYTES)
}

#[tonic::async_trait]
impl Peer for PeerService {
    async fn ask(&self, request: Request<KafkaRequest>) -> Result<Response<KafkaResponse>, Status> {
        let frame = self.broker.get()?.handle(request.into_inner()).await?;
        Ok(Response::new(KafkaResponse { frame }))
    }

    async fn check_transactions(
        &self,
        request: Request<CheckTransactionsRequest>,
    ) -> Result<Response<CheckTransactionsReply>, Status> {
        let request = request.into_inner();
        let handler = self.broker.get()?;
        let broker = handler.broker_for(&request.cluster_id)?;
        broker.transactions().check_open(request).await.map(Response::new)
    }

    async fn resume_dead_letters(
        &self,
        request: Request<ResumeDeadLettersRequest>,
    ) -> Result<Response<ResumeDeadLettersReply>, Status> {
        let request = request.into_inner();
        let handler = self.broker.get()?;
        handler.broker_for(&request.cluster_id)?.share_groups().resume_dead_letters(&request.partitions)?;
        Ok(Response::new(ResumeDeadLettersReply {}))
    }
}

/// Creates the service through which other nodes reach the schema registry's leader.
pub(crate) fn registry_service(broker: SetOnce<PeerRequestHandler>) -> RegistryLeaderServer<impl RegistryLeader> {
    RegistryLeaderServer::new(PeerService { broker })
}

#[tonic::async_trait]
impl RegistryLeader for PeerService {
    async fn call(&self, request: Request<RegistryRequest>) -> Result<Response<RegistryReply>, Status> {
        self.broker.get()?.schema_registry()?.handle_forwarded(request.into_inner()).await.map(Response::new)
    }
}

struct RaftService<Observer> {
    quorum: SetOnce<Quorum>,
    on_call: Observer,
}

/// Creates the Raft service. For each request from a leader or candidate, `on_call` receives the sender's cluster
/// identity and address, even before the local quorum has started.
pub fn raft_service(
    quorum: impl Into<SetOnce<Quorum>>,
    on_call: impl Fn(&[u8], &str) + Send + Sync + 'static,
) -> RaftServer<impl Raft> {
    RaftServer::new(RaftService { quorum: quorum.into(), on_call })
        .max_decoding_message_size(MAX_PEER_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_PEER_MESSAGE_BYTES)
}

#[tonic::async_trait]
impl<Observer: Fn(&[u8], &str) + Send + Sync + 'static> Raft for RaftService<Observer> {
    async fn append(&self, request: Request<AppendRequest>) -> Result<Response<AppendReply>, Status> {
        (self.on_call)(&request.get_ref().cluster_id, &request.get_ref().sender_address);
        self.quorum.get()?.on_append(request.into_inner()).await.map(Response::new)
    }

    async fn vote(&self, request: Request<VoteRequest>) -> Result<Response<VoteReply>, Status> {
        self.quorum.get()?.on_vote(request.into_inner()).await.map(Response::new)
    }

    async fn pre_vote(&self, request: Request<VoteRequest>) -> Result<Response<VoteReply>, Status> {
        (self.on_call)(&request.get_ref().cluster_id, &request.get_ref().sender_address);
        self.quorum.get()?.on_pre_vote(request.into_inner()).map(Response::new)
    }

    async fn install(&self, request: Request<Streaming<InstallPart>>) -> Result<Response<InstallReply>, Status> {
        self.quorum.get()?.on_install(request.into_inner()).await.map(Response::new)
    }

    async fn transfer(&self, request: Request<TransferRequest>) -> Result<Response<TransferReply>, Status> {
        self.quorum.get()?.on_transfer(request.into_inner()).await.map(Response::new)
    }
}

/// The replication service. It does not use the generated server, whose codec copies every batch.
#[derive(Clone)]
pub(crate) struct ReplicationService {
    leader: SetOnce<Arc<ReplicationLeader>>,
}

/// Creates the replication service for the peer port.
pub(crate) fn replication_service(leader: SetOnce<Arc<ReplicationLeader>>) -> ReplicationService {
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
