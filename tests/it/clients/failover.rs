//! Kills each of three nodes in turn under load, and checks that no acked record is lost, duplicated, reordered or
//! moved.
//!
//! `DOHLE_KILLS=60 cargo test --test it nothing_acked_by_librdkafka -- --nocapture` runs 60 kills with longer pauses.
//! `DOHLE_SEED` replays the order and timing of the kills. Afterwards, all replicas must hold the same batches. The
//! tests that have Java also check this with `kafka-dump-log`.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use dohle::base::rng::Rng;
use dohle::record::Batch;
use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::BorrowedMessage;

use super::checker::{Record, find_violations};
use super::load::{Load, StopFlag};
use super::tools::{client_path, dump_log, files, install_client};
use super::{consumer, count_records, create_topic, observer, to_record};
use crate::cluster::Cluster;
use crate::process::wait_for_count;
use crate::programs::is_missing;

pub(super) const NODES: usize = 3;
pub(super) const PARTITIONS: i32 = 12;
pub(super) const TOPIC: &str = "survivor";

/// The size to which records are padded, so that a long run rolls segments.
pub(super) const RECORD_BYTES: usize = 1_000;
const SEGMENT_BYTES: &str = "1048576";

/// How many produced records must be acknowledged before the test kills the first node, and between a node's restart
/// and the next kill.
const ACKS_PER_KILL: usize = 500;

/// How many records must be acknowledged between node kills when the test measures outage times. This equals 10 s of
/// load, which librdkafka needs to reset its reconnect backoff. A growing backoff would inflate the measurements.
const MEASURED_ACKS_PER_KILL: usize = 5_000;

#[test]
fn nothing_acked_by_librdkafka_is_lost_while_every_node_is_killed() {
    run_failover(Cluster::kill, |cluster| Load::librdkafka(&cluster.client()));
}

#[test]
fn nothing_acked_by_librdkafka_is_lost_while_every_node_is_stopped() {
    run_failover(Cluster::stop, |cluster| Load::librdkafka(&cluster.client()));
}

pub(super) fn java_load(cluster: &Cluster) -> Load {
    let mut program = Command::new(install_client("kafka-tools.sh"));
    Load::external(program.arg(client_path("java/Load.java")), &cluster.bootstrap())
}

/// Shuts down each node in turn under load, then checks the acked records against the consumed records. Returns
/// the cluster with all its nodes down.
fn run_failover(shut_down: fn(&mut Cluster, usize), producer: impl FnOnce(&Cluster) -> Load) -> Cluster {
    let mut cluster = Cluster::start(NODES, &["min.insync.replicas=2"]);
    let client = cluster.client();
    let settings = [("min.insync.replicas", "2"), ("segment.bytes", SEGMENT_BYTES)];
    create_topic(&client, TOPIC, (PARTITIONS, 3), &settings);
    let observer = observer(&client);
    wait_for_full_isr(&observer);

    let min_acks = if is_measuring() { MEASURED_ACKS_PER_KILL } else { ACKS_PER_KILL };
    let mut rng = rng_from_env();
    let (mut longest, mut controllers) = (Vec::new(), 0);
    let load = producer(&cluster);
    let reader = Reader::start(consumer(&client, TOPIC));
    for candidate in pick_victims(&mut rng) {
        load.acks.wait_for(load.acks.count() + min_acks + rng.below(ACKS_PER_KILL));
        // Killing a node that leads no partition proves nothing, so pick the next node that leads one.
        let id =
            (candidate..candidate + NODES).map(|id| (id - 1) % NODES + 1).find(|id| leader_count(&observer, *id) > 0);
        let id = id.expect("at least one node leads a partition");
        controllers += usize::from(cluster.active_controller() == id);
        let (stopped_at, sent) = (Instant::now(), load.sent());
        shut_down(&mut cluster, id);
        load.acks.wait_for_every_partition_past(sent);
        let gaps = load.acks.gaps(stopped_at, Instant::now());
        println!("node {id} went down; gaps between acks by partition, in ms: {gaps:?}");
        longest.extend(gaps.into_iter().max());
        cluster.restart(id);
        wait_for_full_isr(&observer);
    }
    println!("{controllers} shutdowns hit the active controller; longest gap per shutdown: {}", summarize(longest));
    verify_load(load, reader, &client);

    // A follower that was fenced because it was slow may still lack the last records.
    wait_for_full_isr(&observer);
    (1..=NODES).for_each(|id| cluster.kill(id));
    assert_replicas_match(&cluster);
    cluster
}

/// Returns whether the tests run in order to measure outages, rather than as part of the test suite.
pub(super) fn is_measuring() -> bool {
    std::env::var_os("DOHLE_KILLS").is_some()
}

/// Returns the number of node shutdowns to perform.
pub(super) fn kill_count() -> usize {
    std::env::var("DOHLE_KILLS").map_or(NODES, |count| count.parse().unwrap())
}

