//! A log segment: one `.log` file and its indexes.
//!
//! Only the first `size` bytes of the file belong to the log. Any bytes that a failed write left after them are
//! truncated before the next write.

pub(crate) mod dir;
pub(crate) mod revocable_disk;
pub(crate) mod scan;

use std::io::IoSlice;
use std::sync::Arc;

use super::file_sync::{FileSync, ReadBack};
use super::index::{Index, IndexEntry, OffsetEntry, TimeEntry};
use super::reader::{ReadRequest, SegmentView};
use super::roll_allowance::SMALL_SEGMENT_BYTES;
use super::segment::dir::{FileKind, SegmentDir};
use super::segment::scan::BatchScanner;
use super::{LogError, LogOptions};
use crate::base::clock::WallMillis;
use crate::base::disk::{Disk, File, KeptFile, OpenMode};
use crate::base::ids::Offset;
use crate::record::{AbortedTransaction, Batch, BatchHeader, HEADER_LEN, NO_TIMESTAMP};

/// The number of appended bytes between writes of the index files. It limits how much is rescanned after a crash.
const STORE_INTERVAL_BYTES: u64 = 1 << 20;

/// The parameters of the 64-bit FNV-1a hash.
const FNV_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0000_0100_0000_01b3;

pub(super) struct Segment {
    base: Offset,
    size: u64,
    file: Option<KeptFile>,
    /// The number of bytes that need no check by the next sync: they were synced, or were there before the log opened.
    synced_size: u64,
    /// The size at which the file was last closed. A sync reads back the batches between `synced_size` and here.
    closed_size: u64,
    offsets: Index<OffsetEntry>,
    times: Index<TimeEntry>,
    /// The transaction index, which only segments with aborted transactions have. See `txn_index.rs`.
    pub(super) aborted: Option<Box<Index<AbortedTransaction>>>,
    /// The segment's largest timestamp, or `None` if the last entry of the time index already holds it.
    largest: Option<TimeEntry>,
    /// The cached maximum timestamp of the first batch. The segment's age is measured from this timestamp.
    first_timestamp: Option<WallMillis>,
    created_at: WallMillis,
    since_entry: u64,
    since_store: u64,
}

/// The total size, last offset and largest timestamp of an append, used to decide whether to roll the segment.
pub(super) struct AppendSummary {
    pub bytes: u64,
    pub last_offset: Offset,
    pub max_timestamp: WallMillis,
}

impl AppendSummary {
    pub(super) fn from_batches(batches: &[Batch]) -> Self {
        let headers = || batches.iter().map(Batch::header);
        Self {
            bytes: batches.iter().map(|batch| batch.size() as u64).sum(),
            last_offset: headers().last().expect("an append should contain at least one batch").last_offset(),
            max_timestamp: headers().map(|header| header.max_timestamp).max().unwrap_or(NO_TIMESTAMP),
        }
    }
}

/// Whether a segment should be rolled before an append.
pub(super) enum RollVerdict {
    Keep,
    Roll,
    /// The settings demand a roll, but the segment is small. See `roll_allowance.rs`.
    RollEarly,
}

impl Segment {
    /// Creates an empty segment. The file is created on the first write.
    pub(super) fn empty(base: Offset, now: WallMillis) -> Self {
        Self {
            base,
            size: 0,
            file: None,
            synced_size: 0,
            closed_size: 0,
            offsets: Index::empty(base),
            times: Index::empty(base),
            aborted: None,
            largest: None,
            first_timestamp: None,
            created_at: now,
            since_entry: 0,
            since_store: 0,
        }
    }

    /// Loads a segment from its files, including the transaction index if `has_aborted` is set.
    pub(super) fn load(dir: &SegmentDir, base: Offset, has_aborted: bool, now: WallMillis) -> Result<Self, LogError> {
        let path = dir.file_path(base, FileKind::Log);
        let size = dir.disk.open(&path, OpenMode::Read).and_then(|file| file.len()).map_err(LogError::io(path))?;
        let mut segment = Self::empty(base, now);
        segment.size = size;
        segment.synced_size = size;
        segment.offsets = Index::load(dir, base)?;
        segment.times = Index::load(dir, base)?;
        if has_aborted {
            segment.aborted = Some(Box::new(Index::load(dir, base)?));
        }
        segment.release(true);
        Ok(segment)
    }

    pub(super) fn base(&self) -> Offset {
        self.base
    }

    pub(super) fn size(&self) -> u64 {
        self.size
    }

