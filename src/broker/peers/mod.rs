//! Tracks other brokers and sends requests to them.

mod backlogs;
pub(crate) mod connections;
mod end_offsets;
pub(crate) mod recently_fenced;
pub(super) mod requests;
pub(super) mod state;
pub(crate) mod suspect_wait;

use super::Broker;
use crate::metadata::nodes::Node;
use state::PeerState;

/// The other brokers, as one broker sees them. [`Broker::peers`] returns this handle.
#[derive(Clone, Copy)]
pub(crate) struct Peers<'a> {
    broker: &'a Broker,
    state: &'a PeerState,
}

impl<'a> Peers<'a> {
    pub(super) fn new(broker: &'a Broker, state: &'a PeerState) -> Self {
        Self { broker, state }
    }

    /// Returns whether a broker is advertised to clients. Unfenced and very recently fenced brokers are advertised.
    pub(crate) fn is_advertised(self, node: &Node) -> bool {
        self.state.recently_fenced.is_advertised(node, self.broker.now())
    }

    /// Returns whether clients may still have a fenced or removed broker cached as their coordinator.
    pub(crate) fn may_have_stale_coordinators(self) -> bool {
        self.state.recently_fenced.may_be_cached(self.broker.now())
            || self.broker.image().nodes().iter().any(Node::is_fenced)
    }
}
