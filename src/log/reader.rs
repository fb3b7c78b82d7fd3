//! Reads record batches from a segment. Reads that miss the page cache run on a worker thread.
//!
//! Callers that inspect or re-frame batches get the bytes. Callers that only forward batches get a file range for a
//! zero-copy send, which only requires reading the index and the batch headers.
//!
//! A result contains only complete batches, exactly as stored, that end before the request's `until` offset. Clients
//! can verify a batch's checksum, but it does not cover the base offset. Every read therefore passes all of its headers
//! through a [`Selection`], which stops before a batch whose offsets contradict its neighbours.
//!
//! The result of that check is never remembered, not even for batches that this process has just written. The kernel
//! can evict a page and read it back damaged at any time, and reports neither.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use super::LogError;
use super::index::{IndexLookup, OffsetEntry};
use super::segment::scan::BatchScanner;
use crate::base::disk::{File, FileRange};
use crate::base::ids::Offset;
use crate::record::{BatchHeader, HEADER_LEN};

/// The read size when searching for one batch header: one index interval plus one header.
const WINDOW_BYTES: usize = 4096 + HEADER_LEN;

/// The read size when checking all headers of a file range that is in the page cache.
const CACHED_WINDOW_BYTES: usize = 32 * 1024;

/// The same for a range that is not in the page cache. It is larger, because each read may have to wait for the disk.
const COLD_WINDOW_BYTES: usize = 128 * 1024;

/// The batch size from which it is cheaper to read each cached header by itself than to copy the records between them.
/// A system call costs about as much as copying this many bytes that are not in the processor's caches.
const LARGE_BATCH_BYTES: usize = if cfg!(test) { 128 } else { 8 * 1024 };

/// The size up to which copying batches is cheaper than a zero-copy send, which takes an extra system call.
pub(super) const MAX_COPY_BYTES: usize = if cfg!(test) { 256 } else { 32 * 1024 };

/// The maximum number of bytes to scan, starting from an index entry, to find where a read should end.
const MAX_SCAN_BYTES: u64 = if cfg!(test) { 512 } else { 64 * 1024 };

/// The offset range and size limit of a log read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadRequest {
    pub from: Offset,
    /// The exclusive upper bound: the high watermark, last stable offset or log end offset.
    pub until: Offset,
    pub max_bytes: usize,
    /// Whether to return the first batch even if it exceeds `max_bytes`, so that the reader can make progress.
    pub at_least_one: bool,
}

impl ReadRequest {
    /// Creates a request for everything from offset `from` onwards.
    pub(super) fn all(from: Offset) -> Self {
        Self { from, until: Offset(i64::MAX), max_bytes: usize::MAX, at_least_one: true }
    }
}

/// Consecutive record batches that were read from a log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogSlice {
    pub parts: Vec<Bytes>,
    pub size: usize,
    /// The next offset to read.
    pub next: Offset,
}

impl LogSlice {
    pub fn empty(next: Offset) -> Self {
        Self { parts: Vec::new(), size: 0, next }
    }
}

/// A read that starts while the partition mutex is held and completes after the mutex is released.
pub enum LogRead {
    /// The batches were in the cache of recent appends, and are shared without copying.
    Memory(LogSlice),
    /// The batches must be read from a segment file.
    File(ColdRead),
}

/// The result of a non-blocking read.
pub enum ReadOutcome {
    Ready(LogSlice),
    /// The data is not in the page cache, so a worker must run the read.
    Cold(ColdRead),
}

/// The location of the requested batches, for a caller that forwards them without inspecting them.
pub enum ReadLocation {
    /// A small result that is already in memory.
    Memory(LogSlice),
    /// A large result whose size is known, but whose headers have yet to be checked. That takes time, so a fetch that
    /// waits for more records calls `ColdRead::try_select` only once, when it is about to respond.
    Measured(ColdRead, usize),
    /// A large file range, which may not be in the page cache, and an exclusive upper bound on its record offsets.
    File(FileRange, Offset),
    /// The index or batch headers are not in the page cache, so a worker must locate the batches.
    Cold(ColdRead),
}

impl ReadLocation {
    /// Returns the size of the batches in bytes, or 0 if they have not been located yet.
    pub fn size(&self) -> usize {
        match self {
            Self::Memory(slice) => slice.size,
            Self::Measured(_, size) => *size,
            Self::File(range, _) => range.length,
            Self::Cold(_) => 0,
        }
    }
}

