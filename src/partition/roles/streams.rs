//! Both ends of a replication stream. The leader accepts streams and supplies the records to send. The follower opens
//! a stream and appends its records.
//!
//! Nothing is sent under the partition lock. A partition with new data adds itself once to the send queue of each
//! follower's connection. When the connection is ready, it calls `pull` to get everything that has accumulated.

use std::sync::Arc;

use crate::base::ids::{LeaderEpoch, NodeId, Offset};
use crate::base::time::Millis;
use crate::log::{ColdRead, EpochStart, LogRead, LogSlice, ReadOutcome, ReadRequest};
use crate::partition::effects::{PartitionEffect, PostUnlock};
use crate::partition::state::{FollowerState, LeaderStream, LogEpochs, Partition, PartitionInner, Role};
use crate::partition::{AckSink, PartitionError, SendQueue};
use crate::record::Batch;
use crate::replication_rules::StreamId;
use crate::replication_rules::effect::{Ack, FollowerEffect, FollowerId, LeaderEffect, OpenRequest, OpenResponse};
use crate::replication_rules::follower::{DataAction, DataHeader, Watermarks};

/// The size to which a leader's cache of recent records shrinks once they are committed. It is small so that appends
/// keep reusing memory that is in the CPU cache. Consumers read older records from the page cache.
const MAX_COMMITTED_TAIL_BYTES: usize = 64 * 1024;

/// The next records and watermarks to send on a replication stream.
pub(crate) struct OutgoingData {
    pub leader_epoch: LeaderEpoch,
    pub base_offset: Offset,
    /// See [`DataHeader::compacted_to`].
    pub compacted_to: Offset,
    pub marks: Watermarks,
    /// Whole batches from `base_offset`. If they still have to be read from disk, the caller must call `mark_sent`
    /// after reading them.
    pub records: ReadOutcome,
    pub check: ReadCheck,
}

/// What the leader needs to know to notice damage in the records that it reads for a follower.
#[derive(Clone, Copy)]
pub(crate) struct ReadCheck {
    /// The version of the log when the read started.
    version: u64,
    /// Whether to verify the checksums, which the leader does only for the first records of a stream. A follower that
    /// receives a corrupt batch reopens its stream, so the leader then finds that batch too.
    verifies_checksums: bool,
}

/// A pending read of records for a follower, and the message to fill with the records.
type PendingPull = (LogRead, OutgoingData);

impl Partition {
    /// Handles a follower's request for a stream. On success, also returns the leader epochs of the records to send.
    pub(crate) fn on_open(
        self: &Arc<Self>,
        from: FollowerId,
        open: &OpenRequest,
        queue: &Arc<SendQueue>,
    ) -> (OpenResponse, Vec<EpochStart>) {
        let now = self.context.now();
        self.with_state(|state, effects| {
            if state.must_delay_open(open) {
                return (OpenResponse::NotReady, Vec::new());
            }
            let log_start = state.watermarks().log_start;
            let Role::Leading(leader) = &mut state.role else { return (OpenResponse::NotLeader, Vec::new()) };
            let opened = leader.core.on_open(from, open, &LogEpochs(&state.log), now, &mut leader.effects);
            let OpenResponse::Ok { high_watermark, expired_to, .. } = opened else { return (opened, Vec::new()) };

            // The follower's log matches this one up to its end (R2), so sending starts there.
            leader.streams.push(LeaderStream {
                id: open.stream,
                queue: Arc::clone(queue),
                opened_at: open.log_end,
                sent_end: open.log_end,
                sent: Watermarks::new(high_watermark, log_start),
                is_queued: false,
                are_marks_queued: false,
            });

            // The follower does not request records. If it is behind, queue the stream now, because there may be no
            // further append to do so.
            state.notify_followers(self, effects);
            let accepted = OpenResponse::Ok { high_watermark, log_start, expired_to, is_damaged: self.is_damaged() };
            (accepted, state.log.epochs_from(open.log_end))
        })
    }

    pub(crate) fn on_ack(self: &Arc<Self>, from: NodeId, ack: &Ack) {
        let now = self.context.now();
        self.with_state(|state, effects| match &mut state.role {
            Role::Leading(leader) => leader.core.on_ack(from, ack, now, &mut leader.effects),
            _ => effects.reject_stream(ack.stream),
        });
    }

