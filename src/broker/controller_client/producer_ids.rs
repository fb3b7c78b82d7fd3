//! Allocates producer ids from blocks that the controller assigns to this broker.
//!
//! One background task fetches all blocks, so a request holds nothing that another one needs while it waits. That task
//! gives each waiting request its id, in the order of their arrival. If it only woke them, a request that is polled
//! late could find every new block used up by others.

use std::collections::VecDeque;
use std::future::Future;

use tokio::sync::{Notify, oneshot};

use crate::base::ids::ProducerId;
use crate::base::sync::Mutex;
use crate::controller::ProducerIdBlock;

/// The next block is fetched once fewer ids than this are left, so that requests rarely wait. This is a tenth of a
/// block, as in Kafka.
const MIN_UNUSED_IDS: usize = 100;

/// The unused producer ids of this broker, and the requests that wait for one.
#[derive(Default)]
pub struct ProducerIds {
    state: Mutex<State>,
    /// Wakes the background task that fetches the next block.
    refill_needed: Notify,
}

#[derive(Default)]
struct State {
    unused: VecDeque<ProducerId>,
    /// The waiting requests, oldest first. Only the background task removes them, after at most two attempts that fail.
    waiters: VecDeque<oneshot::Sender<ProducerId>>,
}

impl State {
    fn needs_refill(&self) -> bool {
        self.unused.len() < MIN_UNUSED_IDS || !self.waiters.is_empty()
    }

    /// Adds the ids of a block, and gives the first ones to the waiting requests.
    fn add_block(&mut self, block: ProducerIdBlock) {
        self.unused.extend((0..block.len).map(|position| ProducerId(block.first.0 + position)));
        while let Some(&id) = self.unused.front() {
            let Some(waiter) = self.waiters.pop_front() else { break };
            if waiter.send(id).is_ok() {
                self.unused.pop_front();
            }
        }
    }
}

impl ProducerIds {
    /// Returns an unused id for an idempotent producer, or `None` if none is left and no block can be fetched.
    pub(super) async fn allocate(&self) -> Option<ProducerId> {
        self.wait_for_id().await.map(|id| id.with_transactional_bit(false))
    }

    /// Waits until [`Self::take_or_refill`] has an id to return, or until an attempt to fetch a block has failed.
    pub(super) async fn wait_until_available(&self) {
        // The id is put back only when the caller runs again, so other requests cannot use it up before that.
        if let Some(id) = self.wait_for_id().await {
            self.state.lock().unused.push_front(id);
        }
    }

    /// Returns an unused id for a transactional producer. If none is left, returns `None` and requests more in the
    /// background.
    pub(crate) fn take_or_refill(&self) -> Option<ProducerId> {
        let id = self.take(&mut self.state.lock());
        id.map(|id| id.with_transactional_bit(true))
    }

    /// Drops the ids that were allocated before the controller skipped ids, given the next id in the metadata. An
    /// adopted `__transaction_state` may have them too.
    pub(crate) fn discard_skipped(&self, next: ProducerId) {
        self.state.lock().unused.retain(|id| next.0 - id.0 < ProducerIdBlock::MIN_SKIPPED_IDS);
    }

    async fn wait_for_id(&self) -> Option<ProducerId> {
        let receiver = {
            let mut state = self.state.lock();
            if let Some(id) = self.take(&mut state) {
                return Some(id);
            }
            let (sender, receiver) = oneshot::channel();
            state.waiters.push_back(sender);
            receiver
        };
        receiver.await.ok()
    }

    fn take(&self, state: &mut State) -> Option<ProducerId> {
        let id = state.unused.pop_front();
        if state.needs_refill() {
            self.refill_needed.notify_one();
        }
        id
    }

