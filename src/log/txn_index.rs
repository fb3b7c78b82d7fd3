//! The transaction index (`<base>.txnindex`), which lists the aborted transactions whose markers are in a segment.
//!
//! ```text
//!  version: i16 = 0, producer id: i64, offset of its first batch: i64, offset of the marker: i64,
//!  last stable offset once the marker is committed: i64
//! ```
//!
//! A `read_committed` consumer receives the aborted transactions that overlap the fetched records. The search starts at
//! the fetched segment. It stops at the first entry whose last stable offset is past the fetched records, because no
//! later entry can start before that offset.
//!
//! A marker does not record where its transaction began. The log's owner tracks this and supplies it with each marker
//! ([`Log::add_aborted`]), including during recovery ([`super::ProducerVisitor`]).
//!
//! Entries are sorted by marker offset, and a segment without entries has no index file. Compaction removes an entry
//! together with its marker. Otherwise, consumers would also skip the producer's later records.

use std::ops::Range;

use bytes::{Buf, BufMut};

use super::index::{Index, IndexEntry, IndexFile};
use super::segment::Segment;
use super::segment::dir::{FileKind, SegmentDir};
use super::{Log, LogError};
use crate::base::disk::Disk;
use crate::base::ids::{Offset, ProducerId};
use crate::base::mutants::Mutant;
use crate::record::AbortedTransaction;

const VERSION: i16 = 0;

impl IndexEntry for AbortedTransaction {
    const SIZE: usize = 34;
    const KIND: FileKind = FileKind::TxnIndex;

    fn encode(&self, _base: Offset, out: &mut Vec<u8>) {
        out.put_i16(VERSION);
        for number in [self.producer.0, self.first.0, self.last.0, self.last_stable.0] {
            out.put_i64(number);
        }
    }

    fn decode(_base: Offset, mut bytes: &[u8]) -> Self {
        bytes.advance(2); // skip the version; later versions only add fields
        Self {
            producer: ProducerId(bytes.get_i64()),
            first: Offset(bytes.get_i64()),
            last: Offset(bytes.get_i64()),
            last_stable: Offset(bytes.get_i64()),
        }
    }

    fn offset(&self) -> Offset {
        self.last
    }
}

/// A search for aborted transactions, which a worker runs without holding the log's mutex.
///
/// A long transaction makes it span any number of segments, so it opens their indexes one at a time, when it runs. They
/// may have been replaced by then, so its result is valid only if `Log::is_search_current` holds afterwards.
#[derive(Default)]
pub struct AbortedSearch {
    from: Offset,
    /// The log's directory, or `None` if there is no index to search.
    dir: Option<SegmentDir>,
    /// The result of `Log::count_rewrites` when the search was prepared.
    rewrites: u64,
    indexes: Vec<TxnIndexView>,
}

/// One segment's transaction index: the number of entries on disk, and the later ones that are only in memory.
struct TxnIndexView {
    base: Offset,
    stored: u32,
    recent: Vec<AbortedTransaction>,
}

impl Log {
    /// Indexes an aborted transaction after its marker was appended. Does nothing if it is already indexed.
    pub(crate) fn add_aborted(&mut self, transaction: AbortedTransaction) -> Result<(), LogError> {
        self.check_usable()?;
        let index = self.segment_index(transaction.last);
        let segment = &mut self.segments[index];

        // A segment's first entry creates the file, so the next flush must sync the directory too.
        self.dir_changes += u64::from(!segment.has_aborted());
        segment.add_aborted(transaction);

        let stored = segment.store_aborted(&self.dir);
        // If the disk is full, the entry stays in memory and is written before the next producer snapshot.
        stored.or_else(|error| if error.is_retriable() { Ok(()) } else { self.guard_write(|_| Err(error)) })
    }

    /// Counts the index entries that recovery must find, given the checkpointed range of flushed records.
    pub(crate) fn count_txn_indexes(&self, flushed: Range<Offset>) -> TxnIndexCount {
        TxnIndexCount::of(&self.segments, flushed)
    }

