//! The gRPC service for partition replication. Passes each follower's stream to this broker's leader side.

use std::pin::Pin;
use std::sync::Arc;

use futures_util::Stream;
use tonic::{Request, Response, Status, Streaming};

use crate::base::limits::{MAX_PEER_MESSAGE_BYTES, MAX_REPLICATION_MESSAGE_BYTES};
use crate::quorum::SetOnce;
use crate::replication::ReplicationLeader;
use crate::rpc::replication::replication_server::{Replication, ReplicationServer};
use crate::rpc::replication::{FollowerFrame, LeaderFrame};

struct ReplicationService {
    leader: SetOnce<Arc<ReplicationLeader>>,
}

/// Creates the replication service for the peer port.
pub fn service(leader: SetOnce<Arc<ReplicationLeader>>) -> ReplicationServer<impl Replication> {
    ReplicationServer::new(ReplicationService { leader })
        .max_decoding_message_size(MAX_PEER_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_REPLICATION_MESSAGE_BYTES)
}

#[tonic::async_trait]
impl Replication for ReplicationService {
    type ReplicateStream = Pin<Box<dyn Stream<Item = Result<LeaderFrame, Status>> + Send>>;

    async fn replicate(
        &self,
        request: Request<Streaming<FollowerFrame>>,
    ) -> Result<Response<Self::ReplicateStream>, Status> {
        Ok(Response::new(Box::pin(self.leader.get()?.serve(request.into_inner()).await?)))
    }
}
