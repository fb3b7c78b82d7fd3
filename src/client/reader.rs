//! Reads one topic for the console commands, alone or as a member of a consumer group.
//!
//! The caller alternates between [`TopicReader::next`] and [`TopicReader::commit`], and prints each chunk of records
//! between the two. A rebalance happens only inside `next`, so a partition changes its owner only after its printed
//! records have been committed.
//!
//! Heartbeats are also sent only inside `next`. A caller that blocks for longer than the session timeout is removed
//! from the group. It then joins again, and continues from its own position if that is ahead of the committed offset.
//!
//! A partition that cannot be read does not delay the others. The reader reports it, and keeps trying. It gives the
//! partition up at a corrupt batch, or after a while if it does not follow.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::batches::{ConsumedRecord, FetchedBatches, ReaderWorkers};
use super::consumer::Fetched;
use super::limits::{MAX_READER_CHUNK_BYTES, MAX_READER_CHUNK_RECORDS};
use super::membership::{Membership, PartitionOffsets};
use super::outages::{LEADER_TIMEOUT, Outage, Outages};
use super::{ClientError, Consumer, KafkaCluster, OffsetSpec, TopicPartition};
use crate::base::clock::WallMillis;
use crate::base::ids::{Offset, PartitionIndex, TopicId};
use crate::kafka_wire::{ErrorCode, Text};

/// The interval between heartbeats, and between checks for new partitions.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// How long the reader waits for records before it looks at the partitions that fail.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);

/// How long the first lookup of offsets retries a partition. The other partitions wait for it.
const FIRST_LOOKUP_TIME: Duration = Duration::from_millis(200);

/// Where to start in a partition without a committed offset. The result is limited to the offsets that exist.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StartPosition {
    Offset(Offset),
    /// This many offsets before the end.
    BeforeEnd(u64),
    Timestamp(WallMillis),
}

/// Where a reader that does not follow stops in a partition, if that is before the partition's end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EndPosition {
    /// Before this offset.
    Offset(Offset),
    /// Before the first record with this timestamp or a later one.
    Timestamp(WallMillis),
}

pub(crate) struct ReadOptions {
    pub topic: Text,
    /// The partitions to read, or none to read all. It must be empty if there is a group.
    pub partitions: Vec<PartitionIndex>,
    pub start: StartPosition,
    pub group: Option<Text>,
    /// Whether to commit the start position of a partition before any record is read from it, as Java's consumer does.
    pub commits_start: bool,
    /// Whether to wait for new records, instead of stopping at the current end of each partition.
    pub follow: bool,
    pub is_read_committed: bool,
    pub max_records: Option<u64>,
    pub auto_create: bool,
}

/// Consecutive records of one partition.
pub(crate) struct RecordChunk {
    pub partition: PartitionIndex,
    pub records: Vec<ConsumedRecord>,
}

pub(crate) enum ReaderEvent {
    Records(RecordChunk),
    /// The partitions that cannot be read have changed, and are now these.
    Outages(Vec<Outage>),
}

/// The offsets from which an assigned partition can continue, if its log still has them.
#[derive(Clone, Copy, Default)]
struct KnownOffsets {
    /// The position after the records that were returned but not committed.
    printed: Option<Offset>,
    committed: Option<Offset>,
    position: Option<Offset>,
}

/// The results of the offset lookups in one partition. A lookup by time is `None` if no record is that late.
#[derive(Clone, Copy)]
struct LogOffsets {
    first: Offset,
    latest: Offset,
    /// The end of what the reader's isolation level allows.
    readable_end: Offset,
    start_by_time: Option<Offset>,
    end_by_time: Option<Offset>,
}

pub(crate) struct TopicReader {
    cluster: KafkaCluster,
    options: ReadOptions,
    until: Option<EndPosition>,
    workers: ReaderWorkers,
    membership: Option<Membership>,
    topic_id: TopicId,
    /// The number of partitions when the reader was opened. Later partitions are read from their beginning.
    initial_partitions: usize,
    known_partitions: usize,
    needs_assignment: bool,
    next_check: Instant,
    consumer: Option<Consumer<FetchedBatches>>,
    fetched: Option<FetchedBatches>,
    /// The offset after the last returned record, for each assigned partition.
    positions: PartitionOffsets,
    /// The positions that have changed since the last commit.
    uncommitted: PartitionOffsets,
    /// The offset at which to stop, for each partition that has not reached it.
    ends: PartitionOffsets,
    /// The offset at which to stop, as it was first found. A rebalance must not move it, or a caller whose work causes
    /// new records would never finish.
    first_ends: PartitionOffsets,
    /// The assigned partitions that are not located, which means that their leaders have not returned their offsets.
    unlocated: BTreeMap<PartitionIndex, KnownOffsets>,
    outages: Outages,
    remaining_records: u64,
}

