//! Plans partition reassignments that balance replicas across brokers, or move all replicas off some brokers.
//!
//! Plans are computed from the current metadata and never stored. The caller starts a few moves, waits for them to
//! finish and plans again. A rebalance can therefore be paused at any time, and adapts when brokers fail or join.
//!
//! ```text
//!   evacuate          move each replica to the broker with the fewest of its topic, preferring a new rack
//!   spread_topics     give every broker its share of each topic, rounded up or down
//!   balance_replicas  move from the broker with the most to the one with the fewest, keeping topics as even
//!   balance_bytes     swap large replicas for small ones, until no broker is 10 % above its share of the bytes
//!   balance_leaders   even out each topic's preferred leaders, then the totals, without moving any data
//! ```
//!
//! Once all brokers have reported their disk size, replica counts are weighted by it: a broker with twice the capacity
//! gets twice the replicas.
//!
//! Any prefix of the moves that copy data brings the cluster closer to the goal. Swaps are the exception: half a swap
//! makes the replica counts uneven, so the caller must complete both moves. The moves that only reorder replicas come
//! last. They depend on each other, so the caller must submit them together, or the next plan may undo some of them.

use super::Reassignment;
use super::leader_balance::{self, LeaderChoice};
use super::reassignments::can_cancel;
use crate::base::ids::{NodeId, PartitionIndex, TopicId};
use crate::metadata::Image;
use crate::metadata::nodes::Node;
use crate::metadata::partitions::{Partition, PartitionState};
use crate::metadata::topics::Topic;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of replica swaps in a rebalance plan. Each swap requires a scan of all partition sizes.
const MAX_REBALANCE_EXCHANGES: usize = 200;

/// A rebalance swaps two replicas only if that evens out their brokers' disk usage by at least this many bytes.
const MIN_REBALANCE_GAIN_BYTES: u64 = 64 << 20;

/// Plans reassignments that empty the `evacuated` brokers, or that rebalance the cluster if none are given. A
/// reassignment in progress is left alone unless it is waiting for an unavailable broker.
pub(crate) fn plan(image: &Image, evacuated: &BTreeSet<NodeId>) -> Vec<Reassignment> {
    plan_with_sizes(image, evacuated, &BTreeMap::new())
}

/// Plans reassignments that empty the `evacuated` brokers or rebalance the cluster, using `sizes` to balance bytes.
pub(crate) fn plan_with_sizes(
    image: &Image,
    evacuated: &BTreeSet<NodeId>,
    sizes: &BTreeMap<PartitionKey, u64>,
) -> Vec<Reassignment> {
    let mut planner = Planner::new(image, evacuated);
    evacuated.iter().for_each(|node| planner.evacuate(*node));
    if evacuated.is_empty() {
        planner.balance_counts();
        planner.balance_bytes(sizes);
    }
    planner.balance_leaders();
    planner.into_reassignments()
}

/// Plans reassignments that raise a topic's replication factor to `replicas`, capped at the eligible broker count.
pub(crate) fn plan_replication(image: &Image, topic: TopicId, replicas: usize) -> Vec<Reassignment> {
    let replicas = replicas.min(eligible_brokers(image).count());
    let mut partitions = image.topics().get(topic).into_iter().flat_map(Topic::partitions);
    if partitions.all(|(_, partition)| partition.original_replicas().count() >= replicas) {
        return Vec::new(); // usually no replica is missing, so skip scanning the whole cluster
    }
    let mut planner = Planner::for_topic(image, topic);
    for key in planner.keys() {
        planner.add_replicas(key, replicas);
    }
    planner.into_reassignments()
}

/// Plans reassignments that give each partition of a topic exactly `replicas` replicas. A reassignment in progress is
/// left alone, so the caller must plan again when it has finished.
///
/// # Errors
///
/// Returns the first partition for which there are too few brokers, or which cannot be reassigned at present.
pub(crate) fn plan_replication_factor(
    image: &Image,
    topic: &Topic,
    replicas: usize,
) -> Result<Vec<Reassignment>, PartitionIndex> {
    let mut planner = Planner::for_topic(image, topic.id);
    for (index, partition) in topic.partitions() {
        let key = (topic.id, index);
        if !planner.targets.contains_key(&key) {
            if partition.state.awaits_recovery && partition.replicas.len() != replicas {
                return Err(index);
            }
            continue;
        }
        planner.add_replicas(key, replicas);
        planner.remove_replicas(key, partition, replicas);

        // The controller rejects a new replica list that still has a removed node.
        let target = &planner.targets[&key];
        let has_removed_node = target.iter().any(|node| image.nodes().get(*node).is_none());
        if target.len() != replicas || (has_removed_node && partition.replicas.len() != replicas) {
            return Err(index);
        }
    }
    Ok(planner.into_reassignments())
}