    /// Removes a stream that the follower closed or whose connection ended.
    pub(crate) fn on_follower_stream_closed(self: &Arc<Self>, stream: StreamId) {
        let now = self.context.now();
        self.with_state(|state, _| {
            if let Role::Leading(leader) = &mut state.role {
                leader.streams.retain(|open| open.id != stream);
                leader.core.on_stream_closed(stream, now, &mut leader.effects);
            }
        });
    }

    /// Returns whether the stream's records can be delayed without delaying a commit.
    pub(crate) fn may_throttle(&self, stream: StreamId) -> bool {
        matches!(&self.lock().role, Role::Leading(leader) if leader.core.may_throttle(stream, self.context.now()))
    }

    /// Returns the next data to send on `stream`, or `None` if the stream is closed or up to date.
    pub(crate) fn pull(
        self: &Arc<Self>,
        stream: StreamId,
        max_bytes: usize,
    ) -> Result<Option<OutgoingData>, PartitionError> {
        let Some((reading, data)) = self.begin_pull(stream, max_bytes)? else { return Ok(None) };
        let records = self.finish_read(reading, data.check.version)?;

        // The end of a read that must wait for the disk is not known yet. The caller advances the stream for such a
        // read, after `finish_pull`.
        if let ReadOutcome::Ready(slice) = &records {
            self.check_outgoing(slice, data.check)?;
            self.mark_sent(stream, slice.next);
        }
        Ok(Some(OutgoingData { records, ..data }))
    }

    /// Finishes a read that `pull` could not serve from the page cache. Blocks on disk I/O.
    pub(crate) fn finish_pull(&self, read: ColdRead, check: ReadCheck) -> Result<LogSlice, PartitionError> {
        let slice = read.run().map_err(|error| self.on_read_failed(check.version, error))?;
        self.check_outgoing(&slice, check)?;
        Ok(slice)
    }

    fn check_outgoing(&self, slice: &LogSlice, check: ReadCheck) -> Result<(), PartitionError> {
        if check.verifies_checksums {
            self.verify_batches(check.version, slice)?;
        }
        Ok(())
    }

    /// Locates a stream's unsent records under the lock. The records are read after the lock is released.
    fn begin_pull(&self, stream: StreamId, max_bytes: usize) -> Result<Option<PendingPull>, PartitionError> {
        let mut state = self.lock();
        let state = &mut *state;
        let marks = state.watermarks();
        let Role::Leading(leader) = &mut state.role else { return Ok(None) };
        let Some(open) = leader.streams.iter_mut().find(|open| open.id == stream) else { return Ok(None) };
        let leader_epoch = leader.core.leader_epoch();
        let base_offset = open.sent_end;
        let until = state.log.log_end();

        // Clear the flag under the same lock as this check. Otherwise an append in between would find the stream still
        // queued, and its records would not be sent until the next append.
        if marks == open.sent && base_offset >= until {
            open.is_queued = false;
            return Ok(None);
        }

        let request = ReadRequest { from: base_offset, until, max_bytes, at_least_one: true };
        let reading = state.log.read(&request).map_err(|error| self.on_locked_read_failed(error))?;
        let verifies_checksums = base_offset == open.opened_at && matches!(reading, LogRead::File(_));
        let check = ReadCheck { version: state.log.version(), verifies_checksums };

        // A follower that copies compacted records must know that, as if it had compacted them itself. A reopened log
        // only guesses the offset, and a guess that covered uncommitted records could empty a complete replica.
        let compacted_to = state.log.compacted_to().min(marks.high_watermark);
        let compacted_to = if base_offset < compacted_to { compacted_to } else { Offset(0) };

        // The records are only a placeholder, which `pull` replaces after it has read them without the lock.
        open.sent = marks;
        let records = ReadOutcome::Ready(LogSlice::empty(base_offset));
        Ok(Some((reading, OutgoingData { leader_epoch, base_offset, compacted_to, marks, records, check })))
    }

    /// Returns the watermarks to send on `stream`, unless they have been sent or will be sent with records.
    pub(crate) fn pull_watermarks(&self, stream: StreamId) -> Option<Watermarks> {
        let mut state = self.lock();
        let marks = state.watermarks();
        let Role::Leading(leader) = &mut state.role else { return None };
        let open = leader.streams.iter_mut().find(|open| open.id == stream)?;
        open.are_marks_queued = false;
        (!open.is_queued && std::mem::replace(&mut open.sent, marks) != marks).then_some(marks)
    }

