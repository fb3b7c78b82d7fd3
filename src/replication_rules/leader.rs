//! The leader state machine. It decides when records are committed, manages the ISR and checks followers' logs.
//!
//! ```text
//!   proposing an ISR:
//!     Idle ──propose──▶ InFlight ──accepted──────────▶ Idle
//!      ▲                       ├───rejected, unknown──▶ Backoff ──backoff elapsed──▶ Idle
//!      │                       └───outdated───────────▶ Stopped
//!      └──── from any state, when metadata has a newer partition epoch
//! ```
//!
//! Within one `Leader`, the high watermark only increases, and never passes the reported end of a member of the maximal
//! ISR. At most one proposal is in flight. A replica named in a proposal with an unknown outcome counts as a member
//! until the partition epoch changes. Records are sent to followers by `replication_streams`.

use std::mem;

use super::effect::{Ack, FollowerId, LeaderEffect, OpenRequest, OpenResponse};
use super::follower::Follower;
use super::isr::{BrokerStatus, IsrPolicy, IsrProposal, ProposalOutcome, RemoteReplica, ReplicaInfo};
use super::{Durability, EpochEnd, EpochLookup, LogOffsets, StreamId};
use crate::base::ids::{BrokerEpoch, LeaderEpoch, NodeId, Offset, PartitionEpoch};
use crate::base::mutants::Mutant;
use crate::base::time::Millis;
use crate::metadata::partitions::effective_min_isr;

/// The output buffer for a leader's effects. The caller owns and reuses it.
pub type LeaderEffects = Vec<LeaderEffect>;

/// The delay before the next ISR proposal, after one was rejected or its outcome is unknown.
const PROPOSAL_BACKOFF_MS: u64 = 100;

/// The partition metadata that a leader needs, such as the leader epoch and the replicas.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeaderAssignment {
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: PartitionEpoch,
    /// The latest leader epoch whose leader was not known to have all committed records.
    pub unclean_epoch: Option<LeaderEpoch>,
    /// All replicas, including the leader.
    pub replicas: Vec<ReplicaInfo>,
    /// Whether the leader must confirm to the controller that the ISR has flushed every committed record. This is
    /// needed after a topic switches to `durability=fsync`, because records committed earlier may be unflushed.
    pub awaits_flush: bool,
}

/// The acknowledgement level of a produce request: Kafka's `acks` 0, 1 and -1.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Acks {
    None,
    Leader,
    All,
}

/// NOT_ENOUGH_REPLICAS: the ISR is too small to accept an append with `acks=all`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the partition has {in_sync} in-sync replica(s), but min.insync.replicas requires {required}")]
pub struct NotEnoughReplicas {
    pub in_sync: usize,
    pub required: usize,
}

/// OFFSET_NOT_AVAILABLE: a new leader does not know the latest committed offset yet (KIP-207).
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the new leader's high watermark {high_watermark} has not reached its epoch start offset {epoch_start}")]
pub struct OffsetNotAvailable {
    pub high_watermark: Offset,
    pub epoch_start: Offset,
}

