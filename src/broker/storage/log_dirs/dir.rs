//! A single log directory: its gate, its identity, its free space, and whether it has failed.
//!
//! A failed directory is not read or written again until a restart.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard, OnceLock};

use tokio::sync::Notify;

use super::catalog::{CompactionLimit, CopyId};
use super::space_trend::SpaceTrend;
use crate::base::disk::{Disk, DiskSpace, OpenMode};
use crate::base::ids::DirectoryId;
use crate::base::limits::{MIN_FREE_BYTES, MIN_FREE_PERCENT};
use crate::base::sync::Mutex;
use crate::base::world::World;
use crate::log::{DiskGate, LogDir, LogError};

pub(crate) struct Dir {
    pub path: Arc<Path>,
    /// All I/O in this directory passes through the gate.
    pub gate: Arc<DiskGate>,
    pub files: LogDir,
    /// The directory's id. A replacement disk gets a new id. `None` if opening failed and no id was saved.
    pub(super) id: Option<DirectoryId>,
    /// Whether the directory failed to open, so that it may hold logs that the broker does not know of.
    pub(super) is_unscanned: bool,
    /// Whether the directory missed a part of the last run, because it had failed or is an older copy.
    pub(super) is_outdated: bool,
    /// Whether a call has been running for so long that new replicas should go to other disks.
    pub is_slow: AtomicBool,
    /// Whether `cordoned.log.dirs` names the directory.
    pub(super) is_cordoned: AtomicBool,
    /// Whether a call has exceeded its deadline and has not returned. Unlike a stall, this outlasts a failure.
    pub has_hung_call: AtomicBool,
    /// Notified when the checkpoint should be written before its interval ends.
    pub checkpoint_due: Notify,
    /// The space that the running rebuilds will need.
    pub(super) promised_bytes: AtomicU64,
    space: Mutex<Option<DiskSpace>>,
    pub space_trend: Mutex<SpaceTrend>,
    /// The space that is reserved for a full disk. The lock is held while a write uses that space.
    spare_file_bytes: Mutex<u64>,
    /// Held while the checkpoint is prepared and written. Older offsets can therefore never overwrite newer ones.
    checkpoint_lock: Mutex<()>,
    /// Held while a log is closed. During a stop, the disk's worker may want to close the same log.
    pub(super) close_lock: Mutex<()>,
    /// The compaction limits in the checkpoint file, sorted by copy. The list is empty after a failed write, which may
    /// have left either version of the file. It is used only under the checkpoint lock.
    pub(super) compaction_limits: Mutex<Vec<(CopyId, CompactionLimit)>>,
    /// The reason that the directory failed, if it has.
    failure: OnceLock<Arc<str>>,
}

impl Dir {
    pub(super) fn new(world: &World, path: &Path) -> Self {
        let gate = DiskGate::new(Arc::clone(&world.disk));
        Self {
            path: path.into(),
            files: LogDir::new(Arc::<DiskGate>::clone(&gate), path),
            gate,
            id: None,
            is_unscanned: false,
            is_outdated: false,
            is_slow: AtomicBool::new(false),
            is_cordoned: AtomicBool::new(false),
            has_hung_call: AtomicBool::new(false),
            checkpoint_due: Notify::new(),
            promised_bytes: AtomicU64::new(0),
            space: Mutex::default(),
            space_trend: Mutex::default(),
            spare_file_bytes: Mutex::default(),
            checkpoint_lock: Mutex::default(),
            close_lock: Mutex::default(),
            compaction_limits: Mutex::default(),
            failure: OnceLock::new(),
        }
    }

    pub(super) fn disk(&self) -> Arc<dyn Disk> {
        Arc::<DiskGate>::clone(&self.gate)
    }

    /// Marks the directory as failed. Returns false, and keeps the first reason, if it had already failed.
    ///
    /// A closed directory cannot fail. The errors of its gate say nothing about the disk, and the next start would
    /// distrust all of its logs.
    pub(super) fn fail(&self, reason: &str) -> bool {
        !self.gate.is_closed() && self.failure.set(reason.into()).is_ok()
    }

    pub fn failure_reason(&self) -> Option<&Arc<str>> {
        self.failure.get()
    }

    pub fn is_usable(&self) -> bool {
        self.failure.get().is_none()
    }

    pub fn is_cordoned(&self) -> bool {
        self.is_cordoned.load(Ordering::SeqCst)
    }

