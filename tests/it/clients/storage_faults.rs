//! Tests of elections and replicas after a disk loses writes, fails, hangs or returns damaged data.
//!
//! The tests only start and stop nodes and change their files, so they need no privileges. Node 1 answers all queries.

mod hung_disks;

use std::fs;
use std::ops::Range;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::elect_leaders::ElectLeadersRequest;
use dohle::kafka_wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use dohle::record::BatchHeader;
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::Value;

use super::findings::follow;
use super::reassignments::reassign;
use super::transactions::{payload_counts, produce_and_abort};
use crate::cluster::Cluster;
use crate::health::{dohle, json, json_at};
use crate::kafka_api::wire::{batch, produce_request};
use crate::kafka_api::{WireClient, create, topic, topic_on};
use crate::process::{http_text, poll_until};

const TOPIC: &str = "orders";
const TWO_DISKS: &str = "log.dirs={data}/first,{data}/second";
const MIN_ISR_OF_TWO: &str = "min.insync.replicas=2";
const SMALL_SEGMENTS: &str = "log.segment.bytes=1048576";

/// Leaves leadership where a fault has moved it, so that a test can observe the move.
const NO_REBALANCE: &str = "auto.leader.rebalance.enable=false";

/// Starts `size` nodes. The settings belong to each node, so that a test can replace them.
fn start(size: usize, settings: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(size, &[NO_REBALANCE]);
    (1..=size).for_each(|id| cluster.configure(id, settings));
    start_nodes(&mut cluster, size);
    cluster
}

/// Starts `size` nodes with node 1 as the only controller, so that all others can be down at once.
fn start_with_one_controller(size: usize, settings: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(size, &[settings, &[NO_REBALANCE]].concat());
    cluster.set_only_seed(1);
    (2..=size).for_each(|id| cluster.configure(id, &["process.roles=broker", &format!("node.id={id}")]));
    start_nodes(&mut cluster, size);
    cluster
}

/// Starts the first `count` nodes together, because a controller is not ready without a quorum.
fn start_nodes(cluster: &mut Cluster, count: usize) {
    (1..=count).for_each(|id| cluster.launch(id));
    (1..=count).for_each(|id| cluster.wait_ready(id));
}

/// Creates a topic with one partition, which the first of `nodes` leads.
fn create_on(cluster: &Cluster, name: &str, nodes: &[i32]) {
    let created = create(&mut WireClient::connect(cluster.kafka(1)), vec![topic_on(name, nodes)], false);
    assert_eq!(created, [(name.to_owned(), ErrorCode::None)]);
}

/// Returns the state of a topic's first partition, as `node` sees it.
fn describe(cluster: &Cluster, node: usize, name: &str) -> Value {
    json_at(cluster.admin(node), &format!("topic describe {name}"))["partitions"][0].clone()
}

/// Waits until the ISR consists of `expected`, which must be sorted.
fn wait_for_isr(cluster: &Cluster, name: &str, expected: &[u64]) {
    let isr = || {
        let partition = describe(cluster, 1, name);
        let mut isr: Vec<u64> = partition["isr"].as_array().into_iter().flatten().filter_map(Value::as_u64).collect();
        isr.sort_unstable();
        isr
    };
    poll_until(&format!("the ISR of {name} is {expected:?}"), isr, |isr| isr.as_slice() == expected);
}

/// Waits until a partition has a leader that knows of its role, and returns that leader.
fn wait_for_leader(cluster: &Cluster, name: &str) -> usize {
    let confirmed_leader = || {
        let leader = usize::try_from(describe(cluster, 1, name)["leader"].as_u64()?).ok()?;
        (describe(cluster, leader, name)["leader"] == leader).then_some(leader)
    };
    poll_until(&format!("{name} has a leader"), confirmed_leader, Option::is_some).unwrap()
}

/// Moves leadership back to node 1, which must be the first replica. This succeeds only once it is in the ISR.
fn elect_node_1(cluster: &Cluster) {
    elect_first_replica(cluster, 1);
}

/// Moves leadership back to `node`, which must be the first replica.
fn elect_first_replica(cluster: &Cluster, node: i32) {
    let mut wire = WireClient::connect(cluster.kafka(1));
    let preferred =
        ElectLeadersRequest { election_type: 0, topic_partitions: None, timeout_ms: 30_000, ..Default::default() };
    let elect = || {
        wire.call_latest(&preferred);
        wire.partition(TOPIC).leader_id
    };
    poll_until(&format!("node {node} leads"), elect, |leader| *leader == node);
}

