//! Tests the commands that move partitions, change replication factors, throttle copies and elect leaders.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use dohle::kafka_wire::ErrorCode;
use serde_json::{Value, json};

use crate::clients::findings::wait_for_result;
use crate::cluster::{Cluster, LONG_SESSION};
use crate::health::{dohle, json, wait_for_output};
use crate::kafka_api::wire::{batch, produce_request};
use crate::kafka_api::{WireClient, create, topic_on};
use crate::process::{DOHLE, poll_until, with_timeout};

/// Runs a command against node 1, and checks its exit code and a part of its output.
fn expect(cluster: &Cluster, command: &str, code: i32, part: &str) {
    let (actual, output) = wait_for_result(cluster, 1, command);
    assert!(actual == Some(code) && output.contains(part), "`{command}` exited with {actual:?}: {output}");
}

fn first_partition(cluster: &Cluster, topic: &str) -> Value {
    json(cluster, 1, &format!("topic describe {topic}"))["partitions"][0].take()
}

fn wait_for_field(cluster: &Cluster, topic: &str, field: &str, expected: &Value) {
    let what = format!("{field} of {topic}-0 is {expected}");
    poll_until(&what, || first_partition(cluster, topic), |partition| partition[field] == *expected);
}

/// Appends 4 MB to a topic whose first partition is led by the node of `wire`.
fn fill(wire: &mut WireClient, topic: &'static str) {
    let topic_id = wire.topic_id(topic);
    let value = vec![7; 200_000];
    (0..20).for_each(|_| wire.produce(topic_id, 0, &value));
}

#[test]
fn partitions_are_moved_throttled_cancelled_and_replicated() {
    let cluster = Cluster::start(3, &["auto.leader.rebalance.enable=false"]);
    let mut wire = WireClient::connect(cluster.kafka(1));
    create(&mut wire, vec![topic_on("orders", &[1])], false);
    fill(&mut wire, "orders");

    expect(&cluster, "partition move orders-0 --replicas 1,2 --dry-run", 0, "would move orders-0 from 1 to 1,2");
    expect(&cluster, "topic set-replication-factor orders 3 --dry-run", 0, "1 partition(s) to move");
    expect(&cluster, "topic set-replication-factor orders 4", 5, "4 replica(s): the cluster has only 3 broker(s)");
    expect(&cluster, "partition move orders-0 --replicas 1,9", 5, "node 9 is not an active broker");
    expect(&cluster, "partition move orders-7 --replicas 1", 4, "has no partition 7");
    assert_eq!(first_partition(&cluster, "orders")["replicas"], json!([1]));

    // At this rate, the copy would take an hour. The command that waits for it must notice that it is cancelled.
    let mut slow = Command::new(DOHLE);
    slow.args("topic set-replication-factor orders 2 --throttle 1KB/s --admin".split(' ')).arg(cluster.admin(1));
    let slow = slow.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    poll_until("the move has started", || first_partition(&cluster, "orders"), |it| it["adding"] != json!([]));
    expect(&cluster, "rebalance plan", 0, "1 partition(s) are still moving");
    expect(&cluster, "rebalance cancel --dry-run", 0, "would cancel 1 move(s)");
    let described = json(&cluster, 1, "topic describe orders");
    assert_eq!(described["partitions"][0]["replicas"].as_array().unwrap().len(), 2);
    assert_eq!(described["summary"]["replication_factor"], 1);
    expect(&cluster, "rebalance cancel", 0, "cancelled 1 move(s)");
    let stopped = slow.wait_with_output().unwrap();
    let error = String::from_utf8(stopped.stderr).unwrap();
    assert!(stopped.status.code() == Some(1) && error.contains("was cancelled or replaced"), "{error}");

    // A preferred leader that is still being copied cannot be elected, so the hint must not suggest that.
    let mut slow = Command::new(DOHLE);
    slow.args("partition move orders-0 --replicas 3,1 --throttle 1KB/s --admin".split(' ')).arg(cluster.admin(1));
    let mut slow = slow.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    wait_for_field(&cluster, "orders", "adding", &json!([3]));
    let status = || dohle(&cluster, 1, "status --wait --leaders --timeout 0").1;
    let problem = poll_until("the leader is awaited", status, |text| text.contains("not led by their preferred"));
    assert!(problem.contains("1 are still being copied") && !problem.contains("partition elect"), "{problem}");
    expect(&cluster, "rebalance cancel", 0, "preferred leaders may have changed");
    assert_eq!(slow.wait().unwrap().code(), Some(1));
    wait_for_output(&cluster, 1, "events --topic orders", 0, "was cancelled");
    wait_for_output(&cluster, 1, "metadata log --topic orders", 0, "began to move");

    // The throttle has ended with its move, or this would not finish.
    expect(&cluster, "partition move orders-0 --replicas 1,2", 0, "moved orders-0 from 1 to 1,2");

    // The second command starts while the topic has two replicas, so it has no consent to delete the third.
    let mut slow = Command::new(DOHLE);
    slow.args("topic set-replication-factor orders 3 --throttle 1KB/s --admin".split(' ')).arg(cluster.admin(1));
    let mut slow = slow.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    wait_for_field(&cluster, "orders", "adding", &json!([3]));
    expect(&cluster, "topic set-replication-factor orders 2 --throttle 100MB/s", 5, "orders-0 now has 3 replicas");
    assert_eq!(slow.wait().unwrap().code(), Some(0));
    expect(&cluster, "topic set-replication-factor orders 3", 0, "has replication factor 3");
    wait_for_field(&cluster, "orders", "isr", &json!([1, 2, 3]));
    let has_all_ends = |events: &String| {
        let starts = events.matches("a reassignment began with 1 partition").count();
        starts > 0 && starts == events.matches("the reassignment ended after").count()
    };
    let events = poll_until("each move has ended", || dohle(&cluster, 1, "events --topic orders").1, has_all_ends);
    let has_steps = events.contains("ISR") && !cluster.has_fenced_node();
    assert!(!has_steps, "the steps of the moves should not be listed: {events}");

    // Node 1 has lost the leadership if it was ever fenced.
    wait_for_output(&cluster, 1, "partition elect orders-0", 0, "already has its preferred leader");
    expect(&cluster, "partition move orders-0 --replicas 2,1,3", 0, "moved orders-0");
    json(&cluster, 1, "status --wait");
    wait_for_output(&cluster, 1, "status --wait --leaders --timeout 0", 1, "not led by their preferred leader");
    expect(&cluster, "partition elect --all --dry-run", 0, "would return orders-0");
    expect(&cluster, "partition elect --topic orders", 0, "elected node 2 as the leader of orders-0");
    expect(&cluster, "partition elect orders-0", 0, "already has its preferred leader");
    json(&cluster, 1, "status --wait --leaders");

    expect(&cluster, "partition move orders-0 --replicas 3", 5, "has 3 replicas, and would be only on node(s) 3");
    expect(&cluster, "topic alter orders -c min.insync.replicas=2", 0, "");
    expect(&cluster, "topic set-replication-factor orders 1", 5, "min.insync.replicas");
    expect(&cluster, "partition move orders-0 --replicas 2", 1, "min.insync.replicas");
    expect(&cluster, "topic set-replication-factor orders 2", 5, "has 3 replicas, and all but 2 would be deleted");
    assert_eq!(first_partition(&cluster, "orders")["replicas"], json!([2, 1, 3]));
    expect(&cluster, "topic set-replication-factor orders 2 --yes", 0, "has replication factor 2");
    let partition = first_partition(&cluster, "orders");
    assert_eq!((partition["replicas"].as_array().unwrap().len(), &partition["leader"]), (2, &json!(2)));
}

