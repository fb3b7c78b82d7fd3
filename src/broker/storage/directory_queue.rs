//! The partitions whose copies on one disk need attention, so that a slow disk delays neither metadata nor other disks.
//!
//! Applying metadata only changes the roles of open partitions, and queues the rest. The disk's task works through the
//! queue in batches. Each batch closes removed replicas and settles copies first, because a new topic may reuse their
//! names. It then opens logs, and installs them with their roles from the latest metadata. Until then, clients get
//! NOT_LEADER_OR_FOLLOWER.
//!
//! The queue says only which partitions to look at. What happens to them follows from the metadata at that time.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::watch;

use super::copies::PartitionKey;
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
}

impl DirectoryQueue {
    pub fn push_open(&self, key: PartitionKey) {
        self.0.send_if_modified(|pending| pending.waiting.opens.insert(key));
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

    /// Waits until no log is waiting to be opened or is being opened.
    pub async fn wait_for_opens(&self) {
        self.wait_for(|it| it.waiting.opens.is_empty() && it.running.as_ref().is_none_or(BTreeSet::is_empty)).await;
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

    /// Dequeues the next batch: all closings and settles, and up to `OPENS_PER_BATCH` opens.
    pub fn start_batch(&self) -> DirectoryWork {
        let mut batch = DirectoryWork::default();
        self.0.send_modify(|Pending { waiting, running, .. }| {
            batch.closings = std::mem::take(&mut waiting.closings);
            batch.settles = std::mem::take(&mut waiting.settles);
            batch.opens = std::iter::from_fn(|| waiting.opens.pop_first()).take(OPENS_PER_BATCH).collect();
            *running = Some(batch.opens.clone());
        });
        batch
    }

    pub fn finish_batch(&self) {
        self.0.send_modify(|pending| pending.running = None);
    }
}