fn append(cluster: &Cluster, name: &str, numbers: Range<usize>) {
    append_padded(cluster, name, numbers, 0);
}

/// Appends one record for each number with `acks=all`. A retry can repeat a record, so readers count distinct values.
fn append_padded(cluster: &Cluster, name: &str, numbers: Range<usize>, padding: usize) {
    let connect = || WireClient::connect(cluster.kafka(wait_for_leader(cluster, name)));
    let mut wire = connect();
    for number in numbers {
        let value = format!("{number}{}", " ".repeat(padding));
        let send = || {
            let code = wire.try_produce(name, batch(value.as_bytes()));

            // A slow leader is fenced, and nothing gives it the leadership back.
            if code == ErrorCode::NotLeaderOrFollower {
                wire = connect();
            }
            code
        };
        poll_until("the record is acknowledged", send, |code| *code == ErrorCode::None);
    }
}

/// Checks that a consumer reads `expected` distinct records. Retries, because a new leader's high watermark can lag.
#[track_caller]
fn assert_records(cluster: &Cluster, expected: usize) {
    let mut client = cluster.client();
    client.set("bootstrap.servers", cluster.kafka(1));
    let count = || payload_counts(&client, TOPIC, "read_uncommitted").len();
    poll_until(&format!("all {expected} acknowledged records are readable"), count, |count| *count == expected);
}

/// Moves a node's replica to the log directory called `disk`, and returns the path of that directory.
fn place(cluster: &Cluster, node: usize, name: &str, disk: &str) -> PathBuf {
    let [target, first, second] = [disk, "first", "second"].map(|dir| cluster.data_directory(node).join(dir));
    let has_replica = |dir: &Path| dir.join(format!("{name}-0")).exists();
    poll_until("the replica is created", || has_replica(&first) || has_replica(&second), |exists| *exists);
    if !has_replica(&target) {
        // The directory appears shortly before the replica is open and can be moved.
        let command = format!("node move-replica {node} {name} 0 --to {}", target.display());
        poll_until("the replica is moved", || dohle(cluster, 1, &command), |(code, _)| *code == Some(0));

        // The command ends at the switch. The broker then flushes the new log, and only afterwards removes the old one.
        poll_until("the old copy is gone", || has_replica(&first) && has_replica(&second), |has_both| !has_both);
    }
    target
}

/// Returns the segment files in a replica's directory, oldest first.
fn segments(dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut segments: Vec<_> = files.filter(|path| path.extension().is_some_and(|suffix| suffix == "log")).collect();
    segments.sort();
    segments
}

/// Returns the path and the contents of each file that is directly in `dir`.
fn read_files(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths.filter_map(|path| fs::read(&path).ok().map(|bytes| (path, bytes))).collect()
}

/// A volume that is mounted again loses its page cache although the boot id stays the same.
#[test]
fn replica_that_lost_its_cache_without_a_reboot_is_not_elected() {
    let mut cluster = start_with_one_controller(4, &[MIN_ISR_OF_TWO]);
    create_on(&cluster, TOPIC, &[2, 3, 4]);
    append(&cluster, TOPIC, 0..1);
    cluster.stop(4);
    wait_for_isr(&cluster, TOPIC, &[2, 3]);
    let segment = segments(&cluster.partition_dir(2, "orders-0")).remove(0);
    let mut durable_files = read_files(&cluster.data_directory(2).join("log"));
    durable_files.push((segment.clone(), fs::read(&segment).unwrap()));
    append(&cluster, TOPIC, 1..20);

    // The saved offsets go back together with the records, so node 2 has no evidence of its loss.
    cluster.kill(2);
    wait_for_isr(&cluster, TOPIC, &[3]);
    cluster.kill(3);
    wait_for_isr(&cluster, TOPIC, &[]);
    durable_files.iter().for_each(|(path, bytes)| fs::write(path, bytes).unwrap());

    cluster.restart(2);
    cluster.restart(4);
    let observe = || (dohle(&cluster, 1, "cluster status").1, describe(&cluster, 1, TOPIC)["leader"].as_u64());
    let (_, leader) = poll_until("the controller has decided", observe, |(status, leader)| {
        leader.is_some() || status.contains("waiting for node 3, which is unavailable")
    });
    assert_eq!(leader, None, "only node 3 has all committed records");

    cluster.restart(3);
    wait_for_isr(&cluster, TOPIC, &[2, 3, 4]);
    assert_records(&cluster, 20);
}

