//! Tests of disk failures under load.
//!
//! When a node loses a disk, only the replicas on that disk go offline, and they recover when the disk returns. A node
//! with a full disk hands off leadership until it has free space again.

use std::path::Path;
use std::time::Instant;

use dohle::kafka_wire::messages::delete_records::{DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic};
use rdkafka::consumer::BaseConsumer;
use serde_json::Value;

use super::failover::{NODES, PARTITIONS, Reader, TOPIC, leader_count, verify_load, wait_for_full_isr};
use super::findings::wait_for_result;
use super::load::Load;
use super::tools::run_tool;
use super::{consumer, create_topic, observer};
use crate::cluster::Cluster;
use crate::health::{json, json_at, wait_for_output};
use crate::kafka_api::{WireClient, create, topic_on};
use crate::mounts;
use crate::process::poll_until;
use crate::programs::is_missing;

/// The size of the file system that the tests fill up. The node's metadata uses part of it.
const DISK_MIB: usize = 200;

/// Lets a lagging follower stay in the ISR for an hour, so that lag cannot explain a removal from the ISR.
const LAG_TIME_OF_ONE_HOUR: &str = "replica.lag.time.max.ms=3600000";

const TWO_DISKS: &str = "log.dirs={data}/first,{data}/second";

/// Creates a topic on all nodes and starts a producer and a consumer for it.
fn start_load(cluster: &Cluster) -> (BaseConsumer, Load, Reader) {
    let client = cluster.client();
    create_topic(&client, TOPIC, (PARTITIONS, 3), &[("min.insync.replicas", "2")]);
    let observer = observer(&client);
    wait_for_full_isr(&observer);
    let load = Load::librdkafka(&client);
    let reader = Reader::start(consumer(&client, TOPIC));
    load.acks.wait_for(500);

    // A new partition's ISR lists replicas that may not exist yet.
    load.acks.wait_for_every_partition_past(0);
    (observer, load, reader)
}

/// Makes sure that both disks of node 1 hold replicas. New logs all avoid a disk while it is slow.
fn use_both_disks(cluster: &Cluster) {
    let disks = ["first", "second"].map(|name| cluster.data_directory(1).join(name));
    let wait_for_one_copy_each = || {
        let count = || disks.iter().map(|disk| partitions_in(disk).len()).sum::<usize>();
        poll_until("node 1 has one log for each partition", count, |count| *count == PARTITIONS as usize);
    };
    wait_for_one_copy_each();
    if let Some(empty) = disks.iter().find(|disk| partitions_in(disk).is_empty()) {
        wait_for_output(cluster, 1, &format!("node move-replica 1 {TOPIC} 0 --to {}", empty.display()), 0, "");
        wait_for_one_copy_each();
    }
}

#[test]
fn failed_disk_takes_only_its_own_replicas_offline() {
    let mut cluster =
        Cluster::start(NODES, &["min.insync.replicas=2", TWO_DISKS, "dohle.log.dir.rebuild.enable=false"]);
    let (observer, load, reader) = start_load(&cluster);
    use_both_disks(&cluster);

    let (disk, moved) = (cluster.data_directory(1).join("second"), cluster.data_directory(1).join("away"));
    std::fs::rename(&disk, &moved).unwrap();
    let lost = partitions_in(&moved);
    assert!(
        (1..PARTITIONS as usize).contains(&lost.len()),
        "both disks should hold replicas, but the lost disk has {lost:?}"
    );
    cluster.wait_for_event(1, "log_dir.failed");
    wait_for_offline(&mut cluster, &lost);
    load.acks.wait_for_every_partition_past(load.sent());

    // The disk is still missing after a restart. Its replicas must not be recreated on the other disk.
    cluster.stop(1);
    std::fs::write(&disk, "not a directory").unwrap();
    cluster.restart(1);
    wait_for_offline(&mut cluster, &lost);
    load.acks.wait_for_every_partition_past(load.sent());
    assert_eq!(partitions_in(&cluster.data_directory(1).join("first")).len() + lost.len(), PARTITIONS as usize);

    cluster.stop(1);
    std::fs::remove_file(&disk).unwrap();
    std::fs::rename(&moved, &disk).unwrap();
    cluster.restart(1);
    wait_for_full_isr(&observer);
    verify_load(load, reader, &cluster.client());
}

