//! Types for the result of an append, and for appends that wait in a queue until this replica becomes the leader.

use std::collections::VecDeque;

use tokio::sync::oneshot;

use crate::base::clock::WallMillis;
use crate::base::ids::Offset;
use crate::base::ledger::Owner;
use crate::partition::PartitionError;
use crate::record::Batch;
use crate::replication_rules::leader::Acks;

/// The result of a successful append. For a duplicate batch, it describes the copy that is already in the log.
#[derive(Debug)]
pub struct AppendResult {
    pub base: Offset,
    /// The timestamp assigned by the broker, if `message.timestamp.type=LogAppendTime`.
    pub append_time: Option<WallMillis>,
    pub log_start: Offset,
    /// A receiver that completes when the records are committed, or `None` if the producer need not wait.
    pub committed: Option<oneshot::Receiver<Result<(), PartitionError>>>,
}

/// The appends that are waiting for this replica to become the leader, oldest first.
#[derive(Default)]
pub(crate) struct ParkedAppends {
    pub(crate) queue: VecDeque<QueuedAppend>,
    pub(crate) bytes: usize,
    pub(crate) last_id: u64,
}

pub(crate) struct QueuedAppend {
    pub(crate) id: u64,
    pub(crate) batches: Vec<Batch>,
    pub(crate) acks: Acks,
    pub(crate) writer: Owner,
    pub(crate) bytes: usize,
    pub(crate) reply: oneshot::Sender<Result<AppendResult, PartitionError>>,
}
