//! A follower's connection to a leader. Opens pending streams and dispatches incoming frames to their partitions.
//!
//! One read from the socket can hold a thousand frames, each of which may create files. The task therefore yields
//! between frames once a time slice is spent, so that clients, acknowledgements and pings do not wait for all of them.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until};
use tracing::{debug, warn};

use super::lane::{ConnectTarget, FollowerLane};
use super::outbox::Outbox;
use super::{PartitionKey, partition_key};
use crate::base::ids::{LeaderEpoch, Offset};
use crate::base::time_slice::TimeSlice;
use crate::grpc::replication as proto;
use crate::grpc::replication::leader_frame::Frame as LeaderMessage;
use crate::partition::{Partition, PartitionError};
use crate::peer_transport::{self, Peer};
use crate::record::{Batch, RecordError, check};
use crate::replication_rules::StreamId;
use crate::replication_rules::effect::OpenResponse;
use crate::replication_rules::follower::{DataHeader, Watermarks};
use crate::replication_streams::codec::FrameDecoder;
use crate::replication_streams::frames::{self, MalformedFrame, StreamHandle};
use crate::replication_streams::limits::MAX_PENDING_STREAM_OPENS;

/// How long a follower keeps a connection that has no open streams.
pub(super) const REPLICATION_LINGER: Duration = Duration::from_secs(10);

pub(super) struct LeaderConnection {
    /// The peer client, held only to keep its connection open.
    _peer: Peer,
    frames: FrameDecoder,
    outbox: Arc<Outbox>,
    streams: BTreeMap<StreamHandle, (StreamId, Arc<Partition>)>,
    by_partition: BTreeMap<PartitionKey, StreamHandle>,
    last_handle: StreamHandle,
    opens_in_flight: usize,
}

/// The reason a follower failed to append records from the leader.
#[derive(Debug, thiserror::Error)]
enum DataFrameError {
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error(transparent)]
    Partition(#[from] PartitionError),
    #[error("a replicated batch has leader epoch {batch}, which is newer than the leader's current epoch {leader}")]
    FutureEpoch { batch: LeaderEpoch, leader: LeaderEpoch },
    #[error("the data frame contains no records")]
    Empty,
}

enum ConnectionEvent {
    Metadata,
    PendingOpens,
    Idle,
    Frame(Option<Result<proto::LeaderFrame, MalformedFrame>>),
}

impl LeaderConnection {
    pub(super) fn new(peer: Peer, frames: FrameDecoder, outbox: Arc<Outbox>) -> Self {
        Self {
            _peer: peer,
            frames,
            outbox,
            streams: BTreeMap::new(),
            by_partition: BTreeMap::new(),
            last_handle: 0,
            opens_in_flight: 0,
        }
    }

    /// Serves the connection until it is lost, idle, or outdated by a metadata change. Returns `true` if it was lost.
    pub(super) async fn serve(mut self, lane: &mut FollowerLane, target: &ConnectTarget) -> bool {
        let mut slice = TimeSlice::default();
        loop {
            let next_due = self.open_due(lane);
            match slice.run(self.next_event(lane, next_due)).await {
                ConnectionEvent::Metadata if lane.connect_target().as_ref() == Some(target) => {
                    self.move_synced_replicas(lane)
                }
                ConnectionEvent::PendingOpens => {}
                ConnectionEvent::Frame(Some(frame)) => {
                    if let Err(error) = frame.and_then(|frame| self.on_frame(frame)) {
                        warn!(event = "replication.protocol_error", leader = %lane.route.leader, %error,
                            "closed the connection to a leader after a malformed frame");
                        return false;
                    }
                }
                ConnectionEvent::Metadata | ConnectionEvent::Idle => return false,
                ConnectionEvent::Frame(None) => return true,
            }
        }
    }

    async fn next_event(&mut self, lane: &mut FollowerLane, next_due: Option<Instant>) -> ConnectionEvent {
        let idle = self.streams.is_empty() && next_due.is_none();
        let linger = idle.then(|| Instant::now() + REPLICATION_LINGER);
        tokio::select! {
            biased;
            // Check metadata changes first: they are rare, and may make the other events obsolete.
            _ = lane.metadata.changed() => ConnectionEvent::Metadata,
            () = lane.wakeup.notified() => ConnectionEvent::PendingOpens,
            () = sleep_until_some(next_due) => ConnectionEvent::PendingOpens,
            frame = self.frames.next() => ConnectionEvent::Frame(frame),
            () = sleep_until_some(linger) => ConnectionEvent::Idle,
        }
    }

    /// Moves each newly added replica that has caught up to the leader connection that in-sync replicas use.
    fn move_synced_replicas(&mut self, lane: &FollowerLane) {
        if lane.route.kind != peer_transport::Lane::CatchUp {
            return;
        }
        let moved = self.streams.iter().filter(|(_, (_, partition))| lane.shared.route(partition) != Some(lane.route));
        for handle in moved.map(|(handle, _)| *handle).collect::<Vec<_>>() {
            if let Some((_, partition)) = self.close(handle, true) {
                lane.shared.open(&partition, 0);
            }
        }
    }

    /// Opens the replication streams whose scheduled time has come. Returns when the next one should be opened.
    fn open_due(&mut self, lane: &FollowerLane) -> Option<Instant> {
        let opens_left = MAX_PENDING_STREAM_OPENS.saturating_sub(self.opens_in_flight);
        if opens_left == 0 {
            return None; // wait for a response before sending more Opens
        }
        let due = lane.shared.with_lane(lane.route, |entry| {
            (entry.pending_opens.take_due(Instant::now(), opens_left), entry.pending_opens.next_due())
        });
        let (due, next_due) = due.unwrap_or_default();
        for partition in due {
            match lane.shared.route(&partition) {
                Some(route) if route == lane.route => self.open(lane, &partition),
                _ => lane.shared.open(&partition, 0),
            }
        }
        next_due
    }

