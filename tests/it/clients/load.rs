//! Open-loop producers, which send numbered records on a fixed schedule without waiting for acks, so that a stall of
//! the cluster shows up in the measurements.
//!
//! librdkafka runs in this process. Other clients run as child processes, which exit when stdin closes and print one
//! line per event: `sent 7`, `acked 7 3 42` (number, partition, offset) or `failed 7 reason`.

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
use super::failover::{PARTITIONS, RECORD_BYTES, TOPIC, is_measuring};
use super::{flush, to_record};
use crate::harness::{self, print_log_line};
use crate::process::{Log, TIMEOUT, wait_for_count};

const INTERVAL: Duration = Duration::from_millis(2);

/// How many records may be unacknowledged before the librdkafka producer slows down to [`SLOW_INTERVAL`].
///
/// At a fixed rate, a busy machine would spend ever more of its time on the load, and the test's own steps would take
/// minutes. The producer never stops, because tests wait for new records in partitions that are still available.
const MAX_BACKLOG: i32 = 2 * PARTITIONS;
const SLOW_INTERVAL: Duration = Duration::from_millis(20);

/// A producer that sends a numbered record every [`INTERVAL`] until it is stopped.
pub struct Load {
    pub acks: Acks,
    sent: Arc<AtomicU64>,
    producer: LoadProducer,
}

enum LoadProducer {
    Thread { stop: StopFlag, thread: JoinHandle<()> },
    External(ClientProgram),
}

impl Load {
    /// Starts an idempotent librdkafka producer with otherwise default settings.
    pub fn librdkafka(client: &ClientConfig) -> Self {
        let mut config = client.clone();
        config.set("enable.idempotence", "true").set("acks", "all");
        let acks = Acks::default();
        let producer: ThreadedProducer<Acks> = config.create_with_context(acks.clone()).unwrap();
        let (sent, stop) = (Arc::default(), StopFlag::default());
        let (counter, stopped) = (Arc::clone(&sent), Arc::clone(&stop.0));
        let thread = std::thread::spawn(move || send_until(&producer, &counter, &stopped));
        Self { acks, sent, producer: LoadProducer::Thread { stop, thread } }
    }

    /// Starts a producer in an external program.
    pub fn external(command: &mut Command, bootstrap: &str) -> Self {
        command.args([bootstrap, TOPIC, &PARTITIONS.to_string()]);
        command.args([INTERVAL.as_millis().to_string(), RECORD_BYTES.to_string()]);
        let (acks, sent) = (Acks::default(), Arc::<AtomicU64>::default());
        let (outcomes, counter) = (acks.clone(), Arc::clone(&sent));
        let program = ClientProgram::start(command, move |line| record_line(line, &outcomes, &counter));
        // The program reports a record as sent before it passes the record to its client library.
        harness::setup("start a producer", || {
            wait_for_count("the producer has started", 1, || sent.load(Ordering::Relaxed) as usize);
        });
        Self { acks, sent, producer: LoadProducer::External(program) }
    }

    /// Returns the number of records sent.
    pub fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Stops sending and waits for the outcome of every record. Returns the number of records sent and their acks.
    pub fn finish(self) -> (u64, Acks) {
        match self.producer {
            LoadProducer::Thread { stop, thread } => {
                stop.set();
                thread.join().unwrap();
            }
            LoadProducer::External(program) => program.finish(),
        }
        (self.sent.load(Ordering::Relaxed), self.acks)
    }
}

/// An external client program that prints one line per event and exits when stdin closes.
pub struct ClientProgram {
    process: Child,
    reader: JoinHandle<()>,
}

impl ClientProgram {
    pub fn start(command: &mut Command, mut on_line: impl FnMut(&str) + Send + 'static) -> Self {
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        Log::capture(&format!("client {}", process.id()), false, process.stderr.take().unwrap());
        let output = BufReader::new(process.stdout.take().unwrap());
        let reader = std::thread::spawn(move || output.lines().map_while(Result::ok).for_each(|line| on_line(&line)));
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
        assert!(self.process.wait().unwrap().success(), "the client failed or did not exit");
        self.reader.join().unwrap();
    }
}

/// Parses and records one output line of an external producer.
fn record_line(line: &str, acks: &Acks, sent: &AtomicU64) {
    let (kind, record) = line.split_once(' ').unwrap();
    match kind {
        "sent" => sent.store(record.parse::<u64>().unwrap() + 1, Ordering::Relaxed),
        "acked" => acks.record(Ok(Record::parse(record))),
        _ => acks.record(Err(line.to_owned())),
    }
}

fn send_until(producer: &ThreadedProducer<Acks>, sent: &AtomicU64, stopped: &AtomicBool) {
    // A measurement of the gaps between acks needs the full rate during an outage.
    let may_slow_down = !is_measuring();
    let mut due = Instant::now();
    while !stopped.load(Ordering::Relaxed) {
        let number = sent.load(Ordering::Relaxed);
        if may_slow_down && producer.in_flight_count() > MAX_BACKLOG {
            due = Instant::now() + SLOW_INTERVAL;
        } else {
            due += INTERVAL;
        }
        sleep(due.saturating_duration_since(Instant::now()));
        let partition = i32::try_from(number % PARTITIONS as u64).unwrap();
        let payload = format!("{number:<RECORD_BYTES$}");
        match producer.send(BaseRecord::<(), _>::to(TOPIC).partition(partition).payload(&payload)) {
            Ok(()) => sent.store(number + 1, Ordering::Relaxed),
            Err((KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull), _)) => sleep(INTERVAL),
            Err((error, _)) => match producer.client().fatal_error() {
                // An idempotent producer fails permanently if the broker has lost a record that it acknowledged.
                Some((code, reason)) => panic!("the producer failed with {code}: {reason}"),
                None => panic!("the producer failed: {error}"),
            },
        }
    }
    flush(producer);
}

/// A flag that stops a background thread. It is also set on drop, so that the thread stops if the test fails.
#[derive(Default)]
pub struct StopFlag(pub Arc<AtomicBool>);

impl StopFlag {
    pub fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Drop for StopFlag {
    fn drop(&mut self) {
        self.set();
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
        self.record(result.as_ref().map(to_record).map_err(|(error, _)| error.to_string()));
    }
}

impl Acks {
    fn record(&self, outcome: Result<Record, String>) {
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

    /// Waits until, in every partition, a record whose payload number is at least `number` has been acknowledged. Times
    /// out if one partition is stuck, even while the others make progress.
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

    /// Returns, for each partition, the longest time between two acknowledgements, in milliseconds. Only intervals that
    /// overlap `from..=to` count.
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
