//! Controllers come and go while the cluster runs.

use std::path::Path;
use std::process::Command;

use dohle::wire::ErrorCode;
use dohle::wire::messages::add_raft_voter::AddRaftVoterRequest;
use dohle::wire::messages::describe_quorum::{DescribeQuorumRequest, PartitionData, TopicData};
use dohle::wire::messages::remove_raft_voter::RemoveRaftVoterRequest;
use serde_json::Value;

use crate::cluster::Cluster;
use crate::health::{decide, dohle, json, json_at, quorum, until_missed};
use crate::kafka_api::Wire;
use crate::process::{DOHLE, look_until};

/// The nodes that vote, as the quorum's status has them.
fn voters(quorum: &Value) -> Vec<i64> {
    let voters = quorum["voters"].as_array().into_iter().flatten();
    voters.map(|voter| voter["node_id"].as_i64().unwrap()).collect()
}

/// The voters in the first answer that an active controller gives.
fn voters_now(cluster: &Cluster, asked: usize) -> Vec<i64> {
    voters(&look_until("a leader answers", || quorum(cluster.admin(asked)), |quorum| quorum["leader"].is_u64()))
}

fn until_voters(cluster: &mut Cluster, asked: usize, wanted: &[i64]) {
    let admin = cluster.admin(asked).to_owned();
    cluster.until(&format!("{wanted:?} vote"), || voters(&quorum(&admin)) == wanted);
}

#[test]
fn one_node_becomes_three_and_goes_on_without_the_first() {
    let mut cluster = Cluster::start(1, &[]);
    decide(&cluster, 1, "of-one");
    assert_eq!(cluster.join(), 2);
    assert_eq!(voters(&quorum(cluster.admin(2))), [1], "two are worse than one");
    assert_eq!(cluster.join(), 3);
    until_voters(&mut cluster, 3, &[1, 2, 3]);
    cluster.kill(1);
    decide(&cluster, 3, "of-two");
    cluster.restart(1);
    let (code, said) = dohle(&cluster, 2, "cluster status --wait");
    assert_eq!(code, Some(0), "{said}");
    // Everybody remembers who the controllers are.
    (1..=3).for_each(|id| cluster.stop(id));
    (1..=3).for_each(|id| cluster.launch(id));
    (1..=3).for_each(|id| cluster.until_ready(id));
    until_voters(&mut cluster, 1, &[1, 2, 3]);
}

#[test]
fn a_controller_that_is_no_broker_describes_the_quorum_without_those_it_first_knew() {
    let mut cluster = Cluster::start(1, &[]);
    cluster.launch_another(&["process.roles=controller", "node.id=2"]);
    cluster.event(2, "node.started");
    assert_eq!(cluster.join(), 3);
    until_voters(&mut cluster, 3, &[1, 2, 3]);
    cluster.kill(1);
    until_missed(&cluster, 2, 1);
}

#[test]
fn a_broker_finds_the_leader_that_its_own_controller_knows() {
    let mut cluster = Cluster::start(1, &[]);
    assert_eq!(cluster.join(), 2);
    let learner = || quorum(cluster.admin(2))["learners"][0].clone();
    look_until("it learns", learner, |learner| learner["node_id"] == 2 && learner["problem"].is_null());
    cluster.kill(1);
    cluster.move_peer_port(1);
    cluster.restart(1);
    look_until("it finds the leader", || quorum(cluster.admin(2)), |quorum| quorum["leader"] == 1);
}

#[test]
fn the_only_voter_is_replaced() {
    let mut cluster = Cluster::start(1, &[]);
    assert_eq!(cluster.join(), 2);
    json(&cluster, 2, "quorum replace 1 2");
    until_voters(&mut cluster, 2, &[2]);
    cluster.stop(1);
    decide(&cluster, 2, "without-the-first");
}

#[test]
fn a_node_that_was_removed_does_not_get_its_vote_back() {
    let mut cluster = Cluster::start(3, &[]);
    let admin = cluster.admin(1).to_owned();
    json(&cluster, 1, "quorum remove 3");
    cluster.kill(3);
    cluster.until("it is forgotten", || !json_at(&admin, "node remove 3").is_null());
    assert_eq!(cluster.join(), 4);
    until_voters(&mut cluster, 1, &[1, 2, 4]);
}

#[test]
fn a_controller_that_is_no_broker_is_added_and_removed() {
    let mut cluster = Cluster::start(3, &[]);
    let admin = cluster.admin(1).to_owned();
    cluster.launch_another(&["process.roles=controller", "node.id=4"]);
    cluster.until("it is known, and given a vote", || voters(&json_at(&admin, "quorum add 4")) == [1, 2, 3, 4]);
    assert_eq!(cluster.join(), 5, "nobody else is given its id");
    assert_eq!(voters(&json(&cluster, 1, "quorum replace 4 5")), [1, 2, 3, 5]);
}