impl LogRead {
    /// Returns an upper bound on the offset at which the read ends.
    pub fn end(&self) -> Offset {
        match self {
            Self::Memory(slice) => slice.next,
            Self::File(read) => read.view.next.min(read.request.until),
        }
    }

    /// Reads or measures the batches without blocking on the disk. Call this without holding the partition mutex.
    pub(crate) fn try_locate(self) -> Result<ReadLocation, LogError> {
        match self {
            Self::Memory(slice) => Ok(ReadLocation::Memory(slice)),
            Self::File(read) => read.try_measure(),
        }
    }

    /// Reads the batches without blocking on the disk. Call this without holding the partition mutex.
    pub fn try_read(self) -> Result<ReadOutcome, LogError> {
        match self {
            Self::Memory(slice) => Ok(ReadOutcome::Ready(slice)),
            Self::File(read) => match read.view.read(&read.request, Wait::No) {
                Err(error) if is_uncached(&error) => Ok(ReadOutcome::Cold(read)),
                slice => slice.map(ReadOutcome::Ready),
            },
        }
    }
}

/// A read that may block on the disk. It needs neither the log nor the partition mutex.
///
/// The log may be truncated concurrently, so a caller that reads past the high watermark must revalidate the result.
pub struct ColdRead {
    pub(super) view: SegmentView,
    pub(super) request: ReadRequest,
}

impl ColdRead {
    pub fn run(self) -> Result<LogSlice, LogError> {
        self.view.read(&self.request, Wait::Yes)
    }

    /// Returns the batches or their file range, blocking on the disk if necessary.
    pub(crate) fn locate(self) -> Result<ReadLocation, LogError> {
        // If a header is unreadable, a copying read still returns the intact batches before it, or else the error.
        self.view.select(&self.request, Wait::Yes).or_else(|_| self.run().map(ReadLocation::Memory))
    }

    /// Like [`Self::locate`], but returns `Cold` instead of blocking or failing. The worker then reports any error.
    pub(crate) fn try_select(self) -> ReadLocation {
        self.view.select(&self.request, Wait::No).unwrap_or(ReadLocation::Cold(self))
    }

    fn try_measure(mut self) -> Result<ReadLocation, LogError> {
        let resolved = self.view.resolve_floor(self.request.from);
        let first = match resolved.and_then(|()| self.view.find_start(&self.request, Wait::No)) {
            Ok(Some(first)) => first,
            Ok(None) => return Ok(ReadLocation::Memory(LogSlice::empty(self.request.from))),
            Err(error) if is_uncached(&error) => return Ok(ReadLocation::Cold(self)),
            Err(error) => return Err(error),
        };

        // An error near the end must not hide the batches before it, so it is left to `locate`.
        let Ok(size) = self.view.measure(&first, &self.request) else { return Ok(ReadLocation::Cold(self)) };
        self.request.max_bytes = size;
        if size > MAX_COPY_BYTES {
            return Ok(ReadLocation::Measured(self, size));
        }
        match self.view.copy(&first, &self.request, Wait::No) {
            Err(error) if is_uncached(&error) => Ok(ReadLocation::Cold(self)),
            slice => slice.map(ReadLocation::Memory),
        }
    }
}

/// Returns whether a read has failed only because it was not allowed to wait for the disk.
fn is_uncached(error: &LogError) -> bool {
    matches!(error, LogError::Io { source, .. } if source.kind() == io::ErrorKind::WouldBlock)
}

/// Describes the damage of a segment that lacks the offsets `from..until` at its end.
pub(super) fn describe_gap(from: Offset, until: Offset) -> String {
    format!("the records from offset {from} up to offset {until} are missing")
}

/// The most headers that a search may visit without a worker. Index entries are at most about 1,100 batches apart, but
/// the end of a segment that compaction has grown beyond 4 GiB has none.
const MAX_CACHED_SEARCH_HEADERS: usize = 4_096;

/// A view of one segment at the time when a read started.
pub(super) struct SegmentView {
    pub path: PathBuf,
    pub file: Arc<dyn File>,
    /// The segment's size in bytes, and the range of its offsets.
    pub size: u64,
    pub base: Offset,
    pub next: Offset,
    /// The last index entry at or before the first requested offset.
    pub floor: IndexLookup<OffsetEntry>,
    /// An index entry near the end of the read, or the index file in which to search for one.
    pub ceiling: IndexLookup<OffsetEntry>,
}

