//! Tests that add, remove and replace controllers in a running cluster.

use std::path::Path;
use std::process::Command;

use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::add_raft_voter::AddRaftVoterRequest;
use dohle::kafka_wire::messages::describe_quorum::{DescribeQuorumRequest, PartitionData, TopicData};
use dohle::kafka_wire::messages::remove_raft_voter::RemoveRaftVoterRequest;
use serde_json::Value;

use crate::cluster::Cluster;
use crate::health::{
    commit_topic, dohle, json, json_at, quorum, wait_for_failure_tolerance, wait_for_output, wait_for_unavailable,
};
use crate::kafka_api::WireClient;
use crate::process::{DOHLE, poll_until};

/// Returns the voter ids in the output of `dohle quorum status`.
fn voters(quorum: &Value) -> Vec<i64> {
    let voters = quorum["voters"].as_array().into_iter().flatten();
    voters.map(|voter| voter["node_id"].as_i64().unwrap()).collect()
}

/// Returns the voter ids from the first quorum status that has a leader.
fn current_voters(cluster: &Cluster, node: usize) -> Vec<i64> {
    voters(&poll_until("the quorum has a leader", || quorum(cluster.admin(node)), |quorum| quorum["leader"].is_u64()))
}

fn wait_for_voters(cluster: &mut Cluster, node: usize, expected: &[i64]) {
    let admin = cluster.admin(node).to_owned();
    cluster.wait_until(&format!("the voters are {expected:?}"), || voters(&quorum(&admin)) == expected);
}

#[test]
fn one_node_grows_to_three_and_survives_the_loss_of_the_first() {
    let mut cluster = Cluster::start(1, &[]);
    commit_topic(&cluster, 1, "of-one");
    assert_eq!(cluster.join(), 2);
    assert_eq!(current_voters(&cluster, 2), [1], "a second voter would only reduce availability");
    assert_eq!(cluster.join(), 3);
    wait_for_voters(&mut cluster, 3, &[1, 2, 3]);
    cluster.kill(1);
    commit_topic(&cluster, 3, "of-two");
    cluster.restart(1);
    let (code, text) = dohle(&cluster, 2, "cluster status --wait");
    assert_eq!(code, Some(0), "{text}");
    // The voter set survives a restart of all nodes.
    (1..=3).for_each(|id| cluster.stop(id));
    (1..=3).for_each(|id| cluster.launch(id));
    (1..=3).for_each(|id| cluster.wait_ready(id));
    wait_for_voters(&mut cluster, 1, &[1, 2, 3]);
}

#[test]
fn a_controller_only_node_describes_the_quorum_after_the_initial_voter_fails() {
    let mut cluster = Cluster::start(1, &[]);
    cluster.launch_another(&["process.roles=controller", "node.id=2"]);
    cluster.wait_for_event(2, "node.started");
    assert_eq!(cluster.join(), 3);
    wait_for_voters(&mut cluster, 3, &[1, 2, 3]);
    cluster.kill(1);
    wait_for_unavailable(&cluster, 2, 1);
}

#[test]
fn a_broker_finds_a_moved_leader_through_its_local_controller() {
    let mut cluster = Cluster::start(1, &[]);
    assert_eq!(cluster.join(), 2);
    let learner = || quorum(cluster.admin(2))["learners"][0].clone();
    poll_until("node 2 is a learner", learner, |learner| learner["node_id"] == 2 && learner["problem"].is_null());
    cluster.kill(1);
    cluster.move_peer_port(1);
    cluster.restart(1);
    poll_until("node 2 finds the leader", || quorum(cluster.admin(2)), |quorum| quorum["leader"] == 1);
}

#[test]
fn the_only_voter_is_replaced() {
    let mut cluster = Cluster::start(1, &[]);
    assert_eq!(cluster.join(), 2);
    json(&cluster, 2, "quorum replace 1 2");
    wait_for_voters(&mut cluster, 2, &[2]);
    cluster.stop(1);
    commit_topic(&cluster, 2, "without-the-first");
}

#[test]
fn a_removed_node_does_not_become_a_voter_again() {
    let mut cluster = Cluster::start(3, &[]);
    let admin = cluster.admin(1).to_owned();
    wait_for_failure_tolerance(&cluster, 1);
    json(&cluster, 1, "quorum remove 3");
    cluster.kill(3);
    cluster.wait_until("node 3 is removed", || !json_at(&admin, "node remove 3").is_null());
    assert_eq!(cluster.join(), 4);
    wait_for_voters(&mut cluster, 1, &[1, 2, 4]);
}

#[test]
fn a_controller_only_node_is_added_and_removed() {
    let mut cluster = Cluster::start(3, &[]);
    let admin = cluster.admin(1).to_owned();
    cluster.launch_another(&["process.roles=controller", "node.id=4"]);
    cluster.wait_until("node 4 is added as a voter", || voters(&json_at(&admin, "quorum add 4")) == [1, 2, 3, 4]);
    assert_eq!(cluster.join(), 5, "node id 4 should not be assigned again");
    assert_eq!(voters(&json(&cluster, 1, "quorum replace 4 5")), [1, 2, 3, 5]);
}

