//! Tests balancing, draining and removing the disks of a node.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::alter_replica_log_dirs::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};

use super::transactions::{payload_counts, produce_numbers};
use crate::cluster::Cluster;
use crate::health::{dohle, json, json_at, wait_for_output};
use crate::kafka_api::{WireClient, create, topic};
use crate::process::{DOHLE, poll_until};

const RECORDS: usize = 500;

const FIRST_DISK: &str = "log.dirs={data}/first";
const SECOND_DISK: &str = "log.dirs={data}/second";
const BOTH_DISKS: &str = "log.dirs={data}/first,{data}/second";

/// Returns the number of replicas in use on each disk of node 1, or nothing if the command fails.
fn count_replicas(cluster: &Cluster) -> Vec<usize> {
    let node = json_at(cluster.admin(1), "node disks 1");
    let disks = node["disks"].as_array().into_iter().flatten();
    disks.map(|disk| disk["replicas"].as_array().unwrap().len()).collect()
}

fn wait_for_counts(cluster: &Cluster, expected: &[usize]) {
    let count = || count_replicas(cluster);
    poll_until(&format!("the disks have {expected:?} replicas"), count, |counts| counts == expected);
}

fn restart_with(cluster: &mut Cluster, settings: &[&str]) {
    cluster.stop(1);
    cluster.configure(1, settings);
    cluster.restart(1);
}

/// Runs a command, and checks its exit code and a part of its output.
fn expect(cluster: &Cluster, command: &str, code: i32, part: &str) {
    let (actual, text) = dohle(cluster, 1, command);
    assert!(actual == Some(code) && text.contains(part), "`{command}` exited with {actual:?}: {text}");
}

/// Requests a move of `orders-0` through Kafka's API.
fn request_move(cluster: &Cluster, dir: &Path) -> ErrorCode {
    let topics = vec![AlterReplicaLogDirTopic { name: "orders".into(), partitions: vec![0], ..Default::default() }];
    let dirs = vec![AlterReplicaLogDir { path: dir.to_str().unwrap().to_owned().into(), topics, ..Default::default() }];
    let request = AlterReplicaLogDirsRequest { dirs, ..Default::default() };
    WireClient::connect(cluster.kafka(1)).call_latest(&request).results[0].partitions[0].error_code
}

#[test]
fn added_disk_fills_and_drained_disk_can_be_removed() {
    let mut cluster = Cluster::new(1, &[]);
    cluster.configure(1, &[FIRST_DISK]);
    cluster.restart(1);
    let [first, second] = ["first", "second"].map(|name| cluster.data_directory(1).join(name));
    let drain_first = format!("node drain-disk 1 {}", first.display());
    json(&cluster, 1, "topic create orders --partitions 6");
    produce_numbers(&cluster.client(), "orders", 0..RECORDS);
    expect(&cluster, &drain_first, 5, "no log directory other than");
    expect(&cluster, "node drain-disk 1 /nowhere", 4, "dohle node disks 1");

    // A new disk stays empty until the operator balances the node.
    restart_with(&mut cluster, &[BOTH_DISKS]);
    wait_for_counts(&cluster, &[6, 0]);
    expect(&cluster, "rebalance plan", 0, "3 replica(s) should move between disks");
    expect(&cluster, "node balance-disks 1 --dry-run", 0, "would move 3 replica(s)");
    expect(&cluster, &format!("{drain_first} --dry-run"), 0, "would cordon");
    assert_eq!(json(&cluster, 1, "node disks 1")["disks"][0]["is_cordoned"], false);
    wait_for_counts(&cluster, &[6, 0]);
    expect(&cluster, "rebalance apply", 0, "moved 3 replica(s)");
    wait_for_counts(&cluster, &[3, 3]);
    expect(&cluster, "rebalance plan", 0, "already balanced");

    // The broker may put both new logs on one disk, because it avoids a slow disk, and still counts the sources of the
    // recent moves.
    json(&cluster, 1, "topic create gone --partitions 2");
    for (partition, dir) in [&first, &second].into_iter().enumerate() {
        wait_for_output(&cluster, 1, &format!("node move-replica 1 gone {partition} --to {}", dir.display()), 0, "");
    }
    wait_for_counts(&cluster, &[4, 4]);

    // A drain moves the replicas, and reports the data that it cannot move. The broker sets the logs of a deleted topic
    // aside, and later deletes them, in the background.
    json(&cluster, 1, "topic delete gone");
    wait_for_counts(&cluster, &[3, 3]);
    std::fs::create_dir_all(first.join("truncated/old")).unwrap();
    wait_for_output(&cluster, 1, &drain_first, 5, "1 replica(s) of deleted topics (gone) and 1 archived log(s)");
    wait_for_counts(&cluster, &[0, 6]);
    json(&cluster, 1, "topic purge gone --yes");
    std::fs::remove_dir_all(first.join("truncated")).unwrap();
    wait_for_output(&cluster, 1, &drain_first, 0, "is cordoned and empty");

    // It also reports the directories that the broker does not know as logs, apart from those of the file system.
    std::fs::create_dir(first.join("lost+found")).unwrap();
    for unknown in ["unread-0", "stray/renamed/orders-0", "audit"] {
        std::fs::create_dir_all(first.join(unknown)).unwrap();
        expect(&cluster, &drain_first, 5, &format!("unknown directories ({})", first.join(unknown).display()));
        std::fs::remove_dir(first.join(unknown)).unwrap();
    }
    expect(&cluster, &drain_first, 0, "is cordoned and empty");

    // The disk takes no replica, also after a restart, although it is the emptier one.
    restart_with(&mut cluster, &[BOTH_DISKS]);
    json(&cluster, 1, "topic create later --partitions 2");
    wait_for_counts(&cluster, &[0, 8]);
    assert_eq!(request_move(&cluster, &first), ErrorCode::InvalidReplicaAssignment);
    expect(&cluster, "node balance-disks 1", 0, &format!("left out {}, which is cordoned", first.display()));
    expect(&cluster, "node disks 1", 0, "online,cordoned");
    expect(&cluster, &format!("node drain-disk 1 {}", second.display()), 5, "no log directory other than");

    // The controller places nothing on a broker whose disks are all cordoned.
    json(&cluster, 1, "config set --node 1 cordoned.log.dirs=*");
    let validate = || create(&mut WireClient::connect(cluster.kafka(1)), vec![topic("refused", 1, 1)], true)[0].1;
    poll_until("the broker is left out", validate, |code| *code == ErrorCode::InvalidReplicationFactor);
    for dir in [&first, &second] {
        expect(&cluster, &format!("node undrain-disk 1 {}", dir.display()), 0, "takes replicas again");
    }
    poll_until("the broker is used again", validate, |code| *code == ErrorCode::None);
    expect(&cluster, "node balance-disks 1", 0, "moved 4 replica(s)");
    wait_for_counts(&cluster, &[4, 4]);

    // After a drain has succeeded, the disk can go at once.
    expect(&cluster, &drain_first, 0, "moved 4 replica(s)");
    cluster.kill(1);
    std::fs::remove_dir_all(&first).unwrap();
    cluster.configure(1, &[SECOND_DISK]);
    cluster.restart(1);
    assert_eq!(payload_counts(&cluster.client(), "orders", "read_committed").len(), RECORDS);
}

