//! Three whole nodes and their clients, tormented by seed, with everything that must hold checked while it runs.
//!
//! ```text
//!   FOUNDING ─► STORM: faults, writing, reading ─► CALM: all heal ─► DRAINING ─► READING anew ─► OVER
//!                                                                    converged?
//! ```
//!
//! The nodes are `dohle::node::Node` as the command line starts it, on simulated seams; clients come through the Kafka
//! port. Checks look from outside: at the clients' history (`history`), at what the nodes say of themselves (`watch`),
//! at the bytes on the disks (`replicas`). A consumer group reads along (`members`), and what its coordinator tells is
//! judged (`groups`). Beside the topic that all of these are about, others come and go (`namesakes`).

mod classic_member;
mod clients;
mod consumer_member;
mod drills;
mod faults;
mod groups;
mod history;
mod members;
mod namesakes;
mod news;
mod node;
mod plan;
mod replicas;
mod transactions;
mod watch;

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use dohle::base::ids::{Offset, PartitionIndex};
use dohle::client::ClientError;
use dohle::metadata::partitions::Partition as Assigned;
use turmoil::Sim;

use crate::runner::{Figures, Report, Worth, shortfall};
use crate::world::Machine;
use crate::world::dice::Dice;
use crate::world::logs::{self, Alarms};
use crate::world::trace::Trace;
use faults::Faults;
use groups::{Group, Positions};
use history::{History, Written};
use namesakes::Namesakes;
use news::News;
use node::{NAMES, Place};
pub use plan::{GroupProtocol, Plan, Workload};
use replicas::Committed;
use transactions::{CommitOrder, Outcomes};
use watch::Watch;

const TOPIC: &str = "t";
const PARTITIONS: i32 = 3;
/// A topic of one partition that is rather led than complete: unclean elections may take from it what they like. All
/// that has to hold for it is that its replicas are the same in the end.
const UNCLEAN: &str = "unclean";
const MIN_INSYNC: usize = 2;
const CLIENTS: [&str; 3] = ["writer", "reader", "group"];

const STEP: Duration = Duration::from_millis(1);
const LATENCY_MIN: Duration = Duration::from_millis(1);
const LATENCY_MAX: Duration = Duration::from_millis(5);

const FOUNDING_MAX: Duration = Duration::from_secs(20);
const STORM: Duration = Duration::from_secs(28);
/// When somebody else has to have led something.
const DEPOSITION: Duration = Duration::from_secs(22);
/// From this point of the storm on, the next node to be sent a transaction marker is killed, once. The fault comes last
/// because any later change of coordinator would resend the marker and hide a missing retry.
const MARKER_CRASH: Duration = Duration::from_secs(27);
/// The minimum length of the calm phase. It lasts longer if the clients have not done enough work yet.
const CALM: Duration = Duration::from_secs(3);
/// The figures that grow as long as clients work on a healthy cluster.
const WORKLOAD_FIGURES: [&str; 3] = ["acknowledged", "offset commits", "committed transactions"];
/// The longest time for which clients may make no progress after the faults have healed.
const STALL_MAX: Duration = Duration::from_secs(15);
const CONVERGENCE_MAX: Duration = Duration::from_secs(30);
const READING_MAX: Duration = Duration::from_secs(10);
/// How often the logs are read from the disks.
const LOGS_EVERY: Duration = Duration::from_millis(250);
/// After so many violations a run is not worth going on with.
const VIOLATIONS_MAX: usize = 10;

/// Where a run is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Phase {
    Founding,
    Storm,
    Calm,
    /// Nothing new is written.
    Draining,
    Reading,
    Over,
}