#[test]
fn quorum_commands_change_the_voters_and_reject_unsafe_changes() {
    let mut cluster = Cluster::start(3, &[]);
    assert_eq!(cluster.join(), 4);
    let (code, text) = dohle(&cluster, 1, "quorum replace 1 4");
    assert_eq!(code, Some(0), "{text}");
    assert_eq!(current_voters(&cluster, 4), [2, 3, 4]);
    cluster.stop(1);
    commit_topic(&cluster, 4, "without-the-first");
    cluster.restart(1); // node 1 still has its metadata, and must discover that it is no longer a voter

    // If the restart was slow, the leader has removed the silent learner, and must add it again.
    let has_learner = |quorum: &Value| quorum["learners"][0].is_object();
    let quorum = poll_until("node 1 finds a leader that has a learner", || quorum(cluster.admin(1)), has_learner);
    assert_eq!((voters(&quorum), &quorum["learners"][0]["node_id"]), (vec![2, 3, 4], &Value::from(1)));
    cluster.kill(2);
    wait_for_unavailable(&cluster, 1, 2);
    // With two voters left, a pause of either one leaves the quorum without a leader for a moment.
    wait_for_output(&cluster, 1, "quorum remove 3", 5, "would lose its majority");
    cluster.restart(2);
    let unknown = "error: node 9 is not registered\nhint: run `dohle node list`\n";
    assert_eq!(wait_for_output(&cluster, 1, "quorum add 9", 4, unknown), unknown);
}

#[test]
fn a_copied_data_dir_is_rejected_and_a_restored_one_catches_up() {
    let mut cluster = Cluster::start(3, &[]);
    let (original, copy) = (cluster.data_directory(2), cluster.data_directory(4));
    cluster.stop(2);
    copy_dir(&original, &copy);
    commit_topic(&cluster, 1, "while-it-was-away");
    cluster.restart(2);
    let mut command = Command::new(DOHLE);
    let listen = ["--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0", "--admin-listen", "127.0.0.1:0"];
    let output = command.args(["server", "--data-dir"]).arg(&copy).args(listen).output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && text.contains("is a copy: node 2 runs at "), "{text}");
    // Restore the older copy, which lacks entries that the node has already acknowledged to the leader.
    cluster.stop(2);
    std::fs::remove_dir_all(&original).unwrap();
    std::fs::rename(&copy, &original).unwrap();
    cluster.restart(2);
    let (code, text) = dohle(&cluster, 2, "cluster status --wait");
    assert_eq!(code, Some(0), "{text}");
    (1..=3).for_each(|id| commit_topic(&cluster, id, ["one", "two", "three"][id - 1]));
}

fn copy_dir(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-r").args([from, to]).status().unwrap();
    assert!(copied.success());
}

#[test]
fn kafka_requests_add_and_remove_voters() {
    let mut cluster = Cluster::start(3, &[]);
    assert_eq!(cluster.join(), 4);
    let mut wire = WireClient::connect(cluster.kafka(1));
    let directory = |cluster: &Cluster, id: usize| {
        let properties = std::fs::read_to_string(cluster.data_directory(id).join("log/meta.properties")).unwrap();
        let line = properties.lines().find_map(|line| line.strip_prefix("directory.id=")).unwrap().to_owned();
        line.parse::<dohle::base::ids::DirectoryId>().unwrap().0
    };
    let mut add = |voter_id, voter_directory_id| {
        let request = AddRaftVoterRequest { voter_id, voter_directory_id, timeout_ms: 20_000, ..Default::default() };
        assert_eq!(wire.call_latest(&request).error_code, ErrorCode::InconsistentClusterId, "the id is empty");
        wire.call_latest(&AddRaftVoterRequest { cluster_id: None, ..request }).error_code
    };
    assert_eq!(add(3, directory(&cluster, 3)), ErrorCode::DuplicateVoter);
    assert_eq!(add(4, directory(&cluster, 3)), ErrorCode::InvalidRequest);
    assert_eq!(add(4, directory(&cluster, 4)), ErrorCode::None);
    assert_eq!(current_voters(&cluster, 2), [1, 2, 3, 4]);
    let mut remove = |voter_id, voter_directory_id| {
        let request = RemoveRaftVoterRequest { cluster_id: None, voter_id, voter_directory_id, ..Default::default() };
        wire.call_latest(&request).error_code
    };
    assert_eq!(remove(1, directory(&cluster, 2)), ErrorCode::VoterNotFound);
    assert_eq!(remove(1, directory(&cluster, 1)), ErrorCode::None);
    let partitions = vec![PartitionData::default()];
    let topics = vec![TopicData { topic_name: "__cluster_metadata".into(), partitions, ..Default::default() }];
    let described = wire.call_latest(&DescribeQuorumRequest { topics, ..Default::default() });
    let partition = &described.topics[0].partitions[0];
    let voters: Vec<_> = partition.current_voters.iter().map(|voter| voter.replica_id).collect();
    let observers: Vec<_> = partition.observers.iter().map(|observer| observer.replica_id).collect();
    assert_eq!((voters, observers), (vec![2, 3, 4], vec![1]));
}
