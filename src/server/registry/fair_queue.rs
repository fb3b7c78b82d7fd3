//! A queue in which principals take turns.
//!
//! A request first waits in a queue of its principal, and only then in the shared one. However many requests a
//! principal sends, it never has more of them past its own queue than can run at once. Another principal's request
//! therefore waits for one turn of each busy principal, and not for their backlogs.
//!
//! A request whose caller has gone is dropped, which removes it from both queues.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::base::sync::Mutex;
use crate::security::Principal;

pub(super) struct FairQueue {
    /// The number of requests that can run at once.
    capacity: usize,
    shared: Arc<Semaphore>,
    /// The queue of each principal, which lives as long as one of its requests waits or runs.
    by_principal: Mutex<BTreeMap<Principal, Weak<Semaphore>>>,
}

/// The right to run a request. Dropping it lets the next one run.
pub(super) struct Turn {
    _shared: OwnedSemaphorePermit,
    _own: OwnedSemaphorePermit,
}

impl FairQueue {
    pub fn new(capacity: usize) -> Self {
        Self { capacity, shared: Arc::new(Semaphore::new(capacity)), by_principal: Mutex::default() }
    }

    pub async fn wait_for_turn(&self, principal: &Principal) -> Turn {
        let message = "the semaphores are never closed";
        let own = self.queue_of(principal).acquire_owned().await.expect(message);
        let shared = Arc::clone(&self.shared).acquire_owned().await.expect(message);
        Turn { _shared: shared, _own: own }
    }

    fn queue_of(&self, principal: &Principal) -> Arc<Semaphore> {
        let mut queues = self.by_principal.lock();
        if let Some(queue) = queues.get(principal).and_then(Weak::upgrade) {
            return queue;
        }
        queues.retain(|_, queue| queue.strong_count() > 0);
        let queue = Arc::new(Semaphore::new(self.capacity));
        queues.insert(principal.clone(), Arc::downgrade(&queue));
        queue
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_request_overtakes_the_backlog_of_another_principal() {
        let queue = FairQueue::new(1);
        let [eve, bob] = ["eve", "bob"].map(Principal::user);
        let running = queue.wait_for_turn(&eve).now_or_never().unwrap();
        let mut waiting = [&eve, &eve, &bob].map(|principal| Box::pin(queue.wait_for_turn(principal)));
        assert!(waiting.iter_mut().all(|request| request.now_or_never().is_none()));
        let [abandoned, mut backlog, other] = waiting;

        drop(running);
        let running = other.now_or_never().expect("the other principal should be next");
        drop(abandoned);
        assert!(backlog.as_mut().now_or_never().is_none());
        drop(running);
        assert!(backlog.now_or_never().is_some(), "an abandoned request should take no turn");
    }
}
