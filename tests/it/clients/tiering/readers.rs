//! Tests of every kind of reader on records that only the store has.

use std::collections::BTreeSet;

use dohle::kafka_wire::ErrorCode;
use dohle::kafka_wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use rdkafka::producer::{BaseRecord, Producer};
use serde_json::Value;

use super::store::Store;
use super::topic::{
    BATCH_INTERVAL_MS, EARLIEST, EARLIEST_LOCAL, EARLIEST_PENDING_UPLOAD, JOBS, LATEST_TIERED, MAX_TIMESTAMP,
    SEGMENT_SETTINGS, TIERED, Topic, assert_consumes, decode_offsets,
};
use super::{SETTINGS, wait_for_problems};
use crate::clients::create_topic;
use crate::clients::findings::run;
use crate::clients::mirroring::topics::commit;
use crate::clients::transactions::{TxnProducer, read_committed_through, txn_producer};
use crate::cluster::Cluster;
use crate::health::{json_at, wait_for_output};
use crate::kafka_api::share_groups::{REJECT, Worker};
use crate::kafka_api::wire::now;
use crate::process::{TIMEOUT, poll_until};
use crate::security::commands::shell;

fn check_lookups(topic: &Topic) {
    // Clients repeat a lookup that has timed out, so the first one may be what loads the objects.
    for offset in [13, 0, topic.tail() - 1, topic.tail() + 5] {
        assert_eq!(topic.look_up(topic.timestamp_of(offset)), offset);
    }
    assert_eq!(topic.look_up(topic.timestamp_of(19) + 1), 20, "a time between two remote segments");
    assert_eq!(topic.look_up(topic.timestamp_of(topic.tail() - 1) + 1), topic.tail());

    let queries = [EARLIEST, MAX_TIMESTAMP, EARLIEST_LOCAL, LATEST_TIERED, EARLIEST_PENDING_UPLOAD];
    assert_eq!(queries.map(|query| topic.look_up(query)), [0, 39, 30, 29, 30]);
}

/// Waits until a `dohle` command succeeds, and checks that it prints exactly these numbers.
#[track_caller]
fn assert_prints(cluster: &Cluster, arguments: &str, numbers: impl Iterator<Item = i64>) {
    let attempt = || shell(cluster, 1, &format!("dohle {arguments}"));
    let output = poll_until(&format!("`{arguments}` succeeds"), attempt, |outcome| outcome.code == Some(0)).out;
    assert_eq!(output, numbers.map(|number| format!("{number}\n")).collect::<String>(), "{arguments}");
}

fn check_commands(cluster: &Cluster, topic: &Topic) {
    assert_prints(cluster, "topic consume jobs", 0..topic.end());
    assert_prints(cluster, "topic consume jobs --offset 15 --until 35", 15..35);

    // The console's page of records starts in these two ways, with the same call. The first batch is 600 minutes old.
    assert_prints(cluster, "topic consume jobs --offset -25", 15..topic.end());
    assert_prints(cluster, "topic consume jobs --since 585m", 10..topic.end());

    let describe = || json_at(cluster.admin(1), "topic describe jobs")["partitions"][0].clone();
    let partition = poll_until("the offsets are described", describe, |partition| partition["end_offset"] == 40);
    assert_eq!(partition["start_offset"], 0, "{partition}");
    assert!(partition["local_start_offset"] == 30 && partition["remote_end_offset"] == 30, "{partition}");
    let uploaded_bytes: usize = topic.batches[..3].iter().map(|batch| batch.len()).sum();
    assert_eq!(partition["remote_bytes"], uploaded_bytes);

    // The lag in seconds is the age of the next record. The local records are all younger by an hour or more.
    commit(cluster, "billing", JOBS, 5);
    let least_seconds = (now().0 - topic.timestamp_of(5) - BATCH_INTERVAL_MS) / 1_000;
    let describe = || json_at(cluster.admin(1), "group describe billing")["partitions"][0].clone();
    let is_known =
        |partition: &Value| partition["lag"] == 35 && partition["lag_seconds"].as_i64() > Some(least_seconds);
    poll_until("the group's lag is known", describe, is_known);
}

