//! Tests of replicas whose flushed data is corrupt or whose directory is missing. The broker must leave the files
//! untouched, report the replica, and keep serving what it can.

use std::process::Command;

use dohle::base::ids::Uuid;
use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::create_topics::{CreatableTopic, CreateTopicsRequest};
use dohle::kafka_wire::messages::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use dohle::kafka_wire::messages::describe_log_dirs::DescribeLogDirsRequest;
use dohle::kafka_wire::messages::elect_leaders::ElectLeadersRequest;
use dohle::kafka_wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use dohle::kafka_wire::messages::metadata::{MetadataRequest, MetadataRequestTopic};
use dohle::kafka_wire::messages::produce::PartitionProduceResponse;

use super::admin::{self, topic_on, wait_until_settled};
use super::wire::{WireClient, batch, produce_request};
use crate::clients::findings::follow;
use crate::cluster::Cluster;
use crate::process::{DOHLE, poll_until};

const TOPIC: &str = "spoilt";

#[test]
fn corrupt_last_copy_keeps_serving_and_reuses_no_offset() {
    let flip_last_byte = |bytes: &mut Vec<u8>| *bytes.last_mut().unwrap() ^= 1;
    let cut_last_batch = |bytes: &mut Vec<u8>| bytes.truncate(bytes.len() - 10);
    let damages: [fn(&mut Vec<u8>); 2] = [flip_last_byte, cut_last_batch];
    let mut cluster = Cluster::start(1, &["log.retention.ms=-1"]); // the records have old timestamps
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let id = create(&mut wire, TOPIC, 2);
    for partition in [0, 0, 1, 1] {
        wire.produce(id, partition, b"durable");
    }
    cluster.stop(1);
    let mut damaged = Vec::new();
    for (partition, damage) in damages.into_iter().enumerate() {
        let log = cluster.partition_dir(1, &format!("{TOPIC}-{partition}")).join("00000000000000000000.log");
        let mut bytes = std::fs::read(&log).unwrap();
        damage(&mut bytes);
        std::fs::write(&log, &bytes).unwrap();
        damaged.push((log, bytes));
    }
    cluster.restart(1);

    let mut wire = WireClient::connect(&cluster.bootstrap());
    for (partition, (log, bytes)) in (0..).zip(damaged) {
        let send = || append(&mut wire, id, partition);
        let appended = poll_until("the log accepts writes", send, |it| it.error_code == ErrorCode::None);
        assert_eq!(appended.base_offset, 2, "partition {partition}");
        assert!(std::fs::read(&log).unwrap().starts_with(&bytes), "the corrupt log should not be truncated");
        let partitions = vec![FetchPartition { partition, partition_max_bytes: 1, ..Default::default() }];
        let topics = vec![FetchTopic { topic_id: id, partitions, ..Default::default() }];
        let mut response = wire.call_latest(&FetchRequest { max_bytes: 1, topics, ..Default::default() });
        let records = response.responses[0].partitions[0].records.take().unwrap();
        assert!(records.bytes().ends_with(b"durable\0"), "the intact record should be readable");
    }
    let status = || cluster_status(&cluster);
    poll_until("the status shows the damage", status, |status| status.contains("impaired replicas"));
}

/// After a crash, damage to an unflushed batch looks like an incomplete write, although intact records follow it.
#[test]
fn last_copy_saves_the_records_that_recovery_truncates() {
    const LENGTH_BYTE: usize = 9;
    const MAGIC_BYTE: usize = 16;
    const RECORD_BYTE: usize = 70;
    let positions = [LENGTH_BYTE, MAGIC_BYTE, RECORD_BYTE];
    let mut cluster = Cluster::start(1, &["log.retention.ms=-1"]); // the records have old timestamps
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let id = create(&mut wire, TOPIC, 3);
    for partition in [0, 1, 2].repeat(3) {
        wire.produce(id, partition, b"acknowledged");
    }
    cluster.kill(1);

    // Damage the second of the three batches in each partition.
    let mut tails = Vec::new();
    for (partition, position) in positions.into_iter().enumerate() {
        let log = cluster.partition_dir(1, &format!("{TOPIC}-{partition}")).join("00000000000000000000.log");
        let mut bytes = std::fs::read(&log).unwrap();
        let second_batch = bytes.len() / 3;
        bytes[second_batch + position] ^= 0x40;
        std::fs::write(&log, &bytes).unwrap();
        tails.push(bytes.split_off(second_batch));
    }
    cluster.restart(1);

    let mut wire = WireClient::connect(&cluster.bootstrap());
    for (partition, tail) in (0..).zip(tails) {
        let send = || produce_error(&mut wire, id, partition);
        poll_until("the log accepts writes", send, |code| *code == ErrorCode::None);
        let name = format!("{TOPIC}-{partition}/00000000000000000000.log");
        let archives = std::fs::read_dir(cluster.partition_dir(1, "truncated")).expect("the tails should be saved");
        let saved = archives.filter_map(|archive| std::fs::read(archive.unwrap().path().join(&name)).ok());
        assert_eq!(saved.collect::<Vec<_>>(), [tail], "partition {partition}");
    }
    cluster.wait_for_event(1, "log.tail_saved");
}

