//! Types for the result of an append, and for appends that are parked until this replica becomes the leader.

use std::collections::VecDeque;

use tokio::sync::oneshot;

use super::PartitionError;
use crate::base::clock::WallMillis;
use crate::base::ids::Offset;
use crate::record::Batch;
use crate::replica::leader::Acks;

/// The result of a successful append, or of the original append if the batch was a duplicate.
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
pub(super) struct ParkedAppends {
    pub(super) queue: VecDeque<QueuedAppend>,
    pub(super) bytes: usize,
    pub(super) last_id: u64,
}

pub(super) struct QueuedAppend {
    pub(super) id: u64,
    pub(super) batches: Vec<Batch>,
    pub(super) acks: Acks,
    pub(super) bytes: usize,
    pub(super) reply: oneshot::Sender<Result<AppendResult, PartitionError>>,
}
