//! The state that the calls of the `Records` service share.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, OnceLock, Weak};

use tokio::sync::{Semaphore, oneshot};
use tonic::Status;

use crate::base::executor::Reactor;
use crate::base::limits::{MAX_ADMIN_PRODUCE_CALLS, MAX_RECORD_READERS};
use crate::client::{KafkaCluster, RecordWriter};
use crate::security::Principal;

/// Everything about a caller that affects its permissions: its name, its address, and whether it has the admin token.
pub(super) type CallerKey = (Principal, IpAddr, bool);

/// The channel on which a reader reports the result of a commit.
type CommitReply = oneshot::Sender<Result<bool, Status>>;

/// The readers that wait for a `Commit` call, by commit token.
pub(super) type PendingCommits = BTreeMap<String, (Principal, oneshot::Sender<CommitReply>)>;

pub(super) struct RecordsState {
    pub reactor: OnceLock<Arc<dyn Reactor>>,
    pub readers: Arc<Semaphore>,
    pub produce_calls: Arc<Semaphore>,
    /// The writers of recent callers. A writer is reused because partitions remember every producer id for a day.
    pub writers: Arc<Mutex<BTreeMap<CallerKey, Weak<CachedWriter>>>>,
    pub commits: Arc<Mutex<PendingCommits>>,
}

pub(super) struct CachedWriter {
    pub cluster: KafkaCluster,
    pub writer: RecordWriter,
}

impl Default for RecordsState {
    fn default() -> Self {
        Self {
            reactor: OnceLock::new(),
            readers: Arc::new(Semaphore::new(MAX_RECORD_READERS)),
            produce_calls: Arc::new(Semaphore::new(MAX_ADMIN_PRODUCE_CALLS)),
            writers: Arc::default(),
            commits: Arc::default(),
        }
    }
}
