//! One reader's partitions: what is wanted of each, what it was sent last, and which of them have to be read.
//!
//! Invariants: a partition that is not due is watched, and its reader knows all that was there when it was last read; a
//! partition that had an error, or more than fitted into the answer, stays due.

use std::collections::HashMap;
use std::sync::Arc;

use crate::base::ids::{LeaderEpoch, Offset, Uuid};
use crate::partition::{News, Watch};
use crate::server::kafka::access::Named;
use crate::server::kafka::numbers;
use crate::wire::Text;
use crate::wire::messages::fetch::{FetchPartition, FetchTopic, ForgottenTopic};

/// A request with at most this many partitions is not searched for duplicates, which would cost more than reading them.
const UNCHECKED_PARTITIONS_MAX: usize = 64;

/// Identifies a partition as the reader does: by the topic's name or by its id.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Key {
    pub topic: Text,
    pub topic_id: Uuid,
    pub index: i32,
}

/// The partitions of one reader.
#[derive(Default)]
pub struct Session {
    /// The partitions, indexed by tag; `None` where one was removed.
    pub(super) places: Vec<Option<Place>>,
    pub(super) free: Vec<u32>,
    pub(super) count: usize,
    /// Finds a partition's tag; filled only if the session is to be kept.
    pub(super) tags: HashMap<Key, u32>,
    /// The partitions to be read, in this order; those that returned records move to the end.
    pub(super) due: Vec<u32>,
    pub(super) news: Arc<News>,
    /// Whether topics are named by their ids.
    pub(super) uses_ids: bool,
}

/// One partition and the state of its reader.
pub(super) struct Place {
    pub(super) key: Key,
    pub(super) wanted: Wanted,
    /// How far it might read, and the log start, as last sent to the reader.
    pub(super) told: Option<(Offset, Offset)>,
    pub(super) is_due: bool,
    /// Whether the last answer had records of it.
    pub(super) was_served: bool,
    pub(super) watch: Option<Arc<Watch>>,
}

/// What the reader asks of a partition: the offset to read from, and its limits.
#[derive(Clone, Copy)]
pub(super) struct Wanted {
    pub(super) offset: Offset,
    pub(super) bytes_max: usize,
    pub(super) leader_epoch: Option<LeaderEpoch>,
    pub(super) last_fetched_epoch: Option<LeaderEpoch>,
}

impl Session {
    pub fn new(topics: &[FetchTopic], uses_ids: bool) -> Self {
        let mut session = Self { uses_ids, ..Self::default() };
        let count = topics.iter().map(|topic| topic.partitions.len()).sum();
        session.places.reserve_exact(count);
        session.due.reserve_exact(count);
        for topic in topics {
            for partition in &topic.partitions {
                session.add(key(&topic.topic, topic.topic_id, partition.partition), partition);
            }
        }
        if count > UNCHECKED_PARTITIONS_MAX {
            session.remove_duplicates();
        }
        session
    }

    /// Keeps only the last entry of each partition. A waiting fetch would read every entry again after each append.
    fn remove_duplicates(&mut self) {
        let mut tags = HashMap::with_capacity(self.places.len());
        let places = self.places.iter().flatten().zip(0..);
        let duplicates: Vec<u32> = places.filter_map(|(place, tag)| tags.insert(&place.key, tag)).collect();
        duplicates.into_iter().for_each(|tag| self.remove(tag));
    }

    /// Prepares the session for further requests, which find its partitions by their keys.
    pub fn keep(&mut self) {
        let mut name = Text::default();
        for tag in 0..self.places.len() {
            let Some(place) = &mut self.places[tag] else { continue };
            if place.key.topic != name {
                name = place.key.topic.detached(); // a slice would keep the whole request in memory
            }
            place.key.topic = name.clone();
            if let Some(before) = self.tags.insert(place.key.clone(), tag as u32) {
                self.remove(before); // named twice: the later one counts
            }
        }
    }

    /// Applies the changes that a request names.
    pub fn update(&mut self, topics: &[FetchTopic], forgotten: &[ForgottenTopic]) {
        for topic in topics {
            let mut name = None; // copied once, because a slice would keep the whole request in memory
            for partition in &topic.partitions {
                let key = key(&topic.topic, topic.topic_id, partition.partition);
                match self.tags.get(&key) {
                    Some(tag) => self.renew(*tag, partition),
                    None => {
                        let key = Key { topic: name.get_or_insert_with(|| topic.topic.detached()).clone(), ..key };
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

    pub fn uses_ids(&self) -> bool {
        self.uses_ids
    }

    /// How many partitions are wanted.
    pub fn len(&self) -> usize {
        self.count
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn key(&self, tag: u32) -> &Key {
        &self.place(tag).expect("an outcome is of a partition that is wanted").key
    }

    /// Waits until a watched partition may have something new. It may wake without any.
    pub async fn news(&self) {
        self.news.arrive().await;
    }

    /// Notes what the reader is being sent: how far it may read and the log start, or `None` for an error, which is
    /// repeated.
    pub fn told(&mut self, tag: u32, told: Option<(Offset, Offset)>, has_records: bool) {
        if let Some(place) = self.places[tag as usize].as_mut() {
            place.told = told;
            place.was_served = has_records;
        }
    }

    /// Moves partitions that returned records behind the others, so that all get their turn when answers are full.
    pub fn rotate(&mut self) {
        let was_served = |tag: &u32| self.places[*tag as usize].as_ref().is_some_and(|place| place.was_served);
        self.due.sort_by_key(was_served);
    }

    fn add(&mut self, key: Key, partition: &FetchPartition) -> u32 {
        let wanted = Wanted::from(partition);
        let place = Place { key, wanted, told: None, is_due: true, was_served: false, watch: None };
        self.count += 1;
        let tag = match self.free.pop() {
            Some(tag) => {
                self.places[tag as usize] = Some(place);
                tag
            }
            None => {
                self.places.push(Some(place));
                (self.places.len() - 1) as u32
            }
        };
        self.due.push(tag);
        tag
    }

    fn renew(&mut self, tag: u32, partition: &FetchPartition) {
        if let Some(place) = self.places[tag as usize].as_mut() {
            place.wanted = Wanted::from(partition);
        }
        self.make_due(tag);
    }

    fn remove(&mut self, tag: u32) {
        let Some(place) = self.places[tag as usize].take() else { return };
        self.count -= 1;
        if !place.is_due {
            self.free.push(tag);
        }
    }

    pub(super) fn make_due(&mut self, tag: u32) {
        if let Some(place) = self.places[tag as usize].as_mut().filter(|place| !place.is_due) {
            place.is_due = true;
            self.due.push(tag);
        }
    }

    fn place(&self, tag: u32) -> Option<&Place> {
        self.places.get(tag as usize)?.as_ref()
    }
}

impl Key {
    pub(super) fn named(&self, uses_ids: bool) -> Named<'_> {
        if uses_ids { Named::Id(self.topic_id) } else { Named::Name(&self.topic) }
    }
}

impl From<&FetchPartition> for Wanted {
    fn from(partition: &FetchPartition) -> Self {
        Self {
            offset: Offset(partition.fetch_offset),
            bytes_max: usize::try_from(partition.partition_max_bytes).unwrap_or(0),
            leader_epoch: numbers::epoch(partition.current_leader_epoch),
            last_fetched_epoch: numbers::epoch(partition.last_fetched_epoch),
        }
    }
}

fn key(topic: &Text, topic_id: Uuid, index: i32) -> Key {
    Key { topic: topic.clone(), topic_id, index }
}
