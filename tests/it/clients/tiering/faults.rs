//! Tests of a store that is away, that has damaged objects, or that two clusters use at once.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use dohle::kafka_wire::ErrorCode;

use super::store::{Store, file_name};
use super::topic::{EARLIEST, EARLIEST_LOCAL, JOBS, LATEST_TIERED, Topic, assert_consumes};
use super::{SETTINGS, claim, wait_for_problems, wait_for_status};
use crate::clients::failover::next_record;
use crate::clients::findings::run;
use crate::clients::mirroring::topics::trim;
use crate::cluster::Cluster;
use crate::health::{dohle, json_at, wait_for_sample};
use crate::process::poll_until;

/// An object that a test has damaged, with its original contents.
struct Damage {
    path: PathBuf,
    original: Vec<u8>,
}

impl Damage {
    /// Replaces an object with the result of `change`, or deletes it if that is `None`.
    fn new(path: &Path, change: impl FnOnce(Vec<u8>) -> Option<Vec<u8>>) -> Self {
        let original = fs::read(path).unwrap();
        match change(original.clone()) {
            Some(changed) => fs::write(path, changed).unwrap(),
            None => fs::remove_file(path).unwrap(),
        }
        Self { path: path.to_owned(), original }
    }

    /// Changes one bit of an object.
    fn corrupt(path: &Path, position: usize) -> Self {
        Self::new(path, |mut bytes| {
            bytes[position] ^= 1;
            Some(bytes)
        })
    }

    fn truncate(path: &Path) -> Self {
        Self::new(path, |bytes| Some(bytes[..bytes.len() - 1].to_vec()))
    }

    fn name(&self) -> &str {
        file_name(&self.path)
    }

    fn repair(&self) {
        fs::write(&self.path, &self.original).unwrap();
    }
}

/// The store must be away, and a closed segment must wait for its upload.
fn check_outage_is_reported(cluster: &Cluster) {
    let describe = || json_at(cluster.admin(1), "topic describe jobs")["partitions"][0].clone();
    poll_until("the wait is described", describe, |partition| partition["pending_ms"].as_u64() > Some(0));
    let has_finding = |(_, text): &(Option<i32>, String)| text.contains("[remote_store_failing]");
    poll_until("the outage is a finding", || dohle(cluster, 1, "status"), has_finding);
    for name in ["upload_lag_bytes", "upload_lag_seconds", "request_errors_total"] {
        wait_for_sample(cluster, &format!("dohle_remote_{name}{{"), |value| value > 0.0);
    }
}

/// No remote record may have been read yet, because the cache would then serve it.
fn check_outage(cluster: &Cluster, store: &Store, topic: &mut Topic) {
    store.take_away();
    let consumer = topic.consume_from(&cluster.client(), 0);
    topic.assert_unreadable(0);
    assert_eq!(topic.try_look_up(topic.timestamp_of(13)).err(), Some(ErrorCode::KafkaStorageError));
    assert_eq!(topic.look_up(EARLIEST), 0);
    assert_ne!(dohle(cluster, 1, "remote check").0, Some(0));

    // Producers and the readers of recent records continue, and the node keeps what it cannot upload.
    let local_start = topic.tail();
    topic.append(2);
    assert_consumes(&topic.consume_from(&cluster.client(), local_start), local_start..topic.end());
    wait_for_status(cluster, "the uploads are blocked", |status| {
        status["topics"][0]["blocked_by"].as_str().is_some_and(|reason| !reason.is_empty())
    });
    check_outage_is_reported(cluster);
    assert!(next_record(&consumer, Duration::from_millis(500)).is_none(), "the consumer should wait at offset 0");
    assert_eq!(topic.look_up(EARLIEST_LOCAL), local_start);

    store.bring_back();
    assert_consumes(&consumer, 0..topic.end());
    topic.wait_until_tiered();
}

