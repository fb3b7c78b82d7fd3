//! Remembers where each partition has stored a producer's last marker, so that a leader can notice its loss.
//!
//! A partition that has lost committed records may still have a transaction open that has long ended. Its producer's
//! next marker would end that transaction too, and could expose aborted records. With transaction version 2, the
//! producer epoch shows that these are two transactions. Older clients keep their epoch, so the position of the last
//! marker is the only evidence: a transaction whose batches all lie before it has ended.
//!
//! Each position is a record of its own, because a producer may have written to far more partitions than its current
//! transaction includes. It is written atomically with the record after which the marker is never sent again. A marker
//! that is repeated after a failover is therefore never compared with its own position.

use std::collections::BTreeMap;

use super::env::Env;
use super::metadata::{PartitionId, TXN_VERSION_2, TxnMetadata};
use super::records::to_last_marker_record;
use super::shard::{TxnCoordinatorShard, TxnEntry, append};
use crate::base::ids::{LogEnd, ProducerId};
use crate::coordinator::log::write_in_chunks;
use crate::kafka_wire::Text;
use crate::record::TransactionMarker;

/// A producer, and a partition that it has written to.
pub(super) type MarkerKey = (ProducerId, PartitionId);

/// The end of a partition's log just after a producer's last marker.
#[derive(Default)]
pub(super) struct LastMarkers(pub BTreeMap<MarkerKey, LogEnd>);

impl LastMarkers {
    pub fn get(&self, producer: ProducerId, partition: PartitionId) -> Option<LogEnd> {
        self.0.get(&(producer, partition)).copied()
    }

    /// Returns the known positions of a producer's last markers in these partitions.
    pub fn find_all(&self, producer: ProducerId, partitions: &[PartitionId]) -> BTreeMap<PartitionId, LogEnd> {
        partitions.iter().filter_map(|partition| Some((*partition, self.get(producer, *partition)?))).collect()
    }
}

impl TxnEntry {
    /// Returns the positions to write with the record of `txn`: those of the markers that it no longer asks for.
    pub(super) fn settled_markers(&self, txn: &TxnMetadata) -> Vec<(MarkerKey, LogEnd)> {
        let is_settled = |partition: PartitionId| txn.decision().is_none() && !txn.has_deferred_marker(partition);
        let settled = self.unsaved_markers.0.iter().filter(|((_, partition), _)| is_settled(*partition));
        settled.map(|(key, end)| (*key, *end)).collect()
    }
}

impl TxnCoordinatorShard {
    /// Records where partitions have committed a marker. Call this before [`Self::on_markers_sent`].
    pub fn on_markers_stored(&mut self, id: &Text, marker: &TransactionMarker, ends: &[(PartitionId, LogEnd)]) {
        // An abort is recorded even if it has bumped the epoch, because the coordinator also aborts for older clients.
        // Their next commit leaves that epoch unchanged, and so looks like the end of the aborted transaction.
        let needs_position = !marker.is_commit || marker.version < TXN_VERSION_2;
        let Some(entry) = self.by_id.get_mut(id).filter(|_| needs_position) else { return };
        entry.unsaved_markers.0.extend(ends.iter().map(|(partition, end)| ((marker.producer, *partition), *end)));
    }

    /// Deletes the positions of producers that no longer exist, and those in topics that were purged.
    pub(super) fn expire_last_markers(&mut self, env: &mut Env<'_>) {
        let is_obsolete = |(producer, (topic, _)): &MarkerKey| {
            !self.by_producer.contains_key(producer) || env.image.topics().was_deleted(*topic)
        };
        let obsolete: Vec<MarkerKey> = self.last_markers.0.keys().copied().filter(is_obsolete).collect();

        let delete = |chunk: &[MarkerKey]| {
            let tombstones: Vec<_> = chunk.iter().map(|key| to_last_marker_record(*key, None)).collect();
            append(env, &tombstones)?;
            for key in chunk {
                self.last_markers.0.remove(key);
            }
            Ok(())
        };
        let _ = write_in_chunks(&obsolete, delete); // a failed append is retried at the next check
    }
}
