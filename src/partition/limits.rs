//! The limits on the producers that a partition tracks, and on the names that it logs.

use std::time::Duration;

/// The most characters of a client-supplied name that are logged, so that a client cannot fill the log with long names.
pub(crate) const MAX_LOGGED_NAME_CHARS: usize = 255;

/// Maximum number of producers tracked per partition, as clients can choose any producer id. Above this limit, the
/// longest-idle producers are evicted, unless they have an open transaction or an uncommitted batch.
pub(super) const MAX_PRODUCERS_PER_PARTITION: usize = 10_000;

/// How long a producer may keep retrying a batch: the `delivery.timeout.ms` of Kafka's clients.
pub(crate) const PRODUCER_RETRY_WINDOW: Duration = Duration::from_secs(120);
