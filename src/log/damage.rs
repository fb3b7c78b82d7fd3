//! Distinguishes a damaged log from a read that failed for a harmless reason.
//!
//! Reads run without the partition's mutex. A truncation, a deletion, a compaction swap or a move can therefore pull a
//! file away from under a read, which then fails just as it would on a bad disk. So a reader remembers the log's
//! version when it starts, and a failure counts only if the version is still the same. If real damage goes unreported
//! because of an unrelated change, the reader's next attempt reports it.

use super::{Log, LogError};
use crate::base::read_origin::is_unreadable;

impl LogError {
    /// Returns whether this error of a read means that the log is damaged, provided that its files have not changed.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Self::Io { source, .. } => is_unreadable(source),
            Self::Corrupt { .. } => true,
            _ => false,
        }
    }
}

impl Log {
    /// Returns a number that grows whenever a file of the log is truncated, replaced, moved or deleted.
    pub(crate) fn version(&self) -> u64 {
        self.generation + self.dir_changes
    }

    /// Returns whether the log is still in use, and still has the files that it had at `version`.
    pub(crate) fn is_unchanged_since(&self, version: u64) -> bool {
        self.version() == version && self.check_usable().is_ok()
    }
}

#[cfg(test)]
mod tests;
