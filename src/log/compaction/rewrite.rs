//! The second stage of a compaction pass, which copies the retained records into new segments.
//!
//! A finished `.cleaned` file and its indexes are durable, and the file ends at exactly the same offset as the segments
//! that it replaces.

use std::collections::BTreeSet;

use super::key_scan::KeyScan;
use super::pass::{CompactionStep, STEP_BYTES, ScanCursor, SourceReader, SourceSegment};
use super::{CleanedSegment, CleanerInput};
use crate::base::clock::WallMillis;
use crate::base::ids::{Offset, ProducerId};
use crate::base::mutants::Mutant;
use crate::log::segment::Segment;
use crate::log::segment::dir::{CLEANED, FileKind};
use crate::log::{LogError, LogOptions};
use crate::record::check::MAX_STORED_EXPANDED_BYTES;
use crate::record::{Batch, BatchHeader, DecodedBatch, RecordError};

/// The number of bytes to buffer before writing to the cleaned segment.
const WRITE_BUFFER_BYTES: usize = 1 << 20;

/// The delete horizon of a batch whose delete retention has not started: the year 2200.
///
/// It replaces a copied horizon, whose flag must stay because it shows that the batch was rewritten. Record timestamps
/// are relative to the horizon, and some Go clients cannot represent a distance of more than 292 years.
const PENDING_HORIZON: WallMillis = WallMillis(7_258_118_400_000);

pub(super) struct Rewrite {
    keys: KeyScan,
    /// The offset from which all records are copied unchanged.
    end: Offset,
    cursor: ScanCursor,
    group: Option<SegmentGroup>,
    /// The end of the last finished group. A source below it is that group's output, which has no records.
    finished_to: Offset,
    /// The base offset of the latest output segment. If the pass is aborted, that segment's files are deleted.
    unfinished: Option<Offset>,
    /// The producers for which a transactional batch has been read since their last marker.
    open_txns: BTreeSet<ProducerId>,
    /// The size after decompression of the records that the current step has filtered.
    expanded_bytes: u64,
}

/// A pass's decision on the tombstones or the transaction marker of a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Expiry {
    Unchanged,
    SetHorizon(WallMillis),
    Expired,
}

/// Consecutive source segments that are merged into one cleaned segment.
struct SegmentGroup {
    sources: Vec<SourceSegment>,
    segment: Segment,
    buffer: Vec<Batch>,
    buffered_bytes: usize,
    written: u64,
    /// Whether a record or a transaction marker has been retained.
    has_records: bool,
    /// The source batch that was read last, if it was removed.
    last_removed: Option<Batch>,
}

impl Rewrite {
    pub(super) fn new(keys: KeyScan, end: Offset) -> Self {
        let cursor = ScanCursor { source: 0, position: 0 };
        Self {
            keys,
            end,
            cursor,
            group: None,
            finished_to: Offset(0),
            unfinished: None,
            open_txns: BTreeSet::new(),
            expanded_bytes: 0,
        }
    }

    pub(super) fn step(
        &mut self,
        reader: &mut SourceReader,
        input: &CleanerInput,
        options: &LogOptions,
        generation: u64,
    ) -> Result<CompactionStep, LogError> {
        let mut group = match self.group.take() {
            Some(group) => group,
            None => match self.next_group(reader, input, options)? {
                Some(group) => group,
                None => return Ok(CompactionStep::Done { cleaned_to: self.end }),
            },
        };
        self.unfinished = Some(group.sources[0].base);
        let bytes = self.copy_batches(reader, input, options, &mut group)?;
        let last = *group.sources.last().expect("a segment group should not be empty");
        let is_complete = reader.sources.get(self.cursor.source).is_none_or(|source| source.base > last.base);
        if is_complete {
            self.finished_to = last.next;
            self.carry_over(reader, &group);
            return Ok(CompactionStep::Swap(Box::new(group.finish(reader, options, generation)?)));
        }
        self.group = Some(group);
        Ok(CompactionStep::More { bytes })
    }

