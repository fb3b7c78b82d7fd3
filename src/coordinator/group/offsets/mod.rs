//! Stores the committed offsets of a group.
//!
//! An offset committed in a transaction is pending until a marker ends the transaction. If the same partition gets
//! another commit before then, the record that is later in the log wins, regardless of when the marker arrives.
//! Compaction keeps only that record, so a replay could not give any other result.
//!
//! An offset belongs to a topic id, but is stored under the topic name in its record's key. `keys.rs` relates the two.

mod commit;
mod copy;
mod delete;
mod deleted_topics;
mod fetch;
mod holds;
mod keys;
mod origin;
mod permission;
mod restore;
mod retention;
mod transaction;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use super::records::OffsetCommitValue;
use crate::base::ids::{Offset, ProducerId, Uuid};
use crate::base::ledger::Owner;
use crate::base::time::Millis;
use crate::coordinator::steps::{Budget, Page, entries_from};
use crate::coordinator::totals::{Amounts, RECORD_OVERHEAD_BYTES};
use crate::kafka_wire::Text;

pub(crate) use copy::{CopyOutcome, CopyRequest, CopyResponse, GroupCopy, OffsetCopy, Ticket};
pub(super) use deleted_topics::DeletedTopics;
pub(super) use origin::GroupFilters;
use origin::OffsetOrigin;
pub(super) use permission::{CommitPermission, MEMBER_EPOCH_VERSION};
pub(super) use retention::CompleteReadings;

/// The estimated fixed memory cost of one offset, excluding its strings. It may be the only one of its topic, and then
/// has an entry in `KeyNames` to itself.
const OFFSET_OVERHEAD_BYTES: usize = 512;

/// The first B-tree node of `KeyNames`, which each group with an offset has.
pub(super) const KEY_NAMES_OVERHEAD_BYTES: usize = 640;

/// The additional memory cost of a pending offset. It covers a B-tree leaf for its partition, and its entries in the
/// indexes of its group and of its transaction.
const PENDING_OVERHEAD_BYTES: usize = 512;

/// Separates a topic's name from its id in a qualified key. No topic name contains this character.
const ID_SEPARATOR: char = ':';

/// The topic name in the key of an offset's record, and a partition's index.
pub(crate) type TopicPartition = (Text, i32);

/// The offsets of one group.
#[derive(Default)]
pub(crate) struct GroupOffsets {
    /// The length of the group's id, which the record of each offset repeats.
    group_id_bytes: usize,
    /// The committed offsets by topic and partition. They are boxed to keep unused B-tree slots small.
    by_topic: BTreeMap<Text, BTreeMap<i32, Box<CommittedOffset>>>,
    /// The offsets that take effect if their producer's transaction commits. They are boxed for the same reason.
    pending: BTreeMap<TopicPartition, BTreeMap<ProducerId, Box<CommittedOffset>>>,
    /// The partitions in which each producer has a pending offset, so that a marker visits only its own.
    by_producer: BTreeSet<(ProducerId, TopicPartition)>,
    key_names: KeyNames,
    /// The log offset of the latest record that changed the group's offsets, including those in open transactions.
    written_at: Option<Offset>,
    /// The charges for the committed and pending offsets.
    bytes: Amounts,
    /// The number of committed offsets that a mirror has written (`origin.rs`).
    mirrored_count: usize,
    /// The time at which this coordinator last refused a commit because the group is held.
    refused_at: Option<Millis>,
}

/// For a topic id and a name, the number of that topic's committed and pending offsets that are stored under the name.
#[derive(Default)]
struct KeyNames(BTreeMap<(Uuid, Text), usize>);

impl KeyNames {
    fn add(&mut self, topic: Uuid, name: &Text) {
        if !topic.is_zero() {
            *self.0.entry((topic, name.clone())).or_default() += 1;
        }
    }

    fn remove(&mut self, topic: Uuid, name: &Text) {
        if let Entry::Occupied(mut count) = self.0.entry((topic, name.clone())) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        if self.0.is_empty() {
            self.0 = BTreeMap::new(); // an emptied B-tree would keep its first node
        }
    }

    /// Returns the names under which a topic has offsets. There is nearly always at most one.
    fn of(&self, topic: Uuid) -> impl Iterator<Item = &Text> {
        let keys = self.0.range((topic, Text::default())..).map(|(key, _)| key);
        keys.take_while(move |key| key.0 == topic).map(|key| &key.1)
    }
}

/// A committed offset and the log offset of its record.
struct CommittedOffset {
    log_offset: Offset,
    value: OffsetCommitValue,
    /// The timestamp of the first commit of this offset. A consumer that is stuck can repeat its commit for ever. After
    /// compaction has removed the earlier commits, a replay finds a later time.
    changed_at: i64,
}

