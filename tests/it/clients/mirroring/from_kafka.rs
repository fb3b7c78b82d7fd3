//! Moves data from Apache Kafka: with a mirror while nodes are killed, and offline by adopting its directories.
//!
//! The ignored tests take too long for every change. `.ci/nightly mirror` runs them.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::Path;
use std::process::Command;

use rdkafka::producer::Producer;
use regex::Regex;
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use super::bad_source::check_stops;
use super::link::Link;
use super::topics::{
    COMPACTED, ORDERS, SEGMENTED, TRIMMED, TRIMMED_START, append, assert_read_only, commit, fill_compacted,
    fill_orders, fill_segmented, fill_trimmed, read_commit, read_logs, topic_id, trim, wait_for_committed_orders,
    wait_for_copy, wait_for_logs, wait_for_markers,
};
use super::{SETTINGS, promote, promote_with, run, run_mirror, wait_for_status, wait_until_caught_up};
use crate::clients::create_topic;
use crate::clients::tools::{client_path, dump_log, files, install_client};
use crate::clients::transactions::{begin_with, payload_counts, produce_and_abort, produce_numbers, txn_producer};
use crate::cluster::Cluster;
use crate::health::{json_at, wait_for_failure_tolerance};
use crate::kafka_api::admin::wait_until_settled;
use crate::process::{Server, TIMEOUT, poll_until, wait_for_count};
use crate::programs::is_missing;
use crate::replication::kafka_dirs::write_segment_sizes;

const NODES: usize = 3;
const GROUP: &str = "readers";

/// The input and the output of the Kafka Streams application. The output's name is also the application's group id.
const INPUT: &str = "numbers";
const OUTPUT: &str = "counts";
const STREAMS_PARTITIONS: i32 = 2;
const INPUTS_PER_STEP: usize = 200;
/// Numbers that are produced to the input only in a transaction that is aborted.
const ABORTED_INPUTS: Range<usize> = 1_000_000..1_000_050;

fn start_kafka(nodes: usize) -> Cluster {
    start_kafka_with(nodes, &[])
}

pub(super) fn start_kafka_with(nodes: usize, more_settings: &[&str]) -> Cluster {
    install_client("kafka-tools.sh");
    let own_settings = [
        // A broker that was killed can register again only after its session has expired.
        "broker.session.timeout.ms=9000",
        // The last broker to stop would wait for minutes, because the controllers no longer have a majority.
        "controlled.shutdown.enable=false",
    ];
    let settings = [&SETTINGS[..], &own_settings[..], more_settings].concat();
    Cluster::start_program_with(client_path("kafka-server.sh"), nodes, &settings)
}

/// The numbers that have been produced for the Kafka Streams application.
struct Inputs(Range<usize>);

impl Inputs {
    fn produce_more(&mut self, cluster: &Cluster) {
        let first = self.0.end;
        self.0.end += INPUTS_PER_STEP;
        produce_numbers(&cluster.client(), INPUT, first..self.0.end);
    }

    fn wait_for_outputs(&self, cluster: &Cluster) {
        let count = || payload_counts(&cluster.client(), OUTPUT, "read_committed").len();
        wait_for_count("every input is counted", self.0.len(), count);
    }

    /// Returns the payload counts of a topic that has each of the numbers once.
    fn once_each(&self) -> BTreeMap<String, usize> {
        self.0.clone().map(|number| (number.to_string(), 1)).collect()
    }
}

/// Starts an exactly-once application with a repartition topic and a state store. It has no local state.
/// `Counting.java` describes the `options`.
fn start_streams(cluster: &Cluster, state: &TempDir, options: &[&str]) -> Server {
    let mut command = Command::new(install_client("kafka-tools.sh"));
    command.arg(client_path("java/Counting.java")).args([&cluster.bootstrap(), INPUT, OUTPUT]).arg(state.path());
    Server::start("Kafka Streams", command.args(options))
}

/// Kills Kafka while the mirror has copied a part of a transaction, which is aborted after the restart.
fn kill_source_in_transaction(kafka: &mut Cluster, dohle: &Cluster) {
    let producer = begin_with(&kafka.client(), "interrupted", ORDERS, "never committed");
    wait_for_copy(kafka, dohle, ORDERS);
    kafka.kill(1);
    drop(producer);
    wait_for_committed_orders(dohle, &[]);

    kafka.restart(1);
    // Kafka saves start offsets only once a minute, so the kill may have undone the deletion.
    trim(kafka, TRIMMED, TRIMMED_START);
    drop(txn_producer(&kafka.client(), "interrupted").unwrap());
    wait_for_markers(kafka, ORDERS);
    append(kafka, ORDERS, "after the crash");
    wait_for_copy(kafka, dohle, ORDERS);
    wait_for_committed_orders(dohle, &["after the crash"]);
}

