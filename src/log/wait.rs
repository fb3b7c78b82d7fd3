//! Selects between blocking reads and reads that only use the page cache.

use std::io;

use crate::base::disk::File;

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

    /// Returns the error for a short read: `WouldBlock` if the rest may just be uncached, otherwise `UnexpectedEof`.
    pub(super) fn short_read_error(self, message: &'static str) -> io::Error {
        match self {
            Self::No => io::ErrorKind::WouldBlock.into(),
            Self::Yes => io::Error::new(io::ErrorKind::UnexpectedEof, message),
        }
    }
}