#[test]
fn replicas_of_a_failed_disk_are_rebuilt_without_a_restart() {
    let mut cluster = Cluster::start(NODES, &["min.insync.replicas=2", TWO_DISKS]);
    let (observer, load, reader) = start_load(&cluster);
    use_both_disks(&cluster);
    let [healthy, disk, moved] = ["first", "second", "away"].map(|name| cluster.data_directory(1).join(name));
    std::fs::rename(&disk, &moved).unwrap();
    let lost = partitions_in(&moved);
    cluster.wait_for_event(1, "partition.rebuilding");
    cluster.wait_until("the healthy disk has all replicas", || partitions_in(&healthy).len() == PARTITIONS as usize);
    wait_for_offline(&mut cluster, &[]);
    assert_eq!(json(&cluster, 2, "node disks 1")["disks"][1]["is_failed"], true);

    // The rebuilt replicas must be complete, because the partitions now depend on them.
    cluster.kill(2);
    load.acks.wait_for_every_partition_past(load.sent());
    cluster.restart(2);
    wait_for_full_isr(&observer);

    // The repaired disk still has the old logs, which must not be mistaken for the current ones.
    cluster.kill(1);
    std::fs::rename(&moved, &disk).unwrap();
    cluster.restart(1);
    wait_for_offline(&mut cluster, &[]);
    let archives = std::fs::read_dir(disk.join("truncated")).unwrap();
    let mut archived: Vec<_> = archives.flat_map(|archive| partitions_in(&archive.unwrap().path())).collect();
    archived.sort_unstable();
    assert_eq!((partitions_in(&disk), archived), (Vec::new(), lost));
    verify_load(load, reader, &cluster.client());
}

#[test]
fn replicas_move_between_disks_under_load() {
    let mut cluster = Cluster::start(NODES, &["min.insync.replicas=2", TWO_DISKS]);
    let (observer, load, reader) = start_load(&cluster);
    use_both_disks(&cluster);
    let [first, second] = ["first", "second"].map(|name| cluster.data_directory(1).join(name));
    let move_to = |cluster: &Cluster, partition: i32, dir: &Path, flags: &str| {
        let command = format!("node move-replica 1 {TOPIC} {partition} --to {} {flags}", dir.display());
        wait_for_result(cluster, 2, command.trim())
    };
    let (code, output) = move_to(&cluster, 0, Path::new("/nowhere"), "");
    assert!(code != Some(0) && output.contains("no usable log directory /nowhere"), "{output}");
    for partition in partitions_in(&first) {
        assert!(move_to(&cluster, partition, &second, "--dry-run").1.contains("would move"));
        assert!(partitions_in(&first).contains(&partition));
        let (code, output) = move_to(&cluster, partition, &second, "");
        assert!(code == Some(0) && output.contains("moved"), "{output}");
    }

    // The command ends at the switch, and the broker removes the old copy afterwards.
    let count = || (partitions_in(&first).len(), partitions_in(&second).len());
    poll_until("only the second disk has replicas", count, |counts| *counts == (0, PARTITIONS as usize));
    load.acks.wait_for_every_partition_past(load.sent());

    // A throttled move does not finish. It is cancelled once by a request, and once by killing the node.
    json(&cluster, 1, "config set --node 1 replica.alter.log.dirs.io.max.bytes.per.second=10");
    let copy = first.join(format!("future/{TOPIC}-0"));
    for is_killed in [false, true] {
        assert_eq!(move_to(&cluster, 0, &first, "--no-wait").0, Some(0));
        cluster.wait_until("the copy is created", || copy.exists());
        wait_for_output(&cluster, 2, "node disks 1 --replicas", 0, "incoming");
        if is_killed {
            cluster.kill(1);
            cluster.restart(1);
        } else {
            assert_eq!(move_to(&cluster, 0, &second, "").0, Some(0));
        }
        cluster.wait_until("the copy is deleted", || !copy.exists());
    }
    wait_for_full_isr(&observer);
    cluster.kill(2);
    load.acks.wait_for_every_partition_past(load.sent());
    cluster.restart(2);
    verify_load(load, reader, &cluster.client());
}

