//! Probes nodes that have missed heartbeats, and publishes the list of these suspects for indirect probes.
//!
//! Each node has at most one probe in flight. Every session sends the list to its broker. The probe results are
//! interpreted in `controller/liveness.rs`.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::watch;
use tracing::info;

use crate::base::ids::NodeId;
use crate::base::limits::MAX_PROBES;
use crate::base::network::Network;
use crate::net::{LivenessResult, Prober};

/// A receiver for the nodes that have missed heartbeats, which sessions forward to the brokers.
pub(crate) type SuspectsReceiver = watch::Receiver<Vec<NodeId>>;

/// The prober that checks on nodes that have missed heartbeats.
pub(crate) struct SuspectProber {
    me: NodeId,
    suspects_tx: watch::Sender<Vec<NodeId>>,
    probes: Prober,
    /// The nodes that have been logged as suspects since their last heartbeat.
    logged: BTreeSet<NodeId>,
}

impl SuspectProber {
    pub fn new(me: NodeId, network: Arc<dyn Network>, suspects_tx: watch::Sender<Vec<NodeId>>) -> Self {
        Self { me, suspects_tx, probes: Prober::new(network), logged: BTreeSet::new() }
    }

    /// Records a heartbeat from `node`, so that the node is logged again if it becomes a suspect.
    pub fn on_heartbeat(&mut self, node: NodeId) {
        self.logged.remove(&node);
    }

    /// Probes each suspect at its address, and publishes the list so that the brokers probe them too.
    pub fn probe(&mut self, mut suspects: Vec<(NodeId, String)>) {
        suspects.truncate(MAX_PROBES);
        let list: Vec<NodeId> = suspects.iter().map(|(node, _)| *node).collect();
        // Log each node once, because a node that responds to probes without sending heartbeats is suspected
        // repeatedly. If this node is a suspect, its broker just has no session yet.
        for node in list.iter().filter(|node| **node != self.me) {
            if self.logged.insert(*node) {
                info!(event = "node.unresponsive", %node, "node missed heartbeats, probing it");
            }
        }
        self.suspects_tx.send_if_modified(|current| {
            *current != list && {
                *current = list;
                true
            }
        });
        for (node, address) in suspects {
            self.probes.start(node, address);
        }
    }

    /// Waits for the next probe result. Stays pending while no probe is in flight.
    pub async fn next(&mut self) -> (NodeId, LivenessResult) {
        self.probes.next().await
    }
}
