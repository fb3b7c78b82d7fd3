//! The peer port: accepts connections from other nodes, and hands each to the server of the lane it is for.
//!
//! The control lane is served on the runtime of the port. Replication is served on the reactors, beside the Kafka
//! connections whose records it carries: so a partition is touched only there, and Raft never waits behind bulk
//! transfers.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tonic::transport::server::Router;
use tracing::{debug, warn};

use super::grpc;
use super::kafka::PeerAnswerer;
use crate::base::World;
use crate::base::executor::{Reactor, Task};
use crate::base::limits::{ACCEPT_RETRY_MS, PEER_GREETINGS_MAX};
use crate::base::network::{Connection, Detached, Listener};
use crate::net::{Incoming, Lane};
use crate::quorum::SetOnce;
use crate::replication::Leading;

/// The services that a node offers to other nodes.
pub struct PeerServices {
    /// The gRPC services of the control lane.
    pub control: Router,
    /// The leader side of replication, once the node's broker exists; until then followers are told to come back later.
    pub leading: SetOnce<Arc<Leading>>,
    /// What answers other brokers in Kafka's messages, likewise.
    pub broker: SetOnce<PeerAnswerer>,
    /// The reactors that serve replication; empty on a node that is no broker.
    pub reactors: Vec<Arc<dyn Reactor>>,
}

/// The open peer port; dropping it closes the port. Connections end with the runtimes they are on.
pub struct PeerPort {
    _accepting: Task,
    _control: Task,
}

/// Where the connections of each lane go.
struct Lanes {
    control: mpsc::Sender<Connection>,
    leading: SetOnce<Arc<Leading>>,
    broker: SetOnce<PeerAnswerer>,
    reactors: Vec<Arc<dyn Reactor>>,
    turn: usize,
    /// Serves who has much to copy, so that no client waits behind that.
    catch_up: Option<Arc<dyn Reactor>>,
}

impl PeerPort {
    pub fn open(world: &World, listener: Box<dyn Listener>, services: PeerServices) -> Self {
        let PeerServices { control: router, leading, broker, reactors } = services;
        let (control, incoming) = Incoming::queue();
        let catch_up = reactors.first().map(|_| world.executor.reactor("catch-up-out"));
        let lanes = Lanes { control, leading, broker, reactors, turn: 0, catch_up };
        Self {
            _accepting: world.executor.spawn_essential("peer.accept", Box::pin(accept(listener, lanes))),
            _control: world.executor.spawn_essential("peer.serve", Box::pin(serve(router, incoming))),
        }
    }
}

impl Lanes {
    async fn hand_over(&mut self, lane: Lane, connection: Connection) {
        match lane {
            // If the control server is gone, it is being stopped together with this task.
            Lane::Control => drop(self.control.send(connection).await),
            Lane::Live | Lane::CatchUp => self.replicate(lane, connection).await,
        }
    }

    /// Hands a lane between brokers to the next reactor.
    async fn replicate(&mut self, lane: Lane, connection: Connection) {
        self.turn = self.turn.wrapping_add(1);
        let Some(reactor) = self.reactors.get(self.turn % self.reactors.len().max(1)) else {
            return debug!(event = "peer.no_broker", "a follower was sent away: this node is no broker");
        };
        let reactor = self.catch_up.as_ref().filter(|_| lane == Lane::CatchUp).unwrap_or(reactor);
        match connection.detach() {
            Ok(connection) => {
                let services = lane.server().add_service(grpc::replication::service(self.leading.clone()));
                let services = services.add_service(grpc::peer::service(self.broker.clone()));
                reactor.run(Box::new(move || Box::pin(replicate(services, connection)))).await;
            }
            Err(error) => debug!(event = "peer.lane_lost", %error, "a connection ended at once"),
        }
    }
}

async fn replicate(services: Router, connection: Box<dyn Detached>) {
    match connection.attach() {
        Ok(connection) => serve(services, Incoming::one(connection)).await,
        Err(error) => debug!(event = "peer.lane_lost", %error, "a connection ended at once"),
    }
}

/// Accepts connections forever. Greetings are read concurrently, up to a limit, so a slow client delays no other.
async fn accept(mut listener: Box<dyn Listener>, mut lanes: Lanes) {
    let mut greetings = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(greeted) = greetings.next(), if !greetings.is_empty() => match greeted {
                Ok(Some((lane, connection))) => lanes.hand_over(lane, connection).await,
                Ok(None) => {} // a probe: it only checked whether this process answers
                Err(error) => debug!(event = "peer.stranger", %error, "a connection to the peer port opened no lane"),
            },
            accepted = listener.accept(), if greetings.len() < PEER_GREETINGS_MAX => match accepted {
                Ok(connection) => greetings.push(greet(connection)),
                Err(error) => {
                    warn!(event = "peer.accept_failed", %error, "a connection could not be accepted");
                    sleep(Duration::from_millis(ACCEPT_RETRY_MS)).await;
                }
            },
        }
    }
}

async fn greet(mut connection: Connection) -> io::Result<Option<(Lane, Connection)>> {
    Ok(Lane::of(&mut connection).await?.map(|lane| (lane, connection)))
}

async fn serve(services: Router, incoming: Incoming) {
    if let Err(error) = services.serve_with_incoming(incoming).await {
        warn!(event = "peer.server_failed", %error, "a lane of the peer port ended");
    }
}