/// What is shared between the simulated hosts and the checks. Nothing of it is visible to the code under test.
pub struct Cluster {
    pub places: Vec<Place>,
    pub workload: Workload,
    pub plan: Plan,
    pub trace: Trace,
    phase: Mutex<(Phase, Duration)>,
    history: Mutex<History>,
    namesakes: Mutex<Namesakes>,
    group: Mutex<Group>,
    outcomes: Mutex<Outcomes>,
    /// How far each partition reaches in the end.
    ends: Mutex<Positions>,
    /// The same of the topic that transactions write to.
    output_ends: Mutex<Positions>,
    violations: Mutex<Vec<String>>,
}

impl Cluster {
    fn new(dice: &Dice, trace: &Trace, workload: Workload) -> Self {
        let places = NAMES.map(|name| Place::new(name, Machine::new(name, &dice.fork(), trace).paced()));
        let plan = Plan::throw(dice);
        Self {
            places: places.into(),
            workload,
            group: Mutex::new(Group::of(plan.group_protocol)),
            plan,
            trace: trace.clone(),
            phase: Mutex::new((Phase::Founding, Duration::ZERO)),
            history: Mutex::default(),
            namesakes: Mutex::default(),
            outcomes: Mutex::default(),
            ends: Mutex::default(),
            output_ends: Mutex::default(),
            violations: Mutex::default(),
        }
    }

    pub fn phase(&self) -> Phase {
        self.phase.lock().expect("no check panics").0
    }

    /// When the present phase began.
    fn phase_began(&self) -> Duration {
        self.phase.lock().expect("no check panics").1
    }

    pub fn enter(&self, phase: Phase) {
        self.enter_at(phase, turmoil::sim_elapsed().expect("hosts live in simulated time"));
    }

    fn enter_at(&self, phase: Phase, now: Duration) {
        self.trace.of("phase").at(now.as_micros(), format_args!("{phase:?}"));
        *self.phase.lock().expect("no check panics") = (phase, now);
    }

    pub fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().expect("no check panics")
    }

    pub fn namesakes(&self) -> MutexGuard<'_, Namesakes> {
        self.namesakes.lock().expect("no check panics")
    }

    pub fn group(&self) -> MutexGuard<'_, Group> {
        self.group.lock().expect("no check panics")
    }

    pub fn outcomes(&self) -> MutexGuard<'_, Outcomes> {
        self.outcomes.lock().expect("no check panics")
    }

    pub fn violated(&self, what: String) {
        self.trace.of("CHECK").event(&what);
        self.violations.lock().expect("no check panics").push(what);
    }

    pub fn hold(&self, rule: Result<(), String>) {
        if let Err(what) = rule {
            self.violated(what);
        }
    }

    fn violations(&self) -> Vec<String> {
        self.violations.lock().expect("no check panics").clone()
    }

    /// A writer has been told what became of a record.
    pub fn on_told(&self, written: Written, told: Result<Offset, ClientError>) {
        let mut history = self.history();
        history.outstanding -= 1;
        let kept = match told {
            Ok(offset) => history.on_acknowledged(written, offset),
            Err(_) => {
                history.on_given_up();
                Ok(())
            }
        };
        drop(history);
        self.hold(kept);
    }

    pub fn has_read_all(&self, reader: &str) -> bool {
        let ends = self.ends.lock().expect("no check panics");
        let history = self.history();
        self.phase() >= Phase::Reading && ends.iter().all(|(index, end)| history.next(reader, *index) >= *end)
    }

    /// The same of a partition that transactions write to.
    pub fn has_read_output(&self, reader: &'static str, index: PartitionIndex) -> bool {
        let end = self.output_ends.lock().expect("no check panics").get(&index).copied();
        self.phase() >= Phase::Reading && end.is_none_or(|end| self.outcomes().next(reader, index) >= end)
    }
}

pub const WORTH: Worth = Worth {
    each: &[
        ("acknowledged", 500),
        ("leader changes", 1),
        ("simulated seconds", 30),
        ("offset commits", 20),
        ("group generations", 3),
    ],
    somewhere: &[
        "truncations",
        "machine crashes",
        "wiped disks",
        "clock jumps",
        "pauses",
        "slow disks",
        "slow links",
        "held links",
        "drains",
        "votes taken",
        "reassignments",
        "segment rolls",
        "full disks",
        "compacted logs",
        "deleted topics",
        "unclean elections",
    ],
};

