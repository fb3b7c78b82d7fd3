//! Pairs the monotonic and wall clocks, so that record timestamps can be converted to monotonic time.

use crate::base::clock::WallMillis;
use crate::base::limits::PRODUCER_RETRY_WINDOW_MS;
use crate::base::time::Millis;

/// A simultaneous reading of the monotonic clock (used for expiry) and the wall clock (used for timestamps).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Moment {
    pub now: Millis,
    pub wall: WallMillis,
}

impl Moment {
    /// Estimates the monotonic append time of a batch written by another broker or an earlier process. Timestamps can
    /// be arbitrary, so the age is capped at `PRODUCER_RETRY_WINDOW_MS`, after which no producer retries.
    pub(super) fn to_monotonic(self, timestamp: WallMillis) -> Millis {
        let age = u64::try_from(self.wall.0.saturating_sub(timestamp.0)).unwrap_or(0);
        Millis(self.now.0.saturating_sub(age.min(PRODUCER_RETRY_WINDOW_MS)))
    }
}
