//! The task that connects to one leader when a partition needs a stream, and reconnects with exponential backoff.

use std::sync::Arc;
use std::time::Duration;

use futures_util::TryFutureExt;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};
use tracing::{debug, info};

use super::connection::{LeaderConnection, REPLICATION_LINGER};
use super::outbox::Outbox;
use super::{FollowerShared, LaneKey};
use crate::base::entropy::Entropy;
use crate::base::ids::{BrokerEpoch, ClusterId, NodeId};
use crate::base::time::to_millis;
use crate::grpc::replication as proto;
use crate::grpc::replication::leader_frame::Frame as LeaderMessage;
use crate::partition::Partition;
use crate::peer_transport::limits::REPLICATION_CREDIT_BYTES;
use crate::peer_transport::{self, Peer, PeerError};
use crate::replication_streams::limits::REPLICATION_HELLO_TIMEOUT;
use crate::replication_streams::{codec, frames};

/// The first backoff before a follower reconnects to a leader, which then doubles. It is short, because producers with
/// `acks=all` wait for the follower.
const MIN_REPLICATION_BACKOFF: Duration = Duration::from_millis(20);

/// The longest backoff. It bounds how long a follower stays disconnected after its leader has become reachable again.
const MAX_REPLICATION_BACKOFF: Duration = Duration::from_secs(1);

/// The state of the task that replicates from one leader.
pub(super) struct FollowerLane {
    pub(super) shared: Arc<FollowerShared>,
    pub(super) route: LaneKey,
    pub(super) wakeup: Arc<Notify>,
    pub(super) metadata: watch::Receiver<()>,
}

/// The metadata needed to connect to a leader: its address, the cluster id and both brokers' epochs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ConnectTarget {
    cluster: ClusterId,
    address: String,
    leader_broker_epoch: BrokerEpoch,
    my_broker_epoch: BrokerEpoch,
}

#[derive(Debug, thiserror::Error)]
enum DialError {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error("the node at {address} claims to be broker {found} and does not match the registration of broker {wanted}")]
    WrongBroker { address: String, wanted: NodeId, found: NodeId },
    #[error("the leader did not respond with a HelloAck")]
    NoHelloAck,
}

impl FollowerLane {
    pub(super) fn new(shared: Arc<FollowerShared>, route: LaneKey, wakeup: Arc<Notify>) -> Self {
        let metadata = shared.metadata.subscribe();
        Self { shared, route, wakeup, metadata }
    }

    /// Replicates from the leader until no stream has been open or pending for `REPLICATION_LINGER`.
    pub(super) async fn run(mut self) {
        let mut backoff = ReconnectBackoff::default();
        loop {
            self.remove_moved();
            if self.shared.with_lane(self.route, |entry| entry.pending_opens.is_empty()).unwrap_or(true) {
                if self.linger().await {
                    return;
                }
                continue;
            }
            let Some(target) = self.connect_target() else {
                // Wait until the metadata contains both the leader and this broker's current incarnation.
                let _ = self.metadata.changed().await;
                continue;
            };
            match self.dial(&target).await {
                Ok(connection) => {
                    backoff = ReconnectBackoff::default();
                    let LaneKey { leader, kind } = self.route;
                    info!(
                        event = "replication.connected",
                        %leader,
                        address = %target.address,
                        lane = %kind,
                        "connected to a leader"
                    );
                    self.shared.context.suspects.on_connected(leader);
                    if connection.serve(&mut self, &target).await {
                        self.shared.context.suspects.on_disconnected(leader, self.shared.context.now());
                    }
                }
                Err(error) => {
                    debug!(
                        event = "replication.connect_failed",
                        leader = %self.route.leader,
                        %error,
                        "failed to connect to a leader; retrying"
                    )
                }
            }
            if self.connect_target().as_ref() == Some(&target) {
                backoff.wait(&*self.shared.context.world.entropy, &mut self.metadata).await;
            }
        }
    }