/// Returns the brokers that may receive new replicas.
fn eligible_brokers(image: &Image) -> impl Iterator<Item = &Node> {
    image.nodes().iter().filter(|node| node.is_broker() && node.accepts_load() && !node.is_cordoned)
}

/// Returns the replica list that a rebalance starts from, or `None` if the partition must not be moved. A reassignment
/// in progress is replaced only if an unavailable replica could keep it from ever finishing.
fn initial_replicas(
    image: &Image,
    topic: TopicId,
    partition: &Partition,
    evacuated: &BTreeSet<NodeId>,
) -> Option<Vec<NodeId>> {
    if partition.state.awaits_recovery {
        return None;
    }
    let PartitionState { adding, offline, .. } = partition.state;
    let is_unavailable = |node| !image.nodes().is_active(node) || partition.only(node).is_subset_of(offline);
    if partition.members(adding).any(is_unavailable) {
        return can_cancel(partition, image.configs().min_insync_replicas(topic))
            .then(|| partition.original_replicas().collect());
    }
    // An unavailable existing replica restarts a reassignment only if its broker is being evacuated. Otherwise, the new
    // plan would repeat the same move.
    let target = partition.after_reassignment().replicas;
    let is_abandoned = |node: &NodeId| evacuated.contains(node) && is_unavailable(*node);
    (!partition.is_reassigning() || target.iter().any(is_abandoned)).then(|| target.to_vec())
}

type PartitionKey = (TopicId, PartitionIndex);

/// The simulated replica assignment from which a plan is built.
struct Planner<'a> {
    image: &'a Image,
    evacuated: BTreeSet<NodeId>,
    /// The replica count of each broker that may receive replicas.
    loads: BTreeMap<NodeId, usize>,
    /// The replica count of each broker that may receive replicas, per topic.
    topic_loads: BTreeMap<TopicId, BTreeMap<NodeId, usize>>,
    /// The disk size of each broker that may receive replicas. Empty unless all of them have reported their size.
    sizes: BTreeMap<NodeId, u64>,
    /// The sum of `sizes`, or the number of those brokers if the sizes are unknown.
    total_size: i128,
    /// The planned replica list of each partition that may be moved.
    targets: BTreeMap<PartitionKey, Vec<NodeId>>,
    /// The order in which the partitions had their first replica moved.
    move_order: BTreeMap<PartitionKey, usize>,
}

impl<'a> Planner<'a> {
    fn new(image: &'a Image, evacuated: &BTreeSet<NodeId>) -> Self {
        let brokers = || eligible_brokers(image).filter(|node| !evacuated.contains(&node.id)).map(|node| (node.id, 0));
        let mut loads: BTreeMap<_, _> = brokers().collect();
        let mut targets = BTreeMap::new();
        let mut topic_loads = BTreeMap::new();
        for topic in image.topics().iter() {
            let topic_load = topic_loads.entry(topic.id).or_insert_with(|| brokers().collect());
            for (index, partition) in topic.partitions() {
                let replicas = partition.after_reassignment().replicas;
                replicas.iter().for_each(|node| adjust(&mut loads, *node, 1));
                replicas.iter().for_each(|node| adjust(topic_load, *node, 1));
                targets.extend(
                    initial_replicas(image, topic.id, partition, evacuated).map(|target| ((topic.id, index), target)),
                );
            }
        }
        let size = |node: &NodeId| Some((*node, image.nodes().get(*node)?.disk_bytes.filter(|bytes| *bytes > 0)?));
        let sizes: BTreeMap<NodeId, u64> = loads.keys().map(size).collect::<Option<_>>().unwrap_or_default();
        let total_size: i128 = loads.keys().map(|node| i128::from(sizes.get(node).copied().unwrap_or(1))).sum();
        Self {
            image,
            evacuated: evacuated.clone(),
            loads,
            topic_loads,
            sizes,
            total_size,
            targets,
            move_order: BTreeMap::new(),
        }
    }

    /// Creates a planner that changes only one topic.
    fn for_topic(image: &'a Image, topic: TopicId) -> Self {
        let mut planner = Self::new(image, &BTreeSet::new());
        planner.targets.retain(|key, _| key.0 == topic);
        planner
    }

