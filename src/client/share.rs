//! A member of a share group that consumes one topic, and the reader that the console commands build on it.
//!
//! The member ignores its assignment and fetches from every partition. Brokers allow that, because locks, not
//! assignments, keep two members from getting the same record.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::batches::{ConsumedRecord, FetchedBatches, ReaderWorkers};
use super::consumer::Fetched;
use super::coordinator::check_code;
use super::limits::{MAX_READER_CHUNK_BYTES, MAX_READER_CHUNK_RECORDS};
use super::reader::RecordChunk;
use super::{BrokerConnection, ClientError, Coordinator, KafkaCluster, TopicPartition, backoff};
use crate::base::ids::{NodeId, Offset, PartitionIndex, TopicId};
use crate::kafka_wire::messages::fetch::PartitionData;
use crate::kafka_wire::messages::share_acknowledge::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch, ShareAcknowledgeRequest,
};
use crate::kafka_wire::messages::share_fetch::{
    AcquiredRecords, FetchPartition, FetchTopic, ForgottenTopic, ShareFetchRequest,
};
use crate::kafka_wire::messages::share_group_heartbeat::ShareGroupHeartbeatRequest;
use crate::kafka_wire::{ErrorCode, Text};

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3);
/// The timeout of a request. It exceeds the time for which a broker waits for the group's state to be stored.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the reader retries while a leader or the coordinator is unavailable.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long one broker may delay a fetch of the reader.
const FETCH_WAIT: Duration = Duration::from_millis(100);
/// How long a reader that stops at the end waits for records that other members have locked.
const DRAIN_WAIT: Duration = Duration::from_secs(2);
const FETCH_BYTES: i32 = 1 << 20;
/// The acquire mode in which `max_records` is a strict limit.
const RECORD_LIMIT_MODE: i8 = 1;

/// The outcome that a member reports for a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Acknowledgement {
    Accept = 1,
    Release = 2,
    Reject = 3,
}

/// The first and the last offset of a range, and the outcome of its records.
type AcknowledgedRange = (i64, i64, Acknowledgement);

/// The records that one fetch has locked in one partition.
pub struct ShareDelivery {
    pub node: NodeId,
    pub partition: PartitionIndex,
    /// The locked offsets. Some may have no record, for example because they hold a transaction marker.
    pub ranges: Vec<AcquiredRecords>,
    batches: FetchedBatches,
}

impl ShareDelivery {
    /// Returns the next locked record.
    pub fn next_record(&mut self) -> Result<Option<ConsumedRecord>, ClientError> {
        while let Some(consumed) = self.batches.next_record()? {
            if self.is_locked(consumed.record.offset) {
                return Ok(Some(consumed));
            }
        }
        Ok(None)
    }

    fn is_locked(&self, offset: Offset) -> bool {
        self.ranges.iter().any(|it| (it.first_offset..=it.last_offset).contains(&offset.0))
    }

    /// Returns the locked records of the next chunk, and the last offset that the chunk covers. Other records also
    /// count towards its size, so that one call cannot decompress many large batches.
    fn next_chunk(&mut self) -> Result<(Vec<ConsumedRecord>, i64), ClientError> {
        let mut records = Vec::new();
        let mut bytes = 0;
        while let Some(consumed) = self.batches.next_record()? {
            let offset = consumed.record.offset;
            bytes += consumed.size();
            if self.is_locked(offset) {
                records.push(consumed);
            }
            if bytes >= MAX_READER_CHUNK_BYTES {
                return Ok((records, offset.0));
            }
        }
        Ok((records, i64::MAX))
    }
}

/// A member of a share group. Dropping it closes its connections, which releases its locks.
pub struct ShareMember {
    cluster: KafkaCluster,
    group: Text,
    topic: Text,
    id: Text,
    epoch: i32,
    next_heartbeat: Instant,
    sessions: BTreeMap<NodeId, Session>,
}

struct Session {
    connection: BrokerConnection,
    epoch: i32,
    topic: TopicId,
    partitions: BTreeSet<i32>,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.connection.close();
    }
}

impl ShareMember {
    pub fn new(cluster: &KafkaCluster, group: Text, topic: Text, id: Text) -> Self {
        let cluster = cluster.clone();
        let sessions = BTreeMap::new();
        Self { cluster, group, topic, id, epoch: 0, next_heartbeat: Instant::now(), sessions }
    }

