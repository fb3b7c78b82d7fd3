//! A queue of partitions with data for a follower. A replication connection pops one whenever it is ready to send.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use tokio::sync::Notify;

use crate::replica::StreamId;

/// The partitions with data to send on one follower connection. Each is queued at most once.
pub struct ReadyQueue<P> {
    queue: Mutex<VecDeque<(StreamId, P)>>,
    notify: Notify,
}

impl<P> ReadyQueue<P> {
    pub fn push(&self, stream: StreamId, partition: P) {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner).push_back((stream, partition));
        self.notify.notify_one();
    }

    /// Waits for and returns the next stream with data to send.
    pub async fn next(&self) -> (StreamId, P) {
        loop {
            let first = self.queue.lock().unwrap_or_else(PoisonError::into_inner).pop_front();
            if let Some(first) = first {
                return first;
            }
            self.notify.notified().await;
        }
    }
}

impl<P> Default for ReadyQueue<P> {
    fn default() -> Self {
        Self { queue: Mutex::default(), notify: Notify::new() }
    }
}
