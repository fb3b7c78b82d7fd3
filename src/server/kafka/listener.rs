//! Accepts client connections on every Kafka listener, and distributes them round-robin over the reactors.
//!
//! ```text
//! accept ─┬─ plaintext ─────────────────────────────────────┬─► connection slot ─► data reactor
//!         └─ handshake slot ─► handshake reactor: TLS, SASL ┘
//! ```

mod relayed;

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use self::relayed::RelayAcceptor;
use super::client_traffic::ClientTable;
use super::configs::lookup::ConfigLookup;
use super::dead_letters::DeadLetterRules;
use super::dispatch::Dispatcher;
use super::fetch::SessionCache;
use super::handshake::{Identity, current_stage, negotiate, wait_for_metadata};
use super::handshake_counts::HandshakeCounts;
use super::listener_context::{ListenerContext, MAX_FETCH_SESSION_PARTITIONS, MAX_REQUEST_MEMORY_BYTES};
use super::metrics::{LoginEvent, PortMetrics, ReactorTimes, RequestErrors, RequestTimes};
use super::peer_requests::PeerRequestHandler;
use super::quotas::ClientQuotas;
use super::request::context::Client;
use super::revocation::{WatchedLogin, announce_changes, wake_on_changes};
use super::traffic_history;
use super::transport::connection::{ConnectionConfig, serve};
use super::transport::connection_quotas::{
    ConnectionLimits, ConnectionQuotas, ConnectionRejection, ConnectionSlot, ListenerQuota,
};
use super::transport::disconnect::{DisconnectReason, catch_panic};
use super::transport::memory::MemoryBudget;
use crate::base::executor::{BoxFuture, LocalFuture, Reactor, Task};
use crate::base::ledger::SharedLedger;
use crate::base::limits::ACCEPT_RETRY;
use crate::base::network::{Connection, DetachedStream, Listener};
use crate::base::turns::Turns;
use crate::broker::Broker;
use crate::config::listener::Protocol;
use crate::config::{ResolvedConfig, key};
use crate::metadata::Image;
use crate::metadata::security::{ADMIN_USER, SecurityStage};
use crate::security::Principal;
use crate::server::handshake_slots::{HandshakeSlot, HandshakeSlots};
use crate::server::plaintext::PlaintextClients;
use crate::server::registry::SchemaRegistry;
use crate::server::security::NodeSecurity;
use crate::tls::ServerTls;

/// How long a stopping broker waits for in-flight responses. Long-polling consumers always have a request open.
const SHUTDOWN_DRAIN_TIMEOUT: Duration = Duration::from_millis(300);

/// How long a Kafka client has to finish TLS and SASL. It leaves a margin, so that connections close within 10 s.
const CLIENT_HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(9_500);

/// Kafka clients that may be in a TLS or SASL handshake at once. Each can occupy about 50 KiB, so 100 MiB in total.
const MAX_CLIENT_HANDSHAKES: usize = 2048;

/// The broker's open Kafka listeners. Dropping this closes them and their connections.
pub struct KafkaPort {
    metrics: PortMetrics,
    peer_handler: PeerRequestHandler,
    schema_registry: SchemaRegistry,
    acceptors: Vec<Task>,
    relay: Arc<RelayAcceptor>,
    _watchers: [Task; 4],
    open: watch::Sender<()>,
}

/// A bound listener socket, with its name from the `listeners` setting.
pub struct BoundListener {
    pub name: String,
    /// Whether the broker guessed the address that it advertises for this listener.
    pub is_address_guessed: bool,
    pub protocol: Protocol,
    /// The TLS configuration. Without one, the listener closes the connections of TLS clients.
    pub tls: Option<ServerTls>,
    pub listener: Box<dyn Listener>,
}

