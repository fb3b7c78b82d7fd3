//! Tests of record deletion, retention and compaction, verified with Kafka's own tools.

use std::collections::BTreeMap;
use std::io::Write;

use tempfile::NamedTempFile;

use super::create_topic;
use super::mirroring::topics::set_setting;
use super::tools::{dump_compacted_log, dump_log, files, run, run_tool};
use crate::cluster::Cluster;
use crate::process::{poll_until, with_timeout};
use crate::programs::is_missing;
use crate::security::commands::shell;

const RECORDS: usize = 30_000;
const KEYS: usize = 300;

/// Generates `key:value` lines of about 100 bytes each, with similar contents. `records` is the number of lines.
fn lines(records: usize) -> String {
    let filler = "x".repeat(80);
    (0..records).map(|number| format!("key {}:value {number} {filler}\n", number % KEYS)).collect()
}

fn produce(cluster: &Cluster, topic: &str, codec: &str, input: &str) {
    let settings = ["-P", "-t", topic, "-p", "0", "-K", ":", "-z", codec, "-X", "enable.idempotence=true"];
    run(with_timeout("kcat").args(["-b", &cluster.bootstrap()]).args(settings), input);
}

/// Consumes the whole topic and returns the last value of each key.
fn latest_values(cluster: &Cluster, topic: &str) -> BTreeMap<String, String> {
    let settings = ["-C", "-t", topic, "-p", "0", "-o", "beginning", "-e", "-q", "-K", ":"];
    let output = run(with_timeout("kcat").args(["-b", &cluster.bootstrap()]).args(settings), "").output;
    let pairs = output.lines().map(|line| line.split_once(':').unwrap());
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

fn offsets(cluster: &Cluster, topic: &str, time: &str) -> String {
    run_tool("kafka-get-offsets", &cluster.bootstrap(), &["--topic", topic, "--time", time], "").output
}

fn log_bytes(cluster: &Cluster, topic: &str) -> u64 {
    let files = files(&cluster.partition_dir(1, &format!("{topic}-0")));
    let logs = files.iter().filter(|path| path.ends_with(".log"));
    logs.filter_map(|path| std::fs::metadata(path).ok()).map(|file| file.len()).sum()
}

fn check_delete_records(cluster: &mut Cluster) {
    create_topic(&cluster.client(), "asked", (1, 1), &[("compression.type", "zstd")]);
    produce(cluster, "asked", "none", &lines(2_000));
    let mut file = NamedTempFile::new().unwrap();
    write!(file, r#"{{"partitions":[{{"topic":"asked","partition":0,"offset":1234}}],"version":1}}"#).unwrap();
    let arguments = ["--offset-json-file", file.path().to_str().unwrap()];
    let output = run_tool("kafka-delete-records", &cluster.bootstrap(), &arguments, "").output;
    assert!(output.contains("partition: asked-0\tlow_watermark: 1234"), "{output}");
    assert_eq!(offsets(cluster, "asked", "-2"), "asked:0:1234\n");
    assert_eq!(offsets(cluster, "asked", "-1"), "asked:0:2000\n");
    assert_eq!(offsets(cluster, "asked", "-3"), "asked:0:1999\n".replace("1999", &max_timestamp_offset(cluster)));
}

/// Returns the offset of the first record with the largest timestamp, according to kcat.
fn max_timestamp_offset(cluster: &Cluster) -> String {
    let settings = ["-C", "-t", "asked", "-p", "0", "-o", "beginning", "-e", "-q", "-f", "%T %o\n"];
    let output = run(with_timeout("kcat").args(["-b", &cluster.bootstrap()]).args(settings), "").output;
    let rows = output.lines().map(|line| line.split_once(' ').unwrap());
    let rows: Vec<(i64, i64)> = rows.map(|(time, offset)| (time.parse().unwrap(), offset.parse().unwrap())).collect();
    let largest = rows.iter().map(|(time, _)| *time).max().unwrap();
    rows.iter().find(|(time, _)| *time == largest).unwrap().1.to_string()
}

fn check_size_retention(cluster: &mut Cluster) {
    let settings = [
        ("segment.bytes", "1048576"),
        ("retention.bytes", "1500000"),
        ("file.delete.delay.ms", "100"),
        ("message.timestamp.type", "LogAppendTime"),
    ];
    create_topic(&cluster.client(), "large", (1, 1), &settings);
    produce(cluster, "large", "none", &lines(RECORDS + 20_000));
    let bootstrap = cluster.bootstrap();
    let described = || {
        let arguments = ["--describe", "--topic-list", "large"];
        run_tool("kafka-log-dirs", &bootstrap, &arguments, "").output
    };
    assert!(described().contains(r#""partition":"large-0""#), "{}", described());
    let dir = cluster.partition_dir(1, "large-0");
    cluster.wait_until("old segments are deleted, and their files removed", || {
        let files = files(&dir);
        let logs = files.iter().filter(|path| path.ends_with(".log")).count();
        logs <= 3 && !files.iter().any(|path| path.ends_with(".deleted"))
    });
    let kept = log_bytes(cluster, "large");
    assert!((1_500_000..1_500_000 + 2 * 1_048_576).contains(&kept), "{kept} bytes are left");
    assert_ne!(offsets(cluster, "large", "-2"), "large:0:0\n");
}

fn check_compaction(cluster: &mut Cluster) -> BTreeMap<String, String> {
    let settings = [("cleanup.policy", "compact"), ("segment.bytes", "1048576"), ("min.cleanable.dirty.ratio", "0.01")];
    create_topic(&cluster.client(), "keyed", (1, 1), &settings);
    for codec in ["none", "lz4", "gzip"] {
        produce(cluster, "keyed", codec, &lines(RECORDS));
    }
    // The last records go into the active segment, which is never compacted.
    produce(cluster, "keyed", "none", &lines(RECORDS));
    let dir = cluster.partition_dir(1, "keyed-0");
    cluster.wait_until("all closed segments are compacted", || {
        let sizes = |path: &String| std::fs::metadata(path).map_or(0, |file| file.len());
        let files = files(&dir);
        let logs: Vec<u64> = files.iter().filter(|path| path.ends_with(".log")).map(sizes).collect();
        // Before compaction, there are ten closed segments of up to 1 MiB each.
        logs.iter().rev().skip(1).sum::<u64>() < 100_000
    });
    let keys = latest_values(cluster, "keyed");
    assert_eq!(keys.len(), KEYS);
    for (key, value) in &keys {
        let number: usize = key.trim_start_matches("key ").parse().unwrap();
        let last = RECORDS - KEYS + number;
        assert!(value.starts_with(&format!("value {last} ")), "{key} is {value}");
    }
    keys
}

/// Asserts that `kafka-dump-log` finds no errors in the segments or their indexes. Returns the dump of the log.
fn verify_files(cluster: &Cluster, topic: &str) -> String {
    let files = files(&cluster.partition_dir(1, &format!("{topic}-0")));
    let with_suffix = |kind: &str| files.iter().filter(|path| path.ends_with(kind)).cloned().collect::<Vec<_>>();
    let (logs, indexes) = (with_suffix(".log"), [with_suffix(".index"), with_suffix(".timeindex")].concat());
    assert!(!logs.is_empty() && !indexes.is_empty(), "{files:?}");
    let dump_records = if topic == "keyed" { dump_compacted_log } else { dump_log };
    let dump = dump_records(&["--deep-iteration", "--print-data-log", "--files", &logs.join(",")]);
    assert!(dump.contains("isvalid: true") && !dump.contains("isvalid: false"), "{topic}");
    let report = dump_log(&["--index-sanity-check", "--files", &indexes.join(",")]);
    let checked = ["passed sanity check", "is empty"].map(|verdict| report.matches(verdict).count());
    assert_eq!(checked.iter().sum::<usize>(), indexes.len(), "{report}");
    dump_log(&["--files", &[indexes, with_suffix(".snapshot")].concat().join(",")]);
    dump
}

#[test]
fn librdkafka_reads_past_many_segments_whose_records_are_all_obsolete() {
    if is_missing(&["kcat"]) {
        return;
    }
    let cluster = Cluster::start(1, &["log.cleaner.backoff.ms=100"]);
    let settings = [("cleanup.policy", "compact"), ("segment.bytes", "1048576"), ("min.compaction.lag.ms", "86400000")];
    create_topic(&cluster.client(), "keyed", (1, 1), &settings);

    // Each record fills a segment. They are compacted in one pass, because a second one would merge the remains anyway.
    let value = "x".repeat(600_000);
    produce(&cluster, "keyed", "none", &format!("key:{value}\n").repeat(20));
    set_setting(&cluster, "keyed", "min.compaction.lag.ms", "0");
    poll_until("the topic is compacted", || log_bytes(&cluster, "keyed"), |bytes| *bytes < 1_500_000);
    assert_eq!(latest_values(&cluster, "keyed"), BTreeMap::from([("key".to_owned(), value)]));
}

mod java {
    use super::*;

    #[test]
    fn kafka_tools_verify_deletion_retention_and_compaction() {
        if is_missing(&["java", "mvn", "kcat"]) {
            return;
        }
        // At this rate, compaction finishes only if the change below takes effect without a restart.
        let slow = "log.cleaner.io.max.bytes.per.second=1";
        let mut cluster =
            Cluster::start(1, &["log.retention.check.interval.ms=100", "log.cleaner.backoff.ms=100", slow]);
        shell(&cluster, 1, "dohle config set --node 1 log.cleaner.io.max.bytes.per.second=1000000000000").ok();
        check_delete_records(&mut cluster);
        check_size_retention(&mut cluster);
        let keys = check_compaction(&mut cluster);
        cluster.kill(1);
        cluster.restart(1);
        assert_eq!(latest_values(&cluster, "keyed"), keys, "after kill -9");
        assert_eq!(offsets(&cluster, "asked", "-2"), "asked:0:1234\n");
        cluster.stop(1);
        let [deleted, large, _] = ["asked", "large", "keyed"].map(|topic| verify_files(&cluster, topic));
        assert!(
            deleted.contains("compresscodec: zstd") && !deleted.contains("compresscodec: none"),
            "the leader should have compressed the batches"
        );
        assert!(
            large.contains("LogAppendTime: ") && !large.contains("CreateTime: "),
            "the leader should have set the timestamps"
        );
    }
}
