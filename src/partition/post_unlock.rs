//! Defers responses, wake-ups and effects until the partition lock is released.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::PartitionError;
use super::effects::{PartitionEffect, PartitionEffects};
use super::read::watch::{Watch, Watches};
use super::state::{Partition, SendQueue};
use super::write::appends::AppendResult;
use crate::replica::StreamId;

/// The reply channel of a request that is waiting for replication.
type CommitSender = oneshot::Sender<Result<(), PartitionError>>;

/// The reply channel of a parked append.
type AppendSender = oneshot::Sender<Result<AppendResult, PartitionError>>;

/// Actions collected under the partition lock, to run after it is released. Empty lists do not allocate.
#[derive(Default)]
pub(super) struct PostUnlock {
    replies: Vec<(CommitSender, Result<(), PartitionError>)>,
    appends: Vec<(AppendSender, Result<AppendResult, PartitionError>)>,
    watches: Vec<Arc<Watch>>,
    streams: Vec<(Arc<SendQueue>, StreamId, Arc<Partition>)>,
    effects: Vec<PartitionEffect>,
}

impl PostUnlock {
    pub(super) fn reply(&mut self, sender: CommitSender, reply: Result<(), PartitionError>) {
        self.replies.push((sender, reply));
    }

    pub(super) fn reply_parked(&mut self, sender: AppendSender, outcome: Result<AppendResult, PartitionError>) {
        self.appends.push((sender, outcome));
    }

    /// Queues a reader's watch to be fired.
    pub(super) fn wake(&mut self, watch: Arc<Watch>) {
        self.watches.push(watch);
    }

    pub(super) fn effect(&mut self, effect: PartitionEffect) {
        self.effects.push(effect);
    }

    pub(super) fn report_disk_full(&mut self, partition: &Arc<Partition>, is_disk_full: &mut bool) {
        if !std::mem::replace(is_disk_full, true) {
            self.effect(PartitionEffect::DiskFull(Arc::clone(partition)));
        }
    }

    pub(super) fn reject_stream(&mut self, stream: StreamId) {
        self.effects.push(PartitionEffect::RejectStream(stream));
    }

    /// Queues a notification that `stream` has data to send.
    pub(super) fn enqueue_stream(&mut self, queue: Arc<SendQueue>, stream: StreamId, partition: &Arc<Partition>) {
        self.streams.push((queue, stream, Arc::clone(partition)));
    }

    pub(super) fn run(self, effects: &PartitionEffects) {
        for (queue, stream, partition) in self.streams {
            queue.push(stream, partition);
        }
        for (sender, result) in self.replies {
            // The send fails only if the client has stopped waiting.
            drop(sender.send(result));
        }
        for (sender, outcome) in self.appends {
            drop(sender.send(outcome));
        }
        self.watches.iter().for_each(|watch| watch.fire());
        if !self.effects.is_empty() {
            effects.push(self.effects);
        }
    }
}

impl Watches {
    /// Schedules all armed watches to fire after the partition lock is released.
    pub(super) fn fire(&mut self, after: &mut PostUnlock) {
        self.take().for_each(|watch| after.wake(watch));
    }
}