#[test]
fn operators_say_who_votes() {
    let mut cluster = Cluster::start(3, &[]);
    assert_eq!(cluster.join(), 4);
    let (code, said) = dohle(&cluster, 1, "quorum replace 1 4");
    assert_eq!(code, Some(0), "{said}");
    assert_eq!(voters_now(&cluster, 4), [2, 3, 4]);
    cluster.stop(1);
    decide(&cluster, 4, "without-the-first");
    cluster.restart(1); // it still has its metadata, and learns that it has no vote any more
    let quorum = look_until("it finds the leader", || quorum(cluster.admin(1)), |quorum| quorum["leader"].is_u64());
    assert_eq!((voters(&quorum), &quorum["learners"][0]["node_id"]), (vec![2, 3, 4], &Value::from(1)));
    cluster.kill(2);
    until_missed(&cluster, 1, 2);
    let refused = dohle(&cluster, 1, "quorum remove 3");
    assert_eq!(refused.0, Some(5), "{refused:?}");
    assert!(refused.1.contains("which is no majority"), "{refused:?}");
    cluster.restart(2);
    assert_eq!(dohle(&cluster, 1, "quorum add 9"), (Some(4), "dohle: no node 9 is registered\n".to_owned()));
}

#[test]
fn a_copied_directory_is_refused_and_an_older_one_harms_nobody() {
    let mut cluster = Cluster::start(3, &[]);
    let (original, copy) = (cluster.data_directory(2), cluster.data_directory(4));
    cluster.stop(2);
    copy_folder(&original, &copy);
    decide(&cluster, 1, "while-it-was-away");
    cluster.restart(2);
    let mut command = Command::new(DOHLE);
    let listen = ["--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0", "--admin-listen", "127.0.0.1:0"];
    let output = command.args(["server", "--data-dir"]).arg(&copy).args(listen).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains("is a copy: node 2 runs at "), "{said}");
    // An older state is put back: it lacks what the node has told its leader that it has.
    cluster.stop(2);
    std::fs::remove_dir_all(&original).unwrap();
    std::fs::rename(&copy, &original).unwrap();
    cluster.restart(2);
    let (code, said) = dohle(&cluster, 2, "cluster status --wait");
    assert_eq!(code, Some(0), "{said}");
    (1..=3).for_each(|id| decide(&cluster, id, ["one", "two", "three"][id - 1]));
}

fn copy_folder(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-r").args([from, to]).status().unwrap();
    assert!(copied.success());
}

#[test]
fn kafkas_requests_add_and_remove_voters() {
    let mut cluster = Cluster::start(3, &[]);
    assert_eq!(cluster.join(), 4);
    let mut wire = Wire::to(cluster.kafka(1));
    let directory = |cluster: &Cluster, id: usize| {
        let properties = std::fs::read_to_string(cluster.data_directory(id).join("log/meta.properties")).unwrap();
        let line = properties.lines().find_map(|line| line.strip_prefix("directory.id=")).unwrap().to_owned();
        line.parse::<dohle::base::ids::DirectoryId>().unwrap().0
    };
    let mut add = |voter_id, voter_directory_id| {
        let request = AddRaftVoterRequest { voter_id, voter_directory_id, timeout_ms: 20_000, ..Default::default() };
        wire.ask_newest(&request).error_code
    };
    assert_eq!(add(3, directory(&cluster, 3)), ErrorCode::DuplicateVoter);
    assert_eq!(add(4, directory(&cluster, 3)), ErrorCode::InvalidRequest);
    assert_eq!(add(4, directory(&cluster, 4)), ErrorCode::None);
    assert_eq!(voters_now(&cluster, 2), [1, 2, 3, 4]);
    let mut remove = |voter_id, voter_directory_id| {
        let request = RemoveRaftVoterRequest { voter_id, voter_directory_id, ..Default::default() };
        wire.ask_newest(&request).error_code
    };
    assert_eq!(remove(1, directory(&cluster, 2)), ErrorCode::VoterNotFound);
    assert_eq!(remove(1, directory(&cluster, 1)), ErrorCode::None);
    let partitions = vec![PartitionData::default()];
    let topics = vec![TopicData { topic_name: "__cluster_metadata".into(), partitions, ..Default::default() }];
    let described = wire.ask_newest(&DescribeQuorumRequest { topics, ..Default::default() });
    let partition = &described.topics[0].partitions[0];
    let voters: Vec<_> = partition.current_voters.iter().map(|voter| voter.replica_id).collect();
    let observers: Vec<_> = partition.observers.iter().map(|observer| observer.replica_id).collect();
    assert_eq!((voters, observers), (vec![2, 3, 4], vec![1]));
}
