//! Committed offsets: how far a group has come in each partition.
//!
//! Those that are committed within a transaction are pending until a marker ends it. Of one for the same partition that
//! is committed plainly meanwhile, the later in the log counts, whenever the marker comes: who reads the log after its
//! compaction finds no other.

mod commit;
mod delete;
mod expire;
mod fetch;
mod transaction;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use super::records::OffsetCommitValue;
use crate::base::ids::{Offset, ProducerId, Uuid};
use crate::wire::Text;

/// The offsets of one group.
#[derive(Default)]
pub struct Offsets {
    /// Boxed, because a map reserves room for eleven, and most topics have fewer partitions.
    by_topic: BTreeMap<Text, BTreeMap<i32, Box<Committed>>>,
    /// Offsets that count if the transaction of their producer is committed.
    pending: BTreeMap<(Text, i32), BTreeMap<ProducerId, Committed>>,
    /// Where the last record about any of them is in the log.
    written_at: Option<Offset>,
}

/// An offset, and where the log says so.
struct Committed {
    at: Offset,
    value: OffsetCommitValue,
}

/// Topics that a group reads now, so that its offsets in them are kept.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TopicsInUse {
    These(BTreeSet<Text>),
    /// What its members said could not be read, so it may be any.
    All,
}

impl Offsets {
    /// Takes in a record: a commit, or a deletion if it has no value. That takes the pending ones with it.
    pub fn apply(&mut self, at: Offset, topic: Text, partition: i32, value: Option<OffsetCommitValue>) {
        self.written_at = Some(at);
        if let Some(value) = value {
            self.insert(topic, partition, Committed { at, value });
            return;
        }
        if let Some(partitions) = self.by_topic.get_mut(&topic) {
            partitions.remove(&partition);
            if partitions.is_empty() {
                self.by_topic.remove(&topic);
            }
        }
        self.pending.remove(&(topic, partition));
    }

    fn insert(&mut self, topic: Text, partition: i32, committed: Committed) {
        match self.by_topic.entry(topic).or_default().entry(partition) {
            Entry::Occupied(mut known) => **known.get_mut() = committed,
            Entry::Vacant(place) => drop(place.insert(Box::new(committed))),
        }
    }

    /// Whether there are none, not even pending ones.
    pub fn is_empty(&self) -> bool {
        self.by_topic.is_empty() && self.pending.is_empty()
    }

    fn get(&self, topic: &str, partition: i32) -> Option<&OffsetCommitValue> {
        self.by_topic.get(topic)?.get(&partition).map(|committed| &committed.value)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Text, i32, &OffsetCommitValue)> {
        let all = self.by_topic.iter();
        all.flat_map(|(topic, partitions)| {
            partitions.iter().map(move |(partition, committed)| (topic, *partition, &committed.value))
        })
    }
}

impl TopicsInUse {
    pub fn contain(&self, topic: &str) -> bool {
        match self {
            Self::These(topics) => topics.contains(topic),
            Self::All => true,
        }
    }
}

/// Whether an offset is of an earlier topic with the same name. Old records do not say.
fn is_of_another_topic(committed: &OffsetCommitValue, topic: Uuid) -> bool {
    !committed.topic_id.is_zero() && !topic.is_zero() && committed.topic_id != topic
}