impl TopicReader {
    /// Looks up the topic. The first call of `next` joins the group.
    pub(crate) async fn open(cluster: &KafkaCluster, options: ReadOptions) -> Result<Self, ClientError> {
        let topic = cluster.wait_for_topic(&options.topic, options.auto_create, LEADER_TIMEOUT).await?;
        if let Some(missing) = options.partitions.iter().find(|index| !topic.partitions.contains_key(index)) {
            let partition = TopicPartition::new(&options.topic, *missing);
            return Err(ClientError::rejected(partition, ErrorCode::UnknownTopicOrPartition, None));
        }
        Ok(Self {
            cluster: cluster.clone(),
            until: None,
            workers: ReaderWorkers::Inline,
            membership: options.group.clone().map(|group| Membership::new(cluster, group, options.topic.clone())),
            topic_id: topic.id,
            initial_partitions: topic.partitions.len(),
            known_partitions: topic.partitions.len(),
            needs_assignment: true,
            next_check: Instant::now() + CHECK_INTERVAL,
            consumer: None,
            fetched: None,
            positions: PartitionOffsets::new(),
            uncommitted: PartitionOffsets::new(),
            ends: PartitionOffsets::new(),
            first_ends: PartitionOffsets::new(),
            unlocated: BTreeMap::new(),
            outages: Outages::default(),
            remaining_records: options.max_records.unwrap_or(u64::MAX),
            options,
        })
    }

    pub(crate) fn with_workers(self, workers: ReaderWorkers) -> Self {
        Self { workers, ..self }
    }

    pub(crate) fn with_end(self, until: Option<EndPosition>) -> Self {
        Self { until, ..self }
    }

    /// Like [`Self::next_event`], for a caller that waits for unreadable partitions, and fails if one is given up.
    pub(crate) async fn next(&mut self) -> Result<Option<RecordChunk>, ClientError> {
        loop {
            match Box::pin(self.next_event()).await? {
                None => return Ok(None),
                Some(ReaderEvent::Records(chunk)) => return Ok(Some(chunk)),
                Some(ReaderEvent::Outages(outages)) => {
                    if let Some(outage) = outages.into_iter().find(|outage| outage.is_final) {
                        return Err(outage.error);
                    }
                }
            }
        }
    }

    /// Returns the next event, or `None` at the end. The call may commit the records that earlier calls returned.
    /// If the call is cancelled, the caller may only close the reader.
    pub(crate) async fn next_event(&mut self) -> Result<Option<ReaderEvent>, ClientError> {
        let mut last_progress = Instant::now();
        while self.remaining_records > 0 {
            if !self.needs_assignment && Instant::now() >= self.next_check {
                self.check().await?;
                Box::pin(self.update_outages()).await?;
            }
            if self.needs_assignment {
                Box::pin(self.assign()).await?;
                last_progress = Instant::now();
            }
            if let Some(outages) = self.outages.take_report() {
                return Ok(Some(ReaderEvent::Outages(outages)));
            }
            if let Some(fetched) = self.fetched.take() {
                if let Some(chunk) = self.take_chunk(fetched).await {
                    return Ok(Some(ReaderEvent::Records(chunk)));
                }
                last_progress = Instant::now(); // the wait for a worker is not the leader's fault
            }
            self.commit().await?; // the position may have moved past transaction markers

            // A member that follows may get partitions in the next rebalance.
            let expects_partitions = self.options.follow && !self.outages.has_final();
            if self.ends.is_empty() && self.unlocated.is_empty() && !expects_partitions {
                break;
            }
            let result = self.wait_for_fetch().await;
            self.ensure_same_topic()?;
            match result {
                Some(Ok(fetched)) if self.ends.contains_key(&fetched.partition.index) => self.fetched = Some(fetched),
                Some(Ok(_)) => {}
                Some(Err(error)) => {
                    let ClientError::Record(partition, ..) = &error else { return Err(error) };
                    let index = partition.index;
                    self.give_up(index, error);
                }
                None => {
                    Box::pin(self.update_outages()).await?;
                    if !self.options.follow {
                        self.give_up_overdue(last_progress);
                    }
                }
            }
        }
        Ok(self.outages.take_report().map(ReaderEvent::Outages))
    }

