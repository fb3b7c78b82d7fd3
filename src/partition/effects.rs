//! Work that is deferred until the partition lock is released: responses, wake-ups, and the effects that
//! `broker/effects.rs` executes.
//!
//! Effects are queued only after the lock is released. Each partition has a bounded number in flight (one ISR proposal,
//! one flush, one open request, and so on), so the queue size is bounded by the partition count.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock, Weak};

use tokio::sync::{Notify, oneshot};

use super::read::watch::{Watch, Watches};
use super::state::{LeaderStream, SendQueue};
use super::tiering::lead_state::TieringJob;
use super::write::appends::AppendResult;
use super::{Partition, PartitionError};
use crate::base::ids::{LeaderEpoch, Offset};
use crate::base::sync::Mutex;
use crate::base::time::Millis;
use crate::log::LogError;
use crate::replication_rules::StreamId;
use crate::replication_rules::effect::{Ack, ReplicaFault};
use crate::replication_rules::isr::IsrProposal;

/// An action that the broker performs on behalf of a partition.
pub enum PartitionEffect {
    /// Sends an ISR proposal to the active controller. The result must always be passed to `on_proposal_outcome`.
    Propose(Arc<Partition>, IsrProposal),
    /// Calls `Partition::tick` at the given time. An earlier call may replace it, because that returns the next time.
    WakeAt(Arc<Partition>, Millis),
    /// Flushes the partition's log to disk.
    Flush(Arc<Partition>),
    /// Marks the whole log directory as failed after a disk error (`broker/handle.rs`).
    DiskFailed(Arc<Partition>, LogError),
    /// Marks only this partition as failed, because its log failed but the disk did not (`broker/partitions.rs`).
    LogFailed(Arc<Partition>, Arc<str>),
    /// Moves leadership away from a damaged replica and rebuilds it.
    Damaged(Arc<Partition>),
    /// Marks the partition's log directory as full (`full_log_dirs.rs`).
    DiskFull(Arc<Partition>),
    /// Schedules log maintenance, such as segment deletion, to run soon (`broker/storage/maintenance.rs`).
    Maintenance(Arc<Partition>),
    /// Uploads for the leader of a tiered partition, or changes its remote log (`broker/tiering/`).
    Tier(Arc<Partition>, TieringJob),
    /// Truncates a follower's log to the given offset on a worker thread, unless the leader epoch has changed.
    Truncate(Arc<Partition>, Offset, LeaderEpoch),
    /// Empties a follower's log and restarts it at the given offset, unless the leader epoch has changed. Used when the
    /// follower is behind the leader's log start offset, or needs a full new copy. Runs on a worker thread.
    ResetLog(Arc<Partition>, Offset, LeaderEpoch),
    /// Durably records that the log may lack tombstones below its `expired_to` (R16), and then calls
    /// `Partition::on_expiry_saved`.
    SaveExpiry(Arc<Partition>),
    /// Performs the steps of `Partition::next_restart_work` until there are none (`broker/restarts.rs`).
    Restart(Arc<Partition>),
    /// Opens a replication stream to the leader after the given delay in milliseconds.
    Open(Arc<Partition>, u64),
    /// Closes a follower's stream, which makes the follower reopen it.
    RejectStream(StreamId),
    /// Reports a fault that stopped the replica. The replica keeps its data.
    Fault(Arc<Partition>, ReplicaFault),
}

/// The connection on which a follower sends acknowledgements to its leader. Producers wait for them, so the thread that
/// appended or flushed the records queues them directly.
pub trait AckSink: Send + Sync {
    /// Queues `ack` without blocking. Ignores it if its stream is closed.
    fn acknowledge(&self, ack: &Ack);
}

/// The workers that flush logs. Producers may wait for a flush, so the thread that appended the records starts it.
pub trait Flusher: Send + Sync {
    /// Starts a flush of the partition's log. Returns `false` if the worker's queue is full.
    fn try_start(&self, partition: &Arc<Partition>) -> bool;
}

/// A FIFO queue of the pending effects of all partitions.
#[derive(Default)]
pub struct PartitionEffects {
    queue: Mutex<VecDeque<PartitionEffect>>,
    notify: Notify,
    /// A weak reference, because the flusher owns the broker, which owns this queue.
    flusher: OnceLock<Weak<dyn Flusher>>,
}

impl PartitionEffects {
    /// Lets flushes bypass the queue whenever `flusher` can start them. Only the first call has an effect.
    pub(crate) fn set_flusher(&self, flusher: Weak<dyn Flusher>) {
        self.flusher.get_or_init(|| flusher);
    }

