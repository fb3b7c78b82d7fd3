//! The state that the calls of the `Records` service share.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};

use tokio::sync::oneshot;
use tonic::Status;

use crate::base::World;
use crate::base::sync::Mutex;
use crate::client::{KafkaCluster, RecordWriter};
use crate::security::Principal;
use crate::server::http_auth::Limiter;
use crate::server::lazy_reactor::LazyReactor;

/// `Records/Consume` calls on one node. Each holds a decompressed batch, and a fetch response from each broker.
const MAX_RECORD_READERS: usize = 16;
const MAX_RECORD_READERS_PER_USER: usize = 4;

/// `Records/Produce` calls in progress on one node, and producers that the node keeps for further calls.
pub(super) const MAX_ADMIN_PRODUCE_CALLS: usize = 16;
const MAX_ADMIN_PRODUCE_CALLS_PER_USER: usize = 8;

/// Everything about a caller that affects its permissions: its name, its address, and whether it has the admin token.
pub(super) type CallerKey = (Principal, IpAddr, bool);

/// The channel on which a reader reports the result of a commit.
type CommitReply = oneshot::Sender<Result<bool, Status>>;

/// The readers that wait for a `Commit` call, by commit token.
pub(super) type PendingCommits = BTreeMap<String, (Principal, oneshot::Sender<CommitReply>)>;

pub(super) struct RecordsState {
    pub reactor: LazyReactor,
    pub readers: Limiter,
    pub produce_calls: Limiter,
    /// The writers of recent callers. A writer is reused because partitions remember every producer id for a day.
    pub writers: Arc<Mutex<BTreeMap<CallerKey, Weak<CachedWriter>>>>,
    pub commits: Arc<Mutex<PendingCommits>>,
}

pub(super) struct CachedWriter {
    pub cluster: KafkaCluster,
    pub writer: RecordWriter,
}

impl RecordsState {
    pub fn new(world: &World) -> Self {
        Self {
            reactor: LazyReactor::new(world, "admin-records"),
            readers: Limiter::new("record readers", MAX_RECORD_READERS, MAX_RECORD_READERS_PER_USER),
            produce_calls: Limiter::new(
                "concurrent Produce calls",
                MAX_ADMIN_PRODUCE_CALLS,
                MAX_ADMIN_PRODUCE_CALLS_PER_USER,
            ),
            writers: Arc::default(),
            commits: Arc::default(),
        }
    }
}
