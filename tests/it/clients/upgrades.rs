//! Tests of rolling upgrades, and of data in another format, which must be refused.
//!
//! One binary plays both releases of an upgrade. A node with `NEXT_RELEASE` also supports `FeatureLevel::TEST`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use dohle::base::data_format::DATA_FORMAT;
use dohle::kafka_wire::ErrorCode;
use dohle::metadata::record::FeatureLevel;
use serde_json::Value;
use tempfile::TempDir;

use super::failover::{PARTITIONS, Reader, TOPIC, verify_load, wait_for_full_isr};
use super::findings::wait_for_result;
use super::load::Load;
use super::tools::run_tool;
use super::{consumer, create_topic, observer};
use crate::cluster::{Cluster, free_address};
use crate::health::{dohle, json, json_at};
use crate::kafka_api::WireClient;
use crate::process::{DOHLE, poll_until, with_timeout};
use crate::programs::is_missing;

const THIS_RELEASE: &[&str] = &[];
const NEXT_RELEASE: &[&str] = &["dohle.test.feature.level.enable=true"];

fn level(cluster: &Cluster) -> Value {
    json(cluster, 1, "cluster upgrade status")["feature_level"].take()
}

fn restart_with(cluster: &mut Cluster, node: usize, release: &[&str]) {
    cluster.stop(node);
    cluster.configure(node, release);
    cluster.restart(node);
}

/// Requests the one metadata record that needs the test level.
fn write_new_record(cluster: &Cluster) -> ErrorCode {
    WireClient::connect(cluster.kafka(1)).downgrade_feature("dohle.test.version", 0)
}

/// Checks that the upgrade cannot be finalized because of the node `outdated`.
fn assert_finalization_waits_for(cluster: &Cluster, outdated: usize) {
    // A dry run is harmless while the active controller lacks the level of a node that has just restarted.
    let reason = format!("node {outdated} is not known");
    let dry_run = || dohle(cluster, 1, "cluster upgrade finalize --dry-run").1;
    poll_until(&reason, dry_run, |output| output.contains(&reason));
    let (code, output) = wait_for_result(cluster, 1, "cluster upgrade finalize");
    assert_eq!(code, Some(5), "{output}");
}

/// Finalizes the upgrade. Retries, because a new active controller must first learn the levels of the others.
fn finalize(cluster: &Cluster) {
    let finalize = || json_at(cluster.admin(1), "cluster upgrade finalize");
    poll_until("the upgrade is finalized", finalize, |status| status["feature_level"] == FeatureLevel::TEST.0);
}

#[test]
fn a_rolling_upgrade_can_be_rolled_back_until_it_is_finalized() {
    let mut cluster = Cluster::start(3, &["min.insync.replicas=2"]);
    let client = cluster.client();
    create_topic(&client, TOPIC, (PARTITIONS, 3), &[]);
    let observer = observer(&client);
    let load = Load::librdkafka(&client);
    let reader = Reader::start(consumer(&client, TOPIC));
    let roll = |cluster: &mut Cluster, node, release| {
        restart_with(cluster, node, release);
        wait_for_full_isr(&observer);
        load.acks.wait_for_every_partition_past(load.sent());
    };

    // The upgrade waits for every node, and changes nothing by itself.
    roll(&mut cluster, 1, NEXT_RELEASE);
    for outdated in 2..=3 {
        assert_finalization_waits_for(&cluster, outdated);
        roll(&mut cluster, outdated, NEXT_RELEASE);
    }
    assert_eq!(level(&cluster), FeatureLevel::MAX.0);
    assert_eq!(write_new_record(&cluster), ErrorCode::UnsupportedVersion);

    // A node can be rolled back, and then holds up the upgrade again.
    roll(&mut cluster, 3, THIS_RELEASE);
    assert_finalization_waits_for(&cluster, 3);
    roll(&mut cluster, 3, NEXT_RELEASE);

    finalize(&cluster);
    assert_eq!(write_new_record(&cluster), ErrorCode::None);

    // A rollback is now refused. The attempt does no harm, so the node returns with the next release.
    cluster.stop(3);
    cluster.configure(3, THIS_RELEASE);
    cluster.launch(3);
    assert_eq!(cluster.wait_for_exit(3), Some(1));
    cluster.configure(3, NEXT_RELEASE);
    cluster.restart(3);
    wait_for_full_isr(&observer);
    load.acks.wait_for_every_partition_past(load.sent());
    verify_load(load, reader, &client);
}