fn check_share_group(cluster: &Cluster, topic: &Topic) {
    create_topic(&cluster.client(), "dlq.jobs", (1, 1), &[("errors.deadletterqueue.group.enable", "true")]);
    let dead_letters = "errors.deadletterqueue.topic.name=dlq.jobs errors.deadletterqueue.copy.record.enable=true";
    run(cluster, 1, &format!("config set --group workers share.auto.offset.reset=earliest {dead_letters}"));

    let mut worker = Worker::join(cluster, 1, "worker");
    let mut received: BTreeSet<i64> = worker.fetch(10).into_iter().map(|(offset, _)| offset).collect();
    assert_eq!(worker.acknowledge(7, &[REJECT]), ErrorCode::None);
    while !received.contains(&(topic.end() - 1)) {
        received.extend(worker.fetch(10).into_iter().map(|(offset, _)| offset));
    }
    assert_eq!(received, BTreeSet::from_iter(0..topic.end()));
    wait_for_output(cluster, 1, "topic consume dlq.jobs", 0, "7\n");
}

/// Lets a committed and an aborted transaction begin in the store, and end in the local log.
fn check_transactions(cluster: &Cluster) {
    const PAYMENTS: &str = "payments";
    let client = cluster.client();
    create_topic(&client, PAYMENTS, (1, 1), &[&SEGMENT_SETTINGS[..], &[TIERED]].concat());
    let [aborted, committed] = ["aborted", "committed"].map(|id| txn_producer(&client, id).unwrap());
    let send = |producer: &TxnProducer, payload: &str, timestamp: i64| {
        producer.send(BaseRecord::<(), _>::to(PAYMENTS).payload(payload).timestamp(timestamp)).unwrap();
        producer.flush(TIMEOUT).unwrap();
    };

    aborted.begin_transaction().unwrap();
    committed.begin_transaction().unwrap();
    let earlier = now().0 - BATCH_INTERVAL_MS;
    send(&aborted, "aborted early", earlier);
    send(&committed, "committed early", earlier);
    send(&aborted, "aborted late", now().0);
    send(&committed, "committed late", now().0);

    // The first segment is closed, but its summary could not yet say which of its records are aborted (T3).
    let payments = Topic::new(cluster, PAYMENTS);
    committed.commit_transaction(TIMEOUT).unwrap();
    assert_eq!(payments.look_up(LATEST_TIERED), -1);
    aborted.abort_transaction(TIMEOUT).unwrap();
    payments.wait_for_offset(EARLIEST_LOCAL, 2);
    assert_eq!(read_committed_through(&client, PAYMENTS, "committed late"), ["committed early", "committed late"]);
}

/// The mirror's cluster has no store, so it must get the remote records from its source.
fn check_mirror(source: &Cluster, topic: &Topic) {
    let target = Cluster::start(1, &SETTINGS);
    run(&target, 1, &format!("mirror create old --from {} --topics {JOBS}", source.bootstrap()));
    run(&target, 1, &format!("mirror status old --wait --timeout {}", TIMEOUT.as_secs()));
    topic.copy_in(&target).wait_for_start(0);
}

#[test]
fn every_reader_gets_the_records_that_only_the_store_has() {
    let store = Store::new();
    let cluster = store.start_node(&[]);
    let topic = Topic::create_tiered(&cluster, 4);

    check_lookups(&topic);
    assert_consumes(&topic.consume_from(&cluster.client(), 0), 0..topic.end());
    assert_consumes(&topic.consume_from(&cluster.client(), 17), 17..topic.end());
    check_commands(&cluster, &topic);
    check_share_group(&cluster, &topic);
    check_transactions(&cluster);
    check_mirror(&cluster, &topic);
    wait_for_problems(&cluster, "--data", &[]);
}