    /// Prepares a search for the aborted transactions that overlap the offsets `from..until`.
    pub fn search_aborted(&self, from: Offset, until: Offset) -> Result<AbortedSearch, LogError> {
        self.check_usable()?;

        // A transaction is indexed in the segment of its marker, which can be much later than its records. The search
        // can stop once the last stable offset has reached `until`, because all earlier transactions had ended by then.
        let first = self.segment_index(from);
        let mut indexes = Vec::new();
        for segment in &self.segments[first..] {
            let Some(last) = segment.last_aborted() else { continue };
            if last.last >= from {
                indexes.extend(segment.aborted_view());
            }
            if last.last_stable >= until || Mutant::AbortedInOneSegment.is_enabled() {
                break;
            }
        }
        let dir = (!indexes.is_empty()).then(|| self.dir.clone());
        Ok(AbortedSearch { from, dir, rewrites: self.count_rewrites(), indexes })
    }

    /// Returns whether the indexes still have the entries that they had when `search` was prepared. If not, the search
    /// may have missed a transaction whose records were read at that time.
    pub(crate) fn is_search_current(&self, search: &AbortedSearch) -> bool {
        search.rewrites == self.count_rewrites()
    }

    /// Counts the truncations and compaction swaps. Unlike the log's version, this ignores rolls, which can be so
    /// frequent that a long search would never be current.
    pub(super) fn count_rewrites(&self) -> u64 {
        self.generation + self.swaps
    }
}

/// The number of transaction index entries in the flushed part of a log. Recovery notices a file that was lost or
/// shortened by counting again.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct TxnIndexCount {
    /// The entries of segments that can no longer grow. Only compaction and deletion lower their number.
    pub sealed: usize,
    /// The entries of the last segment with flushed records. This is reliable only for a closed log.
    pub in_last: usize,
}

impl TxnIndexCount {
    /// The count of a log that no checkpoint describes. Any of its indexes may be incomplete.
    pub(crate) const UNKNOWN: Self = Self { sealed: usize::MAX, in_last: 0 };

    pub(super) fn of(segments: &[Segment], flushed: Range<Offset>) -> Self {
        let started = &segments[..segments.partition_point(|segment| segment.base() < flushed.end)];
        let Some((last, sealed)) = started.split_last() else { return Self::default() };
        let count = |segment: &Segment| match &segment.aborted {
            Some(index) if segment.has_aborted_from(flushed.start) => index.bytes() / AbortedTransaction::SIZE,
            _ => 0,
        };
        Self { sealed: sealed.iter().map(count).sum(), in_last: count(last) }
    }
}

/// Access to a segment's transaction index. The index is created when the first entry is added.
impl Segment {
    pub(super) fn has_aborted(&self) -> bool {
        self.aborted.is_some()
    }

    /// Returns the most recently aborted transaction in this segment.
    pub(super) fn last_aborted(&self) -> Option<AbortedTransaction> {
        self.aborted.as_ref().and_then(|index| index.last()).copied()
    }

    /// Returns whether the index has an entry for a marker at or after `offset`.
    pub(super) fn has_aborted_from(&self, offset: Offset) -> bool {
        self.last_aborted().is_some_and(|entry| entry.last >= offset)
    }

    /// Adds an aborted transaction to the in-memory index, unless it is already indexed.
    pub(super) fn add_aborted(&mut self, transaction: AbortedTransaction) {
        if !self.has_aborted_from(transaction.last) {
            self.aborted_index().push(transaction);
        }
    }

    pub(super) fn aborted_index(&mut self) -> &mut Index<AbortedTransaction> {
        let base = self.base();
        self.aborted.get_or_insert_with(|| Box::new(Index::empty(base)))
    }

    /// Writes the transaction index entries that are only in memory to disk.
    pub(super) fn store_aborted(&mut self, dir: &SegmentDir) -> Result<(), LogError> {
        self.aborted.as_mut().map_or(Ok(()), |index| index.store(dir))
    }

    /// Appends entries that the index of a flushed segment has lost. The file is replaced atomically, because recovery
    /// trusts the index of such a segment, and a torn write could have the right length.
    pub(super) fn restore_aborted(&mut self, dir: &SegmentDir, lost: &[AbortedTransaction]) -> Result<(), LogError> {
        self.store_aborted(dir)?;
        let path = dir.file_path(self.base(), FileKind::TxnIndex);
        let mut bytes = dir.read(&path)?.unwrap_or_default();
        bytes.truncate(self.aborted.as_ref().map_or(0, |index| index.bytes()));
        lost.iter().for_each(|entry| entry.encode(self.base(), &mut bytes));
        self.replace_aborted_file(dir, &bytes)
    }