    /// Waits until more ids are needed, and then awaits `next` to get them. Only the background task may call this.
    pub(super) async fn refill<E>(&self, next: impl Future<Output = Result<ProducerIdBlock, E>>) -> Result<(), E> {
        let earlier_waiters = loop {
            self.refill_needed.notified().await;
            let state = self.state.lock();
            if state.needs_refill() {
                break state.waiters.len();
            }
        };

        let fetched = next.await;
        let mut state = self.state.lock();
        match fetched {
            Ok(block) => state.add_block(block),
            Err(error) => {
                // A request that arrived during this attempt gets a whole one, and has already requested it.
                state.waiters.drain(..earlier_waiters);
                return Err(error);
            }
        }
        if state.needs_refill() {
            self.refill_needed.notify_one();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use futures_util::FutureExt;

    use super::*;

    const BLOCK_LEN: i64 = 1000;

    /// Acts as the background task, and returns whether that wanted the block that starts at `first`.
    fn offer_block(ids: &ProducerIds, first: i64) -> bool {
        let block = ProducerIdBlock { first: ProducerId(first), len: BLOCK_LEN };
        ids.refill(ready(Ok::<_, ()>(block))).now_or_never().is_some()
    }

    #[test]
    fn a_request_that_is_not_polled_neither_delays_others_nor_loses_its_id() {
        let ids = ProducerIds::default();
        let mut idempotent = Box::pin(ids.allocate());
        let mut transactional = Box::pin(ids.wait_until_available());
        assert!(idempotent.as_mut().now_or_never().is_none());
        assert!(transactional.as_mut().now_or_never().is_none());
        assert!(offer_block(&ids, 0));

        for expected in 2..BLOCK_LEN {
            assert_eq!(ids.allocate().now_or_never(), Some(Some(ProducerId(expected))));
        }
        assert_eq!(ids.take_or_refill(), None);

        assert_eq!(idempotent.now_or_never(), Some(Some(ProducerId(0))));
        assert!(transactional.now_or_never().is_some());
        assert_eq!(ids.take_or_refill(), Some(ProducerId(1).with_transactional_bit(true)));
    }

    #[test]
    fn the_next_block_is_fetched_before_the_ids_run_out() {
        let ids = ProducerIds::default();
        assert!(!offer_block(&ids, 0), "a broker without producers should need no ids");
        assert_eq!(ids.take_or_refill(), None);
        assert!(offer_block(&ids, 0));

        let mut taken = 0;
        while !offer_block(&ids, BLOCK_LEN) {
            assert!(ids.take_or_refill().is_some());
            taken += 1;
        }
        assert_eq!(taken, 901);
        assert_eq!(ids.allocate().now_or_never(), Some(Some(ProducerId(taken))));
    }

    #[test]
    fn ids_from_before_a_skip_are_discarded() {
        let ids = ProducerIds::default();
        assert_eq!(ids.take_or_refill(), None);
        assert!(offer_block(&ids, 0));
        ids.discard_skipped(ProducerId(50 * BLOCK_LEN));
        assert_eq!(ids.take_or_refill(), Some(ProducerId(0).with_transactional_bit(true)));

        let next = BLOCK_LEN + ProducerIdBlock::MIN_SKIPPED_IDS;
        ids.discard_skipped(ProducerId(next));
        assert_eq!(ids.take_or_refill(), None);
        assert!(offer_block(&ids, next));
        assert_eq!(ids.take_or_refill(), Some(ProducerId(next).with_transactional_bit(true)));
    }

    #[test]
    fn a_failed_attempt_fails_only_the_requests_that_preceded_it() {
        let ids = ProducerIds::default();
        let mut early = Box::pin(ids.allocate());
        assert!(early.as_mut().now_or_never().is_none());
        let (controller, reply) = oneshot::channel::<ProducerIdBlock>();
        let mut attempt = Box::pin(ids.refill(reply));
        assert!(attempt.as_mut().now_or_never().is_none());
        let mut late = Box::pin(ids.allocate());
        assert!(late.as_mut().now_or_never().is_none());

        drop(controller);
        assert!(matches!(attempt.now_or_never(), Some(Err(_))));
        assert_eq!(early.now_or_never(), Some(None));
        assert!(offer_block(&ids, 7));
        assert_eq!(late.now_or_never(), Some(Some(ProducerId(7))));
    }
}
