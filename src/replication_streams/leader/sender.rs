//! Produces the frames that a leader sends to one follower. Responses go first, then records (as far as flow control
//! allows), then watermark updates.
//!
//! One task produces all frames of a connection, so a stream's data always comes after its Open response and never
//! after its rejection. Each stream has at most one disk read in flight. Those reads are limited for each disk
//! separately, so a disk that hangs does not stop the partitions on other disks.
//!
//! The owners of topics take turns at sending records, one frame each. A follower handles frames in the order in which
//! they arrive, so those turns help only if the backlog stays here. See `sharing.rs`.

use std::collections::BTreeMap;
use std::future::{pending, ready};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tracing::debug;

use super::sharing::Sharing;
use super::{FollowerConnection, ReplicationLeader, StreamRequest, lock};
use crate::base::executor::{BoxFuture, Task};
use crate::base::ids::{LeaderEpoch, Offset};
use crate::base::owner_queue::OwnerQueue;
use crate::grpc::replication as proto;
use crate::grpc::replication::leader_frame::Frame as LeaderMessage;
use crate::log::{ColdRead, LogSlice, ReadOutcome};
use crate::partition::{OutgoingData, Partition, PartitionError, ReadCheck, SendQueue};
use crate::replication_rules::StreamId;
use crate::replication_rules::effect::OpenResponse;
use crate::replication_rules::follower::Watermarks;
use crate::replication_streams::codec::OutgoingFrame;
use crate::replication_streams::frames::{self, StreamHandle};
use crate::replication_streams::limits::MAX_PARTITIONS_PER_FRAME;

/// The longest time for which a throttled replication stream is postponed.
const MAX_THROTTLE_DELAY: Duration = Duration::from_millis(100);

/// Maximum bytes of records in one replication frame, unless a single batch is larger. This is large enough to make the
/// overhead per frame negligible, and small enough for many partitions to share a connection fairly.
const REPLICATION_FRAME_BYTES: usize = 1024 * 1024;

/// Maximum bytes per message in throttled replication. Smaller messages hold up client requests for less time.
const REPLICATION_THROTTLED_FRAME_BYTES: usize = 128 * 1024;

/// How long a high watermark update may be delayed to batch it with other updates or with records.
const WATERMARK_UPDATE_DELAY: Duration = Duration::from_millis(10);

/// The maximum number of reads that one connection has in flight on one disk. Each of them fills a frame in memory.
const MAX_READS_PER_DISK: usize = 4;

/// The sending half of a follower's connection. Dropping it closes all of the connection's streams.
pub(super) struct FrameSender {
    leader: Arc<ReplicationLeader>,
    connection: Arc<FollowerConnection>,
    hello_ack: Option<proto::HelloAck>,
    requests: mpsc::Receiver<StreamRequest>,
    /// The queue of partitions that have data to send.
    queue: Arc<SendQueue>,
    sharing: Sharing,
    cold_reads: FuturesUnordered<BoxFuture<'static, ColdReadResult>>,
    /// The streams with a disk read in flight. The value is `true` if another send was requested during the read.
    reading: BTreeMap<StreamId, bool>,
    /// The disk reads of each log directory.
    disks: BTreeMap<Arc<Path>, DiskReads>,
    marks: BTreeMap<StreamHandle, Watermarks>,
    marks_due: Option<Instant>,
    /// The streams paused by the throttle. They return to the send queue at `throttled_until`.
    throttled: Vec<(StreamId, Arc<Partition>)>,
    throttled_until: Option<Instant>,
    _receive_task: Task,
}

/// One connection's reads from one disk.
#[derive(Default)]
struct DiskReads {
    in_flight: usize,
    /// The streams that needed this disk while it had too many reads in flight.
    waiting: OwnerQueue<(StreamId, Arc<Partition>)>,
}

impl DiskReads {
    fn is_full(&self) -> bool {
        self.in_flight >= MAX_READS_PER_DISK
    }

    fn can_resume(&self) -> bool {
        !self.is_full() && !self.waiting.is_empty()
    }
}

/// The result of a disk read for one stream.
struct ColdReadResult {
    log_dir: Arc<Path>,
    stream: StreamId,
    partition: Arc<Partition>,
    header: OutgoingHeader,
    result: Result<LogSlice, PartitionError>,
}

/// The metadata that accompanies the records in a Data frame.
#[derive(Clone, Copy)]
struct OutgoingHeader {
    /// Whether the records count against the reassignment throttle.
    is_throttled: bool,
    leader_epoch: LeaderEpoch,
    base_offset: Offset,
    compacted_to: Offset,
    marks: Watermarks,
}

