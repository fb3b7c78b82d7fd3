//! Tests that data survives operator accidents: wiped seed nodes, lost majorities, lost metadata and power loss.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use dohle::base::clock::WallMillis;
use dohle::base::ids::{ProducerEpoch, ProducerId};
use dohle::kafka_wire::ErrorCode;
use dohle::record::BatchBuilder;
use rdkafka::consumer::{BaseConsumer, Consumer};
use serde_json::Value;

use crate::clients::findings::{follow, wait_until_gone};
use crate::cluster::Cluster;
use crate::health::{dohle, json, json_at, quorum, wait_for_output};
use crate::history_store::wait_for_history;
use crate::kafka_api::WireClient;
use crate::kafka_api::wire::{batch, now};
use crate::process::{eventually, poll_until};

pub const CLUSTER_ID: &str = "dohle.cluster.id=4L6g3nShT-eMCtK--X86sw";
const RECORDS: i64 = 20;

/// Creates a topic with one partition on three nodes, and appends [`RECORDS`] records to it.
fn create_and_fill(cluster: &Cluster, topic: &str) {
    assert_healthy(cluster);
    json(
        cluster,
        1,
        &format!("topic create {topic} --partitions 1 --replication-factor 3 --config min.insync.replicas=2"),
    );
    append(cluster, topic, RECORDS);
}

/// Waits until the leader of a topic's first partition knows its role and has opened its log, and returns that leader.
fn wait_for_leader(cluster: &Cluster, topic: &str) -> usize {
    let describe =
        |node: usize| json_at(cluster.admin(node), &format!("topic describe {topic}"))["partitions"][0].clone();
    eventually("the leader serves the partition", || {
        let listed = describe(1);
        let Some(leader) = listed["leader"].as_u64() else { return Err(listed) };
        let own_view = describe(leader as usize);
        let is_serving = own_view["leader"] == leader && own_view["end_offset"].is_u64();
        if is_serving { Ok(leader as usize) } else { Err(own_view) }
    })
}

fn append(cluster: &Cluster, topic: &str, count: i64) {
    let mut wire = WireClient::connect(cluster.kafka(wait_for_leader(cluster, topic)));
    let id = wire.topic_id(topic);
    (0..count).for_each(|_| wire.produce(id, 0, b"record"));
}

fn end_offset(cluster: &Cluster, topic: &str) -> i64 {
    // Each attempt uses a new client, because librdkafka would keep a dead leader in its cache.
    let watermarks = || {
        let consumer: BaseConsumer = cluster.client().create().unwrap();
        consumer.fetch_watermarks(topic, 0, Duration::from_secs(2))
    };
    eventually("the end offset is known", watermarks).1
}

fn assert_healthy(cluster: &Cluster) {
    let (code, output) = dohle(cluster, 1, "cluster status --wait --brokers 3");
    assert_eq!(code, Some(0), "{output}");
}

fn wait_for_voters(cluster: &Cluster) {
    let has_three = |status: &Value| status["voters"].as_array().is_some_and(|voters| voters.len() == 3);
    let is_settled = |status: &Value| has_three(status) && status["failure_tolerance"] == 1;
    poll_until("there are three voters", || quorum(cluster.admin(2)), is_settled);
}

/// Starts a three-node cluster with node 1 as its only seed node, and fills a topic with records.
fn start_with_sole_seed() -> Cluster {
    let mut cluster = Cluster::new(3, &[CLUSTER_ID]);
    cluster.set_only_seed(1);
    (1..=3).for_each(|id| cluster.restart(id));
    wait_for_voters(&cluster);
    create_and_fill(&cluster, "orders");
    cluster
}

#[test]
fn a_wiped_sole_seed_rejoins_its_running_cluster() {
    let mut cluster = start_with_sole_seed();
    cluster.kill(1);
    fs::remove_dir_all(cluster.data_directory(1)).unwrap();
    cluster.restart(1);
    wait_for_voters(&cluster);
    assert_healthy(&cluster);
    assert_eq!(end_offset(&cluster, "orders"), RECORDS);
}

