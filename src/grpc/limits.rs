//! The limits and timeouts of gRPC calls that both the caller and the server must know.

use std::ops::RangeInclusive;
use std::time::Duration;

/// Maximum size of a message between nodes. Metadata entries are far smaller, so no valid peer exceeds it.
pub(crate) const MAX_PEER_MESSAGE_BYTES: usize = 32 * 1024 * 1024;

/// A rebalance plan considers the sizes of only the largest partitions, up to this many.
pub(crate) const MAX_REBALANCE_SIZES: usize = 10_000;

/// The most partitions in one `Partitions/Elect` call. With the longest topic names, the request stays below 256 KiB.
pub(crate) const MAX_ELECTIONS_PER_REQUEST: usize = 500;

/// The size of one `Records/Produce` call. It leaves room for a record of twice the default `max.message.bytes`.
pub(crate) const MAX_ADMIN_PRODUCE_BYTES: usize = 2 * 1024 * 1024;
pub(crate) const MAX_ADMIN_PRODUCE_RECORDS: usize = 4_000;

/// Record headers in one such call. An empty header has 2 bytes in the request, but takes 56 bytes of memory.
pub(crate) const MAX_ADMIN_PRODUCE_HEADERS: usize = 64 * 1024;

/// The longest time that a followed log waits for the metadata history before it shows a change without its origin. The
/// history can be unavailable, and changes must still appear. `dohle metadata log` waits this long.
pub(crate) const MAX_LOG_FOLLOW_DELAY: Duration = Duration::from_secs(5);

/// The period that `dohle events` shows by default.
pub(crate) const DEFAULT_EVENTS_AGE: Duration = Duration::from_secs(60 * 60);

/// How long an admin command waits for a response. It allows for a node that waits for an active controller.
pub(crate) const ADMIN_REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a node waits for a leader's log sizes. A frozen broker delays `dohle topic list` by this much.
pub(crate) const LOG_STATS_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The durations for which brokers measure their clients. The longest fits in `ADMIN_REQUEST_TIMEOUT`.
pub(crate) const CLIENT_MEASUREMENT_TIME: RangeInclusive<Duration> =
    Duration::from_millis(100)..=Duration::from_secs(10);

/// The clients in one report, from a broker or an admin port. Reports are merged on the admin port's thread.
pub(crate) const MAX_REPORTED_CLIENTS: usize = 200;

/// The upper bounds of the buckets in which brokers report produce latencies. All releases must use the same ones.
pub(crate) const PRODUCE_LATENCY_BOUNDS_SECONDS: [f64; 31] = [
    0.0001, 0.00015, 0.0002, 0.0003, 0.0005, 0.0007, 0.001, 0.0015, 0.002, 0.003, 0.005, 0.007, 0.01, 0.015, 0.02,
    0.03, 0.05, 0.07, 0.1, 0.15, 0.2, 0.3, 0.5, 0.7, 1.0, 1.5, 2.0, 3.0, 5.0, 7.0, 10.0,
];

/// How long an admin caller may leave a response unread, a ping unanswered, or records uncommitted. It allows for a
/// person who reads in a pager, and is the default of a Kafka consumer's `max.poll.interval.ms`.
pub(crate) const ADMIN_STALL_TIMEOUT: Duration = Duration::from_secs(300);

/// How long an explanation waits for the metadata history. Nodes may be frozen, so a partial result must arrive within
/// seconds.
pub(crate) const EXPLAIN_HISTORY_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a node may take to survey the source of a mirror.
pub(crate) const MIRROR_SURVEY_TIMEOUT: Duration = Duration::from_secs(65);

/// The longest time for which a planned promotion waits for a mirror to catch up.
pub(crate) const MAX_PROMOTION_WAIT: Duration = Duration::from_secs(600);

/// The further time that the check before a promotion may take, to finish its last requests to the source.
pub(crate) const PROMOTION_CHECK_MARGIN: Duration = Duration::from_secs(20);
