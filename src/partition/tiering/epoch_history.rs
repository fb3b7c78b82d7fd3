//! Decides from their leader epochs whether a log and the records in the store can belong to one history (T6).
//!
//! Within one history, an offset has one epoch, and epochs never fall. The search for lost segment lists and the
//! restart of a log both use this comparison, so they cannot disagree. `agreement.rs` compares the batches themselves,
//! because a clone of the cluster uses the same epochs for other records.

use crate::base::ids::{LeaderEpoch, Offset};
use crate::log::{EpochStart, Log};
use crate::metadata::remote::RemoteLog;
use crate::remote::SegmentList;

/// The leader epochs of the records from `start` to `end`.
#[derive(Clone, Copy)]
pub(super) struct EpochHistory<'a> {
    pub start: Offset,
    pub end: Offset,
    pub epochs: &'a [EpochStart],
}

impl<'a> EpochHistory<'a> {
    pub fn of_log(log: &'a Log) -> Self {
        Self { start: log.log_start(), end: log.log_end(), epochs: log.epochs() }
    }

    pub fn of_list(list: &'a SegmentList) -> Self {
        let start = list.segments.first().map_or(Offset(0), |first| first.base);
        let end = list.segments.last().map_or(start, |last| last.end);
        Self { start, end, epochs: &list.epochs }
    }

    /// Returns the offset of a record that cannot be in one history with those of `other`.
    pub fn find_conflict(self, other: EpochHistory<'_>) -> Option<Offset> {
        // Two logs that have the same epoch at an offset match up to there, so the last common offset decides. Without
        // one, the two records that are closest to each other can only show that the epochs would fall.
        let (their_offset, their_epoch) = other.find_nearest_record(self.end.plus(-1))?;
        let (our_offset, our_epoch) = self.find_nearest_record(their_offset)?;
        let is_in_order = our_epoch == their_epoch || our_epoch.cmp(&their_epoch) == our_offset.cmp(&their_offset);
        (!is_in_order).then_some(our_offset)
    }

    /// Like [`Self::find_conflict`], but for the last remote record, which is the only one that the metadata describes.
    /// A record that has been deleted conflicts with nothing.
    pub fn find_remote_conflict(self, remote: RemoteLog) -> Option<Offset> {
        let segments = remote.segments.filter(|_| remote.has_records())?;
        let last = EpochStart { epoch: segments.last_epoch, start: segments.end.plus(-1) };
        self.find_conflict(EpochHistory { start: last.start, end: segments.end, epochs: &[last] })
    }

    /// Returns the offset of the first record with a later epoch than `epoch`, if it is before `end`.
    pub fn find_later_record(self, epoch: LeaderEpoch, end: Offset) -> Option<Offset> {
        let later = self.epochs.iter().find(|entry| entry.epoch > epoch)?;
        let first = later.start.max(self.start);
        (first < self.end.min(end)).then_some(first)
    }

    /// Returns whether a leader of this epoch or of a later one has had these records, even if it has added none.
    pub fn has_reached(self, epoch: LeaderEpoch) -> bool {
        self.epochs.last().is_some_and(|last| last.epoch >= epoch)
    }

    /// Returns the offset and the epoch of the record closest to `offset`, among those whose epoch is known.
    fn find_nearest_record(self, offset: Offset) -> Option<(Offset, LeaderEpoch)> {
        // The first epoch begins above the start after a gap, or if damage kept recovery from restoring earlier ones.
        let first = self.epochs.first()?.start.max(self.start);
        if first >= self.end {
            return None;
        }
        let nearest = offset.clamp(first, self.end.plus(-1));
        let entry = self.epochs.iter().rfind(|entry| entry.start <= nearest)?;
        Some((nearest, entry.epoch))
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    const END: i64 = 5;

    /// Returns every history in which the epochs 1 and 2 follow epoch 0. Any of them may have no records.
    fn all_histories() -> Vec<[EpochStart; 3]> {
        let entry = |epoch, start| EpochStart { epoch: LeaderEpoch(epoch), start: Offset(start) };
        all_ranges().map(|middle| [entry(0, 0), entry(1, middle.start), entry(2, middle.end)]).collect()
    }

    fn all_ranges() -> impl Iterator<Item = Range<i64>> {
        (0..=END).flat_map(|start| (start..=END).map(move |end| start..end))
    }

    fn all_parts(epochs: &[EpochStart; 3]) -> impl Iterator<Item = EpochHistory<'_>> {
        all_ranges().map(|range| EpochHistory { start: Offset(range.start), end: Offset(range.end), epochs })
    }

    fn epoch_at(epochs: &[EpochStart], offset: i64) -> usize {
        epochs.iter().filter(|entry| entry.start.0 <= offset).count() - 1
    }

    fn is_part_of(part: EpochHistory<'_>, whole: &[EpochStart]) -> bool {
        (part.start.0..part.end.0).all(|offset| epoch_at(part.epochs, offset) == epoch_at(whole, offset))
    }

    /// Returns whether one cluster can have written both histories: once they differ, they never match again.
    fn can_coexist(first: &[EpochStart], second: &[EpochStart]) -> bool {
        (0..END).map(|offset| epoch_at(first, offset) != epoch_at(second, offset)).is_sorted()
    }

    #[test]
    fn two_logs_conflict_exactly_if_no_history_contains_both() {
        let histories = all_histories();
        let parts: Vec<EpochHistory<'_>> = histories.iter().flat_map(all_parts).collect();
        for &ours in &parts {
            let containing: Vec<_> = histories.iter().filter(|whole| is_part_of(ours, *whole)).collect();
            for &theirs in parts.iter().filter(|theirs| can_coexist(ours.epochs, theirs.epochs)) {
                let is_compatible = containing.iter().any(|whole| is_part_of(theirs, *whole));
                let case = [ours, theirs].map(|part| (part.start..part.end, part.epochs));
                assert_eq!(ours.find_conflict(theirs).is_none(), is_compatible, "{case:?}");
            }
        }
    }
}