#[test]
fn two_of_three_killed_nodes_elect_a_leader() {
    let mut cluster = start(3, &[]);
    create_on(&cluster, TOPIC, &[3, 1, 2]);
    append(&cluster, TOPIC, 0..10);
    cluster.kill_all();

    start_nodes(&mut cluster, 2);
    wait_for_isr(&cluster, TOPIC, &[1, 2]);
    append(&cluster, TOPIC, 10..20);
    assert_records(&cluster, 20);
}

#[test]
fn records_that_an_unclean_election_gives_up_are_saved_before_they_are_truncated() {
    let mut cluster = start_with_one_controller(3, &[]);
    create_on(&cluster, TOPIC, &[2, 3]);
    append(&cluster, TOPIC, 0..5);
    wait_for_isr(&cluster, TOPIC, &[2, 3]);
    cluster.stop(3);
    wait_for_isr(&cluster, TOPIC, &[2]);
    let read_log = |dir: &Path| fs::read(&segments(dir)[0]).unwrap();
    let shared_bytes = read_log(&cluster.partition_dir(3, "orders-0")).len();
    append(&cluster, TOPIC, 5..10);
    cluster.stop(2);
    let given_up = read_log(&cluster.partition_dir(2, "orders-0")).split_off(shared_bytes);

    cluster.restart(3);
    json(&cluster, 1, "topic alter orders --config unclean.leader.election.enable=true");
    wait_for_isr(&cluster, TOPIC, &[3]);
    cluster.restart(2);
    let saved = cluster.wait_for_event(2, "partition.records_saved");
    wait_for_isr(&cluster, TOPIC, &[2, 3]);
    assert_records(&cluster, 5);
    assert!(!given_up.is_empty() && read_log(Path::new(saved["path"].as_str().unwrap())) == given_up, "{saved}");
}

#[test]
fn only_replica_counts_one_unclean_election_however_often_it_restarts_afterwards() {
    let mut cluster = start_with_one_controller(2, &[]);
    create_on(&cluster, TOPIC, &[2]);
    append(&cluster, TOPIC, 0..5);
    cluster.stop(2);
    fs::remove_file(cluster.partition_dir(2, "orders-0").with_file_name("checkpoint")).unwrap();

    // The first stop is a clean one, which saves that the log is intact again.
    for stop in [Cluster::stop, Cluster::kill, Cluster::stop] {
        cluster.restart(2);
        wait_for_isr(&cluster, TOPIC, &[2]);
        stop(&mut cluster, 2);
        wait_for_isr(&cluster, TOPIC, &[]);
    }
    let (_, metrics) = http_text(cluster.admin(1), "/metrics").unwrap();
    assert!(metrics.contains("\nkafka_controller_controllerstats_uncleanleaderelections_total 1\n"), "{metrics}");
}

#[test]
fn rebuilt_replica_takes_part_in_an_election_while_its_old_disk_is_broken() {
    let mut cluster = start_with_one_controller(4, &[TWO_DISKS]);
    create_on(&cluster, TOPIC, &[2, 3, 4]);
    let disk = place(&cluster, 4, TOPIC, "second");
    append(&cluster, TOPIC, 0..10);
    fs::rename(&disk, disk.with_file_name("away")).unwrap();
    cluster.wait_for_event(4, "partition.rebuilding");
    wait_for_isr(&cluster, TOPIC, &[2, 3, 4]);
    append(&cluster, TOPIC, 10..20);
    wait_for_isr(&cluster, TOPIC, &[2, 3, 4]);

    // Node 4 stops last and returns first, so the election depends on its report.
    (2..=4).for_each(|id| cluster.stop(id));
    fs::write(&disk, "not a directory").unwrap();
    cluster.restart(4);
    wait_for_isr(&cluster, TOPIC, &[4]);
    (2..=3).for_each(|id| cluster.restart(id));
    wait_for_isr(&cluster, TOPIC, &[2, 3, 4]);
    assert_records(&cluster, 20);
}

#[test]
fn removing_an_empty_disk_from_every_node_affects_no_partition() {
    let mut cluster = start(3, &[TWO_DISKS, MIN_ISR_OF_TWO]);
    create_on(&cluster, TOPIC, &[1, 2, 3]);
    append(&cluster, TOPIC, 0..10);
    for id in 1..=3 {
        place(&cluster, id, TOPIC, "first");
    }

    (1..=3).for_each(|id| cluster.stop(id));
    (1..=3).for_each(|id| cluster.configure(id, &["log.dirs={data}/first", MIN_ISR_OF_TWO]));
    start_nodes(&mut cluster, 3);
    wait_for_isr(&cluster, TOPIC, &[1, 2, 3]);
    assert_records(&cluster, 10);
}