/// A replica that leads its partition in one leader epoch.
#[derive(Clone, Debug)]
pub(crate) struct Leader {
    me: NodeId,
    my_broker_epoch: BrokerEpoch,
    leader_epoch: LeaderEpoch,
    partition_epoch: PartitionEpoch,
    unclean_epoch: Option<LeaderEpoch>,
    self_adding: bool,
    awaits_flush: bool,
    policy: IsrPolicy,
    log: LogOffsets,
    /// The log end offset when this leader epoch began.
    epoch_start: Offset,
    /// The high watermark when this leader epoch began.
    inherited_high_watermark: Offset,
    high_watermark: Offset,
    /// The offset up to which every replica is known to have compacted its log (R15).
    all_cleaned_to: Offset,
    /// The followers, sorted by id.
    followers: Vec<RemoteReplica>,
    proposal_state: ProposalState,
    attempt: u32,
    /// Whether an ISR change proposed in this partition epoch got no response, so the controller may still apply it.
    in_doubt: bool,
    wake_at: Option<Millis>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ProposalState {
    Idle,
    InFlight,
    Backoff {
        until: Millis,
    },
    /// The leader stops proposing ISR changes, because the controller has newer metadata and would reject them. See
    /// replication rule R10.
    Stopped,
}

impl Leader {
    /// Creates a leader that starts at the replica's last known high watermark. The caller must first add `(leader
    /// epoch, log end)` to the epoch cache and rebuild the producer state. See replication rule R14.
    pub(super) fn new(
        replica: Follower,
        me: NodeId,
        assignment: &LeaderAssignment,
        policy: IsrPolicy,
        now: Millis,
        effects: &mut LeaderEffects,
    ) -> Self {
        let log = replica.log();
        let high_watermark = replica.high_watermark();
        let local = assignment.replica(me);
        assert!(local.in_isr, "broker {me} was made leader without being in the ISR");
        let mut leader = Self {
            me,
            my_broker_epoch: local.status.broker_epoch,
            leader_epoch: assignment.leader_epoch,
            partition_epoch: assignment.partition_epoch,
            unclean_epoch: assignment.unclean_epoch,
            self_adding: local.adding,
            awaits_flush: assignment.awaits_flush,
            policy,
            log,
            epoch_start: log.end,
            inherited_high_watermark: high_watermark,
            high_watermark,
            all_cleaned_to: Offset(0),
            followers: assignment.followers(me).map(|replica| RemoteReplica::new(replica, log.end, now)).collect(),
            proposal_state: ProposalState::Idle,
            attempt: 0,
            in_doubt: false,
            wake_at: None,
        };
        leader.followers.sort_by_key(|follower| follower.id);
        leader.reevaluate(now, effects);
        leader
    }

    /// Converts this leader into a follower when its epoch ends. The caller handles waiting produce requests
    /// (`partition/roles/change.rs`), because the next leader may still commit their records.
    pub fn resign(self) -> Follower {
        Follower::after_leading(self.log, self.high_watermark, self.leader_epoch)
    }

    /// Checks that the ISR is large enough for an append with the given `acks`.
    pub fn may_append(&self, acks: Acks) -> Result<(), NotEnoughReplicas> {
        if acks == Acks::All && !self.has_enough_replicas() {
            return Err(NotEnoughReplicas { in_sync: self.isr_len(), required: self.effective_min_isr() });
        }
        Ok(())
    }

    /// Records that the log was written up to `end`.
    pub fn on_appended(&mut self, end: Offset, now: Millis, effects: &mut LeaderEffects) {
        assert!(end >= self.log.end, "an append moved the log end from {} back to {end}", self.log.end);

        // A follower of an idle partition sends no acknowledgements. Note that it was caught up until now, before the
        // log end moves, or the whole idle time would count as lag.
        for follower in &mut self.followers {
            follower.refresh_caught_up(self.log.end, now, &self.policy);
        }

        self.log.end = end;
        self.reevaluate(now, effects);
    }

    /// Records that the log was flushed up to `flushed_end`.
    pub fn on_flushed(&mut self, flushed_end: Offset, now: Millis, effects: &mut LeaderEffects) {
        assert!(flushed_end <= self.log.end, "leader flushed to {flushed_end}, past its log end {}", self.log.end);
        self.log.flushed_end = self.log.flushed_end.max(flushed_end);
        self.reevaluate(now, effects);
    }

    /// Records that the log was compacted up to `cleaned_to`.
    pub fn on_cleaned(&mut self, cleaned_to: Offset, effects: &mut LeaderEffects) {
        self.log.cleaned_to = cleaned_to;
        self.update_all_cleaned_to(effects);
    }

    /// Records that retention or DeleteRecords advanced the log start.
    pub fn on_log_start(&mut self, log_start: Offset) {
        assert!(log_start <= self.high_watermark, "the leader's log start {log_start} is past its high watermark");
        self.log.log_start = self.log.log_start.max(log_start);
    }

