//! The queues through which partitions notify a follower's connection that they have something to send.

use std::collections::VecDeque;
use std::sync::MutexGuard;

use tokio::sync::Notify;

use crate::base::sync::Mutex;
use crate::replication_rules::StreamId;

/// The streams with something to send on one follower connection. `P` is a handle to a stream's partition.
pub(crate) struct StreamQueues<P> {
    pub records: StreamQueue<P>,
    /// The streams whose watermarks have changed. The connection does not wait on this queue while it collects updates
    /// for one frame, so most commits wake no thread.
    pub watermarks: StreamQueue<P>,
}

impl<P> Default for StreamQueues<P> {
    fn default() -> Self {
        let empty = || StreamQueue { queue: Mutex::default(), notify: Notify::new() };
        Self { records: empty(), watermarks: empty() }
    }
}

/// A FIFO queue of streams. Partitions add each stream at most once.
pub(crate) struct StreamQueue<P> {
    queue: Mutex<VecDeque<(StreamId, P)>>,
    notify: Notify,
}

impl<P> StreamQueue<P> {
    pub fn push(&self, stream: StreamId, partition: P) {
        self.lock().push_back((stream, partition));
        self.notify.notify_one();
    }

    /// Removes and returns all queued streams.
    pub fn take_all(&self) -> VecDeque<(StreamId, P)> {
        std::mem::take(&mut self.lock())
    }

    /// Waits until the queue is not empty.
    pub async fn wait(&self) {
        while self.lock().is_empty() {
            self.notify.notified().await;
        }
    }

    /// Waits for the next stream and removes it.
    pub async fn next(&self) -> (StreamId, P) {
        loop {
            let first = self.lock().pop_front();
            if let Some(first) = first {
                return first;
            }
            self.notify.notified().await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<(StreamId, P)>> {
        self.queue.lock()
    }
}
