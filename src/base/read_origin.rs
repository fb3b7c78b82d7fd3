//! Connects a file range to the log that it came from.
//!
//! A connection sends records straight from a segment file, long after the fetch has located them. It knows nothing
//! about partitions, but it needs a worker of the right disk, and it must notify the partition when a read fails.

use std::sync::Arc;
use std::{fmt, io};

use super::disk::{FileRange, is_out_of_resources};
use super::executor::Worker;
use super::fair_queue::FairQueue;
use super::ledger::Owner;

/// The owner of files that other components read.
pub(crate) trait FileOwner: Send + Sync + 'static {
    /// Returns the worker on which reads of the owner's files may block.
    fn loader(&self) -> Arc<dyn Worker>;

    /// Returns the queue in which principals take turns at that worker.
    fn loader_turns(&self) -> Arc<FairQueue<Owner>>;

    /// Handles the failure of a read that was prepared when the owner's files had the given version.
    fn on_read_error(&self, version: u64, error: &io::Error);
}

/// The owner of a file range, and the version that the owner's files had when the range was located.
#[derive(Clone)]
pub struct ReadOrigin {
    pub(crate) owner: Arc<dyn FileOwner>,
    pub version: u64,
    /// The principal that has fetched the range.
    pub principal: Owner,
}

impl ReadOrigin {
    /// Reads `range` into the page cache, and notifies the owner if that fails. Blocks on disk I/O.
    pub(crate) fn load(&self, range: &FileRange) -> io::Result<()> {
        range.load().inspect_err(|error| self.owner.on_read_error(self.version, error))
    }
}

impl PartialEq for ReadOrigin {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.owner, &other.owner) && self.version == other.version
    }
}

impl Eq for ReadOrigin {}

impl fmt::Debug for ReadOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReadOrigin").field("version", &self.version).finish_non_exhaustive()
    }
}

/// Returns whether a failed read means that the data is lost. A lack of resources or a slow disk says nothing about it.
pub(crate) fn is_unreadable(error: &io::Error) -> bool {
    use io::ErrorKind::{Interrupted, QuotaExceeded, StorageFull, TimedOut, WouldBlock};

    let lacks_resources = is_out_of_resources(error) || matches!(error.kind(), StorageFull | QuotaExceeded);
    let is_unfinished = matches!(error.kind(), Interrupted | WouldBlock | TimedOut);
    !lacks_resources && !is_unfinished
}
