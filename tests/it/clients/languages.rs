//! Tests with Python, Node and Go clients. Each runs a scenario from `tests/clients` that makes admin requests,
//! produces idempotently and reads the records back.
//!
//! The Python clients always run. The Node and Go clients need large toolchains, so they run only if those are
//! installed. With `TEST_CLIENTS=all`, a missing toolchain is a failure.

use super::tools::{install_client, is_missing, on_path, run};
use crate::cluster::Cluster;
use crate::process::with_timeout;

#[test]
fn python_clients_pass_their_scenarios() {
    if is_missing(&["python3"]) {
        return;
    }
    let cluster = Cluster::start(1, &[]);
    for client in ["kafka_python", "aiokafka", "confluent_kafka"] {
        run_scenario(&cluster, "python-client.sh", &[&format!("{client}_story.py")]);
    }
}

#[test]
fn kafkajs_passes_its_scenario() {
    if lacks_toolchain(&["node", "npm"]) {
        return;
    }
    run_scenario(&Cluster::start(1, &[]), "node-client.sh", &["kafkajs_story.js"]);
}

#[test]
fn franz_go_passes_its_scenario() {
    if lacks_toolchain(&["go"]) {
        return;
    }
    run_scenario(&Cluster::start(1, &[]), "go-client.sh", &["story"]);
}

/// Returns whether to skip a client because its optional toolchain is missing. Panics instead if `TEST_CLIENTS=all`.
pub(super) fn lacks_toolchain(programs: &[&str]) -> bool {
    let must_run = std::env::var("TEST_CLIENTS").is_ok_and(|which| which == "all");
    let missing: Vec<_> = programs.iter().filter(|program| !on_path(program)).collect();
    assert!(missing.is_empty() || !must_run, "TEST_CLIENTS=all needs {missing:?}");
    if !missing.is_empty() {
        println!("skipped: {missing:?} not installed");
    }
    !missing.is_empty()
}

/// Runs a client scenario and asserts that it succeeds.
fn run_scenario(cluster: &Cluster, script: &str, arguments: &[&str]) {
    let result = run(with_timeout(&install_client(script)).args(arguments).arg(cluster.bootstrap()), "");
    assert!(result.output.contains("all is well"), "{}{}", result.output, result.errors);
}
