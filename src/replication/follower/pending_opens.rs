//! A queue of partitions that need a replication stream, ordered by due time. Each partition appears at most once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::time::Instant;

use crate::base::ids::{PartitionIndex, TopicId};
use crate::partition::Partition;

pub(super) type PartitionKey = (TopicId, PartitionIndex);

#[derive(Default)]
pub(super) struct PendingOpens {
    by_key: BTreeMap<PartitionKey, (Instant, Arc<Partition>)>,
    by_due: BTreeSet<(Instant, PartitionKey)>,
}

impl PendingOpens {
    /// Queues a partition, or updates its due time if it is already queued.
    pub(super) fn add(&mut self, due: Instant, partition: &Arc<Partition>) {
        let key = partition_key(partition);
        if let Some((previous, _)) = self.by_key.insert(key, (due, Arc::clone(partition))) {
            self.by_due.remove(&(previous, key));
        }
        self.by_due.insert((due, key));
    }

    /// Removes and returns up to `limit` partitions that are due at `now`.
    pub(super) fn take_due(&mut self, now: Instant, limit: usize) -> Vec<Arc<Partition>> {
        let mut due = Vec::new();
        while due.len() < limit
            && let Some((at, key)) = self.by_due.first().copied()
            && at <= now
        {
            self.by_due.pop_first();
            due.extend(self.by_key.remove(&key).map(|(_, partition)| partition));
        }
        due
    }

    pub(super) fn next_due(&self) -> Option<Instant> {
        self.by_due.first().map(|(due, _)| *due)
    }

    /// Keeps only the partitions for which `keep` is true.
    pub(super) fn retain(&mut self, keep: impl Fn(&Partition) -> bool) {
        self.by_key.retain(|_, (_, partition)| keep(partition));
        self.by_due.retain(|(_, key)| self.by_key.contains_key(key));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }
}

pub(super) fn partition_key(partition: &Partition) -> PartitionKey {
    (partition.topic, partition.index)
}