/// The records are large enough to be sent straight from the file, so the broker reads only their headers.
#[test]
fn consumer_does_not_receive_a_batch_with_a_damaged_base_offset() {
    const BATCHES: usize = 10;
    const DAMAGED: usize = 5;
    let mut cluster = Cluster::start(1, &["log.retention.ms=-1"]); // the records have old timestamps
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let id = create(&mut wire, TOPIC, 1);
    (0..BATCHES).for_each(|_| wire.produce(id, 0, &[7; 20_000]));
    cluster.stop(1);
    let log = cluster.partition_dir(1, "spoilt-0").join("00000000000000000000.log");
    let mut bytes = std::fs::read(&log).unwrap();
    let intact = bytes[..bytes.len() / BATCHES * DAMAGED].to_vec();
    bytes[intact.len() + 7] ^= 2; // offset 5 becomes offset 7
    std::fs::write(&log, &bytes).unwrap();
    cluster.restart(1);

    let mut wire = WireClient::connect(&cluster.bootstrap());
    let mut fetch = |fetch_offset| {
        let partitions = vec![FetchPartition { fetch_offset, partition_max_bytes: 1 << 20, ..Default::default() }];
        let topics = vec![FetchTopic { topic_id: id, partitions, ..Default::default() }];
        let request = FetchRequest { max_bytes: 1 << 20, topics, ..Default::default() };
        wire.call_latest(&request).responses.remove(0).partitions.remove(0)
    };
    let first = poll_until("the partition has a leader", || fetch(0), |it| it.error_code == ErrorCode::None);
    assert!(first.records.unwrap().bytes()[..] == intact[..], "the response should end before the damaged batch");
    assert_eq!(fetch(DAMAGED as i64).error_code, ErrorCode::KafkaStorageError);
    cluster.wait_for_event(1, "partition.damaged");
}

#[test]
fn last_copy_does_not_serve_its_last_batch_at_a_damaged_offset() {
    for is_crash in [false, true] {
        let mut cluster = Cluster::start(1, &["log.retention.ms=-1"]); // the records have old timestamps
        let mut wire = WireClient::connect(&cluster.bootstrap());
        let id = create(&mut wire, TOPIC, 1);
        (0..2).for_each(|_| wire.produce(id, 0, b"acknowledged"));
        if is_crash {
            cluster.kill(1);
        } else {
            cluster.stop(1);
        }
        let log = cluster.partition_dir(1, "spoilt-0").join("00000000000000000000.log");
        let mut bytes = std::fs::read(&log).unwrap();
        let last_batch = bytes.len() / 2;
        bytes[last_batch + 5] ^= 1; // offset 1 becomes offset 65,537
        std::fs::write(&log, &bytes).unwrap();
        cluster.restart(1);

        // After a crash, the batch is saved and truncated. Otherwise it stays in place, and reading it fails.
        let mut wire = WireClient::connect(&cluster.bootstrap());
        let send = || append(&mut wire, id, 0);
        let appended = poll_until("the log accepts writes", send, |it| it.error_code == ErrorCode::None);
        assert_eq!(appended.base_offset, if is_crash { 1 } else { 2 });
        cluster.wait_for_event(1, if is_crash { "log.tail_saved" } else { "partition.damaged" });
    }
}

