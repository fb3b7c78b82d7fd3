//! Statistics on the time from a node's failure until its partitions have new leaders.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crate::controller::liveness::FenceReason;

/// The failover times since this controller started, grouped by how the failure was detected. Clones share them.
#[derive(Clone, Default)]
pub struct FailoverStats(Arc<Mutex<BTreeMap<FenceReason, FailoverTimes>>>);

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct FailoverTimes {
    pub count: u64,
    /// The sum of the times from last contact with a node until the new leaders were committed.
    pub total: Duration,
}

impl FailoverStats {
    pub(crate) fn record(&self, reason: FenceReason, duration: Duration) {
        let mut times = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let times = times.entry(reason).or_default();
        times.count += 1;
        times.total += duration;
    }

    pub fn times(&self) -> BTreeMap<FenceReason, FailoverTimes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
