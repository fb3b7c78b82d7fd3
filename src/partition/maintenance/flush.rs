//! Decides when a partition's log is flushed to disk, and handles flush results and full disks.

use std::sync::Arc;

use crate::base::time::Millis;
use crate::log::{Flush, LogError};
use crate::partition::PartitionError;
use crate::partition::effects::PartitionEffect;
use crate::partition::post_unlock::PostUnlock;
use crate::partition::state::{Partition, PartitionInner, Role};
use crate::replica::Durability;

impl Partition {
    /// Prepares the flush for a [`PartitionEffect::Flush`]. Run the result on a worker, then call `finish_flush`.
    pub fn begin_flush(self: &Arc<Self>) -> Result<Flush, PartitionError> {
        self.with_state(|state, _| {
            state.maintenance.flush_requested = false;
            state.maintenance.flush_at = None;
            Ok(state.log.begin_flush()?)
        })
    }

    /// Advances the recovery point after a successful flush and notifies the replica state machine.
    pub fn finish_flush(self: &Arc<Self>, flush: &Flush) {
        let now = self.context.now();
        self.with_state(|state, _| {
            state.log.finish_flush(flush);
            let flushed_end = state.log.recovery_point().min(state.log.log_end());
            match &mut state.role {
                Role::Leading(leader) => leader.core.on_flushed(flushed_end, now, &mut leader.effects),
                Role::Following(follower) => follower.core.on_flushed(flushed_end, &mut follower.effects),
                Role::Changing => {}
            }
        });
    }

    /// Records that a write to the log failed because the disk is full.
    pub fn on_disk_full(self: &Arc<Self>) {
        self.with_state(|state, after| after.report_disk_full(self, &mut state.is_disk_full));
    }

    /// Resumes replication and flushing once the log directory has free space again.
    pub fn on_space_freed(self: &Arc<Self>) {
        self.with_state(|state, after| {
            if std::mem::take(&mut state.is_disk_full) && matches!(state.role, Role::Following(_)) {
                after.effect(PartitionEffect::Open(Arc::clone(self), 0));
            }
            state.flush_if_required(self, after);
        });
    }

    /// Marks the log as failed after a flush error, because a later fsync could not prove that the data is on disk.
    pub fn on_failed_flush(self: &Arc<Self>, error: &LogError) {
        self.with_state(|state, after| {
            state.log.fail(error);
            state.failure_reported = true;
            state.leader_hint = None;
            state.resign(after);
        });
    }

    /// Flushes and closes the log for a clean shutdown. Blocks on disk I/O.
    pub fn close(self: &Arc<Self>) -> Result<(), PartitionError> {
        let flush = self.with_state(|state, after| {
            state.resign(after);
            state.follower().core.detach();
            state.write_snapshot();
            state.log.close()
        })?;
        flush.run()?;
        self.lock().log.finish_flush(&flush);
        Ok(())
    }
}

impl PartitionInner {
    /// Requests an immediate flush after an append, or sets a flush deadline, depending on the topic's settings.
    pub(crate) fn flush_after_append(
        &mut self,
        partition: &Arc<Partition>,
        rolled: bool,
        now: Millis,
        after: &mut PostUnlock,
    ) {
        let unflushed = self.log.log_end().0 - self.log.recovery_point().0;
        if rolled || self.must_flush() || unflushed >= self.settings.flush.records {
            return self.request_flush(partition, after);
        }
        if let (Some(ms), None) = (self.settings.flush.ms, self.maintenance.flush_at) {
            let at = now.plus(ms);
            self.maintenance.flush_at = Some(at);
            after.effect(PartitionEffect::WakeAt(Arc::clone(partition), at));
        }
    }

    /// Returns whether every append must be flushed: with `durability=fsync`, or while a reassignment adds this
    /// replica.
    fn must_flush(&self) -> bool {
        self.settings.policy.durability == Durability::Fsync
            || matches!(&self.role, Role::Following(follower) if follower.core.must_flush())
    }

    /// If `must_flush` holds, flushes everything that is not durable yet, including what an earlier process left in the
    /// page cache. Nothing else would, and until then the replica could not join the ISR.
    pub(crate) fn flush_if_required(&mut self, partition: &Arc<Partition>, after: &mut PostUnlock) {
        let is_flushed = self.log.recovery_point() >= self.log.log_end();
        if self.must_flush() && !is_flushed {
            self.request_flush(partition, after);
        }
    }

    pub(crate) fn request_flush(&mut self, partition: &Arc<Partition>, after: &mut PostUnlock) {
        if !std::mem::replace(&mut self.maintenance.flush_requested, true) {
            after.effect(PartitionEffect::Flush(Arc::clone(partition)));
        }
    }
}
