//! Tracks which log directories are out of disk space, and logs each change once.
//!
//! Replicas in a full directory are intact and still serve reads. The controller moves their leadership to other
//! replicas where possible (`controller/nodes.rs`). A follower that failed to append waits for free space before it
//! reopens its stream.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use tokio::sync::watch;
use tracing::{info, warn};

/// The set of log directories that are out of disk space.
#[derive(Default)]
pub struct FullLogDirs {
    full: watch::Sender<BTreeSet<PathBuf>>,
}

impl FullLogDirs {
    /// Marks `dir` as full after a write failed for lack of space.
    pub(crate) fn mark_full(&self, dir: &Path) {
        if !self.is_full(dir) && self.full.send_if_modified(|full| full.insert(dir.to_path_buf())) {
            let dir = dir.display();
            warn!(
                event = "log_dir.full",
                %dir,
                "log directory is full; moving leadership to other replicas"
            );
        }
    }

    /// Marks `dir` as having free space again.
    pub(crate) fn mark_available(&self, dir: &Path) {
        if self.remove(dir) {
            info!(event = "log_dir.space_available", dir = %dir.display(), "log directory has free space again");
        }
    }

    /// Stops tracking `dir`, and returns whether it was marked as full.
    pub fn remove(&self, dir: &Path) -> bool {
        self.full.send_if_modified(|full| full.remove(dir))
    }

    pub fn is_full(&self, dir: &Path) -> bool {
        self.full.borrow().contains(dir)
    }

    pub fn full(&self) -> BTreeSet<PathBuf> {
        self.full.borrow().clone()
    }

    /// Returns a receiver that is notified whenever the set of full log directories changes.
    pub(crate) fn watch(&self) -> watch::Receiver<BTreeSet<PathBuf>> {
        self.full.subscribe()
    }
}
