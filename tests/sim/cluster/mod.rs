//! Simulates three complete nodes and their clients under random faults, and checks invariants after every step.
//!
//! ```text
//!   BOOTSTRAP ─► FAULTS: produce, consume ─► RECOVERY: faults healed ─► DRAINING ─► FINAL READ ─► DONE
//!                                                                       converged?
//! ```
//!
//! Each node is the real `dohle::node::Node`, running on a simulated disk, network and clock. Clients connect to the
//! Kafka port. The checks inspect the clients' history (`history.rs`), the nodes' in-memory state (`monitor.rs`) and
//! the logs on disk (`replicas.rs`). A consumer group (`members.rs`) also reads the topic, and `groups.rs` checks its
//! coordinator's responses. Another topic is repeatedly created and deleted (`recreated_topic.rs`), and a
//! third is deleted and restored (`restored_topic.rs`). Every fourth seed also uses the schema registry (`schemas.rs`).
//!
//! Other workloads replace the group with transactions (`transactions/`) or with restricted users (`security/`). The
//! queue workload adds a share group to the transactions (`queues/`). The mixed suite combines all of these at random,
//! adds recoveries of the metadata (`recovery.rs`), and may leave one fault in place (`faults/operator.rs`). In
//! some of its seeds, the cluster also mirrors a second one (`mirroring.rs`), or has tiered topics (`tiering.rs`).
//! In others, as in the streams suite, the group is a streams group (`streams_member.rs`).

mod classic_member;
mod clients;
mod consumer_member;
mod convergence;
mod fault_scripts;
mod faults;
mod groups;
mod history;
mod liveness;
mod members;
mod metadata_history;
mod mirroring;
mod monitor;
mod node;
mod plan;
mod propagation;
mod queues;
mod recovery;
mod recreated_topic;
mod replicas;
mod restored_topic;
pub mod schemas;
pub mod security;
mod streams_member;
mod tasks;
mod tiering;
pub mod transactions;

use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use dohle::base::ids::{Offset, PartitionIndex};
use dohle::client::ClientError;
use dohle::config::internal_topics::SCHEMAS;
use dohle::metadata::Image;
use dohle::metadata::security::SecurityStage;
use turmoil::Sim;

use crate::runner::{Coverage, Report, Stats, find_shortfall};
use crate::world::Machine;
use crate::world::logs::{self, CapturedErrors};
use crate::world::remote_store::SimStore;
use crate::world::rng::SharedRng;
use crate::world::trace::Trace;
use faults::FaultInjector;
use groups::{GroupChecker, Positions};
use history::{History, RecordId};
use liveness::LivenessChecker;
use mirroring::MixedMirror;
use monitor::Monitor;
pub use node::REGISTRY_PORT;
use node::{NAMES, NodeHost};
pub use plan::{GroupProtocol, Plan, Processing, Protection, Workload};
use propagation::PropagationChecker;
pub use queues::COVERAGE as QUEUE_COVERAGE;
use queues::DeliveryChecker;
use recreated_topic::RecreatedTopic;
use replicas::LogChecker;
use restored_topic::RestoreProgress;
use schemas::SchemaHistory;
pub use security::COVERAGE as SECURITY_COVERAGE;
use security::Security;
pub use streams_member::COVERAGE as STREAMS_COVERAGE;
use tiering::Tiering;
use transactions::{CommitOrder, TxnChecker};

const TOPIC: &str = "t";
const PARTITIONS: i32 = 3;
/// A single-partition topic that allows unclean elections, and so may lose records. The only check is that its replicas
/// are identical at the end.
const UNCLEAN: &str = "unclean";
const MIN_INSYNC: usize = 2;
const CLIENTS: [&str; 3] = ["writer", "reader", "group"];

const STEP: Duration = Duration::from_millis(1);
const MIN_LATENCY: Duration = Duration::from_millis(1);
const MAX_LATENCY: Duration = Duration::from_millis(5);

