//! Programs that read, process and write in transactions, each with another client and all at the same time on one
//! cluster: Kafka Streams, the copier of Kafka's own tests, librdkafka, franz-go and kafkajs. Whichever node is killed,
//! each input has its effect exactly once, and copies keep its order.
//!
//! `DOHLE_KILLS=100 cargo test --test it exactly_once -- --nocapture --test-threads 1` goes on for so many kills, and
//! tells the times.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use rdkafka::consumer::BaseConsumer;
use rdkafka::message::Message;
use tempfile::TempDir;

use super::checker::Record;
use super::failover::{NODES, PARTITIONS, Reader, TOPIC, kills, next_record, spread, until_all_are_in_sync};
use super::groups::committed;
use super::languages::is_left_out;
use super::load::Load;
use super::tools::{fetched, is_missing, of_clients};
use super::transactions::{fill, fill_and_abort, found};
use super::{consumer, consumer_of_all, count, create_topic, numbered, observer};
use crate::cluster::Cluster;
use crate::health::json_at;
use crate::process::{Server, TIMEOUT, look_until, wait_for_count};

const INPUT: &str = TOPIC;
const OUTPUTS: [&str; 5] = ["counts", "kafka", "confluent-kafka", "franz-go", "kafkajs"];

/// How many numbers come at once. Our programs take a millisecond for each, so that a kill is likely to find them busy.
const PORTION: usize = 1_000;

/// How many numbers show that all programs have started.
const FIRST: usize = 100;

#[test]
fn every_client_processes_every_input_once_while_every_node_is_killed() {
    if is_missing(&["java", "mvn", "python3"]) {
        return;
    }
    let mut cluster = Cluster::start(NODES, &["default.replication.factor=3", "min.insync.replicas=2"]);
    let client = cluster.client();
    for topic in [INPUT].into_iter().chain(OUTPUTS) {
        create_topic(&client, topic, (3, 3), &[]);
    }
    // Nobody may process these. They also keep Kafka's copier running, which expects a record for every offset.
    let all = FIRST + kills() * PORTION;
    fill_and_abort(&client, INPUT, all..2 * all);
    fill(&client, INPUT, 0..FIRST);
    let state = TempDir::new().unwrap();
    let mut programs = Programs::start(&cluster, &state.path().join("first"));
    programs.until_all_have(FIRST);
    for (id, done) in (1..=NODES).cycle().zip((FIRST..all).step_by(PORTION)) {
        fill(&client, INPUT, done..done + PORTION);
        programs.until_one_has(done + id * PORTION / 5);
        cluster.kill(id);
        println!("node {id} was killed at {:?} of {}", programs.counts, done + PORTION);
        if id == 2 {
            // Its successor has to restore what was counted from the changelog.
            programs.running[0].process.kill();
            programs.running[0] = streams(&cluster, &state.path().join(done.to_string()));
        }
        programs.until_all_have(done + PORTION);
        cluster.restart(id);
    }
    let expected: BTreeMap<_, _> = (0..all).map(|number| (number.to_string(), 1)).collect();
    let end = i64::try_from(count(&observer(&client), INPUT)).unwrap();
    for Program { output, .. } in &programs.running {
        look_until(&format!("the group {output} is at the end"), || committed(&client, output), |now| *now == end);
        let found = found(&client, output, "read_committed");
        let wrong: Vec<_> = found.iter().filter(|(number, times)| expected.get(*number) != Some(times)).collect();
        assert_eq!((found.len(), wrong), (all, vec![]), "{output}");
    }
}

/// A command, for a machine that does nothing else.
#[test]
fn steady_input_is_copied_once_and_no_transaction_stays_open_while_nodes_are_killed() {
    if std::env::var("DOHLE_KILLS").is_err() {
        return println!("not run: DOHLE_KILLS says how many nodes are to be killed");
    }
    if is_missing(&["java", "mvn", "python3"]) {
        return;
    }
    let mut cluster = Cluster::start(NODES, &["min.insync.replicas=2"]);
    let client = cluster.client();
    for topic in [INPUT, "kafka", "confluent-kafka"] {
        create_topic(&client, topic, (PARTITIONS, 3), &[]);
    }
    let of_librdkafka = copier(&cluster, "confluent-kafka", &["python-client.sh", "confluent_kafka_copy.py", "0"]);
    let of_java = copier(&cluster, "kafka", &["kafka-tools.sh", &of_clients("java/Copy.java")]);
    let programs = [of_java, of_librdkafka];
    // librdkafka reads only what is committed, unless it is told otherwise.
    let readers = programs.each_ref().map(|program| Reader::start(consumer(&client, program.output)));
    let (load, observer) = (Load::of_librdkafka(&client), observer(&client));
    let mut times = [Vec::new(), Vec::new()];
    for id in (1..=NODES).cycle().take(kills()) {
        until_copied(&readers, load.sent() + 100);
        cluster.kill(id);
        let waited = until_copied(&readers, load.sent() + 1);
        times.iter_mut().zip(waited).for_each(|(times, ms)| times.push(ms));
        cluster.restart(id);
        until_all_are_in_sync(&observer);
    }
    let (sent, _) = load.finish();
    until_copied(&readers, sent);
    let admin = cluster.admin(1).to_owned();
    cluster.until("no transaction is open", || {
        let listed = json_at(&admin, "transaction list");
        listed.as_array().is_some_and(|all| all.len() == 2 && all.iter().all(|it| it["state"] == "CompleteCommit"))
    });
    for (program, times) in programs.iter().zip(times) {
        println!("{}: as much as was sent before a kill is read after: {}", program.output, spread(times));
        let outputs = found(&client, program.output, "read_committed");
        assert_eq!([outputs.len(), outputs.values().sum()], [sent as usize; 2], "{}", program.output);
    }
}

