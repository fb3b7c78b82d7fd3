//! Keeps the producer state that comes from another cluster's batches out of the leader's decisions (M8 in
//! `server/mirror/mod.rs`).
//!
//! Two clusters can allocate the same producer id. A copied batch must then neither be taken for the original of a
//! local producer's batch, nor fence that producer or its coordinator. But a producer that has written a copied batch
//! may also still be running, and send that batch again.
//!
//! Every replica therefore records the local batches after the copied ones, and takes its epochs from the latest batch.
//! The leader ignores the copied part, except to find the batch with which it must compare a possible retry.

use super::{BatchCheck, BatchEntry, BatchInfo, ProducerState, Producers};
use crate::base::clock::WallMillis;
use crate::base::ids::{Offset, ProducerId};
use crate::base::time::Millis;
use crate::replication_rules::markers::LastMarker;

impl Producers {
    /// Ignores the batches and markers before `end`. Open transactions still count, because they need their markers.
    pub(crate) fn set_copied_end(&mut self, end: Offset) {
        self.copied_end = Some(end);

        // The coordinator epochs of two clusters cannot be compared. A snapshot lacks the offset of a marker that a gap
        // follows. A local producer then keeps its epoch, because a replaced coordinator must stay fenced.
        for producer in self.by_id.values_mut() {
            if producer.marker_offset().unwrap_or(producer.last_offset()) < end {
                producer.coordinator_epoch = -1;
            }
        }
    }

    /// Returns the result that `batch` must get if it has the same records as the copied batch with its producer and
    /// its sequences. Returns `None` if there is no such batch.
    ///
    /// This never applies to a transaction, because only the other cluster's coordinator could have ended it.
    pub(crate) fn find_copied(&self, batch: &BatchInfo) -> Option<BatchCheck> {
        let copied_end = self.copied_end.filter(|_| !batch.is_transactional)?;
        let stamp = batch.stamp?;
        let first_sequence = stamp.first_sequence?;
        let producer = self.by_id.get(&stamp.id).filter(|producer| producer.epoch == stamp.epoch)?;
        let mut copied = producer.window.batches().iter().rev().filter(|entry| entry.last_offset < copied_end);
        copied.find(|entry| entry.has_sequences(first_sequence, batch.last_offset_delta)).map(BatchEntry::as_duplicate)
    }

    /// Removes the producers that have been idle for `idle_ms`, and whose last batch is before `end` and has a
    /// timestamp before `cutoff`.
    pub(crate) fn expire_copied(
        &mut self,
        end: Offset,
        cutoff: WallMillis,
        now: Millis,
        idle_ms: u64,
        committed: Offset,
    ) {
        self.remove_unpinned(committed, |producer| {
            let is_old = producer.window.last().is_none_or(|batch| batch.timestamp < cutoff.0);
            is_old && producer.is_before(end) && now.ms_since(producer.appended_at) >= idle_ms
        });
    }

    /// Returns a producer's state, unless all of it is copied.
    pub(super) fn find_own(&self, id: ProducerId) -> Option<&ProducerState> {
        let is_copied = |producer: &ProducerState| self.copied_end.is_some_and(|end| producer.is_before(end));
        self.by_id.get(&id).filter(|producer| producer.current_txn_first_offset.is_some() || !is_copied(producer))
    }

    /// Returns a producer's recent batches, without the copied ones.
    pub(super) fn own_batches<'a>(&self, producer: &'a ProducerState) -> &'a [BatchEntry] {
        let batches = producer.window.batches();
        let copied = self.copied_end.map_or(0, |end| batches.partition_point(|batch| batch.last_offset < end));
        &batches[copied..]
    }
}

impl ProducerState {
    /// Returns whether all of the producer's batches and markers are before `end`.
    fn is_before(&self, end: Offset) -> bool {
        // A snapshot has the offset of a marker that follows a batch only in `last_marker`.
        self.last_offset() < end && self.marker_offset().is_none_or(|marker| marker < end)
    }

    fn marker_offset(&self) -> Option<Offset> {
        if let LastMarker::At(offset) = self.last_marker { Some(offset) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::ProducerEpoch;
    use crate::record::{EndTxnMarker, TransactionMarker, TxnOutcome};
    use crate::replication_rules::producers::{ProducerStamp, Rollback, Sequence};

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
        recorded.set_copied_end(OWN_START);
        imported.set_copied_end(OWN_START);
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
            assert!(lead_after(&log).iter().all(|producers| !producers.contains(ID)), "epoch {copied_epoch}");

            log.push(batch(2, 1, 0));
            let duplicate = BatchCheck::Duplicate { base_offset: Offset(2), last_offset: Offset(2), timestamp: 0 };
            for producers in lead_after(&log) {
                let verdicts = [0, 1].map(|sequence| producers.check(&[batch(3, 1, sequence)], COMMITTED));
                assert_eq!(verdicts, [duplicate, BatchCheck::Append], "epoch {copied_epoch}");
            }
        }
    }

    #[test]
    fn a_copied_batch_is_found_for_a_comparison_even_after_its_producer_has_continued() {
        let original = |offset| BatchCheck::Duplicate { base_offset: offset, last_offset: offset, timestamp: 0 };
        for producers in lead_after(&[batch(0, 1, 40), batch(1, 1, 41), batch(2, 1, 42)]) {
            let found = [40, 41, 42].map(|sequence| producers.find_copied(&batch(3, 1, sequence)));
            assert_eq!(found, [Some(original(Offset(0))), Some(original(Offset(1))), None]);
            assert_eq!(producers.find_copied(&batch(3, 2, 41)), None, "the batch is from another epoch");
            assert_eq!(producers.find_copied(&BatchInfo { is_transactional: true, ..batch(3, 1, 41) }), None);
        }
    }

    #[test]
    fn a_copied_producer_expires_early_only_if_its_last_batch_is_old() {
        let is_kept = |end: i64, cutoff: i64, now: u64| {
            let [mut producers, _] = lead_after(&[BatchInfo { max_timestamp: 500, ..batch(0, 0, 0) }]);
            producers.expire_copied(Offset(end), WallMillis(cutoff), Millis(now), 10, COMMITTED);
            !producers.is_empty()
        };
        assert!(!is_kept(1, 501, 10));
        assert!(is_kept(1, 500, 10), "the source still knows this producer");
        assert!(is_kept(1, 501, 9), "the producer has not been idle for long enough");
        assert!(is_kept(0, 501, 10), "the batch is this cluster's");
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