enum SenderEvent {
    Request(Option<StreamRequest>),
    Changed,
    Read(Option<ColdReadResult>),
    DiskFree,
    Ready(StreamId, Arc<Partition>),
    MarksChanged,
    MarksDue,
    ThrottleExpired,
}

impl FrameSender {
    pub(super) fn new(
        leader: Arc<ReplicationLeader>,
        connection: Arc<FollowerConnection>,
        hello_ack: proto::HelloAck,
        requests: mpsc::Receiver<StreamRequest>,
        receiving: Task,
    ) -> Self {
        Self {
            leader,
            connection,
            hello_ack: Some(hello_ack),
            requests,
            queue: Arc::default(),
            sharing: Sharing::default(),
            cold_reads: FuturesUnordered::new(),
            reading: BTreeMap::new(),
            disks: BTreeMap::new(),
            marks: BTreeMap::new(),
            marks_due: None,
            throttled: Vec::new(),
            throttled_until: None,
            _receive_task: receiving,
        }
    }

    /// Waits for the next frame to send. Returns `None` once the follower has disconnected.
    pub(super) async fn next(&mut self) -> Option<OutgoingFrame> {
        loop {
            if let Some(frame) = self.ready_frame() {
                return Some(frame);
            }
            let frame = match self.next_event().await {
                SenderEvent::Request(None) => return None,
                SenderEvent::Request(Some(StreamRequest::Open(open))) => Some(self.open(&open)?),
                SenderEvent::Request(Some(StreamRequest::Close(handle))) => self.close(handle),
                SenderEvent::Read(Some(records)) => self.on_cold_read(records),
                SenderEvent::DiskFree => self.resume_waiting_stream(),
                SenderEvent::Ready(stream, partition) => self.pull(stream, &partition),
                SenderEvent::MarksChanged => {
                    self.marks_due = Some(Instant::now() + WATERMARK_UPDATE_DELAY);
                    None
                }
                SenderEvent::ThrottleExpired => {
                    self.throttled_until = None;
                    for (stream, partition) in self.throttled.drain(..) {
                        self.queue.records.push(partition.owner(), stream, partition);
                    }
                    None
                }
                SenderEvent::Changed | SenderEvent::Read(None) | SenderEvent::MarksDue => None,
            };
            if frame.is_some() {
                return frame;
            }
        }
    }

    async fn next_event(&mut self) -> SenderEvent {
        let may_send = self.connection.credit.load(Ordering::Relaxed) > 0;
        let may_resume = may_send && self.disks.values().any(DiskReads::can_resume);
        tokio::select! {
            biased;
            // Handle stream opens and closes before sending any data.
            request = self.requests.recv() => SenderEvent::Request(request),
            () = self.connection.changed.notified() => SenderEvent::Changed,
            // These two events are rare, and a partition with a backlog would starve them if they came last.
            () = self.queue.watermarks.wait(), if self.marks_due.is_none() => SenderEvent::MarksChanged,
            () = sleep_until_some(self.throttled_until) => SenderEvent::ThrottleExpired,
            // Finish completed disk reads before starting new ones.
            read = self.cold_reads.next(), if !self.cold_reads.is_empty() => SenderEvent::Read(read),
            () = ready(()), if may_resume => SenderEvent::DiskFree,
            (stream, partition) = self.queue.records.next(), if may_send => SenderEvent::Ready(stream, partition),
            () = sleep_until_some(self.marks_due) => SenderEvent::MarksDue,
        }
    }

    /// Returns a frame that is ready to send without waiting, if any.
    fn ready_frame(&mut self) -> Option<OutgoingFrame> {
        if let Some(hello_ack) = self.hello_ack.take() {
            return Some(OutgoingFrame::Control(frames::leader_frame(LeaderMessage::Hello(hello_ack))));
        }
        let rejected = lock(&self.connection.streams).pop_rejected();
        if let Some(handle) = rejected {
            return Some(self.reject(handle));
        }
        if self.marks_due.is_some_and(|due| due <= Instant::now()) {
            return self.watermarks_frame();
        }
        None
    }

    /// Opens a stream and returns the response. Returns `None` for a malformed request, which closes the connection.
    fn open(&mut self, open: &proto::Open) -> Option<OutgoingFrame> {
        let handle = open.handle;
        drop(self.close(handle));
        let stream = self.leader.context.next_stream_id();
        let (topic, index, request) = frames::decode_open(open, stream).ok()?;
        let Some(partition) = self.leader.broker_view.partition(topic, index) else {
            return Some(OutgoingFrame::Control(frames::encode_open_result(handle, OpenResponse::NotLeader, &[])));
        };
        let (opened, epochs) = partition.on_open(self.connection.follower, &request, &self.queue);
        if matches!(opened, OpenResponse::Ok { .. }) {
            self.sharing.on_open(&partition.owner());
            lock(&self.connection.streams).insert(handle, stream, partition);
        }
        Some(OutgoingFrame::Control(frames::encode_open_result(handle, opened, &epochs)))
    }