    /// Notes that all records before `end` were sent on `stream`, and queues the stream again if it has more to send.
    pub(crate) fn mark_sent(self: &Arc<Self>, stream: StreamId, end: Offset) {
        self.with_state(|state, effects| {
            if let Role::Leading(leader) = &mut state.role
                && let Some(open) = leader.streams.iter_mut().find(|open| open.id == stream)
            {
                open.sent_end = end;
                open.is_queued = false;
            }

            // An append during the read found the stream already queued and did nothing, so look for its records now.
            state.notify_followers(self, effects);
        });
    }

    /// Returns the leader's node id and epoch, if this replica is following a leader.
    pub fn leader(&self) -> Option<(NodeId, LeaderEpoch)> {
        let state = self.lock();
        state.leader_hint.filter(|_| matches!(state.role, Role::Following(_)))
    }

    /// Returns the leader epoch of the latest unclean election, if there was one and this replica leads, follows or is
    /// waiting to lead.
    pub(crate) fn unclean_epoch(&self) -> Option<LeaderEpoch> {
        let state = self.lock();
        if let Some(assignment) = &state.awaited_lead {
            return assignment.unclean_epoch;
        }
        match &state.role {
            Role::Leading(leader) => leader.core.unclean_epoch(),
            Role::Following(follower) => follower.core.unclean_epoch(),
            _ => None,
        }
    }

    /// Marks a newly opened log as the replacement of a lost one, so that its leaders can throttle the copy.
    pub(crate) fn mark_rebuilding(&self) {
        self.lock().follower().core.mark_rebuilding();
    }

    /// Returns the `Open` request to send to the leader for `stream`, or `None` if no stream should be opened now.
    /// The stream's acknowledgements go to `acks`.
    pub fn open(self: &Arc<Self>, stream: StreamId, acks: Arc<dyn AckSink>) -> Option<OpenRequest> {
        self.with_state(|state, effects| {
            // An earlier truncation must be durable before new records follow it. Until then, a power loss can bring
            // back the records that it removed.
            let can_follow = matches!(state.role, Role::Following(_)) && !state.is_disk_full;
            if !can_follow || state.is_saving_expiry || state.defer_open(self, effects) {
                return None;
            }

            // T6: the log must have the producer state of the records before it, before any others follow them.
            if state.lacks_start_state() {
                state.request_restart(self, effects);
                return None;
            }

            let pause_ms = state.follow_after.ms_since(self.context.now());
            if pause_ms > 0 {
                effects.push(PartitionEffect::Open(Arc::clone(self), pause_ms));
                return None;
            }

            let Role::Following(follower) = &mut state.role else { return None };
            let open = follower.core.open(stream, &LogEpochs(&state.log))?;
            follower.acks = Some(acks);
            Some(state.complete_open(open))
        })
    }

    /// Handles the leader's response to an `Open`. `epochs` lists the leader epochs of the records that will follow.
    /// Returns whether this replica now accepts records on the stream.
    pub fn on_opened(self: &Arc<Self>, stream: StreamId, opened: OpenResponse, epochs: Vec<EpochStart>) -> bool {
        self.with_state(|state, _| {
            let Role::Following(follower) = &mut state.role else { return false };
            let high_watermark = follower.core.high_watermark();
            follower.core.on_opened(stream, opened, &LogEpochs(&state.log), &mut follower.effects);

            // The response may be a rejection, or belong to an older stream. It describes the next records only if this
            // stream is now running.
            let is_streaming = follower.core.is_streaming_on(stream);
            if is_streaming && let OpenResponse::Ok { expired_to, .. } = opened {
                state.log.inherit_expiry(expired_to);
                state.log.expect_epochs(epochs);
                state.log.store_epochs_if_needed(high_watermark);
            }
            is_streaming
        })
    }

    /// Lets a follower replicate again after a [`PartitionEffect::SaveExpiry`] is done.
    pub fn on_expiry_saved(self: &Arc<Self>) {
        self.with_state(|state, effects| {
            state.is_saving_expiry = false;
            if matches!(state.role, Role::Following(_)) {
                effects.push(PartitionEffect::Open(Arc::clone(self), 0));
            }
        });
    }