    /// Makes the output of a finished group the next source if it has no records.
    ///
    /// A fetch reads only one segment. librdkafka takes a response without records for a sign that its fetch size is
    /// too small, and reports an error after ten of them. So empty batches are merged with the records that follow.
    /// They are still swapped in first, because copying those records may need the space that this frees.
    fn carry_over(&mut self, reader: &mut SourceReader, group: &SegmentGroup) {
        let first = &group.sources[0];
        let Some(following) = reader.sources.get(self.cursor.source) else { return };
        if group.has_records || !self.can_merge(first, following) {
            return;
        }
        let output = SourceSegment {
            base: first.base,
            next: following.base,
            size: group.written + group.buffered_bytes as u64,
            has_aborted: group.segment.has_aborted(),
        };
        self.cursor.source -= 1;
        reader.replace_source(self.cursor.source, output);
    }

    /// Returns whether `source` is part of this pass, and its offsets fit into the indexes of a segment that begins
    /// with `first`. The indexes store them as 32-bit distances from the base.
    fn can_merge(&self, first: &SourceSegment, source: &SourceSegment) -> bool {
        source.base < self.end && source.next.0 - 1 - first.base.0 <= i64::from(i32::MAX)
    }

    /// Deletes the `.cleaned` files of the segment that was being written.
    pub(super) fn abort(&self, reader: &SourceReader) -> Result<(), LogError> {
        self.unfinished.map_or(Ok(()), |base| remove_cleaned(reader, base))
    }

    /// Groups as many of the next source segments as fit into one segment.
    fn next_group(
        &self,
        reader: &SourceReader,
        input: &CleanerInput,
        options: &LogOptions,
    ) -> Result<Option<SegmentGroup>, LogError> {
        let rest = reader.sources.get(self.cursor.source..).unwrap_or_default();
        let Some(first) = rest.first().filter(|first| first.base < self.end) else { return Ok(None) };

        // The retained size is not known yet, so the limits apply to the sources. The first source that this pass has
        // not read yet is always taken, or an oversized segment would stop the pass.
        let first_unread = first.base.max(self.finished_to);
        let mut size = 0;
        let fits = |source: &&SourceSegment| {
            size += source.size;
            let index_bytes = size / options.effective_index_interval().max(1) * 12;
            let size_fits =
                size <= u64::from(options.segment_bytes) && index_bytes <= u64::from(options.max_index_bytes);
            source.base <= first_unread || (size_fits && self.can_merge(first, source))
        };
        let sources: Vec<SourceSegment> = rest.iter().take_while(fits).copied().collect();

        remove_cleaned(reader, first.base)?; // an interrupted pass may have left `.cleaned` files
        let mut segment = Segment::empty(first.base, input.now);
        if sources.iter().any(|source| source.has_aborted) {
            segment.aborted_index(); // create a transaction index, even an empty one, to replace the old one
        }
        Ok(Some(SegmentGroup {
            sources,
            segment,
            buffer: Vec::new(),
            buffered_bytes: 0,
            written: 0,
            has_records: false,
            last_removed: None,
        }))
    }

    fn copy_batches(
        &mut self,
        reader: &mut SourceReader,
        input: &CleanerInput,
        options: &LogOptions,
        group: &mut SegmentGroup,
    ) -> Result<u64, LogError> {
        let start = self.cursor.position;
        let written = group.written;
        let source = reader.sources[self.cursor.source];
        let is_last = group.sources.last() == Some(&source);
        let mut scan = reader.scan(self.cursor)?;
        let mut aborted = reader.load_txn_index(&source)?;

        self.expanded_bytes = 0;
        while self.cursor.position - start < STEP_BYTES && self.expanded_bytes < STEP_BYTES {
            let Some(header) = reader.read_header(&mut scan, self.cursor)? else { break };
            let batch = reader.read_batch(&mut scan, self.cursor, &header)?;
            let is_end = is_last && self.cursor.position + header.size() as u64 == source.size;
            let retained = self.filter(&batch, input, is_end);
            let retained = retained.map_err(|error| reader.undecodable_error(self.cursor, &error))?;

            // The last batch of each leader epoch stays too. If the epoch file is lost, only the end of that batch
            // shows where the next epoch began.
            let previous = std::mem::replace(&mut group.last_removed, retained.is_none().then_some(batch));
            if let Some(last) = previous.filter(|previous| previous.header().leader_epoch != header.leader_epoch) {
                group.push(last.without_records(), reader, options)?;
            }

            // An index entry is copied only together with its marker. Without the marker that ends the aborted range,
            // consumers would also skip the producer's later records.
            if let Some(retained) = retained {
                if let Some(index) = aborted.as_mut().filter(|_| is_marker(retained.header()))
                    && let Some(transaction) = index.find(&reader.dir, retained.header().base_offset)?
                {
                    group.segment.add_aborted(transaction);
                }
                group.push(retained, reader, options)?;
            }
            scan.skip(&header);
            self.cursor.position = scan.position();
        }

        let read = self.cursor.position - start;
        if self.cursor.position >= source.size {
            self.cursor = ScanCursor { source: self.cursor.source + 1, position: 0 };
        }
        Ok(read + group.written - written)
    }

