//! The lane to one leader: dials when something waits, and again when the connection ends, ever more slowly.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};
use tracing::{debug, info};

use super::connection::Connection;
use super::outbox::Outbox;
use super::{Route, Shared};
use crate::base::entropy::Entropy;
use crate::base::ids::{BrokerEpoch, ClusterId, NodeId};
use crate::base::limits::{
    REPLICATION_CREDIT_BYTES, REPLICATION_HELLO_MS_MAX, REPLICATION_LINGER_MS, REPLICATION_MESSAGE_BYTES_MAX,
    REPLICATION_REDIAL_MS, REPLICATION_REDIAL_MS_MAX,
};
use crate::net::{self, Peer, PeerError};
use crate::partition::Partition;
use crate::replication::frames;
use crate::rpc::replication as proto;
use crate::rpc::replication::leader_frame::Frame as Down;
use crate::rpc::replication::replication_client::ReplicationClient;

/// One leader, and what its task needs.
pub(super) struct Lane {
    pub(super) shared: Arc<Shared>,
    pub(super) route: Route,
    pub(super) wished: Arc<Notify>,
    pub(super) metadata: watch::Receiver<()>,
}

/// How to reach the leader, and as whom: what metadata says.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Way {
    cluster: ClusterId,
    address: String,
    leader_epoch: BrokerEpoch,
    my_epoch: BrokerEpoch,
}

#[derive(Debug, thiserror::Error)]
enum DialError {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error("{address} is not broker {wanted} in the registration that metadata knows, it says it is broker {found}")]
    Another { address: String, wanted: NodeId, found: NodeId },
    #[error("the answer did not begin with a greeting")]
    NoGreeting,
}

impl Lane {
    pub(super) fn new(shared: Arc<Shared>, route: Route, wished: Arc<Notify>) -> Self {
        let metadata = shared.metadata.subscribe();
        Self { shared, route, wished, metadata }
    }

    /// Runs until nothing is open and nothing has waited for a while.
    pub(super) async fn run(mut self) {
        let mut redial = Redial::default();
        loop {
            self.forget_moved();
            if self.shared.with(self.route, |entry| entry.pending_opens.is_empty()).unwrap_or(true) {
                if self.linger().await {
                    return;
                }
                continue;
            }
            let Some(way) = self.way() else {
                // Metadata does not know the leader, or this run of this node, yet: wait for newer metadata.
                let _ = self.metadata.changed().await;
                continue;
            };
            match self.dial(&way).await {
                Ok(connection) => {
                    redial = Redial::default();
                    let Route { leader, kind } = self.route;
                    info!(event = "replication.connected", %leader, address = %way.address, lane = ?kind, "following");
                    self.shared.context.suspects.on_connected(leader);
                    if connection.serve(&mut self, &way).await {
                        self.shared.context.suspects.on_lost(leader, self.shared.context.now());
                    }
                    self.shared.with(self.route, |entry| entry.outbox = None);
                }
                Err(error) => {
                    debug!(event = "replication.dial_failed", leader = %self.route.leader, %error, "dialling again")
                }
            }
            if self.way().as_ref() == Some(&way) {
                redial.pause(&*self.shared.context.world.entropy, &mut self.metadata).await;
            }
        }
    }

    /// Where the leader is and who we are, if metadata knows both.
    pub(super) fn way(&self) -> Option<Way> {
        let image = self.shared.broker_view.image();
        let leader = image.nodes().get(self.route.leader)?;
        let me = image.nodes().get(self.shared.context.me)?;
        (me.registration.incarnation == self.shared.incarnation).then_some(())?;
        Some(Way {
            cluster: image.cluster().id?,
            address: leader.registration.peer_address.clone(),
            leader_epoch: leader.epoch,
            my_epoch: me.epoch,
        })
    }

    /// Drops the partitions that have another leader by now: they wait in the lane to that one.
    fn forget_moved(&self) {
        let is_ours = |partition: &Partition| partition.leader().is_some_and(|(node, _)| node == self.route.leader);
        self.shared.with(self.route, |entry| entry.pending_opens.retain(is_ours));
    }

    /// Waits for a partition to open; true if the lane has ended instead.
    async fn linger(&self) -> bool {
        tokio::select! {
            biased;
            () = self.wished.notified() => false,
            () = sleep(Duration::from_millis(REPLICATION_LINGER_MS)) => self.shared.end(self.route),
        }
    }

    async fn dial(&self, way: &Way) -> Result<Connection, DialError> {
        let patience = Duration::from_millis(REPLICATION_HELLO_MS_MAX);
        let lane = self.route.kind;
        let outbox = Arc::new(Outbox::new(self.hello(way, lane)));
        let outgoing = futures_util::stream::unfold(Arc::clone(&outbox), |outbox| async move {
            outbox.next().await.map(|frame| (frame, outbox))
        });
        let network = Arc::clone(&self.shared.context.world.network);
        let peer = Peer::new(network, way.address.clone(), lane);
        let call = peer.call(patience, |channel| async move {
            let client = ReplicationClient::new(channel);
            let mut client = client.max_decoding_message_size(REPLICATION_MESSAGE_BYTES_MAX);
            client.replicate(outgoing).await
        });
        let mut frames = call.await?;
        let first = tokio::time::timeout(patience, frames.message()).await;
        let Ok(Ok(Some(proto::LeaderFrame { frame: Some(Down::Hello(greeting)) }))) = first else {
            return Err(DialError::NoGreeting);
        };
        let (wanted, found) = (self.route.leader, NodeId(greeting.node_id));
        if wanted != found || greeting.broker_epoch < way.leader_epoch.0 {
            return Err(DialError::Another { address: way.address.clone(), wanted, found });
        }
        self.shared.with(self.route, |entry| entry.outbox = Some(Arc::clone(&outbox)));
        Ok(Connection::new(peer, frames, outbox))
    }

    fn hello(&self, way: &Way, lane: net::Lane) -> proto::Hello {
        proto::Hello {
            cluster_id: way.cluster.0.0.to_vec().into(),
            node_id: self.shared.context.me.0,
            broker_epoch: way.my_epoch.0,
            incarnation: self.shared.incarnation.0.0.to_vec().into(),
            lane: frames::lane_out(lane).into(),
            protocol_version: frames::PROTOCOL_VERSION,
            credit: REPLICATION_CREDIT_BYTES,
        }
    }
}

/// How long to wait before dialling again.
#[derive(Clone, Copy)]
struct Redial {
    ms: u64,
}

impl Default for Redial {
    fn default() -> Self {
        Self { ms: REPLICATION_REDIAL_MS }
    }
}

impl Redial {
    /// Waits a while, at random from half of it on so that the followers of a dead leader do not come back together;
    /// not at all any more once metadata has changed.
    async fn pause(&mut self, entropy: &dyn Entropy, metadata: &mut watch::Receiver<()>) {
        let ms = self.ms / 2 + entropy.number() % (self.ms / 2 + 1);
        self.ms = (self.ms * 2).min(REPLICATION_REDIAL_MS_MAX);
        let until = Instant::now() + Duration::from_millis(ms);
        tokio::select! {
            biased;
            _ = metadata.changed() => *self = Self::default(),
            () = tokio::time::sleep_until(until) => {}
        }
    }
}