#[test]
fn a_wiped_sole_seed_stops_when_its_former_cluster_returns() {
    let mut cluster = start_with_sole_seed();
    (1..=3).for_each(|id| cluster.kill(id));
    fs::remove_dir_all(cluster.data_directory(1)).unwrap();
    cluster.restart(1);

    (2..=3).for_each(|id| cluster.launch(id));
    let marker = cluster.data_directory(1).join("second-cluster.txt");
    assert!(eventually("node 1 detects the older cluster", || fs::read_to_string(&marker)).contains("--seeds"));
    assert_eq!(cluster.wait_for_exit(1), Some(1));
    cluster.launch(1);
    assert_eq!(cluster.wait_for_exit(1), Some(1), "node 1 should exit again after a restart");

    (2..=3).for_each(|id| cluster.wait_ready(id));
    assert_eq!(end_offset(&cluster, "orders"), RECORDS);
}

/// Deletes the metadata and the identity of a stopped node, and leaves its logs.
pub fn delete_metadata(cluster: &Cluster, id: usize) {
    let directory = cluster.data_directory(id);
    fs::remove_dir_all(directory.join("metadata")).unwrap();
    ["node.toml", "session.toml", "hard_state"].iter().for_each(|it| fs::remove_file(directory.join(it)).unwrap());
}

/// Changes the fields of a topic's lines in a stopped node's checkpoint.
pub fn edit_checkpoint(checkpoint: &Path, topic_prefix: &str, edit: impl Fn(&mut [&str])) {
    let mut text = String::new();
    for line in fs::read_to_string(checkpoint).unwrap().lines().filter(|line| !line.starts_with("crc ")) {
        let mut fields: Vec<&str> = line.split(' ').collect();
        if fields[0].starts_with(topic_prefix) {
            edit(&mut fields);
        }
        text.push_str(&fields.join(" "));
        text.push('\n');
    }
    let crc = crc32c::crc32c(text.as_bytes());
    fs::write(checkpoint, format!("{text}crc {crc:08x}\n")).unwrap();
}

/// Starts a new cluster with the same id on the disk of the stopped node 1, so that all of its logs become strays.
pub fn bootstrap_again(cluster: &mut Cluster) {
    delete_metadata(cluster, 1);
    cluster.set_only_seed(1);
    cluster.restart(1);
}

#[test]
fn replicas_survive_the_loss_of_all_metadata_and_can_be_adopted_or_purged() {
    let mut cluster = Cluster::start(3, &[CLUSTER_ID]);
    ["orders", "scratch"].iter().for_each(|topic| create_and_fill(&cluster, topic));
    (1..=3).for_each(|id| cluster.kill(id));
    (1..=3).for_each(|id| delete_metadata(&cluster, id));
    (1..=3).for_each(|id| cluster.launch(id));
    let strays = |count| {
        let has_count = |strays: &Value| strays.as_array().is_some_and(|strays| strays.len() == count);
        poll_until("the strays are reported", || json_at(cluster.admin(1), "stray list"), has_count)
    };
    let found = strays(6);
    let id_of = |name: &str| {
        found.as_array().unwrap().iter().find(|it| it["name"] == name).unwrap()["topic_id"].as_str().unwrap()
    };
    assert!(follow(&cluster, 1, "stray_replicas", "Node 1").contains(id_of("orders")));

    // Simulate an application that recreates the topic before the stray replicas are adopted.
    create_and_fill(&cluster, "orders");
    let adopt = format!("stray adopt {} --name old-orders", id_of("orders"));
    wait_for_output(&cluster, 1, &adopt, 5, "found 1 stray partition(s)");
    json(&cluster, 1, &format!("{adopt} --partitions 1"));
    assert_healthy(&cluster);
    append(&cluster, "old-orders", 1);
    assert_eq!((end_offset(&cluster, "old-orders"), end_offset(&cluster, "orders")), (RECORDS + 1, RECORDS));

    let stray_directory = cluster.partition_dir(1, "stray").join(id_of("scratch"));
    assert_eq!(dohle(&cluster, 1, &format!("stray purge {}", id_of("scratch"))).0, Some(5));
    assert!(stray_directory.exists());
    json(&cluster, 1, &format!("stray purge {} --yes", id_of("scratch")));
    strays(0);
    wait_until_gone(&cluster, 1, "stray_replicas");
    poll_until("the files are deleted", || stray_directory.exists(), |exists| !exists);
}

fn copy_directory(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").arg(from.join(".")).arg(to).status().unwrap().success());
}

