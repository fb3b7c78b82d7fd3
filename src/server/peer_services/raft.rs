//! The gRPC service through which a controller receives Raft messages.

use tonic::{Request, Response, Status};

use crate::grpc::Streaming;
use crate::grpc::limits::MAX_PEER_MESSAGE_BYTES;
use crate::grpc::raft::raft_server::{Raft, RaftServer};
use crate::grpc::raft::{
    AppendReply, AppendRequest, InstallPart, InstallReply, TransferReply, TransferRequest, VoteReply, VoteRequest,
};
use crate::quorum::{Quorum, SetOnce};

struct RaftService<Observer> {
    quorum: SetOnce<Quorum>,
    on_call: Observer,
}

/// Creates the Raft service. For each request from a leader or candidate, `on_call` receives the sender's cluster
/// identity and address, even before the local quorum has started.
pub fn service(
    quorum: impl Into<SetOnce<Quorum>>,
    on_call: impl Fn(&[u8], &str) + Send + Sync + 'static,
) -> RaftServer<impl Raft> {
    RaftServer::new(RaftService { quorum: quorum.into(), on_call })
        .max_decoding_message_size(MAX_PEER_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_PEER_MESSAGE_BYTES)
}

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
