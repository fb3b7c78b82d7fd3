//! Notifies a reader of many partitions which of them changed, so that it need not poll the rest.
//!
//! ```text
//!   reader:  fetch, arm a watch ──► no records        partition: high watermark or leader changes
//!                  ▲                                                        │ fires each watch once
//!                  └─── refetch the changed partitions ◄─── watch tags ◄────┘
//! ```
//!
//! A watch is armed under the same lock as its fetch, so no change is missed, and it fires once. A dropped watch only
//! occupies a slot in a list that is pruned as it grows.

use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};

use tokio::sync::Notify;

use crate::base::sync::Mutex;

/// The length that a list of subscriptions must reach before the cancelled ones are removed from it.
const MIN_PRUNE_LEN: usize = 16;

/// The queue through which one reader learns which partitions have changed.
#[derive(Default)]
pub struct WatchQueue {
    tags: Mutex<Vec<u32>>,
    notify: Notify,
}

impl WatchQueue {
    /// Empties the queue and returns the changed partitions, each as the id (tag) under which the reader subscribed.
    pub fn take(&self) -> Vec<u32> {
        mem::take(&mut *self.tags())
    }

    /// Waits for a watched partition to change. May return spuriously while the queue is empty.
    pub(crate) async fn wait(&self) {
        self.notify.notified().await;
    }

    fn push(&self, tag: u32) {
        self.tags().push(tag);
        self.notify.notify_one();
    }

    fn tags(&self) -> MutexGuard<'_, Vec<u32>> {
        self.tags.lock()
    }
}

/// A reader's subscription to changes in one partition, which the reader identifies by `tag`.
pub struct Watch {
    tag: u32,
    is_armed: AtomicBool,
    queue: Arc<WatchQueue>,
}

impl Watch {
    pub fn new(tag: u32, queue: &Arc<WatchQueue>) -> Arc<Self> {
        Arc::new(Self { tag, is_armed: AtomicBool::new(false), queue: Arc::clone(queue) })
    }

    /// Wakes the reader, and leaves the watch armed.
    pub(crate) fn wake(&self) {
        self.queue.push(self.tag);
    }

    pub(crate) fn fire(&self) {
        self.is_armed.store(false, Ordering::Release);
        self.queue.push(self.tag);
    }
}

/// The subscriptions of the readers that are waiting for one partition to change.
#[derive(Default)]
pub(crate) struct Watches {
    armed: Vec<Arc<Watch>>,
    pruned_len: usize,
}

impl Watches {
    pub fn arm(&mut self, watch: &Arc<Watch>) {
        if watch.is_armed.swap(true, Ordering::AcqRel) {
            return;
        }
        if self.armed.len() >= (2 * self.pruned_len).max(MIN_PRUNE_LEN) {
            self.armed.retain(|watch| Arc::strong_count(watch) > 1);
            self.pruned_len = self.armed.len();
        }
        self.armed.push(Arc::clone(watch));
    }

    /// Removes and returns all watches in this list.
    pub fn take(&mut self) -> impl Iterator<Item = Arc<Watch>> {
        self.armed.drain(..)
    }
}

/// Wakes the waiting readers when a partition is dropped, so that they can look for the partition elsewhere.
impl Drop for Watches {
    fn drop(&mut self) {
        self.armed.iter().for_each(|watch| watch.fire());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watch_fires_once_and_can_be_armed_again() {
        let queue = Arc::new(WatchQueue::default());
        let (first, second) = (Watch::new(1, &queue), Watch::new(2, &queue));
        let mut watches = Watches::default();
        watches.arm(&first);
        watches.arm(&second);
        watches.arm(&first);
        drop(watches);
        assert_eq!(queue.take(), [1, 2]);
        let mut elsewhere = Watches::default();
        elsewhere.arm(&first);
        drop(elsewhere);
        assert_eq!(queue.take(), [1]);
    }

    #[test]
    fn dropped_watches_are_pruned() {
        let queue = Arc::new(WatchQueue::default());
        let kept = Watch::new(0, &queue);
        let mut watches = Watches::default();
        watches.arm(&kept);
        (1..10_000).for_each(|tag| watches.arm(&Watch::new(tag, &queue)));
        assert!(watches.armed.len() <= MIN_PRUNE_LEN, "{} fetch watches remain after pruning", watches.armed.len());
        assert!(Arc::ptr_eq(&watches.armed[0], &kept));
    }
}