/// Formats the median, 99th percentile and maximum of `times`.
pub(super) fn summarize(mut times: Vec<u128>) -> String {
    times.sort_unstable();
    let percentile = |percent: usize| times.get((times.len() * percent).div_ceil(100).saturating_sub(1)).unwrap_or(&0);
    format!(
        "median {} ms, 99 % {} ms, maximum {} ms of {}",
        percentile(50),
        percentile(99),
        percentile(100),
        times.len()
    )
}

/// Stops the producer, and checks its acked records against those read by `reader` and by a new consumer.
pub(super) fn verify_load(load: Load, reader: Reader, client: &ClientConfig) {
    let (sent, acks) = load.finish();
    let observer = observer(client);
    let live = reader.finish(count_records(&observer, TOPIC));
    let acked = acks.records();
    let without_offset = acked.iter().filter(|record| record.offset == Record::UNKNOWN_OFFSET).count();
    println!("{sent} records sent, {} acked ({without_offset} without an offset), {} found", acked.len(), live.len());
    assert_eq!(acks.failures(), [""; 0], "every record should be acked, because the quorum was never lost");
    assert_no_violations(&acked, &live, "a consumer that ran during the test");
    let afterwards = Reader::start(consumer(client, TOPIC)).finish(count_records(&observer, TOPIC));
    assert_no_violations(&acked, &afterwards, "a consumer that started after the test");
    assert_eq!(afterwards.len(), live.len(), "both consumers should read the same number of records");
}

#[track_caller]
fn assert_no_violations(acked: &[Record], found: &[Record], reader: &str) {
    let violations = find_violations(acked, found);
    let first: Vec<_> = violations.iter().take(5).map(|violation| format!("{violation:?}")).collect();
    let (count, first) = (violations.len(), first.join("\n"));
    assert!(count == 0, "{reader} found {count} lost, duplicated, reordered or moved records; the first are:\n{first}");
}

/// Returns the random number generator that decides which node to kill and when. Prints the random seed.
fn rng_from_env() -> Rng {
    let now = || SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_nanos() as u64;
    let seed = std::env::var("DOHLE_SEED").map_or_else(|_| now(), |seed| seed.parse().unwrap());
    println!("DOHLE_SEED={seed}");
    Rng::new(seed)
}

/// Returns the order in which to kill nodes. It consists of rounds, each a random rotation of all the nodes.
fn pick_victims(rng: &mut Rng) -> Vec<usize> {
    let count = kill_count();
    let mut round: Vec<usize> = (1..=NODES).collect();
    let mut victims = Vec::new();
    while victims.len() < count {
        victims.extend(&round);
        round.rotate_left(rng.below(NODES));
    }
    victims.truncate(count);
    victims
}

/// Asserts that all replicas of each partition hold the same bytes, and that these are valid batches.
fn assert_replicas_match(cluster: &Cluster) {
    for partition in 0..PARTITIONS {
        // The segments are joined, because replicas roll them independently.
        let read_log = |id| {
            let segments = segment_files(cluster, id, partition).into_iter().map(|path| std::fs::read(path).unwrap());
            Bytes::from(segments.collect::<Vec<_>>().concat())
        };
        let mut first = read_log(1);
        assert!(!first.is_empty(), "partition {partition} should contain batches");
        for id in 2..=NODES {
            assert!(first == read_log(id), "node 1 and node {id} hold different batches of partition {partition}");
        }
        while !first.is_empty() {
            Batch::split_from(&mut first).unwrap().verify().unwrap();
        }
    }
}

/// Returns the paths of a replica's segments, in the order of their offsets.
fn segment_files(cluster: &Cluster, id: usize, partition: i32) -> Vec<String> {
    let mut paths = files(&cluster.partition_dir(id, &format!("{TOPIC}-{partition}")));
    paths.retain(|path| path.ends_with(".log"));
    paths
}

/// Asserts that `kafka-dump-log` finds the same valid batches in every replica of each partition.
fn assert_dumps_match(cluster: &Cluster) {
    let first = dump_batches(cluster, 1);
    assert_eq!(first.len(), PARTITIONS as usize, "every partition should contain batches");
    for id in 2..=NODES {
        assert!(first == dump_batches(cluster, id), "node 1 and node {id} hold different batches");
    }
}

