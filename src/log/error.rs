//! The error type of log operations.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::base::data_format::FormatMismatch;
use crate::base::disk::is_out_of_resources;
use crate::base::error::HintedError;
use crate::base::ids::{LeaderEpoch, Offset};

#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("{}: no space left on the device; the write was rolled back", path.display())]
    NoSpace { path: PathBuf },
    /// Recovery must truncate the last copy of a partition, but has no room to back up what it would remove.
    #[error(
        "there is no room to back up the invalid last {bytes} bytes of the partition's only log, which may hold \
         acknowledged records; the log opens once {} has more than {needed} bytes of free space",
        dir.display()
    )]
    TailNotSaved { dir: PathBuf, bytes: u64, needed: u64 },
    /// The process ran out of file descriptors or, rarely, of memory.
    #[error("{}: too many open files or too little memory; raise the limits of this process", path.display())]
    TooManyFiles { path: PathBuf },
    #[error("the log in {} is unavailable: {cause}", dir.display())]
    Failed { dir: PathBuf, cause: Arc<str> },
    #[error("the log in {} was deleted with its partition", dir.display())]
    Removed { dir: PathBuf },
    #[error("{} is corrupt at byte {position}: {reason}", path.display())]
    Corrupt { path: PathBuf, position: u64, reason: String },
    /// A batch has a valid checksum, so every replica has the same bytes, but its records cannot be decoded.
    #[error("cannot decode the batch at byte {position} of {}: {reason}", path.display())]
    Undecodable { path: PathBuf, position: u64, reason: String },
    /// A directory that was copied from Kafka cannot be used. `section` is the heading of the advice in the guide.
    #[error("failed to import {}: {reason}. See \"{section}\" in docs/coming-from-kafka.md", path.display())]
    BadCopy { path: PathBuf, reason: String, section: &'static str },
    #[error("{}, line {line}: {reason}", path.display())]
    Malformed { path: PathBuf, line: usize, reason: &'static str },
    /// The text includes the hint, because most callers only log a `LogError`.
    #[error("{}", HintedError::from(.0))]
    Format(#[from] FormatMismatch),
    #[error("offset {offset} is outside the log's range of {start} to {end}")]
    OffsetOutOfRange { offset: Offset, start: Offset, end: Offset },
    #[error("cannot append a batch at offset {base} because the log already ends at offset {end}")]
    OffsetOverlap { base: Offset, end: Offset },
    #[error("cannot append leader epoch {epoch} after the newer epoch {last}")]
    EpochRegression { epoch: LeaderEpoch, last: LeaderEpoch },
}

impl From<LogError> for HintedError {
    fn from(error: LogError) -> Self {
        match error {
            LogError::Format(mismatch) => Self::from(&mismatch),
            _ => Self::new(error.to_string()),
        }
    }
}

impl LogError {
    pub(super) fn io(path: impl AsRef<Path>) -> impl FnOnce(io::Error) -> Self {
        move |source| match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::NoSpace { path: path.as_ref().into() },
            _ if is_out_of_resources(&source) => Self::TooManyFiles { path: path.as_ref().into() },
            _ => Self::Io { path: path.as_ref().into(), source },
        }
    }

    pub(super) fn corrupt(path: &Path, position: u64, reason: &impl ToString) -> Self {
        Self::Corrupt { path: path.into(), position, reason: reason.to_string() }
    }

    pub(crate) fn unsaved_tail_bytes(&self) -> Option<u64> {
        if let Self::TailNotSaved { bytes, .. } = self { Some(*bytes) } else { None }
    }

    /// Returns whether the same call on the same log may succeed later.
    pub fn is_retriable(&self) -> bool {
        matches!(self, Self::NoSpace { .. } | Self::TailNotSaved { .. } | Self::TooManyFiles { .. })
    }
}
