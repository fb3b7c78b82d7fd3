//! Exactly-once tests with several transactional read-process-write programs running against one cluster.
//!
//! The programs use Kafka Streams, Kafka's `TransactionalMessageCopier`, librdkafka, franz-go and kafkajs. Whichever
//! node is killed, each input must take effect exactly once, and copies must preserve the input order.
//!
//! `DOHLE_KILLS=100 cargo test --test it exactly_once -- --nocapture --test-threads 1` runs 100 kills and prints
//! timings.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use rdkafka::consumer::BaseConsumer;
use rdkafka::message::Message;
use tempfile::TempDir;

use super::checker::Record;
use super::failover::{
    NODES, PARTITIONS, Reader, TOPIC, is_measuring, kill_count, next_record, summarize, wait_for_full_isr,
};
use super::groups::committed_total;
use super::load::Load;
use super::tools::{client_path, install_client};
use super::transactions::{payload_counts, produce_and_abort, produce_numbers};
use super::{consumer, consumer_of_all, count_records, create_topic, observer, to_record};
use crate::cluster::Cluster;
use crate::health::json_at;
use crate::process::{Server, TIMEOUT, poll_until, wait_for_count};
use crate::programs::is_missing;

const INPUT: &str = TOPIC;
const OUTPUTS: [&str; 5] = ["counts", "kafka", "confluent-kafka", "franz-go", "kafkajs"];

/// The number of input records to produce for each node kill. The clients under test take 1 ms to copy a record to
/// their output topic, so they are likely to be still copying when the node is killed.
const INPUTS_PER_KILL: usize = 1_000;

/// The number of warm-up records, which are produced to check that every program under test has started.
const WARMUP: usize = 100;

/// Waits until each of the two `readers` has consumed `count` records. Returns the time that each took, in
/// milliseconds.
fn wait_until_copied(readers: &[Reader; 2], count: u64) -> [u128; 2] {
    let (started, mut waited, count) = (Instant::now(), [None; 2], count as usize);
    wait_for_count("the input is copied", 2 * count, || {
        let copied = readers.each_ref().map(|reader| reader.count().min(count));
        for (copied, waited) in copied.iter().zip(&mut waited) {
            *waited = waited.or((*copied == count).then(|| started.elapsed().as_millis()));
        }
        copied.iter().sum()
    });
    waited.map(Option::unwrap)
}

/// The transactional client programs under test, and a consumer that reads their committed output.
struct Programs {
    running: Vec<Program>,
    reader: BaseConsumer,
    /// The number of output records read, by topic.
    counts: BTreeMap<&'static str, usize>,
    /// The last number read from the output topics. The key is the topic, the partition and the number's last digit.
    latest: BTreeMap<(String, i32, u64), u64>,
}

impl Programs {
    fn start(cluster: &Cluster, state: &Path) -> Self {
        let running = vec![
            start_streams(cluster, state),
            start_kafka_copier(cluster),
            start_copier(cluster, "confluent-kafka", &["python-client.sh", "confluent_kafka_copy.py"]),
            start_copier(cluster, "franz-go", &["go-client.sh", "copy"]),
            start_copier(cluster, "kafkajs", &["node-client.sh", "kafkajs_copy.js"]),
        ];
        let counts = running.iter().map(|program| (program.output, 0)).collect();
        // librdkafka defaults to `read_committed`.
        Self { running, reader: consumer_of_all(&cluster.client(), &OUTPUTS), counts, latest: BTreeMap::new() }
    }

    fn wait_for_all(&mut self, target: usize) {
        while self.counts.values().any(|count| *count < target) {
            self.read_one(target);
        }
    }

    fn wait_for_any(&mut self, target: usize) {
        while self.counts.values().all(|count| *count < target) {
            self.read_one(target);
        }
    }

