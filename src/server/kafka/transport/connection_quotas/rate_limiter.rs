//! Limits the rate of accepting connections, allowing bursts of up to one second's worth.
//!
//! Connections over the rate are delayed, never rejected. Each waits for at most one second, so even a rate of 0 does
//! not block a listener. Kafka has the same maximum delay (`quota.window.size.seconds`), but allows bursts of ten
//! seconds' worth.

use std::time::Duration;

use tokio::time::Instant;

const SECOND: Duration = Duration::from_secs(1);

/// The connection rate limiter of one listener or of the broker.
#[derive(Default)]
pub struct RateLimiter {
    /// GCRA's theoretical arrival time: when all connections so far would have arrived at exactly the allowed rate.
    spent_until: Option<Instant>,
}

impl RateLimiter {
    /// Counts a new connection, and returns how long it must wait.
    pub fn delay(&mut self, per_second: u32, now: Instant) -> Duration {
        let interval = SECOND / per_second.max(1);
        let spent_until = self.spent_until.map_or(now, |until| until.max(now).min(now + SECOND)) + interval;
        self.spent_until = Some(spent_until);
        spent_until.saturating_duration_since(now + SECOND)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_a_one_second_burst_then_throttles() {
        let (mut limiter, start) = (RateLimiter::default(), Instant::now());
        let mut now = start;
        let mut accept = |count: usize| {
            for _ in 0..count {
                now += limiter.delay(10, now);
            }
            (now - start).as_millis()
        };
        assert_eq!(accept(10), 0);
        assert_eq!(accept(1), 100);
        assert_eq!(accept(19), 2_000);
        let later = start + 10 * SECOND;
        assert_eq!(limiter.delay(10, later), Duration::ZERO, "there is no delay after an idle period");
        assert_eq!(limiter.delay(1, later), Duration::from_millis(100), "a new rate applies immediately");
    }

    #[test]
    fn zero_rate_never_blocks_and_huge_rate_never_delays() {
        let (mut limiter, now) = (RateLimiter::default(), Instant::now());
        assert_eq!([(); 3].map(|()| limiter.delay(0, now)), [Duration::ZERO, SECOND, SECOND]);
        let mut limiter = RateLimiter::default();
        assert!((0..10_000).all(|_| limiter.delay(i32::MAX as u32, now).is_zero()));
    }
}
