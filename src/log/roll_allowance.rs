//! Limits how often a log rolls a small segment.
//!
//! A roll creates files and writes a snapshot of all producers, on the thread that appends. Clients choose
//! `segment.ms`, `segment.index.bytes`, `internal.segment.bytes` and the timestamps of their records, and could make
//! every append roll. The number of rolls is therefore bounded by the bytes written and by the broker's own clock: a
//! roll is *early* if those values demand it for a small segment, and early rolls take from an allowance that refills
//! with time.
//!
//! A log without allowance keeps appending to its active segment. That is safe, because indexes have no fixed size,
//! and retention and compaction go by the timestamps that a segment really contains.

use crate::base::clock::WallMillis;

/// The segment size below which a roll can be early. It equals the minimum of `segment.bytes`, so other settings cause
/// no more rolls for the same bytes than that one can.
pub(super) const SMALL_SEGMENT_BYTES: u64 = 1 << 20;

/// The time in which a log earns one early roll.
const MS_PER_ROLL: i64 = 1_000;

/// The largest allowance. It lets tools and tests force several rolls in quick succession, as they can in Kafka.
const MAX_SAVED_MS: i64 = 16 * MS_PER_ROLL;

/// A token bucket for the early rolls of one log.
pub(super) struct RollAllowance {
    /// The time that has passed and was not yet spent on rolls.
    saved_ms: i64,
    refilled_at: WallMillis,
}

impl RollAllowance {
    pub(super) fn full(now: WallMillis) -> Self {
        Self { saved_ms: MAX_SAVED_MS, refilled_at: now }
    }

    /// Takes one roll from the allowance. Returns false if none is left.
    pub(super) fn try_take(&mut self, now: WallMillis) -> bool {
        // If the clock was set back, refilling continues from the new time instead of waiting for the old one.
        let elapsed_ms = now.0.saturating_sub(self.refilled_at.0).max(0);
        self.saved_ms = self.saved_ms.saturating_add(elapsed_ms).min(MAX_SAVED_MS);
        self.refilled_at = now;

        if self.saved_ms < MS_PER_ROLL {
            return false;
        }
        self.saved_ms -= MS_PER_ROLL;
        true
    }
}
