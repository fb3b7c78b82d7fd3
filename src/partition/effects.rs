//! Work that a partition cannot do while holding its lock. `broker/effects.rs` executes these effects.
//!
//! Effects are queued only after the lock is released. Each partition has a bounded number in flight (one ISR proposal,
//! one flush, one open request, and so on), so the queue size is bounded by the partition count.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::Notify;

use super::Partition;
use crate::base::ids::{LeaderEpoch, Offset};
use crate::base::time::Millis;
use crate::log::LogError;
use crate::replica::StreamId;
use crate::replica::effect::{Ack, ReplicaFault};
use crate::replica::isr::IsrProposal;

/// An action that the broker performs on behalf of a partition.
pub enum PartitionEffect {
    /// Sends an ISR proposal to the active controller. The result must always be passed to `on_proposal_outcome`.
    Propose(Arc<Partition>, IsrProposal),
    /// Calls `Partition::tick` at the given time.
    WakeAt(Arc<Partition>, Millis),
    /// Flushes the partition's log to disk.
    Flush(Arc<Partition>),
    /// Marks the whole log directory as failed after a disk error (`broker/handle.rs`).
    DiskFailed(Arc<Partition>, LogError),
    /// Marks only this partition as failed, because its log failed but the disk did not (`broker/partitions.rs`).
    LogFailed(Arc<Partition>, Arc<str>),
    /// Marks the partition's log directory as full (`full_log_dirs.rs`).
    DiskFull(Arc<Partition>),
    /// Schedules log maintenance, such as segment deletion, to run soon (`broker/storage/maintenance.rs`).
    Maintenance(Arc<Partition>),
    /// Truncates a follower's log to the offset if the leader epoch is still current. Runs on a worker.
    Truncate(Arc<Partition>, Offset, LeaderEpoch),
    /// Empties a follower's log and restarts it at the offset, if the leader epoch is still current. Used when the
    /// leader has committed and deleted all of the follower's records. Runs on a worker.
    ResetLog(Arc<Partition>, Offset, LeaderEpoch),
    /// Opens a replication stream to the leader after the given delay in milliseconds.
    Open(Arc<Partition>, u64),
    /// Sends an acknowledgement to the leader on the replication stream.
    Acknowledge(Arc<Partition>, Ack),
    /// Closes a follower's stream, which makes the follower reopen it.
    RejectStream(StreamId),
    /// Reports a fault that stopped the replica. The replica keeps its data.
    Fault(Arc<Partition>, ReplicaFault),
}

/// A FIFO queue of the pending effects of all partitions.
#[derive(Default)]
pub struct PartitionEffects {
    queue: Mutex<VecDeque<PartitionEffect>>,
    notify: Notify,
}

impl PartitionEffects {
    pub(super) fn push(&self, effects: impl IntoIterator<Item = PartitionEffect>) {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner).extend(effects);
        self.notify.notify_one();
    }

    /// Waits until at least one effect is queued, then returns all queued effects.
    pub async fn next(&self) -> VecDeque<PartitionEffect> {
        loop {
            let pending = std::mem::take(&mut *self.queue.lock().unwrap_or_else(PoisonError::into_inner));
            if !pending.is_empty() {
                return pending;
            }
            self.notify.notified().await;
        }
    }
}