const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(20);
const FAULT_DURATION: Duration = Duration::from_secs(28);
/// The duration of fault injection in a secured cluster. It is shorter, because each second takes longer to simulate.
const SECURED_FAULT_DURATION: Duration = Duration::from_secs(14);
/// How long before fault injection ends the simulation crashes a partition leader, if no leader has changed yet.
const LEADER_CRASH_BEFORE_END: Duration = Duration::from_secs(6);
/// From this long after fault injection starts, the next node that is sent a transaction marker is killed. This forces
/// the coordinator to retry the marker. It is the last fault, because a coordinator failover would resend the marker
/// anyway.
const MARKER_CRASH_AT: Duration = Duration::from_secs(27);
/// The minimum time for which clients keep producing after all injected faults are repaired.
const MIN_RECOVERY: Duration = Duration::from_secs(3);
/// The names of the required counters that do not measure the clients' progress.
const OTHER_COUNTERS: [&str; 3] = ["leader changes", "simulated seconds", "group generations"];
/// The longest time for which clients may make no progress after the faults have healed.
const MAX_STALL: Duration = Duration::from_secs(15);
const FINAL_READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The same with tiered topics, each of whose many segments takes its own fetch and its own requests to the store.
const TIERED_FINAL_READ_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between checks of the logs on disk.
const LOG_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The number of violations after which a run stops early.
const MAX_VIOLATIONS: usize = 10;

/// The phases of a simulation run, in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Phase {
    Bootstrap,
    Faults,
    Recovery,
    /// Producers have stopped, and the run waits for the cluster to converge.
    Draining,
    FinalRead,
    Done,
}

/// The state shared by the simulated hosts and the checks. The code under test cannot see it.
pub struct Cluster {
    pub hosts: Vec<NodeHost>,
    pub workload: Workload,
    pub plan: Plan,
    pub trace: Trace,
    security: Security,
    /// The object store, if the workload is tiered.
    store: Option<SimStore>,
    phase: Mutex<(Phase, Duration)>,
    history: Mutex<History>,
    recreated: Mutex<RecreatedTopic>,
    restores: Mutex<RestoreProgress>,
    schemas: Mutex<SchemaHistory>,
    group: Mutex<GroupChecker>,
    outcomes: Mutex<TxnChecker>,
    deliveries: Mutex<DeliveryChecker>,
    /// The end offset of each partition of `TOPIC`, taken after producers have stopped and replicas have caught up.
    ends: Mutex<Positions>,
    /// The end offset of each partition of the topic that transactions write to, taken after they have all ended.
    output_ends: Mutex<Positions>,
    /// The host that has a lasting fault, and need not converge.
    excused: Mutex<Option<usize>>,
    /// The newest metadata from before a recovery, if the run has had one.
    replaced_metadata: OnceLock<Arc<Image>>,
    violations: Mutex<Vec<String>>,
}

impl Cluster {
    fn new(rng: &SharedRng, trace: &Trace, workload: Workload) -> Self {
        let machines = NAMES.map(|name| Machine::new(name, &rng.fork(), trace).with_disk_stalls());
        let plan = Plan::random(rng, workload);
        trace.with_source("plan").event_at(0, format_args!("{workload:?}, {plan:?}"));
        let store = workload.is_tiered.then(|| SimStore::new(rng.fork(), trace));
        if let Some(store) = &store {
            machines.iter().for_each(|machine| machine.connect_store(store));
        }
        Self {
            hosts: machines.into_iter().enumerate().map(|(index, machine)| NodeHost::new(index, machine)).collect(),
            workload,
            group: Mutex::new(GroupChecker::new(plan.group_protocol)),
            plan,
            trace: trace.clone(),
            security: Security::new(workload),
            store,
            phase: Mutex::new((Phase::Bootstrap, Duration::ZERO)),
            history: Mutex::default(),
            recreated: Mutex::default(),
            restores: Mutex::default(),
            schemas: Mutex::default(),
            outcomes: Mutex::default(),
            deliveries: Mutex::default(),
            ends: Mutex::default(),
            output_ends: Mutex::default(),
            excused: Mutex::default(),
            replaced_metadata: OnceLock::new(),
            violations: Mutex::default(),
        }
    }

    pub fn phase(&self) -> Phase {
        self.phase.lock().expect("lock poisoned").0
    }

    /// Returns the simulated time at which the run entered its current `Phase`.
    fn phase_start(&self) -> Duration {
        self.phase.lock().expect("lock poisoned").1
    }

    pub fn enter(&self, phase: Phase) {
        self.enter_at(phase, turmoil::sim_elapsed().expect("called from a simulated host"));
    }