    pub(super) fn check_usable(&self) -> Result<(), LogError> {
        let failed = |cause: &Arc<str>| LogError::Failed { dir: self.path.to_path_buf(), cause: Arc::clone(cause) };
        self.failure.get().map_or(Ok(()), |cause| Err(failed(cause)))
    }

    pub(super) fn lock_checkpoint(&self) -> MutexGuard<'_, ()> {
        self.checkpoint_lock.lock()
    }

    /// Fails if the path no longer leads to this directory, for example because its volume was unmounted.
    pub fn check_present(&self) -> Result<(), LogError> {
        match self.files.read_meta() {
            Ok(meta) if meta.as_ref().map(|meta| meta.directory) != self.id => {
                let source = io::Error::other("the directory was unmounted, removed or replaced");
                Err(LogError::Io { path: self.path.to_path_buf(), source })
            }
            _ => Ok(()), // the next write finds out whether an error is permanent
        }
    }

    /// Reads the disk's free space again. Blocks on disk I/O.
    pub fn measure_space(&self) -> Option<DiskSpace> {
        let space = self.gate.space(&self.path).ok();
        *self.space.lock() = space;
        space
    }

    /// Returns the disk's space as last measured, or `None` if the directory has failed or its space is unknown.
    pub fn space(&self) -> Option<DiskSpace> {
        self.space.lock().filter(|_| self.is_usable())
    }

    /// Returns the space that the directory can take without becoming full.
    pub(super) fn spare_bytes(&self) -> u64 {
        let spare = self.space().map_or(0, |space| space.free.saturating_sub(min_free_bytes(space)));
        spare.saturating_sub(self.promised_bytes.load(Ordering::Relaxed))
    }

    /// Returns whether the disk has enough free space to resume writing. Also allocates a test file, because disk
    /// statistics do not reveal an exceeded quota or a lack of inodes.
    pub fn has_free_space(&self) -> io::Result<bool> {
        let space = self.gate.space(&self.path)?;
        let wanted = min_free_bytes(space);
        if space.free < wanted {
            return Ok(false);
        }
        let probe = self.path.join("room.tmp");
        let found = self.gate.open(&probe, OpenMode::Create).and_then(|file| file.reserve(wanted));
        self.gate.remove_file(&probe)?;
        found?;
        self.reserve_spare();
        Ok(true)
    }

    pub(super) fn has_room_for_tail(&self, bytes: u64) -> bool {
        self.measure_space().is_none_or(|space| LogDir::space_for_tail(bytes) < space.free)
    }

    /// Like [`Self::has_room_for_tail`], but also counts the reserved space.
    pub(super) fn can_make_room_for_tail(&self, bytes: u64) -> bool {
        let spare_bytes = *self.spare_file_bytes.lock();
        self.measure_space().is_none_or(|space| LogDir::space_for_tail(bytes) < space.free.saturating_add(spare_bytes))
    }

    pub(super) fn reserve_spare(&self) {
        let mut spare_bytes = self.spare_file_bytes.lock();
        *spare_bytes = self.files.reserve_spare();
    }

    /// Returns the error for a tail for which there is no room.
    pub(super) fn tail_error(&self, bytes: u64) -> LogError {
        LogError::TailNotSaved { dir: self.path.to_path_buf(), bytes, needed: LogDir::space_for_tail(bytes) }
    }

    pub(super) fn write_checkpoint(&self, text: &str) -> Result<(), LogError> {
        self.retry_with_spare(|| self.files.write_checkpoint(text))
    }

    /// Runs a write that must precede any freeing of space. If the disk is full, frees the space that was reserved for
    /// this case and tries again.
    pub(super) fn retry_with_spare<T>(&self, write: impl Fn() -> Result<T, LogError>) -> Result<T, LogError> {
        let written = write();
        if !matches!(written, Err(LogError::NoSpace { .. })) {
            return written;
        }
        let mut spare_bytes = self.spare_file_bytes.lock();
        if !self.files.release_spare() {
            return written;
        }
        let written = write();
        *spare_bytes = self.files.reserve_spare();
        written
    }
}

/// Returns the free space that a disk needs to not count as full.
fn min_free_bytes(space: DiskSpace) -> u64 {
    MIN_FREE_BYTES.min(space.total / 100 * MIN_FREE_PERCENT)
}