    /// Handles a follower's request to start replicating this partition. If the request has the current leader epoch
    /// and the follower's broker epoch is not stale, the follower's previous replication stream is closed.
    pub fn on_open(
        &mut self,
        from: FollowerId,
        request: &OpenRequest,
        epochs: &dyn EpochLookup,
        now: Millis,
        effects: &mut LeaderEffects,
    ) -> OpenResponse {
        // R1: the leader epochs must match, or another leader could change a log after the two were compared.
        if request.leader_epoch < self.leader_epoch {
            return OpenResponse::FencedLeaderEpoch;
        }
        if request.leader_epoch > self.leader_epoch {
            return OpenResponse::UnknownLeaderEpoch;
        }

        // Forget what the follower has acknowledged before its log is compared. It may have lost records since, or be
        // about to truncate them.
        let Some(follower) = self.followers.iter_mut().find(|follower| follower.id == from.id) else {
            return OpenResponse::NotReplica;
        };
        let Ok(displaced) = follower.reopen_as(from.broker_epoch) else { return OpenResponse::StaleBrokerEpoch };
        // Reject the stream that this request displaced. If the request was a late one from an abandoned connection,
        // the follower is still using that stream and must reopen it.
        effects.extend(displaced.map(LeaderEffect::RejectStream));

        // An acknowledgement is only an offset. It proves that the follower has the leader's records only if its log is
        // a prefix of the leader's, so no stream opens before that is true (R2).
        let is_unverifiable = request.needs_comparison && request.log_end == self.log.log_start;
        if request.log_end < self.log.log_start || is_unverifiable {
            return OpenResponse::OutOfRange { log_start: self.log.log_start };
        }

        // A follower that may be in the ISR was checked when it joined. It can be elected, so it must keep its offsets.
        let is_start_in_doubt = request.is_start_in_doubt && !follower.in_isr && !follower.proposed;
        if let Some(divergence) = find_divergence(&OpenRequest { is_start_in_doubt, ..*request }, self.log, epochs) {
            return OpenResponse::Diverged(divergence);
        }

        // The first acknowledgement will report the flushed and the compacted offset.
        let offsets = LogOffsets::new(request.log_start, request.log_end, request.log_start);
        follower.open(request.stream, offsets, self.log.end, now);
        if request.is_rebuilding {
            follower.resume_rebuild(self.log.end);
        }
        self.reevaluate(now, effects);

        let expired_to = epochs.expired_to();
        let log_start = self.log.log_start;
        OpenResponse::Ok { high_watermark: self.high_watermark, log_start, expired_to, is_damaged: false }
    }

    /// Handles a follower's acknowledgement of its log offsets.
    pub fn on_ack(&mut self, from: NodeId, ack: &Ack, now: Millis, effects: &mut LeaderEffects) {
        let log_end = self.log.end;
        let Some(follower) = self.followers.iter_mut().find(|follower| follower.id == from) else {
            return effects.push(LeaderEffect::RejectStream(ack.stream));
        };

        // An acknowledgement on an earlier stream may cover records that the follower has truncated or lost since.
        // Counting it could commit records that the follower lacks.
        if !follower.owns_stream(ack.stream) && !Mutant::AckOfOldStream.is_enabled() {
            return effects.push(LeaderEffect::RejectStream(ack.stream)); // a stale stream (R6)
        }
        if ack.offsets.end > log_end {
            follower.reset(); // the follower is ahead of the leader, so the logs must be compared again
            return effects.push(LeaderEffect::RejectStream(ack.stream));
        }

        follower.advance(ack.offsets, log_end, now, &self.policy);
        self.reevaluate(now, effects);
    }

    /// Handles a replication stream that was closed by its follower or lost its connection.
    pub fn on_stream_closed(&mut self, stream: StreamId, now: Millis, effects: &mut LeaderEffects) {
        if let Some(follower) = self.followers.iter_mut().find(|follower| follower.owns_stream(stream)) {
            follower.close();
            self.reevaluate(now, effects);
        }
    }