    /// Joins the group or stays in it, and refreshes the partition leaders. Does nothing until that is due.
    pub async fn heartbeat(&mut self, timeout: Duration) -> Result<(), ClientError> {
        if Instant::now() < self.next_heartbeat {
            return Ok(());
        }
        self.cluster.refresh(std::slice::from_ref(&self.topic)).await?;
        self.epoch = match self.send_heartbeat(self.epoch, timeout).await {
            Err(error) if matches!(error.code(), Some(ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch)) => {
                self.send_heartbeat(0, timeout).await?
            }
            result => result?,
        };
        self.next_heartbeat = Instant::now() + HEARTBEAT_INTERVAL;
        Ok(())
    }

    async fn send_heartbeat(&self, member_epoch: i32, timeout: Duration) -> Result<i32, ClientError> {
        let request = ShareGroupHeartbeatRequest {
            group_id: self.group.clone(),
            member_id: self.id.clone(),
            member_epoch,
            subscribed_topic_names: Some(vec![self.topic.clone()]),
            ..Default::default()
        };
        let send = async |coordinator: &Coordinator| {
            let response = coordinator.0.call(&request, REQUEST_TIMEOUT).await?;
            match response.error_code {
                ErrorCode::None => Ok(response.member_epoch),
                code => Err(ClientError::rejected(&self.group, code, response.error_message.as_deref())),
            }
        };
        self.cluster.with_coordinator(&self.group, timeout, send).await
    }

    /// Returns the brokers that lead partitions of the topic.
    pub fn leaders(&self) -> BTreeSet<NodeId> {
        let partitions = self.cluster.topic(&self.topic).into_iter().flat_map(|topic| topic.partitions.into_values());
        partitions.filter_map(|partition| partition.leader).collect()
    }

    /// Locks up to `max_records` in the partitions that `node` leads. An error ends the session and its locks.
    pub async fn fetch(
        &mut self,
        node: NodeId,
        max_records: i32,
        max_wait: Duration,
    ) -> Result<Vec<ShareDelivery>, ClientError> {
        let result = self.try_fetch(node, max_records, max_wait).await;
        if result.is_err() {
            self.end_session(node);
        }
        result
    }

    /// Releases the member's locks on a broker, and makes the next heartbeat due.
    pub fn end_session(&mut self, node: NodeId) {
        self.sessions.remove(&node);
        self.next_heartbeat = Instant::now();
    }

    async fn try_fetch(
        &mut self,
        node: NodeId,
        max_records: i32,
        max_wait: Duration,
    ) -> Result<Vec<ShareDelivery>, ClientError> {
        let missing = || ClientError::rejected(&self.topic, ErrorCode::UnknownTopicOrPartition, None);
        let topic = self.cluster.topic(&self.topic).ok_or_else(missing)?;
        let mut session = match self.sessions.remove(&node).filter(|session| session.topic == topic.id) {
            Some(session) => session,
            None => {
                let connection = self.cluster.dial(node).await?;
                Session { connection, epoch: 0, topic: topic.id, partitions: BTreeSet::new() }
            }
        };
        let led = topic.partitions.iter().filter(|(_, it)| it.leader == Some(node)).map(|(index, _)| index.0);
        let before = std::mem::replace(&mut session.partitions, led.collect());
        let added = session.partitions.difference(&before);
        let added = added.map(|index| FetchPartition { partition_index: *index, ..Default::default() }).collect();
        let removed = before.difference(&session.partitions).copied().collect();
        let request = ShareFetchRequest {
            group_id: Some(self.group.clone()),
            member_id: Some(self.id.clone()),
            share_session_epoch: session.epoch,
            max_wait_ms: max_wait.as_millis() as i32,
            max_bytes: FETCH_BYTES,
            max_records,
            batch_size: max_records,
            share_acquire_mode: RECORD_LIMIT_MODE,
            topics: vec![FetchTopic { topic_id: topic.id.0, partitions: added, ..Default::default() }],
            forgotten_topics_data: vec![ForgottenTopic {
                topic_id: topic.id.0,
                partitions: removed,
                ..Default::default()
            }],
            ..Default::default()
        };
        let response = session.connection.call(&request, max_wait + REQUEST_TIMEOUT).await?;
        check_code(&self.group, response.error_code)?;
        let mut deliveries = Vec::new();
        for data in response.responses.into_iter().flat_map(|topic| topic.partitions) {
            let partition = TopicPartition::new(&self.topic, PartitionIndex(data.partition_index));
            check_code(&partition, data.error_code)?;
            let Some(first) = data.acquired_records.first() else { continue };
            let records = PartitionData { records: Some(data.records), ..Default::default() };
            let batches = FetchedBatches::decode(&partition, Offset(first.first_offset), &records)?;
            deliveries.push(ShareDelivery { node, partition: partition.index, ranges: data.acquired_records, batches });
        }
        session.epoch += 1;
        self.sessions.insert(node, session);
        Ok(deliveries)
    }

