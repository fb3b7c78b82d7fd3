//! A consumer that reads manually assigned partitions, starting at given offsets.
//!
//! Each leader has one fetch in flight for all its partitions, and delays the response until there is data. Retriable
//! errors are retried. A permanent error, such as an out-of-range offset or a corrupt batch, is returned once and stops
//! the consumption of that partition.
//!
//! A partition's records are returned in offset order, without duplicates. Fetching pauses while the caller does not
//! take the fetched records.
//!
//! A leader reads partitions in the order of the request, until the response reaches one of its limits. A request
//! therefore starts with the partitions that have waited longest for records, so that busy ones cannot starve the rest.
//!
//! Fetch sessions and follower fetching are not supported. Compressed batches and `read_committed` need a
//! `TopicReader`, which fetches through this consumer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::metadata::is_same_topic;
use super::pool::ConnectionPool;
use super::{BrokerConnection, ClientError, KafkaCluster, TopicPartition, backoff};
use crate::base::executor::{BoxFuture, Task};
use crate::base::ids::{NodeId, Offset};
use crate::base::sync::Mutex;
use crate::kafka_wire::messages::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic, PartitionData};
use crate::kafka_wire::{ErrorCode, Records, Text};
use crate::record::{Batch, BatchHeader, Record, RecordError};

/// The built-in consumer's fetch size limits, in bytes: one per broker and one per partition.
const MAX_CONSUMER_FETCH_BYTES: i32 = 4 * 1024 * 1024;
const MAX_CONSUMER_PARTITION_BYTES: i32 = 1024 * 1024;

/// Fetched chunks that the built-in consumer buffers for its caller. Fetching pauses at this limit.
const MAX_CONSUMER_CHUNKS: usize = 64;

/// How long a leader may delay a fetch response while there is no data.
const MAX_FETCH_WAIT: Duration = Duration::from_millis(250);

/// The timeout of a Fetch request. Must exceed `MAX_FETCH_WAIT`, the time that a leader may wait for new records.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);

/// How often the consumer checks whether a partition's retry backoff has expired.
const TICK: Duration = Duration::from_millis(20);

/// The minimum interval between metadata refreshes.
const REFRESH_BACKOFF: Duration = Duration::from_millis(50);

/// The records that one fetch returned for one partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FetchedRecords {
    pub partition: TopicPartition,
    pub records: Vec<Record>,
    /// The offset to fetch next.
    pub next: Offset,
    pub high_watermark: Offset,
}

/// The form in which a consumer returns one partition's part of a fetch response.
pub(super) trait Fetched: Sized + Send + 'static {
    /// Decodes the response to a fetch at offset `from`.
    fn decode(partition: &TopicPartition, from: Offset, part: &PartitionData) -> Result<Self, ClientError>;

    /// Returns the offset to fetch next.
    fn next_offset(&self) -> Offset;

    /// Returns whether there is nothing to pass to the caller.
    fn is_empty(&self) -> bool;
}

impl Fetched for FetchedRecords {
    fn decode(partition: &TopicPartition, from: Offset, part: &PartitionData) -> Result<Self, ClientError> {
        decode_records(partition, from, part)
    }

    fn next_offset(&self) -> Offset {
        self.next
    }

    fn is_empty(&self) -> bool {
        self.records.is_empty()
    }
}

/// A consumer of manually assigned partitions. Dropping it stops the fetching.
pub struct Consumer<T = FetchedRecords> {
    fetched: mpsc::Receiver<Result<T, ClientError>>,
    status: Arc<Mutex<FetchStatus>>,
    _fetcher: Task,
}

/// The state that a consumer shares with its fetcher.
#[derive(Default)]
struct FetchStatus {
    /// The last error of each partition that the fetcher is retrying.
    failures: BTreeMap<TopicPartition, ClientError>,
    /// The partitions that the fetcher has yet to drop.
    stopped: Vec<TopicPartition>,
}

impl Consumer {
    pub fn assign(cluster: &KafkaCluster, from: impl IntoIterator<Item = (TopicPartition, Offset)>) -> Self {
        Self::start(cluster, from.into_iter().collect(), false, MAX_CONSUMER_CHUNKS)
    }
}

impl<T> Consumer<T> {
    /// Starts to fetch. Fetching pauses while `capacity` results wait for the caller.
    pub(super) fn start(
        cluster: &KafkaCluster,
        from: BTreeMap<TopicPartition, Offset>,
        is_read_committed: bool,
        capacity: usize,
    ) -> Self
    where
        T: Fetched,
    {
        let (out, fetched) = mpsc::channel(capacity);
        let fetcher = Fetcher::new(cluster.clone(), from, is_read_committed, out);
        let status = Arc::clone(&fetcher.status);
        let task = cluster.runtime().executor.spawn("client.consumer", Box::pin(fetcher.run()));
        Self { fetched, status, _fetcher: task }
    }

