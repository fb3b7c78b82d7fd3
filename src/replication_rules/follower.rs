//! The follower state machine, which copies the leader's log and tracks the high watermark.
//!
//! ```text
//!   follow ──▶ Detached ──open──▶ Opening ──Ok──▶ Streaming
//!                  ▲                  │                │
//!                  └──── OpenAfter ◀──┴────────────────┘ rejected, diverged, R4 violated, stream closed
//!
//!   Faulted: a truncation would violate R3. Only a new leader epoch ends this phase.
//! ```
//!
//! Data is appended only in the epoch, on the stream and at the offset it was sent for. The high watermark decreases
//! only after an unclean election. The caller updates the log, and `replication_streams` connects to the leader.

use super::effect::{Ack, FollowerEffect, OpenRequest, OpenResponse, ReplicaFault};
use super::isr::IsrPolicy;
use super::leader::{Leader, LeaderAssignment, LeaderEffects};
use super::{EpochEnd, EpochLookup, LogOffsets, StreamId};
use crate::base::ids::{LeaderEpoch, NodeId, Offset};
use crate::base::mutants::Mutant;
use crate::base::time::Millis;
use crate::metadata::saved_start::SavedStart;

/// The output buffer for a follower's effects. The caller owns and reuses it.
pub(crate) type FollowerEffects = Vec<FollowerEffect>;

/// The initial delay before retrying after the leader rejects a replication request. A rejection often just means that
/// the leader has not learned of its election yet. The delay is short, as `acks=all` writes wait for followers.
const MIN_OPEN_BACKOFF_MS: u64 = 2;
const MAX_OPEN_BACKOFF_MS: u64 = 50;

/// The longest delay after `OpenResponse::NotReady`, which can last as long as an outage of the remote store.
const MAX_NOT_READY_BACKOFF_MS: u64 = 1000;

/// The delay while an outdated log waits for an intact leader. It is long, because a leader starts to send records at
/// each attempt. A new leader epoch ends it at once.
const DAMAGED_LEADER_BACKOFF_MS: u64 = 10_000;

/// The partition metadata that a follower needs, including the current leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Leadership {
    pub leader: NodeId,
    pub leader_epoch: LeaderEpoch,
    /// The leader epoch of the latest unclean election. Such an election may discard committed records.
    pub unclean_epoch: Option<LeaderEpoch>,
    /// A reassignment is adding this replica, and it is not in the ISR yet.
    pub is_being_added: bool,
    pub is_in_isr: bool,
}

/// The header of a data message from the leader, which carries one or more whole batches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DataHeader {
    pub stream: StreamId,
    pub leader_epoch: LeaderEpoch,
    pub base_offset: Offset,
    /// Compaction may have removed records from the batches because of newer ones below this offset. It is 0 otherwise.
    pub compacted_to: Offset,
}

impl DataHeader {
    /// Creates the header of batches that have not been compacted.
    pub fn new(stream: StreamId, leader_epoch: LeaderEpoch, base_offset: Offset) -> Self {
        Self { stream, leader_epoch, base_offset, compacted_to: Offset(0) }
    }
}

/// The offsets that a leader sends to its followers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Watermarks {
    pub high_watermark: Offset,
    pub log_start: Offset,
    /// The part of the leader's saved start that the metadata does not have (T6). The log start cannot take its place,
    /// because a follower whose metadata is behind would take local retention for a deletion.
    pub saved_start: SavedStart,
    /// The offset up to which every replica is known to have compacted its log (R15).
    pub all_cleaned_to: Offset,
}

impl Watermarks {
    pub fn new(high_watermark: Offset, log_start: Offset) -> Self {
        Self { high_watermark, log_start, saved_start: SavedStart::NONE, all_cleaned_to: Offset(0) }
    }
}

/// The follower's decision on whether to append data from the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub(crate) enum DataAction {
    /// Append the data, then call `on_appended`.
    Append,
    Drop,
}