#[test]
fn restore_uses_the_rebuilt_log_and_not_the_one_on_the_repaired_disk() {
    let mut cluster = start_with_one_controller(3, &[TWO_DISKS]);
    create_on(&cluster, TOPIC, &[2, 3]);
    let disk = place(&cluster, 2, TOPIC, "second");
    let away = disk.with_file_name("away");
    append(&cluster, TOPIC, 0..10);
    fs::rename(&disk, &away).unwrap();
    cluster.wait_for_event(2, "partition.rebuilding");
    wait_for_isr(&cluster, TOPIC, &[2, 3]);

    // Only the rebuilt log gets these records.
    cluster.stop(3);
    wait_for_isr(&cluster, TOPIC, &[2]);
    append(&cluster, TOPIC, 10..20);
    json(&cluster, 1, "topic delete orders --yes");
    cluster.wait_for_event(2, "partition.set_aside");
    cluster.stop(2);
    fs::rename(&away, &disk).unwrap();

    let (_, output) = dohle(&cluster, 1, "topic restore orders");
    assert!(describe(&cluster, 1, TOPIC).is_object(), "the topic should exist again: {output}");
    (2..=3).for_each(|id| cluster.restart(id));
    wait_for_isr(&cluster, TOPIC, &[2, 3]);
    assert_records(&cluster, 20);
}

/// The number of records that [`fill_segments`] writes. Ten of them fill a segment.
const LARGE_RECORDS: usize = 35;

/// Writes several segments, and restarts node 1 so that it must read them from its disk. Returns the path of its second
/// segment, which is closed.
fn fill_segments(cluster: &mut Cluster) -> PathBuf {
    append_padded(cluster, TOPIC, 0..LARGE_RECORDS, 100_000);
    cluster.stop(1);
    cluster.restart(1);
    elect_node_1(cluster);
    segments(&cluster.partition_dir(1, "orders-0")).remove(1)
}

fn fetch_request(fetch_offset: i64) -> FetchRequest {
    let partitions = vec![FetchPartition { fetch_offset, partition_max_bytes: 1_000, ..Default::default() }];
    let topics = vec![FetchTopic { topic: TOPIC.into(), partitions, ..Default::default() }];
    FetchRequest { max_bytes: 1_000, topics, ..Default::default() }
}

fn base_offset(segment: &Path) -> i64 {
    segment.file_stem().unwrap().to_str().unwrap().parse().unwrap()
}

/// Fetches one batch from node 1. Returns the error code, or `None` if a failed read closed the connection.
fn fetch(cluster: &Cluster, fetch_offset: i64) -> Option<ErrorCode> {
    let response = WireClient::connect(cluster.kafka(1)).try_call(4, &fetch_request(fetch_offset))?;
    Some(response.responses[0].partitions[0].error_code)
}

/// Reads from the second half of a damaged segment until node 1 reports the damage.
fn read_damaged(cluster: &Cluster, segment: &Path) {
    let offset = base_offset(segment) + 8;
    let is_reported = || {
        assert_ne!(fetch(cluster, offset), Some(ErrorCode::None), "a damaged record should not be skipped");
        has_logged(cluster, "partition.damaged")
    };
    poll_until("node 1 reports the damage", is_reported, |is_reported| *is_reported);
}

fn has_logged(cluster: &Cluster, event: &str) -> bool {
    cluster.log(1).iter().any(|line| line.contains(event))
}

fn truncate(segment: &Path) {
    let bytes = fs::read(segment).unwrap();
    fs::write(segment, &bytes[..bytes.len() / 3]).unwrap();
}

fn overwrite(segment: &Path) {
    let length = fs::read(segment).unwrap().len();
    fs::write(segment, vec![0xff_u8; length]).unwrap();
}

