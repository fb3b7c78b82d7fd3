//! A copy of what a partition has committed, which keeps the records that its replicas later delete or compact.

use std::collections::BTreeMap;

use dohle::base::ids::{Offset, ProducerId};
use dohle::partition::Partition;
use dohle::record::{Batch, EndTxnMarker, Record, TxnOutcome};

const MAX_READ_BYTES: usize = 1 << 20;

#[derive(Clone, Default)]
pub struct ObservedLog {
    /// The highest start offset of any replica.
    pub start: Offset,
    /// The highest end offset of any replica. It can exceed what was ever committed.
    pub end: Offset,
    /// The offset up to which the committed batches have been read.
    pub next: Offset,
    /// The batches by base offset. Those that were removed before they could be read are missing.
    pub batches: BTreeMap<Offset, Batch>,
    /// The records that a `read_committed` consumer may see.
    pub visible: BTreeMap<Offset, VisibleRecord>,
    /// The records of each producer's open transaction.
    open: BTreeMap<ProducerId, Vec<Record>>,
}

#[derive(Clone)]
pub struct VisibleRecord {
    pub record: Record,
    /// The offset of the commit marker, or that of the record if it is not part of a transaction.
    pub committed_at: Offset,
}

impl ObservedLog {
    /// Returns the committed batches that one replica has now.
    pub fn of(replica: &Partition) -> Self {
        let mut log = Self::default();
        log.read_from(replica);
        log
    }

    /// Returns a copy without the batches and records before `offset`.
    pub fn since(&self, offset: Offset) -> Self {
        let mut log = self.clone();
        log.batches.retain(|base, _| *base >= offset);
        log.visible.retain(|position, _| *position >= offset);
        log
    }

    /// Adds the batches that a replica has committed beyond `next`.
    pub fn read_from(&mut self, replica: &Partition) {
        let range = replica.replay_range(None);

        // A tiered follower can learn of its leader's local start before its metadata has a remote log.
        let is_tiered = replica.settings().tiering.is_enabled;
        let start = if is_tiered { replica.remote_log().unwrap_or_default().start } else { range.log_start };
        self.start = self.start.max(start);
        self.end = self.end.max(range.log_end);
        if self.next < range.log_start {
            // The markers of the open transactions may be among the deleted batches.
            self.open.clear();
            self.next = range.log_start;
        }
        while self.next < range.high_watermark {
            // If the disk has failed, another replica supplies the batches.
            let Ok(chunk) = replica.read_for_replay(self.next, range.high_watermark, MAX_READ_BYTES) else { return };
            self.next = chunk.next;
            chunk.batches.into_iter().for_each(|batch| self.push(batch));
        }
    }

    fn push(&mut self, batch: Batch) {
        let header = *batch.header();
        if let Some(marker) = EndTxnMarker::from_batch(&batch) {
            let records = self.open.remove(&header.producer_id).unwrap_or_default();
            for record in records.into_iter().filter(|_| marker.outcome == TxnOutcome::Commit) {
                self.visible.insert(record.offset, VisibleRecord { record, committed_at: header.base_offset });
            }
        } else if !header.attributes.is_control() {
            let records = batch.records().expect("the simulated producers do not compress");
            for record in records.map(|record| record.expect("the checksum of the batch is valid")) {
                if header.attributes.is_transactional() {
                    self.open.entry(header.producer_id).or_default().push(record);
                } else {
                    self.visible.insert(record.offset, VisibleRecord { committed_at: record.offset, record });
                }
            }
        }
        self.batches.insert(header.base_offset, batch);
    }
}
