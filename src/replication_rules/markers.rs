//! Decides whether a marker without an epoch bump belongs to the transaction that its producer has open.
//!
//! Before transaction version 2, a marker names only its producer. One that arrives late would end that producer's next
//! transaction. The coordinator therefore sends the position of the producer's previous marker. A transaction begins
//! only after its predecessor's marker is stored, so a partition with a later marker has a later transaction open.
//!
//! That holds only on the current leader, because a successor may have stored the marker long ago. A lease cannot rule
//! that out, since the clock of a suspended machine stands still. The leader therefore checks with the controller
//! before it commits.
//!
//! A leader that has doubts refuses the marker, and names the open transaction. If the coordinator is still writing
//! that marker, the producer cannot have begun another transaction, and so the coordinator confirms this one. A
//! coordinator that may have lost records cannot confirm anything, and the transaction then stays open.

use crate::base::ids::{LeaderEpoch, LogEnd, Offset, ProducerId};

/// A producer's last marker, as far as a partition knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LastMarker {
    /// The producer has never had a marker in this partition.
    None,
    At(Offset),
    /// An earlier state of the producer may have been dropped, or this replica may have missed a marker.
    Unknown,
}

/// Tracks which markers a replica may have forgotten or never seen, so that their absence is not taken for proof.
#[derive(Default, Debug)]
pub(super) struct MarkerHistory {
    /// The end of the last batch that was seen.
    seen_to: Offset,
    /// The offset from which every batch was seen. Compaction, a deletion of records or a lost snapshot leaves a gap.
    complete_from: Offset,
    /// The highest producer id whose marker may have been forgotten. New producers mostly get higher ids.
    pub forgotten_to: Option<ProducerId>,
    /// The offset of the latest marker whose producer has been dropped.
    last_forgotten: Option<Offset>,
}

impl MarkerHistory {
    /// Continues at `offset` without a gap, after a snapshot or a batch that ends there.
    pub fn continue_at(&mut self, offset: Offset) {
        self.seen_to = offset;
    }

    /// Continues at `offset`. Any batches that were skipped may have included a marker of any producer.
    pub fn skip_to(&mut self, offset: Offset) {
        if offset > self.seen_to {
            (self.seen_to, self.complete_from) = (offset, offset);
            self.forgotten_to = Some(ProducerId(i64::MAX));
        }
    }

    pub fn truncate_to(&mut self, end: Offset) {
        self.seen_to = self.seen_to.min(end);
    }

    /// Records that a producer's state is dropped.
    pub fn forget(&mut self, id: ProducerId, last: LastMarker) {
        if last != LastMarker::None {
            self.forgotten_to = self.forgotten_to.max(Some(id));
        }
        if let LastMarker::At(offset) = last {
            self.last_forgotten = self.last_forgotten.max(Some(offset));
        }
    }

    /// Returns whether a dropped producer had a marker at or after `offset`.
    pub fn has_forgotten_from(&self, offset: Offset) -> bool {
        self.last_forgotten >= Some(offset)
    }

    pub fn may_have_forgotten(&self, id: ProducerId) -> bool {
        Some(id) <= self.forgotten_to
    }

    /// Returns `last`, unless a later marker may have been in a gap.
    pub fn check(&self, last: LastMarker) -> LastMarker {
        let since = if let LastMarker::At(offset) = last { offset } else { Offset(0) };
        if since < self.complete_from { LastMarker::Unknown } else { last }
    }
}

/// The facts that a coordinator sends to show which transaction its marker belongs to.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct MarkerEvidence {
    /// The end of the producer's previous marker in this partition.
    pub previous: Option<LogEnd>,
    /// The open transaction that the coordinator has confirmed, as the leader's epoch and the end of its last batch.
    pub confirmed: Option<LogEnd>,
    /// The transaction that was open before this leader checked that it leads, in the same form. The leader adds it.
    pub led: Option<LogEnd>,
    /// Whether the coordinator's log may have lost records of this producer.
    pub follows_loss: bool,
}

impl MarkerEvidence {
    /// Returns whether the marker may end the open transaction that follows `last` and ends at `open`.
    pub fn allows(&self, open: LogEnd, last: LastMarker) -> bool {
        let follows_previous = match last {
            LastMarker::None => self.previous.is_none(),
            LastMarker::At(offset) => self.previous.is_some_and(|previous| previous.offset == offset.plus(1)),
            LastMarker::Unknown => false,
        };
        let is_confirmed = !self.follows_loss && self.confirmed == Some(open);
        is_confirmed || (follows_previous && self.led == Some(open))
    }

