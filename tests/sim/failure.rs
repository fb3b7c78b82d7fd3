//! Failure reports, printed at the very end of the output so that the tail of a CI log explains a failed run.

use std::collections::BTreeMap;
use std::process::ExitCode;

/// The most trace lines that a failure report shows for each node.
const MAX_NODE_LINES: usize = 4;
const MAX_OTHER_LINES: usize = 1;
const MAX_VIOLATION_LINES: usize = 4;
const MAX_LINE_CHARS: usize = 200;

/// The maximum number of failures that are printed in detail. Further failures are only listed by name.
const MAX_REPORTS: usize = 3;

/// Prefixes of frequent disk and network trace events. Failure reports omit these events to stay readable.
const ROUTINE_EVENTS: [&str; 3] = ["write ", "sync ", "connect "];

/// A failed seed, or a failed check of a whole set of seeds.
pub struct Failure {
    /// The name of the failed seed or check, such as `Cluster seed 7`.
    pub name: String,
    pub violations: String,
    /// The last simulation events before the failure, as selected by [`trace_excerpt`].
    pub trace: Vec<String>,
    /// The simulator arguments that reproduce the failure.
    pub arguments: String,
}

impl Failure {
    /// Creates a failure report without an excerpt of the simulation's event trace.
    pub fn new(name: String, violations: String, arguments: String) -> Self {
        Self { name, violations, trace: Vec::new(), arguments }
    }

    fn print(&self) {
        // Suggest the command that reuses this build. Only `cargo sim` enables the `mutants` feature.
        let command = if cfg!(feature = "mutants") { "cargo sim" } else { "cargo test --test sim --" };
        println!("\nsim: ---- {} ----", self.name);
        self.trace.iter().for_each(|line| print_truncated(line));
        for line in self.violations.lines().take(MAX_VIOLATION_LINES) {
            print_truncated(&format!("violation: {line}"));
        }
        println!("sim: {} FAILED; rerun with: {command} {}", self.name, self.arguments);
    }
}

/// Prints the first few failures and the names of all of them, and returns the exit code of the run.
pub fn report(failures: &[Failure]) -> ExitCode {
    if failures.is_empty() {
        return ExitCode::SUCCESS;
    }
    failures.iter().take(MAX_REPORTS).for_each(Failure::print);
    let names: Vec<_> = failures.iter().map(|failure| failure.name.as_str()).collect();
    print_truncated(&format!("sim: {} FAILED: {}", failures.len(), names.join(", ")));
    ExitCode::FAILURE
}

/// Extracts from a trace the last few events that each node, client and fault injector recorded before a check failed.
pub fn trace_excerpt(trace: &[u8]) -> Vec<String> {
    let trace = String::from_utf8_lossy(trace);
    let events = trace.lines().filter_map(|line| {
        let (_time, rest) = line.trim_start().split_once(' ')?;
        let (source, event) = rest.split_once(' ')?;
        Some((source, event.trim_start(), line))
    });
    let events: Vec<_> = events.take_while(|(source, ..)| *source != "CHECK").collect();
    let mut counts = BTreeMap::<&str, usize>::new();
    let mut excerpt = Vec::new();
    for (source, event, line) in events.into_iter().rev() {
        let is_node = source.strip_prefix('n').is_some_and(|number| number.parse::<u8>().is_ok());
        let max_lines = if is_node || source == "faults" { MAX_NODE_LINES } else { MAX_OTHER_LINES };
        let count = counts.entry(source).or_default();
        if *count < max_lines && !source.is_empty() && !ROUTINE_EVENTS.iter().any(|it| event.starts_with(it)) {
            *count += 1;
            excerpt.push(line.to_owned());
        }
    }
    excerpt.reverse();
    excerpt
}

fn print_truncated(line: &str) {
    println!("{line:.MAX_LINE_CHARS$}");
}