/// A replica that copies its leader's log, or waits for a leader to be elected.
#[derive(Clone, Debug)]
pub(crate) struct Follower {
    log: LogOffsets,
    /// Records below this offset are known to be committed. Only an unclean leader election may truncate them. See
    /// replication rule R3.
    high_watermark: Offset,
    /// The leader's latest [`Watermarks::all_cleaned_to`].
    all_cleaned_to: Offset,
    leadership: Option<Leadership>,
    /// The last leader epoch in which this log was known to match the leader's.
    matched_epoch: Option<LeaderEpoch>,
    phase: Phase,
    /// How many times in a row the current leader has refused to open a replication stream.
    rejections: u32,
    /// Whether `FollowerEffect::WarnOutdatedLogKept` has been returned since the last stream began.
    has_reported_kept_log: bool,
    /// Whether this log replaces a lost one, and has not been in the ISR yet.
    is_rebuilding: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// Not replicating, because there is no leader, no connection to it yet, or a retry is pending.
    Detached,
    Opening(StreamId),
    Streaming(StreamId),
    /// The log is about to be truncated to this offset. Replication pauses, so that new records are not cut off too.
    Truncating(Offset),
    /// The log is about to be emptied and restarted at `at`. It is outdated if the leader has the same records (R16).
    Restarting {
        at: Offset,
        is_outdated: bool,
    },
    /// Replication stopped, because truncating the log would have lost committed records. See replication rule R3.
    Faulted,
}

impl Follower {
    /// Creates a follower without a leader from the log's current offsets.
    pub fn new(log: LogOffsets, high_watermark: Offset) -> Self {
        assert!(high_watermark <= log.end, "log end {} is below the high watermark {high_watermark}", log.end);
        let leadership = None;
        let matched_epoch = None;
        let phase = Phase::Detached;
        Self {
            log,
            high_watermark,
            all_cleaned_to: Offset(0),
            leadership,
            matched_epoch,
            phase,
            rejections: 0,
            has_reported_kept_log: false,
            is_rebuilding: false,
        }
    }

    /// Creates a follower from a replica that was the leader in `leader_epoch`.
    pub(super) fn after_leading(log: LogOffsets, high_watermark: Offset, leader_epoch: LeaderEpoch) -> Self {
        Self { matched_epoch: Some(leader_epoch), ..Self::new(log, high_watermark) }
    }

    /// Makes this follower report to every leader that it is being rebuilt, until it has joined the ISR.
    pub fn mark_rebuilding(&mut self) {
        self.is_rebuilding = true;
    }

    /// Follows the leader named in metadata. If the leader epoch is newer, schedules a new replication stream.
    pub fn follow(&mut self, leadership: Leadership, effects: &mut FollowerEffects) {
        let previous = self.leadership.replace(leadership);

        self.is_rebuilding &= !leadership.is_in_isr;

        // A new leader may lack the end of this log, so the logs must be compared again. Nothing is truncated before
        // the leader has responded, because records above the local high watermark may be committed.
        if previous.is_none_or(|previous| previous.leader_epoch < leadership.leader_epoch) {
            if Mutant::TruncateToHighWatermark.is_enabled() && self.high_watermark < self.log.end {
                self.phase = Phase::Truncating(self.high_watermark);
                return effects.push(FollowerEffect::Truncate { to: self.high_watermark });
            }
            self.rejections = 0;
            self.reopen(0, effects);
        }
    }

    /// Stops accepting data because the partition has no leader.
    pub fn detach(&mut self) {
        self.leadership = None;
        self.phase = Phase::Detached;
    }

    /// Converts this follower into a `Leader` after this broker was elected.
    pub fn lead(
        self,
        me: NodeId,
        assignment: &LeaderAssignment,
        policy: IsrPolicy,
        now: Millis,
        effects: &mut LeaderEffects,
    ) -> Leader {
        Leader::new(self, me, assignment, policy, now, effects)
    }

