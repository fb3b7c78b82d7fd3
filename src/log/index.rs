//! A sparse segment index: fixed-size entries in ascending order, of which the newest are buffered in memory.
//!
//! Only truncation changes a stored entry. After a failed write the file may be longer than the stored entries, but it
//! is never shorter.
//!
//! The file is not copied into memory. A lookup takes only a few page cache reads, whereas a copy would permanently use
//! 5 MB for each gigabyte of log.

use std::io::{self, IoSlice};
use std::sync::Arc;

use bytes::Buf;

use super::LogError;
use super::file_sync::{FileSync, ReadBack};
use super::reader::Wait;
use super::segment::dir::{FileKind, SegmentDir};
use crate::base::clock::WallMillis;
use crate::base::disk::{Disk, File, KeptFile, OpenMode};
use crate::base::ids::Offset;

/// Once a binary search has narrowed its range to this many bytes, it reads the remaining entries in one call.
const BLOCK_BYTES: usize = 4096;

/// The number of buffered entries at which an index is due to be written. No principal is charged for the buffer, so a
/// small `index.interval.bytes` must not make it larger than the default interval does.
const MAX_BUFFERED_ENTRIES: usize = 256;

/// A fixed-size index entry. Offsets are encoded relative to the segment's base offset.
pub(super) trait IndexEntry: Copy {
    const SIZE: usize;
    const KIND: FileKind;

    fn encode(&self, base: Offset, out: &mut Vec<u8>);

    /// Decodes an entry from exactly `SIZE` bytes.
    fn decode(base: Offset, bytes: &[u8]) -> Self;

    /// Returns the last offset of the batch that this entry refers to.
    fn offset(&self) -> Offset;
}

/// An offset, time or transaction index of one segment.
pub(super) struct Index<E> {
    base: Offset,
    stored: u32,
    buffered: Vec<E>,
    last: Option<E>,
    file: Option<KeptFile>,
    unsynced: UnsyncedEntries,
}

/// The last stored entries of an index, which are not known to be durable.
#[derive(Default)]
struct UnsyncedEntries {
    count: u32,
    /// The CRC-32C of the entries. The file has no checksums of its own.
    crc: u32,
    /// Whether the file was closed after some of them were written, so that a sync must read them back.
    was_closed: bool,
}

/// An index lookup. It is either answered from memory, or needs a file search without the partition mutex held.
pub(super) enum IndexLookup<E> {
    Resolved(Option<E>),
    OnDisk(IndexFile),
}

/// The entries of an index that have been written to its file.
pub(super) struct IndexFile {
    base: Offset,
    count: u32,
    file: Arc<dyn File>,
}

impl<E: IndexEntry> Index<E> {
    /// Creates an empty index. The first write overwrites any existing file.
    pub(super) fn empty(base: Offset) -> Self {
        Self { base, stored: 0, buffered: Vec::new(), last: None, file: None, unsynced: UnsyncedEntries::default() }
    }

