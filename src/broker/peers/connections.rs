//! A cache of connections to other brokers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use crate::base::World;
use crate::net::{Lane, Peer};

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
