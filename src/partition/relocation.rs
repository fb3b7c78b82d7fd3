//! Supports moving a replica's log to another log directory, and rebuilding it there.
//!
//! A replica that moves keeps its role, so no other broker notices.

use std::sync::{Arc, PoisonError};

use super::state::{Partition, Role};
use crate::base::ids::Offset;
use crate::log::{LogCopy, LogError, LogFiles};

impl Partition {
    /// Marks the start or the end of a move. The log is not compacted in between. Waits for a running flush.
    pub(crate) fn set_moving(self: &Arc<Self>, is_moving: bool) {
        let _flush_guard = self.lock_flush();
        self.with_state(|state, after| {
            state.log.set_moving(is_moving);
            state.mark_used(self, after);
        });
    }

    /// Returns whether this replica is a follower that has reached its leader's high watermark since it was opened.
    pub(crate) fn has_caught_up(&self) -> bool {
        matches!(&self.lock().role, Role::Following(follower) if follower.core.has_caught_up())
    }

    pub(crate) fn log_files(&self) -> Result<LogFiles, LogError> {
        self.lock().log.files()
    }

    /// Completes `copy` and makes it the replica's log. Returns false if the log has changed too much for that.
    /// `log_start` is the offset that the target directory has checkpointed. Blocks appends and reads on disk I/O.
    pub(crate) fn switch_log(self: &Arc<Self>, copy: &mut LogCopy, log_start: Offset) -> Result<bool, LogError> {
        let (_flush_guard, _role_guard) = (self.lock_flush(), self.lock_role());
        self.with_state(|state, _| {
            let is_switched = state.log.log_start() == log_start && state.log.switch_to(copy)?;
            if is_switched {
                *self.log_dir.lock().unwrap_or_else(PoisonError::into_inner) = state.log.log_dir().into();
            }
            Ok(is_switched)
        })
    }
}
