//! The lab's client load: producers, a consumer that checks records as they arrive, and a metadata poller.
//!
//! The producers are open-loop: they send at a fixed rate, without waiting for earlier acknowledgements.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::check::{LiveChecker, ProducerPartition, ReadHistory, RecordStamp, RunId, SeqNo, WriteHistory};
use super::report::{LabEvent, Timeline};
use crate::base::World;
use crate::base::error::HintedError;
use crate::base::executor::Task;
use crate::base::ids::{NodeId, Offset, PartitionIndex};
use crate::base::sync::Mutex;
use crate::client::{
    ClientError, Consumer, KafkaCluster, OffsetSpec, Producer, ProducerOptions, TopicPartition, TopicSpec, TopicView,
};
use crate::kafka_wire::Text;

pub(super) const PARTITIONS: i32 = 12;
pub(super) const REPLICAS: i16 = 3;
pub(super) const MIN_ISR: u32 = 2;

/// How long a producer retries a record before giving up. A failover should take much less time.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// The interval between metadata refreshes.
const METADATA_INTERVAL: Duration = Duration::from_millis(100);

/// How long to wait for the next record when reading the topic back at the end of a run.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) const TOPIC: Text = Text::from_static("lab");

/// Returns the spec for a topic with the lab's partition count, replication factor and minimum ISR.
pub(super) fn topic_spec(name: Text) -> TopicSpec {
    let min_isr = ("min.insync.replicas", MIN_ISR.to_string());
    TopicSpec { name, partitions: PARTITIONS, replication_factor: REPLICAS, configs: [min_isr].into_iter().collect() }
}

pub(super) fn partitions() -> impl Iterator<Item = TopicPartition> {
    (0..PARTITIONS).map(|index| TopicPartition::new(&TOPIC, PartitionIndex(index)))
}

/// The lab's running clients. Call [`Load::finish`] to stop them gracefully. Dropping this value aborts them.
pub(super) struct Load {
    recorder: Recorder,
    cluster: KafkaCluster,
    producers: Vec<(oneshot::Sender<()>, Task)>,
    _consumer: Task,
    _poller: Task,
}

/// A shared handle through which the lab's producers and consumer record what they observe.
#[derive(Clone)]
pub(super) struct Recorder {
    started: Instant,
    state: Arc<Mutex<Observations>>,
}

pub(super) struct Observations {
    pub(super) checker: LiveChecker,
    pub(super) timeline: Timeline,
    /// The consumer's most recent error.
    pub(super) read_error: Option<ClientError>,
    /// The longest latency of a write since the latency graph last took this value.
    pub(super) max_latency: Duration,
    /// The members of the consumer group that are consuming, and the offsets that they have committed.
    pub(super) group_members: BTreeSet<usize>,
    pub(super) committed: BTreeMap<PartitionIndex, Offset>,
}

impl Recorder {
    fn new(run: RunId) -> Self {
        let state = Observations {
            checker: LiveChecker::new(run),
            timeline: Timeline::default(),
            read_error: None,
            max_latency: Duration::ZERO,
            group_members: BTreeSet::new(),
            committed: BTreeMap::new(),
        };
        Self { started: Instant::now(), state: Arc::new(Mutex::new(state)) }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Observations> {
        self.state.lock()
    }

    /// Returns the time since the lab's clients started.
    pub(super) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    pub(super) fn record(&self, event: LabEvent) {
        self.lock().timeline.add(self.now(), event);
    }
}

impl Load {
    /// Starts the lab's producers and consumer. The topic must exist. `rate` is the total records per second.
    pub(super) fn start(world: &World, cluster: &KafkaCluster, producers: u32, rate: u32) -> Self {
        let run = RunId(world.entropy.next_u64());
        let recorder = Recorder::new(run);
        recorder.record(LabEvent::LoadStarted);
        let options = ProducerOptions { delivery_timeout: DELIVERY_TIMEOUT, ..ProducerOptions::default() };
        let spawn = |name, task| world.executor.spawn(name, task);
        let produce = |index: u32| {
            let (stop, stopped) = oneshot::channel();
            let producer = Producer::new(cluster, options);
            let source = LoadProducer { world: world.clone(), producer, index, run, recorder: recorder.clone() };
            let interval = Duration::from_secs(1) * producers / rate;
            (stop, spawn("lab.produce", Box::pin(source.run(interval, stopped))))
        };
        Self {
            producers: (0..producers).map(produce).collect(),
            _consumer: spawn("lab.read", Box::pin(consume_live(cluster.clone(), recorder.clone()))),
            _poller: spawn("lab.look", Box::pin(poll_metadata(cluster.clone()))),
            cluster: cluster.clone(),
            recorder,
        }
    }

