//! Decides the changes to remote logs (T2).

use crate::base::ids::{LeaderEpoch, Offset, PartitionIndex, TopicId};
use crate::metadata::remote::{RemoteSegments, UploadId};

/// A leader's request to change the remote log of one partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RemoteLogChange {
    pub topic: TopicId,
    pub index: PartitionIndex,
    pub leader_epoch: LeaderEpoch,
    pub action: RemoteAction,
}

/// A change to a remote log. `previous` is the version that the attempt was built on, even that of a removed log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RemoteAction {
    /// Replaces the segment list. Neither the start nor the end falls.
    Commit { previous: Option<UploadId>, version: UploadId, start: Offset, segments: Option<RemoteSegments> },
    /// Raises the start. Creates the remote log if there is none, or revives a removed one without its segments.
    AdvanceStart(Offset),
    /// Reports that the store has no newer segment list than a recovered log.
    Confirm,
    /// Gives up the remote records of a topic that no longer has `remote.storage.enable=true`.
    Remove { previous: Option<UploadId>, version: UploadId },
}
