//! The two threads on which `background.rs` runs requests, and the state that the requests on each one share.
//!
//! A request is decoded in one poll, and its response is encoded in one. For a large request, such a poll can take
//! seconds if the thread gets little CPU. Large requests therefore have their own thread, and delay only each other.

use std::sync::Arc;

use crate::base::World;
use crate::base::executor::Reactor;
use crate::base::fair_queue::FairQueue;
use crate::base::ledger::Owner;
use crate::base::turns::Turns;

/// The size up to which a request counts as small. It is more than ordinary applications send.
///
/// Their lookups must not move, however many partitions they describe. Applications send Metadata on the connection
/// that also carries Produce, and after a failover thousands of them do so at once. A single low-priority thread would
/// slow both the failover and the produce requests that wait behind those lookups.
pub(super) const MAX_SMALL_REQUEST_BYTES: usize = 16 * 1024;

/// The number of principals that can have a request with a long list in progress on each reactor. The largest budget of
/// a response is that of DescribeConfigs, with which this bounds the memory of the results on both reactors to 1 GiB.
const MAX_LONG_LISTS: usize = 2;

/// A node's low-priority reactors for Kafka requests.
pub(super) struct BackgroundReactors {
    small: BackgroundReactor,
    large: BackgroundReactor,
}

impl BackgroundReactors {
    /// Starts the threads at once. If one started with its first request, the node might have reached its limit of
    /// processes by then, and every such request would hang.
    pub(super) fn start(world: &World) -> Self {
        Self {
            small: BackgroundReactor::start(world, "kafka-admin"),
            large: BackgroundReactor::start(world, "kafka-large"),
        }
    }

    /// Returns the reactor for a request with a body of this size.
    pub(super) fn select(&self, body_bytes: usize) -> &BackgroundReactor {
        if body_bytes > MAX_SMALL_REQUEST_BYTES { &self.large } else { &self.small }
    }
}

/// One low-priority reactor.
pub(super) struct BackgroundReactor {
    pub reactor: Arc<dyn Reactor>,
    pub turns: Turns,
    /// The requests that are handled in steps. Each reactor has its own, so a small one never waits for a large one.
    pub long_lists: FairQueue<Owner>,
}

impl BackgroundReactor {
    fn start(world: &World, name: &'static str) -> Self {
        Self {
            reactor: world.executor.background_reactor(name),
            turns: Turns::with_pauses(),
            long_lists: FairQueue::with_share(MAX_LONG_LISTS, 1),
        }
    }
}
