//! Making durable what was written: when that is due, and what follows from it.

use std::sync::Arc;

use super::PartitionError;
use super::effects::PartitionEffect;
use super::post_unlock::PostUnlock;
use super::state::{Partition, Role, State};
use crate::base::time::Millis;
use crate::log::{Flush, LogError};
use crate::replica::Durability;

impl Partition {
    /// What an [`PartitionEffect::Flush`] has to sync, to be run on a worker; then call `flushed`.
    pub fn begin_flush(self: &Arc<Self>) -> Result<Flush, PartitionError> {
        self.within(|state, _| {
            state.maintenance.flush_is_due = false;
            state.maintenance.flush_at = None;
            Ok(state.log.begin_flush()?)
        })
    }

    /// A flush has run.
    pub fn flushed(self: &Arc<Self>, flush: &Flush) {
        let now = self.context.now();
        self.within(|state, _| {
            state.log.finish_flush(flush);
            let flushed_end = state.log.recovery_point().min(state.log.log_end());
            match &mut state.role {
                Role::Leading(leader) => leader.core.on_flushed(flushed_end, now, &mut leader.effects),
                Role::Following(follower) => follower.core.on_flushed(flushed_end, &mut follower.effects),
                Role::Changing => {}
            }
        });
    }

    /// There was no room for something that its log has to write.
    pub fn on_no_room(self: &Arc<Self>) {
        self.within(|state, after| after.want_room(self, &mut state.wants_room));
    }

    /// Its log dir has room again.
    pub fn on_room(self: &Arc<Self>) {
        self.within(|state, after| {
            if std::mem::take(&mut state.wants_room) && matches!(state.role, Role::Following(_)) {
                after.effect(PartitionEffect::Open(Arc::clone(self), 0));
            }
            state.flush_if_promised(self, after);
        });
    }

    /// A flush did not run to its end: what is on the disk is unknown, and no later sync could say.
    pub fn on_failed_flush(self: &Arc<Self>, error: &LogError) {
        self.within(|state, after| {
            state.log.fail(error);
            state.is_given_up = true;
            state.leader_hint = None;
            state.resign(after);
        });
    }

    /// Closes the log, durably, for a clean stop. Waits for the disk.
    pub fn close(self: &Arc<Self>) -> Result<(), PartitionError> {
        let flush = self.within(|state, after| {
            state.resign(after);
            state.follower().core.detach();
            state.keep_snapshot();
            state.log.close()
        })?;
        flush.run()?;
        self.lock().log.finish_flush(&flush);
        Ok(())
    }
}

impl State {
    /// Something was appended: by when, or at once, it is to be durable.
    pub(super) fn flush_after_append(
        &mut self,
        partition: &Arc<Partition>,
        rolled: bool,
        now: Millis,
        after: &mut PostUnlock,
    ) {
        let waiting = self.log.log_end().0 - self.log.recovery_point().0;
        if rolled || self.must_flush() || waiting >= self.settings.flush.records {
            return self.flush_when_due(partition, after);
        }
        if let (Some(ms), None) = (self.settings.flush.ms, self.maintenance.flush_at) {
            let at = now.plus(ms);
            self.maintenance.flush_at = Some(at);
            after.effect(PartitionEffect::WakeAt(Arc::clone(partition), at));
        }
    }

    /// Whether every append is flushed at once: with `durability=fsync`, or while a reassignment adds this replica.
    fn must_flush(&self) -> bool {
        self.settings.policy.durability == Durability::Fsync
            || matches!(&self.role, Role::Following(follower) if follower.core.must_flush())
    }

    /// If `must_flush` holds, flushes everything that is not durable yet, including what an earlier process left in the
    /// page cache. Nothing else would, and until then the replica could not join the ISR.
    pub(super) fn flush_if_promised(&mut self, partition: &Arc<Partition>, after: &mut PostUnlock) {
        let is_flushed = self.log.recovery_point() >= self.log.log_end();
        if self.must_flush() && !is_flushed {
            self.flush_when_due(partition, after);
        }
    }

    pub(super) fn flush_when_due(&mut self, partition: &Arc<Partition>, after: &mut PostUnlock) {
        if !std::mem::replace(&mut self.maintenance.flush_is_due, true) {
            after.effect(PartitionEffect::Flush(Arc::clone(partition)));
        }
    }
}