/// The same where transactions are processed.
pub const WORTH_OF_TRANSACTIONS: Worth = Worth {
    each: &[("acknowledged", 200), ("leader changes", 1), ("simulated seconds", 30), ("committed transactions", 10)],
    somewhere: &["aborted transactions", "machine crashes", "segment rolls"],
};

pub fn run(seed: u64, workload: Workload, trace: Trace) -> Report {
    let dice = Dice::new(seed);
    let alarms = logs::listen(&trace);
    let cluster = Arc::new(Cluster::new(&dice, &trace, workload));
    let mut sim = turmoil::Builder::new()
        .rng_seed(dice.number())
        .simulation_duration(Duration::from_secs(600))
        .tick_duration(STEP)
        .min_message_latency(LATENCY_MIN)
        .max_message_latency(LATENCY_MAX)
        .tcp_capacity(1 << 16)
        .build();
    for (place, name) in NAMES.iter().enumerate() {
        let cluster = Arc::clone(&cluster);
        sim.host(*name, move || node::run(Arc::clone(&cluster), place));
    }
    let client = |name: &str| Machine::new(name, &dice.fork(), &trace);
    sim.client(CLIENTS[0], clients::write(Arc::clone(&cluster), client(CLIENTS[0]), dice.fork()));
    sim.client(CLIENTS[1], clients::read(Arc::clone(&cluster), client(CLIENTS[1])));
    let (machine, throws) = (client(CLIENTS[2]), dice.fork());
    match workload {
        Workload::Records => sim.client(CLIENTS[2], members::consume(Arc::clone(&cluster), machine, throws)),
        Workload::Transactions => sim.client(CLIENTS[2], transactions::process(Arc::clone(&cluster), machine, throws)),
    }
    let mut driver = Driver {
        cluster: Arc::clone(&cluster),
        alarms,
        watch: Watch::new(trace.of("facts"), cluster.plan.is_fsync, cluster.plan.is_compacted),
        committed: Committed::default(),
        news: News::default(),
        commit_order: CommitOrder::default(),
        faults: None,
        dice: dice.fork(),
        logs_at: Duration::ZERO,
        is_marker_crash_done: false,
        progress: None,
    };
    driver.drive(&mut sim);
    driver.report(&sim)
}

/// Steps the simulation, hurts it, and checks what must hold.
struct Driver {
    cluster: Arc<Cluster>,
    alarms: Alarms,
    watch: Watch,
    committed: Committed,
    news: News,
    commit_order: CommitOrder,
    faults: Option<Faults>,
    dice: Dice,
    logs_at: Duration,
    is_marker_crash_done: bool,
    /// The last reported shortfall of work in the calm phase, and when it last changed.
    progress: Option<(String, Duration)>,
}

impl Driver {
    fn drive(&mut self, sim: &mut Sim<'_>) {
        while self.cluster.violations().len() < VIOLATIONS_MAX {
            match sim.step() {
                Ok(true) => return,
                Ok(false) => self.after_step(sim),
                Err(error) => return self.violated(sim, format!("the simulation broke: {error}")),
            }
        }
    }

