//! The simulator's command line. Runs each seed in a child process, one per core, and summarises the results.

use std::collections::BTreeMap;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Instant;

use dohle::base::mutants::Mutant;

use crate::cluster::{Processing, Protection, Workload};
use crate::failure::{self, Failure, trace_excerpt};
use crate::quorum::Nondeterminism;
use crate::world::rng::SharedRng;
use crate::world::trace::Trace;
use crate::{accidents, bootstrap, clock, cluster, mirror, quorum, scale, tiered};

/// How many seeds are tried by default to detect a mutant (a deliberately injected bug).
const MAX_MUTANT_SEEDS: u64 = 500;

/// The default number of seeds that run twice, to check that both runs produce the same trace.
const REPEATED_SEEDS: u64 = 10;

/// A kind of simulation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Suite {
    /// Complete nodes with a random combination of all the workloads below, and with all operator actions.
    Mixed,
    /// Complete nodes with Kafka clients.
    Cluster,
    /// Complete nodes with clients that process records in transactions.
    Transactions,
    /// Like `Transactions`, with a share group, consumers on followers, and moves between log directories.
    Queues,
    /// Like `Transactions`, with a streams group that processes the records.
    Streams,
    /// Complete nodes with TLS, logins and changing ACLs. Even seeds start with an open cluster and lock it.
    Security,
    /// Two clusters, of which one mirrors the other and is then promoted.
    Mirror,
    /// Tiered topics and a failing object store, in scripted scenarios and in runs like those of `Mixed`.
    Tiered,
    /// Three Raft nodes without brokers, under crashes, network partitions and disk failures.
    Quorum,
    /// The formation of a new cluster. Each seed selects one crash or configuration scenario.
    Bootstrap,
    /// Scripted scenarios in which a cluster must survive operator mistakes, lost disks, power loss or slow hardware.
    Accidents,
    /// Counts the network traffic of an idle cluster and of a failover. The seed selects the number of brokers.
    Scale,
}

/// The event counts and failed checks from simulating one seed.
pub struct Report {
    pub stats: Stats,
    /// A message for each correctness check that failed. Empty if the simulation passed.
    pub violations: Vec<String>,
}

/// How often each kind of event, such as a leader change, occurred in a simulation.
pub type Stats = BTreeMap<String, u64>;

/// The events, such as acknowledged writes or crashes, that simulations must produce in order to pass. A run in which
/// little happened proves nothing.
pub struct Coverage {
    /// For each kind of event, the minimum number of times that it must occur in every run.
    pub min_per_run: &'static [(&'static str, u64)],
    /// The names of the events that must occur in at least one run when several seeds are simulated together.
    pub required_in_set: &'static [&'static str],
}

/// Returns an error message for the first kind of event that occurred less often than `minimums` requires, if any.
pub fn find_shortfall<'a>(
    minimums: impl IntoIterator<Item = &'a (&'static str, u64)>,
    stats: &Stats,
) -> Option<String> {
    minimums.into_iter().find_map(|(name, minimum)| {
        let count = stats.get(*name).copied().unwrap_or(0);
        (count < *minimum).then(|| format!("only {count} {name}, at least {minimum} are required"))
    })
}

impl Suite {
    /// Runs one seed in this process. Catches a panic and reports it as a violation, so that the trace is not lost.
    fn run(self, seed: u64, defect: Option<Nondeterminism>, trace: Trace) -> Report {
        clock::freeze();
        let run = AssertUnwindSafe(|| match self {
            Self::Mixed => cluster::run(seed, Workload::mixed(&SharedRng::new(!seed)), trace),
            Self::Cluster => cluster::run(seed, Workload::records(seed.is_multiple_of(4)), trace),
            Self::Transactions => cluster::run(seed, Workload::only(Processing::Transactions), trace),
            Self::Queues => cluster::run(seed, Workload::only(Processing::Queues), trace),
            Self::Streams => cluster::run(seed, Workload::streams(), trace),
            Self::Security => {
                let protection = if seed.is_multiple_of(2) { Protection::Conversion } else { Protection::Locked };
                cluster::run(seed, Workload::secured(protection), trace)
            }
            Self::Mirror => mirror::run(seed, trace),
            Self::Tiered => tiered::run(seed, trace),
            Self::Quorum => quorum::run(seed, defect, trace),
            Self::Bootstrap => bootstrap::run(seed, trace),
            Self::Accidents => accidents::run(seed, trace),
            Self::Scale => scale::run(seed, &trace),
        });
        catch_unwind(run)
            .unwrap_or_else(|_| Report { stats: Stats::new(), violations: vec!["the run panicked".to_owned()] })
    }