    fn enter_at(&self, phase: Phase, now: Duration) {
        self.trace.with_source("phase").event_at(now.as_micros(), format_args!("{phase:?}"));
        *self.phase.lock().expect("lock poisoned") = (phase, now);
    }

    pub fn excused(&self) -> Option<usize> {
        *self.excused.lock().expect("lock poisoned")
    }

    fn excuse(&self, host: Option<usize>) {
        *self.excused.lock().expect("lock poisoned") = host;
    }

    /// Returns the hosts that have no lasting fault.
    pub fn healthy_hosts(&self) -> Vec<&NodeHost> {
        let excused = self.excused();
        self.hosts.iter().filter(|host| Some(host.index) != excused).collect()
    }

    fn on_recovery(&self, replaced: Arc<Image>) {
        assert!(self.replaced_metadata.set(replaced).is_ok(), "a run has at most one recovery");
    }

    pub fn replaced_metadata(&self) -> Option<&Arc<Image>> {
        self.replaced_metadata.get()
    }

    /// Returns the latest metadata that any running broker has applied.
    pub fn newest_image(&self) -> Arc<Image> {
        let images = self.hosts.iter().filter_map(|host| Some(host.node()?.broker.image()));
        images.max_by_key(|image| image.applied()).unwrap_or_default()
    }

    pub fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().expect("lock poisoned")
    }

    pub fn recreated(&self) -> MutexGuard<'_, RecreatedTopic> {
        self.recreated.lock().expect("lock poisoned")
    }

    pub fn restores(&self) -> MutexGuard<'_, RestoreProgress> {
        self.restores.lock().expect("lock poisoned")
    }

    pub fn schemas(&self) -> MutexGuard<'_, SchemaHistory> {
        self.schemas.lock().expect("lock poisoned")
    }

    pub fn group(&self) -> MutexGuard<'_, GroupChecker> {
        self.group.lock().expect("lock poisoned")
    }

    pub fn outcomes(&self) -> MutexGuard<'_, TxnChecker> {
        self.outcomes.lock().expect("lock poisoned")
    }

    pub fn deliveries(&self) -> MutexGuard<'_, DeliveryChecker> {
        self.deliveries.lock().expect("lock poisoned")
    }

    pub fn report_violation(&self, message: String) {
        self.trace.with_source("CHECK").event(&message);
        self.violations.lock().expect("lock poisoned").push(message);
    }

    pub fn check(&self, result: Result<(), String>) {
        if let Err(message) = result {
            self.report_violation(message);
        }
    }

    fn violations(&self) -> Vec<String> {
        self.violations.lock().expect("lock poisoned").clone()
    }

    /// Records whether a produced record was acknowledged. Reports a violation if its offset contradicts an earlier
    /// acknowledgement or read.
    pub fn on_send_result(&self, id: RecordId, result: Result<Offset, ClientError>) {
        let mut history = self.history();
        history.in_flight -= 1;
        let checked = match result {
            Ok(offset) => history.on_acknowledged(id, offset),
            Err(_) => {
                history.on_send_failed();
                Ok(())
            }
        };
        drop(history);
        self.check(checked);
    }

    pub fn has_read_all(&self, reader: &str) -> bool {
        let ends = self.ends.lock().expect("lock poisoned");
        let history = self.history();
        self.phase() >= Phase::FinalRead && ends.iter().all(|(index, end)| history.next(reader, *index) >= *end)
    }

    /// Returns whether all transactions have ended and the named consumer has read this partition of their output topic
    /// to the end.
    pub fn has_read_output(&self, reader: &'static str, index: PartitionIndex) -> bool {
        let end = self.output_ends.lock().expect("lock poisoned").get(&index).copied();
        self.phase() >= Phase::FinalRead && end.is_none_or(|end| self.outcomes().next(reader, index) >= end)
    }
}

pub const COVERAGE: Coverage = Coverage {
    min_per_run: &[
        ("acknowledged", 500),
        ("leader changes", 1),
        ("simulated seconds", 30),
        ("offset commits", 20),
        ("group generations", 3),
    ],
    required_in_set: &[
        "truncations",
        "machine crashes",
        "wiped disks",
        "clock jumps",
        "pauses",
        "slow disks",
        "slow links",
        "held links",
        "drains",
        "voter removals",
        "reassignments",
        "segment rolls",
        "full disks",
        "remounts",
        "hung disks",
        "lasting disk failures",
        "compacted logs",
        "deleted topics",
        "restored topics",
        "deleted schemas",
        "compacted schema logs",
        "unclean elections",
    ],
};

