//! The clients, which run on the source until the promotion and on the mirror after it.
//!
//! ```text
//!   writer ─► m-input ─► first stage ─► m-middle ─► second stage ─► m-output        writer ─► m-state
//! ```
//!
//! Each stage copies the values of its input in transactions, which also commit its offsets. The clients are dropped
//! wherever they are when they must move, so they often leave a transaction open. Other clients only probe the mirror.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dohle::base::ids::{Offset, PartitionIndex};
use dohle::client::{ClientError, KafkaCluster, Producer, ProducerOptions, TopicPartition};
use dohle::kafka_wire::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopic,
};
use dohle::kafka_wire::{ErrorCode, Text};
use dohle::record::Record;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use tokio::time::sleep;

use super::checks::{self, Acknowledgement};
use super::{
    INPUT, MIDDLE, Mirroring, OUTPUT, PARTITIONS, RETRY_BACKOFF, STATE, Site, has_initial_topics, partitions,
    poll_until,
};
use crate::cluster::transactions::{
    GroupIdentity, Requester, Target, TxnProducer, VERSION_1, VERSION_2, fetch_committed,
};
use crate::world::rng::SharedRng;

pub const OPTIONS: ProducerOptions = ProducerOptions {
    delivery_timeout: Duration::from_secs(20),
    request_timeout: Duration::from_secs(3),
    batch_bytes: 16 * 1024,
};

/// A planned promotion may have to wait this long for the transactions that the clients have left open.
pub const TXN_TIMEOUT_MS: i32 = 3_000;
/// The pause between two requests of a client that watches the mirror.
const WATCH_INTERVAL: Duration = Duration::from_millis(100);

/// One step of the application.
#[derive(Clone, Copy)]
pub struct Stage {
    /// The group id, which is also the transactional id.
    pub group: &'static str,
    pub input: &'static str,
    pub output: &'static str,
}

pub const STAGES: [Stage; 2] = [
    Stage { group: "first-stage", input: INPUT, output: MIDDLE },
    Stage { group: "second-stage", input: MIDDLE, output: OUTPUT },
];

/// The next offset to process in each partition of a stage's input.
pub type Positions = BTreeMap<PartitionIndex, Offset>;

/// The clients of one cluster.
#[derive(Clone, Copy)]
pub struct Clients<'a> {
    mirroring: &'a Mirroring,
    site: &'a Site,
    is_on_source: bool,
    rng: &'a SharedRng,
}

impl<'a> Clients<'a> {
    pub fn on_source(mirroring: &'a Mirroring, rng: &'a SharedRng) -> Self {
        Self { mirroring, site: &mirroring.source, is_on_source: true, rng }
    }

    pub fn on_mirror(mirroring: &'a Mirroring, rng: &'a SharedRng) -> Self {
        Self { mirroring, site: &mirroring.mirror, is_on_source: false, rng }
    }

