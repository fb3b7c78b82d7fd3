//! Record batches as opaque bytes in a request or response. The `record` module parses them.

use bytes::Bytes;

use crate::base::disk::FileRange;

/// A sequence of record batches. Received batches are in memory; outgoing batches may be in a file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Records {
    Memory(Bytes),
    Stored(FileRange),
}

impl Records {
    /// Returns the size in bytes.
    pub fn len(&self) -> usize {
        match self {
            Self::Memory(bytes) => bytes.len(),
            Self::Stored(range) => range.length,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the in-memory bytes. Panics for a file range, which only occurs in outgoing Fetch responses.
    pub fn bytes(&self) -> &Bytes {
        match self {
            Self::Memory(bytes) => bytes,
            Self::Stored(range) => unreachable!("only Fetch responses are sent from files, but got {range:?}"),
        }
    }
}

impl Default for Records {
    fn default() -> Self {
        Self::Memory(Bytes::new())
    }
}

impl<B: Into<Bytes>> From<B> for Records {
    fn from(bytes: B) -> Self {
        Self::Memory(bytes.into())
    }
}