    /// Returns the request that asks the leader to start sending records, or `None` if this follower is not ready.
    pub fn open(&mut self, stream: StreamId, epochs: &dyn EpochLookup) -> Option<OpenRequest> {
        let leadership = self.leadership?;
        if matches!(self.phase, Phase::Faulted | Phase::Truncating(_) | Phase::Restarting { .. }) {
            return None;
        }
        self.phase = Phase::Opening(stream);
        let last_epoch = epochs.last_epoch();
        Some(OpenRequest {
            stream,
            leader_epoch: leadership.leader_epoch,
            log_start: self.log.log_start,
            log_end: self.log.end,
            last_epoch,
            is_start_in_doubt: last_epoch.is_none() && self.missed_unclean_election(leadership.unclean_epoch, epochs),
            is_rebuilding: self.is_rebuilding,
            remote_end: Offset(0),
            needs_comparison: false,
        })
    }

    pub fn on_opened(
        &mut self,
        stream: StreamId,
        response: OpenResponse,
        epochs: &dyn EpochLookup,
        effects: &mut FollowerEffects,
    ) {
        // A response to an earlier request describes a log or a leader that may have changed since.
        if self.phase != Phase::Opening(stream) {
            return;
        }

        match response {
            OpenResponse::Ok { expired_to, is_damaged: true, .. } if self.is_outdated(expired_to) => {
                // This log may have the only intact copy of some records, and a new copy would stop at the damage.
                if !std::mem::replace(&mut self.has_reported_kept_log, true) {
                    effects.push(FollowerEffect::WarnOutdatedLogKept);
                }
                self.reopen(DAMAGED_LEADER_BACKOFF_MS, effects);
            }
            OpenResponse::Ok { log_start, expired_to, .. } if self.is_outdated(expired_to) => {
                // The leader has everything in this log and more committed records, so discarding it loses nothing. A
                // crash could undo a restart at the log end, so such a log goes back to offset 0 first.
                let log_start = if log_start < self.log.end { log_start } else { Offset(0) };
                self.phase = Phase::Restarting { at: log_start, is_outdated: true };
                effects.push(FollowerEffect::WarnOutdated { log_end: self.log.end, expired_to });
                effects.push(FollowerEffect::RestartAt { log_start });
            }
            OpenResponse::Ok { expired_to, .. } if self.log.end.max(epochs.expired_to()) < expired_to => {
                // The next records may lack tombstones. This log must still know that after a crash, because it can
                // become the leader of an outdated follower (R16).
                effects.push(FollowerEffect::SaveExpiry(expired_to));
                self.reopen(0, effects);
            }
            OpenResponse::Ok { high_watermark, log_start, .. } => {
                self.rejections = 0;
                self.has_reported_kept_log = false;
                self.phase = Phase::Streaming(stream);
                self.matched_epoch = self.leadership.map(|leadership| leadership.leader_epoch);
                self.apply_watermarks(Watermarks::new(high_watermark, log_start), effects);
                self.acknowledge(effects); // report the offsets that the open request does not carry
            }
            OpenResponse::Diverged(theirs) => self.on_diverged(theirs, epochs, effects),
            OpenResponse::OutOfRange { log_start } if log_start > self.log.end => {
                // The leader has committed and deleted every record in this log, so dropping it does not violate R3.
                self.restart_at(log_start, effects);
            }
            OpenResponse::OutOfRange { log_start } if log_start == self.log.end => {
                // The request needed a comparison, and the store has these offsets (T6). A crash could undo a restart
                // at the log end, so the log goes back to offset 0 first.
                self.restart_at(Offset(0), effects);
            }
            OpenResponse::OutOfRange { .. }
            | OpenResponse::UnknownLeaderEpoch
            | OpenResponse::NotLeader
            | OpenResponse::NotReplica
            | OpenResponse::StaleBrokerEpoch => self.back_off(MAX_OPEN_BACKOFF_MS, effects),
            OpenResponse::NotReady => self.back_off(MAX_NOT_READY_BACKOFF_MS, effects),
            OpenResponse::FencedLeaderEpoch => self.phase = Phase::Detached, // R1: wait for newer metadata
        }
    }

