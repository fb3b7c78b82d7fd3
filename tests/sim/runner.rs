//! Runs seeds, each in a process of its own, two at a time, and sums up.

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

use crate::cluster::Workload;
use crate::failure::{self, Failure, trace_excerpt};
use crate::quorum::Plant;
use crate::world::trace::Trace;
use crate::{accidents, clock, cluster, founding, quorum};

/// How many seeds a planted bug may stay hidden for.
const MUTANT_SEEDS_MAX: u64 = 500;

/// The number of seeds in a set that run twice by default, to check that they replay exactly.
const REPEATED_SEEDS: u64 = 10;

/// What is simulated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Scene {
    /// Whole nodes, and clients of Kafka's protocol.
    Cluster,
    /// The same, with clients that process records in transactions.
    Transactions,
    /// The quorum alone, with a shorter log and harder faults.
    Quorum,
    /// Nodes that become one cluster; each seed is a story of its own.
    Founding,
    /// Operator accidents, disasters and their recovery, and slow hardware.
    Accidents,
}

/// What a run came to.
pub struct Report {
    /// How much of what happened.
    pub figures: Figures,
    /// What was violated; nothing when all is well.
    pub violations: Vec<String>,
}

/// Counts, by what was counted.
pub type Figures = BTreeMap<String, u64>;

/// When runs say anything: one in which little happened proves nothing.
pub struct Worth {
    /// In every run, at least so much.
    pub each: &'static [(&'static str, u64)],
    /// In a set of runs, at least once.
    pub somewhere: &'static [&'static str],
}

/// Describes the first figure that is below its minimum, if there is one.
pub fn shortfall<'a>(minimums: impl IntoIterator<Item = &'a (&'static str, u64)>, figures: &Figures) -> Option<String> {
    minimums.into_iter().find_map(|(name, minimum)| {
        let count = figures.get(*name).copied().unwrap_or(0);
        (count < *minimum).then(|| format!("only {count} {name}, at least {minimum} are required"))
    })
}

impl Scene {
    /// Runs one seed in this process. A panic counts as a violation, so that the trace leading up to it is kept.
    fn run(self, seed: u64, plant: Option<Plant>, trace: Trace) -> Report {
        clock::freeze();
        let run = AssertUnwindSafe(|| match self {
            Self::Cluster => cluster::run(seed, Workload::Records, trace),
            Self::Transactions => cluster::run(seed, Workload::Transactions, trace),
            Self::Quorum => quorum::run(seed, plant, trace),
            Self::Founding => founding::run(seed, trace),
            Self::Accidents => accidents::run(seed, trace),
        });
        catch_unwind(run)
            .unwrap_or_else(|_| Report { figures: Figures::new(), violations: vec!["the run panicked".to_owned()] })
    }

    fn worth(self) -> Worth {
        match self {
            Self::Cluster => cluster::WORTH,
            Self::Transactions => cluster::WORTH_OF_TRANSACTIONS,
            Self::Quorum => quorum::WORTH,
            Self::Founding => founding::WORTH,
            Self::Accidents => accidents::WORTH,
        }
    }

    fn flag(self) -> &'static str {
        match self {
            Self::Cluster => "--cluster",
            Self::Transactions => "--transactions",
            Self::Quorum => "--quorum",
            Self::Founding => "--founding",
            Self::Accidents => "--accidents",
        }
    }
}

pub fn main(arguments: &[String]) -> ExitCode {
    match Order::read(arguments) {
        Ok(Order::Everything) => failure::report(&everything()),
        Ok(Order::Seeds(set)) => failure::report(&set.run()),
        Ok(Order::Trace { scene, seed, mutant }) => {
            mutant.into_iter().for_each(plant_mutant);
            let trace = Trace::default();
            scene.run(seed, None, trace.clone());
            print!("{}", trace.text());
            ExitCode::SUCCESS
        }
        Ok(Order::One { scene, seed, plant, mutant, trace }) => {
            mutant.into_iter().for_each(plant_mutant);
            one(scene, seed, plant, &trace)
        }
        Ok(Order::Hunt(hunt)) => failure::report(&hunt.run()),
        Ok(Order::Nothing) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("sim: {error}; see the head of tests/sim/main.rs");
            ExitCode::from(2)
        }
    }
}

/// What the command line asks for.
enum Order {
    /// What `cargo test` runs.
    Everything,
    Seeds(Set),
    Trace {
        scene: Scene,
        seed: u64,
        mutant: Option<Mutant>,
    },
    /// Which of the planted bugs are found, each within so many seeds?
    Hunt(Hunt),
    /// A child: one run, its trace to a file, its figures on standard output.
    One {
        scene: Scene,
        seed: u64,
        plant: Option<Plant>,
        mutant: Option<Mutant>,
        trace: PathBuf,
    },
    /// `cargo test` passes on filters and flags of the usual harness; a filter that does not name us runs nothing.
    Nothing,
}

