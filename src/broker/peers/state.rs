//! What a broker remembers about other brokers, in addition to the metadata.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::recently_fenced::RecentlyFenced;
use crate::base::World;
use crate::base::sync::Mutex;
use crate::peer_transport::{Lane, Peer};

/// The connections to other brokers, and the times at which brokers were fenced.
#[derive(Default)]
pub(in crate::broker) struct PeerState {
    /// The connections, by address.
    connections: Mutex<BTreeMap<String, Arc<Peer>>>,
    pub recently_fenced: RecentlyFenced,
}

impl PeerState {
    pub(super) fn connection(&self, address: &str, world: &World) -> Arc<Peer> {
        let new = || Arc::new(Peer::new(world, address, Lane::Live));
        let mut connections = self.connections.lock();
        Arc::clone(connections.entry(address.to_owned()).or_insert_with(new))
    }
}
