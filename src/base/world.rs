//! [`World`], which bundles the seven traits through which a node accesses the operating system.

use std::sync::Arc;

use super::clock::WallClock;
use super::disk::Disk;
use super::entropy::Entropy;
use super::executor::Executor;
use super::network::Network;
use super::object_store::ObjectStoreFactory;
use super::store::StoreFactory;

/// The open-file limit below which the handshake slots of all three ports shrink in proportion. Connections without
/// credentials can then hold about 40 % of the file descriptors, which leaves the rest for logs and real clients.
const OPEN_FILES_FOR_ALL_HANDSHAKES: usize = 8192;

/// A node's access to the operating system. Components receive a clone of it instead of using global state.
#[derive(Clone)]
pub struct World {
    pub network: Arc<dyn Network>,
    pub disk: Arc<dyn Disk>,
    pub stores: Arc<dyn StoreFactory>,
    pub object_stores: Arc<dyn ObjectStoreFactory>,
    pub executor: Arc<dyn Executor>,
    pub clock: Arc<dyn WallClock>,
    pub entropy: Arc<dyn Entropy>,
}

impl World {
    /// Returns how many unauthenticated connections a port may hold. This is `max`, unless the open-file limit is low.
    pub(crate) fn handshake_capacity(&self, max: usize) -> usize {
        let files = self.disk.max_open_files().unwrap_or(usize::MAX).min(OPEN_FILES_FOR_ALL_HANDSHAKES);
        (max * files).div_ceil(OPEN_FILES_FOR_ALL_HANDSHAKES)
    }
}