    pub(super) fn recorder(&self) -> &Recorder {
        &self.recorder
    }

    /// Returns the cached metadata of the lab topic.
    pub(super) fn view(&self) -> Option<TopicView> {
        self.cluster.topic(&TOPIC)
    }

    /// Returns the partitions of the lab topic that `node` leads.
    pub(super) fn led_by(&self, node: NodeId) -> BTreeSet<PartitionIndex> {
        led_by(self.view(), node)
    }

    /// Returns whether every partition has a leader and all of its replicas are in sync.
    pub(super) fn is_healthy(&self) -> bool {
        self.view().is_some_and(|view| {
            let mut partitions = view.partitions.values();
            partitions.all(|partition| partition.leader.is_some() && partition.isr.len() == partition.replicas.len())
        })
    }

    /// Stops the producers and waits until every sent record is acknowledged or has failed.
    pub(super) async fn finish(self) -> Recorder {
        let signal_stop = |(stop, task): (oneshot::Sender<()>, Task)| {
            let _ = stop.send(()); // fails only if the producer has already exited
            task
        };
        for task in self.producers.into_iter().map(signal_stop).collect::<Vec<_>>() {
            task.join().await;
        }
        self.recorder.record(LabEvent::LoadEnded);
        self.recorder
    }
}

/// Returns the partitions of `topic` that `node` leads.
pub(super) fn led_by(topic: Option<TopicView>, node: NodeId) -> BTreeSet<PartitionIndex> {
    let partitions = topic.map(|view| view.partitions).unwrap_or_default();
    partitions.into_iter().filter(|(_, partition)| partition.leader == Some(node)).map(|(index, _)| index).collect()
}

/// One producer that sends records at a fixed rate.
struct LoadProducer {
    world: World,
    producer: Producer,
    index: u32,
    run: RunId,
    recorder: Recorder,
}

/// The outcome of sending one record.
struct SendOutcome {
    lane: ProducerPartition,
    seq: SeqNo,
    sent_at: Duration,
    result: Result<Offset, ClientError>,
}

impl LoadProducer {
    async fn run(self, interval: Duration, mut stopped: oneshot::Receiver<()>) {
        let started = Instant::now();
        let mut in_flight = FuturesUnordered::new();
        for count in 0_u64.. {
            let due = started + interval.mul_f64(count as f64);
            let is_stopped = loop {
                tokio::select! {
                    biased;
                    _ = &mut stopped => break true,
                    Some(outcome) = in_flight.next(), if !in_flight.is_empty() => self.on_outcome(outcome),
                    () = sleep_until(due) => break false,
                }
            };
            if is_stopped {
                break;
            }
            in_flight.push(self.send(count));
        }
        while let Some(outcome) = in_flight.next().await {
            self.on_outcome(outcome);
        }
    }

    /// Sends the next record and returns a future for its outcome.
    fn send(&self, count: u64) -> impl Future<Output = SendOutcome> + use<> {
        let partition = PartitionIndex((count % PARTITIONS as u64) as i32);
        let lane = ProducerPartition { partition, producer: self.index };
        let seq = SeqNo(count / PARTITIONS as u64);
        let stamp = RecordStamp { run: self.run, lane, seq, sent_at: self.world.clock.now() };
        let sent_at = self.recorder.now();
        self.recorder.lock().checker.writes.on_sent();
        let delivery = self.producer.send(&TOPIC, partition, None, Some(Bytes::from(stamp.to_string())));
        async move { SendOutcome { lane, seq, sent_at, result: delivery.await } }
    }