/// Damages a closed segment of the leader, and checks that another replica takes over and repairs it.
fn check_failover_and_repair(damage: impl FnOnce(&Path)) {
    let mut cluster = start(3, &[SMALL_SEGMENTS, MIN_ISR_OF_TWO]);
    create_on(&cluster, TOPIC, &[1, 2, 3]);
    let segment = fill_segments(&mut cluster);
    damage(&segment);
    read_damaged(&cluster, &segment);
    let leader = || describe(&cluster, 1, TOPIC)["leader"].as_u64();
    poll_until("an intact replica leads", leader, |leader| *leader > Some(1));

    // Node 1 leads again for the final read, which therefore checks its new log.
    cluster.wait_for_event(1, "partition.rebuilding");
    elect_node_1(&cluster);
    assert_records(&cluster, LARGE_RECORDS);
    let archives = fs::read_dir(cluster.partition_dir(1, "truncated")).unwrap();
    let kept = archives.filter(|archive| archive.as_ref().unwrap().path().join("orders-0").exists());
    assert_eq!(kept.count(), 1, "the damaged log should be kept");
    assert!(!has_logged(&cluster, "log_dir.failed"), "the damage should affect only one replica");
}

#[test]
fn leader_with_a_truncated_segment_is_replaced_and_repaired() {
    check_failover_and_repair(truncate);
}

#[test]
fn leader_with_an_overwritten_segment_is_replaced_and_repaired() {
    check_failover_and_repair(overwrite);
}

#[test]
fn leader_with_a_deleted_segment_is_replaced_and_repaired() {
    check_failover_and_repair(|segment| fs::remove_file(segment).unwrap());
}

#[test]
fn leader_whose_reads_fail_is_replaced_and_repaired() {
    // No process maps its first pages, so reading them fails with EIO, as a bad sector does.
    check_failover_and_repair(|segment| {
        fs::remove_file(segment).unwrap();
        symlink("/proc/self/mem", segment).unwrap();
    });
}

#[test]
fn damaged_single_replica_keeps_serving_what_is_readable() {
    let mut cluster = start(1, &[SMALL_SEGMENTS]);
    create_on(&cluster, TOPIC, &[1]);
    let segment = fill_segments(&mut cluster);
    overwrite(&segment);
    read_damaged(&cluster, &segment);
    assert!(follow(&cluster, 1, "replica_impaired", "impaired replicas").contains("a damaged log"));

    append(&cluster, TOPIC, 0..1);
    for offset in [0, 25] {
        assert_eq!(fetch(&cluster, offset), Some(ErrorCode::None), "offset {offset} is in an intact segment");
    }
    assert!(segment.exists() && !has_logged(&cluster, "partition.rebuilding"), "the last copy should stay in place");
}

#[test]
fn damaged_replica_is_not_replaced_while_the_min_isr_needs_it() {
    let mut cluster = start_with_one_controller(3, &[SMALL_SEGMENTS, MIN_ISR_OF_TWO]);
    create_on(&cluster, TOPIC, &[1, 2, 3]);
    let segment = fill_segments(&mut cluster);
    cluster.stop(3);
    wait_for_isr(&cluster, TOPIC, &[1, 2]);
    overwrite(&segment);
    read_damaged(&cluster, &segment);
    poll_until("the intact replica leads", || wait_for_leader(&cluster, TOPIC), |leader| *leader == 2);
    append(&cluster, TOPIC, 100..110);
    assert!(!has_logged(&cluster, "partition.rebuilding"), "the records should still be in two places");

    cluster.restart(3);
    cluster.wait_for_event(1, "partition.rebuilding");
    elect_node_1(&cluster);
    assert_records(&cluster, LARGE_RECORDS + 10);
}

#[test]
fn two_damaged_replicas_that_the_min_isr_needs_are_replaced_in_turn() {
    let mut cluster = start_with_one_controller(3, &[SMALL_SEGMENTS, "min.insync.replicas=3"]);
    create_on(&cluster, TOPIC, &[1, 2, 3]);
    let first = fill_segments(&mut cluster);
    cluster.stop(2);
    cluster.restart(2);
    wait_for_isr(&cluster, TOPIC, &[1, 2, 3]);
    cluster.stop(3);
    wait_for_isr(&cluster, TOPIC, &[1, 2]);
    let second = cluster.partition_dir(2, "orders-0").join(first.file_name().unwrap());
    for (node, segment) in [(1, first), (2, second)] {
        overwrite(&segment);
        let read = || WireClient::connect(cluster.kafka(node)).try_call(4, &fetch_request(base_offset(&segment) + 8));
        let is_damaged = |_: &_| cluster.log(node).iter().any(|line| line.contains("partition.damaged"));
        poll_until("the node reports the damage", read, is_damaged);
    }

    cluster.restart(3);
    (1..=2).for_each(|node| drop(cluster.wait_for_event(node, "partition.rebuilding")));
    elect_node_1(&cluster);
    assert_records(&cluster, LARGE_RECORDS);
}