    /// Fails if the topic's name now belongs to another topic. The consumer follows the name, so it would continue in
    /// that topic at the old offsets, and skip its first records.
    fn ensure_same_topic(&self) -> Result<(), ClientError> {
        let cached = self.cluster.topic_id(&self.options.topic);
        if cached.is_zero() || cached == self.topic_id.0 {
            return Ok(());
        }
        Err(ClientError::TopicReplaced(self.options.topic.to_string()))
    }

    /// Returns `None` if nothing arrives for `IDLE_INTERVAL`.
    async fn wait_for_fetch(&mut self) -> Option<Result<FetchedBatches, ClientError>> {
        match &mut self.consumer {
            Some(consumer) if !self.ends.is_empty() => timeout(IDLE_INTERVAL, consumer.next()).await.ok(),
            _ => {
                sleep(IDLE_INTERVAL).await;
                None
            }
        }
    }

    /// Notes which partitions the consumer fails to fetch, and tries again to start those that are not located.
    async fn update_outages(&mut self) -> Result<(), ClientError> {
        if let Some(consumer) = &self.consumer {
            for &index in self.ends.keys() {
                match consumer.failure(&TopicPartition::new(&self.options.topic, index)) {
                    Some(error) => self.outages.record(index, Some(self.positions[&index]), error),
                    None => self.outages.clear(index),
                }
            }
        }
        if self.unlocated.is_empty() || self.needs_assignment {
            return Ok(());
        }
        // If the refresh fails, the lookup uses the cached leaders.
        let _ = self.cluster.refresh(std::slice::from_ref(&self.options.topic)).await;
        self.locate(Duration::ZERO).await
    }

    /// Gives up the partitions that have failed for too long. It is only called while no records arrive, because the
    /// consumer makes no attempts while it waits for a slow caller.
    fn give_up_overdue(&mut self, last_progress: Instant) {
        self.outages.give_up_overdue();
        self.unlocated.retain(|index, _| !self.outages.is_final(*index));
        let is_stalled = last_progress.elapsed() >= LEADER_TIMEOUT;
        for index in self.ends.keys().copied().collect::<Vec<_>>() {
            if self.outages.is_final(index) {
                self.stop_reading(index);
            } else if is_stalled && !self.outages.has_waiting() {
                self.give_up(index, ClientError::NoResponse);
            }
        }
    }

    /// Gives up a partition after an error that is not retriable, unless the reader has already reached its end.
    fn give_up(&mut self, index: PartitionIndex, error: ClientError) {
        if self.ends.contains_key(&index) {
            self.outages.record(index, Some(self.positions[&index]), error);
            self.stop_reading(index);
        }
    }

    fn stop_reading(&mut self, index: PartitionIndex) {
        self.ends.remove(&index);
        if let Some(consumer) = &self.consumer {
            consumer.stop(TopicPartition::new(&self.options.topic, index));
        }
    }

    /// Commits all records that the reader has returned. Returns `false` if a rebalance prevented the commit.
    pub(crate) async fn commit(&mut self) -> Result<bool, ClientError> {
        // A commit names the topic, so it would apply the old positions to one that has replaced it.
        self.ensure_same_topic()?;
        if let Some(membership) = &mut self.membership
            && !self.uncommitted.is_empty()
            && !membership.commit(&self.uncommitted).await?
        {
            self.needs_assignment = true;
            return Ok(false);
        }
        self.uncommitted.clear();
        Ok(true)
    }

    /// Commits the last chunk only up to `offset`. Afterwards, the caller may only close the reader.
    pub(crate) async fn commit_before(
        &mut self,
        partition: PartitionIndex,
        offset: Offset,
    ) -> Result<bool, ClientError> {
        self.uncommitted.entry(partition).and_modify(|position| *position = offset.min(*position));
        self.commit().await
    }

