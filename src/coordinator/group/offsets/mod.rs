//! Stores the committed offsets of a group.
//!
//! An offset committed in a transaction is pending until a marker ends the transaction. If the same partition gets
//! another commit before then, the record that is later in the log wins, regardless of when the marker arrives.
//! Compaction keeps only that record, so a replay could not give any other result.

mod commit;
mod delete;
mod fetch;
mod transaction;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use super::records::OffsetCommitValue;
use crate::base::ids::{Offset, ProducerId, Uuid};
use crate::base::ledger::Owner;
use crate::coordinator::totals::Amounts;
use crate::kafka_wire::Text;

/// The estimated fixed memory cost of one offset, excluding its strings.
const OFFSET_OVERHEAD_BYTES: usize = 384;

/// The offsets of one group.
#[derive(Default)]
pub(crate) struct GroupOffsets {
    /// The committed offsets by topic and partition. They are boxed to keep unused B-tree slots small.
    by_topic: BTreeMap<Text, BTreeMap<i32, Box<CommittedOffset>>>,
    /// The offsets that take effect if their producer's transaction commits.
    pending: BTreeMap<(Text, i32), BTreeMap<ProducerId, CommittedOffset>>,
    /// The log offset of the latest record that changed the group's offsets, including those in open transactions.
    written_at: Option<Offset>,
    /// The estimated memory of the committed and pending offsets.
    bytes: Amounts,
}

/// A committed offset and the log offset of its record.
struct CommittedOffset {
    log_offset: Offset,
    value: OffsetCommitValue,
}

/// The topics that a group subscribes to. Their offsets must not be deleted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum TopicsInUse {
    Only(BTreeSet<Text>),
    /// Any topic may be in use: a subscription is undecodable, or has a regex not yet matched against the topics.
    All,
}

impl GroupOffsets {
    /// Applies an offset commit record. A tombstone also deletes the partition's offsets in open transactions.
    pub fn apply(&mut self, log_offset: Offset, topic: Text, partition: i32, value: Option<OffsetCommitValue>) {
        self.written_at = Some(log_offset);
        if let Some(value) = value {
            self.insert(topic, partition, CommittedOffset { log_offset, value });
            return;
        }
        if let Some(partitions) = self.by_topic.get_mut(&topic) {
            if let Some(removed) = partitions.remove(&partition) {
                release(&mut self.bytes, &topic, &removed.value);
            }
            if partitions.is_empty() {
                self.by_topic.remove(&topic);
            }
        }
        for removed in self.pending.remove(&(topic.clone(), partition)).unwrap_or_default().values() {
            release(&mut self.bytes, &topic, &removed.value);
        }
    }

    fn insert(&mut self, topic: Text, partition: i32, committed: CommittedOffset) {
        match self.by_topic.entry(topic.clone()).or_default().entry(partition) {
            Entry::Occupied(mut entry) => {
                // Nearly every commit replaces an offset with the same owner and size, which needs no accounting.
                let old = &entry.get().value;
                let new = &committed.value;
                if old.owner != new.owner || offset_bytes(&topic, old) != offset_bytes(&topic, new) {
                    release(&mut self.bytes, &topic, old);
                    hold(&mut self.bytes, &topic, new);
                }
                **entry.get_mut() = committed;
            }
            Entry::Vacant(entry) => {
                hold(&mut self.bytes, &topic, &committed.value);
                entry.insert(Box::new(committed));
            }
        }
    }

    pub fn bytes(&self) -> &Amounts {
        &self.bytes
    }

    /// Computes [`Self::bytes`] from all offsets, so that a debug assertion can compare the two.
    pub fn count_bytes(&self) -> Amounts {
        let mut amounts = Amounts::default();
        for (topic, _, value) in self.iter().chain(self.pending()) {
            hold(&mut amounts, topic, value);
        }
        amounts
    }

    /// Returns whether the group has no offsets, either committed or in an open transaction.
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
    pub fn contains(&self, topic: &str) -> bool {
        match self {
            Self::Only(topics) => topics.contains(topic),
            Self::All => true,
        }
    }
}

/// Returns whether the offset was committed for a topic ID other than `topic`. False if either ID is unset (zero).
fn has_stale_topic_id(committed: &OffsetCommitValue, topic: Uuid) -> bool {
    !committed.topic_id.is_zero() && !topic.is_zero() && committed.topic_id != topic
}

/// Estimates the memory of one offset.
fn offset_bytes(topic: &Text, value: &OffsetCommitValue) -> usize {
    OFFSET_OVERHEAD_BYTES + topic.as_bytes().len() + value.metadata.as_bytes().len() + value.owner.as_bytes().len()
}

fn hold(amounts: &mut Amounts, topic: &Text, value: &OffsetCommitValue) {
    amounts.add(&Owner::new(&value.owner), offset_bytes(topic, value));
}

fn release(amounts: &mut Amounts, topic: &Text, value: &OffsetCommitValue) {
    amounts.subtract(&Owner::new(&value.owner), offset_bytes(topic, value));
}
