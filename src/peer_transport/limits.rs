//! The limits of connections between nodes that other modules also depend on.

use std::time::Duration;

/// How long a node waits for the first byte of a connection from another node. That byte names the traffic type.
/// An overloaded node can pause for over a second between connecting and writing. A long wait is safe, because
/// `MAX_PEER_HANDSHAKES` bounds the waiting connections.
pub(crate) const LANE_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of concurrent liveness probes. Needing more suggests that this node's own network has failed.
pub(crate) const MAX_PROBES: usize = 16;

/// Maximum bytes of records per replication connection that are sent but not yet processed by the follower.
pub(crate) const REPLICATION_CREDIT_BYTES: u32 = 16 * 1024 * 1024;