/// Kills each of Dohle's nodes, and then cuts the link, while the application writes transactions to Kafka.
fn disturb_copying(kafka: &Cluster, dohle: &mut Cluster, link: &Link, inputs: &mut Inputs) {
    for id in 1..=NODES {
        wait_for_failure_tolerance(dohle, id);
        wait_until_settled(dohle);
        inputs.produce_more(kafka);
        dohle.kill(id);
        inputs.produce_more(kafka);
        inputs.wait_for_outputs(kafka);
        dohle.restart(id);
    }

    inputs.produce_more(kafka);
    link.cut();
    inputs.produce_more(kafka);
    inputs.wait_for_outputs(kafka);
    let has_error = |status: &Value| status["error"].as_str().is_some_and(|error| !error.is_empty());
    wait_for_status(dohle, 1, "the mirror reports the cut link", has_error);
    link.restore();
}

/// Returns the base offset, last offset and checksum of each batch that `kafka-dump-log` finds on a node, by partition.
/// `starts` has the partitions and their start offsets. A segment can hold batches that are no longer part of its log.
fn dump_batches(cluster: &Cluster, node: usize, starts: &BTreeMap<String, i64>) -> BTreeMap<String, Vec<[i64; 3]>> {
    let all_files = starts.keys().flat_map(|partition| files(&cluster.partition_dir(node, partition)));
    let segments: Vec<String> = all_files.filter(|path| path.ends_with(".log")).collect();
    let dump = dump_log(&["--files", &segments.join(",")]);
    assert!(!dump.contains("isvalid: false"), "{dump}");

    let batch_line = Regex::new(r"baseOffset: ([0-9]+) lastOffset: ([0-9]+) .* crc: ([0-9]+) isvalid: true").unwrap();
    let mut batches: BTreeMap<String, Vec<[i64; 3]>> = BTreeMap::new();
    for section in dump.split("Dumping ").skip(1) {
        let segment = Path::new(section.lines().next().unwrap());
        let partition = segment.parent().unwrap().file_name().unwrap().to_str().unwrap();
        for found in batch_line.captures_iter(section) {
            let [base, last, crc] = [1, 2, 3].map(|group: usize| found[group].parse::<i64>().unwrap());
            if last >= starts[partition] {
                batches.entry(partition.to_owned()).or_default().push([base, last, crc]);
            }
        }
    }
    batches
}

/// Compares the segments of every replica with Kafka's. Leaves out the repartition topic, whose records the application
/// may have deleted before they were copied.
fn assert_same_segments(kafka: &Cluster, dohle: &Cluster) {
    let listed = run(dohle, "topic list").ok();
    let changelog = listed.split_whitespace().find(|word| word.ends_with("-changelog")).unwrap();
    let mut starts = BTreeMap::new();
    for topic in [ORDERS, COMPACTED, TRIMMED, INPUT, OUTPUT, changelog] {
        wait_for_copy(kafka, dohle, topic);
        for (index, log) in read_logs(kafka, topic).iter().enumerate() {
            starts.insert(format!("{topic}-{index}"), log.start);
        }
    }
    let original = dump_batches(kafka, 1, &starts);
    assert!(original.contains_key(&format!("{COMPACTED}-0")), "the dump should list batches: {original:?}");

    wait_until_settled(dohle);
    for node in 1..=NODES {
        assert_eq!(dump_batches(dohle, node, &starts), original, "node {node}");
    }
}

/// Waits until the application has committed all of its input, and checks that each input had one effect.
fn assert_counted_once(dohle: &Cluster, inputs: &Inputs) {
    inputs.wait_for_outputs(dohle);
    for (index, log) in (0..).zip(read_logs(dohle, INPUT)) {
        let read = || read_commit(dohle, OUTPUT, INPUT, index).max(0);
        poll_until("the application has committed its input", read, |offset| *offset == log.end);
    }
    assert_eq!(payload_counts(&dohle.client(), OUTPUT, "read_committed"), inputs.once_each());
}

/// Lets Kafka process inputs whose outputs are never copied, and then cuts the link for good. The copy of the input
/// ends in an open transaction, which Kafka aborts after the cut.
fn lose_source(kafka: &Cluster, dohle: &Cluster, link: &Link, inputs: &mut Inputs) {
    link.withhold(topic_id(kafka, OUTPUT));
    produce_and_abort(&kafka.client(), INPUT, ABORTED_INPUTS);
    inputs.produce_more(kafka);
    inputs.wait_for_outputs(kafka);
    wait_for_copy(kafka, dohle, INPUT);

    // Only the missing outputs now hold back Kafka's newer offsets. A mirror that ignored them would copy those.
    let is_held_back = |status: &Value| status["offsets_age_ms"].as_u64().is_some_and(|age| age >= 5_000);
    wait_for_status(dohle, 1, "the group offsets are held back", is_held_back);

    let producer = begin_with(&kafka.client(), "undecided", INPUT, "aborted after the cut");
    wait_for_copy(kafka, dohle, INPUT);
    link.cut();
    producer.abort_transaction(TIMEOUT).unwrap();
}