/// Starts to decommission node 2, runs `change` while that command waits for the node to stop, and returns its error.
fn disturb_decommissioning(cluster: &Cluster, change: &str) -> String {
    let mut command = with_timeout(DOHLE);
    command.args(["node", "decommission", "2", "--yes", "--admin", cluster.admin(1)]);
    let mut waiting = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(waiting.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.contains("stop it now")), "the command should wait for the node");

    json(cluster, 1, change);
    let error = lines.collect::<Vec<_>>().join("\n");
    assert_eq!(waiting.wait().unwrap().code(), Some(1), "{error}");
    error
}

#[test]
fn decommissioning_stops_if_the_node_is_used_again() {
    let mut cluster = Cluster::start(1, &["dohle.quorum.voters=1", LONG_SESSION]);
    cluster.join();
    json(&cluster, 1, "status --wait --brokers 2");
    create(&mut WireClient::connect(cluster.kafka(1)), vec![topic_on("orders", &[1])], false);

    let error = disturb_decommissioning(&cluster, "node undrain 2");
    assert!(error.contains("node 2 is no longer draining"), "{error}");
    let error = disturb_decommissioning(&cluster, "partition move orders-0 --replicas 2");
    assert!(error.contains("node 2 has 1 replica(s) again"), "{error}");
}