/// The minimum activity that runs of the transactional workload must show.
pub const TXN_COVERAGE: Coverage = Coverage {
    min_per_run: &[
        ("acknowledged", 200),
        ("leader changes", 1),
        ("simulated seconds", 30),
        ("committed transactions", 10),
    ],
    required_in_set: &["aborted transactions", "machine crashes", "segment rolls"],
};

/// The minimum activity of the mixed suite. Each run must also reach the minimums of the workloads that it has drawn.
pub const MIXED_COVERAGE: Coverage = Coverage {
    min_per_run: &[("acknowledged", 200), ("leader changes", 1)],
    required_in_set: &[
        "offset commits",
        "committed transactions",
        "dead letters",
        "deleted schemas",
        "denied requests",
        "remounts",
        "hung disks",
        "lasting disk failures",
        "removed disks",
        "rebuilt replicas",
        "log moves",
        "restored topics",
        "transactions of deleted topics",
        "quorum recoveries",
        "restored backups",
        "adopted topics",
        "purged topics",
        "requested elections",
        "removed nodes",
        "faults at the end",
        "mirrored offsets",
        "planned mirror promotions",
        "forced mirror promotions",
        "remote segments",
        "remote reads",
        "active tasks",
        "standby tasks",
        "stale task commits",
    ],
};

pub fn run(seed: u64, workload: Workload, trace: Trace) -> Report {
    let rng = SharedRng::new(seed);
    let alarms = logs::capture(&trace);
    let cluster = Arc::new(Cluster::new(&rng, &trace, workload));
    let mut sim = turmoil::Builder::new()
        .rng_seed(rng.next_u64())
        .simulation_duration(Duration::from_secs(600))
        .tick_duration(STEP)
        .min_message_latency(MIN_LATENCY)
        .max_message_latency(MAX_LATENCY)
        .tcp_capacity(1 << 16)
        .build();
    for (host, name) in NAMES.iter().enumerate() {
        let cluster = Arc::clone(&cluster);
        sim.host(*name, move || node::run(Arc::clone(&cluster), host));
    }
    let client = |name: &str| Machine::new(name, &rng.fork(), &trace);
    sim.client(CLIENTS[0], clients::write(Arc::clone(&cluster), client(CLIENTS[0]), rng.fork()));
    sim.client(CLIENTS[1], clients::read(Arc::clone(&cluster), client(CLIENTS[1])));
    let process = clients::process(Arc::clone(&cluster), client(CLIENTS[2]), rng.fork());
    let mirror = workload.has_mirror.then(|| MixedMirror::new(&mut sim, &cluster, &rng.fork()));
    match mirror.as_ref().map(|mirror| mirror.operate(Arc::clone(&cluster), rng.fork())) {
        // The mirror's clients share a host with the others, so that the same faults cut them off.
        Some(operator) => sim.client(CLIENTS[2], async move { tokio::join!(Box::pin(process), operator).0 }),
        None => sim.client(CLIENTS[2], process),
    }
    let mut driver = Driver {
        cluster: Arc::clone(&cluster),
        alarms,
        monitor: Monitor::new(trace.with_source("metadata"), cluster.plan.is_fsync, cluster.plan.is_compacted),
        committed: LogChecker::default(),
        propagation: PropagationChecker::default(),
        liveness: LivenessChecker::default(),
        commit_order: CommitOrder::default(),
        mirror,
        tiering: cluster.store.as_ref().map(|store| Tiering::new(store, rng.fork())),
        faults: None,
        rng: rng.fork(),
        next_log_check: Duration::ZERO,
        is_marker_crash_done: false,
        stage: SecurityStage::Open,
        progress: None,
    };
    driver.drive(&mut sim);
    let report = driver.report(&sim);
    // A node writes to each TLS connection that it drops. That would panic if the whole simulation were dropped.
    NAMES.into_iter().for_each(|name| sim.crash(name));
    report
}

