//! A latency histogram with a relative precision of 1/64. Its memory use does not grow with the number of samples.

use std::time::Duration;

/// The number of buckets per power of two.
const SUB_BUCKETS: u64 = 64;
const SUB_BUCKET_BITS: u32 = SUB_BUCKETS.ilog2();
/// Enough buckets for 2^40 ns (18 minutes). Longer durations are counted in the last bucket.
const BUCKETS: usize = (40 - SUB_BUCKET_BITS as usize + 1) * SUB_BUCKETS as usize;

/// A histogram of durations.
#[derive(Clone, Default)]
pub(crate) struct Latencies {
    /// The count per bucket, allocated when the first sample is recorded.
    counts: Vec<u64>,
    total: u64,
}

impl Latencies {
    pub fn record(&mut self, duration: Duration) {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        self.counts.resize(BUCKETS, 0);
        self.counts[bucket(nanos).min(BUCKETS - 1)] += 1;
        self.total += 1;
    }

    pub fn merge(&mut self, other: &Self) {
        self.counts.resize(self.counts.len().max(other.counts.len()), 0);
        for (mine, theirs) in self.counts.iter_mut().zip(&other.counts) {
            *mine += theirs;
        }
        self.total += other.total;
    }

    /// Counts the samples in one bucket for each of the ascending upper bounds, and in one above the last bound.
    pub fn count_by_bounds(&self, bounds_seconds: &[f64]) -> Vec<u64> {
        let mut counts = vec![0; bounds_seconds.len() + 1];
        for (bucket, count) in self.counts.iter().enumerate().filter(|(_, count)| **count > 0) {
            let seconds = Duration::from_nanos(upper_bound(bucket)).as_secs_f64();
            counts[bounds_seconds.partition_point(|bound| *bound < seconds)] += count;
        }
        counts
    }

    /// Returns a quantile, or `None` if there are no samples. For example, `thousandths` is 990 for p99.
    pub fn quantile(&self, thousandths: u64) -> Option<Duration> {
        let rank = (self.total * thousandths).div_ceil(1000).max(1);
        let mut seen = 0;
        let at = self.counts.iter().position(|count| {
            seen += count;
            seen >= rank
        });
        at.map(|bucket| Duration::from_nanos(upper_bound(bucket)))
    }
}

/// Returns a value's bucket. Values below 64 get a bucket each; above that, each doubling spans 64 buckets.
fn bucket(nanos: u64) -> usize {
    let doublings = (nanos | 1).ilog2().saturating_sub(SUB_BUCKET_BITS);
    (u64::from(doublings) * SUB_BUCKETS + (nanos >> doublings)) as usize
}

/// Returns the largest value in a bucket.
fn upper_bound(bucket: usize) -> u64 {
    let bucket = bucket as u64;
    let doublings = (bucket / SUB_BUCKETS).saturating_sub(1);
    ((bucket - doublings * SUB_BUCKETS + 1) << doublings) - 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_error_is_at_most_one_64th() {
        let values = (0..5000).chain((0..34).flat_map(|bits| [(1 << bits) - 1, 1 << bits, (1 << bits) + 1]));
        for value in values {
            let end = upper_bound(bucket(value));
            assert!(
                end >= value && end - value <= value / SUB_BUCKETS,
                "the bucket for {value} ends at {end}, but should end at most 1/64 above the value"
            );
        }
    }

    #[test]
    fn quantiles_include_merged_samples() {
        let (mut all, mut others) = (Latencies::default(), Latencies::default());
        assert_eq!(all.quantile(500), None);
        (1..=990).for_each(|_| all.record(Duration::from_nanos(10)));
        (1..=10).for_each(|_| others.record(Duration::from_nanos(50)));
        all.merge(&others);
        assert_eq!(all.quantile(500), Some(Duration::from_nanos(10)));
        assert_eq!(all.quantile(990), Some(Duration::from_nanos(10)));
        assert_eq!(all.quantile(991), Some(Duration::from_nanos(50)));
        all.record(Duration::from_secs(86_400));
        assert!(all.quantile(1000) > Some(Duration::from_secs(1000)), "huge durations should be in the last bucket");
    }
}
