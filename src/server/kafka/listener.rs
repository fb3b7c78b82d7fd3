//! The Kafka port: accepts clients on every listener and hands their connections to the reactors, round-robin.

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

use super::access::Authorizer;
use super::connection::{Terms, serve};
use super::connection_quotas::{ConnectionQuotas, ConnectionSlot, Limits, ListenerQuota, OF_ONE};
use super::disconnect::DisconnectReason;
use super::dispatch::Dispatch;
use super::listener_context::ListenerContext;
use super::peer_requests::PeerAnswerer;
use super::port_figures::PortFigures;
use super::request_context::Client;
use super::request_errors::RequestErrors;
use super::request_times::{ReactorTimes, RequestTimes};
use super::values::Values;
use crate::base::executor::{LocalFuture, Reactor, Task};
use crate::base::limits::{ACCEPT_RETRY_MS, CLIENTS_HELD_MS_MAX, KAFKA_REQUEST_BYTES_MAX, LAST_ANSWERS_MS_MAX};
use crate::base::network::{Connection, Detached, Listener};
use crate::broker::Broker;
use crate::config::Resolved;
use crate::metadata::Image;

/// The open Kafka port, all listeners together; dropping it closes them and their connections.
pub struct KafkaPort {
    figures: PortFigures,
    peer_answerer: PeerAnswerer,
    accepting: Vec<Task>,
    _limiting: Task,
    open: watch::Sender<()>,
}

/// A listener that is bound, and the name it has in `listeners`.
pub struct Bound {
    pub name: String,
    /// Whether the address that this broker has registered for it is a guess.
    pub is_guessed: bool,
    pub listener: Box<dyn Listener>,
}

impl KafkaPort {
    /// Opens the port. Connections live on the reactors, of which there is at least one.
    pub fn open(
        broker: &Broker,
        reactors: &[Arc<dyn Reactor>],
        listeners: Vec<Bound>,
        authorizer: Arc<dyn Authorizer>,
    ) -> Self {
        assert!(!reactors.is_empty(), "the caller starts a reactor before it opens a port for it");
        let (world, settings) = (broker.world(), broker.settings());
        let (open, closing) = watch::channel(());
        let names: Vec<String> = listeners.iter().map(|bound| bound.name.clone()).collect();
        let figures = PortFigures {
            times: RequestTimes::new(reactors.len()),
            errors: RequestErrors::default(),
            connection_quotas: ConnectionQuotas::new(limits(broker, &broker.image(), &names)),
        };
        let context = ListenerContext::new(broker.clone(), figures.clone(), authorizer);
        let terms = terms(settings);
        let accepting = listeners.into_iter().map(|Bound { name, is_guessed, listener }| {
            let entrance = figures.connection_quotas.at(&name);
            let listener_context = Arc::new(context.at(name, is_guessed));
            let (reactors, closing) = (reactors.to_vec(), closing.clone());
            let reception = Reception { reactors, next: 0, entrance, listener_context, terms, closing };
            world.executor.spawn_essential("kafka.accept", Box::pin(reception.accept(listener)))
        });
        let accepting = accepting.collect();
        let peer_answerer = PeerAnswerer::new(broker.clone());
        let limiting = follow_limits(broker.clone(), figures.connection_quotas.clone(), names);
        let limiting = world.executor.spawn_essential("kafka.limits", Box::pin(limiting));
        Self { figures, peer_answerer, accepting, _limiting: limiting, open }
    }

    /// Takes no more connections, and waits a little for those that it has to end with an answer: a client's next
    /// request is then unlikely to be under way, and some applications hear of one that is lost.
    pub async fn close(self) {
        drop(self.accepting);
        self.open.send_replace(());
        drop(timeout(Duration::from_millis(LAST_ANSWERS_MS_MAX), self.open.closed()).await);
    }

    /// What answers other brokers, for the gRPC API that they call.
    pub fn peer_answerer(&self) -> &PeerAnswerer {
        &self.peer_answerer
    }

    pub fn figures(&self) -> &PortFigures {
        &self.figures
    }
}

/// Updates the connection limits whenever the dynamic configuration changes.
async fn follow_limits(broker: Broker, connection_quotas: ConnectionQuotas, listeners: Vec<String>) {
    let mut image = broker.image();
    loop {
        connection_quotas.limit(limits(&broker, &image, &listeners));
        image = broker.image_after(image.applied()).await;
    }
}