#[track_caller]
fn wait_for_committed(dohle: &Cluster, topic: &str, expected: &BTreeMap<String, usize>) {
    let read = || payload_counts(&dohle.client(), topic, "read_committed");
    poll_until(&format!("{topic} shows exactly the committed records"), read, |found| found == expected);
}

/// Copies a Kafka broker's partitions and their start offsets, without its metadata log, into a new log directory.
fn copy_partitions(from: &Path, to: &Path) {
    const START_OFFSETS: &str = "log-start-offset-checkpoint";
    fs::create_dir_all(to).unwrap();
    fs::copy(from.join(START_OFFSETS), to.join(START_OFFSETS)).unwrap();
    for partition in fs::read_dir(from).unwrap().map(Result::unwrap) {
        if !partition.path().is_dir() || partition.file_name() == "__cluster_metadata-0" {
            continue;
        }
        write_segment_sizes(&partition.path());
        let copy = to.join(partition.file_name());
        fs::create_dir_all(&copy).unwrap();
        for file in fs::read_dir(partition.path()).unwrap().map(Result::unwrap) {
            fs::copy(file.path(), copy.join(file.file_name())).unwrap();
        }
    }
}

mod java {
    use super::*;

    #[test]
    fn a_mirror_of_kafka_survives_kills_and_kafka_streams_continues_exactly_once_after_its_promotion() {
        if is_missing(&["java", "mvn"]) {
            return;
        }
        let mut kafka = start_kafka(1);
        fill_orders(&kafka, 1);
        fill_compacted(&kafka);
        fill_trimmed(&kafka, 1);
        commit(&kafka, GROUP, ORDERS, 7);
        for topic in [INPUT, OUTPUT] {
            create_topic(&kafka.client(), topic, (STREAMS_PARTITIONS, 1), &[]);
        }
        let mut dohle = Cluster::start(NODES, &SETTINGS);
        let link = Link::start(kafka.kafka(1));
        run_mirror(&dohle, "create", &format!("--from {}", link.address())).ok();
        wait_until_caught_up(&dohle);
        assert_read_only(&dohle, ORDERS);
        kill_source_in_transaction(&mut kafka, &dohle);

        // The application creates its internal topics, which get three replicas only while all nodes are running.
        let [old_state, new_state] = [TempDir::new().unwrap(), TempDir::new().unwrap()];
        let mut streams = start_streams(&kafka, &old_state, &[]);
        let mut inputs = Inputs(0..0);
        inputs.produce_more(&kafka);
        inputs.wait_for_outputs(&kafka);
        wait_until_caught_up(&dohle);
        disturb_copying(&kafka, &mut dohle, &link, &mut inputs);

        // The application stops in the middle of its work, and leaves a backlog.
        inputs.produce_more(&kafka);
        streams.stop(Signal::TERM);
        inputs.produce_more(&kafka);
        promote(&dohle, NODES);
        assert_same_segments(&kafka, &dohle);
        assert_eq!(read_commit(&dohle, GROUP, ORDERS, 0), 7);

        let _streams = start_streams(&dohle, &new_state, &[]);
        inputs.produce_more(&dohle);
        assert_counted_once(&dohle, &inputs);

        append(&kafka, ORDERS, "too late");
        wait_for_status(&dohle, 1, "the late write is reported", |status| status["late_records"] == 1);
        wait_for_committed_orders(&dohle, &["after the crash"]);
    }

    #[test]
    #[ignore = "takes long, so `.ci/nightly mirror` runs it"]
    fn a_mirror_of_kafka_stops_at_an_invalid_batch_a_truncated_log_and_a_recreated_topic() {
        if is_missing(&["java", "mvn"]) {
            return;
        }
        check_stops(start_kafka(1));
    }

