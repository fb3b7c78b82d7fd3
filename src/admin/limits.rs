//! The limits and intervals that several admin services share, or that they share with `node`.

use std::time::Duration;

/// How often a node rereads its secret file. File notifications would miss the symlink swaps of Kubernetes.
pub(crate) const SECRET_RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// How often a node's health is checked for those who watch it. A change reaches them at most this late.
pub(crate) const HEALTH_POLL: Duration = Duration::from_secs(1);

/// The size of a request that only names a service, a symbol or a debug file. Health checks need no login.
pub(super) const MAX_ADMIN_LOOKUP_BYTES: usize = 1024;

/// How long a relayed request retries a step while coordinators or partition leaders are changing. It is below
/// `RELAYED_OPERATION_TIMEOUT`, so that the caller gets the error of the step.
pub(super) const RELAY_RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// The causes of unhealthy partitions, and the unhealthy nodes, that an explanation lists. The limit keeps it readable
/// during a large outage.
pub(super) const MAX_EXPLAINED_CAUSES: usize = 20;
