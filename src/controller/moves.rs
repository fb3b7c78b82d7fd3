//! Plans: which replicas should move, so that every broker carries its share, or that some carry none.
//!
//! A plan is made from what is, and kept nowhere. Whoever carries it out asks for a few of its moves, waits until they
//! are done, and asks for a new plan: so it can be stopped and taken up again at any time, and holds when brokers die
//! or come in between.
//!
//! ```text
//!   emptied   each replica on them goes to the broker with the fewest, on a rack that the partition is not on yet
//!   spread    within each topic, until every broker has its share of that topic, rounded up or down
//!   level     from the broker with the most to the one with the fewest, as long as no topic becomes less even
//!   exchange  large replicas for small ones, until no broker holds 10 % more than its share of the bytes
//!   lead      without moving any data: who is preferred as leader most often gives way to who is least often
//! ```
//!
//! "Most" and "fewest" are for the size of a broker's disks, once all have told it: twice the room, twice the replicas.
//!
//! Invariants: the first moves of a plan, however few, bring the cluster nearer to its end.
//! Exchanges are the exception: half of one makes the replica counts uneven, so the caller must complete them.

use super::Reassignment;
use super::reassignments::can_cancel;
use crate::base::ids::{NodeId, PartitionIndex, TopicId};
use crate::base::limits::{REBALANCE_EXCHANGES_MAX, REBALANCE_GAIN_BYTES_MIN};
use crate::metadata::Image;
use crate::metadata::nodes::Node;
use crate::metadata::partitions::{Partition, PartitionState};
use crate::metadata::topics::Topic;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The reassignments that would empty these brokers; or, if there are none, give each broker its share. Partitions that
/// are being reassigned already are left alone, unless they wait for a broker that is not there.
pub fn plan(image: &Image, emptied: &BTreeSet<NodeId>) -> Vec<Reassignment> {
    plan_with_sizes(image, emptied, &BTreeMap::new())
}

/// Like [`plan`], and also balances bytes, given the `sizes` of the largest partitions.
pub fn plan_with_sizes(image: &Image, emptied: &BTreeSet<NodeId>, sizes: &BTreeMap<Key, u64>) -> Vec<Reassignment> {
    let mut board = Board::of(image, emptied);
    emptied.iter().for_each(|node| board.empty(*node));
    if emptied.is_empty() {
        board.spread_topics();
        board.level();
        board.balance_bytes(sizes);
    }
    board.lead(emptied.is_empty());
    board.into_reassignments()
}

/// The reassignments that give the partitions of a topic more replicas, as far as there are brokers for them.
pub fn replicate(image: &Image, topic: TopicId, replicas: usize) -> Vec<Reassignment> {
    let replicas = replicas.min(takers(image).count());
    let mut partitions = image.topics().get(topic).into_iter().flat_map(Topic::partitions);
    if partitions.all(|(_, partition)| partition.settled().count() >= replicas) {
        return Vec::new(); // as nearly always: then the whole cluster need not be looked at
    }
    let mut board = Board::of(image, &BTreeSet::new());
    let short = |(key, target): (&Key, &Vec<NodeId>)| (key.0 == topic && target.len() < replicas).then_some(*key);
    let short: Vec<Key> = board.targets.iter().filter_map(short).collect();
    for key in short {
        while board.targets[&key].len() < replicas
            && let Some(node) = board.taker(key, |_| true)
        {
            board.targets.get_mut(&key).expect("it is there").push(node);
            *board.loads.entry(node).or_default() += 1;
        }
    }
    board.into_reassignments()
}

/// The brokers that may be given replicas.
fn takers(image: &Image) -> impl Iterator<Item = &Node> {
    image.nodes().iter().filter(|node| node.is_broker() && node.is_willing())
}

/// The replicas that a plan starts from; none if the partition is to be left alone. One that moves is, unless it waits
/// for a replica that is not there, which may be for ever.
fn movable(image: &Image, topic: TopicId, partition: &Partition, emptied: &BTreeSet<NodeId>) -> Option<Vec<NodeId>> {
    if partition.awaits_recovery() {
        return None;
    }
    let PartitionState { adding, offline, .. } = partition.state;
    let is_away = |node| !image.nodes().is_active(node) || partition.only(node).is_subset_of(offline);
    if partition.members(adding).any(is_away) {
        return can_cancel(partition, image.configs().min_insync_replicas(topic))
            .then(|| partition.settled().collect());
    }
    // One that is to stay is given up only when somebody says so: the same move would be planned again.
    let target = partition.reassigned().replicas;
    let is_given_up = |node: &NodeId| emptied.contains(node) && is_away(*node);
    (!partition.is_reassigned() || target.iter().any(is_given_up)).then(|| target.to_vec())
}