    fn open(&mut self, lane: &FollowerLane, partition: &Arc<Partition>) {
        if let Some(handle) = self.by_partition.get(&partition_key(partition)).copied() {
            self.close(handle, true);
        }
        let stream = lane.shared.context.next_stream_id();
        let Some(open) = partition.open(stream, self.outbox.clone()) else { return };
        let handle = self.next_handle();
        self.outbox.open(stream, handle, frames::encode_open(handle, partition.topic, partition.index, &open));
        self.streams.insert(handle, (stream, Arc::clone(partition)));
        self.by_partition.insert(partition_key(partition), handle);
        self.opens_in_flight += 1;
    }

    fn next_handle(&mut self) -> StreamHandle {
        loop {
            self.last_handle = self.last_handle.wrapping_add(1);
            if !self.streams.contains_key(&self.last_handle) {
                return self.last_handle;
            }
        }
    }

    fn close(&mut self, handle: StreamHandle, notify_leader: bool) -> Option<(StreamId, Arc<Partition>)> {
        let (stream, partition) = self.streams.remove(&handle)?;
        self.by_partition.remove(&partition_key(&partition));
        self.outbox.close(stream, handle, notify_leader);
        Some((stream, partition))
    }

    fn on_frame(&mut self, frame: proto::LeaderFrame) -> Result<(), MalformedFrame> {
        match frame.frame {
            Some(LeaderMessage::Data(data)) => self.on_data(data),
            Some(LeaderMessage::Watermarks(marks)) => return self.on_marks(&marks),
            Some(LeaderMessage::Open(result)) => return self.on_opened(&result),
            Some(LeaderMessage::Rejected(refused)) => {
                if let Some((stream, partition)) = self.close(refused.handle, false) {
                    partition.on_leader_stream_closed(stream);
                }
            }
            Some(LeaderMessage::Hello(_)) => return Err(MalformedFrame("duplicate HelloAck")),
            None => {} // ignore unknown frame types from newer versions
        }
        Ok(())
    }

    fn on_opened(&mut self, result: &proto::OpenResult) -> Result<(), MalformedFrame> {
        let opened = frames::decode_open_result(result)?;
        let epochs = frames::decode_epochs(result)?;
        self.opens_in_flight = self.opens_in_flight.saturating_sub(1);
        let found = match opened {
            OpenResponse::Ok { .. } => self.streams.get(&result.handle).cloned(),
            _ => self.close(result.handle, false),
        };

        // A leader that has accepted the stream would go on sending its log, even if the replica drops every record.
        if let Some((stream, partition)) = found
            && !partition.on_opened(stream, opened, epochs)
        {
            self.close(result.handle, true);
        }
        Ok(())
    }

    fn on_marks(&mut self, marks: &proto::Watermarks) -> Result<(), MalformedFrame> {
        for (handle, marks) in frames::decode_watermarks(marks)? {
            if let Some((stream, partition)) = self.streams.get(&handle) {
                partition.on_watermarks(*stream, marks);
            }
        }
        Ok(())
    }

    fn on_data(&mut self, data: proto::Data) {
        let handle = data.handle;
        let credit = data.records.len() + data.extra_credit as usize;
        if let Some((stream, partition)) = self.streams.get(&handle).cloned()
            && let Err(error) = append_records(stream, &partition, data)
        {
            // A lack of space or of resources is logged once for all partitions, which then wait before they reopen.
            if !matches!(error, DataFrameError::Partition(PartitionError::NoSpace | PartitionError::OutOfResources)) {
                warn!(event = "replication.append_failed", topic = %partition.name, partition = %partition.index,
                    %error, "failed to append records from the leader; reopening the stream");
            }
            self.close(handle, true);
            partition.on_leader_stream_closed(stream);
        }
        self.outbox.grant_credit(credit);
    }
}

impl Drop for LeaderConnection {
    fn drop(&mut self) {
        self.outbox.end();
        let streams = std::mem::take(&mut self.streams);
        debug!(event = "replication.disconnected", streams = streams.len(), "disconnected from a leader");
        for (stream, partition) in streams.into_values() {
            partition.on_leader_stream_closed(stream);
        }
    }
}

fn append_records(stream: StreamId, partition: &Arc<Partition>, data: proto::Data) -> Result<(), DataFrameError> {
    let leader_epoch = LeaderEpoch(data.leader_epoch);
    let marks = Watermarks {
        high_watermark: Offset(data.high_watermark),
        log_start: Offset(data.log_start),
        saved_start: frames::decode_saved_start(data.saved_start),
        all_cleaned_to: Offset(data.all_cleaned_to),
    };
    let batches = parse_batches(data.records, leader_epoch)?;
    let base_offset = Offset(data.base_offset);
    let data = DataHeader { stream, leader_epoch, base_offset, compacted_to: Offset(data.compacted_to) };
    Ok(partition.on_data(&data, marks, &batches)?)
}

fn parse_batches(records: Bytes, leader_epoch: LeaderEpoch) -> Result<Vec<Batch>, DataFrameError> {
    let batches = check::from_leader(records)?;
    if batches.is_empty() {
        return Err(DataFrameError::Empty);
    }
    let later = batches.iter().map(|batch| batch.header().leader_epoch).find(|epoch| *epoch > leader_epoch);
    later.map_or(Ok(batches), |batch| Err(DataFrameError::FutureEpoch { batch, leader: leader_epoch }))
}

async fn sleep_until_some(due: Option<Instant>) {
    match due {
        Some(due) => sleep_until(due).await,
        None => pending().await,
    }
}
