//! Election and request timeouts that adapt to the latency of disks and links.
//!
//! Every timeout is a configured minimum plus a multiple of the highest recent latency. On fast hardware that latency
//! is close to zero, so a failure is detected after the minimum. A follower measures how late heartbeats arrive, and a
//! leader measures how long they take to be acknowledged. The timeout also doubles with each election that fails.
//!
//! Timeouts only affect liveness. Raft is safe whatever values they have.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use crate::base::mutants::Mutant;
use crate::base::sync::Mutex;

/// How long a latency spike extends the timeouts. Its effect fades linearly over this period.
const LATENCY_MEMORY: Duration = Duration::from_secs(10);

/// The cap on latency samples. A longer delay indicates a failure, so it must not extend the timeouts further.
pub(crate) const MAX_LATENCY: Duration = Duration::from_secs(3);

/// The maximum number of times that the election timeout doubles after repeated failed elections.
const MAX_BACKOFF_STEPS: u32 = 3;

/// The timeouts of one controller, shared between its tasks.
#[derive(Clone)]
pub(crate) struct SharedTimeouts(Arc<Mutex<Timeouts>>);

impl SharedTimeouts {
    pub fn new(timeouts: Timeouts) -> Self {
        Self(Arc::new(Mutex::new(timeouts)))
    }

    pub fn lock(&self) -> MutexGuard<'_, Timeouts> {
        self.0.lock()
    }
}

/// Computes a controller's Raft timeouts from configured minimums, recent latency and failed elections.
pub(crate) struct Timeouts {
    heartbeat_interval: Duration,
    min_election: Duration,
    min_request: Duration,
    /// The highest recent latency, and when it was observed.
    peak: (Duration, Instant),
    /// The term and time of the last contact with a leader. Cleared when an election starts.
    leader_contact: Option<(u64, Instant)>,
    /// When the election timer was last restarted.
    timer_start: Instant,
    /// The number of elections that this node has started or voted in since it last had a leader.
    elections: u32,
    /// For the latest loss of a leader: the last contact with it, and the start of the first election after that.
    leader_loss: Option<(Instant, Instant)>,
}

impl Timeouts {
    pub fn new(heartbeat_interval: Duration, min_election: Duration, min_request: Duration, now: Instant) -> Self {
        let peak = (Duration::ZERO, now);
        let timer_start = now;
        Self {
            heartbeat_interval,
            min_election,
            min_request,
            peak,
            leader_contact: None,
            timer_start,
            elections: 0,
            leader_loss: None,
        }
    }

    /// Returns the extra time to add to timeouts: twice the recent peak latency, which fades over time.
    pub(crate) fn slack(&self, now: Instant) -> Duration {
        let (peak, observed_at) = self.peak;
        let remaining = LATENCY_MEMORY.saturating_sub(now - observed_at);
        2 * peak.mul_f64(remaining.div_duration_f64(LATENCY_MEMORY))
    }

    /// Returns how long the Raft leader waits for the response to a heartbeat or an append request.
    pub fn request(&self, now: Instant) -> Duration {
        self.min_request + self.slack(now)
    }

    /// Records a latency sample. The sample is capped, so that one outlier can at most double the election timeout.
    pub(crate) fn record_latency(&mut self, latency: Duration, now: Instant) {
        let slack = self.slack(now);
        let latency = latency.min(self.min_election / 2 + slack).min(MAX_LATENCY);
        if 2 * latency >= slack && !Mutant::FixedRaftTimeouts.is_enabled() {
            self.peak = (latency, now);
        }
    }

    /// Records that the leader of `term` is alive. The leader may be this node.
    pub(crate) fn on_leader_contact(&mut self, term: u64, now: Instant) {
        if let Some((_, previous)) = self.leader_contact.filter(|(previous_term, _)| *previous_term == term) {
            self.record_latency((now - previous).saturating_sub(self.heartbeat_interval), now);
        }
        (self.leader_contact, self.timer_start, self.elections) = (Some((term, now)), now, 0);
    }

    /// Records that this node has started an election or granted a vote.
    pub(crate) fn on_election(&mut self, now: Instant) {
        self.leader_loss = self.leader_contact.map(|(_, contact)| (contact, now)).or(self.leader_loss);
        (self.leader_contact, self.timer_start) = (None, now);
        self.elections += 1;
    }