type Key = (TopicId, PartitionIndex);

/// Who has what, while the plan is made.
struct Board<'a> {
    image: &'a Image,
    /// How many replicas each broker has that may be given more.
    loads: BTreeMap<NodeId, usize>,
    /// How many replicas of each topic those brokers have.
    topic_loads: BTreeMap<TopicId, BTreeMap<NodeId, usize>>,
    /// How large their disks are; empty unless that is known of all.
    sizes: BTreeMap<NodeId, u64>,
    /// How often each of them is preferred as leader.
    leads: BTreeMap<NodeId, usize>,
    /// The replicas of the partitions that may be moved.
    targets: BTreeMap<Key, Vec<NodeId>>,
}

impl<'a> Board<'a> {
    fn of(image: &'a Image, emptied: &BTreeSet<NodeId>) -> Self {
        let takers = || takers(image).filter(|node| !emptied.contains(&node.id)).map(|node| (node.id, 0));
        let (mut loads, mut leads): (BTreeMap<_, _>, BTreeMap<_, _>) = (takers().collect(), takers().collect());
        let (mut targets, mut topic_loads) = (BTreeMap::new(), BTreeMap::new());
        for topic in image.topics().iter() {
            let topic_load = topic_loads.entry(topic.id).or_insert_with(|| takers().collect());
            for (index, partition) in topic.partitions() {
                let replicas = partition.reassigned().replicas;
                replicas.iter().for_each(|node| add(&mut loads, *node, 1));
                replicas.iter().for_each(|node| add(topic_load, *node, 1));
                add(&mut leads, replicas[0], 1);
                targets.extend(movable(image, topic.id, partition, emptied).map(|target| ((topic.id, index), target)));
            }
        }
        let size = |node: &NodeId| Some((*node, image.nodes().get(*node)?.disk_bytes.filter(|bytes| *bytes > 0)?));
        let sizes = loads.keys().map(size).collect::<Option<_>>().unwrap_or_default();
        Self { image, loads, topic_loads, sizes, leads, targets }
    }

    /// How full a broker would be with so many more replicas: a number to compare with those of others.
    fn fullness(&self, node: NodeId, more: usize) -> u128 {
        let replicas = (self.loads[&node] + more) as u128;
        (replicas << 96) / u128::from(self.sizes.get(&node).copied().unwrap_or(1))
    }

    /// Gives each replica of a broker to another one, as far as there is any.
    fn empty(&mut self, node: NodeId) {
        let image = self.image;
        for (topic, index, _) in image.topics().hosted_by(node) {
            let key = (topic.id, index);
            let is_there = self.targets.get(&key).is_some_and(|target| target.contains(&node));
            if is_there && let Some(taker) = self.taker(key, |_| true) {
                self.give(key, node, taker);
            }
        }
    }

    /// Moves replicas within each topic as long as that brings the topic closer to an even spread.
    fn spread_topics(&mut self) {
        for (key, mut givers) in self.targets.clone() {
            givers.retain(|giver| self.loads.contains_key(giver));
            givers.sort_by_key(|giver| Reverse((self.topic_loads[&key.0][giver], self.fullness(*giver, 0))));
            for giver in givers {
                let is_better = |taker| self.imbalance_change(key.0, giver, taker) < 0;
                if let Some(taker) = self.taker(key, |taker| is_better(taker) && self.keeps_racks(key, giver, taker)) {
                    self.give(key, giver, taker);
                }
            }
        }
    }

    /// Returns how a move changes the number of replicas by which brokers miss their rounded share of a topic.
    fn imbalance_change(&self, topic: TopicId, giver: NodeId, taker: NodeId) -> i128 {
        let loads = &self.topic_loads[&topic];
        let size = |node: &NodeId| i128::from(self.sizes.get(node).copied().unwrap_or(1));
        let (replicas, total_size) = (loads.values().sum::<usize>() as i128, loads.keys().map(size).sum::<i128>());
        let change = |node: NodeId, added: i128| {
            let share = replicas * size(&node);
            let (least, most) = (share / total_size, (share + total_size - 1) / total_size);
            let distance = |count: i128| (count - count.clamp(least, most)).abs();
            distance(loads[&node] as i128 + added) - distance(loads[&node] as i128)
        };
        change(giver, -1) + change(taker, 1)
    }

    /// Returns whether a move leaves the partition on at least as many racks.
    fn keeps_racks(&self, key: Key, giver: NodeId, taker: NodeId) -> bool {
        let target = &self.targets[&key];
        self.racks(target, Some((giver, taker))) >= self.racks(target, None)
    }

