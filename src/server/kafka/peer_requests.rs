//! Handles the Kafka requests that other brokers send to the peer port on their own behalf.

use bytes::Bytes;
use tonic::Status;

use crate::broker::Broker;
use crate::rpc::peer::KafkaRequest;

/// The handler of requests from other brokers.
#[derive(Clone)]
pub struct PeerRequestHandler(Broker);

impl PeerRequestHandler {
    pub fn new(broker: Broker) -> Self {
        Self(broker)
    }

    /// Handles one request and returns the encoded response.
    ///
    /// # Errors
    /// Rejects requests from another cluster, and client requests forwarded by a broker on an older release. That
    /// broker then returns NOT_COORDINATOR to its client.
    pub async fn handle(&self, request: KafkaRequest) -> Result<Bytes, Status> {
        if request.cluster_id.as_ref() != self.0.cluster().0.0.as_slice() {
            return Err(Status::failed_precondition("the request's cluster id does not match this node's"));
        }
        if request.forwarded_for.is_some() {
            return Err(Status::unimplemented("forwarded client requests are not supported"));
        }
        self.0.handle_peer_request(request.frame).await
    }
}
