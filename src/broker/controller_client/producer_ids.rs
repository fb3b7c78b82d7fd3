//! Allocates producer ids from blocks that the controller assigns to this broker.

use std::future::Future;
use std::sync::MutexGuard;

use tokio::sync::Notify;

use crate::base::ids::ProducerId;
use crate::base::sync::Mutex;
use crate::controller::ProducerIdBlock;

/// The unused producer ids of this broker's current block.
pub struct ProducerIds {
    block: Mutex<ProducerIdBlock>,
    /// Held while the next block is being fetched, so that concurrent callers wait instead of fetching too.
    refill_lock: tokio::sync::Mutex<()>,
    /// Wakes the background task that fetches the next block of ids. Used by callers that cannot wait for a block.
    pub(crate) refill_needed: Notify,
}

impl Default for ProducerIds {
    fn default() -> Self {
        let block = Mutex::new(ProducerIdBlock { first: ProducerId(0), len: 0 });
        Self { block, refill_lock: Default::default(), refill_needed: Notify::new() }
    }
}

impl ProducerIds {
    /// Returns an unused id for an idempotent producer, or `None` if the block is exhausted.
    pub(crate) fn take(&self) -> Option<ProducerId> {
        let mut block = self.block();
        let id = block.first;
        let has_id = block.len > 0;
        if has_id {
            *block = ProducerIdBlock { first: ProducerId(id.0 + 1), len: block.len - 1 };
        }
        has_id.then_some(id.with_transactional_bit(false))
    }

    /// Returns an unused id for a transactional producer. If none is left, returns `None` and requests more in the
    /// background.
    pub(crate) fn take_or_refill(&self) -> Option<ProducerId> {
        let id = self.take();
        if id.is_none() {
            self.refill_needed.notify_one();
        }
        id.map(|id| id.with_transactional_bit(true))
    }

    /// Awaits `next` to get a new block of producer ids, if all ids of the current block are used.
    pub(crate) async fn refill<E>(&self, next: impl Future<Output = Result<ProducerIdBlock, E>>) -> Result<(), E> {
        let _guard = self.refill_lock.lock().await;
        if self.block().len == 0 {
            let next = next.await?;
            *self.block() = next;
        }
        Ok(())
    }

    fn block(&self) -> MutexGuard<'_, ProducerIdBlock> {
        self.block.lock()
    }
}
