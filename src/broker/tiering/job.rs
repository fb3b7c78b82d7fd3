//! The context and the errors that all jobs of tiered partitions share.

use std::sync::Arc;

use crate::base::error::HintedError;
use crate::broker::Broker;
use crate::metadata::Image;
use crate::metadata::remote::UploadId;
use crate::partition::{ExportError, Partition, PartitionError, TieringJob};
use crate::remote::{PartitionKey, RemoteError};

pub(super) struct JobContext {
    pub broker: Broker,
    pub partition: Arc<Partition>,
    pub job: TieringJob,
}

pub(super) enum JobError {
    /// The partition or the metadata has changed, so the job must be planned again.
    Outdated,
    Store(RemoteError),
    Other(HintedError),
}

impl JobContext {
    pub fn key(&self) -> PartitionKey {
        (self.partition.topic, self.partition.index)
    }

    /// Fails unless the replica still leads in the epoch for which the job was planned.
    pub fn check_leader(&self) -> Result<(), JobError> {
        let is_leader = self.partition.epoch_if_leader() == Some(self.job.leader_epoch);
        if is_leader { Ok(()) } else { Err(JobError::Outdated) }
    }

    /// Returns the latest image, if it has the version of the remote log for which the job was planned. An id from that
    /// image is greater than the version, so the keeper does not take the job's objects for garbage (T9).
    pub fn current_image(&self) -> Result<Arc<Image>, JobError> {
        let image = self.broker.image();
        let log = image.remote().live_log(self.partition.topic, self.partition.index);
        if log.and_then(|log| log.version) == self.job.version { Ok(image) } else { Err(JobError::Outdated) }
    }

    /// Fails while a recovered original could take this broker's lists for its own, because no fork marker exists (T8).
    pub fn check_continuity(&self) -> Result<(), JobError> {
        let image = self.broker.image();
        if image.remote().store().is_some_and(|store| store.awaits_fork_marker(self.broker.node())) {
            let reason = "this broker has restarted, and uploads once the keeper has renewed the cluster's claim";
            return Err(RemoteError::Unavailable(reason.to_owned()).into());
        }
        Ok(())
    }

    /// Returns the id for an attempt that begins now (T1). The keeper can distinguish it from inherited ones (T9).
    pub fn new_id(&self, image: &Image) -> UploadId {
        let random = self.broker.world().entropy.next_u64();
        let inherited_before = image.remote().store().and_then(|store| store.inherited_before);
        UploadId { index: image.applied(), nonce: inherited_before.map_or(random, |claim| claim.mark_nonce(random)) }
    }
}

impl From<RemoteError> for JobError {
    fn from(error: RemoteError) -> Self {
        Self::Store(error)
    }
}

impl From<PartitionError> for JobError {
    fn from(error: PartitionError) -> Self {
        match error {
            // The leadership has ended, the topic was deleted, or the start has passed the records.
            PartitionError::NotLeader { .. }
            | PartitionError::UnknownTopicOrPartition
            | PartitionError::OffsetOutOfRange => Self::Outdated,
            error => Self::Other(HintedError::new(error.to_string())),
        }
    }
}

impl From<ExportError> for JobError {
    fn from(error: ExportError) -> Self {
        match error {
            ExportError::Outdated => Self::Outdated,
            ExportError::Local(error) => error.into(),
            ExportError::Remote(error) => error.into(),
        }
    }
}