impl KafkaPort {
    /// Starts accepting connections, which are served on `reactors`. Panics if `reactors` is empty.
    pub fn open(
        broker: &Broker,
        reactors: &[Arc<dyn Reactor>],
        listeners: Vec<BoundListener>,
        security: NodeSecurity,
    ) -> Self {
        assert!(!reactors.is_empty(), "the Kafka port needs at least one reactor");
        let world = broker.world();
        let settings = broker.settings();
        let (open, closing) = watch::channel(());
        let names: Vec<String> = listeners.iter().map(|bound| bound.name.clone()).collect();
        let session_slots = settings.number(key!("max.incremental.fetch.session.cache.slots"));
        let metrics = PortMetrics {
            times: RequestTimes::new(reactors.len()),
            errors: RequestErrors::default(),
            logins: Default::default(),
            client_quotas: ClientQuotas::new(settings),
            connection_quotas: ConnectionQuotas::new(read_limits(broker, &broker.image(), &names)),
            relayed_connections: relayed::create_quotas(),
            fetch_sessions: SessionCache::new(u64::try_from(session_slots).unwrap_or(0), MAX_FETCH_SESSION_PARTITIONS),
            memory: MemoryBudget::new(MAX_REQUEST_MEMORY_BYTES),
            batch_growth: SharedLedger::new("batch_growth_bytes"),
            handshakes: HandshakeCounts::default(),
            handshake_slots: HandshakeSlots::default(),
            tls: listeners.iter().filter_map(|bound| Some((bound.name.clone(), bound.tls.clone()?))).collect(),
            plaintext: PlaintextClients::default(),
            clients: ClientTable::default(),
            schema_rejections: Arc::default(),
            follower_fetches: Arc::default(),
        };
        metrics.memory.limit_files(world.disk.max_open_files(), reactors.len());
        let rules = DeadLetterRules { security: security.clone(), quotas: metrics.client_quotas.clone() };
        broker.share_groups().set_dead_letter_policy(Box::new(rules));
        let shared = ListenerContext::new(broker.clone(), metrics.clone(), security);
        let config = connection_config(settings);
        let handshake_reactor = Arc::new(OnceLock::new());
        let turns: Arc<[Turns]> = reactors.iter().map(|_| Turns::default()).collect();
        let acceptors =
            listeners.into_iter().map(|BoundListener { name, is_address_guessed, protocol, tls, listener }| {
                let quota = metrics.connection_quotas.for_listener(&name);
                let context = Arc::new(shared.for_listener(name, is_address_guessed));
                let reactors = reactors.to_vec();
                let turns = Arc::clone(&turns);
                let next = AtomicUsize::new(1);
                let closing = closing.clone();
                let acceptor =
                    Arc::new(Acceptor { protocol, tls, reactors, turns, next, quota, context, config, closing });
                world
                    .executor
                    .spawn_essential("kafka.accept", Box::pin(acceptor.run(listener, handshake_reactor.clone())))
            });
        let acceptors = acceptors.collect();
        let relay = Arc::new(RelayAcceptor::new(&shared, reactors, turns, config, closing));
        let schema_registry = shared.schema_registry.clone();
        let peer_handler = create_peer_handler(broker, &relay, &metrics).with_schema_registry(schema_registry.clone());
        let history = peer_handler.traffic_history().clone();
        let background = Arc::clone(&shared.background.select(0).reactor);
        let history_task = traffic_history::record(broker.clone(), metrics.times.clone(), history, background);
        let history_task = world.executor.spawn("kafka.traffic_history", Box::pin(history_task));
        let limits_task = watch_limits(broker.clone(), metrics.clone(), names, reactors.len());
        let limits_task = world.executor.spawn_essential("kafka.limits", Box::pin(limits_task));
        let logins_task = world.executor.spawn_essential("kafka.logins", Box::pin(announce_changes(shared.clone())));
        let stage_task = world.executor.spawn("kafka.stage", Box::pin(close_plaintext_when_required(shared)));
        Self {
            metrics,
            peer_handler,
            schema_registry,
            acceptors,
            relay,
            _watchers: [limits_task, logins_task, stage_task, history_task],
            open,
        }
    }

    /// Stops accepting connections, and waits briefly so that each open connection can close right after a response.
    /// This leaves few requests unanswered; some applications treat an unanswered request as an error.
    pub async fn close(self) {
        drop((self.acceptors, self.relay));
        self.open.send_replace(());
        drop(timeout(SHUTDOWN_DRAIN_TIMEOUT, self.open.closed()).await);
    }

