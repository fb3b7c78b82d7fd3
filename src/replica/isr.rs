//! Who is in sync: what a leader knows of each follower, and the rules that read it.
//!
//! Invariants: nothing a follower said in another leader epoch, on another stream or in another registration is kept;
//! its ends never reach past the leader's log.

use super::{Durability, LogEnds, StreamId};
use crate::base::ids::{BrokerEpoch, LeaderEpoch, NodeId, Offset, PartitionEpoch};
use crate::base::time::Millis;

/// How long a follower with a full disk may lag and still count as in sync: it will hardly catch up, and until it has
/// left the ISR nothing more is committed. The description of `replica.lag.time.max.ms` names it.
const LAG_MS_MAX_WHEN_FULL: u64 = 200;

/// What metadata says of one replica of a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Replica {
    pub id: NodeId,
    pub in_isr: bool,
    /// Still being added by a reassignment: does not count towards the effective min ISR.
    pub adding: bool,
    pub standing: Standing,
}

/// What metadata says of a broker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Standing {
    pub broker_epoch: BrokerEpoch,
    /// Neither fenced nor shutting down.
    pub active: bool,
    /// One of its disks is full: it may be unable to append what it is sent.
    pub full: bool,
}

/// The settings that a leader acts on: of the topic, and of its own node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Policy {
    pub min_insync_replicas: usize,
    pub durability: Durability,
    pub replica_lag_time_max_ms: u64,
}

/// A request to the controller for another ISR, to be compared with both epochs (Kafka's AlterPartition, R10).
///
/// It must only reach a controller whose epoch is not below the one seen in metadata: an older one's refusal would
/// stop a rightful leader (KAFKA-14154). A proposal may equal the present ISR: it then asks for nothing but a new
/// partition epoch, which ends the doubt about earlier attempts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Proposal {
    pub attempt: u32,
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: PartitionEpoch,
    /// In ascending order; each with the registration the leader means.
    pub isr: Vec<(NodeId, BrokerEpoch)>,
    /// The members that are left out, because they are no longer in sync.
    pub lagging: Vec<NodeId>,
    /// Everything that is committed is on the disks of the new ISR, and so will be what is committed next.
    pub flushed: bool,
}

/// What became of a [`Proposal`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The controller made it so.
    Accepted { partition_epoch: PartitionEpoch, isr: Vec<NodeId> },
    /// INELIGIBLE_REPLICA and the like: this attempt was not applied and never will be.
    Refused,
    /// FENCED_LEADER_EPOCH, INVALID_UPDATE_VERSION, UNKNOWN_TOPIC_ID…: the controller knows more; metadata will tell.
    Outdated,
    /// No answer, or none from the active controller: it may have been applied, or may yet be.
    Unknown,
}

/// A follower as its leader sees it.
#[derive(Clone, Debug)]
pub(super) struct RemoteReplica {
    pub(super) id: NodeId,
    pub(super) standing: Standing,
    /// In the ISR of the latest metadata.
    pub(super) member: bool,
    pub(super) adding: bool,
    /// Named by a proposal whose outcome is not known yet.
    pub(super) proposed: bool,
    /// Its latest registration known here, from an Open or from metadata, whichever came first.
    spoke_as: BrokerEpoch,
    stream: Option<StreamId>,
    /// How far it reaches; `None` until it opened in this leader epoch.
    ends: Option<LogEnds>,
    lag: LagClock,
    /// Copied from the `Open` of its stream.
    pub(super) flushes_while_adding: bool,
    /// The offset up to which it must flush before it joins the ISR. Set while it is being added and is caught up.
    flush_target: Option<Offset>,
}

impl RemoteReplica {
    /// A follower from which nothing was heard in this epoch; one in the ISR gets a full lag time to show up.
    pub(super) fn new(replica: &Replica, log_end: Offset, now: Millis) -> Self {
        Self {
            id: replica.id,
            standing: replica.standing,
            member: replica.in_isr,
            adding: replica.adding,
            proposed: false,
            spoke_as: replica.standing.broker_epoch,
            stream: None,
            ends: None,
            lag: LagClock { caught_up_at: replica.in_isr.then_some(now), mark_end: log_end, mark_at: now },
            flushes_while_adding: false,
            flush_target: None,
        }
    }

    pub(super) fn stream(&self) -> Option<StreamId> {
        self.stream
    }

    pub(super) fn ends(&self) -> Option<LogEnds> {
        self.ends
    }

    /// A broker that registered again is another one: its log may have lost its tail, so what it said before is
    /// forgotten. Returns the stream that ends with it.
    pub(super) fn stand(&mut self, standing: Standing) -> Option<StreamId> {
        self.standing = standing;
        if self.spoke_as >= standing.broker_epoch {
            return None;
        }
        self.spoke_as = standing.broker_epoch;
        self.ends = None;
        self.stream.take()
    }

    /// Ends its older stream and forgets what it acknowledged there; returns that stream. Refuses an older registration
    /// than one already heard or known.
    pub(super) fn reopen_as(&mut self, broker_epoch: BrokerEpoch) -> Result<Option<StreamId>, StaleBrokerEpoch> {
        if broker_epoch < self.standing.broker_epoch.max(self.spoke_as) {
            return Err(StaleBrokerEpoch);
        }
        self.spoke_as = broker_epoch;
        let displaced = self.stream;
        self.forget();
        Ok(displaced)
    }

    /// Its log matches ours up to its end.
    pub(super) fn open(&mut self, stream: StreamId, ends: LogEnds, log_end: Offset, now: Millis) {
        self.stream = Some(stream);
        self.ends = Some(ends);
        self.lag.advance(ends.end, log_end, now);
        self.flush_target = None;
    }

