//! Reassigns partitions under load, and checks that no acked record is lost, duplicated, reordered or moved.

use std::process::Command;
use std::time::Instant;

use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use dohle::kafka_wire::messages::create_topics::CreatableReplicaAssignment;
use dohle::kafka_wire::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use dohle::kafka_wire::messages::list_partition_reassignments::ListPartitionReassignmentsRequest;
use serde_json::{Value, json};

use super::failover::{PARTITIONS, Reader, TOPIC, java_load, leader_count, verify_load};
use super::findings::{run, wait_for_finding, wait_for_result};
use super::load::Load;
use super::tools::run_tool;
use super::transactions::{payload_counts, produce_numbers};
use super::{consumer, create_topic, observer};
use crate::cluster::Cluster;
use crate::health::{dohle, json, json_at};
use crate::kafka_api::{WireClient, create, topic, topic_on};
use crate::process::{DOHLE, http_text, poll_until, wait_for_count};
use crate::programs::is_missing;

const NODES: usize = 4;

/// Kafka's config resource type for brokers.
const BROKER: i8 = 4;

/// How many produced records must be acknowledged before the next reassignment starts.
const ACKS_PER_MOVE: usize = 500;

#[test]
fn partitions_move_from_node_to_node_under_load() {
    let mut cluster = Cluster::start(NODES, &["min.insync.replicas=2"]);
    let client = cluster.client();
    create_topic(&client, TOPIC, (PARTITIONS, 3), &[("min.insync.replicas", "2")]);
    let mut wire = WireClient::connect(cluster.bootstrap().split(',').next().unwrap());
    let observer = observer(&client);
    let load = Load::librdkafka(&client);
    let reader = Reader::start(consumer(&client, TOPIC));
    for leaving in 1..=NODES {
        load.acks.wait_for(load.acks.count() + ACKS_PER_MOVE);
        let staying: Vec<i32> = (1..=NODES).filter(|id| *id != leaving).map(|id| id as i32).collect();
        let started = Instant::now();
        reassign_all(&mut wire, &staying);
        wait_for_count("all partitions have moved", PARTITIONS as usize, || PARTITIONS as usize - ongoing(&mut wire));
        let elapsed_ms = started.elapsed().as_millis();
        load.acks.wait_for_every_partition_past(load.sent());
        let gaps = load.acks.gaps(started, Instant::now());
        println!("node {leaving} emptied in {elapsed_ms} ms; gaps between acks by partition, in ms: {gaps:?}");
        cluster.wait_until("the node leads no partitions", || leader_count(&observer, leaving) == 0);
        let dir = |partition| cluster.partition_dir(leaving, &format!("{TOPIC}-{partition}"));
        let dirs: Vec<_> = (0..PARTITIONS).map(dir).collect();
        cluster.wait_until("the node has deleted its replicas", || dirs.iter().all(|dir| !dir.exists()));
    }
    verify_load(load, reader, &client);
}

#[test]
fn all_nodes_are_replaced_under_librdkafka_load() {
    replace_all_nodes(|cluster| Load::librdkafka(&cluster.client()));
}

fn replace_all_nodes(producer: fn(&Cluster) -> Load) {
    let mut cluster = Cluster::start(3, &["min.insync.replicas=2"]);
    let client = cluster.client();
    create_topic(&client, TOPIC, (PARTITIONS, 3), &[("min.insync.replicas", "2")]);
    let load = producer(&cluster);
    let reader = Reader::start(consumer(&client, TOPIC));
    for old in 1..=3 {
        load.acks.wait_for(load.acks.count() + ACKS_PER_MOVE);
        let started = Instant::now();
        let new = cluster.join();
        run(&cluster, new, &format!("node drain {old}"));

        // The change is refused while the controller has no contact with a remaining voter, as just after an election.
        let replace = || wait_for_result(&cluster, new, &format!("quorum replace {old} {new}"));
        let (code, text) =
            poll_until("the change is possible", replace, |(_, text)| !text.contains("lose its majority"));
        assert_eq!(code, Some(0), "{text}");
        cluster.stop(old);
        let admin = cluster.admin(new).to_owned();
        cluster.wait_until("the old node is removed", || {
            let mut command = Command::new(DOHLE);
            command.args(["node", "remove", &old.to_string(), "--admin", &admin]).output().unwrap().status.success()
        });
        load.acks.wait_for_every_partition_past(load.sent());
        let gaps = load.acks.gaps(started, Instant::now());
        println!("node {new} replaced node {old}; gaps between acks by partition, in ms: {gaps:?}");
    }
    let quorum = json(&cluster, 6, "quorum status");
    let voters: Vec<_> = quorum["voters"].as_array().unwrap().iter().map(|voter| voter["node_id"].clone()).collect();
    assert_eq!(voters, [4, 5, 6]);
    verify_load(load, reader, &cluster.client());
}