    /// Applies a partition or topic config change that keeps the leader epoch. Replication streams stay open.
    ///
    /// `assignment` and `policy` must come from the same metadata version. A leader that saw a smaller ISR before a
    /// larger min ISR would commit alone, while the controller still treats the removed replicas as electable (R7).
    pub fn on_partition_changed(
        &mut self,
        assignment: &LeaderAssignment,
        policy: IsrPolicy,
        now: Millis,
        effects: &mut LeaderEffects,
    ) {
        assert!(
            assignment.leader_epoch == self.leader_epoch,
            "the leader of epoch {current} must resign before it accepts leader epoch {new}",
            new = assignment.leader_epoch,
            current = self.leader_epoch
        );

        // Note who is caught up under the old policy. After a switch to `fsync`, only flushed records count, and a
        // follower needs time to flush before it can be called lagging.
        self.followers.iter_mut().for_each(|follower| follower.refresh_caught_up(self.log.end, now, &self.policy));
        self.policy = policy;
        if assignment.partition_epoch < self.partition_epoch {
            return self.reevaluate(now, effects); // a proposal's response had a newer partition epoch
        }

        // The leader epoch is the same, so the remaining followers keep their streams and acknowledgements (R11). Only
        // those whose broker has registered again, or whose replica was removed, lose them.
        let mut previous = mem::take(&mut self.followers);
        for replica in assignment.followers(self.me) {
            let index = previous.iter().position(|follower| follower.id == replica.id);
            let mut follower = match index {
                Some(index) => previous.swap_remove(index),
                None => RemoteReplica::new(replica, self.log.end, now),
            };
            follower.in_isr = replica.in_isr;
            follower.adding = replica.adding;
            effects.extend(follower.update_status(replica.status).map(LeaderEffect::RejectStream));
            self.followers.push(follower);
        }
        self.followers.sort_by_key(|follower| follower.id);
        effects.extend(previous.iter().filter_map(RemoteReplica::stream).map(LeaderEffect::RejectStream));

        self.self_adding = assignment.replica(self.me).adding;
        self.awaits_flush = assignment.awaits_flush;
        self.advance_partition_epoch(assignment.partition_epoch);
        self.reevaluate(now, effects);
    }

    /// Applies a change in a broker's status, such as a new registration, fencing, unfencing or shutdown.
    pub fn on_broker_changed(&mut self, id: NodeId, status: BrokerStatus, now: Millis, effects: &mut LeaderEffects) {
        if id == self.me {
            self.my_broker_epoch = status.broker_epoch;
        }
        if let Some(follower) = self.followers.iter_mut().find(|follower| follower.id == id) {
            effects.extend(follower.update_status(status).map(LeaderEffect::RejectStream));
        }
        self.reevaluate(now, effects);
    }

    /// Handles the outcome of a proposed ISR change. The caller must first pass the metadata with the controller's
    /// decision to `on_partition_changed`. Outcomes from earlier leader epochs are ignored. A late response to an
    /// earlier attempt is also ignored, unless its partition epoch is newer than the leader's.
    pub fn on_proposal_outcome(
        &mut self,
        proposal: &IsrProposal,
        outcome: ProposalOutcome,
        now: Millis,
        effects: &mut LeaderEffects,
    ) {
        if proposal.leader_epoch != self.leader_epoch {
            return;
        }

        let expected = proposal.attempt == self.attempt && self.proposal_state == ProposalState::InFlight;
        match outcome {
            // A newer partition epoch is the controller's committed state, whichever attempt brought it about.
            ProposalOutcome::Accepted { partition_epoch, isr } if partition_epoch > self.partition_epoch => {
                for follower in &mut self.followers {
                    follower.in_isr = isr.contains(&follower.id);
                }
                self.awaits_flush &= !proposal.flushed;
                self.advance_partition_epoch(partition_epoch);
            }
            _ if !expected => return,
            ProposalOutcome::Outdated => self.proposal_state = ProposalState::Stopped,
            ProposalOutcome::Accepted { .. } => self.back_off(now),
            ProposalOutcome::Rejected => {
                // An earlier attempt that got no response may still add the replicas it named.
                self.clear_proposed_unless(self.in_doubt);
                self.back_off(now);
            }
            // The controller may have made the proposed replicas electable, so commits keep waiting for them.
            ProposalOutcome::Unknown => {
                self.in_doubt = true;
                self.back_off(now);
            }
        }
        self.reevaluate(now, effects);
    }

