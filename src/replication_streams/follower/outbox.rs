//! Queues a follower's outgoing frames: stream opens and closes, acknowledgements and flow control credit.
//!
//! Opens and closes keep their order. While the connection is blocked, acknowledgements are merged per stream and
//! credit is summed, so the queue size is bounded by the number of open streams.

use std::collections::{BTreeMap, VecDeque};
use std::sync::MutexGuard;

use tokio::sync::Notify;

use crate::base::sync::Mutex;
use crate::grpc::replication as proto;
use crate::grpc::replication::follower_frame::Frame as FollowerMessage;
use crate::partition::AckSink;
use crate::peer_transport::limits::REPLICATION_CREDIT_BYTES;
use crate::replication_rules::effect::Ack;
use crate::replication_rules::{LogOffsets, StreamId};
use crate::replication_streams::frames::{self, StreamHandle};
use crate::replication_streams::limits::MAX_PARTITIONS_PER_FRAME;

/// The follower returns flow control credit to the leader only once it has at least this many bytes to return. The
/// leader's flow control window is larger than this, so the delay cannot stall the leader.
const MIN_CREDIT_GRANT_BYTES: u32 = REPLICATION_CREDIT_BYTES / 8;

pub(super) struct Outbox {
    pending: Mutex<PendingFrames>,
    changed: Notify,
}

#[derive(Default)]
struct PendingFrames {
    control: VecDeque<FollowerMessage>,
    handles: BTreeMap<StreamId, StreamHandle>,
    acks: BTreeMap<StreamHandle, LogOffsets>,
    credit: u32,
    ended: bool,
}

impl Outbox {
    pub(super) fn new(hello: proto::Hello) -> Self {
        let pending =
            PendingFrames { control: VecDeque::from([FollowerMessage::Hello(hello)]), ..PendingFrames::default() };
        Self { pending: Mutex::new(pending), changed: Notify::new() }
    }

    /// Waits for the next frame to send. Returns `None` once the connection has ended.
    pub(super) async fn next(&self) -> Option<proto::FollowerFrame> {
        loop {
            {
                let mut pending = self.lock();
                if pending.ended {
                    return None;
                }
                if let Some(frame) = pending.take() {
                    return Some(frames::follower_frame(frame));
                }
            }
            self.changed.notified().await;
        }
    }

    pub(super) fn open(&self, stream: StreamId, handle: StreamHandle, open: FollowerMessage) {
        let mut pending = self.lock();
        pending.handles.insert(stream, handle);
        pending.control.push_back(open);
        self.changed.notify_one();
    }

    /// Removes a stream. If `notify_leader` is set, also sends a Close frame to the leader.
    pub(super) fn close(&self, stream: StreamId, handle: StreamHandle, notify_leader: bool) {
        let mut pending = self.lock();
        pending.handles.remove(&stream);
        pending.acks.remove(&handle);
        if notify_leader {
            pending.control.push_back(FollowerMessage::Close(proto::Close { handle }));
            self.changed.notify_one();
        }
    }

    /// Returns the flow control credit that a processed frame has used to the leader.
    pub(super) fn grant_credit(&self, bytes: usize) {
        let mut pending = self.lock();
        pending.credit = pending.credit.saturating_add(u32::try_from(bytes).unwrap_or(u32::MAX));
        if pending.credit >= MIN_CREDIT_GRANT_BYTES {
            self.changed.notify_one();
        }
    }

    /// Ends the connection. Frees the queues now, because partitions keep the outbox until they open another stream.
    pub(super) fn end(&self) {
        *self.lock() = PendingFrames { ended: true, ..PendingFrames::default() };
        self.changed.notify_one();
    }

    fn lock(&self) -> MutexGuard<'_, PendingFrames> {
        self.pending.lock()
    }
}

impl AckSink for Outbox {
    fn acknowledge(&self, ack: &Ack) {
        let mut pending = self.lock();
        if let Some(handle) = pending.handles.get(&ack.stream).copied() {
            pending.acks.entry(handle).and_modify(|ends| *ends = ends.merge(ack.offsets)).or_insert(ack.offsets);
            self.changed.notify_one();
        }
    }
}

impl PendingFrames {
    fn take(&mut self) -> Option<FollowerMessage> {
        if let Some(frame) = self.control.pop_front() {
            return Some(frame);
        }
        if !self.acks.is_empty() {
            let mut rows = std::mem::take(&mut self.acks);
            let next = rows.keys().nth(MAX_PARTITIONS_PER_FRAME).copied();
            self.acks = next.map(|next| rows.split_off(&next)).unwrap_or_default();
            return Some(frames::encode_acks(rows.into_iter()));
        }
        if self.credit >= MIN_CREDIT_GRANT_BYTES {
            return Some(FollowerMessage::Credit(proto::Credit { bytes: std::mem::take(&mut self.credit) }));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::Offset;

    /// Acknowledgements can be queued out of order, because threads queue them after releasing the partition lock.
    #[tokio::test]
    async fn an_older_acknowledgement_does_not_replace_a_newer_one() {
        let (outbox, stream) = (Outbox::new(proto::Hello::default()), StreamId(1));
        outbox.open(stream, 7, FollowerMessage::Open(proto::Open::default()));
        for (end, flushed_end) in [(20, 20), (20, 10)].map(|(end, flushed)| (Offset(end), Offset(flushed))) {
            outbox.acknowledge(&Ack { stream, offsets: LogOffsets::new(Offset(0), end, flushed_end) });
        }
        let mut last = None;
        for _ in 0..3 {
            last = outbox.next().await.and_then(|frame| frame.frame);
        }
        let expected = proto::Acks {
            handle: vec![7],
            end_offset: vec![20],
            flushed_offset: vec![20],
            log_start: vec![0],
            ..Default::default()
        };
        assert_eq!(last, Some(FollowerMessage::Acks(expected)));
    }
}
