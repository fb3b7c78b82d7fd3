//! The partitions whose copies on one disk need attention, so that a slow disk delays neither metadata nor other disks.
//!
//! Applying metadata only changes the roles of open partitions, and queues the rest. The disk's task works through the
//! queue in batches. Each batch closes removed replicas and settles copies first, because a new topic may reuse their
//! names. It then opens logs, and installs them with their roles from the latest metadata. Until then, clients get
//! NOT_LEADER_OR_FOLLOWER.
//!
//! The queue says only which partitions to look at. What happens to them follows from the metadata at that time.
//!
//! The owners of topics take turns at the opens of a batch, and so do the topics of one owner. Opening a large topic
//! therefore delays another by about one batch. Closings and settles are never split. Each batch scans the catalog and
//! writes the checkpoint, so splitting would make a large removal quadratic.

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

/// The queue of one disk.
#[derive(Default)]
pub struct DirectoryQueue(watch::Sender<Pending>);

/// The work of one batch, or all work that is waiting.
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
    waiting: DirectoryWork,
    /// The order of `waiting.opens`. Each of them has exactly one turn.
    open_order: OpenOrder,
    /// The logs that the running batch opens, if a batch is running.
    running: Option<BTreeSet<PartitionKey>>,
    /// The partitions that could not be settled, and are tried again after the next checkpoint.
    delayed: BTreeSet<PartitionKey>,
}

impl Pending {
    fn has_work(&self) -> bool {
        let DirectoryWork { closings, settles, opens } = &self.waiting;
        !(closings.is_empty() && settles.is_empty() && opens.is_empty())
    }

    fn is_idle(&self) -> bool {
        self.running.is_none() && !self.has_work()
    }

    /// Returns whether a log of `topic` is waiting to be opened, or is being opened.
    fn is_opening(&self, topic: TopicId) -> bool {
        let keys = (topic, PartitionIndex(0))..=(topic, PartitionIndex(i32::MAX));
        let has_topic = |opens: &BTreeSet<PartitionKey>| opens.range(keys.clone()).next().is_some();
        has_topic(&self.waiting.opens) || self.running.as_ref().is_some_and(has_topic)
    }
}

/// The order in which logs are opened: round-robin over the owners, and over the topics of each owner.
#[derive(Default)]
struct OpenOrder {
    /// The partitions of each topic, oldest first, so that opens which are retried often cannot starve the others.
    by_topic: BTreeMap<TopicId, VecDeque<PartitionIndex>>,
    /// Each topic in `by_topic` is either here or in `by_owner`. Its owner is looked up when the next batch starts.
    new_topics: Vec<TopicId>,
    by_owner: BTreeMap<Owner, VecDeque<TopicId>>,
    /// The owner that had the last turn.
    last_owner: Owner,
}

impl OpenOrder {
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
            let is_new = pending.waiting.opens.insert(key);
            if is_new {
                pending.open_order.push(key);
            }
            is_new
        });
    }

    pub fn push_settle(&self, key: PartitionKey) {
        self.0.send_if_modified(|pending| pending.waiting.settles.insert(key));
    }

    pub fn push_closing(&self, partition: Arc<Partition>) {
        self.0.send_modify(|pending| pending.waiting.closings.push(partition));
    }

    pub fn delay(&self, keys: Vec<PartitionKey>) {
        self.0.send_modify(|pending| pending.delayed.extend(keys));
    }

    pub fn retry_delayed(&self) {
        self.0.send_if_modified(|pending| {
            let has_delayed = !pending.delayed.is_empty();
            pending.waiting.settles.append(&mut pending.delayed);
            has_delayed
        });
    }

    /// Returns the number of logs that are waiting to be opened.
    pub fn open_count(&self) -> usize {
        self.0.borrow().waiting.opens.len()
    }

    /// Returns the logs that are waiting to be opened, or are being opened.
    pub fn pending_opens(&self) -> Vec<PartitionKey> {
        let pending = self.0.borrow();
        pending.waiting.opens.iter().chain(pending.running.iter().flatten()).copied().collect()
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

    /// Dequeues the next batch: all closings and settles, and up to `OPENS_PER_BATCH` opens. `image` supplies the
    /// owners of the topics.
    pub fn start_batch(&self, image: &Image) -> DirectoryWork {
        let mut batch = DirectoryWork::default();
        self.0.send_modify(|Pending { waiting, open_order, running, .. }| {
            batch.closings = std::mem::take(&mut waiting.closings);
            batch.settles = std::mem::take(&mut waiting.settles);

            open_order.assign_owners(image);
            batch.opens = std::iter::from_fn(|| open_order.pop()).take(OPENS_PER_BATCH).collect();
            for key in &batch.opens {
                waiting.opens.remove(key);
            }
            *running = Some(batch.opens.clone());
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