impl CommittedOffset {
    fn new(log_offset: Offset, value: OffsetCommitValue) -> Self {
        Self { log_offset, changed_at: value.commit_timestamp, value }
    }

    fn is_from_mirror(&self) -> bool {
        OffsetOrigin::of(&self.value) != OffsetOrigin::Client
    }
}

/// The offsets that one producer's open transaction has in a shard.
#[derive(Default)]
pub(crate) struct PendingTransaction {
    pub groups: BTreeSet<Text>,
    /// The size of the first offset that the transaction has sent for each group and partition.
    bytes: usize,
}

/// The topics that a group subscribes to. Their offsets must not be deleted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum TopicsInUse {
    Only(BTreeSet<Text>),
    /// Any topic may be in use: a subscription is undecodable, or has a regex whose matches are not all known.
    All,
}

impl GroupOffsets {
    pub fn new(group_id: &Text) -> Self {
        Self { group_id_bytes: group_id.as_bytes().len(), ..Self::default() }
    }

    /// Applies an offset commit record. A tombstone also deletes the partition's offsets in open transactions.
    pub fn apply(&mut self, log_offset: Offset, topic: Text, partition: i32, value: Option<OffsetCommitValue>) {
        self.written_at = Some(log_offset);
        if let Some(value) = value {
            self.insert(topic, partition, CommittedOffset::new(log_offset, value));
            return;
        }
        if let Some(partitions) = self.by_topic.get_mut(&topic) {
            if let Some(removed) = partitions.remove(&partition) {
                self.mirrored_count -= usize::from(removed.is_from_mirror());
                release(&mut self.bytes, self.group_id_bytes, &topic, &removed.value);
                self.key_names.remove(removed.value.topic_id, &topic);
            }
            if partitions.is_empty() {
                self.by_topic.remove(&topic);
            }
        }
        let key = (topic.clone(), partition);
        for (producer, removed) in self.pending.remove(&key).unwrap_or_default() {
            release_pending(&mut self.bytes, self.group_id_bytes, &topic, &removed.value);
            self.key_names.remove(removed.value.topic_id, &topic);
            self.by_producer.remove(&(producer, key.clone()));
        }
    }

    fn insert(&mut self, topic: Text, partition: i32, mut committed: CommittedOffset) {
        self.mirrored_count += usize::from(committed.is_from_mirror());
        match self.by_topic.entry(topic.clone()).or_default().entry(partition) {
            Entry::Occupied(mut entry) => {
                self.mirrored_count -= usize::from(entry.get().is_from_mirror());

                // Nearly every commit replaces an offset with the same owner and size, which needs no accounting.
                let old = &entry.get().value;
                let new = &committed.value;
                let id_bytes = self.group_id_bytes;
                if old.owner != new.owner || offset_bytes(id_bytes, &topic, old) != offset_bytes(id_bytes, &topic, new)
                {
                    release(&mut self.bytes, id_bytes, &topic, old);
                    hold(&mut self.bytes, id_bytes, &topic, new);
                }
                if old.topic_id != new.topic_id {
                    self.key_names.remove(old.topic_id, &topic);
                    self.key_names.add(new.topic_id, &topic);
                }
                if old.offset == new.offset {
                    committed.changed_at = entry.get().changed_at;
                }
                **entry.get_mut() = committed;
            }
            Entry::Vacant(entry) => {
                hold(&mut self.bytes, self.group_id_bytes, &topic, &committed.value);
                self.key_names.add(committed.value.topic_id, &topic);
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
        for (topic, _, value) in self.iter() {
            hold(&mut amounts, self.group_id_bytes, topic, value);
        }
        for (topic, _, value) in self.pending() {
            hold_pending(&mut amounts, self.group_id_bytes, topic, value);
        }
        amounts
    }

    /// Returns whether the group has no offsets, either committed or in an open transaction.
    pub fn is_empty(&self) -> bool {
        self.by_topic.is_empty() && self.pending.is_empty()
    }

    fn get(&self, topic: &str, partition: i32) -> Option<&CommittedOffset> {
        self.by_topic.get(topic)?.get(&partition).map(Box::as_ref)
    }

    /// Returns the pending offsets that are stored under a key.
    fn pending_under<'a>(&'a self, key: &Text, partition: i32) -> impl Iterator<Item = &'a CommittedOffset> + use<'a> {
        let by_producer = self.pending.get(&(key.clone(), partition));
        by_producer.into_iter().flat_map(BTreeMap::values).map(Box::as_ref)
    }

    /// Returns the committed and pending offsets that are stored under a key.
    fn stored_under<'a>(&'a self, key: &Text, partition: i32) -> impl Iterator<Item = &'a CommittedOffset> + use<'a> {
        self.get(key, partition).into_iter().chain(self.pending_under(key, partition))
    }