#[test]
fn replica_is_healthy_again_once_its_read_errors_have_passed() {
    let mut cluster = start(1, &[SMALL_SEGMENTS]);
    create_on(&cluster, TOPIC, &[1]);
    let segment = fill_segments(&mut cluster);
    let away = segment.with_extension("away");
    fs::rename(&segment, &away).unwrap();
    read_damaged(&cluster, &segment);
    let is_impaired = || dohle(&cluster, 1, "cluster status").1.contains("impaired replicas");
    poll_until("the status shows the damage", is_impaired, |is_impaired| *is_impaired);

    fs::rename(&away, &segment).unwrap();
    poll_until("the damage is cleared", is_impaired, |is_impaired| !is_impaired);
    assert_records(&cluster, LARGE_RECORDS);
}

#[test]
fn aborted_records_stay_hidden_after_index_files_are_deleted() {
    let mut cluster = start(1, &[SMALL_SEGMENTS]);
    create_on(&cluster, TOPIC, &[1]);
    produce_and_abort(&cluster.client(), TOPIC, 0..5);
    fill_segments(&mut cluster);
    for suffix in [".txnindex", "index"] {
        cluster.stop(1);
        let files = fs::read_dir(cluster.partition_dir(1, "orders-0")).unwrap().map(|entry| entry.unwrap().path());
        let indexes: Vec<PathBuf> = files.filter(|path| path.to_string_lossy().ends_with(suffix)).collect();
        assert!(indexes.iter().any(|path| path.extension().unwrap() == "txnindex"), "{indexes:?}");
        indexes.iter().for_each(|path| fs::remove_file(path).unwrap());

        cluster.restart(1);
        assert_records(&cluster, LARGE_RECORDS + 5);
        assert_eq!(payload_counts(&cluster.client(), TOPIC, "read_committed").len(), LARGE_RECORDS, "{suffix}");
    }
}

#[test]
fn aborted_records_stay_hidden_if_the_index_of_the_active_segment_is_lost_after_a_crash() {
    let mut cluster = start(1, &[]);
    create_on(&cluster, TOPIC, &[1]);
    produce_and_abort(&cluster.client(), TOPIC, 0..5);
    let index = segments(&cluster.partition_dir(1, "orders-0"))[0].with_extension("txnindex");
    poll_until("the marker is written", || index.exists(), |exists| *exists);
    append(&cluster, TOPIC, 10..20);
    cluster.stop(1);
    cluster.restart(1);
    cluster.kill(1);
    fs::remove_file(index).unwrap();

    cluster.restart(1);
    assert_records(&cluster, 15);
    assert_eq!(payload_counts(&cluster.client(), TOPIC, "read_committed").len(), 10);
}

#[test]
fn aborted_records_stay_hidden_after_the_transaction_index_is_shortened() {
    const ENTRY_BYTES: usize = 34;
    let mut cluster = start(1, &[SMALL_SEGMENTS]);
    create_on(&cluster, TOPIC, &[1]);
    produce_and_abort(&cluster.client(), TOPIC, 100..105);
    produce_and_abort(&cluster.client(), TOPIC, 105..110);
    append(&cluster, TOPIC, 200..201);
    let is_stable = |count: &usize| *count == 1;
    let count_committed = |cluster: &Cluster| payload_counts(&cluster.client(), TOPIC, "read_committed").len();
    poll_until("both markers are written", || count_committed(&cluster), is_stable);
    let index = segments(&cluster.partition_dir(1, "orders-0"))[0].with_extension("txnindex");
    let complete = fs::read(&index).unwrap();
    let shorten_and_restart = |cluster: &mut Cluster| {
        fs::write(&index, &complete[..ENTRY_BYTES + 5]).unwrap();
        cluster.restart(1);
        wait_for_leader(cluster, TOPIC);
        assert_eq!(fs::read(&index).unwrap(), complete);
    };

    // The segment is the active one, first after a clean stop and then after a crash.
    cluster.stop(1);
    shorten_and_restart(&mut cluster);
    cluster.stop(1);
    cluster.restart(1);
    cluster.kill(1);
    shorten_and_restart(&mut cluster);

    // The segment is sealed, first with a checkpoint and then without one.
    fill_segments(&mut cluster);
    cluster.stop(1);
    shorten_and_restart(&mut cluster);
    cluster.stop(1);
    fs::remove_file(cluster.partition_dir(1, "orders-0").with_file_name("checkpoint")).unwrap();
    shorten_and_restart(&mut cluster);
    assert_records(&cluster, LARGE_RECORDS + 11);
    assert_eq!(count_committed(&cluster), LARGE_RECORDS + 1);
}

