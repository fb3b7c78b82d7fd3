//! Notices that the cluster has stood still, so that its running brokers may have been resumed from a snapshot (T8).
//!
//! The clocks of a suspended machine may stand still with it, so only the store's clock can show a standstill. The
//! store's times of two consecutive claims predict the running time at which the later one appears. If a broker finds
//! that claim much earlier, it has not been running for the difference.
//!
//! The prediction also dates that claim for the next comparison. An outage in the middle of a round is thus counted
//! once, between the two claims that it has delayed, and cannot also explain a standstill before or after them.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::base::clock::WallMillis;
use crate::base::sync::Mutex;
use crate::metadata::remote::{Claim, RemoteStore};
use crate::remote::{OwnerObjects, standstill_allowance};

/// The length of the sleeps from which the running time is added up.
const TICK: Duration = Duration::from_secs(1);

/// The time for which this process has been running. It leaves out a suspension even if the monotonic clock shows it.
#[derive(Clone, Default)]
pub(super) struct RunningTime(Arc<Mutex<Duration>>);

impl RunningTime {
    /// Keeps the time up to date, and never returns.
    pub async fn count(&self) {
        loop {
            let started_at = Instant::now();
            sleep(TICK).await;
            *self.0.lock() += started_at.elapsed().min(TICK * 2);
        }
    }

    fn total(&self) -> Duration {
        *self.0.lock()
    }
}

/// When a claim was written.
#[derive(Clone, Copy, Default)]
struct WriteTime {
    /// An estimate of the running time. It begins as the time at which the metadata first showed the claim.
    running: Duration,
    /// The earliest time that a listing has shown, because a repeated request to write the claim replaces that time.
    listed: Option<WallMillis>,
}

impl WriteTime {
    fn note_listing(&mut self, claim: Option<Claim>, owner: &OwnerObjects) {
        let listed = claim.and_then(|claim| owner.claims.get(&(claim.number, claim.token)).copied());
        self.listed = self.listed.into_iter().chain(listed).min();
    }
}

/// Compares the store's clock with the running time of this process.
#[derive(Default)]
pub(super) struct StandstillDetector {
    interval: Duration,
    running: RunningTime,
    claim: Option<Claim>,
    current: WriteTime,
    previous: WriteTime,
    /// The time between the two claims for which this process was not running, once listings have shown both.
    unexplained: Option<Duration>,
}

impl StandstillDetector {
    pub fn new(interval: Duration, running: RunningTime) -> Self {
        Self { interval, running, ..Self::default() }
    }

    /// Notes the current claim. Call this even while the store is down, so that the outage counts as running time.
    pub fn observe(&mut self, store: &RemoteStore) {
        if self.claim != Some(store.claim) {
            let unseen = WriteTime { running: self.running.total(), listed: None };
            self.previous = if self.claim == store.previous_claim { self.current } else { unseen };
            self.current = unseen;
            self.claim = Some(store.claim);
            self.unexplained = None;
        }
    }

