//! Counts the Raft traffic of a controller, for metrics.

use std::sync::Arc;
use std::time::Duration;

use crate::base::sync::Mutex;

/// Totals since the controller started.
#[derive(Clone, Copy, Default)]
pub(crate) struct RaftCounts {
    /// The entries that this node proposed as the leader, and that were committed.
    pub committed_entries: u64,
    /// The total time from proposing those entries until they were committed and applied.
    pub commit_time: Duration,
    /// The entries of users' commands that this node had to build again, because another entry was written first.
    pub discarded_entries: u64,
    /// The entries that this node accepted from a leader.
    pub received_entries: u64,
    /// The requests that this node sent to other controllers.
    pub requests: u64,
    pub request_bytes: u64,
    /// The responses to those requests.
    pub responses: u64,
    pub response_bytes: u64,
}

/// A handle to the counts. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct RaftCounters(Arc<Mutex<RaftCounts>>);

impl RaftCounters {
    pub fn get(&self) -> RaftCounts {
        *self.0.lock()
    }

    pub fn update(&self, change: impl FnOnce(&mut RaftCounts)) {
        change(&mut self.0.lock());
    }
}