    /// Returns the timestamp of the last commit that changed a partition's offset, and the offset's owner.
    pub fn last_change(&self, topic: &str, partition: i32) -> Option<(i64, Owner)> {
        self.get(topic, partition).map(|committed| (committed.changed_at, Owner::new(&committed.value.owner)))
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Text, i32, &OffsetCommitValue)> {
        self.iter_from(None)
    }

    /// Iterates over the committed offsets in order, from the partition `first` on.
    pub fn iter_from<'a>(
        &'a self,
        first: Option<&'a TopicPartition>,
    ) -> impl Iterator<Item = (&'a Text, i32, &'a OffsetCommitValue)> {
        entries_from(&self.by_topic, first.map(|first| &first.0)).flat_map(move |(topic, partitions)| {
            let first_index = first.filter(|first| first.0 == *topic).map(|first| &first.1);
            entries_from(partitions, first_index).map(move |(index, committed)| (topic, *index, &committed.value))
        })
    }

    /// Returns the partitions from `first` on that need a tombstone, as far as `budget` allows. A tombstone deletes a
    /// partition's committed and pending offsets together, so `is_obsolete` must hold for all of them.
    fn find_obsolete(
        &self,
        first: Option<&TopicPartition>,
        budget: &mut Budget,
        is_obsolete: impl Fn(&Text, &CommittedOffset) -> bool,
    ) -> Page<TopicPartition, TopicPartition> {
        self.find_keys(first, budget, |topic, partition| {
            let mut offsets = self.stored_under(topic, partition);
            offsets.all(|offset| is_obsolete(topic, offset)).then_some(self.group_id_bytes)
        })
    }

    /// Returns the keys from `first` on for which records must be written, as far as `budget` allows. For such a key,
    /// `bytes_to_write` returns the size of those records.
    fn find_keys(
        &self,
        first: Option<&TopicPartition>,
        budget: &mut Budget,
        bytes_to_write: impl Fn(&Text, i32) -> Option<usize>,
    ) -> Page<TopicPartition, TopicPartition> {
        // The two maps are read in one order, because a marker can move an offset between them before the next step.
        let mut committed = self.iter_from(first).map(|(topic, partition, _)| (topic.clone(), partition)).peekable();
        let mut pending = entries_from(&self.pending, first).map(|(key, _)| key.clone()).peekable();
        let mut items = Vec::new();
        loop {
            let next = committed.peek().into_iter().chain(pending.peek()).min().cloned();
            let Some(key) = next else { return Page { items, next: None } };
            if budget.is_spent() {
                return Page { items, next: Some(key) };
            }
            committed.next_if_eq(&key);
            pending.next_if_eq(&key);

            let (topic, partition) = &key;
            let in_transactions = self.pending.get(&key);
            budget.spend(1 + in_transactions.map_or(0, BTreeMap::len), topic.as_bytes().len());
            if let Some(bytes) = bytes_to_write(topic, *partition) {
                budget.spend(1, bytes);
                items.push(key.clone());
            }
        }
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

/// Returns whether the topic name in a record's key has a topic id appended to it.
pub(super) fn is_qualified(key: &str) -> bool {
    key.contains(ID_SEPARATOR)
}

/// Estimates the size of one offset in memory or in the log, whichever is larger. Only its record has the group's id.
fn offset_bytes(group_id_bytes: usize, topic: &Text, value: &OffsetCommitValue) -> usize {
    let strings = topic.as_bytes().len() + value.metadata.as_bytes().len() + value.owner.as_bytes().len();
    strings + OFFSET_OVERHEAD_BYTES.max(RECORD_OVERHEAD_BYTES + group_id_bytes)
}

fn pending_bytes(group_id_bytes: usize, topic: &Text, value: &OffsetCommitValue) -> usize {
    offset_bytes(group_id_bytes, topic, value) + PENDING_OVERHEAD_BYTES
}

fn hold(amounts: &mut Amounts, group_id_bytes: usize, topic: &Text, value: &OffsetCommitValue) {
    amounts.add(&Owner::new(&value.owner), offset_bytes(group_id_bytes, topic, value));
}

fn release(amounts: &mut Amounts, group_id_bytes: usize, topic: &Text, value: &OffsetCommitValue) {
    amounts.subtract(&Owner::new(&value.owner), offset_bytes(group_id_bytes, topic, value));
}

fn hold_pending(amounts: &mut Amounts, group_id_bytes: usize, topic: &Text, value: &OffsetCommitValue) {
    amounts.add(&Owner::new(&value.owner), pending_bytes(group_id_bytes, topic, value));
}

fn release_pending(amounts: &mut Amounts, group_id_bytes: usize, topic: &Text, value: &OffsetCommitValue) {
    amounts.subtract(&Owner::new(&value.owner), pending_bytes(group_id_bytes, topic, value));
}
