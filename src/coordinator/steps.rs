//! Divides the work of a coordinator into steps, between which its shard serves other requests.
//!
//! Network threads wait for a shard's lock, and a client can put its state in any shard by choosing an id. A call whose
//! work grew with that state would therefore let one client stop all others. The rules are:
//!
//! 1. A call counts its work in a `Budget`, and stops when that is spent. Work is counted in bytes and not in time,
//!    so that a step ends at the same entry in the simulator.
//! 2. Background work over all entries of a shard is a `Sweep`. Its deadline stays due until it has ended, so the
//!    shard's timer continues it.
//! 3. A request that reads or deletes more than one step returns a [`Page`] or a `Progress`, and its handler calls
//!    again.
//! 4. What must happen in one call is limited when the state is created, as by `max_group_entries`.

use std::collections::BTreeMap;
use std::collections::btree_map::Range;
use std::ops::Bound;

use crate::base::time::Millis;
use crate::kafka_wire::Text;

/// The work of one step, which visits about 2,000 small entries.
const STEP_BYTES: usize = 256 * 1024;

/// The work that is comparable to decoding a large request.
pub(crate) const REQUEST_BYTES: usize = 16 * 1024 * 1024;

/// The work of visiting one entry, besides its strings.
const ENTRY_BYTES: usize = 128;

/// The work of one append, besides its records. It includes a system call.
const APPEND_BYTES: usize = 2_048;

/// The most bytes that a group's id may take when it is repeated in one record for each entry of the group.
const MAX_REPEATED_ID_BYTES: usize = 8 * 1024 * 1024;

/// Returns how many members, or partitions with share state, a group may have. One request can rewrite the records of
/// all of them, and each record repeats the group's id.
pub(crate) fn max_group_entries(id: &Text) -> usize {
    MAX_REPEATED_ID_BYTES / id.as_bytes().len().max(1)
}

/// The work that one call may still do. The last entry may exceed it, so every step makes progress.
pub(crate) struct Budget {
    remaining: usize,
}

impl Budget {
    pub fn for_step() -> Self {
        Self { remaining: STEP_BYTES }
    }

    /// Creates the larger budget of work that should not be divided unless it is extreme.
    pub fn for_request() -> Self {
        Self { remaining: REQUEST_BYTES }
    }

    pub fn is_spent(&self) -> bool {
        self.remaining == 0
    }

    /// Counts the work on `entries` entries, for each of which `bytes` are compared, copied or written.
    pub fn spend(&mut self, entries: usize, bytes: usize) {
        self.remaining = self.remaining.saturating_sub(entries.saturating_mul(ENTRY_BYTES + bytes));
    }

    pub fn spend_on_append(&mut self) {
        self.spend(1, APPEND_BYTES);
    }
}

/// Whether an operation has ended, or must be called again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Progress {
    Done,
    Unfinished,
}

/// The part of a list that one step has read.
pub struct Page<T, K = Text> {
    pub items: Vec<T>,
    /// The position at which the next page starts, or `None` if this one is the last.
    pub next: Option<K>,
}

/// Calls `read` for as many entries from `first` on as fit in one step, and collects what it returns.
pub(crate) fn read_page<V, T>(
    map: &BTreeMap<Text, V>,
    first: Option<&Text>,
    mut read: impl FnMut(&Text, &V) -> Option<T>,
) -> Page<T> {
    let mut entries = entries_from(map, first);
    let items = entries.by_ref().take(STEP_BYTES / ENTRY_BYTES).filter_map(|(key, value)| read(key, value)).collect();
    Page { items, next: entries.next().map(|(key, _)| key.clone()) }
}

/// Returns the entries from the key `first` on, or all of them if it is `None`.
pub(crate) fn entries_from<'a, K: Ord, V>(map: &'a BTreeMap<K, V>, first: Option<&K>) -> Range<'a, K, V> {
    let start: Bound<&K> = first.map_or(Bound::Unbounded, Bound::Included);
    map.range::<K, (Bound<&K>, Bound<&K>)>((start, Bound::Unbounded))
}