#[test]
fn node_with_a_full_disk_hands_off_leadership_until_space_is_freed() {
    if !mounts::enter_namespace("clients::disks::node_with_a_full_disk_hands_off_leadership_until_space_is_freed") {
        return;
    }
    let mut cluster = Cluster::start_with(NODES, &["min.insync.replicas=2", LAG_TIME_OF_ONE_HOUR], |id, dir| {
        if id == 1 {
            mounts::mount(dir, DISK_MIB);
        }
    });
    let (observer, load, reader) = start_load(&cluster);
    cluster.wait_until("node 1 leads at least one partition", || leader_count(&observer, 1) > 0);

    let ballast = cluster.data_directory(1).join("ballast");
    mounts::fill(&ballast);
    let filled = Instant::now();
    load.acks.wait_for_every_partition_past(load.sent());
    cluster.wait_for_event(1, "log_dir.full");
    cluster.wait_until("other nodes lead all partitions", || leader_count(&observer, 1) == 0);
    let disk = poll_until("another node reports the full disk", || full_disk(&cluster), |disk| !disk.is_empty());
    assert!(disk.starts_with(cluster.data_directory(1).to_str().unwrap()), "{disk}");
    load.acks.wait_for_every_partition_past(load.sent());
    let gaps = load.acks.gaps(filled, Instant::now());
    println!("gaps between acks by partition, in ms: {gaps:?}");
    super::findings::follow(&cluster, 2, "disk_full", "Node 1");

    std::fs::remove_file(&ballast).unwrap();
    let events = cluster.events_until(1, "log_dir.space_available");
    assert!(events.len() < 20, "a full disk should not flood the log: {events:#?}");
    wait_for_full_isr(&observer);
    verify_load(load, reader, &cluster.client());
}

#[test]
fn full_follower_frees_space_when_the_leader_deletes_records() {
    if !mounts::enter_namespace("clients::disks::full_follower_frees_space_when_the_leader_deletes_records") {
        return;
    }
    let mut cluster =
        Cluster::start_with(NODES, &["log.dirs={data}/disk", "metadata.log.dir={data}/metadata"], |id, dir| {
            if id == 1 {
                mounts::mount(&dir.join("disk"), DISK_MIB);
            }
        });
    let mut wire = WireClient::connect(cluster.kafka(2));
    create(&mut wire, vec![topic_on(TOPIC, &[2, 1])], false);
    let (id, value) = (wire.topic_id(TOPIC), vec![0; 1_000_000]);
    (0..DISK_MIB / 5).for_each(|_| wire.produce(id, 0, &value));
    mounts::fill(&cluster.data_directory(1).join("disk/ballast"));
    cluster.wait_until("the follower leaves the ISR", || {
        wire.produce(id, 0, &value);
        wire.partition(TOPIC).isr_nodes == [2]
    });
    let event = cluster.wait_for_event(2, "isr.shrunk");
    assert_eq!([&event["follower"], &event["topic"], &event["partition"]], ["1", TOPIC, "0"]);
    let partitions = vec![DeleteRecordsPartition { offset: -1, ..Default::default() }];
    let topics = vec![DeleteRecordsTopic { name: TOPIC.into(), partitions, ..Default::default() }];
    wire.call_latest(&DeleteRecordsRequest { topics, ..Default::default() });
    cluster.wait_for_event(1, "log_dir.space_available");
    cluster.wait_until("the follower rejoins the ISR", || wire.partition(TOPIC).isr_nodes.len() == 2);
}

