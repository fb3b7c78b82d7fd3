//! The limits of the metadata history.

use std::time::Duration;

/// The length at which the client id, the address and the reason of a change are cut. A client id may have 32 KB, and
/// every change would carry it.
pub(crate) const MAX_ORIGIN_FIELD_BYTES: usize = 256;

/// A segment ends once its changes take this many bytes, or four times the size of its snapshot if that is more. Small
/// segments make lookups fast, and the factor limits the space that snapshots take.
pub(crate) const HISTORY_SEGMENT_BYTES: u64 = 4 * 1024 * 1024;

/// A segment covers at most this fraction of each retention limit, because only whole segments are deleted.
pub(crate) const HISTORY_SEGMENTS_PER_RETENTION: u64 = 8;

/// Segments expire at most this many times faster than real time, so that a clock that jumps deletes them slowly.
pub(crate) const HISTORY_EXPIRY_SPEEDUP: i64 = 24;

/// A change that is this much older than the one before it shows that a clock has jumped, and ends the segment.
pub(crate) const HISTORY_CLOCK_TOLERANCE_MS: i64 = 10_000;

/// The history leaves this much of its disk free, or a tenth of a small disk. That is more than a log directory needs.
pub(crate) const HISTORY_MIN_FREE_BYTES: u64 = 4 * super::MIN_FREE_BYTES;

/// A full disk does not shrink the history below this size. Deleting more would free little space, and would let a
/// producer erase the history.
pub(crate) const HISTORY_MIN_KEPT_BYTES: u64 = 4 * HISTORY_SEGMENT_BYTES;

/// The interval between checks of retention and free space, and between attempts after an error.
pub(crate) const HISTORY_CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// The size of one read. It keeps the encoding of a reply short, because that happens on Raft's thread.
pub(crate) const HISTORY_READ_BYTES: u64 = 256 * 1024;

/// Reads that a controller serves at once. Each holds one buffer.
pub(crate) const MAX_HISTORY_READS: usize = 128;

/// How long a controller holds a call while it waits for new changes.
pub(crate) const HISTORY_WAIT: Duration = Duration::from_millis(700);

/// How long a node waits for the other controllers' lists of segments, if it has one that is up to date. A frozen
/// controller delays a query by this much.
pub(crate) const HISTORY_LIST_TIMEOUT: Duration = Duration::from_millis(1_500);

/// How long a node waits for one call, or for a followed controller to record a change that the node has applied.
pub(crate) const HISTORY_READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Queries on one node, in total and for one user. Each holds an image of its own.
pub(crate) const MAX_HISTORY_REPLAYS: usize = 16;
pub(crate) const MAX_HISTORY_REPLAYS_PER_USER: usize = 4;

/// Results that a streamed query may produce ahead of its caller. Each can hold a copy of what one command changed.
pub(crate) const MAX_QUEUED_HISTORY_RESULTS: usize = 4;