/// A pass over a map with keys of type `K`, which may change between steps. The pass visits every entry that exists for
/// all of its duration. `P` is a position within an entry that can take several steps by itself.
pub(crate) struct Sweep<K, P = ()> {
    /// When the next step is due, or `None` if no pass is running.
    due: Option<Millis>,
    position: Bound<K>,
    within: Option<P>,
    /// Whether another pass must follow this one.
    is_repeated: bool,
}

impl<K, P> Default for Sweep<K, P> {
    fn default() -> Self {
        Self { due: None, position: Bound::Unbounded, within: None, is_repeated: false }
    }
}

impl<K: Ord + Clone, P> Sweep<K, P> {
    /// Ensures that every entry is visited from now on. A running pass ends first, because frequent restarts would keep
    /// it from ever reaching the last entries.
    pub fn start(&mut self, now: Millis) {
        self.is_repeated |= !matches!(self.position, Bound::Unbounded);
        self.due.get_or_insert(now);
    }

    pub fn deadline(&self) -> Option<Millis> {
        self.due
    }

    pub fn is_running(&self) -> bool {
        self.due.is_some()
    }

    /// Returns the key of the next entry to visit, and the position within it if its visit was interrupted. Returns
    /// `None` if the step or the pass has ended.
    pub fn next_entry<V>(&mut self, map: &BTreeMap<K, V>, now: Millis, budget: &Budget) -> Option<(K, Option<P>)> {
        if budget.is_spent() || self.due.is_none_or(|due| now < due) {
            return None;
        }
        let remaining = (self.position.as_ref(), Bound::Unbounded);
        let Some((key, _)) = map.range::<K, (Bound<&K>, Bound<&K>)>(remaining).next() else {
            *self = Self { due: self.is_repeated.then_some(now), ..Self::default() };
            return None;
        };

        // The interrupted entry may have been removed, and its position means nothing in the next one.
        let is_resumed = matches!(&self.position, Bound::Included(interrupted) if interrupted == key);
        let within = self.within.take().filter(|_| is_resumed);
        self.position = Bound::Excluded(key.clone());
        Some((key.clone(), within))
    }

    /// Interrupts the visit of an entry. It continues at the position `within`, no earlier than `at`.
    pub fn resume_at(&mut self, key: K, within: Option<P>, at: Millis) {
        self.position = Bound::Included(key);
        self.within = within;
        self.due = Some(at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Millis = Millis(0);

    #[test]
    fn a_sweep_that_is_started_again_ends_its_pass_and_then_repeats_it() {
        let map = BTreeMap::from([(1, ()), (2, ())]);
        let mut sweep = Sweep::<i32>::default();
        let mut visited = Vec::new();
        for step in 0..6 {
            if step < 2 {
                sweep.start(NOW);
            }
            visited.extend(sweep.next_entry(&map, NOW, &Budget::for_step()).map(|(key, _)| key));
        }
        assert_eq!(visited, [1, 2, 1, 2]);
        assert!(!sweep.is_running());
    }

    #[test]
    fn a_position_within_an_entry_applies_only_to_that_entry() {
        let mut map = BTreeMap::from([(1, ()), (2, ())]);
        let mut sweep = Sweep::<i32, char>::default();
        let budget = Budget::for_step();
        sweep.resume_at(1, Some('x'), NOW.plus(1));
        assert_eq!(sweep.next_entry(&map, NOW, &budget), None);
        assert_eq!(sweep.next_entry(&map, NOW.plus(1), &budget), Some((1, Some('x'))));

        sweep.resume_at(1, Some('y'), NOW);
        map.remove(&1);
        assert_eq!(sweep.next_entry(&map, NOW, &budget), Some((2, None)));
    }
}
