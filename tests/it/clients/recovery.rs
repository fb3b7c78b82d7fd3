//! Tests of recovery after a crash with unflushed data, and after all nodes move to new peer addresses.
//!
//! To measure the recovery of 4 GiB, which needs as much disk space and twice as much memory:
//! `DOHLE_RECOVERY_MIB=4096 cargo test --release --test it killed_node_recovers_unflushed_records -- --nocapture`.

use std::path::Path;
use std::time::{Duration, Instant};

use rdkafka::ClientConfig;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::producer::{BaseProducer, BaseRecord};

use super::{count_records, create_topic, flush, observer};
use crate::cluster::Cluster;

const TOPIC: &str = "unflushed";
const PARTITIONS: i32 = 6;
const VALUE_BYTES: usize = 4_000;
const MIB: usize = 1 << 20;

/// How much data the test writes by default. This is enough to put a few entries in every segment index.
const DEFAULT_MIB: usize = 24;

#[test]
fn killed_node_recovers_unflushed_records() {
    let requested_mib = std::env::var("DOHLE_RECOVERY_MIB").ok().map(|mib| mib.parse::<usize>().unwrap());
    let mut cluster = Cluster::start(1, &[]);
    create_topic(&cluster.client(), TOPIC, (PARTITIONS, 1), &[]);
    let producer = producer(&cluster);
    let per_partition = requested_mib.unwrap_or(DEFAULT_MIB) * MIB / VALUE_BYTES / PARTITIONS as usize;
    fill(&producer, per_partition);

    let dir = cluster.partition_dir(1, "");
    let (bytes, segments) = log_files(&dir);
    assert_eq!(segments, PARTITIONS as usize, "each partition should have only its active segment");
    assert_eq!(recovery_point(&dir), 0, "the node should not have flushed yet");
    let unwritten = unwritten_mib();
    cluster.kill(1);
    let started = Instant::now();
    cluster.restart(1);
    let listening = started.elapsed();
    fill(&producer, 1);
    let serving = started.elapsed();

    println!("{} MiB in {segments} active segments, with {unwritten} MiB dirty in the page cache", bytes / MIB);
    println!(
        "ready {} ms after the restart; every partition accepted a record after {} ms",
        listening.as_millis(),
        serving.as_millis()
    );
    let found = count_records(&observer(&cluster.client()), TOPIC);
    assert_eq!(found, (per_partition + 1) * PARTITIONS as usize, "all acked records should survive the crash");
}

#[test]
fn cluster_recovers_through_seeds_after_all_peer_addresses_change() {
    let mut cluster = Cluster::start(3, &[]);
    create_topic(&cluster.client(), TOPIC, (PARTITIONS, 3), &[]);
    fill(&producer(&cluster), 1);
    (1..=3).for_each(|id| cluster.stop(id));
    (1..=3).for_each(|id| cluster.move_peer_port(id));
    (1..=3).for_each(|id| cluster.launch(id));
    (1..=3).for_each(|id| cluster.wait_ready(id));
    let found = count_records(&observer(&cluster.client()), TOPIC);
    assert_eq!(found, PARTITIONS as usize, "records written before the move should survive");
}

/// Returns a librdkafka producer with small batches, as is typical of clients, and a short reconnect backoff.
fn producer(cluster: &Cluster) -> BaseProducer {
    let mut config: ClientConfig = cluster.client();
    config.set("acks", "all").set("batch.size", "16384").set("linger.ms", "5").set("log_level", "0");

    // The tests count records, so a retry after a change of the leader must not repeat one.
    config.set("enable.idempotence", "true");
    config.set("reconnect.backoff.ms", "10").set("reconnect.backoff.max.ms", "20");
    config.create().unwrap()
}

/// Produces `per_partition` records to every partition and waits for their acks.
fn fill(producer: &BaseProducer, per_partition: usize) {
    let value = vec![b'x'; VALUE_BYTES];
    for _ in 0..per_partition {
        for partition in 0..PARTITIONS {
            let mut record = BaseRecord::<(), _>::to(TOPIC).partition(partition).payload(&value);
            while let Err((error, unsent)) = producer.send(record) {
                assert_eq!(error, KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull));
                producer.poll(Duration::from_millis(1));
                record = unsent;
            }
        }
        producer.poll(Duration::ZERO);
    }
    flush(producer);
}

/// Returns the total size in bytes of the test topic's segment files in `dir`, and the number of those files.
fn log_files(dir: &Path) -> (usize, usize) {
    let partitions = (0..PARTITIONS).map(|partition| dir.join(format!("{TOPIC}-{partition}")));
    let files = partitions.flat_map(|dir| std::fs::read_dir(dir).unwrap()).map(Result::unwrap);
    let logs = files.filter(|file| file.path().extension().is_some_and(|extension| extension == "log"));
    logs.fold((0, 0), |(bytes, count), log| (bytes + log.metadata().unwrap().len() as usize, count + 1))
}

/// Returns the highest recovery point among the topic's partitions.
fn recovery_point(dir: &Path) -> i64 {
    let text = std::fs::read_to_string(dir.join("checkpoint")).unwrap();
    // The recovery point is the eighth field of a log's line.
    let points = text.lines().filter(|line| line.starts_with(TOPIC)).map(|line| line.split(' ').nth(7).unwrap());
    points.map(|point| point.parse().unwrap()).max().unwrap_or(0)
}

/// Returns the amount of dirty and writeback data in the kernel's page cache.
fn unwritten_mib() -> usize {
    let text = std::fs::read_to_string("/proc/meminfo").unwrap();
    let fields = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let unwritten = fields.filter(|fields| matches!(fields[0], "Dirty:" | "Writeback:"));
    unwritten.map(|fields| fields[1].parse::<usize>().unwrap()).sum::<usize>() * 1024 / MIB
}