    /// Notes a listing, and returns whether the cluster may have stood still between its last two claims.
    pub fn check(&mut self, store: &RemoteStore, owner: &OwnerObjects) -> bool {
        self.observe(store);
        self.previous.note_listing(store.previous_claim, owner);
        self.current.note_listing(Some(store.claim), owner);

        // Only the first comparison counts, because the time for which a report is delayed explains nothing.
        if self.unexplained.is_none()
            && let Some((earlier, later)) = self.previous.listed.zip(self.current.listed)
        {
            let now = self.running.total();
            let predicted = self.previous.running.saturating_add(later.abs_diff(earlier));
            self.unexplained = Some(predicted.saturating_sub(now));
            self.current.running = predicted.clamp(self.current.running, now);
        }

        // Only an operator's claim needs no proof. One that has inherited may be the original's too, if the snapshot
        // was taken after its commit, and its fork marker would then dispute nothing.
        let allowance = standstill_allowance(self.interval);
        store.previous_claim.is_some() && self.unexplained.is_none_or(|unexplained| unexplained > allowance)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::{advance, timeout};

    use super::*;
    use crate::base::ids::{MetadataIndex, NodeId};

    const MINUTE: Duration = Duration::from_secs(60);

    #[tokio::test(start_paused = true)]
    async fn the_running_time_leaves_out_a_jump_of_the_clock() {
        let running = RunningTime::default();
        let mut counting = Box::pin(running.count());
        assert!(counting.as_mut().now_or_never().is_none());
        advance(MINUTE * 60).await;
        assert!(timeout(MINUTE, counting).await.is_err());
        assert!((MINUTE..MINUTE + TICK * 3).contains(&running.total()), "{:?}", running.total());
    }

    fn claim(number: u64) -> Claim {
        Claim { number, token: 7, index: MetadataIndex(number) }
    }

    /// A broker with its metadata and its store, whose rounds take one minute. All times are in minutes.
    struct Site {
        detector: StandstillDetector,
        store: RemoteStore,
        owner: OwnerObjects,
        store_time: i64,
    }

    impl Site {
        /// Returns a site that has just finished its second round.
        fn new() -> Self {
            let mut site = Self {
                detector: StandstillDetector::new(MINUTE, RunningTime::default()),
                store: RemoteStore::created(NodeId(1), "cluster", 7, MetadataIndex(1)),
                owner: OwnerObjects::default(),
                store_time: 0,
            };
            site.write();
            assert!(!site.check());
            assert!(!site.run_round());
            site
        }

        fn run(&mut self, minutes: u32) {
            *self.detector.running.0.lock() += MINUTE * minutes;
            self.store_time += i64::from(minutes);
        }

        fn commit(&mut self) {
            self.run(1);
            self.store.previous_claim = Some(self.store.claim);
            self.store.claim = claim(self.store.claim.number + 1);
            self.detector.observe(&self.store);
        }

        fn write(&mut self) {
            self.owner.claims.insert((self.store.claim.number, 7), WallMillis(self.store_time * 60_000));
        }

        fn check(&mut self) -> bool {
            self.detector.check(&self.store, &self.owner)
        }

        fn run_round(&mut self) -> bool {
            self.commit();
            self.write();
            self.check()
        }
    }

    #[test]
    fn a_jump_of_the_store_clock_beyond_the_allowance_is_reported_once() {
        for (minutes, has_stood_still) in [(10, false), (11, true), (-60, true)] {
            let mut site = Site::new();
            site.store_time += minutes;
            assert_eq!(site.run_round(), has_stood_still, "{minutes}");
            assert!(!site.run_round(), "{minutes}");
        }
    }

    #[test]
    fn an_outage_at_any_step_neither_looks_like_a_standstill_nor_hides_one() {
        for step in 0..4 {
            for (before, after) in [(0, 0), (60, 0), (0, 60)] {
                let outage = |at: i32| if at == step { 60 } else { 0 };
                let mut site = Site::new();
                site.store_time += before;
                site.run(outage(0));
                site.commit();
                site.run(outage(1));
                site.write();
                site.run(outage(2));
                site.check();
                site.run(outage(3));
                let first_report = site.check();

                site.store_time += after;
                let second_report = site.run_round();
                assert_eq!(first_report || second_report, before + after > 0, "step {step}, {before}, {after}");
            }
        }
    }

    #[test]
    fn a_repeated_write_of_the_previous_claim_hides_no_standstill() {
        let mut site = Site::new();
        site.store_time += 60;
        site.write();
        assert!(!site.check());
        assert!(site.run_round());
    }

    #[test]
    fn a_broker_that_was_frozen_alone_reports_no_standstill() {
        let mut site = Site::new();
        site.store_time += 60;
        site.store.claim = claim(62);
        site.write();
        assert!(!site.run_round());
        assert!(!site.run_round());
    }

    #[test]
    fn a_standstill_before_the_write_of_an_inheriting_claim_is_reported() {
        // The original knows this claim as its own, so only the marker of a further one can show the fork.
        let mut site = Site::new();
        site.commit();
        site.store.inherited_before = Some(site.store.claim);
        site.store_time += 60;
        site.write();
        assert!(site.check());
        assert!(!site.run_round());
    }

    #[test]
    fn every_claim_but_an_operators_needs_the_time_of_the_previous_one() {
        let renewed = Site::new().store;
        let inherited = RemoteStore { inherited_before: Some(claim(1)), ..renewed.clone() };
        let inheriting = RemoteStore { inherited_before: Some(claim(2)), ..renewed.clone() };
        let taken = RemoteStore { previous_claim: None, ..renewed.clone() };
        let check = |store: RemoteStore| StandstillDetector::default().check(&store, &OwnerObjects::default());
        assert_eq!([renewed, inherited, inheriting, taken].map(check), [true, true, true, false]);
    }
}