    /// Returns the writers and the stages. They never finish.
    pub fn tasks(self) -> Vec<LocalBoxFuture<'a, ()>> {
        let mut tasks = vec![self.write(INPUT, PARTITIONS).boxed_local(), self.write(STATE, PARTITIONS).boxed_local()];
        tasks.extend(STAGES.map(|stage| self.keep_processing(stage).boxed_local()));
        tasks
    }

    /// Writes unique values to the first `partition_count` partitions of a topic, with an idempotent producer.
    pub async fn write(self, topic: &'static str, partition_count: i32) {
        let producer = Producer::new(&self.site.client(), OPTIONS);
        for number in 0..u64::MAX {
            sleep(Duration::from_millis(self.rng.between(10, 200))).await;
            let index = PartitionIndex(self.rng.below(partition_count as u64) as i32);
            // Each cluster has its own keys, so that no later record replaces a copied one.
            let key = Bytes::from(format!("{} key {}", self.site.name, self.rng.below(5)));
            let is_tombstone = topic == STATE && self.rng.chance(25);
            let value = (!is_tombstone).then(|| Bytes::from(format!("{} value {number}", self.site.name)));
            let result = producer.send(&Text::from_static(topic), index, Some(key), value.clone()).await;
            self.log(format_args!("send of {value:?} to {topic}-{index} returned {result:?}"));
            if let Ok(offset) = result {
                let acknowledgement = Acknowledgement { is_on_source: self.is_on_source, topic, index, offset, value };
                self.mirroring.history.borrow_mut().acknowledged.push(acknowledgement);
            }
        }
    }

    /// Runs a stage, which restarts from its committed offsets after an error and at random times.
    async fn keep_processing(self, stage: Stage) {
        loop {
            let result = Box::pin(self.process(stage, false)).await;
            self.log(format_args!("{} exited: {result:?}", stage.group));
            sleep(RETRY_BACKOFF).await;
        }
    }

    /// Runs a stage until it has processed all of its input, and returns where that ends.
    pub async fn drain(self, stage: Stage) -> Positions {
        self.mirroring.announce(format_args!("{} to finish its input", stage.group));
        loop {
            match Box::pin(self.process(stage, true)).await {
                Ok(positions) => return positions,
                Err(error) => self.mirroring.announce(format_args!("{} to recover from: {error}", stage.group)),
            }
            sleep(RETRY_BACKOFF).await;
        }
    }

    /// Runs one incarnation of a stage. It exits at the end of its input if it `is_draining`, and otherwise at random.
    async fn process(self, stage: Stage, is_draining: bool) -> Result<Positions, ClientError> {
        let client = self.site.client();
        let group = Text::from_static(stage.group);
        let topic = self.site.topic_id(stage.input).expect("the clients start once their topics exist");
        // In the mixed suite, the mirror may refuse the older protocol.
        let versions = if self.is_on_source { *self.rng.pick(&[VERSION_1, VERSION_2]) } else { VERSION_2 };
        let mut producer =
            TxnProducer::init(&client, group.clone(), versions, TXN_TIMEOUT_MS).await?.with_input(stage.input);
        let mut requester = Requester::new(&client);

        // An offset below the start of the log is reset as with `auto.offset.reset=earliest`.
        let mut positions = Positions::new();
        for index in partitions() {
            let committed = requester.fetch_offset(&group, stage.input, index).await?;
            positions.insert(index, committed.max(self.site.start(stage.input, index)));
        }
        self.log(format_args!("{producer} starts at {positions:?}"));

        loop {
            for index in partitions() {
                let from = positions[&index];
                let (records, next) = fetch_committed(&mut requester, stage.input, topic, index, from).await?;
                if records.is_empty() || Box::pin(self.transact(&mut producer, stage, index, &records, next)).await? {
                    positions.insert(index, next);
                }
                if self.is_on_source && stage.input == MIDDLE && self.rng.chance(40) {
                    Box::pin(self.delete_processed(&mut requester, stage, index)).await?;
                }
            }
            let is_at_end = positions.iter().all(|(index, next)| self.site.ends_by(stage.input, *index, *next));
            let should_exit = if is_draining { is_at_end } else { self.rng.chance(5) };
            if should_exit {
                return Ok(positions);
            }
        }
    }

    /// Copies records of the input partition `index` in one transaction. Returns false if it aborted on purpose.
    async fn transact(
        self,
        producer: &mut TxnProducer<'_>,
        stage: Stage,
        index: PartitionIndex,
        records: &[Record],
        next: Offset,
    ) -> Result<bool, ClientError> {
        for output in partitions() {
            let routed = records.iter().filter(|record| record.offset.0 % i64::from(PARTITIONS) == i64::from(output.0));
            let to_result = |record: &Record| {
                (checks::encode_origin(index, record.offset), record.value.clone().unwrap_or_default())
            };
            let results: Vec<(Bytes, Bytes)> = routed.map(to_result).collect();
            if !results.is_empty() {
                producer.produce(stage.output, output, &results).await?;
            }
        }

        // A transaction is open for most of the time, so that faults and promotions meet one.
        sleep(Duration::from_millis(self.rng.between(30, 250))).await;
        producer.commit_offsets(&GroupIdentity::non_member(Text::from_static(stage.group)), &[(index, next)]).await?;
        let commits = !self.rng.chance(15);
        producer.end(commits).await?;
        self.log(format_args!("{producer} processed {}-{index} up to {next}, committed: {commits}", stage.input));
        self.mirroring.count(if commits { "mirror application commits" } else { "mirror application aborts" }, 1);
        Ok(commits)
    }

    /// Deletes a stage's input up to its committed offset.
    async fn delete_processed(
        self,
        requester: &mut Requester<'_>,
        stage: Stage,
        index: PartitionIndex,
    ) -> Result<(), ClientError> {
        let committed = requester.fetch_offset(&Text::from_static(stage.group), stage.input, index).await?;
        // The checks need every batch of the source, so none is deleted before it has been observed.
        let offset = committed.min(self.site.log(stage.input, index).next);
        self.mirroring.history.borrow_mut().on_deletion(stage.input, index, offset);

        let name = Text::from_static(stage.input);
        let leader = Target::Leader(TopicPartition::new(&name, index));
        let partition = DeleteRecordsPartition { partition_index: index.0, offset: offset.0, ..Default::default() };
        let topic = DeleteRecordsTopic { name, partitions: vec![partition], ..Default::default() };
        let request = DeleteRecordsRequest { topics: vec![topic], timeout_ms: 1_000, ..Default::default() };
        self.log(format_args!("deleting {}-{index} before {offset}", stage.input));
        requester.send_with_retry(&leader, i16::MAX, &request, deletion_error).await?;
        Ok(())
    }

    fn log(self, event: std::fmt::Arguments<'_>) {
        self.mirroring.trace.with_source("app").event(format_args!("on the {}: {event}", self.site.name));
    }
}

fn deletion_error(response: &DeleteRecordsResponse) -> ErrorCode {
    let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    partitions.next().map_or(ErrorCode::None, |partition| partition.error_code)
}

