//! The limits and timeouts that several parts of `server/kafka` and its users share.

use std::time::Duration;

/// How long a follower holds client requests after the leader dies, in case the follower becomes the new leader.
pub(super) const MAX_PARKED: Duration = Duration::from_millis(300);

/// Upper bound on the timeout that a client may request for an operation that needs the active controller.
pub(super) const MAX_COMMAND_TIMEOUT: Duration = Duration::from_secs(300);

/// How long a configuration change waits for an active controller. These requests carry no timeout.
pub(super) const ALTER_CONFIGS_TIMEOUT_MS: i32 = 30_000;

/// How long a request about the quorum waits for an active controller. These requests carry no timeout.
pub(super) const KAFKA_QUORUM_TIMEOUT: Duration = Duration::from_secs(5);