fn limits(broker: &Broker, image: &Image, listeners: &[String]) -> Limits {
    Limits::of(&Values { configs: image.configs(), settings: broker.settings(), node: broker.node() }, listeners)
}

fn terms(settings: &Resolved) -> Terms {
    let request_bytes_max = usize::try_from(settings.number("socket.request.max.bytes")).unwrap_or(0);
    let idle_ms = u64::try_from(settings.number("connections.max.idle.ms")).ok().filter(|ms| *ms > 0);
    Terms {
        request_bytes_max: request_bytes_max.min(KAFKA_REQUEST_BYTES_MAX / 2),
        idle_max: idle_ms.map(Duration::from_millis),
    }
}

/// The accept loop of one listener.
struct Reception {
    reactors: Vec<Arc<dyn Reactor>>,
    next: usize,
    entrance: ListenerQuota,
    listener_context: Arc<ListenerContext>,
    terms: Terms,
    /// Changes when the port is being closed; its sender is dropped when it is.
    closing: watch::Receiver<()>,
}

impl Reception {
    async fn accept(mut self, mut listener: Box<dyn Listener>) {
        loop {
            match listener.accept().await.and_then(arrived) {
                Ok((from, stream)) => self.hand_over(from, stream).await,
                Err(error) => {
                    warn!(event = "kafka.accept_failed", %error, "a connection could not be accepted");
                    sleep(Duration::from_millis(ACCEPT_RETRY_MS)).await;
                }
            }
        }
    }

    /// Hands a connection to the next reactor. Waits while the limits allow no more, which stops the accept loop.
    async fn hand_over(&mut self, from: SocketAddr, stream: Box<dyn Detached>) {
        let Ok(place) = self.entrance.place(from.ip()).await else {
            return warn!(event = "kafka.too_many_connections", %from, "a connection was closed: see {OF_ONE}");
        };
        let (listener_context, terms, closing) = (self.listener_context.clone(), self.terms, self.closing.clone());
        self.next = (self.next + 1) % self.reactors.len();
        let times = self.listener_context.figures.times.of_reactor(self.next);
        let make = move || -> LocalFuture {
            Box::pin(contained(from, talk((from, stream), listener_context, terms, closing, place, times)))
        };
        self.reactors[self.next].run(Box::new(make)).await;
    }
}

/// Detaches a connection from the acceptor's runtime, and returns it with the client's address.
fn arrived(stream: Connection) -> io::Result<(SocketAddr, Box<dyn Detached>)> {
    Ok((stream.peer_addr()?, stream.detach()?))
}

/// A panic ends only the connection that caused it: otherwise one client's request could bring down one broker after
/// another. If it has left a partition half changed, that ends the node all the same (`partition/state.rs`).
async fn contained(from: SocketAddr, conversation: impl Future<Output = ()>) {
    if AssertUnwindSafe(conversation).catch_unwind().await.is_err() {
        error!(event = "kafka.panicked", %from, "a bug was met in answering a client, its connection was closed");
    }
}

/// Serves one connection, on its reactor, until it ends or the port is closed.
async fn talk(
    (from, stream): (SocketAddr, Box<dyn Detached>),
    listener_context: Arc<ListenerContext>,
    terms: Terms,
    mut closing: watch::Receiver<()>,
    place: ConnectionSlot,
    times: ReactorTimes,
) {
    let (stream, dialled) = match stream.attach().and_then(|stream| Ok((stream.local_addr()?, stream))) {
        Ok((dialled, stream)) => (stream, dialled),
        Err(error) => return debug!(event = "kafka.connection_ended", %from, %error, "a connection ended at once"),
    };
    let (memory, cold_reads) = (listener_context.memory.share(), Arc::clone(&listener_context.cold_reads));
    let broker = listener_context.unjudged_broker().clone();
    let client = Rc::new(Client::new(listener_context, from, dialled));
    let dispatch = Dispatch::new(client, times, closing.clone());
    let conversation = async {
        // A broker without current metadata would report that topics do not exist, and clients would drop records.
        match timeout(Duration::from_millis(CLIENTS_HELD_MS_MAX), broker.caught_up()).await {
            Ok(()) => serve(stream, dispatch, memory, terms, place.used(), cold_reads).await,
            Err(_) => DisconnectReason::NoMetadata,
        }
    };
    tokio::select! {
        biased;
        disconnect = conversation => disconnect.report(from),
        () = place.lost() => DisconnectReason::NoPlace.report(from),
        // The first change wakes the conversation, too, which ends by itself then.
        () = async { while closing.changed().await.is_ok() {} } => {}
    }
}
