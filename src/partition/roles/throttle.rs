//! Throttles bulk copies, which fill the replicas that are being added or rebuilt. `Leader::may_throttle` recognizes
//! them.
//!
//! `leader.replication.throttled.rate` limits the sender and `follower.replication.throttled.rate` the receiver. A
//! reassignment can also have a rate of its own. The lowest of those is the *running rate*. It lowers both settings on
//! every broker, because the operator wants to protect the brokers from all copying, whatever has caused it. Leaders
//! push data, so they enforce all rates and split a follower's rate evenly among them.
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
    running_rate: Option<u64>,
}

/// The traffic that a rate limit applies to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum LimitScope {
    All,
    Follower(NodeId),
}

/// The partitions of the whole cluster on which the rates depend. They are remembered because the rates are computed
/// again after every change of the metadata, and a scan of all partitions would then delay failovers.
#[derive(Default)]
struct Copies {
    keys: BTreeSet<PartitionKey>,
    /// Whether `keys` has every partition with a replica outside the ISR, and not only the throttled reassignments.
    /// They are needed only to split a follower's rate.
    has_all: bool,
}

struct RateLimit {
    bytes_per_second: u64,
    /// When sending may resume without exceeding the rate limit, given the bytes sent so far.
    used_until: Option<Instant>,
}

impl ReassignmentThrottle {
    /// Updates this broker's send rates from the metadata image.
    pub(crate) fn on_metadata(&self, image: &Image, delta: &Delta, me: NodeId) {
        let mut copies = self.copies.lock();
        copies.update(image, delta);
        let running_rate = copies.partitions(image).filter_map(|it| it.state.throttle).min().map(u64::from);
        let rate_of = |node: NodeId, key: &str| {
            let setting = image.configs().throttle_rate(node, key);
            setting.into_iter().chain(running_rate).min()
        };
        let follower_rate = |node: NodeId| Some((node, rate_of(node, FOLLOWER_THROTTLED_RATE)?));
        let follower_rates: Vec<_> = image.nodes().iter().filter_map(|node| follower_rate(node.id)).collect();

        // Find the leaders among which each follower's rate is split.
        copies.track_all(image, !follower_rates.is_empty());
        let mut senders: BTreeMap<NodeId, BTreeSet<NodeId>> = BTreeMap::new();
        for partition in copies.partitions(image) {
            let Some(leader) = partition.state.leader else { continue };
            for node in partition.members(partition.all().without(partition.state.isr)) {
                senders.entry(node).or_default().insert(leader);
            }
        }

        let mut rates = BTreeMap::new();
        rates.extend(rate_of(me, LEADER_THROTTLED_RATE).map(|rate| (LimitScope::All, rate)));
        for (node, rate) in follower_rates {
            let leaders = senders.get(&node).map_or(1, BTreeSet::len);
            rates.insert(LimitScope::Follower(node), rate / leaders as u64);
        }
        self.set_rates(rates, running_rate);
    }

    /// Sets the rate limits. Changing a rate resets the usage counted against that limit. Without the reset, bytes sent
    /// while the rate was very low could block sending for a long time.
    fn set_rates(&self, rates: BTreeMap<LimitScope, u64>, running_rate: Option<u64>) {
        let mut limits = self.limits();
        limits.running_rate = running_rate;
        limits.by_scope.retain(|scope, limit| rates.get(scope) == Some(&limit.bytes_per_second));
        for (scope, bytes_per_second) in rates {
            limits.by_scope.entry(scope).or_insert(RateLimit { bytes_per_second, used_until: None });
        }
        self.is_enabled.store(!limits.by_scope.is_empty(), Ordering::Relaxed);
    }

    /// Returns the lowest rate of the cluster's reassignments, if any of them has one.
    pub(crate) fn running_rate(&self) -> Option<u64> {
        self.limits().running_rate
    }

    /// Returns whether any rate limits the bulk copies to follower `to`. Takes no lock while no rate is set.
    pub(crate) fn applies_to(&self, to: NodeId) -> bool {
        if !self.is_enabled.load(Ordering::Relaxed) {
            return false;
        }
        let limits = self.limits();
        LimitScope::of(to).iter().any(|scope| limits.by_scope.contains_key(scope))
    }

