//! Compares the aborted transactions of an export with its batches and markers.
//!
//! The entries of a transaction index have no checksum, and their copy in a summary outlives every replica. A wrong or
//! missing one would show aborted records to `read_committed` consumers, or hide committed ones from them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::base::ids::{Offset, ProducerId};
use crate::log::ProducerEntry;
use crate::record::{AbortedTransaction, BatchHeader, TxnOutcome};

/// Takes the batches of an export in order, and then later ones until its last transaction has ended.
pub(super) struct AbortCheck {
    /// The end of the export.
    end: Offset,
    is_sorted: bool,
    /// Each producer's entries whose markers are still to come.
    entries: BTreeMap<ProducerId, VecDeque<AbortedTransaction>>,
    /// The producers with exported records since their last marker, and whether an entry covers the first of those.
    open: BTreeMap<ProducerId, bool>,
}

impl AbortCheck {
    pub fn new(aborted: &[AbortedTransaction], end: Offset) -> Self {
        let mut entries: BTreeMap<ProducerId, VecDeque<AbortedTransaction>> = BTreeMap::new();
        let mut is_sorted = aborted.is_sorted_by(|earlier, later| earlier.last < later.last);
        for entry in aborted {
            let own = entries.entry(entry.producer).or_default();
            is_sorted &= own.back().is_none_or(|previous| previous.last < entry.first);
            own.push_back(*entry);
        }
        Self { end, is_sorted, entries, open: BTreeMap::new() }
    }

    /// Takes the next batch, with its outcome if it is a marker. Returns false if it contradicts the entries.
    pub fn add_batch(&mut self, header: &BatchHeader, outcome: Option<TxnOutcome>) -> bool {
        let (producer, offset) = (header.producer_id, header.base_offset);
        let is_exported = offset < self.end;
        let covering = self.entries.get_mut(&producer).filter(|own| own.front().is_some_and(|it| it.first <= offset));
        if !header.attributes.is_control() {
            // Compaction can leave an empty batch, whose outcome does not matter.
            if is_exported && header.attributes.is_transactional() && header.count > 0 {
                self.open.entry(producer).or_insert(covering.is_some());
            }
            return true;
        }

        let was_covered = self.open.remove(&producer);
        if !is_exported && was_covered.is_none() {
            return true;
        }
        match covering.and_then(VecDeque::pop_front) {
            Some(entry) => entry.last == offset && outcome != Some(TxnOutcome::Commit) && was_covered != Some(false),
            None => was_covered.is_none() || outcome != Some(TxnOutcome::Abort),
        }
    }

    /// Returns whether the outcome of an exported record depends on a marker that is still to come.
    pub fn awaits_marker(&self) -> bool {
        !self.open.is_empty()
    }

    /// Returns whether a later producer snapshot shows that none of the awaited markers comes before it.
    pub fn can_skip_to(&self, snapshot: &[ProducerEntry]) -> bool {
        let unended = snapshot.iter().filter(|entry| entry.txn_start.is_some_and(|first| first < self.end));
        let unended: BTreeSet<_> = unended.map(|entry| entry.id).collect();
        self.open.keys().all(|producer| unended.contains(producer))
    }

    /// Returns whether the entries are in order, and each one that affects the export has found its marker.
    pub fn finish(&self) -> bool {
        let has_markers = self.entries.values().flatten().all(|entry| entry.last >= self.end);
        self.is_sorted && has_markers && !self.open.values().any(|is_covered| *is_covered)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock::WallMillis;
    use crate::base::ids::ProducerEpoch;
    use crate::record::TxnOutcome::{Abort, Commit};
    use crate::record::{BatchBuilder, EndTxnMarker};

    /// The producer and the outcome of the batch at each offset.
    const LOG: [(i64, Option<TxnOutcome>); 10] = [
        (1, None),
        (1, None),
        (1, Some(Abort)),
        (1, Some(Abort)), // a duplicate, which has no entry
        (1, None),
        (1, Some(Commit)),
        (1, None),
        (2, None), // the export ends after this batch
        (1, Some(Abort)),
        (2, Some(Commit)),
    ];

    fn is_accepted(from: i64, entries: &[[i64; 3]]) -> bool {
        let to_entry = |&[producer, first, last]: &[i64; 3]| AbortedTransaction {
            producer: ProducerId(producer),
            first: Offset(first),
            last: Offset(last),
            last_stable: Offset(0),
        };
        let aborted: Vec<_> = entries.iter().map(to_entry).collect();
        let mut check = AbortCheck::new(&aborted, Offset(8));
        let mut batches = (0_i64..).zip(LOG).filter(|(offset, _)| *offset >= from);
        let agrees = batches.all(|(offset, (producer, outcome))| {
            let (id, epoch, now) = (ProducerId(producer), ProducerEpoch(0), WallMillis(0));
            let batch = match outcome {
                Some(outcome) => EndTxnMarker { outcome, coordinator_epoch: 0 }.batch(id, epoch, now),
                None => BatchBuilder::transactional(id, epoch, 0).record(now, None, None, &[]).build(),
            };
            check.add_batch(&BatchHeader { base_offset: Offset(offset), ..*batch.header() }, outcome)
        });
        agrees && check.finish()
    }

    #[test]
    fn the_entries_must_give_each_exported_record_the_outcome_of_its_marker() {
        for from in 0..=2 {
            assert!(is_accepted(from, &[[1, 0, 2], [1, 6, 8]]), "from {from}");
        }
        assert!(is_accepted(3, &[[1, 6, 8]]));

        for (case, entries) in [
            ("missing", vec![[1, 6, 8]]),
            ("missing after the end", vec![[1, 0, 2]]),
            ("other producer", vec![[3, 0, 2], [1, 6, 8]]),
            ("begins late", vec![[1, 1, 2], [1, 6, 8]]),
            ("covers a commit", vec![[1, 0, 2], [1, 4, 8]]),
            ("ends early", vec![[1, 0, 1], [1, 6, 8]]),
            ("ends late", vec![[1, 0, 2], [1, 6, 9]]),
            ("committed after the end", vec![[1, 0, 2], [1, 6, 8], [2, 7, 9]]),
            ("without a marker", vec![[1, 0, 2], [2, 3, 4], [1, 6, 8]]),
            ("of an unknown producer", vec![[1, 0, 2], [3, 3, 4], [1, 6, 8]]),
            ("out of order", vec![[1, 0, 2], [3, 0, 99], [1, 6, 8]]),
        ] {
            assert!(!is_accepted(0, &entries), "{case}");
        }
    }
}
