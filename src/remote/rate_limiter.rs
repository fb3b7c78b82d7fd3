//! Limits the bytes per second that a broker copies to the store, or reads from it.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::base::sync::Mutex;

/// The longest sleep before a waiter reads the rate again, so that raising a very low rate takes effect soon.
const RATE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How much unused time is credited. Timers fire late, so many small transfers would otherwise stay below the rate.
const BURST: Duration = Duration::from_millis(50);

/// A rate that all transfers in one direction share.
pub struct RateLimiter {
    read_rate: Box<dyn Fn() -> u64 + Send + Sync>,
    /// Lets waiters pass in the order of their arrival.
    turn: tokio::sync::Mutex<()>,
    /// The bytes that have been granted beyond the rate, and when that was last computed.
    debt: Mutex<(f64, Instant)>,
}

impl RateLimiter {
    /// `read_rate` returns the current limit in bytes per second.
    pub(super) fn new(read_rate: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        Self {
            read_rate: Box::new(read_rate),
            turn: tokio::sync::Mutex::new(()),
            debt: Mutex::new((0.0, Instant::now())),
        }
    }

    /// Waits until the earlier transfers are within the rate, and counts `bytes` against the later ones.
    pub async fn acquire(&self, bytes: u64) {
        let _turn = self.turn.lock().await;
        while let Some(wait) = self.try_acquire(bytes) {
            sleep(wait).await;
        }
    }

    /// Returns how long to wait before the next attempt, or `None` if the bytes were granted.
    fn try_acquire(&self, bytes: u64) -> Option<Duration> {
        let rate = (self.read_rate)().max(1) as f64;
        let now = Instant::now();
        let mut state = self.debt.lock();
        let (debt, computed_at) = *state;
        let debt = (debt - now.duration_since(computed_at).as_secs_f64() * rate).max(0.0);

        let excess_seconds = debt / rate - BURST.as_secs_f64();
        if excess_seconds <= 0.0 {
            *state = (debt + bytes as f64, now);
            return None;
        }
        *state = (debt, now);
        // The extra millisecond keeps a rounding error from causing a wait of no time, again and again.
        let wait = Duration::from_secs_f64(excess_seconds.min(RATE_CHECK_INTERVAL.as_secs_f64()));
        Some(wait + Duration::from_millis(1))
    }
}
