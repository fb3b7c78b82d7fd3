//! Supports moving a replica's log to another log directory.
//!
//! A replica that moves keeps its role, so no other broker notices.

use std::sync::Arc;

use super::state::Partition;
use crate::base::ids::Offset;
use crate::log::{LogCopy, LogError, LogFiles};

impl Partition {
    /// Marks the start or the end of a move. The log is not compacted in between. Waits for a running flush.
    pub(crate) fn set_moving(self: &Arc<Self>, is_moving: bool) {
        let _flush_guard = self.lock_flush();
        self.with_state(|state, effects| {
            state.log.set_moving(is_moving);
            state.mark_used(self, effects);
        });
    }

    pub(crate) fn log_files(&self) -> Result<LogFiles, LogError> {
        self.lock().log.files()
    }

    /// Completes `copy` and makes it the replica's log. Returns false if the log has changed too much for that.
    ///
    /// `log_start` and `recovery_point` are the offsets that the target directory has checkpointed. `on_switch` runs
    /// after the switch, before the next flush or truncation can write a checkpoint.
    pub(crate) fn switch_log(
        self: &Arc<Self>,
        copy: &mut LogCopy,
        (log_start, recovery_point): (Offset, Offset),
        on_switch: impl FnOnce(),
    ) -> Result<bool, LogError> {
        let _flush_guard = self.lock_flush();
        let is_switched = self.with_state(|state, _| {
            let is_switched = state.log.log_start() == log_start && state.log.switch_to(copy, recovery_point)?;
            if is_switched {
                *self.log_dir.lock() = state.log.log_dir().into();
            }
            Ok::<_, LogError>(is_switched)
        })?;
        if is_switched {
            on_switch();
        }
        Ok(is_switched)
    }
}