    fn keys(&self) -> Vec<PartitionKey> {
        self.targets.keys().copied().collect()
    }

    /// Returns the load that a broker would have with `extra` more replicas. Load is replica count divided by disk
    /// size.
    fn load(&self, node: NodeId, extra: usize) -> u128 {
        self.weigh(node, self.loads[&node] + extra)
    }

    fn weigh(&self, node: NodeId, replicas: usize) -> u128 {
        ((replicas as u128) << 96) / u128::from(self.sizes.get(&node).copied().unwrap_or(1))
    }

    /// Moves each replica on `node` to another broker, if a suitable one exists.
    fn evacuate(&mut self, node: NodeId) {
        let image = self.image;
        for (topic, index, _) in image.topics().hosted_by(node) {
            let key = (topic.id, index);
            let is_movable = self.targets.get(&key).is_some_and(|target| target.contains(&node));
            if is_movable && let Some(dest) = self.pick_new_replica(key) {
                self.move_replica(key, node, dest);
            }
        }
    }

    /// Adds replicas to a partition until it has `replicas` of them, or no broker is left.
    fn add_replicas(&mut self, key: PartitionKey, replicas: usize) {
        while self.targets[&key].len() < replicas
            && let Some(node) = self.pick_new_replica(key)
        {
            self.targets.entry(key).or_default().push(node);
            self.count_replica(key.0, node, 1);
        }
    }

    /// Removes replicas from a partition until it has `replicas` of them.
    fn remove_replicas(&mut self, key: PartitionKey, partition: &Partition, replicas: usize) {
        while self.targets[&key].len() > replicas
            && let Some(node) = self.pick_surplus_replica(key, partition)
        {
            self.targets.entry(key).or_default().retain(|other| *other != node);
            self.count_replica(key.0, node, -1);
        }
    }

    /// Picks the replica that a partition needs least.
    fn pick_surplus_replica(&self, key: PartitionKey, partition: &Partition) -> Option<NodeId> {
        let target = &self.targets[&key];
        target.iter().copied().max_by_key(|node| {
            // The reassignment completes only when all remaining replicas are in sync, so the others go first.
            let is_behind = !partition.is_in(*node, partition.state.isr);
            let is_impaired = partition.is_in(*node, partition.state.impaired);
            let is_unwanted = !self.loads.contains_key(node);
            let shares_rack = target.iter().any(|other| other != node && self.rack(*other) == self.rack(*node));

            // Keeping the preferred leader keeps the topic's leaders as even as they were.
            let is_follower = *node != target[0];
            let load = (!is_unwanted).then(|| (self.weigh(*node, self.topic_loads[&key.0][node]), self.load(*node, 0)));
            (is_behind, is_impaired, is_unwanted, shares_rack, is_follower, load)
        })
    }

    /// Evens out the replica counts of each topic and of each broker. A move can make room for one that was rejected
    /// before, so this repeats until nothing changes. Otherwise, the next plan would not be empty.
    fn balance_counts(&mut self) {
        loop {
            let has_spread = self.spread_topics();
            let has_balanced = self.balance_replicas();
            if !has_spread && !has_balanced {
                return;
            }
        }
    }

    /// Moves each replica to another broker if that spreads its topic more evenly. Returns whether any has moved.
    fn spread_topics(&mut self) -> bool {
        let mut has_moved = false;
        let mut even_topic = None;
        for (key, mut sources) in self.targets.clone() {
            // Trying every broker for every replica is slow, and no move can improve a topic that is already even.
            if even_topic == Some(key.0) || self.is_even(key.0) {
                even_topic = Some(key.0);
                continue;
            }
            sources.retain(|source| self.loads.contains_key(source));
            sources.sort_by_key(|source| Reverse((self.topic_loads[&key.0][source], self.load(*source, 0))));
            for source in sources {
                let is_better = |dest| self.imbalance_change(key.0, source, dest) < 0;
                if let Some(dest) = self.pick_dest(key, |dest| is_better(dest) && self.keeps_racks(key, source, dest)) {
                    self.move_replica(key, source, dest);
                    has_moved = true;
                }
            }
        }
        has_moved
    }