    fn coverage(self) -> Coverage {
        match self {
            Self::Mixed => cluster::MIXED_COVERAGE,
            Self::Cluster => cluster::COVERAGE,
            Self::Transactions => cluster::TXN_COVERAGE,
            Self::Queues => cluster::QUEUE_COVERAGE,
            Self::Streams => cluster::STREAMS_COVERAGE,
            Self::Security => cluster::SECURITY_COVERAGE,
            Self::Mirror => mirror::COVERAGE,
            Self::Tiered => tiered::COVERAGE,
            Self::Quorum => quorum::COVERAGE,
            Self::Bootstrap => bootstrap::COVERAGE,
            Self::Accidents => accidents::COVERAGE,
            Self::Scale => scale::COVERAGE,
        }
    }

    fn flag(self) -> &'static str {
        match self {
            Self::Mixed => "--mixed",
            Self::Cluster => "--cluster",
            Self::Transactions => "--transactions",
            Self::Queues => "--queues",
            Self::Streams => "--streams",
            Self::Security => "--security",
            Self::Mirror => "--mirror",
            Self::Tiered => "--tiered",
            Self::Quorum => "--quorum",
            Self::Bootstrap => "--bootstrap",
            Self::Accidents => "--accidents",
            Self::Scale => "--scale",
        }
    }
}

pub fn main(arguments: &[String]) -> ExitCode {
    match Action::parse(arguments) {
        Ok(Action::AllSuites(sets)) => {
            let mut failures = run_sets(&sets);
            failures.extend(check_nondeterminism_is_detected());
            failure::report(&failures)
        }
        Ok(Action::Seeds(set)) => failure::report(&run_sets(&[set])),
        Ok(Action::Trace { suite, seed, mutant }) => {
            mutant.into_iter().for_each(plant_mutant);
            let trace = Trace::default();
            suite.run(seed, None, trace.clone());
            print!("{}", trace.text());
            ExitCode::SUCCESS
        }
        Ok(Action::Child { suite, seed, defect, mutant, trace }) => {
            mutant.into_iter().for_each(plant_mutant);
            run_as_child(suite, seed, defect, &trace)
        }
        Ok(Action::MutantSearch(search)) => failure::report(&search.run()),
        Ok(Action::Nothing) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("sim: {error}\nhint: the options are listed at the top of tests/sim/main.rs");
            ExitCode::from(2)
        }
    }
}

/// The action selected on the command line.
enum Action {
    /// Run fixed seeds of every kind of simulation. This is what `cargo test` does.
    AllSuites(Vec<SeedSet>),
    Seeds(SeedSet),
    Trace {
        suite: Suite,
        seed: u64,
        mutant: Option<Mutant>,
    },
    /// Check that the simulator detects each mutant (a deliberately injected bug) within a given number of seeds.
    MutantSearch(MutantSearch),
    /// Run one seed as a child process, writing the trace to a file and the statistics to standard output.
    Child {
        suite: Suite,
        seed: u64,
        defect: Option<Nondeterminism>,
        mutant: Option<Mutant>,
        trace: PathBuf,
    },
    /// Run nothing. `cargo test` forwarded `--list`, or a test filter that does not match `sim`.
    Nothing,
}

