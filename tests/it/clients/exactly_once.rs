//! Programs that read, process and write in transactions, each with another client and all at the same time on one
//! cluster: Kafka Streams, the copier of Kafka's own tests, librdkafka, franz-go and kafkajs. Whichever node is killed,
//! each input has its effect exactly once.
//!
//! `DOHLE_KILLS=100 cargo test --test it steady_input -- --nocapture` goes on for so many kills, and tells the times.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use tempfile::TempDir;

use super::failover::{NODES, PARTITIONS, Reader, TOPIC, kills, spread, until_all_are_in_sync};
use super::languages::is_left_out;
use super::load::Load;
use super::tools::{fetched, is_missing, of_clients};
use super::transactions::{fill, found};
use super::{consumer, create_topic, observer, until_all_grow};
use crate::cluster::Cluster;
use crate::health::json_at;
use crate::process::Server;

const INPUT: &str = TOPIC;

/// How many numbers are processed, and how many of them at least between a node's return and the end of the next.
const INPUTS: usize = 15_000;
const QUIET: usize = 1_000;

/// How often each output is there when every input was processed once.
type Outputs = BTreeMap<String, usize>;

/// A program that is running, and the topic that it writes to.
struct Program {
    output: &'static str,
    expected: Outputs,
    process: Server,
}

#[test]
fn every_client_processes_every_input_once_while_every_node_is_killed() {
    if is_missing(&["java", "mvn", "python3"]) {
        return;
    }
    let mut cluster = Cluster::start(3, &["default.replication.factor=3", "min.insync.replicas=2"]);
    let client = cluster.client();
    for topic in [INPUT, "counts", "kafka", "confluent-kafka", "franz-go", "kafkajs"] {
        create_topic(&client, topic, (3, 3), &[]);
    }
    fill(&client, INPUT, 0..INPUTS);
    let observer = observer(&client);
    let folders = [TempDir::new().unwrap(), TempDir::new().unwrap()];
    let mut programs = vec![streams(&cluster, folders[0].path()), copier_of_kafka(&cluster)];
    programs.push(copier(&cluster, "confluent-kafka", &["python-client.sh", "confluent_kafka_copy.py"]));
    if !is_left_out(&["go"]) {
        programs.push(copier(&cluster, "franz-go", &["go-client.sh", "copy"]));
    }
    if !is_left_out(&["node", "npm"]) {
        programs.push(copier(&cluster, "kafkajs", &["node-client.sh", "kafkajs_copy.js"]));
    }
    let outputs: Vec<_> = programs.iter().map(|program| program.output).collect();
    for id in 1..=3 {
        until_all_grow(&observer, &outputs, (QUIET, INPUTS));
        cluster.kill(id);
        if id == 2 {
            // Its successor has to restore what was counted from the changelog.
            programs[0].process.kill();
            programs[0] = streams(&cluster, folders[1].path());
        }
        until_all_grow(&observer, &outputs, (1, INPUTS));
        cluster.restart(id);
    }
    for program in programs {
        let mut outputs = Outputs::new();
        cluster.until(&format!("{} has everything", program.output), || {
            outputs = found(&client, program.output, "read_committed");
            outputs.len() >= INPUTS
        });
        let is_wrong = |(output, times): &(&String, &usize)| program.expected.get(*output) != Some(times);
        assert_eq!(outputs.iter().filter(is_wrong).collect::<Vec<_>>(), [], "{}", program.output);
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
        until_copied(&mut cluster, &readers, load.sent() + 100);
        cluster.kill(id);
        let waited = until_copied(&mut cluster, &readers, load.sent() + 1);
        times.iter_mut().zip(waited).for_each(|(times, ms)| times.push(ms));
        cluster.restart(id);
        until_all_are_in_sync(&mut cluster, &observer);
    }
    let (sent, _) = load.finish();
    until_copied(&mut cluster, &readers, sent);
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
fn until_copied(cluster: &mut Cluster, readers: &[Reader; 2], count: u64) -> [u128; 2] {
    let (begun, mut waited) = (Instant::now(), [None; 2]);
    cluster.until("the input is copied", || {
        for (reader, waited) in readers.iter().zip(&mut waited) {
            *waited = waited.or((reader.count() as u64 >= count).then(|| begun.elapsed().as_millis()));
        }
        waited.iter().all(Option::is_some)
    });
    waited.map(Option::unwrap)
}

/// Counts numbers by their last two digits, and writes every count.
fn streams(cluster: &Cluster, state: &Path) -> Program {
    let mut counts = Outputs::new();
    let mut expected = Outputs::new();
    for number in (0..INPUTS).map(|number| number.to_string()) {
        let digits = number[number.len().saturating_sub(2)..].to_owned();
        let count = counts.entry(digits.clone()).or_default();
        *count += 1;
        expected.insert(format!("{digits} {count}"), 1);
    }
    let mut command = Command::new(fetched("kafka-tools.sh"));
    command.arg(of_clients("java/Counting.java")).args([&cluster.bootstrap(), INPUT, "counts"]).arg(state);
    start("counts", expected, &mut command)
}

/// It aborts every third transaction or so for no reason.
fn copier_of_kafka(cluster: &Cluster) -> Program {
    let mut command = Command::new(fetched("kafka-tools.sh"));
    command.args(["org.apache.kafka.tools.TransactionalMessageCopier", "--broker-list", &cluster.bootstrap()]);
    // It subscribes, and yet wants to be told of a partition.
    command.args(["--group-mode", "--input-topic", INPUT, "--input-partition", "0", "--output-topic", "kafka"]);
    command.args(["--use-group-metadata", "--consumer-group", "kafka", "--transactional-id", "kafka"]);
    command.args(["--transaction-size", "10", "--enable-random-aborts"]);
    start("kafka", copies(), &mut command)
}

/// A program of ours that copies the input: what starts it, its name, and its last arguments.
fn copier(cluster: &Cluster, output: &'static str, program: &[&str]) -> Program {
    let mut command = Command::new(fetched(program[0]));
    start(output, copies(), command.args([program[1], &cluster.bootstrap(), INPUT, output]).args(&program[2..]))
}

fn copies() -> Outputs {
    (0..INPUTS).map(|number| (number.to_string(), 1)).collect()
}

fn start(output: &'static str, expected: Outputs, command: &mut Command) -> Program {
    Program { output, expected, process: Server::start(output, command) }
}
