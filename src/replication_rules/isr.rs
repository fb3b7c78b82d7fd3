//! ISR membership: the leader's state for each follower, and the rules for joining and leaving the ISR.
//!
//! Acknowledgements from an earlier leader epoch, replication stream or broker registration are discarded. The offsets
//! recorded for a follower never exceed the leader's log end.

use super::{Durability, LogOffsets, StreamId};
use crate::base::ids::{BrokerEpoch, LeaderEpoch, NodeId, Offset, PartitionEpoch};
use crate::base::time::Millis;

/// How long a follower with a full disk may lag before it is removed from the ISR. Such a follower blocks commits and
/// rarely catches up. If you change this value, update the documentation of `replica.lag.time.max.ms`.
const MAX_DISK_FULL_LAG_MS: u64 = 200;

/// The metadata for one replica of a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplicaInfo {
    pub id: NodeId,
    pub in_isr: bool,
    /// Whether a reassignment is still adding this replica. If so, it does not raise the effective minimum ISR size.
    pub adding: bool,
    pub status: BrokerStatus,
}

/// A broker's registration and health, according to metadata.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BrokerStatus {
    pub broker_epoch: BrokerEpoch,
    /// Whether the broker is neither fenced nor shutting down.
    pub active: bool,
    /// Whether one of the broker's disks is full, in which case it may be unable to append.
    pub disk_full: bool,
}

/// The topic and broker settings that control how a leader commits records and maintains the ISR.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IsrPolicy {
    /// The value of `min.insync.replicas`, if one is set.
    pub min_insync_replicas: Option<usize>,
    pub durability: Durability,
    pub replica_lag_time_max_ms: u64,
}

/// A request to change the ISR, like Kafka's AlterPartition. Its leader and partition epochs must be current.
///
/// Send it only to a controller whose epoch is at least the one in metadata, because a stale controller's rejection
/// would stop a valid leader (KAFKA-14154). Proposing the current ISR only bumps the partition epoch, which ensures
/// that earlier attempts can no longer be applied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IsrProposal {
    pub attempt: u32,
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: PartitionEpoch,
    /// The proposed members in ascending order, each with the broker epoch that the leader expects.
    pub isr: Vec<(NodeId, BrokerEpoch)>,
    /// The current members to remove because they are no longer in sync.
    pub lagging: Vec<NodeId>,
    /// Whether the new ISR has flushed every committed record, and will flush new records before they are committed.
    pub flushed: bool,
}

/// The result of sending an [`IsrProposal`] to the controller.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ProposalOutcome {
    /// The controller applied the proposal.
    Accepted { partition_epoch: PartitionEpoch, isr: Vec<NodeId> },
    /// The controller rejected this request (for example, with INELIGIBLE_REPLICA), so it can never take effect.
    Rejected,
    /// The leader's metadata is stale (FENCED_LEADER_EPOCH, INVALID_UPDATE_VERSION, UNKNOWN_TOPIC_ID and similar).
    Outdated,
    /// The active controller did not respond. The proposal may have been applied, or may still be.
    Unknown,
}

/// The leader's state for one follower.
#[derive(Clone, Debug)]
pub(super) struct RemoteReplica {
    pub(super) id: NodeId,
    pub(super) status: BrokerStatus,
    /// Whether the follower is in the ISR according to the latest metadata.
    pub(super) in_isr: bool,
    pub(super) adding: bool,
    /// Whether the leader has asked the controller to add this follower to the ISR, and does not know the outcome yet.
    pub(super) proposed: bool,
    /// The follower's newest known broker epoch, taken from its replication request or from the metadata.
    latest_epoch: BrokerEpoch,
    stream: Option<StreamId>,
    /// The follower's log offsets, or `None` until it opens a replication stream in this leader epoch.
    offsets: Option<LogOffsets>,
    lag: LagClock,
    /// The offset up to which a newly assigned replica must flush to join the ISR. `None` while it is lagging.
    flush_target: Option<Offset>,
    /// The leader's log end when the follower last connected with an empty log, or first reported a rebuild. The
    /// follower can be throttled until it has reached this offset.
    rebuild_end: Option<Offset>,
}

impl RemoteReplica {
    /// Creates the state for a follower that has not connected in this epoch. An ISR member starts as caught up.
    pub(super) fn new(replica: &ReplicaInfo, log_end: Offset, now: Millis) -> Self {
        Self {
            id: replica.id,
            status: replica.status,
            in_isr: replica.in_isr,
            adding: replica.adding,
            proposed: false,
            latest_epoch: replica.status.broker_epoch,
            stream: None,
            offsets: None,
            lag: LagClock { caught_up_at: replica.in_isr.then_some(now), sampled_end: log_end, sampled_at: now },
            flush_target: None,
            rebuild_end: None,
        }
    }

