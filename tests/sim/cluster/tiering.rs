//! Gives the cluster a store, so that tiered topics meet all workloads, faults and operator actions. The store has its
//! own faults, one at a time, and `tiered/checks.rs` watches it.

use std::future::pending;
use std::time::Duration;

use dohle::broker::Broker;
use dohle::metadata::remote::Ownership;
use dohle::server::remote::{TakeOptions, take_store};
use tokio::time::sleep;

use super::groups::Positions;
use super::monitor::Monitor;
use super::node::NodeHost;
use super::{Cluster, Phase};
use crate::mirror;
use crate::tiered::{STORE_LOST, StoreChecker, reports_damage};
use crate::world::remote_store::{Condition, Damage, SimStore};
use crate::world::rng::SharedRng;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub struct Tiering {
    store: SimStore,
    checker: StoreChecker,
    /// The checker of the mirror's source, which has a directory of its own in the same store.
    source_checker: StoreChecker,
    rng: SharedRng,
    /// The time at which the current fault of the store ends, or `None` outside the phase of the faults.
    fault_end: Option<Duration>,
}

impl Tiering {
    pub fn new(store: &SimStore, rng: SharedRng) -> Self {
        Self {
            store: store.clone(),
            checker: StoreChecker::new(store),
            source_checker: StoreChecker::new(store),
            rng,
            fault_end: None,
        }
    }

    /// Advances the store and its faults, and returns the violations. Call this after every step.
    pub fn step(&mut self, now: Duration, cluster: &Cluster, source: Option<Broker>) -> Vec<String> {
        let destroyed = self.store.step(now);
        if cluster.phase() == Phase::Faults {
            if self.fault_end.is_none_or(|end| end <= now) {
                self.fault_end = Some(now + self.start_fault());
            }
        } else if self.fault_end.take().is_some() {
            self.store.repair();
            self.store.set_condition(Condition::Healthy);
        }

        let brokers: Vec<Broker> = cluster.hosts.iter().filter_map(|host| Some(host.node()?.broker.clone())).collect();
        let mut violations = self.checker.check(now, &destroyed, &brokers);
        if let Some(source) = source {
            violations.extend(self.source_checker.check(now, &destroyed, &[source]));
        }
        violations
    }

    /// Replaces the current fault, and returns how long the next one lasts.
    fn start_fault(&self) -> Duration {
        self.store.repair();
        let condition = match self.rng.below(10) {
            0..3 => Condition::Healthy,
            3..8 => Condition::Flaky,
            _ => Condition::Down,
        };
        self.store.set_condition(condition);
        if self.rng.chance(30) {
            self.damage_objects();
        }
        Duration::from_millis(self.rng.between(500, 5_000))
    }

    /// Damages many objects, because only a reader that has fallen behind or a new replica will meet any.
    fn damage_objects(&self) {
        for key in self.store.objects(&self.checker.full_key("topics/")).into_keys() {
            let damage = *self.rng.pick(&[Damage::Corrupt, Damage::Truncate, Damage::Lose]);

            // After a recovery of the metadata, nothing could show that the newest segment list is missing.
            let is_undetectable = damage == Damage::Lose && key.ends_with(".list");
            if self.rng.chance(20) && !is_undetectable {
                self.store.damage(&key, damage);
            }
        }
    }

    /// Returns whether an injected fault explains an error that a node has logged.
    pub fn is_expected_error(&self, cluster: &Cluster, message: &str) -> bool {
        reports_damage(&self.store, message) || cluster.replaced_metadata().is_some() && message.contains(STORE_LOST)
    }

    /// Returns why the main topic has not been uploaded up to its `ends`, or which garbage remains.
    pub fn convergence_blocker(&self, monitor: &Monitor, ends: &Positions) -> Option<String> {
        if let Some((index, end)) = ends.iter().find(|(index, end)| monitor.remote_end(**index) < **end) {
            let uploaded = monitor.remote_end(*index);
            let store = monitor.newest().remote().store();
            return Some(format!("partition {index} ends at {end}, but is uploaded up to {uploaded}\n{store:?}"));
        }
        self.checker.check_no_garbage().err()
    }
}

/// Waits until the metadata names the directory and all tiered topics, so that every backup of it does.
pub async fn wait_until_configured(cluster: &Cluster) {
    let is_configured = |host: &NodeHost| {
        host.node().is_some_and(|node| {
            let image = node.broker.image();
            image.remote().store().is_some() && (!cluster.workload.has_mirror || mirror::has_tiered_topics(&image))
        })
    };
    while cluster.phase() == Phase::Bootstrap && !cluster.hosts.iter().all(is_configured) {
        sleep(POLL_INTERVAL).await;
    }
}

/// Runs `dohle remote claim` on a node whenever a recovery of the metadata, or a stop of all brokers, has made that
/// necessary. Never returns.
pub async fn claim_when_needed(cluster: &Cluster, host: &NodeHost, broker: &Broker) {
    if !cluster.workload.is_tiered {
        return pending().await;
    }
    loop {
        // The nodes take turns, because a claim cancels one that is still in progress.
        sleep(Duration::from_millis(1_000 + 700 * host.index as u64)).await;
        let Some(store) = broker.image().remote().store().cloned() else { continue };
        let needs_operator = |error: String| error.contains("--adopt-uploads");
        let is_awaited = broker.store_waits().into_iter().filter_map(|wait| wait.error).any(needs_operator);
        let is_recovered = (store.ownership != Ownership::Sole || is_awaited) && cluster.replaced_metadata().is_some();

        // A cluster that keeps inherited objects works normally, so it meets the remaining faults in that state.
        let has_inherited = store.ownership == Ownership::Sole && store.inherited_before.is_some();
        if is_recovered || (has_inherited && cluster.phase() != Phase::Faults) {
            // The operator knows that no clone has run, so every upload is this cluster's.
            let options = TakeOptions { accepts_loss: is_recovered, adopts_uploads: is_recovered };
            let result = Box::pin(take_store(broker, options)).await;
            cluster.trace.with_source(host.name).event(format_args!("claimed the store: {result:?}"));
        }
    }
}