    /// Returns the handler for Kafka requests that other brokers send over gRPC.
    pub(crate) fn peer_handler(&self) -> &PeerRequestHandler {
        &self.peer_handler
    }

    pub(crate) fn schema_registry(&self) -> &SchemaRegistry {
        &self.schema_registry
    }

    pub(crate) fn metrics(&self) -> &PortMetrics {
        &self.metrics
    }
}

/// Creates the handler for the peer port. It outlives the Kafka port, so it holds only a weak reference to `relay`.
fn create_peer_handler(broker: &Broker, relay: &Arc<RelayAcceptor>, metrics: &PortMetrics) -> PeerRequestHandler {
    let relay = Arc::downgrade(relay);
    let accept = move |connection: Connection| -> BoxFuture<'static, io::Result<()>> {
        let relay = relay.upgrade();
        Box::pin(async move { relay.ok_or(io::ErrorKind::NotConnected)?.accept(connection).await })
    };
    PeerRequestHandler::new(broker.clone()).with_kafka_port(Arc::new(accept), metrics)
}

/// Updates the limits on connections and open files, and the client quotas whenever the metadata changes.
async fn watch_limits(broker: Broker, metrics: PortMetrics, listeners: Vec<String>, reactors: usize) {
    let mut image = broker.image();
    loop {
        metrics.client_quotas.set(image.quotas());
        metrics.connection_quotas.set_address_rates(image.quotas());
        metrics.connection_quotas.set_limits(read_limits(&broker, &image, &listeners));
        metrics.memory.limit_files(broker.world().disk.max_open_files(), reactors);
        image = broker.image_after(image.applied()).await;
    }
}

/// Closes the open plaintext connections once the cluster requires TLS. Later ones check the stage themselves.
async fn close_plaintext_when_required(context: ListenerContext) {
    let mut stage = context.security.stage.clone();
    if stage.wait_for(|stage| *stage >= SecurityStage::ClientTlsRequired).await.is_ok() {
        context.metrics.connection_quotas.evict_plaintext();
    }
}

fn read_limits(broker: &Broker, image: &Image, listeners: &[String]) -> ConnectionLimits {
    let lookup = ConfigLookup { configs: image.configs(), settings: broker.settings(), node: broker.node() };
    ConnectionLimits::from_config(&lookup, listeners).with_open_files(broker.world().disk.max_open_files())
}

fn connection_config(settings: &ResolvedConfig) -> ConnectionConfig {
    let max_request_bytes = usize::try_from(settings.number(key!("socket.request.max.bytes"))).unwrap_or(0);
    let idle_ms = u64::try_from(settings.number(key!("connections.max.idle.ms"))).ok().filter(|ms| *ms > 0);
    let max_idle = idle_ms.map(Duration::from_millis);
    ConnectionConfig { max_request_bytes: max_request_bytes.min(MAX_REQUEST_MEMORY_BYTES / 2), max_idle }
}

/// The accept loop of one listener.
struct Acceptor {
    protocol: Protocol,
    tls: Option<ServerTls>,
    reactors: Vec<Arc<dyn Reactor>>,
    /// The turns of each reactor, which all listeners share.
    turns: Arc<[Turns]>,
    next: AtomicUsize,
    quota: ListenerQuota,
    context: Arc<ListenerContext>,
    config: ConnectionConfig,
    /// Signals that the Kafka port has started to close. The sender is dropped once the port is closed.
    closing: watch::Receiver<()>,
}

/// A client's address, and its connection on the way to another reactor.
type Accepted = (SocketAddr, Box<dyn DetachedStream>);