#[test]
fn a_waiting_fetch_session_is_woken_when_its_remote_block_has_loaded() {
    let store = Store::new();
    let cluster = store.start_node(&[]);
    let topic = Topic::create_tiered(&cluster, 2);
    let (mut wire, topic_id) = topic.connect_to_leader().unwrap();
    let fetch_from = |fetch_offset: i64| {
        let partitions = vec![FetchPartition { fetch_offset, partition_max_bytes: 1 << 20, ..Default::default() }];
        let topics = vec![FetchTopic { topic_id, partitions, ..Default::default() }];
        FetchRequest { session_epoch: 0, min_bytes: 1, max_bytes: 1 << 20, topics, ..Default::default() }
    };
    let session_id = wire.call(17, &fetch_from(topic.end())).session_id;
    assert_ne!(session_id, 0, "the session should be cached");

    // Nothing has read the remote records yet. Without a wake-up, the socket would time out before this fetch does.
    let request = FetchRequest { session_id, session_epoch: 1, max_wait_ms: i32::MAX, ..fetch_from(0) };
    let fetched = wire.call(17, &request).responses[0].partitions.remove(0);
    assert_eq!(fetched.error_code, ErrorCode::None);
    assert_eq!(decode_offsets(fetched.records.unwrap().bytes().clone()), Vec::from_iter(0..topic.tail()));
}

#[test]
fn the_size_of_a_mirrored_topic_includes_its_remote_records() {
    let store = Store::new();
    let source = Cluster::start(1, &SETTINGS);
    create_topic(&source.client(), JOBS, (1, 1), &[]);
    let mut topic = Topic::new(&source, JOBS);
    topic.append(2);
    let bytes: usize = topic.batches.iter().map(|batch| batch.len()).sum();

    let target = store.start_node(&[]);
    run(&target, 1, &format!("mirror create old --from {} --topics {JOBS}", source.bootstrap()));
    run(&target, 1, &format!("mirror status old --wait --timeout {}", TIMEOUT.as_secs()));
    run(&target, 1, "config set --topic jobs remote.storage.enable=true local.retention.ms=1 dohle.remote.roll.ms=100");

    let describe = || json_at(target.admin(1), "topic describe jobs")["partitions"][0].clone();
    poll_until("no record is left on the disk", describe, |partition| partition["size_bytes"] == 0);
    let read_status = || json_at(target.admin(1), "mirror status old");
    poll_until("the status has the whole size", read_status, |status| status["size_bytes"] == bytes);
}

mod java {
    use super::*;
    use crate::clients::tools::{dump_log, run_tool};
    use crate::programs::is_missing;

    #[test]
    fn kafka_tools_read_remote_offsets_and_objects() {
        if is_missing(&["java", "mvn"]) {
            return;
        }
        let store = Store::new();
        let cluster = store.start_node(&[]);
        let topic = Topic::create_tiered(&cluster, 3);
        let remote_time = topic.timestamp_of(13).to_string();
        let queries =
            [("earliest-local", 20), ("latest-tiered", 19), ("earliest-pending-upload", 20), (&*remote_time, 13)];
        for (time, offset) in queries {
            let arguments = ["--topic", JOBS, "--time", time];
            let output = run_tool("kafka-get-offsets", &cluster.bootstrap(), &arguments, "").output;
            assert_eq!(output, format!("{JOBS}:0:{offset}\n"), "{time}");
        }

        store.wait_for_segments(2);
        let dump = dump_log(&["--print-data-log", "--files", store.list_with("log")[1].to_str().unwrap()]);
        assert!(dump.contains("baseOffset: 10 lastOffset: 19 ") && dump.contains("isvalid: true"), "{dump}");
        let values: Vec<i64> = dump.lines().filter_map(|line| line.split_once("payload: ")?.1.parse().ok()).collect();
        assert_eq!(values, Vec::from_iter(10..20), "{dump}");
    }
}