    /// Returns how moving one replica from `source` to `dest` changes the topic's imbalance. Negative means more even.
    fn imbalance_change(&self, topic: TopicId, source: NodeId, dest: NodeId) -> i128 {
        let loads = &self.topic_loads[&topic];
        let replicas: usize = loads.values().sum();
        let change = |node: NodeId, added: i128| {
            let count = loads[&node] as i128;
            self.distance_from_share(node, count + added, replicas) - self.distance_from_share(node, count, replicas)
        };
        change(source, -1) + change(dest, 1)
    }

    /// Returns whether every broker has its share of a topic's replicas.
    fn is_even(&self, topic: TopicId) -> bool {
        let loads = &self.topic_loads[&topic];
        let replicas: usize = loads.values().sum();
        loads.iter().all(|(node, count)| self.distance_from_share(*node, *count as i128, replicas) == 0)
    }

    /// Returns how far `count` is from a broker's share of `replicas`, which may be rounded up or down.
    fn distance_from_share(&self, node: NodeId, count: i128, replicas: usize) -> i128 {
        let share = replicas as i128 * i128::from(self.sizes.get(&node).copied().unwrap_or(1));
        let least = share / self.total_size;
        let most = (share + self.total_size - 1) / self.total_size;
        (count - count.clamp(least, most)).abs()
    }

    /// Returns whether a partition would span at least as many racks after a replica move as before.
    fn keeps_racks(&self, key: PartitionKey, source: NodeId, dest: NodeId) -> bool {
        let target = &self.targets[&key];
        self.count_racks(target, Some((source, dest))) >= self.count_racks(target, None)
    }

    /// Evens out the replica counts by repeatedly moving one replica off the most loaded broker. Moving several
    /// replicas at once could overshoot the balance, and the next plan would have to undo those moves.
    /// Returns whether any replica has moved.
    fn balance_replicas(&mut self) -> bool {
        let mut hosted: BTreeMap<NodeId, Vec<PartitionKey>> = BTreeMap::new();
        for (key, target) in &self.targets {
            for node in target.iter().filter(|node| self.loads.contains_key(*node)) {
                hosted.entry(*node).or_default().push(*key);
            }
        }
        let mut pending: BTreeMap<_, _> = hosted.into_iter().map(|(node, keys)| (node, keys.into_iter())).collect();

        let mut has_moved = false;
        while let Some((&source, keys)) = pending.iter_mut().max_by_key(|(node, _)| self.load(**node, 0)) {
            // A broker that has no more than its share is dismissed without a scan of its replicas.
            if self.loads.keys().all(|dest| self.load(*dest, 1) >= self.load(source, 0)) {
                pending.remove(&source);
                continue;
            }
            match keys.find_map(|key| Some((key, self.pick_less_loaded(key, source)?))) {
                Some((key, dest)) => {
                    self.move_replica(key, source, dest);
                    has_moved = true;
                }
                None => drop(pending.remove(&source)),
            }
        }
        has_moved
    }

    /// Picks a less loaded broker for a replica. The move must not unbalance the topic or reduce rack diversity.
    fn pick_less_loaded(&self, key: PartitionKey, source: NodeId) -> Option<NodeId> {
        self.targets.get(&key).filter(|target| target.contains(&source))?;
        self.pick_dest(key, |dest| {
            self.load(dest, 1) < self.load(source, 0)
                && self.imbalance_change(key.0, source, dest) <= 0
                && self.keeps_racks(key, source, dest)
        })
    }

    /// Swaps large replicas on the fullest brokers for small ones elsewhere. The replica counts do not change.
    fn balance_bytes(&mut self, sizes: &BTreeMap<PartitionKey, u64>) {
        let mut by_size: Vec<(u64, PartitionKey)> = sizes.iter().map(|(key, bytes)| (*bytes, *key)).collect();
        by_size.retain(|(_, key)| self.targets.contains_key(key));
        by_size.sort_unstable();
        let mut excess = self.excess_bytes(&by_size);
        for _ in 0..MAX_REBALANCE_EXCHANGES {
            let mut nodes: Vec<NodeId> = excess.keys().copied().collect();
            nodes.sort_by_key(|node| excess[node].0);
            let Some(source) = nodes.iter().copied().rfind(|node| excess[node].0 > excess[node].1) else { return };
            let swap = nodes.iter().take_while(|dest| excess[dest].0 < 0).find_map(|dest| {
                let gap = u64::try_from(excess[&source].0 - excess[dest].0).unwrap_or(u64::MAX);
                Some((*dest, self.best_swap(&by_size, source, *dest, gap)?))
            });
            let Some((dest, (difference, large, small))) = swap else {
                excess.remove(&source);
                continue;
            };
            self.move_replica(large, source, dest);
            self.move_replica(small, dest, source);
            excess.entry(source).and_modify(|(bytes, _)| *bytes -= i128::from(difference));
            excess.entry(dest).and_modify(|(bytes, _)| *bytes += i128::from(difference));
        }
    }

