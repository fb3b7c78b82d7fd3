//! The effects that `Leader` and `Follower` emit, and the messages that they exchange.
//!
//! The caller executes effects in order under the lock it already holds, except those that wait (sending, proposing).

use super::isr::IsrProposal;
use super::{EpochEnd, LogOffsets, StreamId};
use crate::base::ids::{BrokerEpoch, LeaderEpoch, NodeId, Offset};
use crate::base::time::Millis;
use crate::metadata::saved_start::SavedStart;

/// An action that the caller must perform for a `Leader`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LeaderEffect {
    /// The high watermark advanced to this offset. Wake the waiting requests and notify the followers.
    HighWatermark(Offset),
    /// The offset up to which all replicas are compacted has changed. Note the time, and notify the followers.
    AllCleanedTo(Offset),
    /// Send this proposal to the active controller. Always report the outcome, even after a timeout.
    ProposeIsr(IsrProposal),
    /// Call `tick` at this time. This does not cancel the timers requested by previous `WakeAt` effects.
    WakeAt(Millis),
    /// Tell the follower that this replication stream is invalid and that it must open a new one.
    RejectStream(StreamId),
}

/// An action that the caller must perform for a `Follower`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum FollowerEffect {
    /// Call `open` after this many milliseconds, once there is a connection to the leader.
    OpenAfter { ms: u64 },
    /// Truncate the log to this offset, then call `on_truncated`.
    Truncate { to: Offset },
    /// Delete the whole log and start an empty one at this offset, then call `on_restarted`.
    RestartAt { log_start: Offset },
    /// Warn that the next `Truncate` or `RestartAt` removes committed records, starting at `from`. The records before
    /// `diverged_at` will be copied from the leader again. The rest were lost in an unclean leader election.
    WarnCommittedTruncated { from: Offset, diverged_at: Offset, high_watermark: Offset },
    /// Warn that the next `RestartAt` discards a log that ends before the leader's `expired_to` (R16).
    WarnOutdated { log_end: Offset, expired_to: Offset },
    /// Warn that such a log is kept for now and cannot replicate, because the leader's log is damaged (R16).
    WarnOutdatedLogKept,
    /// Durably raise the log's `expired_to` to this offset, and do not call `open` until that is done (R16).
    SaveExpiry(Offset),
    /// Send the follower's log offsets to the leader. If several `Ack`s are pending, sending the last is enough.
    Ack(Ack),
    /// The local high watermark advanced to this offset.
    HighWatermark(Offset),
    /// The leader's log start advanced, so records before this offset may be deleted.
    LogStart(Offset),
    /// The offset up to which all replicas are compacted has changed. Note the time.
    AllCleanedTo(Offset),
    /// Save the leader's latest deletion, because a remote store may still have the records.
    SaveStart(SavedStart),
    /// The replica stopped replicating and kept its data. An operator must compare the logs.
    Fault(ReplicaFault),
}

/// The reason why a follower stopped replicating.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReplicaFault {
    #[error(
        "leader {leader} (epoch {leader_epoch}) requires truncating to {to}, below the high watermark \
         {high_watermark}, which would lose committed records; compare the replicas' logs before removing this replica"
    )]
    TruncationBelowHighWatermark { leader: NodeId, leader_epoch: LeaderEpoch, to: Offset, high_watermark: Offset },
}

/// A follower's request to replicate a partition, starting at the follower's log end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OpenRequest {
    pub stream: StreamId,
    pub leader_epoch: LeaderEpoch,
    pub log_start: Offset,
    pub log_end: Offset,
    /// The epoch of the follower's last record.
    pub last_epoch: Option<LeaderEpoch>,
    /// Whether the log is empty and has missed an unclean election, which may have reused the offsets before it (R2).
    pub is_start_in_doubt: bool,
    /// Whether the follower's log replaces a lost one, and has not been in the ISR yet. Its offsets cannot show this,
    /// because a half-finished rebuild looks like a follower that has only fallen behind.
    pub is_rebuilding: bool,
    /// The end of the partition's remote log in the follower's metadata, or 0 if it knows of none.
    pub remote_end: Offset,
    /// Whether the log counts as out of range if it ends at the leader's log start, where nothing can be compared (T6).
    pub needs_comparison: bool,
}

/// The sender of an [`OpenRequest`], as identified by the connection handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FollowerId {
    pub id: NodeId,
    pub broker_epoch: BrokerEpoch,
}

/// The leader's response to an [`OpenRequest`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpenResponse {
    /// The follower's log is a prefix of the leader's, so the leader starts sending data. Tombstones and transaction
    /// markers below `expired_to` may be missing from that data (R16). If the leader's log `is_damaged`, it may be
    /// unable to send some records.
    Ok { high_watermark: Offset, log_start: Offset, expired_to: Offset, is_damaged: bool },
    /// The logs have diverged. They can match only up to the offset at which this epoch ends in the leader's log.
    Diverged(EpochEnd),
    /// The follower's log ends before the leader's log starts.
    OutOfRange { log_start: Offset },
    /// The follower's leader epoch is older than the leader's.
    FencedLeaderEpoch,
    /// The follower's leader epoch is newer than the leader's.
    UnknownLeaderEpoch,
    /// The broker that received the request does not lead this partition.
    NotLeader,
    /// The follower is not a replica of this partition in the leader's metadata.
    NotReplica,
    /// The request is stale: the follower's broker has registered again and has a newer broker epoch.
    StaleBrokerEpoch,
    /// The leader is waiting for the remote store, or the follower's metadata lacks an upload that it must know (T6).
    NotReady,
}

impl OpenResponse {
    /// Creates the acceptance of a leader in whose log nothing has expired.
    pub fn ok(high_watermark: Offset, log_start: Offset) -> Self {
        Self::Ok { high_watermark, log_start, expired_to: Offset(0), is_damaged: false }
    }
}

/// A follower's acknowledgement, which reports its log offsets to the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ack {
    pub stream: StreamId,
    pub offsets: LogOffsets,
}