    /// Removes obsolete records from a batch. The output segment's last batch (`is_end`) is kept even if it is empty.
    fn filter(&mut self, batch: &Batch, input: &CleanerInput, is_end: bool) -> Result<Option<Batch>, RecordError> {
        let header = batch.header();

        // The key scan stopped at `end`, so nothing is known about the keys and transactions after it.
        if header.base_offset >= self.end {
            return Ok(Some(batch.clone()));
        }
        let retained = match header.attributes.is_control() {
            // This empty batch was carried over. Filtering it again would repeat its effect on the open transactions.
            _ if header.base_offset < self.finished_to => None,
            true => self.filter_marker(batch, input)?,
            false => self.filter_records(batch, input)?,
        };

        // Some headers are needed even without records. Recovery finds the segments that a `.swap` file replaces from
        // its last batch, and a replay finds a producer's sequence number in that producer's last batch.
        let must_keep = is_end || is_last_of_producer(header, input);
        Ok(retained.or_else(|| must_keep.then(|| batch.without_records())))
    }

    /// Returns the transaction marker, or `None` once its transaction has no records left and the marker has expired.
    fn filter_marker(&mut self, marker: &Batch, input: &CleanerInput) -> Result<Option<Batch>, RecordError> {
        // Without its marker, a transaction's remaining batches would look open, or take the outcome of the producer's
        // next transaction.
        let has_records = self.open_txns.remove(&marker.header().producer_id);
        if marker.header().count == 0 {
            return Ok(None);
        }

        // A reader may have got the transaction's records just before the previous pass removed them, and still needs
        // the outcome. So the delete retention starts with the first pass that finds the marker alone.
        let retention_start = (!has_records).then_some(input.now);
        match self.decide_expiry(marker.header(), retention_start, input) {
            Expiry::Expired => Ok(None),
            Expiry::Unchanged => Ok(Some(marker.clone())),
            Expiry::SetHorizon(horizon) => {
                DecodedBatch::new(marker, MAX_STORED_EXPANDED_BYTES)?.retain(Some(horizon), |_| true).map(Some)
            }
        }
    }

    /// Decides what happens to the tombstones or the marker of a batch. If the batch has no delete horizon yet, its
    /// delete retention begins at `retention_start`, provided that all replicas have compacted the batch.
    fn decide_expiry(&self, header: &BatchHeader, retention_start: Option<WallMillis>, input: &CleanerInput) -> Expiry {
        let horizon = header.delete_horizon().filter(|horizon| *horizon != PENDING_HORIZON);

        // A horizon in the dirty range may have been copied, even from another cluster. It then does not account for
        // this log, which may still have the records that the batch cancels.
        if header.next_offset() > self.keys.start() {
            return if horizon.is_some() { Expiry::SetHorizon(PENDING_HORIZON) } else { Expiry::Unchanged };
        }

        let is_clean_everywhere = header.next_offset() <= input.all_cleaned_to;
        let Some(start) = retention_start.filter(|_| is_clean_everywhere) else { return Expiry::Unchanged };
        let new_horizon = WallMillis(start.0.saturating_add(input.config.delete_retention_ms));
        if horizon.unwrap_or(new_horizon) <= input.now {
            return Expiry::Expired;
        }
        if horizon.is_some() { Expiry::Unchanged } else { Expiry::SetHorizon(new_horizon) }
    }

