//! Calls to other brokers in Kafka's own messages.

use std::time::Duration;

use bytes::Bytes;

use super::Broker;
use crate::base::ids::NodeId;
use crate::base::limits::{PEER_ANSWER_MS_MAX, PEER_MESSAGE_BYTES_MAX};
use crate::rpc::peer as proto;
use crate::rpc::peer::peer_client::PeerClient;

impl Broker {
    /// Has another broker answer a request of this one. Nothing if it does not in time, or is fenced before it has.
    pub(super) async fn call(&self, node: NodeId, frame: Bytes) -> Option<Bytes> {
        let peer = {
            let image = self.image();
            self.0.peers.at(&image.nodes().get(node)?.registration.peer_address, self.world())
        };
        let request =
            proto::KafkaRequest { cluster_id: self.cluster().0.0.to_vec().into(), frame, forwarded_for: None };
        let call = |channel| async move {
            let mut client = PeerClient::new(channel)
                .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX)
                .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX);
            client.ask(request).await
        };
        tokio::select! {
            biased;
            answer = peer.call(Duration::from_millis(PEER_ANSWER_MS_MAX), call) => Some(answer.ok()?.frame),
            () = self.is_fenced(node) => None,
        }
    }

    /// Completes when this node knows that a broker does not serve any more.
    async fn is_fenced(&self, node: NodeId) {
        drop(self.images().wait_for(|image| !image.nodes().is_active(node)).await);
    }
}
