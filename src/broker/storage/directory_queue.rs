//! The partitions whose copies on one disk need attention, so that a slow disk delays neither metadata nor other disks.
//!
//! Applying metadata only changes the roles of open partitions, and queues the rest. The disk's task works through the
//! queue in batches. Each batch closes removed replicas and settles copies first, because a new topic may reuse their
//! names. It then opens logs, and installs them with their roles from the latest metadata. Until then, clients get
//! NOT_LEADER_OR_FOLLOWER.
//!
//! The queue says only which partitions to look at. What happens to them follows from the metadata at that time.
//!
//! The owners of topics take turns at filling a batch, and so do the topics of one owner. A large topic therefore
//! delays another by about one batch. Turns change the order of the work, except for one rule: **a batch that has any
//! work for a partition index has all waiting closings and settles for that index, of every topic.** A directory is
//! named after a topic and an index, so this covers the partition itself, and every copy that may hold the name that
//! it needs. The rule uses no names, because a copy can change its name while it waits.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use tokio::sync::watch;

use super::copies::PartitionKey;
use crate::base::ids::{PartitionIndex, TopicId};
use crate::base::ledger::Owner;
use crate::metadata::Image;
use crate::metadata::configs::ConfigScope;
use crate::partition::Partition;

/// A batch is full once it has this many settles and opens. Work that arrives later must wait for the running batch,
/// but each batch also has a fixed cost, such as the checkpoint.
const BATCH_SIZE: usize = 256;

/// The queue of one disk.
#[derive(Default)]
pub struct DirectoryQueue(watch::Sender<Pending>);

/// The work of one batch.
#[derive(Default)]
pub struct DirectoryWork {
    /// The replicas that the broker no longer uses.
    pub closings: Vec<Arc<Partition>>,
    /// The partitions whose copies must be settled.
    pub settles: BTreeSet<PartitionKey>,
    /// The replicas whose logs must be opened, after their copies are settled.
    pub opens: BTreeSet<PartitionKey>,
}

#[derive(Default)]
struct Pending {
    /// The partitions that wait to be settled, by index and topic, each with the replicas that must be closed first.
    settles: BTreeMap<PartitionIndex, BTreeMap<TopicId, Vec<Arc<Partition>>>>,
    opens: BTreeSet<PartitionKey>,
    /// Every partition in `settles` or `opens` has a turn. A turn is skipped if its work is already done.
    turns: Turns,
    /// The logs that the running batch opens, if a batch is running.
    running: Option<BTreeSet<PartitionKey>>,
    /// The partitions that could not be settled, and are tried again after the next checkpoint.
    delayed: BTreeSet<PartitionKey>,
}

impl Pending {
    fn has_work(&self) -> bool {
        !(self.settles.is_empty() && self.opens.is_empty())
    }

    fn is_idle(&self) -> bool {
        self.running.is_none() && !self.has_work()
    }

    /// Returns whether a log of `topic` is waiting to be opened, or is being opened.
    fn is_opening(&self, topic: TopicId) -> bool {
        let keys = (topic, PartitionIndex(0))..=(topic, PartitionIndex(i32::MAX));
        let has_topic = |opens: &BTreeSet<PartitionKey>| opens.range(keys.clone()).next().is_some();
        has_topic(&self.opens) || self.running.as_ref().is_some_and(has_topic)
    }

    /// Queues a partition for being settled, after the replica in `closing` has been closed.
    fn add_settle(&mut self, key @ (topic, index): PartitionKey, closing: Option<Arc<Partition>>) {
        let topics = self.settles.entry(index).or_default();
        if !topics.contains_key(&topic) {
            self.turns.push(key);
        }
        topics.entry(topic).or_default().extend(closing);
    }

    /// Moves the work of one partition to `batch`, along with all closings and settles that may have to precede it.
    fn take_turn(&mut self, key @ (topic, index): PartitionKey, batch: &mut DirectoryWork) {
        let needs_settling = self.settles.get(&index).is_some_and(|topics| topics.contains_key(&topic));
        if self.opens.remove(&key) {
            batch.opens.insert(key);
        } else if !needs_settling {
            return;
        }
        for (settled_topic, closings) in self.settles.remove(&index).unwrap_or_default() {
            batch.settles.insert((settled_topic, index));
            batch.closings.extend(closings);
        }
    }
}