    /// Returns the error that the consumer is retrying for a partition, if there is one.
    pub(super) fn failure(&self, partition: &TopicPartition) -> Option<ClientError> {
        self.status.lock().failures.get(partition).cloned()
    }

    /// Stops fetching a partition. Records that were already fetched are still returned.
    pub(super) fn stop(&self, partition: TopicPartition) {
        self.status.lock().stopped.push(partition);
    }

    /// Returns the next records from any partition. If a partition returns an error, the consumer stops reading that
    /// partition. Returns `ClientError::Closed` when no partitions are left.
    pub async fn next(&mut self) -> Result<T, ClientError> {
        self.fetched.recv().await.unwrap_or(Err(ClientError::Closed))
    }
}

struct Fetcher<T> {
    cluster: KafkaCluster,
    is_read_committed: bool,
    positions: BTreeMap<TopicPartition, FetchPosition>,
    out: mpsc::Sender<Result<T, ClientError>>,
    status: Arc<Mutex<FetchStatus>>,
    pool: ConnectionPool,
    events: FuturesUnordered<BoxFuture<'static, FetcherEvent>>,
    is_refreshing: bool,
    should_refresh: bool,
    refresh_at: Instant,
    /// The number of fetches that have ended.
    finished_fetches: u64,
}

/// The fetch position and retry state of one partition.
struct FetchPosition {
    next: Offset,
    is_in_flight: bool,
    failures: u32,
    retry_at: Option<Instant>,
    /// The value of `finished_fetches` when a fetch last advanced this position.
    last_served: u64,
}

enum FetcherEvent {
    Refreshed,
    Connected { node: NodeId, result: Result<BrokerConnection, ClientError> },
    Response { node: NodeId, partitions: Vec<TopicPartition>, result: Result<FetchResponse, ClientError> },
}

impl<T: Fetched> Fetcher<T> {
    fn new(
        cluster: KafkaCluster,
        from: BTreeMap<TopicPartition, Offset>,
        is_read_committed: bool,
        out: mpsc::Sender<Result<T, ClientError>>,
    ) -> Self {
        let position = |next| FetchPosition { next, is_in_flight: false, failures: 0, retry_at: None, last_served: 0 };
        Self {
            cluster,
            is_read_committed,
            positions: from.into_iter().map(|(partition, next)| (partition, position(next))).collect(),
            out,
            status: Arc::default(),
            pool: ConnectionPool::default(),
            events: FuturesUnordered::new(),
            is_refreshing: false,
            should_refresh: false,
            refresh_at: Instant::now(),
            finished_fetches: 0,
        }
    }

    async fn run(mut self) {
        while !self.positions.is_empty() && !self.out.is_closed() {
            self.step();
            let has_idle = self.positions.values().any(|position| !position.is_in_flight);
            tokio::select! {
                biased;
                Some(event) = self.events.next(), if !self.events.is_empty() => self.on_event(event).await,
                () = sleep(TICK), if has_idle => {}
            }
            let stopped = std::mem::take(&mut self.status.lock().stopped);
            for partition in stopped {
                self.positions.remove(&partition);
            }
        }
    }

    async fn on_event(&mut self, event: FetcherEvent) {
        let now = Instant::now();
        match event {
            FetcherEvent::Refreshed => {
                self.is_refreshing = false;
                self.refresh_at = now + REFRESH_BACKOFF;
            }
            FetcherEvent::Connected { node, result } => {
                if let Err(error) = &result {
                    let is_led = |it: &&TopicPartition| self.cluster.leader(it).is_some_and(|it| it.node == node);
                    self.positions.keys().filter(is_led).for_each(|it| self.note_failure(it, error.clone()));
                }
                self.pool.on_connected(node, result, now);
            }
            FetcherEvent::Response { node, partitions, result } => {
                self.pool.on_response(node);
                self.on_response(partitions, result, now).await;
            }
        }
    }