    /// Starts `effect` if it is a flush that can bypass the queue, and returns whether it did.
    fn try_start(&self, effect: &PartitionEffect) -> bool {
        let PartitionEffect::Flush(partition) = effect else { return false };
        self.flusher.get().and_then(Weak::upgrade).is_some_and(|flusher| flusher.try_start(partition))
    }

    pub(super) fn push(&self, effects: impl IntoIterator<Item = PartitionEffect>) {
        self.queue.lock().extend(effects);
        self.notify.notify_one();
    }

    /// Waits until at least one effect is queued, then returns all queued effects.
    pub async fn next(&self) -> VecDeque<PartitionEffect> {
        loop {
            let pending = std::mem::take(&mut *self.queue.lock());
            if !pending.is_empty() {
                return pending;
            }
            self.notify.notified().await;
        }
    }
}

/// The reply channel of a request that is waiting for replication.
type CommitSender = oneshot::Sender<Result<(), PartitionError>>;

/// The reply channel of an append that is waiting for this replica to become the leader.
type AppendSender = oneshot::Sender<Result<AppendResult, PartitionError>>;

/// Actions collected under the partition lock, to run after it is released. Empty lists do not allocate.
#[derive(Default)]
pub(super) struct PostUnlock {
    replies: Vec<(CommitSender, Result<(), PartitionError>)>,
    appends: Vec<(AppendSender, Result<AppendResult, PartitionError>)>,
    watches: Vec<Arc<Watch>>,
    records: Vec<(Arc<SendQueue>, StreamId, Arc<Partition>)>,
    watermarks: Vec<(Arc<SendQueue>, StreamId, Arc<Partition>)>,
    ack: Option<(Arc<dyn AckSink>, Ack)>,
    effects: Vec<PartitionEffect>,
}

impl PostUnlock {
    pub(super) fn reply(&mut self, sender: CommitSender, reply: Result<(), PartitionError>) {
        self.replies.push((sender, reply));
    }

    pub(super) fn reply_parked(&mut self, sender: AppendSender, outcome: Result<AppendResult, PartitionError>) {
        self.appends.push((sender, outcome));
    }

    /// Queues a notification that tells the reader behind `watch` that the partition has changed.
    pub(super) fn wake(&mut self, watch: Arc<Watch>) {
        self.watches.push(watch);
    }

    pub(super) fn push(&mut self, effect: PartitionEffect) {
        self.effects.push(effect);
    }

    pub(super) fn report_disk_full(&mut self, partition: &Arc<Partition>, is_disk_full: &mut bool) {
        if !std::mem::replace(is_disk_full, true) {
            self.push(PartitionEffect::DiskFull(Arc::clone(partition)));
        }
    }

    pub(super) fn reject_stream(&mut self, stream: StreamId) {
        self.effects.push(PartitionEffect::RejectStream(stream));
    }

    /// Queues a notification that `stream` has records to send.
    pub(super) fn send_records(&mut self, stream: &LeaderStream, partition: &Arc<Partition>) {
        self.records.push((Arc::clone(&stream.queue), stream.id, Arc::clone(partition)));
    }

    /// Queues a notification that the watermarks of `stream` have changed.
    pub(super) fn send_watermarks(&mut self, stream: &LeaderStream, partition: &Arc<Partition>) {
        self.watermarks.push((Arc::clone(&stream.queue), stream.id, Arc::clone(partition)));
    }

    /// Queues an acknowledgement. It replaces any earlier one, because acknowledgements are cumulative.
    pub(super) fn acknowledge(&mut self, sink: Option<&Arc<dyn AckSink>>, ack: Ack) {
        self.ack = sink.map(|sink| (Arc::clone(sink), ack));
    }

    pub(super) fn run(mut self, effects: &PartitionEffects) {
        if let Some((sink, ack)) = self.ack {
            sink.acknowledge(&ack);
        }
        for (queue, stream, partition) in self.records {
            queue.records.push(partition.owner(), stream, partition);
        }
        for (queue, stream, partition) in self.watermarks {
            queue.watermarks.push(stream, partition);
        }
        for (sender, result) in self.replies {
            // The send fails only if the client has stopped waiting.
            drop(sender.send(result));
        }
        for (sender, outcome) in self.appends {
            drop(sender.send(outcome));
        }
        self.watches.iter().for_each(|watch| watch.fire());
        self.effects.retain(|effect| !effects.try_start(effect));
        if !self.effects.is_empty() {
            effects.push(self.effects);
        }
    }
}

impl Watches {
    /// Arranges for all waiting readers to be notified after the partition lock is released.
    pub(super) fn fire(&mut self, effects: &mut PostUnlock) {
        self.take().for_each(|watch| effects.wake(watch));
    }
}
