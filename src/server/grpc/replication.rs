//! Replication between brokers: hands each connection to the broker that leads.

use std::pin::Pin;
use std::sync::Arc;

use futures_util::Stream;
use tonic::{Request, Response, Status, Streaming};

use crate::base::limits::{PEER_MESSAGE_BYTES_MAX, REPLICATION_MESSAGE_BYTES_MAX};
use crate::quorum::SetOnce;
use crate::replication::Leading;
use crate::rpc::replication::replication_server::{Replication, ReplicationServer};
use crate::rpc::replication::{FollowerFrame, LeaderFrame};

struct ReplicationService {
    leading: SetOnce<Arc<Leading>>,
}

/// The service, for the peer port.
pub fn service(leading: SetOnce<Arc<Leading>>) -> ReplicationServer<impl Replication> {
    ReplicationServer::new(ReplicationService { leading })
        .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(REPLICATION_MESSAGE_BYTES_MAX)
}

#[tonic::async_trait]
impl Replication for ReplicationService {
    type ReplicateStream = Pin<Box<dyn Stream<Item = Result<LeaderFrame, Status>> + Send>>;

    async fn replicate(
        &self,
        request: Request<Streaming<FollowerFrame>>,
    ) -> Result<Response<Self::ReplicateStream>, Status> {
        Ok(Response::new(Box::pin(self.leading.get()?.serve(request.into_inner()).await?)))
    }
}
