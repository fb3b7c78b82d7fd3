//! Remembers the inherited objects that the sweeps have kept although they are unused (T9).
//!
//! They stay until an operator claims the directory, which may take months. The keeper therefore lists them only once,
//! and reports their size. All of this is in memory, so a new keeper lists them once more.

use std::collections::{BTreeMap, BTreeSet};

use super::sweep::{Planner, Sweep};
use crate::base::ids::{MetadataIndex, PartitionIndex, TopicId};
use crate::metadata::remote::Claim;
use crate::remote::PartitionKey;

#[derive(Default)]
pub(super) struct KeptObjects {
    /// The claim by which the sweeps have recognized inherited objects.
    inherited_before: Option<Claim>,
    /// The size of the unused records of each partition.
    record_bytes: BTreeMap<PartitionKey, u64>,
    /// The purged topics of which only inherited objects are left.
    purged: BTreeSet<TopicId>,
}

impl KeptObjects {
    /// Prepares for a pass. After an operator's claim, it must visit every partition and every purged topic again.
    pub fn begin(&mut self, sweep: &Sweep<'_>, planner: &mut Planner) {
        if self.inherited_before != sweep.inherited_before {
            *self = Self { inherited_before: sweep.inherited_before, ..Self::default() };
            *planner = Planner::default();
        }
    }

    /// Deletes what may be deleted of a purged topic. Returns whether nothing is left, so that the metadata may forget
    /// the topic.
    pub async fn purge(&mut self, sweep: &mut Sweep<'_>, topic: TopicId, purged: MetadataIndex) -> bool {
        if self.purged.contains(&topic) || !sweep.purge(topic, purged).await {
            return false;
        }
        let partitions = (topic, PartitionIndex(i32::MIN))..=(topic, PartitionIndex(i32::MAX));
        let has_kept = sweep.kept.range(partitions).next().is_some();
        if has_kept {
            self.purged.insert(topic);
        }
        !has_kept
    }

    /// Takes over what a pass has found in the partitions that it has visited.
    pub fn finish(&mut self, sweep: &mut Sweep<'_>) {
        self.record_bytes.append(&mut sweep.kept);
    }

    pub fn record_bytes(&self) -> u64 {
        self.record_bytes.values().copied().fold(0, u64::saturating_add)
    }
}
