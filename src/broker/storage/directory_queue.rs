//! The partitions whose copies on one disk need attention, so that a slow disk delays neither metadata nor other disks.
//!
//! Applying metadata only changes the roles of open partitions, and queues the rest. The disk's task works through the
//! queue in batches. A batch closes removed replicas, settles copies, opens logs, and installs them with their roles
//! from the latest metadata. Until then, clients get NOT_LEADER_OR_FOLLOWER.
//!
//! The queue says only which partitions to look at. What happens to them follows from the metadata at that time.
//!
//! A batch has a limited number of settles and of opens. The owners of topics take turns at each kind, and so do the
//! topics of one owner. Creating, deleting or restoring a large topic therefore delays another by about two batches:
//! the running one and its own. Work may be reordered freely, apart from these rules:
//!
//! 1. A partition's removed replicas are closed before its copies are settled, and those are settled before its log is
//!    opened. A batch that has a partition takes its waiting closings too. If a replica is removed later, its copy is
//!    still in use, so the batch leaves it alone.
//! 2. A directory name is given up before it is taken. A batch also takes the partitions whose copies have a name that
//!    it needs, out of turn. If such a copy cannot be moved, `LogDirs` delays the log that needs the name.
//! 3. A batch uses metadata that is at least as new as the metadata that queued its work.
//! 4. A batch relies on no later one. `LogDirs::settle` writes the checkpoint before it moves a copy that is kept, and
//!    syncs the moves before a new log is created. A crash between two batches can leave a topic partly removed, and
//!    loses the queue. That is safe, because a manifest identifies each copy, and the next start settles all of them
//!    before it opens a log.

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

/// Maximum number of logs opened per batch, so that a large new topic becomes available gradually.
const OPENS_PER_BATCH: usize = 256;

/// The number of partitions that get a turn at being settled in one batch, unless the catalog is large.
const MIN_SETTLES_PER_BATCH: usize = 256;

/// The number of batches in which all copies of a large catalog can be settled. Each batch scans the catalog and
/// rewrites the checkpoint, so batches of a fixed size would make a large removal quadratic.
const BATCHES_PER_CATALOG: usize = 128;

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
    /// The replicas that are waiting to be closed. Each of their partitions is also in `settles`.
    closings: BTreeMap<PartitionKey, Vec<Arc<Partition>>>,
    settles: Turns,
    opens: Turns,
    /// The logs that the running batch opens, if a batch is running.
    running: Option<BTreeSet<PartitionKey>>,
    /// How many of those logs precede the one that the batch is opening, or has opened last.
    position: usize,
    /// The partitions that could not be settled, and are tried again after the next checkpoint.
    delayed: BTreeSet<PartitionKey>,
}

impl Pending {
    fn has_work(&self) -> bool {
        !(self.settles.keys.is_empty() && self.opens.keys.is_empty())
    }

    fn is_idle(&self) -> bool {
        self.running.is_none() && !self.has_work()
    }

    /// Returns whether a log of `topic` is waiting to be opened, or is being opened.
    fn is_opening(&self, topic: TopicId) -> bool {
        let keys = (topic, PartitionIndex(0))..=(topic, PartitionIndex(i32::MAX));
        let has_topic = |opens: &BTreeSet<PartitionKey>| opens.range(keys.clone()).next().is_some();
        has_topic(&self.opens.keys) || self.running.as_ref().is_some_and(has_topic)
    }
}

/// The partitions that wait for one kind of work. They leave round-robin over the owners, and over each owner's topics.
#[derive(Default)]
struct Turns {
    /// Each of these partitions has exactly one turn.
    keys: BTreeSet<PartitionKey>,
    /// The partitions of each topic, oldest first, so that those which are retried often cannot starve the others.
    by_topic: BTreeMap<TopicId, VecDeque<PartitionIndex>>,
    /// Each topic in `by_topic` is either here or in `by_owner`. Its owner is looked up when the next batch starts.
    new_topics: Vec<TopicId>,
    by_owner: BTreeMap<Owner, VecDeque<TopicId>>,
    /// The owner that had the last turn.
    last_owner: Owner,
}