#[test]
fn last_copy_on_a_full_disk_is_truncated_only_after_its_tail_is_saved() {
    const MAGIC_BYTE: usize = 16;
    if !mounts::enter_namespace("clients::disks::last_copy_on_a_full_disk_is_truncated_only_after_its_tail_is_saved") {
        return;
    }
    let settings = ["log.dirs={data}/disk", "metadata.log.dir={data}/metadata", "log.retention.ms=-1"];
    let mut cluster = Cluster::start_with(1, &settings, |_, dir| mounts::mount(&dir.join("disk"), DISK_MIB));
    let disk = cluster.data_directory(1).join("disk");
    let mut wire = WireClient::connect(cluster.kafka(1));
    create(&mut wire, vec![topic_on("short", &[1]), topic_on("long", &[1])], false);
    let short = wire.topic_id("short");
    let long = wire.topic_id("long");
    wire.produce(short, 0, b"acknowledged");
    (0..3).for_each(|_| wire.produce(long, 0, &vec![7; 1_000_000]));
    cluster.kill(1);

    let segment = |topic: &str| format!("{topic}-0/00000000000000000000.log");
    let [short_tail, long_tail] = ["short", "long"].map(|topic| {
        let mut bytes = std::fs::read(disk.join(segment(topic))).unwrap();
        bytes[MAGIC_BYTE] ^= 0x40;
        std::fs::write(disk.join(segment(topic)), &bytes).unwrap();
        bytes
    });
    let is_saved = |topic: &str, tail: &[u8]| {
        let mut archives = std::fs::read_dir(disk.join("truncated")).into_iter().flatten().flatten();
        archives.any(|archive| std::fs::read(archive.path().join(segment(topic))).is_ok_and(|saved| saved == tail))
    };
    mounts::fill(&disk.join("ballast"));
    cluster.launch(1);

    // The short tail fits in the reserved space. The other log stays closed.
    let is_refused = |line: &String| line.contains("partition.failed") && line.contains("no room to back up");
    poll_until("the long log is refused", || cluster.log(1).iter().any(is_refused), |found| *found);
    poll_until("the short tail is saved", || is_saved("short", &short_tail), |saved| *saved);
    assert!(std::fs::read(disk.join(segment("long"))).unwrap() == long_tail, "the log should be unchanged");

    std::fs::remove_file(disk.join("ballast")).unwrap();
    poll_until("the long tail is saved", || is_saved("long", &long_tail), |saved| *saved);
    let mut wire = WireClient::connect(cluster.kafka(1));
    cluster.wait_until("the partition has a leader", || wire.partition("long").leader_id == 1);
}

/// Returns the path of node 1's log directory that is out of space, as reported by node 2.
fn full_disk(cluster: &Cluster) -> String {
    let nodes = json_at(cluster.admin(2), "node list");
    nodes[0]["full_log_dirs"][0].as_str().unwrap_or_default().to_owned()
}

/// Returns the partitions that have a directory in the log directory `dir`.
fn partitions_in(dir: &Path) -> Vec<i32> {
    let names = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut found: Vec<_> =
        names.filter_map(|name| name.strip_prefix(TOPIC)?.strip_prefix('-')?.parse().ok()).collect();
    found.sort_unstable();
    found
}

/// Waits until every partition has a leader, as reported by node 2. Node 1's replicas must also be offline for the
/// partitions in `offline`, and in sync for all other partitions.
fn wait_for_offline(cluster: &mut Cluster, offline: &[i32]) {
    let admin = cluster.admin(2).to_owned();
    let is_expected = |partition: &Value| {
        let number = i32::try_from(partition["partition"].as_i64().unwrap()).unwrap();
        let has_node_1 = |list: &str| partition[list].as_array().is_some_and(|nodes| nodes.contains(&1.into()));
        let is_offline = offline.contains(&number);
        has_node_1("offline") == is_offline && has_node_1("isr") != is_offline && !partition["leader"].is_null()
    };
    cluster.wait_until("the cluster reports the offline replicas", || {
        let topic = json_at(&admin, &format!("topic describe {TOPIC}"));
        topic["partitions"].as_array().is_some_and(|partitions| partitions.iter().all(is_expected))
    });
}

mod java {
    use super::*;

    #[test]
    fn kafka_reassign_partitions_moves_a_replica_between_disks() {
        if is_missing(&["java", "mvn"]) {
            return;
        }
        let mut cluster = Cluster::start(1, &[TWO_DISKS]);
        create_topic(&cluster.client(), TOPIC, (1, 1), &[]);
        let [first, second, plan] = ["first", "second", "plan.json"].map(|name| cluster.data_directory(1).join(name));

        // A new log avoids the first disk while that is slow.
        let has_log = |dir: &Path| partitions_in(dir) == [0];
        cluster.wait_until("the log is created", || has_log(&first) || has_log(&second));
        let target = if has_log(&first) { second } else { first };
        let partition = serde_json::json!({ "topic": TOPIC, "partition": 0, "replicas": [1], "log_dirs": [target] });
        std::fs::write(&plan, serde_json::json!({ "version": 1, "partitions": [partition] }).to_string()).unwrap();
        let bootstrap = cluster.bootstrap();
        let tool = |action| {
            let arguments = [action, "--reassignment-json-file", plan.to_str().unwrap()];
            run_tool("kafka-reassign-partitions", &bootstrap, &arguments, "").output
        };
        tool("--execute");
        cluster.wait_for_event(1, "log_move.completed");
        let verified = tool("--verify");
        assert!(verified.contains("completed successfully") && partitions_in(&target) == [0], "{verified}");
    }
}