#[test]
fn a_broker_that_lacks_the_finalized_level_is_refused() {
    let mut cluster = Cluster::new(1, &[]);
    cluster.configure(1, NEXT_RELEASE);
    cluster.restart(1);
    assert_eq!(level(&cluster), FeatureLevel::TEST.0, "a new cluster should start at the level of its nodes");
    let dir = TempDir::new().unwrap();
    let error = failure(server(dir.path()).args(["--roles", "broker", "--seeds", cluster.peer(1)]));
    assert!(error.contains("supports feature level 1, but the cluster needs 1000"), "{error}");
}

#[test]
fn the_test_level_is_out_of_reach_by_default() {
    let cluster = Cluster::start(1, &[]);
    assert_eq!(json(&cluster, 1, "cluster upgrade finalize")["feature_level"], FeatureLevel::MAX.0);
    let test_level = i16::try_from(FeatureLevel::TEST.0).unwrap();
    let code = WireClient::connect(cluster.kafka(1)).upgrade_feature("dohle.version", test_level);
    assert_eq!(code, ErrorCode::InvalidUpdateVersion);
}

#[test]
fn upgrade_waits_for_a_controller_only_node() {
    let mut cluster = Cluster::new(3, &[]);
    (1..=2).for_each(|id| cluster.configure(id, NEXT_RELEASE));
    cluster.configure(3, &["process.roles=controller"]);
    (1..=3).for_each(|id| cluster.launch(id));
    cluster.wait_ready(1);
    assert_eq!(level(&cluster), FeatureLevel::MAX.0);
    assert_finalization_waits_for(&cluster, 3);
    cluster.kill(3);
    cluster.configure(3, &[NEXT_RELEASE, &["process.roles=controller"]].concat());
    cluster.launch(3);
    finalize(&cluster);
}

#[test]
fn data_in_an_earlier_format_is_refused_and_left_unchanged() {
    let dir = TempDir::new().unwrap();
    let old = dir.path().join("old");
    fs::create_dir(&old).unwrap();
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases/format-1.tar.gz");
    assert!(Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(&old).status().unwrap().success());

    let backup = dir.path().join("backup");
    json(&Cluster::start(1, &[]), 1, &format!("metadata backup {}", backup.display()));
    assert_refused_everywhere(dir.path(), &old, &backup, 1);
}

#[test]
fn data_in_a_later_format_is_refused_and_left_unchanged() {
    let mut cluster = Cluster::start(1, &[]);
    let data_dir = cluster.data_directory(1);
    let root = data_dir.parent().unwrap();
    let backup = root.join("backup");
    json(&cluster, 1, &format!("metadata backup {}", backup.display()));
    cluster.stop(1);
    for (file, key) in [("node.toml", "format_version = "), ("log/meta.properties", "dohle.format.version=")] {
        let text = fs::read_to_string(data_dir.join(file)).unwrap();
        fs::write(data_dir.join(file), text.replace(&format!("{key}{DATA_FORMAT}"), &format!("{key}99"))).unwrap();
    }
    assert_refused_everywhere(root, &data_dir, &backup, 99);
}

#[test]
fn a_backup_in_another_format_is_neither_restored_nor_overwritten() {
    let cluster = Cluster::start(1, &[]);
    let dir = TempDir::new().unwrap();
    let backup = dir.path().join("backup");
    let write_backup = format!("metadata backup {}", backup.display());
    json(&cluster, 1, &write_backup);
    let bytes = fs::read(&backup).unwrap();
    let body = bytes.strip_prefix(format!("dohle metadata backup {DATA_FORMAT}\n").as_bytes()).unwrap();
    for format in [1, 99] {
        fs::write(&backup, [format!("dohle metadata backup {format}\n").as_bytes(), body].concat()).unwrap();
        assert_refused(dir.path(), &mut restore(&backup, dir.path()), format);
        assert_eq!(dohle(&cluster, 1, &write_backup).0, Some(5));
    }
}