/// The topic must have six remote segments, of which the first and the last stay intact.
fn check_damage(cluster: &mut Cluster, store: &Store, topic: &Topic) {
    // A batch's own checksum does not cover this byte of its leader epoch.
    const LEADER_EPOCH_POSITION: usize = 15;
    store.wait_for_segments(6);
    cluster.stop(1);
    let data = store.list_with("log");
    let list = Damage::corrupt(&store.list_with("list")[0], 10);
    let corrupt = Damage::corrupt(&data[1], LEADER_EPOCH_POSITION);
    let truncated = Damage::truncate(&data[2]);
    let missing = Damage::new(&data[3], |_| None);
    let summary = Damage::corrupt(&store.list_with("summary")[4], 10);
    let notes = data[0].with_file_name("notes.txt");
    fs::write(&notes, "not an object of the cluster").unwrap();
    cluster.restart(1);
    claim(cluster, "remote claim --yes");

    // Without its segment list, every object of the partition could be mistaken for garbage.
    topic.assert_unreadable(0);
    wait_for_problems(cluster, "", &[list.name()]);
    store.wait_until_settled();
    list.repair();

    topic.assert_readable(0..10);
    [10, 25, 30, 49].into_iter().for_each(|offset| topic.assert_unreadable(offset));
    topic.assert_readable(50..topic.end());
    wait_for_problems(cluster, "", &[truncated.name(), missing.name()]);
    let damaged = [corrupt, truncated, missing, summary];
    wait_for_problems(cluster, "jobs --data", &damaged.each_ref().map(Damage::name));
    let is_logged = |lines: &Vec<String>| lines.iter().any(|line| line.contains("remote.object_damaged"));
    poll_until("the damage is logged", || cluster.log(1), is_logged);

    damaged.iter().for_each(Damage::repair);
    topic.wait_for_start(0);
    let report = wait_for_problems(cluster, "--data", &[]);
    assert!(report["unknown"].to_string().contains("notes.txt") && notes.exists(), "{report}");
}

#[test]
fn readers_wait_while_the_store_is_away_or_an_object_is_damaged() {
    let store = Store::new();
    let mut cluster = store.start_node(&[]);
    let mut topic = Topic::create_tiered(&cluster, 5);
    check_outage(&cluster, &store, &mut topic);
    check_damage(&mut cluster, &store, &topic);
}

#[track_caller]
fn wait_for_ownership(cluster: &Cluster, ownership: &str) {
    wait_for_status(cluster, &format!("the ownership is {ownership}"), |status| status["ownership"] == ownership);
}

#[test]
fn a_cluster_on_a_copy_of_the_disks_cannot_damage_the_original() {
    let store = Store::new();
    let mut original = store.start_node(&[]);
    let mut topic = Topic::create_tiered(&original, 3);
    store.wait_for_segments(2);
    let data = store.list_with("log");

    let url = store.url_setting();
    let mut copy = Cluster::new(1, &[&SETTINGS[..], &[url.as_str()]].concat());
    original.stop(1);
    let copied = Command::new("cp").arg("-a").arg(original.data_directory(1)).arg(copy.data_directory(1)).status();
    assert!(copied.unwrap().success());

    // On a file system without creation times, a copy that made its claim first would win (T8).
    original.restart(1);
    store.wait_until_settled();

    // A node refuses to start from a copy for as long as it can reach the node that it was copied from.
    original.stop(1);
    copy.restart(1);
    original.restart(1);

    // The copy does everything that would make a sole owner write or delete objects.
    let mut copied_topic = topic.copy_in(&copy);
    copied_topic.append(2);
    trim(&copy, JOBS, 15);
    wait_for_ownership(&copy, "foreign");
    wait_for_ownership(&original, "contested");
    assert_eq!(copied_topic.look_up(LATEST_TIERED), 19);
    run(&copy, 1, "topic delete jobs --purge --yes");
    store.wait_until_settled();
    assert_eq!(store.list_with("log"), data);

    // The original goes on uploading. It deletes no object, because the copy might still need it. The trim includes a
    // segment from after the restart, which only the conflict protects.
    topic.append(2);
    topic.wait_until_tiered();
    topic.wait_for_start(0);
    let uploaded = store.list_with("log");
    trim(&original, JOBS, 30);
    store.wait_until_settled();
    assert!(data.iter().chain(&uploaded).all(|path| path.exists()), "{uploaded:?}");

    copy.stop(1);
    claim(&original, "remote claim --yes");
    wait_for_ownership(&original, "sole");
    store.wait_for_segments(1);
    assert!(!data[0].exists());
    wait_for_problems(&original, "--data", &[]);
}

mod python {
    use crate::clients::tools::{install_client, run};
    use crate::harness;
    use crate::process::{DOHLE, with_timeout};
    use crate::programs::is_missing;

    #[test]
    fn no_record_is_lost_while_an_s3_server_is_cut_off_paused_and_slow() {
        if is_missing(&["python3"]) {
            return;
        }
        install_client("moto-server.sh");
        let mut command = with_timeout(&install_client("python-client.sh"));
        harness::acquire_process_permit();
        let result = run(command.args(["confluent_kafka_tiering.py", DOHLE, "moto"]), "");
        assert!(result.output.contains("all is well"), "{}{}", result.output, result.errors);
    }
}
