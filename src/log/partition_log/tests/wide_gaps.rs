//! Tests of gaps that are wider than the 32-bit offsets in a segment's indexes. A mirror's source can have them.

use super::{EPOCH, NOW, batch_at, contents, create_on_new_disk, open, read};
use crate::base::clock::WallMillis;
use crate::base::ids::Offset;
use crate::log::{LastShutdown, Log, LogOptions};

/// An offset whose lower 32 bits are negative as a signed number.
const FAR: i64 = 3 << 31;

fn append_at(log: &mut Log, base: i64, timestamp: i64) {
    let mut batch = batch_at(WallMillis(timestamp), 100);
    batch.assign(Offset(base), EPOCH);
    log.append_as_follower(&[batch], NOW).expect("disk I/O succeeds");
}

fn find(log: &mut Log, timestamp: i64) -> Option<i64> {
    let search = log.search_timestamp(WallMillis(timestamp)).expect("the log is intact");
    search.run().expect("the log is intact").map(|found| found.offset.0)
}

#[test]
fn records_are_found_across_wide_gaps_after_any_restart() {
    for shutdown in [LastShutdown::CleanStop, LastShutdown::Crash] {
        let (disk, mut log) = create_on_new_disk(LogOptions::default());
        for (base, timestamp) in [(FAR, 10), (FAR + 1, 20), (3 * FAR, 30), (3 * FAR + 1, 40)] {
            append_at(&mut log, base, timestamp);
        }
        log.close().expect("disk I/O succeeds").run().expect("disk I/O succeeds");
        let (mut log, truncated, _) = open(&disk, shutdown, 0).expect("the log is intact");
        assert_eq!((truncated, log.log_end()), (None, Offset(3 * FAR + 2)), "{shutdown:?}");

        let ends = [0, FAR - 1, FAR + 2, 2 * FAR].map(|from| read(&mut log, from, 100, true).next.0);
        assert_eq!(ends, [FAR + 1, FAR + 1, 3 * FAR + 1, 3 * FAR + 1], "{shutdown:?}");
        let found = [10, 11, 30, 31, 41].map(|timestamp| find(&mut log, timestamp));
        assert_eq!(found, [Some(FAR), Some(FAR + 1), Some(3 * FAR), Some(3 * FAR + 1), None], "{shutdown:?}");
    }
}

#[test]
fn a_truncation_forgets_the_timestamp_of_a_batch_beyond_a_wide_gap() {
    let (disk, mut log) = create_on_new_disk(LogOptions::default());
    append_at(&mut log, FAR, 10);
    append_at(&mut log, FAR + 1, 20); // this append seals the first segment
    let entry = [&10_i64.to_be_bytes()[..], &i32::MAX.to_be_bytes()].concat();
    assert_eq!(contents(&disk, "00000000000000000000.timeindex"), Some(entry));

    log.truncate_to(Offset(FAR - 1)).expect("disk I/O succeeds");
    assert_eq!((log.log_end(), log.max_timestamp()), (Offset(FAR - 1), None));
}