    fn close(&mut self, handle: StreamHandle) -> Option<OutgoingFrame> {
        self.marks.remove(&handle);
        let closed = lock(&self.connection.streams).remove(handle);
        if let Some((stream, partition)) = closed {
            for disk in self.disks.values_mut() {
                disk.waiting.retain(|(waiting, _)| *waiting != stream);
            }
            partition.on_follower_stream_closed(stream);
        }
        None
    }

    fn reject(&mut self, handle: StreamHandle) -> OutgoingFrame {
        self.marks.remove(&handle);
        OutgoingFrame::Control(frames::leader_frame(LeaderMessage::Rejected(proto::StreamRejected { handle })))
    }

    /// Pulls the next stream that waits for a disk that can now take another read.
    fn resume_waiting_stream(&mut self) -> Option<OutgoingFrame> {
        let disk = self.disks.values_mut().find(|disk| disk.can_resume())?;
        let (stream, partition) = disk.waiting.pop()?;
        self.pull(stream, &partition)
    }

    fn pull(&mut self, stream: StreamId, partition: &Arc<Partition>) -> Option<OutgoingFrame> {
        let handle = lock(&self.connection.streams).handles.get(&stream).copied()?;
        if let Some(requeue) = self.reading.get_mut(&stream) {
            *requeue = true;
            return None;
        }
        let throttle = &self.leader.context.copy_throttle;
        let follower = self.connection.follower.id;
        let is_throttled = throttle.applies_to(follower) && partition.may_throttle(stream);
        if is_throttled && let Some(at) = throttle.throttled_until(follower) {
            // Recheck the throttle soon, because its rate may be raised or commits may start to wait for this replica.
            let soon = Instant::now() + MAX_THROTTLE_DELAY;
            self.throttled_until.get_or_insert(at.min(soon));
            self.throttled.push((stream, Arc::clone(partition)));
            return None;
        }
        let credit = usize::try_from(self.connection.credit.load(Ordering::Relaxed)).unwrap_or(0);
        let frame_bytes = if is_throttled { REPLICATION_THROTTLED_FRAME_BYTES } else { REPLICATION_FRAME_BYTES };
        match partition.pull(stream, frame_bytes.min(credit)) {
            Ok(Some(pulled)) => self.on_pulled(handle, (stream, is_throttled), partition, pulled),
            Ok(None) => None,
            Err(error) => {
                debug!(event = "replication.read_failed", topic = %partition.name, partition = %partition.index, %error,
                    "failed to read records for a follower; closed its stream");
                self.close(handle);
                Some(self.reject(handle))
            }
        }
    }

    fn on_pulled(
        &mut self,
        handle: StreamHandle,
        (stream, is_throttled): (StreamId, bool),
        partition: &Arc<Partition>,
        pulled: OutgoingData,
    ) -> Option<OutgoingFrame> {
        let OutgoingData { leader_epoch, base_offset, compacted_to, marks, records, check } = pulled;
        let header = OutgoingHeader { is_throttled, leader_epoch, base_offset, compacted_to, marks };
        match records {
            ReadOutcome::Ready(slice) if slice.size == 0 => {
                self.marks.insert(handle, marks);
                self.marks_due.get_or_insert_with(|| Instant::now() + WATERMARK_UPDATE_DELAY);
                None
            }
            ReadOutcome::Ready(slice) => Some(self.data_frame(handle, partition, header, slice)),
            ReadOutcome::Cold(read) => {
                self.start_cold_read(stream, Arc::clone(partition), header, read, check);
                None
            }
        }
    }

    fn data_frame(
        &mut self,
        handle: StreamHandle,
        partition: &Partition,
        header: OutgoingHeader,
        slice: LogSlice,
    ) -> OutgoingFrame {
        if header.is_throttled {
            self.leader.context.copy_throttle.record_sent(self.connection.follower.id, slice.size);
        }
        self.marks.remove(&handle);

        let record_bytes = u32::try_from(slice.size).unwrap_or(u32::MAX);
        let extra_credit = self.note_frame(partition).saturating_sub(record_bytes);
        self.connection.credit.fetch_sub(i64::from(record_bytes + extra_credit), Ordering::Relaxed);
        let data = proto::Data {
            handle,
            leader_epoch: header.leader_epoch.0,
            base_offset: header.base_offset.0,
            high_watermark: header.marks.high_watermark.0,
            log_start: header.marks.log_start.0,
            saved_start: frames::encode_saved_start(header.marks.saved_start),
            all_cleaned_to: header.marks.all_cleaned_to.0,
            compacted_to: header.compacted_to.0,
            records: Bytes::new(),
            extra_credit,
        };
        OutgoingFrame::Data(data, slice)
    }