    fn after_step(&mut self, sim: &mut Sim<'_>) {
        let now = sim.elapsed();
        for place in &self.cluster.places {
            // What a process that has ended leaves behind is a port that refuses.
            if place.slot().has_ended && sim.is_host_running(place.name) {
                sim.crash(place.name);
            }
        }
        self.check(sim);
        let lasted = now - self.cluster.phase_began();
        match self.cluster.phase() {
            Phase::Founding if lasted > FOUNDING_MAX => self.give_up(sim, "there is no cluster"),
            Phase::Storm => self.storm(sim, lasted),
            Phase::Calm if lasted >= CALM && lasted.as_millis().is_multiple_of(100) => self.finish_workload(sim),
            Phase::Draining if self.restores_replicas(lasted) || self.restores_votes(lasted) => {}
            Phase::Draining => match self.unsettled() {
                None => self.settle(sim),
                Some(why) if lasted > CONVERGENCE_MAX => self.give_up(sim, &format!("it did not converge: {why}")),
                Some(_) => {}
            },
            Phase::Reading if lasted > READING_MAX => self.give_up(sim, "not everything could be read"),
            _ => {}
        }
    }

    /// Ends the calm phase once the clients have done the minimum of work for a run, and fails the run if they stall.
    /// Overlapping faults can keep the cluster unavailable for most of the storm.
    fn finish_workload(&mut self, sim: &Sim<'_>) {
        let worth = match self.cluster.workload {
            Workload::Records => WORTH,
            Workload::Transactions => WORTH_OF_TRANSACTIONS,
        };
        let minimums = worth.each.iter().filter(|(name, _)| WORKLOAD_FIGURES.contains(name));
        let Some(shortfall) = shortfall(minimums, &self.figures(sim)) else {
            return self.cluster.enter_at(Phase::Draining, sim.elapsed());
        };
        match &self.progress {
            Some((last, since)) if *last == shortfall => {
                if sim.elapsed() - *since > STALL_MAX {
                    self.give_up(sim, &format!("no progress for {STALL_MAX:?} after the faults healed: {shortfall}"));
                }
            }
            _ => self.progress = Some((shortfall, sim.elapsed())),
        }
    }

    /// Has partitions whose move has ended get their replicas back, once a second: an order to do so may have found no
    /// controller. A move that is under way has to end by itself.
    fn restores_replicas(&self, lasted: Duration) -> bool {
        let is_moved = |partition: &Assigned| partition.replicas.len() < NAMES.len() && !partition.is_reassigned();
        let moved: Vec<_> =
            self.watch.partitions().filter(|(_, partition)| is_moved(partition)).map(|(index, _)| index).collect();
        if lasted.as_millis().is_multiple_of(1_000) {
            moved.iter().for_each(|index| faults::reassign(&self.cluster, &self.watch, index.0 as usize, None));
        }
        !moved.is_empty() && lasted <= CONVERGENCE_MAX
    }

    /// Asks for the votes that were taken until every node votes, also one whose disk was wiped; false once all do.
    fn restores_votes(&self, lasted: Duration) -> bool {
        let do_all_vote = faults::do_all_vote(&self.cluster, &self.watch);
        if !do_all_vote && lasted.as_millis().is_multiple_of(1_000) {
            (0..NAMES.len()).for_each(|place| faults::give_vote(&self.cluster, &self.watch, place));
        }
        !do_all_vote && lasted <= CONVERGENCE_MAX
    }

    fn storm(&mut self, sim: &mut Sim<'_>, lasted: Duration) {
        let begun = sim.elapsed() - lasted;
        let trace = self.cluster.trace.of("faults");
        let faults = self.faults.get_or_insert_with(|| Faults::new(self.dice.fork(), trace, begun));
        if lasted == DEPOSITION && self.watch.leader_changes() == 0 {
            faults.depose(sim, &self.cluster, &mut self.watch);
        }
        if lasted >= MARKER_CRASH
            && !self.is_marker_crash_done
            && let Some(at) = self.commit_order.marker_recipient
        {
            self.is_marker_crash_done = true;
            faults.crash_and_restart(sim, &self.cluster, &mut self.watch, at);
        }
        if lasted < STORM {
            return faults.step(sim, &self.cluster, &mut self.watch);
        }
        faults.heal(sim, &self.cluster, &mut self.watch);
        self.cluster.enter_at(Phase::Calm, sim.elapsed());
    }