/// Returns a client of the mirror, once that has the initial topics.
async fn connect_to_mirror(mirroring: &Mirroring) -> KafkaCluster {
    poll_until(|| has_initial_topics(&mirroring.mirror.image())).await;
    mirroring.mirror.client()
}

/// Reads a partition of the mirror with `read_committed`, before and after the promotion, and records what it sees.
pub async fn read(mirroring: &Mirroring, topic: &'static str, index: PartitionIndex) {
    let client = connect_to_mirror(mirroring).await;
    let mut id = mirroring.mirror.topic_id(topic).expect("the mirror has the initial topics");
    let mut requester = Requester::new(&client);
    let mut from = Offset(0);
    loop {
        sleep(2 * WATCH_INTERVAL).await;

        // The records of a deleted copy would hide that its successor lacks them.
        let Some(current) = mirroring.mirror.topic_id(topic) else { continue };
        if current != id {
            id = current;
            from = Offset(0);
            mirroring.history.borrow_mut().forget_reads(topic, index);
        }
        from = from.max(mirroring.mirror.start(topic, index));
        match fetch_committed(&mut requester, topic, id, index, from).await {
            Ok((records, next)) => {
                mirroring.history.borrow_mut().on_read(topic, index, records, next);
                from = next;
            }
            Err(error) => mirroring.trace.event(format_args!("failed to read {topic}-{index} at {from}: {error}")),
        }
    }
}

/// Checks the group offsets that the mirror has copied. This must end before the application commits on the mirror.
pub async fn watch_offsets(mirroring: &Mirroring, stage: Stage) {
    let client = connect_to_mirror(mirroring).await;
    let group = Text::from_static(stage.group);
    let mut requester = Requester::new(&client);
    let mut last_seen = Positions::new();
    loop {
        for index in partitions() {
            sleep(WATCH_INTERVAL).await;
            // The start moves only after the offset has been stored, so it must be read first.
            let start = mirroring.mirror.start(stage.input, index);
            let Ok(copied) = requester.fetch_offset(&group, stage.input, index).await else { continue };
            mirroring.mirror.observe();
            mirroring.check(checks::check_start(mirroring, stage, index, start, copied));
            if mirroring.lacks_output.get() {
                last_seen.clear();
            } else if last_seen.insert(index, copied).unwrap_or_default() != copied {
                mirroring.trace.event(format_args!("{} has offset {copied} in {}-{index}", stage.group, stage.input));
                mirroring.count("mirrored offsets", 1);
                mirroring.check(checks::check_copied_offset(mirroring, stage, index, copied));
            }
        }
    }
}

/// Returns the offset that a stage's group has in a cluster, once that has responded.
pub async fn fetch_offset(site: &Site, stage: Stage, index: PartitionIndex) -> Offset {
    let client = site.client();
    let group = Text::from_static(stage.group);
    let mut requester = Requester::new(&client);
    loop {
        if let Ok(offset) = requester.fetch_offset(&group, stage.input, index).await {
            return offset;
        }
        sleep(RETRY_BACKOFF).await;
    }
}

/// Writes to a partition that must be read-only, until its leader has refused or accepted the record.
pub async fn expect_rejection(mirroring: &Mirroring, site: &Site, topic: &'static str, index: PartitionIndex) {
    let subject = format!("{topic}-{index} on the {}", site.name);
    mirroring.announce(format_args!("{subject} to refuse a write"));
    loop {
        let text = Bytes::from_static(b"intruder");
        let producer = Producer::new(&site.client(), OPTIONS);
        match producer.send(&Text::from_static(topic), index, Some(text.clone()), Some(text)).await {
            Ok(offset) => {
                return mirroring.check(Err(format!("{subject} must be read-only, but took record {offset}")));
            }
            Err(error) if error.code() == Some(ErrorCode::PolicyViolation) => return,
            Err(error) => mirroring.trace.event(format_args!("a write to {subject} failed: {error}")),
        }
        sleep(RETRY_BACKOFF).await;
    }
}

/// Tries to write to the mirror, which must refuse until it is promoted.
pub async fn try_writes(mirroring: &Mirroring) {
    let client = connect_to_mirror(mirroring).await;
    let index = PartitionIndex(0);
    loop {
        sleep(10 * WATCH_INTERVAL).await;
        // A delayed request can arrive after the promotion. In this topic, no check minds the extra record.
        let text = Bytes::from_static(b"intruder");
        let producer = Producer::new(&client, OPTIONS);
        match producer.send(&Text::from_static(STATE), index, Some(text.clone()), Some(text)).await {
            Ok(offset) => mirroring.check(checks::check_accepted_write(mirroring, STATE, index, offset)),
            Err(error) if error.code() == Some(ErrorCode::PolicyViolation) => {
                mirroring.count("writes rejected by mirrors", 1)
            }
            Err(error) => mirroring.trace.event(format_args!("a write to the mirror failed: {error}")),
        }
    }
}
