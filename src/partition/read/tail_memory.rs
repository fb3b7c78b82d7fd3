//! Shares a broker-wide memory budget among the logs that cache their most recent records (their tails).
//!
//! Each log may use a fixed fraction of the currently free budget. A few busy logs therefore get all they need, and
//! thousands converge on equally small shares without coordination. A log over its share shrinks when next used.
//!
//! The total never exceeds `MAX_TAIL_BYTES`, except for appends in progress.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::log::Log;

/// Total memory that a node uses to cache the newest records of its logs. Older records are read from the files.
const MAX_TAIL_BYTES: usize = 256 * 1024 * 1024;

/// One log may cache at most `1 / SHARE_DIVISOR` of the unused memory budget.
const SHARE_DIVISOR: usize = 64;

/// The total memory that all logs use to cache their most recent records, in bytes.
#[derive(Clone, Default)]
pub struct TailMemory(Arc<AtomicUsize>);

/// One log's part of the broker-wide memory budget for caching recent records. It is released on drop.
pub(crate) struct TailShare {
    total: TailMemory,
    bytes: usize,
}

impl TailShare {
    pub(crate) fn new(total: &TailMemory) -> Self {
        Self { total: total.clone(), bytes: 0 }
    }

    /// Limits the log's cache of recent records to `max_bytes`, or less if the broker-wide budget is running low.
    pub(crate) fn limit(&mut self, log: &mut Log, max_bytes: usize) {
        log.limit_tail_cache(self.allowed().min(max_bytes));
        self.set_usage(log.tail_bytes());
    }

    fn allowed(&self) -> usize {
        let others = self.total.0.load(Ordering::Relaxed).saturating_sub(self.bytes);
        MAX_TAIL_BYTES.saturating_sub(others) / SHARE_DIVISOR
    }

    fn set_usage(&mut self, bytes: usize) {
        if bytes > self.bytes {
            self.total.0.fetch_add(bytes - self.bytes, Ordering::Relaxed);
        } else if bytes < self.bytes {
            self.total.0.fetch_sub(self.bytes - bytes, Ordering::Relaxed);
        }
        self.bytes = bytes;
    }
}

impl Drop for TailShare {
    fn drop(&mut self) {
        self.set_usage(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    /// Simulates `logs` busy logs that each want to cache `wanted` bytes, and returns how much each log ends up with.
    fn simulate(logs: usize, wanted: usize) -> Vec<usize> {
        let total = TailMemory::default();
        let mut shares: Vec<_> = (0..logs).map(|_| TailShare::new(&total)).collect();
        let mut rng = Rng::new(1);
        for _ in 0..logs * 20 {
            let share = &mut shares[rng.below(logs)];
            share.set_usage(wanted.min(share.allowed()));
            assert!(total.0.load(Ordering::Relaxed) <= MAX_TAIL_BYTES);
        }
        let sizes = shares.iter().map(|share| share.bytes).collect();
        drop(shares);
        assert_eq!(total.0.load(Ordering::Relaxed), 0, "no memory should be in use once every log is dropped");
        sizes
    }

    #[test]
    fn busy_logs_share_the_tail_memory_fairly() {
        let wanted = 1 << 20;
        assert_eq!(simulate(100, wanted), [wanted; 100], "every log should get all the memory it wants");
        let many = simulate(5_000, wanted);
        let (min, max) = (many.iter().min().unwrap(), many.iter().max().unwrap());
        assert!(*min > MAX_TAIL_BYTES / 5_000 / 2, "memory is shared unfairly: logs got from {min} to {max} bytes");
    }
}
