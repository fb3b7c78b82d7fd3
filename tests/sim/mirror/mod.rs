//! Simulates a mirror between two clusters, from the first copy until the applications have moved.
//!
//! ```text
//!   create the mirror ─► copy, under faults ─► promote, planned or forced ─► continue on the mirror ─► final checks
//! ```
//!
//! An operator (`operator.rs`) takes these steps and moves the clients (`clients.rs`). `site.rs` records what the
//! replicas of each cluster have committed, and `checks.rs` compares the two. None of them causes a fault. The mirror
//! suite has its own faults (`suite.rs`), and the mixed suite copies into its usual cluster (`cluster/mirroring.rs`).
//!
//! A [`Scenario`] adds steps to some runs of the mirror suite: `single_topic.rs`, `reversal.rs`, `acls.rs` and
//! `schemas.rs`.

mod acls;
mod checks;
mod clients;
mod deleted_copy;
mod doubtful;
mod faults;
mod incidents;
mod observed_log;
mod operator;
mod reversal;
mod schemas;
mod single_topic;
mod site;
mod suite;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::future::pending;
use std::time::Duration;

use dohle::base::ids::PartitionIndex;
use dohle::metadata::Image;
use dohle::metadata::mirrors::MirrorProgress;
use futures_util::future::{LocalBoxFuture, join_all};
use tokio::time::sleep;
use turmoil::Sim;

use crate::world::rng::SharedRng;
use crate::world::trace::Trace;
use checks::History;
pub use operator::{operate, tier_topics};
use schemas::SchemaHistory;
pub use site::{Site, node_flags};
pub use suite::{COVERAGE, run};

pub const INPUT: &str = "m-input";
/// The application deletes the records of this topic once it has processed them, as Kafka Streams does.
pub const MIDDLE: &str = "m-middle";
pub const OUTPUT: &str = "m-output";
/// A compacted topic with tombstones.
pub const STATE: &str = "m-state";
/// A topic that is created, and later expanded, while the mirror runs.
const LATE: &str = "m-late";
/// The only topic whose source may misbehave. See `incidents.rs`.
const FRAGILE: &str = "m-fragile";

/// The topics that exist before the mirror does.
const INITIAL_TOPICS: [&str; 4] = [INPUT, MIDDLE, OUTPUT, STATE];
/// The topics that are tiered on both sides, if the clusters have a store.
const TIERED_TOPICS: [&str; 3] = [INPUT, MIDDLE, OUTPUT];
/// The number of partitions of each initial topic.
const PARTITIONS: i32 = 2;

/// The interval between two calls of [`Mirroring::step`].
pub const STEP_INTERVAL: Duration = Duration::from_millis(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// The settings that vary by seed, other than the faults.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    pub is_forced: bool,
    /// Whether the source is cut off for good when the promotion is due.
    pub loses_source: bool,
    /// Whether the source gets a new topic, a new partition and a new setting.
    pub has_topic_changes: bool,
}

impl Plan {
    pub fn new(rng: &SharedRng, is_forced: bool, has_topic_changes: bool) -> Self {
        Self { is_forced, loses_source: is_forced && rng.chance(75), has_topic_changes }
    }
}

/// The steps that a run adds to the promotion of the whole mirror. The default adds none.
#[derive(Clone, Copy, Default)]
struct Scenario {
    handover: Handover,
    /// Whether the mirror copies ACLs. The promotion must then be a planned one.
    has_acls: bool,
    /// Whether both clusters have a schema registry. The mirror must then be promoted as a whole.
    has_schemas: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Handover {
    #[default]
    Whole,
    /// One topic is promoted before the others. The source must not be lost.
    OneTopicFirst,
    /// The clusters swap their roles. The promotion must be a planned one, and the source's topics must not change.
    Reversal,
}

/// The state that a suite shares with the operator, the clients and the checks.
pub struct Mirroring {
    source: Site,
    mirror: Site,
    plan: Plan,
    scenario: Scenario,
    trace: Trace,
    /// Whether the suite wants the operator to promote the mirror.
    pub is_promotion_due: Cell<bool>,
    /// Whether the suite has ended its faults.
    pub is_calm: Cell<bool>,
    /// Whether the suite wants the mirror to be paused.
    wants_pause: Cell<bool>,
    is_source_cut_off: Cell<bool>,
    /// Whether `deleted_copy.rs` has deleted the output, and the metadata does not claim that it is back.
    lacks_output: Cell<bool>,
    /// The event that the operator is waiting for, or `None` once the final checks have run.
    awaited: RefCell<Option<String>>,
    history: RefCell<History>,
    schemas: RefCell<SchemaHistory>,
    counts: RefCell<BTreeMap<&'static str, u64>>,
    violations: RefCell<Vec<String>>,
}

impl Mirroring {
    pub fn new(source: Site, mirror: Site, plan: Plan, trace: &Trace) -> Self {
        trace.with_source("plan").event_at(0, format_args!("mirroring with {plan:?}"));
        Self {
            source,
            mirror,
            plan,
            scenario: Scenario::default(),
            trace: trace.with_source("mirror"),
            is_promotion_due: Cell::new(false),
            is_calm: Cell::new(false),
            wants_pause: Cell::new(false),
            is_source_cut_off: Cell::new(false),
            lacks_output: Cell::new(false),
            awaited: RefCell::new(Some("its start".to_owned())),
            history: RefCell::default(),
            schemas: RefCell::default(),
            counts: RefCell::default(),
            violations: RefCell::default(),
        }
    }