    /// Loads the index from its file, ignoring a partially written last entry.
    pub(super) fn load(dir: &SegmentDir, base: Offset) -> Result<Self, LogError> {
        let mut index = Self::empty(base);
        let path = dir.file_path(base, E::KIND);
        let file = match dir.disk.open(&path, OpenMode::Write) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(index),
            Err(error) => return Err(LogError::io(path)(error)),
        };
        let read = || {
            let count = file.len()? / E::SIZE as u64;
            let stored = IndexFile { base, count: count as u32, file: Arc::clone(&file) };
            let last = if count > 0 { stored.read_block(stored.count - 1, 1, Wait::Yes)?.pop() } else { None };
            Ok((stored.count, last))
        };
        (index.stored, index.last) = read().map_err(LogError::io(path))?;
        index.file = Some(dir.disk.keep_open(&file));
        Ok(index)
    }

    pub(super) fn last(&self) -> Option<&E> {
        self.last.as_ref()
    }

    /// Returns the encoded size of all entries, in bytes.
    pub(super) fn bytes(&self) -> usize {
        (self.stored as usize + self.buffered.len()) * E::SIZE
    }

    pub(super) fn push(&mut self, entry: E) {
        self.buffered.push(entry);
        self.last = Some(entry);
    }

    pub(super) fn is_buffer_full(&self) -> bool {
        self.buffered.len() >= MAX_BUFFERED_ENTRIES
    }

    /// Returns whether the index file has entries.
    pub(super) fn is_stored(&self) -> bool {
        self.stored > 0
    }

    /// Writes the buffered entries to the index file.
    pub(super) fn store(&mut self, dir: &SegmentDir) -> Result<(), LogError> {
        if self.buffered.is_empty() && self.stored > 0 {
            return Ok(());
        }
        let mut bytes = Vec::with_capacity(self.buffered.len() * E::SIZE);
        for entry in &self.buffered {
            entry.encode(self.base, &mut bytes);
        }
        let file = self.open(dir)?;
        let write = || {
            if self.stored == 0 {
                file.set_len(0)?;
            }
            file.write_at(&[IoSlice::new(&bytes)], self.stored as u64 * E::SIZE as u64)
        };
        write().map_err(LogError::io(dir.file_path(self.base, E::KIND)))?;
        self.stored += self.buffered.len() as u32;
        self.unsynced.count += self.buffered.len() as u32;
        self.unsynced.crc = crc32c::crc32c_append(self.unsynced.crc, &bytes);
        self.buffered.clear();
        self.buffered.shrink_to(MAX_BUFFERED_ENTRIES); // one append or a recovery can add any number of entries
        Ok(())
    }

    /// Starts a lookup of the last entry for which `before` is true. Such entries must form a prefix of the index.
    pub(super) fn floor(&mut self, dir: &SegmentDir, before: impl Fn(&E) -> bool) -> Result<IndexLookup<E>, LogError> {
        let count = self.buffered.partition_point(&before);
        if let Some(entry) = self.buffered.get(..count).and_then(<[E]>::last) {
            return Ok(IndexLookup::Resolved(Some(*entry)));
        }
        if self.stored == 0 {
            return Ok(IndexLookup::Resolved(None));
        }
        Ok(IndexLookup::OnDisk(IndexFile { base: self.base, count: self.stored, file: self.open(dir)? }))
    }

    /// Returns the entry with exactly this offset, if any.
    pub(super) fn find(&mut self, dir: &SegmentDir, offset: Offset) -> Result<Option<E>, LogError> {
        Ok(self.find_before(dir, offset.plus(1))?.filter(|entry| entry.offset() == offset))
    }

    /// Returns the last entry with a lower offset than this, if any.
    pub(super) fn find_before(&mut self, dir: &SegmentDir, offset: Offset) -> Result<Option<E>, LogError> {
        let is_before = |entry: &E| entry.offset() < offset;
        let found = self.floor(dir, is_before)?.find(Wait::Yes, is_before);
        found.map_err(LogError::io(dir.file_path(self.base, E::KIND)))
    }

    /// Removes the entries at or after offset `end`.
    pub(super) fn truncate(&mut self, dir: &SegmentDir, end: Offset) -> Result<(), LogError> {
        self.buffered.truncate(self.buffered.partition_point(|entry| entry.offset() < end));
        self.last = self.buffered.last().copied();
        if self.last.is_some() || self.stored == 0 {
            return Ok(());
        }
        let stored = IndexFile { base: self.base, count: self.stored, file: self.open(dir)? };
        let truncate = || {
            let (count, last) = stored.search(Wait::Yes, |entry: &E| entry.offset() < end)?;
            stored.file.set_len(u64::from(count) * E::SIZE as u64)?;
            Ok((count, last))
        };
        let (count, last) = truncate().map_err(LogError::io(dir.file_path(self.base, E::KIND)))?;
        self.on_truncated(count, last);
        Ok(())
    }

    fn on_truncated(&mut self, count: u32, last: Option<E>) {
        if count < self.stored {
            self.unsynced = UnsyncedEntries::default(); // a checksum cannot be shortened
        }
        self.stored = count;
        self.last = last;
    }

    /// Truncates the index at the first invalid entry. All entries must already be in the file.
    pub(super) fn retain_valid(
        &mut self,
        dir: &SegmentDir,
        mut is_valid: impl FnMut(&E) -> bool,
    ) -> Result<(), LogError> {
        let stored = IndexFile { base: self.base, count: self.stored, file: self.open(dir)? };
        let mut count = 0;
        let mut last = None;
        let mut truncate = || {
            stored.for_each(
                |_| false,
                |entry: E| {
                    let valid = is_valid(&entry);
                    if valid {
                        (count, last) = (count + 1, Some(entry));
                    }
                    valid
                },
            )?;
            stored.file.set_len(u64::from(count) * E::SIZE as u64)
        };
        truncate().map_err(LogError::io(dir.file_path(self.base, E::KIND)))?;
        self.on_truncated(count, last);
        Ok(())
    }

    /// Returns the number of entries in the index file, and the entries that are buffered in memory.
    pub(super) fn entries(&self) -> (u32, Vec<E>) {
        (self.stored, self.buffered.clone())
    }

    /// Reads all entries into memory.
    pub(super) fn read_all(&self, dir: &SegmentDir) -> Result<Vec<E>, LogError> {
        let mut entries = Vec::new();
        if self.is_stored() {
            let stored = IndexFile::open(dir, self.base, E::KIND, self.stored)?;
            let read = stored.read_block(0, self.stored, Wait::Yes);
            entries = read.map_err(LogError::io(dir.file_path(self.base, E::KIND)))?;
        }
        entries.extend(&self.buffered);
        Ok(entries)
    }

    /// Closes the file and frees unused memory. Buffered entries are kept.
    pub(super) fn release(&mut self) {
        self.file = None;
        self.buffered.shrink_to_fit();
    }

    #[cfg(test)]
    pub(super) fn retained_bytes(&self) -> usize {
        self.buffered.capacity() * size_of::<E>() + self.file.as_ref().map_or(0, size_of_val)
    }

    /// Prepares a sync of the stored entries.
    pub(super) fn begin_sync(&mut self, dir: &SegmentDir) -> Result<FileSync, LogError> {
        let file = self.open(dir)?;
        let length = self.stored_bytes();
        let first_unsynced = length - u64::from(self.unsynced.count) * E::SIZE as u64;
        let entries = ReadBack::Entries(first_unsynced..length, self.unsynced.crc);
        let read_back = self.unsynced.was_closed.then_some(entries);
        Ok(FileSync { base: self.base, kind: E::KIND, file, length, read_back })
    }

    /// Records that the first `length` bytes are durable. If entries were stored since, all of them stay unsynced,
    /// because one checksum covers them.
    pub(super) fn mark_synced(&mut self, length: u64) {
        if length == self.stored_bytes() {
            self.unsynced = UnsyncedEntries::default();
        }
    }

    /// Returns the index file, or `None` if it has no entries.
    pub(super) fn open_if_stored(&mut self, dir: &SegmentDir) -> Result<Option<Arc<dyn File>>, LogError> {
        self.is_stored().then(|| self.open(dir)).transpose()
    }

    fn stored_bytes(&self) -> u64 {
        u64::from(self.stored) * E::SIZE as u64
    }

    fn open(&mut self, dir: &SegmentDir) -> Result<Arc<dyn File>, LogError> {
        if let Some(file) = self.file.as_ref().and_then(KeptFile::get) {
            return Ok(file);
        }
        // A missing file that should have entries is an error. Creating it again would hide their loss.
        let mode = if self.stored > 0 { OpenMode::Write } else { OpenMode::Create };
        let file = dir.open(self.base, E::KIND, mode)?;
        self.file = Some(dir.disk.keep_open(&file));
        self.unsynced.was_closed = self.unsynced.count > 0;
        Ok(file)
    }
}