    /// Leaves the group without committing.
    pub(crate) async fn close(self) {
        if let Some(membership) = self.membership {
            membership.leave().await;
        }
    }

    /// Sends a heartbeat, and checks whether the topic has been deleted or has new partitions.
    async fn check(&mut self) -> Result<(), ClientError> {
        if let Some(membership) = &mut self.membership {
            self.needs_assignment = !membership.heartbeat().await?;
        }
        let name = &self.options.topic;
        match self.cluster.refresh(std::slice::from_ref(name)).await {
            Err(error) if !error.is_retriable() => return Err(error),
            _ => {} // the cached metadata remains in use
        }
        self.ensure_same_topic()?;
        let deleted = || ClientError::rejected(name, ErrorCode::UnknownTopicOrPartition, Some("the topic was deleted"));
        let topic = self.cluster.topic(name).ok_or_else(deleted)?;
        if self.options.follow && self.options.partitions.is_empty() && topic.partitions.len() > self.known_partitions {
            self.known_partitions = topic.partitions.len();
            self.needs_assignment = true;
        }
        self.next_check = Instant::now() + CHECK_INTERVAL;
        Ok(())
    }

    /// Determines the partitions to read and their offsets, and starts to fetch them.
    async fn assign(&mut self) -> Result<(), ClientError> {
        (self.consumer, self.fetched) = (None, None);
        let (assigned, committed) = match &mut self.membership {
            Some(membership) => (membership.join().await?, membership.committed().await?),
            None if self.options.partitions.is_empty() => {
                ((0..self.known_partitions as i32).map(PartitionIndex).collect(), PartitionOffsets::new())
            }
            None => (self.options.partitions.clone(), PartitionOffsets::new()),
        };
        let positions = std::mem::take(&mut self.positions);
        let uncommitted = std::mem::take(&mut self.uncommitted);
        let unlocated = std::mem::take(&mut self.unlocated);
        self.ends.clear();
        self.outages.clear_waiting();
        for index in assigned.into_iter().filter(|index| !self.outages.is_final(*index)) {
            let earlier = unlocated.get(&index).copied().unwrap_or_default();
            let known = KnownOffsets {
                printed: uncommitted.get(&index).copied().or(earlier.printed),
                committed: committed.get(&index).copied(),
                position: positions.get(&index).copied().or(earlier.position),
            };
            self.unlocated.insert(index, known);
        }
        self.needs_assignment = false;
        self.locate(FIRST_LOOKUP_TIME).await
    }

    /// Looks up the offsets of the partitions that are not located, and starts to fetch those whose leaders respond.
    async fn locate(&mut self, retry_time: Duration) -> Result<(), ClientError> {
        let mut indexes: Vec<PartitionIndex> = self.unlocated.keys().copied().collect();
        let earliest = self.look_up(&mut indexes, OffsetSpec::Earliest, retry_time).await?;
        let latest = self.look_up(&mut indexes, OffsetSpec::Latest, retry_time).await?;
        let mut stable = PartitionOffsets::new();
        if self.options.is_read_committed {
            stable = self.look_up(&mut indexes, OffsetSpec::LastStable, retry_time).await?;
        }
        let mut starts = PartitionOffsets::new();
        if let StartPosition::Timestamp(time) = self.options.start {
            starts = self.look_up(&mut indexes, OffsetSpec::Timestamp(time), retry_time).await?;
        }
        let mut ends = PartitionOffsets::new();
        if let Some(EndPosition::Timestamp(time)) = self.until {
            ends = self.look_up(&mut indexes, OffsetSpec::Timestamp(time), retry_time).await?;
        }
        if indexes.is_empty() {
            return Ok(());
        }

        for index in indexes {
            let log = LogOffsets {
                first: earliest[&index],
                latest: latest[&index],
                readable_end: stable.get(&index).copied().unwrap_or(latest[&index]),
                start_by_time: starts.get(&index).copied().filter(|offset| offset.0 >= 0),
                end_by_time: ends.get(&index).copied().filter(|offset| offset.0 >= 0),
            };
            self.start_reading(index, log);
        }

        // The new consumer starts at the positions, so it fetches again what has not been returned yet.
        let topic = &self.options.topic;
        let from = self.ends.keys().map(|index| (TopicPartition::new(topic, *index), self.positions[index]));
        self.consumer = Some(Consumer::start(&self.cluster, from.collect(), self.options.is_read_committed, 1));
        self.fetched = None;
        Ok(())
    }

