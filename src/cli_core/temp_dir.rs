//! A temporary directory for the data of a local cluster.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::base::World;
use crate::base::disk::Disk;
use crate::host;

/// How often deleting is tried. An attempt fails if a thread that is finishing its last job adds a file.
const DELETE_ATTEMPTS: usize = 5;

/// A temporary directory that is deleted on drop, unless `keep` was called.
pub(crate) struct TempDir {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    is_kept: bool,
}

impl TempDir {
    /// Creates a directory whose name is `prefix` and a random number.
    pub(crate) fn create(world: &World, prefix: &str) -> io::Result<Self> {
        let path = host::temp_dir().join(format!("{prefix}{:016x}", world.entropy.next_u64()));
        world.disk.create_dir(&path)?;
        Ok(Self { disk: world.disk.clone(), path, is_kept: false })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn keep(&mut self) {
        self.is_kept = true;
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        if self.is_kept {
            return;
        }
        // Errors are not reported: at worst, the files remain in the system's temporary directory.
        for _ in 0..DELETE_ATTEMPTS {
            if self.disk.remove_dir(&self.path).is_ok() {
                return;
            }
        }
    }
}