#[test]
fn a_throttle_limits_the_moves_between_disks() {
    let mut cluster = Cluster::new(1, &[]);
    cluster.configure(1, &[FIRST_DISK]);
    cluster.restart(1);
    let mut wire = WireClient::connect(cluster.kafka(1));
    create(&mut wire, vec![topic("orders", 4, 1)], false);
    wait_for_counts(&cluster, &[4]);
    let orders = wire.topic_id("orders");
    let value = vec![7; 400_000];
    (0..4).for_each(|partition| wire.produce(orders, partition, &value));
    restart_with(&mut cluster, &[BOTH_DISKS]);
    wait_for_counts(&cluster, &[4, 0]);

    // At this rate, each move would take an hour. The broker keeps to it after the command is gone.
    let mut slow = Command::new(DOHLE);
    slow.args("rebalance apply --throttle 100B/s --admin".split(' ')).arg(cluster.admin(1));
    let mut slow = slow.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let count_incoming = || dohle(&cluster, 1, "node disks 1 --replicas").1.matches("incoming").count();
    poll_until("both moves are queued", count_incoming, |count| *count == 2);
    slow.kill().unwrap();
    slow.wait().unwrap();
    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(1) {
        assert_eq!(count_incoming(), 2);
    }

    // A new rate also applies to the moves that are queued.
    expect(&cluster, "rebalance apply --throttle 100MB/s", 0, "");
    wait_for_counts(&cluster, &[2, 2]);

    // Each of these replicas is copied in a single step, so the broker has to pause between the moves.
    let second = cluster.data_directory(1).join("second");
    let started = Instant::now();
    expect(&cluster, &format!("node drain-disk 1 {} --throttle 410KB/s", second.display()), 0, "moved 2 replica(s)");
    assert!(started.elapsed() >= Duration::from_millis(900), "800 KB took {:?}", started.elapsed());
}

#[test]
fn startup_cordon_applies_and_data_directory_is_reported() {
    let mut cluster = Cluster::new(1, &["log.dirs={data},{data}-second", "cordoned.log.dirs={data}"]);
    cluster.restart(1);
    json(&cluster, 1, "topic create orders --partitions 2");
    wait_for_counts(&cluster, &[0, 2]);
    let dir = cluster.data_directory(1);
    expect(&cluster, &format!("node drain-disk 1 {}", dir.display()), 5, "still holds the node's data directory");

    // The dynamic value overrides the startup value, even if it is empty.
    expect(&cluster, &format!("node undrain-disk 1 {}", dir.display()), 0, "takes replicas again");

    // New logs avoid a disk while it is slow, so this may take several topics.
    let mut topics = 0;
    let create_and_count = || {
        topics += 1;
        json(&cluster, 1, &format!("topic create later{topics} --partitions 1"));
        count_replicas(&cluster).first().copied().unwrap_or(0)
    };
    poll_until("the first disk gets a new log", create_and_count, |count| *count > 0);

    // The commands change only their own entry, however it is spelled, so they cannot undo a concurrent drain.
    let cordons = || dohle(&cluster, 1, "config get cordoned.log.dirs --node 1").1;
    json(&cluster, 1, &format!("config set --node 1 cordoned.log.dirs=/elsewhere,{}/", dir.display()));
    expect(&cluster, &format!("node drain-disk 1 {}", dir.display()), 5, "still holds the node's data directory");
    expect(&cluster, &format!("node undrain-disk 1 {}", dir.display()), 0, "takes replicas again");
    assert!(cordons().contains("/elsewhere"), "{}", cordons());

    // Each of two simultaneous drains counts on the other's disk. Either may fail, but one disk must stay in use.
    let drains = [dir.display().to_string(), format!("{}-second", dir.display())].map(|path| {
        let mut drain = Command::new(DOHLE);
        drain.args(["node", "drain-disk", "1", path.as_str(), "--admin"]).arg(cluster.admin(1));
        drain.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
    });
    for mut drain in drains {
        drain.wait().unwrap();
    }
    let list = || dohle(&cluster, 1, "node disks 1");
    poll_until("a disk takes replicas", list, |(code, text)| *code == Some(0) && text.matches(",cordoned").count() < 2);
}