/// Changes one byte of the header of the batch at `offset`, in a segment of batches that hold one record each.
fn damage_header(segment: &Path, offset: usize, position: usize, value: u8) {
    let mut bytes = fs::read(segment).unwrap();
    let batch_bytes = BatchHeader::parse(&bytes).unwrap().size();
    bytes[offset * batch_bytes + position] = value;
    fs::write(segment, bytes).unwrap();
}

/// No checksum covers a batch's base offset or leader epoch, and a greater value makes a log look more complete.
#[test]
fn replica_with_a_damaged_offset_or_epoch_does_not_win_an_election() {
    const OFFSET_BYTE: usize = 6;
    const EPOCH_BYTE: usize = 15;
    for (offset, position) in [(3, OFFSET_BYTE), (9, OFFSET_BYTE), (3, EPOCH_BYTE)] {
        let mut cluster = start(3, &[]);
        create_on(&cluster, TOPIC, &[1, 2, 3]);
        append(&cluster, TOPIC, 0..10);
        wait_for_isr(&cluster, TOPIC, &[1, 2, 3]);
        cluster.kill_all();
        damage_header(&segments(&cluster.partition_dir(1, "orders-0"))[0], offset, position, 1);

        start_nodes(&mut cluster, 3);
        wait_for_isr(&cluster, TOPIC, &[1, 2, 3]);
        elect_node_1(&cluster);
        assert_records(&cluster, 10);
        let read_end = || describe(&cluster, 1, TOPIC)["end_offset"].as_i64();
        let end = poll_until("the leader reports its end offset", read_end, Option::is_some).unwrap();
        assert!(end < 256, "the log ends at {end}");
    }
}

#[test]
fn only_replica_does_not_trust_a_corrupt_transaction_marker() {
    /// The distance from the end of a marker to the byte that holds its outcome.
    const OUTCOME_FROM_END: usize = 9;
    let mut cluster = start(1, &[]);
    create_on(&cluster, TOPIC, &[1]);
    produce_and_abort(&cluster.client(), TOPIC, 0..5);
    let dir = cluster.partition_dir(1, "orders-0");
    let segment = segments(&dir).remove(0);
    poll_until("the marker is written", || segment.with_extension("txnindex").exists(), |exists| *exists);
    cluster.stop(1);

    // The abort becomes a commit, and nothing else records the outcome.
    let mut bytes = fs::read(&segment).unwrap();
    let outcome = bytes.len() - OUTCOME_FROM_END;
    bytes[outcome] = 1;
    fs::write(&segment, bytes).unwrap();
    fs::remove_file(segment.with_extension("txnindex")).unwrap();

    cluster.restart(1);
    assert!(cluster.wait_for_event(1, "partition.failed").to_string().contains("CRC mismatch"));
}

/// The metadata is restored from before a reassignment, while the disk with the new replica has failed.
#[test]
fn no_leader_is_elected_after_a_restore_while_a_failed_disk_may_hold_a_better_copy() {
    let mut cluster = start_with_one_controller(2, &[TWO_DISKS]);
    create_on(&cluster, TOPIC, &[1]);
    append(&cluster, TOPIC, 0..5);
    let data = cluster.data_directory(1);
    let backup = data.join("backup").display().to_string();
    json(&cluster, 1, &format!("metadata backup {backup}"));
    let old_dir = place(&cluster, 1, TOPIC, "first").join("orders-0");
    let old_files = read_files(&old_dir);
    reassign(&mut WireClient::connect(cluster.kafka(1)), TOPIC, vec![vec![2]]);
    wait_for_isr(&cluster, TOPIC, &[2]);
    poll_until("the old replica is deleted", || old_dir.exists(), |exists| !exists);
    let disk = place(&cluster, 2, TOPIC, "second");
    append(&cluster, TOPIC, 5..10);
    [2, 1].into_iter().for_each(|node| cluster.stop(node));

    // Node 1 still has its outdated copy, as if it had stopped before deleting it.
    fs::create_dir_all(&old_dir).unwrap();
    old_files.iter().for_each(|(path, bytes)| fs::write(path, bytes).unwrap());
    let (code, output) = dohle(&cluster, 1, &format!("metadata restore {backup} --data-dir {} --yes", data.display()));
    assert_eq!(code, Some(0), "{output}");
    fs::rename(&disk, disk.with_extension("away")).unwrap();
    fs::write(&disk, "not a directory").unwrap();
    // The restored node starts first, because a running node exits when it learns of a recovery.
    [1, 2].into_iter().for_each(|node| cluster.restart(node));
    let status = || dohle(&cluster, 1, "cluster status").1;
    poll_until("the election waits", status, |status| status.contains("node 2, which has a failed log directory"));

    cluster.stop(2);
    fs::remove_file(&disk).unwrap();
    fs::rename(disk.with_extension("away"), &disk).unwrap();
    cluster.restart(2);
    assert_eq!(wait_for_leader(&cluster, TOPIC), 2);
    assert_records(&cluster, 10);
}

