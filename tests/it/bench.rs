//! Tests of `dohle bench` against a real node.

use std::process::Command;

use serde_json::Value;

use crate::cluster::Cluster;
use crate::process::{DOHLE, poll_until};

/// Runs a short benchmark, and returns its JSON report.
fn bench(cluster: &Cluster, arguments: &[&str]) -> Value {
    let mut command = Command::new(DOHLE);
    command.args(["bench", "--bootstrap", &cluster.bootstrap(), "-o", "json"]);
    command.args(["--warm-up-seconds", "0", "--seconds", "1", "--consume-seconds", "1"]).args(arguments);
    let output = command.output().unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{arguments:?}: {errors}");
    serde_json::from_slice(&output.stdout).unwrap()
}

#[test]
fn produced_records_are_acknowledged_in_order_and_consumed() {
    let cluster = Cluster::start(1, &[]);
    let process = std::process::id().to_string();
    for arguments in [
        &["--produce-version", "3", "--acks", "1", "--pid", &process][..],
        &["--idempotent", "--records", "16", "--record-bytes", "1000"],
        &["--idempotent", "--connections", "1", "--in-flight", "1", "--partitions", "1", "--spin"],
        &["--idempotent", "--connections", "3", "--in-flight", "20", "--partitions", "3"], // grouped appends
    ] {
        // A phase counts only the responses that arrive within its second, and a pause can take all of it.
        let has_measured = |report: &Value| {
            let has_produced = report["produce"]["requests"].as_u64() > Some(0);
            has_produced && report["consume"]["records_per_second"].as_f64() > Some(0.0)
        };
        let report = poll_until("both phases count responses", || bench(&cluster, arguments), has_measured);
        let produced = &report["produce"];
        assert!(produced["p99_us"].as_f64() >= produced["p50_us"].as_f64(), "{report:#}");
        assert_eq!(produced["server_cpu_us_per_request"].is_f64(), arguments.contains(&"--pid"), "{report:#}");
    }
    let listed = Command::new(DOHLE).args(["topic", "list", "--admin", cluster.admin(1)]).output().unwrap();
    let listed = String::from_utf8(listed.stdout).unwrap();
    assert!(!listed.contains("dohle-bench"), "the benchmark should delete its topics: {listed}");
}

#[test]
fn an_unreachable_cluster_exits_with_status_3() {
    let output = Command::new(DOHLE).args(["bench", "--bootstrap", "127.0.0.1:1"]).output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(3), "{stderr}");
    let (warnings, errors): (Vec<_>, Vec<_>) = stderr.lines().partition(|line| line.contains("deploy/install.sh"));
    assert_eq!(warnings.len(), usize::from(cfg!(unoptimised)), "{stderr}");
    let first = errors[0];
    assert!(first.starts_with("cannot connect to 127.0.0.1:1: "), "{stderr}");
    assert!(first.ends_with("; trying again for 5 s"), "{stderr}");
}
