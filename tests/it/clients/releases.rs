//! Checks that this build reads the files of every release, which `tests/releases/create.sh` has archived.
//!
//! If this test fails after a format change, the change needs a feature level, and the old format must stay readable.
//! Never replace the archive of a published release.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cluster::{Cluster, free_address};
use crate::health::{dohle, json_at, wait_for_output};
use crate::process::{DOHLE, poll_until, with_timeout};
use crate::programs::is_missing;

/// The records of the topic `tiered`. All of them are only in the store, and the first two were trimmed.
const TIERED_RECORDS: &str = "2\n3\n4\n5\n6\n7\n8\n9\n";

/// Keeps the archived groups for a hundred years.
const LONG_GROUP_RETENTION: &str = "offsets.retention.minutes=52560000";

#[test]
fn the_files_of_every_release_are_still_readable() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases");
    let files = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let archives: Vec<PathBuf> = files.filter(|path| is_release(path)).collect();
    assert!(!archives.is_empty(), "no release is archived");
    for archive in &archives {
        println!("checking {}", archive.display());
        check_upgraded_node(archive);
        check_restore_from_store(archive);
        check_metadata_backup(archive);
    }
}

/// Returns whether `path` is named after a version. The other archives are in formats that were never released.
fn is_release(path: &Path) -> bool {
    let name = path.file_name().unwrap().to_str().unwrap();
    name.starts_with(|first: char| first.is_ascii_digit()) && name.ends_with(".tar.gz")
}

/// Starts a node on the archived data directory and store.
fn check_upgraded_node(archive: &Path) {
    let (mut cluster, root) = unpack(archive);
    fs::rename(root.join("data"), cluster.data_directory(1)).unwrap();
    let sasl_address = free_address();
    let listeners = format!("listeners=PLAINTEXT://{{kafka}},SASL_PLAINTEXT://{sasl_address}");
    start(&mut cluster, &root.join("store"), &[listeners.as_str()]);

    // The release has exported its topics, settings, user, ACL, quota and schema to this file.
    let compare = format!("apply {} --dry-run", root.join("cluster.toml").display());
    wait_for_output(&cluster, 1, &compare, 0, "the cluster matches the file");
    wait_for_output(&cluster, 1, "config get --group workers", 0, "earliest");
    assert_alice_logs_in(&sasl_address);

    assert_records(&cluster, "plain", "0\n1\n2\n3\n4\n");
    assert_records(&cluster, "typed", "\"decoded\"\n");
    assert_records(&cluster, "compacted", "new\nlast\n");
    assert_records(&cluster, "transactions", "committed\naborted\nlast\n");
    assert_records(&cluster, "transactions --read-committed", "committed\nlast\n");
    assert_position(&cluster, "readers", 3);
    assert_position(&cluster, "workers", 2);

    wait_for_output(&cluster, 1, "topic restore deleted", 0, "restored topic deleted");
    assert_records(&cluster, "deleted", "restored\n");

    // Unpacked files are a copy of the cluster, which must claim its directory in the store.
    wait_for_output(&cluster, 1, "remote claim --yes", 0, "");
    wait_for_output(&cluster, 1, "remote check", 0, "checked 1 partition");
    assert_records(&cluster, "tiered", TIERED_RECORDS);
}

/// Restores the backup in the archived store into a new cluster.
fn check_restore_from_store(archive: &Path) {
    let (mut cluster, root) = unpack(archive);
    let new_store = root.join("new-store");
    fs::create_dir(&new_store).unwrap();
    start(&mut cluster, &new_store, &[]);

    let restore = format!("cluster restore --from file://{}", root.join("store").display());
    wait_for_output(&cluster, 1, &restore, 0, "restored cluster");
    assert_records(&cluster, "tiered", TIERED_RECORDS);
    assert_position(&cluster, "readers", 3);
    for (command, part) in [("acl list", "User:alice"), ("quota list", "1000000"), ("schema list", "typed-value")] {
        wait_for_output(&cluster, 1, command, 0, part);
    }
}

/// Replaces the metadata in the archived data directory with the archived backup file.
fn check_metadata_backup(archive: &Path) {
    let (mut cluster, root) = unpack(archive);
    let data_dir = cluster.data_directory(1);
    fs::rename(root.join("data"), &data_dir).unwrap();
    fs::remove_dir_all(data_dir.join("metadata")).unwrap();
    let mut restore = with_timeout(DOHLE);
    restore.args(["metadata", "restore", "--yes", "--not-locked"]).arg(root.join("metadata.backup"));
    let output = restore.arg("--data-dir").arg(&data_dir).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    start(&mut cluster, &root.join("store"), &[]);
    let compare = format!("apply {} --dry-run", root.join("cluster.toml").display());
    wait_for_output(&cluster, 1, &compare, 0, "the cluster matches the file");
}

/// Creates a cluster of one stopped node, and unpacks `archive` next to its data directory. Also returns that place.
fn unpack(archive: &Path) -> (Cluster, PathBuf) {
    let cluster = Cluster::new(1, &[LONG_GROUP_RETENTION, "dohle.remote.check.interval.ms=1000"]);
    let root = cluster.data_directory(1).parent().unwrap().to_owned();
    let status = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(&root).status().unwrap();
    assert!(status.success(), "failed to unpack {}", archive.display());
    (cluster, root)
}

/// Starts the node with a schema registry, the store in the directory `store`, and further `settings`.
fn start(cluster: &mut Cluster, store: &Path, settings: &[&str]) {
    let url = format!("dohle.remote.url=file://{}", store.display());
    let registry = format!("dohle.schema.registry.listen={}", free_address());
    let mut all_settings = vec![url.as_str(), registry.as_str()];
    all_settings.extend_from_slice(settings);
    cluster.configure(1, &all_settings);
    cluster.restart(1);
}

/// Waits until `dohle topic consume` with these `arguments` prints exactly `expected`.
#[track_caller]
fn assert_records(cluster: &Cluster, arguments: &str, expected: &str) {
    let command = format!("topic consume {arguments}");
    let what = format!("`{command}` prints {expected:?}");
    poll_until(&what, || dohle(cluster, 1, &command), |(code, output)| *code == Some(0) && output == expected);
}

/// Waits until `group` resumes its only partition at `offset`.
#[track_caller]
fn assert_position(cluster: &Cluster, group: &str, offset: i64) {
    let describe = || json_at(cluster.admin(1), &format!("group describe {group}"));
    let what = format!("{group} is at offset {offset}");
    poll_until(&what, describe, |description| description["partitions"][0]["committed"] == offset);
}

fn assert_alice_logs_in(address: &str) {
    if is_missing(&["kcat"]) {
        return;
    }
    let mut kcat = with_timeout("kcat");
    kcat.args(["-L", "-b", address, "-X", "security.protocol=SASL_PLAINTEXT", "-X", "sasl.mechanism=SCRAM-SHA-512"]);
    kcat.args(["-X", "sasl.username=alice", "-X", "sasl.password=alice-password"]);
    poll_until("alice logs in", || kcat.output().unwrap(), |output| output.status.success());
}
