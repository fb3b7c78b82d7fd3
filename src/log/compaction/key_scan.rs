//! The first stage of a compaction pass, which finds the latest offset of every key in the dirty range.
//!
//! An aborted record must not supersede an earlier record. So, at the first transactional batch, the scan looks ahead
//! for the outcome of every transaction. If a transaction ends after the dirty range, the pass stops where that
//! transaction begins. Otherwise, its records would be marked clean although their keys were never scanned.
//!
//! The pass also stops when the offset map is full, even in the middle of a batch. This way each pass advances by at
//! least one key, and compaction cannot loop forever.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use super::offset_map::OffsetMap;
use super::pass::{ScanCursor, SourceReader};
use super::{CleanerInput, DirtyRange};
use crate::base::ids::{Offset, ProducerId};
use crate::base::mutants::Mutant;
use crate::log::LogError;
use crate::record::check::MAX_STORED_EXPANDED_BYTES;
use crate::record::{BatchHeader, DecodedBatch, EndTxnMarker, RecordError, TxnOutcome};

pub(super) struct KeyScan {
    from: Offset,
    /// The upper bound of the offsets that this pass covers.
    until: Offset,
    pub map: OffsetMap,
    pub aborted: AbortedRanges,
    cursor: ScanCursor,
    /// A second scan that reads ahead to find aborted transactions. `None` until a transactional batch is found.
    lookahead: Option<TxnLookahead>,
    end: Option<Offset>,
}

/// A scan of the rest of the dirty range that determines which transactions were aborted.
struct TxnLookahead {
    cursor: ScanCursor,
    /// The first offset of each transaction whose marker has not been read yet.
    open: BTreeMap<ProducerId, Offset>,
}

/// Each producer's aborted transactions, as (first offset, abort marker offset) pairs in ascending order.
#[derive(Default)]
pub(super) struct AbortedRanges(BTreeMap<ProducerId, Vec<(Offset, Offset)>>);

impl AbortedRanges {
    /// Returns whether the batch belongs to an aborted transaction.
    pub(super) fn contains(&self, header: &BatchHeader) -> bool {
        let Some(ranges) = self.0.get(&header.producer_id) else { return false };
        let next = ranges.partition_point(|(_, marker)| *marker <= header.base_offset);
        ranges.get(next).is_some_and(|(first, _)| *first <= header.base_offset)
    }
}

impl KeyScan {
    pub(super) fn new(reader: &SourceReader, dirty: &DirtyRange, input: &CleanerInput) -> Self {
        let max_keys = usize::try_from(dirty.until.0 - dirty.from.0).unwrap_or(usize::MAX);
        let first = reader.sources.iter().position(|source| source.next > dirty.from);
        Self {
            from: dirty.from,
            until: dirty.until,
            map: OffsetMap::new(input.max_map_bytes, max_keys, input.map_secret),
            aborted: AbortedRanges::default(),
            cursor: ScanCursor { source: first.unwrap_or(reader.sources.len()), position: 0 },
            lookahead: None,
            end: None,
        }
    }

    pub(super) fn start(&self) -> Offset {
        self.from
    }

    /// Returns the offset up to which keys were collected, or `None` while the scan is still running.
    pub(super) fn end(&self) -> Option<Offset> {
        self.end
    }

    /// Advances the key scan by one step and returns the number of bytes read.
    pub(super) fn step(&mut self, reader: &mut SourceReader) -> Result<u64, LogError> {
        // Collecting keys pauses until the lookahead is done. A key from a transaction that turns out to be aborted
        // would remove the committed value before it.
        if let Some(lookahead) = self.lookahead.as_mut().filter(|txns| txns.cursor.source < reader.sources.len()) {
            let bytes = lookahead.look_ahead(reader, &mut self.aborted)?;
            if lookahead.cursor.source == reader.sources.len() {
                let first_open = lookahead.open.values().copied().min();
                self.until = first_open.unwrap_or(self.until).clamp(self.from, self.until);
            }
            return Ok(bytes);
        }

        if self.cursor.source == reader.sources.len() {
            self.end = Some(self.until);
            return Ok(0);
        }
        self.collect_keys(reader)
    }

    fn collect_keys(&mut self, reader: &mut SourceReader) -> Result<u64, LogError> {
        let mut at = self.cursor;
        let bytes = reader.for_each_batch(&mut at, |reader, scan, at, header| {
            let mut expanded_bytes = 0;
            if header.base_offset >= self.until {
                self.end = Some(self.until);
            } else if header.attributes.is_transactional() && self.lookahead.is_none() {
                // The cursor stays on this batch, so it is visited again once its outcome is known.
                self.lookahead = Some(TxnLookahead { cursor: at, open: BTreeMap::new() });
                return Ok(ControlFlow::Break(()));
            } else if self.should_scan(header) {
                let batch = reader.read_batch(scan, at, header)?;
                let undecodable = |error: RecordError| reader.undecodable_error(at, &error);
                let decoded = DecodedBatch::new(&batch, MAX_STORED_EXPANDED_BYTES).map_err(undecodable)?;
                expanded_bytes = decoded.expanded_bytes();
                self.end = self.add_keys(&decoded).map_err(undecodable)?;
            }
            Ok(if self.end.is_none() { ControlFlow::Continue(expanded_bytes) } else { ControlFlow::Break(()) })
        })?;
        self.cursor = at;
        Ok(bytes)
    }

    /// Returns whether the batch may contain keys that belong in the offset map.
    fn should_scan(&self, header: &BatchHeader) -> bool {
        let is_aborted = self.aborted.contains(header) && !Mutant::AbortedRecordsCompacted.is_enabled();
        header.next_offset() > self.from && !header.attributes.is_control() && !is_aborted
    }

    /// Adds a batch's keys to the offset map. If the map fills up, returns the offset of the first record left out.
    fn add_keys(&mut self, batch: &DecodedBatch) -> Result<Option<Offset>, RecordError> {
        let mut left_out = None;
        batch.for_each(|record| {
            let Some(key) = record.key.filter(|_| left_out.is_none() && record.offset >= self.from) else { return };
            if !self.map.put(key, record.offset) && !Mutant::KeysNotRemembered.is_enabled() {
                left_out = Some(record.offset);
            }
        })?;
        Ok(left_out)
    }
}

impl TxnLookahead {
    /// Scans one step toward the end of the dirty range and returns the number of bytes read.
    fn look_ahead(&mut self, reader: &mut SourceReader, aborted: &mut AbortedRanges) -> Result<u64, LogError> {
        let open = &mut self.open;
        reader.for_each_batch(&mut self.cursor, |reader, scan, cursor, header| {
            let producer = header.producer_id;
            if !header.attributes.is_control() {
                if header.attributes.is_transactional() {
                    open.entry(producer).or_insert(header.base_offset);
                }
            } else if let Some(first) = open.remove(&producer) {
                let marker = EndTxnMarker::from_batch(&reader.read_batch(scan, cursor, header)?);
                if marker.is_some_and(|marker| marker.outcome == TxnOutcome::Abort) {
                    aborted.0.entry(producer).or_default().push((first, header.base_offset));
                }
            }
            Ok(ControlFlow::Continue(0))
        })
    }
}
