//! Probes the nodes that a controller has lost contact with, and reports the results to that controller.
//!
//! Each node has at most one probe in flight. Nothing is reported if the probe could not be sent.

use std::sync::Arc;

use tracing::debug;

use crate::base::ids::NodeId;
use crate::base::limits::MAX_PROBES;
use crate::broker::Broker;
use crate::net::{LivenessResult, Prober};
use crate::rpc::controller as proto;
use proto::session_request::Message;

/// The indirect probes that one controller has requested.
pub(crate) struct IndirectProber {
    broker: Broker,
    probes: Prober,
}

impl IndirectProber {
    pub(crate) fn new(broker: Broker) -> Self {
        let probes = Prober::new(Arc::clone(&broker.world().network));
        Self { broker, probes }
    }

    /// Starts probing those of the nodes whose address is in the metadata.
    pub(crate) fn probe(&mut self, silent: impl Iterator<Item = NodeId>) {
        let image = self.broker.image();
        for node in silent.take(MAX_PROBES).filter(|node| *node != self.broker.node()) {
            let Some(known) = image.nodes().get(node) else { continue };
            self.probes.start(node, known.registration.peer_address.clone());
        }
    }

    /// Returns the next probe result to report to the controller. Stays pending while no probe is in flight.
    pub(crate) async fn next_probe_report(&mut self) -> Message {
        loop {
            let (node, result) = self.probes.next().await;
            debug!(event = "broker.peer_probed", %node, ?result, "probed a node on behalf of a controller");
            let context = &self.broker.0.context;
            match result {
                LivenessResult::Alive => {
                    context.suspects.on_connected(node);
                    return Message::ReachableNodes(proto::ReachableNodes { node_ids: vec![node.0] });
                }
                LivenessResult::Unresponsive => {
                    context.suspects.on_disconnected(node, context.now());
                    return Message::UnreachableNodes(proto::UnreachableNodes { node_ids: vec![node.0] });
                }
                LivenessResult::Unknown => {}
            }
        }
    }
}