/// The order in which partitions are served: round-robin over the owners, and over the topics of each owner.
#[derive(Default)]
struct Turns {
    /// The partitions of each topic, oldest first, so that opens which are retried often cannot starve other work.
    by_topic: BTreeMap<TopicId, VecDeque<PartitionIndex>>,
    /// Each topic in `by_topic` is either here or in `by_owner`. Its owner is looked up when the next batch starts.
    new_topics: Vec<TopicId>,
    by_owner: BTreeMap<Owner, VecDeque<TopicId>>,
    /// The owner that had the last turn.
    last_owner: Owner,
}

impl Turns {
    fn push(&mut self, (topic, index): PartitionKey) {
        let indexes = self.by_topic.entry(topic).or_default();
        if indexes.is_empty() {
            self.new_topics.push(topic);
        }
        indexes.push_back(index);
    }

    /// Files the new topics under their owners. A purged topic has none, and counts as the cluster's.
    fn assign_owners(&mut self, image: &Image) {
        for topic in std::mem::take(&mut self.new_topics) {
            let owner = image.owners().of(&ConfigScope::Topic(topic));
            self.by_owner.entry(owner).or_default().push_back(topic);
        }
    }

    fn pop(&mut self) -> Option<PartitionKey> {
        let mut later_owners = self.by_owner.range::<Owner, _>((Bound::Excluded(&self.last_owner), Bound::Unbounded));
        let (owner, _) = later_owners.next().or_else(|| self.by_owner.first_key_value())?;
        self.last_owner = owner.clone();

        // No queue is left empty, so these lookups succeed.
        let topics = self.by_owner.get_mut(&self.last_owner)?;
        let topic = topics.pop_front()?;
        let indexes = self.by_topic.get_mut(&topic)?;
        let index = indexes.pop_front()?;

        if indexes.is_empty() {
            self.by_topic.remove(&topic);
        } else {
            topics.push_back(topic);
        }
        if topics.is_empty() {
            self.by_owner.remove(&self.last_owner);
        }
        Some((topic, index))
    }
}

impl DirectoryQueue {
    pub fn push_open(&self, key: PartitionKey) {
        self.0.send_if_modified(|pending| {
            let is_new = pending.opens.insert(key);
            if is_new {
                pending.turns.push(key);
            }
            is_new
        });
    }

    pub fn push_settle(&self, key: PartitionKey) {
        self.0.send_modify(|pending| pending.add_settle(key, None));
    }

    pub fn push_closing(&self, partition: Arc<Partition>) {
        let key = (partition.topic, partition.index);
        self.0.send_modify(|pending| pending.add_settle(key, Some(partition)));
    }

    pub fn delay(&self, keys: Vec<PartitionKey>) {
        self.0.send_modify(|pending| pending.delayed.extend(keys));
    }

    pub fn retry_delayed(&self) {
        self.0.send_if_modified(|pending| {
            let has_delayed = !pending.delayed.is_empty();
            for key in std::mem::take(&mut pending.delayed) {
                pending.add_settle(key, None);
            }
            has_delayed
        });
    }

    /// Returns the number of logs that are waiting to be opened.
    pub fn open_count(&self) -> usize {
        self.0.borrow().opens.len()
    }

    /// Returns the logs that are waiting to be opened, or are being opened.
    pub fn pending_opens(&self) -> Vec<PartitionKey> {
        let pending = self.0.borrow();
        pending.opens.iter().chain(pending.running.iter().flatten()).copied().collect()
    }

    pub fn is_idle(&self) -> bool {
        self.0.borrow().is_idle()
    }

    /// Waits until each of `topics` has had no log that is waiting to be opened or is being opened.
    pub async fn wait_for_opens(&self, topics: &[TopicId]) {
        for topic in topics {
            self.wait_for(|pending| !pending.is_opening(*topic)).await;
        }
    }

