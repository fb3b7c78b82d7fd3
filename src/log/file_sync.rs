//! Syncs one file of a segment, and checks the data that was still unsynced when the file was last closed.
//!
//! Linux reports a failed background write to the next sync, even through a new descriptor, but only while the file's
//! inode stays in memory. Nothing keeps the inode of a closed file there. The inode's cached pages are dropped with it,
//! so either the sync fails, or a read returns what is really on the disk. Reading the data back covers that case.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::LogError;
use super::segment::dir::{FileKind, SegmentDir};
use super::segment::scan::BatchScanner;
use crate::base::disk::{File, is_out_of_resources};
use crate::base::ids::Offset;

/// A pending sync of one file. It needs neither the log nor the partition lock.
pub(super) struct FileSync {
    /// The base offset of the file's segment.
    pub base: Offset,
    pub kind: FileKind,
    pub file: Arc<dyn File>,
    /// The number of bytes that are durable after the sync.
    pub length: u64,
    pub read_back: Option<ReadBack>,
}

/// A byte range to verify after the sync.
pub(super) enum ReadBack {
    /// Whole record batches, which carry their own checksums.
    Batches(Range<u64>),
    /// Index entries, and the CRC-32C of the bytes that were written.
    Entries(Range<u64>, u32),
}

impl FileSync {
    /// Syncs the file, blocking on the disk. Data that differs from what was written counts as a failed sync.
    pub(super) fn run(&self, dir: &SegmentDir) -> Result<(), LogError> {
        sync_file(&*self.file, dir)?;
        let verified = match &self.read_back {
            None => return Ok(()),
            Some(ReadBack::Batches(range)) => self.verify_batches(range),
            Some(ReadBack::Entries(range, crc)) => self.verify_entries(range, *crc),
        };
        verified.map_err(LogError::io(dir.file_path(self.base, self.kind)))
    }

    fn verify_batches(&self, range: &Range<u64>) -> io::Result<()> {
        let mut scan = BatchScanner::new(Arc::clone(&self.file), range.start, range.end);
        while let Some(header) = scan.header()? {
            let header = header.map_err(|_| lost_write_error())?;
            scan.verify(&header)?.map_err(|_| lost_write_error())?;
            scan.skip(&header);
        }
        Ok(())
    }

    fn verify_entries(&self, range: &Range<u64>, crc: u32) -> io::Result<()> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        let read = self.file.read_at(&mut bytes, range.start)?;
        if read == bytes.len() && crc32c::crc32c(&bytes) == crc { Ok(()) } else { Err(lost_write_error()) }
    }
}

/// Syncs a file in `dir`. A sync that ran out of memory is an I/O error, because it may have dropped unwritten data.
pub(super) fn sync_file(file: &dyn File, dir: &SegmentDir) -> Result<(), LogError> {
    file.sync_data().map_err(|source| match is_out_of_resources(&source) {
        true => LogError::Io { path: dir.path.to_path_buf(), source },
        false => LogError::io(&dir.path)(source),
    })
}

fn lost_write_error() -> io::Error {
    io::Error::other("the disk lost data that was written to this file")
}
