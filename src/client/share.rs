//! A member of a share group that consumes one topic, and the reader that the console commands build on it.
//!
//! The member ignores its assignment and fetches from every partition. Brokers allow that, because locks, not
//! assignments, keep two members from getting the same record.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::batches::{ConsumedRecord, FetchedBatches, ReaderWorkers};
use super::coordinator::check_code;
use super::limits::{MAX_READER_CHUNK_BYTES, MAX_READER_CHUNK_RECORDS};
use super::outages::Outages;
use super::reader::{ReaderEvent, RecordChunk};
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
/// The pause after a round of fetches that returned nothing, while a partition cannot be read.
const OUTAGE_BACKOFF: Duration = Duration::from_millis(100);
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

/// The records that one fetch has locked, and the errors of the partitions that failed.
type FetchOutcome = (Vec<ShareDelivery>, BTreeMap<PartitionIndex, ClientError>);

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
        let outcome = self.try_fetch(node, max_records, max_wait).await;
        let result = outcome.and_then(|(deliveries, errors)| errors.into_values().next().map_or(Ok(deliveries), Err));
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
    ) -> Result<FetchOutcome, ClientError> {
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
        let mut errors = BTreeMap::new();
        for data in response.responses.into_iter().flat_map(|topic| topic.partitions) {
            let partition = TopicPartition::new(&self.topic, PartitionIndex(data.partition_index));
            if let Err(error) = check_code(&partition, data.error_code) {
                errors.insert(partition.index, error);
                continue;
            }
            let Some(first) = data.acquired_records.first() else { continue };
            let records = PartitionData { records: Some(data.records), ..Default::default() };
            let mut batches = FetchedBatches::new(&partition, Offset(first.first_offset));
            batches.add_batches(&records)?;
            deliveries.push(ShareDelivery { node, partition: partition.index, ranges: data.acquired_records, batches });
        }
        session.epoch += 1;
        self.sessions.insert(node, session);
        Ok((deliveries, errors))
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

/// Reads a topic as a member of a share group. It is used like a `TopicReader`, and a commit acknowledges the records.
pub(crate) struct ShareReader {
    member: ShareMember,
    workers: ReaderWorkers,
    follow: bool,
    /// What a commit does with the records.
    outcome: Acknowledgement,
    remaining_records: u64,
    has_returned_records: bool,
    is_finished: bool,
    outages: Outages,
    /// The brokers that the current round has not fetched from yet.
    round: BTreeSet<NodeId>,
    deliveries: VecDeque<ShareDelivery>,
    /// The ranges that the next commit acknowledges, and where they are locked.
    uncommitted: Option<((NodeId, PartitionIndex), Vec<AcknowledgedRange>)>,
}

impl ShareReader {
    pub(crate) fn new(member: ShareMember, workers: ReaderWorkers, follow: bool, max_records: Option<u64>) -> Self {
        let remaining_records = max_records.unwrap_or(u64::MAX);
        Self {
            member,
            workers,
            follow,
            outcome: Acknowledgement::Accept,
            remaining_records,
            has_returned_records: false,
            is_finished: false,
            outages: Outages::default(),
            round: BTreeSet::new(),
            deliveries: VecDeque::new(),
            uncommitted: None,
        }
    }

    pub(crate) fn with_outcome(self, outcome: Acknowledgement) -> Self {
        Self { outcome, ..self }
    }

    /// Returns the next event, or `None` once the group has no more records for this member.
    pub(crate) async fn next_event(&mut self) -> Result<Option<ReaderEvent>, ClientError> {
        let mut waiting_since = None;
        let mut failing_since = None;
        let mut failures = 0;
        while self.remaining_records > 0 && !self.is_finished {
            if !self.deliveries.is_empty() {
                let chunk = self.take_chunk().await?;
                if !chunk.records.is_empty() {
                    self.has_returned_records = true;
                    return Ok(Some(ReaderEvent::Records(chunk)));
                }
                self.commit().await?;
                continue;
            }
            if let Some(outages) = self.outages.take_report() {
                return Ok(Some(ReaderEvent::Outages(outages)));
            }
            match Box::pin(self.fetch(&mut waiting_since)).await {
                Ok(false) => self.is_finished = true,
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
        Ok(self.outages.take_report().map(ReaderEvent::Outages))
    }

    /// Fetches from the next broker. Returns false if the reader has reached the end.
    async fn fetch(&mut self, waiting_since: &mut Option<Instant>) -> Result<bool, ClientError> {
        // Released records are available again at once. A second round would use up their deliveries.
        if self.round.is_empty() && self.has_returned_records && self.outcome == Acknowledgement::Release {
            self.outages.give_up_all();
            return Ok(false);
        }
        self.member.heartbeat(RETRY_TIMEOUT).await?;
        if self.round.is_empty() {
            self.start_round()?;
        }
        if let Some(node) = self.round.pop_first() {
            self.fetch_from(node).await?;
        }
        if !self.deliveries.is_empty() || !self.round.is_empty() {
            return Ok(true);
        }

        if !self.follow {
            self.outages.give_up_overdue();
        }
        if self.outages.has_waiting() || self.outages.has_final() {
            sleep(OUTAGE_BACKOFF).await;
            // If the refresh fails, the next round uses the cached leaders.
            let _ = self.member.cluster.refresh(std::slice::from_ref(&self.member.topic)).await;
        }
        Ok(self.follow || self.outages.has_waiting() || !self.is_drained(waiting_since).await?)
    }

    /// Lists the leaders to fetch from, and notes the partitions that have none.
    fn start_round(&mut self) -> Result<(), ClientError> {
        let name = &self.member.topic;
        let topic = self.member.cluster.topic(name).ok_or_else(|| ClientError::NoLeader(name.to_string()))?;
        for (index, _) in topic.partitions.iter().filter(|(_, partition)| partition.leader.is_none()) {
            self.outages.record(*index, None, ClientError::NoLeader(TopicPartition::new(name, *index).to_string()));
        }
        self.round = self.member.leaders();
        Ok(())
    }

    /// Locks records on one broker, and notes which of its partitions failed.
    async fn fetch_from(&mut self, node: NodeId) -> Result<(), ClientError> {
        let topic = self.member.cluster.topic(&self.member.topic);
        let partitions = topic.into_iter().flat_map(|topic| topic.partitions);
        let led: Vec<_> = partitions.filter(|(_, it)| it.leader == Some(node)).map(|(index, _)| index).collect();
        let max_records = self.remaining_records.min(MAX_READER_CHUNK_RECORDS as u64) as i32;
        let (deliveries, mut errors) = match self.member.try_fetch(node, max_records, FETCH_WAIT).await {
            Ok(outcome) => outcome,
            Err(error) if error.is_retriable() => (Vec::new(), led.iter().map(|it| (*it, error.clone())).collect()),
            Err(error) => return Err(error),
        };

        // A new session starts with the current leaders, but ending this one would release its deliveries.
        if !errors.is_empty() && deliveries.is_empty() {
            self.member.end_session(node);
        }
        for index in led {
            match errors.remove(&index) {
                Some(error) if !error.is_retriable() => return Err(error),
                Some(error) => self.outages.record(index, None, error),
                None => self.outages.clear(index),
            }
        }
        self.deliveries = deliveries.into();
        Ok(())
    }

    /// Returns whether every record is finished, or has been unavailable to this member for `DRAIN_WAIT`.
    ///
    /// That time starts when the lag of all readable partitions is known. Until then, a fetch can be empty only because
    /// the leader is still loading the group's state, which may take longer than `DRAIN_WAIT`.
    async fn is_drained(&self, waiting_since: &mut Option<Instant>) -> Result<bool, ClientError> {
        let ShareMember { cluster, group, topic, .. } = &self.member;

        // The lag of an unreadable partition never reaches zero, and may be unknown.
        let partitions = cluster.topic(topic).into_iter().flat_map(|topic| topic.partitions.into_keys());
        let readable: Vec<PartitionIndex> = partitions.filter(|index| !self.outages.is_final(*index)).collect();
        if readable.is_empty() {
            return Ok(true);
        }

        let describe = async |coordinator: &Coordinator| coordinator.describe(std::slice::from_ref(group)).await;
        let lags = cluster.with_coordinator(group, RETRY_TIMEOUT, describe).await?.pop().map(|it| it.unfinished);
        let mut is_finished = true;
        for index in readable {
            let partition = TopicPartition::new(topic, index);
            // The lag is unknown until the partition's leader has stored where the group starts.
            let lag = lags.as_ref().and_then(|lags| lags.get(&partition));
            is_finished &= *lag.ok_or_else(|| ClientError::NoLeader(partition.to_string()))? == 0;
        }
        Ok(is_finished || waiting_since.get_or_insert_with(Instant::now).elapsed() >= DRAIN_WAIT)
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
        let read = read.map(|range| (range.first_offset, range.last_offset.min(last)));
        let outcomes = assign_outcomes(read, records.iter().map(|consumed| consumed.record.offset.0), self.outcome);
        let partition = delivery.partition;
        self.uncommitted = (!outcomes.is_empty()).then_some(((delivery.node, partition), outcomes));
        delivery.ranges.retain(|range| range.last_offset > last);
        if let Some(range) = delivery.ranges.first_mut() {
            range.first_offset = range.first_offset.max(last + 1);
            self.deliveries.push_front(delivery);
        }
        self.remaining_records = self.remaining_records.saturating_sub(records.len() as u64);
        Ok(RecordChunk { partition, records })
    }

    /// Acknowledges the records that `next_event` has returned. Returns `false` if their locks were lost.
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

/// Gives `outcome` to the ascending offsets of records, and accepts the other locked offsets. Those hold transaction
/// markers or nothing, so rejecting them would write dead letters for records that do not exist.
fn assign_outcomes(
    locked: impl Iterator<Item = (i64, i64)>,
    record_offsets: impl Iterator<Item = i64>,
    outcome: Acknowledgement,
) -> Vec<AcknowledgedRange> {
    let mut record_offsets = record_offsets.peekable();
    let mut ranges: Vec<AcknowledgedRange> = Vec::new();
    let mut add = |first: i64, last: i64, kind: Acknowledgement| match ranges.last_mut() {
        _ if first > last => {}
        Some(previous) if previous.1 + 1 == first && previous.2 == kind => previous.1 = last,
        _ => ranges.push((first, last, kind)),
    };
    for (mut next, last) in locked {
        while let Some(offset) = record_offsets.next_if(|offset| *offset <= last) {
            add(next, offset - 1, Acknowledgement::Accept);
            add(offset, offset, outcome);
            next = offset + 1;
        }
        add(next, last, Acknowledgement::Accept);
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::Acknowledgement::{Accept, Reject};
    use super::assign_outcomes;

    #[test]
    fn only_offsets_with_a_record_are_rejected() {
        let assign = |outcome| assign_outcomes([(0, 4), (7, 8)].into_iter(), [1, 2, 4, 7].into_iter(), outcome);
        let expected = [(0, 0, Accept), (1, 2, Reject), (3, 3, Accept), (4, 4, Reject), (7, 7, Reject), (8, 8, Accept)];
        assert_eq!(assign(Reject), expected);
        assert_eq!(assign(Accept), [(0, 4, Accept), (7, 8, Accept)]);
    }
}
