//! Tests of `tests/runner.sh` and the harness: which failed tests are rerun, and what the summary shows.
//!
//! Each test starts the runner on itself. In that child process the test fails on its first attempt and passes on later
//! ones, so a wrong retry would turn the failure into a pass.

use std::fs;
use std::process::Command;

use tempfile::TempDir;

use crate::cluster::Cluster;
use crate::harness;
use crate::process::poll_until;

/// The name of an environment variable. It gives a child test process the path of a file that counts how often the test
/// has run.
const ATTEMPTS_FILE: &str = "TEST_ATTEMPTS_FILE";

/// A script that runs this test binary directly, because `cargo test` could block on Cargo's lock.
const SCRIPT: &str = r#"set -euo pipefail
program=$1
cargo() { "$program" "${@:4}"; }
source tests/runner.sh
start_run "$2"
run_tests it --test=it --exact "$3"
finish_run"#;

struct Outcome {
    passed: bool,
    attempts: usize,
    last_50_lines: String,
}

/// Reruns the current test in a child process under `tests/runner.sh`. The child calls `fail` on each of its first
/// `failing_attempts` attempts. Returns `None` in the child process.
fn run_failing(failing_attempts: usize, fail: fn()) -> Option<Outcome> {
    if let Some(path) = std::env::var_os(ATTEMPTS_FILE) {
        let attempts = fs::read(&path).unwrap_or_default().len() + 1;
        fs::write(&path, vec![0; attempts]).unwrap();
        if attempts <= failing_attempts {
            fail();
        }
        return None;
    }
    harness::acquire_process_permit();
    let directory = TempDir::new().unwrap();
    let attempts = directory.path().join("attempts");
    let mut command = Command::new("bash");
    command.args(["-c", SCRIPT, "bash"]).arg(std::env::current_exe().unwrap()).arg(directory.path().join("logs"));
    command.arg(std::thread::current().name().unwrap()).env(ATTEMPTS_FILE, &attempts);
    let output = command.current_dir(env!("CARGO_MANIFEST_DIR")).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let lines: Vec<_> = text.lines().collect();
    Some(Outcome {
        passed: output.status.success(),
        attempts: fs::read(attempts).unwrap().len(),
        last_50_lines: lines[lines.len().saturating_sub(50)..].join("\n"),
    })
}

impl Outcome {
    #[track_caller]
    fn assert(&self, passed: bool, attempts: usize, summary_contains: &[&str]) {
        let summary = self.last_50_lines.split_once("== Summary").map_or("", |(_, summary)| summary);
        // Quote and alter the inner runner's output, so that the outer runner does not mistake it for this test's own.
        let shown = self.last_50_lines.replace('\n', "\n> ").replace("setup failed", "setup-failed");
        assert_eq!((self.passed, self.attempts), (passed, attempts), "{shown}");
        for expected in summary_contains {
            assert!(summary.contains(expected), "the summary lacks {expected:?}:\n{shown}");
        }
    }
}

/// Starts a node with an unknown setting, so that its startup fails.
fn fail_to_start() {
    Cluster::start(1, &["no.such.key=1"]);
}

#[test]
fn a_failed_check_is_final_and_the_summary_explains_it() {
    let fail = || {
        let mut cluster = Cluster::start(3, &[]);
        cluster.kill(2);
        println!("DOHLE_SEED=17");
        panic!("record 42 was lost");
    };
    let Some(outcome) = run_failing(1, fail) else { return };
    let rerun = "DOHLE_SEED=17 cargo test --test=it -- --exact runner::a_failed_check_is_final";
    outcome.assert(false, 1, &["record 42 was lost", "log of node 1 |", "log of node 2 |", "log of node 3 |", rerun]);
}

#[test]
fn a_setup_failure_is_repeated_and_listed_as_flaky() {
    let Some(outcome) = run_failing(1, fail_to_start) else { return };
    outcome.assert(true, 2, &["FLAKY runner::a_setup_failure_is_repeated", "start a cluster"]);
}

#[test]
fn a_setup_failure_is_repeated_only_once() {
    let Some(outcome) = run_failing(2, fail_to_start) else { return };
    outcome.assert(false, 2, &["unknown key \"no.such.key\""]);
}

#[test]
fn a_setup_failure_after_a_fault_is_final() {
    let fail = || {
        Cluster::start(1, &[]).kill(1);
        fail_to_start();
    };
    let Some(outcome) = run_failing(1, fail) else { return };
    outcome.assert(false, 1, &[]);
}

#[test]
fn a_setup_failure_does_not_hide_a_failure_on_another_thread() {
    let fail = || {
        drop(std::thread::spawn(|| panic!("a consumer read a wrong record")).join());
        fail_to_start();
    };
    let Some(outcome) = run_failing(1, fail) else { return };
    outcome.assert(false, 1, &["a consumer read a wrong record"]);
}

/// Aborts a node's process to simulate a crash, and waits until the process has ended.
fn abort_node(cluster: &Cluster) {
    let process = cluster.pid(1);
    // Disable the core dump, which would be left in the working directory.
    let script = format!("prlimit --core=0 --pid {process} && kill -ABRT {process}");
    assert!(Command::new("sh").args(["-c", &script]).status().unwrap().success());
    let state = || fs::read_to_string(format!("/proc/{process}/stat")).unwrap();
    poll_until("the node is a zombie", state, |state| state.contains(") Z "));
}

#[test]
fn a_crash_that_the_test_does_not_notice_is_final() {
    let Some(outcome) = run_failing(1, || abort_node(&Cluster::start(1, &[]))) else { return };
    outcome.assert(false, 1, &["node 1 crashed: signal: 6"]);
}

#[test]
fn a_crash_during_setup_is_final() {
    let fail = || {
        let cluster = Cluster::start(1, &[]);
        abort_node(&cluster);
        harness::setup("start a client", || panic!("the client did not start"));
    };
    let Some(outcome) = run_failing(1, fail) else { return };
    outcome.assert(false, 1, &["node 1 crashed: signal: 6"]);
}
