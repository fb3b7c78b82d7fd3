//! From one release to the next: nodes of two feature levels side by side, and data directories of earlier releases.

use std::path::Path;
use std::process::Command;

use dohle::metadata::record::FeatureLevel;
use serde_json::Value;

use super::failover::{PARTITIONS, Reader, TOPIC, judge, until_all_are_in_sync};
use super::load::Load;
use super::tools::{is_missing, tool};
use super::transactions::{fill, found};
use super::{consumer, create_topic, observer};
use crate::cluster::Cluster;
use crate::health::{dohle, json, json_at};
use crate::process::{http_text, look_until};

const HELD: &str = "dohle.feature.level.max=1";

/// How many brokers have told the size of their disks, which the first level does not know.
fn sized(admin: &str) -> usize {
    json_at(admin, "node list").as_array().unwrap().iter().filter(|node| node["disk_bytes"].is_u64()).count()
}

fn level(cluster: &Cluster) -> Value {
    json(cluster, 1, "cluster upgrade status")["feature_level"].take()
}

#[test]
fn upgrade_waits_for_every_node_while_clients_go_on() {
    let mut cluster = Cluster::planned(3, &["min.insync.replicas=2"]);
    (2..=3).for_each(|id| cluster.configure(id, &[HELD]));
    (1..=3).for_each(|id| cluster.launch(id));
    (1..=3).for_each(|id| cluster.until_ready(id));
    let (client, admin) = (cluster.client(), cluster.admin(1).to_owned());
    create_topic(&client, TOPIC, (PARTITIONS, 3), &[]);
    let observer = observer(&client);
    let (load, reader) = (Load::of_librdkafka(&client), Reader::start(consumer(&client, TOPIC)));
    for behind in 2..=3 {
        load.acks.wait_for_every_partition_past(load.sent());
        let (code, said) = dohle(&cluster, 1, "cluster upgrade finalize");
        assert!(code == Some(5) && said.contains(&format!("node {behind} is not known")), "{said}");
        cluster.kill(behind);
        cluster.configure(behind, &[]);
        cluster.restart(behind);
        until_all_are_in_sync(&observer);
    }
    assert_eq!((level(&cluster), sized(&admin)), (1.into(), 0), "nothing changes before it is asked for");
    assert_eq!(json(&cluster, 1, "cluster upgrade finalize")["feature_level"], FeatureLevel::MAX.0);
    cluster.until("the new level is used", || sized(&admin) == 3);
    load.acks.wait_for_every_partition_past(load.sent());
    judge(load, reader, &client);
}

#[test]
fn upgrade_waits_for_a_controller_that_is_no_broker() {
    let mut cluster = Cluster::planned(3, &[]);
    cluster.configure(3, &["process.roles=controller", HELD]);
    (1..=3).for_each(|id| cluster.launch(id));
    cluster.until_ready(1);
    assert_eq!(level(&cluster), 1);
    assert_eq!(dohle(&cluster, 1, "cluster upgrade finalize").0, Some(5));
    cluster.kill(3);
    cluster.configure(3, &["process.roles=controller"]);
    cluster.launch(3);
    let admin = cluster.admin(1).to_owned();
    let is_finalized = || json_at(&admin, "cluster upgrade finalize")["feature_level"] == FeatureLevel::MAX.0;
    cluster.until("the controller has told its level", is_finalized);
}

#[test]
fn upgrade_is_finalized_by_kafkas_tool() {
    if is_missing(&["java", "mvn"]) {
        return;
    }
    let cluster = of_release(1);
    let said = tool("kafka-features", &cluster.bootstrap(), &["upgrade", "--feature", "dohle.version=2"], "").output;
    assert_eq!((said.trim(), level(&cluster)), ("dohle.version was upgraded to 2.", 2.into()));
}

/// What is in them: `tests/releases/record.sh`.
#[test]
fn data_directories_of_all_releases_stay_readable() {
    for release in FeatureLevel::FIRST.0..=FeatureLevel::MAX.0 {
        let cluster = of_release(release);
        let client = cluster.client();
        let numbers = |isolation| found(&client, "orders", isolation).into_values().sum::<usize>();
        assert_eq!(level(&cluster), release);
        assert_eq!(json(&cluster, 1, "topic describe orders")["configs"]["retention.ms"], "-1");
        assert_eq!((numbers("read_committed"), numbers("read_uncommitted")), (200, 300));
        assert_eq!(json(&cluster, 1, "transaction describe till")["state"], "CompleteCommit");
        let group = json(&cluster, 1, "group describe readers");
        assert_eq!(group["partitions"][0]["committed"], 42, "{group}");
        json(&cluster, 1, "cluster upgrade finalize");
        fill(&client, "orders", 300..400);
        assert_eq!(numbers("read_committed"), 300);
    }
}

#[test]
fn metrics_tell_of_groups_and_transactions() {
    let cluster = of_release(1);
    let scrape = || http_text(cluster.admin(1), "/metrics").unwrap().1;
    for line in [
        r#"kafka_consumergroup_current_offset{consumergroup="readers",topic="orders",partition="0"} 42"#,
        r#"kafka_server_group_coordinator_metrics_group_count{protocol="classic",state="Empty"} 1"#,
        r#"dohle_transactions{state="CompleteCommit"} 1"#,
    ] {
        look_until(line, scrape, |text| text.contains(line));
    }
}

/// A node on the data directory that the release of a feature level has left.
fn of_release(level: u32) -> Cluster {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/releases/level-{level}.tar.gz"));
    Cluster::start_in(1, &[], |_, folder| {
        std::fs::create_dir_all(folder).unwrap();
        let unpacked = Command::new("tar").arg("-xzmf").arg(&archive).arg("-C").arg(folder).status().unwrap();
        assert!(unpacked.success(), "each feature level has its data directory: {}", archive.display());
    })
}