    /// Reads one output record. The timeout applies per record, so a stall fails the test but a slow machine does not.
    fn read_one(&mut self, target: usize) {
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            let Some(record) = next_record(&self.reader, Duration::from_millis(200)) else {
                self.running.iter_mut().for_each(Program::keep_running);
                continue;
            };
            *self.counts.get_mut(record.topic()).unwrap() += 1;
            // Numbers with the same last digit share an input partition, so they must stay in order.
            let Record { number, partition, .. } = to_record(&record);
            let before = self.latest.insert((record.topic().to_owned(), partition, number % 10), number);
            return assert!(before < Some(number), "{number} was read after {before:?}: {record:?}");
        }
        panic!("timed out waiting for output: {:?} of {target}", self.counts);
    }
}

/// A running transactional client program and its output topic. The topic's name is also the program's group id.
struct Program {
    output: &'static str,
    command: Command,
    process: Server,
}

impl Program {
    fn start(output: &'static str, mut command: Command) -> Self {
        let process = Server::start(output, &mut command);
        Self { output, command, process }
    }

    /// Restarts Kafka's `TransactionalMessageCopier` if it has exited. It exits once it has copied the records that
    /// were unread at its last rebalance. Panics if any other program has exited.
    fn keep_running(&mut self) {
        if let Some(status) = self.process.exit_status() {
            assert!(self.output == "kafka" && status.success(), "{} exited with {status}", self.output);
            self.process = Server::start(self.output, &mut self.command);
        }
    }
}

/// Starts a Kafka Streams program that counts how many input numbers end in each digit.
fn start_streams(cluster: &Cluster, state: &Path) -> Program {
    let mut command = Command::new(install_client("kafka-tools.sh"));
    command.arg(client_path("java/Counting.java")).args([&cluster.bootstrap(), INPUT, "counts"]).arg(state);
    Program::start("counts", command)
}

/// Starts Kafka's `TransactionalMessageCopier`, which randomly aborts about a third of its transactions.
fn start_kafka_copier(cluster: &Cluster) -> Program {
    let mut command = Command::new(install_client("kafka-tools.sh"));
    command.args(["org.apache.kafka.tools.TransactionalMessageCopier", "--broker-list", &cluster.bootstrap()]);
    // The copier requires `--input-partition` even though it subscribes to the topic.
    command.args(["--group-mode", "--input-topic", INPUT, "--input-partition", "0", "--output-topic", "kafka"]);
    command.args(["--use-group-metadata", "--consumer-group", "kafka", "--transactional-id", "kafka"]);
    command.args(["--transaction-size", "25", "--enable-random-aborts"]);
    Program::start("kafka", command)
}

/// Starts a test client that copies the input topic to `output`. `program` is [launcher, program, arguments...].
fn start_copier(cluster: &Cluster, output: &'static str, program: &[&str]) -> Program {
    let mut command = Command::new(install_client(program[0]));
    command.args([program[1], &cluster.bootstrap(), INPUT, output]).args(&program[2..]);
    Program::start(output, command)
}

mod all_languages {
    use super::*;