/// A batch that a search has found.
struct FoundBatch {
    position: u64,
    header: BatchHeader,
    /// The offset at which this batch starts unless it follows a gap.
    previous_end: Offset,
}

impl SegmentView {
    /// Reads the requested batches into memory.
    fn read(&self, request: &ReadRequest, wait: Wait) -> Result<LogSlice, LogError> {
        match self.find_start(request, wait)? {
            Some(first) => self.copy(&first, request, wait),
            None => Ok(LogSlice::empty(request.from)),
        }
    }

    /// Replaces `floor` with its entry, from the page cache. A fetch searches for its first batch twice, to measure and
    /// to select, and a lookup in a large index file takes up to a dozen reads.
    fn resolve_floor(&mut self, from: Offset) -> Result<(), LogError> {
        self.floor = IndexLookup::Resolved(self.find_floor(from, Wait::No)?);
        Ok(())
    }

    fn find_floor(&self, from: Offset, wait: Wait) -> Result<Option<OffsetEntry>, LogError> {
        self.floor.find(wait, |entry| entry.last_offset <= from).map_err(LogError::io(&self.path))
    }

    /// Returns the first requested batch, or `None` if there is none or it exceeds a limit of the request.
    fn find_start(&self, request: &ReadRequest, wait: Wait) -> Result<Option<FoundBatch>, LogError> {
        let Some(first) = self.search(request.from, wait)? else {
            // An intact segment always ends where the next one starts: a roll starts at the log end, compaction keeps
            // the last batch, and a truncation into a gap writes an empty batch.
            if request.from < self.next {
                return Err(self.corrupt(self.size, describe_gap(request.from, self.next)));
            }
            return Ok(None);
        };

        // A consumer would take such a batch for the usual incomplete one at the end of a response, and fetch it again
        // for ever.
        if first.position + first.header.size() as u64 > self.size {
            return Err(self.corrupt(first.position, "the batch is longer than the rest of its segment"));
        }

        let is_too_large = first.header.size() > request.max_bytes && !request.at_least_one;
        Ok(Some(first).filter(|first| first.header.last_offset() < request.until && !is_too_large))
    }

    /// Returns the most bytes that a read from `first` may return.
    fn byte_limit(&self, first: &FoundBatch, request: &ReadRequest) -> usize {
        let rest_of_segment = usize::try_from(self.size - first.position).unwrap_or(usize::MAX);
        request.max_bytes.max(first.header.size()).min(rest_of_segment)
    }

    /// Reads the requested batches from `first` onwards into memory.
    fn copy(&self, first: &FoundBatch, request: &ReadRequest, wait: Wait) -> Result<LogSlice, LogError> {
        // The header after the last batch is read too, because it shows whether that batch is misplaced. The page cache
        // may hold a batch without that header, so only a blocking read may stop early.
        let max_bytes = self.byte_limit(first, request);
        let len = ((max_bytes + HEADER_LEN) as u64).min(self.size - first.position) as usize;
        let min_len = if wait == Wait::No { len } else { first.header.size() };
        let mut buffer = vec![0; len];
        let read = self.read_at_least(min_len, &mut buffer, first.position, wait)?;

        let mut selection = Selection::new(first.previous_end, request.until.min(self.next), max_bytes.min(read));
        while BatchHeader::parse(&buffer[selection.size..read]).is_ok_and(|header| selection.offer(&header)) {}
        self.check_not_empty(first, &selection)?;

        buffer.truncate(selection.size);
        Ok(LogSlice { parts: vec![Bytes::from(buffer)], size: selection.size, next: selection.end })
    }

    /// Returns the file range of the requested batches, or the batches themselves if they are small.
    fn select(&self, request: &ReadRequest, wait: Wait) -> Result<ReadLocation, LogError> {
        let Some(first) = self.find_start(request, wait)? else {
            return Ok(ReadLocation::Memory(LogSlice::empty(request.from)));
        };
        let max_bytes = self.byte_limit(&first, request);
        if max_bytes <= MAX_COPY_BYTES {
            return self.copy(&first, request, wait).map(ReadLocation::Memory);
        }

        // The first header is already known. If its batch is large, the next read is then one of a header alone.
        let mut selection = Selection::new(first.previous_end, request.until.min(self.next), max_bytes);
        selection.offer(&first.header);
        let mut window = vec![0; if wait == Wait::No { CACHED_WINDOW_BYTES } else { COLD_WINDOW_BYTES }];
        let rest = first.position + first.header.size() as u64..self.size;
        self.walk_headers(rest, first.header.size(), &mut window, wait, |_, header| Ok(selection.offer(header)))?;
        self.check_not_empty(&first, &selection)?;

        let length = selection.size;
        if length <= MAX_COPY_BYTES {
            return self.copy(&first, &ReadRequest { max_bytes: length, ..*request }, wait).map(ReadLocation::Memory);
        }
        let range = FileRange { file: Arc::clone(&self.file), position: first.position, length };
        Ok(ReadLocation::File(range, selection.end))
    }