    /// Moves one replica after another, each from the broker that has the most by then. One that gave away more at a
    /// time would have to be given some back, and plans would undo each other.
    fn level(&mut self) {
        let topics = self.image.topics();
        let mut unseen: BTreeMap<_, _> = self.loads.keys().map(|node| (*node, topics.hosted_by(*node))).collect();
        while let Some((&giver, hosted)) = unseen.iter_mut().max_by_key(|(node, _)| self.fullness(**node, 0)) {
            let mut keys = hosted.map(|(topic, index, _)| (topic.id, index));
            match keys.find_map(|key| Some((key, self.emptier_taker(key, giver)?))) {
                Some((key, taker)) => self.give(key, giver, taker),
                None => drop(unseen.remove(&giver)),
            }
        }
    }

    /// Who should have a replica instead of this broker: one that stays emptier, and costs the partition no rack.
    fn emptier_taker(&self, key: Key, giver: NodeId) -> Option<NodeId> {
        self.targets.get(&key).filter(|target| target.contains(&giver))?;
        self.taker(key, |taker| {
            self.fullness(taker, 1) < self.fullness(giver, 0)
                && self.imbalance_change(key.0, giver, taker) <= 0
                && self.keeps_racks(key, giver, taker)
        })
    }

    /// Exchanges large replicas on the fullest brokers for small ones elsewhere. The replica counts do not change.
    fn balance_bytes(&mut self, sizes: &BTreeMap<Key, u64>) {
        let mut by_size: Vec<(u64, Key)> = sizes.iter().map(|(key, bytes)| (*bytes, *key)).collect();
        by_size.retain(|(_, key)| self.targets.contains_key(key));
        by_size.sort_unstable();
        let mut excess = self.excess_bytes(&by_size);
        for _ in 0..REBALANCE_EXCHANGES_MAX {
            let mut nodes: Vec<NodeId> = excess.keys().copied().collect();
            nodes.sort_by_key(|node| excess[node].0);
            let Some(giver) = nodes.iter().copied().rfind(|node| excess[node].0 > excess[node].1) else { return };
            let exchange = nodes.iter().take_while(|taker| excess[taker].0 < 0).find_map(|taker| {
                let gap = u64::try_from(excess[&giver].0 - excess[taker].0).unwrap_or(u64::MAX);
                Some((*taker, self.best_exchange(&by_size, giver, *taker, gap)?))
            });
            let Some((taker, (difference, large, small))) = exchange else {
                excess.remove(&giver);
                continue;
            };
            self.give(large, giver, taker);
            self.give(small, taker, giver);
            excess.entry(giver).and_modify(|(bytes, _)| *bytes -= i128::from(difference));
            excess.entry(taker).and_modify(|(bytes, _)| *bytes += i128::from(difference));
        }
    }

    /// Returns how many bytes each broker holds above its share, and how many are tolerated.
    fn excess_bytes(&self, by_size: &[(u64, Key)]) -> BTreeMap<NodeId, (i128, i128)> {
        let mut held: BTreeMap<NodeId, i128> = self.loads.keys().map(|node| (*node, 0)).collect();
        for (bytes, key) in by_size {
            for node in &self.targets[key] {
                held.entry(*node).and_modify(|held| *held += i128::from(*bytes));
            }
        }
        let disk = |node: &NodeId| self.sizes.get(node).copied().unwrap_or(1) as f64;
        let fill = held.values().sum::<i128>() as f64 / held.keys().map(disk).sum::<f64>();
        let excess = |(node, held): (&NodeId, &i128)| {
            let share = (fill * disk(node)) as i128;
            (*node, (held - share, share / 10))
        };
        held.iter().map(excess).collect()
    }

    /// Finds the replicas whose exchange best closes the `gap` between two brokers. Returns the difference of their
    /// sizes, the large one and the small one.
    fn best_exchange(&self, by_size: &[(u64, Key)], giver: NodeId, taker: NodeId, gap: u64) -> Option<(u64, Key, Key)> {
        let movable = |from: NodeId, to: NodeId| {
            let has = move |key: &Key| self.targets[key].contains(&from);
            let may_move = move |key: Key| self.taker(key, |it| it == to && self.keeps_racks(key, from, to)).is_some();
            by_size.iter().filter(move |(_, key)| has(key) && may_move(*key))
        };
        // Two replicas of different topics are exchanged only if neither topic becomes less even.
        let (mut smallest_of_topic, mut smallest_of_any) = (BTreeMap::new(), None);
        for small in movable(taker, giver) {
            smallest_of_topic.entry(small.1.0).or_insert(small);
            if smallest_of_any.is_none() && self.imbalance_change(small.1.0, taker, giver) <= 0 {
                smallest_of_any = Some(small);
            }
        }
        let candidates = movable(giver, taker).flat_map(|(bytes, large)| {
            let of_any = smallest_of_any.filter(|_| self.imbalance_change(large.0, giver, taker) <= 0);
            let smalls = smallest_of_topic.get(&large.0).copied().into_iter().chain(of_any);
            smalls.map(|(small_bytes, small)| (bytes.saturating_sub(*small_bytes), *large, *small))
        });
        let gain = |(difference, ..): &(u64, Key, Key)| gap.saturating_sub(*difference).min(*difference);
        candidates.max_by_key(gain).filter(|best| gain(best) >= REBALANCE_GAIN_BYTES_MIN)
    }