/// Checks that the throttle of a rebalance slows its moves, and ends with them. The cluster must have two empty nodes.
fn check_throttled_rebalance(cluster: &Cluster) {
    let topics = ["left", "right"];
    create(&mut WireClient::connect(cluster.kafka(1)), topics.map(|name| topic_on(name, &[1])).to_vec(), false);

    // An empty partition moves at any rate. If this throttle remained, moving the full one back would take an hour.
    expect(cluster, "rebalance apply --throttle 1KB/s", 0, "moved 1 partition(s)");
    for topic in topics {
        let leader = first_partition(cluster, topic)["leader"].as_u64().unwrap();
        let mut wire = WireClient::connect(cluster.kafka(leader as usize));
        let request = produce_request(wire.topic_id(topic), 0, batch(b"first"));
        let send = || wire.call_latest(&request).responses[0].partition_responses[0].error_code;
        poll_until("the leader accepts writes", send, |code| *code == ErrorCode::None);
        fill(&mut wire, topic);
        expect(cluster, &format!("partition move {topic}-0 --replicas 1"), 0, "moved");
    }

    // The bound is below 2 s because the leader sends its first megabyte without delay.
    let started = Instant::now();
    expect(cluster, "rebalance apply --throttle 2MB/s", 0, "moved 1 partition(s)");
    assert!(started.elapsed() >= Duration::from_secs(1), "4 MB took {:?}", started.elapsed());
    for topic in topics {
        json(cluster, 1, &format!("topic delete {topic} --yes"));
    }
}

/// Checks that node 2 returns to the ISR of `events`, but stays outside that of `orders`.
fn check_rebuild_is_throttled(cluster: &Cluster) {
    wait_for_field(cluster, "events", "isr", &json!([1, 2]));
    wait_for_field(cluster, "orders", "isr", &json!([1]));
    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(1) {
        assert_eq!(first_partition(cluster, "orders")["isr"], json!([1]));
    }
}

#[test]
fn the_clusters_rate_limits_a_rebuild_and_an_unclean_election_names_its_loss() {
    let mut cluster = Cluster::start(1, &["dohle.quorum.voters=1", LONG_SESSION]);
    cluster.join();
    json(&cluster, 1, "status --wait --brokers 2");
    check_throttled_rebalance(&cluster);
    let mut wire = WireClient::connect(cluster.kafka(1));
    create(&mut wire, vec![topic_on("orders", &[1, 2]), topic_on("events", &[1, 2])], false);

    // A follower that is in sync is not throttled. Otherwise, these writes would take an hour.
    let rates = "leader.replication.throttled.rate=1000 follower.replication.throttled.rate=1000";
    expect(&cluster, &format!("config set {rates}"), 0, "");
    fill(&mut wire, "orders");

    // A rebuild is throttled, until the partition cannot commit without it.
    cluster.stop(2);
    std::fs::remove_dir_all(cluster.partition_dir(2, "orders-0")).unwrap();
    cluster.restart(2);
    check_rebuild_is_throttled(&cluster);

    // Neither node remembers that the copy began with an empty log.
    cluster.stop(2);
    cluster.stop(1);
    cluster.restart(1);
    cluster.restart(2);
    let mut wire = WireClient::connect(cluster.kafka(1));
    check_rebuild_is_throttled(&cluster);
    expect(&cluster, "topic alter orders -c min.insync.replicas=2", 0, "");
    wait_for_field(&cluster, "orders", "isr", &json!([1, 2]));

    // The only replica of a partition is first unavailable, and then returns without its log.
    let mut second = WireClient::connect(cluster.kafka(2));
    create(&mut second, vec![topic_on("ledger", &[2])], false);
    let ledger = second.topic_id("ledger");
    second.produce(ledger, 0, b"entry");
    cluster.stop(2);
    wait_for_field(&cluster, "ledger", "leader", &Value::Null);
    create(&mut wire, vec![topic_on("single", &[1])], false);
    expect(&cluster, "topic set-replication-factor single 2", 5, "because node 2 is not active");
    expect(&cluster, "partition elect ledger-0 --unclean --yes", 1, "cannot elect a leader for ledger-0");
    std::fs::remove_dir_all(cluster.partition_dir(2, "ledger-0")).unwrap();
    cluster.restart(2);
    let preview = || dohle(&cluster, 1, "partition elect ledger-0 --unclean --dry-run");
    poll_until("node 2 has reported its log", preview, |(_, output)| output.contains("would elect a leader"));
    wait_for_output(&cluster, 1, "explain partition ledger-0", 0, "dohle partition elect ledger-0 --unclean");
    expect(&cluster, "partition elect ledger-0 --unclean", 5, "ledger-0 loses ");
    assert_eq!(first_partition(&cluster, "ledger")["leader"], Value::Null);
    expect(&cluster, "partition elect --all --unclean --yes", 0, "elected node 2 as the leader of ledger-0");
    let election = "an unclean election, which may have lost committed records, made";
    wait_for_output(&cluster, 1, "events --topic ledger", 0, election);
    assert!(!dohle(&cluster, 1, "events --topic orders").1.contains("unclean"));
}
