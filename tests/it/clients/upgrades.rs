//! Tests of rolling upgrades between feature levels, and of data directories written by earlier releases.

use std::path::Path;
use std::process::Command;

use dohle::metadata::record::FeatureLevel;
use serde_json::Value;

use super::failover::{PARTITIONS, Reader, TOPIC, verify_load, wait_for_full_isr};
use super::load::Load;
use super::tools::{is_missing, run, run_tool};
use super::transactions::{payload_counts, produce_numbers};
use super::{consumer, create_topic, observer};
use crate::cluster::{Cluster, free_address};
use crate::health::{dohle, json, json_at};
use crate::kafka_api::start_offset_and_lag;
use crate::process::{DOHLE, http_get, http_text, poll_until};

const MAX_LEVEL_1: &str = "dohle.feature.level.max=1";

/// Returns the number of brokers that report their disk size. Brokers do not report it at feature level 1.
fn disk_size_count(admin: &str) -> usize {
    json_at(admin, "node list").as_array().unwrap().iter().filter(|node| node["disk_bytes"].is_u64()).count()
}

fn level(cluster: &Cluster) -> Value {
    json(cluster, 1, "cluster upgrade status")["feature_level"].take()
}

#[test]
fn upgrade_waits_for_every_node_and_loses_no_records() {
    let mut cluster = Cluster::new(3, &["min.insync.replicas=2"]);
    (2..=3).for_each(|id| cluster.configure(id, &[MAX_LEVEL_1]));
    (1..=3).for_each(|id| cluster.launch(id));
    (1..=3).for_each(|id| cluster.wait_ready(id));
    let (client, admin) = (cluster.client(), cluster.admin(1).to_owned());
    create_topic(&client, TOPIC, (PARTITIONS, 3), &[]);
    let observer = observer(&client);
    let (load, reader) = (Load::librdkafka(&client), Reader::start(consumer(&client, TOPIC)));
    for outdated in 2..=3 {
        load.acks.wait_for_every_partition_past(load.sent());
        let (code, output) = dohle(&cluster, 1, "cluster upgrade finalize");
        assert!(code == Some(5) && output.contains(&format!("node {outdated} is not known")), "{output}");
        cluster.kill(outdated);
        cluster.configure(outdated, &[]);
        cluster.restart(outdated);
        wait_for_full_isr(&observer);
    }
    assert_eq!(
        (level(&cluster), disk_size_count(&admin)),
        (1.into(), 0),
        "nothing should change before the upgrade is finalized"
    );
    assert_eq!(json(&cluster, 1, "cluster upgrade finalize")["feature_level"], FeatureLevel::MAX.0);
    cluster.wait_until("the new level is used", || disk_size_count(&admin) == 3);
    load.acks.wait_for_every_partition_past(load.sent());
    verify_load(load, reader, &client);
}

#[tokio::test]
async fn a_command_reports_that_an_older_node_lacks_its_service() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut command = Command::new(DOHLE);
    command.args(["user", "list", "--admin", &listener.local_addr().unwrap().to_string()]);
    tokio::spawn(axum::serve(listener, axum::Router::new()).into_future());
    let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("runs a newer release"), "{output:?}");
}

#[test]
fn upgrade_waits_for_a_controller_only_node() {
    let mut cluster = Cluster::new(3, &[]);
    cluster.configure(3, &["process.roles=controller", MAX_LEVEL_1]);
    (1..=3).for_each(|id| cluster.launch(id));
    cluster.wait_ready(1);
    assert_eq!(level(&cluster), 1);
    assert_eq!(dohle(&cluster, 1, "cluster upgrade finalize").0, Some(5));
    cluster.kill(3);
    cluster.configure(3, &["process.roles=controller"]);
    cluster.launch(3);
    let admin = cluster.admin(1).to_owned();
    let is_finalized = || json_at(&admin, "cluster upgrade finalize")["feature_level"] == FeatureLevel::MAX.0;
    cluster.wait_until("the controller has reported its feature level", is_finalized);
}

#[test]
fn upgrade_is_finalized_by_kafka_features() {
    if is_missing(&["java", "mvn"]) {
        return;
    }
    let cluster = start_from_release(1, &[]);
    let output =
        run_tool("kafka-features", &cluster.bootstrap(), &["upgrade", "--feature", "dohle.version=2"], "").output;
    assert_eq!((output.trim(), level(&cluster)), ("dohle.version was upgraded to 2.", 2.into()));
}

