//! The leader role of a partition: accepts streams from followers and supplies the records to send to them.
//!
//! Nothing is sent under the partition lock. A partition with new data adds itself once to the send queue of each
//! follower's connection. When the connection is ready, it calls `pull` to get everything that has accumulated.

use std::sync::Arc;

use crate::base::ids::{LeaderEpoch, NodeId, Offset};
use crate::base::limits::MAX_UNREPLICATED_TAIL_BYTES;
use crate::log::{EpochStart, LogRead, LogSlice, ReadOutcome, ReadRequest};
use crate::partition::PartitionError;
use crate::partition::effects::PartitionEffect;
use crate::partition::post_unlock::PostUnlock;
use crate::partition::state::{LeaderStream, SendQueue};
use crate::partition::state::{LogEpochs, Partition, PartitionInner, Role};
use crate::replica::StreamId;
use crate::replica::effect::{Ack, FollowerId, LeaderEffect, OpenRequest, OpenResponse};
use crate::replica::follower::Watermarks;

/// The next records and watermarks to send on a replication stream.
pub struct OutgoingData {
    pub leader_epoch: LeaderEpoch,
    pub base_offset: Offset,
    pub marks: Watermarks,
    /// Whole batches from `base_offset`, or empty if only the watermarks changed. Call `mark_sent` after a cold read.
    pub records: ReadOutcome,
}

/// A read that has been started for a stream, with its request and the metadata to send with the records.
type PendingPull = (LogRead, ReadRequest, OutgoingData);

impl Partition {
    /// Handles a follower's request to open a stream. On success, also returns the leader epochs of the records to
    /// send.
    pub fn on_open(
        self: &Arc<Self>,
        from: FollowerId,
        open: &OpenRequest,
        queue: &Arc<SendQueue>,
    ) -> (OpenResponse, Vec<EpochStart>) {
        let now = self.context.now();
        self.with_state(|state, after| {
            let Role::Leading(leader) = &mut state.role else { return (OpenResponse::NotLeader, Vec::new()) };
            let opened = leader.core.on_open(from, open, &LogEpochs(&state.log), now, &mut leader.effects);
            let OpenResponse::Ok { high_watermark, log_start } = opened else { return (opened, Vec::new()) };
            leader.streams.push(LeaderStream {
                id: open.stream,
                queue: Arc::clone(queue),
                sent_end: open.log_end,
                sent: Watermarks { high_watermark, log_start },
                is_queued: false,
            });
            state.notify_followers(self, after);
            (opened, state.log.epochs_from(open.log_end))
        })
    }

    pub fn on_ack(self: &Arc<Self>, from: NodeId, ack: &Ack) {
        let now = self.context.now();
        self.with_state(|state, after| match &mut state.role {
            Role::Leading(leader) => leader.core.on_ack(from, ack, now, &mut leader.effects),
            _ => after.reject_stream(ack.stream),
        });
    }

    /// Removes a stream that the follower closed or whose connection ended.
    pub fn on_follower_stream_closed(self: &Arc<Self>, stream: StreamId) {
        let now = self.context.now();
        self.with_state(|state, _| {
            if let Role::Leading(leader) = &mut state.role {
                leader.streams.retain(|open| open.id != stream);
                leader.core.on_stream_closed(stream, now, &mut leader.effects);
            }
        });
    }

    /// Returns whether the stream's follower is being added by a reassignment and is not yet in sync.
    pub fn is_being_added(&self, stream: StreamId) -> bool {
        matches!(&self.lock().role, Role::Leading(leader) if leader.core.is_being_added(stream, self.context.now()))
    }

    /// Returns the next data to send on `stream`, or `None` if the stream is closed or up to date.
    pub fn pull(self: &Arc<Self>, stream: StreamId, max_bytes: usize) -> Result<Option<OutgoingData>, PartitionError> {
        let Some((reading, request, data)) = self.begin_pull(stream, max_bytes)? else { return Ok(None) };
        let records = self.finish_read(reading, request)?;
        if let ReadOutcome::Ready(slice) = &records {
            // If no records are sent, the follower's position must not advance, even past offsets removed by
            // compaction.
            self.mark_sent(stream, if slice.size > 0 { slice.next } else { data.base_offset });
        }
        Ok(Some(OutgoingData { records, ..data }))
    }