    /// Returns the details for connecting to the leader, once both it and this broker process are registered.
    pub(super) fn connect_target(&self) -> Option<ConnectTarget> {
        let image = self.shared.broker_view.image();
        let leader = image.nodes().get(self.route.leader)?;
        let me = image.nodes().get(self.shared.context.me)?;
        (me.registration.incarnation == self.shared.incarnation).then_some(())?;
        Some(ConnectTarget {
            cluster: image.cluster().id?,
            address: leader.registration.peer_address.clone(),
            leader_broker_epoch: leader.epoch,
            my_broker_epoch: me.epoch,
        })
    }

    /// Dequeues the partitions whose leader has changed. The task for the new leader opens their streams.
    fn remove_moved(&self) {
        let is_ours = |partition: &Partition| partition.leader().is_some_and(|(node, _)| node == self.route.leader);
        self.shared.with_lane(self.route, |entry| entry.pending_opens.retain(is_ours));
    }

    /// Waits for a partition to request a stream. Returns `true` if the wait timed out and this task must exit.
    async fn linger(&self) -> bool {
        tokio::select! {
            biased;
            () = self.wakeup.notified() => false,
            () = sleep(REPLICATION_LINGER) => self.shared.remove_if_idle(self.route),
        }
    }

    async fn dial(&self, target: &ConnectTarget) -> Result<LeaderConnection, DialError> {
        let timeout = REPLICATION_HELLO_TIMEOUT;
        let lane = self.route.kind;
        let outbox = Arc::new(Outbox::new(self.hello(target, lane)));
        let outgoing = futures_util::stream::unfold(Arc::clone(&outbox), |outbox| async move {
            outbox.next().await.map(|frame| (frame, outbox))
        });
        let peer = Peer::new(&self.shared.context.world, target.address.clone(), lane);
        let call = peer.call(timeout, |channel| codec::replicate(channel, outgoing).map_ok(tonic::Response::new));
        let mut frames = call.await?;
        let first = tokio::time::timeout(timeout, frames.next()).await;
        let Ok(Some(Ok(proto::LeaderFrame { frame: Some(LeaderMessage::Hello(hello_ack)) }))) = first else {
            return Err(DialError::NoHelloAck);
        };
        let wanted = self.route.leader;
        let found = NodeId(hello_ack.node_id);
        if wanted != found || hello_ack.broker_epoch < target.leader_broker_epoch.0 {
            return Err(DialError::WrongBroker { address: target.address.clone(), wanted, found });
        }
        Ok(LeaderConnection::new(peer, frames, outbox))
    }

    fn hello(&self, target: &ConnectTarget, lane: peer_transport::Lane) -> proto::Hello {
        proto::Hello {
            cluster_id: target.cluster.0.0.to_vec().into(),
            node_id: self.shared.context.me.0,
            broker_epoch: target.my_broker_epoch.0,
            incarnation: self.shared.incarnation.0.0.to_vec().into(),
            lane: frames::encode_lane(lane).into(),
            protocol_version: frames::PROTOCOL_VERSION,
            credit: REPLICATION_CREDIT_BYTES,
        }
    }
}

/// The exponential backoff between attempts to connect to a leader.
#[derive(Clone, Copy)]
struct ReconnectBackoff {
    current: Duration,
}

impl Default for ReconnectBackoff {
    fn default() -> Self {
        Self { current: MIN_REPLICATION_BACKOFF }
    }
}

impl ReconnectBackoff {
    /// Sleeps for a random 50 to 100 % of the current backoff, so that followers do not reconnect all at once. A
    /// metadata change ends the sleep and resets the backoff.
    async fn wait(&mut self, entropy: &dyn Entropy, metadata: &mut watch::Receiver<()>) {
        let half_ms = to_millis(self.current) / 2;
        let ms = half_ms + entropy.next_u64() % (half_ms + 1);
        self.current = (self.current * 2).min(MAX_REPLICATION_BACKOFF);
        let until = Instant::now() + Duration::from_millis(ms);
        tokio::select! {
            biased;
            _ = metadata.changed() => *self = Self::default(),
            () = tokio::time::sleep_until(until) => {}
        }
    }
}
