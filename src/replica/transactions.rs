//! Tracks a partition's unfinished transactions, which determine the last stable offset.
//!
//! ```text
//!   producer 1     ├────────── M              M: its marker          last stable offset: where producer 1 began,
//!   producer 2           ├────────────                               because its marker is not committed yet
//!                      high watermark ▲
//! ```
//!
//! Each transaction takes at most two offsets of memory, and is dropped once its marker is committed.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::ids::Offset;

/// The transactions without a committed marker, identified by their first offsets, which are unique.
#[derive(Debug, Default)]
pub(super) struct OngoingTransactions {
    /// The first offsets of transactions that have no marker yet.
    open: BTreeSet<Offset>,
    /// The transactions whose marker is uncommitted and could be truncated, as first offset to marker offset.
    ending: BTreeMap<Offset, Offset>,
}

impl OngoingTransactions {
    /// Returns the first offset of the oldest unfinished transaction.
    pub(super) fn first(&self) -> Option<Offset> {
        let ending = self.ending.first_key_value().map(|(first, _)| *first);
        self.open.first().copied().into_iter().chain(ending).min()
    }

    pub(super) fn begin(&mut self, first: Offset) {
        self.open.insert(first);
    }

    /// Records a transaction's marker. Returns the last stable offset that will apply once the marker is committed.
    pub(super) fn end(&mut self, first: Offset, marker: Offset) -> Offset {
        self.open.remove(&first);
        self.ending.insert(first, marker);
        self.open.first().copied().unwrap_or(marker.plus(1))
    }

    /// Drops the transactions whose markers are below the high watermark.
    pub(super) fn commit(&mut self, high_watermark: Offset) {
        self.ending.retain(|_, marker| *marker >= high_watermark);
    }

    /// Drops open transactions that start at or after `end`. Returns false if a marker was truncated, because its
    /// transaction is open again and the producer can only be recovered from the log.
    pub(super) fn truncate_to(&mut self, end: Offset) -> bool {
        self.open.retain(|first| *first < end);
        self.ending.values().all(|marker| *marker < end)
    }
}