impl Turns {
    /// Adds a partition, and returns false if it was waiting already.
    fn push(&mut self, key: PartitionKey) -> bool {
        if !self.keys.insert(key) {
            return false;
        }
        let (topic, index) = key;
        let indexes = self.by_topic.entry(topic).or_default();
        if indexes.is_empty() {
            self.new_topics.push(topic);
        }
        indexes.push_back(index);
        true
    }

    /// Removes and returns the partitions that have the next `count` turns.
    fn take(&mut self, image: &Image, count: usize) -> BTreeSet<PartitionKey> {
        self.assign_owners(image);
        std::iter::from_fn(|| self.pop()).take(count).collect()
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
        self.keys.remove(&(topic, index));
        Some((topic, index))
    }
}

impl DirectoryQueue {
    pub fn push_open(&self, key: PartitionKey) {
        self.0.send_if_modified(|pending| pending.opens.push(key));
    }

    pub fn push_settle(&self, key: PartitionKey) {
        self.0.send_if_modified(|pending| pending.settles.push(key));
    }

    pub fn push_closing(&self, partition: Arc<Partition>) {
        let key = (partition.topic, partition.index);
        self.0.send_modify(|pending| {
            pending.closings.entry(key).or_default().push(partition);
            pending.settles.push(key);
        });
    }

    pub fn delay(&self, keys: Vec<PartitionKey>) {
        self.0.send_modify(|pending| pending.delayed.extend(keys));
    }

    pub fn retry_delayed(&self) {
        self.0.send_if_modified(|pending| {
            let has_delayed = !pending.delayed.is_empty();
            for key in std::mem::take(&mut pending.delayed) {
                pending.settles.push(key);
            }
            has_delayed
        });
    }

    /// Returns the number of logs that are waiting to be opened.
    pub fn open_count(&self) -> usize {
        self.0.borrow().opens.keys.len()
    }

    /// Records that the running batch begins to open the log at `position` in its list.
    pub fn set_position(&self, position: usize) {
        self.0.send_if_modified(|pending| {
            pending.position = position;
            false // no task waits for this change
        });
    }

    /// Returns the number of logs that remain to be opened. A batch's last log counts until the batch is installed.
    pub fn count_remaining_opens(&self) -> usize {
        let pending = self.0.borrow();
        let in_batch = pending.running.iter().flatten().skip(pending.position).count();
        pending.opens.keys.len() + in_batch
    }

