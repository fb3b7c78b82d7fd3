//! A queue in which senders take turns. A key identifies the sender, such as a principal or an address.
//!
//! A request first waits in a queue of its sender, and only then in the shared one. However many requests a sender
//! has, only its share of them get past its own queue. Another sender's request therefore waits for one share of each
//! busy sender, and not for their backlogs.
//!
//! A request whose caller has gone is dropped, which removes it from both queues.
//!
//! Equal numbers of turns are not fair if one sender's turns take seconds and another's take microseconds. A queue's
//! user can therefore report what each turn took, with [`FairQueue::charge`]. As in `turns.rs`, a sender then pauses
//! after a long turn. It does so in its own queue, where it holds nothing that the others need.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until};

use crate::base::sync::Mutex;
use crate::base::turns::SLICE;

/// The longest pause, as a multiple of the turn that caused it. A crowd of senders may need only a moment in total.
const MAX_PAUSE_FACTOR: usize = 3;

pub(crate) struct FairQueue<K> {
    /// The number of one sender's requests that can run or wait in the shared queue.
    share: usize,
    shared: Arc<Semaphore>,
    /// The queue of each sender, which lives as long as one of its requests waits or runs.
    by_sender: Mutex<BTreeMap<K, Weak<Semaphore>>>,
    /// When each sender's pause ends. It outlives the sender's queue, so that a new request does not escape it.
    pause_ends: Mutex<BTreeMap<K, Instant>>,
}

/// The right to run a request. Dropping it lets the next one run.
pub(crate) struct Turn {
    _shared: OwnedSemaphorePermit,
    _own: OwnedSemaphorePermit,
}

impl<K: Ord + Clone> FairQueue<K> {
    /// Creates a queue that runs `capacity` requests at once, all of which may have the same sender.
    pub fn new(capacity: usize) -> Self {
        Self::with_share(capacity, capacity)
    }

    /// Creates a queue that runs `capacity` requests at once, and at most `share` for one sender.
    pub fn with_share(capacity: usize, share: usize) -> Self {
        Self {
            share,
            shared: Arc::new(Semaphore::new(capacity)),
            by_sender: Mutex::default(),
            pause_ends: Mutex::default(),
        }
    }

    /// Creates a queue that runs at most `share` requests at once for one sender, however many senders there are.
    pub fn without_total_limit(share: usize) -> Self {
        Self::with_share(Semaphore::MAX_PERMITS, share)
    }

    pub async fn wait_for_turn(&self, sender: &K) -> Turn {
        self.wait_for_weighted_turn(sender, 1).await
    }

    /// Waits for a turn that uses `weight` units of the sender's share. A request that exceeds the share runs alone.
    pub async fn wait_for_weighted_turn(&self, sender: &K, weight: usize) -> Turn {
        let units = u32::try_from(weight.min(self.share)).unwrap_or(u32::MAX);
        let message = "the semaphores are never closed";
        let own = self.queue_of(sender).acquire_many_owned(units).await.expect(message);
        if let Some(end) = self.pending_pause_end(sender) {
            // Pauses are rare, and a timer would enlarge the future of every request.
            Box::pin(sleep_until(end)).await;
        }
        let shared = Arc::clone(&self.shared).acquire_owned().await.expect(message);
        Turn { _shared: shared, _own: own }
    }

    /// Reports the CPU time of a turn. The sender then pauses for that long for each other sender that has a request,
    /// which leaves them an equal share of the time. Call this before dropping the turn. The share must be one.
    pub fn charge(&self, sender: &K, cpu_time: Duration) {
        if cpu_time <= SLICE {
            return;
        }
        let queues = self.by_sender.lock();
        let others = queues.iter().filter(|(other, queue)| *other != sender && queue.strong_count() > 0);
        let factor = others.take(MAX_PAUSE_FACTOR).count() as u32;
        drop(queues);

        let now = Instant::now();
        let mut pause_ends = self.pause_ends.lock();
        pause_ends.retain(|_, end| *end > now);
        pause_ends.insert(sender.clone(), now + cpu_time * factor);
    }

    fn pending_pause_end(&self, sender: &K) -> Option<Instant> {
        let end = self.pause_ends.lock().get(sender).copied();
        end.filter(|end| *end > Instant::now())
    }

    fn queue_of(&self, sender: &K) -> Arc<Semaphore> {
        let mut queues = self.by_sender.lock();
        if let Some(queue) = queues.get(sender).and_then(Weak::upgrade) {
            return queue;
        }
        queues.retain(|_, queue| queue.strong_count() > 0);
        let queue = Arc::new(Semaphore::new(self.share));
        queues.insert(sender.clone(), Arc::downgrade(&queue));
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
        let [eve, bob] = ["eve", "bob"].map(String::from);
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

    #[test]
    fn a_flood_delays_another_sender_by_only_a_few_turns() {
        const CAPACITY: usize = 4;
        const USER: u8 = 9;
        let queue = FairQueue::with_share(CAPACITY, 2);
        // The flood has five senders with 100 requests each. The real user arrives last.
        let senders: Vec<u8> = (0..5).cycle().take(500).chain([USER]).collect();
        let mut waiting: Vec<_> = senders.iter().map(|from| (*from, Box::pin(queue.wait_for_turn(from)))).collect();
        let mut served = Vec::new();
        while !waiting.is_empty() {
            let mut running = Vec::new();
            waiting.retain_mut(|(from, turn)| turn.now_or_never().map(|it| running.push((*from, it))).is_none());
            assert!((1..=CAPACITY).contains(&running.len()), "{} requests run", running.len());
            served.extend(running.into_iter().map(|(from, _)| from));
        }
        let position = served.iter().position(|from| *from == USER).unwrap();
        assert!(position < 20, "the user waited for {position} turns");
        queue.queue_of(&USER);
        assert_eq!(queue.by_sender.lock().len(), 1, "idle senders should be forgotten");
    }

    #[tokio::test(start_paused = true)]
    async fn a_sender_pauses_after_a_long_turn_for_which_others_waited() {
        const LONG: Duration = Duration::from_secs(2);
        const EVE: u8 = 0;
        let cases = [(LONG, 0, 0), (SLICE, 1, 0), (LONG, 1, 2), (LONG, 2, 4), (LONG, 9, 6)];
        for (cpu_time, others, pause_seconds) in cases {
            let queue = FairQueue::new(1);
            let turn = queue.wait_for_turn(&EVE).await;
            let senders: Vec<u8> = (1..=others).collect();
            let mut waiting: Vec<_> = senders.iter().map(|sender| Box::pin(queue.wait_for_turn(sender))).collect();
            assert!(waiting.iter_mut().all(|request| request.now_or_never().is_none()));
            queue.charge(&EVE, cpu_time);
            drop(turn);
            drop(waiting);

            let started = Instant::now();
            let mut next = Box::pin(queue.wait_for_turn(&EVE));
            assert_eq!(next.as_mut().now_or_never().is_some(), pause_seconds == 0);
            assert!(queue.wait_for_turn(&1).now_or_never().is_some(), "a pause should delay no other sender");

            // A request that is abandoned and sent again does not escape the pause.
            drop(next);
            drop(queue.wait_for_turn(&EVE).await);
            assert_eq!(started.elapsed().as_secs(), pause_seconds);
        }
    }
}