impl Action {
    fn parse(arguments: &[String]) -> Result<Self, String> {
        let (mut from, mut count, mut child_seed, mut defect, mut trace) = (None, None, None, None, None);
        let (mut suite, mut twice, mut mutant, mut mutants) = (Suite::Cluster, REPEATED_SEEDS, None, false);
        let mut traced_seed = None;
        let mut rest = arguments.iter();
        while let Some(argument) = rest.next() {
            let mut value = || rest.next().ok_or_else(|| format!("{argument} needs a value"));
            match argument.as_str() {
                "--mixed" => suite = Suite::Mixed,
                "--cluster" => suite = Suite::Cluster,
                "--transactions" => suite = Suite::Transactions,
                "--queues" => suite = Suite::Queues,
                "--streams" => suite = Suite::Streams,
                "--security" => suite = Suite::Security,
                "--mirror" => suite = Suite::Mirror,
                "--tiered" => suite = Suite::Tiered,
                "--quorum" => suite = Suite::Quorum,
                "--bootstrap" => suite = Suite::Bootstrap,
                "--accidents" => suite = Suite::Accidents,
                "--scale" => suite = Suite::Scale,
                "--once" => twice = 0,
                "--twice" => twice = u64::MAX,
                "--from" => from = Some(parse_number(value()?)?),
                "--seeds" => count = Some(parse_number(value()?)?),
                "--trace" => traced_seed = Some(parse_number(value()?)?),
                "--one" => child_seed = Some(parse_number(value()?)?),
                "--mutants" => mutants = true,
                "--mutant" => mutant = Some(parse_mutant(value()?)?),
                "--plant" => defect = Some(parse_defect(value()?)?),
                "--trace-file" => trace = Some(PathBuf::from(value()?)),
                "--all-faults" => return Ok(Self::AllSuites(sets_with_all_faults())),
                "--list" => return Ok(Self::Nothing),
                flag if flag.starts_with('-') => return Err(format!("unknown option {flag}")),
                filter if "sim".contains(filter) => {}
                _ => return Ok(Self::Nothing),
            }
        }
        if let Some(seed) = traced_seed {
            return Ok(Self::Trace { suite, seed, mutant });
        }
        Ok(match (child_seed, trace, from, count) {
            (Some(seed), Some(trace), ..) => Self::Child { suite, seed, defect, mutant, trace },
            (Some(_), None, ..) | (None, Some(_), ..) => {
                return Err("--one and --trace-file must be used together; use --from to rerun one seed".to_owned());
            }
            _ if mutants => Self::MutantSearch(MutantSearch {
                mutants: mutant.map_or(Mutant::ALL.to_vec(), |only| vec![only]),
                from: from.unwrap_or(1),
                max_seeds: count.unwrap_or(MAX_MUTANT_SEEDS),
            }),
            (_, _, None, None) if arguments.is_empty() => Self::AllSuites(quick_sets()),
            _ => {
                let set = SeedSet::first(suite, count.unwrap_or(1), twice);
                Self::Seeds(SeedSet { from: from.unwrap_or(1), mutant, ..set })
            }
        })
    }
}

fn parse_number(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("{text:?} is not a number"))
}

fn parse_mutant(text: &str) -> Result<Mutant, String> {
    let found = Mutant::ALL.into_iter().find(|mutant| format!("{mutant:?}") == text);
    found.ok_or_else(|| format!("unknown mutant {text:?}"))
}

fn parse_defect(text: &str) -> Result<Nondeterminism, String> {
    [Nondeterminism::HashOrder, Nondeterminism::RealClock]
        .into_iter()
        .find(|defect| format!("{defect:?}") == text)
        .ok_or_else(|| format!("unknown source of nondeterminism {text:?}"))
}

