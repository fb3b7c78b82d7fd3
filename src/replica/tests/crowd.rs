//! More producers than a partition may remember: whoever copies a leader's log or reads it again after a crash forgets
//! as many as the leader does, and none that has an uncommitted batch.

use crate::base::ids::{Offset, ProducerEpoch, ProducerId};
use crate::base::time::Millis;
use crate::record::{EndTxnMarker, TxnOutcome};
use crate::replica::producers::{BatchInfo, Producers, Sequence, Stamp, Verdict};

const PRODUCERS_MAX: usize = 64;

/// The only batch of a producer that lives no longer than that.
fn batch(at: i64) -> BatchInfo {
    let (id, epoch, first_sequence) = (ProducerId(at), ProducerEpoch(0), Some(Sequence(0)));
    BatchInfo {
        base_offset: Offset(at),
        last_offset_delta: 0,
        stamp: Some(Stamp { id, epoch, first_sequence }),
        max_timestamp: 0,
        is_control: false,
        is_transactional: false,
        marker: None,
    }
}

#[test]
fn every_replica_forgets_producers_as_their_leader_does() {
    let [mut leader, mut follower, mut recovered] = [0; 3].map(|_| Producers::new(PRODUCERS_MAX));
    let (mut end, mut committed, now) = (0, 0, Millis(0));
    for step in 0..2_000 {
        // Commits come late, and now and then not at all for a while.
        if step % 500 < 400 {
            committed = end.max(3) - 3;
        }
        let new = batch(end);
        if leader.check(&[new], Offset(committed)) == Verdict::Append {
            leader.record(&new, Offset(committed), now);
            follower.record(&new, Offset(0), now); // it has copied all of this before it heard of any commit
            recovered.record(&new, Offset(0), now); // nor does a log say how much of it is committed
            end += 1;
        }
        for (who, producers) in [("the leader", &leader), ("a follower", &follower), ("a recovery", &recovered)] {
            assert!(producers.len() <= PRODUCERS_MAX + PRODUCERS_MAX / 16, "{who} remembers {}", producers.len());
            // The most recent producers are kept, and they include all with an uncommitted batch.
            for at in committed.min(end - PRODUCERS_MAX as i64).max(0)..end {
                let verdict = producers.check(&[batch(at)], Offset(committed));
                assert!(matches!(verdict, Verdict::Duplicate { .. }), "{who} takes batch {at} twice: {verdict:?}");
            }
        }
    }
    assert!(end > 1_800, "only {end} producers came");
}

#[test]
fn markers_of_unknown_producers_push_out_nobody_who_may_repeat_a_batch() {
    let (mut producers, now) = (Producers::new(PRODUCERS_MAX), Millis(0));
    producers.record(&batch(0), Offset(0), now);
    let marker = Some(EndTxnMarker { outcome: TxnOutcome::Abort, coordinator_epoch: 0 });
    for at in 1..1_000 {
        let stamp = batch(at).stamp.map(|stamp| Stamp { first_sequence: None, ..stamp });
        producers.record(
            &BatchInfo { stamp, marker, is_control: true, is_transactional: true, ..batch(at) },
            Offset(at),
            now,
        );
    }
    assert!(matches!(producers.check(&[batch(0)], Offset(1_000)), Verdict::Duplicate { .. }));
}
