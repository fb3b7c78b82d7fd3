//! Updates a partition's state after every append, whether from a client, a coordinator or the leader.

use std::io;
use std::sync::Arc;

use crate::log::{AppendInfo, LogError};
use crate::partition::effects::PartitionEffect;
use crate::partition::post_unlock::PostUnlock;
use crate::partition::state::{Partition, PartitionInner, Role};
use crate::partition::{Moment, PartitionError};
use crate::record::Batch;
use crate::replica::follower::Watermarks;

impl PartitionInner {
    /// Handles the result of appending `batches` to the log. `marks` holds the leader's watermarks: their values before
    /// the append on a leader, or those received with the batches on a follower.
    pub(crate) fn on_appended(
        &mut self,
        partition: &Arc<Partition>,
        appended: Result<AppendInfo, LogError>,
        batches: &[Batch],
        marks: Watermarks,
        moment: Moment,
        after: &mut PostUnlock,
    ) -> Result<AppendInfo, PartitionError> {
        let appended = appended.inspect_err(|error| self.on_failed_append(error, partition, after))?;
        if appended.rolled {
            self.write_snapshot_at(appended.base);
        }
        self.record_producers(batches, marks.high_watermark, moment);
        let end = self.log.log_end();
        match &mut self.role {
            Role::Leading(leader) => leader.core.on_appended(end, moment.now, &mut leader.effects),
            Role::Following(follower) => follower.core.on_appended(end, marks, &mut follower.effects),
            Role::Changing => {}
        }
        self.mark_used(partition, after);
        if appended.snapshot_due {
            self.write_snapshot();
        }
        if appended.rolled {
            self.request_maintenance(partition, after);
        }
        self.flush_after_append(partition, appended.rolled, moment.now, after);
        self.notify_followers(partition, after);
        Ok(appended)
    }

    /// Marks the log directory as failed after an I/O error, because the data on disk is then unknown. A full disk only
    /// sets `is_disk_full` and is reported once.
    fn on_failed_append(&mut self, error: &LogError, partition: &Arc<Partition>, after: &mut PostUnlock) {
        match error {
            LogError::Io { path, source } => {
                let (path, source) = (path.clone(), io::Error::new(source.kind(), source.to_string()));
                after.effect(PartitionEffect::DiskFailed(Arc::clone(partition), LogError::Io { path, source }));
                self.failure_reported = true;
            }
            error if error.is_retriable() => after.report_disk_full(partition, &mut self.is_disk_full),
            _ => {}
        }
    }
}
