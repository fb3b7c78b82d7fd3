//! Limits an offset commit to the partitions that its sender may move.

use crate::base::ids::PartitionIndex;
use crate::coordinator::group::assignor::TopicIdPartition;
use crate::coordinator::group::reconcile::CurrentAssignment;
use crate::coordinator::group::streams::{StreamsMember, StreamsState};
use crate::kafka_wire::ErrorCode;
use crate::metadata::topics::Topic;

/// The first OffsetCommit version that supports member epochs and `STALE_MEMBER_EPOCH`.
pub(crate) const MEMBER_EPOCH_VERSION: i16 = 9;

/// The partitions for which a client may commit offsets.
#[derive(Clone, Copy)]
pub(crate) enum CommitPermission<'a> {
    All,
    /// The member sent an outdated epoch, so it may commit only for partitions that it has owned since that epoch. This
    /// lets a commit succeed if the member epoch advanced while the request was in flight.
    OwnedSince {
        current: &'a CurrentAssignment<TopicIdPartition>,
        epoch: i32,
        error: ErrorCode,
    },
    /// The sender is a member of a streams group, and has sent an epoch that is not newer than its own.
    Tasks {
        group: &'a StreamsState,
        member: &'a StreamsMember,
        epoch: i32,
    },
}

impl CommitPermission<'_> {
    pub fn check(self, topic: &Topic, partition: PartitionIndex) -> Result<(), ErrorCode> {
        match self {
            Self::All => Ok(()),
            Self::OwnedSince { current, epoch, error } => {
                let since = current.owned_since(&TopicIdPartition { topic: topic.id, partition });
                if since.is_some_and(|since| since <= epoch) { Ok(()) } else { Err(error) }
            }
            Self::Tasks { group, member, epoch } => {
                let is_allowed = group.may_commit(member, epoch, &topic.name, partition.0);
                if is_allowed { Ok(()) } else { Err(ErrorCode::StaleMemberEpoch) }
            }
        }
    }
}