/// Tries every way in which `data_dir` and its logs, which are in `format`, can reach a node. `backup` is in the
/// current format. Nothing below `root` may change.
fn assert_refused_everywhere(root: &Path, data_dir: &Path, backup: &Path, format: u32) {
    // A lock file that exists already would hide that a command has taken the lock.
    fs::remove_file(data_dir.join(".lock")).unwrap();
    assert_refused(root, &mut server(data_dir), format);
    assert_refused(root, with_timeout(DOHLE).args(["quorum", "recover", "--yes", "--data-dir"]).arg(data_dir), format);
    assert_refused(root, &mut restore(backup, data_dir), format);

    // The logs can arrive without the data directory. A node with seeds would otherwise keep them as its own.
    let log_dirs = format!("log.dirs={},{}", root.join("new-disk").display(), data_dir.join("log").display());
    let mut with_other_logs = server(&root.join("new"));
    assert_refused(root, with_other_logs.args(["--set", &log_dirs]), format);
    assert_refused(root, with_other_logs.args(["--roles", "broker", "--seeds", &free_address()]), format);

    // A restore accepts a directory that has lost `node.toml`, so only the logs show the format.
    fs::remove_file(data_dir.join("node.toml")).unwrap();
    assert_refused(root, &mut server(data_dir), format);
    assert_refused(root, &mut restore(backup, data_dir), format);
}

#[track_caller]
fn assert_refused(root: &Path, command: &mut Command, format: u32) {
    let before = read_tree(root);
    let error = failure(command);
    let reason = format!("is in data format {format}, but this build of Dohle reads only format {DATA_FORMAT}");
    assert!(error.contains(&reason) && error.contains("hint: use the"), "{command:?}: {error}");
    assert!(read_tree(root) == before, "{command:?} changed a file");
}

fn server(data_dir: &Path) -> Command {
    let mut command = with_timeout(DOHLE);
    command.args(["server", "--listen", &free_address(), "--peer-listen", &free_address()]);
    command.args(["--admin-listen", &free_address(), "--data-dir"]).arg(data_dir);
    command
}

fn restore(backup: &Path, data_dir: &Path) -> Command {
    let mut command = with_timeout(DOHLE);
    command.args(["metadata", "restore", "--yes", "--not-locked", "--node-id", "1"]);
    command.arg(backup).arg("--data-dir").arg(data_dir);
    command
}

/// Runs a command that must exit with status 1, and returns its standard error.
#[track_caller]
fn failure(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let error = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{command:?}: {error}");
    error
}

/// Returns the modification time and content of everything below `root`. The times reveal a file that was rewritten
/// with the same bytes, or that was created and removed again.
fn read_tree(root: &Path) -> BTreeMap<PathBuf, (SystemTime, Vec<u8>)> {
    let mut tree = BTreeMap::new();
    let mut pending = vec![root.to_owned()];
    while let Some(path) = pending.pop() {
        let metadata = fs::metadata(&path).unwrap();
        let mut content = Vec::new();
        if metadata.is_dir() {
            pending.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        } else {
            content = fs::read(&path).unwrap();
        }
        tree.insert(path, (metadata.modified().unwrap(), content));
    }
    tree
}

mod java {
    use super::*;

    #[test]
    fn upgrade_is_finalized_by_kafka_features() {
        if is_missing(&["java", "mvn"]) {
            return;
        }
        let mut cluster = Cluster::start(1, &[]);
        restart_with(&mut cluster, 1, NEXT_RELEASE);
        let arguments = ["upgrade", "--feature", "dohle.version=1000"];
        let output = run_tool("kafka-features", &cluster.bootstrap(), &arguments, "").output;
        assert_eq!(output.trim(), "dohle.version was upgraded to 1000.");
        assert_eq!(level(&cluster), FeatureLevel::TEST.0);
    }
}
