//! The disk space that is reserved for the metadata store, and the capacities of queues between threads.

/// Disk space reserved so that the metadata store can open on a full disk. On opening, RocksDB flushes up to 24 MiB of
/// recovered writes and preallocates a 4 MiB manifest. Later it preallocates an 18 MiB write-ahead log.
pub const STORE_RESERVE_BYTES: u64 = 32 * 1024 * 1024;

/// Maximum number of tasks waiting to be started on one reactor.
pub const MAX_QUEUED_REACTOR_TASKS: usize = 64;

/// Capacity of the lab's queues of keys and of HTTP actions. A sender waits while its queue is full.
pub(crate) const MAX_LAB_QUEUED_INPUTS: usize = 16;
