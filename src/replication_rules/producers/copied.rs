//! Drops the producer state that comes from another cluster's batches (M8 in `server/mirror/mod.rs`).
//!
//! Two clusters can allocate the same producer id. A copied batch must then neither be taken for the original of a
//! local producer's batch, nor fence that producer or its coordinator.
//!
//! Only a leader drops this state. A follower, or a replay of the log, records the local batches after the copied ones.
//! It takes its epochs from the latest batch, so it has the leader's state once it has dropped the copied part itself.

use super::{BatchWindow, ProducerState, Producers};
use crate::base::ids::Offset;
use crate::replication_rules::markers::LastMarker;

impl Producers {
    /// Forgets the batches and the markers before `own_start`. Open transactions stay, because they need their markers.
    pub(crate) fn forget_before(&mut self, own_start: Offset) {
        self.by_id.retain(|id, producer| {
            let is_kept = producer.forget_before(own_start);
            if !is_kept {
                self.history.forget(*id, producer.last_marker);
            }
            is_kept
        });
    }
}

impl ProducerState {
    /// Returns whether any of this state is still needed.
    fn forget_before(&mut self, own_start: Offset) -> bool {
        // A snapshot has the offset of a marker that follows a batch only in `last_marker`.
        let marker = if let LastMarker::At(offset) = self.last_marker { Some(offset) } else { None };
        let last_offset = self.last_offset().max(marker.unwrap_or(Offset(-1)));

        let mut own = BatchWindow::default();
        for batch in self.window.batches().iter().filter(|batch| batch.last_offset >= own_start) {
            own.push(*batch);
        }
        self.window = own;
        if self.window.is_empty() {
            self.last_unsequenced = Some(last_offset);
        }

        // The coordinator epochs of two clusters cannot be compared. A snapshot lacks the offset of a marker that a gap
        // follows. A local producer then keeps its epoch, because a replaced coordinator must stay fenced.
        if marker.unwrap_or(last_offset) < own_start {
            self.coordinator_epoch = -1;
        }
        last_offset >= own_start || self.current_txn_first_offset.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::{ProducerEpoch, ProducerId};
    use crate::base::time::Millis;
    use crate::record::{EndTxnMarker, TransactionMarker, TxnOutcome};
    use crate::replication_rules::producers::{BatchCheck, BatchInfo, ProducerStamp, Rollback, Sequence};

    const ID: ProducerId = ProducerId(7);
    const OWN_START: Offset = Offset(2);
    const COMMITTED: Offset = Offset(9);

    fn batch(offset: i64, epoch: i16, sequence: i32) -> BatchInfo {
        let stamp = ProducerStamp { id: ID, epoch: ProducerEpoch(epoch), first_sequence: Some(Sequence(sequence)) };
        BatchInfo {
            base_offset: Offset(offset),
            last_offset_delta: 0,
            stamp: Some(stamp),
            max_timestamp: 0,
            is_control: false,
            marker: None,
            is_transactional: false,
        }
    }

    fn marker(offset: i64, epoch: i16, coordinator_epoch: i32) -> BatchInfo {
        let stamp = Some(ProducerStamp { id: ID, epoch: ProducerEpoch(epoch), first_sequence: None });
        let marker = Some(EndTxnMarker { outcome: TxnOutcome::Commit, coordinator_epoch });
        BatchInfo { stamp, marker, is_control: true, is_transactional: true, ..batch(offset, epoch, 0) }
    }

    /// Returns the state of a new leader that has recorded `log`, and that of one that has loaded it from a snapshot.
    fn lead_after(log: &[BatchInfo]) -> [Producers; 2] {
        let mut recorded = Producers::new(10);
        for batch in log {
            recorded.record(batch, Offset(0), Millis(0));
        }
        let mut imported = Producers::new(10);
        imported.begin_import(Offset(log.len() as i64));
        for row in recorded.snapshot_rows() {
            imported.import(&row, Millis(0));
        }
        recorded.forget_before(OWN_START);
        imported.forget_before(OWN_START);
        [recorded, imported]
    }

    fn accepts_marker(producers: &Producers, epoch: i16, coordinator_epoch: i32) -> bool {
        let epoch = ProducerEpoch(epoch);
        let marker = TransactionMarker { producer: ID, epoch, coordinator_epoch, is_commit: true, version: 1 };
        producers.check_marker(&marker).is_ok()
    }

    #[test]
    fn only_a_local_batch_has_duplicates_whatever_the_epoch_of_the_copied_producer() {
        for copied_epoch in [0, 1, 2] {
            let mut log = vec![batch(0, copied_epoch, 0), batch(1, copied_epoch, 1)];
            assert!(lead_after(&log).iter().all(Producers::is_empty), "epoch {copied_epoch}");

            log.push(batch(2, 1, 0));
            let duplicate = BatchCheck::Duplicate { base_offset: Offset(2), last_offset: Offset(2), timestamp: 0 };
            for producers in lead_after(&log) {
                let verdicts = [0, 1].map(|sequence| producers.check(&[batch(3, 1, sequence)], COMMITTED));
                assert_eq!(verdicts, [duplicate, BatchCheck::Append], "epoch {copied_epoch}");
            }
        }
    }

    #[test]
    fn only_a_local_marker_fences() {
        for producers in lead_after(&[batch(0, 5, 0), marker(1, 5, 50), batch(2, 5, 0)]) {
            assert!(accepts_marker(&producers, 5, 3), "the source's coordinator has fenced the local one");
        }
        for copied_epoch in [1, 5] {
            for producers in lead_after(&[batch(0, copied_epoch, 0), marker(1, copied_epoch, 50), marker(2, 1, 3)]) {
                let accepted = [(1, 3), (1, 2), (0, 3)].map(|(epoch, by)| accepts_marker(&producers, epoch, by));
                assert_eq!(accepted, [true, false, false], "epoch {copied_epoch}");
                assert_eq!(producers.check(&[batch(3, 1, 0)], COMMITTED), BatchCheck::Append);
            }
        }
    }

    #[test]
    fn a_local_marker_still_fences_after_a_gap_in_the_log() {
        for producers in lead_after(&[batch(2, 5, 0), marker(3, 5, 50), batch(6, 5, 1)]) {
            assert!(!accepts_marker(&producers, 5, 49), "a replaced coordinator can end the next transaction");
        }
    }

    #[test]
    fn truncating_the_marker_of_a_copied_transaction_reopens_it() {
        let log = [BatchInfo { is_transactional: true, ..batch(0, 0, 0) }, marker(1, 0, -1)];
        let [mut producers, _] = lead_after(&log);
        producers.on_high_watermark(COMMITTED);
        assert_eq!(producers.truncate_to(Offset(1)), Rollback::RebuildNeeded);
    }

    #[test]
    fn an_open_transaction_stays_but_has_no_duplicates() {
        let log = [0, 1].map(|number| BatchInfo { is_transactional: true, ..batch(i64::from(number), 0, number) });
        for producers in lead_after(&log) {
            let open = producers.open_transaction(ID).unwrap();
            assert_eq!((open.first_offset, open.last_offset), (Offset(0), Offset(1)));
            assert_eq!(producers.check(&log[..1], COMMITTED), BatchCheck::Append);
        }
    }
}
