//! The producer's background task. Owns the partition queues, sends their batches to the leaders and retries failures.
//!
//! Requests to a broker are sent in the order in which their batches were taken, with at most five in flight. Slow
//! operations (connecting, refreshing metadata, awaiting a response) run as futures in one set, and complete as events.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::queue::{BaseSequence, MAX_IN_FLIGHT_PRODUCE_REQUESTS, PartitionQueue, ProducerIdentity};
use super::{PendingRecord, ProducerOptions, WriteSettings};
use crate::base::executor::BoxFuture;
use crate::base::ids::{NodeId, Offset, PartitionIndex, ProducerEpoch, ProducerId, Uuid};
use crate::client::metadata::is_same_topic;
use crate::client::pool::ConnectionPool;
use crate::client::{BrokerConnection, ClientError, KafkaCluster, TopicPartition};
use crate::kafka_wire::messages::init_producer_id::InitProducerIdRequest;
use crate::kafka_wire::messages::produce::{
    PartitionProduceData, PartitionProduceResponse, ProduceRequest, ProduceResponse, TopicProduceData,
};
use crate::kafka_wire::{ErrorCode, Text};
use crate::record::compression::Compression;
use crate::record::{Batch, Codec};

/// The interval for checking backoffs and delivery timeouts while records are undelivered.
const TICK: Duration = Duration::from_millis(10);

/// The minimum interval between metadata refreshes.
const REFRESH_BACKOFF: Duration = Duration::from_millis(50);

/// How long the producer waits for a response before it refreshes the metadata to look for a new leader.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// Extra time to wait beyond a request's `timeout_ms`, so that the broker's own timeout error can arrive first.
const RESPONSE_GRACE: Duration = Duration::from_secs(1);

const ACKS_ALL: i16 = -1;
const ACKS_LEADER: i16 = 1;

/// The maximum number of records that the task takes from its input channel in one loop iteration.
const MAX_INBOX_DRAIN: usize = 1024;

pub(super) struct Sender {
    cluster: KafkaCluster,
    options: ProducerOptions,
    settings: WriteSettings,
    inbox: mpsc::Receiver<(TopicPartition, PendingRecord)>,
    queues: BTreeMap<TopicPartition, PartitionQueue>,
    pool: ConnectionPool,
    events: FuturesUnordered<BoxFuture<'static, ProducerEvent>>,
    is_init_in_flight: bool,
    is_refreshing: bool,
    should_refresh: bool,
    refresh_at: Instant,
}

enum ProducerEvent {
    ProducerId(Result<ProducerIdentity, ClientError>),
    Refreshed,
    Connected { node: NodeId, result: Result<BrokerConnection, ClientError> },
    Response { node: NodeId, sent: Vec<SentBatch>, result: Result<ProduceResponse, ClientError> },
}

/// A batch that is part of a produce request.
struct SentBatch {
    partition: TopicPartition,
    sequence: BaseSequence,
    records: Bytes,
}

impl Sender {
    pub(super) fn new(
        cluster: KafkaCluster,
        options: ProducerOptions,
        settings: WriteSettings,
        inbox: mpsc::Receiver<(TopicPartition, PendingRecord)>,
    ) -> Self {
        Self {
            cluster,
            options,
            settings,
            inbox,
            queues: BTreeMap::new(),
            pool: ConnectionPool::default(),
            events: FuturesUnordered::new(),
            is_init_in_flight: false,
            is_refreshing: false,
            should_refresh: false,
            refresh_at: Instant::now(),
        }
    }

    pub(super) async fn run(mut self) {
        let mut records = Vec::with_capacity(MAX_INBOX_DRAIN);
        loop {
            let is_idle = self.queues.values().all(PartitionQueue::is_idle);
            tokio::select! {
                biased;
                Some(event) = self.events.next(), if !self.events.is_empty() => self.on_event(event),
                taken = self.inbox.recv_many(&mut records, MAX_INBOX_DRAIN) => {
                    if taken == 0 {
                        return; // the producer was dropped, so no deliveries are awaited
                    }
                    for (partition, record) in records.drain(..) {
                        self.queues.entry(partition).or_insert_with(PartitionQueue::new).push(record);
                    }
                }
                () = sleep(TICK), if !is_idle => {}
            }
            self.step();
        }
    }

    fn on_event(&mut self, event: ProducerEvent) {
        let now = Instant::now();
        match event {
            ProducerEvent::ProducerId(result) => self.on_producer_id(result),
            ProducerEvent::Refreshed => {
                self.is_refreshing = false;
                self.refresh_at = now + REFRESH_BACKOFF;
            }
            ProducerEvent::Connected { node, result } => {
                self.should_refresh |= result.is_err();
                self.pool.on_connected(node, result, now);
            }
            ProducerEvent::Response { node, sent, result } => {
                self.pool.on_response(node);
                self.on_response(sent, result, now);
            }
        }
    }