    /// Records that this node has started an election at the request of the leader.
    pub(crate) fn on_transfer(&mut self, now: Instant) {
        self.on_election(now);
        self.leader_loss = Some((now, now));
    }

    /// Returns how long this node took to detect the loss of the last leader, and the time since then.
    pub(crate) fn take_failover_times(&mut self, now: Instant) -> Option<[Duration; 2]> {
        self.leader_loss.take().map(|(contact, election)| [election - contact, now - election])
    }

    /// Returns whether this node heard from a leader recently. If so, it must not vote for another candidate.
    pub(crate) fn has_live_leader(&self, now: Instant) -> bool {
        self.leader_contact.is_some_and(|(_, at)| now - at < (self.min_election + self.slack(now)) * 2 / 3)
    }

    /// Returns when this node should try to become the leader.
    ///
    /// `sync_latency` is the duration of the last write to the Raft log, of which an election needs several in a row.
    /// `jitter` is a random number from 0 to 1, which keeps voters from starting elections at the same time.
    pub(crate) fn election_deadline(&self, sync_latency: Duration, jitter: f64, now: Instant) -> Instant {
        let timeout = match (self.leader_contact, self.elections) {
            (Some(_), _) => self.min_election,
            (None, _) if Mutant::FixedRaftTimeouts.is_enabled() => self.min_election / 2,
            (None, 0) => self.min_election / 2,
            (None, elections) => {
                self.min_election / 2 * 2_u32.pow((elections - 1).min(MAX_BACKOFF_STEPS)) + 3 * sync_latency
            }
        };
        self.timer_start + (timeout + self.slack(now)).mul_f64(1.0 + jitter / 3.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// Delivers 30 heartbeats that are `gap` apart, and returns the time of the last one.
    fn deliver_heartbeats(timeouts: &mut Timeouts, mut now: Instant, gap: Duration) -> Instant {
        for _ in 0..30 {
            now += gap;
            timeouts.on_leader_contact(1, now);
        }
        now
    }

    #[test]
    fn the_election_timeout_follows_the_heartbeat_gaps() {
        let mut now = Instant::now();
        let mut timeouts = Timeouts::new(ms(100), ms(600), ms(2_000), now);
        for (gap, expected) in [(100, 600), (300, 1_000), (1_500, 3_400)] {
            now = deliver_heartbeats(&mut timeouts, now, ms(gap));
            assert_eq!(timeouts.election_deadline(ms(1), 0.0, now) - now, ms(expected));
        }
        now = deliver_heartbeats(&mut timeouts, now + LATENCY_MEMORY, ms(100));
        let after_pause = timeouts.election_deadline(ms(1), 0.0, now) - now;
        assert!(after_pause <= ms(1_200), "one late heartbeat raised the 600 ms election timeout above 1200 ms");
        assert_eq!(timeouts.slack(now + LATENCY_MEMORY), Duration::ZERO);
    }

    #[test]
    fn failover_times_include_failed_elections() {
        let now = Instant::now();
        let mut timeouts = Timeouts::new(ms(100), ms(600), ms(2_000), now);
        timeouts.on_election(now);
        assert_eq!(timeouts.take_failover_times(now), None, "no leader has been lost yet");
        timeouts.on_leader_contact(1, now);
        timeouts.on_election(now + ms(600));
        timeouts.on_election(now + ms(900));
        timeouts.on_leader_contact(3, now + ms(910));
        assert_eq!(timeouts.take_failover_times(now + ms(920)), Some([ms(600), ms(320)]));
        timeouts.on_transfer(now + ms(990));
        assert_eq!(timeouts.take_failover_times(now + ms(995)), Some([ms(0), ms(5)]));
    }

    #[test]
    fn failed_elections_back_off_until_there_is_a_leader() {
        let now = Instant::now();
        let mut timeouts = Timeouts::new(ms(100), ms(600), ms(2_000), now);
        for expected in [300, 600, 1_200, 2_400, 2_400] {
            timeouts.on_election(now);
            assert_eq!(timeouts.election_deadline(Duration::ZERO, 0.0, now) - now, ms(expected));
            assert_eq!(timeouts.election_deadline(ms(1_000), 0.0, now) - now, ms(expected + 3_000));
        }
        timeouts.on_leader_contact(7, now);
        assert_eq!(timeouts.election_deadline(ms(1_000), 0.0, now) - now, ms(600));
        assert!(timeouts.has_live_leader(now + ms(399)) && !timeouts.has_live_leader(now + ms(400)));
    }
}
