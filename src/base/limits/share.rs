//! Limits of share groups.

use std::time::Duration;

/// Maximum distance between the oldest unfinished record of a partition and a delivered one. Whole batches are
/// delivered even beyond `share.partition.max.record.locks`, and a batch can hold millions of records.
pub(crate) const MAX_SHARE_WINDOW_RECORDS: i64 = 20_000;

/// Maximum number of partitions in all share sessions of a broker, plus the number whose state it has loaded.
pub(crate) const MAX_SHARE_PARTITIONS: usize = 200_000;

/// Maximum number of partitions in one share session that do not exist, or that its client may not read. Without it, a
/// client that may read no topic could use up `MAX_SHARE_PARTITIONS`.
pub(crate) const MAX_UNREADABLE_SHARE_PARTITIONS: usize = 50;

/// Maximum number of share groups in one partition of `__consumer_offsets`. Share groups do not expire.
pub(crate) const MAX_SHARE_GROUPS: usize = 1_000;

/// Maximum number of partitions whose state one partition of `__share_group_state` stores.
pub(crate) const MAX_SHARE_STATE_PARTITIONS: usize = 100_000;

/// Maximum number of partitions whose state one request loads or writes. With the largest windows, the message still
/// fits in `MAX_PEER_MESSAGE_BYTES`.
pub(crate) const MAX_SHARE_STATE_REQUEST_PARTITIONS: usize = 64;

/// How long a client's request waits for the delivery state to be committed. Kafka's default is the same.
pub(crate) const SHARE_WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// The delay before a request to an unavailable share coordinator is repeated.
pub(crate) const SHARE_RETRY_BACKOFF: Duration = Duration::from_millis(20);

/// The delay before a leader tries again to load a partition whose state it was not allowed or able to create.
pub(crate) const SHARE_LOAD_BACKOFF: Duration = Duration::from_millis(250);

/// How often expired locks are released. A lock can therefore last this much longer than its duration.
pub(crate) const SHARE_SWEEP_INTERVAL: Duration = Duration::from_millis(500);

/// How long a leader keeps the state of a partition that no consumer fetches from.
pub(crate) const SHARE_PARTITION_IDLE: Duration = Duration::from_secs(60);

/// The range of the size of one log read. Within it, the size follows the size of recently delivered records.
pub(crate) const MIN_SHARE_READ_BYTES: usize = 64 * 1024;
pub(crate) const MAX_SHARE_READ_BYTES: usize = 4 * 1024 * 1024;

/// The limits of one batch of dead letters. A record that does not fit gets a dead letter without its key and value.
pub(crate) const MAX_DEAD_LETTER_BATCH_RECORDS: usize = 1_000;
pub(crate) const MAX_DEAD_LETTER_BATCH_BYTES: usize = super::MAX_PEER_MESSAGE_BYTES / 2;

/// The minimum interval between two log messages about the dead letters of one group.
pub(crate) const SHARE_WARNING_INTERVAL: Duration = Duration::from_secs(10);