impl Order {
    fn read(arguments: &[String]) -> Result<Self, String> {
        let (mut from, mut count, mut one, mut plant, mut trace) = (None, None, None, None, None);
        let (mut scene, mut twice, mut mutant, mut mutants) = (Scene::Cluster, REPEATED_SEEDS, None, false);
        let mut traced_seed = None;
        let mut rest = arguments.iter();
        while let Some(argument) = rest.next() {
            let mut value = || rest.next().ok_or_else(|| format!("{argument} needs a value"));
            match argument.as_str() {
                "--cluster" => scene = Scene::Cluster,
                "--transactions" => scene = Scene::Transactions,
                "--quorum" => scene = Scene::Quorum,
                "--founding" => scene = Scene::Founding,
                "--accidents" => scene = Scene::Accidents,
                "--once" => twice = 0,
                "--twice" => twice = u64::MAX,
                "--from" => from = Some(number(value()?)?),
                "--seeds" => count = Some(number(value()?)?),
                "--trace" => traced_seed = Some(number(value()?)?),
                "--one" => one = Some(number(value()?)?),
                "--mutants" => mutants = true,
                "--mutant" => mutant = Some(mutant_of(value()?)?),
                "--plant" => plant = Some(plant_of(value()?)?),
                "--trace-file" => trace = Some(PathBuf::from(value()?)),
                "--list" => return Ok(Self::Nothing),
                flag if flag.starts_with('-') => return Err(format!("unknown option {flag}")),
                filter if "sim".contains(filter) => {}
                _ => return Ok(Self::Nothing),
            }
        }
        if let Some(seed) = traced_seed {
            return Ok(Self::Trace { scene, seed, mutant });
        }
        Ok(match (one, trace, from, count) {
            (Some(seed), Some(trace), ..) => Self::One { scene, seed, plant, mutant, trace },
            _ if mutants => Self::Hunt(Hunt {
                mutants: mutant.map_or(Mutant::ALL.to_vec(), |only| vec![only]),
                from: from.unwrap_or(1),
                most: count.unwrap_or(MUTANT_SEEDS_MAX),
            }),
            (_, _, None, None) if arguments.is_empty() => Self::Everything,
            _ => Self::Seeds(Set { scene, from: from.unwrap_or(1), count: count.unwrap_or(1), twice, mutant }),
        })
    }
}

fn number(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("{text:?} is not a number"))
}

fn mutant_of(text: &str) -> Result<Mutant, String> {
    let found = Mutant::ALL.into_iter().find(|mutant| format!("{mutant:?}") == text);
    found.ok_or_else(|| format!("no mutant is called {text:?}"))
}

fn plant_of(text: &str) -> Result<Plant, String> {
    [Plant::HashOrder, Plant::RealClock]
        .into_iter()
        .find(|plant| format!("{plant:?}") == text)
        .ok_or_else(|| format!("no defect is called {text:?}"))
}