/// After a crash, nothing shows how many records follow a corrupt batch header.
#[test]
fn corrupt_replica_with_an_unknown_end_is_left_untouched_and_reported_offline() {
    const MAGIC_BYTE: usize = 16;
    let mut cluster = Cluster::start(1, &["log.retention.ms=-1"]); // the records have old timestamps
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let id = create(&mut wire, TOPIC, 2);
    (0..2).for_each(|partition| wire.produce(id, partition, b"durable"));
    cluster.stop(1);
    cluster.restart(1);
    cluster.kill(1);
    let dir = cluster.partition_dir(1, "spoilt-0");
    let log = dir.join("00000000000000000000.log");
    let mut bytes = std::fs::read(&log).unwrap();
    bytes[MAGIC_BYTE] ^= 0x40;
    std::fs::write(&log, &bytes).unwrap();
    cluster.restart(1);

    let mut wire = WireClient::connect(&cluster.bootstrap());
    assert_eq!(produce_error(&mut wire, id, 0), ErrorCode::KafkaStorageError);
    let send = || produce_error(&mut wire, id, 1);
    poll_until("the other partition accepts writes", send, |code| *code == ErrorCode::None);
    assert_eq!(std::fs::read(&log).unwrap(), bytes, "the corrupt log should not be truncated");
    let names_the_file = |line: &str| line.contains("example: spoilt-0: ") && line.contains(log.to_str().unwrap());
    poll_until("the status names the file", || cluster_status(&cluster), |status| status.lines().any(names_the_file));
    let explain = || follow(&cluster, 1, "replica_offline", "spoilt-0");
    poll_until("the command names the cause", explain, |output| output.contains("whose replica is offline"));
    assert_eq!(
        offline_replicas(&mut wire, id),
        [(0, vec![1]), (1, vec![])],
        "Metadata should list the replica as offline"
    );
    let listed = wire.call_latest(&DescribeLogDirsRequest { topics: None, ..Default::default() });
    assert!(listed.has_offline_replicas, "a mirror should learn that the list of replicas is incomplete");

    let topics = vec![DeleteTopicState { topic_id: id, ..Default::default() }];
    wire.call_latest(&DeleteTopicsRequest { topics, timeout_ms: 30_000, ..Default::default() });
    cluster.wait_until("the replica is deleted with its topic", || !dir.exists());
    poll_until("the status omits the topic", || cluster_status(&cluster), |status| !status.contains("spoilt"));
}

#[test]
fn wiped_last_leader_is_not_reelected_and_does_not_truncate_followers() {
    let mut cluster = Cluster::start(3, &[]);
    let mut wire = WireClient::connect(cluster.kafka(1));
    admin::create(&mut wire, vec![topic_on(TOPIC, &[1, 2])], false);
    wait_until_settled(&cluster);
    let send = || wire.try_produce(TOPIC, batch(b"durable"));
    poll_until("node 1 accepts the record", send, |code| *code == ErrorCode::None);
    wait_until_settled(&cluster);
    cluster.stop(2);

    // Without node 1 there is no quorum, so the ISR could no longer shrink.
    cluster.wait_until("only node 1 is in sync", || wire.partition(TOPIC).isr_nodes == [1]);
    cluster.stop(1);
    std::fs::remove_dir_all(cluster.partition_dir(1, "spoilt-0")).unwrap();
    cluster.restart(2);
    cluster.restart(1);

    let mut wire = WireClient::connect(cluster.kafka(1));
    let reason = "an unclean election is needed (waiting for node 1, whose log is missing)";
    poll_until("the status explains the wait", || cluster_status(&cluster), |status| status.contains(reason));
    assert_eq!(wire.partition(TOPIC).leader_id, -1);
    let unclean =
        ElectLeadersRequest { election_type: 1, topic_partitions: None, timeout_ms: 30_000, ..Default::default() };
    wire.call_latest(&unclean);
    cluster.wait_until("the lost replica rejoins the ISR", || wire.partition(TOPIC).isr_nodes.len() == 2);
    let log = std::fs::read(cluster.partition_dir(1, "spoilt-0").join("00000000000000000000.log")).unwrap();
    assert!(log.ends_with(b"durable\0"), "{log:?}");
}

