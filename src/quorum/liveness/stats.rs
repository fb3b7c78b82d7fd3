//! Records each node's last heartbeat, and the time from a node's failure until its partitions have new leaders.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use crate::base::ids::{BrokerEpoch, MetadataIndex, NodeId};
use crate::base::sync::Mutex;
use crate::controller::liveness::FenceReason;

/// The number of recent failovers whose election time the active controller reports. The console shows fewer.
const MAX_ELECTION_TIMES: usize = 16;

/// The durations of failovers since this controller started, grouped by detection method. Clones share the data.
#[derive(Clone, Default)]
pub(crate) struct FailoverStats(Arc<Mutex<BTreeMap<FenceReason, FailoverTimes>>>);

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct FailoverTimes {
    pub count: u64,
    /// The total failover time. A failover lasts from the last contact with a node until new leaders are committed.
    pub total: Duration,
}

impl FailoverStats {
    pub(crate) fn record(&self, reason: FenceReason, duration: Duration) {
        let mut times = self.0.lock();
        let times = times.entry(reason).or_default();
        times.count += 1;
        times.total += duration;
    }

    pub fn times(&self) -> BTreeMap<FenceReason, FailoverTimes> {
        self.0.lock().clone()
    }
}

/// How long the latest entries that moved leaders off a node took to build and commit, in microseconds by log index.
/// They are kept in memory, because an entry cannot contain its own commit time. Clones share the data.
#[derive(Clone, Default)]
pub(crate) struct ElectionTimes(Arc<Mutex<BTreeMap<u64, u64>>>);

impl ElectionTimes {
    pub fn record(&self, index: MetadataIndex, duration: Duration) {
        let mut times = self.0.lock();
        times.insert(index.0, duration.as_micros().try_into().unwrap_or(u64::MAX));
        if times.len() > MAX_ELECTION_TIMES {
            times.pop_first();
        }
    }

    pub fn get(&self) -> BTreeMap<u64, u64> {
        self.0.lock().clone()
    }
}

/// The broker epoch and time of each node's last heartbeat. Clones share the data.
#[derive(Clone, Default)]
pub(crate) struct LastContacts(Arc<Mutex<BTreeMap<NodeId, (BrokerEpoch, Instant)>>>);

impl LastContacts {
    pub fn record(&self, node: NodeId, epoch: BrokerEpoch) {
        self.lock().insert(node, (epoch, Instant::now()));
    }

    /// Removes a node whose session stream has closed.
    pub fn remove(&self, node: NodeId) {
        self.lock().remove(&node);
    }

    /// Returns whether the node has an open session with this epoch and sent a heartbeat within `within`.
    pub fn is_recent(&self, node: NodeId, epoch: BrokerEpoch, within: Duration) -> bool {
        self.lock().get(&node).is_some_and(|(last_epoch, at)| *last_epoch == epoch && at.elapsed() < within)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, (BrokerEpoch, Instant)>> {
        self.0.lock()
    }
}
