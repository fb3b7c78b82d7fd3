//! Estimates how fast a disk fills, from the free space that its watchdog measures anyway.

use std::collections::VecDeque;

use crate::base::time::Millis;

/// The least time between two samples, and thus the shortest period from which a rate is derived.
const SAMPLE_INTERVAL_MS: u64 = 5_000;

/// The samples cover ten minutes. Retention frees space in steps, which a shorter period would often miss.
const MAX_SAMPLES: usize = 120;

/// The recent free space of one disk, oldest first.
#[derive(Default)]
pub(crate) struct SpaceTrend(VecDeque<(Millis, u64)>);

impl SpaceTrend {
    pub fn record(&mut self, now: Millis, free_bytes: u64) {
        if self.0.back().is_some_and(|(last, _)| now.ms_since(*last) < SAMPLE_INTERVAL_MS) {
            return;
        }
        if self.0.len() == MAX_SAMPLES {
            self.0.pop_front();
        }
        self.0.push_back((now, free_bytes));
    }

    /// Returns the bytes per second by which the free space has shrunk, or 0 if it has not.
    pub fn growth(&self) -> u64 {
        let (Some((start, before)), Some((end, after))) = (self.0.front(), self.0.back()) else { return 0 };
        before.saturating_sub(*after).saturating_mul(1_000).checked_div(end.ms_since(*start)).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_is_the_average_of_the_last_ten_minutes() {
        let mut trend = SpaceTrend::default();
        trend.record(Millis(0), 1_000_000);
        assert_eq!(trend.growth(), 0);
        (1..=600).for_each(|second| trend.record(Millis(second * 1_000), 1_000_000 - 100 * second));
        assert_eq!(trend.growth(), 100);
        (601..=1_200).for_each(|second| trend.record(Millis(second * 1_000), 2_000_000));
        assert_eq!(trend.growth(), 0);
    }
}
