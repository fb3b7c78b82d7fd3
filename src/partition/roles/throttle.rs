//! Throttles replication to replicas that are being added or rebuilt. `Leader::may_throttle` recognizes them.
//!
//! `leader.replication.throttled.rate` limits the sender and `follower.replication.throttled.rate` the receiver. A
//! reassignment can also have a rate of its own, which limits both. Such reassignments share their brokers' lowest
//! rate, and do not slow down any other replica. Leaders push data, so they enforce all rates and split a follower's
//! rate evenly among them.
//!
//! Replicas that commits wait for are not throttled: a low rate delays a copy but never shrinks the ISR.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::MutexGuard;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::base::ids::{NodeId, PartitionIndex, TopicId};
use crate::base::sync::Mutex;
use crate::metadata::configs::{FOLLOWER_THROTTLED_RATE, LEADER_THROTTLED_RATE};
use crate::metadata::partitions::Partition;
use crate::metadata::{Delta, Image};

/// The maximum burst size. A burst may contain as many bytes as the rate limit allows in this period.
const BURST: Duration = Duration::from_millis(50);

type PartitionKey = (TopicId, PartitionIndex);

/// The broker-wide rate limiter for data sent to replicas that are being added or rebuilt.
#[derive(Default)]
pub struct ReassignmentThrottle {
    is_enabled: AtomicBool,
    limits: Mutex<Limits>,
    copies: Mutex<Copies>,
}

#[derive(Default)]
struct Limits {
    by_scope: BTreeMap<LimitScope, RateLimit>,
    /// The replicas that reassignments with a rate of their own are adding, in the partitions that this broker leads.
    throttled_moves: BTreeSet<(PartitionKey, NodeId)>,
}

/// The traffic that a rate limit applies to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum LimitScope {
    All,
    Follower(NodeId),
    /// The reassignments that have a rate of their own.
    Moves,
    MovesTo(NodeId),
}

/// The partitions of the whole cluster on which the rates depend. They are remembered because the rates are computed
/// again after every change of the metadata, and a scan of all partitions would then delay failovers.
#[derive(Default)]
struct Copies {
    keys: BTreeSet<PartitionKey>,
    /// Whether `keys` has every partition with a replica outside the ISR, and not only the throttled reassignments.
    /// Only `follower.replication.throttled.rate` needs them.
    has_all: bool,
}

/// The copies that one follower is receiving.
#[derive(Default)]
struct Incoming {
    leaders: BTreeSet<NodeId>,
    /// The leaders and the lowest rate of the reassignments that have a rate of their own.
    move_leaders: BTreeSet<NodeId>,
    move_rate: Option<u64>,
}

struct RateLimit {
    bytes_per_second: u64,
    /// When sending may resume without exceeding the rate limit, given the bytes sent so far.
    used_until: Option<Instant>,
}

impl ReassignmentThrottle {
    /// Updates this broker's send rates from the metadata image.
    pub(crate) fn on_metadata(&self, image: &Image, delta: &Delta, me: NodeId) {
        let configs = image.configs();
        let follower_rate = |node: NodeId| Some((node, configs.throttle_rate(node, FOLLOWER_THROTTLED_RATE)?));
        let follower_rates: Vec<_> = image.nodes().iter().filter_map(|node| follower_rate(node.id)).collect();
        let mut copies = self.copies.lock();
        copies.update(image, delta, !follower_rates.is_empty());

        let mut rates = BTreeMap::new();
        let mut throttled_moves = BTreeSet::new();
        let mut incoming: BTreeMap<NodeId, Incoming> = BTreeMap::new();
        for key in &copies.keys {
            let Some(partition) = find_partition(image, *key) else { continue };
            let Some(leader) = partition.state.leader else { continue };
            for node in partition.members(partition.all().without(partition.state.isr)) {
                let receiver = incoming.entry(node).or_default();
                receiver.leaders.insert(leader);
                let is_added = partition.is_in(node, partition.state.adding);
                let Some(rate) = partition.state.throttle.filter(|_| is_added).map(u64::from) else { continue };
                receiver.move_leaders.insert(leader);
                receiver.move_rate = Some(receiver.move_rate.map_or(rate, |other| other.min(rate)));
                if leader == me {
                    throttled_moves.insert((*key, node));
                    let lowest = rates.entry(LimitScope::Moves).or_insert(rate);
                    *lowest = rate.min(*lowest);
                }
            }
        }

        rates.extend(configs.throttle_rate(me, LEADER_THROTTLED_RATE).map(|rate| (LimitScope::All, rate)));
        for (node, rate) in follower_rates {
            let leaders = incoming.get(&node).map_or(1, |receiver| receiver.leaders.len());
            rates.insert(LimitScope::Follower(node), rate / leaders as u64);
        }
        for (node, receiver) in incoming.iter().filter(|(_, receiver)| receiver.move_leaders.contains(&me)) {
            let share = receiver.move_rate.map(|rate| rate / receiver.move_leaders.len() as u64);
            rates.extend(share.map(|share| (LimitScope::MovesTo(*node), share)));
        }
        self.set_rates(rates, throttled_moves);
    }

