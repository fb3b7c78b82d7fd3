//! Limits of the client ports: the wait for a starting node, and the size of a DescribeConfigs request.

use std::time::Duration;

/// How long a starting node keeps client connections waiting before closing them, so that clients try other nodes.
pub(crate) const MAX_STARTUP_HOLD: Duration = Duration::from_secs(5);

/// Maximum number of groups per DescribeConfigs request. Even an unknown group adds kilobytes to the response.
pub const MAX_DESCRIBED_GROUP_CONFIGS: usize = 2_000;