/// Waits until both readers have found so many records; says how many milliseconds each has taken.
fn until_copied(readers: &[Reader; 2], count: u64) -> [u128; 2] {
    let (begun, mut waited, count) = (Instant::now(), [None; 2], count as usize);
    wait_for_count("the input is copied", 2 * count, || {
        let copied = readers.each_ref().map(|reader| reader.count().min(count));
        for (copied, waited) in copied.iter().zip(&mut waited) {
            *waited = waited.or((*copied == count).then(|| begun.elapsed().as_millis()));
        }
        copied.iter().sum()
    });
    waited.map(Option::unwrap)
}

/// All programs, and a reader of what they commit.
struct Programs {
    running: Vec<Program>,
    reader: BaseConsumer,
    /// How many outputs were read, by topic.
    counts: BTreeMap<&'static str, usize>,
    /// The latest number by topic, partition and last digit.
    latest: BTreeMap<(String, i32, u64), u64>,
}

impl Programs {
    fn start(cluster: &Cluster, state: &Path) -> Self {
        let mut running = vec![streams(cluster, state), copier_of_kafka(cluster)];
        running.push(copier(cluster, "confluent-kafka", &["python-client.sh", "confluent_kafka_copy.py"]));
        if !is_left_out(&["go"]) {
            running.push(copier(cluster, "franz-go", &["go-client.sh", "copy"]));
        }
        if !is_left_out(&["node", "npm"]) {
            running.push(copier(cluster, "kafkajs", &["node-client.sh", "kafkajs_copy.js"]));
        }
        let counts = running.iter().map(|program| (program.output, 0)).collect();
        // librdkafka reads only what is committed, unless it is told otherwise.
        Self { running, reader: consumer_of_all(&cluster.client(), &OUTPUTS), counts, latest: BTreeMap::new() }
    }

    fn until_all_have(&mut self, wanted: usize) {
        while self.counts.values().any(|count| *count < wanted) {
            self.read_one(wanted);
        }
    }

    fn until_one_has(&mut self, wanted: usize) {
        while self.counts.values().all(|count| *count < wanted) {
            self.read_one(wanted);
        }
    }

    /// Patience is for the next output, not for all of them: a slow machine is no failure, a standstill is one.
    fn read_one(&mut self, wanted: usize) {
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            let Some(record) = next_record(&self.reader, Duration::from_millis(200)) else {
                self.running.iter_mut().for_each(Program::keep_running);
                continue;
            };
            *self.counts.get_mut(record.topic()).unwrap() += 1;
            // Numbers with the same last digit are in one partition of the input, and so keep their order.
            let Record { number, partition, .. } = numbered(&record);
            let before = self.latest.insert((record.topic().to_owned(), partition, number % 10), number);
            return assert!(before < Some(number), "{number} comes behind {before:?}: {record:?}");
        }
        panic!("nothing comes any more: {:?} of {wanted}", self.counts);
    }
}

/// A program that is running, and the topic that it writes to, which is also the name of its group.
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

    /// After a rebalance Kafka's copier counts anew what is left, and ends when that is copied. No other may end.
    fn keep_running(&mut self) {
        if let Some(status) = self.process.ended() {
            assert!(self.output == "kafka" && status.success(), "{} has ended with {status}", self.output);
            self.process = Server::start(self.output, &mut self.command);
        }
    }
}

/// Counts numbers by their last digit, and tells each number from its count alone.
fn streams(cluster: &Cluster, state: &Path) -> Program {
    let mut command = Command::new(fetched("kafka-tools.sh"));
    command.arg(of_clients("java/Counting.java")).args([&cluster.bootstrap(), INPUT, "counts"]).arg(state);
    Program::start("counts", command)
}

/// It aborts every third transaction or so for no reason.
fn copier_of_kafka(cluster: &Cluster) -> Program {
    let mut command = Command::new(fetched("kafka-tools.sh"));
    command.args(["org.apache.kafka.tools.TransactionalMessageCopier", "--broker-list", &cluster.bootstrap()]);
    // It subscribes, and yet wants to be told of a partition.
    command.args(["--group-mode", "--input-topic", INPUT, "--input-partition", "0", "--output-topic", "kafka"]);
    command.args(["--use-group-metadata", "--consumer-group", "kafka", "--transactional-id", "kafka"]);
    command.args(["--transaction-size", "25", "--enable-random-aborts"]);
    Program::start("kafka", command)
}

/// A program of ours that copies the input: what starts it, its name, and its last arguments.
fn copier(cluster: &Cluster, output: &'static str, program: &[&str]) -> Program {
    let mut command = Command::new(fetched(program[0]));
    command.args([program[1], &cluster.bootstrap(), INPUT, output]).args(&program[2..]);
    Program::start(output, command)
}
