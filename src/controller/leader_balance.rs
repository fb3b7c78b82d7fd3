//! Chooses preferred leaders so that each topic's are spread as evenly as its replicas allow, and then evens out the
//! brokers' totals as far as that is possible without making a topic less even.
//!
//! Topics come first because their traffic differs. With totals alone, the idle partitions of an internal topic would
//! make up for a broker that leads nothing of the only busy topic.
//!
//! A broker can hand a partition only to another of its replicas, so a leadership may have to travel along a path:
//!
//! ```text
//!   broker 1 ──orders-0──► broker 2 ──orders-5──► broker 3      1 leads one fewer, and 3 one more
//! ```
//!
//! The counts are as even as possible once no path leads to a broker with at least two fewer (Harvey, Ladner, Lovász
//! and Tamir, "Semi-matchings for bipartite graphs and load balancing"). Each path lowers the sum of the squared
//! counts, so the search ends, and it changes nothing when it runs again on its own result.

use crate::base::ids::{NodeId, TopicId};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The preferred leader of one partition, and its alternatives.
pub(super) struct LeaderChoice {
    pub topic: TopicId,
    pub leader: NodeId,
    /// The brokers that may be the preferred leader, including `leader`.
    pub candidates: Vec<NodeId>,
    /// Whether the plan changes the partition anyway. Such partitions are handed over first, which keeps plans short.
    pub is_changing: bool,
}

/// The number of partitions of which each broker is the preferred leader.
type Counts = BTreeMap<NodeId, usize>;

/// Changes the leaders in `choices`, in which the partitions of each topic must be adjacent.
pub(super) fn balance(choices: &mut [LeaderChoice]) {
    let by_topic = choices.chunk_by_mut(|one, other| one.topic == other.topic);
    let mut topics: Vec<TopicLeaders<'_>> = by_topic.map(TopicLeaders::new).collect();

    let mut totals = Counts::new();
    for topic in &mut topics {
        while let Some(path) = find_improving_path(&topic.counts, |broker| topic.successors(broker)) {
            topic.shift(&path);
        }
        for (broker, count) in &topic.counts {
            *totals.entry(*broker).or_default() += count;
        }
    }

    // Most totals can be evened out within single topics, which is much cheaper than a search across all of them.
    let mut has_improved = true;
    while has_improved {
        has_improved = false;
        for topic in &mut topics {
            has_improved |= topic.improve_totals(&mut totals);
        }
    }
    improve_totals_across_topics(&mut topics, &mut totals);
}

/// Evens out the totals along chains of brokers, in which each link may use another topic.
fn improve_totals_across_topics(topics: &mut [TopicLeaders<'_>], totals: &mut Counts) {
    loop {
        let receivers = |broker: NodeId| -> Vec<NodeId> {
            let paths = topics.iter().flat_map(|topic| topic.neutral_paths(broker));
            paths.map(|path| end_of(&path)).collect::<BTreeSet<_>>().into_iter().collect()
        };
        let Some(chain) = find_improving_path(totals, receivers) else { return };

        // The chain has no shortcut, so using one link cannot remove a later one, even in the same topic.
        for link in chain.windows(2) {
            let found = topics.iter().enumerate().find_map(|(position, topic)| {
                let path = topic.neutral_paths(link[0]).into_iter().find(|path| end_of(path) == link[1])?;
                Some((position, path))
            });
            let Some((position, path)) = found else { return };
            topics[position].shift(&path);
            transfer(totals, link[0], link[1]);
        }
    }
}

/// The preferred leaders of one topic.
struct TopicLeaders<'a> {
    choices: &'a mut [LeaderChoice],
    /// Has an entry for each candidate of any partition.
    counts: Counts,
    /// The partitions that a leader could hand to each other broker.
    handovers: BTreeMap<NodeId, BTreeMap<NodeId, BTreeSet<Handover>>>,
}

/// A partition that could change its leader. The partitions that are changing anyway sort first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Handover {
    is_unchanged: bool,
    position: usize,
}

impl<'a> TopicLeaders<'a> {
    fn new(choices: &'a mut [LeaderChoice]) -> Self {
        let mut counts: Counts = choices.iter().flat_map(|it| &it.candidates).map(|broker| (*broker, 0)).collect();
        for choice in choices.iter() {
            *counts.entry(choice.leader).or_default() += 1;
        }
        let partitions = choices.len();
        let mut topic = Self { choices, counts, handovers: BTreeMap::new() };
        (0..partitions).for_each(|position| topic.set_listed(position, true));
        topic
    }

    /// Adds a partition to the handovers of its current leader, or removes it from them.
    fn set_listed(&mut self, position: usize, is_listed: bool) {
        let choice = &self.choices[position];
        let handover = Handover { is_unchanged: !choice.is_changing, position };
        for other in choice.candidates.iter().filter(|other| **other != choice.leader) {
            let listed = self.handovers.entry(choice.leader).or_default().entry(*other).or_default();
            if is_listed {
                listed.insert(handover);
            } else {
                listed.remove(&handover);
            }
        }
    }

    /// Returns the brokers to which `broker` could hand a partition.
    fn successors(&self, broker: NodeId) -> Vec<NodeId> {
        let others = self.handovers.get(&broker).into_iter().flatten();
        others.filter(|(_, listed)| !listed.is_empty()).map(|(other, _)| *other).collect()
    }

    /// Makes each broker on `path` hand one partition to the next.
    fn shift(&mut self, path: &[NodeId]) {
        for step in path.windows(2) {
            let (from, to) = (step[0], step[1]);
            let handover = self.handovers[&from][&to].first().expect("a path should follow possible handovers");
            let position = handover.position;
            self.set_listed(position, false);
            self.choices[position].leader = to;
            self.choices[position].is_changing = true;
            self.set_listed(position, true);
            transfer(&mut self.counts, from, to);
        }
    }

