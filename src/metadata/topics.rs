//! Topic metadata, indexed by id, by name and by the nodes that host replicas.
//!
//! Two topic names cannot differ only in `.` and `_`, because Kafka's metric names would collide. The name index
//! replaces dots with underscores, so one lookup finds either the topic or a colliding one. Partitions are numbered
//! from 0 without gaps.

use super::foreign_epochs::{ForeignEpochs, OwnEpochs};
use super::hash::{Digest, DigestKind};
use super::partitions::Partition;
use crate::base::error::HintedError;
use crate::base::ids::{NodeId, PartitionIndex, TopicId, Uuid};
use imbl::OrdMap;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How many ids of deleted topics the metadata remembers (1.6 MB in a snapshot). Once an id is forgotten, brokers
/// cannot tell that the topic was deleted, so they move its leftover replicas aside instead of deleting them.
const MAX_TOPIC_TOMBSTONES: usize = 100_000;

/// The topics that are always internal. See [`Image::is_internal_topic`](super::Image::is_internal_topic).
pub(crate) const INTERNAL_TOPICS: [&str; 3] = ["__consumer_offsets", "__share_group_state", "__transaction_state"];

/// Kafka's maximum topic name length. It leaves room for the partition index in a partition's directory name.
pub(crate) const MAX_NAME_LEN: usize = 249;

/// The number of partitions per copy-on-write chunk. Changing one partition copies its whole chunk.
const CHUNK_PARTITIONS: usize = 64;

/// Validates a topic name. Fails with Kafka's error message.
pub(crate) fn check_name(name: &str) -> Result<(), HintedError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let reason = if name.is_empty() {
        "the empty string is not allowed".to_owned()
    } else if name == "." || name == ".." {
        format!("'{name}' is not allowed")
    } else if name.len() > MAX_NAME_LEN {
        format!("the length of '{name}' is longer than the max allowed length {MAX_NAME_LEN}")
    } else if !name.bytes().all(is_allowed) {
        format!("'{name}' contains one or more characters other than ASCII alphanumerics, '.', '_' and '-'")
    } else {
        return Ok(());
    };
    Err(HintedError::new(format!("Topic name is invalid: {reason}")))
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Topic {
    pub id: TopicId,
    pub name: Arc<str>,
    pub foreign_epochs: ForeignEpochs,
    /// The partitions in chunks of `CHUNK_PARTITIONS`. Only the last chunk may be shorter.
    chunks: Vec<Arc<Vec<Partition>>>,
}

impl Topic {
    pub(super) fn new(id: TopicId, name: &str) -> Self {
        Self { id, name: name.into(), foreign_epochs: ForeignEpochs::default(), chunks: Vec::new() }
    }

    pub(crate) fn partition_count(&self) -> usize {
        let full = self.chunks.len().saturating_sub(1) * CHUNK_PARTITIONS;
        full + self.chunks.last().map_or(0, |last| last.len())
    }

    pub fn partition(&self, index: PartitionIndex) -> Option<&Partition> {
        let position = usize::try_from(index.0).ok()?;
        self.chunks.get(position / CHUNK_PARTITIONS)?.get(position % CHUNK_PARTITIONS)
    }

    /// Returns all partitions in index order.
    pub fn partitions(&self) -> impl Iterator<Item = (PartitionIndex, &Partition)> {
        let all = self.chunks.iter().flat_map(|chunk| chunk.iter());
        all.enumerate().map(|(position, partition)| (PartitionIndex(position as i32), partition))
    }

    /// Returns false once no restore can replace this topic on the condition that it is unread. That condition covers
    /// all partitions, but one that fails it is enough, so the first stands for the topic (`admin/topic_readers.rs`).
    pub(crate) fn may_be_replaced_unread(&self) -> bool {
        self.partition(PartitionIndex(0)).is_some_and(|first| first.state.is_in_first_partition_epoch())
    }

    /// Returns the leader epochs that any of the partitions may have used.
    pub fn own_epochs(&self) -> OwnEpochs {
        let highest = self.partitions().map(|(_, partition)| partition.state.leader_epoch).max();
        OwnEpochs { highest: highest.unwrap_or_default(), foreign: self.foreign_epochs.clone() }
    }

    /// Returns a mutable reference to a partition. Partitions are stored in chunks, and a shared chunk is copied first.
    pub(super) fn partition_mut(&mut self, index: PartitionIndex) -> Option<&mut Partition> {
        let position = usize::try_from(index.0).ok()?;
        let chunk = self.chunks.get_mut(position / CHUNK_PARTITIONS)?;
        Arc::make_mut(chunk).get_mut(position % CHUNK_PARTITIONS)
    }

