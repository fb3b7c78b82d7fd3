//! Open-loop producers: they send a numbered record when it is due, whether or not the ones before were acked, so that
//! a pause of the cluster is not hidden by a client that politely waits.
//!
//! librdkafka does so in this process, other clients in processes of their own, which write a line about each record:
//! `sent 7`, `acked 7 3 42` (partition, offset), `failed 7 why`; they end when their input does.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::DeliveryResult;
use rdkafka::producer::{BaseRecord, Producer, ProducerContext, ThreadedProducer};
use rdkafka::{ClientConfig, ClientContext};

use super::checker::Record;
use super::failover::{PARTITIONS, RECORD_BYTES, TOPIC};
use super::{flush, numbered};
use crate::harness::{self, print_log_line};
use crate::process::{Log, TIMEOUT, wait_for_count};

const INTERVAL: Duration = Duration::from_millis(2);

/// A producer that sends a numbered record every [`INTERVAL`] until it is told to finish.
pub struct Load {
    pub acks: Acks,
    sent: Arc<AtomicU64>,
    producer: Producing,
}

enum Producing {
    Here { stop: Stop, thread: JoinHandle<()> },
    Elsewhere(Program),
}

impl Load {
    /// librdkafka, idempotent and otherwise as it is by itself.
    pub fn of_librdkafka(client: &ClientConfig) -> Self {
        let mut config = client.clone();
        config.set("enable.idempotence", "true").set("acks", "all");
        let acks = Acks::default();
        let producer: ThreadedProducer<Acks> = config.create_with_context(acks.clone()).unwrap();
        let (sent, stop) = (Arc::default(), Stop::default());
        let (counter, told) = (Arc::clone(&sent), Arc::clone(&stop.0));
        let thread = std::thread::spawn(move || send_until(&producer, &counter, &told));
        Self { acks, sent, producer: Producing::Here { stop, thread } }
    }

    /// Another client.
    pub fn of_program(command: &mut Command, bootstrap: &str) -> Self {
        command.args([bootstrap, TOPIC, &PARTITIONS.to_string()]);
        command.args([INTERVAL.as_millis().to_string(), RECORD_BYTES.to_string()]);
        let (acks, sent) = (Acks::default(), Arc::<AtomicU64>::default());
        let (notes, counter) = (acks.clone(), Arc::clone(&sent));
        let program = Program::start(command, move |line| take_down(line, &notes, &counter));
        // The program reports a record as sent before it passes the record to its client library.
        harness::setup("start a producer", || {
            wait_for_count("the producer has started", 1, || sent.load(Ordering::Relaxed) as usize);
        });
        Self { acks, sent, producer: Producing::Elsewhere(program) }
    }

    /// How many records have been sent.
    pub fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Sends no more, waits until each record has its outcome, and says how many there were and which were acked.
    pub fn finish(self) -> (u64, Acks) {
        match self.producer {
            Producing::Here { stop, thread } => {
                stop.now();
                thread.join().unwrap();
            }
            Producing::Elsewhere(program) => program.finish(),
        }
        (self.sent.load(Ordering::Relaxed), self.acks)
    }
}

/// A program that says line by line what it meets, until its input ends.
pub struct Program {
    process: Child,
    reader: JoinHandle<()>,
}

impl Program {
    pub fn start(command: &mut Command, mut take_down: impl FnMut(&str) + Send + 'static) -> Self {
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        Log::capture(&format!("client {}", process.id()), false, process.stderr.take().unwrap());
        let output = BufReader::new(process.stdout.take().unwrap());
        let reader = std::thread::spawn(move || output.lines().map_while(Result::ok).for_each(|line| take_down(&line)));
        Self { process, reader }
    }

    pub fn finish(mut self) {
        drop(self.process.stdin.take());
        // A client needs at most its delivery timeout of two minutes to finish.
        let deadline = Instant::now() + 2 * TIMEOUT;
        while self.process.try_wait().unwrap().is_none() && Instant::now() < deadline {
            sleep(INTERVAL);
        }
        drop(self.process.kill());
        assert!(self.process.wait().unwrap().success(), "the client failed, or did not finish");
        self.reader.join().unwrap();
    }
}