impl Acceptor {
    /// Accepts connections. The first one that needs a handshake starts the `handshake_reactor`.
    async fn run(self: Arc<Self>, mut listener: Box<dyn Listener>, handshake_reactor: Arc<OnceLock<Arc<dyn Reactor>>>) {
        let reactor =
            || Arc::clone(handshake_reactor.get_or_init(|| self.context.world().executor.reactor("handshake")));
        loop {
            let accepted = match listener.accept().await.and_then(detach) {
                Ok(accepted) => accepted,
                Err(error) => {
                    warn!(event = "kafka.accept_failed", %error, "failed to accept a connection");
                    sleep(ACCEPT_RETRY).await;
                    continue;
                }
            };
            let ip = accepted.0.ip();
            if let Some(delay) = self.quota.throttle_address(ip) {
                self.close_after(delay, accepted, &*reactor()).await;
            } else if self.needs_handshake() {
                self.start_handshake(accepted, &*reactor()).await;
            } else {
                let owner = Identity::Plaintext.owner(&self.context);
                let slot = self.quota.acquire(ip, &owner).await;
                self.assign(accepted, Identity::Plaintext, slot).await;
            }
        }
    }

    /// Holds a connection whose address has exceeded its quota, and then closes it. Until then it has a handshake
    /// slot, which bounds the number of such connections.
    async fn close_after(&self, delay: Duration, (from, stream): Accepted, reactor: &dyn Reactor) {
        self.quota.report_rejection(from, &ConnectionRejection::AddressRate);
        let mut slot = self.acquire_handshake_slot(from);
        let make_task = move || -> LocalFuture {
            Box::pin(async move {
                let _ = timeout(delay, slot.evicted()).await; // either outcome ends the wait
                drop(stream);
            })
        };
        reactor.run(Box::new(make_task)).await;
    }

    fn acquire_handshake_slot(&self, from: SocketAddr) -> HandshakeSlot {
        let capacity = self.context.world().handshake_capacity(MAX_CLIENT_HANDSHAKES);
        self.context.metrics.handshake_slots.acquire(from.ip(), capacity)
    }

    fn needs_handshake(&self) -> bool {
        self.protocol != Protocol::Plaintext || current_stage(&self.context) >= SecurityStage::Audit
    }

    /// Passes a connection to the handshake reactor, and waits until that has started on it. The wait lets handshakes
    /// in progress finish first, so that a crowd of reconnecting clients does not evict them.
    async fn start_handshake(self: &Arc<Self>, accepted: Accepted, reactor: &dyn Reactor) {
        self.quota.wait_for_rate().await;
        let acceptor = Arc::clone(self);
        let from = accepted.0;
        let slot = self.acquire_handshake_slot(from);
        let (on_start, started) = oneshot::channel::<()>();
        let make_task = move || -> LocalFuture {
            drop(on_start);
            Box::pin(catch_panic(from, acceptor.run_handshake(accepted, slot)))
        };
        reactor.run(Box::new(make_task)).await;
        let _ = started.await; // nothing is ever sent
    }

    /// Authenticates a client, and then passes it to a data reactor.
    async fn run_handshake(self: Arc<Self>, (from, stream): Accepted, mut slot: HandshakeSlot) {
        let handshake = async {
            let (stream, identity) =
                negotiate(stream.attach()?, from, &self.context, self.protocol, self.tls.as_ref()).await?;
            let owner = identity.owner(&self.context);
            Ok((stream.detach()?, identity, self.quota.wait_for_slot(from.ip(), &owner).await))
        };
        let outcome = tokio::select! {
            biased;
            () = slot.evicted() => Err(DisconnectReason::TooManyHandshakes),
            () = sleep(CLIENT_HANDSHAKE_TIMEOUT) => Err(DisconnectReason::HandshakeTimeout),
            outcome = handshake => outcome,
        };
        self.context.metrics.handshakes.record(&self.context.listener, from, outcome.as_ref().err());
        if let Ok((stream, identity, connection_slot)) = outcome {
            self.assign((from, stream), identity, connection_slot).await;
        }
    }

    /// Passes a connection to the next reactor (event loop thread). Closes it if it was refused a slot.
    async fn assign(&self, accepted: Accepted, identity: Identity, slot: Result<ConnectionSlot, ConnectionRejection>) {
        let from = accepted.0;
        let slot = match slot {
            Ok(slot) => slot,
            Err(rejection) => return self.quota.report_rejection(from, &rejection),
        };
        let context = self.context.clone();
        let config = self.config;
        let closing = self.closing.clone();
        let next = self.next.fetch_add(1, Ordering::Relaxed) % self.reactors.len();
        let times = self.context.metrics.times.for_reactor(next);
        let turns = self.turns[next].clone();
        let make_task = move || -> LocalFuture {
            let serve = serve_client(accepted, identity, context, config, closing, slot, (times, turns));
            Box::pin(catch_panic(from, serve))
        };
        self.reactors[next].run(Box::new(make_task)).await;
    }
}

