//! The thread on which `background.rs` runs requests, and the state that those requests share.

use std::sync::Arc;

use crate::base::World;
use crate::base::executor::Reactor;
use crate::base::fair_queue::FairQueue;
use crate::base::ledger::Owner;
use crate::base::turns::Turns;

/// The number of principals that can have a request with a long list in progress. The largest budget of a response is
/// that of DescribeConfigs, with which this bounds the memory of their results to 1 GiB.
const MAX_LONG_LISTS: usize = 4;

/// A node's low-priority reactor for Kafka requests.
pub(super) struct BackgroundReactor {
    pub reactor: Arc<dyn Reactor>,
    pub turns: Turns,
    /// The requests that are handled in steps.
    pub long_lists: FairQueue<Owner>,
}

impl BackgroundReactor {
    /// Starts the thread at once. If it started with the first request, the node might have reached its limit of
    /// processes by then, and every admin request would hang.
    pub(super) fn start(world: &World) -> Self {
        Self {
            reactor: world.executor.background_reactor("kafka-admin"),
            turns: Turns::with_pauses(),
            long_lists: FairQueue::with_share(MAX_LONG_LISTS, 1),
        }
    }
}
