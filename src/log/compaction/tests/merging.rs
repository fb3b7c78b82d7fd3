//! Tests how a pass merges segments.

use super::{CONFIG, TestLog, swap};
use crate::log::CompactionStep;
use crate::record::TxnOutcome;

/// Creates a log in which each record fills a segment. Those at the offsets 2, 5 and 6 are the latest of their keys.
fn create_log() -> TestLog {
    let mut test = TestLog::new();
    for key in ["old", "old", "first", "old", "old", "old", "second"] {
        test.put(key, Some(&"x".repeat(600)));
    }
    test.close_segment();
    test
}

#[test]
fn segments_without_retained_records_are_merged_into_the_next_one() {
    let mut test = create_log();
    test.compact().expect("compaction failed");
    assert_eq!(test.log.segments().map(|(base, ..)| base.0).collect::<Vec<_>>(), [0, 3, 6, 7]);
    assert_eq!(test.batches().iter().map(|batch| batch.header().base_offset.0).collect::<Vec<_>>(), [2, 5, 6]);
}

#[test]
fn the_space_of_an_obsolete_segment_is_freed_before_any_record_is_copied() {
    let mut test = create_log();
    let size_before = test.log.size();
    let dirty = test.log.dirty_range(&CONFIG, test.log.log_end(), test.now).expect("dirty_range failed");
    let mut pass = test.log.begin_compaction(&dirty, test.input()).expect("begin_compaction failed");
    let cleaned = loop {
        match pass.step().expect("compaction failed") {
            CompactionStep::More { .. } => {}
            CompactionStep::Swap(cleaned) => break cleaned,
            CompactionStep::Done { .. } => panic!("the pass should replace a segment"),
        }
    };
    assert!(swap(&mut test.log, cleaned).expect("the swap failed"));
    assert!(test.log.size() < size_before);
    assert_eq!(test.records().len(), 6, "the first swap should replace only the first segment");
}

#[test]
fn the_records_before_the_end_of_a_pass_count_as_clean_even_inside_a_segment() {
    let mut test = TestLog::new();
    test.put_numbers(8, |number| number.to_string());
    test.put_transactional("key", "value");
    test.close_segment();
    test.end_transaction(TxnOutcome::Commit);
    test.compact().expect("compaction failed");
    assert_eq!(test.log.cleaned_to().0, 8, "the pass should stop before the transaction");

    let dirty = test.log.dirty_range(&CONFIG, test.log.log_end(), test.now).expect("dirty_range failed");
    assert!(0 < dirty.dirty_bytes && dirty.dirty_bytes < dirty.clean_bytes, "{dirty:?}");
}