    /// Fails if a selection has withheld its first batch, which `find_start` has found to be within all limits.
    fn check_not_empty(&self, first: &FoundBatch, selection: &Selection) -> Result<(), LogError> {
        if selection.size == 0 {
            return Err(
                self.corrupt(first.position, "the batch follows a gap in the offsets and overlaps the next one")
            );
        }
        Ok(())
    }

    /// Returns the size of the requested batches from `first` onwards. Reads only a few headers, from the page cache.
    fn measure(&self, first: &FoundBatch, request: &ReadRequest) -> Result<usize, LogError> {
        let max_bytes = self.byte_limit(first, request);
        let limit = first.position + max_bytes as u64;
        if limit == self.size && request.until >= self.next {
            return Ok(max_bytes);
        }

        let is_before = |entry: &OffsetEntry| entry.last_offset < request.until && u64::from(entry.position) <= limit;
        let entry = self.ceiling.find(Wait::No, is_before).map_err(LogError::io(&self.path))?.filter(is_before);
        let first_end = first.position + first.header.size() as u64;
        let from = entry.map_or(first_end, |entry| first_end.max(u64::from(entry.position)));
        let is_requested = |position: u64, header: &BatchHeader| {
            Ok(header.last_offset() < request.until && position + header.size() as u64 <= limit)
        };
        let positions = from..limit.min(from + MAX_SCAN_BYTES);
        let end = self.walk_headers(positions, 0, &mut [0; WINDOW_BYTES], Wait::No, is_requested)?;
        Ok((end - first.position) as usize)
    }

    /// Returns the position and header of the first batch whose last offset is at least `from`. Blocks on the disk.
    pub(super) fn find_batch(&self, from: Offset) -> Result<Option<(u64, BatchHeader)>, LogError> {
        let Some(FoundBatch { position, header, previous_end }) = self.search(from, Wait::Yes)? else {
            return Ok(None);
        };

        // Only the next batch can show that a gap is not the work of compaction.
        if header.base_offset > previous_end {
            let mut scan = BatchScanner::new(Arc::clone(&self.file), position, self.size);
            if let Some(Err(defect)) = scan.ordered_header(self.base..self.next).map_err(LogError::io(&self.path))? {
                return Err(self.corrupt(position, defect));
            }
        }
        Ok(Some((position, header)))
    }

    fn search(&self, from: Offset, wait: Wait) -> Result<Option<FoundBatch>, LogError> {
        let entry = self.find_floor(from, wait)?;
        let entry = entry.filter(|entry| entry.position > 0); // Kafka pads its index files with zeros
        let start = entry.map_or(0, |entry| u64::from(entry.position));

        // The search skips the batches that seem to end before `from`, so it must not believe a damaged offset. The
        // first batch has no neighbour to compare with, but the segment's name or the index entry serves as one.
        let mut end = if entry.is_none() { Some(self.base) } else { None };
        let mut indexed = entry.map(|entry| entry.last_offset);
        let mut found = None;
        let mut headers = 0;
        self.walk_headers(start..self.size, 0, &mut [0; WINDOW_BYTES], wait, |position, header| {
            headers += 1;
            if wait == Wait::No && headers > MAX_CACHED_SEARCH_HEADERS {
                return Err(LogError::io(&self.path)(io::ErrorKind::WouldBlock.into()));
            }
            let previous_end = end.unwrap_or(header.base_offset);
            let last = header.last_offset();
            if header.base_offset < previous_end || last < header.base_offset || last >= self.next {
                return Err(self.corrupt(position, "batch offsets are out of order or outside the segment"));
            }
            if indexed.is_some_and(|indexed| last > indexed) {
                return Err(self.corrupt(position, "batch offsets do not match the offset index"));
            }
            indexed = indexed.filter(|indexed| last < *indexed);
            end = Some(header.next_offset());
            found = (last >= from).then_some(FoundBatch { position, header: *header, previous_end });
            Ok(found.is_none())
        })?;
        Ok(found)
    }