    /// Sets the rate limits. Changing a rate resets the usage counted against that limit. Without the reset, bytes sent
    /// while the rate was very low could block sending for a long time.
    fn set_rates(&self, rates: BTreeMap<LimitScope, u64>, throttled_moves: BTreeSet<(PartitionKey, NodeId)>) {
        let mut limits = self.limits();
        limits.throttled_moves = throttled_moves;
        limits.by_scope.retain(|scope, limit| rates.get(scope) == Some(&limit.bytes_per_second));
        for (scope, bytes_per_second) in rates {
            limits.by_scope.entry(scope).or_insert(RateLimit { bytes_per_second, used_until: None });
        }
        self.is_enabled.store(!limits.by_scope.is_empty(), Ordering::Relaxed);
    }

    /// Returns whether any rate would limit a partition's replica on `to` if it were being added or rebuilt.
    pub(crate) fn applies_to(&self, key: PartitionKey, to: NodeId) -> bool {
        if !self.is_enabled.load(Ordering::Relaxed) {
            return false;
        }
        let limits = self.limits();
        limits.scopes(key, to).any(|scope| limits.by_scope.contains_key(&scope))
    }

    /// Returns when the leader may next send a partition's records to follower `to`, or `None` if it may send now.
    pub(crate) fn throttled_until(&self, key: PartitionKey, to: NodeId) -> Option<Instant> {
        let limits = self.limits();
        let used_until = limits.scopes(key, to).filter_map(|scope| limits.by_scope.get(&scope)?.used_until).max();
        used_until.filter(|until| *until > Instant::now())
    }

    /// Charges `bytes` of a partition that were sent to follower `to` against the rate limits.
    pub(crate) fn record_sent(&self, key: PartitionKey, to: NodeId, bytes: usize) {
        let mut limits = self.limits();
        let scopes = limits.scopes(key, to);
        for scope in scopes {
            limits.by_scope.entry(scope).and_modify(|limit| limit.spend(bytes));
        }
    }

    fn limits(&self) -> MutexGuard<'_, Limits> {
        self.limits.lock()
    }
}

impl Limits {
    /// Returns the scopes to which a partition's traffic to follower `to` belongs.
    fn scopes(&self, key: PartitionKey, to: NodeId) -> impl Iterator<Item = LimitScope> + use<> {
        let is_move = self.throttled_moves.contains(&(key, to));
        let of_move = is_move.then_some([LimitScope::Moves, LimitScope::MovesTo(to)]);
        [LimitScope::All, LimitScope::Follower(to)].into_iter().chain(of_move.into_iter().flatten())
    }
}

impl Copies {
    fn update(&mut self, image: &Image, delta: &Delta, needs_all: bool) {
        let is_copying = |partition: &Partition| {
            partition.state.throttle.is_some() || (needs_all && partition.state.isr != partition.all())
        };
        if self.has_all != needs_all {
            self.has_all = needs_all;
            self.keys.clear();
            for topic in image.topics().iter() {
                let copying = topic.partitions().filter(|(_, partition)| is_copying(partition));
                self.keys.extend(copying.map(|(index, _)| (topic.id, index)));
            }
            return;
        }
        if delta.topics.values().any(|changed| changed.deleted) {
            self.keys.retain(|key| find_partition(image, *key).is_some());
        }
        for (id, changed) in &delta.topics {
            let Some(topic) = image.topics().get(*id) else { continue };
            for index in &changed.partitions {
                if topic.partition(*index).is_some_and(is_copying) {
                    self.keys.insert((*id, *index));
                } else {
                    self.keys.remove(&(*id, *index));
                }
            }
        }
    }
}

impl RateLimit {
    fn spend(&mut self, bytes: usize) {
        let now = Instant::now();
        let cost = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second.max(1) as f64);
        let burst_start = now.checked_sub(BURST).unwrap_or(now);
        self.used_until = Some(self.used_until.map_or(now, |until| until.max(burst_start)) + cost);
    }
}