    /// Handles the expiry of the timer that this leader requested with a `WakeAt` effect.
    pub fn tick(&mut self, now: Millis, effects: &mut LeaderEffects) {
        if self.wake_at.is_some_and(|at| at <= now) {
            self.wake_at = None;
        }
        self.reevaluate(now, effects);
    }

    /// Returns the time at which this leader needs its next `tick`.
    pub(crate) fn wake_at(&self) -> Option<Millis> {
        self.wake_at
    }

    /// Returns whether other replicas could take over as leader, but this leader has lost contact with all of them. The
    /// candidates are the other ISR members. If there are none and min ISR is above 1, every follower is a candidate,
    /// because any of them may be an eligible leader replica (KIP-966).
    pub fn is_isolated(&self) -> bool {
        let is_alone = self.isr_len() == 1;
        let may_be_in_elr = is_alone && self.effective_min_isr() > 1;
        let mut candidates = self.followers.iter().filter(|follower| follower.in_isr || may_be_in_elr).peekable();
        candidates.peek().is_some() && !candidates.any(RemoteReplica::is_live)
    }

    /// Returns whether a throttle may delay the records on this replication stream.
    ///
    /// Only moves and rebuilds are throttled. A follower that has merely fallen behind would never return to the ISR if
    /// its partition were written faster than the throttle allows.
    ///
    /// A throttle must never delay a commit. That exempts a follower for which the high watermark waits. It also
    /// exempts all followers while the ISR is too small, because nothing is committed until one of them has caught up.
    pub fn may_throttle(&self, stream: StreamId, now: Millis) -> bool {
        let is_awaited = |f: &RemoteReplica| f.holds_high_watermark(self.log.end, now, &self.policy);
        let follower = self.followers.iter().find(|follower| follower.owns_stream(stream));
        self.has_enough_replicas() && follower.is_some_and(|follower| follower.is_copying() && !is_awaited(follower))
    }

    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.leader_epoch
    }

    pub fn has_committed_in_own_epoch(&self) -> bool {
        self.high_watermark > self.inherited_high_watermark
    }

    /// Returns the leader epoch of the latest unclean election. The log may lack committed records that followed any
    /// batch of an earlier epoch.
    pub fn unclean_epoch(&self) -> Option<LeaderEpoch> {
        self.unclean_epoch
    }

    #[cfg(test)]
    pub fn partition_epoch(&self) -> PartitionEpoch {
        self.partition_epoch
    }

    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// Returns the ISR that the controller has confirmed, sorted by broker id.
    #[cfg(test)]
    pub fn isr(&self) -> Vec<NodeId> {
        let mut isr: Vec<_> = self.followers.iter().filter(|f| f.in_isr).map(|f| f.id).chain([self.me]).collect();
        isr.sort();
        isr
    }

    /// Returns the offset up to which every replica is known to have compacted its log. See replication rule R15.
    pub fn all_cleaned_to(&self) -> Offset {
        self.all_cleaned_to
    }

    /// Returns whether the ISR is too small for the high watermark to advance.
    #[cfg(test)]
    pub fn is_under_min_isr(&self) -> bool {
        !self.has_enough_replicas()
    }

