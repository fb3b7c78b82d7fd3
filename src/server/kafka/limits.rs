//! How long Kafka requests wait for a new partition leader or for an active controller.

use std::time::Duration;

/// How long a follower holds client requests after the leader dies, in case the follower becomes the new leader.
pub(super) const MAX_PARKED: Duration = Duration::from_millis(300);

/// How long a configuration change waits for an active controller. These requests carry no timeout.
pub(super) const ALTER_CONFIGS_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a request about the quorum waits for an active controller. These requests carry no timeout.
pub(super) const KAFKA_QUORUM_TIMEOUT: Duration = Duration::from_secs(5);