/// Sends one record to `orders` for each sequence number, always with the same producer id and epoch.
fn send_sequences(cluster: &Cluster, sequences: &[i32], timestamp: WallMillis, value: &[u8]) {
    let mut wire = WireClient::connect(cluster.kafka(wait_for_leader(cluster, "orders")));
    for sequence in sequences {
        let builder = BatchBuilder::idempotent(ProducerId(7), ProducerEpoch(0), *sequence);
        let built = builder.record(timestamp, None, Some(value), &[]).build();
        let bytes: Bytes = built.parts().map(|part| &part[..]).concat().into();
        let send = || wire.try_produce("orders", bytes.clone());
        poll_until("the batch is acknowledged", send, |code| *code == ErrorCode::None);
    }
}

/// Clones a cluster of one node, creates `topic` in the clone and calls `fill`. The original then adopts that log.
pub fn adopt_from_clone(original: &mut Cluster, topic: &str, fill: impl FnOnce(&Cluster)) {
    let topic_id = copy_from_clone(original, topic, fill);
    json(original, 1, &format!("stray adopt {topic_id} --partitions 1 --allow-deleted-records"));
}

/// Like [`adopt_from_clone`], but leaves the log a stray, and returns its topic id.
pub fn copy_from_clone(original: &mut Cluster, topic: &str, fill: impl FnOnce(&Cluster)) -> String {
    original.stop(1);
    let mut clone = Cluster::new(1, &[]);
    copy_directory(&original.data_directory(1), &clone.data_directory(1));
    clone.restart(1);
    wait_for_output(&clone, 1, "cluster status --wait --brokers 1", 0, "");
    json(&clone, 1, &format!("topic create {topic} --partitions 1"));
    fill(&clone);
    clone.stop(1);

    let partition = format!("{topic}-0");
    copy_directory(&clone.partition_dir(1, &partition), &original.partition_dir(1, &partition));
    original.restart(1);
    wait_for_output(original, 1, "cluster status --wait --brokers 1", 0, "");
    let is_listed = |strays: &Value| strays[0]["topic_id"].is_string();
    let strays = poll_until("the stray is reported", || json_at(original.admin(1), "stray list"), is_listed);
    strays[0]["topic_id"].as_str().unwrap().to_owned()
}

#[test]
fn a_producer_with_the_id_of_one_in_the_adopted_log_of_a_clone_loses_no_record() {
    let mut original = Cluster::start(1, &[]);
    let timestamp = now();
    adopt_from_clone(&mut original, "orders", |clone| send_sequences(clone, &[0, 1], timestamp, b"adopted"));

    // The producer that has written the adopted batches may still be running, and send them again.
    send_sequences(&original, &[0, 1], timestamp, b"adopted");
    assert_eq!(end_offset(&original, "orders"), 2);

    // The first batch has the id, the epoch and the sequence of an adopted one. Only its own retry is a duplicate.
    send_sequences(&original, &[0, 0], timestamp, b"new");
    assert_eq!(end_offset(&original, "orders"), 3);

    // The next leader replays the adopted batches, and must ignore their state too.
    original.kill(1);
    original.restart(1);
    send_sequences(&original, &[0, 1], timestamp, b"new");
    assert_eq!(end_offset(&original, "orders"), 4);
}

#[test]
fn the_longest_log_is_elected_after_a_power_loss() {
    let mut cluster = Cluster::start(3, &[]);
    create_and_fill(&cluster, "orders");
    cluster.kill_all();
    for id in 1..=3 {
        // A session file that cannot be parsed is evidence that every log may have lost records.
        fs::write(cluster.data_directory(id).join("session.toml"), "").unwrap();
    }
    truncate_to_half(&cluster.partition_dir(3, "orders-0").join("00000000000000000000.log"));

    (1..=2).for_each(|id| cluster.launch(id));
    (1..=2).for_each(|id| cluster.wait_ready(id));
    let is_offline = |status: &Value| status["partitions"]["offline"] == 1;
    poll_until("the partition waits for node 3", || json_at(cluster.admin(1), "cluster status"), is_offline);
    cluster.restart(3);
    assert_healthy(&cluster);
    assert_eq!(end_offset(&cluster, "orders"), RECORDS);
}