    /// Locates a stream's unsent records under the lock. The records are read after the lock is released.
    fn begin_pull(&self, stream: StreamId, max_bytes: usize) -> Result<Option<PendingPull>, PartitionError> {
        let mut state = self.lock();
        let state = &mut *state;
        let marks = state.watermarks();
        let Role::Leading(leader) = &mut state.role else { return Ok(None) };
        let Some(open) = leader.streams.iter_mut().find(|open| open.id == stream) else { return Ok(None) };
        let (leader_epoch, base_offset, until) = (leader.core.leader_epoch(), open.sent_end, state.log.log_end());
        if marks == open.sent && base_offset >= until {
            open.is_queued = false;
            return Ok(None);
        }
        let request = ReadRequest { from: base_offset, until, max_bytes, at_least_one: true };
        let reading = state.log.read(&request)?;
        open.sent = marks;
        let records = ReadOutcome::Ready(LogSlice::empty(base_offset));
        Ok(Some((reading, request, OutgoingData { leader_epoch, base_offset, marks, records })))
    }

    /// Records that `stream` has been sent everything before `end`, and queues it again if more remains.
    pub fn mark_sent(self: &Arc<Self>, stream: StreamId, end: Offset) {
        self.with_state(|state, after| {
            if let Role::Leading(leader) = &mut state.role
                && let Some(open) = leader.streams.iter_mut().find(|open| open.id == stream)
            {
                open.sent_end = end;
                open.is_queued = false;
            }
            state.notify_followers(self, after);
        });
    }
}

impl PartitionInner {
    /// Adds every stream that has unsent records or watermarks to its connection's send queue.
    pub(crate) fn notify_followers(&mut self, partition: &Arc<Partition>, after: &mut PostUnlock) {
        let marks = self.watermarks();
        let Role::Leading(leader) = &mut self.role else { return };
        let end = self.log.log_end();
        for open in leader.streams.iter_mut().filter(|open| !open.is_queued) {
            if open.sent_end < end || open.sent != marks {
                open.is_queued = true;
                after.enqueue_stream(Arc::clone(&open.queue), open.id, partition);
            }
        }
    }

    pub(crate) fn run_leader_effects(&mut self, partition: &Arc<Partition>, after: &mut PostUnlock) {
        let Role::Leading(leader) = &mut self.role else {
            return self.tail.limit(&mut self.log, MAX_UNREPLICATED_TAIL_BYTES);
        };
        let mut effects = std::mem::take(&mut leader.effects);
        for effect in effects.drain(..) {
            self.run_leader_effect(partition, effect, after);
        }
        if let Role::Leading(leader) = &mut self.role {
            leader.effects = effects; // reuse the allocation
            let max_bytes = if leader.streams.is_empty() { MAX_UNREPLICATED_TAIL_BYTES } else { usize::MAX };
            self.tail.limit(&mut self.log, max_bytes);
        }
    }

    fn run_leader_effect(&mut self, partition: &Arc<Partition>, effect: LeaderEffect, after: &mut PostUnlock) {
        match effect {
            LeaderEffect::HighWatermark(committed) => {
                self.on_high_watermark(committed, after);
                self.notify_followers(partition, after);
            }
            LeaderEffect::ProposeIsr(proposal) => {
                after.effect(PartitionEffect::Propose(Arc::clone(partition), proposal));
            }
            LeaderEffect::WakeAt(at) => after.effect(PartitionEffect::WakeAt(Arc::clone(partition), at)),
            LeaderEffect::RejectStream(stream) => {
                if let Role::Leading(leader) = &mut self.role {
                    leader.streams.retain(|open| open.id != stream);
                }
                after.reject_stream(stream);
            }
        }
    }
}