    /// Decides whether to append records sent by the leader. They must arrive on this partition's open replication
    /// stream, carry the current leader epoch and start at the follower's log end offset.
    /// See replication rule R4.
    pub fn on_data(&mut self, data: &DataHeader, effects: &mut FollowerEffects) -> DataAction {
        // Data of an earlier stream may still be in flight. Dropping it does not affect the current stream.
        if self.phase != Phase::Streaming(data.stream) {
            return DataAction::Drop;
        }

        // The logs were compared only once, when the stream opened. They keep matching only while each message
        // continues the log in the same epoch. Otherwise, they must be compared again.
        let is_current_epoch = self.leadership.is_some_and(|leadership| leadership.leader_epoch == data.leader_epoch);
        if !is_current_epoch || data.base_offset != self.log.end {
            self.reopen(0, effects);
            return DataAction::Drop;
        }

        DataAction::Append
    }

    /// Records that accepted data was written to the log, which now ends at `end`.
    pub fn on_appended(&mut self, end: Offset, watermarks: Watermarks, effects: &mut FollowerEffects) {
        assert!(end >= self.log.end, "an append moved the log end from {} back to {end}", self.log.end);
        self.log.end = end;
        self.apply_watermarks(watermarks, effects);
        self.acknowledge(effects);
    }

    /// Records that the log was flushed up to `flushed_end`.
    pub fn on_flushed(&mut self, flushed_end: Offset, effects: &mut FollowerEffects) {
        assert!(flushed_end <= self.log.end, "follower flushed to {flushed_end}, past its log end {}", self.log.end);
        if flushed_end > self.log.flushed_end {
            self.log.flushed_end = flushed_end;
            self.acknowledge(effects);
        }
    }

    /// Records that the log was compacted up to `cleaned_to`.
    pub fn on_cleaned(&mut self, cleaned_to: Offset, effects: &mut FollowerEffects) {
        self.log.cleaned_to = cleaned_to;
        self.acknowledge(effects);
    }

    /// Handles a watermark update that the leader sent without data.
    pub fn on_watermarks(&mut self, stream: StreamId, watermarks: Watermarks, effects: &mut FollowerEffects) {
        if self.phase == Phase::Streaming(stream) {
            self.apply_watermarks(watermarks, effects);
        }
    }

    /// Records that the local log start advanced to follow the leader's.
    pub fn on_log_start(&mut self, log_start: Offset, effects: &mut FollowerEffects) {
        assert!(log_start <= self.log.end, "follower's log start {log_start} is past its log end {}", self.log.end);
        if log_start > self.log.log_start {
            self.log.log_start = log_start;
            self.acknowledge(effects);
        }
    }

    /// Schedules a new replication stream after the leader rejected the current one or the connection closed.
    pub fn on_stream_closed(&mut self, stream: StreamId, effects: &mut FollowerEffects) {
        if matches!(self.phase, Phase::Opening(current) | Phase::Streaming(current) if current == stream) {
            self.reopen(MAX_OPEN_BACKOFF_MS, effects);
        }
    }

    /// Returns whether truncation to `to` is still pending. A leader change cancels the truncation.
    pub fn should_truncate_to(&self, to: Offset) -> bool {
        self.phase == Phase::Truncating(to)
    }

    /// Returns whether emptying the log and restarting it at `at` is still pending.
    pub fn should_restart_at(&self, at: Offset) -> bool {
        matches!(self.phase, Phase::Restarting { at: pending, .. } if pending == at)
    }

    /// Returns whether the log is about to be emptied although the leader has confirmed that it has the same records.
    pub fn is_discarding_outdated_log(&self) -> bool {
        matches!(self.phase, Phase::Restarting { is_outdated: true, .. })
    }

    /// Schedules a new open request after the log could not be truncated or emptied.
    pub fn on_truncation_failed(&mut self, effects: &mut FollowerEffects) {
        if matches!(self.phase, Phase::Truncating(_) | Phase::Restarting { .. }) {
            self.reopen(MAX_OPEN_BACKOFF_MS, effects);
        }
    }

    pub fn on_truncated(&mut self, to: Offset, effects: &mut FollowerEffects) {
        self.log.end = self.log.end.min(to);
        self.log.log_start = self.log.log_start.min(to); // a truncated batch may have straddled the log start
        self.log.flushed_end = self.log.flushed_end.min(to);
        self.log.cleaned_to = self.log.cleaned_to.min(to);
        self.high_watermark = self.high_watermark.min(to); // decreases only after an unclean election (R3)
        self.reopen(0, effects);
    }

