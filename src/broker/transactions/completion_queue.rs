//! The queue of committed or aborted transactions whose markers still have to be written.

use std::sync::{Mutex, PoisonError};

use tokio::sync::Notify;

use crate::base::ids::{LeaderEpoch, PartitionIndex};
use crate::coordinator::transaction::MarkerRequest;

/// Transactions that are waiting for `completion.rs` to write their markers.
#[derive(Default)]
pub struct CompletionQueue {
    queued: Mutex<Vec<TxnCompletion>>,
    /// Notified when transactions are queued.
    pub pushed: Notify,
}

/// A transaction whose markers must be written, and the coordinator shard that decided its outcome.
pub struct TxnCompletion {
    /// The coordinator's partition of `__transaction_state`.
    pub partition: PartitionIndex,
    /// The coordinator's leader epoch.
    pub epoch: LeaderEpoch,
    pub markers: MarkerRequest,
}

impl CompletionQueue {
    pub fn push(&self, completions: impl Iterator<Item = TxnCompletion>) {
        let mut queued = self.queued.lock().unwrap_or_else(PoisonError::into_inner);
        queued.extend(completions);
        self.pushed.notify_one();
    }

    /// Removes and returns all queued transactions.
    pub fn take(&self) -> Vec<TxnCompletion> {
        std::mem::take(&mut *self.queued.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
