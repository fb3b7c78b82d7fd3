//! A [`Disk`] wrapper that cuts off a log's access to its directory when the partition is deleted.
//!
//! A new partition with the same name reuses the directory path. Tasks that still work on the deleted log must not read
//! or write the new partition's files.

use std::io;
use std::path::Path;
use std::sync::{Arc, PoisonError, RwLock};

use crate::base::disk::{BootId, DirEntry, Disk, DiskSpace, File, FileLock, OpenMode};

/// A disk on which every call fails with `NotFound` after revocation. Files that are already open stay usable.
pub(crate) struct RevocableDisk {
    disk: Arc<dyn Disk>,
    /// Whether access is revoked. Each disk call holds the read lock, so revoking waits for calls in progress.
    is_revoked: RwLock<bool>,
}

impl RevocableDisk {
    pub(crate) fn new(disk: Arc<dyn Disk>) -> Self {
        Self { disk, is_revoked: RwLock::new(false) }
    }

    /// Revokes access after waiting for the calls in progress to finish.
    pub(crate) fn revoke(&self) {
        *self.is_revoked.write().unwrap_or_else(PoisonError::into_inner) = true;
    }

    pub(crate) fn is_revoked(&self) -> bool {
        *self.is_revoked.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn call<T>(&self, call: impl FnOnce(&dyn Disk) -> io::Result<T>) -> io::Result<T> {
        let is_revoked = self.is_revoked.read().unwrap_or_else(PoisonError::into_inner);
        if *is_revoked { Err(io::ErrorKind::NotFound.into()) } else { call(&*self.disk) }
    }
}

impl Disk for RevocableDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        self.call(|disk| disk.open(path, mode))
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