    /// Fails timed-out records, sends the batches that are ready, and requests a producer id or metadata if needed.
    fn step(&mut self) {
        let now = Instant::now();
        self.queues.values_mut().for_each(|queue| queue.expire(now));
        if self.queues.values().any(PartitionQueue::needs_identity) && !self.is_init_in_flight {
            self.request_producer_id();
        }
        self.close_stalled(now);
        while self.send_round(now) {}
        if self.should_refresh && !self.is_refreshing && self.refresh_at <= now {
            self.refresh();
        }
    }

    fn request_producer_id(&mut self) {
        self.is_init_in_flight = true;
        let cluster = self.cluster.clone();
        let timeout = self.options.request_timeout;
        self.events.push(Box::pin(async move {
            let result = init_producer_id(&cluster, timeout).await;
            if result.is_err() {
                sleep(REFRESH_BACKOFF).await;
            }
            ProducerEvent::ProducerId(result)
        }));
    }

    fn on_producer_id(&mut self, result: Result<ProducerIdentity, ClientError>) {
        self.is_init_in_flight = false;
        match result {
            Ok(identity) => {
                let waiting = self.queues.values_mut().filter(|queue| queue.needs_identity());
                waiting.for_each(|queue| queue.set_identity(identity));
            }
            // The user may write to no topic, so there is no reason to wait for the delivery timeout.
            Err(error) if error.code() == Some(ErrorCode::ClusterAuthorizationFailed) => {
                self.queues.values_mut().for_each(|queue| queue.fail_waiting(&error));
            }
            Err(error) => self.queues.values_mut().for_each(|queue| queue.record_error(&error)),
        }
    }

    /// If a response is overdue, closes connections on which batches are waiting for a broker that is no longer leader.
    fn close_stalled(&mut self, now: Instant) {
        if !now.checked_sub(STALL_TIMEOUT).is_some_and(|cutoff| self.pool.has_request_before(cutoff)) {
            return;
        }
        self.should_refresh = true;
        for (partition, queue) in &self.queues {
            if let Some(leader) =
                queue.in_flight_leader().filter(|_| queue.has_leader_moved(self.cluster.leader(partition)))
            {
                self.pool.close(leader.node);
            }
        }
    }

    /// Sends at most one batch per partition. Returns whether anything was sent.
    fn send_round(&mut self, now: Instant) -> bool {
        let mut requests: BTreeMap<NodeId, (BrokerConnection, Vec<SentBatch>)> = BTreeMap::new();
        let mut unreachable = BTreeSet::new();
        for (partition, queue) in self.queues.iter_mut().filter(|(_, queue)| queue.has_sendable()) {
            let Some(leader) = self.cluster.leader(partition) else {
                queue.record_error(&ClientError::NoLeader(partition.to_string()));
                self.should_refresh = true;
                continue;
            };
            let Some(connection) = self.pool.ready(leader.node, MAX_IN_FLIGHT_PRODUCE_REQUESTS) else {
                self.should_refresh |= self.pool.is_failing(leader.node);
                unreachable.insert(leader.node);
                continue;
            };
            if let Some((sequence, records)) = queue.take(leader, self.options.batch_bytes, now) {
                let (_, sent) = requests.entry(leader.node).or_insert_with(|| (connection, Vec::new()));
                sent.push(SentBatch { partition: partition.clone(), sequence, records });
            }
        }
        unreachable.into_iter().for_each(|node| self.dial(node, now));
        let has_sent = !requests.is_empty();
        for (node, (connection, sent)) in requests {
            self.send(node, &connection, sent, now);
        }
        has_sent
    }

    fn dial(&mut self, node: NodeId, now: Instant) {
        if self.pool.should_dial(node, now) {
            let cluster = self.cluster.clone();
            let connect = async move { ProducerEvent::Connected { node, result: cluster.dial(node).await } };
            self.events.push(Box::pin(connect));
        }
    }

    fn send(&mut self, node: NodeId, connection: &BrokerConnection, sent: Vec<SentBatch>, now: Instant) {
        let request = self.build_request(&sent);
        match connection.send(&request, now + self.options.request_timeout + RESPONSE_GRACE) {
            Ok(handle) => {
                self.pool.on_sent(node, now);
                self.events
                    .push(Box::pin(async move { ProducerEvent::Response { node, sent, result: handle.recv().await } }));
            }
            Err(error) => self.on_response(sent, Err(error), now),
        }
    }

