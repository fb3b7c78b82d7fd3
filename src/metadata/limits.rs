//! The limits on what a request may store in the metadata, and the interval at which deleted topics are checked.

use std::time::Duration;

/// How often the active controller looks for expired deleted topics, and a broker that keeps some checks its disks.
pub(crate) const PURGE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of partitions created per request, as in Kafka. Huge metadata entries delay all other entries.
pub(crate) const MAX_PARTITIONS_PER_REQUEST: usize = 10_000;

/// Maximum length of any string in a user's command, and of a setting's value. Kafka's protocol has the same limit.
pub(crate) const MAX_STRING_BYTES: usize = i16::MAX as usize;

/// Maximum length of a setting's name. Only the name of a listener in a prefix can make one long.
pub(crate) const MAX_CONFIG_NAME_BYTES: usize = 1024;

/// Maximum length of a stored principal, resource name, host, client id or salt. It fits long certificate subjects.
pub(crate) const MAX_SECURITY_NAME_BYTES: usize = 1024;

/// Maximum number of ACLs, users or quota entities that one request may change. Kafka has the same limit.
pub(crate) const MAX_SECURITY_CHANGES: usize = 10_000;

/// The permitted iteration counts of a SCRAM credential, as in Kafka. The maximum bounds the cost of a password check.
pub(crate) const SCRAM_ITERATIONS_RANGE: std::ops::RangeInclusive<u32> = 4096..=16_384;

/// Maximum length of a value that can be set while the metadata is full. Only a padded value is longer.
pub(crate) const MAX_ESSENTIAL_VALUE_BYTES: usize = 32;
