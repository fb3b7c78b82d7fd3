//! The few limits that unrelated modules share. Every other limit is defined next to the code that enforces it.

use std::time::Duration;

/// Maximum size of a record batch, and so the upper bound of `max.message.bytes`. A batch is replicated in one message,
/// which delays all other partitions on the same connection.
pub const MAX_BATCH_BYTES: usize = 32 * 1024 * 1024;

/// Backoff after `accept` fails. Without free file descriptors, an immediate retry would only waste CPU.
pub(crate) const ACCEPT_RETRY: Duration = Duration::from_millis(50);

/// How long a stopping leader waits for the leadership transfer to complete.
pub const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_millis(500);

/// Maximum number of partitions listed in one log message. The rest are only counted.
pub(crate) const MAX_LOGGED_PARTITIONS: usize = 10;

/// Maximum number of initial voters. A larger Raft quorum would be slower and no safer.
pub(crate) const MAX_INITIAL_VOTERS: usize = 15;

/// A full log directory becomes usable again once this percentage of its disk, or `MIN_FREE_BYTES`, is free.
pub(crate) const MIN_FREE_PERCENT: u64 = 5;
pub(crate) const MIN_FREE_BYTES: u64 = 64 * 1024 * 1024;

/// A broker drops its copies of deleted topics when less than this percentage of a disk and less than
/// `PURGE_FREE_BYTES` are free. The margin lasts until their files are deleted.
const PURGE_FREE_PERCENT: u64 = 10;

/// The largest margin of free space. On a large disk, the percentage alone would purge topics much too early.
pub(crate) const PURGE_FREE_BYTES: u64 = 5 * 1024 * 1024 * 1024;

/// Returns the free space below which a disk of this size loses its copies of deleted topics.
pub(crate) fn purge_margin(total_bytes: u64) -> u64 {
    PURGE_FREE_BYTES.min(total_bytes / 100 * PURGE_FREE_PERCENT)
}
