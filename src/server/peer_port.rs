//! The peer port, which accepts connections from other nodes and routes them by lane (traffic class).
//!
//! The control lane runs on the port's own runtime. Replication runs on the reactors, alongside the Kafka connections.
//! Partitions are therefore accessed only from reactors, and Raft never waits behind bulk transfers.
//!
//! Anyone can start a TLS handshake, so handshakes have a thread of their own. Liveness probes are handled on the
//! port's runtime, because they must prove that Raft's thread is running.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tonic::transport::server::Router;
use tracing::{debug, warn};

use super::kafka::PeerRequestHandler;
use super::lazy_reactor::LazyReactor;
use super::mirror::{MirrorService, create_peer_service};
use super::peer_services;
use crate::base::World;
use crate::base::executor::{Reactor, Task};
use crate::base::limits::ACCEPT_RETRY;
use crate::base::network::{Connection, DetachedStream, Listener};
use crate::peer_transport::limits::LANE_HANDSHAKE_TIMEOUT;
use crate::peer_transport::{Greeting, Handshakes, Incoming, Lane, PeerTls};
use crate::quorum::SetOnce;
use crate::replication_streams::ReplicationLeader;

/// The most connections to the peer port that may be in each phase of the handshake. A connection first sends a few
/// bytes that say whether it is a liveness probe, plaintext or TLS. The TLS handshake is the second phase, and a
/// relayed Kafka connection has a third.
///
/// Older connections are dropped to make room, so the limit must exceed the number that the nodes of a large cluster
/// open at the same moment.
const MAX_PEER_HANDSHAKES: usize = 512;

/// The services that a node offers to other nodes.
pub struct PeerServices {
    /// The gRPC services for control traffic, such as Raft messages and requests to the controller.
    pub control: Router,
    /// The leader side of replication. Until the broker has started, followers get an error and retry later.
    pub leader: SetOnce<Arc<ReplicationLeader>>,
    /// The handler for Kafka requests from other brokers. Unset until the broker has started.
    pub broker: SetOnce<PeerRequestHandler>,
    /// The broker's part of all mirrors. Unset until the broker has started.
    pub mirrors: SetOnce<MirrorService>,
    /// The reactors (event loops) that serve replication requests. Empty on a node without the broker role.
    pub reactors: Vec<Arc<dyn Reactor>>,
}

/// The open peer port. Dropping it closes the listener, but connections stay open until their runtimes stop.
pub struct PeerPort {
    _acceptor: Task,
    _control: Task,
}

/// Routes each accepted connection to the gRPC server for its lane (traffic class).
struct LaneRouter {
    control: mpsc::Sender<Connection>,
    leader: SetOnce<Arc<ReplicationLeader>>,
    broker: SetOnce<PeerRequestHandler>,
    mirrors: SetOnce<MirrorService>,
    reactors: Vec<Arc<dyn Reactor>>,
    next_reactor: usize,
    /// An event loop thread for followers that are catching up, so that their bulk reads do not delay clients.
    catch_up: Option<Arc<dyn Reactor>>,
    /// The handshakes of the Kafka connections that admin ports relay.
    relays: Handshakes<io::Result<()>>,
}

impl PeerPort {
    pub fn open(world: &World, listener: Box<dyn Listener>, services: PeerServices, tls: PeerTls) -> Self {
        let PeerServices { control: router, leader, broker, mirrors, reactors } = services;
        let (control, incoming) = Incoming::queue();
        let catch_up = reactors.first().map(|_| world.executor.reactor("catch-up-out"));
        let capacity = world.handshake_capacity(MAX_PEER_HANDSHAKES);
        let relays = Handshakes::new(capacity);
        let lanes = LaneRouter { control, leader, broker, mirrors, reactors, next_reactor: 0, catch_up, relays };
        let tls_thread = Arc::new(LazyReactor::new(world, "peer-tls"));
        let acceptor = accept(listener, lanes, tls, tls_thread, capacity);
        Self {
            _acceptor: world.executor.spawn_essential("peer.accept", Box::pin(acceptor)),
            _control: world.executor.spawn_essential("peer.serve", Box::pin(serve(router, incoming))),
        }
    }
}

impl LaneRouter {
    async fn route(&mut self, lane: Lane, connection: Connection) {
        match lane {
            // A send fails only if the control server is shutting down together with this task.
            Lane::Control => drop(self.control.send(connection).await),
            Lane::Live | Lane::CatchUp => self.route_replication(lane, connection).await,
            // A node whose broker is not running closes the connection.
            Lane::Relay => {
                if let Ok(broker) = self.broker.get()
                    && let Ok(from) = connection.peer_addr()
                {
                    self.relays.push(from.ip(), broker.clone().accept_relayed(connection));
                }
            }
        }
    }