    fn push(&mut self, partition: Partition) {
        match self.chunks.last_mut() {
            Some(last) if last.len() < CHUNK_PARTITIONS => Arc::make_mut(last).push(partition),
            _ => self.chunks.push(Arc::new(vec![partition])),
        }
    }

    pub(super) fn digest(&self) -> Digest {
        let digest = Digest::new(DigestKind::Topic).bytes(&self.id.0.0).bytes(self.name.as_bytes());
        self.foreign_epochs.0.iter().fold(digest, |digest, range| digest.pair(range.start.0 as u32, range.end.0 as u32))
    }
}

pub(super) fn partition_digest(topic: TopicId, index: PartitionIndex, partition: &Partition) -> Digest {
    let state = &partition.state;
    let no_node = NodeId(-1);
    let leaders = (state.leader.unwrap_or(no_node), state.last_known_leader.unwrap_or(no_node));
    let (high, low) = topic.0.0.split_at(8);
    let word = |half: &[u8]| half.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
    let digest = Digest::new(DigestKind::Partition).word(word(high)).word(word(low));
    let digest = digest.pair(index.0 as u32, state.recovery as u32).pair(state.isr.0, state.elr.0);
    let digest = digest.pair(leaders.0.0 as u32, leaders.1.0 as u32);
    let digest = digest.pair(state.leader_epoch.0 as u32, state.partition_epoch.0 as u32);
    let digest = partition.replicas.iter().fold(digest, |digest, replica| digest.word(replica.0 as u64));
    // The fields below are unset in nearly every partition, so hashing them only when set saves time.
    let digest = if state.offline.is_empty() { digest } else { digest.word(u64::from(state.offline.0)) };
    let digest = state.unclean_epoch.map_or(digest, |epoch| digest.pair(1, epoch.0 as u32));
    let digest = state.adopted_end.map_or(digest, |end| digest.pair(7, end.epoch.0 as u32).word(end.offset.0 as u64));
    let digest = if state.awaits_recovery { digest.pair(4, 1) } else { digest };
    let digest = if state.impaired.is_empty() { digest } else { digest.pair(5, state.impaired.0) };
    let digest = if state.flushed.is_empty() { digest } else { digest.pair(2, state.flushed.0) };
    let digest = state.throttle.map_or(digest, |rate| digest.word(6).word(rate.get()));
    if partition.is_reassigning() { digest.word(3).pair(state.adding.0, state.removing.0) } else { digest }
}

pub(super) fn tombstone_digest(topic: TopicId) -> Digest {
    Digest::new(DigestKind::Tombstone).bytes(&topic.0.0)
}

/// All topics of the cluster, with their lookup indexes.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Topics {
    by_id: OrdMap<TopicId, Arc<Topic>>,
    /// Topic ids, keyed by the topic name with dots replaced by underscores.
    by_name: OrdMap<String, TopicId>,
    /// The partitions that each node hosts, per topic. Used to find the affected partitions when fencing a node.
    hosted: OrdMap<(NodeId, TopicId), Arc<[PartitionIndex]>>,
    /// The ids of deleted topics. A broker deletes its replicas of an unknown topic only if the id is listed here.
    tombstones: OrdMap<TopicId, ()>,
}

impl Topics {
    pub fn get(&self, id: TopicId) -> Option<&Topic> {
        self.by_id.get(&id).map(Arc::as_ref)
    }

    pub fn named(&self, name: &str) -> Option<&Topic> {
        self.find_colliding(name).filter(|topic| topic.name.as_ref() == name)
    }

    /// Returns the topic whose name equals `name` or collides with it in Kafka's metric names.
    pub(crate) fn find_colliding(&self, name: &str) -> Option<&Topic> {
        self.get(*self.by_name.get(collision_key(name).as_ref())?)
    }

    /// Returns all topics, ordered by id.
    pub fn iter(&self) -> impl Iterator<Item = &Topic> {
        self.by_id.values().map(Arc::as_ref)
    }

    /// Returns all topics, ordered by name.
    pub fn iter_by_name(&self) -> impl Iterator<Item = &Topic> {
        self.by_name.values().filter_map(|id| self.get(*id))
    }

    pub fn count(&self) -> usize {
        self.by_id.len()
    }

