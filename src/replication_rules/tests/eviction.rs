//! Tests of the producer limit. Followers and log recovery must evict as many producers as the leader does. They must
//! never evict a producer that has an uncommitted batch.

use crate::base::ids::{Offset, ProducerEpoch, ProducerId};
use crate::base::time::Millis;
use crate::record::{EndTxnMarker, TxnOutcome};
use crate::replication_rules::producers::{BatchCheck, BatchInfo, ProducerStamp, Producers, Sequence};

const MAX_PRODUCERS: usize = 64;

/// Builds a batch at `offset` from a producer that writes nothing else. The producer ID equals the offset.
fn batch(offset: i64) -> BatchInfo {
    let (id, epoch, first_sequence) = (ProducerId(offset), ProducerEpoch(0), Some(Sequence(0)));
    BatchInfo {
        base_offset: Offset(offset),
        last_offset_delta: 0,
        stamp: Some(ProducerStamp { id, epoch, first_sequence }),
        max_timestamp: 0,
        is_control: false,
        is_transactional: false,
        marker: None,
    }
}

#[test]
fn all_replicas_evict_producers_like_the_leader() {
    let [mut leader, mut follower, mut recovered] = [0; 3].map(|_| Producers::new(MAX_PRODUCERS));
    let (mut end, mut committed, now) = (0, 0, Millis(0));
    for step in 0..2_000 {
        // The high watermark lags the log end, and sometimes stalls.
        if step % 500 < 400 {
            committed = end.max(3) - 3;
        }
        let new = batch(end);
        if leader.check(&[new], Offset(committed)) == BatchCheck::Append {
            leader.record(&new, Offset(committed), now);
            follower.record(&new, Offset(0), now); // the follower has not received any high watermark yet
            recovered.record(&new, Offset(0), now); // the log does not record the high watermark
            end += 1;
        }
        for (name, producers) in [("the leader", &leader), ("a follower", &follower), ("recovery", &recovered)] {
            assert!(producers.len() <= MAX_PRODUCERS + MAX_PRODUCERS / 16, "{name} has {} producers", producers.len());
            // The most recent producers are kept, and they include all with an uncommitted batch.
            for offset in committed.min(end - MAX_PRODUCERS as i64).max(0)..end {
                let result = producers.check(&[batch(offset)], Offset(committed));
                assert!(matches!(result, BatchCheck::Duplicate { .. }), "{name}, retry of batch {offset}: {result:?}");
            }
        }
    }
    assert!(end > 1_800, "only {end} producers were accepted");
}

#[test]
fn markers_of_unknown_producers_do_not_evict_retryable_batches() {
    let (mut producers, now) = (Producers::new(MAX_PRODUCERS), Millis(0));
    producers.record(&batch(0), Offset(0), now);
    let marker = Some(EndTxnMarker { outcome: TxnOutcome::Abort, coordinator_epoch: 0 });
    for offset in 1..1_000 {
        let stamp = batch(offset).stamp.map(|stamp| ProducerStamp { first_sequence: None, ..stamp });
        let control = BatchInfo { stamp, marker, is_control: true, is_transactional: true, ..batch(offset) };
        producers.record(&control, Offset(offset), now);
    }
    assert!(matches!(producers.check(&[batch(0)], Offset(1_000)), BatchCheck::Duplicate { .. }));
}
