//! Memory budgets for requests and responses, shared by all connections so that their total stays bounded.
//!
//! Each connection has a small allowance of its own, so ordinary requests never use the budget. Anything beyond it is
//! reserved *before* the buffer grows, based on the bytes received and never on the size that a frame declares.
//!
//! Unsent responses have a budget too. While it is exceeded, a connection with an unsent response handles no further
//! requests, and fetches return as little as possible, so a client that stops reading holds only one batch. Other
//! responses cannot shrink, so a connection with a large one is closed when the total is far above the budget.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::kafka_wire::limits::MAX_KAFKA_MESSAGE_BYTES;

/// Bytes of requests that each Kafka connection may always buffer: one socket read plus a few queued requests.
pub(super) const REQUEST_ALLOWANCE_BYTES: usize = 192 * 1024;

/// Response memory shared by all Kafka connections. When it is used up, each connection gets one response at a time and
/// reads are kept small.
pub(super) const MAX_RESPONSE_MEMORY_BYTES: usize = 512 * 1024 * 1024;

/// Bytes of unsent responses that each Kafka connection may hold even if shared response memory is exhausted.
pub(super) const RESPONSE_ALLOWANCE_BYTES: usize = 1 << 20;

/// The request and response memory budgets that all connections share.
#[derive(Clone)]
pub struct MemoryBudget {
    requests: Arc<Semaphore>,
    /// The total size of all unsent responses.
    responses: Arc<AtomicUsize>,
}

impl MemoryBudget {
    pub fn new(max_request_bytes: usize) -> Self {
        let requests = Arc::new(Semaphore::new(max_request_bytes.min(u32::MAX as usize)));
        Self { requests, responses: Arc::default() }
    }

    /// Creates an empty reservation for a new connection.
    pub(crate) fn reservation(&self) -> MemoryReservation {
        MemoryReservation { memory: self.clone(), reserved: None, acquiring: None, response_bytes: 0 }
    }

    /// Returns how many bytes remain in the response budget.
    pub(crate) fn response_bytes_left(&self) -> usize {
        MAX_RESPONSE_MEMORY_BYTES.saturating_sub(self.responses.load(Ordering::Relaxed))
    }
}

/// One connection's share of the memory budgets.
pub(crate) struct MemoryReservation {
    memory: MemoryBudget,
    reserved: Option<OwnedSemaphorePermit>,
    /// An attempt to reserve more memory. It stays pending until other connections release enough.
    acquiring: Option<AcquireFuture>,
    response_bytes: usize,
}

type AcquireFuture = Pin<Box<dyn Future<Output = OwnedSemaphorePermit>>>;

impl MemoryReservation {
    /// Grows the reservation to cover `bytes`. Returns `Pending` until the budget has enough memory.
    pub fn poll_reserve(&mut self, bytes: usize, cx: &mut Context<'_>) -> Poll<()> {
        let needed = bytes.saturating_sub(REQUEST_ALLOWANCE_BYTES);
        loop {
            if let Some(acquiring) = &mut self.acquiring {
                let permit = ready!(acquiring.as_mut().poll(cx));
                self.acquiring = None;
                self.add_permit(permit);
            }
            let Some(missing) = needed.checked_sub(self.reserved()).filter(|missing| *missing > 0) else {
                return Poll::Ready(());
            };
            let missing = u32::try_from(missing).unwrap_or(u32::MAX);
            match self.memory.requests.clone().try_acquire_many_owned(missing) {
                Ok(permit) => self.add_permit(permit),
                Err(_) => {
                    let acquire = self.memory.requests.clone().acquire_many_owned(missing);
                    self.acquiring = Some(Box::pin(async { acquire.await.expect("the semaphore is never closed") }));
                }
            }
        }
    }

    /// Releases any reserved memory that is not needed to cover `bytes`.
    pub fn shrink_to(&mut self, bytes: usize) {
        let needed = bytes.saturating_sub(REQUEST_ALLOWANCE_BYTES);
        if let Some(reserved) = &mut self.reserved {
            let surplus = reserved.num_permits().saturating_sub(needed);
            drop(reserved.split(surplus));
        }
    }

    pub fn is_waiting(&self) -> bool {
        self.acquiring.is_some()
    }

    /// Sets the size of this connection's unsent responses.
    pub fn set_response_bytes(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.response_bytes, bytes);
        match bytes.checked_sub(before) {
            Some(0) => {}
            Some(more) => drop(self.memory.responses.fetch_add(more, Ordering::Relaxed)),
            None => drop(self.memory.responses.fetch_sub(before - bytes, Ordering::Relaxed)),
        }
    }

    /// Returns whether this connection has no unsent response, or the response budget is not yet exhausted.
    pub fn can_respond(&self) -> bool {
        self.response_bytes == 0 || self.memory.response_bytes_left() > 0
    }

    /// Returns whether to close this connection because its unsent responses are large and memory is exhausted.
    pub fn exceeds_response_limit(&self) -> bool {
        self.response_bytes > RESPONSE_ALLOWANCE_BYTES
            && self.memory.responses.load(Ordering::Relaxed) > MAX_RESPONSE_MEMORY_BYTES + MAX_KAFKA_MESSAGE_BYTES
    }

    fn reserved(&self) -> usize {
        self.reserved.as_ref().map_or(0, OwnedSemaphorePermit::num_permits)
    }

    fn add_permit(&mut self, permit: OwnedSemaphorePermit) {
        match &mut self.reserved {
            Some(reserved) => reserved.merge(permit),
            None => self.reserved = Some(permit),
        }
    }
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        self.set_response_bytes(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exhausted_budget_blocks_connections_with_unsent_responses() {
        let memory = MemoryBudget::new(1);
        let (mut large, mut small) = (memory.reservation(), memory.reservation());
        large.set_response_bytes(MAX_RESPONSE_MEMORY_BYTES - 1);
        small.set_response_bytes(1);
        assert_eq!(memory.response_bytes_left(), 0);
        assert!(!large.can_respond() && !small.can_respond());
        assert!(memory.reservation().can_respond(), "a connection with no queued responses should be allowed to send");
        drop(large);
        assert!(small.can_respond());
        small.set_response_bytes(0);
        assert_eq!(memory.response_bytes_left(), MAX_RESPONSE_MEMORY_BYTES);
    }

    #[test]
    fn only_large_responses_far_above_the_budget_close_their_connection() {
        let memory = MemoryBudget::new(1);
        let (mut holder, mut large, mut small) = (memory.reservation(), memory.reservation(), memory.reservation());
        holder.set_response_bytes(MAX_RESPONSE_MEMORY_BYTES);
        large.set_response_bytes(MAX_KAFKA_MESSAGE_BYTES);
        assert!(!large.exceeds_response_limit());
        small.set_response_bytes(RESPONSE_ALLOWANCE_BYTES);
        assert!(large.exceeds_response_limit() && !small.exceeds_response_limit());
    }
}