    /// Returns whether a leader of a later epoch than `epoch` has stored the producer's previous marker.
    ///
    /// After a loss, the position may date from metadata whose leader epochs have been used again.
    pub fn shows_newer_leader(&self, epoch: LeaderEpoch) -> bool {
        !self.follows_loss && self.previous.is_some_and(|previous| previous.epoch > epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::{ProducerEpoch, ProducerId};
    use crate::base::time::Millis;
    use crate::replication_rules::producers::{BatchInfo, ProducerStamp, Producers, Sequence};

    const OPEN: LogEnd = at(1, 30);

    const fn at(epoch: i32, offset: i64) -> LogEnd {
        LogEnd { epoch: LeaderEpoch(epoch), offset: Offset(offset) }
    }

    fn after(previous: LogEnd) -> MarkerEvidence {
        MarkerEvidence { previous: Some(previous), led: Some(OPEN), ..MarkerEvidence::default() }
    }

    /// Records a transactional batch. One without a sequence number is a marker.
    fn record(producers: &mut Producers, offset: i64, id: i64, sequence: Option<i32>) {
        let first_sequence = sequence.map(Sequence);
        let batch = BatchInfo {
            base_offset: Offset(offset),
            last_offset_delta: 0,
            stamp: Some(ProducerStamp { id: ProducerId(id), epoch: ProducerEpoch(0), first_sequence }),
            max_timestamp: 0,
            is_control: sequence.is_none(),
            marker: None,
            is_transactional: true,
        };
        producers.record(&batch, Offset(offset), Millis(0));
    }

    fn reload(producers: &Producers, offset: i64) -> Producers {
        let mut imported = Producers::new(10);
        imported.begin_import(Offset(offset));
        for row in producers.snapshot_rows() {
            imported.import(&row, Millis(0));
        }
        assert_eq!(imported.export(), producers.export());
        imported
    }

    #[test]
    fn a_marker_that_may_be_late_ends_only_the_transaction_that_its_coordinator_has_confirmed() {
        let previous = LastMarker::At(Offset(9));
        assert!(after(at(1, 10)).allows(OPEN, previous));

        for (last, led) in [
            (LastMarker::At(Offset(19)), Some(OPEN)),
            (LastMarker::Unknown, Some(OPEN)),
            (previous, None),
            (previous, Some(at(1, 29))),
        ] {
            let evidence = MarkerEvidence { led, ..after(at(1, 10)) };
            let confirmed = MarkerEvidence { confirmed: Some(OPEN), ..evidence };
            assert!(!evidence.allows(OPEN, last));
            assert!(confirmed.allows(OPEN, last));
            assert!(!confirmed.allows(at(1, 31), last), "a batch was appended after the confirmation");
        }
    }

    #[test]
    fn after_a_loss_only_the_position_of_the_previous_marker_is_proof() {
        let first = MarkerEvidence { follows_loss: true, confirmed: Some(OPEN), led: Some(OPEN), previous: None };
        let second = MarkerEvidence { previous: Some(at(1, 10)), ..first };
        for (last, expected) in [
            (LastMarker::None, [true, false]),
            (LastMarker::At(Offset(9)), [false, true]),
            (LastMarker::At(Offset(19)), [false, false]),
            (LastMarker::Unknown, [false, false]),
        ] {
            assert_eq!([first, second].map(|evidence| evidence.allows(OPEN, last)), expected, "{last:?}");
        }
    }

    #[test]
    fn a_previous_marker_from_a_later_epoch_shows_that_the_leader_was_replaced() {
        assert!(after(at(2, 5)).shows_newer_leader(LeaderEpoch(1)));
        assert!(!after(at(2, 5)).shows_newer_leader(LeaderEpoch(2)));
        assert!(!MarkerEvidence { follows_loss: true, ..after(at(2, 5)) }.shows_newer_leader(LeaderEpoch(1)));
    }

    #[test]
    fn the_last_marker_is_tracked_and_survives_a_snapshot() {
        let batches = [(1, Some(0)), (2, Some(0)), (2, None), (2, Some(1)), (3, Some(7))];
        let mut producers = Producers::new(10);
        for (offset, (id, sequence)) in (0..).zip(batches) {
            record(&mut producers, offset, id, sequence);
        }

        for state in [reload(&producers, 5), producers] {
            let found = [1, 2, 3].map(|id| state.last_marker(ProducerId(id)));
            assert_eq!(found, [LastMarker::None, LastMarker::At(Offset(2)), LastMarker::Unknown]);
        }
    }

    #[test]
    fn a_producer_that_has_expired_or_was_evicted_is_not_taken_for_a_new_one() {
        let mut expired = Producers::new(10);
        record(&mut expired, 0, 5, None);
        record(&mut expired, 1, 4, None);
        expired.expire(Millis(1), 1, Offset(2));
        let mut evicted = Producers::new(1);
        record(&mut evicted, 0, 5, None);
        record(&mut evicted, 1, 4, None);

        for mut state in [reload(&expired, 2), reload(&evicted, 2), expired, evicted] {
            record(&mut state, 2, 5, Some(0));
            record(&mut state, 3, 6, Some(0));
            assert_eq!([5, 6].map(|id| state.last_marker(ProducerId(id))), [LastMarker::Unknown, LastMarker::None]);
        }
    }

    #[test]
    fn a_gap_in_the_log_may_have_held_a_marker_of_any_producer() {
        let mut producers = Producers::new(10);
        for (offset, id, sequence) in [(0, 1, None), (1, 2, Some(0)), (3, 3, None)] {
            record(&mut producers, offset, id, sequence);
        }

        for mut state in [reload(&producers, 4), producers] {
            record(&mut state, 4, 4, Some(0));
            assert_eq!([1, 2, 4].map(|id| state.last_marker(ProducerId(id))), [LastMarker::Unknown; 3]);
            assert_eq!(state.last_marker(ProducerId(3)), LastMarker::At(Offset(3)));
        }
    }
}
