//! Accepts client connections on every Kafka listener, and distributes them round-robin over the reactors.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{debug, error, warn};

use super::auth::Authorizer;
use super::configs::lookup::ConfigLookup;
use super::dispatch::Dispatcher;
use super::listener_context::ListenerContext;
use super::metrics::{PortMetrics, ReactorTimes, RequestErrors, RequestTimes};
use super::peer_requests::PeerRequestHandler;
use super::request::context::Client;
use super::transport::connection::{ConnectionConfig, serve};
use super::transport::connection_quotas::{
    ConnectionLimits, ConnectionQuotas, ConnectionSlot, ListenerQuota, MAX_PER_IP,
};
use super::transport::disconnect::DisconnectReason;
use crate::base::executor::{LocalFuture, Reactor, Task};
use crate::base::limits::{ACCEPT_RETRY, MAX_REQUEST_MEMORY_BYTES, MAX_STARTUP_HOLD, SHUTDOWN_DRAIN_TIMEOUT};
use crate::base::network::{Connection, DetachedStream, Listener};
use crate::broker::Broker;
use crate::config::{ResolvedConfig, key};
use crate::metadata::Image;

/// The broker's open Kafka listeners. Dropping this closes them and their connections.
pub struct KafkaPort {
    metrics: PortMetrics,
    peer_handler: PeerRequestHandler,
    acceptors: Vec<Task>,
    _limits_task: Task,
    open: watch::Sender<()>,
}

/// A bound listener socket, with its name from the `listeners` setting.
pub struct BoundListener {
    pub name: String,
    /// Whether the broker guessed the address that it advertises for this listener.
    pub is_address_guessed: bool,
    pub listener: Box<dyn Listener>,
}

impl KafkaPort {
    /// Starts accepting connections, which are served on `reactors`. Panics if `reactors` is empty.
    pub fn open(
        broker: &Broker,
        reactors: &[Arc<dyn Reactor>],
        listeners: Vec<BoundListener>,
        authorizer: Arc<dyn Authorizer>,
    ) -> Self {
        assert!(!reactors.is_empty(), "the Kafka port needs at least one reactor");
        let (world, settings) = (broker.world(), broker.settings());
        let (open, closing) = watch::channel(());
        let names: Vec<String> = listeners.iter().map(|bound| bound.name.clone()).collect();
        let metrics = PortMetrics {
            times: RequestTimes::new(reactors.len()),
            errors: RequestErrors::default(),
            connection_quotas: ConnectionQuotas::new(read_limits(broker, &broker.image(), &names)),
        };
        let shared = ListenerContext::new(broker.clone(), metrics.clone(), authorizer);
        let config = connection_config(settings);
        let acceptors = listeners.into_iter().map(|BoundListener { name, is_address_guessed, listener }| {
            let quota = metrics.connection_quotas.for_listener(&name);
            let context = Arc::new(shared.for_listener(name, is_address_guessed));
            let (reactors, closing) = (reactors.to_vec(), closing.clone());
            let acceptor = Acceptor { reactors, next: 0, quota, context, config, closing };
            world.executor.spawn_essential("kafka.accept", Box::pin(acceptor.run(listener)))
        });
        let acceptors = acceptors.collect();
        let peer_handler = PeerRequestHandler::new(broker.clone());
        let limits_task = watch_limits(broker.clone(), metrics.connection_quotas.clone(), names);
        let limits_task = world.executor.spawn_essential("kafka.limits", Box::pin(limits_task));
        Self { metrics, peer_handler, acceptors, _limits_task: limits_task, open }
    }

    /// Stops accepting connections, and waits briefly so that each open connection can close right after a response.
    /// This leaves few requests unanswered; some applications treat an unanswered request as an error.
    pub async fn close(self) {
        drop(self.acceptors);
        self.open.send_replace(());
        drop(timeout(SHUTDOWN_DRAIN_TIMEOUT, self.open.closed()).await);
    }

    /// Returns the handler for Kafka requests that other brokers send over gRPC.
    pub(crate) fn peer_handler(&self) -> &PeerRequestHandler {
        &self.peer_handler
    }

    pub(crate) fn metrics(&self) -> &PortMetrics {
        &self.metrics
    }
}

/// Updates the connection limits whenever the dynamic configuration changes.
async fn watch_limits(broker: Broker, connection_quotas: ConnectionQuotas, listeners: Vec<String>) {
    let mut image = broker.image();
    loop {
        connection_quotas.set_limits(read_limits(&broker, &image, &listeners));
        image = broker.image_after(image.applied()).await;
    }
}