    fn check(&mut self, sim: &Sim<'_>) {
        let mut wrong = self.watch.look(&self.cluster.places, sim.elapsed());
        for (index, offset) in std::mem::take(&mut self.cluster.history().fresh) {
            let copies = self.watch.copies(index, offset);
            if copies < MIN_INSYNC {
                wrong.push(format!("{index}:{offset} was acknowledged with {copies} copies"));
            }
        }
        if let Some(faults) = &self.faults {
            let newest = self.watch.newest().applied();
            wrong.extend(self.news.check(&self.cluster.places, newest, faults, sim.elapsed()));
        }
        if self.cluster.workload == Workload::Transactions {
            wrong.extend(self.commit_order.check(&self.cluster.places, self.watch.newest()));
        }
        if sim.elapsed() >= self.logs_at {
            self.logs_at = sim.elapsed() + LOGS_EVERY;
            wrong.extend(self.committed.check(&self.cluster, &self.watch));
            wrong.extend(self.cluster.namesakes().check(&self.cluster.places, &self.watch));
        }
        for (who, what) in self.alarms.take() {
            let place = self.cluster.places.iter().find(|place| place.name == who);
            if !place.is_some_and(|place| place.slot().is_excused) {
                wrong.push(format!("{who} said: {what}"));
            }
        }
        wrong.into_iter().for_each(|what| self.violated(sim, what));
    }

    /// What has not come to rest yet.
    fn unsettled(&self) -> Option<String> {
        let outstanding = self.cluster.history().outstanding;
        if outstanding > 0 {
            return Some(format!("{outstanding} records are under way"));
        }
        if !self.cluster.namesakes().are_over {
            return Some("a topic is being made or deleted".to_owned());
        }
        if !faults::do_all_vote(&self.cluster, &self.watch) {
            return Some("not every node votes in the quorum".to_owned());
        }
        let newest = self.watch.newest().applied();
        for place in &self.cluster.places {
            let Some(inside) = place.inside() else { return Some(format!("{} is not up", place.name)) };
            if inside.broker.image().applied() < newest {
                return Some(format!("{} has old metadata", place.name));
            }
        }
        for (index, partition) in self.watch.partitions() {
            if partition.state.leader.is_none() || partition.state.isr.len() < NAMES.len() || partition.is_reassigned()
            {
                let replicas = [0, 1, 2].map(|place| self.watch.replica(place, index));
                return Some(format!("{index} is {:?}, {replicas:#?}", partition.state));
            }
            let replicas: Vec<_> = (0..NAMES.len()).map(|place| self.watch.replica(place, index)).collect();
            let end = replicas[0].map(|replica| replica.end);
            let is_level = |replica: &Option<watch::Replica>| {
                replica.is_some_and(|replica| Some(replica.end) == end && Some(replica.high_watermark) == end)
            };
            if !replicas.iter().all(is_level) {
                return Some(format!("{index} is not level: {replicas:?}"));
            }
        }
        let is_grouped = self.cluster.workload == Workload::Records || self.cluster.plan.is_shared;
        let group = || self.cluster.group().unsettled(&self.ends()).filter(|_| is_grouped);
        let output = || match self.cluster.workload {
            Workload::Records => self.unsettled_unclean(),
            Workload::Transactions => {
                let open = || transactions::unsettled(&self.cluster.places, self.watch.newest());
                let unprocessed = || self.cluster.outcomes().unsettled(&self.ends());
                self.commit_order.incomplete().or_else(unprocessed).or_else(open)
            }
        };
        // Brokers remove directories in the background.
        let strays = || namesakes::strays(&self.cluster.places, &self.watch).pop();
        output().or_else(group).or_else(strays)
    }

    /// How far each partition reaches; to be asked when all replicas are level.
    fn ends(&self) -> Positions {
        let end = |index| self.watch.replica(0, index).expect("all replicas are level").end;
        self.watch.partitions().map(|(index, _)| (index, end(index))).collect()
    }