    /// The stream ended; what was acknowledged on it stays true until its broker registers anew.
    pub(super) fn close(&mut self) {
        self.stream = None;
    }

    /// Forgets its stream and all that it has acknowledged.
    pub(super) fn forget(&mut self) {
        self.stream = None;
        self.ends = None;
    }

    /// R6: only the stream opened in this epoch, in this registration, says anything about this epoch's log.
    pub(super) fn speaks_on(&self, stream: StreamId) -> bool {
        self.stream == Some(stream)
    }

    /// It is caught up by what counts for the high watermark: or one whose flushes hang would hold that back for ever.
    pub(super) fn advance(&mut self, ends: LogEnds, log_end: Offset, now: Millis, policy: &Policy) {
        let ends = self.ends.map_or(ends, |before| before.later(ends));
        self.ends = Some(ends);
        self.lag.advance(policy.durability.counted(ends.end, ends.flushed_end), log_end, now);
    }

    /// The leader's log is about to grow, or its policy to change: a follower that has all was in sync until now.
    pub(super) fn before_change(&mut self, log_end: Offset, now: Millis, policy: &Policy) {
        if self.has(log_end, policy) {
            self.lag.caught_up_at = Some(now);
        }
    }

    /// R7: members and proposed members count, and so do those about to join. Without the last, an ISR of the leader
    /// alone would commit every record at once, and a follower could never reach the high watermark under load.
    pub(super) fn holds_high_watermark(&self, log_end: Offset, now: Millis, policy: &Policy) -> bool {
        self.member || self.proposed || (self.is_live() && self.in_sync(log_end, now, policy))
    }

    /// How much of its log counts for the high watermark; `None` if it has not opened in this leader epoch.
    pub(super) fn counted(&self, policy: &Policy) -> Option<Offset> {
        self.ends.map(|ends| policy.durability.counted(ends.end, ends.flushed_end))
    }

    /// R8: it has all that was committed, and all that the leader started with: a leader's first high watermark may be
    /// below what an earlier leader committed, but its log never is.
    pub(super) fn may_join(&self, must_have: Offset, log_end: Offset, now: Millis, policy: &Policy) -> bool {
        self.is_live() && self.counted(policy).is_some_and(|end| end >= must_have) && self.in_sync(log_end, now, policy)
    }

    /// R8: fixes the offset that a replica being added must flush, at the moment it catches up.
    ///
    /// Its joining the ISR completes the reassignment and deletes the old replica, so the copy must be durable first.
    /// The target does not follow the high watermark, or a flush could never reach it under load.
    pub(super) fn update_flush_target(&mut self, committed: Offset, log_end: Offset, now: Millis, policy: &Policy) {
        let must_flush = self.adding && !self.member && self.flushes_while_adding;
        let is_due = must_flush && self.may_join(committed, log_end, now, policy);
        self.flush_target = is_due.then(|| self.flush_target.unwrap_or(committed));
    }

    pub(super) fn has_reached_flush_target(&self) -> bool {
        self.flush_target.is_none_or(|target| self.has_flushed(target))
    }

    /// It has the whole log, or was caught up within `replica.lag.time.max.ms` (R9 of the rules in `replica/mod.rs`).
    pub(super) fn in_sync(&self, log_end: Offset, now: Millis, policy: &Policy) -> bool {
        let late = |at: Millis| now.ms_since(at) > self.lag_ms_max(policy);
        self.has(log_end, policy) || self.lag.caught_up_at.is_some_and(|at| !late(at))
    }

    /// When it stops being in sync if nothing more is heard; `None` if it is level with the log, or never was.
    pub(super) fn falls_out_at(&self, log_end: Offset, policy: &Policy) -> Option<Millis> {
        if self.has(log_end, policy) {
            return None;
        }
        self.lag.caught_up_at.map(|at| at.plus(self.lag_ms_max(policy) + 1))
    }

    fn lag_ms_max(&self, policy: &Policy) -> u64 {
        let most = if self.standing.full { LAG_MS_MAX_WHEN_FULL } else { u64::MAX };
        policy.replica_lag_time_max_ms.min(most)
    }

    /// Has a stream of the registration that metadata knows (KIP-903), and that registration is active.
    pub(super) fn is_live(&self) -> bool {
        self.standing.active && self.stream.is_some() && self.spoke_as == self.standing.broker_epoch
    }

    /// Whether it has everything before this offset on its disk.
    pub(super) fn has_flushed(&self, offset: Offset) -> bool {
        self.ends.is_some_and(|ends| ends.flushed_end >= offset)
    }

    fn has(&self, offset: Offset, policy: &Policy) -> bool {
        self.counted(policy).is_some_and(|end| end >= offset)
    }
}

/// The broker behind a stream has registered again since.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct StaleBrokerEpoch;

/// R9's clock: when was the follower last known to have all that the leader had at that time.
///
/// Under load its end is never the log's end at the moment an acknowledgement is read. So the leader marks its own end
/// from time to time; when the mark is acknowledged, the follower was caught up as of when it was made.
#[derive(Clone, Copy, Debug)]
struct LagClock {
    caught_up_at: Option<Millis>,
    mark_end: Offset,
    mark_at: Millis,
}

impl LagClock {
    fn advance(&mut self, end: Offset, log_end: Offset, now: Millis) {
        if end >= log_end {
            self.caught_up_at = Some(now);
        } else if end >= self.mark_end {
            self.caught_up_at = self.caught_up_at.max(Some(self.mark_at));
        } else {
            return;
        }
        self.mark_end = log_end;
        self.mark_at = now;
    }
}