    /// Returns the offset for ListOffsets(LATEST). Fails until the high watermark reaches the start of this leader
    /// epoch, because an earlier leader may have returned a higher offset (KIP-207). See replication rule R14.
    pub fn latest_offset(&self) -> Result<Offset, OffsetNotAvailable> {
        if self.high_watermark < self.epoch_start {
            return Err(OffsetNotAvailable { high_watermark: self.high_watermark, epoch_start: self.epoch_start });
        }
        Ok(self.high_watermark)
    }

    /// Returns the log end, the start of this leader epoch, and the log ends that followers have reported in it.
    pub fn progress(&self) -> (Offset, Offset, Vec<(NodeId, Offset)>) {
        let ends = self.followers.iter().filter_map(|follower| Some((follower.id, follower.offsets()?.end)));
        (self.log.end, self.epoch_start, ends.collect())
    }

    /// Returns all other replicas, whether or not they are in sync.
    pub(crate) fn follower_ids(&self) -> impl Iterator<Item = NodeId> {
        self.followers.iter().map(|follower| follower.id)
    }

    /// Returns the live ISR members that have `offset` in their logs, or will append it next.
    pub fn followers_with(&self, offset: Offset) -> impl Iterator<Item = NodeId> {
        let has_offset = move |log: LogOffsets| (log.log_start..=log.end).contains(&offset);
        let is_usable = move |it: &&RemoteReplica| it.in_isr && it.is_live() && it.offsets().is_some_and(has_offset);
        self.followers.iter().filter(is_usable).map(|follower| follower.id)
    }

    /// Returns the low watermark for DeleteRecords: the lowest log start among the leader and its live followers.
    pub fn low_watermark(&self) -> Offset {
        let live = self.followers.iter().filter(|follower| follower.is_live()).filter_map(RemoteReplica::offsets);
        live.map(|offsets| offsets.log_start).fold(self.log.log_start, Offset::min)
    }

    /// Updates the ISR and then the high watermark after each event. This order makes commits wait for new ISR members.
    fn reevaluate(&mut self, now: Millis, effects: &mut LeaderEffects) {
        self.maybe_change_isr(now, effects);
        self.advance_high_watermark(now, effects);
        self.update_all_cleaned_to(effects);
        self.schedule_wake(now, effects);
    }

    /// Finds the lowest compacted offset among all replicas. Those outside the ISR count too, because they can return
    /// with the records that a tombstone deletes. See replication rule R15.
    fn update_all_cleaned_to(&mut self, effects: &mut LeaderEffects) {
        let is_counted = |follower: &&RemoteReplica| follower.in_isr || !Mutant::TombstoneNotAwaited.is_enabled();
        let cleaned_to =
            |log: LogOffsets| if Mutant::SlowCleanerIgnored.is_enabled() { log.end } else { log.cleaned_to };
        let followers = self.followers.iter().filter(is_counted);
        let reported = followers.map(|follower| follower.offsets().map_or(Offset(0), cleaned_to));
        let lowest = reported.fold(cleaned_to(self.log), Offset::min);
        if lowest != self.all_cleaned_to {
            self.all_cleaned_to = lowest;
            effects.push(LeaderEffect::AllCleanedTo(lowest));
        }
    }

    /// Raises the high watermark to the lowest log end among current and joining ISR members, if min ISR is met. See
    /// replication rule R7.
    fn advance_high_watermark(&mut self, now: Millis, effects: &mut LeaderEffects) {
        // The controller treats the replicas that left a too small ISR as complete (the ELR). That holds only if
        // nothing is committed without them, not even a record written with `acks=1`.
        if !self.has_enough_replicas() {
            return;
        }

        // A record is committed once every replica that could be elected has it. That includes a proposed member, which
        // the controller may already have added to the ISR.
        let mut committed = self.policy.durability.durable_end(self.log.end, self.log.flushed_end);
        for follower in &self.followers {
            if follower.holds_high_watermark(self.log.end, now, &self.policy) {
                let Some(end) = follower.acked_end(&self.policy) else { return }; // it has not reported its log end yet
                committed = committed.min(end);
            }
        }

        // The minimum can be below the high watermark, for example while a follower is about to join. Consumers may
        // have read up to the high watermark, so it never moves back.
        if committed > self.high_watermark {
            self.high_watermark = committed;
            effects.push(LeaderEffect::HighWatermark(committed));
        }
    }