    fn filter_records(&mut self, batch: &Batch, input: &CleanerInput) -> Result<Option<Batch>, RecordError> {
        let header = batch.header();

        // Note the transaction even if this batch is dropped here. It may be kept as an empty batch, which still needs
        // its marker.
        if header.attributes.is_transactional() {
            self.open_txns.insert(header.producer_id);
            if self.keys.aborted.contains(header) {
                return Ok(None);
            }
        }
        if header.count == 0 {
            return Ok(None);
        }

        // The map has only the keys of the dirty range, so a key that it lacks has not been superseded. A tombstone
        // stays until its horizon, so that consumers that have read the old value also see the deletion.
        let unpacked = DecodedBatch::new(batch, MAX_STORED_EXPANDED_BYTES)?;
        self.expanded_bytes += unpacked.expanded_bytes();
        let expiry = self.decide_expiry(header, Some(input.all_cleaned_at), input);
        let map = &self.keys.map;
        let should_keep = |offset: Offset, key: Option<&[u8]>, has_value: bool| {
            let is_latest = key.is_some_and(|key| map.get(key).is_none_or(|last| offset >= last));
            offset >= self.end || is_latest && (has_value || expiry != Expiry::Expired)
        };

        let mut kept = 0;
        let mut tombstones = 0;
        unpacked.for_each(|record| {
            let is_kept = should_keep(record.offset, record.key, record.has_value);
            kept += i32::from(is_kept);
            tombstones += i32::from(is_kept && !record.has_value);
        })?;

        if kept == 0 {
            return Ok(None);
        }
        let horizon = match expiry {
            Expiry::SetHorizon(horizon) if tombstones > 0 => Some(horizon),
            _ => None,
        };
        if kept == header.count && horizon.is_none() {
            return Ok(Some(batch.clone()));
        }
        unpacked.retain(horizon, |record| should_keep(record.offset, record.key, record.has_value)).map(Some)
    }
}

/// Returns whether the batch holds a transaction marker. Compaction can leave a control batch without its marker.
fn is_marker(header: &BatchHeader) -> bool {
    header.attributes.is_control() && header.count > 0
}

fn remove_cleaned(reader: &SourceReader, base: Offset) -> Result<(), LogError> {
    let cleaned = reader.dir.with_suffix(CLEANED);
    FileKind::SEGMENT.into_iter().try_for_each(|kind| cleaned.remove(base, kind))
}

/// Returns whether this is its producer's last batch, which must be kept to preserve the sequence number.
fn is_last_of_producer(header: &BatchHeader, input: &CleanerInput) -> bool {
    let known = input.producers.get(&header.producer_id).filter(|_| header.has_producer());
    known.is_some_and(|last| match last.last_offset {
        Some(offset) => offset == header.last_offset(),
        None => header.attributes.is_control() && header.producer_epoch == last.epoch,
    })
}

impl SegmentGroup {
    fn push(&mut self, batch: Batch, reader: &SourceReader, options: &LogOptions) -> Result<(), LogError> {
        self.has_records |= batch.header().count > 0;
        self.buffered_bytes += batch.size();
        self.buffer.push(batch);
        if self.buffered_bytes >= WRITE_BUFFER_BYTES { self.write(reader, options) } else { Ok(()) }
    }

    fn write(&mut self, reader: &SourceReader, options: &LogOptions) -> Result<(), LogError> {
        let cleaned = reader.dir.with_suffix(CLEANED);
        self.segment.write(&cleaned, &self.buffer, options)?;
        self.segment.store_aborted(&cleaned)?;
        self.written += self.buffered_bytes as u64;
        self.buffer.clear();
        self.buffered_bytes = 0;
        Ok(())
    }

    fn finish(
        mut self,
        reader: &SourceReader,
        options: &LogOptions,
        generation: u64,
    ) -> Result<CleanedSegment, LogError> {
        self.write(reader, options)?;

        // The swap deletes the sources, so this must be durable before it is staged. Recovery installs a `.swap` file
        // without verifying its checksums.
        let seal = if Mutant::SwapWithoutSync.is_enabled() { Segment::seal } else { Segment::seal_durably };
        seal(&mut self.segment, &reader.dir.with_suffix(CLEANED))?;
        self.segment.release(true);

        let bases = self.sources.iter().map(|source| source.base).collect();
        let next = self.sources.last().expect("a segment group should not be empty").next;
        Ok(CleanedSegment::new(self.segment, bases, next, generation))
    }
}