    /// Acknowledges ascending ranges of locked offsets. After an error, the outcome is unknown.
    pub async fn acknowledge(
        &mut self,
        (node, partition): (NodeId, PartitionIndex),
        ranges: impl IntoIterator<Item = AcknowledgedRange>,
    ) -> Result<(), ClientError> {
        let ended = || ClientError::rejected(&self.group, ErrorCode::ShareSessionNotFound, None);
        let mut session = self.sessions.remove(&node).ok_or_else(ended)?;
        let batches = ranges.into_iter().map(|(first_offset, last_offset, kind)| AcknowledgementBatch {
            first_offset,
            last_offset,
            acknowledge_types: vec![kind as i8],
            ..Default::default()
        });
        let partition_index = partition.0;
        let acknowledgement_batches = batches.collect();
        let partitions = vec![AcknowledgePartition { partition_index, acknowledgement_batches, ..Default::default() }];
        let request = ShareAcknowledgeRequest {
            group_id: Some(self.group.clone()),
            member_id: Some(self.id.clone()),
            share_session_epoch: session.epoch,
            topics: vec![AcknowledgeTopic { topic_id: session.topic.0, partitions, ..Default::default() }],
            ..Default::default()
        };
        let response = session.connection.call(&request, REQUEST_TIMEOUT).await?;
        check_code(&self.group, response.error_code)?;
        session.epoch += 1;
        self.sessions.insert(node, session);
        let result = response.responses.iter().flat_map(|topic| &topic.partitions).next();
        check_code(TopicPartition::new(&self.topic, partition), result.ok_or(ClientError::NoResponse)?.error_code)
    }

    /// Releases all locks and leaves the group. If the coordinator does not respond, the membership expires later.
    pub async fn leave(mut self) {
        self.sessions.clear();
        drop(self.send_heartbeat(-1, HEARTBEAT_INTERVAL).await);
    }
}

/// Reads a topic as a member of a share group. It is used like a `TopicReader`, and a commit accepts the records.
pub(crate) struct ShareReader {
    member: ShareMember,
    workers: ReaderWorkers,
    follow: bool,
    remaining_records: u64,
    /// The brokers that the current round has not fetched from yet.
    round: BTreeSet<NodeId>,
    deliveries: VecDeque<ShareDelivery>,
    /// The ranges that the next commit accepts, and where they are locked.
    uncommitted: Option<((NodeId, PartitionIndex), Vec<AcknowledgedRange>)>,
}

impl ShareReader {
    pub(crate) fn new(member: ShareMember, workers: ReaderWorkers, follow: bool, max_records: Option<u64>) -> Self {
        let remaining_records = max_records.unwrap_or(u64::MAX);
        Self {
            member,
            workers,
            follow,
            remaining_records,
            round: BTreeSet::new(),
            deliveries: VecDeque::new(),
            uncommitted: None,
        }
    }

