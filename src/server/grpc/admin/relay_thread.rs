//! The state with which the admin services run relayed operations (`kafka.rs`).

use std::sync::{Arc, OnceLock};

use tokio::sync::Semaphore;

use crate::base::executor::Reactor;
use crate::base::limits::MAX_RELAYED_OPERATIONS;

/// The thread that runs operations on the Kafka client, so that decoding large responses never delays Raft.
pub(super) struct RelayThread {
    /// The reactor, which is started by the first operation.
    pub reactor: OnceLock<Arc<dyn Reactor>>,
    pub slots: Semaphore,
}

impl Default for RelayThread {
    fn default() -> Self {
        Self { reactor: OnceLock::new(), slots: Semaphore::new(MAX_RELAYED_OPERATIONS) }
    }
}
