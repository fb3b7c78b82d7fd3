//! Tests that records do not count as compacted because earlier records at the same offsets were.

use super::{CONFIG, TestLog, swap};
use crate::base::ids::Offset;
use crate::log::CompactionStep;

/// If the log is truncated during a compaction pass, the offsets that the pass scanned must be compacted again.
#[test]
fn truncation_during_a_pass_discards_its_progress() {
    for swaps_before in 0..3 {
        let mut test = TestLog::new();
        test.put_numbers(40, |number| format!("k{}", number % 30));
        test.close_segment();
        test.put("end", Some("not committed"));
        let dirty = test.log.dirty_range(&CONFIG, Offset(40), test.now).expect("dirty_range failed");
        let mut pass = test.log.begin_compaction(&dirty, test.input()).expect("compaction failed");
        let mut swaps = 0;
        loop {
            if swaps == swaps_before {
                test.log.truncate_to(Offset(40)).expect("truncation failed");
            }
            match pass.step().expect("step failed") {
                CompactionStep::More { .. } => {}
                CompactionStep::Swap(cleaned) => {
                    if !swap(&mut test.log, cleaned).expect("swap failed") {
                        break;
                    }
                    swaps += 1;
                }
                CompactionStep::Done { cleaned_to } => {
                    assert!(!test.log.finish_compaction(&pass, cleaned_to));
                    break;
                }
            }
        }
        assert_eq!(test.log.cleaned_to(), Offset(0), "after {swaps_before} swaps");
        test.compact().expect("compaction failed");
        assert_eq!((test.log.cleaned_to(), test.records().len()), (Offset(40), 30));
    }
}
