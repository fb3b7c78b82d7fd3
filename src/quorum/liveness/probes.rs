//! Probes the ports of nodes that may have died, and publishes the list of suspects (nodes that missed heartbeats).
//!
//! Each session sends that list to its broker, which probes the suspects too. Each node has at most one probe in
//! flight. The probe results are interpreted in `controller/liveness.rs`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::info;

use crate::base::ids::NodeId;
use crate::base::network::Network;
use crate::peer_transport::limits::MAX_PROBES;
use crate::peer_transport::{LivenessResult, Prober};

/// Timeout for connecting to the port of a node that may be dead.
const PORT_PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Pause between two probes of a node's port, because a restarting process refuses connections for a moment.
const PORT_PROBE_PAUSE: Duration = Duration::from_millis(10);

/// A receiver for the list of nodes that have missed heartbeats. The controller forwards this list to the brokers.
pub(crate) type SuspectsReceiver = watch::Receiver<Vec<NodeId>>;

/// Checks whether nodes that have missed heartbeats are still running.
pub(crate) struct SuspectProber {
    me: NodeId,
    suspects_tx: watch::Sender<Vec<NodeId>>,
    probes: Prober,
    /// The nodes whose missed heartbeats have already been logged. A new heartbeat removes a node from this set.
    logged: BTreeSet<NodeId>,
}

impl SuspectProber {
    pub fn new(me: NodeId, network: Arc<dyn Network>, suspects_tx: watch::Sender<Vec<NodeId>>) -> Self {
        Self { me, suspects_tx, probes: Prober::new(network), logged: BTreeSet::new() }
    }

    /// Records a heartbeat from `node`. If the node misses heartbeats later, that will be logged again.
    pub fn on_heartbeat(&mut self, node: NodeId) {
        self.logged.remove(&node);
    }

    /// Probes each node that has missed heartbeats, and publishes the list so that the brokers probe those nodes too.
    pub fn probe(&mut self, mut suspects: Vec<(NodeId, String)>) {
        suspects.truncate(MAX_PROBES);
        let list: Vec<NodeId> = suspects.iter().map(|(node, _)| *node).collect();
        // Log each node once, because a node that responds to probes without sending heartbeats is suspected
        // repeatedly. Never log the local node: it is a suspect only while its broker has no session yet.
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

/// How many refused connections in a row mark a process as dead. A single refusal may just be a restart.
pub(crate) const PROBE_ATTEMPTS: usize = 2;

/// The result of probing a port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PortStatus {
    /// Every connection attempt was refused, so the process is dead.
    Refused,
    Open,
    /// The attempt timed out or failed for another reason, so the state of the process is unknown.
    Unknown,
}

impl fmt::Display for PortStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Refused => "refused",
            Self::Open => "open",
            Self::Unknown => "unknown",
        })
    }
}

/// Connects to `address`, and tries again if the connection is refused.
pub(crate) async fn probe_port(network: Arc<dyn Network>, address: String) -> PortStatus {
    for attempt in 0..PROBE_ATTEMPTS {
        if attempt > 0 {
            sleep(PORT_PROBE_PAUSE).await;
        }
        match timeout(PORT_PROBE_TIMEOUT, network.connect(&address)).await {
            Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {}
            Ok(Ok(_)) => return PortStatus::Open,
            Ok(Err(_)) | Err(_) => return PortStatus::Unknown,
        }
    }
    PortStatus::Refused
}
