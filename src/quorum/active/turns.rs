//! A queue in which principals take turns, so that one principal's many commands do not keep another's waiting.
//!
//! The queue is served in rounds, and a round holds at most one item of each principal. A new item joins the first
//! round, from the current one on, in which its principal has not had a turn. An item stays in the queue while it is
//! being worked on, so it keeps its place if that work has to be repeated.

use std::collections::BTreeMap;

/// The position of an item in the queue.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Turn {
    round: u64,
    arrival: u64,
}

pub(super) struct TurnQueue<T> {
    items: BTreeMap<Turn, T>,
    /// The round of each principal's next item. A principal that is not listed joins the current round.
    next_rounds: BTreeMap<String, u64>,
    current_round: u64,
    arrivals: u64,
}

impl<T> TurnQueue<T> {
    pub fn new() -> Self {
        Self { items: BTreeMap::new(), next_rounds: BTreeMap::new(), current_round: 0, arrivals: 0 }
    }

    pub fn len(&self) -> usize {
        self.items.len()
    }

    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    pub fn push(&mut self, principal: String, item: T) {
        let next_round = self.next_rounds.entry(principal).or_default();
        let round = self.current_round.max(*next_round);
        *next_round = round + 1;
        self.arrivals += 1;
        self.items.insert(Turn { round, arrival: self.arrivals }, item);
    }

    /// Returns the items in the order in which they are to be served.
    pub fn iter(&self) -> impl Iterator<Item = (Turn, &T)> {
        self.items.iter().map(|(turn, item)| (*turn, item))
    }

    /// Removes an item that has been served.
    pub fn finish(&mut self, turn: Turn) -> Option<T> {
        self.current_round = self.current_round.max(turn.round);
        self.items.remove(&turn)
    }

    /// Removes the items that are no longer wanted, and forgets the principals that have no later turn.
    pub fn retain(&mut self, is_wanted: impl Fn(&T) -> bool) {
        self.items.retain(|_, item| is_wanted(item));
        let is_contended = !self.items.is_empty();
        self.next_rounds.retain(|_, round| is_contended && *round > self.current_round);
    }

    pub fn into_items(self) -> impl Iterator<Item = T> {
        self.items.into_values()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds items whose first letter names their principal.
    fn push_all(queue: &mut TurnQueue<&'static str>, items: &[&'static str]) {
        for item in items {
            queue.push(item[..1].to_owned(), item);
        }
    }

    fn serve(queue: &mut TurnQueue<&'static str>) -> &'static str {
        queue.retain(|_| true);
        let (turn, _) = queue.iter().next().unwrap();
        queue.finish(turn).unwrap()
    }

    #[test]
    fn a_newcomer_does_not_wait_for_a_backlog() {
        let mut queue = TurnQueue::new();
        push_all(&mut queue, &["a1", "a2", "a3", "a4"]);
        assert_eq!([serve(&mut queue), serve(&mut queue)], ["a1", "a2"]);
        push_all(&mut queue, &["b1", "b2", "b3"]);
        assert_eq!(queue.into_items().collect::<Vec<_>>(), ["b1", "a3", "b2", "a4", "b3"]);
    }

    #[test]
    fn a_principal_that_sends_one_item_at_a_time_cannot_starve_a_backlog() {
        let mut queue = TurnQueue::new();
        push_all(&mut queue, &["a1", "a2", "b1"]);
        assert_eq!([serve(&mut queue), serve(&mut queue)], ["a1", "b1"]);
        push_all(&mut queue, &["b2"]);
        assert_eq!([serve(&mut queue), serve(&mut queue)], ["a2", "b2"]);
    }

    #[test]
    fn an_emptied_queue_remembers_no_principal() {
        let mut queue = TurnQueue::new();
        push_all(&mut queue, &["a1", "a2", "b1"]);
        queue.retain(|_| false);
        assert!(queue.is_empty() && queue.next_rounds.is_empty());
    }
}
