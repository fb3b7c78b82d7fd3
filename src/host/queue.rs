//! The bounded queue through which reactors get their tasks, and workers their jobs.
//!
//! A bounded channel gives a free place to the first sender that waits, and the place stays empty until that sender is
//! polled. A sender can wait long for its principal's turn (`base/turns.rs`), so a few of them could take all places.
//!
//! Here, a sender that must wait leaves its item with the queue, and the receiver moves the item in when there is room.
//! No place is ever reserved, and items are received in the order of their arrival, so no sender starves.

use std::collections::{BTreeMap, VecDeque};

use tokio::sync::oneshot;

use crate::base::sync::Mutex;

pub(super) struct BoundedQueue<T> {
    capacity: usize,
    state: Mutex<State<T>>,
}

struct State<T> {
    items: VecDeque<T>,
    /// The items of the senders that wait, by order of arrival. There are some only while `items` is full. Dropping an
    /// item's channel wakes its sender.
    waiting: BTreeMap<u64, (T, oneshot::Sender<()>)>,
    next_ticket: u64,
}

/// A sender's entry in [`State::waiting`]. Dropping it removes the entry, so a cancelled sender leaves nothing behind.
struct WaiterGuard<'a, T> {
    queue: &'a BoundedQueue<T>,
    ticket: u64,
}

impl<T> BoundedQueue<T> {
    pub fn new(capacity: usize) -> Self {
        let state = State { items: VecDeque::new(), waiting: BTreeMap::new(), next_ticket: 0 };
        Self { capacity, state: Mutex::new(state) }
    }

    /// Adds an item, and waits while the queue is full. Dropping the future withdraws the item if it still has no room.
    pub async fn push(&self, item: T) {
        let (ticket, admitted) = {
            let mut state = self.state.lock();
            if state.items.len() < self.capacity {
                state.items.push_back(item);
                return;
            }
            let ticket = state.next_ticket;
            state.next_ticket += 1;
            let (on_admission, admitted) = oneshot::channel();
            state.waiting.insert(ticket, (item, on_admission));
            (ticket, admitted)
        };

        let _waiter = WaiterGuard { queue: self, ticket };
        let _ = admitted.await; // nothing is ever sent
    }

    /// Adds an item if there is room, and returns whether it did.
    pub fn try_push(&self, item: T) -> bool {
        let mut state = self.state.lock();
        let has_room = state.items.len() < self.capacity;
        if has_room {
            state.items.push_back(item);
        }
        has_room
    }

    /// Removes the oldest item, and gives its place to the item that has waited longest.
    pub fn pop(&self) -> Option<T> {
        let mut state = self.state.lock();
        let oldest = state.items.pop_front();
        if let Some((_, (item, on_admission))) = state.waiting.pop_first() {
            state.items.push_back(item);
            drop(state);
            drop(on_admission);
        }
        oldest
    }

    pub fn is_empty(&self) -> bool {
        self.state.lock().items.is_empty()
    }
}

impl<T> Drop for WaiterGuard<'_, T> {
    fn drop(&mut self) {
        // The item is dropped after the lock is released, because its destructor can run any code.
        let withdrawn = self.queue.state.lock().waiting.remove(&self.ticket);
        drop(withdrawn);
    }
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn items_keep_their_order_and_a_cancelled_one_is_withdrawn() {
        let queue = BoundedQueue::new(1);
        assert!(queue.try_push(0));
        let mut senders = [1, 2, 3].map(|item| Box::pin(queue.push(item)));
        assert!(senders.iter_mut().all(|sender| sender.now_or_never().is_none()));
        let [first, cancelled, mut last] = senders;
        drop(cancelled);

        assert_eq!(queue.pop(), Some(0));
        assert!(!queue.try_push(4), "a new item should not overtake those that wait");
        assert!(first.now_or_never().is_some());
        assert!(last.as_mut().now_or_never().is_none());

        // The last sender is not polled again, and its item still arrives.
        assert_eq!(Vec::from_iter(from_fn(|| queue.pop())), [1, 3]);
    }
}