    /// Sends a fetch to each leader that has no fetch in flight. Refreshes the metadata if a leader is unknown.
    fn step(&mut self) {
        let now = Instant::now();
        let mut requests: BTreeMap<NodeId, Vec<TopicPartition>> = BTreeMap::new();
        for (partition, _) in self.positions.iter().filter(|(_, position)| position.is_due(now)) {
            match self.cluster.leader(partition) {
                Some(leader) => requests.entry(leader.node).or_default().push(partition.clone()),
                None => {
                    self.note_failure(partition, ClientError::NoLeader(partition.to_string()));
                    self.should_refresh = true;
                }
            }
        }
        for (node, partitions) in requests {
            match self.pool.ready(node, 1) {
                Some(connection) => self.fetch(node, &connection, partitions, now),
                None => self.dial(node, now),
            }
        }
        if self.should_refresh && !self.is_refreshing && self.refresh_at <= now {
            self.refresh();
        }
    }

    fn note_failure(&self, partition: &TopicPartition, error: ClientError) {
        self.status.lock().failures.insert(partition.clone(), error);
    }

    fn dial(&mut self, node: NodeId, now: Instant) {
        self.should_refresh |= self.pool.is_failing(node);
        if self.pool.should_dial(node, now) {
            let cluster = self.cluster.clone();
            let connect = async move { FetcherEvent::Connected { node, result: cluster.dial(node).await } };
            self.events.push(Box::pin(connect));
        }
    }

    fn fetch(&mut self, node: NodeId, connection: &BrokerConnection, partitions: Vec<TopicPartition>, now: Instant) {
        let request = self.build_request(&partitions);
        for partition in &partitions {
            if let Some(position) = self.positions.get_mut(partition) {
                position.is_in_flight = true;
            }
        }
        self.pool.on_sent(node, now);
        let sent = connection.send(&request, now + FETCH_TIMEOUT);
        self.events.push(Box::pin(async move {
            let result = match sent {
                Ok(handle) => handle.recv().await,
                Err(error) => Err(error),
            };
            FetcherEvent::Response { node, partitions, result }
        }));
    }

    fn build_request(&self, partitions: &[TopicPartition]) -> FetchRequest {
        let mut positions: Vec<_> =
            partitions.iter().filter_map(|partition| self.positions.get_key_value(partition)).collect();
        positions.sort_by_key(|(_, position)| position.last_served);

        let mut topics: Vec<FetchTopic> = Vec::new();
        for (partition, position) in positions {
            let topic = &partition.topic;
            if topics.last().is_none_or(|last| last.topic != *topic) {
                let topic_id = self.cluster.topic_id(topic);
                topics.push(FetchTopic { topic: topic.clone(), topic_id, ..Default::default() });
            }
            let part = FetchPartition {
                partition: partition.index.0,
                current_leader_epoch: self.cluster.leader(partition).map_or(-1, |leader| leader.epoch.0),
                fetch_offset: position.next.0,
                partition_max_bytes: MAX_CONSUMER_PARTITION_BYTES,
                ..Default::default()
            };
            topics.last_mut().expect("the Fetch request should have a topic entry").partitions.push(part);
        }
        let max_wait_ms = MAX_FETCH_WAIT.as_millis() as i32;
        let max_bytes = MAX_CONSUMER_FETCH_BYTES;
        let isolation_level = i8::from(self.is_read_committed);
        FetchRequest { max_wait_ms, min_bytes: 1, max_bytes, isolation_level, topics, ..Default::default() }
    }

    async fn on_response(
        &mut self,
        partitions: Vec<TopicPartition>,
        result: Result<FetchResponse, ClientError>,
        now: Instant,
    ) {
        self.finished_fetches += 1;
        for partition in partitions {
            let outcome = match &result {
                Ok(response) => self.extract(&partition, response),
                Err(error) => Err(error.clone()),
            };
            let Some(position) = self.positions.get_mut(&partition) else { continue };
            position.is_in_flight = false;
            match outcome {
                Ok(fetched) => {
                    self.status.lock().failures.remove(&partition);
                    position.failures = 0;
                    if fetched.next_offset() > position.next {
                        position.last_served = self.finished_fetches;
                    }
                    position.next = fetched.next_offset();
                    if !fetched.is_empty() {
                        let _ = self.out.send(Ok(fetched)).await; // if the consumer is gone, `run` exits
                    }
                }
                Err(error) if error.is_retriable() => {
                    position.failures += 1;
                    position.retry_at = Some(now + backoff(position.failures));
                    self.should_refresh = true;
                    self.note_failure(&partition, error);
                }
                Err(error) => {
                    self.positions.remove(&partition);
                    let _ = self.out.send(Err(error)).await; // if the consumer is gone, `run` exits
                }
            }
        }
    }