    pub fn on_restarted(&mut self, log_start: Offset, effects: &mut FollowerEffects) {
        self.log = LogOffsets::new(log_start, log_start, log_start);
        self.high_watermark = log_start;
        self.reopen(0, effects);
    }

    pub fn log(&self) -> LogOffsets {
        self.log
    }

    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// Returns the leader epoch of the latest unclean election, if there was one and the partition has a leader.
    pub fn unclean_epoch(&self) -> Option<LeaderEpoch> {
        self.leadership.and_then(|leadership| leadership.unclean_epoch)
    }

    /// Returns whether this follower is receiving records on `stream`.
    pub fn is_streaming_on(&self, stream: StreamId) -> bool {
        self.phase == Phase::Streaming(stream)
    }

    /// Returns the leader epoch if consumers may read from this follower. See replication rule R13.
    pub fn readable_epoch(&self) -> Option<LeaderEpoch> {
        let leadership = self.leadership.filter(|it| it.is_in_isr && matches!(self.phase, Phase::Streaming(_)));
        leadership.map(|leadership| leadership.leader_epoch)
    }

    /// Returns whether this replica must flush its log before it may join the ISR. See replication rule R8.
    pub fn must_flush(&self) -> bool {
        self.leadership.is_some_and(|leadership| leadership.is_being_added)
    }

    /// Returns the offset up to which every replica is known to have compacted its log. Without a stream, this follower
    /// would not learn of a new replica, so it knows of no such offset. See replication rule R15.
    pub fn all_cleaned_to(&self) -> Offset {
        if matches!(self.phase, Phase::Streaming(_)) { self.all_cleaned_to } else { Offset(0) }
    }

    /// Returns whether this log may have records whose tombstones or transaction markers have expired on the leader.
    /// See replication rule R16.
    fn is_outdated(&self, leader_expired_to: Offset) -> bool {
        let leadership = self.leadership.expect("a partition with a replication stream should have a leader");

        // Since this leader accepted the log, it has kept the tombstones that the log lacks (R15). Removing the replica
        // would have ended that, but also the leader epoch.
        let is_accepted = self.matched_epoch == Some(leadership.leader_epoch);

        // A member of the ISR has all committed records, so it can end earlier only if the leader has estimated the
        // offset from the gaps in a mirror's records. It can be elected without a report, so it must not be emptied.
        if is_accepted || leadership.is_in_isr || Mutant::OutdatedLogContinued.is_enabled() {
            return false;
        }

        let has_records = self.log.log_start < self.log.end;
        has_records && self.log.end < leader_expired_to
    }

    /// Decides where to truncate a log that has diverged from the leader's, and whether that truncation is safe. See
    /// replication rules R2 and R3.
    fn on_diverged(&mut self, theirs: EpochEnd, epochs: &dyn EpochLookup, effects: &mut FollowerEffects) {
        let leadership = self.leadership.expect("a partition with a replication stream should have a leader");
        let to = truncation_point(theirs, self.log, epochs);
        if to >= self.log.end {
            // There is nothing to truncate, so an immediate retry would get the same response. Back off.
            return self.reopen(MAX_OPEN_BACKOFF_MS, effects);
        }

        // A cleanly elected leader has every committed record. If it lacks some of them, a guarantee has been broken
        // and this log may be their last copy, so stop and keep it (R3).
        let is_unclean = self.missed_unclean_election(leadership.unclean_epoch, epochs);
        if to < self.high_watermark && !is_unclean {
            self.phase = Phase::Faulted;
            let leader = leadership.leader;
            let leader_epoch = leadership.leader_epoch;
            let high_watermark = self.high_watermark;
            let fault = ReplicaFault::TruncationBelowHighWatermark { leader, leader_epoch, to, high_watermark };
            return effects.push(FollowerEffect::Fault(fault));
        }

        // Compaction may have removed a record because of a newer one that is now being truncated. Only the leader
        // still has the older record, so copy the whole log again. This can happen only after an unclean election, as
        // compaction sees only committed records. After a clean one, this replica may be electable and must keep its
        // log.
        let lacks_records = is_unclean && to < epochs.compacted_to();
        let restarts = to < self.log.log_start || lacks_records;
        let from = if restarts { self.log.log_start } else { to };
        let high_watermark = self.high_watermark;
        if from < high_watermark {
            effects.push(FollowerEffect::WarnCommittedTruncated { from, diverged_at: to, high_watermark });
        }

        // Lower the high watermark now, so that the old value is not persisted while the log is being truncated.
        self.high_watermark = high_watermark.min(to).max(self.log.log_start);

        // One truncation may not be enough, because the epoch that is then last can have diverged too. The follower
        // opens a new stream afterwards, which repeats the comparison.
        if restarts {
            return self.restart_at(to.min(self.log.log_start), effects);
        }
        self.phase = Phase::Truncating(to);
        effects.push(FollowerEffect::Truncate { to });
    }