fn reassign_all(wire: &mut WireClient, replicas: &[i32]) {
    let rotated = |index: i32| {
        let (tail, first) = replicas.split_at(index as usize % replicas.len());
        [first, tail].concat()
    };
    reassign(wire, TOPIC, (0..PARTITIONS).map(rotated).collect());
}

/// Starts reassigning each partition of a topic to the given replicas.
pub(super) fn reassign(wire: &mut WireClient, topic: &'static str, partitions: Vec<Vec<i32>>) {
    let partition = |(partition_index, replicas)| ReassignablePartition {
        partition_index,
        replicas: Some(replicas),
        ..Default::default()
    };
    let partitions = (0..).zip(partitions).map(partition).collect();
    let topics = vec![ReassignableTopic { name: topic.into(), partitions, ..Default::default() }];
    let response = wire.call_latest(&AlterPartitionReassignmentsRequest {
        topics,
        timeout_ms: 30_000,
        allow_replication_factor_change: true,
        ..Default::default()
    });
    let rejected = response.responses.iter().flat_map(|topic| &topic.partitions).find(|it| it.error_code.is_error());
    assert!(rejected.is_none() && !response.error_code.is_error(), "{response:?}");
}

/// Returns the number of partitions that are being reassigned.
fn ongoing(wire: &mut WireClient) -> usize {
    let response = wire.call_latest(&ListPartitionReassignmentsRequest { timeout_ms: 30_000, ..Default::default() });
    response.topics.iter().map(|topic| topic.partitions.len()).sum()
}

#[test]
fn leader_throttle_limits_a_reassignment() {
    assert_throttled(&[1], "leader.replication.throttled.rate", "1");
}

#[test]
fn follower_throttle_limits_the_total_rate_from_two_leaders() {
    assert_throttled(&[1, 2], "follower.replication.throttled.rate", "3");
}

/// Asserts that moving 8 MB of partition data with a 4 MB/s throttle takes roughly 2 s or longer. There is no upper
/// bound, because the machine may be slow. The unit tests of `ReassignmentThrottle` check the upper bound.
fn assert_throttled(leaders: &[i32], key: &'static str, node: &'static str) {
    let seconds = seconds_to_move(leaders, key, node);
    // The bound is below 2 s because each leader sends its first megabyte without delay.
    assert!(seconds >= 1.85 - 0.25 * leaders.len() as f64, "8 MB took {seconds} s");
}

fn seconds_to_move(leaders: &[i32], key: &'static str, node: &'static str) -> f64 {
    const RATE: usize = 4_000_000;
    let mut cluster = Cluster::start(3, &[]);
    let mut wire = WireClient::connect(cluster.kafka(1));
    let mut topic = topic("slow", -1, -1);
    let assignment = |(partition_index, leader): (i32, &i32)| CreatableReplicaAssignment {
        partition_index,
        broker_ids: vec![*leader],
        ..Default::default()
    };
    topic.assignments = (0..).zip(leaders).map(assignment).collect();
    create(&mut wire, vec![topic], false);
    let topic_id = wire.topic_id("slow");
    let value = vec![7; 500_000];
    for (index, leader) in (0..).zip(leaders) {
        let admin = cluster.admin(*leader as usize).to_owned();
        cluster.wait_until("the leader knows the topic", || !json_at(&admin, "topic describe slow").is_null());
        let mut wire = WireClient::connect(cluster.kafka(*leader as usize));
        (0..2 * RATE / value.len() / leaders.len()).for_each(|_| wire.produce(topic_id, index, &value));
    }
    let limit = AlterableConfig { name: key.into(), value: Some(RATE.to_string().into()), ..Default::default() };
    let resources = vec![AlterConfigsResource {
        resource_type: BROKER,
        resource_name: node.into(),
        configs: vec![limit],
        ..Default::default()
    }];
    let altered = wire.call_latest(&IncrementalAlterConfigsRequest { resources, ..Default::default() });
    assert!(!altered.responses[0].error_code.is_error(), "{altered:?}");
    let started = Instant::now();
    reassign(&mut wire, "slow", vec![vec![3]; leaders.len()]);
    cluster.wait_until("the partition has moved", || ongoing(&mut wire) == 0);
    let seconds = started.elapsed().as_secs_f64();
    let mut lanes = std::iter::repeat_with(|| cluster.wait_for_event(3, "replication.connected"));
    assert!(lanes.any(|connected| connected["lane"] == "catch-up"));
    seconds
}