#[test]
fn an_empty_mount_point_is_formatted_only_after_the_loss_is_confirmed() {
    let mut cluster = Cluster::start(3, &[]);
    create_and_fill(&cluster, "orders");
    cluster.stop(3);
    let log_dir = cluster.data_directory(3).join("log");
    let meta = fs::read_to_string(log_dir.join("meta.properties")).unwrap();
    let id = meta.lines().find_map(|line| line.strip_prefix("directory.id=")).unwrap();
    fs::rename(&log_dir, cluster.data_directory(3).join("unmounted")).unwrap();
    fs::create_dir(&log_dir).unwrap();

    cluster.launch(3);
    assert_eq!(cluster.wait_for_exit(3), Some(1));
    assert_eq!(fs::read_dir(&log_dir).unwrap().count(), 0, "nothing should be written to the mount point");

    cluster.configure(3, &[&format!("dohle.lost.log.dir.ids={id}")]);
    cluster.restart(3);
    assert_healthy(&cluster);
}

#[test]
fn a_node_does_not_bootstrap_while_a_log_dir_holds_its_identity() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.stop(3);
    let directory = cluster.data_directory(3);
    fs::rename(directory.join("node.toml"), directory.join("log/node.toml")).unwrap();
    cluster.launch(3);
    assert_eq!(cluster.wait_for_exit(3), Some(1));
    assert!(!directory.join("node.toml").exists());
}

#[test]
fn a_torn_log_is_repaired_although_the_session_file_is_stale() {
    let mut cluster = Cluster::start(1, &[]);
    json(&cluster, 1, "topic create orders --partitions 1");
    cluster.stop(1);
    let session_file = cluster.data_directory(1).join("session.toml");
    let clean_session = fs::read(&session_file).unwrap();
    cluster.restart(1);
    // Write enough to create index entries, because recovery after a clean stop starts at the last index entry.
    let mut wire = WireClient::connect(cluster.kafka(wait_for_leader(&cluster, "orders")));
    let topic = wire.topic_id("orders");
    (0..RECORDS).for_each(|_| wire.produce(topic, 0, &[1; 100_000]));
    cluster.kill(1);

    // Simulate a process that failed to update its session file, then a power loss that damages the second batch.
    fs::write(session_file, clean_session).unwrap();
    let segment = cluster.partition_dir(1, "orders-0").join("00000000000000000000.log");
    let mut bytes = fs::read(&segment).unwrap();
    bytes[150_000] = 0;
    fs::write(segment, bytes).unwrap();
    cluster.restart(1);
    assert_eq!(end_offset(&cluster, "orders"), 1);
}

/// Runs a `dohle` command that works directly on a node's data directory. Returns its exit code and output.
fn run_offline(cluster: &Cluster, node: usize, command: &str) -> (Option<i32>, String) {
    dohle(cluster, node, &format!("{command} --data-dir {}", cluster.data_directory(node).display()))
}

fn assert_rejected((code, output): (Option<i32>, String), expected_code: i32, reason: &str) {
    assert!(code == Some(expected_code) && output.contains(reason), "exit code {code:?}: {output}");
}

#[test]
fn a_survivor_recovers_the_quorum_and_former_voters_rejoin_it() {
    let mut cluster = Cluster::start(3, &[]);
    create_and_fill(&cluster, "orders");
    wait_for_voters(&cluster);
    assert_rejected(run_offline(&cluster, 1, "quorum recover --yes"), 5, "running node");
    cluster.kill(1);
    poll_until("the other nodes have a leader", || quorum(cluster.admin(2)), |it| it["leader"].as_u64() > Some(1));
    assert_rejected(run_offline(&cluster, 1, "quorum recover --yes"), 5, "still has a quorum");
    cluster.restart(1);
    assert_healthy(&cluster);

    cluster.kill_all();
    let identity = || fs::read(cluster.data_directory(1).join("node.toml")).unwrap();
    let before = identity();
    assert_rejected(run_offline(&cluster, 1, "quorum recover"), 5, "orders-0");
    assert_eq!(identity(), before, "the preview should not change node.toml");
    let (code, summary) = run_offline(&cluster, 1, "quorum recover --yes -o json");
    assert_eq!(code, Some(0), "{summary}");
    assert_eq!(serde_json::from_str::<Value>(&summary).unwrap()["lost_nodes"], serde_json::json!([2, 3]));

    cluster.restart(1);
    let has_leader = |topic: &Value| topic["partitions"][0]["leader"] == 1;
    poll_until("the survivor leads", || json_at(cluster.admin(1), "topic describe orders"), has_leader);
    (2..=3).for_each(|id| cluster.launch(id));
    (2..=3).for_each(|id| drop(cluster.wait_for_event(id, "node.recovery_joined")));
    wait_for_voters(&cluster);
    assert_healthy(&cluster);
    append(&cluster, "orders", 1);
    assert_eq!(end_offset(&cluster, "orders"), RECORDS + 1);
    wait_for_history(&cluster, 2, &["topic orders was created", "the history lacks the changes between"]);
}