impl<E: IndexEntry> IndexLookup<E> {
    /// Returns the result of the lookup, or `None` if the index file must be searched first.
    pub(super) fn resolved(&self) -> Option<Option<E>> {
        match self {
            Self::Resolved(entry) => Some(*entry),
            Self::OnDisk(_) => None,
        }
    }

    pub(super) fn find(&self, wait: Wait, before: impl Fn(&E) -> bool) -> io::Result<Option<E>> {
        match self {
            Self::Resolved(entry) => Ok(*entry),
            Self::OnDisk(stored) => stored.search(wait, before).map(|(_, entry)| entry),
        }
    }
}

impl IndexFile {
    /// Opens the first `count` entries of an index for reading. The file does not enter the disk's file cache.
    pub(super) fn open(dir: &SegmentDir, base: Offset, kind: FileKind, count: u32) -> Result<Self, LogError> {
        Ok(Self { base, count, file: dir.open(base, kind, OpenMode::Read)? })
    }

    /// Skips the entries that match `before`, then calls `visit` on each remaining entry until it returns false.
    /// Returns whether the end of the index was reached.
    pub(super) fn for_each<E: IndexEntry>(
        &self,
        before: impl Fn(&E) -> bool,
        mut visit: impl FnMut(E) -> bool,
    ) -> io::Result<bool> {
        let (mut next, _) = self.search(Wait::Yes, before)?;
        while next < self.count {
            let count = ((BLOCK_BYTES / E::SIZE) as u32).min(self.count - next);
            if !self.read_block(next, count, Wait::Yes)?.into_iter().all(&mut visit) {
                return Ok(false);
            }
            next += count;
        }
        Ok(true)
    }

