//! What a cluster says of itself when a controller takes no part any more, and how a dead node is forgotten.

use std::process::Command;

use dohle::wire::ErrorCode;
use dohle::wire::messages::unregister_broker::UnregisterBrokerRequest;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::kafka_api::{Wire, create, topic};
use crate::process::{DOHLE, http_get, look_until};

/// The exit code of a command that asks a node, and what it says.
pub fn dohle(cluster: &Cluster, node: usize, words: &str) -> (Option<i32>, String) {
    let output = Command::new(DOHLE).args(words.split(' ')).args(["--admin", cluster.admin(node)]).output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

/// What a node answers in JSON.
pub fn json(cluster: &Cluster, node: usize, words: &str) -> Value {
    let (code, said) = dohle(cluster, node, &format!("{words} -o json"));
    assert_eq!(code, Some(0), "{said}");
    serde_json::from_str(&said).unwrap()
}

/// What the node with this admin port answers in JSON; null if the command fails.
pub fn json_at(admin: &str, words: &str) -> Value {
    let output = Command::new(DOHLE).args(words.split(' ')).args(["-o", "json", "--admin", admin]).output().unwrap();
    serde_json::from_slice(&output.stdout).unwrap_or_default()
}

/// The quorum, as the node with this admin port tells of it.
pub fn quorum(admin: &str) -> Value {
    json_at(admin, "quorum status")
}

/// Waits until a node tells of a quorum that has a leader and misses this voter alone.
pub fn until_missed(cluster: &Cluster, asked: usize, missed: usize) {
    let misses = |quorum: &Value| {
        let mut voters = quorum["voters"].as_array().into_iter().flatten();
        quorum["leader"].is_u64() && voters.all(|voter| voter["problem"].is_string() == (voter["node_id"] == missed))
    };
    assert_eq!(look_until("a voter is missed", || quorum(cluster.admin(asked)), misses)["can_lose"], 0);
}

/// Has something decided, by clients that know this node.
pub fn decide(cluster: &Cluster, asked: usize, name: &'static str) {
    let created = create(&mut Wire::to(cluster.kafka(asked)), vec![topic(name, 1, 1)], false);
    assert_eq!(created, [(name.to_owned(), ErrorCode::None)]);
}

/// What keeps a node from being ready, by its own probe; nothing while that does not answer.
fn missing(admin: &str) -> Value {
    http_get(admin, "/readyz").map_or(Value::Null, |(_, mut body)| body["missing"].take())
}

#[test]
fn a_controller_whose_disk_was_replaced_serves_clients_and_gets_its_vote_again() {
    let mut cluster = Cluster::start(3, &[]);
    let mut wire = Wire::to(cluster.bootstrap().split(',').next().unwrap());
    create(&mut wire, vec![topic("alone", 3, 1)], false);
    assert_eq!(dohle(&cluster, 1, "cluster status --wait").0, Some(0));
    assert_eq!(quorum(cluster.admin(2))["can_lose"], 1);
    cluster.kill(3);
    std::fs::remove_dir_all(cluster.data_directory(3)).unwrap();
    cluster.restart(3);
    cluster.event(3, "node.vote_lost");
    let emptied = cluster.event(3, "broker.emptied")["partitions"].clone();
    assert!(emptied.as_str().unwrap().starts_with("alone-"), "{emptied}");
    let (code, said) = dohle(&cluster, 1, "cluster status --wait");
    assert_eq!(code, Some(0), "{said}");
    let (asked, own) = (cluster.admin(2).to_owned(), cluster.admin(3).to_owned());
    cluster.until("the quorum can lose one again", || quorum(&asked)["can_lose"] == 1);
    cluster.until("nothing is missed of node 3", || {
        http_get(&own, "/readyz").is_ok_and(|(status, ready)| status == 200 && ready.get("degraded").is_none())
    });
    cluster.kill(1);
    decide(&cluster, 2, "of-two");
}

#[test]
fn a_controller_that_is_gone_is_missed() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.kill(3);
    until_missed(&cluster, 1, 3);
    let (code, said) = dohle(&cluster, 1, "cluster status --wait --timeout 0");
    for why in ["the controller of node 3 does not vote: ", "the quorum can lose none"] {
        assert!(code == Some(1) && said.contains(why), "{said}");
    }
}