    /// Returns the partitions that have a replica on `node`.
    pub(crate) fn hosted_by(&self, node: NodeId) -> impl Iterator<Item = (&Topic, PartitionIndex, &Partition)> {
        let keys = (node, TopicId(Uuid::ZERO))..=(node, TopicId(Uuid([0xff; 16])));
        self.hosted.range(keys).filter_map(|((_, id), indexes)| Some((self.get(*id)?, indexes))).flat_map(
            |(topic, indexes)| indexes.iter().filter_map(move |index| Some((topic, *index, topic.partition(*index)?))),
        )
    }

    /// Returns whether this topic is on the list of deleted topics.
    pub fn was_deleted(&self, id: TopicId) -> bool {
        self.tombstones.contains_key(&id)
    }

    pub(super) fn tombstones(&self) -> impl Iterator<Item = TopicId> {
        self.tombstones.keys().copied()
    }

    /// Adds `id` to the list of deleted topics. If the list is full, evicts another topic's id and returns that id.
    pub(super) fn add_tombstone(&mut self, id: TopicId) -> Option<TopicId> {
        let is_full = self.tombstones.len() >= MAX_TOPIC_TOMBSTONES;
        let next = self.tombstones.get_next(&id).map(|(next, ())| *next).or_else(|| self.tombstones().next());
        let evicted = next.filter(|_| is_full).inspect(|evicted| {
            self.tombstones.remove(evicted);
        });
        self.tombstones.insert(id, ());
        evicted
    }

    pub(super) fn insert(&mut self, topic: Topic) {
        self.by_name.insert(collision_key(&topic.name).into_owned(), topic.id);
        self.by_id.insert(topic.id, Arc::new(topic));
    }

    pub(super) fn get_mut(&mut self, id: TopicId) -> Option<&mut Topic> {
        self.by_id.get_mut(&id).map(Arc::make_mut)
    }

    /// Appends partitions to an existing topic.
    pub(super) fn add_partitions(&mut self, id: TopicId, partitions: &[Partition]) {
        let topic = self.get_mut(id).expect("partitions should only be added to an existing topic");
        let mut hosted: BTreeMap<NodeId, Vec<PartitionIndex>> = BTreeMap::new();
        for (index, partition) in (topic.partition_count()..).zip(partitions) {
            for replica in partition.replicas.iter() {
                hosted.entry(*replica).or_default().push(PartitionIndex(index as i32));
            }
            topic.push(partition.clone());
        }
        for (node, new) in hosted {
            self.update_hosted(node, id, |indexes| indexes.extend(new));
        }
    }

    /// Updates the per-node index after a partition's replica list has changed.
    pub(super) fn update_hosts(&mut self, id: TopicId, index: PartitionIndex, before: &[NodeId], now: &[NodeId]) {
        for node in before.iter().filter(|node| !now.contains(node)) {
            self.update_hosted(*node, id, |indexes| indexes.retain(|hosted| *hosted != index));
        }
        for node in now.iter().filter(|node| !before.contains(node)) {
            self.update_hosted(*node, id, |indexes| {
                let position = indexes.partition_point(|hosted| *hosted < index);
                indexes.insert(position, index);
            });
        }
    }

    /// Applies `change` to the sorted list of a topic's partitions on `node`. `change` must keep the order.
    fn update_hosted(&mut self, node: NodeId, id: TopicId, change: impl FnOnce(&mut Vec<PartitionIndex>)) {
        let mut indexes = self.hosted.get(&(node, id)).map_or_else(Vec::new, |old| old.to_vec());
        change(&mut indexes);
        if indexes.is_empty() {
            self.hosted.remove(&(node, id));
        } else {
            self.hosted.insert((node, id), indexes.into());
        }
    }

    pub(super) fn remove(&mut self, id: TopicId) -> Option<Arc<Topic>> {
        let topic = self.by_id.remove(&id)?;
        self.by_name.remove(collision_key(&topic.name).as_ref());
        let nodes: BTreeSet<NodeId> = topic.partitions().flat_map(|(_, it)| it.replicas.iter().copied()).collect();
        for node in nodes {
            self.hosted.remove(&(node, id));
        }
        Some(topic)
    }
}

/// Replaces dots with underscores, as Kafka does in metric names.
fn collision_key(name: &str) -> Cow<'_, str> {
    if name.contains('.') { Cow::Owned(name.replace('.', "_")) } else { Cow::Borrowed(name) }
}