    /// Returns two numbers per broker: the bytes it stores above its fair share, and the tolerance (10% of that share).
    fn excess_bytes(&self, by_size: &[(u64, PartitionKey)]) -> BTreeMap<NodeId, (i128, i128)> {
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

    /// Finds the swap of a large replica on `source` for a small one on `dest` that best evens out their disk usage.
    /// Returns the size difference in bytes, the large replica's partition and the small replica's partition.
    fn best_swap(
        &self,
        by_size: &[(u64, PartitionKey)],
        source: NodeId,
        dest: NodeId,
        gap: u64,
    ) -> Option<(u64, PartitionKey, PartitionKey)> {
        let movable = |from: NodeId, to: NodeId| {
            let has = move |key: &PartitionKey| self.targets[key].contains(&from);
            let may_move = move |key: PartitionKey| {
                self.pick_dest(key, |it| it == to && self.keeps_racks(key, from, to)).is_some()
            };
            by_size.iter().filter(move |(_, key)| has(key) && may_move(*key))
        };
        // Replicas of different topics are swapped only if neither topic becomes less even.
        let mut smallest_of_topic = BTreeMap::new();
        let mut smallest_of_any = None;
        for small in movable(dest, source) {
            smallest_of_topic.entry(small.1.0).or_insert(small);
            if smallest_of_any.is_none() && self.imbalance_change(small.1.0, dest, source) <= 0 {
                smallest_of_any = Some(small);
            }
        }
        let candidates = movable(source, dest).flat_map(|(bytes, large)| {
            let of_any = smallest_of_any.filter(|_| self.imbalance_change(large.0, source, dest) <= 0);
            let smalls = smallest_of_topic.get(&large.0).copied().into_iter().chain(of_any);
            smalls.map(|(small_bytes, small)| (bytes.saturating_sub(*small_bytes), *large, *small))
        });
        let gain =
            |(difference, ..): &(u64, PartitionKey, PartitionKey)| gap.saturating_sub(*difference).min(*difference);
        candidates.max_by_key(gain).filter(|best| gain(best) >= MIN_REBALANCE_GAIN_BYTES)
    }

    /// Reorders replica lists so that preferred leaders are spread evenly across brokers.
    fn balance_leaders(&mut self) {
        let mut keys = Vec::new();
        let mut choices = Vec::new();
        for topic in self.image.topics().iter() {
            for (index, partition) in topic.partitions() {
                let key = (topic.id, index);
                if let Some(choice) = self.leader_choice(key, partition) {
                    keys.push(key);
                    choices.push(choice);
                }
            }
        }
        leader_balance::balance(&mut choices);
        for (key, choice) in keys.iter().zip(choices) {
            let Some(target) = self.targets.get_mut(key) else { continue };
            let slot = target.iter().position(|node| *node == choice.leader);
            target.swap(0, slot.expect("the chosen leader should be a replica"));
        }
    }

    /// Lists the brokers that could be a partition's preferred leader. Returns `None` if the present one is down or
    /// draining. It keeps its place, so that it gets its leaderships back when it returns.
    fn leader_choice(&self, key: PartitionKey, partition: &Partition) -> Option<LeaderChoice> {
        // A replica list that includes a removed node cannot be submitted, so it cannot be reordered either.
        let is_valid = |target: &&Vec<NodeId>| target.iter().all(|node| self.image.nodes().get(*node).is_some());
        let (mut candidates, is_changing) = match self.targets.get(&key).filter(is_valid) {
            Some(target) => (target.clone(), target[..] != partition.replicas[..]),
            // A partition that must be left alone still counts. Its first replica is that of its target.
            None => (vec![partition.preferred_leader()], false),
        };
        let leader = candidates[0];
        candidates.retain(|node| self.loads.contains_key(node));
        self.loads.contains_key(&leader).then_some(LeaderChoice { topic: key.0, leader, candidates, is_changing })
    }

    /// Picks the least loaded broker for a new replica, preferring racks that the partition does not use yet.
    fn pick_dest(&self, key: PartitionKey, allows: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let target = self.targets.get(&key)?;
        let candidates = self.free_brokers(key)?.filter(|node| allows(*node));
        let shares_rack = |node: NodeId| target.iter().any(|other| self.rack(*other) == self.rack(node));
        candidates.min_by_key(|node| (shares_rack(*node), self.load(*node, 1), *node))
    }

    /// Picks the broker for a replica that must go somewhere: in a new rack if possible, and then the one with the
    /// fewest replicas of the topic.
    fn pick_new_replica(&self, key: PartitionKey) -> Option<NodeId> {
        // A replica that is being evacuated does not occupy its rack. That rack is often the only free one.
        let target = self.targets.get(&key)?;
        let staying = || target.iter().filter(|node| !self.evacuated.contains(*node));
        let shares_rack = |node: NodeId| staying().any(|other| self.rack(*other) == self.rack(node));
        let topic_load = |node: NodeId| self.weigh(node, self.topic_loads[&key.0][&node] + 1);
        self.free_brokers(key)?.min_by_key(|node| (shares_rack(*node), topic_load(*node), self.load(*node, 1), *node))
    }

    /// Returns the brokers that could take another replica of a partition.
    fn free_brokers(&self, key: PartitionKey) -> Option<impl Iterator<Item = NodeId>> {
        let target = self.targets.get(&key)?;
        let partition = self.image.topics().get(key.0)?.partition(key.1)?;
        let is_free = move |node: &NodeId| !target.contains(node) && !partition.is_in(*node, partition.state.offline);
        Some(self.loads.keys().copied().filter(is_free))
    }

    fn move_replica(&mut self, key: PartitionKey, from: NodeId, to: NodeId) {
        let target = self.targets.get_mut(&key).expect("the partition to move should have target replicas");
        let slot = target.iter().position(|node| *node == from);
        let slot = slot.expect("the source broker should hold a replica of the partition to move");
        target[slot] = to;
        self.count_replica(key.0, from, -1);
        self.count_replica(key.0, to, 1);
        let position = self.move_order.len();
        self.move_order.entry(key).or_insert(position);
    }

    fn count_replica(&mut self, topic: TopicId, node: NodeId, change: isize) {
        adjust(&mut self.loads, node, change);
        adjust(self.topic_loads.entry(topic).or_default(), node, change);
    }

    fn rack(&self, node: NodeId) -> Option<&'a str> {
        self.image.nodes().get(node)?.registration.rack.as_deref()
    }