    /// Empties a log that may have records which the leader lacks.
    fn restart_at(&mut self, log_start: Offset, effects: &mut FollowerEffects) {
        self.phase = Phase::Restarting { at: log_start, is_outdated: false };
        effects.push(FollowerEffect::RestartAt { log_start });
    }

    /// Returns whether an unclean leader election happened after this log last matched a leader's log. If the logs
    /// matched in `unclean_epoch` or later, any records lost in that election have already been truncated. See
    /// replication rule R3.
    fn missed_unclean_election(&self, unclean_epoch: Option<LeaderEpoch>, epochs: &dyn EpochLookup) -> bool {
        unclean_epoch > self.matched_epoch.max(epochs.last_epoch()) && !Mutant::UncleanElectionForgotten.is_enabled()
    }

    /// Raises the high watermark and log start offset to the leader's, up to the local log end. Never lowers them. See
    /// replication rule R5.
    fn apply_watermarks(&mut self, watermarks: Watermarks, effects: &mut FollowerEffects) {
        // The leader's high watermark can be beyond the end of a follower that is still catching up.
        let reached = self.log.end.min(watermarks.high_watermark);
        if reached > self.high_watermark {
            self.high_watermark = reached;
            effects.push(FollowerEffect::HighWatermark(reached));
        }

        // The leader's log start can be beyond this log too. Only records known to be committed here may be deleted.
        let log_start = watermarks.log_start.min(self.high_watermark);
        if log_start > self.log.log_start {
            effects.push(FollowerEffect::LogStart(log_start));
        }
        if watermarks.saved_start != SavedStart::NONE {
            effects.push(FollowerEffect::SaveStart(watermarks.saved_start));
        }

        // Unlike the other offsets, this one can decrease, for example when a replica is added.
        if watermarks.all_cleaned_to != self.all_cleaned_to {
            self.all_cleaned_to = watermarks.all_cleaned_to;
            effects.push(FollowerEffect::AllCleanedTo(watermarks.all_cleaned_to));
        }
    }

    fn acknowledge(&self, effects: &mut FollowerEffects) {
        if let Phase::Streaming(stream) = self.phase {
            effects.push(FollowerEffect::Ack(Ack { stream, offsets: self.log }));
        }
    }

    fn back_off(&mut self, max_ms: u64, effects: &mut FollowerEffects) {
        let backoff_ms = MIN_OPEN_BACKOFF_MS << self.rejections.min(16);
        self.rejections += 1;
        self.reopen(backoff_ms.min(max_ms), effects);
    }

    fn reopen(&mut self, ms: u64, effects: &mut FollowerEffects) {
        self.phase = Phase::Detached;
        effects.push(FollowerEffect::OpenAfter { ms });
    }
}

/// Returns the first offset at which this log may differ from the leader's log. Each log has an offset at which
/// `theirs.epoch` ends, and the result is the lower of the two.
///
/// Truncating to the high watermark would be unsafe. A follower's value lags, so two failovers in a row could lose
/// committed records (KIP-101, KIP-279). See replication rule R2.
fn truncation_point(theirs: EpochEnd, log: LogOffsets, epochs: &dyn EpochLookup) -> Offset {
    let ours = epochs.end_offset_for(theirs.epoch).map_or(log.log_start, |ours| ours.end);
    theirs.end.min(ours).min(log.end)
}
