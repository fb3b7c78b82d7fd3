//! Tests with Python, Node and Go clients. Each runs a scenario from `tests/clients` that makes admin requests,
//! produces idempotently and reads the records back.

use super::tools::{install_client, run};
use crate::cluster::Cluster;
use crate::process::with_timeout;
use crate::programs::is_missing;

/// Runs a client scenario and asserts that it succeeds.
fn run_scenario(cluster: &Cluster, script: &str, arguments: &[&str]) {
    let result = run(with_timeout(&install_client(script)).args(arguments).arg(cluster.bootstrap()), "");
    assert!(result.output.contains("all is well"), "{}{}", result.output, result.errors);
}

mod python {
    use super::*;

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
}

mod node {
    use super::*;

    #[test]
    fn kafkajs_passes_its_scenario() {
        if is_missing(&["node", "npm"]) {
            return;
        }
        run_scenario(&Cluster::start(1, &[]), "node-client.sh", &["kafkajs_story.js"]);
    }
}

mod go {
    use super::*;

    #[test]
    fn franz_go_passes_its_scenario() {
        if is_missing(&["go"]) {
            return;
        }
        run_scenario(&Cluster::start(1, &[]), "go-client.sh", &["story"]);
    }
}