    /// Counts the racks that a partition spans, optionally after moving one replica.
    fn count_racks(&self, target: &[NodeId], moved: Option<(NodeId, NodeId)>) -> usize {
        let after = |node: NodeId| moved.filter(|(from, _)| *from == node).map_or(node, |(_, to)| to);
        target.iter().map(|node| self.rack(after(*node))).collect::<BTreeSet<_>>().len()
    }

    fn into_reassignments(self) -> Vec<Reassignment> {
        let reassignment = |((id, partition), target): (PartitionKey, Vec<NodeId>)| {
            let topic = self.image.topics().get(id)?;
            let is_changed = topic.partition(partition)?.after_reassignment().replicas[..] != target[..];
            // Skip replica lists that still include a removed node, because the controller would reject them.
            let is_valid = target.iter().all(|node| self.image.nodes().get(*node).is_some());
            let replicas = Some(target);
            (is_changed && is_valid).then(|| Reassignment { topic: topic.name.to_string(), partition, replicas })
        };
        // List the moves that copy data first, because the best preferred leaders elsewhere depend on their outcome.
        let (mut copied, others): (Vec<_>, Vec<_>) =
            self.targets.into_iter().partition(|(key, target)| adds_replica(self.image, *key, target));

        // A move may only be an improvement after those that were planned before it. In any other order, a caller that
        // plans again after each small batch could move the same replica back and forth forever.
        copied.sort_by_key(|(key, _)| self.move_order.get(key).copied());
        copied.into_iter().chain(others).filter_map(reassignment).collect()
    }
}

/// Returns whether the planned replica list `target` has a broker that is new to the partition.
fn adds_replica(image: &Image, (topic, index): PartitionKey, target: &[NodeId]) -> bool {
    let partition = image.topics().get(topic).and_then(|topic| topic.partition(index));
    partition.is_some_and(|partition| target.iter().any(|node| partition.position(*node).is_none()))
}

/// Adds `change` to the node's count, if the node is in `counts`.
fn adjust(counts: &mut BTreeMap<NodeId, usize>, node: NodeId, change: isize) {
    if let Some(count) = counts.get_mut(&node) {
        *count = count.saturating_add_signed(change);
    }
}
