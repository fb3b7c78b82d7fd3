//! The queues through which partitions notify a follower's connection that they have something to send.
//!
//! Partitions add each stream to a queue at most once. An entry holds no data: the connection pulls the stream's next
//! records or watermarks when it sends them. The order of the entries therefore cannot affect that of any log.

use std::collections::VecDeque;

use tokio::sync::Notify;

use crate::base::ledger::Owner;
use crate::base::owner_queue::OwnerQueue;
use crate::base::sync::Mutex;
use crate::replication_rules::StreamId;

/// The streams with something to send on one follower connection. `P` is a handle to a stream's partition.
pub(crate) struct StreamQueues<P> {
    pub records: RecordQueue<P>,
    /// The streams whose watermarks have changed. The connection does not wait on this queue while it collects updates
    /// for one frame, so most commits wake no thread.
    pub watermarks: WatermarkQueue<P>,
}

impl<P> Default for StreamQueues<P> {
    fn default() -> Self {
        Self {
            records: RecordQueue { queue: Mutex::default(), notify: Notify::new() },
            watermarks: WatermarkQueue { queue: Mutex::default(), notify: Notify::new() },
        }
    }
}

/// The streams that have records to send. The owners of their topics take turns, so that one with thousands of busy
/// partitions does not delay the others.
pub(crate) struct RecordQueue<P> {
    queue: Mutex<OwnerQueue<(StreamId, P)>>,
    notify: Notify,
}

impl<P> RecordQueue<P> {
    pub fn push(&self, owner: Owner, stream: StreamId, partition: P) {
        self.queue.lock().push(owner, (stream, partition));
        self.notify.notify_one();
    }

    /// Waits for the next stream and removes it.
    pub async fn next(&self) -> (StreamId, P) {
        loop {
            let first = self.queue.lock().pop();
            if let Some(first) = first {
                return first;
            }
            self.notify.notified().await;
        }
    }
}

/// The streams that have watermarks to send. They need no turns, because thousands of them share a frame.
pub(crate) struct WatermarkQueue<P> {
    queue: Mutex<VecDeque<(StreamId, P)>>,
    notify: Notify,
}

impl<P> WatermarkQueue<P> {
    pub fn push(&self, stream: StreamId, partition: P) {
        self.queue.lock().push_back((stream, partition));
        self.notify.notify_one();
    }

    /// Removes and returns all queued streams.
    pub fn take_all(&self) -> VecDeque<(StreamId, P)> {
        std::mem::take(&mut self.queue.lock())
    }

    /// Waits until the queue is not empty.
    pub async fn wait(&self) {
        while self.queue.lock().is_empty() {
            self.notify.notified().await;
        }
    }
}
