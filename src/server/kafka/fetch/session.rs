//! The state of one fetch session: its partitions, what was last sent for each, and which need to be read again.
//!
//! A partition that is not due is watched, and the consumer has received everything it contained at the last read. A
//! partition stays due if it returned an error or had more data than fit in the response.

use std::collections::HashMap;
use std::sync::Arc;

use crate::base::ids::{LeaderEpoch, Offset, Uuid};
use crate::kafka_wire::Text;
use crate::kafka_wire::messages::fetch::{FetchPartition, FetchTopic, ForgottenTopic};
use crate::partition::{Watch, WatchQueue};
use crate::server::kafka::auth::{AccessVersion, TopicRef};
use crate::server::kafka::request::fields;

/// A Fetch request is checked for duplicate partitions only if it lists more partitions than this.
const DEDUP_THRESHOLD: usize = 64;

/// A partition weighs one more for each time that its topic's name has this many bytes. No valid name is that long.
const NAME_BYTES_PER_WEIGHT: usize = 250;

/// A partition as the consumer identifies it, by topic name or topic id.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct PartitionKey {
    pub topic: Text,
    pub topic_id: Uuid,
    pub index: i32,
}

/// The partitions that one consumer fetches.
#[derive(Default)]
pub struct FetchSession {
    /// The session's partitions. Removing one leaves a `None`, so that the indexes of the others stay valid.
    pub(super) entries: Vec<Option<SessionPartition>>,
    pub(super) free_tags: Vec<u32>,
    pub(super) count: usize,
    /// The additional weight of the partitions whose topics have very long names.
    name_weight: usize,
    /// The index of each partition in `entries`. Only filled for sessions that are cached.
    pub(super) tags: HashMap<PartitionKey, u32>,
    /// The indexes in `entries` of the partitions to read, in order. Partitions that returned records move to the end.
    pub(super) due: Vec<u32>,
    pub(super) changes: Arc<WatchQueue>,
    /// Whether topics are identified by id instead of by name.
    pub(super) uses_ids: bool,
    /// The version of the client's permissions at the time when the session's partitions were last read.
    pub(super) access: Option<AccessVersion>,
}

/// The state of one partition in a fetch session.
pub(super) struct SessionPartition {
    pub(super) key: PartitionKey,
    pub(super) request: PartitionRequest,
    /// The offsets last sent to the consumer: the end of the readable range, and the log start offset.
    pub(super) last_sent: Option<(Offset, Offset)>,
    pub(super) is_due: bool,
    /// Whether the last response contained records from this partition.
    pub(super) was_served: bool,
    pub(super) watch: Option<Arc<Watch>>,
}

/// The fetch offset, size limit and epochs that the consumer requested for a partition.
#[derive(Clone, Copy)]
pub(super) struct PartitionRequest {
    pub(super) offset: Offset,
    pub(super) max_bytes: usize,
    pub(super) leader_epoch: Option<LeaderEpoch>,
    pub(super) last_fetched_epoch: Option<LeaderEpoch>,
}

impl FetchSession {
    pub fn new(topics: &[FetchTopic], uses_ids: bool) -> Self {
        let mut session = Self { uses_ids, ..Self::default() };
        let count = topics.iter().map(|topic| topic.partitions.len()).sum();
        session.entries.reserve_exact(count);
        session.due.reserve_exact(count);
        for topic in topics {
            for partition in &topic.partitions {
                session.add(key(&topic.topic, topic.topic_id, partition.partition), partition);
            }
        }
        if count > DEDUP_THRESHOLD {
            session.remove_duplicates();
        }
        session
    }

    /// Keeps only the last entry of each partition, so that a waiting fetch does not keep rereading duplicates.
    fn remove_duplicates(&mut self) {
        let mut tags = HashMap::with_capacity(self.entries.len());
        let entries = self.entries.iter().flatten().zip(0..);
        let duplicates: Vec<u32> = entries.filter_map(|(entry, tag)| tags.insert(&entry.key, tag)).collect();
        duplicates.into_iter().for_each(|tag| self.remove(tag));
    }

    /// Builds a lookup table from topic and partition number to the session's entry for that partition. Incremental
    /// fetch requests need it to update or remove partitions.
    pub(crate) fn build_index(&mut self) {
        let mut name = Text::default();
        for tag in 0..self.entries.len() {
            let Some(entry) = &mut self.entries[tag] else { continue };
            if entry.key.topic != name {
                name = entry.key.topic.detached(); // copy the name, or it would keep the whole request in memory
            }
            entry.key.topic = name.clone();
            if let Some(before) = self.tags.insert(entry.key.clone(), tag as u32) {
                self.remove(before); // if a partition is listed twice, keep the later entry
            }
        }
    }

