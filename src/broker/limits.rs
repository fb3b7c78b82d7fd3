//! The timeouts and backoffs of a broker's requests to controllers, coordinators and other brokers.

use std::time::Duration;

/// How long a broker waits for an active controller before it reports that there is none.
pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

/// Backoff before retrying a request to a controller.
pub(crate) const CONTROLLER_RETRY: Duration = Duration::from_millis(20);

/// A broker reconnects, possibly to another controller, if its metadata stream or session is silent for this long.
pub(super) const FEED_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a coordinator waits for its records to commit before responding: Kafka's `offsets.commit.timeout.ms`.
pub(super) const COORDINATOR_COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a request waits for a coordinator that is being loaded. A failed load is retried after the same time.
pub(super) const COORDINATOR_LOAD_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for a Kafka request between brokers. It is longer than a query waits for a load and a commit.
pub(crate) const PEER_REQUEST_TIMEOUT: Duration =
    COORDINATOR_LOAD_TIMEOUT.saturating_mul(2).saturating_add(COORDINATOR_COMMIT_TIMEOUT);

/// How long the first request that needs an internal topic waits for an active controller to create it.
pub(super) const INTERNAL_TOPIC_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a client's request waits for the delivery state to be committed. Kafka's default is the same.
pub(crate) const SHARE_WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// The delay before a leader tries again to load a partition whose state it was not allowed or able to create.
pub(super) const SHARE_LOAD_BACKOFF: Duration = Duration::from_millis(250);
