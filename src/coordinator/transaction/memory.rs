//! Charges transactional IDs to the broker's total for transactions, and checks that requests fit in it.
//!
//! Only a new ID or a larger transaction can be rejected. Fencing a producer and ending a transaction always succeed.
//!
//! A marker creates producer state in its partition even if the producer wrote nothing there, and a partition cannot
//! reject it. A tenant's ID is therefore charged for that state from when it adds the partition until it expires.

use super::env::Env;
use super::last_markers::{LastMarkers, MarkerKey};
use super::metadata::{TxnMetadata, TxnPartition};
use super::shard::TxnCoordinatorShard;
use crate::base::clock::WallMillis;
use crate::coordinator::totals::{Charges, RECORD_OVERHEAD_BYTES};
use crate::kafka_wire::{ErrorCode, Text};

/// The estimated fixed memory cost of a transactional ID.
const ID_OVERHEAD_BYTES: usize = 1_024;

/// The estimated memory cost of one partition of a transaction.
const PARTITION_BYTES: usize = 128;

/// The memory cost of the history of a producer's markers in one partition, in partitions of a transaction.
const HISTORY_COST_IN_PARTITIONS: usize = 2;

/// The size of a topic's id and lengths in a transaction's record.
const LOGGED_TOPIC_BYTES: usize = 24;

/// Partitions are charged in blocks of this many, so that small transactions never lock the ledger.
const PARTITIONS_PER_BLOCK: usize = 16;

/// The estimated memory cost of a producer's state in one partition, and of its entry in `MarkedPartitions`.
const MARKED_PARTITION_BYTES: usize = 640;

impl TxnCoordinatorShard {
    /// Checks that the sender of a request may create the transactional ID, unless it exists.
    pub(super) fn admit_id(&self, env: &Env<'_>, id: &Text) -> Result<(), ErrorCode> {
        if self.by_id.contains_key(id) {
            return Ok(());
        }
        let bytes = ID_OVERHEAD_BYTES + id.as_bytes().len();
        env.totals.transactions.admit(&env.owner, bytes).map_err(|_| ErrorCode::PolicyViolation)
    }

    /// Checks that the owner of a transactional ID may replace its state with `updated`, which has more partitions.
    pub(super) fn admit_partitions(&self, env: &Env<'_>, id: &Text, updated: &TxnMetadata) -> Result<(), ErrorCode> {
        let Some(entry) = self.by_id.get(id) else { return Ok(()) };
        let current_bytes = estimate_bytes(id, &self.last_markers, &entry.transaction);
        let growth = estimate_bytes(id, &self.last_markers, updated).saturating_sub(current_bytes);
        env.totals.transactions.admit_growth(&updated.owner, growth).map_err(|_| ErrorCode::PolicyViolation)?;

        let marked = entry.marked.count_new(updated) * MARKED_PARTITION_BYTES;
        env.totals.markers.admit(&updated.owner, marked).map_err(|_| ErrorCode::PolicyViolation)
    }

    pub(super) fn update_charges(&mut self, env: &Env<'_>, id: &Text) {
        let Some(entry) = self.by_id.get_mut(id) else { return };
        let bytes = estimate_bytes(id, &self.last_markers, &entry.transaction);
        entry.charges.update_single(&env.totals.transactions, &entry.transaction.owner, bytes);

        match entry.marked.count() * MARKED_PARTITION_BYTES {
            0 => entry.marker_charges = Charges::default(),
            marked => entry.marker_charges.update_single(&env.totals.markers, &entry.transaction.owner, marked),
        }
    }

    /// Releases the charges for the producer state that partitions have expired by now.
    pub(super) fn expire_marked_partitions(&mut self, env: &Env<'_>, id: &Text) {
        let cutoff = WallMillis(env.wall.0.saturating_sub(env.settings.producer_expiration_ms));
        if self.by_id.get_mut(id).is_some_and(|entry| entry.marked.expire(cutoff)) {
            self.update_charges(env, id);
        }
    }
}

/// Returns the number of histories that the producer has once all markers of `transaction` are written. A marker cannot
/// be rejected, so its history must be admitted with its partition.
fn count_histories(last_markers: &LastMarkers, transaction: &TxnMetadata) -> usize {
    let producer = transaction.producer.id;
    let deferred = transaction.deferred.iter().map(|(partition, _)| *partition);
    let unmarked = transaction.partitions.iter().map(TxnPartition::id).chain(deferred);
    let keys = unmarked.map(|partition| MarkerKey { producer, partition });
    last_markers.count(producer) + keys.filter(|key| !last_markers.histories().contains_key(key)).count()
}

/// Estimates the memory or the record of a transactional ID with the state `transaction`, whichever is larger.
fn estimate_bytes(id: &Text, last_markers: &LastMarkers, transaction: &TxnMetadata) -> usize {
    let remembered = HISTORY_COST_IN_PARTITIONS * count_histories(last_markers, transaction);
    let blocks = (transaction.partitions.len() + remembered) / PARTITIONS_PER_BLOCK;
    let memory = ID_OVERHEAD_BYTES + blocks * PARTITIONS_PER_BLOCK * PARTITION_BYTES;
    id.as_bytes().len() + memory.max(estimate_record_bytes(transaction))
}

/// Estimates the size of a transaction's record without its ID. The record names each topic once.
fn estimate_record_bytes(transaction: &TxnMetadata) -> usize {
    let mut bytes = RECORD_OVERHEAD_BYTES + transaction.partitions.len() * size_of::<i32>();
    let mut previous_topic = None;
    for partition in &transaction.partitions {
        if previous_topic.replace(&partition.topic) != Some(&partition.topic) {
            bytes += LOGGED_TOPIC_BYTES + partition.topic.as_bytes().len();
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::{PartitionIndex, ProducerId, TopicId};
    use crate::coordinator::transaction::last_markers::OutcomeHistory;

    #[test]
    fn each_history_counts_once_for_its_own_producer() {
        let key = |producer, index| MarkerKey {
            producer: ProducerId(producer),
            partition: (TopicId::default(), PartitionIndex(index)),
        };
        let mut markers = LastMarkers::default();
        for inserted in [key(1, 0), key(1, 1), key(1, 1), key(2, 0)] {
            markers.insert(inserted, OutcomeHistory::EMPTY);
        }
        assert_eq!(markers.count(ProducerId(1)), 2);

        for removed in [key(1, 1), key(1, 1), key(2, 0)] {
            markers.remove(removed);
        }
        assert_eq!(markers.count(ProducerId(1)), 1);
        assert_eq!(markers.count(ProducerId(2)), 0);
    }
}