/// Runs one seed in this process. Writes the trace to `path`, the statistics to standard output (one per line), and the
/// violations to standard error.
fn run_as_child(suite: Suite, seed: u64, defect: Option<Nondeterminism>, path: &PathBuf) -> ExitCode {
    let trace = Trace::default();
    let report = suite.run(seed, defect, trace.clone());
    fs::write(path, trace.text()).expect("failed to write the trace file");
    report.stats.iter().for_each(|(name, count)| println!("{count} {name}"));
    report.violations.iter().for_each(|violation| eprintln!("{violation}"));
    if report.violations.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// The output of a child process that ran one seed.
struct ChildResult {
    trace: Vec<u8>,
    stats: Stats,
    stderr: String,
    ok: bool,
}

fn run_child(suite: Suite, seed: u64, extra_args: &[String]) -> ChildResult {
    let dir = tempfile::tempdir().expect("failed to create a temporary directory");
    let trace = dir.path().join("trace");
    let mut command =
        Command::new(std::env::current_exe().expect("failed to get the path of the simulator executable"));
    command.args([suite.flag(), "--one", &seed.to_string(), "--trace-file"]).arg(&trace).stdin(Stdio::null());
    command.args(extra_args);
    let output = command.output().expect("failed to start a simulator child process");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let parse_stat =
        |line: &str| line.split_once(' ').and_then(|(count, name)| Some((name.to_owned(), count.parse().ok()?)));
    let mut stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    if output.status.code().is_none() {
        stderr += &format!("the process was terminated by {}", output.status);
    }
    ChildResult {
        trace: fs::read(&trace).unwrap_or_default(),
        stats: stdout.lines().filter_map(parse_stat).collect(),
        stderr,
        ok: output.status.success(),
    }
}

fn mutant_arguments(mutant: Option<Mutant>) -> Vec<String> {
    mutant.into_iter().flat_map(|mutant| ["--mutant".to_owned(), format!("{mutant:?}")]).collect()
}

/// A range of consecutive seeds to run with one kind of simulation.
#[derive(Clone, Copy)]
struct SeedSet {
    suite: Suite,
    from: u64,
    count: u64,
    /// The number of seeds that run twice, to check that both runs produce the same trace.
    twice: u64,
    mutant: Option<Mutant>,
    /// Whether the seeds together must produce every kind of event that the suite requires.
    must_cover_all: bool,
}

impl SeedSet {
    /// Creates a set of seeds that starts at seed 1 and runs without an injected bug.
    fn first(suite: Suite, count: u64, twice: u64) -> Self {
        // No single run produces every kind of event.
        Self { suite, from: 1, count, twice, mutant: None, must_cover_all: count > 1 }
    }

    /// Runs one seed and returns its failure, if any, and its statistics.
    fn run_seed(self, seed: u64) -> (Option<Failure>, Stats) {
        let run = || run_child(self.suite, seed, &mutant_arguments(self.mutant));
        let first = run();
        let violations = if !first.ok {
            Some(first.stderr)
        } else if let Some(shortfall) = find_shortfall(self.suite.coverage().min_per_run, &first.stats) {
            Some(format!("too little happened in this run: {shortfall}"))
        } else if seed < self.from.saturating_add(self.twice) {
            let second = run();
            (first.trace != second.trace).then(|| describe_difference(&first.trace, &second.trace))
        } else {
            None
        };
        let failure = violations.map(|violations| Failure {
            name: format!("{:?} seed {seed}", self.suite),
            violations,
            trace: trace_excerpt(&first.trace),
            arguments: self.arguments(&format!("--from {seed}")),
        });
        (failure, first.stats)
    }

    /// Returns the command-line arguments that rerun `seeds` with the same kind of simulation and the same injected
    /// bug.
    fn arguments(self, seeds: &str) -> String {
        [vec![self.suite.flag().to_owned(), seeds.to_owned()], mutant_arguments(self.mutant)].concat().join(" ")
    }

    /// Prints the event counts summed over all runs, and fails if a required kind of event never occurred.
    fn check_coverage(self, stats: &[Stats]) -> Option<Failure> {
        let mut sums = Stats::new();
        for (name, count) in stats.iter().flatten() {
            *sums.entry(name.clone()).or_default() += count;
        }
        let totals: Vec<_> = sums.iter().map(|(name, count)| format!("{count} {name}")).collect();
        println!("sim: {:?}: {}", self.suite, totals.join(", "));
        let is_missing = |name: &&&str| sums.get(**name).is_none_or(|count| *count == 0);
        let missing: Vec<_> = self.suite.coverage().required_in_set.iter().filter(is_missing).collect();
        (self.must_cover_all && !missing.is_empty()).then(|| {
            Failure::new(
                format!("{:?} coverage", self.suite),
                format!("no run had any {missing:?}; use more seeds"),
                self.arguments(&format!("--from {} --seeds {}", self.from, self.count)),
            )
        })
    }
}

fn describe_difference(first: &[u8], second: &[u8]) -> String {
    let (first, second) = (String::from_utf8_lossy(first), String::from_utf8_lossy(second));
    let position = first.lines().zip(second.lines()).position(|(one, other)| one != other);
    let line = |text: &str| text.lines().nth(position.unwrap_or(0)).unwrap_or_default().to_owned();
    format!(
        "two runs of the same seed wrote different traces, starting at line {position:?}:\n  {}\n  {}",
        line(&first),
        line(&second)
    )
}

/// Returns a few seeds of each random suite, one scenario of tiered storage, and every other scripted scenario once.
/// The longest runs come first, so that no core is idle at the end.
fn quick_sets() -> Vec<SeedSet> {
    vec![
        // Two seeds cannot have every kind of fault. `--all-faults` checks that.
        SeedSet { must_cover_all: false, ..SeedSet::first(Suite::Mixed, 2, 1) },
        SeedSet { must_cover_all: false, ..SeedSet::first(Suite::Mirror, 2, 1) },
        SeedSet::first(Suite::Cluster, 1, 0),
        SeedSet::first(Suite::Queues, 1, 0),
        SeedSet::first(Suite::Quorum, 1, 1),
        SeedSet::first(Suite::Security, 2, 0),
        SeedSet::first(Suite::Streams, 1, 0),
        SeedSet::first(Suite::Transactions, 1, 0),
        SeedSet::first(Suite::Tiered, 1, 0),
        SeedSet::first(Suite::Accidents, accidents::COUNT, 1),
        SeedSet::first(Suite::Scale, 1, 0),
        SeedSet::first(Suite::Bootstrap, bootstrap::COUNT, 1),
    ]
}

/// Returns enough seeds of each suite to cover every kind of fault.
fn sets_with_all_faults() -> Vec<SeedSet> {
    vec![
        SeedSet::first(Suite::Mixed, 64, 4),
        SeedSet::first(Suite::Cluster, 32, 2),
        SeedSet::first(Suite::Mirror, 30, 2),
        SeedSet::first(Suite::Tiered, 2 * tiered::CYCLE, 2),
        SeedSet::first(Suite::Transactions, 4, 1),
        SeedSet::first(Suite::Queues, 4, 1),
        SeedSet::first(Suite::Streams, 4, 1),
        SeedSet::first(Suite::Security, 2, 0),
        SeedSet::first(Suite::Quorum, 2, 2),
        SeedSet::first(Suite::Accidents, 2 * accidents::COUNT, 1),
        SeedSet::first(Suite::Scale, 1, 0),
        SeedSet::first(Suite::Bootstrap, bootstrap::COUNT, 1),
    ]
}

/// Runs the seeds of all sets from one queue, with one process for each core. Returns the failures in the order of the
/// sets and their seeds.
fn run_sets(sets: &[SeedSet]) -> Vec<Failure> {
    let seeds_of = |(index, set): (usize, &SeedSet)| (set.from..set.from + set.count).map(move |seed| (index, seed));
    let queue = Mutex::new(sets.iter().enumerate().flat_map(seeds_of));
    let take_next = || queue.lock().expect("lock poisoned").next();
    let total: u64 = sets.iter().map(|set| set.count).sum();
    let results = Mutex::new(BTreeMap::new());
    let started = Instant::now();
    println!("sim: running {total} seeds");
    let run_queue = || {
        while let Some((index, seed)) = take_next() {
            let seed_started = Instant::now();
            let (failure, stats) = sets[index].run_seed(seed);
            let seconds = seed_started.elapsed().as_secs();
            let outcome = match &failure {
                Some(failure) => format!("FAILED\n{}", failure.violations.trim_end()),
                None => "passed".to_owned(),
            };
            let mut results = results.lock().expect("lock poisoned");
            results.insert((index, seed), (failure, stats));
            println!("sim: [{}/{total}] {:?} seed {seed} ({seconds} s) {outcome}", results.len(), sets[index].suite);
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(run_queue);
        }
    });

    let mut results = results.into_inner().expect("lock poisoned").into_values();
    let mut failures = Vec::new();
    for set in sets {
        let (seed_failures, stats): (Vec<_>, Vec<_>) = results.by_ref().take(set.count as usize).unzip();
        failures.extend(seed_failures.into_iter().flatten());
        failures.extend(set.check_coverage(&stats));
    }
    println!("sim: {} failed, {} s", failures.len(), started.elapsed().as_secs());
    failures
}