    /// Returns when the leader may next send records of a bulk copy to follower `to`, or `None` if it may send now.
    pub(crate) fn throttled_until(&self, to: NodeId) -> Option<Instant> {
        let limits = self.limits();
        let used_until = LimitScope::of(to).iter().filter_map(|scope| limits.by_scope.get(scope)?.used_until).max();
        used_until.filter(|until| *until > Instant::now())
    }

    /// Charges `bytes` that were sent to follower `to` against the rate limits.
    pub(crate) fn record_sent(&self, to: NodeId, bytes: usize) {
        let mut limits = self.limits();
        for scope in LimitScope::of(to) {
            limits.by_scope.entry(scope).and_modify(|limit| limit.spend(bytes));
        }
    }

    fn limits(&self) -> MutexGuard<'_, Limits> {
        self.limits.lock()
    }
}

impl LimitScope {
    /// Returns the scopes to which the traffic to follower `to` belongs.
    fn of(to: NodeId) -> [Self; 2] {
        [Self::All, Self::Follower(to)]
    }
}

impl Copies {
    fn partitions<'a>(&'a self, image: &'a Image) -> impl Iterator<Item = &'a Partition> {
        self.keys.iter().filter_map(move |key| find_partition(image, *key))
    }

    /// Starts or stops tracking every partition that has a replica outside the ISR. Only starting needs a scan.
    fn track_all(&mut self, image: &Image, needs_all: bool) {
        if self.has_all == needs_all {
            return;
        }
        self.has_all = needs_all;
        if !needs_all {
            self.keys.retain(|key| find_partition(image, *key).is_some_and(|it| is_tracked(it, false)));
            return;
        }
        for topic in image.topics().iter() {
            let tracked = topic.partitions().filter(|(_, partition)| is_tracked(partition, true));
            self.keys.extend(tracked.map(|(index, _)| (topic.id, index)));
        }
    }

