//! Tracks the producer state that a tenant's markers leave in partitions, so that `memory.rs` can charge for it.

use std::collections::BTreeMap;

use super::last_markers::MarkerKey;
use super::metadata::TxnMetadata;
use crate::base::clock::WallMillis;

/// The partitions in which the markers of a tenant's transactional ID leave producer state, each with its last use.
///
/// A new coordinator rebuilds this from the records that compaction has not removed yet.
#[derive(Default)]
pub(super) struct MarkedPartitions(BTreeMap<MarkerKey, WallMillis>);

impl MarkedPartitions {
    pub fn record(&mut self, transaction: &TxnMetadata) {
        self.0.extend(marker_keys(transaction).map(|key| (key, transaction.updated)));
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Forgets the partitions that were last used at or before `cutoff`. Returns whether there were any.
    pub fn expire(&mut self, cutoff: WallMillis) -> bool {
        let before = self.count();
        self.0.retain(|_, used_at| *used_at > cutoff);
        self.count() < before
    }

    pub fn count_new(&self, transaction: &TxnMetadata) -> usize {
        marker_keys(transaction).filter(|key| !self.0.contains_key(key)).count()
    }
}

/// Lists the producer state that the markers of `transaction` create. The cluster's own transactions have no bound.
fn marker_keys(transaction: &TxnMetadata) -> impl Iterator<Item = MarkerKey> {
    let producer = transaction.producer.id;
    let partitions = (!transaction.owner.is_cluster()).then_some(&transaction.partitions);
    partitions.into_iter().flatten().map(move |partition| MarkerKey { producer, partition: partition.id() })
}