    /// Appends batches received from the leader.
    pub fn on_data(
        self: &Arc<Self>,
        data: &DataHeader,
        marks: Watermarks,
        batches: &[Batch],
    ) -> Result<(), PartitionError> {
        let moment = self.context.moment();
        self.with_state(|state, effects| {
            let Role::Following(follower) = &mut state.role else { return Ok(()) };

            // The state machine accepts only records that come from the current leader epoch and stream, and that start
            // at the log end (R4). Any others could make this log differ from the leader's.
            if follower.core.on_data(data, &mut follower.effects) == DataAction::Append {
                let appended = state.log.append_as_follower(batches, moment.wall);
                state.log.assume_compacted_to(data.compacted_to);
                state.on_appended(self, appended, batches, marks, moment, effects)?;
            }
            Ok(())
        })
    }

    pub(crate) fn on_watermarks(self: &Arc<Self>, stream: StreamId, marks: Watermarks) {
        self.with_state(|state, _| {
            if let Role::Following(follower) = &mut state.role {
                follower.core.on_watermarks(stream, marks, &mut follower.effects);
            }
        });
    }

    /// Notifies the follower state machine that its stream ended or was rejected by the leader.
    pub(crate) fn on_leader_stream_closed(self: &Arc<Self>, stream: StreamId) {
        self.with_state(|state, _| {
            if let Role::Following(follower) = &mut state.role {
                follower.core.on_stream_closed(stream, &mut follower.effects);
            }
        });
    }
}

impl PartitionInner {
    /// Adds every stream that has unsent records or watermarks to its connection's send queue.
    pub(crate) fn notify_followers(&mut self, partition: &Arc<Partition>, effects: &mut PostUnlock) {
        let marks = self.watermarks();
        let Role::Leading(leader) = &mut self.role else { return };
        let end = self.log.log_end();

        // A stream that is already queued will get the latest data when it is pulled. Records carry the watermarks, so
        // those are sent separately only if there are no records to send.
        for open in leader.streams.iter_mut().filter(|open| !open.is_queued) {
            if open.sent_end < end {
                open.is_queued = true;
                effects.send_records(open, partition);
            } else if open.sent != marks && !open.are_marks_queued {
                open.are_marks_queued = true;
                effects.send_watermarks(open, partition);
            }
        }
    }

    pub(crate) fn run_leader_effects(&mut self, partition: &Arc<Partition>, effects: &mut PostUnlock) {
        let Role::Leading(leader) = &mut self.role else {
            // Consumers and standby coordinators read from a follower through the page cache.
            return self.tail.limit(&mut self.log, 0);
        };
        let mut pending = std::mem::take(&mut leader.effects);
        for effect in pending.drain(..) {
            self.run_leader_effect(partition, effect, effects);
        }
        if let Role::Leading(leader) = &mut self.role {
            leader.effects = pending; // reuse the allocation
            self.log.evict_committed_tail(leader.core.high_watermark(), MAX_COMMITTED_TAIL_BYTES);
            let max_bytes = if leader.streams.is_empty() { MAX_COMMITTED_TAIL_BYTES } else { usize::MAX };
            self.tail.limit(&mut self.log, max_bytes);
        }
    }

    /// Makes the followers that have records due open new streams, if this replica leads.
    pub(in crate::partition) fn reject_lagging_streams(&mut self, now: Millis) {
        let Role::Leading(leader) = &mut self.role else { return };
        for stream in leader.streams.iter().filter(|stream| stream.sent_end < self.log.log_end()) {
            leader.core.on_stream_closed(stream.id, now, &mut leader.effects);
            leader.effects.push(LeaderEffect::RejectStream(stream.id));
        }
    }

    fn run_leader_effect(&mut self, partition: &Arc<Partition>, effect: LeaderEffect, effects: &mut PostUnlock) {
        match effect {
            LeaderEffect::HighWatermark(committed) => {
                self.on_high_watermark(committed, effects);
                self.notify_followers(partition, effects);
            }
            LeaderEffect::AllCleanedTo(offset) => {
                self.on_all_cleaned(offset, partition.context.now());
                self.notify_followers(partition, effects);
            }
            LeaderEffect::ProposeIsr(proposal) => {
                effects.push(PartitionEffect::Propose(Arc::clone(partition), proposal));
            }
            LeaderEffect::WakeAt(at) => effects.push(PartitionEffect::WakeAt(Arc::clone(partition), at)),
            LeaderEffect::RejectStream(stream) => {
                if let Role::Leading(leader) = &mut self.role {
                    leader.streams.retain(|open| open.id != stream);
                }
                effects.reject_stream(stream);
            }
        }
    }

