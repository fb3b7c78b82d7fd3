//! Tests of health reporting when controllers fail or move, and of removing dead nodes. Also has the shared CLI
//! helpers.

use std::process::Command;

use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::elect_leaders::ElectLeadersRequest;
use dohle::kafka_wire::messages::unregister_broker::UnregisterBrokerRequest;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::kafka_api::{WireClient, create, topic};
use crate::process::{DOHLE, http_get, http_text, poll_until};

/// Runs an admin command against a node, and returns its exit code and its combined stdout and stderr.
pub fn dohle(cluster: &Cluster, node: usize, args: &str) -> (Option<i32>, String) {
    let output = Command::new(DOHLE).args(args.split(' ')).args(["--admin", cluster.admin(node)]).output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

/// Runs an admin command that should succeed, and returns its JSON output.
pub fn json(cluster: &Cluster, node: usize, args: &str) -> Value {
    let (code, text) = dohle(cluster, node, &format!("{args} -o json"));
    assert_eq!(code, Some(0), "{text}");

    // This warning follows the output of any command that runs during an election.
    let document = text.split("warning: this data may be stale").next().unwrap();
    serde_json::from_str(document).unwrap()
}

/// Returns the text with single spaces between its words, so that padding and line breaks do not matter.
pub fn join_words(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Repeats an admin command until it exits with `code` and prints `part`, and returns its output.
#[track_caller]
pub fn wait_for_output(cluster: &Cluster, node: usize, args: &str, code: i32, part: &str) -> String {
    let is_expected = |(actual, output): &(Option<i32>, String)| *actual == Some(code) && output.contains(part);
    poll_until(&format!("`{args}` prints {part:?}"), || dohle(cluster, node, args), is_expected).1
}

/// Runs a command against the admin port at `admin`, and returns its JSON output, or null if it printed none.
pub fn json_at(admin: &str, args: &str) -> Value {
    let output = Command::new(DOHLE).args(args.split(' ')).args(["-o", "json", "--admin", admin]).output().unwrap();
    serde_json::from_slice(&output.stdout).unwrap_or_default()
}

/// Waits until the first node exports a sample that starts with `prefix`, and whose value satisfies `is_done`.
#[track_caller]
pub fn wait_for_sample(cluster: &Cluster, prefix: &str, is_done: impl Fn(f64) -> bool) {
    let scrape = || {
        let text = http_text(cluster.admin(1), "/metrics").map(|(_, text)| text).unwrap_or_default();
        let samples = text.lines().filter(|line| line.starts_with(prefix));
        let values: Vec<f64> = samples.filter_map(|line| line.rsplit(' ').next()?.parse().ok()).collect();
        values
    };
    poll_until(&format!("{prefix} has the expected value"), scrape, |values| values.iter().copied().any(&is_done));
}

/// Returns the output of `dohle quorum status` for the admin port at `admin`.
pub fn quorum(admin: &str) -> Value {
    json_at(admin, "quorum status")
}

/// Waits until `node` reports that the quorum tolerates one failure. A voter that pauses lowers that for a moment.
pub fn wait_for_failure_tolerance(cluster: &Cluster, node: usize) {
    let is_tolerant = |quorum: &Value| quorum["failure_tolerance"] == 1;
    poll_until("the quorum tolerates a failure", || quorum(cluster.admin(node)), is_tolerant);
}

/// Waits until `node` reports a quorum that has a leader and in which only `voter_id` is unavailable.
pub fn wait_for_unavailable(cluster: &Cluster, node: usize, voter_id: usize) {
    let is_unavailable = |quorum: &Value| {
        let mut voters = quorum["voters"].as_array().into_iter().flatten();
        quorum["leader"].is_u64() && voters.all(|voter| voter["problem"].is_string() == (voter["node_id"] == voter_id))
    };
    assert_eq!(
        poll_until("the voter is unavailable", || quorum(cluster.admin(node)), is_unavailable)["failure_tolerance"],
        0
    );
}

/// Creates a topic through a node's Kafka listener, which shows that the controller can commit changes.
pub fn commit_topic(cluster: &Cluster, node: usize, name: &'static str) {
    let created = create(&mut WireClient::connect(cluster.kafka(node)), vec![topic(name, 1, 1)], false);
    assert_eq!(created, [(name.to_owned(), ErrorCode::None)]);
}

/// Returns the unmet readiness conditions from `/readyz`, or null if the request fails.
fn unmet_conditions(admin: &str) -> Value {
    http_get(admin, "/readyz").map_or(Value::Null, |(_, mut body)| body["missing"].take())
}

#[test]
fn a_controller_with_a_replaced_disk_serves_clients_and_becomes_a_voter_again() {
    let mut cluster = Cluster::start(3, &[]);
    let mut wire = WireClient::connect(cluster.bootstrap().split(',').next().unwrap());
    create(&mut wire, vec![topic("alone", 3, 1)], false);
    assert_eq!(dohle(&cluster, 1, "cluster status --wait").0, Some(0));
    wait_for_failure_tolerance(&cluster, 2);
    cluster.kill(3);
    std::fs::remove_dir_all(cluster.data_directory(3)).unwrap();
    cluster.restart(3);
    cluster.wait_for_event(3, "node.vote_lost");
    let emptied = cluster.wait_for_event(3, "broker.replicas_lost")["partitions"].clone();
    assert!(emptied.as_str().unwrap().starts_with("alone-"), "{emptied}");

    // The partition has lost its only log, so it starts again only when an operator accepts the loss.
    let status = || dohle(&cluster, 1, "cluster status").1;
    poll_until("the partition waits", status, |status| status.contains("an unclean election is needed"));
    let unclean =
        ElectLeadersRequest { election_type: 1, topic_partitions: None, timeout_ms: 30_000, ..Default::default() };
    wire.call_latest(&unclean);
    let (code, text) = dohle(&cluster, 1, "cluster status --wait");
    assert_eq!(code, Some(0), "{text}");
    let (admin_2, admin_3) = (cluster.admin(2).to_owned(), cluster.admin(3).to_owned());
    cluster.wait_until("the quorum tolerates a failure again", || quorum(&admin_2)["failure_tolerance"] == 1);
    cluster.wait_until("node 3 is no longer degraded", || {
        http_get(&admin_3, "/readyz").is_ok_and(|(status, ready)| status == 200 && ready.get("degraded").is_none())
    });
    cluster.kill(1);
    commit_topic(&cluster, 2, "of-two");
}

#[test]
fn a_dead_controller_is_reported_as_unavailable() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.kill(3);
    wait_for_unavailable(&cluster, 1, 3);
    let text = wait_for_output(&cluster, 1, "cluster status --wait --timeout 0", 1, "Voter 3 is unavailable: ");
    assert!(text.contains("[voter_unavailable]"), "{text}");
}

#[test]
fn a_broker_finds_controllers_that_have_all_moved() {
    let mut cluster = Cluster::start(3, &[]);
    let broker = cluster.join(); // the quorum is full, so this node does not become a voter
    (1..=broker).for_each(|id| cluster.stop(id));
    (1..=broker).for_each(|id| cluster.move_peer_port(id));
    cluster.launch(broker);
    cluster.wait_for_event(broker, "quorum.unavailable");
    (1..=3).for_each(|id| cluster.launch(id));
    (1..=broker).for_each(|id| cluster.wait_ready(id));
}

#[test]
fn controllers_that_have_all_moved_find_each_other_through_one_seed() {
    let mut cluster = Cluster::start(3, &[]);
    (1..=3).for_each(|id| cluster.stop(id));
    (1..=3).for_each(|id| cluster.move_peer_port(id));
    cluster.set_only_seed(2);
    (1..=3).for_each(|id| cluster.launch(id));
    (1..=3).for_each(|id| cluster.wait_ready(id));
    let (code, text) = dohle(&cluster, 1, "cluster status --wait");
    assert_eq!(code, Some(0), "{text}");
}

#[test]
fn a_node_without_an_active_controller_is_not_ready_and_warns() {
    let mut cluster = Cluster::start(3, &[]);
    // After a slow start, the log already has a warning from before the first election.
    cluster.wait_for_event(1, "node.ready");
    (2..=3).for_each(|id| cluster.kill(id));
    let unreachable = cluster.wait_for_event(1, "quorum.unavailable")["unreachable"].clone();
    assert!(unreachable.as_str().unwrap().starts_with("node 2 at 127."), "{unreachable}");
    let unmet = unmet_conditions(cluster.admin(1));
    assert!(unmet.as_array().unwrap().contains(&json!("quorum has a leader")), "{unmet}");
    let (code, text) = dohle(&cluster, 1, "cluster status --wait --timeout 0");
    assert!(code == Some(1) && text.contains("[no_controller]"), "{text}");
    for command in ["cluster status", "quorum status"] {
        let (code, output) = dohle(&cluster, 1, command);
        assert!(code == Some(1) && output.contains("unreachable nodes: 2,3"), "{output}");
    }
    let status = json_at(cluster.admin(1), "cluster status");
    assert_eq!(status["nodes"][2]["state"], "unreachable");
    assert_eq!(status["quorum"]["voters"].as_array().unwrap().len(), 3);
    let (code, output) = dohle(&cluster, 1, "topic list");
    assert!(code == Some(0) && output.contains("may be stale"), "{output}");
    crate::apply::apply(&cluster, "[topics.a]", "--dry-run").assert_fails(1, "may be out of date");
}

#[test]
fn a_controller_rejoins_from_a_new_address() {
    let mut cluster = Cluster::start(3, &[]);
    let moved = cluster.active_controller();
    cluster.kill(moved);
    cluster.move_peer_port(moved);
    cluster.restart(moved);
    let other = moved % 3 + 1;
    let (code, text) = dohle(&cluster, other, "cluster status --wait");
    assert_eq!(code, Some(0), "{text}");
    wait_for_failure_tolerance(&cluster, other);
}

#[test]
fn a_dead_node_can_be_removed_and_rejoin() {
    let mut cluster = Cluster::start(3, &[]);
    let mut wire = WireClient::connect(cluster.bootstrap().split(',').next().unwrap());
    create(&mut wire, vec![topic("orders", 2, 3)], false);
    let mut unregister = |broker_id| {
        let response = wire.call_latest(&UnregisterBrokerRequest { broker_id, ..Default::default() });
        (response.error_code, response.error_message.unwrap_or_default().to_string())
    };
    assert_eq!(unregister(3), (ErrorCode::InvalidRequest, "node 3 is still running; stop it first".to_owned()));
    for use_kafka_api in [true, false] {
        cluster.kill(3);
        let admin = cluster.admin(1).to_owned();
        cluster.wait_until("node 3 is fenced", || {
            let arguments = ["node", "list", "-o", "json", "--admin", &admin];
            let nodes: Value =
                serde_json::from_slice(&Command::new(DOHLE).args(arguments).output().unwrap().stdout).unwrap();
            nodes[2]["state"] == "fenced"
        });
        if use_kafka_api {
            assert_eq!(unregister(3), (ErrorCode::None, String::new()));
        } else {
            let (code, text) = dohle(&cluster, 1, "node remove 3");
            assert_eq!(code, Some(5), "{text}");
            assert!(text.contains("2 partition(s) under-replicated"), "{text}");
            assert_eq!(dohle(&cluster, 1, "node remove 3 --yes").0, Some(0));
        }
        assert_eq!(json(&cluster, 1, "node list").as_array().unwrap().len(), 2);
        cluster.restart(3);
        assert_eq!(dohle(&cluster, 1, "cluster status --wait").0, Some(0), "the replicas should be in sync again");
    }
}
