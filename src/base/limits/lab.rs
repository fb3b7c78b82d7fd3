//! The limits of `dohle lab`.

use std::time::Duration;

/// Maximum number of nodes in a lab. Each has its own colour, and their cards fit side by side in 80 columns.
pub(crate) const MAX_LAB_NODES: usize = 6;

/// The numbers of timeline entries and latency samples that the lab keeps. They fill a very large terminal.
pub(crate) const MAX_LAB_EVENTS: usize = 200;
pub(crate) const MAX_LAB_SAMPLES: usize = 500;

/// Capacity of the queues of keys and of HTTP actions. A sender waits while its queue is full.
pub(crate) const MAX_LAB_QUEUED_INPUTS: usize = 16;

/// Maximum number of connections to the lab's web console. A browser opens about six.
pub(crate) const MAX_LAB_CONNECTIONS: usize = 256;

/// Maximum number of bytes that the lab reads from a node's log at a time, so that debug logging cannot stall it.
pub(crate) const MAX_LAB_LOG_READ_BYTES: u64 = 256 * 1024;

/// How long a quitting lab waits for outstanding acknowledgements, and then for the records to be read back. Both are
/// short, because the cluster may be unable to respond.
pub(crate) const LAB_FLUSH_TIMEOUT: Duration = Duration::from_millis(500);
pub(crate) const LAB_READ_BACK_TIMEOUT: Duration = Duration::from_secs(3);