/// Steps the simulation, injects faults and checks the invariants.
struct Driver {
    cluster: Arc<Cluster>,
    alarms: CapturedErrors,
    monitor: Monitor,
    committed: LogChecker,
    propagation: PropagationChecker,
    liveness: LivenessChecker,
    commit_order: CommitOrder,
    mirror: Option<MixedMirror>,
    tiering: Option<Tiering>,
    faults: Option<FaultInjector>,
    rng: SharedRng,
    next_log_check: Duration,
    is_marker_crash_done: bool,
    /// The security stage at the previous step of fault injection.
    stage: SecurityStage,
    /// Detects clients that stall after the faults are repaired. Holds a message that says which client counter is
    /// still below its required minimum, and the time at which that message last changed.
    progress: Option<(String, Duration)>,
}

impl Driver {
    fn drive(&mut self, sim: &mut Sim<'_>) {
        while self.cluster.violations().len() < MAX_VIOLATIONS {
            match sim.step() {
                Ok(true) => return,
                Ok(false) => self.after_step(sim),
                Err(error) => return self.report_violation(sim, format!("the simulation failed: {error}")),
            }
        }
    }

    fn after_step(&mut self, sim: &mut Sim<'_>) {
        let now = sim.elapsed();
        for host in &self.cluster.hosts {
            // Crash the host of an exited process, so that its ports refuse connections.
            if host.process().has_exited && sim.is_host_running(host.name) {
                sim.crash(host.name);
            }
            if std::mem::take(&mut host.process().wants_restart) {
                sim.bounce(host.name);
            }
        }
        self.check(sim);
        if let Some(faults) = self.faults.as_mut().filter(|_| self.cluster.phase() <= Phase::Draining) {
            faults.review_lasting_fault(sim, &self.cluster, &mut self.monitor);
            faults.readmit_nodes(sim, &self.cluster, &self.monitor);
            faults.remove_leftover_throttle(sim, &self.cluster, &self.monitor);
            faults.end_leftover_drains(sim, &self.cluster, &self.monitor);
        }
        let elapsed = now - self.cluster.phase_start();
        let read_timeout = if self.tiering.is_some() { TIERED_FINAL_READ_TIMEOUT } else { FINAL_READ_TIMEOUT };
        match self.cluster.phase() {
            Phase::Bootstrap if elapsed > BOOTSTRAP_TIMEOUT => {
                let mirror = self.mirror.as_ref().map(|mirror| format!("; {}", mirror.mirroring.describe()));
                self.abort(
                    sim,
                    &format!("timed out waiting for the cluster to bootstrap{}", mirror.unwrap_or_default()),
                )
            }
            Phase::Faults => self.inject_faults(sim, elapsed),
            Phase::Recovery if elapsed >= MIN_RECOVERY && elapsed.as_millis().is_multiple_of(100) => {
                self.finish_workload(sim)
            }
            Phase::Draining => self.await_convergence(sim, elapsed),
            Phase::FinalRead if elapsed > read_timeout => self.abort(sim, "timed out reading the topics to the end"),
            _ => {}
        }
    }

    /// Tells the producers to stop once the clients have reached the required numbers of acknowledged records and
    /// commits. Fails the run if the clients stall before that.
    fn finish_workload(&mut self, sim: &Sim<'_>) {
        let workload = self.cluster.workload;
        let processing = match workload.processing {
            Processing::None => &[],
            Processing::Group => COVERAGE.min_per_run,
            Processing::Transactions => TXN_COVERAGE.min_per_run,
            Processing::Queues => QUEUE_COVERAGE.min_per_run,
        };
        let security = if workload.is_secured() { SECURITY_COVERAGE.min_per_run } else { &[] };
        let minimums = processing.iter().chain(security).filter(|(name, _)| !OTHER_COUNTERS.contains(name));
        let Some(shortfall) = find_shortfall(minimums, &self.counters(sim)) else {
            return self.cluster.enter_at(Phase::Draining, sim.elapsed());
        };
        match &self.progress {
            Some((last, since)) if *last == shortfall => {
                if sim.elapsed() - *since > MAX_STALL {
                    self.abort(sim, &format!("no progress for {MAX_STALL:?} after the faults healed: {shortfall}"));
                }
            }
            _ => self.progress = Some((shortfall, sim.elapsed())),
        }
    }

