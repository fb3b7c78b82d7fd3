//! Reads record batches from a segment. Reads that miss the page cache run on a worker thread.
//!
//! Callers that inspect or re-frame batches get the bytes. Callers that only forward batches get a file range for a
//! zero-copy send, which only requires reading the index and a few batch headers.
//!
//! A result contains only complete batches, exactly as stored, that end before the request's `until` offset.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use super::LogError;
use super::index::{IndexLookup, OffsetEntry};
use crate::base::disk::{File, FileRange};
use crate::base::ids::Offset;
use crate::record::{BatchHeader, HEADER_LEN};

/// The read size when scanning for batch headers: one index interval plus one header.
const WINDOW_BYTES: usize = 4096 + HEADER_LEN;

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

    /// Locates the batches without blocking on the disk. Call this without holding the partition mutex.
    pub(crate) fn try_locate(self) -> Result<ReadLocation, LogError> {
        match self {
            Self::Memory(slice) => Ok(ReadLocation::Memory(slice)),
            Self::File(read) => match read.locate_with(Wait::No)? {
                Ok(location) => Ok(location),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(ReadLocation::Cold(read)),
                Err(error) => Err(LogError::io(&read.view.path)(error)),
            },
        }
    }

    /// Reads the batches without blocking on the disk. Call this without holding the partition mutex.
    pub fn try_read(self) -> Result<ReadOutcome, LogError> {
        match self {
            Self::Memory(slice) => Ok(ReadOutcome::Ready(slice)),
            Self::File(read) => match read.read_with(Wait::No)? {
                Ok(slice) => Ok(ReadOutcome::Ready(slice)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(ReadOutcome::Cold(read)),
                Err(error) => Err(LogError::io(&read.view.path)(error)),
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
        self.read_with(Wait::Yes)?.map_err(LogError::io(&self.view.path))
    }

    /// Locates the batches, blocking on the disk if necessary.
    pub(crate) fn locate(self) -> Result<ReadLocation, LogError> {
        self.locate_with(Wait::Yes)?.map_err(LogError::io(&self.view.path))
    }

    fn read_with(&self, wait: Wait) -> Result<io::Result<LogSlice>, LogError> {
        let read = self.view.read(&self.request, wait)?;
        if let Ok(slice) = &read {
            self.check_gap(slice)?;
        }
        Ok(read)
    }

    fn locate_with(&self, wait: Wait) -> Result<io::Result<ReadLocation>, LogError> {
        let located = self.view.locate_range(&self.request, wait)?;
        if let Ok(ReadLocation::Memory(slice)) = &located {
            self.check_gap(slice)?;
        }
        Ok(located)
    }

    /// Fails if `slice` skips offsets at the end of its segment, because a segment is then missing or was cut short.
    ///
    /// An intact segment always ends where the next one starts: a roll starts at the log end, compaction keeps the last
    /// batch, and a truncation into a gap writes an empty batch.
    fn check_gap(&self, slice: &LogSlice) -> Result<(), LogError> {
        let skips_offsets = slice.size == 0 && slice.next > self.request.from;
        if skips_offsets {
            return Err(self.view.corrupt(self.view.size, describe_gap(self.request.from, slice.next)));
        }
        Ok(())
    }
}

/// Describes the damage of a segment that lacks the offsets `from..until` at its end.
pub(super) fn describe_gap(from: Offset, until: Offset) -> String {
    format!("the records from offset {from} up to offset {until} are missing")
}

/// A view of one segment at the time when a read started.
pub(super) struct SegmentView {
    pub path: PathBuf,
    pub file: Arc<dyn File>,
    /// The segment's size in bytes, and its end offset.
    pub size: u64,
    pub next: Offset,
    /// The last index entry at or before the first requested offset.
    pub floor: IndexLookup<OffsetEntry>,
    /// An index entry near the end of the read, or the index file in which to search for one.
    pub ceiling: IndexLookup<OffsetEntry>,
}

impl SegmentView {
    /// Reads the requested batches. The outer error reports corruption. The inner error reports an I/O failure.
    pub(super) fn read(&self, request: &ReadRequest, wait: Wait) -> Result<io::Result<LogSlice>, LogError> {
        let (position, first) = match self.find_batch(request.from, wait)? {
            Ok(Some(found)) => found,
            Ok(None) => return Ok(Ok(LogSlice::empty(self.next))),
            Err(error) => return Ok(Err(error)),
        };
        self.check_length(position, &first)?;
        let too_large = first.size() > request.max_bytes && !request.at_least_one;
        if first.last_offset() >= request.until || too_large {
            return Ok(Ok(LogSlice::empty(request.from)));
        }
        // The header after the last batch is read too, because it shows whether that batch is misplaced.
        let max_bytes = request.max_bytes.max(first.size());
        let len = (max_bytes.saturating_add(HEADER_LEN) as u64).min(self.size - position) as usize;
        let mut buffer = vec![0; len];
        // The page cache may hold a batch without the next header, so only a blocking read may stop early.
        let min_len = if wait == Wait::No { len } else { first.size() };
        let read = match wait.read(&*self.file, &mut buffer, position) {
            Ok(read) if read < min_len => {
                return Ok(Err(wait.short_read_error("the segment file is shorter than expected")));
            }
            Ok(read) => read,
            Err(error) => return Ok(Err(error)),
        };
        let within_segment = ReadRequest { until: request.until.min(self.next), max_bytes, ..*request };
        let (size, next) = complete_prefix(&buffer[..read], &within_segment);
        if size == 0 {
            return Err(self.corrupt(position, "the batch does not start where the next one shows that it should"));
        }
        buffer.truncate(size);
        Ok(Ok(LogSlice { parts: vec![Bytes::from(buffer)], size, next }))
    }

    /// Locates the requested batches, and reads them if the result is small. Returns the same errors as `read`.
    fn locate_range(&self, request: &ReadRequest, wait: Wait) -> Result<io::Result<ReadLocation>, LogError> {
        let (position, first) = match self.find_batch(request.from, wait)? {
            Ok(Some(found)) => found,
            Ok(None) => return Ok(Ok(ReadLocation::Memory(LogSlice::empty(self.next)))),
            Err(error) => return Ok(Err(error)),
        };
        self.check_length(position, &first)?;
        let too_large = first.size() > request.max_bytes && !request.at_least_one;
        if first.last_offset() >= request.until || too_large {
            return Ok(Ok(ReadLocation::Memory(LogSlice::empty(request.from))));
        }
        let limit = position.saturating_add(request.max_bytes.max(first.size()) as u64).min(self.size);
        let (end, next) = match self.find_end(position, limit, request.until, wait)? {
            Ok(end) => end,
            Err(error) => return Ok(Err(error)),
        };
        let length = (end - position) as usize;
        if length > MAX_COPY_BYTES {
            return Ok(Ok(ReadLocation::File(FileRange { file: Arc::clone(&self.file), position, length }, next)));
        }
        let capped = ReadRequest { max_bytes: length, ..*request };
        Ok(self.read(&capped, wait)?.map(ReadLocation::Memory))
    }

    /// Fails if a batch does not fit in its segment. A consumer would take it for the usual incomplete batch at the end
    /// of a response, and fetch it again for ever.
    fn check_length(&self, position: u64, header: &BatchHeader) -> Result<(), LogError> {
        if position + header.size() as u64 > self.size {
            return Err(self.corrupt(position, "the batch is longer than the rest of its segment"));
        }
        Ok(())
    }

    /// Returns the file position at which a read ends, and an upper bound on the offsets read. The read ends no later
    /// than file position `limit` and offset `until`. The batch at position `first` must be within both limits.
    fn find_end(
        &self,
        first: u64,
        limit: u64,
        until: Offset,
        wait: Wait,
    ) -> Result<io::Result<(u64, Offset)>, LogError> {
        if limit == self.size && until >= self.next {
            return Ok(Ok((self.size, self.next)));
        }
        let before = |entry: &OffsetEntry| entry.last_offset < until && u64::from(entry.position) <= limit;
        let position = match self.ceiling.find(wait, before) {
            Ok(entry) => entry.filter(before).map_or(first, |entry| first.max(u64::from(entry.position))),
            Err(error) => return Ok(Err(error)),
        };
        let is_beyond =
            |at: u64, header: &BatchHeader| header.last_offset() >= until || at + header.size() as u64 > limit;
        let scanned = self.scan_headers(position, limit.min(position + MAX_SCAN_BYTES), wait, is_beyond)?;
        let next = |beyond: Option<BatchHeader>| beyond.map_or(until.min(self.next), |header| header.base_offset);
        Ok(scanned.map(|(end, beyond)| (end, next(beyond))))
    }

    /// Returns the position and header of the first batch whose last offset is at least `from`.
    pub(super) fn find_batch(
        &self,
        from: Offset,
        wait: Wait,
    ) -> Result<io::Result<Option<(u64, BatchHeader)>>, LogError> {
        let position = match self.floor.find(wait, |entry| entry.last_offset <= from) {
            Ok(entry) => entry.map_or(0, |entry| u64::from(entry.position)),
            Err(error) => return Ok(Err(error)),
        };
        let scanned = self.scan_headers(position, self.size, wait, |_, header| header.last_offset() >= from)?;
        Ok(scanned.map(|(position, found)| found.map(|header| (position, header))))
    }

    /// Scans batch headers until one matches or position `to` is reached. Returns the final position and any match.
    fn scan_headers(
        &self,
        from: u64,
        to: u64,
        wait: Wait,
        is_match: impl Fn(u64, &BatchHeader) -> bool,
    ) -> Result<io::Result<(u64, Option<BatchHeader>)>, LogError> {
        let mut window = [0; WINDOW_BYTES];
        let mut position = from;
        let mut prev_end = None;
        while position < to {
            let read = match self.read_window(&mut window, position, wait) {
                Ok(read) => read,
                Err(error) => return Ok(Err(error)),
            };
            let mut at = 0;
            // The window may include batches that were appended after this view was taken.
            while at + HEADER_LEN <= read && position < self.size {
                let header = BatchHeader::parse(&window[at..read]).map_err(|error| self.corrupt(position, error))?;
                if header.last_offset() >= self.next || !is_in_order(prev_end, &header) {
                    return Err(self.corrupt(position, "batch offsets are out of order or outside the segment"));
                }
                if is_match(position, &header) {
                    return Ok(Ok((position, Some(header))));
                }
                prev_end = Some(header.next_offset());
                at += header.size();
                position += header.size() as u64;
            }
        }
        Ok(Ok((position, None)))
    }

    /// Fills `window` from `position`. Fails if less than one batch header was read.
    fn read_window(&self, window: &mut [u8], position: u64, wait: Wait) -> io::Result<usize> {
        match wait.read(&*self.file, window, position)? {
            read if read < HEADER_LEN => Err(wait.short_read_error("the segment file is shorter than expected")),
            read => Ok(read),
        }
    }

    pub(super) fn corrupt(&self, position: u64, reason: impl ToString) -> LogError {
        LogError::Corrupt { path: self.path.clone(), position, reason: reason.to_string() }
    }
}

/// Returns whether a batch starts at or after `from` and does not end before it starts. If not, it is corrupt.
fn is_in_order(from: Option<Offset>, header: &BatchHeader) -> bool {
    from.is_none_or(|from| header.base_offset >= from) && header.last_offset() >= header.base_offset
}

/// Returns whether a batch's base offset is damaged: the batch follows a gap after `end`, but the next one starts as if
/// there were no gap.
pub(super) fn is_misplaced(header: &BatchHeader, end: Offset, next_base: Offset) -> bool {
    header.base_offset > end && next_base == end.plus(i64::from(header.last_offset_delta) + 1)
}

/// Returns the total size and end offset of the leading batches in `bytes` that are complete, in order and requested.
fn complete_prefix(bytes: &[u8], request: &ReadRequest) -> (usize, Offset) {
    let mut size = 0;
    let mut next = None;
    while let Ok(header) = BatchHeader::parse(&bytes[size..]) {
        let Some(rest) = bytes.get(size + header.size()..) else { break };
        let is_requested = header.last_offset() < request.until && size + header.size() <= request.max_bytes;
        if !is_requested || !is_in_order(next, &header) {
            break;
        }
        // A follower that received a misplaced batch would skip the records in the gap.
        let end = next.unwrap_or(request.from);
        if header.base_offset > end
            && BatchHeader::parse(rest).is_ok_and(|it| is_misplaced(&header, end, it.base_offset))
        {
            break;
        }
        size += header.size();
        next = Some(header.next_offset());
    }
    (size, next.unwrap_or(request.from))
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