#[test]
fn missing_log_dir_is_reported_and_no_longer_used() {
    let mut cluster = Cluster::start(1, &["log.dirs={data}/first,{data}/second"]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let id = create(&mut wire, TOPIC, 4);
    (0..4).for_each(|partition| wire.produce(id, partition, b"before"));
    let (disk, moved) = (cluster.data_directory(1).join("second"), cluster.data_directory(1).join("away"));
    let is_gone = |partition: i32| moved.join(format!("{TOPIC}-{partition}")).exists();
    std::fs::rename(&disk, &moved).unwrap();
    cluster.wait_for_event(1, "log_dir.failed");

    let code = |partition| if is_gone(partition) { ErrorCode::KafkaStorageError } else { ErrorCode::None };
    let codes: Vec<_> = (0..4).map(code).collect();
    assert!(codes.contains(&ErrorCode::None) && codes.contains(&ErrorCode::KafkaStorageError), "{codes:?}");
    cluster.wait_until("Metadata lists the offline replicas", || {
        let expected = (0..4).map(|partition| (partition, if is_gone(partition) { vec![1] } else { vec![] }));
        offline_replicas(&mut wire, id) == expected.collect::<Vec<_>>()
    });
    assert_eq!((0..4).map(|partition| produce_error(&mut wire, id, partition)).collect::<Vec<_>>(), codes);
    let dirs = wire.call_latest(&DescribeLogDirsRequest::default()).results;
    let dirs: Vec<_> = dirs.iter().map(|dir| (dir.log_dir.ends_with("second"), dir.error_code)).collect();
    assert_eq!(dirs, [(false, ErrorCode::None), (true, ErrorCode::KafkaStorageError)]);
    let other = create(&mut wire, "other", 4);
    (0..4).for_each(|partition| wire.produce(other, partition, b"on the other disk"));

    cluster.stop(1);
    std::fs::rename(&moved, &disk).unwrap();
    cluster.restart(1);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    for partition in 0..4 {
        let appended = append(&mut wire, id, partition);
        assert_eq!(
            (appended.error_code, appended.base_offset > 0),
            (ErrorCode::None, true),
            "partition {partition} should have kept its records"
        );
    }
}

/// The kernel may have dropped the records that it failed to write, so the next start must not trust the page cache.
#[test]
fn failure_to_close_a_log_marks_only_that_log_as_truncated() {
    let mut cluster = Cluster::start(1, &[]);
    let mut wire = WireClient::connect(&cluster.bootstrap());
    let id = create(&mut wire, TOPIC, 2);
    (0..2).for_each(|partition| wire.produce(id, partition, b"unflushed"));
    let dir = cluster.partition_dir(1, "spoilt-0");
    std::fs::rename(&dir, cluster.data_directory(1).join("away")).unwrap();
    cluster.stop(1);

    // A log's line has its name, partition, topic id, generation, state, shutdown, start offset and recovery point.
    let checkpoint = std::fs::read_to_string(dir.with_file_name("checkpoint")).unwrap();
    let [failed, closed] = ["spoilt 0 ", "spoilt 1 "].map(|prefix| {
        let line = checkpoint.lines().find(|line| line.starts_with(prefix)).unwrap();
        line.split(' ').collect::<Vec<_>>()
    });
    assert_eq!(failed[4..8], ["truncated", "failed", "0", "0"], "{checkpoint}");
    assert_eq!(closed[4..8], ["intact", "closed", "0", "1"], "the other log should have been flushed: {checkpoint}");
}

pub fn create(wire: &mut WireClient, name: &str, partitions: i32) -> Uuid {
    let topic =
        CreatableTopic { name: name.into(), num_partitions: partitions, replication_factor: 1, ..Default::default() };
    wire.call_latest(&CreateTopicsRequest { topics: vec![topic], timeout_ms: 30_000, ..Default::default() });
    wire.topic_id(name)
}

/// Returns the offline replicas of each partition, according to Metadata.
fn offline_replicas(wire: &mut WireClient, topic: Uuid) -> Vec<(i32, Vec<i32>)> {
    let topics = Some(vec![MetadataRequestTopic { topic_id: topic, ..Default::default() }]);
    let metadata = wire.call_latest(&MetadataRequest { topics, ..Default::default() });
    let partitions = metadata.topics[0].partitions.iter();
    let mut found: Vec<_> = partitions.map(|it| (it.partition_index, it.offline_replicas.clone())).collect();
    found.sort_unstable();
    found
}

fn produce_error(wire: &mut WireClient, topic: Uuid, partition: i32) -> ErrorCode {
    append(wire, topic, partition).error_code
}

fn append(wire: &mut WireClient, topic: Uuid, partition: i32) -> PartitionProduceResponse {
    wire.call_latest(&produce_request(topic, partition, batch(b"more"))).responses[0].partition_responses[0].clone()
}

/// Returns the output of `dohle cluster status`.
fn cluster_status(cluster: &Cluster) -> String {
    let output = Command::new(DOHLE).args(["cluster", "status", "--admin", cluster.admin(1)]).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}
