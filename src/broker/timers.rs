//! The timers of a broker's partitions.
//!
//! A topic's settings choose how far away a deadline is, so a timer may never fire. Two rules bound their memory:
//!
//! 1. A partition has at most one timer, for the earliest time that it has requested. When that fires, the partition
//!    names its next deadline.
//! 2. A timer does not keep its partition alive, and the timers of partitions that are gone are removed in sweeps.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use crate::base::time::Millis;

/// The number of timers below which no sweep is worthwhile.
const MIN_TIMERS_PER_SWEEP: usize = 1_024;

/// A deadline, and a sequence number that orders timers with the same deadline.
type TimerKey = (Millis, u64);

/// The timers of targets of type `T`, which is a partition outside of tests.
pub(super) struct Timers<T> {
    by_deadline: BTreeMap<TimerKey, Weak<T>>,
    /// The timer of each target, by its address. The weak reference keeps that address from being reused. Addresses
    /// differ between runs of the simulator, so nothing may depend on their order.
    by_target: BTreeMap<usize, TimerKey>,
    sequence: u64,
    /// The number of timers that the last sweep has left.
    kept_by_sweep: usize,
}

impl<T> Timers<T> {
    pub(super) fn new() -> Self {
        Self { by_deadline: BTreeMap::new(), by_target: BTreeMap::new(), sequence: 0, kept_by_sweep: 0 }
    }

    /// Sets the timer of `target` to `at`, unless it already fires by then.
    pub(super) fn set(&mut self, target: &Arc<T>, at: Millis) {
        let address = Arc::as_ptr(target).addr();
        if let Some(&(deadline, sequence)) = self.by_target.get(&address) {
            if deadline <= at {
                return;
            }
            self.by_deadline.remove(&(deadline, sequence));
        }
        self.sequence += 1;
        self.by_target.insert(address, (at, self.sequence));
        self.by_deadline.insert((at, self.sequence), Arc::downgrade(target));

        // A sweep visits all timers, so it waits until their number has doubled.
        if self.by_deadline.len() >= MIN_TIMERS_PER_SWEEP.max(2 * self.kept_by_sweep) {
            self.sweep();
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Millis> {
        self.by_deadline.keys().next().map(|(deadline, _)| *deadline)
    }

    /// Removes the earliest timer that is due at `now` and whose target still exists, and returns that target.
    pub(super) fn pop_due(&mut self, now: Millis) -> Option<Arc<T>> {
        while self.next_deadline()? <= now {
            let (_, timer) = self.by_deadline.pop_first()?;
            self.by_target.remove(&timer.as_ptr().addr());
            if let Some(target) = timer.upgrade() {
                return Some(target);
            }
        }
        None
    }

    fn sweep(&mut self) {
        self.by_deadline.retain(|_, target| target.strong_count() > 0);
        self.by_target.retain(|_, key| self.by_deadline.contains_key(key));
        self.kept_by_sweep = self.by_deadline.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEVER: Millis = Millis(u64::MAX / 2);

    #[test]
    fn a_target_has_only_its_earliest_timer() {
        let mut timers = Timers::new();
        let target = Arc::new("orders");
        for cycle in 0..100 {
            timers.set(&target, NEVER.plus(cycle));
        }
        assert_eq!(timers.by_deadline.len(), 1);
        assert_eq!(timers.next_deadline(), Some(NEVER));

        timers.set(&target, Millis(10));
        assert_eq!(timers.pop_due(Millis(9)), None);
        assert_eq!(timers.pop_due(Millis(10)).as_ref(), Some(&target));
        assert_eq!(timers.next_deadline(), None);

        timers.set(&target, Millis(20));
        assert_eq!(timers.next_deadline(), Some(Millis(20)), "a timer that has fired should not hide a later one");
    }

    #[test]
    fn the_timers_of_dropped_targets_neither_fire_nor_accumulate() {
        let mut timers = Timers::new();
        let live = Arc::new("live");
        timers.set(&live, NEVER.plus(1));
        for _ in 0..10 * MIN_TIMERS_PER_SWEEP {
            timers.set(&Arc::new("deleted"), NEVER);
        }
        assert!(timers.by_deadline.len() < MIN_TIMERS_PER_SWEEP);
        assert_eq!(timers.by_target.len(), timers.by_deadline.len());

        assert_eq!(timers.pop_due(NEVER.plus(1)), Some(live));
        assert!(timers.by_target.is_empty());
    }
}