/// Detaches a connection from the acceptor's runtime, and returns it with the client's address.
fn detach(stream: Connection) -> io::Result<Accepted> {
    Ok((stream.peer_addr()?, stream.detach()?))
}

fn create_client(mut context: Arc<ListenerContext>, from: SocketAddr, local: SocketAddr, identity: Identity) -> Client {
    let (login, session) = match identity {
        Identity::Plaintext | Identity::Tls(None) => return Client::new(context, from, local, Principal::anonymous()),
        // The admin port checks its caller's login again, and drops the relayed connection with the request.
        Identity::Relayed(principal) => return Client::new(context, from, local, principal),
        Identity::Tls(Some(login)) => (login, None),
        Identity::Sasl(session) => (session.login(), Some(session)),
    };

    // All other clients can share the listener's authorizer, and so need no copy of its context.
    let principal = login.principal().clone();
    if principal.name() == ADMIN_USER {
        let authorizer = context.security.authorizer.for_client(&principal, login.is_built_in_admin());
        Arc::make_mut(&mut context).security.authorizer = authorizer;
    }

    let images = context.raw_broker().images();
    let mut client = Client::new(context, from, local, principal);
    client.login = Some(WatchedLogin::new(login, images));
    client.sasl = session;
    client
}

/// Serves one connection, on its reactor, until it ends or the port is closed.
async fn serve_client(
    (from, stream): Accepted,
    identity: Identity,
    context: Arc<ListenerContext>,
    config: ConnectionConfig,
    mut closing: watch::Receiver<()>,
    slot: ConnectionSlot,
    (times, turns): (ReactorTimes, Turns),
) {
    let (stream, local_addr) = match stream.attach().and_then(|stream| Ok((stream.local_addr()?, stream))) {
        Ok((local_addr, stream)) => (stream, local_addr),
        Err(error) => return debug!(event = "kafka.connection_ended", %from, %error, "failed to set up a connection"),
    };
    let is_plaintext = matches!(identity, Identity::Plaintext);
    let client = create_client(Arc::clone(&context), from, local_addr, identity);
    let memory = client.memory.reservation();
    let owner = client.owner().clone();
    let login_changes = client.login.is_some().then(|| context.login_changes.subscribe());
    let mut dispatcher = Dispatcher::new(Rc::new(client), times, closing.clone());
    if is_plaintext {
        slot.mark_plaintext(); // before the stage is checked, so that no change of the stage is missed
        dispatcher.plaintext = Some(context.metrics.plaintext.track(from.ip()));
    }
    let lacks_tls = || is_plaintext && current_stage(&context) >= SecurityStage::ClientTlsRequired;
    let connection = async {
        match wait_for_metadata(&context).await {
            Ok(()) if lacks_tls() => DisconnectReason::TlsRequired,
            Ok(()) => {
                // Only the requests wait for their principal's turn, so an eviction still frees the slot at once.
                let requests = pin!(serve(stream, dispatcher, memory, config, slot.last_use()));
                if owner.is_cluster() { requests.await } else { turns.run(&owner, requests).await }
            }
            Err(reason) => reason,
        }
    };
    tokio::select! {
        biased;
        () = wake_on_changes(login_changes) => {}
        reason = connection => {
            if matches!(reason, DisconnectReason::LoginRevoked { .. }) {
                context.metrics.logins.record(LoginEvent::Revoked, &context.listener);
            }
            reason.log(from);
        }
        () = slot.evicted() => {
            let reason = if lacks_tls() { DisconnectReason::TlsRequired } else { DisconnectReason::Evicted };
            reason.log(from);
        }
        // A shutdown signal only wakes the connection to close itself. Once the sender is dropped, close it at once.
        () = async { while closing.changed().await.is_ok() {} } => {}
    }
}
