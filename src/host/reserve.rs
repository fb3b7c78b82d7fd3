//! Disk space that is held back so that the metadata store can open on a full disk.
//!
//! RocksDB writes new files before it deletes the old ones, so it cannot open without free space. Without a running
//! controller, the topic that filled the disk could not be deleted.
//!
//! The reserve is an empty file with preallocated blocks, so creating it writes no data and backups do not copy any. A
//! file system without `fallocate` gets no reserve.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::time::Duration;
use std::{io, thread};

use rustix::fs::{FallocateFlags, fallocate, fstatvfs, statvfs};
use rustix::io::Errno;
use tracing::warn;

use super::limits::STORE_RESERVE_BYTES;

/// Pause between attempts to reserve disk space for the metadata store while the disk is too full.
const STORE_RESERVE_RETRY: Duration = Duration::from_secs(1);

const FILE_NAME: &str = ".reserve";

/// The size of the blocks that `stat` counts in `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// A placeholder file that takes up disk space. Deleting it lets the metadata store open when the disk is full.
pub(super) struct Reserve {
    path: PathBuf,
    released_bytes: u64,
}

/// A handle to the thread that preallocates emergency disk space for the metadata store. Dropping it stops the thread.
pub(super) struct Refill {
    _stop: SyncSender<()>,
}

impl Reserve {
    /// Frees the disk space reserved for the metadata store, if the disk is so full that the store might fail to open.
    pub fn release_if_needed(directory: &Path) -> Self {
        let path = directory.join(FILE_NAME);
        let is_low = statvfs(directory).is_ok_and(|disk| disk.f_bavail * disk.f_frsize < 2 * STORE_RESERVE_BYTES);
        let held_bytes = fs::metadata(&path).map_or(0, |file| file.blocks() * BLOCK_BYTES);
        if !is_low || held_bytes == 0 || fs::remove_file(&path).is_err() {
            return Self { path, released_bytes: 0 };
        }
        warn!(
            event = "store.reserve_released",
            directory = %directory.display(),
            bytes = held_bytes,
            "released reserved disk space to open the metadata store on a nearly full disk"
        );
        Self { path, released_bytes: held_bytes }
    }

    pub fn is_released(&self) -> bool {
        self.released_bytes > 0
    }

    /// Reserves disk space for the metadata store again, after startup may have freed it so that the store could open.
    /// Takes what is still free right away. A background thread reserves the rest once the disk has enough room.
    pub fn restore(self) -> io::Result<Refill> {
        let file = File::options().write(true).create(true).truncate(false).open(&self.path)?;
        if self.is_released() {
            // If this allocation fails, the refill thread tries again.
            let _ = allocate(&file, self.released_bytes.min(free_bytes(&file)));
        }
        let (stop, stopped) = mpsc::sync_channel(0);
        let pause = STORE_RESERVE_RETRY;
        let refill =
            move || while !try_refill(&file) && stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {};
        thread::Builder::new().name("store-reserve".to_owned()).spawn(refill)?;
        Ok(Refill { _stop: stop })
    }
}

/// Preallocates `file` to `STORE_RESERVE_BYTES` if that takes at most half the free space. `false` means retry later.
fn try_refill(file: &File) -> bool {
    let held_bytes = file.metadata().map_or(0, |file| file.blocks() * BLOCK_BYTES);
    let missing_bytes = STORE_RESERVE_BYTES.saturating_sub(held_bytes);
    free_bytes(file) >= 2 * missing_bytes
        && matches!(allocate(file, STORE_RESERVE_BYTES), Ok(()) | Err(Errno::OPNOTSUPP))
}

fn allocate(file: &File, bytes: u64) -> Result<(), Errno> {
    fallocate(file, FallocateFlags::KEEP_SIZE, 0, bytes)
}

fn free_bytes(file: &File) -> u64 {
    fstatvfs(file).map_or(0, |disk| disk.f_bavail * disk.f_frsize)
}
