//! The gRPC service that carries Kafka requests between brokers. Passes each request to the local broker.

use tonic::{Request, Response, Status};

use crate::base::limits::MAX_PEER_MESSAGE_BYTES;
use crate::quorum::SetOnce;
use crate::rpc::peer::peer_server::{Peer, PeerServer};
use crate::rpc::peer::{KafkaRequest, KafkaResponse};
use crate::server::kafka::PeerRequestHandler;

struct PeerService {
    broker: SetOnce<PeerRequestHandler>,
}

/// Creates the inter-broker service for the peer port.
pub fn service(broker: SetOnce<PeerRequestHandler>) -> PeerServer<impl Peer> {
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
}
