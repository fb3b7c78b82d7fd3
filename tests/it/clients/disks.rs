//! A node that loses one of its disks under load: the replicas on it go offline, everything else goes on, and when the
//! disk is back, so are they. One whose disk is full has others lead, until there is room again.

use std::path::Path;
use std::process::Command;
use std::time::Instant;

use dohle::wire::messages::delete_records::{DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic};
use rdkafka::consumer::BaseConsumer;
use serde_json::Value;

use super::failover::{NODES, PARTITIONS, Reader, TOPIC, judge, led_by, until_all_are_in_sync};
use super::load::Load;
use super::{consumer, create_topic, observer};
use crate::cluster::Cluster;
use crate::kafka_api::{Wire, create, topic_on};
use crate::mounts;
use crate::process::{DOHLE, look_until};

/// The disk of the node that is filled: the metadata has a part of it, and the rest is filled by the test.
const DISK_MEBIBYTES: usize = 200;

/// A follower with a full disk must leave the ISR at once. With this setting, waiting for it to lag stalls the test.
const LAG_TIME_OF_ONE_HOUR: &str = "replica.lag.time.max.ms=3600000";

/// Has a topic written to and read, on all nodes.
fn under_load(cluster: &Cluster) -> (BaseConsumer, Load, Reader) {
    let client = cluster.client();
    create_topic(&client, TOPIC, (PARTITIONS, 3), &[("min.insync.replicas", "2")]);
    let observer = observer(&client);
    until_all_are_in_sync(&observer);
    let load = Load::of_librdkafka(&client);
    let reader = Reader::start(consumer(&client, TOPIC));
    load.acks.wait_for(500);
    (observer, load, reader)
}

#[test]
fn a_disk_that_goes_away_takes_its_own_replicas_with_it_and_no_others() {
    let mut cluster = Cluster::start(NODES, &["min.insync.replicas=2", "log.dirs={data}/first,{data}/second"]);
    let (observer, load, reader) = under_load(&cluster);

    let (disk, away) = (cluster.data_directory(1).join("second"), cluster.data_directory(1).join("away"));
    std::fs::rename(&disk, &away).unwrap();
    let lost = partitions_in(&away);
    assert!((1..PARTITIONS as usize).contains(&lost.len()), "both disks have some of {lost:?}");
    cluster.event(1, "log_dir.failed");
    cluster_tells(&mut cluster, &lost);
    load.acks.wait_for_every_partition_past(load.sent());

    // A restart does not find the disk either: what was on it is not made anew on the other one.
    cluster.stop(1);
    std::fs::write(&disk, "this is no folder").unwrap();
    cluster.restart(1);
    cluster_tells(&mut cluster, &lost);
    load.acks.wait_for_every_partition_past(load.sent());
    assert_eq!(partitions_in(&cluster.data_directory(1).join("first")).len() + lost.len(), PARTITIONS as usize);

    cluster.stop(1);
    std::fs::remove_file(&disk).unwrap();
    std::fs::rename(&away, &disk).unwrap();
    cluster.restart(1);
    until_all_are_in_sync(&observer);
    judge(load, reader, &cluster.client());
}

#[test]
fn a_full_disk_leads_nothing_that_others_can_lead_until_there_is_room() {
    if !mounts::are_possible("clients::disks::a_full_disk_leads_nothing_that_others_can_lead_until_there_is_room") {
        return;
    }
    let mut cluster = Cluster::start_in(NODES, &["min.insync.replicas=2", LAG_TIME_OF_ONE_HOUR], |id, folder| {
        if id == 1 {
            mounts::mount(folder, DISK_MEBIBYTES);
        }
    });
    let (observer, load, reader) = under_load(&cluster);
    assert!(led_by(&observer, 1) > 0, "node 1 leads some");

    let ballast = cluster.data_directory(1).join("ballast");
    mounts::fill(&ballast);
    let filled = Instant::now();
    load.acks.wait_for_every_partition_past(load.sent());
    cluster.event(1, "log_dir.full");
    cluster.until("others lead all partitions", || led_by(&observer, 1) == 0);
    let disk = look_until("another node names the disk", || full_disk(&cluster), |disk| !disk.is_empty());
    assert!(disk.starts_with(cluster.data_directory(1).to_str().unwrap()), "{disk}");
    load.acks.wait_for_every_partition_past(load.sent());
    let gaps = load.acks.gaps(filled, Instant::now());
    println!("gaps between acks by partition, in ms: {gaps:?}");

    std::fs::remove_file(&ballast).unwrap();
    let said = cluster.events_until(1, "log_dir.has_room");
    assert!(said.len() < 20, "a full disk is no reason to say much: {said:#?}");
    until_all_are_in_sync(&observer);
    judge(load, reader, &cluster.client());
}

