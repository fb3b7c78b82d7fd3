//! Creates and removes partition directories in the background, so that a slow disk does not delay new metadata.
//!
//! Applying metadata only changes the roles of open partitions, and queues the rest. A task works through the queue in
//! batches. Each batch removes directories first, because a new topic may reuse their names. It then opens logs, and
//! installs them with their roles from the latest metadata. Until then, clients get NOT_LEADER_OR_FOLLOWER.
//!
//! The queue is not used while the broker starts, because a fenced broker leads nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::watch;

use crate::base::ids::{PartitionIndex, TopicId};

pub(crate) type PartitionKey = (TopicId, PartitionIndex);

/// Maximum number of logs opened per batch, so that a large new topic becomes available gradually.
const OPENS_PER_BATCH: usize = 256;

/// The action to take on the files of a removed replica.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disposal {
    Delete,
    /// The files are set aside, because their topic was deleted but can be restored.
    Keep,
    /// The files are deleted if they could not be set aside. Otherwise, another topic may already use their name.
    DeleteIfUnmoved,
}

/// The topic name and the disposal of each replica to remove.
pub(crate) type Removals = BTreeMap<PartitionKey, (Arc<str>, Disposal)>;

/// The queue of directories to create or remove. A replica has at most one creation and one removal queued.
#[derive(Default)]
pub(crate) struct DirectoryQueue(watch::Sender<Pending>);

#[derive(Default)]
struct Pending {
    is_enabled: bool,
    is_batch_running: bool,
    removals: Removals,
    opens: BTreeSet<PartitionKey>,
}

impl Pending {
    fn is_idle(&self) -> bool {
        !self.is_batch_running && self.removals.is_empty() && self.opens.is_empty()
    }
}

impl DirectoryQueue {
    /// Queues a log to be opened. Returns false if the queue is not running; the caller must then open the log.
    pub fn push_open(&self, key: PartitionKey) -> bool {
        self.0.send_if_modified(|pending| pending.is_enabled && pending.opens.insert(key));
        self.0.borrow().is_enabled
    }

    /// Queues a directory for removal. Returns false if the queue is not running; the caller must then remove it.
    /// A removal that is already queued is not replaced, because it states why the files stopped being used.
    pub fn push_removal(&self, key: PartitionKey, name: &Arc<str>, disposal: Disposal) -> bool {
        self.0.send_if_modified(|pending| {
            let is_new = pending.is_enabled && !pending.removals.contains_key(&key);
            is_new && pending.removals.insert(key, (Arc::clone(name), disposal)).is_none()
        });
        self.0.borrow().is_enabled
    }

    pub fn has_removal(&self, key: PartitionKey) -> bool {
        self.0.borrow().removals.contains_key(&key)
    }

    pub fn enable(&self) {
        self.0.send_if_modified(|pending| !std::mem::replace(&mut pending.is_enabled, true));
    }

    pub fn is_idle(&self) -> bool {
        self.0.borrow().is_idle()
    }

    pub async fn wait_until_idle(&self) {
        self.wait_for(Pending::is_idle).await;
    }

    pub async fn wait_for_work(&self) {
        self.wait_for(|pending| !pending.is_idle()).await;
    }

    async fn wait_for(&self, condition: impl FnMut(&Pending) -> bool) {
        // This cannot fail, because the watch channel stays open while the queue exists.
        drop(self.0.subscribe().wait_for(condition).await);
    }

    /// Dequeues the next batch: all directories to remove, and up to `OPENS_PER_BATCH` logs to open.
    pub fn start_batch(&self) -> (Removals, Vec<PartitionKey>) {
        let mut batch = Default::default();
        self.0.send_modify(|pending| {
            pending.is_batch_running = true;
            let opens = std::iter::from_fn(|| pending.opens.pop_first()).take(OPENS_PER_BATCH).collect();
            batch = (std::mem::take(&mut pending.removals), opens);
        });
        batch
    }

    pub fn finish_batch(&self) {
        self.0.send_modify(|pending| pending.is_batch_running = false);
    }
}
