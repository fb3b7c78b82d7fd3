//! The first part of a pass: the last offset of every key in the dirty part.
//!
//! A record of a transaction counts only if that was committed: an aborted one must not shadow what was there before.
//! So when the first transaction is met, the pass looks ahead how all that follow have ended. One whose end lies behind
//! the dirty part is left to a later pass, and with it everything after its beginning: what a pass has covered is no
//! longer dirty, so its keys would never be looked at again.
//!
//! Where the memory for keys ends, the pass ends, if need be in the middle of a batch: each pass gets on by one key at
//! least, or it would be made for ever.

use std::collections::BTreeMap;

use super::offset_map::OffsetMap;
use super::pass::{Place, Reads};
use super::{Brief, Dirt};
use crate::base::ids::{Offset, ProducerId};
use crate::base::mutants::Mutant;
use crate::log::LogError;
use crate::record::check::STORED_EXPANDED_BYTES_MAX;
use crate::record::{Batch, BatchHeader, EndTxnMarker, RecordError, TxnOutcome, Unpacked};

pub(super) struct Keys {
    from: Offset,
    /// The pass covers no more than up to here.
    until: Offset,
    pub map: OffsetMap,
    pub aborted: Aborted,
    at: Place,
    /// Once a transaction was met.
    transactions: Option<Transactions>,
    end: Option<Offset>,
}

/// A walk over the rest of the dirty part, for how transactions have ended.
struct Transactions {
    at: Place,
    /// Where those began whose end has not been seen.
    open: BTreeMap<ProducerId, Offset>,
}

/// Where which producer's transactions were given up: the first batch and the end of each, in ascending order.
#[derive(Default)]
pub(super) struct Aborted(BTreeMap<ProducerId, Vec<(Offset, Offset)>>);

impl Aborted {
    /// Whether a batch of a transaction was given up.
    pub(super) fn has(&self, header: &BatchHeader) -> bool {
        let Some(spans) = self.0.get(&header.producer_id) else { return false };
        let next = spans.partition_point(|(_, marker)| *marker <= header.base_offset);
        spans.get(next).is_some_and(|(first, _)| *first <= header.base_offset)
    }
}

impl Keys {
    pub(super) fn new(reads: &Reads, dirt: &Dirt, brief: &Brief) -> Self {
        let keys = usize::try_from(dirt.until.0 - dirt.from.0).unwrap_or(usize::MAX);
        let first = reads.pieces.iter().position(|piece| piece.next > dirt.from);
        Self {
            from: dirt.from,
            until: dirt.until,
            map: OffsetMap::new(brief.key_bytes_max, keys),
            aborted: Aborted::default(),
            at: Place { piece: first.unwrap_or(reads.pieces.len()), position: 0 },
            transactions: None,
            end: None,
        }
    }

    pub(super) fn from(&self) -> Offset {
        self.from
    }

    /// Up to where the keys are known, once all that can be is.
    pub(super) fn end(&self) -> Option<Offset> {
        self.end
    }

    /// Reads on; says how many bytes that were.
    pub(super) fn step(&mut self, reads: &mut Reads) -> Result<u64, LogError> {
        if let Some(transactions) = self.transactions.as_mut().filter(|it| it.at.piece < reads.pieces.len()) {
            let bytes = transactions.look_ahead(reads, &mut self.aborted)?;
            if transactions.at.piece == reads.pieces.len() {
                let first_open = transactions.open.values().copied().min();
                self.until = first_open.unwrap_or(self.until).clamp(self.from, self.until);
            }
            return Ok(bytes);
        }
        if self.at.piece == reads.pieces.len() {
            self.end = Some(self.until);
            return Ok(0);
        }
        self.gather(reads)
    }

    fn gather(&mut self, reads: &mut Reads) -> Result<u64, LogError> {
        let mut at = self.at;
        let bytes = reads.walk(&mut at, |reads, scan, at, header| {
            if header.base_offset >= self.until {
                self.end = Some(self.until);
            } else if header.attributes.is_transactional() && self.transactions.is_none() {
                self.transactions = Some(Transactions { at, open: BTreeMap::new() });
                return Ok(false);
            } else if self.counts(header) {
                let batch = reads.batch(scan, at, header)?;
                self.end = self.put(&batch).map_err(|error| reads.corrupt(at, at.position, &error))?;
            }
            Ok(self.end.is_none())
        })?;
        self.at = at;
        Ok(bytes)
    }

    /// Whether there may be keys in a batch that this pass has to know.
    fn counts(&self, header: &BatchHeader) -> bool {
        let is_aborted = self.aborted.has(header) && !Mutant::AbortedRecordsCompacted.lives();
        header.next_offset() > self.from && !header.attributes.is_control() && !is_aborted
    }

    /// Notes the keys of a batch; if there is no room for all of them, says which record is the first without.
    fn put(&mut self, batch: &Batch) -> Result<Option<Offset>, RecordError> {
        let mut left_out = None;
        Unpacked::of(batch, STORED_EXPANDED_BYTES_MAX)?.look(|record| {
            let Some(key) = record.key.filter(|_| left_out.is_none() && record.offset >= self.from) else { return };
            if !self.map.put(key, record.offset) && !Mutant::KeysNotRemembered.lives() {
                left_out = Some(record.offset);
            }
        })?;
        Ok(left_out)
    }
}

impl Transactions {
    /// Goes on to the end of the dirty part; says how many bytes that were.
    fn look_ahead(&mut self, reads: &mut Reads, aborted: &mut Aborted) -> Result<u64, LogError> {
        let open = &mut self.open;
        reads.walk(&mut self.at, |reads, scan, at, header| {
            let producer = header.producer_id;
            if !header.attributes.is_control() {
                if header.attributes.is_transactional() {
                    open.entry(producer).or_insert(header.base_offset);
                }
            } else if let Some(first) = open.remove(&producer) {
                let marker = EndTxnMarker::of(&reads.batch(scan, at, header)?);
                if marker.is_some_and(|marker| marker.outcome == TxnOutcome::Abort) {
                    aborted.0.entry(producer).or_default().push((first, header.base_offset));
                }
            }
            Ok(true)
        })
    }
}