#[test]
fn a_full_follower_gets_room_when_its_leader_deletes_records() {
    if !mounts::are_possible("clients::disks::a_full_follower_gets_room_when_its_leader_deletes_records") {
        return;
    }
    let mut cluster =
        Cluster::start_in(NODES, &["log.dirs={data}/disk", "metadata.log.dir={data}/metadata"], |id, folder| {
            if id == 1 {
                mounts::mount(&folder.join("disk"), DISK_MEBIBYTES);
            }
        });
    let mut wire = Wire::to(cluster.kafka(2));
    create(&mut wire, vec![topic_on(TOPIC, &[2, 1])], false);
    let (id, value) = (wire.topic_id(TOPIC), vec![0; 1_000_000]);
    (0..DISK_MEBIBYTES / 5).for_each(|_| wire.produce(id, 0, &value));
    mounts::fill(&cluster.data_directory(1).join("disk/ballast"));
    cluster.until("the follower is left behind", || {
        wire.produce(id, 0, &value);
        wire.partition(TOPIC).isr_nodes == [2]
    });
    let told = cluster.event(2, "isr.shrunk");
    assert_eq!([&told["follower"], &told["topic"], &told["partition"]], ["1", TOPIC, "0"]);
    let partitions = vec![DeleteRecordsPartition { offset: -1, ..Default::default() }];
    let topics = vec![DeleteRecordsTopic { name: TOPIC.into(), partitions, ..Default::default() }];
    wire.ask_newest(&DeleteRecordsRequest { topics, ..Default::default() });
    cluster.event(1, "log_dir.has_room");
    cluster.until("it is in sync again", || wire.partition(TOPIC).isr_nodes.len() == 2);
}

/// The disk of node 1 that has no room left, as node 2 says.
fn full_disk(cluster: &Cluster) -> String {
    let output =
        Command::new(DOHLE).args(["node", "list", "-o", "json", "--admin", cluster.admin(2)]).output().unwrap();
    let nodes: Value = serde_json::from_slice(&output.stdout).unwrap();
    nodes[0]["full_log_dirs"][0].as_str().unwrap_or_default().to_owned()
}

/// The partitions whose folders are in a log dir.
fn partitions_in(dir: &Path) -> Vec<i32> {
    let names = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut found: Vec<_> = names.filter_map(|name| name.strip_prefix(TOPIC)?[1..].parse().ok()).collect();
    found.sort_unstable();
    found
}

/// Waits until another node tells that these replicas of node 1 are offline and the others in sync, and that somebody
/// leads each partition.
fn cluster_tells(cluster: &mut Cluster, offline: &[i32]) {
    let admin = cluster.admin(2).to_owned();
    let is_as_told = |partition: &Value| {
        let number = i32::try_from(partition["partition"].as_i64().unwrap()).unwrap();
        let names_node_1 = |list: &str| partition[list].as_array().is_some_and(|nodes| nodes.contains(&1.into()));
        let is_offline = offline.contains(&number);
        names_node_1("offline") == is_offline && names_node_1("isr") != is_offline && !partition["leader"].is_null()
    };
    cluster.until("the cluster tells which replicas are offline", || {
        let describe = ["topic", "describe", TOPIC, "-o", "json", "--admin", &admin];
        let output = Command::new(DOHLE).args(describe).output().unwrap();
        let topic: Value = serde_json::from_slice(&output.stdout).unwrap();
        topic["partitions"].as_array().unwrap().iter().all(is_as_told)
    });
}
