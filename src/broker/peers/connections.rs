//! Sends Kafka protocol requests to other brokers over cached peer connections.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;

use crate::base::World;
use crate::base::ids::NodeId;
use crate::base::limits::{MAX_PEER_MESSAGE_BYTES, PEER_REQUEST_TIMEOUT};
use crate::broker::Broker;
use crate::net::{Lane, Peer};
use crate::rpc::peer as proto;
use crate::rpc::peer::peer_client::PeerClient;

/// The connections to other brokers, by address.
#[derive(Default)]
pub(crate) struct Peers(Mutex<BTreeMap<String, Arc<Peer>>>);

impl Peers {
    pub(crate) fn get(&self, address: &str, world: &World) -> Arc<Peer> {
        let new = || Arc::new(Peer::new(Arc::clone(&world.network), address, Lane::Live));
        let mut peers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(peers.entry(address.to_owned()).or_insert_with(new))
    }
}

impl Broker {
    /// Sends a request to another broker. Returns `None` if that broker times out or is fenced before it responds.
    pub(crate) async fn call_peer(&self, node: NodeId, frame: Bytes) -> Option<Bytes> {
        let peer = {
            let image = self.image();
            self.0.peers.get(&image.nodes().get(node)?.registration.peer_address, self.world())
        };
        let request = proto::KafkaRequest { cluster_id: self.cluster().0.0.to_vec().into(), frame };
        let call = |channel| async move {
            let mut client = PeerClient::new(channel)
                .max_encoding_message_size(MAX_PEER_MESSAGE_BYTES)
                .max_decoding_message_size(MAX_PEER_MESSAGE_BYTES);
            client.ask(request).await
        };
        tokio::select! {
            biased;
            response = peer.call(PEER_REQUEST_TIMEOUT, call) => Some(response.ok()?.frame),
            () = self.wait_until_fenced(node) => None,
        }
    }

    /// Waits until this broker's metadata shows that `node` is no longer active.
    async fn wait_until_fenced(&self, node: NodeId) {
        drop(self.images().wait_for(|image| !image.nodes().is_active(node)).await);
    }
}
