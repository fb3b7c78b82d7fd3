//! Keeps the leader epochs of topics that share a name apart, so that a consumer's position shows its topic.
//!
//! A consumer remembers a position as a topic name, an offset and the leader epoch of its last record (KIP-320). A
//! restore can give the name to another topic, in which that offset means something else. So a topic that takes a name
//! skips the epochs that other topics have used under it, and records them as *foreign*:
//!
//! ```text
//!   leader epoch        0  1  2     3  4     5  6
//!   the original        own         foreign  own        deleted in epoch 2, restored in epoch 5
//!   the accidental one  foreign     own                 created while the original could be restored
//! ```
//!
//! Progress from the time when another topic had the name does not apply to this one:
//!
//! - OffsetForLeaderEpoch reports that a foreign epoch ended at the start of the log.
//! - A group coordinator rejects an offset with a foreign epoch, if the topic has been restored.
//! - A partition does not know the next sequence of a producer that last wrote to it before the foreign epochs.
//!
//! The ranges apply to all partitions of a topic, including those that are added later.

use std::ops::Range;

use crate::base::ids::LeaderEpoch;

/// How many ranges a topic remembers. It gains one each time that it takes its name from another topic. A forgotten
/// range counts as the topic's own, so a later restore is refused because of an overlap.
const MAX_RANGES: usize = 8;

/// The leader epochs that a topic has skipped, in ascending order.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ForeignEpochs(pub Vec<Range<LeaderEpoch>>);

impl ForeignEpochs {
    pub fn contains(&self, epoch: LeaderEpoch) -> bool {
        self.0.iter().any(|range| range.contains(&epoch))
    }

    /// Returns the lowest epoch that follows all foreign ones. No partition of the topic is in an earlier epoch.
    pub(crate) fn end(&self) -> LeaderEpoch {
        self.0.last().map_or(LeaderEpoch(0), |range| range.end)
    }

    /// Returns the epoch in which the topic was last restored after another topic had its name.
    pub(crate) fn resumed_epoch(&self) -> Option<LeaderEpoch> {
        // Only a new topic skips epoch 0.
        self.0.last().filter(|range| range.start > LeaderEpoch(0)).map(|range| range.end)
    }

    /// Adds a range that follows all others.
    pub(crate) fn with(mut self, range: Range<LeaderEpoch>) -> Self {
        self.0.push(range);
        if self.0.len() > MAX_RANGES {
            self.0.remove(0);
        }
        self
    }
}

/// The leader epochs that a topic may have used: all up to `highest` that are not foreign.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct OwnEpochs {
    pub highest: LeaderEpoch,
    pub foreign: ForeignEpochs,
}

impl OwnEpochs {
    fn contains(&self, epoch: LeaderEpoch) -> bool {
        epoch <= self.highest && !self.foreign.contains(epoch)
    }

    /// Returns whether a position could belong to either of two topics.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        // The lowest shared epoch is the first of a run of own epochs in one of the topics.
        let ranges = self.foreign.0.iter().chain(&other.foreign.0);
        let mut run_starts = ranges.map(|range| range.end).chain([LeaderEpoch(0)]);
        run_starts.any(|epoch| self.contains(epoch) && other.contains(epoch))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own(highest: i32, foreign: &[(i32, i32)]) -> OwnEpochs {
        let ranges = foreign.iter().map(|(start, end)| LeaderEpoch(*start)..LeaderEpoch(*end));
        OwnEpochs { highest: LeaderEpoch(highest), foreign: ranges.fold(ForeignEpochs::default(), ForeignEpochs::with) }
    }

    #[test]
    fn topics_that_take_turns_with_a_name_do_not_overlap() {
        let original = own(6, &[(3, 5)]);
        assert!(!original.overlaps(&own(4, &[(0, 3)])));
        assert!(!original.overlaps(&own(9, &[(0, 3), (5, 7)])));

        // The first was created under another name, and the second has continued under one.
        assert!(original.overlaps(&own(0, &[])));
        assert!(original.overlaps(&own(5, &[(0, 3)])));
    }

    #[test]
    fn only_a_restored_topic_has_resumed() {
        assert_eq!(own(4, &[(0, 3)]).foreign.resumed_epoch(), None);
        assert_eq!(own(9, &[(0, 3), (5, 7)]).foreign.resumed_epoch(), Some(LeaderEpoch(7)));
    }

    #[test]
    fn the_oldest_range_is_forgotten() {
        let ranges: Vec<(i32, i32)> = (0..=MAX_RANGES as i32).map(|turn| (2 * turn, 2 * turn + 1)).collect();
        let epochs = own(100, &ranges);
        assert!(epochs.contains(LeaderEpoch(0)));
        assert!(!epochs.contains(LeaderEpoch(2)));
    }
}
