//! A [`Disk`] wrapper that cuts off a log's access to its directory when the partition is deleted.
//!
//! A new partition with the same name reuses the directory path. Tasks that still work on the deleted log must not read
//! or write the new partition's files.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::base::disk::{BootId, DirEntry, Disk, DiskSpace, File, FileLock, KeptFile, OpenMode};
use crate::base::sync::RwLock;

/// A disk on which every call fails with `NotFound` after revocation. Files that are already open stay usable.
pub(crate) struct RevocableDisk {
    disk: Arc<dyn Disk>,
    is_revoked: AtomicBool,
    /// Each disk call holds the read lock, so taking the write lock waits for the calls in progress.
    calls: RwLock<()>,
}

impl RevocableDisk {
    pub(crate) fn new(disk: Arc<dyn Disk>) -> Self {
        Self { disk, is_revoked: AtomicBool::new(false), calls: RwLock::default() }
    }

    /// Makes all later calls fail.
    pub(crate) fn revoke(&self) {
        self.is_revoked.store(true, Ordering::SeqCst);
    }

    /// Waits for the calls in progress to finish, which can take as long as a sync.
    pub(crate) fn wait_for_calls(&self) {
        drop(self.calls.write());
    }

    pub(crate) fn is_revoked(&self) -> bool {
        self.is_revoked.load(Ordering::SeqCst)
    }

    fn call<T>(&self, call: impl FnOnce(&dyn Disk) -> io::Result<T>) -> io::Result<T> {
        // The first check keeps a call from queueing behind `wait_for_calls`.
        let _guard = (!self.is_revoked()).then(|| self.calls.read());
        if self.is_revoked() { Err(io::ErrorKind::NotFound.into()) } else { call(&*self.disk) }
    }
}

impl Disk for RevocableDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        self.call(|disk| disk.open(path, mode))
    }

    fn keep_open(&self, file: &Arc<dyn File>) -> KeptFile {
        self.disk.keep_open(file)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<DirEntry>> {
        self.call(|disk| disk.list(dir))
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.call(|disk| disk.create_dir(dir))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.call(|disk| disk.rename(from, to))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.call(|disk| disk.remove_file(path))
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.call(|disk| disk.remove_dir(dir))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.call(|disk| disk.sync_dir(dir))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        self.call(|disk| disk.lock(path))
    }

    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        self.call(|disk| disk.space(path))
    }

    fn boot_id(&self) -> io::Result<BootId> {
        self.call(|disk| disk.boot_id())
    }
}