/// Checks that the comparison of two traces notices each deliberate source of nondeterminism.
fn check_nondeterminism_is_detected() -> impl Iterator<Item = Failure> {
    let defects = [Nondeterminism::HashOrder, Nondeterminism::RealClock];
    defects.into_iter().filter(|defect| !is_detected(*defect)).map(|defect| {
        let violation = "two runs wrote the same trace despite the injected nondeterminism".to_owned();
        Failure::new(format!("{defect:?}"), violation, String::new())
    })
}

/// Runs one seed twice with the deliberate nondeterminism `defect`, and returns whether the two event traces differ.
fn is_detected(defect: Nondeterminism) -> bool {
    let run = || run_child(Suite::Quorum, 1, &["--plant".to_owned(), format!("{defect:?}")]).trace;
    let runs = thread::scope(|scope| {
        [scope.spawn(run), scope.spawn(run)].map(|it| it.join().expect("a runner thread panicked"))
    });
    let detected = runs[0] != runs[1];
    println!("sim: injected nondeterminism {defect:?}: {}", if detected { "detected" } else { "NOT DETECTED" });
    detected
}

#[cfg(feature = "mutants")]
fn plant_mutant(mutant: Mutant) {
    mutant.enable();
}

#[cfg(not(feature = "mutants"))]
fn plant_mutant(mutant: Mutant) {
    panic!("cannot enable {mutant:?} without the `mutants` feature; run `cargo sim --mutants`");
}