/// Opens an archived data directory from each release. `tests/releases/record.sh` creates the archives.
#[test]
fn data_directories_of_all_releases_stay_readable() {
    for release in FeatureLevel::FIRST.0..=FeatureLevel::MAX.0 {
        let registry = free_address();
        let cluster = start_from_release(release, &[&format!("dohle.schema.registry.listen={registry}")]);
        let client = cluster.client();
        let numbers = |isolation| payload_counts(&client, "orders", isolation).into_values().sum::<usize>();
        assert_eq!(level(&cluster), release);
        assert_eq!(json(&cluster, 1, "topic describe orders")["configs"]["retention.ms"], "-1");
        assert_eq!((numbers("read_committed"), numbers("read_uncommitted")), (200, 300));
        assert_eq!(json(&cluster, 1, "transaction describe till")["state"], "CompleteCommit");
        let group = json(&cluster, 1, "group describe readers");
        assert_eq!(group["partitions"][0]["committed"], 42, "{group}");
        if release >= FeatureLevel::SECURITY.0 {
            for list in ["user list", "acl list", "quota list"] {
                let listed = json(&cluster, 1, list).to_string();
                assert!(listed.contains("alice"), "{list}: {listed}");
            }
        }
        if release >= FeatureLevel::SHARE_GROUPS.0 {
            assert_eq!(start_offset_and_lag(cluster.kafka(1), "workers", "orders"), (302, 0));
        }
        if release >= FeatureLevel::SCHEMA_REGISTRY.0 {
            let get = || http_get(&registry, "/subjects/orders-value/versions/1").unwrap();
            let (_, version) = poll_until("the registry is loaded", get, |(status, _)| *status < 500);
            assert_eq!(version["schema"], r#""string""#, "{version}");
        }
        json(&cluster, 1, "cluster upgrade finalize");
        produce_numbers(&client, "orders", 300..400);
        assert_eq!(numbers("read_committed"), 300);
    }
}

#[test]
fn a_cluster_from_the_release_before_security_can_be_locked() {
    let cluster = start_from_release(FeatureLevel::SECURITY.0 - 1, &[]);
    json(&cluster, 1, "cluster upgrade finalize");
    let as_operator = |arguments: &str| {
        let mut command = Command::new(DOHLE);
        command.args(arguments.split(' ')).args(["-o", "json", "--admin", cluster.admin(1)]);
        let output = run(command.env("DOHLE_DATA_DIR", cluster.data_directory(1)), "").output;
        serde_json::from_str::<Value>(&output).unwrap()
    };
    assert_eq!(as_operator("cluster secure --enforce-acls --force")["is_locked"], true);
    assert_eq!(as_operator("topic describe orders")["configs"]["retention.ms"], "-1");
    let (code, output) = dohle(&cluster, 1, "topic describe orders");
    assert!(code != Some(0) && output.contains("credentials"), "{output}");
}

#[test]
fn metrics_report_groups_and_transactions() {
    let cluster = start_from_release(1, &[]);
    let scrape = || http_text(cluster.admin(1), "/metrics").unwrap().1;
    for line in [
        r#"kafka_consumergroup_current_offset{consumergroup="readers",topic="orders",partition="0"} 42"#,
        r#"kafka_server_group_coordinator_metrics_group_count{protocol="classic",state="Empty"} 1"#,
        r#"dohle_transactions{state="CompleteCommit"} 1"#,
    ] {
        poll_until(line, scrape, |text| text.contains(line));
    }
}

/// Starts a node on the archived data directory of the release with the given feature level.
fn start_from_release(level: u32, settings: &[&str]) -> Cluster {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/releases/level-{level}.tar.gz"));
    Cluster::start_with(1, settings, |_, dir| {
        std::fs::create_dir_all(dir).unwrap();
        let unpacked = Command::new("tar").arg("-xzmf").arg(&archive).arg("-C").arg(dir).status().unwrap();
        assert!(
            unpacked.success(),
            "failed to unpack the data directory for this feature level: {}",
            archive.display()
        );
    })
}