#[test]
fn stray_is_not_adopted_while_a_failed_disk_may_hold_a_better_copy() {
    let mut cluster = start(1, &[TWO_DISKS]);
    let data = cluster.data_directory(1);
    let backup = data.join("backup").display().to_string();
    json(&cluster, 1, &format!("metadata backup {backup}"));
    create_on(&cluster, TOPIC, &[1]);
    place(&cluster, 1, TOPIC, "first");
    append(&cluster, TOPIC, 0..10);
    cluster.stop(1);
    let (code, output) = dohle(&cluster, 1, &format!("metadata restore {backup} --data-dir {} --yes", data.display()));
    assert_eq!(code, Some(0), "{output}");
    fs::rename(data.join("second"), data.join("away")).unwrap();
    fs::write(data.join("second"), "not a directory").unwrap();

    cluster.restart(1);
    let is_listed = |strays: &Value| strays[0]["topic_id"].is_string();
    let strays = poll_until("the stray is reported", || json_at(cluster.admin(1), "stray list"), is_listed);
    let adopt = format!("stray adopt {} --partitions 1", strays[0]["topic_id"].as_str().unwrap());
    let (code, output) = dohle(&cluster, 1, &adopt);
    assert!(code != Some(0) && output.contains("second of node 1 has failed"), "{output}");

    cluster.stop(1);
    fs::remove_file(data.join("second")).unwrap();
    fs::rename(data.join("away"), data.join("second")).unwrap();
    cluster.restart(1);
    poll_until("the topic is adopted", || dohle(&cluster, 1, &adopt), |(code, _)| *code == Some(0));
    assert_records(&cluster, 10);
}

#[test]
fn log_without_a_manifest_can_be_adopted_under_another_name() {
    let mut cluster = start(1, &[]);
    create_on(&cluster, "original", &[1]);
    append(&cluster, "original", 0..10);
    cluster.stop(1);
    let dir = cluster.partition_dir(1, "original-0");
    fs::write(dir.join("partition.metadata"), "damaged").unwrap();
    fs::remove_file(dir.with_file_name("checkpoint")).unwrap();

    cluster.restart(1);
    let is_listed = |strays: &Value| strays[0]["topic_id"].is_string();
    let strays = poll_until("the stray is reported", || json_at(cluster.admin(1), "stray list"), is_listed);
    json(
        &cluster,
        1,
        &format!("stray adopt {} --partitions 1 --name {TOPIC}", strays[0]["topic_id"].as_str().unwrap()),
    );
    assert_records(&cluster, 10);
}

#[test]
fn more_partitions_than_file_descriptors_accept_writes() {
    const PARTITIONS: i32 = 300;
    let cluster = start(1, &[]);
    let process = Pid::from_raw(i32::try_from(cluster.pid(1)).unwrap());
    prlimit(process, Resource::Nofile, Rlimit { current: Some(256), maximum: Some(256) }).unwrap();

    let mut wire = WireClient::connect(cluster.kafka(1));
    create(&mut wire, vec![topic(TOPIC, PARTITIONS, 1)], false);
    let id = wire.topic_id(TOPIC);
    // The second round writes to files that were closed with unsynced data.
    for partition in (0..PARTITIONS).chain(0..PARTITIONS) {
        let request = produce_request(id, partition, batch(b"record"));
        let send = || wire.call_latest(&request).responses[0].partition_responses[0].error_code;
        poll_until("the record is acknowledged", send, |code| *code == ErrorCode::None);
    }
    assert!(!has_logged(&cluster, "log_dir.failed"), "a lack of descriptors is not a disk failure");
}