#[test]
fn rebalance_fills_a_broker_and_drain_empties_it() {
    let mut cluster = Cluster::start(NODES, &[]);
    let mut wire = WireClient::connect(cluster.bootstrap().split(',').next().unwrap());
    create_topic(&cluster.client(), "shared", (12, 2), &[]);
    reassign(&mut wire, "shared", (0..12).map(|index| vec![1 + index % 2, 3]).collect());
    cluster.wait_until("node 4 has no replicas", || ongoing(&mut wire) == 0);
    let replica_counts = |cluster: &Cluster| {
        let nodes = json(cluster, 1, "node list");
        nodes.as_array().unwrap().iter().map(|node| node["replicas"].as_u64().unwrap()).collect::<Vec<_>>()
    };
    assert_eq!(replica_counts(&cluster), [6, 6, 12, 0]);

    let plan = json(&cluster, 1, "rebalance plan");
    assert!(plan["moves"].as_array().is_some_and(|moves| moves.len() >= 6), "{plan}");
    json(&cluster, 1, "rebalance apply --at-once 4");
    assert_eq!(replica_counts(&cluster), [6; NODES]);
    assert_eq!(json(&cluster, 1, "rebalance plan")["moves"], json!([]));

    let expected = "node 2 can be stopped safely; the quorum would tolerate 0 more failure(s)\n";
    poll_until(
        "all voters are reachable",
        || dohle(&cluster, 1, "node can-stop 2"),
        |it| *it == (Some(0), expected.into()),
    );
    json(&cluster, 1, "node drain 4");
    assert_eq!(replica_counts(&cluster), [8, 8, 8, 0]);
    json(&cluster, 1, "node drain 3");
    let (code, output) = dohle(&cluster, 1, "node drain 2");
    assert!(code == Some(5) && output.contains("failed to move 12 replica(s) off node 2"), "{output}");
    (2..=4).for_each(|node| drop(json(&cluster, 1, &format!("node undrain {node}"))));
}

#[test]
fn dead_node_is_decommissioned_using_the_remaining_replicas() {
    let mut cluster = Cluster::start(NODES, &[]);
    let mut wire = WireClient::connect(cluster.kafka(1));
    create(&mut wire, vec![topic_on("shared", &[4, 1])], false);
    produce_numbers(&cluster.client(), "shared", 0..1_000);
    cluster.wait_until("both replicas are in sync", || wire.partition("shared").isr_nodes.len() == 2);

    // A frozen node stays in the ISR for a moment, but must not count as a successor.
    cluster.freeze(4);
    assert_eq!(wait_for_result(&cluster, 1, "node can-stop 1").0, Some(5), "node 1 has the last replica that responds");
    cluster.kill(4);
    let address = cluster.admin(1).to_owned();
    cluster.wait_until("node 4 is fenced", || {
        http_text(&address, "/metrics")
            .is_ok_and(|(_, text)| text.contains("kafka_controller_kafkacontroller_fencedbrokercount 1"))
    });
    assert_eq!(
        wait_for_result(&cluster, 1, "node can-stop 1").0,
        Some(5),
        "node 1 has the last replica of a partition"
    );
    json(&cluster, 1, "node decommission 4");
    assert_eq!(json(&cluster, 1, "node list").as_array().unwrap().len(), 3);
    json(&cluster, 1, "node drain 1 --leaders-only");
    assert_ne!(wire.partition("shared").leader_id, 1, "the new replica should serve the read below");
    assert_eq!(
        payload_counts(cluster.client().set("bootstrap.servers", cluster.kafka(1)), "shared", "read_committed").len(),
        1_000
    );
}

#[test]
fn new_broker_triggers_a_rebalance_hint_or_an_automatic_rebalance() {
    let mut cluster = Cluster::start(1, &[]);
    create_topic(&cluster.client(), "shared", (120, 1), &[]);
    cluster.join();
    wait_for_finding(&cluster, 2, "node_empty", "Node 2 has no replicas");
    cluster.stop(1);
    cluster.configure(1, &["dohle.auto.rebalance.enable=true"]);
    cluster.restart(1);
    let admin = cluster.admin(1).to_owned();
    let replicas = |index: usize| json_at(&admin, "node list")[index]["replicas"].as_u64();
    wait_for_count("the new broker has half of the replicas", 60, || replicas(1).unwrap_or(0) as usize);
    cluster.wait_until("both brokers have half", || [0, 1].map(replicas) == [Some(60); 2]);
}

