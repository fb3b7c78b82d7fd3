//! The limits of a replication connection, which apply to both the leader and the follower.

use std::time::Duration;

/// Timeout for two brokers to connect and complete the replication handshake.
pub(super) const REPLICATION_HELLO_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of partitions that may wait to start replicating on one connection.
pub(super) const MAX_PENDING_STREAM_OPENS: usize = 1024;

/// Maximum number of partitions in one frame of acknowledgements or high watermarks.
pub(super) const MAX_PARTITIONS_PER_FRAME: usize = 4096;
