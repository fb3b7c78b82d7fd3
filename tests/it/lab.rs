//! Tests that run `dohle lab` scenarios. These inject pseudorandom faults and check that no acknowledged record is
//! lost.
//!
//! For a longer run with a random seed, use `dohle lab --headless chaos --seconds 600`.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{self, print_log_line};
use crate::process::{DOHLE, with_timeout};

/// Runs a scenario to its end, and returns its report and exit code.
fn lab(arguments: &[&str]) -> (Value, Option<i32>) {
    harness::acquire_process_permit();
    let temporary = TempDir::new().unwrap();
    let mut command = with_timeout(DOHLE);
    command.args(["lab", "-o", "json", "--headless"]).args(arguments).env("TMPDIR", temporary.path());
    let output = command.output().unwrap();
    // The lab keeps the logs of its nodes unless the verdict is `valid`.
    let entries = |directory: &Path| fs::read_dir(directory).into_iter().flatten().map(|entry| entry.unwrap().path());
    for path in entries(temporary.path()).flat_map(|directory| entries(&directory)) {
        if path.extension().is_some_and(|extension| extension == "log") {
            let name = path.file_stem().unwrap().to_string_lossy();
            fs::read_to_string(&path).unwrap().lines().for_each(|line| print_log_line(&name, line));
        }
    }
    let report = serde_json::from_slice(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    (report.unwrap_or_else(|error| panic!("{arguments:?}: {error}: {errors}")), output.status.code())
}

#[track_caller]
fn assert_valid(report: &Value, exit: Option<i32>) {
    println!("{report:#}");
    let outcome = (report["verdict"].as_str(), exit);
    assert_eq!(outcome, (Some("valid"), Some(0)), "error: {}, findings: {}", report["error"], report["findings"]);
}

#[test]
fn the_chaos_scenario_loses_no_records() {
    let (report, exit) = lab(&["chaos", "--seconds", "15", "--seed", "1"]);
    assert_valid(&report, exit);
}

#[test]
fn a_cluster_grows_shrinks_and_moves_under_load() {
    let (report, exit) = lab(&["scale", "--seconds", "1", "--seed", "1"]);
    assert_valid(&report, exit);
    let timeline = report["timeline"].as_array().unwrap();
    let changes: Vec<&str> = timeline.iter().filter_map(|it| it["change"].as_str()).collect();
    assert_eq!(changes, ["join", "join", "leave", "lose_disk", "move"]);
    let voters = timeline.iter().find_map(|it| it["nodes"].as_array()).unwrap();
    assert_eq!(voters.len(), 3);
}

#[test]
fn a_scenario_without_faults_has_an_unknown_verdict() {
    let (report, exit) = lab(&["leader-kill", "--kills", "0", "--seconds", "1", "--rate", "100"]);
    assert_eq!((report["verdict"].as_str(), exit), (Some("unknown"), Some(6)), "{report:#}");
}

#[test]
fn a_rolling_restart_restarts_every_node_and_waits_for_all_replicas() {
    harness::acquire_process_permit();
    let mut command = Command::new(DOHLE);
    command.arg("lab").stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut lab = KillOnDrop(command.spawn().unwrap());
    let mut stderr = BufReader::new(lab.0.stderr.take().unwrap()).lines().map_while(Result::ok);
    let admin =
        stderr.find_map(|line| Some(line.strip_prefix("admin")?.trim().to_owned())).expect("no admin addresses");
    let admin: Vec<&str> = admin.split(',').collect();

    let restart = ["lab", "restart", "--rolling", "-o", "json", "--admin", admin[0]];
    let output = Command::new(DOHLE).args(restart).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let lines = String::from_utf8(output.stdout).unwrap();
    let restarts: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let nodes: BTreeSet<i64> = restarts.iter().map(|restarted| restarted["node"].as_i64().unwrap()).collect();
    assert_eq!((restarts.len(), nodes), (3, BTreeSet::from([1, 2, 3])), "{lines}");

    let observer = admin[usize::from(restarts[2]["node"] == 1)]; // the node that the restart command queried last
    let status = ["cluster", "status", "--wait", "--timeout", "1", "-o", "json", "--admin", observer];
    let output = Command::new(DOHLE).args(status).output().unwrap();
    assert!(output.status.success(), "the cluster should be healthy: {}", String::from_utf8_lossy(&output.stderr));
    let status: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(status["partitions"]["under_replicated"], 0, "{status:#}");
}

/// A child process that is killed when dropped.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}