    /// Returns the last offset index entry, or `None` if the offset or time index is empty.
    pub(super) fn last_index_entry(&self) -> Option<OffsetEntry> {
        self.times.last().and_then(|_| self.offsets.last()).copied()
    }

    /// Reads the whole offset index into memory. Blocks on disk I/O.
    pub(super) fn read_offset_index(&self, dir: &SegmentDir) -> Result<Vec<OffsetEntry>, LogError> {
        self.offsets.read_all(dir)
    }

    /// Returns the kinds of the index files that the segment has. Only a segment with records has any.
    pub(super) fn stored_indexes(&self) -> impl Iterator<Item = FileKind> + use<> {
        let aborted = self.aborted.as_ref().is_some_and(|index| index.is_stored()).then_some(FileKind::TxnIndex);
        let has_records = self.size > 0;
        [FileKind::OffsetIndex, FileKind::TimeIndex].into_iter().chain(aborted).filter(move |_| has_records)
    }

    pub(super) fn is_store_due(&self) -> bool {
        // The time index gets an entry only together with the offset index, so its buffer is never the fuller one.
        self.since_store >= STORE_INTERVAL_BYTES || self.offsets.is_buffer_full()
    }

    /// Returns whether to roll before an append. As in Kafka, a segment rolls when it is too large or spans too much
    /// time, when an index is full, or when a relative offset would overflow.
    pub(super) fn check_roll(
        &mut self,
        dir: &SegmentDir,
        summary: &AppendSummary,
        options: &LogOptions,
        now: WallMillis,
    ) -> Result<RollVerdict, LogError> {
        if self.size == 0 {
            return Ok(RollVerdict::Keep);
        }

        // These rolls are never postponed, and a client cannot cause them cheaply. `segment.bytes` is at least
        // 1 MiB, and an overflow takes 2^31 records or bytes, because the leader verifies an implausible record count.
        let new_size = self.size + summary.bytes;
        let full = new_size > u64::from(options.segment_bytes).min(i32::MAX as u64);
        let overflows = summary.last_offset.0 - self.base.0 > i64::from(i32::MAX);
        if full || overflows {
            return Ok(RollVerdict::Roll);
        }

        let indexes_full = self.offsets.bytes() + OffsetEntry::SIZE > options.max_index_bytes as usize
            || self.times.bytes() + 2 * TimeEntry::SIZE > options.max_index_bytes as usize;
        let exceeds_internal_size = new_size > u64::from(options.internal_segment_bytes);
        if !indexes_full && !exceeds_internal_size && !self.is_too_old(dir, summary, options, now)? {
            return Ok(RollVerdict::Keep);
        }
        Ok(if self.size < SMALL_SEGMENT_BYTES { RollVerdict::RollEarly } else { RollVerdict::Roll })
    }

    /// Returns whether the segment would span more than `segment.ms` after an append.
    fn is_too_old(
        &mut self,
        dir: &SegmentDir,
        summary: &AppendSummary,
        options: &LogOptions,
        now: WallMillis,
    ) -> Result<bool, LogError> {
        let first = self.first_timestamp(dir)?;
        let (from, to) = if first.0 >= 0 { (first, summary.max_timestamp) } else { (self.created_at, now) };
        Ok(to.0.saturating_sub(from.0) > options.segment_ms - self.jitter_ms(dir, options))
    }