    /// Returns the logs that are waiting to be opened, or are being opened.
    pub fn pending_opens(&self) -> Vec<PartitionKey> {
        let pending = self.0.borrow();
        pending.opens.keys.iter().chain(pending.running.iter().flatten()).copied().collect()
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

    /// Dequeues the next batch. `image` supplies the owners of the topics, and `copy_count` is the size of the catalog.
    /// `find_name_holders` returns the partitions whose copies have the directory name that a partition needs.
    pub(crate) fn start_batch(
        &self,
        image: &Image,
        copy_count: usize,
        find_name_holders: impl Fn(PartitionKey) -> Vec<PartitionKey>,
    ) -> DirectoryWork {
        let max_settles = copy_count.div_ceil(BATCHES_PER_CATALOG).max(MIN_SETTLES_PER_BATCH);
        let mut batch = DirectoryWork::default();
        self.0.send_modify(|pending| {
            batch.settles = pending.settles.take(image, max_settles);
            batch.opens = pending.opens.take(image, OPENS_PER_BATCH);
            pending.running = Some(batch.opens.clone());
            pending.position = 0;
        });

        // Rule 2. The holders keep their own turns, because settling a partition again does no harm. They are looked up
        // without the queue's lock, so that it is never held together with the catalog's.
        let holders: Vec<PartitionKey> =
            batch.settles.union(&batch.opens).copied().flat_map(find_name_holders).collect();
        batch.settles.extend(holders);

        // Rule 1.
        self.0.send_modify(|pending| {
            let keys = batch.settles.union(&batch.opens);
            batch.closings = keys.filter_map(|key| pending.closings.remove(key)).flatten().collect();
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

    /// Starts a batch on a disk with a small catalog, in which no two copies need the same name.
    fn start_batch(queue: &DirectoryQueue, image: &Image) -> DirectoryWork {
        queue.start_batch(image, 0, |_| Vec::new())
    }

    #[test]
    fn a_small_topic_is_opened_in_the_next_batch_and_waits_for_no_other() {
        let queue = DirectoryQueue::default();
        keys(LARGE, 10_000).for_each(|key| queue.push_open(key));
        queue.push_open((SMALL, PartitionIndex(0)));
        assert!(queue.wait_for_opens(&[SMALL]).now_or_never().is_none());

        let batch = start_batch(&queue, &Image::default());
        assert!(batch.opens.contains(&(SMALL, PartitionIndex(0))));
        assert!(queue.wait_for_opens(&[SMALL]).now_or_never().is_none(), "the batch is still running");

        queue.finish_batch();
        assert!(queue.wait_for_opens(&[SMALL]).now_or_never().is_some());
        assert!(queue.wait_for_opens(&[SMALL, LARGE]).now_or_never().is_none());
    }

    #[test]
    fn the_remaining_opens_decrease_during_a_batch_and_reach_zero_only_at_its_end() {
        let queue = DirectoryQueue::default();
        keys(LARGE, OPENS_PER_BATCH as i32 + 2).for_each(|key| queue.push_open(key));
        start_batch(&queue, &Image::default());
        queue.set_position(OPENS_PER_BATCH - 1);
        assert_eq!(queue.count_remaining_opens(), 3);
        queue.finish_batch();

        start_batch(&queue, &Image::default());
        assert_eq!(queue.count_remaining_opens(), 2);
        queue.set_position(1);
        assert_eq!(queue.count_remaining_opens(), 1);
        queue.finish_batch();
        assert_eq!(queue.count_remaining_opens(), 0);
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
            keys(topic, count).for_each(|key| queue.push_settle(key));
        };
        (1..=200).for_each(|byte| create(TopicId(Uuid([byte; 16])), "User:eve", 10));
        create(SMALL, "User:bob", 100);

        let batch = start_batch(&queue, &image);
        assert!(keys(SMALL, 100).all(|key| batch.opens.contains(&key) && batch.settles.contains(&key)));
        assert_eq!((batch.settles.len(), batch.opens.len()), (MIN_SETTLES_PER_BATCH, OPENS_PER_BATCH));
    }

    #[test]
    fn a_batch_takes_a_limited_number_of_settles_and_of_opens() {
        let queue = DirectoryQueue::default();
        keys(LARGE, 400).for_each(|key| queue.push_settle(key));
        keys(SMALL, 300).for_each(|key| queue.push_open(key));

        let first = start_batch(&queue, &Image::default());
        assert!(first.settles.into_iter().eq(keys(LARGE, 256)));
        assert!(first.opens.into_iter().eq(keys(SMALL, 256)));
        queue.finish_batch();

        let second = start_batch(&queue, &Image::default());
        assert!(second.settles.into_iter().eq(keys(LARGE, 400).skip(256)));
        assert!(second.opens.into_iter().eq(keys(SMALL, 300).skip(256)));
        queue.finish_batch();
        assert!(queue.is_idle());
    }

    #[test]
    fn the_number_of_batches_does_not_grow_with_the_size_of_a_removal() {
        for count in [64_000, 128_000] {
            let queue = DirectoryQueue::default();
            keys(LARGE, count).for_each(|key| queue.push_settle(key));
            let mut batches = 0;
            while !queue.is_idle() {
                queue.start_batch(&Image::default(), count as usize, |_| Vec::new());
                queue.finish_batch();
                batches += 1;
            }
            assert_eq!(batches, BATCHES_PER_CATALOG);
        }
    }
}