    /// Returns the number of entries that match `before`, and the last of them, using binary search.
    fn search<E: IndexEntry>(&self, wait: Wait, before: impl Fn(&E) -> bool) -> io::Result<(u32, Option<E>)> {
        let mut low = 0;
        let mut high = self.count;
        while (high - low) as usize * E::SIZE > BLOCK_BYTES {
            let middle = low + (high - low) / 2;
            match self.read_block(middle, 1, wait)?.first() {
                Some(entry) if before(entry) => low = middle,
                _ => high = middle,
            }
        }
        let block: Vec<E> = self.read_block(low, high - low, wait)?;
        let count = block.partition_point(before);
        Ok((low + count as u32, block.get(..count).and_then(<[E]>::last).copied()))
    }

    fn read_block<E: IndexEntry>(&self, first: u32, count: u32, wait: Wait) -> io::Result<Vec<E>> {
        let mut bytes = vec![0; count as usize * E::SIZE];
        let read = wait.read(&*self.file, &mut bytes, u64::from(first) * E::SIZE as u64)?;
        if read < bytes.len() {
            return Err(wait.short_read_error("the index file is shorter than expected"));
        }
        Ok(bytes.chunks_exact(E::SIZE).map(|bytes| E::decode(self.base, bytes)).collect())
    }
}

/// The last offset of a batch and the batch's position in the segment file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct OffsetEntry {
    pub last_offset: Offset,
    pub position: u32,
}

impl IndexEntry for OffsetEntry {
    const SIZE: usize = 8;
    const KIND: FileKind = FileKind::OffsetIndex;

    fn encode(&self, base: Offset, out: &mut Vec<u8>) {
        out.extend(((self.last_offset.0 - base.0) as i32).to_be_bytes());
        out.extend(self.position.to_be_bytes());
    }

    fn decode(base: Offset, mut bytes: &[u8]) -> Self {
        Self { last_offset: base.plus(i64::from(bytes.get_i32())), position: bytes.get_u32() }
    }

    fn offset(&self) -> Offset {
        self.last_offset
    }
}

/// A time index entry: the largest timestamp so far, and the last offset of the first batch with that timestamp.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct TimeEntry {
    pub timestamp: WallMillis,
    pub last_offset: Offset,
}

impl IndexEntry for TimeEntry {
    const SIZE: usize = 12;
    const KIND: FileKind = FileKind::TimeIndex;

    fn encode(&self, base: Offset, out: &mut Vec<u8>) {
        out.extend(self.timestamp.0.to_be_bytes());
        out.extend(((self.last_offset.0 - base.0) as i32).to_be_bytes());
    }

    fn decode(base: Offset, mut bytes: &[u8]) -> Self {
        let timestamp = WallMillis(bytes.get_i64());
        Self { timestamp, last_offset: base.plus(i64::from(bytes.get_i32())) }
    }

    fn offset(&self) -> Offset {
        self.last_offset
    }
}
