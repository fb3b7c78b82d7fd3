//! The leader side of replication. Serves each follower connection and all partitions replicated over it.
//!
//! ```text
//!   FollowerFrames ─► receive ──acks, credit──► partitions                      (separate task)
//!                        └────opens, closes──► FrameSender ─► LeaderFrames      (polled by the connection)
//!                                                 ▲
//!                            SendQueue ───────────┘ partitions with data to send
//! ```
//!
//! Acknowledgements are processed even while sending is blocked, so bulk data cannot delay the high watermark.
//!
//! The leader assigns stream ids and never reuses them, whichever handles the followers choose. When a connection ends,
//! its streams are removed from all partitions. Records are sent only while the follower has granted credit.

mod sender;
mod sharing;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, MutexGuard, Weak};

use futures_util::{Stream, StreamExt};
use http::{Request, Response};
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;
use tracing::debug;

use super::frames::{self, MalformedFrame, StreamHandle};
use super::limits::{MAX_PENDING_STREAM_OPENS, REPLICATION_HELLO_TIMEOUT};
use super::{BrokerView, codec};
use crate::base::ids::{BrokerEpoch, NodeId};
use crate::base::mutants::Mutant;
use crate::base::sync::Mutex;
use crate::grpc::replication as proto;
use crate::grpc::replication::follower_frame::Frame as FollowerMessage;
use crate::partition::{BrokerContext, Partition};
use crate::replication_rules::StreamId;
use crate::replication_rules::effect::{Ack, FollowerId};

use sender::FrameSender;

/// The server that replicates this broker's leader partitions to their followers.
pub struct ReplicationLeader {
    context: Arc<BrokerContext>,
    pub(super) broker_view: Arc<dyn BrokerView>,
    connections: Mutex<Vec<Weak<FollowerConnection>>>,
}

/// The state shared by the receiving and sending halves of a follower's connection.
struct FollowerConnection {
    follower: FollowerId,
    /// How many bytes of records the leader may still send. Goes negative if a batch exceeds the remaining credit.
    credit: AtomicI64,
    streams: Mutex<StreamTable>,
    /// Notified when the follower grants flow control credit or the leader rejects a replication stream.
    changed: Notify,
}

#[derive(Default)]
struct StreamTable {
    by_handle: BTreeMap<StreamHandle, (StreamId, Arc<Partition>)>,
    handles: BTreeMap<StreamId, StreamHandle>,
    /// The replication streams that the leader has rejected and has yet to report to the follower.
    rejected: VecDeque<StreamId>,
}

/// A follower's request to start or stop replicating a partition. The task that sends frames to the follower handles
/// it, which keeps it in order with those frames.
enum StreamRequest {
    Open(proto::Open),
    Close(StreamHandle),
}

impl ReplicationLeader {
    pub fn new(context: Arc<BrokerContext>, broker_view: Arc<dyn BrokerView>) -> Arc<Self> {
        Arc::new(Self { context, broker_view, connections: Mutex::default() })
    }

    /// Serves a follower's `Replicate` call. The request and the response stream frames until the connection ends.
    pub(crate) async fn serve(self: &Arc<Self>, request: Request<Body>) -> Result<Response<Body>, Status> {
        let mut frames = codec::decode_request(request);
        let hello_timeout = REPLICATION_HELLO_TIMEOUT;
        let first = timeout(hello_timeout, frames.next()).await;
        let first = first.map_err(|_| Status::deadline_exceeded("timed out waiting for the follower's Hello"))?;
        let Some(proto::FollowerFrame { frame: Some(FollowerMessage::Hello(hello)) }) = first.transpose()? else {
            return Err(Status::invalid_argument("the first frame must be a Hello"));
        };
        let (follower, hello_ack) = self.validate_hello(&hello)?;
        let credit = AtomicI64::new(hello.credit.into());
        let connection =
            Arc::new(FollowerConnection { follower, credit, streams: Mutex::default(), changed: Notify::new() });
        self.register(&connection);
        let (requests, request_rx) = mpsc::channel(MAX_PENDING_STREAM_OPENS);
        let receiving = Box::pin(receive(Arc::clone(&connection), frames, requests));
        let receiving = self.context.world.executor.spawn("replication.receive", receiving);
        let outgoing = FrameSender::new(Arc::clone(self), connection, hello_ack, request_rx, receiving);
        Ok(codec::encode_response(futures_util::stream::unfold(outgoing, |mut outgoing| async move {
            outgoing.next().await.map(|frame| (frame, outgoing))
        })))
    }

    /// Rejects a follower's replication stream, so that the follower opens a new one. See
    /// [`crate::partition::PartitionEffect::RejectStream`].
    pub fn reject_stream(&self, stream: StreamId) {
        let connections: Vec<_> = lock(&self.connections).iter().filter_map(Weak::upgrade).collect();
        for connection in connections {
            if connection.reject_stream(stream) {
                return;
            }
        }
    }