/// Returns a node's batches by partition, as printed by `kafka-dump-log`. File positions are removed, because replicas
/// roll their segments independently.
fn dump_batches(cluster: &Cluster, id: usize) -> BTreeMap<String, Vec<String>> {
    let logs: Vec<_> = (0..PARTITIONS).flat_map(|partition| segment_files(cluster, id, partition)).collect();
    let dump = dump_log(&["--deep-iteration", "--files", &logs.join(",")]);
    assert!(!dump.contains("isvalid: false"), "{dump}");
    let mut found = BTreeMap::<String, Vec<String>>::new();
    let mut partition = String::new();
    for line in dump.lines() {
        if let Some(file) = line.strip_prefix("Dumping ") {
            partition = file.rsplit('/').nth(1).unwrap().to_owned();
        } else if line.starts_with("baseOffset:") {
            let (before, after) = line.split_once("position: ").unwrap();
            let batch = format!("{before}{}", after.split_once(' ').unwrap().1);
            found.entry(partition.clone()).or_default().push(batch);
        }
    }
    found
}

/// Waits until every partition has all its replicas in sync again.
#[track_caller]
pub(super) fn wait_for_full_isr(observer: &BaseConsumer) {
    wait_for_count("every replica is in sync", PARTITIONS as usize * NODES, || {
        let Ok(metadata) = observer.fetch_metadata(Some(TOPIC), Duration::from_secs(5)) else { return 0 };
        metadata.topics()[0].partitions().iter().map(|partition| partition.isr().len()).sum()
    });
}

pub(super) fn leader_count(observer: &BaseConsumer, id: usize) -> usize {
    let metadata = super::metadata(observer, TOPIC);
    let partitions = metadata.topics()[0].partitions().iter();
    partitions.filter(|partition| usize::try_from(partition.leader()) == Ok(id)).count()
}

/// A consumer that collects records on a background thread.
pub(super) struct Reader {
    found: Arc<Mutex<Vec<Record>>>,
    stop: StopFlag,
    thread: JoinHandle<()>,
}

impl Reader {
    pub(super) fn start(consumer: BaseConsumer) -> Self {
        let (found, stop) = (Arc::<Mutex<Vec<Record>>>::default(), StopFlag::default());
        let (records, stopped) = (Arc::clone(&found), Arc::clone(&stop.0));
        let thread = std::thread::spawn(move || {
            while !stopped.load(Ordering::Relaxed) {
                if let Some(message) = next_record(&consumer, Duration::from_millis(100)) {
                    records.lock().unwrap().push(to_record(&message));
                }
            }
        });
        Self { found, stop, thread }
    }

    pub(super) fn count(&self) -> usize {
        self.found.lock().unwrap().len()
    }

    /// Waits until `count` records have been read, then stops the thread and returns them.
    fn finish(self, count: usize) -> Vec<Record> {
        // If the reader has panicked, the join below reports it.
        wait_for_count("all records are read", count, || if self.thread.is_finished() { count } else { self.count() });
        let all = self.found.lock().unwrap().clone();
        self.stop.set();
        self.thread.join().unwrap();
        assert!(all.len() >= count, "{} of {count} records were read", all.len());
        all
    }
}

/// Polls for one record. Connection errors are ignored, because librdkafka reconnects automatically.
pub(super) fn next_record(consumer: &BaseConsumer, timeout: Duration) -> Option<BorrowedMessage<'_>> {
    match consumer.poll(timeout)? {
        Ok(record) => Some(record),
        Err(KafkaError::MessageConsumption(error)) if is_transient(error) => None,
        Err(error) => panic!("failed to consume: {error}"),
    }
}

pub(super) fn is_transient(error: RDKafkaErrorCode) -> bool {
    use RDKafkaErrorCode::{AllBrokersDown, BrokerTransportFailure, OperationTimedOut};
    matches!(error, AllBrokersDown | BrokerTransportFailure | OperationTimedOut)
}

/// Returns whether an error is expected during a broker restart: a lost connection or a moving coordinator.
pub(super) fn is_retriable(error: RDKafkaErrorCode) -> bool {
    use RDKafkaErrorCode::{CoordinatorLoadInProgress, CoordinatorNotAvailable, NotCoordinator, WaitingForCoordinator};
    is_transient(error)
        || matches!(error, NotCoordinator | CoordinatorNotAvailable | CoordinatorLoadInProgress | WaitingForCoordinator)
}

mod java {
    use super::*;

    #[test]
    fn nothing_acked_by_the_java_client_is_lost_while_every_node_is_killed() {
        if is_missing(&["java", "mvn"]) {
            return;
        }
        assert_dumps_match(&run_failover(Cluster::kill, java_load));
    }

    #[test]
    fn nothing_acked_by_the_java_client_is_lost_while_every_node_is_stopped() {
        if is_missing(&["java", "mvn"]) {
            return;
        }
        assert_dumps_match(&run_failover(Cluster::stop, java_load));
    }
}

mod go {
    use super::*;

    #[test]
    fn nothing_acked_by_franz_go_is_lost_while_every_node_is_killed() {
        if is_missing(&["go"]) {
            return;
        }
        let mut program = Command::new(install_client("go-client.sh"));
        program.arg("load");
        run_failover(Cluster::kill, |cluster| Load::external(&mut program, &cluster.bootstrap()));
    }
}
