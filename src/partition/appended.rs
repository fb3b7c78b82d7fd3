//! What follows from every append, whether a client, a coordinator or the leader has sent the batches.

use std::io;
use std::sync::Arc;

use super::effects::PartitionEffect;
use super::post_unlock::PostUnlock;
use super::state::{Partition, Role, State};
use super::{Moment, PartitionError};
use crate::log::{Appended, LogError};
use crate::record::Batch;
use crate::replica::follower::Marks;

impl State {
    /// The log has taken these batches, or has failed to. `marks` are the leader's: before the append, if this replica
    /// leads; otherwise as they came with the batches.
    pub(super) fn on_appended(
        &mut self,
        partition: &Arc<Partition>,
        appended: Result<Appended, LogError>,
        batches: &[Batch],
        marks: Marks,
        moment: Moment,
        after: &mut PostUnlock,
    ) -> Result<Appended, PartitionError> {
        let appended = appended.inspect_err(|error| self.on_failed_append(error, partition, after))?;
        if appended.rolled {
            self.keep_snapshot_at(appended.base);
        }
        self.record_producers(batches, marks.high_watermark, moment);
        let end = self.log.log_end();
        match &mut self.role {
            Role::Leading(leader) => leader.core.on_appended(end, moment.now, &mut leader.effects),
            Role::Following(follower) => follower.core.on_appended(end, marks, &mut follower.effects),
            Role::Changing => {}
        }
        self.enter_upkeep(partition, after);
        if appended.snapshot_due {
            self.keep_snapshot();
        }
        if appended.rolled {
            self.upkeep_when_due(partition, after);
        }
        self.flush_after_append(partition, appended.rolled, moment.now, after);
        self.offer_to_followers(partition, after);
        Ok(appended)
    }

    /// After a failed write it is unknown what is on the disk, so the log dir is to be given up. If the disk was only
    /// full, that is noted in `wants_room`, and reported once.
    fn on_failed_append(&mut self, error: &LogError, partition: &Arc<Partition>, after: &mut PostUnlock) {
        match error {
            LogError::Io { path, source } => {
                let (path, source) = (path.clone(), io::Error::new(source.kind(), source.to_string()));
                after.effect(PartitionEffect::DiskFailed(Arc::clone(partition), LogError::Io { path, source }));
                self.is_given_up = true;
            }
            error if error.is_retriable() => after.want_room(partition, &mut self.wants_room),
            _ => {}
        }
    }
}
