//! Tracks how up to date a follower controller's metadata is.
//!
//! Each message from the leader carries the commit index. Once that index has been applied, the local metadata is as
//! fresh as the message. A follower becomes stale if it is disconnected or cannot apply entries fast enough.

use tokio::time::{Duration, Instant};

/// The times at which a follower last had contact with the leader and was last up to date.
#[derive(Default)]
pub(crate) struct Freshness {
    /// When the last message from the leader arrived, including heartbeats.
    contact_at: Option<Instant>,
    /// The latest time for which all entries committed by then have been applied locally.
    fresh_at: Option<Instant>,
    /// The arrival time and commit index of a leader message that has not been matched by applied entries yet.
    awaited: Option<(Instant, u64)>,
}

impl Freshness {
    /// Records a message from the leader with commit index `committed`, given the local `applied` index.
    pub fn on_leader_message(&mut self, committed: u64, applied: u64, now: Instant) {
        self.contact_at = Some(now);
        if let Some((at, _)) = self.awaited.take_if(|(_, awaited)| *awaited <= applied) {
            self.fresh_at = Some(at);
        }
        if committed <= applied {
            self.fresh_at = Some(now);
        }
        self.awaited.get_or_insert((now, committed));
    }

    /// Returns whether the leader sent a message within `window`, regardless of how far behind this follower is.
    pub fn had_contact_within(&self, window: Duration, now: Instant) -> bool {
        self.contact_at.is_some_and(|at| now - at < window)
    }

    /// Returns whether this follower has applied everything that was committed at some time within `window`.
    pub fn is_fresh_within(&self, window: Duration, now: Instant) -> bool {
        self.fresh_at.is_some_and(|at| now - at < window)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: Duration = Duration::from_millis(1_000);

    #[test]
    fn a_follower_is_fresh_while_it_applies_recent_commits() {
        let (start, mut freshness) = (Instant::now(), Freshness::default());
        let at = |ms| start + Duration::from_millis(ms);
        assert!(!freshness.is_fresh_within(WINDOW, start), "no message from the leader yet");
        freshness.on_leader_message(5, 5, at(0));
        assert!(freshness.is_fresh_within(WINDOW, at(999)) && !freshness.is_fresh_within(WINDOW, at(1_000)));

        // Under load, the applied index always lags slightly.
        (1..50).for_each(|step| freshness.on_leader_message(5 + step, 4 + step, at(step * 100)));
        assert!(freshness.is_fresh_within(WINDOW, at(5_000)));

        // A follower that receives messages but applies nothing is stale.
        (50..100).for_each(|step| freshness.on_leader_message(5 + step, 54, at(step * 100)));
        assert!(!freshness.is_fresh_within(WINDOW, at(10_000)));
        assert!(freshness.had_contact_within(WINDOW, at(10_000)) && !freshness.had_contact_within(WINDOW, at(11_000)));
    }
}
