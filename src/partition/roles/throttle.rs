//! Throttles replication to replicas that a reassignment is adding.
//!
//! `leader.replication.throttled.rate` limits the sender and `follower.replication.throttled.rate` the receiver.
//! Leaders push data, so they enforce both rates and split a follower's rate evenly among them.
//!
//! Replicas that commits wait for are not throttled: a low rate delays a reassignment but never shrinks the ISR.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::MutexGuard;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::base::ids::NodeId;
use crate::base::sync::Mutex;
use crate::metadata::Image;
use crate::metadata::configs::{FOLLOWER_THROTTLED_RATE, LEADER_THROTTLED_RATE};

/// The maximum burst size. A burst may contain as many bytes as the rate limit allows in this period.
const BURST: Duration = Duration::from_millis(50);

/// The broker-wide rate limiter for data sent to replicas that a reassignment is adding.
#[derive(Default)]
pub struct ReassignmentThrottle {
    is_enabled: AtomicBool,
    limits: Mutex<BTreeMap<LimitScope, RateLimit>>,
}

/// The followers that a rate limit applies to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum LimitScope {
    All,
    Follower(NodeId),
}

struct RateLimit {
    bytes_per_second: u64,
    /// When sending may resume without exceeding the rate limit, given the bytes sent so far.
    used_until: Option<Instant>,
}

impl ReassignmentThrottle {
    /// Updates this broker's send rates from the metadata image.
    pub(crate) fn on_metadata(&self, image: &Image, me: NodeId) {
        let configs = image.configs();
        let leader_rate = configs.throttle_rate(me, LEADER_THROTTLED_RATE).map(|rate| (LimitScope::All, rate));
        let follower_rates = image.nodes().iter().filter_map(|node| {
            let rate = configs.throttle_rate(node.id, FOLLOWER_THROTTLED_RATE)?;
            Some((LimitScope::Follower(node.id), rate / count_leaders(image, node.id).max(1) as u64))
        });
        self.set_rates(leader_rate.into_iter().chain(follower_rates).collect());
    }

    /// Sets the rate limits. Changing a rate resets the usage counted against that limit. Without the reset, bytes sent
    /// while the rate was very low could block sending for a long time.
    fn set_rates(&self, rates: BTreeMap<LimitScope, u64>) {
        let mut limits = self.limits();
        limits.retain(|receiver, limit| rates.get(receiver) == Some(&limit.bytes_per_second));
        for (receiver, bytes_per_second) in rates {
            limits.entry(receiver).or_insert(RateLimit { bytes_per_second, used_until: None });
        }
        self.is_enabled.store(!limits.is_empty(), Ordering::Relaxed);
    }

    /// Returns whether any rate limit is configured.
    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed)
    }

    /// Returns when the leader may next send to follower `to`, or `None` if it may send now.
    pub(crate) fn throttled_until(&self, to: NodeId) -> Option<Instant> {
        let limits = self.limits();
        let used_until =
            [LimitScope::All, LimitScope::Follower(to)].into_iter().filter_map(|it| limits.get(&it)?.used_until);
        used_until.max().filter(|until| *until > Instant::now())
    }

    /// Charges `bytes` sent to follower `to` against the rate limits.
    pub(crate) fn record_sent(&self, to: NodeId, bytes: usize) {
        let mut limits = self.limits();
        for receiver in [LimitScope::All, LimitScope::Follower(to)] {
            limits.entry(receiver).and_modify(|limit| limit.spend(bytes));
        }
    }

    fn limits(&self) -> MutexGuard<'_, BTreeMap<LimitScope, RateLimit>> {
        self.limits.lock()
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

/// Returns the number of leaders from which `node` is copying newly assigned replicas.
fn count_leaders(image: &Image, node: NodeId) -> usize {
    let hosted = image.topics().hosted_by(node).map(|(_, _, partition)| partition);
    let copied = hosted.filter(|it| it.only(node).is_subset_of(it.state.adding.without(it.state.isr)));
    copied.filter_map(|partition| partition.state.leader).collect::<BTreeSet<_>>().len()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOLLOWER: NodeId = NodeId(2);

    #[tokio::test(start_paused = true)]
    async fn raising_the_rate_resets_the_throttle() {
        let throttle = ReassignmentThrottle::default();
        throttle.set_rates([(LimitScope::All, 1)].into());
        throttle.record_sent(FOLLOWER, 1 << 20);
        assert!(throttle.throttled_until(FOLLOWER) > Some(Instant::now() + Duration::from_secs(1_000_000)));
        throttle.set_rates([(LimitScope::All, 1)].into());
        let until = throttle.throttled_until(FOLLOWER);
        assert!(until.is_some(), "setting the same rate again should not lift the throttle");
        throttle.set_rates([(LimitScope::All, 10_000_000)].into());
        assert_eq!(throttle.throttled_until(FOLLOWER), None);
    }

    #[tokio::test(start_paused = true)]
    async fn throughput_matches_the_lower_of_both_rates() {
        const RATE: u64 = 10_000_000;
        for (leader_rate, follower_rate) in [(RATE, 2 * RATE), (2 * RATE, RATE)] {
            let throttle = ReassignmentThrottle::default();
            throttle.record_sent(FOLLOWER, 1 << 30);
            let state = (throttle.is_enabled(), throttle.throttled_until(FOLLOWER));
            assert_eq!(state, (false, None), "nothing should be throttled without a rate");

            let (follower, other) = (LimitScope::Follower(FOLLOWER), LimitScope::Follower(NodeId(3)));
            throttle.set_rates([(LimitScope::All, leader_rate), (follower, follower_rate), (other, 1)].into());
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