    /// Makes `entries` the whole index, atomically and durably. Writes nothing if the index already has exactly those.
    pub(super) fn correct_aborted(&mut self, dir: &SegmentDir, entries: &[AbortedTransaction]) -> Result<(), LogError> {
        self.store_aborted(dir)?;
        let stored = dir.read(&dir.file_path(self.base(), FileKind::TxnIndex))?.unwrap_or_default();
        let mut bytes = Vec::new();
        for entry in entries {
            entry.encode(self.base(), &mut bytes);
        }
        if bytes == stored { Ok(()) } else { self.replace_aborted_file(dir, &bytes) }
    }

    fn replace_aborted_file(&mut self, dir: &SegmentDir, bytes: &[u8]) -> Result<(), LogError> {
        let path = dir.file_path(self.base(), FileKind::TxnIndex);
        let disk: &dyn Disk = &*dir.disk;
        disk.replace(&path, bytes).map_err(LogError::io(&path))?;

        let mut index = Index::load(dir, self.base())?;
        index.release();
        self.aborted = Some(Box::new(index));
        Ok(())
    }

    /// Removes the index entries whose abort markers are at or after `end`.
    pub(super) fn truncate_aborted(&mut self, dir: &SegmentDir, end: Offset) -> Result<(), LogError> {
        self.aborted.as_mut().map_or(Ok(()), |index| index.truncate(dir, end))
    }

    /// Drops the entries from offset `from` on, which a machine crash may have damaged. Recovery rebuilds them.
    pub(super) fn recover_aborted(&mut self, dir: &SegmentDir, from: Offset) -> Result<(), LogError> {
        let Some(index) = &mut self.aborted else { return Ok(()) };

        // Entries have no checksum, so a torn one is recognized only by an offset that is out of order or out of range.
        let mut previous = Offset(-1);
        index.retain_valid(dir, |entry| {
            let is_valid = entry.last > previous && entry.last < from;
            previous = entry.last;
            is_valid
        })
    }

    fn aborted_view(&self) -> Option<TxnIndexView> {
        let (stored, recent) = self.aborted.as_ref()?.entries();
        Some(TxnIndexView { base: self.base(), stored, recent })
    }
}

impl AbortedSearch {
    /// Returns whether there are no transaction indexes to search.
    pub fn is_empty(&self) -> bool {
        self.indexes.is_empty()
    }

    /// Returns the aborted transactions that may overlap the fetched records below `until`, sorted by marker offset.
    pub fn run(&self, until: Offset) -> Result<Vec<AbortedTransaction>, LogError> {
        self.run_limited(until, usize::MAX).map(|(found, _)| found)
    }

    /// Like `run`, but lowers `until` to the offset after the `limit`th marker, and returns it too. The transactions
    /// that are open at that offset come on top of the limit.
    pub(crate) fn run_limited(
        &self,
        mut until: Offset,
        limit: usize,
    ) -> Result<(Vec<AbortedTransaction>, Offset), LogError> {
        let Some(dir) = &self.dir else { return Ok((Vec::new(), until)) };
        let mut found = Vec::new();
        let mut visit = |transaction: AbortedTransaction| {
            if transaction.last >= self.from && transaction.first < until {
                found.push(transaction);
                if found.len() == limit {
                    until = until.min(transaction.last.plus(1));
                }
            }
            transaction.last_stable < until
        };
        for index in &self.indexes {
            if index.stored > 0 {
                let file = IndexFile::open(dir, index.base, FileKind::TxnIndex, index.stored)?;
                let is_before = |entry: &AbortedTransaction| entry.last < self.from;
                let has_more = file.for_each(is_before, &mut visit);
                if !has_more.map_err(LogError::io(dir.file_path(index.base, FileKind::TxnIndex)))? {
                    break;
                }
            }
            if !index.recent.iter().copied().all(&mut visit) {
                break;
            }
        }
        Ok((found, until))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_encoding_matches_kafka() {
        let [first, last, last_stable] = [2, 0x0103, 0x0104].map(Offset);
        let aborted = AbortedTransaction { producer: ProducerId(1), first, last, last_stable };
        let mut bytes = Vec::new();
        aborted.encode(Offset(2), &mut bytes);
        let numbers =
            [[0, 0, 0, 0, 0, 0, 0, 1], [0, 0, 0, 0, 0, 0, 0, 2], [0, 0, 0, 0, 0, 0, 1, 3], [0, 0, 0, 0, 0, 0, 1, 4]];
        assert_eq!(bytes, [&[0, 0], numbers.as_flattened()].concat());
        assert_eq!(AbortedTransaction::decode(Offset(2), &bytes), aborted);
    }
}
