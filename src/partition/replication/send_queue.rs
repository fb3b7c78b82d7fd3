//! The queues through which partitions tell a follower's connection that they have something to send.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use crate::partition::Partition;
use crate::replica::StreamId;

/// The streams with something to send on one follower connection.
#[derive(Default)]
pub(crate) struct SendQueue {
    pub records: StreamQueue,
    /// The streams whose watermarks have changed. The connection does not wait on this queue while it collects updates
    /// for one frame, so most commits wake no thread.
    pub watermarks: StreamQueue,
}

/// A FIFO queue of streams. Partitions add each stream at most once.
#[derive(Default)]
pub(crate) struct StreamQueue {
    queue: Mutex<VecDeque<(StreamId, Arc<Partition>)>>,
    notify: Notify,
}

impl StreamQueue {
    pub fn push(&self, stream: StreamId, partition: Arc<Partition>) {
        self.lock().push_back((stream, partition));
        self.notify.notify_one();
    }

    /// Removes and returns all queued streams.
    pub fn take_all(&self) -> VecDeque<(StreamId, Arc<Partition>)> {
        std::mem::take(&mut self.lock())
    }

    /// Waits until the queue is not empty.
    pub async fn wait(&self) {
        while self.lock().is_empty() {
            self.notify.notified().await;
        }
    }

    /// Waits for the next stream and removes it.
    pub async fn next(&self) -> (StreamId, Arc<Partition>) {
        loop {
            let first = self.lock().pop_front();
            if let Some(first) = first {
                return first;
            }
            self.notify.notified().await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<(StreamId, Arc<Partition>)>> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
