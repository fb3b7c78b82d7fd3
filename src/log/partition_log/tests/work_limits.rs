//! Tests that no topic setting or record timestamp makes appends or reads do unbounded work.

use super::{EPOCH, NOW, append, batch, batch_at, create_on_new_disk};
use crate::base::clock::WallMillis;
use crate::base::ids::Offset;
use crate::log::{Log, LogOptions};

/// The number of early rolls that a log allows at once, as documented in `docs/differences-from-kafka.md`.
const BURST: usize = 16;

/// Appends 100 small batches whose timestamps are an hour apart, while the broker's clock stays at `now`. Returns the
/// number of rolls.
fn count_rolls(log: &mut Log, now: WallMillis) -> usize {
    let mut rolls = 0;
    for _ in 0..100 {
        let timestamp = WallMillis(NOW.0 + log.log_end().0 * 3_600_000);
        let appended = log.append(&mut [batch_at(timestamp, 100)], EPOCH, now).expect("disk I/O succeeds");
        rolls += usize::from(appended.rolled);
    }
    rolls
}

#[test]
fn early_rolls_are_limited_by_the_brokers_clock() {
    let tiny_index = LogOptions { max_index_bytes: 4, ..LogOptions::default() };
    let dense_index = LogOptions { max_index_bytes: 36, index_interval_bytes: 0, ..LogOptions::default() };
    let short_age = LogOptions { segment_ms: 1, ..LogOptions::default() };
    let tiny_size = LogOptions { internal_segment_bytes: 0, segment_ms: i64::MAX, ..LogOptions::default() };
    for options in [tiny_index, dense_index, short_age, tiny_size] {
        let (_, mut log) = create_on_new_disk(options);
        let mut rolls_at = |ms: i64| count_rolls(&mut log, WallMillis(NOW.0 + ms));
        assert_eq!(rolls_at(0), BURST, "{options:?}");
        assert_eq!(rolls_at(999), 0, "{options:?}");
        assert_eq!(rolls_at(3_000), 3, "{options:?}");
        assert_eq!(rolls_at(3_600_000), BURST, "an idle log must not save up more rolls: {options:?}");
        assert_eq!(rolls_at(0), 0, "{options:?}");
        assert_eq!(rolls_at(1_000), 1, "rolls must continue after the clock was set back: {options:?}");
    }
}

#[test]
fn a_follower_limits_early_rolls_too() {
    let (_, mut log) = create_on_new_disk(LogOptions { segment_ms: 1, ..LogOptions::default() });
    for offset in 0..100 {
        let mut replicated = batch_at(WallMillis(NOW.0 + offset * 10), 100);
        replicated.assign(Offset(offset), EPOCH);
        log.append_as_follower(&[replicated], NOW).expect("disk I/O succeeds");
    }
    assert_eq!(log.segments().count(), 1 + BURST);
}

#[test]
fn a_large_segment_rolls_without_the_allowance() {
    let (_, mut log) = create_on_new_disk(LogOptions { max_index_bytes: 4, ..LogOptions::default() });
    count_rolls(&mut log, NOW);
    let large = batch(1 << 19);
    let rolled = [(); 3].map(|()| append(&mut log, large.clone()).rolled);
    assert_eq!(rolled, [false, false, true]);
}

#[test]
fn a_segment_rolls_before_it_exceeds_the_internal_size() {
    let (_, mut log) = create_on_new_disk(LogOptions { internal_segment_bytes: 2_000, ..LogOptions::default() });
    let rolled = [1_000, 1_000, 100, 1 << 19, 100].map(|size| append(&mut log, batch(size)).rolled);
    assert_eq!(rolled, [false, false, true, true, true]);
}

#[test]
fn a_huge_index_interval_leaves_little_to_scan() {
    let options = LogOptions { index_interval_bytes: i32::MAX.unsigned_abs(), ..LogOptions::default() };
    let (_, mut log) = create_on_new_disk(options);
    for _ in 0..200 {
        append(&mut log, batch(1000));
        let indexed = log.segments[0].last_index_entry().map_or(0, |entry| u64::from(entry.position));
        let unindexed = log.size() - indexed;
        assert!(unindexed <= (64 << 10) + 1000, "a read of the last batch would scan {unindexed} bytes");
    }
}

#[test]
fn a_dense_index_keeps_few_entries_in_memory() {
    const MAX_RETAINED_BYTES: usize = 9 * 1024;
    let (_, mut log) = create_on_new_disk(LogOptions { index_interval_bytes: 0, ..LogOptions::default() });
    for number in 0..2_000 {
        append(&mut log, batch_at(WallMillis(NOW.0 + number), 100));
        assert!(log.segments[0].retained_bytes() <= MAX_RETAINED_BYTES, "after batch {number}");
    }

    log.append(&mut vec![batch(100); 2_000], EPOCH, NOW).expect("disk I/O succeeds");
    assert!(log.segments[0].retained_bytes() <= MAX_RETAINED_BYTES, "after one append of many batches");
}
