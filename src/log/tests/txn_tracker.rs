//! Tracks open transactions in log tests, in place of the partition's producer state.

use std::collections::BTreeMap;

use crate::base::clock::WallMillis;
use crate::base::ids::{Offset, ProducerEpoch, ProducerId};
use crate::log::{Log, LogError, ProducerEntry, ProducerVisitor};
use crate::record::{AbortedTransaction, Batch, BatchHeader, EndTxnMarker, TxnOutcome};

/// The first offset of each producer's open transaction.
#[derive(Clone, Default, Debug)]
pub(crate) struct TxnTracker(BTreeMap<ProducerId, Offset>);

impl TxnTracker {
    /// Tracks the appended batches and adds any aborted transactions to the log's transaction index.
    pub fn on_appended(&mut self, log: &mut Log, batches: &[Batch]) -> Result<(), LogError> {
        for batch in batches {
            if let Some(aborted) = self.visit_batch(batch.header(), EndTxnMarker::from_batch(batch)) {
                log.add_aborted(aborted)?;
            }
        }
        Ok(())
    }

    /// Returns the first offset of the oldest open transaction.
    pub fn first_open(&self) -> Option<Offset> {
        self.0.values().copied().min()
    }

    /// Returns the open transactions as producer snapshot entries.
    pub fn entries(&self) -> Vec<ProducerEntry> {
        let entry = |(id, first): (&ProducerId, &Offset)| ProducerEntry {
            id: *id,
            epoch: ProducerEpoch(0),
            last_sequence: -1,
            last_offset: Offset(-1),
            offset_delta: 0,
            timestamp: WallMillis(-1),
            coordinator_epoch: -1,
            txn_start: Some(*first),
        };
        self.0.iter().map(entry).collect()
    }
}

impl ProducerVisitor for TxnTracker {
    fn visit_snapshot(&mut self, _at: Offset, producers: Vec<ProducerEntry>) {
        self.0 = producers.iter().filter_map(|producer| Some((producer.id, producer.txn_start?))).collect();
    }

    fn visit_batch(&mut self, header: &BatchHeader, marker: Option<EndTxnMarker>) -> Option<AbortedTransaction> {
        let (producer, last) = (header.producer_id, header.base_offset);
        if !header.attributes.is_control() {
            if header.attributes.is_transactional() {
                self.0.entry(producer).or_insert(last);
            }
            return None;
        }
        let first = self.0.remove(&producer)?;
        let last_stable = self.0.values().copied().min().unwrap_or(last.plus(1));
        let is_aborted = marker.is_some_and(|marker| marker.outcome == TxnOutcome::Abort);
        is_aborted.then_some(AbortedTransaction { producer, first, last, last_stable })
    }
}