#[test]
fn a_broker_finds_controllers_that_have_all_moved() {
    let mut cluster = Cluster::start(3, &[]);
    let broker = cluster.join(); // there is no place for another controller
    (1..=broker).for_each(|id| cluster.stop(id));
    (1..=broker).for_each(|id| cluster.move_peer_port(id));
    cluster.launch(broker);
    cluster.event(broker, "quorum.missed");
    (1..=3).for_each(|id| cluster.launch(id));
    (1..=broker).for_each(|id| cluster.until_ready(id));
}

#[test]
fn controllers_that_have_all_moved_find_each_other_by_one_of_them() {
    let mut cluster = Cluster::start(3, &[]);
    (1..=3).for_each(|id| cluster.stop(id));
    (1..=3).for_each(|id| cluster.move_peer_port(id));
    cluster.know_only(2);
    (1..=3).for_each(|id| cluster.launch(id));
    (1..=3).for_each(|id| cluster.until_ready(id));
    let (code, said) = dohle(&cluster, 1, "cluster status --wait");
    assert_eq!(code, Some(0), "{said}");
}

#[test]
fn a_node_without_an_active_controller_is_not_ready_and_warns() {
    let mut cluster = Cluster::start(3, &[]);
    (2..=3).for_each(|id| cluster.kill(id));
    let in_vain = cluster.event(1, "quorum.missed")["in_vain"].clone();
    assert!(in_vain.as_str().unwrap().starts_with("node 2 at 127."), "{in_vain}");
    let lacks = missing(cluster.admin(1));
    assert!(lacks.as_array().unwrap().contains(&json!("quorum has a leader")), "{lacks}");
    let (code, said) = dohle(&cluster, 1, "cluster status --wait --timeout 0");
    assert!(code == Some(1) && said.contains("no controller is active"), "{said}");
    for command in ["cluster status", "quorum status"] {
        let (code, output) = dohle(&cluster, 1, command);
        assert!(code == Some(1) && output.contains("Unreachable nodes: 2,3"), "{output}");
    }
    let status = json_at(cluster.admin(1), "cluster status");
    assert_eq!(status["nodes"][2]["state"], "unreachable");
    assert_eq!(status["quorum"]["voters"].as_array().unwrap().len(), 3);
    let (code, output) = dohle(&cluster, 1, "topic list");
    assert!(code == Some(0) && output.contains("may be stale"), "{output}");
}

#[test]
fn a_controller_that_comes_back_elsewhere_is_found_there() {
    let mut cluster = Cluster::start(3, &[]);
    let moved = cluster.active();
    cluster.kill(moved);
    cluster.move_peer_port(moved);
    cluster.restart(moved);
    let other = moved % 3 + 1;
    let (code, said) = dohle(&cluster, other, "cluster status --wait");
    assert_eq!(code, Some(0), "{said}");
    assert_eq!(quorum(cluster.admin(other))["can_lose"], 1);
}

#[test]
fn a_dead_node_is_removed_and_may_come_back() {
    let mut cluster = Cluster::start(3, &[]);
    let mut wire = Wire::to(cluster.bootstrap().split(',').next().unwrap());
    create(&mut wire, vec![topic("orders", 2, 3)], false);
    let mut unregister = |broker_id| {
        let response = wire.ask_newest(&UnregisterBrokerRequest { broker_id, ..Default::default() });
        (response.error_code, response.error_message.unwrap_or_default().to_string())
    };
    assert_eq!(unregister(3), (ErrorCode::InvalidRequest, "node 3 is alive: stop it first".to_owned()));
    for is_asked_by_kafkas_way in [true, false] {
        cluster.kill(3);
        let admin = cluster.admin(1).to_owned();
        cluster.until("node 3 is fenced", || {
            let arguments = ["node", "list", "-o", "json", "--admin", &admin];
            let nodes: Value =
                serde_json::from_slice(&Command::new(DOHLE).args(arguments).output().unwrap().stdout).unwrap();
            nodes[2]["state"] == "fenced"
        });
        if is_asked_by_kafkas_way {
            assert_eq!(unregister(3), (ErrorCode::None, String::new()));
        } else {
            let (code, said) = dohle(&cluster, 1, "node remove 3");
            assert_eq!(code, Some(5), "{said}");
            assert!(said.contains("2 partitions stay one replica short"), "{said}");
            assert_eq!(dohle(&cluster, 1, "node remove 3 --yes").0, Some(0));
        }
        assert_eq!(json(&cluster, 1, "node list").as_array().unwrap().len(), 2);
        cluster.restart(3);
        assert_eq!(dohle(&cluster, 1, "cluster status --wait").0, Some(0), "its replicas are in sync again");
    }
}
