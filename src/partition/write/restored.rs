//! Aborts the transactions that were open when a restored topic was deleted.
//!
//! A coordinator drops the markers for a deleted topic. A transaction without its marker would block `read_committed`
//! consumers, and would then share the outcome of its producer's next transaction. The true outcome may no longer be
//! recorded anywhere, so the leader aborts the transaction, even if its producer has committed it or still will.
//!
//! A leader appends nothing else before these markers. Every new leader checks again, because the markers of the
//! previous one may not have been replicated.

use std::slice;
use std::sync::Arc;

use tracing::warn;

use crate::base::ids::{LeaderEpoch, Offset};
use crate::partition::effects::PostUnlock;
use crate::partition::state::{Partition, PartitionInner};
use crate::record::TransactionMarker;

impl Partition {
    /// Records the leader epoch in which the topic was last restored. Call this before applying a role.
    pub(crate) fn set_restored_epoch(&self, epoch: LeaderEpoch) {
        self.lock().restored_epoch = Some(epoch);
    }
}

impl PartitionInner {
    /// Aborts the transactions from before the restore, if this leader has yet to do so. If the disk is full, it is
    /// tried again once there is space.
    pub(crate) fn abort_restored(&mut self, partition: &Arc<Partition>, after: &mut PostUnlock) {
        if !self.must_abort_restored || self.is_disk_full || self.failure_reported {
            return;
        }
        self.must_abort_restored = false;
        let (Ok(leader), Some(restored_at)) = (self.role.as_leader(None), self.restored_at()) else { return };
        let (epoch, moment) = (leader.leader_epoch(), partition.context.moment());
        let mut open = self.producers.export();
        open.retain(|row| (Offset(0)..restored_at).contains(&row.current_txn_first_offset));
        open.dedup_by_key(|row| row.producer_id);
        for row in open {
            // The epochs stay the same, so that neither the producer nor its coordinator is fenced.
            let marker = TransactionMarker {
                producer: row.producer_id,
                epoch: row.producer_epoch,
                coordinator_epoch: row.coordinator_epoch,
                is_commit: false,
                version: 0,
            };
            if self.append(partition, slice::from_mut(&mut marker.batch(moment.wall)), epoch, moment, after).is_err() {
                self.must_abort_restored = true;
                return;
            }
            warn!(
                event = "partition.restored_transaction_aborted",
                topic = %partition.name,
                partition = %partition.index,
                producer_id = row.producer_id.0,
                first_offset = %row.current_txn_first_offset,
                "aborted a transaction that was open when its topic was deleted"
            );
        }
    }

    /// Returns the first offset after the last restore, or `None` if the log has only later records.
    fn restored_at(&self) -> Option<Offset> {
        let (epochs, restored) = (self.log.epochs(), self.restored_epoch?);
        let index = epochs.partition_point(|entry| entry.epoch < restored);
        let start = epochs.get(index)?.start;
        // Deleting records moves the start of the oldest epoch, possibly into a transaction from after the restore.
        (index > 0 || start == self.log.log_end()).then_some(start)
    }
}