fn read_limits(broker: &Broker, image: &Image, listeners: &[String]) -> ConnectionLimits {
    let lookup = ConfigLookup { configs: image.configs(), settings: broker.settings(), node: broker.node() };
    ConnectionLimits::from_config(&lookup, listeners)
}

fn connection_config(settings: &ResolvedConfig) -> ConnectionConfig {
    let max_request_bytes = usize::try_from(settings.number(key!("socket.request.max.bytes"))).unwrap_or(0);
    let idle_ms = u64::try_from(settings.number(key!("connections.max.idle.ms"))).ok().filter(|ms| *ms > 0);
    let max_idle = idle_ms.map(Duration::from_millis);
    ConnectionConfig { max_request_bytes: max_request_bytes.min(MAX_REQUEST_MEMORY_BYTES / 2), max_idle }
}

/// The accept loop of one listener.
struct Acceptor {
    reactors: Vec<Arc<dyn Reactor>>,
    next: usize,
    quota: ListenerQuota,
    context: Arc<ListenerContext>,
    config: ConnectionConfig,
    /// Signals that the Kafka port has started to close. The sender is dropped once the port is closed.
    closing: watch::Receiver<()>,
}

impl Acceptor {
    async fn run(mut self, mut listener: Box<dyn Listener>) {
        loop {
            match listener.accept().await.and_then(detach) {
                Ok((from, stream)) => self.assign(from, stream).await,
                Err(error) => {
                    warn!(event = "kafka.accept_failed", %error, "failed to accept a connection");
                    sleep(ACCEPT_RETRY).await;
                }
            }
        }
    }

    /// Passes a connection to the next reactor (event loop thread). Waits while a connection limit is reached.
    async fn assign(&mut self, from: SocketAddr, stream: Box<dyn DetachedStream>) {
        let Ok(slot) = self.quota.acquire(from.ip()).await else {
            return warn!(event = "kafka.too_many_connections", %from, "connection rejected: {MAX_PER_IP} reached");
        };
        let (context, config, closing) = (self.context.clone(), self.config, self.closing.clone());
        self.next = (self.next + 1) % self.reactors.len();
        let times = self.context.metrics.times.for_reactor(self.next);
        let make_task = move || -> LocalFuture {
            Box::pin(catch_panic(from, serve_client((from, stream), context, config, closing, slot, times)))
        };
        self.reactors[self.next].run(Box::new(make_task)).await;
    }
}

/// Detaches a connection from the acceptor's runtime, and returns it with the client's address.
fn detach(stream: Connection) -> io::Result<(SocketAddr, Box<dyn DetachedStream>)> {
    Ok((stream.peer_addr()?, stream.detach()?))
}

/// Runs a connection's future and catches its panics, so that a client cannot crash one broker after another by
/// retrying a bad request. A panic during a partition update still stops the node (`partition/state.rs`).
async fn catch_panic(from: SocketAddr, connection: impl Future<Output = ()>) {
    if AssertUnwindSafe(connection).catch_unwind().await.is_err() {
        error!(event = "kafka.panicked", %from, "closed a connection after its handler panicked; this is a bug");
    }
}

/// Serves one connection, on its reactor, until it ends or the port is closed.
async fn serve_client(
    (from, stream): (SocketAddr, Box<dyn DetachedStream>),
    context: Arc<ListenerContext>,
    config: ConnectionConfig,
    mut closing: watch::Receiver<()>,
    slot: ConnectionSlot,
    times: ReactorTimes,
) {
    let (stream, local_addr) = match stream.attach().and_then(|stream| Ok((stream.local_addr()?, stream))) {
        Ok((local_addr, stream)) => (stream, local_addr),
        Err(error) => return debug!(event = "kafka.connection_ended", %from, %error, "failed to set up a connection"),
    };
    let (memory, cold_reads) = (context.memory.reservation(), Arc::clone(&context.cold_reads));
    let broker = context.raw_broker().clone();
    let client = Rc::new(Client::new(context, from, local_addr));
    let dispatcher = Dispatcher::new(client, times, closing.clone());
    let connection = async {
        // Wait for current metadata, or the broker would report topics as missing and clients would drop records.
        match timeout(MAX_STARTUP_HOLD, broker.wait_until_caught_up()).await {
            Ok(()) => serve(stream, dispatcher, memory, config, slot.last_use(), cold_reads).await,
            Err(_) => DisconnectReason::NoMetadata,
        }
    };
    tokio::select! {
        biased;
        reason = connection => reason.log(from),
        () = slot.evicted() => DisconnectReason::Evicted.log(from),
        // A shutdown signal only wakes the connection to close itself. Once the sender is dropped, close it at once.
        () = async { while closing.changed().await.is_ok() {} } => {}
    }
}
