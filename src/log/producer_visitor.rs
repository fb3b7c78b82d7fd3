//! The interface through which a log passes its batches to the owner of the producer state.

use super::ProducerEntry;
use crate::base::ids::Offset;
use crate::record::{AbortedTransaction, BatchHeader, EndTxnMarker};

/// A visitor that rebuilds producer state from a snapshot and the batches after it.
pub trait ProducerVisitor {
    /// Receives the producer state as of `offset`, which replaces any earlier state.
    fn visit_snapshot(&mut self, offset: Offset, producers: Vec<ProducerEntry>);

    /// Starts at `log_start`, if there is no snapshot. The producers of any earlier batches are then unknown.
    fn visit_log_start(&mut self, log_start: Offset) {
        self.visit_snapshot(log_start, Vec::new());
    }

    /// Receives a batch header and its transaction marker, if any. On an abort, returns the aborted transaction.
    fn visit_batch(&mut self, header: &BatchHeader, marker: Option<EndTxnMarker>) -> Option<AbortedTransaction>;
}