/// One run in this process: the trace goes to a file, the figures to standard output, a line for each, and violations
/// to standard error.
fn one(scene: Scene, seed: u64, plant: Option<Plant>, path: &PathBuf) -> ExitCode {
    let trace = Trace::default();
    let report = scene.run(seed, plant, trace.clone());
    fs::write(path, trace.text()).expect("the trace can be written");
    report.figures.iter().for_each(|(name, count)| println!("{count} {name}"));
    report.violations.iter().for_each(|violation| eprintln!("{violation}"));
    if report.violations.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// What a child came to.
struct Run {
    trace: Vec<u8>,
    figures: Figures,
    complaints: String,
    ok: bool,
}

fn child(scene: Scene, seed: u64, planted: &[String]) -> Run {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let trace = folder.path().join("trace");
    let mut command = Command::new(std::env::current_exe().expect("this program has a path"));
    command.args([scene.flag(), "--one", &seed.to_string(), "--trace-file"]).arg(&trace).stdin(Stdio::null());
    command.args(planted);
    let output = command.output().expect("this program can be started again");
    let said = String::from_utf8_lossy(&output.stdout);
    let figure =
        |line: &str| line.split_once(' ').and_then(|(count, name)| Some((name.to_owned(), count.parse().ok()?)));
    let mut complaints = String::from_utf8_lossy(&output.stderr).into_owned();
    if output.status.code().is_none() {
        complaints += &format!("the process was terminated by {}", output.status);
    }
    Run {
        trace: fs::read(&trace).unwrap_or_default(),
        figures: said.lines().filter_map(figure).collect(),
        complaints,
        ok: output.status.success(),
    }
}

fn mutant_arguments(mutant: Option<Mutant>) -> Vec<String> {
    mutant.into_iter().flat_map(|mutant| ["--mutant".to_owned(), format!("{mutant:?}")]).collect()
}

/// Seeds to run.
#[derive(Clone, Copy)]
struct Set {
    scene: Scene,
    from: u64,
    count: u64,
    /// How many of them are run twice; the first ones.
    twice: u64,
    mutant: Option<Mutant>,
}

impl Set {
    /// Creates a set that starts at seed 1 and has no planted bug.
    fn first(scene: Scene, count: u64, twice: u64) -> Self {
        Self { scene, from: 1, count, twice, mutant: None }
    }

    /// Runs all seeds and returns the failures, ordered by seed.
    fn run(self) -> Vec<Failure> {
        let Self { scene, from, count, twice, .. } = self;
        let started = Instant::now();
        println!("sim: {scene:?}, seeds {from} to {}, {} of them twice", from + count - 1, twice.min(count));
        let next = AtomicU64::new(from);
        let results = Mutex::new(BTreeMap::new());
        let cores = thread::available_parallelism().map_or(1, usize::from);
        thread::scope(|scope| {
            for _ in 0..cores {
                scope.spawn(|| {
                    loop {
                        let seed = next.fetch_add(1, Ordering::Relaxed);
                        if seed >= from + count {
                            return;
                        }
                        let (failure, figures) = self.seed(seed);
                        if let Some(failure) = &failure {
                            println!("sim: seed {seed} FAILED\n{}", failure.violations.trim_end());
                        }
                        let mut results = results.lock().expect("no seed panics here");
                        results.insert(seed, (failure, figures));
                        if results.len() % 20 == 0 {
                            println!("sim: {} of {count} after {} s", results.len(), started.elapsed().as_secs());
                        }
                    }
                });
            }
        });
        let results = results.into_inner().expect("no seed panics here");
        let (failures, figures): (Vec<_>, Vec<_>) = results.into_values().unzip();
        let failures: Vec<_> = failures.into_iter().flatten().chain(self.check_coverage(&figures)).collect();
        println!("sim: {scene:?}: {} failed, {:.0} s", failures.len(), started.elapsed().as_secs_f64());
        failures
    }

    /// Runs one seed and returns its failure, if any, and its figures.
    fn seed(self, seed: u64) -> (Option<Failure>, Figures) {
        let run = || child(self.scene, seed, &mutant_arguments(self.mutant));
        let first = run();
        let violations = if !first.ok {
            Some(first.complaints)
        } else if let Some(shortfall) = shortfall(self.scene.worth().each, &first.figures) {
            Some(format!("too little happened in this run: {shortfall}"))
        } else if seed < self.from.saturating_add(self.twice) {
            let second = run();
            (first.trace != second.trace).then(|| difference(&first.trace, &second.trace))
        } else {
            None
        };
        let failure = violations.map(|violations| Failure {
            name: format!("{:?} seed {seed}", self.scene),
            violations,
            trace: trace_excerpt(&first.trace),
            arguments: self.arguments(&format!("--from {seed}")),
        });
        (failure, first.figures)
    }

    /// Returns the command-line arguments that run `seeds` with the scene and planted bug of this set.
    fn arguments(self, seeds: &str) -> String {
        [vec![self.scene.flag().to_owned(), seeds.to_owned()], mutant_arguments(self.mutant)].concat().join(" ")
    }

    /// Prints the summed figures, and fails if a required kind of event occurred in none of the runs. A single seed is
    /// exempt, because no seed contains every kind.
    fn check_coverage(self, figures: &[Figures]) -> Option<Failure> {
        let mut sums = Figures::new();
        for (name, count) in figures.iter().flatten() {
            *sums.entry(name.clone()).or_default() += count;
        }
        let said: Vec<_> = sums.iter().map(|(name, count)| format!("{count} {name}")).collect();
        println!("sim: {}", said.join(", "));
        let nowhere = |name: &&&str| sums.get(**name).is_none_or(|count| *count == 0);
        let missing: Vec<_> = self.scene.worth().somewhere.iter().filter(nowhere).collect();
        (self.count > 1 && !missing.is_empty()).then(|| {
            Failure::new(
                format!("{:?} coverage", self.scene),
                format!("no run had any {missing:?}; use more seeds"),
                self.arguments(&format!("--from {} --seeds {}", self.from, self.count)),
            )
        })
    }
}

fn difference(first: &[u8], second: &[u8]) -> String {
    let (first, second) = (String::from_utf8_lossy(first), String::from_utf8_lossy(second));
    let place = first.lines().zip(second.lines()).position(|(one, other)| one != other);
    let line = |text: &str| text.lines().nth(place.unwrap_or(0)).unwrap_or_default().to_owned();
    format!("two runs differ, first at line {place:?}:\n  {}\n  {}", line(&first), line(&second))
}

/// Runs enough seeds of each scene to cover every kind of fault, and checks that seeds replay exactly.
fn everything() -> Vec<Failure> {
    let sets = [
        Set::first(Scene::Cluster, 24, 2),
        Set::first(Scene::Transactions, 4, 1),
        Set::first(Scene::Quorum, 2, 2),
        Set::first(Scene::Founding, founding::COUNT, 1),
        Set::first(Scene::Accidents, 2 * accidents::COUNT, 1),
    ];
    let mut failures: Vec<_> = sets.into_iter().flat_map(Set::run).collect();
    for plant in [Plant::HashOrder, Plant::RealClock].into_iter().filter(|plant| !is_caught(*plant)) {
        let violation = "two runs wrote the same trace despite the planted nondeterminism".to_owned();
        failures.push(Failure::new(format!("{plant:?}"), violation, String::new()));
    }
    failures
}

/// A planted source of chaos must make two runs differ; otherwise comparing traces proves nothing.
fn is_caught(plant: Plant) -> bool {
    let run = || child(Scene::Quorum, 1, &["--plant".to_owned(), format!("{plant:?}")]).trace;
    let runs = thread::scope(|scope| [scope.spawn(run), scope.spawn(run)].map(|it| it.join().expect("none panics")));
    let caught = runs[0] != runs[1];
    println!("sim: planted {plant:?}: {}", if caught { "caught" } else { "NOT CAUGHT" });
    caught
}

#[cfg(feature = "mutants")]
fn plant_mutant(mutant: Mutant) {
    mutant.plant();
}

#[cfg(not(feature = "mutants"))]
fn plant_mutant(mutant: Mutant) {
    panic!("{mutant:?} is not in this build: cargo sim --mutants");
}

/// Looks for planted bugs, each with one seed after another, until something is violated.
struct Hunt {
    mutants: Vec<Mutant>,
    from: u64,
    /// How many seeds each may stay hidden for.
    most: u64,
}

impl Hunt {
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
                                failures.lock().expect("no thread panics").push(failure);
                            }
                        }
                    }
                });
            }
        });
        let failures = failures.into_inner().expect("no thread panics");
        let (hidden, seconds) = (failures.len(), started.elapsed().as_secs());
        println!("sim: {hidden} of {} mutants not found by {} seeds each, {seconds} s", self.mutants.len(), self.most);
        failures
    }

    /// Which seed finds it, after how many, and by what; or that none does.
    fn find(&self, mutant: Mutant) -> Result<String, Failure> {
        let scene = scene_of(mutant);
        let planted = mutant_arguments(Some(mutant));
        for (tried, seed) in (self.from..self.from + self.most).enumerate() {
            let run = child(scene, seed, &planted);
            if run.ok {
                continue;
            }
            let healthy = child(scene, seed, &[]);
            if !healthy.ok {
                return Err(Failure {
                    name: format!("{scene:?} seed {seed} without {mutant:?}"),
                    violations: healthy.complaints,
                    trace: trace_excerpt(&healthy.trace),
                    arguments: format!("{} --from {seed}", scene.flag()),
                });
            }
            let how = run.complaints.lines().next().unwrap_or("it died without a word");
            return Ok(format!("found by seed {seed} after {} seeds: {how}", tried + 1));
        }
        Err(Failure::new(
            format!("{mutant:?}"),
            format!("seeds {} to {} did not detect the planted bug", self.from, self.from + self.most - 1),
            format!("--mutants --mutant {mutant:?} --from {} --seeds {}", self.from, self.most),
        ))
    }
}

/// Where a bug shows: what only a controller does shows sooner where there is nothing else, and what is about
/// transactions only where there are some.
fn scene_of(mutant: Mutant) -> Scene {
    match mutant {
        Mutant::VoteNotSynced | Mutant::HalfSnapshotKept => Scene::Quorum,
        Mutant::TransactionTimeoutIgnored
        | Mutant::MarkersTriedOnce
        | Mutant::MarkersBeforeDecision
        | Mutant::ReplacedProducerGoesOn
        | Mutant::MarkersNotAwaited
        | Mutant::LateBatchTaken
        | Mutant::AbortedInOneSegment
        | Mutant::PendingOffsetsIgnored
        | Mutant::PendingOffsetsForgotten
        | Mutant::AbortedRecordsCompacted => Scene::Transactions,
        Mutant::UnknownTopicDeleted
        | Mutant::BootstrapIdOmitted
        | Mutant::LastLeaderElected
        | Mutant::FixedRaftTimeouts
        | Mutant::StaleLeaderOutOfRange
        | Mutant::RolledBackMoveDeleted => Scene::Accidents,
        _ => Scene::Cluster,
    }
}
