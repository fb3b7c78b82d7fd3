//! How fast replicas that a reassignment brings may copy what there is: `leader.replication.throttled.rate` for who
//! sends, `follower.replication.throttled.rate` for who receives. Leaders push, so they keep both: the rate of a
//! follower is shared evenly by the leaders that it copies from.
//!
//! Replicas that are in sync, or were, never wait for it. So a rate that is too low for what is written delays a move,
//! but takes nobody out of the ISR.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::base::ids::NodeId;
use crate::metadata::Image;
use crate::metadata::configs::{FOLLOWER_THROTTLED_RATE, LEADER_THROTTLED_RATE};

/// What was saved up while nothing was copied.
const BURST: Duration = Duration::from_millis(50);

/// What a node sends to such replicas, of all partitions together.
#[derive(Default)]
pub struct CopyThrottle {
    is_on: AtomicBool,
    limits: Mutex<BTreeMap<Receiver, Limit>>,
}

/// Whose copies count for a limit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Receiver {
    All,
    One(NodeId),
}

struct Limit {
    bytes_per_second: u64,
    /// Until when what has been sent uses up the rate.
    used_until: Option<Instant>,
}

impl CopyThrottle {
    /// Takes up the rates that metadata has for what this node sends.
    pub fn on_metadata(&self, image: &Image, me: NodeId) {
        let configs = image.configs();
        let own = configs.copy_rate(me, LEADER_THROTTLED_RATE).map(|rate| (Receiver::All, rate));
        let theirs = image.nodes().iter().filter_map(|node| {
            let rate = configs.copy_rate(node.id, FOLLOWER_THROTTLED_RATE)?;
            Some((Receiver::One(node.id), rate / senders(image, node.id).max(1) as u64))
        });
        self.limit(own.into_iter().chain(theirs).collect());
    }

    /// What was sent at another rate is forgotten: after one that was far too low, it would take for ever.
    fn limit(&self, rates: BTreeMap<Receiver, u64>) {
        let mut limits = self.limits();
        limits.retain(|receiver, limit| rates.get(receiver) == Some(&limit.bytes_per_second));
        for (receiver, bytes_per_second) in rates {
            limits.entry(receiver).or_insert(Limit { bytes_per_second, used_until: None });
        }
        self.is_on.store(!limits.is_empty(), Ordering::Relaxed);
    }

    /// Whether there is a limit at all.
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// When more may be sent to a follower, if not now.
    pub fn next_at(&self, to: NodeId) -> Option<Instant> {
        let limits = self.limits();
        let used_until = [Receiver::All, Receiver::One(to)].into_iter().filter_map(|it| limits.get(&it)?.used_until);
        used_until.max().filter(|until| *until > Instant::now())
    }

    /// So much is sent to a follower now.
    pub fn sent(&self, to: NodeId, bytes: usize) {
        let mut limits = self.limits();
        for receiver in [Receiver::All, Receiver::One(to)] {
            limits.entry(receiver).and_modify(|limit| limit.spend(bytes));
        }
    }

    fn limits(&self) -> MutexGuard<'_, BTreeMap<Receiver, Limit>> {
        self.limits.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Limit {
    fn spend(&mut self, bytes: usize) {
        let now = Instant::now();
        let takes = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second.max(1) as f64);
        let saved_since = now.checked_sub(BURST).unwrap_or(now);
        self.used_until = Some(self.used_until.map_or(now, |until| until.max(saved_since)) + takes);
    }
}

/// From how many leaders a node copies.
fn senders(image: &Image, node: NodeId) -> usize {
    let hosted = image.topics().hosted_by(node).map(|(_, _, partition)| partition);
    let copied = hosted.filter(|it| it.only(node).is_subset_of(it.state.adding.without(it.state.isr)));
    copied.filter_map(|partition| partition.state.leader).collect::<BTreeSet<_>>().len()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOLLOWER: NodeId = NodeId(2);

    #[tokio::test(start_paused = true)]
    async fn a_rate_that_was_too_low_is_over_when_it_is_raised() {
        let throttle = CopyThrottle::default();
        throttle.limit([(Receiver::All, 1)].into());
        throttle.sent(FOLLOWER, 1 << 20);
        assert!(throttle.next_at(FOLLOWER) > Some(Instant::now() + Duration::from_secs(1_000_000)));
        throttle.limit([(Receiver::All, 1)].into());
        assert!(throttle.next_at(FOLLOWER).is_some(), "nothing has changed");
        throttle.limit([(Receiver::All, 10_000_000)].into());
        assert_eq!(throttle.next_at(FOLLOWER), None);
    }

    #[tokio::test(start_paused = true)]
    async fn over_time_so_much_is_sent_as_the_lower_rate_allows() {
        const RATE: u64 = 10_000_000;
        for (own, theirs) in [(RATE, 2 * RATE), (2 * RATE, RATE)] {
            let throttle = CopyThrottle::default();
            throttle.sent(FOLLOWER, 1 << 30);
            assert_eq!((throttle.is_on(), throttle.next_at(FOLLOWER)), (false, None), "without a rate nobody waits");

            throttle
                .limit([(Receiver::All, own), (Receiver::One(FOLLOWER), theirs), (Receiver::One(NodeId(3)), 1)].into());
            let (begun, mut sent) = (Instant::now(), 0_u64);
            while begun.elapsed() < Duration::from_secs(10) {
                if let Some(at) = throttle.next_at(FOLLOWER) {
                    tokio::time::sleep_until(at).await;
                }
                throttle.sent(FOLLOWER, 300_000);
                sent += 300_000;
            }
            let expected = 10 * RATE;
            assert!(sent.abs_diff(expected) < expected / 50, "{sent} bytes instead of {expected}");
        }
    }
}
