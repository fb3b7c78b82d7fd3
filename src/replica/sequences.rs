//! How a producer numbers its records, and which of its numbers a partition remembers.

use crate::base::ids::Offset;

/// How many batches of a producer are remembered: as many as Kafka's clients have in flight to one broker.
const WINDOW: usize = 5;

/// Sequences go round: one that seems to lie further back than this may as well lie ahead.
const BEHIND_MAX: i32 = 1 << 29;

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

    fn first_sequence(&self) -> Sequence {
        self.last_sequence.plus(-self.offset_delta)
    }

    fn follows(&self, before: &Self) -> bool {
        self.first_sequence() == before.last_sequence.plus(1)
    }
}

/// The last batches of a producer, oldest first. In place: a partition may have very many producers.
#[derive(Clone, Debug)]
pub(super) struct Window {
    marks: [Mark; WINDOW],
    len: u8,
    /// How many sequences right before the oldest mark were seen here, without a gap. Snapshots do not keep it.
    behind: i32,
    /// The latest timestamp of the batches that have left the window.
    behind_timestamp: i64,
}

impl Default for Window {
    fn default() -> Self {
        let none = Mark { last_sequence: Sequence(-1), last_offset: Offset(-1), offset_delta: 0, timestamp: -1 };
        Self { marks: [none; WINDOW], len: 0, behind: 0, behind_timestamp: i64::MIN }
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

    /// Whether these sequences have left the window, and all of them are known to be in the log and committed.
    pub fn has_passed(&self, first: Sequence, last_offset_delta: i32, high_watermark: Offset) -> bool {
        let Some(oldest) = self.marks().first() else { return false };
        let back = first.steps_to(oldest.first_sequence());
        last_offset_delta < back
            && back <= self.behind
            && oldest.base_offset() <= high_watermark
            && self.marks().windows(2).all(|pair| pair[1].follows(&pair[0]))
    }

    /// Whether no batch that has left the window had so late a timestamp.
    pub fn is_later_than_passed(&self, timestamp: i64) -> bool {
        timestamp > self.behind_timestamp
    }

    pub fn push(&mut self, mark: Mark) {
        if usize::from(self.len) == WINDOW {
            let [oldest, next, ..] = &self.marks;
            let behind = (self.behind + 1).saturating_add(oldest.offset_delta).min(BEHIND_MAX);
            self.behind = if next.follows(oldest) { behind } else { 0 };
            self.behind_timestamp = self.behind_timestamp.max(oldest.timestamp);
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
        if kept == 0 {
            self.behind = 0;
        }
        cut
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL_COMMITTED: Offset = Offset(100);

    /// Batches of two records, one after the other in a log, that begin with these sequences.
    fn window(firsts: &[i32]) -> Window {
        let mut window = Window::default();
        for (place, first) in (0..).zip(firsts) {
            let (last_sequence, last_offset) = (Sequence(*first).plus(1), Offset(2 * place + 1));
            window.push(Mark { last_sequence, last_offset, offset_delta: 1, timestamp: 0 });
        }
        window
    }

    fn passed(window: &Window, high_watermark: Offset) -> Vec<i32> {
        (0..40).filter(|first| window.has_passed(Sequence(*first), 1, high_watermark)).collect()
    }

    #[test]
    fn sequences_have_passed_only_if_they_were_seen_and_are_committed() {
        let window = window(&[4, 6, 8, 10, 12, 14, 16]);
        assert_eq!((passed(&window, Offset(4)), passed(&window, Offset(3))), (vec![4, 5, 6], vec![]));
    }

    #[test]
    fn sequences_before_a_gap_or_a_cut_have_not_passed() {
        assert_eq!(passed(&window(&[0, 2, 6, 8, 10, 12, 14, 16]), ALL_COMMITTED), [6]);
        assert_eq!(passed(&window(&[0, 2, 4, 6, 8, 10, 12, 0]), ALL_COMMITTED), [0; 0]);
        let mut cut = window(&[0, 2, 4, 6, 8, 10, 12]);
        cut.truncate_to(Offset(0));
        cut.push(window(&[20]).marks[0]);
        assert_eq!(passed(&cut, ALL_COMMITTED), [0; 0]);
    }

    #[test]
    fn sequences_go_round() {
        assert!(window(&[i32::MAX, 1, 3, 5, 7, 9]).has_passed(Sequence(i32::MAX), 1, ALL_COMMITTED));
    }
}