    /// Notes that a frame with records of `partition` is being sent, and returns the least credit that it uses.
    fn note_frame(&mut self, partition: &Partition) -> u32 {
        if !self.sharing.is_shared() {
            return 0;
        }

        // A single application writes to internal topics too, so they are no sign of a second tenant. The cluster's
        // other topics are, because an operator may have created them for any user.
        let owner = partition.owner();
        let is_internal = owner.is_cluster() && self.leader.broker_view.image().is_internal_topic(&partition.name);
        let now = Instant::now();
        if !is_internal {
            self.sharing.on_records(owner, now);
        }
        self.sharing.min_frame_credit(now)
    }

    /// Starts a disk read on a worker, so that it does not block other partitions. If the disk is busy, the stream
    /// waits instead. It is pulled again later, so it holds no open file in the meantime.
    fn start_cold_read(
        &mut self,
        stream: StreamId,
        partition: Arc<Partition>,
        header: OutgoingHeader,
        read: ColdRead,
        check: ReadCheck,
    ) {
        let log_dir = partition.log_dir();
        let disk = self.disks.entry(Arc::clone(&log_dir)).or_default();
        if disk.is_full() {
            disk.waiting.push(partition.owner(), (stream, partition));
            return;
        }
        disk.in_flight += 1;
        self.reading.insert(stream, false);

        let worker = partition.replication_reader();
        let source = Arc::clone(&partition);
        self.cold_reads.push(Box::pin(async move {
            let result = worker.call(move || source.finish_pull(read, check)).await;
            ColdReadResult { log_dir, stream, partition, header, result }
        }));
    }

    fn on_cold_read(&mut self, records: ColdReadResult) -> Option<OutgoingFrame> {
        let ColdReadResult { log_dir, stream, partition, header, result } = records;
        if let Some(disk) = self.disks.get_mut(&log_dir) {
            disk.in_flight -= 1;
        }
        let requeue = self.reading.remove(&stream).unwrap_or(false);
        let handle = lock(&self.connection.streams).handles.get(&stream).copied()?;
        match result {
            // If the leader epoch is unchanged, the log cannot have been truncated during the read.
            Ok(slice) if slice.size > 0 && partition.epoch_if_leader() == Some(header.leader_epoch) => {
                partition.mark_sent(stream, slice.next);
                if requeue {
                    self.queue.records.push(partition.owner(), stream, Arc::clone(&partition));
                }
                Some(self.data_frame(handle, &partition, header, slice))
            }
            result => {
                let error = result.err().map(|error| error.to_string());
                debug!(event = "replication.read_failed", topic = %partition.name, partition = %partition.index, error,
                    "failed to read records for a follower; closed its stream");
                self.close(handle);
                Some(self.reject(handle))
            }
        }
    }

    /// Returns a frame with the watermark updates that were not sent along with records, or `None` if none remain.
    fn watermarks_frame(&mut self) -> Option<OutgoingFrame> {
        for (stream, partition) in self.queue.watermarks.take_all() {
            let handle = lock(&self.connection.streams).handles.get(&stream).copied();
            self.marks.extend(handle.zip(partition.pull_watermarks(stream)));
        }
        let mut rows = std::mem::take(&mut self.marks);
        let next = rows.keys().nth(MAX_PARTITIONS_PER_FRAME).copied();
        self.marks = next.map(|next| rows.split_off(&next)).unwrap_or_default();
        if self.marks.is_empty() {
            self.marks_due = None;
        }
        (!rows.is_empty()).then(|| OutgoingFrame::Control(frames::encode_watermarks(rows.into_iter())))
    }
}

impl Drop for FrameSender {
    fn drop(&mut self) {
        let streams = std::mem::take(&mut *lock(&self.connection.streams));
        for (stream, partition) in streams.by_handle.into_values() {
            partition.on_follower_stream_closed(stream);
        }
    }
}

async fn sleep_until_some(due: Option<Instant>) {
    match due {
        Some(due) => sleep_until(due).await,
        None => pending().await,
    }
}