    pub(super) fn stream(&self) -> Option<StreamId> {
        self.stream
    }

    pub(super) fn offsets(&self) -> Option<LogOffsets> {
        self.offsets
    }

    /// Updates the status of the follower's broker. A higher broker epoch means that it may have restarted and lost
    /// records, so this discards its acknowledged offsets and returns its replication stream for the caller to close.
    pub(super) fn update_status(&mut self, status: BrokerStatus) -> Option<StreamId> {
        self.status = status;
        if self.latest_epoch >= status.broker_epoch {
            return None;
        }
        self.latest_epoch = status.broker_epoch;
        self.offsets = None;
        self.stream.take()
    }

    /// Resets a reconnecting follower and returns its previous replication stream. Fails if `broker_epoch` is stale.
    pub(super) fn reopen_as(&mut self, broker_epoch: BrokerEpoch) -> Result<Option<StreamId>, StaleBrokerEpoch> {
        // A delayed request from an earlier process describes a log that the restart may have shortened.
        if broker_epoch < self.status.broker_epoch.max(self.latest_epoch) {
            return Err(StaleBrokerEpoch);
        }

        // The follower may know of its registration before this leader's metadata does. It can replicate at once, but
        // `is_live` keeps it from joining the ISR until the two agree.
        self.latest_epoch = broker_epoch;
        let displaced = self.stream;
        self.reset();
        Ok(displaced)
    }

    /// Records a new replication stream from a follower whose log is a prefix of the leader's.
    pub(super) fn open(&mut self, stream: StreamId, offsets: LogOffsets, log_end: Offset, now: Millis) {
        self.stream = Some(stream);
        self.offsets = Some(offsets);
        if offsets.end == offsets.log_start {
            self.rebuild_end = Some(log_end);

            // The follower may have been caught up just before it lost its log. Commits must not wait for the rebuild.
            self.lag.caught_up_at = self.lag.caught_up_at.filter(|_| self.in_isr);
        }
        self.lag.advance(offsets.end, log_end, now);
        self.flush_target = None;
    }

    /// Records that the follower has reported a rebuild, which may have begun under another leader. An earlier end is
    /// kept, so that a rebuild finishes however often its follower reconnects.
    pub(super) fn resume_rebuild(&mut self, log_end: Offset) {
        self.rebuild_end.get_or_insert(log_end);
    }

    /// Forgets the follower's replication stream. Its acknowledgements stay valid until its broker registers again.
    pub(super) fn close(&mut self) {
        self.stream = None;
    }

    /// Discards the follower's replication stream and acknowledged offsets.
    pub(super) fn reset(&mut self) {
        self.stream = None;
        self.offsets = None;
    }

    /// Returns whether `stream` is the follower's current replication stream. Acknowledgements on older streams must
    /// be ignored. See replication rule R6.
    pub(super) fn owns_stream(&self, stream: StreamId) -> bool {
        self.stream == Some(stream)
    }

    /// Records an acknowledgement. With `durability=fsync`, only flushed records count as progress. A follower whose
    /// flush hangs therefore drops out of the ISR instead of blocking commits forever.
    pub(super) fn advance(&mut self, offsets: LogOffsets, log_end: Offset, now: Millis, policy: &IsrPolicy) {
        let offsets = self.offsets.map_or(offsets, |before| before.merge(offsets));
        self.offsets = Some(offsets);
        self.lag.advance(policy.durability.durable_end(offsets.end, offsets.flushed_end), log_end, now);
    }

    /// Marks the follower as caught up at `now` if it has the whole log. Call this before the log or `policy` changes.
    pub(super) fn refresh_caught_up(&mut self, log_end: Offset, now: Millis, policy: &IsrPolicy) {
        if self.has_reached(log_end, policy) {
            self.lag.caught_up_at = Some(now);
        }
    }

    /// Returns whether the high watermark waits for this follower. It waits for current and proposed ISR members. It
    /// also waits for other live, in-sync followers, so that they can reach it and join the ISR under load. See
    /// replication rule R7.
    pub(super) fn holds_high_watermark(&self, log_end: Offset, now: Millis, policy: &IsrPolicy) -> bool {
        self.in_isr || self.proposed || (self.is_live() && self.in_sync(log_end, now, policy))
    }

    /// Returns whether the follower is copying the whole log, because a reassignment adds it or it is being rebuilt.
    pub(super) fn is_copying(&self) -> bool {
        let is_rebuilding = self.offsets.zip(self.rebuild_end).is_some_and(|(offsets, end)| offsets.end < end);
        self.adding || is_rebuilding
    }