    /// Observes both clusters, and cuts the source off when that is due. Returns the violations since the last call.
    pub fn step(&self, sim: &Sim<'_>) -> Vec<String> {
        self.source.observe();
        self.mirror.observe();
        self.check(checks::check_no_stop(&self.mirror.image()));
        self.check(checks::check_no_stop(&self.source.image()));
        if self.plan.loses_source && self.is_promotion_due.get() && !self.is_source_cut_off.replace(true) {
            self.trace.event_at(sim.elapsed().as_micros(), "cutting the source off");
            self.links().into_iter().for_each(|(from, to)| sim.partition(from, to));
        }
        self.violations.take()
    }

    /// Returns every pair of a source host and a mirror host.
    fn links(&self) -> Vec<(&'static str, &'static str)> {
        let mut links = Vec::new();
        for from in self.source.hosts {
            links.extend(self.mirror.hosts.iter().map(|to| (*from, *to)));
        }
        links
    }

    /// Returns whether the promotion is a forced one, by the plan or because the metadata has been recovered.
    fn is_forced(&self) -> bool {
        self.plan.is_forced || self.mirror.image().mirrors().iter().any(|mirror| mirror.is_recovered)
    }

    pub fn is_done(&self) -> bool {
        self.awaited.borrow().is_none()
    }

    /// Describes what the operator is waiting for, and then the state of each copy on a line of its own.
    pub fn describe(&self) -> String {
        let awaited = self.awaited.borrow().clone().unwrap_or_else(|| "nothing".to_owned());
        let mut lines = vec![format!("the mirror's operator is waiting for {awaited}")];
        let image = self.mirror.image();
        lines.extend(image.mirrors().iter().map(|mirror| format!("the mirror is paused: {}", mirror.is_paused)));
        for topic in image.topics().iter_by_name() {
            let Some(link) = image.mirrors().topic(topic.id) else { continue };
            for (index, partition) in topic.partitions() {
                let there = self.source.log(&topic.name, index).next;
                let here = self.mirror.log(&topic.name, index).next;
                lines.push(format!(
                    "{}-{index}: {:?}, committed to {there} at the source and {here} here, leader {:?}, {:?}",
                    topic.name,
                    link.phase,
                    partition.state.leader,
                    link.progress(index),
                ));
            }
        }
        let source = self.source.image();
        lines.extend(source.mirrors().topics().map(|(_, link)| format!("the old primary has {link:?}")));
        lines.join("\n")
    }

    pub fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.counts.borrow().clone()
    }

    fn count(&self, name: &'static str, amount: usize) {
        *self.counts.borrow_mut().entry(name).or_default() += amount as u64;
    }

    fn check(&self, result: Result<(), String>) {
        self.violations.borrow_mut().extend(result.err());
    }

    /// Records what the operator is waiting for, so that a run which times out can report it.
    fn announce(&self, awaited: impl Display) {
        self.trace.event(format_args!("waiting for {awaited}"));
        *self.awaited.borrow_mut() = Some(awaited.to_string());
    }

    /// Makes the operator wait. There is no deadline here, because only the suite knows when the faults end.
    async fn wait_for(&self, awaited: &str, condition: impl Fn() -> bool) {
        self.announce(awaited);
        poll_until(condition).await;
    }

    /// Like [`Self::wait_for`], but a run that times out also reports the last error of `check`.
    async fn wait_until_ok(&self, awaited: &str, check: impl Fn() -> Result<(), String>) {
        self.announce(awaited);
        while let Err(reason) = check() {
            *self.awaited.borrow_mut() = Some(format!("{awaited}, but {reason}"));
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the progress of a copied partition, if the mirror has its topic.
    fn progress(&self, name: &str, index: PartitionIndex) -> Option<MirrorProgress> {
        let image = self.mirror.image();
        let link = image.mirrors().topic(image.topics().named(name)?.id)?;
        Some(link.progress(index))
    }
}

pub fn has_initial_topics(image: &Image) -> bool {
    INITIAL_TOPICS.iter().all(|name| image.topics().named(name).is_some())
}

pub fn has_tiered_topics(image: &Image) -> bool {
    TIERED_TOPICS.iter().all(|name| is_tiered(image, name))
}

fn is_tiered(image: &Image, name: &str) -> bool {
    image.topics().named(name).is_some_and(|topic| image.configs().is_tiering_enabled(topic.id))
}

fn partitions() -> impl Iterator<Item = PartitionIndex> {
    (0..PARTITIONS).map(PartitionIndex)
}

async fn poll_until(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(POLL_INTERVAL).await;
    }
}

/// Runs the `background` tasks until `foreground` has finished, and then drops them wherever they are.
pub async fn run_with_background(background: Vec<LocalBoxFuture<'_, ()>>, foreground: LocalBoxFuture<'_, ()>) {
    let background = async {
        join_all(background).await;
        pending::<()>().await;
    };
    tokio::select! {
        biased;
        () = foreground => {}
        () = background => {}
    }
}