    fn on_outcome(&self, outcome: SendOutcome) {
        let SendOutcome { lane, seq, sent_at, result } = outcome;
        let now = self.recorder.now();
        let mut state = self.recorder.lock();
        match result {
            Ok(offset) => {
                state.checker.on_acked(lane, seq, offset);
                state.timeline.on_acked(lane.partition, sent_at, now);
                state.max_latency = state.max_latency.max(now.saturating_sub(sent_at));
            }
            Err(_) => state.checker.writes.on_failed(),
        }
    }
}

/// Consumes the lab's topic while the producers run, and checks each record against the acknowledged writes.
async fn consume_live(cluster: KafkaCluster, recorder: Recorder) {
    let mut consumer = Consumer::assign(&cluster, partitions().map(|partition| (partition, Offset(0))));
    loop {
        match consumer.next().await {
            Ok(fetched) => {
                let checker = &mut recorder.lock().checker;
                for record in fetched.records {
                    let value = record.value.as_deref().unwrap_or_default();
                    checker.on_record(fetched.partition.index, record.offset, value);
                }
            }
            Err(ClientError::Closed) => return,
            Err(error) => recorder.lock().read_error = Some(error),
        }
    }
}

/// Refreshes the cached topic metadata periodically.
async fn poll_metadata(cluster: KafkaCluster) {
    loop {
        // The refresh fails while the cluster is down. The view then shows the last known metadata.
        let _ = cluster.refresh(&[TOPIC]).await;
        sleep(METADATA_INTERVAL).await;
    }
}

/// Reads the whole topic over new connections. Returns the records read, plus an error if the read stopped early.
pub(super) async fn read_back(
    world: &World,
    bootstrap: Vec<String>,
    writes: &WriteHistory,
) -> (ReadHistory, Option<String>) {
    let cluster = KafkaCluster::new(world.into(), bootstrap, "dohle-lab-check");
    let mut reads = ReadHistory::new(writes.run());
    let partitions: Vec<TopicPartition> = partitions().collect();
    let ends = match cluster.offsets(&partitions, OffsetSpec::Latest, READ_TIMEOUT).await {
        Ok(ends) => ends,
        Err(error) => return (reads, Some(format!("failed to list the end offsets of the partitions: {error}"))),
    };
    let outcome = read_from_start(&cluster, writes, &ends, &mut reads).await;
    (reads, outcome.err().map(|error| error.to_string()))
}

/// Reads each partition into `reads`, up to its last acknowledged record and its offset in `ends`, if it has one.
/// The records that were read stay in `reads` if this fails or is cancelled.
pub(super) async fn read_from_start(
    cluster: &KafkaCluster,
    writes: &WriteHistory,
    ends: &BTreeMap<TopicPartition, Offset>,
    reads: &mut ReadHistory,
) -> Result<(), HintedError> {
    let partitions: Vec<TopicPartition> = partitions().collect();
    let mut consumer = Consumer::assign(cluster, partitions.iter().map(|partition| (partition.clone(), Offset(0))));
    // Read up to the last acknowledged record, even if the broker reported an earlier end offset.
    let last_acked = writes.last_acked();
    let must_reach = |partition: &TopicPartition| {
        let acked = last_acked.get(&partition.index).map(|offset| offset.plus(1));
        acked.max(ends.get(partition).copied()).unwrap_or_default()
    };
    while partitions.iter().any(|partition| reads.next_offset(partition.index) < must_reach(partition)) {
        match timeout(READ_TIMEOUT, consumer.next()).await {
            Ok(Ok(fetched)) => {
                for record in fetched.records {
                    let value = record.value.as_deref().unwrap_or_default();
                    reads.on_record(fetched.partition.index, record.offset, value);
                }
            }
            Ok(Err(error)) => return Err(HintedError::new(format!("failed to read the topic to its end: {error}"))),
            Err(_) => {
                let seconds = READ_TIMEOUT.as_secs();
                return Err(HintedError::new(format!(
                    "failed to read the topic to its end: no records arrived for {seconds} s"
                )));
            }
        }
    }
    Ok(())
}
