//! The bounded set of files that the logs of one disk keep open.
//!
//! The cache owns the files, and a log holds only weak handles, so using a cached file takes no lock. A full cache
//! closes the file that was opened first, and its log reopens it by path when needed. A file that a read or a flush is
//! using stays open until that task ends.
//!
//! A file may be closed with unsynced data. `file_sync.rs` explains how a write error on it is still noticed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, MutexGuard};

use crate::base::disk::{File, KeptFile};
use crate::base::sync::Mutex;

pub(super) struct FileCache {
    /// The open files, by ids that increase with each insertion. No file is closed while this lock is held, because
    /// closing can block on the disk.
    files: Mutex<BTreeMap<u64, Arc<dyn File>>>,
    next_id: AtomicU64,
    capacity: AtomicUsize,
}

/// A file's place in the cache, which is freed when the log drops its handle.
struct CacheSlot {
    cache: Arc<FileCache>,
    id: u64,
}

impl FileCache {
    /// Creates a cache without a limit.
    pub(super) fn new() -> Self {
        Self { files: Mutex::default(), next_id: AtomicU64::new(0), capacity: AtomicUsize::new(usize::MAX) }
    }

    pub(super) fn set_capacity(&self, capacity: usize) {
        self.capacity.store(capacity, Ordering::Relaxed);
    }

    pub(super) fn insert(self: &Arc<Self>, file: &Arc<dyn File>) -> KeptFile {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        self.lock().insert(id, Arc::clone(file));
        self.close_excess();
        KeptFile::new(file, CacheSlot { cache: Arc::clone(self), id })
    }

    /// Closes the oldest files until the cache is within its capacity.
    pub(super) fn close_excess(&self) {
        while let Some(file) = self.pop_excess() {
            drop(file);
        }
    }

    fn pop_excess(&self) -> Option<Arc<dyn File>> {
        let mut files = self.lock();
        if files.len() <= self.capacity.load(Ordering::Relaxed) {
            return None;
        }
        files.pop_first().map(|(_, file)| file)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<dyn File>>> {
        self.files.lock()
    }
}

impl Drop for CacheSlot {
    fn drop(&mut self) {
        // The separate statement releases the lock before the file is closed.
        let file = self.cache.lock().remove(&self.id);
        drop(file);
    }
}