    /// Hands a broker's connection to an event loop thread, round-robin. Catch-up traffic has its own thread.
    async fn route_replication(&mut self, lane: Lane, connection: Connection) {
        self.next_reactor = self.next_reactor.wrapping_add(1);
        let Some(reactor) = self.reactors.get(self.next_reactor % self.reactors.len().max(1)) else {
            return debug!(
                event = "peer.not_a_broker",
                "rejected a follower's connection because this node is not a broker"
            );
        };
        let reactor = self.catch_up.as_ref().filter(|_| lane == Lane::CatchUp).unwrap_or(reactor);
        match connection.detach() {
            Ok(connection) => {
                let services = lane.server().add_service(peer_services::replication::service(self.leader.clone()));
                let services = services.add_service(peer_services::forwarding::kafka_service(self.broker.clone()));
                let services = services.add_service(peer_services::forwarding::registry_service(self.broker.clone()));
                let services = services.add_service(peer_services::log_stats::service(self.broker.clone()));
                let services = services.add_service(peer_services::client_traffic::service(self.broker.clone()));
                let services = services.add_service(create_peer_service(self.mirrors.clone()));
                reactor.run(Box::new(move || Box::pin(serve_replication(services, connection)))).await;
            }
            Err(error) => debug!(event = "peer.connection_lost", %error, "failed to hand off a peer connection"),
        }
    }
}

async fn serve_replication(services: Router, connection: Box<dyn DetachedStream>) {
    match connection.attach() {
        Ok(connection) => serve(services, Incoming::once(connection)).await,
        Err(error) => {
            debug!(event = "peer.connection_lost", %error, "failed to attach a peer connection to its reactor")
        }
    }
}

/// Accepts connections forever. Handshakes run concurrently, so a slow peer delays no others. Those that have named a
/// valid secret move to a set of their own, where silent connections cannot displace them.
async fn accept(
    mut listener: Box<dyn Listener>,
    mut lanes: LaneRouter,
    tls: PeerTls,
    tls_thread: Arc<LazyReactor>,
    capacity: usize,
) {
    let mut greetings = Handshakes::<io::Result<Greeting>>::new(capacity);
    let mut handshakes = Handshakes::<io::Result<Option<(Lane, Connection)>>>::new(capacity);
    loop {
        let result = tokio::select! {
            biased;
            result = handshakes.next() => result,
            result = lanes.relays.next() => result.map(|()| None),
            greeting = greetings.next() => match greeting {
                Ok(Greeting::Probe) => Ok(None),
                Ok(Greeting::Plaintext(lane, connection)) => Ok(Some((lane, connection))),
                Ok(Greeting::Tls(pending)) => {
                    let from = pending.from;
                    let thread = Arc::clone(&tls_thread);
                    let tls = tls.clone();
                    let handshake = async move { tls.accept(pending).await };
                    handshakes.push(from, async move { thread.run_handshake(handshake).await });
                    continue;
                }
                Err(error) => Err(error),
            },
            accepted = listener.accept() => {
                match accepted.and_then(|connection| Ok((connection.peer_addr()?.ip().to_canonical(), connection))) {
                    Ok((from, connection)) => greetings.push(from, read_greeting(tls.clone(), connection, from)),
                    Err(error) => {
                        warn!(event = "peer.accept_failed", %error, "failed to accept a connection on the peer port");
                        sleep(ACCEPT_RETRY).await;
                    }
                }
                continue;
            }
        };
        match result {
            Ok(Some((lane, connection))) => lanes.route(lane, connection).await,
            Ok(None) => {} // a liveness probe, or a relayed connection that is already being served
            Err(error) => debug!(event = "peer.handshake_failed", %error, "the handshake on the peer port failed"),
        }
    }
}

async fn read_greeting(tls: PeerTls, connection: Connection, from: IpAddr) -> io::Result<Greeting> {
    timeout(LANE_HANDSHAKE_TIMEOUT, tls.read_greeting(connection, from)).await?
}

async fn serve(services: Router, incoming: Incoming) {
    if let Err(error) = services.serve_with_incoming(incoming).await {
        warn!(event = "peer.server_failed", %error, "a gRPC server on the peer port failed");
    }
}