    fn update(&mut self, image: &Image, delta: &Delta) {
        if delta.topics.values().any(|changed| changed.deleted) {
            self.keys.retain(|key| find_partition(image, *key).is_some());
        }
        for (id, changed) in &delta.topics {
            let Some(topic) = image.topics().get(*id) else { continue };
            for index in &changed.partitions {
                if topic.partition(*index).is_some_and(|partition| is_tracked(partition, self.has_all)) {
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

fn is_tracked(partition: &Partition, tracks_all: bool) -> bool {
    partition.state.throttle.is_some() || (tracks_all && partition.state.isr != partition.all())
}

fn find_partition(image: &Image, (topic, index): PartitionKey) -> Option<&Partition> {
    image.topics().get(topic)?.partition(index)
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use super::*;
    use crate::base::clock::WallMillis;
    use crate::base::ids::{BrokerEpoch, DirectoryId, MetadataIndex, Uuid};
    use crate::metadata::MetadataRecord;
    use crate::metadata::nodes::Registration;
    use crate::metadata::partitions::{PartitionState, ReplicaSet};

    const FOLLOWER: NodeId = NodeId(2);

    /// Returns a partition whose replica on `FOLLOWER` is outside the ISR, as during a rebuild.
    fn rebuild_from(leader: i32) -> Partition {
        let state = PartitionState { leader: Some(NodeId(leader)), isr: ReplicaSet::at(0), ..Default::default() };
        Partition { replicas: [NodeId(leader), FOLLOWER].into(), state }
    }

    fn move_from(leader: i32, rate: u64) -> Partition {
        let mut partition = rebuild_from(leader);
        partition.state.adding = ReplicaSet::at(1);
        partition.state.throttle = NonZeroU64::new(rate);
        partition
    }

    /// Returns an image in which `FOLLOWER` is the only registered node.
    fn image_with_follower() -> Image {
        let mut image = Image::default();
        let node = FOLLOWER;
        let directory = DirectoryId(Uuid([2; 16]));
        let registration = Box::new(Registration::example(2));
        let registered =
            MetadataRecord::NodeRegistered { node, epoch: BrokerEpoch(1), at: WallMillis(0), registration };
        image.apply(MetadataIndex(1), &MetadataRecord::NodeIdAllocated { node, directory });
        image.apply(MetadataIndex(1), &registered);
        image
    }

    fn with_topic(image: &Image, name: &str, id: u8, partitions: Vec<Partition>) -> Image {
        let mut image = image.clone();
        let topic = TopicId(Uuid([id; 16]));
        let first = PartitionIndex(0);
        image.apply(MetadataIndex(1), &MetadataRecord::TopicCreated { topic, name: name.into() });
        image.apply(MetadataIndex(1), &MetadataRecord::PartitionsCreated { topic, first, partitions });
        image
    }

    #[test]
    fn the_lowest_rate_of_any_reassignment_limits_rebuilds_until_it_ends() {
        let throttle = ReassignmentThrottle::default();
        let apply = |before: &Image, after: &Image| -> Vec<(LimitScope, u64)> {
            throttle.on_metadata(after, &Delta::between(before, after), NodeId(1));
            throttle.limits().by_scope.iter().map(|(scope, limit)| (*scope, limit.bytes_per_second)).collect()
        };
        let empty = image_with_follower();
        let rebuilding = with_topic(&empty, "rebuilt", 7, vec![rebuild_from(1)]);
        assert!(apply(&empty, &rebuilding).is_empty());

        // This broker leads none of the moves. The follower's rate is split among all three leaders.
        let moving = with_topic(&rebuilding, "moved", 8, vec![move_from(3, 800), move_from(4, 600)]);
        assert_eq!(apply(&rebuilding, &moving), [(LimitScope::All, 600), (LimitScope::Follower(FOLLOWER), 200)]);
        assert_eq!((throttle.applies_to(FOLLOWER), throttle.running_rate()), (true, Some(600)));

        assert!(apply(&moving, &rebuilding).is_empty());
        assert_eq!((throttle.applies_to(FOLLOWER), throttle.running_rate()), (false, None));
        assert!(throttle.copies.lock().keys.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn raising_the_rate_resets_the_throttle() {
        let throttle = ReassignmentThrottle::default();
        throttle.set_rates([(LimitScope::All, 1)].into(), None);
        throttle.record_sent(FOLLOWER, 1 << 20);
        assert!(throttle.throttled_until(FOLLOWER) > Some(Instant::now() + Duration::from_secs(1_000_000)));
        throttle.set_rates([(LimitScope::All, 1)].into(), None);
        let until = throttle.throttled_until(FOLLOWER);
        assert!(until.is_some(), "setting the same rate again should not lift the throttle");
        throttle.set_rates([(LimitScope::All, 10_000_000)].into(), None);
        assert_eq!(throttle.throttled_until(FOLLOWER), None);
    }

    #[tokio::test(start_paused = true)]
    async fn throughput_matches_the_lower_of_both_rates() {
        const RATE: u64 = 10_000_000;
        for (leader_rate, follower_rate) in [(RATE, 2 * RATE), (2 * RATE, RATE)] {
            let throttle = ReassignmentThrottle::default();
            throttle.record_sent(FOLLOWER, 1 << 30);
            let state = (throttle.applies_to(FOLLOWER), throttle.throttled_until(FOLLOWER));
            assert_eq!(state, (false, None), "nothing should be throttled without a rate");

            let (follower, other) = (LimitScope::Follower(FOLLOWER), LimitScope::Follower(NodeId(3)));
            throttle.set_rates([(LimitScope::All, leader_rate), (follower, follower_rate), (other, 1)].into(), None);
            let (start, mut sent) = (Instant::now(), 0_u64);
            while start.elapsed() < Duration::from_secs(10) {
                if let Some(at) = throttle.throttled_until(FOLLOWER) {
                    tokio::time::sleep_until(at).await;
                }
                throttle.record_sent(FOLLOWER, 300_000);
                sent += 300_000;
            }
            let expected = 10 * RATE;
            assert!(sent.abs_diff(expected) < expected / 50, "sent {sent} bytes, expected {expected}");
        }
    }
}