    /// Passes the headers that start within `positions` to `visit`, until it returns false. Returns the position at
    /// which the walk has stopped. `previous_size` is the size of the batch before the first one, or 0 if unknown.
    fn walk_headers(
        &self,
        positions: Range<u64>,
        mut previous_size: usize,
        window: &mut [u8],
        wait: Wait,
        mut visit: impl FnMut(u64, &BatchHeader) -> Result<bool, LogError>,
    ) -> Result<u64, LogError> {
        let mut position = positions.start;
        while position < positions.end {
            // A disk serves a few large reads faster than many small ones, so a blocking read always fills the window.
            let is_large = previous_size >= LARGE_BATCH_BYTES.min(window.len());
            let len = if wait == Wait::No && is_large { HEADER_LEN } else { window.len() };
            let read = self.read_at_least(HEADER_LEN, &mut window[..len], position, wait)?;

            let mut at = 0;
            while at + HEADER_LEN <= read && position < positions.end {
                let header = BatchHeader::parse(&window[at..read]).map_err(|error| self.corrupt(position, error))?;
                if !visit(position, &header)? {
                    return Ok(position);
                }
                previous_size = header.size();
                at += previous_size;
                position += previous_size as u64;
            }
        }
        Ok(position)
    }

    /// Fills `buffer` from `position`, and returns the number of bytes read. Fails if there are fewer than `min_len`.
    fn read_at_least(&self, min_len: usize, buffer: &mut [u8], position: u64, wait: Wait) -> Result<usize, LogError> {
        let read = match wait.read(&*self.file, buffer, position) {
            Ok(read) if read < min_len => Err(wait.short_read_error("the segment file is shorter than expected")),
            read => read,
        };
        read.map_err(LogError::io(&self.path))
    }

    pub(super) fn corrupt(&self, position: u64, reason: impl ToString) -> LogError {
        LogError::Corrupt { path: self.path.clone(), position, reason: reason.to_string() }
    }
}

/// The consecutive batches that a read returns. A reader that received a batch whose base offset is too high would skip
/// the records after it, and one that received a batch whose base offset is too low would skip that batch.
struct Selection {
    until: Offset,
    max_bytes: usize,
    /// The total size and the end offset of the selected batches.
    size: usize,
    end: Offset,
    /// The values of `size` and `end` before the last batch, if that batch follows a gap in the offsets.
    before_gap: Option<(usize, Offset)>,
}

impl Selection {
    fn new(previous_end: Offset, until: Offset, max_bytes: usize) -> Self {
        Self { until, max_bytes, size: 0, end: previous_end, before_gap: None }
    }

    /// Offers the next batch of the segment, and returns whether it was selected. If not, the selection is complete.
    fn offer(&mut self, header: &BatchHeader) -> bool {
        // Of two batches that overlap, one is damaged. Compaction leaves gaps too, so a gap alone proves nothing. But
        // if the earlier batch follows one, it may be the damaged batch, and is withheld as well.
        if header.base_offset < self.end {
            if let Some(before_gap) = self.before_gap {
                (self.size, self.end) = before_gap;
            }
            return false;
        }

        let has_requested_offsets = (header.base_offset..self.until).contains(&header.last_offset());
        if !has_requested_offsets || self.size + header.size() > self.max_bytes {
            return false;
        }

        self.before_gap = (header.base_offset > self.end).then_some((self.size, self.end));
        self.size += header.size();
        self.end = header.next_offset();
        true
    }
}

/// Whether a read may block on the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Wait {
    No,
    Yes,
}

impl Wait {
    pub(super) fn read(self, file: &dyn File, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        match self {
            Self::No => file.read_at_cached(buffer, position),
            Self::Yes => file.read_at(buffer, position),
        }
    }

    /// Returns the error for a short read: `WouldBlock` for a page-cache-only read, otherwise `UnexpectedEof`.
    pub(super) fn short_read_error(self, message: &'static str) -> io::Error {
        match self {
            Self::No => io::ErrorKind::WouldBlock.into(),
            Self::Yes => io::Error::new(io::ErrorKind::UnexpectedEof, message),
        }
    }
}
