//! Tests what the commands, the findings and the metrics show about a tiered topic and its store.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

use crate::cluster::Cluster;
use crate::health::{dohle, json, json_at, wait_for_output};
use crate::process::{DOHLE, http_text, poll_until};
use crate::security::commands::shell;

/// Changes the last byte of every data object below `directory`.
fn corrupt_records(directory: &Path) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            corrupt_records(&path);
        } else if path.extension().is_some_and(|extension| extension == "log") {
            let mut bytes = fs::read(&path).unwrap();
            *bytes.last_mut().unwrap() ^= 1;
            fs::write(&path, bytes).unwrap();
        }
    }
}

#[test]
fn the_commands_show_remote_records_and_find_their_damage() {
    let store = TempDir::new().unwrap();
    let url = format!("file://{}", store.path().display());
    let setting = format!("dohle.remote.url={url}");

    // The keeper's rounds are so rare that it deletes no file while the test visits them.
    let cluster = Cluster::start(1, &[&setting, "dohle.remote.check.interval.ms=3600000"]);
    json(&cluster, 1, "topic create clicks -p 1 -c remote.storage.enable=true -c dohle.remote.roll.ms=100");
    json(&cluster, 1, "topic create plain -p 1");
    shell(&cluster, 1, "seq 10 | dohle topic produce clicks").ok();

    let describe = |topic: &str| json_at(cluster.admin(1), &format!("topic describe {topic}"))["partitions"][0].clone();
    let partition = poll_until("all records are uploaded", || describe("clicks"), |it| it["remote_end_offset"] == 10);
    assert!(partition["remote_bytes"].as_u64() > Some(0) && partition["local_start_offset"] == 0, "{partition}");
    assert_eq!(describe("plain").get("remote_bytes"), None);

    let is_complete = |it: &Value| it["brokers"][0]["sees_marker"] == true && it["topics"][0]["pending_bytes"] == 0;
    let status = poll_until("the status is complete", || json_at(cluster.admin(1), "remote status"), is_complete);
    assert!(status["url"] == url && status["ownership"] == "sole", "{status}");
    assert_eq!(status["topics"].as_array().unwrap().len(), 1, "{status}");
    assert_eq!(status["topics"][0]["remote_bytes"], partition["remote_bytes"]);
    let sample = format!(r#"remotelogsizebytes{{topic="clicks"}} {}"#, partition["remote_bytes"]);
    poll_until(
        "the size is exported",
        || http_text(cluster.admin(1), "/metrics").unwrap().1,
        |it| it.contains(&sample),
    );

    wait_for_output(&cluster, 1, "topic delete clicks --dry-run", 0, "B in the remote store");
    wait_for_output(&cluster, 1, "topic trim clicks --before-offset 4 --dry-run", 0, "including 4 in the remote store");
    wait_for_output(&cluster, 1, "remote check --data", 0, "checked 1 partition with");
    let text = wait_for_output(&cluster, 1, "remote check plain", 0, "topic plain has no remote records");
    assert!(!text.contains("checked 0 partitions"), "{text}");
    wait_for_output(&cluster, 1, "remote check missing", 4, "topic missing does not exist");

    // Only a check that reads the records can find a changed byte.
    corrupt_records(store.path());
    wait_for_output(&cluster, 1, "remote check clicks", 0, "checked 1 partition with");
    let check = || json_at(cluster.admin(1), "remote check clicks --data");
    let report = poll_until("the check ends", check, Value::is_object);
    let ends = report["problems"].as_array().unwrap().iter().map(|problem| problem["end_offset"].as_i64());
    assert_eq!(ends.max(), Some(Some(10)), "{report}");
    wait_for_output(&cluster, 1, "remote check --data", 1, "corrupt");
    let has_finding = |(_, text): &(Option<i32>, String)| text.contains("[remote_object_damaged]");
    poll_until("the damage is a finding", || dohle(&cluster, 1, "status"), has_finding);

    assert_eq!(dohle(&cluster, 1, "remote claim").0, Some(5), "a script should have to confirm a claim");
    wait_for_output(&cluster, 1, "remote claim --dry-run", 0, "would claim the directory");
    wait_for_output(&cluster, 1, "remote claim --yes", 0, "claimed the directory");

    let switch_off = "config set --topic clicks remote.storage.enable=false remote.log.delete.on.disable=true";
    let loss = "deletes what topic clicks has only in the store: currently 0 records";
    wait_for_output(&cluster, 1, &format!("{switch_off} --dry-run"), 0, loss);
    wait_for_output(&cluster, 1, switch_off, 5, loss);
    wait_for_output(&cluster, 1, &format!("{switch_off} --yes"), 0, "set remote.storage.enable=false");
}

#[test]
fn a_check_of_the_configuration_tries_a_directory_and_leaves_nothing_behind() {
    let directory = TempDir::new().unwrap();
    let store = directory.path().join("store");
    let file = directory.path().join("server.properties");
    fs::write(&file, format!("dohle.remote.url=file://{}\n", store.display())).unwrap();
    let check = || {
        let output = Command::new(DOHLE).args(["config", "check"]).arg(&file).output().unwrap();
        (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };

    let (code, text) = check();
    assert!(code == Some(1) && text.contains("does not exist; create or mount it"), "{text}");
    assert!(!store.exists(), "a missing directory may be a mount point, so it must not be created");

    fs::create_dir(&store).unwrap();
    let (code, text) = check();
    assert!(code == Some(0) && text.contains("written, read, listed and deleted"), "{text}");
    assert_eq!(fs::read_dir(&store).unwrap().count(), 0);
}