    pub(crate) fn follower(&mut self) -> &mut FollowerState {
        match &mut self.role {
            Role::Following(follower) => follower,
            _ => unreachable!("a replica that is not the leader must be a follower"),
        }
    }

    pub(crate) fn run_follower_effects(&mut self, partition: &Arc<Partition>, effects: &mut PostUnlock) {
        // Running an effect can report back to the state machine, which may then add further effects.
        while let Role::Following(follower) = &mut self.role
            && !follower.effects.is_empty()
        {
            for effect in std::mem::take(&mut follower.effects) {
                self.run_follower_effect(partition, effect, effects);
            }
        }
    }

    fn run_follower_effect(&mut self, partition: &Arc<Partition>, effect: FollowerEffect, effects: &mut PostUnlock) {
        match effect {
            FollowerEffect::OpenAfter { ms } => {
                self.wake_follower_readers(effects);
                effects.push(PartitionEffect::Open(Arc::clone(partition), ms));
            }
            // A truncation or reset runs later, on a worker. Its offset is valid only for the current leader, so it
            // carries the leader epoch and is skipped if that has changed by then.
            FollowerEffect::Truncate { to } => {
                let Some((_, epoch)) = self.leader_hint else { return };
                effects.push(PartitionEffect::Truncate(Arc::clone(partition), to, epoch));
            }
            FollowerEffect::RestartAt { log_start } => {
                let Some((_, epoch)) = self.leader_hint else { return };
                effects.push(PartitionEffect::ResetLog(Arc::clone(partition), log_start, epoch));
            }
            FollowerEffect::WarnCommittedTruncated { from, diverged_at, high_watermark } => tracing::warn!(
                event = "log.truncated_below_high_watermark",
                topic = %partition.name, partition = %partition.index,
                records = high_watermark.0 - from.0, %from, %diverged_at, %high_watermark,
                "truncating committed records after an unclean leader election"
            ),
            FollowerEffect::WarnOutdated { log_end, expired_to } => tracing::warn!(
                event = "log.outdated",
                topic = %partition.name, partition = %partition.index, %log_end, %expired_to,
                "copying a compacted log from the start, because tombstones past this copy's end may have expired"
            ),
            FollowerEffect::WarnOutdatedLogKept => tracing::warn!(
                event = "log.outdated_kept",
                topic = %partition.name, partition = %partition.index,
                "kept an outdated log, because it may have records that are damaged on the leader. See docs/topics.md"
            ),
            FollowerEffect::SaveExpiry(expired_to) => {
                self.log.inherit_expiry(expired_to);
                self.is_saving_expiry = true;
                effects.push(PartitionEffect::SaveExpiry(Arc::clone(partition)));
            }
            FollowerEffect::Ack(ack) => effects.acknowledge(self.follower().acks.as_ref(), ack),
            // Producers from this replica's time as leader may still be waiting for a commit.
            FollowerEffect::HighWatermark(committed) => {
                self.on_high_watermark(committed, effects);
            }
            FollowerEffect::LogStart(log_start) => {
                self.follow_log_start(log_start);
                if self.log.has_deletable_segments() || self.log.is_all_deleted() {
                    self.request_maintenance(partition, effects);
                }
            }
            FollowerEffect::AllCleanedTo(offset) => self.on_all_cleaned(offset, partition.context.now()),
            FollowerEffect::SaveStart(start) => self.saved_start = self.saved_start.merge(start),
            FollowerEffect::Fault(fault) => effects.push(PartitionEffect::Fault(Arc::clone(partition), fault)),
        }
    }

    fn on_all_cleaned(&mut self, offset: Offset, now: Millis) {
        self.maintenance.all_cleaned_at = now;
        self.log.allow_expiry_to(offset);
    }

    fn follow_log_start(&mut self, log_start: Offset) {
        match self.log.advance_log_start(log_start) {
            Ok(()) => {
                if let Role::Following(follower) = &mut self.role {
                    follower.core.on_log_start(log_start, &mut follower.effects);
                }
            }
            Err(error) => tracing::error!(event = "log.failed", %error, "failed to advance the log start offset"),
        }
    }
}