/// Groups created while the cluster had one node must survive the loss of that node.
#[test]
fn internal_topics_gain_replicas_as_brokers_become_available() {
    let mut cluster = Cluster::start(3, &["offsets.topic.num.partitions=3"]);
    let mut wire = WireClient::connect(cluster.bootstrap().split(',').next().unwrap());
    (2..=3).for_each(|node| drop(json(&cluster, 1, &format!("node drain {node} --leaders-only"))));
    let topic = topic("__consumer_offsets", 3, 1);
    assert_eq!(create(&mut wire, vec![topic], false)[0].1, ErrorCode::None);
    let replicas = |cluster: &Cluster| {
        json(cluster, 1, "topic describe __consumer_offsets")["summary"]["replication_factor"].clone()
    };
    assert_eq!(replicas(&cluster), 1);
    (2..=3).for_each(|node| drop(json(&cluster, 1, &format!("node undrain {node}"))));
    let address = cluster.admin(1).to_owned();
    let metric = "kafka_cluster_partition_insyncreplicascount{topic=\"__consumer_offsets\"";
    cluster.wait_until("the offsets topic has three in-sync replicas", || {
        let (_, text) = http_text(&address, "/metrics").unwrap();
        let mut rows = text.lines().filter(|line| line.starts_with(metric)).peekable();
        rows.peek().is_some() && rows.all(|line| line.ends_with(" 3"))
    });
    assert_eq!(replicas(&cluster), 3);
}

mod java {
    use super::*;

    #[test]
    fn all_nodes_are_replaced_under_java_client_load() {
        if !is_missing(&["java", "mvn"]) {
            replace_all_nodes(java_load);
        }
    }

    #[test]
    fn kafka_reassign_partitions_moves_and_cancels() {
        if is_missing(&["java", "mvn"]) {
            return;
        }
        let mut cluster = Cluster::start(NODES, &[]);
        let bootstrap = cluster.kafka(3).to_owned();
        create_topic(&cluster.client(), "moved", (4, 2), &[]);
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, content: &Value| {
            let path = dir.path().join(name);
            std::fs::write(&path, content.to_string()).unwrap();
            path.to_str().unwrap().to_owned()
        };
        let run = |arguments: &[&str]| run_tool("kafka-reassign-partitions", &bootstrap, arguments, "").output;

        let topics = file("topics", &json!({"version": 1, "topics": [{"topic": "moved"}]}));
        let generated = run(&["--generate", "--topics-to-move-json-file", &topics, "--broker-list", "3,4"]);
        let proposed = generated.lines().last().unwrap();
        let plan = file("plan", &serde_json::from_str(proposed).unwrap());
        let plan_args = ["--reassignment-json-file", &plan];
        let executed = run(&[&["--execute", "--throttle", "50000000"], &plan_args[..]].concat());
        assert!(executed.contains("Successfully started partition reassignments"), "{executed}");
        let verify = || run(&[&["--verify"], &plan_args[..]].concat());
        let verified =
            poll_until("all partitions have moved", verify, |output| output.matches("is completed.").count() == 4);
        assert!(verified.contains("Clearing topic-level throttles on topic moved"), "{verified}");
        assert_eq!(run(&["--list"]).trim(), "No partition reassignments found.");
        let described = run_tool("kafka-topics", &cluster.bootstrap(), &["--describe", "--topic", "moved"], "").output;
        let on_new_nodes = |line: &&str| line.contains("Replicas: 3,4") || line.contains("Replicas: 4,3");
        assert_eq!(described.lines().filter(on_new_nodes).count(), 4, "{described}");

        cluster.stop(1);
        let mut wire = WireClient::connect(&bootstrap);
        reassign(&mut wire, "moved", vec![vec![1, 3]]);
        let cancelled = run(&[&["--cancel", "--preserve-throttles"], &plan_args[..]].concat());
        assert!(cancelled.contains("Successfully cancelled partition reassignment for: moved-0"), "{cancelled}");
        cluster.wait_until("the partition keeps its replicas", || {
            matches!(wire.partition("moved").replica_nodes[..], [3, 4] | [4, 3])
        });
    }
}