    /// Returns the next records, or `None` once the group has no more for this member.
    pub(crate) async fn next(&mut self) -> Result<Option<RecordChunk>, ClientError> {
        let idle_since = Instant::now();
        let mut failing_since = None;
        let mut failures = 0;
        while self.remaining_records > 0 {
            if !self.deliveries.is_empty() {
                let chunk = self.take_chunk().await?;
                if !chunk.records.is_empty() {
                    return Ok(Some(chunk));
                }
                self.commit().await?;
                continue;
            }
            match self.fetch(idle_since).await {
                Ok(false) => break,
                Ok(true) if self.round.is_empty() => (failing_since, failures) = (None, 0),
                Ok(true) => {}
                Err(error) if !error.is_retriable() => return Err(error),
                Err(error) if failing_since.get_or_insert_with(Instant::now).elapsed() >= RETRY_TIMEOUT => {
                    return Err(ClientError::Expired { last: Box::new(error) });
                }
                Err(_) => {
                    failures += 1;
                    sleep(backoff(failures)).await;
                }
            }
        }
        Ok(None)
    }

    /// Fetches from the next broker. Returns false if the reader has reached the end.
    async fn fetch(&mut self, idle_since: Instant) -> Result<bool, ClientError> {
        self.member.heartbeat(RETRY_TIMEOUT).await?;
        if self.round.is_empty() {
            self.round = self.member.leaders();
        }
        let node = self.round.pop_first().ok_or_else(|| ClientError::NoLeader(self.member.topic.to_string()))?;
        let max_records = self.remaining_records.min(MAX_READER_CHUNK_RECORDS as u64) as i32;
        self.deliveries = self.member.fetch(node, max_records, FETCH_WAIT).await?.into();
        Ok(self.follow || !self.deliveries.is_empty() || !self.round.is_empty() || !self.is_drained(idle_since).await?)
    }

    /// Returns whether every record is finished, or has been unavailable to this member for `DRAIN_WAIT`.
    async fn is_drained(&self, idle_since: Instant) -> Result<bool, ClientError> {
        let ShareMember { cluster, group, topic, .. } = &self.member;
        let describe = async |coordinator: &Coordinator| coordinator.describe(std::slice::from_ref(group)).await;
        let lags = cluster.with_coordinator(group, RETRY_TIMEOUT, describe).await?.pop().map(|it| it.unfinished);
        let mut is_finished = true;
        for index in cluster.topic(topic).into_iter().flat_map(|topic| topic.partitions.into_keys()) {
            let partition = TopicPartition::new(topic, index);
            // The lag is unknown until the partition's leader has stored where the group starts.
            let lag = lags.as_ref().and_then(|lags| lags.get(&partition));
            is_finished &= *lag.ok_or_else(|| ClientError::NoLeader(partition.to_string()))? == 0;
        }
        Ok(is_finished || idle_since.elapsed() >= DRAIN_WAIT)
    }

    /// Decodes records of the oldest delivery, and marks their offsets for the next commit.
    async fn take_chunk(&mut self) -> Result<RecordChunk, ClientError> {
        let mut delivery = self.deliveries.pop_front().ok_or(ClientError::Closed)?;
        let decode = move || {
            let chunk = delivery.next_chunk();
            (delivery, chunk)
        };
        let (mut delivery, chunk) = self.workers.compute(decode).await;
        let (records, last) = chunk?;
        let read = delivery.ranges.iter().filter(|range| range.first_offset <= last);
        let accepted = read.map(|range| (range.first_offset, range.last_offset.min(last), Acknowledgement::Accept));
        let partition = delivery.partition;
        let accepted: Vec<_> = accepted.collect();
        self.uncommitted = (!accepted.is_empty()).then_some(((delivery.node, partition), accepted));
        delivery.ranges.retain(|range| range.last_offset > last);
        if let Some(range) = delivery.ranges.first_mut() {
            range.first_offset = range.first_offset.max(last + 1);
            self.deliveries.push_front(delivery);
        }
        self.remaining_records = self.remaining_records.saturating_sub(records.len() as u64);
        Ok(RecordChunk { partition, records })
    }

    /// Accepts the records that `next` has returned. Returns `false` if they may be delivered again.
    pub(crate) async fn commit(&mut self) -> Result<bool, ClientError> {
        let Some((lock, ranges)) = self.uncommitted.take() else { return Ok(true) };
        match self.member.acknowledge(lock, ranges).await {
            Err(error) if error.is_retriable() || error.code() == Some(ErrorCode::InvalidRecordState) => {
                self.deliveries.clear();
                self.member.end_session(lock.0);
                Ok(false)
            }
            result => result.map(|()| true),
        }
    }

    pub(crate) async fn close(self) {
        self.member.leave().await;
    }
}