    /// Adds, updates and removes partitions as an incremental fetch request specifies.
    pub(crate) fn update(&mut self, topics: &[FetchTopic], forgotten: &[ForgottenTopic]) {
        for topic in topics {
            let mut name = None; // the topic name is copied once, so that it does not keep the request in memory
            for partition in &topic.partitions {
                let key = key(&topic.topic, topic.topic_id, partition.partition);
                match self.tags.get(&key) {
                    Some(tag) => self.update_partition(*tag, partition),
                    None => {
                        let key =
                            PartitionKey { topic: name.get_or_insert_with(|| topic.topic.detached()).clone(), ..key };
                        let tag = self.add(key.clone(), partition);
                        self.tags.insert(key, tag);
                    }
                }
            }
        }
        for topic in forgotten {
            for index in &topic.partitions {
                if let Some(tag) = self.tags.remove(&key(&topic.topic, topic.topic_id, *index)) {
                    self.remove(tag);
                }
            }
        }
    }

    pub(crate) fn uses_ids(&self) -> bool {
        self.uses_ids
    }

    /// Returns the number of partitions in the session.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Estimates the session's memory, in ordinary partitions. Removed and repeated partitions count, because the
    /// session keeps the room that they had.
    pub(crate) fn weight(&self) -> usize {
        self.entries.len() + self.name_weight
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn key(&self, tag: u32) -> &PartitionKey {
        &self.entry(tag).expect("the fetch session should have a partition with this tag").key
    }

    /// Returns the leader epoch that the consumer sent for a partition, if it sent one.
    pub(crate) fn leader_epoch(&self, tag: u32) -> Option<LeaderEpoch> {
        self.entry(tag)?.request.leader_epoch
    }

    /// Waits until a partition in the session changes after it was last read. Spurious wakeups are possible.
    pub(crate) async fn changed(&self) {
        self.changes.wait().await;
    }

    /// Records the offsets sent to the consumer: the end of the readable range, and the log start. Pass `None` after
    /// sending an error, so that the next response includes the partition again.
    pub(crate) fn sent(&mut self, tag: u32, sent: Option<(Offset, Offset)>, has_records: bool) {
        if let Some(entry) = self.entries[tag as usize].as_mut() {
            entry.last_sent = sent;
            entry.was_served = has_records;
        }
    }

    /// Moves partitions that returned records behind the others, so that none is starved when responses are full.
    pub(crate) fn rotate(&mut self) {
        let was_served = |tag: &u32| self.entries[*tag as usize].as_ref().is_some_and(|entry| entry.was_served);
        self.due.sort_by_key(was_served);
    }

    fn add(&mut self, key: PartitionKey, partition: &FetchPartition) -> u32 {
        self.name_weight += key.topic.len() / NAME_BYTES_PER_WEIGHT;
        let request = PartitionRequest::from(partition);
        let entry = SessionPartition { key, request, last_sent: None, is_due: true, was_served: false, watch: None };
        self.count += 1;
        let tag = match self.free_tags.pop() {
            Some(tag) => {
                self.entries[tag as usize] = Some(entry);
                tag
            }
            None => {
                self.entries.push(Some(entry));
                (self.entries.len() - 1) as u32
            }
        };
        self.due.push(tag);
        tag
    }

    fn update_partition(&mut self, tag: u32, partition: &FetchPartition) {
        if let Some(entry) = self.entries[tag as usize].as_mut() {
            entry.request = PartitionRequest::from(partition);
        }
        self.mark_due(tag);
    }

    fn remove(&mut self, tag: u32) {
        let Some(entry) = self.entries[tag as usize].take() else { return };
        self.count -= 1;
        self.name_weight -= entry.key.topic.len() / NAME_BYTES_PER_WEIGHT;
        if !entry.is_due {
            self.free_tags.push(tag);
        }
    }

    pub(super) fn mark_due(&mut self, tag: u32) {
        if let Some(entry) = self.entries[tag as usize].as_mut().filter(|entry| !entry.is_due) {
            entry.is_due = true;
            self.due.push(tag);
        }
    }

    fn entry(&self, tag: u32) -> Option<&SessionPartition> {
        self.entries.get(tag as usize)?.as_ref()
    }
}

impl PartitionKey {
    pub(super) fn topic_ref(&self, uses_ids: bool) -> TopicRef<'_> {
        if uses_ids { TopicRef::Id(self.topic_id) } else { TopicRef::Name(&self.topic) }
    }
}

impl From<&FetchPartition> for PartitionRequest {
    fn from(partition: &FetchPartition) -> Self {
        Self {
            offset: Offset(partition.fetch_offset),
            max_bytes: usize::try_from(partition.partition_max_bytes).unwrap_or(0),
            leader_epoch: fields::parse_epoch(partition.current_leader_epoch),
            last_fetched_epoch: fields::parse_epoch(partition.last_fetched_epoch),
        }
    }
}

fn key(topic: &Text, topic_id: Uuid, index: i32) -> PartitionKey {
    PartitionKey { topic: topic.clone(), topic_id, index }
}
