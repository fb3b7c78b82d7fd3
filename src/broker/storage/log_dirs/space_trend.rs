//! Estimates how fast a disk fills, from the free space that its watchdog measures anyway.

use std::collections::VecDeque;

use crate::base::time::Millis;

/// The least time between two samples.
const SAMPLE_INTERVAL_MS: u64 = 5_000;

/// The samples cover ten minutes. Retention frees space in steps, which a shorter period would often miss.
const MAX_SAMPLES: usize = 120;

/// The intervals between samples that one burst of writes may span, which make a minute.
const MAX_BURST_INTERVALS: usize = 12;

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
    ///
    /// The steepest minute is left out, because a file that was copied once predicts no further growth. While there
    /// are few samples, the steepest half of them is left out instead.
    pub fn growth(&self) -> u64 {
        let (Some((start, before)), Some((end, after))) = (self.0.front(), self.0.back()) else { return 0 };

        let burst_intervals = (self.0.len() / 2).min(MAX_BURST_INTERVALS);
        let periods = self.0.iter().zip(self.0.iter().skip(burst_intervals));
        let bursts = periods.map(|((from, free), (until, left))| (free.saturating_sub(*left), until.ms_since(*from)));
        let (burst_bytes, burst_ms) = bursts.max().unwrap_or_default();

        let bytes = before.saturating_sub(*after).saturating_sub(burst_bytes);
        let period_ms = end.ms_since(*start).saturating_sub(burst_ms);
        bytes.saturating_mul(1_000).checked_div(period_ms).unwrap_or(0)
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

    #[test]
    fn a_file_that_was_written_once_is_no_growth() {
        for written_at in [1, 20, 700] {
            let mut trend = SpaceTrend::default();
            for second in 0..1_400 {
                trend.record(Millis(second * 1_000), if second < written_at { 1_000_000 } else { 1_000 });
                assert_eq!(trend.growth(), 0, "written at {written_at}, and measured at {second}");
            }
        }
    }

    #[test]
    fn repeated_bursts_are_growth() {
        let mut trend = SpaceTrend::default();
        (0..600).for_each(|second| trend.record(Millis(second * 1_000), 1_000_000 - second / 120 * 10_700));
        assert_eq!(trend.growth(), 60);
    }
}
