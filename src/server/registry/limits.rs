//! The limits on the memory and the time that a schema registry request takes, on its own node and on the leader.

use std::time::Duration;

/// The bytes of the requests in progress on a registry port. The leader has the same limit for the requests of all
/// nodes.
pub(super) const MAX_REGISTRY_BUFFERED_BYTES: usize = 64 * 1024 * 1024;

/// The memory that a request takes in addition to its body, so that the limit above also bounds the number of requests.
pub(super) const REGISTRY_REQUEST_OVERHEAD_BYTES: usize = 16 * 1024;

/// How long a node waits for a request's body, and then for the registry's leader. It is below the timeouts of clients
/// and of admin commands, so that they learn the reason for a failure.
pub(super) const REGISTRY_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
