//! Produce requests that wait for the high watermark, in order of offset.
//!
//! A waiter is a token of the caller's choice, handed back when its records are committed, or can no longer be. The
//! list allocates nothing before the first wait.
//!
//! Absent on purpose: timeouts, which the API handlers apply; fetch requests, which wait for news of many partitions at
//! once (`partition/watch.rs`).

use std::collections::VecDeque;

use crate::base::ids::Offset;

/// An empty list with more capacity than this gives its memory back.
const KEPT_CAPACITY: usize = 32;

/// Produce requests, each waiting until the high watermark has passed its last record.
#[derive(Debug)]
pub struct ProduceWaiters<T> {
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
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Waits for `last_offset` to be committed. Appends come in order of offset; only a duplicate waits for an earlier
    /// one, that of its original (R14).
    pub fn wait(&mut self, last_offset: Offset, token: T) {
        let waiter = ProduceWaiter { last_offset, token };
        match self.waiting.back() {
            Some(back) if back.last_offset > last_offset => {
                let place = self.waiting.partition_point(|other| other.last_offset <= last_offset);
                self.waiting.insert(place, waiter);
            }
            _ => self.waiting.push_back(waiter),
        }
    }

    /// Before the list would grow, forgets who has given up: clients ask again and again while nothing is committed.
    pub fn make_room(&mut self, has_given_up: impl Fn(&T) -> bool) {
        if self.waiting.len() == self.waiting.capacity() {
            self.waiting.retain(|waiter| !has_given_up(&waiter.token));
            self.waiting.reserve(self.waiting.len()); // so that the next look is as far away as this one was long
        }
    }

    /// The high watermark has moved: hands back those whose last record is below it, in order of offset.
    pub fn on_high_watermark(&mut self, high_watermark: Offset, mut done: impl FnMut(T)) {
        while let Some(waiter) = self.waiting.pop_front_if(|waiter| waiter.last_offset < high_watermark) {
            done(waiter.token);
        }
        self.tidy();
    }

    /// The log was truncated to `end`: hands back those whose records were cut off (NOT_LEADER_OR_FOLLOWER).
    pub fn on_truncated(&mut self, end: Offset, gone: impl FnMut(T)) {
        let kept = self.waiting.partition_point(|waiter| waiter.last_offset < end);
        self.waiting.split_off(kept).into_iter().map(|waiter| waiter.token).for_each(gone);
        self.tidy();
    }

    /// Leadership is lost: hands all of them back (NOT_LEADER_OR_FOLLOWER).
    pub fn drain(&mut self, gone: impl FnMut(T)) {
        std::mem::take(&mut self.waiting).into_iter().map(|waiter| waiter.token).for_each(gone);
    }

    fn tidy(&mut self) {
        if self.waiting.is_empty() && self.waiting.capacity() > KEPT_CAPACITY {
            self.waiting = VecDeque::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiters_that_give_up_do_not_pile_up() {
        let (mut waiters, mut left) = (ProduceWaiters::default(), Vec::new());
        for number in 0..10_000 {
            waiters.make_room(|earlier| *earlier != 7);
            waiters.wait(Offset(1), number);
        }
        waiters.drain(|number| left.push(number));
        assert!(left.contains(&7) && left.len() < KEPT_CAPACITY, "{left:?}");
    }
}
