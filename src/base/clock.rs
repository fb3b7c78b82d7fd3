//! The wall clock, used only for human-readable times and Kafka's record timestamps.
//!
//! It may jump in either direction, so safety never depends on it. Durations and timeouts use `tokio::time`.

use std::time::Duration;

/// Milliseconds since the Unix epoch, as in Kafka's timestamps.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct WallMillis(pub i64);

impl WallMillis {
    /// Formats the time as an RFC 3339 timestamp in UTC, or as a number if the year would have more than four digits.
    pub(crate) fn to_rfc3339(self) -> String {
        let time = jiff::civil::datetime(1970, 1, 1, 0, 0, 0, 0).checked_add(jiff::SignedDuration::from_millis(self.0));
        time.map_or_else(|_| self.0.to_string(), |time| format!("{time:.3}Z"))
    }

    /// Returns the milliseconds since `earlier`, or 0 if the clock has been set back past it.
    pub(crate) fn ms_since(self, earlier: Self) -> u64 {
        u64::try_from(self.0.saturating_sub(earlier.0)).unwrap_or(0)
    }

    /// Returns the absolute difference between two times. Either may be later, as clocks differ between machines.
    pub(crate) fn abs_diff(self, other: Self) -> Duration {
        Duration::from_millis(self.0.abs_diff(other.0))
    }
}

pub trait WallClock: Send + Sync + 'static {
    fn now(&self) -> WallMillis;
}