#[test]
fn a_quorum_recovery_names_the_topics_that_will_reject_writes() {
    let mut cluster = Cluster::start(3, &[]);
    assert_healthy(&cluster);
    json(&cluster, 1, "topic create relaxed --partitions 1 --config min.insync.replicas=1");
    json(&cluster, 1, "topic create orders --partitions 1");
    append(&cluster, "orders", 1);
    cluster.kill_all();

    assert_rejected(run_offline(&cluster, 1, "quorum recover"), 5, "These topics will reject writes");
    let (code, summary) = run_offline(&cluster, 1, "quorum recover --yes -o json");
    assert_eq!(code, Some(0), "{summary}");
    let summary: Value = serde_json::from_str(&summary).unwrap();
    assert_eq!(summary["topics_rejecting_writes"]["names"], serde_json::json!(["orders"]));

    // The recovery does not lower the setting, and the remedy that it names works.
    cluster.restart(1);
    let mut wire = WireClient::connect(cluster.kafka(1));
    let mut wait_for_code = |topic: &str, expected: ErrorCode| {
        let send = || wire.try_produce(topic, batch(b"record"));
        poll_until(&format!("a write to {topic} returns {expected:?}"), send, |code| *code == expected);
    };
    wait_for_code("relaxed", ErrorCode::None);
    wait_for_code("orders", ErrorCode::NotEnoughReplicas);
    json(&cluster, 1, "config set min.insync.replicas=1 --topic orders");
    wait_for_code("orders", ErrorCode::None);
}

#[test]
fn a_backup_restores_topics_with_their_settings_and_later_records() {
    let mut cluster = Cluster::start(3, &[]);
    create_and_fill(&cluster, "orders");
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup");
    let (backup, restore) =
        (format!("metadata backup {}", file.display()), format!("metadata restore {}", file.display()));
    fs::write(&file, "something else").unwrap();
    assert_rejected(dohle(&cluster, 1, &backup), 5, "not an older backup");
    assert_rejected(run_offline(&cluster, 1, &restore), 1, "not a metadata backup");
    fs::remove_file(&file).unwrap();
    (0..2).for_each(|_| assert_eq!(json(&cluster, 1, &backup)["topics"], 1));
    let before = json(&cluster, 1, "topic describe orders");
    append(&cluster, "orders", RECORDS);
    create_and_fill(&cluster, "later");

    cluster.kill_all();
    assert_rejected(run_offline(&cluster, 1, &restore), 5, "still has metadata");
    (1..=3).for_each(|id| fs::remove_dir_all(cluster.data_directory(id).join("metadata")).unwrap());
    assert_rejected(run_offline(&cluster, 1, "quorum recover --yes"), 4, "metadata restore");
    assert_eq!(run_offline(&cluster, 1, &restore).0, Some(0));
    // Node 2 also loses its identity files, so it must recover its id from its log directory.
    ["node.toml", "hard_state"].iter().for_each(|it| fs::remove_file(cluster.data_directory(2).join(it)).unwrap());
    (1..=2).for_each(|id| cluster.restart(id));
    let awaits_node_3 = |status: &Value| {
        let has_stray = status["strays"][0].is_object();
        has_stray && status["partitions_awaiting_recovery"] == 1 && status["awaited_brokers"] == serde_json::json!([3])
    };
    let status = poll_until("only node 3 is awaited", || json_at(cluster.admin(1), "cluster status"), awaits_node_3);

    cluster.restart(3);
    assert_healthy(&cluster);
    let after = json(&cluster, 1, "topic describe orders");
    assert!(before["configs"] == after["configs"] && !after["configs"].is_null(), "{before} became {after}");
    assert_eq!(end_offset(&cluster, "orders"), 2 * RECORDS);
    json(&cluster, 1, &format!("stray adopt {} --partitions 1", status["strays"][0]["topic_id"].as_str().unwrap()));
    assert_eq!(end_offset(&cluster, "later"), RECORDS);
}