    /// Checks a follower's handshake against its broker registration. Returns the follower's identity and the reply.
    fn validate_hello(&self, hello: &proto::Hello) -> Result<(FollowerId, proto::HelloAck), Status> {
        let image = self.broker_view.image();
        let retriable = |message| Err(Status::unavailable(message));
        let fatal = |message: String| Err(Status::failed_precondition(message));
        let Some(cluster) = image.cluster().id else { return retriable("the leader has no cluster id yet") };
        if hello.cluster_id.as_ref() != cluster.0.0.as_slice() {
            return fatal(format!("the follower does not belong to the leader's cluster {cluster}"));
        }
        let node = NodeId(hello.node_id);
        let Some(known) = image.nodes().get(node) else {
            return retriable("the leader's metadata does not contain the follower yet");
        };
        let epoch = BrokerEpoch(hello.broker_epoch);
        if epoch > known.epoch {
            return retriable("the leader's metadata does not contain the follower's broker epoch yet");
        }
        if epoch < known.epoch || hello.incarnation.as_ref() != known.registration.incarnation.0.0.as_slice() {
            return fatal(format!("broker {node} has a stale registration; its epoch is now {}", known.epoch));
        }
        let me = self.context.me;
        let broker_epoch = image.nodes().get(me).map_or(-1, |me| me.epoch.0);
        let hello_ack = proto::HelloAck { node_id: me.0, broker_epoch, protocol_version: frames::PROTOCOL_VERSION };
        Ok((FollowerId { id: node, broker_epoch: epoch }, hello_ack))
    }

    fn register(&self, connection: &Arc<FollowerConnection>) {
        let mut connections = lock(&self.connections);
        connections.retain(|known| known.strong_count() > 0);
        connections.push(Arc::downgrade(connection));
    }
}

/// Processes a follower's frames until it stops sending or a frame is malformed. Either case closes the connection.
async fn receive<S>(connection: Arc<FollowerConnection>, mut frames: S, requests: mpsc::Sender<StreamRequest>)
where
    S: Stream<Item = Result<proto::FollowerFrame, Status>> + Unpin,
{
    let follower = connection.follower.id;
    while let Some(Ok(frame)) = frames.next().await {
        let result = match frame.frame {
            Some(FollowerMessage::Acks(acks)) => connection.on_acks(&acks),
            Some(FollowerMessage::Credit(credit)) => {
                connection.on_credit(credit.bytes);
                Ok(())
            }
            Some(FollowerMessage::Open(open)) => {
                drop(requests.send(StreamRequest::Open(open)).await);
                Ok(())
            }
            Some(FollowerMessage::Close(close)) => {
                drop(requests.send(StreamRequest::Close(close.handle)).await);
                Ok(())
            }
            Some(FollowerMessage::Hello(_)) => Err(MalformedFrame("duplicate Hello")),
            None => Ok(()), // ignore unknown frame types from newer versions
        };
        if let Err(error) = result {
            return debug!(
                event = "replication.protocol_error",
                %follower,
                %error,
                "closed a follower's connection after a malformed frame"
            );
        }
    }
}

impl FollowerConnection {
    fn on_acks(&self, acks: &proto::Acks) -> Result<(), MalformedFrame> {
        let rows = frames::decode_acks(acks)?;
        let known: Vec<_> = {
            let streams = lock(&self.streams);
            rows.filter_map(|(handle, ends)| Some((streams.by_handle.get(&handle)?.clone(), ends))).collect()
        };
        for ((stream, partition), ends) in known {
            partition.on_ack(self.follower.id, &Ack { stream, offsets: ends });
        }
        Ok(())
    }

    fn on_credit(&self, bytes: u32) {
        self.credit.fetch_add(bytes.into(), Ordering::Relaxed);
        self.changed.notify_one();
    }

    /// If `stream` belongs to this connection, queues a rejection for the follower and returns `true`.
    fn reject_stream(&self, stream: StreamId) -> bool {
        let mut streams = lock(&self.streams);
        let is_ours = streams.handles.contains_key(&stream);
        if is_ours {
            streams.rejected.push_back(stream);
            self.changed.notify_one();
        }
        is_ours
    }
}

impl StreamTable {
    fn insert(&mut self, handle: StreamHandle, stream: StreamId, partition: Arc<Partition>) {
        self.handles.insert(stream, handle);
        self.by_handle.insert(handle, (stream, partition));
    }

    fn remove(&mut self, handle: StreamHandle) -> Option<(StreamId, Arc<Partition>)> {
        let removed = self.by_handle.remove(&handle)?;
        self.handles.remove(&removed.0);
        Some(removed)
    }

    /// Removes the next replication stream that the leader rejected but is still open, and returns its handle.
    fn pop_rejected(&mut self) -> Option<StreamHandle> {
        while let Some(stream) = self.rejected.pop_front() {
            if let Some(handle) = self.handles.remove(&stream) {
                if !Mutant::AckOfOldStream.is_enabled() {
                    self.by_handle.remove(&handle);
                }
                return Some(handle);
            }
        }
        None
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}
