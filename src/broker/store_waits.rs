//! The list of the replicas that cannot lead or follow until they have read the remote store, for findings and metrics.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::Semaphore;

use crate::base::clock::WallMillis;
use crate::base::ids::{PartitionIndex, TopicId};
use crate::base::sync::Mutex;

/// How many replicas read the store at once. Each holds a segment list, a snapshot and at most one block.
const MAX_READERS: usize = 16;

/// A replica whose log does not continue the remote log yet (T6).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoreWait {
    pub topic_id: TopicId,
    pub topic: Arc<str>,
    pub index: PartitionIndex,
    /// Whether the metadata names this replica as the leader, so that the partition is unavailable.
    pub is_leader: bool,
    pub since: WallMillis,
    /// The current step, in words that continue "the replica is".
    pub task: &'static str,
    /// The reason why the last attempt failed, if it did.
    pub error: Option<String>,
}

pub(super) struct StoreWaits {
    waits: Mutex<BTreeMap<(TopicId, PartitionIndex), StoreWait>>,
    pub(super) readers: Semaphore,
}

impl Default for StoreWaits {
    fn default() -> Self {
        Self { waits: Mutex::default(), readers: Semaphore::new(MAX_READERS) }
    }
}

impl StoreWaits {
    pub(super) fn set(&self, wait: StoreWait) {
        self.waits.lock().insert((wait.topic_id, wait.index), wait);
    }

    pub(super) fn remove(&self, topic: TopicId, index: PartitionIndex) {
        self.waits.lock().remove(&(topic, index));
    }

    pub(super) fn list(&self) -> Vec<StoreWait> {
        self.waits.lock().values().cloned().collect()
    }
}