    fn build_request(&self, sent: &[SentBatch]) -> ProduceRequest {
        let mut topics: Vec<TopicProduceData> = Vec::new();
        for batch in sent {
            let topic = &batch.partition.topic;
            if topics.last().is_none_or(|last| last.name != *topic) {
                let topic_id = self.cluster.topic_id(topic);
                topics.push(TopicProduceData { name: topic.clone(), topic_id, ..Default::default() });
            }
            let records = Some(compress(batch.records.clone(), self.settings.codec).into());
            let data = PartitionProduceData { index: batch.partition.index.0, records, ..Default::default() };
            topics.last_mut().expect("the Produce request should have a topic").partition_data.push(data);
        }
        let timeout_ms = i32::try_from(self.options.request_timeout.as_millis()).unwrap_or(i32::MAX);
        let acks = if self.settings.waits_for_isr { ACKS_ALL } else { ACKS_LEADER };
        ProduceRequest { acks, timeout_ms, topic_data: topics, ..Default::default() }
    }

    fn on_response(&mut self, sent: Vec<SentBatch>, result: Result<ProduceResponse, ClientError>, now: Instant) {
        for batch in sent {
            let result = match &result {
                Ok(response) => self.partition_result(&batch.partition, response),
                Err(error) => Err(error.clone()),
            };
            if let Some(queue) = self.queues.get_mut(&batch.partition) {
                self.should_refresh |= queue.on_result(batch.sequence, result, now);
            }
        }
    }

    /// Extracts one partition's base offset or error from a produce response.
    fn partition_result(&self, partition: &TopicPartition, response: &ProduceResponse) -> Result<Offset, ClientError> {
        let Some(part) = find_partition(partition, self.cluster.topic_id(&partition.topic), response) else {
            let cause = format!("the response does not contain {partition}");
            return Err(ClientError::Malformed { address: "the leader".to_owned(), cause });
        };
        if !part.error_code.is_error() {
            return Ok(Offset(part.base_offset));
        }
        let node = part.current_leader.leader_id;
        let epoch = part.current_leader.leader_epoch;
        let endpoint = response.node_endpoints.iter().find(|endpoint| endpoint.node_id == node);
        let address = endpoint.map(|endpoint| (endpoint.host.as_str(), endpoint.port));
        self.cluster.apply_hint(partition, node, epoch, address);
        Err(ClientError::rejected(partition, part.error_code, part.error_message.as_deref()))
    }

    fn refresh(&mut self) {
        self.is_refreshing = true;
        self.should_refresh = false;
        let busy = self.queues.iter().filter(|(_, queue)| !queue.is_idle());
        let topics: BTreeSet<Text> = busy.map(|(partition, _)| partition.topic.clone()).collect();
        let cluster = self.cluster.clone();
        self.events.push(Box::pin(async move {
            let topics: Vec<Text> = topics.into_iter().collect();
            // Ignore a failed refresh. If a leader is still unknown, the metadata is refreshed again.
            let _ = cluster.refresh(&topics).await;
            ProducerEvent::Refreshed
        }));
    }
}

/// Compresses an encoded, uncompressed batch.
fn compress(mut bytes: Bytes, codec: Codec) -> Bytes {
    if codec == Codec::None {
        return bytes;
    }
    let batch = Batch::split_from(&mut bytes).and_then(|batch| batch.recompress(Compression::new(codec), usize::MAX));
    batch.expect("the producer's own batch should be valid").parts().map(|part| &part[..]).concat().into()
}

fn find_partition<'a>(
    partition: &TopicPartition,
    id: Uuid,
    response: &'a ProduceResponse,
) -> Option<&'a PartitionProduceResponse> {
    let topics =
        response.responses.iter().filter(|topic| is_same_topic(&partition.topic, id, &topic.name, topic.topic_id));
    let mut parts = topics.flat_map(|topic| &topic.partition_responses);
    parts.find(|part| PartitionIndex(part.index) == partition.index)
}

async fn init_producer_id(cluster: &KafkaCluster, timeout: Duration) -> Result<ProducerIdentity, ClientError> {
    let request = InitProducerIdRequest { transactional_id: None, ..Default::default() };
    let response = cluster.call(&request, timeout).await?;
    if response.error_code.is_error() {
        return Err(ClientError::rejected("InitProducerId", response.error_code, None));
    }
    Ok(ProducerIdentity { id: ProducerId(response.producer_id), epoch: ProducerEpoch(response.producer_epoch) })
}