/// A test of the simulator itself. It enables each mutant (a deliberately injected bug) in turn, and tries successive
/// seeds until one detects it.
struct MutantSearch {
    mutants: Vec<Mutant>,
    from: u64,
    /// The number of seeds to try for each mutant.
    max_seeds: u64,
}

impl MutantSearch {
    fn run(&self) -> Vec<Failure> {
        let started = Instant::now();
        let next = AtomicU64::new(0);
        let failures = Mutex::new(Vec::new());
        thread::scope(|scope| {
            for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
                scope.spawn(|| {
                    while let Some(mutant) = self.mutants.get(next.fetch_add(1, Ordering::Relaxed) as usize) {
                        match self.find(*mutant) {
                            Ok(detection) => println!("sim: {mutant:?} {detection}"),
                            Err(failure) => {
                                println!("sim: {mutant:?} FAILED\n{}", failure.violations.trim_end());
                                failures.lock().expect("lock poisoned").push(failure);
                            }
                        }
                    }
                });
            }
        });
        let failures = failures.into_inner().expect("lock poisoned");
        let (undetected, seconds) = (failures.len(), started.elapsed().as_secs());
        println!(
            "sim: {undetected} of {} mutants were not detected within {} seeds each, {seconds} s",
            self.mutants.len(),
            self.max_seeds
        );
        failures
    }

    /// Finds the first seed that detects the injected bug `mutant`, and describes that seed and the failed check.
    /// Returns an error if no seed detects the bug, or if the seed also fails without the bug.
    fn find(&self, mutant: Mutant) -> Result<String, Failure> {
        let suite = suite_for(mutant);
        let extra_args = mutant_arguments(Some(mutant));
        for (tried, seed) in (self.from..self.from + self.max_seeds).enumerate() {
            let run = run_child(suite, seed, &extra_args);
            if run.ok {
                continue;
            }
            let baseline = run_child(suite, seed, &[]);
            if !baseline.ok {
                return Err(Failure {
                    name: format!("{suite:?} seed {seed} without {mutant:?}"),
                    violations: baseline.stderr,
                    trace: trace_excerpt(&baseline.trace),
                    arguments: format!("{} --from {seed}", suite.flag()),
                });
            }
            let violation = run.stderr.lines().next().unwrap_or("the process exited without an error message");
            return Ok(format!("detected by seed {seed} after {} seeds: {violation}", tried + 1));
        }
        Err(Failure::new(
            format!("{mutant:?}"),
            format!("seeds {} to {} did not detect the mutant", self.from, self.from + self.max_seeds - 1),
            format!("--mutants --mutant {mutant:?} --from {} --seeds {}", self.from, self.max_seeds),
        ))
    }
}

