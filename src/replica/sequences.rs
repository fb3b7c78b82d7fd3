//! How a producer numbers its records, and which of its numbers a partition remembers.

use crate::base::ids::Offset;

/// How many batches of a producer are remembered: as many as Kafka's clients have in flight to one broker.
const WINDOW: usize = 5;

/// A record's number within its producer's epoch; after `i32::MAX` comes 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Sequence(pub i32);

impl Sequence {
    pub fn plus(self, count: i32) -> Self {
        Self(self.0.wrapping_add(count) & i32::MAX)
    }

    /// Whether a producer numbers a record so before another, both of them lately.
    pub fn is_before(self, other: Self) -> bool {
        (1..i32::MAX / 2).contains(&self.steps_to(other))
    }

    fn steps_to(self, later: Self) -> i32 {
        later.0.wrapping_sub(self.0) & i32::MAX
    }
}

/// One batch of a producer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Mark {
    pub last_sequence: Sequence,
    pub last_offset: Offset,
    pub offset_delta: i32,
    pub timestamp: i64,
}

impl Mark {
    pub fn base_offset(&self) -> Offset {
        self.last_offset.plus(-i64::from(self.offset_delta))
    }
}

/// The last batches of a producer, oldest first. In place: a partition may have very many producers.
#[derive(Clone, Debug)]
pub(super) struct Window {
    marks: [Mark; WINDOW],
    len: u8,
}

impl Default for Window {
    fn default() -> Self {
        let none = Mark { last_sequence: Sequence(-1), last_offset: Offset(-1), offset_delta: 0, timestamp: -1 };
        Self { marks: [none; WINDOW], len: 0 }
    }
}

impl Window {
    pub fn marks(&self) -> &[Mark] {
        &self.marks[..usize::from(self.len)]
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn last(&self) -> Option<&Mark> {
        self.marks().last()
    }

    pub fn last_sequence(&self) -> Option<Sequence> {
        self.last().map(|mark| mark.last_sequence)
    }

    pub fn push(&mut self, mark: Mark) {
        if usize::from(self.len) == WINDOW {
            self.marks.rotate_left(1);
            self.len -= 1;
        }
        self.marks[usize::from(self.len)] = mark;
        self.len += 1;
    }

    /// Whether anything was cut.
    pub fn truncate_to(&mut self, end: Offset) -> bool {
        let kept = self.marks().partition_point(|mark| mark.last_offset < end) as u8;
        let cut = kept < self.len;
        self.len = kept;
        cut
    }
}