    fn inject_faults(&mut self, sim: &mut Sim<'_>, elapsed: Duration) {
        let start = sim.elapsed() - elapsed;
        let faults = self.faults.get_or_insert_with(|| {
            FaultInjector::new(self.rng.fork(), self.cluster.trace.with_source("faults"), self.cluster.workload, start)
        });
        let duration = if self.cluster.workload.is_secured() { SECURED_FAULT_DURATION } else { FAULT_DURATION };
        let stage = self.monitor.newest().security_stage();
        if std::mem::replace(&mut self.stage, stage) < stage && self.cluster.workload.is_converted() {
            faults.crash_during_stage_change(sim);
        }
        if elapsed == duration - LEADER_CRASH_BEFORE_END && self.monitor.leader_changes() == 0 {
            faults.crash_leader(sim, &self.cluster, &mut self.monitor);
        }
        if elapsed >= MARKER_CRASH_AT
            && !self.is_marker_crash_done
            && let Some(host) = self.commit_order.marker_recipient
        {
            self.is_marker_crash_done = true;
            faults.crash_and_restart(sim, &self.cluster, &mut self.monitor, host);
        }
        if elapsed < duration {
            return faults.step(sim, &self.cluster, &mut self.monitor);
        }
        faults.finish(sim, &self.cluster, &mut self.monitor);
        self.cluster.enter_at(Phase::Recovery, sim.elapsed());
    }

    fn check(&mut self, sim: &Sim<'_>) {
        let mut violations = self.monitor.check(&self.cluster.hosts, sim.elapsed());
        for (index, offset) in std::mem::take(&mut self.cluster.history().unchecked) {
            let copies = self.monitor.copies(index, offset);
            if copies < MIN_INSYNC {
                violations.push(format!("record {index}:{offset} was acknowledged with only {copies} copies"));
            }
        }
        if let Some(faults) = &self.faults {
            let newest = self.monitor.newest().applied();
            violations.extend(self.propagation.check(&self.cluster.hosts, newest, faults, sim.elapsed()));
            violations.extend(self.liveness.check(&self.cluster.hosts, &self.monitor, faults, sim.elapsed()));
        }
        for (index, next) in std::mem::take(&mut self.cluster.deliveries().unchecked_reads) {
            if next > self.monitor.max_high_watermark(index) {
                violations.push(format!("a consumer read partition {index} up to {next}, beyond its high watermark"));
            }
        }
        if self.cluster.workload.may_end_transactions() {
            violations.extend(self.commit_order.check(&self.cluster.hosts, self.monitor.newest()));
            self.cluster.outcomes().interrupted_commits.extend(self.commit_order.newly_interrupted.drain(..));
        }
        if let Some(mirror) = &self.mirror {
            violations.extend(mirror.check(sim, &self.cluster));
        }
        if let Some(tiering) = &mut self.tiering {
            let source = self.mirror.as_ref().and_then(MixedMirror::source_broker);
            violations.extend(tiering.step(sim.elapsed(), &self.cluster, source));
        }
        if sim.elapsed() >= self.next_log_check {
            self.next_log_check = sim.elapsed() + LOG_CHECK_INTERVAL;
            violations.extend(self.committed.check(&self.cluster, &self.monitor));
            if self.cluster.replaced_metadata().is_none() {
                violations.extend(self.cluster.recreated().check(&self.cluster.hosts, &self.monitor));
            }
        }
        for (name, message) in self.alarms.take() {
            if !self.is_expected_error(&name, &message) {
                violations.push(format!("{name} logged an unexpected error: {message}"));
            }
        }
        violations.into_iter().for_each(|message| self.report_violation(sim, message));
    }

    /// Returns whether an injected fault explains an error that the host `name` has logged.
    fn is_expected_error(&self, name: &str, message: &str) -> bool {
        // No fault writes other valid records into a segment, so this error would be a false alarm.
        if message.contains("partition.segments_replaced") {
            return false;
        }
        if self.tiering.as_ref().is_some_and(|tiering| tiering.is_expected_error(&self.cluster, message)) {
            return true;
        }
        let Some(host) = NAMES.iter().position(|it| *it == name) else { return false };
        let has_hung = self.faults.as_ref().is_some_and(|faults| faults.has_hung(host));
        let may_fail = self.cluster.hosts[host].process().may_fail;

        // A disk failure can interrupt the removal of a log. If the topic is then restored, the broker finds that the
        // log has lost its records. It keeps the replica offline, and copies them again if another replica leads.
        let is_half_removed = self.cluster.hosts[host].machine.disk.names_half_removed_log(message);
        may_fail || has_hung && message.contains("log_dir.stalled") || is_half_removed
    }

