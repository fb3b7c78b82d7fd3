//! Sends requests to other brokers over cached peer connections.

use bytes::Bytes;
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::Peers;
use crate::base::ids::{NodeId, TopicId, Uuid};
use crate::broker::limits::PEER_REQUEST_TIMEOUT;
use crate::grpc::limits::MAX_PEER_MESSAGE_BYTES;
use crate::grpc::peer::peer_client::PeerClient;

impl Peers<'_> {
    /// Calls another broker. Returns `None` if the call fails, or if that broker is fenced before it responds.
    pub(in crate::broker) async fn call<T, F>(
        self,
        node: NodeId,
        call: impl FnOnce(PeerClient<Channel>) -> F,
    ) -> Option<T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let peer = {
            let image = self.broker.image();
            self.state.connection(&image.nodes().get(node)?.registration.peer_address, self.broker.world())
        };
        let call = |channel| {
            let client = PeerClient::new(channel)
                .max_encoding_message_size(MAX_PEER_MESSAGE_BYTES)
                .max_decoding_message_size(MAX_PEER_MESSAGE_BYTES);
            call(client)
        };
        tokio::select! {
            biased;
            response = peer.call(PEER_REQUEST_TIMEOUT, call) => response.ok(),
            () = self.wait_until_fenced(node) => None,
        }
    }

    /// Returns the cluster id that each request to a peer must carry.
    pub(in crate::broker) fn cluster_id_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self.broker.cluster().0.0)
    }

    /// Waits until this broker's metadata shows that `node` is no longer active.
    async fn wait_until_fenced(self, node: NodeId) {
        drop(self.broker.images().wait_for(|image| !image.nodes().is_active(node)).await);
    }
}

/// Parses a topic id in the request of a peer.
pub(in crate::broker) fn parse_topic_id(bytes: &[u8]) -> Result<TopicId, Status> {
    let id = bytes.try_into().map_err(|_| Status::invalid_argument("a topic id must have 16 bytes"))?;
    Ok(TopicId(Uuid(id)))
}