    /// Puts another replica first where the present first is preferred too often: of all partitions, or of those that
    /// move anyway.
    fn lead(&mut self, all: bool) {
        let image = self.image;
        for (_, target) in self.targets.iter_mut().filter(|(key, target)| all || copies(image, **key, target)) {
            let (leads, often) = (&self.leads, self.leads.get(&target[0]).copied().unwrap_or(0));
            let least = (1..target.len()).filter_map(|place| Some((*leads.get(&target[place])?, place))).min();
            let Some((_, place)) = least.filter(|(count, _)| count + 1 < often) else { continue };
            add(&mut self.leads, target[0], -1);
            add(&mut self.leads, target[place], 1);
            target.swap(0, place);
        }
    }

    /// The broker that should get another replica of this partition: on a new rack, if there is one, and with the
    /// fewest replicas.
    fn taker(&self, key: Key, may: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let (target, partition) = (self.targets.get(&key)?, self.image.topics().get(key.0)?.partition(key.1)?);
        let may = |node| may(node) && partition.only(node).and(partition.state.offline).is_empty();
        let candidates = self.loads.keys().copied().filter(|node| !target.contains(node) && may(*node));
        let is_near = |node: NodeId| target.iter().any(|other| self.rack(*other) == self.rack(node));
        candidates.min_by_key(|node| (is_near(*node), self.fullness(*node, 1), *node))
    }

    fn give(&mut self, key: Key, from: NodeId, to: NodeId) {
        let target = self.targets.get_mut(&key).expect("the caller has looked it up");
        let place = target.iter().position(|node| *node == from).expect("the caller has found it there");
        target[place] = to;
        add(&mut self.loads, from, -1);
        add(&mut self.loads, to, 1);
        let topic_load = self.topic_loads.entry(key.0).or_default();
        add(topic_load, from, -1);
        add(topic_load, to, 1);
        if place == 0 {
            add(&mut self.leads, from, -1);
            add(&mut self.leads, to, 1);
        }
    }

    fn rack(&self, node: NodeId) -> Option<&'a str> {
        self.image.nodes().get(node)?.registration.rack.as_deref()
    }

    /// On how many racks a partition is, or would be if one replica moved.
    fn racks(&self, target: &[NodeId], moved: Option<(NodeId, NodeId)>) -> usize {
        let now = |node: NodeId| moved.filter(|(from, _)| *from == node).map_or(node, |(_, to)| to);
        target.iter().map(|node| self.rack(now(*node))).collect::<BTreeSet<_>>().len()
    }

    fn into_reassignments(self) -> Vec<Reassignment> {
        let reassignment = |((id, partition), target): (Key, Vec<NodeId>)| {
            let topic = self.image.topics().get(id)?;
            let is_other = topic.partition(partition)?.reassigned().replicas[..] != target[..];
            // The replica of a node that was removed stays assigned to it, and no reassignment may name that node.
            let is_possible = target.iter().all(|node| self.image.nodes().get(*node).is_some());
            (is_other && is_possible).then(|| Reassignment {
                topic: topic.name.to_string(),
                partition,
                replicas: Some(target),
            })
        };
        // Who should lead the others depends on where these will be.
        let (copied, others): (Vec<_>, Vec<_>) =
            self.targets.into_iter().partition(|(key, target)| copies(self.image, *key, target));
        copied.into_iter().chain(others).filter_map(reassignment).collect()
    }
}

/// Whether a partition would get a new replica.
fn copies(image: &Image, (topic, index): Key, target: &[NodeId]) -> bool {
    let partition = image.topics().get(topic).and_then(|topic| topic.partition(index));
    partition.is_some_and(|partition| target.iter().any(|node| partition.place(*node).is_none()))
}

/// Counts for a node, if it is one of those that are counted.
fn add(counts: &mut BTreeMap<NodeId, usize>, node: NodeId, change: isize) {
    if let Some(count) = counts.get_mut(&node) {
        *count = count.saturating_add_signed(change);
    }
}