    /// Extracts one partition's records from a fetch response.
    fn extract(&self, partition: &TopicPartition, response: &FetchResponse) -> Result<T, ClientError> {
        if response.error_code.is_error() {
            return Err(ClientError::rejected("Fetch", response.error_code, None));
        }
        let id = self.cluster.topic_id(&partition.topic);
        let topics =
            response.responses.iter().filter(|topic| is_same_topic(&partition.topic, id, &topic.topic, topic.topic_id));
        let mut parts = topics.flat_map(|topic| &topic.partitions);
        let Some(part) = parts.find(|part| part.partition_index == partition.index.0) else {
            return Err(ClientError::NoLeader(partition.to_string())); // omitted because the response was full
        };
        if part.error_code.is_error() {
            let node = part.current_leader.leader_id;
            let epoch = part.current_leader.leader_epoch;
            let endpoint = response.node_endpoints.iter().find(|endpoint| endpoint.node_id == node);
            let endpoint = endpoint.map(|endpoint| (endpoint.host.as_str(), endpoint.port));
            self.cluster.apply_hint(partition, node, epoch, endpoint);
            return Err(partition_error(partition, part.error_code));
        }
        let from = self.positions.get(partition).map_or(Offset(0), |position| position.next);
        T::decode(partition, from, part)
    }

    fn refresh(&mut self) {
        self.is_refreshing = true;
        self.should_refresh = false;
        let topics: BTreeSet<Text> = self.positions.keys().map(|partition| partition.topic.clone()).collect();
        let cluster = self.cluster.clone();
        self.events.push(Box::pin(async move {
            let topics: Vec<Text> = topics.into_iter().collect();
            // Ignore a failed refresh. If a leader is still unknown, the metadata is refreshed again.
            let _ = cluster.refresh(&topics).await;
            FetcherEvent::Refreshed
        }));
    }
}

impl FetchPosition {
    fn is_due(&self, now: Instant) -> bool {
        !self.is_in_flight && self.retry_at.is_none_or(|retry_at| retry_at <= now)
    }
}

fn partition_error(partition: &TopicPartition, code: ErrorCode) -> ClientError {
    // Kafka's text for this code blames a disk, but a fetch also gets it if the remote store fails.
    let is_storage_error = code == ErrorCode::KafkaStorageError;
    let message = is_storage_error.then_some("the broker cannot read the records from its disk or the remote store");
    ClientError::rejected(partition, code, message)
}

/// Decodes a partition's fetched records. Skips records before offset `from`, and an incomplete last batch.
fn decode_records(
    partition: &TopicPartition,
    from: Offset,
    part: &PartitionData,
) -> Result<FetchedRecords, ClientError> {
    let high_watermark = Offset(part.high_watermark);
    let mut fetched = FetchedRecords { partition: partition.clone(), records: Vec::new(), next: from, high_watermark };
    let mut bytes = part.records.as_ref().map(Records::bytes).cloned().unwrap_or_default();
    let corrupt = |offset, error| ClientError::undecodable(partition, offset, error);
    while let Some(batch) = next_batch(&mut bytes).map_err(|error| corrupt(fetched.next, error))? {
        let is_new = |record: &Record| record.offset >= from;
        if !batch.header().attributes.is_control() {
            let records = batch.verify().and_then(|()| batch.records()?.collect::<Result<Vec<_>, _>>());
            let records = records.map_err(|error| corrupt(batch.header().base_offset, error))?;
            fetched.records.extend(records.into_iter().filter(is_new));
        }
        fetched.next = fetched.next.max(batch.header().next_offset());
    }
    Ok(fetched)
}

/// Splits off the next complete batch, if any.
pub(super) fn next_batch(bytes: &mut Bytes) -> Result<Option<Batch>, RecordError> {
    let batch = match Batch::split_from(bytes) {
        Ok(batch) => batch,
        Err(RecordError::Truncated { .. }) => return Ok(None),
        Err(error) => return Err(error),
    };

    // No checksum covers the base offset. Trusting one that is too high would skip all records up to it.
    let end = batch.header().next_offset();
    match BatchHeader::parse(bytes) {
        Ok(next) if next.base_offset < end => Err(RecordError::Overlap { end: end.0, next: next.base_offset.0 }),
        _ => Ok(Some(batch)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::PartitionIndex;

    #[test]
    fn a_storage_error_does_not_blame_only_the_disk() {
        let partition = TopicPartition::new(&"clicks".into(), PartitionIndex(0));
        let describe = |code| partition_error(&partition, code).to_string();
        assert!(describe(ErrorCode::KafkaStorageError).contains("remote store"));
        assert!(!describe(ErrorCode::NotLeaderOrFollower).contains("remote store"));
    }
}