/// Restores a backup that lacks node 4, which has the only current replica. Node 3 has an outdated one.
fn restore_without_newest_broker() -> Cluster {
    let mut cluster = Cluster::start(3, &[]);
    create_and_fill(&cluster, "orders");
    wait_for_voters(&cluster);
    let file = cluster.data_directory(1).join("backup").display().to_string();
    json(&cluster, 1, &format!("metadata backup {file}"));
    create_and_fill(&cluster, "later");

    cluster.join();
    cluster.stop(3);
    wait_for_output(&cluster, 1, "config set min.insync.replicas=1 --topic orders", 0, "");
    wait_for_output(&cluster, 1, "partition move orders-0 --replicas 4 --yes", 0, "");
    let describe = || json_at(cluster.admin(1), "topic describe orders")["partitions"][0]["replicas"].clone();
    poll_until("the partition has moved", describe, |replicas| *replicas == serde_json::json!([4]));
    append(&cluster, "orders", RECORDS);
    [4, 2, 1].into_iter().for_each(|id| cluster.stop(id));

    (1..=3).for_each(|id| fs::remove_dir_all(cluster.data_directory(id).join("metadata")).unwrap());
    assert_eq!(run_offline(&cluster, 1, &format!("metadata restore {file}")).0, Some(0));

    (1..=3).for_each(|id| cluster.restart(id));

    // The brokers must still remember node 4 after a restart in the middle of the recovery.
    for id in 1..=3 {
        cluster.stop(id);
        cluster.restart(id);
    }
    let awaits_node_4 = |status: &Value| status["awaited_brokers"] == serde_json::json!([4]);
    poll_until("only node 4 is awaited", || json_at(cluster.admin(1), "cluster status"), awaits_node_4);
    cluster
}

#[test]
fn a_restore_waits_for_a_broker_that_joined_after_the_backup() {
    let mut cluster = restore_without_newest_broker();
    cluster.restart(4);
    assert_eq!(end_offset(&cluster, "orders"), 2 * RECORDS);
}

#[test]
fn an_unclean_election_gives_up_a_broker_that_joined_after_the_backup() {
    let cluster = restore_without_newest_broker();
    let is_explained = |(_, text): &(Option<i32>, String)| text.contains("start these brokers");
    poll_until("the wait is explained", || dohle(&cluster, 1, "explain partition orders-0 -o json"), is_explained);
    let strays = json(&cluster, 1, "stray list");
    let adopt = format!("stray adopt {} --partitions 1", strays[0]["topic_id"].as_str().unwrap());
    let (code, output) = dohle(&cluster, 1, &adopt);
    assert!(code != Some(0) && output.contains("joined after the metadata was saved"), "{output}");

    wait_for_output(&cluster, 1, "partition elect --all --unclean --yes", 0, "node(s) 4 may still have them, and any");
    wait_for_output(&cluster, 1, &adopt, 0, "");
    assert_eq!(end_offset(&cluster, "orders"), RECORDS);
}

#[test]
fn a_node_does_not_join_a_competing_recovery() {
    let mut cluster = Cluster::start(3, &[]);
    create_and_fill(&cluster, "orders");
    wait_for_voters(&cluster);
    cluster.kill_all();
    (1..=2).for_each(|id| assert_eq!(run_offline(&cluster, id, "quorum recover --yes").0, Some(0)));
    let recovery_id = |id: &usize| {
        let text = fs::read_to_string(cluster.data_directory(*id).join("node.toml")).unwrap();
        text.lines().find_map(|line| line.strip_prefix("recovery_id = ")?.parse::<u64>().ok()).unwrap()
    };
    let later = (1..=2).max_by_key(recovery_id).unwrap();
    let earlier = 3 - later;
    cluster.restart(later);
    cluster.launch(earlier);
    assert_eq!(cluster.wait_for_exit(earlier), Some(1));

    // Running `quorum recover` again, as the error message advises, resolves the conflict between the two nodes.
    cluster.kill(later);
    assert_eq!(run_offline(&cluster, later, "quorum recover --yes").0, Some(0));
    [later, earlier, 3].into_iter().for_each(|id| cluster.restart(id));
    assert_healthy(&cluster);
    assert_eq!(end_offset(&cluster, "orders"), RECORDS);
}

fn truncate_to_half(path: &Path) {
    let bytes = fs::read(path).unwrap();
    fs::write(path, &bytes[..bytes.len() / 2]).unwrap();
}