    /// Returns whether the ISR has at least min ISR members. A smaller ISR commits nothing, so replicas that leave it
    /// still have every committed record (KIP-966). Min ISR is capped at the replica count. That count excludes
    /// replicas being added, so that adding a replica to a single-replica topic does not block writes.
    fn has_enough_replicas(&self) -> bool {
        self.isr_len() >= self.effective_min_isr() || Mutant::MinIsrSkipped.is_enabled()
    }

    fn effective_min_isr(&self) -> usize {
        let local = usize::from(!self.self_adding);
        let existing = local + self.followers.iter().filter(|follower| !follower.adding).count();
        effective_min_isr(self.policy.min_insync_replicas, existing)
    }

    fn isr_len(&self) -> usize {
        1 + self.followers.iter().filter(|follower| follower.in_isr).count()
    }

    /// Proposes an ISR change to the controller if needed, like Kafka's `maybeShrinkIsr` and `maybeExpandIsr`. Proposes
    /// nothing while an earlier proposal is in flight, during a backoff, or while the leader's metadata is stale. See
    /// replication rules R8 and R9 and R10.
    fn maybe_change_isr(&mut self, now: Millis, effects: &mut LeaderEffects) {
        let committed = self.max_committed();
        for follower in &mut self.followers {
            follower.update_flush_target(committed, self.log.end, now, &self.policy);
        }

        match self.proposal_state {
            ProposalState::InFlight | ProposalState::Stopped => return,
            ProposalState::Backoff { until } if now < until => return,
            ProposalState::Backoff { .. } | ProposalState::Idle => self.proposal_state = ProposalState::Idle,
        }

        // A follower that is still marked as proposed holds back the high watermark until the partition epoch changes.
        // A proposal is then needed even if the ISR stays the same, because it raises that epoch.
        let unchanged = |f: &RemoteReplica| self.belongs(f, now) == f.in_isr && !f.proposed;
        let has_flushed = self.awaits_flush && self.is_flushed(|follower| follower.in_isr);
        if self.followers.iter().all(unchanged) && !has_flushed {
            return;
        }
        self.propose(now, effects);
    }

    fn belongs(&self, follower: &RemoteReplica, now: Millis) -> bool {
        if follower.in_isr {
            return follower.in_sync(self.log.end, now, &self.policy);
        }
        let min_end = match Mutant::JoinBelowEpochStart.is_enabled() {
            true => self.high_watermark,
            false => self.max_committed(),
        };
        follower.may_join(min_end, self.log.end, now, &self.policy) && follower.has_reached_flush_target()
    }

    /// Returns an upper bound on the committed offset. An earlier leader may have committed up to this epoch's start.
    fn max_committed(&self) -> Offset {
        self.high_watermark.max(self.epoch_start)
    }

    /// Returns whether all possibly committed records are flushed on the leader and on each follower that matches
    /// `filter`. Always false unless durability is `fsync`.
    fn is_flushed(&self, filter: impl Fn(&RemoteReplica) -> bool) -> bool {
        let committed = self.max_committed();
        self.policy.durability == Durability::Fsync
            && self.log.flushed_end >= committed
            && self.followers.iter().filter(|f| filter(f)).all(|f| f.has_flushed(committed))
    }

