//! A queue of items in which owners take turns. Unlike with `fair_queue.rs`, no future waits for each item.
//!
//! Each owner's items leave in the order in which they were added. An item therefore waits for the earlier ones of its
//! owner, and for one item of every other owner in each round. With a single owner, this is a plain FIFO queue.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

use super::ledger::Owner;

pub(crate) struct OwnerQueue<T> {
    /// The items of each owner. None of these queues is empty.
    by_owner: BTreeMap<Owner, VecDeque<T>>,
    /// The owners in `by_owner`, in the order of their next turns.
    turns: VecDeque<Owner>,
    /// The last queue that became empty. It is reused, so that items which come one at a time allocate nothing.
    spare: VecDeque<T>,
}

impl<T> Default for OwnerQueue<T> {
    fn default() -> Self {
        Self { by_owner: BTreeMap::new(), turns: VecDeque::new(), spare: VecDeque::new() }
    }
}

impl<T> OwnerQueue<T> {
    pub(crate) fn push(&mut self, owner: Owner, item: T) {
        let items = match self.by_owner.entry(owner) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                self.turns.push_back(entry.key().clone());
                entry.insert(std::mem::take(&mut self.spare))
            }
        };
        items.push_back(item);
    }

    /// Removes the oldest item of the owner whose turn it is.
    pub(crate) fn pop(&mut self) -> Option<T> {
        let owner = self.turns.pop_front()?;
        let items = self.by_owner.get_mut(&owner).expect("an owner that has a turn should have items");
        let item = items.pop_front();
        if items.is_empty() {
            self.spare = std::mem::take(items);
            self.by_owner.remove(&owner);
        } else {
            self.turns.push_back(owner);
        }
        item
    }

    /// Removes the items for which `keep` is false.
    pub(crate) fn retain(&mut self, keep: impl Fn(&T) -> bool) {
        self.by_owner.retain(|_, items| {
            items.retain(&keep);
            !items.is_empty()
        });
        self.turns.retain(|owner| self.by_owner.contains_key(owner));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a queue of items whose first letter names their owner.
    fn fill(items: &[&'static str]) -> OwnerQueue<&'static str> {
        let mut queue = OwnerQueue::default();
        for &item in items {
            queue.push(Owner::new(&item[..1]), item);
        }
        queue
    }

    fn drain(queue: &mut OwnerQueue<&'static str>) -> Vec<&'static str> {
        std::iter::from_fn(|| queue.pop()).collect()
    }

    #[test]
    fn owners_take_turns_and_keep_their_own_order() {
        let mut queue = fill(&["e1", "e2", "e3", "e4", "b1", "b2", "a1"]);
        assert_eq!(drain(&mut queue), ["e1", "b1", "a1", "e2", "b2", "e3", "e4"]);
        assert!(queue.is_empty() && queue.by_owner.is_empty(), "idle owners should be forgotten");
    }

    #[test]
    fn an_owner_whose_items_were_removed_has_no_turn() {
        let mut queue = fill(&["e1", "b1", "e2", "e3"]);
        queue.retain(|item| !["b1", "e2"].contains(item));
        assert_eq!(drain(&mut queue), ["e1", "e3"]);
    }
}