/// Returns the kind of simulation that is best at detecting the injected bug `mutant`. Raft bugs surface sooner when
/// only the quorum is simulated, transaction bugs need transactional clients, and security bugs need a locked cluster.
fn suite_for(mutant: Mutant) -> Suite {
    match mutant {
        Mutant::VoteNotSynced | Mutant::HalfSnapshotKept => Suite::Quorum,
        Mutant::TransactionTimeoutIgnored
        | Mutant::MarkersTriedOnce
        | Mutant::MarkersBeforeDecision
        | Mutant::ReplacedProducerGoesOn
        | Mutant::MarkersNotAwaited
        | Mutant::LateBatchTaken
        | Mutant::AbortedInOneSegment
        | Mutant::PendingOffsetsIgnored
        | Mutant::PendingOffsetsForgotten
        | Mutant::AbortedRecordsCompacted => Suite::Transactions,
        Mutant::ShareLocksIgnored
        | Mutant::ShareLocksNeverExpire
        | Mutant::ShareLocksStoredAsDone
        | Mutant::ShareBatchesForgotten
        | Mutant::ShareAcknowledgedBeforeWrite
        | Mutant::DeadLettersForgotten
        | Mutant::FollowerServesUncommitted
        | Mutant::MovedLogNotSynced => Suite::Queues,
        Mutant::TaskSharedInProcess | Mutant::ActiveTaskNotAwaited | Mutant::StaleTaskCommitAccepted => Suite::Streams,
        Mutant::UnknownTopicDeleted
        | Mutant::BootstrapIdOmitted
        | Mutant::LastLeaderElected
        | Mutant::JoinBelowEpochStart
        | Mutant::MachineCrashUnnoticed
        | Mutant::FixedRaftTimeouts
        | Mutant::StaleProposal
        | Mutant::StaleLeaderOutOfRange
        | Mutant::RolledBackMoveDeleted
        | Mutant::TombstoneNotAwaited
        | Mutant::SlowCleanerIgnored
        | Mutant::OutdatedLogContinued
        | Mutant::StageAheadOfBroker
        | Mutant::RemovedLogGoesOn
        | Mutant::ReplacedCoordinatorAccepted
        | Mutant::OutdatedOffsetsReturned
        | Mutant::CatchUpSkipped
        | Mutant::IsolatedCoordinatorWaits => Suite::Accidents,
        Mutant::TopicIdNotAuthorized
        | Mutant::DenyIgnored
        | Mutant::FetchSessionOwnerIgnored
        | Mutant::PrincipalNotForwarded
        | Mutant::ExpiredLoginAccepted
        | Mutant::RevokedLoginAccepted => Suite::Security,
        Mutant::CopiedAbortsIgnored
        | Mutant::PromotionLeavesTransactionsOpen
        | Mutant::MirrorDivergenceIgnored
        | Mutant::LocalLossForgotten
        | Mutant::OffsetsCopiedEarly => Suite::Mirror,
        Mutant::UploadNotAwaited
        | Mutant::OpenTransactionUploaded
        | Mutant::RemoteEndIgnored
        | Mutant::NewerObjectsSwept
        | Mutant::InheritedObjectsSwept
        | Mutant::StoreFailureOutOfRange => Suite::Tiered,
        Mutant::RemountUnnoticed
        | Mutant::OldestCopyChosen
        | Mutant::StalledDiskIgnored
        | Mutant::AbsentMarkerDropped => Suite::Mixed,
        _ => Suite::Cluster,
    }
}
