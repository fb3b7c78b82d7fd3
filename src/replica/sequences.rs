//! Producer sequence numbers, and the window of recent batches used to detect duplicates.

use crate::base::ids::Offset;

/// The number of batches kept per producer, equal to the maximum that a Kafka client has in flight to one broker.
const WINDOW_SIZE: usize = 5;

/// A record's sequence number within its producer epoch. It wraps to 0 after `i32::MAX`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Sequence(pub i32);

impl Sequence {
    pub fn plus(self, count: i32) -> Self {
        Self(self.0.wrapping_add(count) & i32::MAX)
    }

    /// Returns whether `self` precedes `other`, allowing for wraparound. Both must be recent.
    pub fn is_before(self, other: Self) -> bool {
        (1..i32::MAX / 2).contains(&self.distance_to(other))
    }

    fn distance_to(self, later: Self) -> i32 {
        later.0.wrapping_sub(self.0) & i32::MAX
    }
}

/// The sequence, offsets and timestamp of one appended batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchEntry {
    pub last_sequence: Sequence,
    pub last_offset: Offset,
    pub offset_delta: i32,
    pub timestamp: i64,
}

impl BatchEntry {
    pub fn base_offset(&self) -> Offset {
        self.last_offset.plus(-i64::from(self.offset_delta))
    }
}

/// A producer's most recent batches, oldest first. Stored inline because a partition may have many producers.
#[derive(Clone, Debug)]
pub(super) struct BatchWindow {
    batches: [BatchEntry; WINDOW_SIZE],
    len: u8,
}

impl Default for BatchWindow {
    fn default() -> Self {
        let empty = BatchEntry { last_sequence: Sequence(-1), last_offset: Offset(-1), offset_delta: 0, timestamp: -1 };
        Self { batches: [empty; WINDOW_SIZE], len: 0 }
    }
}

impl BatchWindow {
    pub fn batches(&self) -> &[BatchEntry] {
        &self.batches[..usize::from(self.len)]
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn last(&self) -> Option<&BatchEntry> {
        self.batches().last()
    }

    pub fn last_sequence(&self) -> Option<Sequence> {
        self.last().map(|batch| batch.last_sequence)
    }

    pub fn push(&mut self, batch: BatchEntry) {
        if usize::from(self.len) == WINDOW_SIZE {
            self.batches.rotate_left(1);
            self.len -= 1;
        }
        self.batches[usize::from(self.len)] = batch;
        self.len += 1;
    }

    /// Removes the batches that end at or after `end`. Returns whether any were removed.
    pub fn truncate_to(&mut self, end: Offset) -> bool {
        let kept = self.batches().partition_point(|batch| batch.last_offset < end) as u8;
        let truncated = kept < self.len;
        self.len = kept;
        truncated
    }
}