    /// Returns the offset up to which the follower's log counts towards the high watermark. Returns `None` if the
    /// follower has not connected in this leader epoch.
    pub(super) fn acked_end(&self, policy: &IsrPolicy) -> Option<Offset> {
        self.offsets.map(|offsets| policy.durability.durable_end(offsets.end, offsets.flushed_end))
    }

    /// Returns whether the follower may join the ISR: it is live, in sync and has reached `min_end`. `min_end` must be
    /// at least the start offset of this leader epoch, because the previous leader may have committed up to there. See
    /// replication rule R8.
    pub(super) fn may_join(&self, min_end: Offset, log_end: Offset, now: Millis, policy: &IsrPolicy) -> bool {
        self.is_live() && self.acked_end(policy).is_some_and(|end| end >= min_end) && self.in_sync(log_end, now, policy)
    }

    /// Once a newly assigned replica catches up, sets the offset up to which it must flush to join the ISR.
    ///
    /// Joining the ISR completes the reassignment and deletes the old replica, so the copy must be durable first. The
    /// target does not follow the high watermark, or a flush could never reach it under load. See replication rule R8.
    pub(super) fn update_flush_target(&mut self, committed: Offset, log_end: Offset, now: Millis, policy: &IsrPolicy) {
        let must_flush = self.adding && !self.in_isr;
        let is_due = must_flush && self.may_join(committed, log_end, now, policy);
        self.flush_target = is_due.then(|| self.flush_target.unwrap_or(committed));
    }

    pub(super) fn has_reached_flush_target(&self) -> bool {
        self.flush_target.is_none_or(|target| self.has_flushed(target))
    }

    /// Returns whether the follower has the leader's whole log, or last had it within the allowed lag time. See
    /// replication rule R9.
    pub(super) fn in_sync(&self, log_end: Offset, now: Millis, policy: &IsrPolicy) -> bool {
        let is_expired = |at: Millis| now.ms_since(at) > self.max_lag_ms(policy);
        self.has_reached(log_end, policy) || self.lag.caught_up_at.is_some_and(|at| !is_expired(at))
    }

    /// Returns when the follower will exceed the allowed lag time. `None` if it is caught up now or has never been.
    pub(super) fn lag_deadline(&self, log_end: Offset, policy: &IsrPolicy) -> Option<Millis> {
        if self.has_reached(log_end, policy) {
            return None;
        }
        self.lag.caught_up_at.map(|at| at.plus(self.max_lag_ms(policy) + 1))
    }

    fn max_lag_ms(&self, policy: &IsrPolicy) -> u64 {
        let limit = if self.status.disk_full { MAX_DISK_FULL_LAG_MS } else { u64::MAX };
        policy.replica_lag_time_max_ms.min(limit)
    }

    /// Returns whether the broker is active and opened its replication stream in its current broker epoch (KIP-903).
    pub(super) fn is_live(&self) -> bool {
        self.status.active && self.stream.is_some() && self.latest_epoch == self.status.broker_epoch
    }

    /// Returns whether the follower has flushed everything before `offset`.
    pub(super) fn has_flushed(&self, offset: Offset) -> bool {
        self.offsets.is_some_and(|offsets| offsets.flushed_end >= offset)
    }

    fn has_reached(&self, offset: Offset, policy: &IsrPolicy) -> bool {
        self.acked_end(policy).is_some_and(|end| end >= offset)
    }
}

/// The error for a replication request with a stale broker epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct StaleBrokerEpoch;

/// The last time at which a follower is known to have had the leader's whole log.
///
/// Under load, acknowledgements always trail the log end. The leader therefore samples its log end from time to time.
/// Once the follower acknowledges a sampled offset, it counts as caught up at the time of that sample. See replication
/// rule R9.
#[derive(Clone, Copy, Debug)]
struct LagClock {
    caught_up_at: Option<Millis>,
    sampled_end: Offset,
    sampled_at: Millis,
}

impl LagClock {
    fn advance(&mut self, end: Offset, log_end: Offset, now: Millis) {
        // A follower that has only reached the sample was complete when the sample was taken, not now. One that has not
        // reached it keeps the same sample, or its target would move with every append.
        if end >= log_end {
            self.caught_up_at = Some(now);
        } else if end >= self.sampled_end {
            self.caught_up_at = self.caught_up_at.max(Some(self.sampled_at));
        } else {
            return;
        }
        self.sampled_end = log_end;
        self.sampled_at = now;
    }
}
