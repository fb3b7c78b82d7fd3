//! A queue of produce requests that wait for the high watermark, ordered by offset.
//!
//! Each waiter is a caller-defined token, returned once its records are committed or can no longer be. The queue does
//! not allocate until first used. The API handlers apply timeouts, and fetch requests wait in
//! `partition/read/watch.rs`.

use std::collections::VecDeque;

use crate::base::ids::Offset;

/// The largest capacity that an empty queue keeps. Larger allocations are freed.
const MAX_IDLE_CAPACITY: usize = 32;

/// Produce requests, each waiting until the high watermark has passed its last record.
#[derive(Debug)]
pub(crate) struct ProduceWaiters<T> {
    /// In ascending order of offset.
    waiting: VecDeque<ProduceWaiter<T>>,
}

#[derive(Debug)]
struct ProduceWaiter<T> {
    last_offset: Offset,
    token: T,
}

impl<T> Default for ProduceWaiters<T> {
    fn default() -> Self {
        Self { waiting: VecDeque::new() }
    }
}

impl<T> ProduceWaiters<T> {
    /// Queues a produce request (`token`) until `last_offset` is committed. A retry may have an older offset. See
    /// replication rule R14.
    pub fn wait(&mut self, last_offset: Offset, token: T) {
        let waiter = ProduceWaiter { last_offset, token };
        match self.waiting.back() {
            Some(back) if back.last_offset > last_offset => {
                let index = self.waiting.partition_point(|other| other.last_offset <= last_offset);
                self.waiting.insert(index, waiter);
            }
            _ => self.waiting.push_back(waiter),
        }
    }

    /// If the queue is full, removes abandoned requests. Otherwise client retries would pile up while commits stall.
    pub fn purge_if_full(&mut self, is_abandoned: impl Fn(&T) -> bool) {
        if self.waiting.len() == self.waiting.capacity() {
            self.waiting.retain(|waiter| !is_abandoned(&waiter.token));
            self.waiting.reserve(self.waiting.len()); // leave room, so that the next scan is not needed soon
        }
    }

    /// Passes the waiters whose last record is below the high watermark to `done`, in offset order.
    pub fn on_high_watermark(&mut self, high_watermark: Offset, mut done: impl FnMut(T)) {
        while let Some(waiter) = self.waiting.pop_front_if(|waiter| waiter.last_offset < high_watermark) {
            done(waiter.token);
        }
        self.shrink_if_empty();
    }

    /// Passes the waiters whose records were truncated to `fail` (NOT_LEADER_OR_FOLLOWER).
    pub fn on_truncated(&mut self, end: Offset, fail: impl FnMut(T)) {
        let kept = self.waiting.partition_point(|waiter| waiter.last_offset < end);
        self.waiting.split_off(kept).into_iter().map(|waiter| waiter.token).for_each(fail);
        self.shrink_if_empty();
    }

    /// Passes all waiters to `fail` after leadership is lost (NOT_LEADER_OR_FOLLOWER).
    pub fn drain(&mut self, fail: impl FnMut(T)) {
        std::mem::take(&mut self.waiting).into_iter().map(|waiter| waiter.token).for_each(fail);
    }

    fn shrink_if_empty(&mut self) {
        if self.waiting.is_empty() && self.waiting.capacity() > MAX_IDLE_CAPACITY {
            self.waiting = VecDeque::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn abandoned_waiters_are_purged() {
        let (mut waiters, mut remaining) = (ProduceWaiters::default(), Vec::new());
        for number in 0..10_000 {
            waiters.purge_if_full(|earlier| *earlier != 7);
            waiters.wait(Offset(1), number);
        }
        waiters.drain(|number| remaining.push(number));
        assert!(remaining.contains(&7) && remaining.len() < MAX_IDLE_CAPACITY, "{remaining:?}");
    }
}