    #[test]
    fn every_client_processes_every_input_once_while_every_node_is_killed() {
        if is_missing(&["java", "mvn", "python3", "go", "node", "npm"]) {
            return;
        }
        let mut cluster = Cluster::start(NODES, &["default.replication.factor=3", "min.insync.replicas=2"]);
        let client = cluster.client();
        for topic in [INPUT].into_iter().chain(OUTPUTS) {
            create_topic(&client, topic, (3, 3), &[]);
        }
        // No program may process these aborted records. They also keep Kafka's copier running, because it expects a
        // record for every offset.
        let all = WARMUP + kill_count() * INPUTS_PER_KILL;
        produce_and_abort(&client, INPUT, all..2 * all);
        produce_numbers(&client, INPUT, 0..WARMUP);
        let state = TempDir::new().unwrap();
        let mut programs = Programs::start(&cluster, &state.path().join("first"));
        programs.wait_for_all(WARMUP);
        for (id, done) in (1..=NODES).cycle().zip((WARMUP..all).step_by(INPUTS_PER_KILL)) {
            produce_numbers(&client, INPUT, done..done + INPUTS_PER_KILL);
            programs.wait_for_any(done + id * INPUTS_PER_KILL / 5);
            cluster.kill(id);
            println!("node {id} was killed at {:?} of {}", programs.counts, done + INPUTS_PER_KILL);
            if id == 2 {
                // The new Streams instance must restore its counts from the changelog.
                programs.running[0].process.kill();
                programs.running[0] = start_streams(&cluster, &state.path().join(done.to_string()));
            }
            programs.wait_for_all(done + INPUTS_PER_KILL);
            cluster.restart(id);
        }
        let expected: BTreeMap<_, _> = (0..all).map(|number| (number.to_string(), 1)).collect();
        let end = i64::try_from(count_records(&observer(&client), INPUT)).unwrap();
        for Program { output, .. } in &programs.running {
            poll_until(
                &format!("group {output} has committed the end offsets"),
                || committed_total(&client, output),
                |now| *now == end,
            );
            let found = payload_counts(&client, output, "read_committed");
            let wrong: Vec<_> = found.iter().filter(|(number, times)| expected.get(*number) != Some(times)).collect();
            assert_eq!((found.len(), wrong), (all, vec![]), "{output}");
        }
    }

    /// Kills nodes while transactional clients copy a steady stream of records. Each record must be copied once, and no
    /// transaction may stay open. Runs only if `DOHLE_KILLS` is set, and needs an otherwise idle machine.
    #[test]
    fn steady_input_is_copied_once_and_no_transaction_stays_open_while_nodes_are_killed() {
        if !is_measuring() {
            return println!("skipped: set DOHLE_KILLS to the number of nodes to kill");
        }
        if is_missing(&["java", "mvn", "python3"]) {
            return;
        }
        let mut cluster = Cluster::start(NODES, &["min.insync.replicas=2"]);
        let client = cluster.client();
        for topic in [INPUT, "kafka", "confluent-kafka"] {
            create_topic(&client, topic, (PARTITIONS, 3), &[]);
        }
        let librdkafka =
            start_copier(&cluster, "confluent-kafka", &["python-client.sh", "confluent_kafka_copy.py", "0"]);
        let java = start_copier(&cluster, "kafka", &["kafka-tools.sh", &client_path("java/Copy.java")]);
        let programs = [java, librdkafka];
        // librdkafka defaults to `read_committed`.
        let readers = programs.each_ref().map(|program| Reader::start(consumer(&client, program.output)));
        let (load, observer) = (Load::librdkafka(&client), observer(&client));
        let mut times = [Vec::new(), Vec::new()];
        for id in (1..=NODES).cycle().take(kill_count()) {
            wait_until_copied(&readers, load.sent() + 100);
            cluster.kill(id);
            let waited = wait_until_copied(&readers, load.sent() + 1);
            times.iter_mut().zip(waited).for_each(|(times, ms)| times.push(ms));
            cluster.restart(id);
            wait_for_full_isr(&observer);
        }
        let (sent, _) = load.finish();
        wait_until_copied(&readers, sent);
        let admin = cluster.admin(1).to_owned();
        cluster.wait_until("no transaction is open", || {
            let listed = json_at(&admin, "transaction list");
            listed.as_array().is_some_and(|all| all.len() == 2 && all.iter().all(|it| it["state"] == "CompleteCommit"))
        });
        for (program, times) in programs.iter().zip(times) {
            println!("{}: time from a kill until all earlier input is copied: {}", program.output, summarize(times));
            let outputs = payload_counts(&client, program.output, "read_committed");
            assert_eq!([outputs.len(), outputs.values().sum()], [sent as usize; 2], "{}", program.output);
        }
    }
}
