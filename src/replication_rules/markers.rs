//! Decides whether a marker without an epoch bump belongs to the transaction that its producer has open.
//!
//! Before transaction version 2, a marker names only its producer. One that arrives late would end that producer's next
//! transaction. The coordinator therefore sends the position of the producer's previous marker. A transaction begins
//! only after its predecessor's marker is stored, so a partition with a later marker has a later transaction open.
//!
//! A leader that has doubts refuses the marker, and names the open transaction. If the coordinator is still writing
//! that marker, the producer cannot have begun another transaction, and so the coordinator confirms this one. A
//! coordinator that may have lost records cannot confirm anything, and the transaction then stays open.

use crate::base::ids::{LeaderEpoch, LogEnd, Offset};

/// A producer's last marker, as far as a partition knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LastMarker {
    /// The producer's state has had no marker since it was created.
    None,
    At(Offset),
    /// The producer's state was created in the middle of its sequence, so an earlier state has been dropped.
    Unknown,
}

/// The facts that a coordinator sends to show which transaction its marker belongs to.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct MarkerEvidence {
    /// The end of the producer's previous marker in this partition.
    pub previous: Option<LogEnd>,
    /// The open transaction that the coordinator has confirmed, as the leader's epoch and the end of its last batch.
    pub confirmed: Option<LogEnd>,
    /// Whether the coordinator's log may have lost records of this producer.
    pub follows_loss: bool,
}

impl MarkerEvidence {
    /// Returns whether the marker may end the open transaction that follows `last` and ends at `open`.
    ///
    /// A leader without a lease may have been replaced. Its successor may then have stored this marker long ago.
    pub fn allows(&self, open: LogEnd, last: LastMarker, has_lease: bool) -> bool {
        let follows_previous = match last {
            LastMarker::None => self.previous.is_none(),
            LastMarker::At(offset) => self.previous.is_some_and(|previous| previous.offset == offset.plus(1)),
            LastMarker::Unknown => false,
        };
        if self.follows_loss {
            return follows_previous;
        }
        let has_other_marker = matches!(last, LastMarker::At(_)) && !follows_previous;
        (has_lease && !has_other_marker) || self.confirmed == Some(open)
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
        MarkerEvidence { previous: Some(previous), ..MarkerEvidence::default() }
    }

    #[test]
    fn a_marker_that_may_be_late_ends_only_the_transaction_that_its_coordinator_has_confirmed() {
        let evidence = after(at(1, 10));
        assert!(evidence.allows(OPEN, LastMarker::At(Offset(9)), true));
        assert!(evidence.allows(OPEN, LastMarker::Unknown, true));

        let confirmed = MarkerEvidence { confirmed: Some(OPEN), ..evidence };
        for (last, has_lease) in [(LastMarker::At(Offset(19)), true), (LastMarker::At(Offset(9)), false)] {
            assert!(!evidence.allows(OPEN, last, has_lease));
            assert!(confirmed.allows(OPEN, last, has_lease));
            assert!(!confirmed.allows(at(1, 31), last, has_lease), "a batch was appended after the confirmation");
        }
    }

    #[test]
    fn after_a_loss_only_the_position_of_the_previous_marker_is_proof() {
        let first = MarkerEvidence { follows_loss: true, confirmed: Some(OPEN), previous: None };
        let second = MarkerEvidence { previous: Some(at(1, 10)), ..first };
        for (last, expected) in [
            (LastMarker::None, [true, false]),
            (LastMarker::At(Offset(9)), [false, true]),
            (LastMarker::At(Offset(19)), [false, false]),
            (LastMarker::Unknown, [false, false]),
        ] {
            assert_eq!([first, second].map(|evidence| evidence.allows(OPEN, last, true)), expected, "{last:?}");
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
        // Each batch is a producer and a sequence number. One without a sequence number is a marker.
        let batches = [(1, Some(0)), (2, Some(0)), (2, None), (2, Some(1)), (3, Some(7))];
        let mut producers = Producers::new(10);
        for (offset, (id, sequence)) in (0..).zip(batches) {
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
            producers.record(&batch, Offset(0), Millis(0));
        }

        let mut imported = Producers::new(10);
        for row in producers.snapshot_rows() {
            imported.import(&row, Millis(0));
        }
        assert_eq!(imported.export(), producers.export());
        for state in [producers, imported] {
            let found = [1, 2, 3].map(|id| state.last_marker(ProducerId(id)));
            assert_eq!(found, [LastMarker::None, LastMarker::At(Offset(2)), LastMarker::Unknown]);
        }
    }
}