    fn propose(&mut self, now: Millis, effects: &mut LeaderEffects) {
        // The controller can elect a new member before this leader gets the response, so commits wait for it from now
        // on. A lagging member is the opposite case: it stays electable, and is waited for, until its removal is
        // confirmed.
        let mut isr = vec![(self.me, self.my_broker_epoch)];
        for index in 0..self.followers.len() {
            if self.belongs(&self.followers[index], now) {
                let follower = &mut self.followers[index];
                follower.proposed |= !follower.in_isr;
                isr.push((follower.id, follower.status.broker_epoch));
            }
        }
        isr.sort();

        let stays = |follower: &RemoteReplica| isr.iter().any(|(id, _)| *id == follower.id);
        let lagging = self.followers.iter().filter(|f| f.in_isr && !stays(f)).map(|f| f.id).collect();
        let flushed = self.is_flushed(stays);

        self.attempt += 1;
        self.proposal_state = ProposalState::InFlight;
        let attempt = self.attempt;
        let leader_epoch = self.leader_epoch;
        let partition_epoch = self.partition_epoch;
        let proposal = IsrProposal { attempt, leader_epoch, partition_epoch, isr, lagging, flushed };
        effects.push(LeaderEffect::ProposeIsr(proposal));
    }

    /// Advances the partition epoch. ISR proposals from earlier partition epochs can no longer be applied.
    fn advance_partition_epoch(&mut self, partition_epoch: PartitionEpoch) {
        if partition_epoch > self.partition_epoch {
            self.partition_epoch = partition_epoch;
            self.proposal_state = ProposalState::Idle;
            self.in_doubt = false;
            self.clear_proposed_unless(false);
        }
    }

    fn clear_proposed_unless(&mut self, in_doubt: bool) {
        for follower in &mut self.followers {
            follower.proposed &= in_doubt;
        }
    }

    fn back_off(&mut self, now: Millis) {
        self.proposal_state = ProposalState::Backoff { until: now.plus(PROPOSAL_BACKOFF_MS) };
    }

    /// Sets a timer for when a follower would lag too long or an ISR change may be retried. Idle partitions need none.
    fn schedule_wake(&mut self, now: Millis, effects: &mut LeaderEffects) {
        let lag_deadline = |follower: &RemoteReplica| match follower.in_isr || follower.is_live() {
            true => follower.lag_deadline(self.log.end, &self.policy).filter(|at| *at > now),
            false => None,
        };
        let backoff_end = match self.proposal_state {
            ProposalState::Backoff { until } => Some(until),
            _ => None,
        };
        let next = self.followers.iter().filter_map(lag_deadline).chain(backoff_end).min();
        let Some(next) = next else { return };
        if self.wake_at.is_none_or(|at| next < at) {
            self.wake_at = Some(next);
            effects.push(LeaderEffect::WakeAt(next));
        }
    }
}

impl LeaderAssignment {
    fn replica(&self, id: NodeId) -> &ReplicaInfo {
        let found = self.replicas.iter().find(|replica| replica.id == id);
        found.expect("the leader must be one of the partition's replicas")
    }

    fn followers(&self, me: NodeId) -> impl Iterator<Item = &ReplicaInfo> {
        self.replicas.iter().filter(move |replica| replica.id != me)
    }
}

/// Returns where the follower's log diverges from the leader's, or `None` if it does not. See replication rule R2.
fn find_divergence(request: &OpenRequest, log: LogOffsets, epochs: &dyn EpochLookup) -> Option<EpochEnd> {
    let Some(last_epoch) = request.last_epoch else {
        // An empty log has no records to compare. It diverges if it starts past the leader's log end, or if the leader
        // may have written other records at the offsets that it has deleted. It would lose those once it leads.
        let end = if request.is_start_in_doubt { log.log_start } else { log.end };
        return (request.log_end > end).then_some(EpochEnd { epoch: LeaderEpoch(-1), end });
    };

    // If the leader only has later epochs, all of the follower's records past the leader's log start diverge.
    let unknown = EpochEnd { epoch: last_epoch, end: log.log_start };
    let ours = epochs.end_offset_for(last_epoch).unwrap_or(unknown);

    // Each epoch has one leader, so two logs with a record of the same epoch at the same offset match up to there. That
    // fails if the leader never had the follower's last epoch, or has fewer records of it.
    let prefix = ours.epoch == last_epoch && request.log_end <= ours.end;
    (!prefix).then_some(ours)
}