    /// Looks up one offset in each partition. The partitions that fail are removed from `indexes`, and become outages.
    async fn look_up(
        &mut self,
        indexes: &mut Vec<PartitionIndex>,
        spec: OffsetSpec,
        retry_time: Duration,
    ) -> Result<PartitionOffsets, ClientError> {
        let partitions: Vec<_> = indexes.iter().map(|index| TopicPartition::new(&self.options.topic, *index)).collect();
        let results = Box::pin(self.cluster.try_offsets(&partitions, spec, retry_time)).await;
        let mut offsets = PartitionOffsets::new();
        for (partition, result) in results {
            match result {
                Ok(offset) => {
                    offsets.insert(partition.index, offset);
                }
                Err(error) if error.is_retriable() => self.outages.record(partition.index, None, error),
                Err(error) => return Err(error),
            }
        }
        indexes.retain(|index| offsets.contains_key(index));
        Ok(offsets)
    }

    /// Chooses where a partition starts and ends.
    fn start_reading(&mut self, index: PartitionIndex, log: LogOffsets) {
        let known = self.unlocated.remove(&index).unwrap_or_default();
        self.outages.clear(index);
        let start = match self.options.start {
            _ if index.0 as usize >= self.initial_partitions => log.first,
            StartPosition::Offset(offset) => offset,
            StartPosition::BeforeEnd(count) => Offset(log.readable_end.0.saturating_sub_unsigned(count)),
            StartPosition::Timestamp(_) => log.start_by_time.unwrap_or(log.readable_end),
        };
        let exists = |offset: &Offset| (log.first..=log.latest).contains(offset);
        let printed = known.printed.filter(exists);
        let stored = known.committed.filter(exists);
        let resumed = printed.max(stored).or(known.position.filter(exists));
        let position = resumed.unwrap_or(start.min(log.readable_end).max(log.first));
        if stored != Some(position) && (printed.is_some() || self.options.commits_start) {
            self.uncommitted.insert(index, position);
        }
        self.positions.insert(index, position);

        let mut end = Offset(i64::MAX);
        if !self.options.follow {
            let requested = match self.until {
                Some(EndPosition::Offset(offset)) => Some(offset),
                _ => log.end_by_time,
            };
            let first_end = *self.first_ends.entry(index).or_insert(log.readable_end);
            end = requested.unwrap_or(end).min(first_end).min(log.readable_end);
        }
        if position < end {
            self.ends.insert(index, end);
        }
    }

    /// Decodes records from the current fetch, and advances the position. Returns `None` if the fetch has no more.
    async fn take_chunk(&mut self, mut fetched: FetchedBatches) -> Option<RecordChunk> {
        let partition = fetched.partition.index;
        let end = *self.ends.get(&partition)?;
        let mut position = self.positions[&partition];
        let max_records = self.remaining_records.min(MAX_READER_CHUNK_RECORDS as u64) as usize;

        // The limits of a chunk also keep the job short, because it stops before it reaches a further large batch.
        let decode = move || {
            let mut records = Vec::new();
            let mut bytes = 0;
            while records.len() < max_records && bytes < MAX_READER_CHUNK_BYTES && position < end {
                let consumed = match fetched.next_record() {
                    Ok(Some(consumed)) if consumed.record.offset < end => consumed,
                    Ok(_) => return (records, fetched.next_offset().min(end), Ok(None)),
                    Err(error) => return (records, position, Err(error)),
                };
                position = consumed.record.offset.plus(1);
                bytes += consumed.size();
                records.push(consumed);
            }
            (records, position, Ok((position < end).then_some(fetched)))
        };
        let (records, position, unread) = self.workers.compute(decode).await;
        if self.positions.insert(partition, position) != Some(position) {
            self.uncommitted.insert(partition, position);
        }
        self.outages.clear(partition);
        match unread {
            Ok(unread) => self.fetched = unread,
            Err(error) => self.give_up(partition, error),
        }
        if position >= end {
            self.stop_reading(partition);
        }
        self.remaining_records -= records.len() as u64;
        (!records.is_empty()).then_some(RecordChunk { partition, records })
    }
}