    /// The same of the topic that has lost something.
    fn unsettled_unclean(&self) -> Option<String> {
        let topic = self.watch.newest().topics().named(UNCLEAN)?;
        let ends = |place: &Place| {
            let partition = place.inside()?.broker.partition(topic.id, PartitionIndex(0)).ok()?;
            Some((partition.log_ends().end, partition.checkpoint()[0]))
        };
        let ends: Vec<_> = self.cluster.places.iter().map(ends).collect();
        let end = ends[0].map(|(end, _)| end);
        let state = topic.partition(PartitionIndex(0)).map(|partition| partition.state);
        let is_whole = state.is_some_and(|state| state.isr.len() == NAMES.len());
        let is_level = ends.iter().all(|it| it.is_some_and(|(its_end, committed)| Some(its_end.min(committed)) == end));
        (!is_whole || !is_level).then(|| format!("{UNCLEAN} is {state:?}, its replicas end at {ends:?}"))
    }

    fn settle(&mut self, sim: &Sim<'_>) {
        if let Err(why) = replicas::all_equal(&self.cluster.places) {
            self.violated(sim, why);
        }
        namesakes::strays(&self.cluster.places, &self.watch).into_iter().for_each(|why| self.violated(sim, why));
        *self.cluster.ends.lock().expect("no check panics") = self.ends();
        if self.cluster.workload == Workload::Transactions {
            let ends = transactions::ends(&self.cluster.places[0], self.watch.newest());
            *self.cluster.output_ends.lock().expect("no check panics") = ends;
        }
        self.cluster.enter_at(Phase::Reading, sim.elapsed());
    }

    fn give_up(&self, sim: &Sim<'_>, why: &str) {
        self.violated(sim, why.to_owned());
        // Nothing more is to be learned: the clients end, and with them the run.
        self.cluster.enter_at(Phase::Over, sim.elapsed());
    }

    fn violated(&self, sim: &Sim<'_>, what: String) {
        self.cluster.trace.of("CHECK").at(sim.elapsed().as_micros(), &what);
        self.cluster.violations.lock().expect("no check panics").push(what);
    }

    fn report(self, sim: &Sim<'_>) -> Report {
        let figures = self.figures(sim);
        let history = self.cluster.history();
        let mut violations = self.cluster.violations();
        let outcomes = self.cluster.outcomes();
        if violations.is_empty() {
            violations.extend(history.missing(clients::AFTERWARDS));
        }
        if violations.is_empty() && self.cluster.workload == Workload::Transactions {
            violations
                .extend(outcomes.missing(clients::AFTERWARDS, &self.cluster.ends.lock().expect("no check panics")));
        }
        Report { figures, violations }
    }

    fn figures(&self, sim: &Sim<'_>) -> Figures {
        let (history, group, outcomes) = (self.cluster.history(), self.cluster.group(), self.cluster.outcomes());
        let figures = [
            ("simulated seconds", sim.elapsed().as_secs()),
            ("acknowledged", history.acknowledged() as u64),
            ("given up", history.given_up() as u64),
            ("leader changes", self.watch.leader_changes() as u64),
            ("truncations", self.watch.truncations as u64),
            ("segment rolls", replicas::rolls(&self.cluster.places) as u64),
            ("compacted logs", replicas::compacted(&self.cluster.places) as u64),
            ("deleted topics", self.cluster.namesakes().deleted),
            ("unclean elections", self.watch.unclean_elections as u64),
            ("offset commits", group.commits),
            ("group generations", group.generations() as u64),
            ("committed transactions", outcomes.commits()),
            ("aborted transactions", outcomes.aborted),
        ];
        let counts = self.faults.iter().flat_map(|faults| faults.counts.iter().map(|(name, count)| (*name, *count)));
        figures.into_iter().chain(counts).map(|(name, count)| (name.to_owned(), count)).collect()
    }
}