    #[test]
    #[ignore = "takes long, so `.ci/nightly mirror` runs it"]
    fn a_mirror_of_kafka_survives_a_slow_link_and_kafka_streams_skips_no_input_after_a_forced_promotion() {
        if is_missing(&["java", "mvn"]) {
            return;
        }
        let mut kafka = start_kafka(1);
        fill_orders(&kafka, 1);
        fill_trimmed(&kafka, 1);
        for topic in [INPUT, OUTPUT] {
            create_topic(&kafka.client(), topic, (STREAMS_PARTITIONS, 1), &[]);
        }
        let mut dohle = Cluster::start(NODES, &SETTINGS);
        let link = Link::start(kafka.kafka(1));
        link.slow_down();
        run_mirror(&dohle, "create", &format!("--from {}", link.address())).ok();
        wait_until_caught_up(&dohle);
        kill_source_in_transaction(&mut kafka, &dohle);

        // A repeated input raises a count, which could hide a skipped one. Each output therefore names its input.
        let [old_state, new_state] = [TempDir::new().unwrap(), TempDir::new().unwrap()];
        let mut streams = start_streams(&kafka, &old_state, &["--echo"]);
        let mut inputs = Inputs(0..0);
        inputs.produce_more(&kafka);
        inputs.wait_for_outputs(&kafka);
        wait_until_caught_up(&dohle);

        wait_for_failure_tolerance(&dohle, 2);
        wait_until_settled(&dohle);
        inputs.produce_more(&kafka);
        dohle.kill(2);
        inputs.wait_for_outputs(&kafka);
        dohle.restart(2);
        wait_until_settled(&dohle);
        for topic in [ORDERS, TRIMMED, INPUT, OUTPUT] {
            wait_for_copy(&kafka, &dohle, topic);
        }
        wait_until_caught_up(&dohle);

        let copied_outputs = inputs.once_each();
        lose_source(&kafka, &dohle, &link, &mut inputs);
        streams.kill();
        promote_with(&dohle, NODES, "--force --yes");
        wait_for_committed(&dohle, INPUT, &inputs.once_each());
        wait_for_committed(&dohle, OUTPUT, &copied_outputs);
        wait_for_committed_orders(&dohle, &["after the crash"]);
        assert!(read_commit(&dohle, OUTPUT, INPUT, 0) > 0, "the application should not start from the beginning");

        let _streams = start_streams(&dohle, &new_state, &["--echo"]);
        inputs.produce_more(&dohle);
        inputs.wait_for_outputs(&dohle);
        let outputs = payload_counts(&dohle.client(), OUTPUT, "read_committed");
        assert!(outputs.keys().eq(inputs.once_each().keys()), "an output has no committed input: {outputs:?}");
    }

    #[test]
    fn three_nodes_adopt_the_directories_of_a_stopped_kafka_cluster() {
        if is_missing(&["java", "mvn"]) {
            return;
        }
        let mut kafka = start_kafka(NODES);
        fill_orders(&kafka, 3);
        fill_trimmed(&kafka, 3);
        let kept_offsets = fill_segmented(&kafka, 3);
        commit(&kafka, GROUP, ORDERS, 7);
        let originals = [ORDERS, TRIMMED].map(|topic| (topic, read_logs(&kafka, topic)));
        (1..=NODES).for_each(|id| kafka.stop(id));

        let copy_directories =
            |id, data: &Path| copy_partitions(&kafka.data_directory(id).join("log"), &data.join("log"));
        let dohle = Cluster::start_with(NODES, &["auto.create.topics.enable=false"], copy_directories);
        let topics = [("__consumer_offsets", 3), ("__transaction_state", 1), (ORDERS, 2), (TRIMMED, 1), (SEGMENTED, 1)];
        let is_complete = |strays: &Value| strays.as_array().is_some_and(|all| all.len() == NODES * topics.len());
        let strays = poll_until("all nodes report their strays", || json_at(dohle.admin(1), "stray list"), is_complete);
        for (topic, partitions) in topics {
            let stray = strays.as_array().unwrap().iter().find(|stray| stray["name"] == topic).unwrap();
            let options = match topic {
                TRIMMED => " --config remote.storage.enable=false",
                SEGMENTED => " --config cleanup.policy=compact --config min.compaction.lag.ms=86400000",
                _ => "",
            };
            let id = stray["topic_id"].as_str().unwrap();
            run(&dohle, &format!("stray adopt {id} --partitions {partitions}{options}")).ok();
        }
        wait_until_settled(&dohle);

        for (topic, original) in originals {
            // Kafka may have stopped before it recorded a transaction's end, in which case Dohle repeats the marker.
            wait_for_logs(&dohle, topic, "all batches are back", |logs| {
                let mut pairs = logs.iter().zip(&original);
                logs.len() == original.len()
                    && pairs.all(|(new, old)| new.start == old.start && new.batches.starts_with(&old.batches))
            });
        }
        wait_for_logs(&dohle, SEGMENTED, "the records behind the gaps can be read", |logs| {
            let has_record =
                |offset: &i64| logs[0].batches.iter().any(|it| it.base_offset.0 == *offset && it.count == 1);
            kept_offsets.iter().all(has_record)
        });
        assert_eq!(read_commit(&dohle, GROUP, ORDERS, 0), 7);
        begin_with(&dohle.client(), "billing", ORDERS, "paid here").commit_transaction(TIMEOUT).unwrap();
        wait_for_committed_orders(&dohle, &["paid here"]);
    }
}