    pub async fn wait_until_idle(&self) {
        self.wait_for(Pending::is_idle).await;
    }

    pub async fn wait_for_work(&self) {
        self.wait_for(Pending::has_work).await;
    }

    async fn wait_for(&self, condition: impl FnMut(&Pending) -> bool) {
        // This cannot fail, because the watch channel stays open while the queue exists.
        drop(self.0.subscribe().wait_for(condition).await);
    }

    /// Dequeues the next batch. `image` supplies the owners of the topics.
    pub fn start_batch(&self, image: &Image) -> DirectoryWork {
        let mut batch = DirectoryWork::default();
        self.0.send_modify(|pending| {
            pending.turns.assign_owners(image);
            while batch.settles.len() + batch.opens.len() < BATCH_SIZE
                && let Some(key) = pending.turns.pop()
            {
                pending.take_turn(key, &mut batch);
            }
            if !pending.has_work() {
                pending.turns = Turns::default();
            }
            pending.running = Some(batch.opens.clone());
        });
        batch
    }

    pub fn finish_batch(&self) {
        self.0.send_modify(|pending| pending.running = None);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::base::ids::{MetadataIndex, Uuid};
    use crate::metadata::MetadataRecord;

    const LARGE: TopicId = TopicId(Uuid([1; 16]));
    const SMALL: TopicId = TopicId(Uuid([255; 16]));

    fn keys(topic: TopicId, count: i32) -> impl Iterator<Item = PartitionKey> {
        (0..count).map(move |index| (topic, PartitionIndex(index)))
    }

    #[test]
    fn a_small_topic_is_opened_in_the_next_batch_and_waits_for_no_other() {
        let queue = DirectoryQueue::default();
        keys(LARGE, 10_000).for_each(|key| queue.push_open(key));
        queue.push_open((SMALL, PartitionIndex(0)));
        assert!(queue.wait_for_opens(&[SMALL]).now_or_never().is_none());

        let batch = queue.start_batch(&Image::default());
        assert!(batch.opens.contains(&(SMALL, PartitionIndex(0))));
        assert!(queue.wait_for_opens(&[SMALL]).now_or_never().is_none(), "the batch is still running");

        queue.finish_batch();
        assert!(queue.wait_for_opens(&[SMALL]).now_or_never().is_some());
        assert!(queue.wait_for_opens(&[SMALL, LARGE]).now_or_never().is_none());
    }

    #[test]
    fn an_owner_gets_no_more_turns_by_having_more_topics() {
        let queue = DirectoryQueue::default();
        let mut image = Image::default();
        let mut create = |topic: TopicId, owner: &str, count: i32| {
            let created = MetadataRecord::TopicCreated { topic, name: format!("topic-{topic}") };
            let owned = MetadataRecord::OwnerSet { scope: ConfigScope::Topic(topic), owner: Owner::new(owner) };
            image.apply(MetadataIndex(1), &created);
            image.apply(MetadataIndex(1), &owned);
            keys(topic, count).for_each(|key| queue.push_open(key));
        };
        (1..=200).for_each(|byte| create(TopicId(Uuid([byte; 16])), "User:eve", 10));
        create(SMALL, "User:bob", 100);

        let batch = queue.start_batch(&image);
        assert!(keys(SMALL, 100).all(|key| batch.opens.contains(&key)));
    }

    #[test]
    fn a_batch_takes_all_settles_and_a_limited_number_of_opens() {
        let queue = DirectoryQueue::default();
        keys(LARGE, 10_000).for_each(|key| queue.push_settle(key));
        keys(SMALL, 300).for_each(|key| queue.push_open(key));

        let first = queue.start_batch(&Image::default());
        assert_eq!(first.settles.len(), 10_000);
        assert!(first.opens.into_iter().eq(keys(SMALL, 256)));
        queue.finish_batch();

        let second = queue.start_batch(&Image::default());
        assert!(second.settles.is_empty());
        assert!(second.opens.into_iter().eq(keys(SMALL, 300).skip(256)));
        queue.finish_batch();
        assert!(queue.is_idle());
    }
}