/// Reads what a program says of its records.
fn take_down(line: &str, acks: &Acks, sent: &AtomicU64) {
    let (what, record) = line.split_once(' ').unwrap();
    match what {
        "sent" => sent.store(record.parse::<u64>().unwrap() + 1, Ordering::Relaxed),
        "acked" => acks.note(Ok(Record::said(record))),
        _ => acks.note(Err(line.to_owned())),
    }
}

fn send_until(producer: &ThreadedProducer<Acks>, sent: &AtomicU64, told: &AtomicBool) {
    let start = Instant::now();
    while !told.load(Ordering::Relaxed) {
        let number = sent.load(Ordering::Relaxed);
        let due = start + INTERVAL * u32::try_from(number).unwrap();
        sleep(due.saturating_duration_since(Instant::now()));
        let partition = i32::try_from(number % PARTITIONS as u64).unwrap();
        let payload = format!("{number:<RECORD_BYTES$}");
        match producer.send(BaseRecord::<(), _>::to(TOPIC).partition(partition).payload(&payload)) {
            Ok(()) => sent.store(number + 1, Ordering::Relaxed),
            Err((KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull), _)) => sleep(INTERVAL),
            Err((error, _)) => match producer.client().fatal_error() {
                // An idempotent producer fails for good if the broker lacks a record that it has acknowledged.
                Some((code, reason)) => panic!("the producer failed with {code}: {reason}"),
                None => panic!("the producer failed: {error}"),
            },
        }
    }
    flush(producer);
}

/// Ends a thread at its next look, also when the test has failed.
#[derive(Default)]
pub struct Stop(pub Arc<AtomicBool>);

impl Stop {
    pub fn now(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Drop for Stop {
    fn drop(&mut self) {
        self.now();
    }
}

/// The acknowledgements, with their times, and the errors that the producer has received.
#[derive(Clone, Default)]
pub struct Acks(Arc<Mutex<Outcomes>>);

#[derive(Default)]
struct Outcomes {
    acks: Vec<(Instant, Record)>,
    failures: Vec<String>,
}

impl ClientContext for Acks {}

impl ProducerContext for Acks {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        self.note(result.as_ref().map(numbered).map_err(|(error, _)| error.to_string()));
    }
}

impl Acks {
    fn note(&self, outcome: Result<Record, String>) {
        let mut outcomes = self.0.lock().unwrap();
        match outcome {
            Ok(record) => outcomes.acks.push((Instant::now(), record)),
            Err(error) => {
                print_log_line("the producer", &error);
                outcomes.failures.push(error);
            }
        }
    }

    pub fn count(&self) -> usize {
        self.0.lock().unwrap().acks.len()
    }

    #[track_caller]
    pub fn wait_for(&self, count: usize) {
        wait_for_count("more records are acknowledged", count, || self.count());
    }

    /// Waits until every partition has acknowledged a record with at least this number. A backlog that shrinks counts
    /// as progress, but a partition that is already past the number cannot hide one that is stuck.
    #[track_caller]
    pub fn wait_for_every_partition_past(&self, number: u64) {
        let per_partition = number as usize + 1;
        wait_for_count("every partition acknowledges new records", PARTITIONS as usize * per_partition, || {
            let mut reached = [0; PARTITIONS as usize];
            for (_, record) in &self.0.lock().unwrap().acks {
                let reached = &mut reached[record.partition as usize];
                *reached = per_partition.min(record.number as usize + 1).max(*reached);
            }
            reached.iter().sum()
        });
    }

    pub fn records(&self) -> Vec<Record> {
        self.0.lock().unwrap().acks.iter().map(|(_, record)| *record).collect()
    }

    pub fn failures(&self) -> Vec<String> {
        self.0.lock().unwrap().failures.clone()
    }

    /// The longest time without an ack in each partition, of those that reach into a span of time.
    pub fn gaps(&self, from: Instant, to: Instant) -> Vec<u128> {
        let mut before = BTreeMap::new();
        let mut gaps = BTreeMap::<i32, Duration>::new();
        for (at, record) in &self.0.lock().unwrap().acks {
            let last = before.insert(record.partition, *at).unwrap_or(*at);
            let longest = gaps.entry(record.partition).or_default();
            if *at >= from && last <= to {
                *longest = (*longest).max(*at - last);
            }
        }
        gaps.values().map(Duration::as_millis).collect()
    }
}
