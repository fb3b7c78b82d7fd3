//! The suite of tiered storage, whose tiny segments reach the store and leave the disks within about a second.
//!
//! Of every `CYCLE` seeds, the first ones each run a scripted scenario (`scenarios.rs`, `clones.rs`), which consists of
//! the steps in `steps.rs`. The others are runs of the mixed suite with tiered topics (`cluster/tiering.rs`).
//! `checks.rs` watches the store in both, and the store is flaky unless a scenario changes that.

mod checks;
mod clones;
mod scenarios;
mod steps;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dohle::broker::Broker;

use crate::accidents::test_cluster::{Outcome, TestCluster};
use crate::cluster::{self, Workload};
use crate::hosts::Host;
use crate::runner::{Coverage, Report, Stats};
use crate::world::logs::{self, CapturedErrors};
use crate::world::remote_store::{Condition, STORE_URL, SimStore};
use crate::world::rng::SharedRng;
use crate::world::trace::Trace;
pub use checks::{StoreChecker, reports_damage};

type Scenario = fn(&mut TestCluster<'_>, &Storage) -> Outcome;

const SCENARIOS: [(&str, Scenario); 11] = [
    ("the store goes down", scenarios::store_goes_down),
    ("a stale replica is elected", scenarios::stale_replica_is_elected),
    ("a leader freezes during an upload", scenarios::leader_freezes_during_an_upload),
    ("records are deleted, and tiering is switched off and on", scenarios::records_are_given_up),
    ("topics are deleted", scenarios::topics_are_deleted),
    ("objects are damaged", scenarios::objects_are_damaged),
    ("old metadata is restored", scenarios::old_metadata_is_restored),
    ("a copy of the cluster starts", scenarios::copy_of_the_cluster_starts),
    ("a lost cluster is restored from the store", scenarios::lost_cluster_is_restored),
    ("a clone runs while the original is stopped", clones::clone_runs_alone),
    ("a clone replaces the original", clones::clone_replaces_the_original),
];

/// The number of seeds after which the scenarios repeat.
pub const CYCLE: u64 = 14;

pub const COVERAGE: Coverage = Coverage {
    min_per_run: &[("acknowledged", 10), ("remote segments", 2), ("remote reads", 1)],
    required_in_set: &["deleted objects", "writes after failures", "store outages", "damaged objects"],
};

/// The event that a cluster logs as an error when it finds a claim that its metadata lacks.
pub const STORE_LOST: &str = "remote.store_lost";

/// Returns the settings of a node that uses the store. Clocks jump, so by default no record expires.
pub fn node_settings() -> [String; 4] {
    [
        format!("dohle.remote.url={STORE_URL}"),
        "dohle.remote.check.interval.ms=400".to_owned(),
        "log.retention.check.interval.ms=200".to_owned(),
        "log.retention.ms=-1".to_owned(),
    ]
}

/// Returns `node_settings` as command-line flags.
pub fn node_flags() -> String {
    node_settings().map(|setting| format!("--set {setting}")).join(" ")
}

/// The store of a scenario, and what observes it.
struct Storage {
    store: SimStore,
    checker: Rc<RefCell<StoreChecker>>,
    errors: CapturedErrors,
    trace: Trace,
}

pub fn run(seed: u64, trace: Trace) -> Report {
    let Some((name, scenario)) = SCENARIOS.get(((seed - 1) % CYCLE) as usize) else {
        return cluster::run(seed, Workload::tiered(&SharedRng::new(!seed)), trace);
    };
    let errors = logs::capture(&trace);
    let mut cluster = TestCluster::new(SharedRng::new(seed), &trace);
    let storage = Storage::attach(&mut cluster, errors, &trace);
    let outcome = scenario(&mut cluster, &storage).and_then(|()| steps::finish(&mut cluster, &storage));

    let mut violations = Vec::from_iter(outcome.err().map(|reason| format!("{name}: {reason}")));
    for (host, message) in storage.errors.take() {
        if !reports_damage(&storage.store, &message) && !message.contains(STORE_LOST) {
            violations.push(format!("{host} logged an unexpected error: {message}"));
        }
    }
    let now = cluster.hosts.sim.elapsed();
    violations.iter().for_each(|violation| trace.with_source("CHECK").event_at(now.as_micros(), violation));

    let counts = [("acknowledged", cluster.written), ("simulated seconds", now.as_secs())];
    let counts = storage.store.counts().into_iter().chain(counts);
    let stats: Stats = counts.map(|(name, count)| (name.to_owned(), count)).collect();
    Report { stats, violations }
}

impl Storage {
    /// Gives all hosts of a cluster that has not started yet a store, which is checked after every step.
    fn attach(cluster: &mut TestCluster<'_>, errors: CapturedErrors, trace: &Trace) -> Self {
        let store = SimStore::new(cluster.rng.fork(), trace);
        store.set_condition(Condition::Flaky);
        cluster.hosts.all.iter().for_each(|host| host.machine.connect_store(&store));
        cluster.extra_flags = format!(
            "{} --set offsets.topic.num.partitions=1 --set transaction.state.log.num.partitions=1",
            node_flags()
        );

        let checker = Rc::new(RefCell::new(StoreChecker::new(&store)));
        let storage = Self { store: store.clone(), checker: Rc::clone(&checker), errors, trace: trace.clone() };
        cluster.hosts.after_step = Some(Box::new(move |now: Duration, all: &[Arc<Host>]| {
            let destroyed = store.step(now);
            let brokers: Vec<Broker> = all.iter().filter_map(|host| host.broker()).collect();
            let violations = checker.borrow_mut().check(now, &destroyed, &brokers);
            if violations.is_empty() { Ok(()) } else { Err(violations.join("\n")) }
        }));
        storage
    }
}