    /// Returns the paths from `broker` to brokers that lead exactly one partition fewer. The two ends of such a path
    /// exchange their counts, so the topic stays as even as it is.
    fn neutral_paths(&self, broker: NodeId) -> Vec<Vec<NodeId>> {
        let Some(fewer) = self.counts.get(&broker).and_then(|count| count.checked_sub(1)) else { return Vec::new() };
        if !self.counts.values().any(|count| *count == fewer) {
            return Vec::new();
        }
        let tree = SearchTree::grow(broker, &mut BTreeSet::new(), self.counts.len(), |it| self.successors(it));
        let ends = (0..tree.reached.len()).filter(|position| self.counts[&tree.broker(*position)] == fewer);
        ends.map(|position| tree.path_to(position)).collect()
    }

    /// Lets each broker pass one leadership to a broker whose total is at least two lower. Returns whether any did.
    fn improve_totals(&mut self, totals: &mut Counts) -> bool {
        let brokers: Vec<NodeId> = self.counts.keys().copied().collect();
        let lowest = brokers.iter().map(|broker| totals[broker]).min().unwrap_or(0);
        let mut has_improved = false;
        for broker in brokers {
            if totals[&broker] < lowest + 2 {
                continue;
            }
            let best = self.neutral_paths(broker).into_iter().min_by_key(|path| totals[&end_of(path)]);
            if let Some(path) = best.filter(|path| totals[&end_of(path)] + 2 <= totals[&broker]) {
                self.shift(&path);
                transfer(totals, broker, end_of(&path));
                has_improved = true;
            }
        }
        has_improved
    }
}

/// Finds a shortest path from some broker to one whose count is at least two lower.
fn find_improving_path(counts: &Counts, successors: impl Fn(NodeId) -> Vec<NodeId>) -> Option<Vec<NodeId>> {
    let lowest = *counts.values().min()?;
    let mut starts: Vec<NodeId> = counts.keys().copied().filter(|broker| counts[broker] >= lowest + 2).collect();
    starts.sort_by_key(|broker| Reverse(counts[broker]));

    // The highest count goes first. A broker that was of no use to it is of no use to a later start either.
    let mut visited = BTreeSet::new();
    for start in starts {
        if visited.contains(&start) {
            continue;
        }
        let tree = SearchTree::grow(start, &mut visited, counts.len(), &successors);
        let best = (0..tree.reached.len()).min_by_key(|position| counts[&tree.broker(*position)])?;
        if counts[&tree.broker(best)] + 2 <= counts[&start] {
            return Some(tree.path_to(best));
        }
    }
    None
}

/// The result of a breadth-first search.
struct SearchTree {
    /// The brokers in the order in which they were reached, each with the position of its predecessor.
    reached: Vec<(NodeId, Option<usize>)>,
}

impl SearchTree {
    /// Visits the brokers that can be reached from `start` and are not in `visited`. Stops early once all `brokers`
    /// have been visited.
    fn grow(
        start: NodeId,
        visited: &mut BTreeSet<NodeId>,
        brokers: usize,
        successors: impl Fn(NodeId) -> Vec<NodeId>,
    ) -> Self {
        visited.insert(start);
        let mut reached = vec![(start, None)];
        let mut position = 0;
        while position < reached.len() && visited.len() < brokers {
            for next in successors(reached[position].0) {
                if visited.insert(next) {
                    reached.push((next, Some(position)));
                }
            }
            position += 1;
        }
        Self { reached }
    }

    fn broker(&self, position: usize) -> NodeId {
        self.reached[position].0
    }

    fn path_to(&self, position: usize) -> Vec<NodeId> {
        let backwards = std::iter::successors(Some(position), |position| self.reached[*position].1);
        let mut path: Vec<NodeId> = backwards.map(|position| self.broker(position)).collect();
        path.reverse();
        path
    }
}

fn end_of(path: &[NodeId]) -> NodeId {
    path[path.len() - 1]
}

fn transfer(counts: &mut Counts, from: NodeId, to: NodeId) {
    *counts.entry(from).or_default() -= 1;
    *counts.entry(to).or_default() += 1;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::Uuid;

    /// Balances partitions that are given as a topic and candidates, the first of which leads. Returns their leaders.
    fn balanced(partitions: &[(u8, [i32; 2])]) -> Vec<i32> {
        let choice = |(topic, candidates): &(u8, [i32; 2])| LeaderChoice {
            topic: TopicId(Uuid([*topic; 16])),
            leader: NodeId(candidates[0]),
            candidates: candidates.map(NodeId).into(),
            is_changing: false,
        };
        let mut choices: Vec<_> = partitions.iter().map(choice).collect();
        balance(&mut choices);
        choices.iter().map(|choice| choice.leader.0).collect()
    }

    #[test]
    fn even_totals_do_not_hide_a_skewed_topic() {
        assert_eq!(balanced(&[(1, [1, 2]), (1, [1, 2]), (2, [2, 1]), (2, [2, 1])]), [2, 1, 1, 2]);
    }

    #[test]
    fn a_leadership_travels_through_a_broker_that_has_its_share() {
        let within_topic = [(1, [1, 2]), (1, [1, 2]), (1, [2, 3])];
        let across_topics = [(1, [1, 2]), (2, [1, 2]), (3, [2, 3])];
        assert_eq!(balanced(&within_topic), [2, 1, 3]);
        assert_eq!(balanced(&across_topics), [2, 1, 3]);
    }
}