fn find_partition(image: &Image, (topic, index): PartitionKey) -> Option<&Partition> {
    image.topics().get(topic)?.partition(index)
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use super::*;
    use crate::base::ids::{MetadataIndex, Uuid};
    use crate::metadata::MetadataRecord;
    use crate::metadata::partitions::{PartitionState, ReplicaSet};

    const FOLLOWER: NodeId = NodeId(2);
    const TOPIC: TopicId = TopicId(Uuid([7; 16]));
    const KEY: PartitionKey = (TOPIC, PartitionIndex(0));

    /// Returns an image in which each of the given leaders copies a partition to `FOLLOWER`, at a rate unless it is 0.
    fn image_with_moves(moves: &[(i32, u64)]) -> Image {
        let partition = |(leader, rate): &(i32, u64)| {
            let state = PartitionState {
                leader: Some(NodeId(*leader)),
                isr: ReplicaSet::at(0),
                adding: ReplicaSet::at(1),
                throttle: NonZeroU64::new(*rate),
                ..Default::default()
            };
            Partition { replicas: [NodeId(*leader), FOLLOWER].into(), state }
        };
        let partitions = moves.iter().map(partition).collect();
        let mut image = Image::default();
        image.apply(MetadataIndex(1), &MetadataRecord::TopicCreated { topic: TOPIC, name: "orders".into() });
        image.apply(MetadataIndex(1), &MetadataRecord::PartitionsCreated { topic: TOPIC, first: KEY.1, partitions });
        image
    }

    #[test]
    fn a_reassignments_rate_limits_only_throttled_moves_and_ends_with_them() {
        let throttle = ReassignmentThrottle::default();
        let (empty, moving) = (Image::default(), image_with_moves(&[(1, 800), (1, 0), (3, 600)]));
        throttle.on_metadata(&moving, &Delta::between(&empty, &moving), NodeId(1));
        let rates: Vec<_> =
            throttle.limits().by_scope.iter().map(|(it, limit)| (*it, limit.bytes_per_second)).collect();
        assert_eq!(rates, [(LimitScope::Moves, 800), (LimitScope::MovesTo(FOLLOWER), 300)]);
        assert!(throttle.applies_to(KEY, FOLLOWER));
        assert!(!throttle.applies_to((TOPIC, PartitionIndex(1)), FOLLOWER));

        throttle.on_metadata(&empty, &Delta::between(&moving, &empty), NodeId(1));
        assert!(!throttle.applies_to(KEY, FOLLOWER));
        assert!(throttle.copies.lock().keys.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn raising_the_rate_resets_the_throttle() {
        let throttle = ReassignmentThrottle::default();
        throttle.set_rates([(LimitScope::All, 1)].into(), BTreeSet::new());
        throttle.record_sent(KEY, FOLLOWER, 1 << 20);
        assert!(throttle.throttled_until(KEY, FOLLOWER) > Some(Instant::now() + Duration::from_secs(1_000_000)));
        throttle.set_rates([(LimitScope::All, 1)].into(), BTreeSet::new());
        let until = throttle.throttled_until(KEY, FOLLOWER);
        assert!(until.is_some(), "setting the same rate again should not lift the throttle");
        throttle.set_rates([(LimitScope::All, 10_000_000)].into(), BTreeSet::new());
        assert_eq!(throttle.throttled_until(KEY, FOLLOWER), None);
    }

    #[tokio::test(start_paused = true)]
    async fn throughput_matches_the_lower_of_both_rates() {
        const RATE: u64 = 10_000_000;
        for (leader_rate, follower_rate) in [(RATE, 2 * RATE), (2 * RATE, RATE)] {
            let throttle = ReassignmentThrottle::default();
            throttle.record_sent(KEY, FOLLOWER, 1 << 30);
            let state = (throttle.applies_to(KEY, FOLLOWER), throttle.throttled_until(KEY, FOLLOWER));
            assert_eq!(state, (false, None), "nothing should be throttled without a rate");

            let (follower, other) = (LimitScope::Follower(FOLLOWER), LimitScope::Follower(NodeId(3)));
            throttle.set_rates(
                [(LimitScope::All, leader_rate), (follower, follower_rate), (other, 1)].into(),
                BTreeSet::new(),
            );
            let (start, mut sent) = (Instant::now(), 0_u64);
            while start.elapsed() < Duration::from_secs(10) {
                if let Some(at) = throttle.throttled_until(KEY, FOLLOWER) {
                    tokio::time::sleep_until(at).await;
                }
                throttle.record_sent(KEY, FOLLOWER, 300_000);
                sent += 300_000;
            }
            let expected = 10 * RATE;
            assert!(sent.abs_diff(expected) < expected / 50, "sent {sent} bytes, expected {expected}");
        }
    }
}