    fn abort(&self, sim: &Sim<'_>, reason: &str) {
        self.report_violation(sim, reason.to_owned());
        // Skip the remaining phases. The clients exit, which ends the run.
        self.cluster.enter_at(Phase::Done, sim.elapsed());
    }

    fn report_violation(&self, sim: &Sim<'_>, message: String) {
        self.cluster.trace.with_source("CHECK").event_at(sim.elapsed().as_micros(), &message);
        self.cluster.violations.lock().expect("lock poisoned").push(message);
    }

    fn report(self, sim: &Sim<'_>) -> Report {
        let mut violations = self.cluster.violations();
        violations
            .extend(self.cluster.security.model().check(&self.cluster.history()).into_iter().take(MAX_VIOLATIONS));
        let counters = self.counters(sim);
        let history = self.cluster.history();
        let outcomes = self.cluster.outcomes();
        if violations.is_empty() {
            violations.extend(history.missing(clients::FINAL_READER));
        }
        if violations.is_empty() && self.cluster.workload.has_transactions() {
            violations
                .extend(outcomes.missing(clients::FINAL_READER, &self.cluster.ends.lock().expect("lock poisoned")));
        }
        Report { stats: counters, violations }
    }

    fn counters(&self, sim: &Sim<'_>) -> Stats {
        let (history, group, outcomes) = (self.cluster.history(), self.cluster.group(), self.cluster.outcomes());
        let (restores, schemas) = (self.cluster.restores(), self.cluster.schemas());
        let plan = &self.cluster.plan;
        let counters = [
            ("simulated seconds", sim.elapsed().as_secs()),
            ("acknowledged", history.acknowledged() as u64),
            ("failed sends", history.failed_sends() as u64),
            ("leader changes", self.monitor.leader_changes() as u64),
            ("truncations", self.monitor.truncations as u64),
            ("segment rolls", replicas::count_rolls(&self.cluster.hosts) as u64),
            ("compacted logs", replicas::count_compacted(&self.cluster.hosts, TOPIC) as u64),
            ("deleted topics", self.cluster.recreated().deleted),
            ("restored topics", restores.restored),
            ("rejected restores", restores.rejected),
            ("adopted topics", restores.adopted),
            ("purged topics", restores.purged),
            ("purged strays", restores.purged_strays),
            ("transactions of deleted topics", restores.transactions),
            ("faults at the end", u64::from(self.cluster.excused().is_some())),
            ("registered schemas", schemas.names.len() as u64),
            ("deleted schemas", schemas.deleted),
            ("compacted schema logs", replicas::count_compacted(&self.cluster.hosts, SCHEMAS.name) as u64),
            ("unclean elections", self.monitor.unclean_elections as u64),
            ("requested elections", self.monitor.unclean_elections as u64 * u64::from(plan.requests_elections)),
            ("removed nodes", self.monitor.removed_nodes as u64),
            ("log moves", self.monitor.log_moves),
            ("rebuilt replicas", self.monitor.rebuilds),
            ("offset commits", group.commits),
            ("group generations", group.generations() as u64),
            ("committed transactions", outcomes.commits()),
            ("aborted transactions", outcomes.aborted),
        ];
        let counts = self.faults.iter().flat_map(|faults| faults.counts.iter().map(|(name, count)| (*name, *count)));
        let security = self.cluster.security.model().counts.clone();
        let counts = counts.chain(self.cluster.deliveries().counts.clone());
        let counts = counts.chain(group.tasks.counts.clone());
        let counts = counts.chain(self.mirror.iter().flat_map(|mirror| mirror.mirroring.counts()));
        let counts = counts.chain(self.cluster.store.iter().flat_map(SimStore::counts));
        counters.into_iter().chain(counts).chain(security).map(|(name, count)| (name.to_owned(), count)).collect()
    }
}