    /// Returns the jitter to subtract from `segment.ms`. The value is pseudo-random but stable across restarts.
    fn jitter_ms(&self, dir: &SegmentDir, options: &LogOptions) -> i64 {
        let max_jitter = options.segment_jitter_ms.min(options.segment_ms);
        if max_jitter <= 0 {
            return 0;
        }
        let name = dir.path.as_os_str().as_encoded_bytes().iter().copied().chain(self.base.0.to_le_bytes());
        let hash = name.fold(FNV_BASIS, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME));
        ((hash >> 1) as i64) % max_jitter
    }

    /// Creates empty index files, because Kafka's tools expect them next to every segment that has records. Recovery
    /// rescans an active segment whose indexes are empty, and `seal` fills them before the next segment is created.
    pub(super) fn create_index_files(&self, dir: &SegmentDir) -> Result<(), LogError> {
        dir.open(self.base, FileKind::TimeIndex, OpenMode::Create)?;
        dir.open(self.base, FileKind::OffsetIndex, OpenMode::Create).map(drop)
    }

    /// Appends either all batches or none. Reports a full disk as retriable only if the partial write was rolled back.
    pub(super) fn write(&mut self, dir: &SegmentDir, batches: &[Batch], options: &LogOptions) -> Result<(), LogError> {
        let file = self.open(dir)?;
        // After a truncation, the write replaces bytes that these sizes still cover.
        self.synced_size = self.synced_size.min(self.size);
        self.closed_size = self.closed_size.min(self.size);
        let slices: Vec<IoSlice<'_>> = batches.iter().flat_map(Batch::parts).map(|part| IoSlice::new(part)).collect();
        if let Err(error) = file.write_at(&slices, self.size) {
            let path = dir.file_path(self.base, FileKind::Log);
            return match file.set_len(self.size) {
                Ok(()) => Err(LogError::io(path)(error)),
                Err(_) => Err(LogError::Io { path, source: error }),
            };
        }
        for batch in batches {
            self.track_batch(batch.header(), options);
        }
        Ok(())
    }

    /// Updates the size, timestamps and indexes for the next batch in the file.
    pub(super) fn track_batch(&mut self, header: &BatchHeader, options: &LogOptions) {
        let current = self.largest().map_or(NO_TIMESTAMP, |largest| largest.timestamp);
        // Ignore the timestamp of a batch that compaction emptied, because no record has that timestamp any more.
        if header.count > 0 && header.max_timestamp > current {
            self.largest = Some(TimeEntry { timestamp: header.max_timestamp, last_offset: header.last_offset() });
        }
        if self.size == 0 {
            self.first_timestamp = Some(header.max_timestamp);
        }
        // After a gap, an offset can be too far from the base for the index's 32-bit field.
        let fits_index = header.last_offset() <= self.max_indexed_offset();
        // Compaction can also grow a segment beyond the 32-bit position. Reads find the batches that have no entry by
        // scanning from the last one.
        if fits_index
            && self.since_entry > options.effective_index_interval()
            && let Ok(position) = u32::try_from(self.size)
        {
            self.offsets.push(OffsetEntry { last_offset: header.last_offset(), position });
            self.index_timestamp();
            self.since_entry = 0;
        }
        let bytes = header.size() as u64;
        self.size += bytes;
        self.since_entry += bytes;
        self.since_store += bytes;
    }

    /// Writes the buffered index entries. The offset index is written last, because recovery resumes from its last
    /// entry and assumes that the time index is complete up to there.
    pub(super) fn store(&mut self, dir: &SegmentDir) -> Result<(), LogError> {
        self.store_aborted(dir)?;
        self.times.store(dir)?;
        self.offsets.store(dir)?;
        self.since_store = 0;
        Ok(())
    }

    /// Completes and closes the indexes of a segment that is being rolled or closed.
    pub(super) fn seal(&mut self, dir: &SegmentDir) -> Result<(), LogError> {
        if self.size > 0 {
            self.index_timestamp();
            self.store(dir)?;
        }
        self.release_indexes();
        Ok(())
    }

    fn release_indexes(&mut self) {
        self.offsets.release();
        self.times.release();
        self.aborted.iter_mut().for_each(|index| index.release());
    }

    /// Finalizes the indexes and syncs the segment. Use this below the recovery point, where flushes sync nothing.
    pub(super) fn seal_durably(&mut self, dir: &SegmentDir) -> Result<(), LogError> {
        self.seal(dir)?;
        for sync in self.begin_sync(dir, true)? {
            sync.run(dir)?;
            self.mark_synced(&sync);
        }
        dir.sync()
    }

    fn index_timestamp(&mut self) {
        let indexed = self.times.last().map_or(NO_TIMESTAMP, |entry| entry.timestamp);
        if let Some(largest) = self.largest
            && largest.timestamp > indexed
        {
            // The entry is needed even for a batch beyond a wide gap, because it stores the segment's largest
            // timestamp. A lower offset only makes a search start earlier.
            self.times.push(TimeEntry { last_offset: largest.last_offset.min(self.max_indexed_offset()), ..largest });
        }
    }

    /// Returns the highest offset that the 32-bit fields of the indexes can hold.
    fn max_indexed_offset(&self) -> Offset {
        Offset(self.base.0.saturating_add(i64::from(i32::MAX)))
    }

    /// Closes the index files and frees memory. Also closes the `.log` file if `is_durable` is set.
    pub(super) fn release(&mut self, is_durable: bool) {
        if is_durable {
            self.file = None;
        }
        self.release_indexes();
    }

    /// Truncates the segment to `size` bytes and end offset `end`, and returns the last remaining batch header. The
    /// truncated data can reappear after a power loss until the file is synced.
    pub(super) fn truncate(
        &mut self,
        dir: &SegmentDir,
        size: u64,
        end: Offset,
        options: &LogOptions,
    ) -> Result<Option<BatchHeader>, LogError> {
        let path = dir.file_path(self.base, FileKind::Log);
        let file = self.open(dir)?;
        file.set_len(size).map_err(LogError::io(&path))?;
        self.offsets.truncate(dir, end)?;
        // An entry at the highest offset may stand for a removed batch. The scan finds its timestamp again if not.
        let times_end = end.min(self.max_indexed_offset());
        self.times.truncate(dir, times_end)?;
        self.truncate_aborted(dir, end)?;
        let mut scan = BatchScanner::new(file, self.rewind_to_entry(), size);
        let mut last = None;
        while let Some(header) = scan.header().map_err(LogError::io(&path))? {
            let header = header.map_err(|defect| LogError::corrupt(&path, self.size, &defect))?;
            self.track_batch(&header, options);
            last = Some(header);
            scan.skip(&header);
        }
        Ok(last)
    }

    /// Truncates the file after the last batch that recovery passed to `track_batch`. Returns the bytes removed.
    pub(super) fn truncate_rest(&mut self, dir: &SegmentDir) -> Result<u64, LogError> {
        let file = self.open(dir)?;
        let truncate = || {
            let len = file.len()?;
            file.set_len(self.size)?;
            file.sync_data()?;
            Ok(len - self.size)
        };
        truncate().map_err(LogError::io(dir.file_path(self.base, FileKind::Log)))
    }

    /// Resets the segment's state to its last indexed batch, and returns the file position from which to rescan.
    pub(super) fn rewind_to_entry(&mut self) -> u64 {
        self.largest = None;
        self.first_timestamp = None;
        self.since_entry = 0;
        self.since_store = 0;
        self.size = self.offsets.last().map_or(0, |entry| u64::from(entry.position));
        self.size
    }

    /// Clears the offset and time indexes. To rebuild them, call `track_batch` for every batch in the segment.
    pub(super) fn rewind_to_start(&mut self) {
        self.offsets = Index::empty(self.base);
        self.times = Index::empty(self.base);
        self.rewind_to_entry();
    }

    /// Returns the largest timestamp or, if there is none, the time when the segment was created or loaded.
    pub(super) fn newest_timestamp(&self) -> WallMillis {
        self.largest().map(|largest| largest.timestamp).filter(|time| time.0 >= 0).unwrap_or(self.created_at)
    }

    /// Estimates when the first record arrived. The segment may have been empty for long before that.
    pub(super) fn estimate_first_append(&self) -> WallMillis {
        self.created_at.min(self.newest_timestamp())
    }

    /// Returns the segment's largest timestamp, and the last offset of the batch that has this timestamp.
    pub(super) fn largest(&self) -> Option<TimeEntry> {
        self.largest.or_else(|| self.times.last().copied())
    }

    pub(super) fn first_timestamp(&mut self, dir: &SegmentDir) -> Result<WallMillis, LogError> {
        if let Some(timestamp) = self.first_timestamp {
            return Ok(timestamp);
        }
        let mut head = [0; HEADER_LEN];
        let read = self.open(dir)?.read_at(&mut head, 0);
        let path = dir.file_path(self.base, FileKind::Log);
        let read = read.map_err(LogError::io(&path))?;
        let header = BatchHeader::parse(&head[..read]).map_err(|error| LogError::corrupt(&path, 0, &error))?;
        self.first_timestamp = Some(header.max_timestamp);
        Ok(header.max_timestamp)
    }

    /// Returns a lower bound on the size of the batches before `offset`, which must be in this segment.
    pub(super) fn estimate_bytes_before(&mut self, dir: &SegmentDir, offset: Offset) -> Result<u64, LogError> {
        let entry = self.offsets.find_before(dir, offset)?;

        // An entry that points past the segment's end is damaged.
        Ok(entry.map(|entry| u64::from(entry.position)).filter(|position| *position < self.size()).unwrap_or(0))
    }

    /// Returns a view of this segment for one read. `next` is the segment's end offset.
    pub(super) fn view(
        &mut self,
        dir: &SegmentDir,
        request: &ReadRequest,
        next: Offset,
    ) -> Result<SegmentView, LogError> {
        let floor = self.offsets.floor(dir, |entry| entry.last_offset <= request.from)?;
        let position = |entry: Option<OffsetEntry>| entry.map_or(0, |entry| u64::from(entry.position));
        let reach = floor.resolved().map(|entry| position(entry).saturating_add(request.max_bytes as u64));
        // If the read's start position needs a search of the index file, its end position is searched there too.
        let ceiling = self.offsets.floor(dir, |entry| {
            entry.last_offset < request.until && reach.is_some_and(|reach| u64::from(entry.position) <= reach)
        })?;
        let path = dir.file_path(self.base, FileKind::Log);
        Ok(SegmentView { path, file: self.open(dir)?, size: self.size, base: self.base, next, floor, ceiling })
    }

    pub(super) fn times(&mut self) -> &mut Index<TimeEntry> {
        &mut self.times
    }

    /// Returns the `.log` file, and opens it if it was released or the disk's file cache has closed it.
    pub(super) fn open(&mut self, dir: &SegmentDir) -> Result<Arc<dyn File>, LogError> {
        if let Some(file) = self.file.as_ref().and_then(KeptFile::get) {
            return Ok(file);
        }
        // A missing file that should have records is an error. Creating it again would hide their loss.
        let mode = if self.size > 0 { OpenMode::Write } else { OpenMode::Create };
        let file = dir.open(self.base, FileKind::Log, mode)?;
        self.file = Some(dir.disk.keep_open(&file));
        self.closed_size = self.size;
        Ok(file)
    }

    /// Opens the files that a read or a truncation of this segment uses. They stay open while the result is held.
    pub(super) fn hold_files(&mut self, dir: &SegmentDir) -> Result<Vec<Arc<dyn File>>, LogError> {
        let mut files = vec![self.open(dir)?];
        files.extend(self.offsets.open_if_stored(dir)?);
        files.extend(self.times.open_if_stored(dir)?);
        if let Some(index) = &mut self.aborted {
            files.extend(index.open_if_stored(dir)?);
        }
        Ok(files)
    }

    /// Returns the syncs that make the segment durable.
    pub(super) fn begin_sync(&mut self, dir: &SegmentDir, with_indexes: bool) -> Result<Vec<FileSync>, LogError> {
        let file = self.open(dir)?;
        let unchecked = self.synced_size..self.closed_size.min(self.size);
        let read_back = (!unchecked.is_empty()).then_some(ReadBack::Batches(unchecked));
        let mut syncs = vec![FileSync { base: self.base, kind: FileKind::Log, file, length: self.size, read_back }];
        // Always sync the transaction index, because recovery does not rebuild it below the recovery point.
        if let Some(index) = &mut self.aborted {
            index.store(dir)?;
            syncs.push(index.begin_sync(dir)?);
        }
        if with_indexes {
            syncs.push(self.offsets.begin_sync(dir)?);
            syncs.push(self.times.begin_sync(dir)?);
        }
        Ok(syncs)
    }

    /// Records a successful sync. The segment must not have been truncated since `begin_sync`.
    pub(super) fn mark_synced(&mut self, sync: &FileSync) {
        match (sync.kind, &mut self.aborted) {
            (FileKind::Log, _) => self.synced_size = self.synced_size.max(sync.length),
            (FileKind::OffsetIndex, _) => self.offsets.mark_synced(sync.length),
            (FileKind::TimeIndex, _) => self.times.mark_synced(sync.length),
            (FileKind::TxnIndex, Some(index)) => index.mark_synced(sync.length),
            _ => {}
        }
    }

    /// Returns the memory held by index buffers and open files, for tests of idle partitions.
    #[cfg(test)]
    pub(super) fn retained_bytes(&self) -> usize {
        let file = self.file.as_ref().map_or(0, size_of_val);
        file + self.offsets.retained_bytes() + self.times.retained_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::BatchBuilder;

    #[test]
    fn positions_beyond_32_bits_are_not_indexed() {
        let batch = BatchBuilder::new().record(WallMillis(0), None, None, &[]).build();
        let large = BatchHeader { length: 1 << 30, ..*batch.header() };
        let mut segment = Segment::empty(Offset(0), WallMillis(0));
        for offset in 0..6 {
            segment.track_batch(&BatchHeader { base_offset: Offset(offset), ..large }, &LogOptions::default());
        }
        let last = segment.offsets.last().expect("the index is empty");
        assert_eq!(last.last_offset, Offset(3));
        assert_eq!(last.position as usize, 3 * large.size());
    }
}
