//! Reads one topic for the console commands, alone or as a member of a consumer group.
//!
//! The caller alternates between [`TopicReader::next`] and [`TopicReader::commit`], and prints each chunk of records
//! between the two. A rebalance happens only inside `next`, so a partition changes its owner only after its printed
//! records have been committed.
//!
//! Heartbeats are also sent only inside `next`. A caller that blocks for longer than the session timeout is removed
//! from the group. It then joins again, and continues from its own position if that is ahead of the committed offset.

use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout_at};

use super::batches::{ConsumedRecord, FetchedBatches, ReaderWorkers};
use super::consumer::Fetched;
use super::limits::{MAX_READER_CHUNK_BYTES, MAX_READER_CHUNK_RECORDS};
use super::membership::{Membership, PartitionOffsets};
use super::{ClientError, Consumer, KafkaCluster, OffsetSpec, TopicPartition};
use crate::base::clock::WallMillis;
use crate::base::ids::{Offset, PartitionIndex, TopicId};
use crate::kafka_wire::{ErrorCode, Text};

/// The interval between heartbeats, and between checks for new partitions.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// How long the reader waits for a leader to return metadata, offsets, or records that are known to exist.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// Where to start in a partition without a committed offset. The result is limited to the offsets that exist.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StartPosition {
    Offset(Offset),
    /// This many offsets before the end.
    BeforeEnd(u64),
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

pub(crate) struct TopicReader {
    cluster: KafkaCluster,
    options: ReadOptions,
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
            remaining_records: options.max_records.unwrap_or(u64::MAX),
            options,
        })
    }

    pub(crate) fn with_workers(self, workers: ReaderWorkers) -> Self {
        Self { workers, ..self }
    }

    /// Returns the next records, or `None` at the end. The call may commit the records that earlier calls returned.
    /// If the call is cancelled, the caller may only close the reader.
    pub(crate) async fn next(&mut self) -> Result<Option<RecordChunk>, ClientError> {
        let mut last_progress = Instant::now();
        while self.remaining_records > 0 {
            if !self.needs_assignment && Instant::now() >= self.next_check {
                self.check().await?;
            }
            if self.needs_assignment {
                Box::pin(self.assign()).await?;
                last_progress = Instant::now();
            }
            if let Some(fetched) = self.fetched.take() {
                if let Some(chunk) = self.take_chunk(fetched).await? {
                    return Ok(Some(chunk));
                }
                last_progress = Instant::now(); // the wait for a worker is not the leader's fault
            }
            self.commit().await?; // the position may have moved past transaction markers
            let Some((unfinished, _)) = self.ends.first_key_value() else {
                if !self.options.follow {
                    break;
                }
                sleep_until(self.next_check).await; // the group has assigned no partition to this member
                continue;
            };
            if !self.options.follow && last_progress.elapsed() >= LEADER_TIMEOUT {
                let partition = TopicPartition::new(&self.options.topic, *unfinished);
                return Err(ClientError::Expired { last: Box::new(ClientError::NoLeader(partition.to_string())) });
            }
            let consumer = self.consumer.as_mut().ok_or(ClientError::Closed)?;
            if let Ok(fetched) = timeout_at(self.next_check, consumer.next()).await {
                self.fetched = Some(fetched?).filter(|fetched| self.ends.contains_key(&fetched.partition.index));
                last_progress = self.fetched.as_ref().map_or(last_progress, |_| Instant::now());
            }
        }
        Ok(None)
    }

    /// Commits all records that `next` has returned. Returns `false` if a rebalance prevented the commit.
    pub(crate) async fn commit(&mut self) -> Result<bool, ClientError> {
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
        let deleted = || ClientError::rejected(name, ErrorCode::UnknownTopicOrPartition, Some("the topic was deleted"));
        let topic = self.cluster.topic(name).filter(|topic| topic.id == self.topic_id).ok_or_else(deleted)?;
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
        let topic = self.options.topic.clone();
        let is_read_committed = self.options.is_read_committed;
        let partitions: Vec<_> = assigned.iter().map(|index| TopicPartition::new(&topic, *index)).collect();
        let look_up = |spec| self.cluster.offsets(&partitions, spec, LEADER_TIMEOUT);
        let earliest = look_up(OffsetSpec::Earliest).await?;
        let latest = look_up(OffsetSpec::Latest).await?;
        let ends = if is_read_committed { look_up(OffsetSpec::LastStable).await? } else { latest.clone() };
        let by_time = match self.options.start {
            StartPosition::Timestamp(time) => look_up(OffsetSpec::Timestamp(time)).await?,
            _ => Default::default(),
        };
        let positions = std::mem::take(&mut self.positions);
        let uncommitted = std::mem::take(&mut self.uncommitted);
        self.ends.clear();
        for partition in &partitions {
            let index = partition.index;
            let first = earliest[partition];
            let end = ends[partition];
            let start = match self.options.start {
                _ if index.0 as usize >= self.initial_partitions => first,
                StartPosition::Offset(offset) => offset,
                StartPosition::BeforeEnd(count) => Offset(end.0.saturating_sub_unsigned(count)),
                StartPosition::Timestamp(_) => by_time.get(partition).copied().filter(|it| it.0 >= 0).unwrap_or(end),
            };
            let exists = |offset: &&Offset| (first..=latest[partition]).contains(*offset);
            let printed = uncommitted.get(&index).filter(exists);
            let stored = committed.get(&index).filter(exists);
            let resumed = printed.max(stored).or(positions.get(&index).filter(exists));
            let position = resumed.copied().unwrap_or(start.min(end).max(first));
            if stored != Some(&position) && (printed.is_some() || self.options.commits_start) {
                self.uncommitted.insert(index, position);
            }
            self.positions.insert(index, position);
            if self.options.follow || position < end {
                self.ends.insert(index, if self.options.follow { Offset(i64::MAX) } else { end });
            }
        }
        let from = self.ends.keys().map(|index| (TopicPartition::new(&topic, *index), self.positions[index]));
        self.consumer = Some(Consumer::start(&self.cluster, from.collect(), is_read_committed, 1));
        self.needs_assignment = false;
        Ok(())
    }

    /// Decodes records from the current fetch, and advances the position. Returns `None` if the fetch has no more.
    async fn take_chunk(&mut self, mut fetched: FetchedBatches) -> Result<Option<RecordChunk>, ClientError> {
        let partition = fetched.partition.index;
        let end = self.ends[&partition];
        let mut position = self.positions[&partition];
        let max_records = self.remaining_records.min(MAX_READER_CHUNK_RECORDS as u64) as usize;

        // The limits of a chunk also keep the job short, because it stops before it reaches a further large batch.
        let decode = move || -> Result<_, ClientError> {
            let mut records = Vec::new();
            let mut bytes = 0;
            while records.len() < max_records && bytes < MAX_READER_CHUNK_BYTES {
                let Some(consumed) = fetched.next_record()?.filter(|consumed| consumed.record.offset < end) else {
                    return Ok((records, fetched.next_offset().min(end), None));
                };
                position = consumed.record.offset.plus(1);
                bytes += consumed.size();
                records.push(consumed);
            }
            Ok((records, position, (position < end).then_some(fetched)))
        };
        let (records, position, unread) = self.workers.compute(decode).await?;
        self.fetched = unread;
        if position >= end {
            self.ends.remove(&partition);
        }
        if self.positions.insert(partition, position) != Some(position) {
            self.uncommitted.insert(partition, position);
        }
        self.remaining_records -= records.len() as u64;
        Ok((!records.is_empty()).then_some(RecordChunk { partition, records }))
    }
}
