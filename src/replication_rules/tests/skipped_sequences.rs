//! Tests of which batches a restored topic may accept from a producer that has written to another topic in between.

use crate::base::ids::{Offset, ProducerEpoch, ProducerId};
use crate::base::time::Millis;
use crate::replication_rules::producers::{BatchInfo, ProducerStamp, Producers, Sequence};

fn stamp(epoch: i16, sequence: i32) -> ProducerStamp {
    ProducerStamp { id: ProducerId(7), epoch: ProducerEpoch(epoch), first_sequence: Some(Sequence(sequence)) }
}

fn record(producers: &mut Producers, offset: i64, stamp: ProducerStamp) {
    let batch = BatchInfo {
        base_offset: Offset(offset),
        last_offset_delta: 0,
        stamp: Some(stamp),
        max_timestamp: 0,
        is_control: false,
        is_transactional: false,
        marker: None,
    };
    producers.record(&batch, Offset(0), Millis(0));
}

#[test]
fn only_the_first_batch_after_a_restore_may_skip_and_only_forwards() {
    let mut producers = Producers::new(8);
    for sequence in 0..10 {
        record(&mut producers, i64::from(sequence), stamp(1, sequence));
    }
    let restored_at = Offset(10);
    assert!(producers.skips_sequences_since(&stamp(1, 11), restored_at));
    assert!(producers.skips_sequences_since(&stamp(2, 3), restored_at));

    // These are a retry that has left the window, one that is in it, the next batch, and a fenced one.
    for other in [stamp(1, 0), stamp(1, 9), stamp(1, 10), stamp(0, 11)] {
        assert!(!producers.skips_sequences_since(&other, restored_at), "{other:?}");
    }

    record(&mut producers, 10, stamp(1, 20));
    assert!(!producers.skips_sequences_since(&stamp(1, 30), restored_at));
}
